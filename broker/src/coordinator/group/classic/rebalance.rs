//! Moves a group from state to state. Kafka: `GroupMetadataManager`, its classic half.
//!
//! ```text
//!          first member joins            all members joined, or time is up
//!  Empty ────────────────────► Preparing ────────────────────────► Completing ──► Stable
//!    ▲                         Rebalance ◄─────────────────────── Rebalance       │
//!    │  no member is left         │   ▲     a member joins, leaves or fails       │
//!    └────────────────────────────┘   └───────────────────────────────────────────┘
//! ```
//! The step from Completing to Stable is the leader's SyncGroup with the assignment.

use bytes::Bytes;
use klamm_protocol::messages::join_group::{JoinGroupResponse, JoinGroupResponseMember};
use klamm_protocol::messages::sync_group::SyncGroupResponse;
use klamm_protocol::{ErrorCode, Str};

use super::super::context::GroupContext;
use super::super::records;
use super::super::timers::GroupTimer;
use super::{ClassicGroup, ClassicGroupState, ClassicMember, InitialDelay};
use crate::base::limits::{ABSENT_BYTES_FREE, ABSENT_TIMES_JOINED};

/// The least time that members get for their SyncGroup. Some clients send a rebalance timeout of 0. With Kafka, their
/// SyncGroup races with the coordinator's timer.
const SYNC_MS_MIN: u64 = 100;

impl ClassicGroup {
    /// Writes the group's record.
    pub(crate) fn store(&mut self, cx: &mut GroupContext<'_>) {
        let now_ms = cx.now.unix_ms;
        cx.outbox
            .record_or_fail(records::group_record(now_ms, &self.id, &self.to_record()));
        self.delete_returned_records(cx);
    }

    /// Deletes the records of single returned members, which are obsolete once the whole group is written.
    fn delete_returned_records(&mut self, cx: &mut GroupContext<'_>) {
        for instance in std::mem::take(&mut self.returned) {
            let record = records::returned_record(cx.now.unix_ms, &self.id, &instance, None);
            cx.outbox.record_or_fail(record);
        }
    }

    /// Writes the record of a static member that has come back. The rest of the group is unchanged.
    pub(crate) fn store_returned(&mut self, instance: Str, member_id: &Str, cx: &mut GroupContext<'_>) {
        let value = self.to_record_of(member_id);
        let record = records::returned_record(cx.now.unix_ms, &self.id, &instance, Some(&value));
        cx.outbox.record_or_fail(record);
        self.returned.insert(instance);
    }

    fn enter(&mut self, state: ClassicGroupState, cx: &GroupContext<'_>) {
        use ClassicGroupState::{CompletingRebalance, Empty, PreparingRebalance, Stable};
        debug_assert!(
            matches!(
                (self.state, state),
                (_, PreparingRebalance)
                    | (PreparingRebalance, Empty | CompletingRebalance)
                    | (CompletingRebalance, Stable)
            ),
            "a generation begins after the join phase, and gets one assignment: {:?} to {state:?}",
            self.state
        );
        self.state = state;
        if state == Empty {
            // An emptied map keeps its last node, and an empty group stays for a week.
            self.members.clear();
            self.joins.clear();
            self.syncs.clear();
            self.pending_syncs.clear();
        }
        self.state_since_ms = Some(cx.now.unix_ms);
    }

    /// Restarts the session timer of a member that has shown that it is alive.
    pub(crate) fn renew_session(&self, member_id: &Str, cx: &mut GroupContext<'_>) {
        let timeout_ms = self
            .members
            .get(member_id)
            .map_or(0, |member| member.session_timeout_ms);
        self.set_session(member_id, u64::try_from(timeout_ms).unwrap_or(0), cx);
    }

