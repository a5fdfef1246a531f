//! Consumer groups: list, describe, delete, and their committed offsets.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::consumer_group_describe::ConsumerGroupDescribeRequest;
use klamm_protocol::messages::delete_groups::DeleteGroupsRequest;
use klamm_protocol::messages::describe_groups::{DescribeGroupsRequest, DescribedGroupMember};
use klamm_protocol::messages::list_groups::ListGroupsRequest;
use klamm_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use klamm_protocol::messages::offset_fetch::OffsetFetchRequest;
use klamm_protocol::{CollectMap, ErrorCode, Str};

use super::group_description::{GroupDescription, GroupMember};
use super::{Admin, by_topic};
use crate::Error;
use crate::connection::ConnectionError;
use crate::consumer::assignment::assigned_partitions;
use crate::step::CallFuture;

/// The leaders of this topic's partitions coordinate the groups.
const OFFSETS_TOPIC: Str = Str::from_static("__consumer_offsets");

/// A group in a list.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupListing {
    /// Its name.
    pub group: Str,
    /// `consumer` for consumers.
    pub protocol_type: Str,
    /// Such as `Stable`; empty from brokers before 2.6.
    pub state: Str,
    /// Such as `classic`; empty from brokers before 3.8.
    pub kind: Str,
}

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The next offset to read.
    pub offset: i64,
    /// The leader epoch of the last record read, -1 when unknown.
    pub leader_epoch: i32,
    /// The consumer's own metadata.
    pub metadata: Str,
}

