//! A log directory: its identity, the logs in it, and its checkpoints.
//!
//! ```text
//! meta.properties                     version=1, node.id, cluster.id, directory.id, klamm.format=1
//! .lock                               held while a process uses the directory
//! .kafka_cleanshutdown                {"version":0,"brokerEpoch":N}; from a clean shutdown until a log is opened
//! recovery-point-offset-checkpoint    up to where each log is durable            (see `checkpoint`)
//! log-start-offset-checkpoint         where each log starts, if behind its first segment's base
//! replication-offset-checkpoint       each log's high watermark
//! acknowledged-offset-checkpoint      how far a log's records may be acknowledged, if beyond that
//! cleaner-offset-checkpoint           up to where each log is compacted; only where one is
//! klamm-topic-checkpoint              which topic each of these entries is about
//! klamm.run                           what a crash of this run cannot lose        (see `run`)
//! klamm.mounts                        where the other directories are mounted    (see `mounts`)
//! klamm-lost/                         traces of lost records                     (see `losses`)
//! klamm.reserve                       no bytes, but space on the disk: see [`LogDir::take_reserve`]
//! TOPIC-PARTITION/                    a log
//!   partition.metadata                version: 0, topic_id: its topic's id
//! TOPIC-PARTITION.ID-delete/          a log that is being deleted
//! TOPIC-PARTITION.ID-stray/           a log that no partition of this broker owns (see `strays`)
//! TOPIC-PARTITION.ID-future/, -moved/ a log on its way to another log directory  (see `moves`)
//! klamm-set-aside.ID/                 the former contents                        (see `set_aside`)
//! ```

mod identity;
pub mod losses;
pub mod mounts;
pub mod moves;
mod reserve;
pub mod run;
pub mod set_aside;
mod strays;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use klamm_protocol::Uuid;
use klamm_protocol::ids::{BrokerId, TopicId};
use thiserror::Error;
use tracing::{info, warn};

pub(crate) use self::identity::PartitionMetadata;
use self::identity::read_identity;
pub use self::identity::{read_meta, write_identity};
use crate::LogKey;
use crate::checkpoint::{self, CheckpointError, Offsets};
use crate::compaction::COMPACTED_FILE;
pub use crate::files::META_FILE;
use crate::names::{remove_log_dir, rename_for_removal};
use crate::segment::ignore_not_found;
use crate::sys::{self, FileLock, Fs, Mode};

/// The layout of directories that this release writes. A directory written by a newer release is refused.
pub(crate) const FORMAT: u32 = 1;

/// Locked while a process uses the directory.
pub const LOCK_FILE: &str = ".lock";
const ACKNOWLEDGED_FILE: &str = "acknowledged-offset-checkpoint";
/// Exists from a clean shutdown until a log is opened again.
pub const CLEAN_FILE: &str = ".kafka_cleanshutdown";

/// In a log's directory: see [`LogDir::mark_replacement`].
const REPLACEMENT_FILE: &str = "replacement";
/// Reserved space for a full disk.
pub const RESERVE_FILE: &str = "klamm.reserve";
/// The cluster's metadata. Kafka refuses to start if a directory of this name exists.
pub const METADATA_DIR: &str = "klamm-metadata";
/// Kafka's metadata. Without [`METADATA_DIR`] beside it, the log directory is Kafka's.
pub const KAFKA_METADATA_DIR: &str = "__cluster_metadata-0";
/// The error for the `meta.properties` of another program.
const SMALL_FILE: usize = 64 * 1024;

/// One of a directory's checkpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checkpoint {
    /// Up to where each log is durable.
    RecoveryPoint,
    /// Where each log starts.
    LogStart,
    /// Each log's high watermark.
    Replication,
    /// Up to where each log is compacted.
    Cleaner,
    /// In place of an offset, a number for the id of each log's topic: the other checkpoints know only its name.
    Topic,
}

impl Checkpoint {
    fn file(self) -> &'static str {
        match self {
            Checkpoint::RecoveryPoint => "recovery-point-offset-checkpoint",
            Checkpoint::LogStart => "log-start-offset-checkpoint",
            Checkpoint::Replication => "replication-offset-checkpoint",
            Checkpoint::Cleaner => "cleaner-offset-checkpoint",
            Checkpoint::Topic => "klamm-topic-checkpoint",
        }
    }
}

