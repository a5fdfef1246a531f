//! The HTTP server of all platform services: the schema registry, Connect, SQL, metrics.
//!
//! A [`PlatformService`] provides an [`axum::Router`], and the user provides the [`Settings`]. An [`HttpServer`] serves it over
//! HTTP/1.1 and HTTP/2 (by prior knowledge without TLS, by ALPN with TLS), authenticates clients (`admission`, `users`, `account`, `remote`),
//! bounds the resources of each client (`limits`), and gives the router's own errors the service's format. An idle
//! server has no timer and runs nothing.
//!
//! A service formats its own errors. Error responses in plain text, like those of axum's extractors, are converted here
//! ([`PlatformService::refuse`]).
//!
//! Each request is logged at the level debug: `KLAMM_LOG=info,klamm_http=debug` shows them.

mod account;
mod admission;
mod cached_value;
mod cors;
mod fair_budget;
mod gzip;
mod limits;
mod listener;
mod metrics;
mod remote;
mod revocable;
mod server;
mod service;
mod sessions;
#[cfg(test)]
mod tests;
mod tls;
mod users;
mod work;

pub mod audit;
pub mod origin;
pub mod request;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use axum::response::Response;

pub use account::{Account, BrokerAuth, Credential, LoginFuture, Resource};
pub use admission::{Admission, OpenAddresses, Stranger};
pub use cached_value::CachedValue;
pub use fair_budget::{FairBudget, FairPermit};
pub use gzip::Compressible;
pub use klamm_security::{acl, redact};
pub use limits::Limits;
pub use listener::{Listener, parse_listeners};
pub use metrics::response_counts;
pub use remote::{ActingUser, RemoteLogins, RemoteUser};
pub use server::{HttpServer, OpenError};
pub use service::Peer;
pub use service::TokenOpener;
pub use sessions::{SessionAuth, SessionFuture};
pub use tls::{Tls, TlsError, key_statuses, renew_keys};
pub use users::{MonitoringOnly, User, Users};
pub use work::{ListWork, WorkKind, WorkStatus};

/// The operator's settings for one service.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The listeners; may be empty.
    pub listeners: Vec<Listener>,
    /// The certificate for `https` listeners.
    pub tls: Option<Tls>,
    /// Users for basic authentication. With any, every client has to log in.
    pub users: Option<Users>,
}

/// A platform service: its routes, limits and shutdown hooks. Creating one costs almost nothing: its work begins with
/// the first request.
pub struct PlatformService {
    /// Its name in log lines.
    pub name: &'static str,
    /// Its routes.
    pub router: Router,
    /// Builds an error response in the service's format from a status and a message.
    pub refuse: fn(StatusCode, &str) -> Response,
    /// The limits for its clients.
    pub limits: Limits,
    /// Paths that need no login: an orchestrator's probes cannot log in. Their responses must reveal nothing
    /// sensitive.
    pub probes: &'static [&'static str],
    /// Replaces a token that the service has granted by the credential that it stands for, before the login is checked.
    pub open_token: Option<TokenOpener>,
    /// Its connectors or queries, for metrics and health.
    pub work: ListWork,
    /// Ends streaming responses, before the server waits for the other responses.
    pub close: Box<dyn FnOnce() + Send>,
    /// Stops the service cleanly, after the last response was sent.
    pub stop: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl PlatformService {
    /// A service with the default limits and no shutdown hooks.
    pub fn new(
        name: &'static str,
        router: Router,
        refuse: fn(StatusCode, &str) -> Response,
    ) -> PlatformService {
        PlatformService {
            name,
            router,
            refuse,
            limits: Limits::default(),
            probes: &[],
            open_token: None,
            work: Arc::new(Vec::new),
            close: Box::new(|| ()),
            stop: Box::pin(std::future::ready(())),
        }
    }
}

impl fmt::Debug for PlatformService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Part({})", self.name)
    }
}
