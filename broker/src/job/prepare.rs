//! Work on produced batches that would take too long in a shard: it checks every record, converts the message
//! sets of old producers, compresses batches again if a topic's `compression.type` asks for that, and finds out which
//! schemas the records name if the topic accepts only registered ones.
//!
//! Requests take turns in short steps. A batch is *bulky* if that is not possible: an old message set that is long, or
//! a batch that would hold too much memory between its steps. Bulky batches are done one after the other, each in one
//! step.

use std::collections::VecDeque;

use bytes::Bytes;
use klamm_protocol::record::legacy::{self, LegacyError};
use klamm_protocol::record::{
    Batch, BatchHeader, BatchValidator, Compression, INFLATE_LIMIT_BYTES, InflateError, ValidatedBatch,
};
use klamm_protocol::{ErrorCode, Str};

use crate::base::limits::{
    INFLATION_STEP_BYTES, MESSAGE_SET_BYTES_MAX, PREPARED_BYTES_FREE, PREPARED_BYTES_MAX,
    PREPARED_TIMES_SENT, REQUEST_INFLATED_BYTES_MAX,
};
use crate::codec::produced::{BatchRejection, ProducedRecords};
use crate::config::{TopicCompression, TopicConfig};
use crate::connection::old_clients::Conversion;
use crate::job::schemas::{SchemaRules, SchemaSearch, SchemaUse};

/// About the memory of a batch that has begun, besides its buffers.
const BEGUN_BYTES: usize = 64 << 10;

/// The requirements of a topic that take long to check or apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicRules {
    /// The codec to compress the batch with, if it has another one.
    codec: Option<Compression>,
    inflate_limit_bytes: usize,
    /// `max.message.bytes`.
    batch_bytes_max: usize,
    /// The rules for schemas, if there are any.
    schemas: Option<SchemaRules>,
}

/// A batch that has to be prepared, and its position in the request: the indexes of topic and partition.
#[derive(Clone, Debug)]
pub(crate) struct UnpreparedBatch {
    pub place: (usize, usize),
    pub produced: ProducedRecords,
    pub rules: TopicRules,
}

/// A batch that can be appended, or the reason why not.
#[derive(Debug)]
pub(crate) struct PreparedBatch {
    pub place: (usize, usize),
    pub batch: Result<ValidatedBatch, BatchRejection>,
    /// The records that were converted from an old format.
    pub converted: Conversion,
    /// The schemas that have to be registered, until the schema registry has been asked about them.
    pub schemas: Vec<SchemaUse>,
}

impl TopicRules {
    /// What the topic requires of a batch; `None` if it can be appended unchanged. `trusts`: compressed records need
    /// not be checked.
    pub(crate) fn of(
        config: &TopicConfig,
        topic: &Str,
        produced: &ProducedRecords,
        trusts: bool,
    ) -> Option<TopicRules> {
        let wanted = match config.compression {
            TopicCompression::Producer => None,
            TopicCompression::Uncompressed => Some(Compression::None),
            TopicCompression::Gzip => Some(Compression::Gzip),
            TopicCompression::Snappy => Some(Compression::Snappy),
            TopicCompression::Lz4 => Some(Compression::Lz4),
            TopicCompression::Zstd => Some(Compression::Zstd),
        };
        // sarama up to 1.38 does not set the largest timestamp.
        let lacks_time = |header: &BatchHeader| header.max_timestamp_ms < header.base_timestamp_ms;
        let (present, is_ready) = match produced {
            ProducedRecords::Batch(inspected) => (inspected.batch.header().compression(), true),
            ProducedRecords::Unread(batch) => {
                let is_ready = trusts && !config.cleanup_compact && !lacks_time(batch.header());
                (batch.header().compression(), is_ready)
            }
            ProducedRecords::Set(_) => (None, false),
        };
        let rules = TopicRules {
            codec: wanted.filter(|codec| present != Some(*codec)),
            inflate_limit_bytes: INFLATE_LIMIT_BYTES.min(config.max_decompressed_bytes as usize),
            batch_bytes_max: config.max_message_bytes as usize,
            schemas: SchemaRules::of(config, topic),
        };
        (!is_ready || rules.codec.is_some() || rules.schemas.is_some()).then_some(rules)
    }
}

