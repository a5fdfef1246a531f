//! Requests to other brokers: to write transaction markers to partitions that they lead, and to check transactions that
//! they coordinate. `request_batches` decides what travels together.

use std::collections::BTreeMap;

use klamm_client::connection::ConnectionError;
use klamm_consensus::NO_LEADER;
use klamm_protocol::ids::{BrokerId, TopicPartition};
use klamm_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use klamm_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use klamm_protocol::{ErrorCode, Str};

use crate::context::Context;
use crate::coordinator::request_batches::{BatchEntry, RequestBatches};
use crate::coordinator::transaction::{
    EPOCH_BUMP, PartitionsByTopic, TxnPartitionsRequest, TxnPartitionsResult,
};
use crate::metadata::brokers::peer;
use crate::peers::{ConnectionPool, PeerRequest, PeerResponse, PooledConnection};
use crate::replica::Marker;

/// The timeout of a request to another broker. The end of a transaction waits for the slowest broker.
pub(super) const TIMEOUT_MS: u64 = 5_000;

/// The error codes of a response, by transaction and partition.
type PartitionCodes<K> = BTreeMap<(K, TopicPartition), ErrorCode>;

/// The leader of a partition, if that is another broker.
pub(super) fn remote_leader(cx: &Context, topic: &str, partition: i32) -> Option<BrokerId> {
    let topic = cx.image.topic_by_name(topic)?;
    let (leader, _) = cx.leader_of(topic.id, partition)?;
    (leader != cx.broker() && leader != NO_LEADER).then_some(leader)
}

/// Sends markers to the leader of their partitions. Returns `false` if there are none, or the leader's address is
/// unknown.
pub(super) fn send_markers(
    cx: &mut Context,
    connection: PooledConnection,
    markers: Vec<(Marker, PartitionsByTopic)>,
) -> bool {
    let Some(peer) = peer(cx, connection.broker).filter(|_| !markers.is_empty()) else {
        return false;
    };
    let markers = markers.into_iter().map(|(marker, partitions)| {
        let topics = partitions
            .into_iter()
            .map(|(name, indexes)| WritableTxnMarkerTopic {
                name,
                partition_indexes: indexes.into_iter().collect(),
            });
        WritableTxnMarker {
            producer_id: marker.producer_id,
            producer_epoch: marker.producer_epoch,
            transaction_result: marker.commit,
            topics: topics.collect(),
            coordinator_epoch: marker.coordinator_epoch,
            transaction_version: if marker.epoch_bumped { EPOCH_BUMP as i8 } else { 0 },
        }
    });
    let request = PeerRequest::WriteTxnMarkers(WriteTxnMarkersRequest {
        markers: markers.collect(),
    });
    cx.send_batch(peer, connection, TIMEOUT_MS, request);
    true
}

/// The results of the markers that were sent to another broker, by producer id. Empty without a response.
pub(super) fn marker_codes(response: Result<PeerResponse, ConnectionError>) -> PartitionCodes<i64> {
    let mut codes = PartitionCodes::new();
    let Ok(PeerResponse::WriteTxnMarkers(response)) = response else {
        return codes;
    };
    for marker in response.markers {
        for topic in marker.topics {
            for result in topic.partitions {
                let partition = (topic.name.clone(), result.partition_index);
                codes.insert((marker.producer_id, partition), result.error_code);
            }
        }
    }
    codes
}

/// A request to add or verify partitions, and the token of the write that waits for it.
struct TransactionCheck {
    token: u64,
    request: TxnPartitionsRequest,
}

impl BatchEntry for TransactionCheck {
    const POOL: ConnectionPool = ConnectionPool::TransactionChecks;
    type Key = Str;

    fn ordering_key(&self) -> &Str {
        &self.request.transactional_id
    }
}

/// The AddPartitionsToTxn requests for the transaction coordinators of other brokers.
#[derive(Default)]
pub(super) struct RemoteCoordinators(RequestBatches<TransactionCheck>);

impl RemoteCoordinators {
    /// Queues a request for [`send_ready`](Self::send_ready). Returns `false` if the coordinator's address is unknown.
    pub(crate) fn add_partitions(
        &mut self,
        cx: &Context,
        coordinator: BrokerId,
        token: u64,
        request: &TxnPartitionsRequest,
    ) -> bool {
        if peer(cx, coordinator).is_none() {
            return false;
        }
        self.0.push(
            coordinator,
            TransactionCheck {
                token,
                request: request.clone(),
            },
        );
        true
    }

