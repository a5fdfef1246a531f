//! The console: web pages on the admin port, and the HTTP API behind them.
//!
//! It connects to the cluster like any client. `access` authenticates visitors, and connects with the rights of each,
//! so the brokers decide what is allowed. `api` answers `/api/v1`, which `openapi.json` describes, and `files` serves
//! the pages in `page/`. This crate uses Kafka's protocol and does not depend on the broker.

mod access;
mod api;
mod failure;
mod files;
#[cfg(test)]
mod texts;
mod ways;

use axum::Router;
use axum::middleware::{from_fn_with_state, map_response};
use klamm_registry::Schemas;

pub use access::SignedIn;
pub use ways::{Admission, Parts, Way, Ways, Writers};

/// The routes for `/` and `/api/v1`. Creating them costs almost nothing: the work begins with the first
/// visitor. The routes of `beside` are served too, and receive the signed-in user ([`SignedIn`]).
pub fn router(ways: Ways, beside: Router) -> Router {
    router_for(Admission::default(), ways, beside)
}

/// The same with other rules for visitors than the usual ones.
pub fn router_for(admission: Admission, ways: Ways, beside: Router) -> Router {
    let schemas = ways.registry.clone().map(Schemas::of);
    let parts = ways.parts.clone();
    let access = access::Access::new(admission, ways);
    let api = api::router(schemas, parts).layer(from_fn_with_state(access.clone(), access::admit));
    let beside = beside.layer(from_fn_with_state(access.clone(), access::introduce));
    Router::new()
        .merge(api)
        .merge(access::router().with_state(access))
        .merge(files::router())
        .layer(map_response(files::guard))
        .merge(beside)
}
