//! PROTOBUF: the schema for columns, and rows as messages of that schema, like ksqlDB.
//!
//! NULL is a field that is not written. Readers read it as 0, false, or an empty text, array or map.

use std::collections::BTreeSet;
use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::BigInt;

use super::column::Column;
use super::json::{read_special_row, read_value};
use crate::expression::Fault;
use crate::json;
use crate::time;
use crate::types::Type;
use crate::value::{Row, Value, rounded};

/// The text of a schema, while it is written.
#[derive(Default)]
struct Text {
    imports: BTreeSet<&'static str>,
    messages: usize,
}

/// The schema for columns.
pub fn schema(columns: &[Column]) -> String {
    let mut text = Text::default();
    let fields = columns.iter().map(|column| (column.name.as_str(), &column.ty));
    let (_, message) = text.message(fields);
    let imports = text.imports.iter();
    let imports: String = imports.map(|file| format!("import \"{file}\"; ")).collect();
    format!("syntax = \"proto3\"; {imports}{message}")
}

impl Text {
    /// A message's name and text. Messages are named by their number, as by Connect's converter.
    fn message<'a>(&mut self, fields: impl Iterator<Item = (&'a str, &'a Type)>) -> (String, String) {
        self.messages += 1;
        let name = format!("ConnectDefault{}", self.messages);
        let mut text = format!("message {name} {{ ");
        for (at, (field, ty)) in fields.enumerate() {
            let kind = match ty {
                Type::Array(element) => format!("repeated {}", self.kind(element, &mut text)),
                Type::Map(_, value) => format!("map<string, {}>", self.kind(value, &mut text)),
                ty => self.kind(ty, &mut text),
            };
            // Writing into a text cannot fail.
            let _ = write!(text, "{kind} {field} = {}; ", at + 1);
        }
        text.push('}');
        (name, text)
    }

    /// The name of a type. A message of its own is written into `outer`.
    fn kind(&mut self, ty: &Type, outer: &mut String) -> String {
        let mut imported = |file, name: &str| {
            self.imports.insert(file);
            name.to_owned()
        };
        match ty {
            Type::Boolean => "bool".to_owned(),
            Type::Integer => "int32".to_owned(),
            Type::BigInt => "int64".to_owned(),
            Type::Double => "double".to_owned(),
            Type::String => "string".to_owned(),
            Type::Bytes => "bytes".to_owned(),
            Type::Decimal(_) => imported("confluent/type/decimal.proto", "confluent.type.Decimal"),
            Type::Date => imported("google/type/date.proto", "google.type.Date"),
            Type::Time => imported("google/type/timeofday.proto", "google.type.TimeOfDay"),
            Type::Timestamp => imported("google/protobuf/timestamp.proto", "google.protobuf.Timestamp"),
            Type::Struct(fields) => {
                let fields = fields.iter().map(|field| (field.name.as_str(), &field.ty));
                let (name, text) = self.message(fields);
                outer.push_str(&text);
                outer.push(' ');
                name
            }
            // The format does not support them: see `format::check`.
            Type::Array(_) | Type::Map(..) => ty.base_name().to_owned(),
        }
    }
}

/// The types of fields in the wire format.
const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const BYTES: u64 = 2;

/// Encodes a row as a message of its [`schema`].
pub fn write_row(row: &[Value], columns: &[Column]) -> Vec<u8> {
    let fields = row.iter().zip(columns).map(|(value, column)| (value, &column.ty));
    message(fields)
}

fn message<'a>(fields: impl Iterator<Item = (&'a Value, &'a Type)>) -> Vec<u8> {
    let mut out = Vec::new();
    for (number, (value, ty)) in (1..).zip(fields) {
        match (value, ty) {
            (Value::Null, _) => {}
            (Value::Array(elements), Type::Array(ty)) => {
                elements
                    .iter()
                    .for_each(|element| put(&mut out, number, element, ty));
            }
            (Value::Map(entries), Type::Map(key_type, value_type)) => {
                for (key, value) in &**entries {
                    let entry = message([(key, &**key_type), (value, &**value_type)].into_iter());
                    put_bytes(&mut out, number, &entry);
                }
            }
            _ if is_default(value) => {}
            _ => put(&mut out, number, value, ty),
        }
    }
    out
}

