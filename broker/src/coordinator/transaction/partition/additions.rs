//! Adds partitions to a transaction, or verifies them.
//!
//! EndTxn gets its response before the markers are written, so a producer's next transaction often begins too early.
//! Its request is held until the markers are written. CONCURRENT_TRANSACTIONS would cost the producer its backoff,
//! which is 100 ms in Java's client (KAFKA-18654).

use std::collections::BTreeMap;

use klamm_protocol::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use klamm_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnResponse, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use klamm_protocol::{ErrorCode, Str};

use super::{REWRITE_TIMES_ADDED, TransactionPartition, stored_bytes};
use crate::Now;
use crate::base::deadlines::Deadlines;
use crate::base::write_pacing::WriteAllowance;
use crate::coordinator::transaction::interface::{
    AddPartitionsEntry, PartitionsByTopic, TransactionCaller, TransactionReply, TransactionResponse,
    TransactionResponsePart, TxnPartitionsRequest, TxnPartitionsResult, added,
};
use crate::coordinator::transaction::state::EPOCH_BUMP;
use crate::metadata::internal_topics::CONSUMER_OFFSETS;

/// The longest hold, whatever the settings say. It has to end before another broker's request times out.
const HOLD_MS_MAX: u64 = 2_500;

/// Most held requests of one transactional id. A producer has a few for each leader.
const HELD_MAX: usize = 256;

/// A request to add or verify partitions, and where its result goes.
#[derive(Debug)]
pub(crate) enum PartitionAddition {
    /// A client's AddPartitionsToTxn, up to version 3.
    Client(TransactionCaller, AddPartitionsEntry),
    /// One transaction of a broker's AddPartitionsToTxn, with its index there.
    Broker(TransactionCaller, usize, AddPartitionsEntry),
    /// AddOffsetsToTxn.
    Offsets(TransactionCaller, TxnPartitionsRequest),
    /// A write on this broker, by its token.
    Write(u64, TxnPartitionsRequest),
}

impl PartitionAddition {
    /// AddOffsetsToTxn, which adds the `partition` of `__consumer_offsets` that stores the group.
    pub(crate) fn of_offsets(
        to: TransactionCaller,
        request: AddOffsetsToTxnRequest,
        partition: i32,
    ) -> PartitionAddition {
        let request = TxnPartitionsRequest {
            transactional_id: request.transactional_id,
            producer_id: request.producer_id,
            producer_epoch: request.producer_epoch,
            partitions: [(CONSUMER_OFFSETS.into(), [partition].into())].into(),
            verify_only: false,
            version: 0,
        };
        PartitionAddition::Offsets(to, request)
    }

    /// `None` if it is already refused for an unknown partition.
    fn request(&self) -> Option<&TxnPartitionsRequest> {
        match self {
            PartitionAddition::Client(_, entry) | PartitionAddition::Broker(_, _, entry) => {
                entry.refused.is_none().then_some(&entry.add_to_transaction)
            }
            PartitionAddition::Offsets(_, request) | PartitionAddition::Write(_, request) => Some(request),
        }
    }

    /// `result` has the partitions that are not in the transaction.
    fn into_reply(self, result: Result<PartitionsByTopic, ErrorCode>) -> TransactionReply {
        match self {
            PartitionAddition::Client(to, entry) => {
                let response = AddPartitionsToTxnResponse {
                    results_by_topic_v3_and_below: topic_results(entry, &result),
                    ..AddPartitionsToTxnResponse::default()
                };
                TransactionReply::Whole(to, TransactionResponse::AddPartitions(response))
            }
            PartitionAddition::Broker(to, slot, entry) => {
                let part = AddPartitionsToTxnResult {
                    transactional_id: entry.add_to_transaction.transactional_id.clone(),
                    topic_results: topic_results(entry, &result),
                };
                TransactionReply::Part(to, slot, TransactionResponsePart::Added(part))
            }
            PartitionAddition::Offsets(to, _) => {
                let response = AddOffsetsToTxnResponse {
                    error_code: result.err().unwrap_or(ErrorCode::NONE),
                    ..AddOffsetsToTxnResponse::default()
                };
                TransactionReply::Whole(to, TransactionResponse::AddOffsets(response))
            }
            PartitionAddition::Write(token, _) => {
                TransactionReply::PartitionsAdded(token, TxnPartitionsResult { result })
            }
        }
    }
}

fn topic_results(
    entry: AddPartitionsEntry,
    result: &Result<PartitionsByTopic, ErrorCode>,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let code_of = |topic: &str, index| match result {
        Ok(missing) if missing.get(topic).is_some_and(|indexes| indexes.contains(&index)) => {
            ErrorCode::TRANSACTION_ABORTABLE
        }
        Ok(_) => ErrorCode::NONE,
        Err(code) => *code,
    };
    entry.refused.unwrap_or_else(|| added(&entry.topics, code_of))
}

