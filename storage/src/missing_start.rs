//! Klamm's own file `missing-start`, in a replica's log that lacks its oldest segments and nothing else.
//!
//! Such a log replicates on. The file keeps its first offset from being taken for the start of the partition, at which
//! the other replicas would delete their records too.
//!
//! ```text
//! 0            version
//! 0 30 50      the three offsets of a `MissingStart`
//! ```
//!
//! Releases up to 0.5.0 have left a *downgrade guard* beside it: a file `incomplete` whose last line is `missing-start`.
//! It marks no loss, and recovery removes it.

use std::io;
use std::path::Path;

use crate::loss::{INCOMPLETE_FILE, RecordLoss};
use crate::segment::ignore_not_found;
use crate::sys::{self, Fs};

pub(crate) const MISSING_START_FILE: &str = "missing-start";

/// The offsets that a log lacks before its first segment. Invariant: `start` <= `lost_end` <= `end`, and `start` < `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingStart {
    /// No client and no retention has deleted the records from here on.
    pub start: i64,
    /// All replicas have reported that they lack the records below this offset.
    pub lost_end: i64,
    /// The base offset of the log's first segment.
    pub end: i64,
}

impl MissingStart {
    /// `None` if no offset is missing. `lost_end` is brought between the other two.
    pub(crate) fn new(start: i64, lost_end: i64, end: i64) -> Option<MissingStart> {
        (start < end).then(|| MissingStart {
            start,
            lost_end: lost_end.clamp(start, end),
            end,
        })
    }

    /// Whether another replica may have some of the records.
    pub fn is_recoverable(self) -> bool {
        self.lost_end < self.end
    }

    /// `None` if the file is damaged.
    pub(crate) fn read(fs: &dyn Fs, directory: &Path) -> io::Result<Option<MissingStart>> {
        let content = match sys::read_all(fs, &directory.join(MISSING_START_FILE), 100) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Vec::new(),
            content => content?,
        };
        let text = String::from_utf8_lossy(&content);
        let numbers = Vec::from_iter(text.split_whitespace().map_while(|word| word.parse::<i64>().ok()));
        Ok(match numbers[..] {
            [0, start, lost_end, end] => MissingStart::new(start, lost_end, end),
            _ => None,
        })
    }

    /// Replaces or removes the file, durably. With `ends_loss`, it also removes the mark of a [`RecordLoss`]. After a crash,
    /// a log that lacks its start has at least one of the two.
    pub(crate) fn store(
        missing: Option<MissingStart>,
        fs: &dyn Fs,
        directory: &Path,
        ends_loss: bool,
    ) -> io::Result<()> {
        let path = directory.join(MISSING_START_FILE);
        if let Some(MissingStart { start, lost_end, end }) = missing {
            let text = format!("0\n{start} {lost_end} {end}\n");
            ignore_not_found(sys::replace(fs, &path, text.into()))?;
        }
        if ends_loss {
            RecordLoss::remove(fs, directory)?;
        }
        if missing.is_none() {
            ignore_not_found(fs.remove(&path))?;
            ignore_not_found(fs.sync_dir(directory))?;
        }
        Ok(())
    }

    /// Whether the log's file `incomplete` is only the downgrade guard.
    pub(crate) fn has_guard(fs: &dyn Fs, directory: &Path) -> io::Result<bool> {
        match sys::read_all(fs, &directory.join(INCOMPLETE_FILE), 100) {
            Ok(content) => Ok(String::from_utf8_lossy(&content).lines().last() == Some(MISSING_START_FILE)),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }
}
