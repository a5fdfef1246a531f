//! A Produce request as a shard gets it: the connection's task has read and checked its batches.
//!
//! The task checks checksum and header, and every record as far as that is quick: a job inflates compressed batches
//! that are large. Checks that depend on the topic come later.

use bytes::Bytes;
use klamm_protocol::ids::TopicId;
use klamm_protocol::messages::produce::ProduceRequest;
use klamm_protocol::record::legacy::{self, LegacyError};
use klamm_protocol::record::{
    Batch, BatchError, BatchHeader, BatchValidator, Compression, INFLATE_LIMIT_BYTES, ProducedError,
    ValidatedBatch,
};
use klamm_protocol::{DecodeError, Decoder, ErrorCode, Message, Str};

/// The first version with record batches; earlier ones have message sets.
pub(crate) const BATCHES_SINCE: i16 = 3;

/// An uncompressed message set up to this size is converted at once.
const SHORT_SET_BYTES: usize = 32 << 10;

/// Most bytes of one request's compressed batches that are inflated in the connection's task, whose thread serves other
/// connections too.
const INFLATED_AT_ONCE_MAX: usize = 512 << 10;

/// Starting to inflate a batch costs as much as inflating this many bytes.
const INFLATE_BEGIN_BYTES: usize = 8 << 10;

/// A compressed batch costs at least this many times its size. Crafted blocks take 250 ms for each MB, and inflate to
/// almost nothing.
const INFLATE_TIMES_SENT: usize = 8;

/// The first version whose clients know zstd (KIP-110).
const ZSTD_SINCE: i16 = 7;

/// A Produce request whose batches have been read and checked.
#[derive(Clone, Debug)]
pub struct ProduceCall {
    /// Set by transactional producers.
    pub transactional_id: Option<Str>,
    /// 0: no response; 1: when the leader has it; -1: when every in-sync replica has it.
    pub acks: i16,
    /// How long the response may wait for replicas.
    pub timeout_ms: i32,
    /// What to append, by topic.
    pub topics: Vec<ProduceTopic>,
}

impl ProduceCall {
    /// The headers of the batches that are not refused or still to be converted.
    pub(crate) fn headers(&self) -> impl Iterator<Item = &BatchHeader> {
        let partitions = self.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.filter_map(|partition| match &partition.batch {
            Ok(ProducedRecords::Batch(ValidatedBatch { batch, .. }) | ProducedRecords::Unread(batch)) => {
                Some(batch.header())
            }
            Ok(ProducedRecords::Set(_)) | Err(_) => None,
        })
    }

    #[cold]
    pub(crate) fn refuse_all(&mut self, code: ErrorCode) {
        for partition in self.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            partition.batch = Err(code.into());
        }
    }
}

/// The transactional id, and the id and epoch of the producer, whose transaction batches of a request belong to; `None`
/// if no batch is transactional.
///
/// # Errors
/// The code for all batches of the request: it has no transactional id, or batches of several producers.
pub(crate) fn transactional_producer<'a>(
    transactional_id: Option<&Str>,
    headers: impl Iterator<Item = &'a BatchHeader>,
) -> Result<Option<(Str, i64, i16)>, ErrorCode> {
    let mut producers = headers
        .filter(|header| header.is_transactional())
        .map(|header| (header.producer_id, header.producer_epoch));
    let Some((id, epoch)) = producers.next() else {
        return Ok(None);
    };
    let transactional_id = transactional_id.ok_or(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)?;
    match producers.all(|other| other == (id, epoch)) {
        true => Ok(Some((transactional_id.clone(), id, epoch))),
        false => Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING),
    }
}

/// The batches for one topic.
#[derive(Clone, Debug)]
pub struct ProduceTopic {
    /// The name, up to version 12.
    pub name: Str,
    /// The id, from version 13 on.
    pub id: TopicId,
    /// The batch for each partition.
    pub partitions: Vec<ProducePartition>,
}

/// The batch for one partition.
#[derive(Clone, Debug)]
pub struct ProducePartition {
    /// The partition.
    pub index: i32,
    /// The batch, if it passed all checks that need no topic. An error with the code NONE: the partition got no
    /// records.
    pub batch: Result<ProducedRecords, BatchRejection>,
}

