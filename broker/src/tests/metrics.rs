//! Metrics: topics, disks, and the lag of groups.

use std::path::Path;

use klamm_client::consumer::assignment::encode_assignment;
use klamm_protocol::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use klamm_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use klamm_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_protocol::{ErrorCode, Records};

use super::disk::{self, fill};
use super::log::{delete_topic, fetch, partitions_of, produce};
use super::transactions::{self, OLD};
use super::{Harness, batch, expect_response};
use crate::control_plane::metrics::{DirState, MetricsSnapshot, PlacementMetrics, RecordTimestamps};
use klamm_storage::sys::Fs;

/// A complete metrics snapshot, including what has to be read from the disk.
fn look(harness: &Harness, known: RecordTimestamps) -> (MetricsSnapshot, usize) {
    let mut snapshot = MetricsSnapshot::new(known);
    while harness.state_machines.node.collect_metrics(&mut snapshot) {}
    snapshot.add_placement(&mut PlacementMetrics::default());
    let unread = snapshot.take_unread();
    let reads = unread.len();
    snapshot.learn(&unread.into_iter().filter_map(|unread| unread.read()).collect());
    (snapshot, reads)
}

fn commit(harness: &mut Harness, offset: i64) {
    let partition = OffsetCommitRequestPartition {
        committed_offset: offset,
        ..Default::default()
    };
    let request = OffsetCommitRequest {
        group_id: "g".into(),
        generation_id_or_member_epoch: -1,
        topics: vec![OffsetCommitRequestTopic {
            name: "t".into(),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = expect_response!(OffsetCommit, harness.call(7, &request));
    assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::NONE);
}

/// The group's lag in records, and when the oldest was written, after the harness' first moment.
fn lag(snapshot: &MetricsSnapshot) -> (u64, Option<i64>) {
    let group = snapshot
        .groups
        .iter()
        .find(|group| &*group.id == "g")
        .expect("it has committed");
    let lag = &group.lags[0];
    (lag.records, lag.oldest_ms.map(|ms| ms - 1_700_000_000_000))
}

fn append(harness: &mut Harness, records: Records) {
    let response = partitions_of(harness.call(9, &produce(-1, &[(0, records)])));
    assert_eq!(response[0].error_code, ErrorCode::NONE);
}

/// Records with a timestamp this long after the harness' first moment.
fn records_at(ms: i64, values: &[&str]) -> Records {
    let mut builder = BatchBuilder::new(Compression::None);
    for value in values {
        builder.append(1_700_000_000_000 + ms, None, Some(value.as_bytes()));
    }
    Records::from(builder.finish().to_bytes())
}

#[test]
fn the_lag_of_a_group_is_the_age_of_its_first_unread_record() {
    let mut harness = transactions::broker();
    append(&mut harness, records_at(0, &["a", "b"]));
    append(&mut harness, records_at(60_000, &["c"]));
    commit(&mut harness, 0);
    assert_eq!(lag(&look(&harness, RecordTimestamps::new()).0), (3, Some(0)));
    commit(&mut harness, 2);
    assert_eq!(lag(&look(&harness, RecordTimestamps::new()).0), (1, Some(60_000)));
    commit(&mut harness, 3);
    assert_eq!(lag(&look(&harness, RecordTimestamps::new()).0), (0, None));
}

/// A broker on which g has committed the only record of t-0. Of three records in t-1, the first is deleted.
fn with_a_commit_in_one_partition() -> Harness {
    let mut harness = transactions::broker();
    append(&mut harness, records_at(0, &["a"]));
    commit(&mut harness, 1);
    for records in [records_at(0, &["deleted"]), records_at(5_000, &["b", "c"])] {
        harness.call(9, &produce(-1, &[(1, records)]));
    }
    let partition = DeleteRecordsPartition {
        partition_index: 1,
        offset: 1,
    };
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: "t".into(),
            partitions: vec![partition],
        }],
        timeout_ms: 1_000,
    };
    harness.call(2, &request);
    harness
}

