//! Timers as data: what is due when. Nothing here reads a clock.

use std::collections::BTreeMap;

use klamm_protocol::Str;

use crate::deadlines::Deadlines;

/// What a timer is for. There is at most one of each.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// A member without a heartbeat by then is removed.
    Session {
        /// Its group.
        group: Str,
        /// Its member id.
        member: Str,
    },
    /// A member that has not done its step of the rebalance by then is removed. A member of the consumer protocol has
    /// to give up partitions; one of the classic protocol in its group has to join again or ask for its assignment.
    Revocation {
        /// Its group.
        group: Str,
        /// Its member id.
        member: Str,
    },
    /// The group stops waiting for members to join.
    Join(Str),
    /// The group stops waiting for members to ask for their assignment.
    Sync(Str),
    /// Looks for expired offsets.
    ExpireOffsets,
}

/// All timers of one shard.
#[derive(Debug, Default)]
pub(super) struct Timers {
    deadlines: BTreeMap<Timer, u64>,
    /// The same timers, soonest first.
    order: Deadlines<Timer>,
    /// No new timer is due before this. While timers fire it lies ahead, so that none can set itself again for ever.
    earliest_ms: u64,
}

impl Timers {
    /// Sets a timer, or changes its time.
    pub fn set(&mut self, timer: Timer, deadline_ms: u64) {
        let deadline_ms = deadline_ms.max(self.earliest_ms);
        self.cancel(&timer);
        self.order.insert(deadline_ms, timer.clone());
        self.deadlines.insert(timer, deadline_ms);
    }

    /// Cancels a timer, if it is set.
    pub fn cancel(&mut self, timer: &Timer) {
        if let Some((timer, deadline_ms)) = self.deadlines.remove_entry(timer) {
            self.order.remove(deadline_ms, timer);
        }
    }

    /// Whether a timer is set.
    pub fn is_set(&self, timer: &Timer) -> bool {
        self.deadlines.contains_key(timer)
    }

    /// When the soonest is due.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.order.first_ms()
    }

    /// Takes the next timer that is due.
    pub fn take_due(&mut self, elapsed_ms: u64) -> Option<Timer> {
        let timer = self.order.pop_due(elapsed_ms);
        self.earliest_ms = timer.as_ref().map_or(0, |_| elapsed_ms.saturating_add(1));
        let timer = timer?;
        self.deadlines.remove(&timer);
        Some(timer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_set_anew_fires_once_and_at_the_later_time() {
        let mut timers = Timers::default();
        timers.set(Timer::Join("g".into()), 10);
        timers.set(Timer::Sync("g".into()), 20);
        timers.set(Timer::Join("g".into()), 30);
        assert_eq!(timers.next_deadline_ms(), Some(20));
        assert_eq!(timers.take_due(19), None);
        assert_eq!(timers.take_due(30), Some(Timer::Sync("g".into())));
        assert_eq!(timers.take_due(30), Some(Timer::Join("g".into())));
        assert_eq!(timers.take_due(u64::MAX), None);
    }

    #[test]
    fn a_timer_that_sets_itself_again_waits_for_the_next_tick() {
        let mut timers = Timers::default();
        timers.set(Timer::ExpireOffsets, 10);
        let timer = timers.take_due(10).unwrap();
        timers.set(timer, 10);
        assert_eq!((timers.take_due(10), timers.next_deadline_ms()), (None, Some(11)));
    }

    #[test]
    fn a_cancelled_timer_does_not_fire() {
        let mut timers = Timers::default();
        timers.set(Timer::ExpireOffsets, 1);
        timers.cancel(&Timer::ExpireOffsets);
        timers.cancel(&Timer::ExpireOffsets);
        assert_eq!(timers.take_due(u64::MAX), None);
    }
}
