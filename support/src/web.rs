//! The HTTP client of the whole platform: [`Client`] for one server, and functions for a single request. It connects
//! through [`outbound`](crate::outbound).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
pub use hyper::StatusCode;
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::http::request::Builder;
use hyper::{Method, Request, Response, Uri, header};
use hyper_util::rt::TokioIo;
use klamm_security::Secret;
use klamm_security::tls::{ClientTls, client_config};
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::outbound::{OutboundDialer, authorities, host_of};
use crate::{Dial, DialFuture, Stream};

/// The time limit for a response. The next constant limits its size.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The same limits for [`download`].
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(30);
const DOWNLOAD_BYTES_MAX: usize = 256 << 20;

/// How many redirects are followed.
pub(crate) const REDIRECTS_MAX: usize = 5;

pub(crate) const NO_RESPONSE: &str = "it does not answer";

/// A client for one server, with one request at a time. The caller sets the time limit.
#[derive(Debug)]
pub struct Client {
    /// `HOST:PORT`.
    address: String,
    /// For the header `Host`.
    host: String,
    dial: Arc<dyn Dial>,
    idle_connection: Option<SendRequest<Full<Bytes>>>,
}

impl Client {
    /// A client for `HOST:PORT`; it connects with the first request.
    pub fn new(address: String, dial: Arc<dyn Dial>) -> Client {
        Client {
            host: address.clone(),
            address,
            dial,
            idle_connection: None,
        }
    }

    /// A client for the server of an `http` or `https` URL. `trusted` is as for [`get`].
    ///
    /// # Errors
    /// If the URL has no host, or the CA certificates cannot be used.
    pub fn of(url: &Uri, trusted: Option<Vec<CertificateDer<'static>>>) -> Result<Client, String> {
        let tls = (url.scheme_str() == Some("https")).then(|| {
            let config = client_config(ClientTls {
                trusted: trusted.map_or_else(authorities, Ok)?,
                ..ClientTls::default()
            });
            let config = Arc::new(config.map_err(|error| error.to_string())?);
            let reword = std::convert::identity;
            Ok::<_, String>(TlsDialer { config, reword })
        });
        Client::with_tls(url, tls.transpose()?)
    }

    /// A client for the server of a URL. `tls` is for an `https` URL.
    pub(crate) fn with_tls(url: &Uri, tls: Option<TlsDialer>) -> Result<Client, String> {
        let authority = url.authority().ok_or("the address names no host")?;
        let (dial, usual_port): (Arc<dyn Dial>, _) = match tls {
            Some(dialer) => (Arc::new(dialer), 443),
            None => (Arc::new(OutboundDialer), 80),
        };
        let address = format!("{}:{}", authority.host(), url.port_u16().unwrap_or(usual_port));
        Ok(Client {
            host: authority.to_string(),
            ..Client::new(address, dial)
        })
    }

