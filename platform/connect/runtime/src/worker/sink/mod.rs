//! Runs a sink: reads topics, writes to the other system, and then commits offsets.
//!
//! After a rebalance or a restart, records that were written but not committed are written again. If the sink
//! identifies them by key or offset, the other system has each of them once. A sink can also ask for batches that
//! are repeated unchanged (`batches`).
//!
//! With each write, the task commits the offset that it is at. The group refuses that of a task that has stalled and
//! lost its partitions, so that task drops its records.

mod barriers;
mod change_event;
mod left_out;
mod postponement;
mod slice;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use klamm_client::admin::{NewTopic, TimeSpec};
use klamm_client::consumer::{ConsumedRecord, ConsumerOptions, GroupOptions};
use klamm_client::producer::{ProducerOptions, ProducerRecord};
use klamm_client::{Admin, Consumer, Producer};
use klamm_formats::meter::ValueMeter;
use klamm_http::Account;
use klamm_http::acl::{Operation, ResourceType};
use klamm_monitoring::account::Reason;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{ErrorCode, Str};
use klamm_support::clock::{unix_ms, unix_us, until_tick};
use klamm_support::memory::{CONNECT_BUFFERS, CONNECT_RECORDS, value_check};
use klamm_support::sync::lock;
use tokio::time::{Instant, timeout};

use self::barriers::Barriers;
use self::change_event::ChangeEvent;
use self::left_out::LeftOutRecords;
use self::postponement::Postponements;
use self::slice::first_offsets;
use self::slice::{ConvertedSlice, SliceBudget, memory_error};
use self::writer::{OwnershipCommit, SinkWriter, WriteOutcome};
use super::batches::{BatchAccumulator, RecordBuffer};
use super::generations::GenerationCache;
use super::owner::REQUEST;
use super::pipeline::{Pipeline, failed_step};
use super::recovery::RetryPolicy;
use super::source::is_record_refusal;
use super::task::TaskContext;
use crate::ConnectError;
use crate::connector::{BatchPolicy, Sink};
use crate::names::{ConfigFinding, NameRule, SupportLevel};
use crate::pattern::Regex;
use crate::placeholder::PlaceholderHandling;
use crate::settings::{RawConfig, Settings, items};
use crate::task_warning::{DataWarning, TaskWarning};

/// The other names that Kafka Connect takes for every sink.
pub const NAMES: &[NameRule] = &[
    NameRule::without_effect(
        "consumer.override.max.poll.interval.ms consumer.override.fetch.* consumer.override.max.partition.fetch.bytes \
         consumer.override.*.buffer.bytes consumer.override.check.crcs",
        "the worker sizes its own fetches, and keeps its membership while a sink waits",
    ),
    NameRule::without_effect(
        "consumer.override.*.ms consumer.override.client.* consumer.override.group.protocol \
         consumer.override.group.instance.id consumer.override.partition.assignment.strategy \
         consumer.override.enable.auto.commit consumer.override.allow.auto.create.topics",
        "it changes when records arrive, and not which",
    ),
    NameRule::refused(
        "consumer.override.isolation.level",
        "sinks read committed records only",
    )
    .unless(&["read_committed"]),
    NameRule::unsafe_to_ignore(
        "consumer.override.bootstrap.servers",
        "sinks read the worker's cluster; run a worker for the other one",
    ),
    NameRule::refused(
        "consumer.override.* producer.override.* admin.override.*",
        "sinks use the worker's client and its login",
    ),
];

/// Kafka's checks of a sink's topics (`SinkConnectorConfig.validate`).
pub fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
    const DEAD_LETTERS: &str = "errors.deadletterqueue.topic.name";
    let text = |name: &str| raw_config.get(name).map_or("", |value| value.trim());
    let (topics, pattern, dead) = (text("topics"), text("topics.regex"), text(DEAD_LETTERS));
    let refused = |name: &str, reason: &str| vec![ConfigFinding::new(name, SupportLevel::Refused, reason)];
    let is_read = match (items(topics).next(), pattern) {
        (None, "") => return refused("topics", "it is empty, and a sink needs topics or topics.regex"),
        (Some(_), "") => items(topics).any(|topic| topic == dead),
        (Some(_), _) => return refused("topics.regex", "it cannot be combined with topics"),
        (None, _) => match crate::pattern::whole(pattern) {
            Ok(pattern) => pattern.is_match(dead),
            Err(_) if pattern.contains("${") => false,
            Err(error) => return refused("topics.regex", &error.to_string()),
        },
    };
    if dead.is_empty() || !is_read {
        return Vec::new();
    }
    let is_written = text("errors.tolerance").eq_ignore_ascii_case("all");
    let verdict = if is_written {
        SupportLevel::Unsafe
    } else {
        SupportLevel::Refused
    };
    let reason = "the sink reads this topic, so each dead letter would make another; choose a topic outside of topics and \
                  topics.regex";
    vec![ConfigFinding::new(DEAD_LETTERS, verdict, reason)]
}

