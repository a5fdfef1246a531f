//! Moves between log directories, and cordons. `/a` holds the metadata log, and `t-0` moves from `/b` to `/c`.

use std::path::Path;

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::alter_configs::{AlterConfigsRequest, AlterConfigsResource};
use klamm_protocol::messages::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use klamm_protocol::messages::create_topics::CreatableReplicaAssignment;
use klamm_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::messages::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResult};
use klamm_storage::sys::Fs;
use klamm_storage::sys::memory::{Fault, MemoryFs};

use super::log::{append, delete_topic, fetch, fetched, partitions_of, produce, values};
use super::settings::alter;
use super::{Harness, batch, create_topic_request, expect_response};
use crate::Event;

const NONE: ErrorCode = ErrorCode::NONE;
const BROKER: i8 = 4;
const RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
const CORDONED: &str = "cordoned.log.dirs";
const ALL_DIRS: &str = "/a,/b,/c";

/// The log start offset of [`filled`].
const START: i64 = 1;

fn settings(dirs: &str) -> Vec<(String, String)> {
    let settings = [("log.dirs", dirs), ("klamm.reserve.bytes", "0")];
    settings
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}

fn start(disk: MemoryFs, dirs: &str) -> Harness {
    Harness::open(disk, settings(dirs), None)
}

fn move_to(harness: &mut Harness, path: &str, topic: &str, partition: i32) -> ErrorCode {
    let topics = vec![AlterReplicaLogDirTopic {
        name: topic.to_owned().into(),
        partitions: vec![partition],
    }];
    let path = path.to_owned().into();
    let request = AlterReplicaLogDirsRequest {
        dirs: vec![AlterReplicaLogDir { path, topics }],
    };
    expect_response!(AlterReplicaLogDirs, harness.call(2, &request)).results[0].partitions[0].error_code
}

/// A broker with synced records in `/b/t-0`, of which the first is deleted, and the others.
fn filled() -> (Harness, Vec<String>) {
    let mut harness = start(MemoryFs::new(), ALL_DIRS);
    move_to(&mut harness, "/b", "t", 0);
    harness.create_topic("t", 1, &[("flush.messages", "1"), ("segment.ms", "1000")]);
    let mut records: Vec<String> = (0..6).map(|number| format!("{number:0>500}")).collect();
    for (number, value) in (0..).zip(&records) {
        let mut batch = klamm_protocol::record::BatchBuilder::new(klamm_protocol::record::Compression::None);
        batch.append(
            1_700_000_000_000 - 5_000 + number * 400,
            None,
            Some(value.as_bytes()),
        );
        harness.call(9, &produce(-1, &[(0, batch.finish().to_bytes().into())]));
    }
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: "t".into(),
            partitions: vec![DeleteRecordsPartition {
                partition_index: 0,
                offset: START,
            }],
        }],
        timeout_ms: 1_000,
    };
    harness.call(2, &request);
    harness.pass_ms(7_000);
    // The checkpoint counts once the removal of the new log's bound is on the disk.
    harness.disk.sync_all(Path::new("/b")).unwrap();
    records.remove(0);
    assert_eq!(on_disk(&harness), ["/b/t-0"]);
    (harness, records)
}

/// All directories of the topic `t`.
fn on_disk(harness: &Harness) -> Vec<String> {
    let in_dir = |dir: &str| Vec::from_iter(harness.names(dir).iter().map(|name| format!("{dir}/{name}")));
    let all = ALL_DIRS.split(',').flat_map(in_dir);
    all.filter(|path| path.contains("/t-")).collect()
}

fn read(harness: &mut Harness) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        let response = fetched(harness.call(11, &fetch(START + all.len() as i64, 0, 1)));
        let partition = &response.responses[0].partitions[0];
        assert_eq!((partition.error_code, partition.log_start_offset), (NONE, START));
        match values(&response) {
            more if more.is_empty() => return all,
            more => all.extend(more),
        }
    }
}

/// Whether a record is acknowledged within some seconds.
fn takes(harness: &mut Harness, value: &str) -> bool {
    let sequence = harness.send(9, &produce(-1, &[(0, batch(&[value]))]));
    harness.pass_ms(1_500);
    partitions_of(harness.take_response(sequence).expect("its timeout is over"))[0].error_code == NONE
}

fn described(harness: &mut Harness) -> Vec<DescribeLogDirsResult> {
    expect_response!(
        DescribeLogDirs,
        harness.call(5, &DescribeLogDirsRequest { topics: None })
    )
    .results
}

