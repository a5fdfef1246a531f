//! Access rules for requests about transactions.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::{
    add_offsets_to_txn::*, add_partitions_to_txn::*, describe_transactions::*, end_txn::*,
    init_producer_id::*, list_transactions, list_transactions::ListTransactionsRequest, txn_offset_commit::*,
    write_txn_markers::*,
};
use klamm_security::acl::{Operation, ResourceType};

use super::passage::{Finish, Passage, TakenOut};
use super::visitor::Visitor;
use crate::metadata::internal_topics::is_internal;
use crate::router::Request;

const DENIED: ErrorCode = ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED;
const TOPIC_DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
const GROUP_DENIED: ErrorCode = ErrorCode::GROUP_AUTHORIZATION_FAILED;
const CLUSTER_DENIED: ErrorCode = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;

pub(super) fn init_producer_id(visitor: &Visitor<'_>, request: InitProducerIdRequest) -> Passage {
    let error_code = match &request.transactional_id {
        Some(id) => {
            let may = visitor.transaction(Operation::Write, id)
                && (!request.enable2_pc || visitor.transaction(Operation::TwoPhaseCommit, id));
            (!may).then_some(DENIED)
        }
        None => {
            let may = visitor.cluster_quietly(Operation::IdempotentWrite)
                || visitor.may_write_anywhere()
                || visitor.cluster(Operation::IdempotentWrite);
            (!may).then_some(CLUSTER_DENIED)
        }
    };
    match error_code {
        None => Passage::Open(Request::InitProducerId(request)),
        Some(error_code) => Passage::closed(InitProducerIdResponse {
            error_code,
            producer_id: -1,
            ..InitProducerIdResponse::default()
        }),
    }
}

