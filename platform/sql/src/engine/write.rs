//! Converts events to records.

use std::borrow::Cow;

use super::event::{Headers, RowEvent, TaskOutput};
use super::read::column_time;
use crate::catalog::{TimestampColumn, WindowKind};
use crate::expression::EvalError;
use crate::format::{RecordSide, RowCodec};
use crate::plan::{Repartition, Sink};
use crate::value::{RowChange, Value, encode_change};

/// Converts the result rows of a query to records for its sink topic.
#[derive(Debug)]
pub(crate) struct SinkWriter {
    key: RowCodec,
    key_order: Vec<usize>,
    value: RowCodec,
    window: Option<WindowKind>,
    timestamp: Option<(ColumnIndex, TimestampColumn)>,
}

#[derive(Clone, Copy, Debug)]
enum ColumnIndex {
    Key(usize),
    Value(usize),
}

/// A record to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OutputRecord {
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub timestamp: i64,
    pub headers: Headers,
}

impl SinkWriter {
    pub(crate) fn new(sink: &Sink) -> SinkWriter {
        let timestamp = sink.timestamp.as_ref().and_then(|timestamp| {
            let key = sink
                .key
                .iter()
                .position(|column| column.name == timestamp.name)
                .map(ColumnIndex::Key);
            let value = sink
                .value
                .iter()
                .position(|column| column.name == timestamp.name)
                .map(ColumnIndex::Value);
            Some((value.or(key)?, timestamp.clone()))
        });
        SinkWriter {
            key: RowCodec::new(&sink.key_format, &sink.key, RecordSide::Key),
            key_order: sink.key_order.clone(),
            value: RowCodec::new(&sink.value_format, &sink.value, RecordSide::Value),
            window: sink.window,
            timestamp,
        }
    }

    /// Returns the columns that go into the key or the value of an event's record.
    pub(crate) fn columns<'e>(&self, event: &'e RowEvent, side: RecordSide) -> Option<Cow<'e, [Value]>> {
        match (side, &self.key_order[..]) {
            (RecordSide::Value, _) => event.row.as_deref().map(Cow::Borrowed),
            (RecordSide::Key, []) => None,
            (RecordSide::Key, &[at]) => Some(Cow::Borrowed(&event.key.as_ref()?[at..=at])),
            (RecordSide::Key, order) => {
                let values = event.key.as_ref()?;
                Some(order.iter().map(|&at| values[at].clone()).collect())
            }
        }
    }

    /// Converts an event to a record, without a registry.
    #[cfg(test)]
    pub(crate) fn write(&self, event: RowEvent) -> Result<OutputRecord, EvalError> {
        let (mut key, mut value) = (None, None);
        let timestamp = self.complete(&event, &mut key, &mut value)?;
        Ok(OutputRecord {
            key,
            value,
            timestamp,
            headers: event.headers,
        })
    }

    /// Encodes the key and the value of an event's record, unless the server has done that with a schema from the
    /// registry. Returns the record's timestamp.
    ///
    /// # Errors
    /// Fails if the format cannot express the row, or if the row has no valid timestamp.
    pub(crate) fn complete(
        &self,
        event: &RowEvent,
        key: &mut Option<Vec<u8>>,
        value: &mut Option<Vec<u8>>,
    ) -> Result<i64, EvalError> {
        if key.is_none()
            && let Some(columns) = self.columns(event, RecordSide::Key)
        {
            *key = self.key.write(&columns)?;
        }
        if let (Some(bytes), Some((start, end)), Some(kind)) = (key, event.window, self.window) {
            if kind == WindowKind::Session {
                bytes.extend_from_slice(&end.to_be_bytes());
            }
            bytes.extend_from_slice(&start.to_be_bytes());
        }
        let mut timestamp = event.timestamp;
        if let Some(row) = &event.row {
            if value.is_none() {
                *value = self.value.write(row)?;
            }
            if let Some((at, column)) = &self.timestamp {
                let time_value = match at {
                    ColumnIndex::Value(at) => &row[*at],
                    ColumnIndex::Key(at) => &event.key.as_deref().unwrap_or_default()[self.key_order[*at]],
                };
                timestamp = column_time(time_value, column)?;
            }
        }
        Ok(timestamp)
    }
}

/// Converts rows to records for a repartition topic. The record's key uses the query's key format, so that equal keys
/// reach the same partition. The record's value holds the key, the row, the previous row and, if it is kept, the window.
#[derive(Debug)]
pub(super) struct RepartitionWriter {
    pub repartition: usize,
    key: RowCodec,
    keeps_windows: bool,
    /// The only columns that the topic's reader uses; `None` for all.
    pub used_columns: Option<Vec<usize>>,
    pub feeds_aggregate: bool,
}

impl RepartitionWriter {
    pub(crate) fn new(number: usize, repartition: &Repartition) -> RepartitionWriter {
        RepartitionWriter {
            repartition: number,
            used_columns: None,
            feeds_aggregate: false,
            keeps_windows: repartition.keeps_windows,
            key: RowCodec::new(&repartition.format, &repartition.key, RecordSide::Key),
        }
    }

    /// Sets the unused columns to NULL. They keep their places, so that each release can read the row.
    pub(crate) fn prune(&self, event: &mut RowEvent) {
        if let Some((used, row)) = self.used_columns.as_ref().zip(event.row.as_mut()) {
            for (_, value) in row.iter_mut().enumerate().filter(|(at, _)| !used.contains(at)) {
                *value = Value::Null;
            }
        }
    }

    /// Returns the size of its value.
    pub(crate) fn through(&self, event: &RowEvent, outputs: &mut Vec<TaskOutput>) -> usize {
        // A key that cannot be encoded belongs to no group, so the row can be dropped.
        let key = event.key.as_ref().and_then(|key| self.key.write(key).ok()?);
        let value = encode_change(&RowChange {
            key: event.key.as_deref(),
            row: event.row.as_deref(),
            before: event.before.as_ref().map(Option::as_deref),
            window: event.window.filter(|_| self.keeps_windows),
        });
        let bytes = value.len();
        outputs.push(TaskOutput::Repartition {
            repartition: self.repartition,
            key,
            value,
            timestamp: event.timestamp,
            headers: event.headers.clone(),
        });
        bytes
    }
}
