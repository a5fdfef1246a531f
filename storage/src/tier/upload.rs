//! Copies the next batches of a log into one object.
//!
//! An upload needs the root in the newest object. If that is damaged or lost, and the disk still has the object's batches,
//! the upload replaces it.

use std::ops::Range;
use std::sync::Arc;

use klamm_protocol::record::Batch;
use thiserror::Error;

use super::format::{IndexEntry, ObjectName, TierPointer};
use super::object::{ObjectBuilder, PendingBlocks};
use super::{Tier, TierError};
use crate::ReadError;
use crate::aborted_index::AbortedIndex;
use crate::files::COMPACTED_FILE;
use crate::log::read::SegmentError;
use crate::producers::{EndedTransaction, ProducerStateManager};
use crate::replay::{SNAPSHOT_LIMIT, replay_while};
use crate::scan::Scanner;
use crate::segment::{self, SNAPSHOT};
use crate::sidecars::{HEADER_READ_AHEAD, SegmentExtent, start_position};
use crate::sys::{self, Fs, Mode};

/// An object ends with the batch that makes it this large. A store charges for each write, and an upload has the
/// object in memory.
pub(crate) const OBJECT_BYTES: u64 = 8 << 20;

/// The largest block with several batches. A block is what a read downloads, and what retention deletes. This is a
/// consumer's usual portion.
pub(crate) const BLOCK_BYTES: u64 = 1 << 20;

/// Why nothing was uploaded.
#[derive(Debug, Error)]
pub enum UploadError {
    /// The log cannot be read.
    #[error(transparent)]
    Log(#[from] ReadError),
    /// The bucket fails.
    #[error(transparent)]
    Tier(#[from] TierError),
}

/// An upload, for a thread that may block. See [`Log::upload`](crate::Log::upload).
pub struct UploadJob {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) tier: Tier,
    pub(crate) topic: String,
    pub(crate) leader_epoch: i32,
    pub(crate) nonce: u64,
    pub(crate) offsets: Range<i64>,
    /// The segments with the batches, and those with an index of aborted transactions from there on.
    pub(crate) extents: Vec<SegmentExtent>,
    pub(crate) with_aborted: Vec<AbortedIndex>,
    /// The offset after the last of those segments, if it is not beyond the offsets, and the leader epoch before it.
    pub(crate) extents_end: Option<(i64, i32)>,
    /// The same upload from where the newest object begins, if the disk has that.
    pub(crate) replacement: Option<Box<UploadJob>>,
    pub(crate) is_compacted: bool,
    pub(crate) block_bytes: u64,
    pub(crate) now_ms: i64,
    pub(crate) producer_expiration_ms: i64,
}

/// Objects in the bucket that no pointer refers to yet: that of an upload, or those of a compaction.
#[derive(Clone, Copy, Debug)]
pub struct UploadResult {
    pub(super) before: TierPointer,
    pub(super) after: TierPointer,
    pub(super) bytes: u64,
}

impl UploadResult {
    /// The bytes of batches in the last object.
    pub fn size_bytes(&self) -> u64 {
        self.bytes
    }
}

impl TierPointer {
    /// This pointer with an upload added; `None` if the upload does not continue it.
    pub fn with(self, UploadResult { before, after, .. }: &UploadResult) -> Option<TierPointer> {
        let follows = (self.end, self.generation) == (before.end, before.generation);
        follows.then(|| after.without_before(self.start))
    }

    /// The first offset of an upload that replaces the newest object; `None` if the index before that is unknown.
    pub(crate) fn newest_start(&self) -> Option<i64> {
        let start = self.root.object.start.max(self.start);
        (!self.is_empty() && (start == self.start || self.previous_root.len > 0)).then_some(start)
    }

    /// Whether its last object is that of this upload.
    pub fn ends_with(&self, uploaded: &UploadResult) -> bool {
        self.root == uploaded.after.root
    }
}

impl UploadJob {
    /// The tier that it adds to.
    pub fn tier(&self) -> &Tier {
        &self.tier
    }

