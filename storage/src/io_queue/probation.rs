//! [`Probation`]: the time after slow rounds of writes, in which the writer thread does all rounds itself.
//!
//! On a busy machine a round is also slow if its thread has lost the processor. That happens now and then, and waking
//! the writer would only make the machine busier. So slow rounds have to be frequent, or one has to be very slow.

use std::time::Duration;

/// A longer round counts as slow.
const QUICK_ROUND_MAX: Duration = Duration::from_millis(2);
/// A longer round begins a probation by itself.
const TOLERATED_ROUND_MAX: Duration = Duration::from_millis(10);

/// So many quick rounds make up for a slow one.
const ROUNDS_PER_SLOW: u32 = 20;
/// A probation begins with the third slow round in a row.
const DEBT_MAX: u32 = 2 * ROUNDS_PER_SLOW;
/// It ends after so many quick rounds.
const PROBATION_ROUNDS: u32 = 100;

#[derive(Default)]
pub(super) struct Probation {
    /// The quick rounds that would make up for the slow ones so far.
    debt: u32,
}

impl Probation {
    pub(super) fn is_running(&self) -> bool {
        self.debt > DEBT_MAX
    }

    pub(super) fn note_round(&mut self, took: Duration) {
        if took <= QUICK_ROUND_MAX {
            self.debt = self.debt.saturating_sub(1);
            return;
        }
        let debt = self.debt + ROUNDS_PER_SLOW;
        let begins = took > TOLERATED_ROUND_MAX || (!self.is_running() && debt > DEBT_MAX);
        self.debt = match begins {
            true => DEBT_MAX + PROBATION_ROUNDS,
            false => debt.min(DEBT_MAX + PROBATION_ROUNDS),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 1,000 rounds begin on probation, if every nth one takes that long.
    fn rounds_on_probation(every: usize, slow_ms: u64) -> usize {
        let mut probation = Probation::default();
        let is_on_probation = |round: &usize| {
            let was_running = probation.is_running();
            let took_ms = if round.is_multiple_of(every) { slow_ms } else { 0 };
            probation.note_round(Duration::from_millis(took_ms));
            was_running
        };
        (0..1_000).filter(is_on_probation).count()
    }

    #[test]
    fn a_thread_that_is_preempted_now_and_then_goes_on_writing_inline() {
        assert_eq!(rounds_on_probation(25, 4), 0);
    }

    #[test]
    fn a_disk_that_is_often_slow_gets_no_inline_writes() {
        assert_eq!(rounds_on_probation(1, 4), 997);
        assert!(rounds_on_probation(10, 4) > 970);
    }

    #[test]
    fn a_probation_ends_although_the_thread_is_preempted_now_and_then() {
        let mut probation = Probation::default();
        probation.note_round(Duration::from_millis(11));
        for round in 1..300 {
            probation.note_round(Duration::from_millis(if round % 50 == 0 { 4 } else { 0 }));
        }
        assert!(!probation.is_running());
    }

    #[test]
    fn one_stall_begins_a_probation() {
        assert_eq!(rounds_on_probation(1_000, 11), 100);
    }
}
