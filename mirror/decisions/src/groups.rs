//! Reads the offsets of groups from their coordinators, and gives the groups of a standby those of a cut.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_protocol::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use klamm_protocol::messages::delete_groups::DeleteGroupsRequest;
use klamm_protocol::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic,
};
use klamm_protocol::messages::describe_groups::DescribeGroupsRequest;
use klamm_protocol::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use klamm_protocol::messages::leave_group::{LeaveGroupRequest, MemberIdentity};
use klamm_protocol::messages::list_groups::ListGroupsRequest;
use klamm_protocol::messages::list_transactions::ListTransactionsRequest;
use klamm_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use klamm_protocol::messages::offset_fetch::OffsetFetchRequest;
use klamm_protocol::{ErrorCode, Str};

use crate::access::{ClusterAccess, LinkError, check, coordinator, retrying};
use crate::settings::CopiedTopics;
use crate::share_states::restore_finished;
use crate::state::{Cut, GroupOffsets, Handover};

/// A group of a cluster.
struct ListedGroup {
    coordinator: i32,
    is_share: bool,
    has_members: bool,
}

/// All groups, by name.
async fn list_groups(cluster: &impl ClusterAccess) -> Result<BTreeMap<Str, ListedGroup>, LinkError> {
    let mut groups = BTreeMap::new();
    for &coordinator in cluster.metadata(Some(&[])).await?.brokers.keys() {
        let response = cluster
            .call(Some(coordinator), &ListGroupsRequest::default())
            .await?;
        check(|| "listing groups".to_owned(), response.error_code, None)?;
        groups.extend(response.groups.iter().map(|group| {
            let listed = ListedGroup {
                coordinator,
                is_share: group.protocol_type == "share",
                has_members: !matches!(&*group.group_state, "Empty" | "Dead"),
            };
            (group.group_id.detached(), listed)
        }));
    }
    Ok(groups)
}

/// A group's committed offsets, or a share group's start offsets.
async fn offsets_of(
    cluster: &impl ClusterAccess,
    name: &Str,
    group: &ListedGroup,
) -> Result<GroupOffsets, LinkError> {
    let (what, mut offsets) = (
        || format!("reading the offsets of group {name}"),
        GroupOffsets::new(),
    );
    let mut add = |topic: &Str, partition: i32, offset: i64, metadata: String| {
        if offset >= 0 {
            (offsets.entry(topic.to_string()).or_default()).insert(partition, (offset, metadata));
        }
    };
    if group.is_share {
        let request = DescribeShareGroupOffsetsRequest {
            groups: vec![DescribeShareGroupOffsetsRequestGroup {
                group_id: name.clone(),
                topics: None,
            }],
        };
        for described in cluster.call(Some(group.coordinator), &request).await?.groups {
            check(what, described.error_code, described.error_message.as_ref())?;
            for topic in described.topics {
                for one in topic.partitions {
                    check(what, one.error_code, one.error_message.as_ref())?;
                    add(
                        &topic.topic_name,
                        one.partition_index,
                        one.start_offset,
                        String::new(),
                    );
                }
            }
        }
    } else {
        let request = OffsetFetchRequest {
            group_id: name.clone(),
            topics: None,
            ..OffsetFetchRequest::default()
        };
        let response = cluster.call(Some(group.coordinator), &request).await?;
        check(what, response.error_code, None)?;
        for topic in response.topics {
            for one in topic.partitions {
                check(what, one.error_code, None)?;
                let metadata = one.metadata.unwrap_or_default().to_string();
                add(&topic.name, one.partition_index, one.committed_offset, metadata);
            }
        }
    }
    Ok(offsets)
}

/// Reads the offsets that groups have now into an empty cut.
pub(crate) async fn present_offsets(cluster: &impl ClusterAccess) -> Result<Cut, LinkError> {
    let mut cut = Cut::default();
    for (name, group) in list_groups(cluster).await? {
        let of_kind = match group.is_share {
            true => &mut cut.share_groups,
            false => &mut cut.groups,
        };
        of_kind.insert(
            name.to_string(),
            Arc::new(offsets_of(cluster, &name, &group).await?),
        );
    }
    Ok(cut)
}

