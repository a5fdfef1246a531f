//! Keys, values and headers between JSON and their bytes, in the *embedded format* that a media type names.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};
use bytes::Bytes;
use klamm_formats::frame::{self, SchemaKey};
use klamm_formats::json::raw;
use klamm_formats::meter::ValueMeter;
use klamm_formats::{Codec, SchemaType, ValueError, avro};
use klamm_protocol::Str;
use klamm_registry::{Operation, SchemaCandidate, Schemas, Version};
use klamm_support::memory::{value_bytes_max, value_check};
use klamm_support::sync::lock;

use crate::config::ProtobufJson;
use crate::failure::{BAD_REQUEST, BAD_SCHEMA, BUSY, CONVERSION_FAILED, ProxyError, UNREADABLE};
use crate::request::{JsonObject, missing};

/// How long a registered schema stays cached. The next constant limits how many are cached.
const CACHE_TTL: Duration = Duration::from_secs(5);
const CACHED_MAX: usize = 32;

/// A longer schema is not cached.
const CACHED_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EmbeddedFormat {
    Binary,
    Json,
    Text,
    Schema(SchemaType),
}

const FORMATS: [(EmbeddedFormat, &str, &str); 6] = [
    (
        EmbeddedFormat::Binary,
        "binary",
        "application/vnd.kafka.binary.v2+json",
    ),
    (EmbeddedFormat::Json, "json", "application/vnd.kafka.json.v2+json"),
    (EmbeddedFormat::Text, "text", "application/vnd.kafka.text.v2+json"),
    (
        EmbeddedFormat::Schema(SchemaType::Avro),
        "avro",
        "application/vnd.kafka.avro.v2+json",
    ),
    (
        EmbeddedFormat::Schema(SchemaType::Json),
        "jsonschema",
        "application/vnd.kafka.jsonschema.v2+json",
    ),
    (
        EmbeddedFormat::Schema(SchemaType::Protobuf),
        "protobuf",
        "application/vnd.kafka.protobuf.v2+json",
    ),
];

/// The names of the formats, for messages.
pub(crate) const NAMES: &str = "binary, json, text, avro, jsonschema or protobuf";

impl EmbeddedFormat {
    pub(crate) fn named(name: &str) -> Option<EmbeddedFormat> {
        let found = FORMATS
            .iter()
            .find(|(_, known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(format, ..)| *format)
    }

    /// The format of `application/vnd.kafka[.FORMAT][.v1|.v2]+json`. Without a name, it is binary.
    pub(crate) fn of_media_type(media_type: &str) -> Option<EmbeddedFormat> {
        let middle = media_type
            .strip_prefix("application/vnd.kafka")?
            .strip_suffix("+json")?;
        match middle
            .strip_suffix(".v2")
            .or(middle.strip_suffix(".v1"))
            .unwrap_or(middle)
        {
            "" => Some(EmbeddedFormat::Binary),
            name => EmbeddedFormat::named(name.strip_prefix('.')?),
        }
    }

    /// Its name, and its media type.
    pub(crate) fn names(self) -> (&'static str, &'static str) {
        let found = FORMATS.iter().find(|(format, ..)| *format == self);
        found.map_or(("", ""), |&(_, name, media_type)| (name, media_type))
    }
}

/// A registered schema.
#[derive(Clone)]
pub(crate) struct RegisteredSchema {
    pub id: i32,
    pub subject: String,
    pub version: i32,
    pub codec: Arc<Codec>,
}

/// How a request names a schema.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SchemaSelector {
    /// An id, and the subject that must have it. With a topic, the subjects that are named after its record count too.
    Id(i32, String, Option<Str>),
    /// A version of a subject, -1 for the latest.
    Version(String, i32),
    /// A subject, the name of a language, and a text to register there.
    Text(String, &'static str, String),
}

/// The schemas that a caller has recently written with, since most requests name the same one again.
#[derive(Default)]
pub(crate) struct SchemaCache(Mutex<BTreeMap<SchemaSelector, (RegisteredSchema, Instant)>>);

impl SchemaCache {
    pub(crate) async fn find(
        &self,
        schemas: &Schemas,
        named: SchemaSelector,
    ) -> Result<RegisteredSchema, ProxyError> {
        let cache = || lock(&self.0);
        if let Some((found, _)) = cache().get(&named).filter(|(_, at)| at.elapsed() < CACHE_TTL) {
            return Ok(found.clone());
        }
        let found = Box::pin(look_up(schemas, &named)).await?;
        let mut cache = cache();
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }
        if !matches!(&named, SchemaSelector::Text(.., text) if text.len() > CACHED_BYTES_MAX) {
            cache.insert(named, (found.clone(), Instant::now()));
        }
        Ok(found)
    }
}

