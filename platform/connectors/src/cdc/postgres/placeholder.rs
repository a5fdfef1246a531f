//! Values for cells that PostgreSQL does not send. Pure.

use bytes::Bytes;
use klamm_connect_runtime::data::{Kind, Schema, Value};
use md5::{Digest, Md5};

use crate::postgres::geometry::Shape;
use crate::postgres::text_parser::{Encoding, TextParser};

/// Marks a large value that an update did not change. Null or an empty list would say that it was erased.
///
/// Text, bytes, hstore and their arrays, and arrays of integers and UUIDs have Debezium's marks. The other types follow
/// their pattern: the placeholder itself where the type can hold it, otherwise one element for each of its bytes.
pub(crate) fn unavailable(placeholder: &Bytes, schema: &Schema, reading: &TextParser) -> Value {
    let text = String::from_utf8_lossy(placeholder);
    let each_byte = |element: fn(i8) -> Value| {
        Value::Array(
            placeholder
                .iter()
                .map(|byte| element(byte.cast_signed()))
                .collect(),
        )
    };
    match (&schema.kind, reading) {
        (_, TextParser::Hstore) => Value::String(serde_json::json!({&*text: text}).to_string().into()),
        // Debezium does not encode it as digits.
        (_, TextParser::Encoded(_, encoding)) if *encoding != Encoding::Hex => {
            Value::String(encoding.encode(placeholder).into())
        }
        (Kind::String, _) if schema.is("io.debezium.data.Uuid") => Value::String(uuid(placeholder).into()),
        (Kind::String, _) => Value::text(&text),
        (Kind::Map(..), _) => Value::Map(vec![(Value::text(&text), Value::text(&text))]),
        (Kind::Bytes, _) => Value::Bytes(placeholder.clone()),
        (_, TextParser::VariableDecimal) => {
            Value::Struct(vec![Value::Int(0), Value::Bytes(placeholder.clone())])
        }
        (Kind::Float32 | Kind::Float64, _) => Value::Float(f64::NAN),
        (Kind::Array(items), TextParser::Array(reading)) => match items.kind {
            Kind::Int8 | Kind::Int16 | Kind::Int32 | Kind::Int64 => each_byte(|byte| Value::Int(byte.into())),
            Kind::Float32 | Kind::Float64 => each_byte(|byte| Value::Float(byte.into())),
            Kind::Boolean => each_byte(|byte| Value::Boolean(byte & 1 == 1)),
            _ => Value::Array(vec![unavailable(placeholder, items, reading)]),
        },
        (_, TextParser::Shape(Shape::Point)) => Value::Struct(vec![
            Value::Float(0.0),
            Value::Float(0.0),
            Value::Bytes(placeholder.clone()),
            Value::Null,
        ]),
        (_, TextParser::Shape(Shape::Line)) => Value::Struct(vec![Value::Float(f64::NAN); 3]),
        (Kind::Struct(fields), TextParser::Shape(Shape::Circle)) => {
            let center = unavailable(placeholder, &fields[0].schema, &TextParser::Shape(Shape::Point));
            Value::Struct(vec![center, Value::Float(f64::NAN)])
        }
        (_, TextParser::Shape(_)) => {
            Value::Struct(vec![Value::Bytes(placeholder.clone()), Value::Null, Value::Null])
        }
        // No other type is large enough to be stored out of line.
        _ => zero(reading),
    }
}

/// Java's `UUID.nameUUIDFromBytes`.
fn uuid(name: &[u8]) -> String {
    let mut bytes = Md5::digest(name);
    bytes[6] = bytes[6] & 0x0f | 0x30;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    [0..4, 4..6, 6..8, 8..10, 10..16]
        .map(|part| Encoding::Hex.encode(&bytes[part]))
        .join("-")
}

/// Fills a column that is NOT NULL in an old row, of which the server sends only the key.
pub(crate) fn zero(reading: &TextParser) -> Value {
    match reading {
        TextParser::Boolean => Value::Boolean(false),
        TextParser::Int
        | TextParser::Days
        | TextParser::TimeOfDay(_)
        | TextParser::Instant(_)
        | TextParser::Interval => Value::Int(0),
        TextParser::Float | TextParser::MoneyFloat => Value::Float(0.0),
        TextParser::Text | TextParser::Encoded(..) => Value::text(""),
        TextParser::Hstore => Value::text("{}"),
        TextParser::Shape(Shape::Point) => Shape::Point.read("(0,0)").unwrap_or_default(),
        // Their schemas are always optional.
        TextParser::Shape(_) => Value::Null,
        TextParser::Money(..) => reading.read(&Bytes::from_static(b"0")).unwrap_or_default(),
        TextParser::DecimalText => Value::text("0"),
        TextParser::IntervalText => Value::text("P0Y0M0DT0H0M0S"),
        TextParser::HstoreMap => Value::Map(Vec::new()),
        TextParser::InstantText(_) => Value::text("1970-01-01T00:00:00Z"),
        TextParser::TimeText => Value::text("00:00:00Z"),
        TextParser::Bytes | TextParser::Bits | TextParser::TextBytes => Value::Bytes(Bytes::new()),
        TextParser::Decimal(_) => Value::Bytes(Bytes::from_static(&[0])),
        TextParser::VariableDecimal => {
            Value::Struct(vec![Value::Int(0), Value::Bytes(Bytes::from_static(&[0]))])
        }
        TextParser::Array(_) => Value::Array(Vec::new()),
    }
}
