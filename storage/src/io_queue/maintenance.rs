//! The flusher's jobs for a log: sync, truncate, delete.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::job::{FailedJobKind, IoJobError, IoOutcome, IoWork};
use crate::aborted_index::AbortedIndex;
use crate::bug::PlantedBug;
use crate::check::LogDamage;
use crate::files::{EPOCHS_FILE, PartitionDir, RECOVERY_BOUND_FILE};
use crate::log_dir::losses::{AsideFolder, AsideReason};
use crate::missing_start::MissingStart;
use crate::names::{remove_log_dir, rename_for_removal};
use crate::producers::{ProducerMap, ProducerStateManager};
use crate::replay;
use crate::scan::{ScanError, Scanner};
use crate::sealed::{self, SealedSegments};
use crate::segment::{self, BELOW_START, LOG, SNAPSHOT, Segment, ignore_not_found};
use crate::sidecars::{self, SegmentExtent, SegmentInfo};
use crate::sys::{self, File, Fs, Mode, Shortage, shortage};
use crate::transactions::TxnIndexChecksum;
use crate::{index, start, transactions};

/// Makes segments durable, with the small files that must be durable with them.
pub(crate) struct FlushJob {
    pub(crate) directory: Arc<PartitionDir>,
    /// Each segment, and whether it is sealed. The job also syncs the indexes of a sealed segment.
    pub(crate) segments: Vec<(Arc<Segment>, bool)>,
    pub(crate) end_offset: i64,
    /// The leader epochs, when they changed since the last flush.
    pub(crate) epochs: Option<Bytes>,
    /// The log start offset, when it has to be stored.
    pub(crate) start: Option<i64>,
    /// The list of a compacted log's sealed segments, when it has changed.
    pub(crate) list: Option<SealedSegments>,
    /// Producer snapshots and the offsets they hold up to.
    pub(crate) snapshots: Vec<(i64, ProducerMap)>,
    /// Files are written but not synced: the caller closes very many logs and syncs the file system once.
    pub(crate) sync_follows: bool,
}

impl FlushJob {
    /// Returns the largest offset whose snapshot is written.
    fn sync(&self, fs: &dyn Fs) -> io::Result<Option<i64>> {
        let segments = if self.sync_follows {
            &[]
        } else {
            &self.segments[..]
        };
        for (segment, sealed) in segments {
            let synced = segment.log.open(fs, Mode::Write)?.sync_data();
            if !PlantedBug::IgnoredSync.is_on() {
                synced?;
            }
            if *sealed {
                segment.index.open(fs, Mode::Create)?.sync_data()?;
                segment.time_index.open(fs, Mode::Create)?.sync_data()?;
                match segment.txn_index.open(fs, Mode::Write) {
                    Ok(file) => file.sync_data()?,
                    Err(error) => ignore_not_found(Err(error))?,
                }
            }
        }
        let directory = self.directory.path();
        if let Some(epochs) = &self.epochs {
            sys::put(
                fs,
                &directory.join(EPOCHS_FILE),
                epochs.clone(),
                !self.sync_follows,
            )?;
        }
        if let Some(offset) = self.start {
            start::put(fs, &directory, offset)?;
        }
        let mut snapshots_to = None;
        for (offset, snapshot) in &self.snapshots {
            let path = directory.join(segment::file_name(*offset, SNAPSHOT));
            match sys::put(fs, &path, snapshot.encode(), !self.sync_follows) {
                // The next start takes the snapshot before and replays more batches.
                Err(error) if shortage(&error).is_some() => break,
                put => put?,
            }
            snapshots_to = Some(*offset);
        }
        let named = |(segment, _): &(Arc<Segment>, bool)| segment.names_synced.load(Ordering::Relaxed);
        let all_named = self.epochs.is_none() && self.snapshots.is_empty() && segments.iter().all(named);
        if self.start.is_some() || (!self.sync_follows && !all_named) {
            fs.sync_dir(&directory)?;
            for (segment, _) in segments {
                segment.names_synced.store(true, Ordering::Relaxed);
            }
        }
        if let Some(list) = &self.list {
            sealed::put(fs, &directory, list)?;
        }
        Ok(snapshots_to)
    }
}

