//! When a task gives up its thread, and with it the core's lock.

use std::time::Instant;

use crate::limits::{TURN, TURN_ROUNDS};

/// The time for which a task has kept its thread.
pub(super) struct Turn {
    pub(super) began: Instant,
    rounds: usize,
}

impl Turn {
    pub(super) fn begin() -> Turn {
        let began = Instant::now();
        Turn { began, rounds: 0 }
    }

    /// Counts a round of the task's loop. Returns whether other tasks come next.
    pub(super) fn is_over(&mut self) -> bool {
        self.rounds += 1;
        self.rounds >= TURN_ROUNDS || self.began.elapsed() >= TURN
    }

    /// Counts a round, and lets other tasks run if the turn is over.
    pub(super) async fn pass(&mut self) {
        if self.is_over() {
            tokio::task::yield_now().await;
            *self = Turn::begin();
        }
    }
}
