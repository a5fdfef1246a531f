//! The [`RecordAccount`] of each task. It is kept in the status topic, so all workers know it, and it outlasts a move or a
//! restart of its task.
//!
//! A task counts in plain fields, and adds them here after each write. A new loss is saved at once, and other counts once a
//! minute and when the task stops. So a crash loses only the latest counts.

use std::convert::Infallible;
use std::ops::Range;
use std::time::Duration;

use klamm_monitoring::account::{LeftOut, Reason, ReasonKind, RecordAccount, RecordPosition};
use klamm_protocol::ids::TopicPartition;
use klamm_support::sync::lock;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::counts::{ErrorTotals, TaskCounts, UnsavedCounts};
use super::data_warnings::workers;
use super::shared::WorkerShared;
use super::state::WorkUnit;
use super::task::TaskContext;

/// The status topic is read whole at each start, so counts without a loss are saved rarely.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// The least time between two saves.
const SAVE_PAUSE: Duration = Duration::from_secs(2);

/// How long a task that stops waits for its last save.
const LAST_SAVE_TIMEOUT: Duration = Duration::from_secs(1);

const RESET: Reason = Reason::lost("reset", "auto.offset.reset=latest has skipped them");

/// The account of one task of a connector.
#[derive(Clone, Debug)]
pub struct TaskAccount {
    /// The connector's name.
    pub connector: String,
    /// The task's number.
    pub task: usize,
    /// Whether the connector is a sink.
    pub is_sink: bool,
    /// The consumer group of a sink.
    pub group: Option<String>,
    /// Whether the task is assigned to a worker of this process.
    pub is_local: bool,
    /// Its records, since the connector was created.
    pub records: RecordAccount,
    /// Its errors in that time.
    pub errors: ErrorTotals,
}

/// The accounts of all tasks, on whichever worker of the cluster they run. Those of other workers may be a minute old.
pub fn task_accounts() -> Vec<TaskAccount> {
    let mut found = Vec::new();
    for worker in workers() {
        let connectors = Vec::from_iter(worker.state().connectors().map(|(name, _)| name.clone()));
        found.extend(connectors.iter().flat_map(|name| worker.accounts_of(name)));
    }
    found
}

/// The groups in which deleted connectors have read. Their offsets stay, for a successor with the same name.
/// A group that an existing connector has taken over is left out.
pub fn deleted_sink_groups() -> Vec<String> {
    let mut found = Vec::new();
    let mut in_use = Vec::new();
    for worker in workers() {
        let state = worker.state();
        for (name, connector) in state.connectors() {
            in_use.push(super::sink::group(name, &connector.settings).to_string());
        }
        let groups = state
            .deleted()
            .map(|(name, settings)| super::sink::group(name, settings));
        found.extend(groups.map(|group| group.to_string()));
    }
    found.retain(|group| !in_use.contains(group));
    found
}

/// The line about a loss in a task's status.
pub(super) fn warning(loss: &LeftOut) -> String {
    let position = loss.latest.as_ref().map(|latest| {
        format!(
            ". The latest is {}-{} at offset {}",
            latest.topic, latest.partition, latest.offset
        )
    });
    format!("the task {}{}", loss.predicate(), position.unwrap_or_default())
}

impl WorkerShared {
    /// The accounts of a connector's tasks, also of those that it no longer has.
    pub(super) fn accounts_of(&self, name: &str) -> Vec<TaskAccount> {
        let unsaved = lock(&self.unsaved_counts);
        let state = self.state();
        let Some(connector) = state.connector(name) else {
            return Vec::new();
        };
        let class = connector.settings.get("connector.class");
        let is_sink = class.is_some_and(|class| (self.is_sink_class)(class));
        let group = is_sink.then(|| super::sink::group(name, &connector.settings).to_string());
        let account = |task: usize| {
            let unit = WorkUnit::Task(name.to_owned(), task);
            let own = unsaved.get(&unit);
            let saved = own.and_then(|own| own.saving.as_ref()).or(state.counts(&unit));
            let mut counts = saved.cloned().unwrap_or_default();
            own.inspect(|own| counts.add(&own.added));
            TaskAccount {
                connector: name.to_owned(),
                task,
                is_sink,
                group: group.clone(),
                is_local: own.is_some()
                    || state
                        .status(&unit)
                        .is_some_and(|status| status.worker == self.options.worker),
                records: counts.records,
                errors: counts.errors,
            }
        };
        let tasks = connector.tasks.len().max(state.counted_tasks(name));
        (0..tasks).map(account).collect()
    }
}

