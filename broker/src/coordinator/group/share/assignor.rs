//! The assignor `simple` for share groups, as a pure function. Kafka: `SimpleAssignor`.
//!
//! With more members than partitions, several members read the same one. The members' numbers of partitions differ by
//! one at most, and as few partitions as possible move.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_protocol::{CollectMap, Str, Uuid};

use super::super::consumer::{ConsumerGroup, TopicIdPartition};
use super::super::interface::TopicCatalog;
use super::states::InitializedTopics;

/// Kafka's name for this assignor.
pub(super) const SIMPLE: &str = "simple";

/// The target assignments that differ from the current ones, and those of new members.
pub(super) fn new_targets(
    group: &ConsumerGroup,
    topics: &InitializedTopics<'_>,
) -> Vec<(Str, BTreeSet<TopicIdPartition>)> {
    let members: Vec<_> = group.members.iter().collect();
    // Members share their subscriptions, and the names of each are looked up once.
    let mut subscribed: BTreeMap<_, BTreeSet<Uuid>> = BTreeMap::new();
    for (_, member) in &members {
        let subscription = &member.profile.subscription;
        let ids = subscription.names.iter().filter_map(|name| topics.id_of(name));
        subscribed
            .entry(Arc::as_ptr(subscription))
            .or_insert_with(|| ids.collect());
    }
    let topics_of = members
        .iter()
        .map(|(_, member)| &subscribed[&Arc::as_ptr(&member.profile.subscription)]);
    let topics_of: Vec<_> = topics_of.collect();
    let subscribed_ids: BTreeSet<&Uuid> = subscribed.values().flatten().collect();
    let partitions = topics
        .states
        .readable()
        .iter()
        .filter(|(id, _)| subscribed_ids.contains(id));
    let partitions = partitions
        .map(|(id, (_, partitions))| (*id, partitions))
        .collect_map();
    let current: Vec<_> = members.iter().map(|(_, member)| &*member.target).collect();
    let assignments = assign(&partitions, &topics_of, &current);
    let members = members.into_iter().zip(assignments);
    members
        .filter(|((_, member), target)| *member.target != *target || member.current.epoch == 0)
        .map(|((member_id, _), target)| (member_id.clone(), target))
        .collect()
}

/// The partitions of each member, from its subscribed topics and its current partitions.
fn assign(
    partitions: &BTreeMap<Uuid, &BTreeSet<i32>>,
    topics_of: &[&BTreeSet<Uuid>],
    current: &[&BTreeSet<TopicIdPartition>],
) -> Vec<BTreeSet<TopicIdPartition>> {
    let partitions_of = |topic: &Uuid| {
        let numbers = partitions
            .get(topic)
            .into_iter()
            .flat_map(|numbers| numbers.iter());
        let topic = *topic;
        numbers.map(move |number| (topic, *number))
    };
    let mut assignments = vec![BTreeSet::new(); topics_of.len()];
    if topics_of.windows(2).all(|pair| pair[0] == pair[1]) {
        let all: Vec<TopicIdPartition> = partitions.keys().flat_map(partitions_of).collect();
        let members: Vec<usize> = (0..topics_of.len()).collect();
        distribute(&all, &members, current, &mut assignments);
        return assignments;
    }
    for topic in partitions.keys() {
        let topic_partitions: Vec<TopicIdPartition> = partitions_of(topic).collect();
        let members = (0..topics_of.len()).filter(|member| topics_of[*member].contains(topic));
        distribute(
            &topic_partitions,
            &members.collect::<Vec<_>>(),
            current,
            &mut assignments,
        );
    }
    assignments
}

