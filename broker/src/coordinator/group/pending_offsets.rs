//! A group's transactional offsets, which become valid when their transaction is committed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

use super::committed_offset::CommittedOffset;
use crate::state_memory::{StateCharge, StateMeter};

/// Offsets of one transaction, by topic and partition.
type TransactionOffsets = BTreeMap<TopicPartition, CommittedOffset>;

/// The offsets of all open transactions. A lookup by partition does not visit the transactions that lack that
/// partition.
#[derive(Clone, Debug)]
pub(super) struct PendingOffsets {
    by_producer: BTreeMap<i64, TransactionOffsets>,
    /// An index of `by_producer`: topic, partition and producer id.
    by_partition: BTreeSet<(Str, i32, i64)>,
    charge: StateCharge,
}

impl PendingOffsets {
    pub(crate) fn new(meter: &StateMeter) -> PendingOffsets {
        PendingOffsets {
            by_producer: BTreeMap::new(),
            by_partition: BTreeSet::new(),
            charge: meter.new_charge(0),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_producer.is_empty()
    }

    /// Whether the open transaction of this producer has offsets.
    pub(crate) fn has_producer(&self, producer_id: i64) -> bool {
        self.by_producer.contains_key(&producer_id)
    }

    /// Whether any open transaction has an offset for this partition.
    pub(crate) fn has_partition(&self, topic: &Str, partition: i32) -> bool {
        !self.is_empty()
            && self
                .by_partition
                .range(key_range(topic, partition))
                .next()
                .is_some()
    }

    /// The partitions that have an offset, once for each transaction.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = (&Str, i32)> {
        let all = self.by_partition.iter();
        all.map(|(topic, partition, _)| (topic, *partition))
    }

    pub(crate) fn set(&mut self, producer_id: i64, topic: Str, partition: i32, offset: CommittedOffset) {
        self.by_partition.insert((topic.clone(), partition, producer_id));
        let offsets = self.by_producer.entry(producer_id).or_default();
        let bytes = offset.memory_bytes();
        let replaced = offsets.insert((topic, partition), offset);
        self.charge
            .replace_bytes(replaced.map_or(0, |offset| offset.memory_bytes()), bytes);
    }

    /// Removes the offsets of a partition from all transactions.
    pub(crate) fn remove(&mut self, topic: &Str, partition: i32) {
        if self.is_empty() {
            return;
        }
        for (topic, _, producer_id) in self
            .by_partition
            .extract_if(key_range(topic, partition), |_| true)
        {
            if let Some(offsets) = self.by_producer.get_mut(&producer_id) {
                if let Some(offset) = offsets.remove(&(topic, partition)) {
                    self.charge.replace_bytes(offset.memory_bytes(), 0);
                }
                if offsets.is_empty() {
                    self.by_producer.remove(&producer_id);
                }
            }
        }
    }

    /// Takes the offsets of a transaction that has ended.
    pub(crate) fn take(&mut self, producer_id: i64) -> TransactionOffsets {
        let offsets = self.by_producer.remove(&producer_id).unwrap_or_default();
        for ((topic, partition), offset) in &offsets {
            self.charge.replace_bytes(offset.memory_bytes(), 0);
            self.by_partition
                .remove(&(topic.clone(), *partition, producer_id));
        }
        offsets
    }
}

fn key_range(topic: &Str, partition: i32) -> RangeInclusive<(Str, i32, i64)> {
    (topic.clone(), partition, i64::MIN)..=(topic.clone(), partition, i64::MAX)
}
