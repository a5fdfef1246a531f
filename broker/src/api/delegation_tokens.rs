//! CreateDelegationToken, RenewDelegationToken, ExpireDelegationToken and DescribeDelegationToken (keys 38 to 41,
//! KIP-48).
//!
//! Unlike elsewhere, rights depend on the token's content, so this module checks them and not the gate.

use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_consensus::security::SecurityRequest;
use klamm_consensus::{ControllerRequest, ControllerResponse};
use klamm_protocol::messages::create_delegation_token::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse,
};
use klamm_protocol::messages::describe_delegation_token::{
    DescribeDelegationTokenRequest, DescribeDelegationTokenResponse, DescribedDelegationToken,
    DescribedDelegationTokenRenewer,
};
use klamm_protocol::messages::expire_delegation_token::{
    ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
};
use klamm_protocol::messages::renew_delegation_token::{
    RenewDelegationTokenRequest, RenewDelegationTokenResponse,
};
use klamm_protocol::{ErrorCode, Str};
use klamm_security::acl::{Operation, ResourceType};
use klamm_security::{Identity, Token, TokenRefusal};

use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::base::limits::{TOKEN_PRINCIPALS_BYTES_MAX, TOKENS_MAX};
use crate::codec::Response;
use crate::config::TokenConfig;
use crate::connection::Caller;
use crate::context::Context;
use crate::gate::RequestContext;
use crate::metadata::refusal;

const TIMEOUT_MS: u64 = 30_000;

/// The first version of CreateDelegationToken and DescribeDelegationToken whose responses name the token's requester.
const REQUESTER_SINCE: i16 = 3;

/// Splits a principal such as `User:alice`.
fn parts(principal: &str) -> (Str, Str) {
    let (kind, name) = principal.split_once(':').unwrap_or(("User", principal));
    (kind.into(), name.into())
}

/// The requester of a token; empty in versions without the field.
fn requester(token: &Token, version: i16) -> (Str, Str) {
    match version {
        REQUESTER_SINCE.. => parts(&token.requester),
        _ => Default::default(),
    }
}

/// A request that waits for the controller's decision.
#[derive(Debug)]
pub(crate) enum PendingTokenChange {
    /// The new token, and the version of the request.
    Create(Box<Token>, i16),
    /// The token's new expiry time.
    Renew(i64),
    Expire(i64),
}

/// The sender, if it may use tokens at all: it has to be logged in, and not by a token.
fn authenticated_sender(caller: &Caller) -> Result<&Identity, ErrorCode> {
    Some(&caller.connection.identity)
        .filter(|identity| !identity.is_anonymous() && !identity.is_by_token())
        .ok_or(ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED)
}

fn config(cx: &Context) -> Result<TokenConfig, ErrorCode> {
    cx.config
        .security
        .tokens
        .clone()
        .ok_or(ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED)
}

/// Handles CreateDelegationToken.
pub(crate) fn create(
    cx: &mut Context,
    caller: &Caller,
    request: &CreateDelegationTokenRequest,
) -> NextAction<PendingTokenChange> {
    let token = match new_token(cx, caller, request) {
        Ok(token) => token,
        Err(code) => return NextAction::respond(not_created(code)),
    };
    forget_ended(cx);
    let request = ControllerRequest::Security(SecurityRequest::PutToken(token.clone()));
    cx.send_to_controller(Waiter::Request(caller.id), request, TIMEOUT_MS);
    NextAction::Wait(PendingTokenChange::Create(Box::new(token), caller.version))
}

fn not_created(error_code: ErrorCode) -> CreateDelegationTokenResponse {
    CreateDelegationTokenResponse {
        error_code,
        issue_timestamp_ms: -1,
        expiry_timestamp_ms: -1,
        max_timestamp_ms: -1,
        ..CreateDelegationTokenResponse::default()
    }
}

impl PendingTokenChange {
    /// Builds the response from the controller's result.
    pub(crate) fn on_controller_response(
        self,
        cx: &Context,
        response: Result<ControllerResponse, ErrorCode>,
    ) -> Response {
        let result = match response {
            Ok(ControllerResponse::Security(_)) => Ok(()),
            other => Err(refusal(other).code),
        };
        match self {
            PendingTokenChange::Create(token, version) => match result.and_then(|()| config(cx)) {
                Ok(config) => created(&token, &config, version).into(),
                Err(code) => not_created(code).into(),
            },
            PendingTokenChange::Renew(end) => renewed(result.map(|()| end)).into(),
            PendingTokenChange::Expire(end) => expired(result.map(|()| end)).into(),
        }
    }
}

