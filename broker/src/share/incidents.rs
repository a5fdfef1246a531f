//! Counts and logs what has gone wrong with the records of share groups. The counts outlive a window, but not the
//! process.

use std::collections::BTreeMap;
use std::ops::Range;

use klamm_client::admin::{QueueLimit, QueueStatus};
use klamm_protocol::Str;

use super::ShareKey;
use crate::base::limits::SHARE_INCIDENTS_MAX;
use crate::context::Context;
use crate::job::labels::Labels;

/// For how long after the last incident of a kind their count is reported.
const REPORTED_MS: u64 = 24 * 3_600_000;

/// A group logs at most this many warnings of a kind for a partition within this time.
const WARNINGS_MAX: u32 = 10;
const WARNING_PERIOD_MS: u64 = 600_000;

/// The incidents of all groups in the partitions that this broker leads, or has led.
#[derive(Default)]
pub(super) struct ShareIncidents {
    by_partition: BTreeMap<ShareKey, PartitionIncidents>,
}

#[derive(Default)]
struct PartitionIncidents {
    updated_ms: u64,
    /// Known once their window was dropped.
    state_epoch: Option<i32>,
    dead: i64,
    expired: IncidentCount,
    invalid_times: IncidentCount,
    due_after_retention: IncidentCount,
    lost_dead_letters: IncidentCount,
    /// The labels before this offset were reported. A window that is loaded again reads them again.
    reported_end: i64,
    limit_warned_ms: Option<u64>,
}

#[derive(Default)]
struct IncidentCount {
    count: i64,
    last_ms: u64,
    warnings: u32,
    period_end_ms: u64,
}

impl IncidentCount {
    /// Counts incidents. Returns whether they may be logged.
    fn add(&mut self, count: i64, now_ms: u64) -> bool {
        self.count = self.recent(now_ms).saturating_add(count);
        self.last_ms = now_ms;
        if now_ms >= self.period_end_ms {
            self.period_end_ms = now_ms + WARNING_PERIOD_MS;
            self.warnings = 0;
        }
        self.warnings = self.warnings.saturating_add(1);
        self.warnings <= WARNINGS_MAX
    }

    /// The count; 0 if the last incident is too old to be reported.
    fn recent(&self, now_ms: u64) -> i64 {
        if now_ms < self.last_ms + REPORTED_MS {
            self.count
        } else {
            0
        }
    }
}

/// Logs a warning that names the group and the partition.
macro_rules! warn_about {
    ($cx:expr, $key:expr, $($fields:tt)*) => {{
        let (log, group) = $key;
        let topic = $cx.image.topic(log.topic_id).map_or(Str::EMPTY, |topic| topic.name.clone());
        tracing::warn!(group = &**group, topic = &*topic, partition = log.partition, $($fields)*);
    }};
}

impl ShareIncidents {
    /// The entry of a group in a partition, which is created if needed and marked as updated. If the map is full, its
    /// older half is forgotten first.
    fn of(&mut self, cx: &Context, key: &ShareKey) -> &mut PartitionIncidents {
        if self.by_partition.len() >= SHARE_INCIDENTS_MAX && !self.by_partition.contains_key(key) {
            self.forget_older_half();
        }
        let (log, group) = key;
        let incidents = self.by_partition.entry((*log, group.detached())).or_default();
        incidents.updated_ms = cx.now.elapsed_ms;
        incidents
    }

    fn forget_older_half(&mut self) {
        let mut times: Vec<u64> = self
            .by_partition
            .values()
            .map(|incidents| incidents.updated_ms)
            .collect();
        let (_, median_ms, _) = times.select_nth_unstable(self.by_partition.len() / 2);
        self.by_partition
            .retain(|_, incidents| incidents.updated_ms > *median_ms);
    }

    /// A new group does not inherit the incidents of a deleted one with its name.
    pub(crate) fn forget(&mut self, key: &ShareKey) {
        self.by_partition.remove(key);
    }

