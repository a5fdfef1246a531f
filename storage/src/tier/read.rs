//! Everything that walks the index: reads, look-ups by time, retention, and the removal of objects.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use klamm_protocol::Records;
use klamm_protocol::record::{Batch, BatchHeader};

use super::format::{self, IndexEntry, ObjectName, ObjectRange, TierPointer};
use super::{Bucket, Tier, TierError};
use crate::compaction::filter::{AbortedByMarker, by_marker};
use crate::log::read::find_in_batch;
use crate::producers::EndedTransaction;
use crate::{AbortedTransaction, FetchedBatches, FoundRecord, TimestampLookup};

/// Where a block is, and where its neighbours are.
#[derive(Clone, Debug)]
pub struct BlockLocation {
    entries: Arc<[IndexEntry]>,
    at: usize,
}

impl BlockLocation {
    pub(super) fn entry(&self) -> &IndexEntry {
        &self.entries[self.at]
    }

    /// The offsets of the block.
    pub fn offsets(&self) -> Range<i64> {
        self.entry().start..self.entry().end
    }

    /// The location of the next block, if that is known without the bucket.
    pub fn next(&self) -> Option<BlockLocation> {
        let (entries, at) = (Arc::clone(&self.entries), self.at + 1);
        let is_block = entries.get(at).is_some_and(|entry| entry.level == 0);
        is_block.then_some(BlockLocation { entries, at })
    }
}

/// Batches from the bucket, checked against their checksum.
#[derive(Debug)]
pub struct TierBlock {
    /// Where it came from.
    pub place: BlockLocation,
    batches: Bytes,
    /// The offset and the position after each batch.
    ends: Vec<(i64, usize)>,
    /// With the offsets of their markers, which may lie in any later block or on the disk.
    aborted: Vec<(AbortedTransaction, i64)>,
}

impl TierBlock {
    fn parse(location: BlockLocation, mut bytes: Bytes) -> Option<TierBlock> {
        let mut aborted = Vec::new();
        for _ in 0..bytes.try_get_u32().ok()? {
            let transaction = AbortedTransaction {
                producer_id: bytes.try_get_i64().ok()?,
                first_offset: bytes.try_get_i64().ok()?,
            };
            aborted.push((transaction, bytes.try_get_i64().ok()?));
        }
        let (mut ends, mut position) = (Vec::new(), 0);
        while position < bytes.len() {
            let header = BatchHeader::decode(&bytes[position..]).ok()?;
            position += header.total_size();
            ends.push((header.last_offset() + 1, position));
        }
        (position == bytes.len()).then_some(TierBlock {
            place: location,
            batches: bytes,
            ends,
            aborted,
        })
    }

    /// About its size in memory.
    pub fn size_bytes(&self) -> usize {
        self.batches.len() + size_of_val(&self.ends[..]) + 2 * size_of_val(&self.aborted[..])
    }

    fn position_of(&self, batch: usize) -> usize {
        batch.checked_sub(1).map_or(0, |before| self.ends[before].1)
    }

    /// As [`Log::read`](crate::Log::read), within this block.
    pub fn read(&self, from: i64, bound: i64, max_bytes: usize, at_least_one: bool) -> FetchedBatches {
        let first = self.ends.partition_point(|(end, _)| *end <= from);
        let (position, rest) = (self.position_of(first), &self.ends[first..]);
        let fitting = rest.partition_point(|(_, behind)| behind - position <= max_bytes);
        let readable = rest.partition_point(|(end, _)| *end <= bound);
        let count = fitting.max(usize::from(at_least_one)).min(readable);
        let (next_offset, behind) = rest[..count].last().copied().unwrap_or((from, position));
        FetchedBatches {
            records: match count {
                0 => Records::default(),
                _ => Records::from(self.batches.slice(position..behind)),
            },
            next_offset,
        }
    }

    /// The offset after the batch that completes this many records from `from` on, and after the markers that directly
    /// follow it. `None` if no further batch is in the block.
    pub fn end_of_records(&self, from: i64, mut records: i64) -> Option<i64> {
        let first = self.ends.partition_point(|(end, _)| *end <= from);
        for index in first..self.ends.len() {
            let header = BatchHeader::decode(&self.batches[self.position_of(index)..]).ok()?;
            if header.is_control() {
                continue;
            }
            if records <= 0 {
                return Some(header.base_offset);
            }
            // The first batch may begin below `from`, and its records there do not count.
            records -= i64::from(header.record_count.max(0)).min(header.last_offset() - from + 1);
        }
        None
    }

