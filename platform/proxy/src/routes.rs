//! The one handler of all requests, and the routes of version 2 and of Strimzi's bridge.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use klamm_http::audit::{self, PendingChange};
use klamm_http::{Compressible, PlatformService};
use klamm_protocol::Str;
use percent_encoding::percent_decode_str;
use serde_json::json;
use tokio::sync::watch;

use crate::callers::{Caller, Session, Sessions};
use crate::config::{Config, Dialect, ProtobufJson};
use crate::consumer::Instances;
use crate::embedded::EmbeddedFormat;
use crate::failure::{NO_LOGIN, NOT_ACCEPTABLE, ProxyError, WRONG_METHOD};
use crate::produce::{ProduceBudget, produce};
use crate::request::{BufferedRequest, is_any_json, number};
use crate::response::{self, HandlerResult, JSON, V2};
use crate::{limits, peers, topics, v3};

/// How long shutdown waits for instances to commit and leave, and for records to be written.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

struct Proxy {
    config: Config,
    sessions: Sessions,
    instances: Instances,
    budget: ProduceBudget,
    /// True once the server stops.
    closing: watch::Sender<bool>,
}

/// A proxy. It connects to the cluster when the first request needs that.
/// `protobuf_json` is the JSON in which it returns Protobuf, and `truststore` a further file with the authorities of its peers.
pub fn part(config: Config, protobuf_json: ProtobufJson, truststore: Option<PathBuf>) -> PlatformService {
    let (name, probes): (_, &[_]) = match config.dialect {
        Dialect::Confluent => ("REST proxy", &[peers::HOLDS]),
        Dialect::Strimzi => ("HTTP bridge", &[peers::HOLDS, "/healthy", "/ready"]),
    };
    let closing = watch::Sender::new(false);
    let proxy = Arc::new(Proxy {
        instances: Instances::new(&config, truststore, closing.subscribe()),
        config,
        sessions: Sessions::new(protobuf_json),
        budget: ProduceBudget::new(),
        closing: closing.clone(),
    });
    let stopped = Arc::clone(&proxy);
    let router = Router::new().fallback(move |request: Request| Arc::clone(&proxy).handle(request));
    let mut part = PlatformService::new(name, router, refuse);
    part.probes = probes;
    part.limits.body_bytes = limits::BODY_BYTES;
    part.close = Box::new(move || {
        closing.send_replace(true);
    });
    part.stop = Box::pin(async move {
        let ended = async { tokio::join!(stopped.instances.ended(), stopped.budget.drain()) };
        // If the brokers are unreachable, a group removes its members after the session timeout.
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, ended).await;
    });
    part
}

fn refuse(status: StatusCode, message: &str) -> Response {
    response::of(
        status.as_u16(),
        JSON,
        response::error(status.as_u16().into(), message).into(),
    )
}

