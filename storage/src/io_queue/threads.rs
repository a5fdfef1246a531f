//! The real threads of an I/O queue.
//!
//! Waking the writer, and being woken by it, costs more than a small write. So while small writes follow each other
//! closely and are quick, a thread of the caller may write them *inline*. The writer watches meanwhile, and notifies
//! the caller if an inline write stalls (`docs/internals/decisions/inline-writes.md`).

#![allow(
    clippy::disallowed_methods,
    reason = "the I/O queue is the one place with threads"
)]

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::flushers::FlusherPool;
use super::job::{IoCompletion, IoJob, IoWork};
use super::probation::Probation;
use super::{run, run_all};
use crate::sys::Fs;

/// The maximum number of bytes that one round writes inline.
const INLINE_BYTES_MAX: usize = 512 << 10;

/// The writer notices a stalled inline write after one to two times this interval.
const WATCH_INTERVAL: Duration = Duration::from_millis(25);

/// A longer round reports the writes that it has finished so far. Otherwise a slow disk with many logs would look like
/// one that hangs.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// A list of jobs is reused if its capacity is at most this.
const SPARE_JOBS_MAX: usize = 16;

/// Receives the results, in order for each log. Called on the I/O queue's threads, or on a thread that writes inline.
pub(crate) type CompletionCallback = dyn Fn(Vec<IoCompletion>) + Send + Sync;

/// Called on the writer's thread when an inline write stalls, and on the thread of any round that lasts long. It must not use the I/O queue.
pub(crate) type StallCallback = dyn Fn() + Send + Sync;

/// Counters for one kind of work since the I/O queue started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoStats {
    /// The number of operations.
    pub count: u64,
    /// Their total duration, in microseconds.
    pub took_us: u64,
}

#[derive(Default)]
struct AtomicIoStats {
    count: AtomicU64,
    took_us: AtomicU64,
}

impl AtomicIoStats {
    fn add(&self, took: Duration) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.count.fetch_add(1, Ordering::Relaxed);
        self.took_us.fetch_add(took_us, Ordering::Relaxed);
    }

    fn get(&self) -> IoStats {
        IoStats {
            count: self.count.load(Ordering::Relaxed),
            took_us: self.took_us.load(Ordering::Relaxed),
        }
    }
}

/// The writer and the flushers of one log directory. Dropping it finishes the queued jobs.
pub struct IoQueue {
    shared: Arc<SharedQueues>,
    writer: Option<JoinHandle<()>>,
    flushers: Arc<FlusherPool>,
}

struct SharedQueues {
    fs: Arc<dyn Fs>,
    report: Box<CompletionCallback>,
    on_stall: Box<StallCallback>,
    limit_bytes: usize,
    queued_bytes: AtomicUsize,
    appends: ThreadQueue,
    /// Rounds of the writer; each takes everything queued.
    writes: AtomicIoStats,
    /// Logs that were synced.
    syncs: AtomicIoStats,
}

#[derive(Default)]
struct ThreadQueue {
    state: Mutex<QueueState>,
    wake: Condvar,
    /// See [`IoQueue::wake_threads`].
    is_wakeup_due: AtomicBool,
}

#[derive(Default)]
struct QueueState {
    jobs: Vec<IoJob>,
    closed: bool,
    /// See [`IoQueue::run_when_idle`].
    idle_task: Option<fn()>,
    /// The queue's thread waits, and has not been woken yet.
    is_asleep: bool,
    /// The writer wakes every [`WATCH_INTERVAL`] by itself. Inline writes are allowed only then.
    is_watched: bool,
    /// An inline write is in progress.
    is_writing_inline: bool,
    /// The number of inline rounds that have begun.
    inline_rounds: u64,
    probation: Probation,
}

impl QueueState {
    /// Whether the caller has to wake the queue's thread. A notification is a system call even if no thread waits.
    fn claim_wakeup(&mut self) -> bool {
        !self.is_writing_inline && std::mem::take(&mut self.is_asleep)
    }

    /// Records the duration of a round, and keeps its emptied list of jobs for reuse.
    fn note_round(&mut self, took: Duration, emptied: Vec<IoJob>) {
        if self.jobs.is_empty() && emptied.capacity() <= SPARE_JOBS_MAX {
            self.jobs = emptied;
        }
        self.probation.note_round(took);
    }
}

impl ThreadQueue {
    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake(&self, mut state: MutexGuard<'_, QueueState>) {
        if state.claim_wakeup() {
            drop(state);
            self.wake.notify_one();
        }
    }

