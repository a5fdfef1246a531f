//! Tokens of an identity provider (JWT, RFC 7519): validation, and their user.
//!
//! The provider publishes its keys as a JWKS. The broker fetches them.

mod claim_check;
mod claim_path;
mod user;

use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, UnparsedPublicKey};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64URL;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::{Map, Value};

pub use self::claim_check::ClaimCheck;
use self::claim_path::find_claim;
pub use self::claim_path::{ClaimSyntaxError, check_claim_path};
pub use self::user::TokenUser;
use self::user::{RefusedClaim, UserClaims};
use crate::Identity;

/// The longest accepted token, in bytes. Kafka's limit is `sasl.server.max.receive.size`.
const TOKEN_BYTES_MAX: usize = 64 << 10;

/// The longest key id for which the provider's keys are fetched again.
const KEY_ID_BYTES_MAX: usize = 1000;

/// How many keys of one provider are kept.
const KEYS_MAX: usize = 256;

/// Google documents that its tokens have either of these issuers.
const GOOGLE_ISSUERS: [&str; 2] = ["https://accounts.google.com", "accounts.google.com"];

/// The requirements for a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtRules {
    /// Trusted issuers; empty to accept any issuer whose signature is valid.
    pub issuers: Vec<String>,
    /// Names of this cluster, one of which must be in the token's audience; empty to accept any audience.
    pub audiences: Vec<String>,
    /// The accepted difference between clocks.
    pub clock_skew_ms: i64,
    /// The claim with the user's name; it may be nested like `groups_claim`.
    pub principal_claim: String,
    /// The claim with the token's scopes.
    pub scope_claim: String,
    /// The claim with the user's groups. `realm_access.roles` and `$.realm_access.roles` mean `roles` inside
    /// `realm_access`.
    pub groups_claim: String,
}

impl Default for JwtRules {
    fn default() -> JwtRules {
        JwtRules {
            issuers: Vec::new(),
            audiences: Vec::new(),
            clock_skew_ms: 30_000,
            principal_claim: "sub".into(),
            scope_claim: "scope".into(),
            groups_claim: "groups".into(),
        }
    }
}

/// [`JwtRules`], and the rules that Kafka has no setting for.
#[derive(Clone, Debug)]
pub struct TokenRules {
    /// The rules that Kafka has settings for.
    pub jwt: JwtRules,
    /// The text before a name from [`JwtRules::principal_claim`].
    pub principal_prefix: String,
    /// The claim with the user's name in tokens that lack the first one.
    pub fallback_claim: Option<String>,
    /// The text before a name from that claim.
    pub fallback_prefix: String,
    /// The separator of groups that stand in one string; `None` if a string is one group. Scopes are separated by blanks.
    pub groups_delimiter: Option<String>,
    /// Whether a token without the claim for groups says that its user is in none. Otherwise the groups are unknown.
    pub groups_are_optional: bool,
    /// Whether the provider verifies all addresses, so that a name which is one needs no claim that says so.
    pub addresses_are_verified: bool,
    /// Whether the claim `typ`, or else `token_type`, has to be `Bearer`.
    pub requires_bearer_type: bool,
    /// Whether the claim `iat` is required.
    pub requires_issue_time: bool,
    /// A further condition.
    pub claim_check: Option<ClaimCheck>,
}

impl TokenRules {
    /// Kafka's rules alone.
    pub fn new(jwt: JwtRules) -> TokenRules {
        TokenRules {
            jwt,
            principal_prefix: String::new(),
            fallback_claim: None,
            fallback_prefix: String::new(),
            groups_delimiter: None,
            groups_are_optional: false,
            addresses_are_verified: false,
            requires_bearer_type: false,
            requires_issue_time: true,
            claim_check: None,
        }
    }

    /// The name and the groups of [`TokenRules::identify`].
    ///
    /// # Errors
    /// As for that function.
    pub fn user_of(&self, claims: &Map<String, Value>) -> Result<(String, Vec<String>), JwtError> {
        self.identify(claims).map(|user| (user.name, user.groups))
    }

