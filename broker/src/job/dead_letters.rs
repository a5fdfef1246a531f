//! Dead letters of share groups (KIP-1191): one for each record that the group has given up, with headers that say
//! where the record is and why it was given up. If the group asks for that, a letter also has the contents of its
//! record.
//!
//! | header | as text |
//! |---|---|
//! | `__dlq.errors.topic`, `.partition`, `.offset` | where the record is |
//! | `__dlq.errors.group` | the group |
//! | `__dlq.errors.delivery.count` | how often the record was delivered |
//! | `__dlq.errors.message` | [`DeadLetterCause::message`] |

use klamm_protocol::record::{
    BatchBuilder, BatchValidator, Batches, Compression, HeaderRef, INFLATE_LIMIT_BYTES, Record,
    ValidatedBatch,
};
use klamm_protocol::{ErrorCode, Str};
use klamm_storage::{LogKey, LogRead};

use super::{ReadFailure, ReadFault, records_of};
use crate::IoQueueId;
use crate::base::limits::LETTERS_TIMES_COMPRESSED;
use crate::base::write_pacing::WriteAllowance;

/// Why a group has given up a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeadLetterCause {
    /// A member has rejected it.
    Rejected,
    /// It was delivered as often as the group allows, and never accepted.
    TooManyDeliveries,
}

impl DeadLetterCause {
    /// Kafka's sentence.
    fn message(self) -> &'static str {
        match self {
            DeadLetterCause::Rejected => "Offset rejected by client.",
            DeadLetterCause::TooManyDeliveries => "Offset delivery count exceeded the threshold.",
        }
    }
}

/// Adjacent records that were given up for the same reason after equally many deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeadLetterRange {
    pub first: i64,
    pub last: i64,
    pub deliveries: i16,
    pub cause: DeadLetterCause,
}

/// A job that builds a batch of dead letters for a share group.
pub struct WriteDeadLetters {
    /// The leader's number for this job.
    pub(crate) number: u64,
    pub(crate) group: Str,
    /// The topic and partition of the records, and the log directory in which they are.
    pub(crate) topic: Str,
    pub(crate) partition: i32,
    pub(crate) io_queue: IoQueueId,
    /// In order.
    pub(crate) dead_letters: Vec<DeadLetterRange>,
    /// The log from the first record on; `None` if each offset gets a letter without contents.
    pub(crate) records: Option<LogRead>,
    /// Whether the letters have the contents of their records.
    pub(crate) copies: bool,
    pub(crate) now_ms: i64,
    /// The codec and the largest batch of the dead letter topic.
    pub(crate) codec: Compression,
    pub(crate) batch_bytes_max: usize,
}

/// The result of [`WriteDeadLetters`].
pub struct DeadLettersDone {
    pub(crate) number: u64,
    /// A batch with the letters of the first records, and which these are. There is no batch if compaction has removed
    /// all of them.
    pub(crate) result: Result<(Option<ValidatedBatch>, Vec<DeadLetterRange>), ErrorCode>,
    /// By how much the batch is out of proportion to the compressed records that it copies.
    pub(crate) excess_bytes: usize,
    pub(crate) faults: Vec<(LogKey, ReadFault)>,
}

impl WriteDeadLetters {
    /// Whether the job needs no disk.
    pub(super) fn is_in_memory(&self) -> bool {
        !matches!(self.records, Some(LogRead::Job(_)))
    }

    pub(super) fn run(mut self) -> DeadLettersDone {
        let mut faults = Vec::new();
        let records = self.records.take().map(|read| records_of(read, &mut faults));
        let mut excess_bytes = 0;
        let result = match records.transpose() {
            Ok(records) => self.write(
                records.map(|records| Batches::new(records.to_bytes())),
                &mut excess_bytes,
            ),
            Err(ReadFailure::Gone) => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Err(ReadFailure::Disk) => Err(ErrorCode::KAFKA_STORAGE_ERROR),
        };
        DeadLettersDone {
            number: self.number,
            result,
            excess_bytes,
            faults,
        }
    }

    fn write(
        &self,
        batches: Option<Batches>,
        excess_bytes: &mut usize,
    ) -> Result<(Option<ValidatedBatch>, Vec<DeadLetterRange>), ErrorCode> {
        let mut batch = DeadLetterWriter {
            job: self,
            builder: BatchBuilder::new(self.codec),
            written: Vec::new(),
            justified_bytes: 0,
        };
        match batches {
            Some(batches) => batch.copy(batches),
            None => drop(batch.put_until(i64::MAX, &mut self.offsets().peekable())),
        }
        if batch.written.is_empty()
            && let Some((offset, letters)) = self.offsets().next()
        {
            // The record cannot be read. Its letter is written without contents, or the record would get
            // none.
            batch.put(offset, letters, None);
        }
        if batch.builder.is_empty() {
            return Ok((None, batch.written));
        }
        let inspected = BatchValidator::new(batch.builder.finish()).and_then(BatchValidator::run);
        let inspected = inspected.map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)?;
        *excess_bytes = WriteAllowance::excess(inspected.batch.size(), batch.justified_bytes);
        Ok((Some(inspected), batch.written))
    }

    /// The offset of each record.
    fn offsets(&self) -> impl Iterator<Item = (i64, DeadLetterRange)> {
        let letters = self.dead_letters.iter();
        letters.flat_map(|letters| (letters.first..=letters.last).map(|offset| (offset, *letters)))
    }
}

