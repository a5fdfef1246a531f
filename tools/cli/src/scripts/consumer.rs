//! `kafka-console-consumer`: `klamm consume` with Kafka's options and format.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::ArgGroup;
use klamm_client::admin::{ConfigResource, TimeSpec};
use klamm_client::consumer::{ConsumedRecord, ConsumerOptions, GroupOptions, StartPosition};
use klamm_client::{Admin, Consumer};
use klamm_protocol::{ErrorCode, Str};
use regex::Regex;
use tokio::time::{Instant, sleep};

use super::formatter::Formatter;
use super::server::{PAUSE, Properties, Server};
use crate::consume::{self, Sink};
use crate::{Failure, StopSignals, assignment, pattern};

/// How often `--include` looks for new topics.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// Arguments of `kafka-console-consumer`.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = ArgGroup::new("topics").required(true).args(["topic", "include"]))]
pub(crate) struct ConsoleConsumer {
    #[command(flatten)]
    server: Server,
    /// A client property; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
    command_property: Vec<(String, String)>,
    /// Name of the topic.
    #[arg(long)]
    topic: Option<String>,
    /// A regular expression for whole names of topics.
    #[arg(long, value_name = "PATTERN")]
    include: Option<String>,
    /// The consumer group to join. It commits the records that were printed.
    #[arg(long)]
    group: Option<String>,
    /// Start at the earliest offset, unless the group has a committed offset.
    #[arg(long)]
    from_beginning: bool,
    /// Only this partition.
    #[arg(long, value_name = "NUMBER", conflicts_with = "include")]
    partition: Option<i32>,
    /// Start at this offset, or at `earliest` or `latest`.
    #[arg(long, requires = "partition", conflicts_with = "from_beginning", value_parser = start)]
    offset: Option<StartPosition>,
    /// Exit after this many records.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    max_messages: Option<i64>,
    /// Exit if no record arrives for this long.
    #[arg(long, value_name = "MILLISECONDS", allow_negative_numbers = true)]
    timeout_ms: Option<i64>,
    /// read_committed skips records of transactions that are open or were aborted.
    #[arg(long, value_name = "LEVEL")]
    isolation_level: Option<String>,
    /// Only Kafka's default is supported.
    #[arg(long, value_name = "CLASS", hide_possible_values = true, value_parser = [
        "org.apache.kafka.tools.consumer.DefaultMessageFormatter",
        "kafka.tools.DefaultMessageFormatter",
    ])]
    formatter: Option<String>,
    /// What a line shows: print.timestamp, print.partition, print.offset, print.headers, print.key, print.value,
    /// key.separator, line.separator, headers.separator, null.literal.
    #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
    formatter_property: Vec<(String, String)>,
    /// A file with such properties.
    #[arg(long, value_name = "FILE")]
    formatter_config: Option<PathBuf>,
    /// Kafka's deserializer for String, Integer, Long or Double.
    #[arg(long, value_name = "CLASS")]
    key_deserializer: Option<String>,
    /// The deserializer for values.
    #[arg(long, value_name = "CLASS")]
    value_deserializer: Option<String>,
    /// Skip records that cannot be deserialized.
    #[arg(long)]
    skip_message_on_error: bool,
}

