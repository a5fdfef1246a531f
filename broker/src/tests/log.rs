//! Produce, Fetch and ListOffsets.

use klamm_protocol::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use klamm_protocol::messages::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic,
};
use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::messages::join_group::JoinGroupRequest;
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::messages::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, TopicProduceData,
};
use klamm_protocol::record::{BatchBuilder, BatchHeader, Batches, Compression};
use klamm_protocol::{ErrorCode, Records};

use super::{CLIENT, Harness, answered, batch};
use crate::replica::HostedPartition;
use crate::router::Response;
use crate::{CloseReason, Event, JobDone};

pub(super) fn produce(acks: i16, partitions: &[(i32, Records)]) -> ProduceRequest {
    produce_to("t", acks, partitions)
}

pub(super) fn produce_to(topic: &'static str, acks: i16, partitions: &[(i32, Records)]) -> ProduceRequest {
    let partition = |(index, records): &(i32, Records)| PartitionProduceData {
        index: *index,
        records: Some(records.clone()),
    };
    ProduceRequest {
        acks,
        timeout_ms: 1_000,
        topic_data: vec![TopicProduceData {
            name: topic.into(),
            partition_data: partitions.iter().map(partition).collect(),
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub(super) fn partitions_of(response: Response) -> Vec<PartitionProduceResponse> {
    answered!(Produce, response)
        .responses
        .remove(0)
        .partition_responses
}

pub(super) fn append(harness: &mut Harness, values: &[&str]) -> i64 {
    let answer = partitions_of(harness.ask(9, &produce(-1, &[(0, batch(values))])));
    assert_eq!(answer[0].error_code, ErrorCode::NONE);
    answer[0].base_offset
}

pub(super) fn delete_topic(harness: &mut Harness) {
    let state = DeleteTopicState {
        name: Some("t".into()),
        ..Default::default()
    };
    let request = DeleteTopicsRequest {
        topics: vec![state],
        timeout_ms: 1_000,
        ..Default::default()
    };
    let deleted = answered!(DeleteTopics, harness.ask(6, &request));
    assert_eq!(deleted.responses[0].error_code, ErrorCode::NONE);
}

pub(super) fn fetch(offset: i64, max_wait_ms: i32, min_bytes: i32) -> FetchRequest {
    FetchRequest {
        max_wait_ms,
        min_bytes,
        max_bytes: 1 << 20,
        topics: vec![FetchTopic {
            topic: "t".into(),
            partitions: vec![FetchPartition {
                fetch_offset: offset,
                partition_max_bytes: 1 << 20,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

#[test]
fn a_fetch_of_far_more_partitions_than_exist_is_refused_also_if_a_session_collects_them() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let mut ask = |partitions: std::ops::Range<i32>, session_id, session_epoch| {
        let mut request = fetch(0, 0, 1);
        let partitions = partitions.map(|partition| FetchPartition {
            partition,
            ..Default::default()
        });
        request.topics[0].partitions = partitions.collect();
        (request.session_id, request.session_epoch) = (session_id, session_epoch);
        let response = fetched(harness.ask(11, &request));
        (response.error_code, response.session_id)
    };
    assert_eq!(ask(0..10_001, 0, -1).0, ErrorCode::NONE);
    assert_eq!(ask(0..10_002, 0, -1).0, ErrorCode::INVALID_REQUEST);
    let (_, session) = ask(0..6_000, 0, 0);
    let closed = ErrorCode::FETCH_SESSION_ID_NOT_FOUND;
    assert_eq!(ask(6_000..12_000, session, 1).0, closed);
    assert_eq!(ask(0..1, session, 2).0, closed);
}

/// A Fetch of these partitions of each topic, from offset 0.
fn fetch_of(topics: &[(&'static str, &[i32])], (session_id, session_epoch): (i32, i32)) -> FetchRequest {
    let partition = |partition: &i32| FetchPartition {
        partition: *partition,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let topics = topics.iter().map(|(topic, partitions)| FetchTopic {
        topic: (*topic).into(),
        partitions: partitions.iter().map(partition).collect(),
        ..Default::default()
    });
    FetchRequest {
        topics: topics.collect(),
        session_id,
        session_epoch,
        ..fetch(0, 0, 1)
    }
}

/// The partitions of an answer, as `topic-partition`.
fn answered_partitions(response: &FetchResponse) -> Vec<String> {
    let names = response.responses.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|partition| format!("{}-{}", topic.topic, partition.partition_index))
    });
    names.collect()
}

#[test]
fn a_partition_that_a_fetch_repeats_is_read_once_at_its_first_place_and_from_its_last_offset() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 2, &[]);
    harness.create_topic("u", 1, &[]);
    append(&mut harness, &["a"]);
    append(&mut harness, &["b"]);
    let topics: [(_, &[i32]); 4] = [("t", &[0, 0]), ("u", &[0]), ("t", &[1, 0]), ("u", &[0])];
    for epoch in [-1, 0] {
        let mut request = fetch_of(&topics, (0, epoch));
        request.topics[2].partitions[1].fetch_offset = 1;
        let response = fetched(harness.ask(11, &request));
        assert_eq!(answered_partitions(&response), ["t-0", "u-0", "t-1"]);
        assert_eq!(values(&response), ["b"]);
    }
}

#[test]
fn a_session_does_not_repeat_many_errors_for_a_request_that_names_nothing() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    let mut ask = |request: &FetchRequest| fetched(harness.ask(11, request));
    let many: Vec<i32> = (0..101).collect();
    let full = |gone| fetch_of(&[("t", &[0]), ("gone", gone)], (0, 0));

    let session = ask(&full(&many[..100])).session_id;
    let repeated = ask(&fetch_of(&[], (session, 1)));
    assert_eq!(answered_partitions(&repeated).len(), 101);

    let session = ask(&full(&many)).session_id;
    for epoch in [1, 2] {
        let closed = ask(&fetch_of(&[], (session, epoch)));
        assert_eq!(closed.error_code, ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        assert_eq!(closed.responses, []);
    }

    // The client sends a full request then, and gets its records. It keeps the session if it drops the deleted topic.
    let again = ask(&full(&many));
    assert_eq!(values(&again), ["a"]);
    let mut forget = fetch_of(&[], (again.session_id, 1));
    forget.forgotten_topics_data = vec![ForgottenTopic {
        topic: "gone".into(),
        partitions: many.clone(),
        ..Default::default()
    }];
    let kept = ask(&forget);
    assert_eq!(
        (kept.error_code, kept.session_id),
        (ErrorCode::NONE, again.session_id)
    );
}

#[test]
fn a_session_keeps_no_name_that_is_too_long_for_a_topic() {
    let mut harness = Harness::new(&[]);
    let mut request = fetch(0, 0, 1);
    request.session_epoch = 0;
    let session = fetched(harness.ask(11, &request)).session_id;
    request.topics[0].topic = "x".repeat(250).into();
    assert_eq!(fetched(harness.ask(11, &request)).session_id, 0);
    (request.session_id, request.session_epoch) = (session, 1);
    let refused = fetched(harness.ask(11, &request));
    assert_eq!(refused.error_code, ErrorCode::INVALID_REQUEST);
}

pub(super) fn fetched(response: Response) -> FetchResponse {
    answered!(Fetch, response)
}

pub(super) fn values(response: &FetchResponse) -> Vec<String> {
    let records = response.responses[0].partitions[0]
        .records
        .as_ref()
        .expect("records are never null");
    let batches = Batches::new(records.to_bytes()).map(|batch| batch.expect("whole batches"));
    batches
        .flat_map(|batch| batch.records(1 << 20).expect("readable").collect::<Vec<_>>())
        .map(|record| String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap())
        .collect()
}

#[test]
fn what_is_produced_is_fetched_in_order_and_with_its_offsets() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    assert_eq!(append(&mut harness, &["a", "b"]), 0);
    assert_eq!(append(&mut harness, &["c"]), 2);
    let response = fetched(harness.ask(11, &fetch(0, 0, 1)));
    assert_eq!(response.responses[0].partitions[0].high_watermark, 3);
    assert_eq!(values(&response), ["a", "b", "c"]);
}

#[test]
fn a_produce_is_answered_when_the_lane_has_written_it_and_not_before() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    harness.stall_lanes();
    for acks in [1, -1] {
        let request = harness.send(9, &produce(acks, &[(0, batch(&["a"]))]));
        assert!(harness.answer(request).is_none(), "acks={acks}");
        harness.resume_lanes();
        let answer = partitions_of(harness.answer(request).expect("written"));
        assert_eq!(answer[0].error_code, ErrorCode::NONE);
        harness.stall_lanes();
    }
}

#[test]
fn produces_wait_for_a_log_that_is_being_opened_and_are_appended_in_their_order() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let mut harness = harness.restart_slowly();
    let requests = ["a", "b"].map(|value| harness.send(9, &produce(-1, &[(0, batch(&[value]))])));
    for request in requests {
        assert!(harness.answer(request).is_none(), "its log is not open");
    }
    harness.begin();
    let offsets = requests.map(|request| {
        let answer = partitions_of(harness.answer(request).expect("the log is open"));
        assert_eq!(answer[0].error_code, ErrorCode::NONE);
        answer[0].base_offset
    });
    assert_eq!(offsets, [0, 1]);
    let too_late = {
        let mut harness = harness.restart_slowly();
        let request = harness.send(9, &produce(-1, &[(0, batch(&["c"]))]));
        harness.pass_ms(1000);
        partitions_of(harness.answer(request).expect("its time is over"))
    };
    assert_eq!(too_late[0].error_code, ErrorCode::NOT_LEADER_OR_FOLLOWER);
}

#[test]
fn a_produce_that_is_not_written_in_time_times_out() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 2, &[]);
    harness.stall_lanes();
    let request = harness.send(9, &produce(-1, &[(0, batch(&["a"])), (1, batch(&["a"]))]));
    harness.pass_ms(999);
    assert!(harness.answer(request).is_none());
    harness.pass_ms(1);
    let answer = partitions_of(harness.answer(request).expect("its time is over"));
    assert!(
        answer
            .iter()
            .all(|partition| partition.error_code == ErrorCode::REQUEST_TIMED_OUT)
    );
}

#[test]
fn a_timeout_of_0_still_leaves_time_for_the_write() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    for timeout_ms in [0, -1] {
        harness.stall_lanes();
        let request = ProduceRequest {
            timeout_ms,
            ..produce(-1, &[(0, batch(&["a"]))])
        };
        let request = harness.send(9, &request);
        harness.pass_ms(500);
        assert!(harness.answer(request).is_none());
        harness.resume_lanes();
        let answer = partitions_of(harness.answer(request).expect("written"));
        assert_eq!(answer[0].error_code, ErrorCode::NONE);
    }
}

#[test]
fn acks_that_do_not_exist_are_refused_where_the_partition_exists() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let request = produce(2, &[(0, batch(&["a"])), (7, batch(&["a"]))]);
    let codes = partitions_of(harness.ask(9, &request))
        .into_iter()
        .map(|answer| answer.error_code);
    assert_eq!(
        codes.collect::<Vec<_>>(),
        [
            ErrorCode::INVALID_REQUIRED_ACKS,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        ]
    );
    let nothing = answered!(Produce, harness.ask(9, &produce(1, &[])));
    assert_eq!(nothing.responses, []);
}

