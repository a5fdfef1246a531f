//! Tokens of an identity provider (JWT, RFC 7519): validation, and their user.
//!
//! The provider publishes its keys as a JWKS. The broker fetches them.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64URL;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode, decode_header};
use serde_json::{Map, Value};

/// The longest accepted token, in bytes. Kafka's limit is `sasl.server.max.receive.size`.
const TOKEN_BYTES_MAX: usize = 64 << 10;

/// The longest key id for which the provider's keys are fetched again.
const KEY_ID_BYTES_MAX: usize = 1000;

/// How many keys of one provider are kept.
const KEYS_MAX: usize = 256;

/// The requirements for a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtRules {
    /// Trusted issuers; empty to accept any issuer whose signature is valid.
    pub issuers: Vec<String>,
    /// Names of this cluster, one of which must be in the token's audience; empty to accept any audience.
    pub audiences: Vec<String>,
    /// The accepted difference between clocks.
    pub clock_skew_ms: i64,
    /// The claim with the user's name.
    pub principal_claim: String,
    /// The claim with the token's scopes.
    pub scope_claim: String,
    /// The claim with the user's groups. `realm_access.roles` means `roles` inside `realm_access`.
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
    /// A claim is missing or malformed.
    #[error("the token's claim {0:?} is missing or malformed")]
    Claim(String),
    /// There are no keys to check the token with.
    #[error("tokens cannot be checked now: the identity provider's keys are not there")]
    NoKeys,
}

/// The keys of an identity provider.
#[derive(Clone, Debug, Default)]
pub struct JwtKeys {
    keys: Vec<Key>,
}

#[derive(Clone, Debug)]
struct Key {
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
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
        let keys: Vec<Key> = keys.iter().filter_map(Key::parse).take(KEYS_MAX).collect();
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
        if token.len() > TOKEN_BYTES_MAX {
            return Err(JwtError::Malformed);
        }
        // Fails for `none` and all unknown algorithms.
        let header = decode_header(token).map_err(|_| JwtError::Malformed)?;
        let key_id = header.kid.filter(|id| id.len() <= KEY_ID_BYTES_MAX);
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
            if !key.algorithms.contains(&header.alg) {
                error = JwtError::Algorithm;
                continue;
            }
            match decode::<Map<String, Value>>(token, &key.key, &signature_alone(header.alg)) {
                Ok(token) => return check_claims(&token.claims, rules, now_ms),
                Err(_) => error = JwtError::Signature,
            }
        }
        Err(error)
    }
}

impl Key {
    fn parse(json: &Value) -> Option<Key> {
        use Algorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
        let jwk: Jwk = serde_json::from_value(json.clone()).ok()?;
        let mut algorithms = match &jwk.algorithm {
            AlgorithmParameters::RSA(_) => vec![RS256, RS384, RS512, PS256, PS384, PS512],
            AlgorithmParameters::EllipticCurve(key) => match key.curve {
                EllipticCurve::P256 => vec![ES256],
                EllipticCurve::P384 => vec![ES384],
                _ => return None,
            },
            AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => vec![EdDSA],
            // Never accept a shared secret: a key that verifies can also sign.
            _ => return None,
        };
        if let Some(only) = json.get("alg").and_then(Value::as_str) {
            algorithms.retain(|algorithm| format!("{algorithm:?}") == only);
        }
        let is_for_signatures = matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature));
        (is_for_signatures && !algorithms.is_empty()).then_some(())?;
        Some(Key {
            key: DecodingKey::from_jwk(&jwk).ok()?,
            id: jwk.common.key_id,
            algorithms,
        })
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

/// The library checks only the signature; claims are checked here, for the given time.
fn signature_alone(algorithm: Algorithm) -> Validation {
    let mut validation = Validation::new(algorithm);
    validation.required_spec_claims.clear();
    validation.validate_exp = false;
    validation.validate_nbf = false;
    validation.validate_aud = false;
    validation
}

