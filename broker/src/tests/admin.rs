//! Metadata, topics, settings.

use klamm_protocol::messages::api_versions::ApiVersionsRequest;
use klamm_protocol::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use klamm_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use klamm_protocol::messages::describe_topic_partitions::{DescribeTopicPartitionsRequest, TopicRequest};
use klamm_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use klamm_protocol::{ErrorCode, Uuid};

use super::{Harness, expect_response};

fn metadata(harness: &mut Harness, version: i16, names: Option<&[&'static str]>) -> MetadataResponse {
    let topic = |name: &&'static str| MetadataRequestTopic {
        name: Some((*name).into()),
        ..Default::default()
    };
    let topics = names.map(|names| names.iter().map(topic).collect());
    let request = MetadataRequest {
        topics,
        ..Default::default()
    };
    expect_response!(Metadata, harness.call(version, &request))
}

#[test]
fn metadata_asks_for_all_topics_with_an_empty_list_in_version_0_and_with_null_later() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 2, &[]);
    assert_eq!(metadata(&mut harness, 0, Some(&[])).topics.len(), 1);
    assert_eq!(metadata(&mut harness, 1, Some(&[])).topics.len(), 0);
    let all = metadata(&mut harness, 12, None);
    assert_eq!(all.topics[0].partitions.len(), 2);
    assert_eq!(
        (all.brokers[0].node_id, &*all.brokers[0].host, all.brokers[0].port),
        (1, "127.0.0.1", 9092)
    );
}

#[test]
fn naming_a_topic_creates_it_where_that_is_allowed() {
    let mut harness = Harness::new(&[]);
    let first = metadata(&mut harness, 9, Some(&["t"]));
    assert_eq!(first.topics[0].error_code, ErrorCode::NONE);
    assert_eq!(first.topics[0].partitions[0].leader_id, 1);
    let mut harness = Harness::new(&[("auto.create.topics.enable", "false")]);
    for _ in 0..2 {
        let response = metadata(&mut harness, 9, Some(&["t"]));
        assert_eq!(
            response.topics[0].error_code,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        );
    }
    let invalid = metadata(&mut harness, 9, Some(&["a b"]));
    assert_eq!(invalid.topics[0].error_code, ErrorCode::INVALID_TOPIC_EXCEPTION);
}

#[test]
fn the_request_that_creates_a_deleted_topic_again_sees_it_as_unknown() {
    let mut harness = Harness::new(&[]);
    let error_of_t = |harness: &mut Harness| metadata(harness, 9, Some(&["t"])).topics[0].error_code;
    assert_eq!(error_of_t(&mut harness), ErrorCode::NONE);
    for _ in 0..2 {
        super::log::delete_topic(&mut harness);
        assert_eq!(error_of_t(&mut harness), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        assert_eq!(error_of_t(&mut harness), ErrorCode::NONE);
    }
}

#[test]
fn auto_creation_is_bounded_and_the_next_request_creates_the_rest() {
    let mut harness = Harness::new(&[]);
    let names: Vec<String> = (0..250).map(|n| format!("t{n}")).collect();
    let topic = |name: &String| MetadataRequestTopic {
        name: Some(name.as_str().to_owned().into()),
        ..Default::default()
    };
    let request = MetadataRequest {
        topics: Some(names.iter().map(topic).collect()),
        ..Default::default()
    };
    for exist in [100, 200, 250] {
        let response = expect_response!(Metadata, harness.call(9, &request));
        let found = response
            .topics
            .iter()
            .filter(|topic| topic.error_code == ErrorCode::NONE);
        assert_eq!(found.count(), exist);
    }
}

#[test]
fn authorized_operations_are_listed_only_on_request() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let request = MetadataRequest {
        topics: None,
        include_cluster_authorized_operations: true,
        include_topic_authorized_operations: true,
        ..Default::default()
    };
    let response = expect_response!(Metadata, harness.call(8, &request));
    assert_eq!(
        (
            response.cluster_authorized_operations,
            response.topics[0].topic_authorized_operations
        ),
        (8096, 3576)
    );
    let response = metadata(&mut harness, 8, None);
    assert_eq!(response.cluster_authorized_operations, i32::MIN);
    // As in Kafka, a missing topic has these as well, unless it is asked for by id.
    let by_name = MetadataRequestTopic {
        name: Some("a/b".into()),
        ..Default::default()
    };
    let by_id = MetadataRequestTopic {
        topic_id: Uuid([7; 16]),
        ..Default::default()
    };
    let request = MetadataRequest {
        topics: Some(vec![by_name, by_id]),
        include_topic_authorized_operations: true,
        ..Default::default()
    };
    let response = expect_response!(Metadata, harness.call(12, &request));
    let told = response
        .topics
        .iter()
        .map(|topic| topic.topic_authorized_operations);
    assert_eq!(told.collect::<Vec<_>>(), [3576, i32::MIN]);
    let request = DescribeTopicPartitionsRequest {
        topics: vec![TopicRequest { name: "a/b".into() }],
        ..Default::default()
    };
    let response = expect_response!(DescribeTopicPartitions, harness.call(0, &request));
    assert_eq!(response.topics[0].topic_authorized_operations, 3576);
}

