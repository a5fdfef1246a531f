//! Checks every record of a producer's batch, in steps, and without keeping the records.
//!
//! A batch may inflate to a thousand times its size. A caller with many batches can do a step of each in turn, and
//! memory is bounded whatever the length of a record.

use super::batch::Batch;
use super::compression::{Compression, Compressor, INFLATE_LIMIT_BYTES, InflateError};
use super::error::{ProducedError, RecordsError};
use super::header::{BatchHeader, NO_TIMESTAMP};
use super::reader::RecordFields;
use super::source::RecordSource;
use super::varint::{VARINT_MAX, VARLONG_MAX, take_varint, take_varlong};

/// Up to this length, a record is read as a whole.
const SHORT_BYTES: usize = 16 * 1024;

/// The most bytes before a record's key: attributes, timestamp, offset, length of the key.
const RECORD_HEAD_MAX: usize = 1 + VARLONG_MAX + 2 * VARINT_MAX;

/// About the most that the state of a codec takes while it compresses.
const COMPRESSOR_BYTES: usize = 4 << 20;

/// How many records without a key are reported: an error message names them.
const KEYLESS_MAX: usize = 100;

/// The properties of a batch's records that topics have rules for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordSummary {
    /// The smallest and the largest timestamp, if any record has one.
    pub timestamps_ms: Option<(i64, i64)>,
    /// Indexes of records without a key: the first ones, in order.
    pub keyless: Vec<i32>,
}

impl RecordSummary {
    pub(super) fn note(&mut self, index: i32, timestamp_ms: i64, has_key: bool) {
        if timestamp_ms != NO_TIMESTAMP {
            let (min, max) = self.timestamps_ms.unwrap_or((timestamp_ms, timestamp_ms));
            self.timestamps_ms = Some((min.min(timestamp_ms), max.max(timestamp_ms)));
        }
        if !has_key && self.keyless.len() < KEYLESS_MAX {
            self.keyless.push(index);
        }
    }

    /// The properties according to the header, for records that are not checked.
    fn of_head(header: &BatchHeader) -> RecordSummary {
        let mut summary = RecordSummary::default();
        summary.note(0, header.base_timestamp_ms, true);
        summary.note(0, header.max_timestamp_ms, true);
        summary
    }
}

/// A producer's batch that was checked completely, or is trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidatedBatch {
    /// The batch.
    pub batch: Batch,
    /// The properties of its records.
    pub facts: RecordSummary,
}

impl ValidatedBatch {
    /// A trusted batch: its header determines the properties of its records.
    pub fn unchecked(batch: Batch) -> ValidatedBatch {
        let summary = RecordSummary::of_head(batch.header());
        ValidatedBatch {
            batch,
            facts: summary,
        }
    }

    /// Re-encodes the records with another codec.
    pub fn with_codec(self, codec: Compression) -> ValidatedBatch {
        assert_eq!(
            self.batch.header().compression(),
            Some(Compression::None),
            "others change while they are inflated"
        );
        let body = codec.compress(self.batch.body());
        let batch = self.batch.with_body(codec, body.into());
        ValidatedBatch { batch, ..self }
    }
}

/// A batch with a valid header, and the progress of checking its records.
pub struct BatchValidator {
    batch: Batch,
    walk: RecordScan,
    /// The bytes that an earlier pass over the same records has checked.
    walked_before: usize,
    /// The codec to re-encode the records with, and the largest result.
    recode: Option<(Compression, usize)>,
    /// The result, when it is done.
    end: Option<Result<(), ProducedError>>,
}

impl std::fmt::Debug for BatchValidator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} up to record {}",
            self.batch.header(),
            self.walk.records.index
        )
    }
}

impl BatchValidator {
    /// Starts with a batch whose header was checked: see [`Batch::check_head`].
    ///
    /// # Errors
    /// [`ProducedError::Records`] if the codec cannot be initialised.
    #[inline]
    pub fn new(batch: Batch) -> Result<BatchValidator, ProducedError> {
        BatchValidator::within(batch, INFLATE_LIMIT_BYTES)
    }

