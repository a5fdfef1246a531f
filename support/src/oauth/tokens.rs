//! [`TokenSource`]: the token with which a client logs in.
//!
//! A token is kept while it is valid, and renewed after 80 % of its life. So a new connection waits for the identity
//! provider only if there is no valid token, and an outage that is shorter than the other 20 % goes unnoticed.

use std::sync::{Arc, Mutex, Weak};

use klamm_security::jwt::claimed_expiry_ms;
use klamm_security::{Secret, redact};
use serde_json::Value;

use super::cache::{FetchFuture, FetchedValue, Fetcher, ProviderCache, RetryBackoff};
use super::options::{ClientSecret, ProviderOptions, SecretSource};
use super::provider::{IdentityProvider, ProviderError};
use crate::clock::unix_ms;
use crate::sync::lock;

/// The share of a token's life after which it is renewed, as in Kafka.
const RENEWAL_PERCENT: u64 = 80;

/// The shortest pause before a renewal. Some providers repeat a token until it expires.
const RENEWAL_MS_MIN: u64 = 200;

/// The pause before the renewal of a token that does not say when it expires.
const UNKNOWN_LIFE_RENEWAL_MS: u64 = 5 * 60_000;

/// The pause between requests for callers whose token is missing or refused.
const WAITING_PAUSE_MS: u64 = 1000;

/// The caches of this process. Clients with the same options and secrets share one, so a client that is built anew,
/// as after a change of its keys for TLS, keeps its token.
static CACHES: Mutex<Vec<Weak<ProviderCache<TokenRequest>>>> = Mutex::new(Vec::new());

/// Why a client has no token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no token from {origin}: {error}")]
pub struct TokenError {
    /// The provider's URL without secrets, or a word for a file.
    pub origin: String,
    /// The failure.
    pub error: ProviderError,
}

/// A request to a token endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TokenRequest {
    /// The client, for basic authentication.
    pub(super) client: Option<ClientSecret>,
    pub(super) fields: Vec<(&'static str, SecretSource)>,
    /// A token that lives longer is renewed as if this were its life.
    pub(super) life_ms_max: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) struct AccessToken {
    pub(super) text: Secret,
    /// In milliseconds since 1970.
    pub(super) expires_ms: i64,
}

impl TokenRequest {
    /// Reads the response to a request that was sent at `sent_ms`.
    pub(super) fn read_response(&self, response: &Value, sent_ms: i64) -> Option<FetchedValue<AccessToken>> {
        let text = |name: &str| response[name].as_str().filter(|text| !text.is_empty());
        let token = text("access_token").or(text("id_token"))?;
        // Entra's older endpoint writes the number as a string.
        let seconds = (response["expires_in"].as_u64()).or_else(|| text("expires_in")?.parse().ok());
        let claimed_ms = claimed_expiry_ms(token).and_then(|end_ms| u64::try_from(end_ms - sent_ms).ok());
        // By a wrong clock, a token may seem to have expired. The broker decides that.
        let lives_ms = [seconds.map(|seconds| seconds.saturating_mul(1000)), claimed_ms];
        let life_ms = lives_ms
            .into_iter()
            .flatten()
            .filter(|life_ms| *life_ms > 0)
            .min();
        let used_ms = life_ms.into_iter().chain(self.life_ms_max).min();
        let renewal_ms = used_ms.map_or(UNKNOWN_LIFE_RENEWAL_MS, |ms| ms / 100 * RENEWAL_PERCENT);
        Some(FetchedValue {
            value: AccessToken {
                text: Secret::new(token),
                expires_ms: sent_ms.saturating_add_unsigned(life_ms.unwrap_or(u64::MAX)),
            },
            fresh_ms: renewal_ms.max(RENEWAL_MS_MIN),
        })
    }
}

impl Fetcher for TokenRequest {
    type Value = AccessToken;

    fn fetch<'a>(&'a self, provider: &'a IdentityProvider, url: &'a str) -> FetchFuture<'a, AccessToken> {
        Box::pin(async move {
            let mut values = Vec::new();
            for (name, source) in &self.fields {
                values.push((*name, source.read().await.map_err(ProviderError::Unavailable)?));
            }
            let fields: Vec<(&str, &str)> = values
                .iter()
                .map(|(name, value)| (*name, value.reveal()))
                .collect();
            let sent_ms = unix_ms();
            let response = provider.post(url, self.client.as_ref(), &fields).await?;
            self.read_response(&response, sent_ms)
                .ok_or_else(|| ProviderError::unavailable("its answer holds no access_token"))
        })
    }
}

