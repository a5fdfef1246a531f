//! A coordinator whose records did not reach its log is loaded again, but not for ever within one event.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::offset_commit::OffsetCommitRequestPartition;
use klamm_storage::sys::memory::Fault;

use super::groups::{commit, fetch_committed, find_coordinator};
use super::settings::alter;
use super::{Harness, expect_response};
use crate::Event;
use crate::metadata::internal_topics::TRANSACTION_STATE;

/// A broker whose coordinators make batches that are larger than the segments of their logs.
fn with_small_segments() -> Harness {
    let mut harness = Harness::new(&[
        ("message.max.bytes", "4000000"),
        ("offsets.topic.num.partitions", "1"),
        ("offsets.topic.segment.bytes", "1048576"),
    ]);
    harness.create_topic(
        TRANSACTION_STATE,
        1,
        &[("cleanup.policy", "compact"), ("segment.bytes", "1048576")],
    );
    find_coordinator(&mut harness);
    harness
}

fn init(harness: &mut Harness, transactional_id: &str) -> ErrorCode {
    let request = InitProducerIdRequest {
        transactional_id: Some(transactional_id.into()),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    expect_response!(InitProducerId, harness.call(4, &request)).error_code
}

/// Lets the broker begin to stop while a write is queued, which then finds no space.
fn lose_write_while_stopping(harness: &mut Harness) {
    harness.event(Event::Shutdown);
    harness.disk.fail_call(harness.disk.calls(), Fault::NoSpace);
    harness.resume_io_queues();
    assert_eq!(harness.disk.struck(), 1);
}

#[test]
fn a_broker_that_stops_does_not_load_its_groups_again() {
    let mut harness = with_small_segments();
    harness.create_topic("t", 1, &[]);
    harness.call(7, &commit(1));
    harness.stall_io_queues();
    harness.send(7, &commit(2));
    lose_write_while_stopping(&mut harness);
    assert_eq!(fetch_committed(&mut harness), Err(ErrorCode::NOT_COORDINATOR));
}

/// After a crash, each load writes that producer epochs may be lost. A closed log refuses that.
#[test]
fn a_broker_that_stops_does_not_load_its_transactions_again() {
    let mut harness = with_small_segments();
    assert_eq!(init(&mut harness, "x"), ErrorCode::NONE);
    let mut harness = harness.restart_slowly();
    harness.stall_io_queues();
    harness.begin();
    lose_write_while_stopping(&mut harness);
    assert_eq!(init(&mut harness, "x"), ErrorCode::NOT_COORDINATOR);
    harness.pass_ms(2_000);
    assert!(harness.stopped);
}

#[test]
fn groups_are_loaded_again_a_second_after_their_log_has_refused_a_batch() {
    let mut harness = with_small_segments();
    harness.create_topic("t", 300, &[]);
    harness.call(7, &commit(1));
    let mut large = commit(2);
    let partitions = (0..300).map(|partition_index| OffsetCommitRequestPartition {
        partition_index,
        committed_offset: 2,
        committed_metadata: Some("m".repeat(4_000).into()),
        ..Default::default()
    });
    large.topics[0].partitions = partitions.collect();
    let refused = expect_response!(OffsetCommit, harness.call(7, &large));
    assert_eq!(
        refused.topics[0].partitions[0].error_code,
        ErrorCode::NOT_COORDINATOR
    );
    assert_eq!(
        fetch_committed(&mut harness),
        Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    );
    harness.pass_ms(1_000);
    assert_eq!(fetch_committed(&mut harness), Ok(1));
}

#[test]
fn a_log_that_refuses_the_records_of_each_load_holds_up_only_its_coordinator() {
    let mut harness = with_small_segments();
    for number in 0..40 {
        assert_eq!(init(&mut harness, &format!("{number:030000}")), ErrorCode::NONE);
    }
    let mut harness = harness.restart();
    harness.pass_ms(2_500);
    assert_eq!(init(&mut harness, "x"), ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    let altered = alter(
        &mut harness,
        2,
        TRANSACTION_STATE,
        "segment.bytes",
        Some("4000000"),
    );
    assert_eq!(altered, ErrorCode::NONE);
    harness.pass_ms(1_000);
    assert_eq!(init(&mut harness, "x"), ErrorCode::NONE);
}
