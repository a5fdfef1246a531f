//! Appending batches: offsets, index entries, segments, and the jobs that write them to disk.

use std::sync::Arc;

use klamm_protocol::record::Batch;
use klamm_protocol::record::control::ControlRecord;
use smallvec::SmallVec;
use thiserror::Error;

use super::{Log, LogConfig, LogPhase, PendingAppend, SegmentState};
use crate::index::IndexPart;
use crate::io_queue::{AppendJob, IoJob, IoWork};
use crate::segment::{SEGMENT_BYTES_MAX, Segment};
use crate::transactions;

/// While this many sealed segments wait for their sync, a segment is rolled only when it is full. Each of
/// them costs four syncs and keeps a snapshot of the producers in memory. With `segment.ms=1`, a producer
/// could otherwise queue minutes of syncs, and a shutdown would have to wait for them.
pub(super) const UNSYNCED_SEGMENTS_MAX: usize = 32;

/// The offsets that batches were given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendedOffsets {
    /// The offset of the first record.
    pub first_offset: i64,
    /// The offset of the last record; one less than the first when there was no batch.
    pub last_offset: i64,
}

/// Why nothing was appended.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AppendError {
    /// The disk has failed; see [`Log::is_offline`].
    #[error("the log is offline: {0}")]
    Offline(String),
    /// [`Log::close`] or [`Log::delete`] was called.
    #[error("the log is closed")]
    Closed,
    /// `RECORD_LIST_TOO_LARGE`: the batch is larger than `segment.bytes`.
    #[error("a batch of {size} bytes is larger than a segment of {limit}")]
    TooLarge {
        /// Bytes of the batch.
        size: u64,
        /// `segment.bytes`.
        limit: u64,
    },
    /// The batch does not begin at the log's end: the follower has to fetch from its own end.
    #[error("offset {got} does not follow the log's end {end}")]
    DoesNotFollow {
        /// The log end offset.
        end: i64,
        /// The batch's base offset.
        got: i64,
    },
    /// A batch whose leader epoch is older than the log's latest.
    #[error("leader epoch {got} is older than {latest}")]
    StaleEpoch {
        /// The log's latest epoch.
        latest: i32,
        /// The batch's.
        got: i32,
    },
    /// Offsets have run out: 2^63 records.
    #[error("no offset is left")]
    OutOfOffsets,
}

/// A job under construction: batches for one segment.
pub(super) struct AppendJobBuilder {
    job: AppendJob,
    base_offset: i64,
}

impl Log {
    /// Appends batches as the leader: gives them offsets and the leader epoch. Nothing is copied. Call
    /// [`Log::check_producer`] first, which finds retries and gaps.
    ///
    /// The batches may be acknowledged once [`Log::acknowledged_end`] has passed them. Until then an append
    /// can still fail, which [`LogProgress::lost_from`](crate::LogProgress::lost_from) reports.
    ///
    /// # Errors
    /// [`AppendError`]; none of the batches is appended then.
    pub fn append(
        &mut self,
        mut batches: Vec<Batch>,
        leader_epoch: i32,
        now_ms: i64,
        jobs: &mut Vec<IoJob>,
    ) -> Result<AppendedOffsets, AppendError> {
        self.append_slice(&mut batches, leader_epoch, now_ms, jobs)
    }

    /// [`Log::append`] for a caller without a `Vec`.
    ///
    /// # Errors
    /// As there.
    pub fn append_slice(
        &mut self,
        batches: &mut [Batch],
        leader_epoch: i32,
        now_ms: i64,
        jobs: &mut Vec<IoJob>,
    ) -> Result<AppendedOffsets, AppendError> {
        if let Some(latest) = self.epochs.latest().filter(|latest| *latest > leader_epoch) {
            return Err(AppendError::StaleEpoch {
                latest,
                got: leader_epoch,
            });
        }
        let mut next_offset = self.log_end_offset;
        for batch in batches.iter_mut() {
            batch.assign(next_offset, leader_epoch);
            next_offset = batch
                .header()
                .last_offset()
                .checked_add(1)
                .ok_or(AppendError::OutOfOffsets)?;
        }
        self.producers.now_ms = Some(now_ms);
        let appended = self.append_assigned(batches, self.config.segment_bytes, now_ms, jobs)?;
        batches.iter().for_each(|batch| self.tail.push(batch));
        Ok(appended)
    }

