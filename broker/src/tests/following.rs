//! The node beside a second broker, whose part the test plays.

mod idle;
mod pipeline;
mod slow_disk;

use bytes::Bytes;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::alter_partition::{self, AlterPartitionRequest};
use klamm_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::messages::broker_heartbeat::BrokerHeartbeatRequest;
use klamm_protocol::messages::broker_registration::{BrokerRegistrationRequest, Feature, Listener};
use klamm_protocol::messages::create_topics::CreatableReplicaAssignment;
use klamm_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::messages::fetch::{
    EpochEndOffset, FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData,
};
use klamm_protocol::record::{BatchBuilder, Batches, Compression};
use klamm_protocol::{ErrorCode, Message, Records, Uuid, frame};
use klamm_storage::LogKey;
use klamm_storage::sys::memory::Fault;

use super::log::{append, fetch, fetched};
use super::settings::alter;
use super::{CLIENT, Harness, batch, create_topic_request, expect_response};
use crate::connection::pipeline::is_pipelined;
use crate::control_plane::metrics::{MetricsSnapshot, RecordTimestamps};
use crate::peers::{Channel, PeerRequest, PeerResponse};
use crate::{Event, IoQueueId, RequestId, codec};

/// Sends a request of a broker to the controller.
pub(super) fn tell<M: Message>(harness: &mut Harness, version: i16, request: &M) {
    let parts = frame::encode_request(M::SCHEMA.key.unwrap(), version, 5, None, request).unwrap();
    let inbound = codec::nodes::decode(Bytes::from(parts.concat()).slice(4..)).unwrap();
    let (connection, sequence) = (CLIENT, harness.sequence);
    harness.sequence += 1;
    harness.event(Event::Request(RequestId { connection, sequence }, inbound));
}

/// Registers broker 2, and returns its epoch.
pub(super) fn register(harness: &mut Harness) -> i64 {
    let broker_epoch = register_fenced(harness, Uuid([2; 16]));
    let heartbeat = BrokerHeartbeatRequest {
        broker_id: 2,
        broker_epoch,
        current_metadata_offset: broker_epoch,
        ..Default::default()
    };
    tell(harness, 1, &heartbeat);
    broker_epoch
}

/// Registers a process of broker 2 that sends no heartbeat.
fn register_fenced(harness: &mut Harness, incarnation_id: Uuid) -> i64 {
    let request = registration(harness, incarnation_id);
    tell(harness, 4, &request);
    let image = harness.state_machines.node.image();
    image.broker(BrokerId(2)).unwrap().epoch
}

fn registration(harness: &Harness, incarnation_id: Uuid) -> BrokerRegistrationRequest {
    let features = harness.state_machines.node.image().features.iter();
    let features = features.map(|(name, level)| (name.clone(), *level));
    let features = features.map(|(name, level)| Feature {
        name,
        min_supported_version: level,
        max_supported_version: level,
    });
    BrokerRegistrationRequest {
        broker_id: 2,
        incarnation_id,
        listeners: vec![Listener {
            name: "PLAINTEXT".into(),
            host: "two".into(),
            port: 9092,
            security_protocol: 0,
        }],
        features: features.collect(),
        log_dirs: vec![Uuid([2; 16])],
        ..Default::default()
    }
}

/// A node that follows broker 2 in `t-0`, and is not in sync.
fn follower() -> Harness {
    follower_with(&[])
}

fn follower_with(settings: &[(&str, &str)]) -> Harness {
    let mut harness = Harness::new(&[&[("broker.session.timeout.ms", "60000")], settings].concat());
    register(&mut harness);
    idle::create(&mut harness, "t", 1, &[2, 1]);
    shrink_isr_to(&mut harness, BrokerId(2));
    harness
}

/// Shrinks the ISR of `t-0` to its leader. The leader epoch and the partition epoch must be 0.
fn shrink_isr_to(harness: &mut Harness, leader: BrokerId) {
    let node = &harness.state_machines.node;
    let (broker_id, broker_epoch) = (leader.0, node.image().broker(leader).unwrap().epoch);
    let alone = alter_partition::PartitionData {
        new_isr_with_epochs: vec![alter_partition::BrokerState {
            broker_id,
            broker_epoch,
        }],
        ..Default::default()
    };
    let shrink = AlterPartitionRequest {
        broker_id,
        broker_epoch,
        topics: vec![alter_partition::TopicData {
            topic_id: node.topic_id("t").0,
            partitions: vec![alone],
            ..Default::default()
        }],
    };
    tell(harness, 3, &shrink);
}

