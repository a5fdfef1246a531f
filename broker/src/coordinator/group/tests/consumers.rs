//! Members of the consumer protocol in scripts.
//!
//! `beat a` sends a heartbeat of a client, in the epoch of its last response; its first one joins, for the
//! topic `t`. Words change the request: `topics=t,u`, `regex=t.*`, `owned=t-0,t-1`, `epoch=-1`, `instance=i`,
//! `assignor=range`. The output is the epoch, and the partitions if the response has any.

use std::collections::BTreeMap;

use bytes::Bytes;
use klamm_protocol::messages::consumer_group_describe::{Assignment, DescribedGroup};
use klamm_protocol::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use klamm_protocol::stored::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicPartition,
};
use klamm_protocol::{Str, Uuid};

use super::world::TestTopics;
use crate::coordinator::encoding::{encode, read_value};
use crate::coordinator::group::consumer::records::ConsumerRecord;

/// The subscription of a classic consumer: its topics and, from version 1 on, its current partitions.
pub(crate) fn subscription(topics: &[&str], owned: &[&str]) -> Bytes {
    let version = i16::from(!owned.is_empty());
    let subscription = ConsumerProtocolSubscription {
        topics: topics.iter().map(|topic| Str::from(*topic)).collect(),
        owned_partitions: places(owned),
        ..ConsumerProtocolSubscription::default()
    };
    encode(&subscription, version, version).unwrap()
}

/// A leader's assignment for a member: partitions such as `t-0,t-1`, or any other text.
pub(crate) fn assignment(text: &str) -> Bytes {
    if !text.contains('-') {
        return Bytes::copy_from_slice(text.as_bytes());
    }
    let assignment = ConsumerProtocolAssignment {
        assigned_partitions: places(&text.split(',').collect::<Vec<_>>()),
        user_data: None,
    };
    encode(&assignment, 0, 0).unwrap()
}

fn places(words: &[&str]) -> Vec<TopicPartition> {
    let places = words.iter().map(|place| place.rsplit_once('-').unwrap());
    let places = places.map(|(topic, partition)| TopicPartition {
        topic: topic.into(),
        partitions: vec![partition.parse().unwrap()],
    });
    places.collect()
}

pub(crate) fn show_assignment(bytes: &Bytes) -> String {
    let Ok(assignment) = read_value::<ConsumerProtocolAssignment>(bytes.clone()) else {
        return String::from_utf8_lossy(bytes).into_owned();
    };
    let topics = assignment.assigned_partitions.into_iter();
    let places = topics.flat_map(|topic| {
        let numbers = topic.partitions.into_iter();
        numbers.map(move |number| format!("{}-{number}", topic.topic))
    });
    format!("[{}]", places.collect::<Vec<_>>().join(" "))
}

pub(crate) fn beat(
    group_id: Str,
    member_id: Str,
    member_epoch: i32,
    words: &BTreeMap<&str, &str>,
) -> ConsumerGroupHeartbeatRequest {
    let joins = member_epoch == 0;
    let text = |name: &str| words.get(name).map(|text| Str::from(*text));
    let list = |name: &str, default: &'static str| {
        let list = words.get(name).copied().or(joins.then_some(default));
        list.map(|list| list.split(',').filter(|word| !word.is_empty()))
    };
    let owned = list("owned", "").map(|places| {
        let mut topics: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
        for (topic, partition) in places.map(|place| place.rsplit_once('-').unwrap()) {
            topics
                .entry(TestTopics::id(topic))
                .or_default()
                .push(partition.parse().unwrap());
        }
        topics
            .into_iter()
            .map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions })
            .collect()
    });
    let default_topics = if words.contains_key("regex") { "" } else { "t" };
    ConsumerGroupHeartbeatRequest {
        group_id,
        member_id,
        member_epoch,
        instance_id: text("instance"),
        rack_id: text("rack"),
        rebalance_timeout_ms: if joins { 30_000 } else { -1 },
        subscribed_topic_names: list("topics", default_topics).map(|names| names.map(Str::from).collect()),
        subscribed_topic_regex: text("regex"),
        server_assignor: text("assignor"),
        topic_partitions: owned,
    }
}

