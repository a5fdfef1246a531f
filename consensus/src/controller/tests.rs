//! Several brokers under one controller: leaders, ISRs and epochs. Unless the text says otherwise, the expected
//! results are those of Kafka 4.4 (`ReplicationControlManager`, `BrokerHeartbeatManager`).

use std::fmt::Write as _;

use klamm_protocol::{Str, Uuid};

use super::*;
use crate::request::{BrokerHeartbeat, BrokerRegistration, ElectionType, FeatureUpdate, IsrChange, NewTopic};
use crate::tests::controller;

struct World {
    controller: Controller,
    image: MetadataImage,
    sessions: BrokerSessions,
    random: Random,
    index: u64,
}

fn registration(id: i32, incarnation: u8, previous_epoch: i64) -> BrokerRegistration {
    BrokerRegistration {
        id: BrokerId(id),
        incarnation: Uuid([incarnation; 16]),
        endpoints: Vec::new(),
        rack: Some(format!("rack{}", id % 3).into()),
        directory_ids: vec![directory(id)],
        log_paths: vec!["/a".into(), "/b".into()],
        cordoned_paths: Vec::new(),
        previous_epoch,
        cluster_id: None,
        features: vec![("f".into(), 0, i16::try_from(id).unwrap())],
        synced: None,
        is_ready: false,
    }
}

impl World {
    /// Brokers 1 and up, all active.
    fn new(brokers: i32) -> World {
        let image = MetadataImage::default();
        let mut world = World {
            controller: controller(),
            sessions: BrokerSessions::new(&image, 30),
            image,
            random: Random::new(1),
            index: 1,
        };
        for id in 1..=brokers {
            world.start(id, 1, -1);
        }
        world
    }

    fn submit(&mut self, request: ControllerRequest) -> ControllerResponse {
        let (image, sessions) = (&self.image, &mut self.sessions);
        let decision = self
            .controller
            .decide(image, sessions, request, self.index, &mut self.random);
        self.index += decision.records.len() as u64;
        self.image = decision.image;
        decision.response
    }

    fn task(&mut self, task: ControllerTask) {
        let mut budget = StepBudget::UNLIMITED;
        let (image, sessions) = (&self.image, &mut self.sessions);
        let decided =
            self.controller
                .decide_task(image, sessions, task, self.index, &mut self.random, &mut budget);
        self.index += decided.0.len() as u64;
        self.image = decided.1;
    }

    fn register(&mut self, id: i32, incarnation: u8, previous_epoch: i64) -> Result<i64, i16> {
        let request = ControllerRequest::RegisterBroker(registration(id, incarnation, previous_epoch));
        match self.submit(request) {
            ControllerResponse::RegisterBroker(epoch) => Ok(epoch),
            ControllerResponse::Refused(refusal) => Err(refusal.code.0),
            other => panic!("{other:?}"),
        }
    }

    /// `fenced`, `active`, `stopping` or `stopped`; or an error code.
    fn heartbeat(&mut self, id: i32, wants_stop: bool) -> String {
        let epoch = self.image.broker(BrokerId(id)).map_or(-1, |broker| broker.epoch);
        let request = ControllerRequest::Heartbeat(BrokerHeartbeat {
            replicas: Vec::new(),
            growth: None,
            broker_id: BrokerId(id),
            broker_epoch: epoch,
            metadata_index: self.index - 1,
            wants_fence: false,
            wants_stop,
            lost_directory_ids: Vec::new(),
            full_directory_ids: Vec::new(),
        });
        match self.submit(request) {
            ControllerResponse::Heartbeat(response) if response.may_stop => "stopped".to_owned(),
            ControllerResponse::Heartbeat(response) if response.is_fenced => "fenced".to_owned(),
            ControllerResponse::Heartbeat(_) if wants_stop => "stopping".to_owned(),
            ControllerResponse::Heartbeat(_) => "active".to_owned(),
            ControllerResponse::Refused(refusal) => refusal.code.0.to_string(),
            other => panic!("{other:?}"),
        }
    }

