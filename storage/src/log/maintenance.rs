//! A log's work besides appending: flush, retention, truncation, closing and deletion.

use std::path::PathBuf;
use std::sync::Arc;

use super::{Log, LogPhase, SegmentState, Truncation};
use crate::checkpoint;
use crate::io_queue::{DeleteJob, FlushJob, IoJob, IoWork, RemoveJob, TruncateJob};
use crate::segment::Segment;
use crate::sidecars::SegmentExtent;

/// At most this many bytes of a log are not durable, even without any request to flush. This bounds the bytes
/// that recovery must check after a crash, and replaces one large sync by many small ones.
const FLUSH_BYTES: u64 = 64 << 20;

/// A log that never had a producer and is at most this large gets no snapshot when it is closed.
const SHORT_BYTES: u64 = 64 << 10;

/// The least time between two rolls for deleted records. A roll costs several syncs, and some clients delete records as
/// soon as they have read them.
const ERASE_PAUSE_MS: u64 = 60_000;

impl Log {
    /// Syncs everything appended so far, once it is written. The recovery point moves when the sync is done.
    pub fn flush(&mut self, jobs: &mut Vec<IoJob>) {
        self.flush.requested_to = self.log_end_offset;
        self.flush_if_due(jobs);
    }

    /// The bytes that were written since the last sync began.
    pub fn unsynced_bytes(&self) -> u64 {
        self.flush.unsynced_bytes
    }

    /// Like [`Log::flush`], for the records below `end`. A sync in flight that covers them is not followed by another.
    pub fn flush_to(&mut self, end: i64, jobs: &mut Vec<IoJob>) {
        self.flush.requested_to = self.flush.requested_to.max(end);
        self.flush_if_due(jobs);
    }

    /// Requests a sync for the records that were just appended, and holds [`Log::acknowledged_end`] back until it is
    /// done.
    pub fn acknowledge_after_sync(&mut self) {
        // Without a write in flight, no completion would start the sync. The append was a duplicate then.
        if self.written_end() < self.log_end_offset {
            self.flush.awaited = self.acknowledged_end()..self.log_end_offset;
            self.flush.requested_to = self.log_end_offset;
        }
    }

    /// Makes the log start offset durable, with one flush. [`Log::durable_start`] moves when that is done.
    pub fn flush_start(&mut self, jobs: &mut Vec<IoJob>) {
        self.flush.requested_start = self.log_start_offset;
        self.flush_if_due(jobs);
    }

    /// The log start offset that the next flush has to store, if any.
    fn unsynced_start(&self) -> Option<i64> {
        let start = self.flush.requested_start.min(self.log_start_offset);
        Some(start.min(self.written_end)).filter(|start| *start > self.durable_start())
    }

    /// Forgets producers that wrote nothing for `producer.id.expiration.ms`, in steps: it checks at most `budget` of
    /// them, and subtracts their number from it. Returns whether it is done; if not, the next call continues. Call it
    /// before [`Log::retain`].
    pub fn expire_producers(&mut self, now_ms: i64, budget: &mut usize) -> bool {
        if self.phase != LogPhase::Open || self.truncation.is_some() {
            return true;
        }
        self.producers
            .expire(now_ms, self.config.producer_expiration_ms, budget)
    }

    /// The longest time for which a producer without an open transaction has written nothing; `None` if there is no such
    /// producer.
    pub fn longest_producer_idle_ms(&self, now_ms: i64) -> Option<u64> {
        Some(self.producers.longest_idle(now_ms)?.idle_ms)
    }

    /// Forgets the producer that [`Log::longest_producer_idle_ms`] refers to, and returns that time. The log then accepts
    /// any sequence from that producer, also that of a retry.
    pub fn forget_longest_idle_producer(&mut self, now_ms: i64) -> Option<u64> {
        let producer = self.producers.longest_idle(now_ms)?;
        self.producers.remove(producer.id);
        Some(producer.idle_ms)
    }

