//! A plan under construction: its counts, and the moves that a goal requires. `even` makes the optional ones.
//!
//! Brokers, racks, topics and partitions are known by their positions in the lists of [`DraftPlan`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::Str;

use crate::placement::{Move, Partition, Placement, broker_down_error};

/// The fixed load of a replica, in addition to its bytes. It makes empty partitions spread too.
pub(super) const REPLICA_BYTES: i64 = 16 << 20;
/// A load or a count that differs by less than a tenth of the mean counts as even.
pub(super) const TOLERANCE: i64 = 10;

pub(super) struct DraftPlan<'a> {
    /// The largest first.
    pub(super) partitions: Vec<DraftPartition<'a>>,
    /// All that run or have replicas, by id.
    pub(super) brokers: Vec<DraftBroker>,
    /// The targets in each rack. Brokers without a rack share one, as they do in the controller.
    pub(super) racks: Vec<Vec<usize>>,
    pub(super) topics: Vec<DraftTopic>,
    /// The number of brokers that are targets.
    pub(super) targets: usize,
    /// The load of all brokers but those that are down.
    load: i64,
}

pub(super) struct DraftPartition<'a> {
    pub(super) before: &'a Partition,
    pub(super) topic: usize,
    /// Its brokers after the moves so far.
    pub(super) to: Vec<usize>,
    /// The load of one replica.
    pub(super) load: i64,
    /// Empty while it has not moved.
    pub(super) reason: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BrokerRole {
    /// It runs, and may get replicas.
    Target,
    Drained,
    Down,
}

/// A broker as it will be after the moves so far.
pub(super) struct DraftBroker {
    id: i32,
    pub(super) role: BrokerRole,
    /// `None` if it is not known.
    pub(super) rack: Option<usize>,
    /// The free bytes. Replicas that leave add nothing to them: they may still be there when others arrive.
    capacity: u64,
    pub(super) counts: ReplicaCounts,
    /// How many of its leaders have each broker as their second replica.
    pub(super) successors: Vec<i64>,
    /// The sum of `successors`.
    pub(super) followed: i64,
}

/// What a broker has, of one topic or of all.
#[derive(Clone, Copy, Default)]
pub(super) struct ReplicaCounts {
    pub(super) replicas: i64,
    pub(super) leaders: i64,
    pub(super) load: i64,
}

#[derive(Default)]
pub(super) struct DraftTopic {
    pub(super) partitions: usize,
    /// Sorted by broker. There may be very many topics, so only the brokers that have had a replica are listed.
    counts: Vec<(usize, ReplicaCounts)>,
}

impl DraftTopic {
    pub(super) fn on(&self, broker: usize) -> ReplicaCounts {
        let found = self.counts.binary_search_by_key(&broker, |(broker, _)| *broker);
        found.map_or_else(|_| ReplicaCounts::default(), |at| self.counts[at].1)
    }

    fn on_mut(&mut self, broker: usize) -> &mut ReplicaCounts {
        let found = self.counts.binary_search_by_key(&broker, |(broker, _)| *broker);
        let at = found.unwrap_or_else(|at| {
            self.counts.insert(at, (broker, ReplicaCounts::default()));
            at
        });
        &mut self.counts[at].1
    }
}

