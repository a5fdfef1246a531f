//! The data that a step works with.

use super::event::{Output, Side};
use super::flaw::Flaw;
use super::state::State;
use crate::expression::Context;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub time: i64,
    pub counter: i64,
    /// The latest time on each side of a join.
    pub sides: [i64; 2],
    /// No row waits for an earlier time. Scans begin here, as a store is slow to pass over deleted entries.
    pub waiting_from: i64,
    pub changed: bool,
}

/// The context for running a step.
pub struct Work<'a> {
    pub state: &'a mut dyn State,
    pub progress: &'a mut [Progress],
    pub context: &'a Context,
    pub outputs: &'a mut Vec<Output>,
    pub faults: &'a mut Vec<Flaw>,
    /// Whether the next step is the first after an internal topic. The step before that topic has checked the key.
    pub has_come_through: bool,
    /// The size of all rows that steps have made for this record.
    pub made_bytes: usize,
}

impl Progress {
    pub fn advance(&mut self, timestamp: i64) -> i64 {
        if timestamp > self.time {
            self.time = timestamp;
            self.changed = true;
        }
        self.time
    }

    /// Updates and returns the latest time of a side, for one of its rows.
    pub fn advance_side(&mut self, side: Side, timestamp: i64) -> i64 {
        let time = &mut self.sides[usize::from(side == Side::Right)];
        *time = timestamp.max(*time);
        self.changed = true;
        *time
    }

    /// Notes that a row waits for a time.
    pub fn wait_for(&mut self, time: i64) {
        self.waiting_from = self.waiting_from.min(time);
    }

    /// Ends the wait for all times before this one; returns the first time for which a row may have waited.
    pub fn end_waits(&mut self, before: i64) -> i64 {
        std::mem::replace(&mut self.waiting_from, before)
    }

    pub fn next(&mut self) -> i64 {
        self.counter += 1;
        self.changed = true;
        self.counter
    }
}
