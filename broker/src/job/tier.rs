//! Jobs that call the bucket. They have threads of their own, and only a look-up by time has a request that waits.

use std::sync::Arc;

use bytes::Bytes;
use klamm_storage::backup::BackupName;
use klamm_storage::tier::{
    self, BlockLocation, Bucket, CompactionPolicy, CompactionProgress, OwnerMarker, Tier, TierBlock,
    TierCompaction, TierError, TierPointer, TierRetention, TrimResult, UploadError, UploadJob, UploadResult,
};
use klamm_storage::{LogKey, ReadError};

use super::{JobKind, ReadFailure, ReadFault};

/// A job that calls the bucket for a tiered partition.
pub struct TierJob {
    pub(crate) key: LogKey,
    /// Tells the job from others of the partition, also from those of an earlier leadership.
    pub(crate) number: u64,
    pub(crate) task: Task,
}

/// The compaction of a tier, which passes between its leader and the jobs for its steps.
pub(crate) struct RunningCompaction {
    pub compaction: TierCompaction,
    /// What it began with.
    pub pointer: TierPointer,
    pub policy: CompactionPolicy,
    /// No other compaction of a tier begins on this broker until this is dropped.
    pub _turn: Arc<()>,
}

pub(crate) enum Task {
    Upload(Box<UploadJob>),
    /// The arguments of [`TierCompaction::step`].
    Compact(Box<RunningCompaction>, Tier, u64),
    Trim(Tier, TierRetention),
    /// The arguments of [`Tier::sweep`].
    Sweep(Tier, String, i64),
    /// Deletes objects in the folder of the dropped tier with this id.
    Remove(Arc<dyn Bucket>, String, i64),
    /// Reads from the newest object of the tier with this id, which is not empty.
    Check(Tier, i64),
    /// Gets what a replica needs to start at the tier's end.
    Join(Tier),
    /// Downloads the block with an offset, whose location may be known.
    Load(Tier, i64, Option<BlockLocation>),
    /// Reads the mark of the cluster with this id. Finds its newest backup too if there is no mark, or if asked to.
    ReadMark(Arc<dyn Bucket>, String, bool),
    WriteMark(Arc<dyn Bucket>, String, OwnerMarker, MarkPrecondition),
}

/// The mark that a write may replace.
#[derive(Clone, Copy)]
pub(crate) enum MarkPrecondition {
    /// The result of the last read.
    Only(Option<OwnerMarker>),
    /// For a take-over.
    Any,
}

/// The owner mark and the newest backup under a cluster's prefix in the bucket.
pub(crate) struct OwnerState {
    pub mark: Option<OwnerMarker>,
    pub newest: Option<BackupName>,
}

impl OwnerState {
    fn read(bucket: &dyn Bucket, cluster_id: &str, wants_backup: bool) -> Result<OwnerState, TierError> {
        let mark = OwnerMarker::read(bucket, cluster_id)?;
        let names = match wants_backup || mark.is_none() {
            true => BackupName::list(bucket)?,
            false => Vec::new(),
        };
        let newest = names.into_iter().rfind(|name| name.cluster_id == cluster_id);
        Ok(OwnerState { mark, newest })
    }
}

/// The result of a [`TierJob`].
pub struct TierDone {
    pub(crate) key: LogKey,
    pub(crate) number: u64,
    pub(crate) outcome: Outcome,
    pub(crate) faults: Vec<(LogKey, ReadFault)>,
}

pub(crate) enum Outcome {
    /// The result of an upload, a trim or a sweep.
    Upkeep(Result<MaintenanceResult, TierError>),
    /// The result of a step of this compaction.
    Compacted(Box<RunningCompaction>, Result<CompactionProgress, TierError>),
    /// Whether the dropped tier with this id has no objects left.
    Removed(i64, Result<bool, TierError>),
    /// The end of the object that the bucket has of the tier with this id.
    Checked(i64, Result<i64, TierError>),
    /// The tier's end, and the producers there.
    Joined(Result<(i64, Option<Bytes>), TierError>),
    Loaded(Result<TierBlock, TierError>),
    MarkRead(Result<OwnerState, TierError>),
    /// `false` if the mark has changed since it was read.
    MarkWritten(Result<bool, TierError>),
}

pub(crate) enum MaintenanceResult {
    /// There was nothing to upload, or the log has changed in between.
    Nothing,
    Uploaded(Box<UploadResult>),
    Trimmed(Box<TrimResult>),
    Swept(Option<String>),
}

impl TierJob {
    pub(super) fn kind(&self) -> JobKind {
        match self.task {
            Task::Join(_) | Task::Load(..) => JobKind::TierRead,
            // An owner that waited behind its uploads would respond to a challenge too late.
            Task::ReadMark(..) | Task::WriteMark(..) => JobKind::TierLookUp,
            _ => JobKind::TierWrite,
        }
    }

    pub(super) fn run(self) -> TierDone {
        let TierJob { key, number, task } = self;
        let mut faults = Vec::new();
        let outcome = match task {
            Task::Upload(job) => Outcome::Upkeep(match job.run() {
                Ok(Some(uploaded)) => Ok(MaintenanceResult::Uploaded(Box::new(uploaded))),
                Ok(None) | Err(UploadError::Log(ReadError::Gone)) => Ok(MaintenanceResult::Nothing),
                Err(UploadError::Tier(error)) => Err(error),
                Err(UploadError::Log(error)) => {
                    ReadFailure::of(&error, key, &mut faults);
                    Err(TierError::Other(error.to_string()))
                }
            }),
            Task::Compact(mut running, tier, nonce) => {
                let stepped = running.compaction.step(&tier, nonce);
                Outcome::Compacted(running, stepped)
            }
            Task::Trim(tier, retention) => Outcome::Upkeep(
                tier.trim(retention)
                    .map(|trimmed| MaintenanceResult::Trimmed(Box::new(trimmed))),
            ),
            Task::Sweep(tier, after, below) => {
                Outcome::Upkeep(tier.sweep(&after, below).map(MaintenanceResult::Swept))
            }
            Task::Remove(bucket, folder, id) => Outcome::Removed(id, tier::remove_some(&*bucket, &folder)),
            Task::Check(tier, id) => {
                let result = tier.producers().map(|_| tier.pointer.end).map_err(|error| {
                    TierError::Other(format!(
                        "segments stay on the disk, as this broker cannot read what was uploaded \
                         (all brokers need the same bucket): {error}"
                    ))
                });
                Outcome::Checked(id, result)
            }
            Task::Join(tier) => {
                Outcome::Joined(tier.producers().map(|producers| (tier.pointer.end, producers)))
            }
            Task::Load(tier, offset, place) => {
                let place = place.map_or_else(|| tier.locate(offset), Ok);
                Outcome::Loaded(place.and_then(|place| tier.block(place)))
            }
            Task::ReadMark(bucket, cluster_id, wants_backup) => {
                Outcome::MarkRead(OwnerState::read(&*bucket, &cluster_id, wants_backup))
            }
            Task::WriteMark(bucket, cluster_id, mark, replacing) => Outcome::MarkWritten(match replacing {
                MarkPrecondition::Only(seen) => mark.replace(seen, &*bucket, &cluster_id),
                MarkPrecondition::Any => mark.write(&*bucket, &cluster_id).map(|()| true),
            }),
        };
        TierDone {
            key,
            number,
            outcome,
            faults,
        }
    }
}
