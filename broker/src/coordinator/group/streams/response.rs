//! Builds the response to a heartbeat: the member's tasks, and the statuses that report problems of the application.

use std::collections::BTreeMap;

use klamm_consensus::NewTopic;
use klamm_protocol::Str;
use klamm_protocol::messages::streams_group_heartbeat::{
    Endpoint, EndpointToPartitions, Status, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
    TaskIds, TopicPartition,
};

use super::super::consumer::TopicsView;
use super::super::context::GroupContext;
use super::super::heartbeat::SOON_MS;
use super::super::interface::TopicCatalog;
use super::super::sessions::MemberState;
use super::assignor::TaskRole;
use super::reconcile::OwnedTasks;
use super::records::by_subtopology;
use super::{RefusedTopics, StreamsGroup, TopologyNotReady};
use crate::base::limits::{STREAMS_CREATED_MAX, STREAMS_CREATED_PARTITIONS_MAX};

/// Kafka's status codes for an application. The codes about its topics are in `topology`.
const STALE_TOPOLOGY: i8 = 0;
const SHUTDOWN_APPLICATION: i8 = 4;
const ASSIGNMENT_DELAYED: i8 = 5;

/// From this version on, a lag may have more than 32 bits.
const FIRST_VERSION_WITH_LONG_LAG: i16 = 1;

impl StreamsGroup {
    fn not_ready(&self) -> Option<&TopologyNotReady> {
        self.plan.as_ref().and_then(|plan| plan.as_ref().err())
    }

    /// Topics that the broker has to create for the application.
    pub(super) fn missing_topics(&self, refused: &RefusedTopics, cx: &GroupContext<'_>) -> Vec<NewTopic> {
        let missing = self
            .not_ready()
            .into_iter()
            .flat_map(|not_ready| &not_ready.missing);
        let missing =
            missing.filter(|topic| refused.reason(cx.now.elapsed_ms, &self.id, &topic.name).is_none());
        let mut partitions = 0;
        let taken = missing
            .take(STREAMS_CREATED_MAX)
            .enumerate()
            .take_while(|(index, topic)| {
                partitions += i64::from(topic.partitions);
                *index == 0 || partitions <= STREAMS_CREATED_PARTITIONS_MAX
            });
        taken.map(|(_, topic)| topic.clone()).collect()
    }

    pub(super) fn respond(
        &self,
        version: i16,
        request: &StreamsGroupHeartbeatRequest,
        with_tasks: bool,
        refused: &RefusedTopics,
        view: &TopicsView<'_>,
        cx: &GroupContext<'_>,
    ) -> StreamsGroupHeartbeatResponse {
        let Some(member) = self.members.get(&request.member_id) else {
            return StreamsGroupHeartbeatResponse::default();
        };
        let current = &member.current;
        let tasks_in_role = |role| with_tasks.then(|| tasks_of(&current.assigned, role));
        let waits = self.epochs.is_assignment_stale()
            || current.state == MemberState::Unreleased
            || self
                .not_ready()
                .is_some_and(|not_ready| !not_ready.missing.is_empty());
        let interval_ms = self.times.heartbeat_interval_ms;
        let lag = cx.config.streams.acceptable_recovery_lag;
        let has_long_lag = version >= FIRST_VERSION_WITH_LONG_LAG;
        let knows_endpoints = request.endpoint_information_epoch == self.endpoint_epoch;
        StreamsGroupHeartbeatResponse {
            member_id: request.member_id.clone(),
            member_epoch: current.epoch,
            heartbeat_interval_ms: if waits {
                interval_ms.min(SOON_MS)
            } else {
                interval_ms
            },
            acceptable_recovery_lag_legacy: match has_long_lag {
                true => 0,
                false => i32::try_from(lag).unwrap_or(i32::MAX),
            },
            acceptable_recovery_lag: if has_long_lag { lag } else { -1 },
            task_offset_interval_ms: cx.config.streams.task_offset_interval_ms,
            status: Some(self.statuses(member.profile.topology_epoch, refused, cx)),
            active_tasks: tasks_in_role(TaskRole::Active),
            standby_tasks: tasks_in_role(TaskRole::Standby),
            warmup_tasks: tasks_in_role(TaskRole::Warmup),
            endpoint_information_epoch: self.endpoint_epoch,
            partitions_by_user_endpoint: (!knows_endpoints).then(|| self.endpoints(view.topics)),
            ..StreamsGroupHeartbeatResponse::default()
        }
    }

