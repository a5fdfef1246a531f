//! StreamsGroupHeartbeat (key 88): a member joins with its topology, reports its tasks, gets its assignment, and
//! leaves.

use std::collections::BTreeMap;

use klamm_consensus::NewTopic;
use klamm_protocol::messages::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, TaskIds, TaskOffset,
};
use klamm_protocol::stored::streams_group::StreamsGroupTopologyValue;
use klamm_protocol::{CollectMap, ErrorCode, Str};

use super::super::classic::ClassicGroup;
use super::super::consumer::TopicsView;
use super::super::context::GroupContext;
use super::super::heartbeat::{AWAY, HeartbeatError, HeartbeatSender, JOINING, LEAVING, check_ids, invalid};
use super::super::interface::{GroupCall, GroupResponse};
use super::super::partition::GroupPartition;
use super::super::state::Group;
use super::assignor::{TaskId, TaskRole, TaskRoles};
use super::reconcile::{CurrentAssignment, ReconcileInput};
use super::topology::{Topology, memory_bytes, validate_topology};
use super::{MemberProfile, RefusedTopics, StateOffsets, StreamsGroup, StreamsMember, records};
use crate::base::limits::{
    STREAMS_OFFSETS_MAX, STREAMS_TAGS_MAX, STREAMS_TEXTS_BYTES_MAX, SUBTOPOLOGY_ID_BYTES_MAX,
};
use crate::config::STREAMS;
use crate::coordinator::encoding::read_value;
use crate::coordinator::outbox::CoordinatorRecord;

/// The changes that an accepted heartbeat makes.
struct AcceptedHeartbeat {
    sender: HeartbeatSender,
    profile: MemberProfile,
    /// Whether a new assignment is needed.
    changes_group: bool,
    /// The member's record, if its fields have changed.
    record: Option<CoordinatorRecord>,
    /// The group's new topology, with its record.
    topology: Option<CoordinatorRecord>,
}

impl GroupPartition {
    /// Handles a StreamsGroupHeartbeat. Returns topics that the application needs and that have to be created.
    pub(in crate::coordinator::group) fn streams_heartbeat(
        &mut self,
        call: &GroupCall,
        request: &StreamsGroupHeartbeatRequest,
        view: &TopicsView<'_>,
        refused: &RefusedTopics,
    ) -> Vec<NewTopic> {
        let (groups, mut cx, _) = self.split_mut(call.now);
        let done = check_request(request).and_then(|()| match request.member_epoch {
            LEAVING | AWAY => leave(groups.get_mut(&request.group_id), request, &mut cx)
                .map(|response| (response, Vec::new())),
            _ => join_or_update(groups, call, request, view, refused, &mut cx),
        });
        let (response, missing) = done.unwrap_or_else(|HeartbeatError(error_code, message)| {
            let response = StreamsGroupHeartbeatResponse {
                error_code,
                error_message: message.map(Str::from),
                ..StreamsGroupHeartbeatResponse::default()
            };
            (response, Vec::new())
        });
        cx.respond(call.waiter(), GroupResponse::StreamsGroupHeartbeat(response));
        missing
    }
}

