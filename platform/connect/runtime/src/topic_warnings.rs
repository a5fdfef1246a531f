//! Warnings about records that make a topic differ from its table, as they do with Debezium. Pure.

/// How the warning about a skipped truncation begins.
pub const EMPTIED: &str = "a table was emptied, and its rows stay in the topic";

/// The causes in notices of stale rows.
pub const SKIPPED_TRUNCATION: &str = "its table was emptied or replaced, and the connector sends no truncate event without skipped.operations=none";
pub const REPLACED_TABLE: &str =
    "its table was created again or not captured for a while, and has had no truncate event since";
pub const LOST_PARTITIONS: &str = "partitions of its table were dropped, detached or emptied";
pub const REWRITTEN_KEYS: &str = "an ALTER TABLE has replaced, rounded or padded a column of its table's key";
pub const MISSED_CHANGES: &str = "the connector has gone on after a gap in the changes";

/// The warning about a truncation that `skipped.operations` leaves out.
pub fn skipped_truncation(table: &str) -> String {
    format!(
        "{EMPTIED}; the last was {table}. With skipped.operations=none, a truncate event removes such rows"
    )
}

/// The words by which `/health` finds a warning about placeholders, and one about missed changes, in a task's status.
/// Only the status's text reaches the other workers.
pub const PLACEHOLDER: &str = "has a placeholder for the unchanged large value";
pub const LACKS_CHANGES: &str = "updates and deletions may be missing";

/// How a warning about a table begins whose updates fail because it is published.
pub const REJECTS_UPDATES: &str = "PostgreSQL rejects UPDATE and DELETE on";
