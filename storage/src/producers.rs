//! A log's producers: the last five batches of each, to recognise a retry (KIP-98), and the open transactions
//! (Kafka: `ProducerStateManager`).
//!
//! The file is `NNN.snapshot` beside the log, with the state up to offset NNN; the format is Kafka's, big-endian.
//! Kafka writes one entry per producer, its last batch, and so cannot recognise a retry of an earlier one after a
//! restart. Here each remembered batch is an entry, oldest first: Kafka can read them too, and keeps the last.
//!
//! ```text
//!   0  2  version: 1
//!   2  4  CRC-32C of everything from byte 6 on
//!   6  4  number of entries, each of 46 bytes:
//!         8  producer id
//!         2  producer epoch
//!         4  sequence of the last record of a batch, -1 when there is none
//!         8  offset of that record
//!         4  last offset minus first offset of that batch
//!         8  the batch's max timestamp, milliseconds since 1970
//!         4  epoch of the transaction coordinator whose marker came last, -1 for none
//!         8  first offset of the open transaction, -1 for none
//! ```

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use klamm_protocol::record::control::ControlRecord;
use klamm_protocol::record::{BatchHeader, NO_PRODUCER_EPOCH, NO_SEQUENCE};
use rpds::RedBlackTreeMapSync;
use thiserror::Error;

/// How many batches of a producer are remembered to recognise a retry: as many as it may have in flight.
const WINDOW: usize = 5;
const SNAPSHOT_VERSION: i16 = 1;
const CRC_AT: usize = 2;
const ENTRIES_AT: usize = 6;
const ENTRY_BYTES: usize = 46;

/// The result of checking a producer's batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerCheck {
    /// Append it.
    New,
    /// The batch is in the log already: respond as if it had just been appended.
    Duplicate {
        /// Offset of its first record.
        base_offset: i64,
        /// Offset of its last record.
        last_offset: i64,
        /// The batch's max timestamp, milliseconds since 1970.
        timestamp_ms: i64,
    },
}

/// Why a producer's batch is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ProducerError {
    /// `OUT_OF_ORDER_SEQUENCE_NUMBER`: a batch before this one is missing, or this one is too old to be recognised.
    #[error("out of order sequence number: {got} after {last}")]
    OutOfOrderSequence {
        /// The last sequence in the log.
        last: i32,
        /// The first sequence of the batch.
        got: i32,
    },
    /// `INVALID_PRODUCER_EPOCH`: a newer incarnation of the producer has written.
    #[error("producer epoch {got} is older than {current}")]
    InvalidEpoch {
        /// The newest epoch in the log.
        current: i16,
        /// The epoch of the batch.
        got: i16,
    },
    /// `INVALID_TXN_STATE`: a transaction is open and the batch is not part of it.
    #[error("a transaction of this producer is open")]
    TransactionOpen,
    /// `TRANSACTION_COORDINATOR_FENCED`: the marker comes from a coordinator that was replaced.
    #[error("coordinator epoch {got} is older than {current}")]
    CoordinatorFenced {
        /// The newest coordinator epoch in the log.
        current: i32,
        /// The epoch in the marker.
        got: i32,
    },
    /// The log is being truncated, and its producers are unknown until that is done; try again.
    #[error("the log is being truncated")]
    Truncating,
}

/// One of the remembered batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BatchMetadata {
    last_sequence: i32,
    last_offset: i64,
    offset_delta: i32,
    timestamp_ms: i64,
}

impl BatchMetadata {
    const NONE: BatchMetadata = BatchMetadata {
        last_sequence: -1,
        last_offset: -1,
        offset_delta: 0,
        timestamp_ms: -1,
    };

    /// Sequences wrap: before 0 comes 2^31-1.
    fn first_sequence(&self) -> i32 {
        self.last_sequence.wrapping_sub(self.offset_delta) & i32::MAX
    }
}

/// The state of one producer id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerEntry {
    epoch: i16,
    seen: [BatchMetadata; WINDOW],
    seen_count: usize,
    coordinator_epoch: i32,
    last_timestamp_ms: i64,
    transaction_start: Option<i64>,
    /// When this process appended its last batch. Timestamps come from clients, which may copy old records.
    appended_ms: Option<i64>,
}

