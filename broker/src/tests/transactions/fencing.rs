//! Producer ids and epochs: a replaced producer is fenced, and a replaced coordinator confirms nothing.

use super::*;

#[test]
fn a_new_producer_fences_the_one_before_and_aborts_what_it_left_open() {
    let mut harness = broker();
    let old = init(&mut harness);
    assert_eq!(append(&mut harness, NEW, old, (0, 0), "gone"), ErrorCode::NONE);
    assert_eq!(
        try_init(&mut harness, 4, None),
        Err(ErrorCode::CONCURRENT_TRANSACTIONS)
    );
    let new = init(&mut harness);
    assert_eq!((new.id, new.epoch), (old.id, old.epoch + 2));
    assert_eq!(
        append(&mut harness, NEW, old, (0, 1), "late"),
        ErrorCode::INVALID_PRODUCER_EPOCH
    );
    assert_eq!(
        try_end(&mut harness, NEW, old, true),
        Err(ErrorCode::PRODUCER_FENCED)
    );
    assert_eq!(
        try_end(&mut harness, OLD, old, true),
        Err(ErrorCode::PRODUCER_FENCED)
    );
    let older = Client { end: 1, ..OLD };
    assert_eq!(
        try_end(&mut harness, older, old, true),
        Err(ErrorCode::INVALID_PRODUCER_EPOCH)
    );
    assert_eq!(
        try_init(&mut harness, 4, Some(old)),
        Err(ErrorCode::PRODUCER_FENCED)
    );
    assert_eq!(
        try_init(&mut harness, 3, Some(old)),
        Err(ErrorCode::INVALID_PRODUCER_EPOCH)
    );
    assert_eq!(append(&mut harness, NEW, new, (0, 0), "a"), ErrorCode::NONE);
    end(&mut harness, NEW, new, true);
    assert_eq!(read(&mut harness, 0, true), ["a"]);
    // After an error the producer asks for another epoch, and asks again if it gets no response (KIP-360).
    let current = Producer {
        epoch: new.epoch + 1,
        ..new
    };
    let next = try_init(&mut harness, 4, Some(current)).expect("it is the current one");
    assert_eq!(next.epoch, current.epoch + 1);
    assert_eq!(try_init(&mut harness, 4, Some(current)), Ok(next));
}

#[test]
fn a_late_marker_ends_the_transaction_that_is_being_verified_only_if_it_has_a_higher_epoch() {
    for (ahead, expected) in [(0, ErrorCode::NONE), (1, ErrorCode::INVALID_PRODUCER_EPOCH)] {
        let mut harness = broker();
        let first = init(&mut harness);
        assert_eq!(append(&mut harness, NEW, first, (0, 0), "a"), ErrorCode::NONE);
        let next = end(&mut harness, NEW, first, true);
        // The batch waits for the coordinator's write.
        harness.stall_io_queues();
        let produce = harness.send(NEW.produce, &transactional(0, batch(next, 0, "b")));
        let markers = WriteTxnMarkersRequest {
            markers: vec![WritableTxnMarker {
                producer_id: next.id,
                producer_epoch: next.epoch + ahead,
                transaction_result: true,
                coordinator_epoch: 9,
                transaction_version: 2,
                topics: vec![WritableTxnMarkerTopic {
                    name: "t".into(),
                    partition_indexes: vec![0],
                }],
            }],
        };
        let coordinator = crate::ConnectionId(2);
        harness.connect(coordinator);
        harness.send_as(coordinator, "coordinator", 2, &markers);
        harness.resume_io_queues();
        let response = harness.take_response(produce).expect("the write has ended");
        assert_eq!(partitions_of(response)[0].error_code, expected);
    }
}

#[test]
fn a_transaction_that_takes_too_long_is_aborted_and_its_producer_fenced() {
    let mut harness = broker();
    let producer = init(&mut harness);
    assert_eq!(
        append(&mut harness, NEW, producer, (0, 0), "gone"),
        ErrorCode::NONE
    );
    harness.pass_ms(50_000);
    assert_eq!(state(&mut harness), "Ongoing");
    harness.pass_ms(25_000);
    assert_eq!(state(&mut harness), "CompleteAbort");
    assert_eq!(last_stable_offset(&mut harness, 0), 2);
    assert!(read(&mut harness, 0, true).is_empty());
    assert_eq!(
        append(&mut harness, NEW, producer, (0, 1), "late"),
        ErrorCode::INVALID_PRODUCER_EPOCH
    );
    assert_eq!(
        try_end(&mut harness, OLD, producer, true),
        Err(ErrorCode::PRODUCER_FENCED)
    );
}

