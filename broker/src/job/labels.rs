//! The jobs that look into batches for share groups, which may mean inflating them. They find the offsets that
//! compaction has removed (`share_batches`), and read *labels*: what a group has to know about a record to hold it back
//! (`share/schedule`).

use std::hash::{DefaultHasher, Hasher};
use std::ops::Range;

use klamm_protocol::record::Record;
use klamm_storage::{AbortedJob, LogKey, LogRead};

use super::delivery_time::DeliveryTime;
use super::share_batches::{FetchedBatch, InflateBudget, RecordGaps, ShareBatches};
use super::{JobKind, ReadFailure, ReadFault, records_of};
use crate::config::ShareHolds;
use crate::{IoQueueId, RequestId};

/// Most bytes of a header's name and of its value in a warning.
const QUOTED_BYTES_MAX: usize = 80;

/// What a record may have to wait for. Times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Label {
    /// The hash of its key. Two keys with the same hash wait for each other, which keeps the order of both.
    pub key: Option<u64>,
    /// The latest time that its headers name.
    pub due_ms: Option<i64>,
    /// Whether one of those headers is invalid. The record is then never due.
    pub has_invalid_time: bool,
    pub timestamp_ms: Option<i64>,
}

/// The records of a partition whose labels are needed next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnlabelledRange {
    pub holds: ShareHolds,
    pub first: i64,
    /// Most records.
    pub count: i64,
}

/// The labels of adjacent records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Labels {
    /// The settings by which they were read.
    pub holds: ShareHolds,
    pub offsets: Range<i64>,
    /// By offset, in order.
    pub labels: Vec<(i64, Label)>,
    /// In order, and at most one for a record.
    pub invalid_times: Vec<InvalidTime>,
}

/// A header whose delivery time is ambiguous or invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InvalidTime {
    pub offset: i64,
    pub header: String,
    pub value: String,
    pub problem: &'static str,
}

/// A job that looks into batches for a share group.
pub struct ReadLabels(pub(crate) ShareJob);

pub(crate) enum ShareJob {
    /// Find the gaps in what a ShareFetch has read from each partition.
    FindGaps(RequestId, Vec<ShareBatches>),
    Scan(Box<LogScan>),
}

/// The result of [`ReadLabels`].
pub struct LabelsDone(pub(crate) ShareJobDone);

pub(crate) enum ShareJobDone {
    Gaps(RequestId, Vec<RecordGaps>),
    Scanned(Box<LogScanDone>),
}

/// Reads a part of a log for a window that holds records back (`share/scans`).
pub(crate) struct LogScan {
    /// The leader's number for this job.
    pub number: u64,
    pub io_queue: IoQueueId,
    pub from: i64,
    pub read: LogRead,
    pub aborted_job: Option<AbortedJob>,
    /// `None` if the window only has to know which records still exist.
    pub unlabelled: Option<UnlabelledRange>,
}

/// The result of a [`LogScan`].
pub(crate) struct LogScanDone {
    pub number: u64,
    /// `None` if nothing could be read.
    pub records: Option<ScannedRecords>,
    pub faults: Vec<(LogKey, ReadFault)>,
}

pub(crate) struct ScannedRecords {
    pub from: i64,
    pub batches: Vec<FetchedBatch>,
    pub labels: Option<Labels>,
}

impl ReadLabels {
    /// A scan that has to read from the disk runs with the conversions of its log directory. The other jobs only
    /// inflate records in memory.
    pub(super) fn kind(&self) -> JobKind {
        match &self.0 {
            ShareJob::Scan(scan) if matches!(scan.read, LogRead::Job(_)) || scan.aborted_job.is_some() => {
                JobKind::Convert(scan.io_queue)
            }
            ShareJob::Scan(_) | ShareJob::FindGaps(..) => JobKind::Share,
        }
    }

    pub(super) fn run(self) -> LabelsDone {
        LabelsDone(match self.0 {
            ShareJob::FindGaps(id, reads) => {
                let mut budget = InflateBudget::FULL;
                ShareJobDone::Gaps(id, reads.iter().map(|read| read.find_gaps(&mut budget)).collect())
            }
            ShareJob::Scan(scan) => {
                let mut faults = Vec::new();
                ShareJobDone::Scanned(Box::new(LogScanDone {
                    number: scan.number,
                    records: scan.run(&mut faults),
                    faults,
                }))
            }
        })
    }
}

