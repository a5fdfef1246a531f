//! The metrics of each topic: its traffic, and the state of its open partitions.
//!
//! The partitions of a topic in one shard share a [`TopicCounters`] and update it when they change. So an append needs no
//! lookup, and a scrape visits no partition. Traffic never goes down: that of a deleted topic stays in the total.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use klamm_consensus::PartitionState;
use klamm_protocol::ids::TopicId;
use klamm_storage::LogKey;

use crate::ShardId;
use crate::base::leaf_mutex::LeafMutex;
use crate::state_memory::{StateCharge, StateMeter};

/// Records and bytes since the start. As in Kafka, the broker's own records do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Records that producers wrote.
    pub produced_records: u64,
    /// Bytes of their batches, as stored.
    pub produced_bytes: u64,
    /// Bytes of the batches that consumers read.
    pub fetched_bytes: u64,
    /// Appends of producers, one for each partition of a request.
    pub appends: u64,
    /// Reads of consumers, one for each partition of a response.
    pub reads: u64,
}

impl Traffic {
    pub(crate) fn add(&mut self, more: Traffic) {
        self.produced_records += more.produced_records;
        self.produced_bytes += more.produced_bytes;
        self.fetched_bytes += more.fetched_bytes;
        self.appends += more.appends;
        self.reads += more.reads;
    }
}

/// The metrics of one topic.
#[derive(Debug, Default)]
pub(crate) struct TopicCounters {
    pub traffic: Traffic,
    /// The sums of its partitions' [`PartitionGauges`].
    pub log_bytes: u64,
    pub offline: usize,
    pub under_min_isr: usize,
    /// [`PartitionGauges::held_back_ms`] and the partition, the oldest first.
    pub held_back: BTreeSet<(u64, i32)>,
}

/// The gauges of one open partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PartitionGauges {
    pub log_bytes: u64,
    pub is_offline: bool,
    /// This broker leads it, and it has too few in-sync replicas for acks=all.
    pub is_under_min_isr: bool,
    /// If this broker leads it: since when one transaction holds back its last stable offset, in elapsed milliseconds.
    pub held_back_ms: Option<u64>,
}

/// One partition's handle on its topic's metrics. Dropping it subtracts the partition's gauges.
pub(crate) struct PartitionCounters {
    topic_counters: LeafMutex<TopicCounters>,
    partition: i32,
    gauges: PartitionGauges,
    /// The memory of the producers that its log may forget.
    pub producer_charge: StateCharge,
}

impl PartitionCounters {
    pub(crate) fn produced(&self, records: u64, bytes: u64) {
        let traffic = &mut self.topic_counters.lock().traffic;
        traffic.produced_records += records;
        traffic.produced_bytes += bytes;
        traffic.appends += 1;
    }

    pub(crate) fn fetched(&self, bytes: u64) {
        let traffic = &mut self.topic_counters.lock().traffic;
        traffic.fetched_bytes += bytes;
        traffic.reads += 1;
    }

    /// Replaces the partition's gauges in the topic's sums.
    pub(super) fn set(&mut self, now: PartitionGauges) {
        let before = std::mem::replace(&mut self.gauges, now);
        if before == now {
            return;
        }
        let mut topic_counters = self.topic_counters.lock();
        topic_counters.log_bytes = topic_counters.log_bytes - before.log_bytes + now.log_bytes;
        topic_counters.offline =
            topic_counters.offline - usize::from(before.is_offline) + usize::from(now.is_offline);
        topic_counters.under_min_isr -= usize::from(before.is_under_min_isr);
        topic_counters.under_min_isr += usize::from(now.is_under_min_isr);
        if before.held_back_ms != now.held_back_ms {
            if let Some(ms) = before.held_back_ms {
                topic_counters.held_back.remove(&(ms, self.partition));
            }
            topic_counters
                .held_back
                .extend(now.held_back_ms.map(|ms| (ms, self.partition)));
        }
    }
}

impl Drop for PartitionCounters {
    fn drop(&mut self) {
        self.set(PartitionGauges::default());
    }
}

/// Changes of leaders and ISRs, for partitions that this broker leads, since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderAndIsrChanges {
    /// How often a partition lost in-sync replicas.
    pub isr_shrinks: u64,
    /// How often replicas joined an ISR.
    pub isr_expansions: u64,
    /// How often this broker took over a partition from another leader.
    pub elections: u64,
    /// How often it took one over in an unclean election.
    pub unclean_elections: u64,
}

impl LeaderAndIsrChanges {
    /// Counts the changes between two states of a partition.
    pub(super) fn note(&mut self, before: &PartitionState, now: &PartitionState) {
        self.isr_shrinks += u64::from(now.isr.len() < before.isr.len());
        self.isr_expansions += u64::from(now.isr.len() > before.isr.len());
        self.elections += u64::from(now.leader != before.leader);
        self.unclean_elections += u64::from(now.leader != before.leader && now.is_recovering);
    }
}

/// The metrics of all topics.
#[derive(Debug, Default)]
pub(crate) struct TopicCounterMap {
    topics: BTreeMap<TopicId, Vec<(ShardId, LeafMutex<TopicCounters>)>>,
    /// The traffic of all deleted topics.
    forgotten: Traffic,
    /// The memory of the producers of all logs.
    pub producer_meter: StateMeter,
}

impl TopicCounterMap {
    pub(super) fn new(producer_meter: StateMeter) -> TopicCounterMap {
        TopicCounterMap {
            producer_meter,
            ..TopicCounterMap::default()
        }
    }

    /// Adds a partition whose log was opened.
    pub(super) fn join(&mut self, key: LogKey, shard: ShardId) -> PartitionCounters {
        let counter_map = self.topics.entry(key.topic_id).or_default();
        let at = counter_map
            .iter()
            .position(|(of, _)| *of == shard)
            .unwrap_or_else(|| {
                counter_map.reserve_exact(1);
                counter_map.push((shard, LeafMutex::default()));
                counter_map.len() - 1
            });
        PartitionCounters {
            topic_counters: counter_map[at].1.clone(),
            partition: key.partition,
            gauges: PartitionGauges::default(),
            producer_charge: self.producer_meter.new_charge(0),
        }
    }

    /// Removes a deleted topic, and adds its traffic to that of all deleted topics.
    pub(super) fn forget(&mut self, topic: TopicId) {
        if let Some(counter_map) = self.topics.remove(&topic) {
            self.forgotten.add(sum(&counter_map).traffic);
        }
    }

    /// The topics after `after`, in order. Lets callers go through all of them in steps.
    pub(crate) fn after(&self, after: Option<TopicId>) -> impl Iterator<Item = (TopicId, TopicCounters)> {
        let topics = self.topics.range((after.map_or(Unbounded, Excluded), Unbounded));
        topics.map(|(id, counter_map)| (*id, sum(counter_map)))
    }

    /// The traffic of all deleted topics.
    pub(crate) fn forgotten(&self) -> Traffic {
        self.forgotten
    }
}

/// Sums the metrics of a topic over all shards. Of the partitions whose last stable offset is held back, the result has
/// only the oldest of each shard.
fn sum(counter_map: &[(ShardId, LeafMutex<TopicCounters>)]) -> TopicCounters {
    let mut all = TopicCounters::default();
    for (_, topic_counters) in counter_map {
        let topic_counters = topic_counters.lock();
        all.traffic.add(topic_counters.traffic);
        all.log_bytes += topic_counters.log_bytes;
        all.offline += topic_counters.offline;
        all.under_min_isr += topic_counters.under_min_isr;
        all.held_back.extend(topic_counters.held_back.first());
    }
    all
}
