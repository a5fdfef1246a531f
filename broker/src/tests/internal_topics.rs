//! No request costs a coordinator the state in its topic.

use klamm_protocol::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use klamm_protocol::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use klamm_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use klamm_protocol::{ErrorCode, Str};
use klamm_storage::LogKey;

use super::settings::alter;
use super::{Harness, expect_response};
use crate::metadata::internal_topics::{CONSUMER_OFFSETS, SHARE_STATE, TRANSACTION_STATE};
use crate::replica::Partition;

const ALL: [&str; 3] = [CONSUMER_OFFSETS, TRANSACTION_STATE, SHARE_STATE];
const REFUSED: ErrorCode = ErrorCode::INVALID_TOPIC_EXCEPTION;
const UNPROTECTED: (&str, &str) = ("klamm.internal.topics.protected", "false");

/// A node whose internal topics a client has created, without any settings.
fn harness(settings: &[(&str, &str)]) -> Harness {
    let mut harness = Harness::new(settings);
    for topic in ALL {
        harness.create_topic(topic, 1, &[]);
    }
    harness
}

fn partition<'a>(harness: &'a Harness, topic: &str) -> &'a Partition {
    let node = &harness.state_machines.node;
    let key = LogKey {
        topic_id: node.topic_id(topic),
        partition: 0,
    };
    node.replicas().leader(&key).unwrap()
}

fn grow(harness: &mut Harness, topic: &'static str) -> ErrorCode {
    let request = CreatePartitionsRequest {
        topics: vec![CreatePartitionsTopic {
            name: topic.into(),
            count: 2,
            assignments: None,
        }],
        ..Default::default()
    };
    expect_response!(CreatePartitions, harness.call(3, &request)).results[0].error_code
}

fn delete(harness: &mut Harness, topic: DeleteTopicState) -> ErrorCode {
    let request = DeleteTopicsRequest {
        topics: vec![topic],
        timeout_ms: 1_000,
        ..Default::default()
    };
    expect_response!(DeleteTopics, harness.call(6, &request)).responses[0].error_code
}

fn named(topic: &'static str) -> DeleteTopicState {
    DeleteTopicState {
        name: Some(Str::from(topic)),
        ..Default::default()
    }
}

#[test]
fn an_internal_topic_gets_no_more_partitions_and_is_not_deleted() {
    let mut harness = harness(&[]);
    for topic in ALL {
        let by_id = DeleteTopicState {
            name: None,
            topic_id: harness.state_machines.node.topic_id(topic).0,
        };
        assert_eq!(grow(&mut harness, topic), REFUSED, "{topic}");
        assert_eq!(delete(&mut harness, named(topic)), REFUSED, "{topic}");
        assert_eq!(delete(&mut harness, by_id), REFUSED, "{topic}");
    }
    assert_eq!(harness.state_machines.node.image().partition_count(), 3);
}

#[test]
fn an_operator_can_switch_the_protection_off() {
    let mut harness = harness(&[UNPROTECTED]);
    for topic in ALL {
        let changed = alter(&mut harness, 2, topic, "cleanup.policy", Some("compact,delete"));
        let codes = [
            changed,
            grow(&mut harness, topic),
            delete(&mut harness, named(topic)),
        ];
        assert_eq!(codes, [ErrorCode::NONE; 3], "{topic}");
    }
}

#[test]
fn an_internal_topic_keeps_the_settings_that_keep_its_records() {
    let mut harness = harness(&[]);
    for (topic, name, value) in [
        (CONSUMER_OFFSETS, "cleanup.policy", Some("delete")),
        (CONSUMER_OFFSETS, "cleanup.policy", None),
        (CONSUMER_OFFSETS, "internal.segment.bytes", Some("100")),
        (TRANSACTION_STATE, "cleanup.policy", Some("compact,delete")),
        (SHARE_STATE, "cleanup.policy", Some("compact")),
        (SHARE_STATE, "retention.ms", Some("1000")),
        (SHARE_STATE, "retention.bytes", None),
    ] {
        let code = alter(&mut harness, 2, topic, name, value);
        assert_eq!(code, ErrorCode::INVALID_CONFIG, "{topic}: {name}={value:?}");
    }
    for topic in ALL {
        assert_eq!(
            alter(&mut harness, 2, topic, "flush.messages", Some("1")),
            ErrorCode::NONE
        );
    }
}

#[test]
fn an_internal_topic_inherits_no_retention_from_the_broker() {
    // Without the protection, the topics are stored as an earlier release would have.
    let harness = harness(&[UNPROTECTED, ("log.retention.bytes", "1")]);
    assert!(!partition(&harness, CONSUMER_OFFSETS).config.cleanup_delete);
    let share = &partition(&harness, SHARE_STATE).config;
    assert_eq!((share.retention_bytes, share.retention_ms), (None, None));
}

#[test]
fn no_new_topic_spoils_the_name_of_an_internal_one() {
    let mut harness = Harness::new(&[]);
    assert_eq!(harness.try_create_topic("__consumer.offsets", 1, &[]), REFUSED);
    let expiring = harness.try_create_topic(CONSUMER_OFFSETS, 1, &[("cleanup.policy", "delete")]);
    assert_eq!(expiring, ErrorCode::INVALID_CONFIG);
}

#[test]
fn no_marker_is_written_among_the_records_of_the_transaction_or_share_coordinator() {
    let mut harness = harness(&[]);
    for topic in [TRANSACTION_STATE, SHARE_STATE] {
        let marker = WritableTxnMarker {
            topics: vec![WritableTxnMarkerTopic {
                name: topic.into(),
                partition_indexes: vec![0],
            }],
            ..Default::default()
        };
        let request = WriteTxnMarkersRequest {
            markers: vec![marker],
        };
        let response = expect_response!(WriteTxnMarkers, harness.call(1, &request));
        assert_eq!(
            response.markers[0].topics[0].partitions[0].error_code,
            ErrorCode::NONE
        );
        assert_eq!(partition(&harness, topic).log.log_end_offset(), 0, "{topic}");
    }
}
