//! [`RemoteLogins`]: who gets in at the port of a separate process that has a login of its own at the brokers.
//!
//! Such a process has neither the brokers' passwords nor their ACLs, and cannot act for a user as a broker can. So it logs
//! in with each caller's own password or token, and asks over that connection what the caller may do (KIP-430). That works
//! with any authorizer. Both answers are kept for [`ANSWER_TTL`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{SHA256, digest};
use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use klamm_client::admin::AuthorizedOperations;
use klamm_client::{Admin, Cluster, Error, Options, SecureDialer};
use klamm_security::Identity;
use klamm_security::acl::{Operation, ResourceType};
use klamm_support::Dial;
use klamm_support::sync::lock;
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::account::HOW_TO_LOG_IN;
use crate::{Account, BrokerAuth, Credential, LoginFuture, Resource};

/// How long an answer of the brokers counts, before a request asks again.
const ANSWER_TTL: Duration = Duration::from_secs(5);

/// How long an idle user's connection and the rights to an unused topic are kept.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// How many users are kept. Each has a connection.
const USERS_MAX: usize = 500;

/// How many logins are tried at once.
const CHECKS_MAX: usize = 32;

const SHARE_LOGIN: &str =
    "To give the process's own rights to every client that this port admits, start it with --share-login";

/// The user as whom a service does the work of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActingUser {
    /// The caller. The request has an [`Account`].
    Caller,
    /// The process's own user, because queries and connectors outlast the request, and no password is stored for them. So
    /// the port admits only callers who gain nothing by that: this user, and those who may change the ACLs.
    Process,
}

/// Why a request is not admitted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoginRefusal {
    #[error(
        "the name and password or the token of a Kafka user are needed: {}. {}",
        HOW_TO_LOG_IN,
        SHARE_LOGIN
    )]
    NoLogin,
    #[error(
        "the brokers know this process by its certificate, and it cannot pass on that of a client. Connect it to a \
         listener with SASL, and then {}. {}",
        HOW_TO_LOG_IN,
        SHARE_LOGIN
    )]
    NoSasl,
    #[error(
        "{user} lacks the right ALTER on CLUSTER. Queries and connectors run here as the user of this process, so log \
         in as that user, or use the port of a broker, where they run with your own rights. {}",
        SHARE_LOGIN
    )]
    OtherUser { user: Identity },
    #[error("the brokers cannot check the login: {0}")]
    Unavailable(#[from] Error),
}

impl LoginRefusal {
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            LoginRefusal::NoLogin => StatusCode::UNAUTHORIZED,
            LoginRefusal::NoSasl | LoginRefusal::OtherUser { .. } => StatusCode::FORBIDDEN,
            LoginRefusal::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// Checks the logins of callers at brokers in other processes.
#[derive(Debug)]
pub struct RemoteLogins {
    options: Options,
    /// The dialer of the process. Callers get its TLS, and never its login.
    dialer: SecureDialer,
    pub(crate) acting: ActingUser,
    /// The users whom the brokers have accepted, by the fingerprints of their credentials.
    users: Mutex<BTreeMap<String, Arc<RemoteUser>>>,
    checks: Semaphore,
}

impl RemoteLogins {
    /// The logins of the brokers that this process reaches with `options` and `dialer`.
    pub fn new(options: Options, dialer: SecureDialer, acting: ActingUser) -> RemoteLogins {
        RemoteLogins {
            options,
            dialer,
            acting,
            users: Mutex::default(),
            checks: Semaphore::new(CHECKS_MAX),
        }
    }

    /// The caller with this credential, if the port admits it.
    pub(crate) async fn admit(
        &self,
        credential: Option<Credential>,
        from: IpAddr,
    ) -> Result<Account, LoginRefusal> {
        if !self.dialer.has_sasl() {
            return Err(LoginRefusal::NoSasl);
        }
        let credential = credential.ok_or(LoginRefusal::NoLogin)?;
        let user = self.log_in(&credential).await?;
        let identity = user.identity.clone();
        if self.acting == ActingUser::Process {
            let own = self.dialer.web_login().await;
            let is_own = own.is_some_and(
                |own| matches!(&credential, Credential::Password(name, _) if *name == own.user.0),
            );
            if !is_own && !lock(&user.login).cluster.contains(Operation::Alter) {
                return Err(LoginRefusal::OtherUser { user: identity });
            }
        }
        let account = Account::of_remote(user, identity, from);
        Ok(match credential {
            Credential::Token(token) => account.by_token(token),
            Credential::Password(..) | Credential::Certificate(_) => account,
        })
    }

