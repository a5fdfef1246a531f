//! `klamm consume`: writes records to standard output, one per line.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::time::{Duration, Instant};

use clap::{ArgGroup, ValueEnum};
use klamm_client::admin::{OffsetTarget, TimeSpec};
use klamm_client::consumer::{ConsumedRecord, ConsumerOptions, GroupOptions, StartPosition};
use klamm_client::{Admin, Cluster, Consumer};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{CollectMap, Str};

use super::timestamps::timestamp_ms;
use super::{ClusterArgs, Failure};
use crate::codec::{Codec, Decoded, Field};
use crate::pattern::PatternArgs;
use crate::progress::{ProgressBar, file_size};
use crate::signals::StopSignals;
use crate::template::{self, Template};
use crate::unseen::{RESPONSE_TIMEOUT, StallTimer, Unseen};
use crate::{json_record, tail};

/// Offsets by topic and partition.
type Offsets = BTreeMap<TopicPartition, i64>;

/// The output is written in chunks of about this size.
const WRITE_BYTES: usize = 128 << 10;

/// How many values that cannot be decoded are named.
const WARNINGS_MAX: u64 = 10;

/// How long to wait for records before checking whether everything was read.
const POLL: Duration = Duration::from_millis(200);

/// The time for a clean end after a signal.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Arguments of `klamm consume`.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = ArgGroup::new("start").args(["from_beginning", "offset", "timestamp", "last"]))]
pub struct Consume {
    #[command(flatten)]
    connection: ClusterArgs,
    /// Names of topics.
    #[arg(value_name = "TOPIC", required = true)]
    topics: Vec<String>,
    #[command(flatten)]
    patterns: PatternArgs,
    /// The consumer group to join. It resumes at the committed offsets, and commits the records that were printed.
    #[arg(long)]
    group: Option<String>,
    /// Start at the earliest offset, unless the group has a committed offset.
    #[arg(long)]
    from_beginning: bool,
    /// Start at this offset.
    #[arg(long, value_name = "OFFSET", conflicts_with = "group",
          value_parser = clap::value_parser!(i64).range(0..))]
    offset: Option<i64>,
    /// Start at a timestamp: 2026-01-31T12:00:00Z, Unix time in seconds or milliseconds, or an age such as 90s, 15m, 2h, 7d.
    #[arg(long, value_name = "TIME", value_parser = timestamp_ms)]
    timestamp: Option<i64>,
    /// Start with the last NUMBER records of each partition.
    #[arg(long, visible_alias = "tail", value_name = "NUMBER", conflicts_with = "group")]
    last: Option<u32>,
    /// Only this partition.
    #[arg(long, value_name = "NUMBER", conflicts_with = "group")]
    partition: Option<i32>,
    /// Whether to skip records of transactions that are open or were aborted.
    #[arg(long, value_name = "LEVEL", value_enum, default_value_t = Isolation::ReadCommitted)]
    isolation_level: Isolation,
    /// Exit after this many records.
    #[arg(long, value_name = "NUMBER")]
    max_messages: Option<u64>,
    /// Exit at the current end offsets, instead of waiting for new records.
    #[arg(long)]
    until_end: bool,
    /// Stop each partition at a timestamp, or at its current end offset.
    #[arg(long, value_name = "TIME", value_parser = timestamp_ms, conflicts_with = "group", requires = "start")]
    until: Option<i64>,
    /// Deserialize keys and values with the schema registry, and print them as JSON.
    #[arg(long)]
    decode: bool,
    /// The output format.
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t = OutputFormat::Plain)]
    format: OutputFormat,
    /// With --format plain: also print keys, followed by this separator, such as : or '\t'.
    #[arg(long, value_name = "TEXT", value_parser = template::separator)]
    key_separator: Option<String>,
    #[arg(long, short = 'f', value_name = "TEXT", value_parser = Template::parse, help = template::HELP,
          conflicts_with_all = ["format", "key_separator"])]
    template: Option<Template>,
    /// The text to print for a null key or value, as in a tombstone. JSON always has null.
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    null: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Isolation {
    /// All records, as soon as they are acknowledged.
    #[value(name = "read_uncommitted")]
    ReadUncommitted,
    /// Records of committed transactions, and those outside of transactions.
    #[value(name = "read_committed")]
    ReadCommitted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum OutputFormat {
    /// The raw value and a newline.
    Plain,
    /// One JSON object per line; bytes that are not UTF-8 are in key_hex and value_hex.
    Json,
}

/// Runs `klamm consume`, until Ctrl-C or the wanted number of records.
///
/// # Errors
/// If the cluster refuses a request, or a partition cannot be read up to the end that the arguments name.
pub(crate) async fn run(arguments: Consume) -> Result<(), Failure> {
    let mut signals = StopSignals::listen()?;
    let cluster = arguments.connection.cluster().await?;
    let admin = Admin::new(cluster.clone());
    let mut topic_partitions = partitions_to_read(&arguments, &admin).await?;
    let mut unseen = Unseen::default();
    // A group's assignment decides what its member reads.
    if arguments.ends_at_offsets() && arguments.group.is_none() {
        topic_partitions = unseen.keep_available(&admin, topic_partitions).await;
        if topic_partitions.is_empty() {
            return unseen.check();
        }
    }
    let consumer = consumer(&arguments, &cluster, &topic_partitions).await?;
    let limits = match arguments.until {
        Some(ms) => {
            let until = OffsetTarget::Time(TimeSpec::Since(ms));
            Some(admin.targets(&topic_partitions, until).await?)
        }
        None => None,
    };
    let mut output = Output::new(
        &arguments,
        arguments.decode.then(|| Codec::open(&cluster)).transpose()?,
        cluster.metadata().cluster_id.clone(),
        limits,
    );
    if arguments.until_end && arguments.isolation_level == Isolation::ReadCommitted {
        let ends = admin
            .available_offsets(topic_partitions, TimeSpec::Latest, RESPONSE_TIMEOUT)
            .await;
        let ends = ends.into_iter().filter_map(|(key, end)| Some((key, end.offset?)));
        output.ends = ends.collect_map();
    }
    copy(consumer, &mut output, arguments.max_messages, &mut signals).await?;
    unseen
        .add_partitions(&admin, std::mem::take(&mut output.stalled))
        .await;
    unseen.check_after(output.finish())
}

impl Consume {
    /// Whether the command ends once it has read each partition up to some offset.
    fn ends_at_offsets(&self) -> bool {
        self.until_end || self.until.is_some()
    }
}

/// Where [`copy`] puts records.
pub(crate) trait Sink {
    /// Removes records that are not wanted.
    fn filter(&self, _records: &mut Vec<ConsumedRecord>) {}

    /// Writes the records of one poll, which may be none.
    async fn write(&mut self, records: &mut [ConsumedRecord]) -> Result<(), Failure>;

    /// Whether to poll again, while up to `left` records are wanted.
    async fn should_continue(&mut self, consumer: &mut Consumer, left: u64) -> bool;
}

/// Writes up to `most` records, until a signal or the sink ends it. A group commits only records that were written.
pub(crate) async fn copy(
    mut consumer: Consumer,
    sink: &mut impl Sink,
    most: Option<u64>,
    signals: &mut StopSignals,
) -> Result<(), Failure> {
    let mut left = most.unwrap_or(u64::MAX);
    let mut ended = Ok(());
    let mut stopped = false;
    while !stopped && left > 0 {
        let mut records = {
            let mut poll = std::pin::pin!(consumer.poll(POLL));
            tokio::select! {
                records = &mut poll => records?,
                () = signals.next() => {
                    stopped = true;
                    // Let the poll finish: cancelled in between, it could commit records that were never written.
                    match tokio::time::timeout(TIMEOUT, poll).await {
                        Ok(records) => records?,
                        Err(_) => return Ok(()),
                    }
                }
            }
        };
        sink.filter(&mut records);
        let count = records.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        ended = sink.write(&mut records[..count]).await;
        // After an error it is unknown how much arrived, so nothing is committed: duplicates are better than losses.
        let written = if ended.is_ok() { count } else { 0 };
        left -= written as u64;
        stopped |= ended.is_err();
        rewind(&mut consumer, &records[written..]);
        stopped |= !sink.should_continue(&mut consumer, left).await;
    }
    tokio::select! {
        closed = consumer.close() => closed?,
        () = signals.again() => {
            let message = "interrupted before leaving the group: it may consume the last records again";
            return Err(Failure::Message(message.to_owned()));
        }
    }
    ended
}

/// The partitions to read.
async fn partitions_to_read(arguments: &Consume, admin: &Admin) -> Result<BTreeSet<TopicPartition>, Failure> {
    let mut topic_partitions = BTreeSet::new();
    for name in arguments.patterns.topics(admin, &arguments.topics).await? {
        topic_partitions.extend(crate::pattern::partitions(admin, &name, arguments.partition).await?);
    }
    Ok(topic_partitions)
}

async fn consumer(
    arguments: &Consume,
    cluster: &Cluster,
    topic_partitions: &BTreeSet<TopicPartition>,
) -> Result<Consumer, Failure> {
    let start = match arguments.timestamp {
        Some(ms) => TimeSpec::Since(ms),
        None if arguments.from_beginning || arguments.last.is_some() => TimeSpec::Earliest,
        None => TimeSpec::Latest,
    };
    let options = ConsumerOptions {
        start,
        read_committed: arguments.isolation_level == Isolation::ReadCommitted,
        ..Default::default()
    };
    let mut consumer = Consumer::new(cluster, options.clone());
    if let Some(group) = &arguments.group {
        let topics: BTreeSet<Str> = topic_partitions.iter().map(|(topic, _)| topic.clone()).collect();
        consumer.subscribe(
            topics.into_iter().collect(),
            GroupOptions::new(group.as_str().into()),
        );
    } else if let Some(count) = arguments.last {
        let starts = tail::starts(cluster, options, topic_partitions, count)
            .await?
            .into_iter();
        consumer
            .assign(starts.map(|(topic_partition, offset)| (topic_partition, StartPosition::Offset(offset))));
    } else {
        let begin = arguments
            .offset
            .map_or(StartPosition::Time(start), StartPosition::Offset);
        consumer.assign(
            topic_partitions
                .iter()
                .map(|topic_partition| (topic_partition.clone(), begin)),
        );
    }
    Ok(consumer)
}

/// Records that were not written must not be committed.
fn rewind(consumer: &mut Consumer, unwritten: &[ConsumedRecord]) {
    for record in unwritten.iter().rev() {
        consumer.seek(&record.topic, record.partition, record.offset);
    }
}

/// Standard output.
struct Output<'a> {
    arguments: &'a Consume,
    /// `None` for JSON.
    template: Option<Template>,
    codec: Option<Codec>,
    cluster_id: Option<Str>,
    /// Where each partition ends, with `--until`.
    limits: Option<Offsets>,
    /// Where each partition ended at the start, with `--until-end`. An open transaction may end the reading before that.
    ends: Offsets,
    /// How many values could not be decoded.
    undecoded: u64,
    buffer: Vec<u8>,
    records: u64,
    bar: ProgressBar,
    stall: StallTimer,
    /// The partitions that were not at their ends when reading stalled.
    stalled: BTreeSet<TopicPartition>,
}

