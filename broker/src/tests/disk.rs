//! Full disks, failing disks, damaged logs. `/a` holds the metadata log and partition 0 of `t`, `/b` partition 1.

use std::path::Path;

use klamm_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::messages::describe_log_dirs::DescribeLogDirsRequest;
use klamm_protocol::messages::fetch::FetchRequest;
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_protocol::{ErrorCode, Records};
use klamm_storage::sys::memory::Fault;
use klamm_storage::sys::{self, Fs};

use super::log::{delete_topic, fetch, fetched, partitions_of, produce, produce_to, values};
use super::{Harness, batch, expect_response};
use crate::Event;

const NONE: ErrorCode = ErrorCode::NONE;
const STORAGE: ErrorCode = ErrorCode::KAFKA_STORAGE_ERROR;

pub(super) fn harness() -> Harness {
    let mut harness = Harness::new(&[
        ("klamm.reserve.bytes", "200000"),
        ("offsets.topic.num.partitions", "1"),
    ]);
    harness.create_topic("t", 2, &[("flush.messages", "1")]);
    harness
}

fn append(harness: &mut Harness, partition: i32, value: &str) -> ErrorCode {
    let response = partitions_of(harness.call(9, &produce(-1, &[(partition, batch(&[value]))])));
    response[0].error_code
}

fn read(harness: &mut Harness, partition: i32) -> Result<Vec<String>, ErrorCode> {
    let mut request: FetchRequest = fetch(0, 0, 1);
    request.topics[0].partitions[0].partition = partition;
    let sequence = harness.send(11, &request);
    let response = fetched(harness.take_response(sequence).expect("answered at once"));
    match response.responses[0].partitions[0].error_code {
        NONE => Ok(values(&response)),
        code => Err(code),
    }
}

