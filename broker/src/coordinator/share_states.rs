//! Routes requests to the share coordinator, which may be on any broker. They come from partition leaders and groups on
//! this broker, and from other brokers.
//!
//! This broker's own requests go to the leader of the state's partition of `__share_group_state`. They are retried
//! while that leader is unknown, loading or unreachable. Another broker's requests are handled here or fail.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use klamm_client::connection::ConnectionError;
use klamm_protocol::ids::TopicId;
use klamm_protocol::{ErrorCode, Str};
use klamm_storage::LogKey;

use crate::RequestId;
use crate::base::deadlines::Deadlines;
use crate::base::work_budget::BackgroundTask;
use crate::context::{Context, Notification};
use crate::coordinator::group::StateTask;
use crate::coordinator::host::{CoordinatorHost, HostedCoordinator};
use crate::coordinator::partitions::PartitionLifecycle;
use crate::coordinator::remote::{TIMEOUT_MS, remote_leader};
use crate::coordinator::share::{
    RemoteOutcome, RemoteStateRequest, RemoteStates, ShareCoordinator, ShareCoordinatorConfig, ShareState,
    StateApi, StateChange, StateKey, StateRequest, StateResponse, StateRpc, build_response, peer_request,
};
use crate::metadata::brokers::peer;
use crate::metadata::internal_topics::SHARE_STATE;
use crate::peers::{CallPurpose, Channel, PeerResponse, PooledConnection};
use crate::replica::Replicas;

/// The maximum number of one requester's requests in flight. A group may read very many partitions.
const IN_FLIGHT_MAX: usize = 500;

/// The pause before a request is retried, and how long it is retried.
const RETRY_MS: u64 = 100;
const RETRY_TIMEOUT_MS: u64 = 10_000;

/// The maximum number of writes in [`ShareStateRouter::in_doubt`]. A write stays there until its state is read again,
/// which may never happen on this broker.
const IN_DOUBT_MAX: usize = 1_000;
/// A write that has not arrived after this time never will: its connection was closed long ago.
const IN_DOUBT_MS: u64 = 120_000;

impl HostedCoordinator for ShareCoordinator {
    fn partitions(&self) -> &dyn PartitionLifecycle {
        &self.partitions
    }

    fn partitions_mut(&mut self) -> &mut dyn PartitionLifecycle {
        &mut self.partitions
    }
}

/// The sender of requests, which gets the responses.
#[derive(Debug)]
pub(crate) enum StateRequester {
    /// The leader of a partition, with its own number for the request.
    Leader(u64),
    /// A group on this broker.
    Group(Str, Box<StateTask>),
    /// Another broker.
    Broker(RequestId, StateApi),
}

/// The responses to all requests of one sender, in order.
pub(crate) type StateResponses = Vec<(StateKey, StateResponse)>;

/// The share coordinator with its topic, and the requests that wait for a share coordinator's response.
pub(super) struct ShareStateRouter {
    pub host: CoordinatorHost<ShareCoordinator>,
    /// Requesters that still wait for responses, by the number of their first request.
    requesters: BTreeMap<u64, PendingResponses>,
    requests: BTreeMap<u64, PendingRequest>,
    remote: RemoteStates,
    retries: Deadlines<u64>,
    next: u64,
    /// Requesters that may send more requests.
    to_resume: BTreeSet<u64>,
    /// The round-robin cursor: the first requester from this number on is resumed next.
    next_requester: u64,
    /// Writes that were abandoned without a response from another broker, each with the time until which it may still
    /// arrive. Such a write could arrive after the next read, and change the state without the leader's knowledge. So
    /// after that read the write is repeated, and the state is read once more. A duplicate of the write then changes
    /// nothing.
    in_doubt: BTreeMap<StateKey, (StateChange, u64)>,
    /// Responses for partition leaders on this broker, and for groups.
    for_leaders: Vec<(u64, StateResponse)>,
    for_groups: Vec<(Str, Box<StateTask>, StateResponses)>,
}

struct PendingResponses {
    requester: StateRequester,
    responses: StateResponses,
    missing: usize,
    /// The numbers of its requests that were not sent yet.
    unsent: Range<u64>,
    /// Whether one of its requests has run out of retries. Later ones are then sent only once, because their waits
    /// would add up.
    has_timed_out: bool,
}

struct PendingRequest {
    /// The requester, and this request's index among its requests.
    requester: u64,
    index: usize,
    key: StateKey,
    request: StateRequest,
    /// The deadline for retries. Set when the request is first sent.
    deadline_ms: u64,
    /// Whether it was sent to another broker, and got no response.
    is_in_doubt: bool,
    /// The read that waits while `request` repeats a write that was in doubt.
    deferred_read: Option<StateRequest>,
}

