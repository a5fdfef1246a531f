//! Converts records to events.

use klamm_formats::time::Zone;

use super::copied_rows::own_headers;
use super::event::{DecodedRecord, Headers, InputRecord, RowEvent, WindowBounds};
use super::record_error::{RecordError, RecordErrorKind};
use crate::catalog::{HeaderColumn, TimestampColumn, WindowKind};
use crate::expression::{EvalContext, EvalError};
use crate::format::{RecordSide, RowCodec};
use crate::language::SourceKind;
use crate::plan::SourceNode;
use crate::value::{Value, decode_change};

#[derive(Debug)]
pub(super) enum RecordReader {
    Source(Box<SourceReader>),
    /// Reads the records that a [`super::write::RepartitionWriter`] wrote.
    Repartition,
}

#[derive(Debug)]
pub(super) struct SourceReader {
    kind: SourceKind,
    key: RowCodec,
    key_columns: usize,
    value: RowCodec,
    headers: Vec<HeaderColumn>,
    window: Option<WindowKind>,
    timestamp: Option<(usize, TimestampColumn)>,
}

/// Splits the window from a key: `key start` for windows of a known size, `key end start` for sessions, 8 bytes each.
pub(crate) fn split_window(bytes: &[u8], window: WindowKind) -> Result<(&[u8], WindowBounds), EvalError> {
    let long = |at: usize| {
        let part = bytes.get(at..at + 8).and_then(|part| part.try_into().ok());
        part.map(i64::from_be_bytes)
    };
    let short = || "a key too short for its window".to_owned();
    let at = bytes.len().checked_sub(window.key_bytes()).ok_or_else(short)?;
    let bounds = match window.size_ms() {
        Some(size) => long(at).map(|start| (start, start.saturating_add(size))),
        None => long(at + 8).zip(long(at)),
    };
    Ok((&bytes[..at], bounds.ok_or_else(short)?))
}

impl RecordReader {
    pub(crate) fn source(read: &SourceNode) -> RecordReader {
        let source = &read.source;
        let timestamp = source.timestamp.as_ref().and_then(|timestamp| {
            let columns = source.key.iter().chain(&source.value);
            let at = columns
                .into_iter()
                .position(|column| column.name == timestamp.name)?;
            Some((at, timestamp.clone()))
        });
        RecordReader::Source(Box::new(SourceReader {
            kind: source.kind,
            key: RowCodec::new(&source.key_format, &source.key, RecordSide::Key),
            key_columns: source.key.len(),
            value: RowCodec::new(&source.value_format, &source.value, RecordSide::Value),
            headers: source.headers.clone(),
            window: source.window,
            timestamp,
        }))
    }

    /// Converts a record to an event. Problems that do not prevent this are added to `record_errors`.
    ///
    /// # Errors
    /// Returns the reason why the record is skipped.
    pub(crate) fn read(
        &self,
        record: &InputRecord,
        decoded: DecodedRecord,
        record_errors: &mut Vec<RecordError>,
    ) -> Result<RowEvent, RecordError> {
        match self {
            RecordReader::Source(reader) => reader.read(record, decoded, record_errors),
            RecordReader::Repartition => read_repartitioned(record)
                .ok_or_else(|| RecordErrorKind::UnreadableValue.with("a damaged record")),
        }
    }
}

pub(super) fn read_repartitioned(record: &InputRecord) -> Option<RowEvent> {
    let change = decode_change(record.value.as_ref()?)?;
    Some(RowEvent {
        key: change.key,
        window: change.window,
        row: change.row,
        before: change.before,
        timestamp: record.timestamp,
        headers: record.headers.clone(),
    })
}

