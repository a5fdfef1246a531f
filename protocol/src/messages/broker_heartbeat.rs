//! BrokerHeartbeat: a registered broker is alive, and asks to be unfenced or to stop (KIP-631).

use crate::derive::{Message, Struct};
use crate::{ErrorCode, Uuid};

/// A heartbeat.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "request", key = 63, versions = "0-2", flexible = "0+")]
pub struct BrokerHeartbeatRequest {
    /// The broker.
    pub broker_id: i32,
    /// Its epoch; an old one is STALE_BROKER_EPOCH.
    #[field(default = "-1")]
    pub broker_epoch: i64,
    /// Highest offset of the metadata log that it has applied.
    pub current_metadata_offset: i64,
    /// Whether it wants to be fenced.
    pub want_fence: bool,
    /// Whether it wants to stop, once its leaders have moved.
    pub want_shut_down: bool,
    /// Log directories that failed (KIP-858).
    #[field(versions = "1+", tag = 0, tagged = "1+")]
    pub offline_log_dirs: Vec<Uuid>,
    /// Log directories that take nothing new; null for no change (KIP-1066).
    #[field(versions = "2+", nullable = "2+", tag = 1, tagged = "2+", default = "null")]
    pub cordoned_log_dirs: Option<Vec<Uuid>>,
    /// Klamm's own: replicas whose state the controller has to know.
    #[field(tag = 20_000, tagged = "0+", own)]
    pub replicas: Vec<ReportedReplica>,
    /// Klamm's own: the bytes that further replicas may take on this broker; -1 if this heartbeat does not say.
    #[field(tag = 20_001, tagged = "0+", own, default = "-1")]
    pub room_bytes: i64,
    /// Klamm's own: partitions that it leads, and that are to get more replicas.
    #[field(tag = 20_002, tagged = "0+", own)]
    pub growing_partitions: Vec<ReportedSize>,
}

/// Klamm's own: the size of a partition's log.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct ReportedSize {
    /// The topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The bytes of its segments.
    pub size_bytes: i64,
}

/// Klamm's own: the state of one replica.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct ReportedReplica {
    /// The topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The partition epoch that the broker knows.
    pub partition_epoch: i32,
    /// 0: the other fields describe its log. 1: the log lacks records that it had. 2: the log cannot be written. 3: the log
    /// has committed records that the leader lacks.
    pub state: i8,
    /// The log start offset.
    pub start_offset: i64,
    /// The end of what is written.
    pub end_offset: i64,
    /// The latest leader epochs, oldest first.
    pub epochs: Vec<ReportedEpoch>,
    /// The first offset of the segments that are missing before the last one.
    pub holes_start: i64,
    /// Their end; the same as their start if none is missing.
    pub holes_end: i64,
    /// Whether the replica was in the ISR since its log was opened.
    pub is_proven: bool,
}

/// Klamm's own: a leader epoch of a log.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct ReportedEpoch {
    /// The epoch.
    pub leader_epoch: i32,
    /// The offset of its first record.
    pub start_offset: i64,
}

/// How the controller sees it.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "response", key = 63, versions = "0-2", flexible = "0+")]
pub struct BrokerHeartbeatResponse {
    /// How long the client is held back for a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// STALE_BROKER_EPOCH, BROKER_ID_NOT_REGISTERED, NOT_CONTROLLER, CLUSTER_AUTHORIZATION_FAILED.
    pub error_code: ErrorCode,
    /// Whether it has applied almost all metadata.
    #[field(default = "false")]
    pub is_caught_up: bool,
    /// Whether it is fenced.
    #[field(default = "true")]
    pub is_fenced: bool,
    /// Whether it may stop now.
    pub should_shut_down: bool,
    /// Klamm's own: the controller's time, in milliseconds since 1970.
    #[field(default = "-1", tag = 20_000, tagged = "0+", own)]
    pub unix_ms: i64,
}
