//! The login of a connection by SASL: which frames may come when, and their responses.
//!
//! Until the login is done, the connection does not exist for the rest of the broker: only ApiVersions, SaslHandshake
//! and SaslAuthenticate are handled. Afterwards, [`Renewal`] knows how long the login is valid, and renews it
//! (KIP-368).

use bytes::Bytes;
use klamm_consensus::MetadataImage;
use klamm_protocol::messages::api_versions::ApiVersionsRequest;
use klamm_protocol::messages::sasl_authenticate::SaslAuthenticateResponse;
use klamm_protocol::messages::sasl_handshake::SaslHandshakeResponse;
use klamm_protocol::{ErrorCode, Str};
use klamm_security::Identity;
use klamm_security::sasl::{self, CredentialStore, LoginSource, Mechanism, SaslExchange, SaslStep};

use crate::api::api_versions;
use crate::codec::{Inbound, Outbound, Request, Response};
use crate::{Now, codec};

/// Least time between two renewals.
const RENEWAL_PAUSE_MS: u64 = 1000;

/// From this version of SaslHandshake on, tokens come in SaslAuthenticate requests; before, as bare bytes.
const WRAPPED_SINCE: i16 = 1;

/// A listener's rules for logins.
#[derive(Clone, Debug)]
pub(crate) struct LoginRules {
    /// The mechanisms that it offers.
    pub mechanisms: Vec<Mechanism>,
    /// Longest validity of a login, in milliseconds; 0 for no limit beyond that of the credential.
    pub max_ms: u64,
}

/// What the login needs to check a frame.
pub(crate) struct LoginContext<'a> {
    /// The users and their credentials.
    pub accounts: &'a dyn CredentialStore,
    /// The metadata for the response to ApiVersions, which clients send first.
    pub image: &'a MetadataImage,
    /// The id of this node.
    pub node_id: i32,
    /// The current time.
    pub now: Now,
    /// Random bytes for this frame alone.
    pub nonce: [u8; 18],
}

/// What to do after a frame.
#[derive(Debug)]
pub(crate) enum LoginStep {
    /// Send this and read the next frame.
    Response(LoginReply),
    /// Send this. The client is logged in.
    In(LoginReply, Box<Renewal>),
    /// The login failed. The response, if there is one, and the end of the connection are delayed if the client tried
    /// to log in.
    Out {
        /// The response.
        reply: Option<LoginReply>,
        /// The reason.
        failure: LoginFailure,
    },
}

/// Why a login failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LoginFailure {
    /// A request that is not part of a login.
    #[error("{0} before the login")]
    Request(String),
    /// The listener does not offer the mechanism.
    #[error("it asks for the SASL mechanism {0:?}, which is not offered here")]
    Mechanism(String),
    /// The mechanism refused the client.
    #[error("the login{} by {mechanism} failed: {reason}", user.as_ref().map(|user| format!(" of {user:?}")).unwrap_or_default())]
    Refused {
        /// The mechanism.
        mechanism: Mechanism,
        /// The user name that the client sent.
        user: Option<String>,
        /// The reason.
        reason: String,
    },
    /// The login has expired and was not renewed.
    #[error("the login of {0} has ended and was not renewed")]
    Expired(String),
    /// The [`LoginSource`] is gone.
    #[error("the user or delegation token of its login was deleted")]
    Deleted,
}

impl LoginFailure {
    /// Whether the response is delayed: the client tried to log in, and will probably try again.
    pub(crate) fn is_held_back(&self) -> bool {
        matches!(self, LoginFailure::Mechanism(_) | LoginFailure::Refused { .. })
    }
}

/// A response during a login.
#[derive(Clone, Debug)]
pub(crate) enum LoginReply {
    /// An encoded response.
    Response(Box<Outbound>),
    /// Bare bytes, for clients of SaslHandshake 0.
    Token(Vec<u8>),
}

impl LoginReply {
    fn to(inbound: &Inbound, response: impl Into<Response>) -> LoginReply {
        LoginReply::Response(Box::new(Outbound {
            version: inbound.header.api_version,
            correlation_id: inbound.header.correlation_id,
            response: response.into(),
        }))
    }

    /// The bytes with their length. Empty if the response cannot be encoded.
    pub(crate) fn to_bytes(&self) -> Vec<Bytes> {
        match self {
            LoginReply::Response(outbound) => codec::encode(outbound).unwrap_or_default(),
            LoginReply::Token(token) => {
                let length = i32::try_from(token.len()).unwrap_or(0);
                vec![length.to_be_bytes().to_vec().into(), token.clone().into()]
            }
        }
    }
}

