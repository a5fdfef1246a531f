//! A worker: runs its share of the connectors, and handles requests about all of them.
//!
//! Begin at [`Worker::start`]. `state` has the data that all workers share, `shared` reads and writes it, and `herder`
//! starts and stops connectors and tasks accordingly. `operations` has the operations of the REST interface. Configs,
//! offsets and statuses are in topics, so a worker has no data of its own to lose.

mod accounts;
mod batches;
pub mod common_settings;
mod counts;
mod data_warnings;
mod generations;
mod group;
mod herder;
mod hosting;
mod java;
mod names;
mod notice_upkeep;
mod operations;
mod options;
pub(crate) mod owner;
pub(crate) mod pipeline;
pub(crate) mod producer_config;
mod providers;
mod recovery;
mod shared;
mod signals;
pub mod sink;
pub(crate) mod source;
mod source_transaction;
mod standby_hold;
pub(crate) mod state;
mod statuses;
pub(crate) mod task;
mod topic_limits;
mod upgrade;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use klamm_client::producer::ProducerOptions;
use klamm_client::topic_log::{Offsets, TopicLog};
use klamm_client::{Cluster, Producer};
use klamm_http::BrokerAuth;
use klamm_support::clock::unix_ms;
use klamm_support::sync::lock;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

pub use self::accounts::{TaskAccount, deleted_sink_groups, task_accounts};
pub use self::counts::ErrorTotals;
pub use self::data_warnings::data_warnings;
pub(crate) use self::group::WorkerMember;
use self::hosting::Hosting;
pub(crate) use self::operations::RestError;
pub use self::options::Options;
use self::shared::WorkerShared;
use self::state::RestartRequest;
use crate::ConnectError;
use crate::plugins::{Direction, PluginList};

/// A worker. Dropping it ends it; [`Worker::stop`] ends it cleanly.
pub(crate) struct Worker {
    shared: Arc<WorkerShared>,
    plugins: Arc<PluginList>,
    /// Dropping the sender ends the worker; the handle finishes when it has ended.
    running: Mutex<Option<(watch::Sender<()>, JoinHandle<()>)>>,
}

impl Worker {
    /// Reads the current state, joins the group, and starts this worker's share. With `brokers`, connectors act as their users.
    pub(crate) async fn start(
        brokers: Option<Arc<dyn BrokerAuth>>,
        cluster: Cluster,
        options: Options,
        plugins: PluginList,
    ) -> Result<Worker, ConnectError> {
        options.admit(brokers.is_some())?;
        let producing = ProducerOptions {
            linger: Duration::ZERO,
            create_topics: false,
            ..Default::default()
        };
        let topics = [options.settings.clone(), options.statuses.clone()];
        // With a pool, Fetches wait long while the topics are idle, and begin again when a partition gets a new leader.
        let mut topic_log = TopicLog::open(&cluster.pooled(), &topics).await?;
        let mut writer = Producer::start(cluster.clone(), producing);
        // The topic's `max.message.bytes` is the limit, not the size of a batch.
        writer.allow_records_up_to(usize::MAX);
        let plugins = Arc::new(plugins);
        let known = Arc::clone(&plugins);
        let is_sink_class = move |class: &str| {
            known
                .find(class)
                .is_some_and(|plugin| plugin.direction == Direction::Sink)
        };
        let shared = Arc::new(WorkerShared {
            is_sink_class: Box::new(is_sink_class),
            writer,
            sink_cluster: cluster.pooled(),
            cluster,
            identity: format!(
                "{} {:x} {:x} {}",
                options.worker,
                std::process::id(),
                unix_ms(),
                Hosting::of(brokers.as_ref()).word()
            ),
            options,
            brokers,
            state: Mutex::default(),
            group_denial: watch::Sender::new(None),
            read: watch::channel(Offsets::new()).0,
            own_statuses: watch::Sender::default(),
            unsaved_counts: Mutex::default(),
            positions: tokio::sync::Mutex::default(),
        });
        // Ignore restart requests from before this start.
        topic_log
            .read_to_end(|record| drop(shared.apply(&record)))
            .await?;
        shared.read.send_replace(topic_log.positions());
        if shared.is_read_only()
            && let Some(reason) = shared.read_only_reason().await
        {
            tracing::warn!("{reason}");
        }
        data_warnings::register(&shared);
        let (stopping, stopped) = watch::channel(());
        let (restarts, restarted) = mpsc::channel(16);
        let herder = tokio::spawn(herder::run(
            Arc::clone(&shared),
            Arc::clone(&plugins),
            stopped.clone(),
            restarted,
        ));
        tokio::spawn(follow(Arc::clone(&shared), topic_log, stopped, restarts));
        Ok(Worker {
            shared,
            plugins,
            running: Mutex::new(Some((stopping, herder))),
        })
    }

    /// Ends the tasks and leaves the group; returns when both are done.
    pub(crate) async fn stop(&self) {
        // A second call has nothing to wait for.
        let running = lock(&self.running).take();
        if let Some((stopping, herder)) = running {
            drop(stopping);
            // A panic was logged already.
            let _ = herder.await;
        }
    }

    /// Why this worker must not change connectors; `None` if it may.
    pub(crate) async fn read_only_reason(&self) -> Option<String> {
        self.shared.read_only_reason().await
    }

    /// The error with which the brokers keep this worker out of its group, so that it runs no connector.
    pub(crate) fn group_denial(&self) -> Option<String> {
        self.shared.group_denial.borrow().clone()
    }
}

/// Reads the config and status topics continuously, and applies their records to the state.
async fn follow(
    shared: Arc<WorkerShared>,
    mut topic_log: TopicLog,
    mut stopped: watch::Receiver<()>,
    restarts: mpsc::Sender<RestartRequest>,
) {
    loop {
        let next = tokio::select! {
            next = topic_log.next(Duration::from_secs(60)) => next,
            _ = stopped.changed() => return,
        };
        match next {
            Ok(records) => {
                let requests: Vec<RestartRequest> =
                    records.iter().filter_map(|record| shared.apply(record)).collect();
                shared.read.send_replace(topic_log.positions());
                for restart in requests {
                    // The receiver exists as long as this task.
                    let _ = restarts.send(restart).await;
                }
            }
            Err(error) => {
                tracing::warn!("what the workers have agreed on cannot be read at present: {error}");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}
