//! Recovers the producers from a snapshot and the batches after it, and with them the indexes of aborted transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::{CheckedSegments, LogRecovery};
use crate::bug::PlantedBug;
use crate::producers::ProducerStateManager;
use crate::replay::{newest_snapshot, replay};
use crate::segment::{self, ABORTED, SNAPSHOT, Segment, ignore_not_found};
use crate::sidecars::{SegmentExtent, SegmentInfo};
use crate::sys::{self, DirEntry, File, Mode};
use crate::transactions::{self, TxnIndexChecksum};

impl LogRecovery<'_> {
    /// `has_returned`: segments are back before the first one, so aborted transactions may have begun earlier than noted.
    pub(super) fn producers(
        &self,
        checked: &CheckedSegments,
        has_returned: bool,
    ) -> io::Result<(ProducerStateManager, bool)> {
        let CheckedSegments {
            ref kept, end, from, ..
        } = *checked;
        let bases: Vec<i64> = kept.iter().map(|extent| extent.segment.base_offset).collect();
        let (mut snapshots, mut marks) = (Vec::new(), Vec::new());
        for (name, _) in self.fs.list_names(self.path)? {
            marks.extend(segment::offset_of(&name, ABORTED));
            let Some(offset) = segment::offset_of(&name, SNAPSHOT) else {
                continue;
            };
            if offset > end {
                self.fs.remove(&self.path.join(&name))?;
            } else {
                snapshots.push(offset);
            }
        }
        // Of the old snapshots, keeps the newest and those at the start of a segment.
        for offset in snapshots
            .iter()
            .rev()
            .skip(1)
            .filter(|offset| bases.binary_search(offset).is_err())
        {
            self.fs
                .remove(&self.path.join(segment::file_name(*offset, SNAPSHOT)))?;
        }
        if PlantedBug::LostSequence.is_on() {
            return Ok((ProducerStateManager::default(), true));
        }
        let rebuilt_from = (self.transactions_unfit_from(checked, &marks)?).min(checked.rebuilt_from);
        let rebuild = !self.clean || has_returned || rebuilt_from < i64::MAX;
        let (mut producers, from) = match snapshots.is_empty() {
            true => (ProducerStateManager::default(), 0),
            false => newest_snapshot(self.fs, self.path, kept, end.min(from))?,
        };
        if rebuilt_from < from {
            let (mut earlier, from) = newest_snapshot(self.fs, self.path, kept, rebuilt_from)?;
            self.replay_transactions(kept, &mut earlier, from, true)?;
        }
        self.replay_transactions(kept, &mut producers, from, rebuild)?;
        producers.replicated(i64::MAX);
        if PlantedBug::ForgottenTransaction.is_on() {
            producers.forget_transactions();
        }
        Ok((producers, !snapshots.is_empty()))
    }

    /// The base offset of the first segment whose index of aborted transactions cannot be right. `marks` are the segments
    /// with the [`ABORTED`] mark.
    fn transactions_unfit_from(&self, checked: &CheckedSegments, marks: &[i64]) -> io::Result<i64> {
        let nexts = checked.kept.iter().skip(1);
        let ends = nexts.map(|next| next.segment.base_offset).chain([checked.end]);
        for (extent, end) in checked.kept.iter().zip(ends) {
            let base_offset = extent.segment.base_offset;
            let has_entries = match extent.segment.txn_index.open(self.fs, Mode::Write) {
                Ok(file)
                    if transactions::fit(&*file, base_offset..end)?
                        && self.matches_mark(&*file, base_offset)? =>
                {
                    !file.is_empty()?
                }
                Ok(_) => return Ok(base_offset),
                Err(error) => ignore_not_found(Err(error)).map(|()| false)?,
            };
            if !has_entries && marks.binary_search(&base_offset).is_ok() {
                return Ok(base_offset);
            }
        }
        Ok(i64::MAX)
    }

    /// Whether an index of aborted transactions has the checksum in its segment's [`ABORTED`] mark, if that has one.
    fn matches_mark(&self, index: &dyn File, base_offset: i64) -> io::Result<bool> {
        match TxnIndexChecksum::load(self.fs, self.path, base_offset)? {
            Some(checksum) => checksum.matches(index, |_| {}),
            None => Ok(true),
        }
    }

    /// Gives the [`ABORTED`] mark to exactly those segments whose index has entries, with its checksum. `entries` are the
    /// directory's.
    pub(super) fn mark_aborted(&self, segments: &[SegmentInfo], entries: &[DirEntry]) -> io::Result<()> {
        let marks = entries
            .iter()
            .filter_map(|entry| segment::offset_of(&entry.name, ABORTED));
        let mut unneeded = BTreeSet::from_iter(marks);
        for info in segments.iter().filter(|info| info.layout.txn_index.len > 0) {
            let base_offset = info.segment.base_offset;
            unneeded.remove(&base_offset);
            if TxnIndexChecksum::load(self.fs, self.path, base_offset)? != Some(info.layout.txn_index) {
                info.layout.txn_index.store(self.fs, self.path, base_offset)?;
            }
        }
        for base_offset in unneeded {
            segment::set_aborted_mark(self.fs, self.path, base_offset, None)?;
        }
        Ok(())
    }

    /// Replays the batches after the snapshot at `from`. With `rebuild`, also rebuilds their part of the
    /// indexes of aborted transactions: up to a snapshot these are durable, but after it the index of the
    /// active segment was not synced.
    fn replay_transactions(
        &self,
        kept: &[SegmentExtent],
        producers: &mut ProducerStateManager,
        from: i64,
        rebuild: bool,
    ) -> io::Result<()> {
        let mut aborted: BTreeMap<i64, Vec<u8>> = BTreeMap::new();
        replay(self.fs, kept, from, |segment, header, control| {
            if let Some(ended) = producers.appended(header, control).filter(|ended| ended.aborted) {
                transactions::put_aborted(aborted.entry(segment.base_offset).or_default(), &ended);
            }
            Ok(())
        })?;
        let first = kept.partition_point(|extent| extent.segment.base_offset <= from);
        for extent in kept[first.saturating_sub(1)..].iter().filter(|_| rebuild) {
            let entries = aborted.remove(&extent.segment.base_offset).unwrap_or_default();
            self.rebuild_transactions(&extent.segment, from, &entries)?;
        }
        Ok(())
    }

    /// Replaces the whole file, because a half-written one would look valid.
    fn rebuild_transactions(&self, segment: &Segment, from: i64, entries: &[u8]) -> io::Result<()> {
        let file = match segment.txn_index.open(self.fs, Mode::Write) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound && entries.is_empty() => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                segment.txn_index.open(self.fs, Mode::Create)?
            }
            Err(error) => return Err(error),
        };
        let path = segment.txn_index.path();
        let found = sys::read_all(self.fs, &path, usize::MAX)?;
        let kept = if from <= segment.base_offset {
            0
        } else {
            usize::try_from(transactions::len_below(&*file, from)?).unwrap_or(usize::MAX)
        };
        let content = [&found[..kept], entries].concat();
        if content == found && !self.in_doubt {
            return file.sync_data();
        }
        segment.txn_index.close();
        sys::replace(self.fs, &path, content.into())
    }
}
