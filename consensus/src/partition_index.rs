//! The image's index from each broker to its partitions, and its counts of them. `replay` keeps it up to date, so that
//! no decision has to walk all partitions to find those of one broker.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Bound;
use std::sync::Arc;

use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_storage::LogKey;

use crate::image::{MetadataImage, NO_LEADER, PartitionState};
use crate::key_set::KeySet;
use crate::replica_counts::ReplicaCounts;

/// In how many partitions a broker has each role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BrokerLoad {
    /// It has a replica.
    pub replicas: usize,
    /// It leads.
    pub leaders: usize,
    /// It is the preferred leader.
    pub preferred: usize,
    /// It is in the ISR.
    pub in_sync: usize,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PartitionIndex {
    /// Only brokers that some partition names, registered or not.
    brokers: Arc<BTreeMap<BrokerId, BrokerPartitions>>,
    leaderless: usize,
    displaced: usize,
    pub(crate) replica_counts: ReplicaCounts,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct BrokerPartitions {
    load: BrokerLoad,
    replicas: KeySet,
}

/// A role that brokers have in a partition, and its field in [`BrokerLoad`].
struct Role {
    holders: fn(&PartitionState) -> &[BrokerId],
    count: fn(&mut BrokerLoad) -> &mut usize,
    /// Whether the index lists the partitions too.
    is_listed: bool,
}

const ROLES: [Role; 4] = [
    Role {
        holders: |partition| &partition.replicas,
        count: |load| &mut load.replicas,
        is_listed: true,
    },
    Role {
        holders: |partition| match partition.leader == NO_LEADER {
            true => &[],
            false => std::slice::from_ref(&partition.leader),
        },
        count: |load| &mut load.leaders,
        is_listed: false,
    },
    Role {
        holders: |partition| partition.replicas.get(..1).unwrap_or_default(),
        count: |load| &mut load.preferred,
        is_listed: false,
    },
    Role {
        holders: |partition| &partition.isr,
        count: |load| &mut load.in_sync,
        is_listed: false,
    },
];

impl PartitionIndex {
    /// Notes that a partition has changed. `None` stands for one that does not exist.
    pub(crate) fn update(
        &mut self,
        key: LogKey,
        before: Option<&PartitionState>,
        after: Option<&PartitionState>,
    ) {
        (self.replica_counts).update(before.map(target_replicas), after.map(target_replicas));
        let brokers = Arc::make_mut(&mut self.brokers);
        for role in &ROLES {
            let old = before.map_or(&[][..], role.holders);
            let new = after.map_or(&[][..], role.holders);
            if old == new {
                continue;
            }
            for id in missing_from(new, old) {
                let broker = brokers.entry(id).or_default();
                *(role.count)(&mut broker.load) += 1;
                if role.is_listed {
                    broker.replicas.insert(key);
                }
            }
            for id in missing_from(old, new) {
                let broker = brokers.get_mut(&id).expect("its role was counted");
                *(role.count)(&mut broker.load) -= 1;
                if role.is_listed {
                    broker.replicas.remove(key);
                }
                if broker.load == BrokerLoad::default() {
                    brokers.remove(&id);
                }
            }
        }
        let is_leaderless = |partition: &PartitionState| partition.leader == NO_LEADER;
        self.leaderless += usize::from(after.is_some_and(is_leaderless));
        self.leaderless -= usize::from(before.is_some_and(is_leaderless));
        self.displaced += usize::from(after.is_some_and(is_displaced));
        self.displaced -= usize::from(before.is_some_and(is_displaced));
    }

    /// Notes that all partitions of a topic are replaced.
    pub(crate) fn update_topic(
        &mut self,
        topic_id: TopicId,
        before: &[PartitionState],
        after: &[PartitionState],
    ) {
        for (partition, at) in (0..).zip(0..before.len().max(after.len())) {
            self.update(LogKey { topic_id, partition }, before.get(at), after.get(at));
        }
    }
}

/// The brokers of `these` that are not in `those`, each once.
fn missing_from(these: &[BrokerId], those: &[BrokerId]) -> impl Iterator<Item = BrokerId> {
    let is_missing = move |(at, id): &(usize, &BrokerId)| !those.contains(id) && !these[..*at].contains(id);
    these.iter().enumerate().filter(is_missing).map(|(_, id)| *id)
}

/// A partition's replicas without those that a reassignment removes, which come last.
pub(crate) fn target_replicas(partition: &PartitionState) -> &[BrokerId] {
    &partition.replicas[..partition
        .replicas
        .len()
        .saturating_sub(partition.removing().len())]
}

fn is_displaced(partition: &PartitionState) -> bool {
    partition.leader != NO_LEADER && partition.replicas.first() != Some(&partition.leader)
}

impl MetadataImage {
    /// A partition by its key.
    pub fn partition(&self, key: LogKey) -> Option<&PartitionState> {
        let topic = self.topic(key.topic_id)?;
        topic.partitions.get(usize::try_from(key.partition).ok()?)
    }

    /// The partitions of which a broker has a replica, in ascending order.
    #[cfg(test)]
    pub(crate) fn partitions_on(&self, broker: BrokerId) -> impl Iterator<Item = LogKey> {
        let partitions = self.index.brokers.get(&broker).into_iter();
        partitions.flat_map(|partitions| partitions.replicas.after(None))
    }

    /// In how many partitions a broker has each role.
    pub fn broker_load(&self, broker: BrokerId) -> BrokerLoad {
        let partitions = self.index.brokers.get(&broker);
        partitions.map_or_else(BrokerLoad::default, |partitions| partitions.load)
    }

    /// How many partitions have no leader.
    pub(crate) fn leaderless_count(&self) -> usize {
        self.index.leaderless
    }

    /// How many partitions have another leader than the preferred one.
    pub(crate) fn displaced_count(&self) -> usize {
        self.index.displaced
    }

    /// The partitions after `cursor`, in ascending order.
    pub(crate) fn keys_after(&self, cursor: Option<LogKey>) -> impl Iterator<Item = LogKey> {
        let start = cursor.map_or(Bound::Unbounded, |cursor| Bound::Included(cursor.topic_id));
        let topics = self.topics.range((start, Bound::Unbounded));
        topics.flat_map(move |(id, topic)| {
            let resumed = cursor.filter(|cursor| cursor.topic_id == *id);
            let first = resumed.map_or(0, |cursor| cursor.partition + 1);
            let end = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
            (first..end).map(move |partition| LogKey {
                topic_id: *id,
                partition,
            })
        })
    }

    /// The same for the partitions of which any of these brokers has a replica.
    pub(crate) fn keys_on_after(
        &self,
        brokers: &[BrokerId],
        cursor: Option<LogKey>,
    ) -> impl Iterator<Item = LogKey> {
        let sets = brokers.iter().filter_map(|id| self.index.brokers.get(id));
        let mut lists: Vec<_> = sets.map(|set| set.replicas.after(cursor)).collect();
        let firsts = lists.iter_mut().enumerate();
        let mut heads: BinaryHeap<_> = firsts
            .filter_map(|(at, list)| Some(Reverse((list.next()?, at))))
            .collect();
        let mut last = None;
        std::iter::from_fn(move || {
            loop {
                let Reverse((key, at)) = heads.pop()?;
                heads.extend(lists[at].next().map(|next| Reverse((next, at))));
                if last.replace(key) != Some(key) {
                    return Some(key);
                }
            }
        })
    }
}