impl ProducerEntry {
    const UNKNOWN: ProducerEntry = ProducerEntry {
        epoch: NO_PRODUCER_EPOCH,
        seen: [BatchMetadata::NONE; WINDOW],
        seen_count: 0,
        coordinator_epoch: -1,
        last_timestamp_ms: -1,
        transaction_start: None,
        appended_ms: None,
    };

    fn seen(&self) -> &[BatchMetadata] {
        &self.seen[..self.seen_count]
    }

    /// The batches that a snapshot keeps: the remembered ones, or a placeholder if there are none. The last
    /// one carries the time of the producer's last write, which may be a marker.
    fn window(&self) -> impl Iterator<Item = BatchMetadata> {
        let (older, last) = match self.seen().split_last() {
            Some((last, older)) => (older, *last),
            None => (&[][..], BatchMetadata::NONE),
        };
        let last = BatchMetadata {
            timestamp_ms: self.last_timestamp_ms,
            ..last
        };
        older.iter().copied().chain([last])
    }

    /// The offset of its last record; `None` if it has an open transaction, or only a marker.
    fn idle_since(&self) -> Option<i64> {
        let last = self.seen().last().filter(|_| self.transaction_start.is_none());
        last.map(|seen| seen.last_offset)
    }

    /// The time of its last marker, if it has written nothing in the marker's epoch.
    fn marked_at_ms(&self) -> Option<i64> {
        (self.seen().is_empty() && self.transaction_start.is_none()).then_some(self.last_timestamp_ms)
    }

    /// The time since its last write. A timestamp in the far future must not keep a producer for ever.
    fn idle_ms(&self, now_ms: i64) -> u64 {
        now_ms.abs_diff(self.appended_ms.unwrap_or(self.last_timestamp_ms))
    }

    /// Whether it has written no batch since the log went on at this offset after a loss.
    fn precedes(&self, loss_offset: i64) -> bool {
        self.seen()
            .last()
            .is_none_or(|seen| seen.last_offset < loss_offset)
    }

    fn last_sequence(&self) -> i32 {
        self.seen().last().map_or(NO_SEQUENCE, |seen| seen.last_sequence)
    }

    fn state(&self, producer_id: i64) -> ProducerState {
        ProducerState {
            producer_id,
            producer_epoch: self.epoch,
            last_sequence: self.last_sequence(),
            last_timestamp_ms: self.last_timestamp_ms,
            coordinator_epoch: self.coordinator_epoch,
            transaction_start: self.transaction_start,
        }
    }

    fn enter_epoch(&mut self, epoch: i16) {
        if self.epoch != epoch {
            self.epoch = epoch;
            self.seen_count = 0;
        }
    }

    fn remember(&mut self, seen: BatchMetadata) {
        if self.seen_count == WINDOW {
            self.seen.copy_within(1.., 0);
            self.seen_count -= 1;
        }
        self.seen[self.seen_count] = seen;
        self.seen_count += 1;
        // A batch that compaction has emptied has no timestamp. If that counted, the producer would expire at
        // once, and come back with an older sequence when the batch is gone and the log is opened again.
        if seen.timestamp_ms >= 0 {
            self.last_timestamp_ms = seen.timestamp_ms;
        }
    }
}

/// A transaction that a marker has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EndedTransaction {
    pub(crate) producer_id: i64,
    pub(crate) first_offset: i64,
    /// The offset of the marker.
    pub(crate) last_offset: i64,
    pub(crate) aborted: bool,
    /// No transaction is open below this offset once this one has ended.
    pub(crate) last_stable_offset: i64,
}

/// A log's view of one producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerState {
    /// The producer.
    pub producer_id: i64,
    /// Its latest epoch.
    pub producer_epoch: i16,
    /// The sequence of its last record, -1 when there is none in this epoch.
    pub last_sequence: i32,
    /// When it last wrote, milliseconds since 1970.
    pub last_timestamp_ms: i64,
    /// The coordinator epoch of its last transaction marker, -1 when there is none.
    pub coordinator_epoch: i32,
    /// Where its open transaction begins.
    pub transaction_start: Option<i64>,
}

/// The state to restore after a failed append: the producer's state or, for an unknown producer, the sequence
/// to expect.
pub(crate) type ProducerUndo = Option<(i64, Result<ProducerEntry, ExpectedSequence>)>;

/// Epoch and sequence of a batch that was refused and will be sent again.
pub(crate) type ExpectedSequence = (i16, i32);

