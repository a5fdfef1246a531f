//! [`Account`]: a Kafka user who is authenticated at an HTTP port, and [`BrokerAuth`], which authenticates and authorizes such users.
//!
//! A service does an account's work over connections with that user's ACLs and quotas, so the brokers authorize it. The
//! service checks ACLs itself only for data that it holds in memory. It stores an account, without any credential, as
//! the owner of a connector or query. An account loses all rights and connections when its login ends: see
//! [`Account::check_login`].

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use klamm_client::Options;
use klamm_security::acl::{Operation, PatternType, ResourceType};
use klamm_security::{Identity, Secret};
use klamm_support::sync::lock;
use serde_json::{Value, json};

use crate::RemoteUser;
use crate::revocable::RevocableDialer;

/// Denials that are logged in one second; further ones are only counted.
const DENIALS_PER_SECOND: u32 = 50;

/// How often a connector or query checks that its owner still exists.
const LOGIN_INTERVAL: Duration = Duration::from_secs(2);

/// The end of each refusal that a login would avoid.
pub(crate) const HOW_TO_LOG_IN: &str = "log in with `--user NAME:PASSWORD`, which curl and `klamm sql` take, or with a client's basic authentication";

/// A resource by its type and name.
pub type Resource<'a> = (ResourceType, &'a str);

/// The credential that a client authenticates with.
#[derive(Clone, Debug)]
pub enum Credential {
    /// A name and a password (RFC 7617).
    Password(String, Secret),
    /// A bearer token (RFC 6750).
    Token(Secret),
    /// The distinguished name in a certificate that the listener has verified.
    Certificate(Arc<str>),
}

impl Credential {
    /// Reads an `Authorization` header.
    pub fn from_header(header: &HeaderValue) -> Option<Credential> {
        let (scheme, token) = header.to_str().ok()?.split_once(' ')?;
        let (scheme, token) = (scheme.to_ascii_lowercase(), token.trim());
        match scheme.as_str() {
            "bearer" => Some(Credential::Token(Secret::new(token))),
            "basic" => Credential::from_base64(token),
            _ => None,
        }
    }

    fn from_base64(encoded: &str) -> Option<Credential> {
        let decoded = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
        let (name, password) = decoded.split_once(':')?;
        Some(Credential::Password(name.to_owned(), Secret::new(password)))
    }
}

/// The future that [`BrokerAuth::log_in`] returns.
pub type LoginFuture<'a> = Pin<Box<dyn Future<Output = Option<Identity>> + Send + 'a>>;

/// Authenticates and authorizes users with the credentials and ACLs of the broker in this process.
pub trait BrokerAuth: Send + Sync {
    /// Authenticates a credential; `None` if it is invalid.
    fn log_in(&self, credential: Credential, from: SocketAddr) -> LoginFuture<'_>;

