//! The decisions of OpenID Connect's code flow with PKCE, as pure functions. `provider` sends the requests.

use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64URL;
use klamm_security::Secret;
use klamm_security::jwt::{JwtError, JwtRules, TokenRules, TokenUser};
use klamm_support::oauth::form_encode;
use serde_json::{Map, Value};

use super::config::{SignOnConfig, web_url};
use crate::files;

/// The longest return path. It is kept in a cookie, and browsers drop a cookie of more than 4 KiB.
const RETURN_PATH_BYTES_MAX: usize = 1500;

/// The most bytes in a user's name and groups together. 200 groups of Entra ID take 7 KiB.
const USER_BYTES_MAX: usize = 64 << 10;

pub(super) type Claims = Map<String, Value>;

/// Why a sign-in has failed. It has no secret, so it can be logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SignInError {
    /// The browser has no attempt with the returned state.
    State,
    /// The provider cannot be reached, or its responses cannot be used.
    Unavailable(String),
    /// The provider has refused the user, the code or the client.
    Refused(String),
    /// The ID token is invalid, or names no user.
    Token(String),
    TooManyGroups,
    /// There are too many sessions, or too many users are signing in.
    Busy,
}

impl SignInError {
    /// The word by which the sign-in page chooses its message. The page shows no text from its URL.
    pub(super) fn code(&self) -> &'static str {
        match self {
            SignInError::State => "state",
            SignInError::Unavailable(_) => "unavailable",
            SignInError::Refused(_) => "refused",
            SignInError::Token(_) => "token",
            SignInError::TooManyGroups => "groups",
            SignInError::Busy => "busy",
        }
    }
}

impl fmt::Display for SignInError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SignInError::State => f.write_str("this browser has not begun a sign-in with that state"),
            SignInError::Unavailable(reason) => write!(f, "the identity provider is not available: {reason}"),
            SignInError::Refused(reason) => write!(f, "the identity provider has refused it: {reason}"),
            SignInError::Token(reason) => f.write_str(reason),
            SignInError::TooManyGroups => f.write_str("the user has too many groups to get them all"),
            SignInError::Busy => f.write_str("there are too many sessions or sign-ins"),
        }
    }
}

impl From<JwtError> for SignInError {
    fn from(error: JwtError) -> SignInError {
        match error {
            JwtError::NoKeys => SignInError::Unavailable(error.to_string()),
            error => SignInError::Token(error.to_string()),
        }
    }
}

/// What the console needs from a provider's discovery document.
#[derive(Clone, Debug)]
pub(super) struct ProviderMetadata {
    /// As the provider spells it in its tokens.
    pub issuer: String,
    pub authorization_url: String,
    pub token_url: String,
    pub keys_url: String,
    pub user_info_url: Option<String>,
    pub end_session_url: Option<String>,
    /// Whether the client's secret goes into the form, and not into the `Authorization` header.
    pub wants_secret_in_form: bool,
}

impl ProviderMetadata {
    pub(super) fn parse(document: &Value, issuer: &str) -> Result<ProviderMetadata, String> {
        let own_name = document["issuer"].as_str().unwrap_or_default();
        if own_name.trim_end_matches('/') != issuer.trim_end_matches('/') {
            let own_name = format!("{own_name:.200}");
            return Err(format!(
                "its issuer is {own_name:?}, and klamm.console.oidc.issuer has to be the same"
            ));
        }
        let keeps_tls = |url: &str| url.starts_with("https://") || !issuer.starts_with("https://");
        let url = |name: &str| {
            let url = document[name]
                .as_str()
                .filter(|url| web_url(url).is_some() && keeps_tls(url));
            url.map(str::to_owned)
                .ok_or_else(|| format!("its {name} is missing, or less safe than its issuer"))
        };
        let methods = document["token_endpoint_auth_methods_supported"].as_array();
        let supports = |method: &str| methods.is_some_and(|all| all.iter().any(|one| one == method));
        Ok(ProviderMetadata {
            issuer: own_name.to_owned(),
            authorization_url: url("authorization_endpoint")?,
            token_url: url("token_endpoint")?,
            keys_url: url("jwks_uri")?,
            user_info_url: url("userinfo_endpoint").ok(),
            end_session_url: url("end_session_endpoint").ok(),
            wants_secret_in_form: supports("client_secret_post") && !supports("client_secret_basic"),
        })
    }

    /// The requirements for an ID token. [`user_of`] reads the name and the groups, which the token may lack.
    pub(super) fn token_rules(&self, config: &SignOnConfig) -> TokenRules {
        let mut rules = TokenRules::new(JwtRules {
            issuers: vec![self.issuer.clone()],
            audiences: vec![config.client_id.clone()],
            groups_claim: String::new(),
            ..JwtRules::default()
        });
        rules.addresses_are_verified = true;
        rules
    }
}

/// A sign-in that a browser has begun. Only that browser keeps it, in a cookie, so any node can complete it.
///
/// State, nonce and PKCE verifier are different hashes of one random seed. The first two travel in URLs, and reveal
/// neither the seed nor the verifier.
pub(super) struct SignInAttempt {
    seed: Secret,
    /// A page of the console.
    pub return_path: String,
}