    /// Does the periodic work: removes segments by retention, and keeps `flush.ms`. Call it regularly
    /// (Kafka: every `log.retention.check.interval.ms`). Returns how many segments are removed.
    pub fn retain(&mut self, now_ms: i64, high_watermark: i64, jobs: &mut Vec<IoJob>) -> usize {
        self.now_ms = now_ms;
        if self.phase != LogPhase::Open || self.truncation.is_some() {
            return 0;
        }
        let flush_ms = self.config.flush_ms.unwrap_or(i64::MAX);
        if self.epochs_changed || self.now_ms.saturating_sub(self.last_flush_ms) >= flush_ms {
            self.emit_flush(jobs);
        }
        self.delete_expired(high_watermark.min(self.written_end), jobs)
    }

    /// Moves the log start up to `offset` (DeleteRecords): records below it can no longer be read, and segments that
    /// are wholly below are removed. The caller makes sure that `offset` is not above the high watermark. Returns the
    /// log start.
    ///
    /// The log start is durable after [`Log::flush_start`], or once the log directory's checkpoint has it.
    pub fn delete_records_before(&mut self, offset: i64, jobs: &mut Vec<IoJob>) -> i64 {
        if self.phase == LogPhase::Open && self.truncation.is_none() {
            self.log_start_offset = self.log_start_offset.max(offset.min(self.written_end));
            self.forget_missing_before(offset.min(self.written_end), jobs);
            self.epochs_changed |= self.epochs.truncate_from_start(self.log_start_offset);
            self.delete_first_segments(self.segments_below(self.log_start_offset), jobs);
        }
        self.log_start_offset
    }

    /// Rolls the active segment if it has deleted records, so that their bytes leave the disk once all of its records are
    /// deleted or expired. Does nothing soon after such a roll, so call it regularly too.
    pub fn erase_deleted(&mut self, now_ms: i64, jobs: &mut Vec<IoJob>) {
        let has_paused = self
            .erased_ms
            .is_none_or(|at_ms| now_ms.abs_diff(at_ms) >= ERASE_PAUSE_MS);
        if has_paused && self.log_start_offset > self.active().0 {
            self.erased_ms = Some(now_ms);
            self.close_segment(now_ms, jobs);
        }
    }

    /// Deletes a segment that [`Log::erase_deleted`] has rolled. It waits for the segment's sync: after a power cut,
    /// recovery would take a short segment before the next one for a loss.
    pub(super) fn delete_erased(&mut self, jobs: &mut Vec<IoJob>) {
        if self.erased_ms.is_none() || self.phase != LogPhase::Open || self.truncation.is_some() {
            return;
        }
        let count = self.segments_below(self.log_start_offset.min(self.flush.unsynced_base));
        if count > 0 {
            self.delete_first_segments(count, jobs);
        }
    }

    /// Lets the next records begin a new segment, so that all present ones can be deleted. Does nothing during a truncation.
    pub fn roll_segment(&mut self, jobs: &mut Vec<IoJob>) {
        if self.phase == LogPhase::Open && self.truncation.is_none() && self.active().1.layout.size > 0 {
            self.roll(self.log_end_offset, None, jobs);
        }
    }

    /// Removes everything at or beyond `offset`, and the whole batch that holds it. Readers and the next
    /// append see the truncation at once. On disk it completes before any later append.
    ///
    /// Until then [`Log::check_producer`] knows no producers, and appended batches wait in memory.
    pub fn truncate_to(&mut self, offset: i64, jobs: &mut Vec<IoJob>) {
        if offset < self.log_end_offset {
            self.cut(offset.max(self.log_start_offset), false, jobs);
        }
    }

    /// Removes everything and starts anew at `offset`: for a follower whose leader has nothing older, or a
    /// Raft log that is replaced by a snapshot. A crash in between leaves the old log, a prefix of it, or an
    /// empty one.
    pub fn truncate_fully_and_start_at(&mut self, offset: i64, jobs: &mut Vec<IoJob>) {
        self.cut(offset, true, jobs);
    }

