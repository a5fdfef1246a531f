//! The pipeline that a leader asks for while it takes `acks=1`.

use super::idle::{beside_another, create, respond_without_news, take_fetch};
use super::*;
use crate::connection::pipeline::{PIPELINE_WANTED, is_pipelined};
use crate::peers::PeerCall;
use crate::tests::log::produce;

/// Responds to the Fetches that do not wait, without any delay. Returns the first one that waits for records.
fn take_waiting_fetch(follower: &mut Harness) -> PeerCall {
    loop {
        let (call, request) = take_fetch(follower);
        if request.max_wait_ms > 0 {
            return call;
        }
        respond_without_news(follower, &call);
    }
}

fn respond_with(follower: &mut Harness, call: &PeerCall, data: PartitionData) {
    let response = FetchResponse {
        session_id: 1,
        responses: vec![FetchableTopicResponse {
            topic_id: follower.state_machines.node.topic_id("t").0,
            partitions: vec![data],
            ..Default::default()
        }],
        ..Default::default()
    };
    follower.event(Event::Reply(call.reply(Ok(PeerResponse::Fetch(response)))));
    follower.pass_ms(10);
}

fn is_pipelined_fetch(call: &PeerCall) -> bool {
    matches!(&call.request, PeerRequest::Fetch(request) if is_pipelined(request))
}

#[test]
fn a_follower_on_a_fast_link_keeps_several_fetches_in_flight_only_after_a_batch_with_acks_1() {
    let mut leader = beside_another(&[]);
    create(&mut leader, "t", 1, &[1, 2]);
    let mut follower = beside_another(&[]);
    create(&mut follower, "t", 1, &[2, 1]);
    follower.pass_ms(200);

    let mut waiting = take_waiting_fetch(&mut follower);
    for (acks, base_offset) in [(-1, 0), (0, 2), (1, 4)] {
        leader.send(9, &produce(acks, &[(0, batch(&["a", "b"]))]));
        let copied = copy(&mut leader, 0..0, -1);
        assert_eq!(copied.error_code, ErrorCode::NONE);
        let expected = if acks == 1 { PIPELINE_WANTED } else { -1 };
        assert_eq!(copied.preferred_read_replica, expected, "acks={acks}");

        let data = PartitionData {
            preferred_read_replica: copied.preferred_read_replica,
            ..two_records(base_offset, 0)
        };
        respond_with(&mut follower, &waiting, data);
        waiting = take_waiting_fetch(&mut follower);
        assert_eq!(is_pipelined_fetch(&waiting), acks == 1, "acks={acks}");
        let further = follower.sent.iter().filter(|call| is_pipelined_fetch(call));
        let in_flight = 1 + further.count();
        let expected = if acks == 1 { 16 } else { 1 };
        assert_eq!(in_flight, expected, "acks={acks}");
    }

    let consumed = fetched(leader.call(11, &fetch(0, 0, 1)));
    assert_eq!(consumed.responses[0].partitions[0].preferred_read_replica, -1);
}
