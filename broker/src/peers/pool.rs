//! Pools of connections for the coordinators' requests. Their responses wait for replication, and a connection returns
//! responses in order. So each request in flight has a connection of its own, which opens when it is first needed.

use klamm_protocol::ids::BrokerId;

/// The connections of one pool to one broker. While all are busy, requests gather and leave together.
const POOL_CONNECTIONS: u8 = 8;

/// The byte of a call's id that names its connection, counted from the lowest. The highest names the shard.
const ID_BYTE: usize = 6;

/// The kinds of requests that never wait for each other. A check may wait at its coordinator for markers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConnectionPool {
    /// AddPartitionsToTxn, which adds partitions or verifies them.
    TransactionChecks,
    /// WriteTxnMarkers.
    Markers,
    /// Requests to the share coordinator.
    ShareStates,
}

/// One connection of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PooledConnection {
    pub broker: BrokerId,
    pub pool: ConnectionPool,
    index: u8,
}

impl ConnectionPool {
    pub fn connections_to(self, broker: BrokerId) -> impl Iterator<Item = PooledConnection> {
        (0..POOL_CONNECTIONS).map(move |index| PooledConnection {
            broker,
            pool: self,
            index,
        })
    }
}

impl PooledConnection {
    /// Makes a call's id name this connection, since the released `PeerCall` cannot get a field for it.
    pub fn mark_call_id(self, id: u64) -> u64 {
        let mut bytes = id.to_le_bytes();
        bytes[ID_BYTE] = 1 + self.pool as u8 * POOL_CONNECTIONS + self.index;
        u64::from_le_bytes(bytes)
    }

    /// The number, among all pools, of the connection that has marked a call's id.
    pub(super) fn number_in(call_id: u64) -> Option<u8> {
        call_id.to_le_bytes()[ID_BYTE].checked_sub(1)
    }
}
