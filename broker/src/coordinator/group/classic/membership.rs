//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use klamm_protocol::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use klamm_protocol::messages::join_group::{JoinGroupRequest, JoinGroupResponse};
use klamm_protocol::messages::leave_group::{
    LeaveGroupRequest, LeaveGroupResponse, MemberIdentity, MemberResponse,
};
use klamm_protocol::messages::sync_group::SyncGroupRequest;
use klamm_protocol::{ErrorCode, Str};

use super::super::consumer::{TopicsView, classic_members};
use super::super::context::GroupContext;
use super::super::interface::{GroupCall, GroupResponse, TopicCatalog, WaitingMember};
use super::super::partition::GroupPartition;
use super::super::state::{Group, GroupMembers};
use super::{ClassicGroup, ClassicGroupState, ClassicMember};
use crate::base::limits::{PROTOCOLS_MAX, SMALL_GROUP_BYTES};
use crate::base::random::{Random, random_uuid};

/// From this version of JoinGroup on, a new member first gets an id and joins again with it (KIP-394).
const FIRST_VERSION_WITH_REQUIRED_ID: i16 = 4;
/// From this version of JoinGroup on, the response can tell a leader to keep the assignment (KIP-814).
const FIRST_VERSION_WITH_SKIP_ASSIGNMENT: i16 = 9;

/// Whether a new member has to join again with the id that it gets.
pub(in crate::coordinator::group) fn requires_id(version: i16, request: &JoinGroupRequest) -> bool {
    version >= FIRST_VERSION_WITH_REQUIRED_ID && request.group_instance_id.is_none()
}

/// A JoinGroup request with its own copies of all strings, so that it does not keep the request's frame in memory.
struct PendingJoin {
    waiter: WaitingMember,
    member_id: Str,
    protocol_type: Str,
    member: ClassicMember,
}

impl PendingJoin {
    fn new(call: &GroupCall, request: JoinGroupRequest) -> PendingJoin {
        // Version 0 has one timeout for both.
        let rebalance_timeout_ms = if call.version == 0 {
            request.session_timeout_ms
        } else {
            request.rebalance_timeout_ms
        };
        let protocols = request.protocols.iter();
        PendingJoin {
            waiter: call.waiter(),
            member_id: request.member_id.detached(),
            protocol_type: request.protocol_type.detached(),
            member: ClassicMember {
                instance_id: request.group_instance_id.as_ref().map(Str::detached),
                client_id: call.client_id.detached(),
                client_host: call.client_host.detached(),
                rebalance_timeout_ms,
                session_timeout_ms: request.session_timeout_ms,
                protocols: protocols
                    .map(|p| (p.name.detached(), detached(&p.metadata)))
                    .collect(),
                assignment: Bytes::new(),
                is_new: true,
            },
        }
    }
}

/// A member's metadata or assignment, which counts against the memory of groups for as long as anything refers to it.
struct AccountedMetadata<A> {
    metadata: Bytes,
    _account: A,
}

impl<A> AsRef<[u8]> for AccountedMetadata<A> {
    fn as_ref(&self) -> &[u8] {
        &self.metadata
    }
}

fn with_account(metadata: Bytes, account: impl Send + 'static) -> Bytes {
    Bytes::from_owner(AccountedMetadata {
        metadata,
        _account: account,
    })
}