impl ProducePartition {
    /// The batch, unless it was refused or still has to be converted.
    pub(crate) fn ready(&self) -> Option<&Batch> {
        match &self.batch {
            Ok(ProducedRecords::Batch(inspected)) => Some(&inspected.batch),
            Ok(ProducedRecords::Unread(_) | ProducedRecords::Set(_)) | Err(_) => None,
        }
    }

    /// Whether its records belong to a transaction.
    pub(crate) fn is_transactional(&self) -> bool {
        match &self.batch {
            Ok(ProducedRecords::Batch(ValidatedBatch { batch, .. }) | ProducedRecords::Unread(batch)) => {
                batch.header().is_transactional()
            }
            Ok(ProducedRecords::Set(_)) | Err(_) => false,
        }
    }
}

/// The records for one partition.
#[derive(Clone, Debug)]
pub enum ProducedRecords {
    /// A batch whose every record has been checked.
    Batch(ValidatedBatch),
    /// A compressed batch of which only the header was checked, or whose records cannot be read.
    Unread(Batch),
    /// A message set of an old producer that takes too long to convert in the connection's task. A job converts it once
    /// the topic is known.
    Set(Bytes),
}

/// Why a batch is not appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchRejection {
    /// The error code for the client.
    pub code: ErrorCode,
    /// The reason in words, if the code does not say it all.
    pub message: Option<String>,
    /// Indexes of the refused records in the batch (KIP-467).
    pub records: Vec<i32>,
}

impl From<ErrorCode> for BatchRejection {
    fn from(code: ErrorCode) -> Self {
        BatchRejection {
            code,
            message: None,
            records: Vec::new(),
        }
    }
}

impl From<ProducedError> for BatchRejection {
    fn from(error: ProducedError) -> Self {
        let code = match &error {
            ProducedError::Batch(BatchError::Crc { .. }) => ErrorCode::CORRUPT_MESSAGE,
            ProducedError::Codec { .. } => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
            ProducedError::LogAppendTime | ProducedError::Timestamp { .. } => ErrorCode::INVALID_TIMESTAMP,
            ProducedError::TooLarge { .. } => ErrorCode::MESSAGE_TOO_LARGE,
            ProducedError::Batch(_)
            | ProducedError::Empty
            | ProducedError::MoreThanOne { .. }
            | ProducedError::BaseOffset { .. }
            | ProducedError::Control
            | ProducedError::Count { .. }
            | ProducedError::Producer { .. }
            | ProducedError::DeleteHorizon
            | ProducedError::OffsetDelta { .. }
            | ProducedError::NoKey { .. }
            | ProducedError::Records(_) => ErrorCode::INVALID_RECORD,
        };
        let message = Some(error.to_string());
        let records = match error {
            ProducedError::OffsetDelta { index, .. } => vec![index],
            ProducedError::NoKey { indexes } => indexes,
            _ => Vec::new(),
        };
        BatchRejection {
            code,
            message,
            records,
        }
    }
}

impl From<LegacyError> for BatchRejection {
    fn from(error: LegacyError) -> Self {
        let code = match error {
            LegacyError::Truncated
            | LegacyError::Size { .. }
            | LegacyError::Crc { .. }
            | LegacyError::Fields => ErrorCode::CORRUPT_MESSAGE,
            LegacyError::Magic { magic } if !(0..=2).contains(&magic) => ErrorCode::CORRUPT_MESSAGE,
            LegacyError::Timestamp { .. } => ErrorCode::INVALID_TIMESTAMP,
            LegacyError::Magic { .. }
            | LegacyError::Codec { .. }
            | LegacyError::Inflate(_)
            | LegacyError::Wrapper
            | LegacyError::Empty
            | LegacyError::MoreThanOne => ErrorCode::INVALID_RECORD,
        };
        BatchRejection {
            code,
            message: Some(error.to_string()),
            records: Vec::new(),
        }
    }
}

