//! When periodic work on logs is due, and its progress. The work itself is in `sweep`, `opening` and
//! `closing`.

use std::collections::BTreeSet;

use klamm_storage::{IoJob, LogKey};

use crate::base::deadlines::Deadlines;
use crate::base::limits::COMPACTION_KEYS_BYTES;
use crate::base::work_budget::BackgroundTask;
use crate::context::Context;
use crate::metadata::internal_topics::is_internal;
use crate::replica::partition::Partition;
use crate::shard_report::ReplicaEvent;
use crate::state_memory::{MemoryLimit, MemoryShare};

/// Checkpoints are written at most this long after a sync.
const SYNCED_CHECKPOINT_MS: u64 = 5_000;

/// The size from which a deletion of some records closes the newest segment of a log.
const SPLIT_BYTES_MIN: u64 = 1 << 20;

/// The time between a deletion of records and the sync that makes it durable. A DeleteRecords may wait for that.
const DELETED_FLUSH_MS: u64 = 1;

/// The part of `log.cleaner.dedupe.buffer.size` that a compaction may use for keys.
pub(super) fn key_memory_bytes(cx: &Context) -> usize {
    let bytes_max = cx
        .config
        .log
        .cleaner_dedupe_buffer_bytes
        .min(COMPACTION_KEYS_BYTES);
    MemoryLimit::from_config(&cx.config).fit_bytes(MemoryShare::CompactionKeys, bytes_max)
}

/// The schedule of all periodic work on logs.
pub(super) struct MaintenanceSchedule {
    pub retention: Sweep,
    pub producers: Sweep,
    pub compaction: Sweep,
    pub checkpoint_ms: u64,
    pub background: BackgroundOpening,
    /// When partitions have to be synced.
    pub flushes: Deadlines<LogKey>,
}

/// The progress of a walk through all partitions.
#[derive(Default)]
pub(super) struct Sweep {
    /// When the next step is due; `u64::MAX` while it waits for a job.
    pub at_ms: u64,
    /// The last partition that the sweep has visited; `None` before its first step.
    pub cursor: Option<LogKey>,
    /// When the next sweep is due.
    again_ms: u64,
}

impl Sweep {
    /// The next partition, if the sweep is due and the budget is not used up. `after` finds it. Sweeps begin every
    /// `interval_ms`.
    pub(crate) fn next(
        &mut self,
        cx: &mut Context,
        (walk, interval_ms): (BackgroundTask, u64),
        after: impl FnOnce(Option<LogKey>) -> Option<LogKey>,
    ) -> Option<LogKey> {
        let now_ms = cx.now.elapsed_ms;
        if self.at_ms > now_ms || !cx.budget.take(walk) {
            return None;
        }
        if self.cursor.is_none() {
            self.again_ms = now_ms.saturating_add(interval_ms);
        }
        self.cursor = after(self.cursor);
        if self.cursor.is_none() {
            self.at_ms = self.again_ms.max(now_ms + 1);
        }
        self.cursor
    }

    /// Makes the next sweep due at this time. One that is underway ends first.
    pub(crate) fn schedule_by(&mut self, at_ms: u64) {
        self.again_ms = at_ms;
        if self.cursor.is_none() {
            self.at_ms = at_ms;
        }
    }
}

/// The progress of opening idle logs.
#[derive(Clone, Copy)]
pub(super) struct BackgroundOpening {
    /// When the next step is due; `u64::MAX` once all logs are open.
    pub at_ms: u64,
    /// The last partition that was opened.
    pub cursor: Option<LogKey>,
    /// Whether the logs need recovery after a crash.
    pub recovers: bool,
    /// The number of logs to open, when that began, and when its progress was last logged.
    pub logs: usize,
    pub since_ms: u64,
    pub next_log_ms: u64,
}

