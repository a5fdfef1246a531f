//! `klamm storage`: what the cluster has in its bucket, a backup on demand, and its verification.

use std::time::{Duration, Instant};

use clap::Subcommand;
use klamm_client::{Cluster, Error};
use klamm_monitoring::health::ProblemArea;
use klamm_protocol::Str;
use klamm_protocol::messages::backup::{self, BackupRequest, BackupResponse};
use serde_json::json;

use super::{ClusterArgs, Failure, FormatArgs, Report};
use crate::health::BrokerFindings;
use crate::unseen::Unseen;

/// The pause between two polls while the command waits for a backup.
const PAUSE: Duration = Duration::from_millis(50);

/// How long a refusal or a defect has to last before it is reported. A broker's metadata may be behind, and a partition
/// may be recovering.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Arguments of `klamm storage`.
#[derive(Debug, clap::Args)]
pub struct Storage {
    #[command(flatten)]
    connection: ClusterArgs,
    #[command(flatten)]
    output: FormatArgs,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Back up now, and wait until the bucket has all acknowledged records.
    Sync {
        /// Timeout in seconds. The backup continues in the background.
        #[arg(long, value_name = "SECONDS", default_value_t = 600)]
        timeout: u64,
    },
    /// Verify the latest backup: a broker downloads it, and checks every record's checksum.
    Verify {
        /// Timeout in seconds. The verification continues in the background.
        #[arg(long, value_name = "SECONDS", default_value_t = 86_400)]
        timeout: u64,
    },
    /// Make this cluster the owner of its prefix in the bucket, which another cluster with the same id has used.
    TakeOver {
        /// Apply the change. The default is a dry run.
        #[arg(long)]
        execute: bool,
    },
}

/// Runs `klamm storage`.
///
/// # Errors
/// If the cluster refuses the request, makes no backup in time, or has a backup that is not whole. Without an action, also
/// if the backups or the tier have a problem.
pub(crate) async fn run(arguments: Storage) -> Result<(), Failure> {
    let cluster = arguments.connection.cluster().await?;
    let shows_problems = arguments.action.is_none();
    let state = match arguments.action {
        None => cluster.retrying(|| ask(&cluster, backup::DESCRIBE)).await?,
        Some(Action::Sync { timeout }) => sync(&cluster, Duration::from_secs(timeout)).await?,
        Some(Action::Verify { timeout }) => verify(&cluster, Duration::from_secs(timeout)).await?,
        Some(Action::TakeOver { execute: true }) => take_over(&cluster).await?,
        Some(Action::TakeOver { execute: false }) => {
            return Err(Failure::Message(
                "nothing was changed. With --execute, the other cluster can no longer write to the bucket, and this one \
                 deletes its backups as they expire. Restore what you need of them first"
                    .to_owned(),
            ));
        }
    };
    let has_backup = state.lag_ms >= 0;
    let mut report = Report::default();
    report.fact("makes_backups", state.coordinator_id >= 0);
    report.fact("backup", json!(has_backup.then_some(&*state.name)));
    report.fact(
        "backup_lag_seconds",
        json!(has_backup.then_some(state.lag_ms / 1000)),
    );
    report.fact("backup_bytes", state.bytes);
    report.fact("backup_failure", json!(state.error_message.as_deref()));
    let checked_seconds = (state.checked_ms >= 0).then_some(state.checked_ms / 1000);
    report.fact("backup_checked_seconds", json!(checked_seconds));
    let defects = (!state.defects.is_empty()).then(|| listed(&state.defects, "; "));
    report.fact("backup_lacks", json!(defects));
    report.fact("tiered_bytes", state.tier_bytes);
    if !shows_problems {
        return Ok(report.show(arguments.output.format)?);
    }
    let mut findings = BrokerFindings::read(&cluster).await;
    let all = std::mem::take(&mut findings.list).into_all();
    findings.list = all
        .filter(|finding| finding.is_in(ProblemArea::Storage))
        .collect();
    findings.show(&mut report);
    report.show(arguments.output.format)?;
    findings.check(ProblemArea::Storage, Unseen::default())
}

fn listed(texts: &[Str], separator: &str) -> String {
    Vec::from_iter(texts.iter().map(|text| &**text)).join(separator)
}

fn checked(response: BackupResponse) -> Result<BackupResponse, Error> {
    let what = || "requesting the backup".to_owned();
    Error::check(what, response.error_code, response.error_message.as_ref()).map(|()| response)
}

fn request(step: i8) -> BackupRequest {
    BackupRequest {
        step,
        ..BackupRequest::default()
    }
}

