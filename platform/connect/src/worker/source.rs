//! Runs a source: writes its records and its position in one transaction.
//!
//! During a transaction, the source already reads the next records. After any error, the task restarts at the
//! committed position, so `read_committed` consumers see each record once. If an old task is still running elsewhere,
//! it can no longer write once its successor has begun.

use std::collections::BTreeSet;
use std::convert::Infallible;

use klamm_client::admin::NewTopic;
use klamm_client::producer::{ProducerOptions, ProducerRecord};
use klamm_client::transactions::TransactionOptions;
use klamm_client::{Admin, TransactionalProducer};
use klamm_protocol::{ErrorCode, Str};
use serde_json::json;

use super::pipeline::Pipeline;
use super::task::Context;
use crate::ConnectError;
use crate::connector::{Polled, Positions, Source};
use crate::names::Name;
use crate::settings::Settings;

/// The other names that Kafka Connect takes for every source.
pub const NAMES: &[Name] = &[];

/// Writes for one task.
struct Writer<'a> {
    context: &'a Context,
    pipeline: Pipeline,
    producer: TransactionalProducer,
    /// Topics that were written to already.
    known: BTreeSet<Str>,
    partitions: Option<i32>,
    replication_factor: Option<i16>,
}

/// Runs until the task is stopped.
pub async fn run<S: Source>(context: Context) -> Result<(), ConnectError> {
    let settings = context.checked()?;
    let cluster = context.shared.cluster.clone();
    // The same id as in Kafka. It does not depend on the worker, so each task has only one producer.
    let id = format!(
        "{}-{}-{}",
        context.shared.options.group, context.connector, context.task
    );
    let producing = ProducerOptions {
        create_topics: true,
        ..Default::default()
    };
    let producer =
        TransactionalProducer::start(cluster, producing, TransactionOptions::new(id.into())).await?;
    let given = |name| Some(settings.number(name)).filter(|&number| number > 0);
    let mut writer = Writer {
        context: &context,
        pipeline: Pipeline::of(&settings, &context.shared.options.defaults)?,
        producer,
        known: BTreeSet::new(),
        partitions: given("topic.creation.default.partitions").and_then(|count| i32::try_from(count).ok()),
        replication_factor: given("topic.creation.default.replication.factor")
            .and_then(|count| i16::try_from(count).ok()),
    };
    let mut stopping = context.stopping.clone();
    let ended = tokio::select! {
        result = copy::<S>(&settings, &mut writer) => result.map(|never| match never {}),
        () = stopping.requested() => Ok(()),
    };
    // An open transaction would block readers until it times out. Without an answer, that is what happens.
    let _ = writer.producer.abort().await;
    ended
}

async fn copy<S: Source>(settings: &Settings, writer: &mut Writer<'_>) -> Result<Infallible, ConnectError> {
    let positions = writer.context.positions().await?;
    let mut source = S::start(settings, positions).await?;
    let mut polled = source.poll().await?;
    writer.context.works().await;
    loop {
        let positions = polled.positions.clone();
        let ((), next) = tokio::try_join!(writer.write(polled), source.poll())?;
        source.committed(&positions);
        polled = next;
    }
}

impl Writer<'_> {
    async fn write(&mut self, polled: Polled) -> Result<(), ConnectError> {
        for record in polled.records {
            let Some(record) = self.pipeline.to_topic(record).await? else {
                continue;
            };
            if !self.known.contains(&record.topic) {
                self.meet(&record.topic).await?;
            }
            self.producer.send(record).await?;
        }
        self.write_positions(&polled.positions).await?;
        self.producer.commit().await?;
        Ok(())
    }

    /// Writes the position in Kafka's format: `["CONNECTOR",{PARTITION}]` and `{OFFSET}`.
    async fn write_positions(&mut self, positions: &Positions) -> Result<(), ConnectError> {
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

    /// Creates a topic if the settings say how, and records that the connector uses it.
    async fn meet(&mut self, topic: &Str) -> Result<(), ConnectError> {
        if self.partitions.is_some() || self.replication_factor.is_some() {
            let new = NewTopic {
                name: topic.clone(),
                partitions: self.partitions,
                replication_factor: self.replication_factor,
                ..Default::default()
            };
            let admin = Admin::new(self.context.shared.cluster.clone());
            for (_, result) in admin.create_topics(&[new], false).await? {
                match result {
                    Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {}
                    result => result?,
                }
            }
        }
        self.context
            .shared
            .note_topic(&self.context.connector, self.context.task, topic)
            .await;
        self.known.insert(topic.clone());
        Ok(())
    }
}