impl ProduceCall {
    /// Reads a request and checks every batch. The message sets of versions 0 to 2 become batches.
    ///
    /// # Errors
    /// Bytes that are no Produce request. A batch that may not be appended is no error of the request.
    pub(crate) fn decode(input: &mut Decoder, version: i16) -> Result<ProduceCall, DecodeError> {
        let frame_bytes = input.remaining();
        let mut inflate_bytes = INFLATED_AT_ONCE_MAX;
        let request = ProduceRequest::decode(input, version)?;
        let topics = request.topic_data.into_iter().map(|topic| ProduceTopic {
            name: topic.name,
            id: TopicId(topic.topic_id),
            partitions: topic
                .partition_data
                .into_iter()
                .map(|partition| ProducePartition {
                    index: partition.index,
                    batch: read_batch(
                        partition.records.unwrap_or_default().to_bytes(),
                        frame_bytes,
                        version,
                        &mut inflate_bytes,
                    ),
                })
                .collect(),
        });
        Ok(ProduceCall {
            transactional_id: request.transactional_id,
            acks: request.acks,
            timeout_ms: request.timeout_ms,
            topics: topics.collect(),
        })
    }
}

/// Reads the records for one partition. `inflate_bytes` is what may still be inflated for this request.
fn read_batch(
    bytes: Bytes,
    frame_bytes: usize,
    version: i16,
    inflate_bytes: &mut usize,
) -> Result<ProducedRecords, BatchRejection> {
    if version < BATCHES_SINCE {
        if bytes.is_empty() {
            // Message sets could be empty without an error: the response is NONE, without an offset.
            return Err(ErrorCode::NONE.into());
        }
        return Ok(match bytes.len() <= SHORT_SET_BYTES && legacy::is_plain(&bytes) {
            true => ProducedRecords::Batch(legacy::up_convert(bytes, INFLATE_LIMIT_BYTES)?),
            false => ProducedRecords::Set(bytes),
        });
    }
    let mut batch = Batch::parse_produced(bytes)?;
    batch.check_head(version >= ZSTD_SINCE)?;
    // The log keeps batches in memory for its readers, and a slice would keep the whole frame there.
    if batch.size() < frame_bytes / 2 {
        batch = batch.detached();
    }
    if batch.header().compression() == Some(Compression::None) {
        return Ok(ProducedRecords::Batch(BatchValidator::new(batch)?.run()?));
    }
    *inflate_bytes = inflate_bytes.saturating_sub(INFLATE_BEGIN_BYTES);
    let least_bytes = INFLATE_TIMES_SENT * batch.size();
    if *inflate_bytes < least_bytes {
        return Ok(ProducedRecords::Unread(batch));
    }
    // Whether unreadable records matter depends on the topic: a later check reports them.
    let Ok(mut inspection) = BatchValidator::within(batch.clone(), *inflate_bytes) else {
        return Ok(ProducedRecords::Unread(batch));
    };
    let read = inspection.step(usize::MAX);
    *inflate_bytes = inflate_bytes.saturating_sub(inspection.walked_bytes().max(least_bytes));
    Ok(match read {
        Ok(true) => ProducedRecords::Batch(inspection.finish()),
        Ok(false) | Err(_) => ProducedRecords::Unread(batch),
    })
}

#[cfg(test)]
mod tests {
    use klamm_protocol::record::BatchBuilder;

    use super::*;
    use crate::base::random::Random;

    #[test]
    fn a_job_checks_long_compressed_batches_however_little_they_inflate_to() {
        let mut random = Random::new(1);
        let noise: Vec<u8> = (0..5_000).flat_map(|_| random.next().to_be_bytes()).collect();
        let mut batch = BatchBuilder::new(Compression::Zstd);
        batch.append(1_000, None, Some(&noise));
        let (bytes, mut left) = (batch.finish().to_bytes(), INFLATED_AT_ONCE_MAX);
        let mut read = || read_batch(bytes.clone(), bytes.len(), ZSTD_SINCE, &mut left);
        assert!(matches!(
            [read(), read()],
            [Ok(ProducedRecords::Batch(_)), Ok(ProducedRecords::Unread(_))]
        ));
    }
}
