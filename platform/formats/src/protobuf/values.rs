//! Converts between Protobuf's messages and the model's values.

use std::collections::{BTreeMap, HashMap};

use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind as Wire, MessageDescriptor, ReflectMessage, Value as Proto,
};

use super::to_model::{Model, Slot, wrapped};
use super::{DATE, DECIMAL, TIME, TIMESTAMP};
use crate::data::{Field, Kind, Schema, Value, logical, single};
use crate::fault::{Fault, Room, each};
use crate::mapping::{index_of, mark};
use crate::{decimal, time};

/// The value of a message that had `length` bytes.
pub fn read(model: &Model, schema: &Schema, message: &DynamicMessage, length: usize) -> Result<Value, Fault> {
    let room = Room::for_bytes(length);
    Reader { model, room }.message(schema, message, 0)
}

struct Reader<'a> {
    model: &'a Model,
    room: Room,
}

impl Reader<'_> {
    fn message(&mut self, schema: &Schema, message: &DynamicMessage, depth: usize) -> Result<Value, Fault> {
        let Some(slots) = index_of(schema).and_then(|index| self.model.slots.get(index)) else {
            let kind = message.descriptor();
            return match wrapped(&kind) {
                Some(inner) => self.value(&inner, schema, &message.get_field(&inner), depth),
                None => logical_value(message, schema).ok_or_else(|| {
                    format!("the {} does not fit the range or scale of its field", kind.name()).into()
                }),
            };
        };
        self.room.take(slots.len(), depth)?;
        let mut values = Vec::with_capacity(slots.len());
        for (slot, own) in slots.iter().zip(self.model.mapping.resolve(schema).fields()) {
            values.push(match slot {
                Slot::Field(field) => self.field(message, field, own, depth)?,
                Slot::OneOf(members) if members.iter().any(|member| message.has_field(member)) => {
                    self.room.take(members.len(), depth)?;
                    let members = members.iter().zip(own.schema.fields());
                    let members = members.map(|(member, own)| self.field(message, member, own, depth));
                    Value::Struct(members.collect::<Result<_, _>>()?)
                }
                Slot::OneOf(_) => Value::Null,
            });
        }
        Ok(Value::Struct(values))
    }

    fn field(
        &mut self,
        message: &DynamicMessage,
        field: &FieldDescriptor,
        own: &Field,
        depth: usize,
    ) -> Result<Value, Fault> {
        if field.supports_presence() && !message.has_field(field) {
            return Ok(Value::Null);
        }
        self.value(field, &own.schema, &message.get_field(field), depth)
            .map_err(|fault| fault.at(&own.name))
    }

    fn value(
        &mut self,
        field: &FieldDescriptor,
        schema: &Schema,
        proto: &Proto,
        depth: usize,
    ) -> Result<Value, Fault> {
        Ok(match (proto, &schema.kind) {
            (Proto::List(values), Kind::Array(items)) => {
                Value::Array(each(values, |item| self.value(field, items, item, depth))?)
            }
            (Proto::Map(map), Kind::Map(keys, values)) => {
                let of_values = field
                    .kind()
                    .as_message()
                    .map(MessageDescriptor::map_entry_value_field);
                let of_values = of_values.ok_or("the field is no map")?;
                // Sorted, so that a record that is read again is the same.
                Value::Map(each(map.iter().collect::<BTreeMap<_, _>>(), |(key, item)| {
                    let key = self.value(field, keys, &key.clone().into(), depth)?;
                    Ok((key, self.value(&of_values, values, item, depth)?))
                })?)
            }
            (Proto::EnumNumber(number), _) => {
                match field.kind().as_enum().and_then(|names| names.get_value(*number)) {
                    Some(known) => Value::text(known.name()),
                    None => Value::text(&number.to_string()),
                }
            }
            (Proto::Message(inner), _) => self.message(schema, inner, depth + 1)?,
            (Proto::Bool(value), _) => Value::Boolean(*value),
            (Proto::I32(number), _) => Value::Int((*number).into()),
            (Proto::U32(number), _) => Value::Int((*number).into()),
            (Proto::I64(number), _) => Value::Int(*number),
            // The model has no unsigned numbers. Java reads the same bits.
            (Proto::U64(number), _) => Value::Int(number.cast_signed()),
            (Proto::F32(number), _) => Value::Float((*number).into()),
            (Proto::F64(number), _) => Value::Float(*number),
            (Proto::String(text), _) => Value::text(text),
            (Proto::Bytes(bytes), _) => Value::Bytes(bytes.clone()),
            (_, kind) => return Err(format!("it is no {}", kind.name()).into()),
        })
    }
}

