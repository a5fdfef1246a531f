//! Offsets that a group commits in a transaction.

use klamm_protocol::messages::api_versions::ApiVersionsRequest;

use super::*;
use crate::{CloseReason, ConnectionId};

#[test]
fn offsets_of_a_missing_partition_keep_their_own_error_if_the_producer_is_unknown() {
    let mut harness = broker();
    let stranger = Producer { id: 77, epoch: 0 };
    let mut request = offset_commit(stranger, 1);
    request.topics[0]
        .partitions
        .push(TxnOffsetCommitRequestPartition {
            partition_index: 9,
            ..Default::default()
        });
    let response = expect_response!(TxnOffsetCommit, harness.call(NEW.commit, &request));
    let codes: Vec<_> = response.topics[0]
        .partitions
        .iter()
        .map(|partition| partition.error_code)
        .collect();
    assert_eq!(
        codes,
        [
            ErrorCode::INVALID_PRODUCER_ID_MAPPING,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        ]
    );
}

#[test]
fn a_commit_in_version_2_waits_for_its_coordinator_and_closes_its_connection_after_25_seconds() {
    for is_loaded_in_time in [true, false] {
        let mut harness = broker();
        let producer = init(&mut harness);
        let mut harness = harness.restart_slowly();
        let code = commit_offset(&mut harness, OLD, producer, 1);
        let is_unavailable = matches!(
            code,
            ErrorCode::COORDINATOR_NOT_AVAILABLE | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
        );
        assert!(is_unavailable, "{code:?}");
        let sequence = harness.send(2, &offset_commit(producer, 1));
        harness.pass_ms(1_000);
        assert!(harness.take_response(sequence).is_none() && harness.closed.is_empty());
        if is_loaded_in_time {
            harness.begin();
        }
        harness.pass_ms(25_000);
        let code = harness.take_response(sequence).map(|response| {
            let response = expect_response!(TxnOffsetCommit, response);
            response.topics[0].partitions[0].error_code
        });
        // The coordinator's own verdict: no transaction has the group.
        assert_eq!(code, is_loaded_in_time.then_some(ErrorCode::INVALID_TXN_STATE));
        assert_eq!(harness.closed.len(), usize::from(!is_loaded_in_time));
    }
}

#[test]
fn offsets_of_a_transaction_count_once_it_is_committed() {
    for client in [OLD, NEW] {
        let mut harness = broker();
        let mut producer = init(&mut harness);
        for (offset, commit, then) in [(5, true, 5), (9, false, 5), (7, true, 7)] {
            if client.commit < 5 {
                assert_eq!(
                    commit_offset(&mut harness, client, producer, offset),
                    ErrorCode::INVALID_TXN_STATE
                );
                let request = AddOffsetsToTxnRequest {
                    transactional_id: "x".into(),
                    producer_id: producer.id,
                    producer_epoch: producer.epoch,
                    group_id: "g".into(),
                };
                let added = expect_response!(AddOffsetsToTxn, harness.call(3, &request));
                assert_eq!(added.error_code, ErrorCode::NONE);
            }
            let before = committed_offset(&mut harness, false);
            assert_eq!(
                commit_offset(&mut harness, client, producer, offset),
                ErrorCode::NONE
            );
            assert_eq!(committed_offset(&mut harness, false), before);
            assert_eq!(
                committed_offset(&mut harness, true),
                Err(ErrorCode::UNSTABLE_OFFSET_COMMIT)
            );
            // A coordinator that was loaded in the meantime knows it too.
            harness = harness.restart();
            assert_eq!(
                committed_offset(&mut harness, true),
                Err(ErrorCode::UNSTABLE_OFFSET_COMMIT)
            );
            producer = end(&mut harness, client, producer, commit);
            assert_eq!(committed_offset(&mut harness, true), Ok(then));
            harness = harness.restart();
            assert_eq!(committed_offset(&mut harness, true), Ok(then));
        }
        let zombie = Producer {
            epoch: producer.epoch - 1,
            ..producer
        };
        let code = commit_offset(&mut harness, client, zombie, 99);
        assert_eq!(code, ErrorCode::INVALID_PRODUCER_EPOCH);
    }
}

#[test]
fn librdkafka_is_disconnected_if_it_sends_no_offsets_after_a_reconnect() {
    let mut harness = broker();
    let producer = init(&mut harness);
    let reconnected = ConnectionId(2);
    harness.connect(reconnected);
    let versions = ApiVersionsRequest {
        client_software_name: "librdkafka".into(),
        client_software_version: "2.16.0".into(),
        ..Default::default()
    };
    harness.send_as(reconnected, "test", 3, &versions);
    let add_offsets = AddOffsetsToTxnRequest {
        transactional_id: "x".into(),
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        group_id: "g".into(),
    };
    harness.send_as(reconnected, "test", 0, &add_offsets);

    harness.pass_ms(4_999);
    assert_eq!(harness.closed, []);
    harness.pass_ms(1);
    assert_eq!(harness.closed, [(reconnected, CloseReason::Shutdown)]);
}