pub(super) fn add_partitions(visitor: &Visitor<'_>, request: AddPartitionsToTxnRequest) -> Passage {
    if visitor.version >= 4 {
        if visitor.cluster(Operation::ClusterAction) {
            return Passage::Open(Request::AddPartitionsToTxn(request));
        }
        return Passage::closed(AddPartitionsToTxnResponse {
            error_code: CLUSTER_DENIED,
            ..AddPartitionsToTxnResponse::default()
        });
    }
    let topics = &request.v3_and_below_topics;
    let may_use = visitor.transaction(Operation::Write, &request.v3_and_below_transactional_id);
    let is_denied = |topic: &AddPartitionsToTxnTopic| {
        is_internal(&topic.name) || !visitor.topic(Operation::Write, &topic.name)
    };
    let denied: Vec<bool> = topics.iter().map(|topic| may_use && is_denied(topic)).collect();
    if may_use && !denied.contains(&true) {
        return Passage::Open(Request::AddPartitionsToTxn(request));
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
    Passage::closed(AddPartitionsToTxnResponse {
        results_by_topic_v3_and_below: results.collect(),
        ..AddPartitionsToTxnResponse::default()
    })
}

pub(super) fn add_offsets(visitor: &Visitor<'_>, request: AddOffsetsToTxnRequest) -> Passage {
    let error_code = if !visitor.transaction(Operation::Write, &request.transactional_id) {
        DENIED
    } else if !visitor.group(Operation::Read, &request.group_id) {
        GROUP_DENIED
    } else {
        return Passage::Open(Request::AddOffsetsToTxn(request));
    };
    Passage::closed(AddOffsetsToTxnResponse {
        error_code,
        ..AddOffsetsToTxnResponse::default()
    })
}

pub(super) fn end(visitor: &Visitor<'_>, request: EndTxnRequest) -> Passage {
    if visitor.transaction(Operation::Write, &request.transactional_id) {
        return Passage::Open(Request::EndTxn(request));
    }
    Passage::closed(EndTxnResponse {
        error_code: DENIED,
        ..EndTxnResponse::default()
    })
}

pub(super) fn write_markers(visitor: &Visitor<'_>, request: WriteTxnMarkersRequest) -> Passage {
    if visitor.cluster_quietly(Operation::Alter) || visitor.cluster(Operation::ClusterAction) {
        return Passage::Open(Request::WriteTxnMarkers(request));
    }
    let refuse = |topic: &WritableTxnMarkerTopic| WritableTxnMarkerTopicResult {
        name: topic.name.clone(),
        partitions: topic
            .partition_indexes
            .iter()
            .map(|partition_index| WritableTxnMarkerPartitionResult {
                partition_index: *partition_index,
                error_code: CLUSTER_DENIED,
            })
            .collect(),
    };
    let markers = request.markers.iter().map(|marker| WritableTxnMarkerResult {
        producer_id: marker.producer_id,
        topics: marker.topics.iter().map(refuse).collect(),
    });
    Passage::closed(WriteTxnMarkersResponse {
        markers: markers.collect(),
    })
}

fn refuse_commit(topic: &TxnOffsetCommitRequestTopic, error_code: ErrorCode) -> TxnOffsetCommitResponseTopic {
    let partitions = topic
        .partitions
        .iter()
        .map(|partition| TxnOffsetCommitResponsePartition {
            partition_index: partition.partition_index,
            error_code,
        });
    TxnOffsetCommitResponseTopic {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        partitions: partitions.collect(),
    }
}

pub(super) fn commit_offsets(visitor: &Visitor<'_>, mut request: TxnOffsetCommitRequest) -> Passage {
    let whole = if !visitor.transaction(Operation::Write, &request.transactional_id) {
        Some(DENIED)
    } else if !visitor.group(Operation::Read, &request.group_id) {
        Some(GROUP_DENIED)
    } else {
        None
    };
    if let Some(code) = whole {
        return Passage::closed(TxnOffsetCommitResponse {
            topics: request
                .topics
                .iter()
                .map(|topic| refuse_commit(topic, code))
                .collect(),
            ..TxnOffsetCommitResponse::default()
        });
    }
    let is_denied = |topic: &mut TxnOffsetCommitRequestTopic| {
        !visitor.topic_or_id(Operation::Read, &topic.name, topic.topic_id)
    };
    let denied: Vec<_> = request
        .topics
        .extract_if(.., is_denied)
        .map(|topic| refuse_commit(&topic, TOPIC_DENIED))
        .collect();
    if request.topics.is_empty() && !denied.is_empty() {
        return Passage::closed(TxnOffsetCommitResponse {
            topics: denied,
            ..TxnOffsetCommitResponse::default()
        });
    }
    let finish = Finish::Add(TakenOut::TxnOffsetCommit(denied));
    Passage::Watched(Request::TxnOffsetCommit(request), finish)
}

pub(super) fn describe(visitor: &Visitor<'_>, mut request: DescribeTransactionsRequest) -> Passage {
    let denied: Vec<_> = request
        .transactional_ids
        .extract_if(.., |id| !visitor.transaction(Operation::Describe, id))
        .map(|transactional_id| TransactionState {
            transactional_id,
            error_code: DENIED,
            ..TransactionState::default()
        })
        .collect();
    let finish = Finish::Hide(visitor.keep(), TakenOut::DescribeTransactions(denied));
    Passage::Watched(Request::DescribeTransactions(request), finish)
}

/// Leaves out the topics that the client may not see.
pub(super) fn hide_topics(visitor: &Visitor<'_>, answer: &mut DescribeTransactionsResponse) {
    for state in &mut answer.transaction_states {
        state
            .topics
            .retain(|topic| visitor.topic_quietly(Operation::Describe, &topic.topic));
    }
}

pub(super) fn list(visitor: &Visitor<'_>, request: ListTransactionsRequest) -> Passage {
    let finish = Finish::Hide(visitor.keep(), TakenOut::Nothing);
    Passage::Watched(Request::ListTransactions(request), finish)
}

/// Leaves out the transactions that the client may not see.
pub(super) fn hide_listed(visitor: &Visitor<'_>, answer: &mut list_transactions::ListTransactionsResponse) {
    let may_see = |state: &list_transactions::TransactionState| {
        visitor.may_quietly(
            Operation::Describe,
            ResourceType::TransactionalId,
            &state.transactional_id,
        )
    };
    answer.transaction_states.retain(may_see);
}
