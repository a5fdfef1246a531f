//! Single sign-on by OpenID Connect's code flow with PKCE.
//!
//! `flow` and `sessions` decide, without sockets or clocks. `provider` sends the requests to the identity provider,
//! `session_log` shares the sessions between the brokers, `renewal` renews them, and `service` has the routes. A session gives its requests an
//! ordinary [`Account`](klamm_http::Account), so nothing here knows about rights. `docs/internals/decisions/sign-on.md`
//! has the reasons. `password` keeps the sessions that begin with a password in the same log.

mod config;
mod flow;
mod password;
mod provider;
mod renewal;
mod service;
mod session_log;
mod sessions;
#[cfg(test)]
mod tests;

pub use config::{SessionConfig, SignOnConfig};
pub use password::ConsoleSessions;
pub use service::SignOn;
