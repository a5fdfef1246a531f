//! [`CutTracker`]: decides which cut is complete.

use std::collections::BTreeMap;

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

use crate::absent::{AbsenceTimers, PartitionSet};
use crate::state::{Cut, CutTopic};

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
        if !(self.recent_gaps.iter()).any(|(key, offset)| ends_beyond(&cut, key, *offset)) {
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
        let Some(absent) = absent else {
            return false;
        };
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

    fn has_cut_beyond_gap(&self) -> bool {
        let mut gaps = self.recent_gaps.iter();
        gaps.any(|(key, offset)| self.pending.iter().any(|cut| ends_beyond(cut, key, *offset)))
    }

    /// The newest cut that waits.
    pub fn newest(&self) -> Option<&Cut> {
        self.pending.last()
    }

    /// Called when a mirror may lack records that its source has had from `offset` on, before its end is reported.
    pub fn on_gap(&mut self, key: &TopicPartition, offset: i64) {
        self.pending.retain(|cut| !ends_beyond(cut, key, offset));
        let first = self.recent_gaps.entry(key.clone()).or_insert(offset);
        *first = offset.min(*first);
    }

    /// Takes the newest complete cut, and drops older ones. `copied` gets a partition and the id of its topic in the
    /// primary, and returns the end of its mirror if that is known to equal its source.
    pub fn take_complete(&mut self, copied: impl Fn(&TopicPartition, &str) -> Option<i64>) -> Option<Cut> {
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
        self.pending.drain(..=newest).next_back()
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
