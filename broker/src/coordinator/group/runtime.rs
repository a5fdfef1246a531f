//! [`GroupCoordinator`] is this module's entry point. It routes each request to the coordinator partitions of its
//! groups, and joins the responses that come from several of them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use klamm_protocol::messages::consumer_group_describe::{self, ConsumerGroupDescribeRequest};
use klamm_protocol::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use klamm_protocol::messages::delete_groups::{DeletableGroupResult, DeleteGroupsRequest};
use klamm_protocol::messages::describe_groups::{DescribeGroupsRequest, DescribedGroup};
use klamm_protocol::messages::describe_share_group_offsets::DescribeShareGroupOffsetsResponseGroup;
use klamm_protocol::messages::heartbeat::HeartbeatResponse;
use klamm_protocol::messages::join_group::JoinGroupRequest;
use klamm_protocol::messages::leave_group::LeaveGroupResponse;
use klamm_protocol::messages::list_groups::ListGroupsRequest;
use klamm_protocol::messages::offset_commit::OffsetCommitRequest;
use klamm_protocol::messages::offset_delete::{OffsetDeleteRequest, OffsetDeleteResponse};
use klamm_protocol::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use klamm_protocol::messages::share_group_describe;
use klamm_protocol::messages::streams_group_describe::{self, StreamsGroupDescribeRequest};
use klamm_protocol::messages::streams_group_heartbeat::StreamsGroupHeartbeatRequest;
use klamm_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};
use klamm_protocol::messages::txn_offset_commit::TxnOffsetCommitRequest;
use klamm_protocol::record::Batch;
use klamm_protocol::{ErrorCode, Str};

use super::super::gather::PartialResponses;
use super::super::partitions::{
    BatchesToAppend, CoordinatorPartition, CoordinatorPartitions, PartitionLifecycle,
};
use super::super::share::{StateKey, StateResponse};
use super::administration::ListFilter;
use super::admission::JoinAttempt;
use super::config::{GroupCoordinatorConfig, partition_of_key};
use super::consumer::{GroupMemory, TopicChanges, TopicsView};
use super::gather::join_parts;
use super::interface::{
    GroupCall, GroupCaller, GroupOutput, GroupReply, GroupRequest, GroupResponse, GroupResponsePart,
    TopicCatalog, WaitingMember, fit_version, refused_join,
};
use super::offsets::{empty_fetch_response, plan_commit, plan_delete, plan_transactional_commit};
use super::partition::GroupPartition;
use super::records::no_change;
use super::state_task::StateTask;
use super::streams::RefusedTopics;
use super::streams::describe::DescribeOptions;
use crate::Now;
use crate::base::random::Random;
use crate::config::{BrokerConfig, CONSUMER, SHARE, STREAMS};
use crate::connection::Caller;
use crate::job::pattern::Matched;
use crate::state_memory::{MemoryLedger, MemoryShare, StateUsage, is_service};

/// The group coordinator of a broker, over all partitions of `__consumer_offsets` that it leads.
///
/// Its caller reports events, and then takes the output from [`drain`](Self::drain):
///
/// ```text
/// a request                    request
/// topics have changed          topics_changed
/// topics were deleted          topics_deleted
/// expressions were matched     matched
/// a topic is not created       topic_refused
/// anything else                goes to its partitions: see PartitionLifecycle
/// ```
#[derive(Debug)]
pub(crate) struct GroupCoordinator {
    config: Arc<GroupCoordinatorConfig>,
    pub(in crate::coordinator) partitions: CoordinatorPartitions<GroupPartition>,
    pub(super) memory: GroupMemory,
    /// The earliest time at which [`free_capacity`](Self::make_room) searches the groups again.
    pub(super) next_search_ms: u64,
    topic_changes: TopicChanges,
    /// Topics of streams applications that could not be created.
    refused_topics: RefusedTopics,
    /// Responses that still lack parts.
    partial_responses: PartialResponses<(WaitingMember, GroupResponse), GroupResponsePart>,
    /// Output that can be taken.
    outputs: Vec<GroupOutput>,
}

