//! `/api/v1`: its routes, which `openapi.json` describes.

mod audit;
mod cluster;
mod connectors;
mod dates;
mod decoders;
mod decoding;
mod display;
mod filter;
mod groups;
mod health;
mod live_brokers;
mod markers;
mod merge;
mod open_transactions;
mod operations;
mod page;
mod parts;
mod pipeline;
mod reader;
mod records;
mod replicas;
mod row;
mod schemas;
mod sessions;
mod settings;
mod state;
mod topics;
mod traffic;
mod transactions;
mod users;
mod window_key;

use std::sync::Arc;

use axum::http::header;
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post, put};
use axum::{Extension, Router};
use klamm_registry::Schemas;
use tokio::sync::Semaphore;

pub(crate) use self::pipeline::accounts::AdminRoutes;
use self::state::ApiState;
use crate::config::Parts;

/// The description of this API.
const OPENAPI: &str = include_str!("../../openapi.json");

/// How many requests read records at once. Each occupies a thread, perhaps for seconds.
const READERS_MAX: usize = 2;

/// Every path with its methods.
fn routes() -> Vec<(&'static str, MethodRouter<ApiState>)> {
    vec![
        ("/api/v1/openapi.json", get(describe)),
        ("/api/v1/cluster", get(cluster::show)),
        ("/api/v1/traffic", get(traffic::show)),
        ("/api/v1/pipeline", get(pipeline::show)),
        ("/api/v1/pipeline/rates", get(pipeline::rates::show)),
        ("/api/v1/quorum", get(cluster::quorum)),
        ("/api/v1/replicas", get(replicas::show)),
        ("/api/v1/operations", get(operations::show)),
        (
            "/api/v1/operations/quotas",
            put(operations::set_quota).delete(operations::remove_quota),
        ),
        (
            "/api/v1/operations/reassignments",
            post(operations::reassign).delete(operations::cancel),
        ),
        ("/api/v1/operations/backup", post(operations::back_up)),
        ("/api/v1/disks", get(replicas::disks)),
        ("/api/v1/brokers/{id}/settings", get(settings::of_broker)),
        ("/api/v1/topics", get(topics::list).post(topics::create)),
        ("/api/v1/topics/{topic}", get(topics::show).delete(topics::delete)),
        (
            "/api/v1/topics/{topic}/settings",
            get(settings::of_topic).patch(settings::change_topic),
        ),
        (
            "/api/v1/topics/{topic}/records",
            get(records::read).post(records::produce).delete(topics::empty),
        ),
        ("/api/v1/topics/{topic}/partitions", post(topics::add_partitions)),
        ("/api/v1/topics/{topic}/groups", get(groups::of_topic)),
        ("/api/v1/groups", get(groups::list)),
        ("/api/v1/groups/{group}", get(groups::show).delete(groups::delete)),
        (
            "/api/v1/groups/{group}/reset",
            get(groups::plan_reset).post(groups::reset),
        ),
        ("/api/v1/transactions", get(open_transactions::list)),
        ("/api/v1/transactions/abort", post(open_transactions::abort)),
        ("/api/v1/schemas", get(schemas::list)),
        (
            "/api/v1/schemas/{subject}",
            get(schemas::show)
                .post(schemas::register)
                .patch(schemas::change)
                .delete(schemas::delete),
        ),
        ("/api/v1/sessions", get(sessions::list)),
        ("/api/v1/sessions/{user}", axum::routing::delete(sessions::end)),
        ("/api/v1/users", get(users::list)),
        ("/api/v1/users/{user}", put(users::set).delete(users::delete)),
        (
            "/api/v1/rules",
            get(users::rules).post(users::add_rule).delete(users::delete_rule),
        ),
        (
            "/api/v1/connectors",
            get(parts::connectors).post(connectors::create),
        ),
        (
            "/api/v1/connectors/{connector}",
            get(parts::connector)
                .put(parts::configure)
                .post(parts::order)
                .delete(parts::delete),
        ),
        ("/api/v1/connector-plugins", get(parts::plugins)),
        ("/api/v1/connector-plugins/{class}", get(parts::plugin)),
        ("/api/v1/queries", get(parts::queries)),
        ("/api/v1/sql", post(parts::run)),
        ("/api/v1/sql/rows", post(parts::select)),
    ]
}

/// The API, with schemas if there is a registry, and with the platform services on this broker.
pub(crate) fn router(schemas: Option<Schemas>, parts: Parts) -> Router {
    let routes = routes().into_iter();
    let router = routes.fold(Router::new(), |router, (path, methods)| {
        router.route(path, state::for_visitor(methods))
    });
    let router = router.route_layer(from_fn(audit::log_changes));
    let router = router.layer(Extension(markers::MarkerCache::default()));
    let router = router.layer(Extension(pipeline::rates::RateSamples::default()));
    let readers = Arc::new(Semaphore::new(READERS_MAX));
    router.with_state(ApiState {
        readers,
        schemas,
        parts,
    })
}

async fn describe() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI).into_response()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use axum::body::Body;
    use axum::extract::Request;
    use serde_json::Value;
    use tower::ServiceExt;

    use super::*;

    /// The router lists a path's methods when it refuses another one.
    #[tokio::test]
    async fn the_description_has_the_routes_and_methods_that_are_served() {
        let described: Value = serde_json::from_str(OPENAPI).unwrap();
        let described = described["paths"].as_object().unwrap().iter();
        let described = described.filter(|(path, _)| *path != "/api/v1/session");
        let described: BTreeMap<String, BTreeSet<String>> = described
            .map(|(path, methods)| {
                let methods = methods.as_object().unwrap().keys();
                let methods = methods
                    .filter(|name| *name != "parameters")
                    .map(|name| name.to_uppercase());
                (path.clone(), methods.collect())
            })
            .collect();
        let mut served = BTreeMap::new();
        for (path, _) in routes() {
            let request = Request::builder()
                .method("TRACE")
                .uri(path.replace(['{', '}'], "x"));
            let response = router(None, Parts::default())
                .oneshot(request.body(Body::empty()).unwrap())
                .await
                .unwrap();
            let allowed = response.headers()[header::ALLOW].to_str().unwrap().split(',');
            let allowed = allowed.filter(|name| *name != "HEAD").map(str::to_owned);
            served.insert(path.to_owned(), allowed.collect());
        }
        assert_eq!(described, served);
    }
}
