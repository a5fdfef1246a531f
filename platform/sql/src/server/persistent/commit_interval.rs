//! [`CommitInterval`]: how long a worker may process records before it commits. Pure.
//!
//! A worker that has caught up commits at once, so the interval matters only over a backlog. There it grows until commits,
//! with their syncs, take a small share of the time.

use std::time::Duration;

/// The time between two transactions of live records, as in Kafka Streams with exactly-once processing.
pub(crate) const COMMIT_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Readers of the same partitions wait for an open transaction, also for the records of other producers.
const COMMIT_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The interval grows to this many times the duration of a commit.
const COMMIT_DURATIONS: u32 = 20;

/// A commit also writes the changed state, so it grows with the interval. Beyond this duration the interval shrinks, long
/// before a transaction would time out.
const SLOW_COMMIT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct CommitInterval {
    current: Duration,
    last_commit: Duration,
}

impl CommitInterval {
    pub(crate) fn new() -> CommitInterval {
        CommitInterval {
            current: COMMIT_INTERVAL_MIN,
            last_commit: Duration::ZERO,
        }
    }

    pub(crate) fn current(&self) -> Duration {
        self.current
    }

    /// Notes how long a commit has taken.
    pub(crate) fn on_committed(&mut self, duration: Duration) {
        self.last_commit = duration;
    }

    /// Notes a round that has left a backlog. The interval at most doubles, so that a short burst delays nothing much.
    pub(crate) fn on_backlog(&mut self) {
        let next = match self.last_commit > SLOW_COMMIT {
            true => self.current / 2,
            false => (self.current * 2).min(self.last_commit * COMMIT_DURATIONS),
        };
        self.current = next.clamp(COMMIT_INTERVAL_MIN, COMMIT_INTERVAL_MAX);
    }

    /// Returns to the interval of live records.
    pub(crate) fn reset(&mut self) {
        self.current = COMMIT_INTERVAL_MIN;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The intervals after rounds over a backlog whose commits take these times, all in milliseconds.
    fn intervals<const N: usize>(interval: &mut CommitInterval, commits_ms: [u64; N]) -> [u128; N] {
        commits_ms.map(|commit_ms| {
            interval.on_committed(Duration::from_millis(commit_ms));
            interval.on_backlog();
            interval.current().as_millis()
        })
    }

    #[test]
    fn over_a_backlog_the_interval_doubles_until_commits_take_a_twentieth_or_it_is_a_second() {
        let after = |commit_ms| intervals(&mut CommitInterval::new(), [commit_ms; 5]);
        assert_eq!(after(2), [100; 5]);
        assert_eq!(after(25), [200, 400, 500, 500, 500]);
        assert_eq!(after(300), [200, 400, 800, 1000, 1000]);
    }

    #[test]
    fn slow_commits_shorten_the_interval_and_live_records_reset_it() {
        let mut interval = CommitInterval::new();
        let commits_ms = [300, 300, 300, 1500, 1500, 1500, 1500, 900];
        assert_eq!(
            intervals(&mut interval, commits_ms),
            [200, 400, 800, 400, 200, 100, 100, 200]
        );
        interval.reset();
        assert_eq!(interval.current(), COMMIT_INTERVAL_MIN);
    }
}
