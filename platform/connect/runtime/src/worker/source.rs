//! Runs a source: writes its records and its position in one transaction.
//!
//! During a transaction, the source already reads the next records. `source_transaction` decides whether they join it.
//! After any error, the task restarts at the committed position, so `read_committed` consumers see each record once.
//! If an old task is still running elsewhere, it can no longer write once its successor has begun.
//! `refusals` leaves out the records that a broker refuses, if `errors.tolerance` allows that.

mod refusals;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use klamm_client::producer::{Delivery, ProducerOptions, ProducerRecord};
use klamm_client::{Admin, Cluster, TransactionalProducer};
use klamm_http::acl::{Operation, ResourceType};
use klamm_monitoring::account::{Reason, ReasonKind};
use klamm_protocol::{ErrorCode, Str};
use klamm_support::clock::unix_ms;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use self::refusals::is_record_or_topic_refusal;
pub(super) use self::refusals::is_record_refusal;
use super::owner::REQUEST;
use super::pipeline::Pipeline;
use super::producer_config::{self, TopicGroups};
use super::signals::SignalTopic;
use super::source_transaction::SourceTransaction;
use super::standby_hold::StandbyHold;
use super::task::TaskContext;
use super::topic_limits::TopicLimits;
use crate::connector::{PendingWrite, PollResult, Source, SourceMemory, SourceOffsets};
use crate::data::Record;
use crate::names::NameRule;
use crate::pattern::checked;
use crate::settings::Settings;
use crate::{ConnectError, stale_rows};

/// The other names that Kafka Connect takes for every source.
pub(crate) const NAMES: &[NameRule] = &[
    NameRule::served("topic.creation.*"),
    NameRule::without_effect("topic.creation.enable", "it is a setting of the worker"),
    NameRule::without_effect(
        "transaction.boundary.interval.ms",
        "a transaction ends with a poll",
    ),
    NameRule::refused("offsets.storage.topic", "the offsets are in the worker's topic"),
    NameRule::without_effect(
        "errors.deadletterqueue.* consumer.override.* topics topics.regex",
        "as in Kafka Connect, only sinks use it",
    ),
    NameRule::without_effect(
        "producer.override.acks producer.override.enable.idempotence producer.override.retries \
         producer.override.max.in.flight.requests.per.connection producer.override.transactional.id",
        "every source writes each record once and in order, in transactions",
    ),
    NameRule::without_effect(
        "producer.override.linger.ms producer.override.buffer.memory producer.override.client.id \
         producer.override.*.buffer.bytes producer.override.compression.*.level producer.override.metric* \
         producer.override.metadata.* producer.override.connections.max.idle.ms",
        "it only tunes Java's producer",
    ),
    NameRule::without_effect(
        "producer.override.max.block.ms producer.override.*.timeout.ms producer.override.*.backoff.*",
        "the task is tried again, as errors.retry.timeout says",
    ),
    NameRule::unsafe_to_ignore(
        "producer.override.bootstrap.servers",
        "a source writes to its worker's cluster; run a worker for the other one",
    ),
    NameRule::refused(
        "producer.override.* admin.override.*",
        "a source uses its worker's connection and login, and Kafka's default partitioner",
    ),
];

/// Polls without records count as progress after this time. The first ones may end before the source reaches its error.
const IDLE_AFTER: Duration = Duration::from_secs(3);

/// A record is left out only by limits that are at most this old, as a user may just have raised them.
const LIMITS_AGE_MAX: Duration = Duration::from_secs(1);

/// A topic that the task has written to.
struct ActiveTopic {
    /// `None` if they could not be read.
    limits: Option<TopicLimits>,
    read_at: Instant,
    /// Whether its first record was sent before they could be read.
    began_unchecked: bool,
    /// The bytes of its records that may still share a batch with the next one.
    unflushed_bytes: usize,
    awaits_first_record: bool,
}

