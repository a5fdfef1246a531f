//! Authenticates visitors, and connects to the cluster with the rights of each.
//!
//! | visitor | rights |
//! |---|---|
//! | a user, by a session, or by password, token or certificate in the request | those of the user |
//! | signed in at an identity provider (`sign_on`) | the same, with the groups from the provider |
//! | a user of the port, if there is no authorizer | those of a client without a login |
//! | one of the [`AnonymousWriters`], where a listener admits it | the same |
//! | on this machine, if a listener admits it | the same, but only to read |
//! | any other | none |
//!
//! With single sign-on, a visitor without a login has no rights, since a proxy on this machine may have sent its request.
//!
//! A console without [`ConsoleSessions`] keeps a session in its own cache, with connections that have the user's SASL login.
//!
//! Visitors are cached for some time, by their login or by their address, and never longer than their login is
//! valid. Only the most recent ones keep their connections: with many topics, each cluster takes megabytes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use aws_lc_rs::digest;
use axum::Router;
use axum::extract::{DefaultBodyLimit, FromRequestParts, Json, Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use klamm_client::{Admin, Cluster, Error, Options, SecureDialer};
use klamm_http::{Account, CachedValue, Stranger, User, audit, origin};
use klamm_security::Identity;
use klamm_support::sync::lock;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use crate::config::{AccessPolicy, AnonymousWriters, ClusterOptions, OptionsFactory};
use crate::cookies::{self, no_store};
use crate::failure::{ApiError, is_refused_login};
use crate::request::peer;
use crate::sign_on::{ConsoleSessions, SignOn};

/// How many visitors are cached; the least recent one is dropped.
const VISITORS_MAX: usize = 200;

/// How many visitors keep open connections; the others connect again when they return.
const OPEN_MAX: usize = 16;

/// A visitor is evicted after this time without a request.
const IDLE: Duration = Duration::from_secs(60 * 60);

/// How many requests are handled at once, for all visitors; further ones wait for a moment.
const BUSY_MAX: usize = 8;
const PERMIT_WAIT: Duration = Duration::from_secs(10);

/// The longest wait for a broker's response, as a user is waiting for the page.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The longest name and password together, in bytes.
const CREDENTIALS_BYTES: usize = 4 << 10;

/// Mechanisms that need only a name and a password. Only the broker knows which one a user has.
const MECHANISMS: [&str; 3] = ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"];

/// Access to the cluster; clones share their state.
#[derive(Clone)]
pub(crate) struct Access(Arc<AccessState>);

struct AccessState {
    policy: AccessPolicy,
    config: ClusterOptions,
    sign_on: Option<SignOn>,
    sessions: Option<ConsoleSessions>,
    visitors: Mutex<BTreeMap<VisitorKey, VisitorEntry>>,
    /// Addresses with a login attempt in progress: one from each, and `BUSY_MAX` in all.
    signing_in: Mutex<BTreeSet<IpAddr>>,
    request_permits: Semaphore,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum VisitorKey {
    /// The hash of the cookie's key, so that the time of a look-up reveals nothing about a key.
    Cookie([u8; 32]),
    Address(IpAddr),
    /// The hash of a user with groups and address, and of the id of its session if it has one.
    Account([u8; 32]),
}

#[derive(Clone)]
struct VisitorEntry {
    user: Option<Arc<str>>,
    /// The user of the brokers, of a session or of the request.
    account: Option<Account>,
    options: Options,
    cluster: Option<Cluster>,
    overview: CachedValue<Value>,
    used: Instant,
}

/// The visitor of a request, and the cluster with this visitor's rights. An argument for handlers.
#[derive(Clone, Debug)]
pub(crate) struct Visitor {
    pub admin: Admin,
    /// The cluster as this visitor sees it. All browsers with the same rights share it.
    pub overview: CachedValue<Value>,
    /// The user whose rights count in Connect, SQL and the registry.
    pub account: Option<Account>,
    /// The visitor's rights without a session.
    trust: AnonymousRights,
}

impl Visitor {
    /// Checks whether the visitor may read from, or change, the platform services in this process. The services check
    /// the rights of an account themselves.
    pub(crate) fn may_use_services(&self, is_change: bool) -> Result<(), ApiError> {
        let message = match (self.trust, is_change) {
            _ if self
                .account
                .as_ref()
                .is_some_and(|account| !account.is_anonymous()) =>
            {
                return Ok(());
            }
            (AnonymousRights::All, _) | (AnonymousRights::ReadOnly, false) => return Ok(()),
            (AnonymousRights::ReadOnly, true) => {
                "to make changes here, start the broker with klamm.admin.users=NAME:PASSWORD"
            }
            (AnonymousRights::Nothing, _) => {
                "Connect and SQL do not accept Kafka users: start the broker with klamm.http.users=NAME:PASSWORD"
            }
        };
        Err(ApiError::new(StatusCode::FORBIDDEN, message))
    }
}

impl<S: Sync> FromRequestParts<S> for Visitor {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, _state: &S) -> Result<Visitor, ApiError> {
        let visitor = head.extensions.get::<Visitor>().cloned();
        visitor.ok_or_else(|| ApiError::new(StatusCode::UNAUTHORIZED, "no visitor was identified"))
    }
}

/// A name and a password.
#[derive(Deserialize)]
struct Credentials {
    user: String,
    password: String,
}

/// `/api/v1/session`: the visitor's identity; signing in and out.
pub(crate) fn router() -> Router<Access> {
    let methods = get(get_session).post(sign_in).delete(sign_out);
    Router::new()
        .route("/api/v1/session", methods)
        .layer(DefaultBodyLimit::max(CREDENTIALS_BYTES))
}

/// Adds the [`Visitor`] to a request, and waits for a permit to handle it, or refuses it.
pub(crate) async fn admit(State(access): State<Access>, request: Request, next: Next) -> Response {
    let (mut head, body) = request.into_parts();
    let visitor = match access.visitor(&head).await {
        Ok(visitor) => visitor,
        Err(failure) => return failure.into_response(),
    };
    let Ok(Ok(_turn)) = timeout(PERMIT_WAIT, access.0.request_permits.acquire()).await else {
        return ApiError::busy().into_response();
    };
    head.extensions.insert(visitor);
    no_store(next.run(Request::from_parts(head, body)).await)
}

/// The rights of a visitor without a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AnonymousRights {
    All,
    ReadOnly,
    Nothing,
}

