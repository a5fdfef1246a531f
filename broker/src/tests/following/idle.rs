//! What a broker does while nothing happens, and when one partition changes.

use std::sync::Arc;

use super::*;
use crate::connection::pipeline::{IDLE, is_pipelined};
use crate::peers::PeerCall;

/// A node beside broker 2.
pub(super) fn beside_another(settings: &[(&str, &str)]) -> Harness {
    let mut harness = Harness::new(&[&[("broker.session.timeout.ms", "600000")], settings].concat());
    register(&mut harness);
    harness
}

pub(super) fn create(harness: &mut Harness, topic: &'static str, partitions: i32, replicas: &[i32]) {
    let mut request = create_topic_request(topic, -1, &[]);
    request.topics[0].replication_factor = -1;
    let assignments = (0..partitions).map(|partition_index| CreatableReplicaAssignment {
        partition_index,
        broker_ids: replicas.to_vec(),
    });
    request.topics[0].assignments = assignments.collect();
    let created = expect_response!(CreateTopics, harness.call(7, &request));
    assert_eq!(created.topics[0].error_code, ErrorCode::NONE);
}

/// Takes the oldest Fetch that the node has sent.
pub(super) fn take_fetch(harness: &mut Harness) -> (PeerCall, FetchRequest) {
    let is_fetch = |call: &PeerCall| call.channel == Channel::Replica;
    let position = harness.sent.iter().position(is_fetch).expect("a Fetch was sent");
    let call = harness.sent.remove(position);
    let PeerRequest::Fetch(request) = &call.request else {
        panic!("no Fetch")
    };
    let request = request.clone();
    (call, request)
}

pub(super) fn respond_without_news(harness: &mut Harness, call: &PeerCall) {
    let response = FetchResponse {
        session_id: 1,
        ..Default::default()
    };
    harness.event(Event::Reply(call.reply(Ok(PeerResponse::Fetch(response)))));
}

/// Lets a follower's first Fetches wait in vain, and returns the next one.
fn fetch_after_idleness(harness: &mut Harness) -> (PeerCall, FetchRequest) {
    create(harness, "t", 1, &[2, 1]);
    for _ in 0..3 {
        harness.pass_ms(500);
        respond_to_probes(harness);
        let (call, _) = take_fetch(harness);
        respond_without_news(harness, &call);
    }
    take_fetch(harness)
}

#[test]
fn an_idle_follower_waits_long_unless_a_setting_forbids_it() {
    for (setting, wait_ms, timeout_ms) in [
        (None, 5_000, 10_500),
        (Some(("replica.fetch.wait.max.ms", "500")), 500, 10_500),
        (Some(("replica.lag.time.max.ms", "6000")), 2_000, 10_500),
        (Some(("replica.socket.timeout.ms", "1500")), 1_000, 2_000),
    ] {
        let (call, request) = fetch_after_idleness(&mut beside_another(setting.as_slice()));
        assert_eq!(request.max_wait_ms, wait_ms, "{setting:?}");
        assert_eq!(call.timeout_ms, timeout_ms, "{setting:?}");
        assert_eq!(request.rack_id == IDLE, wait_ms > 500);
    }
}

#[test]
fn a_new_partition_ends_the_long_wait_of_its_fetcher() {
    let mut harness = beside_another(&[("klamm.shards", "1")]);
    let (idle_call, _) = fetch_after_idleness(&mut harness);
    create(&mut harness, "u", 1, &[2, 1]);
    harness.pass_ms(1);
    let (urgent_call, urgent) = take_fetch(&mut harness);
    assert!(is_pipelined(&urgent) && urgent.max_wait_ms == 0);
    respond_without_news(&mut harness, &idle_call);
    respond_without_news(&mut harness, &urgent_call);
    let (_, next) = take_fetch(&mut harness);
    assert_eq!((next.topics.len(), next.max_wait_ms), (1, 500));
}

#[test]
fn an_idle_broker_has_few_ticks() {
    let mut harness = beside_another(&[]);
    harness.pass_ms(2_000);
    let (end_ms, mut ticks) = (harness.now.elapsed_ms + 6_000, 0);
    while harness.now.elapsed_ms < end_ms {
        let deadline_ms = harness.state_machines.node.next_deadline_ms().unwrap();
        let pause_ms = deadline_ms - harness.now.elapsed_ms;
        assert!(pause_ms <= 300, "a heartbeat is due every 300 ms");
        harness.pass_ms(pause_ms);
        ticks += 1;
    }
    assert!(ticks <= 40, "{ticks} ticks in 6 s");
}

#[test]
fn a_change_of_one_partition_leaves_the_others_of_its_topic_alone() {
    let mut harness = beside_another(&[("klamm.shards", "1")]);
    create(&mut harness, "t", 20, &[2, 1]);
    harness.pass_ms(100);
    let key = LogKey {
        topic_id: harness.state_machines.node.topic_id("t"),
        partition: 0,
    };
    let replicas = harness.state_machines.node.replicas_mut();
    let before = replicas.shard_of_mut(&key).recent.now();
    assign(&mut harness);
    let recent = &harness.state_machines.node.replicas().shard_of(&key).recent;
    assert_eq!(Vec::from_iter(recent.since(before)), [key]);
}

#[test]
fn the_settings_of_another_broker_are_no_reason_to_resolve_any_here() {
    const BROKER: i8 = 4;
    let mut harness = beside_another(&[]);
    for (broker, is_own) in [("1", true), ("2", false), ("", true)] {
        let before = Arc::clone(harness.state_machines.node.config());
        let code = alter(&mut harness, BROKER, broker, "message.max.bytes", Some("500000"));
        assert_eq!(code, ErrorCode::NONE);
        let after = harness.state_machines.node.config();
        assert_eq!(!Arc::ptr_eq(&before, after), is_own, "broker {broker:?}");
    }
}
