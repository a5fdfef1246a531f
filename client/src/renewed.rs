//! Keys and certificates follow their files: certificates expire, and programs such as cert-manager replace them while
//! the process runs.

use std::fmt::Display;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The attributes that reveal a change of some files. For a symbolic link, those of its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileStates(Vec<Option<(u64, u64, i64, i64)>>);

impl FileStates {
    /// Looks at the files without opening them. Call it before reading them: a change in between is then noticed
    /// next time.
    pub fn of(files: impl IntoIterator<Item = impl AsRef<Path>>) -> FileStates {
        let state = |file| {
            let found = std::fs::metadata(file).ok()?;
            // The time of the inode's change: it also tells when a file has become readable.
            Some((found.ino(), found.size(), found.ctime(), found.ctime_nsec()))
        };
        FileStates(files.into_iter().map(state).collect())
    }
}

/// A value that is made from files, and made again when it is needed after they have changed. It has no timer.
pub struct Renewed<T> {
    files: Vec<PathBuf>,
    read: Box<dyn Fn() -> Result<T, String> + Send + Sync>,
    held: Mutex<(FileStates, T)>,
}

impl<T: Clone + Send + 'static> Renewed<T> {
    /// Makes the value for the first time. `read` may block.
    ///
    /// # Errors
    /// That of `read`.
    pub fn new<E: Display>(
        files: Vec<PathBuf>,
        read: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Arc<Renewed<T>>, E> {
        let held = Mutex::new((FileStates::of(&files), read()?));
        let read = Box::new(move || read().map_err(|error| error.to_string()));
        Ok(Arc::new(Renewed { files, read, held }))
    }

    /// The value for a new connection. If the changed files are unusable, logs that once and keeps the old value.
    pub async fn current(self: &Arc<Self>) -> T {
        let states = FileStates::of(&self.files);
        let before = std::mem::replace(&mut self.held().0, states.clone());
        if before != states {
            let renewed = Arc::clone(self);
            // Decrypting a key takes long. Other connections use the old value meanwhile.
            let _ = tokio::task::spawn_blocking(move || renewed.renew(&states)).await;
        }
        self.held().1.clone()
    }

    fn renew(&self, states: &FileStates) {
        match (self.read)() {
            Ok(value) => {
                let mut held = self.held();
                // A later change has its own reader, which may have finished first.
                if held.0 == *states {
                    held.1 = value;
                }
            }
            Err(problem) => tracing::error!("{problem}; the keys and certificates before stay in use"),
        }
    }

    fn held(&self) -> MutexGuard<'_, (FileStates, T)> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_value_follows_its_file_while_that_is_usable() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("number");
        std::fs::write(&file, "1").unwrap();
        let path = file.clone();
        let read = move || std::fs::read_to_string(&path).unwrap_or_default().parse::<u32>();
        let renewed = Renewed::new(vec![file.clone()], read).unwrap();
        assert_eq!(renewed.current().await, 1);
        for (content, value) in [("22", 22), ("broken", 22), ("333", 333)] {
            std::fs::write(&file, content).unwrap();
            assert_eq!(renewed.current().await, value, "{content}");
        }
        std::fs::remove_file(&file).unwrap();
        assert_eq!(renewed.current().await, 333);
    }
}
