//! Passes a client's [`HealthQuery`] to the code that judges the node's health.

use std::pin::Pin;
use std::sync::Arc;

use tokio::runtime::Handle;

use super::event_sink::EventSink;
use crate::{Event, HealthQuery, JobDone, RequestId};

/// The names and values in the response to a query.
pub type HealthEntries = Pin<Box<dyn Future<Output = Vec<(String, String)>> + Send>>;

/// Responds to queries. The broker has checked the client's rights.
pub type HealthSource = Arc<dyn Fn(HealthQuery) -> HealthEntries + Send + Sync>;

/// Responds in a task, as the source waits for this broker and for others.
pub(super) fn respond(
    runtime: &Handle,
    source: HealthSource,
    id: RequestId,
    query: HealthQuery,
    to: &Arc<impl EventSink>,
) {
    let to = Arc::clone(to);
    runtime.spawn(async move {
        let entries = source(query.clone()).await;
        let response = Box::new(query.respond(Some(entries)));
        to.submit(Event::Job(JobDone::Listed(id, response)));
    });
}