impl ConsoleConsumer {
    /// Runs `kafka-console-consumer`.
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let formatter = self.formatter()?;
        let pattern = self.include.as_deref().map(pattern::whole).transpose()?;
        let mut settings = self.server.settings(&self.command_property)?;
        let (options, group) = (self.options(&settings)?, self.group(&settings)?);
        let admin = self.server.client("console-consumer", &mut settings).await?;
        let mut consumer = Consumer::new(admin.cluster(), options.clone());
        let timeout = self
            .timeout_ms
            .and_then(|ms| ms.try_into().ok())
            .map(Duration::from_millis);
        let began = Instant::now();
        if let Some(topic) = self.topic.as_deref().map(Str::from) {
            let creates = settings.flag("allow.auto.create.topics").unwrap_or(true);
            let names = std::slice::from_ref(&topic);
            let is_missing = async || {
                let metadata = admin.cluster().refresh(Some(names), creates).await?;
                let error = metadata.topics.get(&topic).map(|found| found.error);
                Ok::<_, Failure>(matches!(
                    error,
                    None | Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::LEADER_NOT_AVAILABLE)
                ))
            };
            // A group waits for its topic by itself.
            let mut waits = is_missing().await? && self.partition.is_some();
            while waits && timeout.is_none_or(|timeout| began.elapsed() < timeout) {
                sleep(PAUSE).await;
                waits = is_missing().await?;
            }
            let start = self.offset.unwrap_or(StartPosition::Time(options.start));
            match self.partition {
                Some(_) if waits => {}
                Some(partition) => consumer.assign([((topic, partition), start)]),
                None => consumer.subscribe(vec![topic], group.clone()),
            }
        }
        let mut signals = StopSignals::listen()?;
        let mut output = Output {
            admin,
            formatter,
            skips: self.skip_message_on_error,
            timestamp_types: BTreeMap::new(),
            included: pattern.map(|pattern| PatternSubscription {
                pattern,
                has_internal: settings.flag("exclude.internal.topics") == Some(false),
                group,
                topics: Vec::new(),
                refresh_at: Instant::now(),
            }),
            timeout,
            last_record_at: began,
            records: 0,
        };
        let most = self.max_messages.and_then(|most| most.try_into().ok());
        let ended = consume::copy(consumer, &mut output, most, &mut signals).await;
        eprintln!("Processed a total of {} messages", output.records);
        ended
    }

    fn formatter(&self) -> Result<Formatter, Failure> {
        let mut properties = Properties::read(self.formatter_config.as_deref(), &self.formatter_property)?;
        for (name, class) in [
            ("key", &self.key_deserializer),
            ("value", &self.value_deserializer),
        ] {
            if let Some(class) = class {
                properties
                    .0
                    .entry(format!("{name}.deserializer"))
                    .or_insert_with(|| class.clone());
            }
        }
        Formatter::new(&properties)
    }

    fn options(&self, settings: &Properties) -> Result<ConsumerOptions, Failure> {
        let start = match (settings.text("auto.offset.reset"), self.from_beginning) {
            (Some("earliest"), _) | (None, true) => TimeSpec::Earliest,
            (Some("latest") | None, false) => TimeSpec::Latest,
            (Some(other), true) => {
                return Err(Failure::Message(format!(
                    "--from-beginning contradicts auto.offset.reset={other}"
                )));
            }
            (Some(other), false) => {
                return Err(Failure::Message(format!(
                    "auto.offset.reset={other} is not supported: earliest and latest are"
                )));
            }
        };
        let read_committed = match self
            .isolation_level
            .as_deref()
            .or(settings.text("isolation.level"))
        {
            Some("read_committed") => true,
            Some("read_uncommitted") | None => false,
            Some(other) => {
                return Err(Failure::Message(format!(
                    "the isolation level is read_committed or read_uncommitted, not {other}"
                )));
            }
        };
        Ok(ConsumerOptions {
            start,
            read_committed,
            ..Default::default()
        })
    }

    /// Without a named group, the consumer makes one up and commits nothing.
    fn group(&self, settings: &Properties) -> Result<GroupOptions, Failure> {
        let named = match (self.group.as_deref(), settings.text("group.id")) {
            (Some(one), Some(other)) if one != other => {
                return Err(Failure::Message(format!(
                    "--group {one} contradicts group.id={other}"
                )));
            }
            (one, other) => one.or(other),
        };
        if named.is_some() && self.partition.is_some() {
            return Err(Failure::Message(
                "a group cannot be combined with --partition".to_owned(),
            ));
        }
        // Process ids repeat from container to container.
        let made_up = || {
            format!(
                "console-consumer-{}",
                RandomState::new().hash_one(()) % 1_000_000_000
            )
        };
        let mut group = GroupOptions::new(named.map_or_else(made_up, str::to_owned).into());
        group.instance = settings.text("group.instance.id").map(Str::from);
        if !settings.flag("enable.auto.commit").unwrap_or(named.is_some()) {
            group.auto_commit = None;
        }
        Ok(group)
    }
}

