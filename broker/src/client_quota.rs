//! Charges clients' quotas. A client beyond a quota still gets its response at once, with the time that it has to wait,
//! and its connection is not read for that long (KIP-219).
//!
//! The rules and the arithmetic are in `klamm_security::quota`. Clients without a quota are not measured.

use std::collections::BTreeMap;

use klamm_security::quota::{QuotaKey, QuotaLedger, QuotaLimit, QuotaTable};

use crate::base::leaf_mutex::LeafMutex;
use crate::config::QuotaBursts;
use crate::connection::Caller;

/// The longest wait for a request beyond `request_percentage` (Kafka: one window).
const REQUEST_WAIT_MS_MAX: u64 = 1000;

/// The longest wait for any other quota. A client waits for the whole time in the response, even after the
/// quota was raised or removed, so a mistyped quota would stop it for days. What it has used beyond the quota
/// still counts afterwards.
const WAIT_MS_MAX: u64 = 300_000;

/// How often clients were throttled, and for how long in total.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ThrottleStats {
    /// How often.
    pub count: u64,
    /// For how many milliseconds.
    pub wait_ms: u64,
}

/// What the clients of this broker have used, in all its shards.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    ledger: QuotaLedger,
    throttled: BTreeMap<QuotaKey, ThrottleStats>,
}

impl Quotas {
    /// How often clients were throttled, by quota.
    pub(crate) fn throttled(&self) -> &BTreeMap<QuotaKey, ThrottleStats> {
        &self.throttled
    }
}

/// The quotas of one client at one moment.
pub(crate) struct ClientQuotas<'a> {
    pub quotas: &'a LeafMutex<Quotas>,
    pub table: &'a QuotaTable,
    pub bursts: QuotaBursts,
    pub now_ms: u64,
    pub caller: &'a Caller,
}

impl ClientQuotas<'_> {
    /// The client's limit. The broker's own process has none.
    fn limit(&self, key: QuotaKey) -> Option<QuotaLimit> {
        if !self.table.has(key) {
            return None;
        }
        let identity = &self.caller.connection.identity;
        if identity.is_ourselves() {
            return None;
        }
        let client_id = self.caller.client_id.as_deref().unwrap_or_default();
        self.table.limit(key, identity.name(), client_id)
    }

    /// Most bytes that one response should have, so that clients with a common quota take turns.
    pub(crate) fn portion(&self, key: QuotaKey) -> usize {
        let portion = self
            .limit(key)
            .map(|limit| limit.value * self.bursts.seconds(key));
        // Even a quota of a few bytes lets one batch at a time through.
        portion.map_or(usize::MAX, |portion| portion.max(1.0) as usize)
    }

    /// How long the client has to wait for what it used earlier, in milliseconds.
    pub(crate) fn wait_ms(&self, key: QuotaKey) -> u64 {
        let Some(limit) = self.limit(key) else {
            return 0;
        };
        let at_once = self.bursts.seconds(key);
        let wait_ms = self
            .quotas
            .lock()
            .ledger
            .wait_ms(key, &limit, self.now_ms, at_once);
        self.note(key, wait_ms)
    }

    /// Notes that the client used `amount`. Returns how long it has to wait now, in milliseconds.
    pub(crate) fn charge(&self, key: QuotaKey, amount: f64) -> u64 {
        let wait_ms = self.add(key, amount);
        self.note(key, wait_ms)
    }

    /// The same, for a client that is not throttled now.
    pub(crate) fn add(&self, key: QuotaKey, amount: f64) -> u64 {
        if amount <= 0.0 {
            return 0;
        }
        let Some(limit) = self.limit(key) else {
            return 0;
        };
        let at_once = self.bursts.seconds(key);
        let ledger = &mut self.quotas.lock().ledger;
        ledger.charge(key, limit, amount, self.now_ms, at_once)
    }

    fn note(&self, key: QuotaKey, wait_ms: u64) -> u64 {
        if wait_ms == 0 {
            return 0;
        }
        let wait_ms = match key {
            QuotaKey::Request => wait_ms.min(REQUEST_WAIT_MS_MAX),
            _ => wait_ms.min(WAIT_MS_MAX),
        };
        let mut quotas = self.quotas.lock();
        let throttled = quotas.throttled.entry(key).or_default();
        throttled.count += 1;
        throttled.wait_ms = throttled.wait_ms.saturating_add(wait_ms);
        wait_ms
    }
}
