//! The API table: the supported APIs, their versions and types. ApiVersions is built from it alone.
//!
//! [`decode`] and [`encode`] are pure and run in the connection's task, so that connections parse and check their bytes
//! in parallel; the decoded request goes to a shard or the [`crate::ControlPlane`]. ApiVersions does not list an API
//! that is not in the table, and a request for one closes the connection, as in Kafka.
//!
//! This module bounds what a request of any API may cost. It names at most [`REQUEST_ELEMENTS_MAX`] elements, each
//! counted once (`dedup`); the control plane handles a limited number of them at a time (`chunks`); the response has at
//! most [`RESPONSE_BYTES_MAX`] bytes.

pub(crate) mod chunks;
mod dedup;
pub(crate) mod mirrored;
pub mod nodes;
pub(crate) mod produced;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use klamm_protocol::frame::{self, RequestHeader};
use klamm_protocol::messages::*;
use klamm_protocol::{DecodeError, Decoder, EncodeError, Encoder, ErrorCode, Message, Records, Str};
use klamm_storage::LogKey;

use self::mirrored::MirrorCall;
use self::produced::ProduceCall;
use crate::IoQueueId;
use crate::base::limits::REQUEST_ELEMENTS_MAX;

/// Most bytes of a response, records not counted.
pub(crate) const RESPONSE_BYTES_MAX: usize = crate::base::limits::RESPONSE_BYTES_MAX;

/// Up to this size, a request's texts share its frame. In a longer one, a client id would keep the whole frame in
/// memory while the request waits, and no budget counts that.
const SHARED_TEXTS_BYTES_MAX: usize = 16 << 10;

/// One row: an API and the range of its versions that is supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportedApi {
    /// Kafka's number for the API.
    pub key: i16,
    /// Kafka's name for it.
    pub name: &'static str,
    /// The lowest version that is supported.
    pub min: i16,
    /// The highest version that is supported.
    pub max: i16,
}

