//! Random requests against a disk in memory that crashes. An acknowledged change is never lost. An image is the same
//! whether it was published, replayed from the log, or replayed from a snapshot and the log after it.
//!
//! `KLAMM_SEED=n` runs that seed alone, `KLAMM_SEED=n..m` a range of seeds.

mod steps;

use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::{Str, Uuid};

use crate::api_error::ApiError;
use crate::applied::PublishedImage;
use crate::controller::{ConfigRules, Controller, TopicDefaults};
use crate::image::{ConfigResource, Configs, Endpoint, MetadataDelta, MetadataImage, Voter};
use crate::quorum::{LogEntry, LogPosition, Vote};
use crate::random::Random;
use crate::record::MetadataRecord;
use crate::replay::replay;
use crate::request::{
    BrokerHeartbeat, BrokerRegistration, ConfigEdit, ConfigEdits, ConfigOp, ControllerRequest,
    ControllerResponse, ElectionType, IsrChange, NewPartitions, NewTopic, TopicRef,
};
use crate::snapshot::{decode_image, encode_image};
use crate::state_machine::{FormationConfig, MetadataStateMachine, RecoveredState};

/// Rules that allow every setting, and treat each as a list.
pub(crate) struct AnyConfig;

impl ConfigRules for AnyConfig {
    fn is_list(&self, _: &ConfigResource, _: &str) -> bool {
        true
    }

    fn default_value(&self, _: &ConfigResource, _: &str) -> Option<String> {
        None
    }

    fn check(&self, _: &ConfigResource, _: &Configs, _: &[&str]) -> Result<(), ApiError> {
        Ok(())
    }

    fn internal_topics(&self) -> Vec<(&'static str, i16)> {
        vec![("internal", 3)]
    }
}

pub(crate) fn controller() -> Controller {
    let defaults = TopicDefaults {
        partitions: 2,
        replication_factor: 1,
    };
    Controller::new(Arc::new(AnyConfig), defaults)
}

/// The seeds to run: those that `KLAMM_SEED` names (`7`, or `100..200`), or the first ones.
pub(crate) fn seeds(many: u64) -> std::ops::Range<u64> {
    let Ok(named) = std::env::var("KLAMM_SEED") else {
        return 0..many;
    };
    let number = |text: &str| text.parse().expect("a seed is a number");
    match named.split_once("..") {
        Some((from, to)) => number(from)..number(to),
        None => number(&named)..number(&named) + 1,
    }
}

