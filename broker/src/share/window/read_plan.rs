//! Chooses the records that a member will get, before anything is read.

use super::{RecordState, ShareWindow, redelivery_limit};
use crate::config::ShareRules;

/// Records count as scattered if there are more than this many offsets for each.
const SCATTERED_OFFSETS: i64 = 4;

/// The part of the log that has the next records for a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadPlan {
    pub first: i64,
    /// The offset after the last record.
    pub end: i64,
    /// How many of these offsets the member can acquire, if they all have records.
    pub records: i64,
}

impl ReadPlan {
    /// Whether most of its offsets are of no use to the member.
    pub(crate) fn is_scattered(&self) -> bool {
        (self.end - self.first) / SCATTERED_OFFSETS > self.records
    }
}

impl ShareWindow {
    /// Chooses up to `wanted` records before `log_end`: first the available ones of the window, then those after it.
    /// `None` if the member can get none.
    pub(crate) fn plan_read(&self, rules: &ShareRules, wanted: i64, log_end: i64) -> Option<ReadPlan> {
        let mut wanted = wanted.min(self.locks_left(rules));
        let runs = self.runs.iter();
        let mut available = runs
            .filter(|(_, run)| run.state == RecordState::Available)
            .peekable();
        // Records that have failed repeatedly are delivered in smaller portions, so fewer are read.
        if let Some((first, run)) = available.peek() {
            let together = run.range_size.max(run.last - **first + 1);
            wanted = wanted
                .min(redelivery_limit(together, run.deliveries, rules.deliveries_max).unwrap_or(wanted));
        }
        let unseen = self.end..self.end.saturating_add(self.unlabelled_capacity(rules));
        let acquire_end = self.acquire_end().min(log_end);
        let mut plan: Option<ReadPlan> = None;
        for offsets in available.map(|(first, run)| *first..run.last + 1).chain([unseen]) {
            let count = (offsets.end.min(acquire_end) - offsets.start).min(wanted);
            if count <= 0 {
                break;
            }
            wanted -= count;
            plan = Some(ReadPlan {
                first: plan.map_or(offsets.start, |plan| plan.first),
                end: offsets.start + count,
                records: plan.map_or(0, |plan| plan.records) + count,
            });
        }
        plan
    }
}
