//! Puts an object together, for an upload or a compaction.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::{BufMut, Bytes};
use klamm_protocol::record::control::ControlRecord;
use klamm_protocol::record::{Batch, BatchBuilder, BatchHeader, Compression};

use super::format::{self, IndexEntry, ObjectName, ObjectRange, TierPointer};
use super::{Tier, TierError};
use crate::producers::EndedTransaction;

/// The entries of a page. A root has at most so many of each level: 20 KB for a partition of 16 TiB.
const PAGE_ENTRIES: usize = 64;

/// The buffers of objects that were just stored. The pages of a new one cost the kernel more than filling them does.
fn spare_buffers() -> MutexGuard<'static, Vec<Vec<u8>>> {
    static BUFFERS: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());
    BUFFERS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Frees the memory that is kept for the next uploads. Call it every few seconds.
pub fn free_spare_buffers() {
    let buffers = std::mem::take(&mut *spare_buffers());
    drop(buffers);
}

/// What the state of producers needs of a batch.
#[derive(Clone, Copy)]
pub(super) struct PendingBatch {
    pub header: BatchHeader,
    pub control: Option<ControlRecord>,
}

/// The blocks for one object.
#[derive(Clone)]
pub(super) struct PendingBlocks {
    blocks: Vec<IndexEntry>,
    batches: Vec<PendingBatch>,
    /// The bytes of all batches. The object is built in this buffer.
    content: Vec<u8>,
    block_bytes: u64,
    /// Whether the next batch begins a block.
    pub is_cut: bool,
    /// The offset where the next block begins. A gap belongs to the block after it.
    pub end: i64,
    /// The bytes of batches before the first block, and up to the end.
    pub bytes: (u64, u64),
}

impl PendingBlocks {
    pub(crate) fn new(start: i64, bytes_before: u64, block_bytes: u64) -> PendingBlocks {
        PendingBlocks {
            blocks: Vec::new(),
            batches: Vec::new(),
            content: spare_buffers().pop().unwrap_or_default(),
            block_bytes,
            is_cut: false,
            end: start,
            bytes: (bytes_before, bytes_before),
        }
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.bytes.1 - self.bytes.0
    }

    pub(crate) fn batches(&self) -> &[PendingBatch] {
        &self.batches
    }

    /// Retention takes `written_ms` if the batch has no timestamp.
    pub(crate) fn push(&mut self, batch: &Batch, written_ms: i64) {
        let header = batch.header();
        let entry = IndexEntry {
            level: 0,
            start: self.end,
            end: header.last_offset() + 1,
            bytes_before: self.bytes.1,
            bytes: batch.size() as u64,
            max_timestamp_ms: header.max_timestamp_ms,
            newest_ms: match header.max_timestamp_ms {
                ..0 => written_ms,
                ms => ms,
            },
            part: ObjectRange::default(),
        };
        (self.end, self.bytes.1) = (entry.end, self.bytes.1 + entry.bytes);
        match self.blocks.last_mut() {
            Some(block) if !self.is_cut && block.bytes + entry.bytes <= self.block_bytes => {
                *block = sum(&[*block, entry]);
            }
            _ => self.blocks.push(entry),
        }
        for bytes in batch.parts() {
            self.content.put_slice(&bytes);
        }
        self.batches.push(PendingBatch {
            header: *header,
            control: header
                .is_control()
                .then(|| ControlRecord::of(batch).ok())
                .flatten(),
        });
        self.is_cut = false;
    }

    /// If compaction has left nothing just before `end`, adds an empty batch there. It takes readers across the gap.
    pub(crate) fn reach(&mut self, end: i64, leader_epoch: i32, written_ms: i64) {
        if self.end < end {
            let mut empty = BatchBuilder::new(Compression::None);
            empty.at(end - 1, leader_epoch).last_offset_delta(0);
            self.push(&empty.finish(), written_ms);
        }
    }
}

/// An object under construction.
pub(super) struct ObjectBuilder {
    name: ObjectName,
    content: Vec<u8>,
}

