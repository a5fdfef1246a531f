//! The rule by which every task recovers from errors. Pure.
//!
//! A connector only classifies its errors ([`ConnectError`](crate::ConnectError)). [`TaskRecovery`] decides when the task
//! starts again and what its status says, and [`WriteRetries`] whether a sink repeats a failed write or splits it.

use std::time::Duration;

use tokio::time::Instant;

use crate::connector::RetryHint;
use crate::settings::Settings;
use crate::task_warning::TaskWarning;

/// After a task has made progress for this long, its earlier failures no longer count.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// An attempt that fails after this long is reported at once. With long timeouts, further attempts would take minutes.
const SLOW_FAILURE: Duration = Duration::from_secs(10);

/// A task that has neither an error nor progress for this long is reported.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(120);

/// The pause after a write's first failure.
const WRITE_BACKOFF: Duration = Duration::from_millis(200);

/// After this many failed writes in a row, the task starts again. That frees its memory, and reads its secrets again.
const WRITE_ATTEMPTS: u32 = 8;

/// How long a task repeats a write of unknown outcome, if it could not form the same one after a restart. This outlasts
/// a failover. It has to end, since the task takes part in no rebalance meanwhile.
const REPEAT_UNCHANGED_FOR: Duration = Duration::from_secs(300);

/// After this many failed writes in a row, their size may be the cause.
const SPLIT_AFTER_FAILURES: u32 = 3;

/// After this many full writes in a row, a [`WriteLimit`] doubles.
const GROW_AFTER_WRITES: u32 = 8;

/// A connector's settings for retries.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RetryPolicy {
    /// After this many failures, the status reports them.
    attempts: i64,
    first_pause: Duration,
    pub pause_max: Duration,
    /// After this time the task fails for good; `None` for never.
    time_limit: Option<Duration>,
}

impl RetryPolicy {
    pub(crate) fn from_settings(settings: &Settings) -> RetryPolicy {
        // Only database connectors have their own settings for this.
        let own = |name, otherwise| {
            if settings.knows(name) {
                settings.number(name)
            } else {
                otherwise
            }
        };
        RetryPolicy {
            attempts: own("connection.attempts", 3),
            first_pause: Duration::from_millis(own("connection.backoff.ms", 1000).unsigned_abs()),
            pause_max: settings.millis("errors.retry.delay.max.ms"),
            time_limit: (settings.number("errors.retry.timeout") >= 0)
                .then(|| settings.millis("errors.retry.timeout")),
        }
    }

    /// The pause after a number of failures in a row.
    fn pause(&self, failures: u32) -> Duration {
        backoff(self.first_pause, failures).min(self.pause_max)
    }
}

/// The pause after a number of failures in a row: `first_pause` after the first, and twice as long after each
/// further one.
fn backoff(first_pause: Duration, failures: u32) -> Duration {
    debug_assert!(failures > 0, "a pause follows a failure");
    first_pause.saturating_mul(2u32.saturating_pow(failures - 1))
}

/// What a task remembers from one attempt to the next.
#[derive(Debug)]
pub(crate) struct TaskRecovery {
    /// The failed attempts since the task was last stable.
    failures: u32,
    failing_since: Option<Instant>,
    /// The first progress of the present attempt.
    working_since: Option<Instant>,
    /// The last progress, or else the beginning of the attempt.
    progress_at: Instant,
    /// The trace with which the task is FAILED.
    ///
    /// Invariant: only progress clears it. A connection alone proves nothing: a full or read-only server accepts one too.
    pub failure_trace: Option<String>,
    /// The warnings of the task while it is RUNNING.
    pub warnings: Vec<TaskWarning>,
    /// Whether a sink has begun to write records since its last progress.
    pub has_unwritten_records: bool,
    /// Whether the present attempt has ended for a lack of memory that may pass.
    pub lacks_memory: bool,
    pub write_limit: WriteLimit,
}

/// What follows a failed attempt.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NextAttempt {
    pub pause: Duration,
    /// Whether the status has to show the error.
    pub is_reported: bool,
    /// Whether `errors.retry.timeout` has passed.
    pub is_too_late: bool,
}

