//! Ends the process when simulated time stands still, and names the seed.
//!
//! A state machine that loops within one event never returns to the simulator, so no checker can notice it. The
//! watchdog is the only other thread. It only reads, so seeds stay repeatable.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The watchdog counts its checks, and not real time: a process that was suspended has not stood still.
const CHECKS_MAX: u32 = 60;

/// Stands for the simulated time while no event is handled.
const IDLE: u64 = u64::MAX;

/// Watches one run. Its thread ends when it is dropped.
pub(crate) struct Watchdog {
    /// The simulated time of the event that is being handled.
    event_us: Arc<AtomicU64>,
    _alive: mpsc::Sender<()>,
}

impl Watchdog {
    pub(crate) fn new(seed: u64) -> Watchdog {
        let runner = std::thread::current();
        Watchdog::with(CHECK_INTERVAL, move |at_us| {
            // Not `eprintln`: the output that a test captures is lost when its process ends.
            let _ = writeln!(
                std::io::stderr(),
                "seed {seed}: no progress: simulated time has stood at {:.6} s for {CHECKS_MAX} s, in thread {}. Run the \
                 seed with --trace to see the last event",
                at_us as f64 / 1e6,
                runner.name().unwrap_or_default(),
            );
            std::process::exit(1);
        })
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "this thread changes nothing in the world"
    )]
    fn with(interval: Duration, on_stuck: impl FnOnce(u64) + Send + 'static) -> Watchdog {
        let event_us = Arc::new(AtomicU64::new(IDLE));
        let (alive, ended) = mpsc::channel();
        let watched = Arc::clone(&event_us);
        std::thread::spawn(move || {
            let mut standstill = Standstill::default();
            while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                if standstill.check(watched.load(Ordering::Relaxed)) {
                    return on_stuck(standstill.at_us);
                }
            }
        });
        Watchdog {
            event_us,
            _alive: alive,
        }
    }

    /// An event begins at this simulated time.
    pub(crate) fn begin(&self, now_us: u64) {
        self.event_us.store(now_us, Ordering::Relaxed);
    }

    /// The event has ended. A run may rest for any time, for instance while another world runs.
    pub(crate) fn end(&self) {
        self.event_us.store(IDLE, Ordering::Relaxed);
    }
}

/// How many checks have found events of the same simulated time: one event without an end, or no end of events.
#[derive(Default)]
struct Standstill {
    at_us: u64,
    checks: u32,
}

impl Standstill {
    /// Returns whether the run is stuck.
    fn check(&mut self, event_us: u64) -> bool {
        if event_us == self.at_us {
            self.checks += 1;
        } else if event_us != IDLE {
            (self.at_us, self.checks) = (event_us, 0);
        }
        self.checks >= CHECKS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_without_an_end_is_reported_with_its_time() {
        let (report, reported) = mpsc::channel();
        let watchdog = Watchdog::with(Duration::from_millis(1), move |at_us| report.send(at_us).unwrap());
        watchdog.begin(1_500);
        assert_eq!(reported.recv(), Ok(1_500));
    }

    #[test]
    fn only_events_at_one_simulated_time_are_a_standstill() {
        let is_stuck = |event_us: fn(u64) -> u64| {
            let mut standstill = Standstill::default();
            (0..1_000).any(|check| standstill.check(event_us(check)))
        };
        assert!(!is_stuck(|check| check / 10), "slow");
        assert!(!is_stuck(|_| IDLE), "resting");
        assert!(
            is_stuck(|check| if check % 2 == 0 { 7 } else { IDLE }),
            "many events"
        );
    }
}
