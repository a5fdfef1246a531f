//! Handles the I/O queue's results: written, synced, truncated, or failed.

use std::path::PathBuf;

use super::{Log, LogPhase, SegmentState, Truncation};
use crate::check::LogDamage;
use crate::io_queue::{FailedJobKind, IoCompletion, IoJob, IoJobError, IoOutcome, IoWork, TruncationResult};
use crate::sys::Shortage;

/// The changes that one result of the I/O queue caused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogProgress {
    /// [`Log::acknowledged_end`] has advanced, so responses may be due.
    pub acknowledged: bool,
    /// Records at or beyond this offset are gone from the log: their appends failed. No consumer has seen them, and
    /// their offsets will be given to other records.
    pub lost_from: Option<i64>,
    /// This result took the log offline; see [`Log::is_offline`].
    pub offline: bool,
    /// The shortage, if there is one: the append has failed; any other job waits for [`Log::retry`].
    pub short: Option<Shortage>,
}

fn shortage_of(error: &IoJobError) -> Option<Shortage> {
    match error {
        IoJobError::Short(shortage, _) => Some(*shortage),
        IoJobError::Predecessor | IoJobError::Disk(_) => None,
    }
}

impl Log {
    /// Handles the result of one job. May add further jobs to `jobs`.
    pub fn on_done(&mut self, done: IoCompletion, jobs: &mut Vec<IoJob>) -> LogProgress {
        debug_assert_eq!(done.key, self.key, "a report of another log");
        let (acknowledged_before, was_offline) = (self.acknowledged_end(), self.is_offline());
        self.outbox.finished(jobs);
        let mut progress = LogProgress::default();
        let current = done.generation == self.generation;
        match done.outcome {
            IoOutcome::Written {
                base_offset,
                size,
                end_offset,
            } => {
                self.append_finished(base_offset);
                if current {
                    self.written(base_offset, size, end_offset);
                }
            }
            IoOutcome::Synced {
                end_offset,
                snapshots_to,
            } => {
                if current && let Some(written) = snapshots_to {
                    self.snapshots.retain(|(offset, _)| *offset > written);
                }
                self.synced(end_offset, current);
                self.delete_erased(jobs);
            }
            IoOutcome::Truncated(truncated) => progress.lost_from = self.truncated(*truncated, jobs),
            IoOutcome::Damaged(damage) => {
                self.set_offline(&damage.to_string());
                self.damage = Some(Box::new(damage));
            }
            IoOutcome::Deleted => self.deletes -= 1,
            IoOutcome::Swapped(merged, all) => self.swapped(merged, all),
            IoOutcome::Removed => self.phase = LogPhase::Deleted,
            IoOutcome::RecoveryBoundRemoved => self.bound = None,
            IoOutcome::LossStored => {}
            IoOutcome::Saved(_) | IoOutcome::Checked(_) => unreachable!("no log emits such a job"),
            IoOutcome::FileRemoved { task, file } => self.file_removed(task, file),
            IoOutcome::Deferred { work, error } => {
                progress.short = shortage_of(&error);
                if matches!(
                    self.phase,
                    LogPhase::Closing | LogPhase::ClosingSeal | LogPhase::ClosingFlush
                ) {
                    // The log is closing, so nothing will try again.
                    self.set_offline(&error.to_string());
                } else if self.phase != LogPhase::Deleting || matches!(work, IoWork::Remove(_)) {
                    // Any other job of a log that is being deleted would be retried after the removal. Its completion
                    // could then reach the partition's next log.
                    self.deferred.push(work);
                }
            }
            IoOutcome::Failed { task, error } => {
                progress.short = shortage_of(&error);
                progress.lost_from = self.failed(task, error, current);
            }
        }
        if !self.is_offline() {
            self.start_truncation(jobs);
            self.store_loss_if_due(jobs);
            self.flush_if_due(jobs);
            self.close_if_idle(jobs);
        }
        self.check_invariants();
        progress.acknowledged = self.acknowledged_end() > acknowledged_before;
        progress.offline = self.is_offline() && !was_offline;
        progress
    }

    fn check_invariants(&self) {
        let ends = [self.synced_end, self.written_end, self.log_end_offset];
        debug_assert!(
            self.truncation.is_some() || self.phase != LogPhase::Open || ends.is_sorted(),
            "recovery point <= written end <= log end offset: {ends:?}"
        );
        debug_assert!(
            self.missing_start()
                .is_none_or(|missing| missing.end == self.log_start_offset),
            "missing segments end where the log starts"
        );
    }

    fn append_finished(&mut self, base_offset: i64) {
        if let Some(state) = self.segments.get_mut(&base_offset) {
            state.appends_in_flight = state.appends_in_flight.saturating_sub(1);
        }
    }

    fn written(&mut self, base_offset: i64, size: u64, end_offset: i64) {
        if let Some(state) = self.segments.get_mut(&base_offset) {
            self.flush.unsynced_bytes += size.saturating_sub(state.written);
            state.written = state.written.max(size);
        }
        self.written_end = self.written_end.max(end_offset);
        while self
            .pending
            .front()
            .is_some_and(|pending| pending.end_offset <= end_offset)
        {
            self.pending.pop_front();
        }
    }

