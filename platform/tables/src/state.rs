//! [`TableState`]: what a table remembers about its records and its own condition. It is committed with the rows, in the
//! property `klamm.state`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::checkpoints::Checkpoints;
use crate::column_moves::ColumnMoves;
use crate::key_order::KeySample;
use crate::key_shape::KeyShape;
use crate::source_check::SourceCheck;

/// Times are milliseconds since 1970, or 0 for never.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TableState {
    pub rules: RecordRules,
    /// Why the rows differ from the source. A TRUNCATE, another table or the user's acceptance ends that.
    pub inconsistency: Option<Inconsistency>,
    /// The last commit with a new reject.
    pub rejected_ms: i64,
    /// The last commit with a row that lacks a value, as its event had Debezium's placeholder.
    pub placeholder_ms: i64,
    /// Since when the current files have deleted rows.
    pub deleted_since_ms: i64,
    /// Whether it is to replace another table of its topic, and has not caught up yet.
    pub is_rebuilding: bool,
    /// Whether it has caught up, and waits for the user's acceptance, as that other table has rows that it lacks.
    pub lacks_rows: bool,
    /// The offset of each partition at which it began; empty if that is unknown.
    pub began_offsets: Vec<i64>,
    pub column_moves: ColumnMoves,
    pub key_sample: KeySample,
    pub source_check: SourceCheck,
    /// Whether earlier records of a key may be unread, until the table is at its topic's end. Events then contradict nothing.
    pub may_lack_records: bool,
    /// The offset in each partition before which it has no row, or only rows that the user has accepted.
    pub first_offsets: Vec<i64>,
    /// The entry of `StatusLog::accept_offsets` that it has last carried out.
    pub accepted_request: i64,
    /// Only for upserts.
    pub checkpoints: Checkpoints,
    /// The id of the restored topic whose offsets it has; empty if it has had only one topic.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub restored_topic_id: String,
}

impl TableState {
    /// Why the rows differ from their source, with the remedy.
    pub(crate) fn difference(&self) -> Option<&'static str> {
        let short = "it was written again, and its topic has lost records that the previous table has. Readers still get \
                     that table, which takes no records. Return to its klamm.table and klamm.table.version, or accept \
                     the loss";
        let placeholder = "a row lacks a large value, which its update has left out. Set REPLICA IDENTITY FULL in the \
                           source, take a new snapshot, and then run klamm table sync --accept-differences";
        (self.lacks_rows.then_some(short))
            .or(self.inconsistency.map(Inconsistency::message))
            .or((self.placeholder_ms > 0).then_some(placeholder))
    }

    /// Whether its topic has a TRUNCATE that it cannot apply. Later rows would mix with those from before.
    pub(crate) fn has_refused_truncate(&self) -> bool {
        matches!(
            self.inconsistency,
            Some(Inconsistency::UnorderedTruncate | Inconsistency::PartialTruncate)
        )
    }
}

/// Decisions about a table's records that outlast its writer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RecordRules {
    /// Whether it opens every record that has the field names of Debezium's envelope. A table that began so has to go on so.
    #[serde(rename = "is_from_0_2")]
    pub finds_envelope_by_names: bool,
    /// Whether it has had `klamm.table.infer.columns`, and has no column for the bytes to go back to.
    pub infers_columns: bool,
    /// Whether a member of plain JSON has ever given a column its name.
    pub has_inferred_columns: bool,
    /// Whether such a column lacks a value that is only in the column `_rest`.
    #[serde(rename = "has_misfits")]
    pub has_mismatches: bool,
    /// Whether its latest value without a schema was a JSON object.
    pub has_plain_json: bool,
    pub key_shape: Option<KeyShape>,
    /// The exact types in the latest schema of its keys. Other ones show an ALTER TABLE.
    pub key_types: String,
    /// The subjects of other topics that it used before ACLs applied to it.
    pub subjects: BTreeSet<String>,
}

/// A change of the source that a table cannot follow. All but the last concern only upserts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Inconsistency {
    ChangedKey,
    MovedKeys,
    UnorderedTruncate,
    PartialTruncate,
    ReusedKey,
    MissingRow,
    SetAside,
}

impl Inconsistency {
    /// What is wrong, and the remedy.
    pub(crate) fn message(self) -> &'static str {
        match self {
            Inconsistency::ChangedKey => {
                "its key has changed its fields or their types, so updates and deletes may miss the older rows. Empty \
                 the topic, fill it with a new snapshot of the source, and raise klamm.table.version"
            }
            Inconsistency::MovedKeys => {
                "keys have moved between partitions, so old records may have replaced newer ones. Empty the topic, \
                 fill it with a new snapshot of the source, and raise klamm.table.version"
            }
            Inconsistency::UnorderedTruncate => {
                "it still has the rows from before a TRUNCATE, which has no order with the other partitions. Create \
                 the topic again with one partition, and fill it with a new snapshot of the source"
            }
            Inconsistency::PartialTruncate => {
                "it still has the rows from before a TRUNCATE, as its topic also has those of other tables. Empty the \
                 topic, fill it with a new snapshot of the source, and raise klamm.table.version"
            }
            Inconsistency::ReusedKey => {
                "a row was inserted under a key that still had one, so it may keep old rows or lack new ones. The source \
                 was emptied without a truncate event (set skipped.operations=none), has shifted a DEFERRABLE primary \
                 key, or has several rows for a key. Empty the topic, fill it with a new snapshot of the source, and \
                 raise klamm.table.version"
            }
            Inconsistency::SetAside => {
                "it could not return to the cut, and may have rows of records that were set aside after a failover. `klamm lost` \
                 shows those. Keep all rows with `klamm table sync --accept-differences`, or raise klamm.table.version to keep \
                 only what the topic still has"
            }
            Inconsistency::MissingRow => {
                "a change came for a key that has no row. Either an ALTER TABLE has rewritten the keys, or the topic has \
                 never had all rows, as with snapshot.mode=no_data. Empty the topic, fill it with a new snapshot of the \
                 source, and raise klamm.table.version"
            }
        }
    }
}
