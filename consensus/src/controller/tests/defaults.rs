//! What follows the cluster as it is: the defaults of replicas, their growth, and the choice of a leader.

use klamm_storage::LogKey;

use super::*;
use crate::min_isr::MIN_ISR_FEATURE;
use crate::reports::GrowthReport;
use crate::reports::{COMMIT_SYNC_FEATURE, SyncedRun};
use crate::snapshot::{decode_image, encode_image};
use crate::tests::AnyConfig;

/// A controller without settings.
struct NoSettings;

impl ConfigRules for NoSettings {
    fn is_list(&self, _: &ConfigResource, _: &str) -> bool {
        false
    }

    fn default_value(&self, _: &ConfigResource, _: &str) -> Option<String> {
        None
    }

    fn check(&self, resource: &ConfigResource, configs: &Configs, changed: &[&str]) -> Result<(), ApiError> {
        AnyConfig.check(resource, configs, changed)
    }

    fn is_set(&self, _: &str) -> bool {
        false
    }
}

impl World {
    /// Brokers 1 and up, which register these values of `min.insync.replicas`.
    fn with_min_isr(values: &[i16]) -> World {
        let mut world = World::new(0);
        world.controller.rules = Arc::new(NoSettings);
        (1..).zip(values).for_each(|(id, value)| world.join(id, *value));
        world
    }

    fn join(&mut self, id: i32, min_isr: i16) {
        let mut request = registration(id, 1, -1);
        request.features = vec![
            (MIN_ISR_FEATURE.into(), 0, min_isr),
            (COMMIT_SYNC_FEATURE.into(), 0, 0),
        ];
        self.submit(ControllerRequest::RegisterBroker(request));
        assert_eq!(self.heartbeat(id, false), "active");
    }

    fn create_with_factor(&mut self, name: &str, replication_factor: i16) {
        let topics = vec![NewTopic {
            name: name.to_owned().into(),
            partitions: 1,
            replication_factor,
            ..NewTopic::default()
        }];
        self.submit(ControllerRequest::CreateTopics {
            topics,
            validate_only: false,
        });
    }

    /// Broker 1 reports these sizes, brokers 2 and up their room, and the controller adds replicas.
    fn grow(&mut self, sizes: &[(&str, u64)], room: &[u64]) {
        let key = |name: &str| LogKey {
            topic_id: self.image.topic_by_name(name).unwrap().id,
            partition: 0,
        };
        let partitions = sizes.iter().map(|(name, bytes)| (key(name), *bytes)).collect();
        let reports = &mut self.sessions.growth_reports;
        reports.entry(BrokerId(1)).or_default().partitions = partitions;
        for (id, room_bytes) in (2..).zip(room.iter().copied()) {
            let partitions = Vec::new();
            reports.insert(
                BrokerId(id),
                GrowthReport {
                    room_bytes,
                    partitions,
                },
            );
        }
        self.task(ControllerTask::Grow);
    }

    fn sorted_replicas(&self, topic: &str) -> Vec<i32> {
        let mut replicas = Vec::from_iter(self.partition(topic).replicas.iter().map(|id| id.0));
        replicas.sort_unstable();
        replicas
    }
}

#[test]
fn the_default_factor_is_the_number_of_brokers_up_to_three() {
    for (brokers, factor) in [(1, 1), (2, 2), (3, 3), (4, 3)] {
        let mut world = World::with_min_isr(&vec![0; brokers]);
        world.create_with_factor("t", -1);
        assert_eq!(world.partition("t").replicas.len(), factor);
        assert_eq!(world.image.default_replication_factor(), factor);
    }
}

#[test]
fn only_topics_without_a_chosen_factor_and_those_of_parts_grow() {
    let mut world = World::with_min_isr(&[0]);
    world.create_with_factor("default", -1);
    world.create_with_factor("chosen", 1);
    world.create_with_factor("_schemas", 1);
    world.create("assigned", &[1], &[]);
    assert_eq!(world.image.growing_partitions(3).count(), 0);
    world.join(2, 0);
    world.join(3, 0);
    let (restored, _) = decode_image(encode_image(&world.image, Default::default())).unwrap();
    assert_eq!(restored.growing_partitions(3).count(), 2);
    let topics = ["default", "chosen", "_schemas", "assigned"];
    world.grow(&topics.map(|name| (name, 10)), &[100, 100]);
    assert_eq!(topics.map(|name| world.sorted_replicas(name).len()), [3, 1, 3, 1]);
    for name in ["default", "_schemas"] {
        assert_eq!(world.alter(name, 1, &[1, 2, 3]), 0);
    }
    assert!(world.image.following.is_empty());
}