impl ActiveTopic {
    /// Counts a record, and returns whether it may share a batch with the earlier ones. A broker refuses a batch above the
    /// topic's limit, even if each record fits.
    fn add_to_batch(&mut self, record: &ProducerRecord, options: &ProducerOptions) -> bool {
        let bytes_max = self.limits.and_then(|limits| limits.shared_bytes_max(options));
        self.unflushed_bytes = self.unflushed_bytes.saturating_add(record.size_bytes());
        let fits = bytes_max.is_none_or(|bytes_max| self.unflushed_bytes <= bytes_max);
        if !fits {
            self.unflushed_bytes = record.size_bytes();
        }
        fits
    }
}

/// What a record of a poll has become.
#[derive(Clone)]
enum OutgoingItem {
    Record(ProducerRecord),
    StaleNotice { topic: Str, cause: String },
}

/// Writes for one task.
struct SourceWriter<'a> {
    context: &'a TaskContext,
    /// With the rights of the connector's owner.
    cluster: Cluster,
    pipeline: Pipeline,
    producer: TransactionalProducer,
    options: ProducerOptions,
    /// The largest record that the producer takes.
    record_bytes_max: usize,
    active_topics: BTreeMap<Str, ActiveTopic>,
    groups: TopicGroups,
    memory: SourceMemory,
    transaction: SourceTransaction,
    /// The records in the open transaction.
    sent: u64,
    /// Whether each poll has its own transaction, from which the records that a broker refuses are taken out.
    sifts_refusals: bool,
}

/// Runs until the task is stopped.
pub(crate) async fn run<S: Source>(context: TaskContext) -> Result<(), ConnectError> {
    while let AttemptEnd::RefusedRecord = attempt::<S>(&context).await? {
        context.state.has_refused_records.store(true, Ordering::Relaxed);
    }
    Ok(())
}

/// Why an attempt has ended without an error.
enum AttemptEnd {
    Stopped,
    /// A broker has refused a record that the task may leave out. The source has to read its transaction's polls again.
    RefusedRecord,
}

async fn attempt<S: Source>(context: &TaskContext) -> Result<AttemptEnd, ConnectError> {
    let settings = context.checked()?;
    // The same id as in Kafka. It does not depend on the worker, so each task has only one producer.
    let id = format!(
        "{}-{}-{}",
        context.shared.options.group, context.connector, context.task
    );
    let own = [
        (Operation::Write, ResourceType::TransactionalId, id.as_str()),
        (
            Operation::Write,
            ResourceType::Topic,
            context.shared.options.offsets.name.as_str(),
        ),
    ];
    let cluster = context.shared.cluster_of(&context.settings, &own).await?;
    let (options, transactions, record_bytes_max) = producer_config::producer(&settings, id.into());
    let transaction = SourceTransaction::new(settings.given(), S::POLL_SIZE_SETTING, transactions.timeout);
    let mut producer = TransactionalProducer::start(cluster.clone(), options.clone(), transactions).await?;
    producer.allow_records_up_to(record_bytes_max);
    let mut writer = SourceWriter {
        context,
        cluster,
        pipeline: Pipeline::from_settings(&settings, &context.shared.options.defaults)?,
        producer,
        record_bytes_max: record_bytes_max.min(options.buffer_bytes as usize),
        options,
        active_topics: BTreeMap::new(),
        groups: TopicGroups::from_config(settings.given())?,
        memory: SourceMemory::new(),
        transaction,
        sent: 0,
        sifts_refusals: context.state.has_refused_records.load(Ordering::Relaxed),
    };
    let mut stopping = context.stopping.clone();
    let ended = tokio::select! {
        result = copy::<S>(&settings, &mut writer) => result.map(|never| match never {}),
        () = stopping.requested() => Ok(AttemptEnd::Stopped),
    };
    // An open transaction would block readers until it times out. Without a response, that is what happens.
    let _ = writer.producer.abort().await;
    match ended {
        Err(ConnectError::Kafka(error)) if is_record_or_topic_refusal(&error) && !writer.sifts_refusals => {
            if writer.pipeline.tolerant {
                return Ok(AttemptEnd::RefusedRecord);
            }
            Err(Box::pin(writer.explain_refusal(error)).await)
        }
        ended => ended,
    }
}

