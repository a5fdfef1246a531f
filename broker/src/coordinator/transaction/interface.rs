//! The input and output of the transaction coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use klamm_protocol::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use klamm_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResponse, AddPartitionsToTxnResult,
    AddPartitionsToTxnTopic, AddPartitionsToTxnTopicResult,
};
use klamm_protocol::messages::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TransactionState,
};
use klamm_protocol::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use klamm_protocol::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use klamm_protocol::messages::list_transactions::{
    ListTransactionsRequest, ListTransactionsResponse, TransactionState as ListedTransaction,
};
use klamm_protocol::{ErrorCode, Str};

use crate::RequestId;

/// Partitions, by topic.
pub(crate) type PartitionsByTopic = BTreeMap<Str, BTreeSet<i32>>;

/// A request to the transaction coordinator.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum TransactionRequest {
    InitProducerId(InitProducerIdRequest),
    /// AddPartitionsToTxn; up to version 3 with a single transaction.
    AddPartitions(Vec<AddPartitionsEntry>),
    /// AddOffsetsToTxn, with the partition of `__consumer_offsets` that stores the group.
    AddOffsets(AddOffsetsToTxnRequest, i32),
    EndTxn(EndTxnRequest),
    Describe(DescribeTransactionsRequest),
    /// ListTransactions, with the range of coordinator partitions to list.
    List(ListTransactionsRequest, Range<i32>),
}

/// One transaction of an AddPartitionsToTxn.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AddPartitionsEntry {
    pub add_to_transaction: TxnPartitionsRequest,
    /// The results if some of its partitions do not exist: then none is added.
    pub refused: Option<Vec<AddPartitionsToTxnTopicResult>>,
    pub topics: Vec<AddPartitionsToTxnTopic>,
}

/// A request to add partitions to a transaction, or to verify that they are in it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TxnPartitionsRequest {
    pub transactional_id: Str,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub partitions: PartitionsByTopic,
    /// Whether to only verify that the partitions are in the transaction, without adding them.
    pub verify_only: bool,
    /// The level of `transaction.version` that the client uses.
    pub version: i16,
}

/// The result of an [`TxnPartitionsRequest`].
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TxnPartitionsResult {
    /// The partitions that are not in the transaction, or the error that prevented the check.
    pub result: Result<PartitionsByTopic, ErrorCode>,
}

/// The outcome of a transaction, as its coordinator knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionOutcome {
    /// The coordinator will end it, and send each partition its marker.
    Pending,
    /// It was decided, and the coordinator will not send this partition its marker.
    Ended { commit: bool },
    /// The transaction is open without this partition, because the record that added the partition was lost.
    PartitionLost,
}

/// The response for each [`TransactionRequest`].
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum TransactionResponse {
    InitProducerId(InitProducerIdResponse),
    AddPartitions(AddPartitionsToTxnResponse),
    AddOffsets(AddOffsetsToTxnResponse),
    EndTxn(EndTxnResponse),
    Describe(DescribeTransactionsResponse),
    List(ListTransactionsResponse),
}

/// Markers to write. Once every partition has its marker, call
/// [`markers_written`](super::TransactionCoordinator::markers_written).
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TransactionMarkers {
    /// None for a transaction that no coordinator knows.
    pub transactional_id: Option<Str>,
    pub producer_id: i64,
    /// The epoch of the markers. From version 2 on it is above that of the records.
    pub producer_epoch: i16,
    pub commit: bool,
    pub coordinator_epoch: i32,
    /// The level of `transaction.version` that the transaction used.
    pub version: i16,
    pub partitions: PartitionsByTopic,
}

/// Output of the coordinator, apart from its records.
#[derive(Clone, Debug)]
pub(crate) enum TransactionOutput {
    /// Send this response.
    Response(RequestId, TransactionResponse),
    /// The response to
    /// [`TransactionCoordinator::add_to_transaction`](super::TransactionCoordinator::add_to_transaction), by its token.
    PartitionsAdded(u64, TxnPartitionsResult),
    /// The latest transactions wrote to this topic before all replicas of their log may have lost records.
    TopicBeforeLoss(Str),
    /// Write these markers.
    Markers(TransactionMarkers),
}

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransactionCaller {
    pub id: RequestId,
    /// Version of the request.
    pub version: i16,
    /// Whether the client is one of the platform's services.
    pub is_service: bool,
}

/// Provides producer ids.
pub(crate) trait ProducerIdSource {
    /// A new producer id; `None` if there is none at the moment.
    fn take(&mut self) -> Option<i64>;
}

