//! OffsetCommit, OffsetFetch and OffsetDelete, and the expiry of offsets. Kafka: `OffsetMetadataManager`.

use std::collections::BTreeSet;

use klamm_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitResponse,
};
use klamm_protocol::messages::offset_delete::{OffsetDeleteRequest, OffsetDeleteResponse};
use klamm_protocol::messages::offset_fetch::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics, OffsetFetchResponseGroup,
    OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
};
use klamm_protocol::messages::txn_offset_commit::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use klamm_protocol::{ErrorCode, Str, Uuid};

use super::super::outbox::CoordinatorRecord;
use super::classic::ClassicGroupState;
use super::committed_offset::CommittedOffset;
use super::context::GroupContext;
use super::interface::{GroupCall, GroupReply, GroupResponse, GroupResponsePart, TopicCatalog, no_offset};
use super::partition::GroupPartition;
use super::records;
use super::state::{Group, GroupMembers};
use crate::state_memory::is_service;

/// From this version of OffsetCommit and OffsetFetch on, topics are named by their ids.
pub(super) const FIRST_VERSION_WITH_TOPIC_IDS: i16 = 10;
/// From this version of TxnOffsetCommit on, topics are named by their ids.
const FIRST_TXN_VERSION_WITH_TOPIC_IDS: i16 = 6;
/// From this version of OffsetCommit on, clients know GROUP_ID_NOT_FOUND.
const FIRST_VERSION_WITH_GROUP_NOT_FOUND: i16 = 9;
/// From this version of OffsetCommit on, clients know the epochs of members.
const FIRST_VERSION_WITH_MEMBER_EPOCHS: i16 = 9;
/// In OffsetCommit 2 to 4: the broker's retention time applies.
const DEFAULT_RETENTION: i64 = -1;
/// In OffsetCommit 1: the broker's time applies.
const DEFAULT_TIMESTAMP: i64 = -1;

/// Completes the name and id of every topic of a request, and finds the missing ones.
///
/// The response has the topics and partitions in the order of the request. A partition with an error there must not be
/// committed.
pub(super) fn plan_commit(
    version: i16,
    request: &mut OffsetCommitRequest,
    topics: &dyn TopicCatalog,
) -> OffsetCommitResponse {
    use klamm_protocol::messages::offset_commit::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
    let by_id = version >= FIRST_VERSION_WITH_TOPIC_IDS;
    let mut response = OffsetCommitResponse::default();
    for topic in &mut request.topics {
        let name = resolve_topic(by_id, &topic.name, &mut topic.topic_id, topics);
        let partitions = topic.partitions.iter().map(|partition| {
            let partition_index = partition.partition_index;
            OffsetCommitResponsePartition {
                partition_index,
                error_code: partition_error(name.as_ref(), partition_index, topics),
            }
        });
        let partitions = partitions.collect();
        topic.name = name.unwrap_or_default();
        response.topics.push(OffsetCommitResponseTopic {
            name: topic.name.clone(),
            topic_id: topic.topic_id,
            partitions,
        });
    }
    response
}

/// Like [`plan_commit`], for offsets in a transaction.
pub(crate) fn plan_transactional_commit(
    version: i16,
    request: &mut TxnOffsetCommitRequest,
    topics: &dyn TopicCatalog,
) -> TxnOffsetCommitResponse {
    use klamm_protocol::messages::txn_offset_commit::{
        TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
    };
    let by_id = version >= FIRST_TXN_VERSION_WITH_TOPIC_IDS;
    let mut response = TxnOffsetCommitResponse::default();
    for topic in &mut request.topics {
        let name = resolve_topic(by_id, &topic.name, &mut topic.topic_id, topics);
        let partitions = topic.partitions.iter().map(|partition| {
            let partition_index = partition.partition_index;
            TxnOffsetCommitResponsePartition {
                partition_index,
                error_code: partition_error(name.as_ref(), partition_index, topics),
            }
        });
        let partitions = partitions.collect();
        topic.name = name.unwrap_or_default();
        response.topics.push(TxnOffsetCommitResponseTopic {
            name: topic.name.clone(),
            topic_id: topic.topic_id,
            partitions,
        });
    }
    response
}

