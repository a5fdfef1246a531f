//! The records of a streams group, in Kafka's own formats.
//!
//! | key | of | value |
//! |---|---|---|
//! | 17 | a group | its epoch, and what its assignment depends on apart from the members |
//! | 19 | a member | the fields that it sends |
//! | 20 | a group | the epoch of its assignment, and when that was made |
//! | 21 | a member | its target assignment |
//! | 22 | a member | its current tasks |
//! | 23 | a group | its topology |
//!
//! As in consumer groups, records of a member may come in any order, and an assignment is valid only once its epoch is
//! written.

use bytes::Bytes;
use klamm_protocol::stored::streams_group::*;
use klamm_protocol::{CollectMap, DecodeError, Decoder, Message, Str};

use super::super::context::GroupContext;
use super::super::epochs::FIRST_EPOCH;
use super::super::sessions::MemberState;
use super::assignor::{TaskId, TaskRole, TaskRoles};
use super::reconcile::{CurrentAssignment, OwnedTask, OwnedTasks};
use super::topology::{Topology, memory_bytes};
use super::{MemberProfile, StreamsGroup};
use crate::coordinator::encoding::{EncodedRecord, read_value, write};

const GROUP: i16 = 17;
const MEMBER: i16 = 19;
const ASSIGNMENT: i16 = 20;
const TARGET: i16 = 21;
const CURRENT: i16 = 22;
const TOPOLOGY: i16 = 23;

/// Kafka's name of the setting that an assignment depends on.
const STANDBYS: &str = "num.standby.replicas";

/// A record from the log. Without a value, it deletes what its key names.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::coordinator::group) enum StreamsRecord {
    Group(Option<StreamsGroupMetadataValue>),
    Member(Str, Option<StreamsGroupMemberMetadataValue>),
    Assignment(Option<StreamsGroupTargetAssignmentMetadataValue>),
    Target(Str, Option<StreamsGroupTargetAssignmentMemberValue>),
    Current(Str, Option<StreamsGroupCurrentMemberAssignmentValue>),
    /// A topology, and the bytes of its record.
    Topology(Option<StreamsGroupTopologyValue>, usize),
}

impl StreamsRecord {
    /// Whether the record is a tombstone.
    pub(crate) fn is_tombstone(&self) -> bool {
        matches!(
            self,
            StreamsRecord::Group(None)
                | StreamsRecord::Member(_, None)
                | StreamsRecord::Assignment(None)
                | StreamsRecord::Target(_, None)
                | StreamsRecord::Current(_, None)
                | StreamsRecord::Topology(None, _)
        )
    }
}

/// Reads a record from the rest of its key, after the type; `None` if it belongs to another kind of group.
///
/// # Errors
/// The value does not have the format that the type says.
pub(in crate::coordinator::group) fn read(
    key_type: i16,
    key: Bytes,
    value: Option<Bytes>,
) -> Result<Option<(Str, StreamsRecord)>, DecodeError> {
    // All these keys begin with the group id, and some have one more string.
    let mut key = Decoder::new(key);
    let mut text = || StreamsGroupMetadataKey::decode(&mut key, 0).map(|key| key.group_id);
    fn read<M: Message>(value: Option<Bytes>) -> Result<Option<M>, DecodeError> {
        value.map(read_value::<M>).transpose()
    }
    Ok(Some(match key_type {
        GROUP => (text()?, StreamsRecord::Group(read(value)?)),
        MEMBER => (text()?, StreamsRecord::Member(text()?, read(value)?)),
        ASSIGNMENT => (text()?, StreamsRecord::Assignment(read(value)?)),
        TARGET => (text()?, StreamsRecord::Target(text()?, read(value)?)),
        CURRENT => (text()?, StreamsRecord::Current(text()?, read(value)?)),
        TOPOLOGY => {
            let bytes = value.as_ref().map_or(0, Bytes::len);
            (text()?, StreamsRecord::Topology(read(value)?, bytes))
        }
        _ => return Ok(None),
    }))
}

