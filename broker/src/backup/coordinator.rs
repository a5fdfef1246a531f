//! The active broker with the lowest id makes the backups, one attempt after the other.
//!
//! 1. It commits the backup's number to the metadata. That ends the attempt of any other broker.
//! 2. All leaders *prepare*, then *hold* their high watermarks, and are *released* once all of them hold: that instant
//!    is the cut.
//! 3. It commits once more, to get metadata from after the cut. A leader that was replaced shows there.
//! 4. The leaders upload and *report*. It writes the manifest, and commits that.
//! 5. If a client waits, or from time to time, `checks` verifies that the bucket has all that the manifest names.
//!
//! Any failure ends the attempt, and the next one begins from 1.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use klamm_consensus::{BackupChanged, ControllerRequest, MetadataImage, NO_LEADER, TAKEN_OVER};
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::backup::{self, BackupRequest, BackupResponse, LostPartition};
use klamm_storage::LogKey;
use klamm_storage::backup::{BackupDefect, BackupName, BackupPruner, SkippedPartition};
use klamm_storage::tier::{Bucket, not_owner_message};

use super::checks::BackupChecks;
use super::grace_periods::GracePeriods;
use super::leader::BackupLeader;
use super::retention::{BackupRetention, repack_age};
use super::uploads::named;
use crate::base::deadlines::earliest;
use crate::base::ids::Waiter;
use crate::base::limits::BACKUP_HOLD_MS;
use crate::context::Context;
use crate::job::Job;
use crate::job::backup::{BackupJob, ManifestDraft, ManifestResult, Task};
use crate::metadata::brokers::peer;
use crate::peers::{CallPurpose, Channel, PeerRequest};
use crate::replica::Replicas;

/// How long the controller or a broker may take to respond.
const RESPONSE_TIMEOUT_MS: u64 = 5_000;

/// How long the brokers may take to get ready.
const PREPARE_MS: u64 = 30_000;

/// The first and the longest pause before a broker is asked again.
const RETRY_BACKOFF_MS: (u64, u64) = (5, 500);

/// The first pause after a failed attempt. It doubles up to the interval.
const BACKOFF_MS: u64 = 250;

/// The least time between two lines in the log about failures.
const WARNING_MS: u64 = 60_000;

/// The problem while the last complete backup outlives the retention.
const OVERDUE: &str = "the last complete backup is kept beyond klamm.storage.backup.retention.ms, with records that were \
                       deleted since";

/// After this many failed attempts in a row, the backup that they build on is checked.
const SUSPICIOUS_FAILURES: u32 = 4;

/// The numbers that backups skip after a take-over. The other cluster may still be writing a manifest with one of them.
const SKIPPED_NUMBERS: i64 = 1_000_000;

/// Drives the backups of the cluster, if this broker is the backup coordinator.
pub(super) struct BackupCoordinator {
    bucket: Arc<dyn Bucket>,
    /// Whether this broker is the backup coordinator, and whether the bucket is known to be the cluster's.
    is_active: bool,
    may_write: bool,
    pub checks: BackupChecks,
    leaderless: GracePeriods,
    attempt: Option<BackupAttempt>,
    /// When the next attempt begins, and whether a client waits for one.
    due_ms: u64,
    is_requested: bool,
    /// The number of attempts that this process has begun.
    begun: i64,
    /// The change of the metadata by which this broker has finished its last backup.
    last_change: i64,
    /// Failed attempts in a row, and the latest reason.
    failures: u32,
    failure: Option<String>,
    warning_ms: u64,
    retention: BackupRetention,
}

