//! DescribeGroups, ListGroups and DeleteGroups.

use std::collections::BTreeMap;

use klamm_protocol::messages::delete_groups::DeletableGroupResult;
use klamm_protocol::messages::describe_groups::{DescribedGroup, DescribedGroupMember};
use klamm_protocol::messages::list_groups::ListedGroup;
use klamm_protocol::{ErrorCode, Str};

use super::classic::{CONSUMER_PROTOCOL_TYPE, ClassicGroup, ClassicGroupState};
use super::interface::{GroupCall, GroupReply, GroupResponsePart};
use super::partition::GroupPartition;
use super::state::{Group, GroupMembers};
use super::state_task::StateTask;
use super::timers::GroupTimer;

/// The state that clients get for a missing group.
const DEAD: &str = "Dead";
/// From this version of DescribeGroups on, a missing group is an error (KIP-1043).
const FIRST_VERSION_WITH_GROUP_NOT_FOUND: i16 = 6;
/// The operations on a group as bits: READ, DELETE, DESCRIBE, DESCRIBE_CONFIGS and ALTER_CONFIGS. Without an
/// authorizer, every client may do them.
pub(super) const ALL_GROUP_OPERATIONS: i32 = 1 << 3 | 1 << 6 | 1 << 8 | 1 << 10 | 1 << 11;

impl GroupPartition {
    /// Describes one group of a DescribeGroups.
    pub(super) fn describe(&mut self, call: &GroupCall, slot: usize, group_id: Str, with_operations: bool) {
        let (groups, cx, _) = self.split_mut(call.now);
        let mut described = match groups.get(&group_id).and_then(Group::classic) {
            Some(group) => group.describe(),
            None => unknown_group(groups, group_id, call.version),
        };
        if with_operations && described.error_code == ErrorCode::NONE {
            described.authorized_operations = ALL_GROUP_OPERATIONS;
        }
        cx.outbox.reply(GroupReply::Part(
            call.id,
            slot,
            GroupResponsePart::Described(described),
        ));
    }

    /// Lists this coordinator partition's groups for a ListGroups.
    pub(super) fn list(
        &mut self,
        call: &GroupCall,
        slot: usize,
        types: &mut ListFilter<'_>,
        states: &mut ListFilter<'_>,
    ) {
        let (groups, cx, _) = self.split_mut(call.now);
        let listed = groups
            .values()
            .filter(|group| types.admits(group.kind_name()) && states.admits(group.state_name()))
            .map(|group| ListedGroup {
                group_id: group.id.clone(),
                protocol_type: match &group.members {
                    GroupMembers::Classic(group) => group.protocol_type.clone().unwrap_or_default(),
                    GroupMembers::Consumer(_) => Str::from_static(CONSUMER_PROTOCOL_TYPE),
                    GroupMembers::Share(_) | GroupMembers::Streams(_) => Str::from_static(group.kind_name()),
                },
                group_state: Str::from_static(group.state_name()),
                group_type: Str::from_static(group.kind_name()),
            });
        let part = GroupResponsePart::Listed(ErrorCode::NONE, listed.collect());
        cx.outbox.reply(GroupReply::Part(call.id, slot, part));
    }

