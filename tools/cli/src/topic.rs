//! `klamm topic`.

mod count;
mod replication_factor;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use clap::{ArgGroup, Subcommand};
use klamm_client::admin::{ConfigChange, ConfigResource, NewTopic, OffsetTarget, TimeSpec};
use klamm_client::{Admin, Error, TopicMetadata, is_internal_topic};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{CollectMap, ErrorCode, Str};
use serde_json::json;

use super::{ClusterArgs, ExecuteArgs, Failure, Format, FormatArgs, Report, Table, assignment, show_results};
use crate::pattern::{self, PatternArgs};
use crate::timestamps::{print_understood_time, timestamp_ms};
use crate::unseen::{RESPONSE_TIMEOUT, Unseen};

const RESULTS: &[&str; 2] = &["topic", "result"];

/// Arguments of `klamm topic`.
#[derive(Debug, clap::Args)]
pub struct Topic {
    #[command(flatten)]
    connection: ClusterArgs,
    #[command(flatten)]
    output: FormatArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create topics.
    Create(Create),
    /// List topics.
    List {
        /// Only topics whose whole name matches this regular expression.
        #[arg(value_name = "PATTERN")]
        pattern: Option<String>,
        /// Include internal topics: Connect's storage topics, and all whose name starts with _.
        #[arg(long)]
        internal: bool,
    },
    /// Describe topics: their partitions, start and end offsets, and configurations.
    Describe {
        /// Names of topics.
        #[arg(value_name = "TOPIC", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        patterns: PatternArgs,
    },
    /// Count the committed records of topics, by reading them.
    Count {
        /// Names of topics.
        #[arg(value_name = "TOPIC", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        patterns: PatternArgs,
    },
    /// Add partitions, change configurations, or change the replication factor.
    Alter(Alter),
    /// Delete the oldest records of a topic (dry run without --execute).
    Trim(Trim),
    /// Delete topics (dry run without --execute).
    Delete {
        /// Names of topics.
        #[arg(value_name = "TOPIC", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        patterns: PatternArgs,
        #[command(flatten)]
        confirm: ExecuteArgs,
    },
}

#[derive(Debug, clap::Args)]
struct Create {
    /// Names of topics.
    #[arg(value_name = "TOPIC", required = true)]
    names: Vec<String>,
    /// Number of partitions; the broker's num.partitions by default.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Number of replicas per partition; the broker's default.replication.factor by default.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// A topic configuration, such as retention.ms=3600000; may be repeated.
    #[arg(long = "config", value_name = "NAME=VALUE", value_parser = assignment)]
    configs: Vec<(String, String)>,
    /// Do not fail if the topic already exists.
    #[arg(long)]
    if_not_exists: bool,
}

#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = ArgGroup::new("change").required(true).multiple(true).args(["partitions", "set", "unset", "replication_factor"]))]
struct Alter {
    /// Name of the topic.
    #[arg(value_name = "TOPIC")]
    name: String,
    /// The new partition count, which can only increase. Keys may then map to different partitions.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// A configuration to set; may be repeated.
    #[arg(long = "config", id = "set", value_name = "NAME=VALUE", value_parser = assignment)]
    set: Vec<(String, String)>,
    /// A configuration override to delete; may be repeated.
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
    /// The new replication factor. Shows the reassignment plan; with --execute, runs it and waits until the replicas are in sync.
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["partitions", "set", "unset"],
          value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// With --replication-factor: run the reassignment. Other changes apply without it.
    #[arg(long)]
    execute: bool,
}

#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = ArgGroup::new("end").required(true).args(["before_offset", "before", "all"]))]
struct Trim {
    /// Name of the topic.
    #[arg(value_name = "TOPIC")]
    name: String,
    /// Delete the records before this offset.
    #[arg(long, value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    before_offset: Option<i64>,
    /// Delete the records before a timestamp: 2026-01-31T12:00:00Z, Unix time in seconds or milliseconds, or an age such as 90s, 15m,
    /// 2h, 7d.
    #[arg(long, value_name = "TIME", value_parser = timestamp_ms)]
    before: Option<i64>,
    /// Delete all records.
    #[arg(long)]
    all: bool,
    /// Only this partition.
    #[arg(long, value_name = "NUMBER")]
    partition: Option<i32>,
    #[command(flatten)]
    confirm: ExecuteArgs,
}

