//! The pending output of a coordinator partition: records that are not committed yet, and the responses that depend on
//! them.
//!
//! Each response waits for every record that its coordinator partition produced before it, even if the request was
//! read-only. So no client ever sees a state that a crash would undo.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::ops::Range;

use bytes::Bytes;
use klamm_protocol::EncodeError;
use klamm_protocol::record::{Batch, BatchBuilder, BatchHeader, Compression, NO_SEQUENCE};
use klamm_storage::bug::PlantedBug;

/// An upper bound on the bytes that a record's lengths, deltas and attributes take in a batch.
const RECORD_OVERHEAD_BYTES: usize = 32;

/// A [`RecordSeries`] fills a batch up to this size, and waits while this many bytes are uncommitted. All partitions of
/// a coordinator may write such a batch in the same event.
const SERIES_BYTES: usize = 64 << 10;

/// A sequence of records that are encoded lazily, about one batch for each event. A small request can cause millions of
/// records.
pub(crate) trait RecordSeries: Debug + Send {
    fn next(&mut self) -> Option<Result<CoordinatorRecord, EncodeError>>;
}

/// A record that will be appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CoordinatorRecord {
    pub timestamp_ms: i64,
    pub key: Bytes,
    pub value: Option<Bytes>,
}

impl CoordinatorRecord {
    /// An upper bound on the record's size in a batch.
    pub(crate) fn size(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len) + RECORD_OVERHEAD_BYTES
    }

    /// Whether it fits into a batch of this size.
    pub(crate) fn fits(&self, batch_bytes_max: usize) -> bool {
        BatchHeader::SIZE + self.size() <= batch_bytes_max
    }
}

/// The producer id and epoch of the transaction that a record belongs to.
pub(super) type ProducerEpoch = (i64, i16);

/// An entry that waits to be put into a batch.
#[derive(Debug)]
enum OutboxEntry {
    /// A record, and its transaction if it has one. Consecutive records of the same transaction, or of none, share a
    /// batch.
    Record(Option<ProducerEpoch>, CoordinatorRecord),
    /// The next record of a series, and the rest. The whole series counts as one record.
    Series(CoordinatorRecord, Box<dyn RecordSeries>),
    /// A transaction marker.
    Marker(Box<Batch>),
}

impl OutboxEntry {
    /// The entry's next record, with its transaction; `None` for a marker.
    fn record(&self) -> Option<(Option<ProducerEpoch>, &CoordinatorRecord)> {
        match self {
            OutboxEntry::Record(producer, record) => Some((*producer, record)),
            OutboxEntry::Series(record, _) => Some((None, record)),
            OutboxEntry::Marker(_) => None,
        }
    }
}

/// The pending records and responses of one coordinator partition, in order.
#[derive(Debug)]
pub(crate) struct Outbox<R> {
    /// Entries that are not in a batch yet.
    unbatched: VecDeque<OutboxEntry>,
    /// The number of markers in `unbatched`.
    markers: usize,
    /// Batches that are not committed yet, oldest first.
    in_flight: VecDeque<InFlightBatch>,
    /// How many records were produced so far, and how many of them are committed. `committed <= produced`.
    produced: u64,
    committed: u64,
    /// The latest run of records whose only purpose is to prove leadership, counted like `produced`.
    proofs: Range<u64>,
    high_watermark: i64,
    /// Responses, each with the number of records that must be committed before it is sent. The numbers are in
    /// ascending order.
    replies: VecDeque<(u64, R)>,
    /// Set if a record could not be encoded. The log can then never match the state in memory.
    failure: Option<EncodeError>,
}

/// A batch that is not committed yet.
#[derive(Debug)]
struct InFlightBatch {
    /// The value that [`Outbox::committed`] takes when this batch is committed.
    produced: u64,
    /// The offset of its last record; `None` until it is appended.
    last_offset: Option<i64>,
    bytes: usize,
}

impl<R> Default for Outbox<R> {
    fn default() -> Outbox<R> {
        Outbox {
            unbatched: VecDeque::new(),
            markers: 0,
            in_flight: VecDeque::new(),
            produced: 0,
            committed: 0,
            proofs: 0..0,
            high_watermark: 0,
            replies: VecDeque::new(),
            failure: None,
        }
    }
}