/// Commits an offset of the topic `other`.
fn commit(harness: &mut Harness) -> ErrorCode {
    let partition = OffsetCommitRequestPartition {
        committed_offset: 1,
        ..Default::default()
    };
    let request = OffsetCommitRequest {
        group_id: "g".into(),
        generation_id_or_member_epoch: -1,
        topics: vec![OffsetCommitRequestTopic {
            name: "other".into(),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = expect_response!(OffsetCommit, harness.call(8, &request));
    response.topics[0].partitions[0].error_code
}

/// Fills the disk until a record is refused. Returns how many were accepted.
pub(super) fn fill(harness: &mut Harness) -> usize {
    harness.disk.set_capacity(harness.disk.used() + 5_000);
    let taken = (0..1000).take_while(|_| append(harness, 0, &"x".repeat(500)) == NONE);
    let count = taken.count();
    assert!(
        (2..1000).contains(&count),
        "{count} records of 500 bytes fit into 5000 and what was reserved ahead"
    );
    count
}

#[test]
fn a_full_disk_refuses_records_and_serves_everything_else_until_there_is_space() {
    let mut harness = harness();
    harness.create_topic("__consumer_offsets", 1, &[("cleanup.policy", "compact")]);
    harness.create_topic("other", 1, &[]);
    append(&mut harness, 1, "b");
    let count = fill(&mut harness);
    assert_eq!(
        append(&mut harness, 0, "small"),
        STORAGE,
        "not even one that would fit"
    );
    assert_eq!(
        append(&mut harness, 1, "b"),
        NONE,
        "the other directory knows nothing of it yet"
    );
    harness.pass_ms(300);
    assert_eq!(read(&mut harness, 0).unwrap().len(), count);
    assert_eq!(commit(&mut harness), NONE);
    harness.create_topic("new", 1, &[]);
    harness.pass_ms(120_000);
    let dirs = harness.state_machines.node.replicas().dirs();
    assert!(harness.failed.is_none() && dirs.iter().all(|disk| !disk.failed));
    assert_eq!(append(&mut harness, 0, "still"), STORAGE);
    harness.disk.set_capacity(u64::MAX);
    harness.pass_ms(1_000);
    assert_eq!(append(&mut harness, 0, "again"), NONE);
    let found = read(&mut harness, 0).unwrap();
    assert_eq!((found.len(), found[count].as_str()), (count + 1, "again"));
    let mut harness = harness.restart();
    assert_eq!(read(&mut harness, 0).unwrap().len(), count + 1);
}

/// In a cluster, a follower with diverged records stayed outside the ISR until the next write (seed 1162).
#[test]
fn a_leader_still_knows_its_epoch_after_its_first_write_has_failed() {
    let mut harness = harness();
    harness.disk.set_capacity(harness.disk.used());
    assert_eq!(append(&mut harness, 0, &"x".repeat(100_000)), STORAGE);
    let control_plane = &harness.state_machines.node;
    let key = klamm_storage::LogKey {
        topic_id: control_plane.topic_id("t"),
        partition: 0,
    };
    let partition = control_plane.replicas().leader(&key).unwrap();
    let epoch = partition.leader_epoch;
    assert_eq!(partition.diverges(1, epoch), Ok(Some((epoch, 0))));
}

/// A log accepts any sequence number from a producer that it does not know. If one batch is refused and the next one
/// accepted, the two stay out of order for ever.
#[test]
fn a_batch_does_not_overtake_one_that_found_no_space() {
    let mut harness = harness();
    fill(&mut harness);
    let send = |harness: &mut Harness, epoch, sequence| {
        let mut batch = BatchBuilder::new(Compression::None);
        batch
            .producer(9, epoch, sequence)
            .append(1_700_000_000_000, None, Some(b"v"));
        let records = Records::from(batch.finish().to_bytes());
        partitions_of(harness.call(9, &produce(-1, &[(0, records)])))[0].error_code
    };
    assert_eq!(send(&mut harness, 0, 0), STORAGE);
    assert_eq!(send(&mut harness, 0, 1), STORAGE);
    harness.disk.set_capacity(u64::MAX);
    harness.pass_ms(2_000);
    let out_of_order = ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER;
    assert_eq!(send(&mut harness, 0, 2), out_of_order);
    assert_eq!(send(&mut harness, 0, 1), out_of_order);
    assert_eq!(send(&mut harness, 0, 0), NONE);
    assert_eq!(send(&mut harness, 0, 1), NONE);
    // A producer that gives up refused records starts a new epoch.
    fill(&mut harness);
    assert_eq!(send(&mut harness, 0, 2), STORAGE);
    harness.disk.set_capacity(u64::MAX);
    harness.pass_ms(2_000);
    assert_eq!(send(&mut harness, 1, 0), NONE);
}

#[test]
fn a_topic_is_deleted_on_a_full_disk_and_that_makes_space() {
    let mut harness = harness();
    let before = harness.disk.used();
    for _ in 0..1000 {
        assert_eq!(append(&mut harness, 0, &"x".repeat(1000)), NONE);
    }
    fill(&mut harness);
    harness.pass_ms(2_000);
    delete_topic(&mut harness);
    assert!(harness.disk.used() < before + 100_000, "its files are gone");
    harness.pass_ms(2_000);
    harness.create_topic("t", 2, &[]);
    assert_eq!(append(&mut harness, 0, "again"), NONE);
}

#[test]
fn when_the_reserve_runs_out_groups_stop_and_topics_can_still_be_deleted() {
    let mut harness = harness();
    harness.create_topic("__consumer_offsets", 1, &[("cleanup.policy", "compact")]);
    harness.create_topic("other", 1, &[]);
    fill(&mut harness);
    harness.pass_ms(300);
    let committed = (0..10_000).take_while(|_| commit(&mut harness) == NONE).count();
    assert!(
        (200..2000).contains(&committed),
        "{committed} commits in half of the reserve"
    );
    harness.pass_ms(1_000);
    assert_ne!(commit(&mut harness), NONE);
    delete_topic(&mut harness);
    harness.disk.set_capacity(u64::MAX);
    harness.pass_ms(1_000);
    assert_eq!(commit(&mut harness), NONE);
}

#[test]
fn records_that_wait_for_the_writer_do_not_get_the_reserve() {
    let mut harness = harness();
    harness.disk.set_capacity(harness.disk.used());
    harness.stall_io_queues();
    let waiting = harness.send(9, &produce(-1, &[(0, batch(&[&"x".repeat(100_000)]))]));
    let io_queue = harness
        .state_machines
        .node
        .replicas()
        .dirs()
        .io_queue_of(Path::new("/a"));
    let full = std::io::ErrorKind::StorageFull.into();
    harness.event(Event::Job(crate::job::JobDone::Done(
        io_queue.unwrap(),
        Err(full),
    )));
    let used = harness.disk.used();
    harness.pass_ms(450);
    assert_eq!(harness.disk.used(), used, "the reserve is kept");
    harness.resume_io_queues();
    assert_eq!(
        partitions_of(harness.take_response(waiting).unwrap())[0].error_code,
        STORAGE
    );
    harness.pass_ms(300);
    assert!(harness.disk.used() < used - 90_000, "half of it is freed");
}

#[test]
fn new_logs_leave_the_last_half_of_the_reserve_to_deletions() {
    let mut harness = harness();
    fill(&mut harness);
    let io_queues = Vec::from_iter(
        harness
            .state_machines
            .node
            .replicas()
            .dirs()
            .iter()
            .map(|disk| disk.io_queue),
    );
    // The first report frees one half, and the second the other.
    for io_queue in io_queues.repeat(2) {
        let full = std::io::ErrorKind::StorageFull.into();
        harness.event(Event::Job(crate::job::JobDone::Done(io_queue, Err(full))));
        harness.disk.set_capacity(harness.disk.used());
        harness.pass_ms(500);
    }
    // Room for the metadata and for a log, but not for the reserve.
    harness.disk.set_capacity(harness.disk.used() + 50_000);
    harness.send(7, &super::create_topic_request("new", 1, &[]));
    harness.pass_ms(100);
    let has_log = |harness: &Harness| {
        ["/a", "/b"]
            .iter()
            .any(|dir| harness.names(dir).iter().any(|name| name == "new-0"))
    };
    assert!(!has_log(&harness));
    harness.disk.set_capacity(u64::MAX);
    harness.pass_ms(2_000);
    assert!(has_log(&harness));
}

#[test]
fn a_folder_that_turns_up_after_the_start_keeps_its_records() {
    let mut harness = with_durable_records();
    harness.event(Event::Shutdown);
    harness
        .disk
        .rename(Path::new("/b/t-1"), Path::new("/b/away"))
        .unwrap();
    let mut harness = harness.restart();
    assert_eq!(read(&mut harness, 1), Err(ErrorCode::OFFSET_OUT_OF_RANGE));
    harness.pass_ms(120_000);
    harness.event(Event::Shutdown);
    harness.disk.remove_dir_all(Path::new("/b/t-1")).unwrap();
    harness
        .disk
        .rename(Path::new("/b/away"), Path::new("/b/t-1"))
        .unwrap();
    let mut harness = harness.restart();
    harness.pass_ms(600_000);
    assert_eq!(read(&mut harness, 1).unwrap().len(), 5);
}

#[test]
fn a_broker_starts_on_a_full_disk_and_goes_on_when_there_is_space() {
    let mut harness = harness();
    let count = fill(&mut harness);
    harness.pass_ms(10_000);
    harness.disk.set_capacity(harness.disk.used());
    let mut harness = harness.restart();
    assert_eq!(read(&mut harness, 0).unwrap().len(), count);
    assert_eq!(append(&mut harness, 0, "refused"), STORAGE);
    harness.disk.set_capacity(u64::MAX);
    harness.pass_ms(1_000);
    assert_eq!(append(&mut harness, 0, "again"), NONE);
}

#[test]
fn a_topic_whose_logs_find_no_space_at_first_has_them_later() {
    let create = super::create_topic_request("new", 2, &[]);
    let calls = {
        let mut harness = harness();
        let before = harness.disk.calls();
        harness.send(7, &create);
        harness.disk.calls() - before
    };
    assert!(calls > 20, "two logs and the metadata");
    for call in 0..calls {
        let mut harness = harness();
        harness
            .disk
            .fail_call(harness.disk.calls() + call, Fault::NoSpace);
        harness.send(7, &create);
        harness.pass_ms(2_000);
        if harness.disk.struck_sync() {
            // Failed syncs are not retried.
            continue;
        }
        let request = super::log::produce_to("new", -1, &[(0, batch(&["a"])), (1, batch(&["a"]))]);
        let response = partitions_of(harness.call(9, &request));
        let codes: Vec<_> = response.iter().map(|partition| partition.error_code).collect();
        assert_eq!(codes, [NONE, NONE], "call {call}");
    }
}

#[test]
fn a_failed_sync_takes_its_directory_offline_and_acknowledges_nothing() {
    let calls = {
        let mut harness = harness();
        let before = harness.disk.calls();
        append(&mut harness, 1, "b");
        harness.disk.calls() - before
    };
    assert!(calls >= 3, "create, write, sync");
    for call in 0..calls {
        let mut harness = harness();
        harness.disk.fail_call(harness.disk.calls() + call, Fault::Io);
        assert_eq!(append(&mut harness, 1, "b"), STORAGE, "call {call}");
        assert_eq!(
            append(&mut harness, 1, "b"),
            STORAGE,
            "call {call}: nothing is tried again"
        );
        assert_eq!(read(&mut harness, 1), Err(STORAGE), "call {call}");
        assert_eq!(
            append(&mut harness, 0, "a"),
            NONE,
            "call {call}: the other directory"
        );
        harness.pass_ms(120_000);
        assert!(harness.failed.is_none(), "call {call}");
        harness.create_topic("new", 2, &[]);
    }
}

#[test]
fn without_the_directory_of_the_metadata_log_the_process_ends() {
    let mut harness = harness();
    harness.disk.fail_call(harness.disk.calls(), Fault::Io);
    assert_eq!(append(&mut harness, 0, "a"), STORAGE);
    let reason = harness.failed.expect("the node cannot go on");
    assert!(reason.contains("/a,") && reason.contains("metadata"), "{reason}");
}

/// The broker's own connections, or another process, may have used up all descriptors.
#[test]
fn a_lack_of_descriptors_never_counts_as_a_disk_failure() {
    let mut harness = with_durable_records();
    harness.create_topic("__consumer_offsets", 1, &[("cleanup.policy", "compact")]);
    let mut harness = harness.restart();
    harness.disk.set_out_of_descriptors(true);
    let used = harness.disk.used();
    for round in 0..3 {
        assert_ne!(
            read(&mut harness, 0),
            Ok(Vec::new()),
            "what is there is not passed over"
        );
        for partition in [0, 1] {
            harness.send(9, &produce(-1, &[(partition, batch(&["x"]))]));
        }
        let name = ["x", "y", "z"][round];
        harness.send(7, &super::create_topic_request(name, 2, &[]));
        harness.pass_ms(400_000);
    }
    assert_eq!(harness.failed, None);
    let dirs = harness.state_machines.node.replicas().dirs();
    assert!(dirs.iter().all(|disk| !disk.failed));
    assert!(
        dirs.iter().all(|disk| disk.space_state.has_space()),
        "nor for a full one"
    );
    assert!(harness.disk.used() >= used, "the reserve would not help");
    harness.disk.set_out_of_descriptors(false);
    harness.pass_ms(5_000);
    for partition in [0, 1] {
        assert_eq!(append(&mut harness, partition, "again"), NONE);
        assert!(read(&mut harness, partition).unwrap().len() >= 5);
    }
    harness.create_topic("other", 2, &[]);
    assert_eq!(commit(&mut harness), NONE);
}

/// Only what has to be opened needs a descriptor.
#[test]
fn without_descriptors_records_still_go_into_logs_that_are_open() {
    let mut harness = harness();
    for partition in [0, 1] {
        assert_eq!(append(&mut harness, partition, "a"), NONE);
    }
    harness.disk.set_out_of_descriptors(true);
    harness.send(7, &super::create_topic_request("new", 2, &[]));
    for partition in [0, 1] {
        assert_eq!(
            append(&mut harness, partition, "b"),
            NONE,
            "partition {partition}"
        );
    }
    harness.disk.set_out_of_descriptors(false);
    harness.pass_ms(2_000);
    let request = super::log::produce_to("new", -1, &[(0, batch(&["a"])), (1, batch(&["a"]))]);
    let codes = partitions_of(harness.call(9, &request)).into_iter();
    assert_eq!(
        codes.map(|partition| partition.error_code).collect::<Vec<_>>(),
        [NONE, NONE]
    );
}

#[test]
fn deleted_records_stay_deleted_after_a_clean_stop_and_after_a_kill() {
    for clean in [true, false] {
        let mut harness = Harness::new(&[]);
        harness.create_topic("t", 1, &[]);
        for _ in 0..100 {
            append(&mut harness, 0, "a");
        }
        let asked = DeleteRecordsPartition {
            offset: 42,
            ..Default::default()
        };
        let topic = DeleteRecordsTopic {
            name: "t".into(),
            partitions: vec![asked],
        };
        let request = DeleteRecordsRequest {
            topics: vec![topic],
            timeout_ms: 1_000,
        };
        harness.stall_io_queues();
        let sequence = harness.send(2, &request);
        assert!(
            harness.take_response(sequence).is_none(),
            "the new start is not on the disk yet"
        );
        harness.resume_io_queues();
        let reply = expect_response!(DeleteRecords, harness.take_response(sequence).unwrap());
        assert_eq!(reply.topics[0].partitions[0].low_watermark, 42);
        if clean {
            harness.event(Event::Shutdown);
        }
        let mut harness = harness.restart();
        let request = harness.send(11, &fetch(42, 0, 1));
        let response = fetched(harness.take_response(request).expect("answered at once"));
        let found = &response.responses[0].partitions[0];
        assert_eq!(
            (found.log_start_offset, found.high_watermark),
            (42, 100),
            "clean: {clean}"
        );
    }
}

#[test]
fn a_deletion_of_all_records_removes_the_newest_segment() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, 0, "erased");
    let topic = DeleteRecordsTopic {
        name: "t".into(),
        partitions: vec![DeleteRecordsPartition {
            partition_index: 0,
            offset: -1,
        }],
    };
    let request = DeleteRecordsRequest {
        topics: vec![topic],
        timeout_ms: 1_000,
    };
    harness.call(2, &request);
    let mut segments = harness.names("/a/t-0");
    segments.retain(|name| name.contains(".log"));
    assert_eq!(segments, ["00000000000000000001.log"]);
    let mut harness = harness.restart();
    let response = partitions_of(harness.call(9, &produce(-1, &[(0, batch(&["next"]))])));
    assert_eq!((response[0].error_code, response[0].base_offset), (NONE, 1));
    assert!(!harness.names("/a").contains(&"klamm-lost".to_owned()));
}

#[test]
fn a_removed_directory_is_noticed_and_the_other_keeps_working() {
    let mut harness = harness();
    append(&mut harness, 1, "b");
    harness.disk.remove_dir_all(Path::new("/b")).unwrap();
    harness.pass_ms(5_000);
    assert_eq!(append(&mut harness, 1, "b"), STORAGE);
    assert_eq!(read(&mut harness, 1), Err(STORAGE));
    assert_eq!(append(&mut harness, 0, "a"), NONE);
    // As in Kafka, a failed directory has an error code in place of its partitions.
    let dirs = expect_response!(
        DescribeLogDirs,
        harness.call(4, &DescribeLogDirsRequest { topics: None })
    )
    .results;
    let told = Vec::from_iter(dirs.iter().map(|dir| (dir.error_code, dir.topics.len())));
    assert_eq!((told, dirs[1].usable_bytes), (vec![(NONE, 1), (STORAGE, 0)], -1));
    harness.create_topic("new", 2, &[]);
    assert!(harness.failed.is_none());
    harness.disk.remove_dir_all(Path::new("/a")).unwrap();
    harness.pass_ms(5_000);
    assert!(harness.failed.is_some());
}

#[test]
fn a_folder_that_is_removed_under_a_producer_costs_only_its_records() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 2, &[("segment.bytes", "1048576"), ("flush.messages", "1")]);
    let large = "x".repeat(600_000);
    assert_eq!(append(&mut harness, 0, &large), NONE);
    harness.disk.remove_dir_all(Path::new("/a/t-0")).unwrap();
    // This record needs a new segment.
    assert_eq!(append(&mut harness, 0, &large), STORAGE);
    harness.pass_ms(1_000);
    assert_eq!(harness.failed, None);
    let response = partitions_of(harness.call(9, &produce(-1, &[(0, batch(&["next"]))])));
    assert_eq!((response[0].error_code, response[0].base_offset), (NONE, 1));
    let losses = harness.names("/a/klamm-lost");
    assert!(
        losses.len() == 1 && losses[0].starts_with("t-0.0.1."),
        "{losses:?}"
    );
}

