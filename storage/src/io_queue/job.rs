//! [`IoJob`], a unit of disk work for one log, and [`IoCompletion`], its result.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use super::append::AppendJob;
use super::maintenance::{DeleteJob, FlushJob, RemoveJob, StoreLossJob, TruncateJob, TruncationResult};
use crate::LogKey;
use crate::compaction::{MergedSegments, SwapJob};
use crate::files::PartitionDir;
use crate::presence::PresenceCheck;
use crate::sys::{Shortage, shortage};

/// The flushers that an I/O queue always has.
pub(super) const FLUSHERS_MIN: usize = 8;

/// Most flushers of an I/O queue. Concurrent syncs of many files each take little longer than a single sync:
/// `klamm-benches syncs` measures it.
pub(crate) const FLUSHERS_MAX: usize = 64;

/// Threads of an idle I/O queue: a writer and the flushers.
pub const THREADS: usize = 1 + FLUSHERS_MIN;

/// For a caller that runs jobs on [`THREADS`] threads of its own: the one for all jobs of a log apart from its appends.
pub fn flusher_of(key: LogKey) -> usize {
    // Spreads the partitions of a topic evenly.
    let topic = usize::from(key.topic_id.0.0[0]);
    let partition = usize::try_from(key.partition).unwrap_or_default();
    1 + (topic + partition) % FLUSHERS_MIN
}

/// A unit of disk work for one log.
pub struct IoJob {
    pub(crate) key: LogKey,
    pub(crate) generation: u64,
    pub(crate) work: IoWork,
}

pub(crate) enum IoWork {
    Append(AppendJob),
    Flush(FlushJob),
    Truncate(Box<TruncateJob>),
    Delete(DeleteJob),
    Remove(RemoveJob),
    Swap(SwapJob),
    /// Removes the bound that a truncation has set, because the checkpointed recovery point is valid again.
    RemoveRecoveryBound(Arc<PartitionDir>),
    StoreLoss(Box<StoreLossJob>),
    Save(SaveJob),
    /// Looks for the segments of a log, and for other files.
    Check(Box<(Option<PresenceCheck>, Vec<PathBuf>)>),
}

/// Replaces a small file beside a log.
pub(crate) struct SaveJob {
    pub(super) path: PathBuf,
    pub(super) content: Box<dyn FnOnce() -> Bytes + Send>,
}

impl IoJob {
    /// Replaces a file beside a log that the log itself does not use, so that a crash leaves the old or the
    /// new content. The flusher calls `content`. [`IoCompletion::saved`] gives the outcome; do not pass that to the log.
    pub fn save(key: LogKey, path: PathBuf, content: Box<dyn FnOnce() -> Bytes + Send>) -> IoJob {
        IoJob {
            key,
            generation: 0,
            work: IoWork::Save(SaveJob { path, content }),
        }
    }

    /// Checks that the segments of a log and some `files` beside it still exist. [`IoCompletion::missing_file`] gives the
    /// outcome; do not pass that to the log.
    pub fn check_files(key: LogKey, segments: Option<PresenceCheck>, files: Vec<PathBuf>) -> IoJob {
        IoJob {
            key,
            generation: 0,
            work: IoWork::Check(Box::new((segments, files))),
        }
    }

    /// The log it is for.
    pub fn key(&self) -> LogKey {
        self.key
    }

    /// Bytes of record data that the job holds in memory.
    pub fn bytes(&self) -> usize {
        match &self.work {
            IoWork::Append(job) => job.bytes(),
            _ => 0,
        }
    }

    /// A thread for the job, below [`THREADS`]: the writer (0) or, for a job that may block for long, [`flusher_of`] its log.
    #[inline]
    pub fn thread(&self) -> usize {
        if matches!(self.work, IoWork::Append(_)) {
            return 0;
        }
        flusher_of(self.key)
    }

    /// Whether it writes records, and so is the work of a writer.
    pub fn is_append(&self) -> bool {
        matches!(self.work, IoWork::Append(_))
    }

    /// Whether the job runs alone: after all earlier jobs of its log, and before all later ones. A swap need
    /// not run alone: the flusher runs it between its other jobs, and appends do not touch its segments.
    pub(crate) fn is_barrier(&self) -> bool {
        matches!(self.work, IoWork::Truncate(_) | IoWork::Remove(_))
    }
}

/// The outcome of an [`IoJob`].
#[derive(Debug)]
pub struct IoCompletion {
    pub(crate) key: LogKey,
    pub(crate) generation: u64,
    pub(crate) outcome: IoOutcome,
}

