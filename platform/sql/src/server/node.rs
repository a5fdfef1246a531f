//! One node of the SQL server: its connection to the cluster, and its copy of the metastore.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use klamm_client::producer::{Delivery, ProducerOptions, ProducerRecord};
use klamm_client::{Cluster, Options, Producer};
use klamm_http::acl::Operation;
use klamm_http::{Account, BrokerAuth, WorkKind, WorkStatus};
use klamm_support::sync::lock;
use tokio::sync::{Notify, OnceCell, Semaphore, watch};

use super::authorization::{self, Owners};
use super::commands::QueryRunner;
use super::error::ServerError;
use super::materialized::MaterializedTables;
use super::persistent::QueryHealth;
use super::processing_log::ProcessingLog;
use super::saved_offsets::AccountsByTask;
use super::schemas::SchemaCache;
use super::services::{QueryServices, RegistryHandle};
use super::state_dir::StateDir;
use super::system::run_on_large_stack;
use super::table_copies::CopierHandle;
use super::transient::TransientEntry;
use crate::catalog::{Catalog, DataSource};
use crate::engine::OutputRecord;
use crate::language::SourceKind;
use crate::metastore::{Metastore, PersistentQuery, StatementEffects};

/// How many requests may parse or plan statements at once. A long one takes seconds and much memory, and others wait.
const PLANNERS_MAX: usize = 4;

/// How many transient queries may run at once.
pub(crate) const TRANSIENT_QUERIES_MAX: usize = 100;

/// How many more may run for users who have none, so that one user cannot keep the others out.
pub(crate) const RESERVED_QUERIES: usize = 20;

/// A copy with a problem is listed among the queries, with this before the name of its table's topic.
pub(crate) const COPY_WORK_PREFIX: &str = "copy of ";

/// State shared by all requests. The request of a user gets a copy with connections of its own
/// ([`Server::for_account`]).
pub(crate) struct Server {
    /// In a per-user copy, the server that it was made from.
    original: Option<Arc<Server>>,
    pub brokers: Option<Arc<dyn BrokerAuth>>,
    pub services: QueryServices,
    pub cluster: OnceCell<Cluster>,
    /// For commands, and for rows that clients insert.
    pub producer: OnceCell<Producer>,
    pub schemas: tokio::sync::Mutex<SchemaCache>,
    pub shared: Arc<Mutex<SharedState>>,
    pub tables: Arc<MaterializedTables>,
    /// Limits the open websockets, because the HTTP server stops counting a connection after its upgrade.
    pub sockets: Arc<Semaphore>,
    /// The offset after the last applied command.
    pub applied: watch::Sender<i64>,
    /// Notified when the first command exists.
    pub begun: Arc<Notify>,
    /// Limits the concurrent calls of [`Server::run_planner`].
    planner_permits: Arc<Semaphore>,
}

/// Threads that serve the broker's clients wait for this lock, so never plan or process records while holding
/// it.
#[derive(Default)]
pub(crate) struct SharedState {
    /// Replaced as a whole after each change.
    pub metastore: Arc<Metastore>,
    /// Always replaced together with `metastore`.
    pub owners: Arc<Owners>,
    /// The latest commands, by their offsets.
    pub results: BTreeMap<i64, CommandResult>,
    /// Whether this node has read the command topic to its end once.
    pub has_replayed: bool,
    pub runners: BTreeMap<String, QueryRunner>,
    /// By the topic that they copy.
    pub copiers: BTreeMap<String, CopierHandle>,
    /// The accounts with which the runners of queries have ended, as after PAUSE.
    pub last_accounts: BTreeMap<String, AccountsByTask>,
    /// The transient queries, by their ids.
    pub transient: BTreeMap<String, TransientEntry>,
}

/// A command that was applied.
pub(crate) struct CommandResult {
    pub id: String,
    /// The stored form of the user who sent the command.
    pub owner: Option<String>,
    pub result: Result<StatementEffects, String>,
}

