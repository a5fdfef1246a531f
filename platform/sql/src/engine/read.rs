//! Converts records to events.

use klamm_formats::time::Zone;

use super::event::{Bounds, Decoded, Event, Record};
use super::flaw::{Flaw, Reason};
use crate::catalog::{HeaderColumn, TimestampColumn, WindowKind};
use crate::expression::{Context, Fault};
use crate::format::{Codec, Side};
use crate::language::SourceKind;
use crate::plan::Read;
use crate::value::{Row, Value, decode_row};

#[derive(Debug)]
pub(super) enum Reader {
    Source(Box<SourceReader>),
    /// A value from a [`super::write::ThroughWriter`].
    Through,
}

#[derive(Debug)]
pub(super) struct SourceReader {
    kind: SourceKind,
    key: Codec,
    key_columns: usize,
    value: Codec,
    headers: Vec<HeaderColumn>,
    window: Option<WindowKind>,
    timestamp: Option<(usize, TimestampColumn)>,
}

/// Splits the window from a key: `key start` for windows of a known size, `key end start` for sessions, 8 bytes each.
fn unwindowed(bytes: &[u8], window: WindowKind) -> Result<(&[u8], Bounds), Fault> {
    let long = |at: usize| {
        let part = bytes.get(at..at + 8).and_then(|part| part.try_into().ok());
        part.map(i64::from_be_bytes)
    };
    let short = || "a key too short for its window".to_owned();
    let length = if window == WindowKind::Session { 16 } else { 8 };
    let at = bytes.len().checked_sub(length).ok_or_else(short)?;
    let bounds = match window.size_ms() {
        Some(size) => long(at).map(|start| (start, start.saturating_add(size))),
        None => long(at + 8).zip(long(at)),
    };
    Ok((&bytes[..at], bounds.ok_or_else(short)?))
}

impl Reader {
    pub fn source(read: &Read) -> Reader {
        let source = &read.source;
        let timestamp = source.timestamp.as_ref().and_then(|timestamp| {
            let columns = source.key.iter().chain(&source.value);
            let at = columns
                .into_iter()
                .position(|column| column.name == timestamp.name)?;
            Some((at, timestamp.clone()))
        });
        Reader::Source(Box::new(SourceReader {
            kind: source.kind,
            key: Codec::new(&source.key_format, &source.key, Side::Key),
            key_columns: source.key.len(),
            value: Codec::new(&source.value_format, &source.value, Side::Value),
            headers: source.headers.clone(),
            window: source.window,
            timestamp,
        }))
    }

    /// Adds to `flaws` what is wrong with a record that still has an event.
    ///
    /// # Errors
    /// Why the record is skipped.
    pub fn read(&self, record: &Record, decoded: Decoded, flaws: &mut Vec<Flaw>) -> Result<Event, Flaw> {
        match self {
            Reader::Source(reader) => reader.read(record, decoded, flaws),
            Reader::Through => {
                through(record).ok_or_else(|| Reason::UnreadableValue.with("a damaged record"))
            }
        }
    }
}

fn through(record: &Record) -> Option<Event> {
    let row = decode_row(record.value.as_ref()?)?;
    let [key, now, before] = <[Value; 3]>::try_from(row).ok()?;
    let row = |value: Value| match value {
        Value::Struct(values) => Some(values.to_vec()),
        _ => None,
    };
    Some(Event {
        key: row(key),
        window: None,
        row: row(now),
        before: match before {
            Value::Array(before) => Some(before.first().cloned().and_then(row)),
            _ => None,
        },
        timestamp: record.timestamp,
        headers: record.headers.clone(),
    })
}

impl SourceReader {
    fn read(&self, record: &Record, decoded: Decoded, flaws: &mut Vec<Flaw>) -> Result<Event, Flaw> {
        let of_key = |fault| Reason::UnreadableKey.with(format!("Error deserializing KEY: {fault}"));
        let mut window = None;
        let mut key = None;
        if let Some(bytes) = &record.key {
            let mut bytes = &bytes[..];
            if let Some(kind) = self.window {
                let (rest, bounds) = unwindowed(bytes, kind).map_err(of_key)?;
                (bytes, window) = (rest, Some(bounds));
            }
            if self.key_columns > 0 {
                let columns = decoded.key.map_or_else(|| self.key.read(bytes), Ok);
                key = Some(columns.map_err(of_key)?);
            }
        }
        if self.kind == SourceKind::Table && key.as_ref().is_none_or(|key| key.iter().all(Value::is_null)) {
            return Err(Reason::NullKey.with("Skipping a record whose PRIMARY KEY is NULL"));
        }
        let mut timestamp = record.timestamp;
        let mut row = None;
        if let Some(bytes) = &record.value {
            let value = decoded.value.map_or_else(|| self.value.read(bytes), Ok);
            let value = value.map_err(|fault| {
                Reason::UnreadableValue.with(format!("Error deserializing VALUE: {fault}"))
            })?;
            if !value.is_empty() && value.iter().all(Value::is_null) {
                flaws.push(Reason::AllNull.with("All columns of the value are NULL"));
            }
            // Room for the pseudo columns too, so that the row is allocated once.
            let mut all = Row::with_capacity(self.key_columns + value.len() + self.headers.len() + 5);
            all.extend(key.iter().flatten().cloned());
            all.resize(self.key_columns, Value::Null);
            all.extend(value);
            all.extend(self.headers.iter().map(|column| header(column, record)));
            if let Some((at, column)) = &self.timestamp {
                timestamp =
                    column_time(&all[*at], column).map_err(|fault| Reason::NoTimestamp.with(fault))?;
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
        Ok(Event {
            key,
            window,
            row,
            before: None,
            timestamp,
            headers: record.headers.clone(),
        })
    }
}

fn header(column: &HeaderColumn, record: &Record) -> Value {
    let bytes = |value: &Option<bytes::Bytes>| match value {
        Some(value) => Value::Bytes(value[..].into()),
        None => Value::Null,
    };
    match &column.key {
        // If a name occurs several times, the last one counts.
        Some(key) => {
            let found = record.headers.iter().rev().find(|(name, _)| **name == **key);
            found.map_or(Value::Null, |(_, value)| bytes(value))
        }
        None => Value::array(
            record
                .headers
                .iter()
                .map(|(name, value)| Value::Struct([Value::text(&**name), bytes(value)].into())),
        ),
    }
}

/// The record's time from a column.
///
/// # Errors
/// If the column has no valid time; such records are skipped.
pub(super) fn column_time(value: &Value, column: &TimestampColumn) -> Result<i64, Fault> {
    let found = match (value, &column.pattern) {
        (Value::Text(text), Some(pattern)) => Context::new(0).pattern(pattern)?.parse(text, Zone::UTC)?,
        (value, _) => value
            .as_i64()
            .ok_or_else(|| format!("no timestamp in column {}", column.name))?,
    };
    if found < 0 {
        return Err(format!("a negative timestamp in column {}: {found}", column.name));
    }
    Ok(found)
}
