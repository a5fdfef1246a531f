//! Records of a topic: read from either end, an offset or a time; searched; and written.
//!
//! A response is limited in records, bytes and time. It always has the position for the next one (`at`), even if
//! nothing was found yet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Json, Path, Query, State};
use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use klamm_client::admin::{ListedOffset, TimeSpec};
use klamm_client::producer::{ProducerOptions, ProducerRecord};
use klamm_client::{Admin, Producer};
use klamm_formats::frame::{self, SchemaKey};
use klamm_formats::meter::ValueMeter;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{CollectMap, Str};
use klamm_registry::Schemas;
use klamm_support::memory::value_check;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::decoders::Decoder;
use super::decoding::SchemaDecoder;
use super::filter::Filter;
use super::merge::{Order, Range, RecordMerger};
use super::reader::RangeReader;
use super::row::{Decoders, Row, Search, Size};
use super::state::ApiState;
use super::transactions::Isolation;
use super::{schemas, topics};
use crate::access::Visitor;
use crate::failure::ApiError;

/// Records per response.
const RECORDS: usize = 50;
const RECORDS_MAX: usize = 500;

/// The size of a response in bytes; exceeded by at most one record.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The time for reading or searching, per response.
const READ_TIME_LIMIT: Duration = Duration::from_secs(5);

/// How many partitions are read at once.
const PARTITIONS_MAX: usize = 1000;

/// How many rows are in memory at once, for all partitions.
const ROWS_MAX: usize = 1000;

/// How many offsets are read at once: first this many for all partitions together; if a search finds little, up to
/// this many for each.
const CHUNK: usize = 1000;
const CHUNK_MAX: i64 = 64_000;

/// After a chunk that took less time than this, the next one may be larger.
const QUICK_CHUNK: Duration = Duration::from_millis(500);

/// The largest record to write, in bytes.
const RECORD_BYTES_MAX: usize = 4 << 20;

/// Where to begin without an offset or a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum StartFrom {
    /// At the end, backwards.
    #[default]
    End,
    Start,
    /// At the end, forwards: only records written from now on.
    Now,
}

/// The parameters of a request for records.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReadParams {
    partition: Option<i32>,
    from: StartFrom,
    /// The first offset of the partition.
    offset: Option<i64>,
    /// The first time, as a number since 1970 or as a text.
    time: Option<Value>,
    /// The position from an earlier response.
    at: Option<String>,
    search: String,
    filter: String,
    key_decoder: Option<Decoder>,
    value_decoder: Option<Decoder>,
    isolation: Isolation,
    limit: Option<usize>,
    /// A single record, complete.
    whole: bool,
}

impl ReadParams {
    fn order(&self) -> Order {
        match self.from {
            StartFrom::End if self.offset.is_none() && self.time.is_none() => Order::NewestFirst,
            _ => Order::OldestFirst,
        }
    }

    fn limit(&self) -> usize {
        let limit = if self.whole { 1 } else { RECORDS_MAX };
        self.limit.unwrap_or(RECORDS).clamp(1, limit)
    }
}

pub(crate) async fn read(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Path(name): Path<String>,
    Query(params): Query<ReadParams>,
) -> Result<Json<Value>, ApiError> {
    let (order, search) = (
        params.order(),
        Search::new(&params.search, Filter::new(&params.filter)?)?,
    );
    let Ok(Ok(turn)) = timeout(READ_TIME_LIMIT, Arc::clone(&shared.readers).acquire_owned()).await else {
        return Err(ApiError::busy());
    };
    let topic = Str::from(name);
    let unread = unread(&visitor.admin, &topic, &params, order).await?;
    let cluster_id = visitor.admin.cluster().metadata().cluster_id.clone();
    let mut reader = RangeReader {
        cluster: visitor.admin.cluster().clone(),
        decoders: Decoders {
            key: params.key_decoder,
            value: params.value_decoder,
            has_offsets: &*topic == "__consumer_offsets",
        },
        topic,
        decoding: SchemaDecoder::new(shared, visitor.admin),
        search,
        size: if params.whole { Size::Whole } else { Size::Preview },
        order,
        isolation: params.isolation,
        deadline: Instant::now() + READ_TIME_LIMIT,
    };
    // Inflating and searching take processor time, which must not block the threads for the broker's clients.
    let runtime = Handle::current();
    let work = spawn_blocking(move || {
        let response = runtime.block_on(list(&mut reader, unread, params.limit()));
        drop(turn);
        response.map(|list| list.into_json(order, cluster_id.as_deref()))
    });
    let response = work.await.map_err(|_| ApiError::busy())?;
    Ok(Json(response?))
}

/// Records, the error that ended the list, and the position to continue at.
struct RecordList {
    rows: Vec<Row>,
    ended_by: &'static str,
    at: String,
}

