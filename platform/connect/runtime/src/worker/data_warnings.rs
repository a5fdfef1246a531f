//! The warnings of running tasks that `/health` and metrics report: a copy has wrong values or lacks changes, or a table
//! rejects updates.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};

use klamm_support::sync::lock;

use super::shared::WorkerShared;
use super::state::WorkUnit;
use crate::task_warning::TaskWarning;

/// The workers of this process.
static WORKERS: Mutex<Vec<Weak<WorkerShared>>> = Mutex::new(Vec::new());

pub(super) fn register(worker: &Arc<WorkerShared>) {
    let mut workers = lock(&WORKERS);
    workers.retain(|worker| worker.strong_count() > 0);
    workers.push(Arc::downgrade(worker));
}

pub(super) fn workers() -> Vec<Arc<WorkerShared>> {
    Vec::from_iter(lock(&WORKERS).iter().filter_map(Weak::upgrade))
}

/// The warnings about data in the statuses of a connector's tasks, on whichever worker of the cluster they run.
pub fn data_warnings(connector: &str) -> BTreeSet<TaskWarning> {
    let mut found = BTreeSet::new();
    for worker in workers() {
        let state = worker.state();
        let tasks = state
            .connector(connector)
            .map_or(0, |connector| connector.tasks.len());
        for task in 0..tasks {
            if let Some(status) = state.status(&WorkUnit::Task(connector.to_owned(), task)) {
                found.extend(status.data_warnings.iter().cloned());
            }
        }
    }
    found
}
