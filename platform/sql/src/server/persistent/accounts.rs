//! [`TaskAccounts`]: the [`RecordAccount`]s of a worker's active tasks.
//!
//! Each transaction writes what it has counted to the query's topic of offsets, so a record counts once, and the counts move
//! with the tasks. Only the sum over all tasks has a meaning: the tasks of a worker share its record cache, so it adds all
//! its counts to the first one.

use klamm_monitoring::account::{Reason, RecordAccount, RecordPosition};
use klamm_support::clock::unix_ms;

use super::health::RecordCounts;
use crate::engine::RecordErrorKind;
use crate::server::processing_log::ErrorOrigin;
use crate::server::saved_offsets::AccountsByTask;

#[derive(Default)]
pub(crate) struct TaskAccounts {
    /// As of the last commit that has begun.
    saved: AccountsByTask,
    /// What no transaction has yet.
    pub unsaved: RecordAccount,
    /// The records that a filter has dropped, beyond `unsaved`.
    pub filtered: u64,
    /// How many records of the worker's [`RecordCounts`] are in the accounts.
    counted_read: u64,
    counted_written: u64,
}

impl TaskAccounts {
    /// Replaces the accounts by those of a new assignment.
    pub(crate) fn assign(&mut self, tasks: Vec<String>, mut loaded: AccountsByTask) {
        self.saved.clear();
        for task in tasks {
            let account = loaded.remove(&task).unwrap_or_default();
            self.saved.insert(task, account);
        }
    }

    /// Counts an error, if it leaves its record out. A record of a repartition topic gets no position: it is deleted within
    /// a minute, and does not tell its source's offset.
    pub(crate) fn note(&mut self, error: RecordErrorKind, origin: Option<ErrorOrigin<'_>>) {
        if let Some(reason) = error.left_out_as() {
            let origin = origin.filter(|origin| origin.source.is_some());
            let position = |origin: ErrorOrigin<'_>| {
                RecordPosition::new(origin.topic, origin.record.partition, origin.record.offset)
            };
            self.unsaved.leave_out(reason, 1, origin.map(position), unix_ms());
        }
    }

    /// Adds the unsaved counts to a task, and returns its account for the transaction. `None` if nothing has changed.
    pub(crate) fn save(&mut self, counts: &RecordCounts) -> Option<(&str, &RecordAccount)> {
        self.collect(counts);
        let (task, account) = self.saved.iter_mut().next()?;
        if self.unsaved.total() == 0 {
            return None;
        }
        account.add(&std::mem::take(&mut self.unsaved));
        Some((task, account))
    }

    /// The accounts with all counts so far.
    pub(crate) fn present(&mut self, counts: &RecordCounts) -> AccountsByTask {
        self.collect(counts);
        let mut present = self.saved.clone();
        if let Some(first) = present.values_mut().next() {
            first.add(&self.unsaved);
        }
        present
    }

    fn collect(&mut self, counts: &RecordCounts) {
        self.unsaved.read += counts.read - std::mem::replace(&mut self.counted_read, counts.read);
        self.unsaved.written += counts.written - std::mem::replace(&mut self.counted_written, counts.written);
        let filtered = std::mem::take(&mut self.filtered);
        self.unsaved
            .leave_out(Reason::FILTERED, filtered, None, unix_ms());
    }
}
