//! A follower appends, deletes and truncates records as its leader's responses say.

use klamm_protocol::record::Batch;
use klamm_storage::log_dir::losses::LOSSES_DIR;
use klamm_storage::{AppendError, IoJob};

use super::{Partition, name};

/// What a follower has done with a leader's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FollowerAppend {
    /// No new records.
    Nothing,
    /// New records, which are being written.
    Appended,
    /// Records were truncated, because the leader does not have them.
    Truncated,
    /// The records do not fit or could not be appended.
    Failed,
}

impl Partition {
    /// Appends records from the leader. `high_watermark` and `start` are the leader's high watermark and log start
    /// offset. `has_readers`: consumers may be sent to this follower. Call [`Partition::advance`] afterwards.
    pub(crate) fn append_followed(
        &mut self,
        batches: Vec<Batch>,
        (high_watermark, start): (i64, i64),
        has_readers: bool,
        now_ms: i64,
        jobs: &mut Vec<IoJob>,
    ) -> FollowerAppend {
        assert!(!self.leads(), "a leader copies no records from another broker");
        let followed = match batches.first().map(|first| *first.header()) {
            None => FollowerAppend::Nothing,
            Some(first) => {
                let end = self.log.log_end_offset();
                if self.log.log_start_offset().max(start) == end && first.base_offset < end {
                    // The leader's log starts in the middle of this batch. Records that end there are not the leader's.
                    self.truncate_fully_and_start_at(first.base_offset, jobs);
                }
                if self.log.last_epoch().is_none() {
                    // An empty log keeps the epoch of its deleted records, which may have been a wrong one.
                    self.log.forget_empty_epochs();
                }
                let known = self.uncommitted.len();
                let ends = batches
                    .iter()
                    .map(|batch| (batch.header().last_offset(), batch.size()));
                self.uncommitted
                    .extend(ends.map(|(last, size)| (last.saturating_add(1), size as u64)));
                let appended = match has_readers {
                    true => self.log.append_replicated(batches, true, now_ms, jobs),
                    false => self.log.append_uncached(&batches, true, now_ms, jobs),
                };
                match appended {
                    Ok(_) => FollowerAppend::Appended,
                    Err(error) => {
                        self.uncommitted.truncate(known);
                        if !matches!(error, AppendError::Closed) {
                            tracing::warn!(topic = &*self.topic, %error, "cannot append the records fetched from the leader");
                        }
                        return FollowerAppend::Failed;
                    }
                }
            }
        };
        self.leader_high_watermark = self.leader_high_watermark.max(high_watermark);
        self.leader_log_start = start;
        followed
    }

    /// Deletes the records that the leader has deleted, as far as they are committed here. Returns whether there were
    /// any. Called again whenever the high watermark moves.
    pub(crate) fn follow_log_start(&mut self, jobs: &mut Vec<IoJob>) -> bool {
        let before = self.log.deleted_end();
        let start = self
            .leader_log_start
            .min(self.high_watermark)
            .min(self.deletable_end());
        if start > before {
            self.log.delete_records_before(start, jobs);
            self.check_invariants();
        }
        self.log.deleted_end() > before
    }

    /// Truncates this log after a divergence. `end` is the end of `epoch` in the leader's log. With `keep_ms`, the
    /// present time, committed or acknowledged records are set aside.
    #[cold]
    pub(crate) fn truncate_to_leader(
        &mut self,
        (epoch, end): (i32, i64),
        keep_ms: Option<i64>,
        jobs: &mut Vec<IoJob>,
    ) {
        assert!(!self.leads(), "a leader does not truncate its log");
        let own = self.log.end_offset_for_epoch(epoch);
        let offset = match own {
            Some((known, own_end)) if known == epoch => end.min(own_end),
            Some((_, own_end)) => own_end,
            None => end,
        };
        let log = name(&self.topic, self.log.key());
        let promised_end = self.high_watermark.max(self.leader_acks.acknowledged_end());
        let keep_ms = keep_ms.filter(|_| offset.max(self.log.log_start_offset()) < promised_end);
        if let Some(missing) = self.log.missing_start().filter(|missing| offset <= missing.end) {
            // No record remains that could show whether the missing ones were the leader's.
            if let Some(now_ms) = keep_ms {
                self.log.keep_truncated(offset, now_ms);
            }
            return self.truncate_fully_and_start_at(offset.min(missing.start), jobs);
        }
        if let Some(now_ms) = keep_ms {
            let kind = if offset < self.high_watermark {
                "committed"
            } else {
                "acknowledged"
            };
            tracing::error!(
                "truncating {log} to offset {offset}, as the leader lacks {kind} records: they move to {LOSSES_DIR} (see `klamm lost`)"
            );
            self.log.truncate_and_keep(offset, now_ms, jobs);
        } else {
            tracing::info!("truncating {log} to offset {offset}, where it diverges from the leader's log");
            self.log.truncate_to(offset, jobs);
        }
        self.on_truncated();
    }

    /// Lowers the offsets that a truncation has left beyond the log's end.
    pub(super) fn on_truncated(&mut self) {
        let end = self.log.log_end_offset();
        self.high_watermark = self.high_watermark.min(end);
        self.leader_high_watermark = self.leader_high_watermark.min(end);
        self.written_seen = self.written_seen.min(end);
        self.leader_acks.truncate(end);
        self.fetchable_seen = self.fetchable_seen.min(end);
        self.expirable_end = self.expirable_end.min(end);
        self.uncommitted.retain(|(last, _)| *last <= end);
        if self.high_watermark < end && self.uncommitted.back().is_none_or(|(last, _)| *last < end) {
            self.uncommitted.push_back((end, 1));
        }
        self.check_invariants();
    }

    /// Drops all records and restarts the log at `offset`. Used when the leader's log starts after the end of this one.
    #[cold]
    pub(crate) fn truncate_fully_and_start_at(&mut self, offset: i64, jobs: &mut Vec<IoJob>) {
        self.log.truncate_fully_and_start_at(offset, jobs);
        if (self.log.log_start_offset(), self.log.log_end_offset()) != (offset, offset) {
            // The log is being closed, and stays as it is.
            return;
        }
        (self.high_watermark, self.written_seen) = (offset, offset);
        (self.leader_high_watermark, self.expirable_end) = (offset, offset);
        self.fetchable_seen = offset;
        self.uncommitted.clear();
        self.leader_acks.truncate(offset);
        self.check_invariants();
    }
}
