//! `/subjects` and `/compatibility`: the versions of subjects, and compatibility checks.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use klamm_protocol::CollectMap;
use serde_json::{Value, json};

use super::request::{Parameters, QueryParams, accepts_unknown_members, body, version_number};
use super::response::{HandlerResult, MEDIA_TYPES, describe_version, reply};
use super::schemas::{apply_format_params, formatted};
use crate::error::RegistryError;
use crate::model::Version;
use crate::registry::tagging::{Retagging, Tagging};
use crate::registry::{self, SchemaCandidate};
use crate::state::{self, DeletedFilter};
use crate::store::Store;
use crate::subject;

fn no_subject(subject: &str) -> RegistryError {
    RegistryError::SubjectNotFound(subject.to_owned())
}

/// The error for a missing item: the subject itself may be missing.
fn missing(
    state: &state::State,
    subject: &str,
    filter: DeletedFilter,
    error: RegistryError,
) -> RegistryError {
    if state.has(subject, filter) {
        error
    } else {
        no_subject(subject)
    }
}

pub(crate) async fn all(State(store): State<Store>, Query(params): Parameters) -> HandlerResult {
    let filter = DeletedFilter::of(params.is_on("deleted"), params.is_on("deletedOnly"));
    let subjects = store.query(|state| {
        let subjects = state.with_prefix(params.text("subjectPrefix").unwrap_or(subject::ANY_CONTEXT));
        let subjects = subjects.into_iter().filter(|subject| match filter {
            // A subject is deleted when it has no other versions.
            DeletedFilter::OnlyDeleted => !state.has(subject, DeletedFilter::Present),
            filter => state.has(subject, filter),
        });
        Ok(params.page(subjects.map(Arc::clone)))
    });
    reply(&subjects.await?)
}

pub(crate) async fn versions(
    State(store): State<Store>,
    Path(raw): Path<String>,
    Query(params): Parameters,
) -> HandlerResult {
    let as_negative = params.is_on("deletedAsNegative");
    let filter = DeletedFilter::of(params.is_on("deleted"), params.is_on("deletedOnly"));
    let versions = store.query(|state| {
        let subject = state.resolve_alias(&raw);
        let visible = if filter == DeletedFilter::Present {
            filter
        } else {
            DeletedFilter::WithDeleted
        };
        if !state.has(&subject, visible) {
            return Err(no_subject(&subject));
        }
        let filter = if as_negative {
            DeletedFilter::WithDeleted
        } else {
            filter
        };
        let versions = state.versions(&subject, filter);
        let numbers = versions.map(|version| match version.deleted && as_negative {
            true => -version.version,
            false => version.version,
        });
        Ok(params.page(numbers))
    });
    reply(&versions.await?)
}

/// A version in the requested format.
fn version_json(
    state: &state::State,
    version: &Version,
    params: &[(String, String)],
    with_guid: bool,
) -> Result<Value, RegistryError> {
    let mut members = describe_version(version, with_guid)?;
    let context = subject::context_of(&version.subject);
    apply_format_params(&mut members, state, context, &version.content, params)?;
    Ok(Value::Object(members))
}

/// The version in a path.
fn find<'a>(
    state: &'a state::State,
    raw: &str,
    number: i32,
    filter: DeletedFilter,
) -> Result<&'a Arc<Version>, RegistryError> {
    let subject = state.resolve_alias(raw);
    let found = state.version_anywhere(&subject, number, filter);
    found.ok_or_else(|| missing(state, &subject, filter, RegistryError::VersionNotFound(number)))
}

pub(crate) async fn version(
    State(store): State<Store>,
    Path((raw, number)): Path<(String, String)>,
    Query(params): Parameters,
    headers: HeaderMap,
) -> HandlerResult {
    let number = version_number(&number)?;
    let filter = DeletedFilter::of(params.is_on("deleted"), false);
    let with_guid = accepts_unknown_members(&headers);
    let response = store.query_or_parse(params.needs_parsing(), move |state| {
        let version = find(state, &raw, number, filter)?;
        version_json(state, version, &params, with_guid)
    });
    Ok(response.await?.into())
}

pub(crate) async fn text(
    State(store): State<Store>,
    Path((raw, number)): Path<(String, String)>,
    Query(params): Parameters,
) -> Result<Response, RegistryError> {
    let number = version_number(&number)?;
    let filter = DeletedFilter::of(params.is_on("deleted"), false);
    let text = store.query_or_parse(params.format().is_some(), move |state| {
        let version = find(state, &raw, number, filter)?;
        match params.format() {
            Some(format) => formatted(
                state,
                subject::context_of(&version.subject),
                &version.content,
                format,
            ),
            None => Ok(version.content.schema.to_string()),
        }
    });
    Ok(([(header::CONTENT_TYPE, MEDIA_TYPES[0])], text.await?).into_response())
}

