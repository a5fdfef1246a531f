//! Opens logs: when something needs them, and the others in the background.

use std::sync::Arc;

use klamm_consensus::Topic;
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::TopicId;
use klamm_storage::sys::Shortage;
use klamm_storage::{ExpectedLog, LogDamage, LogKey, OpenError, OpenOptions};

use crate::IoQueueId;
use crate::base::ids::Waiter;
use crate::base::limits::OPENING_MAX;
use crate::base::work_budget::BackgroundTask;
use crate::context::{Context, Notification};
use crate::job::{CheckpointEntry, OpenDone, OpenLog, topic_tag};
use crate::log_dirs::{Disk, LogLocation};
use crate::metadata::cluster::is_alone;
use crate::replica::leader_acks::LeaderAcks;
use crate::replica::maintenance::{BackgroundOpening, ShutdownPhase};
use crate::replica::metadata::log_config;
use crate::replica::partition::{Partition, has_source, name};
use crate::replica::{HostedPartition, OfflineReason, Replicas};
use crate::waiting::{WaitLimit, WaitTarget};

/// Logged for the first of possibly many logs.
const NO_SPACE_TO_OPEN: &str = "there is no room to open the log: its partition, and others like it, are out of service \
                               until there is some";

/// Logged for an error that concerns only one log.
const CANNOT_OPEN: &str = "the log cannot be opened, and its partition is out of service: let the broker's user read and \
                           write all its files, or mount the disk behind its link, and restart the broker";

/// Most logs that are created together with their topics.
const CREATED_AT_ONCE_MAX: usize = 128;

/// Logs that no request needs are opened in the background, so that their retention goes on. After a clean shutdown,
/// this begins with this delay (Kafka: `log.initial.task.delay.ms`); after a crash at once, since logs have to be
/// recovered.
const BACKGROUND_DELAY_MS: u64 = 30_000;

/// The pause between two steps of opening logs in the background: after a clean shutdown, and after a crash.
const BACKGROUND_PAUSE_MS: [u64; 2] = [10, 2];

/// No further log is opened in the background while this many are being opened.
const BACKGROUND_OPENING_MAX: usize = 8;

/// The time between two log lines about the progress of recovery.
const PROGRESS_MS: u64 = 5_000;

impl Replicas {
    /// Makes `waiter` wait until each of these logs is open or cannot be opened, or until the timeout. Returns `false`
    /// if there is nothing to wait for.
    pub(crate) fn wait_until_open(
        &mut self,
        cx: &mut Context,
        waiter: Waiter,
        keys: impl IntoIterator<Item = LogKey>,
        timeout_ms: u64,
    ) -> bool {
        let mut opening: Vec<LogKey> = keys.into_iter().collect();
        opening.retain(|key| self.partitions.get(key).is_some_and(HostedPartition::is_unopened));
        if opening.is_empty() {
            return false;
        }
        self.queue_open(opening.iter().copied());
        let levels = opening.into_iter().map(|key| (key, WaitTarget::Open));
        let wait_limit = WaitLimit {
            deadline_ms: Some(cx.now.elapsed_ms.saturating_add(timeout_ms)),
            connection: None,
        };
        self.waiting.park(waiter, levels, wait_limit);
        true
    }

    /// Like [`Replicas::wait_until_open`], for new topics: a client usually writes to them next. With very many new
    /// logs, each is created at its first write.
    pub(crate) fn wait_until_topics_open(
        &mut self,
        cx: &mut Context,
        waiter: Waiter,
        topics: &[TopicId],
        timeout_ms: u64,
    ) -> bool {
        let topics = topics.iter().filter_map(|id| cx.image.topic(*id));
        let keys = topics.flat_map(|topic| {
            let partitions = 0..i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
            let topic_id = topic.id;
            partitions.map(move |partition| LogKey { topic_id, partition })
        });
        let keys: Vec<LogKey> = keys.take(CREATED_AT_ONCE_MAX + 1).collect();
        keys.len() <= CREATED_AT_ONCE_MAX && self.wait_until_open(cx, waiter, keys, timeout_ms)
    }

