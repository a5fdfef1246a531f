//! Access rules for requests about groups and their offsets.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::ids::TopicId;
use klamm_protocol::messages::consumer_group_describe::{self, ConsumerGroupDescribeResponse};
use klamm_protocol::messages::describe_groups::DescribeGroupsResponse;
use klamm_protocol::messages::find_coordinator::*;
use klamm_protocol::messages::list_groups::*;
use klamm_protocol::messages::offset_commit::*;
use klamm_protocol::messages::offset_delete::*;
use klamm_protocol::messages::offset_fetch::*;
use klamm_protocol::{ErrorCode, Str};
use klamm_security::acl::{Operation, ResourceType};

use super::authorization::{Authorization, DeniedEntries, DeniedOffsets, ResponseFilter};
use super::request_context::{OPERATIONS_OMITTED, RequestContext};
use crate::codec::Request;

const DENIED: ErrorCode = ErrorCode::GROUP_AUTHORIZATION_FAILED;
const TOPIC_DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;

/// The response's topics for offsets that may not be committed.
pub(super) fn not_committed(
    topics: &[OffsetCommitRequestTopic],
    error_code: ErrorCode,
) -> Vec<OffsetCommitResponseTopic> {
    let refuse = |partition: &OffsetCommitRequestPartition| OffsetCommitResponsePartition {
        partition_index: partition.partition_index,
        error_code,
    };
    let topics = topics.iter().map(|topic| OffsetCommitResponseTopic {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        partitions: topic.partitions.iter().map(refuse).collect(),
    });
    topics.collect()
}

/// Takes out the topics that the client may not read.
pub(super) fn commit(client: &RequestContext<'_>, mut request: OffsetCommitRequest) -> Authorization {
    let is_denied = |topic: &mut OffsetCommitRequestTopic| {
        !client.topic_or_id(Operation::Read, &topic.name, topic.topic_id)
    };
    let denied: Vec<_> = request.topics.extract_if(.., is_denied).collect();
    let denied = not_committed(&denied, TOPIC_DENIED);
    if request.topics.is_empty() && !denied.is_empty() {
        return Authorization::deny(OffsetCommitResponse {
            topics: denied,
            ..OffsetCommitResponse::default()
        });
    }
    Authorization::Filter(
        Request::OffsetCommit(request),
        ResponseFilter::Add(DeniedEntries::OffsetCommit(denied)),
    )
}

pub(super) fn fetch(client: &RequestContext<'_>, mut request: OffsetFetchRequest) -> Authorization {
    if client.version < 8 {
        return fetch_one(client, request);
    }
    let refused = |group_id, error_code| OffsetFetchResponseGroup {
        group_id,
        error_code,
        ..OffsetFetchResponseGroup::default()
    };
    let is_denied = |group: &mut OffsetFetchRequestGroup| !client.group(Operation::Describe, &group.group_id);
    let denied: Vec<_> = request
        .groups
        .extract_if(.., is_denied)
        .map(|group| refused(group.group_id, DENIED))
        .collect();
    let mut parts = Vec::new();
    for group in &mut request.groups {
        let is_denied = |topic: &mut OffsetFetchRequestTopics| {
            !client.topic_or_id(Operation::Describe, &topic.name, topic.topic_id)
        };
        let denied = group
            .topics
            .as_mut()
            .map(|topics| -> Vec<OffsetFetchResponseTopics> {
                let refuse = |topic: OffsetFetchRequestTopics| OffsetFetchResponseTopics {
                    name: topic.name,
                    topic_id: topic.topic_id,
                    partitions: topic
                        .partition_indexes
                        .iter()
                        .map(|index| denied_partition(*index))
                        .collect(),
                };
                topics.extract_if(.., is_denied).map(refuse).collect()
            });
        parts.push((group.group_id.clone(), denied));
    }
    let finish = ResponseFilter::OffsetFetch {
        client: client.keep(),
        parts,
        denied,
    };
    Authorization::Filter(Request::OffsetFetch(request), finish)
}

