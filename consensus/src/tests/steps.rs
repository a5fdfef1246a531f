//! Large changes: each step is bounded, the steps together give what one decision would, and a successor finishes them.

use super::*;
use crate::controller::BrokerSessions;
use crate::image::PartitionState;
use crate::snapshot::ImageEncoder;

/// The default of [`ConfigRules::step_partitions`].
const STEP: usize = 1_000;
const BROKERS: [i32; 6] = [1, 2, 3, 4, 5, 6];
const TOPICS: usize = 4;
const TOPIC_PARTITIONS: i32 = 900;

/// One controller and six brokers in three racks: 1 and 2, 3 and 4, 5 and 6. A partition has a replica in each rack.
struct Cluster {
    disk: Disk,
    machine: MetadataStateMachine,
    /// The brokers that send heartbeats.
    alive: Vec<i32>,
}

impl Cluster {
    fn new() -> Cluster {
        let disk = Disk::default();
        let mut cluster = Cluster {
            machine: disk.start(1),
            disk,
            alive: BROKERS.to_vec(),
        };
        cluster.commit();
        for id in BROKERS {
            cluster.submit(register_broker(BrokerId(id), 1, -1));
        }
        let replicas = |index: i32| {
            (0..3)
                .map(|rack| BrokerId(1 + (index + rack) % 3 * 2 + index / 3 % 2))
                .collect()
        };
        let topic = |number| NewTopic {
            name: format!("t{number}").into(),
            partitions: -1,
            replication_factor: -1,
            assignments: (0..TOPIC_PARTITIONS)
                .map(|index| (index, replicas(index)))
                .collect(),
            configs: vec![("min.insync.replicas".into(), Some("3".into()))],
        };
        cluster.submit(ControllerRequest::CreateTopics {
            topics: (0..TOPICS).map(topic).collect(),
            validate_only: false,
        });
        assert_eq!(cluster.image().topic_count(), TOPICS);
        cluster
    }

    fn image(&self) -> Arc<MetadataImage> {
        Arc::clone(self.machine.image())
    }

    /// Commits what the controller has proposed in one event, and checks that it is no more than a step may do.
    fn commit(&mut self) {
        self.disk.write(&mut self.machine, true, &mut Random::new(1));
        let mut changed = 0;
        for PublishedImage { image, delta, .. } in self.machine.take_published() {
            changed += delta
                .topics
                .values()
                .map(|topic| image.changed_partitions(topic).len())
                .sum::<usize>();
            for broker in image.brokers().filter(|broker| !broker.is_active()) {
                assert_eq!(
                    image.broker_load(broker.id).in_sync,
                    0,
                    "a successor would not finish this"
                );
            }
        }
        // A part of a request may begin with the last of the budget.
        assert!(changed < 2 * STEP, "{changed} partitions changed at once");
    }

    fn step(&mut self) {
        self.machine.step();
        self.commit();
    }

    fn finish_steps(&mut self) {
        while self.machine.is_between_steps() {
            self.step();
        }
    }

    fn submit(&mut self, request: ControllerRequest) -> ControllerResponse {
        self.machine.take_responses();
        self.step();
        self.machine.request(0, request);
        self.commit();
        self.finish_steps();
        let [(_, response)] = self.machine.take_responses().try_into().expect("one response");
        response
    }

    fn heartbeat_of(&self, id: i32) -> BrokerHeartbeat {
        BrokerHeartbeat {
            broker_id: BrokerId(id),
            broker_epoch: self.image().broker(BrokerId(id)).unwrap().epoch,
            metadata_index: self.machine.applied_at().index,
            wants_fence: false,
            wants_stop: false,
            lost_directory_ids: Vec::new(),
            full_directory_ids: Vec::new(),
            replicas: Vec::new(),
            growth: None,
        }
    }

    fn send_heartbeat(&mut self, id: i32) {
        self.machine
            .request(1, ControllerRequest::Heartbeat(self.heartbeat_of(id)));
    }

    fn tick(&mut self) {
        if self.machine.ticks.is_multiple_of(10) {
            self.alive
                .clone()
                .into_iter()
                .for_each(|id| self.send_heartbeat(id));
            self.commit();
        }
        self.machine.tick();
        self.commit();
    }

    #[track_caller]
    fn tick_until(&mut self, most: usize, is_done: impl Fn(&Cluster) -> bool) {
        for _ in 0..most {
            if is_done(self) {
                return;
            }
            self.tick();
        }
        panic!("nothing came of it in {most} ticks");
    }

    /// The first rack falls silent, and the controller takes the first step of fencing it.
    fn lose_rack(&mut self) {
        self.alive = BROKERS.to_vec();
        (0..11).for_each(|_| self.tick());
        self.alive.drain(..2);
        self.tick_until(40, |cluster| cluster.machine.is_between_steps());
    }

