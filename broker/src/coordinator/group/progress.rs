//! The progress of groups, for metrics. Which partitions a group has is decided as in `klamm_client`'s `GroupProgress`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use klamm_client::consumer::assignment::assigned_partitions;
use klamm_protocol::{Str, Uuid};

use super::interface::TopicCatalog;
use super::runtime::GroupCoordinator;
use super::state::{Group, GroupMembers};

/// A group, for metrics.
#[derive(Clone, Debug)]
pub(crate) struct GroupProgress {
    /// The partition of `__consumer_offsets` that stores it.
    pub partition: i32,
    pub id: Str,
    /// Kafka's name of its state.
    pub state: &'static str,
    /// `classic`, `consumer`, `share` or `streams`.
    pub kind: &'static str,
    pub members: usize,
    /// A number that rises with each rebalance.
    pub generation: i32,
    /// The topics with commits to which its present members do not subscribe.
    pub left_topics: Vec<Str>,
    /// Sorted by topic.
    pub offsets: Vec<PartitionOffset>,
    /// How much work it took to find them.
    weight: usize,
}

/// A partition of a group.
#[derive(Clone, Debug)]
pub(crate) struct PartitionOffset {
    pub topic: Str,
    /// The id of its topic; zero in records of old brokers, and without a commit.
    pub topic_id: Uuid,
    pub partition: i32,
    /// The committed offset, if there is one.
    pub offset: Option<i64>,
}

impl GroupCoordinator {
    /// Returns the groups after `after` (partition and group id), in order. Stops once they have `offsets_max` partitions
    /// in total. Leaves out dormant share groups.
    pub(crate) fn progress_after(
        &self,
        after: Option<&(i32, Str)>,
        offsets_max: usize,
        topics: &dyn TopicCatalog,
    ) -> Vec<GroupProgress> {
        let mut found = Vec::new();
        let mut weight = 0;
        for (partition, group_partition) in self.partitions.active_from(after.map_or(0, |after| after.0)) {
            let resume_after = after.filter(|after| after.0 == partition);
            let from = resume_after.map_or(Unbounded, |after| Excluded(&after.1));
            for group in group_partition
                .groups
                .range::<Str, _>((from, Unbounded))
                .map(|(_, group)| group)
                .filter(|group| group.share().is_none_or(|share| !share.is_dormant()))
            {
                if weight >= offsets_max {
                    return found;
                }
                let progress = group.progress(partition, topics);
                weight += progress.weight;
                found.push(progress);
            }
        }
        found
    }
}

impl Group {
    fn progress(&self, partition: i32, topics: &dyn TopicCatalog) -> GroupProgress {
        let committed = self.offsets.iter().flat_map(|(topic, partitions)| {
            partitions.iter().map(|(partition, committed)| PartitionOffset {
                topic: topic.clone(),
                topic_id: committed.topic_id,
                partition: *partition,
                offset: Some(committed.offset),
            })
        });
        let mut offsets: Vec<PartitionOffset> = committed.collect();
        let mut weight = 1 + self.member_count() + offsets.len();
        for (topic, partitions) in self.partitions_to_read(topics) {
            weight += 1 + partitions.len();
            let existing = 0..topics.partition_count(&topic);
            let committed = self.offsets.get(&topic);
            let lacks_commit = |partition: &i32| {
                existing.contains(partition)
                    && committed.is_none_or(|committed| !committed.contains_key(partition))
            };
            offsets.extend(
                partitions
                    .into_iter()
                    .filter(lacks_commit)
                    .map(|partition| PartitionOffset {
                        topic: topic.clone(),
                        topic_id: Uuid::ZERO,
                        partition,
                        offset: None,
                    }),
            );
        }
        offsets.sort_by(|left, right| left.topic.cmp(&right.topic));
        GroupProgress {
            partition,
            id: self.id.clone(),
            state: self.state_name(),
            kind: self.kind_name(),
            members: self.member_count(),
            generation: self.generation(),
            left_topics: self.left_topics(),
            offsets,
            weight,
        }
    }

    fn generation(&self) -> i32 {
        match &self.members {
            GroupMembers::Classic(group) => group.generation,
            GroupMembers::Consumer(group) => group.epochs.group,
            GroupMembers::Streams(group) => group.epochs.group,
            GroupMembers::Share(_) => 0,
        }
    }

    /// Only a stable group of consumers is sure of its subscriptions.
    fn left_topics(&self) -> Vec<Str> {
        let has_consumers = self.classic().is_none_or(|group| group.has_consumers());
        if !has_consumers || self.member_count() == 0 || self.state_name() != "Stable" {
            return Vec::new();
        }
        let left = self.offsets.keys().filter(|topic| !self.is_subscribed_to(topic));
        left.cloned().collect()
    }

    /// The partitions of its members, by topic. A group that is empty or rebalancing has no valid assignment, and its
    /// next one will have all partitions of its topics.
    fn partitions_to_read(&self, topics: &dyn TopicCatalog) -> BTreeMap<Str, BTreeSet<i32>> {
        let mut assigned: BTreeMap<Str, BTreeSet<i32>> = BTreeMap::new();
        match &self.members {
            GroupMembers::Classic(group) if group.has_consumers() => {
                for member in group.members.values() {
                    for (topic, partitions) in
                        assigned_partitions(member.assignment.clone()).unwrap_or_default()
                    {
                        assigned.entry(topic).or_default().extend(partitions);
                    }
                }
            }
            GroupMembers::Consumer(group) => {
                for (topic_id, partition) in group.assigned_partitions() {
                    if let Some(topic) = topics.name_of(*topic_id) {
                        assigned.entry(topic).or_default().insert(*partition);
                    }
                }
            }
            GroupMembers::Streams(group) => {
                assigned.extend(group.input_topics().map(|topic| (topic.clone(), BTreeSet::new())));
            }
            // Clients without a subscription choose their own partitions, and share coordinators have the offsets of
            // share groups.
            GroupMembers::Classic(_) | GroupMembers::Share(_) => return assigned,
        }
        if self.state_name() != "Stable" {
            assigned.extend(self.offsets.keys().map(|topic| (topic.clone(), BTreeSet::new())));
        } else if self.streams().is_none() {
            return assigned;
        }
        // The tasks of a streams group always have all partitions of its topics.
        for (topic, partitions) in &mut assigned {
            *partitions = (0..topics.partition_count(topic)).collect();
        }
        assigned
    }
}
