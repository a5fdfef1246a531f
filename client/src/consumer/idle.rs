//! [`IdleWaits`]: lets the Fetches of an idle consumer wait longer, so that hundreds of them cost a broker little.
//!
//! A broker responds as soon as records arrive, so a longer wait delays none. But it would delay a seek or a new
//! partition, and the consumer then cancels its Fetches. That needs a [`ConnectionPool`](crate::ConnectionPool), in which
//! no request waits behind a cancelled one.

use std::collections::BTreeSet;
use std::time::Duration;

/// A consumer is idle after this many Fetches without records. Each further one waits as long as these together.
const EMPTY_FETCHES_MIN: u32 = 10;

/// The period of an idle consumer's Fetches is at most this.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(5);

/// A wait that would be shorter than this lasts a period longer. The previous one has ended a moment before its tick.
const TICK_MARGIN: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct IdleWaits {
    empty_fetches: u32,
    /// The brokers at which a Fetch waits longer than usual.
    brokers: BTreeSet<i32>,
}

impl IdleWaits {
    /// The wait of the next Fetch to a broker, whose partitions are all read to their ends. An extended wait ends at a
    /// [tick](klamm_support::clock::until_tick), together with those of the other idle consumers.
    pub(crate) fn begin_wait(
        &mut self,
        broker: i32,
        usual: Duration,
        request_timeout: Duration,
        until_tick: impl Fn(Duration) -> Duration,
    ) -> Duration {
        let extended = usual
            .saturating_mul(EMPTY_FETCHES_MIN)
            .min(IDLE_WAIT_MAX)
            .min(request_timeout / 2);
        if self.empty_fetches < EMPTY_FETCHES_MIN || extended <= usual {
            return usual;
        }
        self.brokers.insert(broker);
        match until_tick(extended) {
            left if left < TICK_MARGIN => left + extended,
            left => left,
        }
    }

    /// Notes the end of a Fetch.
    pub(crate) fn on_response(&mut self, broker: i32, has_records: bool) {
        self.brokers.remove(&broker);
        self.empty_fetches = if has_records {
            0
        } else {
            self.empty_fetches.saturating_add(1)
        };
    }

    pub(crate) fn waits_at(&self, broker: i32) -> bool {
        self.brokers.contains(&broker)
    }

    pub(crate) fn waits_anywhere(&self) -> bool {
        !self.brokers.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetches_wait_longer_from_ten_empty_ones_until_the_next_records() {
        let mut idle = IdleWaits::default();
        let mut wait_ms = |timeout_s, has_records| {
            let timeout = Duration::from_secs(timeout_s);
            let wait = idle.begin_wait(1, Duration::from_millis(500), timeout, |period| period);
            assert_eq!(idle.waits_at(1), wait.as_millis() > 500);
            idle.on_response(1, has_records);
            wait.as_millis()
        };
        assert!((0..10).all(|_| wait_ms(30, false) == 500));
        assert_eq!(wait_ms(4, false), 2_000, "the request does not time out");
        assert_eq!(wait_ms(30, true), 5_000);
        assert_eq!(wait_ms(30, false), 500);
    }

    #[test]
    fn a_long_wait_ends_at_the_next_tick_that_is_not_about_to_come() {
        let mut idle = IdleWaits::default();
        (0..EMPTY_FETCHES_MIN).for_each(|_| idle.on_response(1, false));
        let wait_ms = |left_ms| {
            let [usual, timeout, left] = [500, 30_000, left_ms].map(Duration::from_millis);
            idle.begin_wait(1, usual, timeout, |_| left).as_millis()
        };
        assert_eq!([4_990, 300, 1].map(wait_ms), [4_990, 300, 5_001]);
    }
}
