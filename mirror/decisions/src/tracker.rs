//! [`CutTracker`]: decides which cut is complete.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

use crate::absent::{AbsenceTimers, PartitionSet};
use crate::held_up::{HeldUpPartitions, has_partition};
use crate::state::{AbsentTopics, Cut, CutTopic};

/// The most cuts that wait. The oldest ones stay, so that a standby that is always behind still completes some.
const PENDING_MAX: usize = 4;

/// The cuts that the mirrors have not reached yet.
///
/// A cut is complete once every mirror has all records below it, as they were at that instant. A gap in the copied
/// offsets breaks that:
///
/// 1. The cut ends a log at offset 10, where a key has the value from offset 7.
/// 2. The primary gets a new value at offset 12, and compaction removes offset 7.
/// 3. The mirror copies up to 10. A failover to the cut would leave the key without any value.
///
/// So a gap drops each cut that was taken before it was copied, and that ends beyond it.
#[derive(Debug, Default)]
pub struct CutTracker {
    pending: Vec<Cut>,
    /// The first gap in each partition since the newest cut was requested.
    recent_gaps: BTreeMap<TopicPartition, i64>,
    /// `None` while cuts need all partitions.
    timers: Option<AbsenceTimers>,
    held_up: HeldUpPartitions,
    /// Whether a cut was added since the copies were last searched for failures.
    is_search_due: bool,
    /// The topics with absent partitions that the primary does not report, or that can have no mirror.
    unavailable: BTreeSet<String>,
    /// The partitions that the waiting cuts go on without.
    absent: PartitionSet,
    /// The same for the cut that was completed last.
    pub(crate) completed_without: PartitionSet,
}

fn ends_beyond(cut: &Cut, (topic, partition): &TopicPartition, offset: i64) -> bool {
    let end = (cut.topics.get(&**topic)).and_then(|topic| topic.ends.get(usize::try_from(*partition).ok()?));
    // Without an instant there is nothing to return to, and a failover keeps all records.
    cut.is_consistent && end.is_some_and(|end| *end > offset)
}

impl CutTracker {
    /// A tracker whose cuts wait at most `wait_ms` for a copy that fails, and not at all for what the stored cut lacks.
    pub(crate) fn resuming(absent: &AbsentTopics, wait_ms: i64) -> CutTracker {
        let mut tracker = CutTracker::default();
        tracker.held_up.wait_ms = Some(wait_ms);
        tracker.leave_out(absent);
        tracker
    }

    /// Lets the next cuts go on without these partitions, until their mirrors have caught up.
    pub(crate) fn leave_out(&mut self, absent: &AbsentTopics) {
        for (name, topic) in absent {
            self.held_up.leave_out(name, topic.partitions.iter().copied());
        }
    }

    /// Whether cuts lack partitions of this topic for another reason than their copies.
    pub(crate) fn is_unavailable(&self, topic: &str) -> bool {
        self.unavailable.contains(topic)
    }

    /// Called before a cut is requested.
    pub fn begin(&mut self) {
        self.recent_gaps.clear();
    }

    /// Adds the cut that was requested last.
    pub fn add(&mut self, cut: Cut) {
        // Nothing is copied of a topic that was deleted since.
        let exists =
            |(name, topic): (&String, &CutTopic)| cut.topics.get(name).is_some_and(|new| new.id == topic.id);
        self.pending.retain(|older| older.topics.iter().all(exists));
        if !self.is_broken(&cut) {
            self.is_search_due = true;
            self.pending.truncate(PENDING_MAX - 1);
            self.pending.push(cut);
        }
        debug_assert!(self.pending.len() <= PENDING_MAX, "only a few cuts wait");
        debug_assert!(!self.has_cut_beyond_gap(), "no cut waits that a gap has broken");
    }

    /// Lets cuts go on without partitions that they cannot have. `unmirrored` are the topics for which the link has no mirror now.
    pub fn allow_absence(&mut self, unmirrored: impl Iterator<Item = String>, now_ms: i64) {
        self.timers
            .get_or_insert_default()
            .set_unmirrored(unmirrored, now_ms);
    }

    pub(crate) fn allows_absence(&self) -> bool {
        self.timers.is_some()
    }

    /// The topics with partitions that the waiting cuts go on without.
    pub fn absent_topics(&self) -> impl Iterator<Item = &String> {
        self.absent.keys()
    }

    /// Like [`CutTracker::add`], for a cut in which the primary has left partitions out. Returns whether it can do without them.
    pub(crate) fn add_without(&mut self, mut cut: Cut, unreported: &PartitionSet) -> bool {
        let absent = match &mut self.timers {
            Some(timers) => timers.decide_absent(&cut, unreported),
            None => unreported.is_empty().then(PartitionSet::new),
        };
        let Some(mut absent) = absent else {
            return false;
        };
        self.unavailable = absent.keys().cloned().collect();
        if let Some(timers) = &self.timers {
            // A topic without a mirror has a wait of its own.
            (self.held_up).decide_absent(&cut, |topic| timers.lacks_mirror(topic), &mut absent);
        }
        // A switch loses no record.
        cut.is_final &= absent.is_empty();
        if absent != self.absent {
            self.pending.clear();
            self.absent = absent;
        }
        self.add(cut);
        true
    }

