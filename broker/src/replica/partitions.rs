//! All partitions of this broker, as the control plane sees them. It borrows a shard when it first touches one of its
//! partitions, and keeps it until the event is over. So an event of the control plane is atomic, however many shards it
//! needs.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use klamm_protocol::ids::TopicId;
use klamm_storage::LogKey;

use crate::replica::ReplicaShard;
use crate::replica::hosted::{HostedPartition, OfflineReason, UnavailableReason};
use crate::replica::partition::Partition;
use crate::{IoQueueId, ShardId, Sharding};

/// Takes the partitions out of a shard for the control plane, once the shard has finished its current event.
pub(crate) type BorrowShard = Box<dyn Fn(ShardId) -> Box<ReplicaShard> + Send>;

/// The partitions of all shards.
pub(crate) struct HostedPartitions {
    sharding: Sharding,
    /// The borrowed shards, by index. Without `borrow_shard`, all shards are always here.
    borrowed: Vec<OnceCell<Box<ReplicaShard>>>,
    borrow_shard: Option<BorrowShard>,
    len: usize,
    /// The number of logs that are being opened.
    opening: usize,
    /// The number of failed slots of each topic that has any.
    failed: BTreeMap<TopicId, usize>,
}

impl HostedPartitions {
    pub(super) fn new(sharding: Sharding, shard: impl Fn(ShardId) -> ReplicaShard) -> HostedPartitions {
        HostedPartitions {
            sharding,
            borrowed: sharding.all().map(|id| Box::new(shard(id)).into()).collect(),
            borrow_shard: None,
            len: 0,
            opening: 0,
            failed: BTreeMap::new(),
        }
    }

    // ---- shards

    pub(crate) fn sharding(&self) -> Sharding {
        self.sharding
    }

    pub(crate) fn set_lender(&mut self, borrow_shard: BorrowShard) {
        self.borrow_shard = Some(borrow_shard);
    }

    /// Returns the shards that were borrowed.
    pub(crate) fn give_back(&mut self) -> impl Iterator<Item = Box<ReplicaShard>> {
        self.borrowed.iter_mut().filter_map(OnceCell::take)
    }

    pub(crate) fn shard(&self, id: ShardId) -> &ReplicaShard {
        self.borrowed[id.index()].get_or_init(|| {
            self.borrow_shard
                .as_ref()
                .expect("a shard that is away has a lender")(id)
        })
    }

    pub(crate) fn shard_mut(&mut self, id: ShardId) -> &mut ReplicaShard {
        self.shard(id);
        self.borrowed[id.index()].get_mut().expect("it was just borrowed")
    }

    pub(crate) fn shard_of(&self, key: &LogKey) -> &ReplicaShard {
        self.shard(self.sharding.of(*key))
    }

    pub(crate) fn shard_of_mut(&mut self, key: &LogKey) -> &mut ReplicaShard {
        self.shard_mut(self.sharding.of(*key))
    }

    /// All shards. Each is borrowed when the iterator gets to it.
    pub(crate) fn shards(&self) -> impl Iterator<Item = &ReplicaShard> + Clone {
        self.sharding.all().map(|id| self.shard(id))
    }

    pub(crate) fn shards_mut(&mut self) -> impl Iterator<Item = &mut ReplicaShard> {
        self.shards().for_each(drop);
        self.borrowed
            .iter_mut()
            .filter_map(|shard| Some(&mut **shard.get_mut()?))
    }

    // ---- partitions

    /// A partition whose log is open, for changes.
    pub(super) fn online_mut(&mut self, key: &LogKey) -> Result<&mut Partition, UnavailableReason> {
        self.shard_of_mut(key).partitions.online_mut(key)
    }

    /// A partition whose log is open.
    pub(super) fn online(&self, key: &LogKey) -> Result<&Partition, UnavailableReason> {
        self.shard_of(key).partitions.online(key)
    }

    /// Whether its log may be in a missing directory.
    pub(super) fn is_missing(&self, key: &LogKey) -> bool {
        matches!(
            self.get(key),
            Some(HostedPartition::Failed(IoQueueId::METADATA, OfflineReason::Disk))
        )
    }

    /// Sets the number of partitions of a topic; `None` if the topic is gone.
    pub(super) fn counts(&mut self, topic: TopicId, partitions: Option<i32>) {
        for shard in self.shards_mut() {
            shard.partitions.counts(topic, partitions);
        }
    }

    pub(super) fn get_mut(&mut self, key: &LogKey) -> Option<&mut HostedPartition> {
        self.shard_of_mut(key).partitions.get_mut(key)
    }

    pub(super) fn get(&self, key: &LogKey) -> Option<&HostedPartition> {
        self.shard_of(key).partitions.get(key)
    }

    pub(super) fn insert(&mut self, key: LogKey, slot: HostedPartition) {
        self.len += 1;
        self.opening += usize::from(slot.is_opening());
        if matches!(slot, HostedPartition::Failed(..)) {
            *self.failed.entry(key.topic_id).or_default() += 1;
        }
        if let Some(before) = self.shard_of_mut(&key).partitions.insert(key, slot) {
            self.subtract(&key, &before);
        }
    }

    pub(super) fn remove(&mut self, key: &LogKey) -> Option<HostedPartition> {
        let shard = self.shard_of_mut(key);
        shard.watched.remove(key);
        let slot = shard.partitions.remove(key)?;
        self.subtract(key, &slot);
        Some(slot)
    }

    /// Takes a slot that was removed or replaced out of the counts.
    fn subtract(&mut self, key: &LogKey, slot: &HostedPartition) {
        self.len -= 1;
        self.opening -= usize::from(slot.is_opening());
        if let (HostedPartition::Failed(..), Some(count)) = (slot, self.failed.get_mut(&key.topic_id)) {
            *count -= 1;
            if *count == 0 {
                self.failed.remove(&key.topic_id);
            }
        }
    }

    pub(super) fn failed(&self) -> &BTreeMap<TopicId, usize> {
        &self.failed
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&LogKey, &HostedPartition)> {
        self.iter_after(None)
    }

    /// The partitions after `after`, shard by shard. Lets callers go through all of them in steps.
    pub(super) fn iter_after(
        &self,
        after: Option<LogKey>,
    ) -> impl Iterator<Item = (&LogKey, &HostedPartition)> {
        let first = after.map(|key| self.sharding.of(key));
        let shards = self.sharding.all().filter(move |id| Some(*id) >= first);
        shards.flat_map(move |id| (self.shard(id).partitions).iter_after(after.filter(|_| Some(id) == first)))
    }

    /// Whether a partition comes after another one in [`Self::iter_after`].
    pub(super) fn is_after(&self, key: LogKey, other: LogKey) -> bool {
        (self.sharding.of(key), key) > (self.sharding.of(other), other)
    }

    pub(super) fn key_after(&self, after: Option<LogKey>) -> Option<LogKey> {
        self.iter_after(after).next().map(|(key, _)| *key)
    }

    /// The number of partitions up to `last`. Iterates over all later ones.
    pub(super) fn count_up_to(&self, last: LogKey) -> usize {
        self.len - self.iter_after(Some(last)).count()
    }

    /// The number of logs that are being opened.
    pub(super) fn opening(&self) -> usize {
        self.opening
    }
}