#[test]
fn replicas_are_added_only_where_they_fit_beside_those_that_are_being_copied() {
    let mut world = World::with_min_isr(&[0]);
    world.create_with_factor("first", -1);
    world.create_with_factor("second", -1);
    world.join(2, 0);
    world.join(3, 0);
    world.grow(&[("first", 60)], &[100, 50]);
    assert_eq!(world.sorted_replicas("first"), [1, 2]);
    world.grow(&[("first", 60), ("second", 45)], &[100, 50]);
    assert_eq!(world.sorted_replicas("second"), [1, 3]);
}

#[test]
fn a_topic_stops_growing_once_a_user_cancels_an_addition() {
    for name in ["t", "_schemas"] {
        let mut world = World::with_min_isr(&[0]);
        world.create_with_factor(name, -1);
        world.join(2, 0);
        world.grow(&[(name, 1)], &[100]);
        assert_eq!(world.reassign(name, None), 0);
        world.image = decode_image(encode_image(&world.image, Default::default()))
            .unwrap()
            .0;
        world.grow(&[(name, 1)], &[100]);
        assert_eq!(world.sorted_replicas(name), [1]);
    }
}

#[test]
fn the_default_of_min_isr_follows_the_replicas_and_is_not_stored() {
    let mut world = World::with_min_isr(&[0, 0, 0]);
    world.create("two", &[1, 2], &[]);
    world.create("two-set", &[1, 2], &[("min.insync.replicas", "2")]);
    world.create("three", &[1, 2, 3], &[]);
    assert_eq!(world.image.configs(&ConfigResource::Topic("two".into())), None);
    world.fence(3);
    world.fence(2);
    assert_eq!(world.show("two"), "leader 1 of 1,2 isr 1 E0 P1");
    assert_eq!(world.show("three"), "leader 1 of 1,2,3 isr 1 elr 2 E0 P2");
    // A controller of 0.5.0 leaves this state without the setting too.
    assert_eq!(world.show("two-set"), "leader 1 of 1,2 isr 1 elr 2 E0 P1");
    let minima = ["two", "three", "two-set"].map(|topic| world.partition(topic).safe_min_isr());
    assert_eq!(minima, [1, 2, 2]);
}

#[test]
fn no_replica_is_eligible_if_any_broker_would_commit_without_it() {
    for (values, elr) in [
        ([1, 1, 1], &[][..]),
        ([2, 2, 1], &[]),
        ([2, 2, 2], &[2]),
        ([3, 3, 0], &[2]),
        ([3, 3, 3], &[2, 3]),
    ] {
        let mut world = World::with_min_isr(&values);
        world.create("t", &[1, 2, 3], &[]);
        world.fence(3);
        world.fence(2);
        assert_eq!(world.partition("t").elr(), ids(elr), "{values:?}");
    }
}

#[test]
fn a_replica_that_sends_heartbeats_is_elected_before_one_that_is_silent() {
    let mut world = World::new(3);
    world.create("t", &[1, 2, 3], &[]);
    world.create("preferred", &[2, 3], &[]);
    assert_eq!(world.alter("preferred", 2, &[3]), ErrorCode::NEW_LEADER_ELECTED.0);
    assert_eq!(world.alter("preferred", 3, &[3, 2]), 0);
    (0..30).for_each(|_| world.sessions.tick());
    world.heartbeat(3, false);
    world.fence(1);
    assert_eq!(world.show("t"), "leader 3 of 1,2,3 isr 2,3 E1 P1");
    assert_eq!(world.elect(ElectionType::Preferred, "preferred"), 80);
    world.heartbeat(2, false);
    assert_eq!(world.elect(ElectionType::Preferred, "preferred"), 0);
}

#[test]
fn a_power_cut_is_no_loss_for_the_only_replica_if_its_broker_has_synced_its_commits() {
    for (has_synced, epoch) in [(true, 2), (false, 1 + crate::LOSS_EPOCH_STEP)] {
        let mut world = if has_synced {
            World::with_min_isr(&[0])
        } else {
            World::new(1)
        };
        world.create("t", &[1], &[]);
        world.fence(1);
        world.sessions.forget(BrokerId(1));
        let synced = Some(SyncedRun {
            broker_epoch: world.image.broker(BrokerId(1)).unwrap().epoch,
            topics: Some(Vec::new()),
        });
        world.submit(ControllerRequest::RegisterBroker(BrokerRegistration {
            synced,
            ..registration(1, 2, -1)
        }));
        world.heartbeat(1, false);
        assert_eq!(world.partition("t").leader_epoch, epoch);
    }
}
