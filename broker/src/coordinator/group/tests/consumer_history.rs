//! Random histories of a consumer group: members come, work, miss responses, fall silent and leave, topics grow, and
//! the log is slow, fails and crashes. Clients do what Kafka's Java client does.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::messages::consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, TopicPartitions};
use klamm_protocol::{ErrorCode, Str, Uuid};

use super::for_each_seed;
use super::world::{TestTopics, World};
use crate::RequestId;
use crate::base::random::Random;
use crate::coordinator::group::consumer::{ConsumerGroup, TopicIdPartition};
use crate::coordinator::group::{GroupCoordinatorConfig, GroupRequest, GroupResponse};

const STEPS: usize = 400;
const CLIENTS: usize = 5;
/// A client stops reading after this time without a response. The coordinator waits a little longer.
const SESSION_MS: u64 = 44_000;

#[test]
fn random_histories_never_give_a_partition_to_two_members() {
    for_each_seed(|seed| History::new(seed).run());
}

/// A client and its state.
#[derive(Default)]
struct Client {
    member_id: Str,
    instance: Option<Str>,
    epoch: i32,
    /// What it reads.
    owned: BTreeSet<TopicIdPartition>,
    /// Whether it has to send all fields: it joins, or has missed a response.
    tells_all: bool,
    /// Whether it has stopped reading some partitions without having reported that.
    has_revoked: bool,
    heard_ms: u64,
    /// The heartbeat that it waits for.
    asked: Option<RequestId>,
    ids: usize,
}

struct History {
    world: World,
    random: Random,
    clients: Vec<Client>,
}

impl History {
    fn new(seed: u64) -> History {
        let mut config = GroupCoordinatorConfig {
            partitions: 2,
            // Small enough that some batches have to be split.
            batch_bytes_max: 400,
            ..GroupCoordinatorConfig::default()
        };
        config.consumer.times.assignment_interval_ms = [0, 1_000][seed as usize % 2];
        let clients = (0..CLIENTS).map(|index| Client {
            instance: (index < 2).then(|| Str::from(format!("instance-{index}"))),
            ..Client::default()
        });
        History {
            world: World::new(config, seed),
            random: Random::new(seed),
            clients: clients.collect(),
        }
    }

