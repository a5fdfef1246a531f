//! Replaces all files of a log with a copy of another replica. The old files stay until the copy is complete.
//!
//! The copy's files lie beside the old ones, with `.copy` added to their names. An empty file says how far the work has got:
//!
//! ```text
//! neither        the copy is being written; the next start removes it
//! copy-whole     it is complete and synced; the old files are being removed
//! copy-moving    the old files are gone; the new ones are getting their names
//! ```
//!
//! The copy has no sidecars. Recovery builds indexes, leader epochs and the state of producers from its batches.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use klamm_protocol::ids::TopicId;
use klamm_protocol::record::Batch;

use crate::check::{FULL_READ_AHEAD, fits_segment};
use crate::compaction::COMPACTED_FILE;
use crate::files::{EPOCHS_FILE, PARTITION_FILE, RECOVERY_BOUND_FILE};
use crate::io_queue::link_or_copy;
use crate::log_dir::PartitionMetadata;
use crate::log_dir::losses::LossNote;
use crate::names::is_of_log;
use crate::presence::segments_in;
use crate::scan::{ScanError, Scanner};
use crate::segment::{self, LOG, SEGMENT_BYTES_MAX};
use crate::sys::{Fs, Mode};

const COPY: &str = ".copy";
const WHOLE_FILE: &str = "copy-whole";
const MOVING_FILE: &str = "copy-moving";

/// A copy leaves a twentieth of the disk to the other logs, or this much if that is less.
const SPARED_BYTES_MAX: u64 = 1 << 30;
/// [`LogCopy::read_own`] stops after this many bytes.
const OWN_READ_BYTES: u64 = 4 << 20;

/// A copy that is being written.
#[derive(Clone, Debug)]
pub struct LogCopy {
    directory: PathBuf,
    topic_id: TopicId,
    segment_bytes: u64,
    /// The base offset and the size of the last segment; `None` before the first write.
    last: Option<(i64, u64)>,
    end: i64,
    aside: Option<Box<OldSegments>>,
    /// The base offset of the old segment that [`LogCopy::read_own`] has read last, and the position at which it stopped.
    own_position: (i64, u64),
}

/// Where the old segments go if the copy may lack some of their records.
#[derive(Clone, Debug)]
struct OldSegments {
    note: LossNote,
    is_kept: bool,
    /// The base offsets of those that have records.
    bases: Vec<i64>,
}

impl LogCopy {
    /// A copy for the log in `directory`. The other replica's log starts at `start`.
    pub fn new(directory: &Path, topic_id: TopicId, segment_bytes: u64, start: i64) -> LogCopy {
        LogCopy {
            directory: directory.to_owned(),
            topic_id,
            segment_bytes: segment_bytes.min(SEGMENT_BYTES_MAX),
            last: None,
            end: start,
            aside: None,
            own_position: (0, 0),
        }
    }

    /// Lets the old segments move into the folder of `note` instead of being removed: in any case if `is_certain`, and
    /// otherwise if one of them begins in a gap of the copy.
    #[must_use]
    pub fn keeping_old(self, note: LossNote, is_certain: bool) -> LogCopy {
        let old = OldSegments {
            note,
            is_kept: is_certain,
            bases: Vec::new(),
        };
        let aside = Some(Box::new(old));
        LogCopy { aside, ..self }
    }

    /// The offset after the copied batches.
    pub fn end(&self) -> i64 {
        self.end
    }

