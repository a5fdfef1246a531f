//! Share groups on a whole node: members get records, acknowledge them, and a crash undoes no
//! acknowledgement.

mod compacted;
mod dormancy;
mod holding;
mod queue_status;
mod reading;
mod remote;

use bytes::Bytes;
use klamm_protocol::messages::alter_share_group_offsets as alter_offsets;
use klamm_protocol::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use klamm_protocol::messages::describe_share_group_offsets as offsets;
use klamm_protocol::messages::fetch::{self, FetchRequest};
use klamm_protocol::messages::initialize_share_group_state as initialize;
use klamm_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::messages::read_share_group_state_summary as summary;
use klamm_protocol::messages::share_acknowledge::{
    self, AcknowledgePartition, AcknowledgeTopic, ShareAcknowledgeRequest,
};
use klamm_protocol::messages::share_fetch::{
    AcknowledgementBatch, FetchPartition, FetchTopic, PartitionData, ShareFetchRequest, ShareFetchResponse,
};
use klamm_protocol::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use klamm_protocol::messages::{find_coordinator, incremental_alter_configs::*};
use klamm_protocol::record::{BatchBuilder, Batches, Compression};
use klamm_protocol::{ErrorCode, Records, Str};

use super::power::commit_as_if_replicated;
use super::{Harness, batch, expect_response};
use crate::job::Job;
use crate::metadata::internal_topics::SHARE_STATE;
use crate::{ConnectionId, Event};

const GROUP: &str = "g";

fn harness() -> Harness {
    harness_with(&[])
}

fn harness_with(settings: &[(&str, &str)]) -> Harness {
    let own = [
        ("offsets.topic.num.partitions", "1"),
        ("share.coordinator.state.topic.num.partitions", "2"),
        ("share.coordinator.snapshot.update.records.per.snapshot", "3"),
        ("share.coordinator.state.topic.prune.interval.ms", "1000"),
    ];
    let mut harness = Harness::new(&[&own, settings].concat());
    harness.create_topic("t", 1, &[]);
    set(&mut harness, "share.auto.offset.reset", "earliest");
    let find = find_coordinator::FindCoordinatorRequest {
        key: GROUP.into(),
        ..Default::default()
    };
    harness.call(2, &find);
    harness
}

/// A setting of the group.
fn set(harness: &mut Harness, name: &'static str, value: &'static str) {
    set_on(harness, (32, GROUP), name, value);
}

/// A setting of a resource, given by type and name.
fn set_on(harness: &mut Harness, of: (i8, &'static str), name: &'static str, value: &'static str) {
    let request = IncrementalAlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: of.0,
            resource_name: of.1.into(),
            configs: vec![AlterableConfig {
                name: name.into(),
                config_operation: 0,
                value: Some(value.into()),
            }],
        }],
        ..Default::default()
    };
    let response = expect_response!(IncrementalAlterConfigs, harness.call(1, &request));
    assert_eq!(response.responses[0].error_code, ErrorCode::NONE);
}

/// A member joins, and comes back until it has something to read.
fn join(harness: &mut Harness, member: &'static str) {
    let mut epoch = 0;
    for _ in 0..10 {
        let request = ShareGroupHeartbeatRequest {
            group_id: GROUP.into(),
            member_id: member.into(),
            member_epoch: epoch,
            rack_id: None,
            subscribed_topic_names: Some(vec!["t".into()]),
        };
        let response = expect_response!(ShareGroupHeartbeat, harness.call(1, &request));
        assert_eq!(response.error_code, ErrorCode::NONE);
        epoch = response.member_epoch;
        if response
            .assignment
            .is_some_and(|assignment| !assignment.topic_partitions.is_empty())
        {
            return;
        }
        harness.pass_ms(response.heartbeat_interval_ms as u64);
    }
    panic!("the member gets nothing to read");
}

fn produce(harness: &mut Harness, values: &[&str]) {
    produce_records(harness, batch(values));
}

fn produce_records(harness: &mut Harness, records: Records) {
    produce_to(harness, 0, records);
}

