//! [`Checkpoints`]: the offsets of some snapshots, so that a table with upserts can return to one. Its rows do not tell
//! them, as a tombstone leaves none.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The sequence number of a table before its first snapshot.
pub(crate) const EMPTY_TABLE: i64 = 0;

/// This many of the newest checkpoints stay, and half as many for each doubling of their age.
const DENSE_CHECKPOINTS: u64 = 16;

/// The next offset of each partition, by the sequence number of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Checkpoints(BTreeMap<i64, Vec<i64>>);

impl Checkpoints {
    /// Notes the newest snapshot, unless it has earlier offsets already. Those before `oldest` have expired.
    pub(crate) fn note_snapshot(&mut self, newest: i64, offsets: &[i64], oldest: i64) {
        self.0.entry(newest).or_insert_with(|| offsets.to_vec());
        let mut previous = None;
        self.0.retain(|&sequence, _| {
            if sequence < oldest {
                return sequence == EMPTY_TABLE;
            }
            let span = (newest.abs_diff(sequence) / DENSE_CHECKPOINTS + 1).next_power_of_two();
            let number = sequence.unsigned_abs();
            previous
                .replace(number)
                .is_none_or(|previous| previous / span != number / span)
        });
    }

    /// The checkpoints without a record from these offsets on, newest first. Partitions that came later begin at 0.
    pub(crate) fn not_beyond(&self, ends: &[i64]) -> impl Iterator<Item = (i64, Vec<i64>)> {
        self.0.iter().rev().filter_map(move |(sequence, offsets)| {
            let mut offsets = offsets.clone();
            offsets.resize(ends.len(), 0);
            let is_before = offsets.iter().zip(ends).all(|(offset, end)| offset <= end);
            is_before.then_some((*sequence, offsets))
        })
    }

    pub(crate) fn forget_after(&mut self, last: i64) {
        self.0.retain(|sequence, _| *sequence <= last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_checkpoints_stay_and_one_is_near_each_cut() {
        let mut checkpoints = Checkpoints::default();
        (0..=10_000).for_each(|sequence| checkpoints.note_snapshot(sequence, &[sequence], 1));
        assert!(checkpoints.0.len() < 120, "{}", checkpoints.0.len());
        for cut in (0..=10_000).step_by(7) {
            let (found, _) = checkpoints.not_beyond(&[cut]).next().unwrap();
            assert!(cut - found <= (10_000 - cut) / 4, "{found} for {cut}");
        }
    }
}
