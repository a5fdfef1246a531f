//! Requests and responses of clients that are older than record batches.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use klamm_protocol::messages::describe_cluster::DescribeClusterRequest;
use klamm_protocol::messages::fetch::FetchPartition;
use klamm_protocol::record::legacy::{self, DownConversion, Magic, down_convert};
use klamm_protocol::record::{BatchBuilder, Compression, control};
use klamm_protocol::{ErrorCode, Records};
use klamm_storage::sys::Mode;
use klamm_storage::{LogKey, LogRead};

use super::log::{append, fetch, fetched, partitions_of, produce, values};
use super::{CLIENT, Harness, batch};
use crate::codec::Response;
use crate::job::{JobKind, records_of};
use crate::replica::HostedPartition;
use crate::{ConnectionId, Effect, Event};

/// A message set of format 1.
fn set(codec: Compression, values: &[&[u8]]) -> Bytes {
    let mut batch = BatchBuilder::new(codec);
    for value in values {
        batch.append(1_000, None, Some(value));
    }
    let how = DownConversion {
        magic: Magic::V1,
        from_offset: 0,
        most_bytes: usize::MAX,
        inflate_limit_bytes: 1 << 30,
    };
    down_convert([batch.finish()], &how).expect("a codec of that time")
}

fn send(harness: &mut Harness, set: Bytes) -> (ErrorCode, i64) {
    let response = partitions_of(harness.call(2, &produce(-1, &[(0, Records::from(set))])));
    (response[0].error_code, response[0].base_offset)
}

#[test]
fn clients_of_message_sets_are_served_what_others_wrote_and_the_other_way_round() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a", "b"]);
    for (fetch_version, produce_version) in [(0, 0), (1, 1), (2, 2), (3, 2)] {
        let old = harness.send(fetch_version, &fetch(1, 0, 1));
        let set = harness.first_records(old);
        let messages = legacy::read(set.clone(), 1 << 20).expect("a message set");
        assert_eq!(messages[0].offset, 1, "what lies before is left out");
        assert_eq!(messages[0].value.as_deref(), Some(&b"b"[..]));
        let request = produce(-1, &[(0, Records::from(set))]);
        let response = partitions_of(harness.call(produce_version, &request));
        assert_eq!(
            response[0].error_code,
            ErrorCode::NONE,
            "version {produce_version}"
        );
    }
    let all = values(&fetched(harness.call(11, &fetch(0, 0, 1))));
    assert_eq!(&all[..3], ["a", "b", "b"]);
}

/// If many such records follow, Kafka responds with an incomplete message each time.
#[test]
fn a_consumer_is_not_stuck_before_records_that_it_is_not_shown() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    let key = LogKey {
        topic_id: harness.state_machines.node.topic_id("t"),
        partition: 0,
    };
    let now_ms = harness.now.unix_ms;
    let mut jobs = Vec::new();
    let partition = harness
        .state_machines
        .node
        .replicas_mut()
        .leader_mut(&key)
        .expect("it is online");
    let io_queue = partition.io_queue;
    let marker = || control::end_transaction(1, 1, 0, true, 0);
    let markers = vec![marker(), marker(), marker()];
    partition
        .log
        .append(markers, 0, now_ms, &mut jobs)
        .expect("it takes what it is given");
    let done = klamm_storage::io_queue::run(&harness.fs, jobs);
    harness.event(Event::IoQueue(io_queue, done));
    append(&mut harness, &["b"]);
    for version in 0..=3 {
        for max_bytes in [1 << 20, 1] {
            let mut request = fetch(1, 0, 1);
            request.topics[0].partitions[0].partition_max_bytes = max_bytes;
            let asked = harness.send(version, &request);
            let messages = legacy::read(harness.first_records(asked), 1 << 20).expect("a message set");
            let found: Vec<_> = messages.iter().map(|m| (m.offset, m.value.as_deref())).collect();
            assert_eq!(
                found,
                [(4, Some(&b"b"[..]))],
                "version {version}, {max_bytes} bytes"
            );
        }
    }
    // No records follow them: a consumer that may wait does so, and gets the next records.
    append(&mut harness, &["c"]);
    let waiting = harness.send(3, &fetch(6, 60_000, 1));
    append(&mut harness, &["d"]);
    let messages = legacy::read(harness.first_records(waiting), 1 << 20).expect("a message set");
    assert_eq!(messages[0].offset, 6);
}

/// Records before an unreadable batch are returned; the batch itself is an error.
#[test]
fn zstd_stops_an_old_consumer_where_it_begins() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    let mut batch = BatchBuilder::new(Compression::Zstd);
    batch.append(1_000, None, Some(b"b"));
    let records = Records::from(batch.finish().to_bytes());
    assert_eq!(
        partitions_of(harness.call(9, &produce(-1, &[(0, records)])))[0].error_code,
        ErrorCode::NONE
    );
    let first = harness.send(3, &fetch(0, 0, 1));
    assert_eq!(
        legacy::read(harness.first_records(first), 1 << 20)
            .expect("a message set")
            .len(),
        1
    );
    let refused = fetched(harness.call(3, &fetch(1, 0, 1)));
    let partition = &refused.responses[0].partitions[0];
    assert_eq!(partition.error_code, ErrorCode::UNSUPPORTED_COMPRESSION_TYPE);
}

