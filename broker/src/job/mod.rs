//! Work that may block, which the driver runs on other threads. A job brings everything that it needs, and does not
//! know the state machines.

pub(crate) mod backup;
mod checkpoints;
pub(crate) mod convert;
pub(crate) mod damage;
pub(crate) mod dead_letters;
mod delivery_time;
pub(crate) mod health;
pub(crate) mod labels;
pub(crate) mod moves;
mod open;
pub(crate) mod pattern;
pub(crate) mod prepare;
mod re2;
pub(crate) mod report;
pub(crate) mod schemas;
pub(crate) mod share_batches;
pub(crate) mod tier;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use backup::{BackupDone, BackupJob};
pub(crate) use checkpoints::{CheckpointEntry, LogName, WriteCheckpoints, topic_tag};
use convert::{Converted, LegacyRead};
use damage::{DamageDone, DamageJob};
use dead_letters::{DeadLettersDone, WriteDeadLetters};
use health::HealthQuery;
use klamm_protocol::{ErrorCode, Records, Str};
use klamm_storage::log_dir::losses::LossNote;
use klamm_storage::log_dir::run::BrokerRun;
use klamm_storage::log_dir::{FoundLog, LogDir};
use klamm_storage::sys::{Fs, Space, shortage};
use klamm_storage::{
    AbortedJob, AbortedTransaction, CompactJob, CompactionResult, FetchedBatches, LogDamage, LogKey, LogRead,
    LookupJob, ReadError, ReadJob,
};
use labels::{LabelsDone, ReadLabels};
use moves::{MoveDone, MoveJob};
pub(crate) use open::{OpenDone, OpenLog};
use pattern::{MatchTopics, Matched};
use prepare::{Preparation, PreparedBatch, UnpreparedBatch};
use report::{ReadReport, ReportDone};
use schemas::SchemaUse;
use tier::{TierDone, TierJob};

use crate::base::ids::Waiter;
use crate::codec::Response;
use crate::connection::fetch_budget::FileBudget;
use crate::connection::old_clients::Conversion;
use crate::{ConnectionId, IoQueueId, RequestId};

/// A job. Each step of a job uses at most one log directory, except that of a move.
pub enum Job {
    /// Open or recover a log.
    OpenLog(OpenLog),
    /// Read records that are not in memory.
    Read(ReadLogs),
    /// Find the aborted transactions for a read_committed consumer.
    FindAborted(FindAborted),
    /// Look up offsets by timestamp.
    LookUp(LookUpOffsets),
    /// Convert and check produced batches as their topics require.
    Prepare(PrepareBatches),
    /// Convert batches to message sets.
    Convert(ConvertRecords),
    /// Read the offsets, keys and times of records for a share group.
    ReadLabels(ReadLabels),
    /// Write dead letters of a share group.
    WriteDeadLetters(Box<WriteDeadLetters>),
    /// Read what a client reports about itself.
    ReadReport(ReadReport),
    /// Match regular expressions with all topic names.
    Match(MatchTopics),
    /// Make the response to a request that lists metadata.
    List(RequestId, Box<dyn FnOnce() -> Response + Send>),
    /// Ask the node for its health. The server passes this on, and any other driver has nothing to say.
    Health(RequestId, HealthQuery),
    /// Write the checkpoints of a directory.
    WriteCheckpoints(WriteCheckpoints),
    /// Write the cluster id into a directory.
    Identify(IoQueueId, Arc<LogDir>, String),
    /// Record this run of the broker in a directory.
    WriteRun(IoQueueId, Arc<LogDir>, BrokerRun),
    /// Note that the log with this directory has lost records.
    NoteLoss(IoQueueId, PathBuf, LossNote),
    /// Compact a log's old segments.
    Compact(CompactLog),
    /// Take a log a step towards another log directory.
    Move(MoveJob),
    /// Scrub a log, or do a step of a repair.
    Damage(Box<DamageJob>),
    /// Call the bucket.
    Tier(Box<TierJob>),
    /// Do a step of a backup.
    Backup(Box<BackupJob>),
    /// Measure the free space of a directory, for this request.
    Measure(RequestId, IoQueueId, PathBuf),
    /// Put aside a log that no topic owns.
    SetStray(IoQueueId, Arc<LogDir>, FoundLog),
    /// Remove the stray logs of topics that are deleted by this metadata. With a time, also their records that were set
    /// aside until then.
    RemoveStrays(
        IoQueueId,
        Arc<LogDir>,
        Arc<klamm_consensus::MetadataImage>,
        Option<i64>,
    ),
    /// Remove a log that is not open.
    RemoveLog(RemoveLog),
    /// Check that a directory still exists and has space.
    CheckDir(CheckDir),
    /// Free the reserve of a directory, except for this many bytes.
    GiveReserve(IoQueueId, Arc<LogDir>, u64),
}

