//! `io.confluent.connect.protobuf.ProtobufConverter`: Protobuf, with its schemas in a schema registry.
//!
//! `write` converts Connect's schemas and values to Protobuf's, `read` converts them back. Both are pure.

mod read;
mod write;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use klamm_registry::Messages;
use prost::Message;
use prost_reflect::DynamicMessage;

use super::schemas::{Imports, Language, Schemas, framed};
use crate::ConnectError;
use crate::data::{Data, Schema, Value};
use crate::settings::{Setting, Settings, Type};

/// Its own settings.
pub const SETTINGS: &[Setting] = &[
    Setting::new(
        "optional.for.nullables",
        Type::Boolean,
        "true",
        "Whether fields that may be null are optional. If not, null is read back as zero or empty.",
    ),
    Setting::new(
        "wrapper.for.nullables",
        Type::Boolean,
        "false",
        "Wrapper types are read, but not written.",
    )
    .one_of(&["false"]),
    Setting::new(
        "flatten.unions",
        Type::Boolean,
        "true",
        "The members of a oneof are optional fields of their message.",
    )
    .one_of(&["true"]),
];

// The messages for Connect's logical types.
const DECIMAL: &str = "confluent.type.Decimal";
const DATE: &str = "google.type.Date";
const TIME: &str = "google.type.TimeOfDay";
const TIMESTAMP: &str = "google.protobuf.Timestamp";

/// Converts either keys or values.
#[derive(Debug)]
pub struct ProtobufConverter(Schemas<Protobuf>);

impl ProtobufConverter {
    /// A converter for keys or values.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an invalid address.
    pub fn new(settings: &Settings, is_key: bool) -> Result<ProtobufConverter, ConnectError> {
        let optionals = settings.flag("optional.for.nullables");
        Schemas::new(Protobuf { optionals }, settings, is_key).map(ProtobufConverter)
    }

    /// Encodes a key or value for a topic; `None` for a tombstone.
    ///
    /// # Errors
    /// [`ConnectError::Record`] if it has no form in Protobuf, or the registry refuses that; errors of the registry.
    pub async fn write(&self, topic: &str, data: &Data) -> Result<Option<Bytes>, ConnectError> {
        let schema = match (&data.schema, &data.value) {
            (_, Value::Null) => return Ok(None),
            (Some(schema), Value::Struct(_)) => schema,
            _ => {
                return Err(ConnectError::Record(
                    "Protobuf needs a struct with a schema".to_owned(),
                ));
            }
        };
        let pair = self.0.for_topic(topic, schema).await?;
        let value = pair
            .parsed
            .encode(schema, &data.value)
            .map_err(ConnectError::Record)?;
        Ok(Some(framed(pair.id, &value)))
    }

    /// Decodes a key or value.
    ///
    /// # Errors
    /// As [`ProtobufConverter::write`].
    pub async fn read(&self, bytes: Option<&Bytes>) -> Result<Data, ConnectError> {
        let Some(bytes) = bytes else {
            return Ok(Data::default());
        };
        let (pair, value) = self.0.of(bytes).await?;
        pair.parsed.decode(&value).map_err(ConnectError::Record)
    }
}

/// The language.
#[derive(Debug)]
struct Protobuf {
    optionals: bool,
}

impl Language for Protobuf {
    type Parsed = File;
    const NAME: &'static str = "PROTOBUF";
    const IMPORTS: bool = true;

    fn read(&self, text: &str, imports: &Imports) -> Result<(File, Schema), String> {
        // The file as a whole has no fields: each value names one of its messages.
        Ok((File::parse(text, imports)?, Schema::of_fields([])))
    }

    fn write(&self, schema: &Schema) -> Result<(File, String), String> {
        let text = write::file(schema, self.optionals)?;
        Ok((File::parse(&text, &Imports::new())?, text))
    }
}

/// A `.proto` file.
#[derive(Debug)]
struct File {
    messages: Messages,
    /// Connect's schemas for the messages that values have named.
    schemas: Mutex<BTreeMap<String, Arc<Schema>>>,
}

impl File {
    fn parse(text: &str, imports: &Imports) -> Result<File, String> {
        let imports: Vec<_> = imports.iter().map(|(name, text)| (&**name, &**text)).collect();
        Ok(File {
            messages: Messages::parse_with(text, &imports)?,
            schemas: Mutex::default(),
        })
    }

