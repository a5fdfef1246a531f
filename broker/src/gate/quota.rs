//! Charges requests to the quotas of their clients before they are handled. Partition changes beyond a quota are
//! removed from the request, as those that a client has no right to (KIP-599). Anything else is handled, and the client
//! throttled.

use klamm_protocol::ids::TopicId;
use klamm_protocol::messages::create_partitions::*;
use klamm_protocol::messages::create_topics::*;
use klamm_protocol::messages::delete_topics::*;
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_security::quota::QuotaKey;

use super::authorization::{DeniedEntries, ResponseFilter};
use crate::codec::{Request, RequestCost, Response};
use crate::connection::Caller;
use crate::context::Context;
use crate::event::Effect;

const REFUSED: ErrorCode = ErrorCode::THROTTLING_QUOTA_EXCEEDED;

/// The first version whose clients know that changes beyond a quota are refused. Older clients are throttled instead.
const CREATE_REFUSED_SINCE: i16 = 6;
const DELETE_REFUSED_SINCE: i16 = 5;
const GROW_REFUSED_SINCE: i16 = 3;

/// From this version on, only brokers send AddPartitionsToTxn.
const ADDED_BY_BROKERS_SINCE: i16 = 4;

/// Charges what a request has cost so far, and throttles its client if that exceeds a quota.
pub(crate) fn charge(cx: &mut Context, caller: &mut Caller, request: &Request, cost: RequestCost) {
    if let wait_ms @ 1.. = charge_quotas(cx, caller, request, cost) {
        caller.held_until_ms = cx.now.elapsed_ms.saturating_add(wait_ms);
        cx.push(Effect::Throttle(caller.id.connection, caller.held_until_ms));
    }
}

/// A client that is over a quota gets the time that it has to wait, and its connection is not read for that long
/// (KIP-219). A response may have a wait already, for instance from the controller.
pub(crate) fn apply_throttle(cx: &mut Context, caller: &Caller, response: &mut Response) {
    let Some(throttle_ms) = response.throttle_time_ms() else {
        return;
    };
    let now_ms = cx.now.elapsed_ms;
    if let Ok(wait_ms @ 1..) = u64::try_from(*throttle_ms) {
        let until_ms = now_ms + wait_ms;
        cx.push(Effect::Throttle(caller.id.connection, until_ms));
    }
    let left_ms = caller.held_until_ms.saturating_sub(now_ms);
    *throttle_ms = i32::try_from(left_ms).unwrap_or(i32::MAX).max(*throttle_ms);
}

/// Charges a request. Returns how long the client has to wait, in milliseconds.
fn charge_quotas(cx: &Context, caller: &Caller, request: &Request, cost: RequestCost) -> u64 {
    let quotas = cx.quotas_of(caller);
    let of_bytes = match request {
        Request::Produce(_) => quotas.charge(QuotaKey::Producer, cost.bytes as f64),
        _ => 0,
    };
    // As in Kafka, requests between brokers are exempt, and those whose response has no field for the throttle time.
    let is_exempt = match request {
        Request::Produce(call) => call.acks == 0,
        Request::Fetch(request) => request.replica_id.max(request.replica_state.replica_id) >= 0,
        Request::AddPartitionsToTxn(_) => caller.version >= ADDED_BY_BROKERS_SINCE,
        Request::Backup(request) => {
            use klamm_protocol::messages::backup::{ABANDON, CUT_PREPARE, CUT_RELEASE, PREPARE};
            matches!(request.step, PREPARE..=ABANDON | CUT_PREPARE..=CUT_RELEASE)
        }
        Request::WriteTxnMarkers(_)
        | Request::InitializeShareGroupState(_)
        | Request::ReadShareGroupState(_)
        | Request::WriteShareGroupState(_)
        | Request::DeleteShareGroupState(_)
        | Request::ReadShareGroupStateSummary(_)
        | Request::MirrorRecords(_)
        | Request::Node(_) => true,
        _ => false,
    };
    if is_exempt {
        return of_bytes;
    }
    // In percent of one second of a thread.
    let of_time = quotas.charge(QuotaKey::Request, cost.busy_us as f64 / 10_000.0);
    of_bytes.max(of_time)
}

/// Removes the partition changes beyond the client's quota from a request. The result adds them to the response.
pub(crate) fn limit_changes(
    cx: &mut Context,
    caller: &Caller,
    request: &mut Request,
) -> Option<ResponseFilter> {
    if !cx.image.security.quotas.has(QuotaKey::Mutation) {
        return None;
    }
    let changes = MutationQuota {
        cx,
        caller,
        wait_ms: 0,
    };
    Some(match request {
        Request::CreateTopics(request) => create_topics(changes, request),
        Request::DeleteTopics(request) => delete_topics(changes, request),
        Request::CreatePartitions(request) => create_partitions(changes, request),
        _ => return None,
    })
}

