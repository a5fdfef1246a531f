//! [`ReadJob`]: finds whole batches in a segment's file, checks them if other replicas could repair them, and lends their bytes.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use klamm_protocol::Records;
use klamm_protocol::record::BatchHeader;

use crate::LogKey;
use crate::check::{BatchOrder, BatchRules, SegmentError};
use crate::index::OffsetIndex;
use crate::read_error::ReadError;
use crate::scan::Scanner;
use crate::sidecars::{HEADER_READ_AHEAD, SegmentExtent, confirm_position, indexed_position, start_position};
use crate::sys::{COPY_MAX, File, Fs, Mode, read_exact_at};

/// The read-ahead for checking batches. Each partition of each Fetch gets a new buffer, and a larger one would be fresh
/// memory from the kernel.
const CHECK_READ_AHEAD: usize = 64 << 10;

/// Whole batches. The first may begin before the requested offset; consumers skip the records before it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchedBatches {
    /// The bytes, shared with the tail or with a mapping of the segment.
    pub records: Records,
    /// The offset to continue at: after the last batch, or the requested one when there is none.
    pub next_offset: i64,
}

/// A read from disk, for a thread that may block.
pub struct ReadJob {
    pub(crate) key: LogKey,
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) extents: Vec<SegmentExtent>,
    pub(crate) from: i64,
    pub(crate) bound: i64,
    /// No batch in the files reaches this offset.
    pub(crate) written_end: i64,
    pub(crate) max_bytes: usize,
    pub(crate) at_least_one: bool,
    /// A copied read ends with the batch that completes this many records.
    pub(crate) records_wanted: i64,
    pub(crate) delivery: ReadDelivery,
    /// If other replicas have the log: what its batches have to agree with, and the offset after each extent.
    pub(crate) checks: Option<Box<(BatchRules, Vec<Option<i64>>)>>,
}

/// How a read returns its bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadDelivery {
    Mapped,
    Copied,
    ForSendfile,
}

/// The positions of whole batches, and the offset after them.
type BatchRange = (Range<u64>, i64);

impl ReadJob {
    /// The same read, but into a buffer instead of a mapping of the file: for callers that access the bytes.
    /// If the kernel has dropped a mapped page and the disk fails, touching the page kills the process;
    /// handing it to a socket does not.
    #[must_use]
    pub fn copied(self) -> ReadJob {
        let delivery = ReadDelivery::Copied;
        ReadJob { delivery, ..self }
    }

    /// Like [`ReadJob::copied`], but ends with the batch that completes this many records, and the markers that directly
    /// follow it in a transaction.
    #[must_use]
    pub fn copied_for_records(self, records_wanted: i64) -> ReadJob {
        ReadJob {
            records_wanted,
            ..self.copied()
        }
    }

    /// The same read, for bytes that go to a socket by [`MappedFile::send`](crate::sys::MappedFile::send). It waits until the page
    /// cache has them, but does not map them in.
    #[must_use]
    pub fn for_sendfile(self) -> ReadJob {
        let delivery = ReadDelivery::ForSendfile;
        ReadJob { delivery, ..self }
    }

    /// The same read, within these limits too.
    #[must_use]
    pub fn within(self, max_bytes: usize, at_least_one: bool) -> ReadJob {
        ReadJob {
            max_bytes: self.max_bytes.min(max_bytes),
            at_least_one: self.at_least_one && at_least_one,
            ..self
        }
    }

    /// Which log it reads.
    pub fn key(&self) -> LogKey {
        self.key
    }

    /// The read returns at most this many bytes, unless the first batch is larger.
    pub fn max_bytes(&self) -> usize {
        self.max_bytes
    }