impl ObjectBuilder {
    /// An object that begins with these blocks. Their entries are added to `root`.
    pub(crate) fn new(
        name: ObjectName,
        pending_blocks: PendingBlocks,
        aborted: &[EndedTransaction],
        root: &mut Vec<IndexEntry>,
    ) -> ObjectBuilder {
        let PendingBlocks {
            mut blocks, content, ..
        } = pending_blocks;
        let mut object = ObjectBuilder { name, content };
        let heads: Vec<Vec<u8>> = blocks.iter().map(|block| block_head(block, aborted)).collect();
        // Each block begins with its head. From the last block on, the batches move up to make room for those.
        let mut batches_end = object.content.len();
        let mut end = batches_end + heads.iter().map(Vec::len).sum::<usize>();
        object.content.resize(end, 0);
        for (block, head) in blocks.iter_mut().zip(&heads).rev() {
            let bytes = usize::try_from(block.bytes).expect("the block is in memory");
            let start = end - bytes - head.len();
            object
                .content
                .copy_within(batches_end - bytes..batches_end, end - bytes);
            object.content[start..end - bytes].copy_from_slice(head);
            block.part = object.range(start, end);
            (batches_end, end) = (batches_end - bytes, start);
        }
        assert_eq!((batches_end, end), (0, 0), "the blocks have all batches");
        root.extend(blocks);
        object
    }

    fn range(&self, start: usize, end: usize) -> ObjectRange {
        let short = |bytes| u32::try_from(bytes).expect("a batch has less than 2 GiB");
        ObjectRange {
            object: self.name,
            position: short(start),
            len: short(end - start),
            crc: crc_fast::crc32_iscsi(&self.content[start..end]),
        }
    }

    fn add(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> ObjectRange {
        let start = self.content.len();
        write(&mut self.content);
        self.range(start, self.content.len())
    }

    /// Replaces the oldest entries of each level by pages, until the root is small.
    pub(crate) fn add_pages(&mut self, root: &mut Vec<IndexEntry>) {
        let mut level = 0;
        while root.iter().any(|entry| entry.level >= level) {
            // Levels never rise from one entry to the next.
            let first = root.partition_point(|entry| entry.level > level);
            if root.partition_point(|entry| entry.level >= level) - first <= PAGE_ENTRIES {
                level += 1;
                continue;
            }
            let entries: Vec<IndexEntry> = root.drain(first..first + PAGE_ENTRIES).collect();
            let page = IndexEntry {
                level: level + 1,
                part: self.add(|out| format::put_entries(&entries, out)),
                ..sum(&entries)
            };
            root.insert(first, page);
        }
    }

    /// Ends the object with producers and a root, which is not empty. Returns `pointer` with what these say.
    pub(crate) fn add_root(
        &mut self,
        topic: &str,
        mut root: Vec<IndexEntry>,
        producers: &[u8],
        pointer: TierPointer,
    ) -> TierPointer {
        let all = sum(&root);
        self.add_pages(&mut root);
        let pointer = TierPointer {
            max_timestamp_ms: all.max_timestamp_ms,
            newest_ms: all.newest_ms,
            producers: self.add(|out| out.put_slice(producers)),
            root: self.add(|out| format::put_root(topic, pointer.start, &root, out)),
            ..pointer
        };
        pointer.producers.put(&mut self.content);
        pointer.root.put(&mut self.content);
        self.content.put_i16(format::VERSION);
        self.content.put_slice(format::MAGIC);
        pointer
    }

    pub(crate) fn store(self, tier: &Tier) -> Result<(), TierError> {
        let name = format!("{}/{}", tier.folder, self.name);
        let content = Bytes::from(self.content);
        let result = tier.bucket.put(&name, content.clone());
        if let Ok(mut buffer) = content.try_into_mut() {
            buffer.clear();
            spare_buffers().push(buffer.into());
        }
        result
    }
}

/// The aborted transactions that have records in a block.
fn block_head(block: &IndexEntry, aborted: &[EndedTransaction]) -> Vec<u8> {
    let touches = |one: &&EndedTransaction| one.last_offset >= block.start && one.first_offset < block.end;
    let mut head = Vec::new();
    head.put_u32(u32::try_from(aborted.iter().filter(touches).count()).expect("they fit into memory"));
    for one in aborted.iter().filter(touches) {
        head.put_i64(one.producer_id);
        head.put_i64(one.first_offset);
        head.put_i64(one.last_offset);
    }
    head
}

/// One entry for several, of which there is at least one.
pub(super) fn sum(entries: &[IndexEntry]) -> IndexEntry {
    entries[1..].iter().fold(entries[0], |sum, entry| IndexEntry {
        end: entry.end,
        bytes: sum.bytes + entry.bytes,
        max_timestamp_ms: sum.max_timestamp_ms.max(entry.max_timestamp_ms),
        newest_ms: sum.newest_ms.max(entry.newest_ms),
        ..sum
    })
}
