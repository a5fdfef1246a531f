//! Notices that files have changed. Keys and certificates have their own [watcher](crate::key_watcher), which checks them.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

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