    /// Reads the batches.
    ///
    /// # Errors
    /// [`ReadError::Gone`], [`ReadError::Damaged`] or [`ReadError::Io`].
    pub fn run(mut self) -> Result<FetchedBatches, ReadError> {
        let mut checks = self.checks.take();
        for (number, extent) in self.extents.iter().enumerate() {
            let checks = checks.as_deref_mut().map(|(rules, ends)| (rules, ends[number]));
            let read = self.read_segment(extent, checks);
            if let Some(extents) = read.map_err(|error| error.at(extent, self.from))? {
                return Ok(extents);
            }
            if !extent.segment.is_unchanged_since(extent.version) {
                // The files were replaced, and more records may follow here.
                return Err(ReadError::Gone);
            }
        }
        Ok(FetchedBatches {
            records: Records::default(),
            next_offset: self.from,
        })
    }

    /// `None` when the segment ends before the offset.
    fn read_segment(
        &self,
        extent: &SegmentExtent,
        checks: Option<(&mut BatchRules, Option<i64>)>,
    ) -> Result<Option<FetchedBatches>, SegmentError> {
        let log = &*extent.segment.log.open(&*self.fs, Mode::Read)?;
        let indexed = indexed_position(&*self.fs, &extent.segment, self.from)?;
        let located = match checks {
            None => self.locate(extent, log, indexed..extent.size)?,
            Some((rules, end)) => match self.locate_among_checked(extent, log, indexed) {
                None => self.locate_and_check(extent, (log, indexed), rules, end)?,
                located => located,
            },
        };
        located.map(|located| self.take(extent, log, located)).transpose()
    }

    /// The limit on the bytes, which a caller may set as high as it likes.
    fn bytes_within(&self, extent: &SegmentExtent) -> u64 {
        extent.size.min(self.max_bytes as u64)
    }

    /// The most records that a batch has for this read. A marker has none, and records below `from` do not count. It is
    /// an upper bound, as compaction may have left gaps among the offsets.
    fn records_in(&self, header: &BatchHeader) -> i64 {
        match header.is_control() {
            true => 0,
            false => i64::from(header.record_count.max(0)).min(header.last_offset() - self.from + 1),
        }
    }

    /// Locates the batches if an earlier reader has checked all of them. A read for a backup trusts no earlier check.
    fn locate_among_checked(
        &self,
        extent: &SegmentExtent,
        log: &dyn File,
        indexed: u64,
    ) -> Option<BatchRange> {
        // The index names a batch before the wanted one.
        let reach = 2 * self.bytes_within(extent) + HEADER_READ_AHEAD as u64;
        let checked = indexed..log.checked_end(indexed..extent.size.min(indexed + reach));
        if checked.is_empty() || self.delivery == ReadDelivery::Copied {
            return None;
        }
        let located = self.locate(extent, log, checked.clone()).ok()?;
        located.filter(|(range, _)| {
            !range.is_empty() && checked.start <= range.start && range.end <= checked.end
        })
    }

