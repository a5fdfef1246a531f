//! `POST …/topics/T/records`: one record, or a stream of them. Delivery reports are sent in the order of the records,
//! while later ones are still read and written.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use bytes::Bytes;
use http_body_util::BodyExt;
use klamm_client::producer::{ProducerRecord, RecordMetadata};
use klamm_formats::time::timestamp_text;
use klamm_formats::{Codec, ConverterOptions, SchemaType};
use klamm_http::FairPermit;
use klamm_http::request::LoginEnded;
use klamm_protocol::Str;
use klamm_support::clock::unix_ms;
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::timeout;

use super::splitter::JsonSplitter;
use crate::callers::Session;
use crate::embedded::{self, Encoder, SchemaSelector};
use crate::failure::{BAD_REQUEST, BAD_SCHEMA, BUSY, NO_LOGIN, ProxyError};
use crate::produce::{ProduceBudget, grow};
use crate::request::{JsonObject, missing, wrong};
use crate::response::{self, HandlerResult, JSON, StreamedBody};
use crate::sending::{self, PendingRecord};
use crate::{limits, metrics};

/// The records of one stream that wait for the brokers. Beyond that, the stream is not read.
const IN_FLIGHT: usize = 1024;

/// A record that the producer has taken: its report so far, and its memory.
type SubmittedRecord = Result<(PendingRecord, Value, FairPermit), ProxyError>;

pub(crate) struct RecordStream {
    pub session: Arc<Session>,
    pub budget: ProduceBudget,
    pub topic: Str,
}

impl RecordStream {
    pub(crate) async fn produce(self, request: Request, closing: watch::Receiver<bool>) -> HandlerResult {
        self.session.partitions(&self.topic, None).await?;
        let (sent, reported) = mpsc::channel(IN_FLIGHT);
        let (lines, body) = mpsc::channel(16);
        let stream = klamm_http::request::streamed(request);
        tokio::spawn(async move {
            // Keeps later records from overtaking those that are sent again.
            let turn = Mutex::new(());
            let read = async {
                if let Err(failure) = Box::pin(self.read(stream, &sent, &turn, closing)).await {
                    let _ = sent.send(Err(failure)).await;
                }
                drop(sent);
            };
            tokio::join!(read, report(&self.session, reported, &turn, lines));
        });
        Ok(response::of(200, JSON, Body::new(StreamedBody(body))))
    }

    /// Sends the records of a stream. An error ends it.
    async fn read(
        &self,
        mut body: Body,
        sent: &mpsc::Sender<SubmittedRecord>,
        turn: &Mutex<()>,
        mut closing: watch::Receiver<bool>,
    ) -> Result<(), ProxyError> {
        let (mut splitter, mut is_empty) = (JsonSplitter::default(), true);
        loop {
            let begun = self.budget.take(splitter.pending_bytes(), 0).await?;
            let frame = tokio::select! {
                frame = timeout(limits::STREAM_IDLE, body.frame()) => frame,
                _ = closing.changed() => return Err(ProxyError::new(BUSY, "the server stops: send the other records again")),
            };
            let Some(frame) = frame.map_err(|_| ProxyError::new(408, "the stream was idle for too long"))?
            else {
                return match (splitter.pending_bytes(), is_empty) {
                    (0, false) => Ok(()),
                    (0, true) => Err(ProxyError::new(BAD_REQUEST, "the body has no record")),
                    _ => Err(ProxyError::new(BAD_REQUEST, "the body ends within a record")),
                };
            };
            let frame = frame.map_err(|error| match error.into_inner() {
                error if error.is::<LoginEnded>() => ProxyError::new(NO_LOGIN, error.to_string()),
                error => ProxyError::new(BAD_REQUEST, format!("the body breaks off: {error}")),
            })?;
            drop(begun);
            if !self.session.is_valid() {
                return Err(ProxyError::new(
                    NO_LOGIN,
                    "the user was deleted, or has another password",
                ));
            }
            splitter.push(frame.data_ref().map_or(&[], |data| data));
            while let Some(object) = splitter.next_object()? {
                is_empty = false;
                let Ok(permit) = sent.reserve().await else {
                    return Ok(());
                };
                // The report takes more memory than the record does in a batch.
                let held = self.budget.take(object.len(), 4).await;
                let _turn = turn.lock().await;
                permit.send(match held {
                    Ok(held) => self.send(&object, held).await,
                    Err(failure) => Err(failure),
                });
            }
        }
    }

    async fn send(&self, text: &[u8], mut held: FairPermit) -> SubmittedRecord {
        let request = JsonObject::of_bytes(text)?;
        request.only(&["partition_id", "timestamp", "headers", "key", "value"])?;
        let timestamp_ms = request.instant_ms("timestamp")?.unwrap_or(unix_ms());
        let mut report = json!({
            "error_code": 200,
            "cluster_id": self.session.cluster().metadata().cluster_id.as_deref(),
            "topic_name": &*self.topic,
            "timestamp": timestamp_text(timestamp_ms) + "Z",
        });
        let mut record = ProducerRecord {
            topic: self.topic.clone(),
            partition: request.int("partition_id")?,
            headers: embedded::headers(&request)?,
            timestamp_ms: Some(timestamp_ms),
            ..ProducerRecord::default()
        };
        for (side, bytes) in [("key", &mut record.key), ("value", &mut record.value)] {
            if let Some(text) = request.get(side) {
                (*bytes, report[side]) = self
                    .content(text, side)
                    .await
                    .map_err(|failure| failure.at(side))?;
            }
        }
        grow(&mut held, record.size_bytes().saturating_sub(text.len()))?;
        let count = self.session.partitions(&self.topic, record.partition).await?;
        Ok((sending::send(&self.session, record, count).await, report, held))
    }