#[test]
fn partitions_of_a_produce_fail_each_for_itself() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let mut damaged = batch(&["a"]).to_bytes().to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    let request = produce(
        -1,
        &[
            (0, batch(&["a"])),
            (1, batch(&["a"])),
            (0, Records::from(bytes::Bytes::from(damaged))),
        ],
    );
    let codes: Vec<_> = partitions_of(harness.ask(9, &request))
        .iter()
        .map(|partition| partition.error_code)
        .collect();
    let expected = [
        ErrorCode::NONE,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode::CORRUPT_MESSAGE,
    ];
    assert_eq!(codes, expected);
}

#[test]
fn acks_0_has_no_answer_and_its_failure_closes_the_connection() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let request = harness.send(9, &produce(0, &[(0, batch(&["a"]))]));
    assert!(harness.answer(request).is_none() && harness.closed.is_empty());
    harness.send(9, &produce(0, &[(7, batch(&["a"]))]));
    assert_eq!(
        harness.closed,
        [(CLIENT, CloseReason::UnacknowledgedProduceFailed)]
    );
}

#[test]
fn a_retried_batch_of_an_idempotent_producer_is_appended_once() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let sequenced = |sequence| {
        let mut batch = BatchBuilder::new(Compression::None);
        batch
            .producer(9, 0, sequence)
            .append(1_700_000_000_000, None, Some(b"a"));
        Records::from(batch.finish().to_bytes())
    };
    for expected in [(0, 0), (0, 0), (1, 1)] {
        let answer = partitions_of(harness.ask(9, &produce(-1, &[(0, sequenced(expected.0))])));
        assert_eq!(
            (answer[0].error_code, answer[0].base_offset),
            (ErrorCode::NONE, expected.1)
        );
    }
    let answer = partitions_of(harness.ask(9, &produce(-1, &[(0, sequenced(5))])));
    assert_eq!(answer[0].error_code, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
}

