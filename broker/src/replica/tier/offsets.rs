//! The offsets of a partition over both tiers, and reads that may reach the bucket.
//!
//! The log has the local part, and followers delete what their leader has deleted there. The log start offset that
//! clients see is that of the committed pointer.

use std::ops::Range;

use klamm_consensus::PartitionState;
use klamm_protocol::ErrorCode;
use klamm_storage::tier::TierPointer;
use klamm_storage::{AbortedJob, FetchedBatches, LogKey, LogRead, LookupJob, TimestampLookup};

use super::cache::{self, CacheRead};
use crate::context::Context;
use crate::replica::{Partition, ReplicaShard, Replicas};

/// Changes whenever a compaction may have removed records of a partition, on the disk or in the tier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CompactionProgress {
    compacted_to: i64,
    tier_generation: Option<i32>,
}

impl CompactionProgress {
    /// The offset before which compaction may have removed records since `earlier`. It is `i64::MAX` if any record may
    /// be gone, as after a compaction in the tier.
    pub(crate) fn removed_before(self, earlier: CompactionProgress) -> i64 {
        // After a compaction that has failed halfway, the log counts as not compacted.
        match self.tier_generation == earlier.tier_generation && self.compacted_to >= earlier.compacted_to {
            true => self.compacted_to,
            false => i64::MAX,
        }
    }
}

impl Partition {
    /// The committed pointer to the partition's objects in the bucket; `None` if it has no tier.
    pub(crate) fn pointer(&self) -> Option<&TierPointer> {
        self.tier.as_ref().map(|tier| &tier.committed.pointer)
    }

    pub(crate) fn compaction_progress(&self) -> CompactionProgress {
        CompactionProgress {
            compacted_to: self.log.compacted_to(),
            tier_generation: self.pointer().map(|pointer| pointer.generation),
        }
    }

    /// The first offset that clients can read.
    pub(crate) fn start_offset(&self) -> i64 {
        let local = self.log.log_start_offset();
        match self.pointer() {
            None => self.lost_end().unwrap_or(local),
            Some(pointer) if pointer.is_empty() && self.leads() => pointer.start.max(local),
            // A follower's pointer may be older than what its leader has deleted from the disk, or newer than its log.
            Some(pointer) => pointer.start.min(self.high_watermark()),
        }
    }

    /// The log start offset once all DeleteRecords so far are committed.
    pub(crate) fn deleting_to(&self) -> i64 {
        self.start_offset().max(self.requested_start())
    }

    pub(super) fn requested_start(&self) -> i64 {
        let request = self.tier.as_ref().map(|tier| tier.requested_start);
        request
            .filter(|(epoch, _)| *epoch == self.leader_epoch)
            .map_or(0, |(_, offset)| offset)
    }

    /// The offset from which records have to stay on the disk, because this broker's bucket may not be the one that has
    /// them. Finding one object there is enough for all later ones, as each upload reads the previous object unless the
    /// tier is empty.
    pub(in crate::replica) fn deletable_end(&self) -> i64 {
        match &self.tier {
            Some(tier) if tier.seen_end <= tier.committed.pointer.start => tier.committed.pointer.start,
            // The metadata with the first pointer has not reached this broker yet.
            None if self.config.tier.is_some() => 0,
            _ => i64::MAX,
        }
    }

    /// Whether this offset is only in the bucket.
    pub(crate) fn is_remote_only(&self, offset: i64) -> bool {
        let local = self.log.log_start_offset();
        self.pointer()
            .is_some_and(|pointer| !pointer.is_empty() && offset < local.min(pointer.end))
    }

    /// Whether the tier has records that this log lacks or contradicts, after an unclean election or with a lost disk.
    /// The tier wins, as it has only acknowledged records: the replica does not lead before it starts at its end.
    pub(in crate::replica) fn lacks_tier(&self, state: &PartitionState) -> bool {
        self.pointer().is_some_and(|pointer| {
            let is_comparable = state.is_recovering && !pointer.is_empty() && pointer.last_epoch >= 0;
            let epochs = self.log.leader_epochs();
            self.log.log_end_offset() < pointer.end
                || (is_comparable && epochs.contradicts(pointer.end - 1, pointer.last_epoch))
        })
    }
}

/// What records are read for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadPurpose {
    /// The reader only needs their size now, and reads them later.
    Size,
    Uncommitted,
    /// The reader also needs the aborted transactions among them.
    Committed,
}

impl ReadPurpose {
    pub(crate) fn of(is_committed: bool) -> ReadPurpose {
        if is_committed {
            ReadPurpose::Committed
        } else {
            ReadPurpose::Uncommitted
        }
    }
}

