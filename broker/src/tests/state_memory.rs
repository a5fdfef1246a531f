//! What clients make the broker remember borrows free memory, then makes way if it is idle, and only then is refused.

use klamm_protocol::messages::add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnTopic};
use klamm_protocol::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use klamm_protocol::messages::delete_groups::DeleteGroupsRequest;
use klamm_protocol::messages::describe_transactions::DescribeTransactionsRequest;
use klamm_protocol::messages::end_txn::EndTxnRequest;
use klamm_protocol::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use klamm_protocol::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_protocol::{ErrorCode, Records};

use super::log::{delete_topic, fetch, partitions_of, produce};
use super::transactions::{self, OLD};
use super::{CLIENT, Harness, expect_response, groups};
use crate::base::limits::PRODUCER_RETRY_MS;
use crate::control_plane::metrics::MetricsSnapshot;
use crate::{ConnectionId, Event};

/// The partitions of the internal topics leave nothing to borrow. The shares have room for 187 producers, 81
/// transactional ids, and some twenty groups or members.
const LIMIT_BYTES: usize = 1 << 20;

/// Under this limit, each share is half as large again, and 156 KiB are free.
const LENDING_LIMIT_BYTES: usize = 3 << 19;

fn restart_with(mut harness: Harness, name: &str, value: usize) -> Harness {
    harness.settings.push((name.to_owned(), value.to_string()));
    harness.restart()
}

fn restart_with_limit(harness: Harness) -> Harness {
    restart_with(harness, "klamm.memory.bytes", LIMIT_BYTES)
}

fn take_snapshot(harness: &Harness) -> MetricsSnapshot {
    let mut snapshot = MetricsSnapshot::default();
    harness.state_machines.node.collect_metrics(&mut snapshot);
    snapshot
}

fn used_bytes(harness: &Harness, state: &str) -> usize {
    let all = take_snapshot(harness).state_usage;
    all.iter().find(|usage| usage.state == state).unwrap().used_bytes
}

/// Sends a producer's first batch, whose record is `age_ms` old. Returns its offset.
fn write_first_batch(harness: &mut Harness, producer: i64, partition: i32, age_ms: i64) -> i64 {
    try_first_batch(harness, producer, partition, age_ms).unwrap()
}

fn try_first_batch(
    harness: &mut Harness,
    producer: i64,
    partition: i32,
    age_ms: i64,
) -> Result<i64, ErrorCode> {
    harness.pass_ms(1);
    let mut builder = BatchBuilder::new(Compression::None);
    builder.producer(1_000_000 + producer, 0, 0);
    builder.append(harness.now.unix_ms - age_ms, None, Some(b"x"));
    let request = produce(-1, &[(partition, Records::from(builder.finish().to_bytes()))]);
    let response = partitions_of(harness.call(9, &request)).remove(0);
    match response.error_code {
        ErrorCode::NONE => Ok(response.base_offset),
        code => Err(code),
    }
}

#[test]
fn the_oldest_producers_of_all_logs_are_forgotten_and_new_ones_wait_for_recent_ones() {
    let mut harness = restart_with_limit(transactions::broker());
    for producer in 0..150 {
        write_first_batch(&mut harness, producer, 0, 0);
    }
    harness.pass_ms(PRODUCER_RETRY_MS);
    // These producers are newer, although their records are older. The second round is of retries.
    for producer in (0..150).chain(0..150) {
        assert_eq!(write_first_batch(&mut harness, producer, 1, 3_600_000), producer);
    }
    assert_eq!(write_first_batch(&mut harness, 149, 0, 0), 149);
    assert_eq!(write_first_batch(&mut harness, 0, 0, 0), 150, "it is forgotten");
    let is_reported = |harness: &Harness| {
        let mut usages = take_snapshot(harness).state_usage.into_iter();
        usages.any(|usage| usage.state == "producers" && usage.capacity_bytes.is_some())
    };
    assert!(!is_reported(&harness));

    let refused = (150..500)
        .find(|producer| try_first_batch(&mut harness, *producer, 1, 0).is_err())
        .unwrap();
    assert!((185..195).contains(&refused), "{refused}");
    assert_eq!(
        try_first_batch(&mut harness, refused, 1, 0),
        Err(ErrorCode::NOT_ENOUGH_REPLICAS)
    );
    for producer in 0..refused {
        assert_eq!(
            write_first_batch(&mut harness, producer, 1, 0),
            producer,
            "a retry is recognised"
        );
    }
    assert!(is_reported(&harness) && !take_snapshot(&harness).forgets_recent_producers);
    harness.pass_ms(PRODUCER_RETRY_MS + 10_000);
    assert_eq!(write_first_batch(&mut harness, refused, 1, 0), refused);
    assert_eq!(
        write_first_batch(&mut harness, 149, 0, 0),
        149,
        "a quiet log keeps its last producers"
    );
    delete_topic(&mut harness);
    assert_eq!(used_bytes(&harness, "producers"), 0);
}