impl Proxy {
    async fn handle(self: Arc<Proxy>, request: Request) -> Response {
        let path = request.uri().path();
        // Strimzi's OpenAPI file has plain JSON for the error of this one operation.
        let is_plain = path.starts_with("/v3/")
            || (self.config.dialect == Dialect::Strimzi
                && request.method() == Method::DELETE
                && path.ends_with("/subscription")
                && path.matches('/').count() == 5);
        let failure = match self.route(request).await {
            Ok(response) => return response,
            Err(failure) => failure,
        };
        let code = match self.config.dialect {
            Dialect::Confluent => failure.code,
            Dialect::Strimzi => failure.status().into(),
        };
        let body = response::error(code, &failure.message);
        let mut response = response::of(failure.status(), if is_plain { JSON } else { V2 }, body.into());
        if failure.code == NO_LOGIN {
            let how = HeaderValue::from_static("Basic realm=\"klamm\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, how);
        }
        response
    }

    async fn route(&self, request: Request) -> HandlerResult {
        let is_strimzi = self.config.dialect == Dialect::Strimzi;
        let uri = request.uri().clone();
        match uri.path() {
            peers::HOLDS => {
                let id = uri.query().and_then(|query| query.strip_prefix("id="));
                return peers::holds_response(
                    id.is_some_and(|id| self.instances.holds(id, request.headers())),
                );
            }
            "/healthy" | "/ready" if is_strimzi => return response::empty(StatusCode::OK),
            _ => {}
        }
        let segments = uri.path().split('/').filter(|segment| !segment.is_empty());
        let segments =
            Vec::from_iter(segments.map(|segment| percent_decode_str(segment).decode_utf8_lossy()));
        let path: Vec<&str> = segments.iter().map(|segment| &**segment).collect();
        let (head, body) = request.into_parts();
        let caller = Caller::of(&head, &self.config)?;
        let session = self.sessions.of(&caller, &self.config).await?;
        let response = match (&head.method, &path[..]) {
            (&Method::POST, ["v3", "clusters", cluster, "topics", topic, "records"]) if !is_strimzi => {
                v3::check_cluster(&session, cluster)?;
                let stream = v3::RecordStream {
                    session: Arc::clone(&session),
                    budget: self.budget.share_of(&caller),
                    topic: Str::from(*topic),
                };
                Box::pin(stream.produce(Request::from_parts(head, body), self.closing.subscribe())).await
            }
            _ => {
                let buffered = BufferedRequest::read(head, body).await?;
                let mut response = self.serve(&buffered, &path, &caller, &session).await;
                if let Ok(response) = &mut response {
                    response.extensions_mut().insert(Compressible);
                }
                response
            }
        };
        if response.is_err() {
            Box::pin(session.forget_missing_topics()).await;
        }
        response
    }

    async fn serve(
        &self,
        request: &BufferedRequest,
        path: &[&str],
        caller: &Caller,
        session: &Arc<Session>,
    ) -> HandlerResult {
        let accepted = request.accepted();
        let is_json = |kind: &String| is_any_json(kind) || EmbeddedFormat::of_media_type(kind).is_some();
        if !accepted.is_empty() && !accepted.iter().any(is_json) {
            return Err(ProxyError::new(
                NOT_ACCEPTABLE,
                format!("Accept must allow {V2} or {JSON}"),
            ));
        }
        let (topic, partition) = match (request.head.method.as_str(), path) {
            ("POST", ["topics", topic]) => (topic, None),
            ("POST", ["topics", topic, "partitions", partition]) => (topic, Some(number(partition)?)),
            (_, ["consumers", rest @ ..]) => {
                return Box::pin(self.instances.serve(request, rest, caller, session)).await;
            }
            ("GET" | "HEAD", _) => return Box::pin(self.describe(request, path, session)).await,
            _ => return Box::pin(self.change(request, path, session)).await,
        };
        let writer = (session, &self.budget.share_of(caller), self.config.dialect);
        produce(writer, request, Str::from(*topic), partition).await
    }

    /// Changes topics or settings. The brokers may know the caller only as anonymous, so the proxy audits that too.
    async fn change(&self, request: &BufferedRequest, path: &[&str], session: &Session) -> HandlerResult {
        let what = audit::describe(&request.head, &request.body);
        let change = PendingChange::begin(None, "Proxy", what);
        let response = self.describe(request, path, session).await;
        change.finish(match &response {
            Ok(response) => response.status(),
            Err(failure) => {
                StatusCode::from_u16(failure.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
            }
        });
        response
    }

    /// The routes without records.
    async fn describe(&self, request: &BufferedRequest, path: &[&str], session: &Session) -> HandlerResult {
        let (admin, is_strimzi) = (&session.admin, self.config.dialect == Dialect::Strimzi);
        match (request.head.method.as_str(), path) {
            (_, ["v3", rest @ ..]) if !is_strimzi => v3::serve(request, rest, session).await,
            ("GET", []) if is_strimzi => {
                response::json(200, &json!({ "bridge_version": env!("CARGO_PKG_VERSION") }))
            }
            ("GET", []) => response::v2(&json!({})),
            ("GET", ["brokers"]) => topics::brokers(admin).await,
            ("GET", ["topics"]) => topics::names(admin).await,
            ("GET", &["topics", topic]) => topics::topic(admin, topic.into()).await,
            ("GET", &["topics", topic, "partitions"]) => topics::partitions(admin, topic.into()).await,
            ("GET", &["topics", topic, "partitions", number]) => {
                topics::partition(admin, topic.into(), number).await
            }
            ("GET", &["topics", topic, "partitions", number, "offsets"]) => {
                topics::offsets(admin, topic.into(), number).await
            }
            ("POST", ["admin", "topics"]) if is_strimzi => {
                topics::create(admin, request.object()?).await?;
                response::empty(StatusCode::CREATED)
            }
            (_, ["topics"] | ["topics", _] | ["brokers"]) => Err(ProxyError {
                code: WRONG_METHOD,
                ..request.no_such_route()
            }),
            _ => Err(request.no_such_route()),
        }
    }
}