macro_rules! served {
    ($($key:literal $name:ident $min:literal..=$max:literal $request:ty => $response:ty,)*) => {
        /// A decoded request of a supported API.
        #[derive(Clone, Debug)]
        pub enum Request {
            $(#[doc = concat!("A ", stringify!($name), " request.")] $name($request),)*
            /// ApiVersions in a version that this broker does not know. The response has version 0 and lists the known
            /// versions (KIP-511).
            UnsupportedApiVersions,
            /// A request of another node, on a controller's listener.
            Node(Box<nodes::NodeRequest>),
            /// The continuation of a request that has got a partial response. No client can send this.
            Rest(Box<RequestContinuation>),
        }

        /// A response of a supported API.
        #[derive(Clone, Debug)]
        pub enum Response {
            $(#[doc = concat!("A ", stringify!($name), " response.")] $name($response),)*
            /// The encoded response to a long request, joined from the responses to its chunks; or a relayed one.
            Joined(Result<Vec<Bytes>, ResponseError>),
            /// A response to another node.
            Node(Box<nodes::NodeResponse>),
            /// The beginning of a long response, and the request that continues it. [`crate::connection::Connection`]
            /// joins the parts.
            Part(Box<(Response, Inbound)>),
        }

        $(impl From<$response> for Response {
            fn from(response: $response) -> Self {
                Response::$name(response)
            }
        })*

        /// Every supported API, by key.
        pub const SERVED: &[SupportedApi] = &[
            $(SupportedApi { key: $key, name: stringify!($name), min: $min, max: $max },)*
        ];

        /// Kafka's name for the API of a request.
        pub(crate) fn name_of(request: &Request) -> &'static str {
            match request {
                $(Request::$name(_) => stringify!($name),)*
                Request::UnsupportedApiVersions => "ApiVersions",
                Request::Node(_) => "a request between nodes",
                Request::Rest(rest) => name_of(&rest.request),
            }
        }

        /// `None`: the API or version is not supported.
        fn decode_body(key: i16, version: i16, input: &mut Decoder) -> Option<Result<Request, DecodeError>> {
            match key {
                $($key => Some(<$request>::decode(input, version).map(Request::$name)),)*
                _ => None,
            }
        }

        impl Response {
            fn encode(&self, version: i16, correlation_id: i32) -> Result<Encoded, ResponseError> {
                let written = match self {
                    $(Response::$name(body) => frame::write_response($key, version, correlation_id, body)?,)*
                    Response::Joined(joined) => return joined.clone().map(Encoded::Parts),
                    Response::Node(response) => return Ok(Encoded::Parts(response.encode(version, correlation_id)?)),
                    Response::Part(part) => return part.0.encode(version, correlation_id),
                };
                Ok(written.finish_unshared().map_or_else(Encoded::Parts, Encoded::Whole))
            }

            /// Calls `visit` for each error in the response. The joined response to a long request has none: its chunks
            /// had them.
            pub(crate) fn errors(&self, visit: &mut dyn FnMut(ErrorCode)) {
                let mut visit = |code: ErrorCode| {
                    if !code.is_none() {
                        visit(code);
                    }
                };
                match self {
                    $(Response::$name(body) => klamm_protocol::Struct::errors(body, &mut visit),)*
                    Response::Part(part) => part.0.errors(&mut visit),
                    Response::Joined(_) | Response::Node(_) => {}
                }
            }

            /// The field that tells the client how long it is throttled, if the response has one.
            pub(crate) fn throttle_time_ms(&mut self) -> Option<&mut i32> {
                match self {
                    $(Response::$name(body) => klamm_protocol::Struct::throttle_time_ms(body),)*
                    Response::Part(part) => part.0.throttle_time_ms(),
                    Response::Joined(_) | Response::Node(_) => None,
                }
            }

            /// Decodes the response of another node, given without its length.
            ///
            /// # Errors
            /// Bytes that are no response of this API in this version.
            pub(crate) fn decode(key: i16, version: i16, reply: Bytes) -> Result<Response, DecodeError> {
                let mut input = Decoder::new(reply);
                match key {
                    $($key => {
                        frame::decode_response_header::<$response>(&mut input, key, version)?;
                        <$response>::decode(&mut input, version).map(Response::$name)
                    })*
                    _ => Err(DecodeError::Key { key }),
                }
            }
        }
    };
}

served! {
    0 Produce 0..=13 ProduceCall => produce::ProduceResponse,
    1 Fetch 0..=18 fetch::FetchRequest => fetch::FetchResponse,
    2 ListOffsets 0..=11 list_offsets::ListOffsetsRequest => list_offsets::ListOffsetsResponse,
    3 Metadata 0..=13 metadata::MetadataRequest => metadata::MetadataResponse,
    8 OffsetCommit 0..=10 offset_commit::OffsetCommitRequest => offset_commit::OffsetCommitResponse,
    9 OffsetFetch 0..=10 offset_fetch::OffsetFetchRequest => offset_fetch::OffsetFetchResponse,
    10 FindCoordinator 0..=6 find_coordinator::FindCoordinatorRequest => find_coordinator::FindCoordinatorResponse,
    11 JoinGroup 0..=9 join_group::JoinGroupRequest => join_group::JoinGroupResponse,
    12 Heartbeat 0..=4 heartbeat::HeartbeatRequest => heartbeat::HeartbeatResponse,
    13 LeaveGroup 0..=5 leave_group::LeaveGroupRequest => leave_group::LeaveGroupResponse,
    14 SyncGroup 0..=5 sync_group::SyncGroupRequest => sync_group::SyncGroupResponse,
    15 DescribeGroups 0..=6 describe_groups::DescribeGroupsRequest => describe_groups::DescribeGroupsResponse,
    16 ListGroups 0..=5 list_groups::ListGroupsRequest => list_groups::ListGroupsResponse,
    17 SaslHandshake 0..=1 sasl_handshake::SaslHandshakeRequest => sasl_handshake::SaslHandshakeResponse,
    18 ApiVersions 0..=5 api_versions::ApiVersionsRequest => api_versions::ApiVersionsResponse,
    19 CreateTopics 0..=7 create_topics::CreateTopicsRequest => create_topics::CreateTopicsResponse,
    20 DeleteTopics 0..=6 delete_topics::DeleteTopicsRequest => delete_topics::DeleteTopicsResponse,
    21 DeleteRecords 0..=2 delete_records::DeleteRecordsRequest => delete_records::DeleteRecordsResponse,
    22 InitProducerId 0..=5 init_producer_id::InitProducerIdRequest => init_producer_id::InitProducerIdResponse,
    23 OffsetForLeaderEpoch 0..=4 offset_for_leader_epoch::OffsetForLeaderEpochRequest => offset_for_leader_epoch::OffsetForLeaderEpochResponse,
    24 AddPartitionsToTxn 0..=5 add_partitions_to_txn::AddPartitionsToTxnRequest => add_partitions_to_txn::AddPartitionsToTxnResponse,
    25 AddOffsetsToTxn 0..=4 add_offsets_to_txn::AddOffsetsToTxnRequest => add_offsets_to_txn::AddOffsetsToTxnResponse,
    26 EndTxn 0..=5 end_txn::EndTxnRequest => end_txn::EndTxnResponse,
    27 WriteTxnMarkers 0..=2 write_txn_markers::WriteTxnMarkersRequest => write_txn_markers::WriteTxnMarkersResponse,
    28 TxnOffsetCommit 0..=6 txn_offset_commit::TxnOffsetCommitRequest => txn_offset_commit::TxnOffsetCommitResponse,
    29 DescribeAcls 0..=3 describe_acls::DescribeAclsRequest => describe_acls::DescribeAclsResponse,
    30 CreateAcls 0..=3 create_acls::CreateAclsRequest => create_acls::CreateAclsResponse,
    31 DeleteAcls 0..=3 delete_acls::DeleteAclsRequest => delete_acls::DeleteAclsResponse,
    32 DescribeConfigs 0..=4 describe_configs::DescribeConfigsRequest => describe_configs::DescribeConfigsResponse,
    33 AlterConfigs 0..=2 alter_configs::AlterConfigsRequest => alter_configs::AlterConfigsResponse,
    34 AlterReplicaLogDirs 0..=2 alter_replica_log_dirs::AlterReplicaLogDirsRequest => alter_replica_log_dirs::AlterReplicaLogDirsResponse,
    35 DescribeLogDirs 0..=5 describe_log_dirs::DescribeLogDirsRequest => describe_log_dirs::DescribeLogDirsResponse,
    36 SaslAuthenticate 0..=2 sasl_authenticate::SaslAuthenticateRequest => sasl_authenticate::SaslAuthenticateResponse,
    37 CreatePartitions 0..=3 create_partitions::CreatePartitionsRequest => create_partitions::CreatePartitionsResponse,
    38 CreateDelegationToken 0..=3 create_delegation_token::CreateDelegationTokenRequest => create_delegation_token::CreateDelegationTokenResponse,
    39 RenewDelegationToken 0..=2 renew_delegation_token::RenewDelegationTokenRequest => renew_delegation_token::RenewDelegationTokenResponse,
    40 ExpireDelegationToken 0..=2 expire_delegation_token::ExpireDelegationTokenRequest => expire_delegation_token::ExpireDelegationTokenResponse,
    41 DescribeDelegationToken 0..=3 describe_delegation_token::DescribeDelegationTokenRequest => describe_delegation_token::DescribeDelegationTokenResponse,
    42 DeleteGroups 0..=3 delete_groups::DeleteGroupsRequest => delete_groups::DeleteGroupsResponse,
    43 ElectLeaders 0..=2 elect_leaders::ElectLeadersRequest => elect_leaders::ElectLeadersResponse,
    44 IncrementalAlterConfigs 0..=1 incremental_alter_configs::IncrementalAlterConfigsRequest => incremental_alter_configs::IncrementalAlterConfigsResponse,
    45 AlterPartitionReassignments 0..=1 alter_partition_reassignments::AlterPartitionReassignmentsRequest => alter_partition_reassignments::AlterPartitionReassignmentsResponse,
    46 ListPartitionReassignments 0..=0 list_partition_reassignments::ListPartitionReassignmentsRequest => list_partition_reassignments::ListPartitionReassignmentsResponse,
    47 OffsetDelete 0..=0 offset_delete::OffsetDeleteRequest => offset_delete::OffsetDeleteResponse,
    48 DescribeClientQuotas 0..=1 describe_client_quotas::DescribeClientQuotasRequest => describe_client_quotas::DescribeClientQuotasResponse,
    49 AlterClientQuotas 0..=1 alter_client_quotas::AlterClientQuotasRequest => alter_client_quotas::AlterClientQuotasResponse,
    50 DescribeUserScramCredentials 0..=0 describe_user_scram_credentials::DescribeUserScramCredentialsRequest => describe_user_scram_credentials::DescribeUserScramCredentialsResponse,
    51 AlterUserScramCredentials 0..=0 alter_user_scram_credentials::AlterUserScramCredentialsRequest => alter_user_scram_credentials::AlterUserScramCredentialsResponse,
    55 DescribeQuorum 0..=2 describe_quorum::DescribeQuorumRequest => describe_quorum::DescribeQuorumResponse,
    57 UpdateFeatures 0..=2 update_features::UpdateFeaturesRequest => update_features::UpdateFeaturesResponse,
    60 DescribeCluster 0..=2 describe_cluster::DescribeClusterRequest => describe_cluster::DescribeClusterResponse,
    61 DescribeProducers 0..=0 describe_producers::DescribeProducersRequest => describe_producers::DescribeProducersResponse,
    64 UnregisterBroker 0..=0 unregister_broker::UnregisterBrokerRequest => unregister_broker::UnregisterBrokerResponse,
    65 DescribeTransactions 0..=0 describe_transactions::DescribeTransactionsRequest => describe_transactions::DescribeTransactionsResponse,
    66 ListTransactions 0..=2 list_transactions::ListTransactionsRequest => list_transactions::ListTransactionsResponse,
    68 ConsumerGroupHeartbeat 0..=1 consumer_group_heartbeat::ConsumerGroupHeartbeatRequest => consumer_group_heartbeat::ConsumerGroupHeartbeatResponse,
    69 ConsumerGroupDescribe 0..=1 consumer_group_describe::ConsumerGroupDescribeRequest => consumer_group_describe::ConsumerGroupDescribeResponse,
    71 GetTelemetrySubscriptions 0..=0 get_telemetry_subscriptions::GetTelemetrySubscriptionsRequest => get_telemetry_subscriptions::GetTelemetrySubscriptionsResponse,
    72 PushTelemetry 0..=0 push_telemetry::PushTelemetryRequest => push_telemetry::PushTelemetryResponse,
    74 ListConfigResources 0..=1 list_config_resources::ListConfigResourcesRequest => list_config_resources::ListConfigResourcesResponse,
    75 DescribeTopicPartitions 0..=0 describe_topic_partitions::DescribeTopicPartitionsRequest => describe_topic_partitions::DescribeTopicPartitionsResponse,
    76 ShareGroupHeartbeat 1..=1 share_group_heartbeat::ShareGroupHeartbeatRequest => share_group_heartbeat::ShareGroupHeartbeatResponse,
    77 ShareGroupDescribe 1..=1 share_group_describe::ShareGroupDescribeRequest => share_group_describe::ShareGroupDescribeResponse,
    78 ShareFetch 1..=2 share_fetch::ShareFetchRequest => share_fetch::ShareFetchResponse,
    79 ShareAcknowledge 1..=2 share_acknowledge::ShareAcknowledgeRequest => share_acknowledge::ShareAcknowledgeResponse,
    80 AddRaftVoter 0..=1 add_raft_voter::AddRaftVoterRequest => add_raft_voter::AddRaftVoterResponse,
    81 RemoveRaftVoter 0..=0 remove_raft_voter::RemoveRaftVoterRequest => remove_raft_voter::RemoveRaftVoterResponse,
    83 InitializeShareGroupState 0..=0 initialize_share_group_state::InitializeShareGroupStateRequest => initialize_share_group_state::InitializeShareGroupStateResponse,
    84 ReadShareGroupState 0..=0 read_share_group_state::ReadShareGroupStateRequest => read_share_group_state::ReadShareGroupStateResponse,
    85 WriteShareGroupState 0..=1 write_share_group_state::WriteShareGroupStateRequest => write_share_group_state::WriteShareGroupStateResponse,
    86 DeleteShareGroupState 0..=0 delete_share_group_state::DeleteShareGroupStateRequest => delete_share_group_state::DeleteShareGroupStateResponse,
    87 ReadShareGroupStateSummary 0..=1 read_share_group_state_summary::ReadShareGroupStateSummaryRequest => read_share_group_state_summary::ReadShareGroupStateSummaryResponse,
    88 StreamsGroupHeartbeat 0..=1 streams_group_heartbeat::StreamsGroupHeartbeatRequest => streams_group_heartbeat::StreamsGroupHeartbeatResponse,
    89 StreamsGroupDescribe 0..=1 streams_group_describe::StreamsGroupDescribeRequest => streams_group_describe::StreamsGroupDescribeResponse,
    90 DescribeShareGroupOffsets 0..=1 describe_share_group_offsets::DescribeShareGroupOffsetsRequest => describe_share_group_offsets::DescribeShareGroupOffsetsResponse,
    91 AlterShareGroupOffsets 0..=0 alter_share_group_offsets::AlterShareGroupOffsetsRequest => alter_share_group_offsets::AlterShareGroupOffsetsResponse,
    92 DeleteShareGroupOffsets 0..=0 delete_share_group_offsets::DeleteShareGroupOffsetsRequest => delete_share_group_offsets::DeleteShareGroupOffsetsResponse,
    20005 MirrorRecords 0..=0 MirrorCall => mirror_records::MirrorRecordsResponse,
    20007 Backup 0..=0 backup::BackupRequest => backup::BackupResponse,
}

/// The row of an API, if it is supported.
#[inline]
pub(crate) fn served(key: i16) -> Option<&'static SupportedApi> {
    row_of(key).map(|row| &SERVED[row])
}