async fn look_up(schemas: &Schemas, named: &SchemaSelector) -> Result<RegisteredSchema, ProxyError> {
    let version = match named {
        SchemaSelector::Id(id, subject, topic) => {
            version_with(schemas, *id, subject, topic.as_deref()).await?
        }
        SchemaSelector::Version(subject, number) => schemas.version(subject, *number).await?,
        SchemaSelector::Text(subject, language, text) => {
            let candidate = SchemaCandidate {
                schema: Some(text.clone()),
                schema_type: Some((*language).to_owned()),
                ..SchemaCandidate::default()
            };
            schemas.register(subject, candidate).await?
        }
    };
    // A context has ids of its own, which consumers here could not resolve.
    if version.subject.starts_with(":.") {
        return Err(ProxyError::new(
            BAD_SCHEMA,
            "subjects in a context are not supported",
        ));
    }
    schemas.check_writable(&version.subject, Some(version.id)).await?;
    let (id, codec) = schemas.codec(SchemaKey::Id(version.id)).await?;
    Ok(RegisteredSchema {
        id,
        subject: version.subject.to_string(),
        version: version.version,
        codec,
    })
}

/// Resolves a [`SchemaSelector::Id`] to a version of the subject. Accepting another topic's schema would bypass the
/// compatibility check.
async fn version_with(
    schemas: &Schemas,
    id: i32,
    subject: &str,
    topic: Option<&str>,
) -> Result<Arc<Version>, ProxyError> {
    let (_, codec) = schemas.codec(SchemaKey::Id(id)).await?;
    if let Ok(latest) = schemas.version(subject, -1).await
        && latest.id == id
    {
        return Ok(latest);
    }
    let mut names = vec![subject.to_owned()];
    let record = {
        let mapping = codec.mapping();
        mapping.resolve(mapping.root()).name.clone()
    };
    if let (Some(topic), Some(record)) = (topic, record) {
        names.extend([format!("{topic}-{record}"), record]);
    }
    let subjects = schemas.subjects().await?;
    for name in names {
        let known = subjects.iter().find(|known| *known.latest.subject == *name);
        for number in known.map_or(&[][..], |known| &known.versions) {
            let version = schemas.version(&name, *number).await?;
            if version.id == id {
                return Ok(version);
            }
        }
    }
    schemas.require(Operation::Read, subject)?;
    let message = format!("schema {id} is no version of the subject {subject}: register it there first");
    Err(ProxyError::new(UNREADABLE, message))
}

/// Encodes a key or value from JSON.
pub(crate) enum Encoder {
    Binary,
    Json,
    Text,
    Schema(RegisteredSchema, ProtobufJson),
}

impl Encoder {
    pub(crate) fn encode(&self, json: &str) -> Result<Bytes, ProxyError> {
        match self {
            Encoder::Binary => from_base64(json),
            Encoder::Json if !json.bytes().any(|byte| byte <= b' ') => {
                Ok(Bytes::copy_from_slice(json.as_bytes()))
            }
            Encoder::Json => Ok(raw::compact(json).into()),
            Encoder::Text => match raw::string(json) {
                Some(text) => Ok(text.into_owned().into()),
                None => Err(ProxyError::new(BAD_REQUEST, "text must be a string")),
            },
            Encoder::Schema(RegisteredSchema { id, codec, .. }, form) => {
                let mut bytes = frame::prefix(*id);
                let written = convert_metered(CONVERSION_FAILED, || match codec.avro() {
                    Some(schema) => avro::json::encode(schema, json).map(|body| bytes.extend(body)),
                    None => encode_json(codec, json, *form, &mut bytes),
                })?;
                written.map_err(|fault| {
                    ProxyError::new(CONVERSION_FAILED, format!("it does not fit schema {id}: {fault}"))
                })?;
                Ok(bytes.into())
            }
        }
    }

    pub(crate) fn schema(&self) -> Option<&RegisteredSchema> {
        match self {
            Encoder::Schema(registered, _) => Some(registered),
            _ => None,
        }
    }
}

/// Converts one key or value within the memory limit. A value that a retry cannot help gets `too_large_code`.
fn convert_metered<T>(too_large_code: u32, convert: impl FnOnce() -> T) -> Result<T, ProxyError> {
    let mut meter = ValueMeter::new(value_check());
    let converted = meter.measure_call(convert);
    converted.map_err(|reason| match meter.charged_bytes() > value_bytes_max() {
        true => ProxyError::new(too_large_code, reason),
        false => ProxyError::new(BUSY, reason),
    })
}

