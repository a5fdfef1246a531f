//! Logs that [`LogDir::set_stray`] has put aside. They may have the only copy of records, so they stay until their topic
//! is known to be deleted, or an operator removes them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use klamm_protocol::Uuid;
use klamm_protocol::ids::TopicId;

use super::{LogDir, parse_name};
use crate::names::remove_log_dir;
use crate::segment::ignore_not_found;

/// The stray logs, by the names of their directories.
#[derive(Default)]
pub(super) struct StrayLogs(Mutex<BTreeMap<String, StrayLog>>);

#[derive(Clone, Copy)]
struct StrayLog {
    topic_id: TopicId,
    /// Nothing writes to it, so it is measured once.
    bytes: Option<u64>,
}

impl StrayLogs {
    /// Notes a directory, if it has the name of a stray log.
    pub(super) fn note(&self, name: &str) {
        if let Some(topic_id) = topic_of(name) {
            self.all().insert(
                name.to_owned(),
                StrayLog {
                    topic_id,
                    bytes: None,
                },
            );
        }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, StrayLog>> {
        // Each change is one call of the map, so it is valid after any panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The id in `TOPIC-PARTITION.ID-stray` or `TOPIC-PARTITION.ID-2-stray`.
fn topic_of(name: &str) -> Option<TopicId> {
    let (_, tail) = name.strip_suffix("-stray")?.rsplit_once('.')?;
    let id = tail.split('-').next().filter(|id| id.len() == 32)?;
    Some(TopicId(Uuid(u128::from_str_radix(id, 16).ok()?.to_be_bytes())))
}

impl LogDir {
    /// How many stray logs the directory has. Does not touch the disk.
    pub fn stray_count(&self) -> usize {
        self.strays.all().len()
    }

    /// The size of the stray logs that [`LogDir::remove_strays`] has kept. Does not touch the disk.
    pub fn stray_bytes(&self) -> u64 {
        self.strays.all().values().filter_map(|stray| stray.bytes).sum()
    }

    /// Removes the stray logs of deleted topics, forgets those that an operator has removed, and measures the others.
    /// Returns the names of the topics whose logs it has removed.
    pub fn remove_strays(&self, is_deleted: impl Fn(TopicId) -> bool) -> io::Result<BTreeSet<String>> {
        let mut topics = BTreeSet::new();
        let strays = self.strays.all().clone();
        for (name, StrayLog { topic_id, bytes }) in strays {
            let path = self.path.join(&name);
            if !is_deleted(topic_id) {
                if !self.fs.exists(&path)? {
                    self.strays.all().remove(&name);
                } else if bytes.is_none()
                    && let Ok(files) = self.fs.list_dir(&path)
                    && let Some(stray) = self.strays.all().get_mut(&name)
                {
                    stray.bytes = Some(files.iter().map(|file| file.len).sum());
                }
                continue;
            }
            // An earlier call may still be at work on this log.
            if self.strays.all().remove(&name).is_none() {
                continue;
            }
            tracing::info!(path = %path.display(), "removing a log of a deleted topic");
            // The name has the topic's id, so the next start removes what a crash leaves.
            match ignore_not_found(remove_log_dir(&*self.fs, &path)) {
                // An operator's copy must not take the directory down at every start.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    tracing::warn!(path = %path.display(), %error, "cannot remove a log of a deleted topic");
                }
                removed => {
                    removed.inspect_err(|_| self.strays.note(&name))?;
                    let log = name.rsplit_once('.').and_then(|(log, _)| parse_name(log));
                    topics.extend(log.map(|(topic, _)| topic.to_owned()));
                }
            }
        }
        Ok(topics)
    }
}