    /// The first rack is fenced, and gets back into all ISRs.
    fn lose_and_regain_rack(&mut self) {
        self.lose_rack();
        self.finish_steps();
        self.alive = BROKERS.to_vec();
        self.tick_until(20, |cluster| cluster.fenced().is_empty());
        let image = self.image();
        for leader in image.brokers() {
            let changes = image.partitions_on(leader.id).filter_map(|key| {
                let partition = image
                    .partition(key)
                    .filter(|partition| partition.leader == leader.id)?;
                Some(IsrChange {
                    topic_id: key.topic_id,
                    partition: key.partition,
                    leader_epoch: partition.leader_epoch,
                    partition_epoch: partition.partition_epoch,
                    isr: partition.replicas.iter().map(|id| (*id, -1)).collect(),
                    is_recovering: false,
                })
            });
            self.submit(ControllerRequest::AlterIsr {
                broker_id: leader.id,
                broker_epoch: leader.epoch,
                changes: changes.collect(),
            });
        }
        assert_eq!(self.image().displaced_count(), 1_200);
    }

    fn restart_controller(&mut self) {
        self.machine = self.disk.start(2);
        self.disk.write(&mut self.machine, true, &mut Random::new(1));
        self.machine.take_published();
    }

    fn fenced(&self) -> Vec<i32> {
        let image = self.image();
        let fenced = image.brokers().filter(|broker| broker.fenced);
        fenced.map(|broker| broker.id.0).collect()
    }

    fn partitions(&self) -> Vec<PartitionState> {
        self.image()
            .topics()
            .flat_map(|topic| topic.partitions.clone())
            .collect()
    }

    /// Checks that a request, in its steps, leaves the same partitions as it does in one decision.
    #[track_caller]
    fn check_like_one_decision(&mut self, request: ControllerRequest) -> [ControllerResponse; 2] {
        let before = self.image();
        let mut sessions = BrokerSessions::new(&before, 30);
        let next_index = self.machine.applied_at().index + 1;
        let whole = controller().decide(
            &before,
            &mut sessions,
            request.clone(),
            next_index,
            &mut Random::new(1),
        );
        let response = self.submit(request);
        assert!(
            !before.topics().eq(whole.image.topics()),
            "the request changes nothing"
        );
        assert!(self.image().topics().eq(whole.image.topics()));
        [response, whole.response]
    }
}

#[test]
fn a_lost_rack_is_fenced_in_steps_with_its_leaders_first_and_one_change_for_each_partition() {
    let mut cluster = Cluster::new();
    cluster.lose_rack();
    let leaders = |cluster: &Cluster| [1, 2].map(|id| cluster.image().broker_load(BrokerId(id)).leaders);
    cluster.step();
    assert_eq!(leaders(&cluster), [0, 0]);
    assert!(cluster.fenced().is_empty());
    cluster.finish_steps();
    assert_eq!(cluster.fenced(), [1, 2]);
    for partition in cluster.partitions() {
        assert!(
            partition.leader.0 > 2 && partition.isr.len() == 2 && partition.partition_epoch == 1,
            "{partition:?}"
        );
    }
    let image = cluster.image();
    let (rebuilt, _) = decode_image(encode_image(&image, cluster.machine.applied_at())).unwrap();
    assert!(rebuilt == *image, "the index is that of a new image");
}

#[test]
fn a_successor_finishes_a_fencing() {
    let mut cluster = Cluster::new();
    cluster.lose_rack();
    cluster.restart_controller();
    cluster.tick_until(40, |cluster| cluster.fenced() == [1, 2]);
    assert!(
        cluster
            .partitions()
            .iter()
            .all(|partition| partition.partition_epoch == 1)
    );
}

#[test]
fn a_broker_that_is_being_fenced_gets_no_partition_and_stays_if_it_returns() {
    let mut cluster = Cluster::new();
    cluster.lose_rack();
    let topics = vec![NewTopic {
        name: "new".into(),
        partitions: -1,
        replication_factor: -1,
        assignments: vec![(0, vec![BrokerId(1), BrokerId(3)])],
        configs: Vec::new(),
    }];
    let validate_only = false;
    cluster.machine.request(
        0,
        ControllerRequest::CreateTopics {
            topics,
            validate_only,
        },
    );
    cluster.send_heartbeat(2);
    cluster.commit();
    assert_eq!(
        cluster.image().topic_by_name("new").unwrap().partitions[0].isr,
        [BrokerId(3)]
    );
    cluster.finish_steps();
    assert_eq!(cluster.fenced(), [1]);
    assert!(cluster.image().broker_load(BrokerId(2)).leaders > 0);
}

