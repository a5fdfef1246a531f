//! Streams groups in scripts.
//!
//! `stream a` sends a heartbeat of a client, in the epoch of its last response. Its first one joins, with an
//! application that reads `t`, repartitions it by `r`, and has a table with the changelog `s`. Words change
//! the request: `reads=u`, `topology=1` for the epoch of the topology, `owned=0_1,1_0s` for tasks that it
//! runs and copies that it has, `process=p`, `endpoint=h`, `offsets=1_0`, `instance=i`, `epoch=-1`,
//! `stop=yes`.

use std::collections::BTreeMap;

use klamm_protocol::messages::streams_group_describe::{
    Assignment, DescribedGroup, StreamsGroupDescribeRequest,
};
use klamm_protocol::messages::streams_group_heartbeat::*;
use klamm_protocol::stored::streams_group as stored;
use klamm_protocol::{ErrorCode, Str};

use super::world::World;
use crate::coordinator::group::streams::records::StreamsRecord;
use crate::coordinator::group::{GroupCoordinatorConfig, GroupRequest};

/// Topics of the application itself.
fn info(name: &str) -> TopicInfo {
    TopicInfo {
        name: name.into(),
        ..TopicInfo::default()
    }
}

pub(crate) fn application(reads: &str, epoch: i32) -> Topology {
    let reader = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec![reads.into()],
        repartition_sink_topics: vec!["r".into()],
        ..Subtopology::default()
    };
    let counter = Subtopology {
        subtopology_id: "1".into(),
        repartition_source_topics: vec![info("r")],
        state_changelog_topics: vec![info("s")],
        ..Subtopology::default()
    };
    Topology {
        epoch,
        subtopologies: vec![reader, counter],
    }
}

/// Tasks such as `0_1,1_0s`, which a member runs or has a copy of.
fn tasks(words: &str, copies: bool) -> Vec<TaskIds> {
    let words = words
        .split(',')
        .filter(|word| !word.is_empty() && word.ends_with('s') == copies);
    let tasks = words.map(|word| {
        let (part, number) = word.trim_end_matches('s').split_once('_').unwrap();
        TaskIds {
            subtopology_id: part.into(),
            partitions: vec![number.parse().unwrap()],
        }
    });
    tasks.collect()
}

pub(crate) fn beat(
    group_id: Str,
    member_id: Str,
    member_epoch: i32,
    words: &BTreeMap<&str, &str>,
) -> StreamsGroupHeartbeatRequest {
    let joins = member_epoch == 0;
    let text = |name: &str| words.get(name).map(|text| Str::from(*text));
    let owned = words.get("owned").copied().or(joins.then_some(""));
    let epoch = words.get("topology").map_or(0, |epoch| epoch.parse().unwrap());
    StreamsGroupHeartbeatRequest {
        group_id,
        member_epoch,
        instance_id: text("instance"),
        rebalance_timeout_ms: if joins { 30_000 } else { -1 },
        topology: joins.then(|| application(words.get("reads").copied().unwrap_or("t"), epoch)),
        active_tasks: owned.map(|owned| tasks(owned, false)),
        standby_tasks: owned.map(|owned| tasks(owned, true)),
        warmup_tasks: owned.map(|_| Vec::new()),
        process_id: text("process").or(joins.then(|| member_id.clone())),
        user_endpoint: text("endpoint").map(|host| Endpoint { host, port: 1 }),
        task_offsets: words.get("offsets").map(|words| {
            let tasks = tasks(words, false).into_iter();
            let offsets = tasks.map(|task| TaskOffset {
                subtopology_id: task.subtopology_id,
                partition: task.partitions[0],
                offset: 9,
            });
            offsets.collect()
        }),
        shutdown_application: words.contains_key("stop"),
        member_id,
        ..StreamsGroupHeartbeatRequest::default()
    }
}