/// Each replica in DescribeLogDirs: its directory, whether it is a future one, and its lag.
fn replicas(harness: &mut Harness) -> Vec<(String, bool, i64)> {
    let mut all = Vec::new();
    for dir in described(harness) {
        let partitions = dir.topics.iter().flat_map(|topic| &topic.partitions);
        all.extend(partitions.map(|one| (dir.log_dir.to_string(), one.is_future_key, one.offset_lag)));
    }
    all
}

/// Runs the job of the moves that waits, if there is one.
fn step(harness: &mut Harness) -> bool {
    let job = harness.moving.as_mut().and_then(Vec::pop);
    let done = job.map(|job| job.run(&harness.fs));
    done.map(|done| harness.event(Event::Job(done))).is_some()
}

/// Calls `then` on a move that has done none of its jobs, then on one that has done one, and so on.
fn after_each_job(then: impl Fn(Harness, Vec<String>)) {
    for jobs in 0.. {
        let (mut harness, records) = filled();
        harness.moving = Some(Vec::new());
        assert_eq!(move_to(&mut harness, "/c", "t", 0), NONE);
        if !(0..jobs).all(|_| step(&mut harness)) {
            return assert!(jobs > 4, "create, copy, switch, remove");
        }
        println!("after {jobs} jobs");
        then(harness, records);
    }
}

fn finish(harness: &mut Harness) {
    while step(harness) {}
    harness.moving = None;
    harness.pass_ms(3_000);
}

/// Calls `then` on a move at each of whose disk calls the fault strikes.
fn at_each_call(fault: Fault, then: impl Fn(Harness, Vec<String>, u64)) {
    let (mut harness, _) = filled();
    let before = harness.disk.calls();
    move_to(&mut harness, "/c", "t", 0);
    assert_eq!(on_disk(&harness), ["/c/t-0"]);
    for call in 0..harness.disk.calls() - before {
        let (mut harness, records) = filled();
        harness.disk.fail_call(harness.disk.calls() + call, fault);
        println!("{fault:?} at call {call}");
        assert_eq!(move_to(&mut harness, "/c", "t", 0), NONE);
        then(harness, records, call);
    }
}

#[test]
fn a_throttled_move_shows_its_lag_and_ends_when_the_throttle_is_gone() {
    let (mut harness, mut records) = filled();
    assert_eq!(alter(&mut harness, BROKER, "1", RATE, Some("600")), NONE);
    assert_eq!(move_to(&mut harness, "/c", "t", 0), NONE);
    let shown = |lag| [("/b".to_owned(), false, 0), ("/c".to_owned(), true, lag)];
    assert_eq!(replicas(&mut harness), shown(5));
    harness.pass_ms(2_500);
    assert_eq!(replicas(&mut harness), shown(3));
    append(&mut harness, &["during"]);
    records.push("during".to_owned());
    assert_eq!(read(&mut harness), records);
    assert_eq!(move_to(&mut harness, "/c", "t", 0), NONE);
    assert_eq!(
        replicas(&mut harness),
        shown(4),
        "asking again does not begin again"
    );

    assert_eq!(alter(&mut harness, BROKER, "1", RATE, None), NONE);
    harness.pass_ms(1);
    assert_eq!(replicas(&mut harness), [("/c".to_owned(), false, 0)]);
    assert_eq!(on_disk(&harness), ["/c/t-0"]);
    append(&mut harness, &["after"]);
    records.push("after".to_owned());
    assert_eq!(read(&mut harness.restart()), records);
}

#[test]
fn a_move_goes_on_after_a_restart() {
    let (mut harness, records) = filled();
    alter(&mut harness, BROKER, "1", RATE, Some("1000"));
    move_to(&mut harness, "/c", "t", 0);
    harness.event(Event::Shutdown);
    assert!(harness.stopped);
    let mut harness = harness.restart();
    harness.pass_ms(10_000);
    assert_eq!(on_disk(&harness), ["/c/t-0"]);
    assert_eq!(read(&mut harness), records);
}

#[test]
fn records_are_taken_and_served_at_every_stage() {
    after_each_job(|mut harness, mut records| {
        let sequence = harness.send(9, &produce(-1, &[(0, batch(&["during"]))]));
        assert!(read(&mut harness).starts_with(&records));
        finish(&mut harness);
        assert_eq!(
            partitions_of(harness.take_response(sequence).unwrap())[0].error_code,
            NONE
        );
        records.push("during".to_owned());
        let mut harness = start(harness.disk.power_cut(1), ALL_DIRS);
        assert_eq!(on_disk(&harness), ["/c/t-0"]);
        assert_eq!(read(&mut harness), records);
    });
}

