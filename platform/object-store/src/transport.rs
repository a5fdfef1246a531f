//! Sends the requests of `object_store` with the platform's HTTP client, and tells its errors apart.

use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::http::{HeaderValue, Method, Request, Response, Uri, header};
use klamm_support::sync::lock;
use klamm_support::{Dial, Tcp, web};
use object_store::aws::AmazonS3Builder;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientOptions, RetryConfig};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use url::Url;

use super::metadata;
use super::retry::{Retries, is_busy};

/// The codes of retriable errors, in addition to retriable HTTP statuses: a request was damaged or slow, met another
/// one, or was throttled, or a rule of the bucket has ended its upload.
const RETRIABLE: &str = "RequestTimeout RequestTimeTooSkewed IncompleteBody BadDigest XAmzContentSHA256Mismatch \
    OperationAborted ConditionalRequestConflict InternalError SlowDown ServiceUnavailable KMS.ThrottlingException \
    ThrottlingException Throttling IDPCommunicationError NoSuchUpload";

/// The header with an object's CRC. A store that has compared it with the content repeats it in its response.
const CRC_HEADER: &str = "x-amz-checksum-crc64nvme";

/// Marks the response of a store that has repeated the CRC of its request.
#[derive(Clone, Copy)]
pub(crate) struct CrcConfirmed;

/// Why a request has failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// There is no response. The server may have handled the request.
    #[error("{place} cannot be reached: {reason}")]
    Unanswered {
        /// The server.
        place: String,
        /// What happened instead.
        reason: String,
    },
    /// The response is an error.
    #[error("{place} answers {status} {code:.100} {message:.500}")]
    Status {
        /// The server.
        place: String,
        /// The HTTP status.
        status: u16,
        /// Such as `NoSuchBucket`; may be empty.
        code: String,
        /// The server's error message.
        message: String,
    },
    /// The request cannot be made, or its response cannot be understood.
    #[error("{0:.500}")]
    Other(String),
}

impl StoreError {
    /// Whether a retry may succeed.
    pub fn passes(&self) -> bool {
        match self {
            StoreError::Unanswered { .. } => true,
            StoreError::Status {
                status: 501 | 505, ..
            }
            | StoreError::Other(_) => false,
            StoreError::Status { status, code, .. } => {
                matches!(status, 307 | 408 | 429 | 500..)
                    || RETRIABLE.split(' ').any(|passing| passing == code)
            }
        }
    }

    /// The error in a response, if it has one. A store that has sent its status can only put an error into the body.
    fn from_response(address: &str, method: &Method, status: u16, body: &[u8]) -> Option<StoreError> {
        let is_success = (200..300).contains(&status);
        if is_success && method == Method::GET {
            return None;
        }
        let body = String::from_utf8_lossy(body);
        // OAuth token services respond in JSON.
        let json: Value = serde_json::from_str(if is_success { "" } else { &body }).unwrap_or_default();
        let [code, message] =
            [("Code", "error"), ("Message", "error_description")].map(|(in_xml, in_json)| {
                let text = element(&body, in_xml).or(json[in_json].as_str());
                // Azure adds lines with ids and the time.
                text.unwrap_or_default()
                    .trim()
                    .lines()
                    .next()
                    .unwrap_or_default()
                    .to_owned()
            });
        (!is_success || !code.is_empty()).then(|| StoreError::Status {
            place: address.to_owned(),
            status,
            code,
            message,
        })
    }
}

impl From<object_store::Error> for StoreError {
    fn from(error: object_store::Error) -> StoreError {
        let first: &(dyn Error + 'static) = &error;
        let mut causes = std::iter::successors(Some(first), |&cause| cause.source());
        let own = causes.find_map(|cause| cause.downcast_ref::<StoreError>());
        own.cloned()
            .unwrap_or_else(|| StoreError::Other(error.to_string()))
    }
}

/// The header `Retry-After`, if it has seconds.
fn retry_after(response: &Response<Bytes>) -> Option<Duration> {
    let seconds = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?;
    seconds.parse().ok().map(Duration::from_secs)
}

/// The text of an element in XML.
pub(crate) fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

/// Parses an address of HTTP. `object_store` panics at one that either of its two parsers refuses.
pub(crate) fn url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok()?;
    let is_valid = text.parse::<Uri>().is_ok_and(|uri| uri.scheme().is_some());
    (is_valid && ["http", "https"].contains(&url.scheme())).then_some(url)
}

/// A retry config that repeats no request: [`Transport::send`] does that, as it knows the codes of errors.
pub(crate) fn once() -> RetryConfig {
    RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    }
}

/// Sends requests to one server. Any response but a success becomes a [`StoreError`], since `object_store` keeps the codes
/// of errors to itself.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    /// `None` for a service that gives credentials: only the process's own authorities count for it.
    dial: Option<Arc<dyn Dial>>,
    within: Duration,
    /// The client of the last request, with its connection.
    kept: Arc<Mutex<Option<web::Client>>>,
}

