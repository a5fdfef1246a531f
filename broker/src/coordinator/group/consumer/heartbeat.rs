//! ConsumerGroupHeartbeat (key 68): a member joins, reports its partitions, gets its assignment, and leaves.

use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_protocol::messages::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use klamm_protocol::{ErrorCode, Str};

use super::super::context::GroupContext;
use super::super::heartbeat::{AWAY, HeartbeatError, HeartbeatSender, JOINING, LEAVING, check_ids, invalid};
use super::super::interface::{GroupCall, GroupResponse};
use super::super::partition::GroupPartition;
use super::super::state::Group;
use super::reconcile::{ReconcileInput, TopicIdPartition};
use super::records::GroupKind;
use super::{
    ClassicMemberFields, ConsumerGroup, ConsumerMember, CurrentAssignment, MemberProfile, Subscription,
    TopicNames, TopicsView, by_topic, records,
};
use crate::base::limits::{GROUP_PATTERNS_MAX, OMITTED_SUBSCRIPTION_BYTES_MAX, SUBSCRIBED_TOPICS_MAX};
use crate::base::random::random_uuid;
use crate::config::CONSUMER;
use crate::job::pattern::{Pattern, TopicSearch};

/// From this version on, members choose their own ids (KIP-1082).
const FIRST_VERSION_WITH_OWN_IDS: i16 = 1;

/// What a heartbeat changes about its sender.
#[derive(Clone, Copy, Default)]
pub(in crate::coordinator::group) struct MemberChanges {
    /// Whether anything changes.
    pub profile: bool,
    /// Whether its subscription changes.
    pub subscription: bool,
    /// Whether a new assignment is needed.
    pub group: bool,
}

impl GroupPartition {
    /// Handles a ConsumerGroupHeartbeat. Returns the regular expressions that have to be matched with all topics.
    pub(in crate::coordinator::group) fn consumer_heartbeat(
        &mut self,
        call: &GroupCall,
        mut request: ConsumerGroupHeartbeatRequest,
        view: &TopicsView<'_>,
    ) -> Option<TopicSearch> {
        let (groups, mut cx, random) = self.split_mut(call.now);
        if request.member_id.is_empty()
            && call.version < FIRST_VERSION_WITH_OWN_IDS
            && request.member_epoch == JOINING
        {
            request.member_id = random_uuid(random).into();
        }
        let mut group = groups.remove(&request.group_id);
        let response = check_request(&request, &cx).and_then(|()| match request.member_epoch {
            LEAVING | AWAY => leave(group.as_mut(), &request, &mut cx),
            _ => join_or_update(&mut group, call, &request, None, view, &mut cx),
        });
        let response =
            response.unwrap_or_else(
                |HeartbeatError(error_code, message)| ConsumerGroupHeartbeatResponse {
                    error_code,
                    error_message: message.map(Str::from),
                    ..ConsumerGroupHeartbeatResponse::default()
                },
            );
        let group = group.map(|group| groups.entry(group.id.clone()).or_insert(group));
        let search = match group.and_then(Group::consumer_mut) {
            Some(group) if response.error_code.is_none() => group.next_search(view.changes, call.id, &cx),
            _ => None,
        };
        cx.respond(call.waiter(), GroupResponse::ConsumerGroupHeartbeat(response));
        search
    }
}

