//! Decides when to compact a log, and applies the result; the work itself is in [`crate::compaction`].

use std::sync::Arc;

use super::{Log, LogConfig, LogPhase, SegmentState};
use crate::compaction::throttle::IoThrottle;
use crate::compaction::{CompactJob, CompactionResult, MergedSegments, SwapJob};
use crate::io_queue::{IoJob, IoWork};
use crate::segment::{SEGMENT_BYTES_MAX, Segment};
use crate::sidecars::{SegmentExtent, SegmentInfo};

/// Segments that may become one.
struct SegmentGroup {
    extents: Vec<SegmentExtent>,
    first_offset: i64,
    bytes: u64,
    index_bytes: u64,
    time_index_bytes: u64,
}

impl SegmentGroup {
    fn new(first_offset: i64) -> SegmentGroup {
        SegmentGroup {
            extents: Vec::new(),
            first_offset,
            bytes: 0,
            index_bytes: 0,
            time_index_bytes: 0,
        }
    }

    /// Adds a segment that ends before `end`, unless one segment cannot hold all (Kafka:
    /// `Cleaner.groupSegmentsBySize`).
    fn take(&mut self, state: &SegmentState, end: i64, config: &LogConfig) -> bool {
        let layout = &state.layout;
        let bytes = self.bytes + layout.size;
        let index_bytes = self.index_bytes + layout.index_len;
        let time_index_bytes = self.time_index_bytes + layout.time_index_len;
        let fits = bytes <= config.segment_bytes.min(SEGMENT_BYTES_MAX)
            && index_bytes.max(time_index_bytes) <= config.segment_index_bytes
            && end - self.first_offset <= i64::from(i32::MAX);
        if !fits && !self.extents.is_empty() {
            return false;
        }
        self.extents.push(state.extent());
        (self.bytes, self.index_bytes, self.time_index_bytes) = (bytes, index_bytes, time_index_bytes);
        true
    }
}

impl Log {
    /// Returns a compaction if one is due, for a thread that may block for long. `memory_bytes` bounds the
    /// keys it holds. No other compaction begins before [`Log::on_compacted`] or
    /// [`Log::on_compaction_failed`].
    ///
    /// Compaction covers sealed and synced segments below the high watermark and below every open transaction, older
    /// than `min.compaction.lag.ms`. It is due when the share of new bytes reaches `min.cleanable.dirty.ratio`, or
    /// one of them is older than `max.compaction.lag.ms`.
    pub fn compact(&mut self, now_ms: i64, high_watermark: i64, memory_bytes: usize) -> Option<CompactJob> {
        self.compaction(now_ms, high_watermark, memory_bytes, None)
    }

    /// Like [`Log::compact`], for a log with a tier. A compaction is also due until the log is compacted up to
    /// `target_end`.
    ///
    /// Tombstones and markers stay, as the tier may have their records. Segments with records are not merged: the
    /// result would never get old enough to leave the disk.
    pub fn compact_tiered(
        &mut self,
        now_ms: i64,
        high_watermark: i64,
        memory_bytes: usize,
        target_end: i64,
    ) -> Option<CompactJob> {
        let job = self.compaction(now_ms, high_watermark, memory_bytes, Some(target_end))?;
        Some(job.replicated_to(-1))
    }

    fn compaction(
        &mut self,
        now_ms: i64,
        high_watermark: i64,
        memory_bytes: usize,
        target_end: Option<i64>,
    ) -> Option<CompactJob> {
        let ready = self.phase == LogPhase::Open
            && self.truncation.is_none()
            && !self.compacting
            && !self.uncleanable;
        if !ready || !self.config.compact || self.is_kept {
            return None;
        }
        let limit = self.last_stable_offset(high_watermark.min(self.written_end));
        let youngest_ms = now_ms.saturating_sub(self.config.min_compaction_lag_ms);
        let ends = self.segments.keys().skip(1);
        let candidates = self
            .segments
            .iter()
            .zip(ends)
            .take_while(|((base_offset, state), end)| {
                **end <= limit
                    && **base_offset < self.flush.unsynced_base
                    && state.is_written()
                    && (self.config.min_compaction_lag_ms == 0 || state.largest_timestamp_ms() <= youngest_ms)
            });
        let oldest_ms = now_ms.saturating_sub(self.config.max_compaction_lag_ms);
        let (mut groups, mut dirty_bytes, mut bytes, mut last_end) = (Vec::<SegmentGroup>::new(), 0, 0, 0);
        let mut overdue = target_end.is_some_and(|end| end > self.compacted_to);
        for ((base_offset, state), end) in candidates {
            bytes += state.layout.size;
            last_end = *end;
            if *end > self.compacted_to {
                dirty_bytes += state.layout.size;
                overdue |= state.first_timestamp_ms() < oldest_ms;
            }
            let last = groups
                .last_mut()
                .filter(|last| target_end.is_none() || last.bytes == 0);
            if !last.is_some_and(|group| group.take(state, *end, &self.config)) {
                let mut group = SegmentGroup::new(*base_offset);
                group.take(state, *end, &self.config);
                groups.push(group);
            }
        }
        let enough = dirty_bytes * 100 >= bytes * u64::from(self.config.min_dirty_percent);
        if dirty_bytes == 0 || !(enough || overdue) {
            return None;
        }
        self.compacting = true;
        let with_ends = (self.segments.iter())
            .filter_map(|(base_offset, state)| Some((state.extent(), self.end_of(*base_offset)?)));
        let checks = || (self.rules(), with_ends.collect());
        Some(CompactJob {
            throttle: IoThrottle::new(&self.directory),
            fs: Arc::clone(&self.fs),
            aborted_in: self.aborted_indexes(i64::MIN).collect(),
            groups: groups.into_iter().map(|group| group.extents).collect(),
            directory: Arc::clone(&self.directory),
            generation: self.generation,
            first_dirty: self.compacted_to.max(self.log_start_offset),
            end: last_end,
            kept_end: target_end.map(|_| self.log_end_offset),
            producers: self.producers.snapshot(),
            now_ms,
            delete_retention_ms: self.config.delete_retention_ms,
            replicated_end: i64::MAX,
            index_interval_bytes: self.config.index_interval_bytes,
            memory_bytes,
            checks: self.directory.is_replicated().then(checks),
        })
    }

