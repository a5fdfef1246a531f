//! The coordinator's checks of finished backups: for `klamm storage sync`, in the background, and for `klamm storage
//! verify`.
//!
//! The next backup uploads again whatever a check finds missing. Only the tier of a topic cannot be repaired that way.

use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_protocol::Str;
use klamm_protocol::messages::backup::BackupResponse;
use klamm_storage::LogKey;
use klamm_storage::backup::{BackupCheck, BackupDefect, BackupName, SkippedPartition};
use klamm_storage::tier::Bucket;

use super::retention::origins;
use super::uploads::named;
use crate::context::Context;
use crate::job::Job;
use crate::job::backup::{BackupJob, Task};

/// A backup is checked after this many intervals, and after this many if the last one had a defect.
const INTERVALS: (u64, u64) = (60, 10);

/// The pause between the steps of a check that no client waits for, and the pause after a failed step.
const PACE_MS: u64 = 100;
const RETRY_MS: u64 = 1_000;

/// The most defects that are named, and the most transactional ids in each.
const NAMED_MAX: usize = 20;
const TRANSACTIONS_MAX: usize = 10;

struct RunningCheck {
    serial: i64,
    /// The attempt that has made the backup.
    attempt: i64,
    pause_ms: u64,
    /// When the next step begins; `None` while one runs.
    next: Option<(u64, Box<BackupCheck>)>,
}

/// The state of the checks of finished backups.
pub(super) struct BackupChecks {
    bucket: Arc<dyn Bucket>,
    /// The check that the objects exist, and the one that reads them back.
    runs: [Option<RunningCheck>; 2],
    serial: i64,
    due_ms: u64,
    /// The first attempt that a client waits for, the last one that was checked, and the last one that was complete.
    requested: i64,
    checked: i64,
    whole: i64,
    /// When a check last found a backup complete.
    pub whole_ms: Option<u64>,
    /// The logs that the next backup uploads again, and whether it must not build on the last manifest at all.
    pub lost: BTreeSet<LogKey>,
    pub lost_manifest: i64,
    /// Whether the last check found a defect that another backup repairs, and whether a backup should therefore begin
    /// at once.
    is_repairable: bool,
    pub wants_backup: bool,
    /// What the latest backup lacks: the partitions that are left out, and the defects that each kind of check has
    /// found.
    left_out: Vec<String>,
    defects: [Vec<String>; 2],
    /// The serial of the latest check that has read a backup back, and all that it has found.
    verified: (i64, Vec<String>),
    /// Why the latest step has failed.
    pub failure: Option<String>,
}

fn first_few(all: impl Iterator<Item = String>) -> Vec<String> {
    let mut all = all.fuse();
    let mut named: Vec<String> = all.by_ref().take(NAMED_MAX).collect();
    let more = all.count();
    named.extend((more > 0).then(|| format!("and {more} more")));
    named
}

impl BackupChecks {
    pub(crate) fn new(bucket: Arc<dyn Bucket>) -> BackupChecks {
        BackupChecks {
            bucket,
            runs: [None, None],
            serial: 0,
            due_ms: 0,
            requested: 0,
            checked: 0,
            whole: 0,
            whole_ms: None,
            lost: BTreeSet::new(),
            lost_manifest: 0,
            is_repairable: false,
            wants_backup: false,
            left_out: Vec::new(),
            defects: Default::default(),
            verified: (0, Vec::new()),
            failure: None,
        }
    }

    /// Records that a client waits for the check of this attempt, or of a later one.
    pub(crate) fn request(&mut self, attempt: i64) {
        self.requested = attempt;
    }

    /// Whether a check is running. Its backup must not be deleted meanwhile.
    pub(crate) fn is_running(&self) -> bool {
        self.runs.iter().any(Option::is_some)
    }

    /// Whether a check has found a backup complete, and none has found a defect since.
    pub(crate) fn has_found_whole(&self) -> bool {
        self.whole_ms.is_some() && self.lost.is_empty() && self.defects().next().is_none()
    }

    /// Why the latest backup cannot be restored as a whole.
    pub(crate) fn defects(&self) -> impl Iterator<Item = &String> {
        self.left_out.iter().chain(self.defects.iter().flatten())
    }

    pub(crate) fn describe(&self, cx: &Context, response: BackupResponse) -> BackupResponse {
        let age_ms = |since_ms: u64| (cx.now.elapsed_ms - since_ms).cast_signed();
        BackupResponse {
            finished: self.whole,
            checked: self.checked,
            defects: self.defects().map(|text| Str::from(&**text)).collect(),
            checked_ms: self.whole_ms.map_or(-1, age_ms),
            verifying: self.runs[1].as_ref().map_or(self.verified.0, |run| run.serial),
            verified: self.verified.0,
            findings: self.verified.1.iter().map(|text| Str::from(&**text)).collect(),
            ..response
        }
    }

    /// Stops all checks, as another broker makes the backups now.
    pub(crate) fn stop(&mut self) {
        (self.runs, self.failure, self.due_ms) = ([None, None], None, 0);
        self.left_out.clear();
        self.defects.iter_mut().for_each(Vec::clear);
    }

