//! The progress of one share group in one partition.

use std::collections::BTreeMap;

use klamm_protocol::ErrorCode;

use crate::base::limits::{STATE_BATCHES_MAX, STATE_UNORDERED_MAX};

/// Consecutive records in the same state. [`crate::share`] has the numbers of the states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateBatch {
    pub first: i64,
    pub last: i64,
    pub state: i8,
    pub deliveries: i16,
}

/// Changes of a state.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StateChange {
    pub state_epoch: i32,
    pub leader_epoch: i32,
    /// -1 if unchanged.
    pub start_offset: i64,
    /// The number of finished records from there on; -1 if unknown.
    pub complete: i32,
    pub batches: Vec<StateBatch>,
}

/// The complete state of one share group in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShareState {
    /// The number of snapshots so far.
    pub snapshot_epoch: i32,
    /// Rises when an administrator changes the group's offsets. This fences leaders that do not know the change.
    pub state_epoch: i32,
    /// The epoch of the latest leader that has read the state.
    pub leader_epoch: i32,
    /// All earlier records are finished; -1 if it is not decided yet where the group starts.
    pub start_offset: i64,
    /// The number of finished records from there on; -1 if unknown.
    pub complete: i32,
    /// By first offset, without overlaps.
    pub batches: BTreeMap<i64, StateBatch>,
}

impl ShareState {
    /// Checks that a leader may write.
    ///
    /// # Errors
    /// FENCED_LEADER_EPOCH, FENCED_STATE_EPOCH. INVALID_REQUEST: the change or the state after it has too many batches.
    pub(crate) fn check(&self, change: &StateChange) -> Result<(), ErrorCode> {
        if change.leader_epoch < self.leader_epoch {
            Err(ErrorCode::FENCED_LEADER_EPOCH)
        } else if change.state_epoch < self.state_epoch {
            Err(ErrorCode::FENCED_STATE_EPOCH)
        } else if self.is_excessive(change) {
            Err(ErrorCode::INVALID_REQUEST)
        } else {
            Ok(())
        }
    }

    fn is_excessive(&self, change: &StateChange) -> bool {
        let batches = &change.batches;
        let is_ordered = batches.is_sorted_by(|one, next| one.first <= one.last && one.last < next.first);
        if batches.len() > STATE_BATCHES_MAX || (!is_ordered && batches.len() > STATE_UNORDERED_MAX) {
            return true;
        }
        // Each batch may be cut in two, or have a gap beside it filled.
        let may_outgrow = 2 * (self.batches.len() + batches.len()) > STATE_BATCHES_MAX;
        may_outgrow && !batches.is_empty() && {
            let mut changed = self.clone();
            changed.add(change);
            changed.batches.len() > STATE_BATCHES_MAX
        }
    }

    /// Applies changes. The start offset never falls.
    pub(crate) fn add(&mut self, change: &StateChange) {
        self.leader_epoch = change.leader_epoch;
        if change.start_offset >= self.start_offset {
            self.start_offset = change.start_offset;
            self.complete = change.complete;
        }
        change.batches.iter().for_each(|batch| self.put(*batch));
        self.split_at(self.start_offset);
        self.batches = self.batches.split_off(&self.start_offset);
    }

    /// Inserts a batch. If there are two states for a record, the one with more deliveries wins; with equal counts, the
    /// more advanced one.
    fn put(&mut self, new: StateBatch) {
        if new.last < new.first || new.last == i64::MAX {
            return;
        }
        self.split_at(new.first);
        self.split_at(new.last + 1);
        let mut at = new.first;
        let existing: Vec<StateBatch> = self
            .batches
            .range(new.first..=new.last)
            .map(|(_, batch)| *batch)
            .collect();
        for old in existing {
            self.fill(at, old.first, new);
            if (old.deliveries, old.state) < (new.deliveries, new.state) {
                self.fill(old.first, old.last + 1, new);
            }
            at = old.last + 1;
        }
        self.fill(at, new.last + 1, new);
        self.merge(new.first, new.last + 1);
    }

    fn fill(&mut self, first: i64, end: i64, like: StateBatch) {
        if first < end {
            let batch = StateBatch {
                first,
                last: end - 1,
                ..like
            };
            self.batches.insert(first, batch);
        }
    }