/// Removes [`RECOVERY_BOUND_FILE`] durably. If a power cut brought it back, recovery would ignore the checkpoints
/// written since: deleted records would be served again, and damage in synced ones would count as a torn write.
pub(crate) fn remove_bound(fs: &dyn Fs, directory: &Path) -> io::Result<()> {
    ignore_not_found(fs.remove(&directory.join(RECOVERY_BOUND_FILE)))?;
    ignore_not_found(fs.sync_dir(directory))
}

/// Runs the jobs that can be retried after the disk was full.
pub(super) fn run(fs: &dyn Fs, mut work: IoWork) -> IoOutcome {
    let (result, directory) = match &mut work {
        IoWork::Flush(job) => {
            let end_offset = job.end_offset;
            (
                job.sync(fs).map(|snapshots_to| IoOutcome::Synced {
                    end_offset,
                    snapshots_to,
                }),
                &job.directory,
            )
        }
        IoWork::Truncate(job) => {
            let cut = job.cut(fs);
            (
                cut.map(|truncated| IoOutcome::Truncated(Box::new(truncated))),
                &job.directory,
            )
        }
        IoWork::Delete(job) => (job.delete(fs).map(|()| IoOutcome::Deleted), &job.directory),
        IoWork::Remove(job) => (job.remove(fs).map(|()| IoOutcome::Removed), &job.directory),
        IoWork::RemoveRecoveryBound(directory) => {
            let removed = remove_bound(fs, &directory.path());
            (removed.map(|()| IoOutcome::RecoveryBoundRemoved), &*directory)
        }
        IoWork::StoreLoss(job) => (job.store(fs).map(|()| IoOutcome::LossStored), &job.directory),
        IoWork::Swap(job) => {
            let all = job.swap(fs);
            let swapped = all.map(|all| IoOutcome::Swapped(std::mem::take(&mut job.merged), all));
            (swapped, &job.directory)
        }
        IoWork::Append(_) | IoWork::Save(_) | IoWork::Check(_) => unreachable!("they are not done again"),
    };
    if let Some(damage) = result.as_ref().err().and_then(LogDamage::of)
        && directory.is_replicated()
    {
        return IoOutcome::Damaged(damage);
    }
    if result
        .as_ref()
        .is_err_and(|error| directory.has_lost_file(fs, error))
    {
        return IoOutcome::FileRemoved {
            task: FailedJobKind::Other,
            file: directory.path(),
        };
    }
    match result.map_err(|error| IoJobError::of(&error, &directory.path())) {
        Ok(outcome) => outcome,
        Err(error @ IoJobError::Short(..)) => IoOutcome::Deferred { work, error },
        Err(error) => {
            directory.mark_disk_failed(fs);
            IoOutcome::Failed {
                task: FailedJobKind::Other,
                error,
            }
        }
    }
}

/// Brings the files up to date that say what a log lacks.
pub(crate) struct StoreLossJob {
    pub(crate) directory: Arc<PartitionDir>,
    pub(crate) missing_start: Option<MissingStart>,
    /// Removes the mark of a [`RecordLoss`](crate::RecordLoss), which no election relies on any more.
    pub(crate) ends_loss: bool,
}

impl StoreLossJob {
    fn store(&self, fs: &dyn Fs) -> io::Result<()> {
        MissingStart::store(self.missing_start, fs, &self.directory.path(), self.ends_loss)
    }
}

/// Cuts the log's end off, or all of it.
pub(crate) struct TruncateJob {
    pub(crate) directory: Arc<PartitionDir>,
    /// The new log end offset.
    pub(crate) offset: i64,
    /// The segments that remain, oldest first, with their sizes; the last one is truncated. Empty when there
    /// is a `fresh` one.
    pub(crate) kept: Vec<SegmentExtent>,
    /// The last one's index of aborted transactions, until it is checked. The truncation computes its checksum anew, and so
    /// would hide damage.
    pub(crate) unchecked_index: Option<AbortedIndex>,
    /// The segment to begin with when all others are removed.
    pub(crate) fresh: Option<Arc<Segment>>,
    /// The producers at the start of that segment, if they are known.
    pub(crate) snapshot: Option<Bytes>,
    /// Segments to remove, oldest first.
    pub(crate) doomed: Vec<Arc<Segment>>,
    /// The leader epochs that remain.
    pub(crate) epochs: Bytes,
    /// From now on, the checkpointed recovery point is valid only up to this offset.
    pub(crate) bound: i64,
    /// The truncated batches move into the folder of this loss.
    pub(crate) aside: Option<AsideFolder>,
    pub(crate) now_ms: i64,
}