#[derive(Debug)]
pub(crate) enum IoOutcome {
    /// The bytes up to `end_offset` are in the page cache; the segment has `size` bytes.
    Written {
        base_offset: i64,
        size: u64,
        end_offset: i64,
    },
    /// The bytes up to `end_offset` are durable.
    Synced {
        end_offset: i64,
        /// The largest offset whose producer snapshot was written, if any was.
        snapshots_to: Option<i64>,
    },
    Truncated(Box<TruncationResult>),
    /// A truncation of a log with other replicas found damage, and may be half done.
    Damaged(crate::LogDamage),
    Deleted,
    /// The compacted segments that are now in place, and whether the swap completed for all of them.
    Swapped(Vec<MergedSegments>, bool),
    Removed,
    RecoveryBoundRemoved,
    LossStored,
    Saved(Result<(), IoJobError>),
    /// The first file that is missing or cut short, if any is.
    Checked(Option<PathBuf>),
    /// The job has failed because a file of the log was removed. The disk is fine.
    FileRemoved {
        task: FailedJobKind,
        file: PathBuf,
    },
    /// The job is deferred for lack of disk space or descriptors. It can succeed later.
    Deferred {
        work: IoWork,
        error: IoJobError,
    },
    Failed {
        task: FailedJobKind,
        error: IoJobError,
    },
}

/// Which kind of job failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailedJobKind {
    Append {
        /// The base offset of the segment.
        base_offset: i64,
    },
    Other,
}

impl std::fmt::Debug for IoWork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            IoWork::Append(_) => "append",
            IoWork::Flush(_) => "flush",
            IoWork::Truncate(_) => "truncate",
            IoWork::Delete(_) => "delete",
            IoWork::Remove(_) => "remove",
            IoWork::Swap(_) => "swap",
            IoWork::RemoveRecoveryBound(_) => "unbind",
            IoWork::StoreLoss(_) => "store loss",
            IoWork::Save(_) => "save",
            IoWork::Check(_) => "check",
        })
    }
}

impl IoCompletion {
    /// The log it is for.
    pub fn key(&self) -> LogKey {
        self.key
    }

    /// Whether its job was an append: see [`IoJob::is_append`].
    pub fn is_append(&self) -> bool {
        match self.outcome {
            IoOutcome::Failed { task, .. } | IoOutcome::FileRemoved { task, .. } => {
                task != FailedJobKind::Other
            }
            ref outcome => matches!(outcome, IoOutcome::Written { .. }),
        }
    }

    /// Whether it only reports that records are written or synced.
    pub fn is_progress(&self) -> bool {
        matches!(self.outcome, IoOutcome::Written { .. } | IoOutcome::Synced { .. })
    }

    /// The error, when the job failed. [`IoJobError::Disk`] concerns the whole disk, not only this log.
    pub fn error(&self) -> Option<&IoJobError> {
        match &self.outcome {
            IoOutcome::Failed { error, .. }
            | IoOutcome::Deferred { error, .. }
            | IoOutcome::Saved(Err(error)) => Some(error),
            _ => None,
        }
    }

    /// The outcome of an [`IoJob::check_files`]; `None` for every other job.
    pub fn missing_file(&self) -> Option<Option<&Path>> {
        match &self.outcome {
            IoOutcome::Checked(file) => Some(file.as_deref()),
            _ => None,
        }
    }

    /// The outcome of an [`IoJob::save`]; `None` for every other job.
    pub fn saved(&self) -> Option<&Result<(), IoJobError>> {
        match &self.outcome {
            IoOutcome::Saved(result) => Some(result),
            _ => None,
        }
    }
}

/// Why a job failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum IoJobError {
    /// The disk is full, or no descriptor is left. A failed append is not in the log, and later ones may succeed; any
    /// other job waits for [`Log::retry`](crate::Log::retry).
    #[error("{0}: {1}")]
    Short(Shortage, String),
    /// An append before this one failed.
    #[error("an append before this one failed")]
    Predecessor,
    /// The disk has failed. Unsynced data may be lost, and no job is retried.
    #[error("disk error: {0}")]
    Disk(String),
}

impl IoJobError {
    pub(crate) fn of(error: &io::Error, path: &Path) -> IoJobError {
        let text = format!("{}: {error}", path.display());
        match shortage(error) {
            Some(shortage) => IoJobError::Short(shortage, text),
            None => IoJobError::Disk(text),
        }
    }
}
