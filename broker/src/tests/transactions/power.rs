//! Transactions in a cluster that may lose power.

use klamm_protocol::messages::create_topics::CreatableReplicaAssignment;

use super::*;
use crate::coordinator::transaction::{OutcomeQuery, TransactionOutcome, outcome_in};
use crate::tests::create_topic_request;
use crate::tests::following::register;

#[test]
fn a_leader_that_is_alone_in_sync_syncs_its_markers() {
    let mut harness = broker();
    let producer = init(&mut harness);
    register(&mut harness);
    let mut request = create_topic_request("pair", -1, &[("min.insync.replicas", "1")]);
    request.topics[0].replication_factor = -1;
    request.topics[0].assignments = vec![CreatableReplicaAssignment {
        partition_index: 0,
        broker_ids: vec![1, 2],
    }];
    harness.call(7, &request);
    // Broker 2 sends no heartbeat, and leaves the ISR.
    harness.pass_ms(30_000);
    let mut request = transactional(0, batch(producer, 0, "row"));
    request.topic_data[0].name = "pair".into();
    assert_eq!(
        partitions_of(harness.call(NEW.produce, &request))[0].error_code,
        ErrorCode::NONE
    );
    end(&mut harness, NEW, producer, true);
    assert_eq!(harness.log_of("pair", 0).recovery_point(), 2);
}

#[test]
fn a_late_query_about_the_previous_transaction_aborts_nothing() {
    let mut harness = broker();
    let producer = init(&mut harness);
    assert_eq!(add(&mut harness, producer, &[1]), ErrorCode::NONE);
    for (aborts_incomplete, expected) in [(false, "Ongoing"), (true, "CompleteAbort")] {
        let query = OutcomeQuery {
            coordinator_partition: partition_of_key("x", 50),
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            topic: "t".into(),
            partition: 0,
            aborts_incomplete,
        };
        let request = AddPartitionsToTxnRequest {
            transactions: vec![query.into_entry()],
            ..Default::default()
        };
        let response = expect_response!(AddPartitionsToTxn, harness.call(4, &request));
        assert_eq!(
            outcome_in(&response.results_by_transaction[0]),
            Ok(Some(TransactionOutcome::PartitionLost))
        );
        assert_eq!(state(&mut harness), expected);
    }
}