pub(in crate::coordinator::group) fn detached(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

impl GroupPartition {
    /// Handles JoinGroup. Responds when the next generation begins, or at once if no rebalance is needed.
    pub(in crate::coordinator::group) fn join(
        &mut self,
        call: &GroupCall,
        request: JoinGroupRequest,
        view: &TopicsView<'_>,
    ) {
        let group_exists = self.groups.contains_key(&request.group_id);
        let (groups, mut cx, random) = self.split_mut(call.now);
        let protocols = request.protocols.iter();
        let bytes: usize = protocols
            .map(|protocol| protocol.name.len() + protocol.metadata.len())
            .sum();
        if bytes > cx.config.batch_bytes_max {
            // The member is too large for a record. Kafka notices that only at the end of the rebalance.
            return cx.refuse_join(call.waiter(), Str::EMPTY, ErrorCode::UNKNOWN_SERVER_ERROR);
        }
        if request.protocols.len() > PROTOCOLS_MAX {
            return cx.refuse_join(call.waiter(), Str::EMPTY, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        if !group_exists && !request.member_id.is_empty() {
            let member_id = request.member_id.detached();
            return cx.refuse_join(call.waiter(), member_id, ErrorCode::UNKNOWN_MEMBER_ID);
        }
        let is_mixed = |group: &Group| group.consumer().is_some() && !group.is_empty();
        if groups.get(&request.group_id).is_some_and(is_mixed) {
            let mut group = groups.remove(&request.group_id);
            let reply = classic_members::join(&mut group, call, &request, view, random, &mut cx);
            groups.extend(group.map(|group| (group.id.clone(), group)));
            return match reply {
                Ok(response) => cx.respond_to_join(call.waiter(), response),
                Err((member_id, error)) => cx.refuse_join(call.waiter(), member_id, error),
            };
        }
        let is_other =
            |group: &Group| group.share().is_some() || (group.streams().is_some() && !group.is_empty());
        if groups.get(&request.group_id).is_some_and(is_other) {
            let error = ErrorCode::INCONSISTENT_GROUP_PROTOCOL;
            return cx.refuse_join(call.waiter(), request.member_id.detached(), error);
        }
        let group_id = request.group_id.detached();
        let before = cx.outbox.produced();
        let group = groups
            .entry(group_id.clone())
            .or_insert_with(|| Group::empty(group_id, Some(call.now.unix_ms), &cx.memory.groups));
        if group.classic().is_none() {
            group.become_classic(&mut cx);
        }
        let Some(group) = group.classic_mut() else {
            return;
        };
        group.join(PendingJoin::new(call, request), random, &mut cx);
        group.check_invariants();
        if !group_exists && cx.outbox.produced() == before {
            // As in Kafka, a group has a record once a member tried to join, even before it has a protocol.
            ClassicGroup::empty(group.id.clone(), group.state_since_ms).store(&mut cx);
        }
    }

    /// Handles SyncGroup. Responds once the leader has sent the assignment.
    pub(in crate::coordinator::group) fn sync(
        &mut self,
        call: &GroupCall,
        request: SyncGroupRequest,
        topics: &dyn TopicCatalog,
    ) {
        let (groups, mut cx, _) = self.split_mut(call.now);
        match groups.get_mut(&request.group_id).map(|group| &mut group.members) {
            Some(GroupMembers::Classic(group)) if group.state != ClassicGroupState::Empty => {
                group.sync(call.waiter(), request, &mut cx);
                group.check_invariants();
            }
            Some(GroupMembers::Consumer(group)) => match group.sync(&request, topics, &mut cx) {
                Ok(response) => cx.respond_to_sync(call.waiter(), ErrorCode::NONE, response),
                Err(error) => cx.refuse_sync(call.waiter(), error),
            },
            _ => cx.refuse_sync(call.waiter(), ErrorCode::UNKNOWN_MEMBER_ID),
        }
    }

    /// Handles Heartbeat: keeps the member's session alive, and tells the member when to join again.
    pub(in crate::coordinator::group) fn heartbeat(&mut self, call: &GroupCall, request: &HeartbeatRequest) {
        let (groups, mut cx, _) = self.split_mut(call.now);
        let error_code = match groups.get(&request.group_id).map(|group| &group.members) {
            Some(GroupMembers::Classic(group)) => group.heartbeat(request, &mut cx),
            Some(GroupMembers::Consumer(group)) => {
                let refused = group.heartbeat(request, &mut cx).err();
                refused.unwrap_or(ErrorCode::NONE)
            }
            Some(GroupMembers::Share(_) | GroupMembers::Streams(_)) | None => ErrorCode::UNKNOWN_MEMBER_ID,
        };
        let response = HeartbeatResponse {
            error_code,
            ..HeartbeatResponse::default()
        };
        cx.respond(call.waiter(), GroupResponse::Heartbeat(response));
    }

    /// Handles LeaveGroup: removes one member or, from version 3 on, several.
    pub(in crate::coordinator::group) fn leave(&mut self, call: &GroupCall, request: LeaveGroupRequest) {
        let (groups, mut cx, _) = self.split_mut(call.now);
        let identities = if call.version < 3 {
            vec![MemberIdentity {
                member_id: request.member_id,
                ..MemberIdentity::default()
            }]
        } else {
            request.members
        };
        let mut group = groups.get_mut(&request.group_id).map(|group| &mut group.members);
        let mut has_member_left = false;
        // Members of the consumer protocol leave with a heartbeat. This request removes them on behalf of an
        // administrator.
        let mut taken_out = BTreeSet::new();
        let mut members = Vec::with_capacity(identities.len());
        for MemberIdentity {
            member_id,
            group_instance_id,
            ..
        } in identities
        {
            let left = match &mut group {
                Some(GroupMembers::Classic(group)) => {
                    group.leave(&member_id, group_instance_id.as_deref(), &mut cx)
                }
                Some(GroupMembers::Consumer(group)) => group
                    .find_member(&member_id, group_instance_id.as_deref())
                    .map(|id| taken_out.extend([id])),
                Some(GroupMembers::Share(_) | GroupMembers::Streams(_)) | None => {
                    Err(ErrorCode::UNKNOWN_MEMBER_ID)
                }
            };
            has_member_left |= left.is_ok();
            let error_code = left.err().unwrap_or(ErrorCode::NONE);
            members.push(MemberResponse {
                member_id,
                group_instance_id,
                error_code,
            });
        }
        if let Some(GroupMembers::Classic(group)) = group
            && has_member_left
            && group.state != ClassicGroupState::Empty
        {
            group.rebalance(&mut cx);
            group.check_invariants();
        } else if let Some(group) = groups.get_mut(&request.group_id)
            && !taken_out.is_empty()
        {
            group.remove_members(&Vec::from_iter(taken_out), &mut cx);
        }
        let response = LeaveGroupResponse {
            members,
            ..LeaveGroupResponse::default()
        };
        cx.respond(call.waiter(), GroupResponse::LeaveGroup(response));
    }
}

impl ClassicGroup {
    fn join(&mut self, mut join: PendingJoin, random: &mut Random, cx: &mut GroupContext<'_>) {
        let is_new = join.member_id.is_empty();
        if !self.accepts(&join.member_id, cx.config.group_size_max) {
            let member_id = join.member_id;
            self.expel(&member_id, cx);
            cx.refuse_join(join.waiter, Str::EMPTY, ErrorCode::GROUP_MAX_SIZE_REACHED);
        } else if !self.supports(&join.protocol_type, &join.member.protocols) {
            cx.refuse_join(
                join.waiter,
                join.member_id,
                ErrorCode::INCONSISTENT_GROUP_PROTOCOL,
            );
        } else if !self.count_memory(&mut join, cx) {
            tracing::warn!(group = %self.id, "rejected a JoinGroup: the memory for groups is used up; raise klamm.group.memory.bytes");
            cx.refuse_join(join.waiter, join.member_id, ErrorCode::GROUP_MAX_SIZE_REACHED);
        } else if is_new {
            self.join_as_new_member(join, random, cx);
        } else if self.pending_joins.contains(&join.member_id) {
            match join.member.instance_id {
                // Only dynamic members get an id in advance.
                Some(_) => cx.refuse_join(join.waiter, Str::EMPTY, ErrorCode::UNKNOWN_SERVER_ERROR),
                None => self.add_and_rebalance(join, cx),
            }
        } else {
            self.join_again(join, cx);
        }
    }

    /// Charges a member to the groups' memory limit. Returns whether the member may join. An existing member is
    /// never refused, because the error would stop a healthy client.
    fn count_memory(&self, join: &mut PendingJoin, cx: &GroupContext<'_>) -> bool {
        let bytes = join.member.size();
        let instance = join.member.instance_id.as_ref();
        let id = instance.and_then(|instance| self.static_members.get(instance));
        let is_present = self.members.contains_key(id.unwrap_or(&join.member_id));
        let Some((_, metadata)) = join.member.protocols.first_mut() else {
            return true;
        };
        if bytes <= SMALL_GROUP_BYTES {
            *metadata = with_account(std::mem::take(metadata), cx.memory.members.new_charge(bytes));
            return true;
        }
        let mut account = cx.memory.new_classic_account();
        let may_join = is_present || account.has_capacity(bytes);
        account.change(0, bytes);
        *metadata = with_account(std::mem::take(metadata), account);
        may_join
    }

    /// Whether the group's size limit admits the member. During a rebalance, only members that have joined count: if
    /// the limit was lowered, the last ones to join are refused.
    fn accepts(&self, member_id: &str, size_max: usize) -> bool {
        match self.state {
            ClassicGroupState::Empty => true,
            ClassicGroupState::PreparingRebalance => {
                self.joins.contains_key(member_id) || self.joins.len() < size_max
            }
            ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable => {
                self.members.contains_key(member_id) || self.members.len() < size_max
            }
        }
    }

    fn join_as_new_member(&mut self, mut join: PendingJoin, random: &mut Random, cx: &mut GroupContext<'_>) {
        let name = join.member.instance_id.as_ref().unwrap_or(&join.member.client_id);
        join.member_id = new_member_id(name, random);
        if let Some(instance_id) = &join.member.instance_id {
            match self.static_members.get(instance_id).cloned() {
                Some(old_id) => self.replace_and_rebalance(join, &old_id, cx),
                None => self.add_and_rebalance(join, cx),
            }
        } else if join.waiter.version >= FIRST_VERSION_WITH_REQUIRED_ID {
            self.pending_joins.insert(join.member_id.clone());
            let timeout_ms = u64::try_from(join.member.session_timeout_ms).unwrap_or(0);
            self.set_session(&join.member_id, timeout_ms, cx);
            cx.refuse_join(join.waiter, join.member_id, ErrorCode::MEMBER_ID_REQUIRED);
        } else {
            self.add_and_rebalance(join, cx);
        }
    }

    fn join_again(&mut self, join: PendingJoin, cx: &mut GroupContext<'_>) {
        if let Err(error) = self.check_member(&join.member_id, join.member.instance_id.as_deref()) {
            return cx.refuse_join(join.waiter, join.member_id, error);
        }
        let protocols = self.members.get(&join.member_id).map(|member| &member.protocols);
        let is_unchanged = protocols == Some(&join.member.protocols);
        match self.state {
            // The member may have missed the response to its last JoinGroup. With the same response it can stay in this
            // generation.
            ClassicGroupState::CompletingRebalance if is_unchanged => {
                cx.respond_to_join(join.waiter, self.join_response(&join.member_id));
            }
            // A leader joins again if it has noticed a change that the coordinator cannot see, such as new partitions.
            ClassicGroupState::Stable if is_unchanged && !self.is_leader(&join.member_id) => {
                cx.respond_to_join(join.waiter, self.join_response(&join.member_id));
            }
            ClassicGroupState::PreparingRebalance
            | ClassicGroupState::CompletingRebalance
            | ClassicGroupState::Stable => {
                self.update_member(join, cx);
                self.rebalance(cx);
            }
            ClassicGroupState::Empty => {
                cx.refuse_join(join.waiter, join.member_id, ErrorCode::UNKNOWN_MEMBER_ID)
            }
        }
    }

    fn add_and_rebalance(&mut self, join: PendingJoin, cx: &mut GroupContext<'_>) {
        if self.members.is_empty() {
            self.protocol_type = Some(join.protocol_type);
        }
        if self.initial_delay.is_some() {
            self.new_member_added = true;
        }
        self.add(join.member_id.clone(), join.member);
        self.joins.insert(join.member_id.clone(), join.waiter);
        self.set_session(&join.member_id, cx.config.new_member_join_timeout_ms, cx);
        self.rebalance(cx);
    }

    fn update_member(&mut self, join: PendingJoin, cx: &mut GroupContext<'_>) {
        self.set_protocols(&join.member_id, join.member.protocols);
        if let Some(member) = self.members.get_mut(&join.member_id) {
            member.rebalance_timeout_ms = join.member.rebalance_timeout_ms;
            member.session_timeout_ms = join.member.session_timeout_ms;
        }
        if let Some(older) = self.joins.insert(join.member_id.clone(), join.waiter) {
            // The client has sent another request, so it no longer waits for the first response.
            cx.refuse_join(older, join.member_id, ErrorCode::REBALANCE_IN_PROGRESS);
        }
    }

    /// Replaces the previous member id of a static member that has restarted (KIP-345).
    fn replace_and_rebalance(&mut self, join: PendingJoin, old_id: &Str, cx: &mut GroupContext<'_>) {
        let (waiter, new_id) = (join.waiter, join.member_id.clone());
        let (old_leader, instance) = (self.leader.clone(), join.member.instance_id.clone());
        tracing::info!(group = %self.id, ?instance, %old_id, %new_id, "static member comes back");
        if let Some(join) = self.joins.remove(old_id) {
            cx.refuse_join(join, old_id.clone(), ErrorCode::FENCED_INSTANCE_ID);
        }
        for sync in self.replace_static(old_id, &new_id) {
            cx.refuse_sync(sync, ErrorCode::FENCED_INSTANCE_ID);
        }
        self.renew_session(&new_id, cx);
        self.update_member(join, cx);
        match self.state {
            // Nothing changes for the other members: it keeps its assignment.
            ClassicGroupState::Stable if self.select_protocol() == self.protocol => {
                self.joins.remove(&new_id);
                let mut response = JoinGroupResponse {
                    members: Vec::new(),
                    ..self.join_response(&new_id)
                };
                if waiter.version >= FIRST_VERSION_WITH_SKIP_ASSIGNMENT {
                    response = self.join_response(&new_id);
                    response.skip_assignment = self.is_leader(&new_id);
                } else if self.is_leader(&new_id) {
                    // As the leader, it would assign the partitions again. So the response names its old id as leader.
                    response.leader = old_leader.unwrap_or_default();
                }
                match instance {
                    Some(instance) => self.store_returned(instance, &new_id, cx),
                    None => self.store(cx),
                }
                cx.respond_to_join(waiter, response);
            }
            // The leader may be assigning partitions to the old id right now.
            ClassicGroupState::CompletingRebalance => self.prepare_rebalance(cx),
            ClassicGroupState::Stable | ClassicGroupState::PreparingRebalance | ClassicGroupState::Empty => {
                self.rebalance(cx)
            }
        }
    }

    fn sync(&mut self, waiter: WaitingMember, request: SyncGroupRequest, cx: &mut GroupContext<'_>) {
        let member_id = request.member_id.detached();
        if let Err(error) = self.check_sync(&request) {
            return cx.refuse_sync(waiter, error);
        }
        match self.state {
            ClassicGroupState::PreparingRebalance => cx.refuse_sync(waiter, ErrorCode::REBALANCE_IN_PROGRESS),
            ClassicGroupState::CompletingRebalance => {
                if let Some(older) = self.syncs.insert(member_id.clone(), waiter) {
                    // The client has sent another request, so it no longer waits for the first response.
                    cx.refuse_sync(older, ErrorCode::REBALANCE_IN_PROGRESS);
                }
                self.on_synced(&member_id, cx);
                if self.is_leader(&member_id) {
                    // As in Kafka, the last assignment for a member wins.
                    let assignments = request.assignments.iter().map(|a| (&a.member_id, &a.assignment));
                    let assignments: BTreeMap<&Str, &Bytes> = assignments.collect();
                    let meter = &cx.memory.members;
                    self.assign(
                        |id| {
                            assignments
                                .get(id)
                                .map(|bytes| with_account(detached(bytes), meter.new_charge(bytes.len())))
                                .unwrap_or_default()
                        },
                        cx,
                    );
                }
            }
            ClassicGroupState::Stable => {
                self.on_synced(&member_id, cx);
                cx.respond_to_sync(waiter, ErrorCode::NONE, self.sync_response(&member_id));
            }
            ClassicGroupState::Empty => cx.refuse_sync(waiter, ErrorCode::UNKNOWN_MEMBER_ID),
        }
    }

    fn check_sync(&self, request: &SyncGroupRequest) -> Result<(), ErrorCode> {
        self.check_member(&request.member_id, request.group_instance_id.as_deref())?;
        let differ =
            |theirs: &Option<Str>, ours: &Option<Str>| theirs.is_some() && ours.is_some() && theirs != ours;
        if request.generation_id != self.generation {
            Err(ErrorCode::ILLEGAL_GENERATION)
        } else if differ(&request.protocol_type, &self.protocol_type)
            || differ(&request.protocol_name, &self.protocol)
        {
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL)
        } else {
            Ok(())
        }
    }

    fn heartbeat(&self, request: &HeartbeatRequest, cx: &mut GroupContext<'_>) -> ErrorCode {
        let member_id = &request.member_id;
        if let Err(error) = self.check_member(member_id, request.group_instance_id.as_deref()) {
            return error;
        }
        if request.generation_id != self.generation {
            return ErrorCode::ILLEGAL_GENERATION;
        }
        self.renew_session(&member_id.detached(), cx);
        match self.state {
            ClassicGroupState::PreparingRebalance => ErrorCode::REBALANCE_IN_PROGRESS,
            ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable | ClassicGroupState::Empty => {
                ErrorCode::NONE
            }
        }
    }

    /// Removes a member. Administrators may give only its instance id.
    fn leave(
        &mut self,
        id: &str,
        instance: Option<&str>,
        cx: &mut GroupContext<'_>,
    ) -> Result<(), ErrorCode> {
        let member_id = if id.is_empty() {
            let owner = instance.and_then(|instance| self.static_members.get(instance));
            owner.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?.clone()
        } else {
            if !self.pending_joins.contains(id) {
                self.check_member(id, instance)?;
            }
            Str::from(id)
        };
        tracing::info!(group = %self.id, member = %member_id, "member leaves");
        self.expel(&member_id, cx);
        Ok(())
    }
}

/// A new member id that begins with the client id, truncated to the maximum length of a string.
pub(in crate::coordinator::group) fn new_member_id(name: &str, random: &mut Random) -> Str {
    let suffix = format!("-{}", random_uuid(random));
    let prefix_len = name.floor_char_boundary(Str::MAX_BYTES - suffix.len());
    Str::from(format!("{}{suffix}", &name[..prefix_len]))
}