/// The content of `meta.properties`: which broker of which cluster owns the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirIdentity {
    /// The broker.
    pub node_id: BrokerId,
    /// The cluster, once it is known.
    pub cluster_id: Option<String>,
    /// The directory itself (KIP-858).
    pub directory_id: Uuid,
}

/// Why a log directory cannot be used.
#[derive(Debug, Error)]
pub enum LogDirError {
    /// The disk failed to read.
    #[error("{path}: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// Another process uses it.
    #[error(
        "data directory {0} is in use by another process: stop it, or name another directory in log.dirs"
    )]
    Locked(PathBuf),
    /// `meta.properties` cannot be understood, or is another broker's.
    #[error("{path}: {reason}")]
    Meta {
        /// The file.
        path: PathBuf,
        /// The cause of the error.
        reason: String,
    },
    /// The directory belongs to Kafka.
    #[error(
        "{0} is the data directory of a Kafka. `klamm take-over {0}` tells what Klamm would take over with it; or name \
         another directory in log.dirs"
    )]
    Kafka(PathBuf),
}

/// A directory with the name of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundLog {
    /// The directory.
    pub path: PathBuf,
    /// The topic's name when the log was created.
    pub topic: String,
    /// The partition.
    pub partition: i32,
}

/// Checks that no two of these logs are one folder. One of them would be set aside as a duplicate, and the other with it.
///
/// # Errors
/// If one is a symbolic link to the folder of another.
pub fn check_links(fs: &dyn Fs, logs: &[&FoundLog]) -> Result<(), LogDirError> {
    let (links, folders): (Vec<&FoundLog>, Vec<&FoundLog>) =
        logs.iter().copied().partition(|log| fs.is_link(&log.path));
    if links.is_empty() {
        return Ok(());
    }
    let mut seen = BTreeMap::new();
    for log in folders.into_iter().chain(links) {
        if let Some(other) = fs
            .real_path(&log.path)
            .and_then(|real| seen.insert(real, &log.path))
        {
            let reason = format!(
                "this link leads to the same folder as {}, which is in log.dirs too. Remove the link: a partition is found in \
                 any log directory",
                other.display()
            );
            return Err(LogDirError::Io {
                path: log.path.clone(),
                error: io::Error::other(reason),
            });
        }
    }
    Ok(())
}

/// A log directory, locked for this process until dropped.
pub struct LogDir {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    identity: DirIdentity,
    clean_epoch: Option<i64>,
    /// Whether the marker of a clean shutdown is durably gone.
    is_unmarked: AtomicBool,
    strays: strays::StrayLogs,
    _lock: Box<dyn FileLock>,
}

impl LogDir {
    /// Opens a log directory: creates it if missing, locks it, and reads its identity, or writes `fresh` if
    /// it has none yet.
    ///
    /// Removes the directories of deleted logs. The marker of a clean shutdown stays until [`LogDir::mark_in_use`].
    ///
    /// # Errors
    /// Any [`LogDirError`].
    pub fn open(fs: &Arc<dyn Fs>, path: &Path, fresh: &DirIdentity) -> Result<LogDir, LogDirError> {
        let io = |error| LogDirError::Io {
            path: path.to_owned(),
            error,
        };
        if !fs.exists(path).map_err(io)? {
            fs.create_dir(path).map_err(io)?;
        }
        // Sync on every start: a process that was killed may have created the directory without syncing its
        // name.
        if let Some(parent) = path.parent() {
            fs.sync_dir(parent).map_err(io)?;
        }
        let lock = fs
            .lock(&path.join(LOCK_FILE))
            .map_err(|error| match error.kind() {
                io::ErrorKind::WouldBlock => LogDirError::Locked(path.to_owned()),
                _ => io(error),
            })?;
        if is_kafkas(&**fs, path).map_err(io)? {
            return Err(LogDirError::Kafka(path.to_owned()));
        }
        let identity = match read_identity(&**fs, path)? {
            Some(identity) if identity.node_id != fresh.node_id => {
                let (theirs, ours) = (identity.node_id, fresh.node_id);
                let reason = format!(
                    "belongs to node {theirs}, and this is node {ours}: set node.id={theirs}, or name another \
                     directory in log.dirs"
                );
                return Err(LogDirError::Meta {
                    path: path.join(META_FILE),
                    reason,
                });
            }
            Some(identity) => identity,
            None => {
                write_identity(&**fs, path, fresh).map_err(io)?;
                fresh.clone()
            }
        };
        let clean_epoch = read_clean_marker(&**fs, path).map_err(io)?;
        let dir = LogDir {
            fs: Arc::clone(fs),
            path: path.to_owned(),
            identity,
            clean_epoch,
            is_unmarked: AtomicBool::new(false),
            strays: strays::StrayLogs::default(),
            _lock: lock,
        };
        dir.remove_deleted().map_err(io)?;
        Ok(dir)
    }

