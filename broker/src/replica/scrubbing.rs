//! The scrubber: goes through the open logs at a set pace, one job at a time, to find damage before a reader does.
//!
//! When it finds damage, no request has failed yet, and a repair takes the replica out of service until it succeeds. So
//! a repair begins only when a *probe* has shown that another replica can read the damaged batches, and the partition
//! can do without this replica. One that needs all its replicas never can, and refuses writes during the repair.

use std::collections::BTreeMap;

use klamm_storage::{LogDamage, LogKey, ScrubCursor};

use crate::base::work_budget::BackgroundTask;
use crate::context::Context;
use crate::job::damage::Work;
use crate::job::{ReadFailure, ReadFault};
use crate::peers::CallPurpose;
use crate::replica::Replicas;
use crate::replica::maintenance::ShutdownPhase;
use crate::replica::partition::{Partition, name};
use crate::replica::repair::requests::probe;

/// The first pass begins after at most this time. A broker that has just started has other work for its disks.
const FIRST_PASS_MS: u64 = 600_000;

/// A step checks about this many bytes.
const STEP_BYTES: u64 = 2 << 20;

/// A step counts as at least this many bytes, as it opens files and makes the disk seek.
const STEP_BYTES_MIN: u64 = 256 << 10;

/// How often the scrubber checks whether damaged logs that are in service can be repaired.
const REVIEW_MS: u64 = 1_000;

/// Each replica waits this much longer with its repair than the one before it in the assignment. Replicas that find
/// damage at the same time would otherwise all leave service at once.
const STAGGER_MS: u64 = 2 * REVIEW_MS;

/// Damage in a log that is in service.
struct KnownDamage {
    /// `None` if the disk cannot read the log. A repair would meet the same error, and fail the whole directory.
    damage: Option<LogDamage>,
    at_ms: u64,
    /// The number of probes so far. It selects the next log to probe, and the replica to send the probe to.
    probes: usize,
}

/// The progress of the passes, and what they have found.
#[derive(Default)]
pub(super) struct Scrubber {
    /// When the latest pass began.
    began_ms: Option<u64>,
    is_in_pass: bool,
    /// The last log that this pass has finished.
    cursor: Option<LogKey>,
    /// Passes begin after this log, and wrap around. It is chosen at random, as a broker may never run for a whole
    /// pass.
    last: Option<LogKey>,
    /// Whether this pass still has to wrap around from the highest key to the lowest.
    will_wrap: bool,
    /// The log that is being checked, and the position in it.
    position: Option<(LogKey, ScrubCursor)>,
    /// The position at which to continue if the running step fails.
    after_failure: Option<ScrubCursor>,
    /// The log in which this pass has last failed.
    failed: Option<LogKey>,
    is_running: bool,
    /// No step begins before this time.
    pause_ms: u64,
    /// When the next step is due.
    due_ms: Option<u64>,
    /// Damaged logs that are in service.
    known_damage: BTreeMap<LogKey, KnownDamage>,
    review_ms: u64,
    /// The damage whose probe is underway.
    probing: Option<(LogKey, LogDamage)>,
    /// Bytes of batches that it has checked.
    pub bytes: u64,
}

