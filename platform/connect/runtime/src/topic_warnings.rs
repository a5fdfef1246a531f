//! Warnings about records that make a topic differ from its table, as they do with Debezium. Pure.

use crate::task_warning::{DataWarning, TaskWarning};

/// How the warning about a skipped truncation begins.
pub const EMPTIED: &str = "a table was emptied, and its rows stay in the topic";

/// The cause in a notice of stale rows after a TRUNCATE, or before a snapshot that replaces all rows.
pub const SKIPPED_TRUNCATION: &str = "its table was emptied or replaced, or a migration may have changed its keys, and the connector sends no truncate event without skipped.operations=none";
/// The cause for a table that has taken the name of another.
pub const REPLACED_TABLE: &str =
    "its table was created again or not captured for a while, and has had no truncate event since";
/// The cause for a partitioned table.
pub const LOST_PARTITIONS: &str = "partitions of its table were dropped, detached or emptied";
/// The cause for rows whose keys have changed without an event.
pub const REWRITTEN_KEYS: &str = "an ALTER TABLE has replaced, rounded or padded a column of its table's key";
/// The cause for rows whose values have changed without an event, in a table that cannot be read again.
pub const REWRITTEN_VALUES: &str = "a migration has changed the values of its table, which gets no snapshot";
/// The cause for a delete event that does not say which row it means.
pub const KEYLESS_DELETION: &str =
    "a deletion has lacked its key, which the table's replica identity does not include";
/// The cause after a part of the database's log was lost.
pub const MISSED_CHANGES: &str = "the connector has gone on after a gap in the changes";

/// The warning about a truncation that `skipped.operations` leaves out.
pub fn skipped_truncation(table: &str) -> String {
    format!(
        "{EMPTIED}; the last was {table}. With skipped.operations=none, a truncate event removes such rows"
    )
}

/// The warning that a topic may lack changes of these tables. Their names are followed by the cause.
pub fn missed_changes(tables: &str) -> TaskWarning {
    DataWarning::MissedChanges.with_text(format!("updates and deletions may be missing for {tables}"))
}
