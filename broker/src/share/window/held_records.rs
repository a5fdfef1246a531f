//! The window of a group that holds records back ([`DeliverySchedule`]).
//!
//! 1. The window grows only by records whose labels were read ([`ShareWindow::unlabelled`], [`ShareWindow::label`]).
//! 2. A record that has to wait moves to the schedule. In the runs it is [`RecordState::Passed`], as finished records
//!    are.
//! 3. It is available again at its time ([`ShareWindow::advance_clock`]), or when the end of its predecessor is stored
//!    ([`ShareWindow::stored`]).
//! 4. Compaction may remove it meanwhile. So after each compaction, the waiting records are looked up in the log
//!    ([`ShareWindow::unverified`], [`ShareWindow::verify`]).
//!
//! One waiting record keeps the start of the window where it is, while any number of later ones are finished. So such a
//! window is bounded by its unfinished records, and not by its length.

use std::ops::Range;

use super::{ARCHIVED, ARCHIVING, AVAILABLE, FetchedBatch, RecordState, ShareWindow};
use crate::base::limits::UNFINISHED_RECORDS_MAX;
use crate::config::{ShareHolds, ShareRules};
use crate::coordinator::share::StateBatch;
use crate::job::labels::{Labels, UnlabelledRange};
use crate::replica::CompactionProgress;
use crate::share::schedule::{DeliverySchedule, FreedRecord};

/// Waiting records that are further apart are verified by separate reads, which skip the records between them.
const VERIFIED_DISTANCE_MAX: i64 = 32;

/// What a window needs to hold records back. It stays empty in other windows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HeldRecords {
    holds: ShareHolds,
    pub schedule: DeliverySchedule,
    /// The schedule has seen all unfinished records before this offset.
    labelled_to: i64,
    /// The records whose end is being stored.
    finishing: Vec<Range<i64>>,
    /// The last compaction that the window knows, and the offsets whose waiting records were not looked up since.
    compaction: CompactionProgress,
    unverified: Range<i64>,
}

impl ShareWindow {
    /// Makes a new or restored window hold records back for these reasons.
    pub(crate) fn with_holds(mut self, holds: ShareHolds) -> ShareWindow {
        self.held.holds = holds;
        self
    }

    /// Why it holds records back.
    pub(crate) fn holds(&self) -> ShareHolds {
        self.held.holds
    }

    /// When the next record is due, in milliseconds since 1970.
    pub(crate) fn next_due_ms(&self) -> Option<i64> {
        self.held.schedule.next_due_ms()
    }

    /// The records whose labels it needs next.
    pub(crate) fn unlabelled(&self, rules: &ShareRules) -> Option<UnlabelledRange> {
        let holds = Some(self.holds()).filter(|holds| holds.any())?;
        let first = self.first_unlabelled();
        let count = match first < self.end {
            true => self.end - first,
            false => self.spare_capacity(rules),
        };
        (count > 0).then_some(UnlabelledRange { holds, first, count })
    }

    /// Stores the labels of records that were read from `from` on.
    pub(crate) fn label(
        &mut self,
        rules: &ShareRules,
        (from, batches): (i64, &[FetchedBatch]),
        labels: &Labels,
        unix_ms: i64,
    ) {
        let first = self.first_unlabelled();
        if labels.holds != self.holds() || labels.offsets.start.max(from) > first {
            // They were read for a window that was dropped since.
            return;
        }
        let found_end = batches.last().map_or(from, |batch| batch.last.saturating_add(1));
        let end = labels.offsets.end.min(found_end);
        self.extend_with_batches(self.spare_capacity(rules), end, from, batches);
        let new = first..end.min(self.end);
        for (offset, label) in labels.labels.iter().filter(|(offset, _)| new.contains(offset)) {
            if let Some((_, run)) = self.runs.range(..=*offset).next_back()
                && run.state == RecordState::Available
                && self.held.schedule.enter(*offset, *label, run.deliveries, unix_ms)
            {
                self.set(*offset, *offset, RecordState::Passed, 0);
            }
        }
        self.held.labelled_to = first.max(new.end);
        self.coalesce(i64::MIN, i64::MAX);
    }

    /// After a compaction, marks the waiting records that it may have removed as unverified. While some from an earlier
    /// compaction are still unverified, it does nothing, and a later call notes this one.
    pub(crate) fn on_compaction(&mut self, compaction: CompactionProgress) {
        if compaction != self.held.compaction && !self.has_unverified() {
            let removed_before = compaction.removed_before(self.held.compaction);
            self.held.unverified = self.start..removed_before.min(self.held.labelled_to);
            self.held.compaction = compaction;
        }
    }

    /// Whether compaction may have removed a waiting record.
    pub(crate) fn has_unverified(&self) -> bool {
        self.held
            .schedule
            .waiting_in(&self.held.unverified)
            .next()
            .is_some()
    }

