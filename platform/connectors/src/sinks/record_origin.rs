//! [`RecordOrigin`]: tells captured rows, which have passed their source's constraints, from other records. Pure.

use klamm_connect_runtime::data::{Data, Record};

/// Where records come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordOrigin {
    Application,
    /// Change capture that may lack the rows that a cascade has changed, as from MySQL.
    Capture,
    /// Change capture that has those rows too.
    PostgresCapture,
}

impl RecordOrigin {
    /// `connector` is the `source.connector` of the topic's change events, if the task has seen any.
    pub(crate) fn of(records: &[Record], connector: Option<&str>) -> RecordOrigin {
        // Events that were unwrapped in the source keep the names of their schemas: PREFIX.SCHEMA.TABLE.Key and .Value.
        let is_named = |data: &Data, end: &str| {
            let name = data.schema.as_ref().and_then(|schema| schema.name.as_deref());
            name.is_some_and(|name| name.ends_with(end) && name.matches('.').count() >= 3)
        };
        let is_captured = |record: &Record| {
            is_named(&record.key, ".Key")
                && (record.value.value.is_null() || is_named(&record.value, ".Value"))
        };
        match connector {
            Some("postgresql") => RecordOrigin::PostgresCapture,
            Some(_) => RecordOrigin::Capture,
            None if records.iter().all(is_captured) => RecordOrigin::Capture,
            None => RecordOrigin::Application,
        }
    }
}
