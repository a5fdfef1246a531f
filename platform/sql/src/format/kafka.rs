//! KAFKA: a single value, as Kafka's own serialisers encode it: numbers in big-endian, text in UTF-8.

use super::Column;
use crate::expression::EvalError;
use crate::types::Type;
use crate::value::{Row, Value};

pub(crate) fn read(bytes: &[u8], columns: &[Column]) -> Result<Row, EvalError> {
    let Some(column) = columns.first() else {
        return Ok(Vec::new());
    };
    let size = |expected: usize| {
        format!(
            "Size of data received by {} is not {expected}: {}",
            column.ty,
            bytes.len()
        )
    };
    Ok(vec![match column.ty {
        Type::Integer => Value::Integer(i32::from_be_bytes(bytes.try_into().map_err(|_| size(4))?)),
        Type::BigInt => Value::BigInt(i64::from_be_bytes(bytes.try_into().map_err(|_| size(8))?)),
        Type::Double => Value::Double(f64::from_be_bytes(bytes.try_into().map_err(|_| size(8))?)),
        Type::Bytes => Value::Bytes(bytes.into()),
        // Validating UTF-8 is several times as fast as the lossy conversion, so validate first.
        _ => str::from_utf8(bytes).map_or_else(|_| Value::text(String::from_utf8_lossy(bytes)), Value::text),
    }])
}

pub(crate) fn write(value: &Value) -> Vec<u8> {
    match value {
        Value::Integer(number) => number.to_be_bytes().to_vec(),
        Value::BigInt(number) => number.to_be_bytes().to_vec(),
        Value::Double(number) => number.to_be_bytes().to_vec(),
        Value::Text(text) => text.as_bytes().to_vec(),
        Value::Bytes(bytes) => bytes.to_vec(),
        _ => Vec::new(),
    }
}