    /// The bytes of a key or value, and its part of the report.
    async fn content(&self, text: &str, side: &str) -> Result<(Option<Bytes>, Value), ProxyError> {
        let request = JsonObject::of(text, "it")?;
        request.only(&[
            "type",
            "data",
            "schema",
            "schema_id",
            "schema_version",
            "subject",
            "subject_name_strategy",
        ])?;
        let kind = request.text("type")?.map(|kind| kind.to_ascii_uppercase());
        let Some(data) = request.get("data") else {
            return Ok((None, json!({ "size": 0, "type": kind })));
        };
        let mut report = json!({ "type": kind });
        let encoder = match kind.as_deref() {
            Some("BINARY") => Encoder::Binary,
            Some("JSON") => Encoder::Json,
            Some("STRING") => Encoder::Text,
            kind => {
                let named = self.schema(&request, kind, side)?;
                let found = self.session.writers.find(&self.session.schemas, named).await?;
                report["type"] = match found.codec.language() {
                    SchemaType::Json => "JSONSCHEMA",
                    other => other.name(),
                }
                .into();
                (report["schema_id"], report["subject"]) = (found.id.into(), found.subject.as_str().into());
                report["schema_version"] = found.version.into();
                Encoder::Schema(found, self.session.protobuf_json)
            }
        };
        let bytes = encoder.encode(data)?;
        report["size"] = bytes.len().into();
        Ok((Some(bytes), report))
    }

    /// The schema that a key or value names. If it names none, it is the subject's latest.
    fn schema(
        &self,
        request: &JsonObject<'_>,
        kind: Option<&str>,
        side: &str,
    ) -> Result<SchemaSelector, ProxyError> {
        let language = match kind {
            Some("AVRO") | None => SchemaType::Avro,
            Some("JSONSCHEMA") => SchemaType::Json,
            Some("PROTOBUF") => SchemaType::Protobuf,
            Some(_) => {
                return Err(wrong(
                    "type",
                    "BINARY, JSON, STRING, AVRO, JSONSCHEMA or PROTOBUF",
                ));
            }
        };
        let (text, id) = (request.word("schema"), request.int("schema_id")?);
        let record_name = || {
            let codec = Codec::parse(
                language,
                text.as_ref().ok_or_else(|| missing("subject"))?,
                &[],
                ConverterOptions::default(),
            );
            let codec = codec.map_err(|problem| ProxyError::new(BAD_SCHEMA, problem))?;
            let mapping = codec.mapping();
            mapping
                .resolve(mapping.root())
                .name
                .clone()
                .ok_or_else(|| missing("the name of the schema's record"))
        };
        let subject = match (
            request.text("subject")?,
            request.text("subject_name_strategy")?.as_deref(),
        ) {
            (Some(subject), _) => subject.into_owned(),
            (None, Some("RECORD_NAME")) if id.is_none() => record_name()?,
            (None, Some("TOPIC_RECORD_NAME")) if id.is_none() => format!("{}-{}", self.topic, record_name()?),
            (None, Some("TOPIC_NAME" | "RECORD_NAME" | "TOPIC_RECORD_NAME") | None) => {
                format!("{}-{side}", self.topic)
            }
            _ => {
                return Err(wrong(
                    "subject_name_strategy",
                    "TOPIC_NAME, RECORD_NAME or TOPIC_RECORD_NAME",
                ));
            }
        };
        let topic = request.get("subject").is_none().then(|| self.topic.clone());
        Ok(match (id, text) {
            (Some(id), _) => SchemaSelector::Id(id, subject, topic),
            (None, Some(text)) => SchemaSelector::Text(subject, language.name(), text.into_owned()),
            (None, None) => SchemaSelector::Version(subject, request.int("schema_version")?.unwrap_or(-1)),
        })
    }
}

async fn report(
    session: &Session,
    mut sent: mpsc::Receiver<SubmittedRecord>,
    turn: &Mutex<()>,
    lines: mpsc::Sender<Bytes>,
) {
    while let Some(first) = sent.recv().await {
        let (mut attempts, mut reports, mut paused) = (Vec::new(), Vec::new(), None);
        let mut next = Some(first);
        // Once a record must be sent again, the stream pauses, and all records in flight are completed together.
        while let Some(one) = next {
            reports.push(match one {
                Ok((delivery, report, held)) => {
                    let attempt = delivery.end().await;
                    if paused.is_none() && attempt.should_retry() {
                        paused = Some(turn.lock().await);
                    }
                    attempts.push(attempt);
                    Ok((report, held))
                }
                Err(failure) => Err(failure),
            });
            next = paused.as_ref().and_then(|_| sent.try_recv().ok());
        }
        let mut results = sending::settle(session, attempts).await.into_iter();
        drop(paused);
        for report in reports {
            let line = report.and_then(|(mut report, _held)| {
                let RecordMetadata { partition, offset } =
                    results.next().expect("each attempt has a result")?;
                (report["partition_id"], report["offset"]) = (partition.into(), offset.into());
                Ok(report.to_string())
            });
            match line {
                Ok(_) => metrics::WRITTEN_RECORDS.add(1),
                Err(_) => metrics::FAILED_RECORDS.add(1),
            }
            let line = line.unwrap_or_else(|failure| response::error(failure.code, &failure.message));
            if lines.send((line + "\r\n").into()).await.is_err() {
                // The caller has hung up. Records that the producer has keep their memory until they are written.
                sent.close();
            }
        }
    }
}
