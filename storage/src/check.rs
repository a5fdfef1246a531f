//! Detects damaged batches.
//!
//! A batch's CRC does not cover its offset and its leader epoch. So the offset has to follow on the batch before, and
//! the epoch has to be the one that the log knows for that offset. In a log with gaps, an offset that has changed and
//! still lies between its neighbours cannot be noticed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_protocol::record::BatchHeader;
use thiserror::Error;

use crate::epochs::LeaderEpochs;
use crate::files::COMPACTED_FILE;
use crate::files::PartitionDir;
use crate::scan::{ScanError, Scanner};
use crate::segment::Segment;
use crate::segment::{INDEX, TIME_INDEX, TXN_INDEX};
use crate::sys::Fs;

/// Read-ahead when every byte is checked.
pub(crate) const FULL_READ_AHEAD: usize = 256 * 1024;

/// Bytes of a log have changed since they were written.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{file} is damaged: {reason}")]
pub struct LogDamage {
    /// A file of the log.
    pub file: PathBuf,
    /// An offset at or before the damage. The scrubber gives the one after the last sound batch.
    pub offset: i64,
    /// The kind of damage, and its position.
    pub reason: String,
}

/// The reason of [`LogDamage::removed`].
const REMOVED: &str = "it was removed or emptied while the broker ran";

impl LogDamage {
    pub(crate) fn removed(file: PathBuf, offset: i64) -> LogDamage {
        let reason = REMOVED.to_owned();
        LogDamage { file, offset, reason }
    }

    /// Whether a [`PresenceCheck`](crate::PresenceCheck) or a write has found a removed or emptied file. The log can then
    /// continue without another replica.
    pub fn is_removal(&self) -> bool {
        self.reason == REMOVED
    }

    /// If an index is damaged, the file without which recovery builds all indexes of that segment again.
    pub fn index_to_remove(&self) -> Option<PathBuf> {
        let name = self.file.file_name()?.to_str()?;
        let base = [INDEX, TIME_INDEX, TXN_INDEX]
            .iter()
            .find_map(|suffix| name.strip_suffix(suffix))?;
        Some(self.file.with_file_name(format!("{base}{INDEX}")))
    }

    /// The damage that an error of a compaction or a truncation reports, if it knows the file.
    pub fn of(error: &io::Error) -> Option<LogDamage> {
        let DamagedSegment {
            file,
            base_offset,
            reason,
        } = error.get_ref()?.downcast_ref()?;
        Some(LogDamage {
            file: file.clone(),
            offset: *base_offset,
            reason: reason.clone(),
        })
    }
}

/// A segment cannot be read to its end. Wrapped in an [`io::Error`].
#[derive(Debug, Error)]
#[error("{file} is damaged: {reason}")]
pub(crate) struct DamagedSegment {
    pub(crate) file: PathBuf,
    /// The base offset of the damaged batch if it is known, and otherwise that of the segment.
    pub(crate) base_offset: i64,
    pub(crate) reason: String,
}

/// An error while one segment is read.
pub(crate) enum SegmentError {
    Io(io::Error),
    Damage(String),
}

impl From<io::Error> for SegmentError {
    fn from(error: io::Error) -> SegmentError {
        match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof | io::ErrorKind::IsADirectory => {
                SegmentError::Damage(error.to_string())
            }
            _ => SegmentError::Io(error),
        }
    }
}

impl From<ScanError> for SegmentError {
    fn from(error: ScanError) -> SegmentError {
        match error {
            ScanError::Io(error) => error.into(),
            error @ ScanError::Batch { .. } => SegmentError::Damage(error.to_string()),
        }
    }
}

impl SegmentError {
    /// The error for recovery, a compaction or a truncation.
    pub(crate) fn in_segment(self, segment: &Segment) -> io::Error {
        match self {
            SegmentError::Io(error) => error,
            SegmentError::Damage(reason) => io::Error::other(DamagedSegment {
                file: segment.log.path(),
                base_offset: segment.base_offset,
                reason,
            }),
        }
    }
}

/// The rules for a log's batches: which offsets and leader epochs they may have.
#[derive(Clone, Debug)]
pub(crate) struct BatchRules {
    directory: LogLocation,
    /// Offsets may be missing. If not, [`COMPACTED_FILE`] is looked for at the first gap.
    pub(crate) has_gaps: bool,
    /// The leader epochs, and the offset below which they are known.
    pub(crate) epochs: Option<(LeaderEpochs, i64)>,
}

