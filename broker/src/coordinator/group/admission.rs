//! Keeps new groups and new members out while they can borrow no more memory. Present members go on.

use klamm_protocol::{ErrorCode, Str};

use super::consumer::GroupMemory;
use super::heartbeat::JOINING;
use super::interface::{GroupRequest, GroupResponse};
use super::partition::GroupPartition;
use super::state::{Group, GroupMembers};

/// A request that may add a member, and with it a group.
pub(super) struct JoinAttempt<'a> {
    pub group_id: &'a Str,
    member_id: &'a Str,
    instance_id: Option<&'a str>,
    /// An empty response of the request's API.
    response: GroupResponse,
}

impl<'a> JoinAttempt<'a> {
    pub(crate) fn from_request(request: &'a GroupRequest) -> Option<JoinAttempt<'a>> {
        Some(match request {
            GroupRequest::JoinGroup(request) if request.member_id.is_empty() => JoinAttempt {
                group_id: &request.group_id,
                member_id: &request.member_id,
                instance_id: request.group_instance_id.as_deref(),
                response: GroupResponse::JoinGroup(Default::default()),
            },
            GroupRequest::ConsumerGroupHeartbeat(request) if request.member_epoch == JOINING => JoinAttempt {
                group_id: &request.group_id,
                member_id: &request.member_id,
                instance_id: request.instance_id.as_deref(),
                response: GroupResponse::ConsumerGroupHeartbeat(Default::default()),
            },
            GroupRequest::ShareGroupHeartbeat(request) if request.member_epoch == JOINING => JoinAttempt {
                group_id: &request.group_id,
                member_id: &request.member_id,
                instance_id: None,
                response: GroupResponse::ShareGroupHeartbeat(Default::default()),
            },
            GroupRequest::StreamsGroupHeartbeat(request) if request.member_epoch == JOINING => JoinAttempt {
                group_id: &request.group_id,
                member_id: &request.member_id,
                instance_id: request.instance_id.as_deref(),
                response: GroupResponse::StreamsGroupHeartbeat(Default::default()),
            },
            _ => return None,
        })
    }

    /// The response to the request, if there is no memory for it.
    pub(crate) fn into_refusal(
        mut self,
        partition: &GroupPartition,
        memory: &GroupMemory,
        is_service: bool,
    ) -> Option<GroupResponse> {
        let is_admitted = match partition.groups.get(self.group_id) {
            None => memory.groups.admits_entry(is_service) && memory.members.admits_entry(is_service),
            // The reserve lets an application restart while new groups fill the share.
            Some(group) => {
                !memory.members.is_overdrawn()
                    || partition.has_session(self.group_id, self.member_id)
                    || self.instance_id.is_some_and(|id| has_static_member(group, id))
            }
        };
        if is_admitted {
            return None;
        }
        tracing::warn!(group = %self.group_id, "refused a new member for lack of memory: delete unused groups, or raise klamm.memory.bytes");
        refuse_for_memory(&mut self.response);
        Some(self.response)
    }
}

/// Turns a response into a refusal, with its cause if the API has a message. JoinGroup has none.
pub(super) fn refuse_for_memory(response: &mut GroupResponse) {
    response.refuse(ErrorCode::GROUP_MAX_SIZE_REACHED);
    let message = match response {
        GroupResponse::ConsumerGroupHeartbeat(response) => &mut response.error_message,
        GroupResponse::ShareGroupHeartbeat(response) => &mut response.error_message,
        GroupResponse::StreamsGroupHeartbeat(response) => &mut response.error_message,
        GroupResponse::AlterShareGroupOffsets(response) => &mut response.error_message,
        _ => return,
    };
    *message = Some(Str::from_static(
        "The broker has no memory for further groups or members. Delete unused groups, or raise klamm.memory.bytes or the \
         container's memory limit.",
    ));
}

fn has_static_member(group: &Group, instance_id: &str) -> bool {
    match &group.members {
        GroupMembers::Classic(group) => group.static_members.contains_key(instance_id),
        GroupMembers::Consumer(group) => group.static_members.get(instance_id).is_some(),
        GroupMembers::Streams(group) => group.static_members.get(instance_id).is_some(),
        GroupMembers::Share(_) => false,
    }
}
