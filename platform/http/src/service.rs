//! One request: authentication, limits, and the format of the router's errors.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Request, Response, StatusCode, header};
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use klamm_support::sync::lock;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use tower::ServiceExt;

use crate::account::HOW_TO_LOG_IN;
use crate::audit::HttpCaller;
use crate::limits::{BodyRefusal, ChargedBody};
use crate::request::SharedBody;
use crate::sessions::is_from_script;
use crate::users::{MonitoringOnly, UserRole, is_monitoring};
use crate::{
    Account, ActingUser, Admission, Credential, FairBudget, FairPermit, Limits, Stranger, User, Users, cors,
    gzip, metrics, origin,
};

/// How much of an error response is read to convert its format, in bytes.
const ERROR_BODY_BYTES_MAX: usize = 16 << 10;

/// Responses up to this size are always sent, so that health checks work under load.
const SMALL_RESPONSE_BYTES: u64 = 64 << 10;

/// How long a client waits for a connection slot before idle connections are closed; also the pause between
/// two such attempts.
const SLOT_WAIT: Duration = Duration::from_millis(100);

/// State shared by all connections of a service.
pub(crate) struct ServerState {
    pub name: &'static str,
    pub router: Router,
    pub refuse: fn(StatusCode, &str) -> Response<Body>,
    pub limits: Limits,
    pub probes: &'static [&'static str],
    pub open_token: Option<TokenOpener>,
    pub users: Option<Users>,
    /// Those, and the users whose login makes no other necessary.
    pub accepted_users: Option<Users>,
    pub admission: Admission,
    /// The hosts of the listeners, if only this machine reaches them.
    pub names: Option<Vec<String>>,
    /// The budget for request bodies, in bytes.
    pub budget: FairBudget,
    /// The budget for responses, in bytes.
    pub response_budget: FairBudget,
    /// The connections on which users have a request open. Idle ones are closed when others wait.
    pub busy_connections: FairBudget,
    /// The permits for further connections.
    pub connection_permits: Arc<Semaphore>,
    /// Notifies all connections while a client waits for a connection slot.
    pub crowded: Notify,
}

/// The client of a request; a request extension for handlers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The address of the client, or of a proxy.
    pub address: SocketAddr,
    /// The address of this machine to which it has connected.
    pub reached: IpAddr,
    /// Whether the connection uses TLS.
    pub has_tls: bool,
}

impl Peer {
    /// The name under which its requests without a login count in a [`FairBudget`]. One host may have a whole /64 of IPv6.
    pub fn share_name(&self) -> Arc<str> {
        match self.address.ip().to_canonical() {
            IpAddr::V4(address) => address.to_string().into(),
            IpAddr::V6(address) => {
                format!("{}/64", Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)).into()
            }
        }
    }
}

/// How many requests of a connection are being handled, and when the last one ended.
pub(crate) struct ConnectionActivity {
    busy: AtomicUsize,
    last: Mutex<Instant>,
    /// Its part of [`ServerState::busy_connections`], which its open requests hold.
    permit: Mutex<Weak<FairPermit>>,
}

impl ConnectionActivity {
    pub(crate) fn new() -> Arc<ConnectionActivity> {
        Arc::new(ConnectionActivity {
            busy: AtomicUsize::new(0),
            last: Mutex::new(Instant::now()),
            permit: Mutex::default(),
        })
    }

    /// When the connection became idle; `None` while a request is open.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        let last = *lock(&self.last);
        (self.busy.load(Ordering::Acquire) == 0).then_some(last)
    }
}

/// Marks a connection as active while it handles a request.
struct ActivityGuard(Arc<ConnectionActivity>, Option<Arc<FairPermit>>);

impl ActivityGuard {
    fn new(activity: &Arc<ConnectionActivity>) -> ActivityGuard {
        activity.busy.fetch_add(1, Ordering::AcqRel);
        ActivityGuard(Arc::clone(activity), None)
    }

