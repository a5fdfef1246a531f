//! Seeded random clusters, which the controller's own code places. The counts here are those of neither.
//!
//! `KLAMM_SEED=100..200` runs other seeds.

#[path = "../../../../../consensus/src/controller/placement/spread.rs"]
mod spread;

use std::ops::Range;
use std::time::Instant;

use super::*;
use spread::{CandidateBroker, SpreadRequest, SuccessorCount, spread};

fn seeds(count: u64) -> Range<u64> {
    let Ok(named) = std::env::var("KLAMM_SEED") else {
        return 0..count;
    };
    match named.split_once("..") {
        Some((first, end)) => first.parse().unwrap()..end.parse().unwrap(),
        None => named.parse().unwrap()..named.parse::<u64>().unwrap() + 1,
    }
}

/// Replicas, leaders and successors, by broker.
#[derive(Clone)]
struct SpreadCounts {
    replicas: Vec<usize>,
    leaders: Vec<usize>,
    successors: BTreeMap<[usize; 2], usize>,
}

impl SpreadCounts {
    fn of<'a>(brokers: usize, partitions: impl IntoIterator<Item = &'a Partition>) -> SpreadCounts {
        let mut counts = SpreadCounts {
            replicas: vec![0; brokers],
            leaders: vec![0; brokers],
            successors: BTreeMap::new(),
        };
        partitions.into_iter().for_each(|one| counts.add(one));
        counts
    }

    fn add(&mut self, partition: &Partition) {
        (partition.replicas.iter()).for_each(|id| self.replicas[*id as usize] += 1);
        self.leaders[partition.replicas[0] as usize] += 1;
        if let [leader, successor, ..] = partition.replicas[..] {
            *self
                .successors
                .entry([leader as usize, successor as usize])
                .or_default() += 1;
        }
    }
}

struct RandomCluster {
    seed: u64,
    state: u64,
    /// The rack of each broker.
    racks: Vec<usize>,
    placement: Placement,
    /// The positions of each topic's partitions.
    topics: Vec<Vec<usize>>,
    /// What the controller keeps in its image.
    counts: SpreadCounts,
    partitions_by_factor: BTreeMap<usize, usize>,
}

impl RandomCluster {
    fn empty(seed: u64) -> RandomCluster {
        RandomCluster {
            seed,
            state: seed,
            racks: Vec::new(),
            placement: Placement::default(),
            topics: Vec::new(),
            counts: SpreadCounts::of(0, []),
            partitions_by_factor: BTreeMap::new(),
        }
    }

    /// Brokers without racks, in equal racks or in uneven ones, and topics that are created and enlarged.
    fn new(seed: u64) -> RandomCluster {
        let mut cluster = RandomCluster::empty(seed);
        let racks = 2 + cluster.below(4);
        let sizes = match cluster.below(3) {
            0 => vec![1 + cluster.below(14)],
            1 => vec![1 + cluster.below(4); racks],
            _ => (0..racks).map(|_| 1 + cluster.below(5)).collect(),
        };
        for (rack, size) in sizes.into_iter().enumerate() {
            (0..size).for_each(|_| cluster.add_broker(rack));
        }
        let usual_factor = [None, Some(2), Some(3)][cluster.below(3)];
        let largest = [1, 6, 60][cluster.below(3)];
        for _ in 0..=cluster.below(if largest == 60 { 10 } else { 60 }) {
            let partitions = 1 + cluster.below(largest);
            let factor = usual_factor.unwrap_or(1 + cluster.below(4));
            let topic = match cluster.below(5) {
                0 => cluster.below(cluster.topics.len() + 1),
                _ => cluster.topics.len(),
            };
            cluster.place(topic, partitions, factor.min(cluster.racks.len()));
        }
        cluster
    }

    fn below(&mut self, bound: usize) -> usize {
        (klamm_protocol::split_mix(&mut self.state) % bound as u64) as usize
    }

    fn add_broker(&mut self, rack: usize) {
        let broker = Broker {
            rack: (rack > 0).then(|| rack.to_string().into()),
            capacity_left: u64::MAX,
        };
        self.placement.brokers.insert(self.racks.len() as i32, broker);
        self.racks.push(rack);
        self.counts = SpreadCounts::of(self.racks.len(), &self.placement.partitions);
    }