    /// Queues logs to be opened.
    pub(crate) fn queue_open(&mut self, keys: impl IntoIterator<Item = LogKey>) {
        let is_idle = |key: &LogKey| matches!(self.partitions.get(key), Some(HostedPartition::Idle(_)));
        let idle = keys.into_iter().filter(is_idle).collect();
        self.openings.queue_for_request(idle);
    }

    /// Queues a log that the broker itself needs to be opened.
    pub(crate) fn queue_for_broker(&mut self, key: LogKey) {
        if matches!(self.partitions.get(&key), Some(HostedPartition::Idle(_))) {
            self.openings.queue_for_broker(key);
        }
    }

    /// Queues a log to be opened for a transaction marker. Each retry of the marker may call this again.
    pub(crate) fn queue_for_marker(&mut self, key: LogKey) {
        if matches!(self.partitions.get(&key), Some(HostedPartition::Idle(_))) {
            self.openings.queue_for_marker(key);
        }
    }

    /// Starts to open the next queued logs, unless too many are being opened.
    pub(crate) fn open_queued(&mut self, cx: &mut Context) {
        while self.partitions.opening() < self.opening_max(cx, OPENING_MAX)
            && let Some(key) = self.openings.next()
        {
            if !matches!(self.closing, ShutdownPhase::No) {
                self.abandon(cx, key, ErrorCode::NOT_LEADER_OR_FOLLOWER);
            } else if self.begin_opening(cx, &key) == Some(false) {
                self.abandon(cx, key, ErrorCode::KAFKA_STORAGE_ERROR);
            }
        }
    }

    /// Starts to open an idle log. Returns whether that succeeded; `None` if the log is not idle.
    pub(super) fn begin_opening(&mut self, cx: &mut Context, key: &LogKey) -> Option<bool> {
        let Some(HostedPartition::Idle(location)) = self.partitions.get(key) else {
            return None;
        };
        let location = *location;
        let topic = cx.image.topic(key.topic_id).cloned()?;
        self.open_log(cx, &topic, *key, location);
        Some(matches!(
            self.partitions.get(key),
            Some(HostedPartition::Opening(_))
        ))
    }

    fn open_log(&mut self, cx: &mut Context, topic: &Topic, key: LogKey, location: LogLocation) {
        let io_queue = location.io_queue;
        let Some(dir) = self.dirs.get(io_queue).and_then(|disk| disk.working_dir()) else {
            return self
                .partitions
                .insert(key, HostedPartition::Failed(io_queue, OfflineReason::Disk));
        };
        let config = self.topic_config(cx, topic);
        let points = location.points.unwrap_or_default();
        let repaired_end = self.repairs.end_of(key);
        let state = cx.partition_state(key.topic_id, key.partition);
        let is_replicated = state.is_some_and(|state| has_source(state, cx.broker()));
        let mut expected = self.expected(cx, key, io_queue, &points);
        expected.tiered_end = cx.image.tiers.get(&key).map_or(0, |tier| tier.pointer.end);
        // The controller relies on this replica, so its log has to exist even if no checkpoint lists it yet.
        expected.exists |= self.dirs.has_run_before()
            && is_replicated
            && state.is_some_and(|state| state.elr().contains(&cx.broker()));
        let options = OpenOptions {
            key,
            directory: dir.log_path(&topic.name, key.partition),
            config: log_config(&cx.config, &config),
            tail: self.shard_of(&key).tail.clone(),
            open_files: self.open_files.clone(),
            recovery_point: points.recovery_point,
            log_start_offset: points.log_start_offset,
            compacted_to: points.compacted_to,
            clean: dir.clean_epoch().is_some() && !self.repairs.was_open(key),
            now_ms: cx.now.unix_ms,
        };
        self.partitions.insert(key, HostedPartition::Opening(io_queue));
        if points.high_watermark > 0 || points.acknowledged_end > 0 {
            self.checkpointed.insert(key, points);
        }
        let name = (topic.name.to_string(), key.partition);
        let job = OpenLog {
            key,
            name,
            io_queue,
            dir,
            options,
            is_replicated,
            expected,
            repaired_end,
            // A follower learns its start offset from the leader.
            start_if_missing: (location.is_missing)
                .then(|| if is_replicated { 0 } else { points.next_offset() }),
            replaces_at: (location.points.is_none() && self.dirs.is_any_offline())
                .then_some(cx.metadata_index),
        };
        if location.points.is_none() && self.dirs.refuses_new_logs(io_queue) {
            self.take_out_of_service(cx, key, io_queue, OfflineReason::NoSpace);
            if self.dirs.postpone(io_queue, job) {
                tracing::error!(
                    topic = &*topic.name,
                    partition = key.partition,
                    "{NO_SPACE_TO_OPEN}"
                );
            }
            return;
        }
        self.dirs.open(cx, location.points.is_none(), job);
    }