    /// Registers a new incarnation and unfences it.
    fn start(&mut self, id: i32, incarnation: u8, previous_epoch: i64) {
        self.sessions.forget(BrokerId(id));
        self.register(id, incarnation, previous_epoch)
            .expect("nothing speaks against it");
        assert_eq!(self.heartbeat(id, false), "active");
    }

    fn fence(&mut self, id: i32) {
        self.sessions
            .backlog
            .add_departure(BrokerId(id), Departure::Overdue);
        self.task(ControllerTask::ContinueBacklog);
    }

    fn create(&mut self, name: &str, replicas: &[i32], configs: &[(&str, &str)]) {
        let request = ControllerRequest::CreateTopics {
            topics: vec![NewTopic {
                name: name.into(),
                partitions: -1,
                replication_factor: -1,
                assignments: vec![(0, ids(replicas))],
                configs: configs
                    .iter()
                    .map(|(n, v)| (Str::from(*n), Some(Str::from(*v))))
                    .collect(),
            }],
            validate_only: false,
        };
        let ControllerResponse::CreateTopics(results) = self.submit(request) else {
            panic!("another answer");
        };
        results[0].1.as_ref().expect("nothing speaks against it");
    }

    fn partition(&self, topic: &str) -> PartitionState {
        self.image.topic_by_name(topic).expect("it is there").partitions[0].clone()
    }

    /// `leader 1 of 1,2,3 isr 1,2 elr 3 E0 P1`, and the rarer fields if set.
    fn show(&self, topic: &str) -> String {
        let list = |ids: &[BrokerId]| {
            ids.iter()
                .map(|id| id.0.to_string())
                .collect::<Vec<_>>()
                .join(",")
        };
        let partition = self.partition(topic);
        let mut text = format!("leader {} of {}", partition.leader, list(&partition.replicas));
        for (name, ids) in [
            (" isr ", &partition.isr[..]),
            (" elr ", partition.elr()),
            (" adding ", partition.adding()),
            (" removing ", partition.removing()),
        ] {
            if !ids.is_empty() {
                write!(text, "{name}{}", list(ids)).unwrap();
            }
        }
        if partition.is_recovering {
            text += " recovering";
        }
        write!(
            text,
            " E{} P{}",
            partition.leader_epoch, partition.partition_epoch
        )
        .unwrap();
        text
    }

    /// The leader proposes an ISR; returns the error code, 0 for none.
    fn alter(&mut self, topic: &str, leader: i32, isr: &[i32]) -> i16 {
        let partition = self.partition(topic);
        self.alter_at(
            topic,
            leader,
            isr,
            (partition.leader_epoch, partition.partition_epoch),
        )
    }

    fn alter_at(&mut self, topic: &str, leader: i32, isr: &[i32], epochs: (i32, i32)) -> i16 {
        let epoch = |id: i32| self.image.broker(BrokerId(id)).map_or(-1, |broker| broker.epoch);
        let change = IsrChange {
            topic_id: self.image.topic_by_name(topic).expect("it is there").id,
            partition: 0,
            leader_epoch: epochs.0,
            partition_epoch: epochs.1,
            isr: isr.iter().map(|id| (BrokerId(*id), epoch(*id))).collect(),
            is_recovering: false,
        };
        let request = ControllerRequest::AlterIsr {
            broker_id: BrokerId(leader),
            broker_epoch: epoch(leader),
            changes: vec![change],
        };
        match self.submit(request) {
            ControllerResponse::AlterIsr(results) => results[0].2.as_ref().err().map_or(0, |code| code.0),
            other => panic!("{other:?}"),
        }
    }

    fn elect(&mut self, election: ElectionType, topic: &str) -> i16 {
        let partitions = Some(vec![(topic.into(), 0)]);
        match self.submit(ControllerRequest::ElectLeaders { election, partitions }) {
            ControllerResponse::ElectLeaders(results) => code(&results[0].2),
            other => panic!("{other:?}"),
        }
    }