    /// Finds the batches by their headers, unless the first begins beyond `search`. That range starts at the position that
    /// the index names for the offset.
    fn locate(
        &self,
        extent: &SegmentExtent,
        log: &dyn File,
        search: Range<u64>,
    ) -> Result<Option<BatchRange>, SegmentError> {
        let size = extent.size;
        let start = confirm_position(&extent.segment, log, size, (self.from, search.start))?;
        let mut scanner = Scanner::for_headers(log, start, size, HEADER_READ_AHEAD);
        let mut skipped_end = extent.segment.base_offset;
        let (position, first) = loop {
            let Some((position, header)) = scanner.next_header()? else {
                return Ok(None);
            };
            self.check_offsets(position, &header, skipped_end)?;
            if header.last_offset() >= self.from {
                break (position, header);
            }
            if position + header.total_size() as u64 >= search.end {
                return Ok(None);
            }
            skipped_end = header.last_offset() + 1;
        };
        let first_size = first.total_size() as u64;
        let fits = self.at_least_one || first_size <= self.max_bytes as u64;
        if first.last_offset() >= self.bound || !fits {
            if first.last_offset() >= self.bound {
                // A damaged header may claim offsets beyond the bound, and readers would wait for ever. So check the
                // CRC.
                Scanner::new(log, position, size, HEADER_READ_AHEAD).next_checked()?;
            }
            return Ok(Some((position..position, self.from)));
        }
        // Invariant: only whole batches are before `end`, and `next_offset` is the offset after them.
        let (mut end, mut next_offset) = (position + first_size, first.last_offset() + 1);
        let limit = size.min(position + self.bytes_within(extent));
        // The broker acts on copied bytes, so each of their headers is read: a share group would take a damaged offset for a gap.
        if self.delivery != ReadDelivery::Copied
            && limit > end + HEADER_READ_AHEAD as u64
            && let Some((boundary, behind)) = self.boundary_before(extent, log, limit)?
            && boundary > end
            && behind <= self.bound
        {
            (end, next_offset) = (boundary, behind);
            scanner = Scanner::for_headers(log, end, size, HEADER_READ_AHEAD);
        }
        let mut records = self.records_in(&first);
        let mut may_precede_marker = first.is_transactional();
        while end < limit && (records < self.records_wanted || may_precede_marker) {
            let Some((position, header)) = scanner.next_header()? else {
                break;
            };
            if records >= self.records_wanted && !header.is_control() {
                break;
            }
            may_precede_marker = header.is_transactional();
            // This batch is the damaged one, so those before it are good. The read that starts with it reports it.
            if header.base_offset >= self.written_end {
                break;
            }
            self.check_offsets(position, &header, next_offset)?;
            let behind = position + header.total_size() as u64;
            if behind > limit || header.last_offset() >= self.bound {
                break;
            }
            (end, next_offset) = (behind, header.last_offset() + 1);
            records += self.records_in(&header);
        }
        Ok(Some((position..end, next_offset)))
    }

    /// The CRC does not cover a batch's offset, and a wrong one would make readers skip records or wait for ever. In any
    /// log, a batch lies between the end of the one before it and the end of the log.
    fn check_offsets(
        &self,
        position: u64,
        header: &BatchHeader,
        previous_end: i64,
    ) -> Result<(), SegmentError> {
        let last_offset = header.base_offset.saturating_add(header.last_offset_delta.into());
        if header.base_offset >= previous_end && last_offset < self.written_end {
            return Ok(());
        }
        let (found, end) = (header.base_offset, self.written_end);
        Err(SegmentError::Damage(format!(
            "at position {position}: a batch at offset {found} does not lie between {previous_end} and the log's end {end}"
        )))
    }

