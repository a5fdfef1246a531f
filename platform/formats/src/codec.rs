//! [`Codec`]: reads and writes the values of one registered schema, in any language.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::{Kind, Schema, Value};
use crate::error::ValueError;
use crate::json::{self, DecimalFormat, Dialect, Json};
use crate::mapping::SchemaMapping;
use crate::meter::{charge_bytes, without_meter};
use crate::protobuf::{MessageCodec, MessageShape};
use crate::{avro, json_schema, projection, protobuf};

/// The texts of referenced schemas, by the names used in references, each after those that it refers to itself.
pub type References<'a> = [(&'a str, &'a str)];

/// The language of a schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum SchemaType {
    /// Avro, the default.
    #[default]
    Avro,
    /// JSON Schema.
    Json,
    /// Protocol Buffers.
    Protobuf,
}

impl SchemaType {
    /// Its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            SchemaType::Avro => "AVRO",
            SchemaType::Json => "JSON",
            SchemaType::Protobuf => "PROTOBUF",
        }
    }

    /// Parses a name from a client.
    pub fn parse(name: &str) -> Option<SchemaType> {
        [SchemaType::Avro, SchemaType::Json, SchemaType::Protobuf]
            .into_iter()
            .find(|known| known.name() == name)
    }
}

/// The settings of Confluent's converters that affect how a schema is mapped.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConverterOptions {
    /// `flatten.unions`: the members of a `oneof` are fields of their message, and not of a struct within it.
    pub flattens_one_ofs: bool,
    /// `optional.for.nullables`: a field of Protobuf that may be null is declared `optional`.
    pub declares_optionals: bool,
    /// `decimal.format=NUMERIC`: JSON has decimals as numbers.
    pub has_numeric_decimals: bool,
}

/// Encodes and decodes the values of one schema.
#[derive(Clone, Debug)]
pub struct Codec(CodecKind);

#[derive(Clone, Debug)]
enum CodecKind {
    Avro(avro::Schema, SchemaMapping),
    /// The flag is the result of [`Codec::is_plain_json`]. A schema that was made from the model has no validator.
    Json(
        Dialect,
        SchemaMapping,
        Option<Arc<json_schema::LazyValidator>>,
        bool,
    ),
    Protobuf(MessageCodec, MessageShape),
}

impl Codec {
    /// The codec for a schema of a registry.
    ///
    /// # Errors
    /// If the schema is invalid.
    pub fn parse(
        language: SchemaType,
        text: &str,
        references: &References,
        options: ConverterOptions,
    ) -> Result<Codec, String> {
        let text = text.trim_start_matches('\u{feff}');
        Ok(match language {
            SchemaType::Avro => {
                let texts: Vec<&str> = references.iter().map(|(_, text)| *text).collect();
                Codec::of_avro(avro::parse(text, &texts, false).map_err(|error| error.to_string())?)
            }
            SchemaType::Json => {
                let parse = |text: &str| Json::parse(text).map_err(|error| error.to_string());
                let mut documents = vec![("", parse(text)?)];
                for (name, text) in references {
                    documents.push((name, parse(text)?));
                }
                let (mapping, is_plain) = without_meter(|| json_schema::to_model(&documents));
                let validator = Arc::new(json_schema::LazyValidator::new(text, references));
                Codec(CodecKind::Json(
                    dialect(options),
                    mapping,
                    Some(validator),
                    is_plain,
                ))
            }
            SchemaType::Protobuf => {
                let shape = match options.flattens_one_ofs {
                    true => MessageShape::Flat,
                    false => MessageShape::Grouped,
                };
                Codec(CodecKind::Protobuf(
                    MessageCodec::parse_with(text, references)?,
                    shape,
                ))
            }
        })
    }

    /// The codec for a parsed schema of Avro.
    pub fn of_avro(schema: avro::Schema) -> Codec {
        let mapping = without_meter(|| avro::to_model::to_model(&schema));
        Codec(CodecKind::Avro(schema, mapping))
    }

    /// Translates a Connect schema to a schema language. Returns the codec that writes its values, and the schema text
    /// to register.
    ///
    /// # Errors
    /// Names what the language cannot express.
    pub fn describe(
        language: SchemaType,
        schema: &Arc<Schema>,
        options: ConverterOptions,
    ) -> Result<(Codec, String), String> {
        let own = SchemaMapping::plain(Arc::clone(schema));
        Ok(match language {
            SchemaType::Avro => {
                let parsed = avro::parse(&avro::from_model::from_model(schema).to_string(), &[], true);
                let parsed = parsed.map_err(|error| format!("the schema is no Avro: {error}"))?;
                let text = parsed.canonical();
                (Codec(CodecKind::Avro(parsed, own)), text)
            }
            SchemaType::Json => {
                let text = json_schema::from_model(schema, options.has_numeric_decimals)?.to_string();
                (Codec(CodecKind::Json(dialect(options), own, None, false)), text)
            }
            SchemaType::Protobuf => Codec::describe_messages(schema, options, None)?,
        })
    }

