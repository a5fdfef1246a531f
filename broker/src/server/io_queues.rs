//! The I/O queues of a node, the writer threads of its shards, and backpressure on producers when a writer is too slow.
//! A log directory that stalls stops only the connections that write to it.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, Mutex, OnceLock};

use klamm_storage::io_queue::IoQueue;
use klamm_storage::sys::Fs;
use klamm_storage::{IoCompletion, IoJob};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::event_sink::EventSink;
use super::lock::lock;
use crate::base::limits::IO_QUEUE_BYTES;
use crate::config::BrokerConfig;
use crate::{Event, IoQueueId, Sharding};

/// The callbacks of an I/O queue's threads: one for completions, and one for an inline write that is stuck.
type Callbacks = (
    Box<dyn Fn(Vec<IoCompletion>) + Send + Sync>,
    Box<dyn Fn() + Send + Sync>,
);

/// The running I/O queues.
pub(super) struct IoQueues {
    sharding: Sharding,
    /// The bytes that may wait for the writers of one I/O queue.
    queue_bytes: usize,
    fs: Arc<dyn Fs>,
    /// One entry for each I/O queue and shard. The first shard uses the queue itself, whose flushers serve all shards.
    /// Each other shard gets a writer at its first append; `None` if the operating system has refused the thread, and
    /// the queue's own writer does the work.
    writers: Vec<OnceLock<Option<IoQueue>>>,
    callbacks: OnceLock<Box<dyn Fn(IoQueueId) -> Callbacks + Send + Sync>>,
    /// Whether a writer may have reached its limit. Until then, no connection has to look at the queues of other
    /// shards.
    may_be_full: AtomicBool,
    waiters: Arc<Waiters>,
}

/// Connections that wait until an I/O queue has written.
#[derive(Default)]
struct Waiters {
    has_any: AtomicBool,
    wakes: Mutex<Vec<Arc<Notify>>>,
}

impl Waiters {
    fn add(&self, wake: &Arc<Notify>) {
        lock(&self.wakes).push(Arc::clone(wake));
        self.has_any.store(true, Ordering::Relaxed);
        // Either the connection then sees the shorter queue, or the writer sees the flag.
        fence(Ordering::SeqCst);
    }

    fn wake_all(&self) {
        fence(Ordering::SeqCst);
        if self.has_any.load(Ordering::Relaxed) && self.has_any.swap(false, Ordering::SeqCst) {
            let waiting = std::mem::take(&mut *lock(&self.wakes));
            waiting.iter().for_each(|wake| wake.notify_one());
        }
    }
}

/// The name of an I/O queue's threads, after `write-` and `flush-`.
fn name(io_queue: usize) -> String {
    io_queue
        .checked_sub(1)
        .map_or("metadata".to_owned(), |dir| format!("dir{dir}"))
}

impl IoQueues {
    pub(super) fn new(fs: Arc<dyn Fs>, config: &BrokerConfig, sharding: Sharding) -> IoQueues {
        let writers =
            std::iter::repeat_with(OnceLock::new).take((1 + config.log_dirs.len()) * sharding.count());
        IoQueues {
            sharding,
            queue_bytes: config.record_buffer_bytes().min(IO_QUEUE_BYTES),
            fs,
            writers: writers.collect(),
            callbacks: OnceLock::new(),
            may_be_full: AtomicBool::new(false),
            waiters: Arc::default(),
        }
    }

    /// Starts the threads of the I/O queues. Must be called inside a runtime.
    pub(super) fn start(&self, to: &Arc<impl EventSink>) -> io::Result<()> {
        let (to, waiters, runtime) = (Arc::downgrade(to), Arc::clone(&self.waiters), Handle::current());
        let callbacks = self.callbacks.get_or_init(|| {
            Box::new(move |io_queue| -> Callbacks {
                let (to, waiters, runtime) = (to.clone(), Arc::clone(&waiters), runtime.clone());
                let report = move |dones| {
                    let Some(to) = to.upgrade() else { return };
                    to.submit(Event::IoQueue(io_queue, dones));
                    waiters.wake_all();
                };
                // While an inline write blocks its thread, it may be that no other thread polls the sockets. Spawning a
                // task wakes one.
                (Box::new(report), Box::new(move || drop(runtime.spawn(async {}))))
            })
        });
        for (of_io_queue, number) in self.writers.chunks(self.sharding.count()).zip(0..) {
            let (report, stuck) = callbacks(IoQueueId(number));
            let io_queue = IoQueue::start(
                &name(number as usize),
                Arc::clone(&self.fs),
                self.limit_bytes(),
                report,
                stuck,
            )?;
            of_io_queue[0].get_or_init(|| Some(io_queue));
        }
        Ok(())
    }

    /// The bytes that may wait for one writer.
    fn limit_bytes(&self) -> usize {
        self.queue_bytes / self.sharding.count()
    }

    /// The running writers of each I/O queue: that of the metadata log, and those of the directories in `log.dirs`.
    pub(super) fn by_io_queue(&self) -> impl Iterator<Item = impl Iterator<Item = &IoQueue> + Clone> {
        let io_queues = self.writers.chunks(self.sharding.count());
        io_queues.map(|writers| writers.iter().filter_map(|writer| writer.get()?.as_ref()))
    }