impl PreparedBatch {
    /// The batch. One whose schemas the schema registry was not asked about is refused.
    pub(crate) fn into_validated(self) -> Result<ValidatedBatch, BatchRejection> {
        match self.schemas.into_iter().next() {
            None => self.batch,
            Some(unknown) => {
                let message = "nothing can look up the schemas of its records";
                Err(unknown.refusal(ErrorCode::INVALID_RECORD, message.to_owned()))
            }
        }
    }
}

/// The batches of one request, while the job works on them.
pub(super) struct Preparation {
    rest: VecDeque<UnpreparedBatch>,
    /// Whether the next batch is bulky.
    pub(super) is_bulky: bool,
    current: Option<(CurrentBatch, BatchWork)>,
    pub(super) prepared: Vec<PreparedBatch>,
    /// The bytes that are left for the remaining batches, and for inflating them.
    left_bytes: usize,
    left_inflated_bytes: usize,
}

/// The batch that the job works on.
struct CurrentBatch {
    place: (usize, usize),
    rules: TopicRules,
    converted: Conversion,
    /// The batch as it came, and what the request could still inflate before it. `begin_again` restores both.
    original: UnpreparedBatch,
    left_inflated_bytes: usize,
}

/// The current step of that work.
enum BatchWork {
    /// Its records are checked.
    Inspection(Box<BatchValidator>),
    /// The schemas of its records are collected.
    Schemas(Box<SchemaSearch>),
}

impl Preparation {
    pub(crate) fn new(batches: Vec<UnpreparedBatch>) -> Preparation {
        let size = |one: &UnpreparedBatch| match &one.produced {
            ProducedRecords::Batch(ValidatedBatch { batch, .. }) | ProducedRecords::Unread(batch) => {
                batch.size()
            }
            ProducedRecords::Set(set) => set.len(),
        };
        let sent: usize = batches.iter().map(size).sum();
        Preparation {
            prepared: Vec::with_capacity(batches.len()),
            rest: batches.into(),
            is_bulky: false,
            current: None,
            left_bytes: PREPARED_BYTES_MAX.min(PREPARED_BYTES_FREE + PREPARED_TIMES_SENT * sent),
            left_inflated_bytes: REQUEST_INFLATED_BYTES_MAX,
        }
    }

    /// Works on the batches for a while. Returns whether all are done.
    pub(crate) fn step(&mut self) -> bool {
        let was_bulky = self.is_bulky;
        // A short batch is done in one step, so that it never waits with memory.
        loop {
            let is_unfinished = self.advance();
            if self.current.is_none() || (is_unfinished && !was_bulky) {
                break;
            }
        }
        self.is_bulky &= !was_bulky;
        self.current.is_none() && self.rest.is_empty()
    }

    /// About the memory that the current batch holds until the next step.
    pub(crate) fn memory_bytes(&self) -> usize {
        match &self.current {
            None => 0,
            Some((_, BatchWork::Inspection(inspection))) => BEGUN_BYTES + inspection.memory_bytes(),
            // The search reads whole records, and one record may be all of the batch.
            Some((current, BatchWork::Schemas(_))) => {
                INFLATION_STEP_BYTES + current.left_inflated_bytes - self.left_inflated_bytes
            }
        }
    }

    /// Frees that memory. The current batch begins again, as a bulky one.
    pub(crate) fn set_aside(&mut self) {
        if let Some((current, _)) = self.current.take() {
            self.begin_again(current);
        }
    }

    fn begin_again(&mut self, current: CurrentBatch) {
        self.left_inflated_bytes = current.left_inflated_bytes;
        self.rest.push_front(current.original);
        self.is_bulky = true;
    }

