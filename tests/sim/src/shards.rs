//! The shards of a simulated broker, which lend their partitions to its control plane as in the server.

use std::sync::{Arc, Mutex, MutexGuard};

use klamm_broker::{ControlPlane, Shard, ShardId};

/// The control plane's callback for borrowing has to be `Send`, so the shards are behind a lock that only one thread
/// takes.
pub(crate) struct Shards(Arc<Mutex<Vec<Shard>>>);

impl Shards {
    /// Takes the shards out of the control plane.
    pub(crate) fn detach(control_plane: &mut ControlPlane) -> Shards {
        let shards = Shards(Arc::default());
        let lender = Shards(Arc::clone(&shards.0));
        let detached = control_plane.detach_shards(move |id| lender.all()[id.index()].lend());
        *shards.all() = detached;
        shards
    }

    fn all(&self) -> MutexGuard<'_, Vec<Shard>> {
        self.0.lock().expect("a panic ends the run")
    }

    /// Returns the partitions that the control plane has borrowed, in its latest event or for an inspection since.
    pub(crate) fn take_back(&self, control_plane: &mut ControlPlane) {
        for guard in control_plane.return_shards() {
            self.all()[guard.shard().index()].take_back(guard);
        }
    }

    /// Calls `work` for a shard that is not lent.
    pub(crate) fn with<T>(&self, id: ShardId, work: impl FnOnce(&mut Shard) -> T) -> T {
        work(&mut self.all()[id.index()])
    }

    /// When any of them needs its next tick.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.all().iter().filter_map(Shard::next_deadline_ms).min()
    }
}
