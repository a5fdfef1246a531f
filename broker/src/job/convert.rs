//! The records for consumers that are older than record batches (Fetch versions 0 to 3).
//!
//! Batches are read, inflated and converted to message sets of format 0 (versions 0 and 1) or 1 (2 and 3). As in Kafka,
//! headers are dropped, since these formats have none. One job does all of this, and only one such job runs at a time
//! in a log directory, apart from short ones. So requests that wait for their conversion take no memory.

use bytes::Bytes;
use klamm_protocol::record::legacy::{DownConversion, DownConvertError, Magic, down_convert_batch};
use klamm_protocol::record::{Batches, INFLATE_LIMIT_BYTES};
use klamm_protocol::{ErrorCode, Records};
use klamm_storage::{LogKey, LogRead};

use super::{ReadFailure, ReadFault, records_of};
use crate::IoQueueId;
use crate::base::limits::CONVERSION_INFLATED_BYTES;
use crate::connection::old_clients::Conversion;

/// The first version whose message sets have timestamps.
const MAGIC_1_SINCE: i16 = 2;

/// The records that an old consumer has requested.
pub(crate) struct LegacyRead {
    /// The version of the Fetch.
    pub version: i16,
    /// The log directory of all partitions.
    pub io_queue: IoQueueId,
    /// The partitions and their records.
    pub partitions: Vec<LegacyPartition>,
    /// No further partition is converted beyond this size; the consumer fetches the rest next.
    pub most_bytes: usize,
    /// Whether it has failed as a short conversion, probably because a batch inflates to too much.
    pub is_long: bool,
}

/// One partition and its records.
pub(crate) struct LegacyPartition {
    /// Its index in the Fetch.
    pub place: usize,
    pub read: LogRead,
    /// The requested offset.
    pub from_offset: i64,
}

/// The converted records of one partition.
pub(crate) struct Converted {
    pub result: Result<Records, ErrorCode>,
    /// The next offset to read if none of the records was for the consumer.
    pub next_offset: i64,
    pub price: Conversion,
}

/// Up to this size, records in memory are converted without waiting for larger conversions. Consumers at the end of a
/// log need no more.
const SHORT_BYTES: usize = 64 << 10;
/// A short conversion gives up on a batch that inflates to more than this, and begins none after this many bytes.
const SHORT_INFLATED_BYTES: usize = 1 << 20;

/// A batch that fails may take as long as the largest one. After this many, a conversion takes only batches up to
/// [`CAREFUL_BYTES`].
const LONG_FAILURES_MAX: usize = 2;
/// A full batch of a client with its default settings fits into this, also when it is converted.
const CAREFUL_BYTES: usize = 2 << 20;

/// What a conversion may still inflate, and how many of its batches have failed.
struct Budget {
    bytes: usize,
    failures: usize,
}

/// Whether a batch may have been inflated up to the limit before this error.
fn may_be_long(code: ErrorCode) -> bool {
    code != ErrorCode::UNSUPPORTED_COMPRESSION_TYPE
}

impl LegacyRead {
    /// Whether the conversion is quick and needs no disk.
    pub(crate) fn is_short(&self) -> bool {
        let length = |part: &LegacyPartition| match &part.read {
            LogRead::Ready(extents) => Some(extents.records.len()),
            LogRead::Job(_) => None,
        };
        let lengths: Option<Vec<usize>> = self.partitions.iter().map(length).collect();
        !self.is_long && lengths.is_some_and(|lengths| lengths.iter().sum::<usize>() <= SHORT_BYTES)
    }

    /// Reads and converts everything. Returns the result of each partition with its index.
    ///
    /// # Errors
    /// A short conversion has failed. This is the same read, to be tried again among the long ones.
    pub(crate) fn convert(
        self,
        faults: &mut Vec<(LogKey, ReadFault)>,
    ) -> Result<Vec<(usize, Converted)>, LegacyRead> {
        if !self.is_short() {
            return Ok(self.convert_within(INFLATE_LIMIT_BYTES, faults));
        }
        let again = LegacyRead {
            partitions: self
                .partitions
                .iter()
                .filter_map(LegacyPartition::in_memory)
                .collect(),
            is_long: true,
            ..self
        };
        let converted = self.convert_within(SHORT_INFLATED_BYTES, faults);
        match converted.iter().any(|(_, one)| one.result.is_err()) {
            true => Err(again),
            false => Ok(converted),
        }
    }