#[test]
fn a_topics_settings_bound_what_is_appended() {
    let mut harness = Harness::new(&[]);
    harness.create_topic(
        "t",
        1,
        &[
            ("max.message.bytes", "100"),
            ("message.timestamp.type", "LogAppendTime"),
        ],
    );
    let large = batch(&[&"x".repeat(100)]);
    let answer = partitions_of(harness.ask(9, &produce(-1, &[(0, large)])));
    assert_eq!(answer[0].error_code, ErrorCode::MESSAGE_TOO_LARGE);
    harness.pass_ms(5);
    let answer = partitions_of(harness.ask(9, &produce(-1, &[(0, batch(&["a"]))])));
    assert_eq!(answer[0].log_append_time_ms, 1_700_000_000_005);
}

#[test]
fn min_insync_replicas_is_capped_at_the_number_of_replicas() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("min.insync.replicas", "2")]);
    let answer = partitions_of(harness.ask(9, &produce(-1, &[(0, batch(&["a"]))])));
    assert_eq!(answer[0].error_code, ErrorCode::NONE);
}

#[test]
fn a_fetch_waits_for_min_bytes_and_then_answers_once() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let one = batch(&["a"]).len() as i32;
    let request = harness.send(11, &fetch(0, 10_000, 2 * one));
    assert!(harness.answer(request).is_none());
    append(&mut harness, &["a"]);
    assert!(harness.answer(request).is_none(), "half is there");
    append(&mut harness, &["b"]);
    assert_eq!(
        values(&fetched(harness.answer(request).expect("enough is there"))),
        ["a", "b"]
    );
    append(&mut harness, &["c"]);
    assert!(harness.answer(request).is_none());
}

