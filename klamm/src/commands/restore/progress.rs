//! What a restore shows while it works: how far it is, and why it waits.

use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use klamm_cli::ProgressBar;
use klamm_restore::{Clock, Progress};
use klamm_storage::tier::TierError;
use klamm_support::sync::lock;

const REDRAW: Duration = Duration::from_millis(100);

/// The time between two lines of the same kind.
const LINES_APART: Duration = Duration::from_secs(10);

/// Does the work, with a bar on a terminal. A log file gets a line now and then, which ends with the `participle`.
pub(crate) fn with_progress<T>(progress: &Progress, participle: &str, work: impl FnOnce() -> T) -> T {
    let (working, ended) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let (mut bar, mut last_warning) = (ProgressBar::new(true), Instant::now());
            while ended.recv_timeout(REDRAW) == Err(RecvTimeoutError::Timeout) {
                let [done, all] = [&progress.done, &progress.all].map(|bytes| bytes.load(Ordering::Relaxed));
                let text = || format!("{} of {} MiB", done.min(all) >> 20, all.div_ceil(1 << 20));
                bar.show(done, Some(all), text);
                if !bar.is_visible() && last_warning.elapsed() >= LINES_APART {
                    last_warning = Instant::now();
                    eprintln!("{} are {participle}.", text());
                }
            }
        });
        let _working = working;
        work()
    })
}

/// The system clock. It prints why a request to the store is retried.
pub(crate) struct RetryClock {
    began: Instant,
    last_warning: Mutex<Option<Instant>>,
}

impl Default for RetryClock {
    fn default() -> RetryClock {
        RetryClock {
            began: Instant::now(),
            last_warning: Mutex::default(),
        }
    }
}

impl Clock for RetryClock {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn pause(&self, ms: u64, reason: &TierError) {
        let mut last_warning = lock(&self.last_warning);
        if last_warning.is_none_or(|last_warning| last_warning.elapsed() >= LINES_APART) {
            *last_warning = Some(Instant::now());
            eprintln!("Trying again: {reason}");
        }
        drop(last_warning);
        std::thread::sleep(Duration::from_millis(ms));
    }
}
