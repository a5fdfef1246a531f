//! Converters between the bytes in a topic and values, by the Java class names in settings.

mod apicurio;
mod apicurio_api;
mod classes;
mod cloud_events;
pub mod json;
mod registry;
mod registry_converter;

use bytes::Bytes;
use klamm_formats::{SchemaType, frame};
use serde_json::value::RawValue;

use self::apicurio::Headers;
pub use self::classes::review;
use self::cloud_events::CloudEvents;
use self::json::{JSON, JsonConverter, envelope, json_converter};
use self::registry_converter::RegistryConverter;
use crate::ConnectError;
use crate::data::{Data, Kind, Schema, Value, nearest_double};
use crate::invalid_text::{replaced, without_lone_surrogates};
use crate::names::is_class;
use crate::settings::{RawConfig, Settings, below};

/// Encodes and decodes values.
#[derive(Debug)]
pub(crate) enum Converter {
    /// `org.apache.kafka.connect.json.JsonConverter`.
    Json(JsonConverter),
    /// `io.confluent.connect.avro.AvroConverter`.
    Avro(Box<RegistryConverter>),
    /// `io.confluent.connect.json.JsonSchemaConverter`.
    JsonSchema(Box<RegistryConverter>),
    /// `io.confluent.connect.protobuf.ProtobufConverter`.
    Protobuf(Box<RegistryConverter>),
    /// `org.apache.kafka.connect.storage.StringConverter`.
    Text,
    /// `org.apache.kafka.connect.converters.ByteArrayConverter`.
    Bytes,
    /// `org.apache.kafka.connect.converters.LongConverter` and similar classes: a big-endian number.
    Number(Kind),
}

impl Converter {
    /// The converter that `key.converter` or `value.converter` names; without one, JSON with schemas.
    ///
    /// # Errors
    /// [`ConnectError::Config`].
    pub(crate) fn of(raw_config: &RawConfig, role: &str) -> Result<Converter, ConnectError> {
        let class = raw_config.get(role).map_or("JsonConverter", |class| class.trim());
        let options = below(raw_config, &format!("{role}."));
        let registered = |language, tables| {
            let options = registry::settings(tables, options.clone())?;
            RegistryConverter::new(language, &options, role.starts_with("key.")).map(Box::new)
        };
        Ok(match class.rsplit('.').next().unwrap_or(class) {
            "JsonConverter" => {
                let options = Settings::check(&[JSON], &options)?;
                Converter::Json(json_converter(&options, options.flag("schemas.enable")))
            }
            "AvroConverter" => Converter::Avro(registered(
                SchemaType::Avro,
                &[registry::SETTINGS, registry_converter::AVRO],
            )?),
            "JsonSchemaConverter" => Converter::JsonSchema(registered(
                SchemaType::Json,
                &[registry::SETTINGS, registry_converter::JSON_SCHEMA],
            )?),
            "ProtobufConverter" => Converter::Protobuf(registered(
                SchemaType::Protobuf,
                &[registry::SETTINGS, registry_converter::PROTOBUF],
            )?),
            "StringConverter" => Converter::Text,
            "ByteArrayConverter" => Converter::Bytes,
            "ShortConverter" => Converter::Number(Kind::Int16),
            "IntegerConverter" => Converter::Number(Kind::Int32),
            "LongConverter" => Converter::Number(Kind::Int64),
            "FloatConverter" => Converter::Number(Kind::Float32),
            "DoubleConverter" => Converter::Number(Kind::Float64),
            _ => {
                return Err(ConnectError::Config(format!(
                    "Invalid value {class} for configuration {role}: there are JsonConverter, AvroConverter, \
                     JsonSchemaConverter, ProtobufConverter, StringConverter, ByteArrayConverter and those of numbers"
                )));
            }
        })
    }

    /// Encodes a key or value for a topic.
    ///
    /// # Errors
    /// [`ConnectError::Record`], or an error of the schema registry.
    pub(crate) async fn write(&self, topic: &str, data: &Data) -> Result<Option<Bytes>, ConnectError> {
        let wrong = |expected: &str| {
            let what = data.value.kind();
            ConnectError::Record(format!(
                "the converter takes {expected} alone, and this is {what}"
            ))
        };
        match (self, &data.value) {
            (Converter::Json(json), _) => json.write(data).map_err(ConnectError::Record),
            (Converter::Avro(own) | Converter::JsonSchema(own) | Converter::Protobuf(own), _) => {
                own.write(topic, data).await
            }
            (_, Value::Null) => Ok(None),
            (Converter::Text, Value::String(text)) => Ok(Some(text.bytes().clone())),
            (Converter::Text, _) => text_of(data).map(|text| Some(text.into())),
            (Converter::Bytes, Value::Bytes(bytes)) => Ok(Some(bytes.clone())),
            (Converter::Bytes, _) => Err(wrong("bytes")),
            (Converter::Number(kind), value) => {
                number(kind, value).map(Some).ok_or_else(|| wrong(kind.name()))
            }
        }
    }