#[test]
fn a_fetch_whose_time_is_over_answers_with_what_there_is() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    let request = harness.send(11, &fetch(0, 500, 10_000));
    harness.pass_ms(499);
    assert!(harness.answer(request).is_none());
    harness.pass_ms(1);
    assert_eq!(
        values(&fetched(harness.answer(request).expect("its time is over"))),
        ["a"]
    );
}

#[test]
fn a_fetch_behind_the_end_is_out_of_range_at_once_and_carries_empty_records() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let response = fetched(harness.ask(11, &fetch(5, 10_000, 1)));
    let partition = &response.responses[0].partitions[0];
    assert_eq!(partition.error_code, ErrorCode::OFFSET_OUT_OF_RANGE);
    assert!(partition.records.as_ref().is_some_and(Records::is_empty));
}

#[test]
fn at_least_one_batch_is_fetched_whatever_its_size() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    append(&mut harness, &["b"]);
    let mut request = fetch(0, 0, 1);
    request.max_bytes = 1;
    assert_eq!(values(&fetched(harness.ask(11, &request))), ["a"]);
}

#[test]
fn nothing_is_fetched_that_the_lane_has_not_written() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    harness.stall_lanes();
    harness.send(9, &produce(-1, &[(0, batch(&["a"]))]));
    let response = fetched(harness.ask(11, &fetch(0, 0, 1)));
    assert_eq!(values(&response), Vec::<String>::new());
    assert_eq!(response.responses[0].partitions[0].high_watermark, 0);
}

#[test]
fn deleting_a_topic_wakes_those_who_wait_for_it() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let waiting = harness.send(11, &fetch(0, 10_000, 1));
    harness.stall_lanes();
    let producing = harness.send(9, &produce(-1, &[(0, batch(&["a"]))]));
    delete_topic(&mut harness);
    let response = fetched(harness.answer(waiting).expect("nothing more will come"));
    assert_eq!(
        response.responses[0].partitions[0].error_code,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
    );
    let answer = partitions_of(harness.answer(producing).expect("it will not be acknowledged"));
    assert_eq!(answer[0].error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    harness.resume_lanes();
    harness.create_topic("t", 1, &[]);
    assert_eq!(
        append(&mut harness, &["b"]),
        0,
        "a new topic of the name begins anew"
    );
}

#[test]
fn a_client_that_is_gone_leaves_nothing_that_waits() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let request = harness.send(11, &fetch(0, 10_000, 1));
    harness.event(Event::Disconnected(CLIENT));
    harness.connect(CLIENT);
    append(&mut harness, &["a"]);
    assert!(harness.answer(request).is_none());
}

#[test]
fn a_fetch_session_answers_with_exactly_the_changed_partitions() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let full = FetchRequest {
        session_epoch: 0,
        ..fetch(0, 0, 1)
    };
    let begun = fetched(harness.ask(11, &full));
    assert_ne!(begun.session_id, 0);
    let next = |epoch| FetchRequest {
        session_id: begun.session_id,
        session_epoch: epoch,
        topics: Vec::new(),
        ..fetch(0, 0, 1)
    };
    assert!(fetched(harness.ask(11, &next(1))).responses.is_empty());
    append(&mut harness, &["a"]);
    assert_eq!(values(&fetched(harness.ask(11, &next(2)))), ["a"]);
    let stale = fetched(harness.ask(11, &next(2)));
    assert_eq!(stale.error_code, ErrorCode::INVALID_FETCH_SESSION_EPOCH);
}

#[test]
fn a_killed_broker_has_what_it_acknowledged() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a", "b"]);
    let mut harness = harness.restart();
    assert_eq!(append(&mut harness, &["c"]), 2);
    assert_eq!(
        values(&fetched(harness.ask(11, &fetch(0, 0, 1)))),
        ["a", "b", "c"]
    );
}

