//! Random histories: clients that join, work, restart and fall silent, over a log that is slow, fails and
//! crashes. The test checks the invariants at every response and at the end.

use std::collections::BTreeMap;

use bytes::Bytes;
use klamm_protocol::messages::heartbeat::HeartbeatRequest;
use klamm_protocol::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use klamm_protocol::messages::leave_group::{LeaveGroupRequest, MemberIdentity};
use klamm_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use klamm_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use klamm_protocol::{ErrorCode, Str};

use super::for_each_seed;
use super::world::World;
use crate::RequestId;
use crate::base::random::Random;
use crate::coordinator::group::classic::ClassicGroupState;
use crate::coordinator::group::{GroupCoordinatorConfig, GroupRequest, GroupResponse};

const STEPS: usize = 400;
const PARTITIONS: usize = 3;

#[test]
fn random_histories_keep_the_promises() {
    for_each_seed(|seed| History::new(seed).run());
}

/// A client and its state.
#[derive(Default)]
struct Client {
    group: &'static str,
    instance: Option<Str>,
    version: i16,
    member_id: Str,
    generation: i32,
    /// The members of its generation, if it leads.
    members: Vec<Str>,
}

/// A request, to check its response with.
enum SentRequest {
    Join(usize),
    /// The client and its generation.
    Sync(usize, i32),
    Commit {
        group: &'static str,
        partition: i32,
        offset: i64,
    },
    /// The offset that had been acknowledged when it was sent.
    Fetch {
        partition: i32,
        at_least: i64,
    },
    Other,
}

