//! The folder `klamm-lost` of a log directory: a trace of each loss of committed records, for [`KEPT_MS`].
//!
//! ```text
//! klamm-lost/TOPIC-PARTITION.FROM.TO.MS.missing/      empty: no replica had the offsets from FROM up to TO
//! klamm-lost/TOPIC-PARTITION.FROM.TO.MS.truncated/    the segments that a follower has given up after an unclean election
//! klamm-lost/TOPIC-PARTITION.FROM.TO.MS.spare/        no loss: the segments that a standby has given up for a drill
//! ```
//!
//! `MS` is the time of the loss. Health reports a loss for as long as its folder is there, so an operator acknowledges it by
//! removing the folder. A spare folder becomes a loss if the standby fails over before it has copied those records again.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::{LogDir, parse_name};
use crate::segment::ignore_not_found;
use crate::sys::Fs;

/// The folder's name.
pub const LOSSES_DIR: &str = "klamm-lost";
/// How long a loss is kept: a week.
pub(crate) const KEPT_MS: i64 = 7 * 24 * 3_600_000;
/// A log's name is cut to this many bytes, so that the rest fits into a file's name.
const LOG_NAME_BYTES_MAX: usize = 180;
/// The last part of a spare folder's name.
const SPARE: &str = "spare";

/// Why a truncation keeps the batches that it removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AsideReason {
    /// The leader lacks them.
    Divergence,
    /// The other cluster of a link lacks them. Markers alone are no loss, as each cluster ends transactions itself.
    Takeover,
    /// A drill needs their offsets.
    Drill,
}

/// The folder into which a truncation moves batches.
pub(crate) struct AsideFolder {
    pub note: LossNote,
    pub reason: AsideReason,
}

impl AsideFolder {
    /// As [`LossNote::create`].
    pub(crate) fn create(&self, fs: &dyn Fs, log: &Path) -> io::Result<PathBuf> {
        match self.reason {
            AsideReason::Drill => self.note.create_as(fs, log, SPARE),
            AsideReason::Divergence | AsideReason::Takeover => self.note.create(fs, log),
        }
    }
}

/// How records were lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossKind {
    /// Their files were gone.
    Missing,
    /// The leader lacks them. The folder has them.
    Truncated,
}

impl LossKind {
    /// Its name in folders and metrics.
    pub fn name(self) -> &'static str {
        match self {
            LossKind::Missing => "missing",
            LossKind::Truncated => "truncated",
        }
    }
}

/// One loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LossNote {
    /// The name of the log's directory: `TOPIC-PARTITION`.
    pub log: String,
    /// How the records were lost.
    pub kind: LossKind,
    /// Their offsets.
    pub offsets: Range<i64>,
    /// When, in milliseconds since 1970.
    pub at_ms: i64,
}

impl LossNote {
    /// A loss of the log in the directory `log`.
    pub fn new(log: &Path, kind: LossKind, offsets: Range<i64>, at_ms: i64) -> LossNote {
        let name = log.file_name().unwrap_or_default().to_string_lossy();
        // The end of the name has the partition.
        let cut = name.ceil_char_boundary(name.len().saturating_sub(LOG_NAME_BYTES_MAX));
        LossNote {
            log: name[cut..].to_owned(),
            kind,
            offsets,
            at_ms,
        }
    }

    /// Creates its folder durably, in the log directory of the log in `log`. Returns the folder.
    pub fn create(&self, fs: &dyn Fs, log: &Path) -> io::Result<PathBuf> {
        self.create_as(fs, log, self.kind.name())
    }

    fn create_as(&self, fs: &dyn Fs, log: &Path, kind: &str) -> io::Result<PathBuf> {
        let log_dir = log.parent().ok_or(io::ErrorKind::InvalidInput)?;
        let all = log_dir.join(LOSSES_DIR);
        let folder = all.join(self.folder_name(kind));
        fs.create_dir(&folder)?;
        fs.sync_dir(&all)?;
        fs.sync_dir(log_dir)?;
        Ok(folder)
    }

    fn folder_name(&self, kind: &str) -> String {
        let Range { start, end } = &self.offsets;
        format!("{}.{start}.{end}.{}.{kind}", self.log, self.at_ms)
    }

