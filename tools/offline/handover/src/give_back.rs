//! Gives a data directory from Klamm to Kafka.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use klamm_consensus::image::Configs;
use klamm_consensus::random::Random;
use klamm_consensus::{
    ApiError, ConfigResource, ConfigRules, MetadataImage, MetadataNode, MetadataOptions, OpenError,
    TopicDefaults,
};
use klamm_protocol::ids::{BrokerId, TopicPartition};
use klamm_protocol::{Str, Uuid};
use klamm_storage::log_dir::losses::LOSSES_DIR;
use klamm_storage::log_dir::{
    CLEAN_FILE, DirIdentity, KAFKA_METADATA_DIR, LOCK_FILE, METADATA_DIR, RESERVE_FILE, read_meta,
};
use klamm_storage::sys::{FileLock, Fs};

use crate::convert::{ConfigCheck, Directories, to_kafka};
use crate::files::{self, ReadError};
use crate::kraft::KraftMetadata;
use crate::logs::LogLocations;
use crate::{PROXY_MARK, SQL_STATE_DIR, STAGING_DIR, TABLES_DIR, bucket_claim};

/// Why a directory is not given back. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum GiveError {
    /// The directory is not Klamm's.
    #[error("{0} is no data directory of Klamm's")]
    NotKlamms(PathBuf),
    /// A broker is running on it.
    #[error("a broker runs on {0}: stop it first")]
    Running(PathBuf),
    /// The broker was killed.
    #[error(
        "the broker of {0} did not stop in order, and the ends of its logs may be torn: start it once more, and stop it with SIGTERM"
    )]
    Unclean(PathBuf),
    /// The broker belongs to a cluster of several nodes.
    #[error("{0} belongs to a cluster of several nodes, which cannot be given back")]
    SeveralNodes(PathBuf),
    /// The records of a partition may be in a directory that was not named.
    #[error(
        "partition {partition} of topic {topic} has no log here, and a log directory of this broker is missing: name the \
         server.properties, whose log.dirs has all of them, and mount their disks"
    )]
    Missing {
        /// The topic.
        topic: Str,
        /// The partition.
        partition: i32,
    },
    /// Kafka cannot read Klamm's bucket.
    #[error(
        "topic {0} is tiered, and Kafka cannot read its records in the bucket: copy it to another topic with a client, and delete it"
    )]
    Tiered(Str),
    /// Kafka's earlier metadata cannot be read.
    #[error("what Kafka knew before cannot be read: {0}")]
    Read(#[from] ReadError),
    /// Klamm's own metadata cannot be read.
    #[error(transparent)]
    Metadata(#[from] OpenError),
    /// An I/O error.
    #[error("{path}: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
}

/// The level of `metadata.version` for data that was never Kafka's: that of 3.9, with which 4.x can start too.
const LEVEL: i16 = 21;

/// The log directories of a Klamm that can be given to Kafka.
pub struct GiveBack {
    /// The first one has the metadata.
    directories: Vec<(PathBuf, DirIdentity)>,
    before: KraftMetadata,
    /// The metadata for Kafka.
    after: KraftMetadata,
    position: (i64, i32),
    bucket_claim: Option<Bytes>,
    now_ms: i64,
    _locks: Vec<Box<dyn FileLock>>,
}

impl GiveBack {
    /// Checks log directories. They stay Klamm's and keep their data. `path` is the one with the metadata.
    ///
    /// # Errors
    /// [`GiveError`].
    pub fn plan(
        fs: &Arc<dyn Fs>,
        path: &Path,
        others: &[PathBuf],
        check: ConfigCheck<'_>,
        random: &mut Random,
        now_ms: i64,
    ) -> Result<GiveBack, GiveError> {
        let io = |error| GiveError::Io {
            path: path.to_owned(),
            error,
        };
        if !fs.exists(&path.join(METADATA_DIR)).map_err(io)? {
            return Err(GiveError::NotKlamms(path.to_owned()));
        }
        let (mut directories, mut locks) = (Vec::new(), Vec::new());
        for path in std::iter::once(path).chain(others.iter().map(PathBuf::as_path)) {
            let (identity, lock) = take_lock(&**fs, path, directories.first())?;
            directories.push((path.to_owned(), identity));
            locks.push(lock);
        }
        let (node_id, directory_id) = (directories[0].1.node_id.0, directories[0].1.directory_id);
        let kafkas = path.join(KAFKA_METADATA_DIR);
        let before = match fs.exists(&kafkas).map_err(io)? {
            true => files::read(&**fs, &kafkas)?,
            false => KraftMetadata::new(LEVEL),
        };
        let node = MetadataNode::open(fs, options(path, node_id, directory_id, random, now_ms))?;
        let image = node.image();
        if image.voters.len() != 1 || image.brokers().any(|broker| broker.id.0 != node_id) {
            return Err(GiveError::SeveralNodes(path.to_owned()));
        }
        let logs = LogLocations::find(&**fs, &directories).map_err(io)?;
        if let Some(topic) = image.tiers.iter().find_map(|(key, _)| image.topic(key.topic_id)) {
            return Err(GiveError::Tiered(topic.name.clone()));
        }
        if let Some((topic, partition)) = missing(image, &logs) {
            return Err(GiveError::Missing { topic, partition });
        }
        let directory_ids: Vec<Uuid> = directories.iter().map(|(_, own)| own.directory_id).collect();
        let directory_of = |topic: &str, partition: i32| {
            let found = logs.directory(topic, partition);
            found.map_or(directory_id, |(_, own)| own.directory_id)
        };
        let directories_by_log = Directories {
            ids: &directory_ids,
            of: &directory_of,
        };
        let after = to_kafka(image, &before, &directories_by_log, check, random);
        // The snapshot has an epoch and an offset beyond everything that Kafka or Klamm has written, so Kafka uses
        // it.
        let end_offset = i64::try_from(node.index())
            .unwrap_or(i64::MAX)
            .max(before.end_offset);
        let epoch = node.quorum().leader_epoch.max(before.epoch) + 1;
        Ok(GiveBack {
            directories,
            before,
            after,
            position: (end_offset, epoch),
            bucket_claim: bucket_claim::encode(image),
            now_ms,
            _locks: locks,
        })
    }

    /// The numbers of topics and partitions for Kafka.
    pub fn counts(&self) -> (usize, usize) {
        let topics = &self.after.topics;
        (
            topics.len(),
            topics.values().map(|topic| topic.partitions.len()).sum(),
        )
    }

    /// The `node.id` that Kafka has to be started with.
    pub fn node_id(&self) -> i32 {
        self.directories[0].1.node_id.0
    }

    /// The level of `metadata.version`. A Kafka that does not know this level cannot start.
    pub fn metadata_version(&self) -> i16 {
        self.after.metadata_version()
    }

    /// Gives the directories back. They are Klamm's until the last rename, and Kafka's afterwards.
    ///
    /// # Errors
    /// I/O errors; the directories are still Klamm's then.
    pub fn carry_out(&self, fs: &dyn Fs) -> Result<(), GiveError> {
        self.write(fs).map_err(|error| GiveError::Io {
            path: self.directories[0].0.clone(),
            error,
        })
    }

    fn write(&self, fs: &dyn Fs) -> io::Result<()> {
        let path = &self.directories[0].0;
        let kafkas = path.join(KAFKA_METADATA_DIR);
        fs.create_dir(&kafkas)?;
        fs.sync_dir(path)?;
        bucket_claim::write(fs, path, self.bucket_claim.clone())?;
        let records = self.after.records();
        files::write_snapshot(
            fs,
            &kafkas,
            &self.before,
            self.position,
            self.now_ms,
            records.into_iter(),
        )?;
        for (path, _) in &self.directories {
            // Kafka would ignore this file, and never use its space.
            let reserve = path.join(RESERVE_FILE);
            if fs.exists(&reserve)? {
                fs.remove(&reserve)?;
            }
            let mark = path.join(PROXY_MARK);
            if fs.exists(&mark)? {
                fs.remove(&mark)?;
            }
            // Kafka starts beside these folders only if they have the names of stray logs.
            for name in [LOSSES_DIR, TABLES_DIR] {
                let folder = path.join(name);
                if fs.exists(&folder)? {
                    fs.rename(
                        &folder,
                        &path.join(format!("{name}-0.{:032x}-stray", self.now_ms)),
                    )?;
                    fs.sync_dir(path)?;
                }
            }
            let state = path.join(SQL_STATE_DIR);
            if fs.exists(&state)? {
                fs.remove_dir_all(&state)?;
                fs.sync_dir(path)?;
            }
        }
        let staging = path.join(STAGING_DIR);
        if fs.exists(&staging)? {
            fs.remove_dir_all(&staging)?;
        }
        fs.rename(&path.join(METADATA_DIR), &staging)?;
        fs.sync_dir(path)?;
        // After a crash before this step, Kafka deletes the directory.
        fs.remove_dir_all(&staging)
    }
}

/// Locks a log directory of Klamm's. All have to be of the same node as the `first` one.
fn take_lock(
    fs: &dyn Fs,
    path: &Path,
    first: Option<&(PathBuf, DirIdentity)>,
) -> Result<(DirIdentity, Box<dyn FileLock>), GiveError> {
    let io = |error| GiveError::Io {
        path: path.to_owned(),
        error,
    };
    let meta = read_meta(fs, path).map_err(io)?.unwrap_or_default();
    let node_id: Option<i32> = meta.get("node.id").and_then(|id| id.parse().ok());
    let directory_id: Option<Uuid> = meta.get("directory.id").and_then(|id| id.parse().ok());
    let identity = node_id
        .zip(directory_id)
        .map(|(node_id, directory_id)| DirIdentity {
            node_id: BrokerId(node_id),
            cluster_id: meta.get("cluster.id").cloned(),
            directory_id,
        });
    let is_first = |identity: &DirIdentity| {
        first.is_none_or(|(_, first)| {
            (first.node_id, &first.cluster_id) == (identity.node_id, &identity.cluster_id)
        })
    };
    let identity = identity.filter(is_first);
    let identity = identity.ok_or_else(|| GiveError::NotKlamms(path.to_owned()))?;
    let lock = fs
        .lock(&path.join(LOCK_FILE))
        .map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => GiveError::Running(path.to_owned()),
            _ => io(error),
        })?;
    match fs.exists(&path.join(CLEAN_FILE)).map_err(io)? {
        true => Ok((identity, lock)),
        false => Err(GiveError::Unclean(path.to_owned())),
    }
}