#[test]
fn a_clean_shutdown_leaves_clean_logs_and_keeps_offsets() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 3, &[]);
    append(&mut harness, &["a", "b"]);
    let waiting = harness.send(11, &fetch(2, 10_000, 1));
    harness.event(Event::Shutdown);
    assert!(harness.stopped, "all lanes work");
    assert!(harness.answer(waiting).is_some(), "nobody is left waiting");
    let answer = partitions_of(harness.ask(9, &produce(-1, &[(0, batch(&["late"]))])));
    assert_ne!(answer[0].error_code, ErrorCode::NONE);
    let mut harness = harness.restart();
    assert_eq!(append(&mut harness, &["c"]), 2);
}

#[test]
fn offsets_are_found_by_their_time_and_at_both_ends() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    for timestamp_ms in [1_000, 2_000, 3_000] {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.append(timestamp_ms, None, Some(b"a"));
        let records = Records::from(batch.finish().to_bytes());
        partitions_of(harness.ask(9, &produce(-1, &[(0, records)])));
    }
    let mut look_up = |timestamp| {
        let partition = ListOffsetsPartition {
            timestamp,
            ..Default::default()
        };
        let topic = ListOffsetsTopic {
            name: "t".into(),
            partitions: vec![partition],
        };
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: vec![topic],
            ..Default::default()
        };
        let answer = answered!(ListOffsets, harness.ask(7, &request))
            .topics
            .remove(0)
            .partitions
            .remove(0);
        assert_eq!(answer.error_code, ErrorCode::NONE);
        (answer.offset, answer.timestamp)
    };
    assert_eq!(look_up(-1), (3, -1));
    assert_eq!(look_up(-2), (0, -1));
    assert_eq!(look_up(-3), (2, 3_000));
    assert_eq!(look_up(1_500), (1, 2_000));
    assert_eq!(look_up(9_000), (-1, -1));
}

/// Kafka: `UnifiedLog.legacyFetchOffsetsBefore`.
#[test]
fn list_offsets_0_returns_segment_starts_by_their_write_time() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("segment.bytes", "1048576")]);
    let began_ms = harness.now.unix_ms;
    let half = "x".repeat(600_000);
    for _ in 0..3 {
        append(&mut harness, &[&half]);
        harness.pass_ms(1_000);
    }
    let mut look_up = |timestamp, max_num_offsets| {
        let partition = ListOffsetsPartition {
            timestamp,
            max_num_offsets,
            ..Default::default()
        };
        let topic = ListOffsetsTopic {
            name: "t".into(),
            partitions: vec![partition],
        };
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: vec![topic],
            ..Default::default()
        };
        let mut answer = answered!(ListOffsets, harness.ask(0, &request));
        let partition = answer.topics.remove(0).partitions.remove(0);
        assert_eq!(partition.error_code, ErrorCode::NONE);
        partition.old_style_offsets
    };
    assert_eq!(look_up(-1, 1), [3]);
    assert_eq!(look_up(-1, 10), [3, 2, 1, 0]);
    assert_eq!(look_up(-2, 10), [0]);
    assert_eq!(
        look_up(began_ms - 1, 10),
        [] as [i64; 0],
        "nothing was written by then"
    );
    assert_eq!(look_up(began_ms + 1_500, 10), [1, 0]);
    assert_eq!(look_up(began_ms + 60_000, 2), [3, 2]);
    assert_eq!(look_up(-1, 0), [] as [i64; 0]);
    assert_eq!(look_up(-2, -1), [] as [i64; 0]);
}

#[test]
fn a_failed_disk_takes_only_its_own_partitions_offline() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 2, &[]);
    harness.stall_lanes();
    let request = harness.send(9, &produce(-1, &[(0, batch(&["a"])), (1, batch(&["a"]))]));
    let lane = harness.cores.node.replicas().iter().nth(1).unwrap().1.lane();
    let error = std::io::Error::other("a test says so");
    harness.event(Event::Job(JobDone::Done(lane, Err(error))));
    harness.resume_lanes();
    let answer = partitions_of(harness.answer(request).expect("the other partition is written"));
    assert_eq!(answer[0].error_code, ErrorCode::NONE);
    assert_eq!(answer[1].error_code, ErrorCode::KAFKA_STORAGE_ERROR);
}

#[test]
fn a_topic_with_a_codec_of_its_own_stores_every_batch_with_it_and_in_the_order_sent() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("compression.type", "lz4")]);
    append(&mut harness, &["a", "b"]);
    append(&mut harness, &["c"]);
    let response = fetched(harness.ask(11, &fetch(0, 0, 1)));
    assert_eq!(values(&response), ["a", "b", "c"]);
    let records = response.responses[0].partitions[0].records.clone().unwrap();
    let first = Batches::new(records.to_bytes()).next().unwrap().unwrap();
    assert_eq!(first.header().compression(), Some(Compression::Lz4));
}

