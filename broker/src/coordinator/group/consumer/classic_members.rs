//! Members of the classic protocol in a consumer group, while an application is upgraded process by process. They send
//! JoinGroup, SyncGroup and Heartbeat as before, but the coordinator assigns their partitions, and none of them is
//! leader. Kafka: `GroupMetadataManager.classicGroupJoinToConsumerGroup` and others.

use std::collections::BTreeSet;

use bytes::Bytes;
use klamm_protocol::messages::consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, TopicPartitions};
use klamm_protocol::messages::heartbeat::HeartbeatRequest;
use klamm_protocol::messages::join_group::{JoinGroupRequest, JoinGroupResponse};
use klamm_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};
use klamm_protocol::stored::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, TopicPartition,
};
use klamm_protocol::{ErrorCode, Str};

use super::super::classic::CONSUMER_PROTOCOL_TYPE;
use super::super::classic::membership::{detached, new_member_id, requires_id};
use super::super::context::GroupContext;
use super::super::heartbeat::JOINING;
use super::super::interface::{GroupCall, TopicCatalog};
use super::super::sessions::MemberState;
use super::super::state::Group;
use super::super::timers::GroupTimer;
use super::heartbeat::join_or_update;
use super::migration::read;
use super::{ClassicMemberFields, ConsumerGroup, ConsumerMember, TopicsView, by_topic};
use crate::base::random::Random;
use crate::coordinator::encoding::{encode, take_version};

/// JoinGroup. The member gets its epoch as the generation, without waiting.
///
/// # Errors
/// The error code, and the member id for the response.
pub(in crate::coordinator::group) fn join(
    slot: &mut Option<Group>,
    call: &GroupCall,
    request: &JoinGroupRequest,
    view: &TopicsView<'_>,
    random: &mut Random,
    cx: &mut GroupContext<'_>,
) -> Result<JoinGroupResponse, (Str, ErrorCode)> {
    let is_new = request.member_id.is_empty();
    let name = request.group_instance_id.as_ref().unwrap_or(&call.client_id);
    let member_id = match is_new {
        true => new_member_id(name, random),
        false => request.member_id.detached(),
    };
    let refuse = |error| match error {
        ErrorCode::MEMBER_ID_REQUIRED => (member_id.clone(), error),
        _ => (Str::EMPTY, error),
    };
    let group = slot.as_ref().and_then(Group::consumer);
    if let Some(instance_id) = request.group_instance_id.as_deref().filter(|_| !is_new)
        && group.map(|group| group.find_member(&member_id, Some(instance_id)))
            == Some(Err(ErrorCode::FENCED_INSTANCE_ID))
    {
        return Err(refuse(ErrorCode::FENCED_INSTANCE_ID));
    }
    let may_mix = cx.config.consumer.upgrades || cx.config.consumer.downgrades;
    if !may_mix || !group.is_some_and(|group| group.supports_protocols_of(request)) {
        return Err(refuse(ErrorCode::INCONSISTENT_GROUP_PROTOCOL));
    }
    if is_new && requires_id(call.version, request) {
        return Err(refuse(ErrorCode::MEMBER_ID_REQUIRED));
    }
    let subscription = request
        .protocols
        .first()
        .map(|protocol| protocol.metadata.clone());
    let subscription: ConsumerProtocolSubscription = subscription
        .and_then(read)
        .ok_or_else(|| refuse(ErrorCode::INCONSISTENT_GROUP_PROTOCOL))?;
    let owned = subscription.owned_partitions.iter().filter_map(|topic| {
        Some(TopicPartitions {
            topic_id: view.topics.id_of(&topic.topic)?,
            partitions: topic.partitions.clone(),
        })
    });
    let joining = ConsumerGroupHeartbeatRequest {
        group_id: request.group_id.clone(),
        member_id: member_id.clone(),
        member_epoch: JOINING,
        instance_id: request.group_instance_id.clone(),
        rack_id: subscription.rack_id.clone(),
        // Version 0 has one timeout for both.
        rebalance_timeout_ms: match call.version {
            0 => request.session_timeout_ms,
            _ => request.rebalance_timeout_ms,
        },
        topic_partitions: Some(owned.collect()),
        subscribed_topic_names: Some(subscription.topics),
        ..ConsumerGroupHeartbeatRequest::default()
    };
    let protocols = request.protocols.iter();
    let classic_fields = ClassicMemberFields {
        session_timeout_ms: request.session_timeout_ms,
        protocols: protocols
            .map(|protocol| (protocol.name.detached(), detached(&protocol.metadata)))
            .collect(),
    };
    let mut protocol_name = classic_fields.protocols.first().map(|(name, _)| name.clone());
    let was_mixed = group.is_some_and(|group| group.members.len() > group.classic_members);
    let response = join_or_update(slot, call, &joining, Some(classic_fields), view, cx)
        .map_err(|refusal| refuse(refusal.0))?;
    if let Some(group) = slot.as_ref().and_then(Group::consumer) {
        group.set_next_step_timer(&member_id, cx);
    }
    // The member may have replaced the last one of the consumer protocol. Then its SyncGroup tells it to join again.
    if let Some(group) = slot.as_mut().filter(|_| was_mixed)
        && group.downgrade_without(&[], cx)
    {
        protocol_name = group.classic().and_then(|group| group.protocol.clone());
    }
    Ok(JoinGroupResponse {
        generation_id: response.member_epoch,
        protocol_type: Some(Str::from_static(CONSUMER_PROTOCOL_TYPE)),
        protocol_name,
        member_id,
        ..JoinGroupResponse::default()
    })
}

