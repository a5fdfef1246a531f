//! The partitions of one shard, and the state of each.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use klamm_protocol::ErrorCode;
use klamm_protocol::ids::TopicId;
use klamm_protocol::record::BatchHeader;
use klamm_storage::LogKey;

use crate::IoQueueId;
use crate::log_dirs::LogLocation;
use crate::replica::partition::Partition;

/// Logged for an I/O error of a linked log.
pub(super) const LINK_FAILED: &str = "the disk behind the log's link has failed, and its partition is out of service: repair \
                                      that disk, and restart the broker";

/// Most refused batches that are remembered for logs that are not open yet.
const REFUSED_MAX: usize = 10_000;

/// The state of a partition of this broker.
pub(crate) enum HostedPartition {
    /// Its log is not open, as nothing has needed it yet and there may be very many. A request or the periodic work has
    /// it opened (`Replicas::want_open`).
    Idle(LogLocation),
    /// A job opens or recovers its log. Holds the I/O queue of its directory.
    Opening(IoQueueId),
    /// Its log is open.
    Online(Box<Partition>),
    /// It is out of service, for this reason. If it has no log directory, the I/O queue is that of the metadata log.
    Failed(IoQueueId, OfflineReason),
}

/// Why a partition is out of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OfflineReason {
    /// Its log directory failed or is missing.
    Disk,
    /// Its log is damaged.
    Damage,
    /// There is no space to open its log.
    NoSpace,
}

impl HostedPartition {
    pub(super) fn is_opening(&self) -> bool {
        matches!(self, HostedPartition::Opening(_))
    }

    /// Whether its log is not open yet, but can be.
    pub(crate) fn is_unopened(&self) -> bool {
        matches!(self, HostedPartition::Opening(_) | HostedPartition::Idle(_))
    }

    /// The I/O queue of its log directory.
    pub(crate) fn io_queue(&self) -> IoQueueId {
        match self {
            HostedPartition::Idle(location) => location.io_queue,
            HostedPartition::Opening(io_queue) | HostedPartition::Failed(io_queue, _) => *io_queue,
            HostedPartition::Online(partition) => partition.io_queue,
        }
    }

    /// Whether it stays out of service until an operator acts.
    pub(crate) fn is_out_of_service(&self) -> bool {
        match self {
            HostedPartition::Failed(..) => true,
            HostedPartition::Online(partition) => partition.log.is_offline(),
            HostedPartition::Idle(_) | HostedPartition::Opening(_) => false,
        }
    }
}

/// Why a partition cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnavailableReason {
    /// This broker does not have it.
    Unknown,
    /// Another broker leads it.
    NotLeader,
    /// Its log is not open yet. A client that retries will find it open.
    Opening,
    /// It is out of service. Retrying does not help.
    Failed,
}

impl UnavailableReason {
    /// The error code for a client.
    pub(crate) fn code(self) -> ErrorCode {
        match self {
            UnavailableReason::Unknown => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            UnavailableReason::NotLeader | UnavailableReason::Opening => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            UnavailableReason::Failed => ErrorCode::KAFKA_STORAGE_ERROR,
        }
    }
}

/// The partitions of a shard. Invariant: the id of a deleted topic never comes back.
#[derive(Default)]
pub(super) struct PartitionMap {
    slots: BTreeMap<LogKey, HostedPartition>,
    /// The number of partitions of each topic in the whole cluster.
    counts: BTreeMap<TopicId, i32>,
    /// The first refused batch of each producer whose log was not open yet. The log has to know them once it opens.
    refused: BTreeMap<(LogKey, i64), BatchHeader>,
}

impl PartitionMap {
    /// A partition whose log is open, for changes.
    pub(crate) fn online_mut(&mut self, key: &LogKey) -> Result<&mut Partition, UnavailableReason> {
        match self.slots.get_mut(key) {
            Some(HostedPartition::Online(partition)) if partition.log.is_offline() => {
                Err(UnavailableReason::Failed)
            }
            Some(HostedPartition::Online(partition)) => Ok(partition),
            Some(HostedPartition::Idle(_) | HostedPartition::Opening(_)) => Err(UnavailableReason::Opening),
            Some(HostedPartition::Failed(..)) => Err(UnavailableReason::Failed),
            None => Err(missing(&self.counts, key)),
        }
    }

    /// A partition whose log is open.
    pub(crate) fn online(&self, key: &LogKey) -> Result<&Partition, UnavailableReason> {
        match self.slots.get(key) {
            Some(HostedPartition::Online(partition)) if partition.log.is_offline() => {
                Err(UnavailableReason::Failed)
            }
            Some(HostedPartition::Online(partition)) => Ok(partition),
            Some(HostedPartition::Idle(_) | HostedPartition::Opening(_)) => Err(UnavailableReason::Opening),
            Some(HostedPartition::Failed(..)) => Err(UnavailableReason::Failed),
            None => Err(missing(&self.counts, key)),
        }
    }

    /// Sets the number of partitions of a topic; `None` if the topic is gone.
    pub(crate) fn counts(&mut self, topic: TopicId, partitions: Option<i32>) {
        match partitions {
            Some(count) => drop(self.counts.insert(topic, count)),
            None => drop(self.counts.remove(&topic)),
        }
    }

    pub(crate) fn get_mut(&mut self, key: &LogKey) -> Option<&mut HostedPartition> {
        self.slots.get_mut(key)
    }

    pub(crate) fn get(&self, key: &LogKey) -> Option<&HostedPartition> {
        self.slots.get(key)
    }

    /// Returns the previous state of the partition, if it had one.
    pub(crate) fn insert(&mut self, key: LogKey, slot: HostedPartition) -> Option<HostedPartition> {
        self.slots.insert(key, slot)
    }

    /// Remembers a batch that is refused because its log is not open yet.
    pub(crate) fn refuse_unopened(&mut self, key: LogKey, header: &BatchHeader) {
        if header.has_producer_id() && self.refused.len() < REFUSED_MAX {
            self.refused.entry((key, header.producer_id)).or_insert(*header);
        }
    }

    /// Takes the batches that were refused before a log was open.
    pub(crate) fn take_refused(&mut self, key: LogKey) -> Vec<BatchHeader> {
        let of_log = (key, i64::MIN)..=(key, i64::MAX);
        self.refused
            .extract_if(of_log, |_, _| true)
            .map(|(_, header)| header)
            .collect()
    }

    pub(crate) fn remove(&mut self, key: &LogKey) -> Option<HostedPartition> {
        self.take_refused(*key);
        self.slots.remove(key)
    }

    /// The partitions after `after`, or all, in order.
    pub(crate) fn iter_after(
        &self,
        after: Option<LogKey>,
    ) -> impl Iterator<Item = (&LogKey, &HostedPartition)> {
        self.slots.range((after.map_or(Unbounded, Excluded), Unbounded))
    }
}

fn missing(counts: &BTreeMap<TopicId, i32>, key: &LogKey) -> UnavailableReason {
    let count = counts.get(&key.topic_id).copied().unwrap_or(0);
    match (0..count).contains(&key.partition) {
        true => UnavailableReason::NotLeader,
        false => UnavailableReason::Unknown,
    }
}