/// The index of an API in [`SERVED`].
pub(crate) fn row_of(key: i16) -> Option<usize> {
    // Produce and Fetch need no search.
    let first = usize::try_from(key).ok();
    let first = first.filter(|row| SERVED.get(*row).is_some_and(|api| api.key == key));
    first.or_else(|| SERVED.binary_search_by_key(&key, |api| api.key).ok())
}

/// A request on its way to the state machine.
#[derive(Clone, Debug)]
pub struct Inbound {
    /// The header.
    pub header: RequestHeader,
    /// The body.
    pub request: Request,
    /// What it has cost before the state machine sees it.
    pub cost: RequestCost,
}

/// The continuation of a request whose response is too long for one event.
#[derive(Clone, Debug)]
pub struct RequestContinuation {
    pub(crate) request: Request,
    pub(crate) place: ResumePosition,
}

/// The position at which a response continues, if its request lists all resources of a kind.
#[derive(Clone, Debug, Default)]
pub(crate) struct ResumePosition {
    /// The last topic in the response so far.
    pub after: Option<Str>,
    /// The next partition of a coordinator's topic.
    pub coordinator_partition: i32,
    pub logs: DescribedLogs,
}

/// The partitions of a DescribeLogDirs so far. Clients expect each directory once, so only the last part has them.
#[derive(Clone, Debug, Default)]
pub(crate) struct DescribedLogs {
    /// By directory and topic.
    pub by_io_queue: BTreeMap<IoQueueId, BTreeMap<Str, Vec<describe_log_dirs::DescribeLogDirsPartition>>>,
    /// An estimate of their memory.
    pub bytes: usize,
    pub last: Option<LogKey>,
}

