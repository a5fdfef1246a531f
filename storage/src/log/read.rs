//! Reading: from the tail at once, or from segments with a job for a thread that may block.

use std::ops::Range;
use std::sync::Arc;
use std::{fmt, io};

use klamm_protocol::Records;
use klamm_protocol::record::Batch;

use super::{Log, LogPhase};
use crate::LogKey;
use crate::aborted_index::AbortedIndex;
use crate::bug::PlantedBug;
pub(crate) use crate::check::SegmentError;
use crate::index::{TimeIndex, TimestampOffset};
pub use crate::read_error::ReadError;
use crate::read_job::ReadDelivery;
pub use crate::read_job::{FetchedBatches, ReadJob};
use crate::scan::Scanner;
use crate::sidecars::{HEADER_READ_AHEAD, SegmentExtent, is_time_of, start_position};
use crate::sys::{Fs, Mode};
use crate::tail::TailRead;
use crate::tier::Tier;
use crate::transactions::AbortedTransaction;

/// At most this much of a batch is inflated to find a record by its time. For a larger batch, the look-up
/// returns the batch's first offset.
const LOOKUP_INFLATE_BYTES: usize = 16 << 20;

/// The result of [`Log::read`].
pub enum LogRead {
    /// The batches, from memory.
    Ready(FetchedBatches),
    /// A read from disk.
    Job(ReadJob),
}

impl Log {
    /// Reads whole batches, beginning with the one that holds `from`: at most `max_bytes` of them (with
    /// `at_least_one`, the first whatever its size), none with an offset at or beyond `bound`. The bound is the high
    /// watermark, the last stable offset or, for a follower, the log end offset. No read goes beyond the written end.
    ///
    /// One read never spans two segments, so that it never skips an offset.
    ///
    /// # Errors
    /// [`ReadError::OutOfRange`] and [`ReadError::Offline`]; jobs return the others.
    pub fn read(
        &self,
        from: i64,
        bound: i64,
        max_bytes: usize,
        at_least_one: bool,
    ) -> Result<LogRead, ReadError> {
        self.check_readable()?;
        let (start, end) = (self.log_start_offset, self.log_end_offset);
        let from = if PlantedBug::SkippedStart.is_on() {
            from.max(start)
        } else {
            from
        };
        if from < start || from > end {
            return Err(ReadError::OutOfRange {
                offset: from,
                start,
                end,
            });
        }
        let bound = bound.min(self.written_end());
        let ready = |records, next_offset| Ok(LogRead::Ready(FetchedBatches { records, next_offset }));
        if from >= bound {
            return ready(Records::default(), from);
        }
        if let TailRead::Hit { parts, next_offset } = self.tail.read(from, bound, max_bytes, at_least_one) {
            return ready(Records::from_parts(parts), next_offset);
        }
        let is_checked = self.directory.is_replicated() && !PlantedBug::UncheckedRead.is_on();
        Ok(LogRead::Job(self.read_job(
            from..bound,
            (max_bytes, at_least_one),
            is_checked,
        )))
    }

    /// Drops the batches from the tail that readers are unlikely to need, once they can read `new_bytes` more, up to `offset`.
    #[inline]
    pub fn release_behind_readers(&self, offset: i64, new_bytes: u64) {
        self.tail.release_behind_readers(offset, new_bytes);
    }

    /// The offset after the batch that holds this offset and the markers that directly follow it, if that batch is in
    /// memory.
    pub fn batch_end_in_memory(&self, offset: i64) -> Option<i64> {
        self.tail.batch_end(offset)
    }

    /// A read for a backup. It checks the batches, and reaches below the log start offset as far as the segments are
    /// [kept](Log::set_kept).
    pub(crate) fn read_kept(&self, from: i64, bound: i64, max_bytes: usize) -> Result<ReadJob, ReadError> {
        self.check_readable()?;
        match self.segments.range(..=from).next().is_some() && bound <= self.written_end() {
            true => Ok(self.read_job(from..bound, (max_bytes, true), true).copied()),
            false => Err(ReadError::Gone),
        }
    }

