//! The timers of groups, as data: the deadline of each. Nothing here reads a clock.

use std::collections::BTreeMap;

use klamm_protocol::Str;

use crate::base::deadlines::Deadlines;
use crate::state_memory::{StateCharge, StateMeter};

/// Identifies a timer by its purpose. At most one timer is set for each value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GroupTimer {
    /// Removes a member that has sent no heartbeat in time.
    Session { group: Str, member: Str },
    /// Removes a member that has not done its step of the rebalance in time. A member of the consumer protocol has to
    /// revoke partitions. A member of the classic protocol in such a group has to join again or send its SyncGroup.
    Revocation { group: Str, member: Str },
    /// The group stops waiting for members to join.
    Join(Str),
    /// The group stops waiting for members to ask for their assignment.
    Sync(Str),
    /// Looks for expired offsets.
    ExpireOffsets,
}

/// The memory of a member, apart from its ids, its subscription and its assignment.
const MEMBER_BYTES: usize = 3 << 10;

impl GroupTimer {
    /// Members of all kinds, and ids that were only given out, have one session each. So the session counts for them.
    fn member_bytes(&self) -> usize {
        match self {
            GroupTimer::Session { group, member } => MEMBER_BYTES + 2 * (group.len() + member.len()),
            _ => 0,
        }
    }
}

/// All timers of one coordinator partition.
#[derive(Debug, Default)]
pub(super) struct GroupTimers {
    deadlines: BTreeMap<GroupTimer, u64>,
    /// The same timers, soonest first.
    order: Deadlines<GroupTimer>,
    /// The earliest deadline that a new timer can get. It lies in the future while timers fire, so that a timer that
    /// sets itself again cannot loop for ever.
    earliest_ms: u64,
    members: StateCharge,
}

impl GroupTimers {
    pub(crate) fn new(members: &StateMeter) -> GroupTimers {
        GroupTimers {
            members: members.new_charge(0),
            ..GroupTimers::default()
        }
    }

    /// Sets a timer, or changes its time.
    pub(crate) fn set(&mut self, timer: GroupTimer, deadline_ms: u64) {
        let deadline_ms = deadline_ms.max(self.earliest_ms);
        self.cancel(&timer);
        self.members.replace_bytes(0, timer.member_bytes());
        self.order.insert(deadline_ms, timer.clone());
        self.deadlines.insert(timer, deadline_ms);
    }

    /// Cancels a timer, if it is set.
    pub(crate) fn cancel(&mut self, timer: &GroupTimer) {
        if let Some((timer, deadline_ms)) = self.deadlines.remove_entry(timer) {
            self.members.replace_bytes(timer.member_bytes(), 0);
            self.order.remove(deadline_ms, timer);
        }
    }

    /// Whether a timer is set.
    pub(crate) fn is_set(&self, timer: &GroupTimer) -> bool {
        self.deadlines.contains_key(timer)
    }

    /// The earliest deadline.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.order.first_ms()
    }

    /// Takes the next timer that is due.
    pub(crate) fn take_due(&mut self, elapsed_ms: u64) -> Option<GroupTimer> {
        let timer = self.order.pop_due(elapsed_ms);
        self.earliest_ms = timer.as_ref().map_or(0, |_| elapsed_ms.saturating_add(1));
        let timer = timer?;
        self.deadlines.remove(&timer);
        self.members.replace_bytes(timer.member_bytes(), 0);
        Some(timer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_set_anew_fires_once_and_at_the_later_time() {
        let mut timers = GroupTimers::default();
        timers.set(GroupTimer::Join("g".into()), 10);
        timers.set(GroupTimer::Sync("g".into()), 20);
        timers.set(GroupTimer::Join("g".into()), 30);
        assert_eq!(timers.next_deadline_ms(), Some(20));
        assert_eq!(timers.take_due(19), None);
        assert_eq!(timers.take_due(30), Some(GroupTimer::Sync("g".into())));
        assert_eq!(timers.take_due(30), Some(GroupTimer::Join("g".into())));
        assert_eq!(timers.take_due(u64::MAX), None);
    }

    #[test]
    fn a_timer_that_sets_itself_again_waits_for_the_next_tick() {
        let mut timers = GroupTimers::default();
        timers.set(GroupTimer::ExpireOffsets, 10);
        let timer = timers.take_due(10).unwrap();
        timers.set(timer, 10);
        assert_eq!((timers.take_due(10), timers.next_deadline_ms()), (None, Some(11)));
    }

    #[test]
    fn a_cancelled_timer_does_not_fire() {
        let mut timers = GroupTimers::default();
        timers.set(GroupTimer::ExpireOffsets, 1);
        timers.cancel(&GroupTimer::ExpireOffsets);
        timers.cancel(&GroupTimer::ExpireOffsets);
        assert_eq!(timers.take_due(u64::MAX), None);
    }
}