struct BackupAttempt {
    began_ms: u64,
    deadline_ms: u64,
    phase: AttemptPhase,
    /// The state of backups, as this attempt has found it or has proposed it last.
    state: BackupChanged,
    /// Whether the bucket's newest manifest is known to be the base.
    is_after_base: bool,
    /// This broker, and the leaders of partitions.
    brokers: BTreeSet<BrokerId>,
    /// The brokers that have not done the current step, and those of them with a request in flight.
    missing: BTreeSet<BrokerId>,
    in_flight: BTreeSet<BrokerId>,
    /// When the request is sent to the other missing brokers again, and the pause after that.
    retry_ms: (u64, u64),
    /// What the attempt waits for. It becomes the error message if the deadline passes.
    awaited: String,
    cut_ms: i64,
    image: Option<Arc<MetadataImage>>,
    reports: Vec<Bytes>,
    /// The logs that it uploads again.
    lost: BTreeSet<LogKey>,
    /// The partitions without a leader; once the manifest is written, all that it leaves out.
    left_out: Vec<SkippedPartition>,
    bytes: i64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AttemptPhase {
    Listing,
    Beginning,
    /// The brokers are sent this step of [`BackupRequest`].
    Requesting(i8),
    Confirming,
    Writing,
    Finishing,
    /// [`BackupCoordinator::failure`] says why.
    Failed,
}

fn coordinator_of(cx: &Context) -> Option<BrokerId> {
    cx.image
        .brokers()
        .find(|broker| broker.is_active())
        .map(|broker| broker.id)
}

impl BackupAttempt {
    fn enter(&mut self, cx: &Context, phase: AttemptPhase, within_ms: u64) {
        (self.phase, self.deadline_ms) = (phase, cx.now.elapsed_ms.saturating_add(within_ms));
    }

    /// Proposes `state` as the next one. The metadata shows whether the controller has taken it.
    fn propose(&mut self, cx: &mut Context, phase: AttemptPhase) {
        (self.state.change, self.state.broker_epoch) = (self.state.change + 1, cx.broker_epoch);
        let (broker_id, state) = (cx.broker(), self.state.clone());
        cx.send_to_controller(
            Waiter::NoReceiver,
            ControllerRequest::AlterBackup { broker_id, state },
            RESPONSE_TIMEOUT_MS,
        );
        self.awaited = "the controller does not answer".to_owned();
        self.enter(cx, phase, RESPONSE_TIMEOUT_MS);
    }

    fn begin_step(&mut self, cx: &Context, step: i8, within_ms: u64) {
        self.missing = self.brokers.clone();
        self.retry_ms = (0, RETRY_BACKOFF_MS.0);
        self.awaited = "a broker does not answer in time".to_owned();
        self.enter(cx, AttemptPhase::Requesting(step), within_ms);
    }
}

impl BackupCoordinator {
    pub(crate) fn new(bucket: Arc<dyn Bucket>) -> BackupCoordinator {
        BackupCoordinator {
            checks: BackupChecks::new(Arc::clone(&bucket)),
            bucket,
            is_active: false,
            may_write: false,
            leaderless: GracePeriods::default(),
            attempt: None,
            due_ms: 0,
            is_requested: false,
            begun: 0,
            last_change: -1,
            failures: 0,
            failure: None,
            warning_ms: 0,
            retention: BackupRetention::default(),
        }
    }

    /// Records that a client waits for a backup that has not begun yet.
    pub(crate) fn request(&mut self) {
        self.is_requested = true;
        self.checks.request(self.begun + 1);
    }

    /// What the latest backup lacks, and why old ones stay.
    pub(crate) fn problem(&self, cx: &Context) -> Option<String> {
        let first = self.checks.defects().next().or(self.retention.failure.as_ref());
        let overdue = self.retention.is_overdue(cx).then_some(OVERDUE);
        let problems = Vec::from_iter(first.map(String::as_str).into_iter().chain(overdue));
        (self.is_active && !problems.is_empty()).then(|| problems.join("; "))
    }

    /// Why the latest attempts have failed. One failure does not count, as any change of a leader causes one.
    pub(crate) fn repeated_failure(&self) -> Option<String> {
        self.failure
            .clone()
            .filter(|_| self.is_active && self.failures > 1)
    }

    /// The time since a check last found a backup complete; `None` if another broker makes the backups.
    pub(crate) fn unchecked_ms(&self, cx: &Context) -> Option<u64> {
        let since_ms = self.checks.whole_ms.unwrap_or(0);
        self.is_active.then(|| cx.now.elapsed_ms - since_ms)
    }

