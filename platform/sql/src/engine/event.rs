//! The input and output of a task, and the events between its steps.

use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::Str;

use crate::value::{Row, Value};

/// Headers of a record: names may repeat.
pub type Headers = Arc<[(Str, Option<Bytes>)]>;

/// A record from a topic.
#[derive(Clone, Debug, Default)]
pub struct Record {
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Headers,
}

/// The columns of a record's key and value, where they were read with a schema of a registry.
#[derive(Debug, Default)]
pub struct Decoded {
    pub key: Option<Row>,
    pub value: Option<Row>,
}

/// The bounds of a window. Its end is included only in sessions.
pub type Bounds = (i64, i64);

/// The data between steps: a row of a stream, or a change of a table.
#[derive(Clone, Debug)]
pub struct Event {
    pub key: Option<Vec<Value>>,
    pub window: Option<Bounds>,
    pub row: Option<Row>,
    /// For a table, the row before the change; `None` if unknown.
    pub before: Option<Option<Row>>,
    pub timestamp: i64,
    pub headers: Headers,
}

/// A result of a task.
#[derive(Clone, Debug)]
pub enum Output {
    /// A row of the query's result.
    Row(Event),
    /// A row for another task, through a topic.
    Through {
        repartition: usize,
        key: Option<Vec<u8>>,
        value: Vec<u8>,
        timestamp: i64,
        headers: Headers,
    },
}

/// The input of a step with two inputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Left,
    Right,
}