impl<R> Outbox<R> {
    /// Creates the outbox of a coordinator partition that was loaded from the records below `log_end_offset`. The last
    /// of them may not be committed yet, so responses wait for it.
    pub(crate) fn after_loading(log_end_offset: i64) -> Outbox<R> {
        let last_offset = Some(log_end_offset - 1);
        Outbox {
            produced: 1,
            in_flight: [InFlightBatch {
                produced: 1,
                last_offset,
                bytes: 0,
            }]
            .into(),
            ..Outbox::default()
        }
    }

    /// Adds a record.
    pub(crate) fn record(&mut self, record: CoordinatorRecord) {
        self.produced += 1;
        self.unbatched.push_back(OutboxEntry::Record(None, record));
    }

    /// Adds the record for a change that can no longer be refused. If the record could not be encoded, the coordinator
    /// partition fails and has to be reloaded. The lengths in requests are limited so that this does not happen.
    pub(crate) fn record_or_fail(&mut self, record: Result<CoordinatorRecord, EncodeError>) {
        match record {
            Ok(record) => self.record(record),
            Err(error) => self.failure = Some(error),
        }
    }

    /// Adds many records, for a change that cannot be refused any more. Later records wait behind them.
    pub(crate) fn series(&mut self, series: impl RecordSeries + 'static) {
        if let Some(entry) = self.advance(Box::new(series)) {
            self.produced += 1;
            self.unbatched.push_back(entry);
        }
    }

    /// Encodes the next record of a series, if it has one.
    fn advance(&mut self, mut series: Box<dyn RecordSeries>) -> Option<OutboxEntry> {
        let record = series.next()?.map_err(|error| self.failure = Some(error));
        Some(OutboxEntry::Series(record.ok()?, series))
    }

    /// The encoding error that has made the coordinator partition unusable, if any.
    pub(crate) fn failure(&self) -> Option<&EncodeError> {
        self.failure.as_ref()
    }

    /// Adds a record that becomes valid when its transaction is committed.
    pub(super) fn transactional_record(&mut self, producer: ProducerEpoch, record: CoordinatorRecord) {
        self.produced += 1;
        self.unbatched
            .push_back(OutboxEntry::Record(Some(producer), record));
    }

    /// Adds a transaction marker. It is appended in this event, after all series before it: producers are checked
    /// against the log. If it waited here, a fenced producer could commit offsets that follow the marker and belong to
    /// no transaction.
    pub(crate) fn marker(&mut self, marker: Batch) {
        self.markers += 1;
        self.produced += 1;
        self.unbatched.push_back(OutboxEntry::Marker(Box::new(marker)));
    }

    /// The number of records produced so far. Callers compare it to see whether there are new ones.
    pub(crate) fn produced(&self) -> u64 {
        self.produced
    }

    /// Makes the next responses wait for a write, which a coordinator that was replaced cannot commit. `no_change` is a
    /// record without any effect. It is left out if other records are about to be appended.
    ///
    /// A new leader comes from the ISR and no longer fetches from this broker. So the responses wait until this broker
    /// learns of the new leader, and then become NOT_COORDINATOR. This works without the controller.
    pub(crate) fn prove_leadership(&mut self, no_change: Result<CoordinatorRecord, EncodeError>) {
        if !self.unbatched.is_empty() {
            return;
        }
        if self.proofs.end < self.produced {
            self.proofs.start = self.produced;
        }
        self.record_or_fail(no_change);
        self.proofs.end = self.produced;
    }

    /// Releases the waiting responses if every uncommitted record is only a proof of leadership.
    pub(crate) fn waive_proofs(&mut self) {
        if self.proofs.start <= self.committed && self.proofs.end == self.produced {
            self.committed = self.produced;
        }
    }

    /// Adds a response that is sent once all records so far are committed.
    pub(crate) fn reply(&mut self, reply: R) {
        self.replies.push_back((self.produced, reply));
    }