/// Whether a reader gets this value for a missing field.
fn is_default(value: &Value) -> bool {
    match value {
        Value::Boolean(value) => !value,
        Value::Integer(0) | Value::BigInt(0) => true,
        Value::Double(number) => number.to_bits() == 0,
        Value::Text(text) => text.is_empty(),
        Value::Bytes(bytes) => bytes.is_empty(),
        _ => false,
    }
}

fn varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_bytes(out: &mut Vec<u8>, number: u64, bytes: &[u8]) {
    varint(out, number << 3 | BYTES);
    varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Writes a field, also with a default value: an array keeps such elements.
fn put(out: &mut Vec<u8>, number: u64, value: &Value, ty: &Type) {
    let whole = |numbers: &[i64]| {
        let values: Vec<Value> = numbers.iter().copied().map(Value::BigInt).collect();
        message(values.iter().map(|value| (value, &Type::BigInt)))
    };
    match (value, ty) {
        (Value::Double(value), _) => {
            varint(out, number << 3 | FIXED64);
            out.extend_from_slice(&value.to_le_bytes());
        }
        (Value::Text(text), _) => put_bytes(out, number, text.as_bytes()),
        (Value::Bytes(bytes), _) => put_bytes(out, number, bytes),
        (Value::Struct(values), Type::Struct(fields)) => {
            let fields = values.iter().zip(fields.iter().map(|field| &field.ty));
            put_bytes(out, number, &message(fields));
        }
        (Value::Decimal(decimal), Type::Decimal(digits)) => {
            let (unscaled, _) = rounded(decimal, digits.scale).into_bigint_and_exponent();
            let fields = [
                Value::Bytes(unscaled.to_signed_bytes_be().into()),
                Value::BigInt(i64::from(digits.precision)),
                Value::BigInt(i64::from(digits.scale)),
            ];
            put_bytes(out, number, &message(fields.iter().map(|value| (value, ty))));
        }
        (Value::Date(days), _) => {
            let (year, month, day) = time::civil(i64::from(*days));
            put_bytes(out, number, &whole(&[year, i64::from(month), i64::from(day)]));
        }
        (Value::Time(at), _) => {
            let at = i64::from(*at);
            let parts = [
                at / 3_600_000,
                at / 60_000 % 60,
                at / 1000 % 60,
                at % 1000 * 1_000_000,
            ];
            put_bytes(out, number, &whole(&parts));
        }
        (Value::Timestamp(at), _) => {
            let parts = [at.div_euclid(1000), at.rem_euclid(1000) * 1_000_000];
            put_bytes(out, number, &whole(&parts));
        }
        // An element cannot be NULL here: it gets the default of its type.
        (Value::Null, Type::Double) => put(out, number, &Value::Double(0.0), ty),
        (Value::Null, Type::Boolean | Type::Integer | Type::BigInt) => {
            put(out, number, &Value::BigInt(0), ty)
        }
        (Value::Null, _) => put_bytes(out, number, &[]),
        (Value::Boolean(value), _) => {
            varint(out, number << 3 | VARINT);
            varint(out, u64::from(*value));
        }
        (value, _) => {
            varint(out, number << 3 | VARINT);
            varint(out, value.as_i64().unwrap_or(0).cast_unsigned());
        }
    }
}

/// Reads the columns of a message that was converted to JSON.
pub fn read_row(text: &str, columns: &[Column]) -> Result<Row, Fault> {
    read_special_row(text.as_bytes(), columns, false, message_value)
}

/// Converts a message that stands for one value, in the form of a JSON object; `None` if the type has fields or entries
/// itself.
fn message_value(text: &str, ty: &Type) -> Option<Result<Value, Fault>> {
    if !text.starts_with('{') || matches!(ty, Type::Struct(_) | Type::Map(..) | Type::Array(_)) {
        return None;
    }
    let members = json::members(text)?;
    let member = |name: &str| {
        members
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, text)| *text)
    };
    let number = |name: &str| {
        member(name)
            .and_then(|text| text.parse::<i64>().ok())
            .unwrap_or(0)
    };
    let small = |number: i64| u32::try_from(number).unwrap_or(0);
    Some(match ty {
        Type::Timestamp => {
            let ms = number("seconds").checked_mul(1000);
            let ms = ms.and_then(|ms| ms.checked_add(number("nanos") / 1_000_000));
            ms.map(Value::Timestamp)
                .ok_or_else(|| "a timestamp out of range".to_owned())
        }
        Type::Date => {
            let days = time::days(number("year"), small(number("month")), small(number("day")));
            let days = days.and_then(|days| i32::try_from(days).ok());
            days.map(Value::Date)
                .ok_or_else(|| format!("no such date: {text}"))
        }
        Type::Time => {
            let seconds = (number("hours") * 60 + number("minutes")) * 60 + number("seconds");
            let ms = i32::try_from(seconds * 1000 + number("nanos") / 1_000_000);
            ms.map(Value::Time).map_err(|_| "a time out of range".to_owned())
        }
        Type::Decimal(digits) => {
            let bytes = member("value").and_then(json::string);
            let bytes = bytes.and_then(|text| STANDARD.decode(text.as_bytes()).ok());
            let unscaled = BigInt::from_signed_bytes_be(&bytes.unwrap_or_default());
            let decimal = BigDecimal::new(unscaled, number("scale").clamp(0, 1000));
            Ok(Value::decimal(rounded(&decimal, digits.scale)))
        }
        Type::BigInt if member("seconds").is_some() => {
            let at = message_value(text, &Type::Timestamp)?;
            at.map(|at| at.as_i64().map_or(Value::Null, Value::BigInt))
        }
        // google.protobuf.Int32Value and the like.
        ty => match member("value") {
            None if !members.is_empty() => Err(format!("a message is no {}", ty.base_name())),
            value => read_value(value.unwrap_or("null"), ty, message_value),
        },
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use klamm_registry::Messages;

    use super::*;
    use crate::types::Digits;

    /// The values that a reader decodes from a message, as JSON.
    fn decoded(columns: &[Column], row: &[Value]) -> String {
        let messages = Messages::parse(&schema(columns)).unwrap();
        messages.first_json(&write_row(row, columns)).unwrap()
    }

    #[test]
    fn rows_come_back_from_their_messages() {
        let structure = Type::structure([("X".to_owned(), Type::array(Type::Integer))]);
        let columns = [
            ("A", Type::Integer),
            ("B", Type::Decimal(Digits::new(6, 2))),
            ("C", Type::map(Type::String, Type::Double)),
            ("D", Type::array(structure)),
            ("E", Type::Timestamp),
            ("F", Type::Date),
            ("G", Type::Time),
            ("H", Type::Bytes),
            ("I", Type::String),
        ];
        let columns: Vec<Column> = columns
            .into_iter()
            .map(|(name, ty)| Column::new(name, ty))
            .collect();
        let inner = Value::Struct([Value::array([Value::Integer(0), Value::Integer(-7)])].into());
        let row = vec![
            Value::Integer(-3),
            Value::decimal("-12.50".parse().unwrap()),
            Value::Map(Arc::new([(Value::text("k"), Value::Double(1.5))].into())),
            Value::array([inner]),
            Value::Timestamp(-1500),
            Value::Date(19_000),
            Value::Time(3_600_001),
            Value::Bytes([0, 255].into()),
            Value::text("x"),
        ];
        let text = decoded(&columns, &row);
        assert_eq!(read_row(&text, &columns), Ok(row));
    }

    #[test]
    fn null_is_what_a_missing_field_stands_for() {
        let columns = [
            Column::new("A", Type::BigInt),
            Column::new("B", Type::array(Type::String)),
            Column::new("C", Type::Date),
        ];
        let row = vec![Value::Null; 3];
        assert!(write_row(&row, &columns).is_empty());
        let text = decoded(&columns, &row);
        let read = read_row(&text, &columns);
        assert_eq!(read, Ok(vec![Value::BigInt(0), Value::array([]), Value::Null]));
    }
}
