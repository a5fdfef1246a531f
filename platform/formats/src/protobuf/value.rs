//! [`Messages`]: the messages of a file, whose values name them by their indexes.
//!
//! ```text
//! zigzag varint n     how many numbers follow; 0 means the single number 0
//! zigzag varint * n   index of the message's type in the file, then of a type nested in it, and so on
//! ...                 the message in Protobuf's own encoding
//! ```

use std::sync::{Arc, OnceLock};

use bytes::Buf;
use prost_reflect::prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, FileDescriptor, MessageDescriptor};
use prost_types::{DescriptorProto, UninterpretedOption};

use super::to_model::{Model, Shape};
use super::{NAME, Schema, values};
use crate::data::{self, Value};
use crate::fault::Fault;
use crate::json::{self, Json};
use crate::mapping::Mapping;

/// How deep types may be nested.
const DEPTH_MAX: u64 = 32;

const NO_MESSAGE: &str = "the file has no message";

/// Decodes and encodes the values of a schema.
#[derive(Clone, Debug)]
pub struct Messages {
    file: FileDescriptor,
    /// One for each shape, made when it is needed.
    models: Arc<[OnceLock<Model>; 3]>,
}

impl Schema {
    /// A decoder for the values of this schema.
    ///
    /// # Errors
    /// If its types are inconsistent.
    pub fn messages(&self) -> Result<Messages, String> {
        let mut pool = DescriptorPool::new();
        let mut own = self.resolved.clone();
        own.message_type.iter_mut().for_each(interpret_packed);
        let files = self.imports.iter().cloned().chain([own]);
        pool.add_file_descriptor_protos(files)
            .map_err(|error| error.to_string())?;
        pool.get_file_by_name(NAME)
            .map(|file| Messages {
                file,
                models: Arc::default(),
            })
            .ok_or_else(|| "the file itself is missing".to_owned())
    }
}

/// The pool decides how an array is written before it interprets options.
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

impl Messages {
    /// The messages of a file without references.
    ///
    /// # Errors
    /// The first error.
    pub fn parse(text: &str) -> Result<Messages, String> {
        Messages::parse_with(text, &[])
    }

    /// The messages of a file. `references` are the names and texts of the files that it imports.
    ///
    /// # Errors
    /// The first error.
    pub fn parse_with(text: &str, references: &[(&str, &str)]) -> Result<Messages, String> {
        super::parse(text, references)?.messages()
    }

    /// A value as JSON, with the schema's names.
    ///
    /// # Errors
    /// If the bytes do not fit the schema.
    pub fn json(&self, mut value: &[u8]) -> Result<String, String> {
        let kind = self.kind(&mut value)?;
        self.show(kind, value)
    }

    /// The same for a value of the file's first message that does not name its type.
    ///
    /// # Errors
    /// As for [`Messages::json`].
    pub fn first_json(&self, value: &[u8]) -> Result<String, String> {
        self.show(self.first().ok_or(NO_MESSAGE)?, value)
    }

    fn show(&self, kind: MessageDescriptor, bytes: &[u8]) -> Result<String, String> {
        let (schema, value) = self.decode(Shape::Literal, kind, bytes)?;
        Ok(json::show(
            self.mapping(Shape::Literal),
            schema,
            &value,
            bytes.len(),
        )?)
    }

    /// The file's first message in JSON Schema; `None` if it contains itself, or is too large.
    pub fn json_schema(&self) -> Option<Json> {
        let mapping = self.mapping(Shape::Flat);
        crate::json_schema::from_model(&mapping.tree(mapping.root()).ok()?, true).ok()
    }

    /// The file in the model, with its first message as the root.
    pub fn mapping(&self, shape: Shape) -> &Mapping {
        &self.model(shape).mapping
    }

    fn model(&self, shape: Shape) -> &Model {
        self.models[shape as usize].get_or_init(|| Model::of(&self.file, shape))
    }

    /// Decodes a message of this file, without indexes in front. Returns its schema in the mapping too.
    ///
    /// # Errors
    /// If the bytes do not fit the schema.
    pub fn decode(
        &self,
        shape: Shape,
        kind: MessageDescriptor,
        bytes: &[u8],
    ) -> Result<(&data::Schema, Value), Fault> {
        let model = self.model(shape);
        let schema = model
            .messages
            .get(kind.full_name())
            .ok_or("the schema has no such type")?;
        let message = DynamicMessage::decode(kind, bytes).map_err(|error| error.to_string())?;
        Ok((schema, values::read(model, schema, &message, bytes.len())?))
    }

    /// Appends a value of the file's first message, with its index in front.
    ///
    /// # Errors
    /// Names the value that does not fit the schema.
    pub fn encode(&self, shape: Shape, value: &Value, out: &mut Vec<u8>) -> Result<(), Fault> {
        let model = self.model(shape);
        let message = values::message(
            model,
            &self.first().ok_or(NO_MESSAGE)?,
            model.mapping.root(),
            value,
        )?;
        out.push(0);
        message.encode(out).map_err(|error| error.to_string().into())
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
        let depth = number(value)?;
        if depth > DEPTH_MAX {
            return Err(unknown());
        }
        let first = if depth == 0 { 0 } else { number(value)? };
        let place = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let mut kind = self.file.messages().nth(place(first)).ok_or_else(unknown)?;
        for _ in 1..depth {
            let next = kind.child_messages().nth(place(number(value)?));
            kind = next.ok_or_else(unknown)?;
        }
        Ok(kind)
    }
}

/// A number, which must not be negative.
fn number(value: &mut &[u8]) -> Result<u64, String> {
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