/// The key of a member's record. All such keys have the same format.
fn member_key(group: &Str, member_id: &Str) -> StreamsGroupMemberMetadataKey {
    StreamsGroupMemberMetadataKey {
        group_id: group.clone(),
        member_id: member_id.clone(),
    }
}

/// The record for the fields of a member, or for its deletion.
pub(super) fn member(
    now_ms: i64,
    group: &Str,
    member_id: &Str,
    member: Option<&MemberProfile>,
) -> EncodedRecord {
    let value = member.map(|member| StreamsGroupMemberMetadataValue {
        instance_id: member.instance_id.clone(),
        rack_id: member.rack_id.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        topology_epoch: member.topology_epoch,
        process_id: member.process_id.clone(),
        user_endpoint: member.endpoint.as_ref().map(|(host, port)| Endpoint {
            host: host.clone(),
            port: *port,
        }),
        client_tags: member
            .tags
            .iter()
            .map(|(key, value)| KeyValue {
                key: key.clone(),
                value: value.clone(),
            })
            .collect(),
    });
    write(now_ms, MEMBER, &member_key(group, member_id), value.as_ref())
}

/// The record for a group's topology, or for its deletion.
pub(super) fn topology(now_ms: i64, group: &Str, value: Option<&StreamsGroupTopologyValue>) -> EncodedRecord {
    let key = StreamsGroupTopologyKey {
        group_id: group.clone(),
    };
    write(now_ms, TOPOLOGY, &key, value)
}

/// Tasks by subtopology, for messages.
pub(super) fn by_subtopology<'a, T>(
    tasks: impl Iterator<Item = &'a TaskId>,
    make: impl Fn(Str, Vec<i32>) -> T,
) -> Vec<T> {
    let tasks: Vec<&TaskId> = tasks.collect();
    let subtopologies = tasks.chunk_by(|one, next| one.0 == next.0);
    subtopologies
        .map(|subtopology| {
            make(
                subtopology[0].0.clone(),
                subtopology.iter().map(|task| task.1).collect(),
            )
        })
        .collect()
}

/// The record for a member's target assignment, or for its deletion.
pub(super) fn target(now_ms: i64, group: &Str, member_id: &Str, roles: Option<&TaskRoles>) -> EncodedRecord {
    let value = roles.map(|roles| {
        let tasks_in_role = |role| {
            let tasks = roles.iter().filter(|(_, has)| **has == role);
            by_subtopology(tasks.map(|(task, _)| task), |subtopology_id, partitions| {
                TargetTaskIds {
                    subtopology_id,
                    partitions,
                }
            })
        };
        StreamsGroupTargetAssignmentMemberValue {
            active_tasks: tasks_in_role(TaskRole::Active),
            standby_tasks: tasks_in_role(TaskRole::Standby),
            warmup_tasks: tasks_in_role(TaskRole::Warmup),
        }
    });
    write(now_ms, TARGET, &member_key(group, member_id), value.as_ref())
}

/// The record for a member's current tasks, or for their deletion.
pub(super) fn current(
    now_ms: i64,
    group: &Str,
    member_id: &Str,
    current: Option<&CurrentAssignment>,
) -> EncodedRecord {
    let tasks_in_role = |tasks: &OwnedTasks, role: TaskRole| {
        let held = tasks.iter().filter(|(_, held)| held.role == role);
        by_subtopology(held.map(|(task, _)| task), |subtopology_id, partitions| {
            let since = |number: &i32| tasks[&(subtopology_id.clone(), *number)].since;
            TaskIds {
                // Members commit offsets only for active tasks.
                assignment_epochs: (role == TaskRole::Active).then(|| partitions.iter().map(since).collect()),
                subtopology_id,
                partitions,
            }
        })
    };
    let value = current.map(|current| StreamsGroupCurrentMemberAssignmentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        state: current.state.number(),
        active_tasks: tasks_in_role(&current.assigned, TaskRole::Active),
        standby_tasks: tasks_in_role(&current.assigned, TaskRole::Standby),
        warmup_tasks: tasks_in_role(&current.assigned, TaskRole::Warmup),
        active_tasks_pending_revocation: tasks_in_role(&current.pending, TaskRole::Active),
        standby_tasks_pending_revocation: tasks_in_role(&current.pending, TaskRole::Standby),
        warmup_tasks_pending_revocation: tasks_in_role(&current.pending, TaskRole::Warmup),
    });
    write(now_ms, CURRENT, &member_key(group, member_id), value.as_ref())
}