/// Checks a request without looking at the group.
fn check_request(
    request: &ConsumerGroupHeartbeatRequest,
    cx: &GroupContext<'_>,
) -> Result<(), HeartbeatError> {
    let (instance, rack) = (request.instance_id.as_deref(), request.rack_id.as_deref());
    check_ids(&request.group_id, &request.member_id, instance, rack)?;
    let joins = request.member_epoch == JOINING;
    let has_no_subscription =
        request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none();
    let problem = if joins && request.rebalance_timeout_ms == -1 {
        "RebalanceTimeoutMs must be provided in first request."
    } else if joins
        && request
            .topic_partitions
            .as_ref()
            .is_none_or(|owned| !owned.is_empty())
    {
        "TopicPartitions must be empty when (re-)joining."
    } else if joins && has_no_subscription {
        "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining."
    } else if request.member_epoch == AWAY && request.instance_id.is_none() {
        "InstanceId can't be null."
    } else if request.member_epoch < AWAY {
        "MemberEpoch is invalid."
    } else {
        let assignor = request.server_assignor.as_ref().filter(|name| !name.is_empty());
        return match assignor {
            Some(name) if !cx.config.consumer.knows_assignor(name) => {
                let message = format!("Server assignor {name} is not supported.");
                Err(HeartbeatError(ErrorCode::UNSUPPORTED_ASSIGNOR, Some(message)))
            }
            _ => Ok(()),
        };
    };
    Err(invalid(problem))
}

/// Handles the heartbeat of a member that leaves, permanently or temporarily.
fn leave(
    group: Option<&mut Group>,
    request: &ConsumerGroupHeartbeatRequest,
    cx: &mut GroupContext<'_>,
) -> Result<ConsumerGroupHeartbeatResponse, HeartbeatError> {
    let outer_group = group.ok_or(ErrorCode::GROUP_ID_NOT_FOUND)?;
    let group = outer_group.consumer_mut().ok_or(ErrorCode::GROUP_ID_NOT_FOUND)?;
    group.find(request, false)?;
    if request.member_epoch == AWAY {
        group.leave_temporarily(&request.member_id, cx);
    } else {
        tracing::info!(group = %group.id, member = %request.member_id, "member leaves");
        outer_group.remove_members(std::slice::from_ref(&request.member_id), cx);
    }
    Ok(ConsumerGroupHeartbeatResponse {
        member_id: Some(request.member_id.clone()),
        member_epoch: request.member_epoch,
        ..ConsumerGroupHeartbeatResponse::default()
    })
}

/// Handles the heartbeat of a member that joins or stays. Upgrades a classic group to a consumer group if that is
/// allowed. `classic` is set if the member joins with the classic protocol.
pub(super) fn join_or_update(
    slot: &mut Option<Group>,
    call: &GroupCall,
    request: &ConsumerGroupHeartbeatRequest,
    classic: Option<ClassicMemberFields>,
    view: &TopicsView<'_>,
    cx: &mut GroupContext<'_>,
) -> Result<ConsumerGroupHeartbeatResponse, HeartbeatError> {
    let joins = request.member_epoch == JOINING;
    let present = slot.as_ref().and_then(Group::consumer);
    let may_become = slot.as_ref().is_none_or(|group| group.classic().is_some());
    if present.is_none() && !(joins && may_become) {
        return Err(ErrorCode::GROUP_ID_NOT_FOUND.into());
    }
    let before = slot.as_ref().and_then(Group::classic);
    let upgraded = before.filter(|group| !group.is_empty());
    let upgraded = upgraded
        .map(|group| group.upgraded(view.topics, cx))
        .transpose()?;
    let empty_group = ConsumerGroup::new(Str::EMPTY, cx.memory.new_account());
    let existing = present.or(upgraded.as_ref()).unwrap_or(&empty_group);
    let owned = request
        .topic_partitions
        .as_ref()
        .map(|owned| partitions_of(owned));
    let sender = existing.find(request, classic.is_some())?;
    let before = sender.find_in(&existing.members, &request.member_id, cx.config.consumer.size_max)?;
    if let Some(before) = before {
        check_epoch(&before.current, request.member_epoch, owned.as_ref())?;
    }
    let before = before.map(|member| &member.profile);
    let (profile, mut changes) = existing.updated_profile(before, call, request, classic)?;
    let group_id = slot
        .as_ref()
        .map_or_else(|| request.group_id.detached(), |group| group.id.clone());
    let member_id = request.member_id.detached();
    let record = match changes.profile {
        true => {
            let record = records::member(
                GroupKind::Consumer,
                cx.now.unix_ms,
                &group_id,
                &member_id,
                Some(&profile),
            );
            Some(cx.record_if_fits(record).ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?)
        }
        false => None,
    };

    // All checks have passed. From here on, the group changes.
    let group = slot.get_or_insert_with(|| Group::empty(group_id, None, &cx.memory.groups));
    match upgraded {
        Some(upgraded) => group.upgrade(upgraded, cx),
        None if group.consumer().is_none() => group.become_consumer(cx),
        None => {}
    }
    let group = group.consumer_mut().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
    group.times = view.times;
    let assignor = group.assignor(cx.config.consumer.default_assignor());
    if let Some(record) = record {
        cx.outbox.record(record);
        group.change_member(&member_id, &sender, profile, cx);
    }
    group.renew_session(&member_id, cx);
    changes.group |= group.assignor(cx.config.consumer.default_assignor()) != assignor;
    group.update_epoch(changes.group, view, cx);
    group.assign_if_due(view.topics, cx)?;
    let assignment_changed = group.reconcile(&member_id, owned.as_ref(), changes.subscription, view, cx);
    let is_full_request = request.rebalance_timeout_ms != -1
        && (request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some())
        && owned.is_some();
    Ok(group.respond(&member_id, joins || is_full_request || assignment_changed))
}

