//! Kafka's metadata of a cluster: the records of the metadata log, applied one after the other.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use klamm_protocol::stored::control::VotersRecord;
use klamm_protocol::stored::kraft::{
    AbortTransactionRecord, AccessControlEntryRecord, BeginTransactionRecord, BrokerRegistrationChangeRecord,
    ClearElrRecord, ClientQuotaRecord, ConfigRecord, DelegationTokenRecord, EndTransactionRecord,
    FeatureLevelRecord, FenceBrokerRecord, NoOpRecord, PartitionChangeRecord, PartitionRecord,
    ProducerIdsRecord, RegisterBrokerRecord, RegisterControllerRecord, RemoveAccessControlEntryRecord,
    RemoveDelegationTokenRecord, RemoveTopicRecord, RemoveUserScramCredentialRecord, TopicRecord,
    UnfenceBrokerRecord, UnregisterBrokerRecord, UnregisterControllerRecord, UserScramCredentialRecord,
    ZkMigrationStateRecord,
};
use klamm_protocol::{DecodeError, Decoder, Encoder, Message, Str, Uuid};

/// The version of the frame before each record (Kafka: `MetadataRecordSerde`).
const FRAME_VERSION: u32 = 1;

/// The feature that determines which types of records are possible.
pub(crate) const METADATA_VERSION: &str = "metadata.version";

/// [`PartitionChangeRecord::leader`] of a change that leaves the leader as it is.
const SAME_LEADER: i32 = -2;

/// Why a record cannot be applied.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum RecordError {
    /// The value does not begin with a record's frame.
    #[error("it does not begin as a record of Kafka's metadata")]
    Frame,
    /// The record comes from a newer Kafka.
    #[error("type {key} in version {version} is newer than Klamm knows")]
    Unknown {
        /// Its API key.
        key: u32,
        /// Its version.
        version: u32,
    },
    /// The body is invalid for its type.
    #[error("{0}")]
    Body(#[from] DecodeError),
    /// The record is about a topic or partition that does not exist.
    #[error("it is about a partition that does not exist")]
    NoPartition,
}

/// Declares the types of records. They are decoded by API key and version, which come from the schemas.
macro_rules! records {
    ($($name:ident)*) => {
        /// A record of Kafka's metadata log.
        #[derive(Clone, Debug, PartialEq)]
        #[expect(clippy::enum_variant_names, reason = "they are called as the schemas that they hold")]
        pub(crate) enum KraftRecord {
            $(#[doc = stringify!($name)] $name($name),)*
        }

        impl KraftRecord {
            fn decode_body(key: u32, version: u32, body: &mut Decoder) -> Result<KraftRecord, RecordError> {
                let schema_version = i16::try_from(version).unwrap_or(i16::MAX);
                $(if <$name as Message>::SCHEMA.key.map(i32::from) == i32::try_from(key).ok()
                    && <$name as Message>::SCHEMA.versions.contains(schema_version)
                {
                    return Ok(KraftRecord::$name($name::decode(body, schema_version)?));
                })*
                Err(RecordError::Unknown { key, version })
            }
        }

        $(impl From<$name> for KraftRecord {
            fn from(record: $name) -> KraftRecord {
                KraftRecord::$name(record)
            }
        })*
    };
}

records! {
    RegisterBrokerRecord UnregisterBrokerRecord TopicRecord PartitionRecord ConfigRecord PartitionChangeRecord
    FenceBrokerRecord UnfenceBrokerRecord RemoveTopicRecord DelegationTokenRecord UserScramCredentialRecord
    FeatureLevelRecord ClientQuotaRecord ProducerIdsRecord BrokerRegistrationChangeRecord
    AccessControlEntryRecord RemoveAccessControlEntryRecord NoOpRecord ZkMigrationStateRecord
    RemoveUserScramCredentialRecord BeginTransactionRecord EndTransactionRecord AbortTransactionRecord
    RemoveDelegationTokenRecord RegisterControllerRecord ClearElrRecord UnregisterControllerRecord
}

impl KraftRecord {
    /// Reads the value of a record.
    ///
    /// # Errors
    /// [`RecordError`], except `NoPartition`.
    pub(crate) fn decode(value: Bytes) -> Result<KraftRecord, RecordError> {
        let mut input = Decoder::new(value);
        let mut number = || input.unsigned_varint().map_err(|_| RecordError::Frame);
        let (frame, key, version) = (number()?, number()?, number()?);
        match frame {
            FRAME_VERSION => KraftRecord::decode_body(key, version, &mut input),
            _ => Err(RecordError::Frame),
        }
    }
}

/// Encodes a record as its value in the log.
///
/// # Panics
/// If `version` cannot express `record`.
pub(crate) fn encode<M: Message>(record: &M, version: i16) -> Bytes {
    let mut out = Encoder::new();
    let key = M::SCHEMA.key.expect("records of the metadata log have a key");
    out.unsigned_varint(FRAME_VERSION);
    out.unsigned_varint(u32::from(key.unsigned_abs()));
    out.unsigned_varint(u32::from(version.unsigned_abs()));
    record
        .encode(&mut out, version)
        .expect("the version was chosen for it");
    let mut value = BytesMut::new();
    for part in out.finish() {
        value.extend_from_slice(&part);
    }
    value.freeze()
}

/// A topic of Kafka.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct KraftTopic {
    /// Its name.
    pub name: Str,
    /// Its partitions.
    pub partitions: BTreeMap<i32, PartitionRecord>,
}