    /// Sends a request on a new connection, and returns the response before its body has arrived.
    ///
    /// # Errors
    /// Why there is no response.
    pub async fn stream(&self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, String> {
        self.send(&mut self.connect().await?, request).await
    }

    /// Sends a request, returns the whole response, and keeps the connection.
    ///
    /// # Errors
    /// Why there is no response, or none of at most 4 MiB. The server may have handled the request.
    pub async fn call(&mut self, request: Request<Full<Bytes>>) -> Result<Response<Bytes>, String> {
        // A server may close an idle connection just as the next request is sent. Retry on a new connection then.
        if let Some(idle_connection) = self.idle_connection.take()
            && let Ok(response) = self.exchange(idle_connection, request.clone()).await
        {
            return Ok(response);
        }
        let sender = self.connect().await?;
        self.exchange(sender, request).await
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>, String> {
        let stream = self
            .dial
            .dial(&self.address)
            .await
            .map_err(|error| error.to_string())?;
        let (sender, connection) = handshake(TokioIo::new(stream))
            .await
            .map_err(|error| error.to_string())?;
        tokio::spawn(connection);
        Ok(sender)
    }

    async fn send(
        &self,
        sender: &mut SendRequest<Full<Bytes>>,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, String> {
        let host = header::HeaderValue::from_str(&self.host).map_err(|error| error.to_string())?;
        request.headers_mut().entry(header::HOST).or_insert(host);
        sender.ready().await.map_err(|error| error.to_string())?;
        sender
            .send_request(request)
            .await
            .map_err(|error| error.to_string())
    }

    async fn exchange(
        &mut self,
        mut sender: SendRequest<Full<Bytes>>,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Bytes>, String> {
        let (head, body) = self.send(&mut sender, request).await?.into_parts();
        let body = read_body(body, RESPONSE_BYTES_MAX).await?;
        self.idle_connection = Some(sender);
        Ok(Response::from_parts(head, body))
    }
}

async fn read_body(body: Incoming, bytes_max: usize) -> Result<Bytes, String> {
    let body = Limited::new(body, bytes_max).collect().await;
    Ok(body
        .map_err(|_| "its answer is too large or breaks off")?
        .to_bytes())
}

/// Opens streams with TLS.
#[derive(Debug)]
pub(crate) struct TlsDialer {
    pub config: Arc<ClientConfig>,
    /// Rewords the error of a handshake.
    pub reword: fn(io::Error) -> io::Error,
}

impl Dial for TlsDialer {
    fn dial<'a>(&'a self, address: &'a str) -> DialFuture<'a> {
        Box::pin(async move {
            let name = ServerName::try_from(host_of(address).to_owned()).map_err(io::Error::other)?;
            let stream = OutboundDialer::connect(address).await?;
            let stream = TlsConnector::from(Arc::clone(&self.config))
                .connect(name, stream)
                .await
                .map_err(self.reword)?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}

/// Why a URL has given no content. It has nothing of the response's body, which may be secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WebError {
    /// The server has responded with a status that is no success.
    #[error("it answers {}", .0.as_u16())]
    Status(StatusCode),
    /// No whole response has come in time.
    #[error("{NO_RESPONSE}")]
    TimedOut,
    /// The URL, the connection, a redirect or the file has failed.
    #[error("{0}")]
    Unavailable(String),
}

/// Gets the content of a URL, with a name and a password for basic authentication if `client` has them. `file:` URLs are files.
/// `trusted` has the CA certificates for the server's certificate; `None` means those of the operating system. Redirects are followed
/// only without credentials, and never from https to http.
///
/// # Errors
/// [`WebError`].
pub async fn get(
    client: Option<&(String, Secret)>,
    url: &str,
    trusted: Option<Vec<CertificateDer<'static>>>,
) -> Result<Vec<u8>, WebError> {
    get_or_post_form(client, url, trusted, None).await
}

/// Like [`get`], for a large document of an HTTP server. It follows no redirect.
///
/// # Errors
/// [`WebError`].
pub async fn download(client: Option<&(String, Secret)>, url: &str) -> Result<Bytes, WebError> {
    let download = async {
        let (server, request) =
            prepare(authorized_request(client), url, None, "").map_err(WebError::Unavailable)?;
        let response = server.stream(request).await.map_err(WebError::Unavailable)?;
        if !response.status().is_success() {
            return Err(WebError::Status(response.status()));
        }
        read_body(response.into_body(), DOWNLOAD_BYTES_MAX)
            .await
            .map_err(WebError::Unavailable)
    };
    timeout(DOWNLOAD_TIMEOUT, download)
        .await
        .map_err(|_| WebError::TimedOut)?
}

/// Like [`get`], with a bearer token. It follows no redirect.
///
/// # Errors
/// [`WebError`].
pub async fn get_with_token(
    token: &Secret,
    url: &str,
    trusted: Option<Vec<CertificateDer<'static>>>,
) -> Result<Vec<u8>, WebError> {
    let request = Request::builder().header(header::AUTHORIZATION, format!("Bearer {}", token.reveal()));
    let response = timeout(RESPONSE_TIMEOUT, exchange(request, url, trusted, "")).await;
    let response = response
        .map_err(|_| WebError::TimedOut)?
        .map_err(WebError::Unavailable)?;
    match response.status().is_success() {
        true => Ok(response.into_body()),
        false => Err(WebError::Status(response.status())),
    }
}

/// Like [`get`]. With a form, it posts that, and follows no redirect.
pub(crate) async fn get_or_post_form(
    client: Option<&(String, Secret)>,
    url: &str,
    trusted: Option<Vec<CertificateDer<'static>>>,
    form: Option<&str>,
) -> Result<Vec<u8>, WebError> {
    if let Some(file) = url.strip_prefix("file:") {
        let file = file.strip_prefix("//").unwrap_or(file).to_owned();
        let read = tokio::task::spawn_blocking(move || crate::read_setting_file(file)).await;
        return read
            .map_err(io::Error::from)
            .flatten()
            .map_err(|error| WebError::Unavailable(error.to_string()));
    }
    let response = fetch_from_server(client, url, trusted, form);
    timeout(RESPONSE_TIMEOUT, response)
        .await
        .map_err(|_| WebError::TimedOut)?
}

/// Sends a request with an optional JSON body, and returns the response's status and body, even for an error
/// status.
///
/// # Errors
/// When there is no response.
pub async fn send(
    client: Option<&(String, Secret)>,
    method: &str,
    url: &str,
    json: Option<&str>,
) -> Result<(u16, Vec<u8>), String> {
    let request = authorized_request(client)
        .method(method)
        .header(header::CONTENT_TYPE, "application/json");
    let response = exchange(request, url, None, json.unwrap_or_default());
    let response = timeout(RESPONSE_TIMEOUT, response)
        .await
        .map_err(|_| NO_RESPONSE.to_owned())??;
    Ok((response.status().as_u16(), response.into_body()))
}

/// Posts JSON with further headers, and returns the status of the response.
///
/// # Errors
/// When there is no response.
pub async fn post(url: &str, headers: &header::HeaderMap, json: &str) -> Result<u16, String> {
    let mut request = Request::builder()
        .method(Method::POST)
        .header(header::CONTENT_TYPE, "application/json");
    for (name, value) in headers {
        request = request.header(name, value);
    }
    let response = timeout(RESPONSE_TIMEOUT, exchange(request, url, None, json)).await;
    Ok(response.map_err(|_| NO_RESPONSE.to_owned())??.status().as_u16())
}

/// A request with basic authentication, if there are credentials.
fn authorized_request(client: Option<&(String, Secret)>) -> Builder {
    let Some((name, password)) = client else {
        return Request::builder();
    };
    let basic = BASE64.encode(format!("{name}:{}", password.reveal()));
    Request::builder().header(header::AUTHORIZATION, format!("Basic {basic}"))
}

async fn fetch_from_server(
    client: Option<&(String, Secret)>,
    url: &str,
    trusted: Option<Vec<CertificateDer<'static>>>,
    form: Option<&str>,
) -> Result<Vec<u8>, WebError> {
    let mut url = url.to_owned();
    for _ in 0..=REDIRECTS_MAX {
        let mut request = authorized_request(client);
        if form.is_some() {
            request = request
                .method(Method::POST)
                .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        let response = exchange(request, &url, trusted.clone(), form.unwrap_or_default())
            .await
            .map_err(WebError::Unavailable)?;
        let location = response.headers().get(header::LOCATION);
        let location = location.and_then(|location| location.to_str().ok());
        match (response.status().as_u16(), location) {
            (200..=299, _) => return Ok(response.into_body()),
            (301..=303 | 307 | 308, Some(location)) if client.is_none() && form.is_none() => {
                url = redirect_target(&url, location).ok_or_else(|| {
                    WebError::Unavailable("it redirects to an address that is less safe, or none".to_owned())
                })?;
            }
            _ => return Err(WebError::Status(response.status())),
        }
    }
    Err(WebError::Unavailable(format!(
        "it redirects more than {REDIRECTS_MAX} times"
    )))
}

/// The URL that a redirect leads to; `None` if it is neither https nor has the scheme of `from`.
pub(crate) fn redirect_target(from: &str, location: &str) -> Option<String> {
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

/// Sends a request, and returns the whole response.
async fn exchange(
    request: Builder,
    url: &str,
    trusted: Option<Vec<CertificateDer<'static>>>,
    body: &str,
) -> Result<Response<Vec<u8>>, String> {
    let (mut server, request) = prepare(request, url, trusted, body)?;
    Ok(server.call(request).await?.map(Vec::from))
}

/// The client for a URL's server, and the request for it.
fn prepare(
    request: Builder,
    url: &str,
    trusted: Option<Vec<CertificateDer<'static>>>,
    body: &str,
) -> Result<(Client, Request<Full<Bytes>>), String> {
    let uri: Uri = url.parse().map_err(|_| "the address is none".to_owned())?;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let request = request
        .uri(path)
        .header(header::ACCEPT, "application/json")
        .body(Full::new(Bytes::from(body.to_owned())))
        .map_err(|error| error.to_string())?;
    Ok((Client::of(&uri, trusted)?, request))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

    use super::*;

    #[test]
    fn a_redirect_never_leaves_tls_or_the_web() {
        let to = |location| redirect_target("https://id:8443/realms/keys?v=1", location);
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
                let response = format!("HTTP/1.1 {head}\r\nContent-Length: 4\r\n\r\nkeys");
                lines.get_mut().write_all(response.as_bytes()).await.unwrap();
            }
        });
        let get = async |client, path| {
            let body = get(client, &format!("{server}{path}"), None).await;
            body.map_err(|error| error.to_string())
        };
        let client = ("ann".to_owned(), Secret::new("secret"));
        assert_eq!(get(None, "/old").await.unwrap(), b"keys");
        assert_eq!(get(Some(&client), "/old").await.unwrap_err(), "it answers 302");
        assert_eq!(
            get(None, "/loop").await.unwrap_err(),
            "it redirects more than 5 times"
        );
    }
}
