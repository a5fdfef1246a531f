//! Requests to other brokers, as data.
//!
//! For each [`Effect::Send`](crate::Effect::Send) that a state machine returns, it gets exactly one
//! [`Event::Reply`](crate::Event::Reply): the response, or why there is none. The driver keeps the connections; this
//! module looks up no address and opens no socket. A request that failed may have been carried out all the same.

mod pool;
pub(crate) mod replicated;

use std::hash::{DefaultHasher, Hasher};

use bytes::Bytes;
use klamm_client::Call;
use klamm_client::connection::{ConnectionError, ConnectionStateMachine, decode};
use klamm_protocol::Str;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::{
    add_partitions_to_txn, allocate_producer_ids, alter_partition, backup, broker_heartbeat,
    broker_registration, delete_share_group_state, fetch, initialize_share_group_state, list_offsets, nodes,
    produce, read_share_group_state, read_share_group_state_summary, write_share_group_state,
    write_txn_markers,
};
pub(crate) use pool::{ConnectionPool, PooledConnection};

use crate::{RequestId, ShardId};

/// How long an open connection to a controller may stay silent. A controller takes a closed connection for a crash, so
/// it has to outlast the queues of a link that replication fills.
pub(crate) const CONTROLLER_SILENCE_MS: u64 = 5_000;
/// The same for the connection of a broker's heartbeats. A response that waits for a commit takes two round trips.
pub(crate) const HEARTBEAT_SILENCE_MS: u64 = 9_000;

/// The broker's client id at other brokers.
pub(crate) const BROKER_CLIENT_ID: Str = Str::from_static("klamm-broker");

/// The most connections to another broker for dead letters.
const DEAD_LETTER_CONNECTIONS: u64 = 8;

/// The address of another broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its node id.
    pub id: BrokerId,
    /// Its host.
    pub host: Str,
    /// Its port.
    pub port: u16,
}

/// What a connection to another broker is for. Each channel has its own connection, which carries one request at a
/// time, in order; only a [pipelined](Channel::is_pipelined) one carries several. Channels never wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Channel {
    /// The metadata quorum.
    Quorum,
    /// Requests of a broker to the active controller.
    Controller,
    /// Requests of clients, forwarded to the active controller. They need the control plane there, and heartbeats must
    /// not wait for that.
    Forward,
    /// Fetches of the metadata log, which may wait for new records.
    Metadata,
    /// Requests between coordinators and leaders of partitions.
    Coordinator,
    /// Fetches of followers.
    Replica,
    /// Fetches of a replica that repairs its log. They must not wait behind a follower's fetch.
    Repair,
    /// The steps of a backup. Producers wait for two of them.
    Backup,
}

impl Channel {
    /// Whether the quorum sends on this channel, and gets its replies. The control plane has all others.
    pub(crate) fn is_of_quorum(self) -> bool {
        matches!(self, Channel::Quorum | Channel::Metadata)
    }

    /// Whether its responses may be large. Its timeouts then count the time in which no byte arrives.
    pub fn carries_records(self) -> bool {
        matches!(self, Channel::Replica | Channel::Repair | Channel::Metadata)
    }

    /// Whether a request is sent before earlier ones have their responses. Raft sends a heartbeat every 100 ms, so on a
    /// longer round trip its messages would queue up for seconds.
    pub fn is_pipelined(self) -> bool {
        matches!(self, Channel::Replica | Channel::Quorum)
    }

    /// Whether the channel leads to a controller's listener.
    pub(crate) fn is_to_controller(self) -> bool {
        match self {
            Channel::Quorum | Channel::Controller | Channel::Forward | Channel::Metadata => true,
            Channel::Coordinator | Channel::Replica | Channel::Repair | Channel::Backup => false,
        }
    }
}

