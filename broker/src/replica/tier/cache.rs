//! The blocks that were downloaded lately, and those that readers wait for.
//!
//! No request waits for a download: a read that finds no block returns no records, and queues a download of the block.
//! So a slow store delays no other partition of a Fetch, and a download that outlasts its request serves the next one.
//!
//! A download waits while it would evict a block that its reader has not read yet. So a consumer of more partitions
//! than the cache holds gets them one after the other, and each block is downloaded once.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use klamm_storage::tier::{BlockLocation, TierBlock};
use klamm_storage::{AbortedTransaction, FetchedBatches, LogKey};

/// How many blocks are downloaded ahead of a reader.
const AHEAD: usize = 8;

/// The size that is assumed for a download until it ends.
const EXPECTED_BYTES: usize = 1 << 20;

/// A block counts as at least this large, which bounds the number of blocks.
const BLOCK_BYTES_MIN: usize = 32 << 10;

/// A block is evicted after this long without a reader.
const UNUSED_MS: u64 = 30_000;

/// How long a block is safe from eviction: after a cache miss for it, and after any other use. The second time is
/// short, as a reader that wants single records never comes back for the rest.
const AWAITED_MS: u64 = 10_000;
const HELD_MS: u64 = 2_000;

/// How long readers get an error after a download has failed, before it is tried again.
const FAILED_MS: u64 = 500;

/// A partition, and the id and the generation of its tier. No reader gets a block that a compaction has replaced.
pub(super) type TierKey = (LogKey, i64, i32);

/// A download.
pub(super) struct Download {
    pub source: TierKey,
    /// The offsets of the block; only the requested offset if the block's location is unknown.
    pub offsets: Range<i64>,
    pub place: Option<BlockLocation>,
    /// Whether a reader has found it missing.
    is_awaited: bool,
}

struct CachedBlock {
    block: TierBlock,
    /// The block's first offset, or the requested offset if that is in a gap before the block.
    start: i64,
    used_ms: u64,
    /// Until when it is safe from eviction, unless it is read.
    held_ms: u64,
    /// Whether a reader has got its last batch.
    is_read: bool,
}

impl CachedBlock {
    fn bytes(&self) -> usize {
        self.block.size_bytes().max(BLOCK_BYTES_MIN)
    }
}

/// The result of a read from the cache.
pub(super) enum Lookup {
    Hit(FetchedBatches, Vec<AbortedTransaction>),
    Missing,
    Failed,
}

/// The arguments of a read.
pub(super) struct CacheRead {
    pub source: TierKey,
    pub offsets: Range<i64>,
    pub max_bytes: usize,
    pub at_least_one: bool,
    /// The reader only needs the size now, and reads the records later.
    pub is_peek: bool,
    /// Read-ahead stops at this offset: later records are on the local disk, or not in the tier.
    pub ahead_to: i64,
}

/// The cache of blocks from the remote tier, and their downloads.
#[derive(Default)]
pub(in crate::replica) struct BlockCache {
    /// By end offset.
    blocks: BTreeMap<(TierKey, i64), CachedBlock>,
    pub bytes: usize,
    unread_bytes: usize,
    queued: VecDeque<Download>,
    /// By the number of their jobs.
    running: BTreeMap<u64, Download>,
    /// Failed downloads, oldest first, and until when they count.
    failed: VecDeque<(Download, u64)>,
    /// The cache has no space for a download before this time, unless a block is read or a download ends.
    full_ms: u64,
}

impl BlockCache {
    fn block_at(&mut self, source: TierKey, offset: i64) -> Option<&mut CachedBlock> {
        let (_, cached) = self
            .blocks
            .range_mut((source, offset + 1)..=(source, i64::MAX))
            .next()?;
        (cached.start <= offset).then_some(cached)
    }

    fn load_of(&mut self, source: TierKey, offset: i64) -> Option<&mut Download> {
        let mut loads = self.queued.iter_mut().chain(self.running.values_mut());
        loads.find(|load| load.source == source && load.offsets.contains(&offset))
    }

    fn has_failed(&mut self, source: TierKey, offset: i64, now_ms: u64) -> bool {
        self.failed.retain(|(_, until_ms)| *until_ms > now_ms);
        let mut failed = self.failed.iter();
        failed.any(|(load, _)| load.source == source && load.offsets.contains(&offset))
    }

    fn loads(&self) -> usize {
        self.queued.len() + self.running.len()
    }

    /// Where a read of this many records from `from` ends, if their block is downloaded. See
    /// [`TierBlock::end_of_records`].
    pub(super) fn end_of_records(&mut self, source: TierKey, from: i64, records: i64) -> Option<i64> {
        self.block_at(source, from)?.block.end_of_records(from, records)
    }