fn produce_to(harness: &mut Harness, index: i32, records: Records) {
    let topic = TopicProduceData {
        name: "t".into(),
        partition_data: vec![PartitionProduceData {
            index,
            records: Some(records),
        }],
        ..Default::default()
    };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 1_000,
        topic_data: vec![topic],
        ..Default::default()
    };
    let response = expect_response!(Produce, harness.call(9, &request));
    assert_eq!(
        response.responses[0].partition_responses[0].error_code,
        ErrorCode::NONE
    );
}

/// First and last offset, and the member's acknowledgement.
type Acknowledgement = (i64, i64, i8);

fn fetch_request(
    harness: &Harness,
    member: &'static str,
    epoch: i32,
    acknowledgements: &[Acknowledgement],
) -> ShareFetchRequest {
    let batches = acknowledgements
        .iter()
        .map(|(first_offset, last_offset, word)| AcknowledgementBatch {
            first_offset: *first_offset,
            last_offset: *last_offset,
            acknowledge_types: vec![*word],
        });
    ShareFetchRequest {
        group_id: Some(GROUP.into()),
        member_id: Some(member.into()),
        share_session_epoch: epoch,
        max_wait_ms: 500,
        min_bytes: 1,
        max_bytes: 1 << 20,
        max_records: 500,
        batch_size: 500,
        topics: vec![FetchTopic {
            topic_id: harness.state_machines.node.topic_id("t").0,
            partitions: vec![FetchPartition {
                acknowledgement_batches: batches.collect(),
                ..Default::default()
            }],
        }],
        ..Default::default()
    }
}

fn fetch(
    harness: &mut Harness,
    member: &'static str,
    epoch: i32,
    acknowledgements: &[Acknowledgement],
) -> ShareFetchResponse {
    let request = fetch_request(harness, member, epoch, acknowledgements);
    send_fetch(harness, &request)
}

fn send_fetch(harness: &mut Harness, request: &ShareFetchRequest) -> ShareFetchResponse {
    // Only version 2 has an acquire mode.
    let version = if request.share_acquire_mode == 0 { 1 } else { 2 };
    let sequence = harness.send(version, request);
    let response = harness.take_response(sequence).or_else(|| {
        harness.pass_ms(500);
        harness.take_response(sequence)
    });
    expect_response!(
        ShareFetch,
        response.expect("no fetch waits for longer than it says")
    )
}

fn partition(response: ShareFetchResponse) -> PartitionData {
    assert_eq!(response.error_code, ErrorCode::NONE);
    let mut topics = response.responses.into_iter();
    topics
        .next()
        .map_or_else(Default::default, |mut topic| topic.partitions.remove(0))
}

/// What a member got: first and last offset, and how often it was delivered.
fn acquired(response: ShareFetchResponse) -> Vec<(i64, i64, i16)> {
    let data = partition(response);
    assert_eq!((data.error_code, data.acknowledge_error_code), Default::default());
    let acquired = data.acquired_records.iter();
    acquired
        .map(|one| (one.first_offset, one.last_offset, one.delivery_count))
        .collect()
}

fn acknowledge(
    harness: &mut Harness,
    member: &'static str,
    epoch: i32,
    acknowledgements: Acknowledgement,
) -> ErrorCode {
    let request = ShareAcknowledgeRequest {
        group_id: Some(GROUP.into()),
        member_id: Some(member.into()),
        share_session_epoch: epoch,
        topics: vec![AcknowledgeTopic {
            topic_id: harness.state_machines.node.topic_id("t").0,
            partitions: vec![AcknowledgePartition {
                partition_index: 0,
                acknowledgement_batches: vec![share_acknowledge::AcknowledgementBatch {
                    first_offset: acknowledgements.0,
                    last_offset: acknowledgements.1,
                    acknowledge_types: vec![acknowledgements.2],
                }],
            }],
        }],
        ..Default::default()
    };
    let response = expect_response!(ShareAcknowledge, harness.call(1, &request));
    match response.error_code {
        ErrorCode::NONE => response.responses[0].partitions[0].error_code,
        code => code,
    }
}

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;