#[test]
fn a_recovered_log_with_too_many_producers_keeps_the_newest_and_its_open_transaction() {
    let mut harness = transactions::broker();
    let transactional = transactions::init(&mut harness);
    transactions::add(&mut harness, transactional, &[0]);
    transactions::append(&mut harness, OLD, transactional, (0, 0), "open");
    for producer in 1..500 {
        write_first_batch(&mut harness, producer, 0, 0);
    }
    assert_eq!(
        write_first_batch(&mut harness, 1, 0, 0),
        1,
        "without a limit, all stay"
    );
    let mut harness = restart_with_limit(harness);
    assert_eq!(write_first_batch(&mut harness, 400, 0, 0), 400);
    // These producers are recent, so they keep the reserve beyond the share too.
    assert!(used_bytes(&harness, "producers") <= LIMIT_BYTES / 16 + LIMIT_BYTES / 64);
    assert!(take_snapshot(&harness).forgets_recent_producers);
    assert_eq!(transactions::last_stable_offset(&mut harness, 0), 0);
    transactions::end(&mut harness, OLD, transactional, true);
    assert_eq!(transactions::last_stable_offset(&mut harness, 0), 501);
}

fn commit_offset(harness: &mut Harness, group: &str, partition: i32, offset: i64) -> ErrorCode {
    let mut request = groups::commit(offset);
    request.group_id = group.to_owned().into();
    request.topics[0].partitions[0].partition_index = partition;
    expect_response!(OffsetCommit, harness.call(7, &request)).topics[0].partitions[0].error_code
}

fn join_consumer_group(harness: &mut Harness, group: &str, member: usize) -> ErrorCode {
    send_join(harness, group, member).error_code
}