    /// The user that some claims describe. Checks neither times, nor issuer, nor audience.
    ///
    /// # Errors
    /// If the name is missing or not verified, the groups are malformed or too many, or the claims fail the
    /// [condition](TokenRules::claim_check).
    pub fn identify(&self, claims: &Map<String, Value>) -> Result<TokenUser, JwtError> {
        if let Some(path) = (self.claim_check.as_ref()).and_then(|check| check.violation(claims)) {
            return Err(JwtError::Claim(path));
        }
        let claims = UserClaims(claims);
        let name = |path: &str, prefix: &str| {
            let name = claims.name(path)?;
            if name.is_some() && !self.addresses_are_verified && claims.lacks_verification(path) {
                return Err(JwtError::UnverifiedAddress);
            }
            Ok(name.map(|name| format!("{prefix}{name}")))
        };
        let name = match (
            name(&self.jwt.principal_claim, &self.principal_prefix)?,
            &self.fallback_claim,
        ) {
            (None, Some(fallback)) => name(fallback, &self.fallback_prefix)?,
            (name, _) => name,
        };
        let name = name.ok_or_else(|| JwtError::Claim(self.jwt.principal_claim.clone()))?;
        let path = &self.jwt.groups_claim;
        let is_scope = ["scope", "scp", &self.jwt.scope_claim].contains(&user::plain_name(path));
        let delimiter = self.groups_delimiter.as_deref().or(is_scope.then_some(" "));
        let groups = claims.list(path, delimiter)?;
        if let Some(marker) = claims.overage_marker(path) {
            return Err(JwtError::Claim(marker.to_owned()));
        }
        let has_all_groups = match find_claim(claims.0, path) {
            None | Some(Value::Null) => self.groups_are_optional,
            Some(Value::String(_)) if groups.is_empty() => self.groups_are_optional,
            // Such a group may be several, in a notation that is unknown here.
            Some(Value::String(_)) => !groups.iter().any(|group| group.contains([' ', ',', ';', '['])),
            Some(_) => true,
        };
        Ok(TokenUser {
            name,
            groups,
            has_all_groups,
        })
    }

    /// Whether the provider says that it has left the groups out, because they are too many for a token.
    pub fn has_group_overage(&self, claims: &Map<String, Value>) -> bool {
        UserClaims(claims)
            .overage_marker(&self.jwt.groups_claim)
            .is_some()
    }
}

/// A token with a valid signature that meets the rules.
#[derive(Clone, Debug)]
pub struct VerifiedToken {
    /// Its user, groups and expiry.
    pub claims: Claims,
    identity: Identity,
    all: Map<String, Value>,
}

impl VerifiedToken {
    /// Its user, as access rules see it.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// All its claims.
    pub fn all(&self) -> &Map<String, Value> {
        &self.all
    }

    /// Any claim, by its name or path.
    pub fn get(&self, path: &str) -> Option<&Value> {
        find_claim(&self.all, path)
    }

    /// A claim that is a string.
    pub fn text(&self, path: &str) -> Option<&str> {
        self.get(path)?.as_str()
    }
}

/// The claims of a valid token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The user.
    pub principal: String,
    /// The user's groups.
    pub groups: Vec<String>,
    /// When the token expires, in milliseconds since 1970.
    pub expires_ms: i64,
}

