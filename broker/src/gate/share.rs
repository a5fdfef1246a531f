//! Access rules for share groups. The handler checks the right to read: its session has more topics than a request.

use std::collections::BTreeSet;

use klamm_protocol::messages::{
    alter_share_group_offsets::*, delete_share_group_offsets::*, describe_share_group_offsets::*,
    share_acknowledge::*, share_fetch::*, share_group_describe::*, share_group_heartbeat::*,
};
use klamm_protocol::{ErrorCode, Str};
use klamm_security::acl::{Operation, ResourceType};

use super::Visitor;
use super::groups::{denial_message, hide_subscriptions};
use super::passage::{Finish, Passage, TakenOut};
use crate::coordinator::share::{StateRpc, answered};
use crate::gate::OPERATIONS_NOT_ASKED;
use crate::router::{Request, Response};

const DENIED: ErrorCode = ErrorCode::GROUP_AUTHORIZATION_FAILED;
const TOPIC_DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;

/// A member may only name topics that it may describe.
pub(super) fn heartbeat(visitor: &Visitor<'_>, request: ShareGroupHeartbeatRequest) -> Passage {
    let may_see = |topic: &Str| visitor.topic(Operation::Describe, topic);
    let refused = if !visitor.group(Operation::Read, &request.group_id) {
        DENIED
    } else if !request.subscribed_topic_names.iter().flatten().all(may_see) {
        TOPIC_DENIED
    } else {
        return Passage::Open(Request::ShareGroupHeartbeat(request));
    };
    Passage::closed(ShareGroupHeartbeatResponse {
        error_code: refused,
        ..ShareGroupHeartbeatResponse::default()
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

pub(super) fn describe(visitor: &Visitor<'_>, mut request: ShareGroupDescribeRequest) -> Passage {
    let denied: Vec<_> = request
        .group_ids
        .extract_if(.., |group| !visitor.group(Operation::Describe, group))
        .map(|group_id| refuse_group(group_id, DENIED, denial_message()))
        .collect();
    let finish = Finish::Hide(visitor.keep(), TakenOut::ShareGroupDescribe(denied));
    Passage::Watched(Request::ShareGroupDescribe(request), finish)
}

/// Fills in the client's rights. A client does not see a group if it may not describe each of its topics.
pub(super) fn hide_groups(visitor: &Visitor<'_>, answer: &mut ShareGroupDescribeResponse) {
    for group in &mut answer.groups {
        if group.authorized_operations != OPERATIONS_NOT_ASKED {
            group.authorized_operations = visitor.operations(ResourceType::Group, &group.group_id);
        }
        hide_subscriptions(
            visitor,
            group
                .members
                .iter_mut()
                .map(|member| &mut member.subscribed_topic_names),
        );
        let assigned = group.members.iter().map(|member| &member.assignment);
        let topics: BTreeSet<&Str> = assigned
            .flat_map(|assignment| &assignment.topic_partitions)
            .map(|topic| &topic.topic_name)
            .collect();
        let may_see = |name: &Str| visitor.topic_quietly(Operation::Describe, name);
        if !topics.into_iter().all(may_see) {
            let message = "The group has topics that the client is not authorized to describe.";
            let message = Some(Str::from_static(message));
            *group = refuse_group(group.group_id.clone(), TOPIC_DENIED, message);
        }
    }
}

pub(super) fn fetch(visitor: &Visitor<'_>, request: ShareFetchRequest) -> Passage {
    let group = request.group_id.as_deref().unwrap_or_default();
    if visitor.group(Operation::Read, group) {
        return Passage::Open(Request::ShareFetch(request));
    }
    Passage::closed(ShareFetchResponse {
        error_code: DENIED,
        ..ShareFetchResponse::default()
    })
}

pub(super) fn acknowledge(visitor: &Visitor<'_>, request: ShareAcknowledgeRequest) -> Passage {
    let group = request.group_id.as_deref().unwrap_or_default();
    if visitor.group(Operation::Read, group) {
        return Passage::Open(Request::ShareAcknowledge(request));
    }
    Passage::closed(ShareAcknowledgeResponse {
        error_code: DENIED,
        ..ShareAcknowledgeResponse::default()
    })
}

/// Only brokers may send requests to the share coordinator.
pub(super) fn states(visitor: &Visitor<'_>, request: Request) -> Passage {
    if visitor.cluster(Operation::ClusterAction) {
        return Passage::Open(request);
    }
    let denied = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
    let rpc = match request {
        Request::InitializeShareGroupState(request) => StateRpc::Initialize(request),
        Request::ReadShareGroupState(request) => StateRpc::Read(request),
        Request::WriteShareGroupState(request) => StateRpc::Write(request),
        Request::DeleteShareGroupState(request) => StateRpc::Delete(request),
        Request::ReadShareGroupStateSummary(request) => StateRpc::Summary(request),
        other => return Passage::Open(other),
    };
    let (asked, states) = rpc.take_apart();
    let states = states.into_iter().map(|(key, _)| (key, denied.into()));
    let response: Response = answered(asked, states.collect());
    Passage::closed(response)
}

pub(super) fn describe_offsets(
    visitor: &Visitor<'_>,
    mut request: DescribeShareGroupOffsetsRequest,
) -> Passage {
    let denied: Vec<_> = request
        .groups
        .extract_if(.., |group| !visitor.group(Operation::Describe, &group.group_id))
        .map(|group| DescribeShareGroupOffsetsResponseGroup {
            group_id: group.group_id,
            error_code: DENIED,
            error_message: denial_message(),
            ..Default::default()
        })
        .collect();
    let for_all = request.groups.iter().filter(|group| group.topics.is_none());
    let for_all: BTreeSet<Str> = for_all.map(|group| group.group_id.clone()).collect();
    let finish = Finish::ShareOffsets {
        visitor: visitor.keep(),
        for_all,
        denied,
    };
    Passage::Watched(Request::DescribeShareGroupOffsets(request), finish)
}

/// Hides the offsets of topics that the client may not see. `for_all` has the groups that were asked for all topics.
pub(super) fn hide_offsets(
    visitor: &Visitor<'_>,
    answer: &mut DescribeShareGroupOffsetsResponse,
    for_all: &BTreeSet<Str>,
) {
    // A denied topic gets an error only if the client has named it.
    for group in answer
        .groups
        .iter_mut()
        .filter(|group| for_all.contains(&group.group_id))
    {
        group
            .topics
            .retain(|topic| visitor.topic_quietly(Operation::Describe, &topic.topic_name));
    }
    for topic in answer.groups.iter_mut().flat_map(|group| &mut group.topics) {
        if !visitor.topic_quietly(Operation::Describe, &topic.topic_name) {
            topic.topic_id = klamm_protocol::Uuid::ZERO;
            for partition in &mut topic.partitions {
                *partition = DescribeShareGroupOffsetsResponsePartition {
                    partition_index: partition.partition_index,
                    start_offset: -1,
                    lag: -1,
                    error_code: TOPIC_DENIED,
                    ..Default::default()
                };
            }
        }
    }
}

pub(super) fn alter_offsets(visitor: &Visitor<'_>, mut request: AlterShareGroupOffsetsRequest) -> Passage {
    if !visitor.group(Operation::Read, &request.group_id) {
        return Passage::closed(AlterShareGroupOffsetsResponse {
            error_code: DENIED,
            ..Default::default()
        });
    }
    let denied: Vec<_> = request
        .topics
        .extract_if(.., |topic| !visitor.topic(Operation::Read, &topic.topic_name))
        .map(|topic| AlterShareGroupOffsetsResponseTopic {
            partitions: topic
                .partitions
                .iter()
                .map(|partition| AlterShareGroupOffsetsResponsePartition {
                    partition_index: partition.partition_index,
                    error_code: TOPIC_DENIED,
                    ..Default::default()
                })
                .collect(),
            topic_name: topic.topic_name,
            ..Default::default()
        })
        .collect();
    let finish = Finish::Add(TakenOut::AlterShareGroupOffsets(denied));
    Passage::Watched(Request::AlterShareGroupOffsets(request), finish)
}

pub(super) fn delete_offsets(visitor: &Visitor<'_>, mut request: DeleteShareGroupOffsetsRequest) -> Passage {
    if !visitor.group(Operation::Delete, &request.group_id) {
        return Passage::closed(DeleteShareGroupOffsetsResponse {
            error_code: DENIED,
            ..Default::default()
        });
    }
    let denied: Vec<_> = request
        .topics
        .extract_if(.., |topic| !visitor.topic(Operation::Read, &topic.topic_name))
        .map(|topic| DeleteShareGroupOffsetsResponseTopic {
            topic_name: topic.topic_name,
            error_code: TOPIC_DENIED,
            ..Default::default()
        })
        .collect();
    let finish = Finish::Add(TakenOut::DeleteShareGroupOffsets(denied));
    Passage::Watched(Request::DeleteShareGroupOffsets(request), finish)
}
