//! A single HTTP request, for identity providers, Connect and collectors of traces.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::http::request::Builder;
use hyper::{Method, Request, Uri, header};
use hyper_util::rt::TokioIo;
use klamm_security::Secret;
use klamm_security::tls::{ClientTls, client_config};
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// The time limit for an answer. The next constant limits its size.
const ANSWER_TIME: Duration = Duration::from_secs(10);
const ANSWER_BYTES: usize = 4 << 20;

const SILENT: &str = "it does not answer";

/// A form, with the name and password of the client that sends it.
#[derive(Clone, Debug)]
pub struct Form {
    /// Name and password, for basic authentication.
    pub client: (String, Secret),
    /// The form, encoded.
    pub body: String,
}

/// Gets the content of a URL, or sends a form there. `file:` URLs are files. `trusted` has the authorities for the
/// server's certificate; `None` means those of the operating system.
///
/// # Errors
/// A description of the error, without any content of the answer.
pub async fn ask(
    url: &str,
    trusted: Option<Vec<CertificateDer<'static>>>,
    form: Option<&Form>,
) -> Result<Vec<u8>, String> {
    let client = form.map(|form| &form.client);
    ask_as(client, url, trusted, form.map(|form| form.body.as_str())).await
}

/// The same with a name and a password for basic authentication, with or without a form.
///
/// # Errors
/// As for [`ask`].
pub async fn ask_as(
    client: Option<&(String, Secret)>,
    url: &str,
    trusted: Option<Vec<CertificateDer<'static>>>,
    form: Option<&str>,
) -> Result<Vec<u8>, String> {
    if let Some(file) = url.strip_prefix("file:") {
        let file = file.strip_prefix("//").unwrap_or(file).to_owned();
        let read = tokio::task::spawn_blocking(move || crate::read_setting_file(file)).await;
        return read
            .map_err(io::Error::from)
            .flatten()
            .map_err(|error| error.to_string());
    }
    let answer = ask_server(client, url, trusted, form);
    timeout(ANSWER_TIME, answer)
        .await
        .map_err(|_| SILENT.to_owned())?
}

/// Sends a request with an optional JSON body, and returns the answer's status and body, even for an error
/// status.
///
/// # Errors
/// When there is no answer.
pub async fn send(
    client: Option<&(String, Secret)>,
    method: &str,
    url: &str,
    json: Option<&str>,
) -> Result<(u16, Vec<u8>), String> {
    let request = by(client)
        .method(method)
        .header(header::CONTENT_TYPE, "application/json");
    let answer = exchange(request, url, None, json.unwrap_or_default());
    timeout(ANSWER_TIME, answer)
        .await
        .map_err(|_| SILENT.to_owned())?
}

/// Posts JSON with further headers, and returns the status of the answer.
///
/// # Errors
/// When there is no answer.
pub async fn post(url: &str, headers: &header::HeaderMap, json: &str) -> Result<u16, String> {
    let mut request = Request::builder()
        .method(Method::POST)
        .header(header::CONTENT_TYPE, "application/json");
    for (name, value) in headers {
        request = request.header(name, value);
    }
    let answer = timeout(ANSWER_TIME, exchange(request, url, None, json)).await;
    Ok(answer.map_err(|_| SILENT.to_owned())??.0)
}

/// A request with basic authentication, if there are credentials.
fn by(client: Option<&(String, Secret)>) -> Builder {
    let Some((name, password)) = client else {
        return Request::builder();
    };
    let basic = BASE64.encode(format!("{name}:{}", password.reveal()));
    Request::builder().header(header::AUTHORIZATION, format!("Basic {basic}"))
}

async fn ask_server(
    client: Option<&(String, Secret)>,
    url: &str,
    trusted: Option<Vec<CertificateDer<'static>>>,
    form: Option<&str>,
) -> Result<Vec<u8>, String> {
    let mut request = by(client);
    if form.is_some() {
        request = request
            .method(Method::POST)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
    }
    match exchange(request, url, trusted, form.unwrap_or_default()).await? {
        (200..=299, body) => Ok(body),
        (status, _) => Err(format!("it answers {status}")),
    }
}

/// Sends a request, and returns the status and body of the answer.
async fn exchange(
    request: Builder,
    url: &str,
    trusted: Option<Vec<CertificateDer<'static>>>,
    body: &str,
) -> Result<(u16, Vec<u8>), String> {
    let uri: Uri = url.parse().map_err(|_| "the address is none".to_owned())?;
    let host = uri
        .host()
        .ok_or("the address names no host")?
        .trim_matches(['[', ']'])
        .to_owned();
    let is_secure = uri.scheme_str() == Some("https");
    let port = uri.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
    let stream = TcpStream::connect((host.as_str(), port))
        .await
        .map_err(|error| error.to_string())?;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    let request = request
        .uri(path)
        .header(header::HOST, authority)
        .header(header::ACCEPT, "application/json");
    let request = request
        .body(Full::new(Bytes::from(body.to_owned())))
        .map_err(|error| error.to_string())?;
    if !is_secure {
        return talk(stream, request).await;
    }
    let tls = ClientTls {
        trusted: trusted.unwrap_or_else(system_authorities),
        ..ClientTls::default()
    };
    let config = client_config(tls).map_err(|error| error.to_string())?;
    let name = ServerName::try_from(host).map_err(|error| error.to_string())?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    talk(stream.map_err(|error| error.to_string())?, request).await
}

/// The authorities that the operating system trusts.
pub(crate) fn system_authorities() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

async fn talk(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Full<Bytes>>,
) -> Result<(u16, Vec<u8>), String> {
    let broken = |error: hyper::Error| error.to_string();
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(broken)?;
    tokio::spawn(connection);
    let response = sender.send_request(request).await.map_err(broken)?;
    let status = response.status().as_u16();
    let body = Limited::new(response.into_body(), ANSWER_BYTES).collect().await;
    let body = body.map_err(|_| "its answer is too large or breaks off")?;
    Ok((status, body.to_bytes().to_vec()))
}
