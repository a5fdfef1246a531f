//! When a fetcher lets its Fetch wait long at the leader (`replica/idle_followers`), and when it ends that wait.

use super::fetcher::ReplicaFetcher;
use super::request::response_timeout_ms;
use crate::context::Context;
use crate::replica::idle_followers::{USUAL_WAIT_MS, idle_wait_ms_max};

/// The wait that an idle fetcher allows its leader; `None` if that is the usual one.
pub(super) fn idle_wait_ms(cx: &Context) -> Option<u64> {
    // The timeout does not grow with the wait, so that a silent leader is noticed as early as ever.
    let wait_ms = idle_wait_ms_max(cx).min(response_timeout_ms(cx) / 2);
    (cx.config.timeouts.replica_wait_ms.is_none() && wait_ms > USUAL_WAIT_MS).then_some(wait_ms)
}

impl ReplicaFetcher {
    /// Notes a response of the session. An empty one that comes early proves nothing: it may have been urgent.
    pub(crate) fn note_activity(&mut self, has_partitions: bool, waited_ms: u64) {
        self.is_idle = !has_partitions && (self.is_idle || waited_ms >= USUAL_WAIT_MS / 2);
    }

    /// Whether the session has to change, now or once a pause or a write ends.
    pub(crate) fn has_pending_changes(&self) -> bool {
        !(self.stale.is_empty()
            && self.forgotten_partitions.is_empty()
            && self.delayed.is_empty()
            && self.writing.is_empty())
    }

    /// Whether a Fetch without partitions may wait long.
    pub(crate) fn may_wait_long(&self, now_ms: u64) -> bool {
        self.is_idle
            && !self.has_pending_changes()
            && self.turns.is_idle(now_ms)
            && now_ms >= self.deleting_until_ms
    }

    /// Whether an urgent Fetch has to end the wait of those in flight. A pipeline sends its changes without that.
    pub(crate) fn must_interrupt(&self) -> bool {
        self.has_obsolete || (self.is_waiting_long && self.has_pending_changes())
    }
}
