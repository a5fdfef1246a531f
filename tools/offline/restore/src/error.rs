//! [`RestoreError`].

use std::io;
use std::path::{Path, PathBuf};

use klamm_storage::tier::TierError;

/// Why nothing was restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The store fails, or an object is missing or damaged.
    #[error("the backup cannot be read: {0}")]
    Bucket(#[from] TierError),
    /// The backup's checksums are right, but its content is invalid.
    #[error("the backup cannot be used: {0}")]
    Unusable(String),
    /// A directory is in use, or was.
    #[error(
        "{0} is not empty, and a restore overwrites nothing: move it away, or name another directory in log.dirs"
    )]
    NotEmpty(PathBuf),
    /// A directory cannot be written.
    #[error("{path}: {reason}")]
    Disk {
        /// The directory.
        path: PathBuf,
        /// What has failed.
        reason: String,
    },
}

impl RestoreError {
    pub(crate) fn at(path: &Path, reason: impl ToString) -> RestoreError {
        RestoreError::Disk {
            path: path.to_owned(),
            reason: reason.to_string(),
        }
    }

    pub(crate) fn io(path: &Path) -> impl Fn(io::Error) -> RestoreError {
        move |error| RestoreError::at(path, error)
    }

    pub(crate) fn unusable(reason: impl ToString) -> RestoreError {
        RestoreError::Unusable(reason.to_string())
    }
}