/// Why a token is refused. The message contains nothing from the token except names that are safe to log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    /// The text is no token.
    #[error("this is no signed JWT")]
    Malformed,
    /// The signature's algorithm is unsafe, or does not fit the key.
    #[error("the token's algorithm is not one that fits the key")]
    Algorithm,
    /// The known keys do not include the token's.
    #[error("the identity provider has no key {0:?}, as far as is known here")]
    UnknownKey(String),
    /// The signature is invalid.
    #[error("the token's signature is not that of the identity provider")]
    Signature,
    /// The token has expired.
    #[error("the token has expired")]
    Expired,
    /// The token is not valid yet.
    #[error("the token is not valid yet")]
    Early,
    /// The issuer is not trusted.
    #[error("the token's issuer is not the expected one")]
    Issuer,
    /// The token is for another audience.
    #[error("the token was made for another audience")]
    Audience,
    /// A claim is missing or malformed, or has a value that is not allowed.
    #[error("the token's claim {0:?} is missing or malformed, or has a value that is not allowed")]
    Claim(String),
    /// The user's name is an address, and no claim says whether the provider has verified it.
    #[error(
        "the user's name is an address, and no claim such as email_verified confirms it: let the provider send that \
         claim, or set klamm.oauthbearer.addresses.verified=true if it verifies all addresses"
    )]
    UnverifiedAddress,
    /// The user's name is that of a super user who logs in without the provider.
    #[error(
        "{0:?} is a super user who logs in without the identity provider: use another name there, or delete this \
         user's password"
    )]
    ReservedName(String),
    /// There are no keys to check the token with.
    #[error("tokens cannot be checked now: the identity provider's keys are not there")]
    NoKeys,
}

impl From<RefusedClaim> for JwtError {
    fn from(RefusedClaim(name): RefusedClaim) -> JwtError {
        JwtError::Claim(name)
    }
}

/// The keys of an identity provider.
#[derive(Clone, Debug, Default)]
pub struct JwtKeys {
    keys: Vec<JwtKey>,
}

#[derive(Clone, Debug)]
struct JwtKey {
    id: Option<String>,
    verifier: Verifier,
}

#[derive(Clone, Debug)]
enum Verifier {
    /// A key with the algorithms that it may be used with.
    Library(DecodingKey, Vec<Algorithm>),
    /// A point on P-521, for ES512, which the library does not have.
    P521(Vec<u8>),
}

impl JwtKeys {
    /// Parses a JWKS. Ignores keys for other purposes or of unknown types.
    ///
    /// # Errors
    /// If the text is not a JWKS, or has no key for checking tokens.
    pub fn parse(json: &[u8]) -> Result<JwtKeys, JwksError> {
        let set: Value = serde_json::from_slice(json).map_err(|_| JwksError::Malformed)?;
        let keys = set
            .get("keys")
            .and_then(Value::as_array)
            .ok_or(JwksError::Malformed)?;
        let keys: Vec<JwtKey> = keys.iter().filter_map(JwtKey::parse).take(KEYS_MAX).collect();
        if keys.is_empty() {
            return Err(JwksError::NoKey);
        }
        Ok(JwtKeys { keys })
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Checks a token at a given time, in milliseconds since 1970.
    ///
    /// # Errors
    /// Why it is refused. After [`JwtError::UnknownKey`] the provider may have a new key.
    pub fn check(&self, token: &str, rules: &JwtRules, now_ms: i64) -> Result<Claims, JwtError> {
        let rules = TokenRules::new(rules.clone());
        Ok(self.verify(token, &rules, now_ms)?.claims)
    }

    /// Like [`JwtKeys::check`], with more rules, and with all claims in the result.
    ///
    /// # Errors
    /// As for [`JwtKeys::check`].
    pub fn verify(&self, token: &str, rules: &TokenRules, now_ms: i64) -> Result<VerifiedToken, JwtError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(JwtError::Malformed);
        }
        let parts = JwtParts::of(token).ok_or(JwtError::Malformed)?;
        let text = |name: &str| parts.header.get(name).and_then(Value::as_str);
        let algorithm = text("alg").ok_or(JwtError::Malformed)?;
        // No extension of the header is understood here (RFC 7515, 4.1.11).
        if algorithm.eq_ignore_ascii_case("none") || parts.header.contains_key("crit") {
            return Err(JwtError::Malformed);
        }
        let key_id = text("kid")
            .filter(|id| id.len() <= KEY_ID_BYTES_MAX)
            .map(str::to_owned);
        let candidates = self
            .keys
            .iter()
            .filter(|key| key_id.is_none() || key.id == key_id);
        let mut error = match key_id.clone() {
            Some(id) => JwtError::UnknownKey(id),
            None if self.keys.is_empty() => JwtError::NoKeys,
            None => JwtError::Algorithm,
        };
        for key in candidates {
            match key.verifier.verifies(algorithm, &parts) {
                Some(true) => return check_claims(parts.claims()?, rules, now_ms),
                Some(false) => error = JwtError::Signature,
                None => error = JwtError::Algorithm,
            }
        }
        Err(error)
    }
}

