//! The memory of requests: one budget for all connections. Bytes are charged when they arrive, not when a length
//! announces them.
//!
//! A frame of up to [`LARGE_FRAME_BYTES`] bytes is charged to the budget. Of a larger one, only the first bytes are.
//! Then it queues for the one *large slot*, whose holder needs no budget, so that two half-read large frames never wait
//! for each other. A smaller frame that is stuck half-read because the budget is used up queues for the slot as well:
//! one connection can always make progress. The last part of the budget is for small frames alone, so that heartbeats
//! arrive while produced data fills the rest.
//!
//! Large Produce requests share the slot while they are together no larger than the budget, nor than one request may
//! be. Each gets its whole size at once, so they too never wait for each other. Other requests take far more memory
//! than their frames, and have the slot alone.
//!
//! An account gets most of what the others leave, but never all: more connections cannot keep another account out.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Notify;

use super::fair::{FairSemaphore, Permit, PermitWaiter};
use crate::base::ids::Account;

/// How much of a large frame has to arrive before it queues for the slot: clients that only announce a frame block no
/// others.
pub(super) const LARGE_HEAD: usize = 64 << 10;

/// The large slot has this many parts, so at most this many frames share it.
const SLOT_PARTS: usize = 16;

/// The share of the free memory that an account leaves to the others, as a divisor.
const OTHERS_SHARE: usize = 16;

/// The part of the budget that is reserved for small frames, as a divisor. It is larger, so that an account whose large
/// frames have all that they may can still send small ones.
const SMALL_SHARE: usize = OTHERS_SHARE / 2;

/// The budget and the large slot.
#[derive(Debug)]
pub(super) struct RequestMemory {
    limit: usize,
    state: Mutex<State>,
    large_slot: Arc<FairSemaphore>,
}

#[derive(Debug, Default)]
struct State {
    used: usize,
    /// The used bytes by account. No entry is zero.
    used_by: BTreeMap<Account, usize>,
    /// Connections that wait for bytes. All are notified when some become free.
    blocked: Vec<Arc<Notify>>,
}

