//! Requests of an administrator: lists of transactions and producers, and the end of a transaction that hangs.

use super::*;

#[test]
fn transactions_are_listed_by_state_producer_age_and_pattern() {
    let mut harness = broker();
    let producer = init(&mut harness);
    let mut listed = |request: ListTransactionsRequest| {
        let response = expect_response!(ListTransactions, harness.call(2, &request));
        (
            response.error_code,
            response.transaction_states.len(),
            response.unknown_state_filters.len(),
        )
    };
    let all = ListTransactionsRequest::default;
    assert_eq!(listed(all()), (ErrorCode::NONE, 1, 0));
    let by_state = |names: &[&'static str]| ListTransactionsRequest {
        state_filters: names.iter().map(|name| (*name).into()).collect(),
        ..all()
    };
    assert_eq!(listed(by_state(&["Empty"])), (ErrorCode::NONE, 1, 0));
    assert_eq!(listed(by_state(&["Ongoing", "Odd"])), (ErrorCode::NONE, 0, 1));
    assert_eq!(listed(by_state(&["Odd"])), (ErrorCode::NONE, 0, 1));
    let by_producer = |id| ListTransactionsRequest {
        producer_id_filters: vec![id],
        ..all()
    };
    assert_eq!(listed(by_producer(producer.id)).1, 1);
    assert_eq!(listed(by_producer(producer.id + 1)).1, 0);
    let by_pattern = |pattern: &'static str| ListTransactionsRequest {
        transactional_id_pattern: Some(pattern.into()),
        ..all()
    };
    assert_eq!(listed(by_pattern("[wxy]")).1, 1);
    assert_eq!(listed(by_pattern("x.")).1, 0, "the whole id has to match");
    assert_eq!(listed(by_pattern("(")).0, ErrorCode::INVALID_REGULAR_EXPRESSION);
}

#[test]
fn an_administrator_ends_a_transaction_that_hangs_and_an_older_coordinator_does_not() {
    let mut harness = broker();
    let producer = init(&mut harness);
    assert_eq!(
        append(&mut harness, NEW, producer, (0, 0), "gone"),
        ErrorCode::NONE
    );
    harness.create_topic("u", 1, &[]);
    let mut write = |epoch, coordinator_epoch, topic: &'static str| {
        let request = WriteTxnMarkersRequest {
            markers: vec![WritableTxnMarker {
                producer_id: producer.id,
                producer_epoch: epoch,
                transaction_result: false,
                coordinator_epoch,
                topics: vec![WritableTxnMarkerTopic {
                    name: topic.into(),
                    partition_indexes: vec![0],
                }],
                ..Default::default()
            }],
        };
        let response = expect_response!(WriteTxnMarkers, harness.call(1, &request));
        response.markers[0].topics[0].partitions[0].error_code
    };
    assert_eq!(write(-1, 3, "t"), ErrorCode::INVALID_PRODUCER_EPOCH);
    assert_eq!(
        write(-1, 3, "u"),
        ErrorCode::INVALID_PRODUCER_EPOCH,
        "nobody knows the producer there"
    );
    assert_eq!(write(0, 3, "nowhere"), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(write(0, 3, "t"), ErrorCode::NONE);
    assert_eq!(write(0, 2, "t"), ErrorCode::TRANSACTION_COORDINATOR_FENCED);
    assert_eq!(last_stable_offset(&mut harness, 0), 2);
}

#[test]
fn producers_are_described_of_partitions_that_are_there() {
    let mut harness = broker();
    let mut describe = |name: &'static str, partition| {
        let topic = TopicRequest {
            name: name.into(),
            partition_indexes: vec![partition],
        };
        let request = DescribeProducersRequest { topics: vec![topic] };
        let response = expect_response!(DescribeProducers, harness.call(0, &request));
        response.topics[0].partitions[0].error_code
    };
    assert_eq!(describe("t", 0), ErrorCode::NONE);
    assert_eq!(describe("t", 9), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(describe("u", 0), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(describe("a/b", 0), ErrorCode::INVALID_TOPIC_EXCEPTION);
}
