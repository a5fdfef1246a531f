//! One partition's log: a state machine that never touches the disk.
//!
//! `append` assigns positions to batches and emits jobs; `on_done` handles their results; `read` reads from memory or
//! with a job. Jobs go to the log directory's [I/O queue](crate::io_queue), reads to any thread that may block. Only
//! [`Log::open`] works on the disk itself.
//!
//! Invariant: log start offset <= recovery point <= written end <= log end offset. One exception:
//! [`Log::delete_records_before`] may move the log start up to the written end.
//!
//! Read on in `append`, `completion` (the I/O queue's results), `maintenance` (flush, retention, truncation, end),
//! `compact` and `read`.

pub(crate) mod append;
mod compact;
pub(crate) mod completion;
mod damage;
mod loss;
mod maintenance;
pub(crate) mod moving;
pub(crate) mod read;
pub(crate) mod tiered;
pub(crate) mod write_time;

#[cfg(test)]
mod compact_model_tests;
#[cfg(test)]
mod compact_tests;
#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod idle_tests;
#[cfg(test)]
mod io_queue_tests;
#[cfg(test)]
mod loss_tests;
#[cfg(test)]
mod moving_tests;
#[cfg(test)]
mod producer_tests;
#[cfg(test)]
mod read_tests;
#[cfg(test)]
mod recovery_tests;
#[cfg(test)]
mod repair_tests;
#[cfg(test)]
mod sendfile_tests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use klamm_protocol::CollectMap;
use klamm_protocol::record::{Batch, BatchHeader};

use crate::LogKey;
use crate::bug::PlantedBug;
use crate::check::LogDamage;
use crate::epochs::LeaderEpochs;
use crate::files::{OpenFiles, PartitionDir};
use crate::io_queue::{IoJob, IoWork};
use crate::loss::ExpectedLog;
use crate::producers::{
    ProducerCheck, ProducerError, ProducerMap, ProducerState, ProducerStateManager, ProducerUndo,
};
use crate::recovery::{self, OpenError, RecoveredLog};
use crate::segment::Segment;
use crate::sidecars::{SegmentExtent, SegmentInfo, SegmentLayout};
use crate::sys::Fs;
use crate::tail::{LogTail, TailCache};

/// The topic settings that a log needs, with Kafka's names and defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// `segment.bytes`: a segment is never larger, unless a follower has copied one larger batch into it.
    pub segment_bytes: u64,
    /// `segment.ms`: a segment spans no more time than this.
    pub segment_ms: i64,
    /// `segment.index.bytes`: a segment ends when one of its indexes reaches this size.
    pub segment_index_bytes: u64,
    /// `index.interval.bytes`: one index entry per this many bytes.
    pub index_interval_bytes: u64,
    /// `cleanup.policy` contains `delete`.
    pub delete: bool,
    /// `cleanup.policy` contains `compact`.
    pub compact: bool,
    /// `retention.ms`, `None` for -1.
    pub retention_ms: Option<i64>,
    /// `retention.bytes`, `None` for -1.
    pub retention_bytes: Option<u64>,
    /// `flush.messages`: at most this many records are written but not synced.
    pub flush_messages: Option<i64>,
    /// `flush.ms`: records are unsynced for at most this long.
    pub flush_ms: Option<i64>,
    /// `producer.id.expiration.ms`.
    pub producer_expiration_ms: i64,
    /// `min.cleanable.dirty.ratio` in percent: compaction begins when this share of the log is new.
    pub min_dirty_percent: u8,
    /// `min.compaction.lag.ms`: younger records are not compacted away.
    pub min_compaction_lag_ms: i64,
    /// `max.compaction.lag.ms`: older records are compacted, however few they are.
    pub max_compaction_lag_ms: i64,
    /// `delete.retention.ms`: a tombstone stays this long after the first compaction that sees it.
    pub delete_retention_ms: i64,
    /// A record can be acknowledged only once it is synced, not as soon as it is in the page cache.
    pub fsync_acknowledged: bool,
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        LogConfig {
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 3_600_000,
            segment_index_bytes: 10 << 20,
            index_interval_bytes: 4096,
            delete: true,
            compact: false,
            retention_ms: Some(7 * 24 * 3_600_000),
            retention_bytes: None,
            flush_messages: None,
            flush_ms: None,
            producer_expiration_ms: 24 * 3_600_000,
            min_dirty_percent: 50,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: i64::MAX,
            delete_retention_ms: 24 * 3_600_000,
            fsync_acknowledged: false,
        }
    }
}