    fn reassign(&mut self, topic: &str, target: Option<&[i32]>) -> i16 {
        let request = ControllerRequest::Reassign {
            may_resize: true,
            partitions: vec![(topic.into(), 0, target.map(ids))],
        };
        match self.submit(request) {
            ControllerResponse::Reassign(results) => code(&results[0].2),
            other => panic!("{other:?}"),
        }
    }
}

fn code(result: &Result<(), ApiError>) -> i16 {
    result.as_ref().err().map_or(0, |refusal| refusal.code.0)
}

fn ids(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}

fn directory(broker: i32) -> Uuid {
    Uuid([u8::try_from(200 + broker).unwrap(); 16])
}

#[test]
fn a_fence_moves_the_leader_within_the_isr_and_its_return_does_not() {
    let mut world = World::new(3);
    world.create("t", &[1, 2, 3], &[]);
    assert_eq!(world.show("t"), "leader 1 of 1,2,3 isr 1,2,3 E0 P0");
    world.fence(1);
    assert_eq!(world.show("t"), "leader 2 of 1,2,3 isr 2,3 E1 P1");
    world.fence(1);
    assert_eq!(world.show("t"), "leader 2 of 1,2,3 isr 2,3 E1 P1");
    assert_eq!(world.heartbeat(1, false), "active");
    assert_eq!(world.show("t"), "leader 2 of 1,2,3 isr 2,3 E1 P1");
    assert_eq!(world.alter("t", 2, &[2, 3, 1]), 0);
    assert_eq!(world.elect(ElectionType::Preferred, "t"), 0);
    assert_eq!(world.show("t"), "leader 1 of 1,2,3 isr 2,3,1 E2 P3");
    assert_eq!(world.elect(ElectionType::Preferred, "t"), 84);
}

#[test]
fn the_last_in_sync_replica_stays_eligible_and_leads_again() {
    let mut world = World::new(3);
    world.create("t", &[1, 2], &[]);
    world.fence(1);
    world.fence(2);
    assert_eq!(world.show("t"), "leader -1 of 1,2 elr 2 E2 P2");
    assert_eq!(world.heartbeat(1, false), "active");
    assert_eq!(
        world.show("t"),
        "leader -1 of 1,2 elr 2 E2 P2",
        "it lacks records"
    );
    assert_eq!(world.elect(ElectionType::Preferred, "t"), 80);
    assert_eq!(world.heartbeat(2, false), "active");
    assert_eq!(world.show("t"), "leader 2 of 1,2 isr 2 E3 P3");
}

#[test]
fn replicas_that_leave_below_min_isr_stay_eligible() {
    let mut world = World::new(3);
    world.create("t", &[1, 2, 3], &[("min.insync.replicas", "2")]);
    world.fence(1);
    assert_eq!(world.show("t"), "leader 2 of 1,2,3 isr 2,3 E1 P1");
    world.fence(2);
    world.fence(3);
    assert_eq!(world.show("t"), "leader -1 of 1,2,3 elr 2,3 E3 P3");
    // After a crash a broker may lack the end of its log, and is no longer eligible.
    assert_eq!(world.register(3, 2, -1), Err(101), "its session is not over");
    world.sessions.forget(BrokerId(3));
    world.register(3, 2, -1).unwrap();
    assert_eq!(world.show("t"), "leader -1 of 1,2,3 elr 2 E3 P4");
    assert_eq!(world.heartbeat(3, false), "active");
    assert_eq!(world.show("t"), "leader -1 of 1,2,3 elr 2 E3 P4");
    // After a change of the minimum, replicas that were eligible under the old one no longer are.
    let step = (
        Str::from("min.insync.replicas"),
        crate::request::ConfigOp::Set,
        Some(Str::from("2")),
    );
    world.submit(ControllerRequest::AlterConfigs {
        edits: vec![crate::request::ConfigEdits {
            resource: ConfigResource::Topic("t".into()),
            edit: crate::request::ConfigEdit::Incremental(vec![step]),
        }],
        validate_only: false,
    });
    assert_eq!(world.show("t"), "leader -1 of 1,2,3 E3 P5");
    // Now the last leader may lead like any other replica, and it is alive.
    assert_eq!(world.heartbeat(2, false), "active");
    assert_eq!(world.show("t"), "leader 3 of 1,2,3 isr 3 recovering E4 P6");
    assert_eq!(world.alter("t", 3, &[3]), 0);
    assert_eq!(world.show("t"), "leader 3 of 1,2,3 isr 3 E4 P7");
}

