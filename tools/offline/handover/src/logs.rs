//! Finds the logs in the log directories of a node.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use klamm_protocol::Uuid;
use klamm_storage::log_dir::DirIdentity;
use klamm_storage::sys::Fs;

use crate::kraft::KraftMetadata;

/// Smaller ids of directories are reserved: a partition without a directory, for instance (Kafka: `DirectoryId`).
const FIRST_ID: u128 = 100;

/// Where each log is. A log's directory is created with its first record.
pub(crate) struct LogLocations<'a> {
    directories: &'a [(PathBuf, DirIdentity)],
    /// The index of a log's directory, by the log's name.
    found: BTreeMap<String, usize>,
}

/// The name of a partition's log.
pub(crate) fn log_name(topic: &str, partition: i32) -> String {
    format!("{topic}-{partition}")
}

impl<'a> LogLocations<'a> {
    /// Lists the directories.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) fn find(
        fs: &dyn Fs,
        directories: &'a [(PathBuf, DirIdentity)],
    ) -> io::Result<LogLocations<'a>> {
        let mut found = BTreeMap::new();
        for (index, (path, _)) in directories.iter().enumerate() {
            let names = fs.list_names(path)?.into_iter();
            found.extend(names.filter(|(_, is_dir)| *is_dir).map(|(name, _)| (name, index)));
        }
        Ok(LogLocations { directories, found })
    }

    /// The directory that has the log of a partition.
    pub(crate) fn directory(&self, topic: &str, partition: i32) -> Option<&'a (PathBuf, DirIdentity)> {
        let index = self.found.get(&log_name(topic, partition))?;
        self.directories.get(*index)
    }

    /// Whether this is the id of a directory that is not here.
    pub(crate) fn is_missing(&self, id: Uuid) -> bool {
        let is_here = self.directories.iter().any(|(_, own)| own.directory_id == id);
        !is_here && u128::from_be_bytes(id.0) >= FIRST_ID
    }

    /// The logs of a topic.
    pub(crate) fn of(&self, kraft: &KraftMetadata, name: &str) -> Vec<PathBuf> {
        let topic = kraft.topics.values().find(|topic| *topic.name == *name);
        let partitions = topic.into_iter().flat_map(|topic| topic.partitions.keys());
        let logs = partitions.filter_map(|index| {
            let (directory, _) = self.directory(name, *index)?;
            Some(directory.join(log_name(name, *index)))
        });
        logs.collect()
    }
}