    /// Sets the session timer: the member is removed unless it shows within this time that it is alive.
    pub(crate) fn set_session(&self, member_id: &Str, timeout_ms: u64, cx: &mut GroupContext<'_>) {
        cx.set(
            GroupTimer::Session {
                group: self.id.clone(),
                member: member_id.clone(),
            },
            timeout_ms,
        );
    }

    /// Removes a member, and fails its waiting requests. It may join again.
    pub(crate) fn expel(&mut self, member_id: &Str, cx: &mut GroupContext<'_>) {
        cx.timers.cancel(&GroupTimer::Session {
            group: self.id.clone(),
            member: member_id.clone(),
        });
        if let Some(waiter) = self.joins.remove(member_id) {
            cx.refuse_join(waiter, Str::EMPTY, ErrorCode::UNKNOWN_MEMBER_ID);
        }
        for waiter in self.remove(member_id) {
            cx.refuse_sync(waiter, ErrorCode::UNKNOWN_MEMBER_ID);
        }
    }

    /// Reacts to a change of members or subscriptions: starts a rebalance, or completes the join phase of the current
    /// one if all members have joined.
    pub(crate) fn rebalance(&mut self, cx: &mut GroupContext<'_>) {
        match self.state {
            ClassicGroupState::PreparingRebalance => self.complete_join_if_ready(cx),
            ClassicGroupState::Empty | ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable => {
                self.prepare_rebalance(cx)
            }
        }
    }

    /// Starts a rebalance: all members have to join again.
    pub(crate) fn prepare_rebalance(&mut self, cx: &mut GroupContext<'_>) {
        if self.state == ClassicGroupState::CompletingRebalance {
            self.fail_assignment(ErrorCode::REBALANCE_IN_PROGRESS, cx);
        }
        self.pending_syncs.clear();
        cx.timers.cancel(&GroupTimer::Sync(self.id.clone()));
        if self.state == ClassicGroupState::Empty {
            // The first members often join at about the same time. A short delay saves a rebalance for each of them.
            let delay_ms = cx.config.initial_rebalance_delay_ms;
            let remaining_ms = self.rebalance_timeout_ms().saturating_sub(delay_ms);
            self.initial_delay = Some(InitialDelay {
                delay_ms,
                remaining_ms,
            });
            self.enter(ClassicGroupState::PreparingRebalance, cx);
            cx.set(GroupTimer::Join(self.id.clone()), delay_ms);
        } else {
            self.enter(ClassicGroupState::PreparingRebalance, cx);
            if self.have_all_joined() {
                self.complete_join(cx);
            } else {
                cx.set(GroupTimer::Join(self.id.clone()), self.rebalance_timeout_ms());
            }
        }
    }

    /// Completes the join phase if all members have joined. The first rebalance of a group always takes its whole
    /// delay.
    pub(crate) fn complete_join_if_ready(&mut self, cx: &mut GroupContext<'_>) {
        let waits = self.state == ClassicGroupState::PreparingRebalance && self.initial_delay.is_none();
        let timer = GroupTimer::Join(self.id.clone());
        if waits && self.have_all_joined() {
            self.complete_join(cx);
        } else if waits && !self.joins.is_empty() && !cx.timers.is_set(&timer) {
            // The time was up before any member had joined.
            cx.set(timer, self.rebalance_timeout_ms());
        }
    }

    /// Fails all waiting requests with a retriable error, because the group is being upgraded to the consumer protocol.
    pub(crate) fn dissolve(&mut self, cx: &mut GroupContext<'_>) {
        for (member_id, waiter) in std::mem::take(&mut self.joins) {
            cx.refuse_join(waiter, member_id, ErrorCode::REBALANCE_IN_PROGRESS);
        }
        for waiter in std::mem::take(&mut self.syncs).into_values() {
            cx.refuse_sync(waiter, ErrorCode::REBALANCE_IN_PROGRESS);
        }
        cx.timers.cancel(&GroupTimer::Join(self.id.clone()));
        cx.timers.cancel(&GroupTimer::Sync(self.id.clone()));
        self.delete_returned_records(cx);
    }