    /// `limits` are the most bytes and the most downloads.
    pub(super) fn read(&mut self, request: &CacheRead, limits: (usize, usize), now_ms: u64) -> Lookup {
        let (source, from) = (request.source, request.offsets.start);
        let Some(cached) = self.block_at(source, from) else {
            if self.has_failed(source, from, now_ms) {
                return Lookup::Failed;
            }
            if let Some(load) = self.load_of(source, from) {
                load.is_awaited = true;
            } else if self.loads() < limits.1 {
                let before = self.blocks.get(&(source, from));
                let location = before.and_then(|before| before.block.place.next());
                self.queue(source, from, location, true);
            }
            return Lookup::Missing;
        };
        let block = &cached.block;
        let extents = block.read(from, request.offsets.end, request.max_bytes, request.at_least_one);
        let (aborted, location) = (block.aborted(from..extents.next_offset), block.place.clone());
        cached.used_ms = now_ms;
        cached.held_ms = now_ms
            + if extents.records.is_empty() || request.is_peek {
                AWAITED_MS
            } else {
                HELD_MS
            };
        if !request.is_peek
            && extents.next_offset >= location.offsets().end
            && !std::mem::replace(&mut cached.is_read, true)
        {
            let bytes = cached.bytes();
            (self.unread_bytes, self.full_ms) = (self.unread_bytes - bytes, 0);
        }
        self.read_ahead(request, location, limits, now_ms);
        Lookup::Hit(extents, aborted)
    }

    /// Queues downloads of the blocks after the one that was read, as long as that evicts nothing that other readers
    /// need.
    fn read_ahead(
        &mut self,
        request: &CacheRead,
        mut location: BlockLocation,
        (bytes_max, loads_max): (usize, usize),
        now_ms: u64,
    ) {
        let source = request.source;
        for _ in 0..AHEAD {
            let (offset, next) = (location.offsets().end, location.next());
            let has_capacity = self.unread_bytes + (self.loads() + 1) * EXPECTED_BYTES <= bytes_max / 2;
            if offset >= request.ahead_to || !has_capacity || self.loads() >= loads_max / 2 {
                return;
            }
            if let Some(cached) = self.block_at(source, offset) {
                location = cached.block.place.clone();
                continue;
            }
            if self.load_of(source, offset).is_none() && !self.has_failed(source, offset, now_ms) {
                self.queue(source, offset, next.clone(), false);
            }
            let Some(next) = next else { return };
            location = next;
        }
    }

    fn queue(&mut self, source: TierKey, offset: i64, location: Option<BlockLocation>, is_awaited: bool) {
        let end = location
            .as_ref()
            .map_or(offset + 1, |location| location.offsets().end);
        self.queued.push_back(Download {
            source,
            offsets: offset..end,
            place: location,
            is_awaited,
        });
    }

    pub(crate) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Whether another download fits without evicting a block that a reader still needs.
    pub(crate) fn has_capacity(&mut self, bytes_max: usize, now_ms: u64) -> bool {
        let capacity = bytes_max.saturating_sub((self.running.len() + 1) * EXPECTED_BYTES);
        if self.running.len() * EXPECTED_BYTES >= bytes_max || now_ms < self.full_ms {
            return false;
        }
        if self.unread_bytes <= capacity {
            return true;
        }
        let held = || {
            self.blocks
                .values()
                .filter(|one| !one.is_read && one.held_ms > now_ms)
        };
        if held().map(CachedBlock::bytes).sum::<usize>() <= capacity {
            return true;
        }
        self.full_ms = held().map(|one| one.held_ms).fold(now_ms + HELD_MS, u64::min);
        false
    }

    /// The next download, if fewer than `at_once` run. Those that readers wait for come first.
    pub(super) fn begin(&mut self, number: u64, at_once: usize) -> Option<&Download> {
        if self.running.len() >= at_once {
            return None;
        }
        let at = self.queued.iter().position(|load| load.is_awaited).unwrap_or(0);
        let load = self.queued.remove(at)?;
        Some(self.running.entry(number).or_insert(load))
    }

    /// Handles the end of a download. Returns whether a reader waits for it.
    pub(crate) fn end(
        &mut self,
        number: u64,
        block: Option<TierBlock>,
        bytes_max: usize,
        now_ms: u64,
    ) -> bool {
        let Some(load) = self.running.remove(&number) else {
            return false;
        };
        let is_awaited = load.is_awaited;
        self.full_ms = 0;
        let Some(block) = block else {
            self.failed.push_back((load, now_ms + FAILED_MS));
            return is_awaited;
        };
        let offsets = block.place.offsets();
        let cached = CachedBlock {
            block,
            start: offsets.start.min(load.offsets.start),
            used_ms: now_ms,
            held_ms: now_ms + if is_awaited { AWAITED_MS } else { HELD_MS },
            is_read: false,
        };
        self.remove((load.source, offsets.end));
        // One block always fits, or its reader would wait for ever.
        while self.bytes + cached.bytes() > bytes_max
            && let Some((key, _)) = self
                .blocks
                .iter()
                .min_by_key(|(_, one)| (!one.is_read, one.held_ms))
        {
            self.remove(*key);
        }
        self.bytes += cached.bytes();
        self.unread_bytes += cached.bytes();
        self.blocks.insert((load.source, offsets.end), cached);
        is_awaited
    }

    fn remove(&mut self, key: (TierKey, i64)) {
        if let Some(cached) = self.blocks.remove(&key) {
            self.bytes -= cached.bytes();
            self.unread_bytes -= if cached.is_read { 0 } else { cached.bytes() };
        }
    }

    /// Frees the blocks of readers that have left.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        let unused = self
            .blocks
            .iter()
            .filter(|(_, one)| one.used_ms + UNUSED_MS <= now_ms);
        let unused: Vec<(TierKey, i64)> = unused.map(|(key, _)| *key).collect();
        unused.into_iter().for_each(|key| self.remove(key));
    }
}