    fn read_job(
        &self,
        offsets: Range<i64>,
        (max_bytes, at_least_one): (usize, bool),
        is_checked: bool,
    ) -> ReadJob {
        let (from, bound) = (offsets.start, offsets.end);
        let extents = self.extents_from(from);
        let fs = Arc::clone(&self.fs);
        let checks = is_checked.then(|| {
            let ends = extents
                .iter()
                .map(|extent| self.end_of(extent.segment.base_offset));
            Box::new((self.rules(), ends.collect()))
        });
        ReadJob {
            checks,
            key: self.key,
            fs,
            extents,
            from,
            bound,
            written_end: self.written_end,
            max_bytes,
            at_least_one,
            records_wanted: i64::MAX,
            delivery: ReadDelivery::Mapped,
        }
    }

    /// Looks up an offset by time. Returns a job, as the indexes and batches have to be read.
    ///
    /// # Errors
    /// [`ReadError::Offline`].
    pub fn find(&self, lookup: TimestampLookup, bound: i64) -> Result<LookupJob, ReadError> {
        self.check_readable()?;
        let bound = bound.min(self.written_end());
        let states = self.segments.values().filter(|state| state.written > 0);
        let with_time = states.map(|state| (state.extent(), state.layout.indexer.max_timestamp()));
        let extents: Vec<(SegmentExtent, TimestampOffset)> = match lookup {
            TimestampLookup::AtOrAfter(ms) => with_time.filter(|(_, max)| max.ms >= ms).collect(),
            // The wanted record is in the first segment that has the largest timestamp.
            TimestampLookup::MaxTimestamp => with_time
                .filter(|(_, max)| max.offset < bound && max.offset >= self.log_start_offset)
                .reduce(|a, b| if b.1.ms > a.1.ms { b } else { a })
                .into_iter()
                .collect(),
        };
        Ok(LookupJob {
            key: self.key,
            fs: Arc::clone(&self.fs),
            extents,
            lookup,
            start: self.log_start_offset,
            bound,
            tier: None,
        })
    }

    /// [`Log::find`] for the first record with a timestamp of `ms` or later.
    ///
    /// # Errors
    /// [`ReadError::Offline`].
    #[cfg(test)]
    pub(crate) fn find_by_timestamp(&self, ms: i64, bound: i64) -> Result<LookupJob, ReadError> {
        self.find(TimestampLookup::AtOrAfter(ms), bound)
    }

    pub(super) fn check_readable(&self) -> Result<(), ReadError> {
        match &self.phase {
            LogPhase::Offline(reason) => Err(ReadError::Offline(reason.clone())),
            LogPhase::Deleting | LogPhase::Deleted => Err(ReadError::Gone),
            _ => Ok(()),
        }
    }

    /// The written part of the segments, beginning with the one that holds `from`. A compacted segment may end before
    /// `from`, so the next one that is not empty is included.
    pub(super) fn extents_from(&self, from: i64) -> Vec<SegmentExtent> {
        let first = self
            .segments
            .range(..=from)
            .next_back()
            .map_or(from, |(base_offset, _)| *base_offset);
        let written = self
            .segments
            .range(first..)
            .filter(|(_, state)| state.written > 0);
        written.take(2).map(|(_, state)| state.extent()).collect()
    }
}

/// The record that [`Log::find`] looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampLookup {
    /// The first record with this timestamp or a later one, milliseconds since 1970.
    AtOrAfter(i64),
    /// The first record with the largest timestamp (KIP-734).
    MaxTimestamp,
}

/// A record found by its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundRecord {
    /// Its offset.
    pub offset: i64,
    /// Its timestamp, milliseconds since 1970.
    pub timestamp_ms: i64,
    /// The leader epoch of its batch.
    pub leader_epoch: i32,
}

/// A look-up on disk, for a thread that may block.
pub struct LookupJob {
    key: LogKey,
    fs: Arc<dyn Fs>,
    extents: Vec<(SegmentExtent, TimestampOffset)>,
    lookup: TimestampLookup,
    start: i64,
    bound: i64,
    tier: Option<Box<Tier>>,
}