async fn copy<S: Source>(
    settings: &Settings,
    writer: &mut SourceWriter<'_>,
) -> Result<Infallible, ConnectError> {
    let positions = writer.context.positions().await?;
    let mut signals = SignalTopic::new(writer.cluster.clone(), positions.clone());
    let mut source = checked(S::start(settings, positions)).await?;
    source.read_worker_settings(settings.given(), &writer.context.shared.options.defaults);
    let mut polled = checked(source.poll()).await?;
    writer.context.report_running().await;
    let started = Instant::now();
    let wait_max = settings.millis("klamm.standby.wait.ms");
    let mut hold = StandbyHold::new(writer.context.shared.cluster.clone(), wait_max);
    let mut warnings = Vec::new();
    loop {
        let mut present = source.warnings();
        present.extend(hold.status_warning().map(Into::into));
        present.extend(writer.pipeline.source_warnings(Instant::now()).map(Into::into));
        if warnings != present {
            warnings = present;
            writer.context.report_warnings(&warnings).await;
        }
        let has_records = !polled.records.is_empty();
        // A signal may wait for the source's system, and an open transaction would hold up its readers meanwhile.
        let signalled = match writer.transaction.is_open() {
            true => SourceOffsets::default(),
            false => checked(signals.deliver(&mut source)).await?,
        };
        let committed;
        (committed, polled) = write_and_poll(writer, polled, &mut source).await?;
        polled.positions.include(signalled);
        let Some(positions) = committed else { continue };
        source.committed(&Box::pin(hold.on_commit(&positions)).await);
        if hold.has_positions() {
            source.held_for_standby(&positions);
        }
        if has_records || started.elapsed() >= IDLE_AFTER {
            writer.context.report_progress().await;
        }
    }
}

/// Writes a poll while the source reads the next one. Returns the committed positions, and the next poll. There are no
/// positions if the transaction stays open for that poll.
async fn write_and_poll(
    writer: &mut SourceWriter<'_>,
    polled: PollResult,
    source: &mut impl Source,
) -> Result<(Option<SourceOffsets>, PollResult), ConnectError> {
    let may_join = source.has_backlog() && !writer.sifts_refusals;
    let (write_guard, write) = PendingWrite::begin();
    let (accepted_sender, accepted) = oneshot::channel();
    let writing = async {
        let _write_guard = write_guard;
        writer.send(polled).await?;
        if let Some(wait) = writer.transaction.next_poll_wait(may_join, Instant::now())
            && matches!(timeout(wait, accepted).await, Ok(Ok(true)))
        {
            return Ok(None);
        }
        writer.commit().await.map(Some)
    };
    let polling = async {
        let next = checked(source.poll_during(write)).await;
        // The writer may have stopped waiting.
        let _ = accepted_sender.send(next.as_ref().is_ok_and(SourceTransaction::accepts));
        // An error of this poll must not abort the earlier records: they may be the last that the source returns.
        Ok::<_, ConnectError>(next)
    };
    let (committed, next) = tokio::try_join!(writing, polling)?;
    Ok((committed, next?))
}

