//! Passes requests to the transaction coordinator, and adds partitions to a transaction before they take its records.
//! [`markers`](super::markers) ends transactions.

use std::collections::BTreeMap;

use klamm_consensus::ProducerIdBlock;
use klamm_protocol::messages::add_offsets_to_txn::AddOffsetsToTxnRequest;
use klamm_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnTopic,
    AddPartitionsToTxnTopicResult, AddPartitionsToTxnTransaction,
};
use klamm_protocol::messages::init_producer_id::InitProducerIdResponse;
use klamm_protocol::messages::txn_offset_commit::TxnOffsetCommitRequest;
use klamm_protocol::{CollectMap, ErrorCode};
use klamm_storage::LogKey;

use crate::RequestId;
use crate::base::deadlines::Deadlines;
use crate::codec::Response;
use crate::config::BrokerConfig;
use crate::connection::Caller;
use crate::context::{Context, Notification};
use crate::coordinator::group::{GroupRequest, partition_of_key};
use crate::coordinator::groups::{GroupHost, plan_transactional_commit};
use crate::coordinator::host::{CoordinatorHost, HostedCoordinator};
use crate::coordinator::partitions::PartitionLifecycle;
use crate::coordinator::producer_ids::{ProducerIdManager, ProducerIdRequest};
use crate::coordinator::remote::{RemoteCoordinators, remote_leader};
use crate::coordinator::transaction::{
    AddPartitionsEntry, EPOCH_BUMP, ProducerIdSource, TransactionCaller, TransactionCoordinator,
    TransactionRequest, TransactionResponse, TxnPartitionsRequest, TxnPartitionsResult, no_producer_id,
};
use crate::metadata::internal_topics::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use crate::replica::Replicas;
use crate::state_memory::{MemoryLedger, is_service};

/// From this version of AddPartitionsToTxn on, brokers send it, and it may have several transactions.
const BATCHED_SINCE: i16 = 4;

/// The first version of TxnOffsetCommit that adds its partition to the transaction without an AddOffsetsToTxn
/// (KIP-890).
const OFFSETS_ADDED_SINCE: i16 = 5;

/// The first version of TxnOffsetCommit whose clients know TRANSACTION_ABORTABLE.
const OFFSETS_ABORTABLE_SINCE: i16 = 4;

impl HostedCoordinator for TransactionCoordinator {
    fn partitions(&self) -> &dyn PartitionLifecycle {
        &self.partitions
    }

    fn partitions_mut(&mut self) -> &mut dyn PartitionLifecycle {
        &mut self.partitions
    }
}

/// The transaction coordinator, connected to `__transaction_state`.
pub(super) struct TransactionHost {
    pub host: CoordinatorHost<TransactionCoordinator>,
    pub remote: RemoteCoordinators,
    producer_ids: ProducerIdManager,
    /// Writes that wait for the coordinator to verify or add their partitions, by token.
    waiting_writes: BTreeMap<u64, PendingCheck>,
    next_token: u64,
    /// The tokens of additions that got CONCURRENT_TRANSACTIONS, and are sent again. A coordinator holds only some
    /// additions, and not for long.
    retries: Deadlines<u64>,
}

/// A write, and what it needs of the coordinator.
struct PendingCheck {
    write: WaitingWrite,
    request: TxnPartitionsRequest,
    retry_until_ms: u64,
}

/// A request that can write only after its partitions are in the transaction.
#[derive(Debug)]
enum WaitingWrite {
    /// A Produce.
    Produce(Vec<RequestId>),
    /// A TxnOffsetCommit, and the partition that stores its group.
    Offsets(Box<(Caller, TxnOffsetCommitRequest)>, Option<LogKey>),
}

impl TransactionHost {
    pub(crate) fn new(config: &BrokerConfig, memory: &MemoryLedger) -> TransactionHost {
        TransactionHost {
            host: CoordinatorHost::new(TRANSACTION_STATE, TransactionCoordinator::new(config, memory)),
            remote: RemoteCoordinators::default(),
            producer_ids: ProducerIdManager::default(),
            waiting_writes: BTreeMap::new(),
            next_token: 0,
            retries: Deadlines::default(),
        }
    }

