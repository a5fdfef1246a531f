//! Converts events to records.

use std::borrow::Cow;

use super::event::{Event, Headers, Output};
use super::read::column_time;
use crate::catalog::{TimestampColumn, WindowKind};
use crate::expression::Fault;
use crate::format::{Codec, Side};
use crate::plan::{Repartition, Sink};
use crate::value::{Value, encode_row};

/// Converts the result of a query for its topic.
#[derive(Debug)]
pub struct Writer {
    key: Codec,
    key_order: Vec<usize>,
    value: Codec,
    window: Option<WindowKind>,
    timestamp: Option<(Column, TimestampColumn)>,
}

#[derive(Clone, Copy, Debug)]
enum Column {
    Key(usize),
    Value(usize),
}

/// A record to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub timestamp: i64,
    pub headers: Headers,
}

impl Writer {
    pub fn new(sink: &Sink) -> Writer {
        let timestamp = sink.timestamp.as_ref().and_then(|timestamp| {
            let key = sink
                .key
                .iter()
                .position(|column| column.name == timestamp.name)
                .map(Column::Key);
            let value = sink
                .value
                .iter()
                .position(|column| column.name == timestamp.name)
                .map(Column::Value);
            Some((value.or(key)?, timestamp.clone()))
        });
        Writer {
            key: Codec::new(&sink.key_format, &sink.key, Side::Key),
            key_order: sink.key_order.clone(),
            value: Codec::new(&sink.value_format, &sink.value, Side::Value),
            window: sink.window,
            timestamp,
        }
    }

    /// The columns that the record of an event has in its key or value.
    pub fn columns<'e>(&self, event: &'e Event, side: Side) -> Option<Cow<'e, [Value]>> {
        match (side, &self.key_order[..]) {
            (Side::Value, _) => event.row.as_deref().map(Cow::Borrowed),
            (Side::Key, []) => None,
            (Side::Key, &[at]) => Some(Cow::Borrowed(&event.key.as_ref()?[at..=at])),
            (Side::Key, order) => {
                let values = event.key.as_ref()?;
                Some(order.iter().map(|&at| values[at].clone()).collect())
            }
        }
    }

    /// `encoded` has the key and the value, where they were written with a schema of a registry.
    ///
    /// # Errors
    /// If the format cannot express the row, or the row has no valid time.
    pub fn write(&self, event: Event, encoded: [Option<Vec<u8>>; 2]) -> Result<Written, Fault> {
        let [mut key, mut value] = encoded;
        if key.is_none()
            && let Some(columns) = self.columns(&event, Side::Key)
        {
            key = self.key.write(&columns)?;
        }
        if let (Some(bytes), Some((start, end)), Some(kind)) = (&mut key, event.window, self.window) {
            if kind == WindowKind::Session {
                bytes.extend_from_slice(&end.to_be_bytes());
            }
            bytes.extend_from_slice(&start.to_be_bytes());
        }
        let mut timestamp = event.timestamp;
        if let Some(row) = &event.row {
            if value.is_none() {
                value = self.value.write(row)?;
            }
            if let Some((at, column)) = &self.timestamp {
                let told = match at {
                    Column::Value(at) => &row[*at],
                    Column::Key(at) => &event.key.as_deref().unwrap_or_default()[self.key_order[*at]],
                };
                timestamp = column_time(told, column)?;
            }
        }
        Ok(Written {
            key,
            value,
            timestamp,
            headers: event.headers,
        })
    }
}

/// Converts rows for another task. The key has the usual format, so that equal keys reach the same partition. The
/// value has the key, the row and the row before.
#[derive(Debug)]
pub(super) struct ThroughWriter {
    pub repartition: usize,
    key: Codec,
}

impl ThroughWriter {
    pub fn new(number: usize, repartition: &Repartition) -> ThroughWriter {
        ThroughWriter {
            repartition: number,
            key: Codec::new(&repartition.format, &repartition.key, Side::Key),
        }
    }

    pub fn through(&self, event: &Event, outputs: &mut Vec<Output>) {
        let row = |row: &Option<Vec<Value>>| match row {
            Some(row) => Value::Struct(row.as_slice().into()),
            None => Value::Null,
        };
        let before = match &event.before {
            Some(before) => Value::array([row(before)]),
            None => Value::Null,
        };
        // A key that cannot be encoded belongs to no group, so the row can be dropped.
        let key = event.key.as_ref().and_then(|key| self.key.write(key).ok()?);
        outputs.push(Output::Through {
            repartition: self.repartition,
            key,
            value: encode_row(&[row(&event.key), row(&event.row), before]),
            timestamp: event.timestamp,
            headers: event.headers.clone(),
        });
    }
}
