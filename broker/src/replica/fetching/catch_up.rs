//! Notices when the out-of-sync partitions of a fetcher do not get closer to their leader. They are judged together, as
//! they share the link and take turns.

use std::collections::BTreeMap;

use klamm_storage::LogKey;

/// The partitions of a fetcher that are not in the ISR, and their progress.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The records that each lacked after its latest response; `None` before the first.
    lags: BTreeMap<LogKey, Option<i64>>,
    /// By how many records the lags have shrunk in the current period, and when that began.
    gain: i64,
    period_ms: u64,
    /// The end of the latest period in which they have shrunk.
    gained_ms: u64,
}

impl CatchUp {
    pub(crate) fn set_in_sync(&mut self, key: LogKey, is_in_sync: bool, now_ms: u64) {
        if is_in_sync {
            return self.forget(key);
        }
        if self.lags.is_empty() {
            (self.gain, self.period_ms, self.gained_ms) = (0, now_ms, now_ms);
        }
        self.lags.entry(key).or_default();
    }

    pub(crate) fn forget(&mut self, key: LogKey) {
        self.lags.remove(&key);
    }

    /// Called when a log was truncated, or has skipped records that the leader has deleted. That is no progress.
    pub(crate) fn on_truncated(&mut self, key: LogKey) {
        if let Some(lag) = self.lags.get_mut(&key) {
            *lag = None;
        }
    }

    /// Takes the records that a partition lacked before and after a response. `period_ms` is the length of a period.
    pub(crate) fn on_response(
        &mut self,
        key: LogKey,
        (before, after): (i64, i64),
        now_ms: u64,
        period_ms: u64,
    ) {
        let Some(lag) = self.lags.get_mut(&key) else {
            return;
        };
        let (before, after) = (before.max(0), after.max(0));
        self.gain = self
            .gain
            .saturating_add(lag.replace(after).unwrap_or(before) - after);
        if now_ms >= self.period_ms + period_ms {
            if std::mem::take(&mut self.gain) > 0 {
                self.gained_ms = now_ms;
            }
            self.period_ms = now_ms;
        }
    }

    /// The number of partitions, if they have not got closer for two periods. Otherwise 0.
    pub(crate) fn stuck(&self, now_ms: u64, period_ms: u64) -> usize {
        match now_ms > self.gained_ms + 2 * period_ms {
            true => self.lags.len(),
            false => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::Uuid;
    use klamm_protocol::ids::TopicId;

    use super::*;

    #[test]
    fn a_replica_is_stuck_while_its_lag_does_not_shrink() {
        let key = LogKey {
            topic_id: TopicId(Uuid([7; 16])),
            partition: 0,
        };
        let (mut catch_up, mut lag, mut now_ms) = (CatchUp::default(), 1_000, 5_000);
        catch_up.set_in_sync(key, false, now_ms);
        // Each response brings 5 records, while the leader gets `produced`.
        let stuck = [4, 6, 4, 5].map(|produced| {
            for _ in 0..30 {
                (lag, now_ms) = (lag + produced - 5, now_ms + 10);
                catch_up.on_response(key, (lag + 5, lag), now_ms, 100);
            }
            catch_up.stuck(now_ms, 100)
        });
        assert_eq!(stuck, [0, 1, 0, 1]);
        catch_up.set_in_sync(key, true, now_ms);
        assert_eq!(catch_up.stuck(now_ms + 1_000, 100), 0);
        catch_up.set_in_sync(key, false, now_ms + 1_000);
        let without_responses = [1_200, 1_201].map(|later_ms| catch_up.stuck(now_ms + later_ms, 100));
        assert_eq!(without_responses, [0, 1]);
    }
}
