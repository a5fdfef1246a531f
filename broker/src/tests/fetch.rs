//! Fetch through the whole node: waiting, limits and sessions.

use klamm_protocol::messages::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic,
};
use klamm_protocol::{ErrorCode, Records};

use super::log::{append, delete_topic, fetch, fetched, partitions_of, produce, values};
use super::{CLIENT, Harness, batch};
use crate::Event;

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
        let response = fetched(harness.call(11, &request));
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
pub(super) fn fetch_of(
    topics: &[(&'static str, &[i32])],
    (session_id, session_epoch): (i32, i32),
) -> FetchRequest {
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

/// The partitions of a response, as `topic-partition`.
pub(super) fn response_partitions(response: &FetchResponse) -> Vec<String> {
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
        let response = fetched(harness.call(11, &request));
        assert_eq!(response_partitions(&response), ["t-0", "u-0", "t-1"]);
        assert_eq!(values(&response), ["b"]);
    }
}

#[test]
fn a_session_does_not_repeat_many_errors_for_a_request_that_names_nothing() {
    let mut harness = Harness::new(&[("klamm.shards", "1")]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    let mut ask = |request: &FetchRequest| fetched(harness.call(11, request));
    let many: Vec<i32> = (0..101).collect();
    let full = |gone| fetch_of(&[("t", &[0]), ("gone", gone)], (0, 0));

    let session = ask(&full(&many[..100])).session_id;
    let repeated = ask(&fetch_of(&[], (session, 1)));
    assert_eq!(response_partitions(&repeated).len(), 101);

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
fn a_session_ends_ten_seconds_after_its_connection_unless_another_one_takes_it_up() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let other = crate::ConnectionId(2);
    harness.connect(other);
    let [taken, left] = [(); 2].map(|()| {
        let asked = harness.send_as(other, "c", 11, &fetch_of(&[("t", &[0])], (0, 0)));
        fetched(harness.take_response(asked).unwrap()).session_id
    });
    harness.event(crate::Event::Disconnected(other));
    let go_on =
        |harness: &mut Harness, session| fetched(harness.call(11, &fetch_of(&[], session))).error_code;
    harness.pass_ms(9_000);
    assert_eq!(go_on(&mut harness, (taken, 1)), ErrorCode::NONE);
    harness.pass_ms(2_000);
    assert_eq!(go_on(&mut harness, (taken, 2)), ErrorCode::NONE);
    assert_eq!(
        go_on(&mut harness, (left, 1)),
        ErrorCode::FETCH_SESSION_ID_NOT_FOUND
    );
}

#[test]
fn a_session_keeps_no_name_that_is_too_long_for_a_topic() {
    let mut harness = Harness::new(&[]);
    let mut request = fetch(0, 0, 1);
    request.session_epoch = 0;
    let session = fetched(harness.call(11, &request)).session_id;
    request.topics[0].topic = "x".repeat(250).into();
    assert_eq!(fetched(harness.call(11, &request)).session_id, 0);
    (request.session_id, request.session_epoch) = (session, 1);
    let refused = fetched(harness.call(11, &request));
    assert_eq!(refused.error_code, ErrorCode::INVALID_REQUEST);
}

#[test]
fn a_fetch_waits_for_min_bytes_and_then_responds_once() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let one = batch(&["a"]).len() as i32;
    let request = harness.send(11, &fetch(0, 10_000, 2 * one));
    assert!(harness.take_response(request).is_none());
    append(&mut harness, &["a"]);
    assert!(harness.take_response(request).is_none(), "half is there");
    append(&mut harness, &["b"]);
    assert_eq!(
        values(&fetched(harness.take_response(request).expect("enough is there"))),
        ["a", "b"]
    );
    append(&mut harness, &["c"]);
    assert!(harness.take_response(request).is_none());
}

#[test]
fn a_fetch_whose_time_is_over_responds_with_what_there_is() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    let request = harness.send(11, &fetch(0, 500, 10_000));
    harness.pass_ms(499);
    assert!(harness.take_response(request).is_none());
    harness.pass_ms(1);
    assert_eq!(
        values(&fetched(
            harness.take_response(request).expect("its time is over")
        )),
        ["a"]
    );
}

#[test]
fn a_fetch_behind_the_end_is_out_of_range_at_once_and_carries_empty_records() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let response = fetched(harness.call(11, &fetch(5, 10_000, 1)));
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
    assert_eq!(values(&fetched(harness.call(11, &request))), ["a"]);
}

