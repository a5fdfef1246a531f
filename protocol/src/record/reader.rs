//! Reads the records of a batch one by one, with any codec.
//!
//! ```text
//! length           varint   bytes of the record after this field
//! attributes       i8       unused
//! timestamp delta  varlong  to the batch's base timestamp
//! offset delta     varint   to the batch's base offset
//! key length       varint   -1: null
//! key
//! value length     varint   -1: null, a tombstone where the topic is compacted
//! value
//! header count     varint
//!   key length, key (UTF-8), value length or -1, value   for each
//! ```

use bytes::Bytes;

use super::compression::Compression;
use super::error::RecordsError;
use super::header::BatchHeader;
use super::source::RecordSource;
use super::varint::{VARINT_MAX, VARLONG_MAX, take_varint, take_varlong};
use crate::Str;

/// A record from a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Offset minus the batch's base offset.
    pub offset_delta: i32,
    /// Milliseconds since 1970, -1 for none; with log append time the batch's max timestamp.
    pub timestamp_ms: i64,
    /// Used for partitioning and compaction.
    pub key: Option<Bytes>,
    /// `None` deletes the key where the topic is compacted.
    pub value: Option<Bytes>,
    /// Keys may repeat, and keep their order. Invalid UTF-8 in a key is replaced, as in Java.
    pub headers: Vec<(Str, Option<Bytes>)>,
}

/// A record that was not inflated, see [`RecordIter::limit_records`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OversizedRecord {
    /// Offset minus the batch's base offset.
    pub offset_delta: i32,
    /// Its size, without the field that has it.
    pub bytes: usize,
}

/// Iterates over the records of a batch as slices, for code that does not keep them.
pub(super) struct RecordSlices {
    source: RecordSource,
    declared: i32,
    index: i32,
    record_bytes_max: usize,
    /// The next record, if the last call has stopped before it.
    oversized: Option<OversizedRecord>,
}

impl RecordSlices {
    pub(super) fn new(header: &BatchHeader, body: Bytes, limit_bytes: usize) -> Result<Self, RecordsError> {
        let id = header.attributes.codec_id();
        let codec = Compression::from_id(id).ok_or(RecordsError::UnknownCodec { id })?;
        let source = RecordSource::new(codec, body, limit_bytes)?;
        Ok(RecordSlices {
            source,
            declared: header.record_count,
            index: 0,
            record_bytes_max: usize::MAX,
            oversized: None,
        })
    }

    /// The index of the last record from `next`.
    pub(super) fn last_index(&self) -> i32 {
        self.index - 1
    }

    /// The next record without its length; `None` after the header's record count, or before an oversized record.
    pub(super) fn next(&mut self) -> Result<Option<&[u8]>, RecordsError> {
        if self.index >= self.declared {
            return if self.source.fill(1)? {
                Err(RecordsError::Trailing {
                    declared: self.declared,
                })
            } else {
                Ok(None)
            };
        }
        if !self.source.fill(1)? {
            return Err(RecordsError::Missing {
                declared: self.declared,
                found: self.index,
            });
        }
        let malformed = |what| RecordsError::Malformed {
            index: self.index,
            what,
        };
        self.source.fill(VARINT_MAX)?;
        let mut rest = self.source.rest();
        let before = rest.len();
        let length = take_varint(&mut rest).ok_or(malformed("its length is no varint"))?;
        let length = usize::try_from(length).map_err(|_| malformed("its length is negative"))?;
        let prefix = before - rest.len();
        if length > self.record_bytes_max {
            self.source.fill(prefix + 1 + VARLONG_MAX + VARINT_MAX)?;
            let mut head = self.source.rest().get(prefix + 1..).unwrap_or_default();
            let offset_delta = take_varlong(&mut head).and_then(|_| take_varint(&mut head));
            self.oversized = Some(OversizedRecord {
                offset_delta: offset_delta.ok_or(malformed("its offset is no varint"))?,
                bytes: length,
            });
            return Ok(None);
        }
        self.source.advance(prefix);
        if !self.source.fill(length)? {
            return Err(malformed("it is longer than the batch"));
        }
        self.index += 1;
        Ok(Some(self.source.take(length)))
    }

