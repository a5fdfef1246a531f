//! Copies the next batches of a log into one object.

use std::ops::Range;
use std::sync::Arc;

use bytes::BufMut;
use klamm_protocol::record::Batch;
use klamm_protocol::record::control::ControlRecord;
use thiserror::Error;

use super::format::{self, Entry, ObjectName, Part, Pointer};
use super::{Tier, TierError};
use crate::ReadError;
use crate::log::read::SegmentError;
use crate::producers::{EndedTransaction, Producers};
use crate::replay::{SNAPSHOT_LIMIT, replay_while};
use crate::scan::Scanner;
use crate::segment::{self, SNAPSHOT};
use crate::sidecars::{Extent, READ_HEADS, start_position};
use crate::sys::{self, Fs, Mode};
use crate::transactions;

/// An object ends with the batch that makes it this large. A store charges for each write, and an upload has the
/// object in memory.
pub(crate) const OBJECT_BYTES: u64 = 8 << 20;

/// The largest block with several batches. A block is what a read downloads, and what retention deletes. This is a
/// consumer's usual portion.
pub(crate) const BLOCK_BYTES: u64 = 1 << 20;

/// The entries of a page. A root has at most so many of each level: 20 KB for a partition of 16 TiB.
const PAGE_ENTRIES: usize = 64;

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
    pub(crate) extents: Vec<Extent>,
    pub(crate) with_aborted: Vec<Extent>,
    pub(crate) block_bytes: u64,
    pub(crate) now_ms: i64,
    pub(crate) producer_expiration_ms: i64,
}

/// An object in the bucket that no pointer refers to yet.
#[derive(Clone, Copy, Debug)]
pub struct Uploaded {
    before: Pointer,
    after: Pointer,
}

impl Uploaded {
    /// The bytes of its batches.
    pub fn size_bytes(&self) -> u64 {
        self.after.bytes.1 - self.before.bytes.1
    }
}

impl Pointer {
    /// The same with an upload; `None` if that does not follow on it.
    pub fn with(self, Uploaded { before, after }: &Uploaded) -> Option<Pointer> {
        (self.end == before.end).then(|| after.without_before(self.start))
    }

    /// Whether its last object is that of this upload.
    pub fn ends_with(&self, uploaded: &Uploaded) -> bool {
        self.root == uploaded.after.root
    }
}

/// The batches of a block.
struct Draft {
    entry: Entry,
    batches: Vec<Batch>,
}

/// An object under construction.
struct Object {
    name: ObjectName,
    content: Vec<u8>,
}

