//! The life of a log in the whole node: restarts, offsets by time, retention, opening. Also what other tests produce
//! and fetch with.

use klamm_protocol::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::messages::join_group::JoinGroupRequest;
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::messages::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, TopicProduceData,
};
use klamm_protocol::record::{BatchBuilder, Batches, Compression};
use klamm_protocol::{ErrorCode, Records};

use super::settings::alter;
use super::{Harness, batch, expect_response};
use crate::codec::Response;
use crate::replica::HostedPartition;
use crate::{Event, JobDone};

pub(super) fn produce(acks: i16, partitions: &[(i32, Records)]) -> ProduceRequest {
    produce_to("t", acks, partitions)
}

pub(super) fn produce_to(topic: &'static str, acks: i16, partitions: &[(i32, Records)]) -> ProduceRequest {
    let partition = |(index, records): &(i32, Records)| PartitionProduceData {
        index: *index,
        records: Some(records.clone()),
    };
    ProduceRequest {
        acks,
        timeout_ms: 1_000,
        topic_data: vec![TopicProduceData {
            name: topic.into(),
            partition_data: partitions.iter().map(partition).collect(),
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub(super) fn partitions_of(response: Response) -> Vec<PartitionProduceResponse> {
    expect_response!(Produce, response)
        .responses
        .remove(0)
        .partition_responses
}

pub(super) fn append(harness: &mut Harness, values: &[&str]) -> i64 {
    let response = partitions_of(harness.call(9, &produce(-1, &[(0, batch(values))])));
    assert_eq!(response[0].error_code, ErrorCode::NONE);
    response[0].base_offset
}

pub(super) fn delete_topic(harness: &mut Harness) {
    let state = DeleteTopicState {
        name: Some("t".into()),
        ..Default::default()
    };
    let request = DeleteTopicsRequest {
        topics: vec![state],
        timeout_ms: 1_000,
        ..Default::default()
    };
    let deleted = expect_response!(DeleteTopics, harness.call(6, &request));
    assert_eq!(deleted.responses[0].error_code, ErrorCode::NONE);
}

pub(super) fn fetch(offset: i64, max_wait_ms: i32, min_bytes: i32) -> FetchRequest {
    FetchRequest {
        max_wait_ms,
        min_bytes,
        max_bytes: 1 << 20,
        topics: vec![FetchTopic {
            topic: "t".into(),
            partitions: vec![FetchPartition {
                fetch_offset: offset,
                partition_max_bytes: 1 << 20,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

pub(super) fn fetched(response: Response) -> FetchResponse {
    expect_response!(Fetch, response)
}

pub(super) fn values(response: &FetchResponse) -> Vec<String> {
    let records = response.responses[0].partitions[0]
        .records
        .as_ref()
        .expect("records are never null");
    let batches = Batches::new(records.to_bytes()).map(|batch| batch.expect("whole batches"));
    batches
        .flat_map(|batch| batch.records(1 << 20).expect("readable").collect::<Vec<_>>())
        .map(|record| String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap())
        .collect()
}

#[test]
fn what_is_produced_is_fetched_in_order_and_with_its_offsets() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    assert_eq!(append(&mut harness, &["a", "b"]), 0);
    assert_eq!(append(&mut harness, &["c"]), 2);
    let response = fetched(harness.call(11, &fetch(0, 0, 1)));
    assert_eq!(response.responses[0].partitions[0].high_watermark, 3);
    assert_eq!(values(&response), ["a", "b", "c"]);
}

#[test]
fn a_killed_broker_has_what_it_acknowledged() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a", "b"]);
    let mut harness = harness.restart();
    assert_eq!(append(&mut harness, &["c"]), 2);
    assert_eq!(
        values(&fetched(harness.call(11, &fetch(0, 0, 1)))),
        ["a", "b", "c"]
    );
}

#[test]
fn a_clean_shutdown_leaves_clean_logs_and_keeps_offsets() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 3, &[]);
    append(&mut harness, &["a", "b"]);
    let waiting = harness.send(11, &fetch(2, 10_000, 1));
    harness.event(Event::Shutdown);
    assert!(harness.stopped, "all lanes work");
    assert!(harness.take_response(waiting).is_some(), "nobody is left waiting");
    let response = partitions_of(harness.call(9, &produce(-1, &[(0, batch(&["late"]))])));
    assert_ne!(response[0].error_code, ErrorCode::NONE);
    let mut harness = harness.restart();
    assert_eq!(append(&mut harness, &["c"]), 2);
}

#[test]
fn offsets_are_found_by_their_time_and_at_both_ends() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    for timestamp_ms in [1_000, 2_000, 3_000] {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.append(timestamp_ms, None, Some(b"a"));
        let records = Records::from(batch.finish().to_bytes());
        partitions_of(harness.call(9, &produce(-1, &[(0, records)])));
    }
    let mut look_up = |timestamp| {
        let partition = ListOffsetsPartition {
            timestamp,
            ..Default::default()
        };
        let topic = ListOffsetsTopic {
            name: "t".into(),
            partitions: vec![partition],
        };
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: vec![topic],
            ..Default::default()
        };
        let response = expect_response!(ListOffsets, harness.call(7, &request))
            .topics
            .remove(0)
            .partitions
            .remove(0);
        assert_eq!(response.error_code, ErrorCode::NONE);
        (response.offset, response.timestamp)
    };
    assert_eq!(look_up(-1), (3, -1));
    assert_eq!(look_up(-2), (0, -1));
    assert_eq!(look_up(-3), (2, 3_000));
    assert_eq!(look_up(1_500), (1, 2_000));
    assert_eq!(look_up(9_000), (-1, -1));
}

/// Kafka: `UnifiedLog.legacyFetchOffsetsBefore`.
#[test]
fn list_offsets_0_returns_segment_starts_by_their_write_time() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("segment.bytes", "1048576")]);
    let began_ms = harness.now.unix_ms;
    let half = "x".repeat(600_000);
    for _ in 0..3 {
        append(&mut harness, &[&half]);
        harness.pass_ms(1_000);
    }
    let mut look_up = |timestamp, max_num_offsets| {
        let partition = ListOffsetsPartition {
            timestamp,
            max_num_offsets,
            ..Default::default()
        };
        let topic = ListOffsetsTopic {
            name: "t".into(),
            partitions: vec![partition],
        };
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: vec![topic],
            ..Default::default()
        };
        let mut response = expect_response!(ListOffsets, harness.call(0, &request));
        let partition = response.topics.remove(0).partitions.remove(0);
        assert_eq!(partition.error_code, ErrorCode::NONE);
        partition.old_style_offsets
    };
    assert_eq!(look_up(-1, 1), [3]);
    assert_eq!(look_up(-1, 10), [3, 2, 1, 0]);
    assert_eq!(look_up(-2, 10), [0]);
    assert_eq!(
        look_up(began_ms - 1, 10),
        [] as [i64; 0],
        "nothing was written by then"
    );
    assert_eq!(look_up(began_ms + 1_500, 10), [1, 0]);
    assert_eq!(look_up(began_ms + 60_000, 2), [3, 2]);
    assert_eq!(look_up(-1, 0), [] as [i64; 0]);
    assert_eq!(look_up(-2, -1), [] as [i64; 0]);
}

