//! Streams groups (KIP-1071): the members are threads of a Kafka Streams application, and share its tasks instead of
//! partitions. Kafka: `org.apache.kafka.coordinator.group.streams`.
//!
//! Its [epochs](super::epochs) and [sessions](super::sessions) are those of a consumer group. A task is a subtopology
//! with a partition of its topics; a member runs it (active), or keeps a copy of its state (standby).
//!
//! This file defines the group's data and accessors. `topology` says which tasks and topics an application has,
//! `heartbeat` handles requests, `assignor` assigns the tasks, and `reconcile` moves a member one step towards its
//! assignment. `members` removes members that send no heartbeats.

mod assignor;
pub(super) mod describe;
mod heartbeat;
mod members;
mod reconcile;
pub(super) mod records;
mod refused_topics;
mod response;
mod target;
mod topology;

use std::collections::BTreeMap;
use std::sync::Arc;

use assignor::{TaskId, TaskRoles};
use klamm_protocol::{ErrorCode, Str};
use reconcile::CurrentAssignment;
pub(super) use refused_topics::RefusedTopics;
use topology::{PlannedSubtopology, Topology, TopologyNotReady};

use super::consumer::MemoryAccount;
use super::epochs::{FIRST_EPOCH, GroupEpochs};
use super::sessions::StaticMembers;
use crate::config::GroupTimes;

/// The fields that a member sends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MemberProfile {
    /// The name that a static member keeps when it restarts.
    pub instance_id: Option<Str>,
    pub rack_id: Option<Str>,
    pub client_id: Str,
    pub client_host: Str,
    /// How long it may take to give up tasks.
    pub rebalance_timeout_ms: i32,
    /// The epoch of the topology that it runs.
    pub topology_epoch: i32,
    /// The process that it is a thread of.
    pub process_id: Str,
    /// Host and port at which the states of its process can be queried.
    pub endpoint: Option<(Str, u16)>,
    /// Its tags, by name.
    pub tags: BTreeMap<Str, Str>,
}

/// Approximate memory of an offset in a [`StateOffsets`].
const OFFSET_BYTES: usize = 100;

/// The offsets of the state stores on a member's disk. They are not in the log: members send them again from
/// time to time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StateOffsets {
    pub offsets: BTreeMap<TaskId, i64>,
    pub end_offsets: BTreeMap<TaskId, i64>,
}

impl StateOffsets {
    fn memory_bytes(&self) -> usize {
        OFFSET_BYTES * (self.offsets.len() + self.end_offsets.len())
    }
}

/// Approximate memory of an assigned task: in a member's target, in its current assignment, and in the group's index of
/// tasks.
const TASK_BYTES: usize = 400;

/// A member of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StreamsMember {
    pub profile: MemberProfile,
    /// Its target assignment.
    pub target: TaskRoles,
    /// Its current tasks.
    pub current: CurrentAssignment,
    pub state_offsets: StateOffsets,
}

impl StreamsMember {
    /// Approximate memory of its tasks.
    fn memory_bytes(&self) -> usize {
        TASK_BYTES * self.current.count().max(self.target.len())
    }
}

/// A streams group.
#[derive(Clone, Debug)]
pub(super) struct StreamsGroup {
    pub id: Str,
    pub epochs: GroupEpochs,
    /// A hash of the topics of its topology, for the current group epoch.
    topics_hash: i64,
    /// The epoch of the topology if all its topics existed at the current group epoch, or -1.
    validated_epoch: i32,
    /// The number of standbys for each stateful task at the current group epoch.
    standbys: usize,
    topology: Option<Arc<Topology>>,
    pub members: BTreeMap<Str, StreamsMember>,

    // The fields below are not stored.
    times: GroupTimes,
    /// The tasks, or why there are none; `None` if the topics have to be checked.
    plan: Option<Result<Vec<PlannedSubtopology>, TopologyNotReady>>,
    /// The number of the latest topic change that it has seen.
    topics_seen: Option<u64>,
    /// Until then, the first assignment waits for more members: [`Now::elapsed_ms`](crate::Now).
    delayed_until_ms: u64,
    /// The member that wants the whole application to stop.
    stopped_by: Option<Str>,
    /// Rises when the endpoint of a member changes, or the tasks of a member with an endpoint.
    endpoint_epoch: i32,
    pub static_members: StaticMembers,
    /// The members that have each task, in any role, or have yet to give it up.
    task_members: BTreeMap<TaskId, Vec<Str>>,
    /// The memory of its topology and of its members' state offsets.
    memory: MemoryAccount,
    topology_bytes: usize,
}

impl StreamsGroup {
    /// A group that never had members.
    pub(crate) fn new(id: Str, memory: MemoryAccount) -> StreamsGroup {
        StreamsGroup {
            id,
            epochs: GroupEpochs::at(FIRST_EPOCH),
            topics_hash: 0,
            validated_epoch: -1,
            standbys: 0,
            topology: None,
            members: BTreeMap::new(),
            times: GroupTimes::default(),
            plan: None,
            topics_seen: None,
            delayed_until_ms: 0,
            stopped_by: None,
            endpoint_epoch: 0,
            static_members: StaticMembers::default(),
            task_members: BTreeMap::new(),
            memory,
            topology_bytes: 0,
        }
    }

