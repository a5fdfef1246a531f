//! EXPLAIN: shows the plan of a query. For a running query it adds rates and tasks, and for a new query the rows of a
//! dry run on a sample.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_formats::json::{read_schemaless, to_json};
use klamm_monitoring::account::RecordAccount;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::entities::{fields, row_json};
use super::names::group_id;
use super::node::Server;
use super::transient::ReadRange;
use crate::catalog::WindowKind;
use crate::engine::Topology;
use crate::language::{self, ExplainTarget, Statement};
use crate::metastore::{CommandFacts, Metastore, PersistentQuery};
use crate::plan::{self, QueryPlan, QueryTarget};
use crate::settings::Settings;

/// The maximum number of rows, and of bytes, that a dry run shows.
const ROWS_MAX: usize = 100;
const ROWS_BYTES_MAX: usize = 1 << 20;

/// How long a dry run may take.
const DRY_RUN_MAX: Duration = Duration::from_secs(30);

/// ksqlDB's description of a query.
fn description(plan: &QueryPlan, text: &str, settings: &Settings) -> Value {
    json!({
        "id": "",
        "statementText": text,
        "windowType": plan.window.map(WindowKind::name),
        "fields": fields(&plan.key, &plan.value),
        "sources": plan.sources,
        "sinks": [],
        "topology": "",
        "executionPlan": plan.root.explain(0),
        "overriddenProperties": settings.iter().collect::<BTreeMap<_, _>>(),
        "ksqlHostQueryStatus": {},
        "queryType": "PUSH",
        "queryErrors": [],
        "tasksMetadata": [],
        "consumerGroupId": "",
    })
}

fn describe_persistent(query: &PersistentQuery, text: &str) -> Value {
    let mut details = description(&query.plan, text, &query.settings);
    details["sinks"] = json!([query.into]);
    details["queryType"] = "PERSISTENT".into();
    details
}

impl Server {
    /// # Errors
    /// The errors that the statement would have. EXPLAIN never executes it.
    pub(crate) async fn explain(
        &self,
        what: &ExplainTarget,
        text: &str,
        settings: &Settings,
    ) -> Result<Value, String> {
        let metastore = self.metastore();
        let (statement, sample) = match what {
            ExplainTarget::Statement { statement, sample } => (&**statement, *sample),
            ExplainTarget::Query(id) => {
                let unknown = || {
                    format!(
                        "Query with id:{id} does not exist, use SHOW QUERIES to view the full set of queries."
                    )
                };
                return Ok(self.explain_running(metastore.queries.get(id).ok_or_else(unknown)?));
            }
        };
        let select: &language::Query = match statement {
            Statement::Select(query) => query,
            Statement::Insert { query, .. } => query,
            Statement::CreateAs(create) => &create.query,
            _ => return Err("The provided statement does not run a ksql query".to_owned()),
        };
        let for_client = || {
            plan::plan(
                &metastore.catalog,
                settings,
                select,
                QueryTarget::Client {
                    sees_deletions: false,
                },
            )
        };
        let mut details = match statement {
            Statement::Select(_) => {
                let describe = || for_client().map(|plan| description(&plan, text, settings));
                self.run_planner(describe).await??
            }
            _ => self.explain_new(statement, text, settings).await?,
        };
        if let Some(records) = sample {
            details["sample"] = self
                .dry_run(self.run_planner(for_client).await??, records)
                .await?;
        }
        Ok(details)
    }

    /// Describes the persistent query that a statement would start, with the repartitions that its topics need.
    async fn explain_new(
        &self,
        statement: &Statement,
        text: &str,
        settings: &Settings,
    ) -> Result<Value, String> {
        let plan = |facts: CommandFacts| {
            let mut tried = Metastore::clone(&self.metastore());
            tried.facts = facts;
            let applied = tried.apply(statement, text, settings, 0)?;
            let query = applied.started.and_then(|id| tried.queries.remove(&id));
            query.ok_or(applied.message)
        };
        let without_facts =
            || plan(CommandFacts::default()).map(|query| (Topology::new(&query.plan.root), query));
        let (topology, query) = self.run_planner(without_facts).await??;
        let facts = self.plan_facts(&query, &topology).await;
        let facts = facts.map_err(|failure| failure.to_string())?;
        let describe = || plan(facts).map(|query| describe_persistent(&query, text));
        self.run_planner(describe).await?
    }

    /// Describes a persistent query, including the tasks that this node runs.
    pub(crate) fn explain_running(&self, query: &PersistentQuery) -> Value {
        let (state, health) = self.health(query);
        let errors = health
            .failure
            .iter()
            .map(|failure| json!({ "errorMessage": failure, "type": "UNKNOWN" }));
        let mut details = describe_persistent(query, &query.statement);
        details["id"] = query.id.as_str().into();
        details["consumerGroupId"] = group_id(&query.id).as_str().into();
        details["state"] = state.into();
        details["queryErrors"] = errors.collect();
        let progress = health.progress();
        details["watermark"] = json!(progress.watermark_ms);
        details["waitsFor"] = json!(progress.waits_for);
        details["extendedRetentionMs"] = json!(health.extended_retention_ms);
        details["waitError"] = json!(health.wait_error);
        details["records"] = json!(health.counts);
        let mut account = RecordAccount::default();
        self.accounts(&query.id)
            .values()
            .for_each(|task| account.add(task));
        details["account"] = json!(account);
        details["tasks"] = json!(health.tasks);
        details
    }

    async fn dry_run(&self, plan: QueryPlan, records: u32) -> Result<Value, String> {
        let mut started = self
            .start_transient(plan, ReadRange::Sample(records), &Settings::default())
            .map_err(|refused| refused.message)?;
        let deadline = Instant::now() + DRY_RUN_MAX;
        let late = |_| {
            format!(
                "The dry run takes more than {} s: choose a smaller SAMPLE",
                DRY_RUN_MAX.as_secs()
            )
        };
        let (mut rows, mut bytes, mut written) = (Vec::new(), 0, 0_u64);
        while let Some(row) = timeout_at(deadline, started.rows.recv()).await.map_err(late)? {
            let row = row?.row;
            written += 1;
            if rows.len() < ROWS_MAX && bytes <= ROWS_BYTES_MAX {
                let row = row_json(&row, &started.columns);
                bytes += row.len();
                if bytes <= ROWS_BYTES_MAX {
                    rows.extend(read_schemaless(&row).map(|row| to_json(&row)));
                }
            }
        }
        let mut tally = json!(started.tally.try_recv().unwrap_or_default());
        tally["written"] = written.into();
        Ok(json!({
            "columnNames": started.columns.iter().map(|column| &column.name).collect::<Vec<_>>(),
            "rows": rows,
            "records": tally,
        }))
    }
}
