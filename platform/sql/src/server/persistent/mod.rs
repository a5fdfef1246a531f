//! Runs a thread of a persistent query, and starts it again after failures.
//!
//! Each thread on each node is a `worker`, and a `member` of the query's group, whose leader makes the
//! `assignment` of tasks. A worker's `outlet` writes results, changes of state and offsets in one
//! transaction. The changelog topics are authoritative; workers keep `copies` of them on the disk for the
//! tasks that they run or stand by for.

mod assignment;
mod copies;
mod health;
mod member;
mod outlet;
mod worker;

use std::time::Duration;

use klamm_http::acl::Operation;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

pub use self::health::Health;
pub use self::outlet::RECORD_BYTES_MAX;
use self::worker::{ENDING, Worker};
use super::failure::Failure;
use super::means::Means;
use super::rights;
use crate::engine::Topology;
use crate::world::Query;

/// The pause before a failed query is restarted.
const BACKOFF: Duration = Duration::from_secs(2);

/// Runs a query until it is asked to stop. Then it has a few seconds to commit and leave its group, even if brokers
/// do not answer.
pub async fn run(
    means: Means,
    query: Query,
    thread: usize,
    stop: watch::Receiver<bool>,
    health: watch::Sender<Health>,
) {
    let mut stopped = stop.clone();
    let late = async {
        // The sender exists as long as the query.
        let _ = stopped.wait_for(|stop| *stop).await;
        sleep(ENDING).await;
    };
    tokio::select! {
        () = go_on(&means, &query, thread, stop, &health) => {}
        () = late => tracing::warn!("query {}: its end could not be told to the brokers", query.id),
    }
}

/// Refuses to start while the owner lacks a right. The query's rights to its own topics do not count here.
fn check_owner(means: &Means, query: &Query) -> Result<(), Failure> {
    let Some(owner) = &means.account else {
        return Ok(());
    };
    let topology = Topology::new(&query.plan.root);
    let sources = topology.inputs.iter().filter_map(|input| input.from.source());
    let read = sources.map(|source| (Operation::Read, &source.topic));
    read.chain([(Operation::Write, &query.sink.topic)])
        .try_for_each(|(operation, topic)| rights::require(owner, operation, topic))
        .map_err(Failure::Away)
}

/// Restarts the query when a broker or the disk fails. After an error of the query itself, a restart is useless:
/// waits until it is stopped.
async fn go_on(
    means: &Means,
    query: &Query,
    thread: usize,
    mut stop: watch::Receiver<bool>,
    health: &watch::Sender<Health>,
) {
    while !*stop.borrow() {
        let work = async {
            check_owner(means, query)?;
            Worker::start(means, query, thread, health)
                .await?
                .run(&mut stop)
                .await
        };
        let Err(failure) = work.await else { return };
        health.send_modify(|health| {
            health.failure = Some(failure.to_string());
            health.tasks.clear();
        });
        let stopped = stop.wait_for(|stop| *stop);
        match failure {
            Failure::Client(_) | Failure::Away(_) => {
                tracing::warn!("query {}: {failure}; it begins again", query.id);
                let _ = timeout(BACKOFF, stopped).await;
            }
            Failure::Said(said) => {
                tracing::error!("query {} has stopped: {said}", query.id);
                let _ = stopped.await;
            }
        }
    }
}