impl ReplicaShard {
    /// Whether readers have asked for downloads that have not begun.
    pub(crate) fn awaits_downloads(&self) -> bool {
        self.has_read_tier.take() && self.downloads.lock().has_queued()
    }

    /// Where a read of this many records ends, if they are in the log's tail or in a downloaded block.
    pub(crate) fn end_in_memory(
        &self,
        (key, partition): (LogKey, &Partition),
        from: i64,
        records: i64,
    ) -> Option<i64> {
        match partition.tier.as_ref().filter(|_| partition.is_remote_only(from)) {
            Some(tier) => {
                let source = (key, tier.committed.id, tier.committed.pointer.generation);
                self.downloads.lock().end_of_records(source, from, records)
            }
            None => partition
                .log
                .batch_end_in_memory(from.saturating_add(records - 1)),
        }
    }

    /// Reads records of either tier. With [`ReadPurpose::Committed`], also finds the aborted transactions among them, if
    /// there may be any. Records that have to be downloaded are left out; readers that wait for the partition are woken
    /// later.
    pub(crate) fn read(
        &self,
        cx: &Context,
        (key, partition): (LogKey, &Partition),
        offsets: Range<i64>,
        (max_bytes, at_least_one): (usize, bool),
        reading: ReadPurpose,
    ) -> Result<(LogRead, Option<AbortedJob>), ErrorCode> {
        let committed = reading == ReadPurpose::Committed;
        let (mut from, local) = (offsets.start, partition.log.log_start_offset());
        if partition.tier.is_some() && from < partition.start_offset() {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        if let Some(tier) = partition.tier.as_ref().filter(|_| partition.is_remote_only(from)) {
            let request = CacheRead {
                source: (key, tier.committed.id, tier.committed.pointer.generation),
                offsets,
                max_bytes,
                at_least_one,
                is_peek: reading == ReadPurpose::Size,
                ahead_to: local.min(tier.committed.pointer.end),
            };
            let limits = (cx.config.tier.cache_bytes, cx.config.tier.reads_max);
            let found = self.downloads.lock().read(&request, limits, cx.now.elapsed_ms);
            self.has_read_tier.set(true);
            let (extents, aborted) = match found {
                cache::Lookup::Hit(extents, aborted) => (extents, aborted),
                cache::Lookup::Failed => return Err(ErrorCode::KAFKA_STORAGE_ERROR),
                cache::Lookup::Missing => {
                    let nothing = FetchedBatches {
                        next_offset: from,
                        ..FetchedBatches::default()
                    };
                    (nothing, Vec::new())
                }
            };
            let aborted = (committed && !aborted.is_empty()).then(|| partition.log.known_aborted(aborted));
            return Ok((LogRead::Ready(extents), aborted));
        }
        if from < local && partition.config.tier.is_some() {
            if !partition.leads() {
                // The metadata with the pointer to these records has not reached this broker yet.
                return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
            // Neither tier has these offsets, and readers go on after them as after a compaction.
            from = if from >= partition.start_offset() {
                local
            } else {
                from
            };
        }
        if partition
            .lost_end()
            .is_some_and(|lost_end| (lost_end..local).contains(&from))
        {
            // Another replica may have these records. After OFFSET_OUT_OF_RANGE, a consumer would skip them.
            return Err(ErrorCode::KAFKA_STORAGE_ERROR);
        }
        let read = partition.read(from, offsets.end, max_bytes, at_least_one)?;
        // Created at the same time as the read. If the log is truncated before the job runs, the job fails instead of
        // missing transactions.
        let aborted =
            (committed && from < offsets.end).then(|| partition.log.aborted_transactions(from, offsets.end));
        let aborted = aborted.transpose().or(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER))?;
        Ok((read, aborted.filter(|job| !job.is_empty())))
    }
}

impl Replicas {
    /// Looks up an offset by time, in both tiers.
    pub(crate) fn find(
        &self,
        cx: &Context,
        (key, partition): (LogKey, &Partition),
        what: TimestampLookup,
        bound: i64,
    ) -> Result<LookupJob, ErrorCode> {
        if matches!(what, TimestampLookup::AtOrAfter(ms) if partition.log.may_lack_timestamp(ms)) {
            return Err(ErrorCode::KAFKA_STORAGE_ERROR);
        }
        let job = partition
            .log
            .find(what, bound)
            .map_err(|_| ErrorCode::KAFKA_STORAGE_ERROR)?;
        Ok(match &partition.tier {
            Some(tier) => job.with_tier(self.tiers.open(cx, key, &tier.committed)),
            None => job,
        })
    }
}
