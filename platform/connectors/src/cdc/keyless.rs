//! [`KeylessTables`]: keeps an interrupted snapshot from repeating rows that have no key. Pure.
//!
//! A retry reads tables in a later view, and the log is then read from the first one. A record with a key replaces its
//! earlier copy, but one without a key would count as another row. So for a table without keys:
//!
//! 1. A truncate event removes the rows of an earlier attempt.
//! 2. The stream skips the changes that the table's view has.
//! 3. Where either is not possible, the task's status has a warning.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

/// How many tables each list has. They are part of every offset.
const TABLES_MAX: usize = 1000;

/// How many tables the warning names.
const REPEATED_MAX: usize = 10;

/// Which transactions a view has: a binlog's file and position, or PostgreSQL's snapshot and the end of its log.
pub(crate) type StoredView = (String, u64);

/// How the view of a snapshot relates to the position from which the log will be read.
pub(crate) enum ViewPosition {
    /// The view is at that position, or no log is read.
    Same,
    /// The view is later, as in a retry. It is `None` if the stream may not skip its changes.
    Later(Option<StoredView>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeylessTables {
    /// The tables whose topics have rows of the unfinished snapshot.
    written: BTreeSet<String>,
    /// Whether `written` lacks tables, and whether it did so when this attempt began.
    is_incomplete: bool,
    #[serde(skip)]
    was_incomplete: bool,
    /// The later views that the stream has not passed, each with the tables that were read in it.
    views: Vec<(StoredView, BTreeSet<String>)>,
    /// The tables whose topics may have rows twice.
    repeated: BTreeSet<String>,
}

impl KeylessTables {
    pub(crate) fn from_offset(offset: &Json, in_snapshot: bool) -> KeylessTables {
        let stored = offset["keyless"].as_str();
        // Version 0.2.0 did not store which tables it had written.
        let mut tables = stored
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or(KeylessTables {
                is_incomplete: in_snapshot,
                ..KeylessTables::default()
            });
        tables.was_incomplete = tables.is_incomplete;
        tables
    }

    pub(crate) fn add_to_offset(&self, offset: &mut Json, in_snapshot: bool) {
        if in_snapshot || *self != KeylessTables::default() {
            // As text: Kafka Connect refuses offsets with nested values.
            offset["keyless"] = json!(self).to_string().into();
        }
    }

    /// Notes that an attempt reads a table. Returns whether a truncate event has to precede its rows.
    pub(crate) fn open_table(
        &mut self,
        table: &str,
        can_truncate: bool,
        view_position: &ViewPosition,
    ) -> bool {
        let has_rows = self.was_incomplete || self.written.contains(table);
        if has_rows && !can_truncate {
            // The log has the deletions of the earlier rows, so it is not skipped.
            self.add_repeated(table);
            return false;
        }
        self.written.remove(table);
        self.views.retain_mut(|(_, tables)| {
            tables.remove(table);
            !tables.is_empty()
        });
        let count: usize = self.views.iter().map(|(_, tables)| tables.len()).sum();
        match (view_position, self.views.last_mut()) {
            (ViewPosition::Same, _) => {}
            (ViewPosition::Later(Some(view)), Some((last, tables))) if count < TABLES_MAX && last == view => {
                tables.insert(table.to_owned());
            }
            (ViewPosition::Later(Some(view)), _) if count < TABLES_MAX => {
                self.views.push((view.clone(), [table.to_owned()].into()));
            }
            (ViewPosition::Later(_), _) => self.add_repeated(table),
        }
        has_rows
    }

    /// Notes that a table's topic gets rows. Returns whether it had none before.
    pub(crate) fn add_written(&mut self, table: &str) -> bool {
        self.is_incomplete |= self.written.len() >= TABLES_MAX;
        self.written.len() < TABLES_MAX && self.written.insert(table.to_owned())
    }

    pub(crate) fn is_written(&self, table: &str) -> bool {
        self.written.contains(table)
    }

    /// Takes back [`KeylessTables::add_written`] for rows that were dropped before their commit.
    pub(crate) fn remove_written(&mut self, table: &str) {
        self.written.remove(table);
    }

    pub(crate) fn end_snapshot(&mut self) {
        self.written.clear();
        (self.is_incomplete, self.was_incomplete) = (false, false);
    }

    /// The later view in which a table was read. The stream skips the table's changes in that view.
    pub(crate) fn view_of(&self, schema: &str, name: &str) -> Option<&StoredView> {
        let mut views = self.views.iter();
        let found = views.find(|(_, tables)| tables.contains(&format!("{schema}.{name}")));
        found.map(|(view, _)| view)
    }

    /// Keeps only the views that are still ahead of the stream.
    pub(crate) fn retain_views(&mut self, is_ahead: impl Fn(&StoredView) -> bool) {
        self.views.retain(|(view, _)| is_ahead(view));
    }

    /// Forgets the views after a failover, since they are those of another server.
    pub(crate) fn forget_views(&mut self) {
        for (_, tables) in std::mem::take(&mut self.views) {
            tables.iter().for_each(|table| self.add_repeated(table));
        }
    }

    pub(crate) fn warning(&self) -> Option<String> {
        (!self.repeated.is_empty()).then(|| {
            format!(
                "the snapshot was interrupted, so rows without a key may be twice in the topics of {}. For exact topics, \
                 set skipped.operations=none, delete them, and reset the offsets",
                Vec::from_iter(self.repeated.iter().map(String::as_str)).join(", ")
            )
        })
    }

    pub(crate) fn clear_warning(&mut self) {
        self.repeated.clear();
    }

    fn add_repeated(&mut self, table: &str) {
        if self.repeated.len() < REPEATED_MAX {
            self.repeated.insert(table.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restarted(tables: &KeylessTables) -> KeylessTables {
        let mut offset = json!({});
        tables.add_to_offset(&mut offset, true);
        KeylessTables::from_offset(&offset, true)
    }

    fn retry(position: u64) -> ViewPosition {
        ViewPosition::Later(Some(("log".to_owned(), position)))
    }

    #[test]
    fn changes_are_skipped_only_up_to_the_view_of_the_oldest_rows_in_a_topic() {
        let mut tables = restarted(&KeylessTables::default());
        for table in ["d.kept", "d.truncated", "d.empty"] {
            assert!(!tables.open_table(table, true, &retry(2)));
        }
        assert!(tables.add_written("d.kept") && tables.add_written("d.truncated"));
        let mut tables = restarted(&tables);
        assert!(tables.open_table("d.truncated", true, &retry(3)));
        assert!(!tables.open_table("d.empty", false, &retry(3)));
        assert_eq!(tables.warning(), None);
        assert!(!tables.open_table("d.kept", false, &retry(3)));
        assert!(tables.warning().unwrap().contains("topics of d.kept."));
        let views = ["kept", "truncated", "empty", "other"].map(|name| Some(tables.view_of("d", name)?.1));
        assert_eq!(views, [Some(2), Some(3), Some(3), None]);
        tables.end_snapshot();
        tables.retain_views(|_| false);
        tables.clear_warning();
        assert_eq!(tables, KeylessTables::default());
    }

    #[test]
    fn any_table_may_have_rows_after_too_many_tables_or_an_offset_of_version_0_2() {
        let mut tables = KeylessTables::default();
        for number in 0..TABLES_MAX + 2 {
            let table = format!("d.t{number}");
            assert!(!tables.open_table(&table, true, &ViewPosition::Same));
            tables.add_written(&table);
        }
        for mut tables in [restarted(&tables), KeylessTables::from_offset(&json!({}), true)] {
            assert!(tables.open_table("d.unlisted", true, &retry(2)));
        }
    }
}