/// Appends a value of a JSON Schema, or of Protobuf in either form.
fn encode_json(codec: &Codec, json: &str, form: ProtobufJson, out: &mut Vec<u8>) -> Result<(), ValueError> {
    let Some(messages) = codec.messages() else {
        if let Some(warning) = codec.take_validation_warning() {
            tracing::warn!("REST proxy: a JSON Schema is not checked in full: {warning:.500}");
        }
        return codec.encode_validated_json(json, out);
    };
    let mut encode = |form| match form {
        ProtobufJson::Fields => codec.encode_json(json, out),
        ProtobufJson::Standard => Ok(messages.encode_standard_json(json, out)?),
    };
    let (other, name) = match form {
        ProtobufJson::Fields => (ProtobufJson::Standard, "as Protobuf's standard JSON"),
        ProtobufJson::Standard => (ProtobufJson::Fields, "as an object of fields"),
    };
    encode(form).or_else(|first| encode(other).map_err(|second| format!("{first}; {name}: {second}").into()))
}

fn from_base64(json: &str) -> Result<Bytes, ProxyError> {
    let text = raw::string(json);
    let bytes = text.and_then(|text| {
        BASE64_STANDARD_NO_PAD
            .decode(text.trim_end().trim_end_matches('='))
            .ok()
    });
    let wrong = || {
        ProxyError::new(
            BAD_REQUEST,
            "binary data must be a string in base64; for values in JSON, use the format json (application/vnd.kafka.json.v2+json)",
        )
    };
    bytes.map(Bytes::from).ok_or_else(wrong)
}

pub(crate) fn write_base64(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    out.extend(BASE64_STANDARD.encode(bytes).as_bytes());
    out.push(b'"');
}

/// The `headers` of a record. Version 2 calls a header's name `key`, and version 3 `name`.
pub(crate) fn headers(record: &JsonObject<'_>) -> Result<Vec<(Str, Option<Bytes>)>, ProxyError> {
    let header = |text| {
        let header = JsonObject::of(text, "a header")?;
        header.only(&["key", "name", "value"])?;
        let name = header.text("key")?.or(header.text("name")?);
        let name = name.ok_or_else(|| missing("the name"))?;
        Ok((
            Str::from(&*name),
            header.get("value").map(from_base64).transpose()?,
        ))
    };
    let all: Result<_, ProxyError> = record.list("headers")?.into_iter().map(header).collect();
    all.map_err(|failure| failure.at("headers"))
}

/// Decodes keys and values to JSON, for one response.
pub(crate) struct Decoder<'a> {
    pub format: EmbeddedFormat,
    pub protobuf_json: ProtobufJson,
    pub schemas: &'a Schemas,
    pub codecs: BTreeMap<SchemaKey, Arc<Codec>>,
}

impl Decoder<'_> {
    /// Appends a key or value. `header` is the record's header that may name its schema.
    pub(crate) async fn decode(
        &mut self,
        (bytes, header): (Option<&Bytes>, Option<&[u8]>),
        is_key: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), ProxyError> {
        let Some(bytes) = bytes else {
            out.extend(b"null");
            return Ok(());
        };
        let unreadable = |problem: &str| ProxyError::new(UNREADABLE, problem);
        match self.format {
            EmbeddedFormat::Binary => write_base64(bytes, out),
            EmbeddedFormat::Json => out.extend(
                raw::text_of(bytes)
                    .map_err(|fault| unreadable(&fault.problem))?
                    .as_bytes(),
            ),
            EmbeddedFormat::Text => raw::write_string(
                out,
                std::str::from_utf8(bytes).map_err(|_| unreadable("no UTF-8"))?,
            ),
            EmbeddedFormat::Schema(_) => match frame::split(bytes, header) {
                Some((schema, body)) => self.by_schema(schema, body, out).await?,
                // Values with a schema often have plain keys.
                None if is_key => write_base64(bytes, out),
                None => return Err(unreadable(frame::UNNAMED)),
            },
        }
        Ok(())
    }

    async fn by_schema(
        &mut self,
        schema: SchemaKey,
        body: Bytes,
        out: &mut Vec<u8>,
    ) -> Result<(), ProxyError> {
        let codec = match self.codecs.get(&schema) {
            Some(codec) => Arc::clone(codec),
            None => {
                let (_, codec) = Box::pin(self.schemas.codec(schema)).await?;
                self.codecs.insert(schema, Arc::clone(&codec));
                codec
            }
        };
        let written = convert_metered(UNREADABLE, || match (codec.avro(), codec.messages()) {
            (Some(schema), _) => avro::json::decode(schema, body, out),
            (_, Some(messages)) if self.protobuf_json == ProtobufJson::Standard => messages
                .standard_json(&body)
                .map(|json| out.extend(json))
                .map_err(ValueError::from),
            _ => codec.to_json(&body).map(|json| out.extend(json.as_bytes())),
        })?;
        written
            .map_err(|fault| ProxyError::new(UNREADABLE, format!("it does not fit schema {schema}: {fault}")))
    }
}