impl Access {
    pub(crate) fn new(
        policy: AccessPolicy,
        cluster_options: ClusterOptions,
        sign_on: Option<SignOn>,
        sessions: Option<ConsoleSessions>,
    ) -> Access {
        Access(Arc::new(AccessState {
            policy,
            config: cluster_options,
            sign_on,
            sessions,
            visitors: Mutex::default(),
            signing_in: Mutex::default(),
            request_permits: Semaphore::new(BUSY_MAX),
        }))
    }

    fn trust(&self, head: &Parts) -> AnonymousRights {
        let is_user_of_port = head.extensions.get::<User>().is_some();
        let is_stranger = head.extensions.get::<Stranger>().is_some();
        if is_stranger || (self.0.sign_on.is_some() && !is_user_of_port) {
            return AnonymousRights::Nothing;
        }
        let is_local = origin::is_local(peer(head).address.ip(), &head.uri, &head.headers);
        let may_write = match self.0.policy.writers {
            AnonymousWriters::Nobody => false,
            AnonymousWriters::ThisMachine => is_local,
            AnonymousWriters::Everybody => origin::is_named_here(&head.uri, &head.headers, &[]),
        };
        if may_write || is_user_of_port {
            AnonymousRights::All
        } else if is_local {
            AnonymousRights::ReadOnly
        } else {
            AnonymousRights::Nothing
        }
    }

