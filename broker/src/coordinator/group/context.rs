//! The parts of a coordinator partition that its groups may use.

use klamm_protocol::messages::join_group::JoinGroupResponse;
use klamm_protocol::messages::sync_group::SyncGroupResponse;
use klamm_protocol::{ErrorCode, Str};

use super::super::outbox::{CoordinatorRecord, Outbox};
use super::config::GroupCoordinatorConfig;
use super::consumer::GroupMemory;
use super::interface::{GroupReply, GroupResponse, WaitingMember, refused_join};
use super::timers::{GroupTimer, GroupTimers};
use crate::Now;

pub(super) struct GroupContext<'a> {
    pub now: Now,
    pub config: &'a GroupCoordinatorConfig,
    pub timers: &'a mut GroupTimers,
    pub outbox: &'a mut Outbox<GroupReply>,
    /// The number of offset commits so far, in the order of the log.
    pub commits: &'a mut u64,
    /// The memory that all groups use.
    pub memory: &'a GroupMemory,
}

impl GroupContext<'_> {
    /// Returns the record, unless it could not be encoded or is too large for a batch.
    pub(crate) fn record_if_fits<E>(
        &self,
        record: Result<CoordinatorRecord, E>,
    ) -> Option<CoordinatorRecord> {
        record
            .ok()
            .filter(|record| record.fits(self.config.batch_bytes_max))
    }

    pub(crate) fn respond(&mut self, to: WaitingMember, response: GroupResponse) {
        self.outbox.reply(GroupReply::Whole(to, response));
    }

    pub(crate) fn respond_to_join(&mut self, to: WaitingMember, response: JoinGroupResponse) {
        self.respond(to, GroupResponse::JoinGroup(response));
    }

    pub(crate) fn refuse_join(&mut self, to: WaitingMember, member_id: Str, error: ErrorCode) {
        self.respond_to_join(to, refused_join(member_id, error));
    }

    pub(crate) fn respond_to_sync(
        &mut self,
        to: WaitingMember,
        error_code: ErrorCode,
        response: SyncGroupResponse,
    ) {
        self.respond(
            to,
            GroupResponse::SyncGroup(SyncGroupResponse {
                error_code,
                ..response
            }),
        );
    }

    pub(crate) fn refuse_sync(&mut self, to: WaitingMember, error: ErrorCode) {
        self.respond_to_sync(to, error, SyncGroupResponse::default());
    }

    fn deadline_ms(&self, after_ms: u64) -> u64 {
        self.now.elapsed_ms.saturating_add(after_ms)
    }

    /// Sets a timer that fires after this time.
    pub(crate) fn set(&mut self, timer: GroupTimer, after_ms: u64) {
        let deadline_ms = self.deadline_ms(after_ms);
        self.timers.set(timer, deadline_ms);
    }

    /// Restarts a member's session timer.
    pub(crate) fn renew_session(&mut self, group: &Str, member: &Str, timeout_ms: i32) {
        let (group, member) = (group.clone(), member.clone());
        self.set(
            GroupTimer::Session { group, member },
            u64::try_from(timeout_ms).unwrap_or(0),
        );
    }

    /// Starts or cancels the timer within which a member has to revoke partitions or tasks.
    pub(crate) fn set_revocation_timer(&mut self, group: &Str, member: &Str, timeout_ms: Option<i32>) {
        let (group, member) = (group.clone(), member.clone());
        let timer = GroupTimer::Revocation { group, member };
        match timeout_ms {
            Some(timeout_ms) => self.set(timer, u64::try_from(timeout_ms).unwrap_or(0)),
            None => self.timers.cancel(&timer),
        }
    }

    /// Cancels the timers of a member that was removed.
    pub(crate) fn remove_member_state(&mut self, group: &Str, member: &Str) {
        self.set_revocation_timer(group, member, None);
        let (group, member) = (group.clone(), member.clone());
        self.timers.cancel(&GroupTimer::Session { group, member });
    }
}
