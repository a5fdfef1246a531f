//! [`RecordDecoder`]: decodes the records of Fetch responses, up to a limit on their memory. Pure.

use std::collections::BTreeSet;
use std::fmt;

use klamm_protocol::messages::fetch::AbortedTransaction;
use klamm_protocol::record::control::ControlRecord;
use klamm_protocol::record::{Batch, BatchError, Batches, INFLATE_LIMIT_BYTES, RecordIter};
use klamm_protocol::{Records, Str};
use klamm_support::memory::SETTING;

use super::ConsumedRecord;

/// The decoder keeps its place in a batch once it has decompressed this much of it. Starting such a batch over for each
/// response would take quadratic time.
const OPEN_BATCH_BYTES_MIN: usize = 2 << 20;

/// The limits for decoding one response.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DecodeLimits {
    /// The memory of all records. The record that reaches it is the last one.
    pub bytes_max: usize,
    /// The response ends before a larger record, which has to wait for more memory.
    pub deferred_above: usize,
    /// A larger record is an error.
    pub rejected_above: usize,
}

impl DecodeLimits {
    /// Limits under which a record may have any size.
    pub(crate) fn of_all(bytes_max: usize) -> DecodeLimits {
        DecodeLimits {
            bytes_max,
            deferred_above: usize::MAX,
            rejected_above: usize::MAX,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct RecordDecoder {
    limits: DecodeLimits,
    /// The size of the largest record that the last [`RecordDecoder::read`] has decoded or deferred; 0 without one.
    pub largest_record_bytes: usize,
    /// The memory of the records of the present response.
    decoded_bytes: usize,
    /// The size of their batches; of a batch that was partly read, in proportion.
    encoded_bytes: usize,
    pub open_batch: Option<Box<OpenBatch>>,
}

/// A large batch that was partly read.
pub(super) struct OpenBatch {
    /// The topic, the partition, the batch's first offset and checksum, and the next offset.
    key: (Str, i32, i64, u32, i64),
    rest: RecordIter,
}

impl OpenBatch {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.rest.memory_bytes()
    }
}

impl fmt::Debug for OpenBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OpenBatch").field(&self.key).finish()
    }
}

impl RecordDecoder {
    /// Begins a response.
    pub(crate) fn begin(&mut self, limits: DecodeLimits) {
        (self.limits, self.decoded_bytes, self.encoded_bytes) = (limits, 0, 0);
    }

    pub(crate) fn decoded_bytes(&self) -> usize {
        self.decoded_bytes
    }

    /// Whether the response has reached its limit, so that its other records are left out.
    pub(crate) fn is_full(&self) -> bool {
        self.decoded_bytes >= self.limits.bytes_max
    }

    /// By which factor the records of this response have grown; `None` without records.
    pub(crate) fn expansion(&self) -> Option<usize> {
        (self.decoded_bytes > 0).then(|| self.decoded_bytes.div_ceil(self.encoded_bytes.max(1)))
    }