/// A login that is not done yet.
#[derive(Debug)]
pub(crate) struct Login {
    rules: LoginRules,
    state: LoginState,
    /// The ApiVersions request, if one came.
    introduction: Option<ApiVersionsRequest>,
}

#[derive(Debug)]
enum LoginState {
    Begun,
    /// ApiVersions got its response. Only SaslHandshake may follow.
    Introduced,
    Wrapped(SaslExchange),
    Bare(SaslExchange),
    Ended,
}

impl Login {
    /// The login of a connection that has just been accepted.
    pub(crate) fn new(rules: LoginRules) -> Login {
        Login {
            rules,
            state: LoginState::Begun,
            introduction: None,
        }
    }

    /// Takes the ApiVersions request, if one came.
    pub(crate) fn take_introduction(&mut self) -> Option<ApiVersionsRequest> {
        self.introduction.take()
    }

    /// Handles a frame, without its length.
    pub(crate) fn take(&mut self, frame: Bytes, context: &LoginContext<'_>) -> LoginStep {
        match std::mem::replace(&mut self.state, LoginState::Ended) {
            LoginState::Bare(exchange) => self.take_token(exchange, &frame, context),
            state => match codec::decode(frame) {
                Ok(inbound) => self.take_request(state, &inbound, context),
                Err(refusal) => out(LoginFailure::Request(refusal.to_string())),
            },
        }
    }

    fn take_request(
        &mut self,
        state: LoginState,
        inbound: &Inbound,
        context: &LoginContext<'_>,
    ) -> LoginStep {
        match (state, &inbound.request) {
            (LoginState::Begun, Request::ApiVersions(request)) => {
                let version = inbound.header.api_version;
                let response = api_versions::respond(request, version, context.image, context.node_id, false);
                let is_good = response.error_code == ErrorCode::NONE;
                self.state = if is_good {
                    LoginState::Introduced
                } else {
                    LoginState::Begun
                };
                self.introduction = is_good.then(|| request.clone());
                LoginStep::Response(LoginReply::to(inbound, response))
            }
            (LoginState::Begun, Request::UnsupportedApiVersions) => {
                self.state = LoginState::Begun;
                LoginStep::Response(LoginReply::to(inbound, api_versions::unsupported()))
            }
            (LoginState::Begun | LoginState::Introduced, Request::SaslHandshake(request)) => {
                let offered = handshake(ErrorCode::NONE, &self.rules.mechanisms);
                match offers(&self.rules.mechanisms, &request.mechanism) {
                    Some(mechanism) => {
                        let exchange = SaslExchange::new(mechanism, context.nonce);
                        self.state = match inbound.header.api_version {
                            WRAPPED_SINCE.. => LoginState::Wrapped(exchange),
                            _ => LoginState::Bare(exchange),
                        };
                        LoginStep::Response(LoginReply::to(inbound, offered))
                    }
                    None => LoginStep::Out {
                        reply: Some(LoginReply::to(
                            inbound,
                            handshake(ErrorCode::UNSUPPORTED_SASL_MECHANISM, &self.rules.mechanisms),
                        )),
                        failure: LoginFailure::Mechanism(request.mechanism.chars().take(64).collect()),
                    },
                }
            }
            (LoginState::Wrapped(mut exchange), Request::SaslAuthenticate(request)) => {
                match step(&mut exchange, &request.auth_bytes, context, self.rules.max_ms) {
                    Ok(AuthProgress::Continue(token)) => {
                        self.state = LoginState::Wrapped(exchange);
                        LoginStep::Response(LoginReply::to(inbound, authenticated(token, 0)))
                    }
                    Ok(AuthProgress::In(token, renewal)) => {
                        let response = authenticated(token, renewal.lifetime_ms);
                        LoginStep::In(LoginReply::to(inbound, response), renewal)
                    }
                    Err((client_message, failure)) => LoginStep::Out {
                        reply: client_message.map(|client_message| {
                            LoginReply::to(
                                inbound,
                                refused(ErrorCode::SASL_AUTHENTICATION_FAILED, client_message),
                            )
                        }),
                        failure,
                    },
                }
            }
            (state, request) => {
                let error_code = ErrorCode::ILLEGAL_SASL_STATE;
                let reply = match (state, request) {
                    (LoginState::Wrapped(_), Request::ApiVersions(_)) => {
                        Some(LoginReply::to(inbound, api_versions::refused(error_code)))
                    }
                    (LoginState::Wrapped(_), Request::SaslHandshake(_)) => {
                        Some(LoginReply::to(inbound, handshake(error_code, &[])))
                    }
                    _ => None,
                };
                let name = codec::served(inbound.header.api_key).map_or("of an unknown type", |row| row.name);
                let failure = LoginFailure::Request(format!("unexpected request {name}"));
                LoginStep::Out { reply, failure }
            }
        }
    }