#[test]
fn an_io_error_behind_a_link_takes_only_that_partition_out_of_service() {
    let links = ["/a/t-0", "/a/t-0/00000000000000000000.log"];
    for (link, is_write) in links.into_iter().flat_map(|link| [(link, true), (link, false)]) {
        let harness = with_durable_records();
        let (link, target) = (Path::new(link), Path::new("/volume"));
        harness.disk.rename(link, target).unwrap();
        harness.disk.symlink(target, link).unwrap();
        let mut harness = harness.restart();
        harness.disk.fail_call(harness.disk.calls(), Fault::Io);
        match is_write {
            true => assert_eq!(append(&mut harness, 0, "a"), STORAGE),
            false => assert_eq!(read(&mut harness, 0), Err(STORAGE)),
        }
        harness.pass_ms(10_000);
        assert_eq!(harness.failed, None);
        assert_eq!(append(&mut harness, 0, "a"), STORAGE);
        assert_eq!(append(&mut harness, 1, "b"), NONE);
        assert_eq!(read(&mut harness.restart(), 0).map(|values| values.len()), Ok(5));
    }
}

/// Appends to both partitions, waits for checkpoints, and kills the broker.
fn with_durable_records() -> Harness {
    let mut harness = harness();
    for _ in 0..5 {
        append(&mut harness, 0, "a");
        append(&mut harness, 1, "b");
    }
    harness.pass_ms(120_000);
    harness
}

