//! The JSON format: an object with a member for each column, or a single unwrapped value.

use std::io::Write;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use klamm_formats::json::raw as json;
use klamm_formats::meter::{ChargeRefused, charge_items};
use klamm_formats::{ValueError, time};
use klamm_protocol::CollectMap;

use super::column::{Column, error_message, index_of_name};
use crate::types::Type;
use crate::value::{Row, Value, cast, double_text};

/// How deep values may be nested.
const DEPTH_MAX: usize = 64;

/// Room for a key, ROWTIME, ROWPARTITION and ROWOFFSET.
const SPARE_COLUMNS: usize = 4;

/// The form of dates, times and timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeFormat {
    Numbers,
    Text,
}

/// Charges an ARRAY. It is collected in a list, and then copied.
pub(super) fn charge_array(elements: usize) -> Result<(), ChargeRefused> {
    charge_items::<Value>(2 * elements)
}

/// Charges a MAP. The nodes of its tree may be half empty, and the first has room for 11 entries.
pub(super) fn charge_map(entries: usize) -> Result<(), ChargeRefused> {
    charge_items::<(Value, Value)>(if entries == 0 { 1 } else { (2 * entries).max(11) })
}

/// Converts valid JSON to a type.
pub(crate) fn read_value(text: &str, ty: &Type) -> Result<Value, ValueError> {
    read(text, ty, 0)
}

pub(crate) fn read_row(bytes: &[u8], columns: &[Column], is_unwrapped: bool) -> Result<Row, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "no UTF-8".to_owned())?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if is_unwrapped {
        if !json::is_valid(text) {
            return Err("no JSON".to_owned());
        }
        return Ok(vec![read(text.trim(), &columns[0].ty, 0).map_err(error_message)?]);
    }
    // The reader of a source adds the key and the pseudo columns to this row.
    let mut row = Row::with_capacity(columns.len() + SPARE_COLUMNS);
    row.resize_with(columns.len(), Value::default);
    let mut fault = None;
    json::each_member(text, |name, value| {
        let names = columns.iter().map(|column| &*column.name);
        let Some(index) = index_of_name(&name, names).filter(|_| fault.is_none()) else {
            return;
        };
        // A plain integer needs no conversion.
        match &columns[index].ty {
            Type::BigInt if let Ok(number) = value.parse() => row[index] = Value::BigInt(number),
            Type::Integer if let Ok(number) = value.parse() => row[index] = Value::Integer(number),
            ty => match read(value, ty, 0) {
                Ok(value) => row[index] = value,
                Err(error) => fault = Some(error_message(error.at(&columns[index].name))),
            },
        }
    })
    .ok_or("no JSON object")?;
    fault.map_or(Ok(row), Err)
}

/// Converts valid JSON to a type. Equivalent values of other types are converted.
fn read(text: &str, ty: &Type, depth: usize) -> Result<Value, ValueError> {
    let wrong = || {
        ValueError::from(format!(
            "Can't convert type. sourceType: {}, requiredType: {ty}",
            kind(text)
        ))
    };
    if text == "null" {
        return Ok(Value::Null);
    }
    if depth > DEPTH_MAX {
        return Err("values nested too deep".into());
    }
    match ty {
        Type::String => {
            charge_items::<u8>(text.len())?;
            Ok(match json::string(text) {
                Some(text) => Value::text(text),
                None => Value::text(json::compact(text)),
            })
        }
        Type::Bytes => {
            charge_items::<u8>(text.len())?;
            let text = json::string(text).ok_or_else(wrong)?;
            let bytes = STANDARD
                .decode(text.as_bytes())
                .map_err(|error| format!("no base64: {error}"))?;
            Ok(Value::Bytes(bytes.into()))
        }
        Type::Array(element) => {
            let elements = json::elements(text).ok_or_else(wrong)?;
            charge_array(elements.len())?;
            let elements = elements
                .into_iter()
                .enumerate()
                .map(|(index, text)| read(text, element, depth + 1).map_err(|fault| fault.at_index(index)));
            Ok(Value::Array(elements.collect::<Result<_, _>>()?))
        }
        Type::Map(_, value) => {
            let members = json::members(text).ok_or_else(wrong)?;
            charge_map(members.len())?;
            let entries = members.into_iter().map(|(name, text)| {
                let value = read(text, value, depth + 1);
                let value = value.map_err(|fault| fault.at(&name))?;
                Ok((Value::text(name), value))
            });
            Ok(Value::Map(Arc::new(
                entries.try_collect_map::<_, _, ValueError>()?,
            )))
        }
        Type::Struct(fields) => {
            charge_items::<Value>(fields.len())?;
            let mut values = vec![Value::Null; fields.len()];
            for (name, text) in json::members(text).ok_or_else(wrong)? {
                if let Some(index) = index_of_name(&name, fields.iter().map(|field| &*field.name)) {
                    let value = read(text, &fields[index].ty, depth + 1);
                    values[index] = value.map_err(|fault| fault.at(&fields[index].name))?;
                }
            }
            Ok(Value::Struct(values.into()))
        }
        simple => scalar(text, simple).ok_or_else(wrong),
    }
}