    fn take_token(
        &mut self,
        mut exchange: SaslExchange,
        token: &[u8],
        context: &LoginContext<'_>,
    ) -> LoginStep {
        match step(&mut exchange, token, context, self.rules.max_ms) {
            Ok(AuthProgress::Continue(token)) => {
                self.state = LoginState::Bare(exchange);
                LoginStep::Response(LoginReply::Token(token))
            }
            Ok(AuthProgress::In(token, renewal)) => LoginStep::In(LoginReply::Token(token), renewal),
            // Bare tokens have no way to report an error.
            Err((_, failure)) => out(failure),
        }
    }
}

fn out(failure: LoginFailure) -> LoginStep {
    LoginStep::Out { reply: None, failure }
}

fn offers(mechanisms: &[Mechanism], name: &str) -> Option<Mechanism> {
    Mechanism::from_name(name).filter(|mechanism| mechanisms.contains(mechanism))
}

fn handshake(error_code: ErrorCode, mechanisms: &[Mechanism]) -> SaslHandshakeResponse {
    SaslHandshakeResponse {
        error_code,
        mechanisms: mechanisms
            .iter()
            .map(|mechanism| Str::from(mechanism.name()))
            .collect(),
    }
}

fn authenticated(token: Vec<u8>, lifetime_ms: u64) -> SaslAuthenticateResponse {
    SaslAuthenticateResponse {
        auth_bytes: token.into(),
        session_lifetime_ms: i64::try_from(lifetime_ms).unwrap_or(i64::MAX),
        ..SaslAuthenticateResponse::default()
    }
}

fn refused(error_code: ErrorCode, client_message: impl Into<String>) -> SaslAuthenticateResponse {
    SaslAuthenticateResponse {
        error_code,
        error_message: Some(Str::from(client_message.into())),
        ..SaslAuthenticateResponse::default()
    }
}

enum AuthProgress {
    Continue(Vec<u8>),
    In(Vec<u8>, Box<Renewal>),
}

/// Passes a message to the mechanism. An error carries the message for the client, if any, and the reason.
fn step(
    exchange: &mut SaslExchange,
    message: &[u8],
    context: &LoginContext<'_>,
    max_ms: u64,
) -> Result<AuthProgress, (Option<String>, LoginFailure)> {
    let mechanism = exchange.mechanism();
    let refuse = |failure: sasl::SaslFailure| {
        let sasl::SaslFailure {
            told: client_message,
            reason,
            user,
        } = failure;
        let refused = LoginFailure::Refused {
            mechanism,
            user,
            reason,
        };
        (client_message, refused)
    };
    let (token, login) = match exchange.step(message, context.accounts).map_err(refuse)? {
        SaslStep::Challenge(token) => return Ok(AuthProgress::Continue(token)),
        SaslStep::Done(token, login) => (token, login),
    };
    let rest_ms = login
        .expires_ms
        .map(|end_ms| u64::try_from(end_ms - context.now.unix_ms).unwrap_or(0));
    let longest_ms = (max_ms > 0).then_some(max_ms);
    let lifetime_ms = rest_ms.into_iter().chain(longest_ms).min();
    if lifetime_ms == Some(0) {
        // The mechanism tolerates clocks that differ, so the credential may have expired by this one. The next
        // request would already be refused.
        let failure = LoginFailure::Refused {
            mechanism,
            user: Some(login.identity.name().to_owned()),
            reason: "its credential has just expired".into(),
        };
        return Err((
            Some("Authentication failed: the credential has expired".into()),
            failure,
        ));
    }
    let renewal = Renewal {
        mechanism,
        identity: login.identity,
        source: login.source,
        lifetime_ms: lifetime_ms.unwrap_or(0),
        begun_ms: context.now.elapsed_ms,
        max_ms,
        exchange: None,
    };
    Ok(AuthProgress::In(token, Box::new(renewal)))
}

