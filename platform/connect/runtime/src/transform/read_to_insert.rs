//! Debezium's `ReadToInsertEvent`: the rows of a snapshot look like inserts.

use super::transformation::{Transform, TransformOptions};
use super::unwrap::is_change;
use crate::ConnectError;
use crate::data::{Record, Value};

/// Changes the `op` of a change event from `r` to `c`.
#[derive(Debug)]
pub(crate) struct ReadToInsertEvent;

impl ReadToInsertEvent {
    pub(crate) fn from_options(_: &TransformOptions) -> Result<ReadToInsertEvent, ConnectError> {
        Ok(ReadToInsertEvent)
    }
}

impl Transform for ReadToInsertEvent {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        if is_change(&record.value).as_deref() != Some("r") {
            return Ok(Some(record));
        }
        let at = record
            .value
            .schema
            .as_ref()
            .and_then(|schema| schema.position("op"));
        let op = match &mut record.value.value {
            Value::Struct(fields) => at.and_then(|at| fields.get_mut(at)),
            Value::Map(entries) => {
                let entry = entries.iter_mut().find(|(name, _)| *name == Value::text("op"));
                entry.map(|(_, op)| op)
            }
            _ => None,
        };
        if let Some(op) = op {
            *op = Value::text("c");
        }
        Ok(Some(record))
    }
}
