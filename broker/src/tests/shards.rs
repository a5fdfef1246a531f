//! Requests for the partitions of several shards get what one shard would give them.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::messages::fetch::{FetchRequest, FetchResponse, ForgottenTopic};

use super::fetch::{fetch_of, response_partitions};
use super::log::{delete_topic, fetched, partitions_of, produce};
use super::{CLIENT, Harness, batch};
use crate::base::random::Random;
use crate::{ConnectionId, Event};

const PARTITIONS: i32 = 8;
const ALL: [i32; 8] = [0, 1, 2, 3, 4, 5, 6, 7];

fn broker(shards: usize) -> Harness {
    let mut harness = Harness::new(&[("klamm.shards", &shards.to_string())]);
    harness.create_topic("t", PARTITIONS, &[]);
    harness
}

fn write(harness: &mut Harness, partition: i32, bytes: usize) {
    let written = partitions_of(harness.call(9, &produce(1, &[(partition, batch(&[&"v".repeat(bytes)]))])));
    assert_eq!(written[0].error_code, ErrorCode::NONE);
}

/// The partitions of a response, with the bytes of their records.
fn sizes(response: &FetchResponse) -> Vec<(i32, usize)> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions
        .map(|data| (data.partition_index, data.records.as_ref().unwrap().len()))
        .collect()
}

fn waiting(partitions: &[i32], min_bytes: i32) -> FetchRequest {
    FetchRequest {
        max_wait_ms: 500,
        min_bytes,
        ..fetch_of(&[("t", partitions)], (0, -1))
    }
}

#[test]
fn the_bytes_of_a_fetch_are_spent_in_the_order_of_its_partitions() {
    let mut brokers = [1, 3, 8].map(broker);
    let mut random = Random::new(61);
    for partition in 0..PARTITIONS {
        for _ in 0..random.next() % 4 {
            brokers
                .iter_mut()
                .for_each(|harness| write(harness, partition, 100));
        }
    }
    for round in 0..200 {
        let mut order = ALL;
        order.sort_by_cached_key(|_| random.next());
        let mut request = fetch_of(&[("t", &order)], (0, -1));
        request.max_bytes = (random.next() % 2_000) as i32;
        for partition in &mut request.topics[0].partitions {
            partition.partition_max_bytes = 400;
        }
        let [one, three, eight] = brokers
            .each_mut()
            .map(|harness| sizes(&fetched(harness.call(11, &request))));
        assert_eq!(
            (&three, &eight),
            (&one, &one),
            "round {round}: {} bytes",
            request.max_bytes
        );
    }
}

/// The same broker, with all its records only in files.
fn cold(harness: Harness) -> Harness {
    let mut harness = harness.restart();
    harness.read_bytes.clear();
    harness
}

#[test]
fn records_in_files_are_spent_like_those_in_memory() {
    let mut random = Random::new(79);
    let counts = ALL.map(|_| random.next() % 5);
    let fill = |harness: &mut Harness, is_meant: fn(i32) -> bool| {
        for partition in ALL.into_iter().filter(|partition| is_meant(*partition)) {
            (0..counts[partition as usize]).for_each(|_| write(harness, partition, 100));
        }
    };
    let mut warm = broker(1);
    fill(&mut warm, |_| true);
    let are_cold: [fn(i32) -> bool; 2] = [|_| true, |partition| partition % 3 != 1];
    for (shards, mixed) in [(1, 0), (1, 1), (3, 0), (3, 1), (8, 0), (8, 1)] {
        let mut harness = broker(shards);
        fill(&mut harness, are_cold[mixed]);
        let mut harness = cold(harness);
        if mixed == 1 {
            fill(&mut harness, |partition| partition % 3 == 1);
        }
        for round in 0..100 {
            let mut order = ALL;
            order.sort_by_cached_key(|_| random.next());
            let mut request = fetch_of(&[("t", &order)], (0, -1));
            request.max_bytes = (random.next() % 3_000) as i32;
            for partition in &mut request.topics[0].partitions {
                partition.partition_max_bytes = [0, 100, 400, 1 << 20][random.next() as usize % 4];
            }
            harness.read_bytes.clear();
            let found = sizes(&fetched(harness.call(11, &request)));
            let expected = sizes(&fetched(warm.call(11, &request)));
            assert_eq!(found, expected, "{shards} shards, round {round}: {request:?}");
            let returned: usize = found.iter().map(|(_, bytes)| bytes).sum();
            let read = &harness.read_bytes;
            assert!(
                read.len() <= 1 && read.iter().sum::<usize>() <= returned,
                "{read:?}"
            );
        }
    }
}

