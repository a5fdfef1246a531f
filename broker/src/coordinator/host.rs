//! Connects a coordinator to the partitions of its internal topic: appends the coordinator's records, and reports the
//! results to it.
//!
//! A coordinator partition is loaded by reading its log, once that is open. From the moment this broker leads the
//! partition until the load ends, requests get COORDINATOR_LOAD_IN_PROGRESS. After a failed append, the coordinator
//! partition is loaded again: at once if the disk has lost the records, and after a pause if the log has refused them.

use std::collections::{BTreeMap, BTreeSet};

use klamm_consensus::Topic;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicId;
use klamm_protocol::record::Batches;
use klamm_storage::{FetchedBatches, LogKey, LogRead};

use crate::IoQueueId;
use crate::base::deadlines::earliest;
use crate::base::ids::Waiter;
use crate::context::Context;
use crate::coordinator::partitions::{BatchesToAppend, LoadId, LoadedLog, PartitionLifecycle};
use crate::job::{Job, ReadFailure};
use crate::replica::{HostedPartition, Replicas};

/// The bytes of log that one step of a load replays. A step takes a few milliseconds, during which no other event is
/// handled.
const LOAD_STEP_BYTES: usize = 256 << 10;

/// The pause before a coordinator partition is reloaded after the log has refused its records. The partition may write
/// as soon as it is loaded, and the log may refuse that too. Without a pause, this would loop for ever within one
/// event.
const RELOAD_PAUSE_MS: u64 = 1_000;

/// A coordinator that stores its state in the partitions of an internal topic.
pub(super) trait HostedCoordinator {
    fn partitions(&self) -> &dyn PartitionLifecycle;

    fn partitions_mut(&mut self) -> &mut dyn PartitionLifecycle;
}

/// A coordinator and its internal topic. [`AnyHost`] has the code for the topic, which is the same for every
/// coordinator.
pub(super) struct CoordinatorHost<C: ?Sized> {
    /// The topic's name, and its id if it exists.
    name: &'static str,
    topic: Option<TopicId>,
    /// Whether anything was passed to the coordinator since its output was last taken.
    needs_poll: bool,
    /// Partitions whose log has refused a batch, with the time at which each is reloaded. Further batches for them come
    /// from a dropped state.
    paused: BTreeMap<i32, u64>,
    /// Partitions that are loaded once the last records of their logs are written, as a commit shows.
    unwritten: BTreeSet<i32>,
    /// Whether the broker is shutting down. Its logs are closed then, although it may still lead them, so nothing is
    /// loaded.
    is_stopped: bool,
    coordinator: C,
}

/// The host of any coordinator. A reference to a [`CoordinatorHost`] converts to it.
pub(super) type AnyHost = CoordinatorHost<dyn HostedCoordinator>;

impl<C: HostedCoordinator + 'static> CoordinatorHost<C> {
    /// Creates the host of a coordinator whose internal topic is `name`.
    pub(crate) fn new(name: &'static str, coordinator: C) -> CoordinatorHost<C> {
        CoordinatorHost {
            name,
            topic: None,
            needs_poll: false,
            paused: BTreeMap::new(),
            unwritten: BTreeSet::new(),
            is_stopped: false,
            coordinator,
        }
    }

    pub(crate) fn as_any(&mut self) -> &mut AnyHost {
        self
    }
}

impl<C: HostedCoordinator + ?Sized> CoordinatorHost<C> {
    /// Returns the coordinator for mutation, and marks it as needing a poll.
    pub(crate) fn coordinator_mut(&mut self) -> &mut C {
        self.needs_poll = true;
        &mut self.coordinator
    }

    pub(crate) fn coordinator(&self) -> &C {
        &self.coordinator
    }

    /// The coordinator, if it may have new output.
    pub(crate) fn take_if_changed(&mut self) -> Option<&mut C> {
        std::mem::take(&mut self.needs_poll).then_some(&mut self.coordinator)
    }

    pub(crate) fn needs_poll(&self) -> bool {
        self.needs_poll
    }

    pub(crate) fn partition_count(&self) -> i32 {
        self.coordinator.partitions().partition_count()
    }

    /// The key of a partition's log, if the internal topic exists.
    pub(crate) fn log_key(&self, partition: i32) -> Option<LogKey> {
        self.topic.map(|topic_id| LogKey { topic_id, partition })
    }

    /// Whether `key` is a partition of the coordinator's internal topic.
    pub(crate) fn owns(&self, key: LogKey) -> bool {
        self.topic == Some(key.topic_id)
    }
}

impl AnyHost {
    fn partitions(&mut self) -> &mut dyn PartitionLifecycle {
        self.coordinator_mut().partitions_mut()
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        earliest([
            self.coordinator.partitions().next_deadline_ms(),
            self.paused.values().copied().min(),
        ])
    }

