//! Writes values as JSON, with numbers and escapes as Java's Jackson writes them: equal keys must have equal bytes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::dialect::{DecimalFormat, Dialect};
use super::raw;
use super::read::is_union;
use crate::data::{Field, Kind, Schema, Value};
use crate::decimal;
use crate::error::ValueError;
use crate::mapping::{SchemaMapping, mark};
use crate::meter::{ChargeRefused, charge_bytes};

/// The most memory that [`show`] takes before its text grows. A caller may know only an upper bound of the length.
const FIRST_CAPACITY_MAX: usize = 512;

/// Appends a value, which may have no schema.
///
/// # Errors
/// Names the value that does not fit its schema.
pub fn write(
    dialect: Dialect,
    mapping: &SchemaMapping,
    schema: Option<&Schema>,
    value: &Value,
    out: &mut Vec<u8>,
) -> Result<(), ValueError> {
    let mut writer = Writer {
        dialect,
        mapping,
        charged_bytes: out.capacity(),
        out,
    };
    writer.value(schema, value)?;
    Ok(writer.charge_growth()?)
}

/// Formats a value for users. `length` is the number of bytes from which it was decoded.
///
/// # Errors
/// Fails if the value does not fit the schema, or if long names in the schema make the text far larger than `length`.
pub fn show(
    mapping: &SchemaMapping,
    schema: &Schema,
    value: &Value,
    length: usize,
) -> Result<String, ValueError> {
    let dialect = Dialect {
        bytes_max: length.saturating_mul(128).saturating_add(1 << 20),
        ..Dialect::PEOPLE
    };
    let capacity = (2 * length + 64).min(FIRST_CAPACITY_MAX);
    charge_bytes(capacity)?;
    let mut out = Vec::with_capacity(capacity);
    write(dialect, mapping, Some(schema), value, &mut out)?;
    String::from_utf8(out).map_err(|error| error.to_string().into())
}

struct Writer<'a> {
    dialect: Dialect,
    mapping: &'a SchemaMapping,
    out: &'a mut Vec<u8>,
    /// The capacity of `out` at the last charge.
    charged_bytes: usize,
}

impl Writer<'_> {
    /// The text repeats the names of the schema, and can be far larger than its value.
    fn charge_growth(&mut self) -> Result<(), ChargeRefused> {
        match self.out.capacity() - std::mem::replace(&mut self.charged_bytes, self.out.capacity()) {
            0 => Ok(()),
            grown_bytes => charge_bytes(grown_bytes),
        }
    }

    fn value(&mut self, type_ref: Option<&Schema>, value: &Value) -> Result<(), ValueError> {
        if self.out.len() > self.dialect.bytes_max {
            return Err(format!("its JSON has more than {} bytes", self.dialect.bytes_max).into());
        }
        self.charge_growth()?;
        let schema = type_ref.map(|schema| self.mapping.resolve(schema));
        let has = |mark| schema.is_some_and(|schema| schema.has(mark));
        let out = &mut *self.out;
        match (value, schema.map(|schema| &schema.kind)) {
            (Value::Null, _) => return self.null(type_ref),
            (Value::Boolean(value), None | Some(Kind::Boolean)) => number(value, out),
            (Value::Int(value), Some(Kind::Int64)) if *value < 0 && has(mark::UNSIGNED) => {
                number(&value.cast_unsigned(), out);
            }
            (Value::Int(value), None | Some(Kind::Int8 | Kind::Int16 | Kind::Int32 | Kind::Int64)) => {
                number(value, out)
            }
            (Value::Int(value), Some(Kind::Float32 | Kind::Float64)) => {
                out.extend(format!("{value}.0").bytes())
            }
            (Value::Float(value), Some(Kind::Float32)) => {
                float(f64::from(*value as f32), &(*value as f32), out)
            }
            (Value::Float(value), None | Some(Kind::Float64)) => float(*value, value, out),
            (Value::String(text), Some(Kind::String)) if has(mark::JSON) && raw::is_valid(text) => {
                out.extend(text.as_bytes());
            }
            (Value::String(text), None | Some(Kind::String)) => write_string(text, out),
            (Value::Bytes(bytes), None | Some(Kind::Bytes)) => return self.bytes(schema, bytes),
            (Value::Array(values), None) => return self.array(None, values),
            (Value::Array(values), Some(Kind::Array(items))) => return self.array(Some(items), values),
            (Value::Map(entries), None) => {
                let is_object = entries.iter().all(|(key, _)| matches!(key, Value::String(_)));
                return self.map((None, None), entries, is_object);
            }
            (Value::Map(entries), Some(Kind::Map(keys, values))) => {
                let is_object = match self.dialect.is_plain {
                    true => !has(mark::ENTRIES),
                    false => keys.kind == Kind::String && !keys.optional,
                };
                return self.map((Some(keys), Some(values)), entries, is_object);
            }
            (Value::Struct(values), Some(Kind::Struct(fields))) if fields.len() == values.len() => {
                if !(self.dialect.is_plain && schema.is_some_and(is_union)) {
                    return self.structure(fields, values);
                }
                return match values.iter().position(|value| !value.is_null()) {
                    Some(position) => self.value(Some(&fields[position].schema), &values[position]),
                    None => self.null(type_ref),
                };
            }
            (Value::BigNumber(digits), Some(Kind::Int64)) if has(mark::UNBOUNDED) => {
                out.extend(digits.bytes())
            }
            (value, Some(kind)) => {
                return Err(format!("{} where the schema wants {}", value.kind(), kind.name()).into());
            }
            (Value::BigNumber(text), None) => out.extend(text.bytes()),
            (Value::Time(_, value), None) => number(value, out),
            (Value::Struct(_), None) => return Err("a struct without a schema".into()),
        }
        Ok(())
    }

    fn null(&mut self, schema: Option<&Schema>) -> Result<(), ValueError> {
        match schema.map(|schema| (schema.optional, &schema.default)) {
            Some((optional, Some(default)))
                if (self.dialect.replaces_null || !optional) && !default.is_null() =>
            {
                return self.value(schema, default);
            }
            Some((false, _)) => return Err("null where the schema allows none".into()),
            _ => self.out.extend(b"null"),
        }
        Ok(())
    }

    fn bytes(&mut self, schema: Option<&Schema>, bytes: &[u8]) -> Result<(), ValueError> {
        let form = match schema.is_some_and(|schema| schema.has(mark::NUMBER)) {
            true => DecimalFormat::Number,
            false => self.dialect.decimals,
        };
        match (schema.and_then(Schema::scale), form) {
            (None, _) | (_, DecimalFormat::Base64) => write_string(&BASE64.encode(bytes), self.out),
            (Some(scale), DecimalFormat::Number) => {
                self.out.extend(decimal::checked_text(bytes, scale)?.bytes())
            }
            (Some(scale), DecimalFormat::Text) => {
                write_string(&decimal::checked_text(bytes, scale)?, self.out)
            }
        }
        Ok(())
    }

    fn array(&mut self, items: Option<&Schema>, values: &[Value]) -> Result<(), ValueError> {
        self.out.push(b'[');
        for (at, value) in values.iter().enumerate() {
            self.out.extend((at > 0).then_some(b','));
            self.value(items, value).map_err(|error| error.at_index(at))?;
        }
        self.out.push(b']');
        Ok(())
    }

    fn structure(&mut self, fields: &[Field], values: &[Value]) -> Result<(), ValueError> {
        self.out.push(b'{');
        let members = fields.iter().zip(values);
        let members = members.filter(|(field, value)| !(value.is_null() && field.schema.has(mark::ABSENT)));
        for (at, (field, value)) in members.enumerate() {
            self.out.extend((at > 0).then_some(b','));
            write_string(&field.name, self.out);
            self.out.push(b':');
            self.value(Some(&field.schema), value)
                .map_err(|error| error.at(&field.name))?;
        }
        self.out.push(b'}');
        Ok(())
    }

    fn map(
        &mut self,
        (keys, values): (Option<&Schema>, Option<&Schema>),
        entries: &[(Value, Value)],
        is_object: bool,
    ) -> Result<(), ValueError> {
        self.out.push(if is_object { b'{' } else { b'[' });
        for (at, (key, value)) in entries.iter().enumerate() {
            let [before, between, after] = match (is_object, key, self.dialect.is_plain) {
                (true, Value::String(_), _) => ["", ":", ""],
                (true, _, true) => ["\"", "\":", ""],
                (true, ..) => {
                    return Err(format!("{} is no text, and the map has text as keys", key.kind()).into());
                }
                (false, _, true) => ["{\"key\":", ",\"value\":", "}"],
                (false, _, false) => ["[", ",", "]"],
            };
            self.out.extend((at > 0).then_some(b','));
            self.out.extend(before.bytes());
            self.value(keys, key).map_err(|error| error.at_index(at))?;
            self.out.extend(between.bytes());
            self.value(values, value).map_err(|error| match key {
                Value::String(key) => error.at(key),
                _ => error.at_index(at),
            })?;
            self.out.extend(after.bytes());
        }
        self.out.push(if is_object { b'}' } else { b']' });
        Ok(())
    }
}