/// Runs `klamm topic`.
///
/// # Errors
/// If the cluster refuses the request.
pub(crate) async fn run(arguments: Topic) -> Result<(), Failure> {
    let admin = arguments.connection.admin().await?;
    let format = arguments.output.format;
    match arguments.action {
        Action::Create(create) => create_topics(&admin, create, format).await,
        Action::List { pattern, internal } => list(&admin, pattern.as_deref(), internal, format).await,
        Action::Describe { names, patterns } => {
            describe(&admin, patterns.topics(&admin, &names).await?, format).await
        }
        Action::Count { names, patterns } => {
            count::show(&admin, patterns.topics(&admin, &names).await?, format).await
        }
        Action::Alter(Alter {
            name,
            replication_factor: Some(factor),
            execute,
            ..
        }) => {
            let confirm = ExecuteArgs { execute };
            replication_factor::change(&admin, &name.into(), factor.into(), &confirm, format).await?;
            arguments.connection.print_cluster();
            Ok(())
        }
        Action::Alter(alter) => change(&admin, alter, format).await,
        Action::Trim(trim) => delete_oldest(&admin, trim, format)
            .await
            .map(|()| arguments.connection.print_cluster()),
        Action::Delete {
            names,
            patterns,
            confirm,
        } => {
            let names = patterns.topics(&admin, &names).await?;
            match confirm.execute {
                true => delete(&admin, names, format).await?,
                false => show_dry_run(&admin, names, format).await?,
            }
            arguments.connection.print_cluster();
            Ok(())
        }
    }
}

async fn create_topics(admin: &Admin, create: Create, format: Format) -> Result<(), Failure> {
    let topic = |name: &String| NewTopic {
        name: name.as_str().into(),
        partitions: create.partitions,
        replication_factor: create.replication_factor,
        assignment: Vec::new(),
        configs: create
            .configs
            .iter()
            .map(|(name, value)| (name.as_str().into(), value.as_str().into()))
            .collect(),
    };
    let topics: Vec<NewTopic> = create.names.iter().map(topic).collect();
    let results = admin.create_topics(&topics, false).await?;
    let result = |result: Result<(), Error>| match result {
        Ok(()) => Ok("created"),
        Err(error) if create.if_not_exists && error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {
            // Programs compare the released value.
            Ok(if format == Format::Json {
                "was there"
            } else {
                "already exists"
            })
        }
        Err(error) => Err(error),
    };
    let results = results.into_iter().map(|(name, created)| (name, result(created)));
    show_results(RESULTS, results, format)
}

async fn list(admin: &Admin, pattern: Option<&str>, internal: bool, format: Format) -> Result<(), Failure> {
    let pattern = pattern.map(pattern::whole).transpose()?;
    let mut table = Table::new(&["topic", "partitions", "replicas", "id"]);
    for (name, topic) in admin.topics().await? {
        if (is_internal_topic(&name) && !internal)
            || pattern.as_ref().is_some_and(|pattern| !pattern.is_match(&name))
        {
            continue;
        }
        let replicas = topic
            .partitions
            .values()
            .map(|partition| partition.replicas.len());
        table.row([
            json!(&*name),
            json!(topic.partitions.len()),
            json!(replicas.max()),
            json!(topic.id.to_string()),
        ]);
    }
    Ok(table.show(format)?)
}

async fn describe(admin: &Admin, names: Vec<Str>, format: Format) -> Result<(), Failure> {
    let mut topics = Vec::new();
    let mut failed = None;
    for name in names {
        match admin.topic(&name).await {
            Ok(topic) => topics.push((name, topic)),
            Err(error) => failed = failed.or(Some(error.into())),
        }
    }
    let mut unseen = Unseen::default();
    let extents = extents(admin, &topics, &mut unseen).await;
    let mut reports = Vec::new();
    for (name, topic) in topics {
        match describe_one(admin, name, &topic, &extents).await {
            Ok(report) => reports.push(report),
            Err(failure) => failed = failed.or(Some(failure)),
        }
    }
    if !reports.is_empty() {
        Report::show_all(reports, format)?;
    }
    unseen.check_after(failed.map_or(Ok(()), Err))
}

async fn describe_one(
    admin: &Admin,
    name: Str,
    topic: &TopicMetadata,
    extents: &Extents,
) -> Result<Report, Failure> {
    let mut report = Report::default();
    report.fact("topic", &*name);
    report.fact("id", topic.id.to_string());
    report.fact("internal", topic.is_internal);
    report.table("partitions", partitions(&name, topic, extents));
    let mut configs = Table::new(&["config", "value"]);
    let resource = ConfigResource::Topic(name);
    for entry in admin.configs(&resource, None, false).await? {
        if entry.source.is_set_for(&resource) {
            configs.row([json!(&*entry.name), json!(entry.value.as_deref())]);
        }
    }
    report.table("configurations_of_its_own", configs);
    Ok(report)
}

/// The offsets of partitions, from the first one to the end.
type Extents = BTreeMap<TopicPartition, Range<i64>>;

/// The extents of all partitions whose leaders respond. Metadata can name a leader whose only replica is lost or damaged:
/// only that broker knows.
async fn extents(admin: &Admin, topics: &[(Str, TopicMetadata)], unseen: &mut Unseen) -> Extents {
    let mut missing = BTreeSet::new();
    for (name, topic) in topics {
        missing.extend(topic.partitions.keys().map(|number| (name.clone(), *number)));
    }
    let starts = admin
        .available_offsets(missing.clone(), TimeSpec::Earliest, RESPONSE_TIMEOUT)
        .await;
    let ends = admin
        .available_offsets(
            starts.keys().cloned().collect(),
            TimeSpec::Latest,
            RESPONSE_TIMEOUT,
        )
        .await;
    let extent = |key: &TopicPartition| Some((key.clone(), starts.get(key)?.offset?..ends.get(key)?.offset?));
    let extents = missing.iter().filter_map(extent).collect_map();
    missing.retain(|key| !extents.contains_key(key));
    unseen.add_partitions(admin, missing).await;
    extents
}