    /// Whether a user may do this. Without an authorizer, every user may do everything.
    fn allow(&self, user: &Identity, from: IpAddr, operation: Operation, resource: Resource<'_>) -> bool;

    /// Whether an ACL grants a user exactly this right. Without an authorizer, none does.
    fn name(&self, user: &Identity, from: IpAddr, operation: Operation, resource: Resource<'_>) -> bool;

    /// Whether this is a super user. Without an authorizer, every user is one.
    fn is_super(&self, user: &Identity) -> bool;

    /// Whether the broker has an authorizer.
    fn has_acls(&self) -> bool {
        false
    }

    /// Whether a user may write to at least one topic.
    fn writes_anywhere(&self, _user: &Identity, _from: IpAddr) -> bool {
        !self.has_acls()
    }

    /// The client options for connecting to all brokers as this user.
    fn options(&self, user: Identity, from: IpAddr, client_id: &'static str) -> Options;

    /// Whether the cluster has only this broker, so that no other node runs the same services.
    fn is_alone(&self) -> bool {
        false
    }

    /// A number that changes with each password of a user; `None` if the user has none.
    fn password_version(&self, _name: &str) -> Option<u64> {
        None
    }

    /// Whether no user of an identity provider may have this name, since it is that of a super user with a password.
    fn is_reserved_name(&self, _name: &str) -> bool {
        false
    }

    /// Whether a user who has no password was deleted, as opposed to being known by a token or a certificate.
    fn was_deleted(&self, _name: &str) -> bool {
        false
    }
}

/// The kind of login that keeps an account valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoginKind {
    /// A request or a session: this version of the user's password.
    Password(u64),
    /// The owner of a connector or query: any password of the user.
    AnyPassword,
    /// A token or a certificate. The brokers do not store such users.
    External,
    /// An owner that was stored without its kind of login.
    Unknown,
    /// A request without a login.
    Anonymous,
    /// A connector or query that was stored without an owner.
    NoOwner,
}

impl LoginKind {
    /// Whether the login was by a password; `None` if that is unknown.
    fn has_password(self) -> Option<bool> {
        match self {
            LoginKind::Password(_) | LoginKind::AnyPassword => Some(true),
            LoginKind::External | LoginKind::Anonymous | LoginKind::NoOwner => Some(false),
            LoginKind::Unknown => None,
        }
    }
}

/// A user of the brokers; a request extension for handlers.
#[derive(Clone)]
pub struct Account {
    identity: Identity,
    from: IpAddr,
    login: LoginKind,
    /// The bearer token of a request.
    token: Option<Arc<Secret>>,
    /// Whether the session of a request still lasts.
    session: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
    brokers: Arc<dyn BrokerAuth>,
    /// The same as `brokers`, if those run in other processes.
    remote: Option<Arc<RemoteUser>>,
}

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Account({} at {})", self.identity, self.from)
    }
}

impl Account {
    /// A user whose login was checked, at the address that access rules may name.
    pub fn new(brokers: &Arc<dyn BrokerAuth>, identity: Identity, from: IpAddr) -> Account {
        Account {
            identity,
            from,
            login: LoginKind::External,
            token: None,
            session: None,
            brokers: Arc::clone(brokers),
            remote: None,
        }
    }

    pub(crate) fn of_remote(user: Arc<RemoteUser>, identity: Identity, from: IpAddr) -> Account {
        let brokers: Arc<dyn BrokerAuth> = user.clone();
        Account {
            remote: Some(user),
            ..Account::new(&brokers, identity, from)
        }
    }

    /// The user, if the ACLs are in other processes. Its rights then have to be [fetched](RemoteUser::fetch_rights).
    pub fn remote(&self) -> Option<&RemoteUser> {
        self.remote.as_deref()
    }

    pub(crate) fn anonymous(brokers: &Arc<dyn BrokerAuth>, from: IpAddr) -> Account {
        Account {
            login: LoginKind::Anonymous,
            ..Account::new(brokers, Identity::anonymous(), from)
        }
    }

    /// The account of a request whose client has logged in.
    pub fn logged_in(head: &Parts) -> Option<&Account> {
        head.extensions
            .get()
            .filter(|account: &&Account| !account.is_anonymous())
    }

    /// Whether this stands for a request without a login, or for a missing owner.
    pub fn is_anonymous(&self) -> bool {
        matches!(self.login, LoginKind::Anonymous | LoginKind::NoOwner)
    }

    /// Marks the account as authenticated by a password. Get its [version](Brokers::password_version) before the
    /// password is checked, so that a change in between ends the login.
    #[must_use]
    pub fn by_password(self, version: Option<u64>) -> Account {
        let version = version.or_else(|| self.brokers.password_version(self.identity.name()));
        let login = version.map_or(LoginKind::Unknown, LoginKind::Password);
        Account { login, ..self }
    }

    /// Marks the account as authenticated by this bearer token.
    pub(crate) fn by_token(self, token: Secret) -> Account {
        let token = Some(Arc::new(token));
        Account { token, ..self }
    }

    /// Marks the account as authenticated by a session, which lasts while `is_valid` returns true.
    #[must_use]
    pub fn in_session(self, is_valid: impl Fn() -> bool + Send + Sync + 'static) -> Account {
        Account {
            session: Some(Arc::new(is_valid)),
            ..self
        }
    }

    /// Replaces the account's client address.
    #[must_use]
    pub fn at(self, from: IpAddr) -> Account {
        Account { from, ..self }
    }

