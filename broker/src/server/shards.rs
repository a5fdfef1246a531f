//! The locks around the control plane and the shards. The control plane borrows a shard's partitions only inside a
//! [`ControlPlaneGuard`], which returns them.
//!
//! A thread that holds a shard's lock waits neither for another shard nor for the control plane. Only the thread that
//! holds the control plane's lock has several shards at once. So there is no deadlock.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use super::clock::Alarm;
use super::cpu_time::CpuTimeSampler;
use crate::control_plane::metrics::ShardWaits;
use crate::{ControlPlane, Shard, ShardGuard, ShardId};

/// All shards of a node.
pub(super) struct Shards(Arc<OnceLock<Vec<ShardSlot>>>);

/// One shard. Slots share no cache line.
#[repr(align(128))]
pub(super) struct ShardSlot {
    state: Mutex<State>,
    returned: Condvar,
    /// The CPU time under the shard's lock.
    pub(super) busy: CpuTimeSampler,
    pub(super) alarm: Alarm,
    /// How long the control plane has waited to borrow the shard.
    control_plane_wait: WaitTime,
    /// How long the shard's events have waited for the control plane to return it.
    event_wait: WaitTime,
}

struct State {
    shard: Shard,
    /// Threads that wait for the control plane to return the partitions. Without any, no system call is needed to wake
    /// them.
    waiting: usize,
}

/// A sum of waits, in nanoseconds. Only a thread that has to wait reads the clock.
#[derive(Default)]
struct WaitTime(AtomicU64);

/// The locked control plane, and the shards that it has borrowed since. Dropping the guard returns them.
pub(super) struct ControlPlaneGuard<'a> {
    control_plane: MutexGuard<'a, ControlPlane>,
    shards: &'a Shards,
}

impl Shards {
    /// Takes the shards out of the control plane.
    pub(super) fn detach(control_plane: &mut ControlPlane) -> Shards {
        let shards = Shards(Arc::default());
        let lender = Shards(Arc::clone(&shards.0));
        let detached = control_plane.detach_shards(move |id| lender.slot(id).lend());
        let slot = |shard| ShardSlot {
            state: Mutex::new(State { shard, waiting: 0 }),
            returned: Condvar::new(),
            busy: CpuTimeSampler::default(),
            alarm: Alarm::default(),
            control_plane_wait: WaitTime::default(),
            event_wait: WaitTime::default(),
        };
        shards.0.get_or_init(|| detached.into_iter().map(slot).collect());
        shards
    }

    /// Locks the control plane from which the shards were detached.
    pub(super) fn lock_control_plane<'a>(&'a self, lock: &'a Mutex<ControlPlane>) -> ControlPlaneGuard<'a> {
        ControlPlaneGuard {
            control_plane: lock.lock().unwrap_or_else(|_| std::process::abort()),
            shards: self,
        }
    }

    pub(super) fn all(&self) -> &[ShardSlot] {
        self.0
            .get()
            .expect("the shards are detached before the first event")
    }

    pub(super) fn slot(&self, id: ShardId) -> &ShardSlot {
        &self.all()[id.index()]
    }
}

impl ShardSlot {
    fn lock(&self) -> MutexGuard<'_, State> {
        // After a panic the shard's state may be wrong: acknowledging from it could lose records.
        self.state.lock().unwrap_or_else(|_| std::process::abort())
    }

    /// Calls `work` under the shard's lock, once the control plane has returned its partitions.
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Shard) -> T) -> T {
        let mut state = self.lock();
        while state.shard.is_lent() {
            state.waiting += 1;
            let woken = self.event_wait.measure(|| self.returned.wait(state));
            state = woken.unwrap_or_else(|_| std::process::abort());
            state.waiting -= 1;
        }
        let _sample = self.busy.sample();
        work(&mut state.shard)
    }

    /// Lends the partitions to the control plane, once the shard has finished its event.
    fn lend(&self) -> ShardGuard {
        let state = self.state.try_lock().ok();
        let mut state = state.unwrap_or_else(|| self.control_plane_wait.measure(|| self.lock()));
        state.shard.lend()
    }

    /// Returns borrowed partitions to the shard. The result is the shard's next deadline.
    fn take_back(&self, guard: ShardGuard) -> Option<u64> {
        let mut state = self.lock();
        state.shard.take_back(guard);
        if state.waiting > 0 {
            self.returned.notify_all();
        }
        state.shard.next_deadline_ms()
    }

    pub(super) fn waits(&self) -> ShardWaits {
        ShardWaits {
            control_plane: self.control_plane_wait.total(),
            events: self.event_wait.total(),
        }
    }
}

impl WaitTime {
    fn measure<T>(&self, wait: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = wait();
        let waited_ns = u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.0.fetch_add(waited_ns, Ordering::Relaxed);
        result
    }

    fn total(&self) -> Duration {
        Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }
}

impl ControlPlaneGuard<'_> {
    /// Returns the borrowed shards. `on_returned` gets the deadline of each, and returns the one for its timer.
    pub(super) fn return_shards(&mut self, mut on_returned: impl FnMut(ShardId, Option<u64>) -> Option<u64>) {
        for guard in self.control_plane.return_shards() {
            let (id, slot) = (guard.shard(), self.shards.slot(guard.shard()));
            slot.alarm.fire_by(on_returned(id, slot.take_back(guard)));
        }
    }
}

impl Deref for ControlPlaneGuard<'_> {
    type Target = ControlPlane;

    fn deref(&self) -> &ControlPlane {
        &self.control_plane
    }
}

impl DerefMut for ControlPlaneGuard<'_> {
    fn deref_mut(&mut self) -> &mut ControlPlane {
        &mut self.control_plane
    }
}

impl Drop for ControlPlaneGuard<'_> {
    fn drop(&mut self) {
        // After a panic the control plane and its shards may be half changed: acknowledging from them could lose
        // records.
        if std::thread::panicking() {
            std::process::abort()
        }
        self.return_shards(|_, deadline_ms| deadline_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Harness;

    #[test]
    fn a_guard_returns_its_shards_and_the_wait_for_them_is_counted() {
        let mut control_plane = Harness::new(&[]).state_machines.node;
        let shards = Shards::detach(&mut control_plane);
        let (lock, slot) = (Mutex::new(control_plane), &shards.all()[0]);
        slot.with(|_| ());
        assert_eq!(slot.waits().events, Duration::ZERO);

        let guard = shards.lock_control_plane(&lock);
        guard.replicas().shards().shards().for_each(drop);
        std::thread::scope(|scope| {
            scope.spawn(|| slot.with(|_| ()));
            while slot.lock().waiting == 0 {
                std::thread::yield_now();
            }
            drop(guard);
        });
        assert!(slot.waits().events > Duration::ZERO);
        assert!(shards.all().iter().all(|slot| !slot.lock().shard.is_lent()));
    }
}
