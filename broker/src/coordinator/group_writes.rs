//! Throttles connections whose small requests make a group rewrite large records: a member's subscription, an
//! assignment, or the partitions of a share group. The broker pauses the request's connection, because an error would
//! also hit the group's other members.

use super::group::GroupRequest;
use crate::base::limits::GROUP_WRITES_TIMES_SENT;
use crate::connection::Caller;
use crate::context::Context;

/// Attributes the bytes that groups append to the request that caused them.
#[derive(Default)]
pub(super) struct GroupWrites {
    /// The sender of a request whose records are not appended yet.
    cause: Option<Caller>,
}

impl GroupWrites {
    /// Remembers the sender of a request that may make a group rewrite large records. Other requests are not throttled:
    /// they write one record for each offset or group that they commit or delete.
    pub(crate) fn note(&mut self, caller: &Caller, request: &GroupRequest) {
        let may_rewrite = matches!(
            request,
            GroupRequest::JoinGroup(_)
                | GroupRequest::SyncGroup(_)
                | GroupRequest::LeaveGroup(_)
                | GroupRequest::ConsumerGroupHeartbeat(_)
                | GroupRequest::ShareGroupHeartbeat(_)
                | GroupRequest::StreamsGroupHeartbeat(_)
                | GroupRequest::AlterShareGroupOffsets(_)
                | GroupRequest::DeleteShareGroupOffsets(_)
        );
        self.cause = may_rewrite.then(|| caller.clone());
    }

    /// Charges the bytes that the groups have appended to the sender that `note` remembered, if there is one.
    pub(crate) fn charge(&mut self, cx: &mut Context, written: usize) {
        if let Some(caller) = self.cause.take() {
            cx.charge_write(&caller, written, GROUP_WRITES_TIMES_SENT);
        }
    }
}
