//! How a leader asks a coordinator partition for the outcome of a transaction of which it knows only the producer.
//!
//! The query is an entry of AddPartitionsToTxn with the empty transactional id, which no producer can
//! have. It names the coordinator partition, and then the leader's.

use klamm_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnResult, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use klamm_protocol::{ErrorCode, Str};

use super::interface::{AddPartitionsEntry, TransactionOutcome};
use crate::metadata::internal_topics::TRANSACTION_STATE;

/// The code of each outcome. `None`: the coordinator partition does not know the transaction.
const CODES: [(Option<TransactionOutcome>, ErrorCode); 5] = [
    (None, ErrorCode::TRANSACTIONAL_ID_NOT_FOUND),
    (
        Some(TransactionOutcome::Pending),
        ErrorCode::CONCURRENT_TRANSACTIONS,
    ),
    (Some(TransactionOutcome::Ended { commit: true }), ErrorCode::NONE),
    (
        Some(TransactionOutcome::Ended { commit: false }),
        ErrorCode::INVALID_TXN_STATE,
    ),
    (
        Some(TransactionOutcome::PartitionLost),
        ErrorCode::TRANSACTION_ABORTABLE,
    ),
];

/// A transaction that is open in a partition, and the coordinator partition that is asked about it.
pub(crate) struct OutcomeQuery {
    pub coordinator_partition: i32,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub topic: Str,
    pub partition: i32,
    /// Whether the coordinator aborts a transaction that lacks the partition. The first query does not ask for that: it may
    /// arrive in the producer's next transaction, which can have the same epoch.
    pub aborts_incomplete: bool,
}

impl OutcomeQuery {
    /// Encodes the query as an entry of AddPartitionsToTxn, as the module describes.
    pub(crate) fn into_entry(self) -> AddPartitionsToTxnTransaction {
        let named = |name, partition| AddPartitionsToTxnTopic {
            name,
            partitions: vec![partition],
        };
        AddPartitionsToTxnTransaction {
            transactional_id: Str::EMPTY,
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            verify_only: !self.aborts_incomplete,
            topics: vec![
                named(TRANSACTION_STATE.into(), self.coordinator_partition),
                named(self.topic, self.partition),
            ],
        }
    }

    /// Decodes the query in an entry of AddPartitionsToTxn; `None` for an ordinary entry.
    pub(super) fn from_entry(entry: &AddPartitionsEntry) -> Option<OutcomeQuery> {
        let request = &entry.add_to_transaction;
        let [coordinator, leader] = &entry.topics[..] else {
            return None;
        };
        if !request.transactional_id.is_empty() || *coordinator.name != *TRANSACTION_STATE {
            return None;
        }
        Some(OutcomeQuery {
            coordinator_partition: *coordinator.partitions.first()?,
            producer_id: request.producer_id,
            producer_epoch: request.producer_epoch,
            topic: leader.name.clone(),
            partition: *leader.partitions.first()?,
            aborts_incomplete: !request.verify_only,
        })
    }
}

/// The error code that carries an outcome in the response.
pub(super) fn code_of(outcome: Option<TransactionOutcome>) -> ErrorCode {
    let (_, code) = CODES
        .iter()
        .find(|(known, _)| *known == outcome)
        .expect("each outcome has a code");
    *code
}

/// The outcome in the response to a query; `None` if the coordinator partition does not know the transaction.
///
/// # Errors
/// The coordinator partition cannot tell now.
pub(crate) fn outcome_in(result: &AddPartitionsToTxnResult) -> Result<Option<TransactionOutcome>, ErrorCode> {
    let first = result
        .topic_results
        .first()
        .and_then(|topic| topic.results_by_partition.first());
    let code = first.map_or(ErrorCode::NOT_COORDINATOR, |partition| {
        partition.partition_error_code
    });
    CODES
        .iter()
        .find(|(_, known)| *known == code)
        .map(|(outcome, _)| *outcome)
        .ok_or(code)
}