impl ShareStateRouter {
    pub(crate) fn new(config: ShareCoordinatorConfig) -> ShareStateRouter {
        ShareStateRouter {
            host: CoordinatorHost::new(SHARE_STATE, ShareCoordinator::new(config)),
            requesters: BTreeMap::new(),
            requests: BTreeMap::new(),
            remote: RemoteStates::default(),
            retries: Deadlines::default(),
            next: 0,
            to_resume: BTreeSet::new(),
            next_requester: 0,
            in_doubt: BTreeMap::new(),
            for_leaders: Vec::new(),
            for_groups: Vec::new(),
        }
    }

    /// Sends requests for share states. The requester gets all responses together.
    pub(crate) fn submit(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        requester: StateRequester,
        states: Vec<(StateKey, StateRequest)>,
    ) {
        let first = self.next;
        let missing = states.len();
        let responses = states.iter().map(|(key, _)| {
            let unavailable = ErrorCode::COORDINATOR_NOT_AVAILABLE.into();
            (key.clone(), unavailable)
        });
        let waiting = PendingResponses {
            responses: responses.collect(),
            requester,
            missing,
            unsent: first..first + missing as u64,
            has_timed_out: false,
        };
        if missing == 0 {
            return self.finish(cx, waiting.requester, waiting.responses);
        }
        self.requesters.insert(first, waiting);
        for (index, (key, request)) in states.into_iter().enumerate() {
            let pending = PendingRequest {
                requester: first,
                index,
                key,
                request,
                deadline_ms: 0,
                is_in_doubt: false,
                deferred_read: None,
            };
            self.requests.insert(self.next, pending);
            self.next += 1;
        }
        match missing {
            1 => self.send_some(cx, replicas, first, 1),
            _ => drop(self.to_resume.insert(first)),
        }
    }

    /// Sends up to `count_max` more requests of one requester.
    fn send_some(&mut self, cx: &mut Context, replicas: &mut Replicas, requester: u64, count_max: usize) {
        for _ in 0..count_max {
            let Some(waiting) = self.requesters.get_mut(&requester) else {
                return;
            };
            let Some(number) = waiting.unsent.next() else {
                return;
            };
            if let Some(pending) = self.requests.get_mut(&number).filter(|_| !waiting.has_timed_out) {
                pending.deadline_ms = cx.now.elapsed_ms.saturating_add(RETRY_TIMEOUT_MS);
            }
            self.send(cx, replicas, number);
        }
    }

    /// Sends another request for each one that has completed, as far as the event's budget allows. The local
    /// coordinator often responds at once, so without the budget one event would send every request.
    pub(crate) fn poll(&mut self, cx: &mut Context, replicas: &mut Replicas) {
        while !self.to_resume.is_empty()
            && cx.budget.has_capacity(BackgroundTask::States)
            && let Some(requester) = self.next_to_resume()
        {
            let waiting = self.requesters.get(&requester);
            let in_flight = waiting.map_or(0, |waiting| {
                waiting.missing - (waiting.unsent.end - waiting.unsent.start) as usize
            });
            let unsent = waiting.map_or(0, |waiting| waiting.missing - in_flight);
            let count = unsent.min(IN_FLIGHT_MAX.saturating_sub(in_flight));
            cx.budget.charge(BackgroundTask::States, count);
            self.send_some(cx, replicas, requester, count);
        }
    }

    /// Picks the next requester round-robin, so that one with few requests need not wait until one with many is done.
    fn next_to_resume(&mut self) -> Option<u64> {
        let later = self.to_resume.range(self.next_requester..).next();
        let requester = *later.or(self.to_resume.first())?;
        self.next_requester = requester + 1;
        self.to_resume.take(&requester)
    }

    /// Whether there are responses to take.
    pub(crate) fn needs_poll(&self) -> bool {
        self.host.needs_poll() || !self.for_groups.is_empty()
    }

    /// Handles a request of another broker.
    pub(crate) fn serve(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        id: RequestId,
        request: StateRpc,
    ) {
        let (api, states) = request.split();
        self.submit(cx, replicas, StateRequester::Broker(id, api), states);
    }

    fn is_for_broker(&self, pending: &PendingRequest) -> bool {
        let waiting = self.requesters.get(&pending.requester);
        waiting.is_some_and(|waiting| matches!(waiting.requester, StateRequester::Broker(..)))
    }