/// Any kind of request, about a handful of names.
pub(crate) fn any_request(random: &mut Random, image: &MetadataImage) -> ControllerRequest {
    let name = |random: &mut Random| {
        Str::from(["a", "b", "c.d", "c_d", "e", "", "f g"][usize::try_from(random.below(7)).unwrap()])
    };
    let validate_only = random.below(8) == 0;
    let broker = BrokerId(1 + i32::try_from(random.below(3)).unwrap());
    let epoch = image.broker(broker).map_or(-1, |b| b.epoch);
    match random.below(13) {
        0 => {
            let incarnation = u8::try_from(random.below(200)).unwrap();
            let previous_epoch = if random.below(2) == 0 { epoch } else { -1 };
            register_broker(broker, incarnation, previous_epoch)
        }
        8 | 9 => ControllerRequest::Heartbeat(BrokerHeartbeat {
            replicas: Vec::new(),
            growth: None,
            broker_id: broker,
            broker_epoch: epoch,
            metadata_index: random.below(1_000),
            wants_fence: random.below(4) == 0,
            wants_stop: random.below(4) == 0,
            lost_directory_ids: Vec::new(),
            full_directory_ids: Vec::new(),
        }),
        10 => ControllerRequest::ElectLeaders {
            election: if random.below(2) == 0 {
                ElectionType::Preferred
            } else {
                ElectionType::Unclean
            },
            partitions: None,
        },
        11 => {
            let target = (1..=3).filter(|_| random.below(2) == 0).map(BrokerId).collect();
            ControllerRequest::Reassign {
                may_resize: true,
                partitions: vec![(name(random), 0, (random.below(4) > 0).then_some(target))],
            }
        }
        12 => {
            let topic = image
                .topics()
                .next()
                .map(|topic| (topic.id, topic.partitions[0].clone()));
            let changes = topic.iter().map(|(id, partition)| IsrChange {
                topic_id: *id,
                partition: 0,
                leader_epoch: partition.leader_epoch,
                partition_epoch: partition.partition_epoch,
                isr: partition.replicas.iter().map(|id| (*id, -1)).collect(),
                is_recovering: false,
            });
            let leader = topic.as_ref().map_or(broker, |(_, partition)| partition.leader);
            ControllerRequest::AlterIsr {
                broker_id: leader,
                broker_epoch: image.broker(leader).map_or(-1, |b| b.epoch),
                changes: changes.collect(),
            }
        }
        1 | 2 => {
            let topics = (0..1 + random.below(3)).map(|_| NewTopic {
                name: name(random),
                partitions: i32::try_from(random.below(4)).unwrap() - 1,
                replication_factor: i16::try_from(random.below(3)).unwrap() - 1,
                assignments: Vec::new(),
                configs: vec![("retention.ms".into(), Some(random.below(9).to_string().into()))],
            });
            ControllerRequest::CreateTopics {
                topics: topics.collect(),
                validate_only,
            }
        }
        3 => {
            let topics = (0..1 + random.below(2)).map(|_| match image.topic_by_name(&name(random)) {
                Some(topic) if random.below(2) == 0 => TopicRef {
                    name: None,
                    id: topic.id,
                },
                _ => TopicRef {
                    name: Some(name(random)),
                    id: TopicId::default(),
                },
            });
            ControllerRequest::DeleteTopics {
                topics: topics.collect(),
            }
        }
        4 => ControllerRequest::CreatePartitions {
            topics: vec![NewPartitions {
                name: name(random),
                count: i32::try_from(random.below(6)).unwrap(),
                assignments: None,
            }],
            validate_only,
        },
        5 | 6 => {
            let resource = match random.below(3) {
                0 => ConfigResource::Broker(None),
                1 => ConfigResource::Broker(Some(BrokerId(1))),
                _ => ConfigResource::Topic(name(random)),
            };
            let value = Some(Str::from(random.below(3).to_string()));
            let edit = match random.below(5) {
                4 => ConfigEdit::Replace(vec![(name(random), value)]),
                op => {
                    let op = ConfigOp::from_number(i8::try_from(op).unwrap()).unwrap();
                    ConfigEdit::Incremental(vec![(name(random), op, value)])
                }
            };
            ControllerRequest::AlterConfigs {
                edits: vec![ConfigEdits { resource, edit }],
                validate_only,
            }
        }
        _ => ControllerRequest::AllocateProducerIds {
            broker_id: broker,
            broker_epoch: epoch,
        },
    }
}

pub(crate) fn register(incarnation: u8, previous_epoch: i64) -> ControllerRequest {
    register_broker(BrokerId(1), incarnation, previous_epoch)
}

fn register_broker(id: BrokerId, incarnation: u8, previous_epoch: i64) -> ControllerRequest {
    ControllerRequest::RegisterBroker(BrokerRegistration {
        id,
        incarnation: Uuid([incarnation; 16]),
        endpoints: vec![Endpoint {
            name: "PLAINTEXT".into(),
            host: "localhost".into(),
            port: 9092,
            security_protocol: 0,
        }],
        rack: Some("r".into()),
        directory_ids: vec![Uuid([u8::try_from(id.0).unwrap() + 8; 16])],
        log_paths: Vec::new(),
        cordoned_paths: Vec::new(),
        previous_epoch,
        cluster_id: None,
        features: vec![("transaction.version".into(), 0, 2)],
        synced: None,
        is_ready: true,
    })
}

/// Node 1 as the only voter.
fn alone(features: Vec<(Str, i16)>) -> FormationConfig {
    FormationConfig {
        cluster_id: None,
        node_id: BrokerId(1),
        address: None,
        wants_vote: false,
        raft_id: 2,
        directory_id: Uuid([9; 16]),
        voters: vec![Voter {
            node_id: BrokerId(1),
            raft_id: 2,
            directory_id: Uuid::ZERO,
            host: Str::EMPTY,
            port: 0,
            is_learner: false,
        }],
        features,
        session_ticks: 30,
    }
}

/// The durable state, and the writes that a crash may lose.
#[derive(Default)]
struct Disk {
    vote: Vote,
    entries: Vec<LogEntry>,
    durable: usize,
    snapshot: Option<Bytes>,
}