/// The purpose of a request to another broker. It decides which module gets the reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CallPurpose {
    /// Messages to this member of the metadata quorum, by its Raft id.
    Quorum(u64),
    /// A fetch of the metadata log.
    Metadata,
    /// A request of this broker to the controller, by its token.
    Controller(u64),
    /// A client's request that this broker has forwarded to the controller.
    Forwarded(RequestId),
    /// A client's TxnOffsetCommit that this broker has forwarded to the group's coordinator.
    ForwardedCommit(RequestId),
    /// The first users. The metadata shows whether the controller has made them.
    FirstUsers,
    /// Whether the other voter has a leader.
    Isolation,
    /// A follower's fetch from the other broker.
    Records,
    /// Batches for the repair of a log.
    Repair,
    /// Whether another replica can read batches that are damaged here.
    Probe,
    /// The oldest batches of a log that lacks them.
    Refill,
    /// Where leader epochs have ended, for committed offsets.
    EpochEnds,
    /// Where logs end, for offsets that are being committed.
    LogEnds,
    /// What coordinators know of transactions that may hang.
    TransactionOutcomes,
    /// The batch of a coordinator's requests that this connection carries.
    Batch(PooledConnection),
    /// The end of a log that a share group reads, by the number of the request.
    ShareLogEnd(u64),
    /// Dead letters of a share group, by the number of their batch.
    DeadLetters(u64),
    /// A step of a backup, by the number of the attempt.
    Backup(i64),
    /// A step of a cut for a link: the number of the cut, and the step.
    Cut(i64, i8),
}

/// A request to another broker.
#[derive(Clone, Debug)]
pub struct PeerCall {
    /// The broker that gets it.
    pub to: Peer,
    /// The connection that carries it.
    pub channel: Channel,
    /// The number of a pool's connection, if the request goes over that instead.
    pub pooled_connection: Option<u8>,
    /// The state machine's number for the request, which the reply repeats.
    pub id: u64,
    /// How long the reply may take, connecting included: see [`Channel::carries_records`] and
    /// [`PeerCall::response_timeout_ms_min`].
    pub timeout_ms: u64,
    /// The request.
    pub request: PeerRequest,
}

/// The result of a [`PeerCall`].
#[derive(Clone, Debug)]
pub struct PeerReply {
    /// The broker that got the request.
    pub from: BrokerId,
    /// The connection that carried it.
    pub channel: Channel,
    /// [`PeerCall::id`].
    pub id: u64,
    /// Its response, or why there is none.
    pub response: Result<PeerResponse, ConnectionError>,
}

impl PeerCall {
    /// The shard that sends it; `None` for the control plane and the quorum. Each shard has connections of its own.
    pub fn shard(&self) -> Option<ShardId> {
        ShardId::marked_in(self.id)
    }

    /// The number of the extra connection that this call uses; `None` for its channel's usual one. A Produce between
    /// brokers carries dead letters, which wait for the followers of their topic. So they share no connection with
    /// other requests, and seldom one with another topic. Markers, checks and share states have a pool each.
    #[inline]
    pub fn side_connection(&self) -> Option<u64> {
        if let Some(pooled) = self.pooled_connection {
            return Some(DEAD_LETTER_CONNECTIONS + u64::from(pooled));
        }
        if let (Channel::Controller, PeerRequest::FollowMetadata(_)) = (self.channel, &self.request) {
            // The short timeout of a probe must not close the connection of the heartbeats.
            return Some(0);
        }
        let PeerRequest::Produce(request) = &self.request else {
            return None;
        };
        let mut hasher = DefaultHasher::new();
        hasher.write(request.topic_data.first()?.name.as_bytes());
        Some(hasher.finish() % DEAD_LETTER_CONNECTIONS)
    }

    /// The least time that the response gets once the request is sent, however short `timeout_ms` is.
    pub fn response_timeout_ms_min(&self) -> u64 {
        match (self.channel, &self.request) {
            // A node that has lost its session and its controller has to try the next voter soon.
            (Channel::Controller, PeerRequest::FollowMetadata(_)) => 0,
            (Channel::Controller, _) => HEARTBEAT_SILENCE_MS,
            (Channel::Quorum, _) => CONTROLLER_SILENCE_MS,
            _ => 0,
        }
    }

