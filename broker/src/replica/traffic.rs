//! Counts what producers write to each topic, and what consumers read from it.
//!
//! The partitions of a topic share one [`Traffic`], so that an append needs no lookup. Counts never go down: those of a
//! deleted topic stay in the total.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use klamm_consensus::PartitionState;
use klamm_protocol::ids::TopicId;

/// Records and bytes since the start. As in Kafka, the broker's own records do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moved {
    /// Records that producers wrote.
    pub produced_records: u64,
    /// Bytes of their batches, as stored.
    pub produced_bytes: u64,
    /// Bytes of the batches that consumers read.
    pub fetched_bytes: u64,
}

impl Moved {
    pub(crate) fn add(&mut self, more: Moved) {
        self.produced_records += more.produced_records;
        self.produced_bytes += more.produced_bytes;
        self.fetched_bytes += more.fetched_bytes;
    }
}

/// The counts of one topic. They are atomic only because partitions share them.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    produced_records: AtomicU64,
    produced_bytes: AtomicU64,
    fetched_bytes: AtomicU64,
}

impl Traffic {
    pub fn produced(&self, records: u64, bytes: u64) {
        self.produced_records.fetch_add(records, Ordering::Relaxed);
        self.produced_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn fetched(&self, bytes: u64) {
        self.fetched_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn moved(&self) -> Moved {
        Moved {
            produced_records: self.produced_records.load(Ordering::Relaxed),
            produced_bytes: self.produced_bytes.load(Ordering::Relaxed),
            fetched_bytes: self.fetched_bytes.load(Ordering::Relaxed),
        }
    }
}

/// Changes of leaders and ISRs, for partitions that this broker leads, since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// How often a partition lost in-sync replicas.
    pub isr_shrinks: u64,
    /// How often replicas joined an ISR.
    pub isr_expansions: u64,
    /// How often this broker took over a partition from another leader.
    pub elections: u64,
}

impl Changes {
    /// The metadata of a partition has changed.
    pub(super) fn note(&mut self, before: &PartitionState, now: &PartitionState) {
        self.isr_shrinks += u64::from(now.isr.len() < before.isr.len());
        self.isr_expansions += u64::from(now.isr.len() > before.isr.len());
        self.elections += u64::from(now.leader != before.leader);
    }
}

/// The counts of all topics.
#[derive(Debug, Default)]
pub(super) struct Traffics {
    topics: BTreeMap<TopicId, Arc<Traffic>>,
    /// The sum for all deleted topics.
    forgotten: Moved,
}

impl Traffics {
    /// The counts for the partitions of a topic.
    pub fn share(&mut self, topic: TopicId) -> Arc<Traffic> {
        Arc::clone(self.topics.entry(topic).or_default())
    }

    /// A topic was deleted.
    pub fn forget(&mut self, topic: TopicId) {
        if let Some(traffic) = self.topics.remove(&topic) {
            self.forgotten.add(traffic.moved());
        }
    }

    pub fn of(&self, topic: TopicId) -> Moved {
        self.topics
            .get(&topic)
            .map_or_else(Moved::default, |traffic| traffic.moved())
    }

    /// The sum for all deleted topics.
    pub fn forgotten(&self) -> Moved {
        self.forgotten
    }
}
