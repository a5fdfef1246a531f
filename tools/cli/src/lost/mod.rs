//! `klamm lost`: lists the records that brokers have set aside in `klamm-lost`, prints them, and writes them to a topic.
//!
//! It only reads the files, so the broker may run or not. `folders` finds them, and `reader` decodes them.

mod folders;
mod reader;

use std::collections::VecDeque;
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;

use klamm_client::admin::NewTopic;
use klamm_client::consumer::ConsumedRecord;
use klamm_client::producer::{ProducerOptions, ProducerRecord};
use klamm_client::{Admin, Cluster, Error, Producer};
use klamm_protocol::Str;
use serde_json::json;

use self::folders::{LossFolder, find_losses};
use self::reader::LossReader;
use crate::standby_role::is_standby;
use crate::{ClusterArgs, ExecuteArgs, Failure, FormatArgs, Report, Table, iso, json_record};

/// The most records whose acknowledgements are awaited together.
const DELIVERIES_MAX: usize = 10_000;

/// Losses that are further apart have different causes.
const ONE_ACCIDENT_MS: i64 = 60_000;

/// The largest record: Kafka's default for a whole request.
const RECORD_BYTES_MAX: u32 = 100 << 20;

/// A new topic keeps all records with their timestamps, however old these are.
const NEW_TOPIC_SETTINGS: [(&str, &str); 4] = [
    ("cleanup.policy", "delete"),
    ("message.timestamp.type", "CreateTime"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
];

/// The arguments of `klamm lost`.
#[derive(Debug, clap::Args)]
pub struct LostArgs {
    #[command(subcommand)]
    command: Option<LostCommand>,
    /// Log directories, copies of their klamm-lost, or single folders of losses or partitions; comma-separated.
    #[arg(
        long = "dir",
        global = true,
        value_name = "DIR",
        value_delimiter = ',',
        env = "KAFKA_LOG_DIRS",
        default_value = "klamm-data"
    )]
    dirs: Vec<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    output: FormatArgs,
}

#[derive(Debug, clap::Subcommand)]
enum LostCommand {
    /// List the losses. This is the default.
    List,
    /// Print a topic's lost records as lines of JSON.
    Read(LossSelection),
    /// Write a topic's lost records to a new topic, with their partitions, keys, headers and timestamps.
    Restore(RestoreArgs),
}

#[derive(Debug, clap::Args)]
struct LossSelection {
    /// The topic that has lost the records.
    topic: String,
    /// Include the records of open transactions.
    #[arg(long)]
    include_open: bool,
}

#[derive(Debug, clap::Args)]
struct RestoreArgs {
    #[command(flatten)]
    selection: LossSelection,
    /// The topic to write to, instead of TOPIC.lost.
    #[arg(long, value_name = "NAME")]
    to: Option<String>,
    /// Append to an existing topic. Each run adds the records again.
    #[arg(long)]
    append: bool,
    #[command(flatten)]
    change: ExecuteArgs,
}

impl LostArgs {
    /// Runs the command.
    ///
    /// # Errors
    /// The error, and advice, one sentence per line.
    pub fn run(self) -> Result<(), String> {
        crate::run(async {
            match &self.command {
                None | Some(LostCommand::List) => {
                    Ok(loss_table(&self.all_losses()?)?.show(self.output.format)?)
                }
                Some(LostCommand::Read(selection)) => self.print_records(selection).await,
                Some(LostCommand::Restore(restore)) => self.restore_records(restore).await,
            }
        })
    }

    /// Ordered by topic, partition and time.
    fn all_losses(&self) -> Result<Vec<LossFolder>, Failure> {
        let mut losses = Vec::new();
        for dir in &self.dirs {
            losses.extend(find_losses(dir).map_err(|error| {
                let advice = "run this on the broker's machine, and name its log.dirs with --dir";
                Failure::Message(format!("cannot read {}: {error}\n{advice}", dir.display()))
            })?);
        }
        losses.sort_by_cached_key(|loss| (loss.topic.clone(), loss.partition, loss.lost_ms));
        Ok(losses)
    }

    fn losses_of(&self, topic: &str) -> Result<Vec<LossFolder>, Failure> {
        let mut losses = self.all_losses()?;
        losses.retain(|loss| loss.topic == topic && !loss.segments.is_empty());
        if losses.is_empty() {
            return Err(Failure::Message(format!(
                "no records of {topic} were set aside here\n`klamm lost list` shows the losses; each broker has its own"
            )));
        }
        Ok(losses)
    }

    async fn print_records(&self, selection: &LossSelection) -> Result<(), Failure> {
        let losses = self.losses_of(&selection.topic)?;
        let mut out = BufWriter::new(io::stdout());
        let print = async |record: ConsumedRecord| {
            let mut line = Vec::new();
            json_record::write(&record, &Default::default(), None, &mut line)?;
            Ok(out.write_all(&line)?)
        };
        let reader = LossReader::read_all(&losses, selection.include_open, print).await?;
        out.flush()?;
        report_left_out(&reader)
    }

    /// The records of an earlier failover, or of a deleted topic of this name, must not reach a live topic unasked.
    fn check_one_accident(&self, losses: &[LossFolder]) -> Result<(), Failure> {
        let unnamed = losses.iter().filter(|loss| !self.dirs.contains(&loss.path));
        let times_ms = unnamed.filter_map(|loss| loss.lost_ms);
        match times_ms.clone().min().zip(times_ms.max()) {
            Some((first, last)) if last - first > ONE_ACCIDENT_MS => Err(Failure::Message(format!(
                "the losses are from {} to {}\nname the folders to append with --dir; `klamm lost list` shows them",
                iso(first),
                iso(last)
            ))),
            _ => Ok(()),
        }
    }

