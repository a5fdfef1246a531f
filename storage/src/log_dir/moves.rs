//! The names of a log that moves to another log directory, and how a start finishes the move after a crash.
//!
//! No rename reaches across two disks, so a move takes three. Each is durable before the next:
//!
//! ```text
//!    source                target
//!    t-0                   t-0.ID-future    the copy grows; it may be incomplete
//! 1. t-0.ID-moved          t-0.ID-future    the copy is complete: from here on, a start finishes the move
//! 2. t-0.ID-moved          t-0
//! 3. t-0.ID-delete         t-0              the log is written again
//! ```
//!
//! So there are never two logs of the name, and an outdated one is never served while the other disk is missing. `ID`
//! is drawn for each move: no copy of an earlier move is mistaken for the complete one. A complete copy has an empty
//! file with the `ID` in its name until step 3, so no other `t-0` is mistaken for the moved one.

use std::io;
use std::path::{Path, PathBuf};

use klamm_protocol::Uuid;
use klamm_protocol::ids::TopicId;
use tracing::{error, info};

use super::{FoundLog, LogDir, marked_name, parse_marked};
use crate::LogKey;
use crate::files::DISK_FAILED_FILE;
use crate::names::remove_log_dir;
use crate::segment::ignore_not_found;
use crate::sys::Mode;

const COPY: &str = "-future";
const MOVED: &str = "-moved";

const OTHER_LOG: &str = "this log was being moved, and is kept: the log of its name that was found is not its copy, and \
                         may be older. Mount all log directories; remove this one if its records are not needed";

/// The name of the file that marks the complete copy of the move `id`.
fn mark_name(id: &str) -> String {
    format!("move-{id}")
}

/// The `ID` in `TOPIC-PARTITION.ID`.
fn id_in(stem: &str) -> &str {
    stem.rsplit_once('.').map_or(stem, |(_, id)| id)
}

/// The directories that a log has during one move.
#[derive(Clone, Debug)]
pub struct MovePaths {
    /// The log before the move.
    pub source: PathBuf,
    /// Its copy.
    pub copy: PathBuf,
    /// The source, once the copy is complete.
    pub moved: PathBuf,
    /// The log after the move.
    pub target: PathBuf,
    /// The source, once it may be removed.
    pub doomed: PathBuf,
    /// The name of the file that marks the complete copy.
    pub mark: String,
}

impl MovePaths {
    /// The paths for the move `id` of a partition between two log directories.
    pub fn new(from: &LogDir, to: &LogDir, (topic, partition): (&str, i32), id: Uuid) -> MovePaths {
        let key = LogKey {
            topic_id: TopicId(id),
            partition,
        };
        MovePaths {
            source: from.log_path(topic, partition),
            copy: to.path.join(marked_name(topic, key, COPY)),
            moved: from.path.join(marked_name(topic, key, MOVED)),
            target: to.log_path(topic, partition),
            doomed: from.delete_path(topic, key),
            mark: mark_name(id_in(&marked_name(topic, key, ""))),
        }
    }

    /// Whether the name of a copy can hold the whole name of its topic, which a start needs.
    pub fn fit(topic: &str, partition: i32) -> bool {
        format!("{topic}-{partition}.").len() + 32 + COPY.len() <= 255
    }
}

/// The interrupted moves that a start has found.
#[derive(Debug, Default)]
pub struct InterruptedMoves {
    /// Copies that may be incomplete.
    pub copies: Vec<FoundLog>,
    /// Copies and sources that a later start may still make the log. Their entries in the checkpoints have to stay.
    pub unfinished: Vec<FoundLog>,
    /// Whether a log has left its directory, and is in no other one: it must not be created again, empty.
    pub is_any_missing: bool,
}

