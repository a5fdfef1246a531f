//! Confluent's converters for Avro, JSON Schema and Protobuf, whose schemas are in a schema registry. Each schema is read
//! or registered once; [`klamm_formats`] maps it and converts the values. Apicurio's converter for Avro is built on them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use klamm_formats::frame::{self, SchemaKey};
use klamm_formats::plain::PlainSchema;
use klamm_formats::rules::{self, RuleSet};
use klamm_formats::{Codec, ConverterOptions, SchemaType};
use klamm_support::sync::lock;
use serde::Deserialize;

use super::apicurio_api::{self, SchemaId};
use super::registry::{PostRequest, Registry};
use crate::ConnectError;
use crate::data::{Data, Schema};
use crate::http::escaped;
use crate::settings::{Setting, Settings, Type};

/// The own settings of `AvroConverter`.
pub(crate) const AVRO: &[Setting] = &[Setting::new(
    "enhanced.avro.schema.support",
    Type::Boolean,
    "false",
    "Enums are always converted to text.",
)
.one_of(&["false"])];

/// The own settings of `JsonSchemaConverter`.
pub(crate) const JSON_SCHEMA: &[Setting] = &[Setting::new(
    "decimal.format",
    Type::Text,
    "BASE64",
    "Whether decimals are base64 or numbers.",
)
.one_of(&["BASE64", "NUMERIC"])];

/// The own settings of `ProtobufConverter`.
pub(crate) const PROTOBUF: &[Setting] = &[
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
pub(super) const CACHED_SCHEMAS_MAX: usize = 1000;

const KIND: &str = "application/vnd.schemaregistry.v1+json";

/// How many schemas one may refer to, directly or not.
const REFERENCES_MAX: usize = 1000;

/// Converts either keys or values.
#[derive(Debug)]
pub(crate) struct RegistryConverter {
    language: SchemaType,
    options: ConverterOptions,
    api: Api,
    is_key: bool,
    registry: tokio::sync::Mutex<Registry>,
    read: Mutex<BTreeMap<SchemaRef, Arc<ReaderSchema>>>,
    written: TopicSchemaCache<Arc<WriterSchema>>,
}

/// The requests that the registry understands.
#[derive(Debug)]
enum Api {
    Confluent(SchemaChoice),
    Apicurio(apicurio_api::Api),
}

/// Which schema of its subject a value is written with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SchemaChoice {
    /// Its own, which is registered if the subject lacks it.
    Register,
    /// Its own, which the subject must have.
    LookUp,
    Latest,
}

/// The id by which a record refers to its schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SchemaRef {
    Confluent(SchemaKey),
    Apicurio(SchemaId),
}

/// A cache of values by topic and written schema.
#[derive(Debug)]
pub(super) struct TopicSchemaCache<T>(Mutex<Vec<(String, Arc<Schema>, T)>>);

impl<T> Default for TopicSchemaCache<T> {
    fn default() -> TopicSchemaCache<T> {
        TopicSchemaCache(Mutex::default())
    }
}

impl<T: Clone> TopicSchemaCache<T> {
    pub(crate) fn get(&self, topic: &str, schema: &Arc<Schema>) -> Option<T> {
        let entries = lock(&self.0);
        let found = entries
            .iter()
            .find(|(name, known, _)| name == topic && (Arc::ptr_eq(known, schema) || known == schema));
        found.map(|(.., value)| value.clone())
    }

    /// Remembers a value, and returns it.
    pub(crate) fn insert(&self, topic: &str, schema: &Arc<Schema>, value: T) -> T {
        let mut entries = lock(&self.0);
        if entries.len() >= CACHED_SCHEMAS_MAX {
            entries.clear();
        }
        entries.push((topic.to_owned(), Arc::clone(schema), value.clone()));
        value
    }
}

#[derive(Debug)]
struct ReaderSchema {
    codec: Codec,
    /// Connect's schemas for the records that values have had, by name: a file of Protobuf has several.
    schemas: Mutex<BTreeMap<Option<String>, PlainSchema>>,
}

/// A registered schema.
#[derive(Debug)]
pub(super) struct WriterSchema {
    pub id: i64,
    codec: Codec,
    /// Whether the codec has other fields than the values, or has them in another order.
    needs_projection: bool,
}

