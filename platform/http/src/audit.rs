//! The audit log of the HTTP ports: logins, and changes under the name of whoever has asked for them.
//!
//! A service often works over its own connections, so the brokers' lines name only the service. The server therefore
//! keeps the caller of each request with the request's task. A [`PendingChange`] finds it there, also when the request
//! passes from one service to another inside the process, as from the console to SQL and on to Connect.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Instant;

use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use klamm_security::repeats::RepeatFilter;
use klamm_security::{ANONYMOUS, Identity};
use klamm_support::sync::lock;
use serde_json::Value;

use crate::account::{LineBudget, may_log};
use crate::{Account, Credential, User};

/// The members of a request's JSON that name what it changes. No other member is logged, as values may be secret.
const NAMING_MEMBERS: [&str; 11] = [
    "action",
    "permission",
    "principal",
    "operation",
    "resource",
    "pattern",
    "name",
    "topic",
    "topic_name",
    "entity",
    "quota",
];

/// The result of a failed login, as at the brokers' listeners.
const LOGIN_FAILED: &str = "SASL_AUTHENTICATION_FAILED";

tokio::task_local! {
    static CALLER: HttpCaller;
}

/// Who has sent a request.
#[derive(Clone, Debug)]
pub(crate) struct HttpCaller {
    principal: Arc<str>,
    host: IpAddr,
}

impl HttpCaller {
    /// The caller of a request that the server has authenticated or refused. Logs its login. `certificate` is the name in
    /// its verified certificate, and `checks_logins` says whether the port looks at credentials.
    pub(crate) fn of(
        head: &Parts,
        host: IpAddr,
        certificate: Option<&str>,
        service: &str,
        checks_logins: bool,
    ) -> HttpCaller {
        let account = Account::logged_in(head);
        let user = head.extensions.get::<User>().map(|user| &*user.0);
        let user = account.map(|account| account.identity().name()).or(user);
        let header = head.headers.get(header::AUTHORIZATION);
        let credential = header.filter(|_| checks_logins).and_then(Credential::from_header);
        match (user, &credential) {
            (Some(user), Some(Credential::Password(..))) => log_login(user, host, "password", service),
            (Some(user), Some(_)) => log_login(user, host, "token", service),
            (None, Some(Credential::Password(name, _))) => {
                login_failed(Some(name.as_str()), host, "password", service);
            }
            (None, Some(_)) => login_failed(None, host, "token", service),
            // A session's user has no credential in the request, and was logged when the session began.
            (user, None) => {
                if let Some(name) = certificate {
                    log_login(user.unwrap_or(name), host, "certificate", service);
                }
            }
        }
        let principal = principal(user.or(certificate)).into();
        HttpCaller { principal, host }
    }

    /// Handles a request of this caller.
    pub(crate) fn handle<F: Future>(self, request: F) -> impl Future<Output = F::Output> {
        CALLER.scope(self, request)
    }
}

/// A change that a service has begun. If it is dropped without a result, because its client has left or its time is over,
/// its line says "perhaps changed".
#[derive(Debug)]
#[must_use]
pub struct PendingChange {
    /// `None` for work that no request has asked for, such as that of a connector without an owner.
    caller: Option<HttpCaller>,
    request: &'static str,
    what: String,
    status: StatusCode,
}

impl PendingChange {
    /// A change by `account`, or else by the caller of the current request. `request` names the service.
    pub fn begin(account: Option<&Account>, request: &'static str, what: String) -> PendingChange {
        let of_account = account.map(|account| HttpCaller {
            principal: Arc::clone(account.identity().principal()),
            host: account.host(),
        });
        PendingChange {
            caller: of_account.or_else(|| CALLER.try_with(HttpCaller::clone).ok()),
            request,
            what,
            status: StatusCode::REQUEST_TIMEOUT,
        }
    }

    /// Logs the change with the status of its response.
    pub fn finish(mut self, status: StatusCode) {
        self.status = status;
    }