#[test]
fn nothing_is_fetched_that_the_writer_has_not_written() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    harness.stall_io_queues();
    harness.send(9, &produce(-1, &[(0, batch(&["a"]))]));
    let response = fetched(harness.call(11, &fetch(0, 0, 1)));
    assert_eq!(values(&response), Vec::<String>::new());
    assert_eq!(response.responses[0].partitions[0].high_watermark, 0);
}

#[test]
fn deleting_a_topic_wakes_those_who_wait_for_it() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let waiting = harness.send(11, &fetch(0, 10_000, 1));
    harness.stall_io_queues();
    let producing = harness.send(9, &produce(-1, &[(0, batch(&["a"]))]));
    delete_topic(&mut harness);
    let response = fetched(harness.take_response(waiting).expect("nothing more will come"));
    assert_eq!(
        response.responses[0].partitions[0].error_code,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
    );
    let reply = partitions_of(
        harness
            .take_response(producing)
            .expect("it will not be acknowledged"),
    );
    assert_eq!(reply[0].error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    harness.resume_io_queues();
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
    assert!(harness.take_response(request).is_none());
}

#[test]
fn a_fetch_session_responds_with_exactly_the_changed_partitions() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let full = FetchRequest {
        session_epoch: 0,
        ..fetch(0, 0, 1)
    };
    let begun = fetched(harness.call(11, &full));
    assert_ne!(begun.session_id, 0);
    let next = |epoch| FetchRequest {
        session_id: begun.session_id,
        session_epoch: epoch,
        topics: Vec::new(),
        ..fetch(0, 0, 1)
    };
    assert!(fetched(harness.call(11, &next(1))).responses.is_empty());
    append(&mut harness, &["a"]);
    assert_eq!(values(&fetched(harness.call(11, &next(2)))), ["a"]);
    let stale = fetched(harness.call(11, &next(2)));
    assert_eq!(stale.error_code, ErrorCode::INVALID_FETCH_SESSION_EPOCH);
}

/// As in Kafka, readable bytes count, not only those that fit into the response.
#[test]
fn a_fetch_does_not_wait_if_more_bytes_are_readable_than_fit_into_its_response() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    for _ in 0..10 {
        append(&mut harness, &["a"]);
    }
    let mut request = fetch(0, 10_000, 1 << 20);
    request.topics[0].partitions[0].partition_max_bytes = 3 * batch(&["a"]).len() as i32 + 10;
    assert_eq!(values(&fetched(harness.call(11, &request))).len(), 3);
    request.topics[0].partitions[0].fetch_offset = 8;
    let sequence = harness.send(11, &request);
    assert!(
        harness.take_response(sequence).is_none(),
        "the last two are all there is"
    );
}

#[test]
fn what_is_not_in_memory_is_read_from_the_disk_and_waited_for_all_the_same() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    let mut harness = harness.restart();
    assert_eq!(values(&fetched(harness.call(11, &fetch(0, 0, 1)))), ["a"]);
    let one = batch(&["a"]).len() as i32;
    let request = harness.send(11, &fetch(0, 10_000, 2 * one));
    assert!(
        harness.take_response(request).is_none(),
        "the disk has too little"
    );
    append(&mut harness, &["b"]);
    // The newest batch is in memory and the oldest is not: the response has both, in order.
    assert_eq!(
        values(&fetched(harness.take_response(request).expect("enough")))[0],
        "a"
    );
}
