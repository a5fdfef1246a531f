//! `klamm table`: the Iceberg tables of topics.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Subcommand;
use klamm_client::Cluster;
use klamm_client::admin::TimeSpec;
use klamm_protocol::Str;
use klamm_support::clock::unix_ms;
use klamm_tables::{Admin, ErasureReport, Mode, SETTING, TableStatus};
use serde_json::json;

use super::unseen::{RESPONSE_TIMEOUT, Unseen};
use super::{ClusterArgs, Failure, Format, FormatArgs};

/// How long the deletion of a topic waits for its table.
const DELETION_SYNC_TIMEOUT: Duration = Duration::from_secs(60);

/// Arguments of `klamm table`.
#[derive(Debug, clap::Args)]
pub struct Table {
    #[command(flatten)]
    connection: ClusterArgs,
    #[command(flatten)]
    output: FormatArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the tables with their lag, rows, files and rejected records.
    List,
    /// Commit a snapshot now, and wait until the table has caught up with its topic.
    Sync {
        /// The table's topic.
        topic: String,
        /// Timeout in seconds. The sync continues in the background.
        #[arg(long, value_name = "SECONDS", default_value_t = 600)]
        timeout: u64,
        /// Fail if the table has rejected more records than this in total.
        #[arg(long, value_name = "COUNT")]
        max_rejects: Option<u64>,
        /// Clear the alert that the table differs from its source, and let it go on with its rows as they are.
        #[arg(long)]
        accept_differences: bool,
    },
    /// Remove deleted rows from all files of a table now, and list the locations that may still have them.
    ///
    /// Produce the tombstones first. All snapshots but the current one are deleted, so running queries may fail.
    Erase {
        /// The table's topic.
        topic: String,
        /// Timeout in seconds. The erasure continues in the background.
        #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
        timeout: u64,
    },
    /// Drop a deleted topic's table from the catalog. Its files are kept.
    Forget {
        /// Name of the deleted topic.
        topic: String,
    },
}

/// Runs `klamm table`.
///
/// # Errors
/// If the cluster refuses the request, the table is not up to date in time, or it differs from its source.
pub(crate) async fn run(arguments: Table) -> Result<(), Failure> {
    let cluster = arguments.connection.cluster().await?;
    let mut admin = Admin::new(cluster.clone());
    let format = arguments.output.format;
    match arguments.action {
        Action::List => show_list(cluster, &admin.list().await?, format).await,
        Action::Sync {
            topic,
            timeout,
            max_rejects,
            accept_differences,
        } => {
            let (topic, within) = (Str::from(topic), Duration::from_secs(timeout));
            let synced = match accept_differences {
                true => admin.accept_differences(&topic, within).await?,
                false => admin.sync(&topic, within).await?,
            };
            let table = synced.map_err(Failure::Message)?;
            sheet(std::slice::from_ref(&table), &BTreeSet::new()).show(format)?;
            check(&table, max_rejects).map_err(Failure::Message)
        }
        Action::Erase { topic, timeout } => {
            let erased = admin
                .erase(&Str::from(topic), Duration::from_secs(timeout))
                .await?;
            Ok(erasure_sheet(&erased.map_err(Failure::Message)?).show(format)?)
        }
        Action::Forget { topic } => {
            let none = || Failure::Message(format!("no deleted topic {topic} has left a table"));
            admin
                .forget(&Str::from(&*topic))
                .await?
                .then_some(())
                .ok_or_else(none)
        }
    }
}

/// Brings the tables of these topics up to date, as they outlast them.
///
/// # Errors
/// If a table still lacks records.
pub(crate) async fn sync_before_deletion(admin: &klamm_client::Admin, topics: &[Str]) -> Result<(), Failure> {
    let mut tables = Admin::new(admin.cluster().clone());
    // Deleting a topic takes no right to its settings or to the tables. The writer then commits what it has read.
    for (topic, entries) in admin.topic_configs(topics.iter()).await.unwrap_or_default() {
        let entries = entries.unwrap_or_default();
        let mode = entries.iter().find(|entry| *entry.name == *SETTING);
        let mode = mode.and_then(|entry| entry.value.as_deref()).unwrap_or_default();
        if ![Mode::Append, Mode::Upsert]
            .iter()
            .any(|known| known.name() == mode.trim())
        {
            continue;
        }
        // A standby's tables are those of its primary, which still has the topic.
        if crate::standby_role::is_standby(admin).await {
            return Ok(());
        }
        let problem = match tables.sync(&topic, DELETION_SYNC_TIMEOUT).await {
            Ok(Ok(table)) if table.lag > 0 => {
                format!("the table of {topic} has stopped before the topic's end")
            }
            Ok(Err(problem)) => problem,
            Ok(Ok(_)) | Err(_) => continue,
        };
        return Err(Failure::Message(format!(
            "nothing is deleted, as {problem}\nto delete the topic without its last records in the table, set {SETTING}=off for it"
        )));
    }
    Ok(())
}

