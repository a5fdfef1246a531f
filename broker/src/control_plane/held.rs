//! Requests that wait briefly for a metadata change which is underway: a new topic, or the successor of a lost leader.
//!
//! Without the wait, such a request gets an error that its client is meant to retry. But some applications end at that
//! error, and librdkafka may not ask again for a second. After the wait, the handler responds from the metadata image
//! as it is then, so the client sees only responses that it could have got anyway.

use std::collections::BTreeMap;

use klamm_consensus::{PartitionState, TICK_MS, Topic};
use klamm_protocol::Str;
use klamm_protocol::ids::BrokerId;
use klamm_storage::LogKey;

use crate::api::{find_coordinator, metadata};
use crate::base::limits::{HELD_REQUESTS_MAX, PART_ELEMENTS};
use crate::codec::Request;
use crate::connection::Caller;
use crate::context::Context;
use crate::control_plane::ControlPlane;
use crate::control_plane::requests::PendingState;
use crate::coordinator::group::partition_of_key;
use crate::metadata::cluster::is_alone;
use crate::metadata::internal_topics::is_internal;
use crate::{RequestId, relay};

/// How long a request for a coordinator waits for its internal topic, which another broker may know a moment earlier.
const PROPAGATION_MS: u64 = 500;

/// How long the leaders of a new topic get to learn of it, before a response names them. With Kafka, the client gets an
/// error first, and they have its `retry.backoff.ms`. A producer without retries loses a message that comes earlier.
pub(crate) const NEW_LEADERS_MS: u64 = 100;

/// Most requests that go on in one event.
const RELEASED_AT_ONCE_MAX: usize = 32;

/// What the held requests wait for. The requests themselves are among the pending ones.
#[derive(Default)]
pub(super) struct HeldRequests {
    awaited: BTreeMap<RequestId, AwaitedMetadata>,
    /// When to check next whether requests can go on.
    poll_ms: Option<u64>,
}

/// What one request still waits for.
#[derive(Default)]
struct AwaitedMetadata {
    /// Topics that the image does not have yet.
    topics: Vec<Str>,
    /// Until when other brokers may not know that they lead the topics which have arrived.
    leaders_unaware_until_ms: u64,
    /// Partitions whose leaders are being replaced.
    partitions: Vec<LogKey>,
    deadline_ms: u64,
}

/// The brokers that are being replaced as leaders, and until when requests may wait for that.
type FailingOver = BTreeMap<BrokerId, u64>;

impl HeldRequests {
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.poll_ms
    }

    /// Has the requests checked within this event.
    pub(crate) fn wake(&mut self) {
        self.poll_ms = self.poll_ms.map(|_| 0);
    }

    /// Ends the waits for a topic that the controller has refused to create.
    pub(crate) fn on_topic_refused(&mut self, name: &Str) {
        for awaited in self.awaited.values_mut() {
            awaited.topics.retain(|topic| topic != name);
        }
        self.wake();
    }

    /// Ends all waits, as the broker stops.
    pub(crate) fn end_waits(&mut self) {
        for awaited in self.awaited.values_mut() {
            awaited.deadline_ms = 0;
        }
        self.wake();
    }

    /// Takes requests whose wait is over.
    fn take_ready(&mut self, cx: &Context, failing_over: &FailingOver) -> Vec<RequestId> {
        let ready = (self.awaited).extract_if(.., |_, awaited| awaited.is_over(cx, failing_over));
        let ready: Vec<RequestId> = ready.take(RELEASED_AT_ONCE_MAX).map(|(id, _)| id).collect();
        // A lost leader that responds again changes no metadata, so this has to poll.
        let pause_ms = match ready.len() {
            RELEASED_AT_ONCE_MAX => 1,
            _ => TICK_MS,
        };
        self.poll_ms = (!self.awaited.is_empty()).then_some(cx.now.elapsed_ms + pause_ms);
        ready
    }
}

impl AwaitedMetadata {
    fn add_topic(&mut self, name: Str, until_ms: u64) {
        self.topics.push(name);
        self.deadline_ms = self.deadline_ms.max(until_ms);
    }

    fn add_if_failing_over(&mut self, cx: &Context, failing_over: &FailingOver, key: LogKey) {
        if let Some(until_ms) = successor_due_ms(cx, failing_over, key) {
            self.partitions.push(key);
            self.deadline_ms = self.deadline_ms.max(until_ms);
        }
    }

    /// Whether the request can go on. Drops what has arrived, so that the next call does not look at it again.
    fn is_over(&mut self, cx: &Context, failing_over: &FailingOver) -> bool {
        let now_ms = cx.now.elapsed_ms;
        while let Some(topic) = self.topics.last().and_then(|name| cx.image.topic_by_name(name)) {
            self.topics.pop();
            // A coordinator's requests wait for its topic at the leader.
            if !is_internal(&topic.name) && topic.partitions.iter().any(|state| state.leader != cx.broker()) {
                self.leaders_unaware_until_ms = now_ms + NEW_LEADERS_MS;
            }
        }
        let is_settled = |key: &mut LogKey| successor_due_ms(cx, failing_over, *key).is_none();
        while self.partitions.pop_if(is_settled).is_some() {}
        let has_all = self.topics.is_empty() && self.partitions.is_empty();
        self.deadline_ms <= now_ms || (has_all && self.leaders_unaware_until_ms <= now_ms)
    }
}

