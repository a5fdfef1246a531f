//! Opening a log: checks the files in its directory, truncates a damaged end, and rebuilds the sidecars.
//!
//! Below the recovery point everything was synced: a damaged batch there cannot be a torn write, so recovery
//! refuses the log ([`OpenError::Corrupt`]) so that an operator can decide. At and beyond it every batch is
//! checked (CRC, offsets without a gap, leader epochs that never decrease), and the log ends before the first
//! bad one. Sidecars (indexes, leader epochs, producer snapshots) can all be rebuilt from the batches.

mod epochs;
mod leftovers;
mod loss;
mod producers;
mod segments;
mod start;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thiserror::Error;
use tracing::warn;

use crate::bug::PlantedBug;
use crate::checkpoint;
use crate::compaction::COMPACTED_FILE;
use crate::epochs::LeaderEpochs;
use crate::files::{DISK_FAILED_FILE, EPOCHS_FILE, PARTITION_FILE, PartitionDir, RECOVERY_BOUND_FILE};
use crate::io_queue::remove_bound;
use crate::log::OpenOptions;
use crate::log_dir::PartitionMetadata;
use crate::loss::{ExpectedLog, INCOMPLETE_FILE, RecordLoss};
use crate::missing_start::{MISSING_START_FILE, MissingStart};
use crate::names::{is_linked_segment, is_of_log};
use crate::producers::ProducerStateManager;
use crate::repair::{REPAIR_END, is_of_copy, settle_copy};
use crate::replay::DamagedSegment;
use crate::segment::{self, LOG, Segment, ignore_not_found};
use crate::sidecars::{SegmentExtent, SegmentInfo, segment_info};
use crate::sys::{self, DirEntry, Fs, Mode, Shortage};