    /// The aborted transactions that touch these offsets of the block.
    pub fn aborted(&self, offsets: Range<i64>) -> Vec<AbortedTransaction> {
        let touching = self.aborted.iter();
        let touching =
            touching.filter(|(one, marker)| *marker >= offsets.start && one.first_offset < offsets.end);
        touching.map(|(one, _)| *one).collect()
    }

    /// All aborted transactions that touch it.
    pub(super) fn all_aborted(&self) -> AbortedByMarker {
        by_marker(self.aborted.iter().map(|(one, marker)| EndedTransaction {
            producer_id: one.producer_id,
            first_offset: one.first_offset,
            last_offset: *marker,
            aborted: true,
            last_stable_offset: one.first_offset,
        }))
    }

    /// The batches that have an offset of `start` or more. Each was checked before its upload, and the block since.
    pub(super) fn batches_from(&self, start: i64) -> impl Iterator<Item = Batch> {
        let first = self.ends.partition_point(|(end, _)| *end <= start);
        let bytes =
            (first..self.ends.len()).map(|at| self.batches.slice(self.position_of(at)..self.ends[at].1));
        bytes.filter_map(|bytes| Batch::parse(bytes).ok())
    }
}

/// What retention keeps of a tier.
#[derive(Clone, Copy, Debug)]
pub struct TierRetention {
    /// A block goes if all its records are older, in milliseconds since 1970.
    pub since_ms: i64,
    /// A block goes if the later ones have this many bytes.
    pub bytes: u64,
}

/// The first block that retention keeps.
#[derive(Clone, Copy, Debug)]
pub struct TrimResult {
    /// The pointer that it was looked up in.
    seen: TierPointer,
    first: Option<IndexEntry>,
}

impl TierPointer {
    /// Whether retention removes the whole tier. That is known even while the store is down.
    pub fn is_expired(&self, retention: TierRetention) -> bool {
        self.is_empty() || self.newest_ms < retention.since_ms || retention.bytes == 0
    }

    /// Whether [`Tier::trim`] would change it.
    pub fn needs_trim(&self, retention: TierRetention) -> bool {
        let (first_ms, first_bytes) = self.first;
        let later_bytes = self.size_bytes().saturating_sub(first_bytes);
        !self.is_empty()
            && (first_bytes == 0 || first_ms < retention.since_ms || later_bytes >= retention.bytes)
    }

    /// This pointer after retention. Nothing changes if its start has moved since the look-up.
    #[must_use]
    pub fn trimmed(self, trimmed: &TrimResult) -> TierPointer {
        match trimmed.first {
            _ if (self.start, self.root) != (trimmed.seen.start, trimmed.seen.root) => self,
            None => self.without_before(self.end),
            Some(first) => TierPointer {
                start: self.start.max(first.start),
                first: (first.newest_ms, first.bytes),
                bytes: (first.bytes_before, self.bytes.1),
                ..self
            },
        }
    }
}

/// The pages that one job has read.
pub(super) struct TierIndex<'a> {
    tier: &'a Tier,
    root: Arc<[IndexEntry]>,
    pages: BTreeMap<ObjectRange, Arc<[IndexEntry]>>,
}