/// A job that removes a log that is not open.
pub struct RemoveLog {
    pub(crate) io_queue: IoQueueId,
    pub(crate) dir: Arc<LogDir>,
    pub(crate) name: LogName,
    pub(crate) key: LogKey,
}

/// A job that checks that a log directory still exists and has space.
pub struct CheckDir {
    pub(crate) io_queue: IoQueueId,
    pub(crate) dir: Arc<LogDir>,
    /// The reserve to allocate, if there is space.
    pub(crate) reserve: Option<DiskReserve>,
    /// It tells whether a failover has lost the records that a drill has set aside.
    pub(crate) image: Arc<klamm_consensus::MetadataImage>,
    /// The topics whose set-aside records are to be removed, with the times of their deletions.
    pub(crate) deleted_topics: Vec<(String, i64)>,
    /// Milliseconds since 1970.
    pub(crate) now_ms: i64,
}

/// The folder of a loss may have only the end of a log's name that is this long.
pub(crate) const WHOLE_NAME_BYTES: usize = 180;

impl CheckDir {
    /// `log` is `TOPIC-PARTITION`, or the end of that if it is long.
    fn takeover_end(&self, log: &str) -> Option<i64> {
        let (name, partition) = log.rsplit_once('-')?;
        let topic = match log.len() < WHOLE_NAME_BYTES {
            true => self.image.topic_by_name(name)?,
            false => self.image.topics().find(|topic| topic.name.ends_with(name))?,
        };
        klamm_consensus::standby::takeover_end(&self.image, topic, partition.parse().ok()?)
    }
}

/// The reserve of a disk, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskReserve {
    /// Allocated now.
    pub held: u64,
    /// The desired size.
    pub wanted: u64,
}

/// The result of [`CheckDir`].
#[derive(Clone, Debug)]
pub struct DirCheck {
    /// Whether the reserve was allocated, if that was asked for.
    pub(crate) taken: Option<bool>,
    /// The free space; `None` if the operating system does not report it.
    pub(crate) space: Option<Space>,
    pub(crate) losses: Vec<LossNote>,
}

/// A job that compacts a log's old segments.
pub struct CompactLog {
    pub(crate) key: LogKey,
    pub(crate) io_queue: IoQueueId,
    pub(crate) job: CompactJob,
}

/// A job that reads records that are not in memory.
pub struct ReadLogs {
    waiter: Waiter,
    reads: Steps<ReadJob>,
    /// The budget that the reads of a Fetch share.
    budget: Option<FileBudget>,
    results: Vec<Result<FetchedBatches, ReadFailure>>,
    faults: Vec<(LogKey, ReadFault)>,
}

/// A job that finds the aborted transactions for a read_committed consumer.
pub struct FindAborted {
    id: RequestId,
    jobs: Steps<AbortedJob>,
    results: Vec<Result<Vec<AbortedTransaction>, ReadFailure>>,
    faults: Vec<(LogKey, ReadFault)>,
}