/// Ids of test topics are made of the first letter of their names.
pub(crate) fn show_places(topics: impl Iterator<Item = (Uuid, Vec<i32>)>) -> String {
    let places = topics.flat_map(|(id, partitions)| {
        let topic = char::from(id.0[0]);
        partitions
            .into_iter()
            .map(move |number| format!("{topic}-{number}"))
    });
    places.collect::<Vec<_>>().join(" ")
}

pub(crate) fn show_beat(response: &ConsumerGroupHeartbeatResponse) -> String {
    if !response.error_code.is_none() {
        return response.error_code.name().to_owned();
    }
    let topics = response
        .assignment
        .as_ref()
        .map(|assignment| &assignment.topic_partitions);
    let assignment = topics.map(|topics| {
        let topics = topics
            .iter()
            .map(|topic| (topic.topic_id, topic.partitions.clone()));
        format!(" [{}]", show_places(topics))
    });
    format!(
        "epoch={}{}",
        response.member_epoch,
        assignment.unwrap_or_default()
    )
}

pub(crate) fn show_group(group: &DescribedGroup, name: impl Fn(&Str) -> String) -> String {
    if !group.error_code.is_none() {
        return format!("{}: {}", group.group_id, group.error_code.name());
    }
    let places = |assignment: &Assignment| {
        let topics = assignment.topic_partitions.iter();
        show_places(topics.map(|topic| (topic.topic_id, topic.partitions.clone())))
    };
    let members = group.members.iter().map(|member| {
        let (has, is_to_have) = (places(&member.assignment), places(&member.target_assignment));
        format!(
            "{}@{} has [{has}] of [{is_to_have}]",
            name(&member.member_id),
            member.member_epoch
        )
    });
    let (state, epoch, assigned) = (&group.group_state, group.group_epoch, group.assignment_epoch);
    let members = members.collect::<Vec<_>>().join(", ");
    format!(
        "{}: {state} epoch={epoch} assigned={assigned} {} {members}",
        group.group_id, group.assignor_name
    )
}

pub(crate) fn show_record(group: &Str, record: &ConsumerRecord, name: impl Fn(&Str) -> String) -> String {
    use ConsumerRecord::*;
    let what = match record {
        Group(Some(value)) => format!("epoch={}", value.epoch),
        Group(None) => "is no consumer group".to_owned(),
        Member(id, Some(value)) => {
            let topics = value.subscribed_topic_names.join(",");
            let pattern = value.subscribed_topic_regex.as_deref().unwrap_or("-");
            format!("{} subscribes to {topics} and {pattern}", name(id))
        }
        Member(id, None) => format!("{} is gone", name(id)),
        Assignment(Some(value)) => {
            format!(
                "assigned={} at={}",
                value.assignment_epoch, value.assignment_timestamp
            )
        }
        Assignment(None) => "is not assigned".to_owned(),
        Target(id, Some(value)) => {
            let topics = value.topic_partitions.iter();
            let places = show_places(topics.map(|topic| (topic.topic_id, topic.partitions.clone())));
            format!("{} is to have [{places}]", name(id))
        }
        Target(id, None) => format!("{} is to have nothing", name(id)),
        Current(id, Some(value)) => {
            let places = |topics: &[klamm_protocol::stored::consumer_group::TopicPartitions]| {
                show_places(
                    topics
                        .iter()
                        .map(|topic| (topic.topic_id, topic.partitions.clone())),
                )
            };
            let (has, gives) = (
                places(&value.assigned_partitions),
                places(&value.partitions_pending_revocation),
            );
            format!(
                "{}@{} has [{has}] and gives up [{gives}]",
                name(id),
                value.member_epoch
            )
        }
        Current(id, None) => format!("{} has nothing", name(id)),
        Pattern(text, Some(value)) => format!("{text} is {}", value.topics.join(",")),
        Pattern(text, None) => format!("{text} is forgotten"),
    };
    format!("{group} {what}")
}