/// Waits until the transactions that are being committed have all their markers. A group shows the offsets of one as soon as
/// its own marker is written, and a failover would abort the results that lack theirs. Kafka before 3.0 does not tell.
pub(crate) async fn await_markers(cluster: &impl ClusterAccess) -> Result<(), LinkError> {
    let request = ListTransactionsRequest {
        state_filters: vec![Str::from_static("PrepareCommit")],
        ..ListTransactionsRequest::default()
    };
    for &broker in cluster.metadata(Some(&[])).await?.brokers.keys() {
        // Those that were in every list so far.
        let awaited = RefCell::new(None::<BTreeSet<Str>>);
        let poll = async || {
            let response = match cluster.call(Some(broker), &request).await {
                Err(LinkError::Unsupported(_)) => return Ok(()),
                response => response?,
            };
            check(|| "listing transactions".to_owned(), response.error_code, None)?;
            let mut listed = BTreeSet::from_iter(
                response
                    .transaction_states
                    .into_iter()
                    .map(|one| one.transactional_id),
            );
            if let Some(before) = awaited.take() {
                listed = &listed & &before;
            }
            let first = listed.first().map(|id| format!("transaction {id}"));
            awaited.replace(Some(listed));
            let reason = Str::from_static("its markers are not written yet");
            first.map_or(Ok(()), |name| {
                check(|| name, ErrorCode::REQUEST_TIMED_OUT, Some(&reason))
            })
        };
        retrying(cluster, poll).await?;
    }
    Ok(())
}

/// The offsets in the partitions of a handover. None is beyond its partition's end.
fn within(offsets: &GroupOffsets, handover: &Handover) -> GroupOffsets {
    let mut offsets = offsets.clone();
    offsets.retain(|name, partitions| {
        let ends = handover.topics.get(name).map_or(&[][..], |topic| &topic.ends);
        partitions.retain(|partition, (offset, _)| {
            let end = usize::try_from(*partition).ok().and_then(|at| ends.get(at));
            end.inspect(|end| *offset = (*offset).min(**end)).is_some()
        });
        !partitions.is_empty()
    });
    offsets
}

/// Whether a group may have members. It also may while a coordinator does not respond.
pub(crate) async fn may_have_members(cluster: &impl ClusterAccess) -> bool {
    !(list_groups(cluster).await).is_ok_and(|groups| groups.values().all(|group| !group.has_members))
}

/// Removes the members that a standby's groups have from its time as the primary. Succeeds only when none is left. Those of
/// the newer protocols stay until their sessions end, as a standby takes no heartbeats.
///
/// # Errors
/// If a group has had members.
pub(crate) async fn end_sessions(standby: &impl ClusterAccess) -> Result<(), LinkError> {
    let (groups, mut awaited) = (list_groups(standby).await?, None);
    for (name, group) in groups.into_iter().filter(|(_, group)| group.has_members) {
        let request = DescribeGroupsRequest {
            groups: vec![name.clone()],
            include_authorized_operations: false,
        };
        let described = standby.call(Some(group.coordinator), &request).await?.groups;
        let members = described.into_iter().flat_map(|group| group.members);
        let request = LeaveGroupRequest {
            group_id: name.clone(),
            members: Vec::from_iter(members.map(|member| MemberIdentity {
                member_id: member.member_id,
                group_instance_id: member.group_instance_id,
                reason: None,
            })),
            ..LeaveGroupRequest::default()
        };
        if !request.members.is_empty() {
            // The next list shows whether it has worked.
            standby.call(Some(group.coordinator), &request).await?;
        }
        awaited = Some(format!("group {name}"));
    }
    let reason = Str::from_static("the sessions of its members have not ended yet");
    awaited.map_or(Ok(()), |name| {
        check(|| name, ErrorCode::REQUEST_TIMED_OUT, Some(&reason))
    })
}

