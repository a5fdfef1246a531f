//! Notices that files have changed. Keys and certificates have their own [watcher](crate::key_watcher), which checks them.

use std::fmt::Display;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The attributes that reveal a change of some files. For a symbolic link, those of its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileStates(Vec<Option<(u64, u64, i64, i64)>>);

impl FileStates {
    /// Reads the files' attributes without opening them. Call it before reading the files, so that the next check
    /// detects a change in between.
    pub fn of(files: impl IntoIterator<Item = impl AsRef<Path>>) -> FileStates {
        let state = |file| {
            let found = std::fs::metadata(file).ok()?;
            // Use ctime, because it also changes when a file becomes readable.
            Some((found.ino(), found.size(), found.ctime(), found.ctime_nsec()))
        };
        FileStates(files.into_iter().map(state).collect())
    }
}

/// A value that is loaded from files, and reloaded on its first use after they change. It has no timer.
pub struct Reloadable<T> {
    files: Vec<PathBuf>,
    read: Box<dyn Fn() -> Result<T, String> + Send + Sync>,
    loaded: Mutex<(FileStates, T)>,
}

impl<T: Clone + Send + 'static> Reloadable<T> {
    /// Loads the value for the first time. `read` may block.
    ///
    /// # Errors
    /// That of `read`.
    pub fn new<E: Display>(
        files: Vec<PathBuf>,
        read: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Arc<Reloadable<T>>, E> {
        let loaded = Mutex::new((FileStates::of(&files), read()?));
        let read = Box::new(move || read().map_err(|error| error.to_string()));
        Ok(Arc::new(Reloadable { files, read, loaded }))
    }

    /// The value for a new connection. If the changed files are unusable, logs that once and keeps the old value.
    pub async fn current(self: &Arc<Self>) -> T {
        let states = FileStates::of(&self.files);
        let before = std::mem::replace(&mut self.loaded().0, states.clone());
        if before != states {
            let reloadable = Arc::clone(self);
            // Decrypting a key takes long. Other connections use the old value meanwhile.
            let _ = tokio::task::spawn_blocking(move || reloadable.reload(&states)).await;
        }
        self.loaded().1.clone()
    }

    fn reload(&self, states: &FileStates) {
        match (self.read)() {
            Ok(value) => {
                let mut loaded = self.loaded();
                // A later change starts its own reload, which may have finished first.
                if loaded.0 == *states {
                    loaded.1 = value;
                }
            }
            Err(problem) => {
                tracing::error!("{problem}; the keys and certificates before stay in use")
            }
        }
    }

    fn loaded(&self) -> MutexGuard<'_, (FileStates, T)> {
        self.loaded.lock().unwrap_or_else(PoisonError::into_inner)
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
        let reloadable = Reloadable::new(vec![file.clone()], read).unwrap();
        assert_eq!(reloadable.current().await, 1);
        for (content, value) in [("22", 22), ("broken", 22), ("333", 333)] {
            std::fs::write(&file, content).unwrap();
            assert_eq!(reloadable.current().await, value, "{content}");
        }
        std::fs::remove_file(&file).unwrap();
        assert_eq!(reloadable.current().await, 333);
    }
}