    fn encode(&self, schema: &Schema, value: &Value) -> Result<Vec<u8>, String> {
        let message = write::message(
            &self.messages.first().ok_or("the file has no message")?,
            schema,
            value,
        )?;
        // The index of the file's first message.
        let mut bytes = vec![0];
        message.encode(&mut bytes).map_err(|error| error.to_string())?;
        Ok(bytes)
    }

    fn decode(&self, mut bytes: &[u8]) -> Result<Data, String> {
        let kind = self.messages.kind(&mut bytes)?;
        let mut schemas = self.schemas.lock().unwrap_or_else(PoisonError::into_inner);
        if !schemas.contains_key(kind.full_name()) {
            schemas.insert(kind.full_name().to_owned(), Arc::new(read::schema(&kind)?));
        }
        let schema = Arc::clone(&schemas[kind.full_name()]);
        let message = DynamicMessage::decode(kind, bytes).map_err(|error| error.to_string())?;
        let value = read::message(&message, &schema)?;
        Ok(Data::new(schema, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::text_of;
    use crate::data::{Kind, logical};

    #[test]
    fn every_type_comes_back_as_it_was_written() {
        let text = || Arc::new(Schema::new(Kind::String));
        let inner = Schema::of_fields([("a".to_owned(), text())])
            .named("shop.Value")
            .optional(true);
        let fields = [
            (Schema::new(Kind::Int8), Value::Int(-8)),
            (Schema::new(Kind::Int64).optional(true), Value::Null),
            (Schema::new(Kind::Int64).optional(true), Value::Int(0)),
            (Schema::new(Kind::Float32), Value::Float(1.5)),
            (Schema::new(Kind::Boolean), Value::Boolean(false)),
            (Schema::decimal(2), Value::Bytes(vec![7, 207].into())),
            (Schema::logical(Kind::Int32, logical::DATE), Value::Int(-1)),
            (Schema::logical(Kind::Int32, logical::TIME), Value::Int(3_723_004)),
            (Schema::logical(Kind::Int64, logical::TIMESTAMP), Value::Int(-1)),
            (
                Schema::new(Kind::Array(text())),
                Value::Array(vec![Value::text("x")]),
            ),
            (
                Schema::new(Kind::Map(text(), text())),
                Value::Map(vec![(Value::text("k"), Value::text("v"))]),
            ),
            (inner.clone(), Value::Null),
            (inner, Value::Struct(vec![Value::text("y")])),
        ];
        let (schemas, values): (Vec<_>, Vec<_>) = fields.into_iter().unzip();
        let named = schemas
            .into_iter()
            .enumerate()
            .map(|(at, schema)| (format!("{at} f"), Arc::new(schema)));
        let (schema, value) = (
            Schema::of_fields(named).named("my-shop.Value"),
            Value::Struct(values),
        );
        let (file, _) = Protobuf { optionals: true }.write(&schema).unwrap();
        let read = file.decode(&file.encode(&schema, &value).unwrap()).unwrap();
        assert_eq!(read.value, value);
        for (written, read) in schema.fields().iter().zip(read.schema.unwrap().fields()) {
            assert_eq!(written.schema.kind.name(), read.schema.kind.name());
            assert_eq!(written.schema.parameters, read.schema.parameters);
        }
    }

    #[test]
    fn a_value_names_its_message_and_one_that_contains_itself_is_refused() {
        let imports = [(
            "mood.proto".to_owned(),
            "syntax = 'proto3'; enum Mood { BAD = 0; GOOD = 1; }".to_owned(),
        )];
        let text = "syntax = 'proto3'; import 'mood.proto'; import 'google/protobuf/wrappers.proto';
            message Tree { Tree left = 1; }
            message Visit { Mood mood = 1; oneof by { string name = 2; uint32 id = 3; } google.protobuf.BoolValue ok = 4; }";
        let file = File::parse(text, &imports.into()).unwrap();
        let visit = file.decode(&[2, 2, 0x08, 1, 0x18, 7, 0x22, 0]).unwrap();
        assert_eq!(
            text_of(&visit).unwrap(),
            r#"{"mood":"GOOD","name":null,"id":7,"ok":false}"#
        );
        assert!(file.decode(&[0]).unwrap_err().contains("Tree contains itself"));
        assert!(file.decode(&[2, 2, 0x12, 99]).is_err());
    }
}