    /// Passes a request to the coordinator. The response comes as [`Notification::Response`].
    pub(crate) fn submit(&mut self, cx: &mut Context, caller: &Caller, request: TransactionRequest) {
        let to = TransactionCaller {
            is_service: caller.client_id.as_deref().is_some_and(is_service),
            id: caller.id,
            version: caller.version,
        };
        match request {
            TransactionRequest::InitProducerId(_) | TransactionRequest::EndTxn(_) => {
                self.host
                    .coordinator_mut()
                    .on_producer_request(caller.id.connection);
                self.admit_for_producer_id(cx, ProducerIdRequest::Transactional(to, request));
            }
            _ => self.forward(cx, to, request),
        }
    }

    fn forward(&mut self, cx: &Context, to: TransactionCaller, request: TransactionRequest) {
        let ids = &mut self.producer_ids;
        self.host.coordinator_mut().request(cx.now, to, request, ids);
    }

    // ---- producer ids

    /// InitProducerId (key 22) without a transactional id. A client that sends its producer id asks for a higher epoch
    /// of it, but a new id works as well.
    pub(crate) fn assign_producer_id(&mut self, cx: &mut Context, id: RequestId) {
        self.admit_for_producer_id(cx, ProducerIdRequest::Idempotent(id));
    }

    pub(crate) fn has_producer_id(&self) -> bool {
        self.producer_ids.has_id()
    }

    /// Continues a request once a producer id is available, or once it is clear that none will come soon.
    fn admit_for_producer_id(&mut self, cx: &mut Context, request: ProducerIdRequest) {
        if let Some(admitted) = self.producer_ids.admit(cx, request) {
            self.resume(cx, admitted);
        }
    }

