//! Writes the markers that end transactions. Each partition of a transaction gets a marker: a control record that says
//! whether the producer's records are committed (KIP-98).
//!
//! The coordinator's decision to commit or abort is delivered until every partition has its marker, with retries after
//! failures. A deleted partition needs no marker. Decisions are served round-robin, one marker at a time, and each
//! event writes a limited number of markers. Those for another broker travel together.

use std::collections::{BTreeMap, VecDeque};

use klamm_client::connection::ConnectionError;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::write_txn_markers::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use klamm_protocol::record::control::end_transaction;
use klamm_protocol::{ErrorCode, Str};
use klamm_storage::LogKey;

use crate::RequestId;
use crate::base::deadlines::Deadlines;
use crate::base::work_budget::BackgroundTask;
use crate::context::{Context, Notification};
use crate::coordinator::groups::GroupHost;
use crate::coordinator::remote::{marker_codes, remote_leader, send_markers};
use crate::coordinator::request_batches::{BatchEntry, RequestBatches};
use crate::coordinator::transaction::{EPOCH_BUMP, PartitionsByTopic, TransactionMarkers};
use crate::metadata::cluster::has_session;
use crate::metadata::internal_topics::{CONSUMER_OFFSETS, is_internal};
use crate::peers::{ConnectionPool, PeerResponse, PooledConnection};
use crate::replica::{Marker, Replicas};

/// The pause before a marker is retried.
const RETRY_MS: u64 = 100;

/// For a large transaction, the pause grows by a millisecond for this many markers that wait for a retry.
const RETRIES_PER_MS: usize = 100;

/// The transaction markers that this broker is delivering.
#[derive(Default)]
pub(super) struct MarkerDeliveries {
    /// The decisions in delivery, by number. A new decision for a transactional id replaces the previous one, even if
    /// both are equal. Markers of the replaced decision must not be written any more.
    decisions: BTreeMap<u64, PendingDecision>,
    by_id: BTreeMap<Str, u64>,
    next: u64,
    /// The numbers of the decisions with unsent markers, in round-robin order. Some of them may have been replaced.
    round_robin: VecDeque<u64>,
    /// Markers to retry: time, number of the decision, and partition.
    retries: Deadlines<(u64, TopicPartition)>,
    /// Markers that are being written here, by number.
    writing: BTreeMap<u64, MarkerCause>,
    /// Markers for the partitions of other leaders.
    remote: RequestBatches<RemoteMarker>,
    /// WriteTxnMarkers requests with markers that are not written yet.
    requests: BTreeMap<RequestId, PendingMarkerRequest>,
    /// Decisions that have reached every partition.
    finished: Vec<TransactionMarkers>,
}

/// A marker for a partition that another broker leads.
struct RemoteMarker {
    /// The number of its decision.
    number: u64,
    producer_id: i64,
    partition: TopicPartition,
}

impl BatchEntry for RemoteMarker {
    const POOL: ConnectionPool = ConnectionPool::Markers;
    type Key = i64;

    fn ordering_key(&self) -> &i64 {
        &self.producer_id
    }
}

struct PendingDecision {
    markers: TransactionMarkers,
    /// Partitions whose marker has not been sent yet.
    unsent: VecDeque<TopicPartition>,
    /// The number of partitions without their marker: unsent, being written, or waiting for a retry.
    missing: usize,
    /// Whether a request with its markers has timed out. One of its partitions may be unable to commit, so it shares no
    /// further request with other decisions.
    is_isolated: bool,
}

impl PendingDecision {
    /// Its marker, unless that has to wait. Without a session with the controller, this broker may have been replaced
    /// without knowing it: see [`MarkerDeliveries::cancel`].
    fn marker(&self, cx: &Context) -> Option<Marker> {
        let markers = &self.markers;
        (markers.version >= EPOCH_BUMP || has_session(cx)).then_some(Marker {
            producer_id: markers.producer_id,
            producer_epoch: markers.producer_epoch,
            commit: markers.commit,
            coordinator_epoch: markers.coordinator_epoch,
            epoch_bumped: markers.version >= EPOCH_BUMP,
        })
    }
}

struct PendingMarkerRequest {
    response: WriteTxnMarkersResponse,
    missing: usize,
}

/// The reason for writing a marker.
#[derive(Clone, Debug)]
enum MarkerCause {
    /// A decision of this coordinator, by its number.
    Decision(u64, TopicPartition),
    /// A WriteTxnMarkers request, and the marker's position in it: the indexes of marker, topic and partition.
    Request(RequestId, [usize; 3]),
    /// See [`MarkerDeliveries::write_once`].
    Hanging,
}