    pub(crate) fn tick(&mut self, cx: &mut Context, replicas: &Replicas) {
        let due = self
            .paused
            .iter()
            .filter(|(_, until_ms)| **until_ms <= cx.now.elapsed_ms);
        let due: Vec<LogKey> = due
            .filter_map(|(partition, _)| self.log_key(*partition))
            .collect();
        for key in due {
            self.reload(cx, replicas, key);
        }
        let deadline_ms = self.coordinator.partitions().next_deadline_ms();
        if deadline_ms.is_some_and(|deadline_ms| deadline_ms <= cx.now.elapsed_ms) {
            self.partitions().tick(cx.now);
        }
    }

    // ---- the topic

    /// Drops a coordinator partition without reloading it. Clients have to find another coordinator.
    pub(crate) fn unload(&mut self, partition: i32) {
        self.paused.remove(&partition);
        self.unwritten.remove(&partition);
        self.partitions().unload(partition);
    }

    /// Drops all coordinator partitions, and sets the topic's partition count.
    fn reset(&mut self, partition_count: i32) {
        self.paused.clear();
        self.unwritten.clear();
        self.partitions().reset(partition_count);
    }

    /// Drops all coordinator partitions for good, because the broker is shutting down.
    pub(crate) fn stop(&mut self) {
        self.is_stopped = true;
        self.reset(self.partition_count());
    }

    /// Handles deleted topics. If the internal topic is among them, drops all of the coordinator's state.
    pub(crate) fn on_topics_deleted(&mut self, names: &BTreeSet<Str>) {
        if names.contains(self.name) {
            self.reset(self.partition_count());
            self.topic = None;
        }
    }

    /// Handles a topic that was created or changed. If the internal topic has an unexpected partition count, ids hash
    /// to other partitions, so everything is loaded again.
    pub(crate) fn on_topic_exists(&mut self, cx: &mut Context, replicas: &Replicas, topic: &Topic) {
        if *topic.name != *self.name {
            return;
        }
        let topic_id = topic.id;
        self.topic = Some(topic_id);
        let partition_count =
            i32::try_from(topic.partitions.len()).expect("partitions are counted in 32 bits");
        if partition_count != self.partition_count() {
            self.reset(partition_count);
            for partition in 0..partition_count {
                self.load(cx, replicas, LogKey { topic_id, partition });
            }
        }
    }

    /// The topic's partitions in a log directory.
    pub(crate) fn partitions_in_dir(&self, replicas: &Replicas, io_queue: IoQueueId) -> Vec<LogKey> {
        let keys = (0..self.partition_count()).map_while(|partition| self.log_key(partition));
        let in_dir = |key: &LogKey| {
            replicas
                .get(key)
                .is_some_and(|slot| matches!(slot, HostedPartition::Online(_)) && slot.io_queue() == io_queue)
        };
        keys.filter(in_dir).collect()
    }

    // ---- appending

    /// Appends the coordinator's batches, and reports the results to it.
    pub(crate) fn append(&mut self, cx: &mut Context, replicas: &mut Replicas, batches: BatchesToAppend) {
        for (partition, batch) in batches {
            let Some(key) = self
                .log_key(partition)
                .filter(|_| !self.paused.contains_key(&partition))
            else {
                continue;
            };
            let topic = self.name;
            match batch.map(|batch| replicas.append_own(cx, key, batch)) {
                Ok(Ok(placed)) => self.partitions().appended(partition, placed.last_offset),
                Ok(Err(code)) => {
                    tracing::error!(
                        topic,
                        partition,
                        ?code,
                        "a coordinator's records could not be appended"
                    );
                    self.pause(cx, replicas, key);
                }
                Err(error) => {
                    tracing::error!(topic, partition, %error, "a coordinator's record could not be encoded");
                    self.pause(cx, replicas, key);
                }
            }
        }
    }

    /// Drops a coordinator partition whose records the log has refused. The partition counts as loading until the pause
    /// is over.
    fn pause(&mut self, cx: &Context, replicas: &Replicas, key: LogKey) {
        self.unload(key.partition);
        if replicas.leader(&key).is_ok() {
            self.partitions().start_loading(key.partition);
        }
        self.paused
            .insert(key.partition, cx.now.elapsed_ms + RELOAD_PAUSE_MS);
    }

    /// Deletes the records before `offset`, which are obsolete.
    pub(crate) fn prune(&mut self, cx: &mut Context, replicas: &mut Replicas, partition: i32, offset: i64) {
        if let Some(key) = self.log_key(partition)
            && let Err(code) = replicas.delete_records(cx, key, offset)
        {
            tracing::warn!(
                topic = self.name,
                partition,
                ?code,
                "old records cannot be deleted"
            );
        }
    }

    // ---- loading

    /// Drops a coordinator partition whose state differs from its log, and loads it again if possible.
    pub(crate) fn reload(&mut self, cx: &mut Context, replicas: &Replicas, key: LogKey) {
        self.unload(key.partition);
        if replicas.leader(&key).is_ok() {
            self.load(cx, replicas, key);
        }
    }