    /// Reads the next batches for this copy from the old log, for the offsets below `until` that the other replica lacks.
    /// Returns none if the old log has a gap or damage there.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn read_own(&mut self, fs: &dyn Fs, until: i64) -> io::Result<Vec<Batch>> {
        let bases = segments_in(fs, &self.directory)?;
        let Some(base_offset) = bases.into_iter().rfind(|base_offset| *base_offset <= self.end) else {
            return Ok(Vec::new());
        };
        if self.own_position.0 != base_offset {
            self.own_position = (base_offset, 0);
        }
        let log = fs.open(
            &self.directory.join(segment::file_name(base_offset, LOG)),
            Mode::Read,
        )?;
        let mut scanner = Scanner::new(&*log, self.own_position.1, log.len()?, FULL_READ_AHEAD);
        let (mut batches, mut bytes, mut end) = (Vec::new(), 0, self.end);
        while bytes < OWN_READ_BYTES {
            let (position, header) = match scanner.next_checked() {
                Ok(Some(next)) => next,
                Ok(None) | Err(ScanError::Batch { .. }) => break,
                Err(ScanError::Io(error)) => return Err(error),
            };
            let last_offset = header.base_offset.saturating_add(header.last_offset_delta.into());
            // A log may start in the middle of a segment, and of a batch.
            let is_first = self.last.is_none() && batches.is_empty();
            if is_first && last_offset < end {
                continue;
            }
            let follows = header.base_offset == end || (is_first && header.base_offset < end);
            if !follows || last_offset >= until {
                break;
            }
            let Ok(batch) = Batch::parse(scanner.short(position, &header)?) else {
                break;
            };
            let size = batch.size() as u64;
            (bytes, end, self.own_position.1) = (bytes + size, last_offset + 1, position + size);
            batches.push(batch);
        }
        Ok(batches)
    }

    /// Whether the disk has space for these batches, and before the first ones for as much as the damaged log has. If
    /// not, the copy is removed.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn has_capacity(&self, fs: &dyn Fs, batches: &[Batch]) -> io::Result<bool> {
        let mut needed: u64 = batches.iter().map(|batch| batch.size() as u64).sum();
        if self.last.is_none() {
            needed = needed.max(fs.list_dir(&self.directory)?.iter().map(|entry| entry.len).sum());
        }
        let fits = |bytes: u64, path: &Path| -> io::Result<bool> {
            let space = fs.space(path)?;
            Ok(bytes + (space.total / 20).min(SPARED_BYTES_MAX) <= space.usable)
        };
        let mut has_capacity = fits(needed, &self.directory)?;
        // The old segments of a linked log are copied to the disk of its log directory.
        let keeps_old = self.aside.as_ref().is_some_and(|old| old.is_kept);
        if let Some(log_dir) = self
            .directory
            .parent()
            .filter(|_| keeps_old && fs.is_link(&self.directory))
        {
            let files = fs.list_dir(&self.directory)?;
            let old = files.iter().filter(|file| !is_of_copy(&file.name));
            has_capacity &= fits(old.map(|file| file.len).sum(), log_dir)?;
        }
        if !has_capacity {
            settle_copy(fs, &self.directory)?;
        }
        Ok(has_capacity)
    }

    /// Appends batches and syncs them.
    ///
    /// # Errors
    /// Those of the disk. The copy is removed then, as the disk may be full.
    pub fn write(&mut self, fs: &dyn Fs, batches: &[Batch]) -> io::Result<()> {
        if self.last.is_none() {
            settle_copy(fs, &self.directory)?;
            if let Some(old) = &mut self.aside {
                let files = fs
                    .list_dir(&self.directory)?
                    .into_iter()
                    .filter(|file| file.len > 0);
                old.bases = files
                    .filter_map(|file| segment::offset_of(&file.name, LOG))
                    .collect();
            }
            // The other log may start in the middle of a batch.
            let first = batches.first().map(|first| first.header().base_offset);
            self.end = self.end.min(first.unwrap_or(i64::MAX));
        }
        let written = self.append(fs, batches);
        if written.is_err() {
            let _ = settle_copy(fs, &self.directory);
        }
        written
    }

    fn append(&mut self, fs: &dyn Fs, batches: &[Batch]) -> io::Result<()> {
        let (mut base_offset, mut size) = self.last.unwrap_or((self.end, 0));
        let (mut position, mut parts, mut has_gaps) = (size, Vec::new(), false);
        for batch in batches {
            let (header, bytes) = (batch.header(), batch.size() as u64);
            if (size > 0 && size + bytes > self.segment_bytes) || !fits_segment(base_offset, header) {
                self.put(fs, &segment::file_name(base_offset, LOG), position, &parts)?;
                parts.clear();
                (base_offset, size, position) = (header.base_offset, 0, 0);
            }
            let gap = self.end..header.base_offset;
            has_gaps |= !gap.is_empty();
            if let Some(old) = self.aside.as_mut().filter(|_| !gap.is_empty()) {
                old.is_kept |= old.bases.iter().any(|base_offset| gap.contains(base_offset));
            }
            parts.push(batch.to_bytes());
            (size, self.end) = (size + bytes, header.last_offset() + 1);
        }
        self.put(fs, &segment::file_name(base_offset, LOG), position, &parts)?;
        if has_gaps {
            self.put(fs, COMPACTED_FILE, 0, &[])?;
        }
        self.last = Some((base_offset, size));
        Ok(())
    }

    fn put(&self, fs: &dyn Fs, name: &str, position: u64, parts: &[Bytes]) -> io::Result<()> {
        let file = fs.open(&self.directory.join(format!("{name}{COPY}")), Mode::Create)?;
        file.write_at(position, parts)?;
        file.sync_data()
    }

    /// Declares the copy complete, after at least one write. When the log is opened next, the copy takes its place.
    ///
    /// # Errors
    /// Those of the disk. The log has either its old files then, or the copy.
    pub fn commit(&self, fs: &dyn Fs) -> io::Result<()> {
        if let Some(old) = self.aside.as_ref().filter(|old| old.is_kept) {
            let folder = old.note.create(fs, &self.directory)?;
            if let Err(error) = self.keep_segments(fs, &folder) {
                // The disk may be full.
                let _ = fs.remove_dir_all(&folder);
                let _ = settle_copy(fs, &self.directory);
                return Err(error);
            }
        }
        // The checkpoints describe the old files.
        self.put(fs, RECOVERY_BOUND_FILE, 0, &[])?;
        // A log without this file may have lost its first segments too.
        self.put(fs, EPOCHS_FILE, 0, &[])?;
        fs.sync_dir(&self.directory)?;
        fs.open(&self.directory.join(WHOLE_FILE), Mode::Create)?;
        fs.sync_dir(&self.directory)?;
        // This may be the damaged file.
        let topic_id = self.topic_id;
        PartitionMetadata { topic_id }.write(fs, &self.directory)
    }

    /// Puts the old segments into `folder` too. They stay in the log until the copy takes their place.
    fn keep_segments(&self, fs: &dyn Fs, folder: &Path) -> io::Result<()> {
        for base_offset in segments_in(fs, &self.directory)? {
            let name = segment::file_name(base_offset, LOG);
            link_or_copy(fs, &self.directory.join(&name), &folder.join(&name))?;
        }
        fs.sync_dir(folder)
    }
}