/// Gives a client its token. Clones share it.
#[derive(Clone)]
pub struct TokenSource(TokenOrigin);

#[derive(Clone)]
enum TokenOrigin {
    /// Another program gets the token.
    Supplied(SecretSource),
    Endpoint(Arc<ProviderCache<TokenRequest>>),
}

impl TokenSource {
    /// Tokens for a client that sends its id and secret in the form, as the clients of Iceberg's catalogs do.
    pub fn with_secret_in_form(url: &str, id: &str, secret: &str, scope: &str) -> TokenSource {
        let fields = [
            ("grant_type", "client_credentials"),
            ("client_id", id),
            ("client_secret", secret),
            ("scope", scope),
        ];
        let request = TokenRequest {
            client: None,
            fields: fields
                .map(|(name, value)| (name, SecretSource::text(value)))
                .into(),
            life_ms_max: None,
        };
        TokenSource::from_endpoint(ProviderOptions::default(), url, request, RetryBackoff::default())
    }

    pub(super) fn supplied(token: SecretSource) -> TokenSource {
        TokenSource(TokenOrigin::Supplied(token))
    }

    pub(super) fn from_endpoint(
        options: ProviderOptions,
        url: &str,
        request: TokenRequest,
        backoff: RetryBackoff,
    ) -> TokenSource {
        let mut caches = lock(&CACHES);
        caches.retain(|cache| cache.strong_count() > 0);
        let shared = caches.iter().filter_map(Weak::upgrade).find(|cache| {
            cache.url == url
                && cache.fetcher == request
                && cache.backoff == backoff
                && *cache.provider.options() == options
        });
        TokenSource(TokenOrigin::Endpoint(shared.unwrap_or_else(|| {
            let cache = ProviderCache::new(IdentityProvider::new(options), url, request, backoff);
            caches.push(Arc::downgrade(&cache));
            cache
        })))
    }

    /// Gets a token now, and renews it in a task while this source exists. Must be called inside a runtime.
    pub fn keep_fresh(&self) {
        if let TokenOrigin::Endpoint(cache) = &self.0 {
            cache.keep_fresh();
        }
    }

    /// A valid token. Waits for the provider only if there is none.
    ///
    /// # Errors
    /// Why there is none.
    pub async fn token(&self) -> Result<Secret, TokenError> {
        let cache = match &self.0 {
            TokenOrigin::Endpoint(cache) => cache,
            TokenOrigin::Supplied(source) => {
                return source.read().await.map_err(|reason| TokenError {
                    origin: "its file".to_owned(),
                    error: ProviderError::Unavailable(reason),
                });
            }
        };
        let kept = cache.state().value.clone();
        match kept {
            Some(token) if unix_ms() < token.expires_ms => Ok(token.text),
            _ => newer_token(cache).await,
        }
    }

    /// Another token, after a server has refused this one; `None` if there is no other yet.
    ///
    /// # Errors
    /// Why the provider gives none.
    pub async fn replace(&self, refused: &str) -> Result<Option<Secret>, TokenError> {
        let mut token = self.token().await?;
        if token.is(refused)
            && let TokenOrigin::Endpoint(cache) = &self.0
        {
            token = newer_token(cache).await?;
        }
        Ok(Some(token).filter(|token| !token.is(refused)))
    }
}

/// The result of a new request, or of one that has only just ended.
async fn newer_token(cache: &ProviderCache<TokenRequest>) -> Result<Secret, TokenError> {
    cache.hasten(WAITING_PAUSE_MS);
    cache.refresh().await;
    let state = cache.state();
    match (&state.error, &state.value) {
        (None, Some(token)) => Ok(token.text.clone()),
        (error, _) => Err(TokenError {
            origin: redact::setting("url", &cache.url).into_owned(),
            error: error.clone().expect("a request ends with a token or an error"),
        }),
    }
}