    /// Inflates the oversized record without keeping it. Returns its size.
    fn skip_oversized(&mut self) -> Result<usize, RecordsError> {
        let Some(OversizedRecord { bytes, .. }) = self.oversized.take() else {
            return Ok(0);
        };
        let mut rest = self.source.rest();
        take_varint(&mut rest);
        let mut left = self.source.rest().len() - rest.len() + bytes;
        while left > 0 {
            match self.source.skip(left)? {
                0 => {
                    let (index, what) = (self.index, "it is longer than the batch");
                    return Err(RecordsError::Malformed { index, what });
                }
                skipped => left -= skipped,
            }
        }
        self.index += 1;
        Ok(bytes)
    }
}

/// The fields of a record, as slices.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordFields<'a> {
    pub(super) timestamp_delta: i64,
    pub(super) offset_delta: i32,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    pub(super) header_count: i32,
    /// The headers, not parsed yet.
    pub(super) headers: &'a [u8],
}

impl<'a> RecordFields<'a> {
    /// Parses everything before the headers. The error describes the problem.
    #[inline(always)]
    pub(super) fn read(mut input: &'a [u8]) -> Result<RecordFields<'a>, &'static str> {
        let input = &mut input;
        input.split_off_first().ok_or("it has no attributes")?;
        let timestamp_delta = take_varlong(input).ok_or("its timestamp is no varint")?;
        let offset_delta = take_varint(input).ok_or("its offset is no varint")?;
        let key = take_nullable(input)?;
        let value = take_nullable(input)?;
        let header_count = take_varint(input).ok_or("its header count is no varint")?;
        // Each header takes at least two bytes: refuse a larger count before allocating anything.
        if !usize::try_from(header_count).is_ok_and(|count| count <= input.len() / 2) {
            return Err("its header count is impossible");
        }
        Ok(RecordFields {
            timestamp_delta,
            offset_delta,
            key,
            value,
            header_count,
            headers: input,
        })
    }

    /// The number of headers. Each takes at least two bytes, which are available.
    fn headers_len(&self) -> usize {
        usize::try_from(self.header_count).unwrap_or(0)
    }

    /// Calls `each` with every header's key and value. They must end exactly at the end of the record.
    #[inline(always)]
    pub(super) fn for_each_header(
        &self,
        mut each: impl FnMut(&'a [u8], Option<&'a [u8]>),
    ) -> Result<(), &'static str> {
        let mut input = self.headers;
        for _ in 0..self.header_count {
            let key = take_nullable(&mut input)?.ok_or("a header has no key")?;
            each(key, take_nullable(&mut input)?);
        }
        if input.is_empty() {
            Ok(())
        } else {
            Err("its length goes beyond its fields")
        }
    }
}

#[inline(always)]
fn take_nullable<'a>(input: &mut &'a [u8]) -> Result<Option<&'a [u8]>, &'static str> {
    let length = take_varint(input).ok_or("a length is no varint")?;
    if length == -1 {
        return Ok(None);
    }
    let length = usize::try_from(length).map_err(|_| "a length is negative")?;
    input
        .split_off(..length)
        .map(Some)
        .ok_or("a field goes beyond its end")
}

/// The memory for one header of a [`Record`].
const HEADER_BYTES: usize = size_of::<(Str, Option<Bytes>)>();

/// Iterates over the records of a batch, see [`super::Batch::records`].
pub struct RecordIter {
    slices: RecordSlices,
    base_timestamp_ms: i64,
    /// With log append time, the timestamp of all records.
    append_time_ms: Option<i64>,
    /// Limits the headers of one record, as two bytes can become [`HEADER_BYTES`].
    limit_bytes: usize,
    /// The first read skips records with a smaller offset delta.
    first_delta: i64,
    skipped_bytes: usize,
    ended: bool,
}

impl RecordIter {
    pub(super) fn new(
        header: &BatchHeader,
        body: Bytes,
        limit_bytes: usize,
    ) -> Result<RecordIter, RecordsError> {
        Ok(RecordIter {
            slices: RecordSlices::new(header, body, limit_bytes)?,
            base_timestamp_ms: header.base_timestamp_ms,
            append_time_ms: header
                .attributes
                .is_log_append_time()
                .then_some(header.max_timestamp_ms),
            limit_bytes,
            first_delta: 0,
            skipped_bytes: 0,
            ended: false,
        })
    }

