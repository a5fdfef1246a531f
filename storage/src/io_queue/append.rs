//! Writing batches, and the index entries that go with them.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use smallvec::SmallVec;

use super::job::{FailedJobKind, IoCompletion, IoJobError, IoOutcome};
use crate::LogKey;
use crate::bug::PlantedBug;
use crate::compaction::COMPACTED_FILE;
use crate::files::LazyFile;
use crate::index::{IndexPart, OFFSET_ENTRY};
use crate::segment::Segment;
use crate::sys::{Fs, Mode, shortage};
use crate::transactions::TxnIndexChecksum;

/// A file grows in steps of a quarter of its size, within these bounds; no space is reserved while a step
/// would be below the minimum.
const RESERVE_MIN: u64 = 64 * 1024;
const RESERVE_MAX: u64 = 16 * 1024 * 1024;
/// A step takes at most this part of the free space. On a nearly full disk, the other logs need the rest.
const RESERVE_PARTS: u64 = 16;

/// The offset index is written in chunks of this size, and the time index with it. Written with their batches, the
/// entries would triple the system calls of an append. A reader walks over the batches after the last entry, and
/// recovery rebuilds the indexes of an active segment anyway.
const INDEX_CHUNK_BYTES: u64 = 16 * OFFSET_ENTRY;

/// Batches for the end of one segment.
pub(crate) struct AppendJob {
    pub(crate) segment: Arc<Segment>,
    pub(crate) position: u64,
    pub(crate) size: u64,
    pub(crate) parts: SmallVec<Bytes, 2>,
    /// The offset behind the last batch.
    pub(crate) end_offset: i64,
    pub(crate) index: IndexPart,
    pub(crate) time_index: IndexPart,
    pub(crate) txn_index: IndexPart,
    /// The CRC of the index of aborted transactions up to the end of `txn_index`.
    pub(crate) txn_index_crc: u32,
    /// This is the last job for the segment.
    pub(crate) seals: bool,
    /// Offsets are missing before one of its batches.
    pub(crate) has_gap: bool,
    /// If another segment follows: whether the topic is compacted.
    pub(crate) rolls_compacted: Option<bool>,
}

impl AppendJob {
    pub(super) fn bytes(&self) -> usize {
        usize::try_from(self.size).unwrap_or(usize::MAX)
    }

    /// Whether the job only appends to existing files, which does not block on a healthy disk.
    pub(super) fn is_plain(&self) -> bool {
        self.position > 0 && !self.seals && !self.has_gap
    }

    fn end(&self) -> u64 {
        self.position + self.size
    }

    /// Whether its bytes lie right behind those of `before`.
    pub(super) fn follows(&self, before: &AppendJob) -> bool {
        self.segment.base_offset == before.segment.base_offset && self.position == before.end()
    }
}

/// Writes appends that [follow](AppendJob::follows) each other with one `pwritev`.
pub(super) fn write_contiguous(
    fs: &dyn Fs,
    (key, generation): (LogKey, u64),
    appends: &mut [AppendJob],
    completions: &mut Vec<IoCompletion>,
) {
    let segment = Arc::clone(&appends[0].segment);
    let mut is_removed = false;
    let error = if segment.directory.is_broken(generation) {
        Some(IoJobError::Predecessor)
    } else {
        write(fs, &segment, appends).err().map(|error| {
            segment.directory.break_generation(generation);
            is_removed = segment.directory.has_lost_file(fs, &error);
            let error = IoJobError::of(&error, &segment.log.path());
            if matches!(error, IoJobError::Disk(_)) && !is_removed {
                segment.directory.mark_disk_failed(fs);
            }
            error
        })
    };
    completions.extend(appends.iter().map(|job| {
        let task = FailedJobKind::Append {
            base_offset: segment.base_offset,
        };
        let outcome = match &error {
            Some(_) if is_removed => IoOutcome::FileRemoved {
                task,
                file: segment.log.path(),
            },
            Some(error) => IoOutcome::Failed {
                task,
                error: error.clone(),
            },
            None => IoOutcome::Written {
                base_offset: segment.base_offset,
                size: job.end(),
                end_offset: job.end_offset,
            },
        };
        IoCompletion {
            key,
            generation,
            outcome,
        }
    }));
}

fn write(fs: &dyn Fs, segment: &Segment, appends: &mut [AppendJob]) -> io::Result<()> {
    if appends.iter().any(|job| job.has_gap) {
        allow_gaps(fs, &segment.directory.path())?;
    }
    let position = appends[0].position;
    if position == 0 {
        segment.create(fs)?;
    }
    let log = segment.log.open(fs, Mode::Write)?;
    let mut parts = std::mem::take(&mut appends[0].parts);
    for job in &mut appends[1..] {
        parts.append(&mut job.parts);
    }
    let last = &appends[appends.len() - 1];
    let (end, seals, rolls_compacted) = (last.end(), last.seals, last.rolls_compacted);
    let result = (|| {
        reserve_ahead(fs, segment, &*log, position, end)?;
        log.write_at(position, &parts)?;
        if let Some(is_compacted) = rolls_compacted {
            sync_if_gaps_are_allowed(fs, segment, &*log, is_compacted)?;
        }
        append_indexes(fs, segment, appends)
    })();
    match result {
        Ok(()) => {
            // Releases the space reserved beyond the end; a failure is harmless.
            if seals && segment.reserved.load(Ordering::Relaxed) > end {
                let _ = log.set_len(end);
            }
            Ok(())
        }
        Err(_) if PlantedBug::IgnoredNoSpace.is_on() => Ok(()),
        Err(error) => {
            segment.reserved.store(0, Ordering::Relaxed);
            // The producer will get an error for these records. So the files must return to their state
            // before the attempt, durably.
            log.set_len(position)?;
            log.sync_data()?;
            // The next append overwrites left-over index entries, or the next start rejects them.
            let (job, unwritten) = (&appends[0], segment.unwritten());
            let before = unwritten.as_deref();
            for (file, index) in [
                (&segment.index, before.map_or(&job.index, |before| &before[0])),
                (
                    &segment.time_index,
                    before.map_or(&job.time_index, |before| &before[1]),
                ),
                (&segment.txn_index, &job.txn_index),
            ] {
                if let Ok(file) = file.open(fs, Mode::Write) {
                    let _ = file.set_len(index.position);
                }
            }
            Err(error)
        }
    }
}