/// The maximum number of producers whose refused batch the log remembers.
const EXPECTED_MAX: usize = 1000;

/// The maximum number of idle producers that a log remembers. Every idempotent client leaves one behind for a day,
/// and a snapshot has all of them. Beyond this number, the log forgets the least recently active one. It
/// remembers the same number of producers that have only a marker.
const PRODUCERS_MAX: usize = 100_000;

/// Producers by id. A clone shares all of them, and a later change copies one path of the tree. So a log can hand its
/// producers to an I/O queue or a job, which walks them outside the broker's lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProducerMap(RedBlackTreeMapSync<i64, ProducerEntry>);

#[cfg(test)]
thread_local! {
    /// How many producers this thread has walked over.
    pub(crate) static WALKED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

impl ProducerMap {
    fn iter(&self) -> impl Iterator<Item = (i64, &ProducerEntry)> {
        self.iter_from(i64::MIN)
    }

    /// Every walk goes through here, so that tests can count.
    fn iter_from(&self, first_id: i64) -> impl Iterator<Item = (i64, &ProducerEntry)> {
        self.0.range(first_id..).map(|(id, producer)| {
            #[cfg(test)]
            WALKED.set(WALKED.get() + 1);
            (*id, producer)
        })
    }

    fn get(&self, id: i64) -> Option<&ProducerEntry> {
        self.0.get(&id)
    }

    /// A producer, which is added if it is unknown.
    fn entry(&mut self, id: i64) -> &mut ProducerEntry {
        if !self.0.contains_key(&id) {
            self.0.insert_mut(id, ProducerEntry::UNKNOWN);
        }
        self.0.get_mut(&id).expect("it is there")
    }

    fn remove(&mut self, id: i64) {
        self.0.remove_mut(&id);
    }

    fn len(&self) -> usize {
        self.0.size()
    }

    /// The last offset of each remembered batch.
    pub(crate) fn remembered(&self) -> BTreeSet<i64> {
        let seen = self.iter().flat_map(|(_, producer)| producer.seen());
        seen.map(|seen| seen.last_offset).collect()
    }

    /// Whether the log has only markers of this producer in this epoch, and no remembered batch.
    pub(crate) fn has_only_markers(&self, id: i64, epoch: i16) -> bool {
        self.get(id)
            .is_some_and(|producer| producer.seen_count == 0 && producer.epoch == epoch)
    }

    /// The content of a snapshot file.
    pub(crate) fn encode(&self) -> Bytes {
        let count: usize = self.iter().map(|(_, producer)| producer.seen_count.max(1)).sum();
        let mut out = BytesMut::with_capacity(ENTRIES_AT + 4 + count * ENTRY_BYTES);
        out.put_i16(SNAPSHOT_VERSION);
        out.put_u32(0);
        out.put_i32(i32::try_from(count).expect("fewer than 2^31 batches fit into memory"));
        for (id, producer) in self.iter() {
            for seen in producer.window() {
                out.put_i64(id);
                out.put_i16(producer.epoch);
                out.put_i32(seen.last_sequence);
                out.put_i64(seen.last_offset);
                out.put_i32(seen.offset_delta);
                out.put_i64(seen.timestamp_ms);
                out.put_i32(producer.coordinator_epoch);
                out.put_i64(producer.transaction_start.unwrap_or(-1));
            }
        }
        let crc = crc_fast::crc32_iscsi(&out[ENTRIES_AT..]);
        out[CRC_AT..ENTRIES_AT].copy_from_slice(&crc.to_be_bytes());
        out.freeze()
    }
}

/// A producer without an open transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IdleProducer {
    pub(crate) id: i64,
    pub(crate) idle_ms: u64,
}

