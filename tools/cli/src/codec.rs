//! [`Codec`]: keys and values to and from JSON, by the registry's schemas.

use bytes::Bytes;
use klamm_client::Cluster;
use klamm_client::consumer::ConsumedRecord;
use klamm_client::producer::ProducerRecord;
use klamm_protocol::Str;

use crate::Failure;

/// A part of a record that may have a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    Key,
    Value,
}

impl Field {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Field::Key => "key",
            Field::Value => "value",
        }
    }

    /// The subject that serialisers use by default.
    pub(crate) fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.name())
    }

    pub(crate) fn of(self, record: &mut ProducerRecord) -> &mut Option<Bytes> {
        match self {
            Field::Key => &mut record.key,
            Field::Value => &mut record.value,
        }
    }

    /// Whether a key or value with these headers seems to name its schema by a number, which only its own registry can
    /// resolve. A GUID stands for the same schema everywhere. Other binary data can look the same.
    pub(crate) fn has_schema_id(self, content: Option<&[u8]>, headers: &[(Str, Option<Bytes>)]) -> bool {
        let header = headers.iter().rfind(|(name, _)| *name == self.header());
        let named = header.and_then(|(_, value)| value.as_deref()).or(content);
        let id = named.and_then(|bytes| bytes.strip_prefix(&[0])?.first_chunk::<4>());
        content.is_some() && id.is_some_and(|id| i32::from_be_bytes(*id) > 0)
    }

    /// The header that may name its schema.
    fn header(self) -> Str {
        Str::from_static(match self {
            Field::Key => "__key_schema_id",
            Field::Value => "__value_schema_id",
        })
    }
}

/// The schema that encodes keys or values.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SchemaChoice {
    pub subject: String,
    /// `None` for the latest.
    pub version: Option<i32>,
    /// A Protobuf message; `None` for the first.
    pub message: Option<String>,
}

impl SchemaChoice {
    pub(crate) fn latest(subject: String) -> SchemaChoice {
        SchemaChoice {
            subject,
            version: None,
            message: None,
        }
    }
}

/// The result of decoding a key or value.
#[derive(Clone, Debug, Default)]
#[cfg_attr(not(feature = "registry"), allow(dead_code, reason = "nothing is decoded"))]
pub(crate) enum Decoded {
    /// It names no schema.
    #[default]
    Unchanged,
    /// It is JSON now, by the schema with this id.
    Json(i32),
    /// It names a schema, and is unchanged for this reason.
    Failed(String),
}

/// The schemas of a cluster.
#[cfg(feature = "registry")]
pub(crate) struct Codec {
    cluster: Cluster,
    schemas: klamm_registry::Schemas,
    /// The registry's REST interface, once the brokers have refused to show all schemas.
    remote: Option<Result<klamm_registry::RemoteSchemas, String>>,
    /// Kept, so that one run uses one version.
    writers: std::collections::BTreeMap<SchemaChoice, klamm_registry::SchemaEncoder>,
}

#[cfg(feature = "registry")]
impl Codec {
    pub(crate) fn open(cluster: &Cluster) -> Result<Codec, Failure> {
        Ok(Codec {
            cluster: cluster.clone(),
            schemas: klamm_registry::Schemas::of(cluster.options().clone()),
            remote: None,
            writers: Default::default(),
        })
    }

    /// Falls back to the registry's REST interface if the user may not read the schemas topic.
    async fn fall_back_to_registry(&mut self) {
        if self.schemas.was_denied() {
            let url = std::env::var("KLAMM_REGISTRY").ok().filter(|url| !url.is_empty());
            let found = klamm_registry::RemoteSchemas::find(&self.cluster, url.as_deref()).await;
            self.remote = Some(found.map_err(|problem| {
                format!(
                    "this user may not read _schemas, and {problem}: set KLAMM_REGISTRY to the registry's URL"
                )
            }));
        }
    }

    async fn read(&mut self, bytes: &mut Bytes, header: Option<&[u8]>) -> Decoded {
        let mut read = Ok(None);
        if self.remote.is_none() {
            read = self.schemas.read(bytes, header).await;
            if read.is_err() {
                self.fall_back_to_registry().await;
            }
        }
        let read = match &mut self.remote {
            None => read,
            Some(Ok(remote)) => remote.read(bytes, header).await,
            Some(Err(problem)) => Err(problem.clone()),
        };
        match read {
            Ok(None) => Decoded::Unchanged,
            Ok(Some(decoded)) => {
                // A record is one line. Within JSON's strings, line ends are escaped.
                *bytes = decoded.json.replace(['\n', '\r'], " ").into();
                Decoded::Json(decoded.id)
            }
            Err(problem) => Decoded::Failed(problem),
        }
    }

    async fn write(&mut self, schema: &SchemaChoice, json: &str) -> Result<Vec<u8>, String> {
        if !self.writers.contains_key(schema) {
            let subject = &schema.subject;
            // To the registry, -1 is the latest version.
            let version = schema.version.unwrap_or(-1);
            let writer = self.schemas.writer(subject, version).await;
            let writer = writer.map_err(|refusal| refusal.to_string());
            if writer.is_err() && self.remote.is_none() {
                self.fall_back_to_registry().await;
            }
            let writer = match &self.remote {
                None => writer,
                Some(Ok(remote)) => remote.writer(subject, version).await,
                Some(Err(problem)) => Err(problem.clone()),
            };
            let writer = match &schema.message {
                Some(message) => writer?.for_message(message)?,
                None => writer?,
            };
            self.writers.insert(schema.clone(), writer);
        }
        self.writers[schema].write(json)
    }
}

/// A binary without the registry has no schemas.
#[cfg(not(feature = "registry"))]
pub(crate) enum Codec {}

#[cfg(not(feature = "registry"))]
impl Codec {
    pub(crate) fn open(_: &Cluster) -> Result<Codec, Failure> {
        Err(Failure::Message(
            "schemas need the registry, and this binary was built without it".to_owned(),
        ))
    }

    async fn read(&mut self, _: &mut Bytes, _: Option<&[u8]>) -> Decoded {
        match *self {}
    }

    async fn write(&mut self, _: &SchemaChoice, _: &str) -> Result<Vec<u8>, String> {
        match *self {}
    }
}

impl Codec {
    /// Replaces a key or value that names a schema by its JSON.
    pub(crate) async fn decode(&mut self, record: &mut ConsumedRecord, field: Field) -> Decoded {
        let header = record.headers.iter().rfind(|(name, _)| *name == field.header());
        let content = match field {
            Field::Key => &mut record.key,
            Field::Value => &mut record.value,
        };
        match content {
            Some(bytes) => {
                self.read(bytes, header.and_then(|(_, value)| value.as_deref()))
                    .await
            }
            None => Decoded::Unchanged,
        }
    }

    /// Sets a key or value to this JSON, in the format of a schema.
    ///
    /// # Errors
    /// If the schema does not exist, or the JSON does not fit it.
    pub(crate) async fn encode(
        &mut self,
        record: &mut ProducerRecord,
        field: Field,
        schema: &SchemaChoice,
        json: &str,
    ) -> Result<(), String> {
        let subject = &schema.subject;
        let bytes = self.write(schema, json).await;
        let bytes =
            bytes.map_err(|problem| format!("a {} that {subject} cannot encode: {problem}", field.name()))?;
        // Readers would prefer the header of a copied record to the id in these bytes.
        record.headers.retain(|(name, _)| *name != field.header());
        *field.of(record) = Some(bytes.into());
        Ok(())
    }
}
