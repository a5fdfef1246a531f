//! ksqlDB's REST interface, compatible with its clients.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{self, FromRequestParts, Path, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use http_body::Frame;
use klamm_http::Account;
use klamm_http::request::{preferred, streamed};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::connect::ConnectSession;
use super::entities::{RestError, row_json, row_message};
use super::inserts;
use super::node::{CommandResult, Server, TRANSIENT_QUERIES_MAX};
use super::statements::Session;
use super::transient::{ReadRange, ResultRow, TransientQuery, run_on_client_pool};
use super::websocket::{self, MessageSource};
use crate::format::{self, Column, Format, FormatKind, RecordSide, RowCodec, protobuf};
use crate::guards;
use crate::language::{EmitMode, Statement};
use crate::plan::{self, QueryTarget};
use crate::settings::{check_property, check_request_property};

const JSON: &str = "application/json";
const LINES: &str = "application/vnd.ksqlapi.delimited.v1";
const MESSAGES: &str = "application/vnd.ksql.v1+json";
const PROTOBUF: &str = "application/vnd.ksql.v1+protobuf";

/// The ksqlDB release whose language this server implements, followed by Klamm's version. ksqlDB's tools refuse a
/// server before 0.10.
const VERSION: &str = concat!("0.29.0-klamm-", env!("CARGO_PKG_VERSION"));

const SERVICE_ID: &str = "default_";

pub(crate) fn router(server: Arc<Server>) -> Router {
    Router::new()
        .route("/", get(async || Redirect::to("/info")))
        .route("/info", get(info))
        .route("/healthcheck", get(healthcheck))
        .route("/v1/metadata", get(metadata))
        .route("/v1/metadata/id", get(metadata_id))
        .route("/is_valid_property/{name}", get(is_valid_property))
        .route("/ksql", post(ksql))
        .route("/query", post(query).layer(from_fn(run_on_client_pool)))
        .route(
            "/query-stream",
            post(query_stream).layer(from_fn(run_on_client_pool)),
        )
        .route("/close-query", post(close_query))
        .route("/inserts-stream", post(inserts_stream))
        .route("/ws/query", get(socket_query))
        .route("/status", get(statuses))
        .route("/status/{*command}", get(status))
        .with_state(server)
}

/// An error in ksqlDB's format.
pub(crate) fn refuse(status: StatusCode, message: &str) -> Response {
    let code = u32::from(status.as_u16()) * 100;
    let body = json!({ "@type": "generic_error", "error_code": code, "message": message });
    (status, [(header::CONTENT_TYPE, JSON)], body.to_string()).into_response()
}

impl IntoResponse for RestError {
    fn into_response(self) -> Response {
        let status = u16::try_from(self.code / 100).ok();
        let status = status.and_then(|status| StatusCode::from_u16(status).ok());
        let status = status.unwrap_or(StatusCode::BAD_REQUEST);
        let mut body = json!({ "error_code": self.code, "message": self.message });
        if let Some(text) = self.statement {
            body["@type"] = "statement_error".into();
            body["statementText"] = text.into();
            body["entities"] = json!([]);
        } else {
            body["@type"] = "generic_error".into();
        }
        (status, [(header::CONTENT_TYPE, JSON)], body.to_string()).into_response()
    }
}

fn json_response(body: &Value) -> Response {
    ([(header::CONTENT_TYPE, JSON)], body.to_string()).into_response()
}

/// The server with the rights of a request's user.
struct UserServer(Arc<Server>);

impl FromRequestParts<Arc<Server>> for UserServer {
    type Rejection = Infallible;

    async fn from_request_parts(head: &mut Parts, server: &Arc<Server>) -> Result<UserServer, Infallible> {
        Ok(UserServer(match head.extensions.get::<Account>() {
            Some(account) => Arc::new(server.for_account(account.clone())),
            None => Arc::clone(server),
        }))
    }
}

async fn cluster_id(server: &Server) -> Result<String, RestError> {
    let cluster = server
        .cluster()
        .await
        .map_err(|failure| RestError::generic(50000, failure.to_string()))?;
    let described = klamm_client::Admin::new(cluster).describe_cluster().await;
    let described = described.map_err(|error| RestError::generic(50000, error.to_string()))?;
    Ok(described.cluster_id.as_str().to_owned())
}