/// Checks the epoch that a member has sent.
fn check_epoch(
    current: &CurrentAssignment,
    epoch: i32,
    owned: Option<&BTreeSet<TopicIdPartition>>,
) -> Result<(), HeartbeatError> {
    current.check_member_epoch(CONSUMER, epoch, owned.is_some_and(BTreeSet::is_empty), || {
        owned.is_some_and(|owned| {
            owned
                .iter()
                .all(|partition| current.assigned.contains_key(partition))
        })
    })
}

/// The bytes of those parts of the member's subscription that the heartbeat omits.
fn omitted_bytes(subscription: &Subscription, request: &ConsumerGroupHeartbeatRequest) -> usize {
    let names = request
        .subscribed_topic_names
        .is_none()
        .then(|| subscription.names.text_bytes());
    let pattern = subscription
        .pattern
        .as_ref()
        .filter(|_| request.subscribed_topic_regex.is_none());
    names.unwrap_or(0) + pattern.map_or(0, |pattern| pattern.len())
}

fn partitions_of(topics: &[TopicPartitions]) -> BTreeSet<TopicIdPartition> {
    let partitions = topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|number| (topic.topic_id, *number)));
    partitions.collect()
}

impl ConsumerGroup {
    /// Finds the sender of a heartbeat in the group.
    fn find(
        &self,
        request: &ConsumerGroupHeartbeatRequest,
        is_classic: bool,
    ) -> Result<HeartbeatSender, HeartbeatError> {
        // Members of the classic protocol cannot say that they leave temporarily.
        let may_be_taken =
            |owner: &Str| is_classic || self.is_classic(owner) || self.members[owner].current.epoch == AWAY;
        let instance = request.instance_id.as_ref();
        HeartbeatSender::find(
            &request.group_id,
            &request.member_id,
            request.member_epoch == JOINING,
            self.members.contains_key(&request.member_id),
            instance.map(|id| (id, self.static_members.get(id))),
            may_be_taken,
        )
    }