    /// Lets a running compaction finish at full speed, for a repair, a move or retention that has to wait for its end.
    pub fn unthrottle_compaction(&self) {
        self.directory.set_compaction_urgent(true);
    }

    /// Swaps in the result of a compaction, unless the log was truncated or reopened since it began. It swaps
    /// all segments or none, because a tombstone may lie in one segment and the record that it deletes in
    /// another.
    pub fn on_compacted(&mut self, compacted: CompactionResult, jobs: &mut Vec<IoJob>) {
        self.compacting = false;
        if self.phase != LogPhase::Open || self.truncation.is_some() {
            return;
        }
        let CompactionResult {
            generation,
            merged,
            compacted_to,
        } = compacted;
        let all = || merged.iter().flat_map(|merged| &merged.segments);
        if generation != self.generation || !all().all(|segment| self.has_segment(segment)) {
            let made = merged.iter().map(|merged| merged.first().clone()).collect();
            self.emit_swap(Vec::new(), made, jobs);
            return;
        }
        if merged.is_empty() {
            self.compacted_to = compacted_to;
            return;
        }
        self.compacted_next = Some(compacted_to);
        // Later compactions will drop the index entries of aborted transactions whose records are gone now. A read
        // from memory would still return those records.
        self.tail.forget_below(compacted_to);
        self.emit_swap(merged, Vec::new(), jobs);
    }

    /// Until the swap is done, another compaction would overwrite the same files, and a crash would leave the old
    /// ones.
    fn emit_swap(&mut self, merged: Vec<MergedSegments>, useless: Vec<Arc<Segment>>, jobs: &mut Vec<IoJob>) {
        self.compacting = true;
        self.swapping = true;
        let job = SwapJob {
            directory: Arc::clone(&self.directory),
            merged,
            useless,
        };
        self.emit(IoWork::Swap(job), jobs);
    }

    /// The log is compacted up to this offset; for the log directory's checkpoint.
    pub fn compacted_to(&self) -> i64 {
        self.compacted_to
    }

    /// A compaction failed. A later one tries again, unless it found damage that every compaction would find.
    pub fn on_compaction_failed(&mut self, damaged: bool) {
        self.compacting = false;
        self.uncleanable |= damaged;
    }

    /// The segments now have their new files. Readers that still use the old files detect that when they
    /// check the batches.
    #[cold]
    pub(super) fn swapped(&mut self, merged: Vec<MergedSegments>, all: bool) {
        self.compacting = false;
        self.swapping = false;
        self.flush.is_list_due = true;
        // If the swap was incomplete, the next compaction begins at the log start.
        let next = self.compacted_next.take();
        self.compacted_to = if all { next.unwrap_or(self.compacted_to) } else { 0 };
        for MergedSegments { segments, layout, .. } in merged {
            let states = segments
                .iter()
                .map(|segment| self.segments.remove(&segment.base_offset));
            let states: Vec<_> = states.collect();
            let (Some(Some(first)), Some(Some(last))) = (states.first(), states.last()) else {
                // The log was closed or taken offline meanwhile.
                continue;
            };
            let base_offset = segments[0].base_offset;
            let segment_info = SegmentInfo {
                segment: Segment::new(&self.directory, base_offset, true),
                layout,
                modified_ms: last.modified_ms,
            };
            let state = SegmentState::from_info(segment_info, first.created_ms);
            self.segments.insert(base_offset, state);
        }
        self.count_size();
    }

    /// Makes the next compaction treat the whole log as dirty.
    #[cfg(test)]
    pub(super) fn forget_compactions(&mut self) {
        self.compacted_to = 0;
    }

    fn has_segment(&self, segment: &Arc<Segment>) -> bool {
        let state = self.segments.get(&segment.base_offset);
        state.is_some_and(|state| Arc::ptr_eq(&state.segment, segment))
    }
}
