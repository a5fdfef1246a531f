//! The memory of requests: one budget for all connections. Bytes are charged when they arrive, not when a length
//! announces them.
//!
//! A frame of up to [`LARGE_FRAME_BYTES`] bytes is charged to the budget. Of a larger one, only the first bytes are. Then
//! it queues for the one *large slot*, whose holder needs no budget, so that two half-read large frames never
//! wait for each other. A smaller frame that is stuck half-read because the budget is used up queues for the
//! slot as well: one connection can always make progress. The last part of the budget is for small frames
//! alone, so that heartbeats arrive while produced data fills the rest.

use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Notify;

use super::fair::{Places, Ticket};

/// How much of a large frame has to arrive before it queues for the slot: clients that only announce a frame block no
/// others.
pub(super) const LARGE_HEAD: usize = 64 << 10;

/// The part of the budget that is reserved for small frames, as a divisor.
const SMALL_SHARE: usize = 16;

/// The budget and the large slot.
#[derive(Debug)]
pub(super) struct Memory {
    limit: usize,
    state: Mutex<State>,
    pub(super) large_slot: Arc<Places>,
}

#[derive(Debug, Default)]
struct State {
    used: usize,
    /// Connections that wait for bytes. All are notified when some become free.
    hungry: Vec<Arc<Notify>>,
}

impl Memory {
    pub(super) fn new(limit: usize) -> Arc<Memory> {
        Arc::new(Memory {
            limit,
            state: Mutex::default(),
            large_slot: Places::new(1),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it is held")
    }

    /// Charges between `least` and `most` bytes. Returns `None` if fewer are free, and notifies `wake` once more are.
    /// `small`: the frame is, or may turn out to be, a small one.
    pub(super) fn charge(
        self: &Arc<Self>,
        most: usize,
        least: usize,
        small: bool,
        wake: &Arc<Notify>,
    ) -> Option<Charge> {
        let limit = if small {
            self.limit
        } else {
            self.limit - self.limit / SMALL_SHARE
        };
        let mut state = self.state();
        let bytes = most.min(limit.saturating_sub(state.used));
        if bytes < least {
            state.hungry.push(Arc::clone(wake));
            return None;
        }
        state.used += bytes;
        Some(Charge {
            memory: Arc::clone(self),
            bytes,
            place: None,
        })
    }

    fn release(&self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        let hungry = {
            let mut state = self.state();
            state.used -= bytes;
            std::mem::take(&mut state.hungry)
        };
        for wake in hungry {
            wake.notify_one();
        }
    }

    /// Whether a connection waits for bytes.
    pub(super) fn is_short(&self) -> bool {
        !self.state().hungry.is_empty()
    }

    /// Bytes that are charged now.
    pub(super) fn used(&self) -> usize {
        self.state().used
    }
}

/// Bytes charged to the budget; dropping it frees them.
#[derive(Debug)]
pub(super) struct Charge {
    memory: Arc<Memory>,
    bytes: usize,
    /// The large slot, held until the request is handled.
    place: Option<Ticket>,
}

impl Charge {
    /// How many bytes of the budget it holds.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Splits off a part.
    pub(super) fn split(&mut self, bytes: usize) -> Charge {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        Charge {
            memory: Arc::clone(&self.memory),
            bytes,
            place: None,
        }
    }

    /// Splits off all bytes, and the slot.
    pub(super) fn take(&mut self) -> Charge {
        let mut all = self.split(self.bytes);
        all.place = self.place.take();
        all
    }

    /// Adds another charge.
    pub(super) fn add(&mut self, mut other: Charge) {
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Frees all but this many bytes.
    pub(super) fn shrink(&mut self, bytes: usize) {
        let surplus = self.bytes.saturating_sub(bytes);
        self.bytes -= surplus;
        self.memory.release(surplus);
    }

    /// Frees all bytes, and the slot.
    pub(super) fn give_back(&mut self) {
        self.shrink(0);
        self.place = None;
    }

    /// Holds the large slot instead of bytes of the budget.
    pub(super) fn use_slot(&mut self, place: Ticket) {
        self.shrink(0);
        self.place = Some(place);
    }

    /// The large slot, if it holds that.
    pub(super) fn slot(&self) -> Option<&Ticket> {
        self.place.as_ref()
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.memory.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::fair::Claimant;

    #[test]
    fn what_is_charged_comes_back_when_it_is_dropped() {
        let memory = Memory::new(100);
        let wake = Arc::new(Notify::new());
        let mut first = memory.charge(60, 1, true, &wake).unwrap();
        let part = first.split(20);
        assert_eq!(memory.used(), 60);
        drop(first);
        assert_eq!(memory.used(), 20);
        let rest = memory.charge(500, 80, true, &wake).unwrap();
        assert_eq!(memory.used(), 100);
        assert!(memory.charge(1, 1, true, &wake).is_none());
        drop((part, rest));
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn a_part_of_the_budget_is_for_small_frames_alone() {
        let memory = Memory::new(1600);
        let wake = Arc::new(Notify::new());
        let _large = memory.charge(2000, 1, false, &wake).unwrap();
        assert_eq!(memory.used(), 1500);
        assert!(memory.charge(10, 10, false, &wake).is_none());
        assert!(memory.charge(10, 10, true, &wake).is_some());
    }

    #[tokio::test]
    async fn who_waits_for_bytes_is_woken_when_some_are_free() {
        let memory = Memory::new(10);
        let wake = Arc::new(Notify::new());
        let all = memory.charge(10, 10, true, &wake).unwrap();
        assert!(memory.charge(1, 1, true, &wake).is_none());
        drop(all);
        wake.notified().await;
        assert!(memory.charge(1, 1, true, &wake).is_some());
    }

    #[test]
    fn a_frame_holds_the_large_slot_instead_of_bytes_until_it_is_dropped() {
        let (memory, claimant) = (Memory::new(10), Claimant::default());
        let mut charge = memory.charge(4, 4, true, &claimant.wake).unwrap();
        charge.use_slot(memory.large_slot.queue(&claimant));
        assert_eq!(memory.used(), 0);
        let next = memory.large_slot.queue(&claimant);
        assert!(!next.has_place());
        drop(charge);
        assert!(next.has_place());
    }
}