/// The arguments of [`Log::open`].
#[derive(Clone)]
pub struct OpenOptions {
    /// Identifies the log. Opening fails if the directory has another topic id.
    pub key: LogKey,
    /// Its directory; created if it does not exist.
    pub directory: PathBuf,
    /// The topic's configuration.
    pub config: LogConfig,
    /// The memory for the newest batches, shared by all logs.
    pub tail: Arc<TailCache>,
    /// The bound on open files, shared by all logs.
    pub open_files: Arc<OpenFiles>,
    /// The log is durable up to here, according to the log directory's checkpoint; 0 without an entry.
    pub recovery_point: i64,
    /// The log starts here, according to the log directory's checkpoint; 0 without an entry. A new log begins
    /// here.
    pub log_start_offset: i64,
    /// The log is compacted up to here, according to the log directory's checkpoint; 0 without an entry.
    pub compacted_to: i64,
    /// The log directory was shut down cleanly, so recovery can skip most checks.
    pub clean: bool,
    /// Milliseconds since 1970.
    pub now_ms: i64,
}

/// One partition's log.
pub struct Log {
    key: LogKey,
    fs: Arc<dyn Fs>,
    directory: Arc<PartitionDir>,
    config: LogConfig,
    tail: LogTail,
    /// By base offset; the last one is appended to. Never empty. Boxed, since most logs have one segment, and a node of
    /// the map has slots for eleven.
    segments: BTreeMap<i64, Box<SegmentState>>,
    /// The sum of their sizes. Metrics ask every log for it, and a log may have thousands of segments.
    size_bytes: u64,
    log_start_offset: i64,
    /// After a crash, the log starts here or later. See [`Log::durable_start`].
    synced_start: i64,
    log_end_offset: i64,
    written_end: i64,
    synced_end: i64,
    /// Batches that the I/O queue has not reported yet, oldest first.
    pending: VecDeque<PendingAppend>,
    epochs: LeaderEpochs,
    epochs_changed: bool,
    /// The newest leader epoch has no records yet. It need not be stored, as every start assigns it again.
    epoch_is_empty: bool,
    producers: ProducerStateManager,
    /// The log has had producers or a producer snapshot, so closing the log writes a snapshot.
    had_producers: bool,
    /// Snapshots that are not on the disk yet, with the offsets they hold up to. The next flush writes them.
    snapshots: Vec<(i64, ProducerMap)>,
    /// Increases when pending appends are discarded. Completions of an older generation are ignored.
    generation: u64,
    outbox: JobOutbox,
    /// Jobs that failed because the disk was full, for [`Log::retry`].
    deferred: Vec<IoWork>,
    flush: FlushState,
    truncation: Option<Truncation>,
    /// See [`Log::start_at_tier`].
    first_snapshot: Option<Box<(i64, bytes::Bytes)>>,
    /// The limit, stored in a file, on the checkpointed recovery point, which may predate a truncation.
    bound: Option<i64>,
    /// The log is compacted up to here.
    compacted_to: i64,
    /// The value of `compacted_to` once the result of the running compaction is in place.
    compacted_next: Option<i64>,
    compacting: bool,
    /// See [`Log::set_kept`].
    is_kept: bool,
    /// Jobs in flight that remove segments below the log start.
    deletes: u32,
    /// When [`Log::erase_deleted`] has last rolled a segment.
    erased_ms: Option<i64>,
    /// The result of a compaction is being put in place.
    swapping: bool,
    /// A compaction found damage.
    uncleanable: bool,
    /// A truncation found damage.
    damage: Option<Box<LogDamage>>,
    loss_state: Option<Box<loss::LossState>>,
    phase: LogPhase,
    /// When the log was opened, its files were as [`Log::close`] leaves them.
    was_settled: bool,
    /// See [`Log::close_unsynced`].
    sync_follows: bool,
    last_flush_ms: i64,
    now_ms: i64,
}