    fn topic_counts(&self, topic: usize) -> SpreadCounts {
        let partitions = self.topics[topic]
            .iter()
            .map(|at| &self.placement.partitions[*at]);
        SpreadCounts::of(self.racks.len(), partitions)
    }

    /// Adds partitions to a topic. A new topic gets this factor.
    fn place(&mut self, topic: usize, partitions: usize, factor: usize) {
        self.topics.resize(self.topics.len().max(topic + 1), Vec::new());
        let first = self.topics[topic].first();
        let copies = first.map_or(factor, |at| self.placement.partitions[*at].replicas.len());
        let in_topic = self.topic_counts(topic);
        let mut ids = Vec::from_iter(0..self.racks.len());
        (1..ids.len()).for_each(|left| ids.swap(left, self.below(left + 1)));
        let candidate = |&id: &usize| CandidateBroker {
            rack: self.racks[id],
            replicas: self.counts.replicas[id],
            leaders: self.counts.leaders[id],
            topic_replicas: in_topic.replicas[id],
            topic_leaders: in_topic.leaders[id],
            ..CandidateBroker::default()
        };
        let successors = |leader: usize, follower: usize| {
            let count = |counts: &SpreadCounts| counts.successors.get(&[ids[leader], ids[follower]]).copied();
            SuccessorCount {
                in_topic: count(&in_topic).unwrap_or(0),
                in_cluster: count(&self.counts).unwrap_or(0),
            }
        };
        let brokers = Vec::from_iter(ids.iter().map(candidate));
        let request = SpreadRequest { partitions, copies };
        let placed = spread(&brokers, request, &self.partitions_by_factor, successors);
        for chosen in placed {
            let partition = Partition {
                topic: topic.to_string().into(),
                index: self.topics[topic].len() as i32,
                replicas: chosen.iter().map(|at| ids[*at] as i32).collect(),
                leader: ids[chosen[0]] as i32,
                bytes: 0,
            };
            self.counts.add(&partition);
            self.topics[topic].push(self.placement.partitions.len());
            self.placement.partitions.push(partition);
        }
        *self.partitions_by_factor.entry(copies).or_default() += partitions;
    }

    /// Carries a plan out, and returns how many replicas were copied.
    fn apply(&mut self, goal: Goal) -> usize {
        let moves = plan(&self.placement, goal).unwrap();
        for one in &moves {
            let at = self.topics[one.partition.topic.parse::<usize>().unwrap()][one.partition.index as usize];
            self.placement.partitions[at].replicas.clone_from(&one.to);
            self.placement.partitions[at].leader = one.to[0];
        }
        self.counts = SpreadCounts::of(self.racks.len(), &self.placement.partitions);
        moves.iter().map(|one| one.added().count()).sum()
    }

    fn assert_at_rest(&self) {
        let moves = plan(&self.placement, Goal::Balance(1)).unwrap();
        let reasons = BTreeSet::from_iter(moves.iter().map(|one| one.reason));
        assert!(
            moves.is_empty(),
            "seed {}: {reasons:?} in {:?}",
            self.seed,
            self.racks
        );
    }

    fn rack_size(&self, rack: usize) -> usize {
        self.racks.iter().filter(|other| **other == rack).count()
    }

    /// The largest difference between two brokers. If racks are uneven, only brokers of one rack compare.
    fn replica_gap(&self, counts: &[usize]) -> usize {
        if self
            .racks
            .iter()
            .all(|rack| self.rack_size(*rack) == self.rack_size(0))
        {
            return gap(counts);
        }
        let of_rack = |rack: &usize| {
            let brokers = (0..counts.len()).filter(|id| self.racks[*id] == *rack);
            gap(&Vec::from_iter(brokers.map(|id| counts[id])))
        };
        self.racks.iter().map(of_rack).max().unwrap()
    }

