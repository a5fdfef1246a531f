//! Time, and the identifiers that the state machines share with their driver.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use klamm_protocol::Str;
use klamm_security::Identity;
use klamm_storage::LogKey;

use super::limits::SHARDS_MAX;

/// The current time. The driver passes it in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Now {
    /// Monotonic milliseconds since the process began: deadlines use this clock.
    pub elapsed_ms: u64,
    /// Milliseconds since the Unix epoch: timestamps in records use this clock. It may jump.
    pub unix_ms: i64,
}

/// Identifies a client connection; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

impl ConnectionId {
    /// The ids of all its requests.
    pub(crate) fn requests(self) -> std::ops::RangeInclusive<RequestId> {
        let at = |sequence| RequestId {
            connection: self,
            sequence,
        };
        at(0)..=at(u64::MAX)
    }
}

/// What the state machine has to know about a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// The listener that accepted it. It decides which address of the broker the client is given.
    pub listener: Arc<str>,
    /// The client's address.
    pub peer: SocketAddr,
    /// The broker's address that the client connected to.
    pub local: SocketAddr,
    /// The client's principal.
    pub identity: Identity,
    /// Name and version of the client's library, if it sent them during the login.
    pub software: Option<(Str, Str)>,
}

/// On whose behalf work is done.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Account {
    /// Work that no connection has asked for.
    #[default]
    Broker,
    Principal(Arc<str>),
    /// The clients at this address that have not logged in.
    Address(IpAddr),
}

impl Account {
    pub(crate) fn of(connection: &ConnectionInfo) -> Account {
        match connection.identity.is_anonymous() {
            true => Account::Address(connection.peer.ip().to_canonical()),
            false => Account::Principal(Arc::clone(connection.identity.principal())),
        }
    }
}

/// One request of one connection. Sequences count up from 0 on each connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    /// The connection that asked.
    pub connection: ConnectionId,
    /// The request's number on its connection.
    pub sequence: u64,
}

impl RequestId {
    /// The id of the request's part in a shard. The results of jobs find their shard by it.
    pub(crate) fn in_shard(self, shard: ShardId) -> RequestId {
        RequestId {
            sequence: shard.mark(self.sequence),
            ..self
        }
    }

    /// The shard of a part; `None` for the id of a whole request.
    pub(crate) fn shard(self) -> Option<ShardId> {
        ShardId::marked_in(self.sequence)
    }

    /// The id of the whole request.
    pub(crate) fn whole(self) -> RequestId {
        RequestId {
            sequence: self.sequence & ((1 << MARK_SHIFT) - 1),
            ..self
        }
    }
}

/// Numbers that count requests leave their highest byte to [`ShardId::mark`].
const MARK_SHIFT: u32 = 56;

/// One of a broker's shards. Nothing on a disk or on the wire names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(u8);

impl ShardId {
    /// Its index, from 0 on.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }

    /// Marks a number as this shard's.
    pub(crate) fn mark(self, number: u64) -> u64 {
        number | (u64::from(self.0) + 1) << MARK_SHIFT
    }

    /// The shard that has marked a number, if any has.
    pub(crate) fn marked_in(number: u64) -> Option<ShardId> {
        number.to_be_bytes()[0].checked_sub(1).map(ShardId)
    }
}

/// How many shards a broker has, and which of them has a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sharding(u8);

impl Sharding {
    /// So many shards, but at least one and at most 64.
    pub fn new(count: usize) -> Sharding {
        Sharding(count.clamp(1, SHARDS_MAX) as u8)
    }

    /// The number of shards.
    pub fn count(self) -> usize {
        usize::from(self.0)
    }

    /// All shards, in order.
    pub fn all(self) -> impl Iterator<Item = ShardId> + Clone {
        (0..self.0).map(ShardId)
    }

    /// The shard of a partition. Those of a topic go round the shards, and each round begins one shard later: a broker
    /// that leads every third partition would otherwise use two of six shards.
    pub fn of(self, key: LogKey) -> ShardId {
        let [.., high, low] = key.topic_id.0.0;
        let (first, partition) = (u16::from_be_bytes([high, low]), key.partition.unsigned_abs());
        self.nth(u64::from(first) + u64::from(partition) + u64::from(partition / u32::from(self.0)))
    }