    /// Checks that the login is still valid. It ends when the user is deleted. The login of a request or a session also
    /// ends when the password changes.
    ///
    /// # Errors
    /// A sentence with the reason.
    pub fn check_login(&self) -> Result<(), String> {
        if self.session.as_ref().is_some_and(|is_valid| !is_valid()) {
            return Err(format!(
                "the session of {} has ended: sign in again",
                self.identity
            ));
        }
        if self.login.has_password() == Some(false) {
            return Ok(());
        }
        let (user, name) = (&self.identity, self.identity.name());
        match (self.login, self.brokers.password_version(name)) {
            (LoginKind::Password(then), Some(now)) if then != now => {
                Err(format!("the password of {user} has changed: log in again"))
            }
            (_, Some(_)) => Ok(()),
            (LoginKind::Unknown, None) if !self.brokers.was_deleted(name) => Ok(()),
            (_, None) => Err(format!("{user} was deleted")),
        }
    }

    /// The client options for one change that ends this login, such as a new password. The connections outlast the login.
    ///
    /// # Errors
    /// The reason, if the login has ended already.
    pub fn options_for_last_change(&self, client_id: &'static str) -> Result<Options, String> {
        self.check_login()?;
        Ok(self.brokers.options(self.identity.clone(), self.from, client_id))
    }

    /// Waits until the login has ended, and returns the reason. The login of a request also ends when its token does.
    pub async fn revoked(&self) -> String {
        loop {
            match self.check_login() {
                Ok(()) => tokio::time::sleep(klamm_support::clock::until_tick(LOGIN_INTERVAL)).await,
                Err(reason) => return reason,
            }
            if let Some(token) = &self.token {
                let (credential, from) = (Credential::Token(Secret::clone(token)), (self.from, 0).into());
                if self.brokers.log_in(credential, from).await.is_none() {
                    return format!("the token of {} is no longer valid: log in again", self.identity);
                }
            }
        }
    }

    /// The form in which an owner is stored: `{"principals":["User:ann","Group:ops"],"host":"10.0.0.1",
    /// "password":true}`. The last member says whether the user logged in with a password.
    pub fn stored(&self) -> String {
        let principals: Vec<&str> = self.identity.principals().iter().map(|one| &**one).collect();
        let has_password = self.login.has_password();
        json!({ "principals": principals, "host": self.from.to_string(), "password": has_password })
            .to_string()
    }

    /// The account as which a connector or query runs. Without a stored owner, that is `User:ANONYMOUS`, or none if no ACLs
    /// apply in this process.
    ///
    /// # Errors
    /// Those of [`Account::restore`].
    pub fn of_owner(
        brokers: Option<&Arc<dyn BrokerAuth>>,
        stored: Option<&str>,
    ) -> Result<Option<Account>, String> {
        if let Some(stored) = stored {
            return Account::restore(brokers, stored).map(Some);
        }
        Ok(brokers
            .filter(|brokers| brokers.has_acls())
            .map(|brokers| Account {
                login: LoginKind::NoOwner,
                ..Account::new(brokers, Identity::anonymous(), Ipv4Addr::LOCALHOST.into())
            }))
    }

    /// The account of a stored owner.
    ///
    /// # Errors
    /// If it cannot be read, or this process has no broker. Its work must not run then.
    pub fn restore(brokers: Option<&Arc<dyn BrokerAuth>>, stored: &str) -> Result<Account, String> {
        let (identity, from) = parse(stored).ok_or("its owner cannot be read")?;
        let brokers =
            brokers.ok_or_else(|| format!("only a broker's own process can act as its owner {identity}"))?;
        let stored: Value = serde_json::from_str(stored).unwrap_or_default();
        let login = match stored["password"].as_bool() {
            Some(true) => LoginKind::AnyPassword,
            Some(false) => LoginKind::External,
            None => LoginKind::Unknown,
        };
        Ok(Account {
            login,
            ..Account::new(brokers, identity, from)
        })
    }

    /// Whether a stored owner is this user, from any address and with any groups.
    pub fn is(&self, stored: &str) -> bool {
        parse(stored).is_some_and(|(identity, _)| identity.principal() == self.identity.principal())
    }

    /// The user.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// See [`BrokerAuth::is_super`].
    pub fn is_super(&self) -> bool {
        self.brokers.is_super(&self.identity) && self.check_login().is_ok()
    }