/// The log's in-memory view of a segment, which includes the jobs that the I/O queue has not finished.
struct SegmentState {
    segment: Arc<Segment>,
    layout: SegmentLayout,
    /// Bytes that the I/O queue has reported written.
    written: u64,
    appends_in_flight: usize,
    created_ms: i64,
    modified_ms: i64,
}

fn size_of_all(segments: &BTreeMap<i64, Box<SegmentState>>) -> u64 {
    segments.values().map(|segment| segment.layout.size).sum()
}

/// What a failed append has to restore.
struct PendingAppend {
    end_offset: i64,
    base_offset: i64,
    before: SegmentLayout,
    producer: ProducerUndo,
}

/// This log's jobs in the I/O queue, and those that wait for a barrier job to finish.
#[derive(Default)]
struct JobOutbox {
    in_flight: usize,
    alone: bool,
    /// See [`Log::hold`].
    is_held: bool,
    held: VecDeque<IoJob>,
    /// The log has given the I/O queue a job since it was opened.
    was_used: bool,
}

#[derive(Default)]
struct FlushState {
    in_flight: bool,
    /// Segments below this base offset are synced with their indexes, once the flush in flight is done.
    next_unsynced_base: i64,
    /// The base offset of the first segment that is not synced yet.
    unsynced_base: i64,
    /// Bytes written since the last flush began.
    unsynced_bytes: u64,
    /// A flush was requested for everything below this offset.
    requested_to: i64,
    /// These offsets are acknowledged only once they are synced: see [`Log::acknowledge_after_sync`].
    awaited: Range<i64>,
    /// The log start that is to be stored, and the one that the flush in flight stores.
    requested_start: i64,
    next_start: Option<i64>,
    /// A compaction or a truncation has removed the [list of sealed segments](crate::sealed).
    is_list_due: bool,
}

/// A truncation in progress. Later batches wait here.
struct Truncation {
    /// The new end of the log; with `reset`, its new start.
    offset: i64,
    reset: bool,
    /// The lowest offset that was requested. The files' records from there on are void, even if the log starts anew beyond them.
    valid_end: i64,
    held: Vec<Batch>,
    /// The I/O queue has the job. The log submits it only when all jobs in flight are done.
    running: bool,
    /// Another truncation was requested meanwhile: its offset, and whether it is a reset.
    again: Option<(i64, bool)>,
}

