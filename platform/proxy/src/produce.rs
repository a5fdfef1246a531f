//! `POST /topics/T` of version 2: all records are converted, then sent, then reported in their order.

use std::fmt::Write;
use std::sync::Arc;

use klamm_client::producer::{ProducerRecord, RecordMetadata};
use klamm_http::{FairBudget, FairPermit};
use klamm_protocol::Str;
use klamm_support::memory;
use serde_json::Value;

use crate::callers::{Caller, Session};
use crate::config::Dialect;
use crate::embedded::{self, EmbeddedFormat, Encoder, SchemaSelector};
use crate::failure::{
    BAD_REQUEST, BUSY, DENIED, INVALID, KAFKA_FAILED, KAFKA_RETRIABLE, NO_KEY_SCHEMA, NO_VALUE_SCHEMA,
    ProxyError, WRONG_MEDIA_TYPE,
};
use crate::request::{BufferedRequest, JsonObject};
use crate::response::{self, HandlerResult, JSON, V2};
use crate::sending::{self, PendingRecord};
use crate::{limits, metrics, topics};

/// The memory for records that the brokers have not acknowledged.
#[derive(Clone)]
pub(crate) struct ProduceBudget {
    bytes: FairBudget,
    user: Option<Arc<str>>,
}

impl ProduceBudget {
    pub(crate) fn new() -> ProduceBudget {
        ProduceBudget {
            bytes: FairBudget::new(writing_bytes()),
            user: None,
        }
    }

    /// The same memory, as far as this caller may take it.
    pub(crate) fn share_of(&self, caller: &Caller) -> ProduceBudget {
        ProduceBudget {
            bytes: self.bytes.clone(),
            user: Some(Arc::clone(&caller.share)),
        }
    }

    /// Reserves memory for records. A user whose earlier records still wait for a quota waits here.
    pub(crate) async fn take(&self, bytes: usize, records: usize) -> Result<FairPermit, ProxyError> {
        let bytes = bytes + records * limits::RECORD_OVERHEAD_BYTES;
        check_size(bytes)?;
        tokio::time::timeout(limits::WRITING_WAIT, self.bytes.take(self.user.as_ref(), bytes))
            .await
            .map_err(|_| budget_full())
    }

    /// Waits until no record is being written, and refuses all later reservations.
    pub(crate) async fn drain(&self) {
        std::mem::forget(self.bytes.take(None, writing_bytes()).await);
    }
}

/// The size of a [`ProduceBudget`].
fn writing_bytes() -> usize {
    limits::WRITING_BYTES.min(memory::port_bytes_max())
}

/// Refuses records for which a [`ProduceBudget`] would never have room.
fn check_size(bytes: usize) -> Result<(), ProxyError> {
    let (bytes_max, setting) = (writing_bytes(), memory::SETTING);
    if bytes <= bytes_max {
        return Ok(());
    }
    let message = format!(
        "the records take {bytes} bytes of memory, and the proxy has {bytes_max}: send fewer, or raise {setting} or the \
         container's memory limit"
    );
    Err(ProxyError::new(INVALID, message))
}

/// Reserves more memory for records that have some, or fails at once.
pub(crate) fn grow(held: &mut FairPermit, bytes: usize) -> Result<(), ProxyError> {
    held.grow(bytes).then_some(()).ok_or_else(budget_full)
}

fn budget_full() -> ProxyError {
    ProxyError::new(BUSY, "too many records wait for the brokers: try again")
}