    /// Counts the connection for a user; false if that is beyond the user's share.
    fn charge(&mut self, budget: &FairBudget, user: &Arc<str>) -> bool {
        let mut shared = lock(&self.0.permit);
        self.1 = shared
            .upgrade()
            .or_else(|| budget.try_take(Some(user), 1).map(Arc::new));
        *shared = self.1.as_ref().map(Arc::downgrade).unwrap_or_default();
        self.1.is_some()
    }
}

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        *lock(&self.0.last) = Instant::now();
        self.0.busy.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The body of a response. Until it is sent, its connection is active and its bytes are charged.
struct ResponseBody {
    body: Body,
    _busy: ActivityGuard,
    charge: Option<FairPermit>,
}

impl http_body::Body for ResponseBody {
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

/// Handles one request. `certificate` is the distinguished name in the client's certificate.
pub(crate) async fn handle_request(
    shared: Arc<ServerState>,
    peer: Peer,
    certificate: Option<Arc<str>>,
    activity: Arc<ConnectionActivity>,
    request: Request<Incoming>,
) -> Result<Response<Body>, Infallible> {
    let mut busy = ActivityGuard::new(&activity);
    let began = Instant::now();
    let request_line = tracing::enabled!(tracing::Level::DEBUG)
        .then(|| format!("{} {}", request.method(), request.uri().path()));
    let page = cors::allowed_origin(&shared.admission.origins, request.headers());
    let accepts_gzip = gzip::is_accepted(request.headers());
    let (mut head, body) = request.into_parts();
    let body = SharedBody::new(Body::new(body), &mut head.extensions);
    // Reading would tell a client that waits for 100 Continue to send the body.
    let unsent = head
        .headers
        .contains_key(header::EXPECT)
        .then(|| body.size_hint().exact())
        .flatten();
    if let Some(open_token) = &shared.open_token {
        open_token(&mut head);
    }
    let refusal = shared.screen(peer, certificate.clone(), &mut head).await;
    // A health check must not fail because of other requests from its address.
    let is_probe = shared.probes.contains(&head.uri.path());
    let user = principal(&head).or_else(|| (!is_probe).then(|| peer.share_name()));
    // Probes, preflights and requests of other sites are not authenticated, so their credentials have not failed.
    let is_checked = refusal
        .as_ref()
        .is_none_or(|refusal| refusal.status() == StatusCode::UNAUTHORIZED);
    let has_users =
        shared.users.is_some() || shared.admission.brokers.is_some() || shared.admission.remote.is_some();
    let checks_logins = principal(&head).is_some() || (has_users && is_checked && !is_probe);
    let certificate = certificate.as_deref().filter(|_| refusal.is_none());
    let caller = HttpCaller::of(&head, peer.address.ip(), certificate, shared.name, checks_logins);
    let response = match (refusal, &user) {
        (Some(refusal), _) => refusal,
        (None, Some(user)) if !busy.charge(&shared.busy_connections, user) => {
            let sentence = format!("{user} has requests open on too many connections: send fewer at a time");
            let mut response = (shared.refuse)(StatusCode::TOO_MANY_REQUESTS, &sentence);
            response
                .headers_mut()
                .insert(header::CONNECTION, HeaderValue::from_static("close"));
            response
        }
        (None, _) => {
            caller
                .handle(shared.route(head, body.clone(), user.clone()))
                .await
        }
    };
    if unsent.is_none() || unsent != body.size_hint().exact() {
        body.discard_rest();
    }
    let (response, charge) = shared.charge(response, user.as_ref());
    let mut response = gzip::compress(response, accepts_gzip);
    metrics::count_response(shared.name, response.status().as_u16());
    if let Some(page) = page {
        cors::allow_origin(&mut response, page);
    }
    if let Some(request_line) = request_line {
        let (name, status, took) = (
            shared.name,
            response.status().as_u16(),
            began.elapsed().as_micros(),
        );
        let peer = peer.address;
        tracing::debug!("{name}: {peer} {request_line}: {status} after {took} us");
    }
    let response_budget = |body| ResponseBody {
        body,
        _busy: busy,
        charge,
    };
    Ok(response.map(|body| Body::new(response_budget(body))))
}

/// The user of a request who has logged in.
fn principal(head: &Parts) -> Option<Arc<str>> {
    let account = Account::logged_in(head);
    let of_account = account.map(|account| Arc::clone(account.identity().principal()));
    of_account.or_else(|| Some(format!("User:{}", head.extensions.get::<User>()?.0).into()))
}

impl ServerState {
    /// Charges a large response, which stays in memory until its client has read it; replaces it by an error if the
    /// budget is used up. Streamed responses take no memory and are not charged.
    fn charge(
        &self,
        response: Response<Body>,
        user: Option<&Arc<str>>,
    ) -> (Response<Body>, Option<FairPermit>) {
        let bytes = response.body().size_hint().exact().unwrap_or(0);
        if bytes <= SMALL_RESPONSE_BYTES {
            return (response, None);
        }
        let all = self.limits.responses_bytes;
        let bytes = usize::try_from(bytes).map_or(all, |bytes| bytes.min(all));
        if let Some(permit) = self.response_budget.try_take(user, bytes) {
            return (response, Some(permit));
        }
        let sentence = "too many large responses wait for their clients: try again";
        ((self.refuse)(StatusCode::SERVICE_UNAVAILABLE, sentence), None)
    }