impl Request {
    /// Whether the request stays in memory until its response is ready: in a job, or as the rest of a list.
    pub(crate) fn is_kept(&self) -> bool {
        if let Request::Rest(rest) = self {
            return rest.request.is_kept();
        }
        matches!(
            self,
            Request::PushTelemetry(_)
                | Request::DescribeAcls(_)
                | Request::DescribeClientQuotas(_)
                | Request::DescribeUserScramCredentials(_)
                | Request::ListGroups(_)
                | Request::ListTransactions(_)
                | Request::ListConfigResources(_)
                | Request::ListPartitionReassignments(_)
        )
    }
}

/// What a request has cost before the state machine sees it. Its client's quotas are charged for that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCost {
    /// Bytes of its frame.
    pub bytes: usize,
    /// Microseconds that its connection has kept a thread busy since the previous request; 0 where nothing measures it.
    pub busy_us: u64,
}

impl Inbound {
    /// Whether this is a Produce. Only a Produce may be handled before earlier requests have their responses.
    pub(crate) fn is_produce(&self) -> bool {
        self.header.api_key == PRODUCE
    }
}

/// A response on its way to the connection, with what its encoding depends on.
#[derive(Clone, Debug)]
pub struct Outbound {
    /// The version to encode it in.
    pub version: i16,
    /// The correlation id of the request.
    pub correlation_id: i32,
    /// The body.
    pub response: Response,
}