/// A task's entry among the unsaved counts, which ends with the task.
struct UnsavedEntry<'a>(&'a TaskContext);

impl Drop for UnsavedEntry<'_> {
    fn drop(&mut self) {
        lock(&self.0.shared.unsaved_counts).remove(&self.0.unit());
    }
}

impl TaskContext {
    /// Adds records that the task is done with.
    pub(super) fn count_records(&self, records: &RecordAccount) {
        if records.total() == 0 {
            return;
        }
        self.count(|counts| counts.records.add(records));
        if records.left_out.iter().any(|one| one.kind != ReasonKind::Meant) {
            self.state.save_signals.lost.notify_one();
        }
    }

    /// Adds offsets that a sink has jumped over because its position was deleted, unless an earlier run of the task has.
    pub(super) fn count_skipped(
        &self,
        partition: &TopicPartition,
        skipped: Range<i64>,
        log_start_offset: Option<i64>,
        now_ms: i64,
    ) {
        let first_kept =
            log_start_offset.map_or(skipped.end, |start| start.clamp(skipped.start, skipped.end));
        let mut deleted = skipped.start..first_kept;
        if let Some(own) = self.shared.accounts_of(&self.connector).get(self.task) {
            deleted = own.records.uncounted_gap(partition, deleted);
        }
        let mut records = RecordAccount::default();
        records.note_deleted(partition, deleted, now_ms);
        let latest = RecordPosition::new(&partition.0, partition.1, skipped.end - 1);
        records.leave_out(RESET, skipped.end.abs_diff(first_kept), Some(latest), now_ms);
        self.count_records(&records);
    }

    pub(super) fn count_errors(&self, change: impl FnOnce(&mut ErrorTotals)) {
        self.count(|counts| change(&mut counts.errors));
    }

    fn count(&self, change: impl FnOnce(&mut TaskCounts)) {
        if let Some(own) = lock(&self.shared.unsaved_counts).get_mut(&self.unit()) {
            change(&mut own.added);
        }
        self.state.save_signals.counted.notify_one();
    }

    /// Runs the task, and saves its counts meanwhile.
    pub(super) async fn with_account(&self, task: impl Future<Output = ()>) {
        lock(&self.shared.unsaved_counts).insert(self.unit(), UnsavedCounts::default());
        let _entry = UnsavedEntry(self);
        tokio::select! {
            () = task => {}
            never = self.keep_saving() => match never {},
        }
        // The task has ended, so a failure costs only the latest counts.
        let _ = timeout(LAST_SAVE_TIMEOUT, self.save_counts()).await;
    }

    async fn keep_saving(&self) -> Infallible {
        let signals = &self.state.save_signals;
        loop {
            signals.counted.notified().await;
            let _ = timeout(SAVE_INTERVAL, signals.lost.notified()).await;
            while !self.save_counts().await {
                sleep(SAVE_PAUSE).await;
            }
            sleep(SAVE_PAUSE).await;
        }
    }

    /// Returns whether the status topic has the counts.
    async fn save_counts(&self) -> bool {
        let unit = self.unit();
        let Some(sum) = self.begin_save(&unit) else {
            return true;
        };
        let record = vec![(unit.account_key(), Some(json!(sum)))];
        let topic = &self.shared.options.statuses.name;
        if let Err(error) = self.shared.write_and_read_back(topic, record).await {
            tracing::warn!("the counts of {unit:?} cannot be saved at present: {error}");
            return false;
        }
        if let Some(own) = lock(&self.shared.unsaved_counts).get_mut(&unit) {
            own.saving = None;
        }
        true
    }

    /// The sum to write, if the topic lacks anything. Logs the losses among the new counts, when they begin.
    fn begin_save(&self, unit: &WorkUnit) -> Option<TaskCounts> {
        let mut unsaved = lock(&self.shared.unsaved_counts);
        let own = unsaved.get_mut(unit)?;
        let state = self.shared.state();
        // A later connector of the same name must not inherit the counts of a deleted one.
        state.connector(&self.connector)?;
        let added = std::mem::take(&mut own.added);
        if own.saving.is_none() && added == TaskCounts::default() {
            return None;
        }
        let saved = || state.counts(unit).cloned().unwrap_or_default();
        let sum = own.saving.get_or_insert_with(saved);
        for loss in &added.records.left_out {
            let mut reported = sum.records.recent_losses(loss.at_ms);
            if loss.kind != ReasonKind::Meant && !reported.any(|known| known.reason == loss.reason) {
                tracing::warn!(connector = self.connector, task = self.task, "{}", warning(loss));
            }
        }
        sum.add(&added);
        Some(sum.clone())
    }
}