#[test]
fn a_single_replica_leads_on_after_a_crash() {
    let mut world = World::new(2);
    world.create("t", &[1], &[]);
    world.sessions.forget(BrokerId(1));
    world.register(1, 2, -1).unwrap();
    assert_eq!(world.show("t"), "leader -1 of 1 E1 P1");
    assert_eq!(world.heartbeat(1, false), "active");
    assert_eq!(world.show("t"), "leader 1 of 1 isr 1 E1001 P2");
}

#[test]
fn an_unclean_election_needs_consent() {
    let mut world = World::new(3);
    world.create("t", &[1, 2], &[]);
    world.create("u", &[1, 2], &[("unclean.leader.election.enable", "true")]);
    for broker in [2, 1] {
        world.fence(broker);
    }
    for broker in [2, 3] {
        assert_eq!(world.heartbeat(broker, false), "active");
    }
    assert_eq!(world.show("t"), "leader -1 of 1,2 elr 1 E1 P2");
    assert_eq!(world.show("u"), "leader 2 of 1,2 isr 2 recovering E2 P3");
    assert_eq!(world.elect(ElectionType::Unclean, "u"), 84);
    assert_eq!(world.elect(ElectionType::Unclean, "t"), 0);
    assert_eq!(world.show("t"), "leader 2 of 1,2 isr 2 recovering E2 P3");
}

#[test]
fn a_leader_that_cannot_serve_resigns_and_is_not_eligible() {
    let mut world = World::new(3);
    world.create("t", &[1, 2, 3], &[("min.insync.replicas", "3")]);
    assert_eq!(world.alter("t", 1, &[2, 3]), 108, "another leader was elected");
    assert_eq!(world.show("t"), "leader 2 of 1,2,3 isr 2,3 E1 P1");
    assert_eq!(world.alter("t", 2, &[]), 108);
    assert_eq!(world.show("t"), "leader 3 of 1,2,3 isr 3 E2 P2", "it was in sync");
    assert_eq!(world.alter("t", 3, &[]), 108);
    assert_eq!(
        world.show("t"),
        "leader -1 of 1,2,3 E3 P3",
        "nobody else has everything"
    );
}

#[test]
fn a_refused_isr_change_has_the_right_error_code() {
    let mut world = World::new(4);
    world.create("t", &[1, 2, 3], &[]);
    assert_eq!(world.alter("t", 1, &[1, 2]), 0);
    assert_eq!(world.show("t"), "leader 1 of 1,2,3 isr 1,2 E0 P1");
    for (leader, isr, epochs, expected) in [
        (1, &[1, 2, 3][..], (1, 1), 41),
        (1, &[1, 2, 3], (0, 2), 41),
        (1, &[1, 2, 3], (0, 0), 95),
        (2, &[1, 2, 3], (0, 1), 42),
        (1, &[1, 4], (0, 1), 42),
        (1, &[1, 2, 2], (0, 1), 42),
    ] {
        assert_eq!(
            world.alter_at("t", leader, isr, epochs),
            expected,
            "{leader} {isr:?} {epochs:?}"
        );
    }
    world.fence(3);
    assert_eq!(
        world.alter("t", 1, &[1, 2, 3]),
        107,
        "a fenced broker joins no ISR"
    );
    world.fence(1);
    assert_eq!(world.alter_at("t", 1, &[1], (0, 1)), 74);
    assert_eq!(world.show("t"), "leader 2 of 1,2,3 isr 2 E1 P2");
}

