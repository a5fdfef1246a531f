//! Counts the records of a window by their state, and tells whether it is at a limit.

use klamm_client::admin::QueueStatus;

use super::{RecordState, ShareWindow};
use crate::base::limits::UNFINISHED_RECORDS_MAX;
use crate::config::ShareRules;

impl ShareWindow {
    /// The states of the records before `log_end`. Each offset that was not read yet counts as a record.
    pub(crate) fn status(&self, log_end: i64, retention_ms: Option<u64>, unix_ms: i64) -> QueueStatus {
        let mut status = QueueStatus {
            locked: self.count(RecordState::is_locked),
            ..QueueStatus::default()
        };
        let undelivered = self.count_available_before(self.end) + (log_end - self.end).max(0);
        // A group that holds nothing back reads no labels, so all of its undelivered records are due.
        if !self.holds().any() {
            status.due = undelivered;
            return status;
        }
        let schedule = &self.held.schedule;
        status.due = self.count_available_before(self.acquire_end());
        status.unread = undelivered - status.due;
        status.delayed = schedule.count_delayed();
        status.blocked = schedule.count() - status.delayed;
        status.invalid_times = schedule.count_invalid_times();
        status.due_after_retention =
            retention_ms.map_or(0, |retention_ms| schedule.count_due_after(retention_ms));
        status.due_age_ms = Some(
            unix_ms
                .saturating_sub(schedule.oldest_due_ms().unwrap_or(unix_ms))
                .max(0),
        );
        status
    }

    /// Whether waiting records take 95 % of the window's limit. A test for 100 % would seldom hold, since working
    /// members free a little all the time.
    pub(crate) fn is_schedule_full(&self) -> bool {
        self.held.schedule.count() >= UNFINISHED_RECORDS_MAX / 100 * 95
    }

    /// Whether there are records that members would get with a higher `share.partition.max.record.locks`.
    pub(crate) fn lacks_locks(&self, rules: &ShareRules, log_end: i64) -> bool {
        (self.end < log_end || self.count_available_before(self.end) > 0) && self.next_offset(rules).is_none()
    }

    pub(super) fn count_available_before(&self, end: i64) -> i64 {
        let runs = self
            .runs
            .range(..end)
            .filter(|(_, run)| run.state == RecordState::Available);
        runs.map(|(first, run)| end.min(run.last + 1) - first).sum()
    }
}