fn logical_value(message: &DynamicMessage, schema: &Schema) -> Option<Value> {
    let number = |at| message.get_field_by_number(at)?.as_i32().map(i64::from);
    let small = |at| u32::try_from(number(at)?).ok();
    let narrow = |number: i64| i32::try_from(number).ok().map(|_| Value::Int(number));
    let first = message.get_field_by_number(1)?;
    match message.descriptor().full_name() {
        DATE => narrow(time::days(number(1)?, small(2)?, small(3)?)?),
        TIME => narrow((number(1)? * 3600 + number(2)? * 60 + number(3)?) * 1000 + number(4)? / 1_000_000),
        TIMESTAMP => first
            .as_i64()?
            .checked_mul(1000)?
            .checked_add(number(2)? / 1_000_000)
            .map(Value::Int),
        _ => {
            let (unscaled, scale) = (first.as_bytes()?, i32::try_from(number(3)?).ok()?);
            Some(match schema.scale() {
                None => Value::Struct(vec![Value::Int(scale.into()), Value::Bytes(unscaled.clone())]),
                Some(wanted) if wanted == scale && !unscaled.is_empty() => Value::Bytes(unscaled.clone()),
                Some(wanted) => Value::Bytes(decimal::at_scale(
                    &decimal::number(unscaled, scale).ok()?,
                    wanted,
                )?),
            })
        }
    }
}

/// A struct, or a single value that Protobuf has as a message.
pub fn message(
    model: &Model,
    kind: &MessageDescriptor,
    schema: &Schema,
    value: &Value,
) -> Result<DynamicMessage, Fault> {
    let mut message = DynamicMessage::new(kind.clone());
    let misfit = || Fault::from(format!("{} where the schema wants {}", value.kind(), kind.name()));
    let Some(slots) = index_of(schema).and_then(|index| model.slots.get(index)) else {
        for (field, part) in kind.fields().zip(&parts(kind, schema, value).ok_or_else(misfit)?) {
            set(model, &mut message, &field, schema, part)?;
        }
        return Ok(message);
    };
    let values = match value {
        Value::Struct(values) if values.len() == slots.len() => values,
        _ => return Err(misfit()),
    };
    for ((slot, own), value) in slots
        .iter()
        .zip(model.mapping.resolve(schema).fields())
        .zip(values)
    {
        match (slot, value) {
            (_, Value::Null) => {}
            (Slot::Field(field), _) => {
                set(model, &mut message, field, &own.schema, value).map_err(|fault| fault.at(&own.name))?
            }
            (Slot::OneOf(members), Value::Struct(values)) => {
                for ((member, own), value) in members.iter().zip(own.schema.fields()).zip(values) {
                    set(model, &mut message, member, &own.schema, value)
                        .map_err(|fault| fault.at(&own.name))?;
                }
            }
            (Slot::OneOf(_), _) => return Err(misfit().at(&own.name)),
        }
    }
    Ok(message)
}