#[test]
fn an_assigned_partition_without_a_commit_counts_from_its_first_record() {
    let mut harness = with_a_commit_in_one_partition();
    assert_eq!(
        lag(&look(&harness, RecordTimestamps::new()).0),
        (0, None),
        "nobody has subscribed"
    );
    let join = ConsumerGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 1_000,
        subscribed_topic_names: Some(vec!["t".into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let leave = ConsumerGroupHeartbeatRequest {
        member_epoch: -1,
        ..join.clone()
    };
    for request in [join, leave] {
        let response = expect_response!(ConsumerGroupHeartbeat, harness.call(1, &request));
        assert_eq!(response.error_code, ErrorCode::NONE);
        let (snapshot, _) = look(&harness, RecordTimestamps::new());
        assert_eq!(lag(&snapshot), (2, Some(5_000)));
        let details = snapshot.lag_details(&snapshot.groups[0], &snapshot.groups[0].lags[0]);
        assert_eq!(
            (details.records_without_commit, details.unknown_partitions),
            (2, 0)
        );
    }
}

#[test]
fn a_stable_classic_group_has_the_partitions_that_its_leader_assigned() {
    for (partitions, expected) in [(vec![0, 1, 1, 9, -1], 2), (vec![0], 0)] {
        let mut harness = with_a_commit_in_one_partition();
        let join = JoinGroupRequest {
            group_id: "g".into(),
            session_timeout_ms: 60_000,
            rebalance_timeout_ms: 6_000,
            protocol_type: "consumer".into(),
            protocols: vec![JoinGroupRequestProtocol {
                name: "own".into(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let sequence = harness.send(3, &join);
        harness.pass_ms(6_500);
        let joined = expect_response!(JoinGroup, harness.take_response(sequence).unwrap());
        assert_eq!(
            lag(&look(&harness, RecordTimestamps::new()).0).0,
            2,
            "it is rebalancing"
        );
        let sync = SyncGroupRequest {
            group_id: "g".into(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            assignments: vec![SyncGroupRequestAssignment {
                member_id: joined.member_id,
                assignment: encode_assignment(&[("t".into(), partitions)].into()),
            }],
            ..Default::default()
        };
        assert_eq!(
            expect_response!(SyncGroup, harness.call(2, &sync)).error_code,
            ErrorCode::NONE
        );
        assert_eq!(lag(&look(&harness, RecordTimestamps::new()).0).0, expected);
    }
}

/// After a restart nothing is in memory.
#[test]
fn the_age_of_a_lag_is_read_from_the_disk_once() {
    let mut harness = transactions::broker();
    append(&mut harness, records_at(0, &["a"]));
    append(&mut harness, records_at(7_000, &["b"]));
    commit(&mut harness, 1);
    let harness = harness.restart();
    let (mut snapshot, reads) = look(&harness, RecordTimestamps::new());
    assert_eq!((lag(&snapshot), reads), ((1, Some(7_000)), 1));
    let (snapshot, reads) = look(&harness, snapshot.take_times());
    assert_eq!((lag(&snapshot), reads), ((1, Some(7_000)), 0));
}

#[test]
fn a_lag_whose_age_is_not_read_in_time_is_handed_on() {
    let mut harness = transactions::broker();
    append(&mut harness, records_at(0, &["a"]));
    append(&mut harness, records_at(7_000, &["b", "c"]));
    commit(&mut harness, 1);
    let harness = harness.restart();
    assert!(
        look(&harness, RecordTimestamps::new())
            .0
            .take_undated()
            .is_empty()
    );
    let mut snapshot = MetricsSnapshot::default();
    while harness.state_machines.node.collect_metrics(&mut snapshot) {}
    snapshot.learn(&RecordTimestamps::new());
    assert_eq!(lag(&snapshot), (2, None));
    let undated = snapshot.take_undated();
    let offsets = Vec::from_iter(undated.iter().map(|one| (&*one.group, one.offset, one.records)));
    assert_eq!(offsets, [("g", 1, Some(2))]);
    snapshot.add_undated_partition(&undated[0]);
    let details = snapshot.lag_details(&snapshot.groups[0], &snapshot.groups[0].lags[0]);
    assert_eq!((details.undated_partitions, details.unknown_partitions), (1, 0));
}

#[test]
fn a_transaction_that_no_coordinator_knows_is_seen_in_its_partition() {
    let producer = transactions::init(&mut transactions::broker());
    let mut harness = Harness::new(&[("transaction.partition.verification.enable", "false")]);
    harness.create_topic("t", 1, &[]);
    harness.pass_ms(5_000);
    assert_eq!(
        look(&harness, RecordTimestamps::new()).0.oldest_transaction_ms(),
        None
    );
    let began_ms = harness.now.unix_ms;
    let appended = transactions::append(&mut harness, OLD, producer, (0, 0), "a");
    assert_eq!(appended, ErrorCode::NONE);
    harness.pass_ms(5_000);
    append(&mut harness, records_at(0, &["behind it"]));
    let (snapshot, _) = look(&harness, RecordTimestamps::new());
    assert_eq!(snapshot.transactions.count, 0);
    assert_eq!(snapshot.oldest_transaction_ms(), Some(began_ms));
    assert_eq!(&*snapshot.held_back.unwrap().topic, "t");
}

/// A transaction marker takes an offset, and consumers commit the offset before it.
#[test]
fn a_transaction_marker_does_not_count_as_lag() {
    let mut harness = transactions::broker();
    let producer = transactions::init(&mut harness);
    assert_eq!(transactions::add(&mut harness, producer, &[0]), ErrorCode::NONE);
    let appended = transactions::append(&mut harness, OLD, producer, (0, 0), "a");
    assert_eq!(appended, ErrorCode::NONE);
    let open = look(&harness, RecordTimestamps::new()).0.transactions;
    assert_eq!((open.count, open.oldest_ms), (1, Some(1_700_000_000_000)));
    transactions::end(&mut harness, OLD, producer, true);
    commit(&mut harness, 1);
    let (snapshot, _) = look(&harness, RecordTimestamps::new());
    assert_eq!(lag(&snapshot), (1, None), "the end is the only thing behind it");
    assert_eq!(snapshot.transactions.count, 0);
    let harness = harness.restart();
    assert_eq!(
        lag(&look(&harness, RecordTimestamps::new()).0),
        (1, None),
        "also on the disk"
    );
}

#[test]
fn traffic_of_deleted_topics_stays_in_the_totals() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 3, &[]);
    let records = batch(&["a", "b"]);
    let bytes = records.len() as u64;
    append(&mut harness, records);
    harness.call(11, &fetch(0, 0, 1));
    let (snapshot, _) = look(&harness, RecordTimestamps::new());
    let topic = &snapshot.topics[0];
    assert_eq!(
        (&*topic.name, topic.partitions, topic.out_of_service),
        ("t", 3, 0)
    );
    assert_eq!(topic.log_bytes, bytes);
    let moved = (
        topic.moved.produced_records,
        topic.moved.produced_bytes,
        topic.moved.fetched_bytes,
    );
    assert_eq!(moved, (2, bytes, bytes));
    delete_topic(&mut harness);
    let (after, _) = look(&harness, RecordTimestamps::new());
    assert!(after.topics.is_empty());
    assert_eq!(after.moved, snapshot.moved);
}

#[test]
fn the_steps_of_a_metrics_snapshot_do_not_grow_with_the_partitions() {
    let mut harness = Harness::new(&[]);
    let mut kept = PlacementMetrics::default();
    let mut look = |harness: &Harness| {
        let mut snapshot = MetricsSnapshot::new(RecordTimestamps::new());
        let steps = std::iter::from_fn(|| {
            harness
                .state_machines
                .node
                .collect_metrics(&mut snapshot)
                .then_some(())
        })
        .count();
        snapshot.add_placement(&mut kept);
        (snapshot, steps)
    };
    let (_, steps_before) = look(&harness);
    harness.create_topic("t", 2_000, &[]);
    let (snapshot, steps) = look(&harness);
    assert!(steps <= steps_before + 1, "{steps} steps");
    assert_eq!(snapshot.topics.len(), 1, "new metadata is counted again");
    assert_eq!(
        (snapshot.topics[0].partitions, snapshot.topics[0].leading),
        (2_000, 2_000)
    );
    assert_eq!(snapshot.dirs.len(), 2);
    let spread: usize = snapshot.dirs.iter().map(|dir| dir.partitions).sum();
    assert_eq!(spread, 2_000);
    assert!(
        snapshot
            .dirs
            .iter()
            .all(|dir| dir.state == DirState::Good && dir.space.is_some())
    );
}

#[test]
fn a_full_and_a_failed_directory_are_told_apart() {
    let mut harness = disk::harness();
    fill(&mut harness);
    let states = |harness: &Harness| {
        let (snapshot, _) = look(harness, RecordTimestamps::new());
        let out: usize = snapshot.topics.iter().map(|topic| topic.out_of_service).sum();
        let states: Vec<DirState> = snapshot.dirs.iter().map(|dir| dir.state).collect();
        (states, out)
    };
    assert_eq!(states(&harness), (vec![DirState::Full, DirState::Good], 0));
    harness.disk.set_capacity(u64::MAX);
    harness.disk.remove_dir_all(Path::new("/b")).unwrap();
    harness.pass_ms(5_000);
    assert_eq!(states(&harness), (vec![DirState::Good, DirState::Failed], 1));
}
