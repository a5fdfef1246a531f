//! A request that creates a topic waits briefly for it.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};

use super::groups::{commit, find_coordinator};
use super::{CLIENT, Harness, expect_response};
use crate::metadata::internal_topics::CREATION_WAIT_MS;
use crate::{Event, IoQueueId};

fn naming(name: &'static str) -> MetadataRequest {
    let topic = MetadataRequestTopic {
        name: Some(name.into()),
        ..Default::default()
    };
    MetadataRequest {
        topics: Some(vec![topic]),
        ..Default::default()
    }
}

/// A node whose controller commits nothing before [`Harness::resume_io_queues`].
fn with_hanging_controller() -> Harness {
    let mut harness = Harness::new(&[]);
    harness.stalled.entry(IoQueueId::METADATA).or_default();
    harness
}

#[test]
fn every_request_that_names_a_new_topic_gets_its_partitions() {
    let mut harness = with_hanging_controller();
    let waiting = [0, 6, 13].map(|version| harness.send(version, &naming("t")));
    harness.pass_ms(CREATION_WAIT_MS / 2);
    harness.resume_io_queues();
    for sequence in waiting {
        let topic = &expect_response!(Metadata, harness.take_response(sequence).unwrap()).topics[0];
        assert_eq!(topic.error_code, ErrorCode::NONE);
        assert_eq!(topic.partitions[0].leader_id, 1);
    }
}

#[test]
fn a_controller_that_hangs_delays_the_requests_for_a_topic_only_once() {
    let mut harness = with_hanging_controller();
    let waiting = harness.send(12, &naming("t"));
    harness.pass_ms(CREATION_WAIT_MS + 50);
    let first = harness.take_response(waiting).unwrap();
    for response in [first, harness.call(12, &naming("t"))] {
        let code = expect_response!(Metadata, response).topics[0].error_code;
        assert_eq!(code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    }
}

#[test]
fn a_refused_creation_ends_the_wait() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("a.b", 1, &[]);
    let colliding = expect_response!(Metadata, harness.call(12, &naming("a_b")));
    assert_eq!(
        colliding.topics[0].error_code,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
    );
}

#[test]
fn a_topic_is_created_although_its_client_has_not_waited() {
    let mut harness = with_hanging_controller();
    let waiting = harness.send(12, &naming("t"));
    harness.event(Event::Disconnected(CLIENT));
    harness.resume_io_queues();
    assert!(harness.take_response(waiting).is_none());
    assert_eq!(harness.state_machines.node.image().topic_count(), 1);
}

#[test]
fn the_first_request_for_each_kind_of_coordinator_finds_it() {
    let mut harness = Harness::new(&[]);
    for key_type in 0..=2 {
        let request = FindCoordinatorRequest {
            key_type,
            coordinator_keys: vec!["k".into()],
            ..Default::default()
        };
        let found = &expect_response!(FindCoordinator, harness.call(6, &request)).coordinators[0];
        assert_eq!((found.error_code, found.node_id), (ErrorCode::NONE, 1));
    }
}

#[test]
fn the_first_group_and_the_first_transaction_wait_for_their_coordinators_logs() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    harness.unopened = Some(Vec::new());
    assert_eq!(find_coordinator(&mut harness), ErrorCode::NONE);
    let find = FindCoordinatorRequest {
        key: "x".into(),
        key_type: 1,
        ..Default::default()
    };
    harness.call(2, &find);
    let init = InitProducerIdRequest {
        transactional_id: Some("x".into()),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    let committing = harness.send(7, &commit(42));
    let initializing = harness.send(4, &init);
    harness.open_logs();
    let committed = expect_response!(OffsetCommit, harness.take_response(committing).unwrap());
    assert_eq!(committed.topics[0].partitions[0].error_code, ErrorCode::NONE);
    let initialized = expect_response!(InitProducerId, harness.take_response(initializing).unwrap());
    assert_eq!(initialized.error_code, ErrorCode::NONE);
}