    /// Waits for a free connection slot. Closes idle connections while there is none.
    pub(crate) async fn acquire_slot(&self) -> Option<OwnedSemaphorePermit> {
        loop {
            match timeout(SLOT_WAIT, Arc::clone(&self.connection_permits).acquire_owned()).await {
                Ok(permit) => return permit.ok(),
                Err(_) => self.crowded.notify_waiters(),
            }
        }
    }

    /// Returns when another client needs the slot of this connection, idle since `since`, and the minimum
    /// idle time has passed.
    pub(crate) async fn wait_for_eviction(&self, since: Instant) {
        loop {
            self.crowded.notified().await;
            if since.elapsed() >= self.limits.idle_when_crowded {
                return;
            }
        }
    }

    /// Authenticates a request and adds its user to it. Returns an error response if the request is not admitted.
    async fn admit(
        &self,
        peer: Peer,
        certificate: Option<Arc<str>>,
        head: &mut Parts,
    ) -> Option<Response<Body>> {
        let (header, from) = (
            head.headers.get(header::AUTHORIZATION),
            peer.address.ip().to_canonical(),
        );
        let (accepted, brokers) = (self.accepted_users.as_ref(), self.admission.brokers.as_ref());
        if let Some((user, role)) = accepted.and_then(|users| users.authenticate(header)) {
            match (role, brokers.filter(|brokers| brokers.has_acls())) {
                (UserRole::Kafka(identity), Some(brokers)) => {
                    head.extensions
                        .insert(Account::new(brokers, identity.clone(), from));
                    return None;
                }
                (UserRole::Kafka(_), None) => {}
                (UserRole::Monitor, _) if is_monitoring(head) => drop(head.extensions.insert(MonitoringOnly)),
                (UserRole::Monitor, _) => {
                    let sentence = format!("{} may only read metrics and health", user.0);
                    return Some((self.refuse)(StatusCode::FORBIDDEN, &sentence));
                }
            }
            head.extensions.insert(user);
            return None;
        }
        if let Some(remote) = &self.admission.remote {
            let credential = header.and_then(Credential::from_header);
            let account = match Box::pin(remote.admit(credential, from)).await {
                Ok(account) => account,
                Err(refusal) => return Some(self.refuse_login(refusal.status(), &refusal.to_string())),
            };
            if remote.acting == ActingUser::Caller {
                head.extensions.insert(account);
            } else {
                head.extensions.insert(User(account.identity().name().into()));
            }
            return None;
        }
        let credential = match header {
            Some(header) => Credential::from_header(header),
            None => certificate
                .filter(|_| self.users.as_ref().is_none_or(Users::admits_certificates))
                .map(Credential::Certificate),
        };
        if let (Some(brokers), Some(credential)) = (brokers, credential) {
            let password = match &credential {
                Credential::Password(name, _) => Some(brokers.password_version(name)),
                Credential::Token(_) | Credential::Certificate(_) => None,
            };
            if let Some(identity) = brokers.log_in(credential.clone(), peer.address).await {
                let account = Account::new(brokers, identity, from);
                head.extensions.insert(match (password, credential) {
                    (Some(version), _) => account.by_password(version),
                    (None, Credential::Token(token)) => account.by_token(token),
                    (None, _) => account,
                });
                return None;
            }
        }
        self.admit_without_login(peer, head)
    }

