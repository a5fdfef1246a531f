//! Sends the spans of requests to a collector, by OTLP over HTTP in its JSON encoding.
//!
//! The broker chooses the requests and measures them (`broker/src/server/spans.rs`). Its spans are complete when they
//! arrive here, so OpenTelemetry's SDK would add only the encoding. Spans that the collector does not take are lost.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri};
use klamm_broker::config::BrokerConfig;
use klamm_broker::server::{PARTS, Span, Spans};
use klamm_support::web;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The pause between two exports; also the time that the last one gets when the broker stops.
const INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of requests in one message. The thread that encodes it also serves clients.
const MESSAGE_SPANS: usize = 64;

/// OTLP's numbers for kinds of spans, and for the status of a failed one.
const KIND_INTERNAL: u8 = 1;
const KIND_SERVER: u8 = 2;
const STATUS_ERROR: u8 = 2;

/// The destination of spans, and the attributes that describe this broker.
pub(crate) struct Exporter {
    url: String,
    headers: HeaderMap,
    resource: Value,
    is_failing: bool,
}

impl Exporter {
    /// Creates the exporter that the settings configure, if any.
    ///
    /// # Errors
    /// An invalid setting.
    pub(crate) fn plan(config: &BrokerConfig) -> Result<Option<Exporter>, String> {
        let Some(endpoint) = &config.traces.endpoint else {
            return Ok(None);
        };
        let attributes = [
            text("service.name", "klamm"),
            text("service.version", env!("CARGO_PKG_VERSION")),
            text("service.instance.id", &config.node_id.to_string()),
        ];
        Ok(Some(Exporter {
            url: url(endpoint)
                .ok_or("klamm.traces.endpoint: it has to be like http://HOST:4318 or https://HOST/PATH")?,
            headers: headers(config.values.find("klamm.traces.headers").0.unwrap_or_default())?,
            resource: json!({ "attributes": attributes }),
            is_failing: false,
        }))
    }

    /// Starts to export; `random` gives ids. Awaiting the result sends the last spans and ends the export.
    pub(crate) fn start(mut self, spans: Arc<Spans>, random: fn() -> u64) -> impl Future<Output = ()> {
        let (stop, mut stopped) = oneshot::channel::<()>();
        let exporting = tokio::spawn(async move {
            while timeout(INTERVAL, &mut stopped).await.is_err() {
                self.export(&spans, random).await;
            }
            self.export(&spans, random).await;
        });
        async move {
            drop(stop);
            // A silent collector must not delay the exit.
            let _ = timeout(INTERVAL, exporting).await;
        }
    }

    async fn export(&mut self, spans: &Spans, random: fn() -> u64) {
        let taken = spans.take();
        for (sent, some) in taken.chunks(MESSAGE_SPANS).enumerate() {
            if let Err(reason) = self.send(some, random).await {
                spans.lose(taken.len() - sent * MESSAGE_SPANS);
                if !std::mem::replace(&mut self.is_failing, true) {
                    tracing::warn!(
                        "spans are dropped, as the collector of klamm.traces.endpoint fails: {reason}"
                    );
                }
                return;
            }
            if std::mem::take(&mut self.is_failing) {
                tracing::info!("the collector of klamm.traces.endpoint accepts spans again");
            }
        }
    }

    async fn send(&self, spans: &[Span], random: fn() -> u64) -> Result<(), String> {
        let mut message = json!({
            "resourceSpans": [{ "resource": self.resource, "scopeSpans": [{ "scope": { "name": "klamm" } }] }],
        });
        // Inside `json!`, the spans would be copied.
        message["resourceSpans"][0]["scopeSpans"][0]["spans"] =
            spans.iter().flat_map(|span| encode(span, random)).collect();
        match web::post(&self.url, &self.headers, &message.to_string()).await? {
            200..=299 => Ok(()),
            status => Err(format!("it responds with {status}")),
        }
    }
}

/// Adds OTLP's default path to a URL without one. Refuses a URL with a password, which would not be sent.
fn url(endpoint: &str) -> Option<String> {
    let uri: Uri = endpoint.parse().ok()?;
    let scheme = uri
        .scheme_str()
        .filter(|scheme| ["http", "https"].contains(scheme))?;
    let authority = uri
        .authority()
        .filter(|authority| !authority.as_str().contains('@'))?;
    Some(match (uri.path(), uri.query()) {
        ("/", None) => format!("{scheme}://{authority}/v1/traces"),
        _ => endpoint.to_owned(),
    })
}

