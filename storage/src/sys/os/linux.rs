//! Linux's own system calls for files.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use memmap2::Advice;
use rustix::fs::{AtFlags, CWD, FallocateFlags, OFlags, StatxFlags};
use rustix::io::Errno;

/// The flag with which reads pass the page cache by.
pub(crate) const UNCACHED: OFlags = OFlags::DIRECT;
/// The advice that reads the pages of a mapping.
pub(crate) const POPULATE: Advice = Advice::PopulateRead;
/// `STATX_MNT_ID_UNIQUE`, since Linux 6.8. The plain id of a mount is given again after an unmount.
const UNIQUE_MOUNT_ID: u32 = 0x4000;

/// Makes a file's bytes and length durable.
pub(crate) fn sync_data(file: impl AsFd) -> io::Result<()> {
    Ok(rustix::fs::fdatasync(file)?)
}

/// Makes a directory's names durable.
pub(crate) fn sync_dir(directory: impl AsFd) -> io::Result<()> {
    Ok(rustix::fs::fsync(directory)?)
}

/// Makes everything durable that lies on the file system of `path`.
pub(crate) fn sync_file_system(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(std::fs::File::open(path)?)?)
}

/// Begins to write a file back, and does not wait. The next sync reports any error.
pub(crate) fn start_sync(file: &OwnedFd) {
    // SAFETY: the arguments are numbers and a descriptor that is open during the call.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Allocates blocks without changing the file's length, if the file system can.
pub(crate) fn reserve(file: &OwnedFd, position: u64, len: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, position, len) {
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Sends bytes of a file to a socket without a copy. Returns how many the socket has taken; `None` if `sendfile` is not
/// supported here, so that the caller has to write them itself.
pub(crate) fn send_file(
    socket: BorrowedFd<'_>,
    file: &OwnedFd,
    mut position: u64,
    len: usize,
) -> io::Result<Option<usize>> {
    match rustix::fs::sendfile(socket, file, Some(&mut position), len) {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        Err(Errno::INVAL | Errno::NOSYS) => Ok(None),
        sent => Ok(Some(sent?)),
    }
}

/// Lets the kernel copy mapped bytes of a file that is closed. Returns how many it could read. A page that the disk
/// cannot deliver then fails the call, whereas a plain copy would end the process with SIGBUS.
pub(crate) fn copy_own_memory(from: &[u8], into: &mut [u8]) -> io::Result<usize> {
    let local = libc::iovec {
        iov_base: into.as_mut_ptr().cast(),
        iov_len: into.len(),
    };
    let remote = libc::iovec {
        iov_base: from.as_ptr().cast_mut().cast(),
        iov_len: from.len(),
    };
    let process = rustix::process::getpid().as_raw_nonzero().get();
    // SAFETY: both vectors describe slices that live during the call. The kernel writes only `into`.
    let count = unsafe { libc::process_vm_readv(process, &raw const local, 1, &raw const remote, 1, 0) };
    match usize::try_from(count).map_err(|_| io::Error::last_os_error()) {
        // A seccomp filter forbids the call.
        Err(error) if matches!(error.raw_os_error(), Some(libc::EPERM | libc::ENOSYS)) => {
            into.copy_from_slice(from);
            Ok(from.len())
        }
        count => count,
    }
}

/// An id that changes when the machine restarts, or the file system of `path` is mounted again.
pub(crate) fn mount_id(path: &Path, device: u64) -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let mount = superblock(device).or_else(|| unique_mount(path))?;
    Some(format!("{}/{mount}", boot.trim()))
}

/// An id for the present mount of a device with ext4 or XFS. These file systems make a node in sysfs when a device is
/// first mounted, with an inode number that is not given again. Unlike a mount's id, it outlasts the restart of a
/// container.
fn superblock(device: u64) -> Option<String> {
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let link = std::fs::read_link(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    let name = link.file_name()?.to_str()?;
    ["ext4", "xfs"].iter().find_map(|kind| {
        let node = std::fs::metadata(format!("/sys/fs/{kind}/{name}")).ok()?;
        Some(format!("{kind}/{name}/{}", node.ino()))
    })
}

/// The kernel's id for the mount of `path`, if the kernel has ids that it never gives again.
fn unique_mount(path: &Path) -> Option<String> {
    let wanted = StatxFlags::from_bits_retain(UNIQUE_MOUNT_ID);
    let found = rustix::fs::statx(CWD, path, AtFlags::empty(), wanted).ok()?;
    (found.stx_mask & UNIQUE_MOUNT_ID != 0).then(|| found.stx_mnt_id.to_string())
}