    /// Writes the object; `None` if there is no batch among the offsets.
    ///
    /// # Errors
    /// [`UploadError`].
    pub fn run(mut self) -> Result<Option<UploadResult>, UploadError> {
        let before = self.tier.pointer;
        let appended = TierPointer {
            previous_root: before.root,
            ..before
        };
        // The bucket first: while it is down, the disk is not read again and again.
        let error = match self.tier.root() {
            Ok(root) => return self.write(root, appended),
            Err(error) => error,
        };
        let replacement = self
            .replacement
            .take()
            .and_then(|job| Some((job, self.root_before_newest()?)));
        let Some((replacement, earlier)) = replacement else {
            return Err(error.into());
        };
        // The store responds now, so the first failure may have been transient.
        if let Ok(root) = self.tier.root() {
            return self.write(root, appended);
        }
        let last = earlier.last().filter(|last| last.end > before.start);
        let replaced = TierPointer {
            generation: before.generation + 1,
            first: (i64::MIN, 0),
            bytes: (
                before.bytes.0,
                last.map_or(before.bytes.0, |last| last.bytes_before + last.bytes),
            ),
            // The disk may have records that the tier's compaction had removed.
            clean: if replacement.offsets.start < before.clean.0 {
                (0, 0)
            } else {
                before.clean
            },
            ..before
        };
        Ok(Some(replacement.write(earlier, replaced)?.ok_or(error)?))
    }

    /// The index without the newest object. `None` also without proof that this is the bucket that has the tier.
    fn root_before_newest(&self) -> Option<Vec<IndexEntry>> {
        let Tier {
            bucket,
            folder,
            pointer,
        } = &self.tier;
        if pointer.root.object.start > pointer.start {
            return self.tier.root_at(pointer.previous_root).ok();
        }
        let name = pointer.root.object.to_string();
        let names = bucket.list(folder, &name[..name.len() - 1]).ok()?;
        names.contains(&name).then(Vec::new)
    }

    /// Adds to `root` and to `pointer`, which describes it. `None` if the batches do not reach the tier's end.
    fn write(
        &self,
        mut root: Vec<IndexEntry>,
        pointer: TierPointer,
    ) -> Result<Option<UploadResult>, UploadError> {
        let before = self.tier.pointer;
        root.retain(|entry| entry.end > before.start);
        let mut producers = self.producers()?;
        let pending_blocks = self.pending_blocks(pointer.bytes.1)?;
        let Some(last) = pending_blocks
            .batches()
            .last()
            .filter(|_| pending_blocks.end >= before.end)
        else {
            return Ok(None);
        };
        let aborted = self.aborted(pending_blocks.end)?;
        let is_changed = |extent: &SegmentExtent| !extent.segment.is_unchanged_since(extent.version);
        let with_aborted = self.with_aborted.iter().map(|index| &index.extent);
        if self.extents.iter().chain(with_aborted).any(is_changed) {
            return Err(ReadError::Gone.into());
        }
        for batch in pending_blocks.batches() {
            producers.appended(&batch.header, batch.control);
        }
        producers.expire(self.now_ms, self.producer_expiration_ms, &mut { usize::MAX });

        let name = ObjectName {
            start: self.offsets.start,
            end: pending_blocks.end,
            leader_epoch: match pointer.generation > before.generation {
                true => -pointer.generation,
                false => self.leader_epoch,
            },
            nonce: self.nonce,
        };
        let (end, last_epoch) = (pending_blocks.end, last.header.leader_epoch);
        let (bytes, bytes_end) = (pending_blocks.size_bytes(), pending_blocks.bytes.1);
        let mut object = ObjectBuilder::new(name, pending_blocks, &aborted, &mut root);
        let after = TierPointer {
            end,
            last_epoch,
            first: match before.is_empty() {
                true => (root[0].newest_ms, root[0].bytes),
                false => pointer.first,
            },
            bytes: (pointer.bytes.0, bytes_end),
            ..pointer
        };
        let after = object.add_root(&self.topic, root, &producers.snapshot().encode(), after);
        object.store(&self.tier)?;
        Ok(Some(UploadResult { before, after, bytes }))
    }

