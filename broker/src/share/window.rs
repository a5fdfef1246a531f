//! The records of a partition as one share group sees them: available, acquired by a member, or finished (KIP-932).
//!
//! A window covers a part of the log. All records before it are finished, and none after it was ever acquired. Adjacent
//! records in the same state form one run, so that a window needs little memory. It is a pure state machine without
//! log, share coordinator or clock. Offsets without a record are archived when they are read, and take none of its
//! capacity. Kafka: `SharePartition`.
//!
//! ```text
//!               acquire                  accept
//!  Available ─────────────► Acquired ─────────────► Acknowledged
//!      ▲                     │  │ reject, or released for the last time
//!      └─────────────────────┘  └────────────────► Archived
//!        release, time is up    └───► Archiving ──────▲ its dead letter is written
//! ```
//! Invariant: the runs cover the window without a gap; the first run is not finished; no record is delivered more often
//! than the group's settings allow. `held_records` has what differs for a group that holds records back.

mod counts;
mod held_records;
mod read_plan;

use std::collections::BTreeMap;

use held_records::HeldRecords;
use klamm_protocol::{ErrorCode, Str};
pub(crate) use read_plan::ReadPlan;

use crate::base::limits::RESTORED_LETTERS_MAX;
use crate::config::ShareRules;
use crate::coordinator::share::StateBatch;
use crate::job::dead_letters::{DeadLetterCause, DeadLetterRange};
use crate::job::share_batches::FetchedBatch;

/// The state of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecordState {
    /// A member can acquire it.
    Available,
    /// This member has acquired it, until this time.
    Acquired(Str, u64),
    /// A member has accepted it.
    Acknowledged,
    /// It will not be delivered again, and its dead letter is not written yet.
    Archiving(DeadLetterCause),
    /// It will not be delivered again: it was rejected, delivered too often, or is missing in the log.
    Archived,
    /// It waits in the schedule, or it is finished. One state for both keeps the runs few while many records wait.
    Passed,
}

impl RecordState {
    /// Whether the record will not be delivered again.
    fn is_final(&self) -> bool {
        matches!(self, RecordState::Acknowledged | RecordState::Archived)
    }

    /// Whether the record takes one of the group's locks.
    fn is_locked(&self) -> bool {
        matches!(self, RecordState::Acquired(..) | RecordState::Archiving(_))
    }

    /// Whether the record is finished, unless the schedule has it.
    fn is_final_or_scheduled(&self) -> bool {
        self.is_final() || *self == RecordState::Passed
    }
}

/// Adjacent records in the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RecordRun {
    last: i64,
    state: RecordState,
    deliveries: i16,
    /// Whether the share coordinator does not have this state yet.
    is_unsaved: bool,
    /// How many records were first delivered together with these; 0 if that is unknown. It is not stored.
    range_size: i64,
}

impl RecordRun {
    /// Whether its offsets had no records for the group: they were archived without a delivery.
    fn is_gap(&self) -> bool {
        self.state == RecordState::Archived && self.deliveries == 0
    }

    fn can_merge_with(&self, next: &RecordRun) -> bool {
        self.state == next.state && self.deliveries == next.deliveries && self.is_unsaved == next.is_unsaved
    }
}

/// A member's request to acquire records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AcquireRequest<'a> {
    pub member: &'a Str,
    pub now_ms: u64,
    /// The maximum number of records. The last batch may exceed this, unless `is_strict`.
    pub records_max: i64,
    pub is_strict: bool,
    /// The maximum number of adjacent records that are reported as one range.
    pub range_size: i64,
}

/// Records that a member has acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AcquiredRange {
    pub first: i64,
    pub last: i64,
    /// How often they were delivered, including this time.
    pub deliveries: i16,
}

/// A member's acknowledgement of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AcknowledgeType {
    /// There is no record at this offset.
    Gap,
    /// The record was processed.
    Accept,
    /// Another member may get it.
    Release,
    /// No member can process it.
    Reject,
    /// The member needs more time.
    Renew,
}

/// Offsets with the same acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AcknowledgementBatch {
    pub first: i64,
    pub last: i64,
    pub ack_type: AcknowledgeType,
}

