//! What a log does for its [tier](crate::tier). The log itself has only the local part: its start is the first offset on
//! the disk.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{Log, LogPhase};
use crate::io_queue::IoJob;
use crate::tier::upload::{BLOCK_BYTES, OBJECT_BYTES};
use crate::tier::{CompactionPolicy, Tier, UploadJob};

/// A topic with small segments gets blocks of this part of a segment, so that its retention stays as exact.
const BLOCKS_IN_SEGMENT: u64 = 4;

/// The most segments in one upload.
const SEGMENTS_MAX: usize = 256;

/// A segment with records, as retention sees it.
#[derive(Clone, Copy, Debug)]
pub struct SegmentSummary {
    /// Its base offset.
    pub start: i64,
    /// The base offset of the next segment, or the log end offset.
    pub end: i64,
    /// Its size.
    pub bytes: u64,
    /// Its largest timestamp; without any, when it was last written. Milliseconds since 1970.
    pub newest_ms: i64,
    /// When it was last written.
    pub modified_ms: i64,
    /// Whether appends go to it.
    pub is_active: bool,
}

impl Log {
    /// The segments with records, oldest first.
    pub fn summaries(&self) -> impl Iterator<Item = SegmentSummary> {
        let ends = self.segments.keys().skip(1).copied().map(Some).chain([None]);
        let with_records = self
            .segments
            .values()
            .zip(ends)
            .filter(|(state, _)| state.layout.size > 0);
        with_records.map(|(state, next_base)| SegmentSummary {
            start: state.segment.base_offset,
            end: next_base.unwrap_or(self.log_end_offset),
            bytes: state.layout.size,
            newest_ms: state.largest_timestamp_ms(),
            modified_ms: state.modified_ms,
            is_active: next_base.is_none(),
        })
    }

    /// Closes the active segment, so that it can be uploaded or deleted.
    pub fn close_segment(&mut self, now_ms: i64, jobs: &mut Vec<IoJob>) {
        if self.phase == LogPhase::Open && self.truncation.is_none() && self.active().1.layout.size > 0 {
            self.now_ms = now_ms;
            self.roll(self.log_end_offset, None, jobs);
        }
    }

    /// Uploads the first batches that the tier lacks, below `bound`. That is at most the last stable offset. `attempt`
    /// is the leader epoch and a random number. `None` if there is nothing to upload.
    pub fn upload(
        &self,
        tier: Tier,
        topic: &str,
        bound: i64,
        attempt: (i32, u64),
        now_ms: i64,
    ) -> Option<UploadJob> {
        let offsets = tier.pointer.end.max(self.log_start_offset)..bound.min(self.written_end());
        if offsets.is_empty() || self.truncation.is_some() {
            return None;
        }
        let job = |offsets| self.upload_of(tier.clone(), topic, offsets, attempt, now_ms);
        let newest_start = tier
            .pointer
            .newest_start()
            .filter(|start| *start >= self.log_start_offset);
        Some(UploadJob {
            replacement: newest_start
                .and_then(|start| job(start..offsets.end))
                .map(Box::new),
            ..job(offsets)?
        })
    }

    fn upload_of(
        &self,
        tier: Tier,
        topic: &str,
        offsets: Range<i64>,
        attempt: (i32, u64),
        now_ms: i64,
    ) -> Option<UploadJob> {
        let first = self.segments.range(..=offsets.start).next_back();
        let first = first.map_or(offsets.start, |(base_offset, _)| *base_offset);
        let written = self
            .segments
            .range(first..offsets.end)
            .filter(|(_, state)| state.written > 0);
        let (mut extents, mut bytes) = (Vec::new(), 0);
        for (base_offset, state) in written.take(SEGMENTS_MAX) {
            extents.push(state.extent());
            // Most of the first segment may be uploaded already.
            bytes += if *base_offset < offsets.start {
                0
            } else {
                state.written
            };
            if bytes >= OBJECT_BYTES {
                break;
            }
        }
        let extents_end = extents
            .last()
            .and_then(|last| self.end_of(last.segment.base_offset));
        let extents_end = extents_end.filter(|end| *end <= offsets.end);
        Some(UploadJob {
            extents_end: extents_end.map(|end| (end, self.epochs.epoch_of(end - 1).unwrap_or(-1))),
            replacement: None,
            is_compacted: self.config.compact,
            fs: Arc::clone(&self.fs),
            tier,
            topic: topic.to_owned(),
            leader_epoch: attempt.0,
            nonce: attempt.1,
            with_aborted: self
                .aborted_transactions(offsets.start, offsets.end)
                .ok()?
                .indexes,
            offsets,
            extents,
            block_bytes: self.block_bytes(),
            now_ms,
            producer_expiration_ms: self.config.producer_expiration_ms,
        })
    }

    fn block_bytes(&self) -> u64 {
        BLOCK_BYTES.min(self.config.segment_bytes / BLOCKS_IN_SEGMENT)
    }

    /// How its tier is compacted; `None` if it is not.
    pub fn tier_compaction(&self) -> Option<CompactionPolicy> {
        self.config.compact.then(|| CompactionPolicy {
            min_dirty_percent: self.config.min_dirty_percent,
            min_lag_ms: self.config.min_compaction_lag_ms,
            max_lag_ms: self.config.max_compaction_lag_ms,
            delete_retention_ms: self.config.delete_retention_ms,
            block_bytes: self.block_bytes(),
        })
    }

    /// The next [`Log::truncate_fully_and_start_at`] for this offset begins with these [`Tier::producers`].
    pub fn start_at_tier(&mut self, offset: i64, producers: Option<Bytes>) {
        self.had_producers |= producers.is_some();
        self.first_snapshot = producers.map(|snapshot| Box::new((offset, snapshot)));
    }
}
