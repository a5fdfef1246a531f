//! Decides when old backups are deleted, and how soon removed records are dropped from new ones.

use std::sync::Arc;

use klamm_storage::backup::{BackupName, BackupPruner, OriginLookup, SkippedPartition};
use klamm_storage::tier::Bucket;

use crate::context::Context;

/// Old backups are deleted this many times in `klamm.storage.backup.retention.ms`, and at least this often.
const PRUNINGS: u64 = 4;
const PRUNING_MS_MAX: u64 = 900_000;

/// The number of backups after which a partly used pack is repacked. Most chunks of busy logs are replaced by then anyway.
pub(super) fn repack_age(cx: &Context) -> i64 {
    backups_in_retention(cx) / 16
}

/// A log that has lost records to compaction or DeleteRecords is uploaded again once in this many backups.
pub(super) fn rewrite_period(cx: &Context) -> i64 {
    backups_in_retention(cx) / 4
}

fn backups_in_retention(cx: &Context) -> i64 {
    let config = &cx.config.tier;
    i64::try_from(config.backup_retention_ms / config.backup_interval_ms.max(1)).unwrap_or(i64::MAX)
}

/// The coordinator's state for deleting old backups.
#[derive(Default)]
pub(super) struct BackupRetention {
    /// When the next pruning may begin, and whether one runs.
    due_ms: u64,
    is_running: bool,
    /// When the last pruning that succeeded has begun, and when the latest one, in milliseconds since 1970.
    pruned_ms: (i64, i64),
    /// Why the latest pruning has failed.
    pub failure: Option<String>,
    /// No manifest has a lower number.
    pub horizon: i64,
    /// The newest backup that this coordinator has finished with every partition.
    complete: Option<BackupName>,
    /// While backups fail or are incomplete: a time that the cut of the last complete one is not after.
    stalled_ms: Option<i64>,
}

impl BackupRetention {
    /// Called when a backup is finished.
    pub(crate) fn on_finished(&mut self, cx: &Context, left_out: &[SkippedPartition]) {
        match left_out.is_empty() {
            true => {
                // The pruning has probably failed for the same reason as the backups.
                if self.stalled_ms.is_some() && self.failure.is_some() {
                    self.due_ms = 0;
                }
                self.complete = cx.image.backups.state.base(&cx.image.cluster_id);
                self.stalled_ms = None;
            }
            false => self.on_stalled(cx),
        }
    }

    /// Called when an attempt has brought no complete backup.
    pub(crate) fn on_stalled(&mut self, cx: &Context) {
        let state = &cx.image.backups.state;
        self.stalled_ms = self.stalled_ms.or((state.finished > 0).then_some(state.cut_ms));
    }

    /// Forgets what another coordinator may change.
    pub(crate) fn stop(&mut self) {
        (self.complete, self.stalled_ms) = (None, None);
    }

    /// Whether the last complete backup is kept although the retention is over.
    pub(crate) fn is_overdue(&self, cx: &Context) -> bool {
        self.stalled_ms.is_some_and(|cut_ms| cut_ms < since_ms(cx))
    }

    /// The next pruning, if one is due. It keeps the last backup that has every partition.
    pub(crate) fn begin(&mut self, cx: &Context, bucket: &Arc<dyn Bucket>) -> Option<BackupPruner> {
        let state = &cx.image.backups.state;
        let base = state.base(&cx.image.cluster_id)?;
        let complete = self.complete.clone().filter(|name| name.number >= state.first);
        let newest = complete.unwrap_or(base);
        if self.is_running || cx.now.elapsed_ms < self.due_ms || newest.number == self.horizon {
            return None;
        }
        let unix_ms = cx.now.unix_ms;
        (self.is_running, self.pruned_ms.1) = (true, unix_ms);
        let tiers = cx.image.tiers.clone();
        let live = move |key, id| {
            let tier = tiers.get(&key).filter(|tier| tier.id == id);
            tier.map(|tier| tier.pointer)
        };
        let swept_ms = unix_ms.saturating_sub_unsigned(cx.config.tier.delete_delay_ms());
        let pruner = BackupPruner::new(Arc::clone(bucket), newest, since_ms(cx))
            .thinning(self.pruned_ms.0..unix_ms)
            .own_from(state.first)
            .sweeping(swept_ms, origins(cx), Box::new(live));
        // After a failure, the newest manifest may be lost, or be from before this process.
        Some(match self.stalled_ms {
            Some(_) => pruner.if_complete(),
            None => pruner,
        })
    }

    /// Ends a pruning with its horizon; `None` if it was given up.
    pub(crate) fn end(&mut self, cx: &Context, result: Result<Option<i64>, String>) {
        match result {
            Ok(None) => {}
            Ok(Some(horizon)) => {
                (self.horizon, self.pruned_ms.0, self.failure) = (horizon, self.pruned_ms.1, None);
            }
            Err(reason) => {
                tracing::warn!(reason, "old backups are deleted later");
                self.failure = Some(format!("old backups cannot be deleted: {reason}"));
            }
        }
        let pause_ms = (cx.config.tier.backup_retention_ms / PRUNINGS).min(PRUNING_MS_MAX);
        (self.is_running, self.due_ms) = (false, cx.now.elapsed_ms.saturating_add(pause_ms));
    }
}

/// The time from which on the cluster stays restorable.
fn since_ms(cx: &Context) -> i64 {
    let retention_ms = cx.config.tier.backup_retention_ms;
    cx.now.unix_ms.saturating_sub_unsigned(retention_ms)
}

/// The folders that tiers have inherited, by the present metadata.
pub(super) fn origins(cx: &Context) -> OriginLookup {
    let backups = cx.image.backups.clone();
    Box::new(move |key, id| backups.origins(key, id).to_vec())
}
