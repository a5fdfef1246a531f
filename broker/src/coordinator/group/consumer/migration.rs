//! Switches a group with members to the other protocol, so that an application can be upgraded process by process. The
//! first member of the consumer protocol turns a classic group into a consumer group; when the last one leaves, the
//! group switches back. In between, `classic_members` handles the members of the classic protocol. Kafka:
//! `ConsumerGroup.fromClassicGroup`, `ClassicGroup.fromConsumerGroup`.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::stored::consumer_protocol::{ConsumerProtocolAssignment, ConsumerProtocolSubscription};
use klamm_protocol::{Decoder, ErrorCode, Message, Str};

use super::super::classic::{self, CONSUMER_PROTOCOL_TYPE, ClassicGroup, ClassicGroupState};
use super::super::context::GroupContext;
use super::super::epochs::{FIRST_EPOCH, GroupEpochs};
use super::super::heartbeat::HeartbeatError;
use super::super::interface::TopicCatalog;
use super::super::records::group_tombstone;
use super::super::sessions::MemberState;
use super::super::state::{Group, GroupMembers};
use super::super::timers::GroupTimer;
use super::reconcile::{CurrentAssignment, TopicIdPartition};
use super::records::GroupKind;
use super::{ClassicMemberFields, ConsumerGroup, ConsumerMember, MemberProfile, Subscription, records};
use crate::base::limits::SWITCHING_GROUP_BYTES;
use crate::coordinator::encoding::take_version;

/// The latest known version of the consumers' embedded protocol. Later ones begin alike.
const LATEST_VERSION: i16 = 3;

/// The reason why a group whose assignments have user data cannot be upgraded.
const OWN_ASSIGNOR: &str = "an unsupported custom assignor is in use. Please refer to the documentation or switch to a \
                            default assignor before re-attempting the upgrade";

/// Reads a message of the consumers' embedded protocol, in any version.
pub(super) fn read<M: Message>(mut bytes: Bytes) -> Option<M> {
    let version = take_version(&mut bytes).ok().filter(|version| *version >= 0)?;
    M::decode(&mut Decoder::new(bytes), version.min(LATEST_VERSION)).ok()
}

impl ClassicGroup {
    /// This classic group as a consumer group, with the same partitions for each member. Changes nothing yet.
    ///
    /// # Errors
    /// GROUP_ID_NOT_FOUND, as for any group that is not of the protocol, with the reason. COORDINATOR_LOAD_IN_PROGRESS:
    /// it is in a rebalance and cannot switch yet, or the groups have no memory left.
    pub(super) fn upgraded(
        &self,
        topics: &dyn TopicCatalog,
        cx: &GroupContext<'_>,
    ) -> Result<ConsumerGroup, HeartbeatError> {
        let refuse = |reason: &str| {
            let message = format!(
                "Cannot upgrade classic group {} to consumer group because {reason}.",
                self.id
            );
            HeartbeatError(ErrorCode::GROUP_ID_NOT_FOUND, Some(message))
        };
        if !cx.config.consumer.upgrades {
            return Err(refuse("online upgrade is disabled"));
        }
        if !self.has_consumers() {
            return Err(refuse("the group does not use the consumer embedded protocol"));
        }
        if self.members.len() > cx.config.consumer.size_max {
            return Err(refuse("the group size exceeds the consumer group maximum size"));
        }
        // An upgrade reads and writes all members, although the heartbeat has only a few bytes.
        let members = self.members.iter();
        let bytes: usize = members
            .map(|(id, member)| id.len() + member.size() + member.assignment.len())
            .sum();
        if bytes > 2 * cx.config.batch_bytes_max {
            return Err(refuse(
                "its members are too large together to switch while they run",
            ));
        }
        // Clients retry this error. Right after a downgrade, the new member would get partitions that others still
        // read.
        if self.was_downgraded || (bytes > SWITCHING_GROUP_BYTES && self.state != ClassicGroupState::Stable) {
            return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS.into());
        }
        let mut group = ConsumerGroup::new(self.id.clone(), cx.memory.new_account());
        // With epoch 0, members would have to join again.
        group.epochs = GroupEpochs::at(self.generation.max(FIRST_EPOCH));
        group.times = cx.config.consumer.times;
        let mut taken = BTreeSet::new();
        for (member_id, member) in &self.members {
            let profile =
                profile_of(member).ok_or_else(|| refuse("the embedded consumer protocol is malformed"))?;
            let mut partitions =
                partitions_of(&member.assignment, topics).ok_or_else(|| refuse(OWN_ASSIGNOR))?;
            partitions.retain(|partition| taken.insert(*partition));
            let current = CurrentAssignment {
                epoch: self.generation,
                previous_epoch: self.generation,
                state: MemberState::Stable,
                assigned: partitions
                    .iter()
                    .map(|partition| (*partition, self.generation))
                    .collect(),
                ..CurrentAssignment::default()
            };
            let target = Arc::new(partitions);
            let member = ConsumerMember {
                profile,
                target,
                current,
            };
            if !group
                .memory
                .has_capacity(member.memory_bytes() + member.profile.subscription.names.memory_bytes())
            {
                tracing::warn!(group = %self.id, "a switch of protocols waits for memory: raise klamm.group.memory.bytes");
                return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS.into());
            }
            group.insert_member(member_id, member);
        }
        Ok(group)
    }
}

