//! Random histories of a streams group, as those of consumer groups: no task may run twice.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::messages::streams_group_heartbeat::{StreamsGroupHeartbeatRequest, TaskIds};
use klamm_protocol::{ErrorCode, Str};

use super::for_each_seed;
use super::streams::application;
use super::world::World;
use crate::RequestId;
use crate::base::random::Random;
use crate::coordinator::group::streams::StreamsGroup;
use crate::coordinator::group::{GroupCoordinatorConfig, GroupRequest, GroupResponse};

const STEPS: usize = 400;
const CLIENTS: usize = 5;
/// A client stops working after this time without a response. The coordinator waits a little longer.
const SESSION_MS: u64 = 44_000;

/// A subtopology, a partition, and whether it is a copy.
type Owned = (Str, i32, bool);

#[test]
fn random_histories_never_run_a_task_twice() {
    for_each_seed(|seed| History::new(seed).run());
}

/// A thread of the application.
#[derive(Default)]
struct Client {
    member_id: Str,
    instance: Option<Str>,
    epoch: i32,
    owned: BTreeSet<Owned>,
    /// Whether it has to report its tasks: they have changed, or it has missed a response.
    reports: bool,
    heard_ms: u64,
    /// The heartbeat that it waits for.
    asked: Option<RequestId>,
    ids: usize,
}

struct History {
    world: World,
    random: Random,
    clients: Vec<Client>,
    standbys: usize,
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
        let standbys = seed as usize % 3;
        let mut world = World::new(config, seed);
        world.topics.2.standbys = standbys;
        world.topics.2.initial_delay_ms = [0, 3_000][seed as usize / 2 % 2];
        History {
            world,
            random: Random::new(seed),
            clients: clients.collect(),
            standbys,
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
            15 => self.leave(client),
            // It starts again.
            16 | 17 => {
                self.clients[client] = Client {
                    instance: self.clients[client].instance.clone(),
                    ids: self.clients[client].ids,
                    ..Client::default()
                }
            }
            18 | 19 => self.beat(client, true),
            // A changelog is deleted, and created again.
            20 => self.world.set_topic("s", 0),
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
        let joins = client.epoch == 0;
        let list = |copies: bool| {
            let owned = client.owned.iter().filter(|owned| owned.2 == copies);
            let tasks = owned.map(|(part, number, _)| TaskIds {
                subtopology_id: part.clone(),
                partitions: vec![*number],
            });
            (joins || client.reports).then(|| tasks.collect::<Vec<_>>())
        };
        let request = StreamsGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: client.member_id.clone(),
            member_epoch: client.epoch,
            instance_id: client.instance.clone(),
            rebalance_timeout_ms: if joins { 60_000 } else { -1 },
            topology: joins.then(|| application("t", 0)),
            // Two threads share a process.
            process_id: joins.then(|| Str::from((index / 2).to_string())),
            active_tasks: list(false),
            standby_tasks: list(true),
            warmup_tasks: list(true).map(|_| Vec::new()),
            ..StreamsGroupHeartbeatRequest::default()
        };
        client.reports = is_lost;
        let id = self
            .world
            .submit("c", 1, GroupRequest::StreamsGroupHeartbeat(request));
        if !is_lost {
            self.clients[index].asked = Some(id);
        }
        self.hear();
    }

    fn leave(&mut self, index: usize) {
        let client = &mut self.clients[index];
        let request = StreamsGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: client.member_id.clone(),
            member_epoch: if client.instance.is_some() { -2 } else { -1 },
            instance_id: client.instance.clone(),
            ..StreamsGroupHeartbeatRequest::default()
        };
        client.begin_anew();
        client.member_id = Str::EMPTY;
        self.world
            .submit("c", 1, GroupRequest::StreamsGroupHeartbeat(request));
    }

    fn hear(&mut self) {
        let now_ms = self.world.now.elapsed_ms;
        for (id, response) in std::mem::take(&mut self.world.responses) {
            let GroupResponse::StreamsGroupHeartbeat(response) = response else {
                continue;
            };
            let Some(client) = self.clients.iter_mut().find(|client| client.asked == Some(id)) else {
                continue;
            };
            client.asked = None;
            match response.error_code {
                ErrorCode::NONE => {}
                ErrorCode::UNKNOWN_MEMBER_ID
                | ErrorCode::FENCED_MEMBER_EPOCH
                | ErrorCode::GROUP_ID_NOT_FOUND => {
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
                    client.reports = true;
                    continue;
                }
                other => panic!("{other:?} {:?}", response.error_message),
            }
            client.heard_ms = now_ms;
            client.epoch = response.member_epoch;
            if let (Some(active), Some(standby)) = (response.active_tasks, response.standby_tasks) {
                let lists = [(active, false), (standby, true)].into_iter();
                let parts = lists.flat_map(|(list, copies)| list.into_iter().map(move |part| (part, copies)));
                let assignments = parts.flat_map(|(part, copies)| {
                    let name = part.subtopology_id;
                    part.partitions
                        .into_iter()
                        .map(move |number| (name.clone(), number, copies))
                });
                let assignments: BTreeSet<Owned> = assignments.collect();
                client.reports |= client.owned != assignments;
                client.owned = assignments;
            }
        }
    }

    fn group(&self) -> Option<&StreamsGroup> {
        self.world.coordinator.groups().next()?.streams()
    }

    fn check(&self) {
        let mut places = BTreeMap::new();
        for (index, client) in self.clients.iter().enumerate() {
            for (part, number, is_copy) in &client.owned {
                let place = if *is_copy {
                    format!("process {}", index / 2)
                } else {
                    "runs".to_owned()
                };
                let other = places.insert((part, number, place), index);
                assert_eq!(other, None, "{part}_{number} is at {index} too");
            }
        }
        let Some(group) = self.group() else { return };
        assert!(group.epochs.assignment <= group.epochs.group);
        for (id, member) in &group.members {
            let is_ahead = member.current.epoch > group.epochs.assignment;
            assert!(!is_ahead, "{id} is ahead of its group");
        }
    }

    /// Without further changes, every task runs, with its copies, evenly.
    fn check_end(&self) {
        let group = self.group().expect("it has members");
        assert_eq!(group.state_name(), "Stable", "{group:#?}");
        let all = self.clients.iter().flat_map(|client| &client.owned);
        let (copies, runs): (Vec<_>, Vec<_>) = all.partition(|owned| owned.2);
        assert_eq!(runs.len(), 6, "{runs:?}");
        // There are three processes.
        assert_eq!(copies.len(), 3 * self.standbys, "{copies:?}");
        for client in &self.clients {
            let runs = client.owned.iter().filter(|owned| !owned.2).count();
            assert!((1..=2).contains(&runs), "{:?}", client.owned);
            assert_eq!(client.owned.len(), group.members[&client.member_id].target.len());
        }
    }

    /// The state in memory equals that in the log.
    fn check_reload(&self) {
        let reloaded = self.world.reloaded();
        let there = reloaded.coordinator.groups().next();
        let (Some(group), Some(other)) = (self.group(), there.and_then(|group| group.streams())) else {
            assert!(self.group().is_none() && there.is_none_or(|group| group.streams().is_none()));
            return;
        };
        assert_eq!(group.members, other.members);
        let numbers = |group: &StreamsGroup| (group.epochs.group, group.epochs.assignment);
        assert_eq!(numbers(group), numbers(other));
    }
}

impl Client {
    /// It stops working, and joins again.
    fn begin_anew(&mut self) {
        self.owned.clear();
        self.epoch = 0;
        self.reports = false;
        self.asked = None;
    }
}