/// The remaining steps of a job, each in its log directory. A job moves from one directory to the next, and never uses
/// a thread of a directory that it does not need.
type Steps<T> = std::vec::IntoIter<(IoQueueId, T)>;

fn next_io_queue<T>(steps: &Steps<T>) -> IoQueueId {
    steps
        .as_slice()
        .first()
        .map_or(IoQueueId::METADATA, |(io_queue, _)| *io_queue)
}

/// The result of [`FindAborted`].
pub struct FoundAborted {
    pub(crate) id: RequestId,
    pub(crate) results: Vec<Result<Vec<AbortedTransaction>, ReadFailure>>,
    pub(crate) faults: Vec<(LogKey, ReadFault)>,
}

/// A job that looks up offsets by timestamp.
pub struct LookUpOffsets {
    id: RequestId,
    lookups: Steps<LookupJob>,
    results: Vec<Result<FoundOffset, ReadFailure>>,
    faults: Vec<(LogKey, ReadFault)>,
}

/// A job that converts and checks produced batches as their topics require.
pub struct PrepareBatches {
    id: RequestId,
    preparation: Box<Preparation>,
    /// How long the job has taken so far.
    took_us: u64,
}

/// A job that converts batches to message sets.
pub struct ConvertRecords {
    id: RequestId,
    read: LegacyRead,
}

/// The result of a job.
pub enum JobDone {
    /// A log was opened, or could not be.
    Opened(Box<OpenDone>),
    /// Records were read.
    Read(ReadDone),
    /// Aborted transactions were found.
    FoundAborted(FoundAborted),
    /// Offsets were looked up.
    LookedUp(LookUpDone),
    /// Batches are ready to be appended.
    Prepared(PrepareDone),
    /// Message sets for a consumer.
    Converted(ConvertDone),
    /// The offsets, keys and times of records for a share group.
    Labels(LabelsDone),
    /// Dead letters for a share group's topic.
    DeadLetters(Box<DeadLettersDone>),
    /// A client's report was read.
    Reported(ReportDone),
    /// Regular expressions were matched.
    Matched(MatchDone),
    /// The response to a request that lists metadata.
    Listed(RequestId, Box<Response>),
    /// The checkpoints of a directory were written, or could not be.
    Checkpointed(IoQueueId, io::Result<Vec<(LogKey, i64)>>),
    /// The old segments of a log were compacted, or could not be.
    Compacted(LogKey, io::Result<CompactionResult>),
    /// A step of a move is done, or has failed.
    Moved(MoveDone),
    /// A step of scrubbing or of a repair has ended.
    Damage(Box<DamageDone>),
    /// A call to the bucket has ended.
    Tier(Box<TierDone>),
    /// A step of a backup has ended.
    Backup(Box<BackupDone>),
    /// The free space of a directory.
    Measured(RequestId, IoQueueId, io::Result<Space>),
    /// A log that no topic owns was put aside, or could not be.
    PutAside(IoQueueId, FoundLog, io::Result<()>),
    /// The files of a log are gone, or could not be removed.
    LogRemoved(IoQueueId, LogName, io::Result<()>),
    /// The check of a directory is done, or has failed.
    DirChecked(IoQueueId, io::Result<DirCheck>),
    /// A directory has recorded this run, or could not.
    RunWritten(IoQueueId, io::Result<()>),
    /// Part of a reserve was freed.
    ReserveGiven(IoQueueId, io::Result<()>),
    /// A job whose result nothing waits for has finished or failed.
    Done(IoQueueId, io::Result<()>),
}

/// The result of [`MatchTopics`].
pub struct MatchDone {
    /// The group that needs it.
    pub(crate) group: Str,
    /// When the group asked.
    pub(crate) since_ms: u64,
    /// The matches. Expressions that could not be matched are missing.
    pub(crate) found: Vec<Matched>,
}