/// Gives all groups the offsets of a cut. Groups from a time when this cluster was the primary lose their other offsets, except
/// those in topics that the link does not copy.
pub(crate) async fn restore_groups(
    cluster: &impl ClusterAccess,
    cut: &Cut,
    handover: &Handover,
    local_topics: &[String],
) -> Result<(), LinkError> {
    retrying(cluster, async || end_sessions(cluster).await).await?;
    let copied = CopiedTopics::without(local_topics);
    for (name, group) in retrying(cluster, async || list_groups(cluster).await).await? {
        drop_outdated_offsets(cluster, &name, &group, cut, &copied).await?;
    }
    for (is_share, groups) in [(false, &cut.groups), (true, &cut.share_groups)] {
        for (name, offsets) in groups {
            restore_group(cluster, &Str::from(&**name), is_share, offsets, handover).await?;
        }
    }
    Ok(())
}

/// Gives a group without members those of these offsets that are in the handover's partitions.
pub(crate) async fn restore_group(
    cluster: &impl ClusterAccess,
    name: &Str,
    is_share: bool,
    offsets: &GroupOffsets,
    handover: &Handover,
) -> Result<(), LinkError> {
    let offsets = within(offsets, handover);
    if offsets.is_empty() {
        return Ok(());
    }
    let commit = async || match (is_share, coordinator(cluster, 0, name).await?) {
        (true, broker) => {
            start_share_group(cluster, broker, name, &offsets).await?;
            restore_finished(cluster, name, &offsets, handover).await
        }
        (false, broker) => commit_offsets(cluster, broker, name, &offsets).await,
    };
    retrying(cluster, commit).await
}

/// Deletes the offsets in copied topics that the cut does not replace. The group would skip the records that take the place of
/// truncated ones.
async fn drop_outdated_offsets(
    cluster: &impl ClusterAccess,
    name: &Str,
    group: &ListedGroup,
    cut: &Cut,
    copied: &CopiedTopics,
) -> Result<(), LinkError> {
    let (of_kind, of_other_kind) = match group.is_share {
        true => (&cut.share_groups, &cut.groups),
        false => (&cut.groups, &cut.share_groups),
    };
    let wanted = of_kind.get(&**name);
    let mut outdated = offsets_of(cluster, name, group).await?;
    let has_local_offsets = outdated.keys().any(|topic| !copied.contains(topic));
    if wanted.is_none() && (!has_local_offsets || of_other_kind.contains_key(&**name)) {
        return delete_group(cluster, name, group).await;
    }
    outdated.retain(|topic, partitions| {
        partitions.retain(|partition, _| wanted.is_none_or(|wanted| !has_offset(wanted, topic, *partition)));
        !partitions.is_empty() && copied.contains(topic)
    });
    match group.is_share {
        _ if outdated.is_empty() => Ok(()),
        true => delete_share_offsets(cluster, name, group, &outdated).await,
        false => delete_offsets(cluster, name, group, &outdated).await,
    }
}

fn has_offset(offsets: &GroupOffsets, topic: &str, partition: i32) -> bool {
    offsets.get(topic).is_some_and(|all| all.contains_key(&partition))
}

async fn delete_group(
    cluster: &impl ClusterAccess,
    name: &Str,
    group: &ListedGroup,
) -> Result<(), LinkError> {
    let groups_names = vec![name.clone()];
    let response = cluster
        .call(Some(group.coordinator), &DeleteGroupsRequest { groups_names })
        .await?;
    let mut results =
        (response.results.iter()).filter(|result| result.error_code != ErrorCode::GROUP_ID_NOT_FOUND);
    results.try_for_each(|result| check(|| format!("deleting group {name}"), result.error_code, None))
}