/// How long a poll waits for records at most.
const POLL: Duration = Duration::from_secs(5);

/// The bounds of the pause between two searches for new topics that match the pattern.
const TOPIC_REFRESH_PAUSE_MIN: Duration = Duration::from_secs(5);
const TOPIC_REFRESH_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The pause is this many times as long as the search, whose cost grows with the cluster.
const TOPIC_REFRESH_PAUSE_FACTOR: u32 = 200;

/// The status shows at most this many warnings about the destination.
const WARNINGS_MAX: usize = 20;

struct SinkRunner<'a> {
    context: &'a TaskContext,
    settings: &'a Settings,
    retry_policy: RetryPolicy,
    pipeline: Pipeline,
    consumer: Consumer,
    pattern: Option<Regex>,
    topics: Vec<Str>,
    topics_due: Instant,
    owner: Option<Account>,
    /// With the rights of the connector's owner.
    cluster: klamm_client::Cluster,
    /// Created when the first record is left out.
    dead_letters: Option<Producer>,
    generations: GenerationCache,
    active_topics: BTreeSet<Str>,
    /// See [`Sink::status_warning`].
    sink_warning: Option<String>,
    /// The warnings in the task's status.
    warnings: Vec<TaskWarning>,
    /// The `source.connector` of each topic with change events.
    capture_connectors: BTreeMap<Str, Str>,
    postponements: Postponements,
    barriers: Barriers,
    placeholders: PlaceholderHandling,
    /// See [`Sink::write_records_max`].
    write_records_max: Option<usize>,
    /// The last record of each partition that could not be converted and was left out. A postponement reads it again.
    unconverted: BTreeMap<TopicPartition, i64>,
}

/// Runs until the task is stopped.
pub(crate) async fn run<S: Sink>(context: TaskContext) -> Result<(), ConnectError> {
    let settings = context.checked()?;
    let pattern = settings
        .optional("topics.regex")
        .map(crate::pattern::whole)
        .transpose()
        .map_err(|error| ConnectError::Config(format!("topics.regex: {error}")))?;
    let topics: Vec<Str> = settings.list("topics").into_iter().map(Str::from).collect();
    if topics.is_empty() == pattern.is_none() {
        return Err(ConnectError::Config(
            "one of topics and topics.regex is wanted".to_owned(),
        ));
    }
    // A group gives its members no partitions of a topic that they may not see, and no error.
    let owner = context.shared.owner(&context.settings)?;
    if let Some(owner) = &owner {
        let may_read =
            |topic: &Str| owner.require(REQUEST, Operation::Read, (ResourceType::Topic, topic.as_str()));
        topics
            .iter()
            .try_for_each(may_read)
            .map_err(ConnectError::Refused)?;
    }
    let latest = settings
        .text("consumer.override.auto.offset.reset")
        .eq_ignore_ascii_case("latest");
    let options = ConsumerOptions {
        read_committed: true,
        start: if latest {
            TimeSpec::Latest
        } else {
            TimeSpec::Earliest
        },
        ..Default::default()
    };
    let cluster = context
        .shared
        .cluster_of_sink(&context.connector, &context.settings)
        .await?;
    let mut runner = SinkRunner {
        retry_policy: RetryPolicy::from_settings(&settings),
        pipeline: Pipeline::from_settings(&settings, &context.shared.options.defaults)?
            .with_bare_times(S::TAKES_BARE_TIMES),
        consumer: Consumer::new(&cluster, options).with_memory_pool(&CONNECT_RECORDS),
        owner,
        cluster,
        context: &context,
        settings: &settings,
        pattern,
        topics,
        topics_due: Instant::now(),
        dead_letters: None,
        generations: GenerationCache::default(),
        active_topics: BTreeSet::new(),
        sink_warning: None,
        warnings: Vec::new(),
        capture_connectors: BTreeMap::new(),
        postponements: Postponements::default(),
        barriers: Barriers::default(),
        placeholders: S::PLACEHOLDERS,
        write_records_max: None,
        unconverted: BTreeMap::new(),
    };
    let mut stopping = context.stopping.clone();
    let ended = tokio::select! {
        result = copy::<S>(&mut runner) => result.map(|never| match never {}),
        () = stopping.requested() => Ok(()),
    };
    // Without a response, the group notices by the session timeout.
    let _ = runner.consumer.close().await;
    ended
}