/// The state of a log after a truncation.
#[derive(Debug)]
pub(crate) struct TruncationResult {
    /// The log end: below the requested offset when that lay inside a batch.
    pub(crate) end_offset: i64,
    pub(crate) last: SegmentInfo,
    pub(crate) producers: ProducerStateManager,
}

impl TruncateJob {
    /// The order matters. The bound is written first: after a crash at any later step, recovery checks
    /// everything from the truncation point on. Whole segments are removed from the newest down, so that a
    /// crash leaves a log without a gap.
    fn cut(&mut self, fs: &dyn Fs) -> io::Result<TruncationResult> {
        let directory = self.directory.path();
        if let Some(last) = self.kept.last().filter(|_| self.directory.is_replicated()) {
            // Otherwise the cut would come at a damaged batch, and remove sound ones after it.
            let mut beyond = 0;
            replay::replay_while(fs, std::slice::from_ref(last), self.offset - 1, |_, header, _| {
                // The next batch confirms the offset of the first truncated one.
                beyond += usize::from(header.last_offset() >= self.offset);
                Ok(beyond < 2)
            })?;
        }
        if let Some(index) = &self.unchecked_index {
            ignore_not_found(index.read(fs, |_| {}))?;
        }
        // A repeated attempt may find the index truncated.
        self.unchecked_index = None;
        sealed::remove(fs, &directory)?;
        let bound = Bytes::from(format!("0\n{}\n", self.bound));
        sys::replace(fs, &directory.join(RECOVERY_BOUND_FILE), bound)?;
        let aside = match &self.aside {
            Some(aside) if aside.reason == AsideReason::Divergence || self.removes_records(fs)? => {
                Some(aside.create(fs, &directory)?)
            }
            _ => None,
        };
        for segment in self.doomed.iter().rev() {
            if let Some(aside) = &aside {
                segment.begin_change();
                ignore_not_found(move_file(
                    fs,
                    &segment.log.path(),
                    &aside.join(segment.log.name()),
                ))?;
            }
            segment.mark_deleted(fs)?;
        }
        aside.iter().try_for_each(|aside| fs.sync_dir(aside))?;
        fs.sync_dir(&directory)?;
        let (end_offset, last) = match &self.fresh {
            Some(fresh) => {
                if let Some(snapshot) = &self.snapshot {
                    let path = directory.join(segment::file_name(self.offset, SNAPSHOT));
                    sys::replace(fs, &path, snapshot.clone())?;
                }
                fresh.create(fs)?;
                fs.sync_dir(&directory)?;
                fresh.names_synced.store(true, Ordering::Relaxed);
                // The log may start at a lower offset than before. The directory is synced with the epochs.
                ignore_not_found(fs.remove(&directory.join(start::START_FILE)))?;
                let extent = SegmentExtent {
                    segment: Arc::clone(fresh),
                    size: 0,
                    modified_ms: self.now_ms,
                    version: fresh.version(),
                };
                (self.offset, sidecars::segment_info(fs, &extent)?)
            }
            None => {
                let last = self
                    .kept
                    .last_mut()
                    .expect("a cut without a fresh segment keeps one");
                let (end_offset, size) = cut_segment(fs, last, self.offset, aside.as_deref())?;
                last.size = size;
                (end_offset, sidecars::segment_info(fs, last)?)
            }
        };
        sys::replace(fs, &directory.join(EPOCHS_FILE), self.epochs.clone())?;
        for entry in fs.list_dir(&directory)? {
            if segment::offset_of(&entry.name, SNAPSHOT).is_some_and(|offset| offset > end_offset) {
                fs.remove(&directory.join(&entry.name))?;
            }
        }
        let producers = replay::load_producers(fs, &directory, &self.kept, end_offset)?;
        for segment in &self.doomed {
            segment.remove_deleted(fs)?;
        }
        Ok(TruncationResult {
            end_offset,
            last,
            producers,
        })
    }