impl SignInAttempt {
    /// Replaces a `return_path` that is no page of the console by the overview.
    pub(super) fn new(seed: Secret, return_path: &str) -> SignInAttempt {
        let is_own = return_path.len() <= RETURN_PATH_BYTES_MAX
            && return_path.bytes().all(|byte| byte.is_ascii_graphic())
            && files::is_page(return_path.split('?').next().unwrap_or_default());
        let return_path = if is_own { return_path } else { "/" }.to_owned();
        SignInAttempt { seed, return_path }
    }

    /// The attempt in a cookie, if `state` belongs to it.
    pub(super) fn resume(cookie_value: &str, state: &str) -> Option<SignInAttempt> {
        let (seed, return_path) = cookie_value.split_once('.')?;
        let return_path = String::from_utf8(BASE64URL.decode(return_path).ok()?).ok()?;
        let attempt = SignInAttempt::new(Secret::new(seed), &return_path);
        attempt.state().is(state).then_some(attempt)
    }

    pub(super) fn cookie_value(&self) -> String {
        format!("{}.{}", self.seed.reveal(), BASE64URL.encode(&self.return_path))
    }

    pub(super) fn state(&self) -> Secret {
        self.derive("state")
    }

    pub(super) fn nonce(&self) -> Secret {
        self.derive("nonce")
    }

    pub(super) fn verifier(&self) -> Secret {
        self.derive("verifier")
    }

    fn derive(&self, purpose: &str) -> Secret {
        Secret::new(sha256(&format!("{purpose} {}", self.seed.reveal())))
    }

    /// The provider's page at which the user signs in.
    pub(super) fn authorization_url(&self, config: &SignOnConfig, provider: &ProviderMetadata) -> String {
        with_query(
            &provider.authorization_url,
            &[
                ("response_type", "code"),
                ("client_id", &config.client_id),
                ("redirect_uri", &config.redirect_uri()),
                ("scope", &config.scopes),
                ("state", self.state().reveal()),
                ("nonce", self.nonce().reveal()),
                ("code_challenge", &sha256(self.verifier().reveal())),
                ("code_challenge_method", "S256"),
            ],
        )
    }

    /// Checks that a verified ID token was issued for this attempt (OpenID Connect Core, 3.1.3.7).
    pub(super) fn check_token(&self, claims: &Claims, config: &SignOnConfig) -> Result<(), SignInError> {
        let text = |name: &str| claims.get(name).and_then(Value::as_str);
        if !text("nonce").is_some_and(|nonce| self.nonce().is(nonce)) {
            return Err(SignInError::Token(
                "the token's nonce is not that of this sign-in".to_owned(),
            ));
        }
        // Another client may get tokens that name this one as a further audience.
        let audiences = claims.get("aud").and_then(Value::as_array).map_or(1, Vec::len);
        match claims
            .get("azp")
            .map_or(audiences == 1, |client| *client == *config.client_id)
        {
            true => Ok(()),
            false => Err(JwtError::Audience.into()),
        }
    }
}

/// The user that the claims describe.
pub(super) fn user_of(claims: &Claims, config: &SignOnConfig) -> Result<TokenUser, SignInError> {
    if config.user_rules.has_group_overage(claims) {
        return Err(SignInError::TooManyGroups);
    }
    let user = config.user_rules.identify(claims)?;
    match user.name.len() + user.groups.iter().map(String::len).sum::<usize>() <= USER_BYTES_MAX {
        true => Ok(user),
        false => Err(SignInError::TooManyGroups),
    }
}

/// Whether UserInfo could add nothing that matters. Okta says only there whether an address is verified.
pub(super) fn is_complete(claims: &Claims, config: &SignOnConfig) -> bool {
    let mut rules = config.user_rules.clone();
    rules.groups_are_optional = false;
    rules.addresses_are_verified = false;
    rules.identify(claims).is_ok_and(|user| user.has_all_groups)
}

/// Adds the claims from the UserInfo endpoint that an ID token lacks.
pub(super) fn add_user_info(claims: &mut Claims, user_info: Value) -> Result<(), SignInError> {
    let mut more = match user_info {
        Value::Object(more) if more.get("sub") == claims.get("sub") => more,
        _ => {
            let reason = "the provider's UserInfo is about another user than the token";
            return Err(SignInError::Token(reason.to_owned()));
        }
    };
    claims.retain(|_, value| !value.is_null());
    let emails = [&*claims, &more].map(|claims| claims.get("email").and_then(Value::as_str));
    // The verification of another address says nothing about the token's.
    if matches!(emails, [Some(own), Some(other)] if !own.eq_ignore_ascii_case(other))
        && let Some(is_verified) = more.get_mut("email_verified")
    {
        *is_verified = false.into();
    }
    for (name, value) in more {
        claims.entry(name).or_insert(value);
    }
    Ok(())
}

/// Adds parameters to a URL, which may have some already.
pub(super) fn with_query(url: &str, parameters: &[(&str, &str)]) -> String {
    let pairs = parameters
        .iter()
        .map(|(name, value)| format!("{name}={}", form_encode(value)));
    let separator = if url.contains('?') { '&' } else { '?' };
    format!("{url}{separator}{}", Vec::from_iter(pairs).join("&"))
}

/// SHA-256 in base64url, as PKCE's method S256 has it.
pub(super) fn sha256(text: &str) -> String {
    BASE64URL.encode(digest(&SHA256, text.as_bytes()))
}
