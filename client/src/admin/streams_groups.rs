//! Describes streams groups (KIP-1071).

use std::collections::BTreeMap;

use klamm_protocol::messages::streams_group_describe::{
    self as describe_resource, StreamsGroupDescribeRequest,
};
use klamm_protocol::{ErrorCode, Str};

use super::Admin;
use super::group_description::{GroupDescription, GroupMember};
use crate::Error;
use crate::connection::ConnectionError;

impl Admin {
    /// Describes a streams group, if the broker has such groups.
    pub(super) async fn streams_group(&self, group: &Str) -> Result<Option<GroupDescription>, Error> {
        let request = StreamsGroupDescribeRequest {
            group_ids: vec![group.clone()],
            ..StreamsGroupDescribeRequest::default()
        };
        let ask = || async {
            let coordinator = self.cluster.coordinator(group).await?;
            let mut response = match self.cluster.call(coordinator, &request).await {
                Err(Error::Connection {
                    reason: ConnectionError::NotServed { .. },
                    ..
                }) => return Ok(None),
                response => response?,
            };
            let Some(describe_resource) = response.groups.pop() else {
                return Ok(None);
            };
            if [ErrorCode::GROUP_ID_NOT_FOUND, ErrorCode::UNSUPPORTED_VERSION]
                .contains(&describe_resource.error_code)
            {
                return Ok(None);
            }
            let what = || format!("describing streams group {group}");
            Error::check(
                what,
                describe_resource.error_code,
                describe_resource.error_message.as_ref(),
            )?;
            let parts = describe_resource
                .topology
                .and_then(|topology| topology.subtopologies);
            let parts = parts.unwrap_or_default();
            let members = describe_resource.members.into_iter().map(|member| GroupMember {
                partitions: partitions(&parts, &member.assignment),
                member: member.member_id,
                instance: member.instance_id,
                client_id: member.client_id,
                host: member.client_host,
            });
            Ok(Some(GroupDescription {
                group: describe_resource.group_id,
                state: describe_resource.group_state,
                kind: Str::from_static("streams"),
                protocol_type: Str::from_static("streams"),
                assignor: describe_resource.assignor_name.unwrap_or_default(),
                coordinator,
                members: members.collect(),
            }))
        };
        let mut group = self.cluster.retrying(ask).await?;
        // A task reads the partition with the task's number from each topic that has such a partition.
        for member in group.iter_mut().flat_map(|group| &mut group.members) {
            let topic_partitions = member.partitions.iter().flat_map(|(topic, partitions)| {
                let partitions = partitions.iter();
                partitions.map(|partition| (topic.clone(), *partition))
            });
            let topic_partitions = self.still_there(topic_partitions.collect()).await?;
            member.partitions.clear();
            for (topic, partition) in topic_partitions {
                member.partitions.entry(topic).or_default().push(partition);
            }
        }
        Ok(group)
    }
}

/// The partitions that the tasks of a member read.
fn partitions(
    parts: &[describe_resource::Subtopology],
    assignment: &describe_resource::Assignment,
) -> BTreeMap<Str, Vec<i32>> {
    let mut partitions: BTreeMap<Str, Vec<i32>> = BTreeMap::new();
    for tasks in &assignment.active_tasks {
        let part = parts
            .iter()
            .filter(|part| part.subtopology_id == tasks.subtopology_id);
        let topics = part.flat_map(|part| {
            let repartitioned = part.repartition_source_topics.iter().map(|topic| &topic.name);
            part.source_topics.iter().chain(repartitioned)
        });
        for topic in topics {
            partitions
                .entry(topic.clone())
                .or_default()
                .extend(&tasks.partitions);
        }
    }
    partitions
}
