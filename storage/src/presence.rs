//! Finds files that were removed from the directory of an open log, or emptied. Its open files would hide that until the next start.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::check::LogDamage;
use crate::files::PartitionDir;
use crate::segment::{self, ABORTED, LOG, TXN_INDEX};
use crate::sidecars::SegmentExtent;
use crate::sys::{File, Fs, Mode};

/// Compares a log's directory with its segments, on a thread that may block. It reads only the first bytes of the newest one.
pub struct PresenceCheck {
    pub(crate) directory: Arc<PartitionDir>,
    /// The segments that have records.
    pub(crate) segments: Vec<SegmentExtent>,
}

impl PresenceCheck {
    /// How many segments it looks for.
    pub fn segments(&self) -> usize {
        self.segments.len()
    }

    /// The first file that is missing or cut short, although the log has not changed it. Errors of the disk are left to the
    /// log's reads and writes.
    pub fn run(&self, fs: &dyn Fs) -> Option<LogDamage> {
        let names = self.directory.with_path(|path| names_in(fs, path)).ok()?;
        let [logs, indexes, marks] = [LOG, TXN_INDEX, ABORTED].map(|suffix| offsets_in(&names, suffix));
        let newest = self.segments.last()?.segment.base_offset;
        self.segments.iter().find_map(|extent| {
            let segment = &extent.segment;
            let is_in = |offsets: &[i64]| offsets.binary_search(&segment.base_offset).is_ok();
            let damage = if !is_in(&logs) {
                LogDamage::removed(segment.log.path(), segment.base_offset)
            } else if is_in(&marks) && !is_in(&indexes) && lacks_txn_index(fs, extent).ok()? {
                LogDamage::removed(segment.txn_index.path(), segment.base_offset)
            } else if segment.base_offset == newest {
                shortened(fs, extent).ok()??
            } else {
                return None;
            };
            (segment.is_unchanged_since(extent.version) && !self.directory.is_being_removed())
                .then_some(damage)
        })
    }
}

/// Looks again, since a listing may miss a file that is created meanwhile.
fn lacks_txn_index(fs: &dyn Fs, extent: &SegmentExtent) -> io::Result<bool> {
    let segment = &extent.segment;
    Ok(!segment.txn_index.with_path(|path| fs.exists(path))? && segment.is_marked_aborted(fs)?)
}

/// The damage if a segment was cut short. Readers of the newest records would not notice: they get them from memory.
fn shortened(fs: &dyn Fs, extent: &SegmentExtent) -> io::Result<Option<LogDamage>> {
    let (log, offset) = (&extent.segment.log, extent.segment.base_offset);
    let file = log.with_path(|path| fs.open(path, Mode::Read))?;
    let reason = match file.len()? {
        0 => return Ok(Some(LogDamage::removed(log.path(), offset))),
        len if len < extent.size => format!("it has {len} of the {} bytes that were written", extent.size),
        _ if begins_with_zeros(&*file)? => {
            "it was emptied, and later records were written after the gap".to_owned()
        }
        _ => return Ok(None),
    };
    let file = log.path();
    Ok(Some(LogDamage { file, offset, reason }))
}

/// Whether a segment is empty, or was written to after it was emptied. No batch has an offset and a length of 0.
pub(crate) fn begins_with_zeros(log: &dyn File) -> io::Result<bool> {
    let mut head = [0; 12];
    log.read_at(0, &mut head)?;
    Ok(head == [0; 12])
}

/// The base offsets of the segments in a log's directory, in order; none if the directory is missing.
pub(crate) fn segments_in(fs: &dyn Fs, directory: &Path) -> io::Result<Vec<i64>> {
    Ok(offsets_in(&names_in(fs, directory)?, LOG))
}

fn names_in(fs: &dyn Fs, directory: &Path) -> io::Result<Vec<(String, bool)>> {
    match fs.list_names(directory) {
        // A listing also fails so if a file is renamed meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound && !fs.exists(directory)? => Ok(Vec::new()),
        names => names,
    }
}

fn offsets_in(names: &[(String, bool)], suffix: &str) -> Vec<i64> {
    Vec::from_iter(
        names
            .iter()
            .filter_map(|(name, _)| segment::offset_of(name, suffix)),
    )
}
