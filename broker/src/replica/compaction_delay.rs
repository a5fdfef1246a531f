//! [`CompactionDelay`]: keeps a primary from compacting records that the link of its standby has had no time to read.
//!
//! A cut is void if compaction has replaced one of its records with a later one before the link has read it. With short segments,
//! that would happen to every cut. The delay goes by the broker's clock, as the timestamps of records may be anything.

/// A high watermark from some time ago.
#[derive(Debug, Default)]
pub(super) struct CompactionDelay {
    /// Compaction may cover the records below this offset.
    end: i64,
    /// The next such offset, and when it was the high watermark.
    next_end: i64,
    next_since_ms: Option<u64>,
}

impl CompactionDelay {
    /// An offset below which all records were committed at least `delay_ms` ago.
    pub(crate) fn compactable_end(&mut self, high_watermark: i64, elapsed_ms: u64, delay_ms: u64) -> i64 {
        if delay_ms == 0 {
            return high_watermark;
        }
        if (self.next_since_ms).is_none_or(|since_ms| elapsed_ms.saturating_sub(since_ms) >= delay_ms) {
            self.end = std::mem::replace(&mut self.next_end, high_watermark);
            self.next_since_ms = Some(elapsed_ms);
        }
        self.end.min(high_watermark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_compactable_after_one_delay_at_least_and_two_at_most() {
        let mut delay = CompactionDelay::default();
        let ends = [1, 2, 3, 4, 5, 6, 7]
            .map(|second: u64| delay.compactable_end(second.cast_signed(), 1_000 * second, 3_000));
        assert_eq!(ends, [0, 0, 0, 1, 1, 1, 4]);
        assert_eq!(delay.compactable_end(9, 7_000, 0), 9);
    }
}