/// Responds to the probes of the follower without any delay. It then takes its link for a fast one, and sends single Fetches.
fn respond_to_probes(harness: &mut Harness) {
    while let Some(at) = harness
        .sent
        .iter()
        .position(|call| call.channel == Channel::Replica)
        && let PeerRequest::Fetch(request) = &harness.sent[at].request
        && request.session_epoch == -1
        && is_pipelined(request)
    {
        let call = harness.sent.remove(at);
        let response = PeerResponse::Fetch(FetchResponse::default());
        harness.event(Event::Reply(call.reply(Ok(response))));
    }
}

/// Responds to the follower's fetch. Returns the offset that it asks for next, if it names the partition.
fn respond(harness: &mut Harness, data: PartitionData) -> Option<i64> {
    harness.pass_ms(200);
    respond_to_probes(harness);
    let at = harness
        .sent
        .iter()
        .position(|call| call.channel == Channel::Replica);
    let call = harness.sent.remove(at.unwrap());
    let response = FetchResponse {
        session_id: 1,
        responses: vec![FetchableTopicResponse {
            topic_id: harness
                .state_machines
                .node
                .image()
                .topic_by_name("t")
                .unwrap()
                .id
                .0,
            partitions: vec![data],
            ..Default::default()
        }],
        ..Default::default()
    };
    harness.event(Event::Reply(call.reply(Ok(PeerResponse::Fetch(response)))));
    harness.pass_ms(300);
    harness.sent.iter().find_map(|call| match &call.request {
        PeerRequest::Fetch(request) => Some(request.topics.first()?.partitions[0].fetch_offset),
        _ => None,
    })
}

/// A response with a batch of two records.
fn two_records(base_offset: i64, leader_epoch: i32) -> PartitionData {
    let mut batch = Batches::new(batch(&["a", "b"]).to_bytes())
        .next()
        .unwrap()
        .unwrap();
    batch.assign(base_offset, leader_epoch);
    PartitionData {
        records: Some(Records::from(batch.to_bytes())),
        ..Default::default()
    }
}

#[test]
fn a_broker_that_is_more_than_one_release_behind_cannot_register() {
    let mut harness = Harness::new(&[]);
    let mut request = registration(&harness, Uuid([2; 16]));
    // 0.3.0 and 0.4.0 register it.
    request.features.push(Feature {
        name: "klamm.replica.pipeline".into(),
        min_supported_version: 0,
        max_supported_version: 1,
    });
    tell(&mut harness, 4, &request);
    assert!(harness.state_machines.node.image().broker(BrokerId(2)).is_none());
    register(&mut harness);
}

#[test]
fn a_follower_that_gets_no_closer_to_its_leader_is_reported() {
    let stuck = |harness: &Harness| {
        let mut snapshot = MetricsSnapshot::new(RecordTimestamps::new());
        while harness.state_machines.node.collect_metrics(&mut snapshot) {}
        snapshot.stuck_replicas.into_iter().collect::<Vec<_>>()
    };
    for (gain, expected) in [(1, vec![]), (-1, vec![(BrokerId(2), 1)])] {
        let mut harness = follower_with(&[("replica.lag.time.max.ms", "2000")]);
        for round in 0..12 {
            let data = PartitionData {
                high_watermark: 100 + (2 - gain) * round,
                ..two_records(2 * round, 0)
            };
            assert_eq!(respond(&mut harness, data), Some(2 * round + 2));
        }
        assert_eq!(stuck(&harness), expected);
    }
}

#[test]
fn a_follower_that_ends_at_the_leaders_start_and_inside_its_first_batch_starts_anew() {
    let mut harness = follower();
    assert_eq!(respond(&mut harness, two_records(0, 0)), Some(2));
    let first = PartitionData {
        log_start_offset: 2,
        high_watermark: 3,
        ..two_records(1, 0)
    };
    assert_eq!(respond(&mut harness, first), Some(3));
}