const LOG: &str = "/b/t-1/00000000000000000000.log";

/// Flips a bit in one of five equal batches, and removes the index: without it, recovery checks all of them. Returns
/// the bit.
fn damage(harness: &Harness, batch: usize) -> usize {
    let bit = (harness.file_len(LOG) as usize / 5 * batch + 65) * 8;
    harness.disk.flip_bit(Path::new(LOG), bit).unwrap();
    harness.remove("/b/t-1/00000000000000000000.index");
    bit
}

fn claims_clean_shutdown(harness: &Harness, dir: &str) -> bool {
    harness
        .names(dir)
        .iter()
        .any(|name| name == ".kafka_cleanshutdown")
}

#[test]
fn a_damaged_batch_takes_its_partition_out_of_service_and_is_never_cut_off() {
    let mut harness = with_durable_records();
    let length = harness.file_len(LOG);
    let bit = damage(&harness, 2);
    for _ in 0..3 {
        harness = harness.restart();
        assert_eq!(read(&mut harness, 1), Err(STORAGE));
        assert_eq!(append(&mut harness, 1, "b"), STORAGE);
        assert_eq!(append(&mut harness, 0, "a"), NONE);
        harness.pass_ms(120_000);
        assert_eq!(harness.file_len(LOG), length, "nothing is cut off");
    }
    harness.disk.flip_bit(Path::new(LOG), bit).unwrap();
    let mut harness = harness.restart();
    assert_eq!(read(&mut harness, 1).unwrap().len(), 5, "the damage was mended");
}

