//! Waiters that need *all* their partitions to reach a level: Produce, transaction markers, requests whose
//! logs are being opened.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::ErrorCode;
use klamm_storage::LogKey;

use super::{Index, WaitId, WaitLimit};
use crate::ConnectionId;
use crate::base::ids::{RequestId, Waiter};
use crate::base::small_list::SmallList;

/// The state that a partition has to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WaitTarget {
    /// Its log is open.
    Open,
    /// This replica has written everything below an offset, as durably as the topic's settings ask.
    Written(i64),
    /// The high watermark has reached an offset.
    Committed(i64),
    /// This replica has synced everything below an offset.
    Synced(i64),
    /// All replicas have deleted the records before an offset.
    Deleted(i64),
}

impl WaitTarget {
    /// The range of all levels.
    const ALL: (WaitTarget, WaitTarget) = (WaitTarget::Open, WaitTarget::Deleted(i64::MAX));
}

struct Entry {
    waiter: Waiter,
    /// All its levels in order, and how many of them are not reached yet.
    levels: SmallList<(LogKey, WaitTarget)>,
    open: usize,
    failed: Vec<(LogKey, ErrorCode)>,
    wait_limit: WaitLimit,
}

/// A waiter that waits no longer, with the partitions that did not reach their level.
pub(crate) type CompletedWait = (Waiter, Vec<(LogKey, ErrorCode)>);

/// The waiters that need all their partitions to reach a level, like Kafka's purgatory for Produce.
#[derive(Default)]
pub(crate) struct WaitForAll {
    index: Index,
    entries: BTreeMap<WaitId, Entry>,
    by_level: BTreeSet<((LogKey, WaitTarget), WaitId)>,
}

impl WaitForAll {
    /// Makes `waiter` wait until all `levels` are reached.
    ///
    /// None of them may be reached already: only a later change is noticed.
    pub(crate) fn park(
        &mut self,
        waiter: Waiter,
        levels: impl IntoIterator<Item = (LogKey, WaitTarget)>,
        wait_limit: WaitLimit,
    ) {
        let id = self.index.insert(wait_limit);
        let mut levels: SmallList<(LogKey, WaitTarget)> = levels.into_iter().collect();
        assert!(!levels.is_empty(), "a waiter without levels would wait for ever");
        levels.sort_unstable();
        levels.dedup();
        self.by_level.extend(levels.iter().map(|level| (*level, id)));
        self.entries.insert(
            id,
            Entry {
                waiter,
                open: levels.len(),
                levels,
                failed: Vec::new(),
                wait_limit,
            },
        );
    }

    /// The log of `key` is open. Returns the waiters that this completes, oldest first.
    pub(crate) fn opened(&mut self, key: LogKey) -> SmallList<CompletedWait> {
        self.settle(key, (WaitTarget::Open, WaitTarget::Open), None)
    }

    /// This replica has written `key` up to `offset`.
    pub(crate) fn written(&mut self, key: LogKey, offset: i64) -> SmallList<CompletedWait> {
        self.settle(
            key,
            (WaitTarget::Written(i64::MIN), WaitTarget::Written(offset)),
            None,
        )
    }

    /// This replica has synced `key` up to `offset`.
    pub(crate) fn synced(&mut self, key: LogKey, offset: i64) -> SmallList<CompletedWait> {
        self.settle(
            key,
            (WaitTarget::Synced(i64::MIN), WaitTarget::Synced(offset)),
            None,
        )
    }

    /// The high watermark of `key` is `offset`.
    pub(crate) fn committed(&mut self, key: LogKey, offset: i64) -> SmallList<CompletedWait> {
        self.settle(
            key,
            (WaitTarget::Committed(i64::MIN), WaitTarget::Committed(offset)),
            None,
        )
    }

    /// The requests that wait for the high watermark of `key` to reach an offset in `(after, until]`.
    #[inline]
    pub(crate) fn uncommitted(&self, key: LogKey, after: i64, until: i64) -> impl Iterator<Item = RequestId> {
        let first = ((key, WaitTarget::Committed(after.saturating_add(1))), WaitId::MIN);
        let waits = self.by_level.range(first..);
        let waits = waits.take_while(move |(level, _)| *level <= (key, WaitTarget::Committed(until)));
        waits.filter_map(|(_, id)| match self.entries.get(id)?.waiter {
            Waiter::Request(request) => Some(request),
            _ => None,
        })
    }

