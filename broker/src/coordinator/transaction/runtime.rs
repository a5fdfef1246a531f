//! [`TransactionCoordinator`] is this module's entry point. It routes each request to the coordinator partition of its
//! transactional id, and joins the responses that come from several of them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use klamm_protocol::messages::add_partitions_to_txn::{AddPartitionsToTxnResponse, AddPartitionsToTxnResult};
use klamm_protocol::messages::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TransactionState,
};
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::list_transactions::{ListTransactionsRequest, ListTransactionsResponse};
use klamm_protocol::{ErrorCode, Str};
use klamm_storage::ProducerState;

use super::super::gather::PartialResponses;
use super::super::group::partition_of_key;
use super::super::partitions::{BatchesToAppend, CoordinatorPartitions, PartitionLifecycle};
use super::config::TransactionsConfig;
use super::id_eviction::IdEviction;
use super::interface::{
    AddPartitionsEntry, ProducerIdSource, TransactionCaller, TransactionMarkers, TransactionOutcome,
    TransactionOutput, TransactionReply, TransactionRequest, TransactionResponse, TransactionResponsePart,
    TxnPartitionsRequest, TxnPartitionsResult, added, end_txn_error, no_producer_id,
};
use super::memory::TransactionMemory;
use super::outcome_query::OutcomeQuery;
use super::partition::{PartitionAddition, TransactionPartition};
use super::state::TxnState;
use crate::Now;
use crate::config::BrokerConfig;
use crate::job::pattern::Pattern;
use crate::state_memory::{MemoryLedger, StateUsage};

/// From this version on, an AddPartitionsToTxn may have several transactions.
const BATCHED_SINCE: i16 = 4;

/// Transactions that have not ended, or whose markers are not all written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenTransactions {
    /// The number of such transactions.
    pub count: usize,
    /// When the oldest began, in milliseconds since 1970.
    pub oldest_ms: Option<i64>,
}

impl OpenTransactions {
    pub(crate) fn add(&mut self, more: OpenTransactions) {
        self.count += more.count;
        self.oldest_ms = self.oldest_ms.into_iter().chain(more.oldest_ms).min();
    }
}

/// The transaction coordinator of a broker, for all partitions of `__transaction_state` that it leads.
#[derive(Debug)]
pub(crate) struct TransactionCoordinator {
    pub(super) config: Arc<TransactionsConfig>,
    pub(in crate::coordinator) partitions: CoordinatorPartitions<TransactionPartition>,
    partial_responses: PartialResponses<TransactionResponse, TransactionResponsePart>,
    outputs: Vec<TransactionOutput>,
    pub(super) eviction: IdEviction,
}

impl TransactionCoordinator {
    /// Creates a coordinator with no partition loaded.
    pub(crate) fn new(broker: &BrokerConfig, memory: &MemoryLedger) -> TransactionCoordinator {
        let config = Arc::new(TransactionsConfig {
            memory: TransactionMemory::new(memory),
            ..broker.into()
        });
        let shared = Arc::clone(&config);
        let new_partition = move || TransactionPartition::new(Arc::clone(&shared));
        TransactionCoordinator {
            partitions: CoordinatorPartitions::new(config.partitions, config.batch_bytes_max, new_partition),
            config,
            partial_responses: PartialResponses::new(),
            outputs: Vec::new(),
            eviction: IdEviction::default(),
        }
    }

    pub(crate) fn state_usage(&self) -> [StateUsage; 2] {
        self.config.memory.state_usage()
    }

    /// The open transactions of the first loaded partition from this one on, and the number of that partition.
    pub(crate) fn open_transactions_from(&self, partition: i32) -> Option<(i32, OpenTransactions)> {
        let (partition, txn_partition) = self.partitions.active_from(partition).next()?;
        let transactions = txn_partition.transactions.values();
        let began = transactions.filter(|one| one.is_open()).map(|one| one.started_ms);
        let mut open = OpenTransactions::default();
        for began_ms in began {
            open.add(OpenTransactions {
                count: 1,
                oldest_ms: Some(began_ms),
            });
        }
        Some((partition, open))
    }