#[test]
fn a_directory_in_place_of_a_file_of_a_log_takes_only_that_partition_out_of_service() {
    for name in [
        "00000000000000000000.log",
        "00000000000000000000.index",
        "recovery-bound",
    ] {
        let mut harness = harness();
        harness.create_topic("u", 2, &[]);
        assert_eq!(append(&mut harness, 1, "a"), NONE);
        let other = |harness: &mut Harness| {
            let request = produce_to("u", -1, &[(0, batch(&["a"])), (1, batch(&["a"]))]);
            let responses = partitions_of(harness.call(9, &request));
            responses
                .iter()
                .map(|response| response.error_code)
                .collect::<Vec<_>>()
        };
        assert_eq!(other(&mut harness), [NONE; 2]);
        assert!(harness.names("/b").iter().any(|name| name.starts_with("u-")));
        let path = format!("/b/t-1/{name}");
        harness.remove(&path);
        harness.disk.create_dir(Path::new(&path)).unwrap();
        let mut harness = harness.restart();
        assert_eq!(read(&mut harness, 1), Err(STORAGE), "{name}");
        assert_eq!(other(&mut harness), [NONE; 2], "{name}");
        delete_topic(&mut harness);
        harness.pass_ms(120_000);
        assert_eq!(other(&mut harness), [NONE; 2], "{name}");
    }
}