impl SourceReader {
    fn read(
        &self,
        record: &InputRecord,
        decoded: DecodedRecord,
        record_errors: &mut Vec<RecordError>,
    ) -> Result<RowEvent, RecordError> {
        let of_key = |error| RecordErrorKind::UnreadableKey.with(format!("Error deserializing KEY: {error}"));
        let mut window = None;
        let mut key = None;
        if let Some(bytes) = &record.key {
            let mut bytes = &bytes[..];
            if let Some(kind) = self.window {
                let (rest, bounds) = split_window(bytes, kind).map_err(of_key)?;
                (bytes, window) = (rest, Some(bounds));
            }
            if self.key_columns > 0 {
                let columns = decoded.key.map_or_else(|| self.key.read(bytes), Ok);
                key = Some(columns.map_err(of_key)?);
            }
        }
        if self.kind == SourceKind::Table && key.as_ref().is_none_or(|key| key.iter().all(Value::is_null)) {
            return Err(RecordErrorKind::NullPrimaryKey.with("Skipping a record whose PRIMARY KEY is NULL"));
        }
        let headers = own_headers(record);
        let mut timestamp = record.timestamp;
        let mut row = None;
        if let Some(bytes) = &record.value {
            let value = decoded.value.map_or_else(|| self.value.read(bytes), Ok);
            let value = value.map_err(|error| {
                RecordErrorKind::UnreadableValue.with(format!("Error deserializing VALUE: {error}"))
            })?;
            if let Some(message) = decoded.oversized_integer {
                record_errors.push(RecordErrorKind::OversizedInteger.with(message));
            } else if !value.is_empty() && value.iter().all(Value::is_null) {
                record_errors.push(RecordErrorKind::AllNull.with("All columns of the value are NULL"));
            }
            let mut all = value;
            let pseudo_columns = if self.window.is_some() { 5 } else { 3 };
            all.reserve_exact(self.key_columns + self.headers.len() + pseudo_columns);
            for at in 0..self.key_columns {
                let part = key.as_ref().and_then(|key| key.get(at));
                all.insert(at, part.cloned().unwrap_or_default());
            }
            all.extend(self.headers.iter().map(|column| header_value(column, &headers)));
            if let Some((at, column)) = &self.timestamp {
                timestamp = column_time(&all[*at], column)
                    .map_err(|error| RecordErrorKind::NoTimestamp.with(error))?;
            }
            all.extend([
                Value::BigInt(timestamp),
                Value::Integer(record.partition),
                Value::BigInt(record.offset),
            ]);
            if let Some((start, end)) = window {
                all.extend([Value::BigInt(start), Value::BigInt(end)]);
            } else if self.window.is_some() {
                all.extend([Value::Null, Value::Null]);
            }
            row = Some(all);
        }
        Ok(RowEvent {
            key,
            window,
            row,
            before: None,
            timestamp,
            headers,
        })
    }
}

fn header_value(column: &HeaderColumn, headers: &Headers) -> Value {
    let bytes = |value: &Option<bytes::Bytes>| match value {
        Some(value) => Value::Bytes(value[..].into()),
        None => Value::Null,
    };
    match &column.key {
        // If a name occurs several times, the last one counts.
        Some(key) => {
            let found = headers.iter().rev().find(|(name, _)| **name == **key);
            found.map_or(Value::Null, |(_, value)| bytes(value))
        }
        None => Value::array(
            headers
                .iter()
                .map(|(name, value)| Value::Struct([Value::text(&**name), bytes(value)].into())),
        ),
    }
}

/// Extracts a record's timestamp from its TIMESTAMP column.
///
/// # Errors
/// Fails if the column has no valid time. Such records are skipped.
pub(super) fn column_time(value: &Value, column: &TimestampColumn) -> Result<i64, EvalError> {
    let found = match (value, &column.pattern) {
        (Value::Text(text), Some(pattern)) => EvalContext::new(0).pattern(pattern)?.parse(text, Zone::UTC)?,
        (value, _) => value
            .as_i64()
            .ok_or_else(|| format!("no timestamp in column {}", column.name))?,
    };
    if found < 0 {
        return Err(format!("a negative timestamp in column {}: {found}", column.name));
    }
    Ok(found)
}