/// All producers of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProducerStateManager {
    entries: ProducerMap,
    /// [`ProducerEntry::idle_since`] and id of each entry that has one. Offsets give the order, as timestamps come from
    /// clients. [`ProducerStateManager::change`] and [`ProducerStateManager::remove`] keep it in step with the entries.
    idle: BTreeSet<(i64, i64)>,
    /// Like `idle`, for [`ProducerEntry::marked_at_ms`].
    marked: BTreeSet<(i64, i64)>,
    /// Where [`ProducerStateManager::expire`] goes on.
    expires_from: Option<i64>,
    /// The time of the current append; `None` while batches are copied from a leader or replayed from the disk.
    pub(crate) now_ms: Option<i64>,
    /// The first batch to accept from producers that are not known, or only from before a loss. A log accepts any first sequence of a new producer,
    /// so a later batch could overtake the one that found the disk full, and that one would then be refused for ever.
    expected: BTreeMap<i64, ExpectedSequence>,
    /// First offsets of open transactions.
    open: BTreeSet<i64>,
    /// Transactions that ended above the high watermark, and so are still unstable: their first offsets.
    unreplicated: BTreeSet<i64>,
    /// The same transactions, by the offsets of their markers.
    unreplicated_markers: BTreeMap<i64, i64>,
}