/// The batch of letters.
struct DeadLetterWriter<'a> {
    job: &'a WriteDeadLetters,
    builder: BatchBuilder,
    /// The records that have their letters, or need none.
    written: Vec<DeadLetterRange>,
    /// The size that is in proportion to the letters and to the batches that they come from.
    justified_bytes: usize,
}

impl DeadLetterWriter<'_> {
    /// Writes the letters of the records in these batches, and skips the offsets that compaction has removed.
    fn copy(&mut self, batches: Batches) {
        let mut offsets = self.job.offsets().peekable();
        for batch in batches.map_while(Result::ok) {
            let (base, last) = (batch.header().base_offset, batch.header().last_offset());
            self.skip_until(base, &mut offsets);
            let Some((first, _)) = offsets.peek().filter(|(offset, _)| *offset <= last) else {
                continue;
            };
            self.justified_bytes += LETTERS_TIMES_COMPRESSED * batch.size();
            let records = batch.records_from(*first, INFLATE_LIMIT_BYTES);
            let mut is_readable = records.is_ok();
            for record in records.into_iter().flatten() {
                let Ok(record) = record else {
                    is_readable = false;
                    break;
                };
                let at = base + i64::from(record.offset_delta);
                self.skip_until(at, &mut offsets);
                if let Some((offset, letters)) = offsets.next_if(|(offset, _)| *offset == at)
                    && !self.put(offset, letters, self.job.copies.then_some(&record))
                {
                    return;
                }
            }
            if is_readable {
                self.skip_until(last + 1, &mut offsets);
            } else if !self.put_until(last + 1, &mut offsets) {
                return;
            }
        }
    }

    /// Counts the offsets before `end` as done without writing letters, because compaction has removed their records.
    fn skip_until(
        &mut self,
        end: i64,
        offsets: &mut std::iter::Peekable<impl Iterator<Item = (i64, DeadLetterRange)>>,
    ) {
        while let Some((offset, letters)) = offsets.next_if(|(offset, _)| *offset < end) {
            self.finish(offset, letters);
        }
    }

    /// Writes the letters before an offset without contents. Returns whether all fit.
    fn put_until(
        &mut self,
        end: i64,
        offsets: &mut std::iter::Peekable<impl Iterator<Item = (i64, DeadLetterRange)>>,
    ) -> bool {
        while let Some((offset, letters)) = offsets.next_if(|(offset, _)| *offset < end) {
            if !self.put(offset, letters, None) {
                return false;
            }
        }
        true
    }

    /// Writes a dead letter. Returns whether it fits. The first one always fits, if need be without contents.
    fn put(&mut self, offset: i64, letters: DeadLetterRange, record: Option<&Record>) -> bool {
        let texts = [
            ("__dlq.errors.topic", self.job.topic.to_string()),
            ("__dlq.errors.partition", self.job.partition.to_string()),
            ("__dlq.errors.offset", offset.to_string()),
            ("__dlq.errors.group", self.job.group.to_string()),
            ("__dlq.errors.delivery.count", letters.deliveries.to_string()),
            ("__dlq.errors.message", letters.cause.message().to_owned()),
        ];
        let own = texts.iter().map(|(name, text)| (*name, Some(text.as_bytes())));
        let own: Vec<HeaderRef<'_>> = own.collect();
        let is_own = |name: &str| own.iter().any(|(own, _)| *own == name);
        let copied = record.into_iter().flat_map(|record| &record.headers);
        let copied = copied.filter(|(name, _)| !is_own(name));
        let copied = copied.map(|(name, value)| (&**name, value.as_deref()));
        let headers: Vec<HeaderRef<'_>> = copied.chain(own.iter().copied()).collect();
        let key = record.and_then(|record| record.key.as_deref());
        let value = record.and_then(|record| record.value.as_deref());

        // Two lengths of five bytes at most for each header.
        let lengths = headers
            .iter()
            .map(|(name, value)| 10 + name.len() + value.map_or(0, <[u8]>::len));
        let bytes = BatchBuilder::record_size(key, value) + lengths.sum::<usize>();
        if self.builder.size() + bytes > self.job.batch_bytes_max {
            if !self.builder.is_empty() {
                return false;
            }
            if record.is_some() {
                return self.put(offset, letters, None);
            }
        }
        self.justified_bytes += texts
            .iter()
            .map(|(name, text)| 10 + name.len() + text.len())
            .sum::<usize>();
        self.builder
            .append_with_headers(self.job.now_ms, key, value, &headers);
        self.finish(offset, letters);
        true
    }

    /// Adds an offset to `written`. It joins the last range if it follows that and has the same cause and delivery
    /// count.
    fn finish(&mut self, offset: i64, letters: DeadLetterRange) {
        match self.written.last_mut() {
            Some(before)
                if before.last + 1 == offset
                    && (before.deliveries, before.cause) == (letters.deliveries, letters.cause) =>
            {
                before.last = offset;
            }
            _ => self.written.push(DeadLetterRange {
                first: offset,
                last: offset,
                ..letters
            }),
        }
    }
}