impl Outbound {
    /// Bytes of records that are slices of a log's memory. The response itself takes no memory for them. Small
    /// batches and the records of a ShareFetch do not count: they are copied into the response.
    pub(crate) fn lent_bytes(&self) -> usize {
        let Response::Fetch(response) = &self.response else {
            return 0;
        };
        if self.version < CONVERTED_BELOW {
            return 0;
        }
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let parts = partitions
            .flat_map(|partition| &partition.records)
            .flat_map(Records::parts);
        parts
            .map(Bytes::len)
            .filter(|bytes| *bytes >= Encoder::MIN_REFERENCE_BYTES)
            .sum()
    }
}

/// Why a frame was refused. The connection is closed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum FrameError {
    /// An API key or version that this broker does not serve.
    #[error("{}{}", not_served(*.key, *.version), of_client(.client_id))]
    Unsupported {
        /// The API.
        key: i16,
        /// The requested version.
        version: i16,
        /// The client id.
        client_id: Option<Str>,
    },
    /// Bytes that are no request.
    #[error("undecodable request ({}{}): {error}", named(*.key, *.version), of_client(.client_id))]
    Undecodable {
        /// The API key, -1 if the frame is too short to have one.
        key: i16,
        /// The version, -1 if the frame is too short to have one.
        version: i16,
        /// The client id.
        client_id: Option<Str>,
        /// What was wrong.
        error: DecodeError,
    },
}

