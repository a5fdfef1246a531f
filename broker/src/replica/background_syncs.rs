//! Syncs each log about a second after its oldest unsynced record was appended.
//!
//! Each log directory has a queue of logs, oldest first, and takes at most `klamm.sync.rate` of them a second. Unless that
//! rate was set, the syncs also keep to a [share of the disk's time](time_share). So more busy partitions, or a slower
//! disk, stretch that second, and do not exhaust the disk.

mod time_share;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_storage::LogKey;

use self::time_share::{FinishedSync, SYNC_MS_MAX, TimeShare};
use crate::IoQueueId;
use crate::context::Context;
use crate::log_dirs::IoQueueWatch;
use crate::replica::Replicas;
use crate::replica::partition::Partition;

/// The age of a log's oldest unsynced record at which its sync is due.
const SYNC_AGE_MS: u64 = 1_000;
/// Most background syncs in flight in one directory. The other flushers stay free for syncs that a request waits for.
const IN_FLIGHT_MAX: usize = 8;
/// How often a directory that waits for syncs looks whether they have finished.
const POLL_MS: u64 = 10;

/// The queues of all log directories.
#[derive(Default)]
pub(super) struct BackgroundSyncs(BTreeMap<IoQueueId, SyncQueue>);

#[derive(Default)]
struct SyncQueue {
    waiting: VecDeque<UnsyncedLog>,
    /// At most two entries for a log: the sync that runs, and the one that follows it.
    in_flight: Vec<UnsyncedLog>,
    /// No sync begins before this time, in elapsed microseconds.
    next_sync_us: u64,
    time_share: TimeShare,
}

#[derive(Clone, Copy)]
struct UnsyncedLog {
    key: LogKey,
    since_ms: u64,
    sync: Option<RunningSync>,
}

#[derive(Clone, Copy)]
struct RunningSync {
    /// The end of the records that it covers.
    end_offset: i64,
    began_ms: u64,
    bytes: u64,
}

impl UnsyncedLog {
    /// Whether its partition has unsynced records. Once this entry's sync has begun, later records do not count.
    fn is_unsynced(&self, partition: &Partition) -> bool {
        let synced_end = partition.log.recovery_point();
        synced_end < partition.log.log_end_offset()
            && self.sync.is_none_or(|sync| synced_end < sync.end_offset)
    }
}

impl BackgroundSyncs {
    /// Queues a log after the first append since its previous background sync began.
    pub(crate) fn push(&mut self, io_queue: IoQueueId, key: LogKey, now_ms: u64) {
        self.0
            .entry(io_queue)
            .or_default()
            .waiting
            .push_back(UnsyncedLog {
                key,
                since_ms: now_ms,
                sync: None,
            });
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.0.values().filter_map(SyncQueue::next_deadline_ms).min()
    }
}

impl SyncQueue {
    fn next_deadline_ms(&self) -> Option<u64> {
        let oldest = self.waiting.front()?;
        Some((oldest.since_ms + SYNC_AGE_MS).max(self.next_sync_us / 1_000))
    }

    fn postpone(&mut self, until_ms: u64) {
        self.next_sync_us = until_ms * 1_000;
    }

    /// Forgets the syncs that have finished, and counts their time.
    fn collect_finished(&mut self, replicas: &Replicas) {
        let mut finished = Vec::new();
        self.in_flight.retain(|log| {
            let (Ok(partition), Some(sync)) = (replicas.partitions.online(&log.key), log.sync) else {
                return false;
            };
            let is_running = log.is_unsynced(partition);
            finished.extend((!is_running).then_some(FinishedSync {
                finished_ms: partition.background_sync.finished_ms.max(sync.began_ms),
                began_ms: sync.began_ms,
                bytes: sync.bytes,
            }));
            is_running
        });
        finished.sort_unstable();
        finished.into_iter().for_each(|sync| self.time_share.count(sync));
    }

    /// Until when the next round of syncs has to wait, if it has to.
    fn round_waits_until_ms(&mut self, now_ms: u64, has_other_work: bool) -> Option<u64> {
        let mut running = self.in_flight.iter().filter_map(|log| log.sync);
        if running.any(|sync| now_ms < sync.began_ms + SYNC_MS_MAX) {
            return Some(now_ms + POLL_MS);
        }
        if now_ms < self.time_share.rest_until_ms() {
            return Some(self.time_share.rest_until_ms());
        }
        self.time_share
            .yields(now_ms, has_other_work)
            .then_some(now_ms + POLL_MS)
    }