    fn cut(&mut self, offset: i64, reset: bool, jobs: &mut Vec<IoJob>) {
        if self.phase != LogPhase::Open {
            return;
        }
        self.synced_start = self.durable_start().min(offset);
        if reset {
            self.tail.clear();
            self.epochs_changed |= self.epochs.truncate_from_end(i64::MIN);
            self.log_start_offset = offset;
            self.flush.awaited = 0..0;
            self.log_end_offset = offset;
        } else {
            self.end_at(offset);
        }
        match &mut self.truncation {
            Some(truncation) if !reset && offset >= truncation.last().0 => {
                truncation
                    .held
                    .retain(|batch| batch.header().last_offset() < offset);
                let held_end = truncation
                    .held
                    .last()
                    .map(|batch| batch.header().last_offset() + 1);
                let end = held_end.unwrap_or(truncation.last().0);
                self.end_at(end);
            }
            Some(truncation) => {
                truncation.held.clear();
                truncation.valid_end = truncation.valid_end.min(offset);
                if truncation.running {
                    let reset = reset || truncation.again.is_some_and(|(_, reset)| reset);
                    truncation.again = Some((offset, reset));
                } else {
                    truncation.offset = offset;
                    truncation.reset |= reset;
                }
            }
            None => {
                let truncation = Truncation {
                    offset,
                    reset,
                    valid_end: offset,
                    held: Vec::new(),
                    running: false,
                    again: None,
                };
                self.truncation = Some(truncation);
            }
        }
        if reset {
            self.forget_missing_before(i64::MAX, jobs);
        }
        self.start_truncation(jobs);
    }

    /// Submits the truncation to the I/O queue, once no other job of this log is in flight and no half-done swap waits
    /// for disk space.
    pub(super) fn start_truncation(&mut self, jobs: &mut Vec<IoJob>) {
        let idle = self.outbox.is_idle() && !self.swapping;
        let Some(truncation) = self
            .truncation
            .as_mut()
            .filter(|truncation| idle && !truncation.running)
        else {
            return;
        };
        truncation.running = true;
        let (offset, reset) = (truncation.offset, truncation.reset);
        self.generation += 1;
        self.pending.clear();
        self.compacted_to = self.compacted_to.min(offset);
        let first_removed = if reset { i64::MIN } else { offset + 1 };
        let mut doomed = self.segments.split_off(&first_removed);
        // Any flush that waits for disk space covers records that the truncation removes. A reset also takes
        // over the segments of deletions that wait for disk space.
        let mut already_to_remove = Vec::new();
        self.deferred.retain_mut(|work| match work {
            IoWork::Flush(_) => {
                self.flush.in_flight = false;
                false
            }
            IoWork::Delete(job) if reset => {
                already_to_remove.append(&mut job.segments);
                self.deletes -= 1;
                false
            }
            // It would remove the bound that this truncation writes.
            IoWork::RemoveRecoveryBound(_) => false,
            _ => true,
        });
        if self.segments.is_empty() && !reset {
            // The truncation point is before the first segment, which must then be empty.
            let (base_offset, first) = doomed.pop_first().expect("there is always a segment");
            self.segments.insert(base_offset, first);
        }
        self.snapshots
            .retain(|(held_up_to, _)| !reset && *held_up_to <= offset);
        let kept = self.segments.values().map(|state| SegmentExtent {
            segment: Arc::clone(&state.segment),
            size: state.written,
            modified_ms: state.modified_ms,
            version: state.segment.version(),
        });
        let kept: Vec<SegmentExtent> = kept.collect();
        let last = kept.last().filter(|_| self.directory.is_replicated());
        let unchecked_index = last.and_then(|last| self.aborted_indexes(last.segment.base_offset).next());
        let fresh = reset.then(|| Segment::new(&self.directory, offset, false));
        if let Some(fresh) = &fresh {
            // A placeholder until the I/O queue has created the segment.
            self.segments
                .insert(offset, SegmentState::empty(Arc::clone(fresh), self.now_ms));
        }
        self.count_size();
        self.epochs_changed = false;
        // An earlier truncation may have set a lower bound, and the checkpoint may not have been written
        // since.
        let bound = self.bound.map_or(offset, |bound| bound.min(offset));
        self.bound = Some(bound);
        let job = TruncateJob {
            directory: Arc::clone(&self.directory),
            offset,
            kept,
            unchecked_index,
            fresh,
            snapshot: (self.first_snapshot.take_if(|first| reset && first.0 == offset)).map(|first| first.1),
            doomed: already_to_remove
                .into_iter()
                .chain(doomed.into_values().map(|state| state.segment))
                .collect(),
            epochs: checkpoint::epochs_text(self.epochs.entries()),
            bound,
            aside: self
                .loss_state
                .as_mut()
                .and_then(|loss_state| loss_state.aside.take()),
            now_ms: self.now_ms,
        };
        self.emit(IoWork::Truncate(Box::new(job)), jobs);
    }

