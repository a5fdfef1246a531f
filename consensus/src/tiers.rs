//! The metadata of tiered storage: one small pointer for each partition, which only its present leader can change.
//!
//! An object in the bucket counts only if a committed pointer refers to it. So the bucket needs no conditional write,
//! and a leader that was replaced can write there without harm.

use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::Uuid;
use klamm_protocol::derive::{Message, Struct};
use klamm_protocol::ids::TopicId;
use klamm_storage::LogKey;
use klamm_storage::tier::TierPointer;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use crate::image::{MetadataDelta, note};
use crate::record::MetadataRecord;
use crate::replay_error::ReplayError;

/// A broker with a bucket registers with this feature.
pub const TIER_FEATURE: &str = "klamm.tier";

/// The most changes in one request and in one record.
pub const TIER_CHANGES_MAX: usize = 5_000;

/// The tier of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionTier {
    /// Part of the name of its folder: the Raft index at which it began.
    pub id: i64,
    /// Rises with every change.
    pub version: i64,
    /// What it holds.
    pub pointer: TierPointer,
}

/// The tiers of all partitions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TiersImage {
    pub(crate) live: RedBlackTreeMapSync<LogKey, Arc<PartitionTier>>,
    /// Tiers that are given up and may still have objects, with their ids.
    pub(crate) dropped: RedBlackTreeSetSync<(LogKey, i64)>,
}

/// A step in the life of a tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "nearly every step is a pointer")]
pub enum TierStep {
    /// The tier is created, or gets another pointer.
    Point(TierPointer),
    /// The tier is dropped, as its topic is no longer tiered.
    Drop,
    /// All objects of a dropped tier are deleted.
    Forget,
}

impl TierStep {
    /// Its number, and the pointer's bytes.
    pub fn encode(&self) -> (i8, Bytes) {
        match self {
            TierStep::Point(pointer) => (0, pointer.encode()),
            TierStep::Drop => (1, Bytes::new()),
            TierStep::Forget => (2, Bytes::new()),
        }
    }

    /// `None` for anything but the result of [`TierStep::encode`].
    pub fn decode(step: i8, pointer: &[u8]) -> Option<TierStep> {
        match step {
            0 => TierPointer::decode(pointer).map(TierStep::Point),
            1 => Some(TierStep::Drop),
            2 => Some(TierStep::Forget),
            _ => None,
        }
    }
}

/// A change that a broker proposes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TierChange {
    /// The partition.
    pub key: LogKey,
    /// The epoch in which the broker leads it.
    pub leader_epoch: i32,
    /// The id and version of the tier that it changes; -1 for both if there is none.
    pub known: (i64, i64),
    /// The change.
    pub step: TierStep,
}

/// Tiers changed. Only a cluster with a tiered topic has this record.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct TiersChanged {
    /// The changes, in order.
    pub tiers: Vec<TierRecord>,
}

/// A change of one tier.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct TierRecord {
    /// The topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// See [`PartitionTier::id`].
    pub id: i64,
    /// The version after the change.
    pub tier_version: i64,
    /// See [`TierStep::encode`].
    pub step: i8,
    /// The encoded pointer: see [`TierStep::encode`].
    pub pointer: Bytes,
}

impl TierRecord {
    pub(crate) fn new(key: LogKey, (id, tier_version): (i64, i64), step: TierStep) -> TierRecord {
        let (step, pointer) = step.encode();
        TierRecord {
            topic_id: key.topic_id.0,
            partition: key.partition,
            id,
            tier_version,
            step,
            pointer,
        }
    }
}

impl TiersChanged {
    /// Records that create tiers with these pointers, all with the same id.
    pub fn beginning(id: i64, tiers: &[(LogKey, TierPointer)]) -> Vec<TiersChanged> {
        let record = |(key, pointer): &(LogKey, TierPointer)| {
            TierRecord::new(*key, (id, 0), TierStep::Point(*pointer))
        };
        let chunks = tiers.chunks(TIER_CHANGES_MAX);
        chunks
            .map(|some| TiersChanged {
                tiers: some.iter().map(record).collect(),
            })
            .collect()
    }
}

impl TiersImage {
    /// The tier of a partition.
    pub fn get(&self, key: &LogKey) -> Option<&Arc<PartitionTier>> {
        self.live.get(key)
    }

    /// Every tier.
    pub fn iter(&self) -> impl Iterator<Item = (&LogKey, &Arc<PartitionTier>)> {
        self.live.iter()
    }

    /// The tiers whose objects have to be deleted, with their ids.
    pub fn dropped(&self) -> &RedBlackTreeSetSync<(LogKey, i64)> {
        &self.dropped
    }

    pub(crate) fn change(
        &mut self,
        delta: &mut MetadataDelta,
        record: &TiersChanged,
    ) -> Result<(), ReplayError> {
        let steps = record
            .tiers
            .iter()
            .map(|one| TierStep::decode(one.step, &one.pointer));
        let steps: Vec<TierStep> = steps
            .collect::<Option<_>>()
            .ok_or(ReplayError::Security("a tier"))?;
        for (one, step) in record.tiers.iter().zip(steps) {
            let key = LogKey {
                topic_id: TopicId(one.topic_id),
                partition: one.partition,
            };
            match step {
                TierStep::Point(pointer) => {
                    let (id, version) = (one.id, one.tier_version);
                    let tier = Arc::new(PartitionTier { id, version, pointer });
                    note(
                        &mut delta.tiers,
                        key,
                        self.get(&key).cloned(),
                        Some(Arc::clone(&tier)),
                    );
                    self.live.insert_mut(key, tier);
                }
                TierStep::Drop => self.give_up(delta, key, one.id),
                TierStep::Forget => _ = self.dropped.remove_mut(&(key, one.id)),
            }
        }
        Ok(())
    }

    fn give_up(&mut self, delta: &mut MetadataDelta, key: LogKey, id: i64) {
        if let Some(before) = self.get(&key).filter(|tier| tier.id == id).cloned() {
            self.live.remove_mut(&key);
            note(&mut delta.tiers, key, Some(before), None);
        }
        self.dropped.insert_mut((key, id));
    }

    /// A topic is deleted.
    pub(crate) fn drop_topic(&mut self, delta: &mut MetadataDelta, topic_id: TopicId) {
        let key = |partition| LogKey { topic_id, partition };
        let live = self.live.clone();
        for (key, tier) in live.range(key(0)..=key(i32::MAX)) {
            self.give_up(delta, *key, tier.id);
        }
    }

    /// The snapshot records that restore these tiers.
    pub(crate) fn records(&self) -> Vec<MetadataRecord> {
        let dropped = self
            .dropped
            .iter()
            .map(|(key, id)| TierRecord::new(*key, (*id, 0), TierStep::Drop));
        let live = self.iter();
        let live = live
            .map(|(key, tier)| TierRecord::new(*key, (tier.id, tier.version), TierStep::Point(tier.pointer)));
        let all: Vec<TierRecord> = dropped.chain(live).collect();
        let records = all.chunks(TIER_CHANGES_MAX);
        records
            .map(|some| TiersChanged { tiers: some.to_vec() }.into())
            .collect()
    }
}
