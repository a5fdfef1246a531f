//! What a plan is made from, and what it consists of.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::admin::{ClusterState, Departure, DepartureRefused};
use klamm_protocol::Str;

/// Where the replicas of a cluster are.
#[derive(Clone, Debug, Default)]
pub struct Placement {
    /// The brokers that run, by id.
    pub brokers: BTreeMap<i32, Broker>,
    /// Brokers that shall have no replicas, whether they run or not.
    pub drained: BTreeSet<i32>,
    /// All partitions.
    pub partitions: Vec<Partition>,
}

impl Placement {
    /// The brokers that have replicas, and neither run nor are drained.
    pub fn down_brokers(&self) -> BTreeSet<i32> {
        let holders = self.partitions.iter().flat_map(|partition| &partition.replicas);
        let down = holders.filter(|id| !self.brokers.contains_key(id) && !self.drained.contains(id));
        down.copied().collect()
    }

    /// Checks that the cluster may forget a broker.
    ///
    /// # Errors
    /// If the broker has replicas.
    pub fn check_removal(&self, broker: i32) -> Result<(), DepartureRefused> {
        let mut state = ClusterState::default();
        for id in self.partitions.iter().flat_map(|partition| &partition.replicas) {
            state.add_replica(*id, false);
        }
        state.check(Departure::RemoveBroker(broker))
    }

    /// Checks that no broker is down. A plan that no person has asked for waits for that, as the broker may only be
    /// restarting.
    ///
    /// # Errors
    /// Which broker is down, as a sentence.
    pub fn check_running(&self) -> Result<(), String> {
        match self.down_brokers().first() {
            Some(id) => Err(broker_down_error(*id)),
            None => Ok(()),
        }
    }
}

/// A broker that runs.
#[derive(Clone, Debug)]
pub struct Broker {
    /// Its rack.
    pub rack: Option<Str>,
    /// The bytes that it can still take. With 0 it gets no replica, not even an empty one.
    pub capacity_left: u64,
}

/// A partition.
#[derive(Clone, Debug)]
pub struct Partition {
    /// Its topic.
    pub topic: Str,
    /// Its number.
    pub index: i32,
    /// Its brokers, the preferred leader first.
    pub replicas: Vec<i32>,
    /// Its present leader, -1 for none.
    pub leader: i32,
    /// The size of its largest replica.
    pub bytes: u64,
}

/// A partition that gets other brokers, or another preferred leader.
#[derive(Clone, Debug)]
pub struct Move {
    /// The partition as it is.
    pub partition: Partition,
    /// Its brokers afterwards.
    pub to: Vec<i32>,
    /// The first goal that needs the move: drain, replicas, racks, topic, load, leaders or successors.
    pub reason: &'static str,
}

impl Move {
    /// The brokers that have to copy the partition.
    pub(crate) fn added(&self) -> impl Iterator<Item = i32> {
        self.to
            .iter()
            .copied()
            .filter(|id| !self.partition.replicas.contains(id))
    }

    /// The bytes that they copy.
    pub fn bytes(&self) -> u64 {
        self.partition.bytes * self.added().count() as u64
    }
}

pub(crate) fn broker_down_error(id: i32) -> String {
    format!("broker {id} is down: start it, or drain it if it is gone for good")
}
