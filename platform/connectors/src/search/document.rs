//! A record's value as the JSON of a document. Pure.

use chrono::{DateTime, SecondsFormat};
use klamm_connect_runtime::convert::json::{JsonConverter, text};
use klamm_connect_runtime::data::{Data, Kind, Schema, Value, logical};
use serde_json::value::RawValue;

use super::mapping::{FieldFormat, Mapping, TEXT_TIMESTAMPS};
use super::options::RecordFault;
use crate::sinks::row::{DAY_NS, LogicalValue, SECOND_NS, inner};

/// The instants of the years 1 to 9999, in seconds since 1970. The servers read only these as ISO 8601.
const ISO_SECONDS: std::ops::Range<i64> = -62_135_596_800..253_402_300_800;

/// What a `date` gets for `infinity`, in milliseconds: Debezium's number, which is after every other date.
const INFINITY_MS: i128 = 9_223_372_036_825_200_000;

/// How maps are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MapFormat {
    /// An object if the keys are text, and otherwise as [`MapFormat::Entries`].
    Compact,
    /// `[{"key": K, "value": V}]`.
    Entries,
    /// An object if the keys are text, and otherwise `[[K, V]]`, as JsonConverter writes them.
    Converter,
}

/// Writes the documents for one index.
pub(crate) struct DocumentWriter<'a> {
    mapping: &'a Mapping,
    maps: MapFormat,
    json: JsonConverter,
    /// The field that is being written, as the mapping names it.
    path: String,
    out: Vec<u8>,
}