pub(crate) async fn referenced_by(
    State(store): State<Store>,
    Path((raw, number)): Path<(String, String)>,
    Query(params): Parameters,
) -> HandlerResult {
    let number = version_number(&number)?;
    let filter = DeletedFilter::of(params.is_on("deleted"), false);
    let ids = store.query(|state| {
        let version = find(state, &raw, number, DeletedFilter::WithDeleted)?;
        let schemas = state.referenced_by(&version.subject, version.version, filter);
        Ok(params.page(schemas.into_iter().map(|(_, id)| id)))
    });
    reply(&ids.await?)
}

pub(crate) async fn with_metadata(
    State(store): State<Store>,
    Path(raw): Path<String>,
    Query(params): Parameters,
) -> HandlerResult {
    let all = |name: &str| {
        let values = params.iter().filter(|(known, _)| known == name);
        values.map(|(_, value)| value.clone()).collect::<Vec<_>>()
    };
    let requested: BTreeMap<String, String> = all("key").into_iter().zip(all("value")).collect_map();
    let filter = DeletedFilter::of(params.is_on("deleted"), false);
    let response = store.query_or_parse(params.needs_parsing(), move |state| {
        let subject = state.resolve_alias(&raw);
        let has_all = |version: &&Arc<Version>| {
            let metadata = version.content.metadata.as_ref();
            let properties = metadata.and_then(|metadata| metadata.properties.as_ref());
            properties.is_some_and(|has| requested.iter().all(|(name, value)| has.get(name) == Some(value)))
        };
        let found = state.versions(&subject, filter).rev().find(has_all);
        let version = found.ok_or_else(|| missing(state, &subject, filter, RegistryError::SchemaNotFound))?;
        version_json(state, version, &params, true)
    });
    Ok(response.await?.into())
}

pub(crate) async fn look_up(
    State(store): State<Store>,
    Path(raw): Path<String>,
    Query(params): Parameters,
    headers: HeaderMap,
    request_body: Bytes,
) -> HandlerResult {
    let (candidate, tagging): (SchemaCandidate, Tagging) = (body(&request_body)?, body(&request_body)?);
    let normalise = params.is_on("normalize");
    let filter = DeletedFilter::of(params.is_on("deleted"), false);
    let with_guid = accepts_unknown_members(&headers);
    let response = store.query_blocking(move |state| {
        let subject = state.resolve_alias(&raw);
        let candidate = tagging.apply(state, &subject, candidate.clone())?;
        let mut found = None;
        for (index, scope) in state.scopes_of(&subject).enumerate() {
            found = match registry::look_up(state, &scope, &candidate, normalise, filter) {
                // Another context may be unable to resolve the subject.
                Err(_) if index > 0 => None,
                found => found?,
            };
            if found.is_some() {
                break;
            }
        }
        match found {
            Some(version) => version_json(state, &version, &params, with_guid),
            None => Err(missing(state, &subject, filter, RegistryError::SchemaNotFound)),
        }
    });
    Ok(response.await?.into())
}

pub(crate) async fn register(
    State(store): State<Store>,
    Path(raw): Path<String>,
    Query(params): Parameters,
    headers: HeaderMap,
    request_body: Bytes,
) -> HandlerResult {
    let (candidate, tagging): (SchemaCandidate, Tagging) = (body(&request_body)?, body(&request_body)?);
    let has_tags = !tagging.is_empty();
    let (normalise, force) = (params.is_on("normalize"), params.is_on("force"));
    // Producers register their schemas at each start. Most exist already, and need no write.
    let is_plain = candidate.id.is_none() && candidate.version.is_none() && !has_tags;
    if is_plain && candidate.schema.is_some() && candidate.metadata.is_none() && candidate.rule_set.is_none()
    {
        let (raw, request_body) = (raw.clone(), candidate.clone());
        let known = store.query_blocking(move |state| {
            let subject = state.resolve_alias(&raw);
            let config = state.config_for(Some(&subject));
            let adds =
                config.metadata().iter().any(Option::is_some) || config.rules().iter().any(Option::is_some);
            if adds {
                return Ok(None);
            }
            registry::look_up(state, &subject, &request_body, normalise, DeletedFilter::Present)
        });
        // Registering will report errors of the schema.
        if let Ok(Some(version)) = known.await {
            return registration_response(&version, Some(&candidate), &headers);
        }
    }
    let requested = candidate.clone();
    let version = store.change_for(Some(request_body.len()), move |state| {
        let subject = state.resolve_alias(&raw);
        tagging.register(state, &subject, requested.clone(), normalise, force)
    });
    let version = version.await?;
    registration_response(&version, (!has_tags).then_some(&candidate), &headers)
}

