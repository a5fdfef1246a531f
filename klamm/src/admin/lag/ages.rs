//! Decides whose waiting records a scrape reads first, and remembers their timestamps between scrapes.
//!
//! A scrape can read only so many records, and a busy partition needs a read at each one, as its offset has moved. So
//! three kinds of partitions take turns, and none can crowd out another:
//!
//! - a partition whose offset stands still needs one read, however long it is stuck;
//! - the partition that was furthest behind in each group and topic keeps that lag's figure steady;
//! - all others rotate, so that each is read after a bounded number of scrapes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use klamm_broker::control_plane::metrics::RemoteOffset;
use klamm_client::record_times::RecordTime;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicId;

/// Once an unread offset has stood still for this long, that time stands in for its age.
const STANDING_MS_MIN: i64 = 60_000;

/// A partition of a group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupPartition {
    pub group: Str,
    pub topic_id: TopicId,
    pub partition: i32,
}

impl GroupPartition {
    pub(crate) fn of(offset: &RemoteOffset) -> GroupPartition {
        GroupPartition {
            group: offset.group.clone(),
            topic_id: offset.topic_id,
            partition: offset.partition,
        }
    }
}

/// The records that wait for a group in a partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backlog {
    pub offset: i64,
    /// `None` if the leader has not reported its end in this scrape.
    pub records: Option<u64>,
}

/// What is known about the oldest record of a backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BacklogAge {
    /// Its timestamp; `None` if it has none, or if the backlog has only transaction markers.
    Known(Option<i64>),
    /// It was not read. If it has waited for long, this is when a scrape first saw it.
    Unread(Option<i64>),
}

/// The backlogs of the last scrape.
#[derive(Default)]
pub(crate) struct LagAges {
    backlogs: BTreeMap<GroupPartition, TrackedBacklog>,
    last_turn: u64,
}

struct TrackedBacklog {
    offset: i64,
    records: u64,
    /// Whether its leader has responded in this scrape.
    is_reachable: bool,
    /// Whether an earlier scrape saw the same offset.
    is_standing: bool,
    /// When a scrape first saw this offset with these records behind it.
    since_ms: i64,
    /// The result of the last read at this offset.
    time: Option<RecordTime>,
    /// The last age that was known, also at an earlier offset.
    last_age_ms: Option<i64>,
    /// Its place in the rotation. The lowest is next.
    turn: u64,
}

impl TrackedBacklog {
    fn needs_read(&self) -> bool {
        self.is_reachable && matches!(self.time, None | Some(RecordTime::Failed))
    }

    /// Takes the backlog of a later scrape.
    fn advance(&mut self, offset: i64, records: u64, now_ms: i64) {
        let has_new_records = self.time == Some(RecordTime::NoRecord) && records != self.records;
        self.is_standing = offset == self.offset && !has_new_records;
        if !self.is_standing {
            self.since_ms = now_ms;
            self.time = None;
        }
        self.offset = offset;
        self.records = records;
    }

    fn update_age(&mut self, now_ms: i64) {
        match self.time {
            Some(RecordTime::WrittenAt(written_ms)) => {
                self.last_age_ms = Some(now_ms.saturating_sub(written_ms))
            }
            None | Some(RecordTime::Failed) => {}
            Some(_) => self.last_age_ms = None,
        }
    }
}

impl LagAges {
    /// Begins a scrape with all its backlogs, and forgets the others.
    pub(crate) fn begin_scrape(&mut self, mut backlogs: Vec<(GroupPartition, Backlog)>, now_ms: i64) {
        // Of the partitions that join the rotation, one with many records is the most likely to be stuck.
        backlogs.sort_by_key(|(_, backlog)| Reverse(backlog.records));
        let mut before = std::mem::take(&mut self.backlogs);
        for (key, Backlog { offset, records }) in backlogs {
            let mut tracked = match (before.remove(&key), records) {
                (Some(mut tracked), Some(records)) => {
                    tracked.advance(offset, records, now_ms);
                    tracked
                }
                // The record still waits, so a slow leader clears no alarm.
                (Some(tracked), None) if tracked.offset == offset => tracked,
                (_, None) => continue,
                (None, Some(records)) => TrackedBacklog {
                    offset,
                    records,
                    is_reachable: true,
                    is_standing: false,
                    since_ms: now_ms,
                    time: None,
                    last_age_ms: None,
                    turn: self.next_turn(),
                },
            };
            tracked.is_reachable = records.is_some();
            tracked.update_age(now_ms);
            self.backlogs.insert(key, tracked);
        }
    }

