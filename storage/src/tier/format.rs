//! The bytes of an object and of a pointer. Numbers are big-endian.
//!
//! ```text
//! object    blocks, pages, producers, root, trailer; its name is START-END-EPOCH-NONCE
//!           One that replaces others has minus its generation as its epoch, and in its name `r` for the minus.
//! block     count (4) of aborted transactions with records in it; each as producer id (8), first offset (8) and
//!           the marker's offset (8); record batches
//! page      entries
//! producers as a `.snapshot` file, at the object's end offset
//! root      length (2) and name of the topic; the log start offset at the time (8); entries
//! trailer   the parts of producers and root; format version 1 (2); "KLMT"
//!
//! part      object: start (8), end (8), leader epoch (4), nonce (8); position (4), length (4), CRC-32C (4)
//! entry     level (1): 0 for a block, one more than its entries for a page; start (8), end (8), bytes of batches
//!           before it (8) and in it (8), largest timestamp (8), time for retention (8), part
//! ```
//!
//! A checksum is in the reference to the bytes, so it also tells one object from another.

use std::fmt;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};

pub(super) const VERSION: i16 = 1;
const POINTER_VERSION: i16 = 2;
pub(super) const MAGIC: &[u8] = b"KLMT";

/// The name of an object in its folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectName {
    pub start: i64,
    pub end: i64,
    /// That of the uploader, or minus [`ObjectName::generation`].
    pub leader_epoch: i32,
    /// Each attempt has its own, so that no object is ever replaced.
    pub nonce: u64,
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ObjectName {
            start,
            end,
            leader_epoch,
            nonce,
        } = self;
        let (sign, number) = (
            if *leader_epoch < 0 { "r" } else { "" },
            leader_epoch.unsigned_abs(),
        );
        write!(f, "{start:020}-{end:020}-{sign}{number}-{nonce:016x}")
    }
}

impl ObjectName {
    /// The [`TierPointer::generation`] that an object was written for, if it replaces others; else 0.
    pub(crate) fn generation(&self) -> i32 {
        self.leader_epoch.min(0).saturating_neg()
    }

    /// A directory's file that was not finished has the name of its object, and an ending.
    pub(crate) fn parse(name: &str) -> Option<ObjectName> {
        let mut parts = name.strip_suffix(".tmp").unwrap_or(name).splitn(4, '-');
        Some(ObjectName {
            start: parts.next()?.parse().ok()?,
            end: parts.next()?.parse().ok()?,
            leader_epoch: parts.next()?.replace('r', "-").parse().ok()?,
            nonce: u64::from_str_radix(parts.next()?, 16).ok()?,
        })
    }
}

/// A byte range of an object, with its checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectRange {
    pub object: ObjectName,
    pub position: u32,
    pub len: u32,
    pub crc: u32,
}

impl ObjectRange {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_i64(self.object.start);
        out.put_i64(self.object.end);
        out.put_i32(self.object.leader_epoch);
        out.put_u64(self.object.nonce);
        out.put_u32(self.position);
        out.put_u32(self.len);
        out.put_u32(self.crc);
    }

    fn get(bytes: &mut &[u8]) -> Option<ObjectRange> {
        Some(ObjectRange {
            object: ObjectName {
                start: bytes.try_get_i64().ok()?,
                end: bytes.try_get_i64().ok()?,
                leader_epoch: bytes.try_get_i32().ok()?,
                nonce: bytes.try_get_u64().ok()?,
            },
            position: bytes.try_get_u32().ok()?,
            len: bytes.try_get_u32().ok()?,
            crc: bytes.try_get_u32().ok()?,
        })
    }
}

/// A block or a page in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexEntry {
    pub level: u8,
    pub start: i64,
    pub end: i64,
    /// The bytes of all batches that were uploaded before it.
    pub bytes_before: u64,
    pub bytes: u64,
    pub max_timestamp_ms: i64,
    /// The time for retention: the largest timestamp or, for batches without one, the time when their segment was last
    /// written.
    pub newest_ms: i64,
    pub part: ObjectRange,
}

pub(super) fn put_entries(entries: &[IndexEntry], out: &mut Vec<u8>) {
    for entry in entries {
        out.put_u8(entry.level);
        out.put_i64(entry.start);
        out.put_i64(entry.end);
        out.put_u64(entry.bytes_before);
        out.put_u64(entry.bytes);
        out.put_i64(entry.max_timestamp_ms);
        out.put_i64(entry.newest_ms);
        entry.part.put(out);
    }
}

pub(super) fn get_entries(mut bytes: &[u8]) -> Option<Vec<IndexEntry>> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        entries.push(IndexEntry {
            level: bytes.try_get_u8().ok()?,
            start: bytes.try_get_i64().ok()?,
            end: bytes.try_get_i64().ok()?,
            bytes_before: bytes.try_get_u64().ok()?,
            bytes: bytes.try_get_u64().ok()?,
            max_timestamp_ms: bytes.try_get_i64().ok()?,
            newest_ms: bytes.try_get_i64().ok()?,
            part: ObjectRange::get(&mut bytes)?,
        });
    }
    Some(entries)
}

pub(super) fn put_root(topic: &str, start: i64, entries: &[IndexEntry], out: &mut Vec<u8>) {
    out.put_u16(u16::try_from(topic.len()).expect("a topic's name has at most 249 bytes"));
    out.put_slice(topic.as_bytes());
    out.put_i64(start);
    put_entries(entries, out);
}