/// The additions that wait for markers, by transactional id.
#[derive(Debug, Default)]
pub(super) struct HeldAdditions {
    by_id: BTreeMap<Str, MarkerWait>,
    deadlines: Deadlines<Str>,
}

#[derive(Debug)]
struct MarkerWait {
    deadline_ms: u64,
    additions: Vec<PartitionAddition>,
}

impl HeldAdditions {
    /// Holds the additions for an id whose transaction has just been decided. The deadline counts from the decision, so
    /// a transaction whose markers are stuck does not keep the connections of other brokers busy.
    pub(crate) fn begin_wait(&mut self, id: &Str, now: Now, wait_ms: u64) {
        if wait_ms > 0 {
            let deadline_ms = now.elapsed_ms + wait_ms.min(HOLD_MS_MAX);
            let id = id.detached();
            self.deadlines.insert(deadline_ms, id.clone());
            let earlier = self.by_id.insert(
                id,
                MarkerWait {
                    deadline_ms,
                    additions: Vec::new(),
                },
            );
            debug_assert!(earlier.is_none(), "an id has one decision at a time");
        }
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.deadlines.first_ms()
    }

    pub(crate) fn fail_all(self, error: ErrorCode) -> impl Iterator<Item = TransactionReply> {
        let additions = self.by_id.into_values().flat_map(|wait| wait.additions);
        additions.map(move |addition| addition.into_reply(Err(error)))
    }
}

impl TransactionPartition {
    /// Adds or verifies partitions. An addition may first wait for the previous transaction's markers.
    pub(crate) fn add_partitions(&mut self, now: Now, addition: PartitionAddition) {
        let result = match addition.request() {
            Some(request) => {
                if !request.verify_only
                    && let Some(wait) = self.held.by_id.get_mut(&request.transactional_id)
                    && wait.additions.len() < HELD_MAX
                {
                    return wait.additions.push(addition);
                }
                self.try_add_to_transaction(now, request)
            }
            None => Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        };
        self.outbox.reply(addition.into_reply(result));
    }

    /// Handles the additions that were held for an id, as if they arrived now.
    pub(super) fn release_additions(&mut self, now: Now, id: &Str) {
        if let Some(wait) = self.held.by_id.remove(id) {
            self.held.deadlines.remove(wait.deadline_ms, id.clone());
            for addition in wait.additions {
                self.add_partitions(now, addition);
            }
        }
    }

    pub(super) fn release_overdue_additions(&mut self, now: Now) {
        while let Some(id) = self.held.deadlines.pop_due(now.elapsed_ms) {
            self.release_additions(now, &id);
        }
    }

    /// Adds partitions, or returns the missing ones if the request only checks.
    pub(super) fn try_add_to_transaction(
        &mut self,
        now: Now,
        request: &TxnPartitionsRequest,
    ) -> Result<PartitionsByTopic, ErrorCode> {
        let result = self.check_and_add(now, request);
        let missing = result.map_err(|error| self.confirm_refusal(now, error))?;
        if !missing.is_empty() {
            self.prove_leadership(now);
        }
        Ok(missing)
    }

    fn check_and_add(
        &mut self,
        now: Now,
        request: &TxnPartitionsRequest,
    ) -> Result<PartitionsByTopic, ErrorCode> {
        let id = &request.transactional_id;
        let transaction = self
            .transactions
            .get(id)
            .ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
        transaction.check_producer(request.producer_id, request.producer_epoch)?;
        if request.verify_only {
            let missing = transaction.missing(&request.partitions);
            return Ok(missing);
        }
        if !transaction.contains_all(&request.partitions) {
            if !transaction.is_open() && !self.memory.admits_transaction() {
                tracing::warn!(transactional_id = %&**id, "a new transaction waits for memory: raise klamm.memory.bytes");
                // Clients retry this, and the open transactions end by their timeouts at the latest.
                return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
            }
            let free_bytes = REWRITE_TIMES_ADDED * stored_bytes(&request.partitions);
            let excess = WriteAllowance::excess(stored_bytes(&transaction.partitions), free_bytes);
            if !self.rewrites.admit(now.elapsed_ms, excess) {
                // Clients retry this, with all partitions that they have collected by then.
                return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
            }
            let mut transaction = transaction.clone();
            transaction.add(&request.partitions, request.version, now.unix_ms);
            self.store(id, transaction, now)?;
        } else if request.version < EPOCH_BUMP {
            self.prove_leadership(now);
        }
        Ok(PartitionsByTopic::new())
    }
}