    /// Like [`Codec::describe`] for Protobuf. Fields keep the numbers that they have in the `previous` schema of their
    /// subject, and no other field takes the number of one that is gone. The codec's fields are in the order of their
    /// numbers, so values need [`Codec::project`] if that differs from the text of [`Codec::describe`].
    ///
    /// # Errors
    /// Names what Protobuf cannot express.
    pub fn describe_messages(
        schema: &Schema,
        options: ConverterOptions,
        previous: Option<&Codec>,
    ) -> Result<(Codec, String), String> {
        if !matches!(schema.kind, Kind::Struct(_)) {
            return Err("Protobuf needs a struct with a schema".to_owned());
        }
        let previous = previous.and_then(|codec| codec.messages()?.first());
        let text = protobuf::from_model(schema, options.declares_optionals, previous)?;
        let messages = MessageCodec::parse(&text)?;
        Ok((Codec(CodecKind::Protobuf(messages, MessageShape::Flat)), text))
    }

    /// Returns a codec that writes the Protobuf message with this name. A schema in another language has only one type,
    /// so the name is ignored.
    ///
    /// # Errors
    /// Fails if the file has no such message.
    pub fn choose(&self, name: &str) -> Result<Codec, String> {
        let CodecKind::Protobuf(messages, shape) = &self.0 else {
            return Ok(self.clone());
        };
        let chosen = messages
            .choose(name)
            .ok_or_else(|| format!("the schema has no message {name}"))?;
        Ok(Codec(CodecKind::Protobuf(chosen, *shape)))
    }

    /// A codec that has Protobuf's `Timestamp` and `TimeOfDay` in microseconds, where Connect has milliseconds. `None` in
    /// the other languages, whose schemas name their units.
    pub fn in_microseconds(&self) -> Option<Codec> {
        let CodecKind::Protobuf(messages, shape) = &self.0 else {
            return None;
        };
        Some(Codec(CodecKind::Protobuf(messages.in_microseconds(), *shape)))
    }

    /// The language of the schema.
    pub fn language(&self) -> SchemaType {
        match self.0 {
            CodecKind::Avro(..) => SchemaType::Avro,
            CodecKind::Json(..) => SchemaType::Json,
            CodecKind::Protobuf(..) => SchemaType::Protobuf,
        }
    }

    /// Returns the schema in Connect's data model. For Protobuf, the root is the file's first message.
    pub fn mapping(&self) -> &SchemaMapping {
        match &self.0 {
            CodecKind::Avro(_, mapping) | CodecKind::Json(_, mapping, ..) => mapping,
            CodecKind::Protobuf(messages, shape) => messages.mapping(*shape),
        }
    }

    /// Whether the values are JSON that can be understood without the schema.
    pub fn is_plain_json(&self) -> bool {
        matches!(self.0, CodecKind::Json(.., true))
    }

    /// The schema, if the language is Avro.
    pub fn avro(&self) -> Option<&avro::Schema> {
        match &self.0 {
            CodecKind::Avro(schema, _) => Some(schema),
            _ => None,
        }
    }

    /// The messages, if the language is Protobuf.
    pub fn messages(&self) -> Option<&MessageCodec> {
        match &self.0 {
            CodecKind::Protobuf(messages, _) => Some(messages),
            _ => None,
        }
    }

    /// Decodes the body of a key or value, and returns it with its schema from [`Codec::mapping`]. A Protobuf value
    /// names its own message, and any other value has the root schema.
    ///
    /// # Errors
    /// Names the value that does not fit the schema.
    pub fn decode(&self, body: &Bytes) -> Result<(&Schema, Value), ValueError> {
        match &self.0 {
            CodecKind::Avro(schema, mapping) => Ok((
                mapping.root(),
                avro::values::decode(schema, mapping, body.clone())?,
            )),
            CodecKind::Json(dialect, mapping, ..) => {
                let root = mapping.root();
                Ok((root, json::read(*dialect, mapping, root, json::text_of(body)?)?))
            }
            CodecKind::Protobuf(messages, shape) => messages.decode_named(*shape, body),
        }
    }

