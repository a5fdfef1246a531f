//! Which records a compaction keeps, by the rules of [its module](super). It knows neither files nor objects: the disk
//! and the [tier](crate::tier) both give it their batches in order, first to collect the keys and then to filter the
//! records.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use klamm_protocol::record::{
    Batch, BatchBuilder, BatchHeader, INFLATE_LIMIT_BYTES, InflateError, Record, RecordsError,
};
use sha2::{Digest, Sha256};

use crate::bug::PlantedBug;
use crate::producers::{EndedTransaction, ProducerMap};

/// The memory that a key needs in addition to its bytes.
const KEY_OVERHEAD_BYTES: usize = 80;
/// A key of this length or more is remembered by its digest. Otherwise one compressed key could fill the memory, and each
/// compaction would advance by a single batch.
const LONG_KEY_BYTES: usize = 256;
/// A batch that is built again may have twice its size, and this many bytes more.
const GROWTH_BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 1 << 20 };

/// The records of one batch take at most this much memory, however small each of them is.
const RECORDS_BYTES_MAX: usize = if cfg!(test) { 64 << 10 } else { 512 << 20 };
/// The memory that a record and a header need in addition to their bytes.
const RECORD_OVERHEAD_BYTES: usize = 200;
const HEADER_OVERHEAD_BYTES: usize = 80;

/// Aborted transactions by producer id and offset of the marker.
pub(crate) type AbortedByMarker = BTreeMap<(i64, i64), EndedTransaction>;

pub(crate) fn by_marker(aborted: impl IntoIterator<Item = EndedTransaction>) -> AbortedByMarker {
    let keyed = |ended: EndedTransaction| ((ended.producer_id, ended.last_offset), ended);
    aborted.into_iter().map(keyed).collect()
}

/// The aborted transaction that a batch belongs to.
pub(crate) fn abort_of<'a>(
    header: &BatchHeader,
    aborted: &'a AbortedByMarker,
) -> Option<&'a EndedTransaction> {
    // A producer's transactions never overlap.
    let from = (header.producer_id, header.base_offset);
    let (_, next) = aborted.range(from..=(header.producer_id, i64::MAX)).next()?;
    (header.is_transactional() && next.first_offset <= header.base_offset).then_some(next)
}

/// The newest offset of each key, as far as keys fit into memory.
pub(crate) struct OffsetMap {
    /// By [`short_key`].
    offsets: BTreeMap<Box<[u8]>, i64>,
    /// The map covers all keys from the first dirty offset up to this one.
    pub end: i64,
    used_bytes: usize,
    memory_bytes: usize,
}

impl OffsetMap {
    pub(crate) fn new(first_dirty: i64, memory_bytes: usize) -> OffsetMap {
        OffsetMap {
            offsets: BTreeMap::new(),
            end: first_dirty,
            used_bytes: 0,
            memory_bytes,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.used_bytes > self.memory_bytes
    }

    /// Adds the keys of the next batch. `load` is called if they count.
    pub(crate) fn add<E>(
        &mut self,
        header: &BatchHeader,
        aborted: &AbortedByMarker,
        load: impl FnOnce() -> Result<Batch, E>,
    ) -> Result<(), E> {
        self.end = header.last_offset() + 1;
        if header.is_control() || abort_of(header, aborted).is_some() {
            return Ok(());
        }
        for record in records(&load()?).known().into_iter().flatten() {
            let Some(key) = &record.key else { continue };
            let key = short_key(key);
            let offset = header.base_offset + i64::from(record.offset_delta);
            if let Some(known) = self.offsets.get_mut(&key[..]) {
                *known = offset;
            } else {
                self.used_bytes += key.len() + KEY_OVERHEAD_BYTES;
                self.offsets.insert(key.to_vec().into(), offset);
            }
        }
        Ok(())
    }
}

/// When tombstones and markers are removed.
pub(crate) struct TombstoneExpiry {
    pub now_ms: i64,
    pub delete_retention_ms: i64,
    /// Tombstones and markers from this offset on stay.
    pub replicated_end: i64,
    /// From this offset on, a batch gets no delete horizon and loses the one that it has: its `delete.retention.ms` has
    /// not begun.
    pub horizons_end: i64,
}

impl TombstoneExpiry {
    /// The delete horizon that a batch should have. `expires` says that it has a tombstone or marker to remove after
    /// the horizon.
    fn horizon_ms(&self, header: &BatchHeader, expires: bool) -> Option<i64> {
        let fresh_ms = expires.then_some(self.now_ms.saturating_add(self.delete_retention_ms));
        let horizon_ms = header.delete_horizon_ms().or(fresh_ms);
        horizon_ms.filter(|_| header.last_offset() < self.horizons_end)
    }

