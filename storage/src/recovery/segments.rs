//! Checks the batches of the segments, truncates a damaged end, and rebuilds the offset and time indexes.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use klamm_protocol::record::{BatchError, BatchHeader};
use tracing::{info, warn};

use super::{CheckedSegments, LogRecovery, RecoveryFailure};
use crate::check::{FULL_READ_AHEAD, fits_segment};
use crate::index::{self, OffsetIndex, TimeIndex};
use crate::loss::{RecordLoss, spanning};
use crate::scan::{ScanError, Scanner};
use crate::segment::{ignore_not_found, set_aborted_mark};
use crate::sidecars::{HEADER_READ_AHEAD, RebuiltIndexes, SegmentExtent, sidecars_fit, start_position};
use crate::sys::{self, File, Mode};

impl LogRecovery<'_> {
    /// Checks segments one after the other. Adds to `loss` what it truncates, unless a crash has torn that.
    pub(super) fn check_segments(
        &self,
        segments: Vec<SegmentExtent>,
        trusted: i64,
        loss: &mut Option<RecordLoss>,
    ) -> Result<CheckedSegments, RecoveryFailure> {
        let mut kept: Vec<SegmentExtent> = Vec::with_capacity(segments.len());
        let (mut from, mut rebuilt_from) = (i64::MAX, i64::MAX);
        let mut walk = ExpectedBatch {
            end: segments[0].segment.base_offset,
            epoch: -1,
        };
        let mut missing = 0..0;
        let mut rest = segments.into_iter().peekable();
        while let Some(mut extent) = rest.next() {
            let base_offset = extent.segment.base_offset;
            let next_base = rest.peek().map(|next| next.segment.base_offset);
            let gap = base_offset > walk.end && !self.gaps;
            // A gap in offsets that were synced, or are known to be removed, is no reason to drop the segments after
            // it.
            let was_synced =
                base_offset == trusted && self.expected.is_some_and(|expected| expected.knows_start);
            if gap
                && (was_synced
                    || loss
                        .as_ref()
                        .is_some_and(|loss| loss.holes.contains(&(base_offset - 1)))
                    || (base_offset > trusted && self.was_sealed_below(base_offset)?))
            {
                missing = spanning(missing, walk.end..base_offset);
            } else if base_offset >= trusted && (gap || base_offset < walk.end) {
                if let Some(last) = kept.last().filter(|_| self.had_before_repair(base_offset)) {
                    return Err(RecoveryFailure::Corrupt {
                        file: last.segment.log.path(),
                        offset: walk.end,
                        reason: "the next segment does not follow".to_owned(),
                    });
                }
                warn!(path = %self.path.display(), base_offset, end = walk.end, "a segment does not follow");
                self.drop_segments(std::iter::once(extent).chain(rest.by_ref()), walk.end, loss)?;
                break;
            }
            walk.end = walk.end.max(base_offset);
            let is_checked = next_base.is_none_or(|next| next >= trusted);
            if is_checked && self.in_doubt {
                // The disk may have other bytes than the page cache: rebuild them.
                for index in [&extent.segment.index, &extent.segment.time_index] {
                    index.close();
                    ignore_not_found(self.fs.remove(&index.path()))?;
                }
            }
            let fit = sidecars_fit(self.fs, &extent, self.interval)?;
            if !fit {
                rebuilt_from = rebuilt_from.min(base_offset);
            }
            // The recovery point may be the exact end of the last segment, and older than its last index entries.
            if let Some(next) = next_base.filter(|_| !is_checked) {
                if !fit {
                    self.rebuild_indexes(&extent)?;
                }
                missing = spanning(missing, self.gap_after(&extent, next)?);
                walk.end = next;
                kept.push(extent);
                continue;
            }
            let before = walk;
            if fit
                && self.clean_end(&extent, &mut walk)?
                && (self.clean || (walk.end == trusted && self.is_barely_indexed(&extent)?))
            {
                // Everything is durable: nothing to check, and nothing to sync.
                kept.push(extent);
                continue;
            }
            walk = before;
            let whole =
                self.check_batches(&mut extent, fit, trusted, &mut walk, next_base.is_some(), loss)?;
            from = from.min(trusted.max(base_offset));
            kept.push(extent);
            if !whole {
                self.drop_segments(rest.by_ref(), walk.end, loss)?;
                break;
            }
        }
        Ok(CheckedSegments {
            kept,
            end: walk.end,
            from,
            rebuilt_from,
            missing,
        })
    }

    /// The offsets between a trusted segment and the next one, which begins at `next`. Damaged batches are no gap: they are
    /// repaired in place.
    fn gap_after(&self, extent: &SegmentExtent, next: i64) -> Result<Range<i64>, RecoveryFailure> {
        // A repair fills the gap by itself.
        if self.gaps
            || self.repaired_end.is_some()
            || !self.expected.is_some_and(|expected| expected.knows_start)
        {
            return Ok(0..0);
        }
        let begin = ExpectedBatch {
            end: extent.segment.base_offset,
            epoch: -1,
        };
        let mut walk = begin;
        if !self.clean_end(extent, &mut walk)? || walk.end >= next {
            return Ok(0..0);
        }
        let log = extent.segment.log.open(self.fs, Mode::Write)?;
        let (mut scanner, mut walk) = (Scanner::new(&*log, 0, extent.size, FULL_READ_AHEAD), begin);
        loop {
            match scanner.next_checked() {
                Ok(Some((_, header))) if walk.step(&header, true, false).is_ok() => {}
                Ok(None) => return Ok(walk.end..next),
                Err(ScanError::Io(error)) => return Err(error.into()),
                Ok(Some(_)) | Err(ScanError::Batch { .. }) => return Ok(0..0),
            }
        }
    }

    /// Removes the segments behind the log's `end`: the newest first, so that a crash leaves a log without a gap.
    fn drop_segments(
        &self,
        segments: impl Iterator<Item = SegmentExtent>,
        end: i64,
        loss: &mut Option<RecordLoss>,
    ) -> io::Result<()> {
        let segments: Vec<SegmentExtent> = segments.collect();
        if let Some(last) = segments.iter().rfind(|extent| extent.size > 0)
            && self.is_relied_on()
        {
            self.note_tail(loss, end..last.segment.base_offset.max(end) + 1)?;
        }
        for extent in segments.iter().rev() {
            extent.segment.mark_deleted(self.fs)?;
            extent.segment.remove_deleted(self.fs)?;
        }
        Ok(())
    }

    /// After a clean shutdown, reads the batch headers of the last segment from its last index entry to its
    /// end. Returns whether they are sound.
    fn clean_end(&self, extent: &SegmentExtent, walk: &mut ExpectedBatch) -> Result<bool, RecoveryFailure> {
        let log = extent.segment.log.open(self.fs, Mode::Write)?;
        let start = start_position(self.fs, &extent.segment, &*log, extent.size, i64::MAX)?;
        let mut scanner = Scanner::new(&*log, start, extent.size, HEADER_READ_AHEAD);
        let mut follows = start == 0;
        loop {
            match scanner.next_header() {
                Ok(Some((_, header))) => {
                    if walk.step(&header, follows, self.gaps).is_err() {
                        return Ok(false);
                    }
                    follows = true;
                }
                Ok(None) => return Ok(true),
                Err(ScanError::Io(error)) => return Err(error.into()),
                Err(ScanError::Batch { .. }) => return Ok(false),
            }
        }
    }

    /// Whether each index has at most one entry, which was compared with its batch, and the time index covers all
    /// batches that the offset index does. The indexes of the active segment are not synced: if they have more
    /// entries, a power cut may have left holes in them.
    fn is_barely_indexed(&self, extent: &SegmentExtent) -> Result<bool, RecoveryFailure> {
        let segment = &extent.segment;
        let index = segment.index.open(self.fs, Mode::Write)?;
        let time_index = segment.time_index.open(self.fs, Mode::Write)?;
        if index.len()? > index::OFFSET_ENTRY || time_index.len()? > index::TIME_ENTRY {
            return Ok(false);
        }
        let last = TimeIndex::new(&*time_index, segment.base_offset)?.last()?;
        let Some(indexed) = OffsetIndex::new(&*index, segment.base_offset)?.last()? else {
            return Ok(true);
        };
        let log = segment.log.open(self.fs, Mode::Write)?;
        let mut scanner = Scanner::new(&*log, 0, extent.size, HEADER_READ_AHEAD);
        loop {
            match scanner.next_header() {
                Ok(Some((_, header))) if header.max_timestamp_ms > last.map_or(-1, |last| last.ms) => {
                    return Ok(false);
                }
                Ok(Some((position, _))) if position < indexed.position => {}
                Err(ScanError::Io(error)) => return Err(error.into()),
                Ok(_) | Err(ScanError::Batch { .. }) => return Ok(true),
            }
        }
    }

    /// Rebuilds the indexes of a segment below the recovery point.
    fn rebuild_indexes(&self, extent: &SegmentExtent) -> Result<(), RecoveryFailure> {
        info!(path = %self.path.display(), base_offset = extent.segment.base_offset, "rebuilding indexes");
        // Its aborted transactions are rebuilt later. After a crash in between, only the mark shows that they are missing.
        set_aborted_mark(self.fs, self.path, extent.segment.base_offset, Some(Bytes::new()))?;
        let mut walk = ExpectedBatch {
            end: extent.segment.base_offset,
            epoch: -1,
        };
        self.check_batches(&mut extent.clone(), false, i64::MAX, &mut walk, true, &mut None)?;
        Ok(())
    }

    /// Rebuilds the indexes. Checks the batches from `trusted` on, or all of them if an index did not `fit`;
    /// below that, only headers. Damage below `trusted` is an error; damage beyond it truncates the segment.
    /// Returns whether the segment stayed whole.
    fn check_batches(
        &self,
        extent: &mut SegmentExtent,
        fit: bool,
        trusted: i64,
        walk: &mut ExpectedBatch,
        sealed: bool,
        loss: &mut Option<RecordLoss>,
    ) -> Result<bool, RecoveryFailure> {
        let segment = &extent.segment;
        let log = segment.log.open(self.fs, Mode::Write)?;
        let mut rebuilt = RebuiltIndexes::new(segment.base_offset);
        let mut trusting = fit && walk.end < trusted;
        let read_ahead = if trusting {
            HEADER_READ_AHEAD
        } else {
            FULL_READ_AHEAD
        };
        let mut scanner = Scanner::new(&*log, 0, extent.size, read_ahead);
        let (mut position, mut untrusted_from) = (0, None);
        let damage = loop {
            let next = if trusting {
                scanner.next_header()
            } else {
                scanner.next_checked()
            };
            let reason = match next {
                Ok(None) => break None,
                // A damaged header may claim offsets up to here: check this batch too.
                Ok(Some((at, header))) if trusting && header.last_offset() >= trusted - 1 => {
                    trusting = false;
                    scanner = Scanner::new(&*log, at, extent.size, FULL_READ_AHEAD);
                    continue;
                }
                Ok(Some((_, header))) if !fits_segment(segment.base_offset, &header) => {
                    "its offsets lie outside the segment".to_owned()
                }
                Ok(Some((at, header))) => match walk.step(&header, true, self.gaps) {
                    Ok(()) => {
                        rebuilt.batch(&header, at, self.interval);
                        if header.last_offset() >= trusted {
                            untrusted_from.get_or_insert(at);
                        }
                        position = at + header.total_size() as u64;
                        continue;
                    }
                    Err(reason) => reason.to_owned(),
                },
                Err(ScanError::Io(error)) => return Err(error.into()),
                Err(ScanError::Batch { error, .. }) => error.to_string(),
            };
            break Some(reason);
        };
        if let Some(reason) = &damage {
            if walk.end < trusted || self.had_before_repair(walk.end) {
                return Err(RecoveryFailure::Corrupt {
                    file: segment.log.path(),
                    offset: walk.end,
                    reason: format!("at position {position}: {reason}"),
                });
            }
            if self.is_relied_on() && !is_torn(&*log, position, extent.size)? {
                let offsets = offsets_from(&*log, position, extent.size)?;
                self.note_tail(loss, walk.end..walk.end.saturating_add(offsets))?;
            }
            let lost_bytes = extent.size - position;
            warn!(path = %self.path.display(), offset = walk.end, lost_bytes, reason, "cutting the log's end");
            log.set_len(position)?;
            extent.size = position;
        }
        if self.in_doubt {
            write_again(&*log, untrusted_from.unwrap_or(position), position)?;
        }
        log.sync_data()?;
        let sealed = sealed && damage.is_none();
        // The active segment's indexes are synced when it is sealed or the log is closed, as after any append. But a
        // log that was shut down cleanly may be closed again without a flush.
        rebuilt.write(self.fs, segment, sealed, sealed || self.clean)?;
        Ok(damage.is_none())
    }
}