#[test]
fn where_a_log_could_not_be_recovered_no_clean_shutdown_is_claimed() {
    let harness = with_durable_records();
    damage(&harness, 2);
    let mut harness = harness.restart();
    assert_eq!(read(&mut harness, 1), Err(STORAGE));
    harness.event(Event::Shutdown);
    assert!(harness.stopped);
    assert!(claims_clean_shutdown(&harness, "/a") && !claims_clean_shutdown(&harness, "/b"));
}

/// Leader, error and offline replicas.
type State = (i32, ErrorCode, Vec<i32>);

/// Partition 1 as Metadata describes it, and its size and lag in `/b` from DescribeLogDirs.
fn told(harness: &mut Harness) -> (State, Option<(i64, i64)>) {
    let request = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic {
            name: Some("t".into()),
            ..Default::default()
        }]),
        ..Default::default()
    };
    let mut metadata = expect_response!(Metadata, harness.call(12, &request));
    let partition = metadata.topics.remove(0).partitions.remove(1);
    let request = DescribeLogDirsRequest { topics: None };
    let dirs = expect_response!(DescribeLogDirs, harness.call(4, &request)).results;
    assert_eq!((&*dirs[1].log_dir, dirs[1].error_code), ("/b", NONE));
    let in_dir = dirs[1].topics.iter().flat_map(|topic| &topic.partitions);
    let in_dir: Vec<_> = in_dir
        .map(|partition| (partition.partition_size, partition.offset_lag))
        .collect();
    let state = (
        partition.leader_id,
        partition.error_code,
        partition.offline_replicas,
    );
    (state, in_dir.first().copied())
}

#[test]
fn a_damaged_partition_has_no_leader_and_an_offline_replica_and_still_lies_in_its_directory() {
    let mut harness = with_durable_records();
    let length = harness.file_len(LOG) as i64;
    assert_eq!(told(&mut harness), ((1, NONE, vec![]), Some((length, 0))));
    damage(&harness, 2);
    let mut harness = harness.restart();
    let offline = (-1, ErrorCode::LEADER_NOT_AVAILABLE, vec![1]);
    assert_eq!(told(&mut harness), (offline, Some((-1, -1))));
}

#[test]
fn a_partition_that_waits_for_space_is_reported_offline_until_it_has_some() {
    let mut harness = with_durable_records().restart_slowly();
    let of_partition_1 = harness.unopened.as_mut().expect("none is open").split_off(1);
    harness.open_logs();
    harness.disk.fail_call(harness.disk.calls(), Fault::NoSpace);
    harness.unopened = Some(of_partition_1);
    harness.open_logs();
    let offline = (-1, ErrorCode::LEADER_NOT_AVAILABLE, vec![1]);
    assert_eq!(told(&mut harness), (offline, Some((-1, -1))));
    assert_eq!(read(&mut harness, 1), Err(STORAGE));
    harness.pass_ms(2_000);
    let length = harness.file_len(LOG) as i64;
    assert_eq!(told(&mut harness), ((1, NONE, vec![]), Some((length, 0))));
}

#[test]
fn a_torn_tail_that_no_recovery_had_space_to_look_at_is_not_served_after_a_clean_shutdown() {
    let crashed = || {
        let mut harness = harness();
        for _ in 0..5 {
            assert_eq!(append(&mut harness, 1, "b"), NONE);
        }
        damage(&harness, 4);
        harness.restart_slowly()
    };
    let calls = {
        let mut harness = crashed();
        let before = harness.disk.calls();
        harness.begin();
        harness.disk.calls() - before
    };
    let mut postponed = 0;
    for call in 0..calls {
        let mut harness = crashed();
        let disk = harness.disk.clone();
        disk.fail_call(disk.calls() + call, Fault::NoSpace);
        harness.begin();
        postponed += usize::from(read(&mut harness, 1) == Err(STORAGE));
        harness.event(Event::Shutdown);
        let mut harness = harness.restart();
        assert_eq!(read(&mut harness, 1).unwrap().len(), 4, "call {call}");
    }
    assert!(postponed > 10, "{postponed}");
}