/// Kafka's numbers for the states. "Acquired" is never stored.
pub(crate) const AVAILABLE: i8 = 0;
pub(crate) const ACKNOWLEDGED: i8 = 2;
pub(crate) const ARCHIVING: i8 = 3;
pub(crate) const ARCHIVED: i8 = 4;

/// Changes that the share coordinator has to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnsavedChanges {
    pub start_offset: i64,
    /// The number of finished records in the window.
    pub complete: i32,
    pub batches: Vec<StateBatch>,
}

/// The delivery state of one share group's records in one partition, from its start offset to the last record that it
/// has seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShareWindow {
    start: i64,
    /// The offset after its last record.
    end: i64,
    /// By first offset.
    runs: BTreeMap<i64, RecordRun>,
    start_is_unsaved: bool,
    held: HeldRecords,
    /// The number of records that were given up since [`ShareWindow::take_discarded`].
    discarded: i64,
}

impl ShareWindow {
    /// The window of a group that starts at this offset.
    pub(crate) fn begin(start: i64) -> ShareWindow {
        ShareWindow {
            start,
            end: start,
            runs: BTreeMap::new(),
            start_is_unsaved: true,
            held: HeldRecords::default(),
            discarded: 0,
        }
    }

    /// A window from its stored state. Records without a stored state were never delivered.
    pub(crate) fn restore(start: i64, saved: &[StateBatch], rules: &ShareRules) -> ShareWindow {
        let mut window = ShareWindow {
            start_is_unsaved: false,
            ..ShareWindow::begin(start)
        };
        let mut dead_letters = 0i64;
        for range in saved.iter().filter(|range| range.last >= range.first) {
            let first = range.first.max(window.end);
            if range.last < first || range.last == i64::MAX {
                continue;
            }
            if range.state == ARCHIVING {
                dead_letters = dead_letters.saturating_add(range.last - first + 1);
            }
            window.extend_to(first, RecordState::Available);
            window.extend_to(
                range.last + 1,
                match range.state {
                    ACKNOWLEDGED => RecordState::Acknowledged,
                    ARCHIVED => RecordState::Archived,
                    ARCHIVING if dead_letters > RESTORED_LETTERS_MAX => RecordState::Archived,
                    // The cause is not stored, so infer it from the delivery count.
                    ARCHIVING if range.deliveries >= rules.deliveries_max => {
                        RecordState::Archiving(DeadLetterCause::TooManyDeliveries)
                    }
                    ARCHIVING => RecordState::Archiving(DeadLetterCause::Rejected),
                    _ => RecordState::Available,
                },
            );
            if let Some(run) = window.runs.get_mut(&first) {
                run.deliveries = range.deliveries.max(0);
            }
        }
        if dead_letters > RESTORED_LETTERS_MAX {
            tracing::warn!(
                letters = dead_letters,
                "dead letters are lost: a stored state asks for too many"
            );
        }
        window.runs.values_mut().for_each(|run| run.is_unsaved = false);
        window.coalesce(i64::MIN, i64::MAX);
        window
    }

    /// Its memory, in runs.
    pub(crate) fn size_in_runs(&self) -> usize {
        self.runs.len() + self.held.schedule.size_in_runs()
    }