    /// Begins a batch, or goes on with its work. Returns whether that work has more to do after
    /// [`INFLATION_STEP_BYTES`].
    fn advance(&mut self) -> bool {
        match self.current.take() {
            Some((current, BatchWork::Inspection(inspection))) => {
                self.inspect(current, inspection);
                return matches!(self.current, Some((_, BatchWork::Inspection(_))));
            }
            Some((current, BatchWork::Schemas(mut search))) => match search.step(INFLATION_STEP_BYTES) {
                Ok(false) => {
                    self.current = Some((current, BatchWork::Schemas(search)));
                    return true;
                }
                Ok(true) => {
                    let (inspected, schemas) = search.finish();
                    self.end(current, Ok(inspected), schemas);
                }
                Err(rejected) => self.end(current, Err(rejected), Vec::new()),
            },
            None => {
                if let Some(next) = self.rest.pop_front() {
                    self.begin(next);
                }
            }
        }
        false
    }

    fn begin(&mut self, next: UnpreparedBatch) {
        let mut current = CurrentBatch {
            original: next.clone(),
            left_inflated_bytes: self.left_inflated_bytes,
            place: next.place,
            rules: next.rules,
            converted: Conversion::default(),
        };
        current.rules.batch_bytes_max = current.rules.batch_bytes_max.min(self.left_bytes);
        if self.left_inflated_bytes == 0 {
            return self.checked(current, Err(too_much()));
        }
        let left = &mut self.left_inflated_bytes;
        match begin(next.produced, &mut current, self.is_bulky, left) {
            Ok(BatchStart::Bulky) => self.begin_again(current),
            Ok(BatchStart::Done(inspected)) => self.checked(current, Ok(inspected)),
            Ok(BatchStart::Inspection(inspection)) => {
                self.current = Some((current, BatchWork::Inspection(inspection)))
            }
            Err(rejected) => self.checked(current, Err(rejected)),
        }
    }

    fn inspect(&mut self, current: CurrentBatch, mut inspection: Box<BatchValidator>) {
        let before = inspection.walked_bytes();
        let stepped = inspection.step(INFLATION_STEP_BYTES);
        let inflated = inspection.walked_bytes() - before;
        self.left_inflated_bytes = self.left_inflated_bytes.saturating_sub(inflated);
        match stepped {
            Ok(false) if self.left_inflated_bytes == 0 => self.checked(current, Err(too_much())),
            Ok(false) => self.current = Some((current, BatchWork::Inspection(inspection))),
            Ok(true) => self.checked(current, Ok(inspection.finish())),
            Err(error) => self.checked(current, Err(error.into())),
        }
    }

    /// The records of a batch are checked. Their schemas come next, if the topic has rules for them.
    fn checked(&mut self, mut current: CurrentBatch, batch: Result<ValidatedBatch, BatchRejection>) {
        let batch =
            batch.and_then(
                |inspected| match inspected.batch.size() > current.rules.batch_bytes_max {
                    true => Err(ErrorCode::MESSAGE_TOO_LARGE.into()),
                    false => Ok(inspected),
                },
            );
        match (batch, current.rules.schemas.take()) {
            (Ok(inspected), Some(schemas)) => {
                match SchemaSearch::new(inspected, schemas, current.rules.inflate_limit_bytes) {
                    Ok(search) => self.current = Some((current, BatchWork::Schemas(Box::new(search)))),
                    Err(rejected) => self.end(current, Err(rejected), Vec::new()),
                }
            }
            (batch, _) => self.end(current, batch, Vec::new()),
        }
    }

    fn end(
        &mut self,
        current: CurrentBatch,
        batch: Result<ValidatedBatch, BatchRejection>,
        schemas: Vec<SchemaUse>,
    ) {
        let bytes = batch.as_ref().map_or(0, |inspected| inspected.batch.size());
        self.left_bytes = self.left_bytes.saturating_sub(bytes);
        self.prepared.push(PreparedBatch {
            place: current.place,
            batch,
            converted: current.converted,
            schemas,
        });
    }
}

fn too_much() -> BatchRejection {
    BatchRejection {
        message: Some(format!(
            "the batches of one request inflate to more than {REQUEST_INFLATED_BYTES_MAX} bytes"
        )),
        ..ErrorCode::MESSAGE_TOO_LARGE.into()
    }
}

enum BatchStart {
    Done(ValidatedBatch),
    Inspection(Box<BatchValidator>),
    /// It takes too long for one step.
    Bulky,
}