    /// The user of a session, or else of the request itself.
    fn account(head: &Parts, entry: Option<&VisitorEntry>) -> Option<Account> {
        match entry.filter(|entry| entry.user.is_some()) {
            Some(session) => Some(session.account.clone()?.at(peer(head).address.ip())),
            None => Account::logged_in(head).cloned(),
        }
    }

    fn visitors(&self) -> MutexGuard<'_, BTreeMap<VisitorKey, VisitorEntry>> {
        let mut visitors = lock(&self.0.visitors);
        visitors.retain(|_, entry| entry.used.elapsed() < IDLE);
        visitors
    }

    fn find(&self, key: VisitorKey) -> Option<VisitorEntry> {
        let mut all = self.visitors();
        let entry = all.get_mut(&key)?;
        if entry
            .account
            .as_ref()
            .is_some_and(|account| account.check_login().is_err())
        {
            all.remove(&key);
            return None;
        }
        entry.used = Instant::now();
        Some(entry.clone())
    }

    /// The cluster of a known visitor; connects again if needed.
    async fn cluster(&self, key: VisitorKey, entry: VisitorEntry) -> Result<Cluster, ApiError> {
        if let Some(cluster) = entry.cluster {
            return Ok(cluster);
        }
        let cluster = Cluster::connect(entry.options.clone()).await?;
        let mut all = self.visitors();
        // A visitor that has signed out meanwhile stays signed out.
        if entry.user.is_none() || all.contains_key(&key) {
            let cluster = Some(cluster.clone());
            insert_visitor(&mut all, key, VisitorEntry { cluster, ..entry });
        }
        Ok(cluster)
    }

    fn session(&self, head: &Parts) -> Option<(VisitorKey, VisitorEntry)> {
        let key = session_key(head)?;
        Some((key, self.find(key)?))
    }

    async fn visitor(&self, head: &Parts) -> Result<Visitor, ApiError> {
        let (key, entry) = match self.session(head) {
            Some(session) => session,
            None => self.without_session(head)?,
        };
        let overview = entry.overview.clone();
        let trust = self.trust(head);
        let account = Access::account(head, Some(&entry));
        // The ACLs of ANONYMOUS apply in the services too.
        let account = account.or_else(|| head.extensions.get().cloned());
        let admin = Admin::new(self.cluster(key, entry).await?);
        Ok(Visitor {
            admin,
            overview,
            account,
            trust,
        })
    }

    /// A visitor without a session, with the rights of the request's user, or else of its address.
    fn without_session(&self, head: &Parts) -> Result<(VisitorKey, VisitorEntry), ApiError> {
        if let Some(account) = Account::logged_in(head) {
            // Connections break with the session that has opened them, so two sessions must not share any.
            let signed_on = (self.0.sign_on.as_ref()).and_then(|sign_on| sign_on.session_id(&head.headers));
            let sessions = format!("{signed_on:?} {:?}", cookies::password_sessions(head));
            let key = VisitorKey::Account(hash(&(account.stored() + &sessions)));
            return Ok(self.find_or_insert(key, Some(account), || account.options("klamm-console", &[])));
        }
        let trust = self.trust(head);
        let make_options = self
            .0
            .config
            .anonymous
            .as_ref()
            .filter(|_| trust != AnonymousRights::Nothing);
        let make_options =
            make_options.ok_or_else(|| ApiError::new(StatusCode::UNAUTHORIZED, self.sign_in_hint(trust)))?;
        if trust == AnonymousRights::ReadOnly && !head.method.is_safe() {
            return Err(ApiError::new(StatusCode::FORBIDDEN, self.write_access_hint()));
        }
        let ip = peer(head).address.ip();
        Ok(self.find_or_insert(VisitorKey::Address(ip), None, || make_options(ip)))
    }

    fn find_or_insert(
        &self,
        key: VisitorKey,
        account: Option<&Account>,
        make_options: impl FnOnce() -> Options,
    ) -> (VisitorKey, VisitorEntry) {
        let entry = self.find(key).unwrap_or_else(|| VisitorEntry {
            user: None,
            account: account.cloned(),
            options: with_timeouts(make_options()),
            cluster: None,
            overview: CachedValue::default(),
            used: Instant::now(),
        });
        (key, entry)
    }

    fn sign_in_hint(&self, trust: AnonymousRights) -> &'static str {
        match (trust, &self.0.config.users) {
            _ if self.0.config.is_controller => {
                "this node is only a controller, and has no topics or groups to show: open the console of a broker"
            }
            _ if self.0.sign_on.is_some() => "sign in first",
            (AnonymousRights::Nothing, Some(_)) => {
                "sign in: anonymous access works only from the broker's machine, at http://localhost"
            }
            (AnonymousRights::Nothing, None) => {
                "access is limited to the broker's machine, at http://localhost. For remote access, set \
                 klamm.admin.users=NAME:PASSWORD, or klamm.console.open=true for a forwarded port (docs/use/console.md)"
            }
            (_, Some(_)) => "sign in: the broker requires authentication",
            (_, None) => {
                "every listener of the broker requires mTLS with a client certificate, which a browser cannot send to it"
            }
        }
    }

    fn write_access_hint(&self) -> &'static str {
        match self.0.config.users {
            Some(_) => "sign in to make changes: anonymous access is read-only",
            None => {
                "access is read-only. To make changes, start the broker with klamm.admin.users=NAME:PASSWORD, or add a SASL listener (docs/operate/security.md)"
            }
        }
    }

    /// Tries to log in at the brokers with each mechanism for names and passwords.
    async fn log_in(
        &self,
        make_options: &OptionsFactory,
        ip: IpAddr,
        credentials: &Credentials,
    ) -> Result<Cluster, ApiError> {
        let options = make_options(ip);
        for mechanism in MECHANISMS {
            let settings = [
                ("security.protocol", "SASL_PLAINTEXT"),
                ("sasl.mechanism", mechanism),
                ("sasl.username", &credentials.user),
                ("sasl.password", &credentials.password),
            ];
            let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let secured = SecureDialer::from_settings(&settings.into());
            let secured =
                secured.map_err(|_| ApiError::bad_request("a username and a password are required"))?;
            let secured = secured.with_password(klamm_security::Secret::new(credentials.password.as_str()));
            let options = Options {
                dial: Arc::new(secured.over(Arc::clone(&options.dial))),
                ..options.clone()
            };
            match Cluster::connect(with_timeouts(options)).await {
                Err(Error::Connection { reason, .. } | Error::Unreachable { reason, .. })
                    if is_refused_login(&reason) => {}
                result => return Ok(result?),
            }
        }
        let message = "invalid username or password";
        Err(ApiError::new(StatusCode::UNAUTHORIZED, message))
    }
}

