//! The batches of a restored log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use klamm_protocol::CollectMap;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::record::control::end_transaction;
use klamm_protocol::record::{Batch, BatchBuilder, Compression};
use klamm_storage::Log;
use klamm_storage::tier::TierError;

use crate::connectors::pause;
use crate::error::RestoreError;
use crate::losses::{Loss, Losses};
use crate::source::BackupSource;

/// How often a read is tried. Its bytes may have been damaged on their way.
const TRIES: usize = 3;

/// The most offsets of one empty batch.
const EMPTY_OFFSETS_MAX: i32 = 1 << 30;

/// What a restore adds to a log.
pub(crate) struct LogAdditions<'a> {
    /// The topic and the partition.
    pub topic_partition: TopicPartition,
    /// The producers whose open transactions are committed; `None` if all stay open.
    pub committing: Option<&'a BTreeSet<i64>>,
    /// The connectors that get a record which pauses them.
    pub pausing: &'a [String],
    /// The key and the value of further records at the end.
    pub appended: &'a [(String, String)],
    /// `None` if a lost object is an error.
    pub losses: Option<&'a Losses>,
    pub cut_ms: i64,
}

/// See [`Backup::records_of`](crate::Backup::records_of). Every node gets the same bytes.
pub struct LogRecords<'a> {
    /// `None` after the last batches.
    source: Option<BackupSource<'a>>,
    /// From the offset after the last batch to the log's end.
    offsets: Range<i64>,
    /// The epoch of each producer with an open transaction.
    open: BTreeMap<i64, i16>,
    /// The leader epoch of the last batch, and that at the cut.
    epochs: (i32, i32),
    additions: LogAdditions<'a>,
    /// How often offsets were left out.
    gaps: usize,
}

impl<'a> LogRecords<'a> {
    pub(crate) fn new(
        source: BackupSource<'a>,
        offsets: Range<i64>,
        leader_epoch: i32,
        additions: LogAdditions<'a>,
    ) -> LogRecords<'a> {
        LogRecords {
            source: Some(source),
            offsets,
            open: BTreeMap::new(),
            epochs: (0, leader_epoch.max(0)),
            additions,
            gaps: 0,
        }
    }

    /// Takes over the state of the batches before its first offset, which an earlier attempt has written.
    pub(crate) fn follow(&mut self, log: &Log) {
        let open = log.open_transactions();
        self.open = open
            .map(|one| (one.producer_id, one.producer_epoch))
            .collect_map();
        self.epochs.0 = log.last_epoch().unwrap_or(0).clamp(0, self.epochs.1);
    }

    /// Reads up to an offset, for the losses that this finds. Returns the offset where it has stopped.
    pub(crate) fn pass(mut self, end: i64) -> Result<i64, RestoreError> {
        while self.offsets.start < end && self.read()?.is_some() {}
        Ok(self.offsets.start)
    }

    pub(crate) fn gaps(&self) -> usize {
        self.gaps
    }

    /// Whether a later attempt can go on behind the batches so far, without reading them again.
    pub(crate) fn is_resumable(&self) -> bool {
        self.gaps == 0 && self.additions.pausing.is_empty() && self.additions.appended.is_empty()
    }

    /// The next batches, which may be none; `None` at the end.
    ///
    /// # Errors
    /// [`RestoreError::Bucket`].
    pub fn read(&mut self) -> Result<Option<Vec<Batch>>, RestoreError> {
        let Some(source) = &mut self.source else {
            return Ok(None);
        };
        let mut read = source.read();
        for _ in 1..TRIES {
            read = read.or_else(|_| source.read());
        }
        let mut batches = match read {
            Ok(Some(batches)) => batches,
            Ok(None) => {
                self.source = None;
                return Ok(Some(self.final_batches()));
            }
            Err(error) => return self.skip_lost(error).map(Some),
        };
        for batch in &mut batches {
            let header = *batch.header();
            // No checksum on the old cluster's disk has covered the epoch.
            self.epochs.0 = header.leader_epoch.clamp(self.epochs.0, self.epochs.1);
            batch.assign(header.base_offset, self.epochs.0);
            self.offsets.start = header.last_offset() + 1;
            if header.is_control() {
                self.open.remove(&header.producer_id);
            } else if header.is_transactional() {
                self.open.insert(header.producer_id, header.producer_epoch);
            }
        }
        Ok(Some(batches))
    }

    /// Notes a lost object, and returns the batches that take its offsets. So later records keep theirs.
    fn skip_lost(&mut self, error: TierError) -> Result<Vec<Batch>, RestoreError> {
        let (Some(losses), Some(source)) = (self.additions.losses, &mut self.source) else {
            return Err(error.into());
        };
        let offsets = source.skip();
        if !losses.is_object_lost() {
            return Err(error.into());
        }
        let (mut next, end, mut batches) = (self.offsets.start, offsets.end, Vec::new());
        losses.note(Loss {
            topic: self.additions.topic_partition.0.clone(),
            partition: self.additions.topic_partition.1,
            offsets,
            reason: error.to_string(),
        });
        self.gaps += 1;
        // An abort marker may be among the lost batches. Without it, the producer's next commit would show aborted records.
        while next < end
            && let Some((producer_id, epoch)) = self.open.pop_first()
        {
            let mut marker = end_transaction(self.additions.cut_ms, producer_id, epoch, false, 0);
            marker.assign(next, self.epochs.0);
            batches.push(marker);
            next += 1;
        }
        while next < end {
            let count = i32::try_from(end - next).map_or(EMPTY_OFFSETS_MAX, |all| all.min(EMPTY_OFFSETS_MAX));
            batches.push(self.empty(next, count));
            next += i64::from(count);
        }
        self.offsets.start = next;
        Ok(batches)
    }

    fn empty(&self, offset: i64, count: i32) -> Batch {
        let mut empty = BatchBuilder::new(Compression::None);
        empty.at(offset, self.epochs.0).last_offset_delta(count - 1);
        empty.finish()
    }

    fn final_batches(&self) -> Vec<Batch> {
        let (Range { start, end }, mut batches) = (self.offsets.clone(), Vec::new());
        // Compaction has removed the last batches. The log must not end sooner for that, as groups have these offsets.
        if start < end {
            batches.push(self.empty(end - 1, 1));
        }
        let Some(committing) = self.additions.committing else {
            return batches;
        };
        let cut_ms = self.additions.cut_ms;
        let markers = self.open.iter().map(|(producer_id, epoch)| {
            end_transaction(cut_ms, *producer_id, *epoch, committing.contains(producer_id), 0)
        });
        let pauses = self.additions.pausing.iter().map(|name| pause(name, cut_ms));
        let appended = self.additions.appended.iter().map(|(key, value)| {
            let mut batch = BatchBuilder::new(Compression::None);
            batch.append(cut_ms, Some(key.as_bytes()), Some(value.as_bytes()));
            batch.finish()
        });
        for (offset, mut batch) in (end.max(start)..).zip(markers.chain(pauses).chain(appended)) {
            // In an epoch of their own: a consumer that has read on in the old cluster learns that the log differs from here.
            batch.assign(offset, self.epochs.1 + 1);
            batches.push(batch);
        }
        batches
    }
}