fn begin(
    produced: ProducedRecords,
    current: &mut CurrentBatch,
    is_bulky: bool,
    left_inflated_bytes: &mut usize,
) -> Result<BatchStart, BatchRejection> {
    let (inspected, batch) = match produced {
        ProducedRecords::Batch(inspected) => {
            let is_plain = inspected.batch.header().compression() == Some(Compression::None);
            let batch = (!is_plain).then(|| inspected.batch.clone());
            (inspected, batch)
        }
        ProducedRecords::Unread(batch) => return inspect(batch, &current.rules),
        ProducedRecords::Set(set) => match convert(set, current, is_bulky, left_inflated_bytes)? {
            Some(inspected) => (inspected, None),
            None => return Ok(BatchStart::Bulky),
        },
    };
    let rules = &current.rules;
    let present = inspected.batch.header().compression();
    match (rules.codec.filter(|codec| present != Some(*codec)), batch) {
        (None, _) => Ok(BatchStart::Done(inspected)),
        (Some(codec), None) if present == Some(Compression::None) => {
            Ok(BatchStart::Done(inspected.with_codec(codec)))
        }
        (Some(_), batch) => inspect(batch.unwrap_or(inspected.batch), rules),
    }
}

fn inspect(batch: Batch, rules: &TopicRules) -> Result<BatchStart, BatchRejection> {
    let mut inspection = BatchValidator::new(batch)?;
    inspection.set_limit(rules.inflate_limit_bytes);
    if let Some(codec) = rules.codec {
        inspection.recode(codec, rules.batch_bytes_max);
    }
    Ok(BatchStart::Inspection(Box::new(inspection)))
}

/// Converts a message set. `None` if it has to begin again as a bulky one.
fn convert(
    set: Bytes,
    current: &mut CurrentBatch,
    is_bulky: bool,
    left_inflated_bytes: &mut usize,
) -> Result<Option<ValidatedBatch>, BatchRejection> {
    if !is_bulky && set.len() > INFLATION_STEP_BYTES {
        return Ok(None);
    }
    let rules = &current.original.rules;
    let limit_bytes = rules
        .inflate_limit_bytes
        .min(MESSAGE_SET_BYTES_MAX.max(rules.batch_bytes_max));
    let tried_bytes = if is_bulky {
        limit_bytes
    } else {
        limit_bytes.min(INFLATION_STEP_BYTES)
    };
    let bytes = set.len() as u64;
    let result = legacy::up_convert_sized(set, tried_bytes);
    if tried_bytes < limit_bytes && matches!(result, Err(LegacyError::Inflate(InflateError::TooLarge { .. })))
    {
        return Ok(None);
    }
    // A set that is refused may have been inflated up to the limit.
    let inflated = result.as_ref().map_or(tried_bytes, |(_, bytes)| *bytes);
    *left_inflated_bytes = left_inflated_bytes.saturating_sub(inflated);
    let (inspected, _) = result?;
    let records = u64::try_from(inspected.batch.header().record_count).unwrap_or(0);
    current.converted = Conversion {
        records,
        bytes,
        us: 0,
    };
    Ok(Some(inspected))
}

#[cfg(test)]
mod tests {
    use klamm_protocol::record::BatchBuilder;
    use klamm_protocol::record::legacy::{DownConversion, Magic, down_convert};

    use super::*;

    /// The results of five such batches in a request that may inflate to 25,000 bytes.
    fn codes(produced: impl Fn() -> ProducedRecords, inflate_limit_bytes: usize) -> Vec<ErrorCode> {
        let unprepared = (0..5).map(|partition| UnpreparedBatch {
            place: (0, partition),
            produced: produced(),
            rules: TopicRules {
                codec: None,
                inflate_limit_bytes,
                batch_bytes_max: usize::MAX,
                schemas: None,
            },
        });
        let mut preparation = Preparation::new(unprepared.collect());
        preparation.left_inflated_bytes = 25_000;
        while !preparation.step() {}
        let code = |prepared: PreparedBatch| prepared.batch.map_or_else(|why| why.code, |_| ErrorCode::NONE);
        preparation.prepared.into_iter().map(code).collect()
    }

