//! The REST interface of Confluent's registry: paths, parameters and responses. `registry` makes the decisions.

mod context;
mod request;
mod response;
pub(crate) mod rights;
mod schemas;
mod settings;
mod subjects;

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde_json::json;
use tower::util::MapRequest;

use self::response::{HandlerResult, MEDIA_TYPES};
use crate::store::Store;

/// All paths. They check the permissions of a request's account.
pub(crate) fn router(store: Store) -> Router {
    let router = Router::new()
        .route("/", get(empty).post(empty))
        .route("/schemas", get(schemas::all))
        .route("/schemas/types", get(schemas::types))
        .route("/schemas/ids/{id}", get(schemas::by_id))
        .route("/schemas/ids/{id}/schema", get(schemas::text_by_id))
        .route("/schemas/ids/{id}/subjects", get(schemas::subjects_by_id))
        .route("/schemas/ids/{id}/versions", get(schemas::versions_by_id))
        .route("/schemas/guids/{guid}", get(schemas::by_guid))
        .route("/schemas/guids/{guid}/ids", get(schemas::ids_by_guid))
        .route("/subjects", get(subjects::all))
        .route(
            "/subjects/{subject}",
            post(subjects::look_up).delete(subjects::delete),
        )
        .route("/subjects/{subject}/metadata", get(subjects::with_metadata))
        .route(
            "/subjects/{subject}/versions",
            get(subjects::versions).post(subjects::register),
        )
        .route(
            "/subjects/{subject}/versions/{version}",
            get(subjects::version).delete(subjects::delete_version),
        )
        .route(
            "/subjects/{subject}/versions/{version}/schema",
            get(subjects::text),
        )
        .route(
            "/subjects/{subject}/versions/{version}/tags",
            post(subjects::retag),
        )
        .route(
            "/subjects/{subject}/versions/{version}/referencedby",
            get(subjects::referenced_by),
        )
        .route(
            "/compatibility/subjects/{subject}/versions",
            post(subjects::check_all),
        )
        .route(
            "/compatibility/subjects/{subject}/versions/{version}",
            post(subjects::check_one),
        )
        .route(
            "/config",
            get(settings::config)
                .put(settings::put_config)
                .delete(settings::delete_config),
        )
        .route(
            "/config/{subject}",
            get(settings::config)
                .put(settings::put_config)
                .delete(settings::delete_config),
        )
        .route(
            "/mode",
            get(settings::mode)
                .put(settings::put_mode)
                .delete(settings::delete_mode),
        )
        .route(
            "/mode/{subject}",
            get(settings::mode)
                .put(settings::put_mode)
                .delete(settings::delete_mode),
        )
        .route("/contexts", get(settings::contexts))
        .route(
            "/contexts/{context}",
            axum::routing::delete(settings::delete_context),
        )
        .route("/v1/metadata/id", get(settings::cluster_id))
        .route("/v1/metadata/version", get(settings::server_version))
        .route("/v1/metadata/deployment", get(settings::deployment))
        .with_state(store.clone())
        .fallback(no_such_path);
    let router = router.layer(middleware::from_fn_with_state(store, rights::check));
    let router = router.layer(middleware::from_fn(negotiate));
    // Must run before the router looks up the path.
    Router::new().fallback_service(MapRequest::new(router, context::into_subject))
}

/// Serializers request associations first, and name the subject after the topic if that is 404. Confluent's registry
/// responds so with `associations.enable=false`.
async fn no_such_path(uri: Uri) -> Response {
    let message = match uri.path().starts_with("/associations") {
        true => {
            "Associations are not supported, as with associations.enable=false: name the subject TOPIC-key or TOPIC-value"
        }
        false => "HTTP 404 Not Found",
    };
    refuse(StatusCode::NOT_FOUND, message)
}

async fn empty() -> HandlerResult {
    Ok(json!({}).into())
}

/// An error in the registry's format.
pub(crate) fn refuse(status: StatusCode, message: &str) -> Response {
    let body = json!({ "error_code": status.as_u16(), "message": message });
    (status, [(header::CONTENT_TYPE, MEDIA_TYPES[0])], body.to_string()).into_response()
}

/// Refuses unsupported media types, and sets the one that the client prefers.
async fn negotiate(request: Request, next: Next) -> Response {
    let has_body = matches!(*request.method(), Method::POST | Method::PUT);
    if has_body && !is_readable(request.headers().get(header::CONTENT_TYPE)) {
        return refuse(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "HTTP 415 Unsupported Media Type",
        );
    }
    let Some(kind) = preferred_media_type(request.headers()) else {
        return refuse(StatusCode::NOT_ACCEPTABLE, "HTTP 406 Not Acceptable");
    };
    let mut response = next.run(request).await;
    // The router's own errors are converted by an outer layer.
    let is_ours = |kind: &HeaderValue| kind.as_bytes().starts_with(b"application/");
    if response.headers().get(header::CONTENT_TYPE).is_some_and(is_ours) {
        let kind = HeaderValue::from_static(kind);
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
    }
    response
}

fn is_readable(kind: Option<&HeaderValue>) -> bool {
    let Some(kind) = kind.and_then(|kind| kind.to_str().ok()) else {
        return true;
    };
    let kind = kind
        .split(';')
        .next()
        .unwrap_or_default()
        .trim()
        .to_ascii_lowercase();
    kind.is_empty() || kind == "application/octet-stream" || MEDIA_TYPES.contains(&kind.as_str())
}

/// The supported media type that the client prefers.
fn preferred_media_type(headers: &HeaderMap) -> Option<&'static str> {
    let mut liked: Vec<(f32, &'static str)> = Vec::new();
    let mut has_asked = false;
    for accept in headers.get_all(header::ACCEPT) {
        for media_range in accept.to_str().unwrap_or_default().split(',') {
            let mut parts = media_range.split(';').map(str::trim);
            let kind = parts.next().unwrap_or_default().to_ascii_lowercase();
            if kind.is_empty() {
                continue;
            }
            has_asked = true;
            let weight = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok());
            let weight = weight.unwrap_or(1.0);
            let fitting = MEDIA_TYPES
                .into_iter()
                .find(|known| kind == *known || kind.starts_with("*/") || kind == "application/*");
            liked.extend(fitting.filter(|_| weight > 0.0).map(|known| (weight, known)));
        }
    }
    if !has_asked {
        return Some(MEDIA_TYPES[0]);
    }
    // Among equally preferred types, the first one.
    let best = liked
        .into_iter()
        .reduce(|best, next| if next.0 > best.0 { next } else { best });
    best.map(|(_, kind)| kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_chooses_the_media_type() {
        let preferred_media_type = |accept: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, HeaderValue::from_static(accept));
            preferred_media_type(&headers)
        };
        assert_eq!(preferred_media_type("*/*"), Some(MEDIA_TYPES[0]));
        assert_eq!(preferred_media_type("application/json"), Some("application/json"));
        assert_eq!(
            preferred_media_type("application/json; q=0.5, application/vnd.schemaregistry+json;q=0.9"),
            Some(MEDIA_TYPES[1])
        );
        assert_eq!(
            preferred_media_type("text/html, image/gif, *; q=.2, */*; q=.2"),
            Some(MEDIA_TYPES[0])
        );
        assert_eq!(preferred_media_type("text/html"), None);
        assert!(is_readable(Some(&HeaderValue::from_static(
            "application/JSON; charset=utf-8"
        ))));
        assert!(!is_readable(Some(&HeaderValue::from_static("text/plain"))));
    }
}