async fn info(UserServer(server): UserServer) -> Result<Response, RestError> {
    Ok(json_response(&json!({ "KsqlServerInfo": {
        "version": VERSION,
        "kafkaClusterId": cluster_id(&server).await?,
        "ksqlServiceId": SERVICE_ID,
        "serverStatus": "RUNNING",
    }})))
}

async fn scope(server: &Server) -> Result<Value, RestError> {
    let clusters = json!({ "kafka-cluster": cluster_id(server).await?, "ksql-cluster": SERVICE_ID });
    Ok(json!({ "id": "", "scope": { "path": [], "clusters": clusters } }))
}

async fn metadata(UserServer(server): UserServer) -> Result<Response, RestError> {
    Ok(json_response(
        &json!({ "version": VERSION, "clusterId": scope(&server).await? }),
    ))
}

async fn metadata_id(UserServer(server): UserServer) -> Result<Response, RestError> {
    Ok(json_response(&scope(&server).await?))
}

/// ksqlDB's CLI calls this route before each SET.
async fn is_valid_property(Path(name): Path<String>) -> Result<Response, RestError> {
    check_property(&name, None).map_err(|error| RestError::generic(40000, error))?;
    Ok(json_response(&Value::Bool(true)))
}

async fn healthcheck(UserServer(server): UserServer) -> Response {
    let healthy = match server.cluster().await {
        Ok(cluster) => klamm_client::Admin::new(cluster).describe_cluster().await.is_ok(),
        Err(_) => false,
    };
    let details = json!({ "metastore": { "isHealthy": true }, "kafka": { "isHealthy": healthy } });
    json_response(&json!({ "isHealthy": healthy, "details": details }))
}

/// Parses a request into its SQL text and session. If the request names a command sequence number, waits until this
/// node has applied that command, which another node may have accepted.
async fn parse_request(server: &Server, body: &[u8]) -> Result<(String, Session), RestError> {
    let body: Value = serde_json::from_slice(body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body))
        .map_err(|error| RestError::generic(40000, format!("Invalid request: {error}")))?;
    let text = body["ksql"].as_str().or_else(|| body["sql"].as_str());
    let text = text
        .ok_or_else(|| RestError::generic(40000, "The request has no \"ksql\" or \"sql\""))?
        .to_owned();
    let mut session = Session {
        wants_tombstones: body["klammTombstones"] == true,
        wants_warnings: body["klammWarnings"] == true,
        ..Session::default()
    };
    let word = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), ToOwned::to_owned)
    };
    for name in ["streamsProperties", "properties"] {
        for (name, value) in body[name].as_object().into_iter().flatten() {
            if value.is_null() {
                continue;
            }
            let warning = check_request_property(name, &word(value));
            session
                .warnings
                .extend(warning.map_err(|error| RestError::generic(40000, error))?);
            session.settings.set(name, &word(value));
        }
    }
    for (name, value) in body["sessionVariables"].as_object().into_iter().flatten() {
        session.variables.define(name, &word(value));
    }
    if let Some(offset) = body["commandSequenceNumber"].as_i64()
        && !server.has_applied(offset).await
    {
        let message = format!(
            "Timed out while waiting for a previous command to execute. command sequence number: {offset}"
        );
        return Err(RestError::generic(50301, message));
    }
    Ok((text, session))
}

async fn ksql(
    UserServer(server): UserServer,
    connect: ConnectSession,
    body: Bytes,
) -> Result<Response, RestError> {
    let (text, mut session) = parse_request(&server, &body).await?;
    session.connect = connect;
    let responses = server.run(&text, &mut session).await?;
    Ok(([(header::CONTENT_TYPE, JSON)], responses).into_response())
}

