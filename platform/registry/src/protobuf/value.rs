//! [`Messages`]: decodes values of a schema to JSON.
//!
//! ```text
//! zigzag varint n     how many numbers follow; 0 means the single number 0
//! zigzag varint * n   index of the message's type in the file, then of a type nested in it, and so on
//! ...                 the message in Protobuf's own encoding
//! ```

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Buf;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FileDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage, Value,
};

use super::{NAME, Schema};

/// How deep types may be nested.
const DEPTH_MAX: u64 = 32;

/// Decodes values that clients wrote with a schema.
#[derive(Clone, Debug)]
pub struct Messages(FileDescriptor);

impl Schema {
    /// A decoder for the values of this schema.
    ///
    /// # Errors
    /// If its types are inconsistent.
    pub fn messages(&self) -> Result<Messages, String> {
        let mut pool = DescriptorPool::new();
        let files = self.imports.iter().chain([&self.resolved]).cloned();
        pool.add_file_descriptor_protos(files)
            .map_err(|error| error.to_string())?;
        pool.get_file_by_name(NAME)
            .map(Messages)
            .ok_or_else(|| "the file itself is missing".to_owned())
    }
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
        json(kind, value)
    }

    /// The same for a value of the file's first message that does not name its type.
    ///
    /// # Errors
    /// As for [`Messages::json`].
    pub fn first_json(&self, value: &[u8]) -> Result<String, String> {
        json(self.first().ok_or("the file has no message")?, value)
    }

    /// The file's first message.
    pub fn first(&self) -> Option<MessageDescriptor> {
        self.0.messages().next()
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
        let mut kind = self.0.messages().nth(place(first)).ok_or_else(unknown)?;
        for _ in 1..depth {
            let next = kind.child_messages().nth(place(number(value)?));
            kind = next.ok_or_else(unknown)?;
        }
        Ok(kind)
    }
}

fn json(kind: MessageDescriptor, value: &[u8]) -> Result<String, String> {
    let message = DynamicMessage::decode(kind, value).map_err(|error| error.to_string())?;
    let mut json = String::new();
    put_message(&message, &mut json);
    Ok(json)
}

fn put_message(message: &DynamicMessage, out: &mut String) {
    let kind = message.descriptor();
    // A field without presence is the same whether it was written or not.
    let fields = kind
        .fields()
        .filter(|field| !field.supports_presence() || message.has_field(field));
    put_list('{', '}', fields, out, |field, out| {
        put_text(field.name(), out);
        out.push(':');
        let value = message.get_field(&field);
        match &*value {
            Value::List(values) => {
                put_list('[', ']', values, out, |value, out| put(&field.kind(), value, out))
            }
            Value::Map(entries) => {
                let entries: BTreeMap<String, &Value> = entries
                    .iter()
                    .map(|(key, value)| (key_text(key), value))
                    .collect();
                let entry = field.kind();
                let kind = entry
                    .as_message()
                    .map(|entry| entry.map_entry_value_field().kind());
                put_list('{', '}', entries, out, |(key, value), out| {
                    put_text(&key, out);
                    out.push(':');
                    put(kind.as_ref().unwrap_or(&entry), value, out);
                });
            }
            value => put(&field.kind(), value, out),
        }
    });
}

/// A value other than a list or map.
fn put(kind: &Kind, value: &Value, out: &mut String) {
    match (kind, value) {
        (Kind::Enum(names), Value::EnumNumber(number)) => match names.get_value(*number) {
            Some(value) => put_text(value.name(), out),
            None => out.push_str(&number.to_string()),
        },
        (_, Value::Message(message)) => put_message(message, out),
        (_, Value::String(text)) => put_text(text, out),
        (_, Value::Bytes(bytes)) => put_text(&STANDARD.encode(bytes), out),
        (_, Value::Bool(value)) => out.push_str(&value.to_string()),
        (_, Value::I32(number)) => out.push_str(&number.to_string()),
        (_, Value::I64(number)) => out.push_str(&number.to_string()),
        (_, Value::U32(number)) => out.push_str(&number.to_string()),
        (_, Value::U64(number)) => out.push_str(&number.to_string()),
        (_, Value::F32(number)) if number.is_finite() => out.push_str(&number.to_string()),
        (_, Value::F64(number)) if number.is_finite() => out.push_str(&number.to_string()),
        // JSON cannot express infinity.
        (_, Value::F32(number)) => put_text(&number.to_string(), out),
        (_, Value::F64(number)) => put_text(&number.to_string(), out),
        _ => out.push_str("null"),
    }
}

fn put_text(text: &str, out: &mut String) {
    out.push_str(&serde_json::Value::from(text).to_string());
}

fn put_list<T>(
    open: char,
    close: char,
    all: impl IntoIterator<Item = T>,
    out: &mut String,
    each: impl Fn(T, &mut String),
) {
    out.push(open);
    for (at, one) in all.into_iter().enumerate() {
        if at > 0 {
            out.push(',');
        }
        each(one, out);
    }
    out.push(close);
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key.clone(),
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
