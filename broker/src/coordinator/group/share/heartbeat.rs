//! ShareGroupHeartbeat (key 76): a member joins, gets its assignment, and leaves.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use klamm_protocol::messages::share_group_heartbeat::{
    Assignment, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, TopicPartitions,
};
use klamm_protocol::{ErrorCode, Str};

use super::super::consumer::heartbeat::MemberChanges;
use super::super::consumer::records::{self, GroupKind};
use super::super::consumer::{CurrentAssignment, TopicsView};
use super::super::context::GroupContext;
use super::super::heartbeat::{
    HeartbeatError, HeartbeatSender, JOINING, LEAVING, SOON_MS, invalid, unknown_member, wrong_epoch,
};
use super::super::interface::{GroupCall, GroupResponse};
use super::super::partition::GroupPartition;
use super::super::state::{Group, GroupMembers};
use super::ShareGroup;
use super::assignor::new_targets;
use super::states::InitializedTopics;
use crate::base::limits::MEMBER_IDS_BYTES_MAX;
use crate::config::SHARE;

/// Member ids are UUIDs as text.
const MEMBER_ID_MAX: usize = 36;

impl GroupPartition {
    /// Handles a ShareGroupHeartbeat.
    pub(in crate::coordinator::group) fn share_heartbeat(
        &mut self,
        call: &GroupCall,
        request: ShareGroupHeartbeatRequest,
        view: &TopicsView<'_>,
    ) {
        let (groups, mut cx, _) = self.split_mut(call.now);
        let response = check_request(&request).and_then(|()| match request.member_epoch {
            LEAVING => leave(groups.get_mut(&request.group_id), &request, &mut cx),
            _ => join_or_update(groups, call, &request, view, &mut cx),
        });
        let response =
            response.unwrap_or_else(
                |HeartbeatError(error_code, message)| ShareGroupHeartbeatResponse {
                    error_code,
                    error_message: message.map(Str::from),
                    ..ShareGroupHeartbeatResponse::default()
                },
            );
        cx.respond(call.waiter(), GroupResponse::ShareGroupHeartbeat(response));
    }
}

/// Checks a request without looking at the group.
fn check_request(request: &ShareGroupHeartbeatRequest) -> Result<(), HeartbeatError> {
    let is_blank = |text: &Option<Str>| text.as_ref().is_some_and(|text| text.trim().is_empty());
    let has_no_subscription = request.subscribed_topic_names.as_ref().is_none_or(Vec::is_empty);
    Err(invalid(
        if request.member_id.is_empty() || request.member_id.len() > MEMBER_ID_MAX {
            "MemberId has to be a uuid."
        } else if request.group_id.trim().is_empty() {
            "GroupId can't be empty."
        } else if request.group_id.len() + request.member_id.len() > MEMBER_IDS_BYTES_MAX {
            "GroupId is too long."
        } else if is_blank(&request.rack_id) {
            "RackId can't be empty."
        } else if request.member_epoch < LEAVING {
            "MemberEpoch is invalid."
        } else if request.member_epoch == JOINING && has_no_subscription {
            "SubscribedTopicNames must be set in first request."
        } else {
            return Ok(());
        },
    ))
}

fn leave(
    group: Option<&mut Group>,
    request: &ShareGroupHeartbeatRequest,
    cx: &mut GroupContext<'_>,
) -> Result<ShareGroupHeartbeatResponse, HeartbeatError> {
    let share = group.and_then(Group::share_mut);
    let base = &mut share.ok_or(ErrorCode::GROUP_ID_NOT_FOUND)?.base;
    base.check_member(&request.member_id)?;
    tracing::info!(group = %base.id, member = %request.member_id, "member of a share group leaves");
    base.remove_members(std::slice::from_ref(&request.member_id), cx);
    Ok(ShareGroupHeartbeatResponse {
        member_id: Some(request.member_id.clone()),
        member_epoch: LEAVING,
        ..ShareGroupHeartbeatResponse::default()
    })
}

