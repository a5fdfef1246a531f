//! The levels of the log, changed and described by clients. Codes and messages are those of Kafka 4.4.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use klamm_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};

use super::{Harness, expect_response};
use crate::loggers::LogLevel;

const LOGGER: i8 = 8;
const TOPIC: i8 = 2;

/// A change of one setting: its name, the operation, the value.
type Change<'a> = (&'a str, i8, Option<&'a str>);

fn resource(resource_type: i8, name: &str, changes: &[Change]) -> AlterConfigsResource {
    let configs = changes
        .iter()
        .map(|(name, config_operation, value)| AlterableConfig {
            name: (*name).into(),
            config_operation: *config_operation,
            value: value.map(Into::into),
        });
    AlterConfigsResource {
        resource_type,
        resource_name: name.into(),
        configs: configs.collect(),
    }
}

/// The code and message for each resource.
fn alter(
    harness: &mut Harness,
    resources: Vec<AlterConfigsResource>,
    validate_only: bool,
) -> Vec<(ErrorCode, String)> {
    let request = IncrementalAlterConfigsRequest {
        resources,
        validate_only,
    };
    let response = expect_response!(IncrementalAlterConfigs, harness.call(1, &request));
    let responses = response.responses.into_iter();
    responses
        .map(|one| (one.error_code, one.error_message.unwrap_or_default().to_string()))
        .collect()
}

fn level(harness: &mut Harness, logger: &str) -> String {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: LOGGER,
            resource_name: "1".into(),
            configuration_keys: Some(vec![logger.into()]),
        }],
        ..Default::default()
    };
    let response = expect_response!(DescribeConfigs, harness.call(4, &request));
    let config = &response.results[0].configs[0];
    assert_eq!((config.config_source, config.read_only), (6, false));
    config.value.as_deref().unwrap_or_default().to_owned()
}

#[test]
fn a_changed_level_is_applied_and_described_until_it_is_removed_or_the_broker_ends() {
    let mut harness = Harness::new(&[]);
    assert_eq!(level(&mut harness, "klamm_storage"), "INFO");
    let debug = || resource(LOGGER, "1", &[("klamm_storage", 0, Some("DEBUG"))]);
    let fine = vec![(ErrorCode::NONE, String::new())];
    assert_eq!(alter(&mut harness, vec![debug()], true), fine);
    assert_eq!(harness.loggers, None, "it was only validated");
    assert_eq!(alter(&mut harness, vec![debug()], false), fine);
    let applied = harness.loggers.take().unwrap();
    let levels: Vec<_> = applied.levels().collect();
    assert_eq!(levels, [("klamm_storage", LogLevel::Debug)]);
    assert_eq!(level(&mut harness, "klamm_storage"), "DEBUG");
    let removed = resource(LOGGER, "1", &[("klamm_storage", 1, None)]);
    assert_eq!(alter(&mut harness, vec![removed], false), fine);
    assert_eq!(level(&mut harness, "klamm_storage"), "INFO");
    alter(&mut harness, vec![debug()], false);
    let mut harness = harness.restart();
    assert_eq!(level(&mut harness, "klamm_storage"), "INFO");
}

#[test]
fn other_resources_of_the_same_request_go_to_the_controller() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let resources = vec![
        resource(LOGGER, "1", &[("root", 0, Some("WARN"))]),
        resource(TOPIC, "t", &[("retention.ms", 0, Some("1000"))]),
        resource(TOPIC, "nobody", &[("retention.ms", 0, Some("1000"))]),
    ];
    let mut codes: Vec<_> = alter(&mut harness, resources, false)
        .into_iter()
        .map(|(code, _)| code)
        .collect();
    codes.sort();
    let expected = [
        ErrorCode::NONE,
        ErrorCode::NONE,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ];
    assert_eq!(codes, expected);
    assert_eq!(level(&mut harness, "root"), "WARN");
}

#[test]
fn a_change_that_is_not_allowed_gets_kafkas_error_and_changes_nothing() {
    let mut harness = Harness::new(&[]);
    let (invalid, bad_value) = (ErrorCode::INVALID_REQUEST, ErrorCode::INVALID_CONFIG);
    let cases: [(&str, &[Change], ErrorCode, &str); 10] = [
        (
            "2",
            &[("root", 0, Some("INFO"))],
            invalid,
            "Unexpected broker id, expected 1, but received 2",
        ),
        (
            "",
            &[("root", 0, Some("INFO"))],
            invalid,
            "Broker id must be an integer, but it is: ",
        ),
        (
            "1",
            &[("root", 0, Some("DEBUG")), ("nobody", 0, Some("INFO"))],
            bad_value,
            "Logger nobody does not exist!",
        ),
        (
            "1",
            &[("root", 0, Some("debug"))],
            bad_value,
            "Cannot set the log level of root to debug as it is not a supported log level. Valid log levels are \
             DEBUG, ERROR, FATAL, INFO, TRACE, WARN",
        ),
        (
            "1",
            &[("root", 1, None)],
            invalid,
            "Removing the log level of the root logger is not allowed",
        ),
        (
            "1",
            &[("root", 2, Some("INFO"))],
            invalid,
            "APPEND operation is not allowed for the BROKER_LOGGER resource",
        ),
        (
            "1",
            &[("root", 3, Some("INFO"))],
            invalid,
            "SUBTRACT operation is not allowed for the BROKER_LOGGER resource",
        ),
        (
            "1",
            &[("root", 7, Some("INFO"))],
            invalid,
            "Unknown operation type 7 is not allowed for the BROKER_LOGGER resource",
        ),
        (
            "1",
            &[("root", 0, None)],
            invalid,
            "Null value not supported for : root",
        ),
        (
            "1",
            &[("root", 0, Some("INFO")), ("root", 0, Some("WARN"))],
            invalid,
            "Error due to duplicate config keys",
        ),
    ];
    for (broker, changes, code, message) in cases {
        let response = alter(&mut harness, vec![resource(LOGGER, broker, changes)], false);
        assert_eq!(response, [(code, message.to_owned())]);
    }
    let twice = || resource(LOGGER, "1", &[("root", 0, Some("WARN"))]);
    let response = alter(&mut harness, vec![twice(), twice()], false);
    let once = "Each resource must appear at most once.".to_owned();
    assert_eq!(response, [(invalid, once.clone()), (invalid, once)]);
    assert_eq!(harness.loggers, None);
}