    /// Call when the log directory's checkpoint durably holds `recovery_point` for this log.
    pub fn on_checkpointed(&mut self, recovery_point: i64, jobs: &mut Vec<IoJob>) {
        let right = self.bound.is_some() && self.truncation.is_none() && recovery_point <= self.synced_end;
        if right && self.phase == LogPhase::Open {
            self.emit(IoWork::RemoveRecoveryBound(Arc::clone(&self.directory)), jobs);
        }
    }

    /// Retries the jobs that failed because of a shortage, after [`LogProgress::short`](crate::LogProgress::short)
    /// has reported it.
    pub fn retry(&mut self, jobs: &mut Vec<IoJob>) {
        for mut work in std::mem::take(&mut self.deferred) {
            // Later jobs may have stored newer epochs meanwhile.
            if let IoWork::Delete(DeleteJob { epochs, .. })
            | IoWork::Flush(FlushJob {
                epochs: Some(epochs), ..
            }) = &mut work
            {
                *epochs = checkpoint::epochs_text(self.epochs.entries());
            }
            if let IoWork::StoreLoss(job) = &mut work {
                job.missing_start = self.missing_start();
            }
            if let IoWork::Flush(job) = &mut work {
                // A compaction may have come between.
                self.flush.is_list_due |= job.list.take().is_some();
                // Retention may have deleted some of its segments meanwhile.
                let first = self.segments.keys().next().copied().unwrap_or(i64::MIN);
                job.segments.retain(|(segment, _)| segment.base_offset >= first);
                job.snapshots.retain(|(offset, _)| *offset >= first);
            }
            self.emit(work, jobs);
        }
    }

    /// Syncs everything, with a snapshot of the producers, so that the next start can skip the checks. The
    /// log takes no more appends; it is closed once [`Log::is_closed`] is true.
    pub fn close(&mut self, jobs: &mut Vec<IoJob>) {
        self.unthrottle_compaction();
        if self.phase == LogPhase::Open && self.was_settled && !self.outbox.was_used && !self.epochs_changed {
            self.phase = LogPhase::Closed;
        }
        if self.phase == LogPhase::Open {
            self.phase = LogPhase::Closing;
            self.retry(jobs);
            self.close_if_idle(jobs);
        }
    }

    /// Like [`Log::close`], without syncing: for a caller that closes very many logs, and then makes all of them
    /// durable with one [`Fs::sync_all`](crate::sys::Fs::sync_all) before it uses their recovery points.
    pub fn close_unsynced(&mut self, jobs: &mut Vec<IoJob>) {
        self.sync_follows = true;
        self.close(jobs);
    }

    /// Whether [`Log::close`] is done, or can never finish because the disk failed.
    pub fn is_closed(&self) -> bool {
        matches!(
            self.phase,
            LogPhase::Closed | LogPhase::Offline(_) | LogPhase::Deleted
        )
    }

