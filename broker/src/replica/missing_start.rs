//! The list of logs that lack their oldest segments. `refill` works it off.

use std::collections::BTreeMap;

use klamm_storage::LogKey;
use klamm_storage::repair::PrefixCopy;

use crate::IoQueueId;

/// The logs of this broker that lack their oldest segments. One of them is copied at a time.
#[derive(Default)]
pub(super) struct LogRefills {
    pub all: BTreeMap<LogKey, LogRefill>,
    /// The last log that was reviewed, and when the next review is due.
    pub cursor: Option<LogKey>,
    pub review_ms: u64,
    /// The log whose request or job is underway.
    pub busy: Option<LogKey>,
}

pub(super) struct LogRefill {
    pub io_queue: IoQueueId,
    /// Whether another replica may have the records, as of the latest review.
    pub is_awaited: bool,
    /// `None` while a job has it.
    pub copy: Option<PrefixCopy>,
    /// No attempt begins before this time.
    pub pause_ms: u64,
    pub has_logged_wait: bool,
    /// The latest leader epoch whose leader has told where its log really starts.
    pub probed_epoch: Option<i32>,
}

impl LogRefills {
    /// The number of logs that wait for segments which another replica may have.
    pub(crate) fn awaited(&self) -> usize {
        self.all.values().filter(|refill| refill.is_awaited).count()
    }
}
