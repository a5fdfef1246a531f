//! What clients are told of brokers and leaders while a second broker, whose part the test plays, fails or stops.

use klamm_client::connection::ConnectionError;
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::api_versions::ApiVersionsRequest;
use klamm_protocol::messages::broker_heartbeat::BrokerHeartbeatRequest;
use klamm_protocol::messages::create_topics::CreatableReplicaAssignment;
use klamm_protocol::messages::describe_cluster::DescribeClusterRequest;
use klamm_protocol::messages::describe_topic_partitions::DescribeTopicPartitionsRequest;
use klamm_protocol::messages::end_txn::EndTxnRequest;
use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use klamm_security::Identity;

use super::following::{register, tell};
use super::log::{fetch, fetched, produce_to};
use super::{CLIENT, Harness, batch, create_topic_request, expect_response};
use crate::control_plane::held::NEW_LEADERS_MS;
use crate::control_plane::workarounds::stop_delay::STOP_DELAY_MS;
use crate::metadata::internal_topics::CONSUMER_OFFSETS;
use crate::metadata::unreachable_brokers::{LOST_MS, STAYS_LISTED_MS, SUCCESSOR_WAIT_MS};
use crate::peers::Channel;
use crate::{ConnectionInfo, Event};

/// A node beside broker 2, with a topic whose partitions have these replicas. No session times out.
fn beside_broker_2(topic: &str, replicas: &[&[i32]], settings: &[(&str, &str)]) -> Harness {
    let mut harness = Harness::new(&[&[("broker.session.timeout.ms", "60000")], settings].concat());
    register(&mut harness);
    let mut request = create_topic_request(topic, -1, &[]);
    let assignments = replicas.iter().zip(0..);
    let assignments = assignments.map(|(ids, partition_index)| CreatableReplicaAssignment {
        partition_index,
        broker_ids: ids.to_vec(),
    });
    request.topics[0].replication_factor = -1;
    request.topics[0].assignments = assignments.collect();
    let created = expect_response!(CreateTopics, harness.call(7, &request));
    assert_eq!(created.topics[0].error_code, ErrorCode::NONE);
    harness.pass_ms(200);
    harness
}

/// Sends a heartbeat of a broker that has all metadata.
fn heartbeat(harness: &mut Harness, broker_id: i32, wants: BrokerHeartbeatRequest) {
    let node = &harness.state_machines.node;
    let request = BrokerHeartbeatRequest {
        broker_id,
        broker_epoch: node.image().broker(BrokerId(broker_id)).unwrap().epoch,
        current_metadata_offset: node.metadata_index().cast_signed(),
        ..wants
    };
    tell(harness, 1, &request);
}

fn fence(harness: &mut Harness, broker_id: i32) {
    let wants = BrokerHeartbeatRequest {
        want_fence: true,
        ..Default::default()
    };
    heartbeat(harness, broker_id, wants);
}

fn shut_down_broker_2(harness: &mut Harness) {
    for _ in 0..2 {
        let wants = BrokerHeartbeatRequest {
            want_shut_down: true,
            ..Default::default()
        };
        heartbeat(harness, 2, wants);
        heartbeat(harness, 1, BrokerHeartbeatRequest::default());
    }
    let image = harness.state_machines.node.image();
    assert!(image.broker(BrokerId(2)).unwrap().fenced);
}

/// Fails the Fetches that the node has sent to broker 2.
fn lose_broker_2(harness: &mut Harness) {
    let sent = std::mem::take(&mut harness.sent);
    for call in sent.iter().filter(|call| call.channel == Channel::Replica) {
        harness.event(Event::Reply(call.reply(Err(ConnectionError::Closed))));
    }
}

fn request_for_t() -> MetadataRequest {
    let topic = MetadataRequestTopic {
        name: Some("t".into()),
        ..Default::default()
    };
    MetadataRequest {
        topics: Some(vec![topic]),
        ..Default::default()
    }
}

fn metadata(harness: &mut Harness, version: i16) -> MetadataResponse {
    expect_response!(Metadata, harness.call(version, &request_for_t()))
}

/// The listed brokers and the controller, on which all versions of Metadata and DescribeCluster have to agree.
fn listed(harness: &mut Harness) -> (Vec<i32>, i32) {
    let first = metadata(harness, 1);
    let ids = Vec::from_iter(first.brokers.iter().map(|broker| broker.node_id));
    for version in 0..=13 {
        assert_eq!(metadata(harness, version).brokers, first.brokers, "{version}");
    }
    for version in 0..=2 {
        let request = DescribeClusterRequest::default();
        let cluster = expect_response!(DescribeCluster, harness.call(version, &request));
        let unfenced = cluster.brokers.iter().filter(|broker| !broker.is_fenced);
        assert_eq!(Vec::from_iter(unfenced.map(|broker| broker.broker_id)), ids);
        assert_eq!(cluster.controller_id, first.controller_id);
    }
    (ids, first.controller_id)
}