impl Server {
    pub(crate) fn new(brokers: Option<Arc<dyn BrokerAuth>>, options: Options, state_dir: PathBuf) -> Server {
        let services = QueryServices {
            registry: RegistryHandle::new(options.clone()),
            state: Arc::new(StateDir::new(state_dir)),
            log: Some(ProcessingLog::start(options.clone())),
            pools: Arc::default(),
            server_options: options.clone(),
            metastore: watch::Sender::default(),
            options,
            account: None,
        };
        Server {
            original: None,
            brokers,
            tables: Arc::default(),
            schemas: tokio::sync::Mutex::new(SchemaCache::new(&services.registry)),
            services,
            cluster: OnceCell::new(),
            producer: OnceCell::new(),
            shared: Arc::default(),
            sockets: Arc::new(Semaphore::new(TRANSIENT_QUERIES_MAX)),
            applied: watch::channel(0).0,
            begun: Arc::default(),
            planner_permits: Arc::new(Semaphore::new(PLANNERS_MAX)),
        }
    }

    /// Returns a copy of the server whose connections, schemas and view of the metastore have a user's rights.
    pub(crate) fn for_account(self: &Arc<Self>, account: Account) -> Server {
        let services = self.services.for_account(account);
        Server {
            original: Some(Arc::clone(self)),
            brokers: self.brokers.clone(),
            schemas: tokio::sync::Mutex::new(SchemaCache::new(&services.registry)),
            services,
            cluster: OnceCell::new(),
            producer: OnceCell::new(),
            shared: Arc::clone(&self.shared),
            tables: Arc::clone(&self.tables),
            sockets: Arc::clone(&self.sockets),
            applied: self.applied.clone(),
            begun: Arc::clone(&self.begun),
            planner_permits: Arc::clone(&self.planner_permits),
        }
    }

    /// Returns the server with its own rights instead of a user's, for access to its internal topics.
    pub(crate) fn as_server_user(&self) -> &Server {
        self.original.as_deref().unwrap_or(self)
    }

    pub(crate) async fn cluster(&self) -> Result<Cluster, ServerError> {
        let connected = self
            .cluster
            .get_or_try_init(|| Cluster::connect(self.services.options.clone()));
        Ok(connected.await?.clone())
    }

    /// Writes a row for a client.
    pub(crate) async fn insert(&self, source: &DataSource, written: OutputRecord) -> Result<(), ServerError> {
        self.begin_insert(source, written).await?.written().await?;
        Ok(())
    }

    /// Sends a row for a client, without waiting for the acknowledgement.
    pub(crate) async fn begin_insert(
        &self,
        source: &DataSource,
        mut written: OutputRecord,
    ) -> Result<Delivery, ServerError> {
        self.require(Operation::Write, &source.topic)?;
        if source.kind == SourceKind::Table
            && let Some(query) = self.full_metastore().0.aggregate_of(source)
        {
            return Err(ServerError::Message(format!(
                "Cannot insert values into {}: {} would replace the row with the one in its state. Insert into that query's source",
                source.name, query.id
            )));
        }
        if source.key_format.kind.has_schema() || source.value_format.kind.has_schema() {
            let mut schemas = self.schemas.lock().await;
            written = schemas.encode_insert(source, written).await?;
        }
        let record = ProducerRecord {
            topic: source.topic.as_str().into(),
            key: written.key.map(Into::into),
            value: written.value.map(Into::into),
            timestamp_ms: Some(written.timestamp),
            ..Default::default()
        };
        self.send(record).await
    }

    /// Writes a record; returns its offset.
    pub(crate) async fn write(&self, record: ProducerRecord) -> Result<i64, ServerError> {
        Ok(self.send(record).await?.written().await?.offset)
    }

    /// Sends a record, without waiting for the acknowledgement.
    pub(crate) async fn send(&self, record: ProducerRecord) -> Result<Delivery, ServerError> {
        let begin = async || {
            let options = ProducerOptions {
                linger: Duration::ZERO,
                create_topics: false,
                ..Default::default()
            };
            let mut producer = Producer::start(self.cluster().await?, options);
            // Leave the size check to the broker, which knows the topic's limit.
            producer.allow_records_up_to(usize::MAX);
            Ok::<_, ServerError>(producer)
        };
        let producer = self.producer.get_or_try_init(begin).await?;
        Ok(producer.send(record).await?)
    }