#[test]
fn an_acknowledgement_is_stored_only_after_its_records_are_synced() {
    commit_as_if_replicated();
    let mut harness = harness();
    join(&mut harness, "a");
    produce(&mut harness, &["x", "y"]);
    fetch(&mut harness, "a", 0, &[]);
    let stored = |harness: &Harness| [0, 1].map(|index| harness.log_of(SHARE_STATE, index).log_end_offset());
    let before = stored(&harness);
    harness.stall_io_queues();
    let request = fetch_request(&harness, "a", 1, &[(0, 1, 1)]);
    harness.send(1, &request);
    assert_eq!(stored(&harness), before);
    harness.resume_io_queues();
    assert_eq!(harness.log_of("t", 0).recovery_point(), 2);
    assert_ne!(stored(&harness), before);
}

fn reset_request(start_offset: i64) -> alter_offsets::AlterShareGroupOffsetsRequest {
    alter_offsets::AlterShareGroupOffsetsRequest {
        group_id: GROUP.into(),
        topics: vec![alter_offsets::AlterShareGroupOffsetsRequestTopic {
            topic_name: "t".into(),
            partitions: vec![alter_offsets::AlterShareGroupOffsetsRequestPartition {
                partition_index: 0,
                start_offset,
            }],
        }],
    }
}

#[test]
fn a_reset_is_stored_only_after_the_records_before_it_are_synced() {
    commit_as_if_replicated();
    let mut harness = harness();
    // The first reset creates the share coordinator's topic.
    harness.send(0, &reset_request(0));
    harness.pass_ms(3_000);
    produce(&mut harness, &["x", "y"]);
    assert_eq!(harness.log_of("t", 0).recovery_point(), 0);
    let stored = |harness: &Harness| [0, 1].map(|index| harness.log_of(SHARE_STATE, index).log_end_offset());
    let before = stored(&harness);
    harness.stall_io_queues();
    let reset = harness.send(0, &reset_request(2));
    while stored(&harness) == before {
        harness.step_io_queues();
    }
    assert_eq!(harness.log_of("t", 0).recovery_point(), 2);
    harness.resume_io_queues();
    let response = expect_response!(AlterShareGroupOffsets, harness.take_response(reset).unwrap());
    assert_eq!(response.responses[0].partitions[0].error_code, ErrorCode::NONE);
}

#[test]
fn a_reset_is_synced_before_its_response() {
    let mut harness = harness();
    harness.send(0, &reset_request(0));
    harness.pass_ms(3_000);
    harness.stall_io_queues();
    let reset = harness.send(0, &reset_request(0));
    while harness.take_response(reset).is_none() {
        harness.step_io_queues();
    }
    let logs = [0, 1].map(|index| harness.log_of(SHARE_STATE, index));
    assert_eq!(logs.iter().map(|log| log.recovery_point()).sum::<i64>(), 2);
}

#[test]
fn members_share_a_partition_and_each_record_goes_to_one_of_them() {
    let mut harness = harness();
    produce(&mut harness, &["a", "b", "c"]);
    join(&mut harness, "one");
    join(&mut harness, "two");
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(0, 2, 1)]);
    assert_eq!(acquired(fetch(&mut harness, "two", 0, &[])), []);
    assert_eq!(
        acknowledge(&mut harness, "two", 1, (0, 0, ACCEPT)),
        ErrorCode::INVALID_RECORD_STATE
    );
    assert_eq!(
        acknowledge(&mut harness, "one", 1, (0, 0, ACCEPT)),
        ErrorCode::NONE
    );
    // The second member waits, and gets the records as soon as the first releases them.
    let waiting = fetch_request(&harness, "two", 2, &[]);
    let waiting = harness.send(1, &waiting);
    assert!(harness.take_response(waiting).is_none());
    assert_eq!(
        acknowledge(&mut harness, "one", 2, (1, 1, RELEASE)),
        ErrorCode::NONE
    );
    let response = harness.take_response(waiting).expect("there is something for it");
    assert_eq!(acquired(expect_response!(ShareFetch, response)), [(1, 1, 2)]);
    // It gets new records as well.
    let waiting = fetch_request(&harness, "two", 3, &[(1, 1, ACCEPT)]);
    let waiting = harness.send(1, &waiting);
    produce(&mut harness, &["d"]);
    let response = harness.take_response(waiting).expect("there is something for it");
    assert_eq!(acquired(expect_response!(ShareFetch, response)), [(3, 3, 1)]);
}

