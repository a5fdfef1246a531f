//! The newest batches of all logs, in memory: followers and consumers at the end of a log read the producer's own
//! bytes. One bound covers all logs together; the oldest batch of the whole process is dropped first.
//!
//! Readers may hold a batch long after the tail has dropped it. When readers hold as much memory as the tail's own
//! limit, the tail gives them nothing more, and they read from the files, which takes no memory.
//!
//! Short batches are copied together into blocks. Left in the buffers of their requests, each would keep a
//! page of memory from being returned to the system.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use klamm_protocol::record::{Batch, BatchHeader};

use crate::write_time::{MARKERS_MAX, written_at};

/// The memory for one entry besides its bytes, so that many tiny batches are bounded too: its slots in two queues, and
/// until it is in a block, the counters of its parts and the rest of the request that its bytes lie in.
const ENTRY_OVERHEAD_BYTES: usize = 400;

/// The maximum number of batches that one read takes from memory. If a read needs more, they are tiny: a job reads them
/// from the file in one call faster than the log collects them one by one.
const BATCHES_MAX: usize = 256;

/// The queue of a log does not shrink below this capacity while it has entries.
const QUEUE_MIN: usize = 4;

/// Longer batches stay where they are.
const SHORT_BYTES: usize = 8 << 10;

/// A block is made of this many batches, or of this many bytes.
const BLOCK_BATCHES: usize = 256;
const BLOCK_BYTES: usize = 64 << 10;

/// The bytes that a log keeps behind readers that keep up. The next batches then reuse memory that is still in the
/// processor's cache.
const KEPT_BYTES: u64 = 64 << 10;

/// The same for a reader that lags. One that is further behind gets all that a Fetch takes of a partition by default, and
/// for so many bytes a read from the file costs little.
const LAGGING_KEPT_BYTES: u64 = 1 << 20;

/// After a miss, a log counts on a reader that lags until it has dropped this many bytes.
const LAGGING_BYTES: u64 = 64 << 20;

/// The memory for the newest batches, shared by all logs of a process.
pub struct TailCache {
    limit_bytes: usize,
    state: Mutex<TailState>,
    /// Bytes of batches that are in the tail, or were dropped but are still held by readers.
    held_bytes: Arc<AtomicUsize>,
}

/// The body of a batch, counted while anyone holds it.
struct CountedBytes {
    body: Bytes,
    held_bytes: Arc<AtomicUsize>,
}

impl CountedBytes {
    fn count(body: Bytes, held_bytes: &Arc<AtomicUsize>) -> Bytes {
        held_bytes.fetch_add(body.len(), Ordering::Relaxed);
        let held_bytes = Arc::clone(held_bytes);
        Bytes::from_owner(CountedBytes { body, held_bytes })
    }
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        self.held_bytes.fetch_sub(self.body.len(), Ordering::Relaxed);
    }
}

#[derive(Default)]
struct TailState {
    next_log: u64,
    /// The cost of everything in `order`.
    bytes: usize,
    logs: BTreeMap<u64, VecDeque<TailEntry>>,
    /// All inserted entries, oldest first. An entry counts against the limit until it is evicted here, even
    /// if its log has dropped it: its block lasts as long as the others in it.
    order: VecDeque<EvictionEntry>,
    /// How many entries have left `order`.
    evicted: usize,
    /// Short entries that are in no block yet, by log and base offset, and their bytes.
    loose: Vec<(u64, i64)>,
    loose_bytes: usize,
}

/// An entry's key, and the memory that it counts for.
struct EvictionEntry {
    log: u64,
    base_offset: i64,
    cost: usize,
}

struct TailEntry {
    base_offset: i64,
    last_offset: i64,
    /// How many entries were inserted before it.
    number: usize,
    /// The bytes of its log's earlier entries, including dropped ones. Only differences count.
    position: u64,
    parts: [Bytes; 2],
    /// Whether its bytes are [`CountedBytes`]. That takes an allocation, so a short batch waits for its block or its first reader.
    is_counted: bool,
}

impl TailEntry {
    fn lend(&mut self, held_bytes: &Arc<AtomicUsize>) -> &[Bytes; 2] {
        if !std::mem::replace(&mut self.is_counted, true) {
            self.parts[1] = CountedBytes::count(std::mem::take(&mut self.parts[1]), held_bytes);
        }
        &self.parts
    }

    fn size(&self) -> usize {
        self.parts[0].len() + self.parts[1].len()
    }

