//! Decodes a message into the model's values. [`super::layout`] documents the encoding.
//!
//! A field may occur anywhere and several times. So a message is first split into [`FieldOccurrence`]s, which are then
//! read in the order of the schema. `prost-reflect` validates the bytes that yield no value, and describes malformed
//! ones. It is several times slower, so it is not used for an ordinary message.

use std::ops::Range;

use bytes::Bytes;
use prost::encoding::{WireType, decode_key};
use prost_reflect::Kind as Wire;

use super::dynamic::decode_dynamic;
use super::layout::{Cardinality, DEPTH_MAX, FieldLayout, MessageLayout, WireValue, take_content};
use super::to_model::{FieldSource, FileModel};
use super::values::logical_value;
use crate::data::{self, Kind, Schema, Value};
use crate::error::{DecodeBudget, ValueError};
use crate::mapping::index_of;
use crate::meter::{charge_items, charge_push, charged_nulls, charged_text};

const MALFORMED: &str = "the bytes are no message of Protobuf";

/// The field index of an occurrence that a later member of its `oneof` has replaced.
const REPLACED: usize = usize::MAX;

/// The value of a message; `schema` is one of [`FileModel::messages`].
pub(crate) fn decode(model: &FileModel, schema: &Schema, bytes: &[u8]) -> Result<Value, ValueError> {
    let layout = model.layout(schema).ok_or("the schema has no such type")?;
    let mut reader = Reader {
        model,
        budget: DecodeBudget::for_bytes(bytes.len()),
        occurrences: Vec::with_capacity(16),
        needs_check: false,
    };
    charge_items::<FieldOccurrence>(reader.occurrences.capacity())?;
    let content = WireValue::Bytes(bytes);
    reader.occurrences.push(FieldOccurrence { field: 0, content });
    let mut value = Value::Null;
    let read = reader.message(layout, schema, 0..1, 0, &mut value);
    if read.is_err() || reader.needs_check {
        drop(reader);
        decode_dynamic(layout.kind.clone(), bytes)?;
    }
    read.map(|()| value)
}

/// One occurrence of a field.
#[derive(Clone, Copy)]
struct FieldOccurrence<'a> {
    /// The index in its layout.
    field: usize,
    content: WireValue<'a>,
}

/// Indexes of [`Reader::occurrences`].
type OccurrenceRange = Range<usize>;

/// Decodes messages. Its methods write each value to its destination, because returning it through each level would
/// take longer than decoding it.
struct Reader<'a> {
    model: &'a FileModel,
    budget: DecodeBudget,
    /// The field occurrences of the messages that are being read, with the innermost message last.
    occurrences: Vec<FieldOccurrence<'a>>,
    /// Whether `prost-reflect` has to validate the message, because bytes were skipped or are nested near the limit.
    needs_check: bool,
}

impl<'a> Reader<'a> {
    /// Reads the message that results from merging all `sources`.
    fn message(
        &mut self,
        layout: &MessageLayout,
        schema: &Schema,
        sources: OccurrenceRange,
        depth: usize,
        into: &mut Value,
    ) -> Result<(), ValueError> {
        let Some(slots) = index_of(schema).and_then(|index| self.model.slots.get(index)) else {
            *into = self.logical(layout, schema, sources, depth)?;
            return Ok(());
        };
        self.budget.take(slots.len(), depth)?;
        let all = self.split(layout, sources, depth)?;
        let mut values = charged_nulls(slots.len())?;
        let fields = self.model.mapping.resolve(schema).fields();
        for ((slot, own), into) in slots.iter().zip(fields).zip(&mut values) {
            match *slot {
                FieldSource::Field(at) => self.field(
                    &layout.fields[at],
                    own,
                    self.occurrences_of(&all, at),
                    depth,
                    into,
                )?,
                FieldSource::OneOf(at) => {
                    *into = self.one_of(layout, &layout.one_ofs[at], own, &all, depth)?
                }
            }
        }
        self.occurrences.truncate(all.start);
        *into = Value::Struct(values);
        Ok(())
    }