    /// Whether more than markers and empty batches may be truncated. It reads headers up to the first batch with records.
    fn removes_records(&self, fs: &dyn Fs) -> io::Result<bool> {
        let last_kept = self.kept.last().map(|extent| &extent.segment);
        for segment in last_kept.into_iter().chain(&self.doomed) {
            let log = match fs.open(&segment.log.path(), Mode::Read) {
                // An earlier attempt has moved it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                log => log?,
            };
            let size = log.len()?;
            let start = match segment.base_offset < self.offset {
                true => sidecars::start_position(fs, segment, &*log, size, self.offset - 1)?,
                false => 0,
            };
            let mut scanner = Scanner::new(&*log, start, size, sidecars::HEADER_READ_AHEAD);
            loop {
                match scanner.next_header() {
                    Ok(None) => break,
                    Ok(Some((_, header)))
                        if header.last_offset() < self.offset
                            || header.is_control()
                            || header.record_count == 0 => {}
                    Ok(Some(_)) | Err(ScanError::Batch { .. }) => return Ok(true),
                    Err(ScanError::Io(error)) => return Err(error),
                }
            }
        }
        Ok(false)
    }
}

/// Truncates a segment before the batch that holds `offset`; returns the remaining end offset and size. The rest is
/// copied into the folder `aside` first.
fn cut_segment(
    fs: &dyn Fs,
    extent: &SegmentExtent,
    offset: i64,
    aside: Option<&Path>,
) -> io::Result<(i64, u64)> {
    let (segment, size) = (&extent.segment, extent.size);
    segment.begin_change();
    let mut log = segment.log.open(fs, Mode::Create)?;
    let start = sidecars::start_position(fs, segment, &*log, size, offset - 1)?;
    // Only whole batches count: a failed append may have left a part of one.
    let (mut end_offset, mut cut) = (segment.base_offset, start);
    let mut scanner = Scanner::new(&*log, start, size, sidecars::HEADER_READ_AHEAD);
    loop {
        match scanner.next_header() {
            Ok(Some((position, header))) if header.last_offset() < offset => {
                end_offset = header.last_offset() + 1;
                cut = position + header.total_size() as u64;
            }
            Ok(_) | Err(ScanError::Batch { .. }) => break,
            Err(ScanError::Io(error)) => return Err(error),
        }
    }
    // An earlier attempt may have cut the file already.
    if let Some(aside) = aside
        && cut < size.min(log.len()?)
    {
        let mut tail = cut..size.min(log.len()?);
        let first_file = aside.join(segment::file_name(end_offset, LOG));
        // Other logs may be truncated at the same time.
        if lacks_space(fs, aside, 4 * (tail.end - tail.start)) {
            // An earlier attempt may have filled the disk with it. The segment still has those batches.
            ignore_not_found(fs.remove(&first_file))?;
            tail.end = move_later_chunks(fs, segment, tail.clone(), aside)?;
            log = segment.log.open(fs, Mode::Create)?;
        }
        copy_range(fs, &*log, tail, &first_file)?;
        fs.sync_dir(aside)?;
    }
    cut_log(fs, segment, &*log, cut)?;
    drop(log);
    segment.reserved.store(0, Ordering::Relaxed);
    // The indexes are sparse, so they are right without these entries.
    *segment.unwritten() = None;
    let index = segment.index.open(fs, Mode::Create)?;
    let len = index::OffsetIndex::new(&*index, segment.base_offset)?.len_below(cut)?;
    cut_sidecar(&*index, len)?;
    let time_index = segment.time_index.open(fs, Mode::Create)?;
    let len = index::TimeIndex::new(&*time_index, segment.base_offset)?.len_below(end_offset)?;
    cut_sidecar(&*time_index, len)?;
    match segment.txn_index.open(fs, Mode::Write) {
        Ok(file) => {
            let len = transactions::len_below(&*file, end_offset)?;
            cut_sidecar(&*file, len)?;
            TxnIndexChecksum::of(&*file)?.store(fs, &segment.directory.path(), segment.base_offset)?;
        }
        Err(error) => ignore_not_found(Err(error))?,
    }
    Ok((end_offset, cut))
}