/// Whether a file of a log's directory belongs to a copy.
pub(crate) fn is_of_copy(name: &str) -> bool {
    name.ends_with(COPY) || name == WHOLE_FILE || name == MOVING_FILE
}

/// Frees the space of a copy that was given up. `names` are those in `directory`.
pub(super) fn remove_unfinished(fs: &dyn Fs, directory: &Path, names: &[String]) -> io::Result<()> {
    if names.iter().any(|name| name == WHOLE_FILE || name == MOVING_FILE) {
        return Ok(());
    }
    let mut copies = names.iter().filter(|name| name.ends_with(COPY));
    copies.try_for_each(|name| fs.remove(&directory.join(name)))
}

/// Puts a complete copy in the place of the log in `directory`, and removes any other.
pub(crate) fn settle_copy(fs: &dyn Fs, directory: &Path) -> io::Result<()> {
    let names: Vec<String> = (fs.list_names(directory)?.into_iter())
        .map(|(name, _)| name)
        .collect();
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    let copies = names
        .iter()
        .filter_map(|name| Some((name, name.strip_suffix(COPY)?)));
    if !has(WHOLE_FILE) && !has(MOVING_FILE) {
        return copies
            .into_iter()
            .try_for_each(|(name, _)| fs.remove(&directory.join(name)));
    }
    // Each mark has to be durable before the step that it announces.
    fs.sync_dir(directory)?;
    if has(WHOLE_FILE) {
        let is_old = |name: &&String| is_of_log(name) && !is_of_copy(name) && *name != PARTITION_FILE;
        for name in names.iter().filter(is_old) {
            fs.remove(&directory.join(name))?;
        }
        fs.sync_dir(directory)?;
        fs.rename(&directory.join(WHOLE_FILE), &directory.join(MOVING_FILE))?;
        fs.sync_dir(directory)?;
    }
    for (name, own) in copies {
        fs.rename(&directory.join(name), &directory.join(own))?;
    }
    fs.sync_dir(directory)?;
    fs.remove(&directory.join(MOVING_FILE))?;
    fs.sync_dir(directory)
}
