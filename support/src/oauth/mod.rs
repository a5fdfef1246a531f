//! The client for identity providers (OAuth 2 and OpenID Connect), in brokers, platform parts and the command line.
//!
//! [`IdentityProvider`] sends the requests, with a trust store of its own. [`SigningKeys`] keeps the keys that verify
//! tokens, and [`TokenSource`] keeps a client's token. Both go on with what they have while the provider is down, which
//! [`failures`] reports. The options have the names of Kafka, Strimzi and librdkafka.
//!
//! What makes a token valid is in `klamm_security::jwt`.

mod cache;
mod failures;
mod keys;
mod login;
mod options;
mod provider;
mod tokens;

pub use failures::{ProviderFailure, failures};
pub use keys::{KeyRefresh, SigningKeys};
pub use login::OAuthLogin;
pub use options::{ClientSecret, ProviderOptions, form_encode};
pub use provider::{IdentityProvider, ProviderError};
pub use tokens::{TokenError, TokenSource};

#[cfg(test)]
mod tests;