#[test]
fn what_is_acknowledged_is_not_delivered_again_after_a_crash_and_all_else_is() {
    let mut harness = harness();
    produce(&mut harness, &["a", "b", "c", "d"]);
    join(&mut harness, "one");
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(0, 3, 1)]);
    for (epoch, acknowledgements) in [(1, (1, 1, ACCEPT)), (2, (3, 3, RELEASE)), (3, (0, 0, ACCEPT))] {
        assert_eq!(
            acknowledge(&mut harness, "one", epoch, acknowledgements),
            ErrorCode::NONE
        );
    }
    let mut harness = harness.restart();
    assert_eq!(
        fetch(&mut harness, "one", 4, &[]).error_code,
        ErrorCode::SHARE_SESSION_NOT_FOUND
    );
    let mut epoch = 0;
    // Acquired records are not stored: after a crash they count as never delivered.
    let mut got = Vec::new();
    while got.is_empty() {
        got = acquired(fetch(&mut harness, "one", epoch, &[]));
        epoch += 1;
    }
    assert_eq!(got, [(2, 2, 1), (3, 3, 2)]);
}

#[test]
fn records_come_back_when_their_time_is_over_or_their_member_is_gone() {
    let mut harness = harness();
    produce(&mut harness, &["a"]);
    join(&mut harness, "one");
    harness.connect(ConnectionId(5));
    let request = fetch_request(&harness, "one", 0, &[]);
    let sequence = harness.send_as(ConnectionId(5), "test", 1, &request);
    harness.pass_ms(500);
    let response = harness.take_response(sequence).unwrap();
    assert_eq!(acquired(expect_response!(ShareFetch, response)), [(0, 0, 1)]);
    let waiting = fetch_request(&harness, "two", 0, &[]);
    let waiting = harness.send(1, &waiting);
    harness.event(Event::Disconnected(ConnectionId(5)));
    let response = harness.take_response(waiting).expect("there is something for it");
    assert_eq!(acquired(expect_response!(ShareFetch, response)), [(0, 0, 2)]);
    harness.pass_ms(29_000);
    assert_eq!(acquired(fetch(&mut harness, "three", 0, &[])), []);
    harness.pass_ms(1_000);
    assert_eq!(acquired(fetch(&mut harness, "three", 1, &[])), [(0, 0, 3)]);
    assert_eq!(
        acknowledge(&mut harness, "two", 1, (0, 0, ACCEPT)),
        ErrorCode::INVALID_RECORD_STATE
    );
}

#[test]
fn a_member_that_has_lost_a_record_is_refused_also_when_another_has_finished_it() {
    let mut harness = harness();
    produce(&mut harness, &["a"]);
    join(&mut harness, "one");
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(0, 0, 1)]);
    harness.pass_ms(30_000);
    assert_eq!(acquired(fetch(&mut harness, "two", 0, &[])), [(0, 0, 2)]);
    assert_eq!(
        acknowledge(&mut harness, "two", 1, (0, 0, REJECT)),
        ErrorCode::NONE
    );
    let refused = ErrorCode::INVALID_RECORD_STATE;
    assert_eq!(acknowledge(&mut harness, "one", 1, (0, 0, ACCEPT)), refused);
    // The same holds for a range that ends with a record of the member, which it keeps.
    produce(&mut harness, &["b"]);
    assert_eq!(acquired(fetch(&mut harness, "one", 2, &[])), [(1, 1, 1)]);
    assert_eq!(acknowledge(&mut harness, "one", 3, (0, 1, ACCEPT)), refused);
    assert_eq!(
        acknowledge(&mut harness, "one", 4, (1, 1, ACCEPT)),
        ErrorCode::NONE
    );
}

