//! The partitions that a cut goes on without: those that the primary cannot report, and those that can have no mirror.
//! `held_up` adds those whose copies fail.
//!
//! Such a cut is one instant for all other partitions. A failover opens the mirrors of the absent ones as they are, so a transaction
//! with records there may be torn. Therefore a cut leaves a partition out only after a wait that is longer than an election.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::state::{AbsentTopic, AbsentTopics, Cut, GroupOffsets};

/// How long cuts wait for a partition of the primary, and for a mirror that the link cannot create.
const LEADER_WAIT_MS: i64 = 10_000;
const MIRROR_WAIT_MS: i64 = 30_000;

/// The offsets of a topic's partitions have to fit into the value of a setting.
pub(crate) const PARTITIONS_MAX: usize = 1_600;

/// The indexes of partitions, by topic.
pub(crate) type PartitionSet = BTreeMap<String, BTreeSet<usize>>;

/// Decides when cuts stop waiting for a partition.
#[derive(Debug, Default)]
pub(crate) struct AbsenceTimers {
    /// Since when the primary has not reported each of these partitions.
    unreported_ms: BTreeMap<(String, usize), i64>,
    /// Since when each of these topics has had no mirror.
    unmirrored_ms: BTreeMap<String, i64>,
}

/// Keeps the timers of these keys, starts those that are new, and drops all others.
fn update_timers<K: Ord>(timers: &mut BTreeMap<K, i64>, keys: impl Iterator<Item = K>, now_ms: i64) {
    let before = std::mem::take(timers);
    for key in keys {
        let since_ms = before.get(&key).map_or(now_ms, |since_ms| now_ms.min(*since_ms));
        timers.insert(key, since_ms);
    }
}

impl AbsenceTimers {
    pub(crate) fn set_unmirrored(&mut self, topics: impl Iterator<Item = String>, now_ms: i64) {
        update_timers(&mut self.unmirrored_ms, topics, now_ms);
    }

    pub(crate) fn lacks_mirror(&self, topic: &str) -> bool {
        self.unmirrored_ms.contains_key(topic)
    }

    /// The partitions that a cut goes on without; `None` if it is too early to do without one of the `unreported` ones.
    pub(crate) fn decide_absent(&mut self, cut: &Cut, unreported: &PartitionSet) -> Option<PartitionSet> {
        let keys = (unreported.iter())
            .flat_map(|(name, indexes)| indexes.iter().map(|index| (name.clone(), *index)));
        update_timers(&mut self.unreported_ms, keys, cut.at_ms);
        if (self.unreported_ms.values()).any(|since_ms| cut.at_ms - since_ms < LEADER_WAIT_MS) {
            return None;
        }
        let mut absent = unreported.clone();
        for (name, topic) in &cut.topics {
            let lacks_mirror =
                (self.unmirrored_ms.get(name)).is_some_and(|since_ms| cut.at_ms - since_ms >= MIRROR_WAIT_MS);
            if lacks_mirror || topic.ends.len() > PARTITIONS_MAX {
                absent.insert(name.clone(), (0..topic.ends.len()).collect());
            }
        }
        Some(absent)
    }
}

/// Gives the `absent` partitions of a complete cut their offsets in the `stored` one, so that their mirrors keep those records.
/// Returns the note that replaces `noted`.
pub(crate) fn carry_over(
    cut: &mut Cut,
    absent: PartitionSet,
    stored: &Cut,
    noted: &AbsentTopics,
) -> AbsentTopics {
    let mut note = AbsentTopics::new();
    for (name, partitions) in absent {
        let Some(topic) = cut.topics.get_mut(&name) else {
            continue;
        };
        let before = stored.topics.get(&name);
        let same_topic = before.filter(|before| before.id == topic.id);
        if same_topic.is_none() && partitions.len() == topic.ends.len() {
            // The mirror, if there is one, may be that of a deleted topic with the same name.
            cut.topics.remove(&name);
            cut.topics
                .extend(before.map(|before| (name.clone(), before.clone())));
            carry_offsets(&mut cut.groups, &stored.groups, &name);
            carry_offsets(&mut cut.share_groups, &stored.share_groups, &name);
        } else {
            let old = same_topic.cloned().unwrap_or_default();
            for &index in &partitions {
                topic.starts[index] = old.starts.get(index).copied().unwrap_or(0);
                topic.stable[index] = old.stable.get(index).copied().unwrap_or(0);
                topic.ends[index] = old.ends.get(index).copied().unwrap_or(0);
            }
        }
        let last_cut_ms = (noted.get(&name)).map_or(before.map(|_| stored.at_ms), |noted| noted.last_cut_ms);
        let is_copied_again = (noted.get(&name))
            .is_some_and(|noted| noted.is_copied_again && !noted.partitions.is_disjoint(&partitions));
        note.insert(
            name,
            AbsentTopic {
                partitions,
                last_cut_ms,
                is_catching_up: false,
                is_copied_again,
            },
        );
    }
    note
}