/// Checks a request without looking at the group.
fn check_request(request: &StreamsGroupHeartbeatRequest) -> Result<(), HeartbeatError> {
    let (instance, rack) = (request.instance_id.as_deref(), request.rack_id.as_deref());
    check_ids(&request.group_id, &request.member_id, instance, rack)?;
    let joins = request.member_epoch == JOINING;
    let tasks = [
        &request.active_tasks,
        &request.standby_tasks,
        &request.warmup_tasks,
    ];
    let has_nothing = |tasks: &&Option<Vec<TaskIds>>| tasks.as_ref().is_some_and(Vec::is_empty);
    let mut reported = tasks.iter().copied().flatten().flatten();
    let tags = request.client_tags.iter().flatten();
    let texts = tags.flat_map(|tag| [&tag.key, &tag.value]);
    let texts = texts.chain(&request.rack_id).chain(&request.process_id);
    let texts = texts.chain(&request.instance_id);
    let texts = texts.chain(request.user_endpoint.as_ref().map(|endpoint| &endpoint.host));
    let problem = if request.member_epoch < AWAY {
        "MemberEpoch is invalid."
    } else if request.member_epoch == AWAY && request.instance_id.is_none() {
        "InstanceId can't be null."
    } else if joins && request.rebalance_timeout_ms == -1 {
        "RebalanceTimeoutMs must be provided in first request."
    } else if joins && request.topology.is_none() {
        "Topology must be non-null when (re-)joining."
    } else if !joins && request.topology.is_some() {
        "Topology can only be provided when (re-)joining."
    } else if joins && !tasks.iter().all(has_nothing) {
        "ActiveTasks, StandbyTasks and WarmupTasks must be empty when (re-)joining."
    } else if tasks.iter().any(|tasks| tasks.is_some()) && tasks.iter().any(|tasks| tasks.is_none()) {
        "ActiveTasks, StandbyTasks and WarmupTasks have to come together."
    } else if reported.any(|tasks| tasks.subtopology_id.len() > SUBTOPOLOGY_ID_BYTES_MAX) {
        "The SubtopologyId of a task is too long."
    } else if request
        .client_tags
        .as_ref()
        .is_some_and(|tags| tags.len() > STREAMS_TAGS_MAX)
        || texts.map(|text| text.len()).sum::<usize>() > STREAMS_TEXTS_BYTES_MAX
    {
        "InstanceId, RackId, ProcessId, UserEndpoint and ClientTags are too long."
    } else {
        return Ok(());
    };
    Err(invalid(problem))
}

/// Handles the heartbeat of a member that leaves, permanently or temporarily.
fn leave(
    group: Option<&mut Group>,
    request: &StreamsGroupHeartbeatRequest,
    cx: &mut GroupContext<'_>,
) -> Result<StreamsGroupHeartbeatResponse, HeartbeatError> {
    let group = group.and_then(Group::streams_mut);
    let group = group.ok_or(ErrorCode::GROUP_ID_NOT_FOUND)?;
    group.find(request)?;
    if request.member_epoch == AWAY {
        group.leave_temporarily(&request.member_id, cx);
    } else {
        tracing::info!(group = %group.id, member = %request.member_id, "member of a streams group leaves");
        group.remove_member(&request.member_id, cx);
    }
    Ok(StreamsGroupHeartbeatResponse {
        member_id: request.member_id.clone(),
        member_epoch: request.member_epoch,
        ..StreamsGroupHeartbeatResponse::default()
    })
}

/// Handles the heartbeat of a member that joins or stays.
fn join_or_update(
    groups: &mut BTreeMap<Str, Group>,
    call: &GroupCall,
    request: &StreamsGroupHeartbeatRequest,
    view: &TopicsView<'_>,
    refused: &RefusedTopics,
    cx: &mut GroupContext<'_>,
) -> Result<(StreamsGroupHeartbeatResponse, Vec<NewTopic>), HeartbeatError> {
    let joins = request.member_epoch == JOINING;
    let present = groups.get(&request.group_id);
    let existing = present.and_then(Group::streams);
    // A group without members may have offsets from an earlier run of the application.
    let may_become = present.is_none_or(|group| group.classic().is_some_and(ClassicGroup::is_empty));
    if existing.is_none() && !(joins && may_become) {
        return Err(ErrorCode::GROUP_ID_NOT_FOUND.into());
    }
    let empty_group = StreamsGroup::new(Str::EMPTY, cx.memory.new_account());
    let group_id = present.map_or_else(|| request.group_id.detached(), |group| group.id.clone());
    let owned = owned_tasks(request);
    let accepted = existing
        .unwrap_or(&empty_group)
        .accept(&group_id, call, request, owned.as_ref(), cx)?;

    // All checks have passed. From here on, the group changes.
    let group = groups
        .entry(group_id.clone())
        .or_insert_with(|| Group::empty(group_id, None, &cx.memory.groups));
    if group.streams().is_none() {
        group.become_streams(cx);
    }
    let group = group.streams_mut().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
    let rules = view.topics.streams_rules_of(&request.group_id);
    let member_id = request.member_id.detached();
    group.times = view.times;
    if group.members.is_empty() {
        group.delayed_until_ms = cx.now.elapsed_ms.saturating_add(rules.initial_delay_ms);
    }
    let AcceptedHeartbeat { record, topology, .. } = &accepted;
    for record in record.iter().chain(topology) {
        cx.outbox.record(record.clone());
    }
    if let Some(value) = accepted.topology.and_then(|record| record.value) {
        let bytes = value.len();
        let value: StreamsGroupTopologyValue =
            read_value(value).map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)?;
        let memory_bytes = memory_bytes(&value, bytes);
        group.set_topology(Some(Topology::new(value)), memory_bytes);
    }
    if accepted.record.is_some() {
        group.change_member(&member_id, &accepted.sender, accepted.profile, cx);
    }
    group.update_state_offsets(&member_id, request);
    if request.shutdown_application && group.stopped_by.is_none() {
        tracing::warn!(group = %group.id, member = %member_id, "a streams member requested a shutdown of the application");
        group.stopped_by = Some(member_id.clone());
    }
    group.renew_session(&member_id, cx);
    group.update_epoch(accepted.changes_group, &rules, view, cx);
    group.assign_if_due(cx)?;
    let assignment_changed = group.reconcile(&member_id, owned.as_ref(), cx);
    // The member may have missed a response.
    let lacks = owned.is_some_and(|owned| !group.has_exact_tasks(&member_id, &owned));
    let missing = group.missing_topics(refused, cx);
    let response = group.respond(
        call.version,
        request,
        joins || assignment_changed || lacks,
        refused,
        view,
        cx,
    );
    Ok((response, missing))
}