    /// When the next lock expires.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        let deadlines = self.runs.values().filter_map(|run| match run.state {
            RecordState::Acquired(_, until_ms) => Some(until_ms),
            _ => None,
        });
        deadlines.min()
    }

    /// The offset to read for the next member; `None` if the group has acquired as many records as it may.
    pub(crate) fn next_offset(&self, rules: &ShareRules) -> Option<i64> {
        let mut runs = self.runs.iter();
        let available = runs.find(|(_, run)| run.state == RecordState::Available);
        available
            .map(|(first, _)| *first)
            .or_else(|| (self.spare_capacity(rules) > 0).then_some(self.end))
            .filter(|_| self.locks_left(rules) > 0)
    }

    /// All earlier records are finished.
    pub(crate) fn start(&self) -> i64 {
        self.start
    }

    /// The offset after the last record that the group has seen.
    pub(crate) fn end(&self) -> i64 {
        self.end
    }

    // ---- acquiring records

    /// Acquires records for a member, in order, from those that were read from `from` on.
    pub(crate) fn acquire(
        &mut self,
        acquire_request: &AcquireRequest<'_>,
        rules: &ShareRules,
        from: i64,
        batches: &[FetchedBatch],
    ) -> Vec<AcquiredRange> {
        if from > self.end {
            // The read was for a window that was dropped since.
            return Vec::new();
        }
        let acquire_end = self.acquire_end();
        self.extend_with_batches(self.unlabelled_capacity(rules), i64::MAX, from, batches);
        let mut most = match acquire_request.is_strict {
            true => self.locks_left(rules).min(acquire_request.records_max),
            false => self.locks_left(rules),
        };
        let until_ms = acquire_request.now_ms.saturating_add(rules.lock_ms);
        let mut acquired: Vec<AcquiredRange> = Vec::new();
        let mut count = 0;
        // Set to their delivery count if the member gets records that have failed repeatedly. It then gets no other
        // records.
        let mut failures = None;
        'batches: for batch in batches {
            if (count >= acquire_request.records_max && !batch.is_continuation) || batch.first >= acquire_end
            {
                break;
            }
            if !batch.counts {
                continue;
            }
            for (first, last, deliveries) in self.available(batch.first, batch.last.min(acquire_end - 1)) {
                if deliveries >= rules.deliveries_max {
                    // The limit was higher when this record was last delivered.
                    self.set(
                        first,
                        last,
                        discarded_state(DeadLetterCause::TooManyDeliveries, rules),
                        deliveries,
                    );
                    self.discarded += last - first + 1;
                    continue;
                }
                let range_size = self.runs.get(&first).map_or(0, |run| run.range_size);
                let limit =
                    redelivery_limit(range_size.max(last - first + 1), deliveries, rules.deliveries_max);
                if let Some(allowed) = limit.filter(|_| count == 0) {
                    (most, failures) = (most.min(allowed), Some(deliveries));
                }
                if count == most || failures != limit.map(|_| deliveries) {
                    break 'batches;
                }
                let last = last.min(first.saturating_add(most - count - 1));
                let next = AcquiredRange {
                    first,
                    last,
                    deliveries: deliveries + 1,
                };
                self.set(
                    first,
                    last,
                    RecordState::Acquired(acquire_request.member.clone(), until_ms),
                    next.deliveries,
                );
                count += last - first + 1;
                match acquired.last_mut() {
                    Some(before)
                        if before.last + 1 == first
                            && before.deliveries == next.deliveries
                            && before.last - before.first + 1 < acquire_request.range_size =>
                    {
                        before.last = last;
                    }
                    _ => acquired.push(next),
                }
            }
        }
        self.note_first_deliveries(&acquired);
        // The first batch may begin before the requested offset.
        self.coalesce(
            batches.first().map_or(from, |batch| batch.first.min(from)),
            i64::MAX,
        );
        acquired
    }

    fn note_first_deliveries(&mut self, acquired: &[AcquiredRange]) {
        for range in acquired.iter().filter(|range| range.deliveries == 1) {
            for (_, run) in self.runs.range_mut(range.first..=range.last) {
                run.range_size = range.last - range.first + 1;
            }
        }
    }

    /// Extends the window with the log's batches from `from` on, by at most `capacity` records before `bound`. Archives
    /// the offsets without a record, also those that the window already has.
    fn extend_with_batches(&mut self, mut capacity: i64, bound: i64, from: i64, batches: &[FetchedBatch]) {
        let mut at = from;
        for batch in batches {
            if self.end < at {
                // The previous batch has filled the window.
                return;
            }
            if batch.first > at {
                self.archive(at, batch.first - 1);
                self.extend_to(batch.first, RecordState::Archived);
            }
            let batch_end = batch.last.saturating_add(1);
            if batch.counts {
                let added = (batch_end.min(bound) - self.end).min(capacity).max(0);
                capacity -= added;
                self.extend_to(self.end + added, RecordState::Available);
            } else {
                self.archive(batch.first, batch.last);
                self.extend_to(batch_end, RecordState::Archived);
            }
            at = at.max(batch_end);
        }
    }

    /// Extends the window to this offset, unless it already reaches it.
    fn extend_to(&mut self, end: i64, state: RecordState) {
        if end <= self.end {
            return;
        }
        let run = RecordRun {
            last: end - 1,
            is_unsaved: state.is_final(),
            state,
            deliveries: 0,
            range_size: 0,
        };
        self.runs.insert(self.end, run);
        self.end = end;
    }

    /// The available records between two offsets: first, last, and number of deliveries.
    fn available(&mut self, first: i64, last: i64) -> Vec<(i64, i64, i16)> {
        self.split_at(first);
        self.split_at(last.saturating_add(1));
        let runs = self.runs.range(first..=last);
        runs.filter(|(_, run)| run.state == RecordState::Available)
            .map(|(first, run)| (*first, run.last, run.deliveries))
            .collect()
    }

    /// Archives the available and the waiting records between two offsets.
    fn archive(&mut self, first: i64, last: i64) {
        for (offset, deliveries) in self.held.schedule.take(first..last.saturating_add(1)) {
            self.set(offset, offset, RecordState::Archived, deliveries);
        }
        for (first, last, deliveries) in self.available(first, last) {
            self.set(first, last, RecordState::Archived, deliveries);
        }
    }

    // ---- acknowledging and releasing

    /// Applies a member's acknowledgements: either all of them or none.
    ///
    /// # Errors
    /// INVALID_REQUEST: a record was never acquired. INVALID_RECORD_STATE: the member has not acquired all of them.
    /// That includes records before the start, for which Kafka reports success although they may have ended otherwise.
    pub(crate) fn acknowledge(
        &mut self,
        member: &Str,
        acknowledgements: &[AcknowledgementBatch],
        rules: &ShareRules,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        let has = |run: &RecordRun| matches!(&run.state, RecordState::Acquired(owner, _) if owner == member);
        for range in acknowledgements {
            if range.last >= self.end {
                return Err(ErrorCode::INVALID_REQUEST);
            }
            let before = self.runs.range(..range.first).next_back();
            let before = before.filter(|(_, run)| run.last >= range.first);
            let mut runs = before
                .into_iter()
                .chain(self.runs.range(range.first..=range.last));
            let has_all = range.first >= self.start && runs.all(|(_, run)| has(run));
            if !has_all || (range.ack_type == AcknowledgeType::Renew && !rules.renews) {
                return Err(ErrorCode::INVALID_RECORD_STATE);
            }
        }
        for range in acknowledgements {
            self.split_at(range.first);
            self.split_at(range.last + 1);
            for (first, run) in self.runs.range_mut(range.first..=range.last) {
                run.acknowledge(range.ack_type, member, rules, now_ms);
                if range.ack_type != AcknowledgeType::Gap {
                    self.discarded += run.count_discarded(*first);
                }
            }
        }
        self.coalesce(i64::MIN, i64::MAX);
        Ok(())
    }

    /// Releases the records of a member that is gone. Returns whether there were any.
    pub(crate) fn release(&mut self, member: &Str, rules: &ShareRules) -> bool {
        self.release_matching(rules, |owner, _| owner == member)
    }

    /// Releases records whose locks have expired. Returns whether there were any.
    pub(crate) fn expire(&mut self, now_ms: u64, rules: &ShareRules) -> bool {
        self.release_matching(rules, |_, until_ms| until_ms <= now_ms)
    }

    fn release_matching(&mut self, rules: &ShareRules, is_over: impl Fn(&Str, u64) -> bool) -> bool {
        let mut any = false;
        for (first, run) in &mut self.runs {
            if let RecordState::Acquired(owner, until_ms) = &run.state
                && is_over(owner, *until_ms)
            {
                run.release_or_discard(rules);
                self.discarded += run.count_discarded(*first);
                any = true;
            }
        }
        if any {
            self.coalesce(i64::MIN, i64::MAX);
        }
        any
    }

    /// Handles a rise of the log start offset: archives the records before it that no member has acquired.
    /// Returns how many unfinished records that were. Each offset that was never read counts as one.
    pub(crate) fn on_log_start_offset(&mut self, log_start: i64) -> i64 {
        if log_start <= self.start {
            return 0;
        }
        let undelivered = self.count_available_before(log_start) + (log_start - self.end).max(0);
        let waiting = self.held.schedule.count();
        self.archive(self.start, log_start - 1);
        self.extend_to(log_start, RecordState::Archived);
        self.coalesce(i64::MIN, i64::MAX);
        undelivered + (waiting - self.held.schedule.count())
    }

    /// The number of records that were rejected or delivered too often since the last call.
    pub(crate) fn take_discarded(&mut self) -> i64 {
        std::mem::take(&mut self.discarded)
    }

    // ---- dead letters

    /// Returns the records whose dead letters can be written, from at most this many runs. Call it only while no change
    /// is being stored: their state must be stored first, or a new leader could deliver them again.
    pub(crate) fn dead_letters(&self, most: usize) -> Vec<DeadLetterRange> {
        let runs = self.runs.iter().filter(|(_, run)| !run.is_unsaved);
        let dead_letters = runs.filter_map(|(first, run)| match run.state {
            RecordState::Archiving(cause) => Some(DeadLetterRange {
                first: *first,
                last: run.last,
                deliveries: run.deliveries,
                cause,
            }),
            _ => None,
        });
        dead_letters.take(most).collect()
    }

    /// Archives the records whose dead letters are written, or never will be.
    pub(crate) fn archive_dead_letters(&mut self, dead_letters: &[DeadLetterRange]) {
        for dead_letters in dead_letters {
            self.set(
                dead_letters.first,
                dead_letters.last,
                RecordState::Archived,
                dead_letters.deliveries,
            );
        }
        self.coalesce(i64::MIN, i64::MAX);
    }

    // ---- storing

    /// The changes since the last call, if there are any.
    pub(crate) fn take_unsaved(&mut self) -> Option<UnsavedChanges> {
        let mut batches: Vec<StateBatch> = Vec::new();
        let mut has_changed = std::mem::take(&mut self.start_is_unsaved);
        for (first, run) in &mut self.runs {
            let state = match run.state {
                RecordState::Available => AVAILABLE,
                // Its state is stored once it is acknowledged or released.
                RecordState::Acquired(..) => continue,
                // It is stored already, as available or as finished.
                RecordState::Passed => continue,
                RecordState::Acknowledged => ACKNOWLEDGED,
                RecordState::Archiving(_) => ARCHIVING,
                RecordState::Archived => ARCHIVED,
            };
            if std::mem::take(&mut run.is_unsaved) {
                has_changed = true;
                batches.push(StateBatch {
                    first: *first,
                    last: run.last,
                    state,
                    deliveries: run.deliveries,
                });
            }
        }
        if !has_changed {
            return None;
        }
        self.storing(&mut batches);
        self.coalesce(i64::MIN, i64::MAX);
        Some(UnsavedChanges {
            start_offset: self.start,
            complete: self.complete(),
            batches,
        })
    }

    fn complete(&self) -> i32 {
        let count = self.count(RecordState::is_final_or_scheduled) - self.held.schedule.count();
        i32::try_from(count).unwrap_or(i32::MAX)
    }

    // ---- runs

    /// The number of records in such states.
    fn count(&self, counts: impl Fn(&RecordState) -> bool) -> i64 {
        let runs = self.runs.iter().filter(|(_, run)| counts(&run.state));
        runs.map(|(first, run)| run.last - first + 1).sum()
    }

    /// Splits the run that contains this offset, so that one begins there.
    fn split_at(&mut self, at: i64) {
        if let Some((_, run)) = self.runs.range_mut(..at).next_back()
            && run.last >= at
        {
            let tail = run.clone();
            run.last = at - 1;
            self.runs.insert(at, tail);
        }
    }

    /// Changes the state of records within one run.
    fn set(&mut self, first: i64, last: i64, state: RecordState, deliveries: i16) {
        self.split_at(first);
        self.split_at(last.saturating_add(1));
        if let Some(run) = self.runs.get_mut(&first) {
            debug_assert!(
                !run.state.is_final() || !matches!(state, RecordState::Acquired(..)),
                "a finished record is not delivered again"
            );
            run.is_unsaved = state.is_final() || matches!(state, RecordState::Archiving(_));
            run.state = state;
            run.deliveries = deliveries;
        }
    }

    /// Merges equal adjacent runs between two offsets, and moves the start of the window past finished records.
    fn coalesce(&mut self, from: i64, to: i64) {
        let first_waiting = self.held.schedule.first().unwrap_or(i64::MAX);
        while let Some((_, first)) = self.runs.first_key_value()
            && first.state.is_final_or_scheduled()
            && self.start < first_waiting
        {
            self.start = first_waiting.min(first.last + 1);
            self.split_at(self.start);
            self.runs.pop_first();
            self.start_is_unsaved = true;
        }
        debug_assert!(
            self.runs.keys().next().map_or(self.end, |first| *first) == self.start
                && self
                    .runs
                    .values()
                    .next_back()
                    .is_none_or(|last| last.last + 1 == self.end),
            "the runs reach from the start of the window to its end"
        );
        let begin = self
            .runs
            .range(..from)
            .next_back()
            .map_or(from, |(first, _)| *first);
        let firsts: Vec<i64> = self.runs.range(begin..=to).map(|(first, _)| *first).collect();
        let mut kept = None;
        for first in firsts {
            if let Some(before) = kept
                && self.runs[&before].can_merge_with(&self.runs[&first])
                && let Some(run) = self.runs.remove(&first)
                && let Some(before) = self.runs.get_mut(&before)
            {
                before.last = run.last;
                before.range_size = before.range_size.max(run.range_size);
            } else {
                kept = Some(first);
            }
        }
    }
}

