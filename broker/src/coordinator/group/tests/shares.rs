//! Share groups in scripts.
//!
//! `share a` sends a heartbeat of a client, in the epoch of its last response; its first one joins, for the
//! topic `t`. Words change the request: `topics=t,u`, `epoch=-1`. `describe-share`, `share-offsets`,
//! `set-share-offsets t-0=5` and `delete-share-offsets t` are what administrators ask.

use std::collections::BTreeMap;

use klamm_protocol::messages::alter_share_group_offsets::*;
use klamm_protocol::messages::delete_share_group_offsets::*;
use klamm_protocol::messages::describe_share_group_offsets::*;
use klamm_protocol::messages::share_group_describe::{DescribedGroup, ShareGroupDescribeRequest};
use klamm_protocol::messages::share_group_heartbeat::{
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};
use klamm_protocol::stored::share_group::{ShareGroupStatePartitionMetadataValue, TopicPartitionsInfo};
use klamm_protocol::{ErrorCode, Str};

use super::consumers::show_places;
use super::world::World;
use crate::coordinator::group::{GroupCoordinatorConfig, GroupRequest, GroupResponse};
use crate::coordinator::share::{ShareState, StateKey, StateRequest, StateResponse};

/// A share coordinator, as far as groups notice it.
#[derive(Default)]
pub(crate) struct TestStates {
    states: BTreeMap<StateKey, ShareState>,
    /// Whether it cannot be reached.
    pub fails: bool,
}

impl TestStates {
    /// Where groups start in each partition.
    pub(crate) fn starts(&self) -> Vec<i64> {
        self.states.values().map(|state| state.start_offset).collect()
    }

    pub(crate) fn submit(&mut self, key: StateKey, request: StateRequest) -> (StateKey, StateResponse) {
        let known = self.states.get(&key).cloned();
        let state = match request {
            _ if self.fails => return (key, ErrorCode::COORDINATOR_NOT_AVAILABLE.into()),
            StateRequest::Initialize {
                state_epoch,
                start_offset,
            } => {
                let state = ShareState {
                    state_epoch,
                    start_offset,
                    ..ShareState::default()
                };
                self.states.insert(key.clone(), state);
                ShareState::default()
            }
            StateRequest::Delete => self.states.remove(&key).unwrap_or_default(),
            StateRequest::Summary => known.unwrap(),
            StateRequest::LogEnd => ShareState {
                start_offset: 100,
                ..ShareState::default()
            },
            StateRequest::Read { .. } | StateRequest::Write(_) => unreachable!("leaders ask that"),
        };
        let error = ErrorCode::NONE;
        (key, StateResponse { error, state })
    }
}

pub(crate) fn beat(
    group_id: Str,
    member_id: Str,
    member_epoch: i32,
    words: &BTreeMap<&str, &str>,
) -> GroupRequest {
    let topics = words
        .get("topics")
        .copied()
        .or((member_epoch == 0).then_some("t"));
    GroupRequest::ShareGroupHeartbeat(ShareGroupHeartbeatRequest {
        group_id,
        member_id,
        member_epoch,
        rack_id: None,
        subscribed_topic_names: topics.map(|topics| {
            topics
                .split(',')
                .filter(|name| !name.is_empty())
                .map(Str::from)
                .collect()
        }),
    })
}

pub(crate) fn describe(group_id: Str) -> GroupRequest {
    GroupRequest::ShareGroupDescribe(ShareGroupDescribeRequest {
        group_ids: vec![group_id],
        ..Default::default()
    })
}

pub(crate) fn describe_offsets(group_id: Str) -> GroupRequest {
    GroupRequest::DescribeShareGroupOffsets(DescribeShareGroupOffsetsRequest {
        groups: vec![DescribeShareGroupOffsetsRequestGroup {
            group_id,
            topics: None,
        }],
    })
}

pub(crate) fn alter_offsets(group_id: Str, places: Vec<(&str, i32, i64, i32)>) -> GroupRequest {
    let topics = places
        .into_iter()
        .map(|(topic, partition_index, start_offset, _)| {
            let partition = AlterShareGroupOffsetsRequestPartition {
                partition_index,
                start_offset,
            };
            AlterShareGroupOffsetsRequestTopic {
                topic_name: topic.into(),
                partitions: vec![partition],
            }
        });
    GroupRequest::AlterShareGroupOffsets(AlterShareGroupOffsetsRequest {
        group_id,
        topics: topics.collect(),
    })
}

pub(crate) fn delete_offsets(group_id: Str, topics: &[&str]) -> GroupRequest {
    let topics = topics.iter().map(|topic| DeleteShareGroupOffsetsRequestTopic {
        topic_name: (*topic).into(),
    });
    GroupRequest::DeleteShareGroupOffsets(DeleteShareGroupOffsetsRequest {
        group_id,
        topics: topics.collect(),
    })
}

