//! `/schemas`: schemas by id, independent of subjects.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use klamm_protocol::CollectMap;
use serde_json::{Map, Value, json};

use super::request::{Parameters, QueryParams, accepts_unknown_members};
use super::response::{
    HandlerResult, JsonBody, MEDIA_TYPES, describe, describe_version, reply, reply_within,
};
use crate::error::RegistryError;
use crate::model::{Guid, SchemaContent, Version};
use crate::registry::parse_stored;
use crate::state::{self, DeletedFilter};
use crate::store::Store;
use crate::{subject, tags};

/// The most versions in one response to `/schemas`.
const LISTED_MAX: usize = 1000;

/// A response to `/schemas` ends with the version that makes it longer than this.
const LISTED_BYTES: usize = 16 << 20;

pub(crate) async fn types() -> HandlerResult {
    Ok(json!(["JSON", "PROTOBUF", "AVRO"]).into())
}

pub(crate) async fn all(State(store): State<Store>, Query(params): Parameters) -> HandlerResult {
    let listed = store.query(|state| {
        let filter = DeletedFilter::of(params.is_on("deleted"), false);
        let prefix = params.text("subjectPrefix").unwrap_or(subject::ANY_CONTEXT);
        let aliases = if params.is_on("aliases") {
            state.aliases(prefix)
        } else {
            BTreeMap::new()
        };
        let mut subjects = Vec::from_iter(state.with_prefix(prefix).into_iter().map(|subject| &**subject));
        if !aliases.is_empty() {
            subjects.extend(aliases.keys().map(String::as_str));
            subjects.sort_unstable();
            subjects.dedup();
        }
        let only_latest = params.is_on("latestOnly");
        let has_rule = |version: &&Arc<Version>| {
            let kind = params.text("ruleType").filter(|kind| !kind.is_empty());
            kind.is_none_or(|kind| {
                let rules = version.content.rule_set.iter();
                let rules =
                    rules.flat_map(|set| [&set.migration_rules, &set.domain_rules, &set.encoding_rules]);
                rules
                    .flatten()
                    .flatten()
                    .any(|rule| rule.r#type.as_deref() == Some(kind))
            })
        };
        let versions = subjects.into_iter().flat_map(|subject| {
            let all = state.versions(subject, filter);
            let skipped = if only_latest {
                all.count().saturating_sub(1)
            } else {
                0
            };
            state.versions(subject, filter).skip(skipped)
        });
        let page = params.page(versions.filter(has_rule));
        let page = Vec::from_iter(page.into_iter().take(LISTED_MAX).cloned());
        let aliases = aliases
            .iter()
            .map(|(subject, names)| (subject.clone(), json!(names)));
        Ok((page, aliases.collect_map()))
    });
    let (listed, aliases) = listed.await?;
    let described = listed.iter().map(|version| {
        let mut members = describe_version(version, true)?;
        members.extend(
            aliases
                .get(&*version.subject)
                .map(|names| ("aliases".to_owned(), names.clone())),
        );
        Ok(members)
    });
    reply_within(LISTED_BYTES, described)
}

/// Finds a schema by id, in the context that the parameters name.
async fn query_by_id<T: Send + 'static>(
    store: &Store,
    raw: &str,
    params: &[(String, String)],
    response: impl Fn(&state::State, &str, i32) -> Result<T, RegistryError> + Send + Sync + 'static,
) -> Result<T, RegistryError> {
    let id: i32 = raw.parse().map_err(|_| RegistryError::NoSuchPath)?;
    let (raw, subject) = (raw.to_owned(), params.text("subject").map(str::to_owned));
    let find = move |state: &state::State| {
        let subject = subject.as_deref().map(|subject| state.resolve_alias(subject));
        let context = state.context_with(id, subject.as_deref());
        let context = context.ok_or_else(|| RegistryError::IdNotFound(raw.clone()))?;
        response(state, &context, id)
    };
    store.query_or_parse(params.needs_parsing(), find).await
}

pub(crate) async fn by_id(
    State(store): State<Store>,
    Path(id): Path<String>,
    Query(params): Parameters,
    headers: HeaderMap,
) -> HandlerResult {
    let with_guid = accepts_unknown_members(&headers);
    let id_params = params.clone();
    let response = query_by_id(&store, &id, &id_params, move |state, context, id| {
        let content = state.content(context, id).ok_or(RegistryError::SchemaNotFound)?;
        let mut members = describe(content, with_guid)?;
        apply_format_params(&mut members, state, context, content, &params)?;
        if params.is_on("fetchMaxId") {
            members.insert("maxId".to_owned(), state.max_id(context).into());
        }
        Ok(Value::Object(members))
    });
    Ok(response.await?.into())
}