#[test]
fn a_fenced_broker_loses_its_partitions_at_once_and_stays_listed_as_long_as_in_kafka() {
    let mut harness = beside_broker_2("t", &[&[2, 1]], &[]);
    fence(&mut harness, 2);
    let partition = &metadata(&mut harness, 12).topics[0].partitions[0];
    assert_eq!((partition.leader_id, &partition.offline_replicas), (1, &vec![2]));
    let with_fenced = DescribeClusterRequest {
        include_fenced_brokers: true,
        ..Default::default()
    };
    let cluster = expect_response!(DescribeCluster, harness.call(2, &with_fenced));
    assert!(cluster.brokers[1].is_fenced);
    harness.pass_ms(STAYS_LISTED_MS - 1);
    assert_eq!(listed(&mut harness), (vec![1, 2], 1));
    harness.pass_ms(1);
    assert_eq!(listed(&mut harness), (vec![1], 1));
}

#[test]
fn a_broker_that_is_fenced_again_stays_listed_for_the_whole_time_again() {
    let mut harness = beside_broker_2("t", &[&[2, 1]], &[]);
    for _ in 0..2 {
        heartbeat(&mut harness, 2, BrokerHeartbeatRequest::default());
        fence(&mut harness, 2);
        harness.pass_ms(STAYS_LISTED_MS - 1);
        assert_eq!(listed(&mut harness).0, [1, 2]);
    }
}

#[test]
fn klamms_own_client_is_not_told_of_a_fenced_broker() {
    let mut harness = beside_broker_2("t", &[&[2, 1]], &[]);
    let mut client = klamm_client::connection::ConnectionStateMachine::<()>::new("any".into());
    let greeting = bytes::Bytes::from(client.greet().unwrap().concat()).slice(4..);
    let crate::codec::Request::ApiVersions(greeting) = crate::codec::decode(greeting).unwrap().request else {
        panic!("a client begins with ApiVersions");
    };
    harness.call::<ApiVersionsRequest>(3, &greeting);
    fence(&mut harness, 2);
    assert_eq!(listed(&mut harness), (vec![1], 1));
}

#[test]
fn a_broker_that_has_shut_down_leaves_at_once_unless_no_broker_would_be_left() {
    let mut harness = beside_broker_2("t", &[&[2, 1]], &[]);
    shut_down_broker_2(&mut harness);
    assert_eq!(listed(&mut harness), (vec![1], 1));
    harness.event(Event::Shutdown);
    harness.pass_ms(STAYS_LISTED_MS + 1_000);
    let image = harness.state_machines.node.image();
    assert!(image.brokers().all(|broker| broker.fenced));
    assert_eq!(listed(&mut harness), (vec![1, 2], 1));
}

#[test]
fn a_stopping_broker_stays_listed_for_a_while_if_it_coordinates_transactions() {
    for has_transactions in [false, true] {
        let mut harness = beside_broker_2("t", &[&[1, 2]], &[]);
        if has_transactions {
            expect_response!(EndTxn, harness.call(3, &EndTxnRequest::default()));
        }
        harness.event(Event::Shutdown);
        harness.pass_ms(500);
        heartbeat(&mut harness, 2, BrokerHeartbeatRequest::default());
        harness.pass_ms(STOP_DELAY_MS - 1_000);
        let is_fenced = |harness: &Harness| {
            let image = harness.state_machines.node.image();
            assert_eq!(
                image.topic_by_name("t").unwrap().partitions[0].leader,
                BrokerId(2)
            );
            image.broker(BrokerId(1)).unwrap().fenced
        };
        assert_eq!(is_fenced(&harness), !has_transactions);
        harness.pass_ms(1_000);
        assert!(is_fenced(&harness));
    }
}

#[test]
fn a_fenced_node_names_a_running_broker_as_the_controller() {
    let mut harness = beside_broker_2("t", &[&[2, 1]], &[]);
    fence(&mut harness, 1);
    assert_eq!(listed(&mut harness), (vec![1, 2], 2));
}

#[test]
fn version_0_names_only_listed_brokers_as_replicas() {
    let mut harness = beside_broker_2("t", &[&[2, 1]], &[]);
    shut_down_broker_2(&mut harness);
    let expected = [
        (0, ErrorCode::REPLICA_NOT_AVAILABLE, vec![1]),
        (1, ErrorCode::NONE, vec![2, 1]),
    ];
    for (version, code, replicas) in expected {
        let partition = &metadata(&mut harness, version).topics[0].partitions[0];
        assert_eq!(partition.leader_id, 1);
        assert_eq!(
            (partition.error_code, &partition.replica_nodes),
            (code, &replicas)
        );
    }
}

