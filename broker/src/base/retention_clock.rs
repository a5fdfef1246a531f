//! [`RetentionClock`]: the time by which retention deletes records.
//!
//! A wall clock that is ahead would delete them early, and for good. So retention compares it with a *reference*: the
//! controller's clock, or else its own earlier readings, carried forward by the monotonic clock. It goes by the earlier one.
//!
//! The reference may be the wrong one, as after a machine has slept or has first learnt the time. So retention goes on
//! by it instead of stopping, and a reference that nothing confirms for [`REFERENCE_KEPT_MS`] is given up.

use super::ids::Now;

/// Clocks that differ by no more than this agree. It also covers the delay of the controller's response.
const TOLERANCE_MS: i64 = 60_000;

/// The time that NTP or an operator has to correct a clock.
const REFERENCE_KEPT_MS: u64 = 3_600_000;

/// The wall clock's reference.
#[derive(Debug, Default)]
pub(crate) struct RetentionClock {
    /// The reference at the time when it was last confirmed; `None` before the first event.
    reference: Option<Now>,
    has_heard_controller: bool,
    /// Whether the wall clock was ahead at the latest event.
    is_ahead: bool,
}

impl RetentionClock {
    /// Compares the wall clock with the reference. Call it for each event.
    pub(crate) fn on_event(&mut self, now: Now) {
        let is_disputed = self.reference.is_some_and(|reference| {
            self.lead_ms(now).saturating_abs() > TOLERANCE_MS
                && now.elapsed_ms < reference.elapsed_ms + REFERENCE_KEPT_MS
        });
        if !is_disputed {
            self.reference = Some(now);
        }
        let seconds = self.ahead_ms(now) / 1000;
        if seconds > 0 && !self.is_ahead {
            tracing::warn!(
                seconds,
                "this machine's clock has jumped ahead, or is ahead of the controller's: retention goes by the earlier time"
            );
        }
        self.is_ahead = seconds > 0;
    }

    /// Called with the time on another node that is the active controller.
    pub(crate) fn on_controller_time(&mut self, now: Now, unix_ms: i64) {
        self.reference = Some(Now { unix_ms, ..now });
    }

    /// Called when the controller has accepted a heartbeat. Its response has had the time, unless the controller is on
    /// this node or of a release up to 0.6.0.
    pub(crate) fn on_heartbeat_accepted(&mut self) {
        self.has_heard_controller = true;
    }

    /// The time for retention, in milliseconds since 1970. A node may start with a wrong clock, so in a cluster no record
    /// expires before the controller's first response.
    pub(crate) fn unix_ms(&self, now: Now, is_alone: bool) -> i64 {
        let awaits_controller = !is_alone && !self.has_heard_controller && now.elapsed_ms < REFERENCE_KEPT_MS;
        if awaits_controller {
            return 0;
        }
        now.unix_ms.saturating_sub(self.ahead_ms(now))
    }

    /// How far the wall clock is ahead of the reference; 0 if they agree, or if it is behind.
    pub(crate) fn ahead_ms(&self, now: Now) -> i64 {
        let lead_ms = self.lead_ms(now);
        if lead_ms > TOLERANCE_MS { lead_ms } else { 0 }
    }

    /// The wall clock minus the reference.
    fn lead_ms(&self, now: Now) -> i64 {
        self.reference.map_or(0, |reference| {
            let passed_ms = now.elapsed_ms.saturating_sub(reference.elapsed_ms);
            now.unix_ms
                .saturating_sub(reference.unix_ms.saturating_add_unsigned(passed_ms))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    /// The time after so many minutes, on a clock that is off by so many days.
    fn at(minutes: u64, days: i64) -> Now {
        let elapsed_ms = minutes * 60_000;
        Now {
            elapsed_ms,
            unix_ms: 1_700_000_000_000 + elapsed_ms.cast_signed() + days * DAY_MS,
        }
    }

    /// By how many days the time for retention is off, after an event on a clock that is off by `days`.
    fn days_off(clock: &mut RetentionClock, minutes: u64, days: i64) -> i64 {
        clock.on_event(at(minutes, days));
        (clock.unix_ms(at(minutes, days), true) - at(minutes, 0).unix_ms) / DAY_MS
    }

    #[test]
    fn a_jump_ahead_counts_only_once_it_has_lasted_an_hour() {
        let mut clock = RetentionClock::default();
        let readings = [(0, 0), (1, 30), (50, 0), (51, 30), (109, 30), (110, 30)];
        let found = readings.map(|(minutes, days)| days_off(&mut clock, minutes, days));
        assert_eq!(found, [0, 0, 0, 0, 0, 30]);
    }

    #[test]
    fn a_clock_that_was_behind_for_a_while_counts_as_soon_as_it_is_right() {
        let mut clock = RetentionClock::default();
        let found = [(0, 0), (1, -30), (2, 0)].map(|(minutes, days)| days_off(&mut clock, minutes, days));
        assert_eq!(found, [0, -30, 0]);
    }

    #[test]
    fn the_earlier_of_this_clock_and_the_controllers_counts_for_as_long_as_they_differ() {
        for (own, controllers, expected) in [(30, 0, 0), (0, 30, 0), (30, 30, 30)] {
            let mut clock = RetentionClock::default();
            clock.on_event(at(0, 0));
            for minutes in 1..200 {
                clock.on_controller_time(at(minutes, own), at(minutes, controllers).unix_ms);
                assert_eq!(days_off(&mut clock, minutes, own), expected);
            }
        }
    }

    #[test]
    fn a_node_of_a_cluster_waits_at_most_an_hour_for_the_controller() {
        let mut clock = RetentionClock::default();
        clock.on_event(at(0, 0));
        assert_eq!(clock.unix_ms(at(59, 0), false), 0);
        assert_eq!(clock.unix_ms(at(60, 0), false), at(60, 0).unix_ms);
        clock.on_heartbeat_accepted();
        assert_eq!(clock.unix_ms(at(1, 0), false), at(1, 0).unix_ms);
    }
}