/// Applies `format`, `referenceFormat` and `findTags` to the description of a schema.
pub(crate) fn apply_format_params(
    members: &mut Map<String, Value>,
    state: &state::State,
    context: &str,
    content: &SchemaContent,
    params: &[(String, String)],
) -> Result<(), RegistryError> {
    let scope = subject::join(context, "");
    if let Some(format) = params.format() {
        members.insert(
            "schema".to_owned(),
            formatted(state, context, content, format)?.into(),
        );
    }
    if params.text("referenceFormat") == Some("qualified") && !content.references.is_empty() {
        let mut references = content.references.clone();
        for reference in &mut references {
            reference.subject = subject::resolve_reference(&scope, &reference.subject);
        }
        members.insert("references".to_owned(), json!(references));
    }
    let requested_tags = params.tags();
    if !requested_tags.is_empty() {
        let found = parse_stored(state, &scope, content).and_then(|parsed| tags::find(&parsed));
        let mut found = found.map_err(RegistryError::InvalidSchema)?;
        found.retain(|one| {
            requested_tags.contains(&"*") || one.tags.iter().any(|tag| requested_tags.contains(&tag.as_str()))
        });
        if !found.is_empty() {
            members.insert("schemaTags".to_owned(), json!(found));
        }
    }
    Ok(())
}

/// A schema in another format than the stored one.
pub(crate) fn formatted(
    state: &state::State,
    context: &str,
    content: &SchemaContent,
    format: &str,
) -> Result<String, RegistryError> {
    let parsed =
        parse_stored(state, &subject::join(context, ""), content).map_err(RegistryError::InvalidSchema)?;
    Ok(parsed.formatted(format))
}

pub(crate) async fn text_by_id(
    State(store): State<Store>,
    Path(id): Path<String>,
    Query(params): Parameters,
) -> Result<Response, RegistryError> {
    let id_params = params.clone();
    let text = query_by_id(&store, &id, &id_params, move |state, context, id| {
        let content = state.content(context, id).ok_or(RegistryError::SchemaNotFound)?;
        match params.format() {
            Some(format) => formatted(state, context, content, format),
            None => Ok(content.schema.to_string()),
        }
    });
    Ok(([(header::CONTENT_TYPE, MEDIA_TYPES[0])], text.await?).into_response())
}

/// The versions with an id, filtered by the parameters.
async fn versions(
    store: &Store,
    id: &str,
    params: &[(String, String)],
) -> Result<Vec<(Arc<str>, i32)>, RegistryError> {
    let filter = DeletedFilter::of(params.is_on("deleted"), false);
    let found = query_by_id(store, id, params, move |state, context, id| {
        let versions = state
            .versions_of(context, id)
            .filter(|version| filter.includes(version.deleted));
        Ok(versions
            .map(|version| (Arc::clone(&version.subject), version.version))
            .collect())
    });
    found.await.map_err(|error| match error {
        RegistryError::IdNotFound(_) => RegistryError::SchemaNotFound,
        error => error,
    })
}

pub(crate) async fn subjects_by_id(
    State(store): State<Store>,
    Path(id): Path<String>,
    Query(params): Parameters,
) -> HandlerResult {
    let mut subjects: Vec<_> = versions(&store, &id, &params)
        .await?
        .into_iter()
        .map(|(subject, _)| subject)
        .collect();
    subjects.sort();
    subjects.dedup();
    reply(&params.page(subjects))
}

pub(crate) async fn versions_by_id(
    State(store): State<Store>,
    Path(id): Path<String>,
    Query(params): Parameters,
) -> HandlerResult {
    let versions = versions(&store, &id, &params).await?.into_iter();
    let versions = versions.map(|(subject, version)| json!({ "subject": &*subject, "version": version }));
    reply(&params.page(versions))
}

pub(crate) async fn by_guid(
    State(store): State<Store>,
    Path(raw): Path<String>,
    Query(params): Parameters,
) -> HandlerResult {
    let guid = Guid::parse(&raw).ok_or_else(|| RegistryError::IdNotFound(raw.clone()))?;
    let not_found = move || RegistryError::IdNotFound(raw.clone());
    let response = store.query_or_parse(params.needs_parsing(), move |state| {
        let mut found = state.contexts().filter_map(|context| {
            let id = state.id_of(context, guid)?;
            Some((context, state.content(context, id)?))
        });
        let (context, content) = found.next().ok_or_else(&not_found)?;
        let mut members = describe(content, true)?;
        apply_format_params(&mut members, state, context, content, &params)?;
        Ok(Value::Object(members))
    });
    Ok(response.await?.into())
}

pub(crate) async fn ids_by_guid(State(store): State<Store>, Path(raw): Path<String>) -> HandlerResult {
    let guid = Guid::parse(&raw).ok_or_else(|| RegistryError::IdNotFound(raw.clone()))?;
    let response = store.query(|state| {
        let ids = state.contexts().filter_map(|context| {
            let id = state.id_of(context, guid)?;
            Some(json!({ "context": context, "id": id }))
        });
        Ok(ids.collect::<Vec<_>>())
    });
    let ids = response.await?;
    Ok(JsonBody::from(Value::Array(ids)))
}
