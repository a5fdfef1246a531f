//! Keeps a stopping broker listed and responding for a moment, so that transactional producers find their new coordinators.
//!
//! librdkafka and kafka-python can hang for good if a coordinator is gone before it has responded with NOT_COORDINATOR.
//! Kafka hides that, since its controlled shutdown waits for one or two heartbeats, which are 2 s apart.

use crate::context::Context;

/// How long after the request to hand over its partitions the broker stays. Kafka's takes 2 to 4 s.
pub(crate) const STOP_DELAY_MS: u64 = 3_000;

/// A producer that has been silent for this long is unlikely to send a request within the delay.
const RECENT_MS: u64 = 10_000;

/// Whether, and until when, this broker delays its stop. The times are in [`Now::elapsed_ms`](crate::Now::elapsed_ms).
#[derive(Default)]
pub(in crate::control_plane) struct StopDelay {
    latest_transaction_ms: Option<u64>,
    until_ms: Option<u64>,
}

impl StopDelay {
    /// Notes that a producer has used this broker as a coordinator of its transaction.
    pub(crate) fn on_transaction(&mut self, now_ms: u64) {
        self.latest_transaction_ms = Some(now_ms);
    }

    /// Called when the broker asks the controller to move its partitions.
    pub(crate) fn begin(&mut self, now_ms: u64) {
        let is_needed = self
            .latest_transaction_ms
            .is_some_and(|latest_ms| now_ms < latest_ms + RECENT_MS);
        self.until_ms = is_needed.then_some(now_ms + STOP_DELAY_MS);
    }

    /// Called when the broker closes its logs.
    pub(crate) fn end(&mut self) {
        self.until_ms = None;
    }

    /// Whether the partitions have moved, and the broker must not ask to be fenced yet.
    pub(crate) fn is_waiting(&self, cx: &Context) -> bool {
        self.until_ms.is_some_and(|until_ms| cx.now.elapsed_ms < until_ms)
            && cx.image.broker(cx.broker()).is_some_and(|own| own.stopping)
    }
}