#[test]
fn a_fetch_reads_a_bounded_number_of_files_and_does_not_wait_for_the_others() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 260, &[]);
    let partitions = Vec::from_iter(0..260);
    partitions
        .iter()
        .for_each(|partition| write(&mut harness, *partition, 1));
    let found = sizes(&fetched(cold(harness).call(11, &waiting(&partitions, 100_000))));
    let with_records = found.iter().filter(|(_, bytes)| *bytes > 0);
    assert!(with_records.map(|(partition, _)| *partition).eq(0..256));
}

#[test]
fn records_in_files_count_for_min_bytes() {
    let one = batch(&[&"v".repeat(100)]).len() as i32;
    for shards in [1, 8] {
        let mut harness = broker(shards);
        (0..6).for_each(|partition| write(&mut harness, partition, 100));
        let mut harness = cold(harness);
        let total = |response| {
            sizes(&fetched(response))
                .iter()
                .map(|(_, bytes)| *bytes as i32)
                .sum::<i32>()
        };
        let request = |min_bytes| FetchRequest {
            max_bytes: 1 << 20,
            ..waiting(&ALL, min_bytes)
        };
        assert_eq!(total(harness.call(11, &request(6 * one))), 6 * one);

        let fetch = harness.send(11, &request(6 * one + 1));
        harness.pass_ms(499);
        assert!(harness.take_response(fetch).is_none());
        harness.pass_ms(1);
        assert_eq!(total(harness.take_response(fetch).unwrap()), 6 * one);

        let fetch = harness.send(11, &request(8 * one));
        write(&mut harness, 7, 100);
        assert!(harness.take_response(fetch).is_none());
        write(&mut harness, 2, 100);
        assert_eq!(total(harness.take_response(fetch).unwrap()), 8 * one);
    }
}

#[test]
fn a_fetch_does_not_wait_for_a_batch_that_no_longer_fits() {
    for (shards, is_cold) in [(1, false), (1, true), (8, false), (8, true)] {
        let mut harness = broker(shards);
        write(&mut harness, 0, 100);
        write(&mut harness, 1, 2_000);
        let mut harness = if is_cold { cold(harness) } else { harness };
        let request = FetchRequest {
            max_bytes: 1_500,
            ..waiting(&[0, 1], 1_000)
        };
        let one = batch(&[&"v".repeat(100)]).len();
        assert_eq!(sizes(&fetched(harness.call(11, &request))), [(0, one), (1, 0)]);
    }
}

#[test]
fn old_consumers_get_all_small_partitions_from_files() {
    for shards in ["1", "8"] {
        let mut harness = Harness::new(&[("klamm.shards", shards), ("log.dirs", "/a")]);
        harness.create_topic("t", PARTITIONS, &[]);
        (0..PARTITIONS).for_each(|partition| write(&mut harness, partition, 100));
        let request = FetchRequest {
            max_bytes: 1 << 20,
            ..fetch_of(&[("t", &ALL)], (0, -1))
        };
        let found = sizes(&fetched(cold(harness).call(3, &request)));
        assert!(found.iter().all(|(_, bytes)| *bytes > 100), "{found:?}");
    }
}

/// Shards without news are left out of a session's requests, which no client may notice.
#[test]
fn a_session_gets_the_same_responses_from_one_shard_and_from_many() {
    let connections = [CLIENT, ConnectionId(2)];
    let [one, many] = [1, 5].map(|shards| {
        let (mut harness, mut random) = (broker(shards), Random::new(4));
        harness.connect(connections[1]);
        let session = fetched(harness.call(11, &fetch_of(&[("t", &ALL)], (0, 0)))).session_id;
        let (mut moved, mut connection, mut history) = (Vec::<(i32, i64)>::new(), 0, Vec::new());
        for epoch in 1..400 {
            let partition = (random.next() % 8) as i32;
            let mut request = FetchRequest {
                max_wait_ms: 500,
                ..fetch_of(&[("t", &ALL[..moved.len()])], (session, epoch))
            };
            for (named, (partition, offset)) in request.topics[0].partitions.iter_mut().zip(moved.drain(..)) {
                (named.partition, named.fetch_offset) = (partition, offset);
            }
            match random.next() % 12 {
                0 => connection = 1 - connection,
                1 => delete_all_records(&mut harness, partition),
                2 => harness.pass_ms(70_000),
                3..6 => write(&mut harness, partition, 10),
                _ => {}
            }
            let fetch = harness.send_as(connections[connection], "c", 11, &request);
            let mut response = harness.take_response(fetch);
            let has_waited = response.is_none();
            if has_waited {
                match random.next() % 4 {
                    0 => harness.pass_ms(500),
                    _ => write(&mut harness, (random.next() % 8) as i32, 10),
                }
                response = harness.take_response(fetch);
            }
            let response = fetched(response.expect("records or the deadline end the wait"));
            assert_eq!(response.error_code, ErrorCode::NONE);
            let mut partitions = Vec::new();
            for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
                let bytes = data.records.as_ref().unwrap().len();
                moved.extend((bytes > 0).then_some((data.partition_index, data.high_watermark)));
                partitions.push((
                    data.partition_index,
                    data.log_start_offset,
                    data.high_watermark,
                    bytes,
                ));
            }
            partitions.sort_unstable();
            history.push((has_waited, partitions));
        }
        history
    });
    for (epoch, (one, many)) in (1..).zip(one.iter().zip(&many)) {
        assert_eq!(many, one, "epoch {epoch}");
    }
}

