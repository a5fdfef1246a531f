//! Repairs the files of a log that is not open, with batches of another replica. It knows no replicas: the caller
//! brings their bytes.
//!
//! [`DamagedLog::inspect`] finds the next damaged range in a segment, and [`DamagedLog::patch`] overwrites it with the
//! same batches from elsewhere. Nothing else is changed, so a crash at any point loses nothing. If no replica has these
//! batches any more, [`LogCopy`] replaces the whole log. A [`PrefixCopy`] brings back only its oldest segments.

mod copy;
mod prefix;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use klamm_protocol::record::{Batch, BatchHeader};

pub use copy::LogCopy;
pub(crate) use copy::{is_of_copy, settle_copy};
pub use prefix::PrefixCopy;
pub(crate) use prefix::REFILL;

use crate::check::{BatchOrder, BatchRules, FULL_READ_AHEAD, LogDamage, SegmentError};
use crate::checkpoint::{self, CheckpointError};
use crate::compaction::COMPACTED_FILE;
use crate::epochs::LeaderEpochs;
use crate::files::EPOCHS_FILE;
use crate::loss::{RecordLoss, spanning};
use crate::presence::{begins_with_zeros, segments_in};
use crate::scan::{ScanError, Scanner};
use crate::segment::{self, INDEX, LOG, TIME_INDEX, ignore_not_found};
use crate::sidecars::HEADER_READ_AHEAD;
use crate::sys::{File, Fs, Mode};

/// The bytes of a batch up to the end of its CRC: offset, length, leader epoch, format and CRC.
const HEAD_BYTES: usize = 21;

/// The suffix of an empty file that is named after the offset at which a log ended when its repair began. Recovery truncates
/// nothing below that offset, and removes the file once the log is open.
pub(crate) const REPAIR_END: &str = ".repair-end";

/// A log that is not open, and how far its repair has got.
#[derive(Clone, Debug)]
pub struct DamagedLog {
    directory: PathBuf,
    /// The base offset of the damaged segment; `None` if another file is damaged.
    segment: Option<i64>,
    rules: BatchRules,
    /// The log had all records below this offset.
    end: i64,
    /// Recovery has refused the log, so its leader epochs are known only from their file.
    is_unopened: bool,
    /// The segment was deleted or replaced after the damage was found.
    is_gone: bool,
    hole: Option<DamagedRange>,
    /// The position of the damage that was patched last.
    patched: Option<u64>,
    /// If segments were removed under the open log: the base offset of each that it had, and the offsets that it served.
    had: Option<Vec<(i64, Range<i64>)>>,
}

/// A damaged range of a segment.
#[derive(Clone, Copy, Debug)]
struct DamagedRange {
    /// The position of the first batch that may be damaged, and the walk up to it.
    position: u64,
    order: BatchOrder,
    /// The position at which the check failed: the same, or that of the next batch.
    failed_at: u64,
    /// The segment has no batch from this offset on.
    limit: i64,
}

/// What a damaged log needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairAction {
    /// The batches of another replica from this offset on.
    Batches(i64),
    /// A whole copy: the damage is not in a segment, or the segment is missing.
    Copy,
    /// The log can be opened again.
    Nothing,
}

impl DamagedLog {
    /// A log that recovery has refused. It had all records below `end`.
    pub fn unopened(directory: &Path, damage: &LogDamage, is_compacted: bool, end: i64) -> DamagedLog {
        let index = damage.index_to_remove();
        let (file, suffix) = index.as_ref().map_or((&damage.file, LOG), |index| (index, INDEX));
        let name = file.file_name().and_then(|name| name.to_str());
        DamagedLog {
            directory: directory.to_owned(),
            segment: name.and_then(|name| segment::offset_of(name, suffix)),
            rules: BatchRules::new(directory, is_compacted),
            end,
            is_unopened: true,
            is_gone: false,
            hole: None,
            patched: None,
            had: None,
        }
    }

    /// A log that was open. `has_segment` tells which base offsets it had in the end.
    pub(crate) fn closed(self, rules: BatchRules, has_segment: impl Fn(i64) -> bool) -> DamagedLog {
        DamagedLog {
            rules,
            is_unopened: false,
            is_gone: self.segment.is_some_and(|base_offset| !has_segment(base_offset)),
            ..self
        }
    }

    pub(crate) fn lacking_some_of(self, had: Vec<(i64, Range<i64>)>) -> DamagedLog {
        let had = Some(had);
        DamagedLog { had, ..self }
    }

    /// Whether segments were removed under the open log. It is opened again as after a crash, and then has a [`RecordLoss`].
    pub fn lacks_files(&self) -> bool {
        self.had.is_some()
    }

