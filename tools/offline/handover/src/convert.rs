//! Converts Kafka's metadata into Klamm's records, and back.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use klamm_consensus::random::Random;
use klamm_consensus::record::{
    BrokerRegistered, ConfigRecord, ConfigsChanged, EndpointRecord, MetadataRecord, PartitionRecord,
    ProducerIdsAllocated, TopicCreated,
};
use klamm_consensus::security::record::{
    AclRecord, AclsChanged, QuotaEntityRecord, QuotaRecord, QuotasChanged, ScramChanged, ScramRecord,
    TokenRecord, TokensChanged,
};
use klamm_consensus::{ConfigResource, MetadataDelta, MetadataImage, NO_LEADER, replay};
use klamm_protocol::stored::kraft;
use klamm_protocol::{CollectMap, Str, Uuid};

use crate::kraft::{KraftMetadata, KraftTopic, METADATA_VERSION, TOPIC, encode};

/// Checks whether a resource may have a setting of this name and value.
///
/// # Errors
/// The reason why it may not.
pub type ConfigCheck<'a> = &'a dyn Fn(&ConfigResource, &str, &str) -> Result<(), String>;

/// Kafka's metadata after the conversion.
#[derive(Default)]
pub(crate) struct Conversion {
    /// The records for Klamm.
    pub records: Vec<MetadataRecord>,
    /// Things that Klamm does not take over, with the reason; one line each.
    pub left: Vec<String>,
    /// The settings, access rules, credentials, quotas and tokens that Klamm takes over, as Kafka has them.
    pub kept: KraftMetadata,
}

impl Conversion {
    /// Adds a record if an empty image accepts it; returns whether it did.
    fn take(&mut self, record: impl Into<MetadataRecord>) -> bool {
        let record = record.into();
        let mut trial = MetadataImage::default();
        let fits = replay(&mut trial, &mut MetadataDelta::default(), &record).is_ok();
        if fits {
            self.records.push(record);
        }
        fits
    }
}

/// Converts everything except features for a cluster of one node, `node_id`.
pub(crate) fn from_kafka(kraft: &KraftMetadata, node_id: i32, check: ConfigCheck<'_>) -> Conversion {
    let mut converted = Conversion::default();
    let mut configs = kraft.configs.clone();
    for (id, topic) in &kraft.topics {
        let own = configs.remove(&(TOPIC, topic.name.clone())).unwrap_or_default();
        let record = TopicCreated {
            topic_id: *id,
            name: topic.name.clone(),
            partitions: topic.partitions.values().map(|p| partition(p, node_id)).collect(),
            configs: converted.configs(TOPIC, &topic.name, own, check),
            ..TopicCreated::default()
        };
        converted.records.push(record.into());
    }
    for ((resource_type, resource_name), own) in configs {
        let configs = converted.configs(resource_type, &resource_name, own, check);
        if !configs.is_empty() {
            let record = ConfigsChanged {
                resource_type,
                resource_name,
                configs,
            };
            converted.records.push(record.into());
        }
    }
    security(kraft, &mut converted);
    if kraft.next_producer_id > 0 {
        let record = ProducerIdsAllocated {
            broker_id: -1,
            broker_epoch: -1,
            next_producer_id: kraft.next_producer_id,
        };
        converted.records.push(record.into());
    }
    converted
}

/// The registration of a stopped node, under the epoch of its last clean shutdown.
pub(crate) fn registration(
    kraft: &KraftMetadata,
    node_id: i32,
    epoch: i64,
    directory_ids: Vec<Uuid>,
) -> BrokerRegistered {
    let broker = kraft.brokers.get(&node_id);
    let endpoints = broker.into_iter().flat_map(|broker| &broker.end_points);
    let endpoints = endpoints.map(|e| EndpointRecord {
        name: e.name.clone(),
        host: e.host.clone(),
        port: i32::from(e.port),
        security_protocol: e.security_protocol,
    });
    BrokerRegistered {
        broker_id: node_id,
        incarnation: broker.map(|broker| broker.incarnation_id).unwrap_or_default(),
        epoch,
        endpoints: endpoints.collect(),
        rack: broker.and_then(|broker| broker.rack.clone()),
        directory_ids,
        clean: true,
        fenced: true,
        stopping: false,
        lost_directory_ids: Vec::new(),
        features: Vec::new(),
        full_directory_ids: Vec::new(),
        log_paths: Vec::new(),
        cordoned_paths: Vec::new(),
    }
}