impl TaskRecovery {
    pub(crate) fn new(now: Instant) -> TaskRecovery {
        TaskRecovery {
            failures: 0,
            failing_since: None,
            working_since: None,
            progress_at: now,
            failure_trace: None,
            warnings: Vec::new(),
            has_unwritten_records: false,
            lacks_memory: false,
            write_limit: WriteLimit::default(),
        }
    }

    pub(crate) fn begin_attempt(&mut self, now: Instant) {
        self.working_since = None;
        self.progress_at = now;
        self.warnings.clear();
    }

    /// The task has copied records, or found that there are none. Returns whether that changes its status.
    pub(crate) fn on_progress(&mut self, now: Instant) -> bool {
        self.progress_at = now;
        self.has_unwritten_records = false;
        if now - *self.working_since.get_or_insert(now) > STABLE_AFTER {
            self.failures = 0;
            self.failing_since = None;
        }
        self.failure_trace.take().is_some()
    }

    /// A rebalance has refused a write. That is no failure, and the records may have to wait for their batch once more.
    ///
    /// So a task that is not FAILED forgets the write, and reading the records again counts as progress.
    pub(crate) fn on_rebalance(&mut self) {
        self.has_unwritten_records &= self.failure_trace.is_some();
    }

    /// Counts a failed attempt of the task, and decides about the next one.
    pub(crate) fn on_failure(&mut self, policy: &RetryPolicy, now: Instant) -> NextAttempt {
        self.failures = self.failures.saturating_add(1);
        let failing_for = now - *self.failing_since.get_or_insert(now);
        NextAttempt {
            pause: policy.pause(self.failures),
            is_reported: self.failure_trace.is_some()
                || i64::from(self.failures) >= policy.attempts
                || now - self.progress_at >= SLOW_FAILURE,
            is_too_late: policy.time_limit.is_some_and(|limit| failing_for >= limit),
        }
    }

    /// When the task counts as stalled, unless it makes progress; `None` while its status shows an error anyway.
    pub(crate) fn stalls_at(&self) -> Option<Instant> {
        self.failure_trace
            .is_none()
            .then(|| self.progress_at + STALLED_AFTER)
    }
}

/// The most records in one write. It halves when a batch is split, and grows back while writes succeed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteLimit {
    records_max: Option<usize>,
    full_writes: u32,
}

impl WriteLimit {
    pub(crate) fn records_max(self) -> usize {
        self.records_max.unwrap_or(usize::MAX)
    }

    pub(crate) fn on_split(&mut self, records: usize) {
        debug_assert!(records > 1, "a single record cannot be split");
        self.records_max = Some(records.div_ceil(2));
        self.full_writes = 0;
    }

    /// Counts a successful write if it was as large as the limit, and doubles the limit after enough of them.
    pub(crate) fn on_written(&mut self, records: usize) {
        self.full_writes += u32::from(records >= self.records_max());
        if self.full_writes == GROW_AFTER_WRITES {
            self.records_max = self.records_max().checked_mul(2);
            self.full_writes = 0;
        }
    }
}

/// How the other system can recognise a repeated write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteKind {
    /// At best by an id that a restart of the task may change.
    Unannounced,
    /// By the id of a batch that this task has formed.
    NewBatch,
    /// By the id of a batch that an earlier task has announced, and may have written.
    RepeatedBatch,
}

/// A sink's failed writes since its last successful one.
#[derive(Debug)]
pub(crate) struct WriteRetries {
    failures: u32,
    /// How many of the last ones may be due to their size.
    size_failures: u32,
    /// Whether the other system may have the batch already. It would not recognise the halves, and store them again.
    may_be_written: bool,
    /// Whether [`REPEAT_UNCHANGED_FOR`] applies.
    delays_restart: bool,
}

/// What follows a failed write.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NextWrite {
    Repeat {
        pause: Duration,
    },
    Split {
        pause: Duration,
    },
    RestartTask,
    /// The task starts again with half the [`WriteLimit`]. An announced batch is still repeated whole.
    RestartSmaller,
}