#[test]
fn the_last_request_decides_where_a_log_ends_up() {
    for path in ["/a", "/b"] {
        after_each_job(|mut harness, records| {
            assert_eq!(move_to(&mut harness, path, "t", 0), NONE);
            finish(&mut harness);
            assert_eq!(on_disk(&harness), [format!("{path}/t-0")]);
            assert_eq!(replicas(&mut harness), [(path.to_owned(), false, 0)]);
            assert_eq!(read(&mut harness.restart()), records);
        });
    }
}

#[test]
fn a_topic_that_is_deleted_during_its_move_leaves_nothing_to_the_next_of_its_name() {
    for path in ["/b", "/c"] {
        after_each_job(|mut harness, _| {
            delete_topic(&mut harness);
            move_to(&mut harness, path, "t", 0);
            harness.send(7, &create_topic_request("t", 1, &[]));
            finish(&mut harness);
            assert_eq!(on_disk(&harness), [format!("{path}/t-0")]);
            assert_eq!(append(&mut harness, &["new"]), 0);
            let mut harness = harness.restart();
            assert_eq!(values(&fetched(harness.call(11, &fetch(0, 0, 1)))), ["new"]);
        });
    }
}

#[test]
fn a_broker_stops_cleanly_at_every_stage() {
    after_each_job(|mut harness, records| {
        harness.event(Event::Shutdown);
        while step(&mut harness) {}
        assert!(harness.stopped);
        let mut harness = harness.restart();
        harness.pass_ms(1_000);
        assert_eq!(on_disk(&harness), ["/c/t-0"]);
        assert_eq!(read(&mut harness), records);
    });
}

#[test]
fn a_target_that_hangs_in_the_last_copy_keeps_producers_only_for_seconds() {
    let (mut harness, mut records) = filled();
    harness.moving = Some(Vec::new());
    move_to(&mut harness, "/c", "t", 0);
    step(&mut harness);
    assert!(!takes(&mut harness, "held"));
    harness.pass_ms(4_000);
    assert!(takes(&mut harness, "later"));
    finish(&mut harness);
    records.extend(["held", "later"].map(str::to_owned));
    assert_eq!(on_disk(&harness), ["/c/t-0"]);
    assert_eq!(read(&mut harness.restart()), records);
}

#[test]
fn a_crash_at_any_disk_call_leaves_one_whole_log() {
    at_each_call(Fault::Stop { torn: 100 }, |harness, records, call| {
        let disk = match call % 2 {
            0 => harness.disk.power_cut(call),
            _ => start(harness.disk.kill(), ALL_DIRS).disk.power_cut(call),
        };
        let mut harness = start(disk, ALL_DIRS);
        harness.pass_ms(1_000);
        assert_eq!(on_disk(&harness).len(), 1, "{:?}", on_disk(&harness));
        assert_eq!(read(&mut harness), records);
    });
}

#[test]
fn a_disk_that_is_away_after_a_crash_brings_back_no_outdated_log() {
    for dirs in ["/a,/b", "/a,/c"] {
        at_each_call(Fault::Stop { torn: 0 }, |harness, mut records, call| {
            let mut harness = start(harness.disk.power_cut(call), dirs);
            records.extend(takes(&mut harness, "meanwhile").then(|| "meanwhile".to_owned()));
            let mut harness = start(harness.disk.kill(), ALL_DIRS);
            harness.pass_ms(1_000);
            assert_eq!(on_disk(&harness).len(), 1, "{:?}", on_disk(&harness));
            assert_eq!(read(&mut harness), records);
        });
    }
}

#[test]
fn an_error_at_any_disk_call_loses_nothing() {
    for fault in [Fault::Io, Fault::NoSpace] {
        at_each_call(fault, |mut harness, mut records, call| {
            harness.pass_ms(2_000);
            records.extend(takes(&mut harness, "after").then(|| "after".to_owned()));
            let mut harness = start(harness.disk.power_cut(call), ALL_DIRS);
            harness.pass_ms(1_000);
            assert_eq!(on_disk(&harness).len(), 1, "{:?}", on_disk(&harness));
            assert_eq!(read(&mut harness), records);
        });
    }
}

#[test]
fn an_error_while_copying_leaves_the_source_in_service() {
    // The first calls list both directories, and open and read the first file.
    for call in 0..10 {
        let (mut harness, records) = filled();
        harness.moving = Some(Vec::new());
        move_to(&mut harness, "/c", "t", 0);
        step(&mut harness);
        harness.disk.fail_call(harness.disk.calls() + call, Fault::Io);
        finish(&mut harness);
        assert_eq!(harness.disk.struck(), 1, "call {call}");
        assert_eq!(read(&mut harness), records, "call {call}");
        assert!(takes(&mut harness, "after"), "call {call}");
    }
}

