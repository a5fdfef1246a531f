//! Maps the messages of a file to the model, as Confluent's converter does. Every field may be null.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind as Wire, MapKey, MessageDescriptor};

use super::layout::{MessageLayout, layouts, wrapper_field};
use super::well_known::{DATE, DECIMAL, TIME, TIMESTAMP};
use crate::data::{Kind, Schema, logical};
use crate::mapping::{RecordDefinitions, SchemaMapping, index_of, mark};

/// How messages become structs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageShape {
    /// As by Confluent's converter: each `oneof` is a struct before the other fields. Wrappers, times and decimals are
    /// single values.
    Grouped,
    /// Like `Grouped`, but the members of a `oneof` are ordinary fields.
    Flat,
    /// Every message is a struct of its fields, so that not even a nanosecond is lost.
    Literal,
    /// Literal, with a struct for each `oneof`: for readers that decide which messages are [single](super::single) values.
    GroupedLiteral,
}

/// A `.proto` file mapped to Connect's data model.
#[derive(Debug)]
pub(crate) struct FileModel {
    pub mapping: SchemaMapping,
    /// A reference to each of the file's messages, by its full name.
    pub messages: BTreeMap<String, Schema>,
    /// The schema of the file's first message, which most values use.
    pub first: Option<Schema>,
    /// One for each definition of the mapping, and then those of the messages that are single values.
    pub layouts: Vec<MessageLayout>,
    /// For each definition of the mapping, where the values of its fields come from.
    pub slots: Vec<Vec<FieldSource>>,
}

/// The index of a field or a `oneof` in its [`MessageLayout`].
#[derive(Debug)]
pub(crate) enum FieldSource {
    Field(usize),
    OneOf(usize),
}

impl FileModel {
    pub(crate) fn new(
        file: &FileDescriptor,
        root: Option<&MessageDescriptor>,
        shape: MessageShape,
        has_micros: bool,
    ) -> FileModel {
        let records = RecordDefinitions::new();
        let mut mapper = Mapper {
            shape,
            has_micros,
            records,
        };
        let mut type_ref = |kind: &MessageDescriptor| mapper.records.type_ref(kind.full_name().to_owned());
        let mut waiting: Vec<_> = file.messages().collect();
        let root = root.map_or_else(|| Schema::of_fields([]), &mut type_ref);
        let mut messages = BTreeMap::new();
        while let Some(kind) = waiting.pop() {
            messages.insert(kind.full_name().to_owned(), type_ref(&kind));
            waiting.extend(kind.child_messages());
        }
        let first = file.messages().next().as_ref().map(type_ref);
        let (mut kinds, mut slots) = (Vec::new(), Vec::new());
        while let Some(name) = mapper.records.undefined() {
            let kind = file.parent_pool().get_message_by_name(&name);
            let kind = kind.expect("the name is that of a message");
            let (definition, own) = mapper.record(&kind);
            kinds.push(kind);
            mapper.records.define(definition);
            slots.push(own);
        }
        let mapping = mapper.records.finish(root);
        FileModel {
            mapping,
            messages,
            first,
            layouts: layouts(kinds),
            slots,
        }
    }

    /// Returns the layout of the message that a schema refers to.
    pub(crate) fn layout(&self, type_ref: &Schema) -> Option<&MessageLayout> {
        self.layouts.get(index_of(type_ref)?)
    }
}

struct Mapper {
    shape: MessageShape,
    has_micros: bool,
    records: RecordDefinitions<String>,
}

impl Mapper {
    fn record(&mut self, kind: &MessageDescriptor) -> (Schema, Vec<FieldSource>) {
        let (mut fields, mut slots) = (Vec::new(), Vec::new());
        let is_grouped = matches!(self.shape, MessageShape::Grouped | MessageShape::GroupedLiteral);
        for (at, one_of) in kind
            .oneofs()
            .enumerate()
            .filter(|(_, one_of)| is_grouped && !one_of.is_synthetic())
        {
            let schema = Schema::of_fields(one_of.fields().map(|field| self.field(&field)));
            let schema = schema.named(format!("io.confluent.connect.protobuf.Union.{}", one_of.name()));
            fields.push((
                format!("{}_{at}", one_of.name()),
                Arc::new(schema.optional(true).marked(mark::ONE_OF)),
            ));
            slots.push(FieldSource::OneOf(at));
        }
        for (at, field) in kind.fields().enumerate() {
            if !is_grouped
                || field
                    .containing_oneof()
                    .is_none_or(|one_of| one_of.is_synthetic())
            {
                fields.push(self.field(&field));
                slots.push(FieldSource::Field(at));
            }
        }
        (Schema::of_fields(fields).named(kind.full_name()), slots)
    }

    fn field(&mut self, field: &FieldDescriptor) -> (String, Arc<Schema>) {
        let schema = match field.kind() {
            Wire::Message(entry) if field.is_map() => {
                let keys = entry.map_entry_key_field();
                let keys = self.single(&keys.kind(), &keys);
                let values = self.single(&entry.map_entry_value_field().kind(), field);
                Schema::new(Kind::Map(Arc::new(keys), Arc::new(values)))
            }
            wire if field.is_list() => Schema::new(Kind::Array(Arc::new(self.single(&wire, field)))),
            wire => self.single(&wire, field),
        };
        (
            field.name().to_owned(),
            Arc::new(schema.optional(true).marked(mark::ABSENT)),
        )
    }

    fn single(&mut self, wire: &Wire, field: &FieldDescriptor) -> Schema {
        Schema::new(match wire {
            Wire::Message(kind) => return self.message(kind, field),
            Wire::Uint64 | Wire::Fixed64 => return Schema::new(Kind::Int64).marked(mark::UNSIGNED),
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
        })
    }

    fn message(&mut self, kind: &MessageDescriptor, field: &FieldDescriptor) -> Schema {
        let number = |name| parameter(field, name)?.parse::<i32>().ok();
        let micros = |meaning| {
            let time = Schema::new(Kind::Int64).with(mark::AVRO_TIME, meaning);
            time.with(mark::UNITS_PER_MS, "1000")
        };
        match (kind.full_name(), wrapper_field(kind)) {
            (name, _) if matches!(self.shape, MessageShape::Literal | MessageShape::GroupedLiteral) => {
                self.records.type_ref(name.to_owned())
            }
            (DATE, _) => Schema::logical(Kind::Int32, logical::DATE),
            (TIME, _) if self.has_micros => micros("time-micros"),
            (TIMESTAMP, _) if self.has_micros => micros("timestamp-micros"),
            (TIME, _) => Schema::logical(Kind::Int32, logical::TIME),
            (TIMESTAMP, _) => Schema::logical(Kind::Int64, logical::TIMESTAMP),
            (DECIMAL, _) => match (number("scale"), number("precision")) {
                // Confluent's converter takes the scale for 0, and fails on every value that has another.
                (None, None) => {
                    let fields = [("scale", Kind::Int32), ("value", Kind::Bytes)];
                    let fields = fields.map(|(name, kind)| (name.to_owned(), Arc::new(Schema::new(kind))));
                    Schema::of_fields(fields)
                        .named(logical::VARIABLE_DECIMAL)
                        .versioned(1)
                }
                (scale, Some(precision)) => {
                    Schema::decimal(scale.unwrap_or(0)).with(logical::PRECISION, precision.to_string())
                }
                (Some(scale), None) => Schema::decimal(scale),
            },
            (_, Some(inner)) => self.single(&inner.kind(), field),
            (name, None) => self.records.type_ref(name.to_owned()),
        }
    }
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
