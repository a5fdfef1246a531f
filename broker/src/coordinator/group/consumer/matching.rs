//! The topics that a group's regular expressions match, and the state of the jobs that match them.

use super::names::Names;

/// The topics that an expression matched last time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::coordinator::group) struct Resolved {
    /// Names of topics.
    pub topics: Names,
}

impl Resolved {
    pub(super) fn has(&self, topic: &str) -> bool {
        self.topics.has(topic)
    }
}

/// The state of a group's matching jobs.
#[derive(Clone, Debug, Default)]
pub(in crate::coordinator::group) struct Matching {
    pub(super) is_running: bool,
    pub(super) since_ms: Option<u64>,
    /// The number of topic changes before the job began.
    pub(super) as_of: u64,
}
