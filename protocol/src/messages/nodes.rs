//! Requests between the nodes of a cluster that Kafka has no API for: Klamm's metadata quorum is not KRaft. They are
//! supported on controller listeners only, and ApiVersions does not list them for clients.
//!
//! | key | API | |
//! |---|---|---|
//! | 20000 | QuorumMessages | between voters: elections and the log |
//! | 20001 | FollowMetadata | a node without a vote asks the leader for new committed entries |
//! | 20002 | FetchImage | a node that is far behind gets the metadata in chunks |
//! | 20003 | Forward | a client's request that only the controller can handle |
//! | 20004 | JoinQuorum | a controller outside the quorum wants to follow its log, or to vote |
//! | 20006 | AlterTiers | a broker commits what its partitions, or the backups, have in the bucket |

use bytes::Bytes;

use super::Api;
use super::backup::{BackupRequest, BackupResponse};
use super::mirror_records::{MirrorRecordsRequest, MirrorRecordsResponse};
use crate::derive::{Message, Struct};
use crate::{ErrorCode, Message as _, Str, Uuid};

/// The APIs that Kafka does not have, by key: those of this module, and MirrorRecords and Backup, which every listener supports.
pub const APIS: &[Api] = &[
    Api {
        key: 20_000,
        name: "QuorumMessages",
        request: QuorumMessagesRequest::SCHEMA,
        response: QuorumMessagesResponse::SCHEMA,
    },
    Api {
        key: 20_001,
        name: "FollowMetadata",
        request: FollowMetadataRequest::SCHEMA,
        response: FollowMetadataResponse::SCHEMA,
    },
    Api {
        key: 20_002,
        name: "FetchImage",
        request: FetchImageRequest::SCHEMA,
        response: FetchImageResponse::SCHEMA,
    },
    Api {
        key: 20_003,
        name: "Forward",
        request: ForwardRequest::SCHEMA,
        response: ForwardResponse::SCHEMA,
    },
    Api {
        key: 20_004,
        name: "JoinQuorum",
        request: JoinQuorumRequest::SCHEMA,
        response: JoinQuorumResponse::SCHEMA,
    },
    Api {
        key: 20_005,
        name: "MirrorRecords",
        request: MirrorRecordsRequest::SCHEMA,
        response: MirrorRecordsResponse::SCHEMA,
    },
    Api {
        key: 20_006,
        name: "AlterTiers",
        request: AlterTiersRequest::SCHEMA,
        response: AlterTiersResponse::SCHEMA,
    },
    Api {
        key: 20_007,
        name: "Backup",
        request: BackupRequest::SCHEMA,
        response: BackupResponse::SCHEMA,
    },
];

/// Raft's messages, with what proves that sender and receiver are the ones that are meant.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "request", key = 20000, versions = "0", flexible = "0+")]
pub struct QuorumMessagesRequest {
    /// The sender's cluster; empty while it knows none.
    pub cluster_id: Str,
    /// The sender: 2^32 for each time that its disk was replaced, and its node id plus one.
    pub from_id: i64,
    /// The directory that holds the sender's metadata log.
    pub from_directory_id: Uuid,
    /// The receiver, likewise.
    pub to_id: i64,
    /// The directory that the receiver must have; zero when the sender does not know it.
    pub to_directory_id: Uuid,
    /// The messages, in the encoding of raft-rs 0.7.
    pub messages: Vec<Bytes>,
    /// The sender's host if it is the leader, otherwise empty.
    #[field(tag = 0, tagged = "0+")]
    pub leader_host: Str,
    /// Its port, likewise.
    #[field(tag = 1, tagged = "0+")]
    pub leader_port: u16,
}

/// Whether the messages were accepted. Raft's responses come in a request of their own.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "response", key = 20000, versions = "0", flexible = "0+")]
pub struct QuorumMessagesResponse {
    /// INCONSISTENT_CLUSTER_ID; INVALID_VOTER_KEY when the receiver is not the one that is meant; DUPLICATE_VOTER when it
    /// knows another directory of the sender; VOTER_NOT_FOUND when the sender is no member of its quorum.
    pub error_code: ErrorCode,
}

/// What is committed behind an index? The leader lets the question wait until there is something.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "request", key = 20001, versions = "0", flexible = "0+")]
pub struct FollowMetadataRequest {
    /// The cluster that the sender belongs to; empty while it knows none.
    pub cluster_id: Str,
    /// The sender's node id.
    pub node_id: i32,
    /// Its first log directory.
    pub directory_id: Uuid,
    /// The last index that it has.
    pub index: i64,
    /// How long it waits for news, in milliseconds.
    pub max_wait_ms: i32,
}

/// Committed entries.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "response", key = 20001, versions = "0", flexible = "0+")]
pub struct FollowMetadataResponse {
    /// NOT_CONTROLLER: ask the leader; OFFSET_OUT_OF_RANGE: fetch an image; INCONSISTENT_CLUSTER_ID.
    pub error_code: ErrorCode,
    /// The leader, -1 when this node knows none.
    #[field(default = "-1")]
    pub leader_id: i32,
    /// The newest term that this node knows.
    pub leader_epoch: i32,
    /// Entries that follow on the index.
    pub entries: Vec<MetadataEntry>,
    /// With NOT_CONTROLLER, the host at which this node reaches the leader; empty when it knows none.
    #[field(tag = 0, tagged = "0+")]
    pub leader_host: Str,
    /// The leader's port, likewise.
    #[field(tag = 1, tagged = "0+")]
    pub leader_port: u16,
}

