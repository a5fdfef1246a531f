//! [`ProviderCache`]: a value from an identity provider, which is fetched again when that is due. A failure keeps the old
//! value.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::provider::{IdentityProvider, ProviderError};
use crate::clock::unix_ms;
use crate::sync::lock;

/// The longest sleep of the background task. It then notices a step of the clock, or that its cache is gone.
const SLEEP_MS_MAX: i64 = 60_000;

/// The pauses after failures, which double.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RetryBackoff {
    pub(super) first_ms: u64,
    pub(super) max_ms: u64,
}

impl Default for RetryBackoff {
    fn default() -> RetryBackoff {
        RetryBackoff {
            first_ms: 100,
            max_ms: 10_000,
        }
    }
}

/// A value, and the time until it should be fetched again.
pub(super) struct FetchedValue<V> {
    pub(super) value: V,
    pub(super) fresh_ms: u64,
}

pub(super) type FetchFuture<'a, V> =
    Pin<Box<dyn Future<Output = Result<FetchedValue<V>, ProviderError>> + Send + 'a>>;

/// Gets a value from a URL of a provider.
pub(super) trait Fetcher: Send + Sync + 'static {
    type Value: Send;

    fn fetch<'a>(&'a self, provider: &'a IdentityProvider, url: &'a str) -> FetchFuture<'a, Self::Value>;
}

/// The results so far, and when the next request is due. Times are milliseconds since 1970.
pub(super) struct CacheState<V> {
    pub(super) value: Option<V>,
    /// The error of the latest request.
    pub(super) error: Option<ProviderError>,
    pub(super) due_ms: i64,
    /// When the latest request ended.
    ended_ms: i64,
    failures: u32,
}

impl<V> CacheState<V> {
    pub(super) fn new() -> CacheState<V> {
        CacheState {
            value: None,
            error: None,
            due_ms: 0,
            ended_ms: 0,
            failures: 0,
        }
    }

    pub(super) fn store(
        &mut self,
        result: Result<FetchedValue<V>, ProviderError>,
        backoff: RetryBackoff,
        now_ms: i64,
    ) {
        let pause_ms = match result {
            Ok(fetched) => {
                self.value = Some(fetched.value);
                self.error = None;
                self.failures = 0;
                fetched.fresh_ms
            }
            Err(error) => {
                let factor = 1u64.checked_shl(self.failures).unwrap_or(u64::MAX);
                self.error = Some(error);
                self.failures = self.failures.saturating_add(1);
                backoff.first_ms.max(1).saturating_mul(factor).min(backoff.max_ms)
            }
        };
        self.ended_ms = now_ms;
        self.due_ms = now_ms.saturating_add_unsigned(pause_ms.max(1));
    }

    /// Makes the next request due `pause_ms` after the latest one, unless it is due sooner.
    pub(super) fn hasten(&mut self, pause_ms: u64) {
        self.due_ms = self.due_ms.min(self.ended_ms.saturating_add_unsigned(pause_ms));
    }

    /// The time until the next request. After the clock was set back, that is due at once.
    pub(super) fn pause_ms(&self, now_ms: i64) -> i64 {
        match now_ms < self.ended_ms {
            true => 0,
            false => (self.due_ms - now_ms).max(0),
        }
    }
}

pub(super) struct ProviderCache<F: Fetcher> {
    pub(super) provider: IdentityProvider,
    pub(super) url: String,
    pub(super) fetcher: F,
    pub(super) backoff: RetryBackoff,
    state: Mutex<CacheState<F::Value>>,
    /// Locked during a request, so that callers share its result.
    request: tokio::sync::Mutex<()>,
    wake: Arc<Notify>,
    task: Mutex<Option<JoinHandle<()>>>,
}

impl<F: Fetcher> ProviderCache<F> {
    pub(super) fn new(provider: IdentityProvider, url: &str, fetcher: F, backoff: RetryBackoff) -> Arc<Self> {
        Arc::new(ProviderCache {
            provider,
            url: url.to_owned(),
            fetcher,
            backoff,
            state: Mutex::new(CacheState::new()),
            request: tokio::sync::Mutex::new(()),
            wake: Arc::default(),
            task: Mutex::new(None),
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, CacheState<F::Value>> {
        lock(&self.state)
    }

    /// See [`CacheState::hasten`].
    pub(super) fn hasten(&self, pause_ms: u64) {
        self.state().hasten(pause_ms);
        self.wake.notify_one();
    }

    /// Fetches the value if that is due, or waits for the request that does.
    pub(super) async fn refresh(&self) {
        // The holder may belong to a runtime that no thread drives now, so the wait is limited.
        let _request = timeout(2 * self.provider.options().timeout(), self.request.lock()).await;
        if self.state().pause_ms(unix_ms()) > 0 {
            return;
        }
        let result = self.fetcher.fetch(&self.provider, &self.url).await;
        self.provider.record(&self.url, result.as_ref().err());
        self.state().store(result, self.backoff, unix_ms());
        self.wake.notify_one();
    }

    /// Starts a task that refreshes the value while the cache exists, unless one runs or there is no runtime.
    pub(super) fn keep_fresh(self: &Arc<Self>) {
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let mut task = lock(&self.task);
        if task.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let weak = Arc::downgrade(self);
        let wake = Arc::clone(&self.wake);
        *task = Some(runtime.spawn(async move {
            while let Some(cache) = weak.upgrade() {
                cache.refresh().await;
                let pause_ms = cache.state().pause_ms(unix_ms()).min(SLEEP_MS_MAX);
                drop(cache);
                let _ = timeout(Duration::from_millis(pause_ms.unsigned_abs()), wake.notified()).await;
            }
        }));
    }
}
