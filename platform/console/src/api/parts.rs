//! Connect and SQL on this broker, through their usual REST interfaces.
//!
//! A user of the brokers has that user's rights there. Any other visitor has those of the services themselves, so each
//! handler begins with [`Visitor::may_use_services`].

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Json, Path, State};
use axum::http::{Method, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use klamm_http::redact;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};
use tower::ServiceExt;

use super::state::ApiState;
use crate::access::Visitor;
use crate::failure::ApiError;

/// The largest response that is read to convert it, in bytes.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Sends a request to a service; turns its errors into a [`ApiError`] with the same message.
pub(crate) async fn call_service(
    part: Option<&Router>,
    method: Method,
    path: &str,
    body: Option<Value>,
) -> Result<Response, ApiError> {
    let part = part.ok_or_else(|| {
        ApiError::missing("this service is disabled on this broker (docs/reference/configuration.md)")
    })?;
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::CONTENT_TYPE, "application/json");
    let request = request.body(body.map_or_else(Body::empty, |body| Body::from(body.to_string())));
    let request = request.map_err(|_| ApiError::bad_request("this is not a valid name"))?;
    let Ok(response) = part.clone().oneshot(request).await;
    if response.status().is_success() {
        return Ok(response);
    }
    let status = response.status();
    let reply = read(response).await.unwrap_or_default();
    let message = reply["message"].as_str().unwrap_or("unknown error");
    Err(ApiError::new(status, message))
}

/// Like [`call_service`], and reads the response's JSON.
pub(crate) async fn service_json(
    part: Option<&Router>,
    method: Method,
    path: &str,
    body: Option<Value>,
) -> Result<Value, ApiError> {
    read(call_service(part, method, path, body).await?).await
}

/// The elements of an array; none of any other value.
pub(crate) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

async fn read(response: Response) -> Result<Value, ApiError> {
    let bytes = to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await;
    let bytes = bytes.map_err(|_| ApiError::new(StatusCode::BAD_GATEWAY, "the response is too large"))?;
    Ok(serde_json::from_slice(&bytes).unwrap_or_default())
}

/// Encodes a name for a path.
pub(crate) fn encoded(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'~');
    utf8_percent_encode(name, ESCAPED).to_string()
}

/// All connectors with their tasks.
pub(crate) async fn connectors(
    visitor: Visitor,
    State(shared): State<ApiState>,
) -> Result<Json<Value>, ApiError> {
    visitor.may_use_services(false)?;
    let path = "/connectors?expand=status";
    let reply = service_json(shared.parts.connect.as_ref(), Method::GET, path, None).await?;
    let all = reply.as_object().into_iter().flatten();
    let all = all.map(|(name, reply)| status(name, &reply["status"]));
    Ok(Json(json!({ "connectors": all.collect::<Vec<_>>() })))
}

fn status(name: &str, reply: &Value) -> Value {
    let unit = |reply: &Value| json!({ "state": reply["state"], "worker": reply["worker_id"], "problem": reply["trace"] });
    let tasks = items(&reply["tasks"]);
    let mut status = unit(&reply["connector"]);
    status["name"] = name.into();
    status["type"] = reply["type"].clone();
    status["tasks"] = tasks.map(unit).collect();
    status
}