    /// Reads a wrapper, a time or a decimal as one value.
    fn logical(
        &mut self,
        layout: &MessageLayout,
        schema: &Schema,
        sources: OccurrenceRange,
        depth: usize,
    ) -> Result<Value, ValueError> {
        // A file may define such a type itself, even as one that contains itself.
        self.budget.take(0, depth.saturating_sub(1))?;
        let all = self.split(layout, sources, depth)?;
        let mut values = charged_nulls(layout.fields.len())?;
        for (at, (field, into)) in layout.fields.iter().zip(&mut values).enumerate() {
            self.value(field, schema, self.occurrences_of(&all, at), depth, into)?;
        }
        self.occurrences.truncate(all.start);
        match layout.is_wrapper {
            true => Ok(values.remove(0)),
            false => logical_value(layout.kind.full_name(), &values, schema),
        }
    }

    fn one_of(
        &mut self,
        layout: &MessageLayout,
        members: &[usize],
        own: &data::Field,
        all: &OccurrenceRange,
        depth: usize,
    ) -> Result<Value, ValueError> {
        if members.iter().all(|at| self.occurrences_of(all, *at).is_empty()) {
            return Ok(Value::Null);
        }
        self.budget.take(members.len(), depth)?;
        let mut values = charged_nulls(members.len())?;
        for ((at, own), into) in members.iter().zip(own.schema.fields()).zip(&mut values) {
            self.field(
                &layout.fields[*at],
                own,
                self.occurrences_of(all, *at),
                depth,
                into,
            )?;
        }
        Ok(Value::Struct(values))
    }

    fn field(
        &mut self,
        field: &FieldLayout,
        own: &data::Field,
        occurrences: OccurrenceRange,
        depth: usize,
        into: &mut Value,
    ) -> Result<(), ValueError> {
        if field.has_presence && occurrences.is_empty() {
            return Ok(());
        }
        self.value(field, &own.schema, occurrences, depth, into)
            .map_err(|error| error.at(&own.name))
    }

    fn value(
        &mut self,
        field: &FieldLayout,
        schema: &Schema,
        occurrences: OccurrenceRange,
        depth: usize,
        into: &mut Value,
    ) -> Result<(), ValueError> {
        let inner = field.message.map(|at| &self.model.layouts[at]);
        match (field.form, &schema.kind, inner) {
            (Cardinality::Single, _, None) => {
                self.needs_check |= occurrences.len() > 1;
                let last = self.occurrences[occurrences].last();
                return scalar(
                    &field.wire,
                    last.map_or(field.absent(), |last| last.content),
                    into,
                );
            }
            (Cardinality::Single, _, Some(inner)) => {
                return self.message(inner, schema, occurrences, depth + 1, into);
            }
            (Cardinality::List { .. }, Kind::Array(_), None) => *into = self.scalars(field, occurrences)?,
            (Cardinality::List { .. }, Kind::Array(items), Some(inner)) => {
                let mut values = charged_nulls(occurrences.len())?;
                for (index, (at, into)) in occurrences.zip(&mut values).enumerate() {
                    self.message(inner, items, at..at + 1, depth + 1, into)
                        .map_err(|error| error.at_index(index))?;
                }
                *into = Value::Array(values);
            }
            (Cardinality::Map, Kind::Map(keys, values), Some(entry)) => {
                *into = self.map(entry, [keys, values], occurrences, depth)?;
            }
            (_, kind, _) => return Err(format!("it is no {}", kind.name()).into()),
        }
        Ok(())
    }

    /// A list of anything but messages. Numbers may be packed or not, whatever the schema says.
    fn scalars(&self, field: &FieldLayout, occurrences: OccurrenceRange) -> Result<Value, ValueError> {
        charge_items::<Value>(occurrences.len())?;
        let mut values = Vec::with_capacity(occurrences.len());
        let mut push = |content| {
            let at = values.len();
            charge_push(&values)?;
            values.push(Value::Null);
            scalar(&field.wire, content, &mut values[at])
        };
        for occurrence in &self.occurrences[occurrences] {
            match occurrence.content {
                WireValue::Bytes(mut packed) if field.has_numbers() => {
                    while !packed.is_empty() {
                        push(take_content(field.wire_type, &mut packed).ok_or(MALFORMED)?)?;
                    }
                }
                content => push(content)?,
            }
        }
        Ok(Value::Array(values))
    }