impl Object {
    fn add(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Part {
        let position = self.content.len();
        write(&mut self.content);
        let short = |bytes| u32::try_from(bytes).expect("a batch has less than 2 GiB");
        Part {
            object: self.name,
            position: short(position),
            len: short(self.content.len() - position),
            crc: crc32c::crc32c(&self.content[position..]),
        }
    }

    fn add_block(&mut self, Draft { entry, batches }: Draft, aborted: &[EndedTransaction]) -> Entry {
        let touches =
            |one: &&EndedTransaction| one.last_offset >= entry.start && one.first_offset < entry.end;
        let part = self.add(|out| {
            out.put_u32(u32::try_from(aborted.iter().filter(touches).count()).expect("they fit into memory"));
            for one in aborted.iter().filter(touches) {
                out.put_i64(one.producer_id);
                out.put_i64(one.first_offset);
                out.put_i64(one.last_offset);
            }
            for bytes in batches.iter().flat_map(Batch::parts) {
                out.put_slice(&bytes);
            }
        });
        Entry { part, ..entry }
    }

    /// Replaces the oldest entries of each level by pages, until the root is small.
    fn add_pages(&mut self, root: &mut Vec<Entry>) {
        let mut level = 0;
        while root.iter().any(|entry| entry.level >= level) {
            // Levels never rise from one entry to the next.
            let first = root.partition_point(|entry| entry.level > level);
            if root.partition_point(|entry| entry.level >= level) - first <= PAGE_ENTRIES {
                level += 1;
                continue;
            }
            let entries: Vec<Entry> = root.drain(first..first + PAGE_ENTRIES).collect();
            let page = Entry {
                level: level + 1,
                part: self.add(|out| format::put_entries(&entries, out)),
                ..sum(&entries)
            };
            root.insert(first, page);
        }
    }
}

/// One entry for several, of which there is at least one.
fn sum(entries: &[Entry]) -> Entry {
    entries[1..].iter().fold(entries[0], |sum, entry| Entry {
        end: entry.end,
        bytes: sum.bytes + entry.bytes,
        max_timestamp_ms: sum.max_timestamp_ms.max(entry.max_timestamp_ms),
        newest_ms: sum.newest_ms.max(entry.newest_ms),
        ..sum
    })
}

impl UploadJob {
    /// Writes the object; `None` if compaction has left no batch among the offsets.
    ///
    /// # Errors
    /// [`UploadError`].
    pub fn run(self) -> Result<Option<Uploaded>, UploadError> {
        let before = self.tier.pointer;
        // The bucket first: while it is down, the disk is not read again and again.
        let mut root = self.tier.root()?;
        root.retain(|entry| entry.end > before.start);
        let mut producers = self.producers()?;
        let mut drafts = Vec::new();
        for extent in &self.extents {
            let read = self.read(extent, &mut drafts);
            read.map_err(|error| error.at(extent, self.offsets.start))?;
        }
        let Some(last) = drafts
            .last()
            .and_then(|draft| draft.batches.last())
            .map(|batch| *batch.header())
        else {
            return Ok(None);
        };
        let end = last.last_offset() + 1;
        let aborted = self.aborted(end)?;
        let is_changed = |extent: &Extent| !extent.segment.is_unchanged_since(extent.version);
        if self.extents.iter().chain(&self.with_aborted).any(is_changed) {
            return Err(ReadError::Gone.into());
        }
        for batch in drafts.iter().flat_map(|draft| &draft.batches) {
            let control = batch.header().is_control().then(|| ControlRecord::of(batch).ok());
            producers.appended(batch.header(), control.flatten());
        }
        producers.expire(self.now_ms, self.producer_expiration_ms, &mut { usize::MAX });

        let name = ObjectName {
            start: self.offsets.start,
            end,
            leader_epoch: self.leader_epoch,
            nonce: self.nonce,
        };
        let batch_bytes: u64 = drafts.iter().map(|draft| draft.entry.bytes).sum();
        let content = Vec::with_capacity(usize::try_from(batch_bytes).unwrap_or(0) + (64 << 10));
        let mut object = Object { name, content };
        root.extend(drafts.into_iter().map(|draft| object.add_block(draft, &aborted)));
        let (first, all) = (root[0], sum(&root));
        object.add_pages(&mut root);
        let after = Pointer {
            start: before.start,
            end,
            last_epoch: last.leader_epoch,
            max_timestamp_ms: all.max_timestamp_ms,
            newest_ms: all.newest_ms,
            first: match before.is_empty() {
                true => (first.newest_ms, first.bytes),
                false => before.first,
            },
            bytes: (before.bytes.0, before.bytes.1 + batch_bytes),
            producers: object.add(|out| out.put_slice(&producers.snapshot().encode())),
            root: object.add(|out| format::put_root(&self.topic, before.start, &root, out)),
        };
        let mut content = object.content;
        after.producers.put(&mut content);
        after.root.put(&mut content);
        content.put_i16(format::VERSION);
        content.put_slice(format::MAGIC);
        let name = format!("{}/{name}", self.tier.folder);
        self.tier.bucket.put(&name, content.into())?;
        Ok(Some(Uploaded { before, after }))
    }

