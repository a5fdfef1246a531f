//! `TimestampNowField` of kafka-connect-transform-common: sets fields to the worker's time.

use std::sync::Arc;

use klamm_support::clock::unix_ms;

use super::fields::{put, reshaped};
use super::struct_mapping::{FieldSource, MappingCache};
use super::transformation::{RecordSide, Transform, TransformOptions};
use crate::ConnectError;
use crate::data::{Data, Field, Kind, Record, Schema, TimeKind, Value, logical};

#[derive(Debug)]
pub(crate) struct TimestampNowField {
    side: RecordSide,
    fields: Vec<String>,
    /// Whether the time is a number of seconds, and not a timestamp.
    is_unix: bool,
    shapes: MappingCache,
}

impl TimestampNowField {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<TimestampNowField, ConnectError> {
        options.required("fields")?;
        Ok(TimestampNowField {
            side: options.side()?,
            fields: options.list("fields"),
            is_unix: options.choice("target.type", &["Date", "Unix"])? == "Unix",
            shapes: MappingCache::default(),
        })
    }

    fn stamped(&self, data: Data, now_ms: i64) -> Result<Data, ConnectError> {
        let now = [Value::Int(if self.is_unix {
            now_ms.div_euclid(1000)
        } else {
            now_ms
        })];
        let schemaless = |mut entries: Vec<(Value, Value)>| {
            let time = match self.is_unix {
                true => now[0].clone(),
                false => Value::Time(TimeKind::Timestamp, now_ms),
            };
            for name in &self.fields {
                put(&mut entries, name, time.clone());
            }
            Ok(entries)
        };
        let shape = |schema: &Schema| Ok(self.field_sources(schema));
        reshaped("TimestampNowField", data, &self.shapes, &now, shape, schemaless)
    }

    /// A field of the right type keeps its position and its schema. One of another type moves to the end.
    fn field_sources(&self, schema: &Schema) -> Vec<(Field, FieldSource)> {
        let expected = Arc::new(match self.is_unix {
            true => Schema::new(Kind::Int64),
            false => Schema::logical(Kind::Int64, logical::TIMESTAMP),
        });
        let fits =
            |schema: &Schema| schema.kind == Kind::Int64 && (self.is_unix || schema.is(logical::TIMESTAMP));
        let mut field_sources = FieldSource::all(schema);
        field_sources.retain(|(field, _)| !self.fields.contains(&field.name) || fits(&field.schema));
        for name in &self.fields {
            match field_sources.iter_mut().find(|(field, _)| field.name == *name) {
                Some((_, field_source)) => *field_source = FieldSource::Added(0),
                None => field_sources.push((
                    Field {
                        name: name.clone(),
                        schema: Arc::clone(&expected),
                    },
                    FieldSource::Added(0),
                )),
            }
        }
        field_sources
    }
}

impl Transform for TimestampNowField {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let data = self.side.select(&mut record);
        *data = self.stamped(std::mem::take(data), unix_ms())?;
        Ok(Some(record))
    }

    fn makes_times(&self) -> bool {
        !self.is_unix
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamped(target: &str, data: Data) -> Result<Data, ConnectError> {
        let given = [
            ("type", "TimestampNowField$Value"),
            ("fields", "a,b,new"),
            ("target.type", target),
        ];
        let given = given.map(|(name, value)| (name.to_owned(), value.to_owned()));
        TimestampNowField::from_options(&TransformOptions::below(&given.into(), ""))?.stamped(data, 7_500)
    }

    #[test]
    fn fields_are_set_retyped_or_added() {
        let (text, time) = (
            Schema::new(Kind::String),
            Schema::logical(Kind::Int64, logical::TIMESTAMP),
        );
        let row = |fields: &[(&str, &Schema, Value)]| {
            let schemas = fields
                .iter()
                .map(|(name, schema, _)| ((*name).to_owned(), Arc::new(Schema::clone(schema))));
            let values = fields.iter().map(|(.., value)| value.clone());
            Data::new(
                Schema::of_fields(schemas).named("row").into(),
                Value::Struct(values.collect()),
            )
        };
        let (optional, x, now) = (time.clone().optional(true), Value::text("x"), Value::Int(7_500));
        let old = row(&[
            ("a", &text, x.clone()),
            ("b", &optional, Value::Null),
            ("c", &text, x.clone()),
        ]);
        let new = row(&[
            ("b", &optional, now.clone()),
            ("c", &text, x.clone()),
            ("a", &time, now.clone()),
            ("new", &time, now),
        ]);
        assert_eq!(stamped("", old).unwrap(), new);

        let map = |entries: &[(&str, i64)]| {
            let entries = entries
                .iter()
                .map(|&(name, number)| (Value::text(name), Value::Int(number)));
            Data::bare(Value::Map(entries.collect()))
        };
        let new = map(&[("b", 7), ("c", 2), ("a", 7), ("new", 7)]);
        assert_eq!(stamped("Unix", map(&[("b", 1), ("c", 2)])).unwrap(), new);
        assert_eq!(stamped("", Data::default()).unwrap(), Data::default());
        assert!(stamped("", Data::bare(x)).is_err());
    }
}
