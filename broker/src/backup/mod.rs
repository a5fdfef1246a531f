//! Backups of the whole cluster ([docs/internals/decisions/backup.md](../../../docs/internals/decisions/backup.md)).
//!
//! One broker is the `coordinator`: it takes all brokers through the steps of a backup, and writes the manifest. As a
//! `leader`, each of them records the offsets of its partitions at the cut, and `uploads` uploads the logs up to these
//! offsets. `grace_periods` decides which partitions are left out, `checks` whether a backup can be restored, and
//! `retention` when old ones are deleted. It knows no coordinator of groups or transactions: their logs are partitions like all others. A broker without
//! `klamm.storage.backup` has none of this. `link_cuts` and `link_steps` serve the link of a standby, on any broker.

mod checks;
mod coordinator;
mod grace_periods;
mod leader;
mod link_cuts;
mod link_steps;
mod retention;
mod uploads;

use std::sync::Arc;

use klamm_client::connection::ConnectionError;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::backup::{self, BackupRequest, BackupResponse};
use klamm_protocol::{ErrorCode, Str};
use klamm_storage::tier::Bucket;

use self::coordinator::BackupCoordinator;
use self::leader::BackupLeader;
pub(crate) use self::link_cuts::LinkCuts;
pub(crate) use self::link_steps::{is_link_step, respond_to_link};
use crate::base::deadlines::earliest;
use crate::context::Context;
use crate::job::backup::{BackupDone, Outcome};
use crate::peers::PeerResponse;
use crate::replica::Replicas;

/// The metrics of the cluster's backups, as this broker knows them.
#[derive(Clone, Debug, Default)]
pub struct BackupMetrics {
    /// The age of the latest backup's cut, in milliseconds. Before the first, the time since this broker's start.
    pub lag_ms: u64,
    /// The bytes of batches in it.
    pub bytes: u64,
    /// `klamm.storage.upload.interval.ms`.
    pub interval_ms: u64,
    /// The time since a check last found a backup complete, in milliseconds; `None` if another broker makes the
    /// backups.
    pub unchecked_ms: Option<u64>,
    /// What the latest backup lacks, or why old ones cannot be deleted.
    pub problem: Option<String>,
    /// Why the latest attempts have made no backup.
    pub failure: Option<String>,
}

/// This broker's two roles in backups.
pub(crate) struct Backups {
    coordinator: BackupCoordinator,
    leader: BackupLeader,
}

impl Backups {
    pub(crate) fn new(bucket: Arc<dyn Bucket>) -> Backups {
        Backups {
            coordinator: BackupCoordinator::new(Arc::clone(&bucket)),
            leader: BackupLeader::new(bucket),
        }
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        earliest([
            self.coordinator.next_deadline_ms(),
            self.leader.next_deadline_ms(),
        ])
    }

    /// Does what is due. A broker that does not serve, because it starts or stops, takes no part.
    pub(crate) fn poll(&mut self, cx: &mut Context, replicas: &mut Replicas, serves: bool) {
        self.leader.serves = serves;
        self.coordinator.poll(cx, replicas, &mut self.leader);
        self.leader.poll(cx, replicas);
    }

    pub(crate) fn on_job(&mut self, cx: &mut Context, replicas: &mut Replicas, mut done: BackupDone) {
        // With one replica, a fault would take the partition out of service, which has not needed these records so far.
        done.faults.retain(|(key, _)| {
            replicas
                .replica(key)
                .is_ok_and(|partition| partition.is_replicated())
        });
        replicas.on_read_faults(cx, done.faults);
        match done.outcome {
            Outcome::Leader(outcome) => self.leader.on_job(cx, replicas, done.serial, outcome),
            Outcome::Listed(names) => self.coordinator.on_listed(cx, done.serial, names),
            Outcome::Written(result) => self.coordinator.on_written(cx, done.serial, result),
            Outcome::Checked(checking, result) => {
                self.coordinator.checks.on_step(cx, done.serial, checking, result)
            }
            Outcome::Pruned(result) => self.coordinator.on_pruned(cx, result),
        }
    }