/// The disk of a broker that was killed after the first rename of a move, the records, and the source's new path.
fn between_the_renames() -> (MemoryFs, Vec<String>, String) {
    let (mut harness, records) = filled();
    harness.moving = Some(Vec::new());
    move_to(&mut harness, "/c", "t", 0);
    assert!(step(&mut harness) && step(&mut harness), "create, copy");
    let copy = on_disk(&harness).pop().unwrap();
    let moved = copy.replace("/c/", "/b/").replace("-future", "-moved");
    let disk = harness.disk.kill();
    disk.rename(Path::new("/b/t-0"), Path::new(&moved)).unwrap();
    (disk, records, moved)
}

#[test]
fn another_log_of_the_name_does_not_pass_for_the_moved_one() {
    let (disk, _, moved) = between_the_renames();
    disk.create_dir(Path::new("/a/t-0")).unwrap();
    let harness = start(disk, "/a,/b");
    assert!(on_disk(&harness).contains(&moved), "{:?}", on_disk(&harness));
}

#[test]
fn a_start_with_one_disk_of_a_move_brings_back_no_deleted_records() {
    for dirs in ["/a,/c", "/a,/b"] {
        let (disk, records, moved) = between_the_renames();
        let mut harness = start(disk, dirs);
        harness.pass_ms(1_000);
        harness.event(Event::Shutdown);
        assert!(harness.stopped);
        let disk = harness.disk.kill();
        let mut harness = if dirs == "/a,/b" {
            // The target is lost.
            disk.rename(Path::new(&moved), Path::new("/b/t-0")).unwrap();
            start(disk, dirs)
        } else {
            start(disk, ALL_DIRS)
        };
        harness.pass_ms(1_000);
        assert_eq!(read(&mut harness), records, "{dirs}");
    }
}

#[test]
fn a_move_that_does_not_fit_is_given_up_and_frees_its_space() {
    let (mut harness, records) = filled();
    alter(&mut harness, BROKER, "1", RATE, Some("1000"));
    move_to(&mut harness, "/c", "t", 0);
    harness.disk.set_capacity(harness.disk.used() + 2_000);
    harness.pass_ms(1_500);
    assert_eq!(on_disk(&harness), ["/b/t-0"]);
    assert_eq!(replicas(&mut harness), [("/b".to_owned(), false, 0)]);
    assert_eq!(read(&mut harness), records);
}

#[test]
fn a_move_waits_for_file_descriptors() {
    after_each_job(|mut harness, records| {
        harness.disk.set_out_of_descriptors(true);
        finish(&mut harness);
        harness.disk.set_out_of_descriptors(false);
        harness.pass_ms(10_000);
        assert_eq!(on_disk(&harness), ["/c/t-0"]);
        assert_eq!(read(&mut harness), records);
    });
}

#[test]
fn what_cannot_move_gets_kafkas_error() {
    let (mut harness, _) = filled();
    assert_eq!(move_to(&mut harness, "/b/", "t", 0), NONE);
    assert_eq!(
        move_to(&mut harness, "/nowhere", "t", 0),
        ErrorCode::LOG_DIR_NOT_FOUND
    );
    for (topic, partition) in [("t", 1), ("u", 0)] {
        assert_eq!(
            move_to(&mut harness, "/c", topic, partition),
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        );
    }
    for (length, code) in [(213, NONE), (214, ErrorCode::INVALID_TOPIC_EXCEPTION)] {
        let name = "n".repeat(length);
        harness.create_topic(&name, 1, &[]);
        assert_eq!(move_to(&mut harness, "/b", &name, 0), code);
    }
    harness.disk.remove(Path::new("/c/meta.properties")).unwrap();
    harness.pass_ms(6_000);
    assert_eq!(
        move_to(&mut harness, "/c", "t", 0),
        ErrorCode::KAFKA_STORAGE_ERROR
    );
}

fn cordoned(harness: &mut Harness) -> Vec<String> {
    let dirs = described(harness).into_iter().filter(|dir| dir.is_cordoned);
    dirs.map(|dir| dir.log_dir.to_string()).collect()
}