    /// Adds the batches of a segment, until the object is full. A damaged batch is never uploaded.
    fn read(&self, extent: &Extent, drafts: &mut Vec<Draft>) -> Result<(), SegmentError> {
        let (segment, fs) = (&extent.segment, &*self.fs);
        let log = segment.log.open(fs, Mode::Read)?;
        let start = start_position(fs, segment, &*log, extent.size, self.offsets.start)?;
        let mut scanner = Scanner::new(&*log, start, extent.size, READ_HEADS);
        let first_bytes = self.tier.pointer.bytes.1;
        let mut is_new_segment = true;
        loop {
            let reached = drafts
                .last()
                .map(|Draft { entry, .. }| (entry.end, entry.bytes_before + entry.bytes));
            let (offset, bytes_before) = reached.unwrap_or((self.offsets.start, first_bytes));
            if bytes_before - first_bytes >= OBJECT_BYTES {
                return Ok(());
            }
            let Some((position, header)) = scanner.next_header()? else {
                return Ok(());
            };
            if drafts.is_empty() && header.last_offset() < offset {
                continue;
            }
            let damaged = |reason: String| SegmentError::Damage(format!("at position {position}: {reason}"));
            let batch = Batch::parse(scanner.whole(position, &header)?);
            let batch = batch.map_err(|error| damaged(error.to_string()))?;
            // The base offset is outside the checksum.
            if !drafts.is_empty() && header.base_offset < offset {
                return Err(damaged("its offset does not follow".to_owned()));
            }
            if header.last_offset() >= self.offsets.end {
                return Ok(());
            }
            let entry = Entry {
                level: 0,
                start: offset,
                end: header.last_offset() + 1,
                bytes_before,
                bytes: batch.size() as u64,
                max_timestamp_ms: header.max_timestamp_ms,
                newest_ms: match header.max_timestamp_ms {
                    ..0 => extent.modified_ms,
                    ms => ms,
                },
                part: Part::default(),
            };
            match drafts.last_mut() {
                Some(draft) if !is_new_segment && draft.entry.bytes + entry.bytes <= self.block_bytes => {
                    draft.entry = sum(&[draft.entry, entry]);
                    draft.batches.push(batch);
                }
                _ => drafts.push(Draft {
                    entry,
                    batches: vec![batch],
                }),
            }
            is_new_segment = false;
        }
    }

    /// The aborted transactions with records below `end`. All are decided, as `end` is at most the last stable offset.
    fn aborted(&self, end: i64) -> Result<Vec<EndedTransaction>, ReadError> {
        let mut aborted = Vec::new();
        for extent in &self.with_aborted {
            let file = extent.segment.txn_index.open(&*self.fs, Mode::Read);
            let read = file.and_then(|file| transactions::read_all(&*file, &mut aborted));
            read.map_err(|error| SegmentError::from(error).at(extent, self.offsets.start))?;
            let is_over = aborted.last().is_some_and(|one| one.last_stable_offset >= end);
            aborted.retain(|one| one.last_offset >= self.offsets.start && one.first_offset < end);
            if is_over {
                break;
            }
        }
        Ok(aborted)
    }

    /// The producers where this upload begins. A missing snapshot on the disk stops no upload: then the tier knows
    /// only the producers that it sees.
    fn producers(&self) -> Result<Producers, UploadError> {
        if self.tier.pointer.end == self.offsets.start
            && let Some(snapshot) = self.tier.producers()?
        {
            return Ok(Producers::from_snapshot(&snapshot).unwrap_or_default());
        }
        let Some(first) = self.extents.first() else {
            return Ok(Producers::default());
        };
        let base_offset = first.segment.base_offset;
        let path = first
            .segment
            .directory
            .path()
            .join(segment::file_name(base_offset, SNAPSHOT));
        let snapshot = sys::read_all(&*self.fs, &path, SNAPSHOT_LIMIT).ok();
        let mut producers = snapshot
            .and_then(|bytes| Producers::from_snapshot(&bytes))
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