#[test]
fn a_broker_stops_once_it_leads_nothing_and_all_others_know() {
    let mut world = World::new(3);
    world.create("t", &[1, 2, 3], &[]);
    assert_eq!(world.heartbeat(1, true), "stopping");
    assert_eq!(world.show("t"), "leader 2 of 1,2,3 isr 2,3 E1 P1");
    assert_eq!(world.alter("t", 2, &[2, 3, 1]), 107);
    assert_eq!(
        world.heartbeat(1, true),
        "stopping",
        "the others have not read that far"
    );
    assert_eq!(
        [2, 3].map(|other| world.heartbeat(other, false)),
        ["active", "active"]
    );
    world.heartbeat(1, false);
    let waiting = world.image.broker(BrokerId(1)).unwrap();
    assert!(waiting.stopping && !waiting.fenced, "it waits for its clients");
    assert_eq!(world.heartbeat(1, true), "stopped");
    let epoch = world.image.broker(BrokerId(1)).unwrap().epoch;
    // The broker proves that it shut down cleanly, and need not wait for its old session to end.
    assert!(world.register(1, 2, epoch).is_ok());
    assert_eq!(world.show("t"), "leader 2 of 1,2,3 isr 2,3 E1 P1");
}

/// Three brokers whose leases rely on a third of the session, under a controller that has just taken office.
fn under_a_new_controller() -> World {
    let mut world = World::new(3);
    world.create("t", &[1, 2, 3], &[]);
    world.sessions = BrokerSessions::new(&world.image, 30);
    (1..=3).for_each(|id| world.sessions.cover_leases(BrokerId(id), 10));
    world
}

#[test]
fn a_new_process_on_a_brokers_disk_ends_the_sessions_of_the_unheard_with_their_leases() {
    for (disk, expected) in [(1, [false, false, true]), (4, [true; 3])] {
        let mut world = under_a_new_controller();
        world.sessions.tick();
        world.heartbeat(3, false);
        let request = BrokerRegistration {
            directory_ids: vec![directory(disk)],
            ..registration(1, 2, -1)
        };
        let response = world.submit(ControllerRequest::RegisterBroker(request));
        assert!(matches!(response, ControllerResponse::Refused(_)));
        let alive = |world: &World| [1, 2, 3].map(|id| world.sessions.is_alive(BrokerId(id)));
        (0..8).for_each(|_| world.sessions.tick());
        assert_eq!(alive(&world), [true; 3]);
        world.sessions.tick();
        assert_eq!(alive(&world), expected, "disk {disk}");
    }
}

#[test]
fn a_restarted_broker_of_a_release_without_leases_does_not_wait_for_a_long_session() {
    let mut world = World::new(1);
    world.sessions = BrokerSessions::new(&world.image, 180);
    let mut ticks = 0;
    while world.register(1, 2, -1).is_err() {
        world.sessions.tick();
        ticks += 1;
    }
    assert_eq!(ticks, 30);
}

#[test]
fn a_leader_resigns_only_for_brokers_whose_heartbeats_arrive() {
    let mut world = under_a_new_controller();
    let refused = ErrorCode::INELIGIBLE_REPLICA.0;
    world.heartbeat(2, false);
    assert_eq!(world.alter("t", 1, &[2, 3]), refused);
    (0..10).for_each(|_| world.sessions.tick());
    world.heartbeat(3, false);
    assert_eq!(world.alter("t", 1, &[2, 3]), refused);
    world.heartbeat(2, false);
    assert_eq!(world.alter("t", 1, &[2, 3]), ErrorCode::NEW_LEADER_ELECTED.0);
}