/// Reads an unsigned token. Only for experiments: any client can claim to be any user.
///
/// # Errors
/// If the text is not a token, is signed, or lacks a required claim.
pub fn check_unsigned(token: &str, rules: &JwtRules, now_ms: i64) -> Result<Claims, JwtError> {
    let parts: Vec<&str> = token.split('.').collect();
    let [header, claims, ""] = parts[..] else {
        return Err(JwtError::Malformed);
    };
    let object = |part: &str| -> Option<Map<String, Value>> {
        serde_json::from_slice(&BASE64URL.decode(part.trim_end_matches('=')).ok()?).ok()
    };
    let header = object(header).ok_or(JwtError::Malformed)?;
    if header.get("alg").and_then(Value::as_str) != Some("none") {
        return Err(JwtError::Algorithm);
    }
    check_claims(&object(claims).ok_or(JwtError::Malformed)?, rules, now_ms)
}

fn check_claims(claims: &Map<String, Value>, rules: &JwtRules, now_ms: i64) -> Result<Claims, JwtError> {
    let wrong = |name: &str| JwtError::Claim(name.to_owned());
    let time_ms = |name: &str| match claims.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(seconds) => {
            let seconds = seconds.as_f64().filter(|seconds| (0.0..1e12).contains(seconds));
            // In range, so only fractions of a millisecond are lost.
            #[expect(clippy::cast_possible_truncation)]
            seconds
                .map(|seconds| Some((seconds * 1000.0) as i64))
                .ok_or_else(|| wrong(name))
        }
    };
    let expires_ms = time_ms("exp")?.ok_or_else(|| wrong("exp"))?;
    time_ms("iat")?.ok_or_else(|| wrong("iat"))?;
    if now_ms >= expires_ms.saturating_add(rules.clock_skew_ms) {
        return Err(JwtError::Expired);
    }
    if time_ms("nbf")?.is_some_and(|begins_ms| now_ms < begins_ms - rules.clock_skew_ms) {
        return Err(JwtError::Early);
    }
    let text = |name: &str| claims.get(name).and_then(Value::as_str);
    let is_expected = |expected: &[String], found: &[&str]| {
        expected.is_empty() || expected.iter().any(|one| found.contains(&one.as_str()))
    };
    if !is_expected(&rules.issuers, &text("iss").into_iter().collect::<Vec<_>>()) {
        return Err(JwtError::Issuer);
    }
    let audiences = match claims.get("aud") {
        Some(Value::Array(all)) => all.iter().filter_map(Value::as_str).collect(),
        _ => text("aud").into_iter().collect::<Vec<_>>(),
    };
    if !is_expected(&rules.audiences, &audiences) {
        return Err(JwtError::Audience);
    }
    words(claims, &rules.scope_claim)?;
    let principal = text(&rules.principal_claim)
        .map(str::trim)
        .filter(|name| !name.is_empty());
    Ok(Claims {
        principal: principal.ok_or_else(|| wrong(&rules.principal_claim))?.to_owned(),
        groups: words(claims, &rules.groups_claim)?,
        expires_ms,
    })
}

/// The values of a claim that is a list, or a text separated by blanks; empty if it is missing.
fn words(claims: &Map<String, Value>, name: &str) -> Result<Vec<String>, JwtError> {
    let nested = || {
        let (outer, inner) = name.split_once('.')?;
        claims.get(outer)?.get(inner)
    };
    let wrong = || JwtError::Claim(name.to_owned());
    let words: Vec<String> = match claims.get(name).or_else(nested) {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::String(text)) => text.split_whitespace().map(str::to_owned).collect(),
        Some(Value::Array(all)) => all
            .iter()
            .map(|word| word.as_str().map(|word| word.trim().to_owned()))
            .collect::<Option<_>>()
            .ok_or_else(wrong)?,
        Some(_) => return Err(wrong()),
    };
    let is_repeated = |at: usize| words[..at].contains(&words[at]);
    if (0..words.len()).any(|at| words[at].is_empty() || is_repeated(at)) {
        return Err(wrong());
    }
    Ok(words)
}

#[cfg(test)]
mod tests;
