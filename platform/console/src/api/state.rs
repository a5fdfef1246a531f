//! The state that all handlers share.

use std::sync::Arc;

use klamm_registry::Schemas;
use tokio::sync::Semaphore;

use crate::ways::Parts;

/// State shared by all requests.
#[derive(Clone)]
pub struct Shared {
    /// Limits the requests that read records.
    pub readers: Arc<Semaphore>,
    pub schemas: Option<Schemas>,
    pub parts: Parts,
}
