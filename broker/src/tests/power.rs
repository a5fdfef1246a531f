//! What is synced of replicated records, and what is left after a power cut of all replicas. `commit_syncs` has the single replica.

use klamm_protocol::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use klamm_protocol::messages::heartbeat::HeartbeatRequest;
use klamm_protocol::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use klamm_protocol::messages::produce::ProduceRequest;
use klamm_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_protocol::{ErrorCode, Message};
use klamm_storage::bug::PlantedBug;
use klamm_storage::{Log, LogKey, io_queue};

use super::fetch::fetch_of;
use super::groups::{commit, fetch_committed, find_coordinator};
use super::log::{partitions_of, produce};
use super::{CLIENT, Harness, expect_response};
use crate::Event;
use crate::control_plane::metrics::MetricsSnapshot;
use crate::metadata::internal_topics::CONSUMER_OFFSETS;

/// Has this test's node commit records without a sync, as a leader with in-sync followers does. Its power cut stands for one of all replicas.
pub(super) fn commit_as_if_replicated() {
    PlantedBug::plant(Some(PlantedBug::UnsyncedCommit));
}

impl Harness {
    pub(super) fn as_if_replicated(settings: &[(&str, &str)]) -> Harness {
        commit_as_if_replicated();
        Harness::new(settings)
    }

    /// The same machine after a power cut. The seed decides which unsynced data is left.
    pub(super) fn power_cut(self, seed: u64) -> Harness {
        Harness::open(self.disk.power_cut(seed), self.settings, None)
    }

    fn kill(self) -> Harness {
        Harness::open(self.disk.kill(), self.settings, None)
    }

    pub(super) fn log_of(&self, topic: &str, partition: i32) -> &Log {
        let node = &self.state_machines.node;
        let topic_id = node.topic_id(topic);
        &node
            .replicas()
            .leader(&LogKey { topic_id, partition })
            .unwrap()
            .log
    }

    /// Runs the jobs that wait in the stalled I/O queues, but none of the jobs that they cause.
    pub(super) fn step_io_queues(&mut self) {
        let waiting = std::mem::take(&mut self.stalled);
        assert!(waiting.values().any(|jobs| !jobs.is_empty()), "no job waits");
        self.stall_io_queues();
        for (queue, jobs) in waiting {
            let completions = io_queue::run(&self.fs, jobs);
            self.event(Event::IoQueue(queue, completions));
        }
    }

    fn unsynced_age_ms(&self) -> Option<u64> {
        self.whole_snapshot().unsynced_age_ms
    }

    pub(super) fn whole_snapshot(&self) -> MetricsSnapshot {
        let mut snapshot = MetricsSnapshot::default();
        while self.state_machines.node.collect_metrics(&mut snapshot) {}
        snapshot
    }
}

fn one_record(topic: &'static str, partition: i32) -> ProduceRequest {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.append(1_700_000_000_000, Some(b"key"), Some(b"x"));
    let mut request = produce(-1, &[(partition, batch.finish().to_bytes().into())]);
    request.topic_data[0].name = topic.into();
    request
}

/// Returns the record's offset.
fn append(harness: &mut Harness, topic: &'static str, partition: i32) -> i64 {
    let response = partitions_of(harness.call(9, &one_record(topic, partition)));
    assert_eq!(response[0].error_code, ErrorCode::NONE);
    response[0].base_offset
}

#[test]
fn a_record_is_synced_after_a_second_and_an_idle_broker_syncs_nothing() {
    let mut harness = Harness::as_if_replicated(&[]);
    harness.create_topic("t", 1, &[]);
    for offset in 0..2 {
        append(&mut harness, "t", 0);
        harness.pass_ms(999);
        harness.tick();
        assert_eq!(harness.log_of("t", 0).recovery_point(), offset);
        assert_eq!(harness.unsynced_age_ms(), Some(999));
        harness.pass_ms(1);
        assert_eq!(harness.log_of("t", 0).recovery_point(), offset + 1);
        assert_eq!(harness.unsynced_age_ms(), Some(0));
    }
    harness.pass_ms(10_000);
    harness.disk.fail_sync();
    harness.pass_ms(200_000);
    assert!(!harness.disk.struck_sync());
}

