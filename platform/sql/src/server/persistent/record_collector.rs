//! [`RecordCollector`]: writes the output of a worker's tasks in transactions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use klamm_client::consumer::GroupMetadata;
use klamm_client::producer::{Delivery, ProducerOptions, ProducerRecord, partition_of_key};
use klamm_client::transactions::TransactionOptions;
use klamm_client::{Admin, Cluster, Error, TopicIds, TransactionalProducer};
use klamm_monitoring::account::RecordAccount;
use klamm_protocol::Str;
use klamm_support::clock::unix_ms;

use super::active_task::OffsetCommits;
use super::assignment::TaskId;
use super::pipelined_producer::{PipelinedProducer, TransactionOffsets};
use super::retention::OldestResults;
use super::topic_limits::{TopicLimits, explain_refusal};
use crate::catalog::WindowKind;
use crate::engine::{SinkWriter, StreamCopy, TaskOutput, Topology};
use crate::expression::EvalError;
use crate::metastore::PersistentQuery;
use crate::plan::Sink;
use crate::server::error::ServerError;
use crate::server::layout::TopicLayout;
use crate::server::record_limits::{BYTES_MAX, RecordRef};
use crate::server::saved_offsets::SavedOffset;
use crate::server::schemas::{SchemaCache, TopicFormats};
use crate::server::store::PersistentStore;
use crate::server::watermark::WriterOrder;

/// The coordinator aborts the transaction of a dead process after this time, or when the process restarts. Until then,
/// `read_committed` consumers wait.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The largest batch of several records.
const BATCH_BYTES: usize = 1 << 20;

pub(crate) struct RecordCollector<'a> {
    sink: &'a Sink,
    /// The sink's topic, with its number of partitions.
    topic: (Str, i32),
    writer: SinkWriter,
    copy: Option<StreamCopy>,
    /// Whether the sink needs the registry.
    has_schemas: bool,
    layout: Arc<TopicLayout>,
    producer: PipelinedProducer,
    limits: TopicLimits,
    /// The ids of the topics that the next offsets belong to, as far as the consumer knows them.
    consumed_topics: TopicIds,
    /// The last changelog record of each store in the unfinished commit.
    last_changes: Vec<(TaskId, Delivery)>,
    oldest_results: OldestResults,
}

