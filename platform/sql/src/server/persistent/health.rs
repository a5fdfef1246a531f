//! [`QueryHealth`]: the state and counters that a node reports for its tasks of a query.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::engine::RecordErrorKind;
use crate::server::processing_log::ErrorCounts;
use crate::server::saved_offsets::AccountsByTask;

/// The time over which rates are measured.
const RATE_INTERVAL: Duration = Duration::from_secs(5);

/// A task counts as stalled once it has waited this long without processing anything.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// The public state of a running query.
#[derive(Clone, Debug, Default)]
pub(crate) struct QueryHealth {
    /// Whether the query's start offsets are fixed.
    pub has_start: bool,
    /// Why it is not running at present.
    pub failure: Option<String>,
    /// Why it cannot read the progress of the queries upstream.
    pub wait_error: Option<String>,
    /// The `retention.ms` of its result, if SQL has raised it.
    pub extended_retention_ms: Option<i64>,
    pub counts: RecordCounts,
    pub tasks: Vec<TaskHealth>,
    /// Those of the active tasks. They stay while the query fails.
    pub accounts: AccountsByTask,
}

/// The part of [`QueryHealth`] that changes with each record.
pub(crate) struct ProgressReport {
    pub tasks: Vec<TaskHealth>,
    pub counts: RecordCounts,
    pub accounts: AccountsByTask,
}

/// Records since the query last started on this node.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RecordCounts {
    /// Records read from the query's sources.
    pub read: u64,
    /// Records written to the query's sink.
    pub written: u64,
    pub read_per_second: u64,
    pub written_per_second: u64,
    /// Records restored from changelog topics.
    pub restored: u64,
    #[serde(flatten)]
    pub faults: ErrorCounts,
    /// Whether the query has a GROUP BY, and no row has had a key for it.
    #[serde(skip)]
    pub lacks_groups: bool,
    /// When the present interval began, with `read` and `written` at that time.
    #[serde(skip)]
    mark: Option<(Instant, u64, u64)>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TaskHealth {
    pub task: String,
    /// RUNNING, RESTORING, STANDBY or WARMING_UP.
    pub state: &'static str,
    /// The offsets left to read: of its inputs while it runs, else of its changelog. `None` if unknown.
    pub lag: Option<i64>,
    /// The event time up to which it has processed its input.
    #[serde(rename = "watermark")]
    pub watermark_ms: Option<i64>,
    /// The source topic on whose account its records wait.
    pub waits_for: Option<String>,
    /// That topic's partition whose time is behind the others.
    pub waits_for_partition: Option<i32>,
    #[serde(skip)]
    pub waiting_since: Option<Instant>,
    pub memory_bytes: usize,
    pub disk_bytes: u64,
}

/// How far a node's tasks of a persistent query have come, and what is in their way.
#[derive(Clone, Debug)]
pub struct QueryProgress {
    /// The event time up to which they have processed their input, in milliseconds since 1970.
    pub watermark_ms: Option<i64>,
    /// The input topics on whose account records wait.
    pub waits_for: BTreeSet<String>,
    /// An input topic for which a task has waited a minute or more, without processing anything.
    pub stalled_by: Option<String>,
    /// Why they have dropped rows lately, by the names of [`fault_counts`](crate::fault_counts), or `all_keys_null`.
    pub drop_reasons: Vec<&'static str>,
}

impl QueryHealth {
    /// Sums up the tasks. The watermark is that of the slowest task that has input left, since an idle task's
    /// watermark stands still. If all are idle, it is the greatest one.
    pub(crate) fn progress(&self) -> QueryProgress {
        let busy = self
            .tasks
            .iter()
            .filter(|task| task.state == "RUNNING" && (task.lag != Some(0) || task.waits_for.is_some()));
        let latest_ms = self.tasks.iter().filter_map(|task| task.watermark_ms).max();
        let is_stalled = |task: &&TaskHealth| {
            task.waiting_since
                .is_some_and(|since| since.elapsed() >= STALLED_AFTER)
        };
        let mut drop_reasons = self.counts.faults.drop_reasons(Instant::now());
        drop_reasons.extend(self.has_only_null_keys().then_some("all_keys_null"));
        QueryProgress {
            stalled_by: self
                .tasks
                .iter()
                .find(is_stalled)
                .and_then(|task| task.waits_for.clone()),
            watermark_ms: busy.map(|task| task.watermark_ms).min().unwrap_or(latest_ms),
            waits_for: self
                .tasks
                .iter()
                .filter_map(|task| task.waits_for.clone())
                .collect(),
            drop_reasons,
        }
    }

