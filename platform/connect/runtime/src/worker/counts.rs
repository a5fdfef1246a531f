//! What a task counts: its records and its errors.

use klamm_monitoring::account::RecordAccount;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// What Kafka Connect's `task-error-metrics` count beside the skipped records (KIP-298).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ErrorTotals {
    /// Records that have stopped the task.
    pub fatal: u64,
    /// Errors that `errors.log.enable` has written to the log.
    pub logged: u64,
    /// Writes and starts that were tried again.
    pub retries: u64,
    /// Records for the dead letter queue.
    pub dead_letters: u64,
    /// Those of them that could not be written.
    pub dead_letter_failures: u64,
    /// The time of the latest fatal error, in milliseconds since 1970.
    pub fatal_ms: i64,
}

/// The counts of a task, as the status topic has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TaskCounts {
    pub records: RecordAccount,
    pub errors: ErrorTotals,
}

impl TaskCounts {
    pub(super) fn add(&mut self, other: &TaskCounts) {
        self.records.add(&other.records);
        let errors = &mut self.errors;
        errors.fatal += other.errors.fatal;
        errors.logged += other.errors.logged;
        errors.retries += other.errors.retries;
        errors.dead_letters += other.errors.dead_letters;
        errors.dead_letter_failures += other.errors.dead_letter_failures;
        errors.fatal_ms = errors.fatal_ms.max(other.errors.fatal_ms);
    }
}

/// What a task of this worker has counted beyond the status topic.
#[derive(Debug, Default)]
pub(crate) struct UnsavedCounts {
    /// The sum that is being written, or whose write has failed. It stands for the topic's record meanwhile.
    pub(super) saving: Option<TaskCounts>,
    pub(super) added: TaskCounts,
}

/// Wakes the saver of a task.
#[derive(Debug, Default)]
pub(crate) struct SaveSignals {
    pub(super) counted: Notify,
    pub(super) lost: Notify,
}
