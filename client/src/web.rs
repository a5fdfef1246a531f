//! A single HTTP request, for identity providers, Connect and collectors of traces.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::http::request::Builder;
use hyper::{Method, Request, Response, Uri, header};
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

/// How many redirects are followed.
const REDIRECTS_MAX: usize = 5;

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
/// server's certificate; `None` means those of the operating system. Redirects are followed only without a form and
/// credentials, and never from https to http.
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
    let answer = timeout(ANSWER_TIME, answer)
        .await
        .map_err(|_| SILENT.to_owned())??;
    Ok((answer.status().as_u16(), answer.into_body()))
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
    Ok(answer.map_err(|_| SILENT.to_owned())??.status().as_u16())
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
    let mut url = url.to_owned();
    for _ in 0..=REDIRECTS_MAX {
        let mut request = by(client);
        if form.is_some() {
            request = request
                .method(Method::POST)
                .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        let answer = exchange(request, &url, trusted.clone(), form.unwrap_or_default()).await?;
        let location = answer.headers().get(header::LOCATION);
        let location = location.and_then(|location| location.to_str().ok());
        match (answer.status().as_u16(), location) {
            (200..=299, _) => return Ok(answer.into_body()),
            (301..=303 | 307 | 308, Some(location)) if client.is_none() && form.is_none() => {
                url = redirected(&url, location)
                    .ok_or("it redirects to an address that is less safe, or none")?;
            }
            (status, _) => return Err(format!("it answers {status}")),
        }
    }
    Err(format!("it redirects more than {REDIRECTS_MAX} times"))
}

/// The URL that a redirect leads to; `None` if it is neither https nor has the scheme of `from`.
fn redirected(from: &str, location: &str) -> Option<String> {
    let from: Uri = from.parse().ok()?;
    let (scheme, authority) = (from.scheme_str()?, from.authority()?);
    let url = match location.split_once("://") {
        Some((other, _)) if !other.contains(['/', '?']) => {
            return (other == scheme || other == "https").then(|| location.to_owned());
        }
        _ if location.starts_with("//") => format!("{scheme}:{location}"),
        _ if location.starts_with('/') => format!("{scheme}://{authority}{location}"),
        _ => format!(
            "{scheme}://{authority}{}/{location}",
            from.path().rsplit_once('/')?.0
        ),
    };
    Some(url)
}

/// Sends a request, and returns the whole answer.
async fn exchange(
    request: Builder,
    url: &str,
    trusted: Option<Vec<CertificateDer<'static>>>,
    body: &str,
) -> Result<Response<Vec<u8>>, String> {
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
) -> Result<Response<Vec<u8>>, String> {
    let broken = |error: hyper::Error| error.to_string();
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(broken)?;
    tokio::spawn(connection);
    let response = sender.send_request(request).await.map_err(broken)?;
    let (head, body) = response.into_parts();
    let body = Limited::new(body, ANSWER_BYTES).collect().await;
    let body = body.map_err(|_| "its answer is too large or breaks off")?;
    Ok(Response::from_parts(head, body.to_bytes().to_vec()))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

    use super::*;

    #[test]
    fn a_redirect_never_leaves_tls_or_the_web() {
        let to = |location| redirected("https://id:8443/realms/keys?v=1", location);
        assert_eq!(to("https://cdn/k").as_deref(), Some("https://cdn/k"));
        assert_eq!(to("//cdn/k").as_deref(), Some("https://cdn/k"));
        assert_eq!(
            to("/k?from=http://a").as_deref(),
            Some("https://id:8443/k?from=http://a")
        );
        assert_eq!(to("certs").as_deref(), Some("https://id:8443/realms/certs"));
        assert_eq!(to("http://cdn/k"), None);
        assert_eq!(to("file:///k"), None);
    }

    #[tokio::test]
    async fn only_a_request_without_secrets_follows_redirects_and_not_for_ever() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut lines = BufReader::new(stream).lines();
                let first = lines.next_line().await.unwrap().unwrap();
                while lines
                    .next_line()
                    .await
                    .unwrap()
                    .is_some_and(|line| !line.is_empty())
                {}
                let head = match first.split(' ').nth(1) {
                    Some("/old") => "302 Found\r\nLocation: /new",
                    Some("/new") => "200 OK",
                    _ => "307 Again\r\nLocation: /loop",
                };
                let answer = format!("HTTP/1.1 {head}\r\nContent-Length: 4\r\n\r\nkeys");
                lines.get_mut().write_all(answer.as_bytes()).await.unwrap();
            }
        });
        let get = async |client, path| ask_as(client, &format!("{server}{path}"), None, None).await;
        let client = ("ann".to_owned(), Secret::new("secret"));
        assert_eq!(get(None, "/old").await.unwrap(), b"keys");
        assert_eq!(get(Some(&client), "/old").await.unwrap_err(), "it answers 302");
        assert_eq!(
            get(None, "/loop").await.unwrap_err(),
            "it redirects more than 5 times"
        );
    }
}
