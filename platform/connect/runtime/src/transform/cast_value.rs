//! Converts one value to another type, as `Cast` does. Pure.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use klamm_formats::json::number::EXACT_DOUBLE_MAX;

use crate::data::{Kind, Schema, Value, typed_time};
use crate::{ConnectError, java_text};

/// Converts a value to another type.
///
/// # Errors
/// [`ConnectError::Record`].
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    reason = "a cast to a smaller type cuts, as in Java"
)]
pub(crate) fn cast(schema: Option<&Schema>, value: &Value, kind: &Kind) -> Result<Value, ConnectError> {
    let cut = |number: i64| match kind {
        Kind::Int8 => i64::from(number as i8),
        Kind::Int16 => i64::from(number as i16),
        Kind::Int32 => i64::from(number as i32),
        _ => number,
    };
    // A float is held as the double with its shortest text, which is what a record without a schema shows.
    let rounded = |number: f64| match kind {
        Kind::Float32 => Value::Float((number as f32).to_string().parse().unwrap_or(number)),
        _ => Value::Float(number),
    };
    let misfit = || ConnectError::Record(format!("{} cannot be cast to {}", value.kind(), kind.name()));
    let text = |text: String| Value::String(text.into());
    Ok(match (kind, value) {
        (_, Value::Null) => Value::Null,
        (_, Value::BigNumber(number)) => cast(None, &castable(number, kind).ok_or_else(misfit)?, kind)?,
        _ if let Some(time) = typed_time(value) => cast(time.schema.as_deref(), &time.value, kind)?,
        (_, Value::Bytes(unscaled)) if let Some(scale) = schema.and_then(Schema::scale) => {
            let number = match kind {
                Kind::String => java_text::decimal(unscaled, scale),
                _ => klamm_formats::decimal::checked_text(unscaled, scale),
            };
            let number = number.map_err(ConnectError::Record)?;
            cast(None, &castable(&number, kind).ok_or_else(misfit)?, kind)?
        }
        (Kind::String, Value::String(_)) | (Kind::Boolean, Value::Boolean(_)) => value.clone(),
        (Kind::String, Value::Boolean(value)) => text(value.to_string()),
        (Kind::String, Value::Int(number)) => {
            text(java_text::time(schema, value).unwrap_or_else(|| number.to_string()))
        }
        (Kind::String, Value::Float(number)) => {
            let is_single = schema.is_some_and(|schema| schema.kind == Kind::Float32);
            text(java_text::float(*number, is_single))
        }
        (Kind::String, Value::Bytes(bytes)) => text(BASE64.encode(bytes)),
        (Kind::Boolean, Value::Int(number)) => Value::Boolean(*number != 0),
        (Kind::Boolean, Value::Float(number)) => Value::Boolean(*number as i64 != 0),
        (Kind::Boolean, Value::String(value)) => Value::Boolean(value.eq_ignore_ascii_case("true")),
        (Kind::Float32 | Kind::Float64, value) => rounded(match value {
            Value::Int(number) => *number as f64,
            Value::Float(number) => *number,
            Value::Boolean(value) => f64::from(u8::from(*value)),
            Value::String(text) => text.trim().parse().map_err(|_| misfit())?,
            _ => return Err(misfit()),
        }),
        (Kind::Int8 | Kind::Int16 | Kind::Int32 | Kind::Int64, value) => Value::Int(match value {
            Value::Int(number) => cut(*number),
            Value::Float(number) if *kind == Kind::Int64 => *number as i64,
            Value::Float(number) => cut(i64::from(*number as i32)),
            Value::Boolean(value) => i64::from(*value),
            // Java cuts numbers, but refuses text that is out of range.
            Value::String(text) => {
                let number = text.trim().parse::<i64>().ok();
                number
                    .filter(|number| cut(*number) == *number)
                    .ok_or_else(misfit)?
            }
            _ => return Err(misfit()),
        }),
        _ => return Err(misfit()),
    })
}

/// Converts the text of a big number or a decimal to an ordinary value, which can then be cast to `kind`. `None` if the
/// number is out of range.
fn castable(number: &str, kind: &Kind) -> Option<Value> {
    let double = number.parse::<f64>().ok().filter(|double| double.is_finite());
    match kind {
        Kind::String => Some(Value::text(number)),
        Kind::Boolean | Kind::Float32 | Kind::Float64 => double.map(Value::Float),
        // The other kinds are integers. An exponent needs a double, which is exact only up to 2^53.
        _ if number.contains(['e', 'E']) => double
            .filter(|double| double.abs() < EXACT_DOUBLE_MAX as f64)
            .map(Value::Float),
        _ => number.split('.').next()?.parse().ok().map(Value::Int),
    }
}
