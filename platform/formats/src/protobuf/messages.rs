//! [`MessageCodec`]: encodes and decodes the messages of a `.proto` file. Each value begins with indexes that identify its message type:
//!
//! ```text
//! zigzag varint n     how many numbers follow; 0 means the single number 0
//! zigzag varint * n   index of the message's type in the file, then of a type nested in it, and so on
//! ...                 the message in Protobuf's own encoding
//! ```

use std::sync::{Arc, OnceLock};

use bytes::Buf;
use prost_reflect::{DescriptorPool, FileDescriptor, MessageDescriptor};
use prost_types::{DescriptorProto, UninterpretedOption};

use super::decode::decode;
use super::encode::encode;
use super::to_model::{FileModel, MessageShape};
use super::{NAME, Schema, custom_options};
use crate::data::{self, Value};
use crate::error::ValueError;
use crate::json::{self, Json};
use crate::mapping::SchemaMapping;

/// How deep types may be nested.
const DEPTH_MAX: u64 = 32;

const META: &str = "confluent/meta.proto";

pub(super) const NO_MESSAGE: &str = "the file has no message";

/// Decodes and encodes the values of a schema.
#[derive(Clone, Debug)]
pub struct MessageCodec {
    file: FileDescriptor,
    /// The message that is written, and that is the root of the mappings: the first one, unless another was chosen.
    chosen: Option<MessageDescriptor>,
    /// Whether times are microseconds, and not Connect's milliseconds.
    has_micros: bool,
    /// One for each shape, made when it is needed.
    models: Arc<[OnceLock<FileModel>; 4]>,
}

impl Schema {
    /// A decoder for the values of this schema.
    ///
    /// # Errors
    /// If its types are inconsistent.
    pub fn messages(&self) -> Result<MessageCodec, String> {
        // Custom options need no definition. Only Confluent's own, which has the scale of a decimal, changes a value.
        let mut bare = self.resolved.clone();
        custom_options::remove(&mut bare);
        bare.message_type.iter_mut().for_each(interpret_packed);
        let (mut own, mut imports) = (bare.clone(), self.imports.clone());
        let mut has_meta = false;
        for (message, written) in own.message_type.iter_mut().zip(&self.resolved.message_type) {
            has_meta |= restore_meta(message, written);
        }
        if has_meta && !own.dependency.iter().any(|import| import == META) {
            own.dependency.push(META.to_owned());
            let more = super::parse(&format!("import \"{META}\";"), &[])?.imports;
            imports.extend(
                more.into_iter()
                    .filter(|file| self.imports.iter().all(|known| known.name != file.name)),
            );
        }
        let file = |imports: Vec<_>, own| {
            let mut pool = DescriptorPool::new();
            pool.add_file_descriptor_protos(imports.into_iter().chain([own]))
                .map_err(|error| error.to_string())?;
            pool.get_file_by_name(NAME)
                .ok_or_else(|| "the file itself is missing".to_owned())
        };
        let file = file(imports, own).or_else(|_| file(self.imports.clone(), bare))?;
        let chosen = file.messages().next();
        Ok(MessageCodec {
            file,
            chosen,
            has_micros: false,
            models: Arc::default(),
        })
    }
}

/// Puts the option `confluent.field_meta` back; returns whether any field has it.
fn restore_meta(message: &mut DescriptorProto, written: &DescriptorProto) -> bool {
    let mut has_meta = false;
    for (field, written) in message.field.iter_mut().zip(&written.field) {
        for option in written
            .options
            .iter()
            .flat_map(|options| &options.uninterpreted_option)
        {
            if option
                .name
                .first()
                .is_some_and(|name| name.name_part.trim_start_matches('.') == "confluent.field_meta")
            {
                field
                    .options
                    .get_or_insert_default()
                    .uninterpreted_option
                    .push(option.clone());
                has_meta = true;
            }
        }
    }
    for (nested, written) in message.nested_type.iter_mut().zip(&written.nested_type) {
        has_meta |= restore_meta(nested, written);
    }
    has_meta
}

