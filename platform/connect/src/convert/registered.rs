//! Confluent's converters for Avro, JSON Schema and Protobuf, whose schemas are in a schema registry. Each schema is read
//! or registered once; [`klamm_formats`] maps it and converts the values.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use klamm_formats::frame::{self, SchemaKey};
use klamm_formats::{Codec, Options, SchemaType};

use super::registry::Registry;
use crate::ConnectError;
use crate::data::{Data, Schema};
use crate::http::escaped;
use crate::settings::{Setting, Settings, Type};

/// The own settings of `AvroConverter`.
pub const AVRO: &[Setting] = &[Setting::new(
    "enhanced.avro.schema.support",
    Type::Boolean,
    "false",
    "Enums are always converted to text.",
)
.one_of(&["false"])];

/// The own settings of `JsonSchemaConverter`.
pub const JSON_SCHEMA: &[Setting] = &[Setting::new(
    "decimal.format",
    Type::Text,
    "BASE64",
    "Whether decimals are base64 or numbers.",
)
.one_of(&["BASE64", "NUMERIC"])];

/// The own settings of `ProtobufConverter`.
pub const PROTOBUF: &[Setting] = &[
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
    ),
];

/// How many schemas are cached, for reading and for writing.
const KNOWN_MAX: usize = 1000;

/// How many schemas one may refer to, directly or not.
const REFERENCES_MAX: usize = 1000;

/// Converts either keys or values.
#[derive(Debug)]
pub struct RegistryConverter {
    language: SchemaType,
    options: Options,
    suffix: &'static str,
    registers: bool,
    registry: tokio::sync::Mutex<Registry>,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    read: BTreeMap<SchemaKey, Arc<Read>>,
    written: Vec<Arc<Written>>,
}

#[derive(Debug)]
struct Read {
    codec: Codec,
    /// Connect's schemas for the records that values have had, by name: a file of Protobuf has several.
    schemas: Mutex<BTreeMap<Option<String>, Arc<Schema>>>,
}