/// Finds the missing topics and partitions of a request. The response is like that of [`plan_commit`].
pub(super) fn plan_delete(request: &OffsetDeleteRequest, topics: &dyn TopicCatalog) -> OffsetDeleteResponse {
    use klamm_protocol::messages::offset_delete::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
    let planned = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            OffsetDeleteResponsePartition {
                partition_index: index,
                error_code: partition_error(Some(&topic.name), index, topics),
            }
        });
        OffsetDeleteResponseTopic {
            name: topic.name.clone(),
            partitions: partitions.collect(),
        }
    });
    OffsetDeleteResponse {
        topics: planned.collect(),
        ..OffsetDeleteResponse::default()
    }
}

/// Completes the name and id of a topic that a request names by one of them. `None` if no topic has the id.
fn resolve_topic(by_id: bool, name: &Str, id: &mut Uuid, topics: &dyn TopicCatalog) -> Option<Str> {
    if by_id {
        return topics.name_of(*id);
    }
    *id = topics.id_of(name).unwrap_or(Uuid::ZERO);
    Some(name.clone())
}

/// The error code for a missing partition. `name` is that of its topic, if that exists.
fn partition_error(name: Option<&Str>, partition: i32, topics: &dyn TopicCatalog) -> ErrorCode {
    match name {
        None => ErrorCode::UNKNOWN_TOPIC_ID,
        Some(name) if topics.has_partition(name, partition) => ErrorCode::NONE,
        Some(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    }
}

impl GroupPartition {
    /// Handles OffsetCommit. `response` comes from [`plan_commit`]; the group only adds its own errors.
    pub(super) fn commit(
        &mut self,
        call: &GroupCall,
        request: OffsetCommitRequest,
        mut reply: OffsetCommitResponse,
        topics: &dyn TopicCatalog,
    ) {
        let (groups, mut cx, _) = self.split_mut(call.now);
        let group = groups.get(&request.group_id);
        let partitions = reply
            .topics
            .iter()
            .map(|topic| topic.partitions.len().max(1))
            .sum();
        let checked = check_size(&request.group_id, partitions, &cx)
            .and_then(|()| check_memory(call, group, &request.group_id, &cx));
        if let Err(error) = checked.and_then(|()| check_commit(group, call.version, &request)) {
            let mut response = GroupResponse::OffsetCommit(reply);
            response.refuse(error);
            return cx.respond(call.waiter(), response);
        }
        let group_id = request.group_id.detached();
        let group_exists = group.is_some();
        let group = groups
            .entry(group_id.clone())
            .or_insert_with(|| Group::empty(group_id.clone(), None, &cx.memory.groups));
        if let Some(classic) = group.classic()
            && matches!(
                classic.state,
                ClassicGroupState::Stable | ClassicGroupState::PreparingRebalance
            )
        {
            // A commit also keeps the member's session alive.
            classic.renew_session(&request.member_id.detached(), &mut cx);
        }
        let expire_timestamp_ms = (request.retention_time_ms != DEFAULT_RETENTION)
            .then(|| cx.now.unix_ms.saturating_add(request.retention_time_ms));
        for (topic, reply) in request.topics.into_iter().zip(&mut reply.topics) {
            let name = topic.name.detached();
            for (partition, reply) in topic.partitions.into_iter().zip(&mut reply.partitions) {
                if reply.error_code != ErrorCode::NONE {
                    continue;
                }
                let index = partition.partition_index;
                *cx.commits += 1;
                let mut offset = committed(partition, topic.topic_id, expire_timestamp_ms, &cx);
                group.note_unsynced(&name, index, &mut offset, topics);
                reply.error_code = group.commit(&name, index, offset, &mut cx);
            }
        }
        if !group_exists && group.is_blank() {
            groups.remove(&group_id);
        }
        cx.respond(call.waiter(), GroupResponse::OffsetCommit(reply));
    }

    /// TxnOffsetCommit: the offsets become valid when the transaction is committed.
    pub(super) fn commit_in_transaction(
        &mut self,
        call: &GroupCall,
        request: TxnOffsetCommitRequest,
        mut reply: TxnOffsetCommitResponse,
        topics: &dyn TopicCatalog,
    ) {
        let (groups, mut cx, producers) = self.split_transactional_mut(call.now);
        let group = groups.get(&request.group_id);
        let partitions = reply
            .topics
            .iter()
            .map(|topic| topic.partitions.len().max(1))
            .sum();
        let checked = check_size(&request.group_id, partitions, &cx)
            .and_then(|()| check_memory(call, group, &request.group_id, &cx));
        if let Err(error) = checked.and_then(|()| check_transactional_commit(group, call.version, &request)) {
            let mut response = GroupResponse::TxnOffsetCommit(reply);
            response.refuse(error);
            return cx.respond(call.waiter(), response);
        }
        let group_id = request.group_id.detached();
        let group_exists = group.is_some();
        let group = groups
            .entry(group_id.clone())
            .or_insert_with(|| Group::empty(group_id.clone(), None, &cx.memory.groups));
        let producer = (request.producer_id, request.producer_epoch);
        for (topic, reply) in request.topics.into_iter().zip(&mut reply.topics) {
            let name = topic.name.detached();
            for (partition, reply) in topic.partitions.into_iter().zip(&mut reply.partitions) {
                if reply.error_code != ErrorCode::NONE {
                    continue;
                }
                *cx.commits += 1;
                let mut offset = CommittedOffset {
                    offset: partition.committed_offset,
                    leader_epoch: partition.committed_leader_epoch,
                    metadata: partition
                        .committed_metadata
                        .map(|text| text.detached())
                        .unwrap_or_default(),
                    commit_timestamp_ms: cx.now.unix_ms,
                    expire_timestamp_ms: None,
                    topic_id: topic.topic_id,
                    unsynced: None,
                    order: *cx.commits,
                };
                group.note_unsynced(&name, partition.partition_index, &mut offset, topics);
                match group.offset_record(&name, partition.partition_index, &offset, &cx) {
                    Err(error) => reply.error_code = error,
                    Ok(record) => {
                        cx.outbox.transactional_record(producer, record);
                        group
                            .pending
                            .set(producer.0, name.clone(), partition.partition_index, offset);
                    }
                }
            }
        }
        if group.pending.has_producer(producer.0) {
            producers.entry(producer.0).or_default().insert(group_id.clone());
        }
        if !group_exists && group.is_blank() {
            groups.remove(&group_id);
        }
        cx.respond(call.waiter(), GroupResponse::TxnOffsetCommit(reply));
    }

    /// Fetches the offsets of one group of an OffsetFetch.
    pub(super) fn fetch(
        &mut self,
        call: &GroupCall,
        slot: usize,
        request: OffsetFetchRequestGroup,
        require_stable: bool,
        topics: &dyn TopicCatalog,
    ) {
        let by_id = call.version >= FIRST_VERSION_WITH_TOPIC_IDS;
        let names = topics;
        let (groups, cx, _) = self.split_mut(call.now);
        let group = groups.get(&request.group_id);
        if let Err(error) = check_fetch(group, &request) {
            let mut refused = GroupResponsePart::Fetched(empty_fetch_response(&request));
            refused.refuse(error);
            return cx.outbox.reply(GroupReply::Part(call.id, slot, refused));
        }
        let topics = match request.topics {
            Some(requested) => requested
                .into_iter()
                .map(|topic| fetch_topic(group, topic, by_id, topics))
                .collect(),
            None => group
                .map(|group| fetch_all(group, by_id, topics))
                .unwrap_or_default(),
        };
        let mut topics: Vec<OffsetFetchResponseTopics> = topics;
        // As in Kafka, topics with unknown ids come last.
        topics.sort_by_key(|topic| {
            let first = topic.partitions.first();
            first.is_some_and(|partition| partition.error_code == ErrorCode::UNKNOWN_TOPIC_ID)
        });
        if let Some(group) = group.filter(|group| require_stable && !group.pending.is_empty()) {
            hide_unstable(group, &mut topics, by_id, names);
        }
        let group_id = request.group_id;
        let response = OffsetFetchResponseGroup {
            group_id,
            topics,
            ..OffsetFetchResponseGroup::default()
        };
        cx.outbox.reply(GroupReply::Part(
            call.id,
            slot,
            GroupResponsePart::Fetched(response),
        ));
    }

    /// Handles OffsetDelete. `response` comes from [`plan_delete`].
    pub(super) fn delete_offsets(
        &mut self,
        call: &GroupCall,
        group_id: &Str,
        mut response: OffsetDeleteResponse,
    ) {
        let (groups, mut cx, _) = self.split_mut(call.now);
        let group = groups
            .get_mut(group_id)
            .filter(|group| group.share().is_none())
            .ok_or(ErrorCode::GROUP_ID_NOT_FOUND)
            .and_then(|group| {
                // Only consumers have subscriptions that the coordinator can read. Other groups may use any topic.
                let may_be_used = group
                    .classic()
                    .is_some_and(|group| !group.is_empty() && !group.has_consumers());
                if may_be_used {
                    Err(ErrorCode::NON_EMPTY_GROUP)
                } else {
                    Ok(group)
                }
            });
        match group {
            Err(error) => {
                response = OffsetDeleteResponse {
                    error_code: error,
                    ..OffsetDeleteResponse::default()
                };
            }
            Ok(group) => {
                for topic in &mut response.topics {
                    let subscribed = group.is_subscribed_to(&topic.name);
                    let mut deleted = Vec::new();
                    for partition in topic
                        .partitions
                        .iter_mut()
                        .filter(|p| p.error_code == ErrorCode::NONE)
                    {
                        if subscribed {
                            partition.error_code = ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC;
                        } else {
                            deleted.push(partition.partition_index);
                        }
                    }
                    group.remove_offsets(&topic.name, deleted, &mut cx);
                }
            }
        }
        cx.respond(call.waiter(), GroupResponse::OffsetDelete(response));
    }

    /// Removes the offsets of deleted topics.
    pub(crate) fn topics_deleted(&mut self, now: crate::Now, topics: &BTreeSet<Str>) {
        let (groups, mut cx, _) = self.split_mut(now);
        for group in groups.values_mut() {
            if let Some(share) = group.share_mut() {
                share.topics_deleted(topics, &mut cx);
            }
            let concerned: Vec<Str> = match group.offsets.len() < topics.len() {
                true => group
                    .offsets
                    .keys()
                    .filter(|topic| topics.contains(*topic))
                    .cloned()
                    .collect(),
                false => topics
                    .iter()
                    .filter(|topic| group.offsets.contains_key(*topic))
                    .cloned()
                    .collect(),
            };
            for topic in concerned {
                group.remove_offsets(&topic, group.partitions_of(&topic), &mut cx);
            }
        }
    }

    /// Removes expired offsets, and groups that have nothing left.
    pub(crate) fn expire_offsets(&mut self, now: crate::Now) {
        let (groups, mut cx, _) = self.split_mut(now);
        groups.retain(|_, group| {
            for (topic, partitions) in group.expired_offsets(&cx) {
                group.remove_offsets(&topic, partitions, &mut cx);
            }
            let is_over = group.is_empty() && group.is_blank();
            if is_over {
                group.write_tombstones(&mut cx);
            }
            !is_over
        });
    }
}

/// Refuses a long group id with many partitions. The request has the id only once, but the record of each partition
/// repeats it. Everything that the request names counts, including unknown partitions and empty topics: they could pad
/// a long request so that each of its chunks stays just below the limit.
fn check_size(group_id: &str, partitions: usize, cx: &GroupContext<'_>) -> Result<(), ErrorCode> {
    match group_id.len().saturating_mul(partitions) <= cx.config.batch_bytes_max {
        true => Ok(()),
        false => Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE),
    }
}