/// The directory of a log.
#[derive(Clone, Debug)]
enum LogLocation {
    Fixed(PathBuf),
    /// An open log may move to another disk.
    Open(Arc<PartitionDir>),
}

/// The state of a scan through one segment, to check that offsets and epochs are in order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchOrder {
    base_offset: i64,
    /// The offset after the last batch; `None` before the first batch of a walk that begins in the middle.
    pub(crate) end: Option<i64>,
    epoch: i32,
}

impl BatchOrder {
    /// The state before the batch at `position` of a segment.
    pub(crate) fn at(base_offset: i64, position: u64) -> BatchOrder {
        BatchOrder {
            base_offset,
            end: (position == 0).then_some(base_offset),
            epoch: -1,
        }
    }
}

impl BatchRules {
    pub(crate) fn new(directory: &Path, is_compacted: bool) -> BatchRules {
        BatchRules {
            directory: LogLocation::Fixed(directory.to_owned()),
            has_gaps: is_compacted,
            epochs: None,
        }
    }

    pub(crate) fn of_open(directory: &Arc<PartitionDir>, is_compacted: bool) -> BatchRules {
        BatchRules {
            directory: LogLocation::Open(Arc::clone(directory)),
            has_gaps: is_compacted,
            epochs: None,
        }
    }

    /// The leader epoch of the record at `offset`, if it is known.
    pub(crate) fn epoch_of(&self, offset: i64) -> Option<i32> {
        let (epochs, known_end) = self.epochs.as_ref()?;
        epochs.epoch_of(offset).filter(|_| offset < *known_end)
    }

    pub(crate) fn allows_gaps(&mut self, fs: &dyn Fs) -> io::Result<bool> {
        let is_marked = |directory: &Path| fs.exists(&directory.join(COMPACTED_FILE));
        self.has_gaps = self.has_gaps
            || match &self.directory {
                LogLocation::Fixed(path) => is_marked(path)?,
                LogLocation::Open(directory) => directory.with_path(is_marked)?,
            };
        Ok(self.has_gaps)
    }

    /// Checks the fields of the next batch that its CRC does not cover.
    pub(crate) fn step(
        &mut self,
        fs: &dyn Fs,
        order: &mut BatchOrder,
        (position, header): (u64, &BatchHeader),
    ) -> Result<(), SegmentError> {
        let damaged = |reason| Err(SegmentError::Damage(format!("at position {position}: {reason}")));
        if !fits_segment(order.base_offset, header) {
            return damaged("its offsets lie outside the segment");
        }
        let end = order.end.unwrap_or(header.base_offset);
        if header.base_offset < end || (header.base_offset > end && !self.allows_gaps(fs)?) {
            return damaged("its offset does not follow");
        }
        let differs = |offset| {
            self.epoch_of(offset)
                .is_some_and(|epoch| epoch != header.leader_epoch)
        };
        if header.leader_epoch < order.epoch || differs(header.base_offset) || differs(header.last_offset()) {
            return damaged("its leader epoch does not fit");
        }
        (order.end, order.epoch) = (Some(header.last_offset() + 1), header.leader_epoch);
        Ok(())
    }

    /// The next batch, checked in every way.
    pub(crate) fn next(
        &mut self,
        fs: &dyn Fs,
        order: &mut BatchOrder,
        scanner: &mut Scanner<'_>,
    ) -> Result<Option<(u64, BatchHeader)>, SegmentError> {
        let next = scanner.next_checked()?;
        if let Some((position, header)) = &next {
            self.step(fs, order, (*position, header))?;
        }
        Ok(next)
    }

    /// Checks that a segment whose last batch was seen ends at the offset `end`.
    pub(crate) fn finish(&mut self, fs: &dyn Fs, order: &BatchOrder, end: i64) -> Result<(), SegmentError> {
        match order.end {
            Some(found) if found > end || (found < end && !self.allows_gaps(fs)?) => Err(
                SegmentError::Damage(format!("it ends at offset {found}, and not at {end}")),
            ),
            _ => Ok(()),
        }
    }
}

/// Whether the indexes of the segment at `base_offset` could name the offsets of a batch.
pub(crate) fn fits_segment(base_offset: i64, header: &BatchHeader) -> bool {
    let last = base_offset.saturating_add(i32::MAX.into());
    header.last_offset_delta >= 0
        && (base_offset..=last - i64::from(header.last_offset_delta)).contains(&header.base_offset)
}