    /// Starts the sessions of all members after the group was loaded.
    pub(crate) fn start(&mut self, cx: &mut GroupContext<'_>) {
        for member_id in self.members.keys() {
            self.renew_session(member_id, cx);
        }
        // The group was just downgraded from the consumer protocol, and a crash came before its first rebalance.
        let has_nothing = self.members.values().all(|member| member.assignment.is_empty());
        let needs_first_rebalance = self.has_consumers() && !self.members.is_empty() && has_nothing;
        self.was_downgraded = needs_first_rebalance;
        if needs_first_rebalance || self.members.len() > cx.config.group_size_max {
            self.prepare_rebalance(cx);
        }
    }

    /// Removes all members of a group that was just loaded. They join again, and go on at the committed offsets. After a
    /// rebalance, they would first commit their own positions.
    pub(crate) fn expel_all(&mut self, cx: &mut GroupContext<'_>) {
        if self.members.is_empty() {
            return;
        }
        tracing::info!(group = %self.id, "removed all members: their positions may be beyond records that were lost");
        for member_id in Vec::from_iter(self.members.keys().cloned()) {
            self.expel(&member_id, cx);
        }
        self.prepare_rebalance(cx);
    }

    /// Handles a timer of the group that has fired.
    pub(crate) fn on_timer(&mut self, timer: &GroupTimer, cx: &mut GroupContext<'_>) {
        match timer {
            GroupTimer::Session { member, .. } => self.on_session_timeout(member, cx),
            GroupTimer::Join(_) => self.on_join_timeout(cx),
            GroupTimer::Sync(_) => self.on_sync_timeout(cx),
            GroupTimer::Revocation { .. } | GroupTimer::ExpireOffsets => {}
        }
        self.check_invariants();
    }

    /// Handles the end of the join phase's timeout, or of one step of the first rebalance's delay.
    pub(crate) fn on_join_timeout(&mut self, cx: &mut GroupContext<'_>) {
        if self.state != ClassicGroupState::PreparingRebalance {
            return;
        }
        match self.initial_delay {
            Some(InitialDelay {
                delay_ms,
                remaining_ms,
            }) if self.new_member_added && delay_ms > 0 && remaining_ms > 0 => {
                self.new_member_added = false;
                let next = InitialDelay {
                    delay_ms: cx.config.initial_rebalance_delay_ms.min(remaining_ms),
                    remaining_ms: remaining_ms.saturating_sub(delay_ms),
                };
                self.initial_delay = Some(next);
                cx.set(GroupTimer::Join(self.id.clone()), next.delay_ms);
            }
            _ => self.complete_join(cx),
        }
    }

    /// Starts the next generation with the members that have joined. Other dynamic members are removed. Static ones
    /// stay until their session expires, unless they are too large.
    pub(crate) fn complete_join(&mut self, cx: &mut GroupContext<'_>) {
        cx.timers.cancel(&GroupTimer::Join(self.id.clone()));
        let keeps_static = !self.are_absent_too_large();
        let stays = |member: &ClassicMember| keeps_static && member.instance_id.is_some();
        let members = self.members.iter();
        let absent = members.filter(|(id, member)| !self.joins.contains_key(*id) && !stays(member));
        let absent: Vec<Str> = absent.map(|(id, _)| id.clone()).collect();
        for member_id in &absent {
            tracing::info!(group = %self.id, member = %member_id, "removed a member: no JoinGroup within the rebalance timeout");
            self.expel(member_id, cx);
        }
        self.initial_delay = None;
        self.new_member_added = false;
        if self.members.is_empty() {
            self.begin_empty_generation(cx);
        } else if self.elect_joined_leader() {
            self.begin_generation(cx);
        }
        // Otherwise only static members are left, and none has joined. The group waits without a timer, until one joins
        // or their sessions expire: with a rebalance timeout of 0, the timer would be due again at once.
    }