/// The output of a coordinator partition. It is released once the partition's records are committed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum TransactionReply {
    Whole(TransactionCaller, TransactionResponse),
    /// One part of a response that is joined from several coordinator partitions, and its index.
    Part(TransactionCaller, usize, TransactionResponsePart),
    PartitionsAdded(u64, TxnPartitionsResult),
    TopicBeforeLoss(Str),
    Markers(TransactionMarkers),
}

/// One coordinator partition's part of the response to a request that concerns several.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum TransactionResponsePart {
    Added(AddPartitionsToTxnResult),
    Described(TransactionState),
    Listed(ErrorCode, Vec<ListedTransaction>),
}

impl TransactionReply {
    /// Turns the reply into an error response; `None` if no request waits for it.
    pub(crate) fn refused(mut self, error: ErrorCode) -> Option<TransactionReply> {
        match &mut self {
            TransactionReply::Whole(_, response) => response.refuse(error),
            TransactionReply::Part(_, _, part) => part.refuse(error),
            TransactionReply::PartitionsAdded(_, added) => added.result = Err(error),
            TransactionReply::TopicBeforeLoss(_) => {}
            // The next load of the coordinator partition creates the markers again.
            TransactionReply::Markers(_) => return None,
        }
        Some(self)
    }
}

impl TransactionResponsePart {
    pub(crate) fn refuse(&mut self, error: ErrorCode) {
        match self {
            TransactionResponsePart::Added(result) => fail_all(&mut result.topic_results, error),
            TransactionResponsePart::Described(state) => {
                *state = TransactionState {
                    transactional_id: std::mem::take(&mut state.transactional_id),
                    error_code: error,
                    ..TransactionState::default()
                };
            }
            TransactionResponsePart::Listed(code, transactions) => {
                *code = error;
                transactions.clear();
            }
        }
    }
}

impl TransactionResponse {
    /// Turns the response into an error response.
    pub(crate) fn refuse(&mut self, error: ErrorCode) {
        match self {
            TransactionResponse::InitProducerId(response) => *response = no_producer_id(error),
            TransactionResponse::AddPartitions(response) => {
                fail_all(&mut response.results_by_topic_v3_and_below, error);
            }
            TransactionResponse::AddOffsets(response) => response.error_code = error,
            TransactionResponse::EndTxn(response) => *response = end_txn_error(error),
            TransactionResponse::Describe(_) | TransactionResponse::List(_) => {
                unreachable!("each of its parts is refused on its own")
            }
        }
    }

    /// Adapts the response to what the request's version supports.
    pub(crate) fn fit_version(&mut self, version: i16) {
        let fenced_since = |code: &mut ErrorCode, since: i16| {
            if version < since && *code == ErrorCode::PRODUCER_FENCED {
                *code = ErrorCode::INVALID_PRODUCER_EPOCH;
            }
        };
        match self {
            TransactionResponse::InitProducerId(response) => fenced_since(&mut response.error_code, 4),
            TransactionResponse::AddPartitions(response) => {
                for topic in &mut response.results_by_topic_v3_and_below {
                    for partition in &mut topic.results_by_partition {
                        fenced_since(&mut partition.partition_error_code, 2);
                    }
                }
            }
            TransactionResponse::AddOffsets(response) => fenced_since(&mut response.error_code, 2),
            TransactionResponse::EndTxn(response) => fenced_since(&mut response.error_code, 2),
            TransactionResponse::Describe(_) | TransactionResponse::List(_) => {}
        }
    }
}

/// An InitProducerId response with an error.
pub(crate) fn no_producer_id(error_code: ErrorCode) -> InitProducerIdResponse {
    InitProducerIdResponse {
        error_code,
        producer_epoch: -1,
        ..InitProducerIdResponse::default()
    }
}

pub(super) fn end_txn_error(error_code: ErrorCode) -> EndTxnResponse {
    EndTxnResponse {
        error_code,
        ..EndTxnResponse::default()
    }
}

fn fail_all(topics: &mut [AddPartitionsToTxnTopicResult], error: ErrorCode) {
    for partition in topics
        .iter_mut()
        .flat_map(|topic| &mut topic.results_by_partition)
    {
        partition.partition_error_code = error;
    }
}

/// The result for each partition of a request, in order.
pub(super) fn added(
    topics: &[AddPartitionsToTxnTopic],
    code_of: impl Fn(&str, i32) -> ErrorCode,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let topics = topics.iter().map(|topic| AddPartitionsToTxnTopicResult {
        name: topic.name.clone(),
        results_by_partition: topic
            .partitions
            .iter()
            .map(|index| AddPartitionsToTxnPartitionResult {
                partition_index: *index,
                partition_error_code: code_of(&topic.name, *index),
            })
            .collect(),
    });
    topics.collect()
}