    /// Handles a request. [`drain`](Self::drain) returns exactly one response for it later.
    pub(crate) fn request(
        &mut self,
        now: Now,
        to: TransactionCaller,
        request: TransactionRequest,
        ids: &mut dyn ProducerIdSource,
    ) {
        match request {
            TransactionRequest::InitProducerId(request) => self.init(now, to, request, ids),
            TransactionRequest::AddPartitions(transactions) => self.add_partitions(now, to, transactions),
            TransactionRequest::AddOffsets(request, partition) => {
                let refused = TransactionResponse::AddOffsets(Default::default());
                let id = request.transactional_id.clone();
                self.route(to, &id, refused, |txn_partition| {
                    txn_partition.add_partitions(now, PartitionAddition::of_offsets(to, request, partition));
                });
            }
            TransactionRequest::EndTxn(request) => {
                let refused = TransactionResponse::EndTxn(end_txn_error(ErrorCode::NONE));
                let id = request.transactional_id.clone();
                self.route_from_producer(to, &id, refused, |txn_partition| {
                    txn_partition.end(now, to, &request, ids)
                });
            }
            TransactionRequest::Describe(request) => self.describe(to, request),
            TransactionRequest::List(request, partitions) => self.list(now, to, request, partitions),
        }
    }

    fn init(
        &mut self,
        now: Now,
        to: TransactionCaller,
        request: InitProducerIdRequest,
        ids: &mut dyn ProducerIdSource,
    ) {
        let allowed_ms = 1..=self.config.timeout_max_ms;
        let check = if request.enable2_pc {
            // As in Kafka with `transaction.two.phase.commit.enable` off.
            Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
        } else if request.keep_prepared_txn {
            Err(ErrorCode::UNSUPPORTED_VERSION)
        } else if !allowed_ms.contains(&request.transaction_timeout_ms) {
            Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT)
        } else {
            Ok(())
        };
        let id = request.transactional_id.clone().unwrap_or_default();
        let mut refused = TransactionResponse::InitProducerId(no_producer_id(ErrorCode::NONE));
        match check {
            Err(error) if !id.is_empty() => {
                refused.refuse(error);
                self.emit(TransactionReply::Whole(to, refused));
            }
            _ => {
                let admitted = self.admit_id(now, to, &id);
                self.route_from_producer(to, &id, refused, |txn_partition| {
                    txn_partition.init(now, to, request, admitted, ids)
                });
            }
        }
    }

    fn add_partitions(&mut self, now: Now, to: TransactionCaller, transactions: Vec<AddPartitionsEntry>) {
        if to.version < BATCHED_SINCE {
            for request in transactions.into_iter().take(1) {
                let refused = TransactionResponse::AddPartitions(AddPartitionsToTxnResponse {
                    results_by_topic_v3_and_below: added(&request.topics, |_, _| ErrorCode::NONE),
                    ..AddPartitionsToTxnResponse::default()
                });
                let id = request.add_to_transaction.transactional_id.clone();
                self.route(to, &id, refused, |txn_partition| {
                    txn_partition.add_partitions(now, PartitionAddition::Client(to, request));
                });
            }
            return;
        }
        let response = TransactionResponse::AddPartitions(AddPartitionsToTxnResponse::default());
        self.begin_partial_response(to, response, transactions.len());
        for (slot, request) in transactions.into_iter().enumerate() {
            let mut refused = TransactionResponsePart::Added(AddPartitionsToTxnResult {
                transactional_id: request.add_to_transaction.transactional_id.clone(),
                topic_results: added(&request.topics, |_, _| ErrorCode::NONE),
            });
            if let Some(query) = OutcomeQuery::from_entry(&request) {
                match self.partitions.active(query.coordinator_partition) {
                    Ok(txn_partition) => txn_partition.report_outcome(now, to, slot, &query, refused),
                    Err(error) => {
                        refused.refuse(error);
                        self.emit(TransactionReply::Part(to, slot, refused));
                    }
                }
                continue;
            }
            let id = request.add_to_transaction.transactional_id.clone();
            self.route_part(to, slot, &id, refused, |txn_partition| {
                txn_partition.add_partitions(now, PartitionAddition::Broker(to, slot, request));
            });
        }
    }

    /// Checks or adds partitions of a transaction, for a request with records of it. The response is a
    /// [`TransactionOutput::PartitionsAdded`].
    pub(crate) fn add_to_transaction(&mut self, now: Now, token: u64, request: &TxnPartitionsRequest) {
        match self.active(&request.transactional_id) {
            Ok(txn_partition) => {
                txn_partition.add_partitions(now, PartitionAddition::Write(token, request.clone()))
            }
            Err(error) => self.emit(TransactionReply::PartitionsAdded(
                token,
                TxnPartitionsResult { result: Err(error) },
            )),
        }
    }

    /// Completes a transaction after every partition has got its marker.
    pub(crate) fn markers_written(&mut self, now: Now, markers: &TransactionMarkers) {
        if let Some(id) = &markers.transactional_id
            && let Ok(txn_partition) = self.active(id)
        {
            txn_partition.markers_written(now, id, markers);
        }
    }

    /// Whether all partitions of the topic are coordinated here, and loaded.
    pub(crate) fn are_all_active(&self) -> bool {
        self.partitions.are_all_active()
    }

    /// Looks up an open transaction in all coordinator partitions. See [`TransactionPartition::outcome_of`].
    pub(crate) fn outcome_of(
        &self,
        open: &ProducerState,
        topic: &str,
        partition: i32,
    ) -> Option<TransactionOutcome> {
        let mut active_partitions = self.partitions.active_from(0);
        active_partitions.find_map(|(_, txn_partition)| txn_partition.outcome_of(open, topic, partition))
    }

    /// Aborts a transaction that has lost one of its partitions, because a commit of the others would not be atomic.
    pub(crate) fn abort_incomplete(&mut self, now: Now, open: &ProducerState) {
        for txn_partition in self.partitions.all_active_mut() {
            txn_partition.abort_incomplete(now, (open.producer_id, open.producer_epoch));
        }
    }

    fn describe(&mut self, to: TransactionCaller, request: DescribeTransactionsRequest) {
        let response = TransactionResponse::Describe(DescribeTransactionsResponse::default());
        self.begin_partial_response(to, response, request.transactional_ids.len());
        for (slot, id) in request.transactional_ids.into_iter().enumerate() {
            let refused = TransactionResponsePart::Described(TransactionState {
                transactional_id: id.clone(),
                ..TransactionState::default()
            });
            self.route_part(to, slot, &id, refused, |txn_partition| {
                txn_partition.describe(to, slot, &id)
            });
        }
    }

    /// The coordinator partitions for the next part of a ListTransactions: see
    /// [`CoordinatorPartitions::next_list_range`].
    pub(crate) fn next_list_range(&self, from: Option<i32>) -> (Range<i32>, Option<i32>) {
        self.partitions
            .next_list_range(from, |txn_partition| txn_partition.transactions.len())
    }

    fn list(
        &mut self,
        now: Now,
        to: TransactionCaller,
        mut request: ListTransactionsRequest,
        partitions: Range<i32>,
    ) {
        let mut response = ListTransactionsResponse::default();
        request.state_filters.retain(|filter| {
            let is_state = TxnState::is_name(filter);
            if !is_state {
                response.unknown_state_filters.push(filter.clone());
            }
            is_state
        });
        let pattern = request
            .transactional_id_pattern
            .take()
            .filter(|text| !text.is_empty());
        let mut pattern = match pattern.map(|text| Pattern::new(&text)).transpose() {
            Ok(pattern) => pattern,
            Err(_) => {
                response.error_code = ErrorCode::INVALID_REGULAR_EXPRESSION;
                return self.emit(TransactionReply::Whole(to, TransactionResponse::List(response)));
            }
        };
        if request.state_filters.is_empty() && !response.unknown_state_filters.is_empty() {
            // No transaction is in an unknown state.
            return self.emit(TransactionReply::Whole(to, TransactionResponse::List(response)));
        }
        self.begin_partial_response(
            to,
            TransactionResponse::List(response),
            self.partitions.count(partitions.clone()),
        );
        let producer_ids: BTreeSet<i64> = std::mem::take(&mut request.producer_id_filters)
            .into_iter()
            .collect();
        let mut is_searchable = true;
        let mut matches_filter = |id: &str, producer_id: i64| {
            let by_producer = producer_ids.is_empty() || producer_ids.contains(&producer_id);
            by_producer && is_searchable && {
                let found = pattern.as_mut().map_or(Ok(true), |pattern| pattern.matches(id));
                is_searchable = found.is_ok();
                found == Ok(true)
            }
        };
        let mut loading = Vec::new();
        for (slot, txn_partition) in self.partitions.range_mut(partitions).enumerate() {
            match txn_partition {
                Some(txn_partition) => txn_partition.list(now, to, slot, &request, &mut matches_filter),
                None => loading.push(slot),
            }
        }
        if !is_searchable
            && let Some(TransactionResponse::List(response)) = self.partial_responses.waiting(to.id)
        {
            response.error_code = ErrorCode::INVALID_REGULAR_EXPRESSION;
        }
        for slot in loading {
            let part = TransactionResponsePart::Listed(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, Vec::new());
            self.emit(TransactionReply::Part(to, slot, part));
        }
    }

    /// Passes a request to the coordinator partition of its transactional id, or responds with the error.
    fn route(
        &mut self,
        to: TransactionCaller,
        id: &Str,
        mut refused: TransactionResponse,
        handle: impl FnOnce(&mut TransactionPartition),
    ) {
        let txn_partition = if id.is_empty() {
            Err(ErrorCode::INVALID_REQUEST)
        } else {
            self.active(id)
        };
        match txn_partition {
            Ok(txn_partition) => handle(txn_partition),
            Err(error) => {
                refused.refuse(error);
                self.emit(TransactionReply::Whole(to, refused));
            }
        }
    }

    /// Like [`route`](Self::route). `handle` returns whether the sender is the id's producer, which then holds the id.
    fn route_from_producer(
        &mut self,
        to: TransactionCaller,
        id: &Str,
        refused: TransactionResponse,
        handle: impl FnOnce(&mut TransactionPartition) -> bool,
    ) {
        let mut is_producer = false;
        self.route(to, id, refused, |txn_partition| {
            is_producer = handle(txn_partition)
        });
        if is_producer {
            self.hold_id(to.id.connection, id);
        }
    }

    fn route_part(
        &mut self,
        to: TransactionCaller,
        slot: usize,
        id: &Str,
        mut refused: TransactionResponsePart,
        handle: impl FnOnce(&mut TransactionPartition),
    ) {
        match self.active(id) {
            Ok(txn_partition) => handle(txn_partition),
            Err(error) => {
                refused.refuse(error);
                self.emit(TransactionReply::Part(to, slot, refused));
            }
        }
    }

    /// The partition of `__transaction_state` that holds a transactional id.
    pub(crate) fn partition_of(&self, id: &str) -> i32 {
        partition_of_key(id, self.partitions.partition_count())
    }

    pub(super) fn active(&mut self, id: &str) -> Result<&mut TransactionPartition, ErrorCode> {
        self.partitions.active(self.partition_of(id))
    }

    fn begin_partial_response(&mut self, to: TransactionCaller, response: TransactionResponse, parts: usize) {
        if let Some(response) = self.partial_responses.begin(to.id, response, parts) {
            self.emit(TransactionReply::Whole(to, response));
        }
    }

    fn emit(&mut self, reply: TransactionReply) {
        match reply {
            TransactionReply::Whole(to, mut response) => {
                response.fit_version(to.version);
                self.outputs.push(TransactionOutput::Response(to.id, response));
            }
            TransactionReply::Part(to, slot, part) => {
                if let Some((response, parts)) = self.partial_responses.add_part(to.id, slot, part) {
                    self.emit(TransactionReply::Whole(to, join_parts(response, parts)));
                }
            }
            TransactionReply::PartitionsAdded(token, added) => self
                .outputs
                .push(TransactionOutput::PartitionsAdded(token, added)),
            TransactionReply::TopicBeforeLoss(topic) => {
                self.outputs.push(TransactionOutput::TopicBeforeLoss(topic))
            }
            TransactionReply::Markers(markers) => self.outputs.push(TransactionOutput::Markers(markers)),
        }
    }

    /// Takes the output, in order, and the batches to append: see [`CoordinatorPartitions::drain`].
    pub(crate) fn drain(&mut self) -> (Vec<TransactionOutput>, BatchesToAppend) {
        let (replies, batches) = self.partitions.drain();
        replies.into_iter().for_each(|reply| self.emit(reply));
        (std::mem::take(&mut self.outputs), batches)
    }
}

/// Adds the parts from several coordinator partitions to their response.
fn join_parts(
    mut joined: TransactionResponse,
    parts: impl Iterator<Item = TransactionResponsePart>,
) -> TransactionResponse {
    for part in parts {
        match (&mut joined, part) {
            (TransactionResponse::AddPartitions(response), TransactionResponsePart::Added(result)) => {
                response.results_by_transaction.push(result);
            }
            (TransactionResponse::Describe(response), TransactionResponsePart::Described(state)) => {
                response.transaction_states.push(state);
            }
            (
                TransactionResponse::List(response),
                TransactionResponsePart::Listed(ErrorCode::NONE, listed),
            ) => {
                response.transaction_states.extend(listed);
            }
            // This broker no longer has the coordinator partition, so it lists nothing for it.
            (_, TransactionResponsePart::Listed(ErrorCode::NOT_COORDINATOR, _)) => {}
            (TransactionResponse::List(response), TransactionResponsePart::Listed(error, _)) => {
                response.error_code = error
            }
            _ => unreachable!("each request is answered by parts of its kind"),
        }
    }
    if let TransactionResponse::List(response) = &mut joined
        && response.error_code != ErrorCode::NONE
    {
        response.transaction_states.clear();
    }
    joined
}
