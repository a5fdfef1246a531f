//! Pools of connections for the coordinators' requests. Their responses wait for replication, and a connection returns
//! responses in order. So each request in flight has a connection of its own, which opens when it is first needed.

use klamm_protocol::ids::BrokerId;

/// The connections of one pool to one broker. While all are busy, requests gather and leave together.
const POOL_CONNECTIONS: u8 = 8;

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
    pub(crate) fn connections_to(self, broker: BrokerId) -> impl Iterator<Item = PooledConnection> {
        (0..POOL_CONNECTIONS).map(move |index| PooledConnection {
            broker,
            pool: self,
            index,
        })
    }
}

impl PooledConnection {
    /// Its number among the connections of all pools to its broker.
    pub(crate) fn number(self) -> u8 {
        self.pool as u8 * POOL_CONNECTIONS + self.index
    }
}