    /// Whether anything waits for the high watermark of `key`.
    pub(crate) fn waits_for_commit(&self, key: LogKey) -> bool {
        let first = ((key, WaitTarget::Committed(i64::MIN)), WaitId::MIN);
        let last = ((key, WaitTarget::Committed(i64::MAX)), WaitId::MAX);
        self.by_level.range(first..=last).next().is_some()
    }

    /// Whether anything waits for `key`.
    pub(crate) fn waits_for(&self, key: LogKey) -> bool {
        let (from, to) = WaitTarget::ALL;
        let mut waits = self
            .by_level
            .range(((key, from), WaitId::MIN)..=((key, to), WaitId::MAX));
        waits.next().is_some()
    }

    /// The logs of all replicas of `key` start at `offset` or later.
    pub(crate) fn deleted(&mut self, key: LogKey, offset: i64) -> SmallList<CompletedWait> {
        self.settle(
            key,
            (WaitTarget::Deleted(i64::MIN), WaitTarget::Deleted(offset)),
            None,
        )
    }

    /// `key` will never reach the awaited levels (deleted, failed, or led by another broker). Returns the
    /// waiters that wait for nothing else.
    pub(crate) fn fail(&mut self, key: LogKey, code: ErrorCode) -> SmallList<CompletedWait> {
        self.settle(key, WaitTarget::ALL, Some(code))
    }

    /// The records of `key` from `offset` on are lost: fails the waiters for them.
    #[cold]
    pub(crate) fn fail_from(
        &mut self,
        key: LogKey,
        offset: i64,
        code: ErrorCode,
    ) -> SmallList<CompletedWait> {
        let from = offset.saturating_add(1);
        let written = (WaitTarget::Written(from), WaitTarget::Written(i64::MAX));
        let mut settled = self.settle(key, written, Some(code));
        let committed = (WaitTarget::Committed(from), WaitTarget::Committed(i64::MAX));
        settled.extend(self.settle(key, committed, Some(code)));
        settled
    }

    /// Ends all waits for levels of `key` in this range: they are reached, or will never be, for the reason `code`.
    fn settle(
        &mut self,
        key: LogKey,
        (from, to): (WaitTarget, WaitTarget),
        code: Option<ErrorCode>,
    ) -> SmallList<CompletedWait> {
        if self.entries.is_empty() {
            return SmallList::new();
        }
        let range = ((key, from), WaitId::MIN)..=((key, to), WaitId::MAX);
        let mut ready = SmallList::new();
        for (_, id) in self.by_level.extract_if(range, |_| true) {
            let entry = self
                .entries
                .get_mut(&id)
                .expect("every level belongs to an entry");
            entry.open -= 1;
            entry.failed.extend(code.map(|code| (key, code)));
            if entry.open == 0 {
                ready.push(id);
            }
        }
        ready.sort_unstable();
        ready.into_iter().filter_map(|id| self.take(id)).collect()
    }

    /// Returns the waiters whose deadline has passed. What they still waited for fails with REQUEST_TIMED_OUT.
    pub(crate) fn expire(&mut self, now_ms: u64) -> SmallList<CompletedWait> {
        let due = self.index.due(now_ms).into_iter();
        due.filter_map(|id| self.take(id)).collect()
    }