impl LookupJob {
    /// Extends the look-up to the log's tier. The bucket is read only if it may have the record, and the disk may not.
    #[must_use]
    pub fn with_tier(mut self, tier: Tier) -> LookupJob {
        let pointer = tier.pointer;
        let target_ms = match self.lookup {
            TimestampLookup::AtOrAfter(ms) => ms,
            TimestampLookup::MaxTimestamp => self.extents.first().map_or(0, |(_, max)| max.ms),
        };
        let is_needed = pointer.start < self.start.min(pointer.end) && pointer.max_timestamp_ms >= target_ms;
        self.tier = is_needed.then(|| Box::new(tier));
        self.start = self.start.max(pointer.start);
        self
    }

    /// Whether it calls the bucket.
    pub fn reads_tier(&self) -> bool {
        self.tier.is_some()
    }

    /// Which log it reads.
    pub fn key(&self) -> LogKey {
        self.key
    }

    /// Returns the record; `None` when there is none below the bound.
    ///
    /// # Errors
    /// As for [`ReadJob::run`], and [`ReadError::Offline`] if the bucket fails.
    pub fn run(self) -> Result<Option<FoundRecord>, ReadError> {
        let tiered = self.tier.as_ref().map(|tier| tier.find(self.lookup)).transpose();
        let tiered = tiered
            .map_err(|error| ReadError::Offline(error.to_string()))?
            .flatten();
        let Some(tiered) = tiered.filter(|found| found.offset < self.bound) else {
            return self.run_locally();
        };
        let local = match self.lookup {
            TimestampLookup::AtOrAfter(_) => None,
            TimestampLookup::MaxTimestamp => self.run_locally()?,
        };
        Ok(local
            .filter(|local| local.timestamp_ms > tiered.timestamp_ms)
            .or(Some(tiered)))
    }

    fn run_locally(&self) -> Result<Option<FoundRecord>, ReadError> {
        for (extent, max) in &self.extents {
            let target_ms = match self.lookup {
                TimestampLookup::AtOrAfter(ms) => ms,
                TimestampLookup::MaxTimestamp => max.ms,
            };
            let found = self.search(extent, target_ms);
            if let Some(found) = found.map_err(|error| error.at(extent, self.start))? {
                return Ok(Some(found).filter(|found| found.offset < self.bound));
            }
        }
        Ok(None)
    }

    fn search(&self, extent: &SegmentExtent, target_ms: i64) -> Result<Option<FoundRecord>, SegmentError> {
        let (segment, fs) = (&extent.segment, &*self.fs);
        let log = segment.log.open(fs, Mode::Read)?;
        let older = match segment.time_index.open(fs, Mode::Read) {
            Ok(file) => TimeIndex::new(&*file, segment.base_offset)?.last_below(target_ms)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error.into()),
        };
        // An index entry is used only if it matches its batch.
        let older = match older {
            Some(entry) => is_time_of(fs, segment, &*log, extent.size, entry)?.then_some(entry),
            None => None,
        };
        let from = older.map_or(self.start, |entry| entry.offset.max(self.start));
        let start = start_position(fs, segment, &*log, extent.size, from)?;
        let mut scanner = Scanner::new(&*log, start, extent.size, HEADER_READ_AHEAD);
        while let Some((position, header)) = scanner.next_header()? {
            let damaged = |reason: String| SegmentError::Damage(format!("at position {position}: {reason}"));
            // Transaction markers count, as in Kafka: the newest timestamp may be that of a marker.
            if header.last_offset() < self.start || header.max_timestamp_ms < target_ms {
                continue;
            }
            let bytes = scanner.whole(position, &header)?;
            let batch = Batch::parse(bytes).map_err(|error| damaged(error.to_string()))?;
            if let Some(found) = find_in_batch(&batch, target_ms, self.start) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }
}

/// The first record from `start` on with a timestamp of `target_ms` or later.
pub(crate) fn find_in_batch(batch: &Batch, target_ms: i64, start: i64) -> Option<FoundRecord> {
    let header = batch.header();
    let leader_epoch = header.leader_epoch;
    // The checksum is right, so the batch is as the producer sent it, and not damaged. If its records
    // cannot be decoded, or only with much memory, the look-up returns the batch's first offset.
    let unreadable = FoundRecord {
        offset: header.base_offset.max(start),
        timestamp_ms: header.max_timestamp_ms,
        leader_epoch,
    };
    let Ok(records) = batch.records(LOOKUP_INFLATE_BYTES) else {
        return Some(unreadable);
    };
    for record in records {
        let Ok(record) = record else {
            return Some(unreadable);
        };
        let offset = header.base_offset + i64::from(record.offset_delta);
        if record.timestamp_ms >= target_ms && offset >= start {
            return Some(FoundRecord {
                offset,
                timestamp_ms: record.timestamp_ms,
                leader_epoch,
            });
        }
    }
    None
}