#[test]
fn a_flipped_bit_in_a_logs_topic_id_takes_its_partition_out_of_service() {
    let mut harness = with_durable_records();
    let file = "/b/t-1/partition.metadata";
    let mut refused = 0;
    for bit in 0..harness.file_len(file) as usize * 8 {
        harness.disk.flip_bit(Path::new(file), bit).unwrap();
        harness = harness.restart();
        match read(&mut harness, 1) {
            Ok(found) => assert_eq!(found.len(), 5, "bit {bit}"),
            Err(code) => {
                assert_eq!(code, STORAGE, "bit {bit}");
                refused += 1;
            }
        }
        harness.disk.flip_bit(Path::new(file), bit).unwrap();
    }
    assert!(refused > 300, "{refused}");
    let mut harness = harness.restart();
    assert_eq!(read(&mut harness, 1).unwrap().len(), 5, "the damage was mended");
}

#[test]
fn damage_that_a_reader_meets_takes_its_partition_out_of_service() {
    let mut harness = with_durable_records().restart();
    let length = harness.file_len(LOG);
    // The format of the second batch.
    let bit = (length as usize / 5 + 16) * 8;
    harness.disk.flip_bit(Path::new(LOG), bit).unwrap();
    let mut codes = Vec::new();
    for _ in 0..2 {
        codes.push(read(&mut harness, 1).unwrap_err());
    }
    assert_eq!(codes, [STORAGE, STORAGE]);
    assert_eq!(append(&mut harness, 1, "b"), STORAGE);
    assert_eq!(append(&mut harness, 0, "a"), NONE);
    harness.pass_ms(120_000);
    for _ in 0..2 {
        harness = harness.restart();
        harness.pass_ms(120_000);
        assert_eq!(harness.file_len(LOG), length, "nothing is cut off");
    }
    delete_topic(&mut harness);
    assert!(
        !harness.names("/b").iter().any(|name| name.starts_with("t-1")),
        "{:?}",
        harness.names("/b")
    );
}

#[test]
fn a_failed_read_takes_its_directory_offline() {
    let mut harness = with_durable_records().restart();
    harness.disk.fail_call(harness.disk.calls(), Fault::Io);
    assert_eq!(read(&mut harness, 1), Err(STORAGE));
    assert_eq!(append(&mut harness, 1, "b"), STORAGE);
    assert_eq!(append(&mut harness, 0, "a"), NONE);
}

#[test]
fn logs_of_a_directory_that_is_not_there_are_not_made_anew_and_empty() {
    let harness = with_durable_records();
    // The disk is not mounted: the path has other contents.
    harness
        .disk
        .rename(Path::new("/b"), Path::new("/elsewhere"))
        .unwrap();
    let mut harness = harness.restart();
    for topic in ["new", "newer"] {
        assert_eq!(append(&mut harness, 1, "b"), STORAGE);
        assert_eq!(read(&mut harness, 1), Err(STORAGE));
        assert_eq!(append(&mut harness, 0, "a"), NONE);
        harness.create_topic(topic, 2, &[]);
        let request = super::log::produce_to(topic, -1, &[(0, batch(&["a"])), (1, batch(&["a"]))]);
        let response = partitions_of(harness.call(9, &request));
        assert!(
            response.iter().all(|partition| partition.error_code == NONE),
            "{response:?}"
        );
        harness = harness.restart();
    }
    harness.disk.remove_dir_all(Path::new("/b")).unwrap();
    harness
        .disk
        .rename(Path::new("/elsewhere"), Path::new("/b"))
        .unwrap();
    let mut harness = harness.restart();
    assert_eq!(read(&mut harness, 1).unwrap().len(), 5, "it is mounted again");
}

#[test]
fn a_mount_point_without_its_disk_gets_no_files_and_a_new_disk_does() {
    let harness = with_durable_records();
    harness.disk.set_mount_points(&["/", "/b"]);
    let mut harness = harness.restart();
    (harness.disk.rename(Path::new("/b"), Path::new("/elsewhere"))).unwrap();
    harness.make_dir("/b");
    harness.disk.set_mount_points(&["/"]);
    for topic in ["new", "newer"] {
        harness = harness.restart();
        harness.create_topic(topic, 2, &[]);
        assert_eq!(append(&mut harness, 0, "a"), NONE);
        assert_eq!(append(&mut harness, 1, "b"), STORAGE);
        assert_eq!(harness.names("/b"), [""; 0]);
    }
    harness.disk.set_mount_points(&["/", "/b"]);
    assert!(
        harness
            .restart()
            .names("/b")
            .contains(&"meta.properties".to_owned())
    );
}