    /// Logs a change that was made or refused.
    pub fn finish_with<T, E>(self, result: &Result<T, E>) {
        self.finish(match result {
            Ok(_) => StatusCode::OK,
            Err(_) => StatusCode::BAD_REQUEST,
        });
    }
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        if let Some(HttpCaller { principal, host }) = &self.caller {
            crate::account::log_change(principal, *host, self.request, &self.what, self.status);
        }
    }
}

/// A request's method and path, and the names in its body, as in `POST /api/v1/topics name="orders"`.
pub fn describe(head: &Parts, body: &[u8]) -> String {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let names = NAMING_MEMBERS.iter();
    let names = names.filter_map(|member| Some(format!(" {member}={}", body.get(*member)?)));
    format!("{} {}{}", head.method, head.uri.path(), String::from_iter(names))
}

/// Logs the beginning of a session of the console. `user` is a name without `User:`.
pub fn signed_in(user: &str, from: IpAddr, mechanism: &str) {
    log_success(user, from, mechanism, "console", 0);
}

/// Logs a failed attempt to sign in to the console, with the user's name if it is known.
pub fn sign_in_failed(user: Option<&str>, from: IpAddr, mechanism: &str) {
    login_failed(user, from, mechanism, "console");
}

/// Logs that a user has ended a session of the console.
pub fn signed_out(user: &str, from: IpAddr) {
    tracing::info!(
        target: "klamm.audit",
        principal = principal(Some(user)),
        host = %from,
        request = "Logout",
        what = "console",
        result = "NONE",
        "logged out"
    );
}

fn principal(user: Option<&str>) -> String {
    Identity::user(&format!("{:.250}", user.unwrap_or(ANONYMOUS))).to_string()
}

/// Whether to log this line now, and how often it was held back before. Each line passes once a minute.
pub(crate) fn admit_repeat(line: &str) -> Option<u64> {
    static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
    static LINES: LazyLock<Mutex<RepeatFilter>> = LazyLock::new(Mutex::default);
    let now_ms = u64::try_from(BEGAN.elapsed().as_millis()).unwrap_or(u64::MAX);
    lock(&LINES).admit(line, now_ms)
}

/// Every request has its credential, so every request is a login.
fn log_login(user: &str, from: IpAddr, mechanism: &str, service: &str) {
    if let Some(repeats) = admit_repeat(&format!("{service} {mechanism} {from} {user:.250}")) {
        log_success(user, from, mechanism, service, repeats);
    }
}

fn log_success(user: &str, from: IpAddr, mechanism: &str, service: &str, repeats: u64) {
    tracing::info!(
        target: "klamm.audit",
        principal = principal(Some(user)),
        host = %from,
        request = "Login",
        what = service,
        mechanism,
        result = "NONE",
        repeats,
        "logged in"
    );
}

/// Logs a failed login at a service that checks credentials itself, with the name that the client has claimed.
pub fn login_failed(user: Option<&str>, from: IpAddr, mechanism: &str, service: &str) {
    log_failure(user, from, mechanism, service, LOGIN_FAILED);
}

/// Logs a handshake that has rejected the client's certificate.
pub(crate) fn certificate_rejected(certificate: &str, from: IpAddr, service: &str) {
    let what = format!("{service}, certificate {certificate}");
    log_failure(None, from, "certificate", &what, "CERTIFICATE_REJECTED");
}

fn log_failure(user: Option<&str>, from: IpAddr, mechanism: &str, what: &str, result: &str) {
    // Not the budget of denials: a client without a login must not be able to use that up.
    static FAILURES: LineBudget = Mutex::new(None);
    let Some(left_out) = may_log(&FAILURES) else {
        return;
    };
    tracing::info!(
        target: "klamm.audit",
        principal = principal(user),
        host = %from,
        request = "Login",
        what,
        mechanism,
        result,
        left_out,
        "login failed"
    );
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    #[test]
    fn a_line_has_the_names_of_a_body_and_no_other_values() {
        let head = Request::post("/topics?password=hush").body(()).unwrap();
        let body = br#"{"name":"orders","password":"hush","settings":{"name":"hush"}}"#;
        assert_eq!(
            describe(&head.into_parts().0, body),
            r#"POST /topics name="orders""#
        );
    }
}