/// The tasks that a member reports.
fn owned_tasks(request: &StreamsGroupHeartbeatRequest) -> Option<TaskRoles> {
    let lists = [
        (TaskRole::Active, request.active_tasks.as_ref()?),
        (TaskRole::Standby, request.standby_tasks.as_ref()?),
        (TaskRole::Warmup, request.warmup_tasks.as_ref()?),
    ];
    let tasks = lists.into_iter().flat_map(|(role, list)| {
        list.iter().flat_map(move |subtopology| {
            let numbers = subtopology.partitions.iter();
            numbers.map(move |number| ((subtopology.subtopology_id.clone(), *number), role))
        })
    });
    Some(tasks.collect())
}

/// Checks the epoch that a member has sent.
fn check_epoch(
    current: &CurrentAssignment,
    epoch: i32,
    owned: Option<&TaskRoles>,
) -> Result<(), HeartbeatError> {
    let has = |(task, role): (&TaskId, &TaskRole)| {
        let held = current.assigned.get(task);
        held.is_some_and(|held| held.role == *role)
    };
    current.check_member_epoch(STREAMS, epoch, owned.is_some_and(TaskRoles::is_empty), || {
        owned.is_some_and(|owned| owned.iter().all(has))
    })
}

impl StreamsGroup {
    /// Finds the sender of a heartbeat in the group.
    fn find(&self, request: &StreamsGroupHeartbeatRequest) -> Result<HeartbeatSender, HeartbeatError> {
        let instance = request.instance_id.as_ref();
        HeartbeatSender::find(
            &request.group_id,
            &request.member_id,
            request.member_epoch == JOINING,
            self.members.contains_key(&request.member_id),
            instance.map(|id| (id, self.static_members.get(id))),
            |owner| self.members[owner].current.epoch == AWAY,
        )
    }

    /// Checks a heartbeat against the group, without changing anything.
    fn accept(
        &self,
        group_id: &Str,
        call: &GroupCall,
        request: &StreamsGroupHeartbeatRequest,
        owned: Option<&TaskRoles>,
        cx: &GroupContext<'_>,
    ) -> Result<AcceptedHeartbeat, HeartbeatError> {
        let sender = self.find(request)?;
        let before = sender.find_in(&self.members, &request.member_id, cx.config.streams.size_max)?;
        if let Some(before) = before {
            check_epoch(&before.current, request.member_epoch, owned)?;
        }
        self.check_owned(owned)?;
        let now_ms = cx.now.unix_ms;
        let topology = self.new_topology(request)?;
        let topology = match topology {
            None => None,
            Some(value) => {
                let record = cx.record_if_fits(records::topology(now_ms, group_id, Some(&value)));
                let record = record.ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
                if !self.memory.has_capacity(memory_bytes(&value, record.size())) {
                    let message =
                        "The broker has no memory for this topology. Raise klamm.group.memory.bytes, or its \
                                   memory limit (klamm.memory.bytes)."
                            .to_owned();
                    return Err(HeartbeatError(ErrorCode::GROUP_MAX_SIZE_REACHED, Some(message)));
                }
                Some(record)
            }
        };
        let profile = updated_profile(before.map(|member| &member.profile), call, request);
        let old = before.map(|member| &member.profile);
        let assignment_inputs = |profile: &MemberProfile| {
            let (process, rack) = (profile.process_id.clone(), profile.rack_id.clone());
            (profile.topology_epoch, process, rack, profile.tags.clone())
        };
        let changes_group =
            topology.is_some() || old.is_none_or(|old| assignment_inputs(old) != assignment_inputs(&profile));
        let record = match request.member_epoch == JOINING || old != Some(&profile) {
            false => None,
            true => {
                let member_id = request.member_id.detached();
                let record = records::member(now_ms, group_id, &member_id, Some(&profile));
                Some(cx.record_if_fits(record).ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?)
            }
        };
        Ok(AcceptedHeartbeat {
            sender,
            profile,
            changes_group,
            record,
            topology,
        })
    }

