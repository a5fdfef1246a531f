//! Copies the oldest segments of a log back from another replica, while the log is open.
//!
//! The copies lie beside the log under names that any start removes. [`PrefixCopy::splice`] gives them their own names once
//! all are durable. They have no sidecars: recovery builds those from the batches.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use klamm_protocol::record::Batch;

use crate::check::fits_segment;
use crate::files::COMPACTED_FILE;
use crate::missing_start::MISSING_START_FILE;
use crate::names::remove_files;
use crate::presence::segments_in;
use crate::segment::{self, LOG, SEGMENT_BYTES_MAX, ignore_not_found};
use crate::sys::{Fs, Mode};

/// The suffix of a segment that is being copied back.
pub(crate) const REFILL: &str = ".refill.tmp";

/// A copy leaves a fifth of the disk free, since an operator may have removed the segments to get space. For a small
/// copy, this many times its size is enough.
const SPARED_PARTS: u64 = 5;
const SPARED_COPIES: u64 = 1_000;

/// A copy of the segments that a log lacks before its first one.
#[derive(Clone, Debug)]
pub struct PrefixCopy {
    directory: PathBuf,
    segment_bytes: u64,
    /// The offset after the copied batches, and the base offset of the log's first segment.
    end: i64,
    until: i64,
    /// The size of the whole copy, as far as it can be estimated.
    expected_bytes: u64,
    /// The base offset and the size of each file.
    segments: Vec<(i64, u64)>,
    has_gaps: bool,
}

impl PrefixCopy {
    /// A copy of the offsets from `start` up to `until`, for the log in `directory`.
    pub fn new(
        directory: &Path,
        (start, until): (i64, i64),
        segment_bytes: u64,
        expected_bytes: u64,
    ) -> PrefixCopy {
        PrefixCopy {
            directory: directory.to_owned(),
            segment_bytes: segment_bytes.min(SEGMENT_BYTES_MAX),
            end: start,
            until,
            expected_bytes,
            segments: Vec::new(),
            has_gaps: false,
        }
    }

    /// The offset after the copied batches.
    pub fn end(&self) -> i64 {
        self.end
    }

    /// The offset at which the log has to start for this copy to fit.
    pub fn until(&self) -> i64 {
        self.until
    }

    /// Whether it has all batches.
    pub fn is_complete(&self) -> bool {
        self.end >= self.until
    }

    /// Appends those of the batches that the log lacks, and syncs them. Returns `false` if the disk has no space to spare
    /// for the rest of the copy, which is removed then.
    ///
    /// # Errors
    /// Those of the disk, and `NotFound` if the copy's files are gone. The copy is removed then too.
    pub fn write(&mut self, fs: &dyn Fs, batches: &[Batch]) -> io::Result<bool> {
        let written = self.try_write(fs, batches);
        if !matches!(written, Ok(true)) {
            let _ = self.remove(fs);
        }
        written
    }

    fn try_write(&mut self, fs: &dyn Fs, batches: &[Batch]) -> io::Result<bool> {
        if self.segments.is_empty() {
            self.remove(fs)?;
        }
        let count = batches.partition_point(|batch| batch.header().last_offset() < self.until);
        if !self.has_capacity(fs, &batches[..count])? {
            return Ok(false);
        }
        let (mut position, mut parts) = (self.segments.last().map_or(0, |last| last.1), Vec::new());
        for batch in &batches[..count] {
            let (header, bytes) = (batch.header(), batch.size() as u64);
            let fits =
                |last: &(i64, u64)| last.1 + bytes <= self.segment_bytes && fits_segment(last.0, header);
            if !self.segments.last().is_some_and(fits) {
                self.put(fs, position, &std::mem::take(&mut parts))?;
                // The first segment also stands for the offsets of a gap before its first batch.
                let is_first = self.segments.is_empty() && fits_segment(self.end, header);
                self.segments
                    .push((if is_first { self.end } else { header.base_offset }, 0));
                position = 0;
            }
            self.has_gaps |= header.base_offset > self.end;
            parts.push(batch.to_bytes());
            self.end = header.last_offset() + 1;
            self.segments.last_mut().expect("one was just added").1 += bytes;
        }
        self.put(fs, position, &parts)?;
        if count < batches.len() {
            if self.segments.is_empty() {
                fs.open(&self.path_of(self.end, REFILL), Mode::Truncate)?
                    .sync_data()?;
                self.segments.push((self.end, 0));
            }
            self.has_gaps |= self.end < self.until;
            self.end = self.until;
        }
        Ok(true)
    }

    fn has_capacity(&self, fs: &dyn Fs, batches: &[Batch]) -> io::Result<bool> {
        let copied: u64 = self.segments.iter().map(|(_, size)| size).sum();
        let next: u64 = batches.iter().map(|batch| batch.size() as u64).sum();
        let whole = self.expected_bytes.max(copied + next);
        let space = fs.space(&self.directory)?;
        let spared = (space.total / SPARED_PARTS).min(whole.saturating_mul(SPARED_COPIES));
        // Some file systems report no size.
        Ok(space.total == 0 || (whole - copied).saturating_add(spared) <= space.usable)
    }

    /// Appends to the last file, which ends at `position`.
    fn put(&self, fs: &dyn Fs, position: u64, parts: &[Bytes]) -> io::Result<()> {
        let Some((base_offset, _)) = self.segments.last().filter(|_| !parts.is_empty()) else {
            return Ok(());
        };
        let mode = if position == 0 {
            Mode::Truncate
        } else {
            Mode::Write
        };
        let file = fs.open(&self.path_of(*base_offset, REFILL), mode)?;
        file.write_at(position, parts)?;
        file.sync_data()
    }

    /// Removes the files of this copy, and of earlier ones.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn remove(&self, fs: &dyn Fs) -> io::Result<()> {
        ignore_not_found(remove_files(fs, &self.directory, |name| name.ends_with(REFILL)))
    }

    /// Puts a complete copy before the segments of its log, which must not be open. The newest file goes first, so that a
    /// crash leaves a log without a gap. Does nothing if the log has deleted records since, or a file of the copy is gone.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn splice(&self, fs: &dyn Fs) -> io::Result<()> {
        assert!(self.is_complete(), "a part of a copy would leave a gap");
        let entries = fs.list_dir(&self.directory)?;
        let is_there = |(base_offset, size): &(i64, u64)| {
            let name = segment::file_name(*base_offset, REFILL);
            let index = entries.binary_search_by(|entry| entry.name.cmp(&name));
            index.is_ok_and(|index| entries[index].len == *size)
        };
        let fits = segments_in(fs, &self.directory)?.first() == Some(&self.until)
            && entries.iter().any(|entry| entry.name == MISSING_START_FILE);
        if !fits || !self.segments.iter().all(is_there) {
            return Ok(());
        }
        if self.has_gaps {
            fs.open(&self.directory.join(COMPACTED_FILE), Mode::Create)?;
            fs.sync_dir(&self.directory)?;
        }
        for (base_offset, _) in self.segments.iter().rev() {
            fs.rename(
                &self.path_of(*base_offset, REFILL),
                &self.path_of(*base_offset, LOG),
            )?;
            fs.sync_dir(&self.directory)?;
        }
        Ok(())
    }

    fn path_of(&self, base_offset: i64, suffix: &str) -> PathBuf {
        self.directory.join(segment::file_name(base_offset, suffix))
    }
}
