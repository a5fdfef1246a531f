//! Time slices: when a task yields its thread, and with it a state machine's lock.

use std::time::{Duration, Instant};

use crate::base::limits::{TURN, TURN_ROUNDS};

/// How long a task that has yielded waits for its thread, before another one may take it.
const YIELD_MAX: Duration = Duration::from_millis(20);

/// Lets the tasks that are ready run first.
///
/// Tokio keeps a task that has yielded in a list that only its own thread sees. That thread may next stall in an
/// [inline write](super::inline_writer), so a timer wakes the task too.
pub(super) async fn yield_thread() {
    let _ = tokio::time::timeout(YIELD_MAX, tokio::task::yield_now()).await;
}

/// The time for which a task has kept its thread.
pub(super) struct TimeSlice {
    pub(super) began: Instant,
    rounds: usize,
}

impl TimeSlice {
    pub(super) fn begin() -> TimeSlice {
        let began = Instant::now();
        TimeSlice { began, rounds: 0 }
    }

    /// Counts a round of the task's loop. Returns whether the task has to yield.
    pub(super) fn is_over(&mut self) -> bool {
        self.rounds += 1;
        self.rounds >= TURN_ROUNDS || self.began.elapsed() >= TURN
    }

    /// Counts a round, and yields to other tasks if the time slice is over.
    pub(super) async fn pass(&mut self) {
        if self.is_over() {
            yield_thread().await;
            *self = TimeSlice::begin();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_task_that_has_yielded_goes_on_while_its_thread_stalls() {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_all().build().unwrap();
        let (begin_stall, stall_began) = mpsc::channel();
        let (end_stall, stall_ended) = mpsc::channel::<()>();
        let (resume, resumed) = mpsc::channel();
        runtime.spawn(async move {
            // This one runs next, on the same thread.
            tokio::spawn(async move {
                begin_stall.send(()).unwrap();
                let _ = stall_ended.recv();
            });
            yield_thread().await;
            let _ = resume.send(());
        });
        stall_began.recv().unwrap();
        // The writer thread wakes the other worker in this way.
        runtime.spawn(async {});
        let result = resumed.recv_timeout(Duration::from_secs(30));
        drop(end_stall);
        assert_eq!(result, Ok(()));
    }
}