fn send_join(harness: &mut Harness, group: &str, member: usize) -> ConsumerGroupHeartbeatResponse {
    let request = ConsumerGroupHeartbeatRequest {
        group_id: group.to_owned().into(),
        member_id: member.to_string().into(),
        rebalance_timeout_ms: 1_000,
        subscribed_topic_names: Some(vec!["t".into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    expect_response!(ConsumerGroupHeartbeat, harness.call(1, &request))
}

#[test]
fn offsets_above_their_share_are_loaded_whole_and_move_on_while_new_ones_are_refused() {
    let mut harness = transactions::broker();
    let names: Vec<String> = (1..=60).map(|length| "g".repeat(length)).collect();
    for name in &names {
        assert_eq!(commit_offset(&mut harness, name, 0, 0), ErrorCode::NONE);
    }
    let before = used_bytes(&harness, "groups");
    let mut harness = restart_with_limit(harness);
    assert_eq!(used_bytes(&harness, "groups"), before);
    for name in &names {
        assert_eq!(commit_offset(&mut harness, name, 0, 7), ErrorCode::NONE);
    }
    assert_eq!(groups::fetch_committed(&mut harness), Ok(7));
    for group in ["g", "new"] {
        assert_eq!(
            commit_offset(&mut harness, group, 1, 0),
            ErrorCode::INVALID_COMMIT_OFFSET_SIZE
        );
    }
    let refusal = send_join(&mut harness, "new", 0);
    assert_eq!(refusal.error_code, ErrorCode::GROUP_MAX_SIZE_REACHED);
    assert!(refusal.error_message.unwrap().contains("klamm.memory.bytes"));
    let groups_names = names.into_iter().map(Into::into).collect();
    harness.call(2, &DeleteGroupsRequest { groups_names });
    assert_eq!(used_bytes(&harness, "groups"), 0);
    assert_eq!(commit_offset(&mut harness, "new", 1, 0), ErrorCode::NONE);
}

#[test]
fn groups_borrow_free_memory_also_from_idle_transactional_ids() {
    let mut harness = restart_with(transactions::broker(), "klamm.memory.bytes", LENDING_LIMIT_BYTES);
    use_up_ids(&mut harness, 0..350);
    assert!(
        knows_id(&mut harness, "0"),
        "the ids have three times their share"
    );
    let groups = (0..100).filter(|group| commit_offset(&mut harness, &group.to_string(), 0, 0).is_none());
    assert!(groups.count() > 30);
    assert!(used_bytes(&harness, "groups") > LENDING_LIMIT_BYTES / 16 + 8_192);
    assert!(used_bytes(&harness, "transactional_ids") <= LENDING_LIMIT_BYTES / 32);
    assert!(!knows_id(&mut harness, "0") && knows_id(&mut harness, "349"));
}

#[test]
fn groups_without_members_and_offsets_make_way_for_new_ones() {
    let mut harness = restart_with_limit(transactions::broker());
    assert_eq!(commit_offset(&mut harness, "g", 0, 7), ErrorCode::NONE);
    for group in (0..100).map(|number| number.to_string()) {
        assert_eq!(join_consumer_group(&mut harness, &group, 0), ErrorCode::NONE);
        let leave = ConsumerGroupHeartbeatRequest {
            group_id: group.into(),
            member_id: "0".into(),
            member_epoch: -1,
            ..Default::default()
        };
        harness.call(1, &leave);
    }
    assert_eq!(groups::fetch_committed(&mut harness), Ok(7));
}

#[test]
fn new_members_are_refused_until_others_have_gone() {
    let mut harness = restart_with_limit(transactions::broker());
    let admitted = (0..100)
        .filter(|member| join_consumer_group(&mut harness, "g", *member).is_none())
        .count();
    assert!((20..30).contains(&admitted), "{admitted}");
    assert_eq!(
        join_consumer_group(&mut harness, "g", 0),
        ErrorCode::NONE,
        "it is a member"
    );
    let request = JoinGroupRequest {
        group_id: "classic".into(),
        session_timeout_ms: 10_000,
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol::default()],
        ..Default::default()
    };
    let join_classic =
        |harness: &mut Harness| expect_response!(JoinGroup, harness.call(5, &request)).error_code;
    assert_eq!(join_classic(&mut harness), ErrorCode::GROUP_MAX_SIZE_REACHED);
    harness.pass_ms(60_000);
    assert_eq!(join_classic(&mut harness), ErrorCode::MEMBER_ID_REQUIRED);
}

fn init_producer(harness: &mut Harness, id: usize) -> InitProducerIdResponse {
    let request = InitProducerIdRequest {
        transactional_id: Some(id.to_string().into()),
        transaction_timeout_ms: 10_000,
        ..Default::default()
    };
    expect_response!(InitProducerId, harness.call(4, &request))
}

fn knows_id(harness: &mut Harness, id: &'static str) -> bool {
    let request = DescribeTransactionsRequest {
        transactional_ids: vec![id.into()],
    };
    let response = expect_response!(DescribeTransactions, harness.call(0, &request));
    response.transaction_states[0].error_code.is_none()
}

/// Takes these ids one after the other, as Flink does.
fn use_up_ids(harness: &mut Harness, ids: std::ops::Range<usize>) {
    for id in ids {
        harness.pass_ms(1);
        assert_eq!(init_producer(harness, id).error_code, ErrorCode::NONE);
    }
}

fn broker_that_keeps_ids() -> Harness {
    restart_with(
        transactions::broker(),
        "transactional.id.expiration.ms",
        604_800_000,
    )
}

#[test]
fn the_oldest_idle_ids_are_forgotten_and_those_in_use_are_not() {
    let mut harness = restart_with_limit(transactions::broker());
    let producer = transactions::init(&mut harness);
    transactions::add(&mut harness, producer, &[0]);
    let connection = ConnectionId(99);
    harness.connect(connection);
    let request = InitProducerIdRequest {
        transactional_id: Some("connected".into()),
        transaction_timeout_ms: 10_000,
        ..Default::default()
    };
    harness.send_as(connection, "test", 4, &request);
    let of_registry = InitProducerIdRequest {
        transactional_id: Some("klamm-registry".into()),
        ..request
    };
    harness.call(4, &of_registry);
    use_up_ids(&mut harness, 0..200);
    let known = ["x", "connected", "0", "110", "125", "199"].map(|id| knows_id(&mut harness, id));
    assert_eq!(known, [true, true, false, false, true, true]);
    let snapshot = take_snapshot(&harness);
    assert!(snapshot.forgets_recent_transactional_ids);
    let mut usages = snapshot.state_usage.iter();
    let ids = usages.find(|usage| usage.state == "transactional_ids").unwrap();
    assert!(
        ids.used_bytes * 4 < ids.capacity_bytes.unwrap() * 3,
        "no alarm says that ids will be refused"
    );
    harness.event(Event::Disconnected(connection));
    use_up_ids(&mut harness, 200..205);
    assert!(!knows_id(&mut harness, "connected"));
    assert!(knows_id(&mut harness, "klamm-registry"));
    transactions::end(&mut harness, OLD, producer, true);
    let mut harness = restart_with(harness, "klamm.memory.bytes", 0);
    assert!(!knows_id(&mut harness, "0") && knows_id(&mut harness, "204"));
}

#[test]
fn a_repeated_commit_succeeds_within_the_timeout_and_is_fenced_once_its_id_is_forgotten() {
    let mut harness = restart_with_limit(transactions::broker());
    let producer = transactions::init(&mut harness);
    transactions::add(&mut harness, producer, &[0]);
    transactions::end(&mut harness, OLD, producer, true);
    let commit = |harness: &mut Harness| transactions::try_end(harness, OLD, producer, true).err();
    use_up_ids(&mut harness, 0..200);
    assert_eq!(commit(&mut harness), None);
    harness.now.unix_ms += 3_600_000;
    use_up_ids(&mut harness, 200..400);
    assert_eq!(commit(&mut harness), Some(ErrorCode::PRODUCER_FENCED));
    let mut harness = restart_with(harness, "klamm.memory.bytes", 0);
    assert_eq!(commit(&mut harness), Some(ErrorCode::PRODUCER_FENCED));
    harness.now.unix_ms += 8 * 86_400_000;
    assert_eq!(
        commit(&mut harness),
        Some(ErrorCode::INVALID_PRODUCER_ID_MAPPING),
        "as in Kafka"
    );
}

#[test]
fn an_id_whose_transaction_has_just_ended_is_not_forgotten_for_a_new_one() {
    let mut harness = restart_with_limit(transactions::broker());
    let mut refusal = None;
    for id in 0..100 {
        let producer = init_producer(&mut harness, id);
        if !producer.error_code.is_none() {
            refusal = Some(producer.error_code);
            break;
        }
        let add = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: id.to_string().into(),
            v3_and_below_producer_id: producer.producer_id,
            v3_and_below_producer_epoch: producer.producer_epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: "t".into(),
                partitions: vec![0],
            }],
            ..Default::default()
        };
        harness.call(3, &add);
        let end = EndTxnRequest {
            transactional_id: id.to_string().into(),
            producer_id: producer.producer_id,
            producer_epoch: producer.producer_epoch,
            committed: true,
        };
        assert_eq!(
            expect_response!(EndTxn, harness.call(3, &end)).error_code,
            ErrorCode::NONE
        );
        harness.pass_ms(1);
    }
    assert_eq!(refusal, Some(ErrorCode::POLICY_VIOLATION));
    assert!(knows_id(&mut harness, "0"));
    harness.pass_ms(PRODUCER_RETRY_MS);
    assert_eq!(init_producer(&mut harness, 100).error_code, ErrorCode::NONE);
    assert!(!knows_id(&mut harness, "0"));
}

