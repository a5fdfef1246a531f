//! The job that opens, recovers or creates a log.

use std::io;
use std::sync::Arc;

use klamm_storage::log_dir::{FoundLog, LogDir};
use klamm_storage::sys::Fs;
use klamm_storage::{ExpectedLog, Log, LogKey, OpenError, OpenOptions, is_linked_log};

use super::checkpoints::LogName;
use crate::IoQueueId;

/// A job that opens or recovers a log.
pub struct OpenLog {
    pub(crate) key: LogKey,
    pub(crate) name: LogName,
    pub(crate) io_queue: IoQueueId,
    pub(crate) dir: Arc<LogDir>,
    pub(crate) options: OpenOptions,
    /// For a new log while another directory is away: the index of the metadata. That directory may have an older log
    /// of the partition, and bring it back.
    pub(crate) replaces_at: Option<u64>,
    /// Whether other replicas have the log; and after a repair, the offset below which it had all records.
    pub(crate) is_replicated: bool,
    pub(crate) repaired_end: Option<i64>,
    pub(crate) expected: ExpectedLog,
    /// For a log that was not found at the start: the offset at which it begins anew, unless it has turned up.
    pub(crate) start_if_missing: Option<i64>,
}

/// The result of [`OpenLog`].
pub struct OpenDone {
    pub(crate) key: LogKey,
    pub(crate) name: LogName,
    pub(crate) io_queue: IoQueueId,
    pub(crate) result: Result<Log, OpenError>,
    /// The job, if it has to be retried because disk space or file descriptors ran out.
    pub(crate) postponed: Option<OpenLog>,
    /// See [`OpenLog::spares_log_dir`].
    pub(crate) spares_log_dir: bool,
}

impl OpenLog {
    /// Whether an error shows neither damage nor a fault of the log directory: the log's files belong to another user, or are
    /// behind a link to another disk.
    pub(super) fn spares_log_dir(&self, fs: &dyn Fs, error: &OpenError) -> bool {
        match error {
            OpenError::Io { path, error } => {
                *path == self.options.directory
                    && (error.kind() == io::ErrorKind::PermissionDenied || is_linked_log(fs, path))
            }
            OpenError::NotAFile { path } => fs.is_link(path),
            OpenError::OtherTopic { .. } | OpenError::Corrupt { .. } => false,
        }
    }

    pub(super) fn open(&self, fs: &Arc<dyn Fs>) -> Result<Log, OpenError> {
        let log = self.open_or_create(fs)?;
        if let Some(at) = self.replaces_at {
            let path = self.options.directory.clone();
            let marked = self.dir.mark_replacement(&path, at);
            marked.map_err(|error| OpenError::Io { path, error })?;
        }
        Ok(log)
    }

    /// If the directory of the log's name belongs to a deleted topic, that is put aside first.
    fn open_or_create(&self, fs: &Arc<dyn Fs>) -> Result<Log, OpenError> {
        self.dir.mark_in_use().map_err(|error| OpenError::Io {
            path: self.dir.path().to_owned(),
            error,
        })?;
        let mut options = self.options.clone();
        if let Some(start) = self.start_if_missing
            && matches!(fs.exists(&options.directory), Ok(false))
        {
            options.log_start_offset = start;
        }
        let opened = match self.repaired_end {
            Some(_) => Log::open_replica(fs, options, self.repaired_end),
            None => Log::open_expecting(fs, options, self.is_replicated, self.expected),
        };
        let (path, owner) = match opened {
            Err(OpenError::OtherTopic { path, found }) => (path, found),
            result => return result,
        };
        tracing::warn!(path = %path.display(), %owner, "renamed a log of an unknown topic to -stray");
        let found = FoundLog {
            path,
            topic: self.name.0.clone(),
            partition: self.name.1,
        };
        if let Err(error) = self.dir.set_stray(&found) {
            return Err(OpenError::Io {
                path: found.path,
                error,
            });
        }
        // The checkpoint entries belong to the other log.
        let fresh = OpenOptions {
            recovery_point: 0,
            log_start_offset: 0,
            compacted_to: 0,
            ..self.options.clone()
        };
        Log::open(fs, fresh)
    }
}
