//! Asks the schema registry about the schemas that produced records name, before the shard gets the records.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::event_sink::EventSink;
use crate::job::schemas::SchemaUse;
use crate::{Event, JobDone};

/// How long a producer waits for the registry: less than the 30 seconds after which clients give up.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a [`SchemaRegistry`] check.
pub type SchemaCheck<'a> = Pin<Box<dyn Future<Output = Result<Vec<Option<String>>, String>> + Send + 'a>>;

/// Knows which schemas are registered. Called for every Produce to a topic that accepts only those.
pub trait SchemaRegistry: Send + Sync {
    /// For each use, in the same order: `None` if the schema is registered, otherwise the error message.
    ///
    /// # Errors
    /// Why the schemas cannot be read at the moment.
    fn validate(&self, uses: Vec<SchemaUse>) -> SchemaCheck<'_>;
}

/// Passes the result of a job to the state machine, and asks the registry first if that is necessary. Must be called
/// inside a runtime.
pub(super) fn submit(registry: Option<&Arc<dyn SchemaRegistry>>, done: JobDone, to: &Arc<impl EventSink>) {
    let JobDone::Prepared(mut prepared) = done else {
        return to.submit(Event::Job(done));
    };
    let schemas = prepared.schemas();
    if schemas.is_empty() {
        return to.submit(Event::Job(JobDone::Prepared(prepared)));
    }
    let (registry, to) = (registry.cloned(), Arc::clone(to));
    tokio::spawn(async move {
        let verdicts = match registry {
            None => Err("this broker has no schema registry yet".to_owned()),
            Some(registry) => timeout(REGISTRY_TIMEOUT, registry.validate(schemas))
                .await
                .unwrap_or_else(|_| Err("the schema registry did not answer in time".to_owned())),
        };
        prepared.validate(verdicts);
        to.submit(Event::Job(JobDone::Prepared(prepared)));
    });
}
