//! Asks the schema registry about the schemas that produced records name, before the core gets the records.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::driver::Driver;
use crate::job::schemas::SchemaUse;
use crate::{Event, JobDone};

/// How long a producer waits for the registry: less than the 30 seconds after which clients give up.
const WITHIN: Duration = Duration::from_secs(10);

/// The result of a [`SchemaRegistry`] check.
pub type Verdicts<'a> = Pin<Box<dyn Future<Output = Result<Vec<Option<String>>, String>> + Send + 'a>>;

/// Knows which schemas are registered. Called for every Produce to a topic that accepts only those.
pub trait SchemaRegistry: Send + Sync {
    /// For each use, in the same order: `None` if the schema is registered, otherwise the error message.
    ///
    /// # Errors
    /// Why the schemas cannot be read at the moment.
    fn judge(&self, uses: Vec<SchemaUse>) -> Verdicts<'_>;
}

/// Passes the result of a job to the core, and asks the registry first if that is necessary.
pub(super) fn submit(driver: &Arc<Driver>, done: JobDone) {
    let mut prepared = match done {
        JobDone::Prepared(prepared) => prepared,
        done => {
            driver.submit(Event::Job(done));
            return;
        }
    };
    let schemas = prepared.schemas();
    if schemas.is_empty() {
        driver.submit(Event::Job(JobDone::Prepared(prepared)));
        return;
    }
    let driver = Arc::clone(driver);
    driver.runtime().clone().spawn(async move {
        let verdicts = match driver.schemas.get() {
            None => Err("this broker has no schema registry yet".to_owned()),
            Some(registry) => timeout(WITHIN, registry.judge(schemas))
                .await
                .unwrap_or_else(|_| Err("the schema registry did not answer in time".to_owned())),
        };
        prepared.judge(verdicts);
        driver.submit(Event::Job(JobDone::Prepared(prepared)));
    });
}
