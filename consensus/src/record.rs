//! Metadata records: the contents of `klamm-metadata/`, one decision per record.
//!
//! A record is the value of an ordinary record of an ordinary batch (base offset = Raft index - 1, leader epoch
//! = Raft term):
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 2 | type, big-endian; see [`MetadataRecord`] |
//! | 2 | 2 | version of that type, big-endian |
//! | 4 | rest | the struct below, in Kafka's flexible encoding |
//!
//! A record is applied whole or not at all. An unknown type or version is a fatal error:
//! if this node skipped it, its image would differ from the others'.

use bytes::{BufMut, Bytes, BytesMut};
use klamm_protocol::derive::{Message, Struct};
use klamm_protocol::{DecodeError, Decoder, EncodeError, Encoder, Message as _, Str, Uuid};

use crate::backup::{BackupChanged, TiersInherited};
use crate::security::record::{AclsChanged, QuotasChanged, ScramChanged, TokensChanged};
use crate::tiers::TiersChanged;

/// The largest record, in bytes. 10,000 partitions take 300 KB; only settings can be larger.
pub(crate) const MAX_RECORD_BYTES: usize = 4 * 1024 * 1024;

/// The cluster is formed. Committed once, by its first leader.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0-1", flexible = "0+")]
pub struct ClusterFormed {
    /// The cluster id, 22 characters.
    pub cluster_id: Str,
    /// The first voters.
    pub voters: Vec<VoterRecord>,
    /// Features and the levels they are finalized at.
    pub features: Vec<FeatureRecord>,
}

/// One voter of the metadata quorum.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct VoterRecord {
    /// Its Raft id: incarnation << 32 | node id + 1.
    pub raft_id: i64,
    /// Its node id.
    pub node_id: i32,
    /// The directory that holds its metadata log. A node with another directory has lost its votes.
    pub directory_id: Uuid,
    /// Where the other voters reach it; empty for a single voter.
    #[field(versions = "1+")]
    pub host: Str,
    /// The port there.
    #[field(versions = "1+")]
    pub port: i32,
    /// Whether it is a learner: it follows the log, but has no vote yet.
    #[field(versions = "1+")]
    pub is_learner: bool,
}

/// [`QuorumChanged::change`]: the member votes from here on.
pub(crate) const QUORUM_VOTES: i8 = 0;
/// [`QuorumChanged::change`]: the member is removed.
pub(crate) const QUORUM_REMOVED: i8 = 1;
/// [`QuorumChanged::change`]: the member follows the log without a vote.
pub(crate) const QUORUM_LEARNS: i8 = 2;

/// A member joined the quorum, left it, or got its vote.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "1", flexible = "0+")]
pub struct QuorumChanged {
    /// [`QUORUM_VOTES`], [`QUORUM_REMOVED`] or [`QUORUM_LEARNS`]: Raft's own numbers.
    pub change: i8,
    /// The member.
    pub voter: VoterRecord,
}

/// A finalized feature.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct FeatureRecord {
    /// Its name.
    pub name: Str,
    /// Its level.
    pub level: i16,
}

/// A broker registered: a new incarnation, or other listeners, directories or features.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0-1", flexible = "0+")]
pub struct BrokerRegistered {
    /// Its node id.
    pub broker_id: i32,
    /// Identifies one run of its process.
    pub incarnation: Uuid,
    /// Increases with every registration: the Raft index of this record.
    pub epoch: i64,
    /// Where clients and other brokers reach it.
    pub endpoints: Vec<EndpointRecord>,
    /// Its rack; null for none.
    #[field(nullable = "0+", default = "null")]
    pub rack: Option<Str>,
    /// Its log directories.
    pub directory_ids: Vec<Uuid>,
    /// Version 0: whether its last run shut down cleanly. If not, the partitions that it leads begin a new leader
    /// epoch. Since version 1, separate records say that.
    #[field(versions = "0", default = "true", ignorable)]
    pub clean: bool,
    /// Whether it is fenced.
    #[field(versions = "1+")]
    pub fenced: bool,
    /// Whether it is shutting down.
    #[field(versions = "1+")]
    pub stopping: bool,
    /// Log directories that it has lost.
    #[field(versions = "1+")]
    pub lost_directory_ids: Vec<Uuid>,
    /// Supported levels of features.
    #[field(versions = "1+")]
    pub features: Vec<FeatureRangeRecord>,
    /// Log directories without space for records.
    #[field(versions = "1+", tagged = "1+", tag = 0)]
    pub full_directory_ids: Vec<Uuid>,
    /// Its `log.dirs`; empty if it has not reported them.
    #[field(versions = "1+", tagged = "1+", tag = 1)]
    pub log_paths: Vec<Str>,
    /// The `cordoned.log.dirs` that it was started with.
    #[field(versions = "1+", tagged = "1+", tag = 2)]
    pub cordoned_paths: Vec<Str>,
}

