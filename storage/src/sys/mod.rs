//! Every disk access goes through the two traits here: [`Fs`] names things, [`File`] holds bytes.
//!
//! [`RealFs`] is the operating system. [`memory::MemoryFs`] keeps a live image (what the process sees) and a durable
//! one (what a power cut leaves), and can fail or stop at any call: the simulator and the crash tests of this crate
//! run on it. Nothing here knows what a log is.

mod mount_identity;
mod os;
mod real;

pub mod memory;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
pub use mount_identity::MountIdentity;
pub(crate) use real::COPY_MAX;
pub use real::{MappedFile, RealFs};

/// How [`Fs::open`] treats an existing or missing file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The file must exist; it is only read.
    Read,
    /// The file must exist; it is read and written.
    Write,
    /// Opens for reading and writing; creates a missing file, and keeps the content of an existing one.
    Create,
    /// Opens for reading and writing; creates a missing file, and empties an existing one.
    Truncate,
}

/// One name in a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    /// The name inside its directory. Names that are not UTF-8 are never listed: no file of ours has one.
    pub name: String,
    /// Whether it is a directory itself.
    pub is_dir: bool,
    /// Whether it is a regular file, and not a pipe, a link whose target is missing, or the like.
    pub is_file: bool,
    /// Bytes in the file; 0 for a directory.
    pub len: u64,
    /// When the content last changed, in milliseconds since 1970.
    pub modified_ms: i64,
}

/// Space on the disk of a directory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The size of the file system.
    pub total: u64,
    /// The bytes that this process may still use.
    pub usable: u64,
}

/// An exclusive lock on a file; dropping it (or the end of the process) releases it.
pub trait FileLock: Send + Sync {}

/// A file system. Directories are durable only after [`Fs::sync_dir`].
pub trait Fs: Send + Sync {
    /// Opens a file.
    ///
    /// # Errors
    /// `NotFound` where the mode asks for a file that is not there, or a directory on the way is missing.
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn File>>;

    /// Opens a file for reads that go to the disk, and leave the page cache as it is. Where the file system cannot do
    /// that, they are ordinary reads.
    ///
    /// # Errors
    /// As for [`Fs::open`].
    fn open_uncached(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open(path, Mode::Read)
    }

    /// The names in a directory, sorted. A symbolic link counts as its target.
    ///
    /// # Errors
    /// `NotADirectory` for a link whose target is missing: that is no proof that the directory is gone.
    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>>;

    /// The names in a directory and whether each is a directory, sorted: [`Fs::list_dir`] without the
    /// metadata of each entry. A link whose target is missing counts as a directory.
    fn list_names(&self, path: &Path) -> io::Result<Vec<(String, bool)>> {
        let entries = self.list_dir(path)?.into_iter();
        Ok(entries.map(|entry| (entry.name, entry.is_dir)).collect())
    }

    /// Creates a directory and its parents, closed to other users; does nothing if it exists.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Gives a file or a directory another name; a file that has that name is replaced at once.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Processes that have it open can go on reading it.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory with all that is in it.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in a directory durable. For errors see [`File::sync_data`].
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Makes everything durable that was written to the file system on which `path` lies: one wait for the disk
    /// instead of one per file (`syncfs`).
    fn sync_all(&self, path: &Path) -> io::Result<()>;

    /// Whether a file or directory of that name exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Whether this name is a symbolic link.
    fn is_link(&self, _path: &Path) -> bool {
        false
    }

    /// The absolute path without symbolic links; `None` if that cannot be told.
    fn real_path(&self, _path: &Path) -> Option<PathBuf> {
        None
    }

    /// Gives a file a second name. A symbolic link counts as its target.
    ///
    /// # Errors
    /// Also if the names are on different file systems, or the file system has no hard links.
    fn hard_link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The size and free space of the file system that holds `path`.
    fn space(&self, path: &Path) -> io::Result<Space>;

    /// Which directory this is, and on which mount; `None` if the file system cannot tell.
    fn whereabouts(&self, _path: &Path) -> Option<MountIdentity> {
        None
    }

    /// The mount point of the file system that holds `path`, or would hold it; `None` if that cannot be told.
    fn mount_point(&self, _path: &Path) -> Option<PathBuf> {
        None
    }

    /// A number that all paths of one file system share; `None` if that cannot be told.
    fn device(&self, _path: &Path) -> Option<u64> {
        None
    }

    /// Locks a file (creating it) against every other process.
    ///
    /// # Errors
    /// `WouldBlock` when another holder has it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>>;
}

/// An open file. Positions and lengths are in bytes. Several threads may use one file at once.
pub trait File: Send + Sync {
    /// Where the file ends.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads until `into` is full or the file ends; returns the number of bytes read.
    fn read_at(&self, position: u64, into: &mut [u8]) -> io::Result<usize>;

    /// Writes all parts, one after the other, from `position` on (`pwritev`).
    ///
    /// # Errors
    /// Any error may leave a part of the bytes written.
    fn write_at(&self, position: u64, parts: &[Bytes]) -> io::Result<()>;