/// Charges partition changes to a client's quota.
struct MutationQuota<'a> {
    cx: &'a mut Context,
    caller: &'a Caller,
    /// The longest wait.
    wait_ms: u64,
}

impl MutationQuota<'_> {
    /// Whether earlier changes have used up the quota. A single change may exceed it.
    fn are_refused(&mut self, partitions: usize, refused_since: i16) -> bool {
        let quotas = self.cx.quotas_of(self.caller);
        let knows_refusals = self.caller.version >= refused_since;
        let wait_ms = match knows_refusals {
            _ if partitions == 0 => return false,
            true => quotas.wait_ms(QuotaKey::Mutation),
            false => quotas.charge(QuotaKey::Mutation, partitions as f64),
        };
        self.wait_ms = self.wait_ms.max(wait_ms);
        if knows_refusals && wait_ms == 0 {
            quotas.add(QuotaKey::Mutation, partitions as f64);
        }
        knows_refusals && wait_ms > 0
    }

    fn partitions_of(&self, name: Option<&str>, id: TopicId) -> usize {
        let image = &self.cx.image;
        let topic = name.map_or_else(|| image.topic(id), |name| image.topic_by_name(name));
        topic.map_or(0, |topic| topic.partitions.len())
    }

    /// The wait, as a field of a response.
    fn throttle_ms(&self) -> i32 {
        i32::try_from(self.wait_ms).unwrap_or(i32::MAX)
    }
}

/// Kafka's error message for an exceeded quota.
fn denial_message() -> Option<Str> {
    Some(Str::from_static("The throttling quota has been exceeded."))
}

fn create_topics(mut changes: MutationQuota<'_>, request: &mut CreateTopicsRequest) -> ResponseFilter {
    let is_refused = |topic: &mut CreatableTopic| {
        // A topic that exists is not created.
        if changes.partitions_of(Some(&topic.name), TopicId::default()) > 0 {
            return false;
        }
        let assigned = topic.assignments.len();
        let requested = usize::try_from(topic.num_partitions)
            .ok()
            .filter(|requested| *requested > 0);
        let default = usize::try_from(changes.cx.config.num_partitions).unwrap_or(1);
        changes.are_refused(
            requested.unwrap_or(if assigned > 0 { assigned } else { default }),
            CREATE_REFUSED_SINCE,
        )
    };
    let refused: Vec<_> = request
        .topics
        .extract_if(.., is_refused)
        .map(|topic| CreatableTopicResult {
            name: topic.name,
            error_code: REFUSED,
            error_message: denial_message(),
            ..CreatableTopicResult::default()
        })
        .collect();
    ResponseFilter::Throttle(changes.throttle_ms(), DeniedEntries::CreateTopics(refused))
}

fn delete_topics(mut changes: MutationQuota<'_>, request: &mut DeleteTopicsRequest) -> ResponseFilter {
    let refuse = |name, topic_id| DeletableTopicResult {
        name,
        topic_id,
        error_code: REFUSED,
        error_message: denial_message(),
    };
    let mut is_refused = |name: Option<&str>, id| {
        let partitions = changes.partitions_of(name, TopicId(id));
        changes.are_refused(partitions, DELETE_REFUSED_SINCE)
    };
    let mut refused: Vec<_> = request
        .topic_names
        .extract_if(.., |name| is_refused(Some(name), Uuid::ZERO))
        .map(|name| refuse(Some(name), Uuid::ZERO))
        .collect();
    let states = request
        .topics
        .extract_if(.., |topic| is_refused(topic.name.as_deref(), topic.topic_id));
    refused.extend(states.map(|topic| refuse(topic.name, topic.topic_id)));
    ResponseFilter::Throttle(changes.throttle_ms(), DeniedEntries::DeleteTopics(refused))
}

fn create_partitions(
    mut changes: MutationQuota<'_>,
    request: &mut CreatePartitionsRequest,
) -> ResponseFilter {
    let is_refused = |topic: &mut CreatePartitionsTopic| {
        let existing = changes.partitions_of(Some(&topic.name), TopicId::default());
        let wanted = usize::try_from(topic.count).unwrap_or(0);
        existing > 0 && changes.are_refused(wanted.saturating_sub(existing), GROW_REFUSED_SINCE)
    };
    let refused: Vec<_> = request
        .topics
        .extract_if(.., is_refused)
        .map(|topic| CreatePartitionsTopicResult {
            name: topic.name,
            error_code: REFUSED,
            error_message: denial_message(),
        })
        .collect();
    ResponseFilter::Throttle(changes.throttle_ms(), DeniedEntries::CreatePartitions(refused))
}
