//! The console: web pages on the admin port, and the HTTP API behind them.
//!
//! It connects to the cluster like any client. `access` authenticates visitors, and connects with the rights of each,
//! so the brokers decide what is allowed. `api` serves `/api/v1`, which `openapi.json` describes, and `files` serves
//! the pages in `page/`. `sign_on` lets an identity provider authenticate visitors. This crate uses Kafka's protocol and
//! does not depend on the broker.

mod access;
mod api;
mod config;
mod cookies;
mod failure;
mod files;
mod request;
mod sign_on;
#[cfg(test)]
mod texts;

use axum::middleware::{from_fn_with_state, map_response};
use axum::{Extension, Router};
pub use config::{AccessPolicy, AnonymousWriters, ClusterOptions, OptionsFactory, Parts};
use klamm_registry::Schemas;
pub use sign_on::{ConsoleSessions, SessionConfig, SignOn, SignOnConfig};

/// The routes for `/` and `/api/v1`. Creating them costs almost nothing: the work begins with the first
/// visitor. The routes of `beside` are served too. With `sessions`, a session works on every broker, and the HTTP server needs
/// them as its [`SessionAuth`](klamm_http::SessionAuth). If they have single sign-on, no visitor has any rights without a login.
pub fn router(
    sessions: Option<ConsoleSessions>,
    policy: AccessPolicy,
    cluster_options: ClusterOptions,
    beside: Router,
) -> Router {
    let sign_on = sessions.as_ref().and_then(ConsoleSessions::sign_on).cloned();
    let schemas = cluster_options.registry.clone().map(Schemas::of);
    let parts = cluster_options.parts.clone();
    let access = access::Access::new(policy, cluster_options, sign_on.clone(), sessions);
    let api = api::router(schemas, parts).layer(from_fn_with_state(access.clone(), access::admit));
    let api = api.layer(Extension(api::AdminRoutes::new(beside.clone())));
    let api = match sign_on {
        Some(sign_on) => api.layer(Extension(sign_on.clone())).merge(sign_on.router()),
        None => api,
    };
    Router::new()
        .merge(api)
        .merge(access::router().with_state(access))
        .merge(files::router())
        .layer(map_response(files::guard))
        .merge(beside)
}
