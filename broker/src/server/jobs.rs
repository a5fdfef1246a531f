//! Runs the jobs of the state machines on blocking threads. Each kind has a queue and a number of threads, so that one
//! kind cannot hold up another. Within a kind, the accounts of clients take turns.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use klamm_storage::sys::Fs;
use tokio::runtime::Handle;

use super::event_sink::EventSink;
use super::fair::FairQueue;
use super::health::{self, HealthSource};
use super::lock::lock;
use super::mailboxes::Mailboxes;
use super::rates::CleanerThrottle;
use super::schemas::{self, SchemaRegistry};
use super::threads::THREADS;
use crate::base::ids::Account;
use crate::base::limits::{TIER_READS_AT_ONCE, TIER_WRITES_AT_ONCE, WAITING_JOBS_BYTES};
use crate::job::JobKind;
use crate::state_memory::{MemoryLimit, MemoryShare};
use crate::{ConnectionId, IoQueueId, Job};

/// The maximum number of concurrent jobs of a kind. [`JobKind`] says what each needs.
fn at_once(kind: JobKind) -> usize {
    match kind {
        JobKind::Disk(_) => THREADS.readers,
        JobKind::Compute | JobKind::Share => THREADS.codecs,
        JobKind::TierLookUp => 4,
        JobKind::LookUp(_) => 2,
        JobKind::Convert(_) | JobKind::Bulky | JobKind::Match => 1,
        // The jobs of partitions, and one that deletes the objects of a dropped tier.
        JobKind::TierWrite => TIER_WRITES_AT_ONCE + 1,
        JobKind::TierRead => TIER_READS_AT_ONCE,
    }
}

/// The maximum number of threads that jobs use, with this number of I/O queues.
pub(super) fn threads(io_queues: usize) -> usize {
    use JobKind::{Bulky, Compute, Convert, Disk, LookUp, Match, Share, TierLookUp, TierRead, TierWrite};
    let of_io_queue = [Disk, Convert, LookUp].map(|kind| at_once(kind(IoQueueId::METADATA)));
    let others = [Compute, Bulky, Match, Share, TierWrite, TierRead, TierLookUp].map(at_once);
    of_io_queue.iter().sum::<usize>() * io_queues + others.iter().sum::<usize>()
}

pub(super) struct Jobs {
    queues: Mutex<BTreeMap<JobKind, JobQueue>>,
    fs: Arc<dyn Fs>,
    runtime: Handle,
    cleaner: Arc<CleanerThrottle>,
    mailboxes: Arc<Mailboxes>,
    /// The schema registry, once it is available, for topics that accept only registered schemas.
    pub(super) schemas: OnceLock<Arc<dyn SchemaRegistry>>,
    pub(super) health: OnceLock<HealthSource>,
}

impl Jobs {
    /// Jobs will run on the blocking threads of the current runtime.
    pub(super) fn new(fs: Arc<dyn Fs>, mailboxes: Arc<Mailboxes>) -> Jobs {
        Jobs {
            queues: Mutex::default(),
            fs,
            runtime: Handle::current(),
            cleaner: Arc::new(CleanerThrottle::new()),
            mailboxes,
            schemas: OnceLock::new(),
            health: OnceLock::new(),
        }
    }

    /// Lets a running compaction finish at full speed, once the broker has ended.
    pub(super) fn lift_throttle(&self) {
        self.cleaner.lift();
    }

    /// Runs a job once its kind has a free thread.
    pub(super) fn queue(self: &Arc<Self>, job: Job, to: &Arc<impl EventSink>) {
        if let Job::Health(id, query) = &job
            && let Some(source) = self.health.get()
        {
            return health::respond(&self.runtime, Arc::clone(source), *id, query.clone(), to);
        }
        let Some(account) = self.account(&job) else { return };
        let kind = job.kind();
        let mut queues = lock(&self.queues);
        let queue = queues.entry(kind).or_default();
        if queue.running >= at_once(kind) {
            return queue.push(&account, job);
        }
        queue.running += 1;
        let (jobs, to) = (Arc::clone(self), Arc::clone(to));
        self.runtime.spawn_blocking(move || {
            let mut next = Some(job);
            while let Some(job) = next {
                next = jobs.next(kind, jobs.run_part(job, &to), &to);
            }
        });
    }