#[test]
fn a_cordoned_directory_keeps_its_partitions_and_gets_no_more() {
    let (mut harness, _) = filled();
    assert_eq!(alter(&mut harness, BROKER, "1", CORDONED, Some("/a, /b/")), NONE);
    assert_eq!(cordoned(&mut harness), ["/a", "/b"]);
    assert!(takes(&mut harness, "still"));
    harness.create_topic("u", 3, &[]);
    let in_c = replicas(&mut harness).into_iter().filter(|(dir, ..)| dir == "/c");
    assert_eq!(in_c.count(), 3);
    assert_eq!(
        move_to(&mut harness, "/a", "t", 0),
        ErrorCode::INVALID_REPLICA_ASSIGNMENT
    );
    assert_eq!(move_to(&mut harness, "/b", "t", 0), NONE);
    for wrong in ["/nowhere", "/a,/nowhere", "*,/a"] {
        assert_eq!(
            alter(&mut harness, BROKER, "1", CORDONED, Some(wrong)),
            ErrorCode::INVALID_REQUEST
        );
    }
    assert_eq!(
        alter(&mut harness, BROKER, "", CORDONED, Some("*")),
        ErrorCode::INVALID_REQUEST
    );
}

#[test]
fn a_directory_that_was_cordoned_and_emptied_can_go() {
    let (mut harness, records) = filled();
    // Too many to be created with their topic.
    harness.create_topic("many", 130, &[]);
    assert_eq!(alter(&mut harness, BROKER, "1", CORDONED, Some("/b")), NONE);
    for topic in described(&mut harness).remove(1).topics {
        for partition in topic.partitions {
            assert_eq!(
                move_to(&mut harness, "/c", &topic.name, partition.partition_index),
                NONE
            );
        }
    }
    assert_eq!(described(&mut harness)[1].topics, []);
    let mut harness = start(harness.disk.kill(), "/a,/c");
    assert_eq!(replicas(&mut harness).len(), 131);
    assert_eq!(read(&mut harness), records);
}

#[test]
fn a_broker_whose_directories_are_all_cordoned_gets_no_replicas() {
    let mut harness = Harness::new(&[(CORDONED, "*")]);
    let mut assigned = create_topic_request("t", -1, &[]);
    assigned.topics[0].replication_factor = -1;
    assigned.topics[0].assignments = vec![CreatableReplicaAssignment {
        partition_index: 0,
        broker_ids: vec![1],
    }];
    for value in [None, Some("/b,/a"), Some("*")] {
        assert_eq!(alter(&mut harness, BROKER, "1", CORDONED, value), NONE);
        assert_eq!(cordoned(&mut harness), ["/a", "/b"]);
        assert_eq!(
            harness.try_create_topic("t", 1, &[]),
            ErrorCode::INVALID_REPLICATION_FACTOR
        );
        let refused = expect_response!(CreateTopics, harness.call(7, &assigned));
        assert_eq!(
            refused.topics[0].error_code,
            ErrorCode::INVALID_REPLICA_ASSIGNMENT
        );
    }
    assert_eq!(alter(&mut harness, BROKER, "1", CORDONED, Some("")), NONE);
    harness.restart().create_topic("t", 1, &[]);
}

#[test]
fn replacing_the_settings_of_all_brokers_keeps_the_clusters_own_marks() {
    let mut harness = Harness::new(&[]);
    let marks = [
        ("klamm.cluster.safe.defaults", "true"),
        ("klamm.drained.brokers", "7"),
        ("klamm.retired.directories", "AAAAAAAAAAAAAAAAAAABAA"),
    ];
    for (name, value) in marks.into_iter().chain([("log.retention.bytes", "1000")]) {
        assert_eq!(alter(&mut harness, BROKER, "", name, Some(value)), NONE);
    }
    let request = AlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: BROKER,
            ..Default::default()
        }],
        validate_only: false,
    };
    assert_eq!(
        expect_response!(AlterConfigs, harness.call(2, &request)).responses[0].error_code,
        NONE
    );
    let left = harness
        .state_machines
        .node
        .image()
        .configs(&klamm_consensus::ConfigResource::Broker(None));
    let left = left.unwrap().iter().map(|(name, value)| (&**name, &**value));
    assert_eq!(Vec::from_iter(left), marks);
}

#[test]
fn replacing_the_settings_of_a_mirror_does_not_end_it() {
    let mut harness = Harness::new(&[]);
    let source = ("klamm.mirror.source", "cluster/topic");
    harness.create_topic("t", 1, &[source, ("retention.ms", "1000")]);
    let request = AlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: 2,
            resource_name: "t".into(),
            configs: Vec::new(),
        }],
        validate_only: false,
    };
    let response = expect_response!(AlterConfigs, harness.call(2, &request));
    assert_eq!(response.responses[0].error_code, NONE);
    let topic = klamm_consensus::ConfigResource::Topic("t".into());
    let left = harness.state_machines.node.image().configs(&topic);
    let left = left.unwrap().iter().map(|(name, value)| (&**name, &**value));
    assert_eq!(Vec::from_iter(left), [source]);
}
