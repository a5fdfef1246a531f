//! Which leader epoch began at which offset (KIP-101): how replicas find where their logs diverge.

/// The leader epochs of one log, ascending in epoch and in start offset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderEpochs {
    entries: Vec<(i32, i64)>,
}

impl LeaderEpochs {
    /// A leader that may lack acknowledged records begins an epoch at least this far above the previous one.
    pub const LOSS_STEP: i32 = 1_000;

    pub(crate) fn from_entries(entries: Vec<(i32, i64)>) -> LeaderEpochs {
        LeaderEpochs { entries }
    }

    /// `(epoch, start offset)`, oldest first.
    pub fn entries(&self) -> &[(i32, i64)] {
        &self.entries
    }

    /// The latest epoch, even if no record has it yet.
    pub fn latest(&self) -> Option<i32> {
        self.entries.last().map(|entry| entry.0)
    }

    /// The epoch of the record at `offset`, as far as it is known.
    pub fn epoch_of(&self, offset: i64) -> Option<i32> {
        let behind = self.entries.partition_point(|entry| entry.1 <= offset);
        behind.checked_sub(1).map(|index| self.entries[index].0)
    }

    /// The offset at which the log went on after its latest possible loss of records: see [`LeaderEpochs::LOSS_STEP`].
    /// If the epochs before that were deleted, it is the start of the first one.
    pub fn loss_offset(&self) -> Option<i64> {
        let earlier = self.entries.iter().rev().skip(1).map(|(epoch, _)| *epoch);
        let mut steps = self.entries.iter().rev().zip(earlier.chain([0]));
        let found = steps.find(|((epoch, _), before)| epoch.saturating_sub(*before) >= Self::LOSS_STEP);
        found.map(|((_, start), _)| *start)
    }

    /// Whether this log disagrees with one that has a record of `epoch` at `offset`.
    ///
    /// A replica that has copied a compacted log knows an epoch only from its first remaining batch on. With any batch of
    /// that epoch, it has followed the epoch's leader up to there.
    pub fn contradicts(&self, offset: i64, epoch: i32) -> bool {
        let is_later = (self.entries.iter()).any(|entry| entry.0 == epoch && entry.1 > offset);
        !is_later && self.epoch_of(offset).is_some_and(|own| own != epoch)
    }

    /// Notes that `epoch` begins at `offset`; returns whether that was new. An epoch without records is replaced by
    /// the one that begins at the same offset (Kafka: `LeaderEpochFileCache.assign`).
    pub(crate) fn assign(&mut self, epoch: i32, offset: i64) -> bool {
        if epoch < 0 || self.latest().is_some_and(|latest| latest >= epoch) {
            return false;
        }
        while self.entries.last().is_some_and(|entry| entry.1 >= offset) {
            self.entries.pop();
        }
        self.entries.push((epoch, offset));
        true
    }

    /// Where `requested` ended: the largest known epoch at or below it, and the offset at which the next epoch begins
    /// (`log_end_offset` for the latest). `None` when `requested` is -1, newer than every known epoch, or when no
    /// epoch is known (Kafka: `LeaderEpochFileCache.endOffsetFor`).
    pub(crate) fn end_offset_for(&self, requested: i32, log_end_offset: i64) -> Option<(i32, i64)> {
        let latest = self.latest().filter(|_| requested >= 0)?;
        if requested == latest {
            return Some((latest, log_end_offset));
        }
        let higher = self.entries.partition_point(|entry| entry.0 <= requested);
        let next = self.entries.get(higher)?;
        Some(match higher.checked_sub(1) {
            // All known epochs are newer: the requested one ended before the log begins.
            None => (requested, next.1),
            Some(index) => (self.entries[index].0, next.1),
        })
    }

    /// Drops epochs that begin at or beyond `end_offset`; returns whether there were any.
    pub(crate) fn truncate_from_end(&mut self, end_offset: i64) -> bool {
        let before = self.entries.len();
        self.entries.retain(|entry| entry.1 < end_offset);
        before != self.entries.len()
    }

    /// Drops epochs that ended before `start_offset`; the one that spans it begins there from now on.
    pub(crate) fn truncate_from_start(&mut self, start_offset: i64) -> bool {
        let ended = self.entries.partition_point(|entry| entry.1 <= start_offset);
        let Some(spanning) = ended.checked_sub(1) else {
            return false;
        };
        let changed = spanning > 0 || self.entries[spanning].1 != start_offset;
        self.entries.drain(..spanning);
        self.entries[0].1 = start_offset;
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn epochs(entries: &[(i32, i64)]) -> LeaderEpochs {
        LeaderEpochs::from_entries(entries.to_vec())
    }

    #[test]
    fn an_epoch_ends_where_the_next_begins() {
        let epochs = epochs(&[(2, 10), (4, 20), (7, 30)]);
        for (requested, expected) in [
            (-1, None),
            (1, Some((1, 10))),
            (2, Some((2, 20))),
            (3, Some((2, 20))),
            (5, Some((4, 30))),
            (7, Some((7, 99))),
            (8, None),
        ] {
            assert_eq!(
                epochs.end_offset_for(requested, 99),
                expected,
                "epoch {requested}"
            );
        }
        assert_eq!(LeaderEpochs::default().end_offset_for(0, 0), None);
        assert_eq!(
            [9, 10, 19, 20, 40].map(|offset| epochs.epoch_of(offset)),
            [None, Some(2), Some(2), Some(4), Some(7)]
        );
    }

    #[test]
    fn an_epoch_whose_first_batches_were_compacted_away_is_no_contradiction() {
        let epochs = epochs(&[(2, 10), (4, 20)]);
        for (offset, epoch, expected) in [
            (9, 1, false),
            (15, 2, false),
            (15, 4, false),
            (15, 3, true),
            (25, 2, true),
            (25, 5, true),
        ] {
            assert_eq!(epochs.contradicts(offset, epoch), expected, "{epoch} at {offset}");
        }
    }

    #[test]
    fn only_a_large_step_between_epochs_is_a_loss() {
        assert_eq!(epochs(&[(0, 0), (999, 5), (1_500, 9)]).loss_offset(), None);
        assert_eq!(
            epochs(&[(0, 0), (1_000, 5), (2_001, 7), (2_002, 9)]).loss_offset(),
            Some(7)
        );
        assert_eq!(epochs(&[(1_000, 5), (1_001, 9)]).loss_offset(), Some(5));
    }

    #[test]
    fn an_epoch_that_wrote_nothing_gives_way() {
        let mut epochs = epochs(&[(2, 10)]);
        assert!(epochs.assign(3, 20));
        assert!(!epochs.assign(3, 25));
        assert!(!epochs.assign(1, 25));
        assert!(epochs.assign(5, 20));
        assert_eq!(epochs.entries(), [(2, 10), (5, 20)]);
    }

    #[test]
    fn cutting_either_end_keeps_what_spans_the_cut() {
        let mut epochs = epochs(&[(2, 10), (4, 20), (7, 30)]);
        assert!(epochs.truncate_from_end(30));
        assert!(!epochs.truncate_from_end(21));
        assert!(epochs.truncate_from_start(15));
        assert_eq!(epochs.entries(), [(2, 15), (4, 20)]);
        assert!(epochs.truncate_from_start(20));
        assert_eq!(epochs.entries(), [(4, 20)]);
        assert!(!epochs.truncate_from_start(3));
    }
}
