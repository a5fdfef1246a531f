//! The URLs of identity providers that fail now, for the log and for `/health`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use klamm_security::redact;

use crate::sync::lock;

/// A URL that is not tried again for this long may work, so it is no longer reported.
const REPORTED_MS: i64 = 10 * 60_000;

/// The lists of this process's clients. A list is added at its first failure.
static LISTS: Mutex<Vec<Weak<FailureList>>> = Mutex::new(Vec::new());

/// A URL of an identity provider whose latest request has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProviderFailure {
    /// The URL, without secrets.
    pub url: String,
    /// Why the latest request has failed.
    pub reason: String,
    /// The time of the first failure in a row, in milliseconds since 1970.
    pub since_ms: i64,
    latest_ms: i64,
}

/// The failures of one client, by URL.
#[derive(Debug, Default)]
pub(super) struct FailureList(Mutex<BTreeMap<String, ProviderFailure>>);

impl FailureList {
    pub(super) fn record_failure(self: &Arc<Self>, url: &str, reason: &str, now_ms: i64) {
        let mut lists = lock(&LISTS);
        lists.retain(|list| list.strong_count() > 0 && list.as_ptr() != Arc::as_ptr(self));
        lists.push(Arc::downgrade(self));
        drop(lists);
        let shown = redact::setting("url", url).into_owned();
        let mut by_url = lock(&self.0);
        by_url.retain(|_, failure| now_ms - failure.latest_ms < REPORTED_MS);
        let since_ms = by_url.get(url).map(|earlier| earlier.since_ms);
        if since_ms.is_none() {
            tracing::warn!("the identity provider at {shown} fails: {reason}");
        }
        let failure = ProviderFailure {
            url: shown,
            reason: reason.to_owned(),
            since_ms: since_ms.unwrap_or(now_ms),
            latest_ms: now_ms,
        };
        by_url.insert(url.to_owned(), failure);
    }

    pub(super) fn record_success(&self, url: &str) {
        if let Some(failure) = lock(&self.0).remove(url) {
            tracing::info!("the identity provider at {} works again", failure.url);
        }
    }
}

/// The URLs that fail for a client in this process, each once.
pub fn failures(now_ms: i64) -> Vec<ProviderFailure> {
    let lists: Vec<Arc<FailureList>> = lock(&LISTS).iter().filter_map(Weak::upgrade).collect();
    let mut all = Vec::new();
    for list in lists {
        all.extend(lock(&list.0).values().cloned());
    }
    all.retain(|failure| now_ms - failure.latest_ms < REPORTED_MS);
    all.sort_by_key(|failure| (failure.url.clone(), failure.since_ms));
    all.dedup_by(|later, first| later.url == first.url);
    all
}
