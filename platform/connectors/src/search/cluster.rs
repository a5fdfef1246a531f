//! [`SearchCluster`]: requests to the nodes in `connection.url`. It stays with one node until that fails.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Method, Request, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::http::{Client, host_port_text, unescaped};
use klamm_connect_runtime::settings::{Settings, below, items};
use klamm_connect_runtime::tls::encrypted_over;
use klamm_object_store::GuardedDialer;
use klamm_support::{Dial, DialFuture};
use serde_json::Value as Json;
use url::Url;

use super::options::own;

/// Stands for a time limit of 0.
const NO_LIMIT: Duration = Duration::from_secs(7 * 24 * 3600);

struct SearchNode {
    client: Client,
    /// The path of the URL, without a slash at its end.
    prefix: String,
}

pub(crate) struct SearchCluster {
    /// At least one. The first gets the next request.
    nodes: Vec<SearchNode>,
    compresses: bool,
}

impl SearchCluster {
    /// # Errors
    /// [`ConnectError::Config`] for an invalid URL, key store or trust store.
    pub(crate) fn from_settings(settings: &Settings) -> Result<SearchCluster, ConnectError> {
        let limit = |name| {
            Some(settings.millis(name))
                .filter(|time| !time.is_zero())
                .unwrap_or(NO_LIMIT)
        };
        let urls = urls(settings.text("connection.url"))?;
        let mut dial: Arc<dyn Dial> = Arc::new(TimeoutDialer(
            GuardedDialer::default(),
            limit("connection.timeout.ms"),
        ));
        // With one encrypted node, a failover must not send the password in the clear.
        if urls.iter().any(|url| url.scheme() == "https") {
            let prefix = if settings.knows("write.method") {
                "elastic.https."
            } else {
                "connection."
            };
            let mut tls = below(settings.given(), prefix);
            tls.retain(|name, _| name.starts_with("ssl."));
            if own(settings, "connection.trust.all.certificates").eq_ignore_ascii_case("true") {
                tls.insert(
                    "enable.ssl.certificate.verification".to_owned(),
                    "false".to_owned(),
                );
            }
            dial = encrypted_over(dial, tls, prefix)?;
        }
        let node = |url: &Url| {
            let login = match (settings.optional("connection.username"), url.username()) {
                (Some(user), _) => Some(format!("{user}:{}", settings.text("connection.password"))),
                (None, "") => None,
                (None, user) => Some(unescaped(&format!(
                    "{user}:{}",
                    url.password().unwrap_or_default()
                ))),
            };
            let host_port = host_port_text(
                url.host_str().unwrap_or_default(),
                url.port_or_known_default().unwrap_or(80),
            );
            let login = login.map(|login| format!("Basic {}", BASE64.encode(login)));
            SearchNode {
                client: Client::new(host_port, login, limit("read.timeout.ms")).over(Arc::clone(&dial)),
                prefix: url.path().trim_end_matches('/').to_owned(),
            }
        };
        Ok(SearchCluster {
            nodes: urls.iter().map(node).collect(),
            compresses: own(settings, "connection.compression").eq_ignore_ascii_case("true"),
        })
    }

    /// Sends a request that may be repeated at any time, to one node after the other until one responds.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`].
    pub(crate) async fn request(
        &mut self,
        method: Method,
        path: &str,
        json: Option<&Json>,
    ) -> Result<(u16, String), ConnectError> {
        let body = Bytes::from(json.map(Json::to_string).unwrap_or_default());
        for _ in 1..self.nodes.len() {
            if let Ok(response @ (..500, _)) = self
                .send(method.clone(), path, "application/json", body.clone())
                .await
            {
                return Ok(response);
            }
        }
        self.send(method, path, "application/json", body).await
    }

    /// Sends a bulk request to one node.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`]: the server may have handled it, or may do so later.
    pub(crate) async fn bulk(&mut self, path: &str, body: Vec<u8>) -> Result<(u16, String), ConnectError> {
        self.send(Method::POST, path, "application/x-ndjson", body.into())
            .await
    }

    pub(crate) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    async fn send(
        &mut self,
        method: Method,
        path: &str,
        kind: &str,
        mut body: Bytes,
    ) -> Result<(u16, String), ConnectError> {
        let node = &mut self.nodes[0];
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", node.prefix));
        if !body.is_empty() {
            request = request.header(header::CONTENT_TYPE, kind);
            if self.compresses
                && let Ok(compressed) = gzip(&body)
            {
                (request, body) = (
                    request.header(header::CONTENT_ENCODING, "gzip"),
                    compressed.into(),
                );
            }
        }
        let response = node.client.request(request, body).await;
        if matches!(response, Err(_) | Ok((429 | 500.., _))) {
            self.nodes.rotate_left(1);
        }
        response
    }
}

/// Reads `connection.url`. A URL without a scheme has `http`.
///
/// # Errors
/// [`ConnectError::Config`], which quotes no URL: it may have a password.
pub(crate) fn urls(list: &str) -> Result<Vec<Url>, ConnectError> {
    let url = |text: &str| {
        // Only a password behind a scheme is recognised, and so hidden from people.
        let scheme = match (text.contains("://"), text.contains('@')) {
            (true, _) => "",
            (false, false) => "http://",
            (false, true) => return None,
        };
        let url = Url::parse(&format!("{scheme}{text}")).ok()?;
        (matches!(url.scheme(), "http" | "https") && url.query().is_none() && url.fragment().is_none())
            .then_some(url)
    };
    let urls: Option<Vec<Url>> = items(list).map(url).collect();
    urls.filter(|urls| !urls.is_empty()).ok_or_else(|| {
        ConnectError::Config(
            "connection.url: a list of http://HOST:PORT or https://HOST:PORT is wanted".to_owned(),
        )
    })
}

fn gzip(body: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(body)?;
    encoder.finish()
}

/// A dialer with a connect timeout, so that a node whose machine is off does not use up a request's time limit.
#[derive(Debug)]
struct TimeoutDialer(GuardedDialer, Duration);

impl Dial for TimeoutDialer {
    fn dial<'a>(&'a self, host_port: &'a str) -> DialFuture<'a> {
        Box::pin(async move {
            let late = || Err(io::Error::other(format!("no answer within {:?}", self.1)));
            tokio::time::timeout(self.1, self.0.dial(host_port))
                .await
                .unwrap_or_else(|_| late())
        })
    }
}