/// Handles the heartbeat of a member that joins or stays.
fn join_or_update(
    groups: &mut BTreeMap<Str, Group>,
    call: &GroupCall,
    request: &ShareGroupHeartbeatRequest,
    view: &TopicsView<'_>,
    cx: &mut GroupContext<'_>,
) -> Result<ShareGroupHeartbeatResponse, HeartbeatError> {
    let joins = request.member_epoch == JOINING;
    let present = groups.get(&request.group_id);
    let share = present.and_then(Group::share);
    if share.is_none() && (present.is_some() || !joins) {
        return Err(ErrorCode::GROUP_ID_NOT_FOUND.into());
    }
    let empty_group = ShareGroup::new(Str::EMPTY, cx.memory.new_account());
    let existing = &share.unwrap_or(&empty_group).base;
    let before = existing.members.get(&request.member_id);
    match before {
        None if !joins => return Err(unknown_member(&request.group_id, &request.member_id)),
        None if existing.members.len() >= cx.config.share.size_max => {
            return Err(ErrorCode::GROUP_MAX_SIZE_REACHED.into());
        }
        None => {}
        Some(member) => check_epoch(&member.current, request.member_epoch)?,
    }
    let consumer_request = ConsumerGroupHeartbeatRequest {
        group_id: request.group_id.clone(),
        member_id: request.member_id.clone(),
        member_epoch: request.member_epoch,
        rack_id: request.rack_id.clone(),
        subscribed_topic_names: request.subscribed_topic_names.clone(),
        rebalance_timeout_ms: -1,
        ..ConsumerGroupHeartbeatRequest::default()
    };
    let (profile, changes) = existing.updated_profile(
        before.map(|member| &member.profile),
        call,
        &consumer_request,
        None,
    )?;
    let sender = match before {
        Some(_) => HeartbeatSender::Existing,
        None => HeartbeatSender::New,
    };
    let group_id = present.map_or_else(|| request.group_id.detached(), |group| group.id.clone());
    let member_id = request.member_id.detached();
    let record = match changes.profile {
        true => {
            let record = records::member(
                GroupKind::Share,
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
    let group = groups.entry(group_id.clone()).or_insert_with(|| Group {
        members: GroupMembers::Share(Box::new(ShareGroup::new(
            group_id.clone(),
            cx.memory.new_account(),
        ))),
        ..Group::empty(group_id.clone(), None, &cx.memory.groups)
    });
    let share = group.share_mut().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
    share.base.times = view.times;
    if let Some(record) = record {
        cx.outbox.record(record);
        share.base.change_member(&member_id, &sender, profile, cx);
        share.complete_as_of = share.complete_as_of.filter(|_| !changes.subscription);
    }
    share.base.renew_session(&member_id, cx);
    let (assignment_changed, initializes) = share.advance(&member_id, changes, view, cx)?;
    let has_topic_names = request.subscribed_topic_names.is_some();
    let response = share
        .base
        .respond(&member_id, joins || has_topic_names || assignment_changed);
    let waits = initializes || share.base.epochs.is_assignment_stale();
    let interval_ms = response.heartbeat_interval_ms;
    Ok(ShareGroupHeartbeatResponse {
        member_id: response.member_id,
        member_epoch: response.member_epoch,
        heartbeat_interval_ms: if waits {
            interval_ms.min(SOON_MS)
        } else {
            interval_ms
        },
        assignment: response.assignment.map(|assignment| Assignment {
            topic_partitions: assignment
                .topic_partitions
                .into_iter()
                .map(|topic| TopicPartitions {
                    topic_id: topic.topic_id,
                    partitions: topic.partitions,
                })
                .collect(),
        }),
        ..ShareGroupHeartbeatResponse::default()
    })
}

impl ShareGroup {
    /// Applies changes of topics and subscriptions, and gives the member its target assignment. Returns whether its
    /// partitions have changed, and whether other partitions are being initialized.
    fn advance(
        &mut self,
        member_id: &Str,
        changes: MemberChanges,
        view: &TopicsView<'_>,
        cx: &mut GroupContext<'_>,
    ) -> Result<(bool, bool), ErrorCode> {
        let (epoch, count_before) = (self.base.epochs.group, self.states.count());
        let topics = view.topics;
        let readable = InitializedTopics {
            topics,
            states: &self.states,
        };
        self.base.update_epoch(
            changes.group,
            &TopicsView {
                topics: &readable,
                ..*view
            },
            cx,
        );
        let initializes = self.initialize(topics, view.changes.count(), cx);
        if self.states.count() > count_before && self.base.epochs.group == self.base.epochs.assignment {
            // As in Kafka, new partitions begin an epoch even before they can be assigned.
            self.base.raise_epoch(cx);
        }
        let readable = InitializedTopics {
            topics,
            states: &self.states,
        };
        self.base.assign_by(|base, _| new_targets(base, &readable), cx)?;
        // In a share group, members need not give up a partition before others get it.
        let owned = BTreeSet::new();
        // The member loses the partitions of a deleted topic without waiting for the next assignment.
        let may_lose = changes.subscription || self.base.epochs.group > epoch;
        let view = &TopicsView {
            topics: &readable,
            ..*view
        };
        let assignment_changed = self.base.reconcile(member_id, Some(&owned), may_lose, view, cx);
        Ok((assignment_changed, initializes))
    }
}

/// Checks the epoch that a member has sent. The member may have missed the response with its current epoch.
fn check_epoch(current: &CurrentAssignment, epoch: i32) -> Result<(), HeartbeatError> {
    if [JOINING, current.epoch, current.previous_epoch].contains(&epoch) {
        return Ok(());
    }
    Err(wrong_epoch(SHARE, current.epoch, epoch))
}