/// The fields of the message for a wrapper, a time or a decimal.
fn parts(kind: &MessageDescriptor, schema: &Schema, value: &Value) -> Option<Vec<Value>> {
    let numbers = |numbers: &[i64]| numbers.iter().copied().map(Value::Int).collect();
    Some(match (kind.full_name(), value) {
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
        (TIME, Value::Int(ms)) => numbers(&[
            ms / 3_600_000,
            ms / 60_000 % 60,
            ms / 1000 % 60,
            ms % 1000 * 1_000_000,
        ]),
        (TIMESTAMP, Value::Int(ms)) => numbers(&[ms.div_euclid(1000), ms.rem_euclid(1000) * 1_000_000]),
        _ => wrapped(kind).map(|_| vec![value.clone()])?,
    })
}

fn set(
    model: &Model,
    message: &mut DynamicMessage,
    field: &FieldDescriptor,
    schema: &Schema,
    value: &Value,
) -> Result<(), Fault> {
    let proto = match (&schema.kind, value, field.kind()) {
        (_, Value::Null, _) => return Ok(()),
        (Kind::Array(items), Value::Array(values), wire) => {
            Proto::List(each(values, |value| one(model, &wire, items, value))?)
        }
        (Kind::Map(keys, values), Value::Map(entries), Wire::Message(entry)) => {
            let wires =
                [entry.map_entry_key_field(), entry.map_entry_value_field()].map(|field| field.kind());
            let entries = each(entries, |(key, value)| {
                let key = one(model, &wires[0], keys, key)?.into_map_key();
                Ok((
                    key.ok_or("Protobuf has no maps with such keys")?,
                    one(model, &wires[1], values, value)?,
                ))
            });
            Proto::Map(HashMap::from_iter(entries?))
        }
        (_, _, wire) => one(model, &wire, schema, value)?,
    };
    // Setting it would clear the other member.
    if let Some(one_of) = field.containing_oneof()
        && one_of.fields().any(|member| message.has_field(&member))
    {
        return Err(format!(
            "the oneof {} takes one of its fields, and several have a value",
            one_of.name()
        )
        .into());
    }
    message
        .try_set_field(field, proto)
        .map_err(|_| format!("{} does not fit the field", value.kind()).into())
}

fn one(model: &Model, wire: &Wire, schema: &Schema, value: &Value) -> Result<Proto, Fault> {
    let too_large = |_| Fault::from("the number does not fit the range of its field");
    Ok(match (wire, value) {
        (_, Value::Null) => return Err("Protobuf has no null in lists and maps".into()),
        (Wire::Message(kind), _) => Proto::Message(message(model, kind, schema, value)?),
        (Wire::Bool, Value::Boolean(value)) => Proto::Bool(*value),
        (Wire::Int32 | Wire::Sint32 | Wire::Sfixed32, &Value::Int(number)) => {
            Proto::I32(number.try_into().map_err(too_large)?)
        }
        (Wire::Uint32 | Wire::Fixed32, &Value::Int(number)) => {
            Proto::U32(number.try_into().map_err(too_large)?)
        }
        (Wire::Int64 | Wire::Sint64 | Wire::Sfixed64, &Value::Int(number)) => Proto::I64(number),
        (Wire::Uint64 | Wire::Fixed64, &Value::Int(number)) if schema.has(mark::UNSIGNED) => {
            Proto::U64(number.cast_unsigned())
        }
        (Wire::Float, &Value::Float(number)) => Proto::F32(single(number)?),
        (Wire::Double, &Value::Float(number)) => Proto::F64(number),
        (Wire::String, Value::String(text)) => Proto::String(text.to_string()),
        (Wire::Bytes, Value::Bytes(bytes)) => Proto::Bytes(bytes.clone()),
        (Wire::Enum(symbols), Value::String(text)) => {
            // A number that the schema has no name for is read as its digits.
            let number = symbols
                .get_value_by_name(text)
                .map(|symbol| symbol.number())
                .or_else(|| text.parse().ok());
            Proto::EnumNumber(number.ok_or_else(|| format!("the enum has no symbol {text}"))?)
        }
        _ => return Err(format!("{} where the schema wants {}", value.kind(), schema.kind.name()).into()),
    })
}
