//! BeginQuorumEpoch: a new KRaft leader announces itself (KIP-595). Spoken between Kafka's controllers only.

use crate::derive::{Message, Struct};
use crate::{ErrorCode, Str, Uuid};

/// The leader.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "request", key = 53, versions = "0-1", flexible = "1+")]
pub struct BeginQuorumEpochRequest {
    /// The cluster, null when unknown; another one is INCONSISTENT_CLUSTER_ID.
    #[field(nullable = "0+", default = "null")]
    pub cluster_id: Option<Str>,
    /// The receiver, -1 when unknown (KIP-853).
    #[field(versions = "1+", default = "-1", ignorable)]
    pub voter_id: i32,
    /// Always the metadata topic.
    pub topics: Vec<TopicData>,
    /// The leader's address.
    #[field(versions = "1+", ignorable)]
    pub leader_endpoints: Vec<LeaderEndpoint>,
}

/// The topic.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct TopicData {
    /// Its name.
    pub topic_name: Str,
    /// Its only partition.
    pub partitions: Vec<PartitionData>,
}

/// The leader of the partition.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct PartitionData {
    /// The partition.
    pub partition_index: i32,
    /// The receiver's directory.
    #[field(versions = "1+", ignorable)]
    pub voter_directory_id: Uuid,
    /// The leader.
    pub leader_id: i32,
    /// Its epoch.
    pub leader_epoch: i32,
}

/// A listener of the leader.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct LeaderEndpoint {
    /// Name of the listener.
    pub name: Str,
    /// Host name or address.
    pub host: Str,
    /// TCP port.
    pub port: u16,
}

/// The response.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "response", key = 53, versions = "0-1", flexible = "1+")]
pub struct BeginQuorumEpochResponse {
    /// INCONSISTENT_CLUSTER_ID, CLUSTER_AUTHORIZATION_FAILED.
    pub error_code: ErrorCode,
    /// Always the metadata topic.
    pub topics: Vec<TopicResult>,
    /// Where the leader that the voter knows is reached.
    #[field(versions = "1+", tag = 0, tagged = "1+")]
    pub node_endpoints: Vec<NodeEndpoint>,
}

/// The topic.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct TopicResult {
    /// Its name.
    pub topic_name: Str,
    /// Its only partition.
    pub partitions: Vec<PartitionResult>,
}

/// What the voter knows.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct PartitionResult {
    /// The partition.
    pub partition_index: i32,
    /// FENCED_LEADER_EPOCH, INVALID_VOTER_KEY, ...
    pub error_code: ErrorCode,
    /// The leader that the voter knows, -1 for none.
    pub leader_id: i32,
    /// The epoch that the voter is in.
    pub leader_epoch: i32,
}

/// A leader's address.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct NodeEndpoint {
    /// The node.
    pub node_id: i32,
    /// Host name or address.
    pub host: Str,
    /// TCP port.
    pub port: u16,
}
