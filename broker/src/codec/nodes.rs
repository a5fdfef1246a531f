//! Requests between nodes of a cluster, on a controller's listener. ApiVersions does not list them for clients, and
//! other listeners refuse them. A controller's listener also serves the APIs of administrators' tools (KIP-919).

use bytes::Bytes;
use klamm_protocol::frame::{self, RequestHeader};
use klamm_protocol::messages::*;
use klamm_protocol::{DecodeError, Decoder, EncodeError, Message};

use super::{FrameError, Inbound, Request, RequestCost, Response, SupportedApi};

macro_rules! between_nodes {
    ($($key:literal $name:ident $min:literal..=$max:literal $request:ty => $response:ty,)*) => {
        /// A decoded request of another node.
        #[derive(Clone, Debug)]
        pub enum NodeRequest {
            $(#[doc = concat!("A ", stringify!($name), " request.")] $name($request),)*
        }

        /// A response to another node.
        #[derive(Clone, Debug)]
        pub enum NodeResponse {
            $(#[doc = concat!("A ", stringify!($name), " response.")] $name($response),)*
        }

        $(impl From<$response> for Response {
            fn from(response: $response) -> Response {
                Response::Node(Box::new(NodeResponse::$name(response)))
            }
        })*

        /// Every API between nodes, by key.
        pub const BETWEEN_NODES: &[SupportedApi] = &[
            $(SupportedApi { key: $key, name: stringify!($name), min: $min, max: $max },)*
        ];

        fn decode_body(key: i16, version: i16, input: &mut Decoder) -> Option<Result<NodeRequest, DecodeError>> {
            match key {
                $($key => Some(<$request>::decode(input, version).map(NodeRequest::$name)),)*
                _ => None,
            }
        }

        impl NodeResponse {
            pub(super) fn encode(&self, version: i16, correlation_id: i32) -> Result<Vec<Bytes>, EncodeError> {
                match self {
                    $(NodeResponse::$name(body) => frame::encode_response($key, version, correlation_id, body),)*
                }
            }
        }
    };
}

between_nodes! {
    56 AlterPartition 3..=3 alter_partition::AlterPartitionRequest => alter_partition::AlterPartitionResponse,
    62 BrokerRegistration 4..=4 broker_registration::BrokerRegistrationRequest => broker_registration::BrokerRegistrationResponse,
    63 BrokerHeartbeat 1..=2 broker_heartbeat::BrokerHeartbeatRequest => broker_heartbeat::BrokerHeartbeatResponse,
    67 AllocateProducerIds 0..=0 allocate_producer_ids::AllocateProducerIdsRequest => allocate_producer_ids::AllocateProducerIdsResponse,
    20000 QuorumMessages 0..=0 nodes::QuorumMessagesRequest => nodes::QuorumMessagesResponse,
    20001 FollowMetadata 0..=0 nodes::FollowMetadataRequest => nodes::FollowMetadataResponse,
    20002 FetchImage 0..=0 nodes::FetchImageRequest => nodes::FetchImageResponse,
    20003 Forward 0..=0 nodes::ForwardRequest => nodes::ForwardResponse,
    20004 JoinQuorum 0..=0 nodes::JoinQuorumRequest => nodes::JoinQuorumResponse,
    20006 AlterTiers 0..=0 nodes::AlterTiersRequest => nodes::AlterTiersResponse,
}

/// The APIs of clients that a controller's listener serves too. None of them needs a partition or a coordinator.
pub(crate) const FOR_TOOLS: &[&str] = &[
    "ApiVersions",
    "DescribeAcls",
    "CreateAcls",
    "DeleteAcls",
    "DescribeConfigs",
    "AlterConfigs",
    "ElectLeaders",
    "IncrementalAlterConfigs",
    "AlterPartitionReassignments",
    "ListPartitionReassignments",
    "DescribeQuorum",
    "UpdateFeatures",
    "DescribeCluster",
    "UnregisterBroker",
    "AddRaftVoter",
    "RemoveRaftVoter",
];

/// Reads a frame (without its length) from a controller's listener.
///
/// # Errors
/// Anything but a complete request of a supported API in a supported version.
pub fn decode(frame: Bytes) -> Result<Inbound, FrameError> {
    let (key, version) = super::key_of(&frame);
    let row = BETWEEN_NODES.iter().find(|row| row.key == key);
    if super::served(key).is_some_and(|row| FOR_TOOLS.contains(&row.name)) {
        return super::decode(frame);
    }
    let mut input = Decoder::new(frame);
    let header = RequestHeader::decode(&mut input).map_err(|error| FrameError::Undecodable {
        key,
        version,
        client_id: None,
        error,
    });
    if !row.is_some_and(|row| (row.min..=row.max).contains(&version)) {
        let client_id = header.ok().and_then(|header| header.client_id);
        return Err(FrameError::Unsupported {
            key,
            version,
            client_id,
        });
    }
    let header = header?;
    match decode_body(key, version, &mut input) {
        Some(Ok(request)) => Ok(Inbound {
            header,
            request: Request::Node(Box::new(request)),
            cost: RequestCost::default(),
        }),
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