#[test]
fn a_failed_disk_takes_only_its_own_partitions_offline() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 2, &[]);
    harness.stall_io_queues();
    let request = harness.send(9, &produce(-1, &[(0, batch(&["a"])), (1, batch(&["a"]))]));
    let io_queue = harness
        .state_machines
        .node
        .replicas()
        .iter_after(None)
        .nth(1)
        .unwrap()
        .1
        .io_queue();
    let error = std::io::Error::other("a test says so");
    harness.event(Event::Job(JobDone::Done(io_queue, Err(error))));
    harness.resume_io_queues();
    let response = partitions_of(
        harness
            .take_response(request)
            .expect("the other partition is written"),
    );
    assert_eq!(response[0].error_code, ErrorCode::NONE);
    assert_eq!(response[1].error_code, ErrorCode::KAFKA_STORAGE_ERROR);
}

#[test]
fn a_topic_that_is_made_anew_has_nothing_of_the_one_before() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a", "b"]);
    harness.pass_ms(120_000);
    delete_topic(&mut harness);
    harness.create_topic("t", 1, &[]);
    let points = harness.file("/a/recovery-point-offset-checkpoint")
        + &harness.file("/b/recovery-point-offset-checkpoint");
    assert!(
        !points.contains("t 0 2"),
        "a checkpoint still tells of the old log: {points:?}"
    );
    assert_eq!(append(&mut harness, &["c"]), 0);
    let mut harness = harness.restart();
    assert_eq!(values(&fetched(harness.call(11, &fetch(0, 0, 1)))), ["c"]);
}