    /// Whether a GROUP BY has dropped all rows so far. Some rows without a key are normal, but not all.
    fn has_only_null_keys(&self) -> bool {
        let null_key = RecordErrorKind::NullKey.left_out_as();
        let mut accounts = self.accounts.values();
        self.counts.lacks_groups
            && accounts.clone().all(|account| account.written == 0)
            && accounts.any(|account| null_key.is_some_and(|reason| account.find(reason).is_some()))
    }

    /// Merges in the health of another worker.
    pub(crate) fn and(mut self, other: QueryHealth) -> QueryHealth {
        self.failure = self.failure.or(other.failure);
        self.extended_retention_ms = self.extended_retention_ms.max(other.extended_retention_ms);
        self.wait_error = self.wait_error.or(other.wait_error);
        self.tasks.extend(other.tasks);
        for (task, account) in other.accounts {
            // A worker that has failed still has the accounts of tasks that have moved since.
            let known = self.accounts.entry(task).or_default();
            if account.total() > known.total() {
                *known = account;
            }
        }
        self.tasks.sort_by(|a, b| a.task.cmp(&b.task));
        let (counts, more) = (&mut self.counts, other.counts);
        counts.read += more.read;
        counts.written += more.written;
        counts.read_per_second += more.read_per_second;
        counts.written_per_second += more.written_per_second;
        counts.restored += more.restored;
        counts.lacks_groups &= more.lacks_groups;
        counts.faults.add(more.faults);
        self
    }
}

impl RecordCounts {
    pub(crate) fn new(has_group_by: bool) -> RecordCounts {
        RecordCounts {
            lacks_groups: has_group_by,
            ..RecordCounts::default()
        }
    }

    /// Returns when the rates have to be updated next, or `None` if they stay 0 until more records arrive.
    pub(crate) fn measure_due(&self) -> Option<Instant> {
        let (since, read, written) = self.mark?;
        let is_still = (read, written) == (self.read, self.written)
            && (self.read_per_second, self.written_per_second) == (0, 0);
        (!is_still).then_some(since + RATE_INTERVAL)
    }

    /// Renews the rates, if an interval is over.
    pub(crate) fn measure(&mut self, now: Instant) {
        let (since, read, written) = *self.mark.get_or_insert((now, self.read, self.written));
        let passed = now - since;
        if passed >= RATE_INTERVAL {
            let rate = |count: u64| (count as f64 / passed.as_secs_f64()).ceil() as u64;
            self.read_per_second = rate(self.read - read);
            self.written_per_second = rate(self.written - written);
            self.mark = Some((now, self.read, self.written));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_stalled_after_waiting_for_a_minute() {
        for (waited, expected) in [(Duration::ZERO, None), (STALLED_AFTER, Some("t"))] {
            let task = TaskHealth {
                task: "0_0".to_owned(),
                state: "RUNNING",
                lag: Some(1),
                watermark_ms: None,
                waits_for: Some("t".to_owned()),
                waits_for_partition: None,
                waiting_since: Instant::now().checked_sub(waited),
                memory_bytes: 0,
                disk_bytes: 0,
            };
            let health = QueryHealth {
                tasks: vec![task],
                ..QueryHealth::default()
            };
            assert_eq!(health.progress().stalled_by.as_deref(), expected);
        }
    }

    #[test]
    fn rates_are_those_of_the_last_interval() {
        let (mut counts, start) = (RecordCounts::default(), Instant::now());
        counts.measure(start);
        (counts.read, counts.written) = (500, 50);
        counts.measure(start + RATE_INTERVAL);
        assert_eq!((counts.read_per_second, counts.written_per_second), (100, 10));
        assert_eq!(counts.measure_due(), Some(start + 2 * RATE_INTERVAL));
        counts.measure(start + 2 * RATE_INTERVAL);
        assert_eq!((counts.read_per_second, counts.written_per_second), (0, 0));
        assert_eq!(counts.measure_due(), None);
    }
}
