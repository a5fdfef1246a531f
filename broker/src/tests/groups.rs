//! Groups, from finding a coordinator to offsets that survive a crash.

use klamm_protocol::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use klamm_protocol::messages::delete_topics::DeleteTopicsRequest;
use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::messages::list_groups::ListGroupsRequest;
use klamm_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use klamm_protocol::{ErrorCode, Str};

use super::log::{partitions_of, produce_to};
use super::settings::alter;
use super::{CLIENT, Harness, batch, expect_response};

pub(super) fn find_coordinator(harness: &mut Harness) -> ErrorCode {
    let request = FindCoordinatorRequest {
        key: "g".into(),
        ..Default::default()
    };
    expect_response!(FindCoordinator, harness.call(2, &request)).error_code
}

pub(super) fn commit(offset: i64) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition {
        committed_offset: offset,
        committed_metadata: Some("m".into()),
        ..Default::default()
    };
    OffsetCommitRequest {
        group_id: "g".into(),
        generation_id_or_member_epoch: -1,
        topics: vec![OffsetCommitRequestTopic {
            name: "t".into(),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub(super) fn fetch_committed(harness: &mut Harness) -> Result<i64, ErrorCode> {
    let topic = OffsetFetchRequestTopic {
        name: "t".into(),
        partition_indexes: vec![0],
    };
    let request = OffsetFetchRequest {
        group_id: "g".into(),
        topics: Some(vec![topic]),
        ..Default::default()
    };
    let response = expect_response!(OffsetFetch, harness.call(5, &request));
    match response.error_code {
        ErrorCode::NONE => Ok(response.topics[0].partitions[0].committed_offset),
        code => Err(code),
    }
}

fn committed(harness: &mut Harness) -> i64 {
    fetch_committed(harness).expect("the coordinator serves")
}

#[test]
fn a_coordinator_whose_log_is_not_open_yet_is_loading() {
    let mut harness = Harness::new(&[("offsets.topic.num.partitions", "3")]);
    harness.create_topic("t", 1, &[]);
    find_coordinator(&mut harness);
    harness.call(7, &commit(42));
    let mut harness = harness.restart_slowly();
    assert_eq!(
        find_coordinator(&mut harness),
        ErrorCode::NONE,
        "it is this broker"
    );
    assert_eq!(
        fetch_committed(&mut harness),
        Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    );
    harness.begin();
    assert_eq!(committed(&mut harness), 42);
}

#[test]
fn asking_for_a_coordinator_creates_its_topic() {
    let mut harness = Harness::new(&[("offsets.topic.num.partitions", "3")]);
    assert_eq!(find_coordinator(&mut harness), ErrorCode::NONE);
    assert_eq!(fetch_committed(&mut harness), Ok(-1));
}

#[test]
fn a_commit_gets_a_response_when_it_is_written_and_survives_a_crash() {
    let mut harness = Harness::new(&[("offsets.topic.num.partitions", "3")]);
    harness.create_topic("t", 1, &[]);
    find_coordinator(&mut harness);
    harness.stall_io_queues();
    let request = harness.send(7, &commit(42));
    assert!(
        harness.take_response(request).is_none(),
        "its record is not written"
    );
    harness.resume_io_queues();
    let response = expect_response!(OffsetCommit, harness.take_response(request).expect("written"));
    assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::NONE);
    assert_eq!(committed(&mut harness), 42);
    let mut harness = harness.restart();
    assert_eq!(committed(&mut harness), 42);
}

/// The coordinator learns of deleted topics only once it is loaded.
#[test]
fn offsets_are_not_those_of_a_topic_that_was_deleted_while_the_coordinator_was_loading() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    find_coordinator(&mut harness);
    harness.call(8, &commit(5));
    assert_eq!(committed(&mut harness), 5);

    let mut harness = harness.restart_slowly();
    let delete = DeleteTopicsRequest {
        topic_names: vec!["t".into()],
        timeout_ms: 1_000,
        ..Default::default()
    };
    harness.call(3, &delete);
    harness.send(7, &super::create_topic_request("t", 1, &[]));
    harness.begin();
    assert_eq!(committed(&mut harness), -1);
}

/// Other requests get their turn while a coordinator replays a long log.
#[test]
fn a_coordinator_loads_its_log_in_short_steps() {
    const PARTITIONS: i32 = 25;
    const STEP_BYTES: usize = 256 << 10;
    let mut harness = Harness::new(&[("offsets.topic.num.partitions", "1")]);
    harness.create_topic("t", PARTITIONS, &[]);
    find_coordinator(&mut harness);
    for offset in 0..10 {
        let mut request = commit(offset);
        let partition = OffsetCommitRequestPartition {
            committed_metadata: Some("m".repeat(4_000).into()),
            ..request.topics[0].partitions[0].clone()
        };
        request.topics[0].partitions = (0..PARTITIONS)
            .map(|partition_index| OffsetCommitRequestPartition {
                partition_index,
                ..partition.clone()
            })
            .collect();
        let response = expect_response!(OffsetCommit, harness.call(7, &request));
        assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::NONE);
    }
    let mut harness = harness.restart();
    let read: usize = harness.read_bytes.iter().sum();
    assert!(read > 3 * STEP_BYTES, "{read} bytes were read");
    assert!(harness.read_bytes.iter().all(|bytes| *bytes <= STEP_BYTES));
    assert_eq!(committed(&mut harness), 9);
}