    /// What a log is expected to contain, according to its directory's checkpoints.
    fn expected(
        &self,
        cx: &Context,
        key: LogKey,
        io_queue: IoQueueId,
        points: &CheckpointEntry,
    ) -> ExpectedLog {
        let disk = self.dirs.get(io_queue);
        let exists = points.proves_records(key.topic_id, !self.dirs.was_unclean(io_queue));
        // Only a crash of the machine loses records that were written and not synced.
        // A single node has no replica to copy a torn end from, and so truncates it after any crash.
        let is_whole = disk.and_then(Disk::lossless_epoch).is_some()
            && !(is_alone(cx) && self.dirs.was_unclean(io_queue));
        ExpectedLog {
            exists,
            end: if exists && is_whole {
                points.high_watermark
            } else {
                0
            },
            next_offset: if exists { points.next_offset() } else { 0 },
            // Kafka and 0.1.0 leave an entry without a topic. Without any entry, the folder was moved or the checkpoints
            // were removed, perhaps in the same clean-up as the first segments.
            knows_start: points.topic == topic_tag(key.topic_id)
                || (points.topic == 0 && points.next_offset() == 0),
            is_whole,
            ..ExpectedLog::default()
        }
    }

    /// A job has opened a log, or failed to.
    pub(crate) fn on_opened(&mut self, cx: &mut Context, opened: OpenDone) {
        let OpenDone {
            key,
            name,
            io_queue,
            result,
            postponed,
            spares_log_dir,
        } = opened;
        self.dirs.opened(io_queue, &name, result.is_ok());
        self.discarded.remove(&key);
        let checkpointed = self.checkpointed.remove(&key).unwrap_or_default();
        if !matches!(self.partitions.get(&key), Some(HostedPartition::Opening(_))) {
            // The partition was deleted in the meantime.
            match result {
                Ok(log) => self.dirs.delete(cx, key, io_queue, name, log),
                Err(_) => self.dirs.delete_unopened(cx, key, io_queue, name),
            }
            return self.continue_shutdown(cx);
        }
        match result {
            Ok(log) => {
                let topic = cx.image.topic(key.topic_id).cloned();
                let topic = topic.expect("a partition that is being opened is in the image");
                let at = usize::try_from(key.partition).expect("partitions count from 0");
                let config = self.topic_config(cx, &topic);
                let state = &topic.partitions[at];
                let counters = self.counter_map.join(key, self.partitions.sharding().of(key));
                let (name, own) = (topic.name.clone(), (cx.broker(), cx.now.elapsed_ms));
                let log = (log, checkpointed.high_watermark);
                let directory = self.dirs.get(io_queue).and_then(Disk::id).unwrap_or_default();
                let mut partition =
                    Partition::new(name, (io_queue, directory), state, own, config, counters, log);
                partition.is_min_isr_set = cx.config.is_min_isr_set(&cx.image, &topic.name);
                partition.update_metrics();
                partition.epoch_loss.is_disk_in_doubt =
                    self.dirs.get(io_queue).is_some_and(Disk::may_have_lost);
                for refused in self.shard_of_mut(&key).partitions.take_refused(key) {
                    partition.log.refused(&refused);
                }
                let end = partition.log.log_end_offset();
                partition.leader_acks = LeaderAcks::recovered(checkpointed.acknowledged_end.min(end));
                if end < checkpointed.high_watermark.max(checkpointed.acknowledged_end) {
                    // The checkpoint has to be rewritten: its old high watermark must not make the records that follow
                    // count as committed.
                    self.maintenance.synced(cx.now.elapsed_ms, self.partitions.len());
                }
                if partition.log.loss().is_some() {
                    // After a copy that was given up, the loss is known already.
                    if !self.repairs.fills_hole(key) {
                        self.shard_of_mut(&key).health_counters.on_opened(key, &partition);
                        partition.integrity.fetched_in_epoch =
                            self.repairs.was_open(key).then_some(state.leader_epoch);
                    }
                    partition.review_loss(
                        state,
                        (cx.broker(), is_alone(cx), cx.now.unix_ms),
                        cx.io_queue(io_queue),
                    );
                    partition.follow_metadata(state, cx.broker(), cx.now.elapsed_ms);
                }
                partition.follow_role(cx);
                partition.follow_rewind(cx, &topic);
                self.end_repair(cx, key, &mut partition);
                Replicas::attach_tier(cx, key, &mut partition);
                let leads = partition.leads();
                self.partitions
                    .insert(key, HostedPartition::Online(Box::new(partition)));
                self.charge_opened_producers(cx, key);
                self.take_role(cx, key, state);
                // Before the waiting requests go on: the coordinators note which transactions were left open here, and
                // those requests may append to them.
                match &mut self.closing {
                    ShutdownPhase::No if leads => cx.notify(Notification::Leads(key)),
                    ShutdownPhase::Logs { keys, .. } => {
                        keys.insert(key);
                        self.close_log(cx, key);
                    }
                    ShutdownPhase::No | ShutdownPhase::Checkpoints | ShutdownPhase::Done => {}
                }
                for settled in self.waiting.opened(key) {
                    cx.settle(settled);
                }
                let shard = self.shard_of_mut(&key);
                let settled = shard.waiting.opened(key);
                shard.settle(settled);
            }
            Err(error) if spares_log_dir && postponed.is_none() => {
                tracing::error!(%error, "{CANNOT_OPEN}");
                self.take_out_of_service(cx, key, io_queue, OfflineReason::Disk);
            }
            Err(error) => self.on_not_opened(cx, key, io_queue, &error, postponed),
        }
        self.continue_shutdown(cx);
        self.open_idle_logs(cx);
    }

