//! SASL authentication, as state machines without a socket, clock or random source of their own.
//!
//! [`SaslExchange`] is the server's side of all mechanisms; it reads credentials through [`CredentialStore`]. [`ScramClient`] is
//! the client's side of SCRAM; the other mechanisms need only one message ([`plain::message`],
//! [`oauthbearer::message`]). The broker and the client add the framing.

pub mod oauthbearer;
pub mod plain;
mod scram;
mod scram_client;
mod scram_server;

use std::fmt;

pub use scram::{ITERATIONS, ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramHash};
pub use scram_client::{ScramClient, ScramError};

use crate::identity::Identity;
use crate::jwt::{Claims, JwtError};

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mechanism {
    /// Name and password in plain text (RFC 4616).
    Plain,
    /// A proof of the password (RFC 5802).
    Scram(ScramHash),
    /// A signed token from an identity provider (RFC 7628).
    OAuthBearer,
}

impl Mechanism {
    /// All mechanisms.
    pub const ALL: [Mechanism; 4] = [
        Mechanism::Plain,
        Mechanism::Scram(ScramHash::Sha256),
        Mechanism::Scram(ScramHash::Sha512),
        Mechanism::OAuthBearer,
    ];

    /// Its registered name.
    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::Scram(ScramHash::Sha256) => "SCRAM-SHA-256",
            Mechanism::Scram(ScramHash::Sha512) => "SCRAM-SHA-512",
            Mechanism::OAuthBearer => "OAUTHBEARER",
        }
    }

    /// The mechanism with exactly this name.
    pub fn from_name(name: &str) -> Option<Mechanism> {
        Mechanism::ALL
            .into_iter()
            .find(|mechanism| mechanism.name() == name)
    }
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The credentials to check logins against.
pub trait CredentialStore {
    /// Whether PLAIN has a user with this password. Takes as long for unknown users.
    fn has_password(&self, name: &str, password: &str) -> bool;

    /// A user's SCRAM credential.
    fn scram(&self, hash: ScramHash, name: &str) -> Option<ScramCredential>;

    /// A valid delegation token, by its id.
    fn token(&self, id: &str) -> Option<TokenLogin>;

    /// Checks a token of an identity provider.
    ///
    /// # Errors
    /// Why it is refused.
    fn check_jwt(&self, token: &str) -> Result<Claims, JwtError>;

    /// The login that a token of an identity provider gives.
    ///
    /// # Errors
    /// As for [`CredentialStore::check_jwt`].
    fn log_in_by_jwt(&self, token: &str) -> Result<Login, JwtError> {
        self.check_jwt(token).map(Login::from)
    }

    /// A secret that never changes. Unknown users get a salt derived from it, so that the first response does not
    /// reveal whether a user exists.
    fn decoy(&self) -> &[u8];
}

/// A delegation token, for a login.
#[derive(Clone, Debug)]
pub struct TokenLogin {
    /// The token's HMAC: the password is its base64.
    pub hmac: Vec<u8>,
    /// The token's owner.
    pub owner: Identity,
    /// When it expires, in milliseconds since 1970.
    pub expires_ms: i64,
}

/// A successful login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The user.
    pub identity: Identity,
    /// When the login's credential expires, in milliseconds since 1970; `None` for never.
    pub expires_ms: Option<i64>,
    /// `None` if the cluster's metadata has no part in the login, as for PLAIN and OAUTHBEARER.
    pub source: Option<LoginSource>,
}

/// The entry of the cluster's metadata that a login rests on. The login ends when that entry is deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginSource {
    /// A user by its name, with any password.
    ScramUser(String),
    /// A delegation token by its id.
    DelegationToken(String),
}

impl From<Claims> for Login {
    fn from(claims: Claims) -> Login {
        Login {
            identity: Identity::member(&claims.principal, &claims.groups),
            expires_ms: Some(claims.expires_ms),
            source: None,
        }
    }
}

/// The server's reaction to a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SaslStep {
    /// Send this, and wait for the next message.
    Challenge(Vec<u8>),
    /// Send this; the login has succeeded.
    Done(Vec<u8>, Login),
}

/// A failed login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SaslFailure {
    /// The message for the client, which does not reveal whether a user exists. `None` after an error of the server
    /// itself: close the connection without a response, so that the client tries again.
    pub told: Option<String>,
    /// The reason, for the log.
    pub reason: String,
    /// The claimed user name, if there was one.
    pub user: Option<String>,
}

impl SaslFailure {
    /// A failure whose reason the client may see.
    fn with_client_message(client_message: impl Into<String>, reason: impl Into<String>) -> SaslFailure {
        SaslFailure {
            told: Some(client_message.into()),
            reason: reason.into(),
            user: None,
        }
    }

    fn for_user(mut self, user: &str) -> SaslFailure {
        self.user = Some(user.to_owned());
        self
    }

    /// A failure without a reason for the client, with Kafka's message.
    fn with_generic_message(mechanism: Mechanism, reason: impl Into<String>) -> SaslFailure {
        let client_message = format!(
            "Authentication failed during authentication due to invalid credentials with SASL mechanism {mechanism}"
        );
        SaslFailure::with_client_message(client_message, reason)
    }
}

/// The server's side of one login.
#[derive(Debug)]
pub struct SaslExchange {
    mechanism: Mechanism,
    state: ExchangeState,
}

#[derive(Debug)]
enum ExchangeState {
    /// No message has come yet.
    Initial { nonce: [u8; 18] },
    /// SCRAM: waiting for the client's proof.
    Proof(Box<scram_server::AwaitingProof>),
    /// OAUTHBEARER: the token was refused, and the client has to acknowledge that.
    Refused(SaslFailure),
    /// The login has ended.
    Ended,
}

impl SaslExchange {
    /// Begins a login. `nonce` must be random: SCRAM's security depends on it.
    pub fn new(mechanism: Mechanism, nonce: [u8; 18]) -> SaslExchange {
        SaslExchange {
            mechanism,
            state: ExchangeState::Initial { nonce },
        }
    }

    /// The client's mechanism.
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// Takes a message from the client.
    ///
    /// # Errors
    /// If the login fails; the exchange has ended then.
    pub fn step(&mut self, message: &[u8], accounts: &dyn CredentialStore) -> Result<SaslStep, SaslFailure> {
        match std::mem::replace(&mut self.state, ExchangeState::Ended) {
            ExchangeState::Initial { nonce } => match self.mechanism {
                Mechanism::Plain => plain::check(message, accounts),
                Mechanism::Scram(hash) => {
                    let (proof, challenge) = scram_server::begin(hash, &nonce, message, accounts)?;
                    self.state = ExchangeState::Proof(Box::new(proof));
                    Ok(SaslStep::Challenge(challenge))
                }
                Mechanism::OAuthBearer => match oauthbearer::check(message, accounts)? {
                    Ok(step) => Ok(step),
                    Err((challenge, failure)) => {
                        self.state = ExchangeState::Refused(failure);
                        Ok(SaslStep::Challenge(challenge))
                    }
                },
            },
            ExchangeState::Proof(proof) => proof.check(message),
            ExchangeState::Refused(failure) => Err(failure),
            ExchangeState::Ended => Err(SaslFailure::with_generic_message(
                self.mechanism,
                "a message after the end of the login",
            )),
        }
    }
}

#[cfg(test)]
mod tests;
