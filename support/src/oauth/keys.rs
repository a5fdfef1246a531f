//! [`SigningKeys`]: the keys with which an identity provider signs its tokens.
//!
//! A token with an unknown key may mean that the provider has a new one. Then the keys are fetched again, at most once a
//! minute for each unknown key.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};

use klamm_security::jwt::{JwtError, JwtKeys, TokenRules, VerifiedToken};

use super::cache::{FetchFuture, FetchedValue, Fetcher, ProviderCache, RetryBackoff};
use super::options::ProviderOptions;
use super::provider::{IdentityProvider, ProviderError};
use crate::sync::lock;

/// How many unknown keys are remembered, and for how long.
const UNKNOWN_KEYS_MAX: usize = 16;
const UNKNOWN_KEY_MS: i64 = 60_000;

/// The longest pause between requests while a caller waits for the first keys.
const WAITING_PAUSE_MS: u64 = 1000;

/// When keys are fetched. The defaults are Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRefresh {
    /// The pause after a successful request.
    pub interval_ms: u64,
    /// The shortest pause before a request for an unknown key.
    pub pause_ms_min: u64,
    /// The first pause after a failure.
    pub retry_ms: u64,
    /// The longest pause after failures.
    pub retry_ms_max: u64,
}

impl Default for KeyRefresh {
    fn default() -> KeyRefresh {
        let backoff = RetryBackoff::default();
        KeyRefresh {
            interval_ms: 3_600_000,
            pause_ms_min: 0,
            retry_ms: backoff.first_ms,
            retry_ms_max: backoff.max_ms,
        }
    }
}

impl Fetcher for KeyRefresh {
    type Value = Arc<JwtKeys>;

    fn fetch<'a>(&'a self, provider: &'a IdentityProvider, url: &'a str) -> FetchFuture<'a, Arc<JwtKeys>> {
        Box::pin(async move {
            let keys = JwtKeys::parse(&provider.get_keys(url).await?).map_err(ProviderError::unavailable)?;
            Ok(FetchedValue {
                value: Arc::new(keys),
                fresh_ms: self.interval_ms,
            })
        })
    }
}

/// The keys at a provider's JWKS URL. While the provider is down, the latest keys stay in use.
pub struct SigningKeys {
    cache: Arc<ProviderCache<KeyRefresh>>,
    /// Key ids that tokens named and the provider did not have, each with the time of the attempt.
    unknown_keys: Mutex<BTreeMap<String, i64>>,
}

impl fmt::Debug for SigningKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SigningKeys").finish_non_exhaustive()
    }
}

impl SigningKeys {
    /// The keys at a URL, which may begin with `file:`. Fetches nothing yet.
    pub fn new(provider: IdentityProvider, url: &str, refresh: KeyRefresh) -> Arc<SigningKeys> {
        let backoff = RetryBackoff {
            first_ms: refresh.retry_ms,
            max_ms: refresh.retry_ms_max,
        };
        Arc::new(SigningKeys {
            cache: ProviderCache::new(provider, url, refresh, backoff),
            unknown_keys: Mutex::default(),
        })
    }

    /// Whether these keys were made with the same arguments.
    pub fn has_source(&self, options: &ProviderOptions, url: &str, refresh: KeyRefresh) -> bool {
        let cache = &self.cache;
        cache.provider.options() == options && cache.url == url && cache.fetcher == refresh
    }

    /// Uses the keys of `earlier` until the first request succeeds, if they are from the same URL.
    pub fn inherit(&self, earlier: &SigningKeys) {
        if self.cache.url == earlier.cache.url {
            let keys = earlier.cache.state().value.clone();
            self.cache.state().value = keys;
        }
    }

    /// Fetches the keys now and whenever that is due, in a task. Must be called inside a runtime.
    pub fn keep_fresh(&self) {
        self.cache.keep_fresh();
    }

    /// Checks a token with the keys that are here, and never waits. It needs [`SigningKeys::keep_fresh`].
    ///
    /// # Errors
    /// Why the token is refused; [`JwtError::NoKeys`] until the provider has responded once.
    pub fn check(&self, token: &str, rules: &TokenRules, now_ms: i64) -> Result<VerifiedToken, JwtError> {
        let keys = self.cache.state().value.clone();
        let result = keys.ok_or(JwtError::NoKeys)?.verify(token, rules, now_ms);
        if let Err(JwtError::UnknownKey(id)) = &result {
            let mut unknown_keys = lock(&self.unknown_keys);
            unknown_keys.retain(|_, named_ms| now_ms - *named_ms < UNKNOWN_KEY_MS);
            if unknown_keys.len() < UNKNOWN_KEYS_MAX && !unknown_keys.contains_key(id) {
                unknown_keys.insert(id.clone(), now_ms);
                self.cache.hasten(self.cache.fetcher.pause_ms_min);
            }
        }
        result
    }

    /// Checks a token, and waits for the keys if they are missing or old, or lack the token's.
    ///
    /// # Errors
    /// As for [`SigningKeys::check`].
    pub async fn verify(
        &self,
        token: &str,
        rules: &TokenRules,
        now_ms: i64,
    ) -> Result<VerifiedToken, JwtError> {
        if matches!(self.check(token, rules, now_ms), Err(JwtError::NoKeys)) {
            self.cache.hasten(WAITING_PAUSE_MS);
        }
        self.cache.refresh().await;
        self.check(token, rules, now_ms)
    }
}
