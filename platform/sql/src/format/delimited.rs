//! DELIMITED: columns separated by commas or another character.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use klamm_formats::csv;

use super::Column;
use crate::expression::EvalError;
use crate::types::Type;
use crate::value::{Row, Value, cast, text};

pub(crate) fn read(bytes: &[u8], columns: &[Column], delimiter: char) -> Result<Row, EvalError> {
    let fields = csv::split(bytes, delimiter)?;
    if fields.len() != columns.len() {
        return Err(format!(
            "Unexpected field count, csvFields:{} schemaFields:{}",
            fields.len(),
            columns.len()
        ));
    }
    let value = |(field, column): (String, &Column)| match (&column.ty, field.as_str()) {
        (_, "") => Ok(Value::Null),
        (Type::String, _) => Ok(Value::text(field)),
        (Type::Bytes, _) => {
            let bytes = STANDARD
                .decode(field)
                .map_err(|error| format!("no base64: {error}"))?;
            Ok(Value::Bytes(bytes.into()))
        }
        (Type::Date | Type::Time, text) => {
            let number = text.trim().parse().map_err(|_| format!("no number: {text}"))?;
            Ok(if column.ty == Type::Date {
                Value::Date(number)
            } else {
                Value::Time(number)
            })
        }
        (Type::Timestamp, text) => text
            .trim()
            .parse()
            .map(Value::Timestamp)
            .map_err(|_| format!("no number: {text}")),
        (ty, text) => cast(&Value::text(text), &Type::String, ty),
    };
    fields.into_iter().zip(columns).map(value).collect()
}

pub(crate) fn write(row: &[Value], columns: &[Column], delimiter: char) -> Vec<u8> {
    let fields = row.iter().zip(columns).map(|(value, column)| match value {
        Value::Null => None,
        Value::Bytes(bytes) => Some(STANDARD.encode(bytes)),
        Value::Date(number) | Value::Time(number) => Some(number.to_string()),
        Value::Timestamp(number) => Some(number.to_string()),
        value => Some(text(value, &column.ty)),
    });
    csv::join(fields, delimiter).into_bytes()
}