    /// The oldest cut that waits. No earlier one will be completed.
    pub(crate) fn oldest(&self) -> Option<&Cut> {
        self.pending.first()
    }

    /// Whether a cut needs a partition beyond one of the recent gaps.
    fn is_broken(&self, cut: &Cut) -> bool {
        let mut gaps = self.recent_gaps.iter();
        gaps.any(|(key, offset)| !has_partition(&self.absent, key) && ends_beyond(cut, key, *offset))
    }

    fn has_cut_beyond_gap(&self) -> bool {
        self.pending.iter().any(|cut| self.is_broken(cut))
    }

    /// The newest cut that waits.
    pub fn newest(&self) -> Option<&Cut> {
        self.pending.last()
    }

    /// Called when a mirror may lack records that its source has had from `offset` on, before its end is reported.
    pub fn on_gap(&mut self, key: &TopicPartition, offset: i64) {
        self.held_up.on_failure(key);
        if !has_partition(&self.absent, key) {
            self.pending.retain(|cut| !ends_beyond(cut, key, offset));
        }
        let first = self.recent_gaps.entry(key.clone()).or_insert(offset);
        *first = offset.min(*first);
    }

    /// Takes the newest complete cut, and drops older ones. `copied` gets a partition and the id of its topic in the
    /// primary, and returns the end of its mirror if that is known to equal its source.
    pub fn take_complete(&mut self, copied: impl Fn(&TopicPartition, &str) -> Option<i64>) -> Option<Cut> {
        self.find_failures(&copied);
        self.held_up.readmit_caught_up(&copied);
        let is_complete = |cut: &Cut| {
            cut.topics.iter().all(|(name, topic)| {
                let absent = self.absent.get(name);
                let name = Str::from(&**name);
                (0..)
                    .zip(&topic.ends)
                    .enumerate()
                    .all(|(index, (partition, end))| {
                        absent.is_some_and(|absent| absent.contains(&index))
                            || copied(&(name.clone(), partition), &topic.id) >= Some(*end)
                    })
            })
        };
        let newest = self.pending.iter().rposition(is_complete)?;
        debug_assert!(
            !self.has_cut_beyond_gap(),
            "no cut is completed that a gap has broken"
        );
        self.completed_without.clone_from(&self.absent);
        let cut = self.pending.drain(..=newest).next_back()?;
        self.held_up.on_complete(&cut, &self.absent);
        // If no copy works, the stored cut is better than one without any partition.
        let has_any = (cut.topics.iter())
            .any(|(name, topic)| self.absent.get(name).map_or(0, BTreeSet::len) < topic.ends.len());
        (has_any || !self.held_up.has_left_out()).then_some(cut)
    }