impl ConsumerGroup {
    /// Whether a member of the classic protocol has a protocol in common with the others, in case the group is
    /// downgraded.
    fn supports_protocols_of(&self, request: &JoinGroupRequest) -> bool {
        let existing = self.members.get(&request.member_id);
        let own = existing.and_then(|member| member.profile.classic.as_ref());
        let others = self.classic_members - usize::from(own.is_some());
        let own = own.into_iter().flat_map(|own| &own.protocols);
        let own: BTreeSet<&Str> = own.map(|(name, _)| name).collect();
        let is_common = |name: &Str| {
            let supporting = self.protocols.get(name).copied().unwrap_or(0);
            supporting - usize::from(own.contains(name)) == others
        };
        *request.protocol_type == *CONSUMER_PROTOCOL_TYPE
            && request.protocols.iter().any(|protocol| is_common(&protocol.name))
    }

    /// SyncGroup: returns the partitions of a member of the classic protocol.
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID, ILLEGAL_GENERATION, INCONSISTENT_GROUP_PROTOCOL, REBALANCE_IN_PROGRESS.
    pub(crate) fn sync(
        &self,
        request: &SyncGroupRequest,
        topics: &dyn TopicCatalog,
        cx: &mut GroupContext<'_>,
    ) -> Result<SyncGroupResponse, ErrorCode> {
        let instance_id = request.group_instance_id.as_deref();
        let (member_id, member, classic_fields) = self.classic_member(&request.member_id, instance_id)?;
        let current = &member.current;
        let is_other_type = |kind: &Str| **kind != *CONSUMER_PROTOCOL_TYPE;
        let is_unknown = |name: &Str| {
            classic_fields
                .protocols
                .iter()
                .all(|(supported, _)| supported != name)
        };
        if request.generation_id != current.epoch {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        if request.protocol_type.as_ref().is_some_and(is_other_type)
            || request.protocol_name.as_ref().is_some_and(is_unknown)
        {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        if current.epoch < self.epochs.assignment && current.state != MemberState::Unrevoked {
            self.request_rejoin(member_id, member, cx);
            return Err(ErrorCode::REBALANCE_IN_PROGRESS);
        }
        let assignment =
            assignment_of(member, classic_fields, topics).ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
        self.renew_session(member_id, cx);
        match current.state {
            MemberState::Unrevoked => self.set_next_step_timer(member_id, cx),
            _ => cx.timers.cancel(&self.next_step_timer(member_id)),
        }
        Ok(SyncGroupResponse {
            protocol_type: request.protocol_type.clone(),
            protocol_name: request.protocol_name.clone(),
            assignment,
            ..SyncGroupResponse::default()
        })
    }

    /// Heartbeat of a member of the classic protocol. It gets REBALANCE_IN_PROGRESS if joining again would change its
    /// partitions.
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID, ILLEGAL_GENERATION, REBALANCE_IN_PROGRESS.
    pub(crate) fn heartbeat(
        &self,
        request: &HeartbeatRequest,
        cx: &mut GroupContext<'_>,
    ) -> Result<(), ErrorCode> {
        let instance_id = request.group_instance_id.as_deref();
        let (member_id, member, _) = self.classic_member(&request.member_id, instance_id)?;
        let current = &member.current;
        if request.generation_id != current.epoch {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        self.renew_session(member_id, cx);
        let is_free =
            |partition| !current.assigned.contains_key(partition) && !self.owners.contains_key(partition);
        let may_go_on = match current.state {
            MemberState::Stable => false,
            MemberState::Unrevoked | MemberState::Unknown => true,
            MemberState::Unreleased => member.target.iter().any(is_free),
        };
        // Without members of the consumer protocol, a new assignment is only made when a member joins.
        let is_due = self.epochs.is_due(&self.times, cx);
        if may_go_on || is_due || current.epoch < self.epochs.assignment {
            self.request_rejoin(member_id, member, cx);
            return Err(ErrorCode::REBALANCE_IN_PROGRESS);
        }
        Ok(())
    }

    fn classic_member(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(&Str, &ConsumerMember, &ClassicMemberFields), ErrorCode> {
        let called = self.find_member(member_id, instance_id)?;
        let found = self.members.get_key_value(&called);
        let (member_id, member) = found.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        let classic_fields = member.profile.classic.as_ref();
        Ok((
            member_id,
            member,
            classic_fields.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?,
        ))
    }

    fn next_step_timer(&self, member_id: &Str) -> GroupTimer {
        GroupTimer::Revocation {
            group: self.id.clone(),
            member: member_id.clone(),
        }
    }

    /// Starts the timer for the member's next step: a SyncGroup, or a JoinGroup without the partitions that it has to
    /// revoke.
    fn set_next_step_timer(&self, member_id: &Str, cx: &mut GroupContext<'_>) {
        let timeout_ms = self.members.get(member_id).map_or(0, rebalance_timeout_ms);
        cx.set(self.next_step_timer(member_id), timeout_ms);
    }

    /// Tells the member to join again. Only the first call starts the timer.
    fn request_rejoin(&self, member_id: &Str, member: &ConsumerMember, cx: &mut GroupContext<'_>) {
        let timer = self.next_step_timer(member_id);
        if !cx.timers.is_set(&timer) {
            cx.set(timer, rebalance_timeout_ms(member));
        }
    }
}

fn rebalance_timeout_ms(member: &ConsumerMember) -> u64 {
    u64::try_from(member.profile.rebalance_timeout_ms).unwrap_or(0)
}

/// The member's partitions, in its own version of the consumer's embedded protocol.
fn assignment_of(
    member: &ConsumerMember,
    classic_fields: &ClassicMemberFields,
    topics: &dyn TopicCatalog,
) -> Option<Bytes> {
    let (_, subscription) = classic_fields.protocols.first()?;
    let version = take_version(&mut subscription.clone()).ok()?.clamp(0, 3);
    let assigned = by_topic(member.current.assigned.keys(), |id, partitions| {
        let topic = topics.name_of(id)?;
        Some(TopicPartition { topic, partitions })
    });
    let assignment = ConsumerProtocolAssignment {
        assigned_partitions: assigned.into_iter().flatten().collect(),
        user_data: None,
    };
    encode(&assignment, version, version).ok()
}