#[test]
fn a_compacted_topic_takes_no_record_without_a_key() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("cleanup.policy", "compact")]);
    let answer = partitions_of(harness.ask(9, &produce(-1, &[(0, batch(&["a"]))])));
    assert_eq!(answer[0].error_code, ErrorCode::INVALID_RECORD);
    assert_eq!(answer[0].record_errors[0].batch_index, 0);
}

#[test]
fn a_batch_that_nobody_can_inflate_is_refused_unless_producers_are_trusted() {
    let mut batch = BatchBuilder::new(Compression::Lz4);
    batch.append(1_700_000_000_000, None, Some(&[b'a'; 1000]));
    let mut bytes = batch.finish().to_bytes().to_vec();
    // An invalid codec. The checksum, at byte 17, covers everything after it.
    bytes.truncate(BatchHeader::SIZE);
    bytes.extend([0xff; 40]);
    let length = i32::try_from(bytes.len() - 12).unwrap();
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    let checksum = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&checksum.to_be_bytes());
    let request = produce(-1, &[(0, Records::from(bytes::Bytes::from(bytes)))]);
    let cases = [("false", ErrorCode::NONE), ("true", ErrorCode::INVALID_RECORD)];
    for (setting, code) in cases {
        let mut harness = Harness::new(&[("klamm.validate.compressed", setting)]);
        harness.create_topic("t", 1, &[]);
        let answer = partitions_of(harness.ask(9, &request));
        assert_eq!(answer[0].error_code, code, "klamm.validate.compressed={setting}");
    }
}

/// As in Kafka, readable bytes count, not only those that fit into the answer.
#[test]
fn a_fetch_does_not_wait_if_more_bytes_are_readable_than_fit_into_its_answer() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    for _ in 0..10 {
        append(&mut harness, &["a"]);
    }
    let mut request = fetch(0, 10_000, 1 << 20);
    request.topics[0].partitions[0].partition_max_bytes = 3 * batch(&["a"]).len() as i32 + 10;
    assert_eq!(values(&fetched(harness.ask(11, &request))).len(), 3);
    request.topics[0].partitions[0].fetch_offset = 8;
    let sequence = harness.send(11, &request);
    assert!(
        harness.answer(sequence).is_none(),
        "the last two are all there is"
    );
}

/// A log accepts any sequence number from a producer that it does not know. So it has to learn which batches were
/// refused before it was open.
#[test]
fn a_batch_does_not_overtake_one_that_came_before_its_log_was_open() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let mut harness = harness.restart_slowly();
    let send = |harness: &mut Harness, sequence| {
        let mut batch = BatchBuilder::new(Compression::None);
        batch
            .producer(9, 0, sequence)
            .append(1_700_000_000_000, None, Some(b"v"));
        let mut request = produce(-1, &[(0, Records::from(batch.finish().to_bytes()))]);
        request.timeout_ms = 10;
        harness.send(9, &request)
    };
    let code = |harness: &mut Harness, request| partitions_of(harness.answer(request).unwrap())[0].error_code;
    let first = send(&mut harness, 0);
    harness.pass_ms(20);
    assert_eq!(code(&mut harness, first), ErrorCode::NOT_LEADER_OR_FOLLOWER);
    harness.open_logs();
    let second = send(&mut harness, 1);
    assert_eq!(
        code(&mut harness, second),
        ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
    );
    for sequence in [0, 1] {
        let again = send(&mut harness, sequence);
        assert_eq!(code(&mut harness, again), ErrorCode::NONE);
    }
}

#[test]
fn what_is_not_in_memory_is_read_from_the_disk_and_waited_for_all_the_same() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    let mut harness = harness.restart();
    assert_eq!(values(&fetched(harness.ask(11, &fetch(0, 0, 1)))), ["a"]);
    let one = batch(&["a"]).len() as i32;
    let request = harness.send(11, &fetch(0, 10_000, 2 * one));
    assert!(harness.answer(request).is_none(), "the disk has too little");
    append(&mut harness, &["b"]);
    // The newest batch is in memory and the oldest is not: the answer has both, in order.
    assert_eq!(values(&fetched(harness.answer(request).expect("enough")))[0], "a");
}

#[test]
fn a_topic_that_is_made_anew_has_nothing_of_the_one_before() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a", "b"]);
    harness.pass_ms(120_000);
    delete_topic(&mut harness);
    harness.create_topic("t", 1, &[]);
    let points = harness.file("/a/recovery-point-offset-checkpoint")
        + &harness.file("/b/recovery-point-offset-checkpoint");
    assert!(
        !points.contains("t 0 2"),
        "a checkpoint still tells of the old log: {points:?}"
    );
    assert_eq!(append(&mut harness, &["c"]), 0);
    let mut harness = harness.restart();
    assert_eq!(values(&fetched(harness.ask(11, &fetch(0, 0, 1)))), ["c"]);
}

