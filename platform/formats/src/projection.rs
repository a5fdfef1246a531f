//! Converts a value of Connect to a value of a registered schema that someone else has written. Fields are matched by their
//! names. A value arrives unchanged, or is refused.

use crate::data::{Field, Kind, Schema, TimeKind, Value, logical, nulls};
use crate::error::{ValueError, convert_each};
use crate::json::number::lossless_double;
use crate::json::{DecimalFormat, Dialect};
use crate::mapping::{SchemaMapping, mark};
use crate::{avro, decimal, json, protobuf};

/// Converts a value of `source`, which has no references, to one of `target`.
pub(crate) fn project(
    mapping: &SchemaMapping,
    target: &Schema,
    source: &Schema,
    value: &Value,
) -> Result<Value, ValueError> {
    let value = match &source.default {
        Some(default) if value.is_null() && !source.optional => default,
        _ => value,
    };
    if let Value::Struct(branches) = value
        && (json::is_union(source) || source.is(avro::UNION))
    {
        let mut branches = source.fields().iter().zip(branches);
        return match branches.find(|(_, value)| !value.is_null()) {
            Some((branch, value)) => project(mapping, target, &branch.schema, value),
            None => null(target),
        };
    }
    let own = mapping.resolve(target);
    match (&own.kind, &source.kind, value) {
        (.., Value::Null) => null(target),
        (Kind::String, ..) if own.has(mark::JSON) => any_json(source, value),
        (Kind::Struct(branches), ..) if json::is_union(own) => union(mapping, branches, source, value),
        (Kind::Struct(fields), Kind::Struct(own_fields), Value::Struct(values)) => {
            structure(mapping, fields, own_fields, values)
        }
        (Kind::Array(items), Kind::Array(own_items), Value::Array(values)) => {
            convert_each(values, |value| project(mapping, items, own_items, value)).map(Value::Array)
        }
        (Kind::Map(keys, values), Kind::Map(own_keys, own_values), Value::Map(entries)) => {
            let entry = |(key, value): &(Value, Value)| {
                Ok((
                    project(mapping, keys, own_keys, key)?,
                    project(mapping, values, own_values, value)?,
                ))
            };
            convert_each(entries, entry).map(Value::Map)
        }
        _ => scalar(own, source, value).ok_or_else(|| {
            let name = |schema: &Schema| {
                schema
                    .name
                    .clone()
                    .unwrap_or_else(|| schema.kind.name().to_owned())
            };
            let (from, to) = (name(source), name(own));
            format!("its value of the type {from} does not fit the registered type {to}").into()
        }),
    }
}

fn null(target: &Schema) -> Result<Value, ValueError> {
    let allowed = target.optional.then_some(Value::Null);
    allowed.ok_or_else(|| "null where the registered schema allows none".into())
}

/// A value for a part of a JSON Schema that has no type.
fn any_json(source: &Schema, value: &Value) -> Result<Value, ValueError> {
    if matches!(value, Value::String(text) if source.is("io.debezium.data.Json") && json::raw::is_valid(text))
    {
        return Ok(value.clone());
    }
    let dialect = Dialect {
        decimals: DecimalFormat::Number,
        is_plain: true,
        ..Dialect::CONNECT
    };
    let mut text = Vec::new();
    json::write(dialect, &SchemaMapping::default(), Some(source), value, &mut text)?;
    Ok(Value::text(&String::from_utf8_lossy(&text)))
}

/// Takes the first branch that can hold the value, and prefers those of the value's own type.
fn union(
    mapping: &SchemaMapping,
    branches: &[Field],
    source: &Schema,
    value: &Value,
) -> Result<Value, ValueError> {
    let mut positions = Vec::from_iter(0..branches.len());
    positions.sort_by_key(|at| branches[*at].schema.kind.name() != source.kind.name());
    for at in positions {
        if let Ok(converted) = project(mapping, &branches[at].schema, source, value) {
            let mut values = nulls(branches.len());
            values[at] = converted;
            return Ok(Value::Struct(values));
        }
    }
    Err("it fits none of the types of its registered union".into())
}

fn structure(
    mapping: &SchemaMapping,
    fields: &[Field],
    own_fields: &[Field],
    values: &[Value],
) -> Result<Value, ValueError> {
    let mut converted: Vec<Option<Value>> = vec![None; fields.len()];
    // The fields mostly have the same order in both schemas.
    let mut next = 0;
    for (own, value) in own_fields.iter().zip(values) {
        let find = |name: &str| {
            (next..fields.len())
                .chain(0..next)
                .find(|at| fields[*at].name == name)
        };
        match find(&own.name).or_else(|| find(&protobuf::identifier(&own.name))) {
            Some(at) if converted[at].is_none() => {
                let value = project(mapping, &fields[at].schema, &own.schema, value);
                converted[at] = Some(value.map_err(|error| error.at(&own.name))?);
                next = at + 1;
            }
            _ if value.is_null() => {}
            _ => {
                let problem =
                    "the registered schema has no such field. Add it there, or drop it with ReplaceField";
                return Err(ValueError::from(problem).at(&own.name));
            }
        }
    }
    let complete = |(Field { name, schema }, value): (&Field, Option<Value>)| {
        let value = value.or_else(|| schema.default.clone().or(schema.optional.then_some(Value::Null)));
        value.ok_or_else(|| ValueError::from("it is missing, and the registered schema requires it").at(name))
    };
    let values = fields.iter().zip(converted).map(complete);
    values.collect::<Result<_, _>>().map(Value::Struct)
}

