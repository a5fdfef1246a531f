//! The metadata of the restored cluster. Every node computes the same.

use std::collections::{BTreeMap, BTreeSet};

use klamm_consensus::controller::DRAINED_BROKERS;
use klamm_consensus::random::Random;
use klamm_consensus::record::{
    BrokerRegistered, ConfigRecord, MetadataRecord, PartitionRecord, ProducerIdsAllocated, TopicCreated,
};
use klamm_consensus::{
    BackupsImage, BootstrapMetadata, ConfigResource, FirstVoter, InheritedTier, NO_LEADER,
    RETIRED_DIRECTORIES, SAFE_REPLICAS, TiersChanged, TiersInherited,
};
use klamm_protocol::ids::BrokerId;
use klamm_protocol::{Str, Uuid, standby};
use klamm_storage::backup::{LogBackup, TierOrigin};

use crate::backup::{Backup, TRANSACTION_STATE, setting};
use crate::error::RestoreError;

/// The index in the metadata log at which the cluster begins. It is also the first broker epoch, and the id of its tiers.
///
/// Empty nodes that start together elect leaders among themselves, and so have one entry for each term. Raft would take an
/// entry with this index and the first term for the same as the restored metadata, and send them no snapshot.
pub(crate) const FIRST_INDEX: i64 = 1_000;

/// Producer ids that are left out, as the old cluster may have given them away after the cut.
const SKIPPED_PRODUCER_IDS: i64 = 1 << 30;

/// The leader epochs that are left out for the same reason. Clients ignore metadata with an older epoch than they know.
const SKIPPED_EPOCHS: i32 = 1_000;

const TIERED: &str = "remote.storage.enable";

/// The internal topics. Their coordinators load them from the local disk only.
const INTERNAL: [&str; 3] = ["__consumer_offsets", "__share_group_state", TRANSACTION_STATE];

/// The cluster that a backup becomes.
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// A random number. The cluster id is derived from it, from the backup, and from the choices that all nodes have to
    /// share. Nodes with different ids refuse each other.
    pub nonce: u64,
    /// Its voters; a single one has no address.
    pub voters: Vec<FirstVoter>,
    /// Its brokers, in ascending order.
    pub brokers: Vec<i32>,
    /// A larger tier is not downloaded: it stays in the bucket, and its topic becomes a tiered one.
    pub download_bytes: u64,
}

/// A log of the new cluster.
pub(crate) struct NewLog<'a> {
    pub topic: &'a TopicCreated,
    pub backup: &'a LogBackup,
    pub replicas: Vec<i32>,
    /// Whether its tier stays in the bucket.
    pub inherits: bool,
}

impl NewCluster {
    fn random(&self, backup: &Backup, purpose: i64) -> Random {
        let (name, purpose) = (backup.name.to_string(), purpose.to_be_bytes());
        let paused = backup.paused_connectors().count();
        let choices = format!(
            "{:?} {} {paused}{}",
            self.brokers, self.download_bytes, backup.overrides
        );
        let bytes = name.bytes().chain(choices.bytes()).chain(purpose);
        Random::new(bytes.fold(self.nonce, |seed, byte| {
            Random::new(seed ^ u64::from(byte)).draw()
        }))
    }

    /// Its cluster id.
    pub fn id(&self, backup: &Backup) -> Str {
        self.random(backup, -1).uuid().to_string().into()
    }

    /// The ids of a node's directories, that of the metadata log first.
    pub(crate) fn directory_ids(
        &self,
        backup: &Backup,
        node: BrokerId,
    ) -> impl Iterator<Item = Uuid> + use<> {
        let mut random = self.random(backup, node.0.into());
        std::iter::repeat_with(move || random.uuid())
    }

    /// Whether the old cluster had its replicas on one or two brokers, and this one has more.
    fn is_larger(&self, backup: &Backup) -> bool {
        let partitions = backup.topics.iter().flat_map(|topic| &topic.partitions);
        let old: BTreeSet<&i32> = partitions.flat_map(|state| &state.replicas).collect();
        old.len() < self.brokers.len().min(SAFE_REPLICAS)
    }

    /// Whether the backup of one or two brokers becomes a cluster with three replicas of every partition.
    pub fn gets_three_replicas(&self, backup: &Backup) -> bool {
        self.brokers.len() >= SAFE_REPLICAS && self.is_larger(backup)
    }

    /// The brokers of each partition, by topic.
    ///
    /// # Errors
    /// [`RestoreError::Unusable`].
    pub fn replicas(&self, backup: &Backup) -> Result<BTreeMap<Str, Vec<Vec<i32>>>, RestoreError> {
        let mut replicas = BTreeMap::<Str, Vec<_>>::new();
        for log in self.logs(backup)? {
            replicas
                .entry(log.topic.name.clone())
                .or_default()
                .push(log.replicas);
        }
        Ok(replicas)
    }