    fn on_not_opened(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        io_queue: IoQueueId,
        error: &OpenError,
        postponed: Option<OpenLog>,
    ) {
        let topic = cx.image.topic(key.topic_id).cloned();
        let partition = name(topic.as_ref().map_or("", |topic| &topic.name), key);
        match (error, postponed) {
            (_, Some(job)) => {
                self.take_out_of_service(cx, key, io_queue, OfflineReason::NoSpace);
                let shortage = error.shortage().unwrap_or(Shortage::DiskSpace);
                if self.dirs.postpone(io_queue, job) && shortage == Shortage::DiskSpace {
                    tracing::error!(%partition, %error, "{NO_SPACE_TO_OPEN}");
                }
                self.dirs.on_shortage(cx, io_queue, shortage);
            }
            (OpenError::Io { .. }, None) => {
                self.take_out_of_service(cx, key, io_queue, OfflineReason::Disk);
                self.dirs.fail(cx, io_queue, &error.to_string());
            }
            (OpenError::Corrupt { file, offset, reason }, None) => {
                let (file, offset, reason) = (file.clone(), *offset, reason.clone());
                if !self.repair_unopened(cx, key, io_queue, &LogDamage { file, offset, reason }) {
                    self.on_damaged(cx, key, io_queue, &partition, &error.to_string());
                }
            }
            (_, None) => self.on_damaged(cx, key, io_queue, &partition, &error.to_string()),
        }
    }