/// Whether the bytes from `position` to the end are the beginning of a batch, as a kill in the middle of a write leaves it.
fn is_torn(log: &dyn File, position: u64, size: u64) -> io::Result<bool> {
    let mut scanner = Scanner::new(log, position, size, FULL_READ_AHEAD);
    match scanner.next_header() {
        Err(ScanError::Io(error)) => Err(error),
        // A whole batch with a damaged length looks the same, apart from its CRC.
        Err(ScanError::Batch {
            error: BatchError::Truncated { .. },
            ..
        }) => Ok(!scanner.has_crc_of_a_prefix(position)?),
        _ => Ok(false),
    }
}

/// How many offsets the damaged batch at `position` and the sound ones behind it have had at least.
fn offsets_from(log: &dyn File, position: u64, size: u64) -> io::Result<i64> {
    let mut scanner = Scanner::new(log, position, size, FULL_READ_AHEAD);
    let (mut next, mut offsets) = (scanner.next_header(), 0);
    loop {
        match next {
            // The damaged header cannot be believed.
            Ok(Some((at, _))) if at == position => offsets += 1,
            Ok(Some((_, header))) => offsets += i64::from(header.last_offset_delta) + 1,
            Err(ScanError::Io(error)) => return Err(error),
            Ok(None) | Err(ScanError::Batch { .. }) => return Ok(offsets.max(1)),
        }
        next = scanner.next_checked();
    }
}