#[test]
fn a_leader_without_the_clients_listener_is_not_named() {
    let settings = [
        ("listeners", "PLAINTEXT://:9092,OUTSIDE://:9094"),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,OUTSIDE:PLAINTEXT",
        ),
    ];
    let mut harness = beside_broker_2("t", &[&[2, 1]], &settings);
    let outside = ConnectionInfo {
        listener: "OUTSIDE".into(),
        peer: ([192, 0, 2, 1], 40_000).into(),
        local: ([192, 0, 2, 2], 9094).into(),
        identity: Identity::anonymous(),
        software: None,
    };
    harness.event(Event::Disconnected(CLIENT));
    harness.event(Event::Connected(CLIENT, outside));
    assert_eq!(listed(&mut harness).0, [1]);
    for (version, code) in [
        (5, ErrorCode::LEADER_NOT_AVAILABLE),
        (6, ErrorCode::LISTENER_NOT_FOUND),
    ] {
        let partition = &metadata(&mut harness, version).topics[0].partitions[0];
        assert_eq!((partition.leader_id, partition.error_code), (-1, code));
        assert_eq!(partition.offline_replicas, [2]);
    }
    let request = DescribeTopicPartitionsRequest::default();
    let described = expect_response!(DescribeTopicPartitions, harness.call(0, &request));
    let partition = &described.topics[0].partitions[0];
    assert_eq!((partition.leader_id, partition.error_code), (-1, ErrorCode::NONE));
}

#[test]
fn a_misdirected_request_gets_the_address_of_the_leader_once() {
    let mut harness = beside_broker_2("t", &[&[2, 1], &[2, 1], &[2, 1]], &[]);
    let batches = [0, 1, 2].map(|partition| (partition, batch(&["a"])));
    let response = expect_response!(Produce, harness.call(10, &produce_to("t", 1, &batches)));
    let endpoints = response.node_endpoints.iter();
    let endpoints = Vec::from_iter(endpoints.map(|node| (node.node_id, &*node.host, node.port)));
    assert_eq!(endpoints, [(2, "two", 9092)]);
    let mut request = fetch(0, 0, 0);
    request.topics[0].topic_id = harness.state_machines.node.topic_id("t").0;
    request.topics[0].topic = "".into();
    let response = fetched(harness.call(16, &request));
    assert_eq!(response.responses[0].partitions[0].current_leader.leader_id, 2);
    assert_eq!(&*response.node_endpoints[0].host, "two");
    let older = fetched(harness.call(15, &request));
    assert_eq!(older.node_endpoints, []);
    assert_eq!(older.responses[0].partitions[0].current_leader.leader_id, -1);
}

#[test]
fn metadata_that_creates_a_topic_gives_its_other_leaders_time_to_learn_of_it() {
    let mut harness = beside_broker_2("other", &[&[1]], &[("num.partitions", "2")]);
    let waiting = harness.send(12, &request_for_t());
    harness.pass_ms(NEW_LEADERS_MS - 1);
    assert!(harness.state_machines.node.image().topic_by_name("t").is_some());
    assert!(harness.take_response(waiting).is_none());
    harness.pass_ms(NEW_LEADERS_MS);
    let response = expect_response!(Metadata, harness.take_response(waiting).unwrap());
    assert!(response.topics[0].partitions.iter().any(|one| one.leader_id == 2));
}

#[test]
fn metadata_waits_for_the_successor_of_a_lost_leader() {
    let mut harness = beside_broker_2("t", &[&[2, 1]], &[]);
    lose_broker_2(&mut harness);
    let waiting = harness.send(12, &request_for_t());
    harness.pass_ms(300);
    assert!(harness.take_response(waiting).is_none());
    let all = MetadataRequest {
        topics: None,
        ..Default::default()
    };
    let all = expect_response!(Metadata, harness.call(12, &all));
    assert_eq!(all.topics[0].partitions[0].leader_id, -1, "a tool does not wait");
    fence(&mut harness, 2);
    let response = expect_response!(Metadata, harness.take_response(waiting).unwrap());
    assert_eq!(response.topics[0].partitions[0].leader_id, 1);
}

#[test]
fn find_coordinator_waits_for_the_successor_of_a_lost_coordinator() {
    let mut harness = beside_broker_2(CONSUMER_OFFSETS, &[&[2, 1]], &[]);
    lose_broker_2(&mut harness);
    let request = FindCoordinatorRequest {
        key: "g".into(),
        ..Default::default()
    };
    let waiting = harness.send(2, &request);
    assert!(harness.take_response(waiting).is_none());
    fence(&mut harness, 2);
    let found = expect_response!(FindCoordinator, harness.take_response(waiting).unwrap());
    assert_eq!((found.error_code, found.node_id), (ErrorCode::NONE, 1));
}

#[test]
fn a_leader_that_only_this_broker_cannot_reach_is_soon_named_again() {
    let mut harness = beside_broker_2("t", &[&[2, 1]], &[]);
    lose_broker_2(&mut harness);
    let waiting = harness.send(12, &request_for_t());
    harness.pass_ms(SUCCESSOR_WAIT_MS + 50);
    let response = expect_response!(Metadata, harness.take_response(waiting).unwrap());
    assert_eq!(response.topics[0].partitions[0].leader_id, -1);
    assert_eq!(metadata(&mut harness, 12).topics[0].partitions[0].leader_id, -1);
    harness.pass_ms(LOST_MS);
    assert_eq!(metadata(&mut harness, 12).topics[0].partitions[0].leader_id, 2);
}
