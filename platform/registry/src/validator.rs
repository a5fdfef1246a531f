//! [`SchemaValidator`]: checks whether the schema ids in records are registered under a subject. A broker checks every batch of some topics, so the result usually comes from memory alone.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use klamm_formats::frame::SchemaKey;
use klamm_support::sync::lock;

use crate::error::RegistryError;
use crate::model::{Guid, SchemaContent};
use crate::registry;
use crate::state::{DeletedFilter, State};
use crate::store::Store;
use crate::subject::DEFAULT_CONTEXT;

/// How many schemas have their record names cached.
const CACHED_MAX: usize = 1000;

/// The texts of schemas, and the names in them, by their ids.
type NameCache = BTreeMap<i32, (Arc<str>, Arc<[String]>)>;

/// Checks for a broker that the schemas in produced records are registered under the expected subjects.
pub struct SchemaValidator {
    store: Store,
    /// Cached, because finding the names takes long.
    names: Mutex<NameCache>,
}

/// The id and content of the schema that a record names.
pub(crate) fn find(key: SchemaKey, state: &State) -> Option<(i32, &SchemaContent)> {
    let id = match key {
        SchemaKey::Id(id) => id,
        SchemaKey::Guid(guid) => state.id_of(DEFAULT_CONTEXT, Guid::from(guid))?,
    };
    Some((id, state.content(DEFAULT_CONTEXT, id)?))
}

/// A not-found error. It makes the store read to the end of the topic and retry, since another node may have just
/// written the schema.
fn not_found() -> RegistryError {
    RegistryError::SchemaNotFound
}

fn into_option<T>(result: Result<T, RegistryError>) -> Result<Option<T>, RegistryError> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.status() == 404 => Ok(None),
        Err(error) => Err(error),
    }
}

impl SchemaValidator {
    /// The schemas of a store.
    pub(crate) fn new(store: Store) -> SchemaValidator {
        SchemaValidator {
            store,
            names: Mutex::default(),
        }
    }

    /// Whether a schema is registered under one of these subjects, and not deleted there.
    ///
    /// # Errors
    /// If the topic cannot be read.
    pub async fn is_under(&self, schema: SchemaKey, subjects: &[String]) -> Result<bool, RegistryError> {
        let result = self.store.query(|state| {
            let (id, _) = find(schema, state).ok_or_else(not_found)?;
            let has = |subject: &String| {
                let subject = state.resolve_alias(subject);
                let mut versions = state.versions(&subject, DeletedFilter::Present).rev();
                versions.any(|version| version.id == id)
            };
            subjects.iter().any(has).then_some(()).ok_or_else(not_found)
        });
        Ok(into_option(result.await)?.is_some())
    }

    /// The full names of the records or messages in a schema; `None` if it does not exist.
    ///
    /// # Errors
    /// If the topic cannot be read.
    pub async fn record_names(&self, schema: SchemaKey) -> Result<Option<Arc<[String]>>, RegistryError> {
        let result = self.store.query(|state| {
            let (id, content) = find(schema, state).ok_or_else(not_found)?;
            Ok((id, Arc::clone(&content.schema)))
        });
        let Some((id, text)) = into_option(result.await)? else {
            return Ok(None);
        };
        let cache = || lock(&self.names);
        if let Some((known, names)) = cache().get(&id)
            && Arc::ptr_eq(known, &text)
        {
            return Ok(Some(Arc::clone(names)));
        }
        let result = self.store.query_blocking(move |state| {
            let (_, content) = find(schema, state).ok_or_else(not_found)?;
            let parsed = registry::parse_stored(state, "", content).map_err(RegistryError::InvalidSchema)?;
            Ok(Arc::from(parsed.record_names()))
        });
        let Some(names) = into_option(result.await)? else {
            return Ok(None);
        };
        let mut remembered = cache();
        if remembered.len() >= CACHED_MAX {
            remembered.clear();
        }
        remembered.insert(id, (text, Arc::clone(&names)));
        Ok(Some(names))
    }
}
