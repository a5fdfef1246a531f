//! [`SignOn`]: the routes of the single sign-on, and the authentication of its sessions.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use klamm_client::Options;
use klamm_http::{Account, BrokerAuth, SessionAuth, SessionFuture, audit};
use klamm_security::jwt::JwtError;
use klamm_security::{Identity, Secret};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::config::{CALLBACK_PATH, SESSION_KEY_BYTES_MIN, SignOnConfig};
use super::flow::{self, SignInAttempt, SignInError};
use super::provider::OpenIdProvider;
use super::renewal::SessionRenewer;
use super::session_log::SessionLog;
use super::sessions::{RecordCipher, SignOnSession};
use crate::request::peer;
use crate::{cookies, files};

const START_PATH: &str = "/sign-on/start";

/// The port asks for basic authentication here. A browser then sends the password to all paths beside this one.
const PASSWORD_PATH: &str = "/password";

/// The name of this kind of login in the audit log.
const MECHANISM: &str = "OpenID Connect";

/// How long a user has to sign in at the provider.
const ATTEMPT_SECONDS: i64 = 600;

/// The size of a browser's unfinished attempts at which a new one removes them. Proxies refuse long headers.
const ATTEMPTS_BYTES_MAX: usize = 2048;

/// How many codes are redeemed at once. Any client can send one, and each causes a request to the provider.
const EXCHANGES_MAX: usize = 16;

/// How long a browser waits for its turn, or for the discovery document.
const PROVIDER_WAIT: Duration = Duration::from_secs(10);

/// The pause between the attempts to get the discovery document.
const DISCOVERY_PAUSE: Duration = Duration::from_secs(5);

/// The console's single sign-on on one broker; clones share their state.
#[derive(Clone)]
pub struct SignOn(Arc<SignOnState>);

struct SignOnState {
    config: Arc<SignOnConfig>,
    provider: Arc<OpenIdProvider>,
    sessions: Arc<SessionLog>,
    renewer: Arc<SessionRenewer>,
    brokers: Arc<dyn BrokerAuth>,
    exchange_permits: Semaphore,
    session_cookie: String,
    /// Each attempt has a cookie of its own, so that a user can sign in from several tabs.
    attempt_cookie_prefix: String,
}

impl fmt::Debug for SignOn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SignOn({})", self.0.config.issuer)
    }
}

impl SignOn {
    /// Starts to look for the provider, and does not wait for it. `options` connect to the cluster with the broker's own
    /// rights. Call it inside a runtime.
    pub fn start(config: SignOnConfig, brokers: Arc<dyn BrokerAuth>, options: Options) -> SignOn {
        let config = Arc::new(config);
        tracing::info!(
            "console: users sign in at {}, which has to allow the redirect URI {}",
            config.issuer,
            config.redirect_uri()
        );
        if config.session_key.reveal().len() < SESSION_KEY_BYTES_MIN {
            tracing::warn!(
                "console: the client's secret is short, so a reader of the sessions' topic could guess it: set klamm.console.session.key"
            );
        }
        let provider = Arc::new(OpenIdProvider::new(Arc::clone(&config)));
        let sessions = SessionLog::new(RecordCipher::new(&config), config.max_age_ms, options);
        let state = Arc::new(SignOnState {
            renewer: SessionRenewer::new(Arc::clone(&provider), Arc::clone(&sessions)),
            provider,
            sessions,
            brokers,
            exchange_permits: Semaphore::new(EXCHANGES_MAX),
            session_cookie: config.cookie_name("session"),
            attempt_cookie_prefix: config.cookie_name("attempt-"),
            config,
        });
        let weak = Arc::downgrade(&state);
        tokio::spawn(async move {
            while let Some(state) = weak.upgrade() {
                if state.provider.discover().await.is_ok() {
                    return;
                }
                sleep(DISCOVERY_PAUSE).await;
            }
        });
        SignOn(state)
    }

    pub(crate) fn router(&self) -> Router {
        Router::new()
            .route(START_PATH, get(start))
            .route(CALLBACK_PATH, get(callback))
            .route(
                PASSWORD_PATH,
                get(|| async { cookies::no_store(Redirect::to("/").into_response()) }),
            )
            .with_state(self.clone())
    }

    pub(crate) fn sessions(&self) -> &Arc<SessionLog> {
        &self.0.sessions
    }

