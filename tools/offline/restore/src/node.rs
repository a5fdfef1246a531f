//! Writes the directories of one node: its logs, then the marks of a clean shutdown, and the metadata log last.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use klamm_protocol::Str;
use klamm_protocol::ids::BrokerId;
use klamm_storage::log_dir::{Checkpoint, DirIdentity, LOCK_FILE, LogDir, METADATA_DIR};
use klamm_storage::sys::Fs;
use klamm_storage::tier::TierError;

use crate::backup::{Backup, TRANSACTION_STATE, size_bytes};
use crate::cluster::{FIRST_INDEX, NewCluster, NewLog};
use crate::error::RestoreError;
use crate::logs::{Progress, RestoredLog, write_log};
use crate::unfinished::{UnfinishedRestore, content, empty, may_precede_identity};

/// One node of a [`NewCluster`].
#[derive(Clone, Debug)]
pub struct NewNode {
    /// `node.id`.
    pub id: BrokerId,
    /// `log.dirs`.
    pub log_dirs: Vec<PathBuf>,
    /// `metadata.log.dir`.
    pub metadata_dir: PathBuf,
    /// How many logs are downloaded at a time.
    pub threads: usize,
}

/// A summary of what was restored on a node.
#[derive(Clone, Debug)]
pub struct RestoreSummary {
    /// The new cluster's id.
    pub cluster_id: Str,
    /// The partitions with a replica here.
    pub partitions: usize,
    /// The bytes of their batches on the disk.
    pub bytes: u64,
    /// The topics whose older records stay in the bucket, in the whole cluster.
    pub tiered: BTreeSet<Str>,
}

/// One attempt at a restore, which a later one can continue.
#[derive(Debug, Default)]
pub struct RestoreAttempt {
    /// Whether it finishes in spite of [`Backup::losses`].
    pub accepts_losses: bool,
    /// How far it is.
    pub progress: Progress,
}