    fn close(&self) {
        let mut state = self.state();
        state.closed = true;
        self.wake(state);
    }

    /// Waits for jobs and takes all of them; `None` when no more will come. With `on_stall`, it watches inline writes
    /// while they keep coming, and calls `on_stall` if one of them blocks.
    fn take(&self, mut on_stall: Option<&StallCallback>) -> Option<Vec<IoJob>> {
        let mut state = self.state();
        while state.jobs.is_empty() || state.is_writing_inline {
            if state.closed && !state.is_writing_inline {
                return None;
            }
            if let Some(idle_task) = state.idle_task.take() {
                (state.is_asleep, state.is_watched) = (false, false);
                drop(state);
                idle_task();
                state = self.state();
                continue;
            }
            (state.is_asleep, state.is_watched) = (true, on_stall.is_some());
            let Some(report) = on_stall else {
                state = self.wake.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let rounds = state.inline_rounds;
            let woken = self.wake.wait_timeout(state, WATCH_INTERVAL);
            (state, _) = woken.unwrap_or_else(PoisonError::into_inner);
            if state.inline_rounds == rounds {
                on_stall = None;
                if state.is_writing_inline {
                    report();
                }
            }
        }
        (state.is_asleep, state.is_watched) = (false, false);
        Some(std::mem::take(&mut state.jobs))
    }
}

impl IoQueue {
    /// Starts the threads, named `write-NAME` and `flush-NAME`.
    ///
    /// The I/O queue calls `report` without holding a lock, so `report` may submit jobs.
    ///
    /// # Errors
    /// When the operating system gives no thread.
    pub fn start(
        name: &str,
        fs: Arc<dyn Fs>,
        limit_bytes: usize,
        report: Box<CompletionCallback>,
        on_stall: Box<StallCallback>,
    ) -> io::Result<IoQueue> {
        let io_queue = IoQueue::start_writer(name, fs, limit_bytes, report, on_stall)?;
        io_queue.flushers.start()?;
        Ok(io_queue)
    }

    /// [`IoQueue::start`] without the flushers: a further writer for a disk that has an I/O queue. Submit only jobs that
    /// are [appends](LaneJob::is_append), and those of one log always to the same writer.
    ///
    /// # Errors
    /// When the operating system gives no thread.
    pub fn start_writer(
        name: &str,
        fs: Arc<dyn Fs>,
        limit_bytes: usize,
        report: Box<CompletionCallback>,
        on_stall: Box<StallCallback>,
    ) -> io::Result<IoQueue> {
        let shared = Arc::new(SharedQueues {
            fs,
            report,
            on_stall,
            limit_bytes,
            queued_bytes: AtomicUsize::new(0),
            appends: Default::default(),
            writes: AtomicIoStats::default(),
            syncs: AtomicIoStats::default(),
        });
        let for_writer = Arc::clone(&shared);
        let for_flushers = Arc::clone(&shared);
        let writer = std::thread::Builder::new().name(format!("write-{name}"));
        Ok(IoQueue {
            shared,
            writer: Some(writer.spawn(move || for_writer.run_writer())?),
            flushers: FlusherPool::new(
                format!("flush-{name}"),
                Box::new(move |job| for_flushers.flush(job)),
            ),
        })
    }

    /// Queues jobs; never waits. Check [`IoQueue::is_full`] before taking in more data.
    pub fn submit(&self, mut jobs: Vec<IoJob>) {
        self.submit_from(&mut jobs, false);
    }

    /// Like [`IoQueue::submit`], for a caller that reuses its list. With `is_offered`, the caller can write inline, on its own
    /// thread. It returns `true` if the writer was left asleep: then call [`IoQueue::write_as_stand_in`] soon.
    pub(crate) fn submit_from(&self, jobs: &mut Vec<IoJob>, is_offered: bool) -> bool {
        let is_left = self.enqueue(jobs, is_offered);
        self.wake_threads();
        is_left
    }

    /// Like [`IoQueue::submit_from`], for a caller that holds a lock. It has to call [`IoQueue::wake_threads`] after
    /// unlocking: a wake-up is a system call, and the woken thread may need that lock for its report.
    pub fn enqueue(&self, jobs: &mut Vec<IoJob>, is_offered: bool) -> bool {
        let bytes = jobs.iter().map(IoJob::bytes).sum();
        let queued_bytes = self.shared.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        for job in jobs.extract_if(.., |job| !job.is_append()) {
            self.flushers.enqueue(job);
        }
        if jobs.is_empty() {
            return false;
        }
        let is_plain = |job: &IoJob| matches!(&job.work, IoWork::Append(job) if job.is_plain());
        let suits_inline = is_offered && queued_bytes <= INLINE_BYTES_MAX && jobs.iter().all(is_plain);
        let queue = &self.shared.appends;
        let mut state = queue.state();
        state.jobs.append(jobs);
        let is_left = suits_inline && state.is_asleep && state.is_watched && !state.probation.is_running();
        if !is_left {
            state.is_watched = false;
            queue
                .is_wakeup_due
                .fetch_or(state.claim_wakeup(), Ordering::Release);
        }
        is_left
    }