    fn end(&self) -> u64 {
        self.position + self.size() as u64
    }

    fn cost(&self) -> usize {
        self.size() + ENTRY_OVERHEAD_BYTES
    }
}

impl TailCache {
    /// A cache for `limit_bytes` of batches, overhead included.
    pub fn new(limit_bytes: usize) -> Arc<TailCache> {
        Arc::new(TailCache {
            limit_bytes,
            state: Mutex::default(),
            held_bytes: Arc::default(),
        })
    }

    /// The bytes in use at the moment, overhead included.
    pub fn bytes(&self) -> usize {
        self.state().bytes
    }

    /// Whether readers hold so much memory that the tail serves no more reads.
    fn is_lent_out(&self) -> bool {
        self.held_bytes.load(Ordering::Relaxed) > 2 * self.limit_bytes
    }

    fn state(&self) -> MutexGuard<'_, TailState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TailState {
    fn evict(&mut self, limit_bytes: usize) {
        while self.bytes > limit_bytes
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= oldest.cost;
            self.evicted += 1;
            if let Some(entries) = self.logs.get_mut(&oldest.log) {
                entries.pop_front_if(|entry| entry.base_offset == oldest.base_offset);
                // Otherwise every log that once filled the tail with tiny batches would keep megabytes.
                if entries.is_empty() || entries.capacity() > QUEUE_MIN.max(4 * entries.len()) {
                    entries.shrink_to(2 * entries.len());
                }
            }
        }
    }

    fn entry(&mut self, (log, base_offset): (u64, i64)) -> Option<&mut TailEntry> {
        let entries = self.logs.get_mut(&log)?;
        let at = entries.binary_search_by_key(&base_offset, |entry| entry.base_offset);
        entries.get_mut(at.ok()?)
    }

    /// Moves the loose entries that still exist into a block.
    fn pack(&mut self, held_bytes: &Arc<AtomicUsize>) {
        let mut loose = std::mem::take(&mut self.loose);
        let mut block = Vec::with_capacity(std::mem::take(&mut self.loose_bytes));
        for place in &loose {
            for part in self.entry(*place).into_iter().flat_map(|entry| &entry.parts) {
                block.extend_from_slice(part);
            }
        }
        // Their logs may have dropped some entries.
        block.shrink_to_fit();
        let mut rest = CountedBytes::count(block.into(), held_bytes);
        for place in loose.drain(..) {
            if let Some(entry) = self.entry(place) {
                entry.parts = [0, 1].map(|part| rest.split_to(entry.parts[part].len()));
                entry.is_counted = true;
            }
        }
        self.loose = loose;
    }
}

/// One log's part of the tail: batches without a gap, up to the end of the log.
pub(crate) struct LogTail {
    tail: Arc<TailCache>,
    log: u64,
    /// What is left of [`LAGGING_BYTES`] since a read asked for a batch that had left the tail.
    lagging_bytes: AtomicU64,
}

/// The result of a read from the tail.
pub(crate) enum TailRead {
    /// The requested offset is not in memory, or the read would take too many batches.
    Miss,
    /// Whole batches, as many as fit; perhaps none.
    Hit {
        parts: Vec<Bytes>,
        /// The offset behind the last batch given.
        next_offset: i64,
    },
}

impl LogTail {
    pub(crate) fn new(tail: &Arc<TailCache>) -> LogTail {
        let mut state = tail.state();
        let log = state.next_log;
        state.next_log += 1;
        state.logs.insert(log, VecDeque::new());
        drop(state);
        LogTail {
            tail: Arc::clone(tail),
            log,
            lagging_bytes: AtomicU64::new(0),
        }
    }

    /// Takes the next batch of the log.
    pub(crate) fn push(&self, batch: &Batch) {
        let header = batch.header();
        let state = &mut *self.tail.state();
        let entries = state.logs.entry(self.log).or_default();
        let mut entry = TailEntry {
            base_offset: header.base_offset,
            last_offset: header.last_offset(),
            number: state.evicted + state.order.len(),
            position: entries.back().map_or(0, TailEntry::end),
            parts: batch.parts(),
            is_counted: false,
        };
        state.bytes += entry.cost();
        state.order.push_back(EvictionEntry {
            log: self.log,
            base_offset: entry.base_offset,
            cost: entry.cost(),
        });
        if entry.size() <= SHORT_BYTES {
            state.loose_bytes += entry.size();
            state.loose.push((self.log, entry.base_offset));
        } else {
            entry.lend(&self.tail.held_bytes);
        }
        entries.push_back(entry);
        state.evict(self.tail.limit_bytes);
        if state.loose.len() >= BLOCK_BATCHES || state.loose_bytes >= BLOCK_BYTES {
            state.pack(&self.tail.held_bytes);
        }
    }