fn kind(text: &str) -> &'static str {
    match text.as_bytes().first() {
        Some(b'{') => "ObjectNode",
        Some(b'[') => "ArrayNode",
        Some(b'"') => "TextNode",
        Some(b't' | b'f') => "BooleanNode",
        _ => "NumericNode",
    }
}

fn scalar(text: &str, ty: &Type) -> Option<Value> {
    let unquoted = json::string(text);
    let quoted = unquoted.is_some();
    let text = unquoted.as_deref().unwrap_or(text);
    let whole = || match text.parse::<i64>() {
        Ok(number) => Some(number),
        Err(_) if quoted => None,
        // 1.0 and 1e3 are whole numbers too, and ksqlDB cuts off a fraction.
        Err(_) => {
            let number = text.parse::<f64>().ok()?;
            (number.abs() < i64::MAX as f64).then_some(number as i64)
        }
    };
    Some(match ty {
        Type::Boolean => Value::Boolean(match text {
            _ if text.eq_ignore_ascii_case("true") => true,
            _ if text.eq_ignore_ascii_case("false") => false,
            _ => return None,
        }),
        Type::Integer => Value::Integer(i32::try_from(whole()?).ok()?),
        Type::BigInt => Value::BigInt(whole()?),
        Type::Date => Value::Date(i32::try_from(whole()?).ok()?),
        Type::Time => Value::Time(i32::try_from(whole().filter(|ms| (0..time::DAY_MS).contains(ms))?).ok()?),
        Type::Timestamp => Value::Timestamp(whole()?),
        Type::Double | Type::Decimal(_) => {
            if matches!(text, "true" | "false") {
                return None;
            }
            cast(&Value::text(text), &Type::String, ty).ok()?
        }
        _ => return None,
    })
}

pub(crate) fn write_row(row: &[Value], columns: &[Column], is_unwrapped: bool) -> Vec<u8> {
    let mut out = Vec::with_capacity(24 * columns.len());
    if is_unwrapped {
        write(&mut out, &row[0], &columns[0].ty, TimeFormat::Numbers);
        return out;
    }
    out.push(b'{');
    for (index, (column, value)) in columns.iter().zip(row).enumerate() {
        if index > 0 {
            out.push(b',');
        }
        json::write_string(&mut out, &column.name);
        out.push(b':');
        write(&mut out, value, &column.ty, TimeFormat::Numbers);
    }
    out.push(b'}');
    out
}

/// Writes a value.
pub(crate) fn write(out: &mut Vec<u8>, value: &Value, ty: &Type, times: TimeFormat) {
    // Writing into memory cannot fail.
    let _ = match (value, ty) {
        (Value::Null, _) => out.write_all(b"null"),
        (Value::Boolean(value), _) => write!(out, "{value}"),
        // Several times as fast as `write!`.
        (Value::Integer(number), _) => serde_json::to_writer(out, number).map_err(Into::into),
        (Value::BigInt(number), _) => serde_json::to_writer(out, number).map_err(Into::into),
        (Value::Double(number), _) if number.is_finite() => write!(out, "{}", double_text(*number)),
        (Value::Double(number), _) => write!(out, "\"{}\"", double_text(*number)),
        (Value::Decimal(number), _) => write!(out, "{}", number.to_plain_string()),
        (Value::Text(text), _) => {
            json::write_string(out, text);
            Ok(())
        }
        (Value::Bytes(bytes), _) => write!(out, "\"{}\"", STANDARD.encode(bytes)),
        (Value::Date(days), _) if times == TimeFormat::Text => write!(out, "\"{}\"", time::date_text(*days)),
        (Value::Time(index), _) if times == TimeFormat::Text => {
            write!(out, "\"{}\"", time::time_text(*index))
        }
        (Value::Timestamp(index), _) if times == TimeFormat::Text => {
            write!(out, "\"{}\"", time::timestamp_text(*index))
        }
        (Value::Date(number) | Value::Time(number), _) => write!(out, "{number}"),
        (Value::Timestamp(number), _) => write!(out, "{number}"),
        (Value::Array(elements), Type::Array(ty)) => {
            out.push(b'[');
            for (index, element) in elements.iter().enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                write(out, element, ty, times);
            }
            out.write_all(b"]")
        }
        (Value::Map(entries), Type::Map(_, ty)) => {
            out.push(b'{');
            for (index, (key, value)) in entries.iter().enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                json::write_string(out, key.as_text().unwrap_or_default());
                out.push(b':');
                write(out, value, ty, times);
            }
            out.write_all(b"}")
        }
        (Value::Struct(values), Type::Struct(fields)) => {
            out.push(b'{');
            for (index, (field, value)) in fields.iter().zip(&**values).enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                json::write_string(out, &field.name);
                out.push(b':');
                write(out, value, &field.ty, times);
            }
            out.write_all(b"}")
        }
        // Cannot happen, as the value has the column's type.
        _ => out.write_all(b"null"),
    };
}
