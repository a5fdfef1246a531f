//! The wall clock of all parts. State machines do not read it: their shell passes the time in.

use std::time::{Duration, UNIX_EPOCH};

/// Milliseconds since 1970.
#[inline]
pub fn unix_ms() -> i64 {
    unix_us() / 1000
}

/// Microseconds since 1970, or 0 on a machine whose clock is set before that.
#[inline]
pub fn unix_us() -> i64 {
    let since = UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}

/// The time until the clock is next at a multiple of `period`, which is at most `period`.
///
/// Periodic work of idle parts waits for this, and not for a whole period. Hundreds of timers then fire together, and
/// the process wakes once for all of them.
pub fn until_tick(period: Duration) -> Duration {
    until_tick_from(UNIX_EPOCH.elapsed().unwrap_or_default(), period)
}

fn until_tick_from(now: Duration, period: Duration) -> Duration {
    let passed_ms = now.as_millis().checked_rem(period.as_millis()).unwrap_or(0);
    period.saturating_sub(Duration::from_millis(u64::try_from(passed_ms).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_that_begin_within_one_period_fire_together() {
        let fires_at_ms = |now_ms, period_ms| {
            let now = Duration::from_millis(now_ms);
            (now + until_tick_from(now, Duration::from_millis(period_ms))).as_millis()
        };
        assert_eq!(
            [6000, 6001, 7999].map(|now_ms| fires_at_ms(now_ms, 2000)),
            [8000; 3]
        );
        assert_eq!(fires_at_ms(8000, 2000), 10_000);
        assert_eq!(fires_at_ms(8000, 0), 8000);
    }
}