    pub(super) fn beginning_at(self, first_delta: i64) -> RecordIter {
        RecordIter { first_delta, ..self }
    }

    /// Bytes that were inflated for the records before the first one, see [`super::Batch::records_from`].
    pub fn skipped_bytes(&self) -> usize {
        self.skipped_bytes
    }

    /// Makes the iterator return `None` before a record of more bytes, which [`RecordIter::oversized`] then describes.
    /// It goes on after a higher limit, or after [`RecordIter::skip_oversized`].
    pub fn limit_records(&mut self, bytes_max: usize) {
        (self.slices.record_bytes_max, self.slices.oversized) = (bytes_max, None);
    }

    /// Lowers the limit for the memory of one record's headers.
    pub fn limit_headers(&mut self, bytes_max: usize) {
        self.limit_bytes = self.limit_bytes.min(bytes_max);
    }

    /// The record before which the iterator has stopped.
    pub fn oversized(&self) -> Option<OversizedRecord> {
        self.slices.oversized
    }

    /// Passes over that record, without having it in memory.
    ///
    /// # Errors
    /// If it cannot be inflated. The iterator ends then.
    pub fn skip_oversized(&mut self) -> Result<(), RecordsError> {
        let skipped = self.slices.skip_oversized();
        self.ended |= skipped.is_err();
        skipped.map(drop)
    }

    /// Bytes that it holds for decompression.
    pub fn memory_bytes(&self) -> usize {
        self.slices.source.memory_bytes()
    }

    fn read(&mut self) -> Result<Option<Record>, RecordsError> {
        let body = self.slices.source.plain().cloned();
        let first_delta = std::mem::take(&mut self.first_delta);
        let is_skipped = |slice: &[u8]| {
            first_delta > 0
                && RecordFields::read(slice).is_ok_and(|fields| i64::from(fields.offset_delta) < first_delta)
        };
        let slice = loop {
            match self.slices.next()? {
                None => match self.slices.oversized {
                    Some(record) if first_delta > 0 && i64::from(record.offset_delta) < first_delta => {
                        self.skipped_bytes += self.slices.skip_oversized()?;
                    }
                    _ => return Ok(None),
                },
                Some(slice) if is_skipped(slice) => self.skipped_bytes += slice.len(),
                Some(slice) => break slice,
            }
        };
        // An uncompressed record shares the batch's memory; an inflated one is copied.
        let owned = body.map_or_else(|| Bytes::copy_from_slice(slice), |body| body.slice_ref(slice));
        let share = |field: &[u8]| owned.slice_ref(field);
        let malformed = |what| RecordsError::Malformed {
            index: self.slices.last_index(),
            what,
        };
        let fields = RecordFields::read(&owned).map_err(malformed)?;
        if fields.headers_len().saturating_mul(HEADER_BYTES) > self.limit_bytes {
            return Err(RecordsError::HeadersTooLarge {
                index: self.slices.last_index(),
                count: fields.header_count,
                limit_bytes: self.limit_bytes,
            });
        }
        let mut headers = Vec::with_capacity(fields.headers_len());
        fields
            .for_each_header(|key, value| {
                headers.push((Str::from_utf8_lossy(share(key)), value.map(share)));
            })
            .map_err(malformed)?;
        Ok(Some(Record {
            offset_delta: fields.offset_delta,
            timestamp_ms: self
                .append_time_ms
                .unwrap_or(self.base_timestamp_ms.wrapping_add(fields.timestamp_delta)),
            key: fields.key.map(share),
            value: fields.value.map(share),
            headers,
        }))
    }
}

impl Iterator for RecordIter {
    type Item = Result<Record, RecordsError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let record = self.read();
        self.ended = match record {
            Ok(Some(_)) => false,
            Ok(None) => self.slices.oversized.is_none(),
            Err(_) => true,
        };
        record.transpose()
    }
}
