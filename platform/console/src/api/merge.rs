//! [`RecordMerger`]: merges the records of several partitions into one list by timestamp, from the oldest or the newest on.
//!
//! Each partition is read in chunks. The next record is known when every unfinished partition has one in memory.
//! Within a partition, records stay in the order of their offsets, whatever their timestamps. So a list can be cut
//! anywhere and continued without gaps or repetitions.

use std::collections::{BTreeMap, VecDeque};

use klamm_protocol::CollectMap;

/// Which records come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    OldestFirst,
    NewestFirst,
}

/// A record with an offset and a timestamp.
pub(crate) trait Timestamped {
    fn offset(&self) -> i64;
    fn timestamp_ms(&self) -> i64;
}

/// Offsets from the first up to the second, exclusive.
pub(crate) type Range = (i64, i64);

struct PartitionCursor<R> {
    unread: Range,
    /// Records in the order of the list.
    ready: VecDeque<R>,
}

/// Merges the records of several partitions by timestamp.
pub(crate) struct RecordMerger<R> {
    order: Order,
    cursors: BTreeMap<i32, PartitionCursor<R>>,
}

impl<R: Timestamped> RecordMerger<R> {
    /// Merges these offsets of each partition.
    pub(crate) fn new(order: Order, unread: impl IntoIterator<Item = (i32, Range)>) -> RecordMerger<R> {
        let cursor = |(partition, unread)| {
            let ready = VecDeque::new();
            (partition, PartitionCursor { unread, ready })
        };
        let cursors = unread.into_iter().map(cursor).collect_map();
        RecordMerger { order, cursors }
    }

    /// The ranges to read before the next record is known, up to `offsets` of each partition. Empty if it is known.
    pub(crate) fn ranges_to_read(&self, offsets: i64) -> BTreeMap<i32, Range> {
        let waits =
            |cursor: &PartitionCursor<R>| cursor.ready.is_empty() && cursor.unread.0 < cursor.unread.1;
        let cursors = self.cursors.iter().filter(|(_, cursor)| waits(cursor));
        let chunk = |(from, to): Range| match self.order {
            Order::OldestFirst => (from, to.min(from.saturating_add(offsets))),
            Order::NewestFirst => (from.max(to.saturating_sub(offsets)), to),
        };
        cursors
            .map(|(partition, cursor)| (*partition, chunk(cursor.unread)))
            .collect_map()
    }

    /// Takes the records of a range, in the order of their offsets. The range is one from [`RecordMerger::ranges_to_read`], or the
    /// part of it that comes first in the list.
    pub(crate) fn read(&mut self, partition: i32, range: Range, records: Vec<R>) {
        let Some(cursor) = self.cursors.get_mut(&partition) else {
            return;
        };
        match self.order {
            Order::OldestFirst => {
                cursor.unread.0 = range.1;
                cursor.ready.extend(records);
            }
            Order::NewestFirst => {
                cursor.unread.1 = range.0;
                cursor.ready.extend(records.into_iter().rev());
            }
        }
    }

    /// The next record; `None` at the end, or if [`RecordMerger::ranges_to_read`] has ranges to read first.
    pub(crate) fn next(&mut self) -> Option<R> {
        if !self.ranges_to_read(1).is_empty() {
            return None;
        }
        let heads = self
            .cursors
            .iter()
            .filter_map(|(partition, cursor)| Some((cursor.ready.front()?.timestamp_ms(), *partition)));
        let (_, partition) = match self.order {
            Order::OldestFirst => heads.min()?,
            Order::NewestFirst => heads.max()?,
        };
        self.cursors.get_mut(&partition)?.ready.pop_front()
    }

    /// Whether all records were returned.
    pub(crate) fn is_done(&self) -> bool {
        self.cursors
            .values()
            .all(|cursor| cursor.ready.is_empty() && cursor.unread.0 >= cursor.unread.1)
    }

    /// Where each partition continues: at this offset or, with the newest first, before it.
    pub(crate) fn positions(&self) -> BTreeMap<i32, i64> {
        let position = |cursor: &PartitionCursor<R>| match (self.order, cursor.ready.front()) {
            (Order::OldestFirst, Some(record)) => record.offset(),
            (Order::OldestFirst, None) => cursor.unread.0,
            (Order::NewestFirst, Some(record)) => record.offset() + 1,
            (Order::NewestFirst, None) => cursor.unread.1,
        };
        self.cursors
            .iter()
            .map(|(partition, cursor)| (*partition, position(cursor)))
            .collect_map()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Partition, offset, timestamp.
    type Row = (i32, i64, i64);

    impl Timestamped for Row {
        fn offset(&self) -> i64 {
            self.1
        }
        fn timestamp_ms(&self) -> i64 {
            self.2
        }
    }

    /// Two partitions; compaction has removed offsets 1 and 2 of the second, and a clock went back in the first.
    const LOG: [Row; 6] = [
        (0, 0, 10),
        (0, 1, 40),
        (0, 2, 30),
        (0, 3, 60),
        (1, 0, 20),
        (1, 3, 50),
    ];

    fn drain(
        order: Order,
        unread: &BTreeMap<i32, Range>,
        chunk: i64,
        count: usize,
    ) -> (Vec<i64>, RecordMerger<Row>) {
        let mut merge = RecordMerger::new(order, unread.clone());
        let mut merged = Vec::new();
        while merged.len() < count && !merge.is_done() {
            for (partition, range) in merge.ranges_to_read(chunk) {
                let is_in = |row: &&Row| row.0 == partition && (range.0..range.1).contains(&row.1);
                merge.read(partition, range, LOG.iter().filter(is_in).copied().collect());
            }
            merged.extend(merge.next().map(|row| row.2));
        }
        (merged, merge)
    }

    #[test]
    fn a_list_that_is_cut_anywhere_goes_on_without_gap_or_repetition() {
        let all = BTreeMap::from([(0, (0, 4)), (1, (0, 4))]);
        for chunk in 1..5 {
            for cut in 0..=LOG.len() {
                let (mut merged, merge) = drain(Order::OldestFirst, &all, chunk, cut);
                let rest = merge
                    .positions()
                    .into_iter()
                    .map(|(partition, from)| (partition, (from, 4)));
                merged.extend(drain(Order::OldestFirst, &rest.collect(), chunk, 9).0);
                assert_eq!(merged, [10, 20, 40, 30, 50, 60], "{chunk} {cut}");

                let (mut merged, merge) = drain(Order::NewestFirst, &all, chunk, cut);
                let rest = merge
                    .positions()
                    .into_iter()
                    .map(|(partition, to)| (partition, (0, to)));
                merged.extend(drain(Order::NewestFirst, &rest.collect(), chunk, 9).0);
                assert_eq!(merged, [60, 50, 30, 40, 20, 10], "{chunk} {cut}");
            }
        }
    }
}