/// Replaces the offsets of groups in one topic with the `stored` ones.
fn carry_offsets(
    groups: &mut BTreeMap<String, Arc<GroupOffsets>>,
    stored: &BTreeMap<String, Arc<GroupOffsets>>,
    topic: &str,
) {
    for offsets in groups.values_mut().filter(|offsets| offsets.contains_key(topic)) {
        Arc::make_mut(offsets).remove(topic);
    }
    for (group, offsets) in groups {
        if let Some(of_topic) = stored.get(group).and_then(|stored| stored.get(topic)) {
            Arc::make_mut(offsets).insert(topic.to_owned(), of_topic.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::drill_refusal;
    use crate::promote::FailoverPlan;
    use crate::replaced::{ReplacedMirrors, forget_records};
    use crate::state::{CutTopic, LinkState};

    /// A cut with the topic `t`, whose group has read all of the first partition.
    fn cut_at(at_ms: i64, id: &str, ends: &[i64]) -> Cut {
        let topic = CutTopic {
            id: id.to_owned(),
            starts: vec![0; ends.len()],
            stable: ends.to_vec(),
            ends: ends.to_vec(),
        };
        let offsets = GroupOffsets::from([("t".to_owned(), [(0, (ends[0], String::new()))].into())]);
        Cut {
            at_ms,
            topics: [("t".to_owned(), topic)].into(),
            groups: [("g".to_owned(), Arc::new(offsets))].into(),
            ..Cut::default()
        }
    }

    fn set_of(indexes: &[usize]) -> PartitionSet {
        [("t".to_owned(), indexes.iter().copied().collect())].into()
    }

    #[test]
    fn cuts_wait_for_each_partition_and_again_after_it_has_returned() {
        let mut timers = AbsenceTimers::default();
        let mut goes_on = |at_ms, indexes: &[usize]| {
            (timers.decide_absent(&cut_at(at_ms, "a", &[0, 0]), &set_of(indexes))).is_some()
        };
        assert!(!goes_on(0, &[0]));
        assert!(goes_on(10_000, &[0]));
        assert!(!goes_on(12_000, &[0, 1]));
        assert!(goes_on(22_000, &[1]));
        assert!(!goes_on(24_000, &[0, 1]));
    }

    #[test]
    fn a_topic_without_a_mirror_or_with_too_many_partitions_is_absent_as_a_whole() {
        let mut timers = AbsenceTimers::default();
        let none = PartitionSet::new();
        let oversized = cut_at(0, "a", &[0; PARTITIONS_MAX + 1]);
        assert_eq!(
            timers.decide_absent(&oversized, &none).unwrap()["t"].len(),
            PARTITIONS_MAX + 1
        );
        timers.set_unmirrored(["t".to_owned()].into_iter(), 0);
        let absent =
            [29_000, 30_000].map(|at_ms| timers.decide_absent(&cut_at(at_ms, "a", &[0, 0]), &none).unwrap());
        assert_eq!(absent, [none, set_of(&[0, 1])]);
    }

    #[test]
    fn an_absent_partition_keeps_the_offsets_and_the_time_of_its_last_cut() {
        let mut second = cut_at(2, "a", &[20, 0]);
        let noted = carry_over(
            &mut second,
            set_of(&[1]),
            &cut_at(1, "a", &[10, 11]),
            &AbsentTopics::new(),
        );
        let mut third = cut_at(3, "a", &[30, 0]);
        let noted = carry_over(&mut third, set_of(&[1]), &second, &noted);
        assert_eq!(third, cut_at(3, "a", &[30, 11]));
        assert_eq!(noted["t"].last_cut_ms, Some(1));
    }

    #[test]
    fn no_drill_begins_until_every_partition_of_a_topic_that_is_copied_again_is_in_a_cut() {
        let mut state = LinkState {
            cut: Some(Arc::new(cut_at(1, "a", &[10, 11]))),
            ..LinkState::default()
        };
        let mut plan = FailoverPlan::default();
        let mirrors = ReplacedMirrors::from([("t".into(), Default::default())]);
        forget_records(&mut state, &mirrors);
        plan.absent = state.notes.absent;
        assert!(
            drill_refusal(&plan)
                .unwrap()
                .contains("topic t is being copied again")
        );
        let stored = state.cut.unwrap();
        // In the last cut, the new mirror has caught up, and another partition is absent for a reason of its own.
        let is_refused = [&[0, 1][..], &[1], &[0]].map(|absent| {
            plan.absent = carry_over(
                &mut cut_at(2, "a", &[20, 21]),
                set_of(absent),
                &stored,
                &plan.absent,
            );
            drill_refusal(&plan).is_some()
        });
        assert_eq!(is_refused, [true, true, false]);
    }

    #[test]
    fn the_mirror_of_a_deleted_topic_gets_no_offsets_of_its_successor() {
        let mut cut = cut_at(2, "new", &[90]);
        carry_over(
            &mut cut,
            set_of(&[0]),
            &cut_at(1, "old", &[10]),
            &AbsentTopics::new(),
        );
        assert_eq!(cut, cut_at(2, "old", &[10]));
    }
}