impl MarkerDeliveries {
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.retries.first_ms()
    }

    /// Takes the decisions that have reached every partition.
    pub(crate) fn take_finished(&mut self) -> Vec<TransactionMarkers> {
        std::mem::take(&mut self.finished)
    }

    fn next_number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Delivers a decision of the transaction coordinator.
    pub(crate) fn deliver(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        groups: &mut GroupHost,
        markers: TransactionMarkers,
    ) {
        let number = self.next_number();
        if let Some(id) = &markers.transactional_id
            && let Some(before) = self.by_id.insert(id.clone(), number)
        {
            self.decisions.remove(&before);
        }
        let topics = markers.partitions.iter();
        let mut unsent: VecDeque<TopicPartition> = topics
            .flat_map(|(topic, indexes)| indexes.iter().map(|index| (topic.clone(), *index)))
            .collect();
        let missing = unsent.len();
        // The marker of a hanging transaction cannot wait: its producer may continue, and the marker would come too
        // late.
        let urgent = match markers.transactional_id {
            None => std::mem::take(&mut unsent),
            Some(_) => VecDeque::new(),
        };
        if !unsent.is_empty() {
            self.round_robin.push_back(number);
        }
        self.decisions.insert(
            number,
            PendingDecision {
                markers,
                unsent,
                missing,
                is_isolated: false,
            },
        );
        for partition in urgent {
            self.deliver_one(cx, replicas, groups, number, partition);
        }
        self.finish(number);
        self.send_unsent(cx, replicas, groups);
    }

    /// Starts to write unsent markers, round-robin, until none is left or the event's budget is used up.
    fn send_unsent(&mut self, cx: &mut Context, replicas: &mut Replicas, groups: &mut GroupHost) {
        while cx.budget.has_capacity(BackgroundTask::Markers)
            && let Some(number) = self.round_robin.pop_front()
        {
            let Some(decision) = self.decisions.get_mut(&number) else {
                continue;
            };
            let partition = decision
                .unsent
                .pop_front()
                .expect("only a decision with unsent markers has a turn");
            if !decision.unsent.is_empty() {
                self.round_robin.push_back(number);
            }
            cx.budget.charge(BackgroundTask::Markers, 1);
            self.deliver_one(cx, replicas, groups, number, partition);
        }
    }

    /// Sends the markers for other leaders that may leave.
    pub(crate) fn send_remote(&mut self, cx: &mut Context) {
        while let Some(connection) = self.remote.next_ready() {
            // The response names only producer ids, so a request has one decision of each producer.
            let mut chosen = BTreeMap::<i64, (u64, PartitionsByTopic)>::new();
            let (decisions, mut is_full) = (&self.decisions, false);
            self.remote.begin(
                connection,
                |RemoteMarker {
                     number, partition, ..
                 }| {
                    // The entries of a replaced decision leave the queue, but are not sent.
                    let Some(decision) = decisions.get(number) else {
                        return true;
                    };
                    let producer_id = decision.markers.producer_id;
                    if !is_full && (chosen.is_empty() || !decision.is_isolated) {
                        is_full = decision.is_isolated;
                        chosen
                            .entry(producer_id)
                            .or_insert_with(|| (*number, BTreeMap::new()));
                    }
                    match chosen.get_mut(&producer_id) {
                        Some((own, partitions)) if *own == *number => {
                            let (topic, index) = partition;
                            partitions.entry(topic.clone()).or_default().insert(*index);
                            true
                        }
                        _ => false,
                    }
                },
            );
            let markers = chosen
                .into_values()
                .filter_map(|(number, partitions)| Some((decisions[&number].marker(cx)?, partitions)))
                .collect();
            if !send_markers(cx, connection, markers) {
                self.on_remote_markers(cx, connection, Err(ConnectionError::Closed));
            }
        }
    }

    /// Handles another broker's response to a WriteTxnMarkers, or the failure to reach it.
    pub(crate) fn on_remote_markers(
        &mut self,
        cx: &Context,
        connection: PooledConnection,
        response: Result<PeerResponse, ConnectionError>,
    ) {
        let has_timed_out = matches!(response, Err(ConnectionError::Silent { .. }));
        let codes = marker_codes(response);
        for RemoteMarker {
            number, partition, ..
        } in self.remote.finish(connection)
        {
            let Some(decision) = self.decisions.get_mut(&number) else {
                continue;
            };
            decision.is_isolated |= has_timed_out;
            let code = codes.get(&(decision.markers.producer_id, partition.clone()));
            let code = code.copied().unwrap_or(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            self.on_delivered(cx, number, partition, code);
        }
    }

    fn retry_later(&mut self, cx: &Context, number: u64, partition: TopicPartition) {
        let missing = self.decisions.get(&number).map_or(0, |decision| decision.missing);
        let pause_ms = RETRY_MS + missing.min(self.retries.len() / RETRIES_PER_MS) as u64;
        self.retries
            .insert(cx.now.elapsed_ms.saturating_add(pause_ms), (number, partition));
    }

    /// Cancels the deliveries for transactional ids that have moved to another coordinator. That coordinator finishes
    /// them, and the producer continues. A retry from here could then end the producer's next transaction, if its
    /// client keeps one epoch for all its transactions.
    pub(crate) fn cancel(&mut self, has_moved: impl Fn(&str) -> bool) {
        for (_, number) in self.by_id.extract_if(.., |id, _| has_moved(id)) {
            self.decisions.remove(&number);
        }
    }

    fn deliver_one(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        groups: &mut GroupHost,
        number: u64,
        partition: TopicPartition,
    ) {
        let Some(decision) = self.decisions.get(&number) else {
            return;
        };
        let Some(marker) = decision.marker(cx) else {
            return self.retry_later(cx, number, partition);
        };
        if let Some(leader) = remote_leader(cx, &partition.0, partition.1) {
            let remote = RemoteMarker {
                number,
                producer_id: marker.producer_id,
                partition,
            };
            return self.remote.push(leader, remote);
        }
        let cause = MarkerCause::Decision(number, partition.clone());
        self.write(cx, replicas, groups, &marker, &partition, cause);
    }

    /// Handles the result of writing a decision's marker to one partition.
    fn on_delivered(&mut self, cx: &Context, number: u64, partition: TopicPartition, code: ErrorCode) {
        let Some(decision) = self.decisions.get_mut(&number) else {
            return;
        };
        // The other broker may have older or newer metadata than this one, so its error code alone is not
        // enough.
        let is_gone = code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            && cx.image.topic_by_name(&partition.0).is_none_or(|topic| {
                let index = usize::try_from(partition.1);
                index.is_ok_and(|index| index >= topic.partitions.len())
            });
        match code {
            ErrorCode::NONE => {}
            // The partition was deleted, and needs no marker.
            _ if is_gone => {}
            // A newer producer or coordinator has already ended the transaction there.
            ErrorCode::INVALID_PRODUCER_EPOCH | ErrorCode::TRANSACTION_COORDINATOR_FENCED => {
                tracing::warn!(
                    transactional_id = decision.markers.transactional_id.as_deref(),
                    topic = &*partition.0,
                    partition = partition.1,
                    ?code,
                    "a marker came too late"
                );
            }
            _ => return self.retry_later(cx, number, partition),
        }
        decision.missing -= 1;
        self.finish(number);
    }

    fn finish(&mut self, number: u64) {
        let is_done = |decision: &PendingDecision| decision.missing == 0;
        if self.decisions.get(&number).is_some_and(is_done)
            && let Some(PendingDecision { markers, .. }) = self.decisions.remove(&number)
        {
            if let Some(id) = &markers.transactional_id {
                self.by_id.remove(id);
            }
            self.finished.push(markers);
        }
    }

    /// Sends unsent markers, and those whose retry is due.
    pub(crate) fn tick(&mut self, cx: &mut Context, replicas: &mut Replicas, groups: &mut GroupHost) {
        while let Some((number, partition)) = self.retries.pop_due(cx.now.elapsed_ms) {
            if let Some(decision) = self.decisions.get_mut(&number) {
                if decision.unsent.is_empty() {
                    self.round_robin.push_back(number);
                }
                decision.unsent.push_back(partition);
            }
        }
        self.send_unsent(cx, replicas, groups);
    }

    /// Writes a marker to a partition of this broker.
    fn write(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        groups: &mut GroupHost,
        marker: &Marker,
        partition: &TopicPartition,
        cause: MarkerCause,
    ) {
        let number = self.next_number();
        match begin_write(cx, replicas, groups, number, marker, partition) {
            Ok(true) => self.on_written(cx, cause, ErrorCode::NONE),
            Ok(false) => drop(self.writing.insert(number, cause)),
            Err(code) => self.on_written(cx, cause, code),
        }
    }

    /// Writes the marker of a hanging transaction, and never retries. A retry could reach the next leader after that
    /// has ended the transaction itself, and would then end the producer's next transaction.
    pub(crate) fn write_once(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        groups: &mut GroupHost,
        marker: &Marker,
        partition: &TopicPartition,
    ) {
        self.write(cx, replicas, groups, marker, partition, MarkerCause::Hanging);
    }

    /// Handles a marker that is committed or has failed.
    pub(crate) fn on_marker(&mut self, cx: &mut Context, number: u64, code: ErrorCode) {
        if let Some(cause) = self.writing.remove(&number) {
            self.on_written(cx, cause, code);
        }
    }

    fn on_written(&mut self, cx: &mut Context, cause: MarkerCause, code: ErrorCode) {
        match cause {
            MarkerCause::Decision(number, partition) => self.on_delivered(cx, number, partition, code),
            MarkerCause::Request(id, position) => self.respond(cx, id, position, code),
            MarkerCause::Hanging if code == ErrorCode::NONE => {}
            MarkerCause::Hanging => tracing::warn!(?code, "the marker of a hanging transaction was refused"),
        }
    }

    /// WriteTxnMarkers (key 27), from another coordinator or from an administrator who ends a hanging transaction
    /// (KIP-664).
    pub(crate) fn on_request(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        groups: &mut GroupHost,
        id: RequestId,
        request: WriteTxnMarkersRequest,
    ) {
        let mut response = WriteTxnMarkersResponse::default();
        let mut writes = Vec::new();
        for (marker_index, requested) in request.markers.into_iter().enumerate() {
            let marker = Marker {
                producer_id: requested.producer_id,
                producer_epoch: requested.producer_epoch,
                commit: requested.transaction_result,
                coordinator_epoch: requested.coordinator_epoch,
                epoch_bumped: i16::from(requested.transaction_version) >= EPOCH_BUMP,
            };
            let mut topics = Vec::new();
            for (topic_index, topic) in requested.topics.into_iter().enumerate() {
                let mut partitions = Vec::new();
                for (partition_position, partition_index) in topic.partition_indexes.into_iter().enumerate() {
                    let position = [marker_index, topic_index, partition_position];
                    writes.push((marker, (topic.name.clone(), partition_index), position));
                    partitions.push(WritableTxnMarkerPartitionResult {
                        partition_index,
                        error_code: ErrorCode::NONE,
                    });
                }
                topics.push(WritableTxnMarkerTopicResult {
                    name: topic.name,
                    partitions,
                });
            }
            response.markers.push(WritableTxnMarkerResult {
                producer_id: requested.producer_id,
                topics,
            });
        }
        if writes.is_empty() {
            return cx.notify(Notification::Response(id, Box::new(response.into())));
        }
        let missing = writes.len();
        self.requests
            .insert(id, PendingMarkerRequest { response, missing });
        for (marker, partition, position) in writes {
            self.write(
                cx,
                replicas,
                groups,
                &marker,
                &partition,
                MarkerCause::Request(id, position),
            );
        }
    }

    /// Records the result for one marker of a WriteTxnMarkers request, and responds after the last one.
    fn respond(
        &mut self,
        cx: &mut Context,
        id: RequestId,
        [marker, topic, partition]: [usize; 3],
        code: ErrorCode,
    ) {
        let Some(request) = self.requests.get_mut(&id) else {
            return;
        };
        request.response.markers[marker].topics[topic].partitions[partition].error_code = code;
        request.missing -= 1;
        if request.missing == 0
            && let Some(PendingMarkerRequest { response, .. }) = self.requests.remove(&id)
        {
            cx.notify(Notification::Response(id, Box::new(response.into())));
        }
    }
}

/// Starts to write a marker. Returns whether it is committed already. If not, `on_marker` is called with `number` later.
fn begin_write(
    cx: &Context,
    replicas: &mut Replicas,
    groups: &mut GroupHost,
    number: u64,
    marker: &Marker,
    (topic, partition): &TopicPartition,
) -> Result<bool, ErrorCode> {
    let found = cx.image.topic_by_name(topic).map(|topic| topic.id);
    let key = LogKey {
        topic_id: found.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?,
        partition: *partition,
    };
    replicas.queue_for_marker(key);
    if **topic == *CONSUMER_OFFSETS {
        // The group coordinator writes this marker itself, because the marker commits or aborts its pending offsets.
        replicas.leader(&key)?.check_marker(marker)?;
        let batch = end_transaction(
            cx.now.unix_ms,
            marker.producer_id,
            marker.producer_epoch,
            marker.commit,
            marker.coordinator_epoch,
        );
        let groups = groups.coordinator_mut();
        groups.end_transaction(*partition, number, batch, marker.commit);
        return Ok(false);
    }
    if is_internal(topic) {
        // No transaction has records in this topic, and its coordinator relies on being the only writer.
        return Ok(true);
    }
    replicas.queue_marker(key, *marker, number)?;
    Ok(false)
}