/// The fields of a member of the classic protocol.
fn profile_of(member: &classic::ClassicMember) -> Option<MemberProfile> {
    let (_, subscription) = member.protocols.first()?;
    let subscription: ConsumerProtocolSubscription = read(subscription.clone())?;
    Some(MemberProfile {
        instance_id: member.instance_id.clone(),
        rack_id: subscription.rack_id.as_ref().map(Str::detached),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        subscription: Arc::new(Subscription::of(&subscription.topics)),
        assignor: None,
        classic: Some(ClassicMemberFields {
            session_timeout_ms: member.session_timeout_ms,
            protocols: member.protocols.clone(),
        }),
    })
}

/// The partitions that a leader assigned to a member; `None` if only its assignor can read them.
fn partitions_of(assignment: &Bytes, topics: &dyn TopicCatalog) -> Option<BTreeSet<TopicIdPartition>> {
    if assignment.is_empty() {
        return Some(BTreeSet::new());
    }
    let assignment: ConsumerProtocolAssignment = read(assignment.clone())?;
    if assignment.user_data.is_some_and(|data| !data.is_empty()) {
        return None;
    }
    let existing = assignment.assigned_partitions.iter().filter_map(|topic| {
        let id = topics.id_of(&topic.topic)?;
        Some(topic.partitions.iter().map(move |number| (id, *number)))
    });
    Some(existing.flatten().collect())
}

impl Group {
    /// Replaces the group with `upgraded`.
    pub(super) fn upgrade(&mut self, upgraded: ConsumerGroup, cx: &mut GroupContext<'_>) {
        if let Some(classic) = self.classic_mut() {
            classic.dissolve(cx);
        }
        cx.outbox
            .record_or_fail(group_tombstone(cx.now.unix_ms, &self.id));
        tracing::info!(group = %self.id, members = upgraded.members.len(), "group changes to the consumer protocol");
        let now_ms = cx.now.unix_ms;
        for (member_id, member) in &upgraded.members {
            for record in [
                records::member(
                    GroupKind::Consumer,
                    now_ms,
                    &self.id,
                    member_id,
                    Some(&member.profile),
                ),
                records::target(
                    GroupKind::Consumer,
                    now_ms,
                    &self.id,
                    member_id,
                    Some(&member.target),
                ),
                records::current(
                    GroupKind::Consumer,
                    now_ms,
                    &self.id,
                    member_id,
                    Some(&member.current),
                ),
            ] {
                cx.outbox.record_or_fail(record);
            }
            upgraded.renew_session(member_id, cx);
        }
        upgraded.write_epoch(cx);
        upgraded.write_assignment_epoch(cx);
        self.members = GroupMembers::Consumer(Box::new(upgraded));
    }

