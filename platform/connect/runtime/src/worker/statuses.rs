//! Writes the statuses of a worker's own units, and keeps them the latest ones in the status topic.
//!
//! Nothing fences the writers of that topic. A worker that has stalled may report a unit which another worker runs by
//! now, and a worker that lags in reading may take a status for written. So a unit's worker repairs its status.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::shared::WorkerShared;
use super::state::{UnitStatus, WorkUnit};
use crate::ConnectError;
use crate::task_warning::TaskWarning;

/// The wait before a repair. A status is usually read back by then, and two workers that both take a unit for their own
/// overwrite each other no faster.
const REPAIR_DELAY: Duration = Duration::from_secs(1);

/// The pause after a repair has failed.
const REPAIR_BACKOFF: Duration = Duration::from_secs(30);

/// Statuses by unit.
pub(crate) type Statuses = BTreeMap<WorkUnit, UnitStatus>;

impl WorkerShared {
    /// Writes the status of a unit. An error is only logged, as the unit can continue without it.
    pub(crate) async fn report(&self, unit: &WorkUnit, state: &str, trace: Option<String>) {
        self.report_status(unit, state, trace, Vec::new()).await;
    }

    /// Like [`WorkerShared::report`], for a task that runs with these warnings.
    pub(crate) async fn report_running(&self, unit: &WorkUnit, mut warnings: Vec<TaskWarning>) {
        let lines = Vec::from_iter(
            warnings
                .iter()
                .map(|warning| format!("Warning: {}", warning.text)),
        );
        let trace = (!lines.is_empty()).then(|| lines.join("\n"));
        warnings.retain(|warning| warning.kind.is_some());
        for warning in &mut warnings {
            warning.text = klamm_http::redact::message(&warning.text).into_owned();
        }
        self.report_status(unit, "RUNNING", trace, warnings).await;
    }

    async fn report_status(
        &self,
        unit: &WorkUnit,
        state: &str,
        trace: Option<String>,
        data_warnings: Vec<TaskWarning>,
    ) {
        let status = UnitStatus {
            state: state.to_owned(),
            trace: trace.map(|trace| klamm_http::redact::message(&trace).into_owned()),
            data_warnings,
            worker: self.options.worker.clone(),
        };
        self.own_statuses
            .send_modify(|own| drop(own.insert(unit.clone(), status.clone())));
        if self.state().status(unit) == Some(&status) {
            return;
        }
        let statuses = Statuses::from([(unit.clone(), status)]);
        if let Err(error) = self.write_statuses(statuses).await {
            tracing::warn!("the state of {unit:?} cannot be told at present: {error}");
        }
    }

    /// Stops repairing the statuses of the units for which `is_kept` is false.
    pub(super) fn retain_own_statuses(&self, is_kept: impl Fn(&WorkUnit) -> bool) {
        self.own_statuses.send_if_modified(|own| {
            own.retain(|unit, _| is_kept(unit));
            // Fewer statuses need no repair.
            false
        });
    }

    /// Writes this worker's statuses again whenever the topic has other ones for its units.
    pub(super) async fn repair_statuses(&self) -> Infallible {
        let (mut read, mut own) = (self.read.subscribe(), self.own_statuses.subscribe());
        loop {
            if self.overwritten_statuses().is_empty() {
                // Both senders live as long as `self`.
                tokio::select! {
                    _ = read.changed() => {}
                    _ = own.changed() => {}
                }
                continue;
            }
            sleep(REPAIR_DELAY).await;
            if let Err(error) = self.write_statuses(self.overwritten_statuses()).await {
                tracing::warn!("outdated statuses cannot be replaced at present: {error}");
                sleep(REPAIR_BACKOFF).await;
            }
        }
    }

    /// A removed status does not count, since its connector is being deleted.
    fn overwritten_statuses(&self) -> Statuses {
        let state = self.state();
        let own = self.own_statuses.borrow();
        own.iter()
            .filter(|(unit, status)| state.status(unit).is_some_and(|latest| latest != *status))
            .map(|(unit, status)| (unit.clone(), status.clone()))
            .collect()
    }

    async fn write_statuses(&self, statuses: Statuses) -> Result<(), ConnectError> {
        let record = |(unit, status): (WorkUnit, UnitStatus)| {
            let mut value = json!({
                "state": status.state, "trace": status.trace, "worker_id": status.worker, "generation": 0,
            });
            if status.trace.is_some() {
                value["data_warnings"] = json!(status.data_warnings);
            }
            (unit.status_key(), Some(value))
        };
        let records = statuses.into_iter().map(record).collect();
        self.write_and_read_back(&self.options.statuses.name, records)
            .await
    }
}