impl NewNode {
    /// The directories, that of the metadata log first.
    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        let others = self.log_dirs.iter().filter(|path| **path != self.metadata_dir);
        std::iter::once(&self.metadata_dir).chain(others)
    }

    /// Checks that no directory has any content.
    ///
    /// # Errors
    /// [`RestoreError::NotEmpty`], [`RestoreError::Disk`].
    pub fn check(&self, fs: &dyn Fs) -> Result<(), RestoreError> {
        for path in self.paths() {
            if !content(fs, path).map_err(RestoreError::io(path))?.is_empty() {
                return Err(RestoreError::NotEmpty(path.clone()));
            }
        }
        Ok(())
    }

    /// Fills the directories, which have to be empty. After an error they are empty again.
    ///
    /// # Errors
    /// [`RestoreError`].
    pub fn restore(
        &self,
        fs: &Arc<dyn Fs>,
        backup: &Backup,
        cluster: &NewCluster,
    ) -> Result<RestoreSummary, RestoreError> {
        self.check(&**fs)?;
        let mut dirs = Vec::new();
        let opened = self.open(fs, backup, cluster, &mut dirs);
        opened
            .and_then(|()| self.fill(fs, backup, cluster, &dirs, &RestoreAttempt::default()))
            .inspect_err(|_| {
                for dir in &dirs {
                    // The first error is the one to report.
                    let _ = empty(&**fs, dir.path(), |_| false);
                }
            })
    }

    /// Checks that each directory is empty, or belongs to a restore that is not finished. Returns that restore.
    ///
    /// # Errors
    /// [`RestoreError::NotEmpty`], [`RestoreError::Disk`].
    pub fn unfinished(&self, fs: &dyn Fs) -> Result<Option<UnfinishedRestore>, RestoreError> {
        let found = UnfinishedRestore::find(fs, &self.metadata_dir)?;
        for path in self.paths() {
            let names = content(fs, path).map_err(RestoreError::io(path))?;
            let is_its_own = || found.as_ref().map_or(Ok(false), |found| found.owns(fs, path));
            if !names.iter().all(|(name, _)| may_precede_identity(name))
                && !is_its_own().map_err(RestoreError::io(path))?
            {
                return Err(RestoreError::NotEmpty(path.clone()));
            }
        }
        Ok(found)
    }

    /// As [`NewNode::restore`], but after an error or an interruption the directories stay [`UnfinishedRestore`]. A later attempt with
    /// the same backup and cluster downloads only the rest. Any other replaces them.
    ///
    /// # Errors
    /// [`RestoreError`].
    pub fn attempt(
        &self,
        fs: &Arc<dyn Fs>,
        backup: &Backup,
        cluster: &NewCluster,
        attempt: &RestoreAttempt,
    ) -> Result<RestoreSummary, RestoreError> {
        let mark = UnfinishedRestore {
            backup: backup.name.clone(),
            nonce: cluster.nonce,
            cluster_id: cluster.id(backup).to_string(),
            log_dirs: format!("{:?} {}", self.log_dirs, self.id),
        };
        self.begin(&**fs, &mark)?;
        let mut dirs = Vec::new();
        self.open(fs, backup, cluster, &mut dirs)?;
        self.fill(fs, backup, cluster, &dirs, attempt)
    }

    /// Leaves nothing in the directories but this mark, and the logs of attempts with the same one.
    fn begin(&self, fs: &dyn Fs, mark: &UnfinishedRestore) -> Result<(), RestoreError> {
        let first = &self.metadata_dir;
        self.unfinished(fs)?;
        fs.create_dir(first).map_err(RestoreError::io(first))?;
        let _lock = fs
            .lock(&first.join(LOCK_FILE))
            .map_err(|error| match error.kind() {
                io::ErrorKind::WouldBlock => RestoreError::at(first, "another process uses this directory"),
                _ => RestoreError::at(first, error),
            })?;
        // Another process may have finished since the first check.
        if self.unfinished(fs)?.as_ref() == Some(mark) {
            return Ok(());
        }
        for path in self.paths() {
            empty(fs, path, may_precede_identity).map_err(RestoreError::io(path))?;
        }
        mark.write(fs, first).map_err(RestoreError::io(first))
    }

    /// Opens and locks the directories. After an error, `dirs` has those that are this restore's.
    fn open(
        &self,
        fs: &Arc<dyn Fs>,
        backup: &Backup,
        cluster: &NewCluster,
        dirs: &mut Vec<LogDir>,
    ) -> Result<(), RestoreError> {
        for (path, directory_id) in self.paths().zip(cluster.directory_ids(backup, self.id)) {
            let identity = DirIdentity {
                node_id: self.id,
                cluster_id: Some(cluster.id(backup).to_string()),
                directory_id,
            };
            let dir = LogDir::open(fs, path, &identity).map_err(|error| RestoreError::at(path, error))?;
            // Another process was quicker.
            if dir.identity().directory_id != directory_id {
                return Err(RestoreError::NotEmpty(path.clone()));
            }
            dirs.push(dir);
        }
        Ok(())
    }

    fn fill(
        &self,
        fs: &Arc<dyn Fs>,
        backup: &Backup,
        cluster: &NewCluster,
        dirs: &[LogDir],
        attempt: &RestoreAttempt,
    ) -> Result<RestoreSummary, RestoreError> {
        let logs = cluster.logs(backup)?;
        let own: Vec<&NewLog<'_>> = logs
            .iter()
            .filter(|log| log.replicas.contains(&self.id.0))
            .collect();
        let for_logs: Vec<&LogDir> = dirs
            .iter()
            .filter(|dir| self.log_dirs.iter().any(|path| path == dir.path()))
            .collect();
        let written = self.write_logs(fs, backup, &own, &for_logs, &attempt.progress)?;
        if !attempt.accepts_losses && !backup.losses().is_empty() {
            return Err(TierError::Other("objects are missing or damaged".to_owned()).into());
        }
        for dir in &for_logs {
            let is_here = |written: &&RestoredLog<'_>| written.directory.parent() == Some(dir.path());
            let here: Vec<&RestoredLog<'_>> = written.iter().filter(is_here).collect();
            seal(dir, &here).map_err(RestoreError::io(dir.path()))?;
        }
        if cluster.voters.iter().any(|voter| voter.node_id == self.id) {
            let voters = cluster.voters.iter().flat_map(|voter| {
                let id = cluster.directory_ids(backup, voter.node_id).next();
                id.map(|id| (voter.clone(), id))
            });
            let path = &self.metadata_dir;
            let beginning = cluster.beginning(backup, &logs, (self.id, dirs[0].identity().directory_id));
            let begun = beginning.write_among(&**fs, &path.join(METADATA_DIR), &voters.collect::<Vec<_>>());
            begun.map_err(|error| RestoreError::at(path, error))?;
            fs.sync_dir(path).map_err(RestoreError::io(path))?;
        }
        UnfinishedRestore::remove(&**fs, &self.metadata_dir).map_err(RestoreError::io(&self.metadata_dir))?;
        written.iter().try_for_each(|written| written.unmark(&**fs))?;
        Ok(RestoreSummary {
            cluster_id: cluster.id(backup),
            partitions: own.len(),
            bytes: written.iter().map(|written| written.bytes).sum(),
            tiered: logs
                .iter()
                .filter(|log| log.inherits)
                .map(|log| log.topic.name.clone())
                .collect(),
        })
    }

    fn write_logs<'a>(
        &self,
        fs: &Arc<dyn Fs>,
        backup: &Backup,
        logs: &[&'a NewLog<'a>],
        dirs: &[&LogDir],
        progress: &Progress,
    ) -> Result<Vec<RestoredLog<'a>>, RestoreError> {
        let has_log = |log: &&&NewLog<'_>| log.backup.end > 0 && log.topic.name != TRANSACTION_STATE;
        let logs: Vec<&NewLog<'a>> = logs.iter().filter(has_log).copied().collect();
        let sizes = logs.iter().map(|log| {
            let (chunks, tier) = size_bytes(log.backup);
            chunks + if log.inherits { 0 } else { tier }
        });
        progress.all.store(sizes.sum(), Ordering::Relaxed);
        let next = AtomicUsize::new(0);
        let work = || {
            let mut written = Vec::new();
            loop {
                let at = next.fetch_add(1, Ordering::Relaxed);
                let Some(log) = logs.get(at) else {
                    return Ok(written);
                };
                let dir = dirs[at % dirs.len()];
                // The other threads stop too.
                let stop = |_: &RestoreError| next.store(logs.len(), Ordering::Relaxed);
                written.push(write_log(fs, backup, log, dir, progress).inspect_err(stop)?);
            }
        };
        let results: Vec<Result<Vec<RestoredLog<'a>>, RestoreError>> = std::thread::scope(|scope| {
            let others: Vec<_> = (1..self.threads).map(|_| scope.spawn(work)).collect();
            let own = work();
            let joined = others.into_iter().map(|other| {
                other
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            });
            joined.chain([own]).collect()
        });
        Ok(results
            .into_iter()
            .collect::<Result<Vec<_>, _>>()?
            .into_iter()
            .flatten()
            .collect())
    }
}

/// Leaves a directory as a broker that stops does.
fn seal(dir: &LogDir, logs: &[&RestoredLog<'_>]) -> io::Result<()> {
    dir.sync_all()?;
    for which in [
        Checkpoint::RecoveryPoint,
        Checkpoint::Replication,
        Checkpoint::LogStart,
    ] {
        let is_start = matches!(which, Checkpoint::LogStart);
        let entries = logs.iter().map(|written| {
            let offset = if is_start { written.start } else { written.end };
            (&*written.log.topic.name, written.log.backup.partition, offset)
        });
        dir.write_checkpoint(which, entries)?;
    }
    dir.mark_clean(FIRST_INDEX)
}
