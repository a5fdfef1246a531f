//! `klamm transaction`: lists, describes and aborts transactions.

use clap::Subcommand;
use klamm_client::Admin;
use klamm_client::admin::{AbortError, TransactionFilter, TransactionStatus, UnseenSource};
use klamm_protocol::Str;
use serde_json::json;

use super::{ClusterArgs, ExecuteArgs, Failure, Format, FormatArgs, Report, Table};
use crate::timestamps::iso;
use crate::unseen::Unseen;

/// Arguments of `klamm transaction`.
#[derive(Debug, clap::Args)]
pub struct Transaction {
    #[command(flatten)]
    connection: ClusterArgs,
    #[command(flatten)]
    output: FormatArgs,
    /// Look only in this topic for open transactions; may be repeated. The default is every topic.
    #[arg(long = "topic", global = true, value_name = "TOPIC")]
    topics: Vec<String>,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the open transactions. One that its coordinator has forgotten has the state Hanging.
    List {
        /// Also list the transactional ids without an open transaction.
        #[arg(long)]
        all: bool,
    },
    /// Show a transaction, and the offset at which it holds up consumers in each partition.
    Describe(ProducerArgs),
    /// Abort a transaction, and fence its producer.
    Abort {
        #[command(flatten)]
        producer: ProducerArgs,
        #[command(flatten)]
        execute: ExecuteArgs,
    },
}

/// The producer of a transaction.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct ProducerArgs {
    /// The transactional id.
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    id: Option<String>,
    /// The producer id instead, for a hanging transaction without a transactional id.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(i64).range(0..))]
    producer_id: Option<i64>,
}

impl ProducerArgs {
    fn filter(self) -> TransactionFilter {
        match self.producer_id {
            Some(producer_id) => TransactionFilter::Producer(producer_id),
            None => TransactionFilter::Id(self.id.unwrap_or_default().into()),
        }
    }
}

impl From<AbortError> for Failure {
    fn from(error: AbortError) -> Failure {
        match error {
            AbortError::Cluster(error) => Failure::Cluster(error),
            AbortError::NotFound => Failure::Message(format!(
                "{error}\n`klamm transaction list --all` lists the transactions"
            )),
            error => Failure::Message(error.to_string()),
        }
    }
}

/// Runs `klamm transaction`.
///
/// # Errors
/// If the cluster refuses a request, or a broker or partition was not seen.
pub(crate) async fn run(arguments: Transaction) -> Result<(), Failure> {
    let admin = arguments.connection.admin().await?;
    let topics = Vec::from_iter(arguments.topics.into_iter().map(Str::from));
    let format = arguments.output.format;
    match arguments.action {
        Action::List { all } => {
            let filter = if all {
                TransactionFilter::All
            } else {
                TransactionFilter::Open
            };
            let report = admin.transactions(&filter, &topics).await?;
            list(&report.transactions).show(format)?;
            unseen(report.unseen).check()
        }
        Action::Describe(producer) => {
            let report = admin.transactions(&producer.filter(), &topics).await?;
            if report.transactions.is_empty() {
                return unseen(report.unseen).check_after(Err(AbortError::NotFound.into()));
            }
            Report::show_all(report.transactions.iter().map(describe).collect(), format)?;
            unseen(report.unseen).check()
        }
        Action::Abort { producer, execute } => {
            let aborted = abort(&admin, &producer.filter(), &topics, &execute, format).await;
            arguments.connection.print_cluster();
            aborted
        }
    }
}

async fn abort(
    admin: &Admin,
    filter: &TransactionFilter,
    topics: &[Str],
    execute: &ExecuteArgs,
    format: Format,
) -> Result<(), Failure> {
    let mut report = admin.transactions(filter, topics).await?;
    let transactions = match report.abortable() {
        Ok(transactions) => transactions,
        Err(refusal) => return unseen(report.unseen).check_after(Err(refusal.into())),
    };
    if execute.execute {
        admin.abort_transactions(&transactions).await?;
    }
    let result = if execute.execute {
        "aborted"
    } else {
        "would be aborted"
    };
    let mut table = Table::new(&["id", "producer_id", "state", "partitions", "result"]);
    for one in &transactions {
        let partitions = one
            .partitions
            .keys()
            .map(|(topic, partition)| format!("{topic}-{partition}"));
        table.row([
            json!(one.id.as_deref()),
            json!(one.producer_id),
            json!(one.state.name()),
            partitions.collect(),
            json!(result),
        ]);
    }
    table.show(format)?;
    if !execute.execute {
        ExecuteArgs::print_dry_run_note("aborted");
    }
    // An abort needs no right to the other topics of the cluster.
    report.unseen.retain(|source| !source.is_denied);
    unseen(report.unseen).check()
}

fn list(transactions: &[TransactionStatus]) -> Table {
    let mut table = Table::new(&["id", "producer_id", "state", "started", "timeout_ms", "topics"]);
    for one in transactions {
        let mut topics = Vec::from_iter(one.partitions.keys().map(|(topic, _)| &**topic));
        topics.dedup();
        table.row([
            json!(one.id.as_deref()),
            json!(one.producer_id),
            json!(one.state.name()),
            json!(one.started_ms.map(iso)),
            json!(one.timeout_ms),
            json!(topics),
        ]);
    }
    table
}

fn describe(transaction: &TransactionStatus) -> Report {
    let mut report = Report::default();
    report.fact("id", transaction.id.as_deref());
    report.fact("producer_id", transaction.producer_id);
    report.fact("producer_epoch", transaction.producer_epoch);
    report.fact("state", transaction.state.name());
    report.fact("coordinator", transaction.coordinator);
    report.fact("started", transaction.started_ms.map(iso));
    report.fact("timeout_ms", transaction.timeout_ms);
    let mut partitions = Table::new(&["topic", "partition", "first_offset", "last_timestamp"]);
    for ((topic, partition), open) in &transaction.partitions {
        partitions.row([
            json!(&**topic),
            json!(partition),
            json!(open.map(|open| open.first_offset)),
            json!(open.and_then(|open| open.last_timestamp_ms).map(iso)),
        ]);
    }
    report.table("partitions", partitions);
    report
}

fn unseen(sources: Vec<UnseenSource>) -> Unseen {
    let mut unseen = Unseen::default();
    for source in sources {
        unseen.add(source.name, source.cause);
    }
    unseen
}
