//! A segment: a `.log` file of batches and the indexes beside it, all named by the base offset.
//!
//! ```text
//! 00000000000000004711.log         record batches, one behind the other, nothing else; its size is its end
//! 00000000000000004711.index       see `index`
//! 00000000000000004711.timeindex   see `index`
//! 00000000000000004711.txnindex    see `transactions`; only where a transaction was aborted
//! 00000000000000004711.aborted     see `transactions`; the checksum of the `.txnindex`
//! 00000000000000004711.snapshot    see `producers`; the state up to offset 4711
//! ```

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::files::{LazyFile, PartitionDir};
use crate::index::IndexPart;
use crate::sys::{Fs, Mode, shortage};

pub(crate) const LOG: &str = ".log";
pub(crate) const INDEX: &str = ".index";
pub(crate) const TIME_INDEX: &str = ".timeindex";
pub(crate) const TXN_INDEX: &str = ".txnindex";
/// Klamm's own file beside a `.txnindex` with entries. Most segments have no such index, so only this mark shows that
/// one is missing. It is never synced: recovery sets it again, and one too many only costs a rebuild of the index.
pub(crate) const ABORTED: &str = ".aborted";
pub(crate) const SNAPSHOT: &str = ".snapshot";
/// Added to the name of a file that is about to be removed.
pub(crate) const DELETED: &str = ".deleted";
/// The same for a segment below the log start. All segments before it are removed with it: see [`DeleteJob`].
///
/// [`DeleteJob`]: crate::I/O queue::DeleteJob
pub(crate) const BELOW_START: &str = ".below-start";

/// Added to the name of a file that compaction is writing.
pub(crate) const CLEANED: &str = ".cleaned";
/// Added to the name of a compacted `.log` that is complete and takes the old one's place.
pub(crate) const SWAP: &str = ".swap";

/// Positions in an offset index have 31 bits.
pub(crate) const SEGMENT_BYTES_MAX: u64 = i32::MAX as u64;

/// The name of the file that belongs to an offset.
pub(crate) fn file_name(offset: i64, suffix: &str) -> String {
    format!("{offset:020}{suffix}")
}

/// The offset that a file name with this suffix carries.
pub(crate) fn offset_of(name: &str, suffix: &str) -> Option<i64> {
    let digits = name.strip_suffix(suffix)?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

impl std::fmt::Debug for Segment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "segment {}", self.base_offset)
    }
}

/// The files of a segment, shared by the log, the I/O queue and readers.
pub(crate) struct Segment {
    pub(crate) directory: Arc<PartitionDir>,
    pub(crate) base_offset: i64,
    pub(crate) log: LazyFile,
    pub(crate) index: LazyFile,
    pub(crate) time_index: LazyFile,
    pub(crate) txn_index: LazyFile,
    /// Entries for the offset index and the time index that the I/O queue has not written yet.
    unwritten: Mutex<Option<Box<[IndexPart; 2]>>>,
    /// Space is reserved in the `.log` file up to here.
    pub(crate) reserved: AtomicU64,
    /// No reader was lent bytes of the `.log` file beyond this. `sendfile` leaves the file's own pages in the socket, and nothing
    /// tells when they have arrived. So a truncation below this makes a new file.
    pub(crate) lent_end: AtomicU64,
    /// Whether the names of its files are durable.
    pub(crate) names_synced: AtomicBool,
    /// Counts changes other than appends. Odd while the I/O queue has changes to the files that the log has not seen
    /// yet. If a read finds bad data and the version has changed or is odd, the cause is that change, not the disk.
    version: AtomicU64,
}

impl Segment {
    pub(crate) fn new(directory: &Arc<PartitionDir>, base_offset: i64, names_synced: bool) -> Arc<Segment> {
        let file = |suffix| LazyFile::new(directory, base_offset, suffix);
        Arc::new(Segment {
            directory: Arc::clone(directory),
            base_offset,
            log: file(LOG),
            index: file(INDEX),
            time_index: file(TIME_INDEX),
            txn_index: file(TXN_INDEX),
            unwritten: Mutex::default(),
            reserved: AtomicU64::new(0),
            lent_end: AtomicU64::new(0),
            names_synced: AtomicBool::new(names_synced),
            version: AtomicU64::new(0),
        })
    }