impl<'a> DraftPlan<'a> {
    pub(super) fn of(placement: &'a Placement, down_racks: &BTreeMap<i32, Option<Str>>) -> DraftPlan<'a> {
        let mut draft = DraftPlan::without_partitions(placement, down_racks);
        // Among partitions of about one size, topics take turns.
        let mut partitions: Vec<&Partition> = placement.partitions.iter().collect();
        partitions.sort_by_key(|one| (Reverse(one.bytes / REPLICA_BYTES.unsigned_abs()), one.index));
        let mut topics: BTreeMap<&str, usize> = BTreeMap::new();
        for before in partitions {
            let topic = *topics.entry(&*before.topic).or_insert_with(|| {
                draft.topics.push(DraftTopic::default());
                draft.topics.len() - 1
            });
            draft.topics[topic].partitions += 1;
            let position_of = |id: &i32| draft.brokers.partition_point(|broker| broker.id < *id);
            draft.partitions.push(DraftPartition {
                before,
                topic,
                to: before.replicas.iter().map(position_of).collect(),
                // No partition has a petabyte, and the bound keeps sums from overflowing on a false report.
                load: before.bytes.min(1 << 50).cast_signed() + REPLICA_BYTES,
                reason: "",
            });
            draft.count(draft.partitions.len() - 1, 1);
        }
        draft
    }

    fn without_partitions(placement: &Placement, down_racks: &BTreeMap<i32, Option<Str>>) -> DraftPlan<'a> {
        let mut ids: BTreeSet<i32> = placement.brokers.keys().copied().collect();
        ids.extend(placement.partitions.iter().flat_map(|one| &one.replicas));
        let mut rack_numbers: BTreeMap<Option<&str>, usize> = BTreeMap::new();
        let mut racks: Vec<Vec<usize>> = Vec::new();
        let mut brokers = Vec::with_capacity(ids.len());
        for id in &ids {
            let running = placement.brokers.get(id);
            let name = running.map(|broker| &broker.rack).or(down_racks.get(id));
            let rack = name.map(|name| {
                *rack_numbers.entry(name.as_deref()).or_insert_with(|| {
                    racks.push(Vec::new());
                    racks.len() - 1
                })
            });
            let role = match running {
                _ if placement.drained.contains(id) => BrokerRole::Drained,
                Some(_) => BrokerRole::Target,
                None => BrokerRole::Down,
            };
            if let (BrokerRole::Target, Some(rack)) = (role, rack) {
                racks[rack].push(brokers.len());
            }
            brokers.push(DraftBroker {
                id: *id,
                role,
                rack,
                capacity: running.map_or(0, |broker| broker.capacity_left),
                counts: ReplicaCounts::default(),
                successors: vec![0; ids.len()],
                followed: 0,
            });
        }
        DraftPlan {
            partitions: Vec::with_capacity(placement.partitions.len()),
            brokers,
            targets: racks.iter().map(Vec::len).sum(),
            racks,
            topics: Vec::new(),
            load: 0,
        }
    }

    pub(super) fn into_moves(self) -> Vec<Move> {
        let moved = self.partitions.iter().filter(|one| !one.reason.is_empty());
        let moves = moved.map(|one| Move {
            partition: one.before.clone(),
            to: one.to.iter().map(|at| self.brokers[*at].id).collect(),
            reason: one.reason,
        });
        moves.filter(|one| one.to != one.partition.replicas).collect()
    }

    /// Adds a partition to the counts with `sign` 1, and subtracts it with -1.
    fn count(&mut self, position: usize, sign: i64) {
        let one = &self.partitions[position];
        for (place, &at) in one.to.iter().enumerate() {
            let broker = &mut self.brokers[at];
            for counts in [&mut broker.counts, self.topics[one.topic].on_mut(at)] {
                counts.replicas += sign;
                counts.leaders += sign * i64::from(place == 0);
                counts.load += sign * one.load;
            }
            if broker.role != BrokerRole::Down {
                self.load += sign * one.load;
            }
        }
        if let [leader, successor, ..] = one.to[..] {
            self.brokers[leader].successors[successor] += sign;
            self.brokers[leader].followed += sign;
        }
    }

    /// Gives a partition these brokers.
    pub(super) fn assign(&mut self, position: usize, to: Vec<usize>, reason: &'static str) {
        self.count(position, -1);
        let one = &mut self.partitions[position];
        for at in to.iter().filter(|at| !one.to.contains(at)) {
            let broker = &mut self.brokers[*at];
            if !one.before.replicas.contains(&broker.id) {
                broker.capacity -= one.before.bytes;
            }
        }
        one.to = to;
        if one.reason.is_empty() {
            one.reason = reason;
        }
        self.count(position, 1);
    }

    /// The brokers of a partition, with `to` in the place of `from`.
    pub(super) fn replaced(&self, position: usize, from: usize, to: usize) -> Vec<usize> {
        let replicas = self.partitions[position].to.iter();
        replicas.map(|at| if *at == from { to } else { *at }).collect()
    }

    /// The load that the targets have on average, once the drained brokers are empty.
    pub(super) fn mean_load(&self) -> i64 {
        self.load / self.targets.max(1) as i64
    }

    pub(super) fn is_target(&self, broker: usize) -> bool {
        self.brokers[broker].role == BrokerRole::Target
    }