impl Disk {
    fn start(&self, seed: u64) -> MetadataStateMachine {
        let (image, origin) = match &self.snapshot {
            Some(content) => decode_image(content.clone()).expect("its own bytes"),
            None => Default::default(),
        };
        let entries = self
            .entries
            .iter()
            .filter(|e| e.index > origin.index)
            .cloned()
            .collect();
        let saved = RecoveredState {
            vote: self.vote,
            committed: 0,
            origin,
            image,
            entries,
        };
        let formation = alone(vec![("transaction.version".into(), 2)]);
        MetadataStateMachine::start(saved, formation, controller(), Random::new(seed))
            .expect("the disk is whole")
    }

    /// Takes the node's output, and makes some of it durable.
    fn write(&mut self, state_machine: &mut MetadataStateMachine, everything: bool, random: &mut Random) {
        if let Some((vote, number)) = state_machine.quorum.vote() {
            self.vote = vote;
            state_machine.vote_is_durable(number);
        }
        self.entries.extend(appends(state_machine));
        let undurable = (self.entries.len() - self.durable) as u64;
        let more = if everything {
            undurable
        } else {
            random.below(undurable + 1)
        };
        self.durable += usize::try_from(more).unwrap();
        if let Some(last) = self.durable.checked_sub(1) {
            state_machine.log_is_durable(self.entries[last].index);
        }
    }

    /// Loses some or all unsynced writes.
    fn crash(&mut self, random: &mut Random) {
        let undurable = (self.entries.len() - self.durable) as u64;
        self.durable += usize::try_from(random.below(undurable + 1)).unwrap();
        self.entries.truncate(self.durable);
    }

    /// The image after the entry at `index`, replayed from the log alone.
    fn replayed(&self, index: u64) -> MetadataImage {
        let mut image = MetadataImage::default();
        for entry in self.entries.iter().filter(|e| e.index <= index) {
            let record = MetadataRecord::decode(entry.value.clone()).expect("it was encoded here");
            replay(&mut image, &mut MetadataDelta::default(), &record).expect("it was decided on this image");
        }
        image
    }
}

fn appends(state_machine: &mut MetadataStateMachine) -> Vec<LogEntry> {
    let from = state_machine.quorum.unwritten();
    state_machine.quorum.take_unwritten(from)
}

/// Applies the published deltas, like a broker.
fn follow(known: &mut Arc<MetadataImage>, published: Vec<PublishedImage>) {
    for PublishedImage { image, delta, .. } in published {
        let mut topics: Vec<_> = known.topics().cloned().collect();
        topics.retain(|t| !delta.topics.contains_key(&t.id));
        topics.extend(delta.created_topics().cloned());
        topics.extend(delta.changed_topics().map(|(_, after)| Arc::clone(after)));
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        assert!(
            topics.iter().eq(image.topics()),
            "the difference leads from one image to the next"
        );
        for topic in delta.deleted_topics() {
            assert!(known.topic(topic.id).is_some() && image.topic(topic.id).is_none());
        }
        *known = image;
    }
}

fn run(seed: u64) -> Vec<LogEntry> {
    let mut random = Random::new(seed);
    let mut disk = Disk::default();
    let mut state_machine = disk.start(random.draw());
    let mut known = Arc::clone(state_machine.image());
    let (mut requested, mut responded) = (0u64, 0u64);
    for _ in 0..120 {
        match random.below(10) {
            0..=5 => {
                let request = any_request(&mut random, &known);
                state_machine.request(requested, request);
                requested += 1;
            }
            6..=7 => disk.write(&mut state_machine, false, &mut random),
            8 => state_machine.tick(),
            _ if random.below(4) > 0 => {}
            _ => {
                let promised = state_machine.applied_at();
                if random.below(2) == 0 && state_machine.applied_at().index > 0 {
                    disk.snapshot = Some(encode_image(state_machine.image(), state_machine.applied_at()));
                }
                disk.crash(&mut random);
                state_machine = disk.start(random.draw());
                disk.write(&mut state_machine, true, &mut random);
                assert!(
                    state_machine.applied_at().index >= promised.index,
                    "seed {seed}: {promised:?} is lost"
                );
                // The requests that were waiting have to be sent again.
                responded = requested;
                known = Arc::clone(state_machine.image());
                state_machine.take_published();
            }
        }
        for (token, response) in state_machine.take_responses() {
            assert_eq!(
                token, responded,
                "seed {seed}: answers come in order, one for each request"
            );
            assert!(!matches!(&response, ControllerResponse::Refused(r) if r.code.0 == -1));
            responded += 1;
        }
        follow(&mut known, state_machine.take_published());
        assert_eq!(known, *state_machine.image(), "seed {seed}");
        assert_eq!(
            **state_machine.image(),
            disk.replayed(state_machine.applied_at().index),
            "seed {seed}"
        );
        assert!(state_machine.take_failure().is_none(), "seed {seed}");
    }
    disk.write(&mut state_machine, true, &mut random);
    let content = encode_image(state_machine.image(), state_machine.applied_at());
    let (image, origin) = decode_image(content).expect("its own bytes");
    assert_eq!(
        (&image, origin),
        (&**state_machine.image(), state_machine.applied_at()),
        "seed {seed}"
    );
    disk.entries
}