#[test]
fn a_silent_broker_is_fenced_and_a_suspected_one_sooner() {
    let mut world = World::new(3);
    for _ in 0..29 {
        world.sessions.tick();
    }
    assert_eq!(world.sessions.overdue(&world.image), None);
    world.heartbeat(2, false);
    world.sessions.tick();
    assert_eq!(world.sessions.overdue(&world.image), Some(BrokerId(1)));
    world.fence(1);
    assert_eq!(world.sessions.overdue(&world.image), Some(BrokerId(3)));
    world.fence(3);
    assert_eq!(world.sessions.overdue(&world.image), None);
    world.sessions.suspect(BrokerId(2), FenceCause::ConnectionClosed);
    for _ in 0..8 {
        world.sessions.tick();
    }
    assert_eq!(world.sessions.overdue(&world.image), Some(BrokerId(2)));
    assert_eq!(
        world.sessions.fence_cause(BrokerId(2)),
        FenceCause::ConnectionClosed
    );
    world.heartbeat(2, false);
    assert_eq!(
        world.sessions.fence_cause(BrokerId(2)),
        FenceCause::SessionTimeout
    );
}

#[test]
fn a_reassignment_ends_when_the_new_replicas_are_in_sync() {
    let mut world = World::new(5);
    world.create("t", &[1, 2], &[]);
    assert_eq!(world.reassign("t", Some(&[3, 4])), 0);
    assert_eq!(
        world.show("t"),
        "leader 1 of 3,4,1,2 isr 1,2 adding 3,4 removing 1,2 E0 P1"
    );
    assert_eq!(world.alter("t", 1, &[1, 2, 3]), 0);
    assert_eq!(
        world.alter("t", 1, &[1, 2, 3, 4]),
        108,
        "the leader was among those that go"
    );
    assert_eq!(world.show("t"), "leader 3 of 3,4 isr 3,4 E1 P3");
    assert_eq!(world.reassign("t", None), 85);
    // Cancelled half-way: the added replicas are removed again.
    assert_eq!(world.reassign("t", Some(&[4, 5])), 0);
    assert_eq!(
        world.show("t"),
        "leader 3 of 4,5,3 isr 3,4 adding 5 removing 3 E1 P4"
    );
    assert_eq!(world.reassign("t", None), 0);
    assert_eq!(world.show("t"), "leader 3 of 4,3 isr 3,4 E2 P5");
    // A change of the order alone takes effect at once, and moves no leader.
    assert_eq!(world.reassign("t", Some(&[3, 4])), 0);
    assert_eq!(world.show("t"), "leader 3 of 3,4 isr 3,4 E2 P6");
    for (target, expected) in [(&[][..], 39), (&[9], 39), (&[1, 1], 39)] {
        assert_eq!(world.reassign("t", Some(target)), expected, "{target:?}");
    }
}

#[test]
fn a_replica_in_a_lost_directory_stays_eligible_only_if_no_other_is_in_sync() {
    for (fenced, is_eligible) in [(&[2][..], false), (&[2, 1], true)] {
        let mut world = World::new(2);
        world.create("t", &[1, 2], &[("min.insync.replicas", "2")]);
        fenced.iter().for_each(|id| world.fence(*id));
        world.submit(ControllerRequest::Heartbeat(BrokerHeartbeat {
            replicas: Vec::new(),
            growth: None,
            broker_id: BrokerId(2),
            broker_epoch: world.image.broker(BrokerId(2)).unwrap().epoch,
            metadata_index: world.index,
            wants_fence: true,
            wants_stop: false,
            lost_directory_ids: vec![directory(2)],
            full_directory_ids: Vec::new(),
        }));
        assert_eq!(world.partition("t").elr().contains(&BrokerId(2)), is_eligible);
    }
}

