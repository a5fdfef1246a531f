//! The indexes beside a segment, for recovery: checking, reading and rebuilding them.
//!
//! An index entry is used only if it matches its batch.

use std::io;
use std::sync::Arc;

use klamm_protocol::record::BatchHeader;

use crate::files::LazyFile;
use crate::index::{self, Indexer, OffsetIndex, TimeIndex, TimestampOffset};
use crate::scan::{ScanError, Scanner};
use crate::segment::{Segment, ignore_not_found};
use crate::sys::{self, File, Fs, Mode};
use crate::transactions::TxnIndexChecksum;

/// Read-ahead for reading headers.
pub(crate) const HEADER_READ_AHEAD: usize = 8 * 1024;
/// A segment, and how many of its bytes are valid.
#[derive(Clone)]
pub(crate) struct SegmentExtent {
    pub(crate) segment: Arc<Segment>,
    pub(crate) size: u64,
    /// When the `.log` file last changed, milliseconds since 1970.
    pub(crate) modified_ms: i64,
    /// [`Segment::version`] when the extent was taken.
    pub(crate) version: u64,
}

/// The properties of a segment that the log keeps in memory.
pub(crate) struct SegmentInfo {
    pub(crate) segment: Arc<Segment>,
    pub(crate) layout: SegmentLayout,
    /// When it was last appended to, milliseconds since 1970.
    pub(crate) modified_ms: i64,
}

/// The sizes of a segment's files, and the state that the next append needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentLayout {
    pub(crate) size: u64,
    pub(crate) index_len: u64,
    pub(crate) time_index_len: u64,
    pub(crate) txn_index: TxnIndexChecksum,
    pub(crate) indexer: Indexer,
    /// Max timestamp of the first batch; time-based rolling counts from it.
    pub(crate) first_timestamp_ms: Option<i64>,
}

impl SegmentLayout {
    pub(crate) fn empty(base_offset: i64) -> SegmentLayout {
        SegmentLayout {
            size: 0,
            index_len: 0,
            time_index_len: 0,
            txn_index: TxnIndexChecksum::default(),
            indexer: Indexer::new(base_offset),
            first_timestamp_ms: None,
        }
    }
}

impl std::fmt::Debug for SegmentInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "segment {}: {:?}", self.segment.base_offset, self.layout)
    }
}

/// The rebuilt indexes of a segment.
pub(crate) struct RebuiltIndexes {
    indexer: Indexer,
    index: Vec<u8>,
    time_index: Vec<u8>,
}

impl RebuiltIndexes {
    pub(crate) fn new(base_offset: i64) -> RebuiltIndexes {
        RebuiltIndexes {
            indexer: Indexer::new(base_offset),
            index: Vec::new(),
            time_index: Vec::new(),
        }
    }

    pub(crate) fn batch(&mut self, header: &BatchHeader, position: u64, interval: u64) {
        self.indexer
            .batch(header, position, interval, &mut self.index, &mut self.time_index);
    }

    /// Replaces the files that differ, each as a whole, because a half-written one would look valid. With `sync`, their
    /// contents are durable afterwards. The caller syncs their names.
    pub(crate) fn write(
        mut self,
        fs: &dyn Fs,
        segment: &Segment,
        sealed: bool,
        sync: bool,
    ) -> io::Result<()> {
        if sealed {
            self.indexer.seal(&mut self.time_index);
        }
        for (file, bytes) in [
            (&segment.index, self.index),
            (&segment.time_index, self.time_index),
        ] {
            match file.open(fs, Mode::Write) {
                Ok(found) if begins_with(&*found, &bytes)? => {
                    // A clean shutdown adds an entry to the time index. A new file would cost far more than this.
                    if found.len()? > bytes.len() as u64 {
                        found.set_len(bytes.len() as u64)?;
                    }
                    if sync {
                        found.sync_data()?;
                    }
                    continue;
                }
                other => ignore_not_found(other.map(drop))?,
            }
            file.close();
            sys::put(fs, &file.path(), bytes.into(), sync)?;
        }
        Ok(())
    }
}

fn begins_with(file: &dyn File, bytes: &[u8]) -> io::Result<bool> {
    if file.len()? < bytes.len() as u64 {
        return Ok(false);
    }
    let mut found = vec![0; bytes.len()];
    sys::read_exact_at(file, 0, &mut found)?;
    Ok(found == bytes)
}

/// Whether the indexes can belong to the segment: no partial entry, the last one inside the segment, and not missing.
pub(crate) fn sidecars_fit(fs: &dyn Fs, extent: &SegmentExtent, interval: u64) -> io::Result<bool> {
    let segment = &extent.segment;
    let open = |file: &LazyFile| match file.open(fs, Mode::Write) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    };
    let (Some(index), Some(time_index)) = (open(&segment.index)?, open(&segment.time_index)?) else {
        return Ok(false);
    };
    if index.len()? % index::OFFSET_ENTRY != 0 || time_index.len()? % index::TIME_ENTRY != 0 {
        return Ok(false);
    }
    if index.is_empty()? && extent.size > 2 * interval {
        // Either the segment has only one batch, or its index never reached the disk.
        return Ok(false);
    }
    let log = segment.log.open(fs, Mode::Write)?;
    if let Some(last) = OffsetIndex::new(&*index, segment.base_offset)?.last()? {
        match head_at(&*log, last.position, extent.size)? {
            Some(header) if header.last_offset() == last.offset => {}
            _ => return Ok(false),
        }
    }
    match TimeIndex::new(&*time_index, segment.base_offset)?.last()? {
        Some(last) => is_time_of(fs, segment, &*log, extent.size, last),
        None => Ok(true),
    }
}

