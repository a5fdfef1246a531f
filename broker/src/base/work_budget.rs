//! The control plane's budget for work that may be too long for one event.
//!
//! Each such [`BackgroundTask`] keeps its position in its own module, and continues while [`WorkBudget::has_capacity`].
//! If the budget interrupts it, the next tick is due a millisecond later. That tick begins a new step, and requests run
//! in between.

use super::limits::STEP_COST;

/// A kind of long work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackgroundTask {
    Retention,
    Compaction,
    Scrubbing,
    Opening,
    Tiers,
    /// The expiry of a log's producers.
    Producers,
    /// The check for followers that lag.
    Followers,
    Backup,
    Markers,
    /// Requests to the share coordinator.
    States,
    /// ShareFetch requests, which may arrive or be woken by the thousand. An item is one partition that a request
    /// checks for records, or [`RUNS_OF_WINDOW`](super::limits::RUNS_OF_WINDOW) runs of its window.
    Shares,
}

const WALKS: usize = BackgroundTask::Shares as usize + 1;

impl BackgroundTask {
    /// The cost of one item: about its microseconds, and more where no client waits for the task.
    const fn cost(self) -> usize {
        match self {
            BackgroundTask::Markers => 20,
            BackgroundTask::Retention
            | BackgroundTask::Compaction
            | BackgroundTask::Scrubbing
            | BackgroundTask::Opening
            | BackgroundTask::Tiers => 16,
            BackgroundTask::States => 4,
            BackgroundTask::Producers | BackgroundTask::Followers | BackgroundTask::Backup => 2,
            BackgroundTask::Shares => 1,
        }
    }
}

/// The work that background tasks have done in the current step. Times are in
/// [`Now::elapsed_ms`](crate::Now::elapsed_ms).
#[derive(Debug, Default)]
pub(crate) struct WorkBudget {
    began_ms: u64,
    spent: [usize; WALKS],
    /// A bit for each task that was interrupted.
    waiting: u16,
    /// How many tasks were interrupted in the previous step. They share this step evenly.
    sharers: usize,
}

impl WorkBudget {
    /// Notes the start of an event. Only a tick ends a step that has interrupted a task. Otherwise each request would
    /// have to do a step before its response is sent.
    pub(crate) fn on_event(&mut self, now_ms: u64, is_tick: bool) {
        if now_ms > self.began_ms && (is_tick || self.waiting == 0) {
            *self = WorkBudget {
                began_ms: now_ms,
                sharers: self.waiting.count_ones() as usize,
                ..WorkBudget::default()
            };
        }
    }

    /// When the interrupted tasks continue.
    pub(crate) fn next_step_ms(&self) -> Option<u64> {
        (self.waiting != 0).then_some(self.began_ms + 1)
    }

    /// How many more items a task may do in this step. If none, the next step becomes due.
    pub(crate) fn remaining(&mut self, task: BackgroundTask) -> usize {
        let left = (STEP_COST / self.sharers.max(1)).saturating_sub(self.spent[task as usize]);
        self.waiting |= u16::from(left == 0) << task as u16;
        left.div_ceil(task.cost())
    }

    pub(crate) fn has_capacity(&mut self, task: BackgroundTask) -> bool {
        self.remaining(task) > 0
    }

    /// Charges the items that a task has done. They may exceed its remaining budget.
    pub(crate) fn charge(&mut self, task: BackgroundTask, items: usize) {
        self.spent[task as usize] += items * task.cost();
    }

    /// Whether a task may do one more item. If so, that is charged.
    pub(crate) fn take(&mut self, task: BackgroundTask) -> bool {
        let has_capacity = self.has_capacity(task);
        self.charge(task, usize::from(has_capacity));
        has_capacity
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step<const N: usize>(budget: &mut WorkBudget, walks: [BackgroundTask; N]) -> [usize; N] {
        walks.map(|task| std::iter::from_fn(|| budget.take(task).then_some(())).count())
    }

    #[test]
    fn walks_that_were_cut_short_share_the_step_of_the_next_tick() {
        let (mut budget, both) = (
            WorkBudget::default(),
            [BackgroundTask::Markers, BackgroundTask::Shares],
        );
        assert_eq!(step(&mut budget, both), [100, 2_000]);
        assert_eq!(budget.next_step_ms(), Some(1));
        budget.on_event(0, true);
        budget.on_event(5, false);
        assert_eq!(step(&mut budget, both), [0, 0]);
        budget.on_event(5, true);
        assert_eq!(budget.next_step_ms(), None);
        assert_eq!(step(&mut budget, both), [50, 1_000]);
    }

    #[test]
    fn a_steady_load_below_the_budget_never_waits() {
        let mut budget = WorkBudget::default();
        for now_ms in 1..100 {
            budget.on_event(now_ms, false);
            assert!((0..100).all(|_| budget.take(BackgroundTask::Markers)));
            assert_eq!(budget.next_step_ms(), None);
        }
    }
}
