//! Decides when a backup no longer waits for a partition, and leaves it out.

use std::collections::BTreeMap;

use klamm_protocol::CollectMap;
use klamm_storage::LogKey;

/// Longer than an election, or the opening of an ordinary log.
const GRACE_MS: u64 = 10_000;

/// For each partition that cannot be backed up: since when.
#[derive(Default)]
pub(super) struct GracePeriods(BTreeMap<LogKey, u64>);

impl GracePeriods {
    /// Records that exactly these partitions cannot be backed up now.
    ///
    /// # Errors
    /// A partition whose grace period is not over, so that the backup should wait for it.
    pub(crate) fn check_grace_period(&mut self, keys: &[LogKey], now_ms: u64) -> Result<(), LogKey> {
        let since = |key: &LogKey| (*key, self.0.get(key).copied().unwrap_or(now_ms));
        self.0 = keys.iter().map(since).collect_map();
        let awaited = self.0.iter().find(|(_, since_ms)| now_ms < **since_ms + GRACE_MS);
        awaited.map_or(Ok(()), |(key, _)| Err(*key))
    }
}