    /// The shard with this index, counted in a circle.
    pub(crate) fn nth(self, number: u64) -> ShardId {
        ShardId((number % u64::from(self.0)) as u8)
    }
}

/// A set of shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardSet(u64);

const _: () = assert!(SHARDS_MAX <= u64::BITS as usize);

impl ShardSet {
    pub(crate) fn of(shard: ShardId) -> ShardSet {
        ShardSet(1 << shard.0)
    }

    pub(crate) fn has(self, shard: ShardId) -> bool {
        self.0 & (1 << shard.0) != 0
    }

    pub(crate) fn insert(&mut self, shard: ShardId) {
        self.0 |= 1 << shard.0;
    }

    pub(crate) fn without(self, others: ShardSet) -> ShardSet {
        ShardSet(self.0 & !others.0)
    }

    pub(crate) fn with(self, others: ShardSet) -> ShardSet {
        ShardSet(self.0 | others.0)
    }

    pub(crate) fn count(self) -> usize {
        self.0.count_ones() as usize
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = ShardId> {
        let mut left = self.0;
        std::iter::from_fn(move || {
            let shard = (left != 0).then(|| ShardId(left.trailing_zeros() as u8))?;
            left &= left - 1;
            Some(shard)
        })
    }
}

/// The receiver of an asynchronous result: a response of the controller, the result of a job, an offset that is
/// reached. The modules below know a waiter by this value alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Waiter {
    /// A request of a client.
    Request(RequestId),
    /// A coordinator that loads this partition of its topic. The number tells this load from earlier ones.
    Load(LogKey, u64),
    /// The marker that ends a transaction in one partition, by its number.
    Marker(u64),
    /// Writes of a share group's state, by the number of their batch.
    ShareState(u64),
    /// The response to a sink's announcement of a batch.
    Announcement(RequestId),
    /// Dead letters of a share group, by the number of their batch.
    DeadLetters(u64),
    /// This broker's registration.
    Registration,
    /// This broker's heartbeat, also the one that announces its shutdown.
    Heartbeat,
    /// This broker as a leader: it has asked the controller to change ISRs.
    Isr,
    /// This broker as a leader: it has proposed changes of tiers.
    Tiers,
    /// The transaction coordinator, for a block of producer ids.
    ProducerIds,
    /// No receiver: the controller removes expired delegation tokens, makes the first users, or takes a lease back.
    NoReceiver,
    /// No receiver: a Metadata request has named a topic that is created automatically.
    NewTopic(Str),
}

/// A queue of disk work that is done in order. The metadata log has one and each log directory has one, so that no disk
/// waits for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IoQueueId(pub u32);

impl IoQueueId {
    /// The I/O queue of the metadata log.
    pub(crate) const METADATA: IoQueueId = IoQueueId(0);

    /// The I/O queue of the log directory at `index` in `log.dirs`.
    pub(crate) fn of_log_dir(index: usize) -> IoQueueId {
        IoQueueId(u32::try_from(index + 1).expect("nobody has four billion log directories"))
    }
}

/// Why the broker closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CloseReason {
    /// A request with `acks=0` failed: there is no response that could say so (Kafka does the same).
    UnacknowledgedProduceFailed,
    /// A client without CLUSTER_ACTION sent a request that only nodes may send.
    NoNode,
    /// Another broker did not respond to a request that this one relayed.
    RelayFailed,
    /// The broker shuts down.
    Shutdown,
}

#[cfg(test)]
mod tests {
    use klamm_protocol::Uuid;
    use klamm_protocol::ids::TopicId;

    use super::*;

    #[test]
    fn every_third_partition_of_a_topic_is_spread_over_all_shards() {
        let topic_id = TopicId(Uuid([7; 16]));
        for (count, step) in [(6, 1), (6, 3), (8, 2), (64, 1)] {
            let sharding = Sharding::new(count);
            let mut loads = vec![0; count];
            for partition in (0..(count * count) as i32).step_by(step) {
                loads[sharding.of(LogKey { topic_id, partition }).index()] += 1;
            }
            assert_eq!(loads, vec![count / step; count], "{count} shards, step {step}");
        }
    }
}
