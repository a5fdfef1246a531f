//! Transactions, from the first InitProducerId to the records of a read_committed consumer.

mod administration;
mod fencing;
mod offsets;
mod power;
mod remote;

use klamm_protocol::messages::add_offsets_to_txn::AddOffsetsToTxnRequest;
use klamm_protocol::messages::add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnTopic};
use klamm_protocol::messages::describe_producers::{DescribeProducersRequest, TopicRequest};
use klamm_protocol::messages::describe_transactions::DescribeTransactionsRequest;
use klamm_protocol::messages::end_txn::EndTxnRequest;
use klamm_protocol::messages::fetch::FetchResponse;
use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::messages::list_transactions::ListTransactionsRequest;
use klamm_protocol::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use klamm_protocol::messages::produce::ProduceRequest;
use klamm_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use klamm_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use klamm_protocol::record::{BatchBuilder, Batches, Compression, INFLATE_LIMIT_BYTES};
use klamm_protocol::{ErrorCode, Records};

use klamm_storage::LogKey;
use klamm_storage::sys::memory::Fault;

use super::log::{fetch, partitions_of, produce};
use super::{Harness, expect_response};
use crate::coordinator::group::partition_of_key;
use crate::metadata::internal_topics::TRANSACTION_STATE;

/// The request versions of clients before and since KIP-890.
#[derive(Clone, Copy)]
pub(super) struct Client {
    pub produce: i16,
    pub end: i16,
    commit: i16,
}

pub(super) const OLD: Client = Client {
    produce: 9,
    end: 3,
    commit: 3,
};
pub(super) const NEW: Client = Client {
    produce: 12,
    end: 5,
    commit: 5,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Producer {
    pub id: i64,
    pub epoch: i16,
}

/// A broker whose coordinators are loaded.
pub(super) fn broker() -> Harness {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 2, &[]);
    for (key_type, key) in [(1, "x"), (0, "g")] {
        let request = FindCoordinatorRequest {
            key: key.into(),
            key_type,
            ..Default::default()
        };
        let found = expect_response!(FindCoordinator, harness.call(2, &request));
        assert_eq!((found.error_code, found.node_id), (ErrorCode::NONE, 1));
    }
    harness
}

fn try_init(harness: &mut Harness, version: i16, known: Option<Producer>) -> Result<Producer, ErrorCode> {
    let mut request = InitProducerIdRequest {
        transactional_id: Some("x".into()),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    if let Some(known) = known {
        (request.producer_id, request.producer_epoch) = (known.id, known.epoch);
    }
    let response = expect_response!(InitProducerId, harness.call(version, &request));
    match response.error_code {
        ErrorCode::NONE => Ok(Producer {
            id: response.producer_id,
            epoch: response.producer_epoch,
        }),
        code => Err(code),
    }
}

pub(super) fn init(harness: &mut Harness) -> Producer {
    try_init(harness, 4, None).expect("nothing speaks against it")
}

pub(super) fn add(harness: &mut Harness, producer: Producer, partitions: &[i32]) -> ErrorCode {
    let request = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: "x".into(),
        v3_and_below_producer_id: producer.id,
        v3_and_below_producer_epoch: producer.epoch,
        v3_and_below_topics: vec![AddPartitionsToTxnTopic {
            name: "t".into(),
            partitions: partitions.to_vec(),
        }],
        ..Default::default()
    };
    let response = expect_response!(AddPartitionsToTxn, harness.call(3, &request));
    response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
}

pub(super) fn batch(producer: Producer, sequence: i32, value: &str) -> Records {
    let mut batch = BatchBuilder::new(Compression::None);
    batch
        .producer(producer.id, producer.epoch, sequence)
        .transactional()
        .append(1_700_000_000_000, None, Some(value.as_bytes()));
    Records::from_parts(batch.finish().parts().into())
}

pub(super) fn transactional(partition: i32, records: Records) -> ProduceRequest {
    ProduceRequest {
        transactional_id: Some("x".into()),
        ..produce(-1, &[(partition, records)])
    }
}

pub(super) fn append(
    harness: &mut Harness,
    client: Client,
    producer: Producer,
    (partition, sequence): (i32, i32),
    value: &str,
) -> ErrorCode {
    let request = transactional(partition, batch(producer, sequence, value));
    partitions_of(harness.call(client.produce, &request))[0].error_code
}