impl Truncation {
    /// The offset at which the held batches begin, and whether the log is emptied for that.
    fn last(&self) -> (i64, bool) {
        self.again.unwrap_or((self.offset, self.reset))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum LogPhase {
    Open,
    /// `close` waits for the jobs in flight, then completes the time index, then syncs.
    Closing,
    ClosingSeal,
    ClosingFlush,
    Closed,
    Deleting,
    Deleted,
    Offline(String),
}

impl JobOutbox {
    fn emit(&mut self, job: IoJob, jobs: &mut Vec<IoJob>) {
        self.was_used = true;
        self.held.push_back(job);
        self.release(jobs);
    }

    fn finished(&mut self, jobs: &mut Vec<IoJob>) {
        self.in_flight -= 1;
        self.alone &= self.in_flight > 0;
        self.release(jobs);
    }

    fn release(&mut self, jobs: &mut Vec<IoJob>) {
        while let Some(next) = self.held.front() {
            if self.is_held || self.alone || (next.is_barrier() && self.in_flight > 0) {
                return;
            }
            self.alone = next.is_barrier();
            self.in_flight += 1;
            jobs.extend(self.held.pop_front());
        }
    }

    fn is_idle(&self) -> bool {
        self.in_flight == 0 && self.held.is_empty()
    }
}

impl SegmentState {
    fn empty(segment: Arc<Segment>, now_ms: i64) -> Box<SegmentState> {
        let layout = SegmentLayout::empty(segment.base_offset);
        SegmentState::from_info(
            SegmentInfo {
                segment,
                layout,
                modified_ms: now_ms,
            },
            now_ms,
        )
    }

    fn from_info(segment_info: SegmentInfo, created_ms: i64) -> Box<SegmentState> {
        let SegmentInfo {
            segment,
            layout,
            modified_ms,
        } = segment_info;
        Box::new(SegmentState {
            segment,
            layout,
            written: layout.size,
            appends_in_flight: 0,
            created_ms,
            modified_ms,
        })
    }

    /// The largest timestamp; without any, the time of the last append to the segment.
    fn largest_timestamp_ms(&self) -> i64 {
        match self.layout.indexer.max_timestamp().ms {
            -1 => self.modified_ms,
            ms => ms,
        }
    }

    /// The timestamp of the first batch; without one, the time when the segment was begun.
    fn first_timestamp_ms(&self) -> i64 {
        match self.layout.first_timestamp_ms {
            Some(ms) if ms >= 0 => ms,
            _ => self.created_ms,
        }
    }

    /// The part of the segment that is written.
    fn extent(&self) -> SegmentExtent {
        SegmentExtent {
            segment: Arc::clone(&self.segment),
            size: self.written,
            modified_ms: self.modified_ms,
            version: self.segment.version(),
        }
    }

    fn is_written(&self) -> bool {
        self.written == self.layout.size && self.appends_in_flight == 0
    }
}

impl Log {
    /// Opens a log, or creates it. Reads and writes the disk: for a thread that may block.
    ///
    /// After a crash everything from the recovery point on is checked and then synced, so the recovery point of an
    /// open log is its end.
    ///
    /// # Errors
    /// [`OpenError`]; none of them changes anything below the recovery point.
    pub fn open(fs: &Arc<dyn Fs>, options: OpenOptions) -> Result<Log, OpenError> {
        Log::recover(fs, options, false, None, None)
    }

    /// Opens a log that other replicas have too: see [`Log::set_replicated`]. After a repair, `repaired_end` is
    /// [`DamagedLog::end`](crate::repair::DamagedLog::end): no crash has torn a write, so damage below it is an error
    /// even beyond the recovery point.
    ///
    /// # Errors
    /// As for [`Log::open`].
    pub fn open_replica(
        fs: &Arc<dyn Fs>,
        options: OpenOptions,
        repaired_end: Option<i64>,
    ) -> Result<Log, OpenError> {
        Log::recover(fs, options, true, repaired_end, None)
    }

    /// Opens a log that may have lost files. One that `is_replicated` then has a [`Log::loss`]. Any other one goes on after
    /// the missing offsets, and leaves a [note](crate::log_dir::losses).
    ///
    /// # Errors
    /// As for [`Log::open`].
    pub fn open_expecting(
        fs: &Arc<dyn Fs>,
        options: OpenOptions,
        is_replicated: bool,
        expected: ExpectedLog,
    ) -> Result<Log, OpenError> {
        Log::recover(fs, options, is_replicated, None, Some(expected))
    }

    fn recover(
        fs: &Arc<dyn Fs>,
        options: OpenOptions,
        is_replicated: bool,
        repaired_end: Option<i64>,
        expected: Option<ExpectedLog>,
    ) -> Result<Log, OpenError> {
        let directory = PartitionDir::new(options.directory.clone(), Arc::clone(&options.open_files));
        directory.set_replicated(is_replicated);
        let directory = Arc::new(directory);
        let recovered = recovery::open_expecting(&**fs, &directory, &options, repaired_end, expected)?;
        let RecoveredLog {
            log_start_offset,
            log_end_offset,
            recovery_point,
            ..
        } = recovered;
        let states = recovered.segments.into_iter().map(|segment_info| {
            let base_offset = segment_info.segment.base_offset;
            (base_offset, SegmentState::from_info(segment_info, options.now_ms))
        });
        let segments: BTreeMap<i64, Box<SegmentState>> = states.collect_map();
        let active_base = *segments
            .last_key_value()
            .expect("recovery gives at least one segment")
            .0;
        Ok(Log {
            key: options.key,
            fs: Arc::clone(fs),
            directory,
            config: options.config,
            tail: LogTail::new(&options.tail),
            size_bytes: size_of_all(&segments),
            segments,
            log_start_offset,
            synced_start: log_start_offset,
            log_end_offset,
            written_end: log_end_offset,
            synced_end: recovery_point,
            pending: VecDeque::new(),
            epochs: recovered.epochs,
            epochs_changed: false,
            epoch_is_empty: false,
            had_producers: recovered.had_producers,
            producers: recovered.producers,
            snapshots: Vec::new(),
            generation: 1,
            outbox: JobOutbox::default(),
            deferred: Vec::new(),
            flush: FlushState {
                unsynced_base: active_base,
                ..FlushState::default()
            },
            truncation: None,
            first_snapshot: None,
            bound: recovered.bound,
            compacted_to: recovered.compacted_to,
            compacted_next: None,
            compacting: false,
            is_kept: false,
            deletes: 0,
            erased_ms: None,
            swapping: false,
            uncleanable: false,
            damage: None,
            loss_state: loss::LossState::of(recovered.loss, recovered.missing_start),
            phase: LogPhase::Open,
            was_settled: recovered.is_settled,
            sync_follows: false,
            last_flush_ms: options.now_ms,
            now_ms: options.now_ms,
        })
    }

    /// Which log this is.
    pub fn key(&self) -> LogKey {
        self.key
    }

    /// The first offset that can be read.
    pub fn log_start_offset(&self) -> i64 {
        self.log_start_offset
    }

    /// No crash brings back a record below this offset. It reaches [`Log::log_start_offset`] after [`Log::flush_start`].
    #[inline]
    pub fn durable_start(&self) -> i64 {
        if PlantedBug::UnsyncedStart.is_on() {
            return self.log_start_offset;
        }
        let is_settled = self.deletes == 0 && self.truncation.is_none();
        let first = self.segments.keys().next().filter(|_| is_settled);
        let start = first.map_or(self.synced_start, |first| self.synced_start.max(*first));
        start.min(self.log_start_offset)
    }

    /// The offset that the next record gets.
    pub fn log_end_offset(&self) -> i64 {
        self.log_end_offset
    }

    /// The offset after the last record that is in the page cache. No read goes beyond it.
    pub fn written_end(&self) -> i64 {
        if PlantedBug::EarlyPublish.is_on() {
            return self.log_end_offset;
        }
        self.below_cut(self.written_end)
    }

    /// The offset after the last durable record; for the log directory's checkpoint.
    pub fn recovery_point(&self) -> i64 {
        self.below_cut(self.synced_end)
    }

    /// The log start for the log directory's checkpoint; 0 if it equals the first segment's base offset.
    /// Never above the current [`Log::recovery_point`]: a log that ends before it starts counts as damaged.
    pub fn checkpointed_start(&self) -> i64 {
        let first = self.segments.keys().next().copied();
        let start = self.log_start_offset.min(self.recovery_point());
        if self.deletes > 0 || first.is_some_and(|first| first < start) {
            start
        } else {
            0
        }
    }

    /// The offset after the last record that may be acknowledged: the written end, or the recovery point if
    /// the topic or [a record](Log::acknowledge_after_sync) asks for fsync. This is a replica's position.
    pub fn acknowledged_end(&self) -> i64 {
        if self.config.fsync_acknowledged {
            self.recovery_point()
        } else if self.synced_end < self.flush.awaited.end {
            self.synced_end
                .max(self.flush.awaited.start)
                .min(self.written_end())
        } else {
            self.written_end()
        }
    }

    /// Whether the log needs [`Log::on_checkpointed`], to remove the bound on its recovery point.
    pub fn is_recovery_bounded(&self) -> bool {
        self.bound.is_some()
    }

    /// Whether the log's disk has failed. The log refuses appends and reads until it is opened again.
    pub fn is_offline(&self) -> bool {
        matches!(self.phase, LogPhase::Offline(_))
    }

    /// The reason for [`Log::is_offline`].
    pub fn offline_reason(&self) -> Option<&str> {
        match &self.phase {
            LogPhase::Offline(reason) => Some(reason),
            _ => None,
        }
    }

    /// Takes the log offline, for example after another log's job hit a disk error.
    #[cold]
    pub(crate) fn set_offline(&mut self, reason: &str) {
        if !matches!(
            self.phase,
            LogPhase::Offline(_) | LogPhase::Closed | LogPhase::Deleted
        ) {
            self.phase = LogPhase::Offline(reason.to_owned());
        }
    }

    /// Bytes of all segments, jobs in flight included.
    pub fn size_bytes(&self) -> u64 {
        debug_assert_eq!(self.size_bytes, size_of_all(&self.segments));
        self.size_bytes
    }

    /// Call when segments were cut, replaced or removed.
    fn count_size(&mut self) {
        self.size_bytes = size_of_all(&self.segments);
    }

    /// Where each segment begins and when it was last appended to (milliseconds since 1970), oldest first.
    pub fn segment_times(&self) -> impl DoubleEndedIterator<Item = (i64, i64)> {
        self.segments
            .iter()
            .map(|(&base_offset, segment)| (base_offset, segment.modified_ms))
    }

    /// How many segments there are.
    #[cfg(test)]
    pub(crate) fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// The leader epochs and where they begin.
    pub fn leader_epochs(&self) -> &LeaderEpochs {
        &self.epochs
    }

    /// Where an epoch ended, as `(epoch, end offset)`: see [`LeaderEpochs::end_offset_for`].
    #[inline]
    pub fn end_offset_for_epoch(&self, epoch: i32) -> Option<(i32, i64)> {
        self.epochs.end_offset_for(epoch, self.log_end_offset)
    }

    /// Notes that a leader with this epoch took over at the end of the log, before it appends anything.
    pub fn assign_leader_epoch(&mut self, epoch: i32) {
        self.epoch_is_empty |= self.epochs.assign(epoch, self.log_end_offset);
    }

    /// The epoch of the last record; `None` for an empty log. A follower asks its leader where that epoch ended.
    #[inline]
    pub fn last_epoch(&self) -> Option<i32> {
        let last = self.log_end_offset - 1;
        (last >= self.log_start_offset).then(|| self.epochs.epoch_of(last))?
    }

    /// Forgets epochs without records. A leader that becomes a follower copies records from its successor's log, and
    /// these may have earlier epochs.
    pub fn forget_empty_epochs(&mut self) {
        self.epochs_changed |= self.epochs.truncate_from_end(self.log_end_offset);
        self.epoch_is_empty = false;
    }

    /// The configuration in force.
    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    /// Changes the configuration. The next append and the next [`Log::retain`] apply it to the segments that exist.
    pub fn set_config(&mut self, config: LogConfig) {
        self.config = config;
    }

    /// While a log is kept, no segment is deleted and no compaction begins, so a backup can read it as it was. The log
    /// start offset may still rise. Call [`Log::retain`] afterwards.
    pub fn set_kept(&mut self, is_kept: bool) {
        self.is_kept = is_kept;
    }

    /// See [`Log::set_kept`].
    pub fn is_kept(&self) -> bool {
        self.is_kept
    }

    /// Whether a producer's batch is new, a duplicate, or refused. Only a leader asks; followers copy what the leader
    /// has appended.
    ///
    /// # Errors
    /// [`ProducerError`], which has a wire code for each case.
    pub fn check_producer(&self, header: &BatchHeader) -> Result<ProducerCheck, ProducerError> {
        if self.truncation.is_some() && header.has_producer_id() {
            return Err(ProducerError::Truncating);
        }
        match self.producers.check(header) {
            // The producer cannot send the lost batches again. A transaction must not go on without them.
            Err(ProducerError::OutOfOrderSequence { .. })
                if !header.is_transactional() && self.follows_lost_batches(header) =>
            {
                Ok(ProducerCheck::New)
            }
            checked => checked,
        }
    }

    /// Whether a batch is ahead of its producer's sequence because the log has lost the batches in between.
    pub fn follows_lost_batches(&self, header: &BatchHeader) -> bool {
        let loss_offset = self.epochs.loss_offset();
        loss_offset.is_some_and(|loss_offset| self.producers.follows_lost_batches(header, loss_offset))
    }

    /// Notes a refused batch that the producer will retry. Until the retry arrives, later batches of that
    /// producer must not overtake it.
    pub fn refused(&mut self, header: &BatchHeader) {
        self.producers.refused(header);
        if let Some(loss_offset) = self.epochs.loss_offset() {
            self.producers.refused_after_loss(header, loss_offset);
        }
    }

    /// Whether a transaction marker may be appended. `epoch_bumped`: its epoch is above that of the transaction.
    ///
    /// # Errors
    /// [`ProducerError::InvalidEpoch`], [`ProducerError::CoordinatorFenced`], [`ProducerError::Truncating`].
    pub fn check_marker(
        &self,
        producer_id: i64,
        producer_epoch: i16,
        coordinator_epoch: i32,
        epoch_bumped: bool,
    ) -> Result<(), ProducerError> {
        if self.truncation.is_some() {
            return Err(ProducerError::Truncating);
        }
        self.producers
            .check_marker(producer_id, producer_epoch, coordinator_epoch, epoch_bumped)
    }

    /// The state of one producer, if the log knows it.
    pub fn producer(&self, producer_id: i64) -> Option<ProducerState> {
        self.producers.get(producer_id)
    }

    /// All producers that the log knows, by id.
    pub fn producers(&self) -> impl Iterator<Item = ProducerState> {
        self.producers.iter()
    }

    /// The producers with an open transaction.
    pub fn open_transactions(&self) -> impl Iterator<Item = ProducerState> {
        self.producers()
            .filter(|producer| producer.transaction_start.is_some())
    }

    /// How many producer ids the log knows.
    pub fn producer_count(&self) -> usize {
        self.producers.len()
    }

    /// The last stable offset for this high watermark: no transaction is open below it, and `read_committed`
    /// consumers read up to it.
    #[inline]
    pub fn last_stable_offset(&self, high_watermark: i64) -> i64 {
        self.producers
            .first_unstable_offset()
            .map_or(high_watermark, |first| first.min(high_watermark))
    }

    /// Call when the high watermark has moved: transactions whose marker is below it become stable.
    #[inline]
    pub fn on_high_watermark(&mut self, high_watermark: i64) {
        self.producers.replicated(high_watermark);
    }

    /// During a truncation, offsets beyond the truncation point no longer count.
    fn below_cut(&self, offset: i64) -> i64 {
        let Some(truncation) = &self.truncation else {
            return offset;
        };
        let last = match truncation.last() {
            (_, true) => self.log_start_offset,
            (cut, false) => cut,
        };
        offset.min(last).min(truncation.offset).min(truncation.valid_end)
    }

    /// Whether a truncation is in progress.
    pub fn is_truncating(&self) -> bool {
        self.truncation.is_some()
    }

    fn active(&self) -> (i64, &SegmentState) {
        let (base_offset, state) = self.segments.last_key_value().expect("there is always a segment");
        (*base_offset, state)
    }

    fn active_mut(&mut self) -> &mut SegmentState {
        self.segments
            .last_entry()
            .expect("there is always a segment")
            .into_mut()
    }
}
