//! The time limits of members, and their removal.

use klamm_protocol::Str;

use super::super::context::GroupContext;
use super::super::heartbeat::AWAY;
use super::reconcile::MemberState;
use super::records::Kind;
use super::{ConsumerGroup, Holding, Member, records};

impl ConsumerGroup {
    /// Starts the member's session again.
    pub(in crate::coordinator::group) fn renew_session(&self, member_id: &Str, cx: &mut GroupContext<'_>) {
        let member = self.members.get(member_id);
        let side = member.and_then(|member| member.profile.classic.as_ref());
        let timeout_ms = side.map_or(self.times.session_timeout_ms, |side| side.session_timeout_ms);
        cx.renew_session(&self.id, member_id, timeout_ms);
    }

    /// Starts the time limit in which a member has to give up partitions.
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
    pub(in crate::coordinator::group) fn start(&mut self, cx: &mut GroupContext<'_>) {
        self.times = match self.kind {
            Kind::Consumer => cx.config.consumer.times,
            Kind::Share => cx.config.share.times,
        };
        self.subscriptions.clear();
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
        for resolved in self.patterns.values() {
            self.kept.add(&resolved.topics);
        }
        if self.epoch > self.assignment_epoch {
            // A crash may have come between two records of an assignment.
            self.assigned_at_ms = 0;
        }
    }

    // ---- leaving

    /// A static member leaves temporarily: its partitions are kept until its session expires.
    pub(super) fn leave_temporarily(&mut self, member_id: &Str, cx: &mut GroupContext<'_>) {
        let Some(member) = self
            .members
            .get(member_id)
            .filter(|member| member.holding.epoch != AWAY)
        else {
            return;
        };
        let away = Holding {
            epoch: AWAY,
            previous_epoch: member.holding.epoch,
            assigned: member.holding.assigned.keys().map(|place| (*place, 0)).collect(),
            ..Holding::default()
        };
        self.time_revocation(member_id, &away, 0, cx);
        cx.outbox.record_or_fail(records::current(
            self.kind,
            cx.now.unix_ms,
            &self.id,
            member_id,
            Some(&away),
        ));
        self.hold(member_id, away);
    }

    /// Removes members. Their partitions go to others in the next assignment.
    pub(in crate::coordinator::group) fn remove_members(
        &mut self,
        member_ids: &[Str],
        cx: &mut GroupContext<'_>,
    ) {
        for member_id in member_ids {
            let left = self.forget_member(member_id, cx);
            self.kept
                .reserve(left.map_or(0, |member| member.target.len()) * super::PARTITION_BYTES);
        }
        self.forget_patterns(cx);
        self.raise_epoch(cx);
        if self.members.is_empty() {
            self.kept.release();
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