    /// Admits a request that has no valid login as `User:ANONYMOUS`, or returns its refusal.
    fn admit_without_login(&self, peer: Peer, head: &mut Parts) -> Option<Response<Body>> {
        let (from, brokers) = (peer.address.ip(), self.admission.brokers.as_ref());
        // A proxy on this machine must not lead its visitors round the broker's logins.
        let is_local =
            from.is_loopback() && (brokers.is_none() || origin::is_local(from, &head.uri, &head.headers));
        let is_admitted = self.admission.open.admit(peer.reached, is_local);
        let has_failed = brokers.is_some() && head.headers.contains_key(header::AUTHORIZATION);
        let is_refused = (has_failed || !is_admitted) && !self.admission.serves_strangers;
        if self.users.is_some() || (is_refused && brokers.is_some()) {
            let sentence = format!("a user name and its password are needed: {HOW_TO_LOG_IN}");
            return Some(self.refuse_login(StatusCode::UNAUTHORIZED, &sentence));
        }
        if is_refused {
            let remedy = self.admission.remedy.unwrap_or(
                "set klamm.http.users=NAME:PASSWORD, or open a listener, as in listeners=PLAINTEXT://:9092",
            );
            let sentence = format!(
                "no Kafka listener admits clients at this address, so this port asks for a login: {remedy}"
            );
            return Some((self.refuse)(StatusCode::FORBIDDEN, &sentence));
        }
        if (self.names.as_ref()).is_some_and(|names| !origin::is_named_here(&head.uri, &head.headers, names))
        {
            let sentence = "this port answers only its own machine, so it accepts only that machine's names, as in \
                            http://localhost, until klamm.http.users=NAME:PASSWORD is set";
            return Some((self.refuse)(StatusCode::FORBIDDEN, sentence));
        }
        if !is_admitted {
            head.extensions.insert(Stranger);
        } else if let Some(brokers) = brokers.filter(|brokers| brokers.has_acls()) {
            head.extensions.insert(Account::anonymous(brokers, from));
        }
        None
    }

