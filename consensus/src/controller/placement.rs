//! Chooses the brokers for the replicas of new partitions. This file decides which brokers may get them, and `spread`
//! makes them even.

mod spread;

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::ids::BrokerId;
use klamm_protocol::{CollectMap, ErrorCode};

use super::cordon::is_cordoned;
use super::{DRAINED_BROKERS, DecisionBuilder};
use crate::api_error::ApiError;
use crate::image::SAFE_REPLICAS;
use crate::image::{Broker, ConfigResource, MetadataImage, PartitionState, Topic};
use crate::partition_index::target_replicas;
use crate::replica_counts::{BrokerCounts, ReplicaCounts};
use spread::{CandidateBroker, SpreadRequest, SuccessorCount, spread};

/// A registered broker, and whether it can take replicas.
pub(super) struct UsableBroker<'a> {
    pub(super) id: BrokerId,
    pub(super) rack: Option<&'a str>,
    pub(super) fenced: bool,
    pub(super) is_full: bool,
    /// The broker is shutting down, drained or cordoned, and gets no more replicas.
    pub(super) leaves: bool,
    is_drained: bool,
    is_cordoned: bool,
}

impl DecisionBuilder<'_> {
    /// Assigns brokers to the partitions that a topic gets besides those `present`: leaders evenly over the active
    /// brokers, replicas first over the racks and then evenly over their brokers. Full and fenced brokers come last, and
    /// their replicas do not start in the ISR.
    pub(super) fn place(
        &mut self,
        present: &[PartitionState],
        partitions: i32,
        replication_factor: i16,
    ) -> Result<Vec<PartitionState>, ApiError> {
        let image = self.image.clone();
        let mut brokers = usable_brokers(&image);
        brokers.retain(|broker| !broker.leaves);
        self.place_on(brokers, present, partitions, replication_factor)
    }

    /// Places three replicas, or as many as there are brokers. Brokers that are down or shutting down count, so that a
    /// restart does not leave a topic with fewer replicas. The topic gets those of cordoned brokers once they take replicas again.
    pub(super) fn place_safely(&mut self, partitions: i32) -> Result<Vec<PartitionState>, ApiError> {
        let image = self.image.clone();
        let mut brokers = usable_brokers(&image);
        let copies = keep_safe_brokers(&mut brokers);
        self.place_on(brokers, &[], partitions, copies)
    }

    fn place_on(
        &mut self,
        mut brokers: Vec<UsableBroker<'_>>,
        present: &[PartitionState],
        partitions: i32,
        replication_factor: i16,
    ) -> Result<Vec<PartitionState>, ApiError> {
        let refuse = |message: &str| {
            let message =
                format!("Unable to replicate the partition {replication_factor} time(s): {message}");
            Err(ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message))
        };
        let copies = usize::try_from(replication_factor).unwrap_or(0);
        if brokers.iter().all(|broker| broker.fenced) {
            return refuse("All brokers are currently fenced, or have all their log directories cordoned.");
        }
        if copies > brokers.len() {
            return refuse(&format!(
                "The target replication factor of {replication_factor} cannot be reached because only \
                 {} broker(s) are registered or some brokers have all their log directories cordoned.",
                self.image.brokers().count()
            ));
        }
        // Ties are broken by the order of brokers, so shuffle them for each request.
        for left in (1..brokers.len()).rev() {
            let other = usize::try_from(self.random.below(left as u64 + 1)).unwrap_or(0);
            brokers.swap(left, other);
        }
        let request = SpreadRequest {
            partitions: usize::try_from(partitions).unwrap_or(0),
            copies,
        };
        let partition = |chosen: Vec<usize>| {
            let replicas: Vec<BrokerId> = chosen.iter().map(|at| brokers[*at].id).collect();
            let active = chosen.iter().filter(|at| !brokers[**at].fenced);
            let isr: Vec<BrokerId> = active.map(|at| brokers[*at].id).collect();
            let leader = isr[0];
            without_full_brokers(&self.image, PartitionState::new(replicas, isr, leader))
        };
        let chosen = choose_brokers(&brokers, &self.image.index.replica_counts, present, request);
        Ok(chosen.into_iter().map(partition).collect())
    }
}

impl MetadataImage {
    /// The replicas that a topic without a chosen factor gets now.
    pub fn default_replication_factor(&self) -> usize {
        keep_safe_brokers(&mut usable_brokers(self)).unsigned_abs().into()
    }

    /// The partitions, by topic and index, that have several replicas in one rack and none in another that could take
    /// one. That happens when replicas are placed or moved while a rack has no broker, or by hand.
    pub fn partitions_lacking_a_rack(&self) -> impl Iterator<Item = (&Topic, usize)> {
        let brokers = usable_brokers(self);
        let open = brokers.iter().filter(|broker| !broker.fenced && !broker.leaves);
        let open_racks: BTreeSet<&str> = open.filter_map(|broker| broker.rack).collect();
        let rack_of = brokers
            .iter()
            .map(|broker| (broker.id, broker.rack))
            .collect_map();
        let has_racks = brokers.iter().any(|broker| broker.rack != brokers[0].rack);
        let topics = self.topics().take_while(move |_| has_racks);
        let partitions =
            topics.flat_map(|topic| (0..topic.partitions.len()).map(move |index| (&**topic, index)));
        let mut racks: Vec<Option<&str>> = Vec::new();
        partitions.filter(move |(topic, index)| {
            racks.clear();
            racks.extend(
                target_replicas(&topic.partitions[*index])
                    .iter()
                    .filter_map(|id| rack_of.get(id).copied()),
            );
            let shares_rack = (1..racks.len()).any(|place| racks[..place].contains(&racks[place]));
            shares_rack && open_racks.iter().any(|rack| !racks.contains(&Some(*rack)))
        })
    }
}