    /// Partitions keep their replicas if all of these brokers exist, unless a small cluster grows. The others are dealt out in turn.
    pub(crate) fn logs<'a>(&self, backup: &'a Backup) -> Result<Vec<NewLog<'a>>, RestoreError> {
        let (mut logs, spreads) = (Vec::new(), self.is_larger(backup));
        let least = if self.gets_three_replicas(backup) {
            SAFE_REPLICAS
        } else {
            1
        };
        for topic in &backup.topics {
            for (log, state) in backup.logs_of(topic)?.into_iter().zip(&topic.partitions) {
                let mut replicas = state.replicas.clone();
                replicas.retain(|id| !state.removing.contains(id));
                if spreads || replicas.is_empty() || !replicas.iter().all(|id| self.brokers.contains(id)) {
                    let in_turn = self.brokers.iter().cycle().skip(logs.len() % self.brokers.len());
                    replicas = in_turn
                        .take(replicas.len().clamp(least, self.brokers.len()))
                        .copied()
                        .collect();
                }
                let pointer = log.pointer();
                logs.push(NewLog {
                    topic,
                    backup: log,
                    replicas,
                    inherits: !pointer.is_empty()
                        && pointer.size_bytes() > self.download_bytes
                        && may_be_tiered(topic),
                });
            }
        }
        Ok(logs)
    }

    pub(crate) fn beginning(
        &self,
        backup: &Backup,
        logs: &[NewLog<'_>],
        node: (BrokerId, Uuid),
    ) -> BootstrapMetadata {
        let (mut features, mut records, mut next_producer_id) = (Vec::new(), Vec::new(), 0);
        for record in backup.records.iter().cloned() {
            match record {
                MetadataRecord::ClusterFormed(formed) => {
                    features.extend(
                        formed
                            .features
                            .into_iter()
                            .map(|feature| (feature.name, feature.level)),
                    );
                }
                MetadataRecord::ProducerIdsAllocated(ids) => next_producer_id = ids.next_producer_id,
                MetadataRecord::ConfigsChanged(mut changed) => {
                    match ConfigResource::from_parts(changed.resource_type, &changed.resource_name) {
                        Some(ConfigResource::Broker(Some(id))) if !self.brokers.contains(&id.0) => continue,
                        Some(ConfigResource::Broker(_)) => {
                            changed.configs.retain(|config| still_applies(&config.name));
                        }
                        _ => {}
                    }
                    records.push(changed.into());
                }
                other => records.push(other),
            }
        }
        let ids = ProducerIdsAllocated {
            broker_id: -1,
            broker_epoch: -1,
            next_producer_id: next_producer_id.saturating_add(SKIPPED_PRODUCER_IDS),
        };
        records.push(ids.into());
        // A broker that starts without this epoch in its directories was not restored, and is no longer eligible.
        records.extend(self.brokers.iter().map(|id| {
            MetadataRecord::from(BrokerRegistered {
                broker_id: *id,
                epoch: FIRST_INDEX,
                fenced: true,
                ..BrokerRegistered::default()
            })
        }));
        let topics = logs.chunk_by(|one, other| one.topic.topic_id == other.topic.topic_id);
        records.extend(topics.map(|logs| MetadataRecord::from(topic(logs))));
        records.extend(tiers(backup, logs));
        BootstrapMetadata {
            node_id: node.0,
            directory_id: node.1,
            cluster_id: self.id(backup),
            features,
            records,
            index: FIRST_INDEX.unsigned_abs(),
            term: 1,
        }
    }
}

/// Whether a broker setting still applies to the new brokers.
fn still_applies(name: &str) -> bool {
    match name {
        RETIRED_DIRECTORIES | DRAINED_BROKERS | "cordoned.log.dirs" => false,
        // A copy that kept the link could make the original's primary a standby.
        standby::DRILL | standby::LINK | standby::PEER | standby::STANDBY | standby::SWITCH_STEP => false,
        _ => true,
    }
}

/// Topics that begin with `_` hold the state of programs for ever. They must not come to depend on the old cluster's objects.
fn may_be_tiered(topic: &TopicCreated) -> bool {
    let was_tiered = setting(topic, TIERED).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    !INTERNAL.contains(&&*topic.name) && (was_tiered || !topic.name.starts_with('_'))
}

impl NewLog<'_> {
    /// The first leader epoch of the restored log. Every object and batch of the backup has a lower one.
    fn first_epoch(&self) -> i32 {
        let state = &self.topic.partitions[self.backup.partition.unsigned_abs() as usize];
        state.leader_epoch.saturating_add(SKIPPED_EPOCHS)
    }
}

/// The topic of these logs. Its brokers are fenced, so they are in no ISR. All are eligible: the first that serves leads.
fn topic(logs: &[NewLog<'_>]) -> TopicCreated {
    let mut topic = logs[0].topic.clone();
    let partitions = logs.iter().map(|log| PartitionRecord {
        replicas: log.replicas.clone(),
        elr: log.replicas.clone(),
        leader: NO_LEADER.0,
        leader_epoch: log.first_epoch(),
        ..PartitionRecord::default()
    });
    topic.partitions = partitions.collect();
    topic.configs.retain(|config| config.name != standby::REWIND);
    let inherits = logs.iter().any(|log| log.inherits);
    // The backup of a cluster that an earlier release has restored may have a tiered internal topic.
    if inherits || INTERNAL.contains(&&*topic.name) {
        topic.configs.retain(|config| config.name != TIERED);
    }
    if inherits {
        topic.configs.push(ConfigRecord {
            name: TIERED.into(),
            value: Some("true".into()),
        });
    }
    topic
}

fn tiers(backup: &Backup, logs: &[NewLog<'_>]) -> Vec<MetadataRecord> {
    let (mut pointers, mut tiers, mut inherited) = (Vec::new(), Vec::new(), BackupsImage::default());
    for log in logs.iter().filter(|log| log.inherits) {
        let mut origins = backup.origins(log.backup).to_vec();
        origins.push(TierOrigin {
            folder: log.backup.folder(&backup.name.cluster_id).into(),
            below_epoch: log.first_epoch(),
        });
        pointers.push((log.backup.key(), log.backup.pointer()));
        tiers.push(InheritedTier {
            topic_id: log.backup.topic_id,
            partition: log.backup.partition,
            id: FIRST_INDEX,
            origins,
        });
    }
    inherited.inherit(&TiersInherited { tiers });
    let begun = TiersChanged::beginning(FIRST_INDEX, &pointers)
        .into_iter()
        .map(MetadataRecord::from);
    begun
        .chain(inherited.inherited().into_iter().map(MetadataRecord::from))
        .collect()
}
