//! Keeps the background syncs of one log directory to a share of its disk's time.
//!
//! Syncs begin in rounds, because those that run together share the commits of the file system's journal. After a round,
//! the disk rests for a multiple of the time that the round took. So the rate follows the disk, also when a volume runs
//! out of credits.

/// The disk rests this many times as long as it has synced, so background syncs get a quarter of its time.
const REST_FACTOR: u64 = 3;
/// A longer sync is no measure of the disk: it hangs, or the process was paused. It does not hold up the next round.
pub(super) const SYNC_MS_MAX: u64 = 1_000;
/// Writing this much takes a disk about as long as an empty sync does.
const SYNC_OVERHEAD_BYTES: u64 = 1 << 20;

/// When the next round of syncs may begin.
#[derive(Default)]
pub(super) struct TimeShare {
    /// The time up to which syncs are counted. Time in which several of them ran counts once.
    counted_until_ms: u64,
    rest_until_ms: u64,
    /// Since when a round that is due has waited for other work of the disk.
    yielding_since_ms: Option<u64>,
}

/// A background sync that has finished.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FinishedSync {
    pub finished_ms: u64,
    pub began_ms: u64,
    /// The bytes of records that it had to write.
    pub bytes: u64,
}

impl TimeShare {
    /// Counts the time of syncs, in the order in which they finished.
    pub(crate) fn count(&mut self, sync: FinishedSync) {
        let from_ms = sync.began_ms.max(self.counted_until_ms);
        let took_ms = sync.finished_ms.saturating_sub(from_ms);
        // The kernel would have written the records anyway, so only the rest of the time is the price of syncing.
        let price_ms = (took_ms * SYNC_OVERHEAD_BYTES).div_ceil(SYNC_OVERHEAD_BYTES + sync.bytes);
        self.counted_until_ms = self.counted_until_ms.max(sync.finished_ms);
        let until_ms = self.rest_until_ms.max(from_ms) + took_ms + REST_FACTOR * price_ms;
        self.rest_until_ms = until_ms.min(self.counted_until_ms + REST_FACTOR * SYNC_MS_MAX);
    }

    pub(crate) fn rest_until_ms(&self) -> u64 {
        self.rest_until_ms
    }

    /// Whether a round that is due waits for the disk's other work. It waits at most as long as the last rest, because
    /// that work may never end.
    pub(crate) fn yields(&mut self, now_ms: u64, has_other_work: bool) -> bool {
        let since_ms = *self.yielding_since_ms.get_or_insert(now_ms);
        let yields = has_other_work && now_ms - since_ms < self.rest_until_ms - self.counted_until_ms;
        if !yields {
            self.yielding_since_ms = None;
        }
        yields
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(syncs: &[(u64, u64)], bytes: u64) -> TimeShare {
        let mut share = TimeShare::default();
        for &(began_ms, finished_ms) in syncs {
            share.count(FinishedSync {
                finished_ms,
                began_ms,
                bytes,
            });
        }
        share
    }

    #[test]
    fn syncs_that_run_together_count_once() {
        assert_eq!(after(&[(100, 130)], 0).rest_until_ms(), 220);
        assert_eq!(
            after(&[(100, 120), (100, 130), (100, 130)], 0).rest_until_ms(),
            220
        );
    }

    #[test]
    fn writing_many_records_is_not_the_price_of_a_sync() {
        assert!(after(&[(0, 400)], 64 << 20).rest_until_ms() < 450);
    }

    #[test]
    fn a_pause_of_the_process_does_not_stop_syncs_for_longer() {
        assert_eq!(after(&[(0, 60_000)], 0).rest_until_ms(), 63_000);
    }

    #[test]
    fn a_round_yields_to_other_work_but_not_for_ever() {
        let mut share = after(&[(0, 100)], 0);
        assert!(!share.yields(400, false));
        assert!(share.yields(400, true) && share.yields(699, true));
        assert!(!share.yields(700, true));
    }
}
