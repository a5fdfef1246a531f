//! The problems of SQL's persistent queries that keep running, for `/health`.

use klamm_http::{WorkKind, WorkStatus};
use klamm_monitoring::health::{Findings, Problem};

/// The faults that cost rows, and that no account has as a loss.
const UNACCOUNTED: [&str; 3] = ["misplaced_key", "expired", "all_keys_null"];

/// Reports the queries that are stalled, or drop rows for such a reason.
pub(crate) fn problems(work: &[WorkStatus], found: &mut Findings) {
    let queries = work.iter().filter(|one| one.kind == WorkKind::Query);
    let stalled = queries
        .clone()
        .filter_map(|query| Some((&query.name, klamm_sql::query_progress(&query.name).stalled_by?)));
    for (name, topic) in stalled {
        found.add_about(
            Problem::QueryStalled,
            name,
            format!("The query {name} has waited for {topic} for over a minute."),
        );
    }
    let reasons = queries.map(|query| (&query.name, klamm_sql::query_progress(&query.name).drop_reasons));
    for (name, mut reasons) in reasons {
        reasons.retain(|reason| UNACCOUNTED.contains(reason));
        if reasons.is_empty() {
            continue;
        }
        found.add_about(
            Problem::QueryDropsRows,
            name,
            format!("The query {name} drops rows: {}.", reasons.join(", ")),
        );
    }
}
