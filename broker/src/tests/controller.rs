//! Requests that wait for the controller.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::messages::describe_quorum::{DescribeQuorumRequest, PartitionData, TopicData};

use super::{Harness, answered};
use crate::{ConnectionId, Event, LaneId};

fn create(name: String) -> CreateTopicsRequest {
    CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: name.into(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        }],
        timeout_ms: 0,
        ..Default::default()
    }
}

#[test]
fn a_timeout_of_0_still_leaves_time_for_the_controller() {
    let mut harness = Harness::new(&[]);
    harness.stalled.entry(LaneId::METADATA).or_default();
    let asked = harness.send(5, &create("t".into()));
    harness.pass_ms(900);
    harness.resume_lanes();
    let answer = answered!(CreateTopics, harness.answer(asked).unwrap());
    assert_eq!(answer.topics[0].error_code, ErrorCode::NONE);
}

#[test]
fn requests_count_for_the_controllers_backlog_until_they_are_decided_even_if_their_clients_are_gone() {
    let mut harness = Harness::new(&[]);
    harness.stalled.entry(LaneId::METADATA).or_default();
    for number in 0..1_024 {
        let connection = ConnectionId(100 + number);
        harness.connect(connection);
        let asked = harness.send_as(connection, "flood", 5, &create("t".into()));
        assert!(harness.answer(asked).is_none(), "{number}");
        harness.event(Event::Disconnected(connection));
    }
    harness.pass_ms(2_000);
    let code = |harness: &mut Harness| {
        answered!(CreateTopics, harness.ask(5, &create("u".into()))).topics[0].error_code
    };
    assert_eq!(code(&mut harness), ErrorCode::REQUEST_TIMED_OUT);
    harness.resume_lanes();
    assert_eq!(code(&mut harness), ErrorCode::NONE);
}

#[test]
fn the_quorum_is_described_in_every_version() {
    let mut harness = Harness::new(&[]);
    let request = DescribeQuorumRequest {
        topics: vec![TopicData {
            topic_name: "__cluster_metadata".into(),
            partitions: vec![PartitionData { partition_index: 0 }],
        }],
    };
    for version in 0..=2 {
        let answer = answered!(DescribeQuorum, harness.ask(version, &request));
        assert_eq!(answer.topics[0].partitions[0].current_voters[0].replica_id, 1);
    }
}
