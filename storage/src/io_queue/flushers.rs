//! The pool of threads that sync, truncate and delete for one log directory.
//!
//! Any flusher takes the next log, so a slow sync holds up no other log. The jobs of one log run one at a time, in order.

#![allow(
    clippy::disallowed_methods,
    reason = "the I/O queue is the one place with threads"
)]

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use super::job::{FLUSHERS_MAX, FLUSHERS_MIN, IoJob};
use crate::LogKey;

/// A flusher beyond [`FLUSHERS_MIN`] ends after this time without a job.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// Runs a job and reports its result.
type JobRunner = dyn Fn(IoJob) + Send + Sync;

pub(super) struct FlusherPool {
    thread_name: String,
    run: Box<JobRunner>,
    state: Mutex<PoolState>,
    wake: Condvar,
    wakeups_due: AtomicUsize,
}

#[derive(Default)]
struct PoolState {
    /// The jobs that have not begun. A log keeps its entry while one of its jobs runs.
    jobs: BTreeMap<LogKey, VecDeque<IoJob>>,
    /// The logs that have a job and no flusher, in the order of their arrival.
    ready: VecDeque<LogKey>,
    threads: Vec<JoinHandle<()>>,
    flushers: usize,
    busy_flushers: usize,
    /// See [`FlusherPool::run_when_idle`]. The generation tells a flusher whether it has run this task.
    idle_task: Option<fn()>,
    idle_task_generation: u64,
    is_closed: bool,
}

impl FlusherPool {
    /// Creates a pool without threads.
    pub(crate) fn new(thread_name: String, run: Box<JobRunner>) -> Arc<FlusherPool> {
        Arc::new(FlusherPool {
            thread_name,
            run,
            state: Mutex::default(),
            wake: Condvar::new(),
            wakeups_due: AtomicUsize::new(0),
        })
    }

    /// Starts the flushers that always run.
    pub(crate) fn start(self: &Arc<Self>) -> io::Result<()> {
        (0..FLUSHERS_MIN).try_for_each(|_| self.add_flusher(&mut self.state()))
    }

    /// Queues a job behind the earlier jobs of its log. It may not begin before [`FlusherPool::wake_flushers`].
    pub(crate) fn enqueue(&self, job: IoJob) {
        let key = job.key;
        let mut state = self.state();
        assert!(state.flushers > 0, "a writer alone takes only appends");
        // A log that has an entry is in `ready` already, or returns there when its running job finishes.
        let is_ready = !state.jobs.contains_key(&key);
        state.jobs.entry(key).or_default().push_back(job);
        if is_ready {
            state.ready.push_back(key);
            self.wakeups_due.fetch_add(1, Ordering::Release);
        }
    }

    /// Wakes a flusher for each log that has become ready.
    pub(crate) fn wake_flushers(&self) {
        for _ in 0..self.wakeups_due.swap(0, Ordering::Acquire).min(FLUSHERS_MAX) {
            self.wake.notify_one();
        }
    }

    /// Has each flusher call a function, the next time that it has no job.
    pub(crate) fn run_when_idle(&self, idle_task: fn()) {
        let mut state = self.state();
        state.idle_task = Some(idle_task);
        state.idle_task_generation += 1;
        self.wake.notify_all();
    }

