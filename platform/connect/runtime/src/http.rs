//! The platform's HTTP client with a connector's login, time limit and errors, and the parts of URLs.

use std::sync::Arc;
use std::time::Duration;

use axum::http::request::Builder;
use axum::http::{Request, header};
use bytes::Bytes;
use http_body_util::Full;
use klamm_support::{Dial, web};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::timeout;

use crate::ConnectError;
use crate::tls::TcpDialer;

/// A client for one server.
#[derive(Debug)]
pub struct Client {
    host_port: String,
    authorization: Option<String>,
    time_limit: Duration,
    web: web::Client,
}

impl Client {
    /// A client for `HOST:PORT`; it connects with the first request.
    pub fn new(host_port: String, authorization: Option<String>, time_limit: Duration) -> Client {
        Client {
            web: web::Client::new(host_port.clone(), Arc::new(TcpDialer)),
            host_port,
            authorization,
            time_limit,
        }
    }

    /// Makes the client connect through `dial`, for example with TLS.
    #[must_use]
    pub fn over(self, dial: Arc<dyn Dial>) -> Client {
        let web = web::Client::new(self.host_port.clone(), dial);
        Client { web, ..self }
    }

    /// Sends a GET request for a path.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`].
    pub async fn get(&mut self, path: &str) -> Result<(u16, String), ConnectError> {
        self.request(Request::get(path), Bytes::new()).await
    }

    /// Sends a POST request; returns the status and text of the response.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`]: it is unknown then whether the server has handled the request.
    pub async fn post(&mut self, path: &str, kind: &str, body: Bytes) -> Result<(u16, String), ConnectError> {
        let request = Request::post(path).header(header::CONTENT_TYPE, kind);
        self.request(request, body).await
    }

    /// Sends any request; returns the status and text of the response.
    ///
    /// # Errors
    /// As [`Client::post`].
    pub async fn request(
        &mut self,
        mut request: Builder,
        body: Bytes,
    ) -> Result<(u16, String), ConnectError> {
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let request = request
            .body(Full::new(body))
            .map_err(|error| ConnectError::Config(format!("{} cannot be asked: {error}", self.host_port)))?;
        let time_limit = self.time_limit;
        let response = timeout(time_limit, self.web.call(request)).await;
        let response = response.unwrap_or_else(|_| Err(format!("no answer within {time_limit:?}")));
        let away =
            |reason| ConnectError::Unavailable(format!("{} cannot be reached: {reason}", self.host_port));
        let response = response.map_err(away)?;
        Ok((
            response.status().as_u16(),
            String::from_utf8_lossy(response.body()).into_owned(),
        ))
    }
}

/// Escapes text for a query string.
pub fn escaped(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Decodes `%41`. A percent sign without two hexadecimal digits stands for itself.
pub fn unescaped(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let hex = part.get(..2).filter(|hex| !hex.starts_with('+'));
        match hex.and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(byte) => bytes.extend([byte].into_iter().chain(part[2..].bytes())),
            None => bytes.extend("%".bytes().chain(part.bytes())),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Reads `HOST`, `HOST:PORT` or `[IPV6]:PORT`; `None` for an invalid port. The host has no brackets.
pub fn host_and_port(text: &str, default_port: u16) -> Option<(String, u16)> {
    let (host, port) = match text.rsplit_once(':').filter(|(_, port)| !port.contains(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (text, default_port),
    };
    let host = host.trim_matches(['[', ']']);
    Some((if host.is_empty() { "localhost" } else { host }.to_owned(), port))
}

/// `HOST:PORT`, with brackets around an IPv6 address.
pub fn host_port_text(host: &str, port: impl std::fmt::Display) -> String {
    match host.contains(':') && !host.starts_with('[') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}