    /// Like [`BatchValidator::new`], with a limit for the inflated size. It also applies to codecs with blocks: a block
    /// that declares a larger size is refused before it is inflated.
    ///
    /// # Errors
    /// As for [`BatchValidator::new`].
    pub fn within(batch: Batch, limit_bytes: usize) -> Result<BatchValidator, ProducedError> {
        let header = batch.header();
        let id = header.attributes.codec_id();
        let codec = header.compression().ok_or(RecordsError::UnknownCodec { id })?;
        let source = RecordSource::new(codec, batch.body().clone(), limit_bytes);
        let walk = RecordScan {
            source: source.map_err(RecordsError::from)?,
            codec,
            limit_bytes,
            records: RecordChecker {
                base_timestamp_ms: header.base_timestamp_ms,
                declared: header.record_count,
                index: 0,
                facts: RecordSummary::default(),
            },
            long: None,
        };
        Ok(BatchValidator {
            batch,
            walk,
            walked_before: 0,
            recode: None,
            end: None,
        })
    }

    /// The size of the records that were checked so far.
    pub fn walked_bytes(&self) -> usize {
        self.walked_before + self.walk.source.taken()
    }

    /// About the memory that it holds between two steps, besides the batch.
    pub fn memory_bytes(&self) -> usize {
        match &self.walk.source {
            RecordSource::Plain { .. } => 0,
            RecordSource::Inflated {
                inflate,
                carried,
                copy,
                ..
            } => {
                let copy = copy.as_ref().map_or(0, |copy| COMPRESSOR_BYTES + copy.len());
                inflate.memory_bytes() + carried.capacity() + copy
            }
        }
    }

    /// Reduces the limit for the inflated size, if it is below [`INFLATE_LIMIT_BYTES`].
    pub fn set_limit(&mut self, bytes: usize) {
        self.walk.limit_bytes = self.walk.limit_bytes.min(bytes);
    }

    /// Re-encodes a compressed batch with another codec during the check; refuses it if the result exceeds
    /// `most_bytes`.
    pub fn recode(&mut self, codec: Compression, most_bytes: usize) {
        if let RecordSource::Inflated { copy, .. } = &mut self.walk.source {
            *copy = Some(Compressor::new(codec));
            self.recode = Some((codec, most_bytes));
        }
    }

    /// Checks about `most_bytes` more; returns whether that was all. After an error, returns the same error again.
    ///
    /// # Errors
    /// [`ProducedError::Records`], [`ProducedError::OffsetDelta`], [`ProducedError::TooLarge`].
    pub fn step(&mut self, most_bytes: usize) -> Result<bool, ProducedError> {
        if self.end.is_none() {
            let stepped = self.walk.step(most_bytes);
            let stepped = stepped.and_then(|done| Ok(done && !self.begin_recompression()?));
            self.end = match stepped.and_then(|done| self.put_copy(done).map(|()| done)) {
                Ok(false) => None,
                Ok(true) => Some(Ok(())),
                Err(error) => Some(Err(error)),
            };
        }
        match &self.end {
            None => Ok(false),
            Some(end) => end.clone().map(|()| true),
        }
    }

    /// Begins a second pass that compresses the records again, if they are in several gzip members or Snappy streams.
    /// Java reads those, but librdkafka skips records, stops or aborts. Returns whether it has begun one.
    fn begin_recompression(&mut self) -> Result<bool, ProducedError> {
        let RecordSource::Inflated {
            inflate, copy: None, ..
        } = &self.walk.source
        else {
            return Ok(false);
        };
        if !inflate.is_concatenated() {
            return Ok(false);
        }
        let mut again = BatchValidator::within(self.batch.clone(), self.walk.limit_bytes)?;
        // The producer may have compressed better than the broker does, but hardly four times better.
        again.recode(self.walk.codec, 4 * self.batch.size());
        again.walked_before = self.walked_bytes();
        *self = again;
        Ok(true)
    }