/// Refuses the first commit of a new group while the groups' share of the memory limit is full.
fn check_memory(
    call: &GroupCall,
    group: Option<&Group>,
    id: &str,
    cx: &GroupContext<'_>,
) -> Result<(), ErrorCode> {
    match group.is_none() && !cx.memory.groups.admits_entry(is_service(&call.client_id)) {
        true => Err(refuse_for_memory(id)),
        false => Ok(()),
    }
}

fn refuse_for_memory(group: &str) -> ErrorCode {
    tracing::warn!(%group, "refused a new offset for lack of memory: delete unused groups, or raise klamm.memory.bytes");
    ErrorCode::INVALID_COMMIT_OFFSET_SIZE
}

/// Whether a member of this generation may commit offsets in a transaction. A request without a member id is accepted.
fn check_transactional_commit(
    group: Option<&Group>,
    version: i16,
    request: &TxnOffsetCommitRequest,
) -> Result<(), ErrorCode> {
    let generation = request.generation_id_or_member_epoch;
    let instance_id = request.group_instance_id.as_deref();
    let Some(group) = group else {
        return match generation {
            ..0 => Ok(()),
            _ => Err(ErrorCode::ILLEGAL_GENERATION),
        };
    };
    if group.share().is_some() {
        return Err(ErrorCode::GROUP_ID_NOT_FOUND);
    }
    if generation < 0 && (group.is_empty() || (request.member_id.is_empty() && instance_id.is_none())) {
        return Ok(());
    }
    let group = match &group.members {
        GroupMembers::Classic(group) => group,
        GroupMembers::Share(_) => return Err(ErrorCode::GROUP_ID_NOT_FOUND),
        GroupMembers::Streams(group) => {
            let topics = request.topics.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|partition| (&topic.name, partition.partition_index))
            });
            let checked = group.check_commit(&request.member_id, generation, topics);
            return checked.map_err(|error| match error {
                ErrorCode::STALE_MEMBER_EPOCH if version < FIRST_TXN_VERSION_WITH_TOPIC_IDS => {
                    ErrorCode::ILLEGAL_GENERATION
                }
                error => error,
            });
        }
        GroupMembers::Consumer(group) => {
            let topics = request.topics.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|partition| (topic.topic_id, partition.partition_index))
            });
            let checked = group.check_commit(&request.member_id, generation, topics);
            // Older clients do not know epochs of members.
            let is_older = version < FIRST_TXN_VERSION_WITH_TOPIC_IDS || group.is_classic(&request.member_id);
            return checked.map_err(|error| match error {
                ErrorCode::STALE_MEMBER_EPOCH if is_older => ErrorCode::ILLEGAL_GENERATION,
                error => error,
            });
        }
    };
    group.check_member(&request.member_id, instance_id)?;
    if generation == group.generation {
        Ok(())
    } else {
        Err(ErrorCode::ILLEGAL_GENERATION)
    }
}