pub(super) fn try_end(
    harness: &mut Harness,
    client: Client,
    producer: Producer,
    commit: bool,
) -> Result<Producer, ErrorCode> {
    let request = EndTxnRequest {
        transactional_id: "x".into(),
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        committed: commit,
    };
    let response = expect_response!(EndTxn, harness.call(client.end, &request));
    match response.error_code {
        ErrorCode::NONE if client.end < 5 => Ok(producer),
        ErrorCode::NONE => Ok(Producer {
            id: response.producer_id,
            epoch: response.producer_epoch,
        }),
        code => Err(code),
    }
}

pub(super) fn end(harness: &mut Harness, client: Client, producer: Producer, commit: bool) -> Producer {
    try_end(harness, client, producer, commit).expect("nothing speaks against it")
}

/// The records that a read_committed client keeps from a response (KIP-98).
fn committed_values(response: &FetchResponse) -> Vec<String> {
    let data = &response.responses[0].partitions[0];
    let mut aborted: Vec<_> = data.aborted_transactions.iter().flatten().cloned().collect();
    let mut dropping = std::collections::BTreeSet::new();
    let mut values = Vec::new();
    for batch in Batches::new(data.records.clone().unwrap_or_default().to_bytes()) {
        let batch = batch.expect("whole batches");
        let header = *batch.header();
        aborted.retain(|transaction| {
            let begins = transaction.first_offset <= header.last_offset();
            if begins {
                dropping.insert(transaction.producer_id);
            }
            !begins
        });
        if header.is_control() {
            dropping.remove(&header.producer_id);
        } else if !(header.is_transactional() && dropping.contains(&header.producer_id)) {
            let records = batch.records(INFLATE_LIMIT_BYTES).expect("it is plain");
            values.extend(records.map(|record| {
                let value = record.expect("a record").value.unwrap_or_default();
                String::from_utf8(value.to_vec()).expect("text")
            }));
        }
    }
    values
}

pub(super) fn read(harness: &mut Harness, partition: i32, committed: bool) -> Vec<String> {
    let mut request = fetch(0, 0, 1);
    request.topics[0].partitions[0].partition = partition;
    request.isolation_level = i8::from(committed);
    let response = expect_response!(Fetch, harness.call(11, &request));
    assert_eq!(
        response.responses[0].partitions[0].aborted_transactions.is_some(),
        committed
    );
    committed_values(&response)
}

pub(super) fn last_stable_offset(harness: &mut Harness, partition: i32) -> i64 {
    list_offset(harness, partition, -1)
}

fn list_offset(harness: &mut Harness, partition: i32, timestamp: i64) -> i64 {
    let request = ListOffsetsRequest {
        replica_id: -1,
        isolation_level: 1,
        topics: vec![ListOffsetsTopic {
            name: "t".into(),
            partitions: vec![ListOffsetsPartition {
                partition_index: partition,
                timestamp,
                ..Default::default()
            }],
        }],
        ..Default::default()
    };
    expect_response!(ListOffsets, harness.call(7, &request)).topics[0].partitions[0].offset
}

pub(super) fn state(harness: &mut Harness) -> String {
    let request = DescribeTransactionsRequest {
        transactional_ids: vec!["x".into()],
    };
    let response = expect_response!(DescribeTransactions, harness.call(0, &request));
    response.transaction_states[0].transaction_state.to_string()
}

