//! Requests of operators about disks, the quorum and users.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::describe_client_quotas::{ComponentData, DescribeClientQuotasRequest};
use klamm_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use klamm_protocol::messages::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResult};
use klamm_protocol::messages::describe_quorum::{DescribeQuorumRequest, PartitionData, TopicData};
use klamm_protocol::messages::describe_user_scram_credentials::{
    DescribeUserScramCredentialsRequest, UserName,
};
use klamm_protocol::messages::elect_leaders::{ElectLeadersRequest, TopicPartitions};

use super::{Harness, expect_response};

fn log_dirs(harness: &mut Harness, version: i16) -> Vec<DescribeLogDirsResult> {
    let request = DescribeLogDirsRequest { topics: None };
    expect_response!(DescribeLogDirs, harness.call(version, &request)).results
}

#[test]
fn disk_space_is_reported_from_version_4_on() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 2, &[]);
    harness.disk.set_capacity(100 << 20);
    for dir in log_dirs(&mut harness, 4) {
        assert_eq!(dir.total_bytes, 100 << 20);
        assert!(
            dir.usable_bytes > 0 && dir.usable_bytes < dir.total_bytes,
            "{dir:?}"
        );
    }
    for dir in log_dirs(&mut harness, 3) {
        assert_eq!((dir.total_bytes, dir.usable_bytes), (-1, -1));
    }
}

#[test]
fn an_empty_result_is_distinguished_from_an_invalid_request() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let mut quotas = |kind: &'static str, match_type| {
        let components = vec![ComponentData {
            entity_type: kind.into(),
            match_type,
            r#match: None,
        }];
        let request = DescribeClientQuotasRequest {
            components,
            strict: false,
        };
        expect_response!(DescribeClientQuotas, harness.call(1, &request)).error_code
    };
    assert_eq!(quotas("user", 1), ErrorCode::NONE);
    assert_eq!(quotas("user", 9), ErrorCode::INVALID_REQUEST);
    assert_eq!(quotas("", 1), ErrorCode::INVALID_REQUEST);
    assert_eq!(quotas("dog", 1), ErrorCode::UNSUPPORTED_VERSION);
    let mut elect = |election_type, partition| {
        let partitions = vec![partition];
        let request = ElectLeadersRequest {
            election_type,
            topic_partitions: Some(vec![TopicPartitions {
                topic: "t".into(),
                partitions,
            }]),
            ..Default::default()
        };
        let response = expect_response!(ElectLeaders, harness.call(2, &request));
        (
            response.error_code,
            response.replica_election_results[0].partition_result[0].error_code,
        )
    };
    assert_eq!(elect(0, 0), (ErrorCode::NONE, ErrorCode::ELECTION_NOT_NEEDED));
    assert_eq!(
        elect(1, 1),
        (ErrorCode::NONE, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    );
    assert_eq!(
        elect(2, 0),
        (ErrorCode::INVALID_REQUEST, ErrorCode::INVALID_REQUEST)
    );
}

#[test]
fn the_quorum_of_one_is_led_by_this_node_and_moves_with_what_is_decided() {
    let mut harness = Harness::new(&[]);
    let quorum = |harness: &mut Harness, topic: &'static str| {
        let request = DescribeQuorumRequest {
            topics: vec![TopicData {
                topic_name: topic.into(),
                partitions: vec![PartitionData { partition_index: 0 }],
            }],
        };
        let mut response = expect_response!(DescribeQuorum, harness.call(2, &request));
        let nodes: Vec<_> = response.nodes.iter().map(|node| node.node_id).collect();
        let known = topic == "__cluster_metadata";
        assert_eq!(nodes, if known { vec![1] } else { vec![] });
        response.topics[0].partitions.remove(0)
    };
    let before = quorum(&mut harness, "__cluster_metadata");
    assert_eq!((before.error_code, before.leader_id), (ErrorCode::NONE, 1));
    harness.create_topic("t", 1, &[]);
    let after = quorum(&mut harness, "__cluster_metadata");
    assert!(after.high_watermark > before.high_watermark);
    let [voter] = after.current_voters.as_slice() else {
        panic!("one voter")
    };
    assert_eq!(
        (voter.replica_id, voter.log_end_offset),
        (1, after.high_watermark)
    );
    let mut harness = harness.restart();
    let later = quorum(&mut harness, "__cluster_metadata");
    assert!(later.leader_epoch > after.leader_epoch, "another election");
    assert!(later.high_watermark > after.high_watermark);
    let other = quorum(&mut harness, "t");
    assert_eq!(other.error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
}

#[test]
fn a_missing_group_has_settings_and_invalid_resources_are_refused() {
    let mut harness = Harness::new(&[]);
    let mut describe = |resource_type, name: &'static str| {
        let resource = DescribeConfigsResource {
            resource_type,
            resource_name: name.into(),
            configuration_keys: None,
        };
        let request = DescribeConfigsRequest {
            resources: vec![resource],
            ..Default::default()
        };
        let mut response = expect_response!(DescribeConfigs, harness.call(4, &request));
        let result = response.results.remove(0);
        (result.error_code, result.configs.len())
    };
    assert_eq!(describe(32, "g"), (ErrorCode::NONE, 19));
    assert_eq!(describe(32, ""), (ErrorCode::INVALID_REQUEST, 0));
    assert_eq!(describe(64, "1"), (ErrorCode::INVALID_REQUEST, 0));
}

#[test]
fn a_new_cluster_has_no_credentials_and_a_user_named_twice_is_an_error() {
    let mut harness = Harness::new(&[]);
    let mut ask = |names: &[&'static str]| {
        let user = |name: &&'static str| UserName { name: (*name).into() };
        let request = DescribeUserScramCredentialsRequest {
            users: Some(names.iter().map(user).collect()),
        };
        let response = expect_response!(DescribeUserScramCredentials, harness.call(0, &request));
        let code = |user: &klamm_protocol::messages::describe_user_scram_credentials::DescribeUserScramCredentialsResult| {
            user.error_code
        };
        response.results.iter().map(code).collect::<Vec<_>>()
    };
    assert_eq!(ask(&[]), []);
    assert_eq!(
        ask(&["a", "b", "a"]),
        [ErrorCode::DUPLICATE_RESOURCE, ErrorCode::RESOURCE_NOT_FOUND]
    );
}