/// Whether a member of this generation may commit offsets.
fn check_commit(group: Option<&Group>, version: i16, request: &OffsetCommitRequest) -> Result<(), ErrorCode> {
    let generation = request.generation_id_or_member_epoch;
    let instance_id = request.group_instance_id.as_deref();
    let Some(group) = group else {
        // A commit without a generation comes from a client that assigns its partitions itself, and needs no members.
        return match generation {
            ..0 => Ok(()),
            _ if version >= FIRST_VERSION_WITH_GROUP_NOT_FOUND => Err(ErrorCode::GROUP_ID_NOT_FOUND),
            _ => Err(ErrorCode::ILLEGAL_GENERATION),
        };
    };
    if group.share().is_some() {
        return Err(ErrorCode::GROUP_ID_NOT_FOUND);
    }
    if generation < 0 && group.is_empty() {
        return Ok(());
    }
    if generation < 0 && request.member_id.is_empty() && instance_id.is_none() {
        return Err(ErrorCode::UNKNOWN_MEMBER_ID);
    }
    let group = match &group.members {
        GroupMembers::Classic(group) => group,
        GroupMembers::Share(_) => return Err(ErrorCode::GROUP_ID_NOT_FOUND),
        GroupMembers::Streams(group) => {
            group.check_member(&request.member_id)?;
            if version < FIRST_VERSION_WITH_MEMBER_EPOCHS {
                return Err(ErrorCode::UNSUPPORTED_VERSION);
            }
            let topics = request.topics.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|partition| (&topic.name, partition.partition_index))
            });
            return group.check_commit(&request.member_id, generation, topics);
        }
        GroupMembers::Consumer(group) => {
            let topics = request.topics.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|partition| (topic.topic_id, partition.partition_index))
            });
            group.check_member(&request.member_id)?;
            let is_classic = group.is_classic(&request.member_id);
            if version < FIRST_VERSION_WITH_MEMBER_EPOCHS && !is_classic {
                return Err(ErrorCode::UNSUPPORTED_VERSION);
            }
            let checked = group.check_commit(&request.member_id, generation, topics);
            return checked.map_err(|error| match is_classic {
                true => ErrorCode::ILLEGAL_GENERATION,
                false => error,
            });
        }
    };
    group.check_member(&request.member_id, instance_id)?;
    if generation != group.generation {
        Err(ErrorCode::ILLEGAL_GENERATION)
    } else if group.state == ClassicGroupState::CompletingRebalance {
        Err(ErrorCode::REBALANCE_IN_PROGRESS)
    } else {
        Ok(())
    }
}

