//! Backup: `klamm storage` asks how far backups are, and brokers make one together. Kafka has no such API.

use bytes::Bytes;

use crate::derive::{Message, Struct};
use crate::{ErrorCode, Str, Uuid};

/// A client asks for the state of backups. It needs the right to Describe the cluster.
pub const DESCRIBE: i8 = 0;
/// A client wants a backup now. It needs the right to Alter the cluster.
pub const SYNC: i8 = 1;
/// The coordinator asks whether a broker is ready for a cut. This step and the next four need the right to ClusterAction.
pub const PREPARE: i8 = 2;
/// The broker stops its high watermarks, and notes them.
pub const HOLD: i8 = 3;
/// The broker lets them go on, and begins to upload.
pub const RELEASE: i8 = 4;
/// The coordinator asks for the result of the uploads.
pub const REPORT: i8 = 5;
/// The backup is given up.
pub const ABANDON: i8 = 6;
/// A client wants the newest backup read back. It needs the right to Alter the cluster.
pub const VERIFY: i8 = 7;
/// A client requests that this cluster own its prefix in the bucket, even if another cluster owns it. It needs the
/// right to Alter the cluster.
pub const TAKE_OVER: i8 = 8;
/// The link of a standby wants a [cut](crate::standby::CutReport), and asks again with the same number until it gets it. This
/// step and all later ones need the right to ClusterAction.
pub const CUT: i8 = 9;
/// As [`PREPARE`], for the cut of a link.
pub const CUT_PREPARE: i8 = 10;
/// As [`HOLD`], for the cut of a link.
pub const CUT_HOLD: i8 = 11;
/// The broker lets its high watermarks go on, and reports them.
pub const CUT_RELEASE: i8 = 12;
/// The link wants the [replicas](crate::standby::ReplicasReport) of a standby's broker.
pub const REPLICAS: i8 = 13;
/// The link wants the [SCRAM credentials](crate::standby::CredentialsReport).
pub const CREDENTIALS: i8 = 14;

/// A step. The response comes at once.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "request", key = 20007, versions = "0", flexible = "0+")]
pub struct BackupRequest {
    /// 0 describe, 1 sync, 7 verify, 8 take over; between brokers 2 prepare, 3 hold, 4 release, 5 report, 6 abandon; 9 to 14
    /// for the link of a standby.
    pub step: i8,
    /// Between brokers, the number of the backup.
    pub number: i64,
    /// With a release, the partitions to upload again, as the bucket has lost objects of them. For a link's cut, those that it may lack.
    #[field(tagged = "0+", tag = 0)]
    pub lost: Vec<LostPartition>,
}

/// A partition in [`BackupRequest::lost`].
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct LostPartition {
    /// The topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
}

/// The result of a step. A client learns from the fields after `bytes`.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "response", key = 20007, versions = "0", flexible = "0+")]
pub struct BackupResponse {
    /// REQUEST_TIMED_OUT: not yet, ask again. POLICY_VIOLATION: the broker makes no backups. KAFKA_STORAGE_ERROR: the backup has
    /// failed. INVALID_REQUEST; CLUSTER_AUTHORIZATION_FAILED.
    pub error_code: ErrorCode,
    /// The reason, for people. For a client also why the latest backup has failed.
    #[field(nullable = "0+", default = "null")]
    pub error_message: Option<Str>,
    /// The broker's part of the manifest, or the report for a link.
    pub report: Bytes,
    /// The bytes of batches in that part; for a client, in the latest backup.
    pub bytes: i64,
    /// The bytes of batches in the tiers of all topics.
    pub tier_bytes: i64,
    /// The name of the latest backup; empty for none.
    pub name: Str,
    /// How far it is behind, in milliseconds; -1 without one.
    #[field(default = "-1")]
    pub lag_ms: i64,
    /// The broker that makes the backups; -1 if there are none. Only its response has the reason of a failure, and the next fields.
    #[field(default = "-1")]
    pub coordinator_id: i32,
    /// Its broker epoch. The next two fields count within one epoch.
    #[field(default = "-1")]
    pub coordinator_epoch: i64,
    /// How many backups it has begun.
    pub begun: i64,
    /// Which of them it has last found whole in the bucket.
    pub finished: i64,
    /// Which of them it has last found whole, or with defects that another backup would not repair.
    #[field(tagged = "0+", tag = 0)]
    pub checked: i64,
    /// What the latest backup lacks, for people.
    #[field(tagged = "0+", tag = 1)]
    pub defects: Vec<Str>,
    /// How long ago a backup was last found whole, in milliseconds; -1 if none was.
    #[field(tagged = "0+", tag = 2, default = "-1")]
    pub checked_ms: i64,
    /// The number of the latest verification that has begun.
    #[field(tagged = "0+", tag = 3)]
    pub verifying: i64,
    /// The number of the latest verification that has ended.
    #[field(tagged = "0+", tag = 4)]
    pub verified: i64,
    /// What that has found, for people.
    #[field(tagged = "0+", tag = 5)]
    pub findings: Vec<Str>,
    /// Why this broker does not write to the bucket, if another cluster owns its place; else empty.
    #[field(tagged = "0+", tag = 6)]
    pub refusal: Str,
    /// Whether this broker is still taking the place over.
    #[field(tagged = "0+", tag = 7)]
    pub is_taking_over: bool,
}