/// The result of [`PrepareBatches`].
pub struct PrepareDone {
    pub(crate) id: RequestId,
    pub(crate) prepared: Vec<PreparedBatch>,
    took_us: u64,
}

/// The result of [`ConvertRecords`].
pub struct ConvertDone {
    pub(crate) id: RequestId,
    pub(crate) results: Vec<(usize, Converted)>,
    pub(crate) faults: Vec<(LogKey, ReadFault)>,
    took_us: u64,
}

impl PrepareDone {
    /// The size of the batches that can be appended.
    pub(crate) fn bytes(&self) -> usize {
        let batches = self.prepared.iter().flat_map(|one| &one.batch);
        batches.map(|inspected| inspected.batch.size()).sum()
    }

    /// The amount converted from old formats, and how long the job took if that was measured.
    pub(crate) fn price(&self) -> Conversion {
        price(self.took_us, self.prepared.iter().map(|one| one.converted))
    }

    /// The schemas that have to be registered. Before the state machine gets the result, the schema registry must be
    /// asked about them.
    pub(crate) fn schemas(&self) -> Vec<SchemaUse> {
        let schemas = self.prepared.iter().flat_map(|one| &one.schemas);
        schemas.cloned().collect()
    }

    /// Refuses batches whose schemas the registry does not have: for each of [`Self::schemas`], in the same order, the
    /// reason or `None`. An error means that the registry gave no response: the producer will try again.
    pub(crate) fn validate(&mut self, verdicts: Result<Vec<Option<String>>, String>) {
        let (verdicts, failure) = match verdicts {
            Ok(verdicts) => (verdicts, None),
            Err(failure) => (Vec::new(), Some(failure)),
        };
        let mut verdicts = verdicts.into_iter();
        for one in &mut self.prepared {
            for used in std::mem::take(&mut one.schemas) {
                let refusal = match (&failure, verdicts.next()) {
                    (None, Some(None)) => continue,
                    (None, Some(Some(reason))) => used.refusal(ErrorCode::INVALID_RECORD, reason),
                    (failure, _) => {
                        let message = failure.clone().unwrap_or_default();
                        used.refusal(ErrorCode::REQUEST_TIMED_OUT, message)
                    }
                };
                one.batch = Err(refusal);
            }
        }
    }
}

impl ConvertDone {
    /// The amount converted to old formats, and how long the job took if that was measured.
    pub(crate) fn price(&self) -> Conversion {
        price(self.took_us, self.results.iter().map(|(_, one)| one.price))
    }
}

fn price(us: u64, parts: impl Iterator<Item = Conversion>) -> Conversion {
    let mut price = Conversion {
        us,
        ..Conversion::default()
    };
    parts.for_each(|part| price.add(part));
    price
}

impl JobDone {
    /// The request that waits for this result, if a Produce or a Fetch can.
    pub(crate) fn request(&self) -> Option<RequestId> {
        match self {
            JobDone::Read(ReadDone {
                waiter: Waiter::Request(id),
                ..
            })
            | JobDone::FoundAborted(FoundAborted { id, .. })
            | JobDone::Prepared(PrepareDone { id, .. })
            | JobDone::Converted(ConvertDone { id, .. }) => Some(*id),
            _ => None,
        }
    }

    /// Notes how long the job took, for the figures about old clients.
    pub(crate) fn set_took_us(&mut self, us: u64) {
        match self {
            JobDone::Prepared(done) => done.took_us += us,
            JobDone::Converted(done) => done.took_us = us,
            _ => {}
        }
    }
}