    /// The last entry for each key, in the order of the keys, so that a record that is read again is the same.
    fn map(
        &mut self,
        entry: &MessageLayout,
        [keys, values]: [&Schema; 2],
        occurrences: OccurrenceRange,
        depth: usize,
    ) -> Result<Value, ValueError> {
        let [key_field, value_field, ..] = &entry.fields[..] else {
            return Err("the field is no map".into());
        };
        let start = self.occurrences.len();
        charge_items::<(Value, OccurrenceRange)>(occurrences.len())?;
        let mut found = Vec::with_capacity(occurrences.len());
        for at in occurrences.rev() {
            let (all, mut key) = (self.split(entry, at..at + 1, depth)?, Value::Null);
            self.value(key_field, keys, self.occurrences_of(&all, 0), depth, &mut key)?;
            found.push((key, self.occurrences_of(&all, 1)));
        }
        let (count, is_unsigned) = (
            found.len(),
            matches!(key_field.wire, Wire::Uint64 | Wire::Fixed64),
        );
        found.sort_by(|(one, _), (other, _)| match (one, other) {
            (Value::Boolean(one), Value::Boolean(other)) => one.cmp(other),
            (Value::Int(one), Value::Int(other)) if is_unsigned => {
                one.cast_unsigned().cmp(&other.cast_unsigned())
            }
            (Value::Int(one), Value::Int(other)) => one.cmp(other),
            (Value::String(one), Value::String(other)) => one.cmp(other),
            _ => std::cmp::Ordering::Equal,
        });
        found.dedup_by(|(one, _), (other, _)| one == other);
        self.needs_check |= found.len() < count;
        charge_items::<(Value, Value)>(found.len())?;
        let mut entries = Vec::with_capacity(found.len());
        for (index, (key, occurrences)) in found.into_iter().enumerate() {
            entries.push((key, Value::Null));
            self.value(value_field, values, occurrences, depth, &mut entries[index].1)
                .map_err(|error| error.at_index(index))?;
        }
        self.occurrences.truncate(start);
        Ok(Value::Map(entries))
    }

    /// Appends the field occurrences of the message in `sources`, in the order of its fields.
    fn split(
        &mut self,
        layout: &MessageLayout,
        sources: OccurrenceRange,
        depth: usize,
    ) -> Result<OccurrenceRange, ValueError> {
        let start = self.occurrences.len();
        for at in sources {
            let WireValue::Bytes(mut bytes) = self.occurrences[at].content else {
                return Err(MALFORMED.into());
            };
            self.scan(Some(layout), &mut bytes, None, depth)
                .ok_or(MALFORMED)?;
        }
        let occurrences = &mut self.occurrences[start..];
        if !layout.one_ofs.is_empty() {
            // The last member that occurs is the value of a `oneof`. Its occurrences that precede another member are
            // discarded.
            let mut chosen = vec![None; layout.one_ofs.len()];
            for occurrence in occurrences.iter_mut().rev() {
                if let Some(one_of) = layout.fields[occurrence.field].one_of
                    && *chosen[one_of].get_or_insert(occurrence.field) != occurrence.field
                {
                    (chosen[one_of], occurrence.field, self.needs_check) = (Some(REPLACED), REPLACED, true);
                }
            }
        }
        if !occurrences.is_sorted_by_key(|occurrence| occurrence.field) {
            occurrences.sort_by_key(|occurrence| occurrence.field);
        }
        Ok(start..self.occurrences.len())
    }