    /// Handles a timer of a consumer group's member: its session has expired, or it took too long for a step of the
    /// rebalance.
    pub(crate) fn on_timer(&mut self, timer: &GroupTimer, cx: &mut GroupContext<'_>) {
        let (GroupTimer::Session { member, .. } | GroupTimer::Revocation { member, .. }) = timer else {
            return;
        };
        if let Some(streams) = self.streams_mut() {
            return streams.on_timer(member, cx);
        }
        if let Some(share) = self
            .share_mut()
            .filter(|share| share.base.members.contains_key(member))
        {
            tracing::info!(group = %share.base.id, %member, "member of a share group failed: its time is up");
            return share.base.remove_members(std::slice::from_ref(member), cx);
        }
        if self
            .consumer()
            .is_some_and(|group| group.members.contains_key(member))
        {
            tracing::info!(group = %self.id, %member, ?timer, "removed a member: its session or rebalance timeout has expired");
            self.remove_members(std::slice::from_ref(member), cx);
        }
    }

    /// Removes members of a consumer group. If only members of the classic protocol are left, the group is downgraded.
    pub(crate) fn remove_members(&mut self, member_ids: &[Str], cx: &mut GroupContext<'_>) {
        if !self.downgrade_without(member_ids, cx)
            && let Some(group) = self.consumer_mut()
        {
            group.remove_members(member_ids, cx);
        }
    }

    /// Downgrades the group to a classic group without these members, if all others use the classic protocol. Returns
    /// whether it did.
    pub(super) fn downgrade_without(&mut self, member_ids: &[Str], cx: &mut GroupContext<'_>) -> bool {
        let group = self.consumer_mut();
        let Some(group) = group.filter(|group| group.can_downgrade_without(member_ids, cx)) else {
            return false;
        };
        let classic = group.downgraded(member_ids, cx);
        self.members = GroupMembers::Classic(Box::new(classic));
        true
    }
}

impl ConsumerGroup {
    fn can_downgrade_without(&self, member_ids: &[Str], cx: &GroupContext<'_>) -> bool {
        let leaving = member_ids.iter().filter_map(|id| self.members.get(id));
        let leaving_classic = leaving.filter(|member| member.profile.classic.is_some()).count();
        let left = self.members.len() - member_ids.len();
        cx.config.consumer.downgrades
            && left > 0
            && left == self.classic_members - leaving_classic
            && left <= cx.config.group_size_max
            && self.classic_bytes <= cx.config.batch_bytes_max
    }

    /// The group as a classic group, without these members. All others have to join again, and keep their partitions
    /// until then. Kafka skips that rebalance for a static member, but then no member knows that it is the leader, and
    /// none watches for new partitions.
    fn downgraded(&mut self, without: &[Str], cx: &mut GroupContext<'_>) -> ClassicGroup {
        tracing::info!(group = %self.id, "group changes to the classic protocol");
        self.write_tombstones(cx);
        let without: BTreeSet<&Str> = without.iter().collect();
        let mut classic = ClassicGroup::empty(self.id.clone(), Some(cx.now.unix_ms));
        classic.generation = self.epochs.group;
        classic.protocol_type = Some(Str::from_static(CONSUMER_PROTOCOL_TYPE));
        for (member_id, member) in std::mem::take(&mut self.members) {
            let (group, id) = (self.id.clone(), member_id.clone());
            cx.timers.cancel(&GroupTimer::Revocation { group, member: id });
            match member.profile.classic {
                Some(classic_fields) if !without.contains(&member_id) => {
                    let member = classic::ClassicMember {
                        instance_id: member.profile.instance_id,
                        client_id: member.profile.client_id,
                        client_host: member.profile.client_host,
                        rebalance_timeout_ms: member.profile.rebalance_timeout_ms,
                        session_timeout_ms: classic_fields.session_timeout_ms,
                        protocols: classic_fields.protocols,
                        assignment: Bytes::new(),
                        is_new: false,
                    };
                    classic.add(member_id.clone(), member);
                    classic.renew_session(&member_id, cx);
                }
                _ => {
                    let group = self.id.clone();
                    let member = member_id;
                    cx.timers.cancel(&GroupTimer::Session { group, member });
                }
            }
        }
        classic.state = ClassicGroupState::Stable;
        classic.was_downgraded = true;
        classic.protocol = classic.select_protocol();
        classic.subscribed_topics = classic.read_subscriptions();
        classic.store(cx);
        classic.prepare_rebalance(cx);
        classic
    }
}