/// The levels of a feature that a broker supports.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct FeatureRangeRecord {
    /// The feature.
    pub name: Str,
    /// The lowest level.
    pub min: i16,
    /// The highest.
    pub max: i16,
}

/// A registered broker was fenced or unfenced, is shutting down, or reported a change of its failed or full
/// log directories.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct BrokerChanged {
    /// Its node id.
    pub broker_id: i32,
    /// See [`BrokerRegistered::fenced`].
    pub fenced: bool,
    /// See [`BrokerRegistered::stopping`].
    pub stopping: bool,
    /// See [`BrokerRegistered::lost_directory_ids`].
    pub lost_directory_ids: Vec<Uuid>,
    /// See [`BrokerRegistered::full_directory_ids`].
    #[field(tagged = "0+", tag = 0)]
    pub full_directory_ids: Vec<Uuid>,
}

/// A broker was unregistered.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct BrokerUnregistered {
    /// Its node id.
    pub broker_id: i32,
}

/// A listener of a broker.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct EndpointRecord {
    /// The listener's name.
    pub name: Str,
    /// The advertised host.
    pub host: Str,
    /// The advertised port.
    pub port: i32,
    /// Kafka's number of the security protocol: 0 PLAINTEXT, 1 SSL, 2 SASL_PLAINTEXT, 3 SASL_SSL.
    pub security_protocol: i16,
}

/// A topic was created, with all its partitions and settings.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0-1", flexible = "0+")]
pub struct TopicCreated {
    /// The topic.
    pub topic_id: Uuid,
    /// Its name.
    pub name: Str,
    /// Partitions 0 and up.
    pub partitions: Vec<PartitionRecord>,
    /// Settings that differ from the defaults.
    pub configs: Vec<ConfigRecord>,
    /// Whether it gets more replicas when the cluster grows, since nobody has chosen their number.
    #[field(versions = "1+", tagged = "1+", tag = 0)]
    pub follows_cluster: bool,
    /// Whether it gets none, although it is the topic of a part: somebody has lowered their number.
    #[field(versions = "1+", tagged = "1+", tag = 1)]
    pub keeps_factor: bool,
}

/// A partition's replicas and leader.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct PartitionRecord {
    /// Its replicas, the preferred leader first.
    pub replicas: Vec<i32>,
    /// The in-sync replicas.
    pub isr: Vec<i32>,
    /// The leader, -1 for none.
    pub leader: i32,
    /// 0 for a new partition.
    pub leader_epoch: i32,
    /// 0 for a new partition.
    pub partition_epoch: i32,
    /// Whether an unclean leader was elected, and has not reported its recovery yet.
    #[field(versions = "1+", tagged = "1+", tag = 0)]
    pub recovering: bool,
    /// Replicas outside the ISR with all acknowledged records (KIP-966).
    #[field(versions = "1+", tagged = "1+", tag = 1)]
    pub elr: Vec<i32>,
    /// The last leader of a partition that has none; -1 otherwise.
    #[field(versions = "1+", tagged = "1+", tag = 2, default = "-1")]
    pub last_leader: i32,
    /// Replicas that a reassignment adds.
    #[field(versions = "1+", tagged = "1+", tag = 3)]
    pub adding: Vec<i32>,
    /// Replicas that a reassignment removes.
    #[field(versions = "1+", tagged = "1+", tag = 4)]
    pub removing: Vec<i32>,
    /// Log directories of replicas, for brokers with several of them.
    #[field(versions = "1+", tagged = "1+", tag = 5)]
    pub directories: Vec<ReplicaDirectoryRecord>,
    /// The latest leader epoch that began with an unclean election; -1 for none.
    #[field(versions = "1+", tagged = "1+", tag = 6, default = "-1")]
    pub unclean_epoch: i32,
}

