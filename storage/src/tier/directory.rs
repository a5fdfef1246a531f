//! A bucket that is a directory: `file://`.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::bucket::holds;
use super::{Bucket, LISTED_MAX, TierError};
use crate::segment::ignore_not_found;
use crate::sys::{self, Fs, Mode};

/// Each object is a file. Its calls have no time limit: the binary adds one.
pub struct DirectoryBucket {
    fs: Arc<dyn Fs>,
    root: PathBuf,
}

impl DirectoryBucket {
    /// The directory must exist by the first upload. It is not made, since it may lie on a share that is not mounted.
    pub fn new(fs: Arc<dyn Fs>, root: PathBuf) -> DirectoryBucket {
        DirectoryBucket { fs, root }
    }

    fn with_path<T>(&self, name: &str, call: impl FnOnce(&Path) -> io::Result<T>) -> Result<T, TierError> {
        if !self.fs.exists(&self.root).unwrap_or(false) {
            return Err(TierError::Other(format!(
                "there is no directory {}",
                self.root.display()
            )));
        }
        let path = self.root.join(name);
        call(&path).map_err(|error| TierError::Other(format!("{}: {error}", path.display())))
    }
}

impl Bucket for DirectoryBucket {
    fn put(&self, name: &str, content: Bytes) -> Result<(), TierError> {
        self.with_path(name, |path| {
            let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
            self.fs.create_dir(folder)?;
            sys::replace(&*self.fs, path, content)?;
            let mut above = folder
                .ancestors()
                .skip(1)
                .take_while(|up| up.starts_with(&self.root));
            above.try_for_each(|up| self.fs.sync_dir(up))
        })
    }

    fn put_if(&self, name: &str, expected: Option<&[u8]>, content: Bytes) -> Result<bool, TierError> {
        let lock = self.with_path(&format!("{name}.lock"), |path| {
            self.fs
                .create_dir(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
            Ok(self.fs.lock(path))
        })?;
        // Any other error means a share without locks.
        if matches!(&lock, Err(error) if error.kind() == io::ErrorKind::WouldBlock) {
            return Err(TierError::Other(format!(
                "another process holds the lock {name}.lock"
            )));
        }
        Ok(holds(self, name, expected)? && self.put(name, content).map(|()| true)?)
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, TierError> {
        let bytes = self.with_path(name, |path| {
            let file = self.fs.open(path, Mode::Read)?;
            let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
            let is_whole = file.read_at(range.start, &mut bytes)? == bytes.len();
            Ok(is_whole.then(|| bytes.into()))
        })?;
        bytes.ok_or_else(|| {
            let path = self.root.join(name);
            let message = format!("{}: the file ends before the bytes asked for", path.display());
            TierError::BeyondEnd(message)
        })
    }

    fn list(&self, folder: &str, after: &str) -> Result<Vec<String>, TierError> {
        self.with_path(folder, |path| match self.fs.list_names(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            names => {
                let files = names?
                    .into_iter()
                    .filter(|(name, is_dir)| !is_dir && **name > *after);
                Ok(files.map(|(name, _)| name).take(LISTED_MAX).collect())
            }
        })
    }

    fn delete(&self, name: &str) -> Result<(), TierError> {
        self.with_path(name, |path| ignore_not_found(self.fs.remove(path)))
    }
}
