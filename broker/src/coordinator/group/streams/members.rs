//! Applies changes to members: sets their timers, writes their records, and removes them.

use klamm_protocol::Str;

use super::super::context::GroupContext;
use super::reconcile::OwnedTask;
use super::{CurrentAssignment, StreamsGroup, StreamsMember, records};

impl StreamsGroup {
    /// Restarts the member's session timer.
    pub(super) fn renew_session(&self, member_id: &Str, cx: &mut GroupContext<'_>) {
        cx.renew_session(&self.id, member_id, self.times.session_timeout_ms);
    }

    /// Gives a member its next assignment, and starts the timer for the tasks that it has to revoke.
    pub(super) fn apply_assignment(
        &mut self,
        member_id: &Str,
        next: CurrentAssignment,
        cx: &mut GroupContext<'_>,
    ) {
        let member = &self.members[member_id];
        debug_assert!(
            (next
                .assigned
                .keys()
                .filter(|task| next.runs(task) && !member.current.runs(task)))
            .flat_map(|task| self
                .task_members
                .get(task)
                .into_iter()
                .flatten()
                .map(move |id| (task, id)))
            .all(|(task, id)| !self.members[id].current.runs(task)),
            "a member begins to run a task only after all others have given it up"
        );
        let timeout_ms = member.profile.rebalance_timeout_ms;
        cx.set_revocation_timer(&self.id, member_id, next.revocation_ms(timeout_ms));
        let record = records::current(cx.now.unix_ms, &self.id, member_id, Some(&next));
        cx.outbox.record_or_fail(record);
        self.set_assignment(member_id, next);
    }

    /// Starts the sessions of all members after the group was loaded.
    pub(crate) fn start(&mut self, cx: &mut GroupContext<'_>) {
        self.times = cx.config.streams.times;
        self.endpoint_epoch = first_endpoint_epoch(cx);
        // A member without a record of its fields has left, or never joined.
        let members = std::mem::take(&mut self.members).into_iter();
        for (member_id, member) in members.filter(|(_, member)| !member.profile.client_host.is_empty()) {
            let revocation_ms = member.current.revocation_ms(member.profile.rebalance_timeout_ms);
            cx.set_revocation_timer(&self.id, &member_id, revocation_ms);
            self.insert_member(&member_id, member);
            self.renew_session(&member_id, cx);
        }
        self.epochs.on_loaded();
    }

    // ---- leaving

    /// Lets a static member leave temporarily. It keeps its tasks until its session expires.
    pub(super) fn leave_temporarily(&mut self, member_id: &Str, cx: &mut GroupContext<'_>) {
        let current = self.members.get(member_id).map(|member| &member.current);
        if let Some(away) =
            current.and_then(|now| now.left_temporarily(|task| OwnedTask { since: 0, ..*task }))
        {
            self.apply_assignment(member_id, away, cx);
        }
    }

    /// Removes a member whose session or revocation timer has fired.
    pub(crate) fn on_timer(&mut self, member_id: &Str, cx: &mut GroupContext<'_>) {
        if self.members.contains_key(member_id) {
            tracing::info!(group = %self.id, member = %member_id, "member of a streams group failed: its time is up");
            self.remove_member(member_id, cx);
        }
    }

    /// Removes a member. Its tasks go to others in the next assignment.
    pub(super) fn remove_member(&mut self, member_id: &Str, cx: &mut GroupContext<'_>) {
        let member = self.remove_member_state(member_id, cx);
        self.memory
            .reserve(member.as_ref().map_or(0, |member| member.target.len()) * super::TASK_BYTES);
        if member.is_some_and(|member| member.profile.endpoint.is_some()) {
            self.endpoint_epoch = self.endpoint_epoch.wrapping_add(1);
        }
        self.raise_epoch(cx);
        if self.members.is_empty() {
            self.epochs.on_empty(&mut self.memory);
            self.stopped_by = None;
            self.delayed_until_ms = 0;
            self.write_assignment_epoch(cx);
        }
    }

    /// Removes a member and its records.
    pub(super) fn remove_member_state(
        &mut self,
        member_id: &Str,
        cx: &mut GroupContext<'_>,
    ) -> Option<StreamsMember> {
        cx.remove_member_state(&self.id, member_id);
        self.write_member_tombstones(member_id, cx);
        self.take(member_id)
    }
}

/// The first epoch of endpoints after loading. It starts from the time in seconds, so it differs from any
/// epoch that members still have.
fn first_endpoint_epoch(cx: &GroupContext<'_>) -> i32 {
    i32::try_from(cx.now.unix_ms / 1_000 % i64::from(i32::MAX)).unwrap_or(0)
}
