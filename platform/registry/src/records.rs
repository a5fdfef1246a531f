//! Keys and values by the registry's schemas, as JSON: what the console and the command line show and take.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use klamm_formats::frame::{self, SchemaKey};
use klamm_formats::{Codec, Options, SchemaType};

use crate::named;
use crate::refusal::Refusal;
use crate::registry;
use crate::rest::rights::{self, Asker};
use crate::state::State;
use crate::store::Store;

/// How many schemas are remembered.
const REMEMBERED_MAX: usize = 1000;

/// A missing schema costs a request to the broker, and every record of a binary topic may seem to name one.
const MISSING_FOR: Duration = Duration::from_secs(1);

/// A key or value in JSON.
#[derive(Clone, Debug)]
pub struct Decoded {
    /// The id of its schema.
    pub id: i32,
    /// The language of its schema.
    pub schema_type: SchemaType,
    /// Its text.
    pub json: String,
}

/// Encodes keys or values with one schema.
#[derive(Clone, Debug)]
pub struct Writer {
    /// The id of the schema.
    pub id: i32,
    pub(crate) codec: Arc<Codec>,
}

impl Writer {
    /// The bytes for JSON in the form of [`Decoded`], with the schema's id in front.
    ///
    /// # Errors
    /// Names the value that does not fit the schema by its path.
    pub fn write(&self, json: &str) -> Result<Vec<u8>, String> {
        let mut bytes = frame::prefix(self.id);
        self.codec.encode_json(json, &mut bytes)?;
        Ok(bytes)
    }
}

/// Parsed schemas.
#[derive(Default)]
pub struct Codecs(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// With their texts: an id may get another schema after a permanent deletion.
    found: BTreeMap<i32, (Arc<str>, Arc<Codec>)>,
    missing: BTreeMap<SchemaKey, Instant>,
}

impl Codecs {
    fn known(&self) -> MutexGuard<'_, Known> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.found.len() + known.missing.len() > REMEMBERED_MAX {
            *known = Known::default();
        }
        known
    }

    pub async fn get(
        &self,
        store: &Store,
        asker: Option<&Asker>,
        key: SchemaKey,
    ) -> Result<(i32, Arc<Codec>), Refusal> {
        let missing = move || Refusal::IdNotFound(key.to_string());
        let current = store.ask(|state| {
            let (id, content) = named::find(key, state).ok_or_else(missing)?;
            if let Some(asker) = asker {
                let id = id.to_string();
                asker.require_schema(&id, &rights::subjects(state, &id, None))?;
            }
            Ok((id, Arc::clone(&content.schema)))
        });
        let (id, text) = current.await?;
        if let Some((known, codec)) = self.known().found.get(&id)
            && *known == text
        {
            return Ok((id, Arc::clone(codec)));
        }
        let parse = move |state: &State| {
            let (_, content) = named::find(key, state).ok_or_else(missing)?;
            let codec = registry::with_references(state, "", content, |references| {
                Codec::parse(
                    content.schema_type,
                    &content.schema,
                    references,
                    Options::default(),
                )
            });
            codec.map(Arc::new).map_err(Refusal::InvalidSchema)
        };
        let codec = store.judge(parse).await?;
        self.known().found.insert(id, (text, Arc::clone(&codec)));
        Ok((id, codec))
    }

    pub async fn read(
        &self,
        store: &Store,
        asker: Option<&Asker>,
        bytes: &[u8],
        header: Option<&[u8]>,
    ) -> Result<Option<Decoded>, String> {
        let Some((key, body)) = frame::split(&Bytes::copy_from_slice(bytes), header) else {
            return Ok(None);
        };
        let was_missing = self
            .known()
            .missing
            .get(&key)
            .is_some_and(|at| at.elapsed() < MISSING_FOR);
        // The store goes on reading, so a schema that has arrived since then is there.
        if was_missing
            && !store
                .ask(|state| Ok(named::find(key, state).is_some()))
                .await
                .unwrap_or(false)
        {
            return Err(Refusal::IdNotFound(key.to_string()).to_string());
        }
        let (id, codec) = self.get(store, asker, key).await.map_err(|refusal| {
            if refusal.status() == 404 {
                self.known().missing.insert(key, Instant::now());
            }
            refusal.to_string()
        })?;
        let json = codec
            .to_json(&body)
            .map_err(|fault| format!("it does not fit schema {id}: {fault}"))?;
        let schema_type = codec.language();
        Ok(Some(Decoded {
            id,
            schema_type,
            json,
        }))
    }
}