#[derive(Debug)]
struct Written {
    topic: String,
    schema: Arc<Schema>,
    id: i32,
    codec: Codec,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl RegistryConverter {
    /// A converter for keys or values.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an invalid address.
    pub fn new(
        language: SchemaType,
        settings: &Settings,
        is_key: bool,
    ) -> Result<RegistryConverter, ConnectError> {
        let is_protobuf = language == SchemaType::Protobuf;
        Ok(RegistryConverter {
            language,
            options: Options {
                flattens_one_ofs: is_protobuf && settings.flag("flatten.unions"),
                declares_optionals: is_protobuf && settings.flag("optional.for.nullables"),
                has_numeric_decimals: language == SchemaType::Json
                    && settings.text("decimal.format").eq_ignore_ascii_case("NUMERIC"),
            },
            suffix: if is_key { "key" } else { "value" },
            registers: settings.flag("auto.register.schemas"),
            registry: tokio::sync::Mutex::new(Registry::of(settings)?),
            known: Mutex::default(),
        })
    }

    /// Encodes a key or value for a topic; `None` for a tombstone.
    ///
    /// # Errors
    /// [`ConnectError::Record`] if it has no form in the language, or the registry refuses its schema;
    /// [`ConnectError::Unavailable`] if the registry does not answer.
    pub async fn write(&self, topic: &str, data: &Data) -> Result<Option<Bytes>, ConnectError> {
        if data.value.is_null() {
            return Ok(None);
        }
        let schemaless = || {
            ConnectError::Record(format!(
                "a value without a schema has no form in {}",
                self.language.name()
            ))
        };
        let written = self
            .written(topic, data.schema.as_ref().ok_or_else(schemaless)?)
            .await?;
        let mut bytes = frame::prefix(written.id);
        written
            .codec
            .encode(&data.value, &mut bytes)
            .map_err(|fault| ConnectError::Record(fault.into()))?;
        Ok(Some(bytes.into()))
    }

    /// Decodes a key or value that names its schema itself.
    ///
    /// # Errors
    /// As [`RegistryConverter::write`].
    pub async fn read(&self, bytes: Option<&Bytes>) -> Result<Data, ConnectError> {
        self.read_with(bytes, None).await
    }

    /// The same for a record whose header may name the schema.
    pub(crate) async fn read_with(
        &self,
        bytes: Option<&Bytes>,
        header: Option<&[u8]>,
    ) -> Result<Data, ConnectError> {
        let Some(bytes) = bytes else {
            return Ok(Data::default());
        };
        let (key, body) =
            frame::split(bytes, header).ok_or_else(|| ConnectError::Record(frame::UNNAMED.to_owned()))?;
        let read = self.schema(key).await?;
        let (own, value) = read
            .codec
            .decode(&body)
            .map_err(|fault| ConnectError::Record(fault.into()))?;
        let mapping = read.codec.mapping();
        let (name, mut schemas) = (&mapping.resolve(own).name, lock(&read.schemas));
        if !schemas.contains_key(name) {
            let tree = mapping.tree(own).map_err(|problem| unreadable(key, &problem))?;
            schemas.insert(name.clone(), Arc::new(tree));
        }
        Ok(Data::new(Arc::clone(&schemas[name]), value))
    }

    async fn ask(&self, path: &str, body: Option<Bytes>) -> Result<serde_json::Value, ConnectError> {
        self.registry.lock().await.ask(path, body).await
    }

    async fn schema(&self, key: SchemaKey) -> Result<Arc<Read>, ConnectError> {
        if let Some(read) = lock(&self.known).read.get(&key) {
            return Ok(Arc::clone(read));
        }
        let kind = match key {
            SchemaKey::Id(_) => "ids",
            SchemaKey::Guid(_) => "guids",
        };
        let answer = self.ask(&format!("/schemas/{kind}/{key}"), None).await?;
        let (language, own) = (
            answer["schemaType"].as_str().unwrap_or("AVRO"),
            self.language.name(),
        );
        if language != own {
            return Err(unreadable(key, &format!("it is in {language}, and not in {own}")));
        }
        let references = self.references(key, &answer).await?;
        let references: Vec<_> = references
            .iter()
            .map(|(name, text)| (name.as_str(), text.as_str()))
            .collect();
        let codec = Codec::parse(
            self.language,
            answer["schema"].as_str().unwrap_or_default(),
            &references,
            self.options,
        );
        let read = Arc::new(Read {
            codec: codec.map_err(|problem| unreadable(key, &problem))?,
            schemas: Mutex::default(),
        });
        let mut known = lock(&self.known);
        if known.read.len() >= KNOWN_MAX {
            known.read.clear();
        }
        known.read.insert(key, Arc::clone(&read));
        Ok(read)
    }

    /// The names and texts of all schemas that one refers to, each after those that it refers to itself.
    async fn references(
        &self,
        key: SchemaKey,
        schema: &serde_json::Value,
    ) -> Result<Vec<(String, String)>, ConnectError> {
        let references = |schema: &serde_json::Value| {
            schema["references"]
                .as_array()
                .cloned()
                .unwrap_or_default()
                .into_iter()
        };
        let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
        let mut found = Vec::new();
        let mut seen = std::collections::BTreeSet::new();
        let mut open = vec![(None, references(schema))];
        while let Some((_, waiting)) = open.last_mut() {
            let Some(reference) = waiting.next() else {
                found.extend(open.pop().and_then(|(finished, _)| finished));
                continue;
            };
            let name = text(&reference["name"]);
            if !seen.insert(name.clone()) {
                continue;
            }
            if seen.len() > REFERENCES_MAX {
                return Err(unreadable(
                    key,
                    &format!("it refers to more than {REFERENCES_MAX} schemas"),
                ));
            }
            let (subject, version) = (escaped(&text(&reference["subject"])), &reference["version"]);
            let answer = self
                .ask(
                    &format!("/subjects/{subject}/versions/{version}?deleted=true"),
                    None,
                )
                .await?;
            open.push((Some((name, text(&answer["schema"]))), references(&answer)));
        }
        Ok(found)
    }

    /// The schema for writing to a topic. Registers it first, or looks it up if the converter may not register any.
    async fn written(&self, topic: &str, schema: &Arc<Schema>) -> Result<Arc<Written>, ConnectError> {
        let is_it = |known: &&Arc<Written>| {
            known.topic == topic && (Arc::ptr_eq(&known.schema, schema) || known.schema == *schema)
        };
        if let Some(written) = lock(&self.known).written.iter().find(is_it) {
            return Ok(Arc::clone(written));
        }
        let (codec, text) =
            Codec::describe(self.language, schema, self.options).map_err(ConnectError::Record)?;
        let body = serde_json::json!({ "schema": text, "schemaType": self.language.name() }).to_string();
        let versions = if self.registers { "/versions" } else { "" };
        let path = format!(
            "/subjects/{}{versions}",
            escaped(&format!("{topic}-{}", self.suffix))
        );
        let answer = self.ask(&path, Some(body.into())).await?;
        let id = answer["id"].as_i64().and_then(|id| i32::try_from(id).ok());
        let written = Arc::new(Written {
            topic: topic.to_owned(),
            schema: Arc::clone(schema),
            id: id.ok_or_else(|| ConnectError::Refused("the schema registry gives no id".to_owned()))?,
            codec,
        });
        let mut known = lock(&self.known);
        if known.written.len() >= KNOWN_MAX {
            known.written.clear();
        }
        known.written.push(Arc::clone(&written));
        Ok(written)
    }
}

fn unreadable(key: SchemaKey, problem: &str) -> ConnectError {
    ConnectError::Record(format!("schema {key}: {problem}"))
}
