//! Schemas of the registry, and decoded keys and values that begin with a schema's id.
//!
//! ```text
//! u8   0
//! i32  id of the schema
//! ...  the value: in Avro's binary encoding, in JSON, or a message in Protobuf with its place in the file
//! ```
//!
//! The schemas are in a topic. A visitor that may read it sees the schemas, and decoded values.

use std::collections::BTreeMap;

use axum::extract::{Json, Path, Query, State};
use axum::http::StatusCode;
use bytes::Bytes;
use klamm_client::{Admin, Error};
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::{ErrorCode, Str};
use klamm_registry::avro::datum;
use klamm_registry::{Candidate, Decoder, Refusal, Schemas};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::avro;
use super::page::Page;
use super::shown::Row;
use super::state::Shared;
use crate::access::Visitor;
use crate::failure::Failure;

/// The registry's topic.
const TOPIC: Str = Str::from_static("_schemas");

/// How many different schemas are looked up for one answer.
const LOOKED_UP_MAX: usize = 50;

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        let status = StatusCode::from_u16(refusal.status()).unwrap_or(StatusCode::BAD_GATEWAY);
        Failure::new(status, refusal.to_string())
    }
}

/// Subjects with their latest schema, in pages.
pub async fn list(
    visitor: Visitor,
    State(shared): State<Shared>,
    Query(page): Query<Page>,
) -> Result<Json<Value>, Failure> {
    let mut subjects = match open(&shared, &visitor.admin).await? {
        Some(schemas) => schemas.subjects().await?,
        None => Vec::new(),
    };
    subjects.retain(|subject| page.has(&subject.latest.subject));
    let count = subjects.len();
    let rows = page.of(subjects).map(|subject| {
        json!({
            "subject": &*subject.latest.subject,
            "language": subject.latest.content.schema_type.name(),
            "id": subject.latest.id,
            "version": subject.latest.version,
            "versions": subject.versions.len(),
            "compatibility": subject.compatibility,
        })
    });
    let rows: Vec<Value> = rows.collect();
    Ok(Json(
        json!({ "schemas": rows, "count": count, "rows": page.rows() }),
    ))
}

#[derive(Debug, Deserialize)]
pub struct Which {
    /// The latest by default.
    version: Option<i32>,
}

/// A version of a subject.
pub async fn tell(
    visitor: Visitor,
    State(shared): State<Shared>,
    Path(subject): Path<String>,
    Query(which): Query<Which>,
) -> Result<Json<Value>, Failure> {
    let missing = || Failure::missing(format!("there is no subject {subject}"));
    let schemas = open(&shared, &visitor.admin).await?.ok_or_else(missing)?;
    let shown = schemas.version(&subject, which.version.unwrap_or(-1)).await?;
    let subjects = schemas.subjects().await?;
    let all = subjects.into_iter().find(|one| *one.latest.subject == subject);
    let all = all.ok_or_else(missing)?;
    let references = shown.content.references.iter().map(|reference| {
        json!({ "name": reference.name, "subject": reference.subject, "version": reference.version })
    });
    Ok(Json(json!({
        "subject": subject,
        "compatibility": all.compatibility,
        "versions": all.versions,
        "version": shown.version,
        "id": shown.id,
        "language": shown.content.schema_type.name(),
        "schema": &*shown.content.schema,
        "references": references.collect::<Vec<_>>(),
    })))
}

/// A schema to register.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Wanted {
    schema: String,
    /// AVRO by default.
    language: Option<String>,
}

/// Registers the next version of a subject, or finds the version that has this schema.
pub async fn register(
    visitor: Visitor,
    State(shared): State<Shared>,
    Path(subject): Path<String>,
    Json(wanted): Json<Wanted>,
) -> Result<(StatusCode, Json<Value>), Failure> {
    visitor.may_use_parts(true)?;
    let none = || Failure::missing("this broker has no schema registry");
    let schemas = shared.schemas.as_ref().ok_or_else(none)?;
    let candidate = Candidate {
        schema: Some(wanted.schema),
        schema_type: wanted.language,
        ..Candidate::default()
    };
    let version = schemas.register(&subject, candidate).await?;
    let answer = json!({ "subject": subject, "version": version.version, "id": version.id });
    Ok((StatusCode::CREATED, Json(answer)))
}

/// Decodes the keys and values of rows, if the visitor may see their schemas.
pub async fn explain(shared: &Shared, admin: &Admin, rows: &mut [Row], deadline: Instant) {
    if rows.iter().all(|row| row.framed.is_empty()) {
        return;
    }
    let Ok(Some(schemas)) = open(shared, admin).await else {
        return;
    };
    let mut known: BTreeMap<i32, Option<Decoder>> = BTreeMap::new();
    for row in rows {
        for (part, content, most) in std::mem::take(&mut row.framed) {
            let Some((&[0, a, b, c, d], _)) = content.split_first_chunk() else {
                continue;
            };
            let id = i32::from_be_bytes([a, b, c, d]);
            if !known.contains_key(&id) && known.len() < LOOKED_UP_MAX {
                let found = timeout_at(deadline, schemas.decoder(id)).await;
                known.insert(id, found.ok().and_then(Result::ok));
            }
            let Some(Some(decoder)) = known.get(&id) else {
                continue;
            };
            if let Some((text, is_cut)) = say(decoder, &content, most) {
                row.json[part] = json!({ "text": text, "bytes": content.len(), "is_cut": is_cut });
                row.json[part]["schema"] = json!({ "id": id, "language": decoder.schema_type().name() });
            }
        }
    }
}

/// Decodes the value after the id; `None` if it does not fit the schema, as the bytes may only look like an
/// id.
fn say(decoder: &Decoder, content: &Bytes, most: usize) -> Option<(String, bool)> {
    let value = content.slice(5..);
    match decoder {
        Decoder::Avro(schema) => Some(avro::text(schema, &datum::read(schema, value).ok()?, most)),
        Decoder::Json(_) => Some((String::from_utf8(value.to_vec()).ok()?, false)),
        Decoder::Protobuf(messages) => {
            let mut text = messages.json(&value).ok()?;
            let is_cut = text.len() > most;
            text.truncate(text.floor_char_boundary(most));
            Some((text, is_cut))
        }
    }
}

/// The schemas, if the visitor may read their topic. Checks first that the topic exists, because the registry would
/// create it.
async fn open<'a>(shared: &'a Shared, admin: &Admin) -> Result<Option<&'a Schemas>, Failure> {
    let leader = match admin.cluster().leader(&TOPIC, 0).await {
        Ok(leader) => leader,
        Err(Error::NoTopic { .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    // No log has this offset: the answer has no records, and only shows whether reading is allowed.
    let partition = FetchPartition {
        fetch_offset: i64::MAX,
        partition_max_bytes: 1,
        ..FetchPartition::default()
    };
    let topic = FetchTopic {
        topic: TOPIC,
        partitions: vec![partition],
        ..FetchTopic::default()
    };
    let request = FetchRequest {
        max_wait_ms: 0,
        min_bytes: 0,
        max_bytes: 1,
        topics: vec![topic],
        ..FetchRequest::default()
    };
    let answer = admin.cluster().ask(leader, &request).await?;
    let data = answer
        .responses
        .into_iter()
        .flat_map(|topic| topic.partitions)
        .next();
    let code = data.map_or(answer.error_code, |data| data.error_code);
    if code != ErrorCode::OFFSET_OUT_OF_RANGE {
        Error::check(|| format!("reading {TOPIC}"), code, None)?;
    }
    Ok(shared.schemas.as_ref())
}