    /// Drops the batches at or beyond `offset`.
    pub(crate) fn truncate(&self, offset: i64) {
        if let Some(entries) = self.tail.state().logs.get_mut(&self.log) {
            while entries.pop_back_if(|entry| entry.last_offset >= offset).is_some() {}
        }
    }

    /// Drops all batches.
    pub(crate) fn clear(&self) {
        self.truncate(i64::MIN);
    }

    /// Drops the batches below `offset`.
    pub(crate) fn forget_below(&self, offset: i64) {
        if let Some(entries) = self.tail.state().logs.get_mut(&self.log) {
            while entries.pop_front_if(|entry| entry.last_offset < offset).is_some() {}
        }
    }

    /// Drops the batches that readers are unlikely to need, once they can read `new_bytes` more, up to `offset`.
    pub(crate) fn release_behind_readers(&self, offset: i64, new_bytes: u64) {
        let kept_bytes = match self.has_lagging_reader() {
            true => LAGGING_KEPT_BYTES,
            false => KEPT_BYTES,
        };
        self.release(offset, kept_bytes.saturating_add(new_bytes));
    }

    fn has_lagging_reader(&self) -> bool {
        self.lagging_bytes.load(Ordering::Relaxed) > 0
    }

    /// Drops the batches below `offset`, except those that have a part in the last `kept_bytes` before it.
    fn release(&self, offset: i64, kept_bytes: u64) {
        let state = &mut *self.tail.state();
        let Some(entries) = state.logs.get_mut(&self.log) else {
            return;
        };
        let below = entries.partition_point(|entry| entry.last_offset < offset);
        let end = below.checked_sub(1).map_or(0, |newest| entries[newest].end());
        let kept_from = end.saturating_sub(kept_bytes);
        while let Some(entry) = entries.pop_front_if(|entry| entry.end() <= kept_from) {
            let lagging_bytes = self.lagging_bytes.load(Ordering::Relaxed);
            (self.lagging_bytes).store(
                lagging_bytes.saturating_sub(entry.size() as u64),
                Ordering::Relaxed,
            );
            // A long batch is in no block, so its memory is free for other logs.
            if entry.size() > SHORT_BYTES
                && let Some(counted) =
                    (entry.number.checked_sub(state.evicted)).and_then(|at| state.order.get_mut(at))
            {
                counted.cost -= entry.size();
                state.bytes -= entry.size();
            }
        }
    }

    /// Whole batches, beginning with the one that holds `from`, none with an offset at or beyond `bound`.
    pub(crate) fn read(&self, from: i64, bound: i64, max_bytes: usize, at_least_one: bool) -> TailRead {
        if self.tail.is_lent_out() {
            return TailRead::Miss;
        }
        let mut state = self.tail.state();
        let Some(entries) = state.logs.get_mut(&self.log) else {
            return TailRead::Miss;
        };
        if entries.front().is_none_or(|entry| entry.base_offset > from) {
            self.lagging_bytes.store(LAGGING_BYTES, Ordering::Relaxed);
            return TailRead::Miss;
        }
        let first = entries.partition_point(|entry| entry.last_offset < from);
        let (mut parts, mut bytes, mut next_offset) = (Vec::new(), 0, from);
        for (count, entry) in entries.range_mut(first..).enumerate() {
            bytes += entry.size();
            let fits = bytes <= max_bytes || (at_least_one && parts.is_empty());
            if entry.last_offset >= bound || !fits {
                break;
            }
            if count == BATCHES_MAX {
                return TailRead::Miss;
            }
            let lent = entry.lend(&self.tail.held_bytes);
            parts.extend(lent.iter().filter(|part| !part.is_empty()).cloned());
            next_offset = entry.last_offset + 1;
        }
        TailRead::Hit { parts, next_offset }
    }