impl GroupCoordinator {
    /// Creates a coordinator with no partition loaded. `seed` seeds the generator of member ids.
    #[cfg(test)]
    pub(crate) fn new(config: GroupCoordinatorConfig, seed: u64) -> GroupCoordinator {
        use crate::state_memory::StateMeter;

        let memory = GroupMemory::new(
            config.memory_bytes_max,
            StateMeter::default(),
            StateMeter::default(),
        );
        GroupCoordinator::with_memory(config, memory, seed)
    }

    /// Creates a coordinator with no partition loaded, within the broker's memory limit. `seed` seeds the generator of member ids.
    pub(crate) fn for_broker(broker: &BrokerConfig, ledger: &MemoryLedger, seed: u64) -> GroupCoordinator {
        let config = GroupCoordinatorConfig::from(broker);
        let memory = GroupMemory::new(
            config.memory_bytes_max,
            ledger.meter_of(MemoryShare::Groups),
            ledger.meter_of(MemoryShare::GroupMembers),
        );
        GroupCoordinator::with_memory(config, memory, seed)
    }

    fn with_memory(config: GroupCoordinatorConfig, memory: GroupMemory, seed: u64) -> GroupCoordinator {
        let config = Arc::new(config);
        let (shared, mut random) = (Arc::clone(&config), Random::new(seed));
        let shared_memory = memory.clone();
        let new_partition =
            move || GroupPartition::new(Arc::clone(&shared), shared_memory.clone(), random.next());
        GroupCoordinator {
            partitions: CoordinatorPartitions::new(config.partitions, config.batch_bytes_max, new_partition),
            config,
            memory,
            next_search_ms: 0,
            topic_changes: TopicChanges::default(),
            refused_topics: RefusedTopics::default(),
            partial_responses: PartialResponses::new(),
            outputs: Vec::new(),
        }
    }

    pub(crate) fn state_usage(&self) -> [StateUsage; 2] {
        [
            self.memory.groups.usage_as("groups"),
            self.memory.members.usage_as("group_members"),
        ]
    }

    /// Every loaded group, for tests.
    #[cfg(test)]
    pub(super) fn groups(&self) -> impl Iterator<Item = &super::state::Group> {
        let active_partitions = self.partitions.active_from(0);
        active_partitions.flat_map(|(_, group_partition)| group_partition.groups.values())
    }

    /// Makes the next responses of a coordinator partition wait for a write, which a coordinator that was replaced
    /// cannot commit.
    pub(crate) fn prove_leadership(&mut self, now: Now, partition: i32) {
        if let Ok(group_partition) = self.partitions.active(partition) {
            group_partition.outbox().prove_leadership(no_change(now.unix_ms));
        }
    }

    /// Releases the responses of a coordinator partition that wait only for the writes of
    /// [`prove_leadership`](Self::prove_leadership).
    pub(crate) fn waive_proofs(&mut self, partition: i32) {
        if let Ok(group_partition) = self.partitions.active(partition) {
            group_partition.outbox().waive_proofs();
        }
    }

    /// The partition of `__consumer_offsets` that stores a group, for FindCoordinator.
    pub(crate) fn partition_of(&self, group: &str) -> i32 {
        partition_of_key(group, self.partitions.partition_count())
    }

    /// Deletes the committed offsets of deleted topics.
    pub(crate) fn topics_deleted(&mut self, now: Now, topics: &BTreeSet<Str>) {
        for group_partition in self.partitions.all_active_mut() {
            group_partition.topics_deleted(now, topics);
        }
    }

