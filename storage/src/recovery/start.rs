//! Recovers the log start offset that a DeleteRecords has stored since the last checkpoint, and the offsets that are
//! missing before it.

use std::io;

use super::LogRecovery;
use crate::loss::{RecordLoss, spanning};
use crate::missing_start::{MISSING_START_FILE, MissingStart};
use crate::names::remove_files;
use crate::segment::SNAPSHOT;
use crate::start;
use crate::sys::DirEntry;

impl LogRecovery<'_> {
    /// The log start offset of a log with records from `first_base` to `end`. `known` is what its segments and the
    /// checkpoint say. The result is durable.
    pub(super) fn start(&self, known: i64, first_base: i64, end: i64) -> io::Result<i64> {
        let stored = start::read(self.fs, self.path)?.unwrap_or(0);
        let offset = known.max(stored.min(end));
        // Damage or an interrupted truncation has left a shorter log. The file must not hide its next records.
        let is_beyond = stored > offset;
        // After a repair, `known` comes from memory.
        let is_unstored = self.repaired_end.is_some() && offset > stored.max(first_base);
        if is_beyond || is_unstored {
            start::put(self.fs, self.path, offset)?;
            self.fs.sync_dir(self.path)?;
        }
        Ok(offset)
    }

    /// Compares the file `missing-start` with the segments, some of which may be back. Returns the log start offset,
    /// what is still missing before it, and whether any segments are back.
    pub(super) fn missing_start(
        &self,
        entries: &[DirEntry],
        (first_base, log_start_offset, end): (i64, i64, i64),
        loss: &mut Option<RecordLoss>,
    ) -> io::Result<(i64, Option<MissingStart>, bool)> {
        if !entries.iter().any(|entry| entry.name == MISSING_START_FILE) {
            return Ok((log_start_offset, None, false));
        }
        let stored = MissingStart::read(self.fs, self.path)?;
        let has_returned = stored.is_some_and(|stored| first_base < stored.end);
        if has_returned {
            // The producer snapshots may lack transactions that began in those segments. Readers would get their records
            // before they end, and after they abort.
            remove_files(self.fs, self.path, |name| name.ends_with(SNAPSHOT))?;
            self.fs.sync_dir(self.path)?;
        }
        // Segments that are back may have records which the partition has deleted meanwhile.
        let offset = log_start_offset.max(stored.map_or(0, |stored| stored.start.min(end)));
        if offset > log_start_offset {
            start::put(self.fs, self.path, offset)?;
            self.fs.sync_dir(self.path)?;
        }
        // Otherwise the log has deleted segments itself, and a crash came before the removal of the file.
        let has_lost_more = loss
            .as_ref()
            .is_some_and(|loss| loss.holes.contains(&(first_base - 1)));
        let mut missing = stored
            .filter(|stored| offset == first_base && (first_base <= stored.end || has_lost_more))
            .and_then(|stored| MissingStart::new(stored.start, stored.lost_end, first_base));
        // The old segments of a compacted log have live keys, and cannot be copied from another log alone.
        if let Some(keys) = missing.take_if(|missing| self.options.config.compact && missing.is_recoverable())
        {
            let found = loss.get_or_insert_default();
            found.holes = spanning(found.holes.clone(), keys.lost_end..keys.end);
            found.write(self.fs, self.path)?;
        }
        if missing != stored || stored.is_none() {
            MissingStart::store(missing, self.fs, self.path, false)?;
        }
        Ok((offset, missing, has_returned))
    }
}
