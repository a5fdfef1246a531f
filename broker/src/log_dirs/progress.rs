//! Detects a disk that hangs: it has work, and has finished none of it for [`STALL_MS`]. A slow disk finishes some.
//!
//! Time is counted in ticks of the state machine, which stop while the process is paused. So a pause does not look like
//! a hung disk.

use std::collections::{BTreeMap, VecDeque};

use klamm_storage::io_queue::{THREADS, flusher_of};
use klamm_storage::{IoCompletion, IoJob, LogKey};

/// A disk hangs after this time without progress.
pub(crate) const STALL_MS: u64 = 8_000;
/// A disk still counts as hung for this long after it resumes, so that an unstable disk does not keep joining and
/// leaving ISRs.
const PROBATION_MS: u64 = 5_000;

/// The thread that appends.
const WRITER: usize = 0;

/// The progress of one shard's work on an I/O queue. Each thread of the queue can hang while the others go on.
#[derive(Default)]
pub(crate) struct IoQueueWatch {
    /// By [thread](LaneJob::thread). The writer is the shard's own, and the flushers work for all shards.
    threads: [ThreadProgress; THREADS],
    /// The logs that have jobs for the flushers. In a pool, one of those can hang while all others finish.
    flushing: BTreeMap<LogKey, ThreadProgress>,
    /// Whether a flusher's job has finished without a wait, in the current and in the previous interval between checks.
    has_prompt_flush: bool,
    had_prompt_flush: bool,
    /// Appends that were queued before the shard learned that the disk is full.
    admitted_appends: usize,
    /// The sizes of the unfinished appends, the oldest first, and their sum.
    appends: VecDeque<usize>,
    unwritten_bytes: usize,
}

#[derive(Default)]
struct ThreadProgress {
    jobs: usize,
    /// For how long it has had work, and finished none of it.
    silent_ms: u64,
    /// For how much longer its latest result proves that its thread works.
    alive_ms: u64,
}

impl IoQueueWatch {
    pub(crate) fn on_jobs(&mut self, jobs: &[IoJob]) {
        for job in jobs {
            self.threads[job.thread()].jobs += 1;
            if job.is_append() {
                self.appends.push_back(job.bytes());
                self.unwritten_bytes += job.bytes();
            } else {
                self.flushing.entry(job.key()).or_default().jobs += 1;
            }
        }
    }

    /// The bytes of records that wait for the writer. It is an estimate while appends finish out of order.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.unwritten_bytes
    }

    /// Whether the flushers have work of this shard, such as a sync.
    pub(crate) fn is_flushing(&self) -> bool {
        !self.flushing.is_empty()
    }

    /// Called when the shard stops taking records for a full disk.
    pub(crate) fn on_full(&mut self) {
        self.admitted_appends = self.threads[WRITER].jobs;
    }

    /// Whether records from before that still wait for the writer.
    pub(crate) fn has_admitted_appends(&self) -> bool {
        self.admitted_appends > 0
    }

    pub(crate) fn on_done(&mut self, done: &IoCompletion) {
        self.admitted_appends = self.admitted_appends.saturating_sub(done.is_append().into());
        self.unwritten_bytes -= self.appends.pop_front_if(|_| done.is_append()).unwrap_or(0);
        if !done.is_append() {
            self.end_flush(done.key());
        }
        self.end(if done.is_append() {
            WRITER
        } else {
            flusher_of(done.key())
        });
    }

    /// Notes that a flusher has finished a job of this log. The job counts as prompt if no check has found it waiting.
    fn end_flush(&mut self, key: LogKey) {
        let Some(log) = self.flushing.get_mut(&key) else {
            return;
        };
        self.has_prompt_flush |= std::mem::take(&mut log.silent_ms) == 0;
        log.jobs -= 1;
        if log.jobs == 0 {
            self.flushing.remove(&key);
        }
    }

    /// The logs whose flusher job hangs while other jobs finish promptly. That tells them from logs that only wait in
    /// the queue of a slow disk.
    pub(crate) fn overtaken_logs<'a>(
        watches: impl Iterator<Item = &'a IoQueueWatch> + Clone,
    ) -> impl Iterator<Item = &'a LogKey> {
        let is_prompt = watches.clone().any(|watch| watch.had_prompt_flush);
        let logs = watches.flat_map(|watch| &watch.flushing);
        logs.filter(move |(_, log)| is_prompt && log.silent_ms > STALL_MS)
            .map(|(key, _)| key)
    }

    fn end(&mut self, thread: usize) {
        let queue = &mut self.threads[thread];
        (queue.jobs, queue.silent_ms, queue.alive_ms) = (queue.jobs.saturating_sub(1), 0, STALL_MS);
    }

    /// Advances the timers of all threads by `passed_ms`.
    pub(crate) fn pass(&mut self, passed_ms: u64) {
        self.had_prompt_flush = std::mem::take(&mut self.has_prompt_flush);
        for queue in self.threads.iter_mut().chain(self.flushing.values_mut()) {
            queue.silent_ms += if queue.jobs > 0 { passed_ms } else { 0 };
            queue.alive_ms = queue.alive_ms.saturating_sub(passed_ms);
        }
    }

    /// Whether an I/O queue hangs, according to the monitors of all shards. A flusher counts only if one of its logs
    /// `awaits_syncs`: a sync of many megabytes may take long without any harm.
    pub(crate) fn hangs<'a>(
        watches: impl Iterator<Item = &'a IoQueueWatch> + Clone,
        awaits_syncs: impl Fn(usize) -> bool,
    ) -> bool {
        let queues = |thread: usize| watches.clone().map(move |watch| &watch.threads[thread]);
        let is_silent = |thread| queues(thread).any(|queue| queue.silent_ms > STALL_MS);
        let is_alive = |thread| queues(thread).any(|queue| queue.alive_ms > 0);
        is_silent(WRITER)
            || (WRITER + 1..THREADS)
                .any(|thread| is_silent(thread) && !is_alive(thread) && awaits_syncs(thread))
    }
}