#[test]
fn a_follower_fetches_anew_when_a_truncation_ends_before_the_offset_asked_for() {
    let mut harness = follower();
    assert_eq!(respond(&mut harness, two_records(0, 0)), Some(2));
    assert_eq!(respond(&mut harness, two_records(2, 0)), Some(4));
    let inside = PartitionData {
        diverging_epoch: EpochEndOffset {
            epoch: 0,
            end_offset: 3,
        },
        ..Default::default()
    };
    harness.stall_io_queues();
    assert_eq!(respond(&mut harness, inside), Some(3));
    harness.resume_io_queues();
    assert_eq!(respond(&mut harness, PartitionData::default()), Some(2));
}

#[test]
fn a_follower_that_starts_anew_during_a_truncation_does_not_count_the_records_that_go() {
    let mut harness = follower();
    assert_eq!(respond(&mut harness, two_records(0, 0)), Some(2));
    assert_eq!(respond(&mut harness, two_records(2, 0)), Some(4));
    let diverged = PartitionData {
        diverging_epoch: EpochEndOffset {
            epoch: 0,
            end_offset: 2,
        },
        ..Default::default()
    };
    let behind = PartitionData {
        error_code: ErrorCode::OFFSET_OUT_OF_RANGE,
        log_start_offset: 4,
        ..Default::default()
    };
    harness.stall_io_queues();
    assert_eq!(respond(&mut harness, diverged), Some(2));
    assert_eq!(respond(&mut harness, behind), None);
    harness.resume_io_queues();
    assert_eq!(respond(&mut harness, PartitionData::default()), Some(4));
    assert_eq!(respond(&mut harness, two_records(4, 0)), Some(6));
}

#[test]
fn a_follower_forgets_a_wrong_epoch_with_its_last_record() {
    let mut harness = follower();
    assert_eq!(respond(&mut harness, two_records(0, 7)), Some(2));
    let deleted = PartitionData {
        log_start_offset: 2,
        high_watermark: 2,
        ..Default::default()
    };
    assert_eq!(respond(&mut harness, deleted), Some(2));
    assert_eq!(respond(&mut harness, two_records(2, 0)), Some(4));
}

/// The leader responds to a DeleteRecords once its followers report the new start.
#[test]
fn a_follower_reports_its_new_start_only_once_that_is_synced() {
    let reported = |harness: &Harness| {
        harness.sent.iter().find_map(|call| match &call.request {
            PeerRequest::Fetch(request) => Some(request.topics.first()?.partitions[0].log_start_offset),
            _ => None,
        })
    };
    let mut harness = follower();
    assert_eq!(respond(&mut harness, two_records(0, 0)), Some(2));
    let deleted = PartitionData {
        log_start_offset: 1,
        high_watermark: 2,
        ..Default::default()
    };
    harness.stall_io_queues();
    respond(&mut harness, deleted.clone());
    assert_eq!(reported(&harness), Some(0));
    let is_brief = |call: &crate::peers::PeerCall| matches!(&call.request, PeerRequest::Fetch(fetch) if fetch.max_wait_ms < 100);
    assert!(
        harness.sent.iter().any(is_brief),
        "the next fetch is to report the sync soon"
    );
    harness.resume_io_queues();
    respond(&mut harness, deleted);
    assert_eq!(reported(&harness), Some(1));
}

#[test]
fn a_follower_is_warned_of_missed_tombstones_before_its_epoch_is_known() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    let changed = alter(&mut harness, 2, "t", "cleanup.policy", Some("compact"));
    assert_eq!(changed, ErrorCode::NONE);
    let mut harness = harness.restart();
    let mut request = fetch(0, 0, 1);
    request.topics[0].topic_id = harness
        .state_machines
        .node
        .image()
        .topic_by_name("t")
        .unwrap()
        .id
        .0;
    request.topics[0].topic = "".into();
    let is_warned = [-1, 2].map(|replica_id| {
        request.replica_state.replica_id = replica_id;
        fetched(harness.call(15, &request)).responses[0].partitions[0]
            .extension
            .lacks_expirable
    });
    assert_eq!(is_warned, [false, true]);
}

