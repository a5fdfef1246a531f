//! [`UpstreamObserver`]: keeps the order plans of a query up to date, and reads the snapshots for its tasks.
//!
//! It uses the server's rights, since a query's owner need not have any for the queries upstream. It reads only offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use klamm_client::{Admin, Cluster, ConnectionPool, Error};
use klamm_protocol::Str;
use klamm_support::clock::unix_ms;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::dataflow::Dataflow;
use super::order_plan::OrderPlan;
use super::progress::{InputProgress, ProgressSnapshot};
use super::scheduler::{InputScheduler, SnapshotNeed};
use super::stage::Stage;
use crate::metastore::Metastore;
use crate::server::services::QueryServices;
use crate::server::topic_reads::{LogEnd, find_topic, log_ends};

/// The bounds of the time between two snapshots. It grows while nothing moves.
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_secs(2);

/// How often a task updates a watermark that no row waits for, or looks whether its own sources have become idle.
const WATERMARK_INTERVAL: Duration = Duration::from_secs(1);

/// How long tasks wait for a snapshot. A slower one counts for a later round.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_millis(100);

/// How long partition counts are cached.
const PARTITIONS_AGE_MAX: Duration = Duration::from_secs(10);

pub(crate) struct UpstreamObserver {
    own: Vec<Stage>,
    metastore: watch::Receiver<Arc<Metastore>>,
    pool: Arc<ConnectionPool>,
    dataflow: Dataflow,
    plans: Vec<Arc<OrderPlan>>,
    /// `None` while the query reads no topic that SQL writes.
    reader: Option<SnapshotReader>,
    /// At most one request, which returns its copy of the reader.
    in_flight: JoinSet<Result<(SnapshotReader, ProgressSnapshot), Error>>,
    requested_at: Instant,
    moved_at: Instant,
    /// Why the last snapshot has failed.
    pub failure: Option<String>,
}

#[derive(Clone)]
struct SnapshotReader {
    cluster: Cluster,
    groups: BTreeSet<Str>,
    topics: BTreeSet<Str>,
    /// Those of the topics that running queries write.
    written: BTreeSet<Str>,
    partitions: BTreeMap<Str, i32>,
    counted_at: Instant,
}

impl UpstreamObserver {
    /// Makes the first order plans for `own`, the stages of the observing query.
    pub(crate) async fn start(services: &QueryServices, own: Vec<Stage>) -> Result<UpstreamObserver, Error> {
        let mut observer = UpstreamObserver {
            own,
            metastore: services.metastore.subscribe(),
            pool: services.server_pool(),
            dataflow: Dataflow::default(),
            plans: Vec::new(),
            reader: None,
            in_flight: JoinSet::new(),
            requested_at: Instant::now(),
            moved_at: Instant::now(),
            failure: None,
        };
        observer.metastore.mark_changed();
        observer.update_plans().await?;
        Ok(observer)
    }

    pub(crate) fn plan(&self, part: usize) -> &Arc<OrderPlan> {
        &self.plans[part]
    }

    /// Makes new plans if a statement has changed the queries upstream.
    pub(crate) async fn update_plans(&mut self) -> Result<(), Error> {
        if !self.metastore.has_changed().unwrap_or(false) {
            return Ok(());
        }
        let metastore = Arc::clone(&self.metastore.borrow_and_update());
        let dataflow = Dataflow::new(&self.own, &metastore);
        if dataflow == self.dataflow {
            return Ok(());
        }
        self.in_flight = JoinSet::new();
        self.reader = None;
        let topics = dataflow.topics();
        if !topics.is_empty() {
            let reader = self.reader.insert(SnapshotReader {
                cluster: Cluster::connect_through(&self.pool).await?,
                groups: dataflow.groups(),
                topics,
                written: dataflow.written_topics(),
                partitions: BTreeMap::new(),
                counted_at: Instant::now(),
            });
            reader.count_partitions().await?;
        }
        self.dataflow = dataflow;
        self.make_plans();
        Ok(())
    }

    /// When [`UpstreamObserver::observe`] has something to do for this task, or its windows may close by the clock;
    /// `None` if the task waits for neither.
    ///
    /// While it waits, the pause between snapshots is a quarter of the time since any task had news, so that a long wait
    /// costs few requests.
    pub(crate) fn due(&self, scheduler: &InputScheduler) -> Option<Instant> {
        Some(match scheduler.snapshot_need()? {
            SnapshotNeed::OwnSources => Instant::now() + WATERMARK_INTERVAL,
            _ if !self.in_flight.is_empty() => Instant::now() + INTERVAL_MIN,
            SnapshotNeed::Eventually => self.requested_at + WATERMARK_INTERVAL,
            SnapshotNeed::Again => {
                let still = self.requested_at.saturating_duration_since(self.moved_at);
                self.requested_at + (still / 4).clamp(INTERVAL_MIN, INTERVAL_MAX)
            }
            SnapshotNeed::Now => self.requested_at,
        })
    }