/// Whether a disk counts as hung.
#[derive(Default)]
pub(super) struct StallState {
    until_ms: Option<u64>,
}

impl StallState {
    pub(crate) fn is_on(&self) -> bool {
        self.until_ms.is_some()
    }

    /// Updates the state and logs a change. With `is_known`, nothing is logged: another I/O queue in the same directory
    /// hangs already.
    pub(crate) fn update(&mut self, hangs: bool, now_ms: u64, dir: &std::path::Path, is_known: bool) {
        let (dir, seconds) = (dir.display(), STALL_MS / 1000);
        if hangs && self.until_ms.replace(now_ms + PROBATION_MS).is_none() && !is_known {
            tracing::error!("the disk of {dir} hangs: it has finished no write or sync for {seconds} s");
        }
        if self.until_ms.take_if(|until_ms| *until_ms <= now_ms).is_some() && !is_known {
            tracing::info!("the disk of {dir} works again");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds until an I/O queue hangs, if one shard waits for a thread and another finishes a job each second.
    fn hangs_after(waiting: usize, working: usize, awaits_syncs: bool) -> Option<u64> {
        let mut watches = <[IoQueueWatch; 2]>::default();
        watches[0].threads[waiting].jobs = 1;
        (1..60).find(|_| {
            watches[1].end(working);
            watches.iter_mut().for_each(|watch| watch.pass(1_000));
            IoQueueWatch::hangs(watches.iter(), |_| awaits_syncs)
        })
    }

    #[test]
    fn a_sync_hangs_if_later_ones_overtake_it() {
        let key = |partition| LogKey {
            topic_id: klamm_protocol::ids::TopicId(klamm_protocol::Uuid::ZERO),
            partition,
        };
        let job = |partition| IoJob::check_files(key(partition), None, Vec::new());
        let mut watch = IoQueueWatch::default();
        watch.on_jobs(&[job(0), job(1)]);
        watch.pass(STALL_MS);
        watch.end_flush(key(0));
        watch.pass(500);
        assert_eq!(IoQueueWatch::overtaken_logs([&watch].into_iter()).count(), 0);
        watch.on_jobs(&[job(9)]);
        watch.end_flush(key(9));
        watch.pass(500);
        assert!(IoQueueWatch::overtaken_logs([&watch].into_iter()).eq([&key(1)]));
    }

    #[test]
    fn the_progress_of_other_threads_hides_no_hung_one() {
        assert_eq!(hangs_after(WRITER, WRITER, false), Some(9));
        assert_eq!(hangs_after(1, 2, true), Some(9));
        assert_eq!(hangs_after(1, 2, false), None);
    }

    #[test]
    fn a_slow_flusher_that_is_busy_with_another_shard_does_not_hang() {
        assert_eq!(hangs_after(1, 1, true), None);
    }
}