    fn resume(&mut self, cx: &mut Context, admitted: ProducerIdRequest) {
        match admitted {
            ProducerIdRequest::Transactional(to, request) => self.forward(cx, to, request),
            ProducerIdRequest::Idempotent(id) => {
                let response = match self.producer_ids.take() {
                    Some(producer_id) => InitProducerIdResponse {
                        producer_id,
                        producer_epoch: 0,
                        ..InitProducerIdResponse::default()
                    },
                    None => no_producer_id(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
                };
                cx.notify(Notification::Response(id, Box::new(response.into())));
            }
        }
    }

    /// Handles the controller's response to a request for a block of producer ids.
    pub(crate) fn on_producer_ids(&mut self, cx: &mut Context, response: Result<ProducerIdBlock, ErrorCode>) {
        match response {
            Ok(block) => {
                self.producer_ids.allocated(block);
                while let Some(admitted) = self.producer_ids.next_admitted(cx) {
                    self.resume(cx, admitted);
                }
            }
            Err(code) => {
                tracing::warn!(?code, "no producer ids");
                for admitted in self.producer_ids.take_waiting() {
                    self.resume(cx, admitted);
                }
            }
        }
    }

    // ---- partitions and offsets in transactions

    /// AddPartitionsToTxn (key 24).
    pub(crate) fn add_partitions(
        &mut self,
        cx: &mut Context,
        caller: &Caller,
        request: AddPartitionsToTxnRequest,
    ) {
        let batched = caller.version >= BATCHED_SINCE;
        let transactions = if batched {
            request.transactions
        } else {
            vec![AddPartitionsToTxnTransaction {
                transactional_id: request.v3_and_below_transactional_id,
                producer_id: request.v3_and_below_producer_id,
                producer_epoch: request.v3_and_below_producer_epoch,
                verify_only: false,
                topics: request.v3_and_below_topics,
            }]
        };
        let transactions = transactions.into_iter().map(|transaction| {
            let partitions = transaction.topics.iter().map(|topic| {
                let indexes = topic.partitions.iter().copied();
                (topic.name.clone(), indexes.collect())
            });
            AddPartitionsEntry {
                add_to_transaction: TxnPartitionsRequest {
                    partitions: partitions.collect_map(),
                    transactional_id: transaction.transactional_id,
                    producer_id: transaction.producer_id,
                    producer_epoch: transaction.producer_epoch,
                    verify_only: transaction.verify_only,
                    version: if batched { EPOCH_BUMP } else { 0 },
                },
                refused: unknown_partitions(cx, &transaction.topics),
                topics: transaction.topics,
            }
        });
        let transactions = transactions.collect();
        self.submit(cx, caller, TransactionRequest::AddPartitions(transactions));
    }

    /// AddOffsetsToTxn (key 25).
    pub(crate) fn add_offsets(
        &mut self,
        cx: &mut Context,
        groups: &GroupHost,
        caller: &Caller,
        request: AddOffsetsToTxnRequest,
    ) {
        let partition = partition_of_key(&request.group_id, groups.partition_count());
        self.submit(cx, caller, TransactionRequest::AddOffsets(request, partition));
    }

    /// Checks whether the partitions of a Produce are in its transaction, or adds them. The result comes as
    /// [`Notification::TransactionVerified`].
    pub(crate) fn add_to_transaction(
        &mut self,
        cx: &mut Context,
        produce: Vec<RequestId>,
        request: TxnPartitionsRequest,
    ) {
        self.add_partitions_for(cx, WaitingWrite::Produce(produce), request);
    }

    fn add_partitions_for(
        &mut self,
        cx: &mut Context,
        waiting_write: WaitingWrite,
        request: TxnPartitionsRequest,
    ) {
        let token = self.next_token;
        self.next_token += 1;
        let check = PendingCheck {
            write: waiting_write,
            request,
            retry_until_ms: cx.now.elapsed_ms + cx.config.transactions.marker_timeout_ms,
        };
        self.waiting_writes.insert(token, check);
        self.send_check(cx, token);
    }

    pub(crate) fn next_retry_ms(&self) -> Option<u64> {
        self.retries.first_ms()
    }

    pub(crate) fn send_due_retries(&mut self, cx: &Context) {
        while let Some(token) = self.retries.pop_due(cx.now.elapsed_ms) {
            self.send_check(cx, token);
        }
    }

    /// Passes a waiting write's request to its coordinator, here or on another broker.
    fn send_check(&mut self, cx: &Context, token: u64) {
        let request = &self.waiting_writes[&token].request;
        let partition = partition_of_key(&request.transactional_id, self.host.partition_count());
        if let Some(coordinator) = remote_leader(cx, TRANSACTION_STATE, partition)
            && self.remote.add_partitions(cx, coordinator, token, request)
        {
            return;
        }
        self.host
            .coordinator_mut()
            .add_to_transaction(cx.now, token, request);
    }

    /// Resumes the write that waits under `token`, after the coordinator has verified or added its partitions.
    pub(crate) fn on_partitions_added(
        &mut self,
        cx: &mut Context,
        replicas: &Replicas,
        groups: &mut GroupHost,
        token: u64,
        added: TxnPartitionsResult,
    ) {
        let retry_ms = cx.now.elapsed_ms + cx.config.transactions.marker_backoff_ms;
        // A producer that adds partitions itself has already waited, so its records belong to the ended transaction.
        let may_retry = |check: &PendingCheck| !check.request.verify_only && retry_ms < check.retry_until_ms;
        if added.result == Err(ErrorCode::CONCURRENT_TRANSACTIONS)
            && self.waiting_writes.get(&token).is_some_and(may_retry)
        {
            return self.retries.insert(retry_ms, token);
        }
        match self.waiting_writes.remove(&token).map(|check| check.write) {
            Some(WaitingWrite::Produce(parts)) => {
                (parts.into_iter())
                    .for_each(|id| cx.notify(Notification::TransactionVerified(id, added.result.clone())));
            }
            Some(WaitingWrite::Offsets(commit, key)) => {
                let (caller, request) = *commit;
                match check_offsets_partition_added(&caller, added) {
                    Ok(()) => commit_checked_offsets(cx, replicas, groups, &caller, request, key),
                    Err(code) => refuse_offsets(cx, replicas, &caller, request, code),
                }
            }
            None => {}
        }
    }

    /// TxnOffsetCommit (key 28). The partition that stores the group has to be in the transaction first.
    pub(crate) fn commit_offsets(
        &mut self,
        cx: &mut Context,
        replicas: &Replicas,
        groups: &mut GroupHost,
        caller: &Caller,
        request: TxnOffsetCommitRequest,
    ) {
        let (producer_id, producer_epoch) = (request.producer_id, request.producer_epoch);
        let partition = partition_of_key(&request.group_id, groups.partition_count());
        let offsets = cx.image.topic_by_name(CONSUMER_OFFSETS).map(|topic| topic.id);
        let key = offsets.map(|topic_id| LogKey { topic_id, partition });
        let producer_state = key.and_then(|key| replicas.leader(&key).ok()?.log.producer(producer_id));
        let is_ongoing = producer_state.is_some_and(|producer_state| {
            producer_state.producer_epoch == producer_epoch && producer_state.transaction_start.is_some()
        });
        let adds = caller.version >= OFFSETS_ADDED_SINCE;
        if is_ongoing || (!adds && !cx.config.transactions.verify) {
            return commit_checked_offsets(cx, replicas, groups, caller, request, key);
        }
        let add_request = TxnPartitionsRequest {
            transactional_id: request.transactional_id.clone(),
            producer_id,
            producer_epoch,
            partitions: [(CONSUMER_OFFSETS.into(), [partition].into())].into(),
            verify_only: !adds,
            version: if adds { EPOCH_BUMP } else { 0 },
        };
        let waiting_write = WaitingWrite::Offsets(Box::new((caller.clone(), request)), key);
        self.add_partitions_for(cx, waiting_write, add_request);
    }
}

/// Checks that the partition that stores a group is in the transaction of a TxnOffsetCommit.
fn check_offsets_partition_added(caller: &Caller, added: TxnPartitionsResult) -> Result<(), ErrorCode> {
    let adds = caller.version >= OFFSETS_ADDED_SINCE;
    Err(match added.result {
        Ok(missing) if missing.is_empty() => return Ok(()),
        Ok(_) if caller.version >= OFFSETS_ABORTABLE_SINCE => ErrorCode::TRANSACTION_ABORTABLE,
        Ok(_) => ErrorCode::INVALID_TXN_STATE,
        Err(ErrorCode::PRODUCER_FENCED) => ErrorCode::INVALID_PRODUCER_EPOCH,
        Err(ErrorCode::CONCURRENT_TRANSACTIONS) if adds => ErrorCode::CONCURRENT_TRANSACTIONS,
        // As in Kafka, clients get a code that makes them retry.
        Err(
            ErrorCode::CONCURRENT_TRANSACTIONS
            | ErrorCode::NOT_COORDINATOR
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        ) => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        Err(code) => code,
    })
}

fn commit_checked_offsets(
    cx: &mut Context,
    replicas: &Replicas,
    groups: &mut GroupHost,
    caller: &Caller,
    request: TxnOffsetCommitRequest,
    key: Option<LogKey>,
) {
    // Fence a replaced producer here, because the log does not check a coordinator's records when they are appended.
    let producer_state = key.and_then(|key| replicas.leader(&key).ok()?.log.producer(request.producer_id));
    if producer_state.is_some_and(|producer_state| producer_state.producer_epoch > request.producer_epoch) {
        return refuse_offsets(cx, replicas, caller, request, ErrorCode::INVALID_PRODUCER_EPOCH);
    }
    groups.submit(cx, replicas, caller, GroupRequest::TxnOffsetCommit(request));
}

fn refuse_offsets(
    cx: &mut Context,
    replicas: &Replicas,
    caller: &Caller,
    mut request: TxnOffsetCommitRequest,
    code: ErrorCode,
) {
    // Missing topics keep their own error.
    let mut response = plan_transactional_commit(cx, replicas, caller.version, &mut request);
    response.refuse(code);
    cx.notify(Notification::Response(caller.id, Box::new(response.into())));
}

/// Returns the results for all partitions if one of them does not exist. None is added in that case.
fn unknown_partitions(
    cx: &Context,
    topics: &[AddPartitionsToTxnTopic],
) -> Option<Vec<AddPartitionsToTxnTopicResult>> {
    let mut any = false;
    let results = topics.iter().map(|topic| {
        let existing = cx.image.topic_by_name(&topic.name);
        let count = existing.map_or(0, |topic| topic.partitions.len());
        let partitions = topic.partitions.iter().map(|index| {
            let exists = usize::try_from(*index).is_ok_and(|index| index < count);
            any |= !exists;
            AddPartitionsToTxnPartitionResult {
                partition_index: *index,
                partition_error_code: if exists {
                    ErrorCode::OPERATION_NOT_ATTEMPTED
                } else {
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                },
            }
        });
        AddPartitionsToTxnTopicResult {
            results_by_partition: partitions.collect(),
            name: topic.name.clone(),
        }
    });
    let results = results.collect();
    any.then_some(results)
}

impl From<TransactionResponse> for Response {
    fn from(response: TransactionResponse) -> Response {
        match response {
            TransactionResponse::InitProducerId(response) => response.into(),
            TransactionResponse::AddPartitions(response) => response.into(),
            TransactionResponse::AddOffsets(response) => response.into(),
            TransactionResponse::EndTxn(response) => response.into(),
            TransactionResponse::Describe(response) => response.into(),
            TransactionResponse::List(response) => response.into(),
        }
    }
}
