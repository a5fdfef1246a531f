//! Converts Protobuf's messages to Connect's schemas and values. Every field may be null.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind as Wire, MapKey, MessageDescriptor, ReflectMessage, Value as Proto,
};

use super::{DATE, DECIMAL, TIME, TIMESTAMP};
use crate::data::{Kind, Schema, Value, logical};
use crate::decimal;
use crate::postgres::time::days_from_civil;

/// Messages that contain others twice have billions of fields in a short file.
const FIELDS_MAX: usize = 10_000;
const DEPTH_MAX: usize = 32;

/// Bounds the scale and the bytes of a decimal that has to be brought to the scale of its field.
const DECIMAL_MAX: usize = 1000;

/// The schema for a message.
pub fn schema(kind: &MessageDescriptor) -> Result<Schema, String> {
    Walk::default().structure(kind)
}

#[derive(Default)]
struct Walk {
    /// The surrounding messages.
    inside: Vec<MessageDescriptor>,
    fields: usize,
}

impl Walk {
    fn structure(&mut self, kind: &MessageDescriptor) -> Result<Schema, String> {
        let name = kind.full_name();
        self.fields += kind.fields().len();
        if self.inside.contains(kind) {
            return Err(format!("the message {name} contains itself"));
        }
        if self.inside.len() >= DEPTH_MAX || self.fields > FIELDS_MAX {
            return Err(format!(
                "the message has more than {DEPTH_MAX} levels or {FIELDS_MAX} fields"
            ));
        }
        self.inside.push(kind.clone());
        let mut fields = Vec::new();
        for field in kind.fields() {
            let schema = match field.kind() {
                Wire::Message(entry) if field.is_map() => {
                    let keys = entry.map_entry_key_field();
                    let keys = self.single(&keys.kind(), &keys)?;
                    let values = self.single(&entry.map_entry_value_field().kind(), &field)?;
                    Schema::new(Kind::Map(Arc::new(keys), Arc::new(values)))
                }
                wire if field.is_list() => Schema::new(Kind::Array(Arc::new(self.single(&wire, &field)?))),
                wire => self.single(&wire, &field)?,
            };
            fields.push((field.name().to_owned(), Arc::new(schema.optional(true))));
        }
        self.inside.pop();
        Ok(Schema::of_fields(fields).named(name))
    }

    fn single(&mut self, wire: &Wire, field: &FieldDescriptor) -> Result<Schema, String> {
        Ok(Schema::new(match wire {
            Wire::Message(kind) => return self.message(kind, field),
            Wire::Bool => Kind::Boolean,
            Wire::Float => Kind::Float32,
            Wire::Double => Kind::Float64,
            Wire::String | Wire::Enum(_) => Kind::String,
            Wire::Bytes => Kind::Bytes,
            Wire::Int32 | Wire::Sint32 | Wire::Sfixed32 => {
                match parameter(field, "connect.type").as_deref() {
                    Some("int8") => Kind::Int8,
                    Some("int16") => Kind::Int16,
                    _ => Kind::Int32,
                }
            }
            _ => Kind::Int64,
        }))
    }

    fn message(&mut self, kind: &MessageDescriptor, field: &FieldDescriptor) -> Result<Schema, String> {
        Ok(match (kind.full_name(), wrapped(kind)) {
            (DATE, _) => Schema::logical(Kind::Int32, logical::DATE),
            (TIME, _) => Schema::logical(Kind::Int32, logical::TIME),
            (TIMESTAMP, _) => Schema::logical(Kind::Int64, logical::TIMESTAMP),
            (DECIMAL, _) => {
                let scale = parameter(field, "scale").and_then(|scale| scale.parse::<i16>().ok());
                let schema = Schema::decimal(scale.unwrap_or(0).into());
                match parameter(field, "precision") {
                    Some(precision) => schema.with("connect.decimal.precision", precision),
                    None => schema,
                }
            }
            (_, Some(inner)) => self.single(&inner.kind(), field)?,
            _ => self.structure(kind)?,
        })
    }
}

/// The only field of `google.protobuf.Int32Value` and similar wrappers.
fn wrapped(kind: &MessageDescriptor) -> Option<FieldDescriptor> {
    let is_wrapper = kind.package_name() == "google.protobuf" && kind.fields().len() == 1;
    kind.get_field_by_name("value")
        .filter(|field| is_wrapper && field.kind().as_message().is_none())
}

