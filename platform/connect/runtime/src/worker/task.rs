//! The context of a task, and its supervision after errors.

use std::convert::Infallible;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use klamm_protocol::ErrorCode;
use klamm_support::clock::{unix_ms, unix_us};
use klamm_support::memory::CONNECT_TASKS;
use klamm_support::sync::lock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::counts::SaveSignals;
use super::recovery::{RetryPolicy, STALLED_AFTER, TaskRecovery};
use super::shared::WorkerShared;
use super::state::WorkUnit;
use crate::ConnectError;
use crate::connector::{BoxFuture, SourceOffsets};
use crate::login::{self, Login};
use crate::settings::{RawConfig, Settings};
use crate::task_warning::TaskWarning;

/// How long a fenced task waits before it restarts and fences the other instance in turn. Meanwhile its worker learns
/// from a heartbeat whether the group has assigned the task to another worker.
const FENCED_PAUSE: Duration = Duration::from_secs(5);

/// The memory of a task beside its records: its settings, and its connections with their buffers.
const TASK_BYTES: usize = 128 << 10;

/// A signal to stop, sent by dropping the sender.
#[derive(Clone, Debug)]
pub(crate) struct StopSignal(pub watch::Receiver<()>);

impl StopSignal {
    /// Waits for the signal to stop.
    pub(crate) async fn requested(&mut self) {
        while self.0.changed().await.is_ok() {}
    }
}

/// Checks settings by the tables of a task's connector.
pub(crate) type ConfigCheck = Arc<dyn Fn(&RawConfig) -> Result<Settings, ConnectError> + Send + Sync>;

/// The context of a task.
#[derive(Clone)]
pub(crate) struct TaskContext {
    pub(crate) shared: Arc<WorkerShared>,
    /// The connector's name.
    pub connector: String,
    /// The task's number.
    pub task: usize,
    /// Its settings.
    pub settings: RawConfig,
    pub(crate) stopping: StopSignal,
    pub(crate) admit: ConfigCheck,
    pub(crate) state: Arc<TaskState>,
}

/// The state that all attempts of a task share, until it is stopped.
pub(crate) struct TaskState {
    /// When the first attempt began, in microseconds since 1970.
    pub started_us: i64,
    recovery: Mutex<TaskRecovery>,
    /// A sink's warnings about its destination, which a retry does not repair.
    pub sink_warnings: Mutex<Vec<String>>,
    /// Held while the status is written, so that the last one in the topic is the present one.
    status_lock: tokio::sync::Mutex<()>,
    pub(super) save_signals: SaveSignals,
    /// Whether a broker has refused a record of a source that tolerates errors.
    pub(super) has_refused_records: AtomicBool,
}

impl Default for TaskState {
    fn default() -> TaskState {
        TaskState {
            started_us: unix_us(),
            recovery: Mutex::new(TaskRecovery::new(Instant::now())),
            sink_warnings: Mutex::default(),
            status_lock: tokio::sync::Mutex::default(),
            save_signals: SaveSignals::default(),
            has_refused_records: AtomicBool::new(false),
        }
    }
}

impl TaskContext {
    pub(super) fn unit(&self) -> WorkUnit {
        WorkUnit::Task(self.connector.clone(), self.task)
    }

    /// Checks the settings, and replaces placeholders by the current secrets.
    ///
    /// # Errors
    /// [`ConnectError::Config`].
    pub(crate) fn checked(&self) -> Result<Settings, ConnectError> {
        (self.admit)(&self.shared.resolved(&self.settings)?)
    }

    pub(super) fn recovery(&self) -> MutexGuard<'_, TaskRecovery> {
        lock(&self.state.recovery)
    }

    async fn write_status(&self) {
        let _writing = self.state.status_lock.lock().await;
        let failure = self.recovery().failure_trace.clone();
        if failure.is_some() {
            return self.shared.report(&self.unit(), "FAILED", failure).await;
        }
        let warnings = self.recovery().warnings.clone();
        self.shared.report_running(&self.unit(), warnings).await;
    }

    /// Reports that the task has started. One that is FAILED stays so until it makes progress.
    pub(crate) async fn report_running(&self) {
        Login::Connector.note_success();
        self.write_status().await;
    }

    /// Reports that the task has copied records, or has found none to copy.
    pub(super) async fn report_progress(&self) {
        let has_recovered = self.recovery().on_progress(Instant::now());
        if has_recovered {
            self.write_status().await;
        }
    }

    /// Replaces the warnings that the status shows while the task is running.
    pub(crate) async fn report_warnings(&self, warnings: &[TaskWarning]) {
        for warning in warnings {
            tracing::warn!("{}", warning.text);
        }
        self.recovery().warnings = warnings.to_vec();
        self.write_status().await;
    }

    /// Reports that the task waits for another system, until it makes progress.
    pub(crate) async fn report_waiting(&self, error: &ConnectError) {
        self.report_failure(error, "\nIt is tried again.").await;
    }

    async fn report_stopped(&self, error: &ConnectError) {
        tracing::error!(
            connector = self.connector,
            task = self.task,
            "the task has failed: {error}"
        );
        self.report_failure(error, "").await;
    }

    /// Sets the task to FAILED until it makes progress. `outlook` follows the error in the trace, and tells
    /// the user whether the task retries.
    async fn report_failure(&self, error: &ConnectError, outlook: &str) {
        self.recovery().failure_trace = Some(describe(&self.connector, Some(self.task), error) + outlook);
        self.write_status().await;
    }

    /// Reports the task whenever it stalls. It is not interrupted, as a slow query may still end.
    async fn watch_progress(&self) -> Infallible {
        loop {
            let stalls_at = self.recovery().stalls_at();
            match stalls_at {
                None => sleep(STALLED_AFTER).await,
                Some(at) if at > Instant::now() => sleep_until(at).await,
                Some(_) => {
                    let stall = format!("the task has work, and has made no progress for {STALLED_AFTER:?}");
                    tracing::warn!(connector = self.connector, task = self.task, "{stall}");
                    self.report_waiting(&ConnectError::Unavailable(stall)).await;
                }
            }
        }
    }

    /// The connector's committed positions.
    ///
    /// # Errors
    /// Those of reading the topic.
    pub(crate) async fn positions(&self) -> Result<SourceOffsets, ConnectError> {
        self.shared.positions(&self.connector).await
    }
}

