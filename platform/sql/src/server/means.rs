//! [`Means`]: what all queries of a node share. Each runs in a thread with a runtime of its own.

use std::sync::Arc;

use klamm_client::Options;
use klamm_http::Account;
use klamm_http::acl::{Operation, PatternType, ResourceType};
use klamm_registry::{Refusal, Schemas};
use tokio::runtime::Handle;

use super::faults::Log;
use super::memory::Budget;
use super::names::{group_of, internal_prefix};
use super::state_dir::StateDir;
use crate::world::World;

const CLIENT_ID: &str = "klamm-sql";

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
    /// The user whose rights `options` and `registry` have; `None` for those of the server.
    pub account: Option<Account>,
}

impl Means {
    /// The means of a user. A persistent query of that user may also use its own group, transactions and topics.
    pub fn for_account(&self, account: Account, query: Option<&str>) -> Means {
        let names = query.map(|id| (group_of(id), internal_prefix(id)));
        let own = names.iter().flat_map(|(group, prefix)| {
            [
                (ResourceType::Group, PatternType::Literal, group.as_str()),
                (
                    ResourceType::TransactionalId,
                    PatternType::Prefixed,
                    prefix.as_str(),
                ),
                (ResourceType::Topic, PatternType::Prefixed, prefix.as_str()),
            ]
        });
        let own: Vec<_> = own.map(|resource| (Operation::All, resource)).collect();
        Means {
            options: account.options(CLIENT_ID, &own),
            registry: Registry {
                schemas: self.registry.schemas.for_account(account.clone()),
                home: self.registry.home.clone(),
            },
            account: Some(account),
            ..self.clone()
        }
    }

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
