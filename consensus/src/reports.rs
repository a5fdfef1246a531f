//! Brokers' reports to the controller about single replicas, sent with their heartbeats. The metadata says which
//! replicas should have all committed records. A report says what a replica really has.
//!
//! A broker repeats a report for as long as it holds, so none is stored: a new controller has them after one heartbeat.

use std::ops::Range;

use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_storage::LogKey;

/// Brokers that send reports name this among their features.
pub const REPORTS_FEATURE: &str = "klamm.replica.reports";
/// The most reports in one heartbeat.
pub const REPORTS_MAX: usize = 2_000;
/// A report has at most this many leader epochs of a log, the latest ones.
pub const REPORTED_EPOCHS_MAX: usize = 8;

/// A report about one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaReport {
    /// The partition.
    pub key: LogKey,
    /// The state of the partition that the broker knew when it reported.
    pub partition_epoch: i32,
    /// What it reports.
    pub state: ReplicaState,
}

/// The state of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// The replica's log, while the partition has no leader. A preferred leader also reports it while it lacks its oldest
    /// segments, which are then its `holes`.
    Log(LogSummary),
    /// The log lacks records that it had, so it must leave the ISR and the ELR.
    Incomplete,
    /// The log cannot be written: its disk hangs, has failed or is missing, or the log is being repaired.
    Unavailable,
    /// The log has committed records that the leader lacks, and the leader has committed none in their place.
    AheadOfLeader,
}

/// What an election needs to know of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogSummary {
    /// The log start offset.
    pub start: i64,
    /// The end of what is written.
    pub end: i64,
    /// The latest leader epochs that have records, with their start offsets, oldest first.
    pub epochs: Vec<(i32, i64)>,
    /// From the first to the last segment that is missing before the last one. See also [`LogSummary::missing_start`].
    pub holes: Range<i64>,
    /// The replica has been in the ISR since its log was opened, so its files cannot have changed unnoticed.
    pub is_proven: bool,
}

/// No record has this offset.
const BEFORE_START: i64 = -1;

impl LogSummary {
    /// The `holes` of a log that lacks only the segments before `end`, and that can lead without making the other
    /// replicas give them up. A compacted or tiered log cannot.
    pub fn missing_start(end: i64) -> Range<i64> {
        BEFORE_START..end
    }

    pub(crate) fn lacks_only_start(&self) -> bool {
        self.has_holes() && self.holes.start == BEFORE_START
    }

    /// Whether this log keeps its first segments when it follows `leader`, which lacks them. It has to agree with the
    /// leader up to where that one starts: an epoch that both logs have beyond that offset proves it.
    pub(crate) fn keeps_start_under(&self, leader: &LogSummary) -> bool {
        let ends = self.epochs.iter().skip(1).map(|next| next.1).chain([self.end]);
        let is_shared = |epoch: i32| leader.epochs.iter().any(|(other, _)| *other == epoch);
        leader.lacks_only_start()
            && (!self.has_holes() || self.lacks_only_start())
            && (self.epochs.iter().zip(ends))
                .any(|((epoch, _), end)| end >= leader.holes.end && is_shared(*epoch))
    }

    pub(crate) fn has_holes(&self) -> bool {
        !self.holes.is_empty()
    }

    /// Whether this log has some of these offsets.
    pub(crate) fn has_any_of(&self, offsets: &Range<i64>) -> bool {
        let (start, end) = (offsets.start.max(self.start), offsets.end.min(self.end));
        start < end && (start < self.holes.start || end > self.holes.end)
    }

    /// Whether this log has all records of `other`, as far as its epochs prove that.
    pub(crate) fn extends(&self, other: &LogSummary) -> bool {
        let agrees = |&(last, _): &(i32, i64)| {
            let own = self.epochs.iter().position(|(epoch, _)| *epoch == last);
            match own {
                Some(at) => self.epochs.get(at + 1).is_none_or(|next| next.1 >= other.end),
                // This log is so far ahead that it has deleted the other log's records, or its report omits their
                // epochs.
                None => self.epochs.first().is_none_or(|first| first.1 >= other.end),
            }
        };
        self.end >= other.end && other.epochs.last().is_none_or(agrees)
    }

    /// Orders logs by their last leader epoch, and then by their end (KIP-966).
    pub(crate) fn rank(&self) -> (Option<i32>, i64) {
        (self.epochs.last().map(|(epoch, _)| *epoch), self.end)
    }
}

/// A broker names this among its features if it syncs the records that no second replica has before it commits them.
pub const COMMIT_SYNC_FEATURE: &str = "klamm.commit.sync";

/// The topics whose records a broker process acknowledged only after a sync. A crash has lost none of those records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncedRun {
    /// The broker epoch of that run.
    pub broker_epoch: i64,
    /// The topics, sorted; `None` for all.
    pub topics: Option<Vec<TopicId>>,
}

impl SyncedRun {
    pub(crate) fn has(&self, topic: TopicId) -> bool {
        (self.topics.as_ref()).is_none_or(|topics| topics.binary_search(&topic).is_ok())
    }
}

/// A replica's log, and its broker.
pub(crate) type ReportedLog<'a> = (BrokerId, &'a LogSummary);

/// What the controller has to know of a broker in order to add replicas only where they fit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GrowthReport {
    /// The bytes that further replicas may take on this broker.
    pub room_bytes: u64,
    /// Some of the [growing partitions](crate::MetadataImage::growing_partitions) that it leads, each with the bytes of its log.
    pub partitions: Vec<(LogKey, u64)>,
}
