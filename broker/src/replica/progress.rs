//! Ends waits and wakes Fetch requests when a log has written records or a high watermark has moved.

use klamm_protocol::ErrorCode;
use klamm_storage::{IoCompletion, LogKey};

use crate::IoQueueId;
use crate::context::{Context, Notification};
use crate::job::ReadFault;
use crate::metadata::internal_topics::is_internal;
use crate::replica::followers::with_view;
use crate::replica::partition::{OffsetProgress, Partition};
use crate::replica::{HostedPartition, ReplicaShard, Replicas, RequestWakeup};
use crate::shard_report::ReplicaEvent;
use crate::waiting::ReadableBytes;

impl Replicas {
    /// Handles an I/O completion that its shard does not [handle itself](ReplicaShard::split_completions).
    pub(crate) fn on_io_completion(&mut self, cx: &mut Context, io_queue: IoQueueId, done: IoCompletion) {
        let key = done.key();
        self.shard_of_mut(&key).on_done(io_queue, &done);
        let done = self.dirs.on_io_completion(cx, done);
        let Some(done) = done.and_then(|done| self.on_draining_io_queue(cx, done)) else {
            return;
        };
        if let Some(lost_from) = self.shard_of_mut(&key).on_log_done(cx, io_queue, done) {
            for settled in self
                .waiting
                .fail_from(key, lost_from, ErrorCode::KAFKA_STORAGE_ERROR)
            {
                cx.settle(settled);
            }
            cx.notify(Notification::Lost(key));
        }
    }
}

impl ReplicaShard {
    /// Removes the I/O completions that the control plane has to handle, and returns them.
    ///
    /// After a failed write, later records get the same offsets. So if the control plane waits for offsets, it has to
    /// learn of the failure in the same event. It also gets the completions beside that failure, to keep their order.
    pub(crate) fn split_completions(&self, dones: &mut Vec<IoCompletion>) -> Vec<IoCompletion> {
        let is_all_progress = dones.iter().all(IoCompletion::is_progress);
        let is_own = |key: LogKey| match self.partitions.get(&key) {
            Some(HostedPartition::Online(partition)) => {
                is_all_progress || !self.concerns_control_plane(key, partition)
            }
            _ => false,
        };
        dones.extract_if(.., |done| !is_own(done.key())).collect()
    }

    fn concerns_control_plane(&self, key: LogKey, partition: &Partition) -> bool {
        self.watched.contains(&key) || (partition.leads() && is_internal(&partition.topic))
    }

    /// Handles an I/O completion that [`ReplicaShard::split_completions`] has left.
    #[inline]
    pub(crate) fn on_io_completion(&mut self, cx: &mut Context, io_queue: IoQueueId, done: IoCompletion) {
        self.on_done(io_queue, &done);
        self.on_log_done(cx, io_queue, done);
    }

    fn on_done(&mut self, io_queue: IoQueueId, done: &IoCompletion) {
        self.io_queues.entry(io_queue).or_default().on_done(done);
    }

