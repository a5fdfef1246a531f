//! Requests to the controller, and their limits.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion,
};
use klamm_protocol::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use klamm_protocol::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::messages::describe_quorum::{DescribeQuorumRequest, PartitionData, TopicData};
use klamm_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_storage::sys::memory::MemoryFs;

use super::{Harness, expect_response};
use crate::peers::PeerRequest;
use crate::{ConnectionId, Event, IoQueueId};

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
    harness.stalled.entry(IoQueueId::METADATA).or_default();
    let asked = harness.send(5, &create("t".into()));
    harness.pass_ms(900);
    harness.resume_io_queues();
    let response = expect_response!(CreateTopics, harness.take_response(asked).unwrap());
    assert_eq!(response.topics[0].error_code, ErrorCode::NONE);
}

#[test]
fn requests_count_for_the_controllers_backlog_until_they_are_decided_even_if_their_clients_are_gone() {
    let mut harness = Harness::new(&[]);
    harness.stalled.entry(IoQueueId::METADATA).or_default();
    for number in 0..1_024 {
        let connection = ConnectionId(100 + number);
        harness.connect(connection);
        let asked = harness.send_as(connection, "flood", 5, &create("t".into()));
        assert!(harness.take_response(asked).is_none(), "{number}");
        harness.event(Event::Disconnected(connection));
    }
    harness.pass_ms(2_000);
    let code = |harness: &mut Harness| {
        expect_response!(CreateTopics, harness.call(5, &create("u".into()))).topics[0].error_code
    };
    assert_eq!(code(&mut harness), ErrorCode::REQUEST_TIMED_OUT);
    harness.resume_io_queues();
    assert_eq!(code(&mut harness), ErrorCode::NONE);
}

#[test]
fn requests_that_wait_for_a_controller_on_another_node_are_bounded() {
    let settings = [
        ("controller.quorum.voters", "1@a:1,2@b:1,3@c:1"),
        ("listeners", "PLAINTEXT://:9092,CONTROLLER://:9093"),
    ];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut harness = Harness::try_open(MemoryFs::new(), settings.into(), None).unwrap();
    for number in 0..1_024 {
        let asked = harness.send(5, &create("t".into()));
        assert!(harness.take_response(asked).is_none(), "{number}");
    }
    let response = expect_response!(CreateTopics, harness.call(5, &create("t".into())));
    assert_eq!(response.topics[0].error_code, ErrorCode::NOT_CONTROLLER);
}

/// The others may have formed the cluster with an earlier address of this node. Only this request tells them the new
/// one.
#[test]
fn a_first_voter_that_knows_no_cluster_and_no_leader_tells_its_address() {
    let settings = [
        ("controller.quorum.voters", "1@moved:1,2@b:1,3@c:1"),
        ("listeners", "PLAINTEXT://:9092,CONTROLLER://:9093"),
    ];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut harness = Harness::try_open(MemoryFs::new(), settings.into(), None).unwrap();
    harness.pass_ms(3_000);
    let told = harness.sent.iter().find_map(|call| match &call.request {
        PeerRequest::JoinQuorum(request) => Some(&*request.host),
        _ => None,
    });
    assert_eq!(told, Some("moved"));
}

/// Gives the topic `t` this many partitions.
pub(super) fn enlarge(harness: &mut Harness, count: i32) -> ErrorCode {
    let request = CreatePartitionsRequest {
        topics: vec![CreatePartitionsTopic {
            name: "t".into(),
            count,
            assignments: None,
        }],
        ..Default::default()
    };
    expect_response!(CreatePartitions, harness.call(3, &request)).results[0].error_code
}

#[test]
fn the_partitions_of_a_cluster_are_bounded_except_for_internal_topics() {
    let mut harness = Harness::new(&[("klamm.max.partitions", "10")]);
    harness.create_topic("t", 8, &[]);
    assert_eq!(harness.try_create_topic("u", 3, &[]), ErrorCode::POLICY_VIOLATION);
    assert_eq!(
        [11, 10].map(|count| enlarge(&mut harness, count)),
        [ErrorCode::POLICY_VIOLATION, ErrorCode::NONE]
    );
    harness.create_topic("__consumer_offsets", 2, &[]);
    assert_eq!(
        harness.restart().state_machines.node.image().partition_count(),
        12
    );
}

/// Sets or appends to the metrics of the first subscriptions. Returns how many were changed.
fn alter_metrics(harness: &mut Harness, subscriptions: usize, config_operation: i8, value: &str) -> usize {
    let resources = (0..subscriptions).map(|number| AlterConfigsResource {
        resource_type: 16,
        resource_name: number.to_string().into(),
        configs: vec![AlterableConfig {
            name: "metrics".into(),
            config_operation,
            value: Some(value.into()),
        }],
    });
    let request = IncrementalAlterConfigsRequest {
        resources: resources.collect(),
        validate_only: false,
    };
    let responses = expect_response!(IncrementalAlterConfigs, harness.call(1, &request)).responses;
    let (changed, refused): (Vec<_>, Vec<_>) = responses.iter().partition(|one| one.error_code.is_none());
    assert!(
        refused
            .iter()
            .all(|one| one.error_code == ErrorCode::POLICY_VIOLATION)
    );
    changed.len()
}

#[test]
fn subscriptions_to_metrics_are_bounded_and_a_request_appends_to_few_long_lists() {
    const SET: i8 = 0;
    const APPEND: i8 = 2;
    let mut harness = Harness::new(&[]);
    assert_eq!(alter_metrics(&mut harness, 60, SET, "short"), 50);
    assert_eq!(alter_metrics(&mut harness, 50, APPEND, "a"), 50);
    assert_eq!(alter_metrics(&mut harness, 50, SET, &"x".repeat(10_000)), 50);
    assert_eq!(alter_metrics(&mut harness, 50, APPEND, "a"), 3);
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
        let response = expect_response!(DescribeQuorum, harness.call(version, &request));
        assert_eq!(response.topics[0].partitions[0].current_voters[0].replica_id, 1);
    }
}

#[test]
fn one_request_changes_a_bounded_number_of_users() {
    let mut harness = Harness::new(&[]);
    let codes = [10_000, 10_001].map(|count| {
        let deletions = (0..count).map(|number| ScramCredentialDeletion {
            name: number.to_string().into(),
            mechanism: 1,
        });
        let request = AlterUserScramCredentialsRequest {
            deletions: deletions.collect(),
            upsertions: Vec::new(),
        };
        expect_response!(AlterUserScramCredentials, harness.call(0, &request)).results[0].error_code
    });
    assert_eq!(
        codes,
        [ErrorCode::RESOURCE_NOT_FOUND, ErrorCode::POLICY_VIOLATION]
    );
}

#[test]
fn a_broker_without_a_controller_ends_after_its_registration_timeout() {
    let settings = [
        ("process.roles", "broker"),
        ("controller.quorum.voters", "9@nine:9093"),
        ("initial.broker.registration.timeout.ms", "2000"),
    ];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut harness = Harness::try_open(super::MemoryFs::new(), settings.into(), None).unwrap();
    harness.pass_ms(1_900);
    assert_eq!(harness.failed, None);
    harness.pass_ms(200);
    assert!(
        harness
            .failed
            .unwrap()
            .contains("initial.broker.registration.timeout.ms")
    );
}