/// Shows tables. Fails after that if the end of a partition is unknown: the lag is then the one that the table's writer
/// last reported.
async fn show_list(cluster: Cluster, tables: &[TableStatus], format: Format) -> Result<(), Failure> {
    let metadata = cluster.metadata();
    let mut missing = BTreeSet::new();
    for (name, topic) in tables
        .iter()
        .filter_map(|table| metadata.topics.get_key_value(&*table.topic))
    {
        missing.extend(topic.partitions.keys().map(|number| (name.clone(), *number)));
    }
    let admin = klamm_client::Admin::new(cluster);
    let ends = admin
        .available_offsets(missing.clone(), TimeSpec::Latest, RESPONSE_TIMEOUT)
        .await;
    missing.retain(|partition| !ends.contains_key(partition));
    sheet(tables, &missing.iter().map(|(topic, _)| &**topic).collect()).show(format)?;
    let mut unseen = Unseen::default();
    unseen.add_partitions(&admin, missing).await;
    unseen.check()
}

/// Fails if a table that is up to date is wrong all the same.
fn check(table: &TableStatus, max_rejects: Option<u64>) -> Result<(), String> {
    let TableStatus { topic, rejects, .. } = table;
    match (&table.inconsistency, max_rejects) {
        (Some(why), _) => Err(format!(
            "the table of {topic} differs from its source: {why}. To keep it as it is, add --accept-differences"
        )),
        (None, Some(max)) if rejects.unsigned_abs() > max => Err(format!(
            "the table of {topic} has {rejects} rejects, and --max-rejects is {max}: klamm_rejects.{} has the reasons",
            table.name()
        )),
        _ => Ok(()),
    }
}

/// Each place with records of the topic, and whether deleted rows may still be there.
fn erasure_sheet(report: &ErasureReport) -> super::Table {
    let mut sheet = super::Table::new(&["place", "erased", "location", "advice"]);
    let mut add = |place: &str, location: &str, advice: Option<&str>| {
        sheet.row([
            json!(place),
            json!(advice.is_none()),
            json!(location),
            json!(advice),
        ]);
    };
    let rejects_of = |table: &TableStatus| format!("{}rejects", table.location.trim_end_matches("rows"));
    let table = &report.table;
    let advice = match table.mode {
        Mode::Append => Some(
            "with append, a tombstone deletes no row: remove the records from the topic, and raise klamm.table.version",
        ),
        Mode::Upsert => table.inconsistency.as_deref(),
    };
    add("table", &table.location, advice);
    if table.has_inferred_columns {
        let advice = "the metadata, the files and the catalogs keep the names of JSON members: if a name is personal data, raise klamm.table.version once the topic has lost it, and remove this table's folder";
        add(
            "column names",
            &format!("{}/metadata", table.location),
            Some(advice),
        );
    }
    if table.rejects > 0 {
        let advice = "rejects are never deleted: if they have the row, raise klamm.table.version once the topic has lost it, and remove this table's folder";
        add("rejects", &rejects_of(table), Some(advice));
    }
    for earlier in &report.earlier {
        let advice = Some("remove this folder from the store, if it is still there");
        add("earlier table", &earlier.location, advice);
        if earlier.rejects > 0 {
            add("earlier rejects", &rejects_of(earlier), advice);
        }
    }
    // A store does not always tell that it keeps what is deleted. Google's does so by default.
    let is_in_bucket =
        |table: &&TableStatus| !table.location.is_empty() && !table.location.starts_with("file:");
    for table in std::iter::once(table).chain(&report.earlier).filter(is_in_bucket) {
        let advice = "a bucket with versioning, soft delete or replication keeps deleted files: remove their old versions, or wait until they expire";
        add(
            "old versions",
            table.location.trim_end_matches("rows"),
            Some(advice),
        );
    }
    add(
        "topic",
        &table.topic,
        Some(
            "its records stay until compaction or retention removes them, and in backups until those expire",
        ),
    );
    sheet
}

/// `unseen_topics` have a partition whose end is unknown.
fn sheet(tables: &[TableStatus], unseen_topics: &BTreeSet<&str>) -> super::Table {
    let columns = [
        "table", "topic", "mode", "state", "lag", "rows", "files", "rejects", "missed", "location", "error",
        "warning",
    ];
    let now_ms = unix_ms();
    let mut report = super::Table::with_sum(&columns, "lag");
    for table in tables {
        let row = [
            json!(table.name()),
            json!(table.topic),
            json!(table.mode.name()),
            json!(table.state()),
            json!(table.lag),
            json!(table.rows),
            json!(table.files),
            json!(table.rejects),
            json!(table.missed),
            json!(table.location),
            json!(table.error),
            json!(Some(table.warnings(now_ms).join("; ")).filter(|text| !text.is_empty())),
        ];
        report.row_with_sum(row, !unseen_topics.contains(&*table.topic));
    }
    report
}
