//! Produce through the whole node: order, acknowledgements and refusals.

use klamm_protocol::messages::produce::ProduceRequest;
use klamm_protocol::record::{BatchBuilder, BatchHeader, Batches, Compression};
use klamm_protocol::{ErrorCode, Records};

use super::log::{append, fetch, fetched, partitions_of, produce, values};
use super::{CLIENT, Harness, batch, expect_response};
use crate::CloseReason;

#[test]
fn a_produce_gets_a_response_when_the_writer_has_written_it_and_not_before() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    harness.stall_io_queues();
    for acks in [1, -1] {
        let request = harness.send(9, &produce(acks, &[(0, batch(&["a"]))]));
        assert!(harness.take_response(request).is_none(), "acks={acks}");
        harness.resume_io_queues();
        let response = partitions_of(harness.take_response(request).expect("written"));
        assert_eq!(response[0].error_code, ErrorCode::NONE);
        harness.stall_io_queues();
    }
}

#[test]
fn produces_wait_for_a_log_that_is_being_opened_and_are_appended_in_their_order() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let mut harness = harness.restart_slowly();
    let requests = ["a", "b"].map(|value| harness.send(9, &produce(-1, &[(0, batch(&[value]))])));
    for request in requests {
        assert!(harness.take_response(request).is_none(), "its log is not open");
    }
    harness.begin();
    let offsets = requests.map(|request| {
        let response = partitions_of(harness.take_response(request).expect("the log is open"));
        assert_eq!(response[0].error_code, ErrorCode::NONE);
        response[0].base_offset
    });
    assert_eq!(offsets, [0, 1]);
    let too_late = {
        let mut harness = harness.restart_slowly();
        let request = harness.send(9, &produce(-1, &[(0, batch(&["c"]))]));
        harness.pass_ms(1000);
        partitions_of(harness.take_response(request).expect("its time is over"))
    };
    assert_eq!(too_late[0].error_code, ErrorCode::NOT_LEADER_OR_FOLLOWER);
}

#[test]
fn a_produce_that_is_not_written_in_time_times_out() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 2, &[]);
    harness.stall_io_queues();
    let request = harness.send(9, &produce(-1, &[(0, batch(&["a"])), (1, batch(&["a"]))]));
    harness.pass_ms(999);
    assert!(harness.take_response(request).is_none());
    harness.pass_ms(1);
    let response = partitions_of(harness.take_response(request).expect("its time is over"));
    assert!(
        response
            .iter()
            .all(|partition| partition.error_code == ErrorCode::REQUEST_TIMED_OUT)
    );
}

#[test]
fn a_timeout_of_0_still_leaves_time_for_the_write() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    for timeout_ms in [0, -1] {
        harness.stall_io_queues();
        let request = ProduceRequest {
            timeout_ms,
            ..produce(-1, &[(0, batch(&["a"]))])
        };
        let request = harness.send(9, &request);
        harness.pass_ms(500);
        assert!(harness.take_response(request).is_none());
        harness.resume_io_queues();
        let response = partitions_of(harness.take_response(request).expect("written"));
        assert_eq!(response[0].error_code, ErrorCode::NONE);
    }
}

#[test]
fn acks_that_do_not_exist_are_refused_where_the_partition_exists() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let request = produce(2, &[(0, batch(&["a"])), (7, batch(&["a"]))]);
    let codes = partitions_of(harness.call(9, &request))
        .into_iter()
        .map(|response| response.error_code);
    assert_eq!(
        codes.collect::<Vec<_>>(),
        [
            ErrorCode::INVALID_REQUIRED_ACKS,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        ]
    );
    let nothing = expect_response!(Produce, harness.call(9, &produce(1, &[])));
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
    let codes: Vec<_> = partitions_of(harness.call(9, &request))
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
fn acks_0_has_no_response_and_its_failure_closes_the_connection() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let request = harness.send(9, &produce(0, &[(0, batch(&["a"]))]));
    assert!(harness.take_response(request).is_none() && harness.closed.is_empty());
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
        let response = partitions_of(harness.call(9, &produce(-1, &[(0, sequenced(expected.0))])));
        assert_eq!(
            (response[0].error_code, response[0].base_offset),
            (ErrorCode::NONE, expected.1)
        );
    }
    let response = partitions_of(harness.call(9, &produce(-1, &[(0, sequenced(5))])));
    assert_eq!(response[0].error_code, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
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
    let response = partitions_of(harness.call(9, &produce(-1, &[(0, large)])));
    assert_eq!(response[0].error_code, ErrorCode::MESSAGE_TOO_LARGE);
    harness.pass_ms(5);
    let response = partitions_of(harness.call(9, &produce(-1, &[(0, batch(&["a"]))])));
    assert_eq!(response[0].log_append_time_ms, 1_700_000_000_005);
}

#[test]
fn min_insync_replicas_is_capped_at_the_number_of_replicas() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("min.insync.replicas", "2")]);
    let response = partitions_of(harness.call(9, &produce(-1, &[(0, batch(&["a"]))])));
    assert_eq!(response[0].error_code, ErrorCode::NONE);
}

#[test]
fn a_topic_with_a_codec_of_its_own_stores_every_batch_with_it_and_in_the_order_sent() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("compression.type", "lz4")]);
    append(&mut harness, &["a", "b"]);
    append(&mut harness, &["c"]);
    let response = fetched(harness.call(11, &fetch(0, 0, 1)));
    assert_eq!(values(&response), ["a", "b", "c"]);
    let records = response.responses[0].partitions[0].records.clone().unwrap();
    let first = Batches::new(records.to_bytes()).next().unwrap().unwrap();
    assert_eq!(first.header().compression(), Some(Compression::Lz4));
}

#[test]
fn a_compacted_topic_takes_no_record_without_a_key() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("cleanup.policy", "compact")]);
    let response = partitions_of(harness.call(9, &produce(-1, &[(0, batch(&["a"]))])));
    assert_eq!(response[0].error_code, ErrorCode::INVALID_RECORD);
    assert_eq!(response[0].record_errors[0].batch_index, 0);
}

#[test]
fn a_batch_that_cannot_be_inflated_is_refused_unless_producers_are_trusted() {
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
        let response = partitions_of(harness.call(9, &request));
        assert_eq!(
            response[0].error_code, code,
            "klamm.validate.compressed={setting}"
        );
    }
}

#[test]
fn a_produce_with_far_more_batches_than_there_are_partitions_is_refused() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    for (count, code) in [(10_002, ErrorCode::INVALID_REQUEST), (10_001, ErrorCode::NONE)] {
        let response = partitions_of(harness.call(9, &produce(1, &vec![(0, batch(&["a"])); count])));
        assert_eq!(
            response.iter().filter(|one| one.error_code == code).count(),
            count
        );
    }
}

#[test]
fn a_connection_whose_small_batches_are_stored_as_large_ones_has_to_pause() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("compression.type", "uncompressed")]);
    let mut zeros = BatchBuilder::new(Compression::Zstd);
    zeros.append(1_700_000_000_000, None, Some(&vec![0; 1_000_000]));
    let request = produce(1, &[(0, Records::from(zeros.finish().to_bytes()))]);
    let held_at = (0..50).find(|_| {
        assert_eq!(
            partitions_of(harness.call(9, &request))[0].error_code,
            ErrorCode::NONE
        );
        !harness.held.is_empty()
    });
    assert!(held_at.is_some_and(|number| number > 10), "{held_at:?}");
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
    let code =
        |harness: &mut Harness, request| partitions_of(harness.take_response(request).unwrap())[0].error_code;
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