/// Adds the denied topics to each group, or leaves them out if the group was asked for all topics.
pub(super) fn finish_fetch(
    client: Option<&RequestContext<'_>>,
    response: &mut OffsetFetchResponse,
    parts: Vec<DeniedOffsets>,
) {
    for (group_id, denied) in parts {
        let Some(group) = response
            .groups
            .iter_mut()
            .find(|group| group.group_id == group_id)
        else {
            continue;
        };
        match (denied, client) {
            (Some(denied), _) => group.topics.extend(denied),
            (None, Some(client)) => group.topics.retain(|topic| {
                let known = client.cx.image.topic(TopicId(topic.topic_id));
                let name = known.map_or(&topic.name, |known| &known.name);
                client.topic_quietly(Operation::Describe, name)
            }),
            (None, None) => {}
        }
    }
}

fn denied_partition(partition_index: i32) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: -1,
        committed_leader_epoch: -1,
        metadata: Some(Str::EMPTY),
        error_code: TOPIC_DENIED,
    }
}

fn refused_topic(topic: &OffsetFetchRequestTopic, error_code: ErrorCode) -> OffsetFetchResponseTopic {
    let refuse = |partition_index: &i32| OffsetFetchResponsePartition {
        partition_index: *partition_index,
        committed_offset: -1,
        committed_leader_epoch: -1,
        metadata: Some(Str::EMPTY),
        error_code,
    };
    OffsetFetchResponseTopic {
        name: topic.name.clone(),
        partitions: topic.partition_indexes.iter().map(refuse).collect(),
    }
}

/// The response to an OffsetFetch that is refused as a whole.
pub(super) fn not_fetched(
    request: &OffsetFetchRequest,
    version: i16,
    code: ErrorCode,
) -> OffsetFetchResponse {
    // Versions 0 and 1 have the error code only in the partitions.
    let topics = request.topics.iter().flatten().filter(|_| version < 2);
    let groups = request.groups.iter().map(|group| OffsetFetchResponseGroup {
        group_id: group.group_id.clone(),
        error_code: code,
        ..OffsetFetchResponseGroup::default()
    });
    OffsetFetchResponse {
        topics: topics.map(|topic| refused_topic(topic, code)).collect(),
        error_code: if (2..8).contains(&version) {
            code
        } else {
            ErrorCode::NONE
        },
        groups: groups.collect(),
        ..OffsetFetchResponse::default()
    }
}

/// Up to version 7, a request is for one group.
fn fetch_one(client: &RequestContext<'_>, mut request: OffsetFetchRequest) -> Authorization {
    if !client.group(Operation::Describe, &request.group_id) {
        return Authorization::deny(not_fetched(&request, client.version, DENIED));
    }
    let is_denied = |topic: &mut OffsetFetchRequestTopic| !client.topic(Operation::Describe, &topic.name);
    let denied: Option<Vec<OffsetFetchResponseTopic>> = request.topics.as_mut().map(|topics| {
        topics
            .extract_if(.., is_denied)
            .map(|topic| refused_topic(&topic, TOPIC_DENIED))
            .collect()
    });
    let finish = match denied {
        Some(denied) => ResponseFilter::Add(DeniedEntries::OffsetFetch(denied)),
        None => ResponseFilter::Hide(client.keep(), DeniedEntries::Nothing),
    };
    Authorization::Filter(Request::OffsetFetch(request), finish)
}

/// Leaves out the topics that the client may not see, from a response with all topics of one group.
pub(super) fn hide_offsets(client: &RequestContext<'_>, response: &mut OffsetFetchResponse) {
    let may_see = |topic: &OffsetFetchResponseTopic| client.topic_quietly(Operation::Describe, &topic.name);
    response.topics.retain(may_see);
}

/// Takes out the topics that the client may not read.
pub(super) fn delete_offsets(client: &RequestContext<'_>, mut request: OffsetDeleteRequest) -> Authorization {
    let is_denied = |topic: &mut OffsetDeleteRequestTopic| !client.topic(Operation::Read, &topic.name);
    let denied: Vec<_> = request
        .topics
        .extract_if(.., is_denied)
        .map(|topic| OffsetDeleteResponseTopic {
            name: topic.name,
            partitions: topic
                .partitions
                .iter()
                .map(|partition| OffsetDeleteResponsePartition {
                    partition_index: partition.partition_index,
                    error_code: TOPIC_DENIED,
                })
                .collect(),
        })
        .collect();
    Authorization::Filter(
        Request::OffsetDelete(request),
        ResponseFilter::OffsetDelete(denied),
    )
}