    /// The partitions whose records have to be read, the most urgent first.
    pub(crate) fn read_order(&self) -> Vec<GroupPartition> {
        let mut oldest: BTreeMap<(&Str, TopicId), (Option<i64>, i32)> = BTreeMap::new();
        for (key, tracked) in &self.backlogs {
            let candidate = (tracked.last_age_ms, key.partition);
            let known = oldest.entry((&key.group, key.topic_id)).or_insert(candidate);
            *known = candidate.max(*known);
        }
        let mut unread = Vec::from_iter(self.backlogs.iter().filter(|(_, tracked)| tracked.needs_read()));
        unread.sort_by_key(|(_, tracked)| tracked.turn);
        let mut standing = Vec::new();
        let mut furthest_behind = Vec::new();
        let mut rotating = Vec::new();
        for (key, tracked) in unread {
            let (oldest_age_ms, oldest_partition) = oldest[&(&key.group, key.topic_id)];
            let kind = match tracked.time {
                // A read that has failed may be slow again, and must not hold up the others at each scrape.
                Some(_) => &mut rotating,
                None if tracked.is_standing => &mut standing,
                None if oldest_age_ms.is_some() && oldest_partition == key.partition => &mut furthest_behind,
                None => &mut rotating,
            };
            kind.push((key, tracked.last_age_ms));
        }
        furthest_behind.sort_by_key(|(_, age_ms)| Reverse(*age_ms));
        let kinds = [standing, furthest_behind, rotating].into_iter();
        let mut order = Vec::from_iter(kinds.flat_map(|kind| kind.into_iter().enumerate()));
        order.sort_by_key(|(rank, _)| *rank);
        order.into_iter().map(|(_, (key, _))| key.clone()).collect()
    }

    /// Takes the result of a read, which ends the partition's turn.
    pub(crate) fn on_read(&mut self, key: &GroupPartition, time: RecordTime, now_ms: i64) {
        let turn = self.next_turn();
        if let Some(tracked) = self.backlogs.get_mut(key) {
            tracked.turn = turn;
            tracked.time = Some(time);
            tracked.update_age(now_ms);
        }
    }

    pub(crate) fn age(&self, key: &GroupPartition, now_ms: i64) -> BacklogAge {
        let Some(tracked) = self.backlogs.get(key) else {
            return BacklogAge::Unread(None);
        };
        match tracked.time {
            Some(RecordTime::WrittenAt(written_ms)) => BacklogAge::Known(Some(written_ms)),
            None | Some(RecordTime::Failed) => {
                let has_waited = now_ms - tracked.since_ms >= STANDING_MS_MIN;
                BacklogAge::Unread(has_waited.then_some(tracked.since_ms))
            }
            Some(_) => BacklogAge::Known(None),
        }
    }

    /// Whether a read has shown that only transaction markers wait.
    pub(crate) fn has_only_markers(&self, key: &GroupPartition) -> bool {
        self.backlogs
            .get(key)
            .is_some_and(|tracked| tracked.time == Some(RecordTime::NoRecord))
    }