    /// Decodes the records from `offset` on, and adds them to `records`. Returns where to continue, which may be within
    /// a batch, and the leader epoch of the last batch; `None` if no batch was read.
    ///
    /// Skips earlier records: a response begins with the whole batch that holds the offset. It may end in the middle of
    /// a batch. Skips the records of the `aborted` transactions, each up to its marker (KIP-98), and all control records.
    ///
    /// # Errors
    /// If the first records are damaged or too large. Records before those are returned first, and the error comes with
    /// the next Fetch.
    pub(crate) fn read(
        &mut self,
        topic: &Str,
        partition: i32,
        offset: i64,
        batches: &Records,
        aborted: &[AbortedTransaction],
        records: &mut Vec<ConsumedRecord>,
    ) -> Result<Option<(i64, i32)>, String> {
        let mut aborted: Vec<(i64, i64)> = aborted.iter().map(|a| (a.first_offset, a.producer_id)).collect();
        aborted.sort_unstable();
        let mut upcoming = aborted.into_iter().peekable();
        let mut aborting = BTreeSet::new();
        let mut next_offset = None;
        self.largest_record_bytes = 0;
        let mut batches = Batches::new(batches.to_bytes());
        while !self.is_full()
            && let Some(batch) = batches.next()
        {
            let batch = match batch {
                Ok(batch) => batch,
                // A broker may cut any batch but the first of its response.
                Err(BatchError::Truncated { .. }) if self.encoded_bytes > 0 => break,
                Err(error) if next_offset.is_none() => return Err(error.to_string()),
                Err(_) => break,
            };
            let header = batch.header();
            while let Some((_, producer)) = upcoming.next_if(|(first, _)| *first <= header.last_offset()) {
                aborting.insert(producer);
            }
            let mut end = header.last_offset().saturating_add(1);
            if header.is_control() {
                if let Ok(ControlRecord::EndTransaction { commit: false, .. }) = ControlRecord::of(&batch) {
                    aborting.remove(&header.producer_id);
                }
            } else if !(header.is_transactional() && aborting.contains(&header.producer_id)) {
                let before = records.len();
                match self.add_records(topic, partition, offset, &batch, records) {
                    Ok(stopped_at) => end = stopped_at,
                    Err(error) => {
                        records.truncate(before);
                        return next_offset.map(Some).ok_or(error);
                    }
                }
            }
            if end <= offset.max(header.base_offset) && self.is_full() {
                break;
            }
            self.encoded_bytes += share_of(&batch, offset, end);
            next_offset = Some((end.max(offset), header.leader_epoch));
        }
        Ok(next_offset)
    }

    /// Adds the records of a batch up to the limit. Returns the offset after the part that was read.
    fn add_records(
        &mut self,
        topic: &Str,
        partition: i32,
        offset: i64,
        batch: &Batch,
        records: &mut Vec<ConsumedRecord>,
    ) -> Result<i64, String> {
        let header = batch.header();
        let key = |next_offset| {
            (
                topic.clone(),
                partition,
                header.base_offset,
                header.crc,
                next_offset,
            )
        };
        let (mut rest, mut inflated_bytes) = match self.open_batch.take_if(|open| open.key == key(offset)) {
            Some(open) => (open.rest, OPEN_BATCH_BYTES_MIN),
            None => {
                let rest = batch.records_from(offset, INFLATE_LIMIT_BYTES);
                (rest.map_err(|error| error.to_string())?, 0)
            }
        };
        rest.limit_records(self.limits.deferred_above.min(self.limits.rejected_above));
        rest.limit_headers(self.limits.rejected_above);
        let before = records.len();
        let stopped_at = loop {
            let Some(record) = rest.next() else {
                let Some(record) = rest.oversized() else {
                    return Ok(header.last_offset().saturating_add(1));
                };
                let at = header.base_offset.saturating_add(i64::from(record.offset_delta));
                if record.bytes <= self.limits.rejected_above {
                    self.largest_record_bytes = record.bytes;
                } else if records.len() == before {
                    return Err(too_large(at, record.bytes, self.limits.rejected_above));
                }
                self.limits.bytes_max = 0;
                break at;
            };
            let record = record.map_err(|error| error.to_string())?;
            let at = header.base_offset.saturating_add(i64::from(record.offset_delta));
            if at < offset {
                continue;
            }
            let record = ConsumedRecord {
                topic: topic.clone(),
                partition,
                offset: at,
                timestamp_ms: record.timestamp_ms,
                key: record.key,
                value: record.value,
                headers: record.headers,
            };
            let bytes = record.memory_bytes();
            records.push(record);
            self.decoded_bytes += bytes;
            inflated_bytes += bytes;
            self.largest_record_bytes = self.largest_record_bytes.max(bytes);
            if self.is_full() && at < header.last_offset() {
                break at + 1;
            }
        };
        if inflated_bytes + rest.skipped_bytes() >= OPEN_BATCH_BYTES_MIN {
            let key = key(stopped_at);
            self.open_batch = Some(Box::new(OpenBatch { key, rest }));
        }
        Ok(stopped_at)
    }
}

