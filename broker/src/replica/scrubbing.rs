//! The scrubber: goes through the open logs at a set pace, one job at a time, to find damage before a reader does.
//!
//! Nothing has failed yet when it finds some. So the log stays in service until a repair can begin without taking the
//! partition offline, which for a single replica is never.

use std::collections::BTreeMap;

use klamm_storage::{Damage, LogKey, ScrubCursor};

use crate::context::Context;
use crate::job::damage::Work;
use crate::job::{ReadFailure, ReadFault};
use crate::replica::Replicas;
use crate::replica::partition::name;
use crate::replica::sweep::STEP;
use crate::replica::upkeep::Closing;

/// The first pass begins after at most this time. A broker that has just started has other work for its disks.
const FIRST_PASS_MS: u64 = 600_000;

/// A step checks about this many bytes.
const STEP_BYTES: u64 = 2 << 20;

/// A step counts as at least this many bytes, as it opens files and makes the disk seek.
const STEP_BYTES_MIN: u64 = 256 << 10;

/// How often damaged logs that are in service are looked at again.
const REVIEW_MS: u64 = 1_000;

/// See the module.
#[derive(Default)]
pub(super) struct Scrubber {
    /// When the latest pass began.
    began_ms: Option<u64>,
    is_in_pass: bool,
    /// The last log that this pass has finished.
    behind: Option<LogKey>,
    /// The log that it is in, and the place there.
    within: Option<(LogKey, ScrubCursor)>,
    is_running: bool,
    /// No step begins before this time.
    pause_ms: u64,
    /// When the next step is due.
    due_ms: Option<u64>,
    /// Damaged logs that are in service.
    noticed: BTreeMap<LogKey, Damage>,
    review_ms: u64,
    /// Bytes of batches that it has checked.
    pub bytes: u64,
}

impl Scrubber {
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.due_ms
    }

    /// The number of damaged logs that are in service.
    pub fn noticed(&self) -> usize {
        self.noticed.len()
    }

    /// A log is closed or gone. Returns whether its damage was known.
    pub fn forget(&mut self, key: LogKey) -> bool {
        self.within.take_if(|(within, _)| *within == key);
        self.noticed.remove(&key).is_some()
    }

    fn schedule(&mut self, cx: &Context) {
        let config = &cx.config.cluster;
        let pass_ms = match self.began_ms {
            _ if self.is_in_pass => 0,
            Some(began_ms) => began_ms.saturating_add(config.scrub_interval_ms),
            None => config.scrub_interval_ms.min(FIRST_PASS_MS),
        };
        self.due_ms = (config.scrub_rate > 0 && !self.is_running).then_some(pass_ms.max(self.pause_ms));
    }

    fn pause(&mut self, cx: &Context, bytes: u64) {
        let pause_ms = bytes.max(STEP_BYTES_MIN) * 1000 / cx.config.cluster.scrub_rate.max(1);
        self.pause_ms = cx.now.elapsed_ms + pause_ms.max(1);
        self.schedule(cx);
    }
}

impl Replicas {
    /// Does the next step if it is due.
    pub(super) fn scrub(&mut self, cx: &mut Context) {
        let now_ms = cx.now.elapsed_ms;
        if self.scrubber.review_ms <= now_ms {
            self.scrubber.review_ms = now_ms + REVIEW_MS;
            for key in self.scrubber.noticed.keys().copied().collect::<Vec<_>>() {
                self.repair_noticed(cx, key);
            }
        }
        let scrubber = &mut self.scrubber;
        scrubber.schedule(cx);
        if !matches!(self.closing, Closing::No) {
            scrubber.due_ms = None;
        }
        if scrubber.due_ms.is_none_or(|due_ms| due_ms > now_ms) {
            return;
        }
        if !std::mem::replace(&mut scrubber.is_in_pass, true) {
            (scrubber.began_ms, scrubber.behind) = (Some(now_ms), None);
        }
        let keys = self.partitions.keys_after(scrubber.behind, STEP);
        for key in keys.iter().copied() {
            let cursor = scrubber.within.take_if(|(within, _)| *within == key);
            let cursor = cursor.map(|(_, cursor)| cursor);
            if let Ok(partition) = self.partitions.online(&key) {
                if let Some(job) = partition.log.scrub(cursor.clone(), STEP_BYTES) {
                    scrubber.within = cursor.map(|cursor| (key, cursor));
                    (scrubber.is_running, scrubber.due_ms) = (true, None);
                    return cx.job(Work::Scrub(job).on(partition.lane, key));
                }
                // Retention or an operator has removed the damage.
                scrubber.noticed.remove(&key);
            }
            scrubber.behind = Some(key);
        }
        scrubber.is_in_pass = keys.len() == STEP;
        scrubber.pause(cx, 0);
    }

    /// A step has ended. If the log has changed meanwhile, the step is done again.
    pub fn on_scrubbed(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        result: Result<(ScrubCursor, u64), ReadFailure>,
        faults: Vec<(LogKey, ReadFault)>,
    ) {
        let scrubber = &mut self.scrubber;
        scrubber.is_running = false;
        let mut checked = 0;
        match result {
            Ok((cursor, bytes)) => (scrubber.within, checked) = (Some((key, cursor)), bytes),
            Err(ReadFailure::Gone) => {}
            Err(ReadFailure::Disk) => (scrubber.within, scrubber.behind) = (None, Some(key)),
        }
        scrubber.bytes += checked;
        scrubber.pause(cx, checked);
        for (key, fault) in faults {
            match fault {
                ReadFault::Damaged(damage) => self.notice_damage(cx, key, damage),
                // One bad sector that no client needs must not take the whole directory offline.
                ReadFault::Disk(error) => {
                    tracing::error!(error, "the scrubber cannot read a log: replace the disk")
                }
            }
        }
    }

    /// Background work has found damage in an open log.
    pub(super) fn notice_damage(&mut self, cx: &mut Context, key: LogKey, damage: Damage) {
        let Ok(partition) = self.partitions.online(&key) else {
            return;
        };
        let (partition, error) = (name(&partition.topic, key), damage.to_string());
        let is_new = self.scrubber.noticed.insert(key, damage).is_none();
        self.repairs.found += u64::from(is_new);
        self.repair_noticed(cx, key);
        if is_new && self.scrubber.noticed.contains_key(&key) {
            tracing::error!(
                %partition,
                error,
                "the log is damaged, and no other replica is in sync to repair it: if there is none, restore its directory \
                 from a copy, or delete the records"
            );
        }
    }

    fn repair_noticed(&mut self, cx: &mut Context, key: LogKey) {
        let Ok(partition) = self.partitions.online(&key) else {
            self.scrubber.forget(key);
            return;
        };
        let is_needed = partition.leads() && partition.in_sync_replicas == 1;
        if let Some(damage) = self.scrubber.noticed.get(&key).cloned()
            && partition.is_replicated()
            && !is_needed
        {
            self.on_open_log_damaged(cx, key, damage);
        }
    }
}