    /// Appends batches that already have offsets and leader epochs, for a follower or a Raft log.
    /// `has_gaps`: offsets may be missing between them, since the leader has compacted its log.
    ///
    /// # Errors
    /// [`AppendError`]; none of the batches is appended then. [`AppendError::DoesNotFollow`] unless each batch begins
    /// where the one before ended (or later, with `has_gaps`).
    pub fn append_replicated(
        &mut self,
        batches: Vec<Batch>,
        has_gaps: bool,
        now_ms: i64,
        jobs: &mut Vec<IoJob>,
    ) -> Result<AppendedOffsets, AppendError> {
        let appended = self.append_following(&batches, has_gaps, now_ms, jobs)?;
        batches.iter().for_each(|batch| self.tail.push(batch));
        Ok(appended)
    }

    /// [`Log::append_replicated`] for a follower that expects no reader. The batches stay out of the tail, where they
    /// would cost a copy and evict those that readers wait for.
    ///
    /// # Errors
    /// As there.
    #[inline]
    pub fn append_uncached(
        &mut self,
        batches: &[Batch],
        has_gaps: bool,
        now_ms: i64,
        jobs: &mut Vec<IoJob>,
    ) -> Result<AppendedOffsets, AppendError> {
        self.tail.clear();
        self.append_following(batches, has_gaps, now_ms, jobs)
    }

    fn append_following(
        &mut self,
        batches: &[Batch],
        has_gaps: bool,
        now_ms: i64,
        jobs: &mut Vec<IoJob>,
    ) -> Result<AppendedOffsets, AppendError> {
        let mut end = self.log_end_offset;
        let mut latest = self.epochs.latest().unwrap_or(-1);
        for batch in batches {
            let header = batch.header();
            let (got, epoch) = (header.base_offset, header.leader_epoch);
            if got < end || (got > end && !has_gaps) {
                return Err(AppendError::DoesNotFollow { end, got });
            }
            if epoch < latest {
                return Err(AppendError::StaleEpoch { latest, got: epoch });
            }
            latest = epoch;
            end = header
                .last_offset()
                .checked_add(1)
                .ok_or(AppendError::OutOfOffsets)?;
        }
        // Copied batches may be a day old. Their producers must not displace those that write now.
        self.producers.now_ms = None;
        // A batch may be larger than a segment: compaction has made it grow, or `segment.bytes` was lowered since. Without it,
        // the follower would never catch up.
        self.append_assigned(batches, SEGMENT_BYTES_MAX, now_ms, jobs)
    }

    fn append_assigned(
        &mut self,
        batches: &[Batch],
        batch_bytes_max: u64,
        now_ms: i64,
        jobs: &mut Vec<IoJob>,
    ) -> Result<AppendedOffsets, AppendError> {
        match &self.phase {
            LogPhase::Open => {}
            LogPhase::Offline(reason) => return Err(AppendError::Offline(reason.clone())),
            _ => return Err(AppendError::Closed),
        }
        let limit = batch_bytes_max.min(SEGMENT_BYTES_MAX);
        if let Some(batch) = batches.iter().find(|batch| batch.size() as u64 > limit) {
            return Err(AppendError::TooLarge {
                size: batch.size() as u64,
                limit,
            });
        }
        let first_offset = batches
            .first()
            .map_or(self.log_end_offset, |batch| batch.header().base_offset);
        self.now_ms = now_ms;
        let mut builder = None;
        for batch in batches {
            let header = batch.header();
            let begins = self.epochs.assign(header.leader_epoch, header.base_offset);
            self.epochs_changed |= begins | std::mem::take(&mut self.epoch_is_empty);
            self.log_end_offset = header.last_offset() + 1;
            match &mut self.truncation {
                Some(truncation) => truncation.held.push(batch.clone()),
                None => self.assign_to_segment(batch, &mut builder, jobs),
            }
        }
        self.send(builder, jobs);
        Ok(AppendedOffsets {
            first_offset,
            last_offset: self.log_end_offset - 1,
        })
    }

