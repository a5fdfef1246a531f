//! The current assignment of a member of a consumer, share or streams group, and the epochs that the member may send.
//!
//! The rules are the same for partitions and tasks. The group's `reconcile` decides which of them a member revokes or
//! gets.

use std::collections::BTreeMap;

use klamm_protocol::{ErrorCode, Str};

use super::heartbeat::{AWAY, HeartbeatError, JOINING, wrong_epoch};

/// The state of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MemberState {
    /// The member has its target assignment.
    #[default]
    Stable,
    /// The member still has to revoke partitions or tasks.
    Unrevoked,
    /// The member waits for partitions or tasks that other members have to revoke.
    Unreleased,
    /// A state that a newer broker has written.
    Unknown,
}

impl MemberState {
    /// Its number in the log.
    pub(crate) fn number(self) -> i8 {
        match self {
            MemberState::Stable => 0,
            MemberState::Unrevoked => 1,
            MemberState::Unreleased => 2,
            MemberState::Unknown => 127,
        }
    }

    pub(crate) fn from_number(number: i8) -> MemberState {
        let states = [
            MemberState::Stable,
            MemberState::Unrevoked,
            MemberState::Unreleased,
        ];
        states
            .into_iter()
            .find(|state| state.number() == number)
            .unwrap_or(MemberState::Unknown)
    }
}

/// The partitions or tasks `K` that a member has at present. `V` records the epoch in which the member got each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CurrentAssignment<K, V> {
    /// The assignment epoch that it has reached. 0 while it joins, [`AWAY`] for a static member that has left
    /// temporarily.
    pub epoch: i32,
    /// Its previous epoch. The member may have missed the response with the current one.
    pub previous_epoch: i32,
    pub state: MemberState,
    /// The partitions or tasks that the member may use.
    pub assigned: BTreeMap<K, V>,
    /// The partitions or tasks that the member has to revoke, and may still be using.
    pub pending: BTreeMap<K, V>,
}

impl<K, V> Default for CurrentAssignment<K, V> {
    fn default() -> Self {
        CurrentAssignment {
            epoch: JOINING,
            previous_epoch: JOINING,
            state: MemberState::Stable,
            assigned: BTreeMap::new(),
            pending: BTreeMap::new(),
        }
    }
}

impl<K, V> CurrentAssignment<K, V> {
    /// All partitions or tasks that the member may be using: assigned, or pending revocation.
    pub(crate) fn held(&self) -> impl Iterator<Item = &K> {
        self.assigned.keys().chain(self.pending.keys())
    }

    /// The number of partitions or tasks that the member may be using.
    pub(crate) fn count(&self) -> usize {
        self.assigned.len() + self.pending.len()
    }

    /// Whether the member has all of its target in this assignment epoch.
    pub(crate) fn has_reached(&self, epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == epoch
    }

    /// The member's timeout for revocation; `None` if it has nothing to revoke.
    pub(crate) fn revocation_ms(&self, rebalance_timeout_ms: i32) -> Option<i32> {
        (self.state == MemberState::Unrevoked).then_some(rebalance_timeout_ms)
    }

    /// The next assignment of a member that stays in its epoch until it has revoked `pending`.
    pub(crate) fn revoke(&self, assigned: BTreeMap<K, V>, pending: BTreeMap<K, V>) -> Self {
        CurrentAssignment {
            state: MemberState::Unrevoked,
            assigned,
            pending,
            ..*self
        }
    }

    /// The next assignment of a member that has nothing to revoke, and advances to `epoch`.
    pub(crate) fn advance_to(&self, epoch: i32, state: MemberState, assigned: BTreeMap<K, V>) -> Self {
        let moves = self.epoch != epoch;
        CurrentAssignment {
            epoch,
            previous_epoch: if moves { self.epoch } else { self.previous_epoch },
            state,
            assigned,
            pending: BTreeMap::new(),
        }
    }

    /// The assignment of a static member that leaves temporarily; `None` if it has left already. The member keeps its
    /// partitions or tasks until its session expires. `forget_since` clears the epoch in which it got each.
    pub(crate) fn left_temporarily(&self, forget_since: fn(&V) -> V) -> Option<Self>
    where
        K: Clone + Ord,
    {
        let assigned = self
            .assigned
            .iter()
            .map(|(key, since)| (key.clone(), forget_since(since)));
        (self.epoch != AWAY).then(|| self.advance_to(AWAY, MemberState::Stable, assigned.collect()))
    }

    /// Checks the epoch that a member of this kind of group has sent. `reports_nothing`: the member reports that it
    /// owns nothing. `has_no_more`: it reports only partitions or tasks that it is assigned.
    pub(crate) fn check_member_epoch(
        &self,
        kind: &str,
        sent: i32,
        reports_nothing: bool,
        has_no_more: impl FnOnce() -> bool,
    ) -> Result<(), HeartbeatError> {
        if self.state == MemberState::Unknown && !reports_nothing {
            // The broker does not know the member's assignment, so it has to join again.
            return Err(ErrorCode::FENCED_MEMBER_EPOCH.into());
        }
        // The member may have missed the response with the current epoch.
        let has_missed_one = || sent < self.epoch && sent == self.previous_epoch && has_no_more();
        if sent == JOINING || sent == self.epoch || has_missed_one() {
            return Ok(());
        }
        Err(wrong_epoch(kind, self.epoch, sent))
    }

    /// Checks that the member may commit offsets in this epoch. An older epoch is accepted if `had_all` returns true:
    /// the member had all those partitions in that epoch, and still has them (KIP-1251).
    ///
    /// # Errors
    /// STALE_MEMBER_EPOCH.
    pub(crate) fn check_commit(&self, epoch: i32, had_all: impl FnOnce() -> bool) -> Result<(), ErrorCode> {
        match epoch == self.epoch || (epoch < self.epoch && had_all()) {
            true => Ok(()),
            false => Err(ErrorCode::STALE_MEMBER_EPOCH),
        }
    }
}

/// The member id of each static member of a group, by instance id.
#[derive(Clone, Debug, Default)]
pub(super) struct StaticMembers(BTreeMap<Str, Str>);

impl StaticMembers {
    pub(crate) fn get(&self, instance_id: &str) -> Option<&Str> {
        self.0.get(instance_id)
    }

    /// Notes a member, if it is static.
    pub(crate) fn add(&mut self, instance_id: Option<&Str>, member_id: &Str) {
        self.0
            .extend(instance_id.map(|id| (id.clone(), member_id.clone())));
    }

    /// Forgets a member, unless another one has taken over its instance id.
    pub(crate) fn remove(&mut self, instance_id: Option<&Str>, member_id: &str) {
        if let Some(id) = instance_id.filter(|id| self.get(id).is_some_and(|owner| **owner == *member_id)) {
            self.0.remove(id);
        }
    }
}
