//! Runs a source: writes its records and its position in one transaction.
//!
//! During a transaction, the source already reads the next records. After any error, the task restarts at the
//! committed position, so `read_committed` consumers see each record once. If an old task is still running elsewhere,
//! it can no longer write once its successor has begun.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use klamm_client::producer::{Delivery, ProducerRecord};
use klamm_client::{Admin, Cluster, TransactionalProducer};
use klamm_http::acl::{Operation, ResourceType};
use klamm_protocol::{ErrorCode, Str};
use serde_json::json;
use tokio::time::Instant;

use super::owner::REQUEST;
use super::pipeline::Pipeline;
use super::producer_config::{self, TopicGroups};
use super::signals::SignalTopic;
use super::standby_hold::StandbyHold;
use super::task::TaskContext;
use crate::ConnectError;
use crate::connector::{PollResult, Source, SourceMemory, SourceOffsets};
use crate::names::NameRule;
use crate::pattern::checked;
use crate::settings::Settings;
use crate::stale_rows;

/// The other names that Kafka Connect takes for every source.
pub const NAMES: &[NameRule] = &[
    NameRule::served("topic.creation.*"),
    NameRule::without_effect("topic.creation.enable", "it is a setting of the worker"),
    NameRule::without_effect("transaction.boundary.interval.ms", "each poll is one transaction"),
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

/// Writes for one task.
struct SourceWriter<'a> {
    context: &'a TaskContext,
    /// With the rights of the connector's owner.
    cluster: Cluster,
    pipeline: Pipeline,
    producer: TransactionalProducer,
    /// Topics that were written to already.
    active_topics: BTreeSet<Str>,
    groups: TopicGroups,
    memory: SourceMemory,
}

/// Runs until the task is stopped.
pub async fn run<S: Source>(context: TaskContext) -> Result<(), ConnectError> {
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
    let mut producer = TransactionalProducer::start(cluster.clone(), options, transactions).await?;
    producer.allow_records_up_to(record_bytes_max);
    let mut writer = SourceWriter {
        context: &context,
        cluster,
        pipeline: Pipeline::from_settings(&settings, &context.shared.options.defaults)?,
        producer,
        active_topics: BTreeSet::new(),
        groups: TopicGroups::from_config(settings.given())?,
        memory: SourceMemory::new(),
    };
    let mut stopping = context.stopping.clone();
    let ended = tokio::select! {
        result = copy::<S>(&settings, &mut writer) => result.map(|never| match never {}),
        () = stopping.requested() => Ok(()),
    };
    // An open transaction would block readers until it times out. Without a response, that is what happens.
    let _ = writer.producer.abort().await;
    ended
}

async fn copy<S: Source>(
    settings: &Settings,
    writer: &mut SourceWriter<'_>,
) -> Result<Infallible, ConnectError> {
    let positions = writer.context.positions().await?;
    let mut signals = SignalTopic::new(writer.cluster.clone(), positions.clone());
    let mut source = checked(S::start(settings, positions)).await?;
    let mut polled = checked(source.poll()).await?;
    writer.context.report_running().await;
    let started = Instant::now();
    let wait_max = settings.millis("klamm.standby.wait.ms");
    let mut hold = StandbyHold::new(writer.context.shared.cluster.clone(), wait_max);
    let mut warnings: Vec<String> = Vec::new();
    loop {
        let present = Vec::from_iter(source.warnings().iter().cloned().chain(hold.status_warning()));
        if warnings != present {
            warnings = present;
            writer.context.report_warnings(&warnings).await;
        }
        let positions = polled.positions.clone();
        let has_records = !polled.records.is_empty();
        let signalled = checked(signals.deliver(&mut source)).await?;
        // An error of the next poll must not abort the records of this one: they may be the last that the source
        // returns.
        let ((), next) = tokio::try_join!(writer.write(polled), async { Ok(checked(source.poll()).await) })?;
        let mut next = next?;
        next.positions.include(signalled);
        source.committed(&Box::pin(hold.on_commit(&positions)).await);
        if hold.has_positions() {
            source.held_for_standby(&positions);
        }
        if has_records || started.elapsed() >= IDLE_AFTER {
            writer.context.report_progress().await;
        }
        polled = next;
    }
}

impl SourceWriter<'_> {
    async fn write(&mut self, polled: PollResult) -> Result<(), ConnectError> {
        debug_assert!(
            self.memory.is_released(),
            "a poll is written only after the one before it is committed"
        );
        let has_notice = polled
            .records
            .iter()
            .any(|record| stale_rows::cause(record).is_some());
        let mut deliveries = Vec::<Delivery>::new();
        for record in polled.records {
            if let Some(cause) = stale_rows::cause(&record) {
                debug_assert!(has_notice, "the deliveries before a notice were kept");
                // The topic's end has to be after the earlier records.
                for delivery in deliveries.drain(..) {
                    delivery.written().await?;
                }
                let (shared, topic) = (&self.context.shared, self.pipeline.topic_of(record));
                if self.check_write_right(&topic).is_ok() {
                    Box::pin(stale_rows::publish(
                        &shared.cluster,
                        &shared.writer,
                        &topic,
                        &cause,
                    ))
                    .await?;
                }
                continue;
            }
            let Some(record) = self.pipeline.to_topic(record).await? else {
                continue;
            };
            if !self.memory.add(record.size_bytes()) {
                self.producer.flush().await?;
                self.memory.release();
            }
            if !self.active_topics.contains(&record.topic) {
                self.prepare_topic(&record.topic).await?;
            }
            debug_assert!(
                self.active_topics.contains(&record.topic),
                "the owner's right to a topic is checked before its first record"
            );
            let delivery = self.producer.send(record).await?;
            deliveries.extend(has_notice.then_some(delivery));
        }
        self.write_positions(&polled.positions).await?;
        self.producer.commit().await?;
        self.memory.release();
        Ok(())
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
        self.active_topics.insert(topic.clone());
        Ok(())
    }
}