    /// The loss that a spare folder would be.
    fn parse_spare(name: &str) -> Option<LossNote> {
        let before_kind = name.strip_suffix(SPARE)?;
        LossNote::parse(&format!("{before_kind}{}", LossKind::Truncated.name()))
    }

    fn parse(name: &str) -> Option<LossNote> {
        let mut parts = name.rsplitn(5, '.');
        let kind = parts.next()?;
        let mut kinds = [LossKind::Missing, LossKind::Truncated].into_iter();
        let kind = kinds.find(|known| known.name() == kind)?;
        let mut number = || parts.next()?.parse::<i64>().ok();
        let (at_ms, end, start) = (number()?, number()?, number()?);
        Some(LossNote {
            log: parts.next()?.to_owned(),
            kind,
            offsets: start..end,
            at_ms,
        })
    }
}

impl LogDir {
    #[cfg(test)]
    pub(crate) fn losses(&self, now_ms: i64) -> io::Result<Vec<LossNote>> {
        self.losses_after_takeover(now_ms, &|_| None)
    }

    /// The losses of the last [`KEPT_MS`]. Removes older ones, and nothing that has another name.
    ///
    /// It also settles the spare folders. `takeover_end` gives the end of a log, by its name, at the
    /// time when its standby became the primary. The spare records from there on are lost, and the log has the others.
    pub fn losses_after_takeover(
        &self,
        now_ms: i64,
        takeover_end: &dyn Fn(&str) -> Option<i64>,
    ) -> io::Result<Vec<LossNote>> {
        let all = self.path.join(LOSSES_DIR);
        let mut notes = Vec::new();
        for name in self.loss_folders()? {
            let spare = LossNote::parse_spare(&name);
            let is_spare = spare.is_some();
            let Some(mut note) = spare.or_else(|| LossNote::parse(&name)) else {
                continue;
            };
            let folder = all.join(name);
            let end = if is_spare { takeover_end(&note.log) } else { None };
            if now_ms.saturating_sub(note.at_ms) > KEPT_MS || end >= Some(note.offsets.end) {
                ignore_not_found(self.fs.remove_dir_all(&folder))?;
            } else if let Some(end) = end {
                note.offsets.start = note.offsets.start.max(end);
                // The failover may have set some of them aside too, and a command takes them as one accident.
                note.at_ms = now_ms;
                let loss = all.join(note.folder_name(note.kind.name()));
                // After a crash, the folder has either name, and a spare one is settled again.
                if !self.fs.exists(&loss)? {
                    ignore_not_found(self.fs.rename(&folder, &loss))?;
                    notes.push(note);
                }
            } else if !is_spare {
                notes.push(note);
            }
        }
        Ok(notes)
    }

    /// Removes the records that were set aside up to `deleted_ms` from a topic that was deleted then. A folder whose name
    /// is cut may belong to another topic, and stays until it expires.
    pub fn remove_set_aside(&self, topic: &str, deleted_ms: i64) -> io::Result<()> {
        let all = self.path.join(LOSSES_DIR);
        let is_doomed = |note: LossNote| {
            note.kind == LossKind::Truncated
                && note.at_ms <= deleted_ms
                && note.log.len() < LOG_NAME_BYTES_MAX
                && parse_name(&note.log).is_some_and(|(name, _)| name == topic)
        };
        for name in self.loss_folders()? {
            if LossNote::parse(&name).is_some_and(is_doomed) {
                tracing::info!(
                    folder = name.as_str(),
                    "removing the set-aside records of a deleted topic"
                );
                ignore_not_found(self.fs.remove_dir_all(&all.join(name)))?;
                ignore_not_found(self.fs.sync_dir(&all))?;
            }
        }
        Ok(())
    }

    /// The names of the folders in [`LOSSES_DIR`].
    fn loss_folders(&self) -> io::Result<Vec<String>> {
        let all = self.path.join(LOSSES_DIR);
        if !self.fs.exists(&all)? {
            return Ok(Vec::new());
        }
        // An operator may be removing the folder, or have put a file of that name there.
        let names = match self.fs.list_names(&all) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                Vec::new()
            }
            names => names?,
        };
        let folders = names.into_iter().filter(|(_, is_dir)| *is_dir);
        Ok(folders.map(|(name, _)| name).collect())
    }
}