impl Admin {
    /// All groups, of every broker.
    ///
    /// # Errors
    /// Those of `Cluster::call`.
    pub fn groups(&self) -> CallFuture<'_, Vec<GroupListing>> {
        Box::pin(async move {
            let metadata = self.cluster.refresh(Some(&[]), false).await?;
            let mut groups = BTreeMap::new();
            for &broker in metadata.brokers.keys() {
                let ask = || async {
                    let response = self.cluster.call(broker, &ListGroupsRequest::default()).await?;
                    Error::check(
                        || format!("listing the groups of broker {broker}"),
                        response.error_code,
                        None,
                    )?;
                    Ok(response.groups)
                };
                for group in self.cluster.retrying(ask).await? {
                    let listing = GroupListing {
                        group: group.group_id.clone(),
                        protocol_type: group.protocol_type,
                        state: group.group_state,
                        kind: group.group_type,
                    };
                    groups.insert(group.group_id, listing);
                }
            }
            Ok(groups.into_values().collect())
        })
    }

    /// Whether every group has a coordinator. Otherwise [`Admin::groups`] lacks those without one. A user that may not
    /// see the topic of the offsets cannot tell, and gets `true`.
    ///
    /// # Errors
    /// Those of `Cluster::call`.
    pub async fn has_all_coordinators(&self) -> Result<bool, Error> {
        let metadata = self.cluster.refresh(Some(&[OFFSETS_TOPIC]), false).await?;
        let offsets = metadata.topics.get(&OFFSETS_TOPIC);
        Ok(offsets.is_none_or(|topic| topic.partitions.values().all(|one| one.leader >= 0)))
    }

    /// One group; `None` if there is none with this name.
    ///
    /// # Errors
    /// [`Error::Refused`]; those of `Cluster::call`.
    pub fn group<'a>(&'a self, group: &'a Str) -> CallFuture<'a, Option<GroupDescription>> {
        Box::pin(async move {
            if let Some(known) = self.classic_group(group).await? {
                return Ok(Some(known));
            }
            if let Some(known) = self.consumer_group(group).await? {
                return Ok(Some(known));
            }
            match self.share_group(group).await? {
                None => self.streams_group(group).await,
                known => Ok(known),
            }
        })
    }

    /// Like [`Admin::group`], without the requests for other kinds of groups.
    pub async fn listed_group(&self, listing: &GroupListing) -> Result<Option<GroupDescription>, Error> {
        match &*listing.kind.to_ascii_lowercase() {
            "consumer" => self.consumer_group(&listing.group).await,
            "share" => self.share_group(&listing.group).await,
            "streams" => self.streams_group(&listing.group).await,
            _ => self.group(&listing.group).await,
        }
    }

    /// A group of the consumer protocol (KIP-848), if the broker supports it.
    async fn consumer_group(&self, group: &Str) -> Result<Option<GroupDescription>, Error> {
        let request = ConsumerGroupDescribeRequest {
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
            let what = || format!("describing group {group}");
            Error::check(
                what,
                describe_resource.error_code,
                describe_resource.error_message.as_ref(),
            )?;
            let members = describe_resource.members.into_iter().map(|member| GroupMember {
                member: member.member_id,
                instance: member.instance_id,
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
                kind: Str::from_static("consumer"),
                protocol_type: Str::from_static("consumer"),
                assignor: describe_resource.assignor_name,
                coordinator,
                members: members.collect(),
            }))
        };
        self.cluster.retrying(ask).await
    }

    async fn classic_group(&self, group: &Str) -> Result<Option<GroupDescription>, Error> {
        let request = DescribeGroupsRequest {
            groups: vec![group.clone()],
            include_authorized_operations: false,
        };
        let ask = || async {
            let coordinator = self.cluster.coordinator(group).await?;
            let mut response = self.cluster.call(coordinator, &request).await?;
            let Some(describe_resource) = response.groups.pop() else {
                return Ok(None);
            };
            if describe_resource.error_code == ErrorCode::GROUP_ID_NOT_FOUND {
                return Ok(None);
            }
            let what = || format!("describing group {group}");
            Error::check(
                what,
                describe_resource.error_code,
                describe_resource.error_message.as_ref(),
            )?;
            if &*describe_resource.group_state == "Dead" {
                return Ok(None);
            }
            Ok(Some(GroupDescription {
                group: describe_resource.group_id,
                state: describe_resource.group_state,
                kind: Str::from_static("classic"),
                protocol_type: describe_resource.protocol_type,
                assignor: describe_resource.protocol_data,
                coordinator,
                members: describe_resource.members.into_iter().map(member).collect(),
            }))
        };
        self.cluster.retrying(ask).await
    }

    /// Deletes a group that has no members, with its committed offsets.
    ///
    /// # Errors
    /// [`Error::Refused`]: NON_EMPTY_GROUP, GROUP_ID_NOT_FOUND; those of `Cluster::call`.
    pub async fn delete_group(&self, group: &Str) -> Result<(), Error> {
        let request = DeleteGroupsRequest {
            groups_names: vec![group.clone()],
        };
        let ask = || async {
            let response = self.cluster.call_coordinator(group, &request).await?;
            for result in response.results {
                let what = || format!("deleting group {group}");
                match &result.error_message {
                    None => Error::check_coordinator(what, result.error_code)?,
                    message => Error::check(what, result.error_code, message.as_ref())?,
                }
            }
            Ok(())
        };
        self.cluster.retrying(ask).await
    }

    /// Deletes what a group has committed for these partitions (KIP-496).
    ///
    /// # Errors
    /// [`Error::Refused`], those of `Cluster::call`. A partition that the group still reads has an error of its own.
    pub async fn delete_offsets(
        &self,
        group: &Str,
        topic_partitions: &BTreeSet<TopicPartition>,
    ) -> Result<BTreeMap<TopicPartition, Result<(), Error>>, Error> {
        let partitions = topic_partitions.iter().cloned();
        let partitions = partitions
            .map(|(topic, partition_index)| (topic, OffsetDeleteRequestPartition { partition_index }));
        let topics = by_topic(partitions).into_iter();
        let request = OffsetDeleteRequest {
            group_id: group.clone(),
            topics: topics
                .map(|(name, partitions)| OffsetDeleteRequestTopic { name, partitions })
                .collect(),
        };
        let ask = || async {
            let response = self.cluster.call_coordinator(group, &request).await?;
            let what = || format!("deleting offsets of group {group}");
            Error::check_coordinator(what, response.error_code)?;
            let mut results = BTreeMap::new();
            for topic in response.topics {
                for partition in topic.partitions {
                    let topic_partition = (topic.name.clone(), partition.partition_index);
                    results.insert(topic_partition, Error::check(what, partition.error_code, None));
                }
            }
            Ok(results)
        };
        self.cluster.retrying(ask).await
    }

    /// The offsets that a group has committed, by topic and partition. Empty for an unknown group.
    ///
    /// # Errors
    /// Those of `Cluster::call`.
    pub async fn committed(&self, group: &Str) -> Result<BTreeMap<TopicPartition, CommittedOffset>, Error> {
        self.committed_by(group, false).await
    }

    /// Like [`Admin::committed`]. With `decided` (Kafka: `require_stable`), it waits for open transactions that may
    /// commit other offsets (KIP-447).
    ///
    /// # Errors
    /// Those of [`Admin::committed`].
    pub fn committed_by<'a>(
        &'a self,
        group: &'a Str,
        decided: bool,
    ) -> CallFuture<'a, BTreeMap<TopicPartition, CommittedOffset>> {
        Box::pin(async move {
            let request = OffsetFetchRequest {
                group_id: group.clone(),
                topics: None,
                require_stable: decided,
                ..Default::default()
            };
            let ask = || async {
                let response = self.cluster.call_coordinator(group, &request).await?;
                let what = || format!("reading what group {group} committed");
                Error::check_coordinator(what, response.error_code)?;
                let mut committed = BTreeMap::new();
                for topic in response.topics {
                    for partition in topic.partitions {
                        Error::check_coordinator(what, partition.error_code)?;
                        if partition.committed_offset < 0 {
                            continue;
                        }
                        let entry = CommittedOffset {
                            offset: partition.committed_offset,
                            leader_epoch: partition.committed_leader_epoch,
                            metadata: partition.metadata.unwrap_or_default(),
                        };
                        committed.insert((topic.name.clone(), partition.partition_index), entry);
                    }
                }
                Ok(committed)
            };
            self.cluster.retrying(ask).await
        })
    }

    /// Commits offsets for a group that has no members.
    ///
    /// # Errors
    /// [`Error::Refused`]: UNKNOWN_MEMBER_ID while the group has members; those of `Cluster::call`.
    pub async fn commit(&self, group: &Str, offsets: &BTreeMap<TopicPartition, i64>) -> Result<(), Error> {
        let committed = offsets.iter().map(|(topic_partition, offset)| {
            let committed = CommittedOffset {
                offset: *offset,
                leader_epoch: -1,
                metadata: Str::EMPTY,
            };
            (topic_partition.clone(), committed)
        });
        self.commit_whole(group, &committed.collect()).await
    }

    /// Like [`Admin::commit`], with the leader epoch and metadata of each offset.
    ///
    /// # Errors
    /// Those of [`Admin::commit`].
    pub fn commit_whole<'a>(
        &'a self,
        group: &'a Str,
        offsets: &'a BTreeMap<TopicPartition, CommittedOffset>,
    ) -> CallFuture<'a, ()> {
        Box::pin(async move {
            let partitions = offsets.iter().map(|((topic, partition_index), committed)| {
                let partition = OffsetCommitRequestPartition {
                    partition_index: *partition_index,
                    committed_offset: committed.offset,
                    committed_leader_epoch: committed.leader_epoch,
                    committed_metadata: Some(committed.metadata.clone()),
                    ..Default::default()
                };
                (topic.clone(), partition)
            });
            let request = OffsetCommitRequest {
                group_id: group.clone(),
                topics: by_topic(partitions)
                    .into_iter()
                    .map(|(name, partitions)| OffsetCommitRequestTopic {
                        name,
                        partitions,
                        ..Default::default()
                    })
                    .collect(),
                ..Default::default()
            };
            let ask = || async {
                let response = self.cluster.call_coordinator(group, &request).await?;
                for topic in response.topics {
                    for partition in topic.partitions {
                        let what = || {
                            let partition = partition.partition_index;
                            format!("committing {}-{partition} for group {group}", topic.name)
                        };
                        Error::check_coordinator(what, partition.error_code)?;
                    }
                }
                Ok(())
            };
            self.cluster.retrying(ask).await
        })
    }
}

fn member(member: DescribedGroupMember) -> GroupMember {
    GroupMember {
        member: member.member_id,
        instance: member.group_instance_id,
        client_id: member.client_id,
        host: member.client_host,
        partitions: assigned_partitions(member.member_assignment).unwrap_or_default(),
    }
}