impl WriterSchema {
    /// Appends a value to the bytes that name its schema.
    pub(crate) fn encode(&self, data: &Data, mut bytes: Vec<u8>) -> Result<Bytes, ConnectError> {
        let encoded = match data.schema.as_ref().filter(|_| self.needs_projection) {
            Some(schema) => (self.codec.project(schema, &data.value))
                .and_then(|value| self.codec.encode(&value, &mut bytes)),
            None => self.codec.encode(&data.value, &mut bytes),
        };
        encoded.map_err(|fault| ConnectError::Record(fault.into()))?;
        Ok(bytes.into())
    }
}

impl RegistryConverter {
    /// A converter for keys or values.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an invalid address.
    pub(crate) fn new(
        language: SchemaType,
        settings: &Settings,
        is_key: bool,
    ) -> Result<RegistryConverter, ConnectError> {
        let is_protobuf = language == SchemaType::Protobuf;
        let choice = if settings.flag("auto.register.schemas") {
            SchemaChoice::Register
        } else if settings.flag("use.latest.version") {
            SchemaChoice::Latest
        } else {
            SchemaChoice::LookUp
        };
        Ok(RegistryConverter {
            language,
            options: ConverterOptions {
                flattens_one_ofs: is_protobuf && settings.flag("flatten.unions"),
                declares_optionals: is_protobuf && settings.flag("optional.for.nullables"),
                has_numeric_decimals: language == SchemaType::Json
                    && settings.text("decimal.format").eq_ignore_ascii_case("NUMERIC"),
            },
            api: Api::Confluent(choice),
            is_key,
            registry: Registry::from_settings(settings)?.into(),
            read: Mutex::default(),
            written: TopicSchemaCache::default(),
        })
    }

    /// A converter for Avro with an Apicurio Registry.
    pub(super) fn of_apicurio(api: apicurio_api::Api, registry: Registry) -> RegistryConverter {
        RegistryConverter {
            language: SchemaType::Avro,
            options: ConverterOptions::default(),
            api: Api::Apicurio(api),
            // Apicurio's requests name the part themselves.
            is_key: false,
            registry: registry.into(),
            read: Mutex::default(),
            written: TopicSchemaCache::default(),
        }
    }

    /// Encodes a key or value for a topic; `None` for a tombstone.
    ///
    /// # Errors
    /// [`ConnectError::Record`] if the schema language cannot represent it, or the registry refuses its schema;
    /// [`ConnectError::Refused`] if the schema has a rule for writing; [`ConnectError::Unavailable`] if the registry does
    /// not respond.
    pub(crate) async fn write(&self, topic: &str, data: &Data) -> Result<Option<Bytes>, ConnectError> {
        let Some(written) = self.writer(topic, data).await? else {
            return Ok(None);
        };
        let id = i32::try_from(written.id).map_err(|_| no_id())?;
        written.encode(data, frame::prefix(id)).map(Some)
    }

    /// Decodes a key or value that names its schema itself.
    ///
    /// # Errors
    /// As [`RegistryConverter::write`].
    pub(crate) async fn read(&self, bytes: Option<&Bytes>) -> Result<Data, ConnectError> {
        self.read_with(bytes, None).await
    }