    /// Decodes a key or value.
    ///
    /// # Errors
    /// As [`Converter::write`].
    pub(crate) async fn read(&self, bytes: Option<&Bytes>) -> Result<Data, ConnectError> {
        let of = |kind, value| Ok(Data::new(Schema::new(kind).optional(true).into(), value));
        match (self, bytes) {
            (Converter::Json(json), bytes) => json
                .read(bytes.map(|bytes| &bytes[..]))
                .map_err(ConnectError::Record),
            (Converter::Avro(own) | Converter::JsonSchema(own) | Converter::Protobuf(own), bytes) => {
                own.read(bytes).await
            }
            (Converter::Text, None) => of(Kind::String, Value::Null),
            (Converter::Text, Some(bytes)) => match Value::from_utf8(bytes.clone()) {
                Some(text) => of(Kind::String, text),
                None => Err(ConnectError::Record("the bytes are no text in UTF-8".to_owned())),
            },
            (Converter::Bytes, bytes) => of(Kind::Bytes, bytes.cloned().map_or(Value::Null, Value::Bytes)),
            (Converter::Number(kind), None) => of(kind.clone(), Value::Null),
            (Converter::Number(kind), Some(bytes)) => match parsed(kind, bytes) {
                Some(value) => of(kind.clone(), value),
                None => Err(ConnectError::Record(format!(
                    "{} bytes are no {}",
                    bytes.len(),
                    kind.name()
                ))),
            },
        }
    }
}

/// A task's converter: a plain [`Converter`], or a class that wraps another one or writes headers.
#[derive(Debug)]
pub(crate) enum Codec {
    Converter(Converter),
    CloudEvents(CloudEvents),
    /// Bytes as they are, and all else by a delegate.
    Binary(Converter),
    /// JSON whose schema is in the setting `schema.content`, and not in the records that are read (KIP-1054).
    Described(Converter, String),
    ApicurioAvro(Box<apicurio::AvroConverter>),
    ApicurioJson(Box<apicurio::ExtJsonConverter>),
}

impl Codec {
    pub(crate) fn from_config(raw_config: &RawConfig, role: &str) -> Result<Codec, ConnectError> {
        let class = raw_config.get(role).map_or("", |class| class.trim());
        if classes::is_binary(class) {
            let role = format!("{role}.{}", classes::DELEGATE);
            let delegate = raw_config.get(&role).filter(|class| !class.trim().is_empty());
            return delegate
                .map_or(Ok(Converter::Bytes), |_| Converter::of(raw_config, &role))
                .map(Codec::Binary);
        }
        let options = below(raw_config, &format!("{role}."));
        let part = if role.starts_with("key.") { "key" } else { "value" };
        // Stored connectors may have Confluent's settings under Apicurio's class, and have written Confluent's bytes.
        if class == apicurio::AVRO && !classes::has_only_confluents_url(&options) {
            Ok(Codec::ApicurioAvro(
                apicurio::AvroConverter::from_config(&options, part)?.into(),
            ))
        } else if is_class(class, apicurio::JSON) {
            Ok(Codec::ApicurioJson(
                apicurio::ExtJsonConverter::from_config(&options, part)?.into(),
            ))
        } else if is_class(class, classes::CLOUD_EVENTS) {
            CloudEvents::from_config(&options).map(Codec::CloudEvents)
        } else {
            Codec::described(Converter::of(raw_config, role)?, &options)
        }
    }

    fn described(converter: Converter, options: &RawConfig) -> Result<Codec, ConnectError> {
        let has_schemas = options
            .get("schemas.enable")
            .is_none_or(|flag| flag.trim().eq_ignore_ascii_case("true"));
        let schema = options
            .get("schema.content")
            .filter(|schema| has_schemas && !schema.trim().is_empty());
        let (Converter::Json(json), Some(schema)) = (&converter, schema) else {
            return Ok(Codec::Converter(converter));
        };
        let invalid = |reason: String| ConnectError::Config(format!("schema.content: {reason}"));
        let parsed = serde_json::from_str(schema).map_err(|error| invalid(error.to_string()))?;
        // Making the schema optional lets the converter check it without a record.
        let mut lenient = serde_json::Value::Object(parsed);
        lenient["optional"] = true.into();
        json.read(Some(&envelope(&lenient.to_string(), b"null")))
            .map_err(invalid)?;
        Ok(Codec::Described(converter, schema.clone()))
    }