impl Server {
    async fn select(
        &self,
        text: &str,
        session: &mut Session,
        has_tombstones: bool,
    ) -> Result<TransientQuery, RestError> {
        let mut found = None;
        let mut last = String::new();
        for one in self.parse(text, session).await? {
            if session.apply(&one)? {
                continue;
            }
            match one.statement {
                Statement::Select(query) if found.is_none() => found = Some(query),
                _ => {
                    return Err(RestError::statement(
                        "Expected exactly one KSQL statement, a SELECT",
                        text,
                    ));
                }
            }
            last = one.text;
        }
        let query = found.ok_or_else(|| RestError::statement("Expected exactly one KSQL statement", text))?;
        let pull = !matches!(query.emit, Some(EmitMode::Changes | EmitMode::Final));
        let plan = || {
            let catalog = &self.metastore().catalog;
            if pull {
                plan::pull::check_clauses(&query)?;
            }
            let sees_deletions = has_tombstones && !pull;
            let plan = plan::plan(
                catalog,
                &session.settings,
                &query,
                QueryTarget::Client { sees_deletions },
            )?;
            guards::check_null_arithmetic(&query)?;
            if pull {
                plan::pull::check_settings(catalog, &session.settings, &query)?;
            }
            Ok(plan)
        };
        let planned = self.run_planner(plan).await.and_then(|plan| plan);
        let plan = planned.map_err(|error| RestError::statement(error, &last))?;
        let extent = match (pull, session.settings.starts_at_earliest()) {
            (true, _) => ReadRange::Present,
            (false, true) => ReadRange::All,
            (false, false) => ReadRange::New,
        };
        self.start_transient(plan, extent, &session.settings)
    }
}

/// Encodes a row for a response, or returns the reason why it cannot.
type RowEncoder = Box<dyn Fn(&ResultRow, &[Column]) -> Result<Vec<u8>, String> + Send>;

/// A response body that streams a query's rows.
struct RowsBody {
    started: TransientQuery,
    before: Option<String>,
    row: RowEncoder,
    /// The bytes before and after each row.
    around: [&'static [u8]; 2],
    failed: fn(&str) -> String,
    /// Builds the end of the body. It is `None` once the body has ended.
    after: Option<fn(&mut TransientQuery) -> String>,
}

impl http_body::Body for RowsBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let part = |bytes: Bytes| Poll::Ready(Some(Ok(Frame::data(bytes))));
        if let Some(before) = self.before.take() {
            return part(before.into());
        }
        let Some(after) = self.after else {
            return Poll::Ready(None);
        };
        if let Some(notice) = self.started.poll_wait(context) {
            return part(format!("{}\n", json!({ "warning": notice, "isWaiting": true })).into());
        }
        let next = ready!(self.started.rows.poll_recv(context));
        match next.map(|change| (self.row)(&change?, &self.started.columns)) {
            Some(Ok(row)) => {
                self.started.limit = self.started.limit.map(|left| left.saturating_sub(1));
                part([self.around[0], &row, self.around[1]].concat().into())
            }
            Some(Err(error)) => {
                self.after = None;
                part((self.failed)(&error).into())
            }
            None => {
                self.after = None;
                match after(&mut self.started) {
                    end if end.is_empty() => Poll::Ready(None),
                    end => part(end.into()),
                }
            }
        }
    }
}

impl RowsBody {
    /// The response of `/query`: an array of a header, the rows, and a message about the end, which a pull query of a
    /// table has only if records could not be read.
    fn messages(started: TransientQuery, mut header: Value, row: RowEncoder) -> Response {
        let mark = |name: &String| if started.key.contains(name) { " KEY" } else { "" };
        let columns = started.columns.iter();
        let schema = Vec::from_iter(columns.map(|column| format!("{column}{}", mark(&column.name))));
        header["queryId"] = started.id.as_str().into();
        header["schema"] = schema.join(", ").into();
        let header = json!({ "header": header });
        let rows = if started.extent == ReadRange::Present && !started.key.is_empty() {
            RowsBody {
                started,
                before: Some(format!("[{header}")),
                row,
                around: [b",\n", b""],
                failed: |error| format!(",\n{}]", json!({ "errorMessage": { "message": error } })),
                after: Some(|started| match started.warning() {
                    Some(warning) => format!(",\n{}]", json!({ "finalMessage": warning })),
                    None => "]".to_owned(),
                }),
            }
        } else {
            RowsBody {
                started,
                before: Some(format!("[{header},\n")),
                row,
                // Clients read line by line, so each row ends its line at once: the next one may take long.
                around: [b"", b",\n"],
                failed: |error| format!("{}]", json!({ "errorMessage": { "message": error } })),
                after: Some(|started| match started.limit {
                    Some(0) => r#"{"finalMessage":"Limit Reached"}]"#.to_owned(),
                    _ => r#"{"finalMessage":"Query Completed"}]"#.to_owned(),
                }),
            }
        };
        ([(header::CONTENT_TYPE, JSON)], Body::new(rows)).into_response()
    }