impl RecordList {
    fn into_json(self, order: Order, cluster_id: Option<&str>) -> Value {
        let order = match order {
            Order::NewestFirst => "newest",
            Order::OldestFirst => "oldest",
        };
        let records: Vec<Value> = self.rows.into_iter().map(|row| row.json).collect();
        json!({ "records": records, "order": order, "ended_by": self.ended_by, "at": self.at, "cluster": cluster_id })
    }
}

/// Merges the records of these ranges into one list, until it is long enough.
async fn list(
    reader: &mut RangeReader,
    unread: BTreeMap<i32, Range>,
    limit: usize,
) -> Result<RecordList, ApiError> {
    let partitions = unread.len().max(1);
    let rows_max = (ROWS_MAX / partitions).clamp(1, limit);
    let is_search = !reader.search.matches_all();
    let first = if is_search { CHUNK / partitions } else { rows_max };
    let mut chunk = i64::try_from(first.max(1)).unwrap_or(CHUNK_MAX);
    let mut merge: RecordMerger<Row> = RecordMerger::new(reader.order, unread);
    let (mut rows, mut bytes) = (Vec::new(), 0);
    let ended_by = loop {
        if merge.is_done() {
            break "end";
        } else if rows.len() >= limit {
            break "limit";
        } else if bytes >= RESPONSE_BYTES_MAX {
            break "bytes";
        } else if Instant::now() >= reader.deadline() {
            break "time";
        }
        if let Some(row) = merge.next() {
            bytes += row.bytes;
            rows.push(row);
            continue;
        }
        let began = Instant::now();
        for (partition, found) in reader.read(&merge.ranges_to_read(chunk), rows_max).await? {
            merge.read(partition, found.range, found.rows.into());
        }
        if is_search && began.elapsed() < QUICK_CHUNK {
            chunk = (chunk * 2).min(CHUNK_MAX);
        }
    };
    reader.mark_transactions(&mut rows).await;
    let at = write_positions(&merge.positions());
    Ok(RecordList { rows, ended_by, at })
}

/// The ranges to read of each partition.
async fn unread(
    admin: &Admin,
    topic: &Str,
    params: &ReadParams,
    order: Order,
) -> Result<BTreeMap<i32, Range>, ApiError> {
    let at = params.at.as_deref().map(parse_positions).transpose()?;
    if params.offset.is_some() && params.partition.is_none() {
        return Err(ApiError::bad_request("an offset needs a partition"));
    }
    let topic_metadata = admin.topic(topic).await?;
    let topic_partitions: Vec<TopicPartition> = match params.partition {
        Some(partition) => vec![(topic.clone(), partition)],
        // Skip partitions without a leader.
        None => topics::partitions_with_leader(topic, &topic_metadata).collect(),
    };
    if topic_partitions.len() > PARTITIONS_MAX {
        let message = format!("at most {PARTITIONS_MAX} partitions are read at once: specify one");
        return Err(ApiError::bad_request(message));
    }
    let (starts, ends) = topics::bounds(admin, &topic_partitions, params.isolation).await?;
    let since = match &params.time {
        Some(time) => {
            let ms = super::dates::time_ms(time)?;
            let specs = topic_partitions
                .iter()
                .map(|topic_partition| (topic_partition.clone(), TimeSpec::Since(ms)));
            admin.offsets(&specs.collect()).await?
        }
        None => BTreeMap::new(),
    };
    let range = |topic_partition: &TopicPartition| {
        let offset = |found: &BTreeMap<_, ListedOffset>| found.get(topic_partition)?.offset;
        let (start, end) = (offset(&starts).unwrap_or(0), offset(&ends).unwrap_or(0));
        let first = match (params.offset, &params.time) {
            (Some(offset), _) => offset,
            (None, Some(_)) => offset(&since).unwrap_or(end),
            (None, None) if params.from == StartFrom::Now => end,
            (None, None) => start,
        };
        // A partition that is not in `at` was added later: all its records are new.
        let range = match (at.as_ref().map(|at| at.get(&topic_partition.1)), order) {
            (None, _) => (first, end),
            (Some(at), Order::OldestFirst) => (at.copied().unwrap_or(start), end),
            (Some(at), Order::NewestFirst) => (start, at.copied().unwrap_or(start)),
        };
        (
            topic_partition.1,
            (
                range.0.clamp(start, end.max(start)),
                range.1.clamp(start, end.max(start)),
            ),
        )
    };
    Ok(topic_partitions.iter().map(range).collect_map())
}

/// `PARTITION:OFFSET`, separated by commas.
fn write_positions(positions: &BTreeMap<i32, i64>) -> String {
    let positions = positions
        .iter()
        .map(|(partition, offset)| format!("{partition}:{offset}"));
    positions.collect::<Vec<_>>().join(",")
}

fn parse_positions(text: &str) -> Result<BTreeMap<i32, i64>, ApiError> {
    let parse = |part: &str| {
        let (partition, offset) = part.split_once(':')?;
        Some((
            partition.parse().ok()?,
            offset.parse().ok().filter(|offset| *offset >= 0)?,
        ))
    };
    let positions: Option<BTreeMap<i32, i64>> = text.split(',').map(parse).collect();
    let positions = positions.filter(|positions| positions.len() <= PARTITIONS_MAX);
    positions.ok_or_else(|| ApiError::bad_request("at must be the at of an earlier response"))
}