    fn synced(&mut self, end_offset: i64, current: bool) {
        self.flush.in_flight = false;
        if !current {
            return;
        }
        self.synced_end = self.synced_end.max(end_offset);
        // A truncation that is due may start the log anew, below what this flush has stored.
        if let Some(start) = self.flush.next_start.filter(|_| self.truncation.is_none()) {
            self.synced_start = self.synced_start.max(start);
        }
        self.flush.unsynced_base = self.flush.unsynced_base.max(self.flush.next_unsynced_base);
        if self.phase == LogPhase::ClosingFlush {
            self.phase = LogPhase::Closed;
        }
    }

    /// Returns the first offset of the discarded appends, if any.
    #[cold]
    fn failed(&mut self, task: FailedJobKind, error: IoJobError, current: bool) -> Option<i64> {
        if let FailedJobKind::Append { base_offset } = task {
            self.append_finished(base_offset);
        }
        match error {
            IoJobError::Disk(reason) => {
                self.set_offline(&reason);
                None
            }
            IoJobError::Short(_, reason) if task == FailedJobKind::Other => {
                self.set_offline(&reason);
                None
            }
            IoJobError::Short(..) | IoJobError::Predecessor => current.then(|| self.discard_pending()),
        }
    }

    /// Takes the log offline, so that its owner opens it again without the file.
    #[cold]
    fn file_removed(&mut self, task: FailedJobKind, file: PathBuf) {
        if let FailedJobKind::Append { base_offset } = task {
            self.append_finished(base_offset);
        }
        // The removal of the log goes on.
        if self.phase == LogPhase::Deleting || self.is_offline() {
            return;
        }
        let damage = LogDamage::removed(file, self.log_start_offset);
        self.set_offline(&damage.to_string());
        // Otherwise the log cannot tell which records its files should have.
        if self.truncation.is_none() && self.loss().is_none() {
            self.damage = Some(Box::new(damage));
        }
    }

    /// Discards the pending appends after a failure: the log now ends at its written end.
    fn discard_pending(&mut self) -> i64 {
        let end = self.written_end;
        self.generation += 1;
        let undos = self.pending.iter().rev().map(|pending| pending.producer);
        if let Some(loss_offset) = self.epochs.loss_offset() {
            self.producers
                .expect_failed_after_loss(undos.clone(), loss_offset);
        }
        self.producers.undo(undos, end);
        if let Some(first) = self.pending.front() {
            self.segments.split_off(&(first.base_offset + 1));
            if let Some(state) = self.segments.get_mut(&first.base_offset) {
                state.layout = first.before;
            }
            self.count_size();
        }
        self.pending.clear();
        self.snapshots.retain(|(offset, _)| *offset <= end);
        match &mut self.truncation {
            // All failed appends lie beyond the truncation point anyway.
            Some(truncation) if truncation.reset || truncation.offset <= end => return self.log_end_offset,
            Some(truncation) => {
                truncation.offset = end;
                truncation.held.clear();
            }
            None => {}
        }
        self.end_at(end);
        end
    }

    /// Truncates the in-memory state to `end`.
    pub(super) fn end_at(&mut self, end: i64) {
        self.tail.truncate(end);
        self.flush.awaited = self.flush.awaited.start.min(end)..self.flush.awaited.end.min(end);
        self.epochs_changed |= self.epochs.truncate_from_end(end);
        self.log_end_offset = end;
    }

    /// Completes a truncation. Returns the first offset of the waiting batches if it had to discard them,
    /// which happens only when the requested offset lay inside a batch.
    #[cold]
    fn truncated(&mut self, truncated: TruncationResult, jobs: &mut Vec<IoJob>) -> Option<i64> {
        let Truncation {
            offset,
            mut held,
            again,
            valid_end,
            ..
        } = self.truncation.take()?;
        let TruncationResult {
            end_offset,
            last,
            producers,
        } = truncated;
        let base_offset = last.segment.base_offset;
        last.segment.settled();
        self.segments
            .insert(base_offset, SegmentState::from_info(last, self.now_ms));
        self.count_size();
        self.producers = producers;
        self.flush.is_list_due = self.config.compact && self.segments.len() > 1;
        self.written_end = end_offset;
        self.synced_end = self.synced_end.min(end_offset);
        self.flush.unsynced_base = self.flush.unsynced_base.min(base_offset);
        if let Some((again, reset)) = again.filter(|(again, reset)| *reset || *again < end_offset) {
            self.truncation = Some(Truncation {
                offset: again,
                valid_end,
                reset,
                held,
                running: false,
                again: None,
            });
            return None;
        }
        let mut lost_from = None;
        if end_offset < offset {
            self.end_at(end_offset);
            lost_from = (!held.is_empty()).then_some(end_offset);
            held.clear();
        }
        self.append_held(&held, jobs);
        lost_from
    }
}
