//! A record is committed once it would survive the power cut of any one machine: it is on two replicas, or it is synced
//! (`docs/internals/decisions/power-cuts.md`).
//!
//! So the high watermark of a leader without a second replica in sync follows its recovery point, and this module begins the syncs
//! that move it. A sync begins at once if a producer, a consumer or a coordinator waits for the commit. Records with `acks=1`
//! that no client waits for go to `paced_syncs`, where more of them share a sync.

use klamm_storage::LogKey;

use crate::base::ids::Waiter;
use crate::context::Context;
use crate::metadata::internal_topics::is_internal;
use crate::replica::partition::Partition;
use crate::replica::{ReplicaShard, Replicas};
use crate::shard_report::ReplicaEvent;
use crate::waiting::{WaitLimit, WaitTarget};

/// After this time, a request that waits for acknowledged records goes on with the high watermark as it is.
const COMMIT_TIMEOUT_MS: u64 = 5_000;

impl Partition {
    /// Whether this leader commits records that no second replica has. A replica that a reassignment adds is none yet:
    /// no election waits for it.
    #[inline]
    pub(super) fn commits_alone(&self) -> bool {
        self.leads() && (self.in_sync_replicas < 2 || !self.is_replicated())
    }

    /// Whether written records need a sync before they are committed.
    #[inline]
    pub(crate) fn needs_commit_sync(&self, cx: &Context) -> bool {
        self.commits_alone() && self.log.recovery_point() < self.log.written_end() && cx.syncs_lone_commits()
    }

    /// Whether a follower has to sync its log before it reports its end. The only replica that a reassignment leaves does so
    /// once it has reached the leader's high watermark: its next fetch ends the reassignment, and the others delete their logs.
    pub(super) fn takes_over_alone(&self, cx: &Context, leader_high_watermark: i64) -> bool {
        self.target_replicas() == 1
            && self.log.log_end_offset() >= leader_high_watermark
            && cx.syncs_lone_commits()
    }

    fn begin_commit_sync(&mut self, cx: &mut Context) {
        self.sync_awaited_end = self.log.written_end();
        self.log
            .flush_to(self.sync_awaited_end, cx.io_queue(self.io_queue));
    }
}

impl ReplicaShard {
    /// Begins or queues the sync that a partition's written records need. Call it after a write, and after a change of the replicas.
    pub(super) fn schedule_commit_sync(&mut self, cx: &mut Context, key: LogKey) {
        let Ok(partition) = self.partitions.online_mut(&key) else {
            return;
        };
        // Committed records are unsynced if the second replica has just left.
        let is_urgent = partition.log.recovery_point() < partition.high_watermark()
            || self.waiting.waits_for_commit(key)
            || self.fetches.has_reader(key)
            || self.watched.contains(&key)
            || is_internal(&partition.topic);
        if is_urgent {
            return partition.begin_commit_sync(cx);
        }
        partition.sync_awaited_end = partition.log.written_end();
        if !std::mem::replace(&mut partition.has_paced_sync, true) {
            cx.emit(ReplicaEvent::SyncAwaited(partition.io_queue, key));
        }
    }

    /// Begins the sync of a partition whose consumer is about to wait for it.
    pub(crate) fn hasten_commit(&mut self, cx: &mut Context, key: LogKey) {
        if let Ok(partition) = self.partitions.online_mut(&key) {
            partition.begin_commit_sync(cx);
        }
    }
}

impl Replicas {
    /// Makes `waiter` wait until the records that these partitions have written are committed, where only a sync is missing.
    /// Returns whether it waits.
    ///
    /// With one replica, Kafka's high watermark has passed a record when its producer gets the response, even with `acks=1`.
    /// Programs rely on that when they ask for the end offsets next.
    pub(crate) fn wait_for_commit_syncs(
        &mut self,
        cx: &mut Context,
        waiter: Waiter,
        keys: &[LogKey],
    ) -> bool {
        let mut levels = Vec::new();
        for key in keys {
            if let Ok(partition) = self.leader_mut(key)
                && partition.needs_commit_sync(cx)
                && partition.in_sync_replicas >= partition.in_sync_replicas_min()
                && partition.high_watermark() < partition.log.written_end()
            {
                partition.begin_commit_sync(cx);
                levels.push((*key, WaitTarget::Committed(partition.log.written_end())));
            }
        }
        if levels.is_empty() {
            return false;
        }
        let wait_limit = WaitLimit {
            deadline_ms: Some(cx.now.elapsed_ms + COMMIT_TIMEOUT_MS),
            connection: None,
        };
        self.wait(waiter, levels, wait_limit);
        true
    }
}