    /// Starts to load a coordinator partition from its log. If the log is not open yet, call this again once it is.
    ///
    /// Until then, the partition counts as loading, because FindCoordinator already returns this broker. With
    /// NOT_COORDINATOR, clients would look for another coordinator, and some of them (librdkafka) would report an error
    /// to the application.
    pub(crate) fn load(&mut self, cx: &mut Context, replicas: &Replicas, key: LogKey) {
        self.paused.remove(&key.partition);
        self.unwritten.remove(&key.partition);
        match replicas.get(&key).filter(|_| !self.is_stopped) {
            // This load only marks the partition as loading, and reads nothing. The next call replaces it.
            Some(HostedPartition::Idle(_) | HostedPartition::Opening(_)) => {
                self.partitions().start_loading(key.partition);
            }
            Some(HostedPartition::Online(partition)) if partition.serves() && !partition.log.is_offline() => {
                let from = partition.log.log_start_offset();
                let load = self.partitions().start_loading(key.partition);
                // Records that this broker has just replicated as a follower cannot be read until they are written, but
                // the load must include them.
                match partition.log.written_end() < partition.log.log_end_offset() {
                    true => drop(self.unwritten.insert(key.partition)),
                    false => self.load_from(cx, replicas, key, load, from),
                }
            }
            _ => {}
        }
    }

    /// Handles an advance of a partition's high watermark.
    pub(crate) fn on_committed(
        &mut self,
        cx: &mut Context,
        replicas: &Replicas,
        key: LogKey,
        high_watermark: i64,
    ) {
        match self.unwritten.contains(&key.partition) {
            true => self.load(cx, replicas, key),
            false => self.partitions().committed(key.partition, high_watermark),
        }
    }

    fn load_from(&mut self, cx: &mut Context, replicas: &Replicas, key: LogKey, load: LoadId, from: i64) {
        let Ok(partition) = replicas.leader(&key) else {
            self.partitions().load_failed(load);
            return;
        };
        let end = partition.log.log_end_offset();
        if from >= end {
            let source = LoadedLog {
                end_offset: end,
                leader_epoch: partition.leader_epoch,
                may_lack_records: replicas.dirs().was_unclean(partition.io_queue),
                follows_loss: partition.leads_after_loss,
                reuses_offsets: partition.reused_offset().is_some(),
                has_followed: partition.backlog_end.is_some(),
            };
            self.partitions().finish_loading(cx.now, load, source);
            return self
                .partitions()
                .committed(key.partition, partition.high_watermark());
        }
        match partition.read(from, end, LOAD_STEP_BYTES, true) {
            Ok(LogRead::Ready(extents)) => self.load_records(cx, replicas, key, load, &extents),
            Ok(LogRead::Job(job)) => {
                let waiter = Waiter::Load(key, load.sequence);
                cx.job(Job::read(waiter, vec![(partition.io_queue, job.copied())]));
            }
            Err(code) => self.cannot_load(key, load, code.name()),
        }
    }

    /// Handles the records that a job has read for a load.
    pub(crate) fn on_read(
        &mut self,
        cx: &mut Context,
        replicas: &Replicas,
        key: LogKey,
        sequence: u64,
        result: Option<Result<FetchedBatches, ReadFailure>>,
    ) {
        let load = LoadId {
            partition: key.partition,
            sequence,
        };
        match result {
            Some(Ok(extents)) => self.load_records(cx, replicas, key, load, &extents),
            // A segment was deleted during the read. Start again at the new log start offset.
            Some(Err(ReadFailure::Gone)) => {
                if self.partitions().load_failed(load) {
                    self.reload(cx, replicas, key);
                }
            }
            Some(Err(ReadFailure::Disk)) | None => {
                self.partitions().load_failed(load);
            }
        }
    }

    fn load_records(
        &mut self,
        cx: &mut Context,
        replicas: &Replicas,
        key: LogKey,
        load: LoadId,
        extents: &FetchedBatches,
    ) {
        for batch in Batches::new(extents.records.to_bytes()) {
            let loaded = match batch {
                Ok(batch) => {
                    let loaded = self.partitions().load_batch(load, &batch);
                    loaded.map_err(|error| error.to_string())
                }
                Err(error) => Err(error.to_string()),
            };
            if let Err(error) = loaded {
                return self.cannot_load(key, load, &error);
            }
        }
        // All batches up to the end were deleted.
        let from = if extents.records.is_empty() {
            i64::MAX
        } else {
            extents.next_offset
        };
        self.load_from(cx, replicas, key, load, from);
    }

    fn cannot_load(&mut self, key: LogKey, load: LoadId, error: &str) {
        tracing::error!(
            topic = self.name,
            partition = key.partition,
            error,
            "a coordinator's partition cannot be loaded"
        );
        self.partitions().load_failed(load);
    }
}
