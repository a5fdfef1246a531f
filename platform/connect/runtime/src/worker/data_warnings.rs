//! The warnings of running tasks that `/health` and metrics report: a copy has wrong values or lacks changes, or a table
//! rejects updates.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};

use klamm_support::sync::lock;

use super::shared::WorkerShared;
use super::state::WorkUnit;
use crate::stale_rows::DESTINATION_DIFFERS;
use crate::topic_warnings::{LACKS_CHANGES, PLACEHOLDER, REJECTS_UPDATES};

/// The beginning of a source's warning about the records that it has skipped.
pub(super) const RECORDS_LEFT_OUT: &str = "errors.tolerance=all has left out records";

/// The workers of this process.
static WORKERS: Mutex<Vec<Weak<WorkerShared>>> = Mutex::new(Vec::new());

/// How the data that a connector has written differs from its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataWarning {
    /// Records have Debezium's placeholder in place of a large value.
    Placeholder,
    /// The database has not published all updates and deletions.
    MissedChanges,
    /// A source has skipped records, as `errors.tolerance=all` allows.
    SkippedRecords,
    /// A sink could not apply a change to its destination.
    StaleDestination,
}

/// The words by which each is found in a task's status.
const MARKS: [(DataWarning, &str); 4] = [
    (DataWarning::Placeholder, PLACEHOLDER),
    (DataWarning::MissedChanges, LACKS_CHANGES),
    (DataWarning::SkippedRecords, RECORDS_LEFT_OUT),
    (DataWarning::StaleDestination, DESTINATION_DIFFERS),
];

pub(super) fn register(worker: &Arc<WorkerShared>) {
    let mut workers = lock(&WORKERS);
    workers.retain(|worker| worker.strong_count() > 0);
    workers.push(Arc::downgrade(worker));
}

/// The warnings in the statuses of a connector's tasks, on whichever worker of the cluster they run.
pub fn data_warnings(connector: &str) -> BTreeSet<DataWarning> {
    let traces = task_traces(connector);
    let marked = MARKS
        .iter()
        .filter(|(_, words)| traces.iter().any(|trace| trace.contains(words)));
    marked.map(|(warning, _)| *warning).collect()
}

/// A connector's warnings about tables whose updates fail because of its publication, each with its remedy.
pub fn rejected_updates(connector: &str) -> Vec<String> {
    let traces = task_traces(connector);
    let lines = traces.iter().flat_map(|trace| trace.lines());
    let warnings = lines.filter_map(|line| line.find(REJECTS_UPDATES).map(|at| line[at..].to_owned()));
    warnings.collect()
}

pub(super) fn workers() -> Vec<Arc<WorkerShared>> {
    Vec::from_iter(lock(&WORKERS).iter().filter_map(Weak::upgrade))
}

fn task_traces(connector: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for worker in workers() {
        let state = worker.state();
        let tasks = state
            .connector(connector)
            .map_or(0, |connector| connector.tasks.len());
        for task in 0..tasks {
            let status = state.status(&WorkUnit::Task(connector.to_owned(), task));
            found.extend(status.and_then(|status| status.trace.clone()));
        }
    }
    found
}