    pub(crate) fn describe(&self, cx: &Context, response: BackupResponse) -> BackupResponse {
        let failure = self.failure.as_ref().or(self.checks.failure.as_ref());
        let failure = failure
            .filter(|_| self.is_active)
            .cloned()
            .or_else(|| self.problem(cx));
        BackupResponse {
            error_message: failure
                .map(|text| text.as_str().into())
                .or(response.error_message.clone()),
            coordinator_id: coordinator_of(cx).unwrap_or(cx.broker()).0,
            coordinator_epoch: cx.broker_epoch,
            begun: self.begun,
            ..self.checks.describe(cx, response)
        }
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        let attempt_ms = match &self.attempt {
            Some(attempt) if attempt.in_flight.len() < attempt.missing.len() => {
                Some(attempt.deadline_ms.min(attempt.retry_ms.0))
            }
            Some(attempt) => Some(attempt.deadline_ms),
            None => (self.is_active && self.may_write).then_some(self.due_ms),
        };
        earliest([attempt_ms, self.checks.next_deadline_ms()])
    }

    pub(crate) fn poll(&mut self, cx: &mut Context, replicas: &mut Replicas, leader: &mut BackupLeader) {
        self.is_active = leader.serves && coordinator_of(cx) == Some(cx.broker());
        let could_write = std::mem::replace(&mut self.may_write, replicas.may_write_to_bucket(cx));
        if self.may_write && !could_write && self.failures > 0 {
            // Retries soon: the last attempt may have failed only because this cluster did not own the bucket yet.
            self.due_ms = self.due_ms.min(cx.now.elapsed_ms + BACKOFF_MS);
        }
        self.is_requested |= std::mem::take(&mut self.checks.wants_backup);
        let is_due = self.is_requested || self.due_ms <= cx.now.elapsed_ms;
        if self.attempt.is_none() && self.is_active && self.may_write && is_due {
            self.begin(cx);
        }
        while let Some(mut attempt) = self.attempt.take() {
            let before = attempt.phase;
            match self.advance(cx, replicas, leader, &mut attempt) {
                Ok(true) => self.finish(cx, &attempt),
                Ok(false) if attempt.phase == before => {
                    self.attempt = Some(attempt);
                    break;
                }
                Ok(false) => self.attempt = Some(attempt),
                Err(reason) => self.fail_attempt(cx, replicas, leader, &attempt, reason),
            }
        }
        match self.is_active {
            true => self.checks.poll(cx),
            false => {
                self.checks.stop();
                self.retention.stop();
            }
        }
    }

    fn begin(&mut self, cx: &mut Context) {
        (self.begun, self.is_requested) = (self.begun + 1, false);
        let state = cx.image.backups.state.clone();
        let mut attempt = BackupAttempt {
            began_ms: cx.now.elapsed_ms,
            deadline_ms: u64::MAX,
            phase: AttemptPhase::Listing,
            is_after_base: state.finished == state.begun,
            state,
            brokers: BTreeSet::new(),
            missing: BTreeSet::new(),
            in_flight: BTreeSet::new(),
            retry_ms: RETRY_BACKOFF_MS,
            awaited: String::new(),
            cut_ms: 0,
            image: None,
            reports: Vec::new(),
            lost: self.checks.lost.clone(),
            left_out: Vec::new(),
            bytes: 0,
        };
        // After a start or a failure, the bucket may not be what the metadata says. And while the store is down, this
        // is all that an attempt does.
        let has_base = self.checks.lost_manifest != attempt.state.manifest;
        if self.failures == 0 && attempt.state.change == self.last_change && has_base {
            attempt.state.begun += 1;
            attempt.propose(cx, AttemptPhase::Beginning);
        } else {
            self.run(cx, Task::List);
        }
        self.attempt = Some(attempt);
    }

    pub(crate) fn on_listed(
        &mut self,
        cx: &mut Context,
        serial: i64,
        names: Result<Vec<BackupName>, String>,
    ) {
        let names = names.and_then(|mut names| {
            names.retain(|name| *name.cluster_id == *cx.image.cluster_id);
            let backups = &cx.image.backups;
            // With a claim on the bucket, the steward has already checked this, or the operator has taken the prefix
            // over.
            match backups.claim().is_empty()
                && names.last().is_some_and(|name| name.number > backups.state.begun)
            {
                true => Err(not_owner_message(&cx.image.cluster_id)),
                false => Ok(names),
            }
        });
        let lost_manifest = self.checks.lost_manifest;
        let Some((attempt, names)) = self.result(serial, AttemptPhase::Listing, names) else {
            return;
        };
        let (state, highest) = (&mut attempt.state, names.last().map_or(0, |name| name.number));
        let is_lost = |base: BackupName| base.number == lost_manifest || !names.contains(&base);
        if state.first == TAKEN_OVER || highest > state.begun {
            state.begun = state.begun.max(highest) + SKIPPED_NUMBERS;
            *state = state.without_base(state.begun + 1);
        } else if state.base(&cx.image.cluster_id).is_some_and(is_lost) {
            *state = state.without_base(state.first);
        }
        state.begun += 1;
        attempt.propose(cx, AttemptPhase::Beginning);
    }

