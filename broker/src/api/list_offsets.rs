//! ListOffsets (key 2): the ends of logs, and offsets by timestamp.
//!
//! Ends are known at once. A job looks up a timestamp if the index has to be read from the disk. Version 0 is older
//! than timestamps in records: it returns the first offsets of segments, by the time of their last write.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse,
};
use klamm_storage::{LogKey, LookupJob, TimestampLookup};

use crate::IoQueueId;
use crate::api::next::NextAction;
use crate::connection::Caller;
use crate::context::Context;
use crate::job::{FoundOffset, Job, ReadFailure};
use crate::replica::{Partition, Replicas};

const READ_COMMITTED: i8 = 1;

/// Timestamps with a special meaning (Kafka: `ListOffsetsRequest`).
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// The first version whose clients know OFFSET_NOT_AVAILABLE (KIP-207).
const NOT_AVAILABLE_SINCE: i16 = 5;

/// The result for one partition, as far as it is known.
enum PartitionLookup {
    Known(FoundOffset),
    /// Offsets for version 0.
    Segments(Vec<i64>),
    Job(IoQueueId, LookupJob),
}

/// A request that waits for a job to look up offsets.
#[derive(Debug)]
pub(crate) struct PendingListOffsets {
    response: ListOffsetsResponse,
    version: i16,
    /// For each lookup, the index of its topic and of its partition in the response.
    positions: Vec<(usize, usize)>,
}

/// Handles a request whose logs are open. A job looks up the offsets that are not in memory.
pub(crate) fn begin(
    cx: &mut Context,
    replicas: &Replicas,
    caller: &Caller,
    request: ListOffsetsRequest,
) -> NextAction<PendingListOffsets> {
    let read_committed = request.isolation_level == READ_COMMITTED;
    let version = caller.version;
    let mut response = ListOffsetsResponse::default();
    let mut jobs = Vec::new();
    let mut positions = Vec::new();
    for (topic_at, topic) in request.topics.into_iter().enumerate() {
        let topic_id = cx.image.topic_by_name(&topic.name).map(|topic| topic.id);
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for (partition_at, requested) in topic.partitions.iter().enumerate() {
            let partition = requested.partition_index;
            let step = check_timestamp(requested.timestamp, version)
                .and_then(|()| topic_id.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION))
                .map(|topic_id| LogKey { topic_id, partition })
                .and_then(|key| Ok((key, replicas.leader(&key)?)))
                .and_then(|(key, partition)| match version {
                    0 => Ok(PartitionLookup::Segments(segments_before(
                        partition,
                        requested,
                        cx.now.unix_ms,
                    ))),
                    _ => look_up(cx, replicas, (key, partition), requested, read_committed, version),
                });
            partitions.push(match step {
                Ok(PartitionLookup::Known(known)) => describe(version, partition, Ok(known)),
                Ok(PartitionLookup::Segments(offsets)) => ListOffsetsPartitionResponse {
                    partition_index: partition,
                    old_style_offsets: offsets,
                    ..Default::default()
                },
                Ok(PartitionLookup::Job(io_queue, job)) => {
                    jobs.push((io_queue, job));
                    positions.push((topic_at, partition_at));
                    describe(version, partition, Ok(FoundOffset::NOTHING))
                }
                Err(code) => describe(version, partition, Err(code)),
            });
        }
        response.topics.push(ListOffsetsTopicResponse {
            name: topic.name,
            partitions,
        });
    }
    if jobs.is_empty() {
        return NextAction::respond(response);
    }
    cx.job(Job::look_up(caller.id, jobs));
    NextAction::Wait(PendingListOffsets {
        response,
        version,
        positions,
    })
}

impl PendingListOffsets {
    /// Builds the response from the offsets that a job has looked up.
    pub(crate) fn looked_up(mut self, results: Vec<Result<FoundOffset, ReadFailure>>) -> ListOffsetsResponse {
        for ((topic, partition), result) in self.positions.into_iter().zip(results) {
            let result = result.map_err(|failure| match failure {
                // A retriable code, so that the client refreshes its metadata and asks again.
                ReadFailure::Gone => ErrorCode::NOT_LEADER_OR_FOLLOWER,
                ReadFailure::Disk => ErrorCode::KAFKA_STORAGE_ERROR,
            });
            let position = &mut self.response.topics[topic].partitions[partition];
            *position = describe(self.version, position.partition_index, result);
        }
        self.response
    }
}

/// Checks that this version knows the special timestamp.
fn check_timestamp(timestamp: i64, version: i16) -> Result<(), ErrorCode> {
    let since = match timestamp {
        LATEST | EARLIEST | 0.. => 0,
        MAX_TIMESTAMP => 7,
        EARLIEST_LOCAL => 8,
        LATEST_TIERED => 9,
        EARLIEST_PENDING_UPLOAD => 11,
        _ => return Err(ErrorCode::UNSUPPORTED_VERSION),
    };
    if version >= since {
        Ok(())
    } else {
        Err(ErrorCode::UNSUPPORTED_VERSION)
    }
}

