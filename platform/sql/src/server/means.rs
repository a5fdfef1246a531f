//! [`Means`]: what all queries of a node share. Each runs in a thread with a runtime of its own.

use std::sync::Arc;

use klamm_client::Options;
use klamm_registry::{Refusal, Schemas};
use tokio::runtime::Handle;

use super::memory::Budget;
use super::state_dir::StateDir;

/// See the module.
#[derive(Clone)]
pub struct Means {
    /// How to connect to the cluster.
    pub options: Options,
    pub registry: Registry,
    /// For the queries of clients.
    pub budget: Arc<Budget>,
    /// For persistent queries.
    pub state: Arc<StateDir>,
}

/// The schema registry. Its state is in memory once, and kept up to date by the runtime that created it.
#[derive(Clone)]
pub struct Registry {
    schemas: Schemas,
    home: Handle,
}

impl Registry {
    /// Must be called inside the runtime that lasts as long as the server.
    pub fn new(cluster: Options) -> Registry {
        Registry {
            schemas: Schemas::of(cluster),
            home: Handle::current(),
        }
    }

    /// Asks the registry.
    ///
    /// # Errors
    /// The registry's error.
    pub async fn ask<T, F>(&self, question: impl FnOnce(Schemas) -> F) -> Result<T, Refusal>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Refusal>> + Send + 'static,
    {
        let asked = self.home.spawn(question(self.schemas.clone())).await;
        asked.unwrap_or_else(|error| Err(Refusal::Store(error.to_string())))
    }
}