    /// Deletes one group of a DeleteGroups, with all its offsets.
    pub(super) fn delete(&mut self, call: &GroupCall, slot: usize, group_id: Str) {
        let (groups, mut cx, _) = self.split_mut(call.now);
        if let Some(group) = groups.get_mut(&group_id).filter(|group| group.is_empty())
            && let Some(share) = group.share_mut()
            && share.has_states()
        {
            // The share coordinator deletes the group's state first.
            return share.delete_all_states(StateTask::DeleteGroup(call.id, slot), &mut cx);
        }
        let error_code = match groups.get(&group_id).map(Group::is_empty) {
            None => ErrorCode::GROUP_ID_NOT_FOUND,
            Some(true) => ErrorCode::NONE,
            Some(false) => ErrorCode::NON_EMPTY_GROUP,
        };
        if error_code == ErrorCode::NONE {
            let mut group = groups.remove(&group_id).expect("get found it");
            for (topic, partition) in group.pending.partitions() {
                group.write_offset_tombstones(topic, vec![partition], &mut cx);
            }
            for topic in group.offsets.keys() {
                group.write_offset_tombstones(topic, group.partitions_of(topic), &mut cx);
            }
            for member in group
                .classic_mut()
                .map(|group| std::mem::take(&mut group.pending_joins))
                .unwrap_or_default()
            {
                cx.timers.cancel(&GroupTimer::Session {
                    group: group.id.clone(),
                    member,
                });
            }
            group.write_tombstones(&mut cx);
        }
        let part = GroupResponsePart::Deleted(DeletableGroupResult {
            group_id,
            error_code,
            ..DeletableGroupResult::default()
        });
        cx.outbox.reply(GroupReply::Part(call.id, slot, part));
    }
}

/// A filter of ListGroups, which may be long. An empty one accepts all.
pub(super) struct ListFilter<'a> {
    names: &'a [Str],
    /// The values checked so far, and whether the filter accepts each. There are few distinct values.
    cache: BTreeMap<&'static str, bool>,
}

impl ListFilter<'_> {
    pub(crate) fn new(names: &[Str]) -> ListFilter<'_> {
        let cache = BTreeMap::new();
        ListFilter { names, cache }
    }

    fn admits(&mut self, value: &'static str) -> bool {
        // Kafka's tools ask for `NotReady` as `not_ready`.
        let normalized = |text: &str| text.bytes().filter(|byte| *byte != b'_').collect::<Vec<u8>>();
        let is_equal = |names: &Str| normalized(names).eq_ignore_ascii_case(value.as_bytes());
        let is_listed = || self.names.iter().any(is_equal);
        *self
            .cache
            .entry(value)
            .or_insert_with(|| self.names.is_empty() || is_listed())
    }
}

/// The message of GROUP_ID_NOT_FOUND for a request that needs a group of this kind.
pub(super) fn not_found(groups: &BTreeMap<Str, Group>, group_id: &Str, kind: &str) -> Str {
    Str::from(match groups.contains_key(group_id) {
        true => format!("Group {group_id} is not a {kind} group."),
        false => format!("Group {group_id} not found."),
    })
}

fn unknown_group(groups: &BTreeMap<Str, Group>, group_id: Str, version: i16) -> DescribedGroup {
    let is_error = version >= FIRST_VERSION_WITH_GROUP_NOT_FOUND;
    DescribedGroup {
        error_code: if is_error {
            ErrorCode::GROUP_ID_NOT_FOUND
        } else {
            ErrorCode::NONE
        },
        error_message: is_error.then(|| not_found(groups, &group_id, "classic")),
        group_id,
        group_state: Str::from_static(DEAD),
        ..DescribedGroup::default()
    }
}

impl ClassicGroup {
    /// The metadata and assignments of members are only included if the group is stable: otherwise they are about to
    /// change.
    fn describe(&self) -> DescribedGroup {
        let protocol = self
            .protocol
            .as_ref()
            .filter(|_| self.state == ClassicGroupState::Stable);
        let members = self.members.iter().map(|(id, member)| DescribedGroupMember {
            member_id: id.clone(),
            group_instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            member_metadata: protocol
                .map(|name| member.metadata(Some(name)))
                .unwrap_or_default(),
            member_assignment: member.assignment.clone(),
        });
        DescribedGroup {
            error_code: ErrorCode::NONE,
            group_id: self.id.clone(),
            group_state: Str::from_static(self.state.name()),
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            protocol_data: protocol.cloned().unwrap_or_default(),
            members: members.collect(),
            ..DescribedGroup::default()
        }
    }
}