    fn send(&mut self, cx: &mut Context, replicas: &mut Replicas, number: u64) {
        let Some(pending) = self.requests.get(&number) else {
            return;
        };
        if pending.key.group.len() > StateKey::GROUP_BYTES_MAX {
            return self.respond(cx, number, ErrorCode::INVALID_REQUEST.into());
        }
        if pending.request == StateRequest::LogEnd {
            return self.request_log_end(cx, replicas, number);
        }
        // As in Kafka. Nothing would ever delete the state of such a partition.
        if matches!(pending.request, StateRequest::Initialize { .. }) && !exists(cx, &pending.key) {
            return self.respond(cx, number, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.into());
        }
        if !self.is_for_broker(pending) {
            if cx.image.topic_by_name(SHARE_STATE).is_none() {
                cx.notify(Notification::InternalTopicNeeded(SHARE_STATE));
                return self.respond(cx, number, ErrorCode::COORDINATOR_NOT_AVAILABLE.into());
            }
            let partition = pending.key.state_partition(self.host.partition_count());
            if let Some(leader) = remote_leader(cx, SHARE_STATE, partition) {
                let request = RemoteStateRequest {
                    number,
                    key: pending.key.clone(),
                    request: pending.request.clone(),
                };
                return self.remote.push(leader, request);
            }
        }
        let (key, request) = (pending.key.clone(), pending.request.clone());
        self.host.coordinator_mut().submit(cx.now, number, &key, request);
    }

    /// Asks the leader of a partition for its log end offset.
    fn request_log_end(&mut self, cx: &mut Context, replicas: &mut Replicas, number: u64) {
        let Some(PendingRequest { key, request, .. }) = self.requests.get(&number) else {
            return;
        };
        let log = LogKey {
            topic_id: TopicId(key.topic_id),
            partition: key.partition,
        };
        let name = cx.image.topic(log.topic_id).map(|topic| topic.name.clone());
        let leader = cx
            .leader_of(log.topic_id, log.partition)
            .map(|(leader, _)| leader);
        let (Some(name), Some(leader)) = (name, leader) else {
            return self.respond(cx, number, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.into());
        };
        if leader != cx.broker() {
            let Some(peer) = peer(cx, leader) else {
                return self.respond(cx, number, ErrorCode::COORDINATOR_NOT_AVAILABLE.into());
            };
            let request = peer_request(key, request, &name);
            let about = CallPurpose::ShareLogEnd(number);
            return cx.send((peer, Channel::Coordinator), TIMEOUT_MS, request, about);
        }
        replicas.queue_open([log]);
        let response = match replicas.leader(&log) {
            Ok(partition) => StateResponse {
                error: ErrorCode::NONE,
                state: ShareState {
                    start_offset: partition.high_watermark(),
                    ..ShareState::default()
                },
            },
            // The log is being opened, so the request is retried later.
            Err(_) => ErrorCode::COORDINATOR_NOT_AVAILABLE.into(),
        };
        self.respond(cx, number, response);
    }

    /// Sends the requests for other coordinators that may leave.
    pub(crate) fn send_remote(&mut self, cx: &mut Context) {
        for outcome in self.remote.send_ready(cx) {
            self.on_remote_outcome(cx, outcome);
        }
    }

    /// Handles another coordinator's response, or the failure to reach it.
    pub(crate) fn on_remote(
        &mut self,
        cx: &mut Context,
        connection: PooledConnection,
        response: Result<PeerResponse, ConnectionError>,
    ) {
        for outcome in self.remote.on_response(connection, response) {
            self.on_remote_outcome(cx, outcome);
        }
    }

    fn on_remote_outcome(&mut self, cx: &mut Context, outcome: RemoteOutcome) {
        if let Some(pending) = self.requests.get_mut(&outcome.number) {
            pending.is_in_doubt |= outcome.is_in_doubt;
        }
        self.respond(cx, outcome.number, outcome.response);
    }