impl WriteRetries {
    pub(crate) fn new(kind: WriteKind, policy: &RetryPolicy) -> WriteRetries {
        WriteRetries {
            failures: 0,
            size_failures: 0,
            may_be_written: kind == WriteKind::RepeatedBatch,
            // `errors.retry.timeout` counts from the first restart.
            delays_restart: kind == WriteKind::Unannounced && policy.time_limit.is_none(),
        }
    }

    pub(crate) fn may_be_written(&self) -> bool {
        self.may_be_written
    }

    /// Whether the status has to show the last error.
    pub(crate) fn is_reported(&self, failing_for: Duration) -> bool {
        self.failures >= WRITE_ATTEMPTS || failing_for >= SLOW_FAILURE
    }

    /// Notes a failed write of this many records, and decides what follows.
    ///
    /// A write that the other system may have stored is never split. One that it has refused for its size is
    /// split at once, which counts as no failure.
    pub(crate) fn on_failure(&mut self, hint: RetryHint, records: usize, failing_for: Duration) -> NextWrite {
        use RetryHint::{Divisible, MaybeTooLarge, NotSent, TooLarge, TooLargeAndReplaceable, Unchanged};
        match hint {
            Unchanged | MaybeTooLarge => self.may_be_written = true,
            TooLargeAndReplaceable => self.may_be_written = false,
            Divisible | NotSent | TooLarge => {}
        }
        let can_split = records > 1 && !self.may_be_written;
        if can_split && matches!(hint, TooLarge | TooLargeAndReplaceable) {
            return NextWrite::Split {
                pause: Duration::ZERO,
            };
        }
        self.failures += 1;
        self.size_failures = match hint {
            MaybeTooLarge | TooLarge => self.size_failures + 1,
            _ => 0,
        };
        let pause = backoff(WRITE_BACKOFF, self.failures.min(WRITE_ATTEMPTS - 1));
        // After a restart, the other system might not recognise the write, and store it twice.
        let keeps_write = self.delays_restart && self.may_be_written && failing_for < REPEAT_UNCHANGED_FOR;
        if records > 1 && self.size_failures >= WRITE_ATTEMPTS {
            NextWrite::RestartSmaller
        } else if self.failures >= WRITE_ATTEMPTS && !keeps_write {
            NextWrite::RestartTask
        } else if can_split && hint == Divisible && self.failures >= SPLIT_AFTER_FAILURES {
            NextWrite::Split { pause }
        } else {
            NextWrite::Repeat { pause }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{Setting, SettingTables, Type};
    use crate::worker::common_settings::CONNECTOR;

    const PLAIN: SettingTables = &[CONNECTOR];
    const DATABASE: SettingTables = &[
        CONNECTOR,
        &[Setting::new("connection.backoff.ms", Type::Number, "1000", "")],
    ];

    fn retries(tables: SettingTables, raw_config: &[(&str, &str)]) -> RetryPolicy {
        let required = [("name", "n"), ("connector.class", "c")];
        let raw_config = required.iter().chain(raw_config);
        let raw_config = raw_config.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        RetryPolicy::from_settings(&Settings::check(tables, &raw_config.collect()).unwrap())
    }

    #[test]
    fn pauses_begin_and_end_where_the_settings_say() {
        let seconds = Duration::from_secs;
        let redis = retries(PLAIN, &[]);
        assert_eq!([1, 2, 7, 99].map(|n| redis.pause(n)), [1, 2, 60, 60].map(seconds));
        assert_eq!(redis.time_limit, None);
        let raw_config = [
            ("connection.backoff.ms", "10000"),
            ("errors.retry.delay.max.ms", "15000"),
        ];
        let jdbc = retries(DATABASE, &raw_config);
        assert_eq!([1, 2, 3].map(|n| jdbc.pause(n)), [10, 15, 15].map(seconds));
        let none = retries(DATABASE, &[("errors.retry.timeout", "0")]);
        assert_eq!(none.time_limit, Some(Duration::ZERO));
    }

    #[test]
    fn only_progress_ends_a_failure_and_only_lasting_progress_forgets_it() {
        let policy = retries(PLAIN, &[("errors.retry.timeout", "30000")]);
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut task = TaskRecovery::new(start);
        assert_eq!(
            [1, 2, 3].map(|n| task.on_failure(&policy, at(n)).is_reported),
            [false, false, true]
        );
        task.failure_trace = Some("full".to_owned());
        task.begin_attempt(at(4));
        assert_eq!(task.stalls_at(), None);
        assert!(task.on_progress(at(5)));
        assert_eq!(task.stalls_at(), Some(at(125)));
        assert!(task.on_failure(&policy, at(31)).is_too_late);

        task.begin_attempt(at(32));
        task.on_progress(at(33));
        task.on_progress(at(100));
        let expected = NextAttempt {
            pause: Duration::from_secs(1),
            is_reported: false,
            is_too_late: false,
        };
        assert_eq!(task.on_failure(&policy, at(101)), expected);
    }

    /// The steps after failures that are 30 seconds apart. A dot stands for a repetition.
    fn steps(kind: WriteKind, hints: &[RetryHint], records: usize, policy: &RetryPolicy) -> String {
        let mut retries = WriteRetries::new(kind, policy);
        let step = |(hint, number): (&RetryHint, u64)| match retries.on_failure(
            *hint,
            records,
            Duration::from_secs(30 * number),
        ) {
            NextWrite::Repeat { .. } => ".",
            NextWrite::Split { .. } => "split",
            NextWrite::RestartTask => "restart",
            NextWrite::RestartSmaller => "smaller",
        };
        hints.iter().zip(1..).map(step).collect()
    }

    #[test]
    fn a_batch_is_split_only_if_the_other_system_need_not_recognise_it() {
        use RetryHint::{Divisible, MaybeTooLarge, NotSent, TooLarge, TooLargeAndReplaceable, Unchanged};
        use WriteKind::{NewBatch, RepeatedBatch, Unannounced};
        let policy = retries(PLAIN, &[]);
        for (kind, hints, expected) in [
            (Unannounced, &[Divisible; 3][..], "..split"),
            (Unannounced, &[MaybeTooLarge; 8], ".......smaller"),
            (Unannounced, &[NotSent; 8], ".......restart"),
            (NewBatch, &[NotSent, TooLarge], ".split"),
            (NewBatch, &[Unchanged, Divisible, Divisible], "..."),
            (NewBatch, &[Unchanged, TooLarge, TooLarge, TooLarge], "...."),
            (NewBatch, &[Unchanged; 8], ".......restart"),
            (RepeatedBatch, &[TooLarge; 8], ".......smaller"),
            (RepeatedBatch, &[TooLargeAndReplaceable], "split"),
        ] {
            assert_eq!(steps(kind, hints, 9, &policy), expected, "{kind:?} {hints:?}");
        }
        assert_eq!(steps(NewBatch, &[TooLarge; 8], 1, &policy), ".......restart");
    }

    #[test]
    fn a_write_whose_response_was_lost_stays_the_same_during_a_failover() {
        let mut hints = [RetryHint::NotSent; 10];
        hints[0] = RetryHint::MaybeTooLarge;
        let unlimited = retries(PLAIN, &[]);
        assert_eq!(
            steps(WriteKind::Unannounced, &hints, 9, &unlimited),
            ".........restart"
        );
        let limited = retries(PLAIN, &[("errors.retry.timeout", "0")]);
        assert_eq!(
            steps(WriteKind::Unannounced, &hints[..8], 9, &limited),
            ".......restart"
        );
    }

    #[test]
    fn after_a_rebalance_only_a_failed_task_has_to_prove_itself_by_a_write() {
        for has_failed in [false, true] {
            let mut task = TaskRecovery::new(Instant::now());
            task.has_unwritten_records = true;
            task.failure_trace = has_failed.then(|| "full".to_owned());
            task.on_rebalance();
            assert_eq!(task.has_unwritten_records, has_failed);
        }
    }

    #[test]
    fn writes_grow_back_after_an_outage() {
        let mut limit = WriteLimit::default();
        limit.on_split(2);
        assert_eq!(limit.records_max(), 1);
        for _ in 0..10 * GROW_AFTER_WRITES {
            limit.on_written(limit.records_max());
        }
        assert_eq!(limit.records_max(), 1024);
    }
}