    /// As [`Converter::write`]. A converter may add headers that name the schema.
    pub(crate) async fn write(
        &self,
        topic: &str,
        data: &Data,
        headers: &mut Headers,
    ) -> Result<Option<Bytes>, ConnectError> {
        match self {
            Codec::Converter(converter) | Codec::Described(converter, _) => {
                converter.write(topic, data).await
            }
            Codec::Binary(delegate) => {
                let is_bytes = match &data.schema {
                    Some(schema) => schema.kind == Kind::Bytes && schema.scale().is_none(),
                    None => matches!(data.value, Value::Bytes(_) | Value::Null),
                };
                let converter = if is_bytes { &Converter::Bytes } else { delegate };
                converter.write(topic, data).await
            }
            Codec::CloudEvents(events) => events.write(topic, data).await,
            Codec::ApicurioAvro(converter) => Box::pin(converter.write(topic, data, headers)).await,
            Codec::ApicurioJson(converter) => Box::pin(converter.write(topic, data)).await,
        }
    }

    /// As [`Converter::read`], for a record whose headers may name the schema. `name` is that of Confluent's header.
    pub(crate) async fn read(
        &self,
        bytes: Option<&Bytes>,
        headers: &Headers,
        name: &str,
    ) -> Result<Data, ConnectError> {
        let header = frame::header(headers, name);
        match (self, bytes) {
            (
                Codec::Converter(
                    Converter::Avro(own) | Converter::JsonSchema(own) | Converter::Protobuf(own),
                ),
                _,
            ) => own.read_with(bytes, header).await,
            (Codec::Converter(converter), _) => converter.read(bytes).await,
            (Codec::Described(converter, schema), _) => {
                converter
                    .read(bytes.map(|payload| envelope(schema, payload)).as_ref())
                    .await
            }
            (Codec::Binary(_), _) => Converter::Bytes.read(bytes).await,
            (Codec::CloudEvents(events), Some(bytes)) => events.read(bytes, header).await,
            (Codec::ApicurioAvro(converter), Some(bytes)) => Box::pin(converter.read(bytes, headers)).await,
            (Codec::ApicurioJson(converter), Some(bytes)) => Box::pin(converter.read(bytes)).await,
            (Codec::CloudEvents(_) | Codec::ApicurioAvro(_) | Codec::ApicurioJson(_), None) => {
                Ok(Data::default())
            }
        }
    }

    /// Gives the invalid text in bytes that could not be read replacement characters; `None` if they have none.
    pub(crate) fn repair_text(&self, bytes: &[u8], is_key: bool) -> Option<Bytes> {
        match self {
            Codec::Converter(Converter::Text) => Some(replaced(bytes, is_key).into()),
            Codec::Converter(Converter::Json(_) | Converter::JsonSchema(_))
            | Codec::Described(..)
            | Codec::ApicurioJson(_) => without_lone_surrogates(bytes, is_key).map(Bytes::from),
            // An event in Avro begins with a zero.
            Codec::CloudEvents(_) if bytes.first() != Some(&0) => {
                without_lone_surrogates(bytes, is_key).map(Bytes::from)
            }
            _ => None,
        }
    }

    /// Completes the error about bytes that could not be read with the settings that can read them. `part` is `key` or
    /// `value`.
    pub(crate) fn advise(&self, part: &str, bytes: &[u8], problem: &str) -> String {
        // The library's advice does not know which converter has failed.
        let problem = problem
            .split(". Set schemas.enable=false")
            .next()
            .unwrap_or(problem);
        let text = std::str::from_utf8(bytes)
            .ok()
            .filter(|text| !text.starts_with('\0'));
        let json = text.map(|text| serde_json::from_str::<&RawValue>(text.trim_start_matches('\u{feff}')));
        let for_text =
            format!("For plain text, set {part}.converter=org.apache.kafka.connect.storage.StringConverter");
        let for_json = format!(
            "For JSON without schemas, set {part}.converter=org.apache.kafka.connect.json.JsonConverter and \
             {part}.converter.schemas.enable=false"
        );
        let is_json = matches!(self, Codec::Converter(Converter::Json(_)));
        let needs_schema = match self {
            Codec::Converter(Converter::Json(converter)) => converter.lacks_envelope(bytes),
            Codec::Converter(Converter::Avro(_) | Converter::JsonSchema(_) | Converter::Protobuf(_)) => true,
            _ => return problem.to_owned(),
        };
        match json {
            None if is_json && bytes.first() == Some(&0) => format!(
                "{problem}. It begins like a record with a registry's schema id; set {part}.converter to AvroConverter, \
                 ProtobufConverter or JsonSchemaConverter"
            ),
            Some(Err(_)) => format!("{problem}. {for_text}"),
            Some(Ok(json)) if needs_schema && json.get().starts_with(['{', '[', '"']) => {
                format!("{problem}. {for_json}")
            }
            Some(Ok(_)) if needs_schema => format!("{problem}. {for_text}. {for_json}"),
            _ => problem.to_owned(),
        }
    }
}