    /// The reply to this call. It verifies the records that a follower has fetched, so call it outside the state
    /// machine's lock.
    #[inline]
    pub fn reply(&self, mut result: Result<PeerResponse, ConnectionError>) -> PeerReply {
        if let (Channel::Replica, Ok(PeerResponse::Fetch(response))) = (self.channel, &mut result) {
            replicated::verify(response);
        }
        PeerReply {
            from: self.to.id,
            channel: self.channel,
            id: self.id,
            response: result,
        }
    }
}

macro_rules! peer_apis {
    ($($name:ident $request:ty,)*) => {
        /// A request between brokers.
        #[derive(Clone, Debug)]
        pub enum PeerRequest {
            $(#[doc = concat!("A ", stringify!($name), " request.")] $name($request),)*
        }

        /// A response between brokers.
        #[derive(Clone, Debug)]
        pub enum PeerResponse {
            $(#[doc = concat!("A ", stringify!($name), " response.")] $name(<$request as Call>::Response),)*
        }

        impl PeerRequest {
            /// Kafka's name of the API.
            pub(crate) fn name(&self) -> &'static str {
                match self {
                    $(PeerRequest::$name(_) => <$request as Call>::NAME,)*
                }
            }

            /// Encodes the request for a connection. Also returns the version that it chose.
            ///
            /// # Errors
            /// [`ConnectionError::NotServed`] if the other broker serves no common version.
            pub fn encode<T>(&self, connection: &mut ConnectionStateMachine<T>, token: T) -> Result<(i16, Vec<Bytes>), ConnectionError> {
                match self {
                    $(PeerRequest::$name(request) => connection.request(request, token),)*
                }
            }

            /// Decodes the response, given without its length.
            ///
            /// # Errors
            /// [`ConnectionError::Decode`].
            pub fn decode_response(&self, version: i16, response: Bytes) -> Result<PeerResponse, ConnectionError> {
                match self {
                    $(PeerRequest::$name(_) => decode::<$request>(response, version).map(PeerResponse::$name),)*
                }
            }

        }
    };
}

// A request needs a line in the table of `klamm_client::Call` too, with the versions that this broker sends.
peer_apis! {
    AddPartitionsToTxn add_partitions_to_txn::AddPartitionsToTxnRequest,
    WriteTxnMarkers write_txn_markers::WriteTxnMarkersRequest,
    Produce produce::ProduceRequest,
    Fetch fetch::FetchRequest,
    AlterPartition alter_partition::AlterPartitionRequest,
    BrokerRegistration broker_registration::BrokerRegistrationRequest,
    BrokerHeartbeat broker_heartbeat::BrokerHeartbeatRequest,
    AllocateProducerIds allocate_producer_ids::AllocateProducerIdsRequest,
    QuorumMessages nodes::QuorumMessagesRequest,
    FollowMetadata nodes::FollowMetadataRequest,
    FetchImage nodes::FetchImageRequest,
    Forward nodes::ForwardRequest,
    JoinQuorum nodes::JoinQuorumRequest,
    AlterTiers nodes::AlterTiersRequest,
    Backup backup::BackupRequest,
    ListOffsets list_offsets::ListOffsetsRequest,
    InitializeShareGroupState initialize_share_group_state::InitializeShareGroupStateRequest,
    ReadShareGroupState read_share_group_state::ReadShareGroupStateRequest,
    WriteShareGroupState write_share_group_state::WriteShareGroupStateRequest,
    DeleteShareGroupState delete_share_group_state::DeleteShareGroupStateRequest,
    ReadShareGroupStateSummary read_share_group_state_summary::ReadShareGroupStateSummaryRequest,
}