    /// Takes the next batch: as many records as fit into `bytes_max`, at least one, all of the same transaction or of
    /// none. After `None`, call it again when there are new records or a batch is committed.
    pub(crate) fn take_batch(&mut self, bytes_max: usize) -> Option<Batch> {
        let in_flight = || self.in_flight.iter().map(|flight| flight.bytes).sum::<usize>();
        if matches!(self.unbatched.front()?, OutboxEntry::Series(..))
            && self.markers == 0
            && in_flight() >= SERIES_BYTES
        {
            return None;
        }
        let batch = match self.pop()? {
            OutboxEntry::Marker(marker) => {
                self.markers -= 1;
                *marker
            }
            OutboxEntry::Record(producer, first) => self.take_records(producer, &first, bytes_max),
            OutboxEntry::Series(..) => unreachable!("`pop` takes a series apart"),
        };
        self.in_flight.push_back(InFlightBatch {
            produced: self.produced - self.unbatched.len() as u64,
            last_offset: None,
            bytes: batch.size(),
        });
        Some(batch)
    }

    /// Takes the next record or marker. The rest of a series stays in front.
    fn pop(&mut self) -> Option<OutboxEntry> {
        match self.unbatched.pop_front()? {
            OutboxEntry::Series(record, rest) => {
                if let Some(rest) = self.advance(rest) {
                    self.unbatched.push_front(rest);
                }
                Some(OutboxEntry::Record(None, record))
            }
            other => Some(other),
        }
    }

    fn take_records(
        &mut self,
        producer: Option<ProducerEpoch>,
        first: &CoordinatorRecord,
        bytes_max: usize,
    ) -> Batch {
        let mut batch = BatchBuilder::new(Compression::None);
        if let Some((producer_id, producer_epoch)) = producer {
            batch
                .producer(producer_id, producer_epoch, NO_SEQUENCE)
                .transactional();
        }
        let mut bytes = BatchHeader::SIZE + first.size();
        batch.append(first.timestamp_ms, Some(&first.key), first.value.as_deref());
        while let Some((record_producer, record)) = self.unbatched.front().and_then(OutboxEntry::record)
            && record_producer == producer
            && bytes + record.size() <= bytes_max
            && (bytes < SERIES_BYTES || !matches!(self.unbatched.front(), Some(OutboxEntry::Series(..))))
        {
            bytes += record.size();
            batch.append(record.timestamp_ms, Some(&record.key), record.value.as_deref());
            self.pop();
        }
        batch.finish()
    }

    /// Records that the oldest batch without an offset was appended, with its last record at `last_offset`.
    pub(crate) fn appended(&mut self, last_offset: i64) {
        let flight = self
            .in_flight
            .iter_mut()
            .find(|flight| flight.last_offset.is_none());
        flight.expect("the log takes only what it was given").last_offset = Some(last_offset);
        self.advance_committed();
    }

    /// Records the log's high watermark, which never falls.
    pub(crate) fn committed(&mut self, high_watermark: i64) {
        self.high_watermark = self.high_watermark.max(high_watermark);
        self.advance_committed();
    }

    fn advance_committed(&mut self) {
        while let Some(InFlightBatch {
            produced,
            last_offset: Some(last_offset),
            ..
        }) = self.in_flight.front()
        {
            if *last_offset >= self.high_watermark && !PlantedBug::EarlyCommit.is_on() {
                break;
            }
            self.committed = self.committed.max(*produced);
            self.in_flight.pop_front();
        }
    }

    /// Takes the next response whose records are committed.
    pub(crate) fn take_reply(&mut self) -> Option<R> {
        let (waits_for, _) = self.replies.front()?;
        if *waits_for > self.committed {
            return None;
        }
        self.replies.pop_front().map(|(_, reply)| reply)
    }

    /// Takes all responses that still wait. This broker will not commit their records.
    pub(crate) fn into_replies(self) -> impl Iterator<Item = R> {
        self.replies.into_iter().map(|(_, reply)| reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waived_proof_lets_no_response_pass_a_record_that_is_not_committed() {
        let record = || CoordinatorRecord {
            timestamp_ms: 0,
            key: Bytes::new(),
            value: None,
        };
        for is_proof_first in [true, false] {
            let mut outbox = Outbox::default();
            for is_proof in [is_proof_first, !is_proof_first] {
                match is_proof {
                    true => outbox.prove_leadership(Ok(record())),
                    false => outbox.record(record()),
                }
                assert!(outbox.take_batch(1_000).is_some());
            }
            outbox.reply(());
            outbox.waive_proofs();
            assert_eq!(outbox.take_reply(), None);
        }
    }
}
