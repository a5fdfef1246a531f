//! Compaction and retention of a share group's topic, and which records still need an outcome with them.

use std::collections::BTreeSet;

use klamm_protocol::record::Record;

/// Shorter than the longest delay, so that records are deleted while they wait.
const RETENTION_MS: i64 = 6_000;

/// How long a broker may take to learn that retention has ended.
const METADATA_LAG_MS: i64 = 2_000;

/// How the topic loses records.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct QueueCleanup {
    pub compacts: bool,
    pub expires: bool,
}

impl QueueCleanup {
    pub(crate) fn any(self) -> bool {
        self.compacts || self.expires
    }

    pub(crate) fn topic_settings(self) -> Vec<(&'static str, String)> {
        let mut settings = vec![("min.insync.replicas", "2".to_owned())];
        if self.any() {
            settings.push(("segment.ms", "300".to_owned()));
        }
        if self.compacts {
            let policy = if self.expires { "compact,delete" } else { "compact" };
            settings.push(("cleanup.policy", policy.to_owned()));
            settings.push(("min.cleanable.dirty.ratio", "0.01".to_owned()));
        }
        if self.expires {
            settings.push(("retention.ms", RETENTION_MS.to_string()));
        }
        settings
    }

    /// The offsets of a partition's records that no replica can have removed, if retention has ended at this time. Each
    /// replica cleans up on its own, so an earlier leader may have lacked records that the present one has.
    pub(crate) fn lasting(self, records: &[(i64, Record)], retention_ended_ms: i64) -> BTreeSet<i64> {
        let oldest_ms = retention_ended_ms + METADATA_LAG_MS - RETENTION_MS;
        let mut later_keys = BTreeSet::new();
        let lasting = records.iter().rev().filter(|(_, record)| {
            let is_replaced = self.compacts && !later_keys.insert(record.key.clone());
            let is_expired = self.expires && record.timestamp_ms < oldest_ms;
            !is_replaced && !is_expired
        });
        lasting.map(|(offset, _)| *offset).collect()
    }
}