    /// Handles a broker's response to a step of this attempt.
    pub(crate) fn on_reply(
        &mut self,
        serial: i64,
        from: BrokerId,
        response: Result<PeerResponse, ConnectionError>,
    ) {
        let response = match response {
            Ok(PeerResponse::Backup(response)) => Ok(response),
            Ok(_) => Err("it has answered another request".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        self.coordinator.on_response(serial, from, response);
    }

    pub(crate) fn metrics(&self, cx: &Context) -> BackupMetrics {
        let state = &cx.image.backups.state;
        BackupMetrics {
            lag_ms: lag_ms(cx).map_or(cx.now.elapsed_ms, i64::unsigned_abs),
            bytes: state.bytes.unsigned_abs(),
            interval_ms: cx.config.tier.backup_interval_ms,
            unchecked_ms: self.coordinator.unchecked_ms(cx),
            problem: self.coordinator.problem(cx),
            failure: self.coordinator.repeated_failure(),
        }
    }
}

fn lag_ms(cx: &Context) -> Option<i64> {
    let state = &cx.image.backups.state;
    (state.finished > 0).then(|| cx.now.unix_ms.saturating_sub(state.cut_ms).max(0))
}

/// Handles a Backup request (key 20007), from a client or from the backup coordinator.
pub(crate) fn respond(
    cx: &mut Context,
    replicas: &mut Replicas,
    backups: Option<&mut Backups>,
    request: &BackupRequest,
) -> BackupResponse {
    let refused = |reason| BackupResponse {
        error_code: ErrorCode::POLICY_VIOLATION,
        error_message: Some(Str::from_static(reason)),
        ..BackupResponse::default()
    };
    match (request.step, backups) {
        (backup::TAKE_OVER, _) => match replicas.bucket_owner() {
            Some(owner) => {
                owner.take_over();
                describe(cx, replicas)
            }
            None => refused("klamm.storage.url is not set"),
        },
        (backup::DESCRIBE, None) => describe(cx, replicas),
        (_, None) => refused("klamm.storage.backup is not set"),
        (step @ (backup::DESCRIBE | backup::SYNC | backup::VERIFY), Some(backups)) => {
            match (step, cx.image.backups.state.base(&cx.image.cluster_id)) {
                (backup::SYNC, _) => backups.coordinator.request(),
                (backup::VERIFY, Some(name)) => backups.coordinator.checks.verify(cx, name),
                (backup::VERIFY, None) => {
                    return refused("there is no backup yet: `klamm storage sync` makes one");
                }
                _ => {}
            }
            backups.coordinator.describe(cx, describe(cx, replicas))
        }
        (_, Some(backups)) => backups.leader.respond(cx, replicas, request),
    }
}

fn describe(cx: &Context, replicas: &mut Replicas) -> BackupResponse {
    let owner = replicas.bucket_owner().map(|owner| &*owner);
    let refusal = owner.and_then(|owner| owner.refusal(cx));
    let failure = refusal.as_deref().or(owner.and_then(|owner| owner.failure()));
    let state = &cx.image.backups.state;
    let tier_bytes: u64 = cx
        .image
        .tiers
        .iter()
        .map(|(_, tier)| tier.pointer.size_bytes())
        .sum();
    let name = state.base(&cx.image.cluster_id).map(|name| name.to_string());
    BackupResponse {
        error_message: failure.map(Into::into),
        refusal: refusal.as_deref().unwrap_or_default().into(),
        is_taking_over: owner.is_some_and(|owner| owner.is_taking_over()),
        bytes: state.bytes,
        tier_bytes: tier_bytes.cast_signed(),
        name: name.unwrap_or_default().into(),
        lag_ms: lag_ms(cx).unwrap_or(-1),
        ..BackupResponse::default()
    }
}
