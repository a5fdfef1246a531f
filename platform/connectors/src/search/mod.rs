//! The sink for Elasticsearch and OpenSearch, under Confluent's and Aiven's classes: writes documents by `_bulk`.
//!
//! `operation` and `document` turn a record into the lines of a request, in the formats that the index's `mapping`
//! accepts. `queue` forms the requests and keeps the order for each id, using the outcome that `responses` finds for
//! each item. These are pure. This file, `indices` and `cluster` send the requests, one at a time.

mod cluster;
mod document;
mod indices;
mod mapping;
mod operation;
mod options;
mod queue;
mod responses;
pub(crate) mod settings;
#[cfg(test)]
mod tests;

use std::time::Duration;

use axum::http::Method;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{Batch, BatchPolicy, Generations, Sink, SinkTask, TruncateHandling};
use klamm_connect_runtime::data::Record;
use klamm_connect_runtime::http::escaped;
use klamm_connect_runtime::names::ConfigFinding;
use klamm_connect_runtime::placeholder::PlaceholderHandling;
use klamm_connect_runtime::settings::{RawConfig, Setting, Settings};

use self::cluster::SearchCluster;
use self::document::{DocumentWriter, MapFormat};
use self::indices::{IndexCache, IndexSpec};
use self::operation::{Action, Operation, RecordLog};
use self::options::{Behavior, IdStrategy, RecordFault, SearchOptions, Tombstones};
use self::queue::{BulkProgress, BulkQueue, Request, RequestSizeLimit};
use self::responses::{BulkResponse, ItemOutcome};
use crate::sinks::standalone::StandaloneTask;
use crate::sinks::{review_topics, review_value};

/// The size of a request for Aiven's class, which has no setting for it.
const REQUEST_BYTES: usize = 5 << 20;

/// The response for more items might be longer than the HTTP client allows.
const REQUEST_ITEMS_MAX: usize = 10_000;

/// The same for a document that is read back.
const COMPARED_BYTES_MAX: usize = 2 << 20;

/// The first pause for items that the server cannot take currently. It doubles while none is written.
const PAUSE: Duration = Duration::from_millis(50);

/// After this many such requests in a row, the worker takes over: it reports the error, and retries all records.
const ATTEMPTS: u32 = 5;

/// A sink task that writes documents to Elasticsearch or OpenSearch.
pub(crate) struct Search {
    cluster: SearchCluster,
    options: SearchOptions,
    indices: IndexCache,
    buffer: BatchPolicy,
    size: RequestSizeLimit,
}

impl Sink for Search {
    const CLASS: &'static str = "io.confluent.connect.elasticsearch.ElasticsearchSinkConnector";
    const SETTINGS: &'static [Setting] = settings::COMMON;
    const PLACEHOLDERS: PlaceholderHandling = PlaceholderHandling::Rejects;

    fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
        let lists = options::NAME_LISTS.map(|name| {
            review_value(raw_config, name, |list| options::names_of(name, list))
                .or_else(|| review_topics(raw_config, name))
        });
        let topics = ["topic.key.ignore", "topic.schema.ignore"].map(|name| review_topics(raw_config, name));
        let url = review_value(raw_config, "connection.url", cluster::urls);
        lists.into_iter().chain(topics).flatten().chain(url).collect()
    }

    async fn start(settings: &Settings) -> Result<Search, ConnectError> {
        let bytes_max = match options::own(settings, "bulk.size.bytes") {
            "" => REQUEST_BYTES,
            bytes => bytes.parse().unwrap_or(usize::MAX),
        };
        let mut sink = Search {
            options: SearchOptions::from_settings(settings)?,
            cluster: SearchCluster::from_settings(settings)?,
            indices: IndexCache::default(),
            buffer: BatchPolicy {
                records_max: settings.count("batch.size").clamp(1, REQUEST_ITEMS_MAX),
                linger: Some(settings.millis("linger.ms")),
            },
            size: RequestSizeLimit::new(bytes_max),
        };
        let (status, body) = sink.cluster.request(Method::GET, "/", None).await?;
        responses::check_server(status, &body)?;
        Ok(sink)
    }

    fn buffering(&self) -> BatchPolicy {
        self.buffer
    }

    async fn put(&mut self, records: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        self.put_for(&mut StandaloneTask, records, batch).await
    }

    fn truncate_handling(&self) -> TruncateHandling {
        TruncateHandling::Stops
    }

    fn ignores_tombstones(&self) -> bool {
        self.options.tombstones == Tombstones::Ignore
    }

    async fn put_for(
        &mut self,
        task: &mut dyn SinkTask,
        records: &[Record],
        _: Option<&Batch>,
    ) -> Result<(), ConnectError> {
        let Some(topic) = records.first().map(|record| record.topic.as_str()) else {
            return Ok(());
        };
        let index = self.options.index(topic)?;
        let generations = match self.options.ids(topic) {
            IdStrategy::Position => task.generations().await?,
            IdStrategy::Key | IdStrategy::Generated => Generations::default(),
        };
        let mut queue = Box::pin(self.queue(&index, records, &generations)).await?;
        Box::pin(self.send(task, &index, &mut queue)).await?;
        // Only at the end, since the worker repeats all records after an error.
        queue.faults.sort_by_key(|(at, _)| *at);
        for (at, fault) in queue.faults {
            let record = &records[at];
            let position = format!(
                "{topic}-{} at offset {}",
                record.partition.unwrap_or(0),
                record.offset
            );
            let (behavior, reason) = (self.options.behavior(&fault), fault.reason());
            match behavior {
                Behavior::Stop => return Err(ConnectError::Refused(format!("record {position}: {reason}"))),
                Behavior::Warn => tracing::warn!("record {position} is left out: {reason}"),
                Behavior::Ignore | Behavior::Report => {}
            }
            task.note_skipped(at);
            if behavior == Behavior::Report || self.options.is_tolerant {
                task.leave_out(at, reason.to_owned()).await?;
            }
        }
        Ok(())
    }
}

