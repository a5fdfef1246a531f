//! What brokers and the link of a standby cluster agree on: the names of settings, and the reports in the link's steps of
//! [Backup](crate::messages::backup). [The design](../../docs/internals/decisions/standby.md) says how they are used.

use bytes::Bytes;

use crate::derive::{Message, Struct};
use crate::{Decoder, Encoder, Str, Uuid};

/// The client id of a link. A standby takes offsets and markers only from this client, and a primary none from it.
pub const CLIENT_ID: &str = "klamm-standby";

/// The client id with which a link of this generation writes to its own cluster. Brokers refuse those of older generations.
pub fn client_id_in(generation: u64) -> Str {
    format!("{CLIENT_ID}/{generation}").into()
}

/// The generation in a client id from [`client_id_in`]; `None` for any other.
pub fn generation_of(client_id: &str) -> Option<u64> {
    client_id.strip_prefix(CLIENT_ID)?.strip_prefix('/')?.parse().ok()
}

/// Whether a client id is that of a link, with or without a generation.
pub fn is_link_id(client_id: &str) -> bool {
    client_id == CLIENT_ID || generation_of(client_id).is_some()
}

/// What brokers do during a drill. In each mode, retention deletes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrillMode {
    /// They serve clients as a primary does.
    Open,
    /// They are read-only again, and a rewind deletes its records instead of setting them aside.
    Discarding,
    /// They are still read-only. The primary has the records that a rewind removes, so those are no loss.
    Preparing,
}

impl DrillMode {
    /// Its value of [`DRILL`].
    pub const fn as_str(self) -> &'static str {
        match self {
            DrillMode::Open => "open",
            DrillMode::Discarding => "discarding",
            DrillMode::Preparing => "preparing",
        }
    }
}

/// Why a standby refuses a change.
pub const READ_ONLY_REASON: &str = "the cluster is a standby, and is read-only until a switch or a failover";

/// The cluster-wide setting with the [`DrillMode`] of a standby.
pub const DRILL: &str = "klamm.standby.drill";
/// The cluster-wide setting that makes a cluster read-only.
pub const STANDBY: &str = "klamm.standby";
/// The cluster-wide setting that rises with each failover and drill. The controller refuses to lower it.
pub const GENERATION: &str = "klamm.standby.generation";
/// The cluster-wide setting that orders the marks and switches of a link in its primary. The controller refuses to lower it.
pub const SWITCH_STEP: &str = "klamm.standby.switch.step";
/// The cluster-wide setting with the addresses and logins of both clusters.
pub const LINK: &str = "klamm.standby.link";
/// The cluster-wide setting that asks a broker to try the way from a primary to its standby.
pub const PROBE: &str = "klamm.standby.link.probe";
/// The cluster-wide setting with the response to a [`PROBE`].
pub const PROBE_RESULT: &str = "klamm.standby.link.probe.result";
/// The cluster-wide setting with the id of the other cluster. The controller refuses to replace it, so a primary has one standby.
pub const PEER: &str = "klamm.standby.peer";
/// The topic setting with an offset for each partition. A standby neither compacts nor tiers from there on.
pub const SETTLED: &str = "klamm.mirror.settled";
/// The value of [`SETTLED`] once the primary has deleted the topic. The mirror then applies its own retention.
pub const SOURCE_DELETED: &str = "deleted";
/// The value of [`SETTLED`] from a rewind until the link copies records again.
pub const REWINDING: &str = "rewinding";
/// The topic setting that truncates all replicas. A link sets it to `GENERATION:END,END,...`.
pub const REWIND: &str = "klamm.mirror.rewind";
/// With a topic's id after it, the value of [`REWIND`] that sets all records of a mirror aside, before it is deleted.
pub const REPLACED_PREFIX: &str = "replaced:";

/// Whether a topic setting is one that, in a standby, only the link changes.
pub fn is_mirror_setting(name: &str) -> bool {
    name.starts_with("klamm.mirror.")
}

/// The offsets of partitions at one instant.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct CutReport {
    /// The instant, in milliseconds since 1970.
    pub cut_ms: i64,
    /// Between brokers, the last record of the metadata log that the sender had applied.
    pub metadata_index: i64,
    /// Whether the cluster is read-only, and all its records are below the cut.
    pub is_final: bool,
    /// The topics.
    pub topics: Vec<CutReportTopic>,
}

/// A topic in a [`CutReport`].
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct CutReportTopic {
    /// Its name.
    pub name: Str,
    /// Its id.
    pub topic_id: Uuid,
    /// Its partitions, in order.
    pub partitions: Vec<CutReportPartition>,
}

/// A partition in a [`CutReport`].
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct CutReportPartition {
    /// Its index.
    pub partition: i32,
    /// The epoch of the leader that has reported it.
    pub leader_epoch: i32,
    /// The log start offset.
    pub start: i64,
    /// The last stable offset.
    pub stable: i64,
    /// The high watermark.
    pub end: i64,
}

/// The replicas on one broker of a standby.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct ReplicasReport {
    /// Those whose logs are open.
    pub replicas: Vec<ReportedReplica>,
}

/// A replica in a [`ReplicasReport`].
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct ReportedReplica {
    /// The topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The log end offset.
    pub end: i64,
    /// The base offset of the active segment. No compaction has seen a record from here on.
    pub active_base: i64,
    /// Whether it leads, is no mirror, and has only committed records.
    pub is_committed: bool,
    /// Its open transactions, if so.
    pub open_transactions: Vec<ReportedTransaction>,
}

/// An open transaction of a [`ReportedReplica`].
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct ReportedTransaction {
    /// The producer.
    pub producer_id: i64,
    /// Its epoch.
    pub producer_epoch: i16,
    /// The coordinator epoch of its last marker; -1 without one.
    pub coordinator_epoch: i32,
}

/// The SCRAM credentials of a cluster. A client that is not in the broker's `super.users` gets only users and mechanisms.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct CredentialsReport {
    /// The principals in the broker's `super.users`.
    pub super_users: Vec<Str>,
    /// The credentials.
    pub credentials: Vec<ReportedCredential>,
}

/// A credential in a [`CredentialsReport`]. The link gives it to a standby with AlterUserScramCredentials: the iterations
/// are negated, and `keys` takes the place of the salted password.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct ReportedCredential {
    /// The user.
    pub user: Str,
    /// The number of the mechanism.
    pub mechanism: i8,
    /// The number of iterations.
    pub iterations: i32,
    /// The salt.
    pub salt: Bytes,
    /// The stored key, and then the server key.
    pub keys: Bytes,
}

/// Encodes one of these reports.
pub fn encode_report(report: &impl crate::Message) -> Bytes {
    let mut out = Encoder::new();
    (report.encode(&mut out, 0)).expect("a flexible version has room for any name");
    out.finish().concat().into()
}

/// Decodes one of these reports; `None` if the bytes are something else.
pub fn decode_report<M: crate::Message>(bytes: Bytes) -> Option<M> {
    M::decode(&mut Decoder::new(bytes), 0).ok()
}