impl RequestMemory {
    pub(super) fn new(limit: usize) -> Arc<RequestMemory> {
        Arc::new(RequestMemory {
            limit,
            state: Mutex::default(),
            large_slot: FairSemaphore::new(SLOT_PARTS),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it is held")
    }

    /// Charges between `least` and `most` bytes. Returns `None` if fewer are free, and wakes the waiter once more are.
    /// `small`: the frame is, or may turn out to be, a small one.
    pub(super) fn charge(
        self: &Arc<Self>,
        most: usize,
        least: usize,
        small: bool,
        PermitWaiter { account, wake }: &PermitWaiter,
    ) -> Option<MemoryCharge> {
        let mut state = self.state();
        let own = state.used_by.get(account).copied().unwrap_or(0);
        let reserve = if small { 0 } else { self.limit / SMALL_SHARE };
        let left = (self.limit - reserve).saturating_sub(state.used - own);
        // With a tiny budget, the share of the others must not keep the only account from beginning.
        let capacity = (left - left / OTHERS_SHARE).max(least.min(left));
        let bytes = most.min(capacity.saturating_sub(own));
        if bytes < least {
            state.blocked.push(Arc::clone(wake));
            return None;
        }
        state.used += bytes;
        state.used_by.insert(account.clone(), own + bytes);
        Some(MemoryCharge {
            memory: Arc::clone(self),
            account: account.clone(),
            bytes,
            permit: None,
        })
    }

    /// Takes the whole large slot, or queues for it.
    pub(super) fn claim_slot(&self, waiter: &PermitWaiter) -> Permit {
        self.large_slot.queue_for(SLOT_PARTS, waiter)
    }

    /// Takes or queues for the share of the large slot that a large Produce of this size needs.
    pub(super) fn share_slot(&self, size: usize, request_max_bytes: usize, waiter: &PermitWaiter) -> Permit {
        let part_bytes = (self.limit.min(request_max_bytes) / SLOT_PARTS).max(1);
        self.large_slot.queue_for(size.div_ceil(part_bytes), waiter)
    }

    fn release(&self, account: &Account, bytes: usize) {
        if bytes == 0 {
            return;
        }
        let blocked = {
            let mut state = self.state();
            state.used -= bytes;
            match state.used_by.get_mut(account) {
                Some(own) if *own > bytes => *own -= bytes,
                _ => drop(state.used_by.remove(account)),
            }
            if state.blocked.is_empty() {
                return;
            }
            std::mem::take(&mut state.blocked)
        };
        for wake in blocked {
            wake.notify_one();
        }
    }

    /// Whether a connection waits for bytes.
    pub(super) fn is_short(&self) -> bool {
        !self.state().blocked.is_empty()
    }

    /// Bytes that are charged now.
    pub(super) fn used(&self) -> usize {
        self.state().used
    }
}

/// Bytes charged to the budget; dropping it frees them.
#[derive(Debug)]
pub(super) struct MemoryCharge {
    memory: Arc<RequestMemory>,
    account: Account,
    bytes: usize,
    /// The large slot, held until the request is handled.
    permit: Option<Permit>,
}

impl MemoryCharge {
    /// How many bytes of the budget it holds.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Splits off a part.
    pub(super) fn split(&mut self, bytes: usize) -> MemoryCharge {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        MemoryCharge {
            memory: Arc::clone(&self.memory),
            account: self.account.clone(),
            bytes,
            permit: None,
        }
    }

    /// Splits off all bytes, and the slot.
    pub(super) fn take(&mut self) -> MemoryCharge {
        let mut all = self.split(self.bytes);
        all.permit = self.permit.take();
        all
    }

    /// Adds another charge of its account.
    pub(super) fn add(&mut self, mut other: MemoryCharge) {
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Frees all but this many bytes.
    pub(super) fn shrink(&mut self, bytes: usize) {
        let surplus = self.bytes.saturating_sub(bytes);
        self.bytes -= surplus;
        self.memory.release(&self.account, surplus);
    }

    /// Frees all bytes, and the slot.
    pub(super) fn release_all(&mut self) {
        self.shrink(0);
        self.permit = None;
    }

    /// Holds the large slot instead of bytes of the budget.
    pub(super) fn use_slot(&mut self, permit: Permit) {
        self.shrink(0);
        self.permit = Some(permit);
    }

    /// The large slot, if it holds that.
    pub(super) fn slot(&self) -> Option<&Permit> {
        self.permit.as_ref()
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.memory.release(&self.account, self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiter(name: &str) -> PermitWaiter {
        PermitWaiter {
            account: Account::Principal(name.into()),
            ..PermitWaiter::default()
        }
    }

    #[test]
    fn what_is_charged_comes_back_when_it_is_dropped() {
        let memory = RequestMemory::new(100);
        let waiter = PermitWaiter::default();
        let mut first = memory.charge(60, 1, true, &waiter).unwrap();
        let part = first.split(20);
        assert_eq!(memory.used(), 60);
        drop(first);
        assert_eq!(memory.used(), 20);
        let rest = memory.charge(500, 70, true, &waiter).unwrap();
        assert_eq!(memory.used(), 94);
        assert!(memory.charge(1, 1, true, &waiter).is_none());
        drop((part, rest));
        assert!(memory.used() == 0 && memory.state().used_by.is_empty());
    }

    #[test]
    fn the_connections_of_one_account_keep_no_other_account_out() {
        let memory = RequestMemory::new(32 << 20);
        let frames_of = |name: &str| {
            let waiter = waiter(name);
            Vec::from_iter(std::iter::from_fn(|| {
                memory.charge(1 << 10, 1 << 10, true, &waiter)
            }))
        };
        let (crowd, other) = (frames_of("crowd"), frames_of("other"));
        assert_eq!((crowd.len(), other.len()), (30 << 10, 1_920));
    }

    #[test]
    fn a_part_of_the_budget_is_for_small_frames_alone() {
        let memory = RequestMemory::new(32 << 20);
        let waiters = ["a", "b", "c", "d", "e"].map(waiter);
        let fill = |waiter| memory.charge(usize::MAX, 1, false, waiter);
        let _large = waiters.each_ref().map(fill);
        assert!(memory.used() <= 28 << 20);
        for waiter in &waiters {
            assert!(memory.charge(1 << 10, 1 << 10, false, waiter).is_none());
            assert!(memory.charge(1 << 20, 1 << 20, true, waiter).is_some());
        }
    }

    #[tokio::test]
    async fn who_waits_for_bytes_is_woken_when_some_are_free() {
        let memory = RequestMemory::new(10);
        let waiter = PermitWaiter::default();
        let all = memory.charge(10, 10, true, &waiter).unwrap();
        assert!(memory.charge(1, 1, true, &waiter).is_none());
        drop(all);
        waiter.wake.notified().await;
        assert!(memory.charge(1, 1, true, &waiter).is_some());
    }

    #[test]
    fn large_produce_requests_share_the_slot_within_the_budget_and_the_size_of_a_request() {
        let side_by_side = |size: usize, request_max_bytes| {
            let (memory, waiter) = (RequestMemory::new(32 << 20), PermitWaiter::default());
            let claims = [(); 20].map(|()| memory.share_slot(size, request_max_bytes, &waiter));
            claims.iter().filter(|claim| claim.is_granted()).count()
        };
        assert_eq!(
            [2 << 20, 5 << 20, 17 << 20, 100 << 20].map(|size| side_by_side(size, 100 << 20)),
            [16, 5, 1, 1]
        );
        assert_eq!(side_by_side(2 << 20, 4 << 20), 2);
    }

    #[test]
    fn a_frame_holds_the_large_slot_instead_of_bytes_until_it_is_dropped() {
        let (memory, waiter) = (RequestMemory::new(10), PermitWaiter::default());
        let mut charge = memory.charge(4, 4, true, &waiter).unwrap();
        charge.use_slot(memory.claim_slot(&waiter));
        assert_eq!(memory.used(), 0);
        let next = memory.claim_slot(&waiter);
        assert!(!next.is_granted());
        drop(charge);
        assert!(next.is_granted());
    }
}