/// Assigns partitions among members that all subscribe to them.
fn distribute(
    partitions: &[TopicIdPartition],
    members: &[usize],
    current: &[&BTreeSet<TopicIdPartition>],
    assignments: &mut [BTreeSet<TopicIdPartition>],
) {
    let (Some(first), Some(last), false) = (partitions.first(), partitions.last(), members.is_empty()) else {
        return;
    };
    // The number of members that read each partition, and the resulting total of assigned partitions.
    let sharing = members.len().div_ceil(partitions.len());
    let total = sharing * partitions.len();
    let mut left: Vec<usize> = (0..members.len())
        .map(|at| ((at + 1) * total).div_ceil(members.len()) - (at * total).div_ceil(members.len()))
        .collect();
    let mut readers: BTreeMap<TopicIdPartition, usize> =
        partitions.iter().map(|partition| (*partition, 0)).collect();
    for (member, left) in members.iter().zip(&mut left) {
        for partition in current[*member].range(first..=last) {
            if let Some(count) = readers.get_mut(partition)
                && *count < sharing
                && *left > 0
            {
                *count += 1;
                *left -= 1;
                assignments[*member].insert(*partition);
            }
        }
    }
    // Partitions with the fewest readers come first, so that each gets one.
    let mut next = 0;
    for round in 0..sharing {
        for partition in partitions {
            if readers[partition] > round {
                continue;
            }
            let order = (0..members.len()).map(|step| (next + step) % members.len());
            let lacks_partition = |at: &usize| !assignments[members[*at]].contains(partition);
            let recipient = order.clone().find(|at| left[*at] > 0 && lacks_partition(at));
            let recipient = recipient.or_else(|| {
                order
                    .clone()
                    .find(lacks_partition)
                    .filter(|_| readers[partition] == 0)
            });
            if let Some(recipient) = recipient {
                assignments[members[recipient]].insert(*partition);
                left[recipient] = left[recipient].saturating_sub(1);
                readers.entry(*partition).and_modify(|count| *count += 1);
                next = recipient + 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;

    fn topic(number: u8) -> Uuid {
        Uuid([number; 16])
    }

    #[test]
    fn every_partition_has_a_reader_and_members_have_about_as_many_as_each_other() {
        let mut random = Random::new(11);
        for _ in 0..500 {
            let counts: Vec<i32> = (0..3).map(|_| random.next() as i32 & 7).collect();
            let numbers: Vec<BTreeSet<i32>> = counts.iter().map(|count| (0..*count).collect()).collect();
            let partitions: BTreeMap<Uuid, &BTreeSet<i32>> = numbers
                .iter()
                .zip(1..)
                .map(|(numbers, id)| (topic(id), numbers))
                .collect();
            let total: usize = numbers.iter().map(BTreeSet::len).sum();
            let mut assignments: Vec<BTreeSet<TopicIdPartition>> = Vec::new();
            // Members join and leave.
            for _ in 0..4 {
                let members = 1 + random.next() as usize % 12;
                assignments.resize(members, BTreeSet::new());
                let all = partitions.keys().copied().collect();
                let subscribed_ids = vec![&all; members];
                let current: Vec<_> = assignments.iter().collect();
                let next = assign(&partitions, &subscribed_ids, &current);
                let again = assign(&partitions, &subscribed_ids, &next.iter().collect::<Vec<_>>());
                assert_eq!(next, again, "nothing moves where nothing changes");
                assignments = next;
                let readers: BTreeSet<&TopicIdPartition> = assignments.iter().flatten().collect();
                assert_eq!(readers.len(), total, "{counts:?} {members}");
                let sizes = assignments.iter().map(BTreeSet::len);
                let (least, most) = (sizes.clone().min().unwrap(), sizes.max().unwrap());
                assert!(most - least <= 2, "{counts:?} {members} {assignments:?}");
            }
        }
    }

    #[test]
    fn members_get_what_they_want_and_nothing_else() {
        let (one, two) = ((0..2).collect(), (0..2).collect());
        let partitions = [(topic(1), &one), (topic(2), &two)].into();
        let subscribed_ids = [&[topic(1)].into(), &[topic(1), topic(2)].into()];
        let nothing = BTreeSet::new();
        let assignments = assign(&partitions, &subscribed_ids, &[&nothing, &nothing]);
        assert!(assignments[0].iter().all(|partition| partition.0 == topic(1)) && !assignments[0].is_empty());
        assert_eq!(
            assignments[1]
                .iter()
                .filter(|partition| partition.0 == topic(2))
                .count(),
            2
        );
    }
}