    /// Only the I/O queue uses this, for one job at a time.
    pub(crate) fn unwritten(&self) -> MutexGuard<'_, Option<Box<[IndexPart; 2]>>> {
        self.unwritten.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Call before the files are truncated, replaced or removed.
    pub(crate) fn begin_change(&self) {
        self.version.fetch_or(1, Ordering::AcqRel);
    }

    /// Call when the log has seen the change.
    pub(crate) fn settled(&self) {
        let version = self.version();
        self.version.store(version.next_multiple_of(2), Ordering::Release);
    }

    /// Whether the files are unchanged since [`Segment::version`] returned this.
    pub(crate) fn is_unchanged_since(&self, version: u64) -> bool {
        version.is_multiple_of(2) && self.version() == version
    }

    fn files(&self) -> [&LazyFile; 4] {
        [&self.log, &self.index, &self.time_index, &self.txn_index]
    }

    /// The log's directory is now a copy on another disk: the next use opens the files there. The version
    /// changes, so that a read that fails late on the old disk is repeated, and not blamed on the new one.
    pub(crate) fn moved(&self) {
        self.files().into_iter().for_each(LazyFile::close);
        self.version.fetch_add(2, Ordering::AcqRel);
        self.reserved.store(0, Ordering::Relaxed);
    }

    /// Whether the segment has the [`ABORTED`] mark.
    pub(crate) fn is_marked_aborted(&self, fs: &dyn Fs) -> io::Result<bool> {
        let name = file_name(self.base_offset, ABORTED);
        self.directory.with_path(|path| fs.exists(&path.join(name)))
    }

    /// Makes the files that every segment has.
    #[cold]
    pub(crate) fn create(&self, fs: &dyn Fs) -> io::Result<()> {
        for file in [&self.log, &self.index, &self.time_index] {
            file.open(fs, Mode::Create)?;
        }
        Ok(())
    }

    /// Marks all files for removal, so that no start of the log uses them. The `.log` file is marked last: the next
    /// start removes indexes without one.
    pub(crate) fn mark_deleted(&self, fs: &dyn Fs) -> io::Result<()> {
        self.mark(fs, DELETED)
    }

    /// Adds `mark` to the names of all files: [`DELETED`] or [`BELOW_START`].
    pub(crate) fn mark(&self, fs: &dyn Fs, mark: &str) -> io::Result<()> {
        self.begin_change();
        for file in self.files().into_iter().rev() {
            let path = file.path();
            file.close();
            ignore_not_found(fs.rename(&path, &self.directory.path().join(marked(file, mark))))?;
        }
        Ok(())
    }

    /// Removes the files that [`Segment::mark_deleted`] marked. A reader that has one open can continue to
    /// read it.
    pub(crate) fn remove_deleted(&self, fs: &dyn Fs) -> io::Result<()> {
        self.remove_marked(fs, DELETED)
    }

    /// Removes the files that [`Segment::mark`] marked.
    pub(crate) fn remove_marked(&self, fs: &dyn Fs, mark: &str) -> io::Result<()> {
        for file in self.files() {
            ignore_not_found(fs.remove(&self.directory.path().join(marked(file, mark))))?;
        }
        set_aborted_mark(fs, &self.directory.path(), self.base_offset, None)
    }
}

/// Overwrites the beginning of a segment's [`ABORTED`] mark, or removes the mark without `content`. A full disk goes
/// without it.
pub(crate) fn set_aborted_mark(
    fs: &dyn Fs,
    directory: &Path,
    base_offset: i64,
    content: Option<Bytes>,
) -> io::Result<()> {
    let path = directory.join(file_name(base_offset, ABORTED));
    let Some(content) = content else {
        return ignore_not_found(fs.remove(&path));
    };
    let file = fs.open(&path, Mode::Create);
    match file.and_then(|file| file.write_at(0, &[content])) {
        Err(error) if shortage(&error).is_none() => Err(error),
        _ => Ok(()),
    }
}

fn marked(file: &LazyFile, mark: &str) -> String {
    format!("{}{mark}", file.name())
}

/// For removals: a missing file is no error.
pub(crate) fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
