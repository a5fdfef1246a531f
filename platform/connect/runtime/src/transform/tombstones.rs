//! Confluent's `TombstoneHandler`: drops or refuses records without a value.

use super::transformation::{Transform, TransformOptions};
use crate::ConnectError;
use crate::data::Record;

/// Its `behavior`.
#[derive(Debug)]
pub(crate) enum TombstoneHandler {
    Warn,
    Ignore,
    Fail,
}

impl TombstoneHandler {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<TombstoneHandler, ConnectError> {
        Ok(match options.choice("behavior", &["warn", "ignore", "fail"])? {
            "warn" => TombstoneHandler::Warn,
            "ignore" => TombstoneHandler::Ignore,
            _ => TombstoneHandler::Fail,
        })
    }
}

impl Transform for TombstoneHandler {
    fn apply(&self, record: Record) -> Result<Option<Record>, ConnectError> {
        if !record.value.value.is_null() {
            return Ok(Some(record));
        }
        let topic = &record.topic;
        match self {
            TombstoneHandler::Warn => tracing::warn!("TombstoneHandler drops a tombstone of {topic}"),
            TombstoneHandler::Ignore => {}
            TombstoneHandler::Fail => {
                return Err(ConnectError::Record(format!(
                    "TombstoneHandler: a record of {topic} is a tombstone, and behavior is fail"
                )));
            }
        }
        Ok(None)
    }
}
