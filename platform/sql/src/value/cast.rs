//! Conversions between types, as in CAST.

use std::sync::Arc;

use bigdecimal::{BigDecimal, ToPrimitive};
use klamm_formats::time;
use klamm_protocol::CollectMap;

use super::{Value, decimal_from_text, double_text, to_digits};
use crate::types::Type;

/// Converts a value to another type.
///
/// # Errors
/// A message about the value.
pub(crate) fn cast(value: &Value, from: &Type, to: &Type) -> Result<Value, String> {
    if value.is_null() {
        return Ok(Value::Null);
    }
    if from == to {
        return Ok(value.clone());
    }
    match (value, to) {
        (_, Type::String) => Ok(Value::text(text(value, from))),
        (Value::Text(found), _) => from_text(found, to),
        (_, Type::Integer | Type::BigInt | Type::Double | Type::Decimal(_)) => number(value, to),
        (Value::Timestamp(at), Type::Date) => Ok(Value::Date(time::day_of(*at))),
        (Value::Timestamp(at), Type::Time) => Ok(Value::Time(time::time_of(*at))),
        (Value::Date(days), Type::Timestamp) => Ok(Value::Timestamp(i64::from(*days) * time::DAY_MS)),
        (Value::Array(elements), Type::Array(to)) => {
            let Type::Array(from) = from else {
                return Err(unsupported(from, to));
            };
            let elements = elements.iter().map(|element| cast(element, from, to));
            Ok(Value::Array(elements.collect::<Result<_, _>>()?))
        }
        (Value::Map(entries), Type::Map(to_key, to_value)) => {
            let Type::Map(from_key, from_value) = from else {
                return Err(unsupported(from, to));
            };
            let entries = entries
                .iter()
                .map(|(key, value)| Ok((cast(key, from_key, to_key)?, cast(value, from_value, to_value)?)));
            Ok(Value::Map(Arc::new(entries.try_collect_map::<_, _, String>()?)))
        }
        (Value::Struct(values), Type::Struct(to_fields)) => {
            let Type::Struct(from_fields) = from else {
                return Err(unsupported(from, to));
            };
            let fields = to_fields.iter().map(|to| {
                let at = from_fields.iter().position(|from| from.name == to.name);
                at.map_or(Ok(Value::Null), |at| {
                    cast(&values[at], &from_fields[at].ty, &to.ty)
                })
            });
            Ok(Value::Struct(fields.collect::<Result<_, _>>()?))
        }
        _ => Err(unsupported(from, to)),
    }
}

fn unsupported(from: &Type, to: &Type) -> String {
    format!("Cast of {from} to {to} is not supported")
}

fn from_text(found: &str, to: &Type) -> Result<Value, String> {
    let invalid = || format!("invalid input syntax for type {}: \"{found}\"", to.base_name());
    let trimmed = found.trim();
    Ok(match to {
        Type::Boolean => Value::Boolean(trimmed.eq_ignore_ascii_case("true")),
        Type::Integer => Value::Integer(trimmed.parse().map_err(|_| invalid())?),
        Type::BigInt => Value::BigInt(trimmed.parse().map_err(|_| invalid())?),
        Type::Double => Value::Double(double_from_text(trimmed).ok_or_else(invalid)?),
        Type::Decimal(digits) => {
            let decimal = decimal_from_text(trimmed).ok_or_else(invalid)?;
            Value::decimal(to_digits(&decimal, *digits)?)
        }
        Type::Timestamp => Value::Timestamp(time::parse_timestamp(trimmed).ok_or_else(invalid)?),
        Type::Date => Value::Date(time::parse_date(trimmed).ok_or_else(invalid)?),
        Type::Time => Value::Time(time::parse_time(trimmed).ok_or_else(invalid)?),
        _ => return Err(unsupported(&Type::String, to)),
    })
}

/// Parses a double in digits. Java accepts no words such as `inf`.
fn double_from_text(text: &str) -> Option<f64> {
    match text {
        "NaN" => Some(f64::NAN),
        "Infinity" | "+Infinity" => Some(f64::INFINITY),
        "-Infinity" => Some(f64::NEG_INFINITY),
        _ => text
            .parse()
            .ok()
            .filter(|_| !text.contains(|c: char| c.is_alphabetic() && !matches!(c, 'e' | 'E'))),
    }
}

fn number(value: &Value, to: &Type) -> Result<Value, String> {
    let whole = match value {
        Value::Integer(_) | Value::BigInt(_) => value.as_i64(),
        // Rounded towards zero, and limited to the range of the type.
        Value::Double(number) => Some(*number as i64),
        Value::Decimal(number) => {
            let whole = number.with_scale(0);
            whole.to_i64()
        }
        _ => None,
    };
    Ok(match to {
        Type::Integer => match value {
            Value::Double(number) => Value::Integer(*number as i32),
            // The low 32 bits, as in Java.
            _ => Value::Integer(whole.ok_or("a number too large for INTEGER")? as i32),
        },
        Type::BigInt => Value::BigInt(whole.ok_or("a number too large for BIGINT")?),
        Type::Double => Value::Double(value.as_double().ok_or("no number")?),
        Type::Decimal(digits) => {
            let decimal: BigDecimal = value.as_decimal().ok_or("NaN and Infinity are no DECIMAL")?;
            Value::decimal(to_digits(&decimal, *digits)?)
        }
        _ => return Err("no number".to_owned()),
    })
}

/// Converts a value to text, as in CAST to STRING.
pub(crate) fn text(value: &Value, ty: &Type) -> String {
    match (value, ty) {
        (Value::Null, _) => "null".to_owned(),
        (Value::Boolean(value), _) => value.to_string(),
        (Value::Integer(number), _) => number.to_string(),
        (Value::BigInt(number), _) => number.to_string(),
        (Value::Double(number), _) => double_text(*number),
        (Value::Decimal(number), _) => number.to_plain_string(),
        (Value::Text(text), _) => text.to_string(),
        (Value::Bytes(bytes), _) => format!("{bytes:?}"),
        (Value::Date(days), _) => time::date_text(*days),
        (Value::Time(at), _) => time::time_text(*at),
        (Value::Timestamp(at), _) => time::timestamp_text(*at),
        (Value::Array(elements), Type::Array(ty)) => {
            let elements: Vec<_> = elements.iter().map(|element| text(element, ty)).collect();
            format!("[{}]", elements.join(", "))
        }
        (Value::Map(entries), Type::Map(key_type, value_type)) => {
            let entry = |(key, value)| format!("{}={}", text(key, key_type), text(value, value_type));
            format!("{{{}}}", entries.iter().map(entry).collect::<Vec<_>>().join(", "))
        }
        (Value::Struct(values), Type::Struct(fields)) => {
            let fields = fields.iter().zip(&**values).filter(|(_, value)| !value.is_null());
            let fields = fields.map(|(field, value)| format!("{}={}", field.name, text(value, &field.ty)));
            format!("Struct{{{}}}", fields.collect::<Vec<_>>().join(","))
        }
        // Cannot happen, as the value has this type.
        _ => String::new(),
    }
}
