//! The coordinator as a whole, through its public interface: readable scripts, and random histories.

mod classic_bounds;
mod consumer_bounds;
mod consumer_history;
mod consumers;
mod history;
mod script;
mod shares;
mod streams;
mod streams_history;
mod world;

use bytes::Bytes;
use klamm_protocol::ErrorCode;
use klamm_protocol::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use klamm_protocol::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup};
use klamm_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use klamm_protocol::record::Batch;

use crate::coordinator::group::{GroupCoordinatorConfig, GroupRequest, GroupResponse};
use crate::coordinator::partitions::{LoadedLog, PartitionLifecycle};

/// Runs 150 random histories, or that of `GROUP_SEED=n` alone.
fn for_each_seed(run: impl Fn(u64) + std::panic::RefUnwindSafe) {
    let seeds = match std::env::var("GROUP_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => (0..150).collect(),
    };
    for seed in seeds {
        let outcome = std::panic::catch_unwind(|| run(seed));
        assert!(outcome.is_ok(), "failed with GROUP_SEED={seed}");
    }
}

fn written_bytes(world: &world::World) -> usize {
    world.logs.values().flatten().map(Batch::size).sum()
}

#[test]
fn a_missing_group_is_told_from_one_of_another_kind() {
    let groups = [(
        "g".into(),
        super::state::Group::empty("g".into(), None, &Default::default()),
    )]
    .into();
    let message = |id: &'static str| super::administration::not_found(&groups, &id.into(), "share");
    assert_eq!(&*message("g"), "Group g is not a share group.");
    assert_eq!(&*message("h"), "Group h not found.");
}

/// A group may be large, and its members come back one by one.
#[test]
fn a_returning_member_causes_no_larger_write_than_its_request() {
    let config = GroupCoordinatorConfig {
        initial_rebalance_delay_ms: 0,
        ..GroupCoordinatorConfig::default()
    };
    let mut world = world::World::new(config, 1);
    let large = Bytes::from(vec![b'x'; 100_000]);
    let join = JoinGroupRequest {
        group_id: "g".into(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        group_instance_id: Some("one".into()),
        protocol_type: "other".into(),
        protocols: vec![JoinGroupRequestProtocol {
            name: "p".into(),
            metadata: Bytes::from_static(b"small"),
        }],
        ..Default::default()
    };
    world.submit("c", 9, GroupRequest::JoinGroup(join.clone()));
    world.pass_ms(0);
    let group = world.coordinator.groups().next().expect("it was joined");
    let group = group.classic().unwrap();
    let (generation_id, member_id) = (group.generation, group.leader.clone().unwrap());
    let assignment = SyncGroupRequestAssignment {
        member_id: member_id.clone(),
        assignment: large,
    };
    let sync = SyncGroupRequest {
        group_id: "g".into(),
        generation_id,
        member_id,
        protocol_type: Some("other".into()),
        protocol_name: Some("p".into()),
        assignments: vec![assignment],
        ..Default::default()
    };
    world.submit("c", 5, GroupRequest::SyncGroup(sync));
    let before = written_bytes(&world);
    assert!(before > 100_000, "{:?}", world.responses);
    for _ in 0..300 {
        world.submit("c", 9, GroupRequest::JoinGroup(join.clone()));
    }
    let written = written_bytes(&world) - before;
    assert!(written < 300 * 1_000, "{written}");
    let reloaded = world.reloaded();
    let [now, later] = [&world, &reloaded].map(|world| {
        world
            .coordinator
            .groups()
            .next()
            .unwrap()
            .classic()
            .unwrap()
            .to_record()
    });
    assert_eq!(now, later);
}

#[test]
fn offsets_wait_for_the_write_that_proves_the_leadership() {
    let mut world = world::World::new(GroupCoordinatorConfig::default(), 1);
    let partition = world.coordinator.partition_of("g");
    let fetch = |world: &mut world::World| {
        for _ in 0..3 {
            world.coordinator.prove_leadership(world.now, partition);
        }
        let group = OffsetFetchRequestGroup {
            group_id: "g".into(),
            ..Default::default()
        };
        let request = OffsetFetchRequest {
            groups: vec![group; 3],
            ..Default::default()
        };
        world.submit("c", 8, GroupRequest::OffsetFetch(request));
        (world.unanswered.len(), world.records().len())
    };
    world.held = true;
    assert_eq!(fetch(&mut world), (1, 1), "one record for all groups");
    world.release();
    assert!(world.unanswered.is_empty());

    // The ISR becomes too small for any commit.
    world.held = true;
    assert_eq!([fetch(&mut world), fetch(&mut world)], [(1, 2), (2, 3)]);
    world.coordinator.waive_proofs(partition);
    world.settle();
    assert!(world.unanswered.is_empty());

    // The broker is cut off, and later learns of its successor.
    assert_eq!(fetch(&mut world), (1, 4));
    world.coordinator.partitions.unload(partition);
    world.settle();
    let Some((_, GroupResponse::OffsetFetch(response))) = world.responses.pop() else {
        panic!("no answer");
    };
    assert_eq!(response.groups[0].error_code, ErrorCode::NOT_COORDINATOR);
    assert_eq!(world.reloaded().coordinator.groups().count(), 0);
}

#[test]
fn a_superseded_load_is_ignored() {
    let mut world = world::World::new(GroupCoordinatorConfig::default(), 1);
    let active_partitions = &mut world.coordinator.partitions;
    let early = active_partitions.start_loading(3);
    let late = active_partitions.start_loading(3);
    active_partitions.finish_loading(world.now, early, LoadedLog::default());
    assert!(
        !active_partitions.load_failed(early),
        "it does not count any more"
    );
    assert!(
        active_partitions.load_failed(late),
        "the later one is still loading"
    );
    active_partitions.finish_loading(world.now, late, LoadedLog::default());
    assert!(
        !active_partitions.load_failed(late),
        "nor does one that has failed"
    );
}
