//! A MirrorRecords request as the control plane gets it: the connection's task has read and checked its batches.
//!
//! They come from another cluster, which may send anything. A follower trusts its leader, so every header is checked
//! here for what a log relies on. Records are not read: a consumer that cannot read them reports the error itself.

use klamm_protocol::ids::TopicId;
use klamm_protocol::messages::mirror_records::MirrorRecordsRequest;
use klamm_protocol::record::{Batch, BatchError, Batches};
use klamm_protocol::{DecodeError, Decoder, ErrorCode, Message};

use super::produced::BatchRejection;

/// A batch this many times smaller than its frame is copied: the log keeps its newest batches in memory, and a slice
/// would keep the whole frame.
const FRAME_FACTOR: usize = 8;

/// Most batches that the broker accepts from one request. The sender goes on after them.
const BATCHES_MAX: usize = 4_096;

/// A mirror's offsets stay below this one, so that producers have offsets left after the switch.
const OFFSET_MAX: i64 = i64::MAX / 2;

/// Records of another cluster for one partition.
#[derive(Clone, Debug)]
pub struct MirrorCall {
    /// The mirror.
    pub topic_id: TopicId,
    /// The partition.
    pub partition: i32,
    /// Where the batches were fetched from; -1 only asks for the end of the log.
    pub fetch_offset: i64,
    /// The first offset that the other cluster still has.
    pub log_start_offset: i64,
    /// The batches in order, or what is wrong with one of them.
    pub batches: Result<Vec<Batch>, BatchRejection>,
}

impl MirrorCall {
    /// Reads a request and checks every batch.
    ///
    /// # Errors
    /// Bytes that are no MirrorRecords request. A damaged batch is no error of the request.
    pub(crate) fn decode(input: &mut Decoder, version: i16) -> Result<MirrorCall, DecodeError> {
        let request = MirrorRecordsRequest::decode(input, version)?;
        let bytes = request.records.unwrap_or_default().to_bytes();
        let whole = bytes.len();
        let mut batches = match request.log_start_offset.max(request.fetch_offset) < OFFSET_MAX {
            true => Ok(Vec::new()),
            false => Err(ErrorCode::INVALID_RECORD.into()),
        };
        for batch in Batches::new(bytes).take(BATCHES_MAX) {
            let batch = match batch {
                // The end of a Fetch response.
                Err(BatchError::Truncated { .. }) => break,
                Err(error) => Err(rejected(&error)),
                Ok(batch) => check_head(batch),
            };
            match (&mut batches, batch) {
                // A large gap in the offsets begins a new segment. The sender goes on there with its next request.
                (Ok(batches), Ok(batch)) if batches.first().is_some_and(|first| is_far(first, &batch)) => {
                    break;
                }
                (Ok(batches), Ok(batch)) if batch.size() * FRAME_FACTOR < whole => {
                    batches.push(batch.detached())
                }
                (Ok(batches), Ok(batch)) => batches.push(batch),
                (_, Ok(_)) => {}
                (_, Err(rejected)) => {
                    batches = Err(rejected);
                    break;
                }
            }
        }
        Ok(MirrorCall {
            topic_id: TopicId(request.topic_id),
            partition: request.partition,
            fetch_offset: request.fetch_offset,
            log_start_offset: request.log_start_offset,
            batches,
        })
    }
}

/// Whether the offsets of two batches are too far apart for one segment.
fn is_far(first: &Batch, later: &Batch) -> bool {
    later.header().last_offset() - first.header().base_offset > i64::from(i32::MAX)
}

fn rejected(error: &BatchError) -> BatchRejection {
    BatchRejection {
        message: Some(error.to_string()),
        ..ErrorCode::CORRUPT_MESSAGE.into()
    }
}

/// Checks the header rules that hold for every batch in a log, including compacted batches and transaction
/// markers.
fn check_head(batch: Batch) -> Result<Batch, BatchRejection> {
    let header = batch.header();
    let is_counted = header.last_offset_delta >= 0
        && (0..=header.last_offset_delta.saturating_add(1)).contains(&header.record_count);
    let is_placed = header.base_offset >= 0 && header.last_offset() < OFFSET_MAX;
    let is_numbered = match header.has_producer_id() {
        true => header.producer_epoch >= 0 && (header.base_sequence >= 0 || header.is_control()),
        false => !header.is_transactional() && !header.is_control(),
    };
    if is_counted && is_placed && is_numbered && header.compression().is_some() {
        return Ok(batch);
    }
    Err(BatchRejection {
        message: Some(format!("no log has a batch with this header: {header}")),
        ..ErrorCode::INVALID_RECORD.into()
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use klamm_protocol::record::{BatchBuilder, Compression, control};
    use klamm_protocol::{Encoder, Records};

    use super::*;

    fn read(records: Bytes) -> Result<Vec<Batch>, ErrorCode> {
        let request = MirrorRecordsRequest {
            records: Some(Records::from(records)),
            ..Default::default()
        };
        let mut out = Encoder::new();
        request.encode(&mut out, 0).unwrap();
        let call = MirrorCall::decode(&mut Decoder::new(out.finish_contiguous()), 0).unwrap();
        call.batches.map_err(|rejected| rejected.code)
    }

    fn batch() -> BatchBuilder {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.append(5, Some(b"k"), Some(b"v"));
        batch
    }

    #[test]
    fn batches_of_any_log_are_taken() {
        let mut compacted = batch();
        compacted.at(100, 4).last_offset_delta(9);
        let batches = [compacted.finish(), control::end_transaction(5, 7, 0, true, 3)];
        let whole = Bytes::from(batches.each_ref().map(Batch::to_bytes).concat());
        assert_eq!(read(whole.clone()).unwrap(), batches);
        assert_eq!(
            read(whole.slice(..90)).unwrap().len(),
            1,
            "a Fetch answer may end in a batch"
        );
    }

    #[test]
    fn batches_that_no_log_could_hold_are_refused() {
        let refused = |change: &dyn Fn(&mut BatchBuilder)| {
            let mut batch = batch();
            change(&mut batch);
            read(batch.finish().to_bytes()).unwrap_err()
        };
        let is_invalid = ErrorCode::INVALID_RECORD;
        assert_eq!(
            refused(&|batch| {
                batch.transactional();
            }),
            is_invalid
        );
        assert_eq!(
            refused(&|batch| {
                batch.producer(7, -1, 0);
            }),
            is_invalid
        );
        assert_eq!(
            refused(&|batch| {
                batch.at(i64::MAX, 0);
            }),
            is_invalid
        );
        assert_eq!(
            refused(&|batch| {
                batch.at(-1, 0);
            }),
            is_invalid
        );
        let mut damaged = batch().finish().to_bytes().to_vec();
        *damaged.last_mut().unwrap() ^= 1;
        assert_eq!(read(damaged.into()), Err(ErrorCode::CORRUPT_MESSAGE));
    }
}