    /// Takes the next step if the present one is done. Returns whether the backup is finished.
    fn advance(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        leader: &mut BackupLeader,
        attempt: &mut BackupAttempt,
    ) -> Result<bool, String> {
        let committed = &cx.image.backups.state;
        let is_committed = *committed == attempt.state;
        match attempt.phase {
            AttemptPhase::Failed => return Err(self.failure.clone().unwrap_or_default()),
            AttemptPhase::Finishing if is_committed => return Ok(true),
            _ if !self.is_active => return Err("another broker makes the backups now".to_owned()),
            AttemptPhase::Listing => {}
            _ if !is_committed && committed.change >= attempt.state.change => {
                return Err("another attempt has begun".to_owned());
            }
            _ if attempt.deadline_ms <= cx.now.elapsed_ms => return Err(attempt.awaited.clone()),
            AttemptPhase::Beginning if is_committed => {
                let (brokers, leaderless) = leaders(cx);
                let excused = self.leaderless.check_grace_period(&leaderless, cx.now.elapsed_ms);
                excused.map_err(|key| named(cx, key, "it has no leader"))?;
                let left_out = leaderless
                    .into_iter()
                    .map(|key| SkippedPartition::new(key, "it has no leader"));
                (attempt.brokers, attempt.left_out) = (brokers, left_out.collect());
                attempt.begin_step(cx, backup::PREPARE, PREPARE_MS);
            }
            AttemptPhase::Confirming if is_committed => {
                attempt.image = Some(Arc::clone(&cx.image));
                attempt.begin_step(cx, backup::REPORT, u64::MAX);
            }
            AttemptPhase::Requesting(step) => {
                self.send_step(cx, replicas, leader, attempt, step)?;
                if attempt.missing.is_empty() {
                    self.after_step(cx, leader, attempt, step);
                }
            }
            AttemptPhase::Beginning
            | AttemptPhase::Confirming
            | AttemptPhase::Writing
            | AttemptPhase::Finishing => {}
        }
        Ok(false)
    }

    fn send_step(
        &self,
        cx: &mut Context,
        replicas: &mut Replicas,
        leader: &mut BackupLeader,
        attempt: &mut BackupAttempt,
        step: i8,
    ) -> Result<(), String> {
        let (now_ms, (due_ms, pause_ms)) = (cx.now.elapsed_ms, attempt.retry_ms);
        if now_ms < due_ms || attempt.in_flight.len() == attempt.missing.len() {
            return Ok(());
        }
        attempt.retry_ms = (now_ms + pause_ms, (2 * pause_ms).min(RETRY_BACKOFF_MS.1));
        let lost = attempt.lost.iter().filter(|_| step == backup::RELEASE);
        let lost = lost.map(|key| LostPartition {
            topic_id: key.topic_id.0,
            partition: key.partition,
        });
        let (number, lost) = (attempt.state.begun, lost.collect());
        let request = BackupRequest { step, number, lost };
        for id in &attempt.missing - &attempt.in_flight {
            if id == cx.broker() {
                let response = leader.respond(cx, replicas, &request);
                record_response(attempt, id, Ok(response))?;
            } else {
                let to = peer(cx, id).ok_or_else(|| format!("broker {id} has no address"))?;
                let request = PeerRequest::Backup(request.clone());
                cx.send(
                    (to, Channel::Backup),
                    RESPONSE_TIMEOUT_MS,
                    request,
                    CallPurpose::Backup(self.begun),
                );
                attempt.in_flight.insert(id);
            }
        }
        Ok(())
    }

    pub(crate) fn on_response(
        &mut self,
        serial: i64,
        from: BrokerId,
        response: Result<BackupResponse, String>,
    ) {
        if let Some(attempt) = self.attempt.as_mut().filter(|_| serial == self.begun)
            && attempt.in_flight.remove(&from)
            && let Err(reason) = record_response(attempt, from, response)
        {
            (attempt.phase, self.failure) = (AttemptPhase::Failed, Some(reason));
        }
    }