/// A partition without a log, if that may be in a directory which is not here.
fn missing(image: &MetadataImage, logs: &LogLocations<'_>) -> Option<TopicPartition> {
    let mut known = image.brokers().flat_map(|broker| &broker.directory_ids);
    if !known.any(|id| logs.is_missing(*id)) {
        return None;
    }
    let partitions = image.topics().flat_map(|topic| {
        (0..)
            .zip(&*topic.partitions)
            .map(move |(index, _)| (&topic.name, index))
    });
    let mut missing = partitions.filter(|(topic, index)| logs.directory(topic, *index).is_none());
    missing.next().map(|(topic, index)| (topic.clone(), index))
}

pub(crate) fn options(
    path: &Path,
    node_id: i32,
    directory_id: Uuid,
    random: &mut Random,
    now_ms: i64,
) -> MetadataOptions {
    MetadataOptions {
        dir: path.to_owned(),
        log_dirs: vec![path.to_owned()],
        node_id: BrokerId(node_id),
        voters: Vec::new(),
        address: None,
        directory_id,
        cluster_id: None,
        features: Vec::new(),
        rules: Arc::new(NoConfigRules),
        defaults: TopicDefaults {
            partitions: 1,
            replication_factor: 1,
        },
        session_ms: 1_000,
        seed: random.draw(),
        now_ms,
    }
}

/// Rules that check nothing: the metadata is only read, so no request has to be validated.
struct NoConfigRules;

impl ConfigRules for NoConfigRules {
    fn is_list(&self, _: &ConfigResource, _: &str) -> bool {
        false
    }

    fn default_value(&self, _: &ConfigResource, _: &str) -> Option<String> {
        None
    }

    fn check(&self, _: &ConfigResource, _: &Configs, _: &[&str]) -> Result<(), ApiError> {
        Ok(())
    }
}