#[test]
fn a_coordinator_that_loads_too_many_ids_keeps_the_newest_of_all_its_partitions() {
    let mut harness = transactions::broker();
    use_up_ids(&mut harness, 0..700);
    let mut harness = restart_with_limit(harness);
    harness.pass_ms(1_000);
    assert!(used_bytes(&harness, "transactional_ids") <= LIMIT_BYTES / 32);
    for id in ["630", "641", "652", "663", "674", "685", "699"] {
        assert!(knows_id(&mut harness, id), "{id}");
    }
    assert!(!knows_id(&mut harness, "610"));
}

#[test]
fn with_an_explicit_expiry_new_ids_are_refused_and_new_transactions_wait_for_open_ones() {
    let mut harness = broker_that_keeps_ids();
    assert!((0..150).all(|id| init_producer(&mut harness, id).error_code.is_none()));
    let mut harness = restart_with_limit(harness);
    assert_eq!(
        init_producer(&mut harness, 150).error_code,
        ErrorCode::POLICY_VIOLATION
    );
    let begin = |harness: &mut Harness, id: usize| {
        let producer = init_producer(harness, id);
        assert_eq!(producer.error_code, ErrorCode::NONE);
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: id.to_string().into(),
            v3_and_below_producer_id: producer.producer_id,
            v3_and_below_producer_epoch: producer.producer_epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: "t".into(),
                partitions: vec![0, 1],
            }],
            ..Default::default()
        };
        let response = expect_response!(AddPartitionsToTxn, harness.call(3, &request));
        response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
    };
    assert_eq!(
        (0..150).filter(|id| begin(&mut harness, *id).is_none()).count(),
        23
    );
    assert_eq!(begin(&mut harness, 149), ErrorCode::CONCURRENT_TRANSACTIONS);
    harness.pass_ms(30_000);
    assert_eq!(used_bytes(&harness, "open_transactions"), 0);
    assert_eq!(begin(&mut harness, 149), ErrorCode::NONE);
}