/// The same without a session, where the splitter repeats what such shards have last said.
#[test]
fn a_consumer_without_a_session_gets_the_same_responses_from_one_shard_and_from_many() {
    let [one, many] = [1, 3].map(|shards| {
        let (mut harness, mut random) = (broker(shards), Random::new(5));
        let (mut order, mut offsets, mut history) = (ALL, [0; 8], Vec::new());
        for _ in 0..400 {
            let partition = (random.next() % 8) as i32;
            let mut named = ALL.len();
            order.rotate_left(1);
            match random.next() % 16 {
                0 => order.sort_by_cached_key(|_| random.next()),
                1 => delete_all_records(&mut harness, partition),
                2 => offsets[partition as usize] = 0,
                3 => named = 5,
                4..8 => write(&mut harness, partition, 10),
                _ => {}
            }
            let mut request = waiting(&order[..named], 1);
            request.isolation_level = i8::from(random.next() % 16 == 0);
            for partition in &mut request.topics[0].partitions {
                partition.fetch_offset = offsets[partition.partition as usize];
            }
            let fetch = harness.send(11, &request);
            let mut response = harness.take_response(fetch);
            let has_waited = response.is_none();
            if has_waited {
                write(&mut harness, partition, 10);
                harness.pass_ms(500);
                response = harness.take_response(fetch);
            }
            let response = fetched(response.expect("records or the deadline end the wait"));
            for data in &response.responses[0].partitions {
                offsets[data.partition_index as usize] = data.high_watermark.max(0);
                if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
                    let written = harness.call(9, &produce(1, &[(data.partition_index, batch(&["a"]))]));
                    offsets[data.partition_index as usize] = partitions_of(written)[0].base_offset;
                }
            }
            history.push((has_waited, response));
        }
        history
    });
    for (round, (one, many)) in one.iter().zip(&many).enumerate() {
        assert_eq!(many, one, "round {round}");
    }
}

fn delete_all_records(harness: &mut Harness, partition_index: i32) {
    let topic = DeleteRecordsTopic {
        name: "t".into(),
        partitions: vec![DeleteRecordsPartition {
            partition_index,
            offset: -1,
        }],
    };
    let request = DeleteRecordsRequest {
        topics: vec![topic],
        timeout_ms: 1_000,
    };
    harness.call(2, &request);
}