#[cfg(test)]
impl ShareWindow {
    /// Checks the invariants.
    pub(crate) fn check(&self) {
        let mut at = self.start;
        for (first, run) in &self.runs {
            assert_eq!(*first, at, "no gap in {self:?}");
            assert!(run.last >= *first, "{self:?}");
            at = run.last + 1;
        }
        assert_eq!(at, self.end, "{self:?}");
        let first = self.runs.values().next();
        assert!(first.is_none_or(|run| !run.state.is_final()), "{self:?}");
        let pairs = self.runs.values().zip(self.runs.values().skip(1));
        assert!(
            pairs.into_iter().all(|(range, next)| !range.can_merge_with(next)),
            "{self:?}"
        );
    }
}

impl RecordRun {
    fn acknowledge(&mut self, ack_type: AcknowledgeType, member: &Str, rules: &ShareRules, now_ms: u64) {
        match ack_type {
            AcknowledgeType::Accept => self.state = RecordState::Acknowledged,
            AcknowledgeType::Gap => self.state = RecordState::Archived,
            AcknowledgeType::Reject => self.state = discarded_state(DeadLetterCause::Rejected, rules),
            AcknowledgeType::Release => return self.release_or_discard(rules),
            AcknowledgeType::Renew => {
                self.state = RecordState::Acquired(member.clone(), now_ms.saturating_add(rules.lock_ms));
                return;
            }
        }
        self.is_unsaved = true;
    }