/// Identifies a quota: entity names by type, with null for the default, and the name of the limit.
pub(crate) type QuotaName = (Vec<(Str, Option<Str>)>, Str);

/// A cluster's metadata after some record.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct KraftMetadata {
    /// Levels of features; those at 0 are not here.
    pub features: BTreeMap<Str, i16>,
    /// Topics by id.
    pub topics: BTreeMap<Uuid, KraftTopic>,
    /// Settings by type and name of their resource.
    pub configs: BTreeMap<(i8, Str), BTreeMap<Str, Str>>,
    /// Access rules by id.
    pub acls: BTreeMap<Uuid, AccessControlEntryRecord>,
    /// Credentials by user and mechanism.
    pub scram: BTreeMap<(Str, i8), UserScramCredentialRecord>,
    /// Quotas.
    pub quotas: BTreeMap<QuotaName, f64>,
    /// Delegation tokens by id.
    pub tokens: BTreeMap<Str, DelegationTokenRecord>,
    /// Registered brokers, with the data of their registration.
    pub brokers: BTreeMap<i32, RegisterBrokerRecord>,
    /// Registered controllers. Kafka before 3.7 does not register them.
    pub controllers: BTreeSet<i32>,
    /// The first producer id that was not assigned to a broker.
    pub next_producer_id: i64,
    /// See [`ZkMigrationStateRecord`].
    pub zk_migration_state: i8,
    /// Nodes that voted in the last election.
    pub voter_ids: BTreeSet<i32>,
    /// The version of Kafka's Raft.
    pub kraft_version: i16,
    /// The voters, if the log has them: from `kraft_version` 1 on.
    pub voters: Option<VotersRecord>,
    /// The offset after the last record.
    pub end_offset: i64,
    /// That record's epoch.
    pub epoch: i32,
    /// Records of a transaction that has not ended.
    pending: Option<Vec<KraftRecord>>,
}

impl KraftMetadata {
    /// An empty cluster, at a level of `metadata.version`.
    pub(crate) fn new(level: i16) -> KraftMetadata {
        KraftMetadata {
            features: BTreeMap::from([(METADATA_VERSION.into(), level)]),
            ..KraftMetadata::default()
        }
    }

    /// The level of `metadata.version`, 0 if it has none.
    pub(crate) fn metadata_version(&self) -> i16 {
        self.features.get(METADATA_VERSION).copied().unwrap_or_default()
    }

    /// Applies a record.
    ///
    /// # Errors
    /// [`RecordError::NoPartition`].
    pub(crate) fn apply(&mut self, record: KraftRecord) -> Result<(), RecordError> {
        match record {
            KraftRecord::BeginTransactionRecord(_) => self.pending = Some(Vec::new()),
            KraftRecord::AbortTransactionRecord(_) => self.pending = None,
            KraftRecord::EndTransactionRecord(_) => {
                for record in self.pending.take().into_iter().flatten() {
                    self.apply_now(record)?;
                }
            }
            record => match &mut self.pending {
                Some(pending) => pending.push(record),
                None => self.apply_now(record)?,
            },
        }
        Ok(())
    }