/// A parameter in the option `confluent.field_meta`.
fn parameter(field: &FieldDescriptor, name: &str) -> Option<String> {
    let options = field.options();
    let (_, meta) = options
        .extensions()
        .find(|(extension, _)| extension.full_name() == "confluent.field_meta")?;
    let parameters = meta.as_message()?.get_field_by_name("params")?;
    Some(
        parameters
            .as_map()?
            .get(&MapKey::String(name.to_owned()))?
            .as_str()?
            .to_owned(),
    )
}

/// The value of a message with this schema.
pub fn message(message: &DynamicMessage, schema: &Schema) -> Result<Value, String> {
    let kind = message.descriptor();
    if let Kind::Struct(fields) = &schema.kind {
        let values = kind.fields().zip(fields).map(|(field, own)| {
            if field.supports_presence() && !message.has_field(&field) {
                return Ok(Value::Null);
            }
            value(&field.kind(), &message.get_field(&field), &own.schema)
                .map_err(|problem| format!("field {}: {problem}", own.name))
        });
        return values.collect::<Result<_, _>>().map(Value::Struct);
    }
    match wrapped(&kind) {
        Some(inner) => value(&inner.kind(), &message.get_field(&inner), schema),
        None => logical_value(message, schema)
            .ok_or_else(|| format!("the {} does not fit the range or scale of its field", kind.name())),
    }
}

fn logical_value(message: &DynamicMessage, schema: &Schema) -> Option<Value> {
    let number = |at| message.get_field_by_number(at)?.as_i32().map(i64::from);
    let narrow = |number: i64| i32::try_from(number).ok().map(|_| Value::Int(number));
    let first = message.get_field_by_number(1)?;
    match message.descriptor().full_name() {
        DATE => narrow(days_from_civil(number(1)?, number(2)?, number(3)?)),
        TIME => narrow((number(1)? * 3600 + number(2)? * 60 + number(3)?) * 1000 + number(4)? / 1_000_000),
        TIMESTAMP => first
            .as_i64()?
            .checked_mul(1000)?
            .checked_add(number(2)? / 1_000_000)
            .map(Value::Int),
        _ => {
            let (unscaled, scale) = (first.as_bytes()?, i32::try_from(number(3)?).ok()?);
            let wanted: i32 = schema.parameter("scale")?.parse().ok()?;
            if scale == wanted && !unscaled.is_empty() {
                return Some(Value::Bytes(unscaled.clone()));
            }
            if unscaled.len().max(scale.unsigned_abs() as usize) > DECIMAL_MAX {
                return None;
            }
            decimal::from_text(&decimal::to_text(unscaled, scale), wanted).map(Value::Bytes)
        }
    }
}

fn value(wire: &Wire, proto: &Proto, schema: &Schema) -> Result<Value, String> {
    Ok(match (proto, &schema.kind, wire) {
        (Proto::List(values), Kind::Array(items), _) => Value::Array(
            values
                .iter()
                .map(|item| value(wire, item, items))
                .collect::<Result<_, _>>()?,
        ),
        (Proto::Map(map), Kind::Map(keys, values), Wire::Message(entry)) => {
            let wire = entry.map_entry_value_field().kind();
            let mut entries = Vec::new();
            // Sorted, so that a record that is read again is the same.
            for (key, item) in map.iter().collect::<BTreeMap<_, _>>() {
                entries.push((
                    value(&wire, &key.clone().into(), keys)?,
                    value(&wire, item, values)?,
                ));
            }
            Value::Map(entries)
        }
        (Proto::EnumNumber(number), _, Wire::Enum(names)) => match names.get_value(*number) {
            Some(known) => Value::text(known.name()),
            None => Value::text(&number.to_string()),
        },
        (Proto::Message(inner), ..) => message(inner, schema)?,
        (Proto::Bool(value), ..) => Value::Boolean(*value),
        (Proto::I32(number), ..) => Value::Int((*number).into()),
        (Proto::U32(number), ..) => Value::Int((*number).into()),
        (Proto::I64(number), ..) => Value::Int(*number),
        // Connect has no unsigned numbers. Java reads the same bits.
        (Proto::U64(number), ..) => Value::Int(number.cast_signed()),
        (Proto::F32(number), ..) => Value::Float((*number).into()),
        (Proto::F64(number), ..) => Value::Float(*number),
        (Proto::String(text), ..) => Value::text(text),
        (Proto::Bytes(bytes), ..) => Value::Bytes(bytes.clone()),
        _ => return Err(format!("it is no {}", schema.kind.name())),
    })
}