    /// Completes a request with its response, or schedules a retry.
    pub(crate) fn respond(&mut self, cx: &mut Context, number: u64, response: StateResponse) {
        let Some(pending) = self.requests.get(&number) else {
            return;
        };
        let is_transient = matches!(
            response.error,
            ErrorCode::COORDINATOR_NOT_AVAILABLE
                | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
                | ErrorCode::NOT_COORDINATOR
        ) || (
            // The other broker may learn of a new partition a moment later.
            response.error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                && matches!(pending.request, StateRequest::Initialize { .. })
                && exists(cx, &pending.key)
        );
        let retry_ms = cx.now.elapsed_ms.saturating_add(RETRY_MS);
        if is_transient && !self.is_for_broker(pending) && retry_ms < pending.deadline_ms {
            self.retries.insert(retry_ms, number);
            return;
        }
        let Some(mut pending) = self.requests.remove(&number) else {
            return;
        };
        if !is_transient && self.prepare_follow_up(&mut pending, &response, cx.now.elapsed_ms) {
            self.requests.insert(number, pending);
            self.retries.insert(cx.now.elapsed_ms + 1, number);
            return;
        }
        let PendingRequest { requester, index, .. } = pending;
        if is_transient
            && pending.is_in_doubt
            && let StateRequest::Write(change) = pending.request
        {
            self.in_doubt
                .retain(|_, (_, until_ms)| *until_ms > cx.now.elapsed_ms);
            if self.in_doubt.len() == IN_DOUBT_MAX {
                self.in_doubt.pop_first();
            }
            self.in_doubt
                .insert(pending.key, (change, cx.now.elapsed_ms + IN_DOUBT_MS));
        }
        if let Some(waiting) = self.requesters.get_mut(&requester) {
            waiting.responses[index].1 = response;
            waiting.missing -= 1;
            waiting.has_timed_out |= is_transient;
            if !waiting.unsent.is_empty() {
                self.to_resume.insert(requester);
            }
            if waiting.missing == 0
                && let Some(waiting) = self.requesters.remove(&requester)
            {
                self.finish(cx, waiting.requester, waiting.responses);
            }
        }
    }

    /// Turns a completed request into its follow-up, and returns whether there is one. A leader's read is followed by a
    /// write that was in doubt, and that write by the read again.
    fn prepare_follow_up(
        &mut self,
        pending: &mut PendingRequest,
        response: &StateResponse,
        now_ms: u64,
    ) -> bool {
        if let Some(read) = pending.deferred_read.take() {
            pending.request = read;
            return true;
        }
        let is_read =
            matches!(pending.request, StateRequest::Read { .. }) && response.error == ErrorCode::NONE;
        if !is_read || self.is_for_broker(pending) {
            return false;
        }
        // A group that was deleted and created again restarts its epochs, and has no start offset yet.
        let is_due = |(change, until_ms): &(StateChange, u64)| {
            now_ms < *until_ms
                && change.state_epoch == response.state.state_epoch
                && response.state.start_offset >= 0
        };
        let Some((change, _)) = self.in_doubt.remove(&pending.key).filter(is_due) else {
            return false;
        };
        pending.deferred_read = Some(std::mem::replace(
            &mut pending.request,
            StateRequest::Write(change),
        ));
        pending.is_in_doubt = true;
        true
    }

    fn finish(&mut self, cx: &mut Context, requester: StateRequester, mut responses: StateResponses) {
        match requester {
            StateRequester::Leader(number) => {
                if let Some((_, response)) = responses.pop() {
                    self.for_leaders.push((number, response));
                }
            }
            StateRequester::Group(group, task) => self.for_groups.push((group, task, responses)),
            StateRequester::Broker(id, api) => cx.notify(Notification::Response(
                id,
                Box::new(build_response(api, responses)),
            )),
        }
    }

    /// Takes the responses for leaders.
    pub(crate) fn take_for_leaders(&mut self) -> Vec<(u64, StateResponse)> {
        std::mem::take(&mut self.for_leaders)
    }

    /// Fails requests that were never submitted.
    pub(crate) fn fail(
        &mut self,
        cx: &mut Context,
        requester: StateRequester,
        states: Vec<(StateKey, StateRequest)>,
        code: ErrorCode,
    ) {
        let responses = states
            .into_iter()
            .map(|(key, _)| (key, StateResponse::from(code)));
        self.finish(cx, requester, responses.collect());
    }

    /// Takes the responses for groups.
    pub(crate) fn take_for_groups(&mut self) -> Vec<(Str, Box<StateTask>, StateResponses)> {
        std::mem::take(&mut self.for_groups)
    }

    /// When the next request is retried.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.retries.first_ms()
    }

    pub(crate) fn tick(&mut self, cx: &mut Context, replicas: &mut Replicas) {
        while let Some(number) = self.retries.pop_due(cx.now.elapsed_ms) {
            self.send(cx, replicas, number);
        }
    }
}

/// Whether this broker knows the partition of a state.
fn exists(cx: &Context, key: &StateKey) -> bool {
    let topic = cx.image.topic(TopicId(key.topic_id));
    topic
        .is_some_and(|topic| usize::try_from(key.partition).is_ok_and(|index| index < topic.partitions.len()))
}