#[test]
fn a_topic_can_be_made_anew_while_the_old_log_is_still_going() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    harness.stall_lanes();
    delete_topic(&mut harness);
    let created = harness.send(7, &super::create_topic_request("t", 1, &[]));
    assert!(harness.answer(created).is_none(), "its directory is not free");
    harness.resume_lanes();
    answered!(CreateTopics, harness.answer(created).expect("free and open"));
    assert_eq!(append(&mut harness, &["b"]), 0);
}

#[test]
fn records_are_synced_when_flush_ms_is_over() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("flush.ms", "500")]);
    append(&mut harness, &["a"]);
    let key = *harness.cores.node.replicas().iter().next().unwrap().0;
    let point = |harness: &Harness| {
        let partition = harness.cores.node.replicas().leader(&key).unwrap();
        partition.log.recovery_point()
    };
    harness.pass_ms(499);
    assert_eq!(point(&harness), 0);
    harness.pass_ms(1);
    assert_eq!(point(&harness), 1);
}

#[test]
fn records_of_coordinators_are_synced_in_time_too() {
    let mut harness = Harness::new(&[
        ("log.flush.interval.ms", "500"),
        ("offsets.topic.num.partitions", "1"),
    ]);
    let find = FindCoordinatorRequest {
        key: "g".into(),
        ..Default::default()
    };
    harness.ask(2, &find);
    harness.pass_ms(1_000);
    let join = JoinGroupRequest {
        group_id: "g".into(),
        session_timeout_ms: 10_000,
        group_instance_id: Some("static".into()),
        protocol_type: "consumer".into(),
        protocols: vec![Default::default()],
        ..Default::default()
    };
    harness.send(5, &join);
    harness.pass_ms(3_500);
    let key = *harness.cores.node.replicas().iter().next().unwrap().0;
    let log = &harness.cores.node.replicas().leader(&key).unwrap().log;
    assert!(log.log_end_offset() > 0, "the group is written down");
    assert_eq!(log.recovery_point(), log.log_end_offset());
}

#[test]
fn old_records_go_when_their_time_is_over() {
    let mut harness = Harness::new(&[("log.retention.check.interval.ms", "1000")]);
    harness.create_topic("t", 1, &[("retention.ms", "5000")]);
    append(&mut harness, &["a"]);
    harness.pass_ms(4_000);
    assert_eq!(values(&fetched(harness.ask(11, &fetch(0, 0, 1)))), ["a"]);
    harness.pass_ms(3_000);
    let response = fetched(harness.ask(11, &fetch(0, 0, 1)));
    assert_eq!(
        response.responses[0].partitions[0].error_code,
        ErrorCode::OFFSET_OUT_OF_RANGE
    );
}

#[test]
fn a_log_that_no_topic_owns_is_put_aside() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    harness.make_dir("/b/stranger-0");
    harness.make_dir("/b/old-0.00000000000000000000000000000000-delete");
    for foreign in ["lost+found", "notes", "2024-backup"] {
        harness.make_dir(&format!("/b/{foreign}"));
    }
    let mut harness = harness.restart();
    append(&mut harness, &["a"]);
    let harness = harness.restart();
    let names = harness.names("/b");
    let is_there = |name: &str| names.iter().any(|found| found == name);
    assert!(!is_there("stranger-0"));
    assert_eq!(names.iter().filter(|name| name.ends_with("-stray")).count(), 1);
    assert!(!names.iter().any(|name| name.ends_with("-delete")));
    for foreign in ["lost+found", "notes", "2024-backup"] {
        assert!(is_there(foreign), "what is no log's directory is left alone");
    }
}

