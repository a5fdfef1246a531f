//! Consumer groups, their members and their lag.

use klamm_client::Admin;
use klamm_client::admin::{GroupDescription, GroupMember, TimeSpec};
use klamm_protocol::Str;
use klamm_protocol::messages::consumer_group_describe::ConsumerGroupDescribeRequest;
use serde_json::Value;

use super::links::Links;
use crate::failure::{NOT_FOUND, ProxyError};
use crate::request::{BufferedRequest, number};
use crate::response::{self, HandlerResult};

const GROUPS: &str = "consumer-groups";

/// How far a group is behind in one partition.
struct PartitionLag {
    topic: Str,
    partition: i32,
    committed: i64,
    end: i64,
}

impl PartitionLag {
    fn records(&self) -> i64 {
        (self.end - self.committed).max(0)
    }

    fn member<'a>(&self, group: &'a GroupDescription) -> Option<&'a GroupMember> {
        let has_it = |member: &&GroupMember| {
            member
                .partitions
                .get(&self.topic)
                .is_some_and(|all| all.contains(&self.partition))
        };
        group.members.iter().find(has_it)
    }
}

/// Handles a GET for a path below `consumer-groups`.
pub(crate) async fn serve(
    request: &BufferedRequest,
    path: &[&str],
    admin: &Admin,
    links: &Links,
) -> HandlerResult {
    let own = [&[GROUPS], path].concat();
    let names = match path.first() {
        Some(name) => vec![Str::from(*name)],
        None => {
            let all = admin.groups().await?.into_iter();
            let consumers = all.filter(|group| ["consumer", ""].contains(&&*group.protocol_type));
            consumers.map(|group| group.group).collect()
        }
    };
    let (mut groups, mut mixed) = (Vec::new(), Vec::new());
    for name in &names {
        if let Some(group) = Box::pin(admin.group(name)).await? {
            mixed.push(Box::pin(is_mixed(admin, &group)).await?);
            groups.push(group);
        }
    }
    let [name, rest @ ..] = path else {
        return links.list(
            "KafkaConsumerGroup",
            &own,
            groups
                .iter()
                .zip(mixed)
                .map(|(group, is_mixed)| group_json(group, is_mixed, links))
                .collect(),
        );
    };
    let absent = |what: &str| ProxyError::new(NOT_FOUND, format!("there is no {what}"));
    let group = groups
        .first()
        .ok_or_else(|| absent(&format!("consumer group {name}")))?;
    let resource = match *rest {
        [] => group_json(group, mixed[0], links),
        ["consumers"] => {
            let data = group.members.iter().map(|member| consumer(group, member, links));
            return links.list("KafkaConsumer", &own, data.collect());
        }
        ["consumers", id] => {
            let member = group.members.iter().find(|member| member.member == id);
            consumer(
                group,
                member.ok_or_else(|| absent(&format!("consumer {id}")))?,
                links,
            )
        }
        ["consumers", id, "assignments"] => {
            let member = group.members.iter().find(|member| member.member == id);
            let member = member.ok_or_else(|| absent(&format!("consumer {id}")))?;
            return links.list("KafkaConsumerAssignment", &own, assignments(group, member, links));
        }
        ["lags"] | ["lag-summary"] | ["lags", _, "partitions", _] => {
            let lags = lags(admin, &group.group).await?;
            match *rest {
                [_, topic, _, partition] => {
                    let partition = number(partition)?;
                    let found = lags
                        .iter()
                        .find(|lag| lag.topic == topic && lag.partition == partition);
                    lag(
                        group,
                        found.ok_or_else(|| absent(&format!("offset of {topic}-{partition}")))?,
                        links,
                    )
                }
                ["lags"] => {
                    let data = lags.iter().map(|one| lag(group, one, links));
                    return links.list("KafkaConsumerLag", &own, data.collect());
                }
                _ => {
                    summary(group, &lags, links).ok_or_else(|| absent(&format!("offset of group {name}")))?
                }
            }
        }
        _ => return Err(request.no_such_route()),
    };
    response::json(200, &resource)
}

/// Whether a group with the consumer protocol (KIP-848) has members with the classic one.
async fn is_mixed(admin: &Admin, group: &GroupDescription) -> Result<bool, ProxyError> {
    const CLASSIC_MEMBER: i8 = 0;
    if !group.kind.eq_ignore_ascii_case("consumer") {
        return Ok(false);
    }
    let request = ConsumerGroupDescribeRequest {
        group_ids: vec![group.group.clone()],
        ..Default::default()
    };
    let response = admin.cluster().call_coordinator(&group.group, &request).await?;
    let mut members = response.groups.iter().flat_map(|group| &group.members);
    Ok(members.any(|member| member.member_type == CLASSIC_MEMBER))
}