#[test]
fn a_group_starts_at_its_configured_offset_and_continues_from_there() {
    let mut harness = harness();
    set(&mut harness, "share.auto.offset.reset", "latest");
    produce(&mut harness, &["old"]);
    join(&mut harness, "one");
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), []);
    produce(&mut harness, &["new"]);
    assert_eq!(acquired(fetch(&mut harness, "one", 1, &[])), [(1, 1, 1)]);
    let mut harness = harness.restart();
    produce(&mut harness, &["newer"]);
    let mut got = acquired(fetch(&mut harness, "one", 0, &[]));
    if got.is_empty() {
        got = acquired(fetch(&mut harness, "one", 1, &[]));
    }
    assert_eq!(got, [(1, 2, 1)], "where it began is not forgotten");

    let mut harness = self::harness();
    set(&mut harness, "share.auto.offset.reset", "by_duration:PT1H");
    produce(&mut harness, &["today"]);
    join(&mut harness, "one");
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(0, 0, 1)]);
}

#[test]
fn the_state_topic_does_not_grow_for_ever() {
    let mut harness = harness();
    join(&mut harness, "one");
    acquired(fetch(&mut harness, "one", 0, &[]));
    for number in 0..1_500i64 {
        produce(&mut harness, &["x"]);
        let acknowledgements = (number - 1, number - 1, ACCEPT);
        let acknowledgements: &[Acknowledgement] = if number == 0 { &[] } else { &[acknowledgements] };
        let epoch = i32::try_from(number).unwrap() + 1;
        assert_eq!(
            acquired(fetch(&mut harness, "one", epoch, acknowledgements)),
            [(number, number, 1)]
        );
    }
    harness.pass_ms(5_000);
    let topic_id = harness.state_machines.node.topic_id("__share_group_state");
    let starts = (0..2).map(|partition| {
        let key = klamm_storage::LogKey { topic_id, partition };
        harness
            .state_machines
            .node
            .replicas()
            .leader(&key)
            .unwrap()
            .log
            .log_start_offset()
    });
    assert!(starts.max().unwrap() > 1_000);
    let mut harness = harness.restart();
    let mut got = acquired(fetch(&mut harness, "one", 0, &[]));
    if got.is_empty() {
        got = acquired(fetch(&mut harness, "one", 1, &[]));
    }
    assert_eq!(got, [(1_499, 1_499, 1)]);
}

#[test]
fn a_share_fetch_gets_no_records_for_a_group_that_does_not_subscribe_to_the_topic() {
    let mut harness = harness();
    produce(&mut harness, &["a"]);
    let unknown_group: Str = "nobody".into();
    let request = ShareFetchRequest {
        group_id: Some(unknown_group),
        ..fetch_request(&harness, "one", 0, &[])
    };
    let sequence = harness.send(1, &request);
    harness.pass_ms(500);
    let response = expect_response!(ShareFetch, harness.take_response(sequence).unwrap());
    let data = partition(response);
    assert!(data.acquired_records.is_empty());
    assert_eq!(data.error_code, ErrorCode::NOT_LEADER_OR_FOLLOWER);
}

#[test]
fn a_request_for_one_byte_gets_a_batch_and_one_for_no_bytes_does_not() {
    let mut harness = harness();
    produce(&mut harness, &["a"]);
    join(&mut harness, "one");
    let batches = [0, 1].map(|max_bytes| {
        let request = ShareFetchRequest {
            max_bytes,
            ..fetch_request(&harness, "one", 0, &[])
        };
        let sequence = harness.send(1, &request);
        harness.pass_ms(500);
        acquired(expect_response!(
            ShareFetch,
            harness.take_response(sequence).unwrap()
        ))
        .len()
    });
    assert_eq!(batches, [0, 1]);
}

const REJECT: i8 = 3;

