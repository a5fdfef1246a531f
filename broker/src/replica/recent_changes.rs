//! Partitions that have changed recently. A fetch session reads this instead of checking every partition that it has.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

use klamm_storage::LogKey;

/// Most deleted partitions that are remembered for sessions that have not noticed it yet.
const GONE_MAX: usize = 10_000;

/// Partitions by their latest change. Changes are numbered from 1 on.
#[derive(Default)]
pub(crate) struct RecentChanges {
    last: u64,
    by_number: BTreeMap<u64, LogKey>,
    numbers: BTreeMap<LogKey, u64>,
    /// The highest number that a reader has seen. A partition with a higher one needs no new number for its next
    /// change.
    last_seen: u64,
    /// Removed partitions, by the number of that change.
    gone: VecDeque<(u64, LogKey)>,
}

impl RecentChanges {
    /// Records a change that readers have to know of: of a high watermark, a log start offset or a leader.
    pub(crate) fn note(&mut self, key: LogKey) {
        let number = self.numbers.entry(key).or_insert(0);
        if *number > self.last_seen {
            return;
        }
        self.by_number.remove(number);
        self.last += 1;
        *number = self.last;
        self.by_number.insert(self.last, key);
    }

    /// Records that a partition is gone. The entry is dropped once all readers have seen it, or after [`GONE_MAX`]
    /// others.
    pub(crate) fn gone(&mut self, key: LogKey) {
        self.note(key);
        self.gone.push_back((self.numbers[&key], key));
        if self.gone.len() > GONE_MAX {
            self.forget_oldest();
        }
    }

    /// Drops the removed partitions that all readers have seen. `seen` has the latest change number that each reader
    /// has seen.
    pub(crate) fn forget_gone(&mut self, seen: impl Iterator<Item = u64>) {
        if self.gone.is_empty() {
            return;
        }
        let by_all = seen.min().unwrap_or(u64::MAX);
        while self.gone.front().is_some_and(|(number, _)| *number <= by_all) {
            self.forget_oldest();
        }
        if self.gone.is_empty() {
            self.gone.shrink_to_fit();
        }
    }

    fn forget_oldest(&mut self) {
        if let Some((number, key)) = self.gone.pop_front()
            && self.numbers.get(&key) == Some(&number)
        {
            self.numbers.remove(&key);
            self.by_number.remove(&number);
        }
    }

    /// The number of the latest change. Later changes get higher ones.
    pub(crate) fn now(&mut self) -> u64 {
        self.last_seen = self.last;
        self.last
    }

    pub(crate) fn has_changed_since(&self, number: u64) -> bool {
        self.last > number
    }

    pub(crate) fn has_partition_changed_since(&self, key: &LogKey, number: u64) -> bool {
        self.numbers.get(key).is_some_and(|latest| *latest > number)
    }

    /// The partitions that have changed after a number.
    pub(crate) fn since(&self, number: u64) -> impl Iterator<Item = LogKey> {
        let later = self.by_number.range((Excluded(number), Unbounded));
        later.map(|(_, key)| *key)
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::Uuid;
    use klamm_protocol::ids::TopicId;

    use super::*;

    #[test]
    fn each_reader_sees_a_changed_partition_once_however_often_it_changed() {
        let key = |partition| LogKey {
            topic_id: TopicId(Uuid::ZERO),
            partition,
        };
        let mut recent = RecentChanges::default();
        for partition in [0, 1, 0, 0] {
            recent.note(key(partition));
        }
        let since = |recent: &RecentChanges, number| recent.since(number).collect::<Vec<_>>();
        assert_eq!(since(&recent, 0), [key(0), key(1)]);
        let first = recent.now();
        assert!(since(&recent, first).is_empty());
        recent.note(key(0));
        recent.note(key(0));
        assert_eq!(since(&recent, first), [key(0)]);
        assert_eq!(
            since(&recent, 0),
            [key(1), key(0)],
            "one that asked earlier has both"
        );
    }

    #[test]
    fn removed_partitions_are_reported_and_their_entries_are_bounded() {
        let key = |partition| LogKey {
            topic_id: TopicId(Uuid::ZERO),
            partition,
        };
        let mut recent = RecentChanges::default();
        recent.gone(key(0));
        assert_eq!(recent.since(0).collect::<Vec<_>>(), [key(0)]);
        for partition in 1..=2 * GONE_MAX as i32 {
            recent.gone(key(partition));
        }
        assert_eq!(
            (recent.by_number.len(), recent.numbers.len()),
            (GONE_MAX, GONE_MAX)
        );
        let latest = recent.now();
        recent.forget_gone([latest, latest - 2].into_iter());
        assert_eq!(recent.since(0).count(), 2, "one reader has not seen these");
        recent.forget_gone(std::iter::empty());
        assert!(recent.numbers.is_empty());
    }
}