/// If the disk fails under a memory-mapped file, the process that reads it ends. So records from files are copied.
#[test]
fn records_to_convert_are_copied_from_the_disk_and_not_mapped() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    let harness = harness.restart();
    let (_, slot) = harness
        .state_machines
        .node
        .replicas()
        .iter_after(None)
        .next()
        .expect("a partition");
    let HostedPartition::Online(partition) = slot else {
        panic!("it is open")
    };
    let read = partition.log.read(0, 1, 1000, true).expect("there is a record");
    assert!(matches!(read, LogRead::Job(_)), "it lies on the disk alone");
    let records = records_of(read, &mut Vec::new()).expect("it can be read");
    let log = Path::new("/a/t-0/00000000000000000000.log");
    let file = harness.fs.open(log, Mode::Write).expect("it is there");
    file.set_len(0).expect("nobody holds its bytes");
    assert!(!records.is_empty());
}

/// With any number of old consumers: the job that converts records also reads them.
#[test]
fn waiting_conversions_take_no_memory_and_read_one_log_directory_at_a_time() {
    let mut harness = Harness::new(&[("klamm.shards", "1")]);
    harness.create_topic("t", 2, &[]);
    for partition in 0..2 {
        harness.call(9, &produce(-1, &[(partition, batch(&["a"]))]));
    }
    let mut harness = harness.restart();
    let mut request = fetch(0, 0, 1);
    let other = FetchPartition {
        partition: 1,
        ..request.topics[0].partitions[0].clone()
    };
    request.topics[0].partitions.push(other);
    let mut seen = BTreeSet::new();
    while seen.len() < 2 {
        let (id, inbound) = harness.inbound(CLIENT, "old", 3, &request);
        let mut effects = Vec::new();
        let event = Event::Request(id, inbound);
        harness.state_machines.handle(harness.now, event, &mut effects);
        let [Effect::Job(job)] = &effects[..] else {
            panic!("one job, and nothing else")
        };
        assert!(matches!(job.kind(), JobKind::Convert(_)));
        let Some(Effect::Job(job)) = effects.pop() else {
            unreachable!()
        };
        harness.event(Event::Job(job.run(&harness.fs)));
        let response = fetched(harness.take_response(id.sequence).expect("it is converted"));
        let partitions = response.responses[0].partitions.iter();
        let given = partitions.filter(|given| given.records.as_ref().is_some_and(|some| !some.is_empty()));
        let given: Vec<i32> = given.map(|given| given.partition_index).collect();
        assert_eq!(given.len(), 1);
        seen.extend(given);
    }
}

/// Memory: a set is inflated as a stream up to `max.decompressed.message.bytes`, and the result is kept only if it fits
/// `max.message.bytes`. Time: this is a compute job, of which few run at once.
#[test]
fn a_bomb_is_refused_by_a_job_and_meanwhile_others_are_served() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("max.decompressed.message.bytes", "1000000")]);
    let bomb = set(Compression::Gzip, &[&vec![0; 50_000_000]]);
    assert!(bomb.len() < 100_000);
    let request = produce(-1, &[(0, Records::from(bomb))]);
    let (id, inbound) = harness.inbound(CLIENT, "old", 2, &request);
    let mut effects = Vec::new();
    harness
        .state_machines
        .handle(harness.now, Event::Request(id, inbound), &mut effects);
    let [Effect::Job(_)] = &effects[..] else {
        panic!("one job, and nothing else");
    };
    let Some(Effect::Job(job)) = effects.pop() else {
        unreachable!()
    };
    assert_eq!(job.kind(), JobKind::Compute);
    let other = ConnectionId(77);
    harness.connect(other);
    let request = produce(-1, &[(0, batch(&["meanwhile"]))]);
    let meanwhile = harness.send_as(other, "new", 9, &request);
    let response = harness.take_response(meanwhile).expect("this waits for nobody");
    assert_eq!(partitions_of(response)[0].error_code, ErrorCode::NONE);
    let done = job.run(&harness.fs);
    harness.event(Event::Job(done));
    let response = partitions_of(harness.take_response(id.sequence).expect("it is answered by now"));
    assert_eq!(response[0].error_code, ErrorCode::INVALID_RECORD);
}