/// The partition's dead letters: key, value, and headers as text.
fn letters(harness: &mut Harness, topic: &'static str) -> Vec<(Option<String>, Option<String>, Vec<String>)> {
    let request = FetchRequest {
        max_bytes: 1 << 20,
        topics: vec![fetch::FetchTopic {
            topic: topic.into(),
            partitions: vec![fetch::FetchPartition {
                partition_max_bytes: 1 << 20,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = expect_response!(Fetch, harness.call(11, &request));
    let records = response.responses[0].partitions[0]
        .records
        .clone()
        .unwrap_or_default();
    let text = |bytes: Option<&Bytes>| bytes.map(|bytes| String::from_utf8(bytes.to_vec()).unwrap());
    let mut letters = Vec::new();
    for batch in Batches::new(records.to_bytes()).map(Result::unwrap) {
        for record in batch.records(1 << 20).unwrap().map(Result::unwrap) {
            let headers = record.headers.iter();
            let headers = headers.map(|(name, value)| {
                let name = name.trim_start_matches("__dlq.errors.");
                format!("{name}={}", text(value.as_ref()).unwrap_or_default())
            });
            letters.push((
                text(record.key.as_ref()),
                text(record.value.as_ref()),
                headers.collect(),
            ));
        }
    }
    letters
}

/// The values and offsets of letters.
fn offsets(letters: &[(Option<String>, Option<String>, Vec<String>)]) -> Vec<(Option<&str>, &str)> {
    let of = |headers: &'_ [String]| headers.iter().position(|header| header.starts_with("offset="));
    letters
        .iter()
        .map(|(_, value, headers)| (value.as_deref(), &headers[of(headers).unwrap()][7..]))
        .collect()
}

const ENABLED: (&str, &str) = ("errors.deadletterqueue.group.enable", "true");

#[test]
fn what_a_group_gives_up_is_in_its_dead_letter_topic_once() {
    let mut harness = harness();
    harness.create_topic("dlq.t", 1, &[ENABLED]);
    set(&mut harness, "errors.deadletterqueue.topic.name", "dlq.t");
    set(&mut harness, "share.delivery.count.limit", "2");
    produce(&mut harness, &["a", "b", "c"]);
    join(&mut harness, "one");
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(0, 2, 1)]);
    for (epoch, acknowledgements) in [(1, (0, 0, ACCEPT)), (2, (1, 1, REJECT)), (3, (2, 2, RELEASE))] {
        assert_eq!(
            acknowledge(&mut harness, "one", epoch, acknowledgements),
            ErrorCode::NONE
        );
    }
    assert_eq!(acquired(fetch(&mut harness, "one", 4, &[])), [(2, 2, 2)]);
    assert_eq!(
        acknowledge(&mut harness, "one", 5, (2, 2, RELEASE)),
        ErrorCode::NONE
    );
    let expected = |offset, deliveries, message| {
        let headers = [
            "topic=t",
            "partition=0",
            &format!("offset={offset}"),
            "group=g",
            &format!("delivery.count={deliveries}"),
            &format!("message={message}"),
        ];
        (None, None, headers.map(str::to_owned).to_vec())
    };
    let expected = [
        expected(1, 1, "Offset rejected by client."),
        expected(2, 2, "Offset delivery count exceeded the threshold."),
    ];
    assert_eq!(letters(&mut harness, "dlq.t"), expected);
    assert_eq!(acquired(fetch(&mut harness, "one", 6, &[])), []);
    let mut harness = harness.restart();
    for epoch in 0..2 {
        assert_eq!(acquired(fetch(&mut harness, "one", epoch, &[])), []);
    }
    assert_eq!(
        letters(&mut harness, "dlq.t"),
        expected,
        "it is stored that they are written"
    );
}

#[test]
fn a_dead_letter_has_the_contents_of_its_record_if_the_group_asks_for_that_and_there_is_space() {
    let mut harness = harness();
    harness.create_topic("dlq.t", 1, &[ENABLED, ("max.message.bytes", "1000")]);
    set(&mut harness, "errors.deadletterqueue.topic.name", "dlq.t");
    set(&mut harness, "errors.deadletterqueue.copy.record.enable", "true");
    let (long, longer) = ("x".repeat(400), "y".repeat(1_000));
    produce(&mut harness, &[&long, "b", &long, &longer]);
    join(&mut harness, "one");
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(0, 3, 1)]);
    assert_eq!(
        acknowledge(&mut harness, "one", 1, (0, 3, REJECT)),
        ErrorCode::NONE
    );
    let letters = letters(&mut harness, "dlq.t");
    let long = Some(&*long);
    assert_eq!(
        offsets(&letters),
        [(long, "0"), (Some("b"), "1"), (long, "2"), (None, "3")]
    );
}

#[test]
fn below_level_2_of_the_feature_a_rejected_record_gets_no_dead_letter() {
    let mut harness = harness_with(&[("klamm.features", "share.version=1")]);
    harness.create_topic("dlq.t", 1, &[ENABLED]);
    set(&mut harness, "errors.deadletterqueue.topic.name", "dlq.t");
    produce(&mut harness, &["a"]);
    join(&mut harness, "one");
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(0, 0, 1)]);
    let code = acknowledge(&mut harness, "one", 1, (0, 0, REJECT));
    assert_eq!(code, ErrorCode::NONE);
    assert_eq!(letters(&mut harness, "dlq.t"), []);
}