/// Deletes a share group's start offsets in all partitions of these topics.
async fn delete_share_offsets(
    cluster: &impl ClusterAccess,
    name: &Str,
    group: &ListedGroup,
    offsets: &GroupOffsets,
) -> Result<(), LinkError> {
    let topics = offsets.keys().map(|topic| DeleteShareGroupOffsetsRequestTopic {
        topic_name: (&**topic).into(),
    });
    let request = DeleteShareGroupOffsetsRequest {
        group_id: name.clone(),
        topics: topics.collect(),
    };
    let response = cluster.call(Some(group.coordinator), &request).await?;
    let mut codes = (response.responses.iter().map(|topic| topic.error_code)).chain([response.error_code]);
    codes.try_for_each(|code| check(|| format!("deleting offsets of share group {name}"), code, None))
}

async fn delete_offsets(
    cluster: &impl ClusterAccess,
    name: &Str,
    group: &ListedGroup,
    offsets: &GroupOffsets,
) -> Result<(), LinkError> {
    let topics = offsets
        .iter()
        .map(|(topic, partitions)| OffsetDeleteRequestTopic {
            name: (&**topic).into(),
            partitions: Vec::from_iter(
                partitions
                    .keys()
                    .map(|&partition_index| OffsetDeleteRequestPartition { partition_index }),
            ),
        });
    let request = OffsetDeleteRequest {
        group_id: name.clone(),
        topics: topics.collect(),
    };
    let response = cluster.call(Some(group.coordinator), &request).await?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let mut codes = partitions.map(|one| one.error_code).chain([response.error_code]);
    codes.try_for_each(|code| check(|| format!("deleting offsets of group {name}"), code, None))
}

async fn commit_offsets(
    cluster: &impl ClusterAccess,
    broker: i32,
    name: &Str,
    offsets: &GroupOffsets,
) -> Result<(), LinkError> {
    let commit = async |has_metadata: bool| {
        let topics = offsets
            .iter()
            .map(|(topic, partitions)| OffsetCommitRequestTopic {
                name: (&**topic).into(),
                partitions: Vec::from_iter(partitions.iter().map(|(partition, (offset, metadata))| {
                    OffsetCommitRequestPartition {
                        partition_index: *partition,
                        committed_offset: *offset,
                        committed_metadata: Some(if has_metadata {
                            (&**metadata).into()
                        } else {
                            Str::EMPTY
                        }),
                        ..OffsetCommitRequestPartition::default()
                    }
                })),
                ..OffsetCommitRequestTopic::default()
            });
        let request = OffsetCommitRequest {
            group_id: name.clone(),
            topics: topics.collect(),
            ..OffsetCommitRequest::default()
        };
        let response = cluster.call(Some(broker), &request).await?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.try_for_each(|one| check(|| format!("committing for group {name}"), one.error_code, None))
    };
    match commit(true).await {
        // A lower limit of this cluster must not keep it from opening.
        Err(error) if error.code() == Some(ErrorCode::OFFSET_METADATA_TOO_LARGE) => commit(false).await,
        result => result,
    }
}

async fn start_share_group(
    cluster: &impl ClusterAccess,
    broker: i32,
    name: &Str,
    offsets: &GroupOffsets,
) -> Result<(), LinkError> {
    let topics = offsets
        .iter()
        .map(|(topic, partitions)| AlterShareGroupOffsetsRequestTopic {
            topic_name: (&**topic).into(),
            partitions: Vec::from_iter(partitions.iter().map(|(partition, (offset, _))| {
                AlterShareGroupOffsetsRequestPartition {
                    partition_index: *partition,
                    start_offset: *offset,
                }
            })),
        });
    let request = AlterShareGroupOffsetsRequest {
        group_id: name.clone(),
        topics: topics.collect(),
    };
    let response = cluster.call(Some(broker), &request).await?;
    let what = || format!("moving share group {name}");
    check(what, response.error_code, response.error_message.as_ref())?;
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.try_for_each(|one| check(what, one.error_code, one.error_message.as_ref()))
}
