//! Reads a log from the disk, a step at a time, to find damage before a reader does.
//!
//! A step compares every batch with its CRC and its neighbours ([`crate::check`]), and the indexes with the batches. It
//! bypasses the page cache: it is the disk that has to be checked, and readers need the cache for other bytes. The caller
//! sets the pace.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};

use bytes::{Buf, Bytes};
use klamm_protocol::record::control::ControlRecord;
use klamm_protocol::record::{Batch, BatchHeader};

use crate::check::{Order, READ_ALL, Rules};
use crate::files::LazyFile;
use crate::log::read::{ReadError, SegmentError};
use crate::scan::Scanner;
use crate::segment::Segment;
use crate::sidecars::Extent;
use crate::sys::{File, Fs};

/// An index is read in pieces of this many entries.
const ENTRIES: usize = 2048;

/// How far the scrubbing of a log has got.
#[derive(Clone)]
pub struct ScrubCursor {
    /// Segments from this offset on are left to the next pass: a log may grow faster than it is scrubbed.
    pub(crate) until: i64,
    /// The segment to go on with has this base offset, or the next higher one.
    pub(crate) base_offset: i64,
    /// `None` at the start of a segment.
    pub(crate) within: Option<Within>,
    /// The log's generation and compacted offset. If they change, batches that `transactions` knows may be gone.
    pub(crate) stamp: (u64, i64),
    pub(crate) transactions: Transactions,
}

/// A place in a segment.
#[derive(Clone)]
pub(crate) struct Within {
    pub(crate) segment: Weak<Segment>,
    pub(crate) version: u64,
    position: u64,
    order: Order,
    /// The positions of the next entries in the offset index and the time index; `None` if the segment was not sealed.
    indexes: Option<(u64, u64)>,
    /// The offset in the last entry of the offset index.
    indexed: i64,
    /// The position of the next entry in the index of aborted transactions.
    aborted: u64,
}

/// The transactions that are open at the cursor.
#[derive(Clone, Default)]
pub(crate) struct Transactions {
    /// The offset of the first batch that was seen. A transaction may have begun before it.
    known_from: Option<i64>,
    /// The first offset that was seen of each, by producer id.
    open: BTreeMap<i64, i64>,
}

/// One step, for a thread that may block.
pub struct ScrubJob {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) extent: Extent,
    /// The offset after the extent.
    pub(crate) end: i64,
    /// The segment and its indexes are complete.
    pub(crate) is_sealed: bool,
    pub(crate) rules: Rules,
    pub(crate) cursor: ScrubCursor,
    pub(crate) bytes: u64,
}

impl ScrubJob {
    /// Returns where to go on, and how many bytes of batches were checked.
    ///
    /// # Errors
    /// [`ReadError::Gone`], [`ReadError::Damaged`] or [`ReadError::Io`].
    pub fn run(mut self) -> Result<(ScrubCursor, u64), ReadError> {
        let segment = Arc::clone(&self.extent.segment);
        match self.step(&segment) {
            Ok(bytes) => Ok((self.cursor, bytes)),
            Err(error) => Err(error.at(&self.extent, segment.base_offset)),
        }
    }

    fn step(&mut self, segment: &Arc<Segment>) -> Result<u64, SegmentError> {
        let (fs, base_offset) = (&*self.fs, segment.base_offset);
        let mut at = self.cursor.within.take().unwrap_or_else(|| Within {
            segment: Arc::downgrade(segment),
            version: self.extent.version,
            position: 0,
            order: Order::at(base_offset, 0),
            indexes: self.is_sealed.then_some((0, 0)),
            indexed: -1,
            aborted: 0,
        });
        let has_gaps = self.rules.allows_gaps(fs)?;
        let log = segment.log.with_path(|path| fs.open_uncached(path))?;
        let mut scanner = Scanner::new(&*log, at.position, self.extent.size, READ_ALL);
        let mut aborted = Entries::open(fs, &segment.txn_index, at.aborted)?;
        let mut indexes = match at.indexes {
            Some((offsets, times)) => Some(Indexes {
                base_offset,
                offsets: Entries::open(fs, &segment.index, offsets)?,
                times: Entries::open(fs, &segment.time_index, times)?,
            }),
            None => None,
        };
        let from = at.position;
        while at.position - from < self.bytes
            && let Some((position, header)) = self.rules.next(fs, &mut at.order, &mut scanner)?
        {
            if let Some(indexes) = &mut indexes {
                indexes.check(position, &header, &mut at.indexed)?;
            }
            let is_abort = header.is_control() && is_abort(scanner.short(position, &header)?);
            self.cursor
                .transactions
                .check(&header, (is_abort, has_gaps), &mut aborted)?;
            at.position = position + header.total_size() as u64;
        }
        let bytes = at.position - from;
        if at.position < self.extent.size {
            at.aborted = aborted.position;
            at.indexes = indexes.map(|indexes| (indexes.offsets.position, indexes.times.position));
            (self.cursor.base_offset, self.cursor.within) = (base_offset, Some(at));
            return Ok(bytes);
        }
        self.rules.finish(fs, &at.order, self.end)?;
        if let Some(Indexes { offsets, times, .. }) = &mut indexes
            && (offsets.peek()?.is_some()
                || times.peek()?.is_some()
                || aborted.peek()?.is_some()
                || at.indexed >= self.end)
        {
            return Err(SegmentError::Damage(
                "an index has an entry without a batch".to_owned(),
            ));
        }
        self.cursor.base_offset = base_offset + 1;
        Ok(bytes)
    }
}

