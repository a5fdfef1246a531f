//! [`NamedSchemas`]: whether the schemas that records name are registered under a subject. A broker asks this for every
//! batch of some topics, so the usual answer comes from memory alone.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use klamm_formats::frame::SchemaKey;

use crate::model::{Content, Guid};
use crate::refusal::Refusal;
use crate::registry;
use crate::state::{Filter, State};
use crate::store::Store;
use crate::subject::DEFAULT_CONTEXT;

/// Schemas whose names are remembered.
const REMEMBERED_MAX: usize = 1000;

/// The texts of schemas, and the names in them, by their ids.
type Known = BTreeMap<i32, (Arc<str>, Arc<[String]>)>;

/// See the module.
pub struct NamedSchemas {
    store: Store,
    /// Remembered, as finding the names takes long.
    names: Mutex<Known>,
}

/// The id and content of the schema that a record names.
pub fn find(key: SchemaKey, state: &State) -> Option<(i32, &Content)> {
    let id = match key {
        SchemaKey::Id(id) => id,
        SchemaKey::Guid(guid) => state.id_of(DEFAULT_CONTEXT, Guid::from(guid))?,
    };
    Some((id, state.content(DEFAULT_CONTEXT, id)?))
}

/// Makes the store look for a record that another node may have just written, before it reports that there is
/// none.
fn missing() -> Refusal {
    Refusal::SchemaNotFound
}

fn found<T>(answer: Result<T, Refusal>) -> Result<Option<T>, Refusal> {
    match answer {
        Ok(found) => Ok(Some(found)),
        Err(refusal) if refusal.status() == 404 => Ok(None),
        Err(refusal) => Err(refusal),
    }
}

impl NamedSchemas {
    /// The schemas of a store.
    pub(crate) fn new(store: Store) -> NamedSchemas {
        NamedSchemas {
            store,
            names: Mutex::default(),
        }
    }

    /// Whether a schema is registered under one of these subjects, and not deleted there.
    ///
    /// # Errors
    /// If the topic cannot be read.
    pub async fn is_under(&self, schema: SchemaKey, subjects: &[String]) -> Result<bool, Refusal> {
        let answer = self.store.ask(|state| {
            let (id, _) = find(schema, state).ok_or_else(missing)?;
            let has = |subject: &String| {
                let subject = state.meant(subject);
                let mut versions = state.versions(&subject, Filter::Present).rev();
                versions.any(|version| version.id == id)
            };
            subjects.iter().any(has).then_some(()).ok_or_else(missing)
        });
        Ok(found(answer.await)?.is_some())
    }

    /// The full names of the records or messages in a schema; `None` if it does not exist.
    ///
    /// # Errors
    /// If the topic cannot be read.
    pub async fn record_names(&self, schema: SchemaKey) -> Result<Option<Arc<[String]>>, Refusal> {
        let answer = self.store.ask(|state| {
            let (id, content) = find(schema, state).ok_or_else(missing)?;
            Ok((id, Arc::clone(&content.schema)))
        });
        let Some((id, text)) = found(answer.await)? else {
            return Ok(None);
        };
        let lock = || self.names.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, names)) = lock().get(&id)
            && Arc::ptr_eq(known, &text)
        {
            return Ok(Some(Arc::clone(names)));
        }
        let answer = self.store.judge(move |state| {
            let (_, content) = find(schema, state).ok_or_else(missing)?;
            let parsed = registry::parse_stored(state, "", content).map_err(Refusal::InvalidSchema)?;
            Ok(Arc::from(parsed.record_names()))
        });
        let Some(names) = found(answer.await)? else {
            return Ok(None);
        };
        let mut remembered = lock();
        if remembered.len() >= REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert(id, (text, Arc::clone(&names)));
        Ok(Some(names))
    }
}
