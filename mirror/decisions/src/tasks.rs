//! Runs futures side by side in one task, without a runtime.

use std::cell::Cell;
use std::future::poll_fn;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::task::Poll;

use crate::access::ClusterAccess;

/// The pause between two attempts to take a lock.
const LOCK_RETRY_MS: u64 = 10;

/// Returns the output of the first future that ends. They are polled in this order, so a simulated run can be repeated.
pub(crate) async fn first_of<T>(futures: &mut [Pin<&mut (dyn Future<Output = T> + '_)>]) -> T {
    poll_fn(|cx| {
        let mut polls = futures.iter_mut().map(|future| future.as_mut().poll(cx));
        polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}

/// A mutex for the futures of one task. Its guard may be held across an `await`.
pub struct TaskMutex<T>(Cell<Option<T>>);

/// The value of a locked [`TaskMutex`].
pub struct TaskGuard<'a, T> {
    mutex: &'a TaskMutex<T>,
    value: Option<T>,
}

impl<T> TaskMutex<T> {
    pub(crate) fn new(value: T) -> TaskMutex<T> {
        TaskMutex(Cell::new(Some(value)))
    }

    /// Waits for the value, by the timer of `clock`.
    pub async fn lock(&self, clock: &impl ClusterAccess) -> TaskGuard<'_, T> {
        loop {
            match self.0.take() {
                None => clock.pause(LOCK_RETRY_MS).await,
                value => return TaskGuard { mutex: self, value },
            }
        }
    }
}

impl<T> Deref for TaskGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value
            .as_ref()
            .expect("a guard has the value until it is dropped")
    }
}

impl<T> DerefMut for TaskGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.value
            .as_mut()
            .expect("a guard has the value until it is dropped")
    }
}

impl<T> Drop for TaskGuard<'_, T> {
    fn drop(&mut self) {
        self.mutex.0.set(self.value.take());
    }
}
