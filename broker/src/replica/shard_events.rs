//! How the control plane handles the events that shards send about their replicas. The partition may have changed since
//! the event, or be gone.

use klamm_storage::LogKey;

use crate::context::{Context, Notification};
use crate::replica::followers::with_view;
use crate::replica::{HostedPartition, Replicas};
use crate::shard_report::ReplicaEvent;

impl Replicas {
    pub(crate) fn on_news(&mut self, cx: &mut Context, news: ReplicaEvent) {
        let now_ms = cx.now.elapsed_ms;
        match news {
            ReplicaEvent::LogsNeeded(keys) => self.queue_open(keys),
            ReplicaEvent::Advanced(key) => self.on_advanced(cx, key),
            ReplicaEvent::WrongIsr(key) => self.isrs.check(key),
            ReplicaEvent::SyncDue {
                key,
                at_ms,
                instead_of_ms,
            } => {
                if let Some(later_ms) = instead_of_ms {
                    self.maintenance.flushes.remove(later_ms, key);
                }
                self.maintenance.flushes.insert(at_ms, key);
            }
            ReplicaEvent::Unsynced(io_queue, key) => self.background_syncs.push(io_queue, key, now_ms),
            ReplicaEvent::SyncAwaited(io_queue, key) => {
                self.paced_syncs.push(io_queue, key);
                self.begin_paced_syncs(cx);
            }
            ReplicaEvent::CheckpointDue => self.maintenance.synced(now_ms, self.partitions.len()),
            ReplicaEvent::TooManyProducers => self.evict_producers(cx),
            ReplicaEvent::Damaged(key) => {
                if let Some(HostedPartition::Online(partition)) = self.partitions.get(&key)
                    && let Some(damage) = partition.log.damage().cloned()
                {
                    self.on_open_log_damaged(cx, key, damage);
                }
            }
            ReplicaEvent::ReadFaults(faults) => self.on_read_faults(cx, faults),
            ReplicaEvent::Short(io_queue, key, shortage) => {
                self.dirs.retry_later(cx, io_queue, key, shortage)
            }
            ReplicaEvent::DiskFailed(io_queue, reason) => self.dirs.fail(cx, io_queue, &reason),
            ReplicaEvent::Closed(key) => self.on_maybe_closed(cx, key),
            ReplicaEvent::BehindTier(key) => self.tiers.join(key, now_ms),
            // Nothing to do here: downloads are started at the end of every event.
            ReplicaEvent::Downloads => {}
            ReplicaEvent::ForController(key) => self.reports.note(key),
            ReplicaEvent::CopyDue(key) => self.begin_whole_copy(cx, key),
            ReplicaEvent::LeaderLost(leader) => _ = self.suspected_leaders.insert(leader),
            ReplicaEvent::FollowerHeard => self.watchdog.on_follower_fetch(),
        }
    }

    /// Ends the control plane's waits for the offsets that a partition has reached.
    fn on_advanced(&mut self, cx: &mut Context, key: LogKey) {
        let shard = self.partitions.shard_of_mut(&key);
        shard.watched.remove(&key);
        let Some(HostedPartition::Online(partition)) = shard.partitions.get_mut(&key) else {
            return;
        };
        let high_watermark = partition.high_watermark();
        cx.notify(Notification::Committed(key, high_watermark));
        let mut settled = self.waiting.written(key, partition.written());
        settled.extend(self.waiting.committed(key, high_watermark));
        settled.extend(self.waiting.synced(key, partition.log.recovery_point()));
        if partition.is_deletion_awaited && partition.leads() {
            let low_watermark = with_view(cx, |view| partition.low_watermark(view));
            partition.is_deletion_awaited = low_watermark < partition.deleting_to();
            settled.extend(self.waiting.deleted(key, low_watermark));
        }
        settled.into_iter().for_each(|settled| cx.settle(settled));
        if self.waiting.waits_for(key) {
            shard.watched.insert(key);
        }
    }
}
