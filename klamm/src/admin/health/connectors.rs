//! The problems of connectors that keep running, for `/health`.

use klamm_monitoring::health::{Findings, Problem};
use std::collections::BTreeSet;

use klamm_connect::connector::DataWarning;
use klamm_connect::worker::data_warnings;
use klamm_http::{WorkKind, WorkStatus};

/// Reports the connectors whose copies differ from their sources, and the tables whose updates fail because of one.
pub(crate) fn problems(work: &[WorkStatus], found: &mut Findings) {
    for WorkStatus { name, .. } in work.iter().filter(|one| one.kind == WorkKind::Connector) {
        let mut reported = BTreeSet::new();
        for warning in data_warnings(name) {
            let (what, advice) = match warning.kind {
                None => continue,
                Some(DataWarning::RejectedUpdates) => {
                    let what = format!("The connector {name} reports that {}.", warning.text);
                    found.add_about(Problem::ConnectorBlocksUpdates, name, what);
                    continue;
                }
                Some(DataWarning::Placeholder) => (
                    "has written a placeholder in place of a large value that an update did not change",
                    "Its status names the tables. Let it read those values again, or give the tables REPLICA IDENTITY FULL. Then take an incremental snapshot. See docs/use/connect-postgres.md#large-values.",
                ),
                Some(DataWarning::MissedChanges) => (
                    "may have missed updates and deletions",
                    "Its status names the tables. Each needs a primary key or REPLICA IDENTITY FULL. See docs/use/connect-postgres.md#the-publication.",
                ),
                Some(DataWarning::StaleDestination) => (
                    "has a destination that may differ from its source",
                    "Its status names the tables and the remedy. Repair them, and restart the task.",
                ),
            };
            if reported.insert(warning.kind) {
                found
                    .add_about(
                        Problem::ConnectorIncomplete,
                        name,
                        format!("The connector {name} {what}."),
                    )
                    .advise(advice);
            }
        }
    }
}
