//! Takes a data directory over from Kafka.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use klamm_consensus::random::Random;
use klamm_consensus::{BootstrapError, BootstrapMetadata};
use klamm_protocol::Str;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::record::MAGIC_V2;
use klamm_storage::log_dir::{
    self, DirIdentity, KAFKA_METADATA_DIR, METADATA_DIR, read_meta, write_identity,
};
use klamm_storage::sys::{Fs, Mode};

use crate::convert::{ConfigCheck, from_kafka, registration};
use crate::coordinator_counts::CoordinatorCounts;
use crate::files::{self, ReadError};
use crate::kraft::{KraftMetadata, KraftTopic, TOPIC};
use crate::logs::{LogLocations, log_name};
use crate::{STAGING_DIR, bucket_claim};

/// Levels of `metadata.version` from Kafka 3.3, the first with KRaft for production, to 4.4.
const LEVELS: std::ops::RangeInclusive<i16> = 7..=33;

/// The first of these levels in each release.
const RELEASES: [(i16, &str); 12] = [
    (7, "3.3"),
    (8, "3.4"),
    (9, "3.5"),
    (12, "3.6"),
    (15, "3.7"),
    (20, "3.8"),
    (21, "3.9"),
    (22, "4.0"),
    (26, "4.1"),
    (28, "4.2"),
    (30, "4.3"),
    (31, "4.4"),
];

/// Migration states in which nothing is left in ZooKeeper: never started, and finished.
const WITHOUT_ZOOKEEPER: [i8; 2] = [0, 3];

/// The position of the magic byte in a batch, the same in every format.
const MAGIC_AT: u64 = 16;

/// Why a directory is not taken over. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum TakeError {
    /// The directory is not a data directory, or has no metadata.
    #[error(
        "{0} is not the data directory of a Kafka with KRaft: it has no meta.properties, or no __cluster_metadata-0. If \
         log.dirs names several directories, name the server.properties instead"
    )]
    NotKafkas(PathBuf),
    /// A further log directory is not of the same node.
    #[error("{path} is not a log directory of node {node_id} of cluster {cluster_id}, as {first} is")]
    Stranger {
        /// The directory.
        path: PathBuf,
        /// The directory with the metadata.
        first: PathBuf,
        /// Its node.
        node_id: i32,
        /// Its cluster.
        cluster_id: String,
    },
    /// The records of a partition are in a directory that was not named.
    #[error(
        "partition {partition} of topic {topic} is in another log directory: name the server.properties, whose log.dirs has \
         all of them, and mount their disks"
    )]
    Missing {
        /// The topic.
        topic: Str,
        /// The partition.
        partition: i32,
    },
    /// It already belongs to Klamm.
    #[error("{0} is Klamm's already")]
    Klamms(PathBuf),
    /// A Kafka before KRaft.
    #[error(
        "{0} belongs to a Kafka with ZooKeeper: bring that to KRaft first, with Kafka 3.9 as its documentation says under \
         \"ZooKeeper to KRaft Migration\"; or follow it with `klamm mirror`"
    )]
    ZooKeeper(PathBuf),
    /// Kafka was killed, or its machine crashed.
    #[error(
        "the Kafka of {0} did not stop in order: the ends of its logs may be torn, and only it knows its metadata for sure. \
         Start it once more, stop it with SIGTERM, and wait until it has ended"
    )]
    Unclean(PathBuf),
    /// Kafka has other nodes too.
    #[error(
        "this Kafka is one of several nodes (brokers {brokers:?}, controllers {controllers:?}), and only one that is alone can \
         be taken over. Follow them with `klamm mirror`; or move all partitions to one node with \
         kafka-reassign-partitions, and remove the others with kafka-cluster unregister"
    )]
    SeveralNodes {
        /// Registered brokers.
        brokers: BTreeSet<i32>,
        /// Voters of its quorum.
        controllers: BTreeSet<i32>,
    },
    /// A replica is on a node that does not exist.
    #[error(
        "partition {partition} of topic {topic} has replicas on nodes {replicas:?}: start Kafka, and leave only node {node_id} \
         with kafka-reassign-partitions"
    )]
    Elsewhere {
        /// The topic.
        topic: Str,
        /// The partition.
        partition: i32,
        /// Its replicas.
        replicas: Vec<i32>,
        /// The node to be taken over.
        node_id: i32,
    },
    /// A version from before KRaft was ready, or newer than this Klamm.
    #[error(
        "its metadata.version is {0}, and Klamm knows 7 (Kafka 3.3) to 33 (Kafka 4.4): an older Kafka can be upgraded, for a \
         newer one take a newer Klamm"
    )]
    Version(i16),
    /// The topic has records in remote storage.
    #[error(
        "topic {0} has records in remote storage, which Klamm does not read: set remote.storage.enable=false there first"
    )]
    Remote(Str),
    /// The topic has records in formats from before 0.11.
    #[error(
        "topic {0} has records in a format of before Kafka 0.11, which Klamm does not keep: copy it to another topic with a \
         client, or wait until they are deleted"
    )]
    OldRecords(Str),
    /// The metadata cannot be decoded.
    #[error("its metadata cannot be read: {0}")]
    Read(#[from] ReadError),
    /// An I/O error.
    #[error("{path}: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The metadata contradicts itself.
    #[error("its metadata contradicts itself: {0}")]
    Contradiction(#[from] BootstrapError),
}

/// The contents of Kafka's data directory.
#[derive(Clone, Debug, PartialEq)]
pub struct DirectorySummary {
    /// The node's id.
    pub node_id: i32,
    /// The cluster's id.
    pub cluster_id: String,
    /// The level of `metadata.version`.
    pub metadata_version: i16,
    /// Topics, including Kafka's internal ones.
    pub topics: usize,
    /// Their partitions.
    pub partitions: usize,
    /// Users with a SCRAM password.
    pub users: usize,
    /// Access rules.
    pub acls: usize,
    /// Quotas.
    pub quotas: usize,
    /// Delegation tokens.
    pub tokens: usize,
    /// Groups and transactions, if they were counted.
    pub census: Option<CoordinatorCounts>,
    /// Things that Klamm does not take over, with the reason.
    pub left: Vec<String>,
}

/// The first release of Kafka that has this level of `metadata.version`.
pub fn release(metadata_version: i16) -> &'static str {
    let since = RELEASES
        .iter()
        .rev()
        .find(|(level, _)| *level <= metadata_version);
    since.map_or("", |(_, release)| release)
}