pub(crate) fn describe(group_id: Str) -> GroupRequest {
    GroupRequest::StreamsGroupDescribe(StreamsGroupDescribeRequest {
        group_ids: vec![group_id],
        ..Default::default()
    })
}

fn show<'a>(parts: impl Iterator<Item = (&'a Str, &'a Vec<i32>)>, suffix: &'static str) -> Vec<String> {
    let tasks = parts.flat_map(|(part, numbers)| {
        let numbers = numbers.iter();
        numbers.map(move |number| format!("{part}_{number}{suffix}"))
    });
    tasks.collect()
}

fn show_all(lists: [&[TaskIds]; 3]) -> String {
    let lists = lists.into_iter().zip(["", "s", "w"]);
    let tasks = lists.flat_map(|(list, suffix)| {
        show(
            list.iter().map(|part| (&part.subtopology_id, &part.partitions)),
            suffix,
        )
    });
    tasks.collect::<Vec<_>>().join(" ")
}

pub(crate) fn show_beat(response: &StreamsGroupHeartbeatResponse) -> String {
    if !response.error_code.is_none() {
        let message = response.error_message.as_deref().unwrap_or_default();
        return format!("{} {message}", response.error_code.name())
            .trim_end()
            .to_owned();
    }
    let lists = [
        &response.active_tasks,
        &response.standby_tasks,
        &response.warmup_tasks,
    ];
    let tasks = match lists {
        [Some(active), Some(standby), Some(warmup)] => format!(" [{}]", show_all([active, standby, warmup])),
        [None, None, None] => String::new(),
        other => panic!("clients want all or none: {other:?}"),
    };
    let soon = if (1..5_000).contains(&response.heartbeat_interval_ms) {
        " soon"
    } else {
        ""
    };
    let statuses = response.status.iter().flatten();
    let statuses = statuses.map(|status| format!(" ({}: {})", status.status_code, status.status_detail));
    let endpoints = response
        .partitions_by_user_endpoint
        .iter()
        .flatten()
        .map(|endpoint| {
            let partitions = endpoint.active_partitions.iter();
            let partitions = partitions.map(|topic| format!("{}{:?}", topic.topic, topic.partitions));
            let partitions = partitions.collect::<Vec<_>>().join(" ");
            format!(" {} has {partitions}", endpoint.user_endpoint.host)
        });
    let epoch = response.member_epoch;
    let (statuses, endpoints) = (statuses.collect::<String>(), endpoints.collect::<String>());
    format!("epoch={epoch}{tasks}{soon}{statuses}{endpoints}")
}

pub(crate) fn show_group(group: &DescribedGroup, name: impl Fn(&Str) -> String) -> String {
    if !group.error_code.is_none() {
        return format!("{}: {}", group.group_id, group.error_code.name());
    }
    let tasks = |assignment: &Assignment| {
        show_all([
            &assignment.active_tasks,
            &assignment.standby_tasks,
            &assignment.warmup_tasks,
        ])
    };
    let members = group.members.iter().map(|member| {
        let (has, target) = (tasks(&member.assignment), tasks(&member.target_assignment));
        let (id, epoch) = (name(&member.member_id), member.member_epoch);
        format!("{id}@{epoch} has [{has}] and is to have [{target}]")
    });
    let topology = group
        .topology
        .iter()
        .flat_map(|topology| topology.subtopologies.iter().flatten());
    let inner = topology.flat_map(|part| {
        part.repartition_source_topics
            .iter()
            .chain(&part.state_changelog_topics)
    });
    let inner = inner.map(|topic| format!("{}={}", topic.name, topic.partitions));
    format!(
        "{}: {} epoch={} {} [{}] {}",
        group.group_id,
        group.group_state,
        group.group_epoch,
        group.assignor_name.as_deref().unwrap_or_default(),
        inner.collect::<Vec<_>>().join(" "),
        members.collect::<Vec<_>>().join(", ")
    )
}

