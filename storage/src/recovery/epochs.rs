//! Recovers the leader epochs: from their file if it fits the batches, and otherwise from the batches alone.

use std::io;

use tracing::{debug, warn};

use super::{CheckedSegments, LogRecovery, RecoveryFailure};
use crate::checkpoint;
use crate::epochs::LeaderEpochs;
use crate::files::EPOCHS_FILE;
use crate::replay::{DamagedSegment, replay, replay_while};
use crate::sidecars::SegmentExtent;

impl LogRecovery<'_> {
    pub(super) fn epochs(
        &self,
        checked: &CheckedSegments,
        log_start_offset: i64,
    ) -> Result<(LeaderEpochs, bool), RecoveryFailure> {
        let CheckedSegments {
            ref kept, end, from, ..
        } = *checked;
        let found = match checkpoint::read_epochs(self.fs, &self.path.join(EPOCHS_FILE)) {
            Ok(found) => found,
            Err(checkpoint::CheckpointError::Io(error)) => return Err(error.into()),
            Err(error) => {
                warn!(path = %self.path.display(), %error, "rebuilding leader epochs");
                None
            }
        };
        if let Some(entries) = found.filter(|entries| !entries.is_empty()) {
            let mut epochs = LeaderEpochs::from_entries(entries);
            let mut changed = epochs.truncate_from_end(end);
            let starts = epochs
                .entries()
                .first()
                .is_none_or(|first| first.1 <= log_start_offset);
            if starts && self.epochs_fit(&epochs, kept, log_start_offset, end.min(from))? {
                replay(self.fs, kept, from, |_, header, _| {
                    changed |= epochs.assign(header.leader_epoch, header.base_offset);
                    Ok(())
                })?;
                changed |= epochs.truncate_from_start(log_start_offset);
                return Ok((epochs, changed));
            }
            if starts {
                warn!(path = %self.path.display(), "leader epochs do not fit the log: rebuilding them");
            } else {
                // The metadata log stores no start offset, so it opens with the entries that a snapshot has replaced.
                debug!(path = %self.path.display(), "leader epochs begin after the log's start: rebuilding them");
            }
        }
        let mut epochs = LeaderEpochs::default();
        replay(self.fs, kept, log_start_offset, |_, header, _| {
            epochs.assign(header.leader_epoch, header.base_offset.max(log_start_offset));
            Ok(())
        })?;
        let changed = !epochs.entries().is_empty();
        Ok((epochs, changed))
    }

    /// Whether the leader epoch file, which has no checksum, fits the log: compares the batches on both sides of each
    /// epoch's start, and the last one below `known_end`.
    fn epochs_fit(
        &self,
        epochs: &LeaderEpochs,
        kept: &[SegmentExtent],
        log_start_offset: i64,
        known_end: i64,
    ) -> io::Result<bool> {
        let compact = self.gaps;
        let starts = epochs
            .entries()
            .iter()
            .map(|entry| entry.1)
            .filter(|start| *start > log_start_offset);
        let inside = starts.clone().chain([known_end]).map(|end| end - 1);
        for offset in starts
            .chain(inside)
            .filter(|offset| (log_start_offset..known_end).contains(offset))
        {
            let mut fits = true;
            replay_while(self.fs, kept, offset, |segment, header, _| {
                // The batch may be compacted away, or its segment lost. The next one may have a later epoch.
                let gone = (compact && header.base_offset > offset) || segment.base_offset > offset;
                fits = gone || epochs.epoch_of(offset) == Some(header.leader_epoch);
                if !fits && epochs.epoch_of(offset).is_some() && self.directory.is_replicated() {
                    // Either the file or the batch is damaged, and another replica can tell which.
                    return Err(io::Error::other(DamagedSegment {
                        file: segment.log.path(),
                        base_offset: offset,
                        reason: "its leader epoch does not fit".to_owned(),
                    }));
                }
                Ok(false)
            })?;
            if !fits {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