    /// Writes down which of these segments are missing or emptied.
    fn note_loss(&self, fs: &dyn Fs, had: &[(i64, Range<i64>)]) -> io::Result<()> {
        // A link that leads nowhere is no loss. The log stays closed until its disk is back.
        if fs.is_link(&self.directory) && !matches!(fs.exists(&self.directory), Ok(true)) {
            return Ok(());
        }
        let (mut present, mut loss) = (segments_in(fs, &self.directory)?, RecordLoss::default());
        if let Some((newest, _)) = had.last().filter(|(newest, _)| present.contains(newest))
            && begins_with_zeros(&*fs.open(&self.path_of(*newest), Mode::Read)?)?
        {
            present.retain(|base_offset| base_offset != newest);
        }
        for (base_offset, offsets) in had {
            let lost = match present.binary_search(base_offset) {
                Ok(_) => continue,
                Err(place) if place < present.len() => &mut loss.holes,
                Err(_) => &mut loss.tail,
            };
            *lost = spanning(lost.clone(), offsets.clone());
        }
        if loss.ranges().next().is_none() {
            return Ok(());
        }
        fs.create_dir(&self.directory)?;
        loss.write(fs, &self.directory)
    }

    /// Whether anything was repaired with batches of another replica.
    pub fn is_patched(&self) -> bool {
        self.patched.is_some()
    }

    /// The log had all records below this offset.
    pub fn end(&self) -> i64 {
        self.end
    }

