//! [`Means`]: what all queries of a node share. Each runs in a thread with a runtime of its own.

use std::sync::Arc;

use klamm_client::Options;
use klamm_registry::{Refusal, Schemas};
use tokio::runtime::Handle;

use super::faults::Log;
use super::memory::Budget;
use super::state_dir::StateDir;
use crate::world::World;

/// See the module.
#[derive(Clone)]
pub struct Means {
    /// How to connect to the cluster.
    pub options: Options,
    pub registry: Registry,
    /// For the queries of clients.
    pub budget: Arc<Budget>,
    /// For persistent queries, and the copies of tables.
    pub state: Arc<StateDir>,
    /// `None` for a query whose faults are only counted.
    pub log: Option<Log>,
}

impl Means {
    /// The means for a query of these streams and tables. If it reads the processing log, each of its own entries there
    /// could cause another one, without end.
    pub fn for_sources(&self, world: &World, sources: &[String]) -> Means {
        Means {
            log: self.log.clone().filter(|_| !world.is_fed_by_log(sources)),
            ..self.clone()
        }
    }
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
