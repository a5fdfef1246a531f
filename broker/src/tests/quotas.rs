//! Quotas: which clients may set them, and how clients beyond them are throttled.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::alter_client_quotas::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use klamm_protocol::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use klamm_protocol::messages::create_topics::CreateTopicsRequest;
use klamm_protocol::messages::describe_client_quotas::DescribeClientQuotasRequest;
use klamm_protocol::messages::metadata::MetadataRequest;

use super::log::{append, fetch, fetched, produce, values};
use super::{CLIENT, Harness, batch, create_topic_request, expect_response};
use crate::{ConnectionId, Event};

type Entity = &'static [(&'static str, &'static str)];

const EVERY_CLIENT: Entity = &[("client-id", "*")];

/// `*` is the default entity. A value of 0 removes.
fn change(entity: Entity, quotas: &[(&'static str, f64)]) -> EntryData {
    let part = |(kind, name): &(&'static str, &'static str)| EntityData {
        entity_type: (*kind).into(),
        entity_name: (*name != "*").then(|| (*name).into()),
    };
    let op = |(key, value): &(&'static str, f64)| OpData {
        key: (*key).into(),
        value: *value,
        remove: *value == 0.0,
    };
    EntryData {
        entity: entity.iter().map(part).collect(),
        ops: quotas.iter().map(op).collect(),
    }
}

fn alter(harness: &mut Harness, entries: Vec<EntryData>) -> Vec<(ErrorCode, String)> {
    let request = AlterClientQuotasRequest {
        entries,
        validate_only: false,
    };
    let response = expect_response!(AlterClientQuotas, harness.call(1, &request));
    let results = response.entries.into_iter();
    results
        .map(|entry| {
            (
                entry.error_code,
                entry.error_message.unwrap_or_default().to_string(),
            )
        })
        .collect()
}

fn set(harness: &mut Harness, entity: Entity, quotas: &[(&'static str, f64)]) {
    let results = alter(harness, vec![change(entity, quotas)]);
    assert_eq!(results[0].0, ErrorCode::NONE, "{}", results[0].1);
}

/// Each quota as a line, such as `user=alice producer_byte_rate=10`.
fn described(harness: &mut Harness) -> Vec<String> {
    let response = harness.call(1, &DescribeClientQuotasRequest::default());
    let entries = expect_response!(DescribeClientQuotas, response).entries.unwrap();
    let lines = entries.iter().flat_map(|entry| {
        let parts = entry.entity.iter();
        let parts = parts.map(|part| {
            format!(
                "{}={} ",
                part.entity_type,
                part.entity_name.as_deref().unwrap_or("*")
            )
        });
        let entity: String = parts.collect();
        let values = entry.values.iter();
        values.map(move |value| format!("{entity}{}={}", value.key, value.value))
    });
    lines.collect()
}

#[test]
fn quotas_are_changed_entity_by_entity_and_survive_a_restart() {
    let mut harness = Harness::new(&[]);
    let results = alter(
        &mut harness,
        vec![
            change(
                &[("user", "alice"), ("client-id", "*")],
                &[("producer_byte_rate", 10.0)],
            ),
            // If one change of an entity is wrong, none is made.
            change(
                &[("user", "bob")],
                &[("consumer_byte_rate", 10.0), ("speed", 1.0)],
            ),
            change(
                &[("ip", "::ffff:192.0.2.1")],
                &[("connection_creation_rate", 2.0)],
            ),
            change(
                &[("user", "alice"), ("client-id", "*")],
                &[("producer_byte_rate", 99.0)],
            ),
        ],
    );
    let codes: Vec<_> = results.iter().map(|(code, _)| *code).collect();
    let (fine, invalid) = (ErrorCode::NONE, ErrorCode::INVALID_REQUEST);
    assert_eq!(codes, [fine, invalid, fine, invalid], "{results:?}");
    let expected = [
        "user=alice client-id=* producer_byte_rate=10",
        "ip=192.0.2.1 connection_creation_rate=2",
    ];
    let mut told = described(&mut harness);
    told.sort_by_key(|line| line.contains("ip="));
    assert_eq!(told, expected);
    let mut harness = harness.restart();
    assert_eq!(described(&mut harness).len(), 2);
    set(
        &mut harness,
        &[("ip", "192.0.2.1")],
        &[("connection_creation_rate", 0.0)],
    );
    assert_eq!(described(&mut harness), expected[..1]);
}

#[test]
fn entities_and_values_that_make_no_sense_are_refused() {
    let mut harness = Harness::new(&[]);
    let rate: &[_] = &[("producer_byte_rate", 1.0)];
    let twice: &[_] = &[("producer_byte_rate", 1.0), ("producer_byte_rate", 2.0)];
    let cases: [(Entity, &[(&'static str, f64)]); 8] = [
        (&[], rate),
        (&[("dog", "a")], rate),
        (&[("user", "")], rate),
        (&[("user", "a"), ("ip", "127.0.0.1")], rate),
        (&[("ip", "localhost:1")], &[("connection_creation_rate", 1.0)]),
        (&[("user", "a")], twice),
        (&[("user", "a")], &[("producer_byte_rate", -1.0)]),
        (&[("user", "a")], &[("connection_creation_rate", 1.0)]),
    ];
    for (entity, quotas) in cases {
        let results = alter(&mut harness, vec![change(entity, quotas)]);
        assert_eq!(results[0].0, ErrorCode::INVALID_REQUEST, "{entity:?} {quotas:?}");
    }
    assert_eq!(described(&mut harness), [] as [&str; 0]);
}

#[test]
fn a_producer_over_its_quota_gets_a_response_at_once_and_then_throttled() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    set(&mut harness, EVERY_CLIENT, &[("producer_byte_rate", 1000.0)]);
    let request = produce(-1, &[(0, batch(&[&"x".repeat(200)]))]);
    let wait = |harness: &mut Harness| {
        let response = expect_response!(Produce, harness.call(9, &request));
        assert_eq!(
            response.responses[0].partition_responses[0].error_code,
            ErrorCode::NONE
        );
        response.throttle_time_ms
    };
    assert_eq!(wait(&mut harness), 0, "what 400 ms give may come at once");
    let wait_ms = wait(&mut harness);
    assert!((100..400).contains(&wait_ms), "{wait_ms}");
    let told = u64::try_from(wait_ms).unwrap();
    assert_eq!(harness.held, [(CLIENT, told)]);
    // A client that waits as told may send again what the quota allows in the meantime.
    harness.pass_ms(told + 1000);
    assert_eq!(wait(&mut harness), 0);
    // Another client id has its own quota. A producer with acks=0 is throttled as well.
    harness.held.clear();
    for _ in 0..2 {
        harness.send_as(
            CLIENT,
            "other",
            9,
            &produce(0, &[(0, batch(&[&"x".repeat(200)]))]),
        );
    }
    assert_eq!(harness.held.len(), 1);
}

/// Eight clients send requests for ten seconds, and wait only as long as they are told. `request` returns the bytes
/// that it moved, and the wait.
fn eight_clients_get_their_rate(quota: &'static str, request: fn(&mut Harness, Client) -> (usize, i32)) {
    const RATE: usize = 100_000;
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    for _ in 0..50 {
        append(&mut harness, &[&"x".repeat(RECORD_BYTES)]);
    }
    set(&mut harness, EVERY_CLIENT, &[(quota, RATE as f64)]);
    let ids = (10..).map(ConnectionId);
    let clients: Vec<Client> = ids.zip(["a", "b", "c", "d", "e", "f", "g", "h"]).collect();
    clients.iter().for_each(|(id, _)| harness.connect(*id));
    let (mut moved, mut next_ms) = ([0; 8], [0; 8]);
    for now_ms in 0..10_000 {
        for (at, client) in clients.iter().enumerate() {
            if next_ms[at] > now_ms {
                continue;
            }
            let (bytes, throttle_ms) = request(&mut harness, *client);
            assert!(bytes > 0, "{client:?} has waited as told, and got nothing");
            let held_ms: u64 = harness.held.drain(..).map(|(_, ms)| ms).sum();
            assert_eq!(held_ms, u64::try_from(throttle_ms).unwrap());
            moved[at] += bytes;
            next_ms[at] = now_ms + throttle_ms;
        }
        harness.pass_ms(1);
    }
    let within = 9 * RATE..=11 * RATE;
    assert!(moved.iter().all(|bytes| within.contains(bytes)), "{moved:?}");
}

type Client = (ConnectionId, &'static str);

const RECORD_BYTES: usize = 5_000;

#[test]
fn eight_producers_get_their_quota_within_a_tenth_and_wait_no_longer_than_told() {
    eight_clients_get_their_rate("producer_byte_rate", |harness, (id, name)| {
        let request = produce(-1, &[(0, batch(&[&"x".repeat(RECORD_BYTES)]))]);
        let asked = harness.send_as(id, name, 9, &request);
        let response = expect_response!(Produce, harness.take_response(asked).expect("answered at once"));
        (RECORD_BYTES, response.throttle_time_ms)
    });
}

#[test]
fn eight_consumers_get_their_quota_within_a_tenth_and_wait_no_longer_than_told() {
    eight_clients_get_their_rate("consumer_byte_rate", |harness, (id, name)| {
        let asked = harness.send_as(id, name, 11, &fetch(0, 500, 1));
        let response = fetched(harness.take_response(asked).expect("answered at once"));
        (values(&response).len() * RECORD_BYTES, response.throttle_time_ms)
    });
}

#[test]
fn a_tiny_quota_stops_a_client_for_five_minutes_at_a_time() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    set(&mut harness, EVERY_CLIENT, &[("producer_byte_rate", 1.0)]);
    let wait = |harness: &mut Harness, bytes| {
        let request = produce(-1, &[(0, batch(&[&"x".repeat(bytes)]))]);
        expect_response!(Produce, harness.call(9, &request)).throttle_time_ms
    };
    assert_eq!(wait(&mut harness, 100_000), 300_000);
    assert_eq!(harness.held, [(CLIENT, 300_000)]);
    harness.pass_ms(300_000);
    assert_eq!(wait(&mut harness, 1), 300_000, "the rest still counts");
    set(&mut harness, EVERY_CLIENT, &[("producer_byte_rate", 1e6)]);
    assert_eq!(wait(&mut harness, 1), 0);
}

#[test]
fn a_consumer_over_its_quota_is_given_nothing_until_it_has_waited() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &[&"x".repeat(900)]);
    append(&mut harness, &["b"]);
    set(
        &mut harness,
        &[("user", "ANONYMOUS")],
        &[("consumer_byte_rate", 1000.0)],
    );
    let first = fetched(harness.call(11, &fetch(0, 0, 1)));
    assert_eq!(
        values(&first).len(),
        1,
        "an answer has about what is allowed at once"
    );
    assert!(first.throttle_time_ms > 400, "{first:?}");
    // A client that comes back too early has to wait as long as before, on any connection.
    let early = ConnectionId(7);
    harness.connect(early);
    let asked = harness.send_as(early, "test", 11, &fetch(1, 500, 1));
    let second = fetched(harness.take_response(asked).expect("answered at once"));
    assert_eq!(values(&second), [] as [&str; 0]);
    assert_eq!(second.throttle_time_ms, first.throttle_time_ms);
    assert_eq!(second.responses[0].partitions[0].high_watermark, 2);
    harness.pass_ms(u64::try_from(first.throttle_time_ms).unwrap());
    assert_eq!(values(&fetched(harness.call(11, &fetch(1, 0, 1)))), ["b"]);
}

#[test]
fn the_time_of_requests_counts_and_costs_a_second_at_most() {
    let mut harness = Harness::new(&[]);
    set(&mut harness, EVERY_CLIENT, &[("request_percentage", 10.0)]);
    let mut wait = |busy_ms: u64| {
        let (id, mut inbound) = harness.inbound(CLIENT, "test", 9, &MetadataRequest::default());
        inbound.cost.busy_us = busy_ms * 1000;
        harness.event(Event::Request(id, inbound));
        expect_response!(Metadata, harness.take_response(id.sequence).unwrap()).throttle_time_ms
    };
    assert_eq!([wait(40), wait(10), wait(5000)], [0, 100, 1000]);
}

fn create(harness: &mut Harness, version: i16, names: &[&str], partitions: i32) -> (Vec<ErrorCode>, i32) {
    let topics = names
        .iter()
        .flat_map(|name| create_topic_request(name, partitions, &[]).topics);
    let request = CreateTopicsRequest {
        topics: topics.collect(),
        timeout_ms: 1_000,
        ..Default::default()
    };
    let response = expect_response!(CreateTopics, harness.call(version, &request));
    let codes = response.topics.iter().map(|topic| topic.error_code).collect();
    (codes, response.throttle_time_ms)
}

/// The example of KIP-599, with eleven samples instead of ten.
#[test]
fn changes_of_partitions_beyond_the_quota_are_refused_or_held_up() {
    let mut harness = Harness::new(&[]);
    set(&mut harness, EVERY_CLIENT, &[("controller_mutation_rate", 10.0)]);
    let (fine, refused) = (ErrorCode::NONE, ErrorCode::THROTTLING_QUOTA_EXCEEDED);
    // A single change may exceed the rest of the quota.
    assert_eq!(
        create(&mut harness, 7, &["a", "b", "c"], 60),
        (vec![fine, fine, refused], 1000)
    );
    harness.pass_ms(500);
    assert_eq!(
        create(&mut harness, 7, &["a"], 60),
        (vec![ErrorCode::TOPIC_ALREADY_EXISTS], 0)
    );
    let grow = CreatePartitionsRequest {
        topics: vec![CreatePartitionsTopic {
            name: "a".into(),
            count: 65,
            assignments: None,
        }],
        timeout_ms: 1_000,
        validate_only: false,
    };
    let response = expect_response!(CreatePartitions, harness.call(3, &grow));
    assert_eq!(
        (response.results[0].error_code, response.throttle_time_ms),
        (refused, 500)
    );
    // Clients that do not know the error get their partitions, and wait longer.
    assert_eq!(create(&mut harness, 5, &["d"], 5), (vec![fine], 1000));
    harness.pass_ms(1001);
    assert_eq!(
        expect_response!(CreatePartitions, harness.call(3, &grow)).results[0].error_code,
        fine
    );
}

#[test]
fn a_client_without_a_quota_is_not_throttled() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    set(
        &mut harness,
        &[("user", "somebody else")],
        &[("producer_byte_rate", 1.0)],
    );
    append(&mut harness, &["a"]);
    assert_eq!(fetched(harness.call(11, &fetch(0, 0, 1))).throttle_time_ms, 0);
    assert!(harness.held.is_empty());
}