#[test]
fn the_only_replica_of_a_lost_directory_starts_empty_once_an_unclean_election_is_switched_on() {
    let allow = |harness: &mut Harness, value| {
        let code = super::settings::alter(harness, 2, "t", "unclean.leader.election.enable", Some(value));
        assert_eq!(code, NONE);
    };
    for is_allowed_before in [false, true] {
        let mut harness = with_durable_records();
        let kept = read(&mut harness, 0);
        allow(&mut harness, if is_allowed_before { "true" } else { "false" });
        harness.disk.rename(Path::new("/b"), Path::new("/lost")).unwrap();
        let mut harness = harness.restart();
        assert_eq!(
            append(&mut harness, 1, "refused"),
            STORAGE,
            "it may just not be mounted"
        );
        allow(&mut harness, "false");
        allow(&mut harness, "true");
        assert_eq!(append(&mut harness, 1, "new"), NONE);
        allow(&mut harness, "false");
        let mut harness = harness.restart();
        assert_eq!(read(&mut harness, 1).unwrap().len(), 1);
        assert_eq!(read(&mut harness, 0), kept);
    }
}

/// Copies the files of a log.
fn copy(harness: &Harness, from: &str, to: &str) {
    harness.make_dir(to);
    for name in harness.names(from) {
        let content =
            sys::read_all(&*harness.fs, &Path::new(from).join(&name), 1 << 24).expect("it can be read");
        let file = harness.fs.open(&Path::new(to).join(&name), sys::Mode::Create);
        let file = file.expect("it can be made");
        file.write_at(0, &[content.into()]).expect("there is room");
    }
}

/// In a cluster, a replica is copied anew while its disk is away. The old log has a checkpoint, and the new one none
/// yet.
#[test]
fn a_log_that_was_created_while_a_directory_was_away_beats_the_one_that_comes_back() {
    let mut harness = with_durable_records();
    harness
        .disk
        .rename(Path::new("/b"), Path::new("/elsewhere"))
        .unwrap();
    harness.pass_ms(5_000);
    harness.create_topic("new", 1, &[]);
    harness.call(9, &produce_to("new", -1, &[(0, batch(&["a"]))]));
    let mark = sys::read_all(&*harness.fs, Path::new("/a/new-0/replacement"), 100).unwrap();
    copy(&harness, "/elsewhere/t-1", "/a/t-1");
    sys::replace(&*harness.fs, Path::new("/a/t-1/replacement"), mark.into()).unwrap();
    harness
        .disk
        .rename(Path::new("/elsewhere"), Path::new("/b"))
        .unwrap();
    let mut harness = harness.restart();
    assert_eq!(read(&mut harness, 1).unwrap().len(), 5);
    assert!(harness.fs.exists(Path::new("/a/t-1")).unwrap());
    assert!(
        !harness.fs.exists(Path::new("/b/t-1")).unwrap(),
        "it is put aside"
    );
}

/// A disk that was away may bring back an old copy of a log. The log that has all records stays.
#[test]
fn of_two_logs_of_a_partition_the_longer_one_is_kept() {
    let mut harness = harness();
    assert_eq!(append(&mut harness, 1, "first"), NONE);
    copy(&harness, "/b/t-1", "/a/t-1");
    assert_eq!(append(&mut harness, 1, "second"), NONE);
    harness.pass_ms(120_000); // the checkpoints are written
    let mut harness = harness.restart();
    assert_eq!(
        read(&mut harness, 1),
        Ok(vec!["first".to_owned(), "second".to_owned()])
    );
    let aside = harness
        .names("/a")
        .into_iter()
        .filter(|name| name.ends_with("-stray"));
    assert_eq!(aside.count(), 1);
}

#[test]
fn records_that_just_fit_leave_room_for_the_next_commit() {
    let mut harness = harness();
    harness.create_topic("__consumer_offsets", 1, &[("cleanup.policy", "compact")]);
    harness.create_topic("other", 1, &[]);
    harness.pass_ms(120_000);
    harness.disk.set_capacity(harness.disk.used() + 20_000);
    harness.pass_ms(6_000);
    assert_eq!(append(&mut harness, 0, "would fit"), STORAGE);
    assert!(harness.disk.space(Path::new("/a")).unwrap().usable >= 100_000);
    assert_eq!(commit(&mut harness), NONE);
}

#[test]
fn a_broker_ends_only_if_the_controller_does_not_hear_of_its_failed_directory_in_time() {
    for is_heard in [true, false] {
        let mut harness = Harness::new(&[("log.dir.failure.timeout.ms", "2000")]);
        harness.create_topic("t", 2, &[]);
        super::following::register(&mut harness);
        if !is_heard {
            harness.stalled.entry(crate::IoQueueId::METADATA).or_default();
        }
        harness.disk.fail_call(harness.disk.calls(), Fault::Io);
        assert_eq!(append(&mut harness, 1, "b"), STORAGE);
        harness.pass_ms(1_900);
        assert_eq!(harness.failed, None);
        harness.pass_ms(400);
        assert_eq!(
            harness
                .failed
                .is_some_and(|why| why.contains("log.dir.failure.timeout.ms")),
            !is_heard
        );
    }
}