#[test]
fn of_a_compacted_topic_the_newest_record_of_a_key_stays() {
    let mut harness = Harness::new(&[]);
    let configs = [
        ("cleanup.policy", "compact"),
        ("segment.bytes", "1048576"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    harness.create_topic("t", 1, &configs);
    for number in 0..40u8 {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.append(1_000, Some(b"key"), Some(&[number; 100_000]));
        let records = Records::from(batch.finish().to_bytes());
        let answer = partitions_of(harness.ask(9, &produce(-1, &[(0, records)])));
        assert_eq!(answer[0].error_code, ErrorCode::NONE);
    }
    // `log.cleaner.backoff.ms`
    harness.pass_ms(15_000);
    let mut harness = harness.restart();
    let (mut offset, mut found) = (0, Vec::new());
    while offset < 40 {
        let response = fetched(harness.ask(11, &fetch(offset, 0, 1)));
        let partition = &response.responses[0].partitions[0];
        assert_eq!(partition.error_code, ErrorCode::NONE);
        let records = partition.records.clone().expect("records are never null here");
        for batch in Batches::new(records.to_bytes()) {
            let batch = batch.expect("whole batches");
            offset = batch.header().last_offset() + 1;
            found.push(batch.header().base_offset);
        }
    }
    assert!(found.len() < 15 && found.last() == Some(&39), "{found:?}");
}

#[test]
fn a_topic_gets_its_log_even_if_a_stray_directory_had_the_name() {
    let harness = Harness::new(&[]);
    for dir in ["/a/t-0", "/b/t-0"] {
        harness.make_dir(dir);
    }
    let mut harness = harness.restart();
    harness.create_topic("t", 1, &[]);
    assert_eq!(append(&mut harness, &["a"]), 0);
}

/// A topic of 20 partitions with a record in each.
fn many_logs() -> Harness {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 20, &[]);
    let records: Vec<_> = (0..20).map(|index| (index, batch(&["a"]))).collect();
    let answers = partitions_of(harness.ask(9, &produce(-1, &records)));
    assert!(answers.iter().all(|answer| answer.error_code == ErrorCode::NONE));
    harness
}

fn idle(harness: &Harness) -> usize {
    let slots = harness.cores.node.replicas().iter();
    slots
        .filter(|(_, slot)| matches!(slot, HostedPartition::Idle(_)))
        .count()
}

#[test]
fn after_a_clean_shutdown_a_log_is_opened_on_demand_or_later_in_the_background() {
    let mut harness = many_logs();
    harness.event(Event::Shutdown);
    assert!(harness.stopped);
    let mut harness = harness.restart();
    assert_eq!(idle(&harness), 20);
    assert_eq!(values(&fetched(harness.ask(11, &fetch(0, 0, 1)))), ["a"]);
    assert_eq!(idle(&harness), 19);
    harness.pass_ms(60_000);
    assert_eq!(idle(&harness), 0);
}

#[test]
fn where_logs_wait_for_recovery_no_clean_shutdown_is_claimed() {
    let mut harness = many_logs().restart_slowly();
    let waiting = idle(&harness);
    assert!(
        (1..20).contains(&waiting),
        "recovery goes on step by step: {waiting}"
    );
    harness.event(Event::Shutdown);
    harness.begin();
    assert!(harness.stopped && idle(&harness) == waiting);
    let marker = ".kafka_cleanshutdown".to_owned();
    let claims = |dir| harness.names(dir).contains(&marker);
    assert!(!claims("/a") || !claims("/b"));
    let mut harness = harness.restart();
    harness.pass_ms(1_000);
    assert_eq!(idle(&harness), 0, "after a crash all are recovered at once");
    harness.event(Event::Shutdown);
    assert!(
        ["/a", "/b"]
            .iter()
            .all(|dir| harness.names(dir).contains(&marker))
    );
}

#[test]
fn a_deleted_topics_log_is_put_aside_where_its_namesake_needs_the_directory() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["old"]);
    harness.stall_lanes();
    delete_topic(&mut harness);
    harness.send(7, &super::create_topic_request("t", 1, &[]));
    let mut harness = harness.restart();
    assert_eq!(append(&mut harness, &["new"]), 0);
    assert_eq!(values(&fetched(harness.ask(11, &fetch(0, 0, 1)))), ["new"]);
    let names = [harness.names("/a"), harness.names("/b")].concat();
    assert!(names.iter().any(|name| name.ends_with("-stray")), "{names:?}");
}

#[test]
fn one_event_expires_few_producers_and_a_sweep_expires_all() {
    let mut node = Harness::new(&[
        ("producer.id.expiration.ms", "1"),
        ("log.retention.check.interval.ms", "1000"),
    ]);
    node.create_topic("t", 2, &[]);
    for id in 0..1_200 {
        let mut builder = BatchBuilder::new(Compression::None);
        builder
            .producer(id, 0, 0)
            .append(1_700_000_000_000, None, Some(b"x"));
        let records = Records::from(builder.finish().to_bytes());
        node.ask(9, &produce(1, &[(0, records.clone()), (1, records)]));
    }
    let topic_id = node.cores.node.topic_id("t");
    let known = |node: &Harness| -> usize {
        let log = |partition| {
            node.cores
                .node
                .replica(&klamm_storage::LogKey { topic_id, partition })
                .unwrap()
                .0
        };
        log(0).producer_count() + log(1).producer_count()
    };
    let mut counts = vec![known(&node)];
    for _ in 0..1_100 {
        node.pass_ms(1);
        counts.push(known(&node));
    }
    counts.dedup();
    assert_eq!(counts, [2_400, 1_400, 400, 0]);
}
