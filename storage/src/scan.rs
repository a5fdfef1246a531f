//! Reads the batches of a segment with `pread`, for recovery, look-ups and replays. A mapping would turn a
//! bad disk or a shortened file into SIGBUS.

use std::io;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use klamm_protocol::record::{BatchError, BatchHeader};
use thiserror::Error;

use crate::bug::PlantedBug;
use crate::sys::{File, read_exact_at};

/// The CRC of a batch covers the bytes from here on.
const CRC_COVERS_FROM: usize = 21;

/// Why the scan ends early.
#[derive(Debug, Error)]
pub(crate) enum ScanError {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The bytes are no batch, or not whole.
    #[error("at position {position}: {error}")]
    Batch { position: u64, error: BatchError },
}

/// Walks over the batches in `[position, end)` of one file.
pub(crate) struct Scanner<'a> {
    file: &'a dyn File,
    position: u64,
    end: u64,
    read_ahead: usize,
    buffer: Vec<u8>,
    buffer_at: u64,
    /// Whether the next header is read without the bytes behind it.
    skips_ahead: bool,
}

impl<'a> Scanner<'a> {
    /// `read_ahead` bytes are read at a time: a few thousand to read headers only, more to read whole
    /// batches.
    pub(crate) fn new(file: &'a dyn File, position: u64, end: u64, read_ahead: usize) -> Scanner<'a> {
        let read_ahead = read_ahead.max(BatchHeader::SIZE);
        Scanner {
            file,
            position,
            end,
            read_ahead,
            buffer: Vec::new(),
            buffer_at: 0,
            skips_ahead: false,
        }
    }

    /// For a caller that wants few headers and no records: reads ahead only once it has seen a short batch, or if that covers the rest.
    pub(crate) fn for_headers(file: &'a dyn File, position: u64, end: u64, read_ahead: usize) -> Scanner<'a> {
        Scanner {
            skips_ahead: end.saturating_sub(position) > read_ahead as u64,
            ..Scanner::new(file, position, end, read_ahead)
        }
    }

    pub(crate) fn set_read_ahead(&mut self, read_ahead: usize) {
        self.read_ahead = read_ahead.max(BatchHeader::SIZE);
    }

    /// The header of the next batch, and its position; then moves past the batch. The whole batch lies below
    /// the end, but its CRC is not checked.
    pub(crate) fn next_header(&mut self) -> Result<Option<(u64, BatchHeader)>, ScanError> {
        let at = self.position;
        if at >= self.end {
            return Ok(None);
        }
        let left = self.end - at;
        let wanted = usize::try_from(left).map_or(BatchHeader::SIZE, |left| left.min(BatchHeader::SIZE));
        let ahead = if self.skips_ahead { 0 } else { self.read_ahead };
        let header = BatchHeader::decode(self.bytes_with(at, wanted, ahead)?);
        let header = header.map_err(|error| ScanError::Batch { position: at, error })?;
        if header.total_size() as u64 > left {
            let got_bytes = usize::try_from(left).unwrap_or(usize::MAX);
            let error = BatchError::Truncated {
                needed_bytes: header.total_size(),
                got_bytes,
            };
            return Err(ScanError::Batch { position: at, error });
        }
        self.position = at + header.total_size() as u64;
        self.skips_ahead = header.total_size() >= self.read_ahead;
        Ok(Some((at, header)))
    }

    /// As [`Scanner::next_header`], but also checks the CRC.
    pub(crate) fn next_checked(&mut self) -> Result<Option<(u64, BatchHeader)>, ScanError> {
        let Some((at, header)) = self.next_header()? else {
            return Ok(None);
        };
        self.check(at, &header)?;
        Ok(Some((at, header)))
    }

    /// Checks the CRC of a batch that was found at `at`.
    pub(crate) fn check(&mut self, at: u64, header: &BatchHeader) -> Result<(), ScanError> {
        let end = at + header.total_size() as u64;
        let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
        let mut from = at + CRC_COVERS_FROM as u64;
        while from < end {
            let step = match self.buffered_from(from).len() {
                0 => self.read_ahead,
                buffered => buffered,
            };
            let wanted = usize::try_from(end - from).map_or(step, |left| left.min(step));
            digest.update(self.bytes(from, wanted)?);
            from += wanted as u64;
        }
        let computed = digest.finalize() as u32;
        if computed != header.crc && !PlantedBug::TornBatch.is_on() {
            let error = BatchError::Crc {
                stored: header.crc,
                computed,
            };
            return Err(ScanError::Batch { position: at, error });
        }
        Ok(())
    }

    /// Whether the batch at `at` would match its CRC if it ended somewhere before the end, whatever length its header claims.
    pub(crate) fn has_crc_of_a_prefix(&mut self, at: u64) -> io::Result<bool> {
        if self.end - at < BatchHeader::SIZE as u64 {
            return Ok(false);
        }
        let Ok(header) = BatchHeader::decode(self.bytes(at, BatchHeader::SIZE)?) else {
            return Ok(false);
        };
        let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
        for position in at + CRC_COVERS_FROM as u64..self.end {
            digest.update(self.bytes(position, 1)?);
            if digest.finalize() == u64::from(header.crc) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// All bytes of a batch that was found at `at`.
    pub(crate) fn whole(&self, at: u64, header: &BatchHeader) -> io::Result<Bytes> {
        let mut bytes = vec![0; header.total_size()];
        read_exact_at(self.file, at, &mut bytes)?;
        Ok(bytes.into())
    }

    /// Like [`Scanner::whole`], but from the read-ahead if the batch fits into it.
    pub(crate) fn short(&mut self, at: u64, header: &BatchHeader) -> io::Result<Bytes> {
        match header.total_size() {
            size if size <= self.read_ahead => self.bytes(at, size).map(Bytes::copy_from_slice),
            _ => self.whole(at, header),
        }
    }

    /// `len` bytes from `at` on, from the buffer. If it lacks them, `len` is at most the read-ahead.
    fn bytes(&mut self, at: u64, len: usize) -> io::Result<&[u8]> {
        self.bytes_with(at, len, self.read_ahead)
    }

    /// Like [`Scanner::bytes`]. If the buffer lacks the bytes, it reads up to `ahead` bytes.
    fn bytes_with(&mut self, at: u64, len: usize, ahead: usize) -> io::Result<&[u8]> {
        if self.buffered_from(at).len() < len {
            let left = usize::try_from(self.end - at).unwrap_or(usize::MAX);
            self.buffer.resize(ahead.min(left).max(len), 0);
            let read = self.file.read_at(at, &mut self.buffer)?;
            self.buffer.truncate(read);
            self.buffer_at = at;
        }
        (self.buffered_from(at).get(..len)).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// The bytes from `at` on that the buffer has.
    fn buffered_from(&self, at: u64) -> &[u8] {
        let from = (at.checked_sub(self.buffer_at)).and_then(|from| usize::try_from(from).ok());
        from.and_then(|from| self.buffer.get(from..)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use klamm_protocol::record::{BatchBuilder, Compression};

    use super::*;
    use crate::sys::memory::MemoryFs;
    use crate::sys::{Fs, Mode};

    #[test]
    fn a_flipped_bit_is_found_wherever_the_buffer_ends() {
        let (mut whole, mut covered) = (Vec::new(), Vec::new());
        for size in [1, 300, 40, 0, 170] {
            let mut builder = BatchBuilder::new(Compression::None);
            builder.append(0, None, Some(&vec![7; size]));
            let start = whole.len();
            whole.extend(builder.finish().to_bytes());
            covered.extend((start + CRC_COVERS_FROM..whole.len()).map(|position| (start, position)));
        }
        let fs = MemoryFs::new();
        let file = fs.open(Path::new("/log"), Mode::Create).unwrap();
        let first_damaged = |bytes: Vec<u8>, read_ahead| {
            let end = bytes.len() as u64;
            file.write_at(0, &[bytes.into()]).unwrap();
            let mut scanner = Scanner::new(&*file, 0, end, read_ahead);
            loop {
                match scanner.next_checked() {
                    Ok(Some(_)) => {}
                    Ok(None) => return None,
                    Err(ScanError::Batch { position, .. }) => return Some(position),
                    Err(error) => panic!("{error}"),
                }
            }
        };
        for read_ahead in [61, 100, 256, 4096] {
            assert_eq!(first_damaged(whole.clone(), read_ahead), None);
            for (start, position) in &covered {
                let mut flipped = whole.clone();
                flipped[*position] ^= 1;
                assert_eq!(first_damaged(flipped, read_ahead), Some(*start as u64));
            }
        }
    }
}
