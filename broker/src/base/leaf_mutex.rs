//! [`LeafMutex`]: a lock for the little state that a broker's shards share, such as the clients' quota usage.

#![expect(
    clippy::disallowed_types,
    reason = "a limit for the whole broker needs one count; the simulator has one thread, which never waits here"
)]

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A shared mutex that is last in the lock order. Hold it for a few instructions, and touch no partition meanwhile:
/// that may wait for a shard, which may wait for this lock.
#[derive(Debug, Default)]
pub(crate) struct LeafMutex<T>(Arc<Mutex<T>>);

impl<T> LeafMutex<T> {
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Clone for LeafMutex<T> {
    fn clone(&self) -> Self {
        LeafMutex(Arc::clone(&self.0))
    }
}