#[test]
fn a_lost_directory_takes_its_replicas_out() {
    let mut world = World::new(2);
    world.create("t", &[1, 2], &[]);
    let broker = world.image.broker(BrokerId(1)).unwrap().clone();
    let mut heartbeat = BrokerHeartbeat {
        replicas: Vec::new(),
        growth: None,
        broker_id: BrokerId(1),
        broker_epoch: broker.epoch,
        metadata_index: world.index,
        wants_fence: false,
        wants_stop: false,
        lost_directory_ids: vec![directory(1)],
        full_directory_ids: Vec::new(),
    };
    world.submit(ControllerRequest::Heartbeat(heartbeat.clone()));
    assert_eq!(world.show("t"), "leader 2 of 1,2 isr 2 E1 P1");
    heartbeat.lost_directory_ids.clear();
    let before = world.index;
    world.submit(ControllerRequest::Heartbeat(heartbeat));
    assert_eq!(world.index, before, "it was told once");
}

#[test]
fn replicas_spread_over_racks_and_leaders_over_brokers() {
    let mut world = World::new(6);
    let topic = NewTopic {
        name: "t".into(),
        partitions: 60,
        replication_factor: 3,
        ..NewTopic::default()
    };
    world.submit(ControllerRequest::CreateTopics {
        topics: vec![topic],
        validate_only: false,
    });
    let topic = world.image.topic_by_name("t").expect("it is there").clone();
    for id in 1..=6 {
        let leaders = topic
            .partitions
            .iter()
            .filter(|p| p.leader == BrokerId(id))
            .count();
        let replicas = topic
            .partitions
            .iter()
            .filter(|p| p.replicas.contains(&BrokerId(id)))
            .count();
        assert_eq!((leaders, replicas), (10, 30), "broker {id}");
    }
    for partition in &topic.partitions {
        let mut racks: Vec<i32> = partition.replicas.iter().map(|id| id.0 % 3).collect();
        racks.sort_unstable();
        assert_eq!(racks, [0, 1, 2], "{:?}", partition.replicas);
    }
}