/// The kinds of jobs. For each kind, a limited number runs at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum JobKind {
    /// Jobs that use a log directory. If it stalls, it must not use up the threads that others need.
    Disk(IoQueueId),
    /// Jobs that read from a log directory and convert the records, which takes memory and a whole processor.
    Convert(IoQueueId),
    /// Jobs that look up timestamps in a log directory, which may inflate batches to a thousand times their
    /// size. Logs that are to be opened do not wait for them.
    LookUp(IoQueueId),
    /// Jobs that only compute, in short steps.
    Compute,
    /// Jobs that check or convert one produced batch in a single step. Each may need some hundred MiB.
    Bulky,
    /// Jobs that go through metadata, to match or list it. Producers do not wait for them.
    Match,
    /// Jobs that inflate records in memory for share groups. Producers do not wait for them either.
    Share,
    /// Jobs that upload or delete objects. A store that hangs takes no thread of another kind.
    TierWrite,
    /// Jobs that download.
    TierRead,
    /// Jobs that look up timestamps in the bucket.
    TierLookUp,
}

/// The result of [`ReadLogs`].
pub struct ReadDone {
    pub(crate) waiter: Waiter,
    pub(crate) results: Vec<Result<FetchedBatches, ReadFailure>>,
    pub(crate) faults: Vec<(LogKey, ReadFault)>,
}

/// A problem that a read has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReadFault {
    /// The log is damaged; says where and how.
    Damaged(LogDamage),
    /// The disk returned an error.
    Disk(String),
}

/// Why nothing was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadFailure {
    /// The log has changed during the read. The next read will find other segments.
    Gone,
    /// The disk returned an error or damaged data.
    Disk,
}

impl ReadFailure {
    fn of(error: &ReadError, key: LogKey, faults: &mut Vec<(LogKey, ReadFault)>) -> ReadFailure {
        match error {
            ReadError::Gone => return ReadFailure::Gone,
            ReadError::Damaged { file, offset, reason } => {
                let (file, reason) = (file.clone(), format!("near offset {offset}, {reason}"));
                faults.push((
                    key,
                    ReadFault::Damaged(LogDamage {
                        file,
                        offset: *offset,
                        reason,
                    }),
                ));
            }
            // Only a lack of descriptors or space: a later read may succeed.
            ReadError::Io(io) if shortage(io).is_some() => {}
            ReadError::Io(_) => faults.push((key, ReadFault::Disk(error.to_string()))),
            ReadError::OutOfRange { .. } | ReadError::Offline(_) => {}
        }
        ReadFailure::Disk
    }
}

/// Records from files are copied: slices of a mapped file may only be written to sockets.
pub(crate) fn records_of(
    read: LogRead,
    faults: &mut Vec<(LogKey, ReadFault)>,
) -> Result<Records, ReadFailure> {
    match read {
        LogRead::Ready(extents) => Ok(extents.records),
        LogRead::Job(job) => {
            let key = job.key();
            let read = job.copied().run();
            read.map(|extents| extents.records)
                .map_err(|error| ReadFailure::of(&error, key, faults))
        }
    }
}

/// The result of [`LookUpOffsets`].
pub struct LookUpDone {
    pub(crate) id: RequestId,
    pub(crate) results: Vec<Result<FoundOffset, ReadFailure>>,
    pub(crate) faults: Vec<(LogKey, ReadFault)>,
}

/// An offset, and the timestamp and leader epoch of its record; -1 for missing values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FoundOffset {
    pub timestamp_ms: i64,
    pub offset: i64,
    pub leader_epoch: i32,
}

impl FoundOffset {
    pub(crate) const NOTHING: FoundOffset = FoundOffset {
        timestamp_ms: -1,
        offset: -1,
        leader_epoch: -1,
    };
}

impl From<Option<klamm_storage::FoundRecord>> for FoundOffset {
    fn from(found: Option<klamm_storage::FoundRecord>) -> FoundOffset {
        found.map_or(FoundOffset::NOTHING, |found| FoundOffset {
            timestamp_ms: found.timestamp_ms,
            offset: found.offset,
            leader_epoch: found.leader_epoch,
        })
    }
}