#[test]
fn a_topic_can_be_made_anew_while_the_old_log_is_still_going() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    harness.stall_io_queues();
    delete_topic(&mut harness);
    let created = harness.send(7, &super::create_topic_request("t", 1, &[]));
    assert!(
        harness.take_response(created).is_none(),
        "its directory is not free"
    );
    harness.resume_io_queues();
    expect_response!(
        CreateTopics,
        harness.take_response(created).expect("free and open")
    );
    assert_eq!(append(&mut harness, &["b"]), 0);
}

#[test]
fn records_are_synced_when_flush_ms_is_over() {
    let mut harness = Harness::as_if_replicated(&[]);
    harness.create_topic("t", 1, &[("flush.ms", "500")]);
    append(&mut harness, &["a"]);
    let key = *harness
        .state_machines
        .node
        .replicas()
        .iter_after(None)
        .next()
        .unwrap()
        .0;
    let point = |harness: &Harness| {
        let partition = harness.state_machines.node.replicas().leader(&key).unwrap();
        partition.log.recovery_point()
    };
    harness.pass_ms(499);
    assert_eq!(point(&harness), 0);
    harness.pass_ms(1);
    assert_eq!(point(&harness), 1);
}

#[test]
fn records_of_coordinators_are_synced_in_time_too() {
    let mut harness = Harness::new(&[
        ("log.flush.interval.ms", "500"),
        ("offsets.topic.num.partitions", "1"),
    ]);
    let find = FindCoordinatorRequest {
        key: "g".into(),
        ..Default::default()
    };
    harness.call(2, &find);
    harness.pass_ms(1_000);
    let join = JoinGroupRequest {
        group_id: "g".into(),
        session_timeout_ms: 10_000,
        group_instance_id: Some("static".into()),
        protocol_type: "consumer".into(),
        protocols: vec![Default::default()],
        ..Default::default()
    };
    harness.send(5, &join);
    // The first rebalance, the time for a SyncGroup that never comes, and the flush interval.
    harness.pass_ms(3_000 + 100 + 500);
    let key = *harness
        .state_machines
        .node
        .replicas()
        .iter_after(None)
        .next()
        .unwrap()
        .0;
    let log = &harness.state_machines.node.replicas().leader(&key).unwrap().log;
    assert!(log.log_end_offset() > 0, "the group is written down");
    assert_eq!(log.recovery_point(), log.log_end_offset());
}