    /// The account that a job runs for; `None` if its connection is gone.
    fn account(&self, job: &Job) -> Option<Account> {
        job.producer()
            .map_or(Some(Account::Broker), |id| self.mailboxes.account(id))
    }

    /// Drops the waiting jobs of a connection that has ended. They keep its requests in memory, which no budget counts
    /// any more.
    pub(super) fn forget(&self, account: &Account, connection: ConnectionId) {
        for kind in [JobKind::Compute, JobKind::Bulky, JobKind::Match] {
            if let Some(queue) = lock(&self.queues).get_mut(&kind) {
                queue.forget(account, connection);
            }
        }
    }

    /// Returns the rest of the job, or submits its result.
    fn run_part(&self, mut job: Job, to: &Arc<impl EventSink>) -> Option<Job> {
        if let Job::Compact(compaction) = &mut job {
            let cleaner = Arc::clone(&self.cleaner);
            let driver = Arc::clone(to);
            compaction
                .job
                .throttle_with(move |bytes| cleaner.wait(bytes, &*driver));
        }
        let began = Instant::now();
        let ran = job.run_part(&self.fs);
        let took_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        match ran {
            Ok(mut done) => {
                done.set_took_us(took_us);
                schemas::submit(self.schemas.get(), done, to);
                None
            }
            Err(mut rest) => {
                rest.add_took_us(took_us);
                Some(rest)
            }
        }
    }

    /// The next job of a kind. The `rest` of an unfinished job goes to the end of the queue for its kind. If that queue
    /// cannot hold the job's memory, the job frees it and restarts as a bulky job. If its connection is gone, the job
    /// ends.
    fn next(self: &Arc<Self>, kind: JobKind, mut rest: Option<Job>, to: &Arc<impl EventSink>) -> Option<Job> {
        let account = rest.as_ref().and_then(|rest| self.account(rest));
        rest.take_if(|_| account.is_none());
        let mut queues = lock(&self.queues);
        let queue = queues.entry(kind).or_default();
        let bytes_max = MemoryLimit::of_process().fit_bytes(MemoryShare::WaitingJobs, WAITING_JOBS_BYTES);
        let free_bytes = bytes_max.saturating_sub(queue.memory_bytes);
        let stays = |rest: &mut Job| rest.kind() == kind && rest.memory_bytes() <= free_bytes;
        if let Some((rest, account)) = rest.take_if(stays).zip(account) {
            queue.push(&account, rest);
        }
        let next = queue.pop();
        if next.is_none() {
            queue.running -= 1;
        }
        drop(queues);
        if let Some(mut other) = rest {
            other.set_aside();
            self.queue(other, to);
        }
        next
    }
}

#[derive(Default)]
struct JobQueue {
    running: usize,
    waiting: FairQueue<Job>,
    /// The sum of their [`Job::memory_bytes`].
    memory_bytes: usize,
}

impl JobQueue {
    fn push(&mut self, account: &Account, job: Job) {
        self.memory_bytes += job.memory_bytes();
        self.waiting.push(account, job);
    }

    fn pop(&mut self) -> Option<Job> {
        let job = self.waiting.pop()?;
        self.memory_bytes -= job.memory_bytes();
        Some(job)
    }

    fn forget(&mut self, account: &Account, connection: ConnectionId) {
        self.waiting.retain(account, |job| {
            let stays = job.producer() != Some(connection);
            self.memory_bytes -= if stays { 0 } else { job.memory_bytes() };
            stays
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RequestId;

    #[test]
    fn the_batches_of_a_connection_that_is_gone_leave_the_queue() {
        let mut queue = JobQueue::default();
        for connection in [1, 2, 1].map(ConnectionId) {
            queue.push(
                &Account::Broker,
                Job::prepare(
                    RequestId {
                        connection,
                        sequence: 0,
                    },
                    Vec::new(),
                ),
            );
        }
        queue.forget(&Account::Broker, ConnectionId(1));
        let left = std::iter::from_fn(|| queue.pop()?.producer());
        assert_eq!(Vec::from_iter(left), [ConnectionId(2)]);
    }
}