fn created(token: &Token, config: &TokenConfig, version: i16) -> CreateDelegationTokenResponse {
    let (principal_type, principal_name) = parts(&token.owner);
    let (requester_type, requester_name) = requester(token, version);
    CreateDelegationTokenResponse {
        principal_type,
        principal_name,
        token_requester_principal_type: requester_type,
        token_requester_principal_name: requester_name,
        issue_timestamp_ms: token.issued_ms,
        expiry_timestamp_ms: token.expires_ms,
        max_timestamp_ms: token.max_ms,
        token_id: (&*token.id).into(),
        hmac: Token::hmac(&config.key, &token.id).into(),
        ..CreateDelegationTokenResponse::default()
    }
}

/// Removes expired tokens whenever a new one is created, so that they do not pile up. No client can log in with them.
fn forget_ended(cx: &mut Context) {
    let tokens = cx.image.security.tokens();
    let ended = tokens
        .filter(|token| token.expires_ms <= cx.now.unix_ms)
        .map(|token| Arc::clone(&token.id));
    let ended: Vec<Arc<str>> = ended.collect();
    if !ended.is_empty() {
        let request = ControllerRequest::Security(SecurityRequest::RemoveTokens(ended));
        cx.send_to_controller(Waiter::NoReceiver, request, TIMEOUT_MS);
    }
}

fn new_token(
    cx: &mut Context,
    caller: &Caller,
    request: &CreateDelegationTokenRequest,
) -> Result<Token, ErrorCode> {
    let requester = Arc::clone(authenticated_sender(caller)?.principal());
    let owner = match request
        .owner_principal_name
        .as_deref()
        .filter(|name| !name.is_empty())
    {
        Some(_)
            if request
                .owner_principal_type
                .as_deref()
                .is_some_and(|kind| kind != "User") =>
        {
            return Err(ErrorCode::INVALID_PRINCIPAL_TYPE);
        }
        Some(name) => Arc::from(format!("User:{name}")),
        None => Arc::clone(&requester),
    };
    if owner != requester && !may(cx, caller, Operation::CreateTokens, ResourceType::User, &owner) {
        return Err(ErrorCode::DELEGATION_TOKEN_AUTHORIZATION_FAILED);
    }
    if request
        .renewers
        .iter()
        .any(|renewer| *renewer.principal_type != *"User")
    {
        return Err(ErrorCode::INVALID_PRINCIPAL_TYPE);
    }
    let config = config(cx)?;
    let valid = cx.image.security.tokens();
    let valid = valid.filter(|token| token.owner == owner && token.expires_ms > cx.now.unix_ms);
    let renewers = request.renewers.iter();
    let bytes: usize = renewers
        .map(|one| one.principal_type.len() + one.principal_name.len())
        .sum();
    if valid.count() >= TOKENS_MAX || owner.len() + bytes > TOKEN_PRINCIPALS_BYTES_MAX {
        return Err(ErrorCode::POLICY_VIOLATION);
    }
    let (max_ms, expires_ms) = config.times.ends(cx.now.unix_ms, request.max_lifetime_ms);
    let id = format!("{:016x}{:016x}", cx.random.next(), cx.random.next());
    let renewers = request
        .renewers
        .iter()
        .map(|renewer| format!("User:{}", &*renewer.principal_name).into());
    Ok(Token {
        id: id.into(),
        owner,
        requester,
        renewers: renewers.collect(),
        issued_ms: cx.now.unix_ms,
        max_ms,
        expires_ms,
    })
}

fn may(cx: &Context, caller: &Caller, operation: Operation, resource_type: ResourceType, name: &str) -> bool {
    let client = RequestContext::new(cx, caller);
    client.is_none_or(|client| client.may(operation, resource_type, name))
}

/// Finds the token with an HMAC, if the sender may use tokens.
fn find<'a>(
    cx: &Context,
    caller: &'a Caller,
    hmac: &[u8],
) -> Result<(Arc<Token>, TokenConfig, &'a Identity), ErrorCode> {
    let identity = authenticated_sender(caller)?;
    let config = config(cx)?;
    let mut tokens = cx.image.security.tokens();
    let token = tokens.find(|token| token.is_hmac(&config.key, hmac)).cloned();
    Ok((
        token.ok_or(ErrorCode::DELEGATION_TOKEN_NOT_FOUND)?,
        config,
        identity,
    ))
}

fn code(refusal: TokenRefusal) -> ErrorCode {
    match refusal {
        TokenRefusal::NotTheirs => ErrorCode::DELEGATION_TOKEN_OWNER_MISMATCH,
        TokenRefusal::Expired => ErrorCode::DELEGATION_TOKEN_EXPIRED,
    }
}

/// Handles RenewDelegationToken.
pub(crate) fn renew(
    cx: &mut Context,
    caller: &Caller,
    request: &RenewDelegationTokenRequest,
) -> NextAction<PendingTokenChange> {
    let now_ms = cx.now.unix_ms;
    let changed = find(cx, caller, &request.hmac).and_then(|(token, config, identity)| {
        let period_ms = request.renew_period_ms;
        let end = token.renew(identity.principal(), period_ms, now_ms, config.times);
        Ok((token, end.map_err(code)?))
    });
    match changed {
        Ok((token, end)) => change(cx, caller, &token, end, PendingTokenChange::Renew(end)),
        Err(code) => NextAction::respond(renewed(Err(code))),
    }
}