struct History {
    world: World,
    random: Random,
    clients: Vec<Client>,
    asked: BTreeMap<RequestId, SentRequest>,
    /// The client that got each partition of a group's topic in each generation.
    owners: BTreeMap<(&'static str, i32, u8), usize>,
    /// The latest acknowledged offset of each group and partition.
    acknowledged: BTreeMap<(&'static str, i32), i64>,
    next_offset: i64,
}

impl History {
    fn new(seed: u64) -> History {
        let config = GroupCoordinatorConfig {
            partitions: 2,
            initial_rebalance_delay_ms: seed % 3 * 1_500,
            group_size_max: 4,
            // Small enough that some batches have to be split.
            batch_bytes_max: 400,
            ..GroupCoordinatorConfig::default()
        };
        let clients = (0..6).map(|index| Client {
            group: if index % 2 == 0 { "g" } else { "h" },
            instance: (index < 2).then(|| Str::from(format!("instance-{index}"))),
            version: if index < 2 { 9 } else { [1, 3, 5, 9][index % 4] },
            ..Client::default()
        });
        History {
            world: World::new(config, seed),
            random: Random::new(seed),
            clients: clients.collect(),
            asked: BTreeMap::new(),
            owners: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            next_offset: 0,
        }
    }

    fn run(mut self) {
        for _ in 0..STEPS {
            self.step();
            self.check_responses();
        }
        self.world.release();
        self.check_responses();
        // Sessions and rebalances end, so no request waits for ever.
        self.world.pass_ms(2_000_000);
        self.check_responses();
        assert!(self.world.unanswered.is_empty(), "every request is answered");
        self.check_reload();
    }

    fn below(&mut self, bound: u64) -> usize {
        (self.random.next() % bound) as usize
    }

    fn step(&mut self) {
        let client = self.below(6);
        match self.below(40) {
            0 => self.world.fails = true,
            1 => {
                self.world.crash();
                self.check_reload();
            }
            2 | 3 => self.world.held = true,
            4 | 5 => self.world.release(),
            6..=13 => {
                let ms = [1, 500, 3_000, 9_000][self.below(4)];
                self.world.pass_ms(ms);
            }
            14 => self.clients[client].member_id = Str::EMPTY,
            15 => self.leave(client),
            16..=19 => self.heartbeat(client),
            20..=23 => self.commit(client),
            24..=26 => self.fetch(client),
            27..=32 => self.sync(client),
            _ => self.join(client),
        }
    }

    fn submit(&mut self, client: usize, version: i16, request: GroupRequest, asked: SentRequest) {
        let id = self.world.submit(&format!("c{client}"), version, request);
        self.asked.insert(id, asked);
    }

    fn join(&mut self, index: usize) {
        let names = [vec!["range", "sticky"], vec!["sticky", "range"], vec!["range"]];
        let names = &names[if self.below(8) == 0 { 1 } else { index % 3 }];
        let protocols = names.iter().map(|name| JoinGroupRequestProtocol {
            name: (*name).into(),
            metadata: Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t\xff\xff\xff\xff"),
        });
        let rebalance_timeout_ms = if self.below(20) == 0 { 0 } else { 20_000 };
        let client = &self.clients[index];
        let request = JoinGroupRequest {
            group_id: client.group.into(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms,
            member_id: client.member_id.clone(),
            group_instance_id: client.instance.clone(),
            protocol_type: "consumer".into(),
            protocols: protocols.collect(),
            reason: None,
        };
        self.submit(
            index,
            client.version,
            GroupRequest::JoinGroup(request),
            SentRequest::Join(index),
        );
    }

    fn sync(&mut self, index: usize) {
        let client = &self.clients[index];
        let members = client.members.iter().enumerate();
        let assignments = members.map(|(place, member_id)| SyncGroupRequestAssignment {
            member_id: member_id.clone(),
            assignment: (0..PARTITIONS)
                .filter(|partition| partition % client.members.len() == place)
                .map(|partition| partition as u8)
                .collect(),
        });
        let request = SyncGroupRequest {
            group_id: client.group.into(),
            generation_id: client.generation,
            member_id: client.member_id.clone(),
            group_instance_id: client.instance.clone(),
            assignments: assignments.collect(),
            ..SyncGroupRequest::default()
        };
        let asked = SentRequest::Sync(index, client.generation);
        self.submit(index, 3, GroupRequest::SyncGroup(request), asked);
    }

    fn heartbeat(&mut self, index: usize) {
        let client = &self.clients[index];
        let request = HeartbeatRequest {
            group_id: client.group.into(),
            generation_id: client.generation,
            member_id: client.member_id.clone(),
            group_instance_id: client.instance.clone(),
        };
        self.submit(index, 4, GroupRequest::Heartbeat(request), SentRequest::Other);
    }

    fn leave(&mut self, index: usize) {
        let client = &self.clients[index];
        let identity = MemberIdentity {
            member_id: client.member_id.clone(),
            ..MemberIdentity::default()
        };
        let request = LeaveGroupRequest {
            group_id: client.group.into(),
            members: vec![identity],
            ..LeaveGroupRequest::default()
        };
        self.submit(index, 4, GroupRequest::LeaveGroup(request), SentRequest::Other);
    }

    fn commit(&mut self, index: usize) {
        let partition = self.below(PARTITIONS as u64) as i32;
        self.next_offset += 1;
        let offset = self.next_offset;
        let client = &self.clients[index];
        let request = OffsetCommitRequest {
            group_id: client.group.into(),
            generation_id_or_member_epoch: if client.generation == 0 {
                -1
            } else {
                client.generation
            },
            member_id: client.member_id.clone(),
            topics: vec![OffsetCommitRequestTopic {
                name: "t".into(),
                partitions: vec![OffsetCommitRequestPartition {
                    partition_index: partition,
                    committed_offset: offset,
                    ..OffsetCommitRequestPartition::default()
                }],
                ..OffsetCommitRequestTopic::default()
            }],
            ..OffsetCommitRequest::default()
        };
        let asked = SentRequest::Commit {
            group: client.group,
            partition,
            offset,
        };
        self.submit(index, 8, GroupRequest::OffsetCommit(request), asked);
    }

    fn fetch(&mut self, index: usize) {
        let partition = self.below(PARTITIONS as u64) as i32;
        let group = self.clients[index].group;
        let topics = vec![OffsetFetchRequestTopics {
            name: "t".into(),
            partition_indexes: vec![partition],
            ..OffsetFetchRequestTopics::default()
        }];
        let request = OffsetFetchRequest {
            groups: vec![OffsetFetchRequestGroup {
                group_id: group.into(),
                topics: Some(topics),
                ..OffsetFetchRequestGroup::default()
            }],
            ..OffsetFetchRequest::default()
        };
        let at_least = self.acknowledged.get(&(group, partition)).copied().unwrap_or(-1);
        self.submit(
            index,
            8,
            GroupRequest::OffsetFetch(request),
            SentRequest::Fetch { partition, at_least },
        );
    }

    fn check_responses(&mut self) {
        for (id, response) in std::mem::take(&mut self.world.responses) {
            let asked = self.asked.remove(&id).unwrap_or(SentRequest::Other);
            match (asked, response) {
                (SentRequest::Join(index), GroupResponse::JoinGroup(response)) => {
                    let client = &mut self.clients[index];
                    match response.error_code {
                        ErrorCode::NONE => {
                            client.member_id = response.member_id;
                            client.generation = response.generation_id;
                            let members = response.members.into_iter();
                            client.members = members.map(|member| member.member_id).collect();
                        }
                        ErrorCode::MEMBER_ID_REQUIRED => client.member_id = response.member_id,
                        ErrorCode::UNKNOWN_MEMBER_ID => client.member_id = Str::EMPTY,
                        _ => {}
                    }
                }
                (SentRequest::Sync(index, generation), GroupResponse::SyncGroup(response)) => {
                    let group = self.clients[index].group;
                    for partition in &response.assignment {
                        let owner = *self
                            .owners
                            .entry((group, generation, *partition))
                            .or_insert(index);
                        assert_eq!(
                            owner, index,
                            "partition {partition} of {group} has one owner in {generation}"
                        );
                    }
                }
                (
                    SentRequest::Commit {
                        group,
                        partition,
                        offset,
                    },
                    GroupResponse::OffsetCommit(response),
                ) if response.topics[0].partitions[0].error_code == ErrorCode::NONE => {
                    let last = self.acknowledged.entry((group, partition)).or_insert(-1);
                    *last = offset.max(*last);
                }
                (SentRequest::Fetch { partition, at_least }, GroupResponse::OffsetFetch(response)) => {
                    let group = &response.groups[0];
                    if group.error_code == ErrorCode::NONE {
                        let offset = group.topics[0].partitions[0].committed_offset;
                        assert!(
                            offset >= at_least,
                            "{partition}: {offset} after {at_least} was acknowledged"
                        );
                        assert!(
                            offset <= self.next_offset,
                            "{partition}: {offset} was never committed"
                        );
                    }
                }
                _ => {}
            }
        }
    }

    /// The state in memory equals that in the log, except for rebalances that are underway.
    fn check_reload(&self) {
        let reloaded = self.world.reloaded();
        let reloaded: BTreeMap<&Str, _> = reloaded
            .coordinator
            .groups()
            .map(|group| (&group.id, group))
            .collect();
        for group in self.world.coordinator.groups() {
            let other = reloaded[&group.id];
            assert_eq!(group.offsets, other.offsets, "offsets of {}", group.id);
            let (group, other) = (group.classic().unwrap(), other.classic().unwrap());
            if matches!(group.state, ClassicGroupState::Stable | ClassicGroupState::Empty) {
                assert_eq!(group.state, other.state, "state of {}", group.id);
                assert_eq!(
                    group.to_record(),
                    other.to_record(),
                    "{} as it was assigned",
                    group.id
                );
                assert_eq!(
                    group.subscribed_topics, other.subscribed_topics,
                    "topics of {}",
                    group.id
                );
            }
        }
        assert_eq!(
            reloaded.len(),
            self.world.coordinator.groups().count(),
            "no group is only in the log"
        );
    }
}
