//! The time limits of members, and their removal.

use klamm_protocol::Str;

use super::super::context::GroupContext;
use super::super::heartbeat::AWAY;
use super::reconcile::OwnedTask;
use super::{Holding, Member, MemberState, StreamsGroup, records};

impl StreamsGroup {
    /// Starts the member's session again.
    pub(super) fn renew_session(&self, member_id: &Str, cx: &mut GroupContext<'_>) {
        cx.renew_session(&self.id, member_id, self.times.session_timeout_ms);
    }

    /// Starts the time limit in which a member has to give up tasks.
    pub(super) fn time_revocation(
        &self,
        member_id: &Str,
        next: &Holding,
        timeout_ms: i32,
        cx: &mut GroupContext<'_>,
    ) {
        let must_revoke = next.state == MemberState::Unrevoked;
        cx.time_revocation(&self.id, member_id, must_revoke.then_some(timeout_ms));
    }

    /// The group was loaded: starts the sessions of all members.
    pub fn start(&mut self, cx: &mut GroupContext<'_>) {
        self.times = cx.config.streams.times;
        self.endpoint_epoch = first_endpoint_epoch(cx);
        // A member without a record of its fields has left, or never joined.
        let members = std::mem::take(&mut self.members);
        for (member_id, member) in members {
            if member.profile.client_host.is_empty() {
                continue;
            }
            self.put(&member_id, member);
            self.renew_session(&member_id, cx);
            let member = &self.members[&member_id];
            let timeout_ms = member.profile.rebalance_timeout_ms;
            self.time_revocation(&member_id, &member.holding, timeout_ms, cx);
        }
        if self.epoch > self.assignment_epoch {
            // A crash may have come between two records of an assignment.
            self.assigned_at_ms = 0;
        }
    }

    // ---- leaving

    /// A static member leaves temporarily: its tasks are kept until its session expires.
    pub(super) fn leave_temporarily(&mut self, member_id: &Str, cx: &mut GroupContext<'_>) {
        let Some(member) = self
            .members
            .get(member_id)
            .filter(|member| member.holding.epoch != AWAY)
        else {
            return;
        };
        let assigned = member.holding.assigned.iter();
        let away = Holding {
            epoch: AWAY,
            previous_epoch: member.holding.epoch,
            assigned: assigned
                .map(|(task, held)| (task.clone(), OwnedTask { since: 0, ..*held }))
                .collect(),
            ..Holding::default()
        };
        self.time_revocation(member_id, &away, 0, cx);
        let record = records::current(cx.now.unix_ms, &self.id, member_id, Some(&away));
        cx.outbox.record_or_fail(record);
        self.hold(member_id, away);
    }

    /// A member's time is up.
    pub fn time_is_up(&mut self, member_id: &Str, cx: &mut GroupContext<'_>) {
        if self.members.contains_key(member_id) {
            tracing::info!(group = %self.id, member = %member_id, "member of a streams group failed: its time is up");
            self.remove_member(member_id, cx);
        }
    }

    /// Removes a member. Its tasks go to others in the next assignment.
    pub(super) fn remove_member(&mut self, member_id: &Str, cx: &mut GroupContext<'_>) {
        let member = self.forget_member(member_id, cx);
        self.kept
            .reserve(member.as_ref().map_or(0, |member| member.target.len()) * super::TASK_BYTES);
        if member.is_some_and(|member| member.profile.endpoint.is_some()) {
            self.endpoint_epoch = self.endpoint_epoch.wrapping_add(1);
        }
        self.raise_epoch(cx);
        if self.members.is_empty() {
            self.kept.release();
            self.stopped_by = None;
            self.delayed_until_ms = 0;
            self.assignment_epoch = self.epoch;
            self.assigned_at_ms = 0;
            self.write_assignment_epoch(cx);
        }
    }

    /// Removes a member and its records.
    pub(super) fn forget_member(&mut self, member_id: &Str, cx: &mut GroupContext<'_>) -> Option<Member> {
        cx.forget_member(&self.id, member_id);
        self.write_member_tombstones(member_id, cx);
        self.take(member_id)
    }
}

/// The first epoch of endpoints after loading. It starts from the time in seconds, so it differs from any
/// epoch that members still have.
fn first_endpoint_epoch(cx: &GroupContext<'_>) -> i32 {
    i32::try_from(cx.now.unix_ms / 1_000 % i64::from(i32::MAX)).unwrap_or(0)
}