fn is_abort(bytes: Bytes) -> bool {
    let control = Batch::parse(bytes)
        .ok()
        .and_then(|batch| ControlRecord::of(&batch).ok());
    matches!(control, Some(ControlRecord::EndTransaction { commit: false, .. }))
}

fn misfit(index: &str, header: &BatchHeader) -> SegmentError {
    SegmentError::Damage(format!("its {index} does not fit offset {}", header.base_offset))
}

/// Reads the entries of an index, which have `SIZE` bytes each. A missing file has none.
struct Entries<const SIZE: usize> {
    file: Option<Arc<dyn File>>,
    position: u64,
    /// The bytes from `position` on.
    ahead: Bytes,
}

impl<const SIZE: usize> Entries<SIZE> {
    fn open(fs: &dyn Fs, index: &LazyFile, position: u64) -> io::Result<Self> {
        let file = match index.with_path(|path| fs.open_uncached(path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            file => Some(file?),
        };
        Ok(Entries {
            file,
            position,
            ahead: Bytes::new(),
        })
    }

    fn peek(&mut self) -> io::Result<Option<&[u8]>> {
        if self.ahead.len() < SIZE
            && let Some(file) = &self.file
        {
            let mut bytes = vec![0; SIZE * ENTRIES];
            let read = file.read_at(self.position, &mut bytes)?;
            if read < bytes.len() {
                self.file = None;
            }
            bytes.truncate(read);
            self.ahead = bytes.into();
        }
        Ok(self.ahead.get(..SIZE))
    }

    /// Moves past the entry that [`Entries::peek`] has returned.
    fn advance(&mut self) {
        self.ahead.advance(SIZE);
        self.position += SIZE as u64;
    }
}

/// The offset index and the time index; [`crate::index`] draws their entries.
struct Indexes {
    base_offset: i64,
    offsets: Entries<8>,
    times: Entries<12>,
}

impl Indexes {
    /// Compares the entries up to this batch with it. In an index that Kafka has written, the offset may be that of a
    /// later batch of the same append, and the time may be that of any record of the batch.
    fn check(&mut self, position: u64, header: &BatchHeader, indexed: &mut i64) -> Result<(), SegmentError> {
        while let Some(mut entry) = self.offsets.peek()? {
            let (offset, at) = (
                self.base_offset + i64::from(entry.get_i32()),
                u64::from(entry.get_u32()),
            );
            if at > position {
                break;
            }
            if at < position || offset < header.last_offset() || *indexed >= header.base_offset {
                return Err(misfit("offset index", header));
            }
            *indexed = offset;
            self.offsets.advance();
        }
        while let Some(mut entry) = self.times.peek()? {
            let (ms, offset) = (entry.get_i64(), self.base_offset + i64::from(entry.get_i32()));
            if offset > header.last_offset() {
                break;
            }
            if offset < header.base_offset || ms != header.max_timestamp_ms {
                return Err(misfit("time index", header));
            }
            self.times.advance();
        }
        Ok(())
    }
}

impl Transactions {
    /// Follows a batch, and compares a marker with the index of aborted transactions; [`crate::transactions`] draws its
    /// entries. With gaps, the first batches of a transaction may be gone.
    fn check(
        &mut self,
        header: &BatchHeader,
        (is_abort, has_gaps): (bool, bool),
        index: &mut Entries<34>,
    ) -> Result<(), SegmentError> {
        let offset = header.base_offset;
        let known_from = *self.known_from.get_or_insert(offset);
        if !header.is_control() {
            if header.is_transactional() {
                self.open.entry(header.producer_id).or_insert(offset);
            }
            return Ok(());
        }
        let seen = self.open.remove(&header.producer_id);
        let entry = index
            .peek()?
            .map(|mut entry| (entry.get_i16(), [(); 4].map(|()| entry.get_i64())));
        let fits = match entry {
            Some((version, [producer_id, first, marker, stable])) if marker <= offset => {
                index.advance();
                let may_be_unseen =
                    (has_gaps || first < known_from) && (0..seen.unwrap_or(offset)).contains(&first);
                let first_open = self.open.values().copied().fold(offset + 1, i64::min);
                (version, producer_id, marker, is_abort) == (0, header.producer_id, offset, true)
                    && (seen == Some(first) || may_be_unseen)
                    && (0..=first_open).contains(&stable)
            }
            _ => !is_abort || seen.is_none(),
        };
        match fits {
            true => Ok(()),
            false => Err(misfit("index of aborted transactions", header)),
        }
    }
}