    /// The number of its records if they are given up, and otherwise 0. `first` is its first offset.
    fn count_discarded(&self, first: i64) -> i64 {
        match self.state {
            RecordState::Archiving(_) | RecordState::Archived => self.last - first + 1,
            _ => 0,
        }
    }

    /// Releases the run's records. If that was their last delivery, they are not delivered again.
    fn release_or_discard(&mut self, rules: &ShareRules) {
        self.state = match self.deliveries >= rules.deliveries_max {
            true => discarded_state(DeadLetterCause::TooManyDeliveries, rules),
            false => RecordState::Available,
        };
        self.is_unsaved = true;
    }
}

/// The state of a record that is not delivered any more.
fn discarded_state(cause: DeadLetterCause, rules: &ShareRules) -> RecordState {
    match rules.has_dead_letters {
        true => RecordState::Archiving(cause),
        false => RecordState::Archived,
    }
}

/// Limits how many of `count` records that were first delivered together are redelivered at once after several
/// failures. One of them may be what makes members fail. So members get fewer each time, without any other records, and
/// finally one at a time. Returns `None` if the records have not failed that often.
fn redelivery_limit(count: i64, deliveries: i16, deliveries_max: i16) -> Option<i64> {
    let suspicious = ((deliveries_max + 1) / 2).max(2);
    if deliveries < suspicious {
        return None;
    }
    let is_last = deliveries + 1 == deliveries_max && deliveries_max > 2;
    Some(match is_last {
        true => 1,
        false => (count >> (deliveries - suspicious + 1).min(62)).max(1),
    })
}
