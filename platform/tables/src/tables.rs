//! [`Tables`]: starts and ends the writers of a node. Without tables it has no thread, task or connection.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use klamm_client::{Cluster, ConnectionPool, Error};
use klamm_http::PlatformService;
use klamm_support::memory::MemoryPermit;
use klamm_support::sync::lock;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::admission::{self, WaitingTable};
use crate::blocking::TIMEOUT;
use crate::catalog;
use crate::context::{Config, TableContext};
use crate::login::CatalogLogins;
use crate::registry::SchemaPolicy;
use crate::status_log::{self, StatusLog, TableSpec, TableStatus, Topics};
use crate::writer;

const PAUSE: Duration = Duration::from_millis(200);

/// How often tables without memory are tried again.
const ADMISSION_INTERVAL: Duration = Duration::from_secs(5);

/// Runs this broker's table writers, and lists the tables of the whole cluster.
#[derive(Clone)]
pub struct Tables {
    node: Arc<TableContext>,
    running: Arc<Mutex<RunningWriters>>,
}

#[derive(Default)]
struct RunningWriters {
    follower: Option<AbortHandle>,
    writers: Vec<WriterHandle>,
    waiting: Vec<WaitingTable>,
    /// Runs [`Tables::admit_waiting`] while a table waits.
    admitter: Option<AbortHandle>,
}

struct WriterHandle {
    spec: TableSpec,
    /// Dropping it ends the thread.
    alive: Option<watch::Sender<()>>,
    thread: JoinHandle<()>,
    /// The thread's permit, which passes to its successor.
    memory: Weak<MemoryPermit>,
}

impl Tables {
    /// Creates the tables of a node. Nothing runs before [`Tables::set`].
    pub fn new(config: Config) -> Tables {
        Tables::with_policy(config, SchemaPolicy::default())
    }

    /// Like [`Tables::new`], with a limit on the schemas that a table may show.
    pub fn with_policy(config: Config, schema_policy: SchemaPolicy) -> Tables {
        let node = TableContext {
            pool: ConnectionPool::new(config.cluster.clone()),
            config,
            schema_policy,
            writer: rand::random(),
            token_key: rand::random(),
            topics: watch::Sender::default(),
            status_log: watch::Sender::default(),
            merging: Mutex::default(),
            reporting: tokio::sync::Mutex::default(),
        };
        Tables {
            node: Arc::new(node),
            running: Arc::default(),
        }
    }

    /// Starts and stops writers to match the cluster's metadata. Must be called inside a runtime.
    pub fn set(&self, topics: Topics) {
        let mut running = self.running();
        let own = Vec::from_iter(
            topics
                .wanted
                .iter()
                .filter(|one| one.writer == self.node.config.node_id)
                .cloned(),
        );
        let is_needed = topics.has_board || !topics.wanted.is_empty();
        self.node.topics.send_replace(topics);
        if is_needed && running.follower.is_none() {
            running.follower = Some(tokio::spawn(follow(Arc::clone(&self.node))).abort_handle());
        }
        for writer in running
            .writers
            .iter_mut()
            .filter(|writer| !own.contains(&writer.spec))
        {
            writer.alive = None;
        }
        self.start_writers(&mut running, own);
        if !running.waiting.is_empty() && running.admitter.is_none() {
            running.admitter = Some(tokio::spawn(self.clone().admit_waiting()).abort_handle());
        }
    }

    /// Starts the writers that do not run yet. Those without memory become the waiting tables.
    fn start_writers(&self, running: &mut RunningWriters, specs: Vec<TableSpec>) {
        running.writers.retain(|writer| !writer.thread.is_finished());
        running.waiting.clear();
        for spec in specs {
            let earlier = running
                .writers
                .iter()
                .position(|writer| writer.spec.folder == spec.folder);
            if earlier.is_some_and(|at| running.writers[at].alive.is_some()) {
                continue;
            }
            let inherited = earlier.and_then(|at| running.writers[at].memory.upgrade());
            let permit = match inherited.map_or_else(|| admission::admit().map(Arc::new), Ok) {
                Ok(permit) => permit,
                Err(error) => {
                    let reason = error.to_string();
                    running.waiting.push(WaitingTable { spec, reason });
                    continue;
                }
            };
            let memory = Arc::downgrade(&permit);
            let earlier = earlier.map(|at| running.writers.swap_remove(at).thread);
            let (alive, ended) = watch::channel(());
            let (node, runtime, its) = (
                Arc::clone(&self.node),
                tokio::runtime::Handle::current(),
                spec.clone(),
            );
            // Store calls block. Each writer has its own thread, so a store that is down blocks none of the broker's
            // threads.
            let thread = std::thread::Builder::new()
                .name("klamm-table".to_owned())
                .spawn(move || {
                    drop(earlier.map(JoinHandle::join));
                    writer::run(&node, &its, &runtime, ended);
                    drop(permit);
                });
            let alive = Some(alive);
            match thread {
                Ok(thread) => running.writers.push(WriterHandle {
                    spec,
                    alive,
                    thread,
                    memory,
                }),
                Err(error) => tracing::error!("the table of {} has no thread: {error}", spec.topic),
            }
        }
    }