/// Why a log cannot be opened. Concerns one partition, never the whole process.
#[derive(Debug, Error)]
pub enum OpenError {
    /// The disk failed to read or write.
    #[error("{path}: {error}")]
    Io {
        /// The log's directory.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The directory belongs to another topic id.
    #[error("{path} belongs to topic id {found}")]
    OtherTopic {
        /// The log's directory.
        path: PathBuf,
        /// The id in its `partition.metadata`.
        found: klamm_protocol::ids::TopicId,
    },
    /// A directory or the like has the name of one of the log's files, or a link leads nowhere. Nothing was changed.
    #[error("{path} is not a regular file, or is a link whose target is missing or empty")]
    NotAFile {
        /// What has that name.
        path: PathBuf,
    },
    /// A batch that was durable is damaged. Nothing was changed.
    #[error("{file}: offset {offset}, which was durable, is damaged: {reason}")]
    Corrupt {
        /// The file.
        file: PathBuf,
        /// The offset of the damage.
        offset: i64,
        /// The kind of damage, and its position in the file.
        reason: String,
    },
}

impl OpenError {
    /// The shortage, if that is the only error. The log can be opened once the shortage has ended.
    pub fn shortage(&self) -> Option<Shortage> {
        match self {
            OpenError::Io { error, .. } => sys::shortage(error),
            _ => None,
        }
    }
}

/// The result of recovery.
pub(crate) struct RecoveredLog {
    /// Oldest first, never empty.
    pub(crate) segments: Vec<SegmentInfo>,
    pub(crate) log_start_offset: i64,
    pub(crate) log_end_offset: i64,
    /// Everything is durable up to here: the end of the log, as recovery syncs what it checked.
    pub(crate) recovery_point: i64,
    pub(crate) epochs: LeaderEpochs,
    pub(crate) producers: ProducerStateManager,
    /// The log has producers, or a snapshot of earlier ones.
    pub(crate) had_producers: bool,
    /// The log is compacted up to here.
    pub(crate) compacted_to: i64,
    /// The bound on the checkpoints' offsets, if it is still needed.
    pub(crate) bound: Option<i64>,
    /// Nothing had to be created or repaired: the log is as the last shutdown left it.
    pub(crate) is_settled: bool,
    /// What the log lacks of the records that it had.
    pub(crate) loss: Option<RecordLoss>,
    pub(crate) missing_start: Option<MissingStart>,
}

/// Opens a log like [`open`]. One with other replicas keeps its loss until they have made up for it. Any other one notes the
/// loss in its log directory, and continues after the missing offsets: consumers have committed them.
pub(crate) fn open_expecting(
    fs: &dyn Fs,
    directory: &Arc<PartitionDir>,
    options: &OpenOptions,
    repaired_end: Option<i64>,
    expected: Option<ExpectedLog>,
) -> Result<RecoveredLog, OpenError> {
    let expected = expected.filter(|_| !PlantedBug::IgnoredLoss.is_on());
    let recovered = open(fs, directory, options, repaired_end, expected)?;
    let Some(loss) = &recovered.loss else {
        return Ok(recovered);
    };
    let in_path = |error| OpenError::Io {
        path: directory.path(),
        error,
    };
    let is_tiered = expected.is_some_and(|expected| loss.holes.end <= expected.tiered_end);
    if is_tiered && !loss.holes.is_empty() && loss.tail.is_empty() {
        // From the recovery point on, the next pass would take the gap for the end of the log.
        if recovered.log_start_offset < loss.holes.end && loss.holes.end >= options.recovery_point {
            loss::allow_gaps(fs, &directory.path()).map_err(in_path)?;
        }
        // Readers get from the tier what is below the log's start.
        RecordLoss::remove(fs, &directory.path()).map_err(in_path)?;
        let options = OpenOptions {
            log_start_offset: loss.holes.end,
            clean: false,
            ..options.clone()
        };
        return open(fs, directory, &options, None, None);
    }
    if directory.is_replicated() && loss::remove_emptied_start(fs, &recovered, loss).map_err(in_path)? {
        let options = OpenOptions {
            clean: false,
            ..options.clone()
        };
        return open_expecting(fs, directory, &options, repaired_end, expected);
    }
    // Also with other replicas: they may have lost the same, and then this log is read as it is.
    if !loss.holes.is_empty() && recovered.log_start_offset < loss.holes.end {
        loss::allow_gaps(fs, &directory.path()).map_err(in_path)?;
    }
    if directory.is_replicated() {
        return Ok(recovered);
    }
    loss::skip(fs, directory, loss, &recovered, options.now_ms).map_err(in_path)?;
    let options = OpenOptions {
        clean: false,
        ..options.clone()
    };
    open(fs, directory, &options, None, None)
}

/// Opens or creates a log. For `repaired_end`, see [`Log::open_replica`](crate::Log::open_replica).
fn open(
    fs: &dyn Fs,
    directory: &Arc<PartitionDir>,
    options: &OpenOptions,
    repaired_end: Option<i64>,
    expected: Option<ExpectedLog>,
) -> Result<RecoveredLog, OpenError> {
    let path = directory.path();
    let in_path = |error| OpenError::Io {
        path: path.clone(),
        error,
    };
    // Before any file is opened: the errors would count as those of the disk, and a pipe would block the I/O queue.
    let (is_missing, mut entries) = match fs.list_dir(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => (true, Vec::new()),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory && fs.is_link(&path) => {
            return Err(OpenError::NotAFile { path });
        }
        entries => (false, entries.map_err(in_path)?),
    };
    if let Some(entry) = entries
        .iter()
        .find(|entry| !entry.is_file && is_of_log(&entry.name))
    {
        let path = path.join(&entry.name);
        return Err(OpenError::NotAFile { path });
    }
    let has_linked_segment = entries
        .iter()
        .any(|entry| is_linked_segment(fs, &path, &entry.name));
    directory.set_linked(has_linked_segment || fs.is_link(&path));
    // The link may lead to a mount point without its disk. New records there would be hidden when the disk returns.
    let is_empty = (entries.iter()).all(|entry| entry.name == INCOMPLETE_FILE || !is_of_log(&entry.name));
    if is_empty && expected.is_some_and(|expected| expected.exists) && fs.is_link(&path) {
        return Err(OpenError::NotAFile { path });
    }
    if entries.iter().any(|entry| is_of_copy(&entry.name)) {
        settle_copy(fs, &path).map_err(in_path)?;
        entries = fs.list_dir(&path).map_err(in_path)?;
    }
    let has_missing_start = entries.iter().any(|entry| entry.name == MISSING_START_FILE);
    if has_missing_start && MissingStart::has_guard(fs, &path).map_err(in_path)? {
        RecordLoss::remove(fs, &path).map_err(in_path)?;
        entries.retain(|entry| entry.name != INCOMPLETE_FILE);
    }
    let marks = entries
        .iter()
        .filter_map(|entry| segment::offset_of(&entry.name, REPAIR_END));
    let exists = |name: &str| entries.iter().any(|entry| entry.name == name);
    // After a crash during a truncation, as after a failed sync, the disk may differ from the page cache.
    let bound = recovery_bound(fs, &path).map_err(in_path)?;
    let amid_cut = !options.clean && bound.is_some_and(|bound| bound > 0);
    let in_doubt = exists(DISK_FAILED_FILE) || amid_cut;
    let gaps = options.config.compact || exists(COMPACTED_FILE);
    let recovery = LogRecovery {
        fs,
        directory,
        path: &path,
        options,
        interval: options.config.index_interval_bytes,
        gaps,
        clean: options.clean && !in_doubt,
        in_doubt,
        repaired_end,
        repair_marks: marks.collect(),
        expected,
    };
    recovery
        .run(is_missing, &entries)
        .map_err(|failure| match failure {
            RecoveryFailure::Io(error) => {
                if sys::shortage(&error).is_none() {
                    directory.mark_disk_failed(fs);
                }
                OpenError::Io { path, error }
            }
            RecoveryFailure::OtherTopic(found) => OpenError::OtherTopic { path, found },
            RecoveryFailure::Corrupt { file, offset, reason } => OpenError::Corrupt { file, offset, reason },
        })
}

enum RecoveryFailure {
    Io(io::Error),
    OtherTopic(klamm_protocol::ids::TopicId),
    Corrupt {
        file: PathBuf,
        offset: i64,
        reason: String,
    },
}

impl From<io::Error> for RecoveryFailure {
    fn from(error: io::Error) -> RecoveryFailure {
        match error.downcast::<DamagedSegment>() {
            Ok(DamagedSegment {
                file,
                base_offset,
                reason,
            }) => RecoveryFailure::Corrupt {
                file,
                offset: base_offset,
                reason,
            },
            Err(error) => RecoveryFailure::Io(error),
        }
    }
}

struct LogRecovery<'a> {
    fs: &'a dyn Fs,
    directory: &'a Arc<PartitionDir>,
    path: &'a Path,
    options: &'a OpenOptions,
    interval: u64,
    /// Offsets may be missing between batches; that does not count as damage.
    gaps: bool,
    /// The log was closed cleanly: skip the checks.
    clean: bool,
    /// Recovery rewrites everything from the recovery point on, because the disk failed (see [`DISK_FAILED_FILE`])
    /// or a truncation was in progress.
    in_doubt: bool,
    /// The log is opened again after a repair, and had all records below this offset.
    repaired_end: Option<i64>,
    /// Such offsets from the files with the suffix [`REPAIR_END`], which outlast a restart.
    repair_marks: Vec<i64>,
    /// `None` if no loss is looked for.
    expected: Option<ExpectedLog>,
}