pub(crate) async fn produce(
    (session, budget, dialect): (&Arc<Session>, &ProduceBudget, Dialect),
    request: &BufferedRequest,
    topic: Str,
    partition: Option<i32>,
) -> HandlerResult {
    let format = format_of(request)?;
    let body = request.object()?;
    let texts = body.list("records").map_err(|failure| ProxyError {
        code: BAD_REQUEST,
        ..failure
    })?;
    if texts.is_empty() {
        return Err(ProxyError::new(INVALID, "records must have at least one record"));
    }
    if texts.len() > limits::RECORDS {
        let message = format!(
            "a request may have {} records, and has {}",
            limits::RECORDS,
            texts.len()
        );
        // The server takes the status 413 to be about the body's size, and replaces its message.
        return Err(ProxyError::new(INVALID, message));
    }
    let mut held = budget.take(request.body.len(), texts.len()).await?;
    // A schema is registered only for a topic that exists.
    let has_schemas = matches!(format, EmbeddedFormat::Schema(_));
    if has_schemas {
        session.partitions(&topic, None).await?;
    }
    let encoders = [
        encoder(session, format, &body, &topic, "key").await?,
        encoder(session, format, &body, &topic, "value").await?,
    ];
    let (mut records, mut bytes) = (Vec::with_capacity(texts.len()), 0);
    for (index, text) in texts.into_iter().enumerate() {
        let record = record(text, &topic, &encoders);
        let mut record = record.map_err(|failure| failure.at(&format!("records[{index}]")))?;
        record.partition = record.partition.or(partition);
        bytes += record.size_bytes();
        if bytes > limits::ENCODED_BYTES {
            let most = limits::ENCODED_BYTES;
            let message =
                format!("the records take more than {most} bytes once they are encoded: send fewer");
            return Err(ProxyError::new(INVALID, message));
        }
        records.push(record);
        if has_schemas {
            // Lets other tasks run, and the server's time limit apply.
            tokio::task::consume_budget().await;
        }
    }
    check_size(bytes + records.len() * limits::RECORD_OVERHEAD_BYTES)?;
    grow(&mut held, bytes.saturating_sub(request.body.len()))?;
    let highest = records.iter().map(|record| record.partition).max().flatten();
    let count = session.partitions(&topic, highest).await?;
    if let Some(partition) = partition.filter(|partition| !(0..count).contains(partition)) {
        return Err(topics::no_partition(&topic, partition));
    }
    let mut deliveries = Vec::with_capacity(records.len());
    for record in records {
        deliveries.push(sending::send(session, record, count).await);
    }
    if dialect == Dialect::Strimzi && request.query("async") == Some("true") {
        tokio::spawn(log_failure(Arc::clone(session), topic, deliveries, held));
        return response::done();
    }
    // The producer keeps the records even if the caller hangs up, so a task of their own holds their memory.
    let session = Arc::clone(session);
    let settled = tokio::spawn(async move {
        let _held = held;
        settle(&session, deliveries).await
    });
    let results = settled
        .await
        .map_err(|error| ProxyError::new(BUSY, error.to_string()))?;
    report(dialect, &results, &encoders)
}

fn format_of(request: &BufferedRequest) -> Result<EmbeddedFormat, ProxyError> {
    let media_type = request.content_type();
    let is_plain = [JSON, "application/octet-stream"].contains(&&*media_type);
    let format = EmbeddedFormat::of_media_type(&media_type).or(is_plain.then_some(EmbeddedFormat::Binary));
    format.ok_or_else(|| {
        let message = format!(
            "Content-Type must be application/vnd.kafka.FORMAT.v2+json, with FORMAT one of {}",
            embedded::NAMES
        );
        ProxyError::new(WRONG_MEDIA_TYPE, message)
    })
}

/// The encoder for the `side` key or value; `None` if it needs a schema, and the request names none.
async fn encoder(
    session: &Session,
    format: EmbeddedFormat,
    body: &JsonObject<'_>,
    topic: &str,
    side: &str,
) -> Result<Option<Encoder>, ProxyError> {
    let language = match format {
        EmbeddedFormat::Binary => return Ok(Some(Encoder::Binary)),
        EmbeddedFormat::Json => return Ok(Some(Encoder::Json)),
        EmbeddedFormat::Text => return Ok(Some(Encoder::Text)),
        EmbeddedFormat::Schema(language) => language,
    };
    let name = format!("{side}_schema");
    let subject = format!("{topic}-{side}");
    let named = match (body.int(&format!("{name}_id"))?, body.word(&name)) {
        (Some(id), _) => SchemaSelector::Id(id, subject, Some(topic.into())),
        (None, Some(text)) => SchemaSelector::Text(subject, language.name(), text.into_owned()),
        (None, None) => return Ok(None),
    };
    let found = session.writers.find(&session.schemas, named).await;
    Ok(Some(Encoder::Schema(
        found.map_err(|failure| failure.at(&name))?,
        session.protobuf_json,
    )))
}