/// Whether a member may read offsets. A request without a member id may, as members of classic groups send none.
fn check_fetch(group: Option<&Group>, request: &OffsetFetchRequestGroup) -> Result<(), ErrorCode> {
    let epoch = request.member_epoch;
    let member_id = request.member_id.as_deref().unwrap_or_default();
    let present = match group.map(|group| &group.members) {
        Some(GroupMembers::Consumer(group)) => group.check_member(member_id),
        Some(GroupMembers::Streams(group)) => group.check_member(member_id),
        _ => return Ok(()),
    };
    match &request.member_id {
        None if epoch < 0 => Ok(()),
        _ if present? == epoch => Ok(()),
        _ => Err(ErrorCode::STALE_MEMBER_EPOCH),
    }
}

fn committed(
    partition: OffsetCommitRequestPartition,
    topic_id: Uuid,
    expire_timestamp_ms: Option<i64>,
    cx: &GroupContext<'_>,
) -> CommittedOffset {
    let own_timestamp = partition.commit_timestamp != DEFAULT_TIMESTAMP;
    CommittedOffset {
        offset: partition.committed_offset,
        leader_epoch: partition.committed_leader_epoch,
        metadata: partition
            .committed_metadata
            .map(|text| text.detached())
            .unwrap_or_default(),
        commit_timestamp_ms: if own_timestamp {
            partition.commit_timestamp
        } else {
            cx.now.unix_ms
        },
        expire_timestamp_ms,
        topic_id,
        unsynced: None,
        order: *cx.commits,
    }
}