    /// A refusal. With the status 401, it asks for basic authentication.
    fn refuse_login(&self, status: StatusCode, sentence: &str) -> Response<Body> {
        let mut response = (self.refuse)(status, sentence);
        if status == StatusCode::UNAUTHORIZED {
            let how = HeaderValue::from_static("Basic realm=\"klamm\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, how);
        }
        response
    }

    /// Like [`ServerState::admit`], and also admits the service's sessions, and the requests that begin one.
    async fn admit_with_session(
        &self,
        peer: Peer,
        certificate: Option<Arc<str>>,
        head: &mut Parts,
    ) -> Option<Response<Body>> {
        let Some(sessions) = &self.admission.sessions else {
            return self.admit(peer, certificate, head).await;
        };
        let account = sessions.account(head, peer.address.ip().to_canonical()).await;
        if let Some(account) = account {
            head.extensions.insert(account);
            return None;
        }
        let refusal = self.admit(peer, certificate, head).await?;
        if sessions.is_public(head) {
            return None;
        }
        // A valid login with too few rights keeps its own refusal.
        let is_logged_in = || {
            let users = self.accepted_users.as_ref();
            users.is_some_and(|users| {
                users
                    .authenticate(head.headers.get(header::AUTHORIZATION))
                    .is_some()
            })
        };
        if !sessions.has_sign_in_page() || is_logged_in() {
            return Some(refusal);
        }
        // After a challenge, a browser would ask for a password in place of showing the sign-in page.
        match refusal.status() == StatusCode::UNAUTHORIZED && !is_from_script(&head.headers) {
            true => Some(refusal),
            false => Some((self.refuse)(StatusCode::UNAUTHORIZED, "sign in first")),
        }
    }

    /// Returns the response to a request that does not reach the service.
    async fn screen(
        &self,
        peer: Peer,
        certificate: Option<Arc<str>>,
        parts: &mut Parts,
    ) -> Option<Response<Body>> {
        let refuse = self.refuse;
        parts.extensions.insert(peer);
        if cors::allowed_origin(&self.admission.origins, &parts.headers).is_some() {
            if let Some(response) = cors::preflight(&parts.method, &parts.headers) {
                return Some(response);
            }
        } else if origin::is_foreign(&parts.method, &parts.uri, &parts.headers) {
            return Some(refuse(
                StatusCode::FORBIDDEN,
                "pages of other sites may not send requests here",
            ));
        }
        if !self.probes.contains(&parts.uri.path())
            && let Some(refusal) = self.admit_with_session(peer, certificate, parts).await
        {
            return Some(refusal);
        }
        let encoding = gzip::unsupported_encoding(&parts.headers)?;
        let sentence = format!("Content-Encoding {encoding} is not supported: use gzip");
        Some(refuse(StatusCode::UNSUPPORTED_MEDIA_TYPE, &sentence))
    }

    async fn route(&self, parts: Parts, body: SharedBody, user: Option<Arc<str>>) -> Response<Body> {
        let (refuse, limits) = (self.refuse, &self.limits);
        let body = gzip::decompress(&parts.headers, Body::new(body));
        let body = ChargedBody::new(body, limits.body_bytes, &self.budget, user);
        let charges = body.charges();
        let mut body = Body::new(body);
        let kind = parts.headers.get(header::CONTENT_TYPE);
        if kind.is_some_and(|kind| kind.to_str().is_ok_and(|kind| kind.contains("json"))) {
            body = strip_bom(body);
        }
        let response = self.router.clone().oneshot(Request::from_parts(parts, body));
        let response = match timeout(limits.response_timeout, response).await {
            Ok(Ok(response)) => response,
            Err(_) => {
                let sentence = format!("no response within {} s", limits.response_timeout.as_secs());
                return refuse(StatusCode::SERVICE_UNAVAILABLE, &sentence);
            }
        };
        match charges.refusal() {
            Some(BodyRefusal::MemoryLimit) => {
                let sentence = format!("{}: try again", BodyRefusal::MemoryLimit);
                refuse(StatusCode::SERVICE_UNAVAILABLE, &sentence)
            }
            Some(BodyRefusal::NoMemory) => {
                let sentence = "there are too many large requests at the moment: try again";
                refuse(StatusCode::SERVICE_UNAVAILABLE, sentence)
            }
            None if response.status() != StatusCode::PAYLOAD_TOO_LARGE => self.reformat_error(response).await,
            Some(BodyRefusal::TooLarge) | None => refuse(StatusCode::PAYLOAD_TOO_LARGE, &limits.too_large()),
        }
    }

    /// Converts an error in plain text, from the router or axum's extractors, to the service's format.
    async fn reformat_error(&self, response: Response<Body>) -> Response<Body> {
        let status = response.status();
        let is_text = response
            .headers()
            .get(header::CONTENT_TYPE)
            .is_none_or(|kind| kind.as_bytes().starts_with(b"text/plain"));
        if !(status.is_client_error() || status.is_server_error()) || !is_text {
            return response;
        }
        let (parts, body) = response.into_parts();
        let message = Limited::new(body, ERROR_BODY_BYTES_MAX).collect().await;
        let message = message.map(|message| String::from_utf8_lossy(&message.to_bytes()).into_owned());
        let message = message.ok().filter(|message| !message.is_empty());
        let message = message.unwrap_or_else(|| status.canonical_reason().unwrap_or("refused").to_owned());
        let mut shaped = (self.refuse)(status, &message);
        // A 405 response lists the allowed methods.
        if let Some(allow) = parts.headers.get(header::ALLOW) {
            shaped.headers_mut().insert(header::ALLOW, allow.clone());
        }
        shaped
    }
}

/// Removes a byte order mark from JSON, as parsers may (RFC 8259, 8.1): `curl -d @FILE` sends that of the file.
fn strip_bom(body: Body) -> Body {
    let mut is_first = true;
    Body::new(body.map_frame(move |frame| {
        let is_first = std::mem::take(&mut is_first);
        frame.map_data(|data| match data.strip_prefix("\u{feff}".as_bytes()) {
            Some(rest) if is_first => data.slice_ref(rest),
            _ => data,
        })
    }))
}

/// Changes the `Authorization` header of a request.
pub type TokenOpener = Arc<dyn Fn(&mut Parts) + Send + Sync>;