#[test]
fn a_topic_without_its_setting_takes_no_dead_letters_and_stops_no_group() {
    let mut harness = harness();
    harness.create_topic("dlq.closed", 1, &[]);
    produce(&mut harness, &["a", "b"]);
    join(&mut harness, "one");
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(0, 1, 1)]);
    for (epoch, topic) in [(1, "dlq.closed"), (2, "dlq.missing")] {
        set(&mut harness, "errors.deadletterqueue.topic.name", topic);
        let acknowledgements = (i64::from(epoch) - 1, i64::from(epoch) - 1, REJECT);
        assert_eq!(
            acknowledge(&mut harness, "one", epoch, acknowledgements),
            ErrorCode::NONE
        );
    }
    assert_eq!(letters(&mut harness, "dlq.closed"), []);
    assert_eq!(queue_status::status(&mut harness, 2).lost_dead_letters, 2);
    produce(&mut harness, &["c"]);
    assert_eq!(acquired(fetch(&mut harness, "one", 3, &[])), [(2, 2, 1)]);
}

#[test]
fn a_dead_letter_that_waits_for_its_topic_is_written_after_a_crash() {
    let mut harness = harness_with(&[("errors.deadletterqueue.auto.create.topics.enable", "true")]);
    set(&mut harness, "errors.deadletterqueue.topic.name", "dlq.made");
    produce(&mut harness, &["a", "b"]);
    join(&mut harness, "one");
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(0, 1, 1)]);
    assert_eq!(
        acknowledge(&mut harness, "one", 1, (0, 0, REJECT)),
        ErrorCode::NONE
    );
    // The topic is created just now.
    let mut harness = harness.restart();
    assert_eq!(letters(&mut harness, "dlq.made"), []);
    let mut got = Vec::new();
    for epoch in 0..2 {
        got.extend(acquired(fetch(&mut harness, "one", epoch, &[])));
    }
    assert_eq!(got, [(1, 1, 1)], "nobody gets the other record");
    harness.pass_ms(1_000);
    assert_eq!(offsets(&letters(&mut harness, "dlq.made")), [(None, "0")]);
}

#[test]
fn dead_letters_that_are_far_larger_than_their_records_are_paced() {
    let mut harness = harness();
    harness.create_topic("dlq.t", 1, &[ENABLED]);
    set(&mut harness, "errors.deadletterqueue.topic.name", "dlq.t");
    set(&mut harness, "errors.deadletterqueue.copy.record.enable", "true");
    let mut bomb = BatchBuilder::new(Compression::Zstd);
    for _ in 0..30 {
        bomb.append(1_000, None, Some(&vec![0; 1_000_000]));
    }
    produce_records(&mut harness, bomb.finish().to_bytes().into());
    join(&mut harness, "one");
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(0, 29, 1)]);
    assert_eq!(
        acknowledge(&mut harness, "one", 1, (0, 29, REJECT)),
        ErrorCode::NONE
    );
    let topic_id = harness.state_machines.node.topic_id("dlq.t");
    let written = |harness: &Harness| {
        let key = klamm_storage::LogKey {
            topic_id,
            partition: 0,
        };
        harness
            .state_machines
            .node
            .replicas()
            .leader(&key)
            .unwrap()
            .log
            .log_end_offset()
    };
    assert!((16..20).contains(&written(&harness)), "{}", written(&harness));
    harness.pass_ms(30_000);
    assert_eq!(written(&harness), 30);
}

/// Gives the topic this many partitions.
fn grow(harness: &mut Harness, count: i32) {
    let more = CreatePartitionsTopic {
        name: "t".into(),
        count,
        assignments: None,
    };
    let more = CreatePartitionsRequest {
        topics: vec![more],
        ..Default::default()
    };
    harness.call(3, &more);
}