impl<'a> DocumentWriter<'a> {
    pub(crate) fn new(mapping: &'a Mapping, maps: MapFormat) -> DocumentWriter<'a> {
        DocumentWriter {
            mapping,
            maps,
            json: JsonConverter::new(false).with(true, false),
            path: String::new(),
            out: Vec::new(),
        }
    }

    /// A JSON object on one line. Text is taken for the JSON of the document.
    ///
    /// # Errors
    /// If the value is no object, or does not fit its schema.
    pub(crate) fn document(&mut self, data: &Data) -> Result<Vec<u8>, RecordFault> {
        self.path.clear();
        self.out.clear();
        if let Value::String(json) = &data.value {
            if let Ok(json) = serde_json::from_str::<&RawValue>(json.trim_start_matches('\u{feff}')) {
                // In valid JSON, a line can end only between tokens.
                self.out
                    .extend(json.get().bytes().filter(|byte| !b"\r\n".contains(byte)));
            }
        } else {
            self.value(data.schema.as_deref(), &data.value)
                .map_err(RecordFault::Invalid)?;
        }
        if !self.out.starts_with(b"{") {
            return Err(RecordFault::Malformed(format!(
                "a document is a struct, a map or a JSON object, and this is {}; HoistField puts it into a field",
                data.value.kind()
            )));
        }
        Ok(self.out.clone())
    }

    fn value(&mut self, schema: Option<&Schema>, value: &Value) -> Result<(), String> {
        if let Some(schema) = schema {
            self.mapping.check(&self.path, schema, value)?;
        }
        if let Some(json) = schema.and_then(|schema| self.logical(schema, value)) {
            self.out.extend(json.bytes());
            return Ok(());
        }
        match (value, schema.map(|schema| &schema.kind)) {
            (Value::Struct(values), Some(Kind::Struct(fields))) if fields.len() == values.len() => {
                self.out.push(b'{');
                for (field, value) in fields.iter().zip(values) {
                    self.member(&field.name, Some(&field.schema), value)?;
                }
                self.close(b'}');
            }
            (Value::Array(values), Some(Kind::Array(items))) => {
                self.out.push(b'[');
                for value in values {
                    self.element(Some(items), value)?;
                }
                self.close(b']');
            }
            (Value::Map(entries), Some(Kind::Map(keys, _))) => self.map(keys, inner(schema), entries)?,
            _ => self.json.value(schema, value, &mut self.out)?,
        }
        Ok(())
    }

    fn map(
        &mut self,
        keys: &Schema,
        values: Option<&Schema>,
        entries: &[(Value, Value)],
    ) -> Result<(), String> {
        let is_object = keys.kind == Kind::String && self.maps != MapFormat::Entries;
        self.out.push(if is_object { b'{' } else { b'[' });
        for (key, value) in entries {
            if is_object {
                let Value::String(name) = key else {
                    return Err(format!("a map has a key that is {}", key.kind()));
                };
                self.member(name, values, value)?;
                continue;
            }
            if self.maps == MapFormat::Converter {
                self.out.push(b'[');
                self.element(Some(keys), key)?;
                self.element(values, value)?;
                self.close(b']');
            } else {
                self.out.push(b'{');
                self.member("key", Some(keys), key)?;
                self.member("value", values, value)?;
                self.close(b'}');
            }
            self.out.push(b',');
        }
        self.close(if is_object { b'}' } else { b']' });
        Ok(())
    }

    fn member(&mut self, name: &str, schema: Option<&Schema>, value: &Value) -> Result<(), String> {
        text(name, &mut self.out);
        self.out.push(b':');
        let parent = self.path.len();
        self.path.extend((parent > 0).then_some('.'));
        self.path.push_str(name);
        self.element(schema, value)?;
        self.path.truncate(parent);
        Ok(())
    }

    fn element(&mut self, schema: Option<&Schema>, value: &Value) -> Result<(), String> {
        self.value(schema, value)?;
        self.out.push(b',');
        Ok(())
    }

    /// Ends an object or an array, in place of the comma behind its last element.
    fn close(&mut self, bracket: u8) {
        self.out.pop_if(|last| *last == b',');
        self.out.push(bracket);
    }

    /// The JSON of a date, a time or a decimal; `None` for a value that is written as it is.
    fn logical(&self, schema: &Schema, value: &Value) -> Option<String> {
        let logical = match value {
            Value::String(text)
                if text.ends_with("infinity") && TEXT_TIMESTAMPS.iter().any(|name| schema.is(name)) =>
            {
                LogicalValue::Infinity {
                    is_negative: text.starts_with('-'),
                }
            }
            _ => LogicalValue::from_value(Some(schema), value)?,
        };
        let form = self.mapping.form(&self.path);
        let ns = match logical {
            LogicalValue::Decimal(_) if form == FieldFormat::Object => return None,
            // A server that guesses `long` from the first value would cut the fractions of later ones.
            LogicalValue::Decimal(digits)
                if schema.is(logical::VARIABLE_DECIMAL) && !digits.contains('.') =>
            {
                return Some(digits + ".0");
            }
            LogicalValue::Decimal(digits) => return Some(digits),
            _ if form == FieldFormat::Number => return None,
            LogicalValue::Infinity { .. } if form == FieldFormat::Any && schema.kind == Kind::String => {
                return None;
            }
            LogicalValue::Infinity { is_negative } => {
                1_000_000 * if is_negative { -INFINITY_MS } else { INFINITY_MS }
            }
            LogicalValue::Date(days) => i128::from(days) * DAY_NS,
            LogicalValue::Time(ns) | LogicalValue::Instant(ns) => ns,
        };
        Some(match (form, iso(ns)) {
            (FieldFormat::Epoch(unit_ns), _) => ns.div_euclid(unit_ns).to_string(),
            (_, Some(iso)) if matches!(logical, LogicalValue::Date(_)) => format!("\"{iso:.10}\""),
            (_, Some(iso)) => format!("\"{iso}\""),
            (_, None) => ns.div_euclid(1_000_000).to_string(),
        })
    }
}

/// An instant in UTC, with as many digits as it has.
fn iso(ns: i128) -> Option<String> {
    let seconds = i64::try_from(ns.div_euclid(SECOND_NS))
        .ok()
        .filter(|seconds| ISO_SECONDS.contains(seconds))?;
    let instant = DateTime::from_timestamp(seconds, u32::try_from(ns.rem_euclid(SECOND_NS)).ok()?)?;
    Some(instant.to_rfc3339_opts(SecondsFormat::AutoSi, true))
}