    /// The directory itself.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory's identity.
    pub fn identity(&self) -> &DirIdentity {
        &self.identity
    }

    /// The broker epoch under which the directory was last shut down cleanly (KIP-966); `None` after a crash.
    pub fn clean_epoch(&self) -> Option<i64> {
        self.clean_epoch
    }

    /// Writes the cluster's id, once it is known. [`LogDir::identity`] still returns the identity read at the start.
    pub fn write_cluster_id(&self, cluster_id: &str) -> io::Result<()> {
        let identity = DirIdentity {
            cluster_id: Some(cluster_id.to_owned()),
            ..self.identity.clone()
        };
        write_identity(&*self.fs, &self.path, &identity)
    }

    /// The logs in this directory; other names are ignored. There may be very many, so this reads no log's
    /// files: call [`LogDir::topic_id`], or open the log, to learn its topic.
    pub fn logs(&self) -> io::Result<Vec<FoundLog>> {
        let names = self.fs.list_names(&self.path)?;
        let logs = names
            .iter()
            .filter(|(name, is_dir)| *is_dir && name != KAFKA_METADATA_DIR)
            .filter_map(|(name, _)| {
                let (topic, partition) = parse_name(name)?;
                Some(FoundLog {
                    path: self.path.join(name),
                    topic: topic.to_owned(),
                    partition,
                })
            });
        Ok(logs.collect())
    }

    /// The id of the topic that a log belongs to, from its `partition.metadata`.
    pub fn topic_id(&self, log: &FoundLog) -> io::Result<Option<TopicId>> {
        Ok(match PartitionMetadata::read(&*self.fs, &log.path)? {
            Some(Ok(metadata)) => Some(metadata.topic_id),
            _ => None,
        })
    }

    /// Notes in a new log that it may replace a log in a directory that is offline or not mounted. `at` increases with
    /// each such log of a partition.
    pub fn mark_replacement(&self, log: &Path, at: u64) -> io::Result<()> {
        sys::replace(&*self.fs, &log.join(REPLACEMENT_FILE), format!("{at}\n").into())
    }