#[test]
fn a_session_that_an_idle_shard_has_lost_ends() {
    let mut harness = broker(8);
    let session = fetched(harness.call(11, &fetch_of(&[("t", &ALL)], (0, 0)))).session_id;
    let request = FetchRequest {
        max_wait_ms: 500,
        ..fetch_of(&[], (session, 1))
    };
    let fetch = harness.send(11, &request);
    // A full request ends the session that it names, as an eviction would.
    let other = ConnectionId(2);
    harness.connect(other);
    harness.send_as(other, "c", 11, &fetch_of(&[("t", &[0])], (session, -1)));
    let response = fetched(harness.take_response(fetch).expect("no change would wake it"));
    assert_eq!(response.error_code, ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
}

#[test]
fn the_records_of_all_shards_count_for_min_bytes() {
    let mut harness = broker(8);
    let one = batch(&[&"v".repeat(100)]).len() as i32;
    write(&mut harness, 0, 100);
    let fetch = harness.send(11, &waiting(&ALL, 3 * one + 1));
    for partition in [3, 5] {
        write(&mut harness, partition, 100);
        assert!(harness.take_response(fetch).is_none());
    }
    write(&mut harness, 3, 100);
    let bytes = sizes(&fetched(harness.take_response(fetch).unwrap()))
        .into_iter()
        .map(|(_, bytes)| bytes as i32);
    assert_eq!(Vec::from_iter(bytes), [one, 0, 0, 2 * one, 0, one, 0, 0]);
}

#[test]
fn a_fetch_waits_for_its_time_or_for_any_shard() {
    let mut harness = broker(4);
    let fetch = harness.send(11, &waiting(&ALL, 1));
    harness.pass_ms(499);
    assert!(harness.take_response(fetch).is_none());
    harness.pass_ms(1);
    assert_eq!(
        sizes(&fetched(harness.take_response(fetch).unwrap())).len(),
        ALL.len()
    );
    let fetch = harness.send(11, &waiting(&ALL, 1));
    delete_topic(&mut harness);
    let response = fetched(harness.take_response(fetch).unwrap());
    assert_eq!(
        response.responses[0].partitions[7].error_code,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
    );
}

#[test]
fn a_session_grows_into_other_shards_and_goes_on_with_another_connection() {
    let mut harness = broker(8);
    let session = fetched(harness.call(11, &fetch_of(&[("t", &[2])], (0, 0)))).session_id;
    let grown = fetched(harness.call(11, &fetch_of(&[("t", &[4, 6])], (session, 1))));
    assert_eq!((grown.session_id, grown.responses.len()), (session, 1));
    assert_eq!(sizes(&grown).len(), 2);

    let other = ConnectionId(2);
    harness.connect(other);
    let mut request = FetchRequest {
        max_wait_ms: 500,
        ..fetch_of(&[], (session, 2))
    };
    request.forgotten_topics_data = vec![ForgottenTopic {
        topic: "t".into(),
        partitions: vec![2, 4],
        ..Default::default()
    }];
    let fetch = harness.send_as(other, "c", 11, &request);
    write(&mut harness, 4, 1);
    assert!(
        harness.take_response(fetch).is_none(),
        "that partition is forgotten"
    );
    write(&mut harness, 6, 1);
    assert_eq!(
        response_partitions(&fetched(harness.take_response(fetch).unwrap())),
        ["t-6"]
    );

    let code = |harness: &mut Harness, session| fetched(harness.call(11, &fetch_of(&[], session))).error_code;
    assert_eq!(
        code(&mut harness, (session, 2)),
        ErrorCode::INVALID_FETCH_SESSION_EPOCH
    );
    assert_eq!(code(&mut harness, (session, 3)), ErrorCode::NONE);
    assert_eq!(code(&mut harness, (session, -1)), ErrorCode::NONE);
    assert_eq!(
        code(&mut harness, (session, 4)),
        ErrorCode::FETCH_SESSION_ID_NOT_FOUND
    );
}

#[test]
fn no_partition_of_a_session_starves_when_the_response_holds_one_batch() {
    let mut harness = broker(4);
    (0..PARTITIONS).for_each(|partition| write(&mut harness, partition, 100));
    let small = |topics: &[(&'static str, &[i32])], session| FetchRequest {
        max_bytes: 1,
        ..fetch_of(topics, session)
    };
    let session = fetched(harness.call(11, &small(&[("t", &ALL)], (0, 0)))).session_id;
    let mut served: Vec<i32> = Vec::new();
    for epoch in 1..=PARTITIONS {
        let with_records = sizes(&fetched(harness.call(11, &small(&[], (session, epoch)))));
        served.extend(
            with_records
                .iter()
                .filter(|(_, bytes)| *bytes > 0)
                .map(|(partition, _)| partition),
        );
    }
    served.sort_unstable();
    assert_eq!(served, ALL);
}

#[test]
fn a_session_finds_a_topic_that_is_created_after_it() {
    let mut harness = Harness::new(&[("klamm.shards", "8")]);
    let full = fetch_of(&[("t", &ALL)], (0, 0));
    let session = fetched(harness.call(11, &full)).session_id;
    harness.create_topic("t", PARTITIONS, &[]);
    write(&mut harness, 5, 1);
    let mut response = fetched(harness.call(11, &fetch_of(&[], (session, 1))));
    if response.error_code == ErrorCode::FETCH_SESSION_ID_NOT_FOUND {
        response = fetched(harness.call(11, &full));
    }
    let mut partitions = response.responses[0].partitions.iter();
    assert!(
        partitions.all(|data| data.error_code == ErrorCode::NONE),
        "{response:?}"
    );
    assert!(
        sizes(&response)
            .iter()
            .any(|(partition, bytes)| *partition == 5 && *bytes > 0)
    );
}

#[test]
fn a_broker_restarts_with_another_number_of_shards() {
    let mut harness = broker(2);
    let batches = ALL.map(|partition| (7 - partition, batch(&["a"])));
    for (offset, shards) in (0..).zip(["5", "1", "64"]) {
        let written = partitions_of(harness.call(9, &produce(-1, &batches)));
        let offsets = written
            .iter()
            .map(|partition| (partition.index, partition.base_offset));
        assert!(offsets.eq(ALL.map(|partition| (7 - partition, offset))));
        if shards == "1" {
            harness.event(Event::Shutdown);
            assert!(harness.stopped);
        }
        harness.settings[0].1 = shards.to_owned();
        harness = harness.restart();
        assert_eq!(harness.state_machines.node.sharding().count().to_string(), shards);
    }
}