#[test]
fn every_version_of_api_versions_and_metadata_gets_a_response() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    for version in 0..=5 {
        let request = ApiVersionsRequest {
            client_software_name: "t".into(),
            client_software_version: "1".into(),
            ..Default::default()
        };
        assert_eq!(
            expect_response!(ApiVersions, harness.call(version, &request)).error_code,
            ErrorCode::NONE
        );
    }
    for version in 0..=13 {
        assert_eq!(
            metadata(&mut harness, version, Some(&["t"])).topics[0].error_code,
            ErrorCode::NONE
        );
    }
}

#[test]
fn a_topic_is_created_once_and_grows_but_never_shrinks() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    assert_eq!(
        harness.try_create_topic("t", 1, &[]),
        ErrorCode::TOPIC_ALREADY_EXISTS
    );
    assert_eq!(
        harness.try_create_topic("a b", 1, &[]),
        ErrorCode::INVALID_TOPIC_EXCEPTION
    );
    assert_eq!(
        harness.try_create_topic("u", 1, &[("no.such", "1")]),
        ErrorCode::INVALID_CONFIG
    );
    for (count, expected) in [(3, ErrorCode::NONE), (2, ErrorCode::INVALID_PARTITIONS)] {
        let topic = CreatePartitionsTopic {
            name: "t".into(),
            count,
            assignments: None,
        };
        let request = CreatePartitionsRequest {
            topics: vec![topic],
            timeout_ms: 1_000,
            ..Default::default()
        };
        let response = expect_response!(CreatePartitions, harness.call(3, &request));
        assert_eq!(response.results[0].error_code, expected);
    }
    assert_eq!(metadata(&mut harness, 12, None).topics[0].partitions.len(), 3);
}

#[test]
fn a_setting_that_is_altered_is_described_and_obeyed() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let config = AlterableConfig {
        name: "max.message.bytes".into(),
        config_operation: 0,
        value: Some("1234".into()),
    };
    let resource = AlterConfigsResource {
        resource_type: 2,
        resource_name: "t".into(),
        configs: vec![config],
    };
    let request = IncrementalAlterConfigsRequest {
        resources: vec![resource],
        ..Default::default()
    };
    let response = expect_response!(IncrementalAlterConfigs, harness.call(1, &request));
    assert_eq!(response.responses[0].error_code, ErrorCode::NONE);
    let resource = DescribeConfigsResource {
        resource_type: 2,
        resource_name: "t".into(),
        configuration_keys: Some(vec!["max.message.bytes".into()]),
    };
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        ..Default::default()
    };
    let response = expect_response!(DescribeConfigs, harness.call(4, &request));
    let config = &response.results[0].configs[0];
    assert_eq!((config.value.as_deref(), config.config_source), (Some("1234"), 1));
    let replicas = harness.state_machines.node.replicas();
    let key = *replicas.iter_after(None).next().unwrap().0;
    assert_eq!(replicas.leader(&key).unwrap().config.max_message_bytes, 1234);
}

/// The harness encodes every response, so it notices a field that a version lacks.
#[test]
fn every_setting_of_a_topic_is_described_in_every_version() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    for version in 0..=4 {
        let request = DescribeConfigsRequest {
            resources: vec![DescribeConfigsResource {
                resource_type: 2,
                resource_name: "t".into(),
                configuration_keys: None,
            }],
            include_synonyms: version >= 1,
            include_documentation: version >= 3,
        };
        let response = expect_response!(DescribeConfigs, harness.call(version, &request));
        let configs = &response.results[0].configs;
        let policy = configs
            .iter()
            .find(|config| *config.name == *"cleanup.policy")
            .unwrap();
        assert_eq!(policy.value.as_deref(), Some("delete"));
        assert_eq!(
            policy.is_default,
            version == 0,
            "told by the source from version 1 on"
        );
        assert_eq!(policy.config_source, 5);
    }
}

#[test]
fn producer_ids_are_given_out_once_even_over_a_restart() {
    let mut harness = Harness::new(&[]);
    let next = |harness: &mut Harness| {
        let request = InitProducerIdRequest {
            transactional_id: None,
            ..Default::default()
        };
        let response = expect_response!(InitProducerId, harness.call(4, &request));
        assert_eq!(response.error_code, ErrorCode::NONE);
        response.producer_id
    };
    let (first, second) = (next(&mut harness), next(&mut harness));
    assert_eq!(second, first + 1);
    let mut harness = harness.restart();
    assert!(next(&mut harness) > second);
}