/// Sends a request to the broker that makes the backups, if there is one.
async fn ask(cluster: &Cluster, step: i8) -> Result<BackupResponse, Error> {
    let any = checked(cluster.call_any(&BackupRequest::default()).await?)?;
    let request = request(step);
    match any.coordinator_id {
        ..0 if step == backup::DESCRIBE => Ok(any),
        ..0 => checked(cluster.call_any(&request).await?),
        id => {
            if !cluster.metadata().brokers.contains_key(&id) {
                cluster.refresh(Some(&[]), false).await?;
            }
            checked(cluster.call(id, &request).await?)
        }
    }
}

/// Waits for a backup that begins after the request for it, and for the check that the bucket has all of it.
async fn sync(cluster: &Cluster, timeout: Duration) -> Result<BackupResponse, Failure> {
    let (began, mut reason) = (Instant::now(), "it is still being uploaded".to_owned());
    let (mut wanted, mut is_hopeless): (Option<BackupResponse>, bool) = (None, false);
    loop {
        let step = wanted.as_ref().map_or(backup::SYNC, |_| backup::DESCRIBE);
        match ask(cluster, step).await {
            Ok(state) => {
                if let Some(failure) = &state.error_message {
                    reason = failure.to_string();
                }
                match &wanted {
                    None => wanted = Some(state),
                    // Another broker or process has become the backup coordinator.
                    Some(then) if then.coordinator_epoch != state.coordinator_epoch => wanted = None,
                    Some(then) if state.finished > then.begun => return Ok(state),
                    Some(then)
                        if !state.refusal.is_empty()
                            || (state.checked > then.begun && !state.defects.is_empty()) =>
                    {
                        reason = match state.refusal.is_empty() {
                            true => format!("the backup is incomplete:\n{}", listed(&state.defects, "\n")),
                            false => state.refusal.to_string(),
                        };
                        if std::mem::replace(&mut is_hopeless, true) {
                            return Err(Failure::Message(reason));
                        }
                        wanted = None;
                        tokio::time::sleep(TIMEOUT.min(timeout)).await;
                    }
                    Some(_) => {}
                }
            }
            Err(error) if error.retriable() => reason = error.to_string(),
            Err(error) => return Err(error.into()),
        }
        if began.elapsed() >= timeout {
            return Err(Failure::Message(format!(
                "no backup within {} s: {reason}",
                timeout.as_secs()
            )));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Makes a broker read the newest backup back, and waits for the result.
async fn verify(cluster: &Cluster, timeout: Duration) -> Result<BackupResponse, Failure> {
    let (began, mut wanted) = (
        Instant::now(),
        cluster.retrying(|| ask(cluster, backup::VERIFY)).await?,
    );
    loop {
        let state = cluster.retrying(|| ask(cluster, backup::DESCRIBE)).await?;
        if state.coordinator_epoch != wanted.coordinator_epoch || state.verifying < wanted.verifying {
            wanted = cluster.retrying(|| ask(cluster, backup::VERIFY)).await?;
        } else if state.verified >= wanted.verifying {
            let lacks = if state.findings.is_empty() {
                &state.defects
            } else {
                &state.findings
            };
            return match lacks.is_empty() {
                true => Ok(state),
                false => Err(Failure::Message(format!(
                    "the backup {} cannot be fully restored:\n{}",
                    wanted.name,
                    listed(lacks, "\n")
                ))),
            };
        }
        if began.elapsed() >= timeout {
            let reason = state.error_message.as_deref().unwrap_or("it is still being read");
            let seconds = timeout.as_secs();
            return Err(Failure::Message(format!(
                "the backup was not verified within {seconds} s: {reason}"
            )));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Makes one broker write the ownership mark, and waits for that.
async fn take_over(cluster: &Cluster) -> Result<BackupResponse, Failure> {
    const LIMIT: Duration = Duration::from_secs(90);
    cluster.refresh(Some(&[]), false).await?;
    let id = cluster.metadata().brokers.keys().copied().min();
    let id = id.ok_or_else(|| Failure::Message("the cluster has no active broker".to_owned()))?;
    let (began, mut step) = (Instant::now(), backup::TAKE_OVER);
    loop {
        let state = checked(cluster.call(id, &request(step)).await?)?;
        if !state.is_taking_over {
            return Ok(state);
        }
        if began.elapsed() >= LIMIT {
            return Err(Failure::Message(format!(
                "broker {id} has not written its mark to the bucket yet, and keeps retrying: see its log"
            )));
        }
        step = backup::DESCRIBE;
        tokio::time::sleep(PAUSE).await;
    }
}