impl TierIndex<'_> {
    fn page(&mut self, part: ObjectRange) -> Result<Arc<[IndexEntry]>, TierError> {
        if let Some(known) = self.pages.get(&part) {
            return Ok(Arc::clone(known));
        }
        let entries = format::get_entries(&self.tier.get(part)?);
        let entries: Arc<[IndexEntry]> = entries.ok_or_else(|| self.tier.damaged(part))?.into();
        self.pages.insert(part, Arc::clone(&entries));
        Ok(entries)
    }

    /// The first block that is `matches`. A page must be wanted if one of its blocks is.
    pub(crate) fn first(
        &mut self,
        matches: &dyn Fn(&IndexEntry) -> bool,
    ) -> Result<Option<BlockLocation>, TierError> {
        self.first_of(&Arc::clone(&self.root), matches)
    }

    fn first_of(
        &mut self,
        entries: &Arc<[IndexEntry]>,
        matches: &dyn Fn(&IndexEntry) -> bool,
    ) -> Result<Option<BlockLocation>, TierError> {
        for (at, entry) in entries.iter().enumerate() {
            // The objects of what lies below the start may be gone.
            if entry.end <= self.tier.pointer.start || !matches(entry) {
                continue;
            }
            if entry.level == 0 {
                let entries = Arc::clone(entries);
                return Ok(Some(BlockLocation { entries, at }));
            }
            let page = self.page(entry.part)?;
            if let Some(found) = self.first_of(&page, matches)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Whether an object has a block or a page that is in use. If it has any, one of them touches its offsets.
    fn refers_to(&mut self, entries: &[IndexEntry], object: ObjectName) -> Result<bool, TierError> {
        let start = self.tier.pointer.start;
        let touches =
            |entry: &&IndexEntry| entry.end > start && entry.end >= object.start && entry.start < object.end;
        for entry in entries.iter().filter(touches) {
            if entry.part.object == object {
                return Ok(true);
            }
            if entry.level > 0 {
                let page = self.page(entry.part)?;
                if self.refers_to(&page, object)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Whether neither this pointer nor any later one needs an object that begins below the tier's end.
    fn is_garbage(&mut self, object: ObjectName) -> Result<bool, TierError> {
        let pointer = self.tier.pointer;
        if object.end <= pointer.start {
            return Ok(true);
        }
        // An object of a later generation may still be committed.
        if object.generation() > pointer.generation
            || [pointer.root.object, pointer.previous_root.object].contains(&object)
            || self.refers_to(&Arc::clone(&self.root), object)?
        {
            return Ok(false);
        }
        if pointer.is_empty() || object.generation() > 0 {
            return Ok(true);
        }
        // An upload with offsets that the tier lacks is the only copy of them.
        let offset = object.start.max(pointer.start);
        let location = self.first(&|entry| entry.end > offset)?;
        Ok(location.is_some_and(|location| location.entry().start <= offset))
    }

    /// The largest timestamp of the batches that are not deleted.
    fn max_timestamp_ms(&mut self, entries: &Arc<[IndexEntry]>) -> Result<i64, TierError> {
        let (start, mut max_ms) = (self.tier.pointer.start, -1_i64);
        for (at, entry) in entries.iter().enumerate().filter(|(_, entry)| entry.end > start) {
            max_ms = max_ms.max(match entry.level {
                _ if entry.start >= start => entry.max_timestamp_ms,
                0 => {
                    let entries = Arc::clone(entries);
                    let block = self.tier.block(BlockLocation { entries, at })?;
                    let times = block
                        .batches_from(start)
                        .map(|batch| batch.header().max_timestamp_ms);
                    times.max().unwrap_or(-1)
                }
                _ => {
                    let page = self.page(entry.part)?;
                    self.max_timestamp_ms(&page)?
                }
            });
        }
        Ok(max_ms)
    }
}

impl Tier {
    fn damaged(&self, part: ObjectRange) -> TierError {
        let ObjectRange { object, position, .. } = part;
        TierError::Other(format!(
            "{}/{object} is damaged at position {position}",
            self.folder
        ))
    }

    /// Reads bytes of a part's object, from its position on.
    pub(super) fn download(&self, part: ObjectRange, len: u32) -> Result<Bytes, TierError> {
        let start = u64::from(part.position);
        let name = format!("{}/{}", self.folder, part.object);
        self.bucket.get(&name, start..start + u64::from(len))
    }

    fn checked(&self, part: ObjectRange, bytes: Bytes) -> Result<Bytes, TierError> {
        match crc_fast::crc32_iscsi(&bytes) == part.crc && u32::try_from(bytes.len()) == Ok(part.len) {
            true => Ok(bytes),
            false => Err(self.damaged(part)),
        }
    }

    fn get(&self, part: ObjectRange) -> Result<Bytes, TierError> {
        self.checked(part, self.download(part, part.len)?)
    }

    pub(super) fn root(&self) -> Result<Vec<IndexEntry>, TierError> {
        match self.pointer.is_empty() {
            true => Ok(Vec::new()),
            false => self.root_at(self.pointer.root),
        }
    }

    pub(super) fn root_at(&self, part: ObjectRange) -> Result<Vec<IndexEntry>, TierError> {
        format::get_root(&self.get(part)?).ok_or_else(|| self.damaged(part))
    }

    pub(super) fn index(&self) -> Result<TierIndex<'_>, TierError> {
        Ok(self.index_of(self.root()?))
    }

    fn index_of(&self, root: Vec<IndexEntry>) -> TierIndex<'_> {
        TierIndex {
            tier: self,
            root: root.into(),
            pages: BTreeMap::new(),
        }
    }

    /// The location of the block that has `offset`, or else the next records after it.
    ///
    /// # Errors
    /// [`TierError`], also if the offset is beyond the tier.
    pub fn locate(&self, offset: i64) -> Result<BlockLocation, TierError> {
        let matches = |entry: &IndexEntry| entry.end > offset;
        let location = self.index().and_then(|mut index| index.first(&matches));
        // The newest object has the index. If it is lost, the one before it knows all other blocks.
        let location = location.or_else(|error| {
            let root =
                Some(self.pointer.previous_root).filter(|root| root.len > 0 && root.object.end > offset);
            let earlier =
                root.and_then(|root| self.index_of(self.root_at(root).ok()?).first(&matches).ok()?);
            earlier.map(Some).ok_or(error)
        })?;
        location.ok_or_else(|| TierError::Other(format!("{} has no offset {offset}", self.folder)))
    }

    /// Reads a block.
    ///
    /// # Errors
    /// [`TierError`].
    pub fn block(&self, location: BlockLocation) -> Result<TierBlock, TierError> {
        let part = location.entry().part;
        TierBlock::parse(location, self.get(part)?).ok_or_else(|| self.damaged(part))
    }

    /// Reads a block, and in the same call those that follow it in its object and begin below `bound`.
    pub(super) fn blocks(&self, first: BlockLocation, bound: i64) -> Result<Vec<TierBlock>, TierError> {
        let head = first.entry().part;
        let places = std::iter::successors(Some(first), |location| {
            let part = location.entry().part;
            location.next().filter(|next| {
                let IndexEntry {
                    start, part: next, ..
                } = *next.entry();
                start < bound && (next.object, next.position) == (part.object, part.position + part.len)
            })
        });
        let places: Vec<BlockLocation> = places.collect();
        let mut bytes = self.download(
            head,
            places.iter().map(|location| location.entry().part.len).sum(),
        )?;
        let blocks = places.into_iter().map(|location| {
            let part = location.entry().part;
            let own = self.checked(part, bytes.split_to(bytes.len().min(part.len as usize)))?;
            TierBlock::parse(location, own).ok_or_else(|| self.damaged(part))
        });
        blocks.collect()
    }

    /// The state of the producers at the tier's end, for [`Log::start_at_tier`](crate::Log::start_at_tier); `None` if
    /// the tier is empty.
    ///
    /// # Errors
    /// [`TierError`].
    pub fn producers(&self) -> Result<Option<Bytes>, TierError> {
        let part = (!self.pointer.is_empty()).then_some(self.pointer.producers);
        part.map(|part| self.get(part)).transpose()
    }

    pub(crate) fn find(&self, lookup: TimestampLookup) -> Result<Option<FoundRecord>, TierError> {
        let mut index = self.index()?;
        let wanted_ms = match lookup {
            TimestampLookup::AtOrAfter(ms) => ms,
            TimestampLookup::MaxTimestamp => index.max_timestamp_ms(&Arc::clone(&index.root))?.max(0),
        };
        let (start, mut from) = (self.pointer.start, self.pointer.start);
        while let Some(location) =
            index.first(&|entry| entry.end > from && entry.max_timestamp_ms >= wanted_ms)?
        {
            from = location.entry().end;
            let block = self.block(location)?;
            let mut late_enough = block
                .batches_from(start)
                .filter(|batch| batch.header().max_timestamp_ms >= wanted_ms);
            if let Some(found) = late_enough.find_map(|batch| find_in_batch(&batch, wanted_ms, start)) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Finds out how far retention moves the start, for [`TierPointer::trimmed`]. It changes nothing.
    ///
    /// # Errors
    /// [`TierError`].
    pub fn trim(&self, retention: TierRetention) -> Result<TrimResult, TierError> {
        let later_bytes = |entry: &IndexEntry| {
            self.pointer
                .bytes
                .1
                .saturating_sub(entry.bytes_before + entry.bytes)
        };
        let stays = |entry: &IndexEntry| {
            entry.newest_ms >= retention.since_ms && later_bytes(entry) < retention.bytes
        };
        Ok(TrimResult {
            seen: self.pointer,
            first: self.index()?.first(&stays)?.map(|location| *location.entry()),
        })
    }

    /// Deletes some objects after the name `after` that neither this pointer nor any later one refers to: those below
    /// the start, and failed or replaced ones that begin below `below`. Returns the name to go on after; `None` at the end.
    ///
    /// # Errors
    /// [`TierError`].
    pub fn sweep(&self, after: &str, below: i64) -> Result<Option<String>, TierError> {
        let TierPointer { start, end, .. } = self.pointer;
        let names = self.bucket.list(&self.folder, after)?;
        let mut index = self.index()?;
        for name in &names {
            let Some(object) = ObjectName::parse(name) else {
                continue;
            };
            // An upload that begins at the tier's end may still be committed.
            if object.start >= below.max(start).min(end) {
                return Ok(None);
            }
            if index.is_garbage(object)? {
                self.bucket.delete(&format!("{}/{name}", self.folder))?;
            }
        }
        Ok(names.into_iter().next_back())
    }
}

/// Deletes some objects of a tier that is given up. Returns whether none is left.
///
/// # Errors
/// [`TierError`].
pub fn remove_some(bucket: &dyn Bucket, folder: &str) -> Result<bool, TierError> {
    let names = bucket.list(folder, "")?;
    for name in &names {
        bucket.delete(&format!("{folder}/{name}"))?;
    }
    Ok(names.is_empty())
}