    /// Replaces the records by the re-encoded ones when the check is `done`, unless they are too large.
    fn put_copy(&mut self, done: bool) -> Result<(), ProducedError> {
        let (Some((codec, limit_bytes)), RecordSource::Inflated { copy, .. }) =
            (self.recode, &mut self.walk.source)
        else {
            return Ok(());
        };
        let bytes = if done && let Some(copy) = copy.take() {
            self.batch = self.batch.with_body(codec, copy.finish().into());
            self.batch.size()
        } else {
            copy.as_ref().map_or(0, Compressor::len)
        };
        if bytes > limit_bytes {
            return Err(ProducedError::TooLarge { limit_bytes });
        }
        Ok(())
    }

    /// Checks the rest at once.
    ///
    /// # Errors
    /// As for [`BatchValidator::step`].
    #[inline]
    pub fn run(mut self) -> Result<ValidatedBatch, ProducedError> {
        while !self.step(usize::MAX)? {}
        Ok(self.finish())
    }

    /// The batch, after a complete check. Corrects a max timestamp that does not match the records, as Kafka does.
    ///
    /// # Panics
    /// If no step has returned true yet.
    pub fn finish(self) -> ValidatedBatch {
        assert_eq!(
            self.end,
            Some(Ok(())),
            "a batch is done when all of it was looked at"
        );
        let (mut batch, summary) = (self.batch, self.walk.records.facts);
        let max = summary.timestamps_ms.map_or(NO_TIMESTAMP, |(_, max)| max);
        batch.set_max_timestamp(max.max(NO_TIMESTAMP));
        ValidatedBatch {
            batch,
            facts: summary,
        }
    }
}

struct RecordScan {
    source: RecordSource,
    codec: Compression,
    limit_bytes: usize,
    records: RecordChecker,
    long: Option<LongRecord>,
}

/// The state of the check after the records so far.
struct RecordChecker {
    base_timestamp_ms: i64,
    declared: i32,
    /// The index of the next record, or of the one that is being read.
    index: i32,
    facts: RecordSummary,
}

/// The progress in a long record.
struct LongRecord {
    /// Bytes of the present field that are still to be skipped.
    skip: usize,
    /// Bytes of the record behind that field.
    left: usize,
    next: NextField,
}

/// The next number in a record.
#[derive(Clone, Copy)]
enum NextField {
    ValueLength,
    HeaderCount,
    /// The length of a header's key, with the number of remaining headers.
    HeaderKeyLength(i32),
    HeaderValueLength(i32),
}

impl RecordScan {
    fn step(&mut self, most_bytes: usize) -> Result<bool, ProducedError> {
        let until = self.source.taken().saturating_add(most_bytes.max(1));
        while self.source.taken() < until {
            if let Some(long) = self.long.take() {
                self.long = self.advance_field(long)?;
                self.records.index += i32::from(self.long.is_none());
            } else if self.records.index < self.records.declared {
                let most_bytes = until - self.source.taken();
                let read = self.records.check_whole(self.source.rest(), most_bytes)?;
                match read {
                    0 => self.next_record()?,
                    read => self.source.advance(read),
                }
            } else if self.source.fill(1).map_err(RecordsError::from)? {
                let declared = self.records.declared;
                return Err(RecordsError::Trailing { declared }.into());
            } else {
                return Ok(true);
            }
            if self.source.taken() > self.limit_bytes && self.codec != Compression::None {
                let (codec, limit_bytes) = (self.codec, self.limit_bytes);
                return Err(RecordsError::from(InflateError::TooLarge { codec, limit_bytes }).into());
            }
        }
        Ok(false)
    }

    fn malformed(&self, what: &'static str) -> RecordsError {
        let index = self.records.index;
        RecordsError::Malformed { index, what }
    }