    fn run(mut self) {
        for _ in 0..STEPS {
            self.step();
            self.check();
        }
        self.world.release();
        self.hear();
        // Longer than the sessions of the clients that are gone.
        for _ in 0..25 {
            for client in 0..CLIENTS {
                self.beat(client, false);
                self.check();
            }
            self.pass_ms(5_000);
        }
        self.check_end();
        self.check_reload();
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.random.next() % bound as u64) as usize
    }

    fn step(&mut self) {
        let client = self.below(CLIENTS);
        match self.below(40) {
            0 => self.world.fails = true,
            1 => {
                self.world.crash();
                // Responses to requests before the crash do not count.
                self.hear();
                self.check_reload();
            }
            2 | 3 => self.world.held = true,
            4..=6 => self.world.release(),
            7..=14 => {
                let ms = [1, 500, 3_000, 9_000][self.below(4)];
                self.pass_ms(ms);
            }
            15 => {
                let (topic, more) = (["t", "u"][self.below(2)], self.below(3) as i32);
                let count = self.world.topics.0[topic] + more;
                self.world.set_topic(topic, count.min(9));
            }
            16 => self.leave(client),
            // It starts again.
            17 => {
                self.clients[client] = Client {
                    instance: self.clients[client].instance.clone(),
                    ids: self.clients[client].ids,
                    ..Client::default()
                }
            }
            18 | 19 => self.beat(client, true),
            _ => self.beat(client, false),
        }
        self.hear();
    }

    fn pass_ms(&mut self, ms: u64) {
        let end_ms = self.world.now.elapsed_ms + ms;
        for client in &mut self.clients {
            if end_ms - client.heard_ms > SESSION_MS {
                client.begin_anew();
            }
        }
        self.world.pass_ms(ms);
        self.hear();
    }

    /// `is_lost`: the client will not see the response.
    fn beat(&mut self, index: usize, is_lost: bool) {
        let client = &mut self.clients[index];
        if client.asked.is_some() {
            return;
        }
        if client.member_id.is_empty() {
            client.ids += 1;
            client.member_id = format!("{index}-{}", client.ids).into();
            client.begin_anew();
        }
        let tells_all = client.tells_all;
        let mut owned: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
        for (topic, number) in &client.owned {
            owned.entry(*topic).or_default().push(*number);
        }
        let owned = owned
            .into_iter()
            .map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions });
        let topics: &[&'static str] = if index.is_multiple_of(3) {
            &["t", "u"]
        } else {
            &["t"]
        };
        let request = ConsumerGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: client.member_id.clone(),
            member_epoch: client.epoch,
            instance_id: client.instance.clone(),
            rebalance_timeout_ms: if tells_all { 60_000 } else { -1 },
            subscribed_topic_names: tells_all.then(|| topics.iter().map(|name| Str::from(*name)).collect()),
            topic_partitions: (tells_all || client.has_revoked).then(|| owned.collect()),
            ..ConsumerGroupHeartbeatRequest::default()
        };
        // Like Kafka's client, it sends all fields again after a missed response.
        (client.tells_all, client.has_revoked) = (is_lost, false);
        let id = self
            .world
            .submit("c", 1, GroupRequest::ConsumerGroupHeartbeat(request));
        if !is_lost {
            self.clients[index].asked = Some(id);
        }
        self.hear();
    }

    fn leave(&mut self, index: usize) {
        let client = &mut self.clients[index];
        let request = ConsumerGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: client.member_id.clone(),
            member_epoch: if client.instance.is_some() { -2 } else { -1 },
            instance_id: client.instance.clone(),
            ..ConsumerGroupHeartbeatRequest::default()
        };
        client.begin_anew();
        client.member_id = Str::EMPTY;
        self.world
            .submit("c", 1, GroupRequest::ConsumerGroupHeartbeat(request));
    }

    fn hear(&mut self) {
        let now_ms = self.world.now.elapsed_ms;
        for (id, response) in std::mem::take(&mut self.world.responses) {
            let GroupResponse::ConsumerGroupHeartbeat(response) = response else {
                continue;
            };
            let Some(client) = self.clients.iter_mut().find(|client| client.asked == Some(id)) else {
                continue;
            };
            client.asked = None;
            match response.error_code {
                ErrorCode::NONE => {}
                ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_MEMBER_EPOCH => {
                    client.begin_anew();
                    continue;
                }
                ErrorCode::UNRELEASED_INSTANCE_ID | ErrorCode::FENCED_INSTANCE_ID => {
                    // The process ends, and another is started.
                    client.begin_anew();
                    client.member_id = Str::EMPTY;
                    continue;
                }
                // The coordinator is being loaded, or has moved.
                ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => {
                    client.tells_all = true;
                    continue;
                }
                other => panic!("{other:?}"),
            }
            client.heard_ms = now_ms;
            client.epoch = response.member_epoch;
            if let Some(assignment) = response.assignment {
                let topics = assignment.topic_partitions.into_iter();
                let assignments: BTreeSet<TopicIdPartition> = topics
                    .flat_map(|topic| {
                        topic
                            .partitions
                            .into_iter()
                            .map(move |number| (topic.topic_id, number))
                    })
                    .collect();
                client.has_revoked |= client.owned != assignments;
                client.owned = assignments;
            }
        }
    }

    fn group(&self) -> Option<&ConsumerGroup> {
        self.world.coordinator.groups().next()?.consumer()
    }

    fn check(&self) {
        let mut readers = BTreeMap::new();
        for (index, client) in self.clients.iter().enumerate() {
            for place in &client.owned {
                let other = readers.insert(place, index);
                assert_eq!(other, None, "{place:?} is read by {index} too");
            }
        }
        let Some(group) = self.group() else { return };
        assert!(group.epochs.assignment <= group.epochs.group);
        let mut holders = BTreeMap::new();
        for (id, member) in &group.members {
            let current = &member.current;
            assert!(
                current.epoch <= group.epochs.assignment,
                "{id} is ahead of its group"
            );
            for place in current.assigned.keys().chain(current.pending.keys()) {
                assert_eq!(holders.insert(place, id), None, "{place:?} is held by {id} too");
            }
        }
    }

    /// Without further changes, the members get all partitions, evenly.
    fn check_end(&self) {
        let group = self.group().expect("it has members");
        assert_eq!(group.state_name(), "Stable", "{group:#?}");
        let read: BTreeSet<TopicIdPartition> = self
            .clients
            .iter()
            .flat_map(|client| &client.owned)
            .copied()
            .collect();
        let topics = self.world.topics.0.iter();
        let all = topics.flat_map(|(name, count)| (0..*count).map(|number| (TestTopics::id(name), number)));
        assert_eq!(read, all.collect());
        for client in &self.clients {
            let target = &group.members[&client.member_id].target;
            assert_eq!(client.owned, **target);
        }
    }

    /// The state in memory equals that in the log.
    fn check_reload(&self) {
        let reloaded = self.world.reloaded();
        let there = reloaded.coordinator.groups().next();
        let (Some(group), Some(other)) = (self.group(), there.and_then(|group| group.consumer())) else {
            assert!(self.group().is_none() && there.is_none_or(|group| group.consumer().is_none()));
            return;
        };
        assert_eq!(group.members, other.members);
        let numbers =
            |group: &ConsumerGroup| (group.epochs.group, group.topics_hash, group.epochs.assignment);
        assert_eq!(numbers(group), numbers(other));
    }
}

impl Client {
    /// It stops reading, and joins again.
    fn begin_anew(&mut self) {
        self.owned.clear();
        self.epoch = 0;
        self.tells_all = true;
        self.has_revoked = false;
        self.asked = None;
    }
}