    /// A request with one record of zeros.
    fn of_zeros(codec: Compression, bytes: usize, is_old: bool) -> Preparation {
        let mut builder = BatchBuilder::new(codec);
        builder.append(1_000, None, Some(&vec![0; bytes]));
        let how = DownConversion {
            magic: Magic::V1,
            from_offset: 0,
            most_bytes: usize::MAX,
            inflate_limit_bytes: usize::MAX,
        };
        let produced = match is_old {
            true => ProducedRecords::Set(down_convert([builder.finish()], &how).unwrap()),
            false => ProducedRecords::Unread(builder.finish()),
        };
        let rules = TopicRules {
            codec: None,
            inflate_limit_bytes: INFLATE_LIMIT_BYTES,
            batch_bytes_max: 2 << 20,
            schemas: None,
        };
        Preparation::new(vec![UnpreparedBatch {
            place: (0, 0),
            produced,
            rules,
        }])
    }

    #[test]
    fn a_batch_that_is_set_aside_holds_no_memory_and_is_then_checked_at_once() {
        assert!(of_zeros(Compression::Zstd, INFLATION_STEP_BYTES / 2, false).step());
        let mut preparation = of_zeros(Compression::Zstd, 3 * INFLATION_STEP_BYTES, false);
        assert!(!preparation.step() && !preparation.step());
        assert!(preparation.memory_bytes() > 1 << 20, "the window counts");
        preparation.set_aside();
        assert!(preparation.is_bulky && preparation.memory_bytes() == 0);
        assert!(preparation.step());
        assert!(preparation.prepared[0].batch.is_ok());
    }

    #[test]
    fn a_long_message_set_is_converted_as_a_bulky_one_and_only_up_to_a_limit() {
        assert!(of_zeros(Compression::Snappy, INFLATION_STEP_BYTES / 2, true).step());
        for (bytes, is_accepted) in [(INFLATION_STEP_BYTES, true), (MESSAGE_SET_BYTES_MAX, false)] {
            let mut preparation = of_zeros(Compression::Snappy, bytes, true);
            assert!(!preparation.step() && preparation.is_bulky);
            assert!(preparation.step());
            assert_eq!(preparation.prepared[0].batch.is_ok(), is_accepted);
        }
    }

    #[test]
    fn another_codec_does_not_make_a_request_grow_out_of_proportion() {
        let mut builder = BatchBuilder::new(Compression::Zstd);
        builder.append(1_000, None, Some(&vec![0; 3 << 20]));
        let batch = builder.finish();
        let unprepared = (0..2).map(|partition| UnpreparedBatch {
            place: (0, partition),
            produced: ProducedRecords::Unread(batch.clone()),
            rules: TopicRules {
                codec: Some(Compression::None),
                inflate_limit_bytes: usize::MAX,
                batch_bytes_max: usize::MAX,
                schemas: None,
            },
        });
        let mut preparation = Preparation::new(unprepared.collect());
        while !preparation.step() {}
        let codes = preparation
            .prepared
            .into_iter()
            .map(|one| one.batch.err().map(|why| why.code));
        assert_eq!(Vec::from_iter(codes), [None, Some(ErrorCode::MESSAGE_TOO_LARGE)]);
    }

    #[test]
    fn small_batches_and_message_sets_count_for_what_a_request_may_inflate_to() {
        let mut builder = BatchBuilder::new(Compression::Gzip);
        builder.append(1_000, None, Some(&[0; 10_000]));
        let batch = builder.finish();
        let how = DownConversion {
            magic: Magic::V1,
            from_offset: 0,
            most_bytes: usize::MAX,
            inflate_limit_bytes: usize::MAX,
        };
        let set = down_convert([batch.clone()], &how).unwrap();
        let (none, too_much) = (ErrorCode::NONE, ErrorCode::MESSAGE_TOO_LARGE);
        let expected = [none, none, none, too_much, too_much];
        assert_eq!(
            codes(|| ProducedRecords::Unread(batch.clone()), 1 << 20),
            expected
        );
        assert_eq!(codes(|| ProducedRecords::Set(set.clone()), 1 << 20), expected);
        let refused = codes(|| ProducedRecords::Set(set.clone()), 9_000);
        assert!(![none, too_much].contains(&refused[2]), "{refused:?}");
        assert_eq!(refused[3..], [too_much; 2], "a refused set counts too");
    }
}
