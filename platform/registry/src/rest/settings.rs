//! `/config`, `/mode`, `/contexts` and `/v1/metadata`: the registry's settings, and its version.

use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use klamm_formats::json::Json;
use serde_json::{Value, json};

use super::request::{Parameters, QueryParams, body};
use super::response::{HandlerResult, reply};
use crate::config::LEVEL;
use crate::error::RegistryError;
use crate::record::{Config, Mode};
use crate::store::Store;
use crate::{registry, subject};

/// The subject or context in a path; `None` for all.
fn scope(raw: Option<Path<String>>) -> Option<String> {
    let scope = raw.map(|Path(raw)| subject::normalise(&raw));
    scope.filter(|scope| !scope.is_empty())
}

pub(crate) async fn config(
    State(store): State<Store>,
    raw: Option<Path<String>>,
    Query(params): Parameters,
) -> HandlerResult {
    let scope = scope(raw);
    let config = store.query(|state| match (state.config(scope.as_deref()), &scope) {
        _ if params.is_on("defaultToGlobal") => Ok(state.config_for(scope.as_deref())),
        (Some(config), _) => Ok(config.clone()),
        (None, None) => Ok(state.config_for(None)),
        (None, Some(subject)) => Err(RegistryError::NoConfig(subject.clone())),
    });
    reply(&with_level(config.await?))
}

/// Adds the default compatibility level if there is none: responses always include one.
fn with_level(mut config: Config) -> Config {
    let level = config.level_name().to_owned();
    config.0.insert(LEVEL.to_owned(), level.into());
    config
}

pub(crate) async fn put_config(
    State(store): State<Store>,
    raw: Option<Path<String>>,
    request_body: Bytes,
) -> HandlerResult {
    let change: Json = body(&request_body)?;
    let scope = scope(raw);
    let changed = store.change_for(Some(request_body.len()), move |state| {
        registry::change_config(state, scope.as_deref(), &change)
    });
    let mut changed = changed.await?;
    // The member has another name in requests than in responses.
    if let Some(level) = changed.0.remove(LEVEL) {
        changed.0.insert("compatibility".to_owned(), level);
    }
    reply(&changed)
}

pub(crate) async fn delete_config(State(store): State<Store>, raw: Option<Path<String>>) -> HandlerResult {
    let scope = scope(raw);
    let deleted = store.change(move |state| registry::delete_config(state, scope.as_deref()));
    reply(&with_level(deleted.await?))
}

pub(crate) async fn mode(
    State(store): State<Store>,
    raw: Option<Path<String>>,
    Query(params): Parameters,
) -> HandlerResult {
    let scope = scope(raw);
    let mode = store.query(|state| match (state.mode(scope.as_deref()), &scope) {
        (Some(mode), _) => Ok(mode),
        (None, Some(subject)) if !params.is_on("defaultToGlobal") => {
            Err(RegistryError::NoMode(subject.clone()))
        }
        _ => Ok(state.mode_for(scope.as_deref())),
    });
    Ok(json!({ "mode": mode.await? }).into())
}

pub(crate) async fn put_mode(
    State(store): State<Store>,
    raw: Option<Path<String>>,
    Query(params): Parameters,
    request_body: Bytes,
) -> HandlerResult {
    let request_body: Value = body(&request_body)?;
    let requested = request_body["mode"]
        .as_str()
        .unwrap_or_default()
        .to_ascii_uppercase();
    let mode: Mode = serde_json::from_value(requested.into()).map_err(|_| {
        RegistryError::InvalidMode("Invalid mode. Valid values are READWRITE, READONLY, IMPORT and FORWARD.")
    })?;
    let (scope, force) = (scope(raw), params.is_on("force"));
    let changed = store.change(move |state| registry::change_mode(state, scope.as_deref(), mode, force));
    changed.await?;
    Ok(json!({ "mode": mode }).into())
}

pub(crate) async fn delete_mode(
    State(store): State<Store>,
    raw: Option<Path<String>>,
    Query(params): Parameters,
) -> HandlerResult {
    let (scope, recursive) = (scope(raw), params.is_on("recursive"));
    let deleted = store.change(move |state| registry::delete_mode(state, scope.as_deref(), recursive));
    Ok(json!({ "mode": deleted.await? }).into())
}

pub(crate) async fn contexts(State(store): State<Store>, Query(params): Parameters) -> HandlerResult {
    let contexts = store.query(|state| {
        let prefix = params.text("contextPrefix").unwrap_or_default();
        let contexts = state.contexts().filter(|context| context.starts_with(prefix));
        Ok(params.page(contexts.map(str::to_owned)))
    });
    reply(&contexts.await?)
}

pub(crate) async fn delete_context(State(store): State<Store>, Path(raw): Path<String>) -> HandlerResult {
    let context = subject::context(&raw).map_err(RegistryError::BadRequest)?;
    store
        .change(move |state| registry::delete_context(state, &context))
        .await?;
    Ok(json!({}).into())
}

pub(crate) async fn cluster_id(State(store): State<Store>) -> HandlerResult {
    let id = store.cluster().await?.metadata().cluster_id.clone();
    let clusters = json!({
        "kafka-cluster": id.as_deref().unwrap_or_default(),
        "schema-registry-cluster": "schema-registry",
    });
    Ok(json!({ "scope": { "path": [], "clusters": clusters } }).into())
}

pub(crate) async fn server_version() -> HandlerResult {
    Ok(json!({ "version": env!("CARGO_PKG_VERSION"), "commitId": "" }).into())
}

/// Extensions of Confluent's registry name themselves here.
pub(crate) async fn deployment() -> HandlerResult {
    Ok(json!({ "attributes": [] }).into())
}