    /// Wakes the threads for the jobs of [`IoQueue::enqueue`].
    #[inline]
    pub fn wake_threads(&self) {
        let queue = &self.shared.appends;
        if queue.is_wakeup_due.swap(false, Ordering::Acquire) {
            queue.wake.notify_one();
        }
        self.flushers.wake_flushers();
    }

    /// Writes the jobs that [`IoQueue::submit_from`] has queued, and reports their results, on the
    /// calling thread. Returns whether it wrote any.
    pub fn write_as_stand_in(&self) -> bool {
        let queue = &self.shared.appends;
        let mut state = queue.state();
        if state.jobs.is_empty() || !state.is_watched || state.is_writing_inline {
            return false;
        }
        state.is_writing_inline = true;
        state.inline_rounds += 1;
        let mut jobs = std::mem::take(&mut state.jobs);
        drop(state);
        let took = self.shared.write(&mut jobs);
        let mut state = queue.state();
        state.is_writing_inline = false;
        state.note_round(took, jobs);
        if !state.jobs.is_empty() || state.closed {
            state.is_watched = false;
            queue.wake(state);
        }
        true
    }

    /// Has each thread of the I/O queue call a short function, the next time that it has no job. Never waits.
    pub fn run_when_idle(&self, idle_task: fn()) {
        self.flushers.run_when_idle(idle_task);
        let mut state = self.shared.appends.state();
        state.idle_task = Some(idle_task);
        self.shared.appends.wake(state);
    }

    /// Bytes of record data waiting to be written.
    pub fn queued_bytes(&self) -> usize {
        self.shared.queued_bytes.load(Ordering::Relaxed)
    }

    /// Rounds of the writer so far; each writes everything queued.
    pub fn writes(&self) -> IoStats {
        self.shared.writes.get()
    }

    /// Syncs of logs so far.
    pub fn syncs(&self) -> IoStats {
        self.shared.syncs.get()
    }

    /// Whether the queue has reached its limit. If so, the caller must accept no more data.
    pub fn is_full(&self) -> bool {
        self.queued_bytes() >= self.shared.limit_bytes
    }
}

impl Drop for IoQueue {
    fn drop(&mut self) {
        self.shared.appends.close();
        for thread in self.flushers.close().into_iter().chain(self.writer.take()) {
            // A panic of the thread is already reported. The callback may drop the I/O queue on one of the I/O queue's
            // own threads, which cannot join itself.
            if thread.thread().id() != std::thread::current().id() {
                let _ = thread.join();
            }
        }
    }
}

impl SharedQueues {
    /// The loop of the writer's thread: it writes the queued appends in rounds, until the queue closes.
    fn run_writer(&self) {
        // The writer watches for stalled inline writes only after it has had a round of its own.
        let mut on_stall = None;
        while let Some(mut jobs) = self.appends.take(on_stall) {
            let took = self.write(&mut jobs);
            self.appends.state().note_round(took, jobs);
            on_stall = Some(&*self.on_stall);
        }
    }

    /// Returns how long the disk took.
    fn write(&self, jobs: &mut Vec<IoJob>) -> Duration {
        let bytes: usize = jobs.iter().map(IoJob::bytes).sum();
        let began = Instant::now();
        let mut reported = began;
        let completions = run_all(&*self.fs, jobs, &mut |finished| {
            if reported.elapsed() >= REPORT_INTERVAL {
                (self.report)(std::mem::take(finished));
                // If this write is inline, the tasks that the report has woken wait for this very thread.
                (self.on_stall)();
                reported = Instant::now();
            }
        });
        let took = began.elapsed();
        self.writes.add(took);
        self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        (self.report)(completions);
        took
    }

    /// Runs any job of a flusher, and reports its completions. Only syncs are timed.
    fn flush(&self, job: IoJob) {
        let began = matches!(job.work, IoWork::Flush(_)).then(Instant::now);
        let completions = run(&self.fs, vec![job]);
        if let Some(began) = began {
            self.syncs.add(began.elapsed());
        }
        (self.report)(completions);
    }
}
