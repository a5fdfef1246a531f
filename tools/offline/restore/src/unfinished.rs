//! The mark of a restore that is not finished. It keeps a node from starting, and lets the next attempt go on.
//!
//! ```text
//! klamm-restore.unfinished     in the metadata log's directory, with one line each for
//!                              the backup's name, the nonce in hex, the new cluster's id, and the log directories
//! ```
//!
//! It is written before any other file, and removed after the last. The other directories belong to it by the cluster id in
//! their `meta.properties`.

use std::io;
use std::path::Path;

use klamm_storage::backup::BackupName;
use klamm_storage::log_dir::{LOCK_FILE, META_FILE, read_meta};
use klamm_storage::sys::{self, Fs};

use crate::error::RestoreError;

const FILE: &str = "klamm-restore.unfinished";
const FILE_BYTES_MAX: usize = 1 << 20;

/// A new file system has this directory.
const LOST_AND_FOUND: &str = "lost+found";

/// A restore that has failed or was interrupted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnfinishedRestore {
    /// The backup that it reads.
    pub backup: BackupName,
    /// See [`NewCluster::nonce`](crate::NewCluster::nonce).
    pub nonce: u64,
    pub(crate) cluster_id: String,
    /// A log's directory depends on their number and order.
    pub(crate) log_dirs: String,
}

impl UnfinishedRestore {
    /// Reads the mark in the directory of the metadata log, if there is one.
    ///
    /// # Errors
    /// [`RestoreError::Disk`].
    pub fn find(fs: &dyn Fs, metadata_dir: &Path) -> Result<Option<UnfinishedRestore>, RestoreError> {
        let path = metadata_dir.join(FILE);
        // The directory's own faults are reported where it is opened.
        if !fs.exists(&path).unwrap_or(false) {
            return Ok(None);
        }
        let content = sys::read_all(fs, &path, FILE_BYTES_MAX).map_err(RestoreError::io(&path))?;
        let damaged = || {
            RestoreError::at(
                &path,
                "it is damaged: empty the node's directories, and restore again",
            )
        };
        let found = UnfinishedRestore::parse(&String::from_utf8_lossy(&content));
        found.map(Some).ok_or_else(damaged)
    }

    fn parse(text: &str) -> Option<UnfinishedRestore> {
        let mut lines = text.lines();
        Some(UnfinishedRestore {
            backup: lines.next()?.parse().ok()?,
            nonce: u64::from_str_radix(lines.next()?, 16).ok()?,
            cluster_id: lines.next()?.to_owned(),
            log_dirs: lines.next()?.to_owned(),
        })
    }

    pub(crate) fn write(&self, fs: &dyn Fs, metadata_dir: &Path) -> io::Result<()> {
        let (backup, nonce, id, dirs) = (&self.backup, self.nonce, &self.cluster_id, &self.log_dirs);
        let text = format!("{backup}\n{nonce:016x}\n{id}\n{dirs}\n");
        sys::replace(fs, &metadata_dir.join(FILE), text.into())
    }

    pub(crate) fn remove(fs: &dyn Fs, metadata_dir: &Path) -> io::Result<()> {
        let path = metadata_dir.join(FILE);
        if !fs.exists(&path)? {
            return Ok(());
        }
        fs.remove(&path)?;
        fs.sync_dir(metadata_dir)
    }

    /// Whether this restore has written the directory.
    pub(crate) fn owns(&self, fs: &dyn Fs, path: &Path) -> io::Result<bool> {
        let meta = read_meta(fs, path)?.unwrap_or_default();
        Ok(meta.get("cluster.id") == Some(&self.cluster_id))
    }
}

/// The names in a directory, and whether each is a directory.
pub(crate) fn content(fs: &dyn Fs, path: &Path) -> io::Result<Vec<(String, bool)>> {
    match fs.list_names(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => Ok(names?
            .into_iter()
            .filter(|(name, _)| name != LOST_AND_FOUND)
            .collect()),
    }
}

/// Whether a file can be there before the directory has an owner.
pub(crate) fn may_precede_identity(name: &str) -> bool {
    matches!(name, FILE | LOCK_FILE) || matches!(name.strip_suffix(".tmp"), Some(FILE | META_FILE))
}

/// Removes a directory's content, except the names to keep. The file that identifies its owner is removed last.
pub(crate) fn empty(fs: &dyn Fs, path: &Path, keeps: fn(&str) -> bool) -> io::Result<()> {
    let mut names = content(fs, path)?;
    names.retain(|(name, _)| !keeps(name));
    let (last, first): (Vec<_>, Vec<_>) = names.into_iter().partition(|(name, _)| name == META_FILE);
    for names in [first, last].into_iter().filter(|names| !names.is_empty()) {
        for (name, is_dir) in names {
            match is_dir {
                true => fs.remove_dir_all(&path.join(name))?,
                false => fs.remove(&path.join(name))?,
            }
        }
        fs.sync_dir(path)?;
    }
    Ok(())
}