fn assignment_from_record(value: StreamsGroupCurrentMemberAssignmentValue) -> CurrentAssignment {
    let epoch = value.member_epoch;
    let tasks = |lists: [Vec<TaskIds>; 3]| {
        let roles = [TaskRole::Active, TaskRole::Standby, TaskRole::Warmup];
        let lists = roles.into_iter().zip(lists);
        let subtopologies =
            lists.flat_map(|(role, list)| list.into_iter().map(move |subtopology| (role, subtopology)));
        let tasks = subtopologies.flat_map(|(role, subtopology)| {
            let epochs = subtopology.assignment_epochs.unwrap_or_default();
            let epochs = epochs.into_iter().chain(std::iter::repeat(epoch));
            let tasks = subtopology.partitions.into_iter().zip(epochs);
            let name = subtopology.subtopology_id;
            tasks.map(move |(number, since)| ((name.clone(), number), OwnedTask::new(role, since)))
        });
        tasks.collect()
    };
    CurrentAssignment {
        epoch,
        previous_epoch: value.previous_member_epoch,
        state: MemberState::from_number(value.state),
        assigned: tasks([value.active_tasks, value.standby_tasks, value.warmup_tasks]),
        pending: tasks([
            value.active_tasks_pending_revocation,
            value.standby_tasks_pending_revocation,
            value.warmup_tasks_pending_revocation,
        ]),
    }
}

fn target_of(value: StreamsGroupTargetAssignmentMemberValue) -> TaskRoles {
    let lists = [
        (TaskRole::Active, value.active_tasks),
        (TaskRole::Standby, value.standby_tasks),
        (TaskRole::Warmup, value.warmup_tasks),
    ];
    let tasks = lists.into_iter().flat_map(|(role, list)| {
        let subtopologies = list.into_iter();
        subtopologies.flat_map(move |subtopology| {
            let numbers = subtopology.partitions.into_iter();
            numbers.map(move |number| ((subtopology.subtopology_id.clone(), number), role))
        })
    });
    tasks.collect()
}

impl From<StreamsGroupMemberMetadataValue> for MemberProfile {
    fn from(value: StreamsGroupMemberMetadataValue) -> MemberProfile {
        MemberProfile {
            instance_id: value.instance_id,
            rack_id: value.rack_id,
            client_id: value.client_id,
            client_host: value.client_host,
            rebalance_timeout_ms: value.rebalance_timeout_ms,
            topology_epoch: value.topology_epoch,
            process_id: value.process_id,
            endpoint: value.user_endpoint.map(|endpoint| (endpoint.host, endpoint.port)),
            tags: value
                .client_tags
                .into_iter()
                .map(|tag| (tag.key, tag.value))
                .collect_map(),
        }
    }
}