    /// Notes the partitions whose mirrors are not known to equal their sources, once for each cut.
    fn find_failures(&mut self, copied: &impl Fn(&TopicPartition, &str) -> Option<i64>) {
        let is_due = std::mem::take(&mut self.is_search_due);
        for (name, topic) in self
            .pending
            .last()
            .filter(|_| is_due)
            .iter()
            .flat_map(|cut| &cut.topics)
        {
            let name = Str::from(&**name);
            for (partition, _) in (0..).zip(&topic.ends) {
                let key = (name.clone(), partition);
                if copied(&key, &topic.id).is_none() {
                    self.held_up.on_failure(&key);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: TopicPartition = (Str::from_static("t"), 0);

    fn add(tracker: &mut CutTracker, end: i64) {
        let topic = CutTopic {
            ends: vec![end],
            ..CutTopic::default()
        };
        tracker.add(Cut {
            is_consistent: true,
            topics: [("t".to_owned(), topic)].into(),
            ..Cut::default()
        });
    }

    fn complete(tracker: &mut CutTracker, copied: Option<i64>) -> Option<i64> {
        Some(tracker.take_complete(|_, _| copied)?.topics["t"].ends[0])
    }

    #[test]
    fn a_standby_that_is_always_behind_completes_its_oldest_cuts() {
        let mut tracker = CutTracker::default();
        (1..10).for_each(|number| add(&mut tracker, 10 * number));
        assert_eq!(complete(&mut tracker, None), None);
        assert_eq!(complete(&mut tracker, Some(25)), Some(20));
        assert_eq!(complete(&mut tracker, Some(25)), None);
        assert_eq!(complete(&mut tracker, Some(90)), Some(90));
    }

    #[test]
    fn a_cut_without_a_partition_is_completed_but_ends_no_switch() {
        let mut tracker = CutTracker::default();
        add(&mut tracker, 10);
        let whole = tracker.newest().unwrap().clone();
        let final_cut = |at_ms| Cut {
            at_ms,
            is_final: true,
            ..whole.clone()
        };
        let unreported = PartitionSet::from([("t".to_owned(), [0].into())]);
        tracker.allow_absence(std::iter::empty(), 0);
        assert!(!tracker.add_without(final_cut(0), &unreported));
        assert_eq!(complete(&mut tracker, None), None);
        assert!(tracker.add_without(final_cut(60_000), &unreported));
        assert!(!tracker.take_complete(|_, _| None).unwrap().is_final);
        assert_eq!(tracker.completed_without, unreported);
    }

    /// Cuts of the topic `t`, whose second partition is always copied.
    struct TwoPartitions {
        tracker: CutTracker,
        now_ms: i64,
    }

    impl TwoPartitions {
        fn lacking(absent: &AbsentTopics) -> TwoPartitions {
            let mut tracker = CutTracker::resuming(absent, 20_000);
            tracker.allow_absence(std::iter::empty(), 0);
            TwoPartitions { tracker, now_ms: 0 }
        }

        /// Takes a cut that ends at 100. Returns whether it has the first partition, if it is complete.
        fn next_cut(&mut self, copied: Option<i64>, has_gap: bool) -> Option<bool> {
            self.now_ms += 2_000;
            let topic = CutTopic {
                ends: vec![100; 2],
                ..CutTopic::default()
            };
            let cut = Cut {
                at_ms: self.now_ms,
                is_consistent: true,
                topics: [("t".to_owned(), topic)].into(),
                ..Cut::default()
            };
            self.tracker.begin();
            assert!(self.tracker.add_without(cut, &PartitionSet::new()));
            if has_gap {
                self.tracker.on_gap(&KEY, 0);
            }
            (self.tracker).take_complete(|key, _| if *key == KEY { copied } else { Some(100) })?;
            Some(self.tracker.completed_without.is_empty())
        }
    }

    #[test]
    fn cuts_go_on_without_a_copy_that_fails_until_it_has_caught_up() {
        for (copied, has_gap) in [(None, false), (None, true), (Some(100), true)] {
            let mut cuts = TwoPartitions::lacking(&AbsentTopics::new());
            for _ in 0..11 {
                assert_eq!(cuts.next_cut(copied, has_gap), None);
            }
            assert_eq!(cuts.next_cut(copied, has_gap), Some(false));
            let later = [50, 99, 100, 100].map(|end| cuts.next_cut(Some(end), false));
            assert_eq!(later, [false, false, false, true].map(Some));
            assert_eq!(
                cuts.next_cut(copied, has_gap),
                None,
                "a whole cut begins a new wait"
            );
        }
    }

    #[test]
    fn neither_a_backlog_nor_an_outage_leaves_a_partition_out() {
        let mut cuts = TwoPartitions::lacking(&AbsentTopics::new());
        assert!((0..50).all(|end| cuts.next_cut(Some(end), false).is_none()));
        for _ in 0..3 {
            assert_eq!(cuts.next_cut(None, true), None);
            cuts.now_ms += 3_600_000;
        }
        assert_eq!(cuts.next_cut(Some(100), false), Some(true));
    }

    #[test]
    fn a_new_process_does_not_wait_for_what_the_stored_cut_lacks_and_completes_no_empty_cut() {
        for (partitions, expected) in [(vec![0], Some(false)), (vec![0, 1], None)] {
            let mut absent = AbsentTopics::new();
            absent
                .entry("t".to_owned())
                .or_default()
                .partitions
                .extend(partitions);
            let mut cuts = TwoPartitions::lacking(&absent);
            assert_eq!(cuts.next_cut(Some(5), false), expected);
        }
    }

    #[test]
    fn cuts_with_a_deleted_topic_take_no_place() {
        let mut tracker = CutTracker::default();
        for _ in 0..PENDING_MAX {
            tracker.add(Cut {
                topics: [("deleted".to_owned(), CutTopic::default())].into(),
                ..Cut::default()
            });
        }
        add(&mut tracker, 10);
        add(&mut tracker, 20);
        assert_eq!(complete(&mut tracker, Some(15)), Some(10));
    }

    #[test]
    fn a_gap_drops_the_cuts_beyond_it_that_were_requested_before() {
        let mut tracker = CutTracker::default();
        add(&mut tracker, 7);
        add(&mut tracker, 10);
        tracker.begin();
        tracker.on_gap(&KEY, 7);
        add(&mut tracker, 11);
        assert_eq!(complete(&mut tracker, Some(20)), Some(7));
        tracker.begin();
        add(&mut tracker, 20);
        assert_eq!(complete(&mut tracker, Some(20)), Some(20));
    }
}
