//! Encodes the model's values as a message. [`super::layout`] documents the encoding.
//!
//! Equal keys must have equal bytes, even if other producers write them too. So fields are written in the order of
//! their numbers, and a default is omitted unless its field has presence.

use std::ops::Range;

use prost::encoding::WireType;
use prost_reflect::Kind as Wire;

use super::layout::{Cardinality, FieldLayout, MessageLayout, WireValue, bits};
use super::to_model::{FieldSource, FileModel};
use super::values::message_fields;
use crate::data::{Kind, Schema, Value, to_f32};
use crate::error::ValueError;
use crate::mapping::{index_of, mark};

/// Appends a value of the mapping's root. After an error, `out` may have a part of it.
pub(crate) fn encode(model: &FileModel, value: &Value, out: &mut Vec<u8>) -> Result<(), ValueError> {
    let schema = model.mapping.root();
    let layout = model.layout(schema).ok_or("the schema has no such type")?;
    Writer { model, out }.message(layout, schema, value)
}

struct Writer<'a> {
    model: &'a FileModel,
    out: &'a mut Vec<u8>,
}

impl Writer<'_> {
    /// A struct, or a single value that Protobuf has as a message.
    fn message(&mut self, layout: &MessageLayout, schema: &Schema, value: &Value) -> Result<(), ValueError> {
        let misfit = || {
            ValueError::from(format!(
                "{} where the schema wants {}",
                value.kind(),
                layout.kind.name()
            ))
        };
        // The byte range of each written field, for a message with a `oneof`.
        let mut spans = Vec::new();
        if !layout.one_ofs.is_empty() {
            spans.resize(layout.fields.len(), 0..0);
        }
        let Some(slots) = index_of(schema).and_then(|index| self.model.slots.get(index)) else {
            let parts = message_fields(layout, schema, value).ok_or_else(misfit)?;
            let mut parts = parts.iter().take(layout.fields.len()).enumerate();
            return parts.try_for_each(|(at, part)| self.field(layout, at, schema, part, &mut spans));
        };
        let values = match value {
            Value::Struct(values) if values.len() == slots.len() => values,
            _ => return Err(misfit()),
        };
        let start = self.out.len();
        let fields = self.model.mapping.resolve(schema).fields();
        for ((slot, own), value) in slots.iter().zip(fields).zip(values) {
            match (slot, value) {
                (_, Value::Null) => {}
                (FieldSource::Field(at), _) => self
                    .field(layout, *at, &own.schema, value, &mut spans)
                    .map_err(|error| error.at(&own.name))?,
                (FieldSource::OneOf(at), Value::Struct(values)) => {
                    let members = layout.one_ofs[*at].iter().zip(own.schema.fields());
                    for ((at, own), value) in members.zip(values) {
                        self.field(layout, *at, &own.schema, value, &mut spans)
                            .map_err(|error| error.at(&own.name))?;
                    }
                }
                (FieldSource::OneOf(_), _) => return Err(misfit().at(&own.name)),
            }
        }
        // The model may have a `oneof` before fields with lower numbers.
        let spans = spans.iter().filter(|span| !Range::is_empty(span));
        if !spans.clone().is_sorted_by_key(|span| span.start) {
            let end = self.out.len();
            spans.for_each(|span| self.out.extend_from_within(span.clone()));
            self.out.drain(start..end);
        }
        Ok(())
    }

    fn field(
        &mut self,
        layout: &MessageLayout,
        at: usize,
        schema: &Schema,
        value: &Value,
        spans: &mut [Range<usize>],
    ) -> Result<(), ValueError> {
        let (field, start) = (&layout.fields[at], self.out.len());
        match (&schema.kind, value, field.message) {
            (_, Value::Null, _) => return Ok(()),
            (Kind::Array(items), Value::Array(values), _) => self.list(field, items, values)?,
            (Kind::Map(keys, values), Value::Map(entries), Some(entry)) => {
                let [key_field, value_field, ..] = &self.model.layouts[entry].fields[..] else {
                    return Err("the field is no map".into());
                };
                for (index, (key, value)) in entries.iter().enumerate() {
                    let start = self.open(field);
                    self.one(key_field, keys, key)
                        .and_then(|()| self.one(value_field, values, value))
                        .map_err(|error| error.at_index(index))?;
                    self.close(start);
                }
            }
            _ => self.one(field, schema, value)?,
        }
        // A reader would drop the other member.
        if let Some(one_of) = field.one_of
            && layout.one_ofs[one_of]
                .iter()
                .any(|member| !spans[*member].is_empty())
            && let Some(one_of) = layout.kind.oneofs().nth(one_of)
        {
            let name = one_of.name();
            return Err(format!("the oneof {name} takes one of its fields, and several have a value").into());
        }
        if let Some(span) = spans.get_mut(at) {
            *span = start..self.out.len();
        }
        Ok(())
    }

    fn list(&mut self, field: &FieldLayout, items: &Schema, values: &[Value]) -> Result<(), ValueError> {
        let is_packed = field.form == Cardinality::List { is_packed: true } && !values.is_empty();
        let start = is_packed.then(|| self.open(field));
        for (index, value) in values.iter().enumerate() {
            let written = match is_packed {
                true => content(&field.wire, items, value).map(|content| self.content(field, content)),
                false => self.one(field, items, value),
            };
            written.map_err(|error| error.at_index(index))?;
        }
        if let Some(start) = start {
            self.close(start);
        }
        Ok(())
    }

    /// Writes one value with its field key.
    fn one(&mut self, field: &FieldLayout, schema: &Schema, value: &Value) -> Result<(), ValueError> {
        match field.message.filter(|_| !value.is_null()) {
            Some(at) if field.wire_type == WireType::StartGroup => {
                self.key(field, WireType::StartGroup);
                self.message(&self.model.layouts[at], schema, value)?;
                self.key(field, WireType::EndGroup);
            }
            Some(at) => {
                let start = self.open(field);
                self.message(&self.model.layouts[at], schema, value)?;
                self.close(start);
            }
            None => {
                let content = content(&field.wire, schema, value)?;
                if !field.is_implied(content) {
                    self.key(field, field.wire_type);
                    self.content(field, content);
                }
            }
        }
        Ok(())
    }

    /// Begins a field whose length is not known yet, and returns where its content starts.
    fn open(&mut self, field: &FieldLayout) -> usize {
        self.key(field, WireType::LengthDelimited);
        self.out.push(0);
        self.out.len()
    }

    /// Fills in the length. If it needs more than the byte that was left for it, the content moves.
    fn close(&mut self, start: usize) {
        let length = self.out.len() - start;
        self.out[start - 1] = length as u8;
        if length > 0x7f {
            self.out[start - 1] |= 0x80;
            self.varint(length as u64 >> 7);
            self.out[start..].rotate_left(length);
        }
    }

    fn key(&mut self, field: &FieldLayout, wire_type: WireType) {
        self.varint(u64::from(field.number) << 3 | wire_type as u64);
    }

    fn content(&mut self, field: &FieldLayout, content: WireValue) {
        match (content, field.wire_type) {
            (WireValue::Number(bits), WireType::ThirtyTwoBit) => self.out.extend((bits as u32).to_le_bytes()),
            (WireValue::Number(bits), WireType::SixtyFourBit) => self.out.extend(bits.to_le_bytes()),
            (WireValue::Number(bits), _) => self.varint(bits),
            (WireValue::Bytes(bytes), _) => {
                self.varint(bytes.len() as u64);
                self.out.extend_from_slice(bytes);
            }
        }
    }

    fn varint(&mut self, mut number: u64) {
        while number > 0x7f {
            self.out.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.out.push(number as u8);
    }
}

