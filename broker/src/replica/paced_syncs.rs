//! Begins syncs at a bounded rate in each log directory. Beyond that rate, more records share each sync, and the disk is not exhausted.
//!
//! These are the syncs of records that no client waits for (`commit_syncs`), and those that sinks, queries and share groups need
//! of replicated records (`durability`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_storage::LogKey;

use crate::IoQueueId;
use crate::connection::Caller;
use crate::context::Context;
use crate::replica::{ReplicaShard, Replicas};
use crate::shard_report::ReplicaEvent;
use crate::waiting::WaitTarget;

/// The ids of the clients that keep offsets outside the log, without a leader epoch.
const SYNCED_READERS: [&str; 3] = ["klamm-connect", "klamm-sql", "klamm-proxy"];

/// The rate, as a multiple of `klamm.sync.rate`.
const RATE_FACTOR: u64 = 4;
/// After a pause, the syncs of this much time can begin at once.
const BURST_MS: u64 = 1_000;

/// The queues of all log directories.
#[derive(Default)]
pub(super) struct PacedSyncs(BTreeMap<IoQueueId, AwaitedLogs>);

#[derive(Default)]
struct AwaitedLogs {
    order: VecDeque<LogKey>,
    keys: BTreeSet<LogKey>,
    /// The syncs so far have used up the rate until this time, in elapsed microseconds.
    spent_until_us: u64,
}

impl PacedSyncs {
    /// Queues a log, unless it is queued already.
    pub(crate) fn push(&mut self, io_queue: IoQueueId, key: LogKey) {
        let logs = self.0.entry(io_queue).or_default();
        if logs.keys.insert(key) {
            logs.order.push_back(key);
        }
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        let waiting = self.0.values().filter(|logs| !logs.order.is_empty());
        waiting.map(AwaitedLogs::next_sync_ms).min()
    }
}

impl AwaitedLogs {
    /// The earliest time of the next sync. Syncs may run up to `BURST_MS` ahead of the rate.
    fn next_sync_ms(&self) -> u64 {
        (self.spent_until_us / 1_000).saturating_sub(BURST_MS)
    }
}

impl ReplicaShard {
    /// Whether a client's Fetch waits until its records are synced, so that no other record can get their offsets.
    #[inline]
    pub(crate) fn reads_synced(cx: &Context, caller: &Caller) -> bool {
        cx.config.syncs.is_enabled
            && caller
                .client_id
                .as_deref()
                .is_some_and(|id| SYNCED_READERS.contains(&id))
    }

    /// Asks for a sync unless the records below `end` are on the disk. Returns the level to wait for, if any.
    pub(crate) fn sync_to(&mut self, cx: &mut Context, key: LogKey, end: i64) -> Option<WaitTarget> {
        let partition = self.partitions.online_mut(&key).ok()?;
        let end = end.min(partition.log.written_end());
        if end <= partition.log.recovery_point() {
            return None;
        }
        partition.sync_awaited_end = partition.sync_awaited_end.clamp(end, partition.log.written_end());
        cx.emit(ReplicaEvent::SyncAwaited(partition.io_queue, key));
        Some(WaitTarget::Synced(end))
    }
}

impl Replicas {
    /// Begins the syncs that the rate allows.
    pub(super) fn begin_paced_syncs(&mut self, cx: &mut Context) {
        let now_ms = cx.now.elapsed_ms;
        for logs in self.paced_syncs.0.values_mut() {
            while logs.next_sync_ms() <= now_ms
                && let Some(key) = logs.order.pop_front()
            {
                logs.keys.remove(&key);
                let Ok(partition) = self.partitions.online_mut(&key) else {
                    continue;
                };
                partition.has_paced_sync = false;
                if partition.is_sync_awaited() {
                    partition
                        .log
                        .flush_to(partition.sync_awaited_end, cx.io_queue(partition.io_queue));
                    let interval_us = 1_000_000 / RATE_FACTOR / cx.config.syncs.background_rate;
                    logs.spent_until_us = logs.spent_until_us.max(now_ms * 1_000) + interval_us;
                }
            }
        }
    }
}
