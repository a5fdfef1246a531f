//! Keeps a node from starting before its volume is mounted. It would find an empty directory, and take itself for a new
//! node: a single one would form an empty cluster, whose records the next mount hides.
//!
//! The directory cannot tell this from a first start, and everything that the node knows is on the volume. So this module
//! asks the machine, which declares its mounts in `fstab` and in systemd's mount units. It cannot see any other volume.
//! A node that has found its metadata needs no such help: see `klamm_storage::log_dir::mounts`.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use klamm_storage::log_dir::META_FILE;
use klamm_storage::sys::{Fs, RealFs};

/// The directory that has `fstab` and systemd's units.
pub(crate) const SYSTEM_SETTINGS: &str = "/etc";

/// Checks the directories of a node. `etc` is [`SYSTEM_SETTINGS`].
///
/// # Errors
/// If the node has no metadata, and a directory without data lies on a declared volume that is not mounted.
pub(crate) fn check(etc: &Path, metadata_dir: &Path, log_dirs: &[PathBuf]) -> Result<(), String> {
    // An unreadable directory passes, as the start reports that error.
    let is_empty = |dir: &Path| matches!(dir.join(META_FILE).try_exists(), Ok(false));
    if !is_empty(metadata_dir) {
        return Ok(());
    }
    let mounts = declared_mounts(etc);
    let dirs = log_dirs.iter().map(PathBuf::as_path).chain([metadata_dir]);
    for dir in dirs.filter(|dir| is_empty(dir)) {
        if let Some(mount) = mounts.iter().find(|mount| mount.is_missing_for(dir)) {
            return Err(format!(
                "{} has no data, and its volume is not mounted at {}: mount it first. To start without that volume, \
                 remove it from {}, or name another directory in log.dirs",
                dir.display(),
                mount.point.display(),
                mount.declared_in.display()
            ));
        }
    }
    Ok(())
}

/// A volume that the machine is meant to mount.
struct DeclaredMount {
    declared_in: PathBuf,
    point: PathBuf,
    /// The directory that a bind mount shows at `point`.
    bind_source: Option<PathBuf>,
}

impl DeclaredMount {
    /// The mount with these fields of `fstab`. `None` for swap space and for memory, which cannot hold earlier data.
    fn of(file: &Path, [source, point, kind, options]: [&str; 4]) -> Option<DeclaredMount> {
        let path = |field: &str| PathBuf::from(field.replace("\\040", " "));
        let is_bind = options
            .split(',')
            .any(|option| matches!(option, "bind" | "rbind"));
        (point.starts_with('/') && !matches!(kind, "swap" | "tmpfs" | "ramfs")).then(|| DeclaredMount {
            declared_in: file.to_owned(),
            point: path(point),
            bind_source: is_bind.then(|| path(source)),
        })
    }

    /// Whether `dir` belongs on this volume, and would be on the file system beneath it.
    ///
    /// The kernel's list of mounts is of no use: systemd's sandbox makes a mount of each writable path of a service.
    fn is_missing_for(&self, dir: &Path) -> bool {
        let dir = resolve(dir);
        let point = resolve(&self.point);
        if !dir.starts_with(&point) {
            return false;
        }
        let is_beneath = RealFs
            .mount_point(&dir)
            .is_some_and(|present| !present.starts_with(&point));
        // A bind mount within one file system does not change the device.
        let inode = |path: &Path| std::fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        let source = self.bind_source.as_deref().and_then(inode);
        is_beneath && (source.is_none() || source != inode(&point))
    }
}