fn fetch_topic(
    group: Option<&Group>,
    topic: OffsetFetchRequestTopics,
    by_id: bool,
    topics: &dyn TopicCatalog,
) -> OffsetFetchResponseTopics {
    let OffsetFetchRequestTopics {
        name,
        topic_id,
        partition_indexes,
    } = topic;
    let (topic_name, current_id) = if by_id {
        (topics.name_of(topic_id), Some(topic_id))
    } else {
        (Some(name.clone()), topics.id_of(&name))
    };
    let error_code = if topic_name.is_some() {
        ErrorCode::NONE
    } else {
        ErrorCode::UNKNOWN_TOPIC_ID
    };
    let offsets = group
        .zip(topic_name.as_ref())
        .and_then(|(group, name)| group.offsets.get(name));
    let partitions = partition_indexes.into_iter().map(|partition_index| {
        let offset = offsets.and_then(|offsets| offsets.get(&partition_index));
        match offset.filter(|offset| offset.is_for(current_id)) {
            Some(offset) => fetched(partition_index, offset),
            None => no_offset(partition_index, error_code),
        }
    });
    OffsetFetchResponseTopics {
        name,
        topic_id,
        partitions: partitions.collect(),
    }
}

fn fetch_all(group: &Group, by_id: bool, topics: &dyn TopicCatalog) -> Vec<OffsetFetchResponseTopics> {
    let all = group.offsets.iter().filter_map(|(name, partitions)| {
        let topic_id = topics.id_of(name);
        // Without an id, the response cannot name the topic.
        if by_id && topic_id.is_none() {
            return None;
        }
        Some(OffsetFetchResponseTopics {
            name: name.clone(),
            topic_id: topic_id.unwrap_or(Uuid::ZERO),
            partitions: partitions
                .iter()
                .filter(|(_, offset)| offset.is_for(topic_id))
                .map(|(index, offset)| fetched(*index, offset))
                .collect(),
        })
    });
    all.filter(|topic| !topic.partitions.is_empty()).collect()
}