impl LogScan {
    /// Reads the batches, finds which offsets have records for the group, and reads their labels if those are wanted.
    /// `None` if there is no batch or a read has failed. Faults of the log are added to `faults`.
    fn run(self, faults: &mut Vec<(LogKey, ReadFault)>) -> Option<ScannedRecords> {
        let read = ShareBatches::new(self.from, &records_of(self.read, faults).ok()?);
        let end = read.end()?;
        let aborted = match self.aborted_job {
            None => Vec::new(),
            Some(job) => {
                let key = job.key();
                job.below(end)
                    .run()
                    .map_err(|error| ReadFailure::of(&error, key, faults))
                    .ok()?
            }
        };
        let mut budget = InflateBudget::FULL;
        let batches = read.classify(aborted, &read.find_gaps(&mut budget));
        Some(ScannedRecords {
            from: self.from,
            labels: self.unlabelled.map(|wanted| read_labels(wanted, &read, &batches)),
            batches,
        })
    }
}

/// Reads the labels of up to `wanted.count` records, skipping aborted ones. Records that cannot be read get no label.
/// They are delivered, and a member rejects them.
fn read_labels(wanted: UnlabelledRange, read: &ShareBatches, batches: &[FetchedBatch]) -> Labels {
    let mut budget = InflateBudget::FULL;
    budget.records = budget.records.min(wanted.count);
    let mut labels = Labels {
        holds: wanted.holds,
        offsets: wanted.first..wanted.first,
        labels: Vec::new(),
        invalid_times: Vec::new(),
    };
    labels.offsets.end = read.for_each_record(&mut budget, |offset, record| {
        let batch = batches.get(batches.partition_point(|batch| batch.last < offset));
        if batch.is_some_and(|batch| batch.counts) {
            labels.push(offset, record);
        }
    });
    labels
}

impl Labels {
    /// Adds the label of a record, with the parts that the group's settings need. Of several delivery times the latest
    /// counts, and the first faulty one is kept for a warning.
    fn push(&mut self, offset: i64, record: &Record) {
        let key = record.key.as_ref().filter(|_| self.holds.orders_keys).map(|key| {
            let mut hasher = DefaultHasher::new();
            hasher.write(key);
            hasher.finish()
        });
        let mut due_ms = None;
        let mut has_invalid_time = false;
        let mut invalid_time = None;
        for (name, value) in record.headers.iter().filter(|_| self.holds.delays) {
            let Some(time) = DeliveryTime::of_header(name, value.as_deref(), record.timestamp_ms) else {
                continue;
            };
            due_ms = due_ms.max(Some(time.due_ms()));
            has_invalid_time |= time == DeliveryTime::Invalid;
            if let Some(problem) = time.problem() {
                invalid_time.get_or_insert_with(|| InvalidTime {
                    offset,
                    header: quoted(name.as_bytes()),
                    value: quoted(value.as_deref().unwrap_or_default()),
                    problem,
                });
            }
        }
        let timestamp_ms = Some(record.timestamp_ms).filter(|timestamp_ms| *timestamp_ms >= 0);
        self.labels.push((
            offset,
            Label {
                key,
                due_ms,
                has_invalid_time,
                timestamp_ms,
            },
        ));
        self.invalid_times.extend(invalid_time);
    }
}

/// The start of a header's name or value, as text for a warning.
fn quoted(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(QUOTED_BYTES_MAX)]).into_owned()
}

impl Label {
    /// Whether retention may delete the record before it is due. No retention would be long enough for an invalid time,
    /// which is reported as such.
    pub(crate) fn is_due_after(&self, retention_ms: u64) -> bool {
        let times = self
            .due_ms
            .zip(self.timestamp_ms)
            .filter(|_| !self.has_invalid_time);
        times.is_some_and(|(due_ms, timestamp_ms)| {
            due_ms >= timestamp_ms.saturating_add_unsigned(retention_ms)
        })
    }
}