    /// Looks for the next damaged range in the segment. If its batches were sound from the start, the damage was in the
    /// files that are derived from them: these are removed, and recovery builds them again.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn inspect(&mut self, fs: &dyn Fs) -> io::Result<RepairAction> {
        if let Some(had) = &self.had {
            return self.note_loss(fs, had).map(|()| RepairAction::Nothing);
        }
        // Only recovery knows where an unopened log ends, and it will report further damage.
        if self.is_gone || (self.is_unopened && self.patched.is_some()) {
            return Ok(RepairAction::Nothing);
        }
        // The whole directory may have been removed.
        fs.create_dir(&self.directory)?;
        let names = names_in(fs, &self.directory)?;
        copy::remove_unfinished(fs, &self.directory, &names)?;
        let (segments, marks) = (offsets(&names, LOG), offsets(&names, REPAIR_END));
        if !self.is_unopened && !segments.is_empty() && !marks.contains(&self.end) {
            self.mark_end(fs, &segments)?;
        }
        let Some(base_offset) = self.segment.filter(|base_offset| segments.contains(base_offset)) else {
            return Ok(RepairAction::Copy);
        };
        if self.is_unopened && self.hole.is_none() {
            self.rules.epochs = match checkpoint::read_epochs(fs, &self.directory.join(EPOCHS_FILE)) {
                Err(CheckpointError::Io(error)) => return Err(error),
                found => {
                    (found.ok().flatten()).map(|entries| (LeaderEpochs::from_entries(entries), self.end))
                }
            };
        }
        self.end = marks.into_iter().fold(self.end, i64::max);
        let next = segments.into_iter().find(|next| *next > base_offset);
        if let Some(hole) = self.find_hole(fs, base_offset, next)? {
            self.hole = Some(hole);
            return Ok(RepairAction::Batches(hole.order.end.unwrap_or(base_offset)));
        }
        if self.patched.is_none() {
            let indexes = [INDEX, TIME_INDEX].map(|suffix| segment::file_name(base_offset, suffix));
            for name in indexes {
                ignore_not_found(fs.remove(&self.directory.join(name)))?;
            }
            if self.is_unopened {
                self.discard_epochs(fs)?;
            }
        }
        Ok(RepairAction::Nothing)
    }

    /// Makes recovery build the leader epochs again. The empty file stays: a missing one hints at missing segments.
    fn discard_epochs(&self, fs: &dyn Fs) -> io::Result<()> {
        let file = fs.open(&self.directory.join(EPOCHS_FILE), Mode::Write);
        ignore_not_found(file.and_then(|file| file.set_len(0)))
    }

    /// Makes the log durable up to its end, and says so to a recovery after a restart.
    fn mark_end(&self, fs: &dyn Fs, segments: &[i64]) -> io::Result<()> {
        for base_offset in segments {
            fs.open(&self.path_of(*base_offset), Mode::Write)?.sync_data()?;
        }
        fs.sync_dir(&self.directory)?;
        fs.open(
            &self.directory.join(segment::file_name(self.end, REPAIR_END)),
            Mode::Create,
        )?;
        fs.sync_dir(&self.directory)
    }

    /// `next` is the base offset of the next segment. Bytes beyond [`DamagedLog::end`] may be a torn write, and are left
    /// to recovery.
    fn find_hole(
        &mut self,
        fs: &dyn Fs,
        base_offset: i64,
        next: Option<i64>,
    ) -> io::Result<Option<DamagedRange>> {
        let log = fs.open_uncached(&self.path_of(base_offset))?;
        let limit = next.unwrap_or(i64::MAX).min(self.end);
        let start = (0, BatchOrder::at(base_offset, 0));
        let mut at = self.hole.map_or(start, |hole| (hole.position, hole.order));
        let mut before = at;
        let mut scanner = Scanner::new(&*log, at.0, log.len()?, FULL_READ_AHEAD);
        let (position, order) = loop {
            let mut order = at.1;
            let is_at_end = order.end == Some(limit) && limit == self.end;
            let checked = match scanner.next_checked() {
                Err(ScanError::Io(error)) => return Err(error),
                Err(ScanError::Batch { .. }) if is_at_end => return Ok(None),
                Err(ScanError::Batch { .. }) => break at,
                // Unless a lower offset follows: then the previous batch only claims to be the last.
                Ok(next) if is_at_end && next.is_none_or(|(_, next)| next.base_offset >= limit) => {
                    return Ok(None);
                }
                Ok(None) => (self.rules.finish(fs, &order, next.unwrap_or(limit))).map(|()| None),
                Ok(Some((position, header))) => (self.rules.step(fs, &mut order, (position, &header)))
                    .map(|()| Some(position + header.total_size() as u64)),
            };
            match checked {
                Ok(None) => return Ok(None),
                Ok(Some(behind)) => (before, at) = (at, (behind, order)),
                Err(SegmentError::Io(error)) => return Err(error),
                // Two batches do not fit together, and either may be the damaged one.
                Err(SegmentError::Damage(_)) => break before,
            }
        };
        Ok(Some(DamagedRange {
            position,
            order,
            failed_at: at.0,
            limit,
        }))
    }

    /// Repairs the range that [`DamagedLog::inspect`] has found, with batches of another replica. Returns whether they
    /// were of use. They are not if that replica has compacted them, or has other records at these offsets.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn patch(&mut self, fs: &dyn Fs, others: &[Batch]) -> io::Result<bool> {
        let (Some(hole), Some(base_offset)) = (self.hole, self.segment) else {
            return Ok(false);
        };
        if self.patched == Some(hole.failed_at) {
            // The disk does not keep what is written there.
            return Ok(false);
        }
        let path = self.path_of(base_offset);
        self.rules.allows_gaps(fs)?;
        let comparison = self.compare(&*fs.open_uncached(&path)?, hole, others)?;
        if !comparison.writes.is_empty() {
            let log = fs.open(&path, Mode::Write)?;
            for (position, bytes) in comparison.writes {
                log.write_at(position, &[bytes])?;
            }
            log.sync_data()?;
        } else if comparison.has_gap {
            // Kafka leaves no mark on a log that it has compacted.
            fs.open(&self.directory.join(COMPACTED_FILE), Mode::Create)?;
            fs.sync_dir(&self.directory)?;
        } else if comparison.is_confirmed && self.rules.epochs.take().is_some() {
            self.discard_epochs(fs)?;
        } else {
            return Ok(false);
        }
        self.patched = Some(hole.failed_at);
        Ok(true)
    }

    fn compare(&self, log: &dyn File, hole: DamagedRange, others: &[Batch]) -> io::Result<ReplicaComparison> {
        let (size, has_gaps) = (log.len()?, self.rules.has_gaps);
        let (mut position, mut end) = (hole.position, hole.order.end.unwrap_or(0));
        let mut found = ReplicaComparison::default();
        // Writes that count only once the next batch proves that they have the right length.
        let mut unproven = Vec::new();
        loop {
            let own = checked_at(log, position, size)?;
            if position > hole.failed_at {
                let follows = own.is_some_and(|own| own.base_offset == end);
                if follows || (end == hole.limit && position >= size) {
                    found.writes.append(&mut unproven);
                }
                if unproven.is_empty() {
                    return Ok(found);
                }
            }
            let ahead = &others[others.partition_point(|other| other.header().base_offset < end)..];
            let next = ahead.first().map(Batch::header);
            if !has_gaps && next.is_some_and(|next| next.base_offset > end) {
                let is_at_end = position == size && position > hole.position;
                found.has_gap = position == hole.failed_at && (is_at_end || own.as_ref() == next);
                return Ok(found);
            }
            let ahead = &ahead[..ahead.partition_point(|other| other.header().last_offset() < hole.limit)];
            let ahead = if has_gaps {
                ahead
            } else {
                &ahead[..ahead.len().min(1)]
            };
            let header = match (self.same_batch(log, position, ahead)?, own, ahead.first()) {
                (Some((other, true)), ..) => {
                    found.is_confirmed |= position == hole.failed_at;
                    *other.header()
                }
                (Some((other, false)), ..) => {
                    found.writes.append(&mut unproven);
                    found.writes.push((position, other.to_bytes()));
                    *other.header()
                }
                (None, Some(own), _) if position < hole.failed_at => own,
                // Too little is left to recognise the batch. But an offset and a leader epoch name one record only.
                (None, None, Some(other))
                    if !has_gaps && self.rules.epoch_of(end) == Some(other.header().leader_epoch) =>
                {
                    unproven.push((position, other.to_bytes()));
                    *other.header()
                }
                _ => return Ok(found),
            };
            (position, end) = (position + header.total_size() as u64, header.last_offset() + 1);
        }
    }

    /// Finds the batch in `others` that the bytes at `position` originally were, and returns whether they are still
    /// intact. The batch is recognised by an intact header, or by a difference of a single byte.
    fn same_batch<'a>(
        &self,
        log: &dyn File,
        position: u64,
        others: &'a [Batch],
    ) -> io::Result<Option<(&'a Batch, bool)>> {
        let mut head = [0; HEAD_BYTES];
        log.read_at(position, &mut head)?;
        let mut similar = None;
        for other in others {
            let header = other.header();
            let in_head = differences(&head, &header.encode());
            if in_head > 1 {
                continue;
            }
            let mut own = vec![0; other.size()];
            let is_whole = log.read_at(position, &mut own)? == own.len();
            let in_all = differences(&own, &other.to_bytes());
            if is_whole && in_all == 0 {
                return Ok(Some((other, true)));
            }
            // A producer may have sent the same batch to two leaders, which gave it the same offset.
            let known = self.rules.epoch_of(header.base_offset);
            if (in_head == 0 || in_all == 1) && known.is_none_or(|epoch| epoch == header.leader_epoch) {
                similar.get_or_insert((other, false));
            }
        }
        Ok(similar)
    }

    fn path_of(&self, base_offset: i64) -> PathBuf {
        self.directory.join(segment::file_name(base_offset, LOG))
    }
}

