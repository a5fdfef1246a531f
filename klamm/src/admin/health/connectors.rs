//! The problems of connectors that keep running, for `/health`.

use klamm_connect::worker::{DataWarning, data_warnings, rejected_updates};
use klamm_http::{WorkKind, WorkStatus};

/// Reports the connectors whose copies differ from their sources, and the tables whose updates fail because of one. `report`
/// takes the name, description and advice of a problem.
pub(crate) fn problems(work: &[WorkStatus], report: &mut dyn FnMut(&'static str, String, &'static str)) {
    let connectors = work.iter().filter(|one| one.kind == WorkKind::Connector);
    for connector in connectors.clone() {
        for warning in rejected_updates(&connector.name) {
            report(
                "KlammConnectorBlocksUpdates",
                format!("The connector {} reports that {warning}.", connector.name),
                "The application cannot update or delete the table's rows until you do that. See docs/use/connect-postgres.md#the-publication.",
            );
        }
    }
    let warnings = connectors.flat_map(|one| {
        data_warnings(&one.name)
            .into_iter()
            .map(move |warning| (&one.name, warning))
    });
    for (name, warning) in warnings {
        let (what, advice) = match warning {
            DataWarning::Placeholder => (
                "has written a placeholder in place of a large value that an update did not change",
                "Its status names the tables. Let it read those values again, or give the tables REPLICA IDENTITY FULL. Then take an incremental snapshot. See docs/use/connect-postgres.md#large-values.",
            ),
            DataWarning::MissedChanges => (
                "may have missed updates and deletions",
                "Its status names the tables. Each needs a primary key or REPLICA IDENTITY FULL. See docs/use/connect-postgres.md#the-publication.",
            ),
            // Its account reports them.
            DataWarning::SkippedRecords => continue,
            _ => (
                "has a destination that may differ from its source",
                "Its status names the tables and the remedy. Repair them, and restart the task.",
            ),
        };
        report(
            "KlammConnectorIncomplete",
            format!("The connector {name} {what}."),
            advice,
        );
    }
}