async fn copy<S: Sink>(runner: &mut SinkRunner<'_>) -> Result<Infallible, ConnectError> {
    let mut sink = report_silence(runner.context, "the start", S::start(runner.settings)).await?;
    runner.barriers = Barriers::new(sink.truncate_handling(), runner.settings);
    let counts =
        ["consumer.override.max.poll.records", "max.poll.records"].map(|name| runner.settings.count(name));
    runner.write_records_max = sink.write_records_max(counts.into_iter().find(|count| *count > 0));
    if runner.pattern.is_none() {
        runner.subscribe(runner.topics.clone());
    }
    runner.context.report_running().await;
    if let Some(batching) = sink.batching() {
        return copy_batches(runner, &mut sink, batching).await;
    }
    let limits = sink.buffering();
    // `None` while the task waits for its next assignment.
    let mut held = Some(RecordBuffer::default());
    let mut memory = CONNECT_BUFFERS.permit();
    let mut assignment = runner.consumer.assignment_number();
    loop {
        for topic in runner.postponements.take_due(Instant::now()) {
            runner.hold(&topic, false);
        }
        let deadline = held.as_ref().and_then(|buffer| buffer.deadline(limits));
        let deadline = deadline.into_iter().chain(runner.postponements.deadline()).min();
        let holds_records = held.as_ref().is_some_and(|buffer| buffer.bytes() > 0);
        let polled = runner.poll(deadline, holds_records).await?;
        let is_assigned = assignment != runner.consumer.assignment_number();
        if is_assigned {
            // The waiting records are not committed, so the owners of their partitions read them again.
            (assignment, held) = (runner.consumer.assignment_number(), Some(RecordBuffer::default()));
            runner.postponements = Postponements::default();
            runner.unconverted.clear();
        }
        let Some(buffer) = &mut held else { continue };
        // A commit that does not wait for a write lets a later loss of deleted records show, and passes transaction markers.
        let unwritten =
            (is_assigned || polled.is_empty() && !holds_records).then(|| first_offsets(polled.iter()));
        let mut consumed = buffer.add(limits, polled, Instant::now());
        if buffer.bytes() > memory.allowance() || runner.barriers.holds_partition() {
            consumed.append(&mut buffer.take());
        }
        let writing = async {
            if let Some(unwritten) = unwritten {
                runner.consumer.commit_at_most(unwritten);
                runner.consumer.commit().await?;
            }
            runner.write_all(&mut sink, &consumed).await?;
            runner.stop_at_notice()
        };
        match writing.await {
            // The next owner of the partitions writes these records again.
            Err(ConnectError::Kafka(error)) if error.is_rebalance() => {
                runner.context.recovery().on_rebalance();
                held = None;
            }
            result => result?,
        }
        memory.resize(held.as_ref().map_or(0, RecordBuffer::bytes));
    }
}

async fn copy_batches<S: Sink>(
    runner: &mut SinkRunner<'_>,
    sink: &mut S,
    batching: BatchPolicy,
) -> Result<Infallible, ConnectError> {
    let admin = Admin::new(runner.cluster.clone());
    let mut assignment = runner.consumer.assignment_number();
    // `None` while the task waits for its next assignment.
    let mut held: Option<BatchAccumulator> = None;
    let mut memory = CONNECT_BUFFERS.permit();
    loop {
        let deadline = held.as_ref().and_then(BatchAccumulator::deadline);
        let holds_records = held.as_ref().is_some_and(|batches| batches.bytes() > 0);
        let consumed = runner.poll(deadline, holds_records).await?;
        if assignment != runner.consumer.assignment_number() {
            assignment = runner.consumer.assignment_number();
            held = Some(BatchAccumulator::new(
                batching,
                &admin.committed(&runner.group()).await?,
            ));
        }
        let Some(batches) = &mut held else { continue };
        let now_us = unix_us();
        batches.enter(sink.period(now_us), now_us);
        batches.add(consumed, runner.consumer.positions(), Instant::now());
        let is_held = runner.barriers.holds_partition();
        batches.limit_to(if is_held { 0 } else { memory.allowance() });
        let written = runner.write_due(sink, batches).await;
        match written.and_then(|()| runner.stop_at_notice()) {
            Err(ConnectError::Kafka(error)) if error.is_rebalance() => {
                runner.context.recovery().on_rebalance();
                held = None;
            }
            result => result?,
        }
        memory.resize(held.as_ref().map_or(0, BatchAccumulator::bytes));
    }
}