fn partitions(name: &Str, topic: &TopicMetadata, extents: &Extents) -> Table {
    let mut table = Table::new(&["partition", "leader", "replicas", "in_sync", "first", "end"]);
    for (number, partition) in &topic.partitions {
        let extent = extents.get(&(name.clone(), *number));
        table.row([
            json!(number),
            json!((partition.leader >= 0).then_some(partition.leader)),
            json!(partition.replicas),
            json!(partition.isr),
            json!(extent.map(|extent| extent.start)),
            json!(extent.map(|extent| extent.end)),
        ]);
    }
    table
}

async fn change(admin: &Admin, alter: Alter, format: Format) -> Result<(), Failure> {
    let name = Str::from(alter.name);
    // Reports an unknown topic with the same message for every kind of change.
    admin.topic(&name).await?;
    let set = alter
        .set
        .into_iter()
        .map(|(name, value)| ConfigChange::Set(name.into(), value.into()));
    let unset = alter
        .unset
        .into_iter()
        .map(|name| ConfigChange::Unset(name.into()));
    let changes: Vec<_> = set.chain(unset).collect();
    if !changes.is_empty() {
        admin
            .alter_configs(&ConfigResource::Topic(name.clone()), &changes)
            .await?;
    }
    if let Some(count) = alter.partitions {
        admin.create_partitions(&name, count).await?;
    }
    show_results(RESULTS, [(name, Ok("changed"))], format)
}

async fn delete_oldest(admin: &Admin, trim: Trim, format: Format) -> Result<(), Failure> {
    let topic_partitions = pattern::partitions(admin, &trim.name.into(), trim.partition).await?;
    if let Some(ms) = trim.before {
        print_understood_time(ms);
    }
    let target = match (trim.before_offset, trim.before) {
        (Some(offset), _) => OffsetTarget::Offset(offset),
        (_, Some(ms)) => OffsetTarget::Time(TimeSpec::Since(ms)),
        (None, None) => OffsetTarget::Time(TimeSpec::Latest),
    };
    let firsts = admin
        .targets(&topic_partitions, OffsetTarget::Time(TimeSpec::Earliest))
        .await?;
    let targets = admin.targets(&topic_partitions, target).await?;
    // A mistyped offset must not empty a partition.
    if let Some(((topic, partition), end)) = targets.iter().find(|(_, to)| trim.before_offset > Some(**to)) {
        return Err(Failure::Message(format!(
            "{topic}-{partition} ends at offset {end}; nothing was deleted\n--partition chooses a partition, --all deletes all records"
        )));
    }
    let mut table = Table::new(&["partition", "first", "new_first", "records"]);
    let mut failed = None;
    for (topic_partition, first) in firsts {
        let to = targets.get(&topic_partition).map_or(first, |to| first.max(*to));
        if trim.confirm.execute
            && to > first
            && let Err(error) = admin
                .delete_records(&topic_partition.0, topic_partition.1, to)
                .await
        {
            failed = failed.or(Some(error));
            continue;
        }
        table.row([
            json!(topic_partition.1),
            json!(first),
            json!(to),
            json!(to - first),
        ]);
    }
    table.show(format)?;
    if !trim.confirm.execute {
        ExecuteArgs::print_dry_run_note("deleted");
    }
    failed.map_or(Ok(()), |error| Err(error.into()))
}

async fn delete(admin: &Admin, names: Vec<Str>, format: Format) -> Result<(), Failure> {
    #[cfg(feature = "tables")]
    Box::pin(crate::table::sync_before_deletion(admin, &names)).await?;
    let results = admin.delete_topics(&names).await?.into_iter();
    let results = results.map(|(name, deleted)| (name, deleted.map(|()| "deleted")));
    show_results(RESULTS, results, format)
}

/// Shows what `delete --execute` would delete.
async fn show_dry_run(admin: &Admin, names: Vec<Str>, format: Format) -> Result<(), Failure> {
    let mut topics = Vec::new();
    for name in names {
        let topic = admin.topic(&name).await?;
        topics.push((name, topic));
    }
    let mut unseen = Unseen::default();
    let extents = extents(admin, &topics, &mut unseen).await;
    let mut table = Table::with_sum(&["topic", "partitions", "records"], "records");
    for (name, topic) in topics {
        let known = topic
            .partitions
            .keys()
            .filter_map(|number| extents.get(&(name.clone(), *number)));
        let counts = Vec::from_iter(known.map(|extent| extent.end - extent.start));
        let records: i64 = counts.iter().sum();
        let row = [json!(&*name), json!(topic.partitions.len()), json!(records)];
        table.row_with_sum(row, counts.len() == topic.partitions.len());
    }
    table.show(format)?;
    ExecuteArgs::print_dry_run_note("deleted");
    unseen.check()
}
