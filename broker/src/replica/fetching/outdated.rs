//! Finds the compacted logs that a follower has to copy anew, because they may have keys whose tombstones are gone.
//!
//! Tombstones and markers stay while a replica is not in sync. That does not help a log that returns from a backup, or one that
//! was no replica for a time. Such a log is older than `delete.retention.ms`, and the leader has compacted past its end.
//! Both hold for a replica that was only away too. So the leader also has to say that the log ends below
//! [`Partition::expirable_end`]; in doubt the log stays.

use std::collections::BTreeMap;

use klamm_protocol::record::Batch;
use klamm_storage::LogKey;

use crate::context::Context;
use crate::replica::partition::Partition;

/// For each compacted log that a leader has answered for: whether it was old then, and has not been in sync since.
#[derive(Default)]
pub(super) struct Outdated(BTreeMap<LogKey, bool>);

impl Outdated {
    /// Whether the next batches of the leader show that a log has to be emptied.
    pub fn is_shown_by(
        &mut self,
        cx: &Context,
        key: LogKey,
        partition: &Partition,
        batches: &[Batch],
        lacks_expirable: bool,
    ) -> bool {
        if !partition.config.cleanup_compact {
            return false;
        }
        let end = partition.log.log_end_offset();
        let is_suspect = self.0.entry(key).or_insert_with(|| is_old(cx, partition));
        // A replica that may lead has all committed records, and must keep them. The gaps in a mirror prove nothing.
        *is_suspect = *is_suspect && !may_lead(cx, key);
        if !*is_suspect || !lacks_expirable || !has_gap(end, batches) {
            return false;
        }
        *is_suspect = false;
        tracing::warn!(
            topic = &*partition.topic,
            partition = key.partition,
            "a compacted log is too old to be continued, and is copied anew"
        );
        true
    }

    /// This broker no longer follows a partition.
    pub fn forget(&mut self, key: LogKey) {
        self.0.remove(&key);
    }
}

/// Half of the time is enough, in either direction, as the clocks of brokers and producers may differ.
fn is_old(cx: &Context, partition: &Partition) -> bool {
    let newest_ms = partition.log.largest_timestamp_ms();
    newest_ms.is_some_and(|ms| ms.abs_diff(cx.now.unix_ms) >= partition.config.delete_retention_ms / 2)
}

fn may_lead(cx: &Context, key: LogKey) -> bool {
    let state = cx.partition_state(key.topic_id, key.partition);
    state.is_some_and(|state| state.isr.contains(&cx.broker()) || state.elr().contains(&cx.broker()))
}

/// Whether batches that follow on `end` lack an offset.
fn has_gap(end: i64, batches: &[Batch]) -> bool {
    let Some((first, last)) = batches.first().zip(batches.last()) else {
        return false;
    };
    let records = batches.iter().map(|batch| i64::from(batch.header().record_count));
    first.header().base_offset.min(end).saturating_add(records.sum()) <= last.header().last_offset()
}
