//! Apicurio's `AvroConverter` and `ExtJsonConverter`, whose schemas are in an Apicurio Registry.
//!
//! ```text
//! Avro, headers.enabled   the header apicurio.value.globalId or .contentId: i64 id    the value: Avro
//! Avro otherwise          u8 0, i32 or i64 id, Avro                                   all in big-endian
//! JSON                    {"schemaId": id, "payload": JSON}
//! ```
//!
//! Apicurio's versions 2 and 3 have other defaults for these choices. The version of the API in the URL selects them.

pub(crate) mod settings;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use klamm_formats::{SchemaType, frame};
use klamm_protocol::Str;
use klamm_support::sync::lock;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::apicurio_api::{Api, IdKind, SchemaId};
use super::json::{self, JsonConverter, envelope, json_converter};
use super::registry::Registry;
use super::registry_converter::{CACHED_SCHEMAS_MAX, RegistryConverter, SchemaRef, TopicSchemaCache};
use crate::ConnectError;
use crate::data::Data;
use crate::settings::{RawConfig, Settings};

pub(crate) const AVRO: &str = "io.apicurio.registry.utils.converter.AvroConverter";
pub(crate) const JSON: &str = "io.apicurio.registry.utils.converter.ExtJsonConverter";

/// The headers of a record in a topic.
pub(crate) type Headers = Vec<(Str, Option<Bytes>)>;

/// Converts either keys or values.
#[derive(Debug)]
pub(crate) struct AvroConverter {
    converter: RegistryConverter,
    kind: IdKind,
    /// The beginning of the headers' names; `None` if the id precedes the value.
    headers: Option<String>,
    /// The length of such an id.
    id_bytes: usize,
}

impl AvroConverter {
    /// # Errors
    /// [`ConnectError::Config`].
    pub(crate) fn from_config(
        options: &RawConfig,
        part: &'static str,
    ) -> Result<AvroConverter, ConnectError> {
        let settings = Settings::check(&[settings::REGISTRY, settings::AVRO], options)?;
        let (mut api, registry) = Api::from_settings(&settings, part, SchemaType::Avro.name())?;
        let is = |name: &str, value: &str| Some(settings.optional(name)?.eq_ignore_ascii_case(value));
        api.kind = match is("apicurio.registry.use-id", "globalId") {
            Some(true) => IdKind::Global,
            Some(false) => IdKind::Content,
            None => api.kind,
        };
        let has_headers = is("apicurio.registry.headers.enabled", "true").unwrap_or(api.is_v2);
        let handler = settings.optional("apicurio.registry.id-handler");
        let is_short = handler.map_or(!api.is_v2, |class| class.contains('4'))
            || (api.is_v2 && settings.flag("apicurio.registry.as-confluent"));
        Ok(AvroConverter {
            kind: api.kind,
            converter: RegistryConverter::of_apicurio(api, registry),
            headers: has_headers.then(|| format!("apicurio.{part}.")),
            id_bytes: if is_short { 4 } else { 8 },
        })
    }

    pub(crate) async fn write(
        &self,
        topic: &str,
        data: &Data,
        headers: &mut Headers,
    ) -> Result<Option<Bytes>, ConnectError> {
        let Some(written) = self.converter.writer(topic, data).await? else {
            return Ok(None);
        };
        let (id, mut prefix) = (written.id.to_be_bytes(), Vec::with_capacity(128));
        if let Some(names) = &self.headers {
            let named = |name: &str| format!("{names}{name}").into();
            headers.push((named(self.kind.name()), Some(Bytes::copy_from_slice(&id))));
            headers.push((named("encoding"), Some("BINARY".into())));
        } else {
            prefix.push(0);
            prefix.extend(&id[id.len() - self.id_bytes..]);
        }
        written.encode(data, prefix).map(Some)
    }

    pub(crate) async fn read(&self, bytes: &Bytes, headers: &Headers) -> Result<Data, ConnectError> {
        let header = |name: &str| frame::header(headers, &format!("{}{name}", self.headers.as_ref()?));
        if header("encoding").is_some_and(|encoding| encoding != b"BINARY") {
            return Err(ConnectError::Record(
                "it is in Avro's JSON encoding, and only the binary one is read".to_owned(),
            ));
        }
        let in_header = |kind: IdKind| Some((SchemaId(kind, number(header(kind.name())?)?), bytes.clone()));
        let in_front = || {
            let id = number(bytes.strip_prefix(&[0])?.get(..self.id_bytes)?)?;
            Some((SchemaId(self.kind, id), bytes.slice(1 + self.id_bytes..)))
        };
        let named = in_header(IdKind::Content).or_else(|| in_header(IdKind::Global));
        let (id, body) = named
            .or_else(in_front)
            .ok_or_else(|| ConnectError::Record(frame::UNNAMED.to_owned()))?;
        self.converter.decode(SchemaRef::Apicurio(id), &body).await
    }
}

