//! The input and output of a task, and the events between its steps.

use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::Str;

use crate::value::{Row, Value};

/// Headers of a record: names may repeat.
pub(crate) type Headers = Arc<[(Str, Option<Bytes>)]>;

/// A record from a topic.
#[derive(Clone, Debug, Default)]
pub(crate) struct InputRecord {
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Headers,
}

impl InputRecord {
    /// The approximate memory that it takes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers = self
            .headers
            .iter()
            .map(|(name, value)| name.len() + length(value));
        size_of::<InputRecord>() + length(&self.key) + length(&self.value) + headers.sum::<usize>()
    }
}

/// The columns of a record's key and value, if the server has already decoded them with a schema from the registry.
#[derive(Debug, Default)]
pub(crate) struct DecodedRecord {
    pub key: Option<Row>,
    pub value: Option<Row>,
    /// Why a column of the value is NULL although the record has a value for it.
    pub oversized_integer: Option<String>,
}

/// The bounds of a window. Its end is included only in sessions.
pub(crate) type WindowBounds = (i64, i64);

/// The unit of data that passes between steps: a row of a stream, or a change of a table.
#[derive(Clone, Debug)]
pub(crate) struct RowEvent {
    pub key: Option<Vec<Value>>,
    pub window: Option<WindowBounds>,
    pub row: Option<Row>,
    /// For a table, the row before the change; `None` if unknown.
    pub before: Option<Option<Row>>,
    pub timestamp: i64,
    pub headers: Headers,
}

/// A result of a task.
#[derive(Clone, Debug)]
pub(crate) enum TaskOutput {
    /// A row of the query's result.
    Row(RowEvent),
    /// A record for a repartition topic, which another task reads.
    Repartition {
        repartition: usize,
        key: Option<Vec<u8>>,
        value: Vec<u8>,
        timestamp: i64,
        headers: Headers,
    },
}

/// Identifies one of the two inputs of a join step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoinSide {
    Left,
    Right,
}

impl JoinSide {
    pub(crate) fn other(self) -> JoinSide {
        match self {
            JoinSide::Left => JoinSide::Right,
            JoinSide::Right => JoinSide::Left,
        }
    }
}
