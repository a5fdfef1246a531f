//! [`StateTask`]: the purpose of a group's request to the share coordinator.

use klamm_protocol::messages::alter_share_group_offsets::AlterShareGroupOffsetsResponse;
use klamm_protocol::messages::delete_groups::DeletableGroupResult;
use klamm_protocol::messages::delete_share_group_offsets::DeleteShareGroupOffsetsResponse;
use klamm_protocol::messages::describe_share_group_offsets::DescribeShareGroupOffsetsResponseGroup;
use klamm_protocol::{ErrorCode, Str};

use super::interface::{GroupReply, GroupResponse, GroupResponsePart, WaitingMember};
use crate::RequestId;

/// The purpose of a request to the share coordinator, and the request that gets the result.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum StateTask {
    /// Initialize partitions that members subscribe to.
    Initialize,
    /// Delete the group, for this part of a response.
    DeleteGroup(RequestId, usize),
    /// Delete the group's progress in topics.
    DeleteOffsets(WaitingMember, DeleteShareGroupOffsetsResponse),
    /// Set the group's offsets.
    AlterOffsets(WaitingMember, AlterShareGroupOffsetsResponse),
    /// Describe the group's offsets for an administrator.
    DescribeOffsets(RequestId, usize, DescribeShareGroupOffsetsResponseGroup),
}

impl StateTask {
    /// The error response for the request that waits for this task; `None` if there is no such request.
    pub(crate) fn refused(self, group_id: &Str, error: ErrorCode) -> Option<GroupReply> {
        let mut reply = match self {
            StateTask::Initialize => return None,
            StateTask::DeleteGroup(id, slot) => {
                let result = DeletableGroupResult {
                    group_id: group_id.clone(),
                    ..DeletableGroupResult::default()
                };
                GroupReply::Part(id, slot, GroupResponsePart::Deleted(result))
            }
            StateTask::DeleteOffsets(to, response) => {
                GroupReply::Whole(to, GroupResponse::DeleteShareGroupOffsets(response))
            }
            StateTask::AlterOffsets(to, response) => {
                GroupReply::Whole(to, GroupResponse::AlterShareGroupOffsets(response))
            }
            StateTask::DescribeOffsets(id, slot, response) => {
                GroupReply::Part(id, slot, GroupResponsePart::DescribedShareOffsets(response))
            }
        };
        reply.refuse(error);
        Some(reply)
    }
}
