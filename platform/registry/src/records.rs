//! Converts keys and values to and from JSON with the registry's schemas, for the console and the command line.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use klamm_formats::frame::{self, SchemaKey};
use klamm_formats::{Codec, ConverterOptions, SchemaType};
use klamm_support::sync::lock;

use crate::error::RegistryError;
use crate::rest::rights::{self, Requester};
use crate::state::State;
use crate::store::Store;
use crate::{registry, validator};

/// How many schemas are cached.
const CACHED_MAX: usize = 1000;

/// A parsed schema takes about this many times the size of its text.
const PARSED_TIMES_TEXT: usize = 8;

/// How long a missing schema is cached. Each look-up costs a request to the broker, and every record of a binary topic
/// may seem to have a schema id.
const MISSING_FOR: Duration = Duration::from_secs(1);

/// A key or value in JSON.
#[derive(Clone, Debug)]
pub struct DecodedValue {
    /// The id of its schema.
    pub id: i32,
    /// The language of its schema.
    pub schema_type: SchemaType,
    /// Its text.
    pub json: String,
}

/// Encodes keys or values with one schema.
#[derive(Clone, Debug)]
pub struct SchemaEncoder {
    /// The id of the schema.
    pub id: i32,
    pub(crate) codec: Arc<Codec>,
}

impl SchemaEncoder {
    /// An encoder for another message of a Protobuf schema. The name may leave out the package.
    ///
    /// # Errors
    /// If the schema is in another language, or has no such message.
    pub fn for_message(&self, name: &str) -> Result<SchemaEncoder, String> {
        if self.codec.language() != SchemaType::Protobuf {
            return Err(format!("the schema is no Protobuf, and so has no message {name}"));
        }
        Ok(SchemaEncoder {
            id: self.id,
            codec: Arc::new(self.codec.choose(name)?),
        })
    }

    /// The bytes for JSON in the form of [`DecodedValue`], with the schema's id in front.
    ///
    /// # Errors
    /// Names the value that does not fit the schema by its path.
    pub fn write(&self, json: &str) -> Result<Vec<u8>, String> {
        let mut bytes = frame::prefix(self.id);
        self.codec.encode_validated_json(json, &mut bytes)?;
        Ok(bytes)
    }
}

/// A cache of parsed schemas.
#[derive(Default)]
pub(crate) struct CodecCache(Mutex<CodecEntries>);

#[derive(Default)]
struct CodecEntries {
    /// With their texts: an id may get another schema after a permanent deletion.
    found: BTreeMap<i32, (Arc<str>, Arc<Codec>)>,
    missing: BTreeMap<SchemaKey, Instant>,
    /// The approximate memory of `found`.
    parsed_bytes: usize,
}

impl CodecCache {
    fn entries(&self) -> MutexGuard<'_, CodecEntries> {
        let mut entries = lock(&self.0);
        if entries.found.len() + entries.missing.len() > CACHED_MAX {
            *entries = CodecEntries::default();
        }
        entries
    }

    pub(crate) async fn get(
        &self,
        store: &Store,
        requester: Option<&Requester>,
        key: SchemaKey,
    ) -> Result<(i32, Arc<Codec>), RegistryError> {
        let missing = move || RegistryError::IdNotFound(key.to_string());
        if let Some(requester) = requester {
            let select = |state: &State| {
                let id = validator::find(key, state).map(|(id, _)| id.to_string());
                id.map_or_else(Vec::new, |id| rights::subjects(state, &id, None))
            };
            requester.fetch_rights_of_stored(store, &select).await?;
        }
        let current = store.query(|state| {
            let (id, content) = validator::find(key, state).ok_or_else(missing)?;
            if let Some(requester) = requester {
                let id = id.to_string();
                requester.require_schema(&id, &rights::subjects(state, &id, None))?;
            }
            Ok((id, Arc::clone(&content.schema)))
        });
        let (id, text) = current.await?;
        if let Some((entries, codec)) = self.entries().found.get(&id)
            && *entries == text
        {
            return Ok((id, Arc::clone(codec)));
        }
        let parse = move |state: &State| {
            let (_, content) = validator::find(key, state).ok_or_else(missing)?;
            let codec = registry::with_references(state, "", content, |references| {
                Codec::parse(
                    content.schema_type,
                    &content.schema,
                    references,
                    ConverterOptions::default(),
                )
            });
            codec.map(Arc::new).map_err(RegistryError::InvalidSchema)
        };
        let codec = store.query_blocking(parse).await?;
        let mut entries = self.entries();
        if crate::memory::capacity_bytes().is_some_and(|bytes| entries.parsed_bytes > bytes / 2) {
            *entries = CodecEntries::default();
        }
        entries.parsed_bytes += PARSED_TIMES_TEXT * text.len();
        entries.found.insert(id, (text, Arc::clone(&codec)));
        Ok((id, codec))
    }

    pub(crate) async fn read(
        &self,
        store: &Store,
        requester: Option<&Requester>,
        bytes: &[u8],
        header: Option<&[u8]>,
    ) -> Result<Option<DecodedValue>, String> {
        let Some((key, body)) = frame::split(&Bytes::copy_from_slice(bytes), header) else {
            return Ok(None);
        };
        let was_missing = self
            .entries()
            .missing
            .get(&key)
            .is_some_and(|at| at.elapsed() < MISSING_FOR);
        // The store goes on reading, so a schema that has arrived since then is there.
        if was_missing
            && !store
                .query(|state| Ok(validator::find(key, state).is_some()))
                .await
                .unwrap_or(false)
        {
            return Err(RegistryError::IdNotFound(key.to_string()).to_string());
        }
        let (id, codec) = self.get(store, requester, key).await.map_err(|error| {
            if error.status() == 404 {
                self.entries().missing.insert(key, Instant::now());
            }
            error.to_string()
        })?;
        let json = codec
            .to_json(&body)
            .map_err(|fault| format!("it does not fit schema {id}: {fault}"))?;
        let schema_type = codec.language();
        Ok(Some(DecodedValue {
            id,
            schema_type,
            json,
        }))
    }
}