/// Many small messages inflate to little more than their size, so only the limit on bytes applies.
#[test]
fn a_million_messages_are_one_batch_and_are_given_back_as_they_came() {
    const COUNT: usize = 1_000_000;
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("max.message.bytes", "4000000")]);
    let many = set(Compression::Gzip, &vec![&b""[..]; COUNT]);
    assert!(
        many.len() < 4_000_000,
        "{} bytes of a million messages",
        many.len()
    );
    assert_eq!(send(&mut harness, many), (ErrorCode::NONE, 0));
    let conversion = harness.state_machines.node.old_clients().converted_on_produce;
    assert_eq!(conversion.records, COUNT as u64);
    // At least one batch is returned, even if it is larger than requested.
    let asked = harness.send(3, &fetch(0, 0, 1));
    let given = harness.first_records(asked);
    let messages = legacy::read(given, COUNT * 34).expect("a message set");
    assert_eq!(messages.len(), COUNT);
    assert_eq!(messages[COUNT - 1].offset, COUNT as i64 - 1);
}

/// A topic's codec may enlarge records only up to the size of the largest request.
#[test]
fn sets_that_grow_are_refused_one_by_one() {
    let mut harness = Harness::new(&[]);
    let settings = [
        ("compression.type", "uncompressed"),
        ("max.message.bytes", "1000"),
    ];
    harness.create_topic("t", 1, &settings);
    let small = set(Compression::Gzip, &[&[0; 500]]);
    let large = set(Compression::Gzip, &[&[0; 2_000]]);
    assert!(large.len() < 1_000);
    assert_eq!(send(&mut harness, small), (ErrorCode::NONE, 0));
    assert_eq!(send(&mut harness, large).0, ErrorCode::MESSAGE_TOO_LARGE);
}

/// Only `klamm cluster` asks for it. Every other client gets exactly Kafka's bytes.
#[test]
fn old_clients_are_listed_only_on_request_and_other_responses_are_unchanged() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    let ask = |harness: &mut Harness, version, include_old_clients| {
        let request = DescribeClusterRequest {
            include_old_clients,
            ..DescribeClusterRequest::default()
        };
        let Response::DescribeCluster(response) = harness.call(version, &request) else {
            unreachable!()
        };
        (response, harness.encoded.slice(4..))
    };
    for version in 0..=2 {
        let (_, before) = ask(&mut harness, version, false);
        harness.send(version, &fetch(0, 0, 1));
        let (_, plain) = ask(&mut harness, version, false);
        assert_eq!(plain, before);
        let (response, told) = ask(&mut harness, version, true);
        assert_eq!(plain.last(), Some(&0), "no tagged field");
        assert!(
            told.starts_with(&plain[..plain.len() - 1]),
            "and then one, behind all of Kafka's"
        );
        let uses = response.old_clients.expect("it was asked for").uses;
        assert!(
            uses.iter()
                .all(|used| used.client_id == "test" && used.api_key == 1)
        );
        assert!(
            uses.iter()
                .all(|used| used.requests == 1 && used.converted_records == 1)
        );
        assert_eq!(uses.len() as i16, version + 1);
    }
}

/// As Kafka 3.9 has it.
#[test]
fn nothing_to_append_is_no_error_to_an_old_producer() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    assert_eq!(send(&mut harness, Bytes::new()), (ErrorCode::NONE, -1));
    harness.send(2, &produce(0, &[(0, Records::default())]));
    assert_eq!(harness.closed, []);
    for version in 0..=2 {
        let response = partitions_of(harness.call(version, &produce(-1, &[(7, Records::default())])));
        let expected = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
        assert_eq!(
            response[0].error_code, expected,
            "there has to be a partition for it"
        );
        let response = partitions_of(harness.call(version, &produce(3, &[(0, Records::default())])));
        assert_eq!(response[0].error_code, ErrorCode::INVALID_REQUIRED_ACKS);
    }
    let response = partitions_of(harness.call(3, &produce(-1, &[(0, Records::default())])));
    assert_eq!(response[0].error_code, ErrorCode::INVALID_RECORD);
}

#[test]
fn small_batches_that_inflate_to_much_are_converted_with_the_long_ones_and_a_few_at_a_time() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    let mut bomb = BatchBuilder::new(Compression::Gzip);
    bomb.append(1_000, None, Some(&vec![0; 20 << 20]));
    let bomb = Records::from(bomb.finish().to_bytes());
    for _ in 0..3 {
        harness.call(9, &produce(-1, &[(0, bomb.clone())]));
    }
    let (id, inbound) = harness.inbound(CLIENT, "old", 2, &fetch(0, 0, 1));
    let mut effects = Vec::new();
    harness
        .state_machines
        .handle(harness.now, Event::Request(id, inbound), &mut effects);
    let Some(Effect::Job(job)) = effects.pop() else {
        panic!("no job")
    };
    assert_eq!(job.kind(), JobKind::Compute);
    let rest = job.run_part(&harness.fs).err().expect("it is not short");
    assert!(matches!(rest.kind(), JobKind::Convert(_)));
    harness.event(Event::Job(rest.run(&harness.fs)));
    let messages = legacy::read(harness.first_records(id.sequence), 1 << 30).expect("a message set");
    assert_eq!(messages.len(), 2);
}
