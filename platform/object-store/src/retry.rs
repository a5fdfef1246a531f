//! [`Retries`]: when to repeat a request that a busy store has refused. Pure.
//!
//! Amazon, Google and Microsoft all ask for an exponential backoff with jitter. Without it, the caller would repeat its
//! whole upload or commit, and so send more requests the more the store throttles. An outage is the caller's to report, so
//! the retries end within seconds.

use std::time::Duration;

/// The pauses add up to at least 1.5 s, as Google allows one write a second for each name.
const RETRIES_MAX: u32 = 5;
const FIRST_BACKOFF: Duration = Duration::from_millis(100);

/// No attempt begins later than this after the first.
const TIME_MAX: Duration = Duration::from_secs(10);

/// The codes of throttling that may come with the status 400.
const THROTTLING: [&str; 4] = [
    "SlowDown",
    "Throttling",
    "ThrottlingException",
    "KMS.ThrottlingException",
];

/// Whether a response asks for the same request again.
pub(crate) fn is_busy(status: u16, code: &str) -> bool {
    matches!(status, 408 | 429 | 500 | 502..=504) || THROTTLING.contains(&code)
}

/// The retries of one request.
#[derive(Default)]
pub(crate) struct Retries {
    count: u32,
}

impl Retries {
    /// The pause before the next attempt; `None` to give up. `elapsed` counts from the first attempt, `retry_after` is the
    /// store's wish, and `jitter` is a random number from 0 to 1.
    pub(crate) fn next_pause(
        &mut self,
        elapsed: Duration,
        retry_after: Option<Duration>,
        jitter: f64,
    ) -> Option<Duration> {
        if self.count == RETRIES_MAX {
            return None;
        }
        let backoff = (FIRST_BACKOFF * 2u32.pow(self.count)).mul_f64(0.5 + jitter / 2.0);
        self.count += 1;
        let pause = backoff.max(retry_after.unwrap_or_default());
        (elapsed.saturating_add(pause) <= TIME_MAX).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses_ms(retry_after_s: Option<u64>, jitter: f64) -> Vec<u128> {
        let mut retries = Retries::default();
        let mut pauses = Vec::new();
        while let Some(pause) = retries.next_pause(
            pauses.iter().sum(),
            retry_after_s.map(Duration::from_secs),
            jitter,
        ) {
            pauses.push(pause);
        }
        pauses.iter().map(Duration::as_millis).collect()
    }

    #[test]
    fn pauses_double_follow_the_store_and_end() {
        assert_eq!(pauses_ms(None, 0.0), [50, 100, 200, 400, 800]);
        assert_eq!(pauses_ms(None, 1.0), [100, 200, 400, 800, 1600]);
        assert_eq!(pauses_ms(Some(4), 0.0), [4000, 4000]);
        assert!(pauses_ms(Some(u64::MAX), 0.0).is_empty());
    }
}
