//! One request: authentication, limits, and the format of the router's errors.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderValue, Request, Response, StatusCode, header};
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use tower::ServiceExt;

use crate::limits::{Charged, Charges};
use crate::{Limits, Users, origin};

/// How much of an error answer is read to convert its format, in bytes.
const REFUSAL_BYTES: usize = 16 << 10;

/// Answers up to this size are always sent, so that health checks work under load.
const SMALL_ANSWER_BYTES: u64 = 64 << 10;

/// How long a client waits for a connection slot before idle connections are closed; also the pause between
/// two such attempts.
const CROWDED: Duration = Duration::from_millis(100);

/// State shared by all connections of a part.
pub struct Shared {
    pub name: &'static str,
    pub router: Router,
    pub refuse: fn(StatusCode, &str) -> Response<Body>,
    pub limits: Limits,
    pub probes: &'static [&'static str],
    pub users: Option<Users>,
    /// See [`Settings::local_only`](crate::Settings::local_only).
    pub local_only: bool,
    /// The hosts of the listeners, if only this machine reaches them.
    pub names: Option<Vec<String>>,
    /// The budget for request bodies, in bytes.
    pub budget: Arc<Semaphore>,
    /// The budget for answers, in bytes.
    pub leaving: Arc<Semaphore>,
    /// The places for further connections.
    pub places: Arc<Semaphore>,
    /// Notifies all connections while a client waits for a connection slot.
    pub crowded: Notify,
}

/// The client of a request; a request extension for handlers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The address of the client, or of a proxy.
    pub address: SocketAddr,
    /// Whether the connection uses TLS.
    pub has_tls: bool,
}

/// How many requests of a connection are being answered, and when the last one ended.
pub struct Activity {
    busy: AtomicUsize,
    last: Mutex<Instant>,
}

impl Activity {
    pub fn new() -> Arc<Activity> {
        Arc::new(Activity {
            busy: AtomicUsize::new(0),
            last: Mutex::new(Instant::now()),
        })
    }

    /// When the connection became idle; `None` while a request is open.
    pub fn idle_since(&self) -> Option<Instant> {
        let last = *self.last.lock().unwrap_or_else(PoisonError::into_inner);
        (self.busy.load(Ordering::Acquire) == 0).then_some(last)
    }
}

/// Exists while a request is being answered.
struct Busy(Arc<Activity>);