/// Adds a visitor, and drops the least recent one.
fn insert_visitor(all: &mut BTreeMap<VisitorKey, VisitorEntry>, key: VisitorKey, entry: VisitorEntry) {
    all.insert(key, entry);
    let mut by_use: Vec<(Instant, VisitorKey)> = all.iter().map(|(key, entry)| (entry.used, *key)).collect();
    by_use.sort_unstable_by(|a, b| b.cmp(a));
    for (_, key) in by_use.iter().skip(VISITORS_MAX) {
        all.remove(key);
    }
    for (_, key) in by_use.iter().skip(OPEN_MAX) {
        if let Some(entry) = all.get_mut(key) {
            entry.cluster = None;
        }
    }
}

fn with_timeouts(options: Options) -> Options {
    Options {
        request_timeout: TIMEOUT,
        retry_timeout: TIMEOUT,
        ..options
    }
}

/// Exists during a login attempt from this address.
struct LoginAttempt(Access, IpAddr);

impl LoginAttempt {
    fn begin(access: &Access, ip: IpAddr) -> Option<LoginAttempt> {
        let mut trying = lock(&access.0.signing_in);
        let is_first = trying.len() < BUSY_MAX && trying.insert(ip);
        is_first.then(|| LoginAttempt(access.clone(), ip))
    }
}