/// Reads `name=value,...`. An error does not quote the setting, which is secret.
fn headers(setting: &str) -> Result<HeaderMap, String> {
    let header = |pair: &str| -> Option<(HeaderName, HeaderValue)> {
        let (name, value) = pair.split_once('=')?;
        Some((name.trim().parse().ok()?, value.trim().parse().ok()?))
    };
    let wrong = |number| format!("klamm.traces.headers: header {number} is not of the form name=value");
    let pairs = setting.split(',').filter(|pair| !pair.trim().is_empty());
    pairs
        .zip(1..)
        .map(|(pair, number)| header(pair).ok_or_else(|| wrong(number)))
        .collect()
}

/// The span of a request, and a child for each part that took time.
fn encode(span: &Span, random: fn() -> u64) -> Vec<Value> {
    let new_id = || format!("{:016x}", random().max(1));
    let parent = span.subject.parent;
    let trace_id = parent.map_or_else(
        || new_id() + &new_id(),
        |parent| format!("{:032x}", parent.trace_id),
    );
    let timed = |name: &str, kind: u8, from_ns: u128, took_ns: u128| {
        json!({
            "traceId": trace_id,
            "spanId": new_id(),
            "name": name,
            "kind": kind,
            "startTimeUnixNano": from_ns.to_string(),
            "endTimeUnixNano": (from_ns + took_ns).to_string(),
        })
    };
    let parts_ns = span.parts_us.map(|us| u128::from(us) * 1_000);
    let took_ns = parts_ns.iter().sum();
    let ended = span.ended.duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut from_ns = ended.as_nanos().saturating_sub(took_ns);
    let mut request = timed(span.api, KIND_SERVER, from_ns, took_ns);
    request["attributes"] = attributes(span).into();
    if let Some(parent) = parent {
        request["parentSpanId"] = format!("{:016x}", parent.span_id).into();
    }
    if let Some(error) = span.subject.error {
        request["status"] = json!({ "code": STATUS_ERROR, "message": error.name() });
    }
    let mut all = vec![request];
    for (name, took_ns) in PARTS
        .into_iter()
        .zip(parts_ns)
        .filter(|(_, took_ns)| *took_ns > 0)
    {
        let mut part = timed(name, KIND_INTERNAL, from_ns, took_ns);
        part["parentSpanId"] = all[0]["spanId"].clone();
        all.push(part);
        from_ns += took_ns;
    }
    all
}

/// The names are those of OpenTelemetry's semantic conventions, where they have one.
fn attributes(span: &Span) -> Vec<Value> {
    let subject = &span.subject;
    let mut all = vec![
        text("messaging.system", "kafka"),
        text("messaging.client.id", &span.client_id),
        text("user.name", &span.principal),
        text("client.address", &span.peer.ip().to_string()),
        number("client.port", span.peer.port()),
        text("klamm.listener", &span.listener),
        number("klamm.request.version", subject.version),
        number("klamm.request.correlation_id", subject.correlation_id),
        number("klamm.request.bytes", subject.bytes),
    ];
    all.extend(
        subject
            .topic
            .as_deref()
            .map(|topic| text("messaging.destination.name", topic)),
    );
    all.extend(subject.error.map(|error| text("error.type", error.name())));
    all
}

fn text(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

/// Protobuf's JSON mapping encodes 64-bit numbers as strings.
fn number(key: &str, value: impl ToString) -> Value {
    json!({ "key": key, "value": { "intValue": value.to_string() } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_without_a_path_gets_that_of_otlp() {
        assert_eq!(url("http://tempo:4318").unwrap(), "http://tempo:4318/v1/traces");
        assert_eq!(
            url("https://a/otlp/v1/traces").unwrap(),
            "https://a/otlp/v1/traces"
        );
        for wrong in [
            "tempo:4318",
            "grpc://tempo:4317",
            "http://me:secret@tempo",
            "http://",
        ] {
            assert_eq!(url(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_wrong_header_is_named_by_its_number_alone() {
        assert_eq!(
            headers("a=1, Authorization=Basic eA==").unwrap()["authorization"],
            "Basic eA=="
        );
        let wrong = headers("a=1,secret").unwrap_err();
        assert!(wrong.contains("header 2") && !wrong.contains("secret"), "{wrong}");
    }
}
