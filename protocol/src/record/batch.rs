//! A record batch: a header that the broker changes, and a body that it never changes.

use bytes::{Buf, Bytes, BytesMut};

use super::compression::Compression;
use super::crc;
use super::error::{BatchError, RecordsError};
use super::header::{ATTRIBUTES_AT, BatchHeader, LOG_OVERHEAD, MAGIC_V2};
use super::reader::RecordIter;

/// A batch of format 2, its CRC checked.
///
/// It has two parts, so that assigning offsets only copies 61 bytes, and the body remains the received bytes:
/// `parts()` goes to the log and to consumers without a copy.
#[derive(Clone, Debug)]
pub struct Batch {
    header: BatchHeader,
    head: Bytes,
    body: Bytes,
}

impl Batch {
    /// Parses the batch at the beginning of `bytes`; ignores later bytes, see [`Batch::size`].
    ///
    /// Checks length, magic and CRC. [`Batch::inspect`] checks whether a client may send it.
    ///
    /// # Errors
    /// All of [`BatchError`].
    pub fn parse(mut bytes: Bytes) -> Result<Batch, BatchError> {
        let header = BatchHeader::decode(&bytes)?;
        let size = header.total_size();
        if size > bytes.len() {
            return Err(BatchError::Truncated {
                needed_bytes: size,
                got_bytes: bytes.len(),
            });
        }
        let computed = crc_fast::crc32_iscsi(&bytes[ATTRIBUTES_AT..size]);
        if computed != header.crc {
            return Err(BatchError::Crc {
                stored: header.crc,
                computed,
            });
        }
        let head = bytes.split_to(BatchHeader::SIZE);
        bytes.truncate(size - BatchHeader::SIZE);
        Ok(Batch {
            header,
            head,
            body: bytes,
        })
    }

    /// Combines header and body; computes length and CRC.
    ///
    /// # Panics
    /// If the body is too long for a batch length (2 GiB).
    pub(super) fn assemble(mut header: BatchHeader, body: Bytes) -> Batch {
        let length = BatchHeader::SIZE - LOG_OVERHEAD + body.len();
        header.batch_length = i32::try_from(length).expect("a batch is shorter than 2 GiB");
        header.magic = MAGIC_V2;
        let mut batch = Batch {
            header,
            head: Bytes::new(),
            body,
        };
        batch.rewrite_head_and_crc();
        batch
    }

    /// Replaces the body by the same records, encoded with `codec`.
    pub(super) fn with_body(&self, codec: Compression, body: Bytes) -> Batch {
        let mut header = self.header;
        header.attributes.set_compression(codec);
        Batch::assemble(header, body)
    }

    /// The present header.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The bytes: header and body, in this order.
    #[inline]
    pub fn parts(&self) -> [Bytes; 2] {
        [self.head.clone(), self.body.clone()]
    }

    /// The encoded records, perhaps compressed.
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    /// The size of header and body.
    pub fn size(&self) -> usize {
        self.head.len() + self.body.len()
    }

    /// Copies header and body into one buffer.
    pub fn to_bytes(&self) -> Bytes {
        let mut whole = BytesMut::with_capacity(self.size());
        whole.extend_from_slice(&self.head);
        whole.extend_from_slice(&self.body);
        whole.freeze()
    }

    /// Copies the batch into its own buffer: a small batch must not keep the large frame that it arrived in.
    pub fn detached(&self) -> Batch {
        let whole = self.to_bytes();
        Batch {
            header: self.header,
            head: whole.slice(..BatchHeader::SIZE),
            body: whole.slice(BatchHeader::SIZE..),
        }
    }

    /// Sets the batch's position in the log. Both fields are outside the CRC.
    pub fn assign(&mut self, base_offset: i64, leader_epoch: i32) {
        self.header.base_offset = base_offset;
        self.header.leader_epoch = leader_epoch;
        self.rewrite_head();
    }

    /// Makes `now_ms` the timestamp of every record, for a topic with `message.timestamp.type=LogAppendTime`.
    pub fn set_log_append_time(&mut self, now_ms: i64) {
        self.header.attributes.set_log_append_time(true);
        self.header.max_timestamp_ms = now_ms;
        let (before, after) = (
            &self.head[ATTRIBUTES_AT..],
            &self.header.encode()[ATTRIBUTES_AT..],
        );
        self.header.crc = crc::with_other_head(self.header.crc, before, after, &self.body);
        self.rewrite_head();
    }

    /// Corrects a max timestamp that does not match the records.
    pub(super) fn set_max_timestamp(&mut self, max_timestamp_ms: i64) {
        if self.header.max_timestamp_ms != max_timestamp_ms {
            self.header.max_timestamp_ms = max_timestamp_ms;
            self.rewrite_head_and_crc();
        }
    }

    /// Iterates over the records, which are inflated step by step, up to `limit_bytes` in all. The headers of one
    /// record may take as much memory again.
    ///
    /// Offsets and timestamps are absolute. After an error the iterator ends.
    ///
    /// # Errors
    /// [`RecordsError::UnknownCodec`], or an error of the codec's initialisation.
    pub fn records(&self, limit_bytes: usize) -> Result<RecordIter, RecordsError> {
        RecordIter::new(&self.header, self.body.clone(), limit_bytes)
    }

    /// Like [`Batch::records`], from an offset on. Earlier records are inflated, but not copied.
    ///
    /// # Errors
    /// As for [`Batch::records`].
    pub fn records_from(&self, offset: i64, limit_bytes: usize) -> Result<RecordIter, RecordsError> {
        let first_delta = offset.saturating_sub(self.header.base_offset);
        Ok(self.records(limit_bytes)?.beginning_at(first_delta))
    }

    fn rewrite_head(&mut self) {
        // One allocation. A copy would need a second one when it is first shared.
        self.head = Bytes::from_owner(self.header.encode());
    }

    fn rewrite_head_and_crc(&mut self) {
        let head = self.header.encode();
        self.header.crc = crc::of_parts(&head[ATTRIBUTES_AT..], &self.body);
        self.rewrite_head();
    }
}

impl PartialEq for Batch {
    fn eq(&self, other: &Batch) -> bool {
        self.head == other.head && self.body == other.body
    }
}

impl Eq for Batch {}

/// The batches in `bytes`, one after the other, as in a log segment or a Fetch response.
///
/// The last one may be incomplete: then the iterator ends with [`BatchError::Truncated`]. It ends after any error.
pub struct Batches {
    rest: Bytes,
}

impl Batches {
    /// Iterates over `bytes`.
    pub fn new(bytes: Bytes) -> Batches {
        Batches { rest: bytes }
    }
}

impl Iterator for Batches {
    type Item = Result<Batch, BatchError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let batch = Batch::parse(self.rest.clone());
        match &batch {
            Ok(batch) => self.rest.advance(batch.size()),
            Err(_) => self.rest.clear(),
        }
        Some(batch)
    }
}