pub(super) fn find_coordinator(
    client: &RequestContext<'_>,
    mut request: FindCoordinatorRequest,
) -> Authorization {
    let key_type = request.key_type;
    let denied_code = |key: &Str| match key_type {
        0 => (!client.group(Operation::Describe, key)).then_some(DENIED),
        1 => (!client.transaction(Operation::Describe, key))
            .then_some(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
        2 => (!client.cluster(Operation::ClusterAction)).then_some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED),
        _ => None,
    };
    if client.version < 4 {
        return match denied_code(&request.key) {
            None => Authorization::Allow(Request::FindCoordinator(request)),
            Some(error_code) => Authorization::deny(FindCoordinatorResponse {
                error_code,
                node_id: -1,
                port: -1,
                ..FindCoordinatorResponse::default()
            }),
        };
    }
    let mut denied = Vec::new();
    request.coordinator_keys.retain(|key| match denied_code(key) {
        None => true,
        Some(error_code) => {
            denied.push(Coordinator {
                key: key.clone(),
                node_id: -1,
                port: -1,
                error_code,
                ..Coordinator::default()
            });
            false
        }
    });
    let finish = ResponseFilter::Add(DeniedEntries::FindCoordinator(denied));
    Authorization::Filter(Request::FindCoordinator(request), finish)
}

/// Fills in the client's rights for a group, if it has asked for them.
pub(super) fn fill_rights(client: &RequestContext<'_>, group_id: &str, operations: &mut i32) {
    if *operations != OPERATIONS_OMITTED {
        *operations = client.operations(ResourceType::Group, group_id);
    }
}

/// Fills in the client's rights for each group of a DescribeGroups.
pub(super) fn fill_operations(client: &RequestContext<'_>, response: &mut DescribeGroupsResponse) {
    for group in &mut response.groups {
        fill_rights(client, &group.group_id, &mut group.authorized_operations);
    }
}

/// The error message if the client may not see a group, because it may not describe each of the group's topics.
pub(super) fn why_hidden(client: &RequestContext<'_>, topics: BTreeSet<&Str>) -> Option<Str> {
    let is_hidden = |name: &Str| !client.topic_quietly(Operation::Describe, name);
    let message = "The group has topics that the client is not authorized to describe.";
    topics
        .into_iter()
        .any(is_hidden)
        .then(|| Str::from_static(message))
}

pub(super) fn list(client: &RequestContext<'_>, request: ListGroupsRequest) -> Authorization {
    if client.cluster_quietly(Operation::Describe) {
        return Authorization::Allow(Request::ListGroups(request));
    }
    let finish = ResponseFilter::Hide(client.keep(), DeniedEntries::Nothing);
    Authorization::Filter(Request::ListGroups(request), finish)
}

/// Leaves out the groups that the client may not see.
pub(super) fn hide_listed(client: &RequestContext<'_>, response: &mut ListGroupsResponse) {
    let may_see =
        |group: &ListedGroup| client.may_quietly(Operation::Describe, ResourceType::Group, &group.group_id);
    response.groups.retain(may_see);
}

/// Fills in the client's rights, and leaves out the topics and groups that it may not see.
pub(super) fn hide_consumers(client: &RequestContext<'_>, response: &mut ConsumerGroupDescribeResponse) {
    for group in &mut response.groups {
        fill_rights(client, &group.group_id, &mut group.authorized_operations);
        let members = group.members.iter_mut();
        hide_subscriptions(client, members.map(|member| &mut member.subscribed_topic_names));
        let members = group.members.iter();
        let assigned = members.flat_map(|member| [&member.assignment, &member.target_assignment]);
        let topics = assigned.flat_map(|assignment| &assignment.topic_partitions);
        if let Some(message) = why_hidden(client, topics.map(|topic| &topic.topic_name).collect()) {
            *group = consumer_group_describe::DescribedGroup {
                group_id: group.group_id.clone(),
                error_code: TOPIC_DENIED,
                error_message: Some(message),
                ..Default::default()
            };
        }
    }
}

/// Removes the topics that the client may not describe from the subscriptions of a group's members. The check of their
/// assignments misses a topic that is not assigned yet.
pub(super) fn hide_subscriptions<'a>(
    client: &RequestContext<'_>,
    subscriptions: impl Iterator<Item = &'a mut Vec<Str>>,
) {
    // Most members name the same topics.
    let mut decided = BTreeMap::new();
    for names in subscriptions {
        names.retain(|name| {
            let may_see = || client.topic_quietly(Operation::Describe, name);
            *decided.entry(name.clone()).or_insert_with(may_see)
        });
    }
}