    /// The range to read next to verify waiting records: from the first unverified one, as far as they lie close
    /// together.
    pub(crate) fn unverified(&self) -> Option<Range<i64>> {
        let mut waiting = self.held.schedule.waiting_in(&self.held.unverified);
        let first = waiting.next()?;
        let mut last = first;
        while let Some(next) = waiting.next().filter(|next| next - last <= VERIFIED_DISTANCE_MAX) {
            last = next;
        }
        Some(first..last + 1)
    }

    /// Archives the records that are missing in the batches that were read from `from` on, and counts the offsets up to
    /// the end of these batches as verified.
    pub(crate) fn verify(&mut self, from: i64, batches: &[FetchedBatch]) {
        // With a capacity of 0, this only archives.
        self.extend_with_batches(0, self.end, from, batches);
        self.held.unverified.start = batches.last().map_or(from, |batch| batch.last).saturating_add(1);
        self.coalesce(i64::MIN, i64::MAX);
    }

    /// Makes the records available that are due at this time, in milliseconds since 1970.
    pub(crate) fn advance_clock(&mut self, unix_ms: i64) {
        let freed = self.held.schedule.advance_clock(unix_ms);
        self.make_available(&freed);
    }

    /// Records that the share coordinator has stored what [`ShareWindow::take_unsaved`] returned last. Only then may
    /// the successors of finished records be delivered. Otherwise the next leader could deliver a record after its
    /// successor.
    pub(crate) fn stored(&mut self) {
        let finished = std::mem::take(&mut self.held.finishing).into_iter();
        let freed = finished.flat_map(|offsets| self.held.schedule.finish(offsets));
        let freed: Vec<FreedRecord> = freed.collect();
        self.make_available(&freed);
    }

    /// Prepares these changes for storing. All finished records get the same state, here and at the share coordinator,
    /// so that their runs merge regardless of how they ended.
    pub(super) fn storing(&mut self, batches: &mut [StateBatch]) {
        if !self.holds().any() {
            return;
        }
        self.held.finishing.push(i64::MIN..self.start);
        for batch in batches.iter_mut().filter(|batch| batch.state != AVAILABLE) {
            self.held.finishing.push(batch.first..batch.last + 1);
            if batch.state != ARCHIVING {
                // Of two states of a record, the share coordinator keeps the one with more deliveries.
                (batch.state, batch.deliveries) = (ARCHIVED, i16::MAX);
            }
        }
        for run in self.runs.values_mut().filter(|run| run.state.is_final()) {
            (run.state, run.deliveries) = (RecordState::Passed, 0);
        }
    }

    fn make_available(&mut self, freed: &[FreedRecord]) {
        for (offset, deliveries) in freed {
            self.set(*offset, *offset, RecordState::Available, *deliveries);
        }
        if !freed.is_empty() {
            self.coalesce(i64::MIN, i64::MAX);
        }
    }

    /// By how many records the window may grow.
    pub(super) fn spare_capacity(&self, rules: &ShareRules) -> i64 {
        if !self.holds().any() {
            let records = self.runs.iter().filter(|(_, run)| !run.is_gap());
            return rules.records_max - records.map(|(first, run)| run.last - first + 1).sum::<i64>();
        }
        let most = UNFINISHED_RECORDS_MAX - self.held.schedule.count();
        most.min(rules.records_max) - self.count(|state| !state.is_final_or_scheduled())
    }

    /// How many more records may be locked. More records than the group may lock can become due at once.
    pub(super) fn locks_left(&self, rules: &ShareRules) -> i64 {
        match self.holds().any() {
            true => (rules.records_max - self.count(RecordState::is_locked)).max(0),
            false => i64::MAX,
        }
    }

    /// By how many records the window may grow without their labels. A group that holds records back needs the label of
    /// each.
    pub(super) fn unlabelled_capacity(&self, rules: &ShareRules) -> i64 {
        match self.holds().any() {
            true => 0,
            false => self.spare_capacity(rules),
        }
    }

    /// The offset up to which records may be acquired. A group that holds records back gets only those whose labels
    /// were read.
    pub(super) fn acquire_end(&self) -> i64 {
        match self.holds().any() {
            true => self.held.labelled_to,
            false => i64::MAX,
        }
    }

    /// The first available record that the schedule has not seen, or the end of the window.
    fn first_unlabelled(&self) -> i64 {
        let from = self.held.labelled_to;
        let before = self.runs.range(..from).next_back();
        let mut runs = before.into_iter().chain(self.runs.range(from..));
        let batches = runs.find(|(_, run)| run.last >= from && run.state == RecordState::Available);
        batches.map_or(self.end, |(first, _)| from.max(*first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::labels::Label;

    #[test]
    fn scattered_waiting_records_are_verified_without_those_between_them() {
        let mut window = ShareWindow::begin(0);
        let delayed = Label {
            due_ms: Some(1),
            ..Label::default()
        };
        for offset in [5, 6, 20, 1_000, 2_000] {
            window.held.schedule.enter(offset, delayed, 0, 0);
        }
        window.held.unverified = 0..1_500;
        let mut reads = Vec::new();
        while let Some(offsets) = window.unverified() {
            window.held.unverified.start = offsets.end;
            reads.push(offsets);
        }
        assert_eq!(reads, [5..21, 1_000..1_001]);
    }
}