/// A coordinator that was replaced cannot tell these from the requests of the client's next transaction.
#[test]
fn a_retry_of_a_client_with_one_epoch_gets_a_response_only_after_a_write() {
    let mut harness = broker();
    let producer = init(&mut harness);
    let add = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: "x".into(),
        v3_and_below_producer_id: producer.id,
        v3_and_below_producer_epoch: producer.epoch,
        v3_and_below_topics: vec![AddPartitionsToTxnTopic {
            name: "t".into(),
            partitions: vec![0],
        }],
        ..Default::default()
    };
    waits_for_a_write(&mut harness, &add);
    let commit = EndTxnRequest {
        transactional_id: "x".into(),
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        committed: true,
    };
    waits_for_a_write(&mut harness, &commit);
    assert_eq!(state(&mut harness.restart()), "CompleteCommit");
}

/// A coordinator that was replaced cannot write, and does not know the epochs that its successor has given out.
#[test]
fn an_unknown_epoch_is_refused_only_after_a_write() {
    let mut harness = broker();
    let mut producer = init(&mut harness);
    producer.epoch += 1;
    let request = AddOffsetsToTxnRequest {
        transactional_id: "x".into(),
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        group_id: "g".into(),
    };
    waits_for_a_write(&mut harness, &request);
    let commit = EndTxnRequest {
        transactional_id: "x".into(),
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        committed: true,
    };
    waits_for_a_write(&mut harness, &commit);
    assert_eq!(add(&mut harness, producer, &[0]), ErrorCode::PRODUCER_FENCED);
}

/// Sends a request twice, and checks that the second response waits for the disk.
fn waits_for_a_write<M: klamm_protocol::Message>(harness: &mut Harness, request: &M) {
    harness.call(3, request);
    harness.stall_io_queues();
    let retry = harness.send(3, request);
    assert!(!harness.responses.contains_key(&retry), "{}", M::SCHEMA.body.name);
    harness.resume_io_queues();
    assert!(harness.responses.contains_key(&retry));
}

#[test]
fn an_id_is_refused_that_no_producer_can_have() {
    let mut harness = broker();
    let mut ask = |id: &'static str, timeout_ms| {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.into()),
            transaction_timeout_ms: timeout_ms,
            ..Default::default()
        };
        let response = expect_response!(InitProducerId, harness.call(4, &request));
        (response.error_code, response.producer_id, response.producer_epoch)
    };
    assert_eq!(ask("", 1), (ErrorCode::INVALID_REQUEST, -1, -1));
    assert_eq!(ask("x", 0).0, ErrorCode::INVALID_TRANSACTION_TIMEOUT);
    assert_eq!(ask("x", 900_001).0, ErrorCode::INVALID_TRANSACTION_TIMEOUT);
    assert_eq!(ask("x", 900_000).0, ErrorCode::NONE);
    // A client that sends a producer id has to send its epoch too.
    for (producer_id, producer_epoch) in [(7, -1), (-1, 7)] {
        for transactional_id in [None, Some("x".into())] {
            let request = InitProducerIdRequest {
                transactional_id,
                transaction_timeout_ms: 1_000,
                producer_id,
                producer_epoch,
                ..Default::default()
            };
            let response = expect_response!(InitProducerId, harness.call(4, &request));
            assert_eq!(response.error_code, ErrorCode::INVALID_REQUEST);
        }
    }
}

#[test]
fn init_producer_id_6_gets_a_response_without_two_phase_commit() {
    let mut harness = broker();
    let mut ask = |enable2_pc| {
        let request = InitProducerIdRequest {
            transactional_id: Some("x".into()),
            transaction_timeout_ms: 1_000,
            enable2_pc,
            ..Default::default()
        };
        expect_response!(InitProducerId, harness.call(6, &request)).error_code
    };
    assert_eq!(ask(false), ErrorCode::NONE);
    assert_eq!(ask(true), ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
}