/// The text of a value, for people and for systems that store only text: strings unchanged, everything else as JSON.
///
/// # Errors
/// [`ConnectError::Record`] if the value does not fit its schema.
pub(crate) fn text_of(data: &Data) -> Result<String, ConnectError> {
    match &data.value {
        Value::String(text) => Ok(text.to_string()),
        _ => {
            let json = JsonConverter::new(false).with(true, true);
            let bytes = json
                .write(data)
                .map_err(ConnectError::Record)?
                .unwrap_or_default();
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        }
    }
}

#[allow(
    clippy::cast_possible_truncation,
    reason = "the converter of that name has no more digits"
)]
fn number(kind: &Kind, value: &Value) -> Option<Bytes> {
    let bytes = match (kind, value) {
        (Kind::Int16, Value::Int(value)) => i16::try_from(*value).ok()?.to_be_bytes().to_vec(),
        (Kind::Int32, Value::Int(value)) => i32::try_from(*value).ok()?.to_be_bytes().to_vec(),
        (Kind::Int64, Value::Int(value)) => value.to_be_bytes().to_vec(),
        (Kind::Float32, Value::Float(value)) => (*value as f32).to_be_bytes().to_vec(),
        (Kind::Float64, Value::Float(value)) => value.to_be_bytes().to_vec(),
        (Kind::Float32 | Kind::Float64, Value::BigNumber(_)) => {
            return number(kind, &Value::Float(nearest_double(value)?));
        }
        _ => return None,
    };
    Some(bytes.into())
}

fn parsed(kind: &Kind, bytes: &[u8]) -> Option<Value> {
    Some(match kind {
        Kind::Int16 => Value::Int(i16::from_be_bytes(bytes.try_into().ok()?).into()),
        Kind::Int32 => Value::Int(i32::from_be_bytes(bytes.try_into().ok()?).into()),
        Kind::Int64 => Value::Int(i64::from_be_bytes(bytes.try_into().ok()?)),
        Kind::Float32 => Value::Float(f32::from_be_bytes(bytes.try_into().ok()?).into()),
        Kind::Float64 => Value::Float(f64::from_be_bytes(bytes.try_into().ok()?)),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn json_is_read_with_the_schema_of_the_settings() {
        let codec = |schema: &str| {
            let raw_config = [
                ("value.converter", "JsonConverter"),
                ("value.converter.schema.content", schema),
            ];
            Codec::from_config(
                &raw_config
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .into(),
                "value.converter",
            )
        };
        assert!(codec(r#"{"type": "none"}"#).is_err() && codec("[]").is_err());
        let codec = codec(r#"{"type": "int8"}"#).unwrap();
        let seven = Data::new(Schema::new(Kind::Int8).into(), Value::Int(7));
        assert_eq!(
            codec.read(Some(&"7".into()), &Vec::new(), "").await.unwrap(),
            seven
        );
        assert_eq!(codec.read(None, &Vec::new(), "").await.unwrap(), Data::default());
        for bad in ["true", r#"7, "schema": null"#] {
            assert!(
                codec.read(Some(&bad.into()), &Vec::new(), "").await.is_err(),
                "{bad}"
            );
        }
    }

    #[tokio::test]
    async fn debeziums_binary_converter_delegates_all_but_bytes() {
        let mut raw_config = RawConfig::from([("value.converter".to_owned(), classes::BINARY[0].to_owned())]);
        let (bytes, text) = (Data::bare(Value::Bytes("b".into())), Data::bare(Value::text("t")));
        assert!(
            Codec::from_config(&raw_config, "value.converter")
                .unwrap()
                .write("t", &text, &mut Vec::new())
                .await
                .is_err()
        );
        for (name, value) in [("", "JsonConverter"), (".schemas.enable", "false")] {
            raw_config.insert(
                format!("value.converter.delegate.converter.type{name}"),
                value.to_owned(),
            );
        }
        let codec = Codec::from_config(&raw_config, "value.converter").unwrap();
        assert_eq!(
            codec.write("t", &bytes, &mut Vec::new()).await.unwrap().unwrap(),
            "b"
        );
        assert_eq!(
            codec.write("t", &text, &mut Vec::new()).await.unwrap().unwrap(),
            "\"t\""
        );
        assert_eq!(
            codec
                .read(Some(&"b".into()), &Vec::new(), "")
                .await
                .unwrap()
                .value,
            bytes.value
        );
    }
}