/// Whether a copy of this size would fill the disk. Some file systems report no size.
fn lacks_space(fs: &dyn Fs, directory: &Path, bytes: u64) -> bool {
    (fs.space(directory)).is_ok_and(|space| space.total > 0 && space.usable < bytes)
}

/// Moves the `tail` of a segment into the folder `aside` on a disk without space for a copy, except for its first chunk. Returns
/// the segment's new size.
///
/// The last chunk goes first. Each is durable in a file of its own before the segment loses it, which frees the space for the next.
fn move_later_chunks(fs: &dyn Fs, segment: &Segment, tail: Range<u64>, aside: &Path) -> io::Result<u64> {
    /// Several of these fit into the reserve of a full disk.
    const CHUNK_BYTES: u64 = 512 << 10;

    let mut log = segment.log.open(fs, Mode::Create)?;
    let mut scanner = Scanner::new(&*log, tail.start, tail.end, sidecars::HEADER_READ_AHEAD);
    let mut chunks = Vec::new();
    let mut chunk_start = tail.start;
    loop {
        match scanner.next_header() {
            Ok(Some((position, header))) if position - chunk_start >= CHUNK_BYTES => {
                chunk_start = position;
                chunks.push((position, segment::file_name(header.base_offset, LOG)));
            }
            Ok(Some(_)) => {}
            Ok(None) | Err(ScanError::Batch { .. }) => break,
            Err(ScanError::Io(error)) => return Err(error),
        }
    }
    let mut size = tail.end;
    for (position, file_name) in chunks.into_iter().rev() {
        copy_range(fs, &*log, position..size, &aside.join(file_name))?;
        fs.sync_dir(aside)?;
        cut_log(fs, segment, &*log, position)?;
        // That may have replaced the file.
        log = segment.log.open(fs, Mode::Create)?;
        size = position;
    }
    Ok(size)
}

fn cut_sidecar(file: &dyn File, len: u64) -> io::Result<()> {
    file.set_len(len)?;
    file.sync_data()
}

/// If readers may still use bytes beyond `len`, the segment gets a new file and the readers keep the old one.
fn cut_log(fs: &dyn Fs, segment: &Segment, log: &dyn File, len: u64) -> io::Result<()> {
    let path = segment.log.path();
    let temporary = path.with_extension("log.tmp");
    let copy = || copy_range(fs, log, 0..len, &temporary);
    let mut is_copied = false;
    if segment.lent_end.load(Ordering::SeqCst) > len && !lacks_space(fs, &segment.directory.path(), len) {
        match copy() {
            Ok(()) => is_copied = true,
            // Readers have most likely got their bytes long ago, and a full disk must not hold up the truncation for good.
            Err(error) if shortage(&error) == Some(Shortage::DiskSpace) => {
                ignore_not_found(fs.remove(&temporary))?
            }
            Err(error) => return Err(error),
        }
    }
    if !is_copied {
        match log.set_len(len) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => copy()?,
            cut => return cut.and_then(|()| log.sync_data()),
        }
    }
    fs.rename(&temporary, &path)?;
    segment.log.close();
    segment.lent_end.store(0, Ordering::SeqCst);
    fs.sync_dir(&segment.directory.path())
}

/// Renames a file, or copies it if it lies on another disk, as that of a linked log may. The caller syncs the directories.
fn move_file(fs: &dyn Fs, from: &Path, to: &Path) -> io::Result<()> {
    match fs.rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            let file = fs.open(from, Mode::Read)?;
            copy_range(fs, &*file, 0..file.len()?, to)?;
            fs.sync_dir(to.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
            fs.remove(from)
        }
        renamed => renamed,
    }
}