/// Sets `packed` from the uninterpreted options, because the descriptor pool decides on packing before it interprets
/// options.
fn interpret_packed(message: &mut DescriptorProto) {
    for options in message
        .field
        .iter_mut()
        .filter_map(|field| field.options.as_mut())
    {
        let is_it = |option: &mut UninterpretedOption| matches!(&option.name[..], [name] if name.name_part == "packed");
        if let Some(option) = options.uninterpreted_option.extract_if(.., is_it).last() {
            options.packed = Some(option.identifier_value() == "true");
        }
    }
    message.nested_type.iter_mut().for_each(interpret_packed);
}

impl MessageCodec {
    /// The messages of a file without references.
    ///
    /// # Errors
    /// The first error.
    pub fn parse(text: &str) -> Result<MessageCodec, String> {
        MessageCodec::parse_with(text, &[])
    }

    /// The messages of a file. `references` are the names and texts of the files that it imports.
    ///
    /// # Errors
    /// The first error.
    pub(crate) fn parse_with(text: &str, references: &[(&str, &str)]) -> Result<MessageCodec, String> {
        super::parse(text, references)?.messages()
    }

    /// The same messages, with a `Timestamp` or `TimeOfDay` in microseconds.
    pub(crate) fn in_microseconds(&self) -> MessageCodec {
        MessageCodec {
            has_micros: true,
            models: Arc::default(),
            ..self.clone()
        }
    }

    /// A value as JSON, with the schema's names.
    ///
    /// # Errors
    /// If the bytes do not fit the schema.
    pub fn json(&self, mut value: &[u8]) -> Result<String, String> {
        let kind = self.kind(&mut value)?;
        self.show(kind, value)
    }

    /// Like [`MessageCodec::json`], for a value of the file's first message that has no leading indexes.
    ///
    /// # Errors
    /// Fails if the bytes do not fit the schema.
    #[cfg(test)]
    pub(crate) fn first_json(&self, value: &[u8]) -> Result<String, String> {
        self.show(self.first().ok_or(NO_MESSAGE)?, value)
    }

    fn show(&self, kind: MessageDescriptor, bytes: &[u8]) -> Result<String, String> {
        let (schema, value) = self.decode(MessageShape::Literal, kind, bytes)?;
        Ok(json::show(
            self.mapping(MessageShape::Literal),
            schema,
            &value,
            bytes.len(),
        )?)
    }

    /// The file's first message in JSON Schema; `None` if it contains itself, or is too large.
    pub fn json_schema(&self) -> Option<Json> {
        let mapping = self.mapping(MessageShape::Flat);
        crate::json_schema::from_model(&mapping.tree(mapping.root()).ok()?, true).ok()
    }

    /// The file in the model, with its first or the chosen message as the root.
    pub fn mapping(&self, shape: MessageShape) -> &SchemaMapping {
        &self.model(shape).mapping
    }

    /// The schema of the file's message with this full name, in [`MessageCodec::mapping`].
    pub fn schema(&self, shape: MessageShape, name: &str) -> Option<&data::Schema> {
        self.model(shape).messages.get(name)
    }

    fn model(&self, shape: MessageShape) -> &FileModel {
        self.models[shape as usize]
            .get_or_init(|| FileModel::new(&self.file, self.chosen.as_ref(), shape, self.has_micros))
    }

    /// Decodes a message of this file, without indexes in front. Returns its schema in the mapping too.
    ///
    /// # Errors
    /// If the bytes do not fit the schema.
    pub fn decode(
        &self,
        shape: MessageShape,
        kind: MessageDescriptor,
        bytes: &[u8],
    ) -> Result<(&data::Schema, Value), ValueError> {
        let model = self.model(shape);
        let schema = model
            .messages
            .get(kind.full_name())
            .ok_or("the schema has no such type")?;
        Ok((schema, decode(model, schema, bytes)?))
    }

    /// Like [`MessageCodec::decode`], for a value whose leading indexes identify its message.
    ///
    /// # Errors
    /// Fails if the file has no such type, or if the bytes do not fit it.
    pub fn decode_named(
        &self,
        shape: MessageShape,
        mut value: &[u8],
    ) -> Result<(&data::Schema, Value), ValueError> {
        let model = self.model(shape);
        if let ([0, bytes @ ..], Some(first)) = (value, &model.first) {
            return Ok((first, decode(model, first, bytes)?));
        }
        let kind = self.kind(&mut value)?;
        self.decode(shape, kind, value)
    }