#[test]
fn old_records_go_when_their_time_is_over() {
    let mut harness = Harness::new(&[("log.retention.check.interval.ms", "1000")]);
    harness.create_topic("t", 1, &[("retention.ms", "5000")]);
    append(&mut harness, &["a"]);
    harness.pass_ms(4_000);
    assert_eq!(values(&fetched(harness.call(11, &fetch(0, 0, 1)))), ["a"]);
    harness.pass_ms(3_000);
    let response = fetched(harness.call(11, &fetch(0, 0, 1)));
    assert_eq!(
        response.responses[0].partitions[0].error_code,
        ErrorCode::OFFSET_OUT_OF_RANGE
    );
}

#[test]
fn a_log_that_no_topic_owns_is_put_aside() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    harness.make_dir("/b/stranger-0");
    harness.make_dir("/b/old-0.00000000000000000000000000000000-delete");
    for foreign in ["lost+found", "notes", "2024-backup"] {
        harness.make_dir(&format!("/b/{foreign}"));
    }
    let mut harness = harness.restart();
    append(&mut harness, &["a"]);
    let harness = harness.restart();
    let names = harness.names("/b");
    let is_there = |name: &str| names.iter().any(|found| found == name);
    assert!(!is_there("stranger-0"));
    assert_eq!(names.iter().filter(|name| name.ends_with("-stray")).count(), 1);
    assert!(!names.iter().any(|name| name.ends_with("-delete")));
    for foreign in ["lost+found", "notes", "2024-backup"] {
        assert!(is_there(foreign), "what is no log's directory is left alone");
    }
}

#[test]
fn of_a_compacted_topic_the_newest_record_of_a_key_stays() {
    let mut harness = Harness::new(&[]);
    let configs = [
        ("cleanup.policy", "compact"),
        ("segment.bytes", "1048576"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    harness.create_topic("t", 1, &configs);
    for number in 0..40u8 {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.append(1_000, Some(b"key"), Some(&[number; 100_000]));
        let records = Records::from(batch.finish().to_bytes());
        let reply = partitions_of(harness.call(9, &produce(-1, &[(0, records)])));
        assert_eq!(reply[0].error_code, ErrorCode::NONE);
    }
    // `log.cleaner.backoff.ms`
    harness.pass_ms(15_000);
    let mut harness = harness.restart();
    let (mut offset, mut found) = (0, Vec::new());
    while offset < 40 {
        let response = fetched(harness.call(11, &fetch(offset, 0, 1)));
        let partition = &response.responses[0].partitions[0];
        assert_eq!(partition.error_code, ErrorCode::NONE);
        let records = partition.records.clone().expect("records are never null here");
        for batch in Batches::new(records.to_bytes()) {
            let batch = batch.expect("whole batches");
            offset = batch.header().last_offset() + 1;
            found.push(batch.header().base_offset);
        }
    }
    assert!(found.len() < 15 && found.last() == Some(&39), "{found:?}");
}

#[test]
fn a_topic_gets_its_log_even_if_a_stray_directory_had_the_name() {
    let harness = Harness::new(&[]);
    for dir in ["/a/t-0", "/b/t-0"] {
        harness.make_dir(dir);
    }
    let mut harness = harness.restart();
    harness.create_topic("t", 1, &[]);
    assert_eq!(append(&mut harness, &["a"]), 0);
}

/// A topic of 20 partitions with a record in each.
fn many_logs() -> Harness {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 20, &[]);
    let records: Vec<_> = (0..20).map(|index| (index, batch(&["a"]))).collect();
    let responses = partitions_of(harness.call(9, &produce(-1, &records)));
    assert!(
        responses
            .iter()
            .all(|response| response.error_code == ErrorCode::NONE)
    );
    harness
}

fn idle(harness: &Harness) -> usize {
    let slots = harness.state_machines.node.replicas().iter_after(None);
    slots
        .filter(|(_, slot)| matches!(slot, HostedPartition::Idle(_)))
        .count()
}

#[test]
fn after_a_clean_shutdown_a_log_is_opened_on_demand_or_later_in_the_background() {
    let mut harness = many_logs();
    harness.event(Event::Shutdown);
    assert!(harness.stopped);
    let mut harness = harness.restart();
    assert_eq!(idle(&harness), 20);
    assert_eq!(values(&fetched(harness.call(11, &fetch(0, 0, 1)))), ["a"]);
    assert_eq!(idle(&harness), 19);
    harness.pass_ms(60_000);
    assert_eq!(idle(&harness), 0);
}

#[test]
fn where_logs_wait_for_recovery_no_clean_shutdown_is_claimed() {
    let mut harness = many_logs().restart_slowly();
    let waiting = idle(&harness);
    assert!(
        (1..20).contains(&waiting),
        "recovery goes on step by step: {waiting}"
    );
    harness.event(Event::Shutdown);
    harness.begin();
    assert!(harness.stopped && idle(&harness) == waiting);
    let marker = ".kafka_cleanshutdown".to_owned();
    let claims = |dir| harness.names(dir).contains(&marker);
    assert!(!claims("/a") || !claims("/b"));
    let mut harness = harness.restart();
    harness.pass_ms(1_000);
    assert_eq!(idle(&harness), 0, "after a crash all are recovered at once");
    harness.event(Event::Shutdown);
    assert!(
        ["/a", "/b"]
            .iter()
            .all(|dir| harness.names(dir).contains(&marker))
    );
}

#[test]
fn a_deleted_topics_log_is_put_aside_where_its_namesake_needs_the_directory() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["old"]);
    harness.stall_io_queues();
    delete_topic(&mut harness);
    harness.send(7, &super::create_topic_request("t", 1, &[]));
    let mut harness = harness.restart();
    assert_eq!(append(&mut harness, &["new"]), 0);
    assert_eq!(values(&fetched(harness.call(11, &fetch(0, 0, 1)))), ["new"]);
    let names = [harness.names("/a"), harness.names("/b")].concat();
    assert!(names.iter().any(|name| name.ends_with("-stray")), "{names:?}");
    harness.pass_ms(10_000);
    assert_eq!(folders_of_t(&harness), ["t-0"]);
}