    pub(crate) fn shared(&self) -> MutexGuard<'_, SharedState> {
        lock(&self.shared)
    }

    /// Returns a snapshot of the metastore, limited to what the user may see. The snapshot holds no lock.
    pub(crate) fn metastore(&self) -> Arc<Metastore> {
        let (metastore, owners) = self.full_metastore();
        match &self.services.account {
            Some(account) => Arc::new(authorization::visible_metastore(account, &metastore, &owners)),
            None => metastore,
        }
    }

    pub(crate) fn full_metastore(&self) -> (Arc<Metastore>, Arc<Owners>) {
        let shared = self.shared();
        (Arc::clone(&shared.metastore), Arc::clone(&shared.owners))
    }

    /// Checks that the user may perform an operation on a topic.
    pub(crate) fn require(&self, operation: Operation, topic: &str) -> Result<(), String> {
        let mut account = self.services.account.iter();
        account.try_for_each(|account| authorization::require(account, operation, topic))
    }

    /// Returns ksqlDB's name for the state of a query, and the query's health on this node.
    pub(crate) fn health(&self, query: &PersistentQuery) -> (&'static str, QueryHealth) {
        let health = self.shared().runners.get(&query.id).map(QueryRunner::health);
        let health = health.unwrap_or_default();
        let state = match (query.paused, &health.failure) {
            (true, _) => "PAUSED",
            (_, Some(_)) => "ERROR",
            _ => "RUNNING",
        };
        (state, health)
    }

    /// Waits for a planner permit, then runs code that parses or plans statements on a large stack.
    ///
    /// # Errors
    /// Fails if the operating system cannot create a thread.
    pub(crate) async fn run_planner<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T, String> {
        // The semaphore is never closed.
        let _turn = self.planner_permits.acquire().await;
        run_on_large_stack(work)
    }

    /// The persistent queries on this node, for metrics and health.
    pub(crate) fn work(&self) -> Vec<WorkStatus> {
        let shared = self.shared();
        let work = shared.metastore.queries.values().map(|query| {
            let runner = shared.runners.get(&query.id).filter(|_| !query.paused);
            let has_failed = runner.is_some_and(|runner| runner.health().failure.is_some());
            WorkStatus {
                kind: WorkKind::Query,
                name: query.id.clone(),
                running: usize::from(runner.is_some() && !has_failed),
                has_failed,
            }
        });
        // A table whose copy has failed loses rows like the result of a failed query.
        let failed = shared
            .copiers
            .iter()
            .filter(|(_, copier)| copier.problem().is_some());
        let failed = failed.map(|(topic, _)| WorkStatus {
            kind: WorkKind::Query,
            name: format!("{COPY_WORK_PREFIX}{topic}"),
            running: 0,
            has_failed: true,
        });
        work.chain(failed).collect()
    }

    /// The accounts of a query's tasks on this node. Those of an ended runner count until the next one has its tasks.
    pub(crate) fn accounts(&self, query: &str) -> AccountsByTask {
        let mut shared = self.shared();
        let health = shared.runners.get(query).map(QueryRunner::health);
        match health.filter(|health| !health.tasks.is_empty() || !health.accounts.is_empty()) {
            Some(health) => {
                shared.last_accounts.remove(query);
                health.accounts
            }
            None => shared.last_accounts.get(query).cloned().unwrap_or_default(),
        }
    }

    /// Cancels all transient queries, because push queries never end by themselves.
    pub(crate) fn end_transient_queries(&self) {
        for entry in self.shared().transient.values() {
            entry.ended.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) async fn stop(&self) {
        self.tables.retain(&Catalog::default());
        self.shared().copiers.clear();
        let runners = std::mem::take(&mut self.shared().runners);
        for runner in runners.values() {
            runner.request_stop();
        }
        for (_, runner) in runners {
            runner.end().await;
        }
    }
}
