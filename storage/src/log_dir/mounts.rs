//! The file `klamm.mounts` beside the metadata log, by which a start tells an unmounted disk from a replaced one. Both leave an
//! empty directory. But records that are written to a bare mount point fill the wrong disk, and are hidden by the next mount.
//!
//! ```text
//! /disk2/klamm<TAB>/disk2     a log directory on another file system than this file, and its mount point
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use super::{LogDirError, META_FILE, SMALL_FILE};
use crate::sys::{self, Fs};

const MOUNTS_FILE: &str = "klamm.mounts";

/// Where the disks of a node's log directories were mounted when it last used them.
pub struct KnownMounts {
    file: PathBuf,
    mount_points: BTreeMap<PathBuf, PathBuf>,
}

impl KnownMounts {
    /// Reads the file in the directory of the metadata log. Without a readable one, no mount point is known.
    pub fn read(fs: &dyn Fs, metadata_dir: &Path) -> KnownMounts {
        let file = metadata_dir.join(MOUNTS_FILE);
        // A file system without mount points is spared the read.
        let content = fs
            .mount_point(&file)
            .and_then(|_| sys::read_all(fs, &file, SMALL_FILE).ok());
        let text = String::from_utf8(content.unwrap_or_default()).unwrap_or_default();
        let pairs = text.lines().filter_map(|line| line.split_once('\t'));
        let mount_points = pairs.map(|(dir, mount)| (dir.into(), mount.into())).collect();
        KnownMounts { file, mount_points }
    }

    /// Call it before a log directory is opened.
    ///
    /// # Errors
    /// If the directory has no identity, and nothing is mounted where its disk was.
    pub fn check(&self, fs: &dyn Fs, log_dir: &Path) -> Result<(), LogDirError> {
        let Some((before, now)) = self.mount_points.get(log_dir).zip(fs.mount_point(log_dir)) else {
            return Ok(());
        };
        let is_unmounted = *before != now && before.starts_with(&now);
        if !is_unmounted || !matches!(fs.exists(&log_dir.join(META_FILE)), Ok(false)) {
            return Ok(());
        }
        let reason = format!(
            "its disk is not mounted at {}. Mount it or a new one, and restart the broker. To use the directory without \
             that disk, remove {} first",
            before.display(),
            self.file.display()
        );
        Err(LogDirError::Io {
            path: log_dir.to_owned(),
            error: io::Error::other(reason),
        })
    }

    /// Stores the present mount points of `log_dirs`. One that is not in use keeps its entry.
    pub fn update(self, fs: &dyn Fs, log_dirs: &[PathBuf], is_in_use: impl Fn(&Path) -> bool) {
        let own = fs.mount_point(&self.file);
        let entry = |dir: &PathBuf| {
            let mount_point = match is_in_use(dir) {
                true => fs.mount_point(dir).filter(|mount| Some(mount) != own.as_ref()),
                false => self.mount_points.get(dir).cloned(),
            };
            Some((dir.clone(), mount_point?))
        };
        let mount_points: BTreeMap<PathBuf, PathBuf> = log_dirs.iter().filter_map(entry).collect();
        if mount_points == self.mount_points {
            return;
        }
        let lines =
            (mount_points.iter()).map(|(dir, mount)| format!("{}\t{}\n", dir.display(), mount.display()));
        // A full disk must not keep the broker from starting. The next start tries again.
        if let Err(error) = sys::replace(fs, &self.file, lines.collect::<String>().into()) {
            tracing::warn!(path = %self.file.display(), %error, "the mount points of the log directories are not stored");
        }
    }
}