/// A valid login: until when, and how to renew it.
#[derive(Debug)]
pub(crate) struct Renewal {
    /// The mechanism.
    pub mechanism: Mechanism,
    /// The client's principal.
    pub identity: Identity,
    /// The user or token whose deletion ends the login.
    pub source: Option<LoginSource>,
    /// How long the login is valid, in milliseconds; 0 for ever.
    lifetime_ms: u64,
    begun_ms: u64,
    max_ms: u64,
    /// A renewal that has begun. `None` inside: it will be refused.
    exchange: Option<Option<SaslExchange>>,
}

/// What to do with a request on a connection with a login.
#[derive(Debug)]
pub(crate) enum RenewalStep {
    /// Handle it as usual.
    Pass,
    /// Send this response.
    Response(Box<Response>),
    /// Close the connection, after this response if there is one.
    End(Option<Box<Response>>, LoginFailure),
}

impl Renewal {
    /// Checks a request before it is handled.
    pub(crate) fn take(
        &mut self,
        inbound: &Inbound,
        rules: &LoginRules,
        context: &LoginContext<'_>,
    ) -> RenewalStep {
        let reply = |response: Response| RenewalStep::Response(Box::new(response));
        let wrong_state = || reply(handshake(ErrorCode::ILLEGAL_SASL_STATE, &[]).into());
        if let Some(exchange) = self.exchange.take() {
            return match (exchange, &inbound.request) {
                (Some(exchange), Request::SaslAuthenticate(request)) => {
                    self.renew(exchange, &request.auth_bytes, context)
                }
                _ => {
                    let failure = LoginFailure::Request("something else than its renewal came".into());
                    RenewalStep::End(None, failure)
                }
            };
        }
        let elapsed_ms = context.now.elapsed_ms.saturating_sub(self.begun_ms);
        match &inbound.request {
            Request::SaslHandshake(_) if self.lifetime_ms == 0 || elapsed_ms < RENEWAL_PAUSE_MS => {
                wrong_state()
            }
            Request::SaslHandshake(request) => {
                let mechanism = offers(&rules.mechanisms, &request.mechanism);
                // Another mechanism is refused in the next step, as in Kafka.
                let same = mechanism.filter(|mechanism| *mechanism == self.mechanism);
                self.exchange = Some(same.map(|mechanism| SaslExchange::new(mechanism, context.nonce)));
                reply(handshake(ErrorCode::NONE, &rules.mechanisms).into())
            }
            Request::SaslAuthenticate(_) => {
                let client_message = "SaslAuthenticate request received after successful authentication";
                reply(refused(ErrorCode::ILLEGAL_SASL_STATE, client_message).into())
            }
            _ if self.lifetime_ms > 0 && elapsed_ms >= self.lifetime_ms => {
                RenewalStep::End(None, LoginFailure::Expired(self.identity.to_string()))
            }
            _ => RenewalStep::Pass,
        }
    }

    fn renew(&mut self, mut exchange: SaslExchange, token: &[u8], context: &LoginContext<'_>) -> RenewalStep {
        let reply = |response: SaslAuthenticateResponse| Box::new(Response::from(response));
        let end = |client_message: Option<String>, failure| {
            let response = client_message
                .map(|client_message| refused(ErrorCode::SASL_AUTHENTICATION_FAILED, client_message));
            RenewalStep::End(response.map(reply), failure)
        };
        match step(&mut exchange, token, context, self.max_ms) {
            Ok(AuthProgress::Continue(token)) => {
                self.exchange = Some(Some(exchange));
                RenewalStep::Response(reply(authenticated(token, 0)))
            }
            Ok(AuthProgress::In(_, renewed)) if renewed.identity.principal() != self.identity.principal() => {
                let failure = LoginFailure::Refused {
                    mechanism: self.mechanism,
                    user: Some(renewed.identity.name().to_owned()),
                    reason: format!("the connection belongs to {}", self.identity),
                };
                end(
                    Some("Cannot change principals during re-authentication".into()),
                    failure,
                )
            }
            // A connection keeps the rights that it began with. Its groups have changed, so it is closed without an
            // error: the client reconnects and gets the new rights.
            Ok(AuthProgress::In(_, renewed))
                if renewed.identity.principals() != self.identity.principals() =>
            {
                let failure = LoginFailure::Refused {
                    mechanism: self.mechanism,
                    user: Some(renewed.identity.name().to_owned()),
                    reason: "its groups have changed, and it has to connect again".into(),
                };
                end(None, failure)
            }
            Ok(AuthProgress::In(token, renewed)) => {
                *self = *renewed;
                RenewalStep::Response(reply(authenticated(token, self.lifetime_ms)))
            }
            Err((client_message, failure)) => end(client_message, failure),
        }
    }
}

#[cfg(test)]
mod tests;