    /// The offset after the batch that holds `offset` and the transaction markers that directly follow it; `None` if
    /// that batch is not in memory.
    pub(crate) fn batch_end(&self, offset: i64) -> Option<i64> {
        let state = self.tail.state();
        let entries = state.logs.get(&self.log)?;
        if entries.front()?.base_offset > offset {
            return None;
        }
        let mut rest = entries.range(entries.partition_point(|entry| entry.last_offset < offset)..);
        let batch = rest.next()?;
        let markers = rest
            .take(MARKERS_MAX)
            .take_while(|entry| BatchHeader::decode(&entry.parts[0]).is_ok_and(|header| header.is_control()));
        Some(markers.last().unwrap_or(batch).last_offset + 1)
    }

    /// When the first record at or after `from` was written, below `bound`; `None` when it is not in memory.
    /// The rest is as for [`Log::written_since`](crate::Log::written_since).
    pub(crate) fn written_since(&self, from: i64, bound: i64) -> Option<Option<i64>> {
        let state = self.tail.state();
        let entries = state.logs.get(&self.log)?;
        if entries.front()?.base_offset > from {
            return None;
        }
        let first = entries.partition_point(|entry| entry.last_offset < from);
        let behind = entries.range(first..).take(MARKERS_MAX);
        let mut heads = behind
            .take_while(|entry| entry.base_offset < bound)
            .filter_map(|entry| BatchHeader::decode(&entry.parts[0]).ok());
        let record = heads.find(|header| !header.is_control());
        Some(record.and_then(|header| written_at(&header)))
    }
}