    /// Whether the user may do this now. Nothing is logged.
    pub fn may(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.brokers.allow(&self.identity, self.from, operation, resource) && self.check_login().is_ok()
    }

    /// See [`BrokerAuth::writes_anywhere`].
    pub fn writes_anywhere(&self) -> bool {
        self.brokers.writes_anywhere(&self.identity, self.from) && self.check_login().is_ok()
    }

    /// Like [`Account::may`], for a right that needs a super user or an ACL that names it.
    pub fn may_by_name(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let is_named = || self.brokers.name(&self.identity, self.from, operation, resource);
        self.is_super() || (is_named() && self.check_login().is_ok())
    }

    /// Checks a right for a kind of request.
    ///
    /// # Errors
    /// That of [`Account::check_login`] or [`Account::deny`].
    pub fn require(&self, request: &str, operation: Operation, resource: Resource<'_>) -> Result<(), String> {
        self.check_login()?;
        match self.may(operation, resource) {
            true => Ok(()),
            false => Err(self.deny(request, operation, resource)),
        }
    }

    /// Writes a missing right to the audit log, and returns a sentence that names it.
    pub fn deny(&self, request: &str, operation: Operation, (kind, name): Resource<'_>) -> String {
        static DENIALS: LineBudget = Mutex::new(None);
        if let Some(left_out) = may_log(&DENIALS) {
            tracing::info!(
                target: "kafka.authorizer.logger",
                principal = &**self.identity.principal(),
                host = %self.from,
                operation = operation.name(),
                resource = kind.name(),
                name = format!("{name:.250}"),
                request,
                left_out,
                "denied: the principal lacks this right"
            );
        }
        self.with_remedy(format!(
            "{} lacks the right {operation} on {kind} {name}",
            self.identity
        ))
    }

    /// Adds to a denial how to act as another user, if this one is [anonymous](Account::is_anonymous).
    pub fn with_remedy(&self, denial: String) -> String {
        match self.login {
            LoginKind::Anonymous => format!("{denial}. The request has no login: {HOW_TO_LOG_IN}"),
            LoginKind::NoOwner => format!(
                "{denial}. It was created without an owner: log in, and submit a connector's settings again, or a \
                 query's statement with CREATE OR REPLACE"
            ),
            _ => denial,
        }
    }

    /// Writes a change to the audit log, with the status of its response.
    pub fn audit(&self, request: &str, what: &str, status: StatusCode) {
        log_change(self.identity.principal(), self.from, request, what, status);
    }

    /// The address of the user's client.
    pub(crate) fn host(&self) -> IpAddr {
        self.from
    }

    /// The client options for connecting as this user, with extra rights to the resources of one query or connector.
    pub fn options(
        &self,
        client_id: &'static str,
        own: &[(Operation, (ResourceType, PatternType, &str))],
    ) -> Options {
        let grant = |identity: Identity, &(operation, resource)| identity.granted(operation, resource);
        let identity = own.iter().fold(self.identity.clone(), grant);
        let options = self.brokers.options(identity, self.from, client_id);
        let account = self.clone();
        let dial = Arc::new(RevocableDialer {
            below: Arc::clone(&options.dial),
            check: Arc::new(move || account.check_login()),
        });
        Options { dial, ..options }
    }
}

fn parse(stored: &str) -> Option<(Identity, IpAddr)> {
    let stored: Value = serde_json::from_str(stored).ok()?;
    let principals = stored["principals"].as_array()?.iter();
    let principals: Vec<Arc<str>> = principals
        .map(|one| one.as_str().map(Arc::from))
        .collect::<Option<_>>()?;
    let (user, groups) = principals.split_first()?;
    if !user.starts_with("User:") || !groups.iter().all(|group| group.starts_with("Group:")) {
        return None;
    }
    Some((
        Identity::of_principals(principals),
        stored["host"].as_str()?.parse().ok()?,
    ))
}

/// Writes a change to the audit log, with the status of its response.
pub(crate) fn log_change(principal: &str, from: IpAddr, request: &str, what: &str, status: StatusCode) {
    let (result, message) = match status.as_u16() {
        ..400 => ("NONE", "changed"),
        408 | 500.. => (status.as_str(), "perhaps changed"),
        _ => (status.as_str(), "not changed"),
    };
    tracing::info!(
        target: "klamm.audit",
        principal,
        host = %from,
        request,
        what = format!("{what:.500}"),
        result,
        "{message}"
    );
}