    /// Like `read`, for a record whose header may name the schema.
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
        self.decode(SchemaRef::Confluent(key), &body).await
    }

    pub(super) async fn decode(&self, key: SchemaRef, body: &Bytes) -> Result<Data, ConnectError> {
        let read = self.schema(key).await?;
        let (own, value) = read
            .codec
            .decode(body)
            .map_err(|fault| ConnectError::Record(fault.into()))?;
        let mapping = read.codec.mapping();
        // A key must stay equal to the same key with further members.
        let rest = (!self.is_key).then(|| read.codec.undeclared(body)).flatten();
        let name = &mapping.resolve(own).name;
        let mut schemas = lock(&read.schemas);
        let plain = match schemas.get_mut(name) {
            Some(plain) => plain,
            None => schemas
                .entry(name.clone())
                .or_insert(PlainSchema::new(mapping, own)),
        };
        let data = plain.convert((mapping, own), value, body, rest);
        data.map_err(|fault| ConnectError::Record(fault.into()))
    }

    async fn schema(&self, key: SchemaRef) -> Result<Arc<ReaderSchema>, ConnectError> {
        if let Some(read) = lock(&self.read).get(&key) {
            return Ok(Arc::clone(read));
        }
        let registry = &mut *self.registry.lock().await;
        let response = match key {
            SchemaRef::Confluent(id @ SchemaKey::Id(_)) => {
                registry.request(&format!("/schemas/ids/{id}"), None).await?
            }
            SchemaRef::Confluent(guid) => registry.request(&format!("/schemas/guids/{guid}"), None).await?,
            SchemaRef::Apicurio(id) => id.schema(registry).await?,
        };
        let read = Arc::new(ReaderSchema {
            codec: self.parse(registry, key, &response, self.options).await?,
            schemas: Mutex::default(),
        });
        let mut known = lock(&self.read);
        if known.len() >= CACHED_SCHEMAS_MAX {
            known.clear();
        }
        known.insert(key, Arc::clone(&read));
        Ok(read)
    }

    /// The codec for a schema in a response of the registry.
    async fn parse(
        &self,
        registry: &mut Registry,
        key: SchemaRef,
        response: &serde_json::Value,
        options: ConverterOptions,
    ) -> Result<Codec, ConnectError> {
        let language = response["schemaType"].as_str().unwrap_or("AVRO");
        let own = self.language.name();
        if language != own {
            return Err(unreadable(key, &format!("it is in {language}, and not in {own}")));
        }
        let references = self.references(registry, key, response).await?;
        let references: Vec<_> = references
            .iter()
            .map(|(name, text)| (name.as_str(), text.as_str()))
            .collect();
        let text = response["schema"].as_str().unwrap_or_default();
        Codec::parse(self.language, text, &references, options).map_err(|problem| unreadable(key, &problem))
    }

    /// The names and texts of all schemas that one refers to, each after those that it refers to itself.
    async fn references(
        &self,
        registry: &mut Registry,
        key: SchemaRef,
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
            let response = match &self.api {
                Api::Confluent(_) => {
                    let (subject, version) = (escaped(&text(&reference["subject"])), &reference["version"]);
                    let path = format!("/subjects/{subject}/versions/{version}?deleted=true");
                    registry.request(&path, None).await?
                }
                Api::Apicurio(api) => api.referenced(registry, &reference).await?,
            };
            open.push((Some((name, text(&response["schema"]))), references(&response)));
        }
        Ok(found)
    }

    /// The schema for writing a value to a topic; `None` for a tombstone. Registers it first, or looks it up if the
    /// converter may not register any.
    pub(super) async fn writer(
        &self,
        topic: &str,
        data: &Data,
    ) -> Result<Option<Arc<WriterSchema>>, ConnectError> {
        if data.value.is_null() {
            return Ok(None);
        }
        let language = self.language.name();
        let schemaless =
            || ConnectError::Record(format!("a value without a schema has no form in {language}"));
        let schema = data.schema.as_ref().ok_or_else(schemaless)?;
        if let Some(written) = self.written.get(topic, schema) {
            return Ok(Some(written));
        }
        let registry = &mut *self.registry.lock().await;
        let subject = format!("{topic}-{}", if self.is_key { "key" } else { "value" });
        let written = match &self.api {
            Api::Confluent(SchemaChoice::Latest) => {
                Box::pin(self.latest_writer(registry, &subject, schema)).await?
            }
            Api::Confluent(choice) => Box::pin(self.own_writer(registry, &subject, schema, *choice)).await?,
            Api::Apicurio(api) => {
                let (codec, text) = self.describe(schema)?;
                WriterSchema {
                    id: api.id_of(registry, topic, &text).await?,
                    codec,
                    needs_projection: false,
                }
            }
        };
        Ok(Some(self.written.insert(topic, schema, Arc::new(written))))
    }

    fn describe(&self, schema: &Arc<Schema>) -> Result<(Codec, String), ConnectError> {
        Codec::describe(self.language, schema, self.options).map_err(ConnectError::Record)
    }

    /// Registers the schema that values have in Connect, or looks it up.
    async fn own_writer(
        &self,
        registry: &mut Registry,
        subject: &str,
        schema: &Arc<Schema>,
        choice: SchemaChoice,
    ) -> Result<WriterSchema, ConnectError> {
        let (mut codec, mut text) = self.describe(schema)?;
        let mut needs_projection = false;
        let registers = choice == SchemaChoice::Register;
        if registers
            && self.language == SchemaType::Protobuf
            && let Some(latest) = latest_version(registry, subject).await?
            && latest["schemaType"] == self.language.name()
        {
            let previous = self.parse_version(registry, &latest).await?;
            let renumbered = Codec::describe_messages(schema, self.options, Some(&previous));
            let renumbered = renumbered.map_err(ConnectError::Record)?;
            needs_projection = renumbered.1 != text;
            (codec, text) = renumbered;
        }
        let body = serde_json::json!({ "schema": text, "schemaType": self.language.name() }).to_string();
        let versions = if registers { "/versions" } else { "" };
        let path = format!("/subjects/{}{versions}", escaped(subject));
        let response = registry
            .request(&path, Some(PostRequest::new(KIND, body)))
            .await?;
        let id = response["id"].as_i64().ok_or_else(no_id)?;
        check_rules(registry, subject, id, response).await?;
        Ok(WriterSchema {
            id,
            codec,
            needs_projection,
        })
    }

    /// The subject's latest schema, as it is when values of this `schema` first come.
    async fn latest_writer(
        &self,
        registry: &mut Registry,
        subject: &str,
        schema: &Schema,
    ) -> Result<WriterSchema, ConnectError> {
        // These are no faults of one record: `errors.tolerance=all` would drop them all.
        let latest = latest_version(registry, subject).await?.ok_or_else(|| {
            ConnectError::Refused(format!(
                "use.latest.version needs a schema under the subject {subject}: register one, and restart the task"
            ))
        })?;
        let codec = match self.parse_version(registry, &latest).await {
            Err(ConnectError::Record(problem)) => return Err(ConnectError::Refused(problem)),
            parsed => parsed?,
        };
        let id = latest["id"].as_i64().ok_or_else(no_id)?;
        check_rules(registry, subject, id, latest).await?;
        // A file of Protobuf has several messages. Without one of the value's name, the first is meant.
        let codec = (schema.name.as_deref())
            .and_then(|name| codec.choose(name).ok())
            .unwrap_or(codec);
        Ok(WriterSchema {
            id,
            codec: codec.in_microseconds().unwrap_or(codec),
            needs_projection: true,
        })
    }

    /// The codec that writes with a version of a subject.
    async fn parse_version(
        &self,
        registry: &mut Registry,
        version: &serde_json::Value,
    ) -> Result<Codec, ConnectError> {
        let id = version["id"].as_i64().and_then(|id| id.try_into().ok());
        let key = SchemaRef::Confluent(SchemaKey::Id(id.ok_or_else(no_id)?));
        // A source's value has the members of a `oneof` among its other fields.
        let options = ConverterOptions {
            flattens_one_ofs: true,
            ..self.options
        };
        self.parse(registry, key, version, options).await
    }
}

