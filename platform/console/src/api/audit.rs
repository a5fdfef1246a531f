//! Writes the console's changes to the audit log. The brokers know a user of the port only as anonymous, and do not audit
//! everything that the console changes, such as a group's offsets.

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use klamm_http::audit::{PendingChange, describe};

use crate::access::Visitor;

/// The routes of SQL. Most statements change nothing, and SQL audits those that do.
const SQL_PATH: &str = "/api/v1/sql";

/// Middleware that logs each request that may change something, under its visitor's name.
pub(crate) async fn log_changes(request: Request, next: Next) -> Response {
    if request.method().is_safe() || request.uri().path().starts_with(SQL_PATH) {
        return next.run(request).await;
    }
    let (head, body) = request.into_parts();
    // The server bounds the body.
    let Ok(body) = to_bytes(body, usize::MAX).await else {
        return StatusCode::PAYLOAD_TOO_LARGE.into_response();
    };
    let visitor = head.extensions.get::<Visitor>();
    let account = visitor.and_then(|visitor| visitor.account.as_ref());
    let change = PendingChange::begin(account, "Console", describe(&head, &body));
    let response = next.run(Request::from_parts(head, Body::from(body))).await;
    change.finish(response.status());
    response
}
