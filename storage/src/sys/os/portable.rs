//! Replacements for Linux's system calls, for development on macOS. `linux` says what each function is for.
//!
//! They keep what a sync promises. They reserve no space, and a failing disk behind a mapping can end the process.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use memmap2::Advice;
use rustix::fs::OFlags;

pub(crate) const UNCACHED: OFlags = OFlags::empty();
pub(crate) const POPULATE: Advice = Advice::WillNeed;

pub(crate) fn sync_data(file: impl AsFd) -> io::Result<()> {
    // On macOS, `fsync` leaves the data in the drive's cache.
    #[cfg(target_vendor = "apple")]
    rustix::fs::fcntl_fullfsync(file)?;
    #[cfg(not(target_vendor = "apple"))]
    rustix::fs::fsync(file)?;
    Ok(())
}

pub(crate) fn sync_dir(directory: impl AsFd) -> io::Result<()> {
    sync_data(directory)
}

/// Syncs what lies below `path`. Only the last call has to wait for the drive's cache.
pub(crate) fn sync_file_system(path: &Path) -> io::Result<()> {
    write_back_tree(path)?;
    sync_data(File::open(path)?)
}

/// Calls `fsync` for `path` and everything below it. On macOS, the data may then still be in the drive's cache.
fn write_back_tree(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        for entry in std::fs::read_dir(path)? {
            let entry = entry?;
            // A link to a directory could form a cycle. A log directory syncs its linked logs itself.
            if !entry.path().is_file() && !entry.file_type()?.is_dir() {
                continue;
            }
            match write_back_tree(&entry.path()) {
                // It was deleted meanwhile, or is another user's, such as lost+found.
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {}
                result => result?,
            }
        }
    }
    Ok(rustix::fs::fsync(File::open(path)?)?)
}

pub(crate) fn start_sync(_file: &OwnedFd) {}

pub(crate) fn reserve(_file: &OwnedFd, _position: u64, _len: u64) -> io::Result<()> {
    Ok(())
}

pub(crate) fn send_file(
    _socket: BorrowedFd<'_>,
    _file: &OwnedFd,
    _position: u64,
    _len: usize,
) -> io::Result<Option<usize>> {
    Ok(None)
}

pub(crate) fn copy_own_memory(from: &[u8], into: &mut [u8]) -> io::Result<usize> {
    into.copy_from_slice(from);
    Ok(from.len())
}

pub(crate) fn mount_id(_path: &Path, _device: u64) -> Option<String> {
    None
}
