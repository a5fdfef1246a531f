//! The problems of SQL's persistent queries that keep running, for `/health`.

use klamm_http::{WorkKind, WorkStatus};

/// The faults that cost rows, and that no account has as a loss.
const UNACCOUNTED: [&str; 3] = ["misplaced_key", "expired", "all_keys_null"];

/// Reports the queries that are stalled, or drop rows for such a reason. `report` takes the name, description and advice of a problem.
pub(crate) fn problems(work: &[WorkStatus], report: &mut dyn FnMut(&'static str, String, &'static str)) {
    let queries = work.iter().filter(|one| one.kind == WorkKind::Query);
    let stalled = queries
        .clone()
        .filter_map(|query| Some((&query.name, klamm_sql::query_progress(&query.name).stalled_by?)));
    for (name, topic) in stalled {
        report(
            "KlammQueryStalled",
            format!("The query {name} has waited for {topic} for over a minute."),
            "Resume or repair the query that writes that topic, or give its partitions a leader. See docs/use/sql.md#event-time.",
        );
    }
    let reasons = queries.map(|query| (&query.name, klamm_sql::query_progress(&query.name).drop_reasons));
    for (name, mut reasons) in reasons {
        reasons.retain(|reason| UNACCOUNTED.contains(reason));
        if reasons.is_empty() {
            continue;
        }
        report(
            "KlammQueryDropsRows",
            format!("The query {name} drops rows: {}.", reasons.join(", ")),
            "EXPLAIN with the query's id shows a sample for each reason. See docs/use/sql.md#rows-that-are-missing.",
        );
    }
}
