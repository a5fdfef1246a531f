//! Time, and the identifiers that the core shares with its driver.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use klamm_protocol::Str;
use klamm_security::Identity;
use klamm_storage::LogKey;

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

/// What the core has to know about a connection.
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
    pub fn of(connection: &ConnectionInfo) -> Account {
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

/// The receiver of an asynchronous result: an answer of the controller, the result of a job, an offset that
/// is reached. The rooms below know a waiter by this value alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Waiter {
    /// A request of a client.
    Request(RequestId),
    /// A coordinator that loads this partition of its topic. The number tells this load from earlier ones.
    Load(LogKey, u64),
    /// The marker that ends a transaction in one partition, by its number.
    Marker(u64),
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
    /// No receiver: the controller removes expired delegation tokens, or makes the first users.
    Nobody,
    /// No receiver: a Metadata request has named a topic that is created automatically.
    NewTopic(Str),
}

/// A queue of disk work that is done in order. The metadata log has one and each log directory has one, so that no disk
/// waits for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LaneId(pub u32);

impl LaneId {
    /// The lane of the metadata log.
    pub const METADATA: LaneId = LaneId(0);

    /// The lane of the log directory at `index` in `log.dirs`.
    pub fn of_log_dir(index: usize) -> LaneId {
        LaneId(u32::try_from(index + 1).expect("nobody has four billion log directories"))
    }
}

/// Why the broker closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CloseReason {
    /// A request with `acks=0` failed: there is no answer that could say so (Kafka does the same).
    UnacknowledgedProduceFailed,
    /// A client without CLUSTER_ACTION sent a request that only nodes may send.
    NoNode,
    /// Another broker did not answer a request that this one relayed.
    RelayFailed,
    /// The broker shuts down.
    Shutdown,
}