    /// Checks that the tasks that a member reports exist.
    fn check_owned(&self, owned: Option<&TaskRoles>) -> Result<(), HeartbeatError> {
        let (Some(Ok(subtopologies)), Some(owned)) = (&self.plan, owned) else {
            return Ok(());
        };
        let tasks: BTreeMap<&str, i32> = subtopologies
            .iter()
            .map(|subtopology| (subtopology.name.as_str(), subtopology.tasks))
            .collect();
        let exists = |(name, number): &TaskId| {
            let tasks = tasks.get(name.as_str()).copied();
            (0..tasks.unwrap_or(0)).contains(number)
        };
        match owned.keys().find(|task| !exists(task)) {
            None => Ok(()),
            Some((name, number)) => Err(invalid(format!("There is no task {name}_{number}."))),
        }
    }

    /// Returns the request's topology, if the group has none yet. A group without members also accepts a different
    /// topology.
    fn new_topology(
        &self,
        request: &StreamsGroupHeartbeatRequest,
    ) -> Result<Option<StreamsGroupTopologyValue>, HeartbeatError> {
        let present = self.topology.as_ref().map(|topology| &topology.value);
        let Some(sent) = &request.topology else {
            // Without a topology, the group needs its members to send it again.
            return match present {
                Some(_) => Ok(None),
                None => Err(ErrorCode::FENCED_MEMBER_EPOCH.into()),
            };
        };
        let sent = validate_topology(sent)?;
        let mut others = self.members.keys().filter(|id| **id != request.member_id);
        match present {
            Some(present) if *present == sent => Ok(None),
            // The member runs an older application. The response says so, but still assigns it tasks.
            Some(present) if present.epoch > sent.epoch && others.next().is_some() => Ok(None),
            Some(_) if others.next().is_some() => Err(invalid(
                "The topology differs from that of the group's other members.",
            )),
            _ => Ok(Some(sent)),
        }
    }

    /// Applies the fields that a member has sent. A returning static member keeps its tasks.
    fn change_member(
        &mut self,
        member_id: &Str,
        sender: &HeartbeatSender,
        profile: MemberProfile,
        cx: &mut GroupContext<'_>,
    ) {
        let before = match sender {
            HeartbeatSender::New => None,
            HeartbeatSender::Existing => self.take(member_id),
            HeartbeatSender::ReturningStatic(old_id) => self.remove_member_state(old_id, cx),
        };
        let before = before.unwrap_or_default();
        if before.profile.endpoint != profile.endpoint {
            self.endpoint_epoch = self.endpoint_epoch.wrapping_add(1);
        }
        let mut member = StreamsMember { profile, ..before };
        if member.current.epoch == AWAY {
            member.current.epoch = JOINING;
        }
        if matches!(sender, HeartbeatSender::ReturningStatic(_)) {
            // Both records exist only for the old id.
            let now_ms = cx.now.unix_ms;
            let target = records::target(now_ms, &self.id, member_id, Some(&member.target));
            cx.outbox.record_or_fail(target);
            let current = records::current(now_ms, &self.id, member_id, Some(&member.current));
            cx.outbox.record_or_fail(current);
        }
        self.insert_member(member_id, member);
    }