    /// Removes the log from the disk, under another name first: see
    /// [`LogDir::delete_path`](crate::log_dir::LogDir::delete_path). Appends and reads fail from now on, but a read
    /// in progress continues. Open no log of the same name before [`Log::is_deleted`].
    pub fn delete(&mut self, target: PathBuf, jobs: &mut Vec<IoJob>) {
        if matches!(self.phase, LogPhase::Deleting | LogPhase::Deleted) {
            return;
        }
        self.phase = LogPhase::Deleting;
        self.directory.mark_being_removed();
        self.deferred.clear();
        self.tail.clear();
        self.truncation = None;
        let directory = Arc::clone(&self.directory);
        self.emit(IoWork::Remove(RemoveJob { directory, target }), jobs);
    }

    /// Whether [`Log::delete`] is done.
    pub fn is_deleted(&self) -> bool {
        self.phase == LogPhase::Deleted
    }

    pub(super) fn emit(&mut self, work: IoWork, jobs: &mut Vec<IoJob>) {
        let job = IoJob {
            key: self.key,
            generation: self.generation,
            work,
        };
        self.outbox.emit(job, jobs);
    }

    /// Runs one flush at a time; records written meanwhile wait for the next.
    pub(super) fn flush_if_due(&mut self, jobs: &mut Vec<IoJob>) {
        if self.phase != LogPhase::Open {
            return;
        }
        let unsynced = self.written_end - self.synced_end;
        let sealed = self
            .segments
            .range(self.flush.unsynced_base..)
            .next()
            .is_some_and(|(base, state)| *base < self.active().0 && state.is_written());
        let messages = self.config.flush_messages.unwrap_or(i64::MAX);
        let much = self.flush.unsynced_bytes >= FLUSH_BYTES;
        let wanted = self.flush.requested_to > self.synced_end || self.config.fsync_acknowledged;
        if sealed
            || (self.flush.is_list_due && !self.swapping)
            || self.unsynced_start().is_some()
            || (unsynced > 0 && (much || wanted || unsynced >= messages))
        {
            self.emit_flush(jobs);
        }
    }

    fn emit_flush(&mut self, jobs: &mut Vec<IoJob>) {
        if self.flush.in_flight || self.truncation.is_some() {
            return;
        }
        let closing = self.phase == LogPhase::ClosingFlush;
        let active = self.active().0;
        let mut segments = Vec::new();
        let mut next_unsynced_base = self.flush.unsynced_base;
        let mut complete = true;
        for (base_offset, state) in self.segments.range(self.flush.unsynced_base..) {
            if state.written > 0 {
                let sealed = (*base_offset < active || closing) && state.is_written();
                segments.push((Arc::clone(&state.segment), sealed));
            }
            // Everything up to here is complete, so the next flush begins after it.
            complete &= *base_offset < active && state.is_written();
            if complete {
                let next = self.segments.range(base_offset + 1..).next();
                next_unsynced_base = next.map_or(active, |(next, _)| *next);
            }
        }
        let is_list_due = std::mem::take(&mut self.flush.is_list_due)
            || (self.config.compact && next_unsynced_base > self.flush.unsynced_base);
        let list = (is_list_due && !self.swapping && !self.sync_follows).then(|| {
            let durable = self.segments.range(..next_unsynced_base.min(active));
            Vec::from_iter(durable.map(|(base_offset, state)| (*base_offset, state.written)))
        });
        let written_end = self.written_end;
        // A snapshot implies that everything below it is durable, indexes included.
        let durable = if closing { written_end } else { next_unsynced_base };
        let snapshots = self.snapshots.iter().filter(|(offset, _)| *offset <= durable);
        let snapshots = snapshots.cloned().collect();
        let epochs = self
            .epochs_changed
            .then(|| checkpoint::epochs_text(self.epochs.entries()));
        self.epochs_changed = false;
        self.flush.in_flight = true;
        // A log that is being closed leaves its start to the checkpoint.
        self.flush.next_start = self.unsynced_start().filter(|_| !closing && !self.sync_follows);
        self.flush.unsynced_bytes = 0;
        self.flush.next_unsynced_base = next_unsynced_base;
        self.last_flush_ms = self.now_ms;
        let directory = Arc::clone(&self.directory);
        let job = FlushJob {
            directory,
            segments,
            end_offset: written_end,
            epochs,
            start: self.flush.next_start,
            list,
            snapshots,
            sync_follows: self.sync_follows,
        };
        self.emit(IoWork::Flush(job), jobs);
    }