    fn split_at(&mut self, at: i64) {
        if let Some((_, before)) = self.batches.range_mut(..at).next_back()
            && before.last >= at
        {
            let tail = StateBatch { first: at, ..*before };
            before.last = at - 1;
            self.batches.insert(at, tail);
        }
    }

    /// Merges each batch that begins between these offsets with the one before it, if both are in the same state.
    fn merge(&mut self, from: i64, to: i64) {
        let batches: Vec<StateBatch> = self.batches.range(from..=to).map(|(_, batch)| *batch).collect();
        for batch in batches {
            if let Some((_, before)) = self.batches.range_mut(..batch.first).next_back()
                && before.last + 1 == batch.first
                && (before.state, before.deliveries) == (batch.state, batch.deliveries)
            {
                before.last = batch.last;
                self.batches.remove(&batch.first);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(start_offset: i64, batches: &[(i64, i64, i8, i16)]) -> StateChange {
        StateChange {
            state_epoch: 0,
            leader_epoch: 0,
            start_offset,
            complete: 0,
            batches: batches.iter().map(batch).collect(),
        }
    }

    fn batch(state_key: &(i64, i64, i8, i16)) -> StateBatch {
        StateBatch {
            first: state_key.0,
            last: state_key.1,
            state: state_key.2,
            deliveries: state_key.3,
        }
    }

    /// The result of two changes, one after the other.
    #[track_caller]
    fn check(first: &StateChange, second: &StateChange, expected: &[(i64, i64, i8, i16)]) {
        let mut state = ShareState::default();
        state.add(first);
        state.add(second);
        let left: Vec<StateBatch> = state.batches.into_values().collect();
        assert_eq!(left, expected.iter().map(batch).collect::<Vec<_>>());
    }

    #[test]
    fn the_more_advanced_state_of_a_record_wins_in_any_order() {
        let (released, accepted) = ([(0, 9, 0, 1)], [(3, 5, 2, 1)]);
        let both = [(0, 2, 0, 1), (3, 5, 2, 1), (6, 9, 0, 1)];
        check(&change(0, &released), &change(0, &accepted), &both);
        check(&change(0, &accepted), &change(0, &released), &both);
        // The records were delivered a second time. So the acknowledgement of the first delivery is outdated.
        check(
            &change(0, &[(0, 9, 0, 2)]),
            &change(0, &accepted),
            &[(0, 9, 0, 2)],
        );
    }

    #[test]
    fn a_change_is_refused_if_it_covers_the_same_records_very_often_or_the_state_would_not_fit() {
        let single = |count: i64| Vec::from_iter((0..count).map(|at| (2 * at, 2 * at, 2, 1)));
        let mut state = ShareState::default();
        assert_eq!(
            state.check(&change(0, &single(50_001))),
            Err(ErrorCode::INVALID_REQUEST)
        );
        state.add(&change(0, &single(50_000)));
        let invalid = Err(ErrorCode::INVALID_REQUEST);
        assert_eq!(state.check(&change(0, &single(1))), Ok(()), "it adds no batch");
        assert_eq!(
            state.check(&change(0, &[(0, 100_000, 0, 1)])),
            invalid,
            "it fills all gaps"
        );
        let all = (0, 100_000, 2, 1);
        assert_eq!(state.check(&change(0, &[all])), Ok(()));
        assert_eq!(state.check(&change(0, &[all; 17])), invalid);
        let gaps = Vec::from_iter((0..2_000).map(|at| (1_000 * at, 1_000 * at + 998, 4, 1)));
        assert_eq!(ShareState::default().check(&change(0, &gaps)), Ok(()));
    }

    #[test]
    fn finished_records_are_dropped_and_the_start_offset_never_falls() {
        check(&change(0, &[(0, 9, 0, 1)]), &change(5, &[]), &[(5, 9, 0, 1)]);
        check(&change(5, &[]), &change(3, &[(3, 9, 0, 1)]), &[(5, 9, 0, 1)]);
        check(
            &change(0, &[(0, 4, 2, 1)]),
            &change(0, &[(5, 9, 2, 1)]),
            &[(0, 9, 2, 1)],
        );
    }
}