    fn next_turn(&mut self) -> u64 {
        self.last_turn += 1;
        self.last_turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;
    const INTERVAL_MS: i64 = 15_000;

    fn key(group: &str, partition: i32) -> GroupPartition {
        GroupPartition {
            group: group.into(),
            topic_id: TopicId::default(),
            partition,
        }
    }

    fn backlog(offset: i64, records: Option<u64>) -> Backlog {
        Backlog { offset, records }
    }

    /// A scrape of 1,000 partitions that reads 20 records. All partitions move and are a second behind, except the last,
    /// which is at `last_offset` and an hour behind. Returns whether the scrape knows that one's age.
    fn scrape(ages: &mut LagAges, number: i64, last_offset: i64) -> bool {
        let now_ms = HOUR_MS + number * INTERVAL_MS;
        let offset_of = |partition| if partition == 999 { last_offset } else { number };
        let backlogs =
            (0..1_000).map(|partition| (key("g", partition), backlog(offset_of(partition), Some(1))));
        ages.begin_scrape(backlogs.collect(), now_ms);
        for key in ages.read_order().iter().take(20) {
            let age_ms = if key.partition == 999 { HOUR_MS } else { 1_000 };
            ages.on_read(key, RecordTime::WrittenAt(now_ms - age_ms), now_ms);
        }
        matches!(ages.age(&key("g", 999), now_ms), BacklogAge::Known(Some(_)))
    }

    #[test]
    fn a_stuck_partition_among_busy_ones_is_read_at_the_second_scrape_and_never_again() {
        let mut ages = LagAges::default();
        let known = Vec::from_iter((0..4).map(|number| scrape(&mut ages, number, 0)));
        assert_eq!(known, [false, true, true, true]);
        assert!(!ages.read_order().contains(&key("g", 999)));
    }

    #[test]
    fn a_partition_that_moves_far_behind_is_found_within_one_rotation_and_then_at_every_scrape() {
        let mut ages = LagAges::default();
        let known = Vec::from_iter((0..70).map(|number| scrape(&mut ages, number, number)));
        let first = known.iter().position(|is_known| *is_known).unwrap();
        assert!(first <= 1_000 / 19, "{first}");
        assert!(known[first..].iter().all(|is_known| *is_known));
    }

    #[test]
    fn many_stuck_partitions_do_not_crowd_out_the_rotation() {
        let mut ages = LagAges::default();
        for number in 0..2 {
            let stuck = (0..100).map(|partition| (key("stuck", partition), backlog(0, Some(9))));
            let busy = (key("busy", 0), backlog(number, Some(1)));
            ages.begin_scrape(stuck.chain([busy]).collect(), number);
        }
        assert_eq!(ages.read_order()[..2], [key("stuck", 0), key("busy", 0)]);
    }

    #[test]
    fn a_record_that_cannot_be_read_is_as_old_as_its_offset_has_stood_still() {
        let mut ages = LagAges::default();
        for (now_ms, expected) in [(5, None), (INTERVAL_MS, None), (HOUR_MS, Some(5))] {
            ages.begin_scrape(vec![(key("g", 0), backlog(3, Some(1)))], now_ms);
            assert_eq!(ages.read_order(), [key("g", 0)]);
            ages.on_read(&key("g", 0), RecordTime::Failed, now_ms);
            assert_eq!(ages.age(&key("g", 0), now_ms), BacklogAge::Unread(expected));
        }
    }

    #[test]
    fn a_silent_leader_keeps_the_age_until_the_offset_moves() {
        let mut ages = LagAges::default();
        ages.begin_scrape(vec![(key("g", 0), backlog(3, Some(1)))], 10);
        ages.on_read(&key("g", 0), RecordTime::WrittenAt(7), 10);
        for (offset, expected) in [(3, BacklogAge::Known(Some(7))), (4, BacklogAge::Unread(None))] {
            ages.begin_scrape(vec![(key("g", 0), backlog(offset, None))], 20);
            assert!(ages.read_order().is_empty());
            assert_eq!(ages.age(&key("g", 0), 20), expected);
        }
    }

    #[test]
    fn a_marker_is_read_again_only_when_more_follows_it() {
        let mut ages = LagAges::default();
        ages.begin_scrape(vec![(key("g", 0), backlog(3, Some(1)))], 0);
        ages.on_read(&key("g", 0), RecordTime::NoRecord, 0);
        for (records, expected) in [(1, BacklogAge::Known(None)), (2, BacklogAge::Unread(None))] {
            ages.begin_scrape(vec![(key("g", 0), backlog(3, Some(records)))], HOUR_MS);
            assert_eq!(ages.age(&key("g", 0), HOUR_MS), expected);
        }
    }
}