    /// Whether the tombstones or the marker of a batch may go: consumers have had their time, and all replicas have it.
    fn has_expired(&self, header: &BatchHeader) -> bool {
        let is_over = |horizon_ms| horizon_ms <= self.now_ms;
        self.horizon_ms(header, false).is_some_and(is_over) && header.last_offset() < self.replicated_end
    }
}

/// What compaction does with a batch.
pub(crate) enum BatchRetention {
    Keep,
    Drop,
    Replace(Box<Batch>),
}

/// The state of one compaction pass over a log, from its beginning.
pub(crate) struct CompactionFilter {
    pub newest: OffsetMap,
    /// The aborted transactions: at least those that the next batch may belong to.
    pub aborted: AbortedByMarker,
    /// The batch that ends at this offset stays, emptied if necessary.
    pub kept_end: Option<i64>,
    expiry: TombstoneExpiry,
    producers: ProducerMap,
    /// The last offset of each batch that its producer may send again, and that must then be recognised as a
    /// duplicate.
    remembered: BTreeSet<i64>,
    /// Producers with batches in a transaction whose marker is still to come.
    pub in_transaction: BTreeSet<i64>,
    /// The offsets of the records that replace others in this pass.
    replacing: BTreeSet<i64>,
    /// A batch was too large to decode, or to build again. From there on tombstones stay, because one of them may delete a key
    /// in that batch.
    keeps_tombstones: bool,
}

impl CompactionFilter {
    /// The log has to be able to restore `producers` from the batches that stay.
    pub(crate) fn new(
        newest: OffsetMap,
        producers: ProducerMap,
        expiry: TombstoneExpiry,
    ) -> CompactionFilter {
        CompactionFilter {
            newest,
            aborted: AbortedByMarker::new(),
            kept_end: None,
            expiry,
            remembered: producers.remembered(),
            producers,
            in_transaction: BTreeSet::new(),
            replacing: BTreeSet::new(),
            keeps_tombstones: false,
        }
    }

    /// Decides on the next batch. `load` is called if its records matter.
    pub(crate) fn decide<E>(
        &mut self,
        header: &BatchHeader,
        load: impl FnOnce() -> Result<Batch, E>,
    ) -> Result<BatchRetention, E> {
        if header.is_control() {
            return self.decide_marker(header, load);
        }
        if header.is_transactional() {
            self.in_transaction.insert(header.producer_id);
        }
        let CompactionFilter {
            expiry,
            newest,
            aborted,
            kept_end,
            remembered,
            replacing,
            keeps_tombstones,
            ..
        } = self;
        let is_remembered = header.has_producer_id() && remembered.contains(&header.last_offset())
            || *kept_end == Some(header.last_offset() + 1);
        if header.record_count == 0 {
            return Ok(if is_remembered {
                BatchRetention::Keep
            } else {
                BatchRetention::Drop
            });
        }
        let gone = abort_of(header, aborted).is_some();
        if header.base_offset >= newest.end && !gone {
            // No key of it was collected: the next compaction decides.
            return Ok(BatchRetention::Keep);
        }
        let all = match records(&load()?) {
            BatchContent::Records(all) => all,
            BatchContent::Unreadable => return Ok(BatchRetention::Keep),
            BatchContent::TooLarge => {
                *keeps_tombstones = true;
                return Ok(BatchRetention::Keep);
            }
        };
        let (count, outgrows) = (all.len(), !gone && would_outgrow(header, &all));
        let tombstones_stay = *keeps_tombstones || !expiry.has_expired(header);
        let stays = |record: &Record| {
            let offset = header.base_offset + i64::from(record.offset_delta);
            let Some(key) = &record.key else { return false };
            let newest = newest.offsets.get(&*short_key(key)).copied();
            let later =
                newest.filter(|newest| offset < *newest || offset == *newest && PlantedBug::LostKey.is_on());
            replacing.extend(later);
            !gone
                && later.is_none()
                && (record.value.is_some() || tombstones_stay || replacing.contains(&offset))
        };
        let kept: Vec<Record> = all.into_iter().filter(stays).collect();
        if kept.is_empty() && !is_remembered {
            return Ok(BatchRetention::Drop);
        }
        if outgrows && !kept.is_empty() {
            *keeps_tombstones = true;
            return Ok(BatchRetention::Keep);
        }
        let has_tombstone = kept
            .iter()
            .any(|record| record.key.is_some() && record.value.is_none());
        let horizon = expiry.horizon_ms(header, has_tombstone);
        if kept.len() == count && horizon == header.delete_horizon_ms() {
            return Ok(BatchRetention::Keep);
        }
        Ok(BatchRetention::Replace(Box::new(rebuild(header, &kept, horizon))))
    }