#[test]
fn a_feature_rises_only_as_far_as_every_broker_can_follow() {
    let mut world = World::new(3);
    let mut update = |level: i16, may_lower: bool| {
        let updates = vec![FeatureUpdate {
            name: "f".into(),
            level,
            may_lower,
        }];
        match world.submit(ControllerRequest::UpdateFeatures {
            updates,
            validate_only: false,
        }) {
            ControllerResponse::UpdateFeatures => 0,
            ControllerResponse::Refused(refusal) => refusal.code.0,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(
        [
            update(2, false),
            update(1, false),
            update(1, true),
            update(0, true)
        ],
        [95, 0, 0, 0]
    );
    assert_eq!([update(1, false), update(0, false)], [0, 95]);
    assert_eq!(world.image.features.get("f"), Some(&1));
}

#[test]
fn an_unregistered_broker_leaves_every_isr_but_not_the_assignment() {
    let mut world = World::new(3);
    world.create("t", &[1, 2], &[]);
    let leave = |id| ControllerRequest::UnregisterBroker {
        broker_id: BrokerId(id),
    };
    assert_eq!(world.submit(leave(1)), ControllerResponse::UnregisterBroker);
    assert_eq!(world.show("t"), "leader 2 of 1,2 isr 2 E1 P1");
    let ControllerResponse::Refused(refusal) = world.submit(leave(1)) else {
        panic!("it is gone already");
    };
    assert_eq!(refusal.code.0, 102);
    assert_eq!(world.heartbeat(1, false), "77");
}

#[test]
fn internal_topics_get_their_replicas_once_there_are_brokers_for_them() {
    let mut world = World::new(1);
    world.create("internal", &[1], &[]);
    world.create("t", &[1], &[]);
    world.task(ControllerTask::Grow);
    assert_eq!(world.show("internal"), "leader 1 of 1 isr 1 E0 P0");
    world.start(2, 1, -1);
    world.start(3, 1, -1);
    world.fence(3);
    world.task(ControllerTask::Grow);
    assert_eq!(world.show("internal"), "leader 1 of 1,2 isr 1 adding 2 E0 P1");
    world.heartbeat(3, false);
    world.task(ControllerTask::Grow);
    assert_eq!(
        world.show("internal"),
        "leader 1 of 1,2 isr 1 adding 2 E0 P1",
        "one move after the other"
    );
    assert_eq!(world.alter("internal", 1, &[1, 2]), 0);
    world.task(ControllerTask::Grow);
    assert_eq!(world.alter("internal", 1, &[1, 2, 3]), 0);
    world.task(ControllerTask::Grow);
    assert_eq!(world.show("internal"), "leader 1 of 1,2,3 isr 1,2,3 E0 P4");
    assert_eq!(
        world.show("t"),
        "leader 1 of 1 isr 1 E0 P0",
        "the topics of users stay as they are"
    );
}

#[test]
fn a_partition_does_not_wait_for_a_last_leader_that_has_set_its_logs_aside() {
    use klamm_storage::log_dir::set_aside::BROKER_EPOCH;
    // The other replica of the second topic is down when the third broker returns.
    for (previous_epoch, voters, leader, later) in [
        (-1, [1, 2], 3, 3),
        (BROKER_EPOCH, [1, 2], 1, 2),
        // The second broker has no vote, so it may have records that were not set aside.
        (BROKER_EPOCH, [1, 4], 3, 3),
    ] {
        let mut world = World::new(3);
        let voter = |id: i32| crate::image::Voter {
            node_id: BrokerId(id),
            raft_id: crate::quorum::raft_id(BrokerId(id), 0),
            directory_id: directory(id),
            host: Str::EMPTY,
            port: 0,
            is_learner: false,
        };
        world.image.voters = std::sync::Arc::new(voters.map(voter).to_vec());
        world.create("all", &[1, 2, 3], &[]);
        world.create("two", &[2, 3], &[]);
        world.create("one", &[3], &[]);
        world.start(1, 11, -1);
        world.start(2, 12, -1);
        world.fence(3);
        world.fence(2);
        assert_eq!(world.partition("all").last_leader(), Some(BrokerId(3)));
        world.start(3, 13, previous_epoch);
        assert_eq!(world.partition("all").leader, BrokerId(leader));
        world.start(2, 22, -1);
        assert_eq!(world.partition("two").leader, BrokerId(later));
        assert_eq!(world.partition("one").leader, BrokerId(3));
    }
}

mod defaults;
mod placement;
mod state_topics;

#[test]
fn a_new_partition_does_not_rely_on_a_full_broker_while_another_has_room() {
    let mut world = World::new(3);
    world.submit(ControllerRequest::Heartbeat(BrokerHeartbeat {
        replicas: Vec::new(),
        growth: None,
        broker_id: BrokerId(3),
        broker_epoch: world.image.broker(BrokerId(3)).unwrap().epoch,
        metadata_index: world.index - 1,
        wants_fence: false,
        wants_stop: false,
        lost_directory_ids: Vec::new(),
        full_directory_ids: vec![directory(3)],
    }));
    world.create("assigned", &[3, 1, 2], &[]);
    assert_eq!(world.show("assigned"), "leader 1 of 3,1,2 isr 1,2 E0 P0");
    world.create("only", &[3], &[]);
    assert_eq!(world.show("only"), "leader 3 of 3 isr 3 E0 P0");
    for (name, replication_factor) in [("two", 2), ("three", 3)] {
        let topic = NewTopic {
            name: name.into(),
            partitions: 6,
            replication_factor,
            assignments: Vec::new(),
            configs: Vec::new(),
        };
        world.submit(ControllerRequest::CreateTopics {
            topics: vec![topic],
            validate_only: false,
        });
        for partition in &world.image.topic_by_name(name).unwrap().partitions {
            assert!(
                partition.isr.len() == 2 && !partition.isr.contains(&BrokerId(3)),
                "{partition:?}"
            );
        }
    }
}
