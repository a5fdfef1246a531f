//! Connect's data model: values with schemas, and records.

pub(crate) use klamm_formats::data::TimeKind;
pub use klamm_formats::data::{Data, Field, Kind, Schema, Value, logical};
use klamm_protocol::Str;

/// A record between a source and a topic, or between a topic and a sink.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Record {
    /// The topic that it is written to, or was read from.
    pub topic: Str,
    /// The partition. A source may leave it `None`, so that the key determines it.
    pub partition: Option<i32>,
    /// The offset, for a sink.
    pub offset: i64,
    /// The key.
    pub key: Data,
    /// The value; null is a tombstone.
    pub value: Data,
    /// The headers, in order. Names may repeat.
    pub headers: Vec<(Str, Data)>,
    /// The timestamp, in milliseconds since 1970.
    pub timestamp_ms: Option<i64>,
    /// If a source sets it, the worker acts on this, and writes nothing to the topic.
    pub notice: Option<Box<SourceNotice>>,
}

/// What a source tells the worker about a topic, at a place among that topic's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceNotice {
    /// It cannot convert the row that this text names, and goes on with the next. `errors.tolerance` decides, as about
    /// a record that a converter refuses.
    BadRow(String),
    /// Its table has lost rows for which the topic gets no delete record. The text says what has happened, as a clause.
    StaleRows(String),
}

impl SourceNotice {
    /// The record that carries it.
    pub fn for_topic(self, topic: Str) -> Record {
        Record {
            topic,
            notice: Some(Box::new(self)),
            ..Record::default()
        }
    }
}

/// The memory of a record without its texts and bytes. An array's item takes far more than its text in a database's row.
pub fn structure_bytes(record: &Record) -> usize {
    fn nested_bytes(value: &Value) -> usize {
        match value {
            Value::Array(items) | Value::Struct(items) => {
                items.capacity() * size_of::<Value>() + items.iter().map(nested_bytes).sum::<usize>()
            }
            Value::Map(entries) => {
                let nested = entries
                    .iter()
                    .map(|(key, value)| nested_bytes(key) + nested_bytes(value));
                entries.capacity() * size_of::<(Value, Value)>() + nested.sum::<usize>()
            }
            _ => 0,
        }
    }
    size_of::<Record>() + nested_bytes(&record.key.value) + nested_bytes(&record.value.value)
}

/// Rounds a [big number](Value::BigNumber) for a destination that is a float; `None` for other values, and beyond
/// the range of a double.
pub fn nearest_double(value: &Value) -> Option<f64> {
    value
        .as_big_number()?
        .parse()
        .ok()
        .filter(|number: &f64| number.is_finite())
}

/// The logical type whose number counts the same as that of a [`Value::Time`].
pub fn time_schema(kind: TimeKind) -> Schema {
    let schema = match kind {
        TimeKind::Date => Schema::logical(Kind::Int32, logical::DATE),
        TimeKind::TimeOfDay => Schema::logical(Kind::Int32, logical::TIME),
        TimeKind::Timestamp => Schema::logical(Kind::Int64, logical::TIMESTAMP),
    };
    schema.optional(true)
}

/// A [`Value::Time`] as a number with its schema; `None` for other values.
pub fn typed_time(value: &Value) -> Option<Data> {
    let Value::Time(kind, number) = value else {
        return None;
    };
    Some(Data::new(time_schema(*kind).into(), Value::Int(*number)))
}

/// Replaces each [`Value::Time`] in a record by its number. With `keeps_types`, a whole key or value gets its schema, and
/// the entries of its outermost map stay as they are. A header always gets its schema.
pub(crate) fn settle_times(record: &mut Record, keeps_types: bool) {
    fn to_numbers(value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(to_numbers),
            Value::Map(entries) => entries.iter_mut().for_each(|(_, value)| to_numbers(value)),
            Value::Time(_, number) => *value = Value::Int(*number),
            _ => {}
        }
    }
    let headers = record.headers.iter_mut().map(|(_, data)| (data, true));
    for (data, is_header) in headers.chain([(&mut record.key, false), (&mut record.value, false)]) {
        if data.schema.is_some() {
            continue;
        }
        match (typed_time(&data.value), &mut data.value) {
            (Some(time), _) if keeps_types || is_header => *data = time,
            (_, Value::Map(entries)) if keeps_types && !is_header => {
                let others = entries
                    .iter_mut()
                    .filter(|(_, value)| !matches!(value, Value::Time(..)));
                others.for_each(|(_, value)| to_numbers(value));
            }
            (_, value) => to_numbers(value),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_structure_of_a_record_has_the_items_of_its_nested_arrays() {
        let record = Record {
            value: Data::bare(Value::Struct(vec![Value::Array(vec![Value::Int(0); 1000])])),
            ..Record::default()
        };
        let empty_bytes = structure_bytes(&Record::default());
        assert_eq!(structure_bytes(&record) - empty_bytes, 1001 * size_of::<Value>());
    }
}
