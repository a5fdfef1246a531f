//! Share groups (KIP-932): describes them, reads and resets their offsets.

use std::collections::BTreeMap;

use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use klamm_protocol::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic,
};
use klamm_protocol::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use klamm_protocol::messages::share_group_describe::ShareGroupDescribeRequest;
use klamm_protocol::{CollectMap, ErrorCode, Str};

use super::group_description::{GroupDescription, GroupMember};
use super::share_position::SharePosition;
use super::{Admin, by_topic};
use crate::Error;
use crate::connection::ConnectionError;

impl Admin {
    /// Describes a share group; needs a broker that has such groups.
    pub(super) async fn share_group(&self, group: &Str) -> Result<Option<GroupDescription>, Error> {
        let request = ShareGroupDescribeRequest {
            group_ids: vec![group.clone()],
            include_authorized_operations: false,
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
            let what = || format!("describing share group {group}");
            Error::check(
                what,
                describe_resource.error_code,
                describe_resource.error_message.as_ref(),
            )?;
            let members = describe_resource.members.into_iter().map(|member| GroupMember {
                member: member.member_id,
                instance: None,
                client_id: member.client_id,
                host: member.client_host,
                partitions: member
                    .assignment
                    .topic_partitions
                    .into_iter()
                    .map(|topic| (topic.topic_name, topic.partitions))
                    .collect_map(),
            });
            Ok(Some(GroupDescription {
                group: describe_resource.group_id,
                state: describe_resource.group_state,
                kind: Str::from_static("share"),
                protocol_type: Str::from_static("share"),
                assignor: describe_resource.assignor_name,
                coordinator,
                members: members.collect(),
            }))
        };
        self.cluster.retrying(ask).await
    }

    /// The progress of a share group, by topic and partition. Partitions in which it has not started yet are left
    /// out.
    ///
    /// # Errors
    /// [`Error::Refused`]: GROUP_ID_NOT_FOUND; those of `Cluster::call`.
    pub async fn share_positions(
        &self,
        group: &Str,
    ) -> Result<BTreeMap<TopicPartition, SharePosition>, Error> {
        let request = DescribeShareGroupOffsetsRequest {
            groups: vec![DescribeShareGroupOffsetsRequestGroup {
                group_id: group.clone(),
                topics: None,
            }],
        };
        let ask = || async {
            let response = self.cluster.call_coordinator(group, &request).await?;
            let mut positions = BTreeMap::new();
            for describe_resource in response.groups {
                let what = || format!("asking how far share group {group} is");
                Error::check(
                    what,
                    describe_resource.error_code,
                    describe_resource.error_message.as_ref(),
                )?;
                for topic in describe_resource.topics {
                    for partition in topic.partitions {
                        Error::check(what, partition.error_code, partition.error_message.as_ref())?;
                        if partition.start_offset >= 0 {
                            let position = SharePosition {
                                start_offset: partition.start_offset,
                                lag: Some(partition.lag).filter(|lag| *lag >= 0),
                            };
                            let topic_partition = (topic.topic_name.clone(), partition.partition_index);
                            positions.insert(topic_partition, position);
                        }
                    }
                }
            }
            Ok(positions)
        };
        self.cluster.retrying(ask).await
    }

    /// Sets the start offsets of a share group without members.
    ///
    /// # Errors
    /// [`Error::Refused`]: NON_EMPTY_GROUP; those of `Cluster::call`.
    pub async fn begin_share_group(
        &self,
        group: &Str,
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<(), Error> {
        let partitions = offsets.iter().map(|((topic, partition_index), start_offset)| {
            let partition = AlterShareGroupOffsetsRequestPartition {
                partition_index: *partition_index,
                start_offset: *start_offset,
            };
            (topic.clone(), partition)
        });
        let topics = by_topic(partitions).into_iter();
        let request = AlterShareGroupOffsetsRequest {
            group_id: group.clone(),
            topics: topics
                .map(|(topic_name, partitions)| AlterShareGroupOffsetsRequestTopic {
                    topic_name,
                    partitions,
                })
                .collect(),
        };
        let ask = || async {
            let response = self.cluster.call_coordinator(group, &request).await?;
            let what = || format!("moving share group {group}");
            Error::check(what, response.error_code, response.error_message.as_ref())?;
            for topic in response.responses {
                for partition in topic.partitions {
                    Error::check(what, partition.error_code, partition.error_message.as_ref())?;
                }
            }
            Ok(())
        };
        self.cluster.retrying(ask).await
    }

    /// Makes a share group without members forget its progress in a topic.
    ///
    /// # Errors
    /// [`Error::Refused`]: NON_EMPTY_GROUP; those of `Cluster::call`.
    pub async fn delete_share_offsets(&self, group: &Str, topic: &Str) -> Result<(), Error> {
        let request = DeleteShareGroupOffsetsRequest {
            group_id: group.clone(),
            topics: vec![DeleteShareGroupOffsetsRequestTopic {
                topic_name: topic.clone(),
            }],
        };
        let send = || async {
            let response = self.cluster.call_coordinator(group, &request).await?;
            let what = || format!("deleting offsets of share group {group}");
            Error::check(what, response.error_code, response.error_message.as_ref())?;
            let mut topics = response.responses.iter();
            topics.try_for_each(|topic| Error::check(what, topic.error_code, topic.error_message.as_ref()))
        };
        self.cluster.retrying(send).await
    }
}