    fn in_json(started: TransientQuery) -> Response {
        let row: RowEncoder =
            Box::new(|change, columns| Ok(row_message(&row_json(&change.row, columns), change.is_tombstone)));
        RowsBody::messages(started, json!({}), row)
    }

    /// Like [`RowsBody::messages`], with each row in Protobuf and the schema in the header.
    fn in_protobuf(started: TransientQuery) -> Result<Response, String> {
        let format = Format::new(FormatKind::PlainProtobuf);
        format::check(&format, &started.columns, RecordSide::Value)?;
        let header = json!({ "protoSchema": protobuf::schema_for_client(&started.columns)? });
        let codec = RowCodec::new(&format, &started.columns, RecordSide::Value);
        let row: RowEncoder = Box::new(move |change, _| {
            let bytes = BASE64.encode(codec.write(&change.row)?.unwrap_or_default());
            Ok(json!({ "row": { "protobufBytes": bytes } })
                .to_string()
                .into_bytes())
        });
        Ok(RowsBody::messages(started, header, row))
    }
}

/// A body of lines.
struct LinesBody(mpsc::Receiver<String>);

impl http_body::Body for LinesBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let line = self.0.poll_recv(context);
        line.map(|line| line.map(|line| Ok(Frame::data(line.into()))))
    }
}

async fn query(UserServer(server): UserServer, body: Bytes) -> Result<Response, RestError> {
    let (text, mut session) = parse_request(&server, &body).await?;
    if let Some(lines) = server.print(&text, &session).await? {
        return Ok(Body::new(LinesBody(lines)).into_response());
    }
    Ok(RowsBody::in_json(server.select(&text, &mut session, true).await?))
}

fn error_json(error: &str) -> Value {
    json!({ "@type": "generic_error", "error_code": 50000, "message": error })
}