/// Gives a file a second name, or copies it where that is impossible. The caller syncs the directory.
pub(crate) fn link_or_copy(fs: &dyn Fs, from: &Path, to: &Path) -> io::Result<()> {
    match fs.hard_link(from, to) {
        // An existing name may be a link to `from`, which a copy would empty.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            let file = fs.open(from, Mode::Read)?;
            copy_range(fs, &*file, 0..file.len()?, to)
        }
        linked => linked,
    }
}

/// Makes the file `to` a synced copy of these bytes of `log`.
fn copy_range(fs: &dyn Fs, log: &dyn File, range: Range<u64>, to: &Path) -> io::Result<()> {
    const STEP: u64 = 1024 * 1024;
    let copy = fs.open(to, Mode::Truncate)?;
    let mut position = range.start;
    while position < range.end {
        let step = usize::try_from(STEP.min(range.end - position)).expect("a step fits");
        let mut bytes = vec![0; step];
        sys::read_exact_at(log, position, &mut bytes)?;
        copy.write_at(position - range.start, &[bytes.into()])?;
        position += step as u64;
    }
    copy.sync_data()
}

/// Removes whole segments from the beginning of the log.
///
/// A power cut may keep some changes of a directory and lose others. Then segment 1 may still exist while
/// segment 2 is gone: a gap, which recovery would treat as damage. So the files are marked first, and removed
/// only when all marks are durable. A start that finds one marked segment removes all segments before it.
pub(crate) struct DeleteJob {
    pub(crate) directory: Arc<PartitionDir>,
    /// Oldest first.
    pub(crate) segments: Vec<Arc<Segment>>,
    /// The segment that becomes the first. It is made durable before the others are removed: a directory without any
    /// segment would start again at a lower offset.
    pub(crate) left: Arc<Segment>,
    /// A snapshot of the producers at the beginning of that segment, unless it is on the disk already. The batches from
    /// which it could be rebuilt are removed.
    pub(crate) snapshot: Option<ProducerMap>,
    /// The leader epochs that remain. They are stored first: recovery takes a log that starts after its first epoch for
    /// one that has lost segments.
    pub(crate) epochs: Bytes,
}

impl DeleteJob {
    fn delete(&self, fs: &dyn Fs) -> io::Result<()> {
        let directory = self.directory.path();
        let epochs = directory.join(EPOCHS_FILE);
        match sys::put(fs, &epochs, self.epochs.clone(), true) {
            // Retention has to work on a full disk. The next flush writes the file again, or else recovery does.
            Err(error) if shortage(&error).is_some() => ignore_not_found(fs.remove(&epochs))?,
            put => put?,
        }
        if let Some(snapshot) = &self.snapshot {
            let path = directory.join(segment::file_name(self.left.base_offset, SNAPSHOT));
            sys::put(fs, &path, snapshot.encode(), true)?;
        }
        fs.sync_dir(&directory)?;
        if !self.left.names_synced.load(Ordering::Relaxed) {
            self.left.create(fs)?;
            fs.sync_dir(&directory)?;
            self.left.names_synced.store(true, Ordering::Relaxed);
        }
        for segment in &self.segments {
            segment.mark(fs, BELOW_START)?;
            let snapshot = segment::file_name(segment.base_offset, SNAPSHOT);
            ignore_not_found(fs.remove(&directory.join(snapshot)))?;
        }
        fs.sync_dir(&directory)?;
        for segment in &self.segments {
            segment.remove_marked(fs, BELOW_START)?;
        }
        Ok(())
    }
}

/// Removes a log with its directory.
pub(crate) struct RemoveJob {
    pub(crate) directory: Arc<PartitionDir>,
    /// The directory's name until it is removed; see [`crate::log_dir`].
    pub(crate) target: PathBuf,
}

impl RemoveJob {
    fn remove(&self, fs: &dyn Fs) -> io::Result<()> {
        let path = self.directory.path();
        let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        ignore_not_found(rename_for_removal(fs, &path, &self.target))?;
        self.directory.set_path(self.target.clone());
        fs.sync_dir(parent)?;
        match remove_log_dir(fs, &self.target) {
            // A compaction in progress has created another file. The next start removes it, as the directory
            // has a deleted log's name.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
            result => ignore_not_found(result),
        }
    }
}
