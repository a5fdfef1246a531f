//! Finds the compacted logs that a follower has to copy anew, because they may have keys whose tombstones are gone.
//!
//! Tombstones and markers stay while a replica is not in sync. That does not help a log that returns from a backup, or
//! one that was no replica for a time. So the leader reports whether a log ends below its [`Partition::expirable_end`].
//! If it does, and the next records have a gap, a tombstone or a marker may have been there. This check uses no clock.
//!
//! A leader that has copied such a gap knows an epoch only from its first remaining batch on. So it truncates a former
//! leader too little, which would keep records that were never committed. That log then ends where the next records
//! begin an epoch.

use klamm_protocol::record::Batch;
use klamm_storage::LogKey;

use super::may_lead;
use crate::context::Context;
use crate::replica::partition::Partition;

/// Whether a log may have a record that a missing tombstone has deleted, that a missing marker has ended, or that was
/// never committed.
#[cold]
pub(super) fn is_at_risk(cx: &Context, key: LogKey, partition: &Partition) -> bool {
    // A leader drops a tombstone only in a later compaction than the records that it deletes. So a log that is all from
    // this leader has none of them. Another leader may have compacted less.
    let is_fresh = partition.copied_in_epoch == Some(partition.leader_epoch);
    // A replica that may lead has all committed records, and must keep them. The gaps in a mirror are normal, so they
    // prove nothing.
    !is_fresh && !may_lead(cx, key)
}

/// Whether `batches` begin a later leader epoch than `last_epoch`, the last one of the log.
pub(super) fn begins_epoch(last_epoch: Option<i32>, batches: &[Batch]) -> bool {
    (last_epoch.zip(batches.first())).is_some_and(|(last, first)| first.header().leader_epoch > last)
}

/// Whether a leader epoch begins right after a gap in `batches`. The log ends at `end`, in `last_epoch`.
pub(super) fn hides_epoch_start(mut end: i64, mut last_epoch: Option<i32>, batches: &[Batch]) -> bool {
    batches.iter().map(Batch::header).any(|header| {
        let is_hidden = header.base_offset > end && Some(header.leader_epoch) > last_epoch;
        (end, last_epoch) = (header.last_offset() + 1, Some(header.leader_epoch));
        is_hidden
    })
}

/// Whether `batches` skip an offset, for a log that ends at `end`.
pub(super) fn has_gap(end: i64, batches: &[Batch]) -> bool {
    let Some((first, last)) = batches.first().zip(batches.last()) else {
        return false;
    };
    let records = batches.iter().map(|batch| i64::from(batch.header().record_count));
    first.header().base_offset.min(end).saturating_add(records.sum()) <= last.header().last_offset()
}