impl Transport {
    pub(crate) fn new(dial: Option<Arc<dyn Dial>>, time_limit: Duration) -> Transport {
        Transport {
            dial,
            within: time_limit,
            kept: Arc::default(),
        }
    }

    /// A builder whose clients send their requests by this transport.
    pub(crate) fn builder(self) -> AmazonS3Builder {
        AmazonS3Builder::new()
            .with_retry(once())
            .with_http_connector(self)
    }

    /// Sends a request, and repeats it while the store is busy.
    pub(crate) async fn send(&self, request: HttpRequest) -> Result<Response<Bytes>, StoreError> {
        let (mut head, body) = request.into_parts();
        let (uri, method) = (head.uri.clone(), head.method.clone());
        let address = uri.authority().map_or("", |authority| authority.as_str());
        let unfit = |error: &dyn Error| StoreError::Other(format!("{address} cannot be asked: {error}"));
        let body = body.collect().await.map_err(|error| unfit(&error))?.to_bytes();
        let host = HeaderValue::from_str(address).map_err(|error| unfit(&error))?;
        head.headers.insert(header::HOST, host);
        head.uri = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        let request = Request::from_parts(head, Full::new(body));
        let began = Instant::now();
        let mut retries = Retries::default();
        // The failure of an earlier attempt to write, which may have taken effect all the same.
        let mut doubtful_write = None;
        loop {
            let mut response = self.send_once(&uri, address, request.clone()).await?;
            let status = response.status().as_u16();
            let Some(failure) = StoreError::from_response(address, &method, status, response.body()) else {
                // `object_store` would take an object for lost if its store has no entity tags.
                response
                    .headers_mut()
                    .entry(header::ETAG)
                    .or_insert(HeaderValue::from_static(""));
                let sent = request.headers().get(CRC_HEADER);
                if sent.is_some() && response.headers().get(CRC_HEADER) == sent {
                    response.extensions_mut().insert(CrcConfirmed);
                }
                return Ok(response);
            };
            if !matches!(&failure, StoreError::Status { code, .. } if is_busy(status, code)) {
                // A conditional write may have failed because of its own earlier attempt, so its outcome is unknown.
                let is_conflict = matches!(status, 304 | 409 | 412);
                return Err(doubtful_write.filter(|_| is_conflict).unwrap_or(failure));
            }
            let Some(pause) = retries.next_pause(began.elapsed(), retry_after(&response), rand::random())
            else {
                return Err(failure);
            };
            // Only 429 is taken as proof that the store has not carried out the write.
            if method == Method::PUT && status != 429 {
                doubtful_write = Some(failure);
            }
            sleep(pause).await;
        }
    }

    /// Sends one attempt, and returns the response whatever its status. The connection is kept only if a response came.
    async fn send_once(
        &self,
        uri: &Uri,
        address: &str,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Bytes>, StoreError> {
        let kept = lock(&self.kept).take();
        let mut client = kept
            .map_or_else(|| self.client(uri), Ok)
            .map_err(StoreError::Other)?;
        let response = timeout(self.within, client.call(request)).await;
        let response = response.unwrap_or_else(|_| Err(format!("no answer within {:?}", self.within)));
        let response = response.map_err(|reason| StoreError::Unanswered {
            place: address.to_owned(),
            reason,
        })?;
        *lock(&self.kept) = Some(client);
        Ok(response)
    }

    fn client(&self, uri: &Uri) -> Result<web::Client, String> {
        let default_port = if uri.scheme_str() == Some("https") {
            443
        } else {
            80
        };
        let address = format!(
            "{}:{}",
            uri.host().unwrap_or_default(),
            uri.port_u16().unwrap_or(default_port)
        );
        let is_local =
            default_port == 80 && url(&uri.to_string()).is_some_and(|url| metadata::is_named_by(&url));
        match &self.dial {
            Some(dial) => Ok(web::Client::new(address, Arc::clone(dial))),
            // A proxy would respond with the credentials of its own machine.
            None if is_local => Ok(web::Client::new(address, Arc::new(Tcp))),
            None => web::Client::of(uri, None),
        }
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        match self.send(request).await {
            Ok(response) => Ok(response.map(Into::into)),
            Err(failure) => Err(HttpError::new(HttpErrorKind::Unknown, failure)),
        }
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Transport::new(self.dial.clone(), self.within)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_that_pass_are_retried() {
        for (status, code, passes) in [
            (503, "SlowDown", true),
            (400, "RequestTimeout", true),
            (200, "InternalError", true),
            (400, "BadDigest", true),
            (501, "NotImplemented", false),
            (403, "AccessDenied", false),
            (404, "NoSuchBucket", false),
        ] {
            let body = format!("<Error><Code>{code}</Code></Error>");
            let failure = StoreError::from_response("store", &Method::PUT, status, body.as_bytes()).unwrap();
            assert!(
                failure.to_string().contains(code) && failure.passes() == passes,
                "{failure}"
            );
        }
    }
}