#[test]
fn a_service_gets_its_transactional_id_after_applications_have_filled_the_share() {
    let mut harness = restart_with_limit(broker_that_keeps_ids());
    assert!((0..150).any(|id| init_producer(&mut harness, id).error_code == ErrorCode::POLICY_VIOLATION));
    let request = InitProducerIdRequest {
        transactional_id: Some("klamm-registry".into()),
        transaction_timeout_ms: 10_000,
        ..Default::default()
    };
    let sent = harness.send_as(CLIENT, "klamm-registry", 4, &request);
    let response = expect_response!(InitProducerId, harness.take_response(sent).unwrap());
    assert_eq!(response.error_code, ErrorCode::NONE);
}

#[test]
fn a_consumer_whose_fetch_has_no_memory_to_wait_is_paused() {
    let mut harness = restart_with_limit(transactions::broker());
    for number in 2..300 {
        harness.connect(ConnectionId(number));
        harness.send_as(ConnectionId(number), "test", 11, &fetch(0, 500, 1));
        assert!(number > 100 || harness.held.is_empty());
    }
    assert!(matches!(harness.held.last(), Some((_, 500))));
}

#[test]
fn partitions_beyond_what_they_can_borrow_need_an_explicit_maximum() {
    let mut harness = restart_with_limit(Harness::new(&[]));
    harness.create_topic("t", 64, &[]);
    assert_eq!(harness.try_create_topic("u", 1, &[]), ErrorCode::POLICY_VIOLATION);
    restart_with(harness, "klamm.max.partitions", 65).create_topic("u", 1, &[]);
}