/// A number of 4 or 8 bytes.
fn number(bytes: &[u8]) -> Option<i64> {
    match bytes.try_into() {
        Ok(short) => Some(i32::from_be_bytes(short).into()),
        Err(_) => bytes.try_into().ok().map(i64::from_be_bytes),
    }
}

/// Kafka's JSON, with the id of its schema in place of the schema.
#[derive(Debug)]
pub(crate) struct ExtJsonConverter {
    api: Api,
    registry: tokio::sync::Mutex<Registry>,
    bare: JsonConverter,
    with_schemas: JsonConverter,
    written: TopicSchemaCache<i64>,
    read: Mutex<BTreeMap<i64, Arc<str>>>,
}

#[derive(Deserialize)]
struct IdEnvelope<'a> {
    #[serde(rename = "schemaId")]
    id: i64,
    #[serde(borrow)]
    payload: &'a RawValue,
}

#[derive(Deserialize)]
struct SchemaEnvelope<'a> {
    #[serde(borrow)]
    schema: &'a RawValue,
}

impl ExtJsonConverter {
    /// # Errors
    /// [`ConnectError::Config`].
    pub(crate) fn from_config(
        options: &RawConfig,
        part: &'static str,
    ) -> Result<ExtJsonConverter, ConnectError> {
        let settings = Settings::check(&[settings::REGISTRY, json::JSON], options)?;
        let (api, registry) = Api::from_settings(&settings, part, "KCONNECT")?;
        Ok(ExtJsonConverter {
            api,
            registry: registry.into(),
            bare: json_converter(&settings, false),
            with_schemas: json_converter(&settings, true),
            written: TopicSchemaCache::default(),
            read: Mutex::default(),
        })
    }

    pub(crate) async fn write(&self, topic: &str, data: &Data) -> Result<Option<Bytes>, ConnectError> {
        if data.value.is_null() {
            return Ok(None);
        }
        let schemaless = || ConnectError::Record("a value without a schema cannot be registered".to_owned());
        let schema = data.schema.as_ref().ok_or_else(schemaless)?;
        let json = |converter: &JsonConverter| {
            let bytes = converter.write(data).map_err(ConnectError::Record);
            bytes.map(Option::unwrap_or_default)
        };
        let id = match self.written.get(topic, schema) {
            Some(id) => id,
            None => {
                let whole = json(&self.with_schemas)?;
                let text = parsed::<SchemaEnvelope<'_>>(&whole)?.schema.get();
                let id = self
                    .api
                    .id_of(&mut *self.registry.lock().await, topic, text)
                    .await?;
                self.written.insert(topic, schema, id)
            }
        };
        let head = format!("{{\"schemaId\":{id},\"payload\":");
        Ok(Some([head.as_bytes(), &json(&self.bare)?, b"}"].concat().into()))
    }

    pub(crate) async fn read(&self, bytes: &Bytes) -> Result<Data, ConnectError> {
        let IdEnvelope { id, payload } = parsed(bytes)?;
        let payload = payload.get();
        let known = lock(&self.read).get(&id).cloned();
        let schema = match known {
            Some(schema) => schema,
            None => {
                let registry = &mut *self.registry.lock().await;
                let schema: Arc<str> = SchemaId(self.api.kind, id).text(registry).await?.into();
                let mut read = lock(&self.read);
                if read.len() >= CACHED_SCHEMAS_MAX {
                    read.clear();
                }
                read.insert(id, Arc::clone(&schema));
                schema
            }
        };
        let whole = envelope(&schema, payload.as_bytes());
        self.with_schemas.read(Some(&whole)).map_err(ConnectError::Record)
    }
}

fn parsed<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, ConnectError> {
    serde_json::from_slice(bytes).map_err(|error| {
        ConnectError::Record(format!(
            "ExtJsonConverter wants {{\"schemaId\": ..., \"payload\": ...}}: {error}"
        ))
    })
}
