//! The messages that are single values in the model: wrappers, times and decimals.

use std::sync::Arc;

use super::layout::MessageLayout;
use super::well_known::{DATE, DECIMAL, TIME, TIMESTAMP};
use crate::data::{Kind, Schema, Value, logical};
use crate::error::ValueError;
use crate::{decimal, time};

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// The value that a wrapper, a time or a decimal stands for, with its schema; `None` for other messages. `schema` and
/// `parts` are those of a literal [`super::MessageShape`].
pub fn single_value(schema: &Schema, parts: &[Value]) -> Option<Result<(Arc<Schema>, Value), ValueError>> {
    let name = schema.name.as_deref()?;
    let own = match (name, schema.fields(), parts) {
        (DATE | TIME | TIMESTAMP, ..) => Schema::new(Kind::Int64),
        (DECIMAL, _, [_, _, Value::Int(scale)]) => Schema::decimal((*scale).try_into().ok()?),
        (_, [field], [value]) if name.starts_with("google.protobuf.") && field.name == "value" => {
            return Some(Ok((Arc::clone(&field.schema), value.clone())));
        }
        _ => return None,
    };
    Some(logical_value(name, parts, &own).map(|value| (Arc::new(own), value)))
}

/// The value of a time or a decimal from the fields of its message, in the unit or scale of `schema`. If that has no
/// scale, a decimal keeps its own.
pub(crate) fn logical_value(name: &str, parts: &[Value], schema: &Schema) -> Result<Value, ValueError> {
    use Value::{Bytes, Int};
    let in_units = |seconds: i64, nanos: i64| {
        let per_second = 1000 * schema.units_per_ms();
        (seconds.checked_mul(per_second)?).checked_add(nanos / (NANOS_PER_SECOND / per_second))
    };
    let narrow = |number: i64| i32::try_from(number).ok().map(|_| Int(number));
    let value = || match (name, parts) {
        (DATE, &[Int(year), Int(month), Int(day)]) => {
            narrow(time::days(year, month.try_into().ok()?, day.try_into().ok()?)?)
        }
        (TIME, &[Int(hours), Int(minutes), Int(seconds), Int(nanos)]) => {
            let seconds = i128::from(hours) * 3600 + i128::from(minutes) * 60 + i128::from(seconds);
            let units = in_units(seconds.try_into().ok()?, nanos)?;
            narrow(units / schema.units_per_ms()).and(Some(Int(units)))
        }
        (TIMESTAMP, &[Int(seconds), Int(nanos)]) => in_units(seconds, nanos).map(Int),
        (DECIMAL, [Bytes(unscaled), _, Int(own)]) => Some(match schema.scale() {
            None => Value::Struct(vec![Int(*own), Bytes(unscaled.clone())]),
            Some(scale) if i64::from(scale) == *own && !unscaled.is_empty() => Bytes(unscaled.clone()),
            Some(scale) => Bytes(decimal::at_scale(
                &decimal::number(unscaled, (*own).try_into().ok()?).ok()?,
                scale,
            )?),
        }),
        _ => None,
    };
    value().ok_or_else(|| format!("the {name} does not fit the range or scale of its field").into())
}

/// The fields of the message for a wrapper, a time or a decimal.
pub(crate) fn message_fields(layout: &MessageLayout, schema: &Schema, value: &Value) -> Option<Vec<Value>> {
    let numbers = |numbers: &[i64]| numbers.iter().copied().map(Value::Int).collect();
    let seconds_and_nanos = |units: i64| {
        let per_second = 1000 * schema.units_per_ms();
        let nanos = units.rem_euclid(per_second) * (NANOS_PER_SECOND / per_second);
        [units.div_euclid(per_second), nanos]
    };
    Some(match (layout.kind.full_name(), value) {
        (DECIMAL, Value::Bytes(_)) => {
            let precision = schema
                .parameter(logical::PRECISION)
                .and_then(|precision| precision.parse().ok());
            vec![
                value.clone(),
                Value::Int(precision.unwrap_or(0)),
                Value::Int(schema.scale()?.into()),
            ]
        }
        (DECIMAL, Value::Struct(parts)) => vec![parts.get(1)?.clone(), Value::Int(0), parts.first()?.clone()],
        (DATE, &Value::Int(days)) => {
            let (year, month, day) = time::civil(days);
            numbers(&[year, month.into(), day.into()])
        }
        (TIME, &Value::Int(units)) => {
            let [seconds, nanos] = seconds_and_nanos(units);
            numbers(&[seconds / 3600, seconds / 60 % 60, seconds % 60, nanos])
        }
        (TIMESTAMP, &Value::Int(units)) => numbers(&seconds_and_nanos(units)),
        _ => layout.is_wrapper.then(|| vec![value.clone()])?,
    })
}