    /// Kafka's name of its state.
    pub(crate) fn state_name(&self) -> &'static str {
        if self.validated_epoch < 0 && !self.members.is_empty() {
            return "NotReady";
        }
        self.epochs
            .state_name(self.members.values().map(|member| &member.current))
    }

    /// Whether members read a topic.
    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        let topology = self.topology.as_ref().filter(|_| !self.members.is_empty());
        topology.is_some_and(|topology| topology.reader(topic).is_some())
    }

    /// The topics that members read.
    pub(crate) fn input_topics(&self) -> impl Iterator<Item = &Str> {
        let topology = self.topology.iter().filter(|_| !self.members.is_empty());
        topology.flat_map(|topology| topology.input_topics())
    }

    /// The epoch of a member.
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID.
    pub(crate) fn check_member(&self, member_id: &str) -> Result<i32, ErrorCode> {
        let member = self.members.get(member_id);
        member
            .map(|member| member.current.epoch)
            .ok_or(ErrorCode::UNKNOWN_MEMBER_ID)
    }

    /// Whether a member may commit offsets for these partitions in this epoch. With an older epoch, it may for tasks
    /// that it ran then and still runs (KIP-1251).
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID, STALE_MEMBER_EPOCH.
    pub(crate) fn check_commit<'a>(
        &self,
        member_id: &str,
        epoch: i32,
        mut partitions: impl Iterator<Item = (&'a Str, i32)>,
    ) -> Result<(), ErrorCode> {
        self.check_member(member_id)?;
        let current = &self.members[member_id].current;
        let ran_then = |(topic, partition): (&Str, i32)| {
            let reader = self.topology.as_ref().and_then(|topology| topology.reader(topic));
            let task = reader.map(|subtopology| (subtopology.clone(), partition));
            let held = task.and_then(|task| current.pending.get(&task).or(current.assigned.get(&task)));
            held.is_some_and(|held| held.role == assignor::TaskRole::Active && held.since <= epoch)
        };
        current.check_commit(epoch, || partitions.all(ran_then))
    }

    /// Sets the topology, and accounts for its memory.
    fn set_topology(&mut self, topology: Option<Topology>, memory_bytes: usize) {
        self.memory.change(self.topology_bytes, memory_bytes);
        self.topology_bytes = memory_bytes;
        self.topology = topology.map(Arc::new);
        self.plan = None;
    }

    /// Whether the first assignment still waits for more members.
    fn is_delayed(&self, elapsed_ms: u64) -> bool {
        elapsed_ms < self.delayed_until_ms
    }

    // ---- derived fields

    /// Adds or replaces a member, and updates the derived fields.
    fn insert_member(&mut self, member_id: &Str, member: StreamsMember) {
        self.take(member_id);
        self.static_members
            .add(member.profile.instance_id.as_ref(), member_id);
        self.index_tasks(member_id, &member.current);
        self.memory
            .change(0, member.memory_bytes() + member.state_offsets.memory_bytes());
        self.members.insert(member_id.clone(), member);
    }

    /// Removes a member, and updates the derived fields.
    fn take(&mut self, member_id: &str) -> Option<StreamsMember> {
        let member = self.members.remove(member_id)?;
        if self.members.is_empty() {
            // Frees the map's last node, as an empty group stays for a week.
            self.members.clear();
        }
        self.static_members
            .remove(member.profile.instance_id.as_ref(), member_id);
        self.unindex_tasks(member_id, &member.current);
        self.memory
            .change(member.memory_bytes() + member.state_offsets.memory_bytes(), 0);
        Some(member)
    }

    /// Changes the tasks of a member.
    fn set_assignment(&mut self, member_id: &Str, current: CurrentAssignment) {
        let Some(member) = self.members.get_mut(member_id) else {
            return;
        };
        let bytes_before = member.memory_bytes();
        let before = std::mem::replace(&mut member.current, current.clone());
        self.memory.change(bytes_before, member.memory_bytes());
        self.unindex_tasks(member_id, &before);
        self.index_tasks(member_id, &current);
    }

    fn index_tasks(&mut self, member_id: &Str, current: &CurrentAssignment) {
        for task in current.held() {
            let holders = self.task_members.entry(task.clone()).or_default();
            if !holders.contains(member_id) {
                holders.push(member_id.clone());
            }
        }
    }

    fn unindex_tasks(&mut self, member_id: &str, current: &CurrentAssignment) {
        for task in current.held() {
            if let Some(holders) = self.task_members.get_mut(task) {
                holders.retain(|holder| **holder != *member_id);
                if holders.is_empty() {
                    self.task_members.remove(task);
                }
            }
        }
    }
}