/// The content for a value that is no message.
fn content<'a>(wire: &Wire, schema: &Schema, value: &'a Value) -> Result<WireValue<'a>, ValueError> {
    let too_large = |_| ValueError::from("the number does not fit the range of its field");
    Ok(WireValue::Number(match (wire, value) {
        (_, Value::Null) => return Err("Protobuf has no null in lists and maps".into()),
        (Wire::String, Value::String(text)) => return Ok(WireValue::Bytes(text.as_bytes())),
        (Wire::Bytes, Value::Bytes(bytes)) => return Ok(WireValue::Bytes(bytes)),
        (Wire::Bool, Value::Boolean(value)) => u64::from(*value),
        (Wire::Int32 | Wire::Sint32 | Wire::Sfixed32, &Value::Int(number)) => {
            bits(wire, i32::try_from(number).map_err(too_large)?.into())
        }
        (Wire::Uint32 | Wire::Fixed32, &Value::Int(number)) => {
            u32::try_from(number).map_err(too_large)?.into()
        }
        (Wire::Int64 | Wire::Sint64 | Wire::Sfixed64, &Value::Int(number)) => bits(wire, number),
        (Wire::Uint64 | Wire::Fixed64, &Value::Int(number)) if schema.has(mark::UNSIGNED) => {
            number.cast_unsigned()
        }
        (Wire::Float, &Value::Float(number)) => to_f32(number)?.to_bits().into(),
        (Wire::Double, &Value::Float(number)) => number.to_bits(),
        (Wire::Enum(symbols), Value::String(text)) => {
            // A number that the schema has no name for is read as its digits.
            let number = symbols
                .get_value_by_name(text)
                .map(|symbol| symbol.number())
                .or_else(|| text.parse().ok());
            bits(
                wire,
                number
                    .ok_or_else(|| format!("the enum has no symbol {text}"))?
                    .into(),
            )
        }
        _ => return Err(format!("{} where the schema wants {}", value.kind(), schema.kind.name()).into()),
    }))
}
