//! [`IdleWaits`]: lets the Fetches of an idle consumer wait longer, so that hundreds of them cost a broker little.
//!
//! A broker responds as soon as records arrive, so a longer wait delays none. But it would delay a seek or a new
//! partition, and the consumer then cancels its Fetches. That needs a [`ConnectionPool`](crate::ConnectionPool), in which
//! no request waits behind a cancelled one.

use std::collections::BTreeSet;
use std::time::Duration;

/// A consumer is idle after this many Fetches without records. Each further one waits as long as these together.
const EMPTY_FETCHES_MIN: u32 = 10;

/// No wait is extended beyond this.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct IdleWaits {
    empty_fetches: u32,
    /// The brokers at which a Fetch waits longer than usual.
    brokers: BTreeSet<i32>,
}

impl IdleWaits {
    /// The wait of the next Fetch to a broker, whose partitions are all read to their ends.
    pub fn begin_wait(&mut self, broker: i32, usual: Duration, request_timeout: Duration) -> Duration {
        let extended = usual
            .saturating_mul(EMPTY_FETCHES_MIN)
            .min(IDLE_WAIT_MAX)
            .min(request_timeout / 2);
        if self.empty_fetches < EMPTY_FETCHES_MIN || extended <= usual {
            return usual;
        }
        self.brokers.insert(broker);
        extended
    }

    /// Notes the end of a Fetch.
    pub fn on_response(&mut self, broker: i32, has_records: bool) {
        self.brokers.remove(&broker);
        self.empty_fetches = if has_records {
            0
        } else {
            self.empty_fetches.saturating_add(1)
        };
    }

    pub fn waits_at(&self, broker: i32) -> bool {
        self.brokers.contains(&broker)
    }

    pub fn waits_anywhere(&self) -> bool {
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
            let wait = idle.begin_wait(1, Duration::from_millis(500), Duration::from_secs(timeout_s));
            assert_eq!(idle.waits_at(1), wait.as_millis() > 500);
            idle.on_response(1, has_records);
            wait.as_millis()
        };
        assert!((0..10).all(|_| wait_ms(30, false) == 500));
        assert_eq!(wait_ms(4, false), 2_000, "the request does not time out");
        assert_eq!(wait_ms(30, true), 5_000);
        assert_eq!(wait_ms(30, false), 500);
    }
}
