//! [`GroupMember`]: a worker's membership in the consumer group of its query. It uses the consumer protocol, so that tools show which worker reads which partition. The tasks travel as JSON in `user_data`.

use std::sync::Arc;

use bytes::Bytes;
use klamm_client::consumer::assignment::{Partitions, decode, versioned};
use klamm_client::group::{GroupProtocol, JoinedMember};
use klamm_client::{Cluster, Error};
use klamm_protocol::stored::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicPartition,
};
use klamm_protocol::{CollectMap, Str};
use serde::{Deserialize, Serialize};

use super::assignment::{LocalTasks, TaskId, TaskReadiness, TaskRole, TaskRoles, assign};
use crate::server::layout::TopicLayout;

pub(crate) struct GroupMember {
    pub layout: Arc<TopicLayout>,
    pub local_tasks: LocalTasks,
    pub standbys: usize,
}

#[derive(Default, Serialize, Deserialize)]
struct SubscriptionInfo {
    #[serde(rename = "holdings")]
    local_tasks: Vec<(TaskId, TaskReadiness)>,
}

/// The assignment that the group's leader sends to a worker.
#[derive(Serialize, Deserialize)]
pub(crate) struct AssignmentInfo {
    #[serde(rename = "duties")]
    pub roles: Vec<(TaskId, TaskRole)>,
    /// The number of partitions of each sub-topology, as the leader knows them.
    pub partitions: Vec<i32>,
}

/// The instance id of a worker. Its number comes first, so that each node gets a task before any gets two.
pub(crate) fn instance_id(number: usize, node_id: &str) -> Str {
    format!("{number}-{node_id}").into()
}

/// All tasks of a query.
pub(crate) fn tasks(layout: &TopicLayout) -> impl Iterator<Item = TaskId> {
    let parts = layout.parts.iter().enumerate();
    parts.flat_map(|(part, of)| (0..of.partitions).map(move |partition| TaskId { part, partition }))
}

fn json(value: &impl Serialize) -> Option<Bytes> {
    serde_json::to_vec(value).ok().map(Bytes::from)
}

impl GroupMember {
    fn assignment(&self, roles: TaskRoles) -> Bytes {
        let mut read = Partitions::new();
        for (task, _) in roles.iter().filter(|(_, role)| **role == TaskRole::Active) {
            for (topic, partition) in self.layout.parts[task.part].inputs_of(task.partition) {
                read.entry(topic).or_default().push(partition);
            }
        }
        let read = read
            .into_iter()
            .map(|(topic, partitions)| TopicPartition { topic, partitions });
        let share = AssignmentInfo {
            roles: roles.into_iter().collect(),
            partitions: self.layout.partitions(),
        };
        versioned(&ConsumerProtocolAssignment {
            assigned_partitions: read.collect(),
            user_data: json(&share),
        })
    }
}

impl GroupProtocol for GroupMember {
    type Share = AssignmentInfo;
    const KIND: Str = Str::from_static("consumer");
    const PROTOCOL: Str = Str::from_static("klamm-sql");

    fn introduction(&self) -> Bytes {
        let topics = self.layout.parts.iter().flat_map(|part| &part.topics);
        versioned(&ConsumerProtocolSubscription {
            topics: topics.map(|(topic, _)| topic.clone()).collect(),
            user_data: json(&SubscriptionInfo {
                local_tasks: self.local_tasks.clone().into_iter().collect(),
            }),
            ..Default::default()
        })
    }

    async fn assign(&self, _: &Cluster, mut members: Vec<JoinedMember>) -> Result<Vec<(Str, Bytes)>, Error> {
        // With the same order in each rebalance, a worker gets the tasks that it has warmed up.
        members.sort_by(|a, b| a.instance.cmp(&b.instance));
        let info = |member: &JoinedMember| {
            let subscription: ConsumerProtocolSubscription = decode(member.introduction.clone())?;
            serde_json::from_slice::<SubscriptionInfo>(&subscription.user_data?).ok()
        };
        let workers: Vec<_> = members
            .iter()
            .map(|member| LocalTasks::from_iter(info(member).unwrap_or_default().local_tasks))
            .collect();
        let node = |member: &JoinedMember| Some(member.instance.as_ref()?.split_once('-')?.1.to_owned());
        let nodes: Vec<_> = members.iter().map(node).collect();
        let tasks = tasks(&self.layout).map(|task| (task, self.layout.parts[task.part].changelog.is_some()));
        let shares = members
            .into_iter()
            .zip(assign(&tasks.collect_map(), &workers, &nodes, self.standbys));
        Ok(shares
            .map(|(member, roles)| (member.member, self.assignment(roles)))
            .collect())
    }

    fn share(bytes: Bytes) -> Option<AssignmentInfo> {
        let assignment: ConsumerProtocolAssignment = decode(bytes)?;
        serde_json::from_slice(&assignment.user_data?).ok()
    }
}
