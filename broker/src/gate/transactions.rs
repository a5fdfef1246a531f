//! Access rules for requests about transactions.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::add_partitions_to_txn::*;
use klamm_protocol::messages::describe_transactions::DescribeTransactionsResponse;
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::list_transactions;
use klamm_protocol::messages::txn_offset_commit::*;
use klamm_protocol::messages::write_txn_markers::*;
use klamm_security::acl::{Operation, ResourceType};

use super::authorization::{Authorization, DeniedEntries, ResponseFilter};
use super::request_context::RequestContext;
use crate::codec::Request;
use crate::metadata::internal_topics::is_internal;

const DENIED: ErrorCode = ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED;
const TOPIC_DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
const CLUSTER_DENIED: ErrorCode = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;

/// A producer needs the rights to its transactional id. Without one, it has to be allowed to write somewhere.
pub(super) fn may_init(
    client: &RequestContext<'_>,
    request: &InitProducerIdRequest,
) -> Result<(), ErrorCode> {
    match &request.transactional_id {
        Some(id) => {
            let may = client.transaction(Operation::Write, id)
                && (!request.enable2_pc || client.transaction(Operation::TwoPhaseCommit, id));
            may.then_some(()).ok_or(DENIED)
        }
        None => {
            let may = client.cluster_quietly(Operation::IdempotentWrite)
                || client.may_write_anywhere()
                || client.cluster(Operation::IdempotentWrite);
            may.then_some(()).ok_or(CLUSTER_DENIED)
        }
    }
}

pub(super) fn add_partitions(
    client: &RequestContext<'_>,
    request: AddPartitionsToTxnRequest,
) -> Authorization {
    if client.version >= 4 {
        if client.cluster(Operation::ClusterAction) {
            return Authorization::Allow(Request::AddPartitionsToTxn(request));
        }
        return Authorization::deny(AddPartitionsToTxnResponse {
            error_code: CLUSTER_DENIED,
            ..AddPartitionsToTxnResponse::default()
        });
    }
    let topics = &request.v3_and_below_topics;
    let may_use = client.transaction(Operation::Write, &request.v3_and_below_transactional_id);
    let is_denied = |topic: &AddPartitionsToTxnTopic| {
        is_internal(&topic.name) || !client.topic(Operation::Write, &topic.name)
    };
    let denied: Vec<bool> = topics.iter().map(|topic| may_use && is_denied(topic)).collect();
    if may_use && !denied.contains(&true) {
        return Authorization::Allow(Request::AddPartitionsToTxn(request));
    }
    // Either all partitions are added or none: the allowed ones get OPERATION_NOT_ATTEMPTED.
    let results = topics.iter().zip(denied).map(|(topic, is_denied)| {
        let partition_error_code = match (may_use, is_denied) {
            (false, _) => DENIED,
            (true, true) => TOPIC_DENIED,
            (true, false) => ErrorCode::OPERATION_NOT_ATTEMPTED,
        };
        let partitions = topic
            .partitions
            .iter()
            .map(|partition| AddPartitionsToTxnPartitionResult {
                partition_index: *partition,
                partition_error_code,
            });
        AddPartitionsToTxnTopicResult {
            name: topic.name.clone(),
            results_by_partition: partitions.collect(),
        }
    });
    Authorization::deny(AddPartitionsToTxnResponse {
        results_by_topic_v3_and_below: results.collect(),
        ..AddPartitionsToTxnResponse::default()
    })
}

/// The results of markers that may not be written.
pub(super) fn not_written(
    request: &WriteTxnMarkersRequest,
    error_code: ErrorCode,
) -> Vec<WritableTxnMarkerResult> {
    let refuse_partition = |index: &i32| WritableTxnMarkerPartitionResult {
        partition_index: *index,
        error_code,
    };
    let refuse = |topic: &WritableTxnMarkerTopic| WritableTxnMarkerTopicResult {
        name: topic.name.clone(),
        partitions: topic.partition_indexes.iter().map(refuse_partition).collect(),
    };
    let markers = request.markers.iter().map(|marker| WritableTxnMarkerResult {
        producer_id: marker.producer_id,
        topics: marker.topics.iter().map(refuse).collect(),
    });
    markers.collect()
}

/// The response's topics for offsets that may not be committed.
pub(super) fn not_committed(
    topics: &[TxnOffsetCommitRequestTopic],
    error_code: ErrorCode,
) -> Vec<TxnOffsetCommitResponseTopic> {
    let refuse = |partition: &TxnOffsetCommitRequestPartition| TxnOffsetCommitResponsePartition {
        partition_index: partition.partition_index,
        error_code,
    };
    let topics = topics.iter().map(|topic| TxnOffsetCommitResponseTopic {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        partitions: topic.partitions.iter().map(refuse).collect(),
    });
    topics.collect()
}

/// Takes out the topics that the client may not read.
pub(super) fn commit_offsets(
    client: &RequestContext<'_>,
    mut request: TxnOffsetCommitRequest,
) -> Authorization {
    let is_denied = |topic: &mut TxnOffsetCommitRequestTopic| {
        !client.topic_or_id(Operation::Read, &topic.name, topic.topic_id)
    };
    let denied: Vec<_> = request.topics.extract_if(.., is_denied).collect();
    let denied = not_committed(&denied, TOPIC_DENIED);
    if request.topics.is_empty() && !denied.is_empty() {
        return Authorization::deny(TxnOffsetCommitResponse {
            topics: denied,
            ..TxnOffsetCommitResponse::default()
        });
    }
    let finish = ResponseFilter::Add(DeniedEntries::TxnOffsetCommit(denied));
    Authorization::Filter(Request::TxnOffsetCommit(request), finish)
}

/// Leaves out the topics that the client may not see.
pub(super) fn hide_topics(client: &RequestContext<'_>, response: &mut DescribeTransactionsResponse) {
    for state in &mut response.transaction_states {
        state
            .topics
            .retain(|topic| client.topic_quietly(Operation::Describe, &topic.topic));
    }
}

/// Leaves out the transactions that the client may not see.
pub(super) fn hide_listed(
    client: &RequestContext<'_>,
    response: &mut list_transactions::ListTransactionsResponse,
) {
    let may_see = |state: &list_transactions::TransactionState| {
        client.may_quietly(
            Operation::Describe,
            ResourceType::TransactionalId,
            &state.transactional_id,
        )
    };
    response.transaction_states.retain(may_see);
}
