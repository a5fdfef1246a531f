//! The mirror's messages: on standard error for the command, and in the log for a link, which runs in a broker.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

static IS_IN_BROKER: AtomicBool = AtomicBool::new(false);

/// Sends all later messages to the broker's log.
pub(crate) fn use_broker_log() {
    IS_IN_BROKER.store(true, Ordering::Relaxed);
}

/// Prints or logs what has been done.
pub fn inform(line: &str) {
    match IS_IN_BROKER.load(Ordering::Relaxed) {
        true => tracing::info!("standby: {line}"),
        false => eprintln!("klamm: {line}"),
    }
}

/// Prints or logs a problem.
pub fn warn(line: &str) {
    match IS_IN_BROKER.load(Ordering::Relaxed) {
        true => tracing::warn!("standby: {line}"),
        false => eprintln!("klamm: {line}"),
    }
}

/// Problems that were printed and still exist.
#[derive(Default)]
pub struct PrintedProblems(pub BTreeSet<String>);

impl PrintedProblems {
    /// Prints these problems, each once while it lasts.
    pub fn print_new(&mut self, problems: BTreeSet<String>) {
        problems.difference(&self.0).for_each(|line| warn(line));
        self.0 = problems;
    }
}
