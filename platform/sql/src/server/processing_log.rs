//! Reports the records that a query cannot process. [`ErrorCounts`] counts them by reason, and [`ProcessingLog`] writes
//! each error to the topic of ksqlDB's stream `KSQL_PROCESSING_LOG`.
//!
//! The log has its own producer, outside the transactions of queries, so that a problem with its topic cannot stop
//! them. After a crash, an entry may be duplicated or missing. All queries share the log, so it has nothing of a record's
//! content.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use klamm_client::admin::NewTopic;
use klamm_client::producer::{ProducerOptions, ProducerRecord};
use klamm_client::{Admin, Cluster, Options, Producer};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_support::clock::unix_ms;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::error::ServerError;
use super::layout;
use crate::catalog::{DataSource, PROCESSING_LOG_TOPIC};
use crate::engine::{InputRecord, RecordError, RecordErrorKind, hint};

/// The name of the stream.
pub(crate) const LOG_STREAM: &str = "KSQL_PROCESSING_LOG";

const LOG_COLUMNS: &str = "logger VARCHAR, level VARCHAR, time BIGINT, message STRUCT<type INT, \
    deserializationError STRUCT<target VARCHAR, errorMessage VARCHAR, recordB64 VARCHAR, cause ARRAY<VARCHAR>, `topic` VARCHAR>, \
    recordProcessingError STRUCT<errorMessage VARCHAR, record VARCHAR, cause ARRAY<VARCHAR>>, \
    productionError STRUCT<errorMessage VARCHAR>, \
    serializationError STRUCT<target VARCHAR, errorMessage VARCHAR, record VARCHAR, cause ARRAY<VARCHAR>, `topic` VARCHAR>, \
    kafkaStreamsThreadError STRUCT<errorMessage VARCHAR, threadName VARCHAR, cause ARRAY<VARCHAR>>>";

/// A query may log an error for each record of a large topic, so the log's topic keeps at most 1 GiB.
const LOG_CONFIGS: [(&str, &str); 2] = [("retention.bytes", "1073741824"), ("segment.bytes", "67108864")];

/// The capacity of the queue of unwritten entries, and how long a query waits when the queue is full.
const WAITING_MAX: usize = 4096;
const ENQUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// After an error of the log's topic, entries are dropped for this long.
const BACKOFF: Duration = Duration::from_secs(30);

/// A query computes a hint only for this many errors of each reason.
const HINTS_MAX: u64 = 100;

/// For this long after its last dropped row, a query counts as dropping rows.
const DROPPING_FOR: Duration = Duration::from_secs(5 * 60);

/// Records that were skipped, and values that became NULL.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ErrorCounts {
    faults: u64,
    last_fault: Option<String>,
    faults_by_reason: BTreeMap<&'static str, ReasonCount>,
}

#[derive(Clone, Debug, Default, Serialize)]
struct ReasonCount {
    count: u64,
    /// The message of the first error.
    sample: String,
    /// When the last error [dropped a row](RecordErrorKind::drops_rows).
    #[serde(skip)]
    dropped_at: Option<Instant>,
}

/// The record that caused an error.
#[derive(Clone, Copy)]
pub(crate) struct ErrorOrigin<'a> {
    /// The id of the query that reads it.
    pub query: &'a str,
    pub topic: &'a str,
    /// `None` for an internal topic.
    pub source: Option<&'a DataSource>,
    pub record: &'a InputRecord,
}

impl ErrorCounts {
    /// Counts an error, and writes it to the processing log.
    pub(crate) async fn note(
        &mut self,
        record_error: &RecordError,
        origin: ErrorOrigin<'_>,
        log: Option<&ProcessingLog>,
    ) {
        let ErrorOrigin {
            query,
            topic,
            source,
            record,
        } = origin;
        let counted = self
            .faults_by_reason
            .entry(record_error.reason.name())
            .or_default();
        let location = format!("{topic}-{} at offset {}", record.partition, record.offset);
        let mut logged = format!("{location}: {}", record_error.reason.description());
        if let Some(column) = source.and_then(|source| failed_column(record_error, source)) {
            logged = format!("{logged}, in the column {column}");
        }
        // A message may quote a value of any size.
        let mut message = format!("{location}: {:.1000}", record_error.message);
        let source = source.filter(|_| counted.count < HINTS_MAX);
        if let Some(hint) = source.and_then(|source| hint(record_error.reason, source, record)) {
            message = format!("{message}; {hint:.300}");
        }
        tracing::debug!("query {query}: {logged}");
        if counted.count == 0 {
            counted.sample.clone_from(&message);
        }
        counted.count += 1;
        if record_error.reason.drops_rows() {
            counted.dropped_at = Some(Instant::now());
        }
        self.faults += 1;
        if let Some(log) = log {
            log.write(entry(record_error.reason, &logged, origin).to_string())
                .await;
        }
        self.last_fault = Some(message);
    }