    /// The parts of a body that [`Codec::decode`] leaves out, as JSON. Only a JSON Schema allows such parts.
    pub fn undeclared(&self, body: &[u8]) -> Option<String> {
        let CodecKind::Json(_, mapping, ..) = &self.0 else {
            return None;
        };
        let text = std::str::from_utf8(body).ok()?;
        let text = text.trim_start_matches('\u{feff}').trim_ascii();
        json::undeclared::undeclared(mapping, mapping.root(), text, &mut (1_000 + 8 * text.len()))
    }

    /// Converts a value of another schema to one of the mapping's root. Fields are matched by their names.
    ///
    /// # Errors
    /// Names the value that the root has no field for, or that would change on the way.
    pub fn project(&self, schema: &Schema, value: &Value) -> Result<Value, ValueError> {
        projection::project(self.mapping(), self.mapping().root(), schema, value)
    }

    /// Appends the body for a value of the mapping's root.
    ///
    /// # Errors
    /// Names the value that does not fit the schema.
    pub fn encode(&self, value: &Value, out: &mut Vec<u8>) -> Result<(), ValueError> {
        match &self.0 {
            CodecKind::Avro(schema, mapping) => avro::values::encode(schema, mapping, value, out),
            CodecKind::Json(dialect, mapping, ..) => {
                json::write(*dialect, mapping, Some(mapping.root()), value, out)
            }
            CodecKind::Protobuf(messages, shape) => messages.encode(*shape, value, out),
        }
    }

    /// Converts a body to JSON for users and scripts. No digit is lost, and a union is written as the value of its
    /// branch.
    ///
    /// # Errors
    /// Names the value that does not fit the schema.
    pub fn to_json(&self, body: &Bytes) -> Result<String, ValueError> {
        match &self.0 {
            CodecKind::Json(..) => {
                charge_bytes(body.len())?;
                Ok(json::text_of(body)?.to_owned())
            }
            CodecKind::Protobuf(messages, _) => Ok(messages.json(body)?),
            CodecKind::Avro(_, mapping) => {
                let (schema, value) = self.decode(body)?;
                json::show(mapping, schema, &value, body.len())
            }
        }
    }

    /// Appends the body for JSON in the form of [`Codec::to_json`]. In Protobuf, it is the file's first message. Of a
    /// JSON Schema, the types and the required fields are checked.
    ///
    /// # Errors
    /// Names the value that does not fit the schema.
    pub fn encode_json(&self, text: &str, out: &mut Vec<u8>) -> Result<(), ValueError> {
        let text = json::text_of(text.as_bytes())?;
        let read = |dialect, mapping: &SchemaMapping| json::read(dialect, mapping, mapping.root(), text);
        match &self.0 {
            CodecKind::Avro(_, mapping) => self.encode(&read(Dialect::PEOPLE, mapping)?, out),
            CodecKind::Json(dialect, mapping, ..) => {
                let is_strict = true;
                read(
                    Dialect {
                        is_strict,
                        ..*dialect
                    },
                    mapping,
                )?;
                out.extend(json::raw::compact(text).bytes());
                Ok(())
            }
            CodecKind::Protobuf(messages, _) => {
                let value = read(Dialect::PEOPLE, messages.mapping(MessageShape::Literal))?;
                messages.encode(MessageShape::Literal, &value, out)
            }
        }
    }

    /// What [`Codec::encode_validated_json`] cannot check of this schema. Only the first call returns it.
    pub fn take_validation_warning(&self) -> Option<&str> {
        match &self.0 {
            CodecKind::Json(_, _, Some(validator), _) => validator.take_warning(),
            _ => None,
        }
    }

    /// Like [`Codec::encode_json`], and checks all keywords of a JSON Schema, as far as the schema can be compiled.
    ///
    /// # Errors
    /// Names the value that does not fit the schema.
    pub fn encode_validated_json(&self, text: &str, out: &mut Vec<u8>) -> Result<(), ValueError> {
        let CodecKind::Json(_, _, Some(validator), _) = &self.0 else {
            return self.encode_json(text, out);
        };
        if !validator.is_usable() {
            return self.encode_json(text, out);
        }
        validator.validate(text)?;
        out.extend(json::raw::compact(text).bytes());
        Ok(())
    }
}

/// The JSON of values that have a JSON Schema.
fn dialect(options: ConverterOptions) -> Dialect {
    Dialect {
        decimals: match options.has_numeric_decimals {
            true => DecimalFormat::Number,
            false => DecimalFormat::Base64,
        },
        replaces_null: true,
        is_plain: true,
        ..Dialect::CONNECT
    }
}