pub(crate) fn show(response: &GroupResponse, name: impl Fn(&Str) -> String) -> String {
    match response {
        GroupResponse::ShareGroupHeartbeat(response) => show_beat(response),
        GroupResponse::ShareGroupDescribe(response) => {
            let groups = response.groups.iter().map(|group| show_group(group, &name));
            groups.collect::<Vec<_>>().join("; ")
        }
        GroupResponse::DescribeShareGroupOffsets(response) => {
            let group = &response.groups[0];
            let topics = group.topics.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|p| {
                    format!(
                        "{}-{}={} lag={}",
                        topic.topic_name, p.partition_index, p.start_offset, p.lag
                    )
                })
            });
            format!(
                "{} {}",
                group.error_code.name(),
                topics.collect::<Vec<_>>().join(", ")
            )
        }
        GroupResponse::AlterShareGroupOffsets(response) => {
            let topics = response.responses.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|p| {
                    format!(
                        "{}-{}={}",
                        topic.topic_name,
                        p.partition_index,
                        p.error_code.name()
                    )
                })
            });
            format!(
                "{} {}",
                response.error_code.name(),
                topics.collect::<Vec<_>>().join(", ")
            )
        }
        GroupResponse::DeleteShareGroupOffsets(response) => {
            let topics = response.responses.iter();
            let topics = topics.map(|topic| format!("{}={}", topic.topic_name, topic.error_code.name()));
            format!(
                "{} {}",
                response.error_code.name(),
                topics.collect::<Vec<_>>().join(", ")
            )
        }
        other => unreachable!("{other:?} is of another kind"),
    }
}

fn show_beat(response: &ShareGroupHeartbeatResponse) -> String {
    if !response.error_code.is_none() {
        return response.error_code.name().to_owned();
    }
    let assignment = response.assignment.as_ref().map(|assignment| {
        let topics = assignment.topic_partitions.iter();
        let places = show_places(topics.map(|topic| (topic.topic_id, topic.partitions.clone())));
        format!(" [{places}]")
    });
    let soon = if (1..5_000).contains(&response.heartbeat_interval_ms) {
        " soon"
    } else {
        ""
    };
    format!(
        "epoch={}{}{soon}",
        response.member_epoch,
        assignment.unwrap_or_default()
    )
}

fn show_group(group: &DescribedGroup, name: impl Fn(&Str) -> String) -> String {
    if !group.error_code.is_none() {
        return format!("{}: {}", group.group_id, group.error_code.name());
    }
    let members = group.members.iter().map(|member| {
        let topics = member.assignment.topic_partitions.iter();
        let places = show_places(topics.map(|topic| (topic.topic_id, topic.partitions.clone())));
        format!(
            "{}@{} reads [{places}]",
            name(&member.member_id),
            member.member_epoch
        )
    });
    let (state, epoch, assignor) = (&group.group_state, group.group_epoch, &group.assignor_name);
    let members = members.collect::<Vec<_>>().join(", ");
    format!("{}: {state} epoch={epoch} {assignor} {members}", group.group_id)
}

pub(crate) fn show_states(group: &Str, value: &Option<ShareGroupStatePartitionMetadataValue>) -> String {
    let Some(value) = value else {
        return format!("{group} has no states");
    };
    let places = |topics: &[TopicPartitionsInfo]| {
        show_places(
            topics
                .iter()
                .map(|topic| (topic.topic_id, topic.partitions.clone())),
        )
    };
    let deleting = value
        .deleting_topics
        .iter()
        .map(|topic| topic.topic_name.to_string());
    format!(
        "{group} begins [{}] has [{}] deletes [{}]",
        places(&value.initializing_topics),
        places(&value.initialized_topics),
        deleting.collect::<Vec<_>>().join(" ")
    )
}

#[test]
fn all_partitions_of_a_new_topic_start_alike_and_those_added_later_at_their_first_record() {
    let mut world = World::new(GroupCoordinatorConfig::default(), 1);
    // The share coordinator is asked for a thousand at a time.
    world.set_topic("wide", 1_500);
    let words = BTreeMap::from([("topics", "wide")]);
    let beat_often = |world: &mut World| {
        for _ in 0..3 {
            world.submit("c", 1, beat("g".into(), "m".into(), 0, &words));
            world.settle();
        }
    };
    beat_often(&mut world);
    assert_eq!(world.states.starts(), [-1; 1_500]);
    world.set_topic("wide", 1_501);
    beat_often(&mut world);
    assert_eq!(
        world.states.starts().iter().filter(|start| **start == 0).count(),
        1
    );
}
