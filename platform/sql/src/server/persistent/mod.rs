//! Runs a worker of a persistent query, and restarts it after failures.
//!
//! Each node has one `worker` for each of the query's `num.stream.threads`. A worker is a future on the shared thread
//! pool, and uses the shared connections of the query's owner. It is a `member` of the query's group, whose leader
//! computes the `assignment` of tasks. Its `record_collector` writes results, state changes and offsets in one
//! transaction for each `commit_interval`, through a `pipelined_producer`. The changelog topics are authoritative; the
//! `state_manager` keeps local stores for the worker's active and standby tasks. `placement` notices equal keys that do
//! not meet, `topic_limits` checks each record before it is written, and `retention` keeps the results of old events and
//! long windows. `open_requests` has the keys that DELETE wants the tasks to forget.

mod accounts;
mod active_task;
mod assignment;
mod commit_interval;
mod health;
mod member;
mod open_requests;
mod pipelined_producer;
mod placement;
mod record_collector;
mod result_writer;
mod retention;
mod split_keys;
mod state_manager;
mod topic_configs;
mod topic_limits;
mod unsent_batches;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use klamm_client::{Cluster, ConnectionPool};
use klamm_http::acl::Operation;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

pub(crate) use self::health::QueryHealth;
pub use self::health::QueryProgress;
pub(crate) use self::retention::retention_for_windows;
use self::topic_configs::TopicConfigs;
use self::worker::{SHUTDOWN_TIMEOUT, Worker, stopped};
use super::authorization;
use super::error::ServerError;
use super::memory::MemoryReservation;
use super::services::QueryServices;
use super::thread_pool::RunPermit;
use crate::engine::Topology;
use crate::metastore::PersistentQuery;

/// The pause before a failed query is restarted.
const BACKOFF: Duration = Duration::from_secs(2);

/// A query that a refused record has stopped is restarted after this time at the latest. Its owner may have got the right
/// to change the topic's settings.
const REFUSED_BACKOFF: Duration = Duration::from_secs(60);

/// Runs a worker until `stop` is set. The worker then has a few seconds to commit and leave its group, and is dropped
/// after that even if the brokers do not respond.
pub(crate) async fn run(
    services: &QueryServices,
    query: &PersistentQuery,
    number: usize,
    stop: watch::Receiver<bool>,
    health: &watch::Sender<QueryHealth>,
) {
    let mut stop_signal = stop.clone();
    let late = async {
        stopped(&mut stop_signal).await;
        sleep(SHUTDOWN_TIMEOUT).await;
    };
    tokio::select! {
        () = run_with_restarts(services, query, number, stop, health) => {}
        () = late => tracing::warn!("query {}: its end could not be told to the brokers", query.id),
    }
}

/// Returns the connection pool for a query. Fails while the owner lacks the right to a source or the sink; the query's
/// rights to its internal topics do not count here.
fn connection_pool(
    services: &QueryServices,
    query: &PersistentQuery,
) -> Result<Arc<ConnectionPool>, ServerError> {
    let topology = Topology::new(&query.plan.root);
    let sources = topology.inputs.iter().filter_map(|input| input.from.source());
    let mut topics: Vec<&str> = sources.map(|source| source.topic.as_str()).collect();
    if let Some(owner) = &services.account {
        let read = topics.iter().map(|topic| (Operation::Read, *topic));
        read.chain([(Operation::Write, query.sink.topic.as_str())])
            .try_for_each(|(operation, topic)| authorization::require(owner, operation, topic))
            .map_err(ServerError::Unavailable)?;
    }
    topics.push(&query.sink.topic);
    Ok(services.pool(&query.id, &topics))
}

/// Runs the worker, and restarts it when a broker or the disk fails. An error of the query itself would recur, so after
/// one this function only waits for `stop`.
async fn run_with_restarts(
    services: &QueryServices,
    query: &PersistentQuery,
    number: usize,
    mut stop: watch::Receiver<bool>,
    health: &watch::Sender<QueryHealth>,
) {
    while !*stop.borrow() {
        let work = async {
            // Without memory, a new query still fixes its start offsets, or it would skip records.
            let memory = MemoryReservation::for_task().map_err(ServerError::Unavailable);
            let memory = match health.borrow().has_start {
                true => Ok(memory?),
                false => memory,
            };
            let permit = tokio::select! {
                permit = RunPermit::take() => permit,
                () = stopped(&mut stop) => return Ok(()),
            };
            let pool = connection_pool(services, query)?;
            let start = Worker::start(services, &pool, query, number, health, memory);
            let worker = permit.during(start).await?;
            worker.run(&mut stop).await
        };
        let Err(failure) = services.while_logged_in(work).await else {
            return;
        };
        health.send_modify(|health| {
            health.failure = Some(failure.to_string());
            health.tasks.clear();
        });
        match failure {
            ServerError::Client(_) | ServerError::Unavailable(_) => {
                tracing::warn!("query {}: {failure}; it begins again", query.id);
                let _ = timeout(BACKOFF, stopped(&mut stop)).await;
            }
            ServerError::Refused(refused) => {
                tracing::warn!("query {} waits, since {refused}", query.id);
                let accepted = async {
                    let pool = connection_pool(services, query)?;
                    let cluster = Cluster::connect_through(&pool).await?;
                    let configs = TopicConfigs::connect(services, &cluster).await?;
                    Ok::<_, ServerError>(topic_limits::await_acceptance(&configs, &refused).await?)
                };
                tokio::select! {
                    // After an error, the restart finds out whether it lasts.
                    _ = timeout(REFUSED_BACKOFF, accepted) => {}
                    () = stopped(&mut stop) => {}
                }
            }
            ServerError::Message(message) => {
                tracing::error!("query {} has stopped: {message}", query.id);
                stopped(&mut stop).await;
            }
        }
    }
}