/// A record to write. Binary content is given in base64, and content with a subject in JSON.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ProduceBody {
    partition: Option<i32>,
    key: Option<String>,
    key_base64: Option<String>,
    key_subject: Option<String>,
    /// The `framed` bytes of another key, whose Protobuf message this one is to have.
    key_like: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    value_subject: Option<String>,
    value_like: Option<String>,
    headers: Vec<(String, Option<String>)>,
    time: Option<i64>,
}

fn content(text: Option<String>, encoded: Option<String>) -> Result<Option<Bytes>, ApiError> {
    match (text, encoded) {
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(encoded)) => {
            let bytes = STANDARD.decode(encoded);
            Ok(Some(
                bytes
                    .map_err(|error| ApiError::bad_request(format!("this is not valid base64: {error}")))?
                    .into(),
            ))
        }
        _ => Err(ApiError::bad_request("give either text or base64, not both")),
    }
}

/// The key or value, encoded with the latest schema of its subject if it has one. A missing one stays missing.
async fn encoded(
    (shared, admin): (&ApiState, &Admin),
    part: &str,
    content: Option<Bytes>,
    subject: Option<String>,
    like: Option<Bytes>,
) -> Result<Option<Bytes>, ApiError> {
    let (Some(json), Some(subject)) = (&content, subject) else {
        return Ok(content);
    };
    let missing = || ApiError::missing(format!("there is no subject {subject}"));
    let schemas = schemas::open(shared, admin).await?.ok_or_else(missing)?;
    let writer = schemas.writer(&subject, -1).await?;
    let chosen = match message_of(schemas, like).await? {
        Some(message) => Some(schemas.codec(SchemaKey::Id(writer.id)).await?.1.choose(&message)),
        None => None,
    };
    let json = json.clone();
    let encode = move || {
        let json = std::str::from_utf8(&json).map_err(|error| error.to_string())?;
        let Some(chosen) = chosen else {
            return writer.write(json);
        };
        let mut bytes = frame::prefix(writer.id);
        chosen?.encode_validated_json(json, &mut bytes)?;
        Ok(bytes)
    };
    let bytes = spawn_blocking(move || ValueMeter::new(value_check()).measure_call(encode));
    let bytes = bytes.await.map_err(|_| ApiError::busy())?;
    let bytes = bytes
        .map_err(|reason| ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, format!("the {part}: {reason}")))?;
    let bytes = bytes.map_err(|fault| {
        ApiError::bad_request(format!(
            "the {part} does not match the schema of {subject}: {fault}"
        ))
    })?;
    Ok(Some(bytes.into()))
}

/// The name of the Protobuf message that a key or value has.
async fn message_of(schemas: &Schemas, framed: Option<Bytes>) -> Result<Option<String>, ApiError> {
    let Some(framed) = framed else {
        return Ok(None);
    };
    let (key, body) = frame::split(&framed, None).ok_or_else(|| ApiError::bad_request(frame::UNNAMED))?;
    let (_, codec) = schemas.codec(key).await?;
    let kind = codec
        .messages()
        .map(|messages| messages.kind(&mut &body[..]))
        .transpose();
    Ok(kind
        .map_err(ApiError::bad_request)?
        .map(|kind| kind.full_name().to_owned()))
}

pub(crate) async fn produce(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Path(name): Path<String>,
    Json(written): Json<ProduceBody>,
) -> Result<(StatusCode, Json<Value>), ApiError> {
    let topic = Str::from(name);
    let headers = written
        .headers
        .into_iter()
        .map(|(name, value)| (name.into(), value.map(Bytes::from)));
    let key = content(written.key, written.key_base64)?;
    let value = content(written.value, written.value_base64)?;
    let registry = (&shared, &visitor.admin);
    let record = ProducerRecord {
        topic: topic.clone(),
        partition: written.partition,
        key: encoded(
            registry,
            "key",
            key,
            written.key_subject,
            content(None, written.key_like)?,
        )
        .await?,
        value: encoded(
            registry,
            "value",
            value,
            written.value_subject,
            content(None, written.value_like)?,
        )
        .await?,
        headers: headers.collect(),
        timestamp_ms: written.time,
    };
    // Report an unknown topic at once, without retries.
    visitor.admin.topic(&topic).await?;
    let options = ProducerOptions {
        linger: Duration::ZERO,
        batch_bytes: RECORD_BYTES_MAX,
        delivery_timeout: visitor.admin.cluster().options().retry_timeout,
        create_topics: false,
        ..ProducerOptions::default()
    };
    let producer = Producer::start(visitor.admin.cluster().clone(), options);
    let written = producer.send(record).await?.written().await?;
    Ok((
        StatusCode::CREATED,
        Json(json!({ "partition": written.partition, "offset": written.offset })),
    ))
}