/// The phase of the shutdown.
pub(super) enum ShutdownPhase {
    /// The broker is running.
    No,
    /// These logs are not closed yet. `synced`: each log is synced on its own, instead of the whole file system at the
    /// end.
    Logs { keys: BTreeSet<LogKey>, synced: bool },
    /// The checkpoints and the markers of a clean shutdown are being written.
    Checkpoints,
    /// All is done.
    Done,
}

impl MaintenanceSchedule {
    /// All work is due at the first event.
    pub(crate) fn new() -> MaintenanceSchedule {
        MaintenanceSchedule {
            retention: Sweep::default(),
            producers: Sweep::default(),
            compaction: Sweep::default(),
            checkpoint_ms: 0,
            background: BackgroundOpening {
                at_ms: u64::MAX,
                cursor: None,
                recovers: false,
                logs: 0,
                since_ms: 0,
                next_log_ms: 0,
            },
            flushes: Deadlines::default(),
        }
    }

    pub(crate) fn next_deadline_ms(&self) -> u64 {
        let flush_ms = self.flushes.first_ms().unwrap_or(u64::MAX);
        self.retention
            .at_ms
            .min(self.producers.at_ms)
            .min(self.compaction.at_ms)
            .min(self.checkpoint_ms)
            .min(self.background.at_ms)
            .min(flush_ms)
    }

    /// Called when records became durable. Schedules a checkpoint, which saves recovery work after a crash. Writing it
    /// visits all partitions, so the delay grows with their number.
    pub(crate) fn synced(&mut self, now_ms: u64, partitions: usize) {
        let soon_ms = now_ms + SYNCED_CHECKPOINT_MS + partitions as u64 / 2;
        self.checkpoint_ms = self.checkpoint_ms.min(soon_ms);
    }
}

impl Partition {
    /// Called after an append. Counts new producers, schedules a background sync, and one for `flush.ms`.
    pub(super) fn on_appended(&mut self, cx: &mut Context, key: LogKey) {
        self.charge_producers(cx);
        if cx.config.syncs.is_enabled
            && !self.config.sync_before_acknowledging()
            && !std::mem::replace(&mut self.background_sync.is_queued, true)
        {
            cx.emit(ReplicaEvent::Unsynced(self.io_queue, key));
        }
        if let Some(flush_ms) = self.config.flush_ms {
            self.flush_within(cx, key, flush_ms);
        }
    }

    /// Called after records were deleted. Schedules a sync and a checkpoint: the checkpoint can have the new log start
    /// offset only once that is durable.
    #[cold]
    pub(super) fn on_deleted(&mut self, cx: &mut Context, key: LogKey) {
        self.erase_deleted(cx.now.unix_ms, cx.io_queue(self.io_queue));
        self.flush_within(cx, key, DELETED_FLUSH_MS);
        cx.emit(ReplicaEvent::CheckpointDue);
    }

    /// Lets the bytes of deleted records leave the newest segment. A tier closes its segments itself, and coordinators
    /// delete only records that later ones replace. A Fetch ends with its segment, so a small log that still has records is not split.
    pub(super) fn erase_deleted(&mut self, now_ms: i64, jobs: &mut Vec<IoJob>) {
        let is_empty = self.log.log_start_offset() == self.log.log_end_offset();
        let is_worthwhile = is_empty || self.log.size_bytes() >= SPLIT_BYTES_MIN;
        if is_worthwhile && !self.is_tiered() && !is_internal(&self.topic) {
            self.log.erase_deleted(now_ms, jobs);
        }
    }

    fn flush_within(&mut self, cx: &mut Context, key: LogKey, wait_ms: u64) {
        let at_ms = cx.now.elapsed_ms.saturating_add(wait_ms);
        if self.flush_ms.is_none_or(|known_ms| known_ms > at_ms) {
            cx.emit(ReplicaEvent::SyncDue {
                key,
                at_ms,
                instead_of_ms: self.flush_ms.replace(at_ms),
            });
        }
    }
}
