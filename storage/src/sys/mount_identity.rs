//! Gets the identity of a directory, and of its file system's mount, from Linux.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use rustix::fs::{AtFlags, CWD, StatxFlags};

/// `STATX_MNT_ID_UNIQUE`, since Linux 6.8. The plain id of a mount is given again after an unmount.
const UNIQUE_MOUNT_ID: u32 = 0x4000;

/// Identifies a directory and its mount: see [`Fs::whereabouts`](super::Fs::whereabouts).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountIdentity {
    /// The same for as long as the directory exists, and another for a copy of its files.
    pub directory: String,
    /// Changes when the machine restarts, or the file system is mounted again; `None` if that cannot be told.
    pub mount: Option<String>,
}

pub(super) fn of(path: &Path) -> Option<MountIdentity> {
    let metadata = std::fs::metadata(path).ok()?;
    let born = metadata
        .created()
        .ok()
        .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
    let mount = superblock(metadata.dev()).or_else(|| unique_mount(path));
    Some(MountIdentity {
        directory: format!("{}.{}", metadata.ino(), born.unwrap_or_default().as_nanos()),
        mount: boot
            .zip(mount)
            .map(|(boot, mount)| format!("{}/{mount}", boot.trim())),
    })
}

/// The highest directory above `path` that is on the same device.
pub(super) fn mount_point(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let real = path.ancestors().find_map(|path| path.canonicalize().ok())?;
    let device = |path: &Path| Some(std::fs::metadata(path).ok()?.dev());
    let own = device(&real)?;
    let on_device = real.ancestors().take_while(|path| device(path) == Some(own));
    on_device.last().map(Path::to_owned)
}

/// These file systems make a node in sysfs when a device is first mounted, with a number that is not given again. Unlike a
/// mount's id, it outlasts the restart of a container.
fn superblock(device: u64) -> Option<String> {
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let link = std::fs::read_link(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    let name = link.file_name()?.to_str()?;
    ["ext4", "xfs"].iter().find_map(|kind| {
        let node = std::fs::metadata(format!("/sys/fs/{kind}/{name}")).ok()?;
        Some(format!("{kind}/{name}/{}", node.ino()))
    })
}

fn unique_mount(path: &Path) -> Option<String> {
    let wanted = StatxFlags::from_bits_retain(UNIQUE_MOUNT_ID);
    let found = rustix::fs::statx(CWD, path, AtFlags::empty(), wanted).ok()?;
    (found.stx_mask & UNIQUE_MOUNT_ID != 0).then(|| found.stx_mnt_id.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_has_its_mount_point_whether_or_not_it_exists() {
        for path in ["/proc", "/proc/self/fd", "/proc/no/such/path"] {
            assert_eq!(mount_point(Path::new(path)), Some(PathBuf::from("/proc")));
        }
        assert_eq!(mount_point(Path::new("/no/such/path")), Some(PathBuf::from("/")));
    }
}