#[test]
fn acknowledged_changes_survive_and_every_replay_gives_the_same_image() {
    for seed in seeds(100) {
        assert_eq!(run(seed), run(seed), "seed {seed} is not deterministic");
    }
}

#[test]
fn nothing_is_acknowledged_before_it_is_durable() {
    let mut disk = Disk::default();
    let mut random = Random::new(1);
    let mut state_machine = disk.start(1);
    state_machine.request(7, register(1, -1));
    disk.entries.extend(appends(&mut state_machine));
    assert!(state_machine.take_responses().is_empty());
    state_machine.vote_is_durable(1);
    assert!(state_machine.take_responses().is_empty());
    disk.write(&mut state_machine, true, &mut random);
    let responses = state_machine.take_responses();
    assert_eq!(responses, [(7, ControllerResponse::RegisterBroker(3))]);
    // A refusal that depends on uncommitted records waits for them too.
    let create = || ControllerRequest::CreateTopics {
        topics: vec![NewTopic {
            name: "t".into(),
            partitions: 1,
            replication_factor: 1,
            ..NewTopic::default()
        }],
        validate_only: false,
    };
    state_machine.request(8, create());
    state_machine.request(9, create());
    assert!(state_machine.take_responses().is_empty());
    disk.write(&mut state_machine, true, &mut random);
    assert_eq!(state_machine.take_responses().len(), 2);
}

#[test]
fn the_cluster_is_formed_once() {
    let mut disk = Disk::default();
    let mut random = Random::new(1);
    let mut state_machine = disk.start(1);
    disk.write(&mut state_machine, true, &mut random);
    let first = Arc::clone(state_machine.image());
    assert_eq!(first.cluster_id.len(), 22);
    assert_eq!(first.voters[0].directory_id, Uuid([9; 16]));
    state_machine = disk.start(2);
    disk.write(&mut state_machine, true, &mut random);
    assert_eq!(**state_machine.image(), *first);
    assert_eq!(state_machine.applied_at(), LogPosition { index: 3, term: 2 });
}

#[test]
fn a_single_voter_that_begins_with_a_snapshot_of_the_first_entry_sends_new_nodes_a_later_one() {
    let (mut disk, mut random) = (Disk::default(), Random::new(1));
    let mut state_machine = disk.start(1);
    disk.write(&mut state_machine, true, &mut random);
    let mut restored = Disk {
        snapshot: Some(encode_image(
            state_machine.image(),
            LogPosition { index: 1, term: 1 },
        )),
        ..Disk::default()
    };
    for seed in 0..2 {
        state_machine = restored.start(seed);
        restored.write(&mut state_machine, true, &mut random);
        assert_eq!(state_machine.applied_at().index, 2 + seed);
        assert!(state_machine.quorum.committed_after(1, usize::MAX).is_none());
    }
}

#[test]
fn an_entry_from_the_future_stops_the_node() {
    let mut disk = Disk::default();
    disk.entries.push(LogEntry {
        index: 1,
        term: 1,
        value: Bytes::from_static(&[0x7f, 0, 0, 0]),
    });
    let saved = RecoveredState {
        entries: disk.entries,
        ..RecoveredState::default()
    };
    let error = MetadataStateMachine::start(saved, alone(Vec::new()), controller(), Random::new(1))
        .err()
        .expect("it is unknown");
    assert!(error.to_string().contains("unknown type 32512"), "{error}");
}