impl Busy {
    fn new(activity: &Arc<Activity>) -> Busy {
        activity.busy.fetch_add(1, Ordering::AcqRel);
        Busy(Arc::clone(activity))
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        *self.0.last.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
        self.0.busy.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The body of an answer. Until it is sent, its connection is active and its bytes are charged.
struct Leaving {
    body: Body,
    _busy: Busy,
    charge: Option<OwnedSemaphorePermit>,
}

impl http_body::Body for Leaving {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        // If this were true, the connection would drop the body while its last bytes are still in memory.
        self.charge.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Answers one request, whatever it is.
pub async fn answer(
    shared: Arc<Shared>,
    peer: Peer,
    activity: Arc<Activity>,
    request: Request<Incoming>,
) -> Result<Response<Body>, Infallible> {
    let busy = Busy::new(&activity);
    let began = Instant::now();
    let asked = tracing::enabled!(tracing::Level::DEBUG)
        .then(|| format!("{} {}", request.method(), request.uri().path()));
    let (answer, charge) = shared.charge(shared.route(peer, request).await);
    if let Some(asked) = asked {
        let (name, status, took) = (shared.name, answer.status().as_u16(), began.elapsed().as_micros());
        let peer = peer.address;
        tracing::debug!("{name}: {peer} {asked}: {status} after {took} us");
    }
    let leaving = |body| Leaving {
        body,
        _busy: busy,
        charge,
    };
    Ok(answer.map(|body| Body::new(leaving(body))))
}

impl Shared {
    /// Charges a large answer, which stays in memory until its client has read it; replaces it by an error if the
    /// budget is used up. Streamed answers take no memory and are not charged.
    fn charge(&self, answer: Response<Body>) -> (Response<Body>, Option<OwnedSemaphorePermit>) {
        let bytes = answer.body().size_hint().exact().unwrap_or(0);
        if bytes <= SMALL_ANSWER_BYTES {
            return (answer, None);
        }
        let all = self.limits.answers_bytes;
        let bytes = u32::try_from(bytes.min(all as u64)).unwrap_or(u32::MAX);
        if let Ok(permit) = Arc::clone(&self.leaving).try_acquire_many_owned(bytes) {
            return (answer, Some(permit));
        }
        let sentence = "too many large answers wait for their clients: try again";
        ((self.refuse)(StatusCode::SERVICE_UNAVAILABLE, sentence), None)
    }

    /// Waits for a free connection slot. Closes idle connections while there is none.
    pub async fn place(&self) -> Option<OwnedSemaphorePermit> {
        loop {
            match timeout(CROWDED, Arc::clone(&self.places).acquire_owned()).await {
                Ok(place) => return place.ok(),
                Err(_) => self.crowded.notify_waiters(),
            }
        }
    }

    /// Returns when another client needs the slot of this connection, idle since `since`, and the minimum
    /// idle time has passed.
    pub async fn makes_room(&self, since: Instant) {
        loop {
            self.crowded.notified().await;
            if since.elapsed() >= self.limits.idle_when_crowded {
                return;
            }
        }
    }

    async fn route(&self, peer: Peer, request: Request<Incoming>) -> Response<Body> {
        let refuse = self.refuse;
        let (mut parts, body) = request.into_parts();
        parts.extensions.insert(peer);
        if origin::is_foreign(&parts.method, &parts.uri, &parts.headers) {
            return refuse(
                StatusCode::FORBIDDEN,
                "pages of other sites may not send requests here",
            );
        }
        if self.probes.contains(&parts.uri.path()) {
            // This path needs no login.
        } else if let Some(users) = &self.users {
            let Some(user) = users.check(parts.headers.get(header::AUTHORIZATION)) else {
                let mut answer = refuse(
                    StatusCode::UNAUTHORIZED,
                    "a user name and its password are needed",
                );
                let how = HeaderValue::from_static("Basic realm=\"klamm\"");
                answer.headers_mut().insert(header::WWW_AUTHENTICATE, how);
                return answer;
            };
            parts.extensions.insert(user);
        } else if self.local_only
            && !origin::is_local(peer.address.ip().to_canonical(), &parts.uri, &parts.headers)
        {
            let sentence = "the broker asks its clients for a login, so other machines need one here too: set \
                            klamm.http.users=NAME:PASSWORD";
            return refuse(StatusCode::FORBIDDEN, sentence);
        } else if let Some(names) = &self.names
            && !origin::is_named_here(&parts.uri, &parts.headers, names)
        {
            let sentence = "this port answers only its own machine, so it accepts only that machine's names, as in \
                            http://localhost, until klamm.http.users=NAME:PASSWORD is set";
            return refuse(StatusCode::FORBIDDEN, sentence);
        }
        let limits = &self.limits;
        let too_large = || {
            let sentence = format!("the body is larger than {} bytes", limits.body_bytes);
            refuse(StatusCode::PAYLOAD_TOO_LARGE, &sentence)
        };
        if body.size_hint().lower() > limits.body_bytes as u64 {
            return too_large();
        }
        let charges = Charges::default();
        let charged = Charged {
            body,
            budget: Arc::clone(&self.budget),
            charges: charges.clone(),
        };
        let mut body = Body::new(Limited::new(charged, limits.body_bytes));
        let kind = parts.headers.get(header::CONTENT_TYPE);
        if kind.is_some_and(|kind| kind.to_str().is_ok_and(|kind| kind.contains("json"))) {
            body = without_mark(body);
        }
        let answer = self.router.clone().oneshot(Request::from_parts(parts, body));
        let answer = match timeout(limits.answer_within, answer).await {
            Ok(Ok(answer)) => answer,
            Err(_) => {
                let sentence = format!("no answer within {} s", limits.answer_within.as_secs());
                return refuse(StatusCode::SERVICE_UNAVAILABLE, &sentence);
            }
        };
        if charges.were_refused() {
            let sentence = "there are too many large requests at the moment: try again";
            return refuse(StatusCode::SERVICE_UNAVAILABLE, sentence);
        }
        if answer.status() == StatusCode::PAYLOAD_TOO_LARGE {
            return too_large();
        }
        self.in_shape(answer).await
    }

    /// Converts an error in plain text, from the router or axum's extractors, to the part's format.
    async fn in_shape(&self, answer: Response<Body>) -> Response<Body> {
        let status = answer.status();
        let is_text = answer
            .headers()
            .get(header::CONTENT_TYPE)
            .is_none_or(|kind| kind.as_bytes().starts_with(b"text/plain"));
        if !(status.is_client_error() || status.is_server_error()) || !is_text {
            return answer;
        }
        let (parts, body) = answer.into_parts();
        let said = Limited::new(body, REFUSAL_BYTES).collect().await;
        let said = said.map(|said| String::from_utf8_lossy(&said.to_bytes()).into_owned());
        let said = said.ok().filter(|said| !said.is_empty());
        let said = said.unwrap_or_else(|| status.canonical_reason().unwrap_or("refused").to_owned());
        let mut shaped = (self.refuse)(status, &said);
        // A 405 answer lists the allowed methods.
        if let Some(allow) = parts.headers.get(header::ALLOW) {
            shaped.headers_mut().insert(header::ALLOW, allow.clone());
        }
        shaped
    }
}

/// Removes a byte order mark from JSON, as parsers may (RFC 8259, 8.1): `curl -d @FILE` sends that of the file.
fn without_mark(body: Body) -> Body {
    let mut is_first = true;
    Body::new(body.map_frame(move |frame| {
        let is_first = std::mem::take(&mut is_first);
        frame.map_data(|data| match data.strip_prefix("\u{feff}".as_bytes()) {
            Some(rest) if is_first => data.slice_ref(rest),
            _ => data,
        })
    }))
}
