//! [`Directory`]: the temporary data of `klamm dev`.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use klamm_cli::Failure;

const PREFIX: &str = "klamm-dev-";

/// The file that is written once the directory is locked. A directory that has it and no lock is abandoned.
const MARK: &str = "temporary";

/// A directory that is removed when it is dropped. After `kill -9`, the user's next `klamm dev` removes it.
pub(crate) struct Directory {
    path: PathBuf,
    _lock: File,
}

impl Directory {
    /// Creates one in `TMPDIR`, for this user alone.
    pub(crate) fn create() -> Result<Directory, Failure> {
        let parent = std::env::temp_dir();
        let entries = fs::read_dir(&parent).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX)) {
            // Most errors mean that it is in use.
            let _ = remove_if_abandoned(&entry.path());
        }
        let path = parent.join(format!("{PREFIX}{:016x}", crate::node::seed()));
        let create = || -> io::Result<File> {
            // The setting `log.dirs` is a list of texts.
            if path.to_str().is_none_or(|path| path.contains(',')) {
                return Err(io::Error::other("its name has a comma, or is not UTF-8"));
            }
            DirBuilder::new().mode(0o700).create(&path)?;
            let lock = File::open(&path)?;
            lock.lock()?;
            fs::write(path.join(MARK), "")?;
            Ok(lock)
        };
        let lock = create().map_err(|error| {
            let parent = parent.display();
            Failure::Message(format!(
                "cannot keep data in {parent}: {error}\nTMPDIR chooses another directory"
            ))
        })?;
        Ok(Directory { path, _lock: lock })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path) {
            eprintln!("klamm: cannot delete {}: {error}", self.path.display());
        }
    }
}

fn remove_if_abandoned(path: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    if found.is_dir() && found.uid() == rustix::process::geteuid().as_raw() && path.join(MARK).exists() {
        let lock = File::open(path)?;
        lock.try_lock()?;
        fs::remove_dir_all(path)?;
    }
    Ok(())
}