    /// As [`ReadJob::locate`], but checks each batch, and that its neighbours fit. `end` is the offset after the extent.
    fn locate_and_check(
        &self,
        extent: &SegmentExtent,
        (log, indexed): (&dyn File, u64),
        rules: &mut BatchRules,
        end: Option<i64>,
    ) -> Result<Option<BatchRange>, SegmentError> {
        let (fs, segment, size) = (&*self.fs, &extent.segment, extent.size);
        // The preceding batch confirms the offset of the requested one.
        let mut start = confirm_position(segment, log, size, (self.from, indexed))?;
        if let Some((_, first)) = Scanner::new(log, start, size, BatchHeader::SIZE).next_header()?
            && (first.last_offset() >= self.from || rules.has_gaps)
        {
            start = start_position(fs, segment, log, size, first.base_offset.clamp(0, self.from) - 1)?;
        }
        let mut scanner = Scanner::for_headers(log, start, size, HEADER_READ_AHEAD);
        let mut order = BatchOrder::at(segment.base_offset, start);
        let (mut taken, mut next_offset) = (None::<Range<u64>>, self.from);
        let mut records = 0;
        loop {
            let Some((position, header)) = scanner.next_header()? else {
                if let Some(end) = end {
                    rules.finish(fs, &order, end)?;
                }
                break;
            };
            rules.step(fs, &mut order, (position, &header))?;
            let is_first = taken.is_none();
            let range =
                taken.as_ref().map_or(position, |taken| taken.start)..position + header.total_size() as u64;
            let fits = range.end - range.start <= self.max_bytes as u64 || (is_first && self.at_least_one);
            let is_before = header.last_offset() < self.from;
            let is_next = taken.as_ref().is_none_or(|taken| {
                !taken.is_empty() && (records < self.records_wanted || header.is_control())
            });
            let is_taken = is_next && !is_before && fits && header.last_offset() < self.bound;
            if is_taken && is_first {
                let batches = usize::try_from(self.records_wanted / self.records_in(&header).max(1));
                let expected_bytes = header
                    .total_size()
                    .saturating_mul(batches.unwrap_or(usize::MAX).max(1));
                scanner.set_read_ahead(
                    self.max_bytes
                        .min(expected_bytes)
                        .clamp(HEADER_READ_AHEAD, CHECK_READ_AHEAD),
                );
            }
            // A damaged count of offsets may hide a batch in a gap, or push it beyond the bound.
            if is_taken || (is_first && (fits && !is_before || is_before && rules.has_gaps)) {
                scanner.check(position, &header)?;
            }
            if is_taken {
                (taken, next_offset) = (Some(range), header.last_offset() + 1);
                records += self.records_in(&header);
            } else if !is_first {
                break;
            } else if !is_before {
                // Nothing can be read. The next batch shows whether a damaged offset is the reason.
                taken = Some(position..position);
            }
        }
        if let Some(range) = taken.clone().filter(|range| !range.is_empty()) {
            log.note_checked(range);
        }
        Ok(taken.map(|range| (range, next_offset)))
    }

    /// The bytes of the batches.
    fn take(
        &self,
        extent: &SegmentExtent,
        log: &dyn File,
        (range, next_offset): BatchRange,
    ) -> Result<FetchedBatches, SegmentError> {
        let position = range.start;
        let len = usize::try_from(range.end - position).expect("what was asked for fits into memory");
        if self.delivery != ReadDelivery::Copied && len > COPY_MAX {
            extent.segment.lent_end.fetch_max(range.end, Ordering::SeqCst);
        }
        let bytes = match self.delivery {
            _ if len == 0 => Bytes::new(),
            ReadDelivery::Mapped => log.map(position, len)?,
            ReadDelivery::ForSendfile => log.map_for_sendfile(position, len)?,
            ReadDelivery::Copied => {
                let mut bytes = BytesMut::zeroed(len);
                read_exact_at(log, position, &mut bytes)?;
                bytes.freeze()
            }
        };
        Ok(FetchedBatches {
            records: Records::from(bytes),
            next_offset,
        })
    }

    /// The end of an indexed batch shortly before `limit`, and the offset after it. Saves a large read from walking
    /// over all batches.
    fn boundary_before(
        &self,
        extent: &SegmentExtent,
        log: &dyn File,
        limit: u64,
    ) -> io::Result<Option<(u64, i64)>> {
        let segment = &extent.segment;
        let index = match segment.index.open(&*self.fs, Mode::Read) {
            Ok(index) => index,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let index = OffsetIndex::new(&*index, segment.base_offset)?;
        // An entry names the last offset of the batch that begins at its position.
        let entry = match index.entry_ending_by(limit)? {
            Some(entry) if entry.offset >= self.bound => index.entry_at_or_below(self.bound - 1)?,
            entry => entry,
        };
        let Some(entry) = entry else { return Ok(None) };
        let head = Scanner::new(log, entry.position, extent.size, BatchHeader::SIZE).next_header();
        Ok(match head {
            Ok(Some((position, header)))
                if header.last_offset() == entry.offset && position + header.total_size() as u64 <= limit =>
            {
                Some((position + header.total_size() as u64, header.last_offset() + 1))
            }
            // The entry does not match its batch: walk.
            _ => None,
        })
    }
}