/// The pause of a task whose secret has not reached this worker yet.
const SECRET_PAUSE: Duration = Duration::from_secs(1);

/// Runs a task until it ends or fails.
pub(crate) type TaskRunner = fn(TaskContext) -> BoxFuture<Result<(), ConnectError>>;

/// Runs a task until it is stopped, and starts it again after errors, as [`TaskRecovery`] decides. After an error that
/// concerns a record, a setting or a gap, the task is FAILED until its settings change or it is restarted.
pub(crate) async fn supervise(run: TaskRunner, context: TaskContext) {
    let attempts = login::remembered(run_attempts(run, context.clone()));
    context.with_account(attempts).await;
}

async fn run_attempts(run: TaskRunner, context: TaskContext) {
    let mut stopping = context.stopping.clone();
    let policy = loop {
        match context.checked() {
            Ok(settings) => break RetryPolicy::from_settings(&settings),
            Err(error) if error.is_passing() => context.report_waiting(&error).await,
            Err(error) => return context.report_stopped(&error).await,
        }
        tokio::select! {
            () = sleep(SECRET_PAUSE) => context.recovery().failure_trace = None,
            () = stopping.requested() => return,
        }
    };
    loop {
        context.recovery().begin_attempt(Instant::now());
        let memory = CONNECT_TASKS.admit(TASK_BYTES);
        context.recovery().lacks_memory = memory.is_err();
        let ran = match memory {
            Ok(_memory) => tokio::select! {
                ran = run(context.clone()) => ran,
                never = context.watch_progress() => match never {},
            },
            Err(error) => Err(ConnectError::Unavailable(error.to_string())),
        };
        let Err(error) = ran else { return };
        if matches!(error, ConnectError::Record(_)) {
            context.count_errors(|errors| {
                errors.fatal += 1;
                errors.fatal_ms = unix_ms();
            });
        }
        let next = context.recovery().on_failure(&policy, Instant::now());
        let lacks_memory = context.recovery().lacks_memory;
        // Fencing and a lack of memory are no faults of the other system, so `errors.retry.timeout` does not apply.
        let pause = match &error {
            ConnectError::Kafka(error) if is_fenced(error) => FENCED_PAUSE,
            _ if lacks_memory => next.pause,
            _ if next.is_too_late || !is_retried(&error) => return context.report_stopped(&error).await,
            _ => next.pause,
        };
        tracing::warn!(
            connector = context.connector,
            task = context.task,
            "again in {pause:?}: {error}"
        );
        context.count_errors(|errors| errors.retries += 1);
        if next.is_reported {
            let outlook = format!("\nIt is tried again, at the latest every {:?}.", policy.pause_max);
            context.report_failure(&error, &outlook).await;
        }
        tokio::select! {
            () = sleep(pause) => {}
            () = stopping.requested() => return,
        }
    }
}

fn is_retried(error: &ConnectError) -> bool {
    use klamm_client::Error::{NoPartition, NoTopic};
    // A deleted topic may be created again.
    error.is_passing() || matches!(error, ConnectError::Kafka(NoTopic { .. } | NoPartition { .. }))
}

/// Whether the task has lost its transaction or its partitions. A stalled worker and the one that took over its task do
/// that to each other, and neither is at fault. The task can always go on from its committed offsets.
fn is_fenced(error: &klamm_client::Error) -> bool {
    let has_lost_transaction = matches!(
        error.code(),
        Some(ErrorCode::INVALID_TXN_STATE | ErrorCode::TRANSACTION_ABORTABLE)
    );
    error.is_fenced() || has_lost_transaction || error.is_rebalance()
}

/// The text of an error for a status: the error, the task, and the worker.
pub(crate) fn describe(connector: &str, task: Option<usize>, error: &ConnectError) -> String {
    let kind = match error {
        ConnectError::Config(_) => "org.apache.kafka.common.config.ConfigException",
        ConnectError::Record(_) => "org.apache.kafka.connect.errors.DataException",
        _ => "org.apache.kafka.connect.errors.ConnectException",
    };
    match task {
        Some(task) => format!("{kind}: {error}\n\tin task {task} of connector {connector}"),
        None => format!("{kind}: {error}\n\tin connector {connector}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_has_lost_its_transaction_or_its_partitions_starts_again() {
        for (code, expected) in [
            (ErrorCode::INVALID_TXN_STATE, true),
            (ErrorCode::TRANSACTION_ABORTABLE, true),
            (ErrorCode::PRODUCER_FENCED, true),
            (ErrorCode::ILLEGAL_GENERATION, true),
            (ErrorCode::TOPIC_AUTHORIZATION_FAILED, false),
        ] {
            let error = klamm_client::Error::Refused {
                what: "writing to connect-offsets-6".to_owned(),
                code,
                message: None,
            };
            assert_eq!(is_fenced(&error), expected, "{error}");
        }
    }
}
