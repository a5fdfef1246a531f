//! The disk work of finding and repairing damage: scrubbing, repairing a log that is not open, and reading batches for
//! another replica's repair.

use std::io;
use std::path::PathBuf;

use klamm_protocol::Records;
use klamm_protocol::record::Batch;
use klamm_storage::repair::{DamagedLog, LogCopy, PrefixCopy, RepairAction, read_valid_batches};
use klamm_storage::sys::{Fs, shortage};
use klamm_storage::{LogKey, PresenceCheck, ReadJob, ScrubCursor, ScrubJob};

use crate::job::{Job, ReadFailure, ReadFault};
use crate::{IoQueueId, RequestId};

/// Most bytes that a replica gives to another in one response, unless the first batch is larger.
pub(crate) const LENT_BYTES: usize = 1 << 20;

/// A step of scrubbing or of a repair, for one log.
pub struct DamageJob {
    pub(crate) io_queue: IoQueueId,
    key: LogKey,
    work: Work,
}

/// What a [`DamageJob`] does.
pub(crate) enum Work {
    Scrub(ScrubJob),
    /// Look for removed segments in these logs, of which the job's own is the first.
    CheckPresence(Vec<(LogKey, PresenceCheck)>),
    /// A step for the log in this directory.
    Repair(RepairStep, PathBuf),
    /// Append to the copy of an open log's oldest segments.
    Refill(PrefixCopy, Vec<Batch>),
    /// Check whether the disk has space for a whole copy of an open log.
    CheckSpace(LogCopy),
    /// Remove the copy of an open log's oldest segments.
    RemoveRefill(PrefixCopy),
    /// Read an open log for this request.
    ReadForRepair(RequestId, ReadJob),
    /// Read a damaged log for this request: its directory, and the first offset.
    ReadDamagedForRepair(RequestId, PathBuf, i64),
}

/// A step of a repair.
pub(crate) enum RepairStep {
    Inspect(DamagedLog),
    Patch(DamagedLog, Vec<Batch>),
    /// With `true`, these are the last batches.
    Copy(LogCopy, Vec<Batch>, bool),
    /// Append the next batches of the old log that lie below this offset.
    CopyOwn(LogCopy, i64),
    /// Without a copy, the log is only opened again.
    Splice(Option<PrefixCopy>),
}

/// The result of a [`RepairStep`].
pub(crate) enum RepairResult {
    Inspected(DamagedLog, RepairAction),
    /// Whether the batches were of use.
    Patched(DamagedLog, bool),
    /// Whether the copy is complete.
    Copied(LogCopy, bool),
    Spliced,
    /// The old log has no intact batch that continues the copy.
    OwnUnreadable,
    /// The copy was given up, as it would fill the disk.
    NoSpace,
    /// The step has failed in a log that is behind a link, so the log directory may be sound.
    LinkFailed(io::Error),
}

/// The result of a [`DamageJob`].
pub struct DamageDone {
    pub(crate) key: LogKey,
    pub(crate) result: Done,
    pub(crate) faults: Vec<(LogKey, ReadFault)>,
}

/// The result of a [`Work`].
pub(crate) enum Done {
    Scrubbed(Result<(ScrubCursor, u64), ReadFailure>),
    /// The faults name the logs that lack segments.
    PresenceChecked,
    Repaired(io::Result<RepairResult>),
    /// `None` if the disk has no space to spare.
    Refilled(io::Result<Option<PrefixCopy>>),
    SpaceChecked(io::Result<bool>),
    RefillRemoved,
    ReadForRepair(RequestId, Option<Records>),
}

impl Work {
    /// The job that does this for a log in the directory of `io_queue`.
    pub(crate) fn on(self, io_queue: IoQueueId, key: LogKey) -> Job {
        Job::Damage(Box::new(DamageJob {
            io_queue,
            key,
            work: self,
        }))
    }
}

impl DamageJob {
    pub(super) fn run(self, fs: &dyn Fs) -> DamageDone {
        let (key, mut faults) = (self.key, Vec::new());
        let failed = |error| ReadFailure::of(&error, key, &mut faults);
        let result = match self.work {
            Work::Scrub(job) => Done::Scrubbed(job.run().map_err(failed)),
            Work::CheckPresence(checks) => {
                let found = checks
                    .iter()
                    .filter_map(|(key, check)| Some((*key, check.run(fs)?)));
                faults.extend(found.map(|(key, damage)| (key, ReadFault::Damaged(damage))));
                Done::PresenceChecked
            }
            Work::Repair(step, directory) => Done::Repaired(match step.run(fs) {
                Err(error) if shortage(&error).is_none() && klamm_storage::is_linked_log(fs, &directory) => {
                    Ok(RepairResult::LinkFailed(error))
                }
                result => result,
            }),
            Work::Refill(mut copy, batches) => {
                let has_capacity = copy.write(fs, &batches);
                Done::Refilled(has_capacity.map(|has_capacity| has_capacity.then_some(copy)))
            }
            Work::CheckSpace(copy) => Done::SpaceChecked(copy.has_capacity(fs, &[])),
            Work::RemoveRefill(copy) => {
                // The next start removes what is left.
                let _ = copy.remove(fs);
                Done::RefillRemoved
            }
            Work::ReadForRepair(id, job) => {
                Done::ReadForRepair(id, job.run().map_err(failed).ok().map(|read| read.records))
            }
            Work::ReadDamagedForRepair(id, directory, from) => {
                let batches = read_valid_batches(fs, &directory, from, LENT_BYTES).ok();
                Done::ReadForRepair(
                    id,
                    batches.map(|batches| Records::from(bytes::Bytes::from(batches.concat()))),
                )
            }
        };
        DamageDone { key, result, faults }
    }
}

impl RepairStep {
    fn run(self, fs: &dyn Fs) -> io::Result<RepairResult> {
        match self {
            RepairStep::Inspect(mut log) => log.inspect(fs).map(|need| RepairResult::Inspected(log, need)),
            RepairStep::Patch(mut log, batches) => log
                .patch(fs, &batches)
                .map(|is_used| RepairResult::Patched(log, is_used)),
            RepairStep::Splice(copy) => match copy.map_or(Ok(()), |copy| copy.splice(fs)) {
                // The log opens without the rest of the copy, which frees its space.
                Err(error) if shortage(&error).is_some() => Ok(RepairResult::Spliced),
                // The folder has moved or is gone. Opening the log tells which.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(RepairResult::Spliced),
                spliced => spliced.map(|()| RepairResult::Spliced),
            },
            RepairStep::CopyOwn(mut copy, until) => match copy.read_own(fs, until)? {
                batches if batches.is_empty() => Ok(RepairResult::OwnUnreadable),
                batches => RepairStep::Copy(copy, batches, false).run(fs),
            },
            RepairStep::Copy(mut copy, batches, is_last) => {
                if !copy.has_capacity(fs, &batches)? {
                    return Ok(RepairResult::NoSpace);
                }
                copy.write(fs, &batches)?;
                if is_last {
                    copy.commit(fs)?;
                }
                Ok(RepairResult::Copied(copy, is_last))
            }
        }
    }
}