impl Output<'_> {
    fn new(
        arguments: &Consume,
        codec: Option<Codec>,
        cluster_id: Option<Str>,
        limits: Option<Offsets>,
    ) -> Output<'_> {
        let plain = || Template::plain(arguments.key_separator.as_deref());
        let has_end = arguments.ends_at_offsets() || arguments.max_messages.is_some();
        Output {
            arguments,
            template: (arguments.format == OutputFormat::Plain)
                .then(|| arguments.template.clone().unwrap_or_else(plain)),
            codec,
            cluster_id,
            limits,
            ends: Offsets::new(),
            undecoded: 0,
            buffer: Vec::new(),
            records: 0,
            stall: StallTimer::new(),
            stalled: BTreeSet::new(),
            // The other end of a pipe may write to the same terminal.
            bar: ProgressBar::new(has_end && file_size(io::stdout()).is_some()),
        }
    }

    /// Fails if a value could not be decoded.
    fn finish(self) -> Result<(), Failure> {
        match self.undecoded {
            0 => Ok(()),
            count => Err(Failure::Message(format!(
                "{count} of the values could not be decoded, and were written unchanged"
            ))),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut out = io::stdout().lock();
        out.write_all(&self.buffer)?;
        self.buffer.clear();
        out.flush()
    }

    /// Names the partitions that were not read to their ends, once the consumer has all that is committed.
    fn warn_of_open_transactions(&self, positions: &Offsets) {
        for (key, end) in self.limits.as_ref().unwrap_or(&self.ends) {
            if let Some(next) = positions.get(key).filter(|next| *next < end) {
                let (topic, partition) = key;
                eprintln!(
                    "warning: {topic}-{partition} has an open transaction; the records from offset {next} on were not read"
                );
            }
        }
    }

    fn show_progress(&mut self, consumer: &Consumer, left: u64) {
        if !self.bar.is_visible() {
            return;
        }
        let behind = consumer
            .positions()
            .into_iter()
            .map(|(topic_partition, next)| match &self.limits {
                Some(limits) => limits.get(&topic_partition).map_or(0, |limit| limit - next),
                None => consumer.lag(&topic_partition).unwrap_or(0),
            });
        let behind: u64 = behind.map(|count| u64::try_from(count).unwrap_or(0)).sum();
        let records = self.records;
        self.bar.show(records, Some(records + behind.min(left)), || {
            format!("{records} records")
        });
    }
}

