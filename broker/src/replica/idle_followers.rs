//! How long a leader holds the Fetch of a follower that has everything (`docs/internals/decisions/replication.md`).
//!
//! The watchdog has to hear from some follower twice a second, but not from each. So the waits end in turns, one
//! [`USUAL_WAIT_MS`] after the other. Once all turns are taken, further followers share the last one, and one wake-up
//! serves them all.

use crate::context::Context;

/// The default of `replica.fetch.wait.max.ms`. A Fetch that has a partition to read waits no longer.
pub(crate) const USUAL_WAIT_MS: u64 = 500;

/// The longest wait of an idle follower. The watchdog must outlast it, since the followers with the next turns may be
/// gone.
const IDLE_WAIT_MS_MAX: u64 = 5_000;

/// The longest wait of an idle follower under this broker's settings. The watchdog acts after half of the time that a
/// follower may lag.
pub(super) fn idle_wait_ms_max(cx: &Context) -> u64 {
    (cx.config.cluster.replica_lag_ms / 3).clamp(USUAL_WAIT_MS, IDLE_WAIT_MS_MAX)
}

/// The times at which the waits of idle followers end. All shards share them.
#[derive(Debug, Default)]
pub(super) struct IdleTurns {
    /// The latest turn that a follower has.
    last_ms: u64,
    /// Set once the broker closes its logs. It does not end before its Fetches have their responses.
    is_closed: bool,
}

impl IdleTurns {
    /// Returns the end of a wait that begins now, and may last `wait_ms`.
    pub(crate) fn take(&mut self, now_ms: u64, wait_ms: u64) -> u64 {
        if self.is_closed {
            return now_ms + wait_ms.min(USUAL_WAIT_MS);
        }
        let next_ms = self.last_ms.max(now_ms) + USUAL_WAIT_MS;
        if next_ms <= now_ms + wait_ms {
            self.last_ms = next_ms;
        }
        self.last_ms.max(now_ms + USUAL_WAIT_MS).min(now_ms + wait_ms)
    }

    pub(crate) fn close(&mut self) {
        self.is_closed = true;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn some_follower_returns_twice_a_second_and_each_as_seldom_as_that_allows() {
        const MINUTE_MS: u64 = 60_000;
        for (followers, fetches) in [(1, 120), (2, 120), (10, 120), (47, 47 * 12), (99, 99 * 12)] {
            let mut turns = IdleTurns::default();
            let mut ends_ms: Vec<u64> = (0..followers).map(|_| turns.take(0, IDLE_WAIT_MS_MAX)).collect();
            let mut responses_ms = Vec::new();
            while let Some(end_ms) = ends_ms.iter_mut().min().filter(|end_ms| **end_ms <= MINUTE_MS) {
                responses_ms.push(*end_ms);
                *end_ms = turns.take(*end_ms, IDLE_WAIT_MS_MAX);
            }
            assert_eq!(responses_ms.len(), fetches, "{followers} followers");
            let wakeups_ms = BTreeSet::from_iter(responses_ms);
            assert!(wakeups_ms.into_iter().eq((500..=MINUTE_MS).step_by(500)));
        }
    }

    #[test]
    fn a_wait_is_no_longer_than_its_follower_allows_and_short_while_the_broker_stops() {
        let mut turns = IdleTurns::default();
        assert_eq!([0; 4].map(|_| turns.take(0, 1_700)), [500, 1_000, 1_500, 1_500]);
        assert_eq!(turns.take(0, 600), 600);
        turns.close();
        assert_eq!(turns.take(100, 5_000), 600);
    }
}
