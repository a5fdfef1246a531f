//! Finds the partitions whose copies hold up the cuts, and decides when cuts go on without them.
//!
//! The cause does not matter here: a mirror cannot be written, differs from its source, or has gaps from compaction again and
//! again. A partition that is left out returns only once its mirror has caught up, so that no cut waits for its backlog.

use std::collections::BTreeMap;

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

use crate::absent::PartitionSet;
use crate::state::Cut;

/// A partition has to fail between this many cuts. Time alone would also count an outage of the primary, in which all fail.
const FAILED_CUTS_MIN: u32 = 5;

/// The partitions that have failed since the last complete cut that had them.
#[derive(Debug, Default)]
pub(crate) struct HeldUpPartitions {
    /// How long cuts wait for such a partition; `None` for ever.
    pub wait_ms: Option<i64>,
    partitions: BTreeMap<TopicPartition, HeldUpPartition>,
}

#[derive(Debug, Default)]
struct HeldUpPartition {
    /// The time of the first cut after a failure, and the number of such cuts.
    since_ms: Option<i64>,
    failed_cuts: u32,
    /// Whether it has failed since the last cut was taken.
    has_failed: bool,
    is_left_out: bool,
    /// It returns once its mirror has come this far without another failure.
    goal: Option<MirrorGoal>,
}

#[derive(Debug)]
struct MirrorGoal {
    source_id: String,
    end: i64,
}

impl MirrorGoal {
    fn in_cut(cut: &Cut, (name, partition): &TopicPartition) -> Option<MirrorGoal> {
        let topic = cut.topics.get(&**name)?;
        Some(MirrorGoal {
            end: *topic.ends.get(usize::try_from(*partition).ok()?)?,
            source_id: topic.id.clone(),
        })
    }
}

/// Whether a set has a partition.
pub(crate) fn has_partition(set: &PartitionSet, (name, partition): &TopicPartition) -> bool {
    let both = set.get(&**name).zip(usize::try_from(*partition).ok());
    both.is_some_and(|(indexes, index)| indexes.contains(&index))
}

impl HeldUpPartitions {
    /// Called when a mirror has a gap, or is not known to equal its source.
    pub(crate) fn on_failure(&mut self, key: &TopicPartition) {
        if self.wait_ms.is_some() {
            let held = self.partitions.entry(key.clone()).or_default();
            held.has_failed = true;
            held.goal = None;
        }
    }

    /// Leaves partitions out without a wait, as the stored cut lacks them already.
    pub(crate) fn leave_out(&mut self, name: &str, indexes: impl Iterator<Item = usize>) {
        for partition in indexes.filter_map(|index| i32::try_from(index).ok()) {
            let held = self.partitions.entry((Str::from(name), partition)).or_default();
            held.is_left_out = true;
            held.goal = None;
        }
    }

    pub(crate) fn has_left_out(&self) -> bool {
        self.partitions.values().any(|held| held.is_left_out)
    }

    /// Adds the partitions that a new cut goes on without to `absent`. No wait ends for a topic that `is_awaited`.
    pub(crate) fn decide_absent(
        &mut self,
        cut: &Cut,
        is_awaited: impl Fn(&str) -> bool,
        absent: &mut PartitionSet,
    ) {
        let wait_ms = self.wait_ms.unwrap_or(i64::MAX);
        self.partitions.retain(|key, held| {
            let Some(goal) = MirrorGoal::in_cut(cut, key) else {
                return false;
            };
            if std::mem::take(&mut held.has_failed) {
                let since_ms = held.since_ms.map_or(cut.at_ms, |ms| ms.min(cut.at_ms));
                held.since_ms = Some(since_ms);
                held.failed_cuts = held.failed_cuts.saturating_add(1);
                let is_overdue = held.failed_cuts >= FAILED_CUTS_MIN && cut.at_ms - since_ms >= wait_ms;
                held.is_left_out |= is_overdue && !is_awaited(&key.0);
            }
            if held.is_left_out {
                held.goal.get_or_insert(goal);
                (absent.entry(key.0.to_string()).or_default()).extend(usize::try_from(key.1).ok());
            }
            true
        });
    }

    /// Lets the partitions that have caught up return. They keep their timers, so one that fails again gets no second wait.
    pub(crate) fn readmit_caught_up(&mut self, copied: &impl Fn(&TopicPartition, &str) -> Option<i64>) {
        for (key, held) in &mut self.partitions {
            if (held.goal.as_ref()).is_some_and(|goal| copied(key, &goal.source_id) >= Some(goal.end)) {
                held.is_left_out = false;
                held.goal = None;
            }
        }
    }

    /// Called when a cut is complete, apart from the `absent` partitions.
    pub(crate) fn on_complete(&mut self, cut: &Cut, absent: &PartitionSet) {
        self.partitions.retain(|key, held| {
            if held.is_left_out {
                held.goal = MirrorGoal::in_cut(cut, key);
            }
            has_partition(absent, key)
        });
    }
}