/// The log directories of a Kafka that can be taken over. The caller has to hold a [`KafkaLock`](crate::KafkaLock) on each.
pub struct TakeOver {
    /// Each directory with its new identity. The first one has the metadata.
    directories: Vec<(PathBuf, DirIdentity)>,
    /// Their contents.
    pub found: DirectorySummary,
    beginning: BootstrapMetadata,
}

impl TakeOver {
    /// Checks log directories, and changes nothing. `path` is the one with the metadata. `features` are Klamm's own, with
    /// their levels for a new cluster.
    ///
    /// # Errors
    /// [`TakeError`].
    pub fn plan(
        fs: &dyn Fs,
        path: &Path,
        others: &[PathBuf],
        check: ConfigCheck<'_>,
        features: Vec<(Str, i16)>,
        random: &mut Random,
    ) -> Result<TakeOver, TakeError> {
        let io = at(path);
        let meta = read_meta(fs, path).map_err(&io)?;
        let meta = meta.ok_or_else(|| TakeError::NotKafkas(path.to_owned()))?;
        if meta.get("version").is_some_and(|version| version == "0") {
            return Err(TakeError::ZooKeeper(path.to_owned()));
        }
        if fs.exists(&path.join(METADATA_DIR)).map_err(&io)? {
            return Err(TakeError::Klamms(path.to_owned()));
        }
        let number = meta.get("node.id").and_then(|id| id.parse().ok());
        let (Some(node_id), Some(cluster_id), true) = (
            number,
            meta.get("cluster.id"),
            log_dir::is_kafkas(fs, path).map_err(&io)?,
        ) else {
            return Err(TakeError::NotKafkas(path.to_owned()));
        };
        let owner = (BrokerId(node_id), cluster_id);
        let mut directories = vec![(path.to_owned(), identity(&meta, owner, random))];
        for other in others {
            let meta = read_meta(fs, other).map_err(at(other))?;
            let is_owners = |meta: &BTreeMap<String, String>| {
                let id = meta.get("node.id").and_then(|id| id.parse().ok());
                id == Some(node_id) && meta.get("cluster.id") == Some(cluster_id)
            };
            let meta = meta.filter(is_owners).ok_or_else(|| TakeError::Stranger {
                path: other.clone(),
                first: path.to_owned(),
                node_id,
                cluster_id: cluster_id.clone(),
            })?;
            directories.push((other.clone(), identity(&meta, owner, random)));
        }
        // Report first the errors that a clean shutdown would not fix. The last node of a cluster often cannot shut
        // down cleanly at all, as it waits for a quorum that has gone.
        let kraft = files::read(fs, &path.join(KAFKA_METADATA_DIR));
        if let Ok(kraft) = &kraft {
            if !WITHOUT_ZOOKEEPER.contains(&kraft.zk_migration_state) {
                return Err(TakeError::ZooKeeper(path.to_owned()));
            }
            check_alone(kraft, node_id)?;
        }
        let mut epochs = Vec::new();
        for (path, _) in &directories {
            let epoch = log_dir::read_clean_marker(fs, path).map_err(at(path))?;
            epochs.push(epoch.ok_or_else(|| TakeError::Unclean(path.clone()))?);
        }
        let kraft = kraft?;
        if !LEVELS.contains(&kraft.metadata_version()) {
            return Err(TakeError::Version(kraft.metadata_version()));
        }
        let logs = LogLocations::find(fs, &directories).map_err(&io)?;
        for topic in kraft.topics.values() {
            check_topic(fs, &logs, &kraft, topic, node_id)?;
        }
        let census = CoordinatorCounts::take(fs, |topic| logs.of(&kraft, topic));
        let mut converted = from_kafka(&kraft, node_id, check);
        // Register all directories, so that the first start notices one whose disk is not mounted.
        let directory_ids = directories.iter().map(|(_, identity)| identity.directory_id);
        converted
            .records
            .push(registration(&kraft, node_id, epochs[0], directory_ids.collect()).into());
        let mut left = converted.left;
        match bucket_claim::read(fs, path, cluster_id).map_err(&io)? {
            Ok(record) => converted.records.extend(record),
            Err(reason) => left.push(reason),
        }
        let counted = census.clone().unwrap_or_default();
        let kinds = [
            (counted.share_groups, "share", "share.version"),
            (counted.streams_groups, "streams", "streams.version"),
        ];
        for (count, kind, feature) in kinds {
            if count > 0 && features.iter().all(|(name, _)| **name != *feature) {
                left.push(format!("{count} {kind} groups: Klamm does not support them"));
            }
        }
        let directory_id = directories[0].1.directory_id;
        Ok(TakeOver {
            directories,
            found: DirectorySummary {
                node_id,
                cluster_id: cluster_id.clone(),
                metadata_version: kraft.metadata_version(),
                topics: kraft.topics.len(),
                partitions: kraft.topics.values().map(|topic| topic.partitions.len()).sum(),
                users: kraft
                    .scram
                    .keys()
                    .map(|(user, _)| user)
                    .collect::<BTreeSet<_>>()
                    .len(),
                acls: kraft.acls.len(),
                quotas: kraft.quotas.len(),
                tokens: kraft.tokens.len(),
                census,
                left,
            },
            beginning: BootstrapMetadata {
                node_id: BrokerId(node_id),
                directory_id,
                cluster_id: cluster_id.as_str().into(),
                features,
                records: converted.records,
                index: kraft.end_offset.unsigned_abs(),
                term: u64::from(kraft.epoch.unsigned_abs()),
            },
        })
    }