    fn after_step(&self, cx: &mut Context, leader: &BackupLeader, attempt: &mut BackupAttempt, step: i8) {
        match step {
            backup::PREPARE => {
                attempt.cut_ms = cx.now.unix_ms;
                attempt.begin_step(cx, backup::HOLD, BACKUP_HOLD_MS);
            }
            backup::HOLD => attempt.begin_step(cx, backup::RELEASE, RESPONSE_TIMEOUT_MS),
            backup::RELEASE => attempt.propose(cx, AttemptPhase::Confirming),
            _ => {
                let base = attempt.state.manifest;
                let draft = ManifestDraft {
                    name: BackupName {
                        cluster_id: cx.image.cluster_id.to_string(),
                        number: attempt.state.begun,
                        cut_ms: attempt.cut_ms,
                    },
                    image: attempt.image.take().expect("the cut was confirmed"),
                    reports: std::mem::take(&mut attempt.reports),
                    left_out: std::mem::take(&mut attempt.left_out),
                    base: (base, leader.base(base)),
                    is_after_base: attempt.is_after_base,
                    repack_below: attempt.state.begun.saturating_sub(repack_age(cx)),
                    random: cx.random.next(),
                };
                self.run(cx, Task::Write(draft));
                attempt.enter(cx, AttemptPhase::Writing, u64::MAX);
            }
        }
    }

    pub(crate) fn on_written(
        &mut self,
        cx: &mut Context,
        serial: i64,
        result: Result<ManifestResult, String>,
    ) {
        let result = result.and_then(|written| match written {
            ManifestResult::Done(is_written, left_out) => Ok((is_written, left_out)),
            ManifestResult::Lacks(defects) => {
                let mut first = String::new();
                for defect in defects.iter().rev() {
                    if let BackupDefect::Copy(key, reason) = defect {
                        self.checks.lost.insert(*key);
                        first = named(cx, *key, reason);
                    }
                }
                Err(format!(
                    "the bucket lacks what a broker has uploaded (all brokers need the same bucket): {first}"
                ))
            }
        });
        let horizon = self.retention.horizon;
        let Some((attempt, (is_written, left_out))) = self.result(serial, AttemptPhase::Writing, result)
        else {
            return;
        };
        attempt.left_out = left_out;
        let state = &mut attempt.state;
        (state.finished, state.cut_ms, state.bytes) = (state.begun, attempt.cut_ms, attempt.bytes);
        if is_written {
            (state.manifest, state.manifest_ms) = (state.begun, attempt.cut_ms);
        }
        state.oldest = match horizon == state.manifest {
            // The only manifest describes this cut too.
            true => state.finished,
            // Backup numbers of another cluster say nothing about when those backups were made, so all tier sweeps wait
            // for them.
            false if horizon < state.first => 0,
            false => state.oldest.max(horizon),
        };
        attempt.propose(cx, AttemptPhase::Finishing);
    }

    fn finish(&mut self, cx: &mut Context, attempt: &BackupAttempt) {
        let (config, now_ms) = (cx.config.tier, cx.now.elapsed_ms);
        self.last_change = attempt.state.change;
        (self.failures, self.failure) = (0, None);
        // The next one has to be finished before this cut is an interval old, even if it takes twice as long.
        let lead_ms = (2 * (now_ms - attempt.began_ms)).min(config.backup_interval_ms / 2);
        self.due_ms = attempt
            .began_ms
            .saturating_add(config.backup_interval_ms - lead_ms);
        let left_out: BTreeSet<LogKey> = attempt.left_out.iter().map(SkippedPartition::key).collect();
        self.checks
            .lost
            .retain(|key| !attempt.lost.contains(key) || left_out.contains(key));
        let Some(newest) = attempt.state.base(&cx.image.cluster_id) else {
            return;
        };
        self.retention.on_finished(cx, &attempt.left_out);
        self.prune(cx);
        self.checks.on_finished(cx, self.begun, newest, &attempt.left_out);
    }

    /// Deletes old backups if that is due. A backup that is being checked has to stay.
    fn prune(&mut self, cx: &mut Context) {
        if self.is_active
            && self.may_write
            && !self.checks.is_running()
            && let Some(pruner) = self.retention.begin(cx, &self.bucket)
        {
            self.run(cx, Task::Prune(Box::new(pruner)));
        }
    }

