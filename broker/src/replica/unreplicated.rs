//! Records that a leader acknowledges before its followers have them (`acks=1`).
//!
//! The leader does so only under its broker's [lease](crate::lease), and not while it hands the partition over.
//! Otherwise such a Produce waits until its records are committed, or until the lease is back. Each partition's
//! state is in `leader_acks`.

use klamm_storage::LogKey;
use klamm_storage::bug::PlantedBug;

use crate::context::Context;
use crate::replica::{ReplicaShard, Replicas};

impl ReplicaShard {
    /// Ends the waits of Produces with `acks=1`, as far as the lease allows. The lease counts now and not at the append,
    /// since the process may have been paused in between.
    pub(super) fn settle_leader_acks(&mut self, cx: &Context, key: LogKey) {
        let Ok(partition) = self.leader_mut(&key) else {
            return;
        };
        let end = partition.advance_leader_acks(cx);
        if partition.leader_acks.has_waiting_batches() {
            self.awaiting_lease.insert(key);
        }
        let settled = self.waiting.written(key, end);
        self.settle(settled);
    }
}

impl Replicas {
    /// Acknowledges the records that were written while this broker had no lease.
    pub(crate) fn on_lease_renewed(&mut self, cx: &Context) {
        for shard in self.partitions.shards_mut() {
            for key in std::mem::take(&mut shard.awaiting_lease) {
                shard.settle_leader_acks(cx, key);
            }
        }
    }

    /// Makes the followers that lack acknowledged records leave the ISR, where another follower has them all.
    pub(crate) fn shed_undrained_followers(&mut self, cx: &Context) {
        let led: Vec<LogKey> = self.isrs.led().copied().collect();
        for key in led {
            if let Ok(partition) = self.partitions.online_mut(&key)
                && !partition.is_drained(cx)
            {
                partition
                    .followers
                    .require_offset(partition.leader_acks.acknowledged_end());
                self.isrs.check(key);
            }
        }
    }

    /// Whether other brokers can take over all partitions without losing an acknowledged record.
    pub(crate) fn can_hand_over(&self, cx: &Context) -> bool {
        debug_assert!(
            cx.lease.is_none(),
            "under a lease, the next Produce would change the result"
        );
        let mut led = self.isrs.led().filter_map(|key| self.leader(key).ok());
        led.all(|partition| partition.is_drained(cx)) || PlantedBug::IgnoredLease.is_on()
    }
}