    async fn restore_records(&self, restore: &RestoreArgs) -> Result<(), Failure> {
        let LossSelection { topic, include_open } = &restore.selection;
        let losses = self.losses_of(topic)?;
        if restore.append {
            self.check_one_accident(&losses)?;
        }
        let target = Str::from(restore.to.clone().unwrap_or_else(|| format!("{topic}.lost")));
        let last_partition = losses.last().map_or(0, |loss| loss.partition);
        let cluster = self.cluster.cluster().await?;
        prepare_target(&Admin::new(cluster.clone()), &target, last_partition, restore).await?;
        let reader = if restore.change.execute {
            let written = write_records(cluster, &target, &losses, *include_open).await;
            written.inspect_err(|_| eprintln!("klamm: {target} may have some of the records"))?
        } else {
            LossReader::read_all(&losses, *include_open, async |_| Ok(())).await?
        };
        let mut report = Report::default();
        report.fact("topic", &*target);
        report.fact("records", reader.returned);
        report.table("losses", loss_table(&losses)?);
        report.show(self.output.format)?;
        if !restore.change.execute {
            ExecuteArgs::print_dry_run_note("written");
        }
        report_left_out(&reader)
    }
}

fn loss_table(losses: &[LossFolder]) -> io::Result<Table> {
    let mut table = Table::new(&[
        "topic",
        "partition",
        "first",
        "last",
        "time",
        "kept_bytes",
        "folder",
    ]);
    for loss in losses {
        table.row([
            json!(loss.topic),
            json!(loss.partition),
            json!(loss.offsets.as_ref().map(|offsets| offsets.start)),
            json!(loss.offsets.as_ref().map(|offsets| offsets.end - 1)),
            json!(loss.lost_ms.map(iso)),
            json!(loss.size_bytes()?),
            json!(loss.path.to_string_lossy()),
        ]);
    }
    Ok(table)
}

/// Checks the topic, or creates it. A dry run only checks that it could be created.
async fn prepare_target(
    admin: &Admin,
    target: &Str,
    last_partition: i32,
    restore: &RestoreArgs,
) -> Result<(), Failure> {
    // A drill would take the records, and discard them at its end.
    if is_standby(admin).await {
        return Err(Failure::Message(
            "this cluster is a read-only standby\nwrite the records to its primary, with --bootstrap PRIMARY"
                .to_owned(),
        ));
    }
    match admin.topic(target).await {
        Ok(_) if !restore.append => Err(Failure::Message(format!(
            "topic {target} exists, and may have these records already\nname another with --to, or add them with --append"
        ))),
        Ok(found) if !found.partitions.contains_key(&last_partition) => Err(Failure::Message(format!(
            "topic {target} lacks partition {last_partition}\nadd partitions with `klamm topic alter`, or name another topic with --to"
        ))),
        Ok(_) => Ok(()),
        Err(Error::NoTopic { .. }) => {
            let mut configs =
                Vec::from(NEW_TOPIC_SETTINGS.map(|(name, value)| (Str::from(name), Str::from(value))));
            configs.push(("max.message.bytes".into(), RECORD_BYTES_MAX.to_string().into()));
            let new = [NewTopic {
                name: target.clone(),
                partitions: Some(last_partition.saturating_add(1)),
                configs,
                ..NewTopic::default()
            }];
            let results = admin.create_topics(&new, !restore.change.execute).await?;
            Ok(results.into_iter().try_for_each(|(_, result)| result)?)
        }
        Err(error) => Err(error.into()),
    }
}

async fn write_records(
    cluster: Cluster,
    target: &Str,
    losses: &[LossFolder],
    includes_open: bool,
) -> Result<LossReader, Failure> {
    let options = ProducerOptions {
        buffer_bytes: RECORD_BYTES_MAX,
        ..ProducerOptions::default()
    };
    let mut producer = Producer::start(cluster, options);
    producer.allow_records_up_to(usize::MAX);
    let mut deliveries = VecDeque::new();
    let send = async |record: ConsumedRecord| {
        let record = ProducerRecord {
            topic: target.clone(),
            partition: Some(record.partition),
            key: record.key,
            value: record.value,
            headers: record.headers,
            timestamp_ms: Some(record.timestamp_ms),
        };
        deliveries.push_back(producer.send(record).await?);
        if deliveries.len() > DELIVERIES_MAX
            && let Some(oldest) = deliveries.pop_front()
        {
            oldest.written().await?;
        }
        Ok(())
    };
    let reader = LossReader::read_all(losses, includes_open, send).await?;
    for delivery in deliveries {
        delivery.written().await?;
    }
    Ok(reader)
}

/// Says which records were left out, and fails if some could not be read.
fn report_left_out(reader: &LossReader) -> Result<(), Failure> {
    if let count @ 1.. = reader.aborted {
        eprintln!("klamm: {count} records of aborted transactions were skipped");
    }
    if let count @ 1.. = reader.open {
        eprintln!("klamm: {count} records of open transactions were skipped; --include-open includes them");
    }
    if reader.damage.is_empty() {
        return Ok(());
    }
    let lines = reader.damage.iter();
    let lines = lines.map(|(segment, error)| format!("some records of {segment} cannot be read: {error}\n"));
    Err(Failure::Message(
        String::from_iter(lines) + "another replica may have them",
    ))
}
