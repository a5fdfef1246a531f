//! [`CountedWarning`]: a warning in a task's status about something that may happen to many records. Pure.

use std::sync::Mutex;
use std::time::Duration;

use klamm_support::sync::lock;
use tokio::time::Instant;

/// How often the count in a warning changes. Each change is a record in the status topic.
pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Counts events, and remembers the last one.
#[derive(Debug, Default)]
pub(crate) struct CountedWarning(Mutex<EventCount>);

#[derive(Debug, Default)]
struct EventCount {
    events: u64,
    last: String,
    /// The current warning, and when it was made.
    warning: Option<(String, Instant)>,
}

impl CountedWarning {
    pub(crate) fn add(&self, event: String) {
        let mut count = lock(&self.0);
        count.events += 1;
        count.last = event;
    }

    /// The warning for the task's status. `text` gets the count and the last event.
    pub(crate) fn warning(&self, now: Instant, text: impl FnOnce(u64, &str) -> String) -> Option<String> {
        let mut count = lock(&self.0);
        let is_due = |(_, since): &(String, Instant)| now >= *since + WARNING_INTERVAL;
        if count.events > 0 && count.warning.as_ref().is_none_or(is_due) {
            count.warning = Some((text(count.events, &count.last), now));
        }
        count.warning.as_ref().map(|(warning, _)| warning.clone())
    }
}