/// How a damaged range differs from another replica's batches.
#[derive(Default)]
struct ReplicaComparison {
    /// Batches and their positions.
    writes: Vec<(u64, Bytes)>,
    /// The other replica has the same gap.
    has_gap: bool,
    /// The other replica has the same batch, so the leader epochs are what is wrong.
    is_confirmed: bool,
}

fn differences(own: &[u8], other: &[u8]) -> usize {
    own.iter().zip(other).filter(|(own, other)| own != other).count()
}

/// The header of the batch at `position`, if its CRC is right.
fn checked_at(log: &dyn File, position: u64, size: u64) -> io::Result<Option<BatchHeader>> {
    match Scanner::new(log, position, size, HEADER_READ_AHEAD).next_checked() {
        Ok(found) => Ok(found.map(|(_, header)| header)),
        Err(ScanError::Batch { .. }) => Ok(None),
        Err(ScanError::Io(error)) => Err(error),
    }
}

/// The names in a directory, sorted. A missing one has none.
fn names_in(fs: &dyn Fs, directory: &Path) -> io::Result<Vec<String>> {
    match fs.list_names(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => Ok(names?.into_iter().map(|(name, _)| name).collect()),
    }
}

/// The offsets in the names with this suffix.
fn offsets(names: &[String], suffix: &str) -> Vec<i64> {
    names
        .iter()
        .filter_map(|name| segment::offset_of(name, suffix))
        .collect()
}

/// Reads batches of a log that is not open, from the one that holds `from` on, and about `max_bytes` of them. It
/// ends at the first damage of that segment, even before `from`. Of two replicas with damage at different places, one can
/// still repair the other.
///
/// # Errors
/// Those of the disk.
pub fn read_valid_batches(
    fs: &dyn Fs,
    directory: &Path,
    from: i64,
    max_bytes: usize,
) -> io::Result<Vec<Bytes>> {
    let segments = offsets(&names_in(fs, directory)?, LOG);
    let first = segments.partition_point(|base_offset| *base_offset <= from);
    let (mut found, mut bytes) = (Vec::new(), 0);
    for base_offset in segments.iter().skip(first.saturating_sub(1)).take(2) {
        let log = fs.open(&directory.join(segment::file_name(*base_offset, LOG)), Mode::Read)?;
        let mut scanner = Scanner::new(&*log, 0, log.len()?, FULL_READ_AHEAD);
        while bytes < max_bytes {
            let (position, header) = match scanner.next_checked() {
                Ok(Some(next)) => next,
                Ok(None) => break,
                Err(ScanError::Batch { .. }) => return Ok(found),
                Err(ScanError::Io(error)) => return Err(error),
            };
            if header.base_offset.saturating_add(header.last_offset_delta.into()) >= from {
                bytes += header.total_size();
                found.push(scanner.short(position, &header)?);
            }
        }
    }
    Ok(found)
}