impl StreamsGroup {
    /// Applies a record. The derived fields are valid only after [`start`](Self::start).
    pub(crate) fn replay(&mut self, record: StreamsRecord) {
        match record {
            StreamsRecord::Group(value) => {
                self.epochs.group = value.as_ref().map_or(FIRST_EPOCH, |value| value.epoch);
                self.topics_hash = value.as_ref().map_or(0, |value| value.metadata_hash);
                self.validated_epoch = value.as_ref().map_or(-1, |value| value.validated_topology_epoch);
                let configs = value.and_then(|value| value.last_assignment_configs);
                let standbys = configs
                    .into_iter()
                    .flatten()
                    .find(|config| *config.key == *STANDBYS);
                self.standbys = standbys.and_then(|config| config.value.parse().ok()).unwrap_or(0);
            }
            StreamsRecord::Assignment(value) => {
                self.epochs.assignment = value.as_ref().map_or(FIRST_EPOCH, |value| value.assignment_epoch);
                self.epochs.assigned_at_ms = value.map_or(0, |value| value.assignment_timestamp);
            }
            StreamsRecord::Topology(value, record_bytes) => {
                let bytes = value
                    .as_ref()
                    .map_or(0, |value| memory_bytes(value, record_bytes));
                self.set_topology(value.map(Topology::new), bytes);
            }
            StreamsRecord::Member(member_id, None) => drop(self.members.remove(&member_id)),
            StreamsRecord::Member(member_id, Some(value)) => {
                self.members.entry(member_id).or_default().profile = value.into();
            }
            StreamsRecord::Target(member_id, Some(value)) => {
                self.members.entry(member_id).or_default().target = target_of(value);
            }
            StreamsRecord::Current(member_id, Some(value)) => {
                self.members.entry(member_id).or_default().current = assignment_from_record(value);
            }
            StreamsRecord::Target(member_id, None) => {
                if let Some(member) = self.members.get_mut(&member_id) {
                    member.target = TaskRoles::new();
                }
            }
            StreamsRecord::Current(member_id, None) => {
                if let Some(member) = self.members.get_mut(&member_id) {
                    member.current = CurrentAssignment::default();
                }
            }
        }
    }

    /// Writes the group's epoch, and what its assignment depends on.
    pub(super) fn write_epoch(&self, cx: &mut GroupContext<'_>) {
        let standbys = LastAssignmentConfig {
            key: Str::from_static(STANDBYS),
            value: self.standbys.to_string().into(),
        };
        let value = StreamsGroupMetadataValue {
            epoch: self.epochs.group,
            metadata_hash: self.topics_hash,
            validated_topology_epoch: self.validated_epoch,
            last_assignment_configs: Some(vec![standbys]),
            ..StreamsGroupMetadataValue::default()
        };
        self.write_group(GROUP, Some(&value), cx);
    }

    /// Writes the assignment epoch, after all target assignments.
    pub(super) fn write_assignment_epoch(&self, cx: &mut GroupContext<'_>) {
        let value = StreamsGroupTargetAssignmentMetadataValue {
            assignment_epoch: self.epochs.assignment,
            assignment_timestamp: self.epochs.assigned_at_ms,
        };
        self.write_group(ASSIGNMENT, Some(&value), cx);
    }

    /// Deletes a member's records: its tasks, its target assignment, and its fields.
    pub(super) fn write_member_tombstones(&self, member_id: &Str, cx: &mut GroupContext<'_>) {
        let now_ms = cx.now.unix_ms;
        for record in [
            current(now_ms, &self.id, member_id, None),
            target(now_ms, &self.id, member_id, None),
            member(now_ms, &self.id, member_id, None),
        ] {
            cx.outbox.record_or_fail(record);
        }
    }

    /// Deletes all records of the group.
    pub(crate) fn write_tombstones(&self, cx: &mut GroupContext<'_>) {
        for member_id in self.members.keys() {
            self.write_member_tombstones(member_id, cx);
        }
        for key_type in [ASSIGNMENT, GROUP, TOPOLOGY] {
            self.write_group(key_type, None::<&StreamsGroupMetadataValue>, cx);
        }
    }

    fn write_group(&self, key_type: i16, value: Option<&impl Message>, cx: &mut GroupContext<'_>) {
        // The keys of all records for a whole group have the same format.
        let key = StreamsGroupMetadataKey {
            group_id: self.id.clone(),
        };
        cx.outbox
            .record_or_fail(write(cx.now.unix_ms, key_type, &key, value));
    }
}
