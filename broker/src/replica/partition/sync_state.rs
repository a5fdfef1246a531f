//! A partition's part in background syncs.

#[derive(Default)]
pub(crate) struct BackgroundSyncState {
    /// Whether the log is in the queue.
    pub is_queued: bool,
    /// The end of the records that the running sync covers.
    pub end_offset: Option<i64>,
    /// When the last sync finished. The queue looks only when it has more to do, which may be much later.
    pub finished_ms: u64,
}

impl BackgroundSyncState {
    /// Called after any sync of the log.
    pub(crate) fn on_synced(&mut self, synced_end: i64, now_ms: u64) {
        if self.end_offset.take_if(|end| *end <= synced_end).is_some() {
            self.finished_ms = now_ms;
        }
    }
}