impl Job {
    pub(crate) fn look_up(id: RequestId, lookups: Vec<(IoQueueId, LookupJob)>) -> Job {
        Job::LookUp(LookUpOffsets {
            id,
            results: Vec::with_capacity(lookups.len()),
            lookups: lookups.into_iter(),
            faults: Vec::new(),
        })
    }

    pub(crate) fn find_aborted(id: RequestId, jobs: Vec<(IoQueueId, AbortedJob)>) -> Job {
        Job::FindAborted(FindAborted {
            id,
            results: Vec::with_capacity(jobs.len()),
            jobs: jobs.into_iter(),
            faults: Vec::new(),
        })
    }

    pub(crate) fn read(waiter: Waiter, reads: Vec<(IoQueueId, ReadJob)>) -> Job {
        Job::read_within(waiter, reads, None)
    }

    pub(crate) fn read_within(
        waiter: Waiter,
        reads: Vec<(IoQueueId, ReadJob)>,
        budget: Option<FileBudget>,
    ) -> Job {
        Job::Read(ReadLogs {
            waiter,
            budget,
            results: Vec::with_capacity(reads.len()),
            reads: reads.into_iter(),
            faults: Vec::new(),
        })
    }

    pub(crate) fn convert(id: RequestId, read: LegacyRead) -> Job {
        Job::Convert(ConvertRecords { id, read })
    }

    pub(crate) fn prepare(id: RequestId, batches: Vec<UnpreparedBatch>) -> Job {
        Job::Prepare(PrepareBatches {
            id,
            preparation: Box::new(Preparation::new(batches)),
            took_us: 0,
        })
    }

    /// The kind of the job.
    pub fn kind(&self) -> JobKind {
        JobKind::Disk(match self {
            Job::Prepare(job) if job.preparation.is_bulky => return JobKind::Bulky,
            Job::Prepare(_) | Job::ReadReport(_) => return JobKind::Compute,
            Job::ReadLabels(job) => return job.kind(),
            Job::Match(_) | Job::List(..) | Job::Health(..) => return JobKind::Match,
            Job::WriteDeadLetters(job) if job.is_in_memory() => return JobKind::Share,
            Job::WriteDeadLetters(job) => return JobKind::Convert(job.io_queue),
            Job::Convert(ConvertRecords { read, .. }) if read.is_short() => return JobKind::Compute,
            Job::Convert(ConvertRecords { read, .. }) => return JobKind::Convert(read.io_queue),
            Job::Damage(job) => job.io_queue,
            Job::Read(job) => next_io_queue(&job.reads),
            Job::Tier(job) => return job.kind(),
            Job::Backup(_) => return JobKind::TierWrite,
            Job::LookUp(job)
                if job
                    .lookups
                    .as_slice()
                    .first()
                    .is_some_and(|(_, next)| next.reads_tier()) =>
            {
                return JobKind::TierLookUp;
            }
            Job::LookUp(job) => return JobKind::LookUp(next_io_queue(&job.lookups)),
            Job::FindAborted(job) => next_io_queue(&job.jobs),
            Job::OpenLog(OpenLog { io_queue, .. })
            | Job::WriteCheckpoints(WriteCheckpoints { io_queue, .. })
            | Job::Compact(CompactLog { io_queue, .. })
            | Job::Move(MoveJob { io_queue, .. })
            | Job::RemoveLog(RemoveLog { io_queue, .. })
            | Job::CheckDir(CheckDir { io_queue, .. })
            | Job::GiveReserve(io_queue, ..)
            | Job::Measure(_, io_queue, _)
            | Job::Identify(io_queue, ..)
            | Job::WriteRun(io_queue, ..)
            | Job::NoteLoss(io_queue, ..)
            | Job::RemoveStrays(io_queue, ..)
            | Job::SetStray(io_queue, ..) => *io_queue,
        })
    }