fn too_large(offset: i64, bytes: usize, bytes_max: usize) -> String {
    format!(
        "the record at offset {offset} has {bytes} bytes, and the memory limit allows {bytes_max}. Raise {SETTING} or \
         the container's memory limit"
    )
}

/// The share of a batch's size that belongs to the offsets from `start` to `end`, in bytes. It is at least 1.
fn share_of(batch: &Batch, start: i64, end: i64) -> usize {
    let header = batch.header();
    let count = |from: i64, to: i64| usize::try_from(to.saturating_sub(from)).unwrap_or(0);
    let read = count(start.max(header.base_offset), end);
    let all = count(header.base_offset, header.last_offset()) + 1;
    (batch.size().saturating_mul(read) / all).max(1)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use klamm_protocol::record::{BatchBuilder, Compression, control};

    use super::*;

    fn batch(base_offset: i64, producer: Option<i64>, values: &[&str]) -> Bytes {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.at(base_offset, 0);
        if let Some(producer) = producer {
            batch.producer(producer, 0, 0).transactional();
        }
        for value in values {
            batch.append(0, None, Some(value.as_bytes()));
        }
        batch.finish().to_bytes()
    }

    fn marker(base_offset: i64, producer: i64, commit: bool) -> Bytes {
        let mut batch = control::end_transaction(0, producer, 0, commit, 0);
        batch.assign(base_offset, 0);
        batch.to_bytes()
    }

    fn decoder(bytes_max: usize) -> RecordDecoder {
        let mut decoder = RecordDecoder::default();
        decoder.begin(DecodeLimits::of_all(bytes_max));
        decoder
    }

    fn reads(offset: i64, parts: &[Bytes], aborted: &[(i64, i64)]) -> (String, Option<i64>) {
        let records = Records::from_parts(parts.to_vec());
        let aborted: Vec<_> = aborted
            .iter()
            .map(|&(producer_id, first_offset)| AbortedTransaction {
                producer_id,
                first_offset,
            })
            .collect();
        let mut fetched = Vec::new();
        let next_offset = decoder(usize::MAX)
            .read(&"t".into(), 0, offset, &records, &aborted, &mut fetched)
            .unwrap();
        let value = |record: &ConsumedRecord| {
            let value = String::from_utf8(record.value.clone().unwrap().to_vec()).unwrap();
            format!("{}{value}", record.offset)
        };
        (
            fetched.iter().map(value).collect::<Vec<_>>().join(" "),
            next_offset.map(|(offset, _)| offset),
        )
    }

    #[test]
    fn records_before_the_offset_are_left_out_and_a_cut_batch_ends_it() {
        let cut = batch(3, None, &["d"]).slice(..65);
        let parts = [batch(0, None, &["a", "b", "c"]), cut];
        assert_eq!(reads(1, &parts, &[]), ("1b 2c".into(), Some(3)));
        assert_eq!(reads(0, &[], &[]), (String::new(), None));
    }

    #[test]
    fn only_an_aborted_transaction_is_skipped_up_to_its_marker() {
        let parts = [
            batch(0, Some(7), &["a"]),
            batch(1, Some(8), &["b"]),
            batch(2, None, &["c"]),
            marker(3, 7, false),
            marker(4, 8, true),
            batch(5, Some(7), &["d"]),
            marker(6, 7, true),
        ];
        assert_eq!(reads(0, &parts, &[(7, 0)]), ("1b 2c 5d".into(), Some(7)));
        assert_eq!(reads(0, &parts, &[]), ("0a 1b 2c 5d".into(), Some(7)));
    }

    #[test]
    fn a_bad_batch_is_an_error_once_everything_before_it_was_given() {
        let mut bad = batch(1, None, &["x"]).to_vec();
        *bad.last_mut().unwrap() ^= 1;
        let bad = Bytes::from(bad);
        assert_eq!(
            reads(0, &[batch(0, None, &["a"]), bad.clone()], &[]),
            ("0a".into(), Some(1))
        );
        let bad = Records::from_parts(vec![bad]);
        let error = decoder(usize::MAX)
            .read(&"t".into(), 0, 1, &bad, &[], &mut Vec::new())
            .unwrap_err();
        assert!(error.contains("CRC"), "{error}");
    }

    #[test]
    fn compressed_batches_come_in_parts_of_the_limit_with_each_record_once() {
        const LIMIT: usize = 300_000;
        for codec in Compression::ALL {
            let batch = |(base_offset, count): (i64, i64)| {
                let mut batch = BatchBuilder::new(codec);
                batch.at(base_offset, 0);
                for offset in base_offset..base_offset + count {
                    batch.append(offset, None, Some(&[7; 20_000]));
                }
                (base_offset + count, batch.finish().to_bytes())
            };
            let log = [(0, 5), (5, 200), (205, 20)].map(batch);
            let (mut decoder, mut offset, mut timestamps) = (decoder(LIMIT), 0, Vec::new());
            let mut has_kept_its_place = false;
            while offset < 225 {
                let rest = log.iter().filter(|(end, _)| *end > offset);
                let response = Records::from_parts(rest.map(|(_, bytes)| bytes.clone()).collect());
                let mut records = Vec::new();
                decoder.begin(DecodeLimits::of_all(LIMIT));
                let read = decoder.read(&"t".into(), 0, offset, &response, &[], &mut records);
                offset = read.unwrap().unwrap().0;
                assert!(records.len() <= 15, "{codec}: {}", records.len());
                assert_eq!(records.last().unwrap().offset + 1, offset);
                has_kept_its_place |= decoder.open_batch.is_some();
                timestamps.extend(records.iter().map(|record| record.timestamp_ms));
            }
            assert_eq!(timestamps, Vec::from_iter(0..225), "{codec}");
            assert!(has_kept_its_place && decoder.open_batch.is_none(), "{codec}");
        }
    }

    #[test]
    fn a_large_record_waits_for_memory_or_is_rejected_and_can_be_passed_over() {
        for codec in Compression::ALL {
            let mut batch = BatchBuilder::new(codec);
            for bytes in [10, 3_000_000, 10] {
                batch.append(0, None, Some(&vec![7; bytes]));
            }
            let response = Records::from_parts(vec![batch.finish().to_bytes()]);
            let read = |offset, deferred_above, rejected_above| {
                let (mut decoder, mut records) = (RecordDecoder::default(), Vec::new());
                decoder.begin(DecodeLimits {
                    bytes_max: usize::MAX,
                    deferred_above,
                    rejected_above,
                });
                let next = decoder.read(&"t".into(), 0, offset, &response, &[], &mut records)?;
                let next = next.map(|(offset, _)| offset);
                Ok::<_, String>((records.len(), next, decoder.largest_record_bytes / 1_000_000))
            };
            assert_eq!(read(0, 1000, usize::MAX), Ok((1, Some(1), 3)), "{codec}");
            assert_eq!(read(1, 1000, usize::MAX), Ok((0, None, 3)), "{codec}");
            assert_eq!(read(1, 4_000_000, usize::MAX), Ok((2, Some(3), 3)), "{codec}");
            assert_eq!(read(0, 4_000_000, 1000), Ok((1, Some(1), 0)), "{codec}");
            let error = read(1, 4_000_000, 1000).unwrap_err();
            assert!(
                error.contains("offset 1 has 3000") && error.contains(SETTING),
                "{error}"
            );
            assert_eq!(read(2, 1000, 1000), Ok((1, Some(3), 0)), "{codec}");
        }
    }

    #[test]
    fn a_full_decoder_leaves_the_next_partition_for_another_fetch() {
        let (mut decoder, mut records) = (decoder(1), Vec::new());
        let response = Records::from_parts(vec![batch(0, None, &["a", "b"])]);
        let read =
            [0, 1].map(|partition| decoder.read(&"t".into(), partition, 0, &response, &[], &mut records));
        assert_eq!((read, records.len()), ([Ok(Some((1, 0))), Ok(None)], 1));
    }
}