async fn query_stream(
    UserServer(server): UserServer,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, RestError> {
    let (text, mut session) = parse_request(&server, &body).await?;
    if let Some(lines) = server.print(&text, &session).await? {
        return Ok(([(header::CONTENT_TYPE, LINES)], Body::new(LinesBody(lines))).into_response());
    }
    let kind = preferred(&headers, &[LINES, JSON, MESSAGES, PROTOBUF]);
    // In the other forms, ksqlDB's clients expect nothing but rows.
    let has_tombstones = kind == MESSAGES || (kind == LINES && session.wants_tombstones);
    let mut started = server.select(&text, &mut session, has_tombstones).await?;
    started.shows_waits = kind == LINES && session.wants_warnings;
    match kind {
        MESSAGES => {
            return Ok(([(header::CONTENT_TYPE, MESSAGES)], RowsBody::in_json(started)).into_response());
        }
        PROTOBUF => {
            return RowsBody::in_protobuf(started).map_err(|error| RestError::statement(error, &text));
        }
        _ => {}
    }
    let names: Vec<_> = started.columns.iter().map(|column| column.name.clone()).collect();
    let types: Vec<_> = started
        .columns
        .iter()
        .map(|column| column.ty.to_string())
        .collect();
    let header = json!({ "queryId": started.id, "columnNames": names, "columnTypes": types });
    let row: RowEncoder = Box::new(|change, columns| {
        let row = row_json(&change.row, columns);
        Ok(match change.is_tombstone {
            true => [b"{\"tombstone\":", &row[..], b"}"].concat(),
            false => row,
        })
    });
    if kind == JSON {
        let rows = RowsBody {
            started,
            before: Some(format!("[{header}")),
            row,
            around: [b",\n", b""],
            failed: |error| format!(",\n{}]", error_json(error)),
            after: Some(|_| "]".to_owned()),
        };
        return Ok(([(header::CONTENT_TYPE, JSON)], Body::new(rows)).into_response());
    }
    let rows = RowsBody {
        started,
        before: Some(format!("{header}\n")),
        row,
        around: [b"", b"\n"],
        failed: |error| format!("{}\n", error_json(error)),
        after: Some(match session.wants_warnings {
            true => |started| {
                let line = started
                    .warning()
                    .map(|warning| format!("{}\n", json!({ "warning": warning })));
                line.unwrap_or_default()
            },
            false => |_| String::new(),
        }),
    };
    Ok(([(header::CONTENT_TYPE, LINES)], Body::new(rows)).into_response())
}

/// `/ws/query?request=`, with the JSON that `/query` takes as its body.
async fn socket_query(
    UserServer(server): UserServer,
    extract::Query(parameters): extract::Query<BTreeMap<String, String>>,
    handshake: Request,
) -> Result<Response, RestError> {
    let accepted = websocket::accept(handshake);
    let (response, upgrade) = accepted
        .ok_or_else(|| RestError::generic(40000, "A websocket handshake over HTTP/1.1 is expected"))?;
    let permit = Arc::clone(&server.sockets).try_acquire_owned();
    let permit = permit.map_err(|_| {
        RestError::generic(
            42900,
            format!("There are {TRANSIENT_QUERIES_MAX} websockets, and no more may open"),
        )
    })?;
    let feed = async {
        let body = parameters
            .get("request")
            .ok_or_else(|| RestError::generic(40000, "missing request parameter"))?;
        let (text, mut session) = parse_request(&server, body.as_bytes()).await?;
        match server.print(&text, &session).await? {
            Some(lines) => Ok(MessageSource::Lines(lines)),
            None => server
                .select(&text, &mut session, true)
                .await
                .map(MessageSource::Rows),
        }
    };
    let feed = feed
        .await
        .unwrap_or_else(|refused| MessageSource::Refused(refused.message));
    tokio::spawn(async move {
        websocket::serve(upgrade, feed).await;
        drop(permit);
    });
    Ok(response)
}

async fn statuses(UserServer(server): UserServer) -> Response {
    let shared = server.shared();
    let all = shared
        .results
        .values()
        .filter(|outcome| server.shows(outcome))
        .map(|CommandResult { id, result, .. }| (id, if result.is_ok() { "SUCCESS" } else { "ERROR" }));
    json_response(&json!({ "commandStatuses": all.collect::<BTreeMap<_, _>>() }))
}

async fn status(UserServer(server): UserServer, Path(command): Path<String>) -> Result<Response, RestError> {
    // ksqlDB has the names of streams and tables in back-quotes there.
    let command = command.replace('`', "");
    let shared = server.shared();
    let found = shared
        .results
        .values()
        .rfind(|outcome| outcome.id == command && server.shows(outcome));
    match found.map(|outcome| &outcome.result) {
        Some(Ok(applied)) => Ok(json_response(
            &json!({ "status": "SUCCESS", "message": applied.message, "queryId": applied.started }),
        )),
        Some(Err(error)) => Ok(json_response(&json!({ "status": "ERROR", "message": error }))),
        None => Err(RestError::generic(40400, "Command not found")),
    }
}

async fn close_query(UserServer(server): UserServer, body: Bytes) -> Result<Response, RestError> {
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let id = body["queryId"].as_str().unwrap_or_default();
    match server.shared().transient.remove(id) {
        Some(entry) => entry.ended.store(true, Ordering::Relaxed),
        None => return Err(RestError::generic(40000, format!("No query with id {id}"))),
    }
    Ok(StatusCode::OK.into_response())
}

async fn inserts_stream(UserServer(server): UserServer, request: Request) -> Result<Response, RestError> {
    let kind = preferred(request.headers(), &[LINES, JSON]);
    let response = inserts::start(server, streamed(request), kind == JSON).await?;
    Ok(([(header::CONTENT_TYPE, kind)], response).into_response())
}

impl Server {
    /// Users see the results of their own commands.
    fn shows(&self, outcome: &CommandResult) -> bool {
        let is_own = |account: &Account| outcome.owner.as_deref().is_some_and(|owner| account.is(owner));
        self.services
            .account
            .iter()
            .all(|account| account.is_super() || is_own(account))
    }
}