    /// Takes the directories over. They are Kafka's until the last step, and Klamm's afterwards.
    ///
    /// # Errors
    /// [`TakeError::Io`] and [`TakeError::Contradiction`]; the directories are still Kafka's then.
    pub fn carry_out(&self, fs: &dyn Fs) -> Result<(), TakeError> {
        for (path, identity) in &self.directories {
            // Kafka ignores the line and the files that Klamm adds.
            write_identity(fs, path, identity).map_err(at(path))?;
            log_dir::mark_compacted(fs, path).map_err(at(path))?;
        }
        let path = &self.directories[0].0;
        let io = at(path);
        let staging = path.join(STAGING_DIR);
        if fs.exists(&staging).map_err(&io)? {
            fs.remove_dir_all(&staging).map_err(&io)?;
        }
        self.beginning.write(fs, &staging)?;
        fs.sync_dir(path).map_err(&io)?;
        fs.rename(&staging, &path.join(METADATA_DIR)).map_err(&io)?;
        fs.sync_dir(path).map_err(&io)?;
        // The directory is Klamm's now. A file that stays is replaced when the directory is given back.
        let _ = bucket_claim::write(fs, path, None);
        Ok(())
    }
}

fn at(path: &Path) -> impl Fn(io::Error) -> TakeError {
    move |error| TakeError::Io {
        path: path.to_owned(),
        error,
    }
}