    pub(crate) fn on_pruned(&mut self, cx: &mut Context, result: Result<Box<BackupPruner>, String>) {
        match result {
            Ok(pruner) if pruner.horizon().is_none() && self.is_active => self.run(cx, Task::Prune(pruner)),
            result => self.retention.end(cx, result.map(|pruner| pruner.horizon())),
        }
    }

    fn fail_attempt(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        leader: &mut BackupLeader,
        attempt: &BackupAttempt,
        reason: String,
    ) {
        let (step, number, now_ms) = (backup::ABANDON, attempt.state.begun, cx.now.elapsed_ms);
        let lost = Vec::new();
        let request = BackupRequest { step, number, lost };
        leader.respond(cx, replicas, &request);
        for id in &attempt.brokers {
            if let Some(to) = peer(cx, *id).filter(|_| *id != cx.broker()) {
                cx.tell(
                    (to, Channel::Backup),
                    RESPONSE_TIMEOUT_MS,
                    PeerRequest::Backup(request.clone()),
                );
            }
        }
        // The first failure is not logged: any leader change fails one attempt.
        if self.failures > 0 && now_ms >= self.warning_ms {
            self.warning_ms = now_ms + WARNING_MS;
            tracing::warn!(reason, "a backup has failed, and is repeated");
        }
        self.due_ms = now_ms + (BACKOFF_MS << self.failures.min(20)).min(cx.config.tier.backup_interval_ms);
        (self.failures, self.failure) = (self.failures.saturating_add(1), Some(reason));
        if self.failures > 1 {
            self.retention.on_stalled(cx);
            // A full bucket takes no backup until old ones are gone. An attempt without brokers has not reached the store.
            // And the older backups have to stay unless a check has found the newest one whole.
            if !attempt.brokers.is_empty() && self.checks.has_found_whole() {
                self.prune(cx);
            }
        }
        if self.failures.is_multiple_of(SUSPICIOUS_FAILURES)
            && let Some(base) = cx.image.backups.state.base(&cx.image.cluster_id)
        {
            self.checks.suspect(cx, base);
        }
    }

    fn run(&self, cx: &mut Context, task: Task) {
        let (bucket, serial) = (Arc::clone(&self.bucket), self.begun);
        cx.job(Job::Backup(Box::new(BackupJob { bucket, serial, task })));
    }

    /// The attempt that waits for this result of a job, unless the job has failed.
    fn result<T>(
        &mut self,
        serial: i64,
        phase: AttemptPhase,
        result: Result<T, String>,
    ) -> Option<(&mut BackupAttempt, T)> {
        let attempt = self
            .attempt
            .as_mut()
            .filter(|attempt| serial == self.begun && attempt.phase == phase)?;
        match result {
            Ok(value) => Some((attempt, value)),
            Err(reason) => {
                (attempt.phase, self.failure) = (AttemptPhase::Failed, Some(reason));
                None
            }
        }
    }
}

/// The brokers that take part, and the partitions without a leader.
fn leaders(cx: &Context) -> (BTreeSet<BrokerId>, Vec<LogKey>) {
    let (mut leaders, mut leaderless) = (BTreeSet::from([cx.broker()]), Vec::new());
    for topic in cx.image.topics() {
        for (partition, state) in (0..).zip(&topic.partitions) {
            let topic_id = topic.id;
            if state.leader == NO_LEADER {
                leaderless.push(LogKey { topic_id, partition });
            } else {
                leaders.insert(state.leader);
            }
        }
    }
    (leaders, leaderless)
}

fn record_response(
    attempt: &mut BackupAttempt,
    from: BrokerId,
    response: Result<BackupResponse, String>,
) -> Result<(), String> {
    let response = response.map_err(|reason| format!("broker {from}: {reason}"))?;
    let reason = || {
        format!(
            "broker {from}: {}",
            response.error_message.as_deref().unwrap_or("it refuses")
        )
    };
    match response.error_code {
        ErrorCode::NONE => {
            attempt.missing.remove(&from);
            if attempt.phase == AttemptPhase::Requesting(backup::REPORT) {
                attempt.bytes += response.bytes;
                attempt.reports.push(response.report);
            }
        }
        ErrorCode::REQUEST_TIMED_OUT => attempt.awaited = reason(),
        _ => return Err(reason()),
    }
    Ok(())
}