    /// No batch may inflate to more than `inflated_max`, and none begins after that many bytes, or
    /// [`CONVERSION_INFLATED_BYTES`].
    fn convert_within(
        self,
        inflated_max: usize,
        faults: &mut Vec<(LogKey, ReadFault)>,
    ) -> Vec<(usize, Converted)> {
        let mut left_bytes = self.most_bytes;
        let mut budget = Budget {
            bytes: inflated_max.min(CONVERSION_INFLATED_BYTES),
            failures: 0,
        };
        let mut any = false;
        let mut convert = |read: LogRead, from_offset| {
            let nothing = |result| Converted {
                result,
                next_offset: from_offset,
                price: Conversion::default(),
            };
            if budget.bytes == 0 || (any && left_bytes == 0) {
                return nothing(Ok(Records::default()));
            }
            let read = match read {
                LogRead::Job(job) => LogRead::Job(job.within(left_bytes, !any)),
                in_memory => in_memory,
            };
            let records = match records_of(read, faults) {
                Ok(records) => records,
                // The log has changed in between. The response has no records, and the client asks again.
                Err(ReadFailure::Gone) => Records::default(),
                Err(ReadFailure::Disk) => return nothing(Err(ErrorCode::KAFKA_STORAGE_ERROR)),
            };
            if records.is_empty() {
                return nothing(Ok(records));
            }
            let is_careful = budget.failures >= LONG_FAILURES_MAX && inflated_max > CAREFUL_BYTES;
            let how = DownConversion {
                magic: if self.version >= MAGIC_1_SINCE {
                    Magic::V1
                } else {
                    Magic::V0
                },
                from_offset,
                most_bytes: records.len().min(left_bytes),
                inflate_limit_bytes: if is_careful { CAREFUL_BYTES } else { inflated_max },
            };
            let converted = convert(&records, &how, &mut budget);
            if is_careful && converted.result.as_ref().is_err_and(|code| may_be_long(*code)) {
                // The batch may have failed only because of the lower limit, so the client gets no error.
                return nothing(Ok(Records::default()));
            }
            let bytes = converted.result.as_ref().map_or(0, Records::len);
            left_bytes = left_bytes.saturating_sub(bytes);
            any |= bytes > 0;
            converted
        };
        let parts = self.partitions.into_iter();
        parts
            .map(|part| (part.place, convert(part.read, part.from_offset)))
            .collect()
    }
}

impl LegacyPartition {
    /// A copy, if its records are in memory.
    fn in_memory(&self) -> Option<LegacyPartition> {
        let LogRead::Ready(extents) = &self.read else {
            return None;
        };
        Some(LegacyPartition {
            read: LogRead::Ready(extents.clone()),
            ..*self
        })
    }
}

fn convert(records: &Records, how: &DownConversion, budget: &mut Budget) -> Converted {
    let mut converted = Converted {
        result: Ok(Records::default()),
        next_offset: how.from_offset,
        price: Conversion::default(),
    };
    let mut parts = Vec::new();
    let mut bytes = 0;
    for batch in Batches::new(records.to_bytes()) {
        if budget.bytes == 0 || (bytes >= how.most_bytes && bytes > 0) {
            break;
        }
        let down = batch.map_err(|_| ErrorCode::CORRUPT_MESSAGE).and_then(|batch| {
            let mut down = Vec::new();
            let inflated = down_convert_batch(&batch, how, &mut down).map_err(|error| code_of(&error))?;
            budget.bytes = budget.bytes.saturating_sub(inflated);
            Ok((*batch.header(), Bytes::from(down)))
        });
        if down.as_ref().is_err_and(|code| may_be_long(*code)) {
            budget.failures += 1;
            budget.bytes = budget.bytes.saturating_sub(SHORT_INFLATED_BYTES);
        }
        let (header, down) = match down {
            Ok(done) => done,
            // The records before it are readable. If the client fetches the rest, it gets the error.
            Err(_) if bytes > 0 => break,
            Err(code) => {
                converted.result = Err(code);
                return converted;
            }
        };
        converted.next_offset = how.from_offset.max(header.last_offset().saturating_add(1));
        converted.price.records += u64::try_from(header.record_count).unwrap_or(0);
        converted.price.bytes += header.total_size() as u64;
        bytes += down.len();
        parts.push(down);
    }
    converted.result = Ok(Records::from_parts(parts));
    converted
}

fn code_of(error: &DownConvertError) -> ErrorCode {
    match error {
        DownConvertError::Codec { .. } => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
        DownConvertError::TooLarge { .. } => ErrorCode::MESSAGE_TOO_LARGE,
        DownConvertError::Records(_) => ErrorCode::CORRUPT_MESSAGE,
    }
}
