//! Since when brokers are fenced or unreachable, as this broker has seen it. The metadata image has no times.
//!
//! Klamm fences a killed broker much sooner than Kafka does. Its partitions get other leaders at once, but clients
//! keep its address until Kafka's session would have ended. The reasons are in docs/internals/decisions/broker-lists.md.

use std::collections::BTreeMap;

use klamm_consensus::MetadataDelta;
use klamm_protocol::ids::BrokerId;

use crate::context::Context;

/// How long a fenced broker stays listed. Kafka lists a killed one for its session of 9 s.
pub(crate) const STAYS_LISTED_MS: u64 = 8_000;

/// How long a leader's partitions count as leaderless after the connection to it has failed. If the controller has not
/// replaced it by then, clients may well reach it.
pub(crate) const LOST_MS: u64 = 3_000;

/// How long after the loss of a leader requests wait for its successor. They delay their connection's later requests.
pub(crate) const SUCCESSOR_WAIT_MS: u64 = 1_000;

/// The times at which brokers were fenced or lost, in [`Now::elapsed_ms`](crate::Now::elapsed_ms).
#[derive(Default)]
pub(crate) struct UnreachableBrokers {
    /// Brokers that are fenced, and have not shut down.
    fenced_since_ms: BTreeMap<BrokerId, u64>,
    /// Leaders that this broker follows, and to which the connection has failed.
    lost_since_ms: BTreeMap<BrokerId, u64>,
}

impl UnreachableBrokers {
    /// Notes the brokers that a metadata change fences or unfences.
    pub(crate) fn on_metadata(&mut self, now_ms: u64, delta: &MetadataDelta) {
        for (id, change) in &delta.brokers {
            if !change.after.as_ref().is_some_and(|after| after.fenced) {
                self.fenced_since_ms.remove(id);
            } else if change.before.as_ref().is_some_and(|before| before.is_active()) {
                // A broker that shuts down is not active before its fencing. As in Kafka, it leaves the list at once.
                self.fenced_since_ms.insert(*id, now_ms);
            }
        }
    }

    /// Notes the leaders to which the connection has failed, and forgets those that respond again.
    pub(crate) fn note_lost(&mut self, cx: &Context, is_lost: impl Fn(BrokerId) -> bool) {
        let lost = cx.image.brokers().filter(|broker| is_lost(broker.id));
        let since_ms = |id| self.lost_since_ms.get(&id).copied();
        self.lost_since_ms = lost
            .map(|broker| (broker.id, since_ms(broker.id).unwrap_or(cx.now.elapsed_ms)))
            .collect();
    }

    /// Whether a fenced broker is still in the list of brokers.
    pub(crate) fn stays_listed(&self, cx: &Context, id: BrokerId) -> bool {
        let since_ms = match cx.is_cut_off && id == cx.broker() {
            // No metadata tells this broker of its own fencing.
            true => Some(cx.session_ends_ms),
            false => self.fenced_since_ms.get(&id).copied(),
        };
        since_ms.is_some_and(|since_ms| cx.now.elapsed_ms < since_ms.saturating_add(STAYS_LISTED_MS))
    }

    /// The leaders to which the connection has just failed, in the order of their ids.
    pub(crate) fn lost(&self, now_ms: u64) -> impl Iterator<Item = BrokerId> {
        let lost = self.lost_since_ms.iter();
        lost.filter(move |(_, since_ms)| now_ms < **since_ms + LOST_MS)
            .map(|(id, _)| *id)
    }

    /// The brokers that the controller is about to replace as leaders, and until when requests may wait for that.
    pub(crate) fn failing_over(&self, now_ms: u64) -> BTreeMap<BrokerId, u64> {
        let mut failing_over = BTreeMap::new();
        for (id, since_ms) in self.lost_since_ms.iter().chain(&self.fenced_since_ms) {
            let until_ms = since_ms + SUCCESSOR_WAIT_MS;
            if now_ms < until_ms {
                failing_over.insert(*id, until_ms);
            }
        }
        failing_over
    }
}
