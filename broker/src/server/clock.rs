//! The time that the state machines see, and the timers for their deadlines.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use klamm_support::clock::unix_ms;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::time_slice::TimeSlice;
use crate::Now;
use crate::base::limits::TURN;

pub(super) struct Clock {
    began: Instant,
}

/// The timer of the control plane, or of a shard.
pub(super) struct Alarm {
    /// When it fires next, in [`Now::elapsed_ms`].
    alarm_ms: AtomicU64,
    alarm: Notify,
}

impl Default for Alarm {
    fn default() -> Alarm {
        Alarm {
            alarm_ms: AtomicU64::new(u64::MAX),
            alarm: Notify::new(),
        }
    }
}

impl Clock {
    pub(super) fn start() -> Clock {
        Clock {
            began: Instant::now(),
        }
    }

    pub(super) fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(super) fn now(&self) -> Now {
        let (elapsed_ms, unix_ms) = (self.elapsed_ms(), unix_ms());
        Now { elapsed_ms, unix_ms }
    }
}

impl Alarm {
    /// Makes the timer fire at this time, unless it fires sooner.
    pub(super) fn fire_by(&self, deadline_ms: Option<u64>) {
        let deadline_ms = deadline_ms.unwrap_or(u64::MAX);
        if self.alarm_ms.fetch_min(deadline_ms, Ordering::AcqRel) > deadline_ms {
            self.alarm.notify_one();
        }
    }

    /// Calls `tick` whenever a deadline has passed; `tick` has to set the next deadline. Runs for ever.
    pub(super) async fn run_timer(&self, clock: &Clock, tick: impl Fn()) {
        let mut slice = None;
        loop {
            let (alarm_ms, now_ms) = (self.alarm_ms.load(Ordering::Acquire), clock.elapsed_ms());
            if alarm_ms > now_ms {
                slice = None;
                tokio::select! {
                    () = self.alarm.notified() => {}
                    () = sleep(Duration::from_millis(alarm_ms - now_ms)), if alarm_ms != u64::MAX => {}
                }
                continue;
            }
            let busy = slice.get_or_insert_with(TimeSlice::begin);
            // Reset before the tick: a deadline set from here on fires again.
            self.alarm_ms.store(u64::MAX, Ordering::Release);
            tick();
            // After a tick, the next one may be due at once. The state machine's lock is not fair: without a pause,
            // this thread would take it again before any waiting thread has woken up.
            if busy.is_over() {
                sleep(TURN).await;
                slice = None;
            }
        }
    }
}