pub(super) fn get_root(mut bytes: &[u8]) -> Option<Vec<IndexEntry>> {
    let name_bytes = usize::from(bytes.try_get_u16().ok()?);
    get_entries(bytes.get(name_bytes + size_of::<i64>()..)?)
}

/// What a partition has in the tier. It says enough that an idle partition needs no call to the bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierPointer {
    /// The log start offset: nothing below it is read, from the bucket or from a disk.
    pub start: i64,
    /// The offset after the last uploaded record; `start` if the tier is empty.
    pub end: i64,
    /// The leader epoch of that record.
    pub last_epoch: i32,
    /// No record has a larger timestamp.
    pub max_timestamp_ms: i64,
    /// The largest [`IndexEntry::newest_ms`].
    pub(super) newest_ms: i64,
    /// [`IndexEntry::newest_ms`] and the bytes of the first block; the smallest values while they are not known.
    pub(super) first: (i64, u64),
    /// The bytes of all batches before the first block, and up to the end.
    pub(super) bytes: (u64, u64),
    pub(super) root: ObjectRange,
    pub(super) producers: ObjectRange,
    /// Rises whenever objects are replaced, or an attempt at that is given up.
    pub generation: i32,
    /// The leader's log end offset when the tier began. Below it, each replica may have dropped other tombstones and
    /// markers.
    pub uneven_end: i64,
    /// The tier is compacted up to this offset, and this [`IndexEntry::bytes_before`].
    pub(super) clean: (i64, u64),
    /// The root that the newest object has added to; empty if there is none.
    pub(super) previous_root: ObjectRange,
}

impl TierPointer {
    /// An empty tier.
    pub fn at(offset: i64) -> TierPointer {
        TierPointer {
            start: offset,
            end: offset,
            last_epoch: -1,
            max_timestamp_ms: -1,
            ..TierPointer::default()
        }
    }

    /// The first pointer of a log that has these offsets.
    pub fn first(offsets: Range<i64>) -> TierPointer {
        TierPointer {
            uneven_end: offsets.end,
            ..TierPointer::at(offsets.start)
        }
    }

    /// Whether it has no records.
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// The bytes of its batches.
    pub fn size_bytes(&self) -> u64 {
        self.bytes.1.saturating_sub(self.bytes.0)
    }

    /// The time by which retention judges its first block, if that is known.
    pub fn first_block_ms(&self) -> Option<i64> {
        let (newest_ms, bytes) = self.first;
        (!self.is_empty() && bytes > 0).then_some(newest_ms)
    }

    /// This pointer without the records before `offset`.
    #[must_use]
    pub fn without_before(self, offset: i64) -> TierPointer {
        match offset {
            _ if offset <= self.start => self,
            _ if offset >= self.end => TierPointer {
                generation: self.generation,
                uneven_end: self.uneven_end,
                ..TierPointer::at(offset)
            },
            start => TierPointer {
                start,
                first: (i64::MIN, 0),
                ..self
            },
        }
    }

    /// Version 2 (2), and the fields in their order. Version 1 ends with the producers.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_i16(POINTER_VERSION);
        out.put_i64(self.start);
        out.put_i64(self.end);
        out.put_i32(self.last_epoch);
        out.put_i64(self.max_timestamp_ms);
        out.put_i64(self.newest_ms);
        out.put_i64(self.first.0);
        out.put_u64(self.first.1);
        out.put_u64(self.bytes.0);
        out.put_u64(self.bytes.1);
        self.root.put(&mut out);
        self.producers.put(&mut out);
        out.put_i32(self.generation);
        out.put_i64(self.uneven_end);
        out.put_i64(self.clean.0);
        out.put_u64(self.clean.1);
        self.previous_root.put(&mut out);
        out.into()
    }

    /// `None` for any other bytes than those of [`TierPointer::encode`].
    pub fn decode(mut bytes: &[u8]) -> Option<TierPointer> {
        let version = bytes.try_get_i16().ok()?;
        let mut pointer = TierPointer {
            start: bytes.try_get_i64().ok()?,
            end: bytes.try_get_i64().ok()?,
            last_epoch: bytes.try_get_i32().ok()?,
            max_timestamp_ms: bytes.try_get_i64().ok()?,
            newest_ms: bytes.try_get_i64().ok()?,
            first: (bytes.try_get_i64().ok()?, bytes.try_get_u64().ok()?),
            bytes: (bytes.try_get_u64().ok()?, bytes.try_get_u64().ok()?),
            root: ObjectRange::get(&mut bytes)?,
            producers: ObjectRange::get(&mut bytes)?,
            ..TierPointer::default()
        };
        if version == POINTER_VERSION {
            pointer.generation = bytes.try_get_i32().ok()?;
            pointer.uneven_end = bytes.try_get_i64().ok()?;
            pointer.clean = (bytes.try_get_i64().ok()?, bytes.try_get_u64().ok()?);
            pointer.previous_root = ObjectRange::get(&mut bytes)?;
        }
        let is_sound = (1..=POINTER_VERSION).contains(&version)
            && bytes.is_empty()
            && (0..=pointer.end).contains(&pointer.start);
        is_sound.then_some(pointer)
    }
}