    /// Returns the member's profile after the heartbeat, and what has changed. A joining member sends all fields; later
    /// heartbeats have only changes.
    pub(crate) fn updated_profile(
        &self,
        before: Option<&MemberProfile>,
        call: &GroupCall,
        request: &ConsumerGroupHeartbeatRequest,
        classic: Option<ClassicMemberFields>,
    ) -> Result<(MemberProfile, MemberChanges), HeartbeatError> {
        let keep = |text: &Option<Str>| text.as_ref().map(Str::detached);
        let joins = request.member_epoch == JOINING;
        let mut member = match before {
            Some(before) if !joins => before.clone(),
            _ => MemberProfile {
                instance_id: keep(&request.instance_id),
                rack_id: keep(&request.rack_id),
                client_id: call.client_id.detached(),
                client_host: call.client_host.detached(),
                ..MemberProfile::default()
            },
        };
        member.classic = classic;
        if request.rebalance_timeout_ms != -1 {
            member.rebalance_timeout_ms = request.rebalance_timeout_ms;
        }
        if request.server_assignor.is_some() {
            member.assignor = keep(&request.server_assignor).filter(|name| !name.is_empty());
        }
        let subscription = self.new_subscription(&member.subscription, request)?;
        if let Some(subscription) = subscription {
            member.subscription = Arc::new(subscription);
        }
        let default_profile = MemberProfile::default();
        let old = before.unwrap_or(&default_profile);
        let (was, is) = (&old.subscription, &member.subscription);
        // The matches of a new expression are not known yet, so a new assignment would not change anything.
        let pattern_counts = was.pattern != is.pattern
            && is
                .pattern
                .as_ref()
                .is_none_or(|pattern| self.patterns.contains_key(pattern));
        let is_different = *old != member;
        if is_different && !joins && omitted_bytes(is, request) > OMITTED_SUBSCRIPTION_BYTES_MAX {
            let message =
                "A member with so large a subscription has to send it whenever it changes something.";
            return Err(invalid(message));
        }
        let changes = MemberChanges {
            profile: is_different || joins,
            subscription: was != is,
            group: was.names != is.names || pattern_counts,
        };
        Ok((member, changes))
    }