    /// Appends a value of the first or the chosen message, with its indexes in front.
    ///
    /// # Errors
    /// Names the value that does not fit the schema.
    pub fn encode(&self, shape: MessageShape, value: &Value, out: &mut Vec<u8>) -> Result<(), ValueError> {
        let model = self.model(shape);
        let kind = self.chosen.as_ref().ok_or(NO_MESSAGE)?;
        let start = out.len();
        // A path has the number of a field of the descriptor before each index.
        match kind.path() {
            [_, 0] => out.push(0),
            path => {
                let indexes = path
                    .iter()
                    .skip(1)
                    .step_by(2)
                    .map(|index| index.unsigned_abs().into());
                for number in std::iter::once(path.len() as u64 / 2).chain(indexes) {
                    prost::encoding::encode_varint(number * 2, out);
                }
            }
        }
        encode(model, value, out).inspect_err(|_| out.truncate(start))
    }

    /// Returns a codec that writes the message with this name, given with or without the package. Returns `None` if the
    /// file has no such message.
    pub fn choose(&self, name: &str) -> Option<MessageCodec> {
        let find = |name: &str| {
            self.file
                .parent_pool()
                .get_message_by_name(name)
                .filter(|kind| kind.parent_file() == self.file)
        };
        let chosen = find(name).or_else(|| find(&format!("{}.{name}", self.file.package_name())))?;
        Some(MessageCodec {
            has_micros: self.has_micros,
            file: self.file.clone(),
            chosen: Some(chosen),
            models: Arc::default(),
        })
    }

    /// The file's first message.
    pub fn first(&self) -> Option<MessageDescriptor> {
        self.file.messages().next()
    }

    /// Takes the indexes from the beginning of a value, and returns the type that they name.
    ///
    /// # Errors
    /// If the file has no such type.
    pub fn kind(&self, value: &mut &[u8]) -> Result<MessageDescriptor, String> {
        let unknown = || "the schema has no such type".to_owned();
        let depth = read_index(value)?;
        if depth > DEPTH_MAX {
            return Err(unknown());
        }
        let first = if depth == 0 { 0 } else { read_index(value)? };
        let position = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let mut kind = self.file.messages().nth(position(first)).ok_or_else(unknown)?;
        for _ in 1..depth {
            let next = kind.child_messages().nth(position(read_index(value)?));
            kind = next.ok_or_else(unknown)?;
        }
        Ok(kind)
    }
}

/// Reads a zigzag varint, which must not be negative.
fn read_index(value: &mut &[u8]) -> Result<u64, String> {
    let mut found = 0;
    for shift in (0..63).step_by(7) {
        if !value.has_remaining() {
            break;
        }
        let byte = value.get_u8();
        found |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return match found & 1 {
                0 => Ok(found >> 1),
                _ => Err("a number is negative".to_owned()),
            };
        }
    }
    Err("a number does not end".to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::parse;

    const FILE: &str = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; enum E { X = 0; Y = 1; }
        message A { message B { repeated int64 n = 1; } }
        message C { string name = 1; A.B b = 2; google.protobuf.Timestamp at = 3; optional int32 o = 4; map<int32, E> m = 5; }"#;

    #[test]
    fn a_value_is_of_the_type_that_it_names() {
        let messages = parse(FILE, &[]).unwrap().messages().unwrap();
        assert_eq!(messages.json(&[4, 0, 0, 0x0a, 1, 7]).unwrap(), r#"{"n":[7]}"#);
        let c = [2, 2, 0x0a, 1, b'x', 0x1a, 2, 8, 1, 0x2a, 4, 8, 9, 16, 1];
        let json = r#"{"name":"x","at":{"seconds":1,"nanos":0},"m":{"9":"Y"}}"#;
        assert_eq!(messages.json(&c).unwrap(), json);
        assert_eq!(messages.json(&[0]).unwrap(), "{}");
        for wrong in [&[][..], &[4, 0, 2], &[2, 99], &[3], &[0, 0x0a, 9], &[0xff; 30]] {
            assert!(messages.json(wrong).is_err(), "{wrong:?}");
        }
    }
}