/// The aborted transactions that a `read_committed` consumer has to skip, for a thread that may block.
pub struct AbortedJob {
    key: LogKey,
    fs: Arc<dyn Fs>,
    pub(super) indexes: Vec<AbortedIndex>,
    /// The transactions that came with a block of the tier.
    known: Vec<AbortedTransaction>,
    from: i64,
    until: i64,
}

impl fmt::Debug for AbortedJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut job = f.debug_struct("AbortedJob");
        job.field("key", &self.key)
            .field("from", &self.from)
            .field("until", &self.until);
        job.finish_non_exhaustive()
    }
}

impl Log {
    /// The aborted transactions with records in `[from, until)`.
    ///
    /// # Errors
    /// [`ReadError::Offline`], and [`ReadError::Gone`] during a truncation.
    pub fn aborted_transactions(&self, from: i64, until: i64) -> Result<AbortedJob, ReadError> {
        self.check_readable()?;
        // A transaction whose marker is being cut off does not hold back the last stable offset yet.
        if self.is_truncating() {
            return Err(ReadError::Gone);
        }
        let first = self
            .segments
            .range(..=from)
            .next_back()
            .map_or(from, |(base_offset, _)| *base_offset);
        Ok(AbortedJob {
            key: self.key,
            fs: Arc::clone(&self.fs),
            indexes: self.aborted_indexes(first).collect(),
            known: Vec::new(),
            from,
            until,
        })
    }

    /// The indexes of aborted transactions that have entries, from the segment with the base offset `first` on.
    ///
    /// Entries that still wait for the I/O queue are left out. No reader needs them: a transaction holds back the last
    /// stable offset until its marker is written.
    pub(super) fn aborted_indexes(&self, first: i64) -> impl Iterator<Item = AbortedIndex> {
        self.segments.range(first..).filter_map(|(base_offset, state)| {
            let first_pending = self
                .pending
                .partition_point(|append| append.base_offset < *base_offset);
            let pending = self
                .pending
                .get(first_pending)
                .filter(|append| append.base_offset == *base_offset);
            let checksum = pending.map_or(state.layout, |append| append.before).txn_index;
            (checksum.len > 0).then(|| AbortedIndex {
                extent: state.extent(),
                checksum,
            })
        })
    }

    /// A job that returns these transactions, and reads no file.
    pub fn known_aborted(&self, known: Vec<AbortedTransaction>) -> AbortedJob {
        AbortedJob {
            key: self.key,
            fs: Arc::clone(&self.fs),
            indexes: Vec::new(),
            known,
            from: 0,
            until: i64::MAX,
        }
    }
}

impl AbortedJob {
    /// Which log it reads.
    pub fn key(&self) -> LogKey {
        self.key
    }

    /// Whether the result is known to be an empty list.
    pub fn is_empty(&self) -> bool {
        self.indexes.is_empty() && self.known.is_empty()
    }

    /// Restricts the job to the records below this offset.
    #[must_use]
    pub fn below(self, offset: i64) -> AbortedJob {
        AbortedJob {
            until: self.until.min(offset),
            ..self
        }
    }

    /// Returns the transactions, ordered by first offset.
    ///
    /// # Errors
    /// As for [`ReadJob::run`].
    pub fn run(self) -> Result<Vec<AbortedTransaction>, ReadError> {
        let mut found = self.known;
        for index in &self.indexes {
            let is_last = index.collect_aborted(&*self.fs, self.from, self.until, &mut found)?;
            // The caller may still have records whose marker was cut off, with its entry.
            if !index.extent.segment.is_unchanged_since(index.extent.version) {
                return Err(ReadError::Gone);
            }
            if is_last {
                break;
            }
        }
        found.sort_unstable();
        // A crash during a compaction may have left an entry in two files.
        found.dedup();
        Ok(found)
    }
}
