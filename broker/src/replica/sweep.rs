//! Periodic work on logs: scheduled syncs, retention, compaction, checkpoints.
//!
//! A sweep goes through the partitions in the steps of the [budget](crate::base::work_budget). Retention, the expiry of producers
//! and compaction each have their own. Only writing checkpoints visits all partitions at once, and that is rare.

use std::io;

use klamm_storage::sys::shortage;
use klamm_storage::{CompactionResult, LogDamage, LogKey};

use crate::IoQueueId;
use crate::base::work_budget::BackgroundTask;
use crate::context::Context;
use crate::job::{CompactLog, Job};
use crate::log_dirs::{IoQueueWatch, ShutdownState};
use crate::replica::maintenance::{ShutdownPhase, key_memory_bytes};
use crate::replica::partition::name;
use crate::replica::standby::compaction_delay_ms;
use crate::replica::{HostedPartition, Replicas};

impl Replicas {
    /// Does everything that is due.
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        let now_ms = cx.now.elapsed_ms;
        while let Some(key) = self.maintenance.flushes.pop_due(now_ms) {
            if let Ok(partition) = self.partitions.online_mut(&key) {
                partition.flush_ms = None;
                partition.log.flush_start(cx.io_queue(partition.io_queue));
                partition.log.flush(cx.io_queue(partition.io_queue));
            }
        }
        self.begin_background_syncs(cx);
        self.begin_paced_syncs(cx);
        if self.dirs.next_check_ms() <= now_ms {
            self.host_returned(cx);
            let awaits_records = |io_queue: IoQueueId| {
                let mut watches = self
                    .partitions
                    .shards()
                    .filter_map(|shard| shard.io_queues.get(&io_queue));
                watches.any(IoQueueWatch::has_admitted_appends)
            };
            for io_queue in self.dirs.check_dirs(cx, awaits_records) {
                self.retry(cx, io_queue);
            }
        }
        if self.maintenance.background.at_ms <= now_ms {
            self.open_idle_logs(cx);
        }
        self.check_lagging_followers(cx);
        self.scrub(cx);
        self.repair(cx);
        self.review_refills(cx);
        self.expire_producers(cx);
        self.evict_producers(cx);
        self.delete_old_segments(cx);
        self.compact_next(cx);
        if self.maintenance.checkpoint_ms <= now_ms {
            let first = self.maintenance.checkpoint_ms == 0;
            self.maintenance.checkpoint_ms =
                now_ms + cx.config.log.recovery_checkpoint_interval_ms.max(1_000);
            for shard in self.partitions.shards_mut() {
                shard.is_checkpoint_due = false;
            }
            if !first {
                for io_queue in self.dirs.idle() {
                    self.write_checkpoints(cx, io_queue, ShutdownState::No);
                }
            }
        }
    }

    fn expire_producers(&mut self, cx: &mut Context) {
        let pace = (BackgroundTask::Producers, cx.config.producer_check_interval_ms());
        let sweep = &mut self.maintenance.producers;
        while let before = sweep.cursor
            && let Some(key) = sweep.next(cx, pace, |after| self.partitions.key_after(after))
        {
            if let Some(HostedPartition::Online(partition)) = self.partitions.get_mut(&key) {
                // A single log may have 100,000 producers.
                let allowance = cx.budget.remaining(BackgroundTask::Producers);
                let mut left = allowance;
                if !partition.log.expire_producers(cx.retention_unix_ms(), &mut left) {
                    sweep.cursor = before;
                }
                partition.charge_producers(cx);
                cx.budget.charge(BackgroundTask::Producers, allowance - left);
            }
        }
    }

    fn delete_old_segments(&mut self, cx: &mut Context) {
        let pace = (
            BackgroundTask::Retention,
            cx.config.log.retention_check_interval_ms,
        );
        let sweep = &mut self.maintenance.retention;
        while let Some(key) = sweep.next(cx, pace, |after| self.partitions.key_after(after)) {
            if let Some(HostedPartition::Online(partition)) = self.partitions.get_mut(&key) {
                if !self.dirs.has_space(partition.io_queue) {
                    partition.log.unthrottle_compaction();
                }
                let before = partition.log.log_start_offset();
                let keeps_records = partition.keeps_cut(cx, &self.dirs);
                partition.retain(
                    cx.retention_unix_ms(),
                    keeps_records,
                    cx.io_queue(partition.io_queue),
                );
                if partition.log.log_start_offset() > before {
                    // A DeleteRecords at the leader may wait for the start offset of this follower.
                    self.partitions.shard_of_mut(&key).on_start_moved(key);
                }
            }
        }
    }

    /// The compaction sweep stops at a log that is due, and continues with the next log once that one is compacted. So
    /// a log that is always due starves no other.
    fn compact_next(&mut self, cx: &mut Context) {
        let config = &cx.config.log;
        let memory_bytes = key_memory_bytes(cx);
        let (is_on, pace) = (
            config.cleaner_enable,
            (BackgroundTask::Compaction, config.cleaner_backoff_ms),
        );
        let sweep = &mut self.maintenance.compaction;
        while let Some(key) = sweep.next(cx, pace, |after| {
            self.partitions.key_after(after).filter(|_| is_on)
        }) {
            // Compaction needs space before it frees any.
            if let Some(HostedPartition::Online(partition)) = self.partitions.get_mut(&key)
                && self.dirs.has_space(partition.io_queue)
                && !self.moves.is_current(key)
                && let Some(job) = partition.compact(cx.now, compaction_delay_ms(cx), memory_bytes)
            {
                sweep.at_ms = u64::MAX;
                let io_queue = partition.io_queue;
                return cx.job(Job::Compact(CompactLog { key, io_queue, job }));
            }
        }
    }

    /// Handles the result of a compaction. Its log may be gone.
    pub(crate) fn on_compacted(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        result: io::Result<CompactionResult>,
    ) {
        self.maintenance.compaction.at_ms = cx.now.elapsed_ms + 1;
        if result.is_ok() {
            // As in Kafka, only a sweep that compacts nothing is followed by `log.cleaner.backoff.ms`.
            self.maintenance.compaction.schedule_by(cx.now.elapsed_ms + 1);
        }
        let Some(HostedPartition::Online(partition)) = self.partitions.get_mut(&key) else {
            return self.drain(cx, key, |log, _| log.on_compaction_failed(false));
        };
        let io_queue = partition.io_queue;
        match result {
            Ok(compacted) => partition.log.on_compacted(compacted, cx.io_queue(io_queue)),
            Err(error) if let Some(damage) = LogDamage::of(&error) => {
                partition.log.on_compaction_failed(true);
                self.record_damage(cx, key, damage);
            }
            Err(error) => {
                let damaged = error.kind() == io::ErrorKind::InvalidData;
                partition.log.on_compaction_failed(damaged);
                let name = name(&partition.topic, key);
                match error.kind() {
                    io::ErrorKind::InvalidData => {
                        tracing::error!(partition = %name, %error, "the log is damaged, and is not compacted any more");
                    }
                    // Retention has deleted the segments in the meantime.
                    io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => {}
                    _ if shortage(&error).is_some() => {
                        tracing::warn!(partition = %name, %error, "the log is compacted later");
                    }
                    _ => self.on_io_error(cx, key, &error.to_string()),
                }
            }
        }
    }

    // ---- checkpoints

    /// Called when a log cannot be created before its directory's checkpoints are written.
    pub(crate) fn on_checkpoint_needed(&mut self, cx: &mut Context, io_queue: IoQueueId) {
        if self.dirs.idle().contains(&io_queue) {
            self.write_checkpoints(cx, io_queue, ShutdownState::No);
        }
    }

    pub(super) fn write_checkpoints(
        &mut self,
        cx: &mut Context,
        io_queue: IoQueueId,
        mut ending: ShutdownState,
    ) {
        if ending == ShutdownState::No && !matches!(self.closing, ShutdownPhase::No) {
            ending = ShutdownState::Unclean;
        }
        let mut open = Vec::new();
        let mut bounded = Vec::new();
        for (key, slot) in self.partitions.iter() {
            if let HostedPartition::Online(partition) = slot
                && partition.io_queue == io_queue
            {
                let mut points = partition.points();
                if ending == ShutdownState::No && partition.takes_leader_acks(cx) {
                    // After a crash, any record that follows this checkpoint may have been acknowledged.
                    points.acknowledged_end = i64::MAX;
                }
                if partition.log.is_recovery_bounded() {
                    bounded.push((*key, points.recovery_point));
                }
                open.push((partition.topic.clone(), key.partition, points));
            }
        }
        self.dirs.write_checkpoints(cx, io_queue, open, bounded, ending);
    }

    /// Handles the result of writing a directory's checkpoints.
    pub(crate) fn on_checkpointed(
        &mut self,
        cx: &mut Context,
        io_queue: IoQueueId,
        result: io::Result<Vec<(LogKey, i64)>>,
    ) {
        for (key, recovery_point) in self.dirs.on_checkpointed(cx, io_queue, result) {
            // The log may have moved to a directory with other checkpoints.
            if let Ok(partition) = self.partitions.online_mut(&key)
                && partition.io_queue == io_queue
            {
                partition
                    .log
                    .on_checkpointed(recovery_point, cx.io_queue(io_queue));
            }
        }
        self.continue_shutdown(cx);
    }
}
