//! Iceberg tables in the metrics, in the health, and for the console.

use klamm_monitoring::health::{Findings, Problem};
use std::cmp::Reverse;
use std::fmt;
use std::sync::OnceLock;

use klamm_support::clock::unix_ms;
use klamm_tables::{TableStatus, Tables};
use serde_json::{Value, json};

use super::accounts::{PartKind, TaskAccount, account_json};
use super::metrics::SERIES_MAX;

/// How long the health check reports that a table has diverged from its topic.
const DIVERGED_MS: i64 = 24 * 3_600_000;

/// Whether the catalog has TLS, and its port.
type CatalogPort = Option<(bool, u16)>;

/// Takes the name, the description and the series of a metric.
type Gauge<'a> = &'a mut dyn FnMut(&str, &str, Vec<([(&str, &str); 1], i64)>) -> fmt::Result;

/// This is a static, because a process has only one broker.
static TABLES: OnceLock<(Tables, CatalogPort)> = OnceLock::new();

/// Registers the tables that the admin port reports.
pub(crate) fn show(tables: Tables, catalog: CatalogPort) {
    TABLES.get_or_init(|| (tables, catalog));
}

/// The tables that this node writes.
fn written(with_names: bool) -> Vec<TableStatus> {
    let Some((tables, _)) = TABLES.get().filter(|_| with_names) else {
        return Vec::new();
    };
    let mut own = tables.list();
    own.retain(|table| table.node == tables.node_id() && !table.is_kept);
    own.sort_by_key(|table| table.error.is_none());
    own
}

pub(crate) fn accounts() -> impl Iterator<Item = TaskAccount> {
    let account = |table: TableStatus| TaskAccount::whole(PartKind::Table, table.name(), table.account);
    written(true).into_iter().map(account)
}

/// How many of those have no series.
pub(crate) fn left_out(with_names: bool) -> usize {
    written(with_names).len().saturating_sub(SERIES_MAX)
}

fn has_diverged(table: &TableStatus, now_ms: i64) -> bool {
    table.diverged_ms > 0 && now_ms - table.diverged_ms < DIVERGED_MS
}

pub(crate) fn metrics(with_names: bool, now_ms: i64, out: Gauge<'_>) -> fmt::Result {
    let mut tables = written(with_names);
    // The limit on series drops the healthy tables with the least lag.
    tables.sort_by_cached_key(|table| {
        let has_problem = table.error.is_some()
            || table.has_new_rejects(now_ms)
            || table.inconsistency.is_some()
            || has_diverged(table, now_ms);
        Reverse((has_problem, table.lag))
    });
    let mut gauge = |name, help, value: &dyn Fn(&TableStatus) -> i64| {
        let series = tables
            .iter()
            .take(SERIES_MAX)
            .map(|table| ([("topic", &*table.topic)], value(table)));
        out(name, help, series.collect())
    };
    let help = "1 while the Iceberg table of a topic cannot be written. Only its writer reports a table.";
    gauge("klamm_table_failing", help, &|table| table.error.is_some().into())?;
    gauge(
        "klamm_table_lag",
        "Offsets of a topic that its table lacks.",
        &|table| table.lag,
    )?;
    gauge("klamm_table_rows", "Rows of a table.", &|table| table.rows)?;
    gauge(
        "klamm_table_files",
        "Files with the rows and deletes of a table.",
        &|table| table.files,
    )?;
    gauge("klamm_table_bytes", "The size of those files.", &|table| {
        table.bytes as i64
    })?;
    gauge(
        "klamm_table_rejects",
        "Records that did not fit a table.",
        &|table| table.rejects,
    )?;
    let help = "1 for a day after a table has rejected a record.";
    gauge("klamm_table_rejecting", help, &|table| {
        table.has_new_rejects(now_ms).into()
    })?;
    let help = "1 while a table with upserts differs from its source, as after a change of the primary key.";
    gauge("klamm_table_inconsistent", help, &|table| {
        table.inconsistency.is_some().into()
    })?;
    let help = "1 for a day after retention has outrun a table, or its topic has lost records that it has.";
    gauge("klamm_table_diverged", help, &|table| {
        has_diverged(table, now_ms).into()
    })
}

pub(crate) fn problems(with_names: bool, now_ms: i64, found: &mut Findings) {
    let tables = written(with_names);
    let failing = tables
        .iter()
        .filter_map(|table| Some((&table.topic, table.error.as_ref()?)));
    for (topic, error) in failing {
        found.add_about(
            Problem::TableFailing,
            topic,
            format!("The table of {topic} is failing: {error}."),
        );
    }
    let differing = tables
        .iter()
        .filter_map(|table| Some((table, table.inconsistency.as_ref()?)));
    for (table, difference) in differing {
        found.add_about(Problem::TableInconsistent, &table.topic, format!(
                "The table of {} differs from its source: {difference}.",
                table.topic
            )).advise(if table.is_stopped {
                "Readers get no further records until you do that. To go on with the rows as they are, run klamm table sync with --accept-differences."
            } else {
                "The table goes on, but its older rows stay wrong until you do that. To keep them, run klamm table sync with --accept-differences."
            });
    }
    for table in tables.iter().filter(|table| table.has_new_rejects(now_ms)) {
        found.add_about(Problem::TableRejects, &table.topic, format!(
                "The table of {} has rejected records in the last day. klamm_rejects.{} has all {}, each with its reason.",
                table.topic,
                table.name(),
                table.rejects
            ));
    }
    for table in tables.iter().filter(|table| has_diverged(table, now_ms)) {
        let TableStatus {
            topic,
            missed,
            rewound,
            compacted,
            ..
        } = table;
        if *compacted > 0 {
            found.add_about(Problem::TableDiverged, topic, format!(
                    "The table of {topic} may have deleted rows: it was behind for longer than delete.retention.ms, \
                     and compaction may have removed tombstones that it had not read."
                )).advise("Raise klamm.table.version to write the table again, and lengthen the topic's delete.retention.ms.");
            if (missed, *rewound) == (compacted, 0) {
                continue;
            }
        }
        let missed = missed - compacted;
        let what = match (missed, rewound) {
            (0, 0) => format!("Retention has deleted records of {topic} that its table lacks."),
            (_, 0) => format!("Retention has deleted {missed} offsets of {topic} that its table lacks."),
            _ => format!(
                "The table of {topic} has {rewound} offsets that the topic has lost, and lacks {missed}."
            ),
        };
        found.add_about(Problem::TableDiverged, topic, what);
    }
}

/// All tables of the cluster.
pub(crate) fn json(with_names: bool, may_read: &dyn Fn(&str) -> bool) -> Value {
    let output = TABLES.get();
    let tables = output
        .filter(|_| with_names)
        .map(|(tables, _)| tables.list())
        .unwrap_or_default();
    let now_ms = unix_ms();
    let one = |table: &TableStatus| {
        json!({
            "name": table.name(), "topic": table.topic, "mode": table.mode.name(), "state": table.state(),
            "lag": table.lag, "rows": table.rows, "files": table.files, "bytes": table.bytes, "rejects": table.rejects,
            "location": table.location, "error": table.error,
            "difference": table.inconsistency, "has_new_rejects": table.has_new_rejects(now_ms),
            "can_infer_columns": table.can_infer_columns, "column_warnings": table.column_warnings,
            "account": account_json(&table.account, now_ms, may_read),
        })
    };
    let catalog = output
        .and_then(|(_, port)| *port)
        .map(|(tls, port)| json!({"tls": tls, "port": port}));
    json!({"tables": Vec::from_iter(tables.iter().map(one)), "catalog": catalog, "names_hidden": !with_names})
}