    /// Called when an attempt has finished the backup `name`.
    pub(crate) fn on_finished(
        &mut self,
        cx: &Context,
        attempt: i64,
        name: BackupName,
        left_out: &[SkippedPartition],
    ) {
        let description = |one: &SkippedPartition| {
            let transactions = one.name_transactions(TRANSACTIONS_MAX);
            named(
                cx,
                one.key(),
                format!("it is left out, as {}{transactions}", one.reason),
            )
        };
        let description = first_few(left_out.iter().map(description));
        if description != self.left_out && !description.is_empty() {
            tracing::warn!(partitions = ?description, "the backup is incomplete");
        }
        self.left_out = description;
        if !left_out.is_empty() {
            (self.checked, self.due_ms) = (attempt, 0);
            return;
        }
        let is_requested = self.checked < self.requested && self.requested <= attempt;
        // A check that some client waits for is never given up for another client's.
        let is_busy = |run: &RunningCheck| !is_requested || run.pause_ms == 0;
        if (is_requested || self.due_ms <= cx.now.elapsed_ms) && !self.runs[0].as_ref().is_some_and(is_busy) {
            let pause_ms = if self.whole < self.requested && self.requested <= attempt {
                0
            } else {
                PACE_MS
            };
            self.begin(cx, name, false, (attempt, pause_ms));
        }
    }

    /// Checks the backup `base`. Called when attempts keep failing, as a damaged base may be the cause.
    pub(crate) fn suspect(&mut self, cx: &Context, base: BackupName) {
        if self.runs[0].is_none() {
            self.begin(cx, base, false, (0, PACE_MS));
        }
    }

    /// Reads a backup back.
    pub(crate) fn verify(&mut self, cx: &Context, name: BackupName) {
        self.begin(cx, name, true, (0, 0));
    }

    fn begin(&mut self, cx: &Context, name: BackupName, reads_back: bool, (attempt, pause_ms): (i64, u64)) {
        self.serial += 1;
        let checking = BackupCheck::new(Arc::clone(&self.bucket), name, origins(cx), reads_back);
        self.runs[usize::from(reads_back)] = Some(RunningCheck {
            serial: self.serial,
            attempt,
            pause_ms,
            next: Some((0, Box::new(checking))),
        });
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        let waiting = self.runs.iter().flatten().filter_map(|run| run.next.as_ref());
        waiting.map(|(due_ms, _)| *due_ms).min()
    }

    pub(crate) fn poll(&mut self, cx: &mut Context) {
        for run in self.runs.iter_mut().flatten() {
            if let Some((_, checking)) = run.next.take_if(|(due_ms, _)| *due_ms <= cx.now.elapsed_ms) {
                let (bucket, serial, task) = (Arc::clone(&self.bucket), run.serial, Task::Check(checking));
                cx.job(Job::Backup(Box::new(BackupJob { bucket, serial, task })));
            }
        }
    }

    pub(crate) fn on_step(
        &mut self,
        cx: &Context,
        serial: i64,
        checking: Box<BackupCheck>,
        result: Result<(), String>,
    ) {
        let mut runs = self.runs.iter_mut().enumerate();
        let Some((kind, Some(run))) =
            runs.find(|(_, run)| run.as_ref().is_some_and(|run| run.serial == serial))
        else {
            return;
        };
        let (now_ms, attempt) = (cx.now.elapsed_ms, run.attempt);
        self.failure = result.err();
        let Some(defects) = checking.defects() else {
            let pause_ms = self.failure.as_ref().map_or(run.pause_ms, |_| RETRY_MS);
            run.next = Some((now_ms + pause_ms, checking));
            return;
        };
        self.runs[kind] = None;
        let is_repairable = self.record_defects(cx, kind, checking.name(), defects);
        self.wants_backup |= is_repairable && !self.is_repairable;
        self.is_repairable = is_repairable;
        let intervals = if defects.is_empty() {
            INTERVALS.0
        } else {
            INTERVALS.1
        };
        self.due_ms = match is_repairable {
            true => 0,
            false => now_ms.saturating_add(cx.config.tier.backup_interval_ms.saturating_mul(intervals)),
        };
        if kind == 1 {
            self.verified = (
                serial,
                first_few(defects.iter().map(|defect| describe_defect(cx, defect))),
            );
        }
        if !is_repairable {
            self.checked = self.checked.max(attempt);
        }
        if defects.is_empty() && self.defects[1].is_empty() {
            (self.whole, self.whole_ms) = (self.whole.max(attempt), Some(now_ms));
        }
        // A client has asked while this check ran.
        self.wants_backup |= attempt > 0 && !is_repairable && self.checked < self.requested;
    }

    /// Records the defects that a check has found. Returns whether another backup repairs some of them.
    fn record_defects(
        &mut self,
        cx: &Context,
        kind: usize,
        name: &BackupName,
        defects: &[BackupDefect],
    ) -> bool {
        for defect in defects {
            match defect {
                BackupDefect::Manifest(_) => self.lost_manifest = name.number,
                BackupDefect::Copy(key, _) => _ = self.lost.insert(*key),
                BackupDefect::Tier(..) => {}
            }
        }
        if let Some(first) = defects.first() {
            let (count, first) = (defects.len(), describe_defect(cx, first));
            tracing::error!(backup = %name, count, first, "the bucket lacks objects of the backup");
        }
        // A check that only tests whether objects exist sees no damage, so it could never report that the damage is
        // repaired.
        let lasts = |defect: &&BackupDefect| kind == 0 || matches!(defect, BackupDefect::Tier(..));
        self.defects[kind] = first_few(
            defects
                .iter()
                .filter(lasts)
                .map(|defect| describe_defect(cx, defect)),
        );
        defects
            .iter()
            .any(|defect| !matches!(defect, BackupDefect::Tier(..)))
    }
}

fn describe_defect(cx: &Context, defect: &BackupDefect) -> String {
    match defect {
        BackupDefect::Manifest(reason) => {
            format!("the manifest: {reason}; the next backup uploads everything again")
        }
        BackupDefect::Copy(key, reason) => {
            named(cx, *key, format!("{reason}; the next backup uploads it again"))
        }
        BackupDefect::Tier(key, reason) => named(
            cx,
            *key,
            format!("{reason}; put the object back, or delete its records"),
        ),
    }
}
