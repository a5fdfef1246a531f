//! Transactions whose partitions or coordinator are on broker 2, whose part the test plays.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_client::connection::ConnectionError;
use klamm_protocol::ErrorCode;
use klamm_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult, AddPartitionsToTxnTopic, AddPartitionsToTxnTopicResult,
};
use klamm_protocol::messages::create_topics::CreatableReplicaAssignment;
use klamm_protocol::messages::end_txn::EndTxnRequest;
use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::txn_offset_commit::{TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic};
use klamm_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult, WriteTxnMarkersResponse,
};

use super::{Producer, batch, broker, state, transactional};
use crate::Event;
use crate::peers::{Channel, PeerCall, PeerRequest, PeerResponse};
use crate::tests::following::register;
use crate::tests::log::partitions_of;
use crate::tests::{Harness, create_topic_request, expect_response};

/// The oldest request to broker 2 that is in flight.
fn take_call(harness: &mut Harness) -> PeerCall {
    let mut calls = harness
        .sent
        .extract_if(.., |call| call.channel == Channel::Coordinator);
    calls.next().expect("a request is in flight")
}

/// Commits a transaction for each connection of the markers' pool, and checks that none waits for another.
fn occupy_pool(harness: &mut Harness) -> Vec<PeerCall> {
    let calls = ["0", "1", "2", "3", "4", "5", "6", "7"].map(|id| {
        commit(harness, id);
        take_call(harness)
    });
    let connections: BTreeSet<_> = calls.iter().filter_map(PeerCall::side_connection).collect();
    assert_eq!(connections.len(), calls.len());
    calls.into()
}

/// A coordinator, and the topic `far` with three partitions on broker 2.
fn coordinator() -> Harness {
    let mut harness = broker();
    register(&mut harness);
    harness.pass_ms(100);
    let mut request = create_topic_request("far", -1, &[]);
    request.topics[0].replication_factor = -1;
    let assignment = |partition_index| CreatableReplicaAssignment {
        partition_index,
        broker_ids: vec![2],
    };
    request.topics[0].assignments = (0..3).map(assignment).collect();
    let created = expect_response!(CreateTopics, harness.call(7, &request));
    assert_eq!(created.topics[0].error_code, ErrorCode::NONE);
    harness
}

/// Commits a transaction with all partitions of `far`. Returns its producer id.
fn commit(harness: &mut Harness, id: &'static str) -> i64 {
    let init = InitProducerIdRequest {
        transactional_id: Some(id.into()),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    let producer = expect_response!(InitProducerId, harness.call(4, &init));
    let add = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: id.into(),
        v3_and_below_producer_id: producer.producer_id,
        v3_and_below_producer_epoch: producer.producer_epoch,
        v3_and_below_topics: vec![AddPartitionsToTxnTopic {
            name: "far".into(),
            partitions: vec![0, 1, 2],
        }],
        ..Default::default()
    };
    harness.call(3, &add);
    let end = EndTxnRequest {
        transactional_id: id.into(),
        producer_id: producer.producer_id,
        producer_epoch: producer.producer_epoch,
        committed: true,
    };
    assert_eq!(
        expect_response!(EndTxn, harness.call(3, &end)).error_code,
        ErrorCode::NONE
    );
    producer.producer_id
}

/// Responds to the WriteTxnMarkers in flight, with an error for the `failing` producer and partition. Returns the
/// partitions of each producer in the request.
fn write_markers(harness: &mut Harness, failing: Option<(i64, i32)>) -> Vec<(i64, Vec<i32>)> {
    let call = take_call(harness);
    let PeerRequest::WriteTxnMarkers(request) = &call.request else {
        panic!("{call:?}")
    };
    let named = |marker: &WritableTxnMarker| (marker.producer_id, marker.topics[0].partition_indexes.clone());
    let named: Vec<_> = request.markers.iter().map(named).collect();
    let results = named.iter().map(|(producer_id, indexes)| {
        let partitions = indexes.iter().map(|index| WritableTxnMarkerPartitionResult {
            partition_index: *index,
            error_code: match failing == Some((*producer_id, *index)) {
                true => ErrorCode::NOT_LEADER_OR_FOLLOWER,
                false => ErrorCode::NONE,
            },
        });
        WritableTxnMarkerResult {
            producer_id: *producer_id,
            topics: vec![WritableTxnMarkerTopicResult {
                name: "far".into(),
                partitions: partitions.collect(),
            }],
        }
    });
    let response = PeerResponse::WriteTxnMarkers(WriteTxnMarkersResponse {
        markers: results.collect(),
    });
    harness.event(Event::Reply(call.reply(Ok(response))));
    named
}

#[test]
fn the_markers_for_one_leader_travel_together_and_each_has_its_own_result() {
    let mut harness = coordinator();
    let first = occupy_pool(&mut harness).remove(0);
    harness.sent.push(first);
    let [b, x] = ["b", "x"].map(|id| commit(&mut harness, id));
    assert_eq!(write_markers(&mut harness, None).len(), 1);
    assert_eq!(
        write_markers(&mut harness, Some((x, 1))),
        [(b, vec![0, 1, 2]), (x, vec![0, 1, 2])]
    );
    harness.pass_ms(200);
    assert_eq!(state(&mut harness), "PrepareCommit");
    assert_eq!(write_markers(&mut harness, None), [(x, vec![1])]);
    assert_eq!(state(&mut harness), "CompleteCommit");
}