    /// The number from [`LogDir::mark_replacement`]; `None` if the log has none.
    pub fn replacement(&self, log: &FoundLog) -> io::Result<Option<u64>> {
        match sys::read_all(&*self.fs, &log.path.join(REPLACEMENT_FILE), SMALL_FILE) {
            Ok(content) => Ok(String::from_utf8_lossy(&content).trim().parse().ok()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The directory of a log.
    pub fn log_path(&self, topic: &str, partition: i32) -> PathBuf {
        self.path.join(format!("{topic}-{partition}"))
    }

    /// The name of a log's directory while it is deleted, for [`Log::delete`](crate::Log::delete).
    pub fn delete_path(&self, topic: &str, key: LogKey) -> PathBuf {
        self.path.join(marked_name(topic, key, "-delete"))
    }

    /// Renames a stray log, which belongs to no topic of the cluster. Returns its new path.
    pub fn set_stray(&self, log: &FoundLog) -> io::Result<PathBuf> {
        let key = LogKey {
            topic_id: self.topic_id(log)?.unwrap_or_default(),
            partition: log.partition,
        };
        // A log whose creation was interrupted has no id yet, so another one may have been put aside under this name.
        let taken = self.fs.list_names(&self.path)?;
        let is_free = |name: &String| taken.iter().all(|(entry, _)| entry != name);
        let numbered = (2..).map(|number| format!("-{number}-stray"));
        let mut names = std::iter::once("-stray".to_owned())
            .chain(numbered)
            .map(|suffix| marked_name(&log.topic, key, &suffix));
        let name = names.find(is_free).expect("not every number is taken");
        let target = self.path.join(&name);
        self.fs.rename(&log.path, &target)?;
        self.strays.note(&name);
        self.fs.sync_dir(&self.path)?;
        Ok(target)
    }

    /// Removes a log that is not open.
    pub fn remove_log(&self, topic: &str, key: LogKey) -> io::Result<()> {
        let target = self.delete_path(topic, key);
        let path = self.log_path(topic, key.partition);
        ignore_not_found(rename_for_removal(&*self.fs, &path, &target))?;
        self.fs.sync_dir(&self.path)?;
        ignore_not_found(remove_log_dir(&*self.fs, &target))
    }

    /// Reads a checkpoint. A missing or damaged one is empty. Without recovery points everything is checked; without
    /// log starts deleted records may reappear; high watermarks are determined anew.
    pub fn read_checkpoint(&self, which: Checkpoint) -> io::Result<Offsets> {
        self.read_offsets(which.file())
    }

    /// Like [`LogDir::read_checkpoint`], for the offsets of [`LogDir::write_acknowledged_ends`].
    pub fn read_acknowledged_ends(&self) -> io::Result<Offsets> {
        self.read_offsets(ACKNOWLEDGED_FILE)
    }

    fn read_offsets(&self, file: &str) -> io::Result<Offsets> {
        let path = self.path.join(file);
        match checkpoint::read_offsets(&*self.fs, &path) {
            Ok(offsets) => Ok(offsets),
            Err(CheckpointError::Io(error)) => Err(error),
            Err(error) => {
                warn!(path = %path.display(), %error, "going on without a damaged checkpoint");
                Ok(Offsets::new())
            }
        }
    }

    /// Replaces a checkpoint durably: topic, partition and offset of each log. Without entries, no file is created.
    pub fn write_checkpoint<'a>(
        &self,
        which: Checkpoint,
        offsets: impl Iterator<Item = (&'a str, i32, i64)>,
    ) -> io::Result<()> {
        let path = self.path.join(which.file());
        let mut offsets = offsets.peekable();
        if which == Checkpoint::Cleaner && offsets.peek().is_none() && !self.fs.exists(&path)? {
            return Ok(());
        }
        checkpoint::write_offsets(&*self.fs, &path, offsets)
    }

    /// Like [`LogDir::write_checkpoint`], for the offsets below which uncommitted records may have been acknowledged.
    pub fn write_acknowledged_ends<'a>(
        &self,
        offsets: impl Iterator<Item = (&'a str, i32, i64)>,
    ) -> io::Result<()> {
        let path = self.path.join(ACKNOWLEDGED_FILE);
        let mut offsets = offsets.peekable();
        // A directory that has never had such records needs no file. An existing file has to be emptied.
        if offsets.peek().is_none() && !self.fs.exists(&path)? {
            return Ok(());
        }
        checkpoint::write_offsets(&*self.fs, &path, offsets)
    }

    /// Makes everything durable that was written to the directory's file system, and to those of its linked logs.
    pub fn sync_all(&self) -> io::Result<()> {
        for log in self.logs()?.iter().filter(|log| self.fs.is_link(&log.path)) {
            ignore_not_found(self.fs.sync_all(&log.path))?;
        }
        self.fs.sync_all(&self.path)
    }

    /// Removes the marker of a clean shutdown, so that a crash from now on is recognised. Call it before a
    /// log is opened. A start that fails earlier leaves the marker, so its logs need no recovery.
    pub fn mark_in_use(&self) -> io::Result<()> {
        if !self.is_unmarked.load(Ordering::Acquire) {
            ignore_not_found(self.fs.remove(&self.path.join(CLEAN_FILE)))?;
            // Sync even if the marker was absent: another thread, or a process that was killed, may not have
            // synced its removal.
            self.fs.sync_dir(&self.path)?;
            self.is_unmarked.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Writes the marker of a clean shutdown. Call it after every log is closed and all checkpoints are
    /// written.
    pub fn mark_clean(&self, broker_epoch: i64) -> io::Result<()> {
        self.is_unmarked.store(false, Ordering::Release);
        write_clean_marker(&*self.fs, &self.path, broker_epoch)
    }

    /// Checks that the directory still exists.
    ///
    /// # Errors
    /// `NotFound` when it was removed while in use.
    pub fn check(&self) -> io::Result<()> {
        if self.fs.exists(&self.path.join(META_FILE))? {
            return Ok(());
        }
        let what = format!("{META_FILE} is gone: the directory was removed, or its disk is not mounted");
        Err(io::Error::new(io::ErrorKind::NotFound, what))
    }

    /// Removes only directories with the name of a deleted log: others may belong to another program, or a person.
    /// Notes the stray logs on the way.
    fn remove_deleted(&self) -> io::Result<()> {
        for (name, is_dir) in self.fs.list_names(&self.path)? {
            if is_dir && is_deleted_name(&name) {
                info!(name, "removing the rest of a deleted log");
                remove_log_dir(&*self.fs, &self.path.join(&name))?;
            } else if is_dir {
                self.strays.note(&name);
            }
        }
        Ok(())
    }
}

/// Whether the directory belongs to Kafka now. After a take-over, Kafka's metadata is still there, beside Klamm's.
pub fn is_kafkas(fs: &dyn Fs, path: &Path) -> io::Result<bool> {
    Ok(fs.exists(&path.join(KAFKA_METADATA_DIR))? && !fs.exists(&path.join(METADATA_DIR))?)
}

/// Marks the logs in the checkpoint of compacted logs as logs that may lack offsets. Klamm creates this mark when it
/// compacts a log, but Kafka does not.
///
/// # Errors
/// I/O errors, and `InvalidData` for an invalid checkpoint.
pub fn mark_compacted(fs: &dyn Fs, path: &Path) -> io::Result<()> {
    let offsets = checkpoint::read_offsets(fs, &path.join(Checkpoint::Cleaner.file()));
    let offsets = offsets.map_err(|error| match error {
        CheckpointError::Io(error) => error,
        error => io::Error::new(io::ErrorKind::InvalidData, error),
    })?;
    for (topic, partition) in offsets.keys() {
        let log = path.join(format!("{topic}-{partition}"));
        if fs.exists(&log)? {
            fs.open(&log.join(COMPACTED_FILE), Mode::Create)?;
            fs.sync_dir(&log)?;
        }
    }
    Ok(())
}

/// `TOPIC.ID-SUFFIX`, where the id is hexadecimal and distinguishes deleted logs of the same name. Names are
/// at most 255 bytes.
fn marked_name(topic: &str, key: LogKey, suffix: &str) -> String {
    let id: String = key
        .topic_id
        .0
        .0
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let tail = format!("-{}.{id}{suffix}", key.partition);
    let topic = &topic[..topic.floor_char_boundary(255 - tail.len())];
    format!("{topic}{tail}")
}

/// Whether [`LogDir::delete_path`] or Kafka, which uses the same form, made this name.
fn is_deleted_name(name: &str) -> bool {
    parse_marked(name, "-delete").is_some()
}

/// Topic and partition in a name that [`marked_name`] made with this suffix.
fn parse_marked<'a>(name: &'a str, suffix: &str) -> Option<(&'a str, i32)> {
    let (log, id) = name.strip_suffix(suffix)?.rsplit_once('.')?;
    let is_id = id.len() == 32 && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    parse_name(log).filter(|_| is_id)
}

/// `orders-12` is partition 12 of `orders`.
fn parse_name(name: &str) -> Option<(&str, i32)> {
    let (topic, partition) = name.rsplit_once('-')?;
    let plain = !partition.is_empty() && partition.bytes().all(|byte| byte.is_ascii_digit());
    Some((topic, partition.parse().ok()?)).filter(|(topic, _)| plain && !topic.is_empty())
}

fn write_clean_marker(fs: &dyn Fs, path: &Path, broker_epoch: i64) -> io::Result<()> {
    let text = format!("{{\"version\":0,\"brokerEpoch\":{broker_epoch}}}");
    sys::replace(fs, &path.join(CLEAN_FILE), text.into())
}

/// The broker epoch under which a directory was last shut down cleanly, -1 if it is unknown. `None` after a crash,
/// while logs are open, and if the marker is damaged.
///
/// # Errors
/// I/O errors.
pub fn read_clean_marker(fs: &dyn Fs, path: &Path) -> io::Result<Option<i64>> {
    let content = match sys::read_all(fs, &path.join(CLEAN_FILE), SMALL_FILE) {
        Ok(content) => content,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let text = String::from_utf8(content).unwrap_or_default();
    let text = text.trim();
    if text.is_empty() {
        // Kafka before 3.9 left an empty file.
        return Ok(Some(-1));
    }
    let fields = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
    let epoch = fields.and_then(|fields| {
        let field = fields
            .split(',')
            .find_map(|field| field.trim().strip_prefix("\"brokerEpoch\":"))?;
        field.trim().parse().ok()
    });
    Ok(epoch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::memory::MemoryFs;

    fn identity() -> DirIdentity {
        DirIdentity {
            node_id: BrokerId(1),
            cluster_id: None,
            directory_id: Uuid([7; 16]),
        }
    }

    #[test]
    fn a_link_to_a_log_in_another_log_directory_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let [link, target] = ["a", "b"].map(|dir| FoundLog {
            path: root.path().join(dir).join("t-0"),
            topic: "t".to_owned(),
            partition: 0,
        });
        std::fs::create_dir(root.path().join("a")).unwrap();
        std::fs::create_dir_all(&target.path).unwrap();
        std::os::unix::fs::symlink("../b/t-0", &link.path).unwrap();
        check_links(&sys::RealFs, &[&link]).unwrap();
        let error = check_links(&sys::RealFs, &[&link, &target])
            .unwrap_err()
            .to_string();
        assert!(
            error.starts_with(link.path.to_str().unwrap()) && error.contains("b/t-0"),
            "{error}"
        );
    }

    #[test]
    fn a_directory_that_a_killed_start_created_survives_a_power_cut() {
        for seed in 0..20 {
            let fs = MemoryFs::new();
            fs.create_dir(Path::new("/data")).unwrap();
            let fs = fs.kill();
            LogDir::open(&fs.shared(), Path::new("/data"), &identity()).unwrap();
            let fs = fs.power_cut(seed);
            assert!(fs.exists(Path::new("/data")).unwrap(), "seed {seed}");
        }
    }

    #[test]
    fn probing_for_space_on_a_nearly_full_disk_takes_none_of_the_rest() {
        let fs = MemoryFs::new();
        let dir = LogDir::open(&fs.shared(), Path::new("/data"), &identity()).unwrap();
        fs.set_capacity(fs.used() + (1 << 20));
        let before = fs.calls();
        assert!(!dir.take_reserve(0, 1 << 20).unwrap());
        assert_eq!(fs.calls() - before, 1, "only the free space is asked for");
        assert!(dir.take_reserve(0, 1 << 19).unwrap());
    }

    #[test]
    fn an_identity_stays_and_another_nodes_directory_is_refused() {
        let fs = MemoryFs::new();
        let path = Path::new("/data");
        let dir = LogDir::open(&fs.shared(), path, &identity()).unwrap();
        dir.write_cluster_id("c").unwrap();
        assert!(matches!(
            LogDir::open(&fs.shared(), path, &identity()),
            Err(LogDirError::Locked(_))
        ));
        drop(dir);
        let other = DirIdentity {
            directory_id: Uuid([8; 16]),
            ..identity()
        };
        let dir = LogDir::open(&fs.shared(), path, &other).unwrap();
        assert_eq!(
            dir.identity(),
            &DirIdentity {
                cluster_id: Some("c".to_owned()),
                ..identity()
            }
        );
        drop(dir);
        let stranger = DirIdentity {
            node_id: BrokerId(2),
            ..identity()
        };
        assert!(matches!(
            LogDir::open(&fs.shared(), path, &stranger),
            Err(LogDirError::Meta { .. })
        ));
    }

    #[test]
    fn a_start_removes_deleted_logs_and_nothing_that_only_sounds_like_them() {
        let fs = MemoryFs::new();
        let path = Path::new("/data");
        let dir = LogDir::open(&fs.shared(), path, &identity()).unwrap();
        let key = LogKey {
            topic_id: TopicId(Uuid([0xab; 16])),
            partition: 3,
        };
        let deleted = dir.delete_path("t.x", key);
        drop(dir);
        let id = "0123456789abcdef0123456789abcdef";
        let others = [
            "soft-delete".to_owned(),
            "t-0-delete".to_owned(),
            format!("t-0.{id}x-delete"),
            format!("t.{id}-delete"),
        ];
        let others = others.map(|name| path.join(name));
        for path in others.iter().chain([&deleted]) {
            fs.create_dir(path).unwrap();
            fs.open(&path.join("file"), Mode::Create).unwrap();
        }
        LogDir::open(&fs.shared(), path, &identity()).unwrap();
        assert!(!fs.exists(&deleted).unwrap());
        for path in others {
            assert!(fs.exists(&path.join("file")).unwrap(), "{path:?}");
        }
    }

    #[test]
    fn a_newer_format_refuses_to_start() {
        let fs = MemoryFs::new();
        let path = Path::new("/data");
        drop(LogDir::open(&fs.shared(), path, &identity()).unwrap());
        let meta = path.join(META_FILE);
        let text = String::from_utf8(sys::read_all(&fs, &meta, 1000).unwrap()).unwrap();
        sys::replace(
            &fs,
            &meta,
            text.replace("klamm.format=1", "klamm.format=2").into(),
        )
        .unwrap();
        assert!(matches!(
            LogDir::open(&fs.shared(), path, &identity()),
            Err(LogDirError::Meta { .. })
        ));
    }

    #[test]
    fn a_clean_shutdown_is_believed_until_the_directory_is_in_use() {
        let fs = MemoryFs::new();
        let open = || LogDir::open(&fs.shared(), Path::new("/data"), &identity()).unwrap();
        assert_eq!(open().clean_epoch(), None);
        open().mark_clean(11).unwrap();
        let marker = sys::read_all(&fs, Path::new("/data/.kafka_cleanshutdown"), 100).unwrap();
        assert_eq!(marker, b"{\"version\":0,\"brokerEpoch\":11}");
        assert_eq!(open().clean_epoch(), Some(11));
        assert_eq!(open().clean_epoch(), Some(11));
        open().mark_in_use().unwrap();
        assert_eq!(open().clean_epoch(), None);
    }

    #[test]
    fn a_log_that_is_put_aside_again_takes_no_name_that_is_taken() {
        let memory = MemoryFs::new();
        let dir = LogDir::open(&memory.shared(), Path::new("/d"), &identity()).unwrap();
        let log = FoundLog {
            topic: "t".into(),
            partition: 1,
            path: dir.log_path("t", 1),
        };
        let mut targets = Vec::new();
        for _ in 0..3 {
            memory.create_dir(&log.path).unwrap();
            targets.push(dir.set_stray(&log).unwrap());
        }
        targets.sort();
        targets.dedup();
        assert_eq!(targets.len(), 3);
        let names = targets
            .iter()
            .map(|path| path.file_name().unwrap().to_str().unwrap());
        assert!(
            names.clone().all(|name| parse_name(name).is_none()),
            "nobody takes it for a log"
        );
    }

    #[test]
    fn names_tell_topic_and_partition() {
        assert_eq!(parse_name("a-b-12"), Some(("a-b", 12)));
        for name in [
            "klamm-metadata",
            "-1",
            "a",
            "a-",
            "a-+1",
            "a-0.0f-delete",
            "a-1-stray",
        ] {
            assert_eq!(parse_name(name), None, "{name}");
        }
        let key = LogKey {
            topic_id: TopicId(Uuid([255; 16])),
            partition: 3,
        };
        let doomed = marked_name(&"t".repeat(249), key, "-delete");
        assert_eq!(doomed.len(), 255);
        assert!(doomed.ends_with("-3.ffffffffffffffffffffffffffffffff-delete"));
    }
}