    /// Takes a coordinator's response, or the failure to reach it. Returns the results with their tokens.
    pub(crate) fn on_response(
        &mut self,
        connection: PooledConnection,
        response: Result<PeerResponse, ConnectionError>,
    ) -> Vec<(u64, TxnPartitionsResult)> {
        let codes = add_partitions_codes(response);
        let results = self.0.finish(connection).into_iter().map(|check| {
            let result = match &codes {
                Ok(codes) => missing_partitions(&check.request, codes),
                Err(code) => Err(*code),
            };
            (check.token, TxnPartitionsResult { result })
        });
        let mut results: Vec<_> = results.collect();
        if codes.is_err() {
            results.extend(self.fail_waiting(connection.broker));
        }
        results
    }

    /// Empties the queue of a coordinator that is out of reach, so that it does not grow.
    fn fail_waiting(&mut self, coordinator: BrokerId) -> impl Iterator<Item = (u64, TxnPartitionsResult)> {
        self.0.take_waiting(coordinator).into_iter().map(|check| {
            let result = Err(ErrorCode::NOT_COORDINATOR);
            (check.token, TxnPartitionsResult { result })
        })
    }

    /// Sends the queued requests that may leave. Returns the results of those whose coordinator has lost its address.
    pub(crate) fn send_ready(&mut self, cx: &mut Context) -> Vec<(u64, TxnPartitionsResult)> {
        let mut failed = Vec::new();
        while let Some(connection) = self.0.next_ready() {
            let Some(peer) = peer(cx, connection.broker) else {
                failed.extend(self.fail_waiting(connection.broker));
                continue;
            };
            // The response names only the transactional id, so all entries with one id have to agree in the rest.
            let mut merged = BTreeMap::<Str, TxnPartitionsRequest>::new();
            self.0.begin(connection, |TransactionCheck { request, .. }| {
                let id = request.transactional_id.clone();
                merge(merged.entry(id).or_insert_with(|| request.clone()), request)
            });
            let request = PeerRequest::AddPartitionsToTxn(AddPartitionsToTxnRequest {
                transactions: merged.into_values().map(to_transaction).collect(),
                ..AddPartitionsToTxnRequest::default()
            });
            cx.send_batch(peer, connection, TIMEOUT_MS, request);
        }
        failed
    }
}

/// Adds the partitions of a later request, if it has the same producer, epoch and purpose. Returns whether it has.
fn merge(first: &mut TxnPartitionsRequest, later: &TxnPartitionsRequest) -> bool {
    let terms =
        |request: &TxnPartitionsRequest| (request.producer_id, request.producer_epoch, request.verify_only);
    if terms(first) != terms(later) {
        return false;
    }
    for (topic, indexes) in &later.partitions {
        first.partitions.entry(topic.clone()).or_default().extend(indexes);
    }
    true
}

fn to_transaction(request: TxnPartitionsRequest) -> AddPartitionsToTxnTransaction {
    let topics = request.partitions.into_iter();
    let topics = topics.map(|(name, indexes)| AddPartitionsToTxnTopic {
        name,
        partitions: indexes.into_iter().collect(),
    });
    AddPartitionsToTxnTransaction {
        transactional_id: request.transactional_id,
        producer_id: request.producer_id,
        producer_epoch: request.producer_epoch,
        verify_only: request.verify_only,
        topics: topics.collect(),
    }
}

/// The results in a response to an AddPartitionsToTxn, by transactional id.
fn add_partitions_codes(
    response: Result<PeerResponse, ConnectionError>,
) -> Result<PartitionCodes<Str>, ErrorCode> {
    let Ok(PeerResponse::AddPartitionsToTxn(response)) = response else {
        return Err(ErrorCode::NOT_COORDINATOR);
    };
    if response.error_code != ErrorCode::NONE {
        return Err(response.error_code);
    }
    let mut codes = PartitionCodes::new();
    for transaction in response.results_by_transaction {
        for topic in transaction.topic_results {
            for result in topic.results_by_partition {
                let partition = (topic.name.clone(), result.partition_index);
                let key = (transaction.transactional_id.clone(), partition);
                codes.insert(key, result.partition_error_code);
            }
        }
    }
    Ok(codes)
}

/// The partitions of one request that are not in its transaction.
fn missing_partitions(
    request: &TxnPartitionsRequest,
    codes: &PartitionCodes<Str>,
) -> Result<PartitionsByTopic, ErrorCode> {
    let mut missing = PartitionsByTopic::new();
    for (topic, indexes) in &request.partitions {
        for index in indexes {
            let key = (request.transactional_id.clone(), (topic.clone(), *index));
            match codes.get(&key).copied() {
                Some(ErrorCode::NONE) => {}
                Some(ErrorCode::INVALID_TXN_STATE | ErrorCode::TRANSACTION_ABORTABLE) => {
                    missing.entry(topic.clone()).or_default().insert(*index);
                }
                // Another request's partition may be the cause, so this one gets a code that makes its client retry.
                Some(ErrorCode::OPERATION_NOT_ATTEMPTED) | None => return Err(ErrorCode::NOT_COORDINATOR),
                Some(code) => return Err(code),
            }
        }
    }
    Ok(missing)
}
