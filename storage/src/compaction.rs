//! Compaction: of all records with the same key, the newest stays (Kafka: `Cleaner`).
//!
//! A [`CompactJob`] runs on a thread that may block for long. It reads the part of the log that no compaction has seen,
//! and collects the newest offset of each key. (The memory for keys is bounded; the next job takes the rest.) Then it
//! rewrites each segment that has obsolete records, as `.cleaned` files under the same base offset; neighbours that fit
//! into one segment become one. The I/O queue puts the files in place. Offsets never change, and neither does any
//! record that stays.
//!
//! Batches that a producer may still retry stay too, emptied if necessary (Kafka keeps the last one of each producer).
//! Compaction removes the records of aborted transactions. It also removes records without a key, written before the
//! topic was compacted, because nothing would ever replace them. A tombstone stays for `delete.retention.ms` after the
//! first compaction that sees it, which writes the delete horizon into the batch's header (KIP-534). A transaction
//! marker stays for the same time after the first compaction that finds no other batch of its transaction; from then on
//! the index of aborted transactions omits that transaction too. An index entry must not outlive the marker: a consumer
//! skips an aborted transaction's records until it meets the marker.
//!
//! Whatever their horizon, tombstones and markers stay while another replica may lack them
//! ([`CompactJob::replicated_to`]). Nor do they go in the same compaction as their records, which a reader may just
//! have read: a follower can get a tombstone with its leader's horizon.

pub(crate) mod filter;
pub(crate) mod throttle;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::record::{Batch, BatchHeader};

use self::filter::{
    AbortedByMarker, BatchRetention, CompactionFilter, OffsetMap, TombstoneExpiry, by_marker,
};
use crate::aborted_index::AbortedIndex;
use crate::bug::PlantedBug;
use crate::check::BatchRules;
pub(crate) use crate::files::COMPACTED_FILE;
use crate::files::PartitionDir;
use crate::index::Indexer;
use crate::producers::ProducerMap;
use crate::replay::DamagedSegment;
use crate::scan::{ScanError, Scanner};
use crate::scrub::check_for_compaction;
use crate::sealed;
use crate::segment::{
    self, CLEANED, INDEX, LOG, SEGMENT_BYTES_MAX, SNAPSHOT, SWAP, Segment, TIME_INDEX, TXN_INDEX,
    ignore_not_found,
};
use crate::sidecars::{SegmentExtent, SegmentLayout};
use crate::sys::{File, Fs, Mode, shortage};
use crate::transactions::{self, TxnIndexChecksum};

/// Batches are read, and collected for writing, in chunks of about this size.
const CHUNK_BYTES: usize = 256 * 1024;

/// A compaction of one log's sealed segments.
pub struct CompactJob {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) directory: Arc<PartitionDir>,
    /// The log's generation when the job began.
    pub(crate) generation: u64,
    /// All segments from the beginning of the log to the end of the cleanable range, in groups that each fit
    /// into one segment.
    pub(crate) groups: Vec<Vec<SegmentExtent>>,
    /// All segments whose index has aborted transactions: the marker may lie far after the records.
    pub(crate) aborted_in: Vec<AbortedIndex>,
    /// The first offset that no compaction has seen.
    pub(crate) first_dirty: i64,
    /// The offset behind the last segment.
    pub(crate) end: i64,
    /// The log end offset, if the active segment may be empty. Readers need a batch that takes them there.
    pub(crate) kept_end: Option<i64>,
    /// The log's producers when the job began.
    pub(crate) producers: ProducerMap,
    pub(crate) now_ms: i64,
    pub(crate) delete_retention_ms: i64,
    /// Tombstones and markers from this offset on stay.
    pub(crate) replicated_end: i64,
    pub(crate) index_interval_bytes: u64,
    /// Bytes of memory for keys.
    pub(crate) memory_bytes: usize,
    /// If other replicas have the log, it is checked first. This has the rules for its batches, and all segments with
    /// their end offsets. Damage would otherwise get a valid CRC, or make the compaction remove the wrong records.
    pub(crate) checks: Option<(BatchRules, Vec<(SegmentExtent, i64)>)>,
    pub(crate) throttle: throttle::IoThrottle,
}