/// A partition of a stopped node: the node has all records, and leads the partition again once it has registered.
fn partition(r: &kraft::PartitionRecord, node_id: i32) -> PartitionRecord {
    PartitionRecord {
        replicas: vec![node_id],
        isr: vec![node_id],
        leader: NO_LEADER.0,
        leader_epoch: r.leader_epoch,
        partition_epoch: r.partition_epoch,
        recovering: false,
        elr: Vec::new(),
        last_leader: -1,
        unclean_epoch: -1,
        adding: Vec::new(),
        removing: Vec::new(),
        directories: Vec::new(),
    }
}

impl Conversion {
    /// The settings of a resource that Klamm takes over.
    fn configs(
        &mut self,
        resource_type: i8,
        resource_name: &Str,
        own: BTreeMap<Str, Str>,
        check: ConfigCheck<'_>,
    ) -> Vec<ConfigRecord> {
        let resource = ConfigResource::from_parts(resource_type, resource_name);
        let owner = match &resource {
            Some(ConfigResource::Topic(name)) => format!("topic {name}"),
            Some(ConfigResource::Broker(None)) => "all brokers".to_owned(),
            Some(ConfigResource::Broker(Some(id))) => format!("broker {id}"),
            Some(ConfigResource::Group(name)) => format!("group {name}"),
            Some(ConfigResource::ClientMetrics(name)) => format!("client metrics {name}"),
            None => format!("{resource_name}, a resource of type {resource_type}"),
        };
        let mut taken = Vec::new();
        for (name, value) in own {
            let checked = match &resource {
                Some(resource) => check(resource, &name, &value),
                None => Err("Klamm has no such thing".to_owned()),
            };
            match checked {
                Ok(()) => taken.push(ConfigRecord {
                    name,
                    value: Some(value),
                }),
                Err(why) => {
                    self.left.push(format!("setting {name} of {owner}: {why}"));
                    let kept = self.kept.configs.entry((resource_type, resource_name.clone()));
                    kept.or_default().insert(name, value);
                }
            }
        }
        taken
    }
}

fn security(kraft: &KraftMetadata, converted: &mut Conversion) {
    for acl in kraft.acls.values() {
        let record = AclsChanged {
            added: vec![acl_record(acl)],
            ..AclsChanged::default()
        };
        if !converted.take(record) {
            let (whom, what) = (&acl.principal, &acl.resource_name);
            converted.left.push(format!(
                "an ACL of {whom} for {what}: of a kind that Klamm does not have"
            ));
            converted.kept.acls.insert(acl.id, acl.clone());
        }
    }
    for (key, credential) in &kraft.scram {
        let record = ScramRecord {
            user: credential.name.clone(),
            mechanism: credential.mechanism,
            iterations: credential.iterations,
            salt: credential.salt.clone(),
            stored_key: credential.stored_key.clone(),
            server_key: credential.server_key.clone(),
        };
        if !converted.take(ScramChanged {
            credentials: vec![record],
        }) {
            converted
                .left
                .push(format!("a credential of user {}: of an unknown mechanism", key.0));
            converted.kept.scram.insert(key.clone(), credential.clone());
        }
    }
    for (name, value) in &kraft.quotas {
        let entity = name.0.iter().map(|(entity_type, entity_name)| QuotaEntityRecord {
            entity_type: entity_type.clone(),
            entity_name: entity_name.clone(),
        });
        let record = QuotaRecord {
            entity: entity.collect(),
            key: name.1.clone(),
            value: *value,
        };
        if !converted.take(QuotasChanged { quotas: vec![record] }) {
            converted
                .left
                .push(format!("quota {}: Klamm does not have it", name.1));
            converted.kept.quotas.insert(name.clone(), *value);
        }
    }
    let tokens = kraft.tokens.values().map(|token| TokenRecord {
        id: token.token_id.clone(),
        owner: token.owner.clone(),
        requester: token.requester.clone(),
        renewers: token.renewers.clone(),
        issued_ms: token.issue_timestamp,
        max_ms: token.max_timestamp,
        expires_ms: token.expiration_timestamp,
    });
    let tokens: Vec<TokenRecord> = tokens.collect();
    if !tokens.is_empty() {
        let removed = Vec::new();
        converted.records.push(TokensChanged { tokens, removed }.into());
    }
}