fn look_up(
    cx: &Context,
    replicas: &Replicas,
    (key, partition): (LogKey, &Partition),
    requested: &ListOffsetsPartition,
    read_committed: bool,
    version: i16,
) -> Result<PartitionLookup, ErrorCode> {
    partition.check_epoch(requested.current_leader_epoch)?;
    if requested.timestamp == LATEST && partition.is_catching_up() {
        return Err(match version >= NOT_AVAILABLE_SINCE {
            true => ErrorCode::OFFSET_NOT_AVAILABLE,
            false => ErrorCode::LEADER_NOT_AVAILABLE,
        });
    }
    let bound = if read_committed {
        partition.last_stable_offset()
    } else {
        partition.high_watermark()
    };
    let leader_epoch = partition.leader_epoch;
    let end = |offset| {
        PartitionLookup::Known(FoundOffset {
            timestamp_ms: -1,
            offset,
            leader_epoch,
        })
    };
    let lookup = match requested.timestamp {
        LATEST => return Ok(end(bound)),
        EARLIEST => return Ok(end(partition.start_offset())),
        EARLIEST_LOCAL => {
            return Ok(end(partition
                .start_offset()
                .max(partition.log.log_start_offset())));
        }
        LATEST_TIERED | EARLIEST_PENDING_UPLOAD => {
            return Ok(PartitionLookup::Known(tier_end(partition, requested.timestamp)));
        }
        MAX_TIMESTAMP => TimestampLookup::MaxTimestamp,
        timestamp_ms => TimestampLookup::AtOrAfter(timestamp_ms),
    };
    let job = replicas.find(cx, (key, partition), lookup, bound)?;
    Ok(PartitionLookup::Job(partition.io_queue, job))
}

/// The last offset in the tier (KIP-1005), or the first one that is not in it (KIP-1023).
fn tier_end(partition: &Partition, timestamp: i64) -> FoundOffset {
    let (offset, leader_epoch) = match partition.pointer() {
        _ if partition.config.tier.is_none() => return FoundOffset::NOTHING,
        Some(pointer) if timestamp == LATEST_TIERED && !pointer.is_empty() => {
            (pointer.end - 1, pointer.last_epoch)
        }
        _ if timestamp == LATEST_TIERED => return FoundOffset::NOTHING,
        pointer => {
            let offset = pointer
                .map_or(0, |pointer| pointer.end)
                .max(partition.start_offset());
            let epoch = partition.log.leader_epochs().epoch_of(offset);
            (offset, epoch.unwrap_or(partition.leader_epoch))
        }
    };
    FoundOffset {
        timestamp_ms: -1,
        offset,
        leader_epoch,
    }
}

/// First offsets of segments whose last write was at the requested time or earlier, latest first. The log end offset
/// counts as a segment written now (Kafka: `UnifiedLog.legacyFetchOffsetsBefore`).
fn segments_before(partition: &Partition, requested: &ListOffsetsPartition, now_ms: i64) -> Vec<i64> {
    let (log, high_watermark) = (&partition.log, partition.high_watermark());
    let (start_offset, end_offset) = (partition.start_offset(), log.log_end_offset());
    let begins = log.segment_times().rev();
    // An empty last segment begins at the log end offset.
    let begins = begins.map(|(offset, modified_ms)| (offset.max(start_offset), modified_ms));
    let ends = std::iter::once((end_offset, now_ms)).chain(begins.filter(|begin| begin.0 < end_offset));
    let most = usize::try_from(requested.max_num_offsets).unwrap_or(0);
    if requested.timestamp == EARLIEST {
        return Vec::from_iter((most > 0).then_some(start_offset));
    }
    let mut offsets: Vec<i64> = ends
        .skip_while(|(_, time_ms)| requested.timestamp != LATEST && *time_ms > requested.timestamp)
        .map(|(offset, _)| offset)
        .take(most)
        .collect();
    // Clients never see offsets above the high watermark.
    if let Some(first) = offsets.first_mut() {
        *first = (*first).min(high_watermark);
    }
    offsets.dedup();
    offsets
}

fn describe(
    version: i16,
    partition_index: i32,
    found: Result<FoundOffset, ErrorCode>,
) -> ListOffsetsPartitionResponse {
    let mut response = ListOffsetsPartitionResponse {
        partition_index,
        ..Default::default()
    };
    match found {
        Err(code) => response.error_code = code,
        Ok(found) => {
            response.timestamp = found.timestamp_ms;
            response.offset = found.offset;
            if version >= 4 {
                response.leader_epoch = found.leader_epoch;
            }
        }
    }
    response
}