    /// Records that topics were created, deleted or enlarged, so that consumer groups may need a new assignment.
    pub(crate) fn topics_changed<'a>(&mut self, names: impl Iterator<Item = &'a Str>) {
        names.for_each(|name| self.topic_changes.add(name));
    }

    /// Applies the result of a [`GroupOutput::MatchTopics`]. An expression that is missing in `found` could not be
    /// matched.
    pub(crate) fn matched(&mut self, now: Now, group: &Str, since_ms: u64, found: Vec<Matched>) {
        if let Ok(group_partition) = self.active(group) {
            group_partition.matched(now, group, since_ms, found);
        }
    }

    /// Records why a topic of a [`GroupOutput::CreateTopics`] was not created. If `group` is set, the refusal applies
    /// only to that group's client.
    pub(crate) fn topic_refused(&mut self, now: Now, group: Option<Str>, topic: Str, reason: String) {
        self.refused_topics.add(now.elapsed_ms, group, topic, reason);
    }

    /// Takes the output, in order, and the batches to append: see [`CoordinatorPartitions::drain`].
    pub(crate) fn drain(&mut self) -> (Vec<GroupOutput>, BatchesToAppend) {
        let (replies, batches) = self.partitions.drain();
        replies.into_iter().for_each(|reply| self.emit(reply));
        (std::mem::take(&mut self.outputs), batches)
    }

    /// Handles a request. [`drain`](Self::drain) returns exactly one response for it later.
    pub(crate) fn request(
        &mut self,
        now: Now,
        caller: GroupCaller,
        request: GroupRequest,
        topics: &dyn TopicCatalog,
    ) {
        let GroupCaller {
            id,
            version,
            client_id,
            client_host,
        } = caller;
        let call = &GroupCall {
            now,
            id,
            version,
            client_id,
            client_host,
        };
        self.free_capacity(now);
        if let Some(attempt) = JoinAttempt::from_request(&request)
            && let Ok(group_partition) = self.partitions.active(self.partition_of(attempt.group_id))
            && let Some(refusal) =
                attempt.into_refusal(group_partition, &self.memory, is_service(&call.client_id))
        {
            return self.emit(GroupReply::Whole(call.waiter(), refusal));
        }
        match request {
            GroupRequest::JoinGroup(request) => {
                let check = check_group(&request.group_id).and_then(|()| self.check_session(&request));
                if let Err(error) = check {
                    let refused = GroupResponse::JoinGroup(refused_join(request.member_id, error));
                    return self.emit(GroupReply::Whole(call.waiter(), refused));
                }
                self.join(call, request, topics);
            }
            GroupRequest::SyncGroup(request) => {
                let refused = GroupResponse::SyncGroup(SyncGroupResponse::default());
                let check = check_protocol(version, &request).and_then(|()| check_group(&request.group_id));
                let group = request.group_id.clone();
                self.route_to_group(call, &group, check, refused, |group_partition| {
                    group_partition.sync(call, request, topics)
                });
            }
            GroupRequest::Heartbeat(request) => {
                let refused = GroupResponse::Heartbeat(HeartbeatResponse::default());
                let check = check_group(&request.group_id);
                if check.is_ok() && self.is_loading(&request.group_id) {
                    // No error is known yet.
                    return self.emit(GroupReply::Whole(call.waiter(), refused));
                }
                self.route_to_group(call, &request.group_id, check, refused, |group_partition| {
                    group_partition.heartbeat(call, &request)
                });
            }
            GroupRequest::LeaveGroup(request) => {
                let refused = GroupResponse::LeaveGroup(LeaveGroupResponse::default());
                let check = check_group(&request.group_id);
                let group = request.group_id.clone();
                self.route_to_group(call, &group, check, refused, |group_partition| {
                    group_partition.leave(call, request)
                });
            }
            GroupRequest::OffsetCommit(request) => self.commit(call, request, topics),
            GroupRequest::OffsetFetch(request) => self.fetch(call, request, topics),
            GroupRequest::TxnOffsetCommit(request) => self.commit_in_transaction(call, request, topics),
            GroupRequest::OffsetDelete(request) => self.delete_offsets(call, &request, topics),
            GroupRequest::DescribeGroups(request) => self.describe(call, request),
            #[cfg(test)]
            GroupRequest::ListGroups(request) => self.list(call, &request, 0..i32::MAX),
            GroupRequest::DeleteGroups(request) => self.delete(call, request),
            GroupRequest::ConsumerGroupHeartbeat(request) => self.consumer_heartbeat(call, request, topics),
            GroupRequest::ConsumerGroupDescribe(request) => self.describe_consumers(call, request, topics),
            GroupRequest::ShareGroupHeartbeat(request) => {
                let view = &TopicsView {
                    topics,
                    changes: &self.topic_changes,
                    times: topics.times_of(SHARE, &request.group_id),
                };
                let partition = self.partition_of(&request.group_id);
                match self.partitions.active(partition) {
                    Ok(group_partition) => group_partition.share_heartbeat(call, request, view),
                    Err(error) => {
                        let mut refused = GroupResponse::ShareGroupHeartbeat(Default::default());
                        refused.refuse(error);
                        self.emit(GroupReply::Whole(call.waiter(), refused));
                    }
                }
            }
            GroupRequest::ShareGroupDescribe(request) => {
                let with_operations = request.include_authorized_operations;
                self.begin_partial_response(call, GroupResponse::ShareGroupDescribe, request.group_ids.len());
                for (slot, group) in request.group_ids.into_iter().enumerate() {
                    let refused = GroupResponsePart::DescribedShare(share_group_describe::DescribedGroup {
                        group_id: group.clone(),
                        ..Default::default()
                    });
                    self.route_part(call, slot, &group.clone(), refused, |group_partition| {
                        group_partition.describe_share(call, slot, group, with_operations, topics);
                    });
                }
            }
            GroupRequest::StreamsGroupHeartbeat(request) => self.streams_heartbeat(call, &request, topics),
            GroupRequest::StreamsGroupDescribe(request) => self.describe_streams(call, request, topics),
            GroupRequest::DescribeShareGroupOffsets(request) => {
                self.begin_partial_response(
                    call,
                    GroupResponse::DescribeShareGroupOffsets,
                    request.groups.len(),
                );
                for (slot, group) in request.groups.into_iter().enumerate() {
                    let refused =
                        GroupResponsePart::DescribedShareOffsets(DescribeShareGroupOffsetsResponseGroup {
                            group_id: group.group_id.clone(),
                            ..Default::default()
                        });
                    self.route_part(call, slot, &group.group_id.clone(), refused, |group_partition| {
                        group_partition.describe_share_offsets(call, slot, group, topics);
                    });
                }
            }
            GroupRequest::AlterShareGroupOffsets(request) => {
                let refused = GroupResponse::AlterShareGroupOffsets(Default::default());
                let group = request.group_id.clone();
                self.route_to_group(call, &group, check_group(&group), refused, |group_partition| {
                    group_partition.alter_share_offsets(call, request, topics);
                });
            }
            GroupRequest::DeleteShareGroupOffsets(request) => {
                let refused = GroupResponse::DeleteShareGroupOffsets(Default::default());
                let group = request.group_id.clone();
                self.route_to_group(call, &group, check_group(&group), refused, |group_partition| {
                    group_partition.delete_share_offsets(call, request, topics);
                });
            }
        }
    }

    /// Handles the share coordinator's responses to a [`GroupOutput::States`].
    pub(crate) fn on_state_responses(
        &mut self,
        now: Now,
        group: &Str,
        task: StateTask,
        responses: &[(StateKey, StateResponse)],
    ) {
        match self.active(group) {
            Ok(group_partition) => group_partition.on_state_responses(now, group, task, responses),
            Err(error) => task
                .refused(group, error)
                .into_iter()
                .for_each(|reply| self.emit(reply)),
        }
    }

    fn streams_heartbeat(
        &mut self,
        call: &GroupCall,
        request: &StreamsGroupHeartbeatRequest,
        topics: &dyn TopicCatalog,
    ) {
        let partition = self.partition_of(&request.group_id);
        let view = &TopicsView {
            topics,
            changes: &self.topic_changes,
            times: topics.times_of(STREAMS, &request.group_id),
        };
        match self.partitions.active(partition) {
            Ok(group_partition) => {
                let missing = group_partition.streams_heartbeat(call, request, view, &self.refused_topics);
                if !missing.is_empty() {
                    self.outputs.push(GroupOutput::CreateTopics(
                        call.id,
                        request.group_id.clone(),
                        missing,
                    ));
                }
            }
            Err(error) => {
                let mut refused = GroupResponse::StreamsGroupHeartbeat(Default::default());
                refused.refuse(error);
                self.emit(GroupReply::Whole(call.waiter(), refused));
            }
        }
    }

    fn describe_streams(
        &mut self,
        call: &GroupCall,
        request: StreamsGroupDescribeRequest,
        topics: &dyn TopicCatalog,
    ) {
        let options = DescribeOptions {
            with_operations: request.include_authorized_operations,
            with_description: request.include_topology_description,
        };
        self.begin_partial_response(call, GroupResponse::StreamsGroupDescribe, request.group_ids.len());
        for (slot, group) in request.group_ids.into_iter().enumerate() {
            let refused = GroupResponsePart::DescribedStreams(streams_group_describe::DescribedGroup {
                group_id: group.clone(),
                ..Default::default()
            });
            self.route_part(call, slot, &group.clone(), refused, |group_partition| {
                group_partition.describe_streams(call, slot, group, options, topics);
            });
        }
    }

    fn join(&mut self, call: &GroupCall, request: JoinGroupRequest, topics: &dyn TopicCatalog) {
        let partition = self.partition_of(&request.group_id);
        let view = &TopicsView {
            topics,
            changes: &self.topic_changes,
            times: topics.times_of(CONSUMER, &request.group_id),
        };
        match self.partitions.active(partition) {
            Ok(group_partition) => group_partition.join(call, request, view),
            Err(error) => {
                let refused = GroupResponse::JoinGroup(refused_join(Str::EMPTY, error));
                self.emit(GroupReply::Whole(call.waiter(), refused));
            }
        }
    }

    fn consumer_heartbeat(
        &mut self,
        call: &GroupCall,
        request: ConsumerGroupHeartbeatRequest,
        topics: &dyn TopicCatalog,
    ) {
        let partition = self.partition_of(&request.group_id);
        let view = &TopicsView {
            topics,
            changes: &self.topic_changes,
            times: topics.times_of(CONSUMER, &request.group_id),
        };
        match self.partitions.active(partition) {
            Ok(group_partition) => {
                let search = group_partition.consumer_heartbeat(call, request, view);
                self.outputs.extend(search.map(GroupOutput::MatchTopics));
            }
            Err(error_code) => {
                let refused = ConsumerGroupHeartbeatResponse {
                    error_code,
                    ..ConsumerGroupHeartbeatResponse::default()
                };
                let refused = GroupResponse::ConsumerGroupHeartbeat(refused);
                self.emit(GroupReply::Whole(call.waiter(), refused));
            }
        }
    }

    fn describe_consumers(
        &mut self,
        call: &GroupCall,
        request: ConsumerGroupDescribeRequest,
        topics: &dyn TopicCatalog,
    ) {
        let with_operations = request.include_authorized_operations;
        self.begin_partial_response(
            call,
            GroupResponse::ConsumerGroupDescribe,
            request.group_ids.len(),
        );
        for (slot, group) in request.group_ids.into_iter().enumerate() {
            let refused = GroupResponsePart::DescribedConsumers(consumer_group_describe::DescribedGroup {
                group_id: group.clone(),
                ..Default::default()
            });
            self.route_part(call, slot, &group.clone(), refused, |group_partition| {
                group_partition.describe_consumers(call, slot, group, with_operations, topics);
            });
        }
    }

    fn commit(&mut self, call: &GroupCall, mut request: OffsetCommitRequest, topics: &dyn TopicCatalog) {
        let plan = plan_commit(call.version, &mut request, topics);
        let mut partitions = plan.topics.iter().flat_map(|topic| &topic.partitions);
        if !partitions.any(|partition| partition.error_code == ErrorCode::NONE) {
            return self.emit(GroupReply::Whole(
                call.waiter(),
                GroupResponse::OffsetCommit(plan),
            ));
        }
        let refused = GroupResponse::OffsetCommit(plan.clone());
        let group = request.group_id.clone();
        self.route_to_group(call, &group, Ok(()), refused, |group_partition| {
            group_partition.commit(call, request, plan, topics)
        });
    }

    fn commit_in_transaction(
        &mut self,
        call: &GroupCall,
        mut request: TxnOffsetCommitRequest,
        topics: &dyn TopicCatalog,
    ) {
        let plan = plan_transactional_commit(call.version, &mut request, topics);
        let mut partitions = plan.topics.iter().flat_map(|topic| &topic.partitions);
        if !partitions.any(|partition| partition.error_code == ErrorCode::NONE) {
            return self.emit(GroupReply::Whole(
                call.waiter(),
                GroupResponse::TxnOffsetCommit(plan),
            ));
        }
        let refused = GroupResponse::TxnOffsetCommit(plan.clone());
        let group = request.group_id.clone();
        self.route_to_group(call, &group, check_group(&group), refused, |group_partition| {
            group_partition.commit_in_transaction(call, request, plan, topics);
        });
    }

    /// Writes a transaction marker to a partition. [`GroupOutput::MarkerWritten`] follows once it is committed.
    pub(crate) fn end_transaction(&mut self, partition: i32, token: u64, marker: Batch, commit: bool) {
        match self.partitions.active(partition) {
            Ok(group_partition) => group_partition.end_transaction(token, marker, commit),
            Err(error) => self.emit(GroupReply::MarkerWritten(token, error)),
        }
    }

    fn delete_offsets(&mut self, call: &GroupCall, request: &OffsetDeleteRequest, topics: &dyn TopicCatalog) {
        let plan = plan_delete(request, topics);
        let refused = GroupResponse::OffsetDelete(OffsetDeleteResponse::default());
        let group = &request.group_id;
        self.route_to_group(call, group, check_group(group), refused, |group_partition| {
            group_partition.delete_offsets(call, group, plan)
        });
    }

    fn fetch(&mut self, call: &GroupCall, request: OffsetFetchRequest, topics: &dyn TopicCatalog) {
        let require_stable = request.require_stable;
        let groups = groups_of_fetch(call.version, request);
        self.begin_partial_response(call, GroupResponse::OffsetFetch, groups.len());
        for (slot, group) in groups.into_iter().enumerate() {
            let refused = GroupResponsePart::Fetched(empty_fetch_response(&group));
            let group_id = group.group_id.clone();
            self.route_part(call, slot, &group_id, refused, |group_partition| {
                group_partition.fetch(call, slot, group, require_stable, topics)
            });
        }
    }

    fn describe(&mut self, call: &GroupCall, request: DescribeGroupsRequest) {
        let with_operations = request.include_authorized_operations;
        self.begin_partial_response(call, GroupResponse::DescribeGroups, request.groups.len());
        for (slot, group) in request.groups.into_iter().enumerate() {
            let refused = DescribedGroup {
                group_id: group.clone(),
                ..DescribedGroup::default()
            };
            self.route_part(
                call,
                slot,
                &group.clone(),
                GroupResponsePart::Described(refused),
                |group_partition| {
                    group_partition.describe(call, slot, group, with_operations);
                },
            );
        }
    }

    fn delete(&mut self, call: &GroupCall, request: DeleteGroupsRequest) {
        let mut groups = request.groups_names;
        let mut seen = BTreeSet::new();
        groups.retain(|group| seen.insert(group.clone()));
        self.begin_partial_response(call, GroupResponse::DeleteGroups, groups.len());
        for (slot, group) in groups.into_iter().enumerate() {
            let refused = DeletableGroupResult {
                group_id: group.clone(),
                ..DeletableGroupResult::default()
            };
            self.route_part(
                call,
                slot,
                &group.clone(),
                GroupResponsePart::Deleted(refused),
                |group_partition| {
                    group_partition.delete(call, slot, group);
                },
            );
        }
    }

    /// Responds with the groups of some coordinator partitions: see [`CoordinatorPartitions::next_list_range`]. Returns
    /// the partition at which the rest begins.
    pub(crate) fn list_part(
        &mut self,
        now: Now,
        caller: &Caller,
        request: &ListGroupsRequest,
    ) -> Option<i32> {
        let from = caller.resumes.as_ref().map(|cursor| cursor.coordinator_partition);
        let (partitions, next) = self
            .partitions
            .next_list_range(from, |group_partition| group_partition.groups.len());
        let call = GroupCall {
            now,
            id: caller.id,
            version: caller.version,
            client_id: Str::EMPTY,
            client_host: Str::EMPTY,
        };
        self.list(&call, request, partitions);
        next
    }

    fn list(&mut self, call: &GroupCall, request: &ListGroupsRequest, partitions: Range<i32>) {
        self.begin_partial_response(
            call,
            GroupResponse::ListGroups,
            self.partitions.count(partitions.clone()),
        );
        let mut types = ListFilter::new(&request.types_filter);
        let mut states = ListFilter::new(&request.states_filter);
        let mut loading = Vec::new();
        for (slot, group_partition) in self.partitions.range_mut(partitions).enumerate() {
            match group_partition {
                Some(group_partition) => group_partition.list(call, slot, &mut types, &mut states),
                None => loading.push(slot),
            }
        }
        for slot in loading {
            let part = GroupResponsePart::Listed(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, Vec::new());
            self.emit(GroupReply::Part(call.id, slot, part));
        }
    }

    /// Passes a request to its group's coordinator partition, or responds with the error.
    fn route_to_group(
        &mut self,
        call: &GroupCall,
        group: &str,
        check: Result<(), ErrorCode>,
        mut refused: GroupResponse,
        handle: impl FnOnce(&mut GroupPartition),
    ) {
        match check.and_then(|()| self.active(group)) {
            Ok(group_partition) => handle(group_partition),
            Err(error) => {
                refused.refuse(error);
                self.emit(GroupReply::Whole(call.waiter(), refused));
            }
        }
    }

    /// Passes one part of a request to its group's coordinator partition, or adds the error as that part's result.
    fn route_part(
        &mut self,
        call: &GroupCall,
        slot: usize,
        group: &str,
        mut refused: GroupResponsePart,
        handle: impl FnOnce(&mut GroupPartition),
    ) {
        match self.active(group) {
            Ok(group_partition) => handle(group_partition),
            Err(error) => {
                refused.refuse(error);
                self.emit(GroupReply::Part(call.id, slot, refused));
            }
        }
    }

    fn active(&mut self, group: &str) -> Result<&mut GroupPartition, ErrorCode> {
        self.partitions.active(self.partition_of(group))
    }

    fn is_loading(&mut self, group: &str) -> bool {
        matches!(self.active(group), Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS))
    }

    fn check_session(&self, request: &JoinGroupRequest) -> Result<(), ErrorCode> {
        let allowed = self.config.session_timeout_min_ms..=self.config.session_timeout_max_ms;
        let is_allowed = allowed.contains(&request.session_timeout_ms);
        if is_allowed {
            Ok(())
        } else {
            Err(ErrorCode::INVALID_SESSION_TIMEOUT)
        }
    }

    /// Begins a response that has this many parts. `kind` is its variant of [`GroupResponse`].
    fn begin_partial_response<R: Default>(
        &mut self,
        call: &GroupCall,
        kind: fn(R) -> GroupResponse,
        parts: usize,
    ) {
        let empty = (call.waiter(), kind(R::default()));
        if let Some((to, response)) = self.partial_responses.begin(call.id, empty, parts) {
            self.emit(GroupReply::Whole(to, response));
        }
    }

    fn emit(&mut self, reply: GroupReply) {
        match reply {
            GroupReply::Whole(to, mut response) => {
                fit_version(&mut response, to.version);
                self.outputs.push(GroupOutput::Response(to.id, response));
            }
            GroupReply::MarkerWritten(token, code) => {
                self.outputs.push(GroupOutput::MarkerWritten(token, code))
            }
            GroupReply::States(group, task, states) => {
                self.outputs.push(GroupOutput::States(group, task, states))
            }
            GroupReply::Part(id, slot, part) => {
                if let Some(((to, response), parts)) = self.partial_responses.add_part(id, slot, part) {
                    self.emit(GroupReply::Whole(to, join_parts(response, to.version, parts)));
                }
            }
        }
    }
}

fn check_group(group: &str) -> Result<(), ErrorCode> {
    if group.is_empty() {
        Err(ErrorCode::INVALID_GROUP_ID)
    } else {
        Ok(())
    }
}

/// From version 5 on, a SyncGroup has to name the protocol that it belongs to (KIP-559).
fn check_protocol(version: i16, request: &SyncGroupRequest) -> Result<(), ErrorCode> {
    let is_named = request.protocol_type.is_some() && request.protocol_name.is_some();
    if version < 5 || is_named {
        Ok(())
    } else {
        Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL)
    }
}

/// The groups of an OffsetFetch. Before version 8 there is one, in other fields.
pub(crate) fn groups_of_fetch(version: i16, request: OffsetFetchRequest) -> Vec<OffsetFetchRequestGroup> {
    if version >= 8 {
        return request.groups;
    }
    let topics = request.topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| OffsetFetchRequestTopics {
            name: topic.name,
            partition_indexes: topic.partition_indexes,
            ..OffsetFetchRequestTopics::default()
        });
        topics.collect()
    });
    vec![OffsetFetchRequestGroup {
        group_id: request.group_id,
        topics,
        ..OffsetFetchRequestGroup::default()
    }]
}
