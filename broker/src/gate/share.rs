//! Access rules for share groups.

use std::collections::BTreeSet;

use klamm_protocol::messages::alter_share_group_offsets::*;
use klamm_protocol::messages::describe_share_group_offsets::*;
use klamm_protocol::messages::share_group_describe::*;
use klamm_protocol::{ErrorCode, Str};
use klamm_security::acl::Operation;

use super::authorization::{Authorization, ResponseFilter};
use super::groups::{fill_rights, hide_subscriptions, why_hidden};
use super::request_context::{RequestContext, message};
use crate::codec::{Request, Response};
use crate::coordinator::share::{StateRpc, build_response};

const DENIED: ErrorCode = ErrorCode::GROUP_AUTHORIZATION_FAILED;
const TOPIC_DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;

/// Fills in the client's rights, and leaves out the topics and groups that it may not see.
pub(super) fn hide_groups(client: &RequestContext<'_>, response: &mut ShareGroupDescribeResponse) {
    for group in &mut response.groups {
        fill_rights(client, &group.group_id, &mut group.authorized_operations);
        let members = group.members.iter_mut();
        hide_subscriptions(client, members.map(|member| &mut member.subscribed_topic_names));
        let topics = (group.members.iter()).flat_map(|member| &member.assignment.topic_partitions);
        if let Some(message) = why_hidden(client, topics.map(|topic| &topic.topic_name).collect()) {
            *group = DescribedGroup {
                group_id: group.group_id.clone(),
                error_code: TOPIC_DENIED,
                error_message: Some(message),
                ..Default::default()
            };
        }
    }
}

/// Only brokers may send requests to the share coordinator.
pub(super) fn states(client: &RequestContext<'_>, request: Request) -> Authorization {
    if client.cluster(Operation::ClusterAction) {
        return Authorization::Allow(request);
    }
    let denied = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
    let rpc = match request {
        Request::InitializeShareGroupState(request) => StateRpc::Initialize(request),
        Request::ReadShareGroupState(request) => StateRpc::Read(request),
        Request::WriteShareGroupState(request) => StateRpc::Write(request),
        Request::DeleteShareGroupState(request) => StateRpc::Delete(request),
        Request::ReadShareGroupStateSummary(request) => StateRpc::Summary(request),
        other => return Authorization::Allow(other),
    };
    let (requested, states) = rpc.split();
    let states = states.into_iter().map(|(key, _)| (key, denied.into()));
    let response: Response = build_response(requested, states.collect());
    Authorization::deny(response)
}

pub(super) fn describe_offsets(
    client: &RequestContext<'_>,
    mut request: DescribeShareGroupOffsetsRequest,
) -> Authorization {
    let denied: Vec<_> = request
        .groups
        .extract_if(.., |group| !client.group(Operation::Describe, &group.group_id))
        .map(|group| DescribeShareGroupOffsetsResponseGroup {
            group_id: group.group_id,
            error_code: DENIED,
            error_message: message(DENIED),
            ..Default::default()
        })
        .collect();
    let for_all = request.groups.iter().filter(|group| group.topics.is_none());
    let for_all: BTreeSet<Str> = for_all.map(|group| group.group_id.clone()).collect();
    let finish = ResponseFilter::ShareOffsets {
        client: client.keep(),
        for_all,
        denied,
    };
    Authorization::Filter(Request::DescribeShareGroupOffsets(request), finish)
}

/// Hides the offsets of topics that the client may not see. `for_all` has the groups that were asked for all topics.
pub(super) fn hide_offsets(
    client: &RequestContext<'_>,
    response: &mut DescribeShareGroupOffsetsResponse,
    for_all: &BTreeSet<Str>,
) {
    // A denied topic gets an error only if the client has named it.
    for group in response
        .groups
        .iter_mut()
        .filter(|group| for_all.contains(&group.group_id))
    {
        group
            .topics
            .retain(|topic| client.topic_quietly(Operation::Describe, &topic.topic_name));
    }
    for topic in response.groups.iter_mut().flat_map(|group| &mut group.topics) {
        if !client.topic_quietly(Operation::Describe, &topic.topic_name) {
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

/// The partitions of a topic whose offsets may not be changed.
pub(super) fn not_altered(
    topic: &AlterShareGroupOffsetsRequestTopic,
    error_code: ErrorCode,
) -> Vec<AlterShareGroupOffsetsResponsePartition> {
    let refuse =
        |partition: &AlterShareGroupOffsetsRequestPartition| AlterShareGroupOffsetsResponsePartition {
            partition_index: partition.partition_index,
            error_code,
            ..Default::default()
        };
    topic.partitions.iter().map(refuse).collect()
}
