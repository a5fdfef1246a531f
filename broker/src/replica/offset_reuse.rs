//! Notes the topics in which new records may have taken lost offsets, for the health check.
//!
//! A consumer that has read the lost records and keeps running skips the new ones, unless it checks leader epochs. No
//! broker can tell such a consumer from one that has read the new records.

use std::collections::BTreeMap;

use klamm_protocol::Str;

use crate::context::Context;
use crate::replica::partition::Partition;

/// How long after its loss a topic is reported.
const REPORT_MS: u64 = 24 * 3_600_000;

/// What a partition knows of a loss before its present leader epoch.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EpochLoss {
    /// Whether the log's directory may have lost writes of the broker's previous run.
    pub is_disk_in_doubt: bool,
    /// When the epoch began here, in elapsed milliseconds.
    pub began_ms: u64,
    /// Whether a producer has appended in this epoch.
    pub has_appended: bool,
}

/// One shard's topics, each with the end of its report in elapsed milliseconds.
#[derive(Default)]
pub(super) struct OffsetReuse(BTreeMap<Str, u64>);

impl OffsetReuse {
    /// Called after each append of a producer. Without a new record, no consumer can skip one.
    pub(crate) fn on_appended(&mut self, cx: &Context, partition: &mut Partition) {
        if std::mem::replace(&mut partition.epoch_loss.has_appended, true) {
            return;
        }
        let until_ms = partition.epoch_loss.began_ms + REPORT_MS;
        let Some(offset) = partition.reused_offset().filter(|_| cx.now.elapsed_ms < until_ms) else {
            return;
        };
        if self.0.insert(partition.topic.clone(), until_ms).is_none() {
            tracing::warn!(
                topic = &*partition.topic,
                partition = partition.log.key().partition,
                offset,
                "new records may have lost offsets, so running consumers of the topic may skip some"
            );
        }
    }

    /// The topics whose report has not ended, unless they were deleted.
    pub(crate) fn topics<'a>(&'a self, cx: &'a Context) -> impl Iterator<Item = &'a Str> {
        let current = self
            .0
            .iter()
            .filter(|(_, until_ms)| cx.now.elapsed_ms < **until_ms);
        current
            .map(|(topic, _)| topic)
            .filter(|topic| cx.image.topic_by_name(topic).is_some())
    }
}
