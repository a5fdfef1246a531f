//! Share groups whose share coordinator is another broker, which the test plays.

use klamm_client::connection::ConnectionError;
use klamm_protocol::messages::create_topics::CreatableReplicaAssignment;

use super::*;
use crate::peers::{Channel, PeerRequest, PeerResponse};
use crate::tests::create_topic_request;
use crate::tests::following::register;

/// A response without an error, for one partition.
macro_rules! success {
    ($api:ident, $topic_id:expr) => {{
        let mut response = PeerResponse::$api(Default::default());
        if let PeerResponse::$api(reply) = &mut response {
            reply.results.push(Default::default());
            reply.results[0].topic_id = $topic_id;
            reply.results[0].partitions.push(Default::default());
        }
        Ok(response)
    }};
}

/// Plays the coordinator for some time, and returns its reads and writes. Writes get a response only if it `stores`.
/// Reads find the state at `start_offset`.
fn coordinate(harness: &mut Harness, ms: u64, stores: bool, start_offset: i64) -> Vec<&'static str> {
    let mut seen = Vec::new();
    for _ in 0..ms / 100 {
        for call in std::mem::take(&mut harness.sent) {
            let response = match &call.request {
                _ if call.channel != Channel::Coordinator => continue,
                PeerRequest::ReadShareGroupState(request) => {
                    seen.push("read");
                    let mut response = success!(ReadShareGroupState, request.topics[0].topic_id);
                    if let Ok(PeerResponse::ReadShareGroupState(response)) = &mut response {
                        response.results[0].partitions[0].start_offset = start_offset;
                    }
                    response
                }
                PeerRequest::WriteShareGroupState(request) => {
                    seen.push("write");
                    match stores {
                        true => success!(WriteShareGroupState, request.topics[0].topic_id),
                        false => Err(ConnectionError::Closed),
                    }
                }
                PeerRequest::InitializeShareGroupState(request) => {
                    success!(InitializeShareGroupState, request.topics[0].topic_id)
                }
                other => panic!("{other:?}"),
            };
            harness.event(Event::Reply(call.reply(response)));
        }
        harness.pass_ms(100);
    }
    seen
}

/// What the coordinator sees from a write on that is given up, when it has the state at `start_offset`.
fn after_unanswered_write(start_offset: i64) -> Vec<&'static str> {
    let mut harness = harness_with(&[
        ("broker.session.timeout.ms", "600000"),
        ("offsets.topic.replication.factor", "1"),
        ("share.coordinator.state.topic.replication.factor", "1"),
    ]);
    register(&mut harness);
    let mut request = create_topic_request(SHARE_STATE, -1, &[]);
    request.topics[0].replication_factor = -1;
    request.topics[0].assignments = vec![CreatableReplicaAssignment {
        partition_index: 0,
        broker_ids: vec![2],
    }];
    harness.call(7, &request);
    produce(&mut harness, &["work"]);
    let mut epoch = 0;
    let mut poll = |harness: &mut Harness, acknowledgements: &[Acknowledgement], ms, stores, start_offset| {
        let request = fetch_request(harness, "one", epoch, acknowledgements);
        epoch += 1;
        harness.send(1, &request);
        coordinate(harness, ms, stores, start_offset)
    };
    assert_eq!(poll(&mut harness, &[], 1_000, true, 0), ["read"]);
    let mut seen = poll(&mut harness, &[(0, 0, ACCEPT)], 12_000, false, start_offset);
    seen.extend(poll(&mut harness, &[], 1_000, true, start_offset));
    seen.extend(poll(&mut harness, &[], 1_000, true, start_offset));
    seen.dedup();
    seen
}

#[test]
fn a_write_without_a_response_is_repeated_before_the_state_is_used_again() {
    let seen = after_unanswered_write(0);
    assert!(seen.starts_with(&["write", "read", "write", "read"]), "{seen:?}");
}

#[test]
fn it_is_not_repeated_for_a_group_that_was_created_again() {
    let seen = after_unanswered_write(-1);
    assert_eq!(seen.iter().filter(|one| **one == "read").count(), 1, "{seen:?}");
}