    /// The running writers in a set.
    pub(super) fn writers(&self, set: WriterSet) -> impl Iterator<Item = &IoQueue> {
        let chosen = self
            .writers
            .iter()
            .enumerate()
            .filter(move |(index, _)| set.has(*index));
        chosen.filter_map(|(_, writer)| writer.get()?.as_ref())
    }

    /// The writer that takes a job, and its index. The queue's own writer takes everything but the appends of further
    /// shards.
    fn writer_of(&self, io_queue: IoQueueId, job: &IoJob) -> (usize, &IoQueue) {
        let first = io_queue.0 as usize * self.sharding.count();
        let shard = match job.is_append() && io_queue != IoQueueId::METADATA {
            true => self.sharding.of(job.key()).index(),
            false => 0,
        };
        let start = || {
            let (report, stuck) = self.callbacks.get()?(io_queue);
            let name = format!("{}-{shard}", name(io_queue.0 as usize));
            IoQueue::start_writer(&name, Arc::clone(&self.fs), self.limit_bytes(), report, stuck).ok()
        };
        let own = self.writers[first + shard].get_or_init(start).as_ref();
        let of_io_queue = || {
            (
                first,
                self.writers[first]
                    .get()
                    .and_then(Option::as_ref)
                    .expect("lanes start first"),
            )
        };
        own.map_or_else(of_io_queue, |own| (first + shard, own))
    }

    /// Queues all of `jobs`, and adds their writers to `used`. With `inline`, small writes may be left to the inline
    /// writer: their writers are added to that set too. Call [`IoQueues::wake_threads`] for `used` afterwards.
    pub(super) fn enqueue(
        &self,
        io_queue: IoQueueId,
        jobs: &mut Vec<IoJob>,
        used: &mut WriterSet,
        mut inline: Option<&mut WriterSet>,
    ) {
        while let Some((index, writer)) = jobs.first().map(|job| self.writer_of(io_queue, job)) {
            let others = jobs.extract_if(.., |job| self.writer_of(io_queue, job).0 != index);
            let mut others: Vec<IoJob> = others.collect();
            let is_left = writer.enqueue(jobs, inline.is_some());
            jobs.append(&mut others);
            used.add(index);
            if let Some(left) = inline.as_mut().filter(|_| is_left) {
                left.add(index);
            }
            if writer.is_full() {
                self.may_be_full.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Has these writers and their flushers begin the queued jobs.
    pub(super) fn wake_threads(&self, used: WriterSet) {
        if used.any() {
            self.writers(used).for_each(IoQueue::wake_threads);
        }
    }

    /// Whether a writer in `used` has reached its limit, or the writers of any I/O queue have together reached twice
    /// theirs. If so, the next completed write notifies `wake`.
    pub(super) fn must_wait(&self, used: WriterSet, wake: &Arc<Notify>) -> bool {
        if !self.may_be_full.load(Ordering::Relaxed) {
            return false;
        }
        let is_any_full = || self.by_io_queue().flatten().any(IoQueue::is_full);
        if !is_any_full() {
            self.may_be_full.store(false, Ordering::Relaxed);
            // Another thread may have filled one in between.
            self.may_be_full.fetch_or(is_any_full(), Ordering::SeqCst);
            return false;
        }
        let full = || {
            let queued = self
                .writers
                .iter()
                .map(|writer| writer.get().and_then(Option::as_ref));
            let queued: Vec<usize> = queued
                .map(|writer| writer.map_or(0, IoQueue::queued_bytes))
                .collect();
            used.must_wait(&queued, self.sharding.count(), self.queue_bytes)
        };
        if !full() {
            return false;
        }
        self.waiters.add(wake);
        // Checked again: an I/O queue that wrote just before did not notify `wake`.
        full()
    }
}

/// A set of writers, one bit each. Those whose indexes differ by 64 share a bit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WriterSet(pub(super) u64);

impl WriterSet {
    fn add(&mut self, index: usize) {
        self.0 |= 1 << (index % 64);
    }

    fn has(self, index: usize) -> bool {
        self.0 & (1 << (index % 64)) != 0
    }

    /// Whether the set is not empty.
    pub(crate) fn any(self) -> bool {
        self != WriterSet::default()
    }

    /// Whether a connection that has given work to these writers has to wait. `queued` has the waiting bytes of all
    /// writers, queue by queue.
    fn must_wait(self, queued: &[usize], shards: usize, queue_bytes: usize) -> bool {
        let is_full = |(index, bytes): (usize, &usize)| self.has(index) && *bytes >= queue_bytes / shards;
        queued.iter().enumerate().any(is_full)
            || (queued.chunks(shards)).any(|of_io_queue| of_io_queue.iter().sum::<usize>() >= 2 * queue_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_that_stalls_stops_those_who_write_there_alone() {
        let sets = [0, 1, 2].map(|index| WriterSet(1 << index));
        let waits = |queued: [usize; 4]| sets.map(|writers| writers.must_wait(&queued, 2, IO_QUEUE_BYTES));
        assert_eq!(waits([IO_QUEUE_BYTES / 2 - 1, 0, 0, 0]), [false; 3]);
        assert_eq!(waits([IO_QUEUE_BYTES / 2, 0, 0, 0]), [true, false, false]);
        assert_eq!(
            waits([IO_QUEUE_BYTES, 0, 0, IO_QUEUE_BYTES]),
            [true, false, false]
        );
        assert_eq!(
            waits([IO_QUEUE_BYTES, IO_QUEUE_BYTES, 0, 0]),
            [true; 3],
            "memory has an end"
        );
    }
}