impl Sink for Output<'_> {
    fn filter(&self, records: &mut Vec<ConsumedRecord>) {
        if let Some(limits) = &self.limits {
            let limit = |record: &ConsumedRecord| limits.get(&(record.topic.clone(), record.partition));
            records.retain(|record| limit(record).is_some_and(|limit| record.offset < *limit));
        }
    }

    async fn write(&mut self, records: &mut [ConsumedRecord]) -> Result<(), Failure> {
        let mut decoded = <[Decoded; 2]>::default();
        for record in &mut *records {
            if let Some(codec) = &mut self.codec {
                decoded = [
                    codec.decode(record, Field::Key).await,
                    codec.decode(record, Field::Value).await,
                ];
            }
            // Keys do not count: a number as a key often begins like the id of a schema.
            if let Decoded::Failed(problem) = &decoded[1] {
                self.undecoded += 1;
                if self.undecoded <= WARNINGS_MAX {
                    let ConsumedRecord {
                        topic,
                        partition,
                        offset,
                        ..
                    } = &record;
                    eprintln!("klamm: {topic}-{partition} at offset {offset}: {problem}");
                }
            }
            match &self.template {
                Some(template) => template.write(record, &self.arguments.null, &mut self.buffer)?,
                None => json_record::write(record, &decoded, self.cluster_id.as_deref(), &mut self.buffer)?,
            }
            if self.buffer.len() >= WRITE_BYTES {
                self.flush()?;
            }
        }
        self.records += records.len() as u64;
        Ok(self.flush()?)
    }

    async fn should_continue(&mut self, consumer: &mut Consumer, left: u64) -> bool {
        self.show_progress(consumer, left);
        let is_at_limits = self
            .limits
            .as_ref()
            .is_some_and(|limits| tail::pause_finished(consumer, limits));
        if !self.arguments.ends_at_offsets() {
            return true;
        }
        let positions = consumer.positions();
        if is_at_limits || (self.arguments.until_end && !positions.is_empty() && consumer.is_at_end()) {
            self.warn_of_open_transactions(&positions);
            return false;
        }
        if self.stall.has_stalled(&positions, Instant::now()) {
            let limit = |key: &TopicPartition| self.limits.as_ref()?.get(key).copied();
            let unfinished = positions.into_iter().filter(|(key, next)| {
                consumer.lag(key) != Some(0) && limit(key).is_none_or(|limit| *next < limit)
            });
            self.stalled = unfinished.map(|(key, _)| key).collect();
        }
        self.stalled.is_empty()
    }
}