fn number(value: &impl serde::Serialize, out: &mut Vec<u8>) {
    serde_json::to_writer(out, value).expect("a vector takes everything");
}

/// Prints a number like Java: always with a fraction or an exponent. JSON has no form for NaN and infinity.
fn float(value: f64, shortest: &dyn std::fmt::Debug, out: &mut Vec<u8>) {
    use std::io::Write;
    let written = if value.is_nan() {
        write!(out, "\"NaN\"")
    } else if value.is_infinite() {
        write!(out, "\"{}Infinity\"", if value < 0.0 { "-" } else { "" })
    } else {
        let text = format!("{shortest:?}");
        // Rust omits the sign of a positive exponent like Java, but writes a small e and no fraction.
        match text.split_once('e') {
            Some((digits, exponent)) if digits.contains('.') => write!(out, "{digits}E{exponent}"),
            Some((digits, exponent)) => write!(out, "{digits}.0E{exponent}"),
            None => write!(out, "{text}"),
        }
    };
    written.expect("a vector takes everything");
}

/// Appends a string, escaped as by Jackson.
pub fn write_string(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    let mut plain_from = 0;
    let mut bytes = text.as_bytes();
    // Most texts have nothing to escape. Without a branch, the compiler checks many bytes at once.
    let special = |byte: u8| (byte < 32) | (byte == b'"') | (byte == b'\\');
    if !bytes.iter().fold(false, |found, &byte| found | special(byte)) {
        out.extend(bytes);
        bytes = b"";
    }
    for (at, &byte) in bytes.iter().enumerate() {
        let escape: Option<&[u8]> = match byte {
            b'"' => Some(b"\\\""),
            b'\\' => Some(b"\\\\"),
            b'\n' => Some(b"\\n"),
            b'\r' => Some(b"\\r"),
            b'\t' => Some(b"\\t"),
            8 => Some(b"\\b"),
            12 => Some(b"\\f"),
            0..32 => None,
            _ => continue,
        };
        out.extend(&bytes[plain_from..at]);
        plain_from = at + 1;
        match escape {
            Some(escape) => out.extend(escape),
            None => out.extend(format!("\\u{byte:04X}").as_bytes()),
        }
    }
    out.extend(&bytes[plain_from..]);
    out.push(b'"');
}