/// The directory that holds a replica.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct ReplicaDirectoryRecord {
    /// The replica's broker.
    pub broker_id: i32,
    /// Its directory.
    pub directory_id: Uuid,
}

/// Partitions got another leader, ISR, or other replicas.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "1", flexible = "0+")]
pub struct PartitionsChanged {
    /// Partitions by topic.
    pub topics: Vec<ChangedTopicRecord>,
}

/// Partitions of one topic that changed.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct ChangedTopicRecord {
    /// The topic.
    pub topic_id: Uuid,
    /// Their new state.
    pub partitions: Vec<ChangedPartitionRecord>,
}

/// A partition that changed.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct ChangedPartitionRecord {
    /// Its index.
    pub index: i32,
    /// Its new state.
    pub partition: PartitionRecord,
}

/// Features were finalized at other levels.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct FeaturesChanged {
    /// The changed features; level 0 turns one off.
    pub features: Vec<FeatureRecord>,
    /// How many such changes there have been, with this one.
    #[field(tagged = "0+", tag = 0)]
    pub epoch: i64,
}

/// A setting and its value.
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct ConfigRecord {
    /// Kafka's name of the setting.
    pub name: Str,
    /// The value as text; null returns to the default.
    #[field(nullable = "0+", default = "null")]
    pub value: Option<Str>,
}

/// A topic was deleted, with its partitions and settings.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct TopicDeleted {
    /// The topic.
    pub topic_id: Uuid,
}

/// A topic got more partitions.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0-1", flexible = "0+")]
pub struct PartitionsAdded {
    /// The topic.
    pub topic_id: Uuid,
    /// The new partitions, in order.
    pub partitions: Vec<PartitionRecord>,
}

/// Settings of a topic or broker changed.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct ConfigsChanged {
    /// Kafka's number of the kind of resource: 2 TOPIC, 4 BROKER.
    pub resource_type: i8,
    /// The topic's name; the broker's id as text, empty for every broker.
    pub resource_name: Str,
    /// The changed settings.
    pub configs: Vec<ConfigRecord>,
}

/// A block of producer ids was given to a broker.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct ProducerIdsAllocated {
    /// The broker.
    pub broker_id: i32,
    /// Its broker epoch.
    pub broker_epoch: i64,
    /// The first id that is still free.
    pub next_producer_id: i64,
}

/// A new leader's first entry, without any effect.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct RaftEntry {
    /// 0.
    pub entry_type: i8,
    /// Empty.
    pub data: Bytes,
}

/// Why this node cannot apply a value as a metadata record.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum RecordError {
    /// Shorter than type and version.
    #[error("a metadata record of {0} bytes")]
    TooShort(usize),
    /// A type of a later release.
    #[error(
        "metadata record of unknown type {record_type}, version {version}: this node is too old for its log"
    )]
    UnknownType {
        /// The type.
        record_type: i16,
        /// Its version.
        version: i16,
    },
    /// The body does not match its type.
    #[error("metadata record of type {record_type}: {cause}")]
    Body {
        /// The type.
        record_type: i16,
        /// Why the record cannot be decoded.
        cause: DecodeError,
    },
    /// There are bytes behind the record's end.
    #[error("metadata record of type {record_type}: {bytes} bytes behind its end")]
    Trailing {
        /// The type.
        record_type: i16,
        /// How many bytes.
        bytes: usize,
    },
}