    /// Whether a target can take a replica of a partition, apart from its rack.
    pub(super) fn can_take(&self, position: usize, target: usize) -> bool {
        let one = &self.partitions[position];
        self.brokers[target].capacity > one.before.bytes && !one.to.contains(&target)
    }

    /// How many replicas of a partition are in a rack, apart from the one that is `leaving`.
    pub(super) fn replicas_in_rack(
        &self,
        position: usize,
        rack: Option<usize>,
        leaving: Option<usize>,
    ) -> usize {
        let is_there =
            |at: &&usize| Some(**at) != leaving && rack.is_some() && self.brokers[**at].rack == rack;
        self.partitions[position].to.iter().filter(is_there).count()
    }

    /// The best broker for another replica: in the rack with the fewest of them, not overloaded, with the fewest replicas of
    /// the topic, and with the least load.
    pub(super) fn best(&self, position: usize, leaving: Option<usize>) -> Option<usize> {
        let one = &self.partitions[position];
        let load_max = self.mean_load() + self.mean_load() / TOLERANCE + one.load;
        let of_rack = |(rack, targets): (usize, &Vec<usize>)| {
            let free = targets.iter().filter(|at| self.can_take(position, **at));
            let keys = free.map(|&at| {
                let load = self.brokers[at].counts.load;
                (load > load_max, self.topics[one.topic].on(at).replicas, load, at)
            });
            Some((self.replicas_in_rack(position, Some(rack), leaving), keys.min()?))
        };
        let (_, (.., best)) = self.racks.iter().enumerate().filter_map(of_rack).min()?;
        Some(best)
    }

    fn no_broker_error(&self, position: usize, desired: usize) -> String {
        let one = &self.partitions[position];
        let Partition { topic, index, .. } = one.before;
        let is_down = |at: &&usize| self.brokers[**at].role == BrokerRole::Down;
        match self.targets + one.to.iter().filter(is_down).count() {
            left if left < desired => format!(
                "{topic}-{index} needs {desired} brokers, and there would be {left}: add a broker first"
            ),
            _ => format!(
                "no broker has room for another replica of {topic}-{index} in a log directory that is not cordoned"
            ),
        }
    }

    fn holder_with_role(&self, position: usize, role: BrokerRole) -> Option<usize> {
        let mut holders = self.partitions[position].to.iter().copied();
        holders.find(|at| self.brokers[*at].role == role)
    }

    pub(super) fn drain(&mut self, position: usize) -> Result<(), String> {
        while let Some(from) = self.holder_with_role(position, BrokerRole::Drained) {
            let to = self
                .best(position, Some(from))
                .ok_or_else(|| self.no_broker_error(position, self.partitions[position].to.len()))?;
            self.assign(position, self.replaced(position, from, to), "drain");
        }
        Ok(())
    }

    pub(super) fn add_replicas(&mut self, position: usize, desired: usize) -> Result<(), String> {
        while self.partitions[position].to.len() < desired {
            let next = self
                .best(position, None)
                .ok_or_else(|| self.no_broker_error(position, desired))?;
            let to = [&self.partitions[position].to[..], &[next]].concat();
            self.assign(position, to, "replicas");
        }
        Ok(())
    }

    /// Removes those on brokers that are down or drained first, and the leader last. In between, racks, the topic's counts
    /// and then loads decide.
    pub(super) fn remove_replicas(&mut self, position: usize, desired: usize) -> Result<(), String> {
        if self.partitions[position].to.len() <= desired {
            return Ok(());
        }
        while self.partitions[position].to.len() > desired {
            let one = &self.partitions[position];
            let spare = one.to.iter().copied().max_by_key(|&at| {
                let broker = &self.brokers[at];
                (
                    broker.role == BrokerRole::Down,
                    broker.role == BrokerRole::Drained,
                    broker.id != one.before.leader,
                    self.replicas_in_rack(position, broker.rack, Some(at)),
                    self.topics[one.topic].on(at).replicas,
                    broker.counts.load,
                )
            });
            let to = one.to.iter().copied().filter(|at| Some(*at) != spare).collect();
            self.assign(position, to, "replicas");
        }
        // A reassignment to fewer replicas ends only when all of them are in sync.
        match self.holder_with_role(position, BrokerRole::Down) {
            Some(down) => Err(broker_down_error(self.brokers[down].id)),
            None => Ok(()),
        }
    }
}