fn folders_of_t(harness: &Harness) -> Vec<String> {
    let mut names = [harness.names("/a"), harness.names("/b")].concat();
    names.retain(|name| name.starts_with("t-"));
    names
}

#[test]
fn a_log_that_outlived_its_topic_is_removed_but_that_of_an_unknown_topic_is_kept() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 2, &[]);
    append(&mut harness, &["erased"]);
    harness.stall_io_queues();
    delete_topic(&mut harness);
    let unknown = format!("t-7.{}-stray", "7".repeat(32));
    harness.make_dir(&format!("/b/{unknown}"));
    assert_eq!(folders_of_t(&harness).len(), 3);
    let mut harness = harness.restart();
    harness.pass_ms(10_000);
    assert_eq!(folders_of_t(&harness), [unknown]);
}

#[test]
fn the_set_aside_records_of_a_deleted_topic_are_removed_with_it() {
    for is_killed in [false, true] {
        let mut harness = Harness::new(&[]);
        harness.create_topic("t", 1, &[]);
        append(&mut harness, &["erased"]);
        let folder = |log: &str| format!("{log}.0.1.1699999999000.truncated");
        for log in ["t-0", "t-1-0"] {
            harness.make_dir(&format!("/a/klamm-lost/{}", folder(log)));
        }
        if is_killed {
            harness.stall_io_queues();
        }
        delete_topic(&mut harness);
        if is_killed {
            harness = harness.restart();
        }
        harness.pass_ms(15_000);
        assert_eq!(harness.names("/a/klamm-lost"), [folder("t-1-0")], "{is_killed}");
    }
}