    /// The next moment at which [`WaitForAll::expire`] returns a waiter.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.index.next_deadline_ms()
    }

    /// Drops the waiters of a connection that is gone.
    pub(crate) fn disconnect(&mut self, connection: ConnectionId) {
        for id in self.index.of_connection(connection) {
            self.take(id);
        }
    }

    fn take(&mut self, id: WaitId) -> Option<CompletedWait> {
        let mut entry = self.entries.remove(&id)?;
        self.index.remove(id, entry.wait_limit);
        for level in entry.levels.into_iter().filter(|_| entry.open > 0) {
            if self.by_level.remove(&(level, id)) {
                entry.failed.push((level.0, ErrorCode::REQUEST_TIMED_OUT));
            }
        }
        Some((entry.waiter, entry.failed))
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::Uuid;
    use klamm_protocol::ids::TopicId;

    use super::*;

    fn key(partition: i32) -> LogKey {
        LogKey {
            topic_id: TopicId(Uuid::ZERO),
            partition,
        }
    }

    const FOREVER: WaitLimit = WaitLimit {
        deadline_ms: None,
        connection: None,
    };

    fn both(five: i64, three: i64) -> [(LogKey, WaitTarget); 2] {
        [
            (key(0), WaitTarget::Committed(five)),
            (key(1), WaitTarget::Committed(three)),
        ]
    }

    #[test]
    fn every_level_must_be_reached_before_a_waiter_is_given_back_and_it_is_given_back_once() {
        let mut waiting = WaitForAll::default();
        waiting.park(Waiter::Marker(1), both(5, 3), FOREVER);
        assert!(waiting.committed(key(0), 5).is_empty());
        assert!(waiting.committed(key(1), 2).is_empty());
        assert_eq!(waiting.committed(key(1), 3)[..], [(Waiter::Marker(1), vec![])]);
        assert!(waiting.committed(key(1), 9).is_empty());
    }

    #[test]
    fn a_written_level_does_not_complete_a_committed_level() {
        let mut waiting = WaitForAll::default();
        waiting.park(Waiter::Marker(1), [(key(0), WaitTarget::Written(5))], FOREVER);
        waiting.park(Waiter::Marker(2), [(key(0), WaitTarget::Committed(5))], FOREVER);
        waiting.park(Waiter::Marker(3), [(key(0), WaitTarget::Open)], FOREVER);
        assert_eq!(waiting.opened(key(0))[..], [(Waiter::Marker(3), vec![])]);
        assert_eq!(waiting.written(key(0), 9)[..], [(Waiter::Marker(1), vec![])]);
        assert_eq!(waiting.committed(key(0), 5)[..], [(Waiter::Marker(2), vec![])]);
    }

    #[test]
    fn a_failed_partition_is_named_and_the_others_are_still_waited_for() {
        let mut waiting = WaitForAll::default();
        waiting.park(Waiter::Marker(1), both(5, 3), FOREVER);
        let code = ErrorCode::KAFKA_STORAGE_ERROR;
        assert!(waiting.fail_from(key(0), 5, code).is_empty());
        assert!(waiting.fail_from(key(0), 4, code).is_empty());
        assert_eq!(
            waiting.committed(key(1), 3)[..],
            [(Waiter::Marker(1), vec![(key(0), code)])]
        );
    }

    #[test]
    fn a_deadline_names_the_partitions_that_were_late() {
        let mut waiting = WaitForAll::default();
        let wait_limit = WaitLimit {
            deadline_ms: Some(10),
            connection: None,
        };
        waiting.park(Waiter::Marker(1), both(5, 3), wait_limit);
        assert!(waiting.committed(key(0), 5).is_empty());
        assert_eq!(waiting.next_deadline_ms(), Some(10));
        assert!(waiting.expire(9).is_empty());
        let late = (key(1), ErrorCode::REQUEST_TIMED_OUT);
        assert_eq!(waiting.expire(10)[..], [(Waiter::Marker(1), vec![late])]);
        assert_eq!(waiting.next_deadline_ms(), None);
    }

    #[test]
    fn nothing_is_left_behind_by_a_connection_that_goes_away() {
        let mut waiting = WaitForAll::default();
        let wait_limit = WaitLimit {
            deadline_ms: Some(10),
            connection: Some(ConnectionId(7)),
        };
        waiting.park(Waiter::Marker(1), both(5, 3), wait_limit);
        waiting.disconnect(ConnectionId(7));
        assert!(waiting.entries.is_empty() && waiting.by_level.is_empty());
        assert!(waiting.index.by_deadline.first_ms().is_none() && waiting.index.by_connection.is_empty());
    }
}
