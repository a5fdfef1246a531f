//! [`AbortedIndex`]: reads a segment's index of aborted transactions, and compares its checksum.

use std::io;

use crate::check::{DamagedSegment, LogDamage, SegmentError};
use crate::producers::EndedTransaction;
use crate::read_error::ReadError;
use crate::sidecars::SegmentExtent;
use crate::sys::{Fs, Mode};
use crate::transactions::{AbortedTransaction, TxnIndexChecksum};

/// The written entries in the index of an open log's segment, for a thread that may block.
pub(crate) struct AbortedIndex {
    pub(crate) extent: SegmentExtent,
    pub(crate) checksum: TxnIndexChecksum,
}

impl AbortedIndex {
    /// Calls `with` for each entry. After an error, the caller has to discard them all.
    ///
    /// # Errors
    /// Those of the disk, a [`DamagedSegment`], and `NotFound` if the log has changed the segment meanwhile.
    pub(crate) fn read(&self, fs: &dyn Fs, with: impl FnMut(EndedTransaction)) -> io::Result<()> {
        let segment = &self.extent.segment;
        let file = segment.txn_index.open(fs, Mode::Read)?;
        if self.checksum.matches(&*file, with)? {
            return Ok(());
        }
        if !segment.is_unchanged_since(self.extent.version) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Err(io::Error::other(DamagedSegment {
            file: segment.txn_index.path(),
            base_offset: segment.base_offset,
            reason: "its checksum is wrong".to_owned(),
        }))
    }

    /// An error of [`AbortedIndex::read`], for a reader of the records from `from` on.
    pub(crate) fn read_error(&self, error: io::Error, from: i64) -> ReadError {
        match LogDamage::of(&error) {
            Some(LogDamage { file, offset, reason }) => ReadError::Damaged { file, offset, reason },
            None => SegmentError::from(error).at(&self.extent, from),
        }
    }

    /// Collects the aborted transactions that touch `[from, until)`. Returns whether the search is over: nothing below an
    /// entry's last stable offset was open, so no later entry can reach below `until` (Kafka:
    /// `TransactionIndex.collectAbortedTxns`).
    pub(crate) fn collect_aborted(
        &self,
        fs: &dyn Fs,
        from: i64,
        until: i64,
        found: &mut Vec<AbortedTransaction>,
    ) -> Result<bool, ReadError> {
        let mut is_over = false;
        let read = self.read(fs, |ended| {
            if !is_over && ended.last_offset >= from && ended.first_offset < until {
                found.push(AbortedTransaction {
                    first_offset: ended.first_offset,
                    producer_id: ended.producer_id,
                });
            }
            is_over |= ended.last_stable_offset >= until;
        });
        read.map_err(|error| self.read_error(error, from))?;
        Ok(is_over)
    }
}