    /// Begins the syncs of at most `count` logs that are due. With too many syncs in flight, it postpones the queue.
    fn begin_syncs(&mut self, cx: &mut Context, replicas: &mut Replicas, mut count: usize) {
        let now_ms = cx.now.elapsed_ms;
        while count > 0
            && self
                .waiting
                .front()
                .is_some_and(|log| log.since_ms + SYNC_AGE_MS <= now_ms)
        {
            // A log whose sync hangs takes only one slot.
            let syncing_logs = BTreeSet::from_iter(self.in_flight.iter().map(|log| log.key));
            if syncing_logs.len() >= IN_FLIGHT_MAX {
                self.next_sync_us = self.next_sync_us.max((now_ms + POLL_MS) * 1_000);
                return;
            }
            let oldest = self.waiting.pop_front().expect("a log is due");
            if let Ok(partition) = replicas.partitions.online_mut(&oldest.key) {
                partition.background_sync.is_queued = false;
                if oldest.is_unsynced(partition) {
                    self.begin_sync(cx, oldest, partition);
                    count -= 1;
                }
            }
        }
    }

    fn begin_sync(&mut self, cx: &mut Context, mut oldest: UnsyncedLog, partition: &mut Partition) {
        let now_ms = cx.now.elapsed_ms;
        let end_offset = partition.log.log_end_offset();
        oldest.sync = Some(RunningSync {
            end_offset,
            began_ms: now_ms,
            bytes: partition.log.unsynced_bytes(),
        });
        partition.background_sync.end_offset = Some(end_offset);
        partition.log.flush(cx.io_queue(partition.io_queue));
        let key = oldest.key;
        // A log has at most two entries: the sync that runs, and the one that follows it. A third extends the second.
        let following = self.in_flight.iter_mut().filter(|log| log.key == key).nth(1);
        match following.and_then(|log| log.sync.as_mut()) {
            Some(following) => following.end_offset = end_offset,
            None => self.in_flight.push(oldest),
        }
        // Timers fire a little late, which must not lower the rate.
        let due_us = self.next_sync_us.max(now_ms.saturating_sub(POLL_MS) * 1_000);
        self.next_sync_us = due_us + 1_000_000 / cx.config.syncs.background_rate;
    }
}

impl Replicas {
    /// Begins the syncs that are due.
    pub(super) fn begin_background_syncs(&mut self, cx: &mut Context) {
        let now_ms = cx.now.elapsed_ms;
        let mut queues = std::mem::take(&mut self.background_syncs.0);
        for (io_queue, queue) in &mut queues {
            while queue.next_deadline_ms().is_some_and(|at_ms| at_ms <= now_ms) {
                queue.collect_finished(self);
                if cx.config.syncs.is_rate_set {
                    queue.begin_syncs(cx, self, 1);
                    continue;
                }
                let shards = self.partitions.shards();
                let has_other_work = shards
                    .filter_map(|shard| shard.io_queues.get(io_queue))
                    .any(IoQueueWatch::is_flushing);
                match queue.round_waits_until_ms(now_ms, has_other_work) {
                    Some(until_ms) => queue.postpone(until_ms),
                    None => queue.begin_syncs(cx, self, IN_FLIGHT_MAX),
                }
            }
        }
        self.background_syncs.0 = queues;
    }

    /// The age of the oldest record that waits for a background sync, which is 0 only if none does; `None` if those are switched off.
    pub(crate) fn unsynced_age_ms(&self, cx: &Context) -> Option<u64> {
        let oldest = self.background_syncs.0.values().filter_map(|queue| {
            let mut logs = queue.in_flight.iter().chain(&queue.waiting);
            logs.find(|log| {
                let partition = self.partitions.online(&log.key);
                partition.is_ok_and(|partition| log.is_unsynced(partition))
            })
        });
        let age_ms = oldest
            .map(|log| cx.now.elapsed_ms.saturating_sub(log.since_ms).max(1))
            .max();
        cx.config.syncs.is_enabled.then_some(age_ms.unwrap_or(0))
    }
}