    fn apply_now(&mut self, record: KraftRecord) -> Result<(), RecordError> {
        match record {
            KraftRecord::TopicRecord(r) => {
                let name = r.name.detached();
                self.topics.entry(r.topic_id).or_default().name = name;
            }
            KraftRecord::PartitionRecord(r) => {
                let topic = self.topics.get_mut(&r.topic_id).ok_or(RecordError::NoPartition)?;
                topic.partitions.insert(r.partition_id, r);
            }
            KraftRecord::PartitionChangeRecord(r) => {
                let topic = self.topics.get_mut(&r.topic_id);
                let partition = topic.and_then(|topic| topic.partitions.get_mut(&r.partition_id));
                change_partition(partition.ok_or(RecordError::NoPartition)?, r);
            }
            KraftRecord::RemoveTopicRecord(r) => {
                if let Some(topic) = self.topics.remove(&r.topic_id) {
                    self.configs.remove(&(TOPIC, topic.name));
                }
            }
            KraftRecord::ConfigRecord(r) => self.change_config(&r),
            KraftRecord::FeatureLevelRecord(r) => {
                match r.feature_level {
                    0 => self.features.remove(&r.name),
                    level => self.features.insert(r.name.detached(), level),
                };
            }
            KraftRecord::RegisterBrokerRecord(r) => {
                self.brokers.insert(r.broker_id, r);
            }
            KraftRecord::UnregisterBrokerRecord(r) => {
                self.brokers.remove(&r.broker_id);
            }
            KraftRecord::RegisterControllerRecord(r) => {
                self.controllers.insert(r.controller_id);
            }
            KraftRecord::UnregisterControllerRecord(r) => {
                self.controllers.remove(&r.controller_id);
            }
            KraftRecord::ProducerIdsRecord(r) => self.next_producer_id = r.next_producer_id,
            KraftRecord::ZkMigrationStateRecord(r) => self.zk_migration_state = r.zk_migration_state,
            record => self.apply_security(record),
        }
        Ok(())
    }

    fn apply_security(&mut self, record: KraftRecord) {
        match record {
            KraftRecord::AccessControlEntryRecord(r) => {
                self.acls.insert(r.id, r);
            }
            KraftRecord::RemoveAccessControlEntryRecord(r) => {
                self.acls.remove(&r.id);
            }
            KraftRecord::UserScramCredentialRecord(r) => {
                self.scram.insert((r.name.detached(), r.mechanism), r);
            }
            KraftRecord::RemoveUserScramCredentialRecord(r) => {
                self.scram.remove(&(r.name, r.mechanism));
            }
            KraftRecord::DelegationTokenRecord(r) => {
                self.tokens.insert(r.token_id.detached(), r);
            }
            KraftRecord::RemoveDelegationTokenRecord(r) => {
                self.tokens.remove(&r.token_id);
            }
            KraftRecord::ClientQuotaRecord(r) => {
                let detached = |name: &Option<Str>| name.as_ref().map(Str::detached);
                let entity = r
                    .entity
                    .iter()
                    .map(|e| (e.entity_type.detached(), detached(&e.entity_name)));
                let name = (entity.collect(), r.key.detached());
                match r.remove {
                    true => self.quotas.remove(&name),
                    false => self.quotas.insert(name, r.value),
                };
            }
            // Fencing and eligible leader replicas have no meaning for a stopped cluster of one node.
            _ => {}
        }
    }

    fn change_config(&mut self, r: &ConfigRecord) {
        let resource = (r.resource_type, r.resource_name.detached());
        let configs = self.configs.entry(resource.clone()).or_default();
        match &r.value {
            Some(value) => configs.insert(r.name.detached(), value.detached()),
            None => configs.remove(&r.name),
        };
        if configs.is_empty() {
            self.configs.remove(&resource);
        }
    }
}

/// [`ConfigRecord::resource_type`] of topics.
pub(crate) const TOPIC: i8 = 2;

/// Kafka: `PartitionRegistration.merge`.
fn change_partition(partition: &mut PartitionRecord, r: PartitionChangeRecord) {
    let keep = |now: &mut Vec<i32>, changed: Option<Vec<i32>>| {
        if let Some(changed) = changed {
            *now = changed;
        }
    };
    keep(&mut partition.replicas, r.replicas);
    keep(&mut partition.isr, r.isr);
    keep(&mut partition.adding_replicas, r.adding_replicas);
    keep(&mut partition.removing_replicas, r.removing_replicas);
    if let Some(directories) = r.directories {
        partition.directories = directories;
    }
    if r.eligible_leader_replicas.is_some() {
        partition.eligible_leader_replicas = r.eligible_leader_replicas;
    }
    if r.leader != SAME_LEADER {
        partition.leader = r.leader;
        partition.leader_epoch += 1;
    }
    if r.leader_recovery_state >= 0 {
        partition.leader_recovery_state = r.leader_recovery_state;
    }
    partition.partition_epoch += 1;
}