    /// Returns the threads, which end once the queued jobs are done.
    pub(crate) fn close(&self) -> Vec<JoinHandle<()>> {
        let mut state = self.state();
        state.is_closed = true;
        self.wake.notify_all();
        std::mem::take(&mut state.threads)
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add_flusher(self: &Arc<Self>, state: &mut PoolState) -> io::Result<()> {
        let pool = Arc::clone(self);
        let generation = state.idle_task_generation;
        let thread = std::thread::Builder::new().name(self.thread_name.clone());
        state.threads.retain(|thread| !thread.is_finished());
        state.threads.push(thread.spawn(move || pool.work(generation))?);
        state.flushers += 1;
        Ok(())
    }

    /// The loop of one flusher, until the pool closes or has no more use for it. The flusher runs only idle tasks of a
    /// later generation than `idle_task_generation`.
    fn work(self: &Arc<Self>, mut idle_task_generation: u64) {
        let mut state = self.state();
        loop {
            if let Some(job) = state.begin_job() {
                // The flusher starts the next thread, because a submitter would do so under the lock of a state
                // machine. If the system gives no thread, the present flushers do the work.
                if state.needs_flusher() {
                    let _ = self.add_flusher(&mut state);
                }
                drop(state);
                let key = job.key;
                (self.run)(job);
                state = self.state();
                state.finish_job(key);
            } else if state.is_closed {
                return;
            } else if let Some(idle_task) = state.idle_task
                && idle_task_generation < state.idle_task_generation
            {
                idle_task_generation = state.idle_task_generation;
                drop(state);
                idle_task();
                state = self.state();
            } else if state.flushers <= FLUSHERS_MIN {
                state = self.wake.wait(state).unwrap_or_else(PoisonError::into_inner);
            } else {
                let woken = self.wake.wait_timeout(state, KEEP_ALIVE);
                let (guard, wait) = woken.unwrap_or_else(PoisonError::into_inner);
                state = guard;
                if wait.timed_out() && state.has_surplus_flusher() {
                    state.flushers -= 1;
                    return;
                }
            }
        }
    }
}

impl PoolState {
    /// Takes the next job of the log that has waited longest, and counts the calling flusher as busy.
    fn begin_job(&mut self) -> Option<IoJob> {
        let key = self.ready.pop_front()?;
        self.busy_flushers += 1;
        let job = self.jobs.get_mut(&key).and_then(VecDeque::pop_front);
        Some(job.expect("a log that is ready has a job"))
    }

    /// Counts the calling flusher as idle. If the log has more jobs, it goes behind the other logs that wait.
    fn finish_job(&mut self, key: LogKey) {
        self.busy_flushers -= 1;
        if self.jobs[&key].is_empty() {
            self.jobs.remove(&key);
        } else {
            self.ready.push_back(key);
        }
    }

    /// Whether to start another flusher. Until the pool is full, one flusher should always be idle for the next job.
    fn needs_flusher(&self) -> bool {
        self.busy_flushers == self.flushers && self.flushers < FLUSHERS_MAX && !self.is_closed
    }

    /// Whether an idle flusher may end: no log waits, and the minimum remains, with one idle flusher for the next job.
    fn has_surplus_flusher(&self) -> bool {
        self.ready.is_empty() && self.flushers > FLUSHERS_MIN.max(self.busy_flushers + 1)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{RwLock, mpsc};

    use klamm_protocol::Uuid;
    use klamm_protocol::ids::TopicId;

    use super::*;

    #[test]
    fn logs_are_synced_side_by_side_and_the_jobs_of_one_log_in_order() {
        let (begin, begun) = mpsc::channel();
        let disk = Arc::new(RwLock::new(()));
        let stall = disk.write().unwrap();
        let stalled_disk = Arc::clone(&disk);
        let run = move |job: IoJob| {
            begin.send((job.key.partition, job.generation)).unwrap();
            drop(stalled_disk.read());
        };
        let pool = FlusherPool::new("flush-test".to_owned(), Box::new(run));
        pool.start().unwrap();
        let topic_id = TopicId(Uuid::ZERO);
        let submitted = Vec::from_iter((0..100).flat_map(|log| [(log, 0), (log, 1), (log, 2)]));
        for &(partition, generation) in &submitted {
            let job = IoJob::check_files(LogKey { topic_id, partition }, None, Vec::new());
            pool.enqueue(IoJob { generation, ..job });
        }
        pool.wake_flushers();
        let next = |_| begun.recv_timeout(Duration::from_secs(120)).unwrap();
        let mut seen = Vec::from_iter((0..FLUSHERS_MAX).map(next));
        assert!(seen.iter().all(|(_, generation)| *generation == 0), "{seen:?}");
        assert_eq!(pool.state().flushers, FLUSHERS_MAX);
        drop(stall);
        pool.close().into_iter().for_each(|thread| thread.join().unwrap());
        seen.extend(begun.try_iter());
        seen.sort_by_key(|(partition, _)| *partition);
        assert_eq!(seen, submitted);
    }
}