/// Until when to wait for a partition's next leader; `None` if its leader works, or if no replica can take over.
fn successor_due_ms(cx: &Context, failing_over: &FailingOver, key: LogKey) -> Option<u64> {
    let PartitionState { leader, isr, .. } = cx.partition_state(key.topic_id, key.partition)?;
    let until_ms = *failing_over.get(leader)?;
    let can_succeed = |id: &BrokerId| !failing_over.contains_key(id);
    isr.iter().any(can_succeed).then_some(until_ms)
}

/// The partition of an internal topic that has the state for this key.
fn coordinator_partition(topic: &Topic, key: &Str) -> LogKey {
    let count = i32::try_from(topic.partitions.len()).expect("partitions are counted in 32 bits");
    LogKey {
        topic_id: topic.id,
        partition: partition_of_key(key, count),
    }
}

impl ControlPlane {
    /// Starts to create the topics that a request needs. Holds the request if a metadata change that it needs is
    /// underway, and otherwise returns it.
    pub(super) fn hold(&mut self, caller: Caller, request: Request) -> Option<(Caller, Request)> {
        let awaited = self.awaited_by(&caller, &request);
        let held = &mut self.held;
        let now_ms = self.cx.now.elapsed_ms;
        // The rest of a long response has a turn that others wait for.
        if awaited.deadline_ms <= now_ms
            || caller.resumes.is_some()
            || self.has_resigned
            || held.awaited.len() >= HELD_REQUESTS_MAX
        {
            return Some((caller, request));
        }
        held.awaited.insert(caller.id, awaited);
        held.poll_ms.get_or_insert(now_ms + TICK_MS);
        let waiting = PendingState::Held(Box::new(request));
        self.requests.waiting.insert(caller.id, (caller, waiting));
        None
    }

    fn awaited_by(&mut self, caller: &Caller, request: &Request) -> AwaitedMetadata {
        let mut awaited = AwaitedMetadata::default();
        let missing = match request {
            Request::Metadata(request) => {
                let failing_over = self.failing_over();
                let cx = &self.cx;
                // A request for all topics comes from a tool, which should see a failover and not wait for it.
                let topics = request.topics.iter().flatten();
                let topics = topics.take_while(|_| !failing_over.is_empty());
                let topics = topics.filter_map(|topic| metadata::find(cx, topic, caller.version).ok());
                let partitions = topics.flat_map(|topic| {
                    let topic_id = topic.id;
                    let indexes = (0..).take(topic.partitions.len());
                    indexes.map(move |partition| LogKey { topic_id, partition })
                });
                for key in partitions.take(PART_ELEMENTS) {
                    awaited.add_if_failing_over(cx, &failing_over, key);
                }
                metadata::topics_to_create(cx, request, caller.version)
            }
            Request::FindCoordinator(request) => {
                let failing_over = self.failing_over();
                let Some(name) = find_coordinator::topic_of(request.key_type, caller.version) else {
                    return awaited;
                };
                let keys = find_coordinator::keys(request, caller.version);
                match self.cx.image.topic_by_name(name) {
                    Some(topic) => {
                        for key in keys.iter().take_while(|_| !failing_over.is_empty()) {
                            let key = coordinator_partition(topic, key);
                            awaited.add_if_failing_over(&self.cx, &failing_over, key);
                        }
                        Vec::new()
                    }
                    None => Vec::from_iter(keys.first().map(|_| Str::from_static(name))),
                }
            }
            _ => {
                if let Some((name, _)) = relay::coordinator_key(request)
                    && self.cx.image.topic_by_name(name).is_none()
                    && !is_alone(&self.cx)
                {
                    awaited.add_topic(Str::from_static(name), self.cx.now.elapsed_ms + PROPAGATION_MS);
                }
                Vec::new()
            }
        };
        for name in missing {
            // A client that waits for a deletion asks until the topic is unknown, although its question creates the topic.
            if let Some(until_ms) = self.auto_creation.begin(&mut self.cx, &name)
                && !self.auto_creation.was_deleted(&name)
            {
                awaited.add_topic(name, until_ms);
            }
        }
        awaited
    }

    /// The log of the coordinator for a request, if its internal topic is new. That log is empty, so the coordinator
    /// serves as soon as it is open.
    pub(super) fn new_coordinator_log(&self, request: &Request) -> Option<LogKey> {
        let (name, key) = relay::coordinator_key(request)?;
        if !self.auto_creation.is_new(self.cx.now.elapsed_ms, name) {
            return None;
        }
        Some(coordinator_partition(self.cx.image.topic_by_name(name)?, key))
    }

    /// Calls the handlers of the held requests whose wait is over.
    pub(super) fn release_held(&mut self) {
        let now_ms = self.cx.now.elapsed_ms;
        if self.held.poll_ms.is_none_or(|poll_ms| now_ms < poll_ms) {
            return;
        }
        let failing_over = self.failing_over();
        for id in self.held.take_ready(&self.cx, &failing_over) {
            // It is missing if its connection has closed.
            if let Some((caller, PendingState::Held(request))) = self.requests.waiting.remove(&id) {
                self.begin_once_open(caller, *request);
            }
        }
    }

    /// Notes which leaders this broker has lost the connection to.
    pub(super) fn note_lost_leaders(&mut self) {
        self.unreachable
            .note_lost(&self.cx, |id| self.replicas.has_lost(id));
    }

    fn failing_over(&mut self) -> FailingOver {
        self.note_lost_leaders();
        self.unreachable.failing_over(self.cx.now.elapsed_ms)
    }
}