#[test]
fn many_busy_partitions_are_synced_oldest_first_at_a_bounded_rate() {
    let mut harness = Harness::as_if_replicated(&[("log.dirs", "/a"), ("klamm.sync.rate", "10")]);
    harness.create_topic("t", 30, &[]);
    for partition in (0..30).rev() {
        append(&mut harness, "t", partition);
    }
    let synced = |harness: &Harness| {
        Vec::from_iter((0..30).filter(|partition| harness.log_of("t", *partition).recovery_point() > 0))
    };
    harness.pass_ms(1_950);
    assert_eq!(synced(&harness), Vec::from_iter(20..30));
    harness.stall_io_queues();
    harness.pass_ms(3_000);
    assert_eq!(harness.unsynced_age_ms(), Some(4_950));
    harness.resume_io_queues();
    assert_eq!(synced(&harness).len(), 18, "eight were in flight");
    harness.pass_ms(1_300);
    assert_eq!(synced(&harness).len(), 30);
}

/// The milliseconds out of 8,000 in which a disk has work, if 700 logs are unsynced and their syncs take 100 ms.
fn busy_ms_of_a_slow_disk(settings: &[(&str, &str)]) -> u64 {
    let mut harness = Harness::as_if_replicated(&[&[("log.dirs", "/a")], settings].concat());
    harness.create_topic("t", 700, &[]);
    for partition in 0..700 {
        append(&mut harness, "t", partition);
    }
    harness.pass_ms(999);
    harness.stall_io_queues();
    let (mut busy_ms, mut passed_ms) = (0, 0);
    while passed_ms < 8_000 {
        let is_busy = harness.stalled.values().any(|jobs| !jobs.is_empty());
        let step_ms = if is_busy { 100 } else { 10 };
        harness.pass_ms(step_ms);
        passed_ms += step_ms;
        if is_busy {
            busy_ms += step_ms;
            harness.step_io_queues();
        }
    }
    assert_eq!(harness.log_of("t", 100).recovery_point(), 1, "syncs go on");
    busy_ms
}

#[test]
fn background_syncs_take_a_quarter_of_a_slow_disk_unless_their_rate_is_set() {
    let busy_ms = busy_ms_of_a_slow_disk(&[]);
    assert!((1_600..=2_100).contains(&busy_ms), "{busy_ms}");
    let busy_ms = busy_ms_of_a_slow_disk(&[("klamm.sync.rate", "200")]);
    assert!(busy_ms > 7_000, "{busy_ms}");
}

#[test]
fn records_that_fall_due_during_a_slow_sync_count_as_unsynced_until_the_next_one_ends() {
    let mut harness = Harness::as_if_replicated(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, "t", 0);
    harness.stall_io_queues();
    harness.pass_ms(1_000);
    let slow_sync = std::mem::take(&mut harness.stalled);
    for _ in 0..2 {
        append(&mut harness, "t", 0);
        harness.pass_ms(1_000);
    }
    harness.stall_io_queues();
    for (queue, jobs) in slow_sync {
        let completions = io_queue::run(&harness.fs, jobs);
        harness.event(Event::IoQueue(queue, completions));
    }
    assert_eq!(harness.log_of("t", 0).recovery_point(), 1);
    assert_eq!(harness.unsynced_age_ms(), Some(2_000));
    harness.resume_io_queues();
    assert_eq!(harness.log_of("t", 0).recovery_point(), 3);
    assert_eq!(harness.unsynced_age_ms(), Some(0));
}

#[test]
fn definitions_are_synced_before_their_acknowledgement_unless_syncs_are_off() {
    for (is_enabled, synced_end) in [("true", 1), ("false", 0)] {
        let mut harness = Harness::as_if_replicated(&[("klamm.sync.enable", is_enabled)]);
        for topic in [
            "_schemas",
            "connect-configs",
            "connect-cluster-configs",
            "klamm-connect-configs",
            "_confluent-ksql-default__command_topic",
        ] {
            harness.create_topic(topic, 1, &[]);
            append(&mut harness, topic, 0);
            assert_eq!(harness.log_of(topic, 0).recovery_point(), synced_end, "{topic}");
        }
        harness.pass_ms(5_000);
        assert_eq!(harness.log_of("_schemas", 0).recovery_point(), synced_end);
    }
}

/// Whether the only partition of `__consumer_offsets` is synced at the moment of the request's response.
pub(super) fn is_synced_at_response<M: Message>(
    harness: &mut Harness,
    client_id: &'static str,
    version: i16,
    request: &M,
) -> bool {
    harness.stall_io_queues();
    let sequence = harness.send_as(CLIENT, client_id, version, request);
    while harness.take_response(sequence).is_none() {
        harness.step_io_queues();
    }
    let log = harness.log_of(CONSUMER_OFFSETS, 0);
    let is_synced = log.recovery_point() == log.log_end_offset();
    harness.resume_io_queues();
    is_synced
}

