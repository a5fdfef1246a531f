//! [`QueryServices`]: the connections, schema registry, state directory and processing log that all queries of a node share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use klamm_client::{ConnectionPool, Options};
use klamm_http::Account;
use klamm_http::acl::{Operation, PatternType, ResourceType};
use klamm_registry::{RegistryError, Schemas};
use klamm_support::sync::lock;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::error::ServerError;
use super::names::{group_id, internal_prefix};
use super::processing_log::ProcessingLog;
use super::state_dir::StateDir;
use crate::metastore::Metastore;

const CLIENT_ID: &str = "klamm-sql";

type ConnectionPools = BTreeMap<Option<String>, Weak<ConnectionPool>>;

#[derive(Clone)]
pub(crate) struct QueryServices {
    /// How to connect to the cluster.
    pub options: Options,
    /// The same with the server's own rights.
    pub server_options: Options,
    /// The whole metastore, in which a query finds those upstream.
    pub metastore: watch::Sender<Arc<Metastore>>,
    /// The connection pools of persistent queries, keyed by the stored form of their owner.
    pub pools: Arc<Mutex<ConnectionPools>>,
    pub registry: RegistryHandle,
    /// The state directory of persistent queries and materialized tables.
    pub state: Arc<StateDir>,
    /// `None` for a query whose errors are counted but not logged.
    pub log: Option<ProcessingLog>,
    /// The user whose rights `options` and `registry` have; `None` for those of the server.
    pub account: Option<Account>,
}

impl QueryServices {
    /// Returns services that act with a user's rights.
    pub(crate) fn for_account(&self, account: Account) -> QueryServices {
        QueryServices {
            options: account.options(CLIENT_ID, &[]),
            registry: RegistryHandle {
                schemas: self.registry.schemas.for_account(account.clone()),
                runtime: self.registry.runtime.clone(),
            },
            account: Some(account),
            ..self.clone()
        }
    }

    /// Runs a query's future until its user's login ends. After that, its consumer would only keep trying to reconnect.
    ///
    /// # Errors
    /// Returns the future's error, or the reason why the login has ended.
    pub(crate) async fn while_logged_in(
        &self,
        work: impl Future<Output = Result<(), ServerError>>,
    ) -> Result<(), ServerError> {
        let Some(account) = &self.account else {
            return work.await;
        };
        tokio::select! {
            biased;
            reason = account.revoked() => Err(ServerError::Unavailable(reason)),
            ended = work => ended,
        }
    }

    /// Returns the connection pool for a persistent query that reads and writes `topics`.
    ///
    /// In addition to its owner's rights, a query may use its own group, transactional ids and internal topics. All
    /// queries of an owner share one pool that has these rights for every query's names, and each query uses only its
    /// own names. But users choose the sources and the sink. If one of those has such an internal name, the query gets
    /// a separate pool, on which the brokers check the owner's rights.
    pub(crate) fn pool(&self, query: &str, topics: &[&str]) -> Arc<ConnectionPool> {
        let create = |pattern, group: &str, prefix: &str| {
            let own = [
                (ResourceType::TransactionalId, PatternType::Prefixed, prefix),
                (ResourceType::Topic, PatternType::Prefixed, prefix),
                (ResourceType::Group, pattern, group),
            ];
            Arc::new(ConnectionPool::new(match &self.account {
                Some(owner) => owner.options(CLIENT_ID, &own.map(|resource| (Operation::All, resource))),
                None => self.options.clone(),
            }))
        };
        let of_all = group_id("");
        if self.account.is_some() && topics.iter().any(|topic| topic.starts_with(of_all.as_str())) {
            return create(
                PatternType::Literal,
                group_id(query).as_str(),
                &internal_prefix(query),
            );
        }
        let owner = self.account.as_ref().map(Account::stored);
        let mut pools = lock(&self.pools);
        if let Some(pool) = pools.get(&owner).and_then(Weak::upgrade) {
            return pool;
        }
        let pool = create(PatternType::Prefixed, of_all.as_str(), of_all.as_str());
        pools.retain(|_, pool| pool.strong_count() > 0);
        pools.insert(owner, Arc::downgrade(&pool));
        pool
    }

    /// Returns the connection pool with the server's own rights.
    pub(crate) fn server_pool(&self) -> Arc<ConnectionPool> {
        let of_server = QueryServices {
            options: self.server_options.clone(),
            account: None,
            ..self.clone()
        };
        // Without an account, the pool does not depend on a query or its topics.
        of_server.pool("", &[])
    }

    /// Returns the services for a query over these sources. A query that reads the processing log does not write to it,
    /// because each of its entries could cause another one, without end.
    pub(crate) fn for_sources(&self, metastore: &Metastore, sources: &[String]) -> QueryServices {
        QueryServices {
            log: self.log.clone().filter(|_| !metastore.is_fed_by_log(sources)),
            ..self.clone()
        }
    }
}

/// A handle to the schema registry. The registry's state exists once in memory, and the runtime that created it keeps
/// it up to date.
#[derive(Clone)]
pub(crate) struct RegistryHandle {
    schemas: Schemas,
    runtime: Handle,
}

impl RegistryHandle {
    /// Must be called inside the runtime that lasts as long as the server.
    pub(crate) fn new(cluster: Options) -> RegistryHandle {
        RegistryHandle {
            schemas: Schemas::of(cluster),
            runtime: Handle::current(),
        }
    }

    /// Runs an operation on the registry's own runtime.
    ///
    /// # Errors
    /// Returns the registry's error.
    pub(crate) async fn call<T, F>(&self, operation: impl FnOnce(Schemas) -> F) -> Result<T, RegistryError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RegistryError>> + Send + 'static,
    {
        let result = self.runtime.spawn(operation(self.schemas.clone())).await;
        result.unwrap_or_else(|error| Err(RegistryError::Store(error.to_string())))
    }
}