fn declared_mounts(etc: &Path) -> Vec<DeclaredMount> {
    let read = |file: &Path| String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned();
    let fstab = etc.join("fstab");
    let of_line = |line: &str| {
        let mut fields = line.split_whitespace();
        let fields: [&str; 4] = std::array::from_fn(|_| fields.next().unwrap_or_default());
        DeclaredMount::of(&fstab, fields).filter(|_| !fields[0].starts_with('#'))
    };
    let mut mounts: Vec<DeclaredMount> = read(&fstab).lines().filter_map(of_line).collect();
    let units = std::fs::read_dir(etc.join("systemd/system"))
        .into_iter()
        .flatten()
        .flatten();
    for unit in units.map(|entry| entry.path()) {
        if unit.extension().is_some_and(|extension| extension == "mount") {
            let text = read(&unit);
            let fields = ["What", "Where", "Type", "Options"].map(|key| {
                let mut pairs = text.lines().filter_map(|line| line.split_once('='));
                pairs
                    .rfind(|(name, _)| name.trim() == key)
                    .map_or("", |(_, value)| value.trim())
            });
            mounts.extend(DeclaredMount::of(&unit, fields));
        }
    }
    mounts
}

/// The absolute path without symbolic links, also if its last folders do not exist.
fn resolve(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolved = path.ancestors().find_map(|above| {
        let real = above.canonicalize().ok()?;
        Some(real.join(path.strip_prefix(above).ok()?))
    });
    resolved.unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a node in a folder that has the bare mount point `volume`, a link to it, and `file` with this text. `~`
    /// stands for that folder. The first of `dirs` has the metadata, and one that is named `used` has data.
    fn checked(file: &str, text: &str, dirs: &[&str]) -> Result<(), String> {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        std::fs::create_dir_all(root.join("systemd/system")).unwrap();
        std::fs::create_dir(root.join("volume")).unwrap();
        std::os::unix::fs::symlink("volume", root.join("link")).unwrap();
        std::fs::write(root.join(file), text.replace('~', root.to_str().unwrap())).unwrap();
        let dirs: Vec<PathBuf> = dirs.iter().map(|dir| root.join(dir)).collect();
        for dir in dirs.iter().filter(|dir| dir.ends_with("used")) {
            std::fs::create_dir_all(dir).unwrap();
            std::fs::write(dir.join(META_FILE), "node.id=1\n").unwrap();
        }
        check(root, &dirs[0], &dirs)
    }

    const VOLUME: &str = "UUID=1 / ext4 defaults 0 1\nUUID=2 ~/volume xfs nofail 0 2\n";

    #[test]
    fn a_node_without_metadata_does_not_start_on_a_bare_mount_point() {
        for dirs in [
            &["volume"][..],
            &["volume/a/b"],
            &["link/a"],
            &["other", "volume/a"],
        ] {
            let refusal = checked("fstab", VOLUME, dirs).unwrap_err();
            assert!(refusal.contains("/volume: mount it first"), "{refusal}");
        }
        for (file, text, dir) in [
            ("fstab", "/dev/b ~/not\\040made ext4", "not made/a"),
            ("fstab", "~/systemd ~/volume none bind", "volume/a"),
            (
                "systemd/system/a.mount",
                "[Mount]\nWhat=/dev/b\nWhere = ~/volume\n",
                "volume/a",
            ),
        ] {
            assert!(checked(file, text, &[dir]).unwrap_err().contains(file), "{text}");
        }
    }

    #[test]
    fn a_first_start_may_name_folders_that_do_not_exist() {
        for (text, dir) in [
            (VOLUME, "a/b/c"),
            (VOLUME, "volume-2/a"),
            ("# UUID=2 ~/volume xfs\n#UUID=2 ~/volume xfs\n", "volume/a"),
            ("tmpfs ~/volume tmpfs size=1g", "volume/a"),
            // The mount point shows its source, as it does once a bind mount is made.
            ("~/link ~/volume none bind", "volume/a"),
            ("proc /proc proc defaults", "/proc/a"),
        ] {
            assert_eq!(checked("fstab", text, &[dir]), Ok(()), "{dir} with {text}");
        }
    }

    #[test]
    fn a_node_with_metadata_starts_without_a_volume() {
        assert_eq!(checked("fstab", VOLUME, &["used", "volume/a"]), Ok(()));
        assert_eq!(checked("fstab", VOLUME, &["volume/used"]), Ok(()));
    }
}