fn offset_commit(producer: Producer, offset: i64) -> TxnOffsetCommitRequest {
    TxnOffsetCommitRequest {
        transactional_id: "x".into(),
        group_id: "g".into(),
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        topics: vec![TxnOffsetCommitRequestTopic {
            name: "t".into(),
            partitions: vec![TxnOffsetCommitRequestPartition {
                committed_offset: offset,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn commit_offset(harness: &mut Harness, client: Client, producer: Producer, offset: i64) -> ErrorCode {
    let request = offset_commit(producer, offset);
    let response = expect_response!(TxnOffsetCommit, harness.call(client.commit, &request));
    response.topics[0].partitions[0].error_code
}

fn committed_offset(harness: &mut Harness, require_stable: bool) -> Result<i64, ErrorCode> {
    let request = OffsetFetchRequest {
        group_id: "g".into(),
        require_stable,
        topics: Some(vec![OffsetFetchRequestTopic {
            name: "t".into(),
            partition_indexes: vec![0],
        }]),
        ..Default::default()
    };
    let response = expect_response!(OffsetFetch, harness.call(7, &request));
    let partition = &response.topics[0].partitions[0];
    match partition.error_code {
        ErrorCode::NONE => Ok(partition.committed_offset),
        code => Err(code),
    }
}

#[test]
fn a_committed_transaction_is_read_whole_and_an_aborted_one_not_at_all() {
    let mut harness = broker();
    let producer = init(&mut harness);
    assert_eq!(producer.epoch, 0);
    assert_eq!(add(&mut harness, producer, &[0, 1]), ErrorCode::NONE);
    assert_eq!(append(&mut harness, OLD, producer, (0, 0), "a"), ErrorCode::NONE);
    assert_eq!(append(&mut harness, OLD, producer, (1, 0), "b"), ErrorCode::NONE);
    assert_eq!(state(&mut harness), "Ongoing");
    assert_eq!(last_stable_offset(&mut harness, 0), 0);
    assert!(
        read(&mut harness, 0, true).is_empty(),
        "nothing of an open transaction"
    );
    assert_eq!(read(&mut harness, 0, false), ["a"]);
    end(&mut harness, OLD, producer, true);
    assert_eq!(state(&mut harness), "CompleteCommit");
    assert_eq!(last_stable_offset(&mut harness, 0), 2);
    assert_eq!(
        (read(&mut harness, 0, true), read(&mut harness, 1, true)),
        (vec!["a".to_owned()], vec!["b".to_owned()])
    );

    assert_eq!(add(&mut harness, producer, &[0]), ErrorCode::NONE);
    assert_eq!(
        append(&mut harness, OLD, producer, (0, 1), "gone"),
        ErrorCode::NONE
    );
    end(&mut harness, OLD, producer, false);
    assert_eq!(add(&mut harness, producer, &[0]), ErrorCode::NONE);
    assert_eq!(append(&mut harness, OLD, producer, (0, 2), "c"), ErrorCode::NONE);
    end(&mut harness, OLD, producer, true);
    assert_eq!(read(&mut harness, 0, true), ["a", "c"]);
    assert_eq!(read(&mut harness, 0, false), ["a", "gone", "c"]);
    // The same from the disk, after a restart.
    let mut harness = harness.restart();
    assert_eq!(read(&mut harness, 0, true), ["a", "c"]);
    assert_eq!(last_stable_offset(&mut harness, 0), 6);
}

#[test]
fn a_failed_read_of_committed_records_takes_its_directory_offline() {
    let prepared = || {
        let mut harness = broker();
        let producer = init(&mut harness);
        for (sequence, commit) in [(0, false), (1, true)] {
            add(&mut harness, producer, &[1]);
            let appended = append(&mut harness, OLD, producer, (1, sequence), &commit.to_string());
            assert_eq!(appended, ErrorCode::NONE);
            end(&mut harness, OLD, producer, commit);
        }
        let mut harness = harness.restart();
        harness.pass_ms(1_000);
        harness
    };
    let mut request = fetch(0, 0, 1);
    request.topics[0].partitions[0].partition = 1;
    request.isolation_level = 1;
    let calls = {
        let mut harness = prepared();
        let before = harness.disk.calls();
        assert_eq!(read(&mut harness, 1, true), ["true"]);
        harness.disk.calls() - before
    };
    let mut failed = 0;
    for call in 0..calls {
        let mut harness = prepared();
        harness.disk.fail_call(harness.disk.calls() + call, Fault::Io);
        let response = expect_response!(Fetch, harness.call(11, &request));
        // A damaged index is not used.
        if response.responses[0].partitions[0].error_code == ErrorCode::NONE {
            assert_eq!(committed_values(&response), ["true"], "call {call}");
            continue;
        }
        failed += 1;
        let records = [(1, super::batch(&["b"])), (0, super::batch(&["a"]))];
        let response = partitions_of(harness.call(9, &produce(-1, &records)));
        let codes: Vec<_> = response.iter().map(|partition| partition.error_code).collect();
        assert_eq!(
            codes,
            [ErrorCode::KAFKA_STORAGE_ERROR, ErrorCode::NONE],
            "call {call}"
        );
    }
    assert!(failed * 2 > calls, "{failed} of {calls}");
}

#[test]
fn a_new_client_adds_partitions_by_writing_and_has_another_epoch_in_each_transaction() {
    let mut harness = broker();
    let first = init(&mut harness);
    assert_eq!(append(&mut harness, NEW, first, (0, 0), "a"), ErrorCode::NONE);
    assert_eq!(append(&mut harness, NEW, first, (0, 1), "b"), ErrorCode::NONE);
    let second = end(&mut harness, NEW, first, true);
    assert_eq!((second.id, second.epoch), (first.id, first.epoch + 1));
    // A retry after a lost response: the result is the same.
    assert_eq!(end(&mut harness, NEW, first, true), second);
    // A late record of the first transaction is fenced.
    assert_eq!(
        append(&mut harness, NEW, first, (0, 2), "late"),
        ErrorCode::INVALID_PRODUCER_EPOCH
    );
    assert_eq!(append(&mut harness, NEW, second, (0, 0), "gone"), ErrorCode::NONE);
    assert_eq!(
        try_end(&mut harness, NEW, first, true),
        Err(ErrorCode::PRODUCER_FENCED)
    );
    let third = end(&mut harness, NEW, second, false);
    // The transaction is empty. A late record can no longer begin it.
    let fourth = end(&mut harness, NEW, third, false);
    assert_eq!(fourth.epoch, third.epoch + 1);
    assert_eq!(
        try_end(&mut harness, NEW, fourth, true),
        Err(ErrorCode::INVALID_TXN_STATE)
    );
    assert_eq!(read(&mut harness, 0, true), ["a", "b"]);
}

#[test]
fn a_batch_of_no_transaction_is_refused_as_the_client_understands_it() {
    let mut harness = broker();
    let producer = init(&mut harness);
    for (version, code) in [
        (3, ErrorCode::INVALID_TXN_STATE),
        (10, ErrorCode::INVALID_TXN_STATE),
        (11, ErrorCode::TRANSACTION_ABORTABLE),
    ] {
        let request = transactional(0, batch(producer, 0, "a"));
        assert_eq!(
            partitions_of(harness.call(version, &request))[0].error_code,
            code,
            "version {version}"
        );
    }
    let stranger = Producer {
        id: producer.id + 1,
        ..producer
    };
    assert_eq!(
        append(&mut harness, NEW, stranger, (0, 0), "a"),
        ErrorCode::INVALID_PRODUCER_ID_MAPPING
    );
    let request = produce(-1, &[(0, batch(producer, 0, "a"))]);
    let code = partitions_of(harness.call(9, &request))[0].error_code;
    assert_eq!(code, ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
    assert!(read(&mut harness, 0, false).is_empty());
}

#[test]
fn the_end_of_a_transaction_has_a_time_like_any_record() {
    let mut harness = broker();
    let producer = init(&mut harness);
    assert_eq!(append(&mut harness, NEW, producer, (0, 0), "a"), ErrorCode::NONE);
    harness.pass_ms(10);
    end(&mut harness, NEW, producer, true);
    const MAX_TIMESTAMP: i64 = -3;
    assert_eq!(list_offset(&mut harness, 0, MAX_TIMESTAMP), 1);
}

#[test]
fn a_transactional_batch_without_transaction_fails_the_whole_request() {
    let mut harness = broker();
    let producer = init(&mut harness);
    let request = produce(-1, &[(0, batch(producer, 0, "a")), (1, super::batch(&["b"]))]);
    for response in partitions_of(harness.call(9, &request)) {
        assert_eq!(
            response.error_code,
            ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        );
    }
    assert!(read(&mut harness, 1, false).is_empty());
}

#[test]
fn a_decision_is_carried_out_by_the_next_process_if_the_first_one_ends() {
    let mut harness = broker();
    let producer = init(&mut harness);
    let io_queue_of = |harness: &Harness, topic: &str, partition| {
        let topic_id = harness.state_machines.node.topic_id(topic);
        let key = LogKey { topic_id, partition };
        harness
            .state_machines
            .node
            .replicas()
            .leader(&key)
            .expect("it is open")
            .io_queue
    };
    // A partition on another disk than the transactional id.
    let decides = io_queue_of(&harness, TRANSACTION_STATE, partition_of_key("x", 50));
    let partition = (0..2).find(|partition| io_queue_of(&harness, "t", *partition) != decides);
    let partition = partition.expect("the partitions of a topic lie on both disks");
    assert_eq!(
        append(&mut harness, NEW, producer, (partition, 0), "a"),
        ErrorCode::NONE
    );
    // The decision's record is written, the partition's marker is not.
    let io_queue = io_queue_of(&harness, "t", partition);
    harness.stalled.entry(io_queue).or_default();
    end(&mut harness, NEW, producer, true);
    assert_eq!(state(&mut harness), "PrepareCommit");
    assert!(read(&mut harness, partition, true).is_empty());
    let request = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: "x".into(),
        v3_and_below_producer_id: producer.id,
        v3_and_below_producer_epoch: producer.epoch + 1,
        v3_and_below_topics: vec![AddPartitionsToTxnTopic {
            name: "t".into(),
            partitions: vec![0],
        }],
        ..Default::default()
    };
    let held = harness.send(3, &request);
    harness.pass_ms(1_000);
    let response = expect_response!(AddPartitionsToTxn, harness.take_response(held).unwrap());
    let code = response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code;
    assert_eq!(code, ErrorCode::CONCURRENT_TRANSACTIONS);
    let mut harness = harness.restart();
    // If the log was not open yet, this is retried.
    harness.pass_ms(200);
    assert_eq!(state(&mut harness), "CompleteCommit");
    assert_eq!(read(&mut harness, partition, true), ["a"]);
}

#[test]
fn a_transaction_that_its_coordinator_knows_outlives_the_process() {
    for client in [OLD, NEW] {
        let mut harness = broker();
        let producer = init(&mut harness);
        add(&mut harness, producer, &[0]);
        assert_eq!(
            append(&mut harness, client, producer, (0, 0), "a"),
            ErrorCode::NONE
        );
        let mut harness = harness.restart();
        assert_eq!(last_stable_offset(&mut harness, 0), 0, "it is open");
        assert_eq!(
            append(&mut harness, client, producer, (0, 1), "b"),
            ErrorCode::NONE
        );
        end(&mut harness, client, producer, true);
        assert_eq!(read(&mut harness, 0, true), ["a", "b"]);
    }
}

/// librdkafka uses a sequence number again if it has aborted a transaction without the response to that batch.
#[test]
fn a_batch_is_no_duplicate_of_one_in_an_aborted_transaction() {
    for is_restarted in [false, true] {
        let mut harness = broker();
        let producer = init(&mut harness);
        let write =
            |harness: &mut Harness, sequence, value| append(harness, OLD, producer, (0, sequence), value);
        assert_eq!(add(&mut harness, producer, &[0]), ErrorCode::NONE);
        // The first six are more than the log remembers, and the last one is a true retry.
        for sequence in [0, 1, 2, 3, 4, 5, 5] {
            assert_eq!(write(&mut harness, sequence, "given up"), ErrorCode::NONE);
        }
        end(&mut harness, OLD, producer, false);
        if is_restarted {
            harness.event(crate::Event::Shutdown);
            harness = harness.restart();
        }
        assert_eq!(add(&mut harness, producer, &[0]), ErrorCode::NONE);
        let refused = ErrorCode::UNKNOWN_PRODUCER_ID;
        assert_eq!(
            [0, 5].map(|sequence| write(&mut harness, sequence, "next")),
            [refused; 2]
        );
        assert_eq!(
            [6, 5].map(|sequence| write(&mut harness, sequence, "next")),
            [ErrorCode::NONE, refused]
        );
        end(&mut harness, OLD, producer, false);
        let producer = try_init(&mut harness, 4, Some(producer)).unwrap();
        assert_eq!(add(&mut harness, producer, &[0]), ErrorCode::NONE);
        assert_eq!(
            append(&mut harness, OLD, producer, (0, 0), "next"),
            ErrorCode::NONE
        );
        end(&mut harness, OLD, producer, true);
        assert_eq!(read(&mut harness, 0, true), ["next"]);
    }
}

#[test]
fn a_damaged_index_of_aborted_transactions_is_built_again_before_a_consumer_gets_records() {
    let mut harness = broker();
    let producer = init(&mut harness);
    for (sequence, value, commit) in [(0, "aborted", false), (1, "committed", true)] {
        add(&mut harness, producer, &[0]);
        assert_eq!(
            append(&mut harness, OLD, producer, (0, sequence), value),
            ErrorCode::NONE
        );
        end(&mut harness, OLD, producer, commit);
    }
    // The last byte of the producer's id.
    let index = std::path::Path::new("/a/t-0/00000000000000000000.txnindex");
    harness.disk.flip_bit(index, 9 * 8).unwrap();
    let mut request = fetch(0, 0, 1);
    request.isolation_level = 1;
    let response = expect_response!(Fetch, harness.call(11, &request));
    assert_eq!(
        response.responses[0].partitions[0].error_code,
        ErrorCode::KAFKA_STORAGE_ERROR
    );
    harness.pass_ms(1_000);
    assert_eq!(read(&mut harness, 0, true), ["committed"]);
    assert_eq!(harness.state_machines.node.damage().repaired, 1);
}