    /// Gives the tasks a snapshot, if one is due. While brokers fail, their records and windows keep waiting. A slow
    /// response reaches the tasks in a later call.
    pub(crate) async fn observe(&mut self, schedulers: &mut [&mut InputScheduler]) {
        let now = Instant::now();
        let is_due = schedulers
            .iter()
            .filter_map(|scheduler| self.due(scheduler))
            .any(|due| due <= now);
        let response = match self.reader.as_ref().filter(|_| is_due) {
            Some(reader) => {
                debug_assert!(self.in_flight.is_empty(), "a round gets only later snapshots");
                if schedulers
                    .iter()
                    .any(|scheduler| scheduler.snapshot_need() == Some(SnapshotNeed::Now))
                {
                    self.moved_at = now;
                }
                schedulers
                    .iter_mut()
                    .for_each(|scheduler| scheduler.before_snapshot());
                self.requested_at = now;
                self.in_flight.spawn(reader.clone().read());
                timeout(SNAPSHOT_TIMEOUT, self.in_flight.join_next())
                    .await
                    .ok()
                    .flatten()
            }
            None => self.in_flight.try_join_next(),
        };
        let Some(Ok(response)) = response else { return };
        let had_failed = self.failure.is_some();
        self.failure = response.as_ref().err().map(ToString::to_string);
        match response {
            Ok((reader, snapshot)) => {
                schedulers
                    .iter_mut()
                    .for_each(|scheduler| scheduler.observe(&snapshot));
                let has_other_partitions = self
                    .reader
                    .as_ref()
                    .is_some_and(|old| old.partitions != reader.partitions);
                self.reader = Some(reader);
                if has_other_partitions {
                    self.make_plans();
                }
            }
            Err(_) if had_failed => {}
            Err(error) => {
                tracing::warn!("a query waits, since it cannot read the progress of its inputs: {error}")
            }
        }
    }

    fn make_plans(&mut self) {
        let none = BTreeMap::new();
        let partitions = self.reader.as_ref().map_or(&none, |reader| &reader.partitions);
        let plan = |part| Arc::new(self.dataflow.order_plan(part, partitions));
        self.plans = (0..self.own.len()).map(plan).collect();
    }
}

impl SnapshotReader {
    /// Reads the committed progress of the groups upstream, and then the ends of the topics. In this order,
    /// the ends include all output of that progress. The reader is returned too, with its current partition
    /// counts.
    async fn read(mut self) -> Result<(SnapshotReader, ProgressSnapshot), Error> {
        let admin = Admin::new(self.cluster.clone());
        let mut snapshot = ProgressSnapshot {
            requested_at_ms: unix_ms(),
            ..ProgressSnapshot::default()
        };
        for group in &self.groups {
            let committed = admin.committed(group).await?.into_iter();
            // A tool commits no metadata.
            let progress = committed.map(|(topic_partition, committed)| {
                let progress = InputProgress::decode(&committed);
                (
                    topic_partition,
                    progress.unwrap_or(InputProgress::starting_at(committed.offset)),
                )
            });
            snapshot.groups.insert(group.clone(), progress.collect());
        }
        self.count_partitions().await?;
        // A query's committed output may lie behind the open transaction of another task.
        let (written, others): (Vec<_>, Vec<_>) = self
            .partitions
            .clone()
            .into_iter()
            .partition(|(topic, _)| self.written.contains(topic));
        for (topics, end) in [(written, LogEnd::HighWatermark), (others, LogEnd::LastStable)] {
            snapshot.ends.extend(log_ends(&self.cluster, &topics, end).await?);
        }
        Ok((self, snapshot))
    }

    /// Looks up the partition counts that are not cached. The whole cache expires at once.
    async fn count_partitions(&mut self) -> Result<(), Error> {
        if self.counted_at.elapsed() > PARTITIONS_AGE_MAX {
            self.partitions.clear();
            self.counted_at = Instant::now();
        }
        let admin = Admin::new(self.cluster.clone());
        for topic in &self.topics {
            if self.partitions.contains_key(topic) {
                continue;
            }
            // It is missing if a query upstream has not created its topics yet, or its source was deleted.
            if let Some((count, _)) = find_topic(&admin, topic).await? {
                self.partitions.insert(topic.clone(), count);
            }
        }
        Ok(())
    }
}