fn acl_record(acl: &kraft::AccessControlEntryRecord) -> AclRecord {
    AclRecord {
        resource_type: acl.resource_type,
        pattern_type: acl.pattern_type,
        resource_name: acl.resource_name.clone(),
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation,
        permission: acl.permission_type,
    }
}

/// From this level of `metadata.version` on, log directories have ids, and partitions name their directory (3.7-IV2).
const DIRECTORIES_SINCE: i16 = 17;

/// The log directories that are given back to Kafka.
pub(crate) struct Directories<'a> {
    /// Their ids.
    pub ids: &'a [Uuid],
    /// The id of the directory that has the log of a partition, by topic and number.
    pub of: &'a dyn Fn(&str, i32) -> Uuid,
}

/// Kafka's metadata for giving the directory back: Klamm's present metadata, and the parts of `before` that
/// Klamm does not have.
pub(crate) fn to_kafka(
    image: &MetadataImage,
    before: &KraftMetadata,
    directories: &Directories<'_>,
    check: ConfigCheck<'_>,
    random: &mut Random,
) -> KraftMetadata {
    let mut after = from_kafka(before, 0, check).kept;
    after.features.clone_from(&before.features);
    after.brokers = before.brokers.clone();
    for record in image.records() {
        match record {
            MetadataRecord::TopicCreated(r) => {
                let partitions = r.partitions.iter().zip(0..).map(|(p, index)| {
                    let record = kraft::PartitionRecord {
                        partition_id: index,
                        topic_id: r.topic_id,
                        replicas: p.replicas.clone(),
                        isr: p.replicas.clone(),
                        leader: NO_LEADER.0,
                        leader_epoch: p.leader_epoch,
                        partition_epoch: p.partition_epoch,
                        directories: vec![(directories.of)(&r.name, index); p.replicas.len()],
                        ..kraft::PartitionRecord::default()
                    };
                    (index, record)
                });
                let topic = KraftTopic {
                    name: r.name.clone(),
                    partitions: partitions.collect_map(),
                };
                after.topics.insert(r.topic_id, topic);
                after.set_configs(TOPIC, &r.name, &r.configs);
            }
            MetadataRecord::ConfigsChanged(r) => {
                after.set_configs(r.resource_type, &r.resource_name, &r.configs)
            }
            MetadataRecord::ProducerIdsAllocated(r) => after.next_producer_id = r.next_producer_id,
            MetadataRecord::AclsChanged(r) => {
                for acl in r.added {
                    let same = before.acls.values().find(|known| acl_record(known) == acl);
                    let id = same.map_or_else(|| random.uuid(), |known| known.id);
                    after.acls.insert(id, kafka_acl(id, acl));
                }
            }
            MetadataRecord::ScramChanged(r) => {
                // Kafka has no record of deleted users.
                for r in r.credentials.into_iter().filter(|r| r.iterations != 0) {
                    let credential = kraft::UserScramCredentialRecord {
                        name: r.user.clone(),
                        mechanism: r.mechanism,
                        salt: r.salt,
                        stored_key: r.stored_key,
                        server_key: r.server_key,
                        iterations: r.iterations,
                    };
                    after.scram.insert((r.user, r.mechanism), credential);
                }
            }
            MetadataRecord::QuotasChanged(r) => {
                for r in r.quotas {
                    let entity = r
                        .entity
                        .into_iter()
                        .map(|part| (part.entity_type, part.entity_name));
                    after.quotas.insert((entity.collect(), r.key), r.value);
                }
            }
            MetadataRecord::TokensChanged(r) => {
                for r in r.tokens {
                    let token = kraft::DelegationTokenRecord {
                        owner: r.owner,
                        requester: r.requester,
                        renewers: r.renewers,
                        issue_timestamp: r.issued_ms,
                        max_timestamp: r.max_ms,
                        expiration_timestamp: r.expires_ms,
                        token_id: r.id.clone(),
                    };
                    after.tokens.insert(r.id, token);
                }
            }
            // If Kafka does not know a broker's last epoch, it assumes that the broker was killed, and lets it lead
            // nothing (KIP-966).
            MetadataRecord::BrokerRegistered(r) => {
                let end_points = r.endpoints.into_iter().filter_map(|e| {
                    Some(kraft::RegisteredEndpoint {
                        name: e.name,
                        host: e.host,
                        port: u16::try_from(e.port).ok()?,
                        security_protocol: e.security_protocol,
                    })
                });
                let broker = kraft::RegisterBrokerRecord {
                    broker_id: r.broker_id,
                    incarnation_id: r.incarnation,
                    broker_epoch: r.epoch,
                    end_points: end_points.collect(),
                    rack: r.rack,
                    fenced: true,
                    log_dirs: directories.ids.to_vec(),
                    ..kraft::RegisterBrokerRecord::default()
                };
                after.brokers.insert(r.broker_id, broker);
            }
            // Features stay as Kafka had them.
            _ => {}
        }
    }
    // Removes the settings of deleted topics.
    let names: BTreeSet<Str> = after.topics.values().map(|topic| topic.name.clone()).collect();
    after
        .configs
        .retain(|(kind, name), _| *kind != TOPIC || names.contains(name));
    after
}