/// The Fetch of broker 2, whose log of `t-0` has these offsets and ends with a record of `last_epoch`.
fn follower_fetch(harness: &Harness, log: std::ops::Range<i64>, last_epoch: i32) -> FetchRequest {
    let image = harness.state_machines.node.image();
    let mut request = fetch(log.end, 0, 1);
    request.replica_state.replica_id = 2;
    request.replica_state.replica_epoch = image.broker(BrokerId(2)).unwrap().epoch;
    let topic = &mut request.topics[0];
    (topic.topic_id, topic.topic) = (image.topic_by_name("t").unwrap().id.0, "".into());
    topic.partitions[0].log_start_offset = log.start;
    topic.partitions[0].last_fetched_epoch = last_epoch;
    request
}

/// The response to a [`follower_fetch`].
fn copy(harness: &mut Harness, log: std::ops::Range<i64>, last_epoch: i32) -> PartitionData {
    let request = follower_fetch(harness, log, last_epoch);
    fetched(harness.call(15, &request)).responses[0].partitions[0].clone()
}

#[test]
fn the_waiting_fetch_of_a_killed_follower_does_not_speak_for_its_next_process() {
    let mut harness = Harness::new(&[("broker.session.timeout.ms", "2000")]);
    register(&mut harness);
    idle::create(&mut harness, "t", 1, &[1, 2]);
    let mut request = follower_fetch(&harness, 0..0, -1);
    request.session_epoch = 0;
    request.session_id = fetched(harness.call(15, &request)).session_id;
    (request.session_epoch, request.max_wait_ms, request.topics) = (1, 10_000, Vec::new());
    let waiting = harness.send(15, &request);
    harness.pass_ms(3_000);
    let broker_epoch = register_fenced(&mut harness, Uuid([3; 16]));
    assert_ne!(broker_epoch, request.replica_state.replica_epoch);
    copy(&mut harness, 0..0, -1);
    assert!(harness.take_response(waiting).is_none());
    harness.pass_ms(7_000);
    assert!(harness.take_response(waiting).is_some());
    let node = &harness.state_machines.node;
    let key = LogKey {
        topic_id: node.topic_id("t"),
        partition: 0,
    };
    let followers = &node.replicas().replica(&key).unwrap().followers;
    assert!(!followers.is_in_sync(BrokerId(2)));
    assert!(followers.has_reached(BrokerId(2), broker_epoch, 0));
}

#[test]
fn a_follower_gets_a_record_while_the_leader_syncs_it() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("flush.messages", "1")]);
    register(&mut harness);
    assign(&mut harness);
    harness.stall_io_queues();
    let produce = harness.send(9, &super::log::produce(-1, &[(0, batch(&["x"]))]));
    let writes = std::mem::take(&mut harness.stalled);
    harness.stall_io_queues();
    for (io_queue, jobs) in writes {
        harness.event(Event::IoQueue(
            io_queue,
            klamm_storage::io_queue::run(&harness.fs, jobs),
        ));
    }
    let copied = copy(&mut harness, 0..0, -1);
    assert!(!copied.records.unwrap().is_empty());
    assert_eq!(copy(&mut harness, 0..1, 0).high_watermark, 0);
    assert!(harness.take_response(produce).is_none());
    harness.resume_io_queues();
    assert!(harness.take_response(produce).is_some());
}

#[test]
fn an_added_follower_syncs_only_if_it_is_to_be_the_only_replica() {
    for (replicas, synced_end) in [(vec![1], 1), (vec![1, 2], 0)] {
        let mut harness = Harness::new(&[("broker.session.timeout.ms", "60000")]);
        register(&mut harness);
        let mut request = create_topic_request("t", -1, &[]);
        request.topics[0].replication_factor = -1;
        request.topics[0].assignments = vec![CreatableReplicaAssignment {
            partition_index: 0,
            broker_ids: vec![2],
        }];
        harness.call(7, &request);
        assign_to(&mut harness, replicas);
        let mut builder = BatchBuilder::new(Compression::None);
        builder.append(1_700_000_000_000, None, Some(b"row"));
        let mut batch = builder.finish();
        batch.assign(0, 0);
        let data = PartitionData {
            records: Some(Records::from(batch.to_bytes())),
            ..Default::default()
        };
        assert_eq!(respond(&mut harness, data), Some(1));
        let node = &harness.state_machines.node;
        let key = LogKey {
            topic_id: node.topic_id("t"),
            partition: 0,
        };
        assert_eq!(
            node.replicas().replica(&key).unwrap().log.recovery_point(),
            synced_end
        );
    }
}