    /// Checks a record that extends beyond the current chunk, or finds its defect.
    fn next_record(&mut self) -> Result<(), ProducedError> {
        if !self.fill(1)? {
            let (declared, found) = (self.records.declared, self.records.index);
            return Err(RecordsError::Missing { declared, found }.into());
        }
        self.fill(VARINT_MAX)?;
        let mut rest = self.source.rest();
        let before = rest.len();
        let length = take_varint(&mut rest).ok_or_else(|| self.malformed("its length is no varint"))?;
        let length = usize::try_from(length).map_err(|_| self.malformed("its length is negative"))?;
        let prefix = before - rest.len();
        self.source.advance(prefix);
        if length > SHORT_BYTES && self.source.plain().is_none() {
            return self.begin_long(length);
        }
        if !self.fill(length)? {
            return Err(self.malformed("it is longer than the batch").into());
        }
        self.records.check(self.source.take(length))
    }

    fn fill(&mut self, needed: usize) -> Result<bool, RecordsError> {
        Ok(self.source.fill(needed)?)
    }

    fn begin_long(&mut self, length: usize) -> Result<(), ProducedError> {
        self.fill(RECORD_HEAD_MAX)?;
        let mut rest = self.source.rest();
        let before = rest.len();
        let head = |rest: &mut &[u8]| {
            rest.split_off_first()?;
            Some((take_varlong(rest)?, take_varint(rest)?, take_varint(rest)?))
        };
        let (timestamp_delta, offset_delta, key_length) =
            head(&mut rest).ok_or_else(|| self.malformed("its first fields cannot be read"))?;
        let taken = before - rest.len();
        self.source.advance(taken);
        self.records
            .note(offset_delta, timestamp_delta, key_length >= 0)?;
        // The key is longer than the part that was read.
        self.long = Some(self.field(key_length, length - taken, NextField::ValueLength)?);
        Ok(())
    }

    /// Begins a field with this length, with `left` bytes left in the record; -1 means null.
    fn field(&self, length: i32, left: usize, next: NextField) -> Result<LongRecord, RecordsError> {
        let skip = match length {
            -1 => 0,
            length => usize::try_from(length).map_err(|_| self.malformed("a length is negative"))?,
        };
        let left = left.checked_sub(skip);
        let left = left.ok_or_else(|| self.malformed("a field goes beyond its end"))?;
        Ok(LongRecord { skip, left, next })
    }

    /// Advances by one field, or a part of one; `None` at the end of the record.
    fn advance_field(&mut self, mut long: LongRecord) -> Result<Option<LongRecord>, RecordsError> {
        if long.skip > 0 {
            match self.source.skip(long.skip)? {
                0 => return Err(self.malformed("it is longer than the batch")),
                skipped => long.skip -= skipped,
            }
            return Ok(Some(long));
        }
        if matches!(long.next, NextField::HeaderKeyLength(0)) {
            return match long.left {
                0 => Ok(None),
                _ => Err(self.malformed("its length goes beyond its fields")),
            };
        }
        self.fill(VARINT_MAX)?;
        let rest = self.source.rest();
        let within = &rest[..rest.len().min(long.left)];
        let mut after = within;
        let number = take_varint(&mut after).ok_or_else(|| self.malformed("a length is no varint"))?;
        let taken = within.len() - after.len();
        self.source.advance(taken);
        let left = long.left - taken;
        match long.next {
            NextField::ValueLength => self.field(number, left, NextField::HeaderCount).map(Some),
            NextField::HeaderCount if usize::try_from(number).is_ok_and(|count| count <= left / 2) => {
                self.field(0, left, NextField::HeaderKeyLength(number)).map(Some)
            }
            NextField::HeaderCount => Err(self.malformed("its header count is impossible")),
            NextField::HeaderKeyLength(_) if number == -1 => Err(self.malformed("a header has no key")),
            NextField::HeaderKeyLength(count) => self
                .field(number, left, NextField::HeaderValueLength(count - 1))
                .map(Some),
            NextField::HeaderValueLength(count) => self
                .field(number, left, NextField::HeaderKeyLength(count))
                .map(Some),
        }
    }
}

