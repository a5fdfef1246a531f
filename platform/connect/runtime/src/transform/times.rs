//! `TimestampConverter`: converts a time to text, a number, or one of Connect's types.

use std::sync::Arc;

use klamm_formats::time::{DAY_MS, Pattern, Zone};
use klamm_support::clock::unix_ms;
use klamm_support::sync::lock;

use super::fields::{named, put, wrong};
use super::transformation::{RecordSide, Transform, TransformOptions};
use crate::ConnectError;
use crate::data::{Data, Field, Kind, Record, Schema, TimeKind, Value, logical, typed_time};

const MILLISECOND_NS: i64 = 1_000_000;

/// The new type.
#[derive(Debug)]
enum Target {
    Text,
    Unix,
    Date,
    Time,
    Timestamp,
}

#[derive(Debug)]
pub(crate) struct TimestampConverter {
    side: RecordSide,
    field: Option<String>,
    target: Target,
    format: Option<Pattern>,
    /// `unix.precision`: its unit in nanoseconds.
    unix_ns: i64,
    /// The last schema, and its result.
    last: std::sync::Mutex<Option<(Arc<Schema>, Arc<Schema>)>>,
}

impl TimestampConverter {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<TimestampConverter, ConnectError> {
        let target = match options.required("target.type")? {
            "string" => Target::Text,
            "unix" => Target::Unix,
            "Date" => Target::Date,
            "Time" => Target::Time,
            "Timestamp" => Target::Timestamp,
            _ => {
                return Err(options.fault(
                    "target.type",
                    "one of string, unix, Date, Time, Timestamp is wanted",
                ));
            }
        };
        let format = options
            .get("format")
            .map(|text| Pattern::simple(text, unix_ms()))
            .transpose();
        let format = format.map_err(|reason| options.fault("format", &reason))?;
        if format.is_none() && matches!(target, Target::Text) {
            return Err(options.fault("format", "a pattern is wanted for text"));
        }
        Ok(TimestampConverter {
            side: options.side()?,
            field: options.get("field").map(str::to_owned),
            target,
            format,
            unix_ns: match options.get("unix.precision").unwrap_or("milliseconds") {
                "seconds" => 1_000_000_000,
                "milliseconds" => MILLISECOND_NS,
                "microseconds" => 1_000,
                "nanoseconds" => 1,
                _ => return Err(options.fault("unix.precision", "no such precision")),
            },
            last: std::sync::Mutex::default(),
        })
    }

    /// Converts a value. Without a schema, a Date, Time or Timestamp becomes a bare time.
    fn convert(&self, schema: Option<&Schema>, value: &Value) -> Result<Value, ConnectError> {
        if value.is_null() {
            return Ok(Value::Null);
        }
        let ms = self.read_ms(schema, value)?;
        let (kind, number) = match self.target {
            Target::Text => return Ok(Value::String(self.format()?.format(ms, Zone::UTC).into())),
            Target::Unix => return rescaled(ms, MILLISECOND_NS, self.unix_ns).map(Value::Int),
            Target::Date => (TimeKind::Date, ms.div_euclid(DAY_MS)),
            Target::Time => (TimeKind::TimeOfDay, ms.rem_euclid(DAY_MS)),
            Target::Timestamp => (TimeKind::Timestamp, ms),
        };
        Ok(match schema {
            Some(_) => Value::Int(number),
            None => Value::Time(kind, number),
        })
    }

    /// A value as milliseconds since 1970.
    fn read_ms(&self, schema: Option<&Schema>, value: &Value) -> Result<i64, ConnectError> {
        let name = schema.and_then(|schema| schema.name.as_deref());
        let is_long = schema.is_some_and(|schema| schema.kind == Kind::Int64);
        match (value, name) {
            (Value::Int(days), Some(logical::DATE)) => Ok(days.saturating_mul(DAY_MS)),
            (Value::Int(ms), Some(logical::TIME | logical::TIMESTAMP)) => Ok(*ms),
            (Value::Int(ms), Some("io.debezium.time.Time")) if !is_long => Ok(*ms),
            (Value::Int(_), Some(name)) if !is_long => Err(refused(&format!(
                "{name} is no time that it knows. With time.precision.mode=connect, Debezium writes Connect's Date"
            ))),
            // As in Kafka, the setting gives the unit, whatever the schema's name says.
            (Value::Int(number), _) => rescaled(*number, self.unix_ns, MILLISECOND_NS),
            (Value::String(text), _) => self.parse(text),
            _ if let (None, Some(time)) = (schema, typed_time(value)) => {
                self.read_ms(time.schema.as_deref(), &time.value)
            }
            _ => Err(refused(&format!("{} is no time that it knows", value.kind()))),
        }
    }