impl<'a> RecordCollector<'a> {
    /// Takes over a transactional id, which aborts its open transaction.
    pub(crate) async fn start(
        cluster: &Cluster,
        query: &'a PersistentQuery,
        topology: &Topology,
        limits: TopicLimits,
        layout: &Arc<TopicLayout>,
        id: Str,
    ) -> Result<RecordCollector<'a>, ServerError> {
        let transactions = TransactionOptions {
            timeout: TRANSACTION_TIMEOUT,
            id,
        };
        let batch_bytes = limits.batch_bytes().min(BATCH_BYTES);
        let producing = ProducerOptions {
            create_topics: false,
            linger: PipelinedProducer::LINGER,
            batch_bytes,
            buffer_bytes: u32::try_from(BYTES_MAX).unwrap_or(u32::MAX),
            ..Default::default()
        };
        let sink = &query.sink;
        let topic: Str = sink.topic.as_str().into();
        let partitions = Admin::new(cluster.clone()).topic(&topic).await?.partitions.len();
        let partitions = i32::try_from(partitions).unwrap_or(i32::MAX);
        let mut producer = TransactionalProducer::start(cluster.clone(), producing, transactions).await?;
        producer.allow_records_up_to(BYTES_MAX);
        Ok(RecordCollector {
            sink,
            topic: (topic, partitions),
            copy: StreamCopy::of(topology, layout.parts[0].partitions, partitions),
            writer: SinkWriter::new(sink),
            has_schemas: TopicFormats::of_sink(sink).has_schemas(),
            layout: Arc::clone(layout),
            producer: PipelinedProducer::new(producer, batch_bytes),
            limits,
            consumed_topics: TopicIds::new(),
            last_changes: Vec::new(),
            oldest_results: OldestResults::default(),
        })
    }

    /// Adds a result to the transaction. A result that does not fit its schema is an error of that row only.
    pub(crate) async fn send(
        &mut self,
        output: &TaskOutput,
        order: WriterOrder,
        schemas: &mut SchemaCache,
    ) -> Result<Result<(), EvalError>, ServerError> {
        let (mut key, mut value) = (None, None);
        let record = match output {
            TaskOutput::Row(event) => {
                if self.has_schemas {
                    let formats = TopicFormats::of_sink(self.sink);
                    [key, value] = match schemas.encode_result(formats, &self.writer, event).await? {
                        Ok(encoded) => encoded,
                        Err(error) => return Ok(Err(error)),
                    };
                }
                let timestamp_ms = match self.writer.complete(event, &mut key, &mut value) {
                    Ok(timestamp_ms) => timestamp_ms,
                    Err(error) => return Ok(Err(error)),
                };
                // The window is not hashed, so all windows of a key go to the same partition.
                let window_bytes = self.sink.window.map_or(0, WindowKind::key_bytes);
                let hashed = key
                    .as_ref()
                    .map(|key| &key[..key.len().saturating_sub(window_bytes)]);
                let (topic, partitions) = &self.topic;
                let mut partition = hashed.map(|hashed| partition_of_key(hashed, *partitions));
                let mut headers = &event.headers[..];
                if let Some((copy, source)) = self.copy.as_mut().zip(order.source_partition()) {
                    partition = partition.or(copy.keyless_partition(order.partition));
                    headers = copy.headers(headers, source, partition);
                }
                RecordRef {
                    topic,
                    partition,
                    key: key.as_deref(),
                    value: value.as_deref(),
                    headers,
                    timestamp_ms: Some(timestamp_ms),
                }
            }
            TaskOutput::Repartition {
                repartition,
                key: row_key,
                value,
                timestamp,
                headers,
            } => {
                let (topic, partitions) = &self.layout.through[*repartition];
                key = order.record_key(row_key.as_deref());
                RecordRef {
                    topic,
                    partition: Some(
                        row_key
                            .as_ref()
                            .map_or(0, |key| partition_of_key(key, *partitions)),
                    ),
                    key: key.as_deref(),
                    value: Some(value),
                    headers,
                    timestamp_ms: Some(*timestamp),
                }
            }
        };
        let bytes = match self.limits.admit(&record, true).await? {
            Ok(bytes) => bytes,
            Err(error) => return Ok(Err(error)),
        };
        if let (TaskOutput::Row(_), Some(timestamp_ms)) = (output, record.timestamp_ms) {
            self.oldest_results.add(timestamp_ms);
        }
        self.producer
            .send(&record, bytes)
            .await
            .map_err(explain_refusal)?;
        Ok(Ok(()))
    }

    /// The least timestamps of the results since the last call.
    pub(crate) fn take_oldest_results(&mut self) -> OldestResults {
        std::mem::take(&mut self.oldest_results)
    }

    /// Begins to commit the results together with the changes of the stores and the offsets after the processed
    /// records. Returns the errors of the changes that were skipped. The previous commit must be finished.
    pub(crate) async fn begin_commit(
        &mut self,
        stores: &mut BTreeMap<TaskId, PersistentStore>,
        member: &GroupMetadata,
        offsets: &OffsetCommits,
    ) -> Result<Vec<EvalError>, ServerError> {
        let mut skipped = Vec::new();
        let layout = Arc::clone(&self.layout);
        let (mut changed, now_ms) = (Vec::new(), unix_ms());
        for (task, store) in stores {
            let Some(changelog) = &layout.parts[task.part].changelog else {
                continue;
            };
            if store.has_changes() {
                changed.push((*task, (changelog.name.clone(), task.partition)));
            }
            for (key, value) in store.take_changes()? {
                let record = RecordRef {
                    topic: &changelog.name,
                    partition: Some(task.partition),
                    key: Some(key),
                    value,
                    headers: &[],
                    timestamp_ms: None,
                };
                // Slot 0 has the reorder buffer, whose entries depend on each other.
                let bytes = match self.limits.admit(&record, key.first() != Some(&0)).await? {
                    Ok(bytes) => bytes,
                    Err(error) => {
                        skipped.push(format!(
                            "{error}. A restored state will have an older value for this key"
                        ));
                        continue;
                    }
                };
                let record = RecordRef {
                    timestamp_ms: Some(now_ms),
                    ..record
                };
                self.producer
                    .send(&record, bytes)
                    .await
                    .map_err(explain_refusal)?;
            }
            // The next transaction may have changes before this one ends.
            store.shrink();
        }
        for (input, (offset, metadata)) in offsets {
            let topic_id = self.consumed_topics.get(&input.0).map(ToString::to_string);
            let topic_id = topic_id.or_else(|| layout.topic_ids.get(&input.0).cloned());
            let saved = SavedOffset::new(input, topic_id.unwrap_or_default(), *offset, metadata);
            let record = saved.into_record(&layout.offsets_topic);
            self.producer.send_with_commit(record).await?;
        }
        let begun = self.producer.begin_commit(TransactionOffsets {
            member: member.clone(),
            offsets: offsets.clone(),
            topic_ids: self.consumed_topics.clone(),
        });
        let mut last_records = begun.await.map_err(explain_refusal)?;
        let last_changes = changed
            .into_iter()
            .filter_map(|(task, changelog)| Some((task, last_records.remove(&changelog)?)));
        self.last_changes.extend(last_changes);
        Ok(skipped)
    }

    /// Adds a task's account to the transaction.
    pub(crate) async fn send_account(
        &mut self,
        task: &str,
        account: &RecordAccount,
    ) -> Result<(), ServerError> {
        let record = self.layout.offsets_topic.account_record(task, account);
        Ok(self.producer.send_with_commit(record).await?)
    }

    /// Adds the receipt of a request to the transaction.
    pub(crate) async fn send_receipt(&mut self, receipt: ProducerRecord) -> Result<(), ServerError> {
        Ok(self.producer.send_with_commit(receipt).await?)
    }

    /// Whether [`RecordCollector::finish_commit`] would have to wait for the commit.
    pub(crate) fn is_committing(&self) -> bool {
        self.producer.is_committing()
    }

    /// Waits until the commit has succeeded, and gives the stores their changelog offsets. Returns when it ended.
    pub(crate) async fn finish_commit(
        &mut self,
        stores: &mut BTreeMap<TaskId, PersistentStore>,
    ) -> Result<Instant, ServerError> {
        let ended_at = self.producer.finish_commit().await.map_err(explain_refusal)?;
        for (task, last) in std::mem::take(&mut self.last_changes) {
            let offset = last.written().await?.offset;
            let store = stores
                .get_mut(&task)
                .expect("no rebalance happens during a commit");
            store.advance(offset + 1);
        }
        Ok(ended_at)
    }

    /// Makes a commit fail if one of these topics was deleted, so that its offsets do not reach a later one of its name.
    pub(crate) fn set_consumed_topics(&mut self, topic_ids: &TopicIds) {
        self.consumed_topics.clone_from(topic_ids);
    }

    pub(crate) async fn abort(&mut self) -> Result<(), Error> {
        self.producer.abort().await
    }
}