fn kafka_acl(id: Uuid, acl: AclRecord) -> kraft::AccessControlEntryRecord {
    kraft::AccessControlEntryRecord {
        id,
        resource_type: acl.resource_type,
        resource_name: acl.resource_name,
        pattern_type: acl.pattern_type,
        principal: acl.principal,
        host: acl.host,
        operation: acl.operation,
        permission_type: acl.permission,
    }
}

impl KraftMetadata {
    fn set_configs(&mut self, resource_type: i8, resource_name: &Str, configs: &[ConfigRecord]) {
        if configs.is_empty() {
            return;
        }
        let own = self
            .configs
            .entry((resource_type, resource_name.clone()))
            .or_default();
        own.extend(
            configs
                .iter()
                .filter_map(|config| Some((config.name.clone(), config.value.clone()?))),
        );
    }

    /// The values of records that give this metadata when they are applied to an empty cluster, in the order of
    /// Kafka's own snapshots.
    pub(crate) fn records(&self) -> Vec<Bytes> {
        let mut records = Vec::new();
        let is_version = |name: &Str| **name == *METADATA_VERSION;
        let (first, others): (Vec<_>, Vec<_>) = self.features.iter().partition(|(name, _)| is_version(name));
        records.extend(first.into_iter().chain(others).map(|(name, level)| {
            let record = kraft::FeatureLevelRecord {
                name: name.clone(),
                feature_level: *level,
            };
            encode(&record, 0)
        }));
        if self.zk_migration_state != 0 {
            let zk_migration_state = self.zk_migration_state;
            records.push(encode(&kraft::ZkMigrationStateRecord { zk_migration_state }, 0));
        }
        let has_directories = self.metadata_version() >= DIRECTORIES_SINCE;
        records.extend(self.brokers.values().map(|broker| match has_directories {
            true => encode(broker, 3),
            false => {
                let log_dirs = Vec::new();
                encode(
                    &kraft::RegisterBrokerRecord {
                        log_dirs,
                        ..broker.clone()
                    },
                    1,
                )
            }
        }));
        for (topic_id, topic) in &self.topics {
            let record = kraft::TopicRecord {
                name: topic.name.clone(),
                topic_id: *topic_id,
            };
            records.push(encode(&record, 0));
            records.extend(topic.partitions.values().map(|partition| match has_directories {
                true => encode(partition, 1),
                false => {
                    let directories = Vec::new();
                    encode(
                        &kraft::PartitionRecord {
                            directories,
                            ..partition.clone()
                        },
                        0,
                    )
                }
            }));
        }
        for ((resource_type, resource_name), configs) in &self.configs {
            records.extend(configs.iter().map(|(name, value)| {
                let record = kraft::ConfigRecord {
                    resource_type: *resource_type,
                    resource_name: resource_name.clone(),
                    name: name.clone(),
                    value: Some(value.clone()),
                };
                encode(&record, 0)
            }));
        }
        records.extend(self.quotas.iter().map(|((entity, key), value)| {
            let entity = entity.iter().map(|(entity_type, entity_name)| kraft::EntityData {
                entity_type: entity_type.clone(),
                entity_name: entity_name.clone(),
            });
            let record = kraft::ClientQuotaRecord {
                entity: entity.collect(),
                key: key.clone(),
                value: *value,
                remove: false,
            };
            encode(&record, 0)
        }));
        if self.next_producer_id > 0 {
            let record = kraft::ProducerIdsRecord {
                broker_id: -1,
                broker_epoch: -1,
                next_producer_id: self.next_producer_id,
            };
            records.push(encode(&record, 0));
        }
        records.extend(self.acls.values().map(|acl| encode(acl, 0)));
        records.extend(self.scram.values().map(|credential| encode(credential, 0)));
        records.extend(self.tokens.values().map(|token| encode(token, 0)));
        records
    }
}
