//! The aborted transactions, which a `read_committed` consumer has to skip (KIP-98).
//!
//! ```text
//! NNN.txnindex   34 bytes an entry, in the order of the markers; big-endian
//!   0  2  version: 0
//!   2  8  producer id
//!  10  8  first offset of the transaction
//!  18  8  last offset: that of the abort marker, which lies in this segment
//!  26  8  last stable offset: no transaction was open below it once this one had ended
//!
//! NNN.aborted    Klamm's own; empty if a release up to 0.6.0 has created it
//!   0  8  a length of the index
//!   8  4  CRC-32C of the index up to that length
//! ```
//!
//! Kafka's index has no checksum, and a changed entry shows aborted records or hides committed ones. So an open log keeps
//! the checksum of each index in memory, and every reader compares it. Recovery compares the one in `NNN.aborted`, and
//! builds the index again if it differs. A checksum that a crash or another release has left behind costs only that.

use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::{Buf, Bytes};
use crc_fast::{CrcAlgorithm, Digest};

use crate::producers::EndedTransaction;
use crate::segment::{self, ABORTED, ignore_not_found};
use crate::sys::{File, Fs, Mode, read_exact_at};

pub(crate) const TXN_ENTRY: u64 = ENTRY as u64;
const ENTRY: usize = 34;
/// The size of a mark with a checksum.
const MARK_BYTES: usize = 12;
/// Entries that are read at a time.
const CHUNK_ENTRIES: usize = 256;

/// A transaction whose records a consumer has to skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AbortedTransaction {
    /// The first record of the transaction.
    pub first_offset: i64,
    /// Its producer's id.
    pub producer_id: i64,
}

/// The checksum of the first `len` bytes of an index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TxnIndexChecksum {
    pub(crate) len: u64,
    pub(crate) crc: u32,
}

impl TxnIndexChecksum {
    /// The checksum of all entries in a file.
    pub(crate) fn of(file: &dyn File) -> io::Result<TxnIndexChecksum> {
        let mut checksum = TxnIndexChecksum::default();
        read_chunks(file, file.len()?, |chunk| {
            checksum.add(chunk);
            true
        })?;
        Ok(checksum)
    }

    /// Continues the checksum with the next bytes of the index.
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!self.crc));
        digest.update(bytes);
        self.crc = u32::try_from(digest.finalize()).expect("a CRC-32C has 32 bits");
        self.len += bytes.len() as u64;
    }

    /// Whether the file begins with the entries that have this checksum. Calls `with` for each of them meanwhile.
    pub(crate) fn matches(self, file: &dyn File, mut with: impl FnMut(EndedTransaction)) -> io::Result<bool> {
        let mut found = TxnIndexChecksum::default();
        read_chunks(file, self.len.min(file.len()?), |chunk| {
            found.add(chunk);
            entries(chunk).for_each(|(_, ended)| with(ended));
            true
        })?;
        Ok(found == self)
    }

    /// The checksum in a segment's [`ABORTED`] mark; `None` if the mark is missing or has none.
    pub(crate) fn load(
        fs: &dyn Fs,
        directory: &Path,
        base_offset: i64,
    ) -> io::Result<Option<TxnIndexChecksum>> {
        let path = directory.join(segment::file_name(base_offset, ABORTED));
        let file = match fs.open(&path, Mode::Read) {
            Ok(file) => file,
            Err(error) => return ignore_not_found(Err(error)).map(|()| None),
        };
        let mut content = [0u8; MARK_BYTES];
        if file.read_at(0, &mut content)? < MARK_BYTES {
            return Ok(None);
        }
        let mut content = content.as_slice();
        Ok(Some(TxnIndexChecksum {
            len: content.get_u64(),
            crc: content.get_u32(),
        }))
    }

    /// Writes the checksum into a segment's [`ABORTED`] mark, or removes the mark of an index without entries.
    pub(crate) fn store(self, fs: &dyn Fs, directory: &Path, base_offset: i64) -> io::Result<()> {
        let content = [&self.len.to_be_bytes()[..], &self.crc.to_be_bytes()[..]].concat();
        let content = (self.len > 0).then(|| Bytes::from(content));
        segment::set_aborted_mark(fs, directory, base_offset, content)
    }
}

/// Calls `with` for the whole entries in the first `len` bytes, several at a time, until it returns false.
fn read_chunks(file: &dyn File, len: u64, mut with: impl FnMut(&[u8]) -> bool) -> io::Result<()> {
    let mut left = len / TXN_ENTRY;
    let mut position = 0;
    let mut bytes = [0; CHUNK_ENTRIES * ENTRY];
    while left > 0 {
        let count = usize::try_from(left).map_or(CHUNK_ENTRIES, |left| left.min(CHUNK_ENTRIES));
        let chunk = &mut bytes[..count * ENTRY];
        read_exact_at(file, position, chunk)?;
        if !with(chunk) {
            break;
        }
        left -= count as u64;
        position += chunk.len() as u64;
    }
    Ok(())
}

/// The version and the content of each entry.
fn entries(chunk: &[u8]) -> impl Iterator<Item = (i16, EndedTransaction)> {
    chunk.as_chunks::<ENTRY>().0.iter().map(|entry| {
        let mut entry = entry.as_slice();
        let version = entry.get_i16();
        let ended = EndedTransaction {
            producer_id: entry.get_i64(),
            first_offset: entry.get_i64(),
            last_offset: entry.get_i64(),
            aborted: true,
            last_stable_offset: entry.get_i64(),
        };
        (version, ended)
    })
}

/// Calls `with` for the version and the content of each entry, until it returns false.
fn walk(file: &dyn File, mut with: impl FnMut(i16, EndedTransaction) -> bool) -> io::Result<()> {
    read_chunks(file, file.len()?, |chunk| {
        entries(chunk).all(|(version, ended)| with(version, ended))
    })
}

/// Adds all entries of one segment.
#[cfg(test)]
pub(crate) fn read_all(file: &dyn File, into: &mut Vec<EndedTransaction>) -> io::Result<()> {
    walk(file, |_, ended| {
        into.push(ended);
        true
    })
}

/// Whether the entries can belong to a segment with these offsets: they are complete, and their markers
/// ascend within the segment.
pub(crate) fn fit(file: &dyn File, offsets: Range<i64>) -> io::Result<bool> {
    let mut fit = file.len()?.is_multiple_of(TXN_ENTRY);
    let mut marker = -1;
    walk(file, |version, ended| {
        fit &= version == 0
            && ended.producer_id >= 0
            && (0..ended.last_offset).contains(&ended.first_offset)
            && (0..=ended.last_offset + 1).contains(&ended.last_stable_offset)
            && offsets.contains(&ended.last_offset)
            && ended.last_offset > marker;
        marker = ended.last_offset;
        fit
    })?;
    Ok(fit)
}

pub(crate) fn put_aborted(out: &mut Vec<u8>, ended: &EndedTransaction) {
    out.extend(0i16.to_be_bytes());
    for field in [
        ended.producer_id,
        ended.first_offset,
        ended.last_offset,
        ended.last_stable_offset,
    ] {
        out.extend(field.to_be_bytes());
    }
}

/// The size of the entries whose marker lies below `offset`, which remain when the log is truncated there.
pub(crate) fn len_below(file: &dyn File, offset: i64) -> io::Result<u64> {
    let mut len = 0;
    walk(file, |_, ended| {
        let remains = ended.last_offset < offset;
        len += u64::from(remains) * TXN_ENTRY;
        remains
    })?;
    Ok(len)
}
