//! A record without a second replica is committed once it is synced.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::create_topics::CreatableReplicaAssignment;
use klamm_protocol::messages::delete_groups::DeleteGroupsRequest;
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};

use super::fetch::fetch_of;
use super::following::register;
use super::groups::{commit, find_coordinator};
use super::log::{partitions_of, produce};
use super::power::is_synced_at_response;
use super::{Harness, batch, create_topic_request, expect_response};

/// Sends one record to t-`partition`, and returns the request's number.
fn send(harness: &mut Harness, acks: i16, partition: i32) -> u64 {
    harness.send(9, &produce(acks, &[(partition, batch(&["x"]))]))
}

/// A topic whose record with `acks=1` in the last partition waits for its turn in the paced syncs.
fn with_a_paced_record() -> (Harness, i32) {
    let mut harness = Harness::new(&[("log.dirs", "/a"), ("klamm.sync.rate", "1")]);
    harness.create_topic("t", 10, &[]);
    for partition in 0..10 {
        let request = send(&mut harness, 1, partition);
        assert!(harness.take_response(request).is_some());
    }
    assert_eq!(harness.log_of("t", 9).recovery_point(), 0);
    (harness, 9)
}

#[test]
fn acks_all_and_consumers_wait_for_the_sync_and_acks_one_does_not() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    send(&mut harness, -1, 0);
    let mut fetch = fetch_of(&[("t", &[0])], (0, -1));
    fetch.topics[0].partitions[0].fetch_offset = 1;
    fetch.max_wait_ms = 10_000;
    fetch.min_bytes = 1;
    harness.stall_io_queues();
    let leader_only = send(&mut harness, 1, 0);
    let all = send(&mut harness, -1, 0);
    let consumer = harness.send(12, &fetch);
    harness.step_io_queues();
    assert!(harness.take_response(leader_only).is_some());
    assert!(harness.take_response(all).is_none() && harness.take_response(consumer).is_none());
    harness.resume_io_queues();
    assert_eq!(
        partitions_of(harness.take_response(all).unwrap())[0].base_offset,
        2
    );
    assert!(!harness.first_records(consumer).is_empty());
}

#[test]
fn a_power_cut_takes_no_acknowledged_record_and_counts_as_no_loss() {
    for seed in 0..6 {
        let mut harness = Harness::new(&[]);
        harness.create_topic("t", 1, &[]);
        (0..10).for_each(|_| _ = send(&mut harness, -1, 0));
        let mut harness = harness.power_cut(seed);
        let next = send(&mut harness, -1, 0);
        assert_eq!(
            partitions_of(harness.take_response(next).unwrap())[0].base_offset,
            10
        );
        assert_eq!(harness.log_of("t", 0).leader_epochs().latest(), Some(1));
        assert!(harness.whole_snapshot().topics_with_reused_offsets.is_empty());
    }
}

#[test]
fn without_syncs_a_record_is_committed_once_it_is_written() {
    let mut harness = Harness::new(&[("klamm.sync.enable", "false")]);
    harness.create_topic("t", 1, &[]);
    let request = send(&mut harness, -1, 0);
    assert!(harness.take_response(request).is_some());
    assert_eq!(harness.log_of("t", 0).recovery_point(), 0);
}

#[test]
fn the_end_offset_includes_what_was_acknowledged_with_acks_one() {
    let (mut harness, partition_index) = with_a_paced_record();
    let request = ListOffsetsRequest {
        topics: vec![ListOffsetsTopic {
            name: "t".into(),
            partitions: vec![ListOffsetsPartition {
                partition_index,
                timestamp: -1,
                ..Default::default()
            }],
        }],
        ..Default::default()
    };
    let response = expect_response!(ListOffsets, harness.call(7, &request));
    assert_eq!(response.topics[0].partitions[0].offset, 1);
}

#[test]
fn a_consumer_does_not_wait_for_the_turn_of_a_paced_sync() {
    let (mut harness, partition) = with_a_paced_record();
    let mut fetch = fetch_of(&[("t", &[partition])], (0, -1));
    fetch.max_wait_ms = 10_000;
    fetch.min_bytes = 1;
    let consumer = harness.send(12, &fetch);
    assert!(!harness.first_records(consumer).is_empty());
}

#[test]
fn records_that_nobody_waits_for_are_committed_in_their_turn() {
    let (mut harness, partition) = with_a_paced_record();
    harness.pass_ms(3_000);
    assert_eq!(harness.log_of("t", partition).recovery_point(), 1);
}

#[test]
fn a_leader_syncs_once_it_is_alone_in_sync() {
    let mut harness = Harness::new(&[]);
    register(&mut harness);
    let mut request = create_topic_request("t", -1, &[]);
    request.topics[0].replication_factor = -1;
    request.topics[0].assignments = vec![CreatableReplicaAssignment {
        partition_index: 0,
        broker_ids: vec![1, 2],
    }];
    harness.call(7, &request);
    // Broker 2 sends no heartbeat, and leaves the ISR.
    harness.pass_ms(30_000);
    let request = send(&mut harness, -1, 0);
    assert_eq!(
        partitions_of(harness.take_response(request).unwrap())[0].error_code,
        ErrorCode::NONE
    );
    assert_eq!(harness.log_of("t", 0).recovery_point(), 1);
}

#[test]
fn a_groups_commit_and_its_deletion_are_synced_before_their_responses() {
    let mut harness = Harness::new(&[("offsets.topic.num.partitions", "1")]);
    harness.create_topic("t", 1, &[]);
    find_coordinator(&mut harness);
    assert!(is_synced_at_response(&mut harness, "any", 7, &commit(1)));
    let deletion = DeleteGroupsRequest {
        groups_names: vec!["g".into()],
    };
    assert!(is_synced_at_response(&mut harness, "any", 2, &deletion));
}
