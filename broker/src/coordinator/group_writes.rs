//! A small request can make a group write large records again: a member's subscription, an assignment, the partitions of
//! a share group. The request's connection pays for that with a pause. An error would hit the group's other members too.

use std::collections::BTreeMap;

use super::group::GroupRequest;
use crate::allowance::Allowance;
use crate::connection::Caller;
use crate::context::Context;
use crate::{ConnectionId, Effect};

/// A request may make a group write this many times its bytes for free.
const TIMES_SENT: usize = 16;

/// The longest pause after one request. It is shorter than a member's session.
const PAUSE_MS_MAX: u64 = 5_000;

/// See the module.
#[derive(Default)]
pub(super) struct GroupWrites {
    /// The connection and the bytes of a request whose records are not appended yet.
    cause: Option<(ConnectionId, usize)>,
    /// Only connections that have had an excess.
    allowances: BTreeMap<ConnectionId, Allowance>,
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
        let Some((connection, sent)) = self.cause.take() else {
            return;
        };
        let excess = Allowance::excess(written, TIMES_SENT * sent);
        if excess == 0 {
            return;
        }
        let now_ms = cx.now.elapsed_ms;
        let allowance = self.allowances.entry(connection).or_default();
        allowance.charge(now_ms, excess);
        if allowance.next_ms() > now_ms {
            cx.push(Effect::Throttle(
                connection,
                allowance.next_ms().min(now_ms + PAUSE_MS_MAX),
            ));
        }
    }

    pub fn disconnect(&mut self, connection: ConnectionId) {
        self.allowances.remove(&connection);
    }
}