    // ---- logs that nothing has needed yet

    /// Called at startup: schedules the logs on the disks to be opened even if nothing needs them.
    pub(super) fn begin_background_opening(&mut self) {
        let dirs = self.dirs.iter().filter_map(|disk| disk.dir.as_ref());
        let recovers = dirs.map(Arc::as_ref).any(|dir| dir.clean_epoch().is_none());
        let in_dir = |slot: &HostedPartition| {
            matches!(
                slot,
                HostedPartition::Idle(LogLocation { points: Some(_), .. }) | HostedPartition::Opening(_)
            )
        };
        let slots = self.partitions.iter().map(|(_, slot)| slot);
        let background = &mut self.maintenance.background;
        background.recovers = recovers;
        background.logs = slots.filter(|slot| in_dir(slot)).count();
        background.at_ms = if recovers { 0 } else { BACKGROUND_DELAY_MS };
    }

    /// One step of opening the logs on the disks that nothing has needed yet.
    pub(super) fn open_idle_logs(&mut self, cx: &mut Context) {
        let now_ms = cx.now.elapsed_ms;
        let BackgroundOpening {
            at_ms,
            recovers,
            cursor: behind,
            next_log_ms,
            ..
        } = self.maintenance.background;
        if at_ms == u64::MAX || (at_ms > now_ms && !recovers) {
            return;
        }
        if !matches!(self.closing, ShutdownPhase::No) {
            self.maintenance.background.at_ms = u64::MAX;
            return;
        }
        self.maintenance.background.at_ms = now_ms + BACKGROUND_PAUSE_MS[usize::from(recovers)];
        let opening_max = self.opening_max(cx, BACKGROUND_OPENING_MAX);
        if self.partitions.opening() >= opening_max {
            return;
        }
        if recovers && now_ms >= next_log_ms {
            let total = self.partitions.len();
            if next_log_ms > 0 {
                let done = behind.map_or(0, |behind| self.partitions.count_up_to(behind));
                tracing::info!("recovering logs: {done} of {total} partitions are done");
            } else {
                self.maintenance.background.since_ms = now_ms;
            }
            self.maintenance.background.next_log_ms = now_ms + PROGRESS_MS;
        }
        while self.partitions.opening() < opening_max && cx.budget.take(BackgroundTask::Opening) {
            let Some(key) = self.partitions.key_after(self.maintenance.background.cursor) else {
                if self.partitions.opening() == 0 {
                    self.on_all_open(now_ms);
                }
                return;
            };
            if matches!(self.partitions.get(&key), Some(HostedPartition::Idle(location)) if location.points.is_some())
            {
                self.begin_opening(cx, &key);
            }
            self.maintenance.background.cursor = Some(key);
        }
    }

    /// How many logs may be opened at once. After a crash, each brings back the producers that it has forgotten since its
    /// last snapshot, which can take 35 MB until it is open.
    fn opening_max(&self, cx: &Context, usual: usize) -> usize {
        const LIMIT_BYTES_PER_LOG: usize = 128 << 20;
        let background = &self.maintenance.background;
        if !background.recovers || background.at_ms == u64::MAX {
            return usual;
        }
        let limit_bytes = cx.config.memory_limit_bytes();
        limit_bytes.map_or(usual, |bytes| (bytes / LIMIT_BYTES_PER_LOG).clamp(2, usual))
    }

    fn on_all_open(&mut self, now_ms: u64) {
        let background = &mut self.maintenance.background;
        background.at_ms = u64::MAX;
        if background.recovers && background.logs > 0 {
            let took_ms = now_ms - background.since_ms;
            tracing::info!(
                "recovered {} logs in {}.{} s",
                background.logs,
                took_ms / 1000,
                took_ms % 1000 / 100
            );
        }
        // The logs that were opened have missed their periodic work so far.
        self.maintenance.retention.schedule_by(now_ms);
        self.maintenance.producers.schedule_by(now_ms);
        self.maintenance.compaction.schedule_by(now_ms);
    }
}