/// The status shows a call of the sink that takes this long. A frozen server keeps its connections, and may have minutes to respond.
const SILENT_AFTER: Duration = Duration::from_secs(55);

/// Awaits a call of the sink. If that takes long, the task's status says so, and the call goes on.
async fn report_silence<T>(context: &TaskContext, what: &str, call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    if let Ok(result) = timeout(SILENT_AFTER, &mut call).await {
        return result;
    }
    let silence = ConnectError::Unavailable(format!("{what} has not ended within {SILENT_AFTER:?}"));
    context.report_waiting(&silence).await;
    call.await
}

/// The consumer group of a sink connector.
pub(crate) fn group(connector: &str, raw_config: &RawConfig) -> Str {
    match raw_config
        .get("consumer.override.group.id")
        .map(|group| group.trim())
    {
        None | Some("") => format!("connect-{connector}").into(),
        Some(group) => group.into(),
    }
}

/// Kafka's name for the step that has failed to convert a record.
fn stage_of(reason: Reason) -> &'static str {
    if reason == Reason::UNREADABLE_KEY {
        "KEY_CONVERTER"
    } else if reason == Reason::UNREADABLE_VALUE {
        "VALUE_CONVERTER"
    } else {
        "TRANSFORMATION"
    }
}

impl SinkRunner<'_> {
    /// Converts and transforms the first records, until their values fill the budget.
    async fn convert_slice<'c>(
        &mut self,
        mut remaining: &'c [ConsumedRecord],
        mut budget: SliceBudget,
    ) -> Result<ConvertedSlice<'c>, ConnectError> {
        self.context.recovery().has_unwritten_records = true;
        let context = self.context;
        let note_shortage = |error: &ConnectError| context.recovery().lacks_memory = error.is_passing();
        let mut records = Vec::with_capacity(remaining.len().min(budget.records_max()));
        let mut left_out = LeftOutRecords::default();
        while !budget.is_full()
            && let Some((consumed, later)) = remaining.split_first()
        {
            let mut meter = ValueMeter::new(value_check());
            let mut event = ChangeEvent::default();
            let mut is_read = false;
            let converted = {
                let converting = self.pipeline.to_sink(consumed, |record| {
                    event = ChangeEvent::of(&record.value).unwrap_or_default();
                    is_read = true;
                });
                meter.measure_future(pin!(converting)).await
            };
            if let Some(connector) = event.connector.take() {
                self.capture_connectors.insert(consumed.topic.clone(), connector);
            }
            let converted = match converted {
                Ok(converted) if event.is_truncation => {
                    Ok(Box::pin(self.admit_truncation(consumed, converted)).await)
                }
                Ok(Ok(Some(record))) => Ok(self.placeholders.admit(record, self.barriers.keeps_log())),
                converted => converted,
            };
            let ends_task = match &converted {
                Ok(Ok(_)) => false,
                Ok(Err(ConnectError::Record(_))) => !self.pipeline.tolerant,
                Ok(Err(_)) | Err(_) => true,
            };
            // The earlier records are written first, or a user who skips this one would lose them too.
            if ends_task && !records.is_empty() && budget.may_end_early() {
                break;
            }
            remaining = later;
            match converted
                .map_err(|reason| memory_error(consumed, meter.charged_bytes(), &reason))
                .inspect_err(note_shortage)?
            {
                Ok(Some(record)) => {
                    budget
                        .add_record(&record, meter.charged_bytes())
                        .inspect_err(note_shortage)?;
                    records.push((consumed, record));
                }
                Ok(None) => left_out.unconverted.push((consumed, Reason::FILTERED)),
                Err(ConnectError::Record(problem)) => {
                    let reason = failed_step(&problem, is_read);
                    left_out.unconverted.push((consumed, reason.tolerated()));
                    let error = ConnectError::Record(problem);
                    let partition = (consumed.topic.clone(), consumed.partition);
                    let last = self.unconverted.get(&partition);
                    if last.is_none_or(|last| *last < consumed.offset) {
                        self.leave_out(consumed, error, stage_of(reason)).await?;
                        self.unconverted.insert(partition, consumed.offset);
                    }
                }
                // A schema registry that refuses the login would refuse it for every record.
                Err(error) => return Err(error),
            }
            if self.active_topics.insert(consumed.topic.clone()) {
                context
                    .shared
                    .record_active_topic(&context.connector, context.task, &consumed.topic)
                    .await;
            }
            // A large batch must not hold up the other tasks of this thread.
            tokio::task::coop::consume_budget().await;
        }
        Ok(ConvertedSlice {
            records,
            remaining,
            left_out,
            memory: budget.into_permit(),
        })
    }

    /// Polls the consumer until `deadline` at most, and keeps the task's warnings, topics and progress up to
    /// date. `holds_records` says whether earlier records wait for their write.
    async fn poll(
        &mut self,
        deadline: Option<Instant>,
        holds_records: bool,
    ) -> Result<Vec<ConsumedRecord>, ConnectError> {
        self.report_warnings().await;
        if self.postponements.is_empty() {
            self.unconverted.clear();
        }
        self.refresh_topics().await?;
        let within = until_tick(POLL);
        let within = deadline.map_or(within, |deadline| within.min(deadline - Instant::now()));
        let mut polled = self.consumer.poll(within).await?;
        self.count_skipped().await;
        self.return_denied(&mut polled);
        Box::pin(self.hold_at_notices(&mut polled)).await?;
        let is_caught_up = polled.is_empty() && self.consumer.is_caught_up();
        // After a failed write, reading the records again is no progress. Another task may have written them, though.
        let has_progressed = match self.context.recovery().has_unwritten_records {
            true => is_caught_up && !holds_records,
            // A task that is still filling a batch must not count as stalled.
            false => is_caught_up || !polled.is_empty() && holds_records,
        };
        if has_progressed {
            self.context.report_progress().await;
        }
        Ok(polled)
    }

    /// Counts the offsets that the consumer has jumped over. With `auto.offset.reset=latest`, not all of them are deleted.
    async fn count_skipped(&mut self) {
        let skipped = self.consumer.take_skipped();
        if skipped.is_empty() {
            return;
        }
        let wanted = skipped
            .keys()
            .map(|partition| (partition.clone(), TimeSpec::Earliest));
        let starts = Admin::new(self.cluster.clone()).offsets(&wanted.collect()).await;
        let starts = starts.unwrap_or_default();
        for (partition, offsets) in skipped {
            let start = starts.get(&partition).and_then(|start| start.offset);
            self.context.count_skipped(&partition, offsets, start, unix_ms());
        }
    }

    /// Gives back the records that the owner may no longer read, so that the brokers refuse the next Fetch. They check
    /// a Fetch when it arrives, and that of an idle sink then waits for seconds.
    fn return_denied(&mut self, polled: &mut Vec<ConsumedRecord>) {
        let Some(owner) = &self.owner else { return };
        let mut denied = first_offsets(polled.iter());
        denied.retain(|(topic, _), _| !owner.may(Operation::Read, (ResourceType::Topic, topic.as_str())));
        for ((topic, partition), offset) in denied {
            self.consumer.seek(&topic, partition, offset);
            polled.retain(|record| record.partition != partition || record.topic != topic);
        }
    }

    /// Writes all records up to the consumer's positions, and commits those.
    async fn write_all<S: Sink>(
        &mut self,
        sink: &mut S,
        mut remaining: &[ConsumedRecord],
    ) -> Result<(), ConnectError> {
        while let Some(first) = remaining.first() {
            let location = (first.topic.clone(), first.partition);
            let claim = OwnershipCommit::Offset([(location, (first.offset, Str::default()))].into());
            let budget = SliceBudget::new(None, self.write_records_max);
            let mut slice = self.convert_slice(remaining, budget).await?;
            remaining = slice.remaining;
            // The sort is stable, so the records of each partition stay in order.
            slice
                .records
                .sort_by(|(_, one), (_, other)| one.topic.cmp(&other.topic));
            if SinkWriter::write(self, sink, slice, claim).await? == WriteOutcome::Postponed {
                remaining = &[];
            }
            // If the next slice fails, each restart of the task would otherwise write this one again.
            self.consumer.commit_at_most(first_offsets(remaining));
            self.consumer.commit().await?;
        }
        Ok(())
    }

    async fn write_due<S: Sink>(
        &mut self,
        sink: &mut S,
        batches: &mut BatchAccumulator,
    ) -> Result<(), ConnectError> {
        loop {
            // A commit follows each batch, so a crash leaves at most one announcement of this task.
            let commit = batches.commit();
            if !commit.is_empty() {
                self.consumer.commit_offsets(&commit).await?;
            }
            let Some(mut due) = batches.due(Instant::now()) else {
                return Ok(());
            };
            let mut remaining = &due.records[..];
            while !remaining.is_empty() {
                let budget = SliceBudget::new(due.announced.clone(), self.write_records_max);
                let slice = self.convert_slice(remaining, budget).await?;
                remaining = slice.remaining;
                let claim = OwnershipCommit::Batch {
                    announced: due.announced.take(),
                    period_us: due.period_us,
                };
                SinkWriter::write(self, sink, slice, claim).await?;
            }
        }
    }

    /// Stops or resumes fetching a topic.
    fn hold(&mut self, topic: &Str, is_held: bool) {
        for partition in self.consumer.positions().keys().filter(|(name, _)| name == topic) {
            self.consumer.hold(partition, is_held);
        }
    }

    /// Adds a warning about the destination, which outlasts the retries of the task.
    fn warn(&self, cause: &str) {
        let warning = format!("the destination may differ from its source: {cause}");
        let mut warnings = lock(&self.context.state.sink_warnings);
        if warnings.len() < WARNINGS_MAX && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }

    fn group(&self) -> Str {
        group(&self.context.connector, self.settings.given())
    }

    fn subscribe(&mut self, topics: Vec<Str>) {
        let mut group = GroupOptions::new(self.group());
        group.auto_commit = None;
        group.session_timeout = Duration::from_secs(10);
        self.topics.clone_from(&topics);
        self.consumer.subscribe(topics, group);
    }

    async fn report_warnings(&mut self) {
        let replacements = self.pipeline.replacements.warning(Instant::now());
        let wait = match self.postponements.is_empty() {
            true => None,
            false => self
                .postponements
                .warning(&self.consumer.positions(), Instant::now()),
        };
        let lasting = lock(&self.context.state.sink_warnings).clone();
        let first = replacements.into_iter().chain(self.sink_warning.clone());
        let mut warnings = Vec::from_iter(first.map(TaskWarning::from));
        warnings.extend(
            lasting
                .into_iter()
                .map(|text| DataWarning::StaleDestination.with_text(text)),
        );
        warnings.extend(wait.map(TaskWarning::from));
        if warnings != self.warnings {
            self.context.report_warnings(&warnings).await;
            self.warnings = warnings;
        }
    }

    async fn refresh_topics(&mut self) -> Result<(), ConnectError> {
        let Some(pattern) = &self.pattern else {
            return Ok(());
        };
        if self.topics_due > Instant::now() {
            return Ok(());
        }
        let began = Instant::now();
        let topics = Admin::new(self.cluster.clone()).topics().await?;
        let pause = began.elapsed() * TOPIC_REFRESH_PAUSE_FACTOR;
        self.topics_due = Instant::now() + pause.clamp(TOPIC_REFRESH_PAUSE_MIN, TOPIC_REFRESH_PAUSE_MAX);
        let matching = |topic: Str| {
            pattern
                .try_match(&topic)
                .map(|is_match| is_match.then_some(topic))
                .transpose()
        };
        let topics = topics
            .into_keys()
            .filter_map(matching)
            .collect::<Result<Vec<Str>, _>>()?;
        if topics != self.topics {
            self.subscribe(topics);
        }
        Ok(())
    }

    /// Handles a record that cannot be converted or accepted: writes it to the dead letter queue, or ends the task.
    async fn leave_out(
        &mut self,
        record: &ConsumedRecord,
        error: ConnectError,
        stage: &str,
    ) -> Result<(), ConnectError> {
        let location = format!(
            "{}-{} at offset {}",
            record.topic, record.partition, record.offset
        );
        if !self.pipeline.tolerant {
            return Err(match error {
                ConnectError::Record(reason) => ConnectError::Record(format!(
                    "record {location}: {reason}. errors.tolerance=all leaves such records out"
                )),
                other => other,
            });
        }
        self.pipeline.log(&location, &error);
        if self.pipeline.logs {
            self.context.count_errors(|errors| errors.logged += 1);
        }
        let Some(topic) = self
            .settings
            .optional("errors.deadletterqueue.topic.name")
            .map(Str::from)
        else {
            return Ok(());
        };
        let mut headers = record.headers.clone();
        if self
            .settings
            .flag("errors.deadletterqueue.context.headers.enable")
        {
            let context = [
                ("topic", record.topic.to_string()),
                ("partition", record.partition.to_string()),
                ("offset", record.offset.to_string()),
                ("connector.name", self.context.connector.clone()),
                ("task.id", self.context.task.to_string()),
                ("stage", stage.to_owned()),
                (
                    "exception.class.name",
                    "org.apache.kafka.connect.errors.DataException".to_owned(),
                ),
                ("exception.message", error.to_string()),
            ];
            let header = |(name, value): (&str, String)| {
                (Str::from(format!("__connect.errors.{name}")), Some(value.into()))
            };
            headers.extend(context.into_iter().map(header));
        }
        let letter = ProducerRecord {
            topic,
            partition: None,
            key: record.key.clone(),
            value: record.value.clone(),
            headers,
            timestamp_ms: Some(record.timestamp_ms).filter(|&ms| ms >= 0),
        };
        let written = self.write_dead_letter(letter).await;
        self.context.count_errors(|errors| {
            errors.dead_letters += 1;
            errors.dead_letter_failures += u64::from(written.is_err());
        });
        match written {
            // As in Kafka Connect, the task goes on. No retry would end this refusal, and the topic still has the record.
            Err(ConnectError::Kafka(refusal)) if is_record_refusal(&refusal) => {
                tracing::error!(
                    "record {location} is left out, and the dead letter queue refuses it: {refusal}"
                );
                Ok(())
            }
            written => written,
        }
    }

    async fn write_dead_letter(&mut self, letter: ProducerRecord) -> Result<(), ConnectError> {
        let producer = match self.dead_letters.take() {
            Some(producer) => producer,
            None => self.create_dead_letter_producer(&letter.topic).await?,
        };
        producer.send(letter).await?.written().await?;
        self.dead_letters = Some(producer);
        Ok(())
    }

    async fn create_dead_letter_producer(&self, topic: &Str) -> Result<Producer, ConnectError> {
        let factor = self
            .settings
            .number("errors.deadletterqueue.topic.replication.factor");
        let new = NewTopic {
            name: topic.clone(),
            partitions: Some(1),
            replication_factor: i16::try_from(factor).ok().filter(|&factor| factor > 0),
            ..Default::default()
        };
        let cluster = self.cluster.clone();
        for (_, result) in Admin::new(cluster.clone()).create_topics(&[new], false).await? {
            match result {
                Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {}
                result => result?,
            }
        }
        let options = ProducerOptions {
            linger: Duration::ZERO,
            ..Default::default()
        };
        let mut producer = Producer::start(cluster, options);
        // A dead letter is as large as its record, which may be larger than a batch.
        producer.allow_records_up_to(usize::MAX);
        Ok(producer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sink_has_topics_or_a_pattern_and_does_not_read_its_dead_letters() {
        for (topics, pattern, tolerance, expected) in [
            ("a", "", "all", None),
            ("", "a.*", "all", None),
            ("", "", "all", Some(SupportLevel::Refused)),
            ("a", "a", "all", Some(SupportLevel::Refused)),
            ("", "(", "all", Some(SupportLevel::Refused)),
            ("a, dead", "", "none", Some(SupportLevel::Refused)),
            ("", "d.*", "all", Some(SupportLevel::Unsafe)),
        ] {
            let raw_config = [
                ("topics", topics),
                ("topics.regex", pattern),
                ("errors.tolerance", tolerance),
                ("errors.deadletterqueue.topic.name", "dead"),
            ];
            let raw_config = raw_config.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let verdict = review(&raw_config.into()).pop().map(|found| found.verdict);
            assert_eq!(verdict, expected, "{topics} {pattern}");
        }
    }
}