/// `None` if the target cannot hold the value exactly.
fn scalar(target: &Schema, source: &Schema, value: &Value) -> Option<Value> {
    match (value, &target.kind) {
        (Value::Int(number), Kind::Int8 | Kind::Int16 | Kind::Int32 | Kind::Int64) => {
            integer(target, in_units_of(target, source, *number)?)
        }
        (Value::Int(number), _) if time_kind(source).is_none() => number_of(target, &number.to_string()),
        (Value::Float(_), Kind::Float64)
        | (Value::Boolean(_), Kind::Boolean)
        | (Value::String(_), Kind::String) => Some(value.clone()),
        (Value::Float(number), Kind::Float32) => {
            let is_exact =
                source.kind == Kind::Float32 || number.is_nan() || f64::from(*number as f32) == *number;
            is_exact.then(|| value.clone())
        }
        (Value::Bytes(unscaled), _) => match source.scale() {
            Some(scale) => number_of(target, &decimal::checked_text(unscaled, scale).ok()?),
            None => (target.kind == Kind::Bytes && target.scale().is_none()).then(|| value.clone()),
        },
        (Value::Struct(parts), _) if source.is(logical::VARIABLE_DECIMAL) => match &parts[..] {
            [Value::Int(scale), Value::Bytes(unscaled)] => number_of(
                target,
                &decimal::checked_text(unscaled, (*scale).try_into().ok()?).ok()?,
            ),
            _ => None,
        },
        _ => None,
    }
}

fn integer(target: &Schema, number: i64) -> Option<Value> {
    let fits = match target.kind {
        Kind::Int8 => i8::try_from(number).is_ok(),
        Kind::Int16 => i16::try_from(number).is_ok(),
        Kind::Int32 => i32::try_from(number).is_ok(),
        _ => number >= 0 || !target.has(mark::UNSIGNED),
    };
    fits.then_some(Value::Int(number))
}

/// The value for a decimal number with these digits.
fn number_of(target: &Schema, digits: &str) -> Option<Value> {
    match &target.kind {
        Kind::String => Some(Value::text(digits)),
        Kind::Float64 => lossless_double(digits).map(Value::Float),
        Kind::Float32 => {
            let single: f32 = digits.parse().ok()?;
            (single.to_string().parse().ok() == lossless_double(digits)).then(|| Value::Float(single.into()))
        }
        Kind::Bytes => {
            let unscaled = decimal::from_text(digits, target.scale()?)?;
            let precision = target
                .parameter(logical::PRECISION)
                .and_then(|text| text.parse().ok());
            let digit_count = || decimal::to_text(&unscaled, 0).trim_start_matches('-').len();
            let fits = precision.is_none_or(|precision: usize| digit_count() <= precision);
            fits.then_some(Value::Bytes(unscaled))
        }
        Kind::Struct(_) if target.is(logical::VARIABLE_DECIMAL) => {
            let scale = digits.split_once('.').map_or(0, |(_, fraction)| fraction.len());
            let scale = i32::try_from(scale).ok()?;
            let unscaled = decimal::from_text(digits, scale)?;
            Some(Value::Struct(vec![
                Value::Int(scale.into()),
                Value::Bytes(unscaled),
            ]))
        }
        Kind::Int8 | Kind::Int16 | Kind::Int32 | Kind::Int64 => {
            let whole = decimal::to_text(&decimal::from_text(digits, 0)?, 0);
            match whole.parse() {
                Ok(number) => integer(target, number),
                Err(_) if target.has(mark::UNBOUNDED) => Some(Value::BigNumber(whole.into())),
                Err(_) if target.has(mark::UNSIGNED) => {
                    Some(Value::Int(whole.parse::<u64>().ok()?.cast_signed()))
                }
                Err(_) => None,
            }
        }
        _ => None,
    }
}

/// Converts a time to the target's unit. A number stays as it is if only one of the schemas says that it is a time.
fn in_units_of(target: &Schema, source: &Schema, number: i64) -> Option<i64> {
    let Some((to, from)) = time_kind(target).zip(time_kind(source)) else {
        return Some(number);
    };
    let scaled = i128::from(number) * i128::from(target.units_per_ms());
    let divisor = i128::from(source.units_per_ms());
    (to == from && scaled % divisor == 0).then(|| (scaled / divisor).try_into().ok())?
}

fn time_kind(schema: &Schema) -> Option<TimeKind> {
    let name = schema.name.as_deref().unwrap_or_default();
    let meaning = name.strip_prefix("io.debezium.time.");
    match (
        name,
        meaning.or(schema.parameter(mark::AVRO_TIME)).unwrap_or_default(),
    ) {
        (logical::DATE, _) | (_, "Date") => Some(TimeKind::Date),
        (logical::TIME, _) | (_, "Time" | "MicroTime" | "NanoTime" | "time-micros") => {
            Some(TimeKind::TimeOfDay)
        }
        (logical::TIMESTAMP, _) | (_, "Timestamp" | "MicroTimestamp" | "NanoTimestamp") => {
            Some(TimeKind::Timestamp)
        }
        (_, meaning) => meaning.contains("timestamp-").then_some(TimeKind::Timestamp),
    }
}