#[test]
fn after_a_timeout_no_transaction_waits_for_the_markers_of_another() {
    let mut harness = coordinator();
    let first = occupy_pool(&mut harness).remove(0);
    harness.sent.push(first);
    let [b, c] = ["b", "c"].map(|id| commit(&mut harness, id));
    write_markers(&mut harness, None);
    let timeout = ConnectionError::Silent {
        what: "WriteTxnMarkers",
        within: Duration::from_secs(5),
    };
    let call = take_call(&mut harness);
    harness.event(Event::Reply(call.reply(Err(timeout))));
    harness.pass_ms(200);
    let x = commit(&mut harness, "x");
    for producer_id in [b, c, x] {
        assert_eq!(write_markers(&mut harness, None), [(producer_id, vec![0, 1, 2])]);
    }
    assert_eq!(state(&mut harness), "CompleteCommit");
}

/// Responds to the AddPartitionsToTxn in flight that all partitions but 2 are in the transaction. Returns the producer
/// epoch and the partitions of the request.
fn verify(harness: &mut Harness) -> (i16, Vec<i32>) {
    let call = take_call(harness);
    let PeerRequest::AddPartitionsToTxn(request) = &call.request else {
        panic!("{call:?}")
    };
    let [transaction] = &request.transactions[..] else {
        panic!("{request:?}")
    };
    let indexes = transaction.topics[0].partitions.clone();
    let results = indexes.iter().map(|index| AddPartitionsToTxnPartitionResult {
        partition_index: *index,
        partition_error_code: match index {
            2 => ErrorCode::TRANSACTION_ABORTABLE,
            _ => ErrorCode::NONE,
        },
    });
    let response = PeerResponse::AddPartitionsToTxn(AddPartitionsToTxnResponse {
        results_by_transaction: vec![AddPartitionsToTxnResult {
            transactional_id: transaction.transactional_id.clone(),
            topic_results: vec![AddPartitionsToTxnTopicResult {
                name: "t".into(),
                results_by_partition: results.collect(),
            }],
        }],
        ..Default::default()
    });
    harness.event(Event::Reply(call.reply(Ok(response))));
    (transaction.producer_epoch, indexes)
}

/// A leader of `t`, and a transactional id that broker 2 coordinates.
fn leader() -> (Harness, &'static str) {
    let mut harness = Harness::new(&[
        ("transaction.state.log.replication.factor", "1"),
        ("transaction.state.log.min.isr", "1"),
    ]);
    harness.create_topic("t", 4, &[]);
    register(&mut harness);
    harness.pass_ms(100);
    let is_remote = |id: &&str| {
        let request = FindCoordinatorRequest {
            key: (*id).to_owned().into(),
            key_type: 1,
            ..Default::default()
        };
        expect_response!(FindCoordinator, harness.call(2, &request)).node_id == 2
    };
    let id = "a b c d e f g h i j k l".split(' ').find(is_remote).unwrap();
    (harness, id)
}

#[test]
fn checks_for_one_coordinator_travel_together_unless_their_epochs_differ() {
    let (mut harness, id) = leader();
    let produces = [(0, 0), (1, 0), (2, 0), (3, 1)].map(|(partition, epoch)| {
        let mut request = transactional(partition, batch(Producer { id: 7, epoch }, 0, "a"));
        request.transactional_id = Some(id.into());
        harness.send(9, &request)
    });
    let requests = [0; 3].map(|_| verify(&mut harness));
    assert_eq!(requests, [(0, vec![0]), (0, vec![1, 2]), (1, vec![3])]);
    let codes = produces.map(|produce| partitions_of(harness.take_response(produce).unwrap())[0].error_code);
    let none = ErrorCode::NONE;
    assert_eq!(codes, [none, none, ErrorCode::INVALID_TXN_STATE, none]);
}

#[test]
fn a_leader_asks_a_coordinator_again_that_does_not_wait_for_markers() {
    let (mut harness, id) = leader();
    let mut request = transactional(0, batch(Producer { id: 7, epoch: 0 }, 0, "a"));
    request.transactional_id = Some(id.into());
    let produce = harness.send(12, &request);
    let busy = PeerResponse::AddPartitionsToTxn(AddPartitionsToTxnResponse {
        error_code: ErrorCode::CONCURRENT_TRANSACTIONS,
        ..Default::default()
    });
    let call = take_call(&mut harness);
    harness.event(Event::Reply(call.reply(Ok(busy))));
    harness.pass_ms(20);
    assert_eq!(verify(&mut harness), (0, vec![0]));
    assert_eq!(
        partitions_of(harness.take_response(produce).unwrap())[0].error_code,
        ErrorCode::NONE
    );
}

#[test]
fn records_and_offsets_wait_for_the_previous_markers_within_a_bound() {
    for expected in [ErrorCode::NONE, ErrorCode::CONCURRENT_TRANSACTIONS] {
        let mut harness = coordinator();
        let id = commit(&mut harness, "x");
        let records = harness.send(12, &transactional(0, batch(Producer { id, epoch: 0 }, 0, "a")));
        let offsets = TxnOffsetCommitRequest {
            transactional_id: "x".into(),
            group_id: "g".into(),
            producer_id: id,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: "t".into(),
                partitions: vec![Default::default()],
                ..Default::default()
            }],
            ..Default::default()
        };
        let offsets = harness.send(5, &offsets);
        harness.pass_ms(300);
        assert!(harness.take_response(records).is_none() && harness.take_response(offsets).is_none());
        match expected {
            ErrorCode::NONE => drop(write_markers(&mut harness, None)),
            _ => harness.pass_ms(700),
        }
        assert_eq!(
            partitions_of(harness.take_response(records).unwrap())[0].error_code,
            expected
        );
        let committed = expect_response!(TxnOffsetCommit, harness.take_response(offsets).unwrap());
        assert_eq!(committed.topics[0].partitions[0].error_code, expected);
    }
}