impl Search {
    /// The operations for the records, up to one that ends the task.
    async fn queue(
        &mut self,
        index: &str,
        records: &[Record],
        generations: &Generations,
    ) -> Result<BulkQueue, ConnectError> {
        let options = &self.options;
        let mut values = records
            .iter()
            .map(|record| &record.value)
            .filter(|data| !data.value.is_null());
        let spec = IndexSpec {
            name: index,
            schema: values.find_map(|data| data.schema.as_deref()),
            ignores_schema: options.ignores_schema(&records[0].topic),
        };
        let mapping = self.indices.prepare(&mut self.cluster, options, &spec).await?;
        let maps = match (spec.ignores_schema, options.has_compact_maps) {
            (true, _) => MapFormat::Converter,
            (false, true) => MapFormat::Compact,
            (false, false) => MapFormat::Entries,
        };
        let mut documents = DocumentWriter::new(&mapping, maps);
        let (mut operations, mut faults) = (Vec::new(), Vec::<(usize, RecordFault)>::new());
        for (at, record) in records.iter().enumerate() {
            let log = RecordLog {
                topic_id: generations.topic_id_of_record(at),
                generation: generations.of_record(at),
            };
            match Operation::from_record(record, log, options, &mut documents) {
                Ok(operation) => operations.extend(operation.map(|operation| (at, operation))),
                Err(fault) => faults.push((at, fault)),
            }
            if faults.last().is_some_and(|(_, fault)| options.ends_task(fault)) {
                break;
            }
            tokio::task::coop::consume_budget().await;
        }
        let mut queue = BulkQueue::new(operations);
        queue.faults = faults;
        Ok(queue)
    }

    /// Sends requests until the queue is empty, or the server has refused a record that ends the task.
    async fn send(
        &mut self,
        task: &mut dyn SinkTask,
        index: &str,
        queue: &mut BulkQueue,
    ) -> Result<(), ConnectError> {
        let (mut attempts, mut failed_nodes) = (0, 0);
        while let Some(request) = queue.request(self.buffer.records_max, self.size.bytes_max) {
            task.confirm().await?;
            let (known_faults, bytes) = (queue.faults.len(), request.body.len());
            let round = match self.exchange(index, request, queue).await {
                Err(error) if error.is_passing() => {
                    self.size.shrink(bytes);
                    failed_nodes += 1;
                    if failed_nodes >= self.cluster.node_count() {
                        return Err(error);
                    }
                    continue;
                }
                round => round?,
            };
            if queue.faults[known_faults..]
                .iter()
                .any(|(_, fault)| self.options.ends_task(fault))
            {
                break;
            }
            if round.has_advanced {
                (attempts, failed_nodes) = (0, 0);
            }
            if let Some(retry_reason) = round.retry_reason {
                if attempts == ATTEMPTS {
                    return Err(ConnectError::Unavailable(retry_reason));
                }
                tokio::time::sleep(PAUSE * (1 << attempts)).await;
                attempts += 1;
            }
        }
        Ok(())
    }

    async fn exchange(
        &mut self,
        index: &str,
        request: Request,
        queue: &mut BulkQueue,
    ) -> Result<BulkProgress, ConnectError> {
        let Request { positions, body } = request;
        let (path, bytes) = (
            format!("/{}/_bulk?filter_path={}", escaped(index), responses::FILTER),
            body.len(),
        );
        let (status, response) = self.cluster.bulk(&path, body).await?;
        let mut outcomes = match responses::bulk(status, &response, positions.len())? {
            BulkResponse::Items(outcomes) => outcomes,
            BulkResponse::TooLarge(reason) | BulkResponse::Rejected(reason) if positions.len() == 1 => {
                vec![ItemOutcome::Malformed(reason)]
            }
            BulkResponse::TooLarge(_) => {
                self.size.limit(bytes);
                return Ok(BulkProgress::default());
            }
            BulkResponse::Rejected(_) => {
                self.size.shrink(bytes);
                return Ok(BulkProgress::default());
            }
        };
        self.size.grow(bytes);
        for (position, outcome) in positions.iter().zip(&mut outcomes) {
            if let ItemOutcome::Conflict { index, .. } = outcome
                && self.is_repeated(index, queue.operation(*position)).await?
            {
                *outcome = ItemOutcome::Written;
            }
        }
        queue.apply_outcomes(&positions, outcomes)
    }

    /// Whether a data stream has refused a document because it has this very one.
    async fn is_repeated(&mut self, index: &str, operation: &Operation) -> Result<bool, ConnectError> {
        let is_comparable =
            operation.action == Action::Create && operation.document.len() <= COMPARED_BYTES_MAX;
        let Some(id) = operation.id.as_ref().filter(|_| is_comparable) else {
            return Ok(false);
        };
        let mut path = format!("/{}/_source/{}", escaped(index), escaped(id));
        path.extend(
            operation
                .routing
                .as_ref()
                .map(|routing| format!("?routing={}", escaped(routing))),
        );
        let json = |text: &[u8]| klamm_connect_runtime::convert::json::read_schemaless(text).ok();
        match self.cluster.request(Method::GET, &path, None).await? {
            (200, stored) => Ok(json(stored.as_bytes()) == json(&operation.document)),
            (status @ (429 | 500..), body) => Err(responses::refusal(status, &body)),
            _ => Ok(false),
        }
    }
}