/// When the current second began, its lines, and those that were suppressed.
pub(crate) type LineBudget = Mutex<Option<(Instant, u32, u64)>>;

/// Rate-limits the log of denials, or of failed logins. Returns how many were suppressed before this one; `None` if this
/// one is suppressed too.
pub(crate) fn may_log(budget: &LineBudget) -> Option<u64> {
    let mut second = lock(budget);
    let (began, lines, left_out) = second.get_or_insert((Instant::now(), 0, 0));
    if began.elapsed() >= Duration::from_secs(1) {
        (*began, *lines) = (Instant::now(), 0);
    }
    if *lines == DENIALS_PER_SECOND {
        *left_out += 1;
        return None;
    }
    *lines += 1;
    Some(std::mem::take(left_out))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Brokers with one version of all passwords, and whether a password was deleted.
    struct Passwords(Mutex<(Option<u64>, bool)>);

    impl BrokerAuth for Passwords {
        fn log_in(&self, _: Credential, _: SocketAddr) -> LoginFuture<'_> {
            Box::pin(std::future::ready(None))
        }

        fn allow(&self, _: &Identity, _: IpAddr, _: Operation, _: Resource<'_>) -> bool {
            true
        }

        fn name(&self, _: &Identity, _: IpAddr, _: Operation, _: Resource<'_>) -> bool {
            true
        }

        fn is_super(&self, _: &Identity) -> bool {
            true
        }

        fn options(&self, _: Identity, _: IpAddr, _: &'static str) -> Options {
            Options::default()
        }

        fn password_version(&self, _: &str) -> Option<u64> {
            self.0.lock().unwrap().0
        }

        fn was_deleted(&self, _: &str) -> bool {
            self.0.lock().unwrap().1
        }
    }

    #[test]
    fn a_login_ends_with_its_password_and_an_owner_with_its_user() {
        let passwords = Arc::new(Passwords(Mutex::new((Some(1), false))));
        let brokers: Arc<dyn BrokerAuth> = passwords.clone();
        let restore = |stored: &str| Account::restore(Some(&brokers), stored).unwrap();
        let by_token = Account::new(&brokers, Identity::user("ann"), "::1".parse().unwrap());
        let session = by_token.clone().by_password(Some(1));
        let owner = restore(&session.stored());
        let of_old_release = restore(r#"{"principals":["User:ann"],"host":"::1"}"#);
        let accounts = [session, owner, of_old_release, restore(&by_token.stored())];
        for (what, now, expected) in [
            ("unchanged", (Some(1), false), [true, true, true, true]),
            ("another password", (Some(2), false), [false, true, true, true]),
            (
                "gone from the settings",
                (None, false),
                [false, false, true, true],
            ),
            ("deleted", (None, true), [false, false, false, true]),
        ] {
            *passwords.0.lock().unwrap() = now;
            let topic = (ResourceType::Topic, "t");
            for (account, expected) in accounts.iter().zip(expected) {
                let rights = [
                    account.may(Operation::Read, topic),
                    account.may_by_name(Operation::Read, topic),
                ];
                assert_eq!(rights, [expected; 2], "{what}: {:?}", account.login);
            }
        }
    }

    #[test]
    fn a_stored_owner_is_a_user_with_groups_and_nothing_more() {
        let read = |principals: &str| parse(&format!(r#"{{"principals":[{principals}],"host":"::1"}}"#));
        let ann = Identity::member("ann", &["ops".to_owned()]);
        assert_eq!(
            read(r#""User:ann","Group:ops""#),
            Some((ann, "::1".parse().unwrap()))
        );
        for wrong in [
            "",
            r#""Service:klamm""#,
            r#""User:ann","Grant:ALL:TOPIC:PREFIXED:""#,
            "1",
        ] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
        let stored = r#"{"principals":["User:ann"],"host":"::1"}"#;
        assert!(Account::restore(None, stored).unwrap_err().contains("User:ann"));
    }
}
