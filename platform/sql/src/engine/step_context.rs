//! The context in which a step runs, and the progress that a stateful step tracks.

use super::backlog::StepBacklog;
use super::event::{JoinSide, TaskOutput};
use super::event_time::{RowOrigin, Watermark, is_ahead_of_clock};
use super::gone_versions::VersionCheck;
use super::output_meter::OutputMeter;
use super::record_error::RecordError;
use super::state::StateStore;
use crate::expression::EvalContext;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StepProgress {
    /// The time up to which the step has closed windows.
    pub time: i64,
    /// The time up to which that holds even for the windows of idle partitions, and of added ones.
    pub floor: i64,
    pub counter: i64,
    /// The latest time on each side of a join.
    pub sides: [i64; 2],
    /// No buffered row is due before this time. Scans begin here, because a store is slow to skip deleted entries.
    pub waiting_from: i64,
    /// No window that stays open for an idle partition ends before this; `None` if there is no such window.
    pub kept_open_from: Option<i64>,
    pub changed: bool,
    /// Whether outer joins before the step emit rows with old times.
    pub has_delayed_rows: bool,
    /// The time beyond which the work in hand may not advance the step.
    pub limit_ms: i64,
    /// See [`Watermark::slowest_ms`].
    pub slowest_ms: i64,
    /// See [`Watermark::expiry_ms`].
    pub expiry_ms: i64,
    /// The clock for the record in hand.
    pub now_ms: i64,
}

/// The context for running a step.
pub(crate) struct StepContext<'a> {
    pub state: &'a mut dyn StateStore,
    pub progress: &'a mut [StepProgress],
    pub backlogs: &'a mut [StepBacklog],
    pub version_checks: &'a mut [VersionCheck],
    pub context: &'a EvalContext,
    pub watermark: &'a Watermark,
    pub origin: RowOrigin,
    pub outputs: &'a mut Vec<TaskOutput>,
    pub faults: &'a mut Vec<RecordError>,
    /// Whether the next step is the first after a repartition topic. The step before that topic has already checked the
    /// key.
    pub is_after_repartition: bool,
    /// Whether a row has reached a step with state.
    pub has_reached_state: bool,
    /// See [`TaskResult::has_group_key`](super::TaskResult::has_group_key).
    pub has_group_key: &'a mut bool,
    /// The size of all rows that steps have made for this record.
    pub produced_bytes: usize,
    pub meter: OutputMeter,
}

impl StepProgress {
    /// The time that a row with this timestamp allows.
    fn allowed_by(&self, timestamp: i64) -> i64 {
        if is_ahead_of_clock(timestamp, self.now_ms) {
            return i64::MIN;
        }
        timestamp.min(self.limit_ms)
    }

    pub(crate) fn advance(&mut self, timestamp: i64) -> i64 {
        let timestamp = self.allowed_by(timestamp);
        if timestamp > self.time {
            self.time = timestamp;
            self.changed = true;
        }
        let floor = self.time.min(self.slowest_ms);
        if floor > self.floor {
            self.floor = floor;
            self.changed = true;
        }
        self.time
    }

    /// Advances one join side's stream time with the timestamp of a row, and returns that stream time.
    pub(crate) fn advance_side(&mut self, side: JoinSide, timestamp: i64) -> i64 {
        let timestamp = self.allowed_by(timestamp).max(timestamp.min(self.time));
        let time = &mut self.sides[usize::from(side == JoinSide::Right)];
        *time = timestamp.min(self.expiry_ms).max(*time);
        self.changed = true;
        *time
    }

    /// Records that a buffered row becomes due at this time.
    pub(crate) fn wait_for(&mut self, time: i64) {
        self.waiting_from = self.waiting_from.min(time);
    }

    /// Records that a window with this end stays open, although it is due.
    pub(crate) fn keep_open(&mut self, end: i64) {
        self.kept_open_from = Some(self.kept_open_from.map_or(end, |from| from.min(end)));
    }

    /// Marks all times before `before` as handled. Returns the earliest time at which a buffered row may have been due.
    pub(crate) fn end_waits(&mut self, before: i64) -> i64 {
        std::mem::replace(&mut self.waiting_from, before)
    }

    pub(crate) fn next(&mut self) -> i64 {
        self.counter += 1;
        self.changed = true;
        self.counter
    }
}