    /// Checks the racks and the three levels, with the differences that one topic's replicas and leaders may have.
    fn assert_even(&self, topic_replicas: usize, topic_leaders: usize) {
        let name = format!("seed {} with racks {:?}", self.seed, self.racks);
        let racks = BTreeSet::from_iter(&self.racks).len();
        for Partition { replicas, .. } in &self.placement.partitions {
            let used = BTreeSet::from_iter(replicas.iter().map(|id| self.racks[*id as usize]));
            assert_eq!(used.len(), replicas.len().min(racks), "{name}");
            assert_eq!(BTreeSet::from_iter(replicas).len(), replicas.len(), "{name}");
        }
        for topic in 0..self.topics.len() {
            let SpreadCounts {
                replicas, leaders, ..
            } = self.topic_counts(topic);
            assert!(
                self.replica_gap(&replicas) <= topic_replicas,
                "{name}: topic {replicas:?}"
            );
            assert!(
                gap(&leaders) <= topic_leaders,
                "{name}: topic's leaders {leaders:?}"
            );
        }
        let SpreadCounts {
            replicas,
            leaders,
            successors,
        } = &self.counts;
        let slack = |counts: &[usize]| (counts.iter().sum::<usize>() / counts.len() / 10).max(4);
        assert!(
            self.replica_gap(replicas) <= slack(replicas),
            "{name}: replicas {replicas:?}"
        );
        assert!(gap(leaders) <= slack(leaders), "{name}: leaders {leaders:?}");
        for ([leader, _], inherited) in successors {
            let in_rack = if racks == 1 {
                1
            } else {
                self.rack_size(self.racks[*leader])
            };
            let share = leaders[*leader] as f64 / (self.racks.len() - in_rack) as f64;
            assert!(
                *inherited as f64 <= 2.0 * share + 3.0,
                "{name}: {inherited} of {leader}'s, for {share}"
            );
        }
    }
}

fn gap(counts: &[usize]) -> usize {
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

#[test]
fn placement_is_even_and_leaves_nothing_to_balance() {
    for seed in seeds(150) {
        let cluster = RandomCluster::new(seed);
        cluster.assert_even(2, 1);
        cluster.assert_at_rest();
    }
}

#[test]
fn added_brokers_get_their_share_of_each_topic_in_one_plan() {
    for seed in seeds(60) {
        let mut cluster = RandomCluster::new(seed);
        let racks = cluster.racks.iter().max().unwrap() + 1;
        for _ in 0..=cluster.below(5) {
            let rack = cluster.below(racks);
            cluster.add_broker(rack);
        }
        cluster.apply(Goal::Balance(1));
        cluster.assert_even(2, 2);
        cluster.assert_at_rest();
    }
}

#[test]
fn partitions_of_any_size_come_to_rest_in_one_plan() {
    for seed in seeds(60) {
        let mut cluster = RandomCluster::new(seed);
        for at in 0..cluster.placement.partitions.len() {
            cluster.placement.partitions[at].bytes = (cluster.below(40) as u64).pow(3) << 20;
        }
        cluster.add_broker(0);
        cluster.apply(Goal::Balance(1));
        cluster.assert_at_rest();
    }
}

/// Places `partitions` over `brokers` in three racks, half of them in small topics. Then adds a tenth more brokers.
fn grow_large_cluster(brokers: usize, partitions: usize) {
    let mut cluster = RandomCluster::empty(1);
    (0..brokers).for_each(|id| cluster.add_broker(id % 3));
    for topic in 0..10 {
        cluster.place(topic, partitions / 20, 3);
    }
    while cluster.placement.partitions.len() < partitions {
        let count = 1 + cluster.below(20);
        cluster.place(cluster.topics.len(), count, 3);
    }
    let began = Instant::now();
    cluster.assert_at_rest();
    println!("finding nothing to move took {:?}", began.elapsed());
    cluster.assert_even(1, 1);

    (0..brokers / 10).for_each(|id| cluster.add_broker(id % 3));
    let began = Instant::now();
    let copied = cluster.apply(Goal::Balance(1));
    println!("a plan that copies {copied} replicas took {:?}", began.elapsed());
    let received: usize = cluster.counts.replicas[brokers..].iter().sum();
    assert!(
        copied <= received + received / 10,
        "{copied} copies for {received} replicas"
    );
    cluster.assert_even(1, 2);
    cluster.assert_at_rest();
}

#[test]
fn a_balance_copies_little_more_than_the_new_brokers_get() {
    grow_large_cluster(30, 3_000);
}

#[test]
#[ignore = "long without optimisation"]
fn a_hundred_brokers_with_200_000_partitions_are_placed_and_balanced() {
    grow_large_cluster(100, 200_000);
}
