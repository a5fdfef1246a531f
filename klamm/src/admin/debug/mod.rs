//! `/debug`: what `klamm doctor --bundle` collects from each node, beside its health and its metrics.
//!
//! `/debug/node` has the version and the settings, `/debug/metadata` the metadata as this node knows it, and `/debug/leaders`
//! the latest changes of leaders. They are for people, and their form may change. None has a secret or a record.

mod leaders;
mod metadata;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use klamm_broker::config::{Source, visible_settings};
use klamm_broker::server::Observer;
use klamm_cli::iso;
use klamm_security::acl::{CLUSTER, ResourceType};
use klamm_security::redact;
use klamm_support::clock::unix_ms;
use serde_json::{Map, json};

use self::leaders::LeaderLog;
use super::viewer::Viewers;
use crate::version::VERSION_AND_BUILD;

#[derive(Clone)]
struct DebugState {
    observer: Observer,
    viewers: Viewers,
    leaders: Arc<LeaderLog>,
    started_ms: i64,
}

/// The routes. The changes of leaders are noted until they are dropped.
pub(super) fn router(observer: Observer, viewers: Viewers) -> Router {
    let state = DebugState {
        leaders: Arc::new(LeaderLog::start(observer.clone())),
        observer,
        viewers: viewers.clone(),
        started_ms: unix_ms(),
    };
    Router::new()
        .route("/debug/node", get(get_node))
        .route("/debug/metadata", get(get_metadata))
        .route("/debug/leaders", get(get_leaders))
        .route_layer(from_fn_with_state(viewers, authorize))
        .with_state(state)
}

async fn authorize(State(viewers): State<Viewers>, request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    if viewers.sees_names(&head) && viewers.sees_settings(&head, (ResourceType::Cluster, CLUSTER)) {
        return next.run(Request::from_parts(head, body)).await;
    }
    let sentence = "this needs the rights DESCRIBE and DESCRIBE_CONFIGS on the cluster";
    (StatusCode::FORBIDDEN, Json(json!({ "error": sentence }))).into_response()
}

async fn get_node(State(state): State<DebugState>) -> Response {
    let config = state.observer.standing().0;
    let settings = visible_settings(&config.values).into_iter().map(|setting| {
        let value = setting.value.as_deref();
        let value = value.map_or(redact::HIDDEN.into(), |value| {
            redact::setting(&setting.name, value)
        });
        let source = match setting.source {
            Source::Broker => "dynamic, for this broker",
            Source::BrokerDefault => "dynamic, for all brokers",
            _ => "static",
        };
        (setting.name.clone(), json!({ "value": value, "source": source }))
    });
    let system = rustix::system::uname();
    let node = json!({
        "node": config.node_id,
        "is_broker": config.cluster.is_broker,
        "version": VERSION_AND_BUILD,
        "started": iso(state.started_ms),
        "clock": iso(unix_ms()),
        "host": system.nodename().to_string_lossy(),
        "system": format!("{} {} {}", std::env::consts::OS, system.release().to_string_lossy(), std::env::consts::ARCH),
        "cores": std::thread::available_parallelism().ok(),
        "settings": Map::from_iter(settings),
    });
    (
        [(header::CONTENT_TYPE, "application/json")],
        format!("{node:#}\n"),
    )
        .into_response()
}

async fn get_metadata(State(state): State<DebugState>, head: Parts) -> Response {
    // The text of a large cluster has millions of bytes.
    let write = move || {
        let sees_settings = |kind, name: &str| state.viewers.sees_settings(&head, (kind, name));
        metadata::MetadataText {
            image: &state.observer.image(),
            sees_settings: &sees_settings,
        }
        .to_string()
    };
    let text = tokio::task::spawn_blocking(write).await;
    text.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
        .into_response()
}

async fn get_leaders(State(state): State<DebugState>) -> String {
    state.leaders.text(state.started_ms)
}