fn start(text: &str) -> Result<StartPosition, String> {
    match (text.to_ascii_lowercase().as_str(), text.parse()) {
        ("earliest", _) => Ok(StartPosition::Time(TimeSpec::Earliest)),
        ("latest", _) => Ok(StartPosition::Time(TimeSpec::Latest)),
        (_, Ok(offset @ 0..)) => Ok(StartPosition::Offset(offset)),
        _ => Err("earliest, latest or an offset is expected".to_owned()),
    }
}

/// The subscription of `--include`.
struct PatternSubscription {
    pattern: Regex,
    has_internal: bool,
    group: GroupOptions,
    topics: Vec<Str>,
    refresh_at: Instant,
}

/// Standard output.
struct Output {
    admin: Admin,
    formatter: Formatter,
    skips: bool,
    /// `message.timestamp.type` by topic.
    timestamp_types: BTreeMap<Str, Str>,
    included: Option<PatternSubscription>,
    timeout: Option<Duration>,
    last_record_at: Instant,
    records: usize,
}

impl Output {
    /// A user who may not read the topic's configuration gets the default.
    async fn timestamp_type(&mut self, topic: &Str) -> Str {
        if self.formatter.shows_timestamps() && !self.timestamp_types.contains_key(topic) {
            let (resource, names) = (
                ConfigResource::Topic(topic.clone()),
                [Str::from_static("message.timestamp.type")],
            );
            let entries = self.admin.configs(&resource, Some(&names), false).await;
            let value = entries.ok().and_then(|mut entries| entries.pop()?.value);
            self.timestamp_types
                .insert(topic.clone(), value.unwrap_or(Str::from_static("CreateTime")));
        }
        self.timestamp_types.get(topic).cloned().unwrap_or_default()
    }
}

impl Sink for Output {
    async fn write(&mut self, records: &mut [ConsumedRecord]) -> Result<(), Failure> {
        let mut out = io::BufWriter::new(io::stdout());
        for record in &*records {
            self.records += 1;
            let timestamp_type = self.timestamp_type(&record.topic).await;
            match self.formatter.line(record, &timestamp_type) {
                Ok(line) => out.write_all(&line)?,
                Err(problem) => {
                    let message = format!(
                        "{}-{} at offset {}: {problem}",
                        record.topic, record.partition, record.offset
                    );
                    if !self.skips {
                        return Err(Failure::Message(message));
                    }
                    eprintln!("klamm: {message}");
                }
            }
        }
        out.flush()?;
        if !records.is_empty() {
            self.last_record_at = Instant::now();
        }
        Ok(())
    }

    async fn should_continue(&mut self, consumer: &mut Consumer, _left: u64) -> bool {
        if let Some(included) = self
            .included
            .as_mut()
            .filter(|included| Instant::now() >= included.refresh_at)
        {
            included.refresh_at = Instant::now() + REFRESH_INTERVAL;
            // After an error, the next refresh may succeed.
            if let Ok(mut all) = self.admin.topics().await {
                all.retain(|name, topic| {
                    included.pattern.is_match(name) && (included.has_internal || !topic.is_internal)
                });
                if !all.keys().eq(&included.topics) {
                    included.topics = all.into_keys().collect();
                    consumer.subscribe(included.topics.clone(), included.group.clone());
                }
            }
        }
        self.timeout
            .is_none_or(|timeout| self.last_record_at.elapsed() < timeout)
    }
}