/// The three parts of a token.
struct JwtParts<'a> {
    header: Map<String, Value>,
    /// The encoded header and claims.
    signed: &'a str,
    claims: &'a str,
    signature: &'a str,
}

impl JwtParts<'_> {
    fn of(token: &str) -> Option<JwtParts<'_>> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        Some(JwtParts {
            header: object(header)?,
            signed,
            claims,
            signature,
        })
    }

    fn claims(&self) -> Result<Map<String, Value>, JwtError> {
        object(self.claims).ok_or(JwtError::Malformed)
    }
}

fn object(part: &str) -> Option<Map<String, Value>> {
    serde_json::from_slice(&BASE64URL.decode(part.trim_end_matches('=')).ok()?).ok()
}

impl JwtKey {
    fn parse(json: &Value) -> Option<JwtKey> {
        use Algorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
        let mut json = json.clone();
        // The library refuses a key with an algorithm that it does not have.
        let only = json.as_object_mut()?.remove("alg");
        let is_allowed = |name: &str| {
            only.as_ref()
                .and_then(Value::as_str)
                .is_none_or(|only| only == name)
        };
        let jwk: Jwk = serde_json::from_value(json).ok()?;
        let library = |mut algorithms: Vec<Algorithm>| {
            algorithms.retain(|algorithm| is_allowed(&format!("{algorithm:?}")));
            let key = DecodingKey::from_jwk(&jwk).ok()?;
            (!algorithms.is_empty()).then_some(Verifier::Library(key, algorithms))
        };
        let verifier = match &jwk.algorithm {
            AlgorithmParameters::RSA(_) => library(vec![RS256, RS384, RS512, PS256, PS384, PS512])?,
            AlgorithmParameters::EllipticCurve(key) => match key.curve {
                EllipticCurve::P256 => library(vec![ES256])?,
                EllipticCurve::P384 => library(vec![ES384])?,
                EllipticCurve::P521 if is_allowed("ES512") => Verifier::P521(p521_point(&key.x, &key.y)?),
                _ => return None,
            },
            AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => {
                library(vec![EdDSA])?
            }
            // Never accept a shared secret: a key that verifies can also sign.
            _ => return None,
        };
        let is_for_signatures = matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature));
        is_for_signatures.then_some(JwtKey {
            id: jwk.common.key_id,
            verifier,
        })
    }
}

/// The uncompressed form of a point (SEC 1). Some providers leave out the leading zeros of a coordinate.
fn p521_point(x: &str, y: &str) -> Option<Vec<u8>> {
    const COORDINATE_BYTES: usize = 66;
    let mut point = vec![4];
    for coordinate in [x, y] {
        let bytes = BASE64URL.decode(coordinate).ok()?;
        point.extend(std::iter::repeat_n(0, COORDINATE_BYTES.checked_sub(bytes.len())?));
        point.extend(bytes);
    }
    Some(point)
}

impl Verifier {
    /// Whether the signature is valid; `None` if the key is not for this algorithm.
    fn verifies(&self, algorithm: &str, token: &JwtParts<'_>) -> Option<bool> {
        let message = token.signed.as_bytes();
        match self {
            Verifier::Library(key, algorithms) => {
                let algorithm = algorithm.parse().ok().filter(|one| algorithms.contains(one))?;
                Some(jsonwebtoken::crypto::verify(token.signature, message, key, algorithm).unwrap_or(false))
            }
            Verifier::P521(point) => (algorithm == "ES512").then(|| {
                let key = UnparsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point);
                let signature = BASE64URL.decode(token.signature);
                signature.is_ok_and(|signature| key.verify(message, &signature).is_ok())
            }),
        }
    }
}