fn record(
    text: &str,
    topic: &Str,
    [key, value]: &[Option<Encoder>; 2],
) -> Result<ProducerRecord, ProxyError> {
    let record = JsonObject::of(text, "a record")?;
    record.only(&["key", "value", "partition", "timestamp", "headers"])?;
    let bytes = |side: &str, encoder: &Option<Encoder>, code| match (record.get(side), encoder) {
        (None, _) => Ok(None),
        (Some(json), Some(encoder)) => encoder.encode(json).map(Some).map_err(|failure| failure.at(side)),
        (Some(_), None) => Err(ProxyError::new(
            code,
            format!("it has a {side}, so the request needs {side}_schema or {side}_schema_id"),
        )),
    };
    Ok(ProducerRecord {
        topic: topic.clone(),
        partition: record.int("partition")?,
        key: bytes("key", key, NO_KEY_SCHEMA)?,
        value: bytes("value", value, NO_VALUE_SCHEMA)?,
        headers: embedded::headers(&record)?,
        timestamp_ms: record.instant_ms("timestamp")?,
    })
}

async fn settle(
    session: &Session,
    deliveries: Vec<PendingRecord>,
) -> Vec<Result<RecordMetadata, ProxyError>> {
    let mut attempts = Vec::with_capacity(deliveries.len());
    for delivery in deliveries {
        attempts.push(delivery.end().await);
    }
    let results = sending::settle(session, attempts).await;
    let written = results.iter().flatten().count();
    metrics::WRITTEN_RECORDS.add(written);
    metrics::FAILED_RECORDS.add(results.len() - written);
    results
}

/// Holds the producer and the memory of a request that does not wait for its records. A failure can only be logged.
async fn log_failure(session: Arc<Session>, topic: Str, deliveries: Vec<PendingRecord>, _held: FairPermit) {
    if let Some(failure) = settle(&session, deliveries)
        .await
        .into_iter()
        .find_map(Result::err)
    {
        tracing::warn!(
            "records for {topic} with async=true were not written: {}",
            failure.message
        );
    }
}

fn report(
    dialect: Dialect,
    results: &[Result<RecordMetadata, ProxyError>],
    encoders: &[Option<Encoder>; 2],
) -> HandlerResult {
    let mut out = String::with_capacity(64 * results.len() + 64);
    let mut status = 200;
    out.push_str(r#"{"offsets":["#);
    for (index, result) in results.iter().enumerate() {
        out.extend((index > 0).then_some(','));
        // Writing to a string cannot fail.
        let _ = match (result, dialect) {
            (Ok(RecordMetadata { partition, offset }), Dialect::Confluent) => write!(
                out,
                r#"{{"partition":{partition},"offset":{offset},"error_code":null,"error":null}}"#
            ),
            (Ok(RecordMetadata { partition, offset }), Dialect::Strimzi) => {
                write!(out, r#"{{"partition":{partition},"offset":{offset}}}"#)
            }
            (Err(failure), Dialect::Confluent) => {
                let code = match failure.code {
                    DENIED | KAFKA_RETRIABLE => failure.code,
                    _ => KAFKA_FAILED,
                };
                if code == DENIED {
                    status = 403;
                }
                let error = Value::from(&*failure.message);
                write!(
                    out,
                    r#"{{"partition":null,"offset":null,"error_code":{code},"error":{error}}}"#
                )
            }
            (Err(failure), Dialect::Strimzi) => {
                out.write_str(&response::error(failure.status().into(), &failure.message))
            }
        };
    }
    out.push(']');
    if dialect == Dialect::Confluent {
        let id =
            |encoder: &Option<Encoder>| Value::from(encoder.as_ref().and_then(|one| Some(one.schema()?.id)));
        let [key, value] = encoders.each_ref().map(id);
        let _ = write!(out, r#","key_schema_id":{key},"value_schema_id":{value}"#);
    }
    out.push('}');
    Ok(response::of(status, V2, response::without_length(out.into())))
}
