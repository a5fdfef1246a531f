//! The leader of a mirror appends the batches of another cluster.

use klamm_protocol::ErrorCode;
use klamm_protocol::record::Batch;
use klamm_storage::log_dir::losses::LOSSES_DIR;
use klamm_storage::{IoJob, ProducerState};

use super::{Marker, Partition, code_of_append, name};

impl Partition {
    /// Appends batches of another cluster to this mirror. They keep everything but the leader epoch, which is of this
    /// cluster. `from` is the offset that they were fetched from, `start` the first one that the other cluster has.
    ///
    /// # Errors
    /// OFFSET_OUT_OF_RANGE if they do not follow on this log.
    pub(crate) fn append_mirrored(
        &mut self,
        mut batches: Vec<Batch>,
        from: i64,
        start: i64,
        now_ms: i64,
        jobs: &mut Vec<IoJob>,
    ) -> Result<(), ErrorCode> {
        let end = self.log.log_end_offset();
        let is_behind = from == start && from > end;
        if from != end && !is_behind {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        // The other cluster's log may start in the middle of its first batch.
        let base = batches.first().map_or(from, |first| first.header().base_offset);
        let is_empty = self.log.log_start_offset() == end;
        if is_behind || is_empty && base < end {
            self.truncate_fully_and_start_at(base.min(from), jobs);
            self.log.assign_leader_epoch(self.leader_epoch);
        }
        if batches.is_empty() {
            return Ok(());
        }
        for batch in &mut batches {
            batch.assign(batch.header().base_offset, self.leader_epoch);
        }
        let bytes = batches.iter().map(|batch| batch.size() as u64).sum();
        let records = batches.iter().map(|batch| batch.header().record_count);
        let records = records.map(|count| u64::try_from(count).unwrap_or(0)).sum();
        let appended = self.log.append_replicated(batches, true, now_ms, jobs);
        let appended = appended.map_err(|error| code_of_append(&error))?;
        self.uncommitted.push_back((appended.last_offset + 1, bytes));
        self.counters.produced(records, bytes);
        Ok(())
    }

    /// Sets the records from `end` on aside, as a leader or as a follower.
    pub(crate) fn rewind(&mut self, end: i64, now_ms: i64, jobs: &mut Vec<IoJob>) {
        let log = name(&self.topic, self.log.key());
        tracing::warn!(
            "the standby's link ends {log} at offset {end}: any later records move to {LOSSES_DIR} (see `klamm lost`)"
        );
        self.log.keep_rewound(end, now_ms);
        self.discard_from(end, jobs);
    }

    /// Truncates the log at `end`, as a leader or as a follower.
    pub(crate) fn discard_from(&mut self, end: i64, jobs: &mut Vec<IoJob>) {
        match end <= self.log.log_start_offset() {
            true => self.truncate_fully_and_start_at(end, jobs),
            false => self.log.truncate_to(end, jobs),
        }
        self.on_truncated();
        self.epoch_start = self.epoch_start.min(self.log.log_end_offset());
        self.stable_seen = self.stable_seen.min(end);
        self.left_open.clear();
        if self.leads() {
            self.log.assign_leader_epoch(self.leader_epoch);
        }
        self.update_metrics();
    }

    /// Aborts the open transactions of a partition that has stopped being a mirror. Their coordinators are in the other
    /// cluster, so nothing would ever end them here.
    pub(crate) fn abort_mirrored(&mut self, now_ms: i64, jobs: &mut Vec<IoJob>) {
        let open: Vec<ProducerState> = self.log.open_transactions().collect();
        for open in open {
            let marker = Marker {
                producer_id: open.producer_id,
                producer_epoch: open.producer_epoch.saturating_add(1),
                commit: false,
                coordinator_epoch: open.coordinator_epoch.max(0),
                epoch_bumped: true,
            };
            if let Err(code) = self.append_marker(&marker, now_ms, jobs) {
                tracing::error!(topic = &*self.topic, producer_id = open.producer_id, %code, "a transaction stays open");
            }
        }
    }
}