    /// `SimpleDateFormat` ignores the text after its pattern, and spaces before a field.
    fn parse(&self, text: &str) -> Result<i64, ConnectError> {
        let format = self.format()?;
        let parse = |text: &str| format.parse_beginning(text, Zone::UTC).map(|(ms, _)| ms);
        parse(text)
            .or_else(|_| parse(&Vec::from_iter(text.split_whitespace()).join(" ")))
            .map_err(|_| refused(&format!("{text:?} has another format")))
    }

    fn format(&self) -> Result<&Pattern, ConnectError> {
        self.format
            .as_ref()
            .ok_or_else(|| refused("text needs the setting format"))
    }

    fn schema(&self, optional: bool) -> Arc<Schema> {
        let schema = match self.target {
            Target::Text => Schema::new(Kind::String),
            Target::Unix => Schema::new(Kind::Int64),
            Target::Date => Schema::logical(Kind::Int32, logical::DATE),
            Target::Time => Schema::logical(Kind::Int32, logical::TIME),
            Target::Timestamp => Schema::logical(Kind::Int64, logical::TIMESTAMP),
        };
        Arc::new(schema.optional(optional))
    }

    fn around(&self, schema: Arc<Schema>, at: usize) -> Arc<Schema> {
        let mut last = lock(&self.last);
        if let Some((before, after)) = &*last
            && Arc::ptr_eq(before, &schema)
        {
            return Arc::clone(after);
        }
        let mut fields: Vec<Field> = schema.fields().to_vec();
        fields[at].schema = self.schema(fields[at].schema.optional);
        let after = Arc::new(Schema {
            kind: Kind::Struct(fields),
            default: None,
            ..Schema::clone(&schema)
        });
        *last = Some((schema, Arc::clone(&after)));
        after
    }
}

impl Transform for TimestampConverter {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let data = self.side.select(&mut record);
        let Some(field) = &self.field else {
            let value = self.convert(data.schema.as_deref(), &data.value)?;
            let schema = data.schema.take().map(|schema| self.schema(schema.optional));
            *data = Data { schema, value };
            return Ok(Some(record));
        };
        match (&mut data.schema, &mut data.value) {
            (Some(schema), value @ (Value::Struct(_) | Value::Null)) => {
                if let Some(at) = schema.position(field) {
                    if let Value::Struct(values) = value {
                        values[at] = self.convert(Some(&schema.fields()[at].schema), &values[at])?;
                    }
                    *schema = self.around(Arc::clone(schema), at);
                }
            }
            (None, Value::Null) => {}
            // As in Kafka, a missing entry becomes null.
            (None, Value::Map(entries)) => {
                let old = entries.iter().find(|(key, _)| named(key, field));
                let new = old.map_or(Ok(Value::Null), |(_, old)| self.convert(None, old))?;
                put(entries, field, new);
            }
            _ => return Err(wrong("TimestampConverter with a field", data)),
        }
        Ok(Some(record))
    }

    fn makes_times(&self) -> bool {
        !matches!(self.target, Target::Text | Target::Unix)
    }
}

/// Converts a number from one unit to another. Like Java's `TimeUnit`, it rounds towards zero.
fn rescaled(number: i64, from_ns: i64, to_ns: i64) -> Result<i64, ConnectError> {
    let rescaled = i128::from(number) * i128::from(from_ns) / i128::from(to_ns);
    i64::try_from(rescaled).map_err(|_| refused(&format!("{number} is out of range for unix.precision")))
}

fn refused(reason: &str) -> ConnectError {
    ConnectError::Record(format!("TimestampConverter: {reason}"))
}