/// The result of checking the segments.
struct CheckedSegments {
    /// The segments that remain.
    kept: Vec<SegmentExtent>,
    /// The log end offset.
    end: i64,
    /// Batches were checked from this offset on.
    from: i64,
    /// The base offset of the first segment with a missing or wrong index.
    rebuilt_from: i64,
    /// From the first to the last offset that is missing between trusted segments.
    missing: std::ops::Range<i64>,
}

impl LogRecovery<'_> {
    fn run(mut self, created: bool, entries: &[DirEntry]) -> Result<RecoveredLog, RecoveryFailure> {
        // The checkpoints may describe the log of another topic of this name.
        let has_topic = entries.iter().any(|entry| entry.name == PARTITION_FILE);
        if has_topic {
            self.check_topic()?;
        }
        let mut loss = self.find_missing_files(entries)?;
        if created {
            self.create()?;
        } else if !has_topic {
            self.check_topic()?;
        }
        let mut segments = self.sweep((has_topic && loss.is_none()).then_some(entries))?;
        let listed = self.listed(entries)?;
        self.note_gaps(
            &mut loss,
            self.missing_of(listed.as_deref().unwrap_or_default(), &segments)?,
        )?;
        let bound = recovery_bound(self.fs, self.path)?;
        // The checkpoints may predate a truncation, or belong to a deleted log of this name, so they are
        // valid only up to the bound. Those of a clean shutdown are up to date and fully valid.
        let limit = bound.filter(|_| !self.options.clean).unwrap_or(i64::MAX);
        let trusted_offset = |offset: i64| offset.min(limit).max(0);
        if segments.is_empty() {
            segments.push(self.fresh(trusted_offset(self.options.log_start_offset))?);
        }
        let trusted = if self.clean {
            i64::MAX
        } else {
            trusted_offset(self.options.recovery_point)
        };
        let mut checked = self.check_segments(segments.clone(), trusted, &mut loss)?;
        let recovery_point = self.options.recovery_point;
        if self.clean && !created && checked.end != recovery_point {
            // The end comes from the last batch's header alone, whose offset is outside the CRC: check the batches.
            warn!(path = %self.path.display(), end = checked.end, recovery_point, "the log ends somewhere else");
            self.clean = false;
            // Without a checkpoint, the clean shutdown still shows that no crash has torn the sealed segments. A gap or damage
            // there must not cost the segments after it.
            let trusted = match segments.last() {
                Some(last) if recovery_point == 0 => last.segment.base_offset,
                _ => trusted_offset(recovery_point),
            };
            // The second pass finds the indexes that the first one has rebuilt in order.
            let rebuilt_from = checked.rebuilt_from;
            checked = self.check_segments(segments, trusted, &mut loss)?;
            checked.rebuilt_from = checked.rebuilt_from.min(rebuilt_from);
        }
        let end = checked.end;
        self.note_gaps(&mut loss, checked.missing.clone())?;
        let is_short = !created && self.find_missing_end(&mut loss, bound, end)?;
        let bound = if is_short {
            self.bound_checkpoints(end)?
        } else {
            bound
        };
        let first_base = checked.kept[0].segment.base_offset;
        if checked.missing.is_empty() {
            self.note_returned(&mut loss, entries, first_base)?;
        }
        let mut log_start_offset = trusted_offset(self.options.log_start_offset).max(first_base);
        if self.repaired_end.is_some() {
            // The offset comes from the log itself, and not from a checkpoint.
            log_start_offset = self
                .options
                .log_start_offset
                .clamp(first_base, end.max(first_base));
        }
        if log_start_offset > end {
            // A crash during a truncation can leave checkpoints from before it.
            if bound.is_none() {
                return Err(RecoveryFailure::Corrupt {
                    file: self.path.to_owned(),
                    offset: end,
                    reason: format!("the checkpoint says that the log starts at {log_start_offset}"),
                });
            }
            log_start_offset = end;
        }
        let log_start_offset = self.start(log_start_offset, first_base, end)?;
        let (log_start_offset, missing_start, has_returned) =
            self.missing_start(entries, (first_base, log_start_offset, end), &mut loss)?;
        let (epochs, changed) = self.epochs(&checked, log_start_offset)?;
        if changed {
            // The recovery point moves to the end, so later starts will trust the epochs below it: write them now.
            let text = checkpoint::epochs_text(epochs.entries());
            sys::put(self.fs, &self.path.join(EPOCHS_FILE), text, true)?;
        }
        let (producers, has_snapshot) = self.producers(&checked, has_returned)?;
        let is_unbound = !created && self.remove_idle_bound(bound)?;
        let bound = bound.filter(|_| !is_unbound);
        if !self.clean || changed {
            self.fs.sync_dir(self.path)?;
        }
        let has_rebuilt = checked.rebuilt_from < i64::MAX;
        let CheckedSegments { kept, from, .. } = checked;
        self.relist(listed.as_deref(), &kept)?;
        let had_producers = has_snapshot || producers.len() > 0;
        // Before the crash, the log may have been compacted beyond its present end.
        let compacted_to = trusted_offset(self.options.compacted_to).min(end);
        // Segments that are back have values which later records replace or delete.
        let compacted_to = if has_returned { 0 } else { compacted_to };
        // After a repair, the checkpoints on the disk may be older than the options.
        let bound = if created || is_short || self.repaired_end.is_some() {
            bound
        } else {
            self.settle_bound(bound, end)?
        };
        let segment_info = kept.iter().map(|extent| segment_info(self.fs, extent));
        let segments = segment_info.collect::<io::Result<Vec<_>>>()?;
        match has_rebuilt {
            true => self.mark_aborted(&segments, &self.fs.list_dir(self.path)?)?,
            false => self.mark_aborted(&segments, entries)?,
        }
        if self.in_doubt {
            ignore_not_found(self.fs.remove(&self.path.join(DISK_FAILED_FILE)))?;
        }
        // A truncation may follow, so a mark must not come back.
        for end in &self.repair_marks {
            self.fs
                .remove(&self.path.join(segment::file_name(*end, REPAIR_END)))?;
            self.fs.sync_dir(self.path)?;
        }
        Ok(RecoveredLog {
            segments,
            log_start_offset,
            log_end_offset: end,
            recovery_point: end,
            epochs,
            producers,
            had_producers,
            compacted_to,
            bound,
            is_settled: !created && !changed && from == i64::MAX,
            loss,
            missing_start,
        })
    }

    /// Whether the log had this offset when a repair began. Damage there is no torn write.
    fn had_before_repair(&self, offset: i64) -> bool {
        self.repair_marks
            .iter()
            .chain(&self.repaired_end)
            .any(|end| offset < *end)
    }

    fn create(&self) -> io::Result<()> {
        self.fs.create_dir(self.path)?;
        // Empty means 0. The checkpoints may still describe a deleted log of this name.
        self.fs.open(&self.path.join(RECOVERY_BOUND_FILE), Mode::Create)?;
        self.fresh(self.options.log_start_offset.max(0))?;
        self.write_topic()
    }

    /// Written last, after the directory's own name is durable: a log with this file was created completely.
    fn write_topic(&self) -> io::Result<()> {
        if let Some(parent) = self.path.parent() {
            self.fs.sync_dir(parent)?;
        }
        let topic_id = self.options.key.topic_id;
        PartitionMetadata { topic_id }.write(self.fs, self.path)
    }

    /// An empty segment, with durable file names.
    fn fresh(&self, base_offset: i64) -> io::Result<SegmentExtent> {
        let segment = Segment::new(self.directory, base_offset, true);
        segment.create(self.fs)?;
        self.fs.sync_dir(self.path)?;
        Ok(SegmentExtent {
            segment,
            size: 0,
            modified_ms: self.options.now_ms,
            version: 0,
        })
    }

    fn check_topic(&self) -> Result<(), RecoveryFailure> {
        let wanted = self.options.key.topic_id;
        let damaged = |reason| RecoveryFailure::Corrupt {
            file: self.path.join(PARTITION_FILE),
            offset: 0,
            reason,
        };
        match PartitionMetadata::read(self.fs, self.path)? {
            Some(Ok(metadata)) if metadata.topic_id == wanted => Ok(()),
            Some(Ok(metadata)) if metadata.is_damaged(wanted) => {
                let found = metadata.topic_id;
                Err(damaged(format!(
                    "topic id {found} is {wanted} with one character changed"
                )))
            }
            Some(Ok(metadata)) => Err(RecoveryFailure::OtherTopic(metadata.topic_id)),
            Some(Err(reason)) => Err(damaged(reason)),
            // A crash interrupted the creation of the log.
            None => {
                // The bound was created before any segment. If it is missing while there are segments, the
                // log is not new.
                if !self
                    .fs
                    .list_dir(self.path)?
                    .iter()
                    .any(|entry| entry.name.ends_with(LOG))
                {
                    self.fs.open(&self.path.join(RECOVERY_BOUND_FILE), Mode::Create)?;
                }
                Ok(self.write_topic()?)
            }
        }
    }

    /// Removes the bound of a log that crashed before its first checkpoint. No checkpoint claims anything, so the removal
    /// need not wait until the rest is durable, and shares the caller's sync of the directory.
    fn remove_idle_bound(&self, bound: Option<i64>) -> io::Result<bool> {
        let options = self.options;
        let claimed = [
            options.recovery_point,
            options.log_start_offset,
            options.compacted_to,
        ];
        let is_idle = bound == Some(0) && claimed == [0; 3] && !self.clean && self.repaired_end.is_none();
        if is_idle {
            ignore_not_found(self.fs.remove(&self.path.join(RECOVERY_BOUND_FILE)))?;
        }
        Ok(is_idle)
    }

    /// Everything is durable up to `end`. The bound is removed once the checkpoints can no longer be stale.
    fn settle_bound(&self, bound: Option<i64>, end: i64) -> io::Result<Option<i64>> {
        let Some(bound) = bound else { return Ok(None) };
        if self.options.log_start_offset > bound && !self.options.clean {
            return Ok(Some(bound));
        }
        if self.options.recovery_point <= end {
            remove_bound(self.fs, self.path)?;
            return Ok(None);
        }
        let path = self.path.join(RECOVERY_BOUND_FILE);
        sys::replace(self.fs, &path, format!("0\n{end}\n").into())?;
        Ok(Some(end))
    }
}

/// The offset up to which the checkpoints are valid, if a truncation or the creation of the log has set one.
fn recovery_bound(fs: &dyn Fs, directory: &Path) -> io::Result<Option<i64>> {
    let content = match sys::read_all(fs, &directory.join(RECOVERY_BOUND_FILE), 100) {
        Ok(content) => content,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => return Ok(Some(0)),
        Err(error) => return Err(error),
    };
    // An unreadable file means 0: everything is checked.
    let text = String::from_utf8(content).unwrap_or_default();
    let offset = text
        .strip_prefix("0\n")
        .and_then(|rest| rest.trim_end().parse().ok());
    Ok(Some(offset.unwrap_or(0)))
}