    /// Keeps the offsets of a member's state stores.
    fn update_state_offsets(&mut self, member_id: &Str, request: &StreamsGroupHeartbeatRequest) {
        if request.task_offsets.is_none() && request.task_end_offsets.is_none() {
            return;
        }
        let (Some(member), Some(topology)) = (self.members.get_mut(member_id), &self.topology) else {
            return;
        };
        let offsets = |list: &Option<Vec<TaskOffset>>| {
            let valid = list.as_ref()?.iter().filter_map(|one| {
                let name = topology.subtopology_id(&one.subtopology_id)?.clone();
                Some(((name, one.partition), one.offset))
            });
            Some(valid.take(STREAMS_OFFSETS_MAX).collect())
        };
        let before = member.state_offsets.memory_bytes();
        let state_offsets = StateOffsets {
            offsets: offsets(&request.task_offsets).unwrap_or_else(|| member.state_offsets.offsets.clone()),
            end_offsets: offsets(&request.task_end_offsets)
                .unwrap_or_else(|| member.state_offsets.end_offsets.clone()),
        };
        // Drop the offsets if they do not fit into the memory limit. The assignment is good enough without them.
        if self.memory.has_capacity(state_offsets.memory_bytes()) {
            self.memory.change(before, state_offsets.memory_bytes());
            member.state_offsets = state_offsets;
        }
    }

    /// Whether the tasks that a member reports are exactly those that it is assigned.
    fn has_exact_tasks(&self, member_id: &Str, owned: &TaskRoles) -> bool {
        let member = self.members.get(member_id);
        let assigned = member.into_iter().flat_map(|member| &member.current.assigned);
        assigned.map(|(task, held)| (task, &held.role)).eq(owned)
    }

    /// Moves a member one step towards its target assignment. Returns whether its tasks have changed.
    fn reconcile(&mut self, member_id: &Str, owned: Option<&TaskRoles>, cx: &mut GroupContext<'_>) -> bool {
        let Some(member) = self.members.get(member_id) else {
            return false;
        };
        let input = ReconcileInput {
            epoch: self.epochs.assignment,
            target: &member.target,
            owned,
        };
        let is_free = |task: &TaskId, role: TaskRole| {
            let holders = self.task_members.get(task).into_iter().flatten();
            let mut others = holders
                .filter(|holder| *holder != member_id)
                .map(|id| &self.members[id]);
            // The threads of a process share its disk.
            others.all(|other| {
                other.profile.process_id != member.profile.process_id
                    && (role != TaskRole::Active || !other.current.runs(task))
            })
        };
        let Some(next) = member.current.next(&input, is_free) else {
            return false;
        };
        let roles = |current: &CurrentAssignment| -> Vec<(TaskId, TaskRole)> {
            let assigned = current.assigned.iter();
            assigned.map(|(task, held)| (task.clone(), held.role)).collect()
        };
        let assignment_changed = roles(&next) != roles(&member.current);
        if assignment_changed && member.profile.endpoint.is_some() {
            self.endpoint_epoch = self.endpoint_epoch.wrapping_add(1);
        }
        self.apply_assignment(member_id, next, cx);
        assignment_changed
    }
}

/// Returns the member's profile after the heartbeat. A joining member sends all fields; later heartbeats have only
/// changes.
fn updated_profile(
    before: Option<&MemberProfile>,
    call: &GroupCall,
    request: &StreamsGroupHeartbeatRequest,
) -> MemberProfile {
    let keep = |text: &Option<Str>| text.as_ref().map(Str::detached);
    let mut member = match before {
        Some(before) if request.member_epoch != JOINING => before.clone(),
        _ => MemberProfile {
            instance_id: keep(&request.instance_id),
            client_id: call.client_id.detached(),
            client_host: call.client_host.detached(),
            ..MemberProfile::default()
        },
    };
    if request.rebalance_timeout_ms != -1 {
        member.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }
    if let Some(topology) = &request.topology {
        member.topology_epoch = topology.epoch;
    }
    member.rack_id = keep(&request.rack_id).or(member.rack_id);
    member.process_id = keep(&request.process_id).unwrap_or(member.process_id);
    if let Some(endpoint) = &request.user_endpoint {
        member.endpoint = Some((endpoint.host.detached(), endpoint.port));
    }
    if let Some(tags) = &request.client_tags {
        member.tags = tags
            .iter()
            .map(|tag| (tag.key.detached(), tag.value.detached()))
            .collect_map();
    }
    member
}
