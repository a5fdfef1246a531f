//! The task that does small writes inline, instead of an I/O queue's writer thread
//! (docs/internals/decisions/inline-writes.md).

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use klamm_storage::io_queue::IoQueue;
use tokio::sync::Notify;

use super::io_queues::{IoQueues, WriterSet};
use crate::ConnectionId;

/// With this much to write, the round is worth its cost without the records of further connections.
const FULL_ROUND_BYTES: usize = 32 << 10;

/// If another producer calls within this time after a write, further ones are likely to have records ready. After a longer pause
/// they seldom do, and yielding to them would only poll the sockets and wake a second worker.
const BUSY_PAUSE: Duration = Duration::from_micros(200);

#[derive(Default)]
pub(super) struct InlineWriter {
    /// The [`WriterSet`] of writers that have left it a write.
    left: AtomicU64,
    wake: Notify,
    is_writing: AtomicBool,
    /// The producer's connection that has called last.
    last_caller: AtomicU64,
}

impl InlineWriter {
    pub(super) fn is_free(&self) -> bool {
        !self.is_writing.load(Ordering::Relaxed)
    }

    /// Wakes the task for writers that have left it a write.
    pub(super) fn call(&self, writers: WriterSet, caller: Option<ConnectionId>) {
        if writers.any() {
            if let Some(caller) = caller {
                self.last_caller.store(caller.0, Ordering::Relaxed);
            }
            self.left.fetch_or(writers.0, Ordering::Release);
            self.wake.notify_one();
        }
    }

    fn left_bytes(&self, disks: &IoQueues) -> usize {
        let writers = disks.writers(WriterSet(self.left.load(Ordering::Acquire)));
        writers.map(IoQueue::queued_bytes).sum()
    }

    /// Performs the small writes that I/O queues leave to it. Runs for ever.
    ///
    /// This task runs right after the connection that has woken it, on the same thread. One task serves all I/O queues,
    /// so stalled disks can block only one of the threads that serve connections, and no connection's task.
    pub(super) async fn run(&self, disks: &IoQueues) {
        let (mut has_written, mut previous_caller, mut previous_end) = (false, 0, Instant::now());
        loop {
            let mut called = pin!(self.wake.notified());
            let called = poll_fn(|cx| {
                let polled = called.as_mut().poll(cx);
                has_written &= polled.is_ready();
                polled
            });
            called.await;
            let is_shared = self.last_caller.load(Ordering::Relaxed) != previous_caller
                && previous_end.elapsed() < BUSY_PAUSE;
            if is_shared && self.left_bytes(disks) < FULL_ROUND_BYTES {
                // The connections that are ready append first, so that one round writes for them all.
                tokio::task::yield_now().await;
                has_written = false;
            }
            previous_caller = self.last_caller.load(Ordering::Relaxed);
            for io_queue in disks.writers(WriterSet(self.left.swap(0, Ordering::Acquire))) {
                if has_written {
                    // The connection that the last completion woke can run only on this thread, and has not run yet. It
                    // must not wait behind this write, which may stall. Yielding after every write would wake a second
                    // worker each time.
                    tokio::task::yield_now().await;
                }
                self.is_writing.store(true, Ordering::Relaxed);
                has_written = io_queue.write_as_stand_in();
                self.is_writing.store(false, Ordering::Relaxed);
            }
            previous_end = Instant::now();
        }
    }
}
