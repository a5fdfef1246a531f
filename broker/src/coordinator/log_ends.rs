//! Finds out whether a committed offset follows records that exist. One that a client sets ahead of the log, as a
//! migration does, follows none that could be lost, and so is never lowered (`group/unsynced_offsets`).
//!
//! A coordinator without the records asks their leader, and the commit waits for that. The later commits of a group's
//! consumers do not ask again.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::connection::ConnectionError;
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::messages::offset_commit::OffsetCommitRequest;
use klamm_protocol::messages::txn_offset_commit::TxnOffsetCommitRequest;
use klamm_protocol::{Str, Uuid};
use klamm_storage::LogKey;

use crate::connection::Caller;
use crate::context::Context;
use crate::coordinator::epoch_ends::{epoch_ends_request, has_reached, may_lose_records};
use crate::coordinator::groups::GroupHost;
use crate::coordinator::remote::TIMEOUT_MS;
use crate::metadata::brokers::peer;
use crate::metadata::cluster::is_alone;
use crate::peers::{CallPurpose, Channel, PeerRequest, PeerResponse};
use crate::replica::Replicas;

/// The longest wait of a commit. A leader that has not responded for this long delays no further one.
const WAIT_MS_MAX: u64 = 500;
/// Most commits that wait, and most log ends that are kept while none does.
const WAITING_MAX: usize = 10_000;

/// A request that commits offsets.
pub(super) enum CommitRequest {
    Plain(OffsetCommitRequest),
    Transactional(TxnOffsetCommitRequest),
}

/// One partition of a [`CommitRequest`], which names its topic either way.
struct RequestedOffset<'a> {
    topic: &'a Str,
    topic_id: Uuid,
    partition: i32,
    offset: i64,
    leader_epoch: i32,
}

impl CommitRequest {
    fn group_id(&self) -> &Str {
        match self {
            CommitRequest::Plain(request) => &request.group_id,
            CommitRequest::Transactional(request) => &request.group_id,
        }
    }

    fn for_each_offset(&self, mut visit: impl FnMut(RequestedOffset<'_>)) {
        // The two requests have different types with the same fields.
        macro_rules! visit_all {
            ($request:expr) => {
                for topic in &$request.topics {
                    for partition in &topic.partitions {
                        visit(RequestedOffset {
                            topic: &topic.name,
                            topic_id: topic.topic_id,
                            partition: partition.partition_index,
                            offset: partition.committed_offset,
                            leader_epoch: partition.committed_leader_epoch,
                        });
                    }
                }
            };
        }
        match self {
            CommitRequest::Plain(request) => visit_all!(request),
            CommitRequest::Transactional(request) => visit_all!(request),
        }
    }
}

pub(super) struct WaitingCommit {
    pub caller: Caller,
    pub request: CommitRequest,
    /// For each leader, the number of the lookup that has to end.
    lookups: BTreeMap<BrokerId, u64>,
    deadline_ms: u64,
}

/// The lookups at one leader. At most one is in flight.
#[derive(Default)]
struct LeaderLookups {
    ended: u64,
    /// When the one in flight was sent.
    sent_ms: Option<u64>,
    /// The logs of the next one.
    queued: BTreeSet<LogKey>,
}

/// The commits that wait for the ends of other leaders' logs.
#[derive(Default)]
pub(super) struct LogEndLookups {
    /// In the order of their deadlines.
    waiting: Vec<WaitingCommit>,
    leaders: BTreeMap<BrokerId, LeaderLookups>,
}

impl LogEndLookups {
    /// Returns the request if the coordinator can take it now. Otherwise [`LogEndLookups::take_ready`] does later.
    pub(crate) fn admit(
        &mut self,
        cx: &mut Context,
        replicas: &Replicas,
        groups: &mut GroupHost,
        caller: &Caller,
        request: CommitRequest,
    ) -> Option<CommitRequest> {
        if self.waiting.is_empty() && cx.remote_log_ends.len() > WAITING_MAX {
            cx.remote_log_ends.clear();
        }
        let now_ms = cx.now.elapsed_ms;
        let mut lookups = BTreeMap::new();
        for key in doubtful_logs(cx, replicas, groups, &request) {
            // The log may have grown since, so an end from before this commit does not show that it is ahead.
            cx.remote_log_ends.remove(&key);
            let Some((leader, _)) = cx.leader_of(key.topic_id, key.partition) else {
                continue;
            };
            let at_leader = self.leaders.entry(leader).or_default();
            let is_slow = at_leader
                .sent_ms
                .is_some_and(|sent_ms| sent_ms + WAIT_MS_MAX <= now_ms);
            if !is_slow && self.waiting.len() < WAITING_MAX {
                at_leader.queued.insert(key);
                lookups.insert(
                    leader,
                    at_leader.ended + 1 + u64::from(at_leader.sent_ms.is_some()),
                );
            }
        }
        for leader in lookups.keys() {
            self.call(cx, *leader);
        }
        if self.have_ended(&lookups) {
            return Some(request);
        }
        self.waiting.push(WaitingCommit {
            caller: caller.clone(),
            request,
            lookups,
            deadline_ms: now_ms + WAIT_MS_MAX,
        });
        None
    }