    /// Whether the static members that have not joined are too large to stay. Each generation writes their metadata
    /// again, and sends it to the leader: a small member could otherwise make the broker write megabytes by joining
    /// again.
    fn are_absent_too_large(&self) -> bool {
        let (mut joined, mut absent) = (0, 0);
        for (id, member) in &self.members {
            match (self.joins.contains_key(id), &member.instance_id) {
                (true, _) => joined += id.len() + member.size(),
                (false, Some(_)) => absent += id.len() + member.size(),
                (false, None) => {}
            }
        }
        joined > 0 && absent > ABSENT_BYTES_FREE + ABSENT_TIMES_JOINED * joined
    }

    fn begin_empty_generation(&mut self, cx: &mut GroupContext<'_>) {
        self.generation = self.generation.wrapping_add(1);
        self.was_downgraded = false;
        self.protocol = None;
        self.leader = None;
        self.subscribed_topics = self.read_subscriptions();
        self.pending_syncs.clear();
        self.enter(ClassicGroupState::Empty, cx);
        tracing::info!(group = %self.id, generation = self.generation, "group is empty");
        self.store(cx);
    }

    fn begin_generation(&mut self, cx: &mut GroupContext<'_>) {
        self.generation = self.generation.wrapping_add(1);
        self.protocol = self.select_protocol();
        debug_assert!(self.protocol.is_some(), "the members have a protocol in common");
        debug_assert!(
            (self.members.iter())
                .all(|(id, member)| self.joins.contains_key(id) || member.instance_id.is_some()),
            "only a static member is in a generation that it has not joined"
        );
        debug_assert!(
            self.joins.keys().all(|id| self.members.contains_key(id))
                && self.joins.keys().any(|id| self.is_leader(id)),
            "only members have joined, and one of them leads"
        );
        // A group that is too large for a record never gets its assignment, and reading all its subscriptions would
        // delay other clients.
        let protocol = self.protocol.as_ref();
        let bytes: usize = self
            .members
            .values()
            .map(|member| member.metadata(protocol).len())
            .sum();
        let fits = bytes <= cx.config.batch_bytes_max;
        self.subscribed_topics = fits.then(|| self.read_subscriptions()).flatten();
        self.enter(ClassicGroupState::CompletingRebalance, cx);
        let (generation, members) = (self.generation, self.members.len());
        tracing::info!(group = %self.id, generation, members, "generation begins");
        self.pending_syncs = self.members.keys().cloned().collect();
        for member_id in self.members.keys().cloned().collect::<Vec<_>>() {
            if let Some(waiter) = self.joins.remove(&member_id) {
                cx.respond_to_join(waiter, self.join_response(&member_id));
            }
            if let Some(member) = self.members.get_mut(&member_id) {
                member.is_new = false;
            }
            self.renew_session(&member_id, cx);
        }
        let sync_ms = self.rebalance_timeout_ms().max(SYNC_MS_MIN);
        cx.set(GroupTimer::Sync(self.id.clone()), sync_ms);
    }

    /// The response to a member's JoinGroup. Only the leader gets the list of all members.
    pub(crate) fn join_response(&self, member_id: &Str) -> JoinGroupResponse {
        let members = if self.is_leader(member_id) {
            self.joined_members()
        } else {
            Vec::new()
        };
        JoinGroupResponse {
            error_code: ErrorCode::NONE,
            generation_id: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol.clone(),
            leader: self.leader.clone().unwrap_or_default(),
            member_id: member_id.clone(),
            members,
            ..JoinGroupResponse::default()
        }
    }

    fn joined_members(&self) -> Vec<JoinGroupResponseMember> {
        let members = self.members.iter().map(|(id, member)| JoinGroupResponseMember {
            member_id: id.clone(),
            group_instance_id: member.instance_id.clone(),
            metadata: member.metadata(self.protocol.as_ref()),
        });
        members.collect()
    }