    async fn log_in(&self, credential: &Credential) -> Result<Arc<RemoteUser>, LoginRefusal> {
        let (fingerprint, name) = match credential {
            Credential::Password(name, password) => {
                let fingerprint = fingerprint(&format!("password {name}:{}", password.reveal()));
                (fingerprint, Some(name.clone()))
            }
            Credential::Token(token) => (
                fingerprint(&format!("token {}", token.reveal())),
                subject(token.reveal()),
            ),
            Credential::Certificate(_) => return Err(LoginRefusal::NoLogin),
        };
        let known = lock(&self.users).get(&fingerprint).cloned();
        if let Some(user) = known {
            if !user.is_accepted().await? {
                lock(&self.users).remove(&fingerprint);
                return Err(LoginRefusal::NoLogin);
            }
            return Ok(user);
        }
        let dialers = match credential {
            Credential::Password(name, password) => self.dialer.for_password(name, password),
            Credential::Token(token) => vec![self.dialer.for_token(token.clone())],
            Credential::Certificate(_) => Vec::new(),
        };
        let _turn = self.checks.acquire().await;
        for dialer in dialers {
            let options = Options {
                dial: Arc::new(dialer),
                ..self.options.clone()
            };
            let Some(login) = CheckedLogin::of(options.clone()).await? else {
                continue;
            };
            // Two tokens of one name may have different rights. With the fingerprint as a group, a service shares no
            // connection between them.
            let name = name.as_ref().unwrap_or(&fingerprint);
            let user = Arc::new(RemoteUser {
                identity: Identity::member(name, std::slice::from_ref(&fingerprint)),
                options,
                login: Mutex::new(login),
                renewal: tokio::sync::Mutex::default(),
                topics: Mutex::default(),
            });
            let mut users = lock(&self.users);
            users.retain(|_, user| lock(&user.login).at.elapsed() < IDLE_MAX);
            if users.len() >= USERS_MAX {
                users.pop_first();
            }
            users.insert(fingerprint, Arc::clone(&user));
            return Ok(user);
        }
        Err(LoginRefusal::NoLogin)
    }
}

fn fingerprint(credential: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, credential.as_bytes()))
}

/// The claim `sub` of a JWT. The brokers may take the name from another claim, so this one only names the owner of a
/// consumer instance and the user in messages. No right depends on it.
fn subject(token: &str) -> Option<String> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: Value = serde_json::from_slice(&claims).ok()?;
    claims["sub"].as_str().map(str::to_owned)
}

/// A login that the brokers have accepted.
struct CheckedLogin {
    admin: Admin,
    /// The user's rights to the cluster.
    cluster: AuthorizedOperations,
    at: Instant,
}

impl CheckedLogin {
    /// Opens a connection; `None` if the brokers refuse its login.
    async fn of(options: Options) -> Result<Option<CheckedLogin>, Error> {
        let at = Instant::now();
        let admin = match Box::pin(Cluster::connect(options)).await {
            Err(error) if error.is_denied_connection() => return Ok(None),
            connected => Admin::new(connected?),
        };
        let cluster = Box::pin(admin.cluster_operations()).await?;
        Ok(Some(CheckedLogin { admin, cluster, at }))
    }
}

/// A user of brokers in other processes, with one password or token.
pub struct RemoteUser {
    identity: Identity,
    /// They log in as this user.
    options: Options,
    login: Mutex<CheckedLogin>,
    /// Lets simultaneous requests wait for one check of the login.
    renewal: tokio::sync::Mutex<()>,
    /// The user's rights to topics, and when the brokers were asked.
    topics: Mutex<BTreeMap<String, (AuthorizedOperations, Instant)>>,
}

impl fmt::Debug for RemoteUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteUser({})", self.identity)
    }
}

impl RemoteUser {
    /// Whether the brokers still accept the login. An open connection would outlast its password, so this takes another.
    async fn is_accepted(&self) -> Result<bool, Error> {
        let _turn = self.renewal.lock().await;
        if lock(&self.login).at.elapsed() < ANSWER_TTL {
            return Ok(true);
        }
        let Some(login) = CheckedLogin::of(self.options.clone()).await? else {
            return Ok(false);
        };
        *lock(&self.login) = login;
        Ok(true)
    }

    /// Asks the brokers for the user's rights to these topics, which need not exist. [`Account::may`] denies everything on
    /// a topic that was not asked for.
    ///
    /// # Errors
    /// If the brokers do not respond.
    pub async fn fetch_rights(&self, topics: &[&str]) -> Result<(), Error> {
        let stale = {
            let known = lock(&self.topics);
            let is_stale = |topic: &&str| known.get(*topic).is_none_or(|(_, at)| at.elapsed() >= ANSWER_TTL);
            BTreeSet::from_iter(topics.iter().copied().filter(is_stale))
        };
        if stale.is_empty() {
            return Ok(());
        }
        let admin = lock(&self.login).admin.clone();
        let at = Instant::now();
        let fetched = Box::pin(admin.topic_operations(&stale)).await?;
        let mut known = lock(&self.topics);
        known.retain(|_, (_, at)| at.elapsed() < IDLE_MAX);
        for topic in stale {
            let operations = fetched.get(topic).copied().unwrap_or_default();
            known.insert(topic.to_owned(), (operations, at));
        }
        Ok(())
    }
}

impl BrokerAuth for RemoteUser {
    /// Only the user's own [`Account`] calls this, to learn whether its token has ended.
    fn log_in(&self, _: Credential, _: SocketAddr) -> LoginFuture<'_> {
        Box::pin(async move {
            // While no broker responds, the user can do nothing anyway.
            let is_accepted = self.is_accepted().await.unwrap_or(true);
            is_accepted.then(|| self.identity.clone())
        })
    }

    fn allow(&self, _: &Identity, _: IpAddr, operation: Operation, (kind, name): Resource<'_>) -> bool {
        match kind {
            ResourceType::Cluster => lock(&self.login).cluster.contains(operation),
            ResourceType::Topic => lock(&self.topics)
                .get(name)
                .is_some_and(|(operations, at)| at.elapsed() < IDLE_MAX && operations.contains(operation)),
            _ => false,
        }
    }

    fn name(&self, _: &Identity, _: IpAddr, _: Operation, _: Resource<'_>) -> bool {
        false
    }

    fn is_super(&self, _: &Identity) -> bool {
        false
    }

    fn has_acls(&self) -> bool {
        true
    }

    fn options(&self, _: Identity, _: IpAddr, client_id: &'static str) -> Options {
        Options {
            client_id: client_id.into(),
            ..self.options.clone()
        }
    }
}