impl ProducerStateManager {
    /// Every producer, by id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = ProducerState> {
        self.entries.iter().map(|(id, producer)| producer.state(id))
    }

    /// How many producer ids are known.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether a client's batch may be appended (Kafka: `UnifiedLog.analyzeAndValidateProducerState`).
    pub(crate) fn check(&self, header: &BatchHeader) -> Result<ProducerCheck, ProducerError> {
        if !header.has_producer_id() {
            return Ok(ProducerCheck::New);
        }
        let (first, last) = (header.base_sequence, header.last_sequence());
        let Some(known) = self.entries.get(header.producer_id) else {
            return match self.expected.get(&header.producer_id) {
                Some((epoch, expected)) if *epoch == header.producer_epoch && *expected != first => {
                    Err(ProducerError::OutOfOrderSequence {
                        last: expected - 1,
                        got: first,
                    })
                }
                _ => Ok(ProducerCheck::New),
            };
        };
        if known.epoch == header.producer_epoch && !header.is_control() {
            let same = |seen: &&BatchMetadata| seen.first_sequence() == first && seen.last_sequence == last;
            if let Some(seen) = known.seen().iter().find(same) {
                return Ok(ProducerCheck::Duplicate {
                    base_offset: seen.last_offset - i64::from(seen.offset_delta),
                    last_offset: seen.last_offset,
                    timestamp_ms: seen.timestamp_ms,
                });
            }
        }
        if header.producer_epoch < known.epoch {
            return Err(ProducerError::InvalidEpoch {
                current: known.epoch,
                got: header.producer_epoch,
            });
        }
        if header.is_control() {
            return Ok(ProducerCheck::New);
        }
        let last_known = known.last_sequence();
        let in_sequence = if known.epoch == NO_PRODUCER_EPOCH {
            true
        } else if known.epoch != header.producer_epoch {
            first == 0
        } else {
            Some(first) == last_known.checked_add(1) || (first == 0 && last_known == i32::MAX)
        };
        if !in_sequence {
            return Err(ProducerError::OutOfOrderSequence {
                last: last_known,
                got: first,
            });
        }
        if known.transaction_start.is_some() && !header.is_transactional() {
            return Err(ProducerError::TransactionOpen);
        }
        Ok(ProducerCheck::New)
    }

    /// Whether a batch is ahead of its producer's sequence because the log has lost the batches in between. That holds
    /// only for the producer's first batch since `loss_offset`, and for none that overtakes a refused one.
    pub(crate) fn follows_lost_batches(&self, header: &BatchHeader, loss_offset: i64) -> bool {
        let known = self.entries.get(header.producer_id);
        let Some(known) = known.filter(|known| known.precedes(loss_offset)) else {
            return false;
        };
        let (epoch, first) = (header.producer_epoch, header.base_sequence);
        let next = match epoch.cmp(&known.epoch) {
            Ordering::Less => return false,
            Ordering::Equal => known.last_sequence().wrapping_add(1),
            Ordering::Greater => 0,
        };
        let overtakes =
            |&(refused_epoch, refused): &ExpectedSequence| refused_epoch == epoch && is_after(first, refused);
        is_after(first, next)
            && !self.expected.get(&header.producer_id).is_some_and(overtakes)
            && (header.is_transactional() || known.transaction_start.is_none())
    }

    /// Whether a transaction marker may be appended (Kafka: `ProducerAppendInfo.appendEndTxnMarker`).
    ///
    /// With `epoch_bumped` every transaction has its own epoch, below that of its marker (KIP-890), so a late marker
    /// cannot end the next transaction (KIP-1228).
    pub(crate) fn check_marker(
        &self,
        producer_id: i64,
        producer_epoch: i16,
        coordinator_epoch: i32,
        epoch_bumped: bool,
    ) -> Result<(), ProducerError> {
        let Some(known) = self.entries.get(producer_id) else {
            return Ok(());
        };
        let is_late = producer_epoch < known.epoch
            || (epoch_bumped && producer_epoch == known.epoch && known.transaction_start.is_some());
        if is_late {
            return Err(ProducerError::InvalidEpoch {
                current: known.epoch,
                got: producer_epoch,
            });
        }
        if known.coordinator_epoch > coordinator_epoch {
            return Err(ProducerError::CoordinatorFenced {
                current: known.coordinator_epoch,
                got: coordinator_epoch,
            });
        }
        Ok(())
    }

    /// The state of one producer.
    pub(crate) fn get(&self, producer_id: i64) -> Option<ProducerState> {
        let producer = self.entries.get(producer_id)?;
        Some(producer.state(producer_id))
    }

    /// The state before a batch is appended, to restore it if that fails.
    pub(crate) fn undo_for(&self, header: &BatchHeader) -> ProducerUndo {
        let id = header.producer_id;
        let known = self.entries.get(id).copied();
        header
            .has_producer_id()
            .then(|| (id, known.ok_or((header.producer_epoch, header.base_sequence))))
    }

    /// Notes a refused batch that will be sent again.
    pub(crate) fn refused(&mut self, header: &BatchHeader) {
        if header.has_producer_id() && self.entries.get(header.producer_id).is_none() {
            self.expect(header.producer_id, (header.producer_epoch, header.base_sequence));
        }
    }

    /// Like [`ProducerStateManager::refused`], for a producer whose next batch may follow lost ones.
    pub(crate) fn refused_after_loss(&mut self, header: &BatchHeader, loss_offset: i64) {
        let known = self.entries.get(header.producer_id);
        // The retry of a batch that the log has is not appended, and so would be expected for ever.
        let is_next = |known: &ProducerEntry| {
            known.precedes(loss_offset)
                && (known.epoch != header.producer_epoch
                    || is_after(header.base_sequence, known.last_sequence()))
        };
        if known.is_some_and(is_next) {
            self.expect(header.producer_id, (header.producer_epoch, header.base_sequence));
        }
    }

    /// Call it before [`ProducerStateManager::undo`]: the first failed batch of a producer since a loss has to come
    /// first again.
    pub(crate) fn expect_failed_after_loss(
        &mut self,
        undos: impl Iterator<Item = ProducerUndo>,
        loss_offset: i64,
    ) {
        // The state of each producer after the append that is being undone.
        let mut later = BTreeMap::new();
        for (id, before) in undos.flatten() {
            let Ok(before) = before else { continue };
            let after = later.insert(id, before).or_else(|| self.entries.get(id).copied());
            if let Some(after) =
                after.filter(|after| before.precedes(loss_offset) && !after.precedes(loss_offset))
                && let Some(failed) = after.seen().last()
            {
                self.expect(id, (after.epoch, failed.first_sequence()));
            }
        }
    }

    fn expect(&mut self, id: i64, refused: ExpectedSequence) {
        let first = self.expected.entry(id).or_insert(refused);
        if first.0 < refused.0 {
            *first = refused;
        }
        if self.expected.len() > EXPECTED_MAX {
            // Drop the lowest, which is the oldest producer id.
            self.expected.pop_first();
        }
    }

    /// Updates the state for a batch in the log, written by this leader or an earlier one. `control` is the content
    /// of a control batch.
    pub(crate) fn appended(
        &mut self,
        header: &BatchHeader,
        control: Option<ControlRecord>,
    ) -> Option<EndedTransaction> {
        if !header.has_producer_id() {
            return None;
        }
        if header.is_control() {
            return match control? {
                ControlRecord::EndTransaction {
                    commit,
                    coordinator_epoch,
                } => self.end_transaction(header, commit, coordinator_epoch),
                ControlRecord::Other { .. } => None,
            };
        }
        self.expected.remove(&header.producer_id);
        let begins = self.change(header.producer_id, |producer| {
            producer.enter_epoch(header.producer_epoch);
            producer.remember(BatchMetadata {
                last_sequence: header.last_sequence(),
                last_offset: header.last_offset(),
                offset_delta: header.last_offset_delta,
                timestamp_ms: header.max_timestamp_ms,
            });
            let begins = header.is_transactional() && producer.transaction_start.is_none();
            if begins {
                producer.transaction_start = Some(header.base_offset);
            }
            begins
        });
        if begins {
            self.open.insert(header.base_offset);
        }
        self.forget_excess();
        None
    }

    fn end_transaction(
        &mut self,
        header: &BatchHeader,
        commit: bool,
        coordinator_epoch: i32,
    ) -> Option<EndedTransaction> {
        let first_offset = self.change(header.producer_id, |producer| {
            producer.enter_epoch(header.producer_epoch);
            producer.coordinator_epoch = coordinator_epoch;
            producer.last_timestamp_ms = header.max_timestamp_ms;
            producer.transaction_start.take()
        });
        self.forget_excess();
        // A marker without an open transaction is a retry.
        let first_offset = first_offset?;
        self.open.remove(&first_offset);
        let last_offset = header.last_offset();
        self.unreplicated.insert(first_offset);
        self.unreplicated_markers.insert(last_offset, first_offset);
        let last_stable_offset = self.open.first().copied().unwrap_or(last_offset + 1);
        let producer_id = header.producer_id;
        Some(EndedTransaction {
            producer_id,
            first_offset,
            last_offset,
            aborted: !commit,
            last_stable_offset,
        })
    }

    /// Restores the producers to their state before appends that failed, the newest first.
    pub(crate) fn undo(&mut self, undos: impl Iterator<Item = ProducerUndo>, end_offset: i64) {
        for (id, before) in undos.flatten() {
            if let Some(start) = self
                .entries
                .get(id)
                .and_then(|producer| producer.transaction_start)
            {
                self.open.remove(&start);
            }
            match before {
                Ok(producer) => {
                    self.change(id, |now| *now = producer);
                    self.open.extend(producer.transaction_start);
                }
                Err(batch) => {
                    self.remove(id);
                    // A marker has no sequence.
                    if batch.1 != NO_SEQUENCE {
                        self.expect(id, batch);
                    }
                }
            }
        }
        for first_offset in self.unreplicated_markers.split_off(&end_offset).into_values() {
            self.unreplicated.remove(&first_offset);
        }
    }

    /// The start of the first transaction that is open, or that ended at or beyond the high watermark. Everything
    /// below it is stable.
    pub(crate) fn first_unstable_offset(&self) -> Option<i64> {
        let open = self.open.first().copied();
        let ended = self.unreplicated.first().copied();
        [open, ended].into_iter().flatten().min()
    }

    /// The high watermark has moved: transactions whose marker is below it become stable.
    pub(crate) fn replicated(&mut self, high_watermark: i64) {
        while let Some(marker) = self.unreplicated_markers.first_entry()
            && *marker.key() < high_watermark
        {
            self.unreplicated.remove(&marker.remove());
        }
    }

    /// See [`crate::bug::PlantedBug::ForgottenTransaction`].
    pub(crate) fn forget_transactions(&mut self) {
        self.open.clear();
    }

    /// Keeps only the open transactions of these producers.
    pub(crate) fn keep_open(&mut self, producer_ids: &BTreeSet<i64>) {
        for (id, producer) in self.snapshot().iter() {
            if !producer_ids.contains(&id)
                && let Some(start) = producer.transaction_start
            {
                self.change(id, |producer| producer.transaction_start = None);
                self.open.remove(&start);
            }
        }
    }

    /// Changes a producer, which is added if it is unknown.
    fn change<T>(&mut self, id: i64, change: impl FnOnce(&mut ProducerEntry) -> T) -> T {
        let producer = self.entries.entry(id);
        if let Some(offset) = producer.idle_since() {
            self.idle.remove(&(offset, id));
        }
        if let Some(at_ms) = producer.marked_at_ms() {
            self.marked.remove(&(at_ms, id));
        }
        producer.appended_ms = self.now_ms;
        let result = change(producer);
        self.marked
            .extend(producer.marked_at_ms().map(|at_ms| (at_ms, id)));
        self.idle.extend(producer.idle_since().map(|offset| (offset, id)));
        result
    }

    /// The producer that has been idle longest.
    pub(crate) fn longest_idle(&self, now_ms: i64) -> Option<IdleProducer> {
        let firsts = [self.idle.first(), self.marked.first()].into_iter().flatten();
        let candidates = firsts.filter_map(|&(_, id)| {
            let idle_ms = self.entries.get(id)?.idle_ms(now_ms);
            Some(IdleProducer { id, idle_ms })
        });
        candidates.max_by_key(|producer| producer.idle_ms)
    }

    /// Forgets a producer that has no open transaction.
    pub(crate) fn remove(&mut self, id: i64) {
        if let Some(offset) = self.entries.get(id).and_then(ProducerEntry::idle_since) {
            self.idle.remove(&(offset, id));
        }
        if let Some(at_ms) = self.entries.get(id).and_then(ProducerEntry::marked_at_ms) {
            self.marked.remove(&(at_ms, id));
        }
        self.entries.remove(id);
    }

    /// Forgets the least recently active of the idle producers, if there are too many.
    fn forget_excess(&mut self) {
        for order in [&mut self.idle, &mut self.marked] {
            if order.len() > PRODUCERS_MAX
                && let Some((_, id)) = order.pop_first()
            {
                self.entries.remove(id);
            }
        }
    }

    /// Forgets producers that wrote nothing for `expiration_ms` and have no transaction open. Each producer that it
    /// looks at uses one of `budget`. Returns whether it has reached the last one; if not, the next call goes on.
    pub(crate) fn expire(&mut self, now_ms: i64, expiration_ms: i64, budget: &mut usize) -> bool {
        let first_id = self.expires_from.take().unwrap_or(i64::MIN);
        let mut expired = Vec::new();
        for (id, producer) in self.entries.iter_from(first_id) {
            if *budget == 0 {
                self.expires_from = Some(id);
                break;
            }
            *budget -= 1;
            let idle_ms = now_ms.saturating_sub(producer.last_timestamp_ms);
            if producer.transaction_start.is_none() && idle_ms >= expiration_ms {
                expired.push(id);
            }
        }
        for id in expired {
            self.remove(id);
        }
        self.expires_from.is_none()
    }

    /// The producers as they are now. Nothing is copied.
    pub(crate) fn snapshot(&self) -> ProducerMap {
        self.entries.clone()
    }

    /// Reads a snapshot file; `None` when it is damaged.
    pub(crate) fn from_snapshot(mut bytes: &[u8]) -> Option<ProducerStateManager> {
        let content = bytes.get(ENTRIES_AT..)?;
        let version = bytes.try_get_i16().ok()?;
        let crc = bytes.try_get_u32().ok()?;
        if version != SNAPSHOT_VERSION || crc != crc_fast::crc32_iscsi(content) {
            return None;
        }
        let count = usize::try_from(bytes.try_get_i32().ok()?).ok()?;
        if count.checked_mul(ENTRY_BYTES)? != bytes.len() {
            return None;
        }
        let mut producers = ProducerStateManager::default();
        while bytes.has_remaining() {
            let id = bytes.get_i64();
            let producer = producers.entries.entry(id);
            producer.enter_epoch(bytes.get_i16());
            let seen = BatchMetadata {
                last_sequence: bytes.get_i32(),
                last_offset: bytes.get_i64(),
                offset_delta: bytes.get_i32(),
                timestamp_ms: bytes.get_i64(),
            };
            producer.coordinator_epoch = bytes.get_i32();
            let transaction_start = bytes.get_i64();
            if seen.last_offset >= 0 {
                producer.remember(seen);
            }
            producer.last_timestamp_ms = seen.timestamp_ms;
            if transaction_start >= 0 {
                producer.transaction_start = Some(transaction_start);
                producers.open.insert(transaction_start);
            }
        }
        let idle = |(id, producer): (i64, &ProducerEntry)| Some((producer.idle_since()?, id));
        producers.idle = producers.entries.iter().filter_map(idle).collect();
        let marked = |(id, producer): (i64, &ProducerEntry)| Some((producer.marked_at_ms()?, id));
        producers.marked = producers.entries.iter().filter_map(marked).collect();
        Some(producers)
    }
}

/// Whether a sequence comes after another one. They wrap, so the shorter way between them counts.
fn is_after(sequence: i32, other: i32) -> bool {
    (1..1 << 30).contains(&(sequence.wrapping_sub(other) & i32::MAX))
}

#[cfg(test)]
mod tests;