    /// Sends the next lookup to a leader, unless one is in flight. The end of the current epoch is the log's end.
    fn call(&mut self, cx: &mut Context, leader: BrokerId) {
        let at_leader = self.leaders.entry(leader).or_default();
        if at_leader.sent_ms.is_some() || at_leader.queued.is_empty() {
            return;
        }
        let logs = std::mem::take(&mut at_leader.queued);
        let Some(peer) = peer(cx, leader) else {
            at_leader.ended += 1;
            return;
        };
        at_leader.sent_ms = Some(cx.now.elapsed_ms);
        let with_epoch = |key: LogKey| Some((key, cx.leader_of(key.topic_id, key.partition)?.1));
        let epochs = logs.into_iter().filter_map(with_epoch).collect();
        let request = PeerRequest::Fetch(epoch_ends_request(cx, &epochs));
        cx.send(
            (peer, Channel::Coordinator),
            TIMEOUT_MS,
            request,
            CallPurpose::LogEnds,
        );
    }

    /// Keeps the log ends from a leader's response. A failed lookup is not repeated.
    pub(crate) fn on_response(
        &mut self,
        cx: &mut Context,
        leader: BrokerId,
        response: Result<PeerResponse, ConnectionError>,
    ) {
        let at_leader = self.leaders.entry(leader).or_default();
        at_leader.sent_ms = None;
        at_leader.ended += 1;
        if let Ok(PeerResponse::Fetch(response)) = response {
            for topic in response.responses {
                for data in topic.partitions {
                    let key = LogKey {
                        topic_id: TopicId(topic.topic_id),
                        partition: data.partition_index,
                    };
                    if data.diverging_epoch.end_offset >= 0 {
                        cx.remote_log_ends.insert(key, data.diverging_epoch.end_offset);
                    }
                }
            }
        }
        self.call(cx, leader);
    }

    fn have_ended(&self, lookups: &BTreeMap<BrokerId, u64>) -> bool {
        (lookups.iter()).all(|(leader, number)| self.leaders.get(leader).is_none_or(|at| at.ended >= *number))
    }

    /// The commits whose lookups have ended, or that have waited long enough.
    pub(crate) fn take_ready(&mut self, now_ms: u64) -> Vec<WaitingCommit> {
        let is_ready =
            |commit: &WaitingCommit| commit.deadline_ms <= now_ms || self.have_ended(&commit.lookups);
        let readiness: Vec<bool> = self.waiting.iter().map(is_ready).collect();
        let mut readiness = readiness.into_iter();
        (self.waiting)
            .extract_if(.., |_| readiness.next().unwrap_or(false))
            .collect()
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.waiting.first().map(|commit| commit.deadline_ms)
    }
}

/// The logs of other leaders in which a commit may be ahead of the records.
fn doubtful_logs(
    cx: &Context,
    replicas: &Replicas,
    groups: &mut GroupHost,
    request: &CommitRequest,
) -> Vec<LogKey> {
    let mut doubtful = Vec::new();
    if is_alone(cx) {
        return doubtful;
    }
    request.for_each_offset(|requested| {
        let topic = match requested.topic_id.is_zero() {
            true => cx.image.topic_by_name(requested.topic),
            false => cx.image.topic(TopicId(requested.topic_id)),
        };
        let Some(topic) = topic else { return };
        let key = LogKey {
            topic_id: topic.id,
            partition: requested.partition,
        };
        let state = cx.partition_state(key.topic_id, key.partition);
        if requested.offset > 0
            && state.is_some_and(|state| state.leader != cx.broker())
            && has_reached(cx, replicas, key, requested.offset) != Some(true)
            && groups.coordinator_mut().needs_log_end(
                request.group_id(),
                &topic.name,
                key.partition,
                requested.leader_epoch,
            )
            && may_lose_records(cx, topic)
        {
            doubtful.push(key);
        }
    });
    doubtful
}