impl Drop for LogTail {
    fn drop(&mut self) {
        let mut state = self.tail.state();
        state.logs.remove(&self.log);
        if state.logs.is_empty() {
            state.order.clear();
            state.loose.clear();
            (state.bytes, state.loose_bytes) = (0, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::record::{BatchBuilder, Compression};

    use super::*;

    fn batch(base_offset: i64, size: usize) -> Batch {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.at(base_offset, 0).append(0, None, Some(&vec![7; size]));
        builder.finish()
    }

    fn offsets(log: &LogTail, from: i64, bound: i64, max_bytes: usize, at_least_one: bool) -> Option<i64> {
        match log.read(from, bound, max_bytes, at_least_one) {
            TailRead::Miss => None,
            TailRead::Hit { next_offset, .. } => Some(next_offset),
        }
    }

    #[test]
    fn a_log_keeps_more_for_a_while_after_a_miss() {
        let log = LogTail::new(&TailCache::new(16 << 20));
        let mut offsets_left = 0..;
        // Returns how many batches of 50 kB are kept after so many more.
        let mut commit = |count| {
            for offset in offsets_left.by_ref().take(count) {
                let batch = batch(offset, 50_000);
                log.push(&batch);
                log.release_behind_readers(offset + 1, batch.size() as u64);
            }
            log.tail.state().logs[&log.log].len()
        };
        assert_eq!(commit(100), 3);
        assert_eq!(offsets(&log, 97, 100, usize::MAX, true), Some(100));
        assert_eq!(commit(100), 3);
        assert_eq!(offsets(&log, 196, 200, usize::MAX, true), None);
        assert_eq!(commit(1_200), 22);
        assert_eq!(commit(200), 3);
    }

    #[test]
    fn a_release_keeps_the_last_bytes_before_its_offset_and_all_after_it() {
        let tail = TailCache::new(1 << 20);
        let log = LogTail::new(&tail);
        (0..10).for_each(|offset| log.push(&batch(offset, 20_000)));
        let first_kept = || (0..10).find(|from| offsets(&log, *from, 10, 0, true).is_some());
        log.release(0, 0);
        log.release(2, 50_000);
        assert_eq!(first_kept(), Some(0));
        log.release(7, 50_000);
        assert_eq!(first_kept(), Some(4));
        assert!((120_000..130_000).contains(&tail.bytes()), "{}", tail.bytes());
        log.release(7, 0);
        assert_eq!(first_kept(), Some(7));
    }

    #[test]
    fn the_oldest_batch_of_all_logs_goes_first() {
        let tail = TailCache::new(10_000);
        let (a, b) = (LogTail::new(&tail), LogTail::new(&tail));
        for offset in 0..100 {
            a.push(&batch(offset, 500));
            b.push(&batch(offset, 500));
            assert!(tail.bytes() <= 10_000);
        }
        assert_eq!(offsets(&a, 0, 100, usize::MAX, true), None);
        assert_eq!(offsets(&a, 98, 100, usize::MAX, true), Some(100));
        assert_eq!(offsets(&b, 98, 100, usize::MAX, true), Some(100));
        drop(a);
        drop(b);
        assert_eq!(tail.bytes(), 0);
    }

    #[test]
    fn a_log_whose_batches_have_left_the_tail_keeps_no_capacity_for_them() {
        let tail = TailCache::new(1 << 20);
        let logs: Vec<LogTail> = (0..10).map(|_| LogTail::new(&tail)).collect();
        for log in &logs {
            (0..3000).for_each(|offset| log.push(&batch(offset, 1)));
        }
        let places: usize = tail.state().logs.values().map(VecDeque::capacity).sum();
        assert!(places * size_of::<TailEntry>() < 1 << 19, "{places} places");
    }

    #[test]
    fn readers_that_hold_too_many_batches_get_no_more_from_memory() {
        let tail = TailCache::new(10_000);
        let log = LogTail::new(&tail);
        let mut held = Vec::new();
        for offset in 0..1000 {
            log.push(&batch(offset, 500));
            if let TailRead::Hit { parts, .. } = log.read(offset, offset + 1, usize::MAX, true) {
                held.extend(parts);
            }
        }
        let bytes: usize = held.iter().map(Bytes::len).sum();
        assert!((10_000..30_000).contains(&bytes), "{bytes}");
        assert_eq!(offsets(&log, 999, 1000, usize::MAX, true), None);
        drop(held);
        assert_eq!(offsets(&log, 999, 1000, usize::MAX, true), Some(1000));
        drop(log);
        assert_eq!(tail.held_bytes.load(Ordering::Relaxed), 0);
    }

    /// Also if batches were truncated and written again in between.
    #[test]
    fn short_batches_are_moved_together_and_stay_the_same() {
        let tail = TailCache::new(1 << 20);
        let logs = [LogTail::new(&tail), LogTail::new(&tail)];
        let sized = |offset: i64| batch(offset, 100 + offset as usize);
        let long = |offset: i64| offset % 100 == 7;
        for offset in 0..400 {
            for log in &logs {
                if offset == 50 {
                    log.truncate(48);
                    (48..50).for_each(|again| log.push(&sized(again)));
                }
                match long(offset) {
                    true => log.push(&batch(offset, SHORT_BYTES)),
                    false => log.push(&sized(offset)),
                }
            }
        }
        for log in &logs {
            let mut neighbours = 0;
            for offset in 0..400 {
                let TailRead::Hit { parts, next_offset } = log.read(offset, 400, 1, true) else {
                    panic!("{offset} is missing");
                };
                let written = if long(offset) {
                    batch(offset, SHORT_BYTES)
                } else {
                    sized(offset)
                };
                assert_eq!(
                    (parts.concat(), next_offset),
                    (written.to_bytes().to_vec(), offset + 1)
                );
                neighbours += usize::from(parts[0].as_ptr_range().end == parts[1].as_ptr());
            }
            assert!(neighbours > 250, "{neighbours}");
        }
        drop(logs);
        assert_eq!(tail.held_bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_read_takes_a_bounded_number_of_batches_from_memory() {
        let tail = TailCache::new(1 << 20);
        let log = LogTail::new(&tail);
        for offset in 0..=BATCHES_MAX as i64 {
            log.push(&batch(offset, 1));
        }
        let end = BATCHES_MAX as i64 + 1;
        assert_eq!(offsets(&log, 0, end, usize::MAX, true), None);
        assert_eq!(offsets(&log, 1, end, usize::MAX, true), Some(end));
    }

    #[test]
    fn a_read_gives_whole_batches_below_the_bound() {
        let tail = TailCache::new(1 << 20);
        let log = LogTail::new(&tail);
        for offset in 5..15 {
            log.push(&batch(offset, 1000));
        }
        assert_eq!(offsets(&log, 4, 15, usize::MAX, true), None);
        assert_eq!(offsets(&log, 7, 9, usize::MAX, true), Some(9));
        assert_eq!(offsets(&log, 7, 15, 2500, false), Some(9));
        assert_eq!(offsets(&log, 7, 15, 10, false), Some(7));
        assert_eq!(offsets(&log, 7, 15, 10, true), Some(8));
        log.forget_below(7);
        assert_eq!(offsets(&log, 6, 15, usize::MAX, true), None);
        assert_eq!(offsets(&log, 7, 15, usize::MAX, true), Some(15));
        log.truncate(9);
        assert_eq!(offsets(&log, 8, 15, usize::MAX, true), Some(9));
        assert_eq!(offsets(&log, 9, 15, usize::MAX, true), Some(9));
    }
}