#[test]
fn a_shutdown_a_failed_disk_a_restart_and_an_unregistration_take_steps_with_the_same_result() {
    let mut cluster = Cluster::new();
    cluster.check_like_one_decision(ControllerRequest::Heartbeat(BrokerHeartbeat {
        wants_stop: true,
        ..cluster.heartbeat_of(1)
    }));
    assert!(cluster.image().broker(BrokerId(1)).unwrap().stopping);
    let directories = cluster.image().broker(BrokerId(2)).unwrap().directory_ids.clone();
    cluster.check_like_one_decision(ControllerRequest::Heartbeat(BrokerHeartbeat {
        lost_directory_ids: directories.clone(),
        ..cluster.heartbeat_of(2)
    }));
    assert_eq!(
        cluster.image().broker(BrokerId(2)).unwrap().lost_directory_ids,
        directories
    );
    let [response, _] = cluster.check_like_one_decision(register_broker(BrokerId(3), 2, -1));
    assert_eq!(
        response,
        ControllerResponse::RegisterBroker(cluster.image().broker(BrokerId(3)).unwrap().epoch)
    );
    let broker_id = BrokerId(4);
    let [response, _] = cluster.check_like_one_decision(ControllerRequest::UnregisterBroker { broker_id });
    assert_eq!(response, ControllerResponse::UnregisterBroker);
}

#[test]
fn large_requests_take_steps_with_the_same_result_and_response() {
    let mut cluster = Cluster::new();
    cluster.lose_and_regain_rack();
    let image = cluster.image();
    let reordered = image.topics().flat_map(|topic| {
        (0..).zip(&topic.partitions).map(|(index, partition)| {
            let replicas = partition.replicas.iter().rev().copied().collect();
            (topic.name.clone(), index, Some(replicas))
        })
    });
    let topics = image.topics().map(|topic| TopicRef {
        name: Some(topic.name.clone()),
        id: TopicId::default(),
    });
    for request in [
        ControllerRequest::Reassign {
            may_resize: false,
            partitions: reordered.collect(),
        },
        ControllerRequest::ElectLeaders {
            election: ElectionType::Preferred,
            partitions: None,
        },
        ControllerRequest::DeleteTopics {
            topics: topics.collect(),
        },
    ] {
        let [response, whole] = cluster.check_like_one_decision(request);
        assert!(response == whole);
    }
}

#[test]
fn a_new_minimum_isr_clears_eligible_replicas_in_steps() {
    let mut cluster = Cluster::new();
    cluster.lose_rack();
    cluster.finish_steps();
    let [response, whole] = cluster.check_like_one_decision(ControllerRequest::AlterConfigs {
        edits: vec![ConfigEdits {
            resource: ConfigResource::Broker(None),
            edit: ConfigEdit::Replace(vec![("min.insync.replicas".into(), Some("1".into()))]),
        }],
        validate_only: false,
    });
    assert_eq!(response, whole);
}

#[test]
fn all_leaders_return_in_one_round_even_if_the_controller_changes() {
    for is_replaced in [false, true] {
        let mut cluster = Cluster::new();
        cluster.lose_and_regain_rack();
        cluster.tick_until(6_100, |cluster| cluster.image().displaced_count() < 1_200);
        assert!(cluster.image().displaced_count() > 0);
        if is_replaced {
            // It reads the whole log at its start, so it needs a snapshot from before the leaders returned.
            let at = cluster.machine.applied_at();
            let before = LogPosition {
                index: at.index - 2,
                ..at
            };
            cluster.disk.snapshot = Some(encode_image(&cluster.disk.replayed(before.index), before));
            cluster.restart_controller();
        }
        cluster.tick_until(50, |cluster| cluster.image().displaced_count() == 0);
    }
}

#[test]
fn a_busy_controller_fences_nobody_for_that_time() {
    let mut cluster = Cluster::new();
    BROKERS.into_iter().for_each(|id| cluster.send_heartbeat(id));
    cluster.commit();
    cluster.alive.clear();
    for _ in 0..40 {
        cluster.machine.advance_clock(400);
        cluster.tick();
    }
    assert!(
        !cluster.machine.is_between_steps() && cluster.fenced().is_empty(),
        "it had no time to read heartbeats"
    );
    // The responses wait for an entry that the disk is slow to write.
    cluster.machine.request(0, register_broker(BrokerId(7), 1, -1));
    (1..=6).for_each(|id| cluster.send_heartbeat(id));
    (0..40).for_each(|_| cluster.machine.tick());
    cluster.commit();
    assert_eq!(cluster.fenced(), [7]);
    for _ in 0..400 {
        cluster.machine.advance_clock(400);
        cluster.tick();
    }
    assert_eq!(
        cluster.fenced().len(),
        7,
        "a controller that is always busy fences in the end"
    );
}

#[test]
fn a_snapshot_is_the_same_whether_it_is_encoded_in_chunks_or_at_once() {
    let cluster = Cluster::new();
    let at = cluster.machine.applied_at();
    let mut encoder = ImageEncoder::new(cluster.image(), at);
    encoder.encode_chunk();
    assert!(!encoder.is_done);
    (0..=TOPICS).for_each(|_| encoder.encode_chunk());
    assert!(encoder.finish() == encode_image(&cluster.image(), at));
}