/// Registers a copy of a version with other tags.
pub(crate) async fn retag(
    State(store): State<Store>,
    Path((raw, number)): Path<(String, String)>,
    request_body: Bytes,
) -> HandlerResult {
    let (number, request): (_, Retagging) = (version_number(&number)?, body(&request_body)?);
    let version = store.change_for(Some(request_body.len()), move |state| {
        let subject = state.resolve_alias(&raw);
        let candidate = request.of(
            state,
            &subject,
            find(state, &raw, number, DeletedFilter::Present)?,
        )?;
        registry::register(state, &subject, candidate, false, false)
    });
    let version = version.await?;
    registration_response(&version, None, &HeaderMap::new())
}

/// Clients assume that the id stands for the text that they sent, unless the response has another one. So the response
/// has the schema only if the registry added something. `request_body` is `None` if it has changed the text.
fn registration_response(
    version: &Version,
    request_body: Option<&SchemaCandidate>,
    headers: &HeaderMap,
) -> HandlerResult {
    if !accepts_unknown_members(headers) {
        return Ok(json!({ "id": version.id }).into());
    }
    let kept = &version.content;
    if let Some(request_body) = request_body
        && kept.metadata.as_deref() == request_body.metadata.as_ref()
        && kept.rule_set.as_deref() == request_body.rule_set.as_ref()
    {
        let guid = version.guid.to_string();
        return Ok(json!({ "id": version.id, "version": version.version, "guid": guid }).into());
    }
    let mut members = describe_version(version, true)?;
    members.remove("subject");
    Ok(Value::Object(members).into())
}

pub(crate) async fn delete(
    State(store): State<Store>,
    Path(raw): Path<String>,
    Query(params): Parameters,
) -> HandlerResult {
    let permanent = params.is_on("permanent");
    let deleted =
        store.change(move |state| registry::delete_subject(state, &state.resolve_alias(&raw), permanent));
    reply(&deleted.await?)
}

pub(crate) async fn delete_version(
    State(store): State<Store>,
    Path((raw, number)): Path<(String, String)>,
    Query(params): Parameters,
) -> HandlerResult {
    let number = version_number(&number)?;
    let permanent = params.is_on("permanent");
    let deleted = store
        .change(move |state| registry::delete_version(state, &state.resolve_alias(&raw), number, permanent));
    reply(&deleted.await?)
}

pub(crate) async fn check_all(
    State(store): State<Store>,
    Path(raw): Path<String>,
    Query(params): Parameters,
    request_body: Bytes,
) -> HandlerResult {
    check(&store, raw, None, &params, &request_body).await
}

pub(crate) async fn check_one(
    State(store): State<Store>,
    Path((raw, number)): Path<(String, String)>,
    Query(params): Parameters,
    request_body: Bytes,
) -> HandlerResult {
    check(
        &store,
        raw,
        Some(version_number(&number)?),
        &params,
        &request_body,
    )
    .await
}

async fn check(
    store: &Store,
    raw: String,
    number: Option<i32>,
    params: &[(String, String)],
    request_body: &Bytes,
) -> HandlerResult {
    let (candidate, tagging): (SchemaCandidate, Tagging) = (body(request_body)?, body(request_body)?);
    let (normalise, verbose) = (params.is_on("normalize"), params.is_on("verbose"));
    let complaints = store.query_blocking(move |state| {
        let subject = state.resolve_alias(&raw);
        let against = match number {
            None => state
                .versions(&subject, DeletedFilter::Present)
                .cloned()
                .collect(),
            Some(number) => match state.version(&subject, number, DeletedFilter::Present) {
                Some(version) => vec![Arc::clone(version)],
                None if number < 0 => Vec::new(),
                None => return Err(RegistryError::VersionNotFound(number)),
            },
        };
        let candidate = tagging.apply(state, &subject, candidate.clone())?;
        registry::check(state, &subject, &candidate, normalise, &against)
    });
    let complaints = match complaints.await {
        Err(RegistryError::InvalidSchema(problem)) if verbose => vec![problem],
        complaints => complaints?,
    };
    let mut response = json!({ "is_compatible": complaints.is_empty() });
    if verbose {
        response["messages"] = json!(complaints);
    }
    Ok(response.into())
}
