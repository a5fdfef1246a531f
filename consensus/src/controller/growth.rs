//! Adds the replicas that topics lack once the cluster has brokers for them. A topic is created when the first client needs it, perhaps
//! on a single node, or before most brokers have registered.
//!
//! The additions are ordinary reassignments, so the brokers throttle them.

use std::collections::BTreeMap;

use klamm_protocol::CollectMap;
use klamm_protocol::ids::BrokerId;
use klamm_storage::LogKey;

use super::DecisionBuilder;
use super::placement::{UsableBroker, usable_brokers};
use crate::growth::GROWING_PARTITIONS_MAX;
use crate::image::SAFE_REPLICAS;
use crate::image::{MetadataImage, PartitionState, Topic};
use crate::partition_index::target_replicas;
use crate::replica_counts::ReplicaCounts;

impl DecisionBuilder<'_> {
    pub(super) fn grow(&mut self) {
        let image = self.image.clone();
        for (name, wanted) in self.rules.internal_topics() {
            if let Some(topic) = image.topic_by_name(name) {
                self.grow_internal_topic(&image, topic, usize::try_from(wanted).unwrap_or(0));
            }
        }
        self.grow_following_topics(&image);
    }

    /// The coordinators' topics are small, so every broker has room for them.
    fn grow_internal_topic(&mut self, image: &MetadataImage, topic: &Topic, wanted: usize) {
        if topic
            .partitions
            .iter()
            .all(|partition| partition.replicas.len() >= wanted)
        {
            return;
        }
        let brokers = usable_brokers(image);
        let mut in_topic = ReplicaCounts::of(topic.partitions.iter().map(target_replicas));
        // Leaders and successors are chosen anew, so only the partitions so far count for them.
        let mut ordered = ReplicaCounts::default();
        for (index, partition) in (0..).zip(&topic.partitions) {
            let Some(replicas) = with_more_replicas(partition, wanted, &brokers, &in_topic, |_| true) else {
                ordered.update(None, Some(target_replicas(partition)));
                continue;
            };
            let target = in_even_order(replicas, &ordered);
            in_topic.update(Some(&partition.replicas[..]), Some(&target[..]));
            ordered.update(None, Some(&target[..]));
            self.add_replicas(topic, index, &target);
        }
    }

    /// Grows the partitions whose sizes their leaders have reported, onto the brokers that have reported room for them.
    fn grow_following_topics(&mut self, image: &MetadataImage) {
        let reports = &self.sessions.growth_reports;
        let sizes = reports
            .values()
            .flat_map(|report| report.partitions.iter().take(GROWING_PARTITIONS_MAX));
        let sizes: BTreeMap<LogKey, u64> = sizes
            .filter(|(key, _)| image.following.contains(&key.topic_id))
            .copied()
            .collect_map();
        let mut room: BTreeMap<BrokerId, u64> = reports
            .iter()
            .map(|(id, report)| (*id, report.room_bytes))
            .collect_map();
        for (key, bytes) in &sizes {
            take_room(
                &mut room,
                image.partition(*key).map_or(&[], PartitionState::adding),
                *bytes,
            );
        }
        let chosen = self.chosen_replication_factor();
        let wanted = chosen.map_or(SAFE_REPLICAS, |factor| {
            SAFE_REPLICAS.min(factor.unsigned_abs().into())
        });
        let brokers = usable_brokers(image);
        let mut counts = image.index.replica_counts.clone();
        for (key, bytes) in sizes {
            let Some((topic, partition)) = image.topic(key.topic_id).zip(image.partition(key)) else {
                continue;
            };
            let fits = |broker: &UsableBroker<'_>| {
                !broker.is_full && room.get(&broker.id).is_some_and(|room| *room > bytes)
            };
            let Some(replicas) = with_more_replicas(partition, wanted, &brokers, &counts, fits) else {
                continue;
            };
            let added = replicas.iter().filter(|id| !partition.replicas.contains(id));
            take_room(&mut room, &Vec::from_iter(added.copied()), bytes);
            counts.update(Some(&partition.replicas[..]), None);
            let target = in_even_order(replicas, &counts);
            counts.update(None, Some(&target[..]));
            self.add_replicas(topic, key.partition, &target);
        }
    }

    fn add_replicas(&mut self, topic: &Topic, index: i32, target: &[BrokerId]) {
        if let Err(refusal) = self.begin_reassignment(true, &topic.name, index, target) {
            tracing::warn!(
                topic = &*topic.name,
                index,
                ?refusal,
                "a topic gets no more replicas"
            );
        }
    }
}

fn take_room(room: &mut BTreeMap<BrokerId, u64>, brokers: &[BrokerId], bytes: u64) {
    for id in brokers {
        room.entry(*id)
            .and_modify(|left| *left = left.saturating_sub(bytes));
    }
}

/// The partition's replicas, and further active brokers up to `wanted`: preferably in another rack, then those with the fewest replicas.
/// `None` if it can get none now.
fn with_more_replicas(
    partition: &PartitionState,
    wanted: usize,
    brokers: &[UsableBroker<'_>],
    counts: &ReplicaCounts,
    fits: impl Fn(&UsableBroker<'_>) -> bool,
) -> Option<Vec<BrokerId>> {
    let mut chosen = Vec::from_iter(
        brokers
            .iter()
            .filter(|broker| partition.replicas.contains(&broker.id)),
    );
    let before = chosen.len();
    while chosen.len() < wanted {
        let free = brokers.iter().filter(|broker| {
            !broker.fenced
                && !broker.leaves
                && fits(broker)
                && chosen.iter().all(|other| other.id != broker.id)
        });
        let next = free.min_by_key(|broker| {
            let in_rack = chosen.iter().filter(|other| other.rack == broker.rack).count();
            let replicas = counts.on(broker.id).map_or(0, |counts| counts.replicas);
            (in_rack, broker.is_full, replicas)
        });
        let Some(next) = next else { break };
        chosen.push(next);
    }
    let grows = before > 0 && chosen.len() > before && !partition.is_reassigning();
    grows.then(|| chosen.iter().map(|broker| broker.id).collect())
}

/// Puts the broker with the fewest leaders first, and the one that succeeds it least often second.
fn in_even_order(mut replicas: Vec<BrokerId>, counts: &ReplicaCounts) -> Vec<BrokerId> {
    replicas.sort_by_key(|id| counts.on(*id).map_or(0, |counts| counts.leaders));
    if let Some(leader) = counts.on(replicas[0]) {
        replicas[1..].sort_by_key(|id| leader.successors.get(id).copied());
    }
    replicas
}