fn group_json(group: &GroupDescription, is_mixed: bool, links: &Links) -> Value {
    // `PreparingRebalance` becomes `PREPARING_REBALANCE`.
    let mut state = String::new();
    for letter in group.state.chars() {
        state.extend((letter.is_uppercase() && !state.is_empty()).then_some('_'));
        state.push(letter.to_ascii_uppercase());
    }
    let name = group.group.as_str();
    let members = vec![
        ("consumer_group_id", name.into()),
        ("is_simple", group.protocol_type.is_empty().into()),
        ("partition_assignor", group.assignor.as_str().into()),
        ("state", state.into()),
        ("type", group.kind.to_ascii_uppercase().into()),
        ("is_mixed_consumer_group", is_mixed.into()),
        (
            "coordinator",
            links.to(&["brokers", &group.coordinator.to_string()]),
        ),
        ("consumers", links.to(&[GROUPS, name, "consumers"])),
        ("lag_summary", links.to(&[GROUPS, name, "lag-summary"])),
    ];
    links.resource("KafkaConsumerGroup", &[GROUPS, name], members)
}

/// The group, and the ids of a member under these names.
fn ids<'a>(
    group: &GroupDescription,
    member: Option<&GroupMember>,
    names: [&'a str; 3],
) -> Vec<(&'a str, Value)> {
    vec![
        ("consumer_group_id", group.group.as_str().into()),
        (names[0], member.map_or("", |member| &member.member).into()),
        (
            names[1],
            member.and_then(|member| member.instance.as_deref()).into(),
        ),
        (names[2], member.map_or("", |member| &member.client_id).into()),
    ]
}

fn consumer(group: &GroupDescription, member: &GroupMember, links: &Links) -> Value {
    let mut members = ids(group, Some(member), ["consumer_id", "instance_id", "client_id"]);
    members.push((
        "assignments",
        links.to(&[GROUPS, &group.group, "consumers", &member.member, "assignments"]),
    ));
    links.resource(
        "KafkaConsumer",
        &[GROUPS, &group.group, "consumers", &member.member],
        members,
    )
}

fn assignments(group: &GroupDescription, member: &GroupMember, links: &Links) -> Vec<Value> {
    let assignment = |topic: &str, partition: i32| {
        let id = partition.to_string();
        let members = vec![
            ("consumer_group_id", group.group.as_str().into()),
            ("consumer_id", member.member.as_str().into()),
            ("topic_name", topic.into()),
            ("partition_id", partition.into()),
            ("partition", links.to(&["topics", topic, "partitions", &id])),
            (
                "lag",
                links.to(&[GROUPS, &group.group, "lags", topic, "partitions", &id]),
            ),
        ];
        let path = [
            GROUPS,
            &group.group,
            "consumers",
            &member.member,
            "assignments",
            topic,
            "partitions",
            &id,
        ];
        links.resource("KafkaConsumerAssignment", &path, members)
    };
    let topics = member.partitions.iter();
    topics
        .flat_map(|(topic, partitions)| partitions.iter().map(|partition| assignment(topic, *partition)))
        .collect()
}

/// The lag in each partition for which the group has committed an offset, the largest first.
async fn lags(admin: &Admin, group: &Str) -> Result<Vec<PartitionLag>, ProxyError> {
    let committed = admin.committed_by(group, false).await?;
    let topic_partitions = admin.still_there(committed.keys().cloned().collect()).await?;
    let ends = admin
        .offsets(
            &topic_partitions
                .into_iter()
                .map(|topic_partition| (topic_partition, TimeSpec::Latest))
                .collect(),
        )
        .await?;
    let mut lags = Vec::from_iter(committed.into_iter().filter_map(|(topic_partition, committed)| {
        let (end, (topic, partition)) = (ends.get(&topic_partition)?.offset?, topic_partition);
        Some(PartitionLag {
            topic,
            partition,
            committed: committed.offset,
            end,
        })
    }));
    lags.sort_by_key(|lag| -lag.records());
    Ok(lags)
}

fn lag(group: &GroupDescription, lag: &PartitionLag, links: &Links) -> Value {
    let mut members = ids(
        group,
        lag.member(group),
        ["consumer_id", "instance_id", "client_id"],
    );
    members.extend([
        ("topic_name", lag.topic.as_str().into()),
        ("partition_id", lag.partition.into()),
        ("current_offset", lag.committed.into()),
        ("log_end_offset", lag.end.into()),
        ("lag", lag.records().into()),
    ]);
    let path = [
        GROUPS,
        &group.group,
        "lags",
        &lag.topic,
        "partitions",
        &lag.partition.to_string(),
    ];
    links.resource("KafkaConsumerLag", &path, members)
}

fn summary(group: &GroupDescription, lags: &[PartitionLag], links: &Links) -> Option<Value> {
    let largest = lags.first()?;
    let (member, partition) = (largest.member(group), largest.partition.to_string());
    let mut members = ids(
        group,
        member,
        ["max_lag_consumer_id", "max_lag_instance_id", "max_lag_client_id"],
    );
    let consumer = member.map(|member| links.to(&[GROUPS, &group.group, "consumers", &member.member]));
    members.extend([
        ("max_lag_topic_name", largest.topic.as_str().into()),
        ("max_lag_partition_id", largest.partition.into()),
        ("max_lag", largest.records().into()),
        (
            "total_lag",
            lags.iter().map(PartitionLag::records).sum::<i64>().into(),
        ),
        ("max_lag_consumer", consumer.into()),
        (
            "max_lag_partition",
            links.to(&["topics", &largest.topic, "partitions", &partition]),
        ),
    ]);
    Some(links.resource(
        "KafkaConsumerGroupLagSummary",
        &[GROUPS, &group.group, "lag-summary"],
        members,
    ))
}