    /// Runs the job. This may block as long as the disk does.
    pub fn run(mut self, fs: &Arc<dyn Fs>) -> JobDone {
        loop {
            match self.run_part(fs) {
                Ok(done) => return done,
                Err(rest) => self = rest,
            }
        }
    }

    /// Runs a part of the job. If there is more to do, returns the rest, which runs after other waiting jobs.
    ///
    /// # Errors
    /// The rest of the job. That is no failure.
    #[allow(clippy::result_large_err, reason = "the rest is as large as the whole")]
    pub(crate) fn run_part(self, fs: &Arc<dyn Fs>) -> Result<JobDone, Job> {
        Ok(match self {
            Job::OpenLog(job) => {
                let (key, io_queue) = (job.key, job.io_queue);
                let result = job.open(fs);
                JobDone::Opened(Box::new(OpenDone {
                    key,
                    name: job.name.clone(),
                    io_queue,
                    spares_log_dir: (result.as_ref()).is_err_and(|error| job.spares_log_dir(&**fs, error)),
                    postponed: matches!(&result, Err(error) if error.shortage().is_some()).then_some(job),
                    result,
                }))
            }
            Job::Read(mut job) => {
                if let Some((_, read)) = job.reads.next() {
                    let key = read.key();
                    let result = match &mut job.budget {
                        Some(budget) => budget.read(read),
                        None => read.run(),
                    };
                    let failed = |error| ReadFailure::of(&error, key, &mut job.faults);
                    job.results.push(result.map_err(failed));
                }
                if job.budget.as_ref().is_some_and(FileBudget::is_spent) {
                    let unread = job.reads.by_ref().map(|_| Ok(FetchedBatches::default()));
                    job.results.extend(unread);
                }
                if job.reads.len() > 0 {
                    return Err(Job::Read(job));
                }
                JobDone::Read(ReadDone {
                    waiter: job.waiter,
                    results: job.results,
                    faults: job.faults,
                })
            }
            Job::FindAborted(mut job) => {
                if let Some((_, aborted)) = job.jobs.next() {
                    let key = aborted.key();
                    let failed = |error| ReadFailure::of(&error, key, &mut job.faults);
                    job.results.push(aborted.run().map_err(failed));
                }
                if job.jobs.len() > 0 {
                    return Err(Job::FindAborted(job));
                }
                JobDone::FoundAborted(FoundAborted {
                    id: job.id,
                    results: job.results,
                    faults: job.faults,
                })
            }
            Job::LookUp(mut job) => {
                if let Some((_, lookup)) = job.lookups.next() {
                    let key = lookup.key();
                    let failed = |error| ReadFailure::of(&error, key, &mut job.faults);
                    job.results
                        .push(lookup.run().map(FoundOffset::from).map_err(failed));
                }
                if job.lookups.len() > 0 {
                    return Err(Job::LookUp(job));
                }
                JobDone::LookedUp(LookUpDone {
                    id: job.id,
                    results: job.results,
                    faults: job.faults,
                })
            }
            Job::Prepare(mut job) => {
                if !job.preparation.step() {
                    return Err(Job::Prepare(job));
                }
                JobDone::Prepared(PrepareDone {
                    id: job.id,
                    prepared: job.preparation.prepared,
                    took_us: job.took_us,
                })
            }
            Job::ReadLabels(job) => JobDone::Labels(job.run()),
            Job::WriteDeadLetters(job) => JobDone::DeadLetters(Box::new(job.run())),
            Job::ReadReport(job) => JobDone::Reported(job.read()),
            Job::Health(id, query) => JobDone::Listed(id, Box::new(query.respond(None))),
            Job::List(id, make) => JobDone::Listed(id, Box::new(make())),
            Job::Match(mut job) => {
                if !job.step() {
                    return Err(Job::Match(job));
                }
                JobDone::Matched(MatchDone {
                    group: job.search.group,
                    since_ms: job.search.since_ms,
                    found: job.found,
                })
            }
            Job::Convert(ConvertRecords { id, read }) => {
                let mut faults = Vec::new();
                JobDone::Converted(ConvertDone {
                    id,
                    results: read.convert(&mut faults).map_err(|long| Job::convert(id, long))?,
                    faults,
                    took_us: 0,
                })
            }
            Job::WriteCheckpoints(job) => JobDone::Checkpointed(job.io_queue, job.write()),
            Job::Compact(job) => JobDone::Compacted(job.key, job.job.run()),
            Job::Damage(job) => JobDone::Damage(Box::new(job.run(&**fs))),
            Job::Move(job) => JobDone::Moved(job.run()),
            Job::Tier(job) => JobDone::Tier(Box::new(job.run())),
            Job::Backup(job) => JobDone::Backup(Box::new(job.run())),
            Job::Identify(io_queue, dir, cluster_id) => {
                JobDone::Done(io_queue, dir.write_cluster_id(&cluster_id))
            }
            Job::WriteRun(io_queue, dir, run) => JobDone::RunWritten(io_queue, dir.write_run(&run)),
            Job::NoteLoss(io_queue, log, note) => JobDone::Done(io_queue, note.create(&**fs, &log).map(drop)),
            Job::Measure(id, io_queue, path) => JobDone::Measured(id, io_queue, fs.space(&path)),
            Job::SetStray(io_queue, dir, log) => {
                let result = dir.set_stray(&log).map(drop);
                JobDone::PutAside(io_queue, log, result)
            }
            Job::RemoveStrays(io_queue, dir, image, deleted_ms) => {
                let topics = dir.remove_strays(|id| image.was_topic_deleted(id));
                let removed = topics.and_then(|topics| match deleted_ms {
                    Some(deleted_ms) => topics
                        .iter()
                        .try_for_each(|topic| dir.remove_set_aside(topic, deleted_ms)),
                    None => Ok(()),
                });
                JobDone::Done(io_queue, removed)
            }
            Job::RemoveLog(job) => {
                let result = job.dir.remove_log(&job.name.0, job.key);
                JobDone::LogRemoved(job.io_queue, job.name, result)
            }
            Job::CheckDir(job) => {
                let checked = job.dir.check().and_then(|()| {
                    let reserve = job.reserve;
                    reserve
                        .map(|reserve| job.dir.take_reserve(reserve.held, reserve.wanted))
                        .transpose()
                });
                let space = fs.space(job.dir.path()).ok();
                let checked = checked.and_then(|taken| {
                    for (topic, deleted_ms) in &job.deleted_topics {
                        job.dir.remove_set_aside(topic, *deleted_ms)?;
                    }
                    let losses = job
                        .dir
                        .losses_after_takeover(job.now_ms, &|log| job.takeover_end(log))?;
                    Ok(DirCheck { taken, space, losses })
                });
                JobDone::DirChecked(job.io_queue, checked)
            }
            Job::GiveReserve(io_queue, dir, bytes) => {
                JobDone::ReserveGiven(io_queue, dir.reduce_reserve(bytes))
            }
        })
    }

    /// The connection whose batches or list the job prepares. Once that is gone, the state machine ignores the result.
    pub fn producer(&self) -> Option<ConnectionId> {
        match self {
            Job::Prepare(PrepareBatches { id, .. }) | Job::List(id, _) => Some(id.connection),
            _ => None,
        }
    }

    /// About the memory that the rest of a job holds for inflating.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Job::Prepare(job) => job.preparation.memory_bytes(),
            _ => 0,
        }
    }

    /// Frees that memory. The job repeats the work as one of [`JobKind::Bulky`].
    pub fn set_aside(&mut self) {
        if let Job::Prepare(job) = self {
            job.preparation.set_aside();
        }
    }

    /// Notes how long a part took.
    pub(crate) fn add_took_us(&mut self, us: u64) {
        if let Job::Prepare(job) = self {
            job.took_us += us;
        }
    }
}