/// The result of a compaction, for [`Log::on_compacted`](crate::Log::on_compacted).
pub struct CompactionResult {
    pub(crate) generation: u64,
    pub(crate) merged: Vec<MergedSegments>,
    /// The log is compacted up to this offset now.
    pub(crate) compacted_to: i64,
}

/// Neighbouring segments, and the sizes of the new files that replace them under the name of the first.
#[derive(Debug)]
pub(crate) struct MergedSegments {
    pub(crate) segments: Vec<Arc<Segment>>,
    pub(crate) layout: SegmentLayout,
    /// The first rename is done, so the new files have replaced the old ones.
    begun: bool,
}

/// One compaction pass over the log, from its beginning.
struct CompactionPass<'a> {
    job: &'a CompactJob,
    filter: CompactionFilter,
}

impl CompactJob {
    /// Keeps tombstones and markers from `end` on, as another replica may lack them. That replica may have the records
    /// that they delete or abort, and would serve those for ever.
    #[must_use]
    pub fn replicated_to(mut self, end: i64) -> CompactJob {
        if !PlantedBug::EarlyExpiry.is_on() {
            self.replicated_end = end;
        }
        self
    }

    /// Makes the job call `wait` with the bytes that it has read and written since the previous call.
    pub fn throttle_with(&mut self, wait: impl Fn(u64) + Send + Sync + 'static) {
        self.throttle.wait = Some(Box::new(wait));
    }

    /// Runs the compaction, which may take long. Does not change the log.
    ///
    /// # Errors
    /// Errors of the disk. `InvalidData` or a [`LogDamage`](crate::LogDamage) when the log is damaged: trying again is useless.
    /// `NotFound` and
    /// `UnexpectedEof` when segments were removed during the read.
    pub fn run(self) -> io::Result<CompactionResult> {
        let compacted = self.compact();
        self.throttle.report();
        if compacted.is_err() {
            // The disk may be full: free some space.
            let firsts = self.groups.iter().filter_map(|group| group.first());
            remove_cleaned(&*self.fs, firsts.map(|extent| &extent.segment));
        }
        compacted
    }

    fn compact(&self) -> io::Result<CompactionResult> {
        let checked_end = match &self.checks {
            Some((rules, segments)) => {
                check_for_compaction(&self.fs, rules, segments, self.end, &self.throttle)?
            }
            None => i64::MAX,
        };
        let mut aborted = self.aborted()?;
        // Later entries concern none of these segments, unless they are damaged.
        aborted.retain(|(_, marker), ended| (ended.first_offset..checked_end).contains(marker));
        let newest = self.newest(&aborted)?;
        let compacted_to = newest.end;
        let expiry = TombstoneExpiry {
            now_ms: self.now_ms,
            delete_retention_ms: self.delete_retention_ms,
            replicated_end: self.replicated_end,
            horizons_end: i64::MAX,
        };
        let mut filter = CompactionFilter::new(newest, self.producers.clone(), expiry);
        (filter.aborted, filter.kept_end) = (aborted, self.kept_end);
        let mut pass = CompactionPass { job: self, filter };
        let mut merged = Vec::new();
        for group in &self.groups {
            let reached = group
                .iter()
                .take_while(|extent| extent.segment.base_offset < compacted_to);
            let group = &group[..reached.count()];
            if let Some(layout) = pass.clean(group)? {
                let segments = group.iter().map(|extent| Arc::clone(&extent.segment));
                merged.push(MergedSegments {
                    segments: segments.collect(),
                    layout,
                    begun: false,
                });
            }
        }
        if !merged.is_empty() {
            let directory = self.directory.path();
            self.fs.open(&directory.join(COMPACTED_FILE), Mode::Create)?;
            // After a crash, recovery needs all of these names to finish the swap.
            self.fs.sync_dir(&directory)?;
        }
        Ok(CompactionResult {
            generation: self.generation,
            merged,
            compacted_to,
        })
    }