/// `None` if the subject has no version.
async fn latest_version(
    registry: &mut Registry,
    subject: &str,
) -> Result<Option<serde_json::Value>, ConnectError> {
    let path = format!("/subjects/{}/versions/latest", escaped(subject));
    match registry.request(&path, None).await {
        Err(ConnectError::Record(_)) => Ok(None),
        response => response.map(Some),
    }
}

/// Refuses a schema that has a rule for writing. The registry adds the rules of the previous version and of the subject's
/// configuration, so they are in its `response` to the registration.
async fn check_rules(
    registry: &mut Registry,
    subject: &str,
    id: i64,
    mut response: serde_json::Value,
) -> Result<(), ConnectError> {
    // Some registries respond with the id alone.
    if response["schema"].is_null() {
        match registry.request(&format!("/schemas/ids/{id}"), None).await {
            Ok(schema) => response = schema,
            // A login that may only register learns of no rule with Confluent's serializers either.
            Err(ConnectError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
    }
    let own = Option::<RuleSet>::deserialize(&response["ruleSet"]);
    let own = own
        .map_err(|error| ConnectError::Refused(format!("the rules of {subject} are unreadable: {error}")))?;
    // This is no fault of one record: `errors.tolerance=all` would drop them all.
    rules::check_writable(subject, own.as_ref(), [None, None]).map_err(ConnectError::Refused)
}

fn no_id() -> ConnectError {
    ConnectError::Refused("the schema registry gives no id".to_owned())
}

fn unreadable(key: SchemaRef, problem: &str) -> ConnectError {
    ConnectError::Record(match key {
        SchemaRef::Confluent(key) => format!("schema {key}: {problem}"),
        SchemaRef::Apicurio(SchemaId(_, id)) => format!("schema {id}: {problem}"),
    })
}