    /// The batches for the object.
    fn pending_blocks(&self, bytes_before: u64) -> Result<PendingBlocks, ReadError> {
        let mut pending_blocks = PendingBlocks::new(self.offsets.start, bytes_before, self.block_bytes);
        for extent in &self.extents {
            pending_blocks.is_cut = true;
            let is_whole = self.read(extent, &mut pending_blocks);
            if !is_whole.map_err(|error| error.at(extent, self.offsets.start))? {
                return Ok(pending_blocks);
            }
        }
        // Otherwise a segment that ends with a gap would never count as uploaded.
        if let Some(((end, leader_epoch), last)) = self.extents_end.zip(self.extents.last())
            && pending_blocks.end < end
        {
            let mark = last.segment.directory.path().join(COMPACTED_FILE);
            if self.is_compacted || self.fs.exists(&mark).unwrap_or(false) {
                pending_blocks.reach(end, leader_epoch, last.modified_ms);
            }
        }
        Ok(pending_blocks)
    }

    /// Adds the batches of a segment, until the object is full. Returns whether these were all. A damaged batch is
    /// never uploaded.
    fn read(&self, extent: &SegmentExtent, pending_blocks: &mut PendingBlocks) -> Result<bool, SegmentError> {
        let (segment, fs) = (&extent.segment, &*self.fs);
        let log = segment.log.open(fs, Mode::Read)?;
        let start = start_position(fs, segment, &*log, extent.size, self.offsets.start)?;
        let mut scanner = Scanner::new(&*log, start, extent.size, HEADER_READ_AHEAD);
        while let Some((position, header)) = scanner.next_header()? {
            if pending_blocks.size_bytes() >= OBJECT_BYTES {
                return Ok(false);
            }
            let is_first = pending_blocks.size_bytes() == 0;
            if is_first && header.last_offset() < pending_blocks.end {
                continue;
            }
            let damaged = |reason: String| SegmentError::Damage(format!("at position {position}: {reason}"));
            let batch = Batch::parse(scanner.whole(position, &header)?);
            let batch = batch.map_err(|error| damaged(error.to_string()))?;
            // The base offset is outside the checksum.
            if !is_first && header.base_offset < pending_blocks.end {
                return Err(damaged("its offset does not follow".to_owned()));
            }
            if header.last_offset() >= self.offsets.end {
                return Ok(false);
            }
            pending_blocks.push(&batch, extent.modified_ms);
        }
        Ok(true)
    }

    /// The aborted transactions with records below `end`. All are decided, as `end` is at most the last stable offset.
    fn aborted(&self, end: i64) -> Result<Vec<EndedTransaction>, ReadError> {
        let mut aborted = Vec::new();
        for index in &self.with_aborted {
            let read = index.read(&*self.fs, |ended| aborted.push(ended));
            read.map_err(|error| index.read_error(error, self.offsets.start))?;
            let is_over = aborted.last().is_some_and(|one| one.last_stable_offset >= end);
            aborted.retain(|one| one.last_offset >= self.offsets.start && one.first_offset < end);
            if is_over {
                break;
            }
        }
        Ok(aborted)
    }

    /// The producers where this upload begins: from the tier, or from the disk if they are damaged there. A missing
    /// snapshot on the disk stops no upload: then the tier knows only the producers that it sees.
    fn producers(&self) -> Result<ProducerStateManager, UploadError> {
        let pointer = &self.tier.pointer;
        if pointer.end == self.offsets.start && !pointer.is_empty() {
            // A snapshot has a checksum of its own.
            let snapshot = self.tier.download(pointer.producers, pointer.producers.len)?;
            if let Some(producers) = ProducerStateManager::from_snapshot(&snapshot) {
                return Ok(producers);
            }
        }
        let Some(first) = self.extents.first() else {
            return Ok(ProducerStateManager::default());
        };
        let base_offset = first.segment.base_offset;
        let path = first
            .segment
            .directory
            .path()
            .join(segment::file_name(base_offset, SNAPSHOT));
        let snapshot = sys::read_all(&*self.fs, &path, SNAPSHOT_LIMIT).ok();
        let mut producers = snapshot
            .and_then(|bytes| ProducerStateManager::from_snapshot(&bytes))
            .unwrap_or_default();
        let replayed = replay_while(
            &*self.fs,
            &self.extents[..1],
            base_offset,
            |_, header, control| {
                let is_before = header.last_offset() < self.offsets.start;
                if is_before {
                    producers.appended(header, control);
                }
                Ok(is_before)
            },
        );
        replayed.map_err(|error| match error.kind() {
            std::io::ErrorKind::Other => SegmentError::Damage(error.to_string()).at(first, base_offset),
            _ => SegmentError::from(error).at(first, base_offset),
        })?;
        Ok(producers)
    }
}