    /// The member's subscription, if the request changes it.
    fn new_subscription(
        &self,
        before: &Subscription,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> Result<Option<Subscription>, HeartbeatError> {
        let names = request.subscribed_topic_names.as_ref().map(TopicNames::of);
        let names = names.filter(|names| *names != before.names);
        let pattern = request.subscribed_topic_regex.as_ref();
        let pattern = pattern.map(|text| Some(text.detached()).filter(|text| !text.is_empty()));
        let pattern = pattern.filter(|pattern| *pattern != before.pattern);
        if let Some(Some(text)) = &pattern
            && !self.expressions.contains_key(text)
        {
            if self.expressions.len() >= GROUP_PATTERNS_MAX {
                let message = format!("A group may have {GROUP_PATTERNS_MAX} different regular expressions.");
                return Err(invalid(message));
            }
            Pattern::new(text).map_err(|error| {
                let truncated: String = text.chars().take(200).collect();
                let message =
                    format!("SubscribedTopicRegex `{truncated}` is not a valid regular expression: {error}.");
                HeartbeatError(ErrorCode::INVALID_REGULAR_EXPRESSION, Some(message))
            })?;
        }
        if names.is_none() && pattern.is_none() {
            return Ok(None);
        }
        let subscription = Subscription {
            names: names.unwrap_or_else(|| before.names.clone()),
            pattern: pattern.unwrap_or_else(|| before.pattern.clone()),
        };
        if self.subscriptions.contains_key(&subscription) {
            return Ok(Some(subscription));
        }
        if self.count_topics(None) + subscription.names.len() > SUBSCRIBED_TOPICS_MAX {
            let message =
                format!("The members of a group may subscribe to {SUBSCRIBED_TOPICS_MAX} topics together.");
            return Err(invalid(message));
        }
        if !self.memory.has_capacity_for(&subscription.names) {
            let message = "The broker has no memory for this subscription. Raise klamm.group.memory.bytes, or its memory \
                           limit (klamm.memory.bytes)."
                .to_owned();
            return Err(HeartbeatError(ErrorCode::GROUP_MAX_SIZE_REACHED, Some(message)));
        }
        Ok(Some(subscription))
    }

    /// Applies the fields that a member has sent. A returning static member keeps its partitions.
    pub(crate) fn change_member(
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
        let mut member = ConsumerMember {
            profile,
            ..before.unwrap_or_default()
        };
        if member.current.epoch == AWAY {
            member.current.epoch = JOINING;
        }
        if matches!(sender, HeartbeatSender::ReturningStatic(_)) {
            // Both records exist only for the old id. Without the second one, the member would lose its epoch when the
            // coordinator moves.
            let now_ms = cx.now.unix_ms;
            let target = records::target(self.kind, now_ms, &self.id, member_id, Some(&member.target));
            cx.outbox.record_or_fail(target);
            let current = records::current(self.kind, now_ms, &self.id, member_id, Some(&member.current));
            cx.outbox.record_or_fail(current);
        }
        self.insert_member(member_id, member);
        self.remove_unused_patterns(cx);
    }

    /// Raises the group epoch if a new assignment would differ. Checks all topics only before an assignment or after a
    /// topic change, because there may be very many topics and hundreds of heartbeats a second.
    pub(crate) fn update_epoch(
        &mut self,
        has_changed: bool,
        view: &TopicsView<'_>,
        cx: &mut GroupContext<'_>,
    ) {
        let is_behind = has_changed || self.epochs.is_assignment_stale();
        let checks_topics = match is_behind {
            true => self.epochs.may_assign(&self.times, cx),
            false => self.has_topic_changes(view.changes),
        };
        let has_other_topics = checks_topics && self.refresh_topics(view);
        if has_changed || (has_other_topics && !is_behind) {
            self.raise_epoch(cx);
        } else if has_other_topics {
            // A new assignment is needed anyway.
            self.write_epoch(cx);
        }
    }

    pub(crate) fn raise_epoch(&mut self, cx: &mut GroupContext<'_>) {
        self.epochs.group = self.epochs.group.saturating_add(1);
        self.write_epoch(cx);
    }

    /// Moves a member one step towards its target assignment. Returns whether its partitions have changed.
    pub(crate) fn reconcile(
        &mut self,
        member_id: &Str,
        owned: Option<&BTreeSet<TopicIdPartition>>,
        has_new_subscription: bool,
        view: &TopicsView<'_>,
        cx: &mut GroupContext<'_>,
    ) -> bool {
        let Some(member) = self.members.get(member_id) else {
            return false;
        };
        let current = &member.current;
        if current.has_reached(self.epochs.assignment) && !has_new_subscription {
            return false;
        }
        let mut last = None;
        let is_subscribed = |partition: &&TopicIdPartition| match last {
            Some((topic, is_subscribed)) if topic == partition.0 => is_subscribed,
            _ => {
                let name = view.topics.name_of(partition.0);
                let is_subscribed =
                    name.is_some_and(|name| self.matches(&member.profile.subscription, &name));
                last = Some((partition.0, is_subscribed));
                is_subscribed
            }
        };
        let target: BTreeSet<TopicIdPartition> =
            member.target.iter().filter(is_subscribed).copied().collect();
        let input = ReconcileInput {
            epoch: self.epochs.assignment,
            target: &target,
            owned,
            has_new_subscription,
        };
        let is_free =
            |partition: &TopicIdPartition| self.owners.get(partition).is_none_or(|owner| owner == member_id);
        let Some(next) = current.next(&input, is_free) else {
            return false;
        };
        let assignment_changed = !next.assigned.keys().eq(current.assigned.keys());
        self.apply_assignment(member_id, next, cx);
        assignment_changed
    }

    pub(crate) fn respond(&self, member_id: &Str, with_assignment: bool) -> ConsumerGroupHeartbeatResponse {
        let current = self.members.get(member_id).map(|member| &member.current);
        let assignment = current.filter(|_| with_assignment).map(|current| Assignment {
            topic_partitions: by_topic(current.assigned.keys(), |topic_id, partitions| TopicPartitions {
                topic_id,
                partitions,
            }),
        });
        ConsumerGroupHeartbeatResponse {
            member_id: Some(member_id.clone()),
            member_epoch: current.map_or(0, |current| current.epoch),
            heartbeat_interval_ms: self.times.heartbeat_interval_ms,
            assignment,
            ..ConsumerGroupHeartbeatResponse::default()
        }
    }
}
