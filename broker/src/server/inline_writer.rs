//! The task that does small writes inline, instead of an I/O queue's writer thread
//! (docs/internals/decisions/inline-writes.md).

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use klamm_storage::io_queue::IoQueue;
use tokio::sync::Notify;

use super::io_queues::{IoQueues, WriterSet};
use crate::ConnectionId;

/// With this much to write, the round is worth its cost without the records of further connections.
const FULL_ROUND_BYTES: usize = 32 << 10;

#[derive(Default)]
pub(super) struct InlineWriter {
    /// The [`WriterSet`] of writers that have left it a write.
    left: AtomicU64,
    wake: Notify,
    is_writing: AtomicBool,
    /// The connection that has called last. All connections to other brokers count as one.
    last_caller: AtomicU64,
    /// Whether the caller has changed since the last write. Then further connections are likely to have records ready.
    is_shared: AtomicBool,
}

impl InlineWriter {
    pub(super) fn is_free(&self) -> bool {
        !self.is_writing.load(Ordering::Relaxed)
    }

    /// Wakes the task for writers that have left it a write.
    pub(super) fn call(&self, writers: WriterSet, caller: Option<ConnectionId>) {
        if writers.any() {
            let caller = caller.map_or(u64::MAX, |id| id.0);
            if self.last_caller.swap(caller, Ordering::Relaxed) != caller {
                self.is_shared.store(true, Ordering::Relaxed);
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
        let mut has_written = false;
        loop {
            let mut called = pin!(self.wake.notified());
            let called = poll_fn(|cx| {
                let polled = called.as_mut().poll(cx);
                has_written &= polled.is_ready();
                polled
            });
            called.await;
            if self.is_shared.load(Ordering::Relaxed) && self.left_bytes(disks) < FULL_ROUND_BYTES {
                // The connections that are ready append first, so that one round writes for them all.
                tokio::task::yield_now().await;
                self.is_shared.store(false, Ordering::Relaxed);
                has_written = false;
            }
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
        }
    }
}