/// All other requests wait while a filter is compared with every group.
#[test]
#[allow(clippy::disallowed_types, reason = "what it takes is what matters here")]
fn long_filters_of_groups_cost_no_more_for_each_group() {
    let mut harness = Harness::new(&[("offsets.topic.num.partitions", "1")]);
    harness.create_topic("t", 1, &[]);
    find_coordinator(&mut harness);
    let states = |count: u32| ListGroupsRequest {
        states_filter: (0..count)
            .map(|number| format!("{number:05}").into())
            .chain([Str::from("Empty")])
            .collect(),
        ..Default::default()
    };
    let took = |harness: &mut Harness, filters: u32, groups: usize| {
        let once = |_| {
            let began = std::time::Instant::now();
            let response = expect_response!(ListGroups, harness.call(4, &states(filters)));
            assert_eq!(response.groups.len(), groups);
            began.elapsed()
        };
        (0..3).map(once).min().expect("it ran three times")
    };
    harness.call(7, &commit(0));
    let many_filters = took(&mut harness, 100_000, 1);
    for group in 1..2_000 {
        let request = OffsetCommitRequest {
            group_id: format!("group-{group}").into(),
            ..commit(0)
        };
        harness.call(7, &request);
    }
    let many_groups = took(&mut harness, 0, 2_000);
    let both = took(&mut harness, 100_000, 2_000);
    assert!(
        both < 10 * (many_filters + many_groups),
        "{many_filters:?} and {many_groups:?} alone, {both:?} together"
    );
}

#[test]
fn a_connection_whose_small_requests_make_groups_write_much_has_to_pause() {
    let mut harness = Harness::new(&[("offsets.topic.num.partitions", "1")]);
    harness.create_topic("t", 1, &[]);
    find_coordinator(&mut harness);
    let joining = ConsumerGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 1_000,
        instance_id: Some("i".repeat(30_000).into()),
        rack_id: Some("r".repeat(30_000).into()),
        subscribed_topic_names: Some(vec!["t".into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let member_epoch = expect_response!(ConsumerGroupHeartbeat, harness.call(1, &joining)).member_epoch;
    let held_at = (0..1_000).find(|number| {
        let change = ConsumerGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: "m".into(),
            member_epoch,
            rebalance_timeout_ms: 2_000 + number,
            ..Default::default()
        };
        let response = expect_response!(ConsumerGroupHeartbeat, harness.call(1, &change));
        assert_eq!(response.error_code, ErrorCode::NONE);
        !harness.held.is_empty()
    });
    assert!(
        held_at.is_some_and(|number| (300..500).contains(&number)),
        "{held_at:?}"
    );
}

#[test]
fn no_client_writes_into_the_topic_of_a_coordinator() {
    let mut harness = Harness::new(&[("offsets.topic.num.partitions", "1")]);
    find_coordinator(&mut harness);
    let junk = produce_to("__consumer_offsets", -1, &[(0, batch(&["junk"]))]);
    let sequence = harness.send_as(CLIENT, "__admin_client", 9, &junk);
    let response = partitions_of(harness.take_response(sequence).unwrap());
    assert_eq!(response[0].error_code, ErrorCode::INVALID_TOPIC_EXCEPTION);
    let mirror = alter(
        &mut harness,
        2,
        "__consumer_offsets",
        "klamm.mirror.source",
        Some("cluster/topic"),
    );
    assert_eq!(mirror, ErrorCode::INVALID_CONFIG);
}

#[test]
fn empty_topics_do_not_pad_a_commit_with_a_long_group_id() {
    let mut harness = Harness::new(&[("offsets.topic.num.partitions", "1")]);
    harness.create_topic("t", 1, &[]);
    find_coordinator(&mut harness);
    let mut request = commit(1);
    request.group_id = "g".repeat(30_000).into();
    request
        .topics
        .extend((0..900).map(|number| OffsetCommitRequestTopic {
            name: number.to_string().into(),
            ..Default::default()
        }));
    let response = expect_response!(OffsetCommit, harness.call(7, &request));
    assert_eq!(
        response.topics[0].partitions[0].error_code,
        ErrorCode::INVALID_COMMIT_OFFSET_SIZE
    );
}
