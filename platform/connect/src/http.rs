//! A small HTTP client: one connection, one request at a time, answers that fit into memory.

use std::sync::Arc;
use std::time::Duration;

use axum::http::request::Builder;
use axum::http::{Request, header};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use klamm_client::Dial;
use tokio::time::timeout;

use crate::ConnectError;
use crate::tls::Plain;

/// The largest answer, in bytes. Answers are short: results of queries about tables, and errors.
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// A client for one server.
#[derive(Debug)]
pub struct Client {
    place: String,
    authorization: Option<String>,
    within: Duration,
    dial: Arc<dyn Dial>,
    sender: Option<SendRequest<Full<Bytes>>>,
}

impl Client {
    /// A client for `HOST:PORT`; it connects with the first request.
    pub fn new(place: String, authorization: Option<String>, within: Duration) -> Client {
        Client {
            place,
            authorization,
            within,
            dial: Arc::new(Plain),
            sender: None,
        }
    }

    /// The same over streams with TLS.
    #[must_use]
    pub fn over(self, dial: Arc<dyn Dial>) -> Client {
        Client { dial, ..self }
    }

    /// Sends a GET request for a path.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`].
    pub async fn get(&mut self, path: &str) -> Result<(u16, String), ConnectError> {
        self.ask(Request::get(path), Bytes::new()).await
    }

    /// Sends a POST request; returns the status and text of the answer.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`]: it is unknown then whether the server has handled the request.
    pub async fn post(&mut self, path: &str, kind: &str, body: Bytes) -> Result<(u16, String), ConnectError> {
        let request = Request::post(path).header(header::CONTENT_TYPE, kind);
        self.ask(request, body).await
    }

    /// Sends any request; returns the status and text of the answer.
    ///
    /// # Errors
    /// As [`Client::post`].
    pub async fn ask(&mut self, mut request: Builder, body: Bytes) -> Result<(u16, String), ConnectError> {
        if request
            .headers_ref()
            .is_some_and(|headers| !headers.contains_key(header::HOST))
        {
            request = request.header(header::HOST, &self.place);
        }
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let request = request
            .body(Full::new(body))
            .map_err(|error| ConnectError::Config(format!("{} cannot be asked: {error}", self.place)))?;
        let within = self.within;
        // A server may close a kept connection just as the next request is sent: then try again with a new one.
        let kept = self.sender.is_some();
        let exchange = async {
            match self.exchange(request.clone()).await {
                Err(_) if kept => self.exchange(request).await,
                answer => answer,
            }
        };
        let answer = timeout(within, exchange).await;
        let answer = answer.unwrap_or_else(|_| Err(format!("no answer within {within:?}")));
        answer.map_err(|reason| {
            self.sender = None;
            ConnectError::Unavailable(format!("{} cannot be reached: {reason}", self.place))
        })
    }

    async fn exchange(&mut self, request: Request<Full<Bytes>>) -> Result<(u16, String), String> {
        let said = |error: &dyn std::fmt::Display| error.to_string();
        let mut sender = match self.sender.take().filter(|sender| !sender.is_closed()) {
            Some(sender) => sender,
            None => {
                let stream = self.dial.dial(&self.place).await.map_err(|error| said(&error))?;
                let (sender, connection) = handshake(TokioIo::new(stream))
                    .await
                    .map_err(|error| said(&error))?;
                tokio::spawn(connection);
                sender
            }
        };
        sender.ready().await.map_err(|error| said(&error))?;
        let answer = sender.send_request(request).await.map_err(|error| said(&error))?;
        let status = answer.status().as_u16();
        let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX).collect().await;
        let body = body.map_err(|error| said(&error))?.to_bytes();
        self.sender = Some(sender);
        Ok((status, String::from_utf8_lossy(&body).into_owned()))
    }
}

/// Escapes text for a query string.
pub fn escaped(text: &str) -> String {
    let escape = |byte: u8| match byte {
        b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => char::from(byte).to_string(),
        byte => format!("%{byte:02X}"),
    };
    text.bytes().map(escape).collect()
}

/// Decodes `%41`. A percent sign without two hexadecimal digits stands for itself.
pub fn unescaped(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let hex = part.get(..2).filter(|hex| !hex.starts_with('+'));
        match hex.and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(byte) => bytes.extend([byte].into_iter().chain(part[2..].bytes())),
            None => bytes.extend([b'%'].into_iter().chain(part.bytes())),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Reads `HOST`, `HOST:PORT` or `[IPV6]:PORT`; `None` for an invalid port. The host has no brackets.
pub fn host_and_port(text: &str, usual_port: u16) -> Option<(String, u16)> {
    let (host, port) = match text.rsplit_once(':').filter(|(_, port)| !port.contains(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (text, usual_port),
    };
    let host = host.trim_matches(['[', ']']);
    Some((if host.is_empty() { "localhost" } else { host }.to_owned(), port))
}

/// `HOST:PORT`, with brackets around an IPv6 address.
pub fn place_of(host: &str, port: impl std::fmt::Display) -> String {
    match host.contains(':') && !host.starts_with('[') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}
