//! A small request can make a group write large records again: a member's subscription, an assignment, the partitions of
//! a share group. The request's connection pays for that with a pause. An error would hit the group's other members too.

use super::group::GroupRequest;
use crate::ConnectionId;
use crate::connection::Caller;
use crate::context::Context;

/// A request may make a group write this many times its bytes for free.
const TIMES_SENT: usize = 16;

/// See the module.
#[derive(Default)]
pub(super) struct GroupWrites {
    /// The connection and the bytes of a request whose records are not appended yet.
    cause: Option<(ConnectionId, usize)>,
}

impl GroupWrites {
    /// Notes a request that may make a group write large records again. Other requests pay nothing: they write one record
    /// for each thing that they commit or delete.
    pub fn note(&mut self, caller: &Caller, request: &GroupRequest) {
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
        self.cause = may_rewrite.then_some((caller.id.connection, caller.bytes));
    }

    /// The groups have appended this many bytes. Without a noted request, nobody pays.
    pub fn charge(&mut self, cx: &mut Context, written: usize) {
        if let Some((connection, sent)) = self.cause.take() {
            cx.charge_write(connection, written, TIMES_SENT * sent);
        }
    }
}