#[test]
fn one_event_expires_few_producers_and_a_sweep_expires_all() {
    let mut node = Harness::new(&[
        ("producer.id.expiration.ms", "1"),
        ("producer.id.expiration.check.interval.ms", "1000"),
    ]);
    node.create_topic("t", 2, &[]);
    for id in 0..1_200 {
        let mut builder = BatchBuilder::new(Compression::None);
        builder
            .producer(id, 0, 0)
            .append(1_700_000_000_000, None, Some(b"x"));
        let records = Records::from(builder.finish().to_bytes());
        node.call(9, &produce(1, &[(0, records.clone()), (1, records)]));
    }
    let topic_id = node.state_machines.node.topic_id("t");
    let known = |node: &Harness| -> usize {
        let log = |partition| {
            node.state_machines
                .node
                .replica(&klamm_storage::LogKey { topic_id, partition })
                .unwrap()
                .0
        };
        log(0).producer_count() + log(1).producer_count()
    };
    let mut counts = vec![known(&node)];
    for _ in 0..1_100 {
        node.pass_ms(1);
        counts.push(known(&node));
    }
    counts.dedup();
    assert_eq!(counts, [2_400, 1_401, 403, 0]);
}

#[test]
fn a_shorter_flush_ms_does_not_wait_for_a_sync_that_is_scheduled_later() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("flush.ms", "100000000")]);
    append(&mut harness, &["a"]);
    assert_eq!(
        alter(&mut harness, 2, "t", "flush.ms", Some("10")),
        ErrorCode::NONE
    );
    append(&mut harness, &["b"]);
    harness.pass_ms(10);
    let replicas = harness.state_machines.node.replicas();
    let key = replicas.iter_after(None).next().unwrap().0;
    assert_eq!(replicas.leader(key).unwrap().log.recovery_point(), 2);
}

/// With memory for one key, each compaction advances by one batch, and the next one is due at once.
#[test]
fn logs_take_turns_at_compaction() {
    take_turns(2, "300000");
    // Retention is always underway, in several steps.
    take_turns(300, "1");
}

fn take_turns(partitions: i32, retention_check_ms: &str) {
    let mut harness = Harness::new(&[
        ("log.cleaner.dedupe.buffer.size", "1"),
        ("log.retention.check.interval.ms", retention_check_ms),
    ]);
    let configs = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "1000"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    harness.create_topic("t", partitions, &configs);
    for timestamp_ms in [0; 20].into_iter().chain([5_000]) {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.append(timestamp_ms, Some(b"key"), Some(b"value"));
        let records = Records::from(batch.finish().to_bytes());
        harness.call(9, &produce(-1, &[(0, records.clone()), (1, records)]));
    }
    let mut turns = Vec::new();
    while turns.len() < 4 {
        let pause_ms = harness.state_machines.next_deadline_ms() - harness.now.elapsed_ms;
        harness.pass_ms(pause_ms);
        turns = harness.compacted.iter().map(|key| key.partition).collect();
    }
    assert_eq!(turns, [0, 1, 0, 1]);
}

#[test]
fn retention_believes_a_clock_that_has_jumped_ahead_only_after_an_hour() {
    const MONTH_MS: i64 = 30 * 86_400_000;
    let ahead_ms = |harness: &Harness| {
        let mut snapshot = crate::control_plane::metrics::MetricsSnapshot::default();
        harness.state_machines.node.collect_metrics(&mut snapshot);
        snapshot.clock_ahead_ms
    };
    let mut harness = Harness::new(&[("log.retention.check.interval.ms", "60000")]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    harness.now.unix_ms += MONTH_MS;
    harness.pass_ms(55 * 60_000);
    assert_eq!(values(&fetched(harness.call(11, &fetch(0, 0, 1)))), ["a"]);
    assert_eq!(ahead_ms(&harness), MONTH_MS);
    harness.pass_ms(10 * 60_000);
    let response = fetched(harness.call(11, &fetch(0, 0, 1)));
    assert_eq!(
        response.responses[0].partitions[0].error_code,
        ErrorCode::OFFSET_OUT_OF_RANGE
    );
    assert_eq!(ahead_ms(&harness), 0);
}
