//! The assignor `cooperative-sticky` (KIP-429), for a leader whose other members keep their partitions during a rebalance.
//!
//! This client gives up all partitions before it joins, so it reports none as its own.

use std::collections::BTreeMap;

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::stored::consumer_protocol::ConsumerProtocolSubscription;

use super::assignment::{Partitions, Subscriber, decode};
use crate::group::JoinedMember;

pub(crate) const NAME: &str = "cooperative-sticky";

/// The index of the member that still reads each partition. Of two claims, that of the later generation counts.
pub(crate) fn owners(members: &[JoinedMember]) -> BTreeMap<TopicPartition, usize> {
    let mut subscriptions: Vec<(usize, ConsumerProtocolSubscription)> = members
        .iter()
        .enumerate()
        .filter_map(|(index, member)| Some((index, decode(member.introduction.clone())?)))
        .collect();
    subscriptions.sort_by_key(|(_, subscription)| subscription.generation_id);
    let mut owners = BTreeMap::new();
    for (index, subscription) in subscriptions {
        for owned in subscription.owned_partitions {
            for partition in owned.partitions {
                owners.insert((owned.topic.clone(), partition), index);
            }
        }
    }
    owners
}

/// Balances the partitions and moves few of them. One that changes its owner goes to no member yet: the owner gives it up
/// and joins again, and that rebalance assigns it.
pub(crate) fn assign(
    members: &[Subscriber],
    counts: &BTreeMap<Str, i32>,
    owners: &BTreeMap<TopicPartition, usize>,
) -> BTreeMap<Str, Partitions> {
    let mut loads = vec![0_usize; members.len()];
    let subscribers = |topic: &Str| {
        Vec::from_iter((0..members.len()).filter(|index| members[*index].topics.contains(topic)))
    };
    let subscribers: BTreeMap<&Str, Vec<usize>> =
        counts.keys().map(|topic| (topic, subscribers(topic))).collect();
    let mut targets: Vec<(TopicPartition, Option<usize>)> = Vec::new();
    for (topic, &count) in counts {
        for partition in 0..count {
            let topic_partition = (topic.clone(), partition);
            let owner = owners.get(&topic_partition).copied();
            let owner = owner.filter(|owner| subscribers[topic].contains(owner));
            if let Some(owner) = owner {
                loads[owner] += 1;
            }
            targets.push((topic_partition, owner));
        }
    }
    // Free partitions come first, as moving them interrupts no member.
    targets.sort_by_key(|(_, owner)| owner.is_some());
    // Each move lowers the sum of the squared loads, so this ends.
    let mut has_moved = true;
    while std::mem::take(&mut has_moved) {
        for ((topic, _), target) in &mut targets {
            let least = subscribers[&*topic]
                .iter()
                .copied()
                .min_by_key(|index| loads[*index]);
            if let Some(least) = least.filter(|least| target.is_none_or(|now| loads[now] > loads[*least] + 1))
            {
                if let Some(before) = target.replace(least) {
                    loads[before] -= 1;
                }
                loads[least] += 1;
                has_moved = true;
            }
        }
    }
    targets.sort();
    let mut assigned = vec![Partitions::new(); members.len()];
    for (topic_partition, target) in targets {
        let owner = owners.get(&topic_partition);
        if let Some(target) = target.filter(|target| owner.is_none_or(|owner| owner == target)) {
            assigned[target]
                .entry(topic_partition.0)
                .or_default()
                .push(topic_partition.1);
        }
    }
    members
        .iter()
        .map(|member| member.member.clone())
        .zip(assigned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_reaches_its_next_member_only_after_its_owner_has_given_it_up() {
        let members = ["a", "b"].map(|member| Subscriber {
            member: member.into(),
            instance: None,
            topics: vec!["t".into()],
        });
        let shares = |owned: &[i32]| {
            let owners = owned
                .iter()
                .map(|partition| ((Str::from("t"), *partition), 0))
                .collect();
            let assigned = assign(&members, &[("t".into(), 4)].into(), &owners).into_values();
            Vec::from_iter(assigned.map(|topics| Vec::from_iter(topics.into_values().flatten())))
        };
        assert_eq!(shares(&[]), [vec![0, 2], vec![1, 3]]);
        assert_eq!(shares(&[0, 1, 2, 3]), [vec![2, 3], vec![]]);
        assert_eq!(shares(&[2, 3]), [vec![2, 3], vec![0, 1]]);
    }
}