#[test]
fn many_large_requests_read_in_steps_when_they_are_woken_and_when_they_arrive() {
    const MEMBERS: usize = 30;
    let mut harness = harness();
    grow(&mut harness, 500);
    join(&mut harness, "one");
    let mut request = ShareFetchRequest {
        max_wait_ms: 10_000,
        max_records: 1,
        ..fetch_request(&harness, "one", 0, &[])
    };
    let partition = |partition_index| FetchPartition {
        partition_index,
        ..Default::default()
    };
    request.topics[0].partitions = (0..500).map(partition).collect();
    request.share_acquire_mode = 1;
    let mut send_all = |harness: &mut Harness| -> Vec<u64> {
        let send = |number: usize| {
            request.member_id = Some(number.to_string().into());
            harness.send(2, &request)
        };
        (0..MEMBERS).map(send).collect()
    };
    let complete_in_steps = |harness: &mut Harness, sent: &[u64]| {
        let responded =
            |harness: &mut Harness| sent.iter().filter_map(|one| harness.take_response(*one)).count();
        let at_once = responded(harness);
        assert!(at_once < MEMBERS / 2, "{at_once}");
        harness.pass_ms(8);
        assert_eq!(at_once + responded(harness), MEMBERS);
    };
    let waiting = send_all(&mut harness);
    harness.pass_ms(1_000);
    produce(&mut harness, &["x"; 2 * MEMBERS]);
    complete_in_steps(&mut harness, &waiting);
    let arrived = send_all(&mut harness);
    complete_in_steps(&mut harness, &arrived);
}

#[test]
fn many_requests_to_the_share_coordinator_are_sent_in_steps() {
    let mut harness = harness();
    join(&mut harness, "one");
    let partitions = (0..10_000).map(|partition| summary::PartitionData {
        partition,
        ..Default::default()
    });
    let request = summary::ReadShareGroupStateSummaryRequest {
        group_id: GROUP.into(),
        topics: vec![summary::ReadStateSummaryData {
            topic_id: harness.state_machines.node.topic_id("t").0,
            partitions: partitions.collect(),
        }],
    };
    let sequence = harness.send(0, &request);
    harness.pass_ms(2);
    assert!(harness.take_response(sequence).is_none());
    harness.pass_ms(18);
    assert!(harness.take_response(sequence).is_some());
}

#[test]
fn many_requests_to_a_share_coordinator_that_is_away_wait_no_longer_than_one() {
    let mut harness = harness();
    grow(&mut harness, 2_000);
    join(&mut harness, "one");
    // The logs of the share coordinator never open.
    let mut harness = harness.restart_slowly();
    let jobs = harness.unopened.take().unwrap_or_default();
    let is_share_state = |job: &Job| matches!(job, Job::OpenLog(log) if log.name.0 == SHARE_STATE);
    harness.unopened = Some(jobs.into_iter().filter(|job| !is_share_state(job)).collect());
    harness.open_logs();
    let request = offsets::DescribeShareGroupOffsetsRequest {
        groups: vec![offsets::DescribeShareGroupOffsetsRequestGroup {
            group_id: GROUP.into(),
            topics: None,
        }],
    };
    let sequence = harness.send(0, &request);
    harness.pass_ms(9_000);
    assert!(harness.take_response(sequence).is_none());
    harness.pass_ms(2_000);
    assert!(harness.take_response(sequence).is_some());
}

/// Seed 80 of `klamm-price` stored 58 MB of such states.
#[test]
fn no_state_is_stored_for_a_partition_that_does_not_exist() {
    let mut harness = harness();
    join(&mut harness, "one");
    let partitions = [0, 1].map(|partition| initialize::PartitionData {
        partition,
        state_epoch: 1,
        start_offset: 0,
    });
    let request = initialize::InitializeShareGroupStateRequest {
        group_id: "other".into(),
        topics: vec![initialize::InitializeStateData {
            topic_id: harness.state_machines.node.topic_id("t").0,
            partitions: partitions.into(),
        }],
    };
    let response = expect_response!(InitializeShareGroupState, harness.call(0, &request));
    let codes: Vec<_> = response.results[0]
        .partitions
        .iter()
        .map(|one| one.error_code)
        .collect();
    assert_eq!(codes, [ErrorCode::NONE, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
}