impl Scrubber {
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.due_ms
    }

    /// The number of damaged logs that are in service.
    pub(crate) fn known_damage(&self) -> usize {
        self.known_damage.len()
    }

    /// Forgets a log that is closed or removed. Returns whether it had known damage.
    pub(crate) fn forget(&mut self, key: LogKey) -> bool {
        self.position.take_if(|(position, _)| *position == key);
        self.known_damage.remove(&key).is_some()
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
            let mut keys: Vec<LogKey> = self.scrubber.known_damage.keys().copied().collect();
            keys.sort_by_key(|key| self.scrubber.known_damage[key].probes);
            for key in keys {
                self.repair_known_damage(cx, key);
            }
        }
        let scrubber = &mut self.scrubber;
        scrubber.schedule(cx);
        if !matches!(self.closing, ShutdownPhase::No) {
            scrubber.due_ms = None;
        }
        if scrubber.due_ms.is_none_or(|due_ms| due_ms > now_ms) {
            return;
        }
        if !std::mem::replace(&mut scrubber.is_in_pass, true) {
            if scrubber.began_ms.replace(now_ms).is_none() {
                let location = cx.random.next() % self.partitions.len().max(1) as u64;
                scrubber.last = self.partitions.iter().nth(location as usize).map(|(key, _)| *key);
            }
            (scrubber.cursor, scrubber.will_wrap, scrubber.failed) =
                (scrubber.last, scrubber.last.is_some(), None);
        }
        while cx.budget.take(BackgroundTask::Scrubbing) {
            let last = scrubber.last.filter(|_| !scrubber.will_wrap);
            let is_left = |key: &LogKey| last.is_none_or(|last| !self.partitions.is_after(*key, last));
            let Some(key) = self.partitions.key_after(scrubber.cursor).filter(is_left) else {
                (scrubber.is_in_pass, scrubber.cursor) = (std::mem::take(&mut scrubber.will_wrap), None);
                return scrubber.pause(cx, 0);
            };
            let cursor = scrubber.position.take_if(|(position, _)| *position == key);
            let cursor = cursor.map(|(_, cursor)| cursor);
            if let Ok(partition) = self.partitions.online(&key) {
                if let Some(job) = partition.log.scrub(cursor.clone(), STEP_BYTES) {
                    scrubber.position = cursor.map(|cursor| (key, cursor));
                    scrubber.after_failure = Some(job.after_failure());
                    (scrubber.is_running, scrubber.due_ms) = (true, None);
                    return cx.job(Work::Scrub(job).on(partition.io_queue, key));
                }
                if scrubber.failed != Some(key) {
                    // Retention or an operator has removed the damage.
                    scrubber.known_damage.remove(&key);
                }
            }
            scrubber.cursor = Some(key);
        }
    }

    /// Handles the result of a step. If the log has changed meanwhile, the step is repeated.
    pub(crate) fn on_scrubbed(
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
            Ok((cursor, bytes)) => (scrubber.position, checked) = (Some((key, cursor)), bytes),
            Err(ReadFailure::Gone) => {}
            Err(ReadFailure::Disk) => {
                scrubber.position = scrubber.after_failure.take().map(|cursor| (key, cursor));
                scrubber.failed = Some(key);
            }
        }
        scrubber.bytes += checked;
        scrubber.pause(cx, checked);
        for (key, fault) in faults {
            match fault {
                ReadFault::Damaged(damage) => self.record_damage(cx, key, damage),
                // One bad sector that no client needs must not take the whole directory offline.
                ReadFault::Disk(error) => {
                    tracing::error!(error, "the scrubber cannot read a log: replace the disk");
                    self.note(cx, key, None);
                }
            }
        }
    }

    /// Records damage that background work has found in an open log.
    pub(super) fn record_damage(&mut self, cx: &mut Context, key: LogKey, damage: LogDamage) {
        let Ok(partition) = self.partitions.online(&key) else {
            return;
        };
        let (is_replicated, partition) = (partition.is_replicated(), name(&partition.topic, key));
        let way_out = match damage.index_to_remove() {
            _ if is_replicated => {
                "it is repaired when min.insync.replicas other replicas are in sync, or all are, \
                and one can read these records. If none can, delete the records up to the next segment: \
                take the highest such offset of all replicas"
                    .to_owned()
            }
            Some(index) => format!(
                "stop the broker and remove {}, and its indexes are built again",
                index.display()
            ),
            None => {
                "restore its directory from a copy, or delete the records up to the next segment".to_owned()
            }
        };
        if self
            .scrubber
            .known_damage
            .get(&key)
            .is_none_or(|known| known.damage.as_ref() != Some(&damage))
        {
            tracing::error!(%partition, error = %damage, "the log is damaged, and stays in service: {way_out}");
        }
        self.note(cx, key, Some(damage));
        self.repair_known_damage(cx, key);
    }

    fn note(&mut self, cx: &Context, key: LogKey, damage: Option<LogDamage>) {
        let known_damage = self.scrubber.known_damage.entry(key).or_insert_with(|| {
            self.repairs.found += 1;
            KnownDamage {
                damage: None,
                at_ms: cx.now.elapsed_ms,
                probes: 0,
            }
        });
        known_damage.damage = damage;
    }

    /// Begins the repair of an index, or the probe for damaged batches, if the replica could be taken out of service
    /// now.
    fn repair_known_damage(&mut self, cx: &mut Context, key: LogKey) {
        let Ok(partition) = self.partitions.online(&key) else {
            self.scrubber.forget(key);
            return;
        };
        let may_close = can_close_for_repair(cx, key, partition);
        let state = cx.partition_state(key.topic_id, key.partition);
        let (Some(known_damage), Some(state)) = (self.scrubber.known_damage.get_mut(&key), state) else {
            return;
        };
        let turn = state.replicas.iter().take_while(|id| **id != cx.broker()).count() as u64;
        let is_due = may_close && known_damage.at_ms + turn * STAGGER_MS <= cx.now.elapsed_ms;
        let Some(damage) = known_damage.damage.clone() else {
            return;
        };
        if is_deleted(partition, &damage) {
            self.scrubber.known_damage.remove(&key);
            return;
        }
        if !is_due {
            return;
        }
        if damage.index_to_remove().is_some() {
            return self.on_open_log_damaged(cx, key, damage);
        }
        let others: Vec<_> = state
            .isr
            .iter()
            .copied()
            .filter(|id| *id != cx.broker())
            .collect();
        if self.scrubber.probing.is_none() && !others.is_empty() {
            known_damage.probes += 1;
            let to = others[known_damage.probes % others.len()];
            if probe(cx, key, damage.offset, to, CallPurpose::Probe) {
                self.scrubber.probing = Some((key, damage));
            }
        }
    }

    /// Handles the result of a probe. `could_read`: the other replica could read the batches that are damaged here.
    pub(super) fn on_probed(&mut self, cx: &mut Context, could_read: bool) {
        let Some((key, damage)) = self.scrubber.probing.take().filter(|_| could_read) else {
            return;
        };
        let Ok(partition) = self.partitions.online(&key) else {
            return;
        };
        let is_damaged = self.scrubber.known_damage.contains_key(&key) && !is_deleted(partition, &damage);
        if is_damaged && can_close_for_repair(cx, key, partition) && matches!(self.closing, ShutdownPhase::No)
        {
            self.on_open_log_damaged(cx, key, damage);
        }
    }
}

/// Whether the partition can accept records without this replica. A repair may turn into a copy of the whole log, so
/// the replica may be away for any length of time.
pub(super) fn can_leave(cx: &Context, key: LogKey, partition: &Partition) -> bool {
    let Some(state) = cx.partition_state(key.topic_id, key.partition) else {
        return false;
    };
    let is_needed =
        state.isr.contains(&cx.broker()) && state.isr.len() <= partition.in_sync_replicas_min().max(1);
    partition.is_replicated() && !is_needed
}

/// Whether this is the best time to close the log for a repair in place. A partition that needs all its replicas has no
/// better one than when all are in sync.
pub(super) fn can_close_for_repair(cx: &Context, key: LogKey, partition: &Partition) -> bool {
    let state = cx.partition_state(key.topic_id, key.partition);
    let is_whole = state.is_some_and(|state| state.isr.len() == state.replicas.len());
    can_leave(cx, key, partition) || (partition.is_replicated() && is_whole)
}

/// Whether retention or an operator has deleted the damaged segment.
fn is_deleted(partition: &Partition, damage: &LogDamage) -> bool {
    let first = partition.log.segment_times().next();
    first.is_some_and(|(base_offset, _)| damage.offset < base_offset)
}
