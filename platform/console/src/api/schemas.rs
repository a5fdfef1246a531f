//! Schemas of the registry: subjects with their versions, and changing them.
//!
//! A user of the brokers sees the schemas and decoded values that the registry's rights allow. Any other visitor has to
//! be allowed to read the topic with all schemas.

use axum::Router;
use axum::extract::{Json, Path, Query, State};
use axum::http::{Method, StatusCode};
use klamm_client::{Admin, Error};
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::{ErrorCode, Str};
use klamm_registry::{Reference, RegistryError, SchemaCandidate, Schemas};
use serde::Deserialize;
use serde_json::{Value, json};

use super::page::Page;
use super::parts;
use super::state::ApiState;
use crate::access::Visitor;
use crate::failure::ApiError;

/// The registry's topic.
const TOPIC: Str = Str::from_static("_schemas");

impl From<RegistryError> for ApiError {
    fn from(refusal: RegistryError) -> ApiError {
        let status = StatusCode::from_u16(refusal.status()).unwrap_or(StatusCode::BAD_GATEWAY);
        ApiError::new(status, refusal.to_string())
    }
}

/// Subjects with their latest schema, in pages.
pub(crate) async fn list(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Query(page): Query<Page>,
) -> Result<Json<Value>, ApiError> {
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
pub(crate) struct QueryParams {
    version: Option<i32>,
}

/// A version of a subject.
pub(crate) async fn show(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Path(subject): Path<String>,
    Query(params): Query<QueryParams>,
) -> Result<Json<Value>, ApiError> {
    let missing = || ApiError::missing(format!("there is no subject {subject}"));
    let schemas = open(&shared, &visitor.admin).await?.ok_or_else(missing)?;
    let shown = schemas.version(&subject, params.version.unwrap_or(-1)).await?;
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
pub(crate) struct RegisterSchemaBody {
    schema: String,
    /// AVRO by default.
    language: Option<String>,
    references: Option<Vec<Reference>>,
}

/// Registers the next version of a subject, or finds the version that has this schema.
pub(crate) async fn register(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Path(subject): Path<String>,
    Json(request): Json<RegisterSchemaBody>,
) -> Result<(StatusCode, Json<Value>), ApiError> {
    let schemas = changeable(&visitor, &shared)?;
    let candidate = SchemaCandidate {
        schema: Some(request.schema),
        schema_type: request.language,
        references: request.references,
        ..SchemaCandidate::default()
    };
    let version = schemas.register(&subject, candidate).await?;
    let response = json!({ "subject": subject, "version": version.version, "id": version.id });
    Ok((StatusCode::CREATED, Json(response)))
}

/// A subject's new settings.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Change {
    compatibility: String,
}

pub(crate) async fn change(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Path(subject): Path<String>,
    Json(change): Json<Change>,
) -> Result<Json<Value>, ApiError> {
    let registry = registry(&visitor, &shared)?;
    let path = format!("/config/{}", parts::encoded(&subject));
    let body = json!({ "compatibility": change.compatibility });
    parts::call_service(Some(&registry), Method::PUT, &path, Some(body)).await?;
    Ok(Json(json!({ "subject": subject })))
}

/// Deletes a version, or all. The registry keeps their ids, so records that have them can still be read.
pub(crate) async fn delete(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Path(subject): Path<String>,
    Query(params): Query<QueryParams>,
) -> Result<Json<Value>, ApiError> {
    let registry = registry(&visitor, &shared)?;
    let version = params.version.map(|version| format!("/versions/{version}"));
    let path = format!(
        "/subjects/{}{}",
        parts::encoded(&subject),
        version.unwrap_or_default()
    );
    parts::call_service(Some(&registry), Method::DELETE, &path, None).await?;
    Ok(Json(json!({ "subject": subject })))
}

/// The registry's REST interface, for this visitor's changes.
fn registry(visitor: &Visitor, shared: &ApiState) -> Result<Router, ApiError> {
    Ok(changeable(visitor, shared)?.part().router)
}

/// The schemas, if the visitor may change them.
fn changeable<'a>(visitor: &Visitor, shared: &'a ApiState) -> Result<&'a Schemas, ApiError> {
    visitor.may_use_services(true)?;
    let none = || ApiError::missing("this broker has no schema registry");
    shared.schemas.as_ref().ok_or_else(none)
}

/// The schemas that the visitor may see. Checks first that their topic exists, because the registry would create it.
pub(crate) async fn open<'a>(shared: &'a ApiState, admin: &Admin) -> Result<Option<&'a Schemas>, ApiError> {
    if let Some(schemas) = shared.schemas.as_ref().filter(|schemas| schemas.checks_rights()) {
        return Ok(schemas.exist().await?.then_some(schemas));
    }
    let leader = match admin.cluster().leader(&TOPIC, 0).await {
        Ok(leader) => leader,
        Err(Error::NoTopic { .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    // No log has this offset: the response has no records, and only shows whether reading is allowed.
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
    let response = admin.cluster().call(leader, &request).await?;
    let data = response
        .responses
        .into_iter()
        .flat_map(|topic| topic.partitions)
        .next();
    let code = data.map_or(response.error_code, |data| data.error_code);
    if code != ErrorCode::OFFSET_OUT_OF_RANGE {
        Error::check(|| format!("reading {TOPIC}"), code, None)?;
    }
    Ok(shared.schemas.as_ref())
}
