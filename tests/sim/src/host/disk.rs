//! The disk of a machine: the threads that work on it, and its faults.

use klamm_broker::IoQueueId;
use klamm_storage::sys::memory::{Fault, MemoryFs};
use klamm_storage::{IoJob, io_queue};

use super::{Host, ProcessEnd};
use crate::event::{HostEvent, IoThread};

/// At most this many threads share a disk's speed. Further work is assumed to wait in their queues.
const DISK_THREADS_MAX: usize = 8;

/// The speed of a disk, which all threads that work on it share.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpeed {
    /// The time of each call.
    pub call_us: u64,
    /// The rate of appends.
    pub bytes_per_second: u64,
}

impl Host {
    pub(super) fn run_io_thread(&mut self, io_queue: IoQueueId, thread: IoThread) {
        let Some(running) = &mut self.running else { return };
        let queue = running.io_queues.entry((io_queue, thread)).or_default();
        // The writer takes all queued jobs, a flusher one after the other. If writes take time, the writer reports after
        // each log.
        let first = queue.jobs.first().map(IoJob::key);
        let jobs: Vec<IoJob> = match thread {
            IoThread::Writer(_) if self.disk_speed.is_none() => std::mem::take(&mut queue.jobs),
            IoThread::Writer(_) => queue
                .jobs
                .extract_if(.., |job| Some(job.key()) == first)
                .collect(),
            IoThread::Flusher(_) => queue.jobs.drain(..queue.jobs.len().min(1)).collect(),
        };
        let (calls, bytes) = (self.fs.calls(), jobs.iter().map(IoJob::bytes).sum::<usize>());
        let dones = io_queue::run(&running.fs, jobs);
        if self.died() {
            return;
        }
        let after_us = self.thread_us() + self.occupy_disk(self.fs.calls() - calls, bytes as u64);
        let now_us = self.shared.borrow().now_us;
        let running = self.running.as_mut().expect("it has not died");
        let queue = running.io_queues.entry((io_queue, thread)).or_default();
        queue.busy = !queue.jobs.is_empty();
        queue.reported_us = queue.reported_us.max(now_us + after_us);
        let (busy, after_us) = (queue.busy, queue.reported_us - now_us);
        self.schedule(after_us, HostEvent::IoCompleted(io_queue, thread, dones));
        if busy {
            // The thread's next job starts after this report, as its reports must stay in order.
            let disk_us = self.disk_us(matches!(thread, IoThread::Writer(_)));
            self.schedule(after_us + disk_us, HostEvent::RunIo(io_queue, thread));
        }
    }

    /// How long this work takes on a disk of finite speed, beside the work of other threads.
    pub(super) fn occupy_disk(&mut self, calls: u64, bytes: u64) -> u64 {
        let Some(speed) = self.disk_speed else { return 0 };
        let now_us = self.shared.borrow().now_us;
        self.disk_busy_until_us.retain(|until_us| *until_us > now_us);
        let threads = DISK_THREADS_MAX.min(self.disk_busy_until_us.len() + 1) as u64;
        let takes_us = threads * (calls * speed.call_us + bytes * 1_000_000 / speed.bytes_per_second);
        self.disk_busy_until_us.push(now_us + takes_us);
        takes_us
    }

    /// When the work ends that a slow disk has begun. It does not get faster with the disk.
    pub(crate) fn disk_idle_at_us(&self) -> u64 {
        self.disk_busy_until_us.iter().copied().max().unwrap_or(0)
    }

    /// How long a thread takes to start a job, or to report its result.
    pub(super) fn thread_us(&self) -> u64 {
        self.shared.borrow().random.between(1, 200)
    }

    pub(super) fn disk_us(&self, is_append: bool) -> u64 {
        let mut world = self.shared.borrow();
        let most = match (self.slow_disk, is_append) {
            (false, true) => 400,
            (false, false) => 8_000,
            (true, _) => 600_000,
        };
        world.random.between(10, most)
    }

    /// Lets the disk finish nothing for this long, or until the broker ends.
    pub fn hang_disk(&mut self, lasts_us: u64) {
        if self.is_up() && self.hung.is_none() {
            self.hung = Some(Vec::new());
            self.note(format_args!("its disk hangs"));
            self.hangs += 1;
            self.schedule(lasts_us, HostEvent::Thaw(self.hangs));
        }
    }

    pub(super) fn thaw(&mut self) {
        let boot = self.boot;
        for event in self.hung.take().unwrap_or_default() {
            self.happen(boot, event);
        }
    }

    /// Ends the broker at one of its next disk calls, perhaps in the middle of a write.
    pub fn end_at_call(&mut self, how: ProcessEnd, calls: u64, torn: usize) {
        self.armed = how;
        self.is_doomed = true;
        self.fs.fail_call(self.fs.calls() + calls, Fault::Stop { torn });
    }

    /// Makes one of the next disk calls fail; a failed sync loses its data.
    pub fn fail_at_call(&mut self, calls: u64) {
        self.is_doomed = true;
        self.fs.fail_call(self.fs.calls() + calls, Fault::Io);
    }

    /// Makes the next sync of a file fail, which loses its data.
    pub fn fail_sync(&mut self) {
        self.is_doomed = true;
        self.fs.fail_sync();
    }

    /// Leaves only `left` bytes free on the disk.
    pub fn fill_disk(&mut self, left: u64) {
        self.full = true;
        self.fs.set_capacity(self.fs.used() + left);
    }

    /// Frees the disk.
    pub fn empty_disk(&mut self) {
        self.full = false;
        self.fs.set_capacity(u64::MAX);
    }

    /// Ends the broker, and gives it an empty disk.
    pub fn replace_disk(&mut self) {
        self.end(ProcessEnd::Kill);
        self.fs = MemoryFs::new();
    }

    /// Repairs the disk: cancels planned faults, and restarts a broker that runs without one of its directories.
    pub fn repair(&mut self) {
        self.fs.clear_fault();
        self.is_doomed = false;
        self.empty_disk();
        self.thaw();
        if self.disk_failed() {
            self.end(ProcessEnd::Kill);
        }
    }

    /// Whether a disk fault has occurred in this boot: then the broker may end.
    pub(super) fn disk_failed(&self) -> bool {
        self.fs.struck() > self.struck
    }

    /// Whether the last disk call has stopped the disk.
    pub(super) fn died(&mut self) -> bool {
        let died = self.fs.is_stopped();
        if died {
            self.end(self.armed);
        }
        died
    }
}
