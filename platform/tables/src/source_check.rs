//! [`SourceCheck`]: finds change events that contradict a table's rows, which shows that the source has changed without
//! events. An insert finds a row under its key after a TRUNCATE that was skipped, or while a statement shifts a
//! DEFERRABLE key. An update or a delete finds none after an ALTER TABLE has rewritten the keys.
//!
//! A connector may send events again, or changes that its snapshot has already. So an event counts only if it is later
//! in the source's log than all others of its partition, and than the last snapshot.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::debezium::{ChangeEvent, LogPosition};
use crate::index_entry::ExpectedRow;

/// How many of the source's tables are told apart in one topic.
const TABLES_MAX: usize = 1_000;

/// Whether a table has a row for each row of its source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Coverage {
    /// It has read its topic from offset 0, and no event yet.
    Unread,
    #[default]
    Unknown,
    /// A change without a row is a contradiction.
    Complete,
    /// The user may have left out rows, as with `snapshot.mode=no_data`.
    Partial,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SourceCheck {
    pub coverage: Coverage,
    /// Whether the user has accepted an insert under a used key. Those are ordinary if keys are not unique in the source.
    pub allows_reused_keys: bool,
    /// The latest position in each partition.
    latest: Vec<LogPosition>,
    /// Changes up to this time may be in the rows already.
    copied_ms: i64,
    /// Digests of the names of the source's tables that it has rows of. 0 stands for those beyond [`TABLES_MAX`].
    tables: BTreeSet<u32>,
}

impl SourceCheck {
    /// Call it for a table that has rows. If 0.2.0 has written them, their positions are not known.
    pub(crate) fn resume(&mut self, now_ms: i64) {
        if self.tables.is_empty() {
            self.copied_ms = self.copied_ms.max(now_ms);
        }
    }

    /// Notes the event of a row, and returns what it says about the key's earlier row.
    pub(crate) fn admit(&mut self, event: &ChangeEvent, partition: usize, timestamp_ms: i64) -> ExpectedRow {
        if !self.tables.contains(&event.table) {
            let has_capacity = self.tables.len() < TABLES_MAX;
            self.tables.insert(if has_capacity { event.table } else { 0 });
        }
        if self.coverage == Coverage::Unread {
            self.coverage = match event.op == b'r' && !event.is_incremental {
                true => Coverage::Complete,
                false => Coverage::Unknown,
            };
        }
        if event.op == b'r' {
            self.copied_ms = self.copied_ms.max(timestamp_ms);
            return ExpectedRow::Any;
        }
        if self.latest.len() <= partition {
            self.latest.resize(partition + 1, LogPosition::default());
        }
        if event.position <= self.latest[partition] {
            return ExpectedRow::Any;
        }
        self.latest[partition] = event.position;
        match event.op {
            _ if event.position[0] <= self.copied_ms => ExpectedRow::Any,
            b'c' if !self.allows_reused_keys => ExpectedRow::Absent,
            b'u' | b'd' if self.coverage != Coverage::Partial => ExpectedRow::Present,
            _ => ExpectedRow::Any,
        }
    }

    /// Notes a change that has found no row. Returns whether that is a contradiction.
    pub(crate) fn miss_row(&mut self) -> bool {
        std::mem::replace(&mut self.coverage, Coverage::Partial) == Coverage::Complete
    }

    /// Notes an ALTER TABLE of the key's types, which may have rewritten its values. If all changes so far have found
    /// their rows, later ones have to as well.
    pub(crate) fn alter_key(&mut self) {
        if self.coverage == Coverage::Unknown {
            self.coverage = Coverage::Complete;
        }
    }

    /// Forgets which tables the rows are from, as some of those may never have an event again.
    pub(crate) fn forget_tables(&mut self) {
        self.tables.clear();
    }

    /// Notes a truncate event. Returns whether all rows are gone: a topic may have the rows of several tables.
    pub(crate) fn truncate(&mut self, event: &ChangeEvent) -> bool {
        self.tables.remove(&event.table);
        // An incremental snapshot may follow, and changes come before it has their rows.
        if self.coverage != Coverage::Partial {
            self.coverage = Coverage::Unknown;
        }
        self.tables.is_empty()
    }
}