    /// Counts the ranges of offsets that were deleted before a push or pull query could read them.
    pub(crate) async fn note_missed(&mut self, query: &str, missed: BTreeMap<TopicPartition, Range<i64>>) {
        for ((topic, partition), offsets) in missed {
            let record = InputRecord {
                partition,
                offset: offsets.start,
                ..InputRecord::default()
            };
            let origin = ErrorOrigin {
                query,
                topic: topic.as_str(),
                source: None,
                record: &record,
            };
            let message = format!(
                "The records up to offset {} were deleted before they were read",
                offsets.end - 1
            );
            self.note(&RecordErrorKind::DeletedInput.with(message), origin, None)
                .await;
        }
    }

    /// Adds the counts of another worker.
    pub(crate) fn add(&mut self, other: ErrorCounts) {
        self.faults += other.faults;
        self.last_fault = self.last_fault.take().or(other.last_fault);
        for (reason, more) in other.faults_by_reason {
            let counted = self.faults_by_reason.entry(reason);
            counted
                .and_modify(|counted| {
                    counted.count += more.count;
                    counted.dropped_at = counted.dropped_at.max(more.dropped_at);
                })
                .or_insert(more);
        }
    }

    /// A sentence about the records whose keys, values or TIMESTAMP columns could not be read, and one about
    /// deleted ones, if there are any.
    pub(crate) fn unreadable(&self) -> Option<String> {
        let of = |(reason, part): (RecordErrorKind, &str)| {
            let counted = self.faults_by_reason.get(reason.name());
            let ReasonCount { count, sample, .. } = counted.filter(|counted| counted.dropped_at.is_some())?;
            Some(format!(
                "Records left out because their {part}: {count}. The first is in {sample}"
            ))
        };
        let all = [
            (RecordErrorKind::UnreadableKey, "keys cannot be read"),
            (RecordErrorKind::NullPrimaryKey, "keys are NULL"),
            (RecordErrorKind::UnreadableValue, "values cannot be read"),
            (RecordErrorKind::NoTimestamp, "timestamps cannot be read"),
        ];
        let deleted = self.faults_by_reason.get(RecordErrorKind::DeletedInput.name());
        let deleted =
            deleted.map(|counted| format!("Rows may be missing or outdated. In {}", counted.sample));
        all.into_iter()
            .filter_map(of)
            .chain(deleted)
            .reduce(|first, second| format!("{first}\n{second}"))
    }

    /// The reasons for which rows were dropped lately. Misplaced keys never leave the list, because a join
    /// keeps missing a table's misplaced rows without a further error.
    pub(crate) fn drop_reasons(&self, now: Instant) -> Vec<&'static str> {
        let current = self.faults_by_reason.iter().filter(|(reason, counted)| {
            **reason == RecordErrorKind::MisplacedKey.name()
                || counted
                    .dropped_at
                    .is_some_and(|dropped_at| now < dropped_at + DROPPING_FOR)
        });
        current.map(|(reason, _)| *reason).collect()
    }

    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.faults_by_reason
            .iter()
            .map(|(reason, counted)| (*reason, counted.count))
    }
}

/// The column in the path that ends the message of an error. The rest of the path may have the keys of a map.
fn failed_column<'a>(record_error: &RecordError, source: &'a DataSource) -> Option<&'a str> {
    let (_, path) = record_error.message.rsplit_once(", path: $.")?;
    let name = path.split(['.', '[']).next()?;
    let mut names = source
        .key
        .iter()
        .chain(&source.value)
        .map(|column| column.name.as_str());
    names.find(|column| column.eq_ignore_ascii_case(name))
}

/// Builds a log entry in ksqlDB's format.
fn entry(reason: RecordErrorKind, message: &str, origin: ErrorOrigin<'_>) -> Value {
    let cause = [reason.name()];
    let unreadable = |target| {
        let error =
            json!({ "target": target, "errorMessage": message, "cause": cause, "topic": origin.topic });
        json!({ "type": 0, "deserializationError": error })
    };
    let message = match reason {
        RecordErrorKind::UnreadableKey => unreadable("key"),
        RecordErrorKind::UnreadableValue => unreadable("value"),
        RecordErrorKind::Unwritable => json!({ "type": 2, "productionError": { "errorMessage": message } }),
        _ => json!({ "type": 1, "recordProcessingError": { "errorMessage": message, "cause": cause } }),
    };
    json!({ "logger": format!("processing.{}", origin.query), "level": "ERROR", "time": unix_ms(), "message": message })
}