    fn aborted(&self) -> io::Result<AbortedByMarker> {
        let mut aborted = Vec::new();
        for index in &self.aborted_in {
            index.read(&*self.fs, |ended| aborted.push(ended))?;
        }
        Ok(by_marker(aborted))
    }

    fn newest(&self, aborted: &AbortedByMarker) -> io::Result<OffsetMap> {
        let mut newest = OffsetMap::new(self.first_dirty, self.memory_bytes);
        for extent in self.groups.iter().flatten() {
            let log = extent.segment.log.open(&*self.fs, Mode::Read)?;
            let mut scanner = Scanner::new(&*log, 0, extent.size, CHUNK_BYTES);
            while let Some((position, header)) = next(&mut scanner).map_err(|error| in_file(error, extent))? {
                self.throttle.count(header.total_size() as u64);
                if header.last_offset() < self.first_dirty {
                    continue;
                }
                if newest.is_full() {
                    return Ok(newest);
                }
                let added = newest.add(&header, aborted, || parse(&scanner, position, &header));
                added.map_err(|error| in_file(error, extent))?;
            }
        }
        // Everything was read, even if compaction has left nothing at the end.
        newest.end = self.end;
        Ok(newest)
    }
}

impl CompactionPass<'_> {
    /// Rewrites segments as one; `None` when nothing would change.
    fn clean(&mut self, group: &[SegmentExtent]) -> io::Result<Option<SegmentLayout>> {
        let Some(first) = group.first() else {
            return Ok(None);
        };
        if group.len() == 1 {
            let before = self.filter.in_transaction.clone();
            if !self.changes(first).map_err(|error| in_file(error, first))? {
                return Ok(None);
            }
            self.filter.in_transaction = before;
        }
        let CompactJob {
            fs,
            index_interval_bytes,
            ..
        } = self.job;
        let mut output = CleanedSegmentWriter::create(&**fs, &first.segment, *index_interval_bytes)?;
        for extent in group {
            self.copy(extent, &mut output)
                .map_err(|error| in_file(error, extent))?;
        }
        output.finish(&**fs, &first.segment).map(Some)
    }

    fn changes(&mut self, extent: &SegmentExtent) -> io::Result<bool> {
        let log = extent.segment.log.open(&*self.job.fs, Mode::Read)?;
        let mut scanner = Scanner::new(&*log, 0, extent.size, CHUNK_BYTES);
        while let Some((position, header)) = next(&mut scanner)? {
            if !matches!(self.decide(&scanner, position, &header)?, BatchRetention::Keep) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn copy(&mut self, extent: &SegmentExtent, output: &mut CleanedSegmentWriter) -> io::Result<()> {
        let log = extent.segment.log.open(&*self.job.fs, Mode::Read)?;
        let mut scanner = Scanner::new(&*log, 0, extent.size, CHUNK_BYTES);
        while let Some((position, header)) = next(&mut scanner)? {
            if header.is_control()
                && self.filter.in_transaction.contains(&header.producer_id)
                && let Some(ended) = self
                    .filter
                    .aborted
                    .get(&(header.producer_id, header.last_offset()))
            {
                transactions::put_aborted(&mut output.txn_index, ended);
            }
            let size_before = output.layout.size;
            match self.decide(&scanner, position, &header)? {
                BatchRetention::Keep => output.push(&header, [scanner.whole(position, &header)?])?,
                BatchRetention::Drop => {}
                BatchRetention::Replace(batch) => output.push(batch.header(), batch.parts())?,
            }
            self.job.throttle.count(output.layout.size - size_before);
        }
        Ok(())
    }

    fn decide(
        &mut self,
        scanner: &Scanner<'_>,
        position: u64,
        header: &BatchHeader,
    ) -> io::Result<BatchRetention> {
        self.job.throttle.count(header.total_size() as u64);
        self.filter.decide(header, || parse(scanner, position, header))
    }
}

fn next(scanner: &mut Scanner<'_>) -> io::Result<Option<(u64, BatchHeader)>> {
    scanner.next_header().map_err(|error| match error {
        ScanError::Io(error) => error,
        error @ ScanError::Batch { .. } => invalid(error.to_string()),
    })
}

fn invalid(what: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Adds the file to an error about damage.
fn in_file(error: io::Error, extent: &SegmentExtent) -> io::Error {
    match error.kind() {
        io::ErrorKind::InvalidData => invalid(format!("{}: {error}", extent.segment.log.path().display())),
        _ => error,
    }
}

fn parse(scanner: &Scanner<'_>, position: u64, header: &BatchHeader) -> io::Result<Batch> {
    let batch = Batch::parse(scanner.whole(position, header)?);
    batch.map_err(|error| invalid(format!("at position {position}: {error}")))
}

/// The new files of a segment, while they are written.
struct CleanedSegmentWriter {
    file: Arc<dyn File>,
    pending: Vec<Bytes>,
    pending_bytes: usize,
    written: u64,
    layout: SegmentLayout,
    interval: u64,
    index: Vec<u8>,
    time_index: Vec<u8>,
    txn_index: Vec<u8>,
}

impl CleanedSegmentWriter {
    fn create(fs: &dyn Fs, segment: &Segment, interval: u64) -> io::Result<CleanedSegmentWriter> {
        Ok(CleanedSegmentWriter {
            file: fs.open(&cleaned(segment, LOG), Mode::Truncate)?,
            pending: Vec::new(),
            pending_bytes: 0,
            written: 0,
            layout: SegmentLayout::empty(segment.base_offset),
            interval,
            index: Vec::new(),
            time_index: Vec::new(),
            txn_index: Vec::new(),
        })
    }

    fn push(&mut self, header: &BatchHeader, parts: impl IntoIterator<Item = Bytes>) -> io::Result<()> {
        if self.layout.size + header.total_size() as u64 > SEGMENT_BYTES_MAX {
            return Err(invalid("a segment that has become larger than one may be"));
        }
        let SegmentLayout {
            indexer,
            size,
            first_timestamp_ms,
            ..
        } = &mut self.layout;
        indexer.batch(
            header,
            *size,
            self.interval,
            &mut self.index,
            &mut self.time_index,
        );
        first_timestamp_ms.get_or_insert(header.max_timestamp_ms);
        *size += header.total_size() as u64;
        self.pending_bytes += header.total_size();
        self.pending
            .extend(parts.into_iter().filter(|part| !part.is_empty()));
        if self.pending_bytes > CHUNK_BYTES {
            self.write()
        } else {
            Ok(())
        }
    }

    fn write(&mut self) -> io::Result<()> {
        self.file
            .write_at(self.written, &std::mem::take(&mut self.pending))?;
        self.written += self.pending_bytes as u64;
        self.pending_bytes = 0;
        Ok(())
    }

    /// Everything is durable when this returns. The index of aborted transactions is written even if it is empty:
    /// the swap takes whatever file has its name, which may be one that an abandoned compaction has left.
    fn finish(mut self, fs: &dyn Fs, segment: &Segment) -> io::Result<SegmentLayout> {
        self.write()?;
        self.file.sync_data()?;
        let indexer: &mut Indexer = &mut self.layout.indexer;
        indexer.seal(&mut self.time_index);
        self.layout.index_len = self.index.len() as u64;
        self.layout.time_index_len = self.time_index.len() as u64;
        self.layout.txn_index.add(&self.txn_index);
        let indexes = [
            (INDEX, self.index),
            (TIME_INDEX, self.time_index),
            (TXN_INDEX, self.txn_index),
        ];
        for (suffix, content) in indexes {
            let file = fs.open(&cleaned(segment, suffix), Mode::Truncate)?;
            file.write_at(0, &[content.into()])?;
            file.sync_data()?;
        }
        Ok(self.layout)
    }
}

fn cleaned(segment: &Segment, suffix: &str) -> PathBuf {
    let name = segment::file_name(segment.base_offset, suffix);
    segment.directory.path().join(format!("{name}{CLEANED}"))
}

/// Replaces the files of segments with the compacted ones.
pub(crate) struct SwapJob {
    pub(crate) directory: Arc<PartitionDir>,
    pub(crate) merged: Vec<MergedSegments>,
    /// Segments with `.cleaned` files that are useless, because some of the segments they were made from are gone.
    pub(crate) useless: Vec<Arc<Segment>>,
}

impl SwapJob {
    /// Swaps the groups, oldest first. If the disk is full before a group's first rename, its new files and those of
    /// all later groups are removed. If it is full after that, the caller can try again.
    ///
    /// Returns whether all are in place.
    pub(crate) fn swap(&mut self, fs: &dyn Fs) -> io::Result<bool> {
        remove_cleaned(fs, self.useless.iter());
        if self.merged.first().is_some_and(|first| !first.begun) {
            let directory = self.directory.path();
            sealed::remove(fs, &directory)?;
            fs.sync_dir(&directory)?;
        }
        for number in 0..self.merged.len() {
            let merged = &mut self.merged[number];
            if !merged.begun {
                merged.segments.iter().for_each(|segment| segment.begin_change());
                match merged.begin(fs) {
                    Err(error) if shortage(&error).is_some() => {
                        merged.segments.iter().for_each(|segment| segment.settled());
                        let left = self.merged.drain(number..);
                        let firsts: Vec<_> = left.map(|merged| Arc::clone(merged.first())).collect();
                        remove_cleaned(fs, firsts.iter());
                        return Ok(false);
                    }
                    begun => begun?,
                }
                merged.begun = true;
            }
            merged.finish(fs)?;
        }
        Ok(true)
    }
}

impl MergedSegments {
    pub(crate) fn first(&self) -> &Arc<Segment> {
        self.segments.first().expect("a group is not empty")
    }

    /// This rename commits the swap. After a crash before it, the old files remain valid. After a later
    /// crash, the next start finishes the swap and rebuilds the indexes, except the index of aborted
    /// transactions, which already exists.
    fn begin(&self, fs: &dyn Fs) -> io::Result<()> {
        let log = &self.first().log;
        let swap = log.path().with_file_name(format!("{}{SWAP}", log.name()));
        fs.rename(&cleaned(self.first(), LOG), &swap)
    }

    /// Idempotent: a step that is already done does nothing.
    fn finish(&self, fs: &dyn Fs) -> io::Result<()> {
        let (first, others) = (self.first(), &self.segments[1..]);
        let directory = first.directory.path();
        fs.sync_dir(&directory)?;
        for segment in others.iter().rev() {
            segment.mark_deleted(fs)?;
        }
        put_txn_index(fs, &directory, first.base_offset)?;
        for (file, suffix) in [(&first.index, INDEX), (&first.time_index, TIME_INDEX)] {
            ignore_not_found(fs.rename(&cleaned(first, suffix), &file.path()))?;
        }
        // A power cut from here on must not bring back the old index of aborted transactions, nor a segment that was
        // merged into the new log.
        fs.sync_dir(&directory)?;
        let log = first.log.path();
        let swap = log.with_file_name(format!("{}{SWAP}", first.log.name()));
        ignore_not_found(fs.rename(&swap, &log))?;
        for file in [&first.log, &first.index, &first.time_index, &first.txn_index] {
            file.close();
        }
        fs.sync_dir(&directory)?;
        for segment in others {
            segment.remove_deleted(fs)?;
            let snapshot = segment::file_name(segment.base_offset, SNAPSHOT);
            ignore_not_found(fs.remove(&directory.join(snapshot)))?;
        }
        Ok(())
    }
}

/// Replaces the index of aborted transactions by the one that a compaction has made. An empty one only removes the
/// old.
fn put_txn_index(fs: &dyn Fs, directory: &Path, base_offset: i64) -> io::Result<()> {
    let path = directory.join(segment::file_name(base_offset, TXN_INDEX));
    let made = path.with_file_name(format!("{}{CLEANED}", segment::file_name(base_offset, TXN_INDEX)));
    let checksum = match fs.open(&made, Mode::Read) {
        Ok(file) => TxnIndexChecksum::of(&*file)?,
        Err(error) => return ignore_not_found(Err(error)),
    };
    if checksum.len == 0 {
        checksum.store(fs, directory, base_offset)?;
        ignore_not_found(fs.remove(&path))?;
        fs.remove(&made)
    } else {
        fs.rename(&made, &path)?;
        checksum.store(fs, directory, base_offset)
    }
}

/// Removes `.cleaned` files that are of no use. The next start removes those that cannot be removed now.
fn remove_cleaned<'a>(fs: &dyn Fs, segments: impl Iterator<Item = &'a Arc<Segment>>) {
    for segment in segments {
        for suffix in [LOG, INDEX, TIME_INDEX, TXN_INDEX] {
            let _ = fs.remove(&cleaned(segment, suffix));
        }
    }
}

/// Finishes the swaps that a crash has interrupted. Recovery rebuilds the indexes afterwards.
///
/// A merged segment is recognised by its base offset: it lies within the offsets of the new one. If
/// compaction removed everything at the end of the group, a segment after the last offset may stay as it was;
/// the next compaction takes it again.
pub(crate) fn finish_swaps(fs: &dyn Fs, directory: &Path) -> io::Result<()> {
    let entries = fs.list_dir(directory)?;
    let swaps = entries.iter().filter_map(|entry| entry.name.strip_suffix(SWAP));
    let mut finished = false;
    for name in swaps {
        finished = true;
        let swap = directory.join(format!("{name}{SWAP}"));
        let Some(base_offset) = segment::offset_of(name, LOG) else {
            fs.remove(&swap)?;
            continue;
        };
        let last_offset = last_offset(fs, &swap, base_offset)?;
        for other in entries.iter().rev() {
            let offset = segment::offset_of(&other.name, LOG);
            if offset.is_some_and(|offset| base_offset < offset && offset <= last_offset) {
                // Recovery removes its indexes, as they have no log any more.
                fs.remove(&directory.join(&other.name))?;
            }
        }
        put_txn_index(fs, directory, base_offset)?;
        fs.sync_dir(directory)?;
        for suffix in [INDEX, TIME_INDEX] {
            let path = directory.join(segment::file_name(base_offset, suffix));
            ignore_not_found(fs.remove(&path))?;
        }
        fs.rename(&swap, &directory.join(name))?;
    }
    if finished { fs.sync_dir(directory) } else { Ok(()) }
}

fn last_offset(fs: &dyn Fs, path: &Path, base_offset: i64) -> io::Result<i64> {
    let log = fs.open(path, Mode::Read)?;
    let mut scanner = Scanner::new(&*log, 0, log.len()?, CHUNK_BYTES);
    let mut last = base_offset;
    loop {
        match scanner.next_checked() {
            Ok(Some((_, header))) => last = header.last_offset(),
            Ok(None) => return Ok(last),
            Err(ScanError::Io(error)) => return Err(error),
            Err(error @ ScanError::Batch { .. }) => {
                return Err(io::Error::other(DamagedSegment {
                    file: path.to_owned(),
                    base_offset,
                    reason: error.to_string(),
                }));
            }
        }
    }
}