/// The positions in `brokers` of each new partition's replicas.
fn choose_brokers(
    brokers: &[UsableBroker<'_>],
    in_cluster: &ReplicaCounts,
    present: &[PartitionState],
    request: SpreadRequest,
) -> Vec<Vec<usize>> {
    let in_topic = ReplicaCounts::of(present.iter().map(target_replicas));
    let none = BrokerCounts::default();
    let of_cluster: Vec<&BrokerCounts> = brokers
        .iter()
        .map(|broker| in_cluster.on(broker.id).unwrap_or(&none))
        .collect();
    let of_topic: Vec<&BrokerCounts> = brokers
        .iter()
        .map(|broker| in_topic.on(broker.id).unwrap_or(&none))
        .collect();
    let mut racks: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let mut candidates = Vec::with_capacity(brokers.len());
    for (at, broker) in brokers.iter().enumerate() {
        let next_rack = racks.len();
        candidates.push(CandidateBroker {
            rack: *racks.entry(broker.rack).or_insert(next_rack),
            is_fenced: broker.fenced,
            is_full: broker.is_full,
            replicas: of_cluster[at].replicas,
            leaders: of_cluster[at].leaders,
            topic_replicas: of_topic[at].replicas,
            topic_leaders: of_topic[at].leaders,
        });
    }
    let successors = |leader: usize, follower: usize| {
        let count = |counts: &BrokerCounts| counts.successors.get(&brokers[follower].id).copied();
        SuccessorCount {
            in_topic: count(of_topic[leader]).unwrap_or(0),
            in_cluster: count(of_cluster[leader]).unwrap_or(0),
        }
    };
    spread(
        &candidates,
        request,
        &in_cluster.partitions_by_factor(),
        successors,
    )
}

/// Keeps the brokers that may get a replica under the safe default. Returns how many replicas a partition needs.
fn keep_safe_brokers(brokers: &mut Vec<UsableBroker<'_>>) -> i16 {
    brokers.retain(|broker| !broker.is_drained && !broker.is_cordoned);
    let copies = i16::try_from(brokers.len().clamp(1, SAFE_REPLICAS)).unwrap_or(1);
    for broker in brokers {
        broker.fenced |= broker.leaves;
    }
    copies
}

/// Whether none of a broker's log directories takes records.
fn is_full(broker: &Broker) -> bool {
    // `directory_ids` lists the present directories first, one for each path, and then those of earlier runs.
    let present = broker.directory_ids.iter().take(broker.log_paths.len().max(1));
    let mut working = present.filter(|id| !broker.lost_directory_ids.contains(id));
    // The first test requires a full directory, so that a broker without any working one does not count as full.
    !broker.has_capacity(None) && working.all(|id| !broker.has_capacity(Some(*id)))
}

/// Takes the full brokers out of a new partition's ISR, if any other remains, and makes the first remaining one the
/// leader. A full broker may not even be able to store the metadata that names the partition, so it would neither serve
/// it nor resign.
pub(super) fn without_full_brokers(image: &MetadataImage, mut partition: PartitionState) -> PartitionState {
    let has_capacity = |id: &BrokerId| image.broker(*id).is_some_and(|broker| !is_full(broker));
    if let Some(leader) = partition.isr.iter().copied().find(has_capacity) {
        partition.leader = leader;
        partition.isr.retain(has_capacity);
    }
    partition
}

pub(super) fn usable_brokers(image: &MetadataImage) -> Vec<UsableBroker<'_>> {
    let cluster_default = image.configs(&ConfigResource::Broker(None));
    let listed = cluster_default
        .and_then(|configs| configs.get(DRAINED_BROKERS))
        .map_or("", |ids| &**ids);
    let drained: Vec<i32> = listed
        .split(',')
        .filter_map(|id| id.trim().parse().ok())
        .collect();
    let is_drained = |broker: &Broker| drained.contains(&broker.id.0);
    let brokers = image.brokers().map(|broker| UsableBroker {
        id: broker.id,
        rack: broker.rack.as_deref(),
        fenced: broker.fenced,
        is_full: is_full(broker),
        leaves: broker.stopping || is_drained(broker) || is_cordoned(image, broker),
        is_drained: is_drained(broker),
        is_cordoned: is_cordoned(image, broker),
    });
    brokers.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drained_and_cordoned_brokers_do_not_count_for_the_default_factor() {
        // The number of brokers, and whether the first is drained or cordoned; the replicas, and the brokers for them.
        for (brokers, is_drained, expected) in [(3, false, (2, 2)), (4, false, (3, 3)), (3, true, (2, 2))] {
            let broker = |id: i32| UsableBroker {
                id: BrokerId(id),
                rack: None,
                fenced: false,
                is_full: false,
                leaves: id == 1,
                is_drained: id == 1 && is_drained,
                is_cordoned: id == 1 && !is_drained,
            };
            let mut usable: Vec<UsableBroker<'_>> = (1..=brokers).map(broker).collect();
            let copies = keep_safe_brokers(&mut usable);
            assert_eq!((copies, usable.len()), expected);
        }
    }
}