/// Treats an invalid batch as the end.
fn whole(next: Result<Option<(u64, BatchHeader)>, ScanError>) -> io::Result<Option<(u64, BatchHeader)>> {
    match next {
        Ok(found) => Ok(found),
        Err(ScanError::Batch { .. }) => Ok(None),
        Err(ScanError::Io(error)) => Err(error),
    }
}

/// The header of the batch at `position`, if there is one.
fn head_at(log: &dyn File, position: u64, size: u64) -> io::Result<Option<BatchHeader>> {
    match Scanner::new(log, position, size, BatchHeader::SIZE).next_header() {
        Ok(found) => Ok(found.map(|(_, header)| header)),
        Err(ScanError::Batch { .. }) => Ok(None),
        Err(ScanError::Io(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(ScanError::Io(error)) => Err(error),
    }
}

/// Whether a time index entry matches the batch that it names.
pub(crate) fn is_time_of(
    fs: &dyn Fs,
    segment: &Segment,
    log: &dyn File,
    size: u64,
    entry: TimestampOffset,
) -> io::Result<bool> {
    let start = start_position(fs, segment, log, size, entry.offset)?;
    let mut scanner = Scanner::new(log, start, size, HEADER_READ_AHEAD);
    loop {
        match scanner.next_header() {
            Ok(Some((_, header))) if header.last_offset() < entry.offset => {}
            Ok(Some((_, header))) => {
                return Ok(header.last_offset() == entry.offset && header.max_timestamp_ms == entry.ms);
            }
            Ok(None) | Err(ScanError::Batch { .. }) => return Ok(false),
            Err(ScanError::Io(error)) => return Err(error),
        }
    }
}

/// The position from which a scan reaches the batch that holds `offset`. Checks the batch that the index
/// names, and returns the start of the segment if it does not match.
pub(crate) fn start_position(
    fs: &dyn Fs,
    segment: &Segment,
    log: &dyn File,
    size: u64,
    offset: i64,
) -> io::Result<u64> {
    confirm_position(
        segment,
        log,
        size,
        (offset, indexed_position(fs, segment, offset)?),
    )
}

/// The first step of [`start_position`], which does not read the log: the position that the index names.
pub(crate) fn indexed_position(fs: &dyn Fs, segment: &Segment, offset: i64) -> io::Result<u64> {
    if offset <= segment.base_offset {
        return Ok(0);
    }
    match segment.index.open(fs, Mode::Write) {
        Ok(index) => OffsetIndex::new(&*index, segment.base_offset)?.position_of(offset),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

/// The second step of [`start_position`]: checks the batch at the indexed position.
pub(crate) fn confirm_position(
    segment: &Segment,
    log: &dyn File,
    size: u64,
    (offset, position): (i64, u64),
) -> io::Result<u64> {
    if position == 0 {
        return Ok(0);
    }
    match Scanner::new(log, position, size, BatchHeader::SIZE).next_header() {
        Ok(Some((_, header))) if (segment.base_offset..=offset).contains(&header.base_offset) => Ok(position),
        Ok(_) | Err(ScanError::Batch { .. }) => Ok(0),
        Err(ScanError::Io(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
        Err(ScanError::Io(error)) => Err(error),
    }
}

/// Reads the properties of a segment.
///
/// That includes the batches after the last entry of the time index, as the index does not cover them.
pub(crate) fn segment_info(fs: &dyn Fs, extent: &SegmentExtent) -> io::Result<SegmentInfo> {
    let (segment, size, base_offset) = (&extent.segment, extent.size, extent.segment.base_offset);
    let mut layout = SegmentLayout::empty(base_offset);
    layout.size = size;
    layout.index_len = segment.index.open(fs, Mode::Create)?.len()?;
    let time_index = segment.time_index.open(fs, Mode::Create)?;
    layout.time_index_len = time_index.len()?;
    match segment.txn_index.open(fs, Mode::Write) {
        Ok(file) => layout.txn_index = TxnIndexChecksum::of(&*file)?,
        Err(error) => ignore_not_found(Err(error))?,
    }
    let last = TimeIndex::new(&*time_index, base_offset)?
        .last()?
        .unwrap_or(TimestampOffset::NONE);
    layout.indexer = Indexer::resume(base_offset, 0, last, last);
    if size > 0 {
        let log = segment.log.open(fs, Mode::Write)?;
        let start = start_position(fs, segment, &*log, size, i64::MAX)?;
        let mut no_entries = (Vec::new(), Vec::new());
        let mut scanner = Scanner::new(&*log, start, size, HEADER_READ_AHEAD);
        while let Some((position, header)) = whole(scanner.next_header())? {
            // No entry is due before the next append; only the bytes since the last entry count.
            let (index, time_index) = &mut no_entries;
            layout
                .indexer
                .batch(&header, position, u64::MAX, index, time_index);
        }
        let first = Scanner::new(&*log, 0, size, BatchHeader::SIZE).next_header();
        layout.first_timestamp_ms = whole(first)?.map(|(_, first)| first.max_timestamp_ms);
    }
    Ok(SegmentInfo {
        segment: Arc::clone(segment),
        layout,
        modified_ms: extent.modified_ms,
    })
}