fn renewed(end: Result<i64, ErrorCode>) -> RenewDelegationTokenResponse {
    RenewDelegationTokenResponse {
        error_code: end.err().unwrap_or(ErrorCode::NONE),
        expiry_timestamp_ms: end.unwrap_or(-1),
        ..RenewDelegationTokenResponse::default()
    }
}

/// Handles ExpireDelegationToken.
pub(crate) fn expire(
    cx: &mut Context,
    caller: &Caller,
    request: &ExpireDelegationTokenRequest,
) -> NextAction<PendingTokenChange> {
    let now_ms = cx.now.unix_ms;
    let changed = find(cx, caller, &request.hmac).and_then(|(token, _, identity)| {
        let end = token.expire(identity.principal(), request.expiry_time_period_ms, now_ms);
        Ok((token, end.map_err(code)?))
    });
    match changed {
        Ok((token, end)) => change(cx, caller, &token, end, PendingTokenChange::Expire(end)),
        Err(code) => NextAction::respond(expired(Err(code))),
    }
}

fn expired(end: Result<i64, ErrorCode>) -> ExpireDelegationTokenResponse {
    ExpireDelegationTokenResponse {
        error_code: end.err().unwrap_or(ErrorCode::NONE),
        expiry_timestamp_ms: end.unwrap_or(-1),
        ..ExpireDelegationTokenResponse::default()
    }
}

/// Changes when a token expires; one that expires now is removed.
fn change(
    cx: &mut Context,
    caller: &Caller,
    token: &Token,
    expires_ms: i64,
    requested: PendingTokenChange,
) -> NextAction<PendingTokenChange> {
    let request = if expires_ms <= cx.now.unix_ms {
        SecurityRequest::RemoveTokens(vec![Arc::clone(&token.id)])
    } else {
        SecurityRequest::PutToken(Token {
            expires_ms,
            ..token.clone()
        })
    };
    let waiter = Waiter::Request(caller.id);
    cx.send_to_controller(waiter, ControllerRequest::Security(request), TIMEOUT_MS);
    NextAction::Wait(requested)
}

/// Handles DescribeDelegationToken. Returns the client's own tokens, and others that it may describe.
pub(crate) fn describe(
    cx: &Context,
    caller: &Caller,
    request: DescribeDelegationTokenRequest,
) -> DescribeDelegationTokenResponse {
    let known = authenticated_sender(caller).and_then(|identity| Ok((identity, config(cx)?)));
    let (identity, config) = match known {
        Ok(known) => known,
        Err(error_code) => {
            return DescribeDelegationTokenResponse {
                error_code,
                ..DescribeDelegationTokenResponse::default()
            };
        }
    };
    let owners = request.owners.map(|owners| -> BTreeSet<String> {
        let owners = owners.iter();
        owners
            .map(|owner| format!("{}:{}", &*owner.principal_type, &*owner.principal_name))
            .collect()
    });
    let is_asked_for = |token: &Token| {
        owners
            .as_ref()
            .is_none_or(|owners| owners.contains(&*token.owner))
    };
    let may_see = |token: &Token| {
        token.is_of(identity.principal())
            || may(
                cx,
                caller,
                Operation::Describe,
                ResourceType::DelegationToken,
                &token.id,
            )
            || may(
                cx,
                caller,
                Operation::DescribeTokens,
                ResourceType::User,
                &token.owner,
            )
    };
    let tokens = cx.image.security.tokens();
    let tokens =
        tokens.filter(|token| token.expires_ms > cx.now.unix_ms && is_asked_for(token) && may_see(token));
    let tokens = tokens.map(|token| {
        let (principal_type, principal_name) = parts(&token.owner);
        let (requester_type, requester_name) = requester(token, caller.version);
        let renewers = token.renewers.iter().map(|renewer| {
            let (principal_type, principal_name) = parts(renewer);
            DescribedDelegationTokenRenewer {
                principal_type,
                principal_name,
            }
        });
        DescribedDelegationToken {
            principal_type,
            principal_name,
            token_requester_principal_type: requester_type,
            token_requester_principal_name: requester_name,
            issue_timestamp: token.issued_ms,
            expiry_timestamp: token.expires_ms,
            max_timestamp: token.max_ms,
            token_id: (&*token.id).into(),
            hmac: Token::hmac(&config.key, &token.id).into(),
            renewers: renewers.collect(),
        }
    });
    DescribeDelegationTokenResponse {
        tokens: tokens.collect(),
        ..DescribeDelegationTokenResponse::default()
    }
}