impl SourceWriter<'_> {
    /// Adds a poll to the transaction. Its records may still be in flight afterwards.
    async fn send(&mut self, polled: PollResult) -> Result<(), ConnectError> {
        let has_notice = stale_rows::has_notice(&polled.records);
        debug_assert!(
            self.memory.is_released() || (self.transaction.is_open() && !has_notice),
            "only the records of an open transaction are in flight, and no notice follows them"
        );
        self.transaction.add(&polled, Instant::now());
        let mut deliveries = Vec::<Delivery>::new();
        let mut kept = Vec::new();
        for record in polled.records {
            let items = self.prepare(record).await?.into_iter().flatten();
            if self.sifts_refusals {
                kept.extend(items);
                continue;
            }
            for item in items {
                match item {
                    OutgoingItem::Record(record) => {
                        let delivery = self.write(record).await?;
                        deliveries.extend(has_notice.then_some(delivery));
                    }
                    OutgoingItem::StaleNotice { topic, cause } => {
                        debug_assert!(has_notice, "the deliveries before a notice were kept");
                        // The topic's end has to be after the earlier records.
                        self.producer.flush().await?;
                        for delivery in deliveries.drain(..) {
                            delivery.written().await?;
                        }
                        Box::pin(self.publish_notice(&topic, &cause)).await?;
                    }
                }
            }
        }
        if !kept.is_empty() {
            Box::pin(self.write_accepted(kept)).await?;
        }
        Ok(())
    }

    /// Returns what is written for a record: the record unless it is left out, and then a notice of stale rows if it needs one.
    async fn prepare(&mut self, record: Record) -> Result<[Option<OutgoingItem>; 2], ConnectError> {
        if let Some(cause) = stale_rows::cause(&record).map(str::to_owned) {
            return Ok([None, Some(self.notice_for(record, cause))]);
        }
        let truncation = stale_rows::is_truncation(&record).then(|| Box::new(record.clone()));
        let converted = self.convert(record).await?;
        let cause = if converted.is_some() {
            stale_rows::TRUNCATE_EVENT
        } else {
            stale_rows::DROPPED_TRUNCATION
        };
        let notice = truncation.map(|event| self.notice_for(*event, cause.to_owned()));
        Ok([converted.map(OutgoingItem::Record), notice])
    }

    fn notice_for(&self, record: Record, cause: String) -> OutgoingItem {
        let topic = self.pipeline.topic_of(record);
        OutgoingItem::StaleNotice { topic, cause }
    }

    /// Converts a record, and prepares its topic. `None` if it is left out.
    async fn convert(&mut self, record: Record) -> Result<Option<ProducerRecord>, ConnectError> {
        let Some(record) = self.pipeline.to_topic(record).await? else {
            return Ok(None);
        };
        let mut problem = None;
        if !self.active_topics.contains_key(&record.topic) {
            problem = Box::pin(self.prepare_or_refuse_topic(&record.topic)).await?;
        }
        if self.pipeline.tolerant && problem.is_none() {
            problem = self.refusal(&record).await;
        }
        match problem {
            Some(problem) => {
                (self.pipeline.leave_out(&record.topic, Reason::REFUSED, problem)).map(|()| None)
            }
            None => Ok(Some(record)),
        }
    }

    /// Adds a record to the transaction.
    async fn write(&mut self, record: ProducerRecord) -> Result<Delivery, ConnectError> {
        let has_memory = self.memory.add(record.size_bytes());
        let topic = self.active_topics.get_mut(&record.topic);
        let topic = topic.expect("the owner's right to a topic is checked before its first record");
        let is_first = std::mem::take(&mut topic.awaits_first_record);
        let unknown_topic = (is_first && topic.limits.is_none()).then(|| record.topic.clone());
        if !topic.add_to_batch(&record, &self.options) || !has_memory {
            self.producer.flush().await?;
            self.memory.release();
        }
        let delivery = self.producer.send(record).await?;
        self.sent += 1;
        // The record may have created its topic.
        if let Some(name) = unknown_topic
            && let Some(topic) = self.active_topics.get_mut(&name)
        {
            topic.limits = Box::pin(TopicLimits::read(&self.context.shared.cluster, &name)).await;
        }
        Ok(delivery)
    }

    /// Writes a notice of stale rows for the present end of a topic.
    async fn publish_notice(&self, topic: &Str, cause: &str) -> Result<(), ConnectError> {
        if self.check_write_right(topic).is_ok() {
            self.context.shared.publish_stale_rows(topic, cause).await?;
        }
        Ok(())
    }

    /// Commits the transaction, and returns its positions.
    async fn commit(&mut self) -> Result<SourceOffsets, ConnectError> {
        let positions = self.transaction.end();
        self.write_positions(&positions).await?;
        self.producer.commit().await?;
        self.memory.release();
        let account = self.pipeline.take_account(std::mem::take(&mut self.sent));
        self.context.count_records(&account);
        if let skipped @ 1.. = account.count_of(ReasonKind::Tolerated)
            && self.pipeline.logs
        {
            self.context.count_errors(|errors| errors.logged += skipped);
        }
        Ok(positions)
    }

    /// Why the producer or the topic would refuse a record.
    async fn refusal(&mut self, record: &ProducerRecord) -> Option<String> {
        let (bytes, bytes_max) = (record.size_bytes(), self.record_bytes_max);
        if bytes > bytes_max {
            return Some(format!(
                "it takes {bytes} bytes, and the producer takes {bytes_max}; producer.override.max.request.size raises that"
            ));
        }
        let topic = self.active_topics.get_mut(&record.topic)?;
        let codec = self.options.compression;
        let reason = topic.limits?.refusal(record, codec, unix_ms())?;
        if topic.read_at.elapsed() <= LIMITS_AGE_MAX {
            return Some(reason);
        }
        topic.limits = Box::pin(TopicLimits::read(&self.context.shared.cluster, &record.topic)).await;
        topic.read_at = Instant::now();
        topic.limits?.refusal(record, codec, unix_ms())
    }

    /// Classifies a broker's refusal of a record. If the task has not known a topic's limits, as with a topic that the
    /// record has created, it starts again.
    async fn explain_refusal(&self, error: klamm_client::Error) -> ConnectError {
        for (name, topic) in &self.active_topics {
            let limits = TopicLimits::read(&self.context.shared.cluster, name).await;
            if limits.is_some() && (limits != topic.limits || topic.began_unchecked) {
                return ConnectError::Unavailable(error.to_string());
            }
        }
        error.into()
    }

    /// Writes the position in Kafka's format: `["CONNECTOR",{PARTITION}]` and `{OFFSET}`.
    async fn write_positions(&mut self, positions: &SourceOffsets) -> Result<(), ConnectError> {
        for (partition, offset) in positions.iter() {
            let record = ProducerRecord {
                topic: self.context.shared.options.offsets.name.clone(),
                key: Some(json!([self.context.connector, partition]).to_string().into()),
                value: (!offset.is_null()).then(|| offset.to_string().into()),
                ..Default::default()
            };
            self.producer.send(record).await?;
        }
        Ok(())
    }

    /// The task's right to the topic of offsets is not for records, nor are the worker's own rights.
    fn check_write_right(&self, topic: &Str) -> Result<(), ConnectError> {
        if let Some(owner) = self.context.shared.owner(&self.context.settings)? {
            let allowed = owner.require(REQUEST, Operation::Write, (ResourceType::Topic, topic.as_str()));
            allowed.map_err(ConnectError::Refused)?;
        }
        Ok(())
    }

    /// Creates a topic if the settings say how, and records that the connector uses it.
    async fn prepare_topic(&mut self, topic: &Str) -> Result<(), ConnectError> {
        self.check_write_right(topic)?;
        if let Some(new) = checked(async { Ok(self.groups.topic(topic)) }).await? {
            let admin = Admin::new(self.cluster.clone());
            for (_, result) in admin.create_topics(&[new], false).await? {
                match result {
                    Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {}
                    result => result?,
                }
            }
        }
        self.context
            .shared
            .record_active_topic(&self.context.connector, self.context.task, topic)
            .await;
        let limits = TopicLimits::read(&self.context.shared.cluster, topic).await;
        let active = ActiveTopic {
            limits,
            began_unchecked: limits.is_none(),
            read_at: Instant::now(),
            unflushed_bytes: 0,
            awaits_first_record: true,
        };
        self.active_topics.insert(topic.clone(), active);
        Ok(())
    }
}