pub(crate) async fn connector(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<Value>, ApiError> {
    visitor.may_use_services(false)?;
    let call_service = async |what: &str| {
        let path = format!("/connectors/{}/{what}", encoded(&name));
        service_json(shared.parts.connect.as_ref(), Method::GET, &path, None).await
    };
    let mut reply = status(&name, &call_service("status").await?);
    let settings = call_service("config").await?;
    let settings = settings.as_object().into_iter().flatten();
    reply["settings"] = settings
        .map(|(name, value)| (name, redact::setting(name, value.as_str().unwrap_or_default())))
        .map(|(name, value)| (name.clone(), value.into_owned()))
        .collect();
    reply["topics"] = call_service("topics").await?[&name]["topics"].take();
    Ok(Json(reply))
}

/// Creates a connector, or changes its settings.
pub(crate) async fn configure(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Path(name): Path<String>,
    Json(settings): Json<Value>,
) -> Result<Json<Value>, ApiError> {
    visitor.may_use_services(true)?;
    let path = format!("/connectors/{}/config", encoded(&name));
    call_service(shared.parts.connect.as_ref(), Method::PUT, &path, Some(settings)).await?;
    Ok(Json(json!({ "name": name })))
}

pub(crate) async fn delete(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<Value>, ApiError> {
    visitor.may_use_services(true)?;
    let path = format!("/connectors/{}", encoded(&name));
    call_service(shared.parts.connect.as_ref(), Method::DELETE, &path, None).await?;
    Ok(Json(json!({ "name": name })))
}

/// An action on a connector.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ConnectorAction {
    Pause,
    Resume,
    Stop,
    /// Includes failed tasks.
    Restart,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Order {
    act: ConnectorAction,
}

pub(crate) async fn order(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Path(name): Path<String>,
    Json(order): Json<Order>,
) -> Result<Json<Value>, ApiError> {
    visitor.may_use_services(true)?;
    let (method, act) = match order.act {
        ConnectorAction::Pause => (Method::PUT, "pause"),
        ConnectorAction::Resume => (Method::PUT, "resume"),
        ConnectorAction::Stop => (Method::PUT, "stop"),
        ConnectorAction::Restart => (Method::POST, "restart?includeTasks=true&onlyFailed=true"),
    };
    let path = format!("/connectors/{}/{act}", encoded(&name));
    call_service(shared.parts.connect.as_ref(), method, &path, None).await?;
    Ok(Json(json!({ "name": name })))
}

/// The available kinds of connectors.
pub(crate) async fn plugins(
    visitor: Visitor,
    State(shared): State<ApiState>,
) -> Result<Json<Value>, ApiError> {
    visitor.may_use_services(false)?;
    let reply = call_service(
        shared.parts.connect.as_ref(),
        Method::GET,
        "/connector-plugins",
        None,
    )
    .await?;
    Ok(Json(json!({ "plugins": read(reply).await? })))
}

/// The settings of one kind.
pub(crate) async fn plugin(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Path(class): Path<String>,
) -> Result<Json<Value>, ApiError> {
    visitor.may_use_services(false)?;
    let path = format!("/connector-plugins/{}/config", encoded(&class));
    let reply = service_json(shared.parts.connect.as_ref(), Method::GET, &path, None).await?;
    let settings = items(&reply).map(|setting| {
        json!({
            "name": setting["name"],
            "default": setting["default_value"],
            "is_required": setting["required"],
            "is_secret": setting["type"] == "PASSWORD",
            "meaning": setting["documentation"],
        })
    });
    Ok(Json(json!({ "settings": settings.collect::<Vec<_>>() })))
}

/// Streams, tables and persistent queries.
pub(crate) async fn queries(
    visitor: Visitor,
    State(shared): State<ApiState>,
) -> Result<Json<Value>, ApiError> {
    visitor.may_use_services(false)?;
    let statements = json!({ "ksql": "LIST STREAMS; LIST TABLES; LIST QUERIES; LIST QUERIES EXTENDED;" });
    let reply = service_json(shared.parts.sql.as_ref(), Method::POST, "/ksql", Some(statements)).await?;
    let source = |reply: &Value| json!({ "name": reply["name"], "topic": reply["topic"], "format": reply["valueFormat"] });
    let query = |listed: &Value| {
        let mut described = items(&reply[3]["queryDescriptions"]);
        let described = described.find(|one| one["id"] == listed["id"]);
        let reasons = described.and_then(|one| one["records"]["faultsByReason"].as_object());
        let faults = reasons
            .into_iter()
            .flatten()
            .map(|(reason, of)| json!({ "reason": reason, "count": of["count"], "sample": of["sample"] }));
        json!({
            "id": listed["id"],
            "state": listed["state"],
            "sql": listed["queryString"],
            "problem": described.map(|one| &one["queryErrors"][0]["errorMessage"]),
            "faults": faults.collect::<Vec<_>>(),
        })
    };
    let list = |at: usize, name: &str, each: &dyn Fn(&Value) -> Value| -> Vec<Value> {
        items(&reply[at][name]).map(each).collect()
    };
    Ok(Json(json!({
        "streams": list(0, "streams", &source),
        "tables": list(1, "tables", &source),
        "queries": list(2, "queries", &query),
    })))
}

/// An SQL text.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Text {
    sql: String,
    #[serde(default)]
    settings: serde_json::Map<String, Value>,
    /// Whether a push query of a table sends deleted rows too.
    #[serde(default)]
    tombstones: bool,
}

/// Runs statements, like ksqlDB's `/ksql`.
pub(crate) async fn run(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Json(text): Json<Text>,
) -> Result<Response, ApiError> {
    visitor.may_use_services(true)?;
    let body = json!({ "ksql": text.sql, "streamsProperties": text.settings });
    call_service(shared.parts.sql.as_ref(), Method::POST, "/ksql", Some(body)).await
}

/// Streams the rows of a SELECT, one per line after the columns, like ksqlDB's `/query-stream`.
pub(crate) async fn select(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Json(text): Json<Text>,
) -> Result<Response, ApiError> {
    visitor.may_use_services(true)?;
    let body = json!({ "sql": text.sql, "properties": text.settings, "klammTombstones": text.tombstones });
    let response = call_service(
        shared.parts.sql.as_ref(),
        Method::POST,
        "/query-stream",
        Some(body),
    )
    .await?;
    Ok(response.into_response())
}