/// Rewrites bytes and length, so that the next sync brings them to the disk: after a failed sync the page cache
/// regards them as clean.
fn write_again(log: &dyn File, start: u64, end: u64) -> io::Result<()> {
    let mut position = start;
    while position < end {
        let step = usize::try_from(end - position).map_or(FULL_READ_AHEAD, |left| left.min(FULL_READ_AHEAD));
        let mut bytes = vec![0; step];
        sys::read_exact_at(log, position, &mut bytes)?;
        log.write_at(position, &[bytes.into()])?;
        position += step as u64;
    }
    log.set_len(end)
}

/// The end offset and leader epoch that the next batch must follow.
#[derive(Clone, Copy)]
struct ExpectedBatch {
    end: i64,
    epoch: i32,
}

impl ExpectedBatch {
    fn step(&mut self, header: &BatchHeader, follows: bool, gaps: bool) -> Result<(), &'static str> {
        if header.last_offset_delta < 0 || header.base_offset < 0 {
            return Err("its offsets make no sense");
        }
        // After a start in the middle, the first batch holds an offset that is known to exist.
        if follows && (header.base_offset < self.end || (header.base_offset > self.end && !gaps)) {
            return Err("its offset does not follow");
        }
        if header.leader_epoch < self.epoch {
            return Err("its leader epoch is older than the one before");
        }
        self.epoch = header.leader_epoch;
        self.end = header.last_offset() + 1;
        Ok(())
    }
}