    /// Reports the waiting tables, and starts them once there is memory.
    async fn admit_waiting(self) {
        loop {
            let reporting = self.node.reporting.lock().await;
            let waiting = self.running().waiting.clone();
            let report = Box::pin(admission::report(&self.node, &waiting));
            if let Ok(Err(error)) = tokio::time::timeout(TIMEOUT, report).await {
                tracing::warn!(
                    "{} tables have no memory, and cannot say so: {error}",
                    waiting.len()
                );
            }
            drop(reporting);
            tokio::time::sleep(ADMISSION_INTERVAL).await;
            let mut running = self.running();
            let specs = running.waiting.iter().map(|table| table.spec.clone()).collect();
            self.start_writers(&mut running, specs);
            if running.waiting.is_empty() {
                running.admitter = None;
                return;
            }
        }
    }

    /// All tables of the cluster, by name.
    pub fn list(&self) -> Vec<TableStatus> {
        self.node.listed()
    }

    /// The id of this node, as in [`TableStatus::node`].
    pub fn node_id(&self) -> i32 {
        self.node.config.node_id
    }

    /// Returns once the cluster has a table, or once it has none.
    pub async fn wait_until(&self, has_any: bool) {
        let (mut topics, mut status_log) = (self.node.topics.subscribe(), self.node.status_log.subscribe());
        while (self.node.topics.borrow().wanted.is_empty() && self.list().is_empty()) == has_any {
            tokio::select! {
                _ = topics.changed() => {}
                _ = status_log.changed() => {}
            }
        }
    }

    /// The REST catalog of a port with these logins, which it exchanges for tokens.
    pub fn catalog(&self, logins: CatalogLogins) -> PlatformService {
        catalog::part(Arc::clone(&self.node), logins)
    }

    /// Ends all work. The next writer reads again what is not committed.
    pub fn stop(&self) {
        let running = std::mem::take(&mut *self.running());
        running
            .follower
            .iter()
            .chain(&running.admitter)
            .for_each(AbortHandle::abort);
    }

    fn running(&self) -> MutexGuard<'_, RunningWriters> {
        lock(&self.running)
    }
}

/// Keeps this node's copy of the status topic up to date.
async fn follow(node: Arc<TableContext>) {
    let mut topics = node.topics.subscribe();
    loop {
        drop(
            topics
                .wait_for(|topics| topics.has_board || !topics.wanted.is_empty())
                .await,
        );
        if let Err(error) = Box::pin(read_status_log(&node)).await {
            tracing::debug!("{} cannot be read: {error}", status_log::STATUS_TOPIC);
        }
        node.status_log.send_replace(StatusLog::default());
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns when the topic has to be read from its beginning.
async fn read_status_log(node: &TableContext) -> Result<(), Error> {
    let cluster = Cluster::connect(node.config.cluster.clone()).await?;
    if !node.topics.borrow().has_board {
        status_log::create(&cluster).await?;
    }
    let (mut consumer, place) = (status_log::consumer(&cluster), status_log::topic_partition());
    let end = status_log::end(&cluster).await?;
    node.status_log
        .send_modify(|status_log| status_log.first_end = Some(end));
    loop {
        let records = consumer.poll(Duration::from_secs(10)).await?;
        if consumer.take_reset(&place) || consumer.take_truncation(&place) {
            return Ok(());
        }
        let next = consumer.positions().get(&place).copied().unwrap_or(0);
        node.status_log.send_if_modified(|status_log| {
            for record in &records {
                status_log.apply(
                    record.offset,
                    record.key.as_deref().unwrap_or_default(),
                    record.value.as_deref(),
                );
            }
            std::mem::replace(&mut status_log.next, next) != next
        });
    }
}