    /// Applies the leader's assignment: responds to all waiting members, and writes the group.
    ///
    /// If the assignment is too large for the log, all members get an error and have to join again.
    pub(crate) fn assign(&mut self, mut assignments: impl FnMut(&Str) -> Bytes, cx: &mut GroupContext<'_>) {
        for (member_id, member) in &mut self.members {
            member.assignment = assignments(member_id);
        }
        self.enter(ClassicGroupState::Stable, cx);
        let record = records::group_record(cx.now.unix_ms, &self.id, &self.to_record());
        let Some(record) = cx.record_if_fits(record) else {
            tracing::warn!(group = %self.id, "assignment is too large to be stored");
            self.state = ClassicGroupState::CompletingRebalance;
            self.fail_assignment(ErrorCode::UNKNOWN_SERVER_ERROR, cx);
            self.prepare_rebalance(cx);
            return;
        };
        cx.outbox.record(record);
        self.was_downgraded = false;
        self.delete_returned_records(cx);
        for (member_id, waiter) in std::mem::take(&mut self.syncs) {
            cx.respond_to_sync(waiter, ErrorCode::NONE, self.sync_response(&member_id));
            self.renew_session(&member_id, cx);
        }
    }

    /// The member's assignment in the current generation, as a response to its SyncGroup.
    pub(crate) fn sync_response(&self, member_id: &Str) -> SyncGroupResponse {
        SyncGroupResponse {
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol.clone(),
            assignment: self
                .members
                .get(member_id)
                .map(|m| m.assignment.clone())
                .unwrap_or_default(),
            ..SyncGroupResponse::default()
        }
    }

    fn fail_assignment(&mut self, error: ErrorCode, cx: &mut GroupContext<'_>) {
        for member in self.members.values_mut() {
            member.assignment = Bytes::new();
        }
        for (member_id, waiter) in std::mem::take(&mut self.syncs) {
            cx.refuse_sync(waiter, error);
            self.renew_session(&member_id, cx);
        }
    }

    /// Removes the members that have not sent their SyncGroup in time.
    pub(crate) fn on_sync_timeout(&mut self, cx: &mut GroupContext<'_>) {
        let awaits_syncs = matches!(
            self.state,
            ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable
        );
        if !awaits_syncs || self.pending_syncs.is_empty() {
            return;
        }
        for member_id in std::mem::take(&mut self.pending_syncs) {
            tracing::info!(group = %self.id, member = %member_id, "removed a member: no SyncGroup within the rebalance timeout");
            self.expel(&member_id, cx);
        }
        self.prepare_rebalance(cx);
    }

    /// Records that the member has sent its SyncGroup.
    pub(crate) fn on_synced(&mut self, member_id: &Str, cx: &mut GroupContext<'_>) {
        self.pending_syncs.remove(member_id);
        if self.pending_syncs.is_empty() {
            cx.timers.cancel(&GroupTimer::Sync(self.id.clone()));
        }
    }

    /// Handles the expired session of a member, or of a member id that was handed out but has not joined.
    pub(crate) fn on_session_timeout(&mut self, member_id: &Str, cx: &mut GroupContext<'_>) {
        if self.pending_joins.remove(member_id) {
            if self.state == ClassicGroupState::PreparingRebalance && self.have_all_joined() {
                self.complete_join(cx);
            }
        } else if self.members.contains_key(member_id) && !self.has_waiting_request(member_id) {
            tracing::info!(group = %self.id, member = %member_id, "removed a member: no heartbeat within its session timeout");
            self.expel(member_id, cx);
            match self.state {
                ClassicGroupState::Stable | ClassicGroupState::CompletingRebalance => {
                    self.prepare_rebalance(cx)
                }
                ClassicGroupState::PreparingRebalance if self.have_all_joined() => self.complete_join(cx),
                ClassicGroupState::PreparingRebalance | ClassicGroupState::Empty => {}
            }
        }
    }
}