/// Characters of a client id in an error message.
const LOGGED_CLIENT_ID_MAX: usize = 100;

fn of_client(id: &Option<Str>) -> String {
    let truncated = |id: &Str| id.chars().take(LOGGED_CLIENT_ID_MAX).collect::<String>();
    id.as_ref()
        .map(|id| format!(", client id {:?}", truncated(id)))
        .unwrap_or_default()
}

fn named(key: i16, version: i16) -> String {
    match api(key) {
        Some(api) => format!("{} version {version}, API key {key}", api.name),
        None => format!("unknown API key {key}, version {version}"),
    }
}

fn not_served(key: i16, version: i16) -> String {
    let named = named(key, version);
    match served(key) {
        Some(row) => format!(
            "{named} is not supported, versions {} to {} are",
            row.min, row.max
        ),
        None => format!("{named} is not supported"),
    }
}

const PRODUCE: i16 = 0;
const API_VERSIONS: i16 = 18;

/// InitProducerId 6 is handled but not advertised: Kafka serves it only with `unstable.api.versions.enable`. It adds
/// two-phase commit (KIP-939), which the coordinator refuses.
const UNRELEASED: (i16, i16) = (22, 6);

/// Fetch versions below this one get their records converted.
pub(crate) const CONVERTED_BELOW: i16 = 4;

/// The API key and version; -1 for each that the frame is too short for.
fn key_of(frame: &Bytes) -> (i16, i16) {
    match frame.as_ref() {
        [k0, k1, v0, v1, ..] => (i16::from_be_bytes([*k0, *k1]), i16::from_be_bytes([*v0, *v1])),
        _ => (-1, -1),
    }
}