impl Drop for LoginAttempt {
    fn drop(&mut self) {
        let mut trying = lock(&self.0.0.signing_in);
        trying.remove(&self.1);
    }
}

async fn get_session(State(access): State<Access>, head: Parts) -> Result<Response, ApiError> {
    let session = access.session(&head).map(|(_, entry)| entry);
    let account = Access::account(&head, session.as_ref());
    let signed_in = session.and_then(|entry| entry.user);
    let user = signed_in
        .as_deref()
        .or(account.as_ref().map(|account| account.identity().name()));
    let trust = match (user, &access.0.config.anonymous) {
        (Some(_), _) => AnonymousRights::All,
        (None, Some(_)) => access.trust(&head),
        (None, None) => AnonymousRights::Nothing,
    };
    let advice = match trust {
        AnonymousRights::All => None,
        AnonymousRights::ReadOnly => Some(access.write_access_hint()),
        AnonymousRights::Nothing => Some(access.sign_in_hint(access.trust(&head))),
    };
    let response = json!({
        "user": user,
        "may_look": trust != AnonymousRights::Nothing,
        "may_change": trust == AnonymousRights::All,
        "is_controller": access.0.config.is_controller,
        "has_users": access.0.config.users.is_some(),
        "has_connect": access.0.config.parts.connect.is_some(),
        "has_sql": access.0.config.parts.sql.is_some(),
        "may_change_parts": account.is_some() || access.trust(&head) == AnonymousRights::All,
        "sign_on": access.0.sign_on.as_ref().map(|sign_on| sign_on.links(&head.headers)),
        "advice": advice,
        "version": env!("CARGO_PKG_VERSION"),
    });
    Ok(no_store(Json(response).into_response()))
}

async fn sign_in(
    State(access): State<Access>,
    head: Parts,
    Json(mut credentials): Json<Credentials>,
) -> Result<Response, ApiError> {
    // The login drops spaces around the name. With them, the session would escape the rules that deny this user.
    credentials.user = credentials.user.trim().to_owned();
    let make_options = access.0.config.users.clone().ok_or_else(|| {
        let message = "the broker has no SASL listener: see docs/operate/security.md";
        ApiError::new(StatusCode::CONFLICT, message)
    })?;
    let ip = peer(&head).address.ip();
    let Some(attempt) = LoginAttempt::begin(&access, ip) else {
        let message = "others are signing in: try again in a moment";
        return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, message));
    };
    let brokers = access.0.policy.brokers.as_ref();
    // The version is taken first, so that a change of the password during the login ends the session.
    let version = brokers.and_then(|brokers| brokers.password_version(&credentials.user));
    let cluster = access.log_in(&make_options, ip, &credentials).await;
    let cluster = cluster.inspect_err(|_| audit::sign_in_failed(Some(&credentials.user), ip, "password"))?;
    drop(attempt);
    let user = credentials.user;
    let value = match &access.0.sessions {
        Some(sessions) => {
            let version = version.or_else(|| brokers?.password_version(&user));
            let value = sessions.begin(&user, version.unwrap_or_default()).await;
            value.ok_or_else(ApiError::busy)?
        }
        None => {
            let account =
                brokers.map(|brokers| Account::new(brokers, Identity::user(&user), ip).by_password(version));
            begin_local_session(&access, &user, account, cluster)?
        }
    };
    audit::signed_in(&user, ip, "password");
    let mut response = no_store(Json(json!({ "user": user })).into_response());
    // On some brokers, an earlier session of this browser would take precedence.
    end_shared_sessions(&access, &head, &mut response).await;
    cookies::set(&mut response, &cookie(&head, &value));
    Ok(response)
}

async fn end_shared_sessions(access: &Access, head: &Parts, response: &mut Response) {
    if let Some(sessions) = &access.0.sessions {
        sessions.sign_out(head, response).await;
    }
    if let Some(sign_on) = &access.0.sign_on {
        sign_on.sign_out(head, response).await;
    }
}