/// A power cut may lose the end of a segment and keep the next one. In a log that may have gaps, recovery could not tell
/// that from a compaction. So there, a segment is durable before the next one exists.
#[cold]
fn sync_if_gaps_are_allowed(
    fs: &dyn Fs,
    segment: &Segment,
    log: &dyn crate::sys::File,
    is_compacted: bool,
) -> io::Result<()> {
    let directory = segment.directory.path();
    if is_compacted || fs.exists(&directory.join(COMPACTED_FILE))? {
        log.sync_data()?;
        if !segment.names_synced.load(Ordering::Relaxed) {
            fs.sync_dir(&directory)?;
        }
    }
    Ok(())
}

/// Another replica has compacted its log. Without this mark, the next start after a crash would truncate the
/// log at the gap, unless its topic is still compacted.
#[cold]
fn allow_gaps(fs: &dyn Fs, directory: &Path) -> io::Result<()> {
    let mark = directory.join(COMPACTED_FILE);
    if !fs.exists(&mark)? {
        fs.open(&mark, Mode::Create)?;
        fs.sync_dir(directory)?;
    }
    Ok(())
}

/// Adds the entries of the jobs to the indexes, or keeps them for later. After an error, it keeps none of
/// them.
fn append_indexes(fs: &dyn Fs, segment: &Segment, appends: &[AppendJob]) -> io::Result<()> {
    let (first, last) = (&appends[0], &appends[appends.len() - 1]);
    let mut aborted = IndexPart::default();
    appends.iter().for_each(|job| aborted.extend(&job.txn_index));
    if !aborted.bytes.is_empty() && aborted.position > 0 {
        // A removed index must not be created again without its earlier entries.
        segment.txn_index.open(fs, Mode::Write)?;
    }
    write_index(fs, &segment.txn_index, &aborted)?;
    if !aborted.bytes.is_empty() {
        let checksum = TxnIndexChecksum {
            len: last.txn_index.end(),
            crc: last.txn_index_crc,
        };
        checksum.store(fs, &segment.directory.path(), segment.base_offset)?;
    }

    let mut unwritten = segment.unwritten();
    let add_to = |[index, time_index]: &mut [IndexPart; 2]| {
        for job in appends {
            index.extend(&job.index);
            time_index.extend(&job.time_index);
        }
    };
    // Recovery treats an empty index as lost, so the first entry is written at once.
    let is_due = last.seals
        || first.index.position == 0
        || first.index.position / INDEX_CHUNK_BYTES != last.index.end() / INDEX_CHUNK_BYTES;
    if is_due {
        let mut entries = unwritten.as_deref().cloned().unwrap_or_default();
        add_to(&mut entries);
        write_index(fs, &segment.index, &entries[0])?;
        write_index(fs, &segment.time_index, &entries[1])?;
        *unwritten = None;
    } else if last.index.end() > first.index.position {
        add_to(unwritten.get_or_insert_default());
    }
    Ok(())
}

fn write_index(fs: &dyn Fs, file: &LazyFile, entries: &IndexPart) -> io::Result<()> {
    if entries.bytes.is_empty() {
        return Ok(());
    }
    let bytes = Bytes::copy_from_slice(&entries.bytes);
    file.open(fs, Mode::Create)?.write_at(entries.position, &[bytes])
}

fn reserve_ahead(
    fs: &dyn Fs,
    segment: &Segment,
    log: &dyn crate::sys::File,
    position: u64,
    end: u64,
) -> io::Result<()> {
    let step = (end / 4).min(RESERVE_MAX);
    if step < RESERVE_MIN || end <= segment.reserved.load(Ordering::Relaxed) {
        return Ok(());
    }
    let wanted = (end + step).next_multiple_of(RESERVE_MIN);
    let space = segment.directory.with_path(|path| fs.space(path));
    if space.is_ok_and(|space| space.total > 0 && step > space.usable / RESERVE_PARTS) {
        // The disk is asked again once the file has grown by that step.
        segment.reserved.store(wanted, Ordering::Relaxed);
        return Ok(());
    }
    match log.reserve(position, wanted - position) {
        Ok(()) => {
            segment.reserved.store(wanted, Ordering::Relaxed);
            Ok(())
        }
        // The disk has no space for the whole step. The bytes themselves may still fit, so try the write. ext4 keeps the part
        // that it has found, which would be all free space.
        Err(error) if shortage(&error).is_some() => log.set_len(position),
        Err(error) => Err(error),
    }
}