/// Reads a frame (without its length).
///
/// # Errors
/// Anything but a complete request of a supported API in a supported version.
pub fn decode(frame: Bytes) -> Result<Inbound, FrameError> {
    let (key, version) = key_of(&frame);
    let cost = RequestCost {
        bytes: frame.len(),
        busy_us: 0,
    };
    let is_offered = served(key).is_some_and(|row| (row.min..=row.max).contains(&version));
    if let [_, _, _, _, c0, c1, c2, c3, ..] = frame.as_ref()
        && key == API_VERSIONS
        && !is_offered
    {
        // The layout after the correlation id is unknown in this version.
        let correlation_id = i32::from_be_bytes([*c0, *c1, *c2, *c3]);
        let header = RequestHeader {
            api_key: key,
            api_version: 0,
            correlation_id,
            client_id: None,
        };
        return Ok(Inbound {
            header,
            request: Request::UnsupportedApiVersions,
            cost,
        });
    }
    let mut input = Decoder::new(frame);
    if cost.bytes > SHARED_TEXTS_BYTES_MAX {
        input.copy_texts();
    }
    if !is_offered && (key, version) != UNRELEASED {
        // Headers of version 1 and above begin alike.
        let header = RequestHeader::decode_version(&mut input, 1);
        let client_id = header.ok().and_then(|header| header.client_id);
        return Err(FrameError::Unsupported {
            key,
            version,
            client_id,
        });
    }
    let header = RequestHeader::decode(&mut input).map_err(|error| FrameError::Undecodable {
        key,
        version,
        client_id: None,
        error,
    })?;
    input.bound_elements(REQUEST_ELEMENTS_MAX);
    match decode_body(key, version, &mut input) {
        Some(Ok(mut request)) => {
            request.join_repeats();
            // Version 0 has no null: an empty list asks for all topics.
            if let (Request::Metadata(request), 0) = (&mut request, version) {
                request.topics.take_if(|topics| topics.is_empty());
            }
            Ok(Inbound {
                header,
                request,
                cost,
            })
        }
        Some(Err(error)) => Err(FrameError::Undecodable {
            key,
            version,
            client_id: header.client_id,
            error,
        }),
        None => Err(FrameError::Unsupported {
            key,
            version,
            client_id: header.client_id,
        }),
    }
}

/// Why a response cannot be sent. The connection is closed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ResponseError {
    /// A handler set a field that this version does not have: a bug.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// The client asks for too much in one request.
    #[error(
        "an answer of {bytes} bytes is more than {RESPONSE_BYTES_MAX}; the client has to ask for less at once"
    )]
    TooLarge {
        /// The response's length, or how much of it existed when encoding stopped.
        bytes: usize,
    },
}

/// Encodes a response, with its length before it.
///
/// # Errors
/// All of [`ResponseError`].
pub fn encode(outbound: &Outbound) -> Result<Vec<Bytes>, ResponseError> {
    encoded(outbound).map(Encoded::into_parts)
}

/// The frame of a response.
pub(crate) enum Encoded {
    Whole(Vec<u8>),
    /// Some parts are shared with a log.
    Parts(Vec<Bytes>),
}

impl Encoded {
    pub(crate) fn into_parts(self) -> Vec<Bytes> {
        match self {
            Encoded::Whole(bytes) => vec![bytes.into()],
            Encoded::Parts(parts) => parts,
        }
    }

    pub(crate) fn size(&self) -> usize {
        match self {
            Encoded::Whole(bytes) => bytes.len(),
            Encoded::Parts(parts) => parts.iter().map(Bytes::len).sum(),
        }
    }
}

/// [`encode`], without the allocations that sharing a buffer takes.
pub(crate) fn encoded(outbound: &Outbound) -> Result<Encoded, ResponseError> {
    let parts = outbound
        .response
        .encode(outbound.version, outbound.correlation_id)?;
    // A Fetch response has limits of its own, and its records are not copied.
    let bytes = parts.size();
    if bytes > RESPONSE_BYTES_MAX
        && !matches!(outbound.response, Response::Fetch(_) | Response::ShareFetch(_))
    {
        return Err(ResponseError::TooLarge { bytes });
    }
    Ok(parts)
}
