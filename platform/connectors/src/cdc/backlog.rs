//! Decides whether a poll of a stream may wait for the next one's commit, which saves syncs. Pure.

use klamm_connect_runtime::connector::FULL_POLL_RECORDS;

use super::signal::IncrementalProgress;

/// What a poll of a stream has read.
#[derive(Clone, Copy, Default)]
pub(crate) struct PollSummary {
    pub records: usize,
    /// Whether it has ended at its limit.
    pub is_full: bool,
    /// Whether it has read changes from the log, and not only a chunk of a snapshot.
    pub has_changes: bool,
}

impl PollSummary {
    /// The chunks of an incremental snapshot are a backlog too, but the changes between them may be live.
    pub(crate) fn has_backlog(self, snapshots: &IncrementalProgress) -> bool {
        match snapshots.tables.is_empty() || snapshots.paused {
            true => self.is_full,
            false => !self.has_changes && self.records >= FULL_POLL_RECORDS,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cdc::signal::TableSnapshot;

    #[test]
    fn changes_wait_only_in_a_full_poll_and_never_for_a_snapshot() {
        let mut snapshots = IncrementalProgress::default();
        let poll = |is_full, has_changes| PollSummary {
            records: 1024,
            is_full,
            has_changes,
        };
        assert!(poll(true, true).has_backlog(&snapshots));
        assert!(!poll(false, true).has_backlog(&snapshots));
        snapshots.tables.push_back(TableSnapshot::default());
        assert!(!poll(true, true).has_backlog(&snapshots));
        assert!(poll(false, false).has_backlog(&snapshots));
        assert!(!PollSummary::default().has_backlog(&snapshots));
        snapshots.paused = true;
        assert!(poll(true, true).has_backlog(&snapshots));
    }
}