    /// The links of the sign-in page. The first has the console's URL, as the provider returns only to that host.
    pub(crate) fn links(&self, headers: &HeaderMap) -> Value {
        let config = &self.0.config;
        json!({
            "start_url": format!("{}{START_PATH}", config.console_url),
            "password_url": config.port_has_users.then_some(PASSWORD_PATH),
            "sign_out_url": self.sign_out_url(headers),
        })
    }

    /// The provider's page that ends its own session of the request's user.
    pub(crate) fn sign_out_url(&self, headers: &HeaderMap) -> Option<String> {
        let session = (self.session_id(headers)).and_then(|id| self.0.sessions.cached(&id));
        let id_token = session.as_ref().and_then(|session| session.id_token.as_deref());
        self.0.provider.sign_out_url(id_token)
    }

    /// The id of the session that a request names, which may have ended.
    pub(crate) fn session_id(&self, headers: &HeaderMap) -> Option<String> {
        cookies::find(headers, &self.0.session_cookie).map(flow::sha256)
    }

    /// Ends the session of a request, and removes its cookie.
    pub(crate) async fn sign_out(&self, head: &Parts, response: &mut Response) {
        if let Some(id) = self.session_id(&head.headers) {
            if let Some(session) = self.0.sessions.cached(&id) {
                self.0.sessions.end(&id).await;
                audit::signed_out(&session.user, peer(head).address.ip());
            }
            self.remove_cookie(response, &self.0.session_cookie);
        }
    }

    /// The name and value of the cookie of each attempt that a browser has begun.
    fn attempt_cookies<'a>(&'a self, headers: &'a HeaderMap) -> impl Iterator<Item = (&'a str, &'a str)> {
        cookies::all(headers).filter(|(name, _)| name.starts_with(&self.0.attempt_cookie_prefix))
    }

    fn remove_cookie(&self, response: &mut Response, name: &str) {
        cookies::set(response, &self.0.config.cookie(name, "", "Strict", 0));
    }

    /// Begins the session of the user whom the provider has sent back, and returns the value of its cookie.
    async fn complete(
        &self,
        attempt: &SignInAttempt,
        query: &CallbackQuery,
        from: IpAddr,
    ) -> Result<Secret, SignInError> {
        let Some(code) = query.code.as_ref().filter(|_| query.error.is_none()) else {
            let error = format!("{:.100}", query.error.as_deref().unwrap_or("no code"));
            return Err(SignInError::Refused(error.escape_debug().to_string()));
        };
        let permit = timeout(PROVIDER_WAIT, self.0.exchange_permits.acquire()).await;
        let permit = permit.map_err(|_| SignInError::Busy)?;
        let mut session = self.0.provider.redeem(attempt, code).await?;
        drop(permit);
        if self.0.brokers.is_reserved_name(&session.user) {
            return Err(JwtError::ReservedName(session.user).into());
        }
        let secret = random_secret();
        let name = session.user.clone();
        session.id = flow::sha256(secret.reveal());
        if !self.0.sessions.begin(session).await {
            return Err(SignInError::Busy);
        }
        audit::signed_in(&name, from, MECHANISM);
        Ok(secret)
    }

    /// Sends a browser to a page of the console. The pages need no session, so it does not matter that a browser
    /// withholds the strict cookie from a navigation that began at the provider.
    fn redirect(&self, path: &str) -> Response {
        cookies::no_store(Redirect::to(&format!("{}{path}", self.0.config.console_url)).into_response())
    }

    fn redirect_after_failure(&self, error: &SignInError, return_path: &str) -> Response {
        self.redirect(&flow::with_query(
            "/sign-in",
            &[("problem", error.code()), ("return", return_path)],
        ))
    }
}

impl SessionAuth for SignOn {
    fn account<'a>(&'a self, head: &'a Parts, from: IpAddr) -> SessionFuture<'a> {
        Box::pin(async move {
            let id = self
                .session_id(&head.headers)
                .filter(|_| !is_same_for_all(head))?;
            let session = self.0.renewer.find(&id).await?;
            if self.0.brokers.is_reserved_name(&session.user) {
                return None;
            }
            let mut identity = Identity::member(&session.user, &session.groups);
            if session.lacks_groups {
                identity = identity.with_unknown_groups();
            }
            let account = Account::new(&self.0.brokers, identity, from);
            let renewer = Arc::clone(&self.0.renewer);
            // A stream must not keep the rights of a group that a renewal has taken away.
            let has_same_groups = move |latest: Arc<SignOnSession>| {
                latest.lacks_groups == session.lacks_groups && latest.groups == session.groups
            };
            Some(account.in_session(move || renewer.cached(&id).is_some_and(&has_same_groups)))
        })
    }