/// Why a provider's keys cannot be used. The message contains nothing from the provider's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwksError {
    /// The text is no JWKS.
    #[error("what the identity provider sent is no JWKS")]
    Malformed,
    /// There is no key for checking tokens.
    #[error("the identity provider's JWKS holds no key that signatures can be checked with")]
    NoKey,
}

/// Reads an unsigned token. Only for experiments: any client can claim to be any user.
///
/// # Errors
/// If the text is not a token, is signed, or lacks a required claim.
pub fn check_unsigned(token: &str, rules: &JwtRules, now_ms: i64) -> Result<Claims, JwtError> {
    let parts = JwtParts::of(token).filter(|parts| parts.signature.is_empty());
    let parts = parts.ok_or(JwtError::Malformed)?;
    if parts.header.get("alg").and_then(Value::as_str) != Some("none") {
        return Err(JwtError::Algorithm);
    }
    let rules = TokenRules {
        addresses_are_verified: true,
        ..TokenRules::new(rules.clone())
    };
    Ok(check_claims(parts.claims()?, &rules, now_ms)?.claims)
}

/// When a token says that it expires, in milliseconds since 1970. Nothing is verified: this is for its holder.
pub fn claimed_expiry_ms(token: &str) -> Option<i64> {
    let claims = JwtParts::of(token)?.claims().ok()?;
    time_ms(&claims, "exp").ok()?
}

fn time_ms(claims: &Map<String, Value>, name: &str) -> Result<Option<i64>, JwtError> {
    let Some(seconds) = claims.get(name).filter(|seconds| !seconds.is_null()) else {
        return Ok(None);
    };
    let seconds = seconds.as_f64().filter(|seconds| (0.0..1e12).contains(seconds));
    // In range, so only fractions of a millisecond are lost.
    #[expect(clippy::cast_possible_truncation)]
    seconds
        .map(|seconds| Some((seconds * 1000.0) as i64))
        .ok_or_else(|| JwtError::Claim(name.to_owned()))
}

fn check_claims(
    all: Map<String, Value>,
    all_rules: &TokenRules,
    now_ms: i64,
) -> Result<VerifiedToken, JwtError> {
    let claims = &all;
    let rules = &all_rules.jwt;
    let wrong = |name: &str| JwtError::Claim(name.to_owned());
    let expires_ms = time_ms(claims, "exp")?.ok_or_else(|| wrong("exp"))?;
    if time_ms(claims, "iat")?.is_none() && all_rules.requires_issue_time {
        return Err(wrong("iat"));
    }
    if now_ms >= expires_ms.saturating_add(rules.clock_skew_ms) {
        return Err(JwtError::Expired);
    }
    if time_ms(claims, "nbf")?.is_some_and(|begins_ms| now_ms < begins_ms - rules.clock_skew_ms) {
        return Err(JwtError::Early);
    }
    let text = |name: &str| claims.get(name).and_then(Value::as_str);
    let is_expected = |expected: &[String], found: &[&str]| {
        expected.is_empty() || expected.iter().any(|one| found.contains(&one.as_str()))
    };
    let issuers = match text("iss") {
        Some(issuer) if GOOGLE_ISSUERS.contains(&issuer) => GOOGLE_ISSUERS.to_vec(),
        issuer => Vec::from_iter(issuer),
    };
    if !is_expected(&rules.issuers, &issuers) {
        return Err(JwtError::Issuer);
    }
    let audiences = match claims.get("aud") {
        Some(Value::Array(all)) => all.iter().filter_map(Value::as_str).collect(),
        _ => text("aud").into_iter().collect::<Vec<_>>(),
    };
    if !is_expected(&rules.audiences, &audiences) {
        return Err(JwtError::Audience);
    }
    if all_rules.requires_bearer_type && text("typ").or(text("token_type")) != Some("Bearer") {
        return Err(wrong("typ"));
    }
    UserClaims(claims).list(&rules.scope_claim, Some(" "))?;
    let user = all_rules.identify(claims)?;
    Ok(VerifiedToken {
        identity: user.identity(),
        claims: Claims {
            principal: user.name,
            groups: user.groups,
            expires_ms,
        },
        all,
    })
}

#[cfg(test)]
mod tests;
