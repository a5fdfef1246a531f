//! DeleteRecords (key 21): raises the log start offset (KIP-107). -1 stands for the high watermark.
//!
//! The leader deletes at once. The response waits until every live replica has synced its new start, so that no later
//! leader and no crash shows the records again (Kafka: `DelayedDeleteRecords`). Unlike in Kafka, it also waits for a replica
//! that is down and still eligible to lead.

use std::collections::BTreeMap;

use klamm_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult,
};
use klamm_protocol::{CollectMap, ErrorCode};
use klamm_storage::LogKey;

use crate::RequestId;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::context::Context;
use crate::metadata::internal_topics::is_internal;
use crate::replica::Replicas;
use crate::waiting::{WaitLimit, WaitTarget};

/// A request that waits for followers.
#[derive(Debug)]
pub(crate) struct PendingDeleteRecords {
    response: DeleteRecordsResponse,
    /// The partitions that are not done, each with the index of its topic and its own index in the response.
    positions: Vec<(LogKey, usize, usize)>,
}

/// Handles a request whose logs are open.
pub(crate) fn begin(
    cx: &mut Context,
    replicas: &mut Replicas,
    id: RequestId,
    request: DeleteRecordsRequest,
) -> NextAction<PendingDeleteRecords> {
    let mut response = DeleteRecordsResponse::default();
    let (mut positions, mut levels) = (Vec::new(), Vec::new());
    for (topic_at, topic) in request.topics.into_iter().enumerate() {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for (partition_at, requested) in topic.partitions.iter().enumerate() {
            let deleted = delete(cx, replicas, &topic.name, requested);
            if let Ok((key, offset, low_watermark)) = deleted
                && low_watermark < offset
            {
                positions.push((key, topic_at, partition_at));
                levels.push((key, WaitTarget::Deleted(offset)));
            }
            partitions.push(DeleteRecordsPartitionResult {
                partition_index: requested.partition_index,
                low_watermark: deleted.map_or(-1, |(_, _, low_watermark)| low_watermark),
                error_code: deleted.err().unwrap_or(ErrorCode::NONE),
            });
        }
        response.topics.push(DeleteRecordsTopicResult {
            name: topic.name,
            partitions,
        });
    }
    if levels.is_empty() {
        return NextAction::respond(response);
    }
    let timeout_ms = u64::try_from(request.timeout_ms).unwrap_or(0);
    let wait_limit = WaitLimit {
        deadline_ms: Some(cx.now.elapsed_ms.saturating_add(timeout_ms)),
        connection: Some(id.connection),
    };
    replicas.wait_for_deletion(Waiter::Request(id), levels, wait_limit);
    NextAction::Wait(PendingDeleteRecords { response, positions })
}

impl PendingDeleteRecords {
    /// Builds the response after the wait. The partitions in `failed` get their error codes.
    pub(crate) fn settled(
        mut self,
        cx: &Context,
        replicas: &Replicas,
        failed: &[(LogKey, ErrorCode)],
    ) -> DeleteRecordsResponse {
        let failed: BTreeMap<LogKey, ErrorCode> = failed.iter().copied().collect_map();
        for (key, topic, partition) in self.positions {
            let result = &mut self.response.topics[topic].partitions[partition];
            let failure = failed.get(&key);
            match failure.map_or_else(|| replicas.low_watermark(cx, &key), |code| Err(*code)) {
                Ok(low_watermark) => result.low_watermark = low_watermark,
                Err(code) => (result.low_watermark, result.error_code) = (-1, code),
            }
        }
        self.response
    }
}

/// Deletes records of one partition here. Returns the offset before which it deletes, and the low watermark.
fn delete(
    cx: &mut Context,
    replicas: &mut Replicas,
    topic: &str,
    requested: &DeleteRecordsPartition,
) -> Result<(LogKey, i64, i64), ErrorCode> {
    if is_internal(topic) {
        return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
    }
    let topic = cx
        .image
        .topic_by_name(topic)
        .ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let key = LogKey {
        topic_id: topic.id,
        partition: requested.partition_index,
    };
    let partition = replicas.leader(&key)?;
    // A standby needs its records for a failover, and deletes them when the primary has.
    if !partition.config.cleanup_delete || partition.settled_end.is_some() {
        return Err(ErrorCode::POLICY_VIOLATION);
    }
    let high_watermark = partition.high_watermark();
    let offset = if requested.offset == -1 {
        high_watermark
    } else {
        requested.offset
    };
    if offset < 0 || offset > high_watermark {
        return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
    }
    let start = replicas.delete_records(cx, key, offset)?;
    // The log is being closed and keeps its start offset.
    if start < offset {
        return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }
    Ok((key, offset, replicas.low_watermark(cx, &key)?))
}