    /// Adds the known fields up to the end of the bytes, or of the `group` with a number. Returns the bytes of all
    /// fields; `None` if they are malformed.
    fn scan(
        &mut self,
        layout: Option<&MessageLayout>,
        bytes: &mut &'a [u8],
        group: Option<u32>,
        depth: usize,
    ) -> Option<&'a [u8]> {
        self.needs_check |= depth >= DEPTH_MAX;
        let all = *bytes;
        while group.is_some() || !bytes.is_empty() {
            let length = all.len() - bytes.len();
            let (number, mut wire_type) = decode_key(bytes).ok()?;
            if wire_type == WireType::EndGroup && group.is_some() {
                return (group == Some(number)).then(|| &all[..length]);
            }
            let known = layout.and_then(|layout| layout.position(number).map(|at| (at, &layout.fields[at])));
            match known {
                None => self.needs_check |= layout.is_some_and(|layout| layout.has_extensions),
                // `prost-reflect` takes an entry with any wire type.
                Some((_, field)) if field.form == Cardinality::Map => wire_type = WireType::LengthDelimited,
                Some((_, field)) if field.wire_type == wire_type => {}
                Some((_, field)) => {
                    let may_be_packed = field.form != Cardinality::Single && field.has_numbers();
                    (may_be_packed && wire_type == WireType::LengthDelimited).then_some(())?;
                }
            }
            let content = match wire_type {
                WireType::StartGroup if depth < DEPTH_MAX => {
                    let inner = known.and_then(|(_, field)| Some(&self.model.layouts[field.message?]));
                    let start = self.occurrences.len();
                    let fields = self.scan(inner, bytes, Some(number), depth + 1)?;
                    self.occurrences.truncate(start);
                    WireValue::Bytes(fields)
                }
                _ => take_content(wire_type, bytes)?,
            };
            if let Some((field, _)) = known {
                charge_push(&self.occurrences).ok()?;
                self.occurrences.push(FieldOccurrence { field, content });
            }
        }
        Some(all)
    }

    /// Returns the occurrences among `all` that belong to the field with this index.
    fn occurrences_of(&self, all: &OccurrenceRange, field: usize) -> OccurrenceRange {
        let occurrences = &self.occurrences[all.clone()];
        let start = occurrences.partition_point(|occurrence| occurrence.field < field);
        let count = occurrences[start..]
            .iter()
            .take_while(|occurrence| occurrence.field == field)
            .count();
        all.start + start..all.start + start + count
    }
}

/// As in Protobuf's own libraries, a type of 32 bits ignores the higher ones.
fn scalar(wire: &Wire, content: WireValue, into: &mut Value) -> Result<(), ValueError> {
    let signed = |bits: u64| (bits >> 1).cast_signed() ^ -(bits & 1).cast_signed();
    match (content, wire) {
        (WireValue::Bytes(bytes), Wire::String) => {
            *into = charged_text(std::str::from_utf8(bytes).map_err(|_| MALFORMED)?)?;
        }
        (WireValue::Bytes(bytes), _) => {
            charge_items::<u8>(bytes.len())?;
            *into = Value::Bytes(Bytes::copy_from_slice(bytes));
        }
        (WireValue::Number(bits), Wire::Bool) => *into = Value::Boolean(bits != 0),
        (WireValue::Number(bits), Wire::Float) => *into = Value::Float(f32::from_bits(bits as u32).into()),
        (WireValue::Number(bits), Wire::Double) => *into = Value::Float(f64::from_bits(bits)),
        (WireValue::Number(bits), Wire::Enum(symbols)) => match symbols.get_value(bits as i32) {
            Some(symbol) => *into = charged_text(symbol.name())?,
            None => *into = charged_text(&(bits as i32).to_string())?,
        },
        (WireValue::Number(bits), _) => {
            *into = Value::Int(match wire {
                Wire::Int32 | Wire::Sfixed32 => (bits as i32).into(),
                Wire::Uint32 | Wire::Fixed32 => (bits as u32).into(),
                Wire::Sint32 => signed((bits as u32).into()),
                Wire::Sint64 => signed(bits),
                // The model has no unsigned numbers. Java reads the same bits.
                _ => bits.cast_signed(),
            });
        }
    }
    Ok(())
}