    /// Kafka: `CleanedTransactionMetadata.onControlBatchRead`.
    fn decide_marker<E>(
        &mut self,
        header: &BatchHeader,
        load: impl FnOnce() -> Result<Batch, E>,
    ) -> Result<BatchRetention, E> {
        let ends_something = self.in_transaction.remove(&header.producer_id);
        let tells_of_producer = self
            .producers
            .has_only_markers(header.producer_id, header.producer_epoch);
        let expires = !ends_something && !tells_of_producer && header.is_transactional();
        if expires && self.expiry.has_expired(header) {
            return Ok(BatchRetention::Drop);
        }
        let horizon = self.expiry.horizon_ms(header, expires);
        if horizon == header.delete_horizon_ms() || header.base_offset >= self.newest.end {
            return Ok(BatchRetention::Keep);
        }
        let records = records(&load()?).known().unwrap_or_default();
        Ok(BatchRetention::Replace(Box::new(rebuild(
            header, &records, horizon,
        ))))
    }
}

/// The batch with fewer records, at the same offsets, for the same producer.
fn rebuild(header: &BatchHeader, records: &[Record], delete_horizon_ms: Option<i64>) -> Batch {
    let codec = header
        .compression()
        .expect("its records were read, so the codec is known");
    let mut builder = BatchBuilder::new(codec);
    builder.at(header.base_offset, header.leader_epoch);
    builder.producer(header.producer_id, header.producer_epoch, header.base_sequence);
    if header.is_transactional() {
        builder.transactional();
    }
    if header.is_control() {
        builder.control();
    }
    if let Some(horizon_ms) = delete_horizon_ms {
        builder.delete_horizon(horizon_ms);
    }
    for record in records {
        builder.append_record(record);
    }
    builder.last_offset_delta(header.last_offset_delta);
    let mut batch = builder.finish();
    if header.attributes.is_log_append_time() {
        batch.set_log_append_time(header.max_timestamp_ms);
    }
    batch
}

/// Whether a batch would grow too much if it were built again. Its producer may have compressed it far better, and each
/// invalid byte in the key of a header becomes three.
///
/// This depends on the batch alone, so every compaction finds the same. Otherwise a later one would remove the tombstones
/// for records that an earlier one had to leave.
fn would_outgrow(header: &BatchHeader, records: &[Record]) -> bool {
    let most = 2 * header.total_size() + GROWTH_BYTES_MAX;
    let plain: usize = records.iter().map(|record| bytes_of(record, 2)).sum();
    plain > INFLATE_LIMIT_BYTES || (plain > most && rebuild(header, records, None).size() > most)
}

/// A key as compaction remembers it. A digest is padded to a length that no other key has.
fn short_key(key: &[u8]) -> Cow<'_, [u8]> {
    if key.len() < LONG_KEY_BYTES {
        return Cow::Borrowed(key);
    }
    let mut digest = Sha256::digest(key).to_vec();
    digest.resize(LONG_KEY_BYTES, 0);
    Cow::Owned(digest)
}

/// The decoded content of a batch.
enum BatchContent {
    Records(Vec<Record>),
    /// The checksum is right, but the records cannot be decoded. The producer sent them like this; the log is
    /// not damaged.
    Unreadable,
    /// Consumers can read it, but it needs more memory than a compaction may take.
    TooLarge,
}

impl BatchContent {
    fn known(self) -> Option<Vec<Record>> {
        match self {
            BatchContent::Records(records) => Some(records),
            BatchContent::Unreadable | BatchContent::TooLarge => None,
        }
    }
}

fn records(batch: &Batch) -> BatchContent {
    let header = batch.header();
    let unreadable = |error| match error {
        RecordsError::Inflate(InflateError::TooLarge { .. }) | RecordsError::HeadersTooLarge { .. } => {
            BatchContent::TooLarge
        }
        _ => BatchContent::Unreadable,
    };
    let all = match batch.records(INFLATE_LIMIT_BYTES) {
        Ok(all) => all,
        Err(error) => return unreadable(error),
    };
    let (mut records, mut used_bytes) = (Vec::<Record>::new(), 0);
    for record in all {
        let record = match record {
            Ok(record) => record,
            Err(error) => return unreadable(error),
        };
        let after = records.last().map_or(-1, |last| last.offset_delta);
        if record.offset_delta <= after || record.offset_delta > header.last_offset_delta {
            return BatchContent::Unreadable;
        }
        used_bytes += RECORD_OVERHEAD_BYTES + bytes_of(&record, HEADER_OVERHEAD_BYTES);
        if used_bytes > RECORDS_BYTES_MAX {
            return BatchContent::TooLarge;
        }
        records.push(record);
    }
    BatchContent::Records(records)
}

/// The bytes of a record's fields, with this many more for each header.
fn bytes_of(record: &Record, header_bytes: usize) -> usize {
    let bytes = |field: &Option<Bytes>| field.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter();
    let headers = headers.map(|(key, value)| header_bytes + key.len() + bytes(value));
    bytes(&record.key) + bytes(&record.value) + headers.sum::<usize>()
}