    /// Truncates or extends (with zeros) the file, and releases space reserved beyond its end.
    ///
    /// # Errors
    /// `ResourceBusy` when [`File::map`] has lent bytes beyond the new end: nothing is changed then.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Makes all bytes written so far durable, and the length (`fdatasync`). After an error they may be lost
    /// for good, and a later sync may succeed anyway, so never retry. The error is never `StorageFull`,
    /// because callers retry after that.
    fn sync_data(&self) -> io::Result<()>;

    /// Starts the writeback for a later sync. Guarantees nothing and does not wait.
    fn start_sync(&self) {}

    /// Reserves space for `len` bytes from `position` on, without moving the end of the file. `len` may be 0.
    ///
    /// # Errors
    /// `StorageFull` when there is no space. On a file system that cannot reserve, this does nothing.
    fn reserve(&self, position: u64, len: u64) -> io::Result<()>;

    /// Returns a range of the file, mapped instead of copied where that is cheaper. The bytes do not change
    /// while they are held.
    ///
    /// # Errors
    /// `UnexpectedEof` when the file ends before `position + len`.
    fn map(&self, position: u64, len: usize) -> io::Result<Bytes>;

    /// [`File::map`] for bytes that [`MappedFile::send`] will send. It brings them into the page cache, and need not map them in.
    ///
    /// # Errors
    /// As there.
    fn map_for_sendfile(&self, position: u64, len: usize) -> io::Result<Bytes> {
        self.map(position, len)
    }

    /// Whether a range is known to be in the page cache.
    fn is_cached(&self, _range: Range<u64>) -> bool {
        false
    }

    /// Notes that the caller has found the batches in a range to be sound.
    fn note_checked(&self, _range: Range<u64>) {}

    /// The end of the first bytes of `range` that [were checked](File::note_checked), and have not come from the disk since. Call
    /// it before reading anything there.
    fn checked_end(&self, range: Range<u64>) -> u64 {
        range.start
    }
}

/// A resource that the operating system lacks at the moment. A later attempt may succeed, and the disk has not
/// failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Space on the disk.
    DiskSpace,
    /// File descriptors or memory, of the process or of the machine. Free disk space does not help.
    Descriptors,
}

impl std::fmt::Display for Shortage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Shortage::DiskSpace => "no room",
            Shortage::Descriptors => "no file descriptor or memory",
        })
    }
}

/// The shortage that an error reports; `None` for every other error.
pub fn shortage(error: &io::Error) -> Option<Shortage> {
    if let Some(named) = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<PathError>())
    {
        return shortage(&named.error);
    }
    match (error.kind(), error.raw_os_error()) {
        (io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded, _) => Some(Shortage::DiskSpace),
        // ENFILE and EMFILE have no kind of their own.
        (io::ErrorKind::OutOfMemory, _) | (_, Some(23 | 24)) => Some(Shortage::Descriptors),
        _ => None,
    }
}

/// An error and the file that it concerns.
#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", path.display())]
struct PathError {
    path: PathBuf,
    error: io::Error,
}

/// The same error, with the name of its file. [`shortage`] still recognises it.
pub(crate) fn in_file(error: io::Error, path: PathBuf) -> io::Error {
    io::Error::new(error.kind(), PathError { path, error })
}

/// The error of a failed sync. Some file systems allocate space only during the sync, and report `ENOSPC`:
/// the bytes are lost anyway, so this never counts as a shortage.
fn sync_error(error: &io::Error) -> io::Error {
    io::Error::other(format!("sync failed: {error}"))
}

/// Reads exactly `into.len()` bytes.
///
/// # Errors
/// `UnexpectedEof` when the file ends before.
pub(crate) fn read_exact_at(file: &dyn File, position: u64, into: &mut [u8]) -> io::Result<()> {
    if file.read_at(position, into)? == into.len() {
        return Ok(());
    }
    Err(io::Error::new(
        io::ErrorKind::UnexpectedEof,
        "the file ends before the bytes asked for",
    ))
}

/// Reads a whole small file.
///
/// # Errors
/// `InvalidData` when the file is longer than `limit` bytes.
pub fn read_all(fs: &dyn Fs, path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    let file = fs.open(path, Mode::Read)?;
    let len = usize::try_from(file.len()?).unwrap_or(usize::MAX);
    if len > limit {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the file is larger than any of its kind",
        ));
    }
    let mut content = vec![0; len];
    read_exact_at(&*file, 0, &mut content)?;
    Ok(content)
}

/// Replaces a small file so that a crash leaves the old or the new content, never a mixture: writes `.tmp` beside it,
/// syncs, renames, and syncs the directory.
///
/// # Errors
/// `StorageFull` when there is no space: the old content remains then, and the call can be repeated.
pub fn replace(fs: &dyn Fs, path: &Path, content: Bytes) -> io::Result<()> {
    let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    put(fs, path, content, true)?;
    fs.sync_dir(directory)
}

/// Like [`replace`], but the caller syncs the directory, and without `sync` the content too.
pub(crate) fn put(fs: &dyn Fs, path: &Path, content: Bytes, sync: bool) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    let temporary = Path::new(&temporary);
    let file = fs.open(temporary, Mode::Truncate)?;
    // A full disk fails here, where the call can be repeated, and not during the sync.
    file.reserve(0, content.len() as u64)?;
    file.write_at(0, &[content])?;
    if sync {
        file.sync_data()?;
    }
    fs.rename(temporary, path)
}