    /// Appends the batches that waited for a truncation to finish.
    pub(super) fn append_held(&mut self, batches: &[Batch], jobs: &mut Vec<IoJob>) {
        let mut builder = None;
        for batch in batches {
            self.assign_to_segment(batch, &mut builder, jobs);
        }
        self.send(builder, jobs);
    }

    /// Puts a batch at the end of the active segment, or of the next one.
    fn assign_to_segment(
        &mut self,
        batch: &Batch,
        builder: &mut Option<AppendJobBuilder>,
        jobs: &mut Vec<IoJob>,
    ) {
        let header = batch.header();
        let end = self
            .pending
            .back()
            .map_or(self.written_end, |last| last.end_offset);
        let has_gap = header.base_offset > end;
        if self.is_roll_due(batch) {
            // A gap belongs to the new segment. If its first write fails, the log then ends after a batch, and not at an
            // offset that no follower can reach.
            let fits = header.last_offset() - end <= i64::from(i32::MAX);
            self.roll(if fits { end } else { header.base_offset }, builder.take(), jobs);
        }
        self.had_producers |= header.has_producer_id();
        let producer = self.producers.undo_for(header);
        let control = header
            .is_control()
            .then(|| ControlRecord::of(batch).ok())
            .flatten();
        let ended = self.producers.appended(header, control);
        let (interval, now_ms) = (self.config.index_interval_bytes, self.now_ms);
        let state = self.active_mut();
        let base_offset = state.segment.base_offset;
        let builder = builder.get_or_insert_with(|| AppendJobBuilder::at_end_of(state));
        let (before, job) = (state.layout, &mut builder.job);
        let layout = &mut state.layout;
        let (index, time_index) = (&mut job.index.bytes, &mut job.time_index.bytes);
        layout
            .indexer
            .batch(header, layout.size, interval, index, time_index);
        if let Some(ended) = ended.filter(|ended| ended.aborted) {
            let entry_start = job.txn_index.bytes.len();
            transactions::put_aborted(&mut job.txn_index.bytes, &ended);
            layout.txn_index.add(&job.txn_index.bytes[entry_start..]);
            job.txn_index_crc = layout.txn_index.crc;
        }
        job.parts
            .extend(batch.parts().into_iter().filter(|part| !part.is_empty()));
        job.size += batch.size() as u64;
        job.end_offset = header.last_offset() + 1;
        job.has_gap |= has_gap;
        layout.size += batch.size() as u64;
        layout.index_len = job.index.end();
        layout.time_index_len = job.time_index.end();
        layout.first_timestamp_ms.get_or_insert(header.max_timestamp_ms);
        state.modified_ms = now_ms;
        self.size_bytes += batch.size() as u64;
        self.pending.push_back(PendingAppend {
            end_offset: job.end_offset,
            base_offset,
            before,
            producer,
        });
    }

    /// Kafka: `LogSegment.shouldRoll`.
    fn is_roll_due(&self, batch: &Batch) -> bool {
        let (base_offset, state) = self.active();
        let (layout, header) = (&state.layout, batch.header());
        if layout.size == 0 {
            // An empty segment does not roll, unless the offsets have jumped too far for its base offset.
            return header.last_offset() - base_offset > i64::from(i32::MAX);
        }
        let span_ms = match layout.first_timestamp_ms {
            Some(first) if first >= 0 && header.max_timestamp_ms >= 0 => {
                header.max_timestamp_ms.saturating_sub(first)
            }
            _ => self.now_ms.saturating_sub(state.created_ms),
        };
        let index_limit = self.config.segment_index_bytes;
        let is_full = layout.size + batch.size() as u64 > self.config.segment_bytes.min(SEGMENT_BYTES_MAX)
            || header.last_offset() - base_offset > i64::from(i32::MAX);
        let is_wanted = span_ms > self.segment_ms()
            || layout.index_len + crate::index::OFFSET_ENTRY > index_limit
            // Keep space for one more entry: the largest timestamp, when the segment is sealed.
            || layout.time_index_len + 2 * crate::index::TIME_ENTRY > index_limit;
        is_full || (is_wanted && self.disk_keeps_up() && self.is_worth_a_snapshot(state))
    }