    fn is_public(&self, head: &Parts) -> bool {
        is_same_for_all(head) || (head.uri.path() == "/api/v1/session" && head.method != Method::POST)
    }

    fn origin(&self) -> &str {
        &self.0.config.console_url
    }
}

/// Whether the response to a request does not depend on its user.
pub(super) fn is_same_for_all(head: &Parts) -> bool {
    let path = head.uri.path();
    files::is_page(path) || path.starts_with("/page/") || [START_PATH, CALLBACK_PATH].contains(&path)
}

#[derive(Deserialize)]
struct StartQuery {
    #[serde(default, rename = "return")]
    return_path: String,
}

/// Sends a browser to the provider.
async fn start(
    State(sign_on): State<SignOn>,
    Query(query): Query<StartQuery>,
    headers: HeaderMap,
) -> Response {
    let SignOnState { config, provider, .. } = &*sign_on.0;
    let attempt = SignInAttempt::new(random_secret(), &query.return_path);
    let discovery = timeout(PROVIDER_WAIT, provider.discover()).await;
    let discovery =
        discovery.unwrap_or_else(|_| Err(SignInError::Unavailable("it does not respond".to_owned())));
    let url = match discovery {
        Ok(discovery) => attempt.authorization_url(config, &discovery.metadata),
        Err(error) => return sign_on.redirect_after_failure(&error, &attempt.return_path),
    };
    let mut response = cookies::no_store(Redirect::to(&url).into_response());
    let earlier = Vec::from_iter(sign_on.attempt_cookies(&headers));
    if earlier
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum::<usize>()
        > ATTEMPTS_BYTES_MAX
    {
        for (name, _) in earlier {
            sign_on.remove_cookie(&mut response, name);
        }
    }
    let name = format!(
        "{}{:.8}",
        sign_on.0.attempt_cookie_prefix,
        attempt.state().reveal()
    );
    // A strict cookie would not come back with the provider's redirect.
    cookies::set(
        &mut response,
        &config.cookie(&name, &attempt.cookie_value(), "Lax", ATTEMPT_SECONDS),
    );
    response
}

#[derive(Deserialize)]
struct CallbackQuery {
    #[serde(default)]
    state: String,
    code: Option<String>,
    error: Option<String>,
}

/// Receives a browser from the provider.
async fn callback(
    State(sign_on): State<SignOn>,
    Query(query): Query<CallbackQuery>,
    head: Parts,
) -> Response {
    let from = peer(&head).address.ip();
    let found = sign_on
        .attempt_cookies(&head.headers)
        .find_map(|(name, value)| Some((name, SignInAttempt::resume(value, &query.state)?)));
    let Some((attempt_cookie, attempt)) = found else {
        audit::sign_in_failed(None, from, MECHANISM);
        return sign_on.redirect_after_failure(&SignInError::State, "/");
    };
    let mut response = match sign_on.complete(&attempt, &query, from).await {
        Ok(secret) => {
            let SignOnState {
                config,
                session_cookie,
                ..
            } = &*sign_on.0;
            let mut response = sign_on.redirect(&attempt.return_path);
            let age_seconds = (config.max_age_ms + 999) / 1000;
            cookies::set(
                &mut response,
                &config.cookie(session_cookie, secret.reveal(), "Strict", age_seconds),
            );
            // A session that began with a password must not come back when this one ends.
            sign_on.remove_cookie(&mut response, &cookies::password_session_name(&head));
            response
        }
        Err(error) => {
            tracing::warn!("console: a sign-in from {from} has failed: {error}");
            audit::sign_in_failed(None, from, MECHANISM);
            sign_on.redirect_after_failure(&error, &attempt.return_path)
        }
    };
    sign_on.remove_cookie(&mut response, attempt_cookie);
    response
}

pub(super) fn random_secret() -> Secret {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).expect("the operating system gives random numbers");
    Secret::new(hex::encode(bytes))
}
