//! The file `klamm.run`, by which a broker shows after a crash that it has lost no acknowledged record.
//!
//! ```text
//! broker.epoch=17       the registration of the run
//! directory=...         which directory this is; a copy of it has another identity
//! mount=...             the boot and the mount: while both are the same, so is the page cache
//! synced=*              the ids of the topics whose records are synced before they are acknowledged, or * for all
//! ```
//!
//! An I/O error removes the file, as the page cache may have dropped writes. A disk that does not even
//! allow that has to be mounted again.

use std::io;

use klamm_protocol::ids::TopicId;

use super::LogDir;
use crate::files::RUN_FILE;
use crate::sys;

/// The most topics in the file.
pub const SYNCED_TOPICS_MAX: usize = 10_000;

/// One run of a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerRun {
    /// The epoch of its registration.
    pub broker_epoch: i64,
    /// The topics that it syncs before it acknowledges, sorted; `None` for all.
    pub synced: Option<Vec<TopicId>>,
}

/// The run that has last used a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreviousRun {
    /// The run.
    pub run: BrokerRun,
    /// The machine has neither restarted nor mounted the disk again since then, so all that the run has written is there.
    pub is_cached: bool,
}

impl LogDir {
    /// Replaces the file durably. Does nothing on a file system that cannot tell a directory from its copy.
    pub fn write_run(&self, run: &BrokerRun) -> io::Result<()> {
        let Some(here) = self.fs.whereabouts(&self.path) else {
            return Ok(());
        };
        if run.synced.as_ref().is_none_or(|topics| !topics.is_empty()) {
            // These topics may have records from before they were synced.
            self.sync_all()?;
        }
        let synced = run.synced.as_ref().map_or("*".to_owned(), |topics| {
            Vec::from_iter(topics.iter().map(ToString::to_string)).join(",")
        });
        let (epoch, id, mount) = (
            run.broker_epoch,
            self.identity.directory_id,
            here.mount.unwrap_or_default(),
        );
        let text = format!(
            "broker.epoch={epoch}\ndirectory={id}/{}\nmount={mount}\nsynced={synced}\n",
            here.directory
        );
        sys::replace(&*self.fs, &self.path.join(RUN_FILE), text.into())
    }

    /// `None` if the file is missing or unreadable, or was written in another directory.
    pub fn previous_run(&self) -> Option<PreviousRun> {
        let here = self.fs.whereabouts(&self.path)?;
        let content = sys::read_all(&*self.fs, &self.path.join(RUN_FILE), 32 * SYNCED_TOPICS_MAX).ok()?;
        let text = String::from_utf8(content).ok()?;
        let value = |name: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
        };
        if value("directory")? != format!("{}/{}", self.identity.directory_id, here.directory) {
            return None;
        }
        let synced = match value("synced")? {
            "*" => None,
            ids => Some(
                ids.split_terminator(',')
                    .map(|id| id.parse().ok())
                    .collect::<Option<_>>()?,
            ),
        };
        Some(PreviousRun {
            run: BrokerRun {
                broker_epoch: value("broker.epoch")?.parse().ok()?,
                synced,
            },
            is_cached: here.mount.as_deref() == Some(value("mount")?),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use klamm_protocol::Uuid;
    use klamm_protocol::ids::BrokerId;

    use super::*;
    use crate::log_dir::DirIdentity;
    use crate::sys::memory::MemoryFs;
    use crate::sys::{Fs, RealFs};

    fn open(fs: &std::sync::Arc<dyn Fs>, path: &Path) -> LogDir {
        let identity = DirIdentity {
            node_id: BrokerId(1),
            cluster_id: None,
            directory_id: Uuid([7; 16]),
        };
        LogDir::open(fs, path, &identity).unwrap()
    }

    #[test]
    fn a_killed_run_is_cached_until_the_power_fails() {
        let topics = vec![TopicId(Uuid([1; 16])), TopicId(Uuid([2; 16]))];
        for synced in [None, Some(Vec::new()), Some(topics)] {
            let (fs, path) = (MemoryFs::new(), Path::new("/data"));
            assert_eq!(open(&fs.shared(), path).previous_run(), None);
            let run = BrokerRun {
                broker_epoch: 17,
                synced,
            };
            open(&fs.shared(), path).write_run(&run).unwrap();
            let found = |fs: &MemoryFs| {
                open(&fs.shared(), path)
                    .previous_run()
                    .map(|one| (one.run, one.is_cached))
            };
            assert_eq!(found(&fs.kill()), Some((run.clone(), true)));
            assert_eq!(found(&fs.power_cut(1)), Some((run, false)));
        }
    }

    #[test]
    fn a_copy_of_a_directory_has_no_previous_run() {
        let (fs, root): (std::sync::Arc<dyn Fs>, _) =
            (std::sync::Arc::new(RealFs), tempfile::tempdir().unwrap());
        let (original, copy) = (root.path().join("original"), root.path().join("copy"));
        let run = BrokerRun {
            broker_epoch: 17,
            synced: Some(Vec::new()),
        };
        open(&fs, &original).write_run(&run).unwrap();
        std::fs::create_dir(&copy).unwrap();
        for entry in std::fs::read_dir(&original).unwrap().flatten() {
            std::fs::copy(entry.path(), copy.join(entry.file_name())).unwrap();
        }
        assert_eq!(open(&fs, &original).previous_run().map(|one| one.run), Some(run));
        assert_eq!(open(&fs, &copy).previous_run(), None);
    }
}