    /// Returns the offset from which records are lost, if any are.
    fn on_log_done(&mut self, cx: &mut Context, io_queue: IoQueueId, done: IoCompletion) -> Option<i64> {
        let key = done.key();
        let Some(HostedPartition::Online(partition)) = self.partitions.get_mut(&key) else {
            return None;
        };
        let (durable, start_before) = (partition.log.recovery_point(), partition.log.durable_start());
        let (written_before, end_before) = (partition.written(), partition.log.log_end_offset());
        let is_failure = cfg!(debug_assertions) && done.error().is_some();
        let changed = partition.on_log_done(done, cx.io_queue(io_queue));
        if partition.log.damage().is_some() {
            cx.emit(ReplicaEvent::Damaged(key));
            return None;
        }
        debug_assert!(
            partition.log.recovery_point() <= durable || !is_failure,
            "the recovery point moves only after a successful sync"
        );
        // A truncation inside a batch removes all of it.
        let is_truncated = partition.log.log_end_offset() != end_before;
        let is_erased = partition.log.durable_start() > start_before;
        if is_truncated || is_erased {
            self.fetching.log_moved(key);
        }
        if is_erased && partition.is_deletion_awaited && partition.leads() {
            cx.emit(ReplicaEvent::Advanced(key));
        }
        if !partition.leads() && changed.lost_from.is_some() {
            self.fetching.failed(key, cx.now.elapsed_ms);
        } else if !partition.leads() && partition.log.acknowledged_end() == partition.log.log_end_offset() {
            self.fetching.written(key);
        }
        let advanced = with_view(cx, |view| partition.advance(view));
        if !partition.leads() && partition.follow_log_start(cx.io_queue(io_queue)) {
            self.fetching.log_moved(key);
            self.recent.note(key);
            partition.on_deleted(cx, key);
        }
        if let Some(shortage) = changed.short {
            cx.emit(ReplicaEvent::Short(io_queue, key, shortage));
        }
        if let Some(reason) = changed.offline {
            cx.emit(match partition.log.is_linked() {
                true => ReplicaEvent::ReadFaults(vec![(key, ReadFault::Disk(reason))]),
                false => ReplicaEvent::DiskFailed(io_queue, reason),
            });
        }
        if partition.log.is_closed() || partition.log.is_offline() {
            cx.emit(ReplicaEvent::Closed(key));
        }
        let needs_commit_sync = partition.needs_commit_sync(cx);
        let synced_end = partition.log.recovery_point();
        if synced_end > durable {
            partition.background_sync.on_synced(synced_end, cx.now.elapsed_ms);
            self.want_checkpoint(cx);
            let synced = self.waiting.synced(key, synced_end);
            self.settle(synced);
        }
        // The control plane may wait for a write, for a sync, or for a moving log to have no job left.
        if self.watched.contains(&key) {
            cx.emit(ReplicaEvent::Advanced(key));
        }
        if let Some(lost_from) = changed.lost_from {
            // No consumer has seen these records. The requests that wait for them fail.
            let settled = self
                .waiting
                .fail_from(key, lost_from, ErrorCode::KAFKA_STORAGE_ERROR);
            self.settle(settled);
        }
        if let Some(advanced) = advanced {
            let after = written_before.max(advanced.high_watermark);
            let uncommitted = self.waiting.uncommitted(key, after, advanced.written);
            self.woken.extend(uncommitted.map(RequestWakeup::Written));
            self.on_advanced(cx, key, advanced);
        }
        if needs_commit_sync {
            self.schedule_commit_sync(cx, key);
        }
        changed.lost_from
    }

    /// Called when a partition's replicas have changed: its high watermark may advance, and a deletion may be complete.
    pub(super) fn advance(&mut self, cx: &mut Context, key: LogKey) {
        let Some(HostedPartition::Online(partition)) = self.partitions.get_mut(&key) else {
            return;
        };
        if partition.is_deletion_awaited {
            cx.emit(ReplicaEvent::Advanced(key));
        }
        let needs_commit_sync = partition.needs_commit_sync(cx);
        if let Some(advanced) = with_view(cx, |view| partition.advance(view)) {
            self.on_advanced(cx, key, advanced);
        }
        if needs_commit_sync {
            self.schedule_commit_sync(cx, key);
        }
    }

    /// Ends the waits for the offsets that a partition has reached.
    pub(super) fn on_advanced(&mut self, cx: &mut Context, key: LogKey, advanced: OffsetProgress) {
        self.recent.note(key);
        // Coordinators act only on committed records.
        if advanced.is_committed
            && (self.partitions.online(&key))
                .is_ok_and(|partition| self.concerns_control_plane(key, partition))
        {
            cx.emit(ReplicaEvent::Advanced(key));
        }
        if advanced.stable_bytes > 0
            && let Ok(partition) = self.partitions.online(&key)
        {
            (partition.log).release_behind_readers(partition.last_stable_offset(), advanced.stable_bytes);
        }
        self.settle_leader_acks(cx, key);
        let committed = self.waiting.committed(key, advanced.high_watermark);
        self.settle(committed);
        let credit = ReadableBytes {
            consumer: advanced.bytes,
            stable: advanced.stable_bytes,
            is_written: advanced.is_written,
        };
        let fetches = (self.fetches).credit(key, credit, |id, missing| {
            self.woken.push_back(RequestWakeup::Gained(*id, missing))
        });
        self.wake_fetches(fetches);
    }
}