/// Makes brokers 1 and 2 the replicas of `t-0`.
fn assign(harness: &mut Harness) {
    assign_to(harness, vec![1, 2]);
}

fn assign_to(harness: &mut Harness, replicas: Vec<i32>) {
    let request = AlterPartitionReassignmentsRequest {
        timeout_ms: 1_000,
        topics: vec![ReassignableTopic {
            name: "t".into(),
            partitions: vec![ReassignablePartition {
                partition_index: 0,
                replicas: Some(replicas),
            }],
        }],
        ..Default::default()
    };
    let response = expect_response!(AlterPartitionReassignments, harness.call(0, &request));
    assert_eq!(response.responses[0].partitions[0].error_code, ErrorCode::NONE);
}

#[test]
fn a_broker_copies_a_partition_only_once_the_leader_knows_of_its_replica() {
    let mut harness = Harness::new(&[("broker.session.timeout.ms", "60000")]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    register(&mut harness);
    let early = copy(&mut harness, 0..0, -1);
    assert_eq!(early.error_code, ErrorCode::UNKNOWN_LEADER_EPOCH);
    assign(&mut harness);
    assert!(!copy(&mut harness, 0..0, -1).records.unwrap().is_empty());
}

#[test]
fn a_follower_whose_last_epoch_the_leader_has_forgotten_is_sent_behind_the_start() {
    for has_agreed in [false, true] {
        let mut harness = Harness::new(&[("broker.session.timeout.ms", "60000")]);
        harness.create_topic("t", 1, &[]);
        append(&mut harness, &["a", "b"]);
        let mut harness = harness.restart();
        append(&mut harness, &["c"]);
        register(&mut harness);
        assign(&mut harness);
        if has_agreed {
            assert_eq!(copy(&mut harness, 0..2, 0).diverging_epoch.epoch, -1);
        }
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic {
                name: "t".into(),
                partitions: vec![DeleteRecordsPartition {
                    partition_index: 0,
                    offset: 2,
                }],
            }],
            timeout_ms: 0,
        };
        harness.send(2, &request);
        harness.pass_ms(10);
        let response = copy(&mut harness, 0..2, 0);
        assert_eq!(response.log_start_offset, 2);
        assert_eq!(
            response.diverging_epoch.end_offset,
            if has_agreed { -1 } else { 1 }
        );
    }
}

#[test]
fn an_isr_change_counts_as_failed_only_if_the_controller_refuses_it() {
    for is_overtaken in [false, true] {
        let mut harness = idle::beside_another(&[("replica.lag.time.max.ms", "1000")]);
        idle::create(&mut harness, "t", 1, &[1, 2]);
        // The leader does not learn of a change that the controller cannot commit yet.
        harness.stalled.insert(IoQueueId::METADATA, Vec::new());
        if is_overtaken {
            shrink_isr_to(&mut harness, BrokerId(1));
        }
        harness.pass_ms(2_000);
        harness.resume_io_queues();
        let mut snapshot = MetricsSnapshot::new(RecordTimestamps::new());
        while harness.state_machines.node.collect_metrics(&mut snapshot) {}
        assert_eq!(snapshot.changes.isr_shrinks, 1);
        assert_eq!(snapshot.failed_isr_updates, u64::from(is_overtaken));
    }
}

#[test]
fn a_resignation_is_no_failed_isr_change() {
    let mut harness = idle::beside_another(&[("log.dirs", "/a,/b")]);
    idle::create(&mut harness, "t", 2, &[1, 2]);
    harness.pass_ms(1_000);
    // Partition 1 is in the directory without the metadata log.
    harness.disk.fail_call(harness.disk.calls(), Fault::Io);
    harness.send(9, &super::log::produce(-1, &[(1, batch(&["x"]))]));
    harness.pass_ms(1_000);
    let mut snapshot = MetricsSnapshot::new(RecordTimestamps::new());
    while harness.state_machines.node.collect_metrics(&mut snapshot) {}
    let topic = harness.state_machines.node.image().topic_by_name("t").unwrap();
    assert_eq!(topic.partitions[1].leader, BrokerId(2));
    assert_eq!(snapshot.failed_isr_updates, 0);
}
