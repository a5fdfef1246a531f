//! The SQL server. Each `node` applies the statements in the command topic (`commands`), and runs `persistent` queries
//! with their topics (`layout`), state (`store`, `state_dir`) and `saved_offsets`.
//! It also runs the push and pull queries of clients
//! (`transient`, `materialized`, `print`), and serves ksqlDB's REST API (`rest`, `inserts`, `websocket`, `statements`,
//! `ddl`, `explain`, `entities`). `processing_log` counts and logs the records that queries cannot process.
//! `authorization` decides what a Kafka user may see and change. Queries share a `thread_pool` and the connections in
//! `services`. `connectors` runs connector statements through the client in `connect`. `watermark` keeps event time in
//! order between tasks. `table_copies` keeps rows beyond a topic's retention, and `deletes` removes them.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};

use klamm_client::Options;
use klamm_http::{BrokerAuth, PlatformService};
use klamm_monitoring::account::RecordAccount;
use klamm_support::sync::lock;

pub use self::connect::ConnectClient;
pub use self::connectors::without_secrets;
use self::node::{COPY_WORK_PREFIX, Server};
use self::persistent::QueryHealth;
pub use self::persistent::QueryProgress;

mod added_partitions;
mod assertions;
mod authorization;
mod commands;
mod connect;
mod connectors;
mod consumers;
mod ddl;
mod deletes;
mod entities;
mod error;
mod event_time;
mod explain;
mod foreign_tombstones;
mod inserts;
mod key_requests;
mod layout;
mod materialized;
mod memory;
mod memtable;
mod names;
mod node;
mod partition_group;
mod persistent;
mod print;
mod processing_log;
mod query_facts;
mod record_limits;
mod rest;
mod saved_offsets;
mod schemas;
mod services;
mod state_dir;
mod statements;
mod store;
mod system;
mod table_content;
mod table_copies;
mod table_history;
mod thread_pool;
mod topic_reads;
mod transient;
mod transient_store;
mod watermark;
mod websocket;

/// The servers of this process, for its metrics.
static SERVERS: Mutex<Vec<Weak<Server>>> = Mutex::new(Vec::new());

/// Returns, by reason, how many records a persistent query in this process could not process since it last started.
pub fn fault_counts(query: &str) -> Vec<(&'static str, u64)> {
    query_health(query).counts.faults.counts().collect()
}

/// Returns how far the tasks of a persistent query in this process have come, and what is in their way.
pub fn query_progress(query: &str) -> QueryProgress {
    query_health(query).progress()
}

/// The account of one task of a persistent query. Only the sum over all tasks of the query has a meaning.
#[derive(Clone, Debug)]
pub struct TaskAccount {
    /// The query's id.
    pub query: String,
    /// The query's consumer group.
    pub group: String,
    /// The task's name, as in EXPLAIN.
    pub task: String,
    /// Its records, since the query was created.
    pub records: RecordAccount,
}

/// Returns the accounts of the tasks in this process.
pub fn task_accounts() -> Vec<TaskAccount> {
    let servers = lock(&SERVERS).clone();
    let mut found = Vec::new();
    for server in servers.iter().filter_map(Weak::upgrade) {
        for query in server.full_metastore().0.queries.keys() {
            let account = |(task, records)| TaskAccount {
                query: query.clone(),
                group: names::group_id(query).to_string(),
                task,
                records,
            };
            found.extend(server.accounts(query).into_iter().map(account));
        }
    }
    found
}

/// If the failed work with this name is the copy of a table's topic and no query, returns what is wrong and what to do.
pub fn copy_problem(name: &str) -> Option<String> {
    let topic = name.strip_prefix(COPY_WORK_PREFIX)?;
    let servers = lock(&SERVERS).clone();
    let problem = |server: &Weak<Server>| server.upgrade()?.shared().copiers.get(topic)?.problem();
    servers.iter().find_map(problem)
}

fn query_health(query: &str) -> QueryHealth {
    let servers = lock(&SERVERS).clone();
    let health = |server: &Weak<Server>| Some(server.upgrade()?.shared().runners.get(query)?.health());
    servers.iter().find_map(health).unwrap_or_default()
}

/// Creates the SQL server for a cluster. Existing queries resume as soon as the cluster is reachable. They keep their
/// state in `state_dir`, which is created for the first query.
/// With `brokers`, the statements and queries of their users run with those users' rights.
pub fn part(brokers: Option<Arc<dyn BrokerAuth>>, options: Options, state_dir: PathBuf) -> PlatformService {
    let server = Arc::new(Server::new(brokers, options, state_dir));
    let mut servers = lock(&SERVERS);
    servers.retain(|server| server.strong_count() > 0);
    servers.push(Arc::downgrade(&server));
    let following = tokio::spawn(commands::follow(Arc::clone(&server)));
    let rewriter = Arc::clone(&server);
    let rewriting = tokio::spawn(async move { rewriter.rewrite_hidden_rows().await });
    let mut part = PlatformService::new("SQL", rest::router(Arc::clone(&server)), rest::refuse);
    part.limits = klamm_http::Limits::for_parsed_bodies();
    let watched = Arc::clone(&server);
    part.work = Arc::new(move || watched.work());
    let closing = Arc::clone(&server);
    part.close = Box::new(move || closing.end_transient_queries());
    part.stop = Box::pin(async move {
        following.abort();
        rewriting.abort();
        server.stop().await;
    });
    part
}