impl RecordChecker {
    /// Checks the records at the beginning of `chunk` that are whole, up to the one that reaches `most_bytes`. Returns
    /// their size.
    ///
    /// As a function of its own, it keeps its state in registers.
    #[inline(never)]
    fn check_whole(&mut self, chunk: &[u8], most_bytes: usize) -> Result<usize, ProducedError> {
        let left_at_end = chunk.len().saturating_sub(most_bytes);
        let mut rest = chunk;
        while self.index < self.declared && rest.len() > left_at_end {
            let mut after = rest;
            let length = take_varint(&mut after).and_then(|length| usize::try_from(length).ok());
            let Some(record) = length.and_then(|length| after.split_off(..length)) else {
                break;
            };
            self.check(record)?;
            rest = after;
        }
        Ok(chunk.len() - rest.len())
    }

    /// Checks the next record.
    #[inline(always)]
    fn check(&mut self, record: &[u8]) -> Result<(), ProducedError> {
        let index = self.index;
        let malformed = |what| RecordsError::Malformed { index, what };
        let fields = RecordFields::read(record).map_err(malformed)?;
        fields.for_each_header(|_, _| ()).map_err(malformed)?;
        self.note(fields.offset_delta, fields.timestamp_delta, fields.key.is_some())?;
        self.index += 1;
        Ok(())
    }