#[test]
fn of_a_members_commits_only_a_sinks_announcement_is_synced_before_its_response() {
    let mut harness = Harness::as_if_replicated(&[("offsets.topic.num.partitions", "1")]);
    harness.create_topic("t", 1, &[]);
    find_coordinator(&mut harness);
    let joining = ConsumerGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 1_000,
        subscribed_topic_names: Some(vec!["t".into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let member_epoch = expect_response!(ConsumerGroupHeartbeat, harness.call(1, &joining)).member_epoch;
    for (client_id, offset, metadata, is_synced) in [
        ("klamm-connect", 1, "batch 2 1700000000000000", true),
        ("klamm-connect", 2, "", false),
        ("any", 3, "batch 4 1700000000000000", false),
    ] {
        let mut request = commit(offset);
        request.member_id = "m".into();
        request.generation_id_or_member_epoch = member_epoch;
        request.topics[0].partitions[0].committed_metadata = Some(metadata.into());
        assert_eq!(
            is_synced_at_response(&mut harness, client_id, 9, &request),
            is_synced
        );
        assert_eq!(fetch_committed(&mut harness), Ok(offset));
    }
}

#[test]
fn a_sink_gets_a_record_only_once_it_is_synced() {
    let mut harness = Harness::as_if_replicated(&[]);
    harness.create_topic("t", 3, &[]);
    for partition in 0..3 {
        append(&mut harness, "t", partition);
    }
    harness.stall_io_queues();
    let fetch = fetch_of(&[("t", &[0, 1, 2])], (0, -1));
    let consumer = harness.send(12, &fetch);
    assert!(!harness.first_records(consumer).is_empty());
    let sink = harness.send_as(CLIENT, "klamm-connect", 12, &fetch);
    harness.pass_ms(5_000);
    assert!(harness.first_records(sink).is_empty());
    let sink = harness.send_as(CLIENT, "klamm-connect", 12, &fetch);
    assert!(harness.take_response(sink).is_none());
    harness.resume_io_queues();
    assert!(!harness.first_records(sink).is_empty());
}

#[test]
fn a_group_gets_the_records_that_take_lost_offsets_also_after_another_restart() {
    let mut lost = 0;
    for seed in 0..6 {
        let mut harness = Harness::as_if_replicated(&[
            ("offsets.topic.num.partitions", "1"),
            ("log.flush.interval.messages", "1"),
        ]);
        harness.create_topic("t", 1, &[("flush.messages", "1000")]);
        find_coordinator(&mut harness);
        while append(&mut harness, "t", 0) < 9 {}
        harness.call(7, &commit(10));
        let mut harness = harness.power_cut(seed);
        let first_new = append(&mut harness, "t", 0);
        while append(&mut harness, "t", 0) < 20 {}
        // A consumer that has outlived the cut repeats its commit.
        harness.call(7, &commit(10));
        assert_eq!(fetch_committed(&mut harness), Ok(first_new), "seed {seed}");
        let mut harness = harness.restart();
        assert_eq!(fetch_committed(&mut harness), Ok(first_new), "seed {seed}");
        harness.call(7, &commit(15));
        assert_eq!(fetch_committed(&mut harness.restart()), Ok(15), "seed {seed}");
        lost += 10 - first_new;
    }
    assert!(lost > 0, "no power cut took a record");
}

/// Makes the client the only member of a classic group, and returns its heartbeat.
fn join(harness: &mut Harness) -> HeartbeatRequest {
    let joining = JoinGroupRequest {
        group_id: "g".into(),
        session_timeout_ms: 30_000,
        rebalance_timeout_ms: 30_000,
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol {
            name: "range".into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let sequence = harness.send(3, &joining);
    harness.pass_ms(1);
    let joined = expect_response!(JoinGroup, harness.take_response(sequence).unwrap());
    let syncing = SyncGroupRequest {
        group_id: "g".into(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        assignments: vec![SyncGroupRequestAssignment {
            member_id: joined.member_id.clone(),
            assignment: "t".into(),
        }],
        ..Default::default()
    };
    harness.call(2, &syncing);
    HeartbeatRequest {
        group_id: "g".into(),
        generation_id: joined.generation_id,
        member_id: joined.member_id,
        ..Default::default()
    }
}

#[test]
fn only_a_power_cut_ends_memberships_and_only_those_that_commit_without_leader_epochs() {
    for (cuts_power, committed_epoch, expected) in [
        (true, Some(-1), ErrorCode::UNKNOWN_MEMBER_ID),
        (true, Some(0), ErrorCode::NONE),
        (true, None, ErrorCode::NONE),
        (false, Some(-1), ErrorCode::NONE),
    ] {
        let mut harness = Harness::as_if_replicated(&[
            ("offsets.topic.num.partitions", "1"),
            ("group.initial.rebalance.delay.ms", "0"),
        ]);
        harness.create_topic("t", 1, &[]);
        find_coordinator(&mut harness);
        append(&mut harness, "t", 0);
        let heartbeat = join(&mut harness);
        if let Some(leader_epoch) = committed_epoch {
            let mut request = commit(1);
            request.member_id = heartbeat.member_id.clone();
            request.generation_id_or_member_epoch = heartbeat.generation_id;
            request.topics[0].partitions[0].committed_leader_epoch = leader_epoch;
            harness.call(7, &request);
        }
        harness.pass_ms(2_000);
        let mut harness = if cuts_power {
            harness.power_cut(0)
        } else {
            harness.kill()
        };
        let case = format!("power cut: {cuts_power}, epoch: {committed_epoch:?}");
        for _ in 0..2 {
            let response = expect_response!(Heartbeat, harness.call(2, &heartbeat));
            assert_eq!(response.error_code, expected, "{case}");
            harness = harness.restart();
        }
        let heartbeat = if expected.is_none() {
            heartbeat
        } else {
            join(&mut harness)
        };
        let response = expect_response!(Heartbeat, harness.restart().call(2, &heartbeat));
        assert_eq!(response.error_code, ErrorCode::NONE, "{case}");
    }
}

#[test]
fn an_offset_with_its_own_retention_time_is_lowered_and_still_expires() {
    let mut lost = 0;
    for seed in 0..6 {
        let mut harness = Harness::as_if_replicated(&[
            ("offsets.topic.num.partitions", "1"),
            ("offsets.retention.check.interval.ms", "1000"),
            ("log.flush.interval.messages", "1"),
        ]);
        harness.create_topic("t", 1, &[("flush.messages", "1000")]);
        find_coordinator(&mut harness);
        while append(&mut harness, "t", 0) < 9 {}
        let mut request = commit(10);
        request.retention_time_ms = 5_000;
        harness.call(2, &request);
        let mut harness = harness.power_cut(seed);
        let first_new = append(&mut harness, "t", 0);
        while append(&mut harness, "t", 0) < 20 {}
        assert_eq!(fetch_committed(&mut harness), Ok(first_new), "seed {seed}");
        harness.pass_ms(7_000);
        assert_eq!(fetch_committed(&mut harness), Ok(-1), "seed {seed}");
        lost += 10 - first_new;
    }
    assert!(lost > 0, "no power cut took a record");
}

#[test]
fn a_late_commit_of_lost_records_is_lowered_but_no_offset_that_is_set_ahead() {
    let mut lost = 0;
    for seed in 0..6 {
        let mut harness = Harness::as_if_replicated(&[
            ("offsets.topic.num.partitions", "1"),
            ("log.flush.interval.messages", "1"),
        ]);
        harness.create_topic("t", 1, &[("flush.messages", "1000")]);
        find_coordinator(&mut harness);
        harness.call(7, &commit(500));
        let mut harness = harness.power_cut(0);
        assert_eq!(fetch_committed(&mut harness), Ok(500));
        while append(&mut harness, "t", 0) < 49 {}
        harness.call(7, &commit(1));
        let mut harness = harness.power_cut(seed);
        let first_new = append(&mut harness, "t", 0);
        if first_new < 49 {
            harness.call(7, &commit(50));
            while append(&mut harness, "t", 0) < 60 {}
            assert_eq!(fetch_committed(&mut harness), Ok(first_new), "seed {seed}");
            harness.call(7, &commit(900));
            assert_eq!(fetch_committed(&mut harness), Ok(900), "seed {seed}");
            lost += 1;
        }
    }
    assert!(lost > 0, "no power cut took records");
}

#[test]
fn a_kill_lowers_no_offset_and_excuses_no_gap() {
    let mut harness = Harness::as_if_replicated(&[("offsets.topic.num.partitions", "1")]);
    harness.create_topic("t", 1, &[]);
    find_coordinator(&mut harness);
    assert_eq!(send_sequence(&mut harness, 1, 0, false), ErrorCode::NONE);
    harness.call(7, &commit(1));
    let mut harness = harness.kill();
    harness.call(7, &commit(500));
    assert_eq!(fetch_committed(&mut harness), Ok(500));
    assert_eq!(
        send_sequence(&mut harness, 1, 5, false),
        ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
    );
    append(&mut harness, "t", 0);
    assert_eq!(harness.log_of("t", 0).leader_epochs().latest(), Some(1));
    assert!(harness.whole_snapshot().topics_with_reused_offsets.is_empty());
}

/// Sends one record of a producer to t-0.
fn send_sequence(
    harness: &mut Harness,
    producer_id: i64,
    sequence: i32,
    is_transactional: bool,
) -> ErrorCode {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.producer(producer_id, 0, sequence);
    if is_transactional {
        batch.transactional();
    }
    batch.append(1_700_000_000_000, None, Some(b"x"));
    let mut request = produce(-1, &[(0, batch.finish().to_bytes().into())]);
    request.transactional_id = is_transactional.then(|| "copier".into());
    partitions_of(harness.call(9, &request))[0].error_code
}

#[test]
fn after_a_power_cut_a_producer_may_skip_sequences_once_but_not_in_a_transaction() {
    let mut harness = Harness::as_if_replicated(&[("transaction.partition.verification.enable", "false")]);
    harness.create_topic("t", 1, &[]);
    for producer_id in 1..=3 {
        assert_eq!(
            send_sequence(&mut harness, producer_id, 0, false),
            ErrorCode::NONE
        );
    }
    harness.pass_ms(2_000);
    let mut harness = harness.power_cut(0);
    assert_eq!(send_sequence(&mut harness, 1, 5, false), ErrorCode::NONE);
    assert_eq!(
        send_sequence(&mut harness, 1, 9, false),
        ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
    );
    assert_eq!(
        send_sequence(&mut harness, 2, 5, true),
        ErrorCode::UNKNOWN_PRODUCER_ID
    );
    assert_eq!(
        send_sequence(&mut harness.restart(), 3, 5, false),
        ErrorCode::NONE
    );
}

#[test]
fn after_a_power_cut_the_topics_with_new_records_are_reported_unless_they_sync() {
    let mut harness = Harness::as_if_replicated(&[]);
    harness.create_topic("synced", 1, &[("flush.messages", "1")]);
    harness.create_topic("idle", 1, &[]);
    harness.create_topic("t", 1, &[]);
    for topic in ["synced", "idle", "t"] {
        append(&mut harness, topic, 0);
    }
    let mut harness = harness.power_cut(0);
    harness.create_topic("new", 1, &[]);
    for topic in ["synced", "new", "t"] {
        append(&mut harness, topic, 0);
    }
    let topics = harness.whole_snapshot().topics_with_reused_offsets;
    assert_eq!(Vec::from_iter(topics.iter().map(|topic| &**topic)), ["t"]);
}

#[test]
fn a_sink_of_many_partitions_causes_syncs_at_a_bounded_rate() {
    let mut harness = Harness::as_if_replicated(&[("log.dirs", "/a"), ("klamm.sync.rate", "5")]);
    harness.create_topic("t", 30, &[]);
    let partitions = Vec::from_iter(0..30);
    for partition in &partitions {
        append(&mut harness, "t", *partition);
    }
    let sink = harness.send_as(
        CLIENT,
        "klamm-connect",
        12,
        &fetch_of(&[("t", &partitions)], (0, -1)),
    );
    for expected in [21, 26] {
        let synced = (0..30).filter(|partition| harness.log_of("t", *partition).recovery_point() > 0);
        assert_eq!(synced.count(), expected);
        harness.pass_ms(250);
    }
    assert!(!harness.first_records(sink).is_empty());
}

#[test]
fn a_hung_sync_stalls_its_directory_once_a_sink_waits_for_it() {
    let mut harness = Harness::as_if_replicated(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, "t", 0);
    harness.stall_io_queues();
    harness.pass_ms(12_000);
    assert!(harness.whole_snapshot().storage_health.stalled.is_empty());
    harness.send_as(CLIENT, "klamm-connect", 12, &fetch_of(&[("t", &[0])], (0, -1)));
    harness.pass_ms(2_000);
    assert_eq!(harness.whole_snapshot().storage_health.stalled.len(), 1);
}