/// Begins a session that only this console knows, and returns the value of its cookie.
fn begin_local_session(
    access: &Access,
    user: &str,
    account: Option<Account>,
    cluster: Cluster,
) -> Result<String, ApiError> {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| {
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "the system gives no random numbers",
        )
    })?;
    let secret = hex::encode(bytes);
    let entry = VisitorEntry {
        user: Some(user.into()),
        account,
        options: cluster.options().clone(),
        cluster: Some(cluster),
        overview: CachedValue::default(),
        used: Instant::now(),
    };
    insert_visitor(&mut access.visitors(), VisitorKey::of(&secret), entry);
    Ok(secret)
}

async fn sign_out(State(access): State<Access>, head: Parts) -> Result<Response, ApiError> {
    let ended = session_key(&head).and_then(|key| access.visitors().remove(&key));
    if let Some(user) = ended.and_then(|entry| entry.user) {
        audit::signed_out(&user, peer(&head).address.ip());
    }
    let cookie = cookie(&head, "") + "; Max-Age=0";
    let sign_out_url = (access.0.sign_on.as_ref()).and_then(|sign_on| sign_on.sign_out_url(&head.headers));
    let mut response = with_cookie(&cookie, json!({ "user": null, "sign_out_url": sign_out_url }));
    end_shared_sessions(&access, &head, &mut response).await;
    Ok(response)
}

impl VisitorKey {
    fn of(secret: &str) -> VisitorKey {
        VisitorKey::Cookie(hash(secret))
    }
}

fn hash(text: &str) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest::digest(&digest::SHA256, text.as_bytes()).as_ref());
    hash
}

fn cookie(head: &Parts, secret: &str) -> String {
    // TLS may end at a proxy.
    let page = head.headers.get(header::ORIGIN);
    let has_tls = peer(head).has_tls || page.is_some_and(|page| page.as_bytes().starts_with(b"https://"));
    let secure = if has_tls { "; Secure" } else { "" };
    let name = cookies::password_session_name(head);
    format!("{name}={secret}; Path=/; HttpOnly; SameSite=Strict{secure}")
}

fn with_cookie(cookie: &str, body: Value) -> Response {
    let mut response = no_store(Json(body).into_response());
    cookies::set(&mut response, cookie);
    response
}

fn session_key(head: &Parts) -> Option<VisitorKey> {
    cookies::find(&head.headers, &cookies::password_session_name(head)).map(VisitorKey::of)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use klamm_http::Peer;

    use super::*;

    #[test]
    fn a_forwarded_port_needs_the_setting_and_a_name_that_cannot_be_rebound() {
        let trust = |writers, from: &str, host: &str| {
            let peer = Peer {
                address: SocketAddr::new(from.parse().unwrap(), 1),
                reached: from.parse().unwrap(),
                has_tls: false,
            };
            let request = Request::builder().header(header::HOST, host).extension(peer);
            let policy = AccessPolicy {
                brokers: None,
                writers,
            };
            Access::new(policy, ClusterOptions::default(), None, None)
                .trust(&request.body(()).unwrap().into_parts().0)
        };
        assert_eq!(
            trust(AnonymousWriters::Nobody, "127.0.0.1", "localhost"),
            AnonymousRights::ReadOnly
        );
        assert_eq!(
            trust(AnonymousWriters::ThisMachine, "127.0.0.1", "localhost"),
            AnonymousRights::All
        );
        assert_eq!(
            trust(AnonymousWriters::ThisMachine, "192.0.2.1", "localhost"),
            AnonymousRights::Nothing
        );
        assert_eq!(
            trust(AnonymousWriters::Everybody, "192.0.2.1", "localhost"),
            AnonymousRights::All
        );
        for writers in [AnonymousWriters::ThisMachine, AnonymousWriters::Everybody] {
            assert_eq!(
                trust(writers, "127.0.0.1", "rebound.example"),
                AnonymousRights::Nothing
            );
        }
    }
}