    fn note(&mut self, offset_delta: i32, timestamp_delta: i64, has_key: bool) -> Result<(), ProducedError> {
        let index = self.index;
        if offset_delta != index {
            return Err(ProducedError::OffsetDelta { index, offset_delta });
        }
        let timestamp_ms = self.base_timestamp_ms.wrapping_add(timestamp_delta);
        self.facts.note(index, timestamp_ms, has_key);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::BatchBuilder;

    const CODECS: [Compression; 4] = [
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ];

    fn with_long_records(codec: Compression) -> Batch {
        let mut batch = BatchBuilder::new(codec);
        let long = vec![b'x'; 300_000];
        let headers: Vec<(&str, Option<&[u8]>)> = vec![("a", Some(&long)), ("b", None), ("", Some(b""))];
        batch.append(7, None, Some(b"short"));
        batch.append_with_headers(3, Some(&long), Some(&long), &headers);
        batch.append(5, Some(&long), None);
        batch.append_with_headers(9, None, None, &headers);
        batch.append(8, Some(b"k"), Some(b"short"));
        batch.finish()
    }

    #[test]
    fn long_records_are_looked_at_in_steps_and_in_little_memory() {
        for codec in CODECS {
            let batch = with_long_records(codec);
            let mut inspection = batch.clone().inspect(true).unwrap();
            let mut steps = 0;
            while !inspection.step(20_000).unwrap() {
                steps += 1;
                assert!(inspection.walk.source.carried() <= 2 * SHORT_BYTES, "{codec}");
            }
            assert!(steps > 20, "{codec}: {steps}");
            let ValidatedBatch {
                batch: same,
                facts: summary,
            } = inspection.finish();
            assert_eq!(same, batch);
            assert_eq!(summary.timestamps_ms, Some((3, 9)));
            assert_eq!(summary.keyless, [0, 3]);
        }
    }

    #[test]
    fn a_long_record_that_is_cut_or_whose_lengths_are_wrong_is_refused() {
        let plain = with_long_records(Compression::None);
        let body = plain.body().clone();
        let mut random = 7u64;
        for codec in CODECS {
            for _ in 0..40 {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let mut changed = body.to_vec();
                let at = [8, 300_020, 600_030, 900_040][(random >> 20) as usize % 4]
                    + (random >> 40) as usize % 16;
                changed[at] ^= 1 << ((random >> 60) % 8);
                let mut header = *plain.header();
                header.attributes.0 = i16::from(codec.id());
                let batch = Batch::assemble(header, codec.compress(&changed).into());
                let mut slow = batch.clone().inspect(true).unwrap();
                let slow = std::iter::from_fn(|| Some(slow.step(10_000))).find(|step| *step != Ok(false));
                // Reading the records as a whole must have the same result.
                let sound = batch.records(INFLATE_LIMIT_BYTES).unwrap().enumerate();
                let mut ascending = true;
                let whole = sound.map(|(index, record)| {
                    record.map(|record| ascending &= record.offset_delta == index as i32)
                });
                let whole = whole.collect::<Result<Vec<_>, _>>().is_ok();
                assert_eq!(slow == Some(Ok(true)), whole && ascending, "{codec} at {at}");
            }
        }
    }

    #[test]
    fn a_batch_gets_another_codec_while_it_is_looked_at_and_keeps_its_records() {
        let read = |batch: &Batch| -> Vec<_> {
            let records = batch.records(INFLATE_LIMIT_BYTES).unwrap();
            records.map(Result::unwrap).collect()
        };
        for (from, to) in CODECS
            .into_iter()
            .flat_map(|from| Compression::ALL.map(|to| (from, to)))
        {
            let batch = with_long_records(from);
            let recode = |most_bytes| {
                let mut inspection = batch.clone().inspect(true).unwrap();
                inspection.recode(to, most_bytes);
                inspection.run()
            };
            let other = recode(usize::MAX).unwrap().batch;
            assert_eq!(other.header().compression(), Some(to));
            assert_eq!(read(&other), read(&batch));
            Batch::parse(other.to_bytes()).expect("the CRC is right");
            let limit_bytes = 200;
            assert_eq!(recode(limit_bytes), Err(ProducedError::TooLarge { limit_bytes }));
        }
        let plain = with_long_records(Compression::None)
            .inspect(true)
            .and_then(BatchValidator::run)
            .unwrap();
        let other = plain.clone().with_codec(Compression::Lz4).batch;
        assert_eq!(read(&other), read(&plain.batch));
    }

    #[test]
    fn concatenated_streams_are_stored_as_one() {
        let mut plain = BatchBuilder::new(Compression::None);
        plain.append(1, None, Some(b"one"));
        plain.append(1, None, Some(b"two"));
        let plain = plain.finish();
        for codec in [Compression::Gzip, Compression::Snappy] {
            for at in 0..=plain.body().len() {
                let (first, second) = plain.body().split_at(at);
                let body = [codec.compress(first), codec.compress(second)].concat();
                let inspected =
                    BatchValidator::new(plain.with_body(codec, body.into())).and_then(BatchValidator::run);
                let whole = plain.with_body(codec, codec.compress(plain.body()).into());
                assert_eq!(inspected.unwrap().batch, whole, "{codec:?}, split at {at}");
            }
        }
    }

    #[test]
    fn no_block_is_inflated_that_claims_more_than_there_is_time_for() {
        let mut plain = BatchBuilder::new(Compression::None);
        plain.append(1, None, Some(&vec![0; 1 << 20]));
        let plain = plain.finish();
        let block = snap::raw::Encoder::new().compress_vec(plain.body()).unwrap();
        let batch = plain.with_body(Compression::Snappy, block.into());
        let mut inspection = BatchValidator::within(batch.clone(), 512 << 10).unwrap();
        assert!(matches!(
            inspection.step(usize::MAX),
            Err(ProducedError::Records(RecordsError::Inflate(
                InflateError::TooLarge { .. }
            )))
        ));
        assert_eq!(inspection.walked_bytes(), 0);
        assert!(BatchValidator::new(batch).unwrap().run().is_ok());
    }

    #[test]
    fn a_trusted_batch_takes_its_facts_from_its_header() {
        let mut batch = BatchBuilder::new(Compression::Gzip);
        batch
            .append(5, None, None)
            .append(4, None, None)
            .append(9, None, None);
        let inspected = ValidatedBatch::unchecked(batch.finish());
        assert_eq!(inspected.facts.timestamps_ms, Some((5, 9)));
        assert!(inspected.facts.keyless.is_empty());
    }
}