/// The statement that creates the stream.
pub(crate) fn log_statement() -> String {
    format!(
        "CREATE STREAM IF NOT EXISTS {LOG_STREAM} ({LOG_COLUMNS}) WITH (KAFKA_TOPIC='{PROCESSING_LOG_TOPIC}', VALUE_FORMAT='JSON');"
    )
}

/// Creates the log's topic, unless it exists.
pub(crate) async fn create_log_topic(cluster: &Cluster) -> Result<(), ServerError> {
    let topic = NewTopic {
        name: Str::from_static(PROCESSING_LOG_TOPIC),
        partitions: Some(1),
        configs: LOG_CONFIGS
            .map(|(name, value)| (name.into(), value.into()))
            .into(),
        ..Default::default()
    };
    layout::create_replicated(&Admin::new(cluster.clone()), topic).await
}

/// A handle for writing to the processing log. Its producer connects when the first entry arrives.
#[derive(Clone)]
pub(crate) struct ProcessingLog {
    entries: mpsc::Sender<String>,
    /// Set when a query times out on the full queue, and cleared when the queue is drained. While it is set, no query
    /// waits.
    is_stuck: Arc<AtomicBool>,
}

impl ProcessingLog {
    /// Must be called inside the runtime that lasts as long as the server.
    pub(crate) fn start(options: Options) -> ProcessingLog {
        let (entries, waiting) = mpsc::channel(WAITING_MAX);
        tokio::spawn(write_all(options, waiting));
        ProcessingLog {
            entries,
            is_stuck: Arc::default(),
        }
    }

    async fn write(&self, entry: String) {
        if self.is_stuck.load(Ordering::Relaxed) && self.entries.capacity() < WAITING_MAX {
            return;
        }
        let is_stuck = self.entries.send_timeout(entry, ENQUEUE_TIMEOUT).await.is_err();
        if !self.is_stuck.swap(is_stuck, Ordering::Relaxed) && is_stuck {
            tracing::warn!(
                "the processing log does not keep up with the faults of queries, and leaves some out"
            );
        }
    }
}

async fn write_all(options: Options, mut waiting: mpsc::Receiver<String>) {
    let (mut producer, mut entries, mut not_before) = (None, Vec::new(), Instant::now());
    while waiting.recv_many(&mut entries, WAITING_MAX).await > 0 {
        let entries = std::mem::take(&mut entries);
        if Instant::now() >= not_before
            && let Err(failure) = write_some(&options, &mut producer, entries).await
        {
            tracing::warn!("the processing log cannot be written: {failure}");
            (producer, not_before) = (None, Instant::now() + BACKOFF);
        }
    }
}

async fn write_some(
    options: &Options,
    producer: &mut Option<Producer>,
    entries: Vec<String>,
) -> Result<(), ServerError> {
    let producer = match producer {
        Some(producer) => producer,
        None => {
            let cluster = Cluster::connect(options.clone()).await?;
            create_log_topic(&cluster).await?;
            let options = ProducerOptions {
                create_topics: false,
                ..Default::default()
            };
            producer.insert(Producer::start(cluster, options))
        }
    };
    let mut last = None;
    for entry in entries {
        let record = ProducerRecord {
            topic: Str::from_static(PROCESSING_LOG_TOPIC),
            value: Some(entry.into()),
            ..Default::default()
        };
        last = Some(producer.send(record).await?);
    }
    if let Some(last) = last {
        last.written().await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_dropped_row_is_reported_for_five_minutes() {
        let mut counts = ErrorCounts::default();
        let record = InputRecord::default();
        let origin = ErrorOrigin {
            query: "Q",
            topic: "t",
            source: None,
            record: &record,
        };
        for reason in [
            RecordErrorKind::Late,
            RecordErrorKind::NullKey,
            RecordErrorKind::MisplacedKey,
        ] {
            counts.note(&reason.with("why"), origin, None).await;
        }
        assert_eq!(counts.drop_reasons(Instant::now()), ["late", "misplaced_key"]);
        assert_eq!(
            counts.drop_reasons(Instant::now() + DROPPING_FOR),
            ["misplaced_key"]
        );
    }
}