    pub(super) fn close_if_idle(&mut self, jobs: &mut Vec<IoJob>) {
        let idle = |log: &Log| log.outbox.is_idle() && log.truncation.is_none();
        if self.phase == LogPhase::Closing && idle(self) {
            self.phase = LogPhase::ClosingSeal;
            self.seal_time_index(jobs);
        }
        if self.phase == LogPhase::ClosingSeal && idle(self) {
            self.phase = LogPhase::ClosingFlush;
            // The next start reads the batches of a short log as fast as an empty snapshot. But if the log had
            // producers, write one even if it is empty: an older snapshot would bring back a forgotten producer with
            // an outdated sequence.
            if self.had_producers || self.size_bytes() > SHORT_BYTES {
                self.snapshots.push((self.written_end, self.producers.snapshot()));
            }
            self.emit_flush(jobs);
        }
    }

    /// How many segments lie wholly below an offset.
    fn segments_below(&self, offset: i64) -> usize {
        let next_bases = self.segments.keys().skip(1);
        next_bases.take_while(|next| **next <= offset).count()
    }

    fn delete_expired(&mut self, high_watermark: i64, jobs: &mut Vec<IoJob>) -> usize {
        let mut expired = self.segments_below(self.log_start_offset);
        let mut excess = match self.config.retention_bytes {
            Some(limit) if self.config.delete => self.size_bytes().saturating_sub(limit),
            _ => 0,
        };
        let ends = self.segments.keys().skip(1).copied().chain([self.log_end_offset]);
        for (number, (state, end)) in self.segments.values().zip(ends).enumerate() {
            let size = state.layout.size;
            let old = self.config.delete
                && self.config.retention_ms.is_some_and(|retention_ms| {
                    self.now_ms.saturating_sub(state.largest_timestamp_ms()) > retention_ms
                });
            let below_start = number < expired;
            let last = number + 1 == self.segments.len();
            if (size == 0 && last)
                || end > high_watermark
                || !(below_start || old || (excess > 0 && excess >= size))
            {
                break;
            }
            excess = excess.saturating_sub(size);
            expired = expired.max(number + 1);
        }
        if expired == self.segments.len() {
            self.roll(self.log_end_offset, None, jobs);
        }
        self.delete_first_segments(expired, jobs)
    }

    /// Deletes up to `count` of the oldest segments, but none that has appends in flight, and none during a
    /// compaction: it may be moving records of the next segment into the files of this one.
    fn delete_first_segments(&mut self, count: usize, jobs: &mut Vec<IoJob>) -> usize {
        let complete = self
            .segments
            .values()
            .take_while(|state| state.is_written())
            .count();
        let count = count.min(complete).min(self.segments.len() - 1);
        if count == 0 || self.compacting || self.is_kept {
            return 0;
        }
        self.synced_start = self.durable_start();
        let mut segments = Vec::with_capacity(count);
        for _ in 0..count {
            let (_, state) = self.segments.pop_first().expect("one more than that are there");
            self.size_bytes -= state.layout.size;
            segments.push(state.segment);
        }
        let (first, state) = self
            .segments
            .first_key_value()
            .expect("one more than that were there");
        let (first, left) = (*first, Arc::clone(&state.segment));
        self.log_start_offset = self.log_start_offset.max(first);
        self.flush.unsynced_base = self.flush.unsynced_base.max(first);
        self.epochs_changed |= self.epochs.truncate_from_start(self.log_start_offset);
        let pending = self.snapshots.iter().find(|(offset, _)| *offset == first);
        let job = DeleteJob {
            directory: Arc::clone(&self.directory),
            segments,
            left,
            snapshot: pending.map(|(_, snapshot)| snapshot.clone()),
            epochs: checkpoint::epochs_text(self.epochs.entries()),
        };
        self.epochs_changed = true;
        self.deletes += 1;
        self.emit(IoWork::Delete(job), jobs);
        self.forget_missing_before(first, jobs);
        count
    }
}
