//! `debeziumCDCEnabled`: turns change events into the rows of a `ReplacingMergeTree(_version, is_deleted)`. Pure.

use std::sync::{Arc, LazyLock};

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::{Data, Kind, Schema, Value};
use klamm_connect_runtime::transform::is_change;

use crate::sinks::row::{Row, row_of};

/// The column with the event's position in the log.
pub(crate) const VERSION: &str = "_version";

/// The column that is 1 for a deletion.
pub(crate) const IS_DELETED: &str = "is_deleted";

static VERSION_SCHEMA: LazyLock<Arc<Schema>> = LazyLock::new(|| Schema::new(Kind::Int64).into());
static FLAG_SCHEMA: LazyLock<Arc<Schema>> = LazyLock::new(|| Schema::new(Kind::Int8).into());

/// What a change event does to the copy.
#[derive(Debug, PartialEq)]
pub(crate) enum ChangeEvent {
    Insertion(Row),
    Update(Row),
    /// It may have no values but those of its key.
    Deletion(Row),
    /// It removes the rows with a lower version.
    Truncation {
        version: i64,
    },
}

impl ChangeEvent {
    /// `None` for any other value.
    ///
    /// # Errors
    /// If the event has no version or no row.
    pub(crate) fn from_value(value: &Data) -> Result<Option<ChangeEvent>, ConnectError> {
        let Some(operation) = is_change(value) else {
            return Ok(None);
        };
        let lsn = value.field("source").and_then(|source| source.field("lsn"));
        let Some(Value::Int(version)) = lsn.map(|lsn| lsn.value) else {
            return Err(ConnectError::Refused(
                "debeziumCDCEnabled needs source.lsn, which only PostgreSQL's change events have. Unwrap others with \
                 ExtractNewRecordState"
                    .to_owned(),
            ));
        };
        let row = |side: &str| {
            let mut row = row_of(&value.field(side).unwrap_or_default())?;
            for (name, _) in &mut row {
                *name = column_of(name);
            }
            let is_deleted = Value::Int((side == "before").into());
            row.push((
                VERSION.to_owned(),
                Data::new(Arc::clone(&VERSION_SCHEMA), Value::Int(version)),
            ));
            row.push((
                IS_DELETED.to_owned(),
                Data::new(Arc::clone(&FLAG_SCHEMA), is_deleted),
            ));
            Ok::<_, ConnectError>(row)
        };
        Ok(Some(match &*operation {
            "t" => ChangeEvent::Truncation { version },
            "d" => ChangeEvent::Deletion(row("before")?),
            "u" => ChangeEvent::Update(row("after")?),
            _ => ChangeEvent::Insertion(row("after")?),
        }))
    }
}

/// The column for a field. Many tables have an `is_deleted` of their own.
pub(crate) fn column_of(field: &str) -> String {
    match field {
        VERSION | IS_DELETED => format!("source_{field}"),
        _ => field.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use klamm_connect_runtime::convert::json::free_value;
    use serde_json::json;

    use super::*;

    #[test]
    fn an_event_is_its_row_with_a_version_and_keeps_a_field_of_the_same_name() {
        let event = |value| ChangeEvent::from_value(&Data::bare(free_value(value)));
        let deletion = json!({"op": "d", "before": {"is_deleted": 7}, "after": null, "source": {"lsn": 9}});
        let Ok(Some(ChangeEvent::Deletion(row))) = event(deletion) else {
            panic!("it is no deletion");
        };
        assert_eq!(
            Vec::from_iter(row.iter().map(|(name, data)| (name.as_str(), data.value.clone()))),
            [
                ("source_is_deleted", Value::Int(7)),
                (VERSION, Value::Int(9)),
                (IS_DELETED, Value::Int(1))
            ]
        );
        assert_eq!(event(json!({"op": "add", "n": 1})).unwrap(), None);
        assert!(event(json!({"op": "c", "after": {"id": 1}, "source": {"pos": 4}})).is_err());
    }
}