/// Finishes the moves between these directories whose copies were complete. Call it before their logs are listed.
pub fn finish_moves(dirs: &[&LogDir]) -> InterruptedMoves {
    let (mut found, mut moved) = (InterruptedMoves::default(), Vec::new());
    for dir in dirs {
        let Ok(names) = dir.fs.list_names(&dir.path) else {
            found.is_any_missing = true;
            continue;
        };
        for (name, _) in names.iter().filter(|(_, is_dir)| *is_dir) {
            let log = |suffix| {
                parse_marked(name, suffix).map(|(topic, partition)| FoundLog {
                    path: dir.path.join(name),
                    topic: topic.to_owned(),
                    partition,
                })
            };
            found.copies.extend(log(COPY));
            moved.extend(log(MOVED).map(|log| (*dir, log, name.clone())));
        }
    }
    for (source, log, name) in moved {
        let stem = name.strip_suffix(MOVED).unwrap_or(&name);
        match finish(dirs, source, &log, stem) {
            Ok(true) => {
                info!(path = %log.path.display(), "finished the move to another log directory");
                continue;
            }
            Ok(false) => error!(path = %log.path.display(), "{OTHER_LOG}"),
            Err(error) => {
                found.is_any_missing = true;
                error!(path = %log.path.display(), %error, "cannot finish the move to another log directory");
            }
        }
        found.unfinished.push(log);
    }
    // A copy that still exists at this point is either not a log, or belongs to a partition that stays offline.
    found.copies.retain(|copy| {
        let dir = dirs.iter().find(|dir| copy.path.parent() == Some(dir.path()));
        dir.is_some_and(|dir| dir.fs.exists(&copy.path).unwrap_or(false))
    });
    found.unfinished.extend(found.copies.iter().cloned());
    found
}

/// Does the renames that are left for the log `moved`, whose name without its suffix is `stem`. Returns `false`,
/// and keeps it, if another log has its name.
fn finish(dirs: &[&LogDir], source: &LogDir, moved: &FoundLog, stem: &str) -> io::Result<bool> {
    let mark = mark_name(id_in(stem));
    let log_in = |dir: &LogDir| dir.log_path(&moved.topic, moved.partition);
    let copy_in = |dir: &LogDir| dir.path.join(format!("{stem}{COPY}"));
    let mark_in = |dir: &LogDir| log_in(dir).join(&mark);
    let holder = |path_in: &dyn Fn(&LogDir) -> PathBuf| {
        for dir in dirs {
            if dir.fs.exists(&path_in(dir))? {
                return Ok(Some(*dir));
            }
        }
        io::Result::Ok(None)
    };
    // A process that was killed may not have synced its last rename.
    source.fs.sync_dir(&source.path)?;
    // The copy comes first: a disk that was away may have brought back an older log of the name.
    let target = match (holder(&copy_in)?, holder(&mark_in)?) {
        (Some(target), _) if !target.fs.exists(&log_in(target))? => {
            // The log was not closed, even if the directory has been shut down cleanly since.
            let copy = copy_in(target);
            target.fs.open(&copy.join(DISK_FAILED_FILE), Mode::Create)?;
            target.fs.sync_dir(&copy)?;
            target.fs.rename(&copy, &log_in(target))?;
            target
        }
        (Some(_), _) => return Ok(false),
        (None, None) if holder(&log_in)?.is_some() => return Ok(false),
        (None, Some(target)) => {
            // If the sync of the rename has failed, no later one may bring it to the disk. So it is done again.
            target.fs.rename(&log_in(target), &copy_in(target))?;
            target.fs.rename(&copy_in(target), &log_in(target))?;
            target
        }
        (None, None) => {
            let (topic, partition) = (&moved.topic, moved.partition);
            return Err(io::Error::other(format!(
                "that directory is missing. Mount it; if it is lost, rename this one to {topic}-{partition}. \
                 Remove this one if the partition no longer belongs to this broker"
            )));
        }
    };
    target.fs.sync_dir(&target.path)?;
    // A log that is half removed must not have the name of a whole one.
    let doomed = source.path.join(format!("{stem}-delete"));
    source.fs.rename(&moved.path, &doomed)?;
    source.fs.sync_dir(&source.path)?;
    ignore_not_found(target.fs.remove(&mark_in(target)))?;
    remove_log_dir(&*source.fs, &doomed)?;
    Ok(true)
}

impl LogDir {
    /// Creates the directory of a copy. It is durable, so that the next start begins the move again.
    pub fn create_copy(&self, path: &Path) -> io::Result<()> {
        self.mark_in_use()?;
        self.fs.create_dir(path)?;
        self.fs.sync_dir(&self.path)
    }

    /// Removes a copy that is not needed, or the source of a move that is done.
    pub fn remove_copy(&self, path: &Path) -> io::Result<()> {
        ignore_not_found(remove_log_dir(&*self.fs, path))?;
        self.fs.sync_dir(&self.path)
    }
}