    /// Each roll writes a snapshot of all producers, and a client's timestamps can ask for a roll with every batch. So a
    /// segment that is far smaller than its snapshot has to be a minute old.
    fn is_worth_a_snapshot(&self, active: &SegmentState) -> bool {
        const PRODUCER_BYTES: u64 = 46;
        const TIMES_SEGMENT: u64 = 50;
        const SMALL_BYTES: u64 = 4 << 10;
        const AGE_MS: i64 = 60_000;
        let snapshot_bytes = PRODUCER_BYTES * self.producers.len() as u64;
        snapshot_bytes <= SMALL_BYTES + TIMES_SEGMENT * active.layout.size
            || self.now_ms.saturating_sub(active.created_ms) >= AGE_MS
    }

    fn disk_keeps_up(&self) -> bool {
        let mut unsynced = self.segments.range(self.flush.unsynced_base..);
        unsynced.nth(UNSYNCED_SEGMENTS_MAX).is_none()
    }

    /// Only sealed segments are compacted, so a segment must not stay active beyond `max.compaction.lag.ms` (Kafka:
    /// `LogConfig.maxSegmentMs`).
    fn segment_ms(&self) -> i64 {
        let LogConfig {
            compact,
            segment_ms,
            max_compaction_lag_ms,
            ..
        } = self.config;
        if compact && max_compaction_lag_ms > 0 {
            segment_ms.min(max_compaction_lag_ms)
        } else {
            segment_ms
        }
    }

    /// Seals the active segment with the last job for it, and begins another.
    #[cold]
    pub(super) fn roll(
        &mut self,
        base_offset: i64,
        builder: Option<AppendJobBuilder>,
        jobs: &mut Vec<IoJob>,
    ) {
        let (now_ms, is_compacted) = (self.now_ms, self.config.compact);
        let state = self.active_mut();
        let mut builder = builder.unwrap_or_else(|| AppendJobBuilder::at_end_of(state));
        builder.job.end_offset = base_offset;
        builder.job.seals = true;
        builder.job.rolls_compacted = Some(is_compacted);
        state.layout.indexer.seal(&mut builder.job.time_index.bytes);
        state.layout.time_index_len = builder.job.time_index.end();
        self.send(Some(builder), jobs);
        self.had_producers = true;
        self.snapshots.push((base_offset, self.producers.snapshot()));
        let segment = Segment::new(&self.directory, base_offset, false);
        self.segments
            .insert(base_offset, SegmentState::empty(segment, now_ms));
    }

    /// Writes the largest timestamp so far into the active segment's time index, before the log closes.
    pub(super) fn seal_time_index(&mut self, jobs: &mut Vec<IoJob>) {
        let end_offset = self.log_end_offset;
        let state = self.active_mut();
        if state.layout.size == 0 {
            return;
        }
        let mut builder = AppendJobBuilder::at_end_of(state);
        state.layout.indexer.seal(&mut builder.job.time_index.bytes);
        state.layout.time_index_len = builder.job.time_index.end();
        builder.job.end_offset = end_offset;
        builder.job.seals = true;
        self.send(Some(builder), jobs);
    }

    fn send(&mut self, builder: Option<AppendJobBuilder>, jobs: &mut Vec<IoJob>) {
        let Some(AppendJobBuilder { job, base_offset }) = builder else {
            return;
        };
        let state = self
            .segments
            .get_mut(&base_offset)
            .expect("a draft is for a segment that is there");
        state.appends_in_flight += 1;
        let job = IoJob {
            key: self.key,
            generation: self.generation,
            work: IoWork::Append(job),
        };
        self.outbox.emit(job, jobs);
    }
}

impl AppendJobBuilder {
    fn at_end_of(state: &SegmentState) -> AppendJobBuilder {
        let layout = &state.layout;
        let part = |position| IndexPart {
            position,
            bytes: Vec::new(),
        };
        let job = AppendJob {
            segment: Arc::clone(&state.segment),
            position: layout.size,
            size: 0,
            parts: SmallVec::new(),
            end_offset: 0,
            index: part(layout.index_len),
            time_index: part(layout.time_index_len),
            txn_index: part(layout.txn_index.len),
            txn_index_crc: layout.txn_index.crc,
            seals: false,
            has_gap: false,
            rolls_compacted: None,
        };
        AppendJobBuilder {
            job,
            base_offset: state.segment.base_offset,
        }
    }
}