/// Declares the record types once: their numbers, versions, decoding and encoding.
macro_rules! record_types {
    ($($number:literal v $version:literal $name:ident: $doc:literal;)*) => {
        /// A metadata record.
        #[derive(Clone, Debug, PartialEq)]
        pub enum MetadataRecord {
            $(#[doc = $doc] $name($name),)*
        }

        impl MetadataRecord {
            fn decode_body(record_type: i16, version: i16, body: &mut Decoder) -> Result<MetadataRecord, RecordError> {
                match (record_type, version) {
                    $(($number, 0..=$version) => $name::decode(body, version)
                        .map(MetadataRecord::$name)
                        .map_err(|cause| RecordError::Body { record_type, cause }),)*
                    _ => Err(RecordError::UnknownType { record_type, version }),
                }
            }

            fn encode_body(&self, out: &mut Encoder) -> Result<(i16, i16), EncodeError> {
                match self {
                    $(MetadataRecord::$name(body) => body.encode(out, $version).map(|()| ($number, $version)),)*
                }
            }
        }

        $(impl From<$name> for MetadataRecord {
            fn from(record: $name) -> MetadataRecord {
                MetadataRecord::$name(record)
            }
        })*
    };
}

record_types! {
    0 v 0 RaftEntry: "Raft's own.";
    1 v 1 ClusterFormed: "The cluster is formed.";
    2 v 1 BrokerRegistered: "A broker registered.";
    3 v 1 TopicCreated: "A topic was created.";
    4 v 0 TopicDeleted: "A topic was deleted.";
    5 v 1 PartitionsAdded: "A topic got more partitions.";
    6 v 0 ConfigsChanged: "Settings changed.";
    7 v 0 ProducerIdsAllocated: "Producer ids were given out.";
    8 v 1 QuorumChanged: "The metadata quorum has other members.";
    9 v 1 PartitionsChanged: "Leaders, replicas or those in sync changed.";
    10 v 0 BrokerChanged: "A broker takes part, or no longer.";
    11 v 0 BrokerUnregistered: "A broker is gone for good.";
    12 v 0 FeaturesChanged: "Features changed their levels.";
    20 v 0 AclsChanged: "Access rules changed.";
    21 v 0 ScramChanged: "Credentials changed.";
    22 v 0 QuotasChanged: "Quotas changed.";
    23 v 0 TokensChanged: "Delegation tokens changed.";
    30 v 0 TiersChanged: "Partitions have other records in the bucket.";
    31 v 0 BackupChanged: "A backup has got a step further.";
    32 v 0 TiersInherited: "Tiers were restored from a backup.";
}

impl MetadataRecord {
    /// Reads the value of a record of the metadata log.
    ///
    /// # Errors
    /// Any [`RecordError`]; this node must stop then.
    pub fn decode(value: Bytes) -> Result<MetadataRecord, RecordError> {
        let length = value.len();
        let mut input = Decoder::new(value);
        let (Ok(record_type), Ok(version)) = (input.i16(), input.i16()) else {
            return Err(RecordError::TooShort(length));
        };
        let record = MetadataRecord::decode_body(record_type, version, &mut input)?;
        match input.remaining() {
            0 => Ok(record),
            bytes => Err(RecordError::Trailing { record_type, bytes }),
        }
    }

    /// Encodes the record as a value for the metadata log.
    ///
    /// # Panics
    /// If a text or list is too long to be encoded. The controller's limits are far below that.
    pub fn encode(&self) -> Bytes {
        let mut body = Encoder::new();
        let (record_type, version) = self
            .encode_body(&mut body)
            .expect("the controller bounds what it decides");
        let mut value = BytesMut::with_capacity(4 + body.len());
        value.put_i16(record_type);
        value.put_i16(version);
        for part in body.finish() {
            value.extend_from_slice(&part);
        }
        value.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_is_type_version_body() {
        let record = MetadataRecord::from(TopicDeleted {
            topic_id: Uuid([7; 16]),
        });
        let mut expected = vec![0, 4, 0, 0];
        expected.extend([7; 16]);
        expected.push(0); // no tagged fields
        assert_eq!(record.encode(), expected);
        assert_eq!(MetadataRecord::decode(record.encode()), Ok(record));
    }

    #[test]
    fn unknown_types_and_versions_are_errors() {
        let decode = |bytes: &'static [u8]| MetadataRecord::decode(Bytes::from_static(bytes));
        assert_eq!(
            decode(&[1, 0, 0, 0]),
            Err(RecordError::UnknownType {
                record_type: 256,
                version: 0
            })
        );
        assert_eq!(
            decode(&[0, 4, 0, 1]),
            Err(RecordError::UnknownType {
                record_type: 4,
                version: 1
            })
        );
        assert_eq!(decode(&[0, 4, 0]), Err(RecordError::TooShort(3)));
        assert!(matches!(
            decode(&[0, 4, 0, 0, 1]),
            Err(RecordError::Body { record_type: 4, .. })
        ));
        let mut long = MetadataRecord::from(TopicDeleted { topic_id: Uuid::ZERO })
            .encode()
            .to_vec();
        long.push(0);
        assert_eq!(
            MetadataRecord::decode(long.into()),
            Err(RecordError::Trailing {
                record_type: 4,
                bytes: 1
            })
        );
    }
}