pub(crate) fn show_record(group: &Str, record: &StreamsRecord, name: impl Fn(&Str) -> String) -> String {
    let held = |lists: [&[stored::TaskIds]; 3]| {
        let lists = lists.into_iter().zip(["", "s", "w"]);
        let tasks = lists.flat_map(|(list, suffix)| {
            show(
                list.iter().map(|part| (&part.subtopology_id, &part.partitions)),
                suffix,
            )
        });
        tasks.collect::<Vec<_>>().join(" ")
    };
    let text = match record {
        StreamsRecord::Group(None) => "deleted".to_owned(),
        StreamsRecord::Group(Some(value)) => {
            format!(
                "epoch={} validated={}",
                value.epoch, value.validated_topology_epoch
            )
        }
        StreamsRecord::Member(id, None) => format!("{} is gone", name(id)),
        StreamsRecord::Member(id, Some(value)) => {
            format!("{} runs topology {}", name(id), value.topology_epoch)
        }
        StreamsRecord::Assignment(None) => "is not assigned".to_owned(),
        StreamsRecord::Assignment(Some(value)) => format!("assigned={}", value.assignment_epoch),
        StreamsRecord::Target(id, None) => format!("{} is to have nothing", name(id)),
        StreamsRecord::Target(id, Some(value)) => {
            let lists = [
                (&value.active_tasks, ""),
                (&value.standby_tasks, "s"),
                (&value.warmup_tasks, "w"),
            ];
            let tasks = lists.into_iter().flat_map(|(list, suffix)| {
                show(
                    list.iter().map(|part| (&part.subtopology_id, &part.partitions)),
                    suffix,
                )
            });
            format!(
                "{} is to have [{}]",
                name(id),
                tasks.collect::<Vec<_>>().join(" ")
            )
        }
        StreamsRecord::Current(id, None) => format!("{} has nothing", name(id)),
        StreamsRecord::Current(id, Some(value)) => {
            let has = held([&value.active_tasks, &value.standby_tasks, &value.warmup_tasks]);
            let gives = held([
                &value.active_tasks_pending_revocation,
                &value.standby_tasks_pending_revocation,
                &value.warmup_tasks_pending_revocation,
            ]);
            format!(
                "{}@{} has [{has}] and gives up [{gives}]",
                name(id),
                value.member_epoch
            )
        }
        StreamsRecord::Topology(None, _) => "has no topology".to_owned(),
        StreamsRecord::Topology(Some(value), _) => format!("topology {}", value.epoch),
    };
    format!("{group} (streams) {text}")
}

/// A small request must not make the coordinator keep much memory.
#[test]
fn the_fields_of_a_streams_member_are_bounded() {
    let mut world = World::new(GroupCoordinatorConfig::default(), 1);
    let mut ask = |change: &dyn Fn(&mut StreamsGroupHeartbeatRequest)| {
        let mut request = beat("g".into(), "m".into(), 0, &BTreeMap::new());
        change(&mut request);
        world.submit("c", 1, GroupRequest::StreamsGroupHeartbeat(request));
        let (_, response) = world.responses.pop().unwrap();
        let crate::coordinator::group::GroupResponse::StreamsGroupHeartbeat(response) = response else {
            panic!("{response:?}");
        };
        response.error_code
    };
    let tag = |key: String| KeyValue {
        key: key.into(),
        value: Str::EMPTY,
    };
    assert_eq!(ask(&|_| {}), ErrorCode::NONE);
    let invalid = ErrorCode::INVALID_REQUEST;
    assert_eq!(
        ask(&|request| request.process_id = Some("p".repeat(5_000).into())),
        invalid
    );
    let tags = || (0..21).map(|number| tag(number.to_string())).collect();
    assert_eq!(ask(&|request| request.client_tags = Some(tags())), invalid);
    assert_eq!(
        ask(&|request| request.group_id = "g".repeat(1_000).into()),
        invalid
    );
}