/// An entry of the metadata log.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct MetadataEntry {
    /// Its place.
    pub index: i64,
    /// The term of the leader that made it.
    pub term: i64,
    /// A metadata record.
    pub value: Bytes,
}

/// A chunk of the metadata, for a node that lacks more than the log has.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "request", key = 20002, versions = "0", flexible = "0+")]
pub struct FetchImageRequest {
    /// The cluster that the sender belongs to; empty while it knows none.
    pub cluster_id: Str,
    /// The sender as a voter, see [`QuorumMessagesRequest::from_id`]; 0 when it has no vote.
    pub voter_id: i64,
    /// The image that earlier chunks were of; 0 for any.
    pub index: i64,
    /// Its term.
    pub term: i64,
    /// The last topic of the chunk before; zero for the first chunk.
    pub after_topic_id: Uuid,
}

/// A chunk of an image.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "response", key = 20002, versions = "0", flexible = "0+")]
pub struct FetchImageResponse {
    /// INCONSISTENT_CLUSTER_ID.
    pub error_code: ErrorCode,
    /// The last entry that went into the image. Another one than asked for: the first chunk of a newer image.
    pub index: i64,
    /// Its term.
    pub term: i64,
    /// The topic that the chunk follows on; zero for the first chunk.
    pub after_topic_id: Uuid,
    /// Metadata records.
    pub records: Vec<Bytes>,
    /// The last topic in it; zero when this was the last chunk.
    pub next_topic_id: Uuid,
}

/// A client's request, on its way from the broker that got it to the controller. That broker has checked what the client may
/// do.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "request", key = 20003, versions = "0", flexible = "0+")]
pub struct ForwardRequest {
    /// The request with its header, without its length.
    pub request: Bytes,
    /// The client: its user as `User:name`, then the groups that the user belongs to.
    pub principals: Vec<Str>,
    /// It logged in by a delegation token.
    pub is_by_token: bool,
    /// The address that the client has.
    pub client_host: Str,
    /// The listener that it came by.
    pub listener: Str,
}

/// The controller's response for the client.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "response", key = 20003, versions = "0", flexible = "0+")]
pub struct ForwardResponse {
    /// NOT_CONTROLLER: the broker looks for the controller again.
    pub error_code: ErrorCode,
    /// The last index of the metadata log that the controller had applied. The broker responds to its client once it
    /// has applied it too: after the response "created", the client finds its topic.
    pub metadata_index: i64,
    /// The response with its header, without its length; empty on an error.
    pub response: Bytes,
}

/// A controller asks to become a member of the quorum, and repeats that until it is one.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "request", key = 20004, versions = "0", flexible = "0+")]
pub struct JoinQuorumRequest {
    /// The cluster that the sender belongs to; empty while it knows none.
    pub cluster_id: Str,
    /// The sender's node id.
    pub node_id: i32,
    /// The directory that holds its metadata log.
    pub directory_id: Uuid,
    /// Where other controllers reach it.
    pub host: Str,
    /// The port there.
    pub port: u16,
    /// Whether it wants a vote. It gets one if the leader's settings name it as a voter, or else by AddRaftVoter.
    pub wants_vote: bool,
}

/// Whether it is a member.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "response", key = 20004, versions = "0", flexible = "0+")]
pub struct JoinQuorumResponse {
    /// REQUEST_TIMED_OUT while it is on its way; DUPLICATE_VOTER when it votes with another directory; NOT_CONTROLLER;
    /// INCONSISTENT_CLUSTER_ID.
    pub error_code: ErrorCode,
}

/// A broker proposes changes of tiers.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "request", key = 20006, versions = "0", flexible = "0+")]
pub struct AlterTiersRequest {
    /// The sender's node id.
    pub broker_id: i32,
    /// Its broker epoch.
    pub broker_epoch: i64,
    /// Each is made or ignored on its own.
    pub changes: Vec<AlteredTier>,
    /// Instead of changes: the next state of backups, as a record of the metadata log.
    #[field(versions = "0+", tag = 0, tagged = "0+")]
    pub backup: Bytes,
}

/// A change of one partition's tier.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct AlteredTier {
    /// The topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The epoch in which the sender leads it.
    pub leader_epoch: i32,
    /// The id of the tier that the sender knows; -1 for none.
    pub tier_id: i64,
    /// Its version; -1 for none.
    pub tier_version: i64,
    /// 0 sets the pointer, 1 gives the tier up, 2 forgets one that was given up.
    pub step: i8,
    /// The pointer, for step 0.
    pub pointer: Bytes,
}

/// Whether the controller has looked at the changes. The metadata shows which of them it has made.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "response", key = 20006, versions = "0", flexible = "0+")]
pub struct AlterTiersResponse {
    /// NOT_CONTROLLER; STALE_BROKER_EPOCH.
    pub error_code: ErrorCode,
}
