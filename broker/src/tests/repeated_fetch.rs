//! A consumer without a session gets the same responses as a new connection, of which the broker remembers nothing.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::delete_acls::{DeleteAclsFilter, DeleteAclsRequest};
use klamm_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::messages::fetch::FetchRequest;
use klamm_security::acl::{Operation, ResourceType};

use super::fetch::fetch_of;
use super::gate::{ALICE, allow, guarded};
use super::log::{delete_topic, fetched, produce};
use super::{Harness, batch};
use crate::base::random::Random;
use crate::{ConnectionId, Event};

const PARTITIONS: i32 = 24;
const CONSUMER: ConnectionId = ConnectionId(500);

fn fetch_all(topic: &'static str) -> FetchRequest {
    fetch_of(&[(topic, &Vec::from_iter(0..PARTITIONS))], (0, -1))
}

fn change_log(harness: &mut Harness, random: &mut Random) {
    let partition_index = (random.next() % PARTITIONS as u64) as i32;
    match random.next() % 40 {
        0 => {
            delete_topic(harness);
            harness.create_topic("t", PARTITIONS, &[]);
        }
        1..8 => {
            let topics = vec![DeleteRecordsTopic {
                name: "t".into(),
                partitions: vec![DeleteRecordsPartition {
                    partition_index,
                    offset: -1,
                }],
            }];
            harness.send(
                1,
                &DeleteRecordsRequest {
                    topics,
                    timeout_ms: 1_000,
                },
            );
        }
        8..28 => drop(harness.call(9, &produce(-1, &[(partition_index, batch(&["a"]))]))),
        _ => {}
    }
}

#[test]
fn a_repeated_fetch_gets_what_a_new_connection_gets_and_as_early() {
    for (seed, shards) in [(1, "1"), (2, "1"), (3, "3"), (4, "3")] {
        let mut random = Random::new(seed);
        let mut harness = Harness::new(&[("klamm.shards", shards)]);
        harness.create_topic("t", PARTITIONS, &[]);
        harness.connect(CONSUMER);
        let mut request = fetch_all("t");
        for round in 0..150 {
            change_log(&mut harness, &mut random);
            let entries = &mut request.topics[0].partitions;
            entries.rotate_left(1);
            match random.next() % 12 {
                0 => entries.swap(3, 17),
                1 => entries[5].fetch_offset = 0,
                2 => request.isolation_level ^= 1,
                3 => request.max_bytes ^= 1 << 20,
                4 => request.max_wait_ms ^= 100,
                _ => {}
            }
            let mut sent = request.clone();
            sent.topics[0]
                .partitions
                .pop_if(|_| random.next().is_multiple_of(10));
            let newcomer = ConnectionId(1_000 + round);
            harness.connect(newcomer);
            let sequences =
                [CONSUMER, newcomer].map(|connection| harness.send_as(connection, "test", 11, &sent));
            change_log(&mut harness, &mut random);
            if !sequences
                .iter()
                .any(|sequence| harness.responses.contains_key(sequence))
            {
                harness.pass_ms(100);
            }
            let [repeated, expected] = sequences.map(|sequence| harness.take_response(sequence).map(fetched));
            assert_eq!(repeated, expected, "seed {seed}, round {round}");
            harness.event(Event::Disconnected(newcomer));
            let partitions = expected.unwrap().responses.remove(0).partitions;
            for (entry, data) in request.topics[0].partitions.iter_mut().zip(partitions) {
                assert_eq!(entry.partition, data.partition_index);
                entry.fetch_offset = match data.error_code {
                    ErrorCode::NONE => data.high_watermark,
                    _ => (random.next() % 3).cast_signed(),
                };
            }
        }
    }
}

#[test]
fn idle_partitions_do_not_outlast_the_right_to_read_them() {
    let mut harness = guarded();
    harness.create_topic("wide", PARTITIONS, &[]);
    let assert_codes = |harness: &mut Harness, expected| {
        let sequence = harness.send_as(ALICE, "test", 11, &fetch_all("wide"));
        let response = fetched(harness.take_response(sequence).unwrap());
        let codes: Vec<ErrorCode> = response.responses[0]
            .partitions
            .iter()
            .map(|data| data.error_code)
            .collect();
        assert_eq!(codes, [expected; PARTITIONS as usize]);
    };
    allow(&mut harness, (Operation::Read, ResourceType::Topic, "wide"));
    assert_codes(&mut harness, ErrorCode::NONE);
    assert_codes(&mut harness, ErrorCode::NONE);
    const ANY: i8 = 1;
    let filter = DeleteAclsFilter {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    };
    harness.call(
        3,
        &DeleteAclsRequest {
            filters: vec![filter],
        },
    );
    assert_codes(&mut harness, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
}