    fn statuses(&self, topology_epoch: i32, refused: &RefusedTopics, cx: &GroupContext<'_>) -> Vec<Status> {
        let mut statuses = Vec::new();
        let mut add_status = |status_code: i8, detail: String| {
            statuses.push(Status {
                status_code,
                status_detail: detail.into(),
            });
        };
        let epoch = self.topology.as_ref().map_or(0, |topology| topology.value.epoch);
        if topology_epoch < epoch {
            let detail = format!("The member runs topology {topology_epoch}, and the group {epoch}.");
            add_status(STALE_TOPOLOGY, detail);
        }
        if self.epochs.is_assignment_stale() && self.is_delayed(cx.now.elapsed_ms) {
            add_status(
                ASSIGNMENT_DELAYED,
                "The first assignment waits for more members.".to_owned(),
            );
        }
        if let Some(not_ready) = self.not_ready() {
            let reasons = not_ready
                .missing
                .iter()
                .take(STREAMS_CREATED_MAX)
                .filter_map(|topic| {
                    let reason = refused.reason(cx.now.elapsed_ms, &self.id, &topic.name)?;
                    Some(format!(" {} is not created: {reason}", topic.name))
                });
            let detail = not_ready.detail.clone() + &reasons.collect::<String>();
            add_status(not_ready.status, detail);
        }
        if let Some(member) = &self.stopped_by {
            add_status(
                SHUTDOWN_APPLICATION,
                format!("Member {member} has stopped the whole application."),
            );
        }
        statuses
    }

    /// The states that can be queried, by endpoint: the partitions that their tasks read.
    fn endpoints(&self, topics: &dyn TopicCatalog) -> Vec<EndpointToPartitions> {
        let Some(topology) = &self.topology else {
            return Vec::new();
        };
        let mut read: BTreeMap<&str, Vec<(&Str, i32)>> = BTreeMap::new();
        let holders = self.members.values();
        let holders: Vec<_> = holders
            .filter_map(|member| Some((member.profile.endpoint.as_ref()?, &member.current.assigned)))
            .collect();
        if !holders.is_empty() {
            for topic in topology.topics() {
                if let Some(subtopology) = topology.reader(topic) {
                    let count = topics.partition_count(topic);
                    read.entry(subtopology.as_str()).or_default().push((topic, count));
                }
            }
        }
        let partitions = |tasks: &OwnedTasks, role: TaskRole| {
            let subtopologies = tasks_of(tasks, role).into_iter();
            let partitions = subtopologies.flat_map(|subtopology| {
                let topics = read
                    .get(subtopology.subtopology_id.as_str())
                    .into_iter()
                    .flatten();
                let partitions = topics.filter_map(|(topic, count)| {
                    // The partitions are sorted.
                    let end = subtopology.partitions.partition_point(|number| number < count);
                    (end > 0).then(|| TopicPartition {
                        topic: (*topic).clone(),
                        partitions: subtopology.partitions[..end].to_vec(),
                    })
                });
                partitions.collect::<Vec<_>>()
            });
            partitions.collect()
        };
        let endpoints = holders
            .into_iter()
            .map(|((host, port), tasks)| EndpointToPartitions {
                user_endpoint: Endpoint {
                    host: host.clone(),
                    port: *port,
                },
                active_partitions: partitions(tasks, TaskRole::Active),
                standby_partitions: partitions(tasks, TaskRole::Standby),
            });
        endpoints.collect()
    }
}

/// The tasks that a member has in this role.
pub(super) fn tasks_of(tasks: &OwnedTasks, role: TaskRole) -> Vec<TaskIds> {
    let held = tasks.iter().filter(|(_, held)| held.role == role);
    by_subtopology(held.map(|(task, _)| task), |subtopology_id, partitions| TaskIds {
        subtopology_id,
        partitions,
    })
}