/// Hides the offsets that an open transaction may still change. A client that requires stable offsets has to retry
/// (KIP-447).
fn hide_unstable(
    group: &Group,
    topics: &mut [OffsetFetchResponseTopics],
    by_id: bool,
    names: &dyn TopicCatalog,
) {
    for topic in topics {
        let name = if by_id {
            names.name_of(topic.topic_id).unwrap_or_default()
        } else {
            topic.name.clone()
        };
        for partition in &mut topic.partitions {
            if group.pending.has_partition(&name, partition.partition_index) {
                *partition = no_offset(partition.partition_index, ErrorCode::UNSTABLE_OFFSET_COMMIT);
            }
        }
    }
}

/// The response for a group that cannot be read: its partitions without offsets.
pub(super) fn empty_fetch_response(group: &OffsetFetchRequestGroup) -> OffsetFetchResponseGroup {
    let topics = group
        .topics
        .iter()
        .flatten()
        .map(|topic| OffsetFetchResponseTopics {
            name: topic.name.clone(),
            topic_id: topic.topic_id,
            partitions: topic
                .partition_indexes
                .iter()
                .map(|index| no_offset(*index, ErrorCode::NONE))
                .collect(),
        });
    OffsetFetchResponseGroup {
        group_id: group.group_id.clone(),
        topics: topics.collect(),
        error_code: ErrorCode::NONE,
    }
}

fn fetched(partition_index: i32, offset: &CommittedOffset) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: offset.offset,
        committed_leader_epoch: offset.fetched_leader_epoch(),
        metadata: Some(offset.metadata.clone()),
        error_code: ErrorCode::NONE,
    }
}

impl Group {
    fn commit(
        &mut self,
        topic: &Str,
        partition: i32,
        offset: CommittedOffset,
        cx: &mut GroupContext<'_>,
    ) -> ErrorCode {
        match self.offset_record(topic, partition, &offset, cx) {
            Err(error) => error,
            Ok(record) => {
                cx.outbox.record(record);
                self.set_offset(topic.clone(), partition, offset);
                ErrorCode::NONE
            }
        }
    }