/// The identity of a directory of Kafka. Before Kafka 3.7, directories had no id.
fn identity(meta: &BTreeMap<String, String>, owner: (BrokerId, &String), random: &mut Random) -> DirIdentity {
    let directory_id = meta.get("directory.id").and_then(|id| id.parse().ok());
    DirIdentity {
        node_id: owner.0,
        cluster_id: Some(owner.1.clone()),
        directory_id: directory_id.unwrap_or_else(|| random.uuid()),
    }
}

fn check_alone(kraft: &KraftMetadata, node_id: i32) -> Result<(), TakeError> {
    let is_other = |id: &i32| *id != node_id;
    if kraft.brokers.keys().any(is_other) || kraft.voter_ids.iter().any(is_other) {
        return Err(TakeError::SeveralNodes {
            brokers: kraft.brokers.keys().copied().collect(),
            controllers: kraft.voter_ids.clone(),
        });
    }
    Ok(())
}

fn check_topic(
    fs: &dyn Fs,
    logs: &LogLocations<'_>,
    kraft: &KraftMetadata,
    topic: &KraftTopic,
    node_id: i32,
) -> Result<(), TakeError> {
    let configs = kraft.configs.get(&(TOPIC, topic.name.clone()));
    let remote = configs.and_then(|configs| configs.get("remote.storage.enable"));
    if remote.is_some_and(|value| **value == *"true") {
        return Err(TakeError::Remote(topic.name.detached()));
    }
    for (index, partition) in &topic.partitions {
        if partition.replicas != [node_id] {
            return Err(TakeError::Elsewhere {
                topic: topic.name.detached(),
                partition: *index,
                replicas: partition.replicas.clone(),
                node_id,
            });
        }
        let Some((directory, _)) = logs.directory(&topic.name, *index) else {
            if partition.directories.iter().any(|id| logs.is_missing(*id)) {
                return Err(TakeError::Missing {
                    topic: topic.name.detached(),
                    partition: *index,
                });
            }
            continue;
        };
        let log = directory.join(log_name(&topic.name, *index));
        let is_old = has_old_records(fs, &log).map_err(|error| TakeError::Io { path: log, error })?;
        if is_old {
            return Err(TakeError::OldRecords(topic.name.detached()));
        }
    }
    Ok(())
}

/// Whether a log begins with a batch of an old format. Batches of an old format are always before newer ones.
fn has_old_records(fs: &dyn Fs, log: &Path) -> io::Result<bool> {
    let names = fs.list_names(log)?;
    let mut segments = names.iter().filter(|(name, _)| name.ends_with(".log"));
    let Some((first, _)) = segments.next() else {
        return Ok(false);
    };
    // An empty log leaves this default unchanged.
    let mut magic = MAGIC_V2.to_be_bytes();
    fs.open(&log.join(first), Mode::Read)?
        .read_at(MAGIC_AT, &mut magic)?;
    Ok(i8::from_be_bytes(magic) < MAGIC_V2)
}