    /// Notes the state epoch of a window that is loaded or dropped. It changes when the group's offsets are reset, which
    /// ends the incidents.
    pub(crate) fn follow_state_epoch(&mut self, key: &ShareKey, state_epoch: i32) {
        if let Some(incidents) = self.by_partition.get_mut(key)
            && *incidents.state_epoch.get_or_insert(state_epoch) != state_epoch
        {
            self.forget(key);
        }
    }

    /// Counts records that were rejected, or delivered too often.
    pub(crate) fn note_dead(&mut self, cx: &Context, key: &ShareKey, records: i64) {
        if records > 0 {
            let incidents = self.of(cx, key);
            incidents.dead = incidents.dead.saturating_add(records);
        }
    }

    /// Counts and logs unfinished records that the log has deleted. They were among `offsets`.
    pub(crate) fn note_expired(&mut self, cx: &Context, key: &ShareKey, records: i64, offsets: &Range<i64>) {
        if records > 0 && self.of(cx, key).expired.add(records, cx.now.elapsed_ms) {
            warn_about!(
                cx,
                key,
                records,
                ?offsets,
                "records were deleted before a share group finished them"
            );
        }
    }

    /// Counts records whose dead letters could not be written. The caller logs them.
    pub(crate) fn note_lost_dead_letters(&mut self, cx: &Context, key: &ShareKey, records: i64) {
        self.of(cx, key).lost_dead_letters.add(records, cx.now.elapsed_ms);
    }

    /// Warns that a group is at a limit, at most once in each `WARNING_PERIOD_MS`.
    pub(crate) fn note_limit(&mut self, cx: &Context, key: &ShareKey, limit: QueueLimit) {
        let now_ms = cx.now.elapsed_ms;
        let incidents = self.of(cx, key);
        if incidents
            .limit_warned_ms
            .is_none_or(|warned_ms| warned_ms + WARNING_PERIOD_MS <= now_ms)
        {
            incidents.limit_warned_ms = Some(now_ms);
            warn_about!(
                cx,
                key,
                limit = limit.name(),
                "a share group is at a limit, and later records wait"
            );
        }
    }

    /// Reports the delivery times that are invalid, or later than the topic's retention. It skips the offsets that were
    /// reported before, since a window that is loaded again reads its labels again.
    pub(crate) fn note_labels(
        &mut self,
        cx: &Context,
        key: &ShareKey,
        labels: &Labels,
        retention_ms: Option<u64>,
    ) {
        let now_ms = cx.now.elapsed_ms;
        let reported_end = self
            .by_partition
            .get(key)
            .map_or(0, |incidents| incidents.reported_end);
        for invalid in labels
            .invalid_times
            .iter()
            .filter(|invalid| invalid.offset >= reported_end)
        {
            let incidents = self.of(cx, key);
            incidents.reported_end = invalid.offset + 1;
            if incidents.invalid_times.add(1, now_ms) {
                warn_about!(
                    cx,
                    key,
                    offset = invalid.offset,
                    header = &*invalid.header,
                    value = &*invalid.value,
                    "{}",
                    invalid.problem
                );
            }
        }
        let Some(retention_ms) = retention_ms else { return };
        for (offset, label) in &labels.labels {
            if *offset >= reported_end
                && label.due_ms > Some(cx.now.unix_ms)
                && label.is_due_after(retention_ms)
            {
                let incidents = self.of(cx, key);
                incidents.reported_end = incidents.reported_end.max(offset + 1);
                if incidents.due_after_retention.add(1, now_ms) {
                    warn_about!(
                        cx,
                        key,
                        offset,
                        retention_ms,
                        "a record is due after its topic's retention"
                    );
                }
            }
        }
    }

    /// Adds the counts of a group in a partition to its status.
    pub(crate) fn add_to(&self, status: &mut QueueStatus, key: &ShareKey, now_ms: u64) {
        if let Some(incidents) = self.by_partition.get(key) {
            status.dead = incidents.dead;
            status.expired = status.expired.saturating_add(incidents.expired.recent(now_ms));
            // Records that are still held count after their day too.
            status.invalid_times = status.invalid_times.max(incidents.invalid_times.recent(now_ms));
            status.lost_dead_letters = incidents.lost_dead_letters.recent(now_ms);
        }
    }
}