    fn offset_record(
        &self,
        topic: &Str,
        partition: i32,
        offset: &CommittedOffset,
        cx: &GroupContext<'_>,
    ) -> Result<CoordinatorRecord, ErrorCode> {
        if offset.metadata.encode_utf16().count() > cx.config.offset_metadata_max {
            return Err(ErrorCode::OFFSET_METADATA_TOO_LARGE);
        }
        if !self.has_memory_for(topic, partition, offset) {
            return Err(refuse_for_memory(&self.id));
        }
        let record = records::offset_record(cx.now.unix_ms, &self.id, topic, partition, Some(offset));
        cx.record_if_fits(record)
            .ok_or(ErrorCode::INVALID_COMMIT_OFFSET_SIZE)
    }

    /// Deletes offsets of a topic, also in the log.
    pub(crate) fn remove_offsets(
        &mut self,
        topic: &Str,
        mut partitions: Vec<i32>,
        cx: &mut GroupContext<'_>,
    ) {
        partitions.retain(|&partition| {
            self.pending.remove(topic, partition);
            self.remove_offset(topic, partition)
        });
        self.write_offset_tombstones(topic, partitions, cx);
    }

    pub(crate) fn write_offset_tombstones(
        &self,
        topic: &Str,
        partitions: Vec<i32>,
        cx: &mut GroupContext<'_>,
    ) {
        cx.outbox.series(records::OffsetTombstones {
            timestamp_ms: cx.now.unix_ms,
            group: self.id.clone(),
            topic: topic.detached(),
            partitions: partitions.into_iter(),
        });
    }

    /// The partitions of a topic that have an offset.
    pub(crate) fn partitions_of(&self, topic: &str) -> Vec<i32> {
        self.offsets
            .get(topic)
            .map(|partitions| partitions.keys().copied().collect())
            .unwrap_or_default()
    }

    fn expired_offsets(&self, cx: &GroupContext<'_>) -> Vec<(Str, Vec<i32>)> {
        let now_ms = cx.now.unix_ms;
        let Some(last_use_ms) = self.last_use_of_offsets() else {
            return Vec::new();
        };
        let is_expired = |offset: &CommittedOffset| match offset.expire_timestamp_ms {
            Some(expire_timestamp_ms) => now_ms >= expire_timestamp_ms,
            None => now_ms.saturating_sub(last_use_ms(offset)) >= cx.config.offsets_retention_ms,
        };
        let unused = self
            .offsets
            .iter()
            .filter(|(topic, _)| !self.is_subscribed_to(topic));
        let expired = unused.filter_map(|(topic, offsets)| {
            let old = offsets.iter().filter(|(_, offset)| is_expired(offset));
            let partitions: Vec<i32> = old
                .map(|(partition, _)| *partition)
                .filter(|partition| !self.pending.has_partition(topic, *partition))
                .collect();
            (!partitions.is_empty()).then(|| (topic.clone(), partitions))
        });
        expired.collect()
    }

    /// The time from which an offset's age counts; `None` if no offset of the group may expire now (KIP-211).
    fn last_use_of_offsets(&self) -> Option<impl Fn(&CommittedOffset) -> i64 + use<>> {
        let empty_since_ms = match &self.members {
            GroupMembers::Consumer(_) | GroupMembers::Share(_) | GroupMembers::Streams(_) => None,
            GroupMembers::Classic(group) => match group.state {
                // The group never had members: a client that assigns its partitions itself has committed these offsets.
                _ if group.protocol_type.is_none() => None,
                ClassicGroupState::Empty => group.state_since_ms,
                ClassicGroupState::Stable if group.has_consumers() && group.subscribed_topics.is_some() => {
                    None
                }
                _ => return None,
            },
        };
        Some(move |offset: &CommittedOffset| empty_since_ms.unwrap_or(offset.commit_timestamp_ms))
    }
}
