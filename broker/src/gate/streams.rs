//! Access rules for streams groups.

use std::collections::BTreeSet;

use klamm_protocol::messages::{streams_group_describe::*, streams_group_heartbeat};
use klamm_protocol::{ErrorCode, Str};
use klamm_security::acl::{Operation, ResourceType};

use super::Visitor;
use super::groups::denial_message;
use super::passage::{Finish, Passage, TakenOut};
use crate::gate::OPERATIONS_NOT_ASKED;
use crate::router::Request;
use streams_group_heartbeat::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};

const DENIED: ErrorCode = ErrorCode::GROUP_AUTHORIZATION_FAILED;
const TOPIC_DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;

/// A member may only name topics that it may describe. The right to create internal topics is checked when they are
/// created.
pub(super) fn heartbeat(visitor: &Visitor<'_>, request: StreamsGroupHeartbeatRequest) -> Passage {
    let parts = request
        .topology
        .iter()
        .flat_map(|topology| &topology.subtopologies);
    let topics = parts.flat_map(|part| {
        let internal = part
            .repartition_source_topics
            .iter()
            .chain(&part.state_changelog_topics);
        let named = part.source_topics.iter().chain(&part.repartition_sink_topics);
        named.chain(internal.map(|topic| &topic.name))
    });
    let may_see = |topic: &Str| visitor.topic(Operation::Describe, topic);
    let refused = if !visitor.group(Operation::Read, &request.group_id) {
        DENIED
    } else if !topics.collect::<BTreeSet<_>>().into_iter().all(may_see) {
        TOPIC_DENIED
    } else {
        return Passage::Open(Request::StreamsGroupHeartbeat(request));
    };
    Passage::closed(StreamsGroupHeartbeatResponse {
        error_code: refused,
        ..StreamsGroupHeartbeatResponse::default()
    })
}

fn refuse_group(group_id: Str, error_code: ErrorCode, error_message: Option<Str>) -> DescribedGroup {
    DescribedGroup {
        group_id,
        error_code,
        error_message,
        ..Default::default()
    }
}

pub(super) fn describe(visitor: &Visitor<'_>, mut request: StreamsGroupDescribeRequest) -> Passage {
    let denied: Vec<_> = request
        .group_ids
        .extract_if(.., |group| !visitor.group(Operation::Describe, group))
        .map(|group_id| refuse_group(group_id, DENIED, denial_message()))
        .collect();
    let finish = Finish::Hide(visitor.keep(), TakenOut::StreamsGroupDescribe(denied));
    Passage::Watched(Request::StreamsGroupDescribe(request), finish)
}

/// Fills in the client's rights. A client does not see a group if it may not describe each of its topics.
pub(super) fn hide_groups(visitor: &Visitor<'_>, answer: &mut StreamsGroupDescribeResponse) {
    for group in &mut answer.groups {
        if group.authorized_operations != OPERATIONS_NOT_ASKED {
            group.authorized_operations = visitor.operations(ResourceType::Group, &group.group_id);
        }
        let topology = group.topology.iter();
        let parts = topology.flat_map(|topology| topology.subtopologies.iter().flatten());
        let topics = parts.flat_map(|part| {
            let internal = part
                .repartition_source_topics
                .iter()
                .chain(&part.state_changelog_topics);
            part.source_topics.iter().chain(internal.map(|topic| &topic.name))
        });
        let topics: BTreeSet<&Str> = topics.collect();
        let may_see = |name: &Str| visitor.topic_quietly(Operation::Describe, name);
        if !topics.into_iter().all(may_see) {
            let message = "The group has topics that the client is not authorized to describe.";
            let message = Some(Str::from_static(message));
            *group = refuse_group(group.group_id.clone(), TOPIC_DENIED, message);
        }
    }
}
