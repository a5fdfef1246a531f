//! The counts of all proxies in this process. The HTTP server counts their responses.

use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) static WRITTEN_RECORDS: Counter = Counter::new();
pub(crate) static FAILED_RECORDS: Counter = Counter::new();
pub(crate) static DELIVERED_RECORDS: Counter = Counter::new();
pub(crate) static CREATED_INSTANCES: Counter = Counter::new();
pub(crate) static ENDED_INSTANCES: Counter = Counter::new();

pub(crate) struct Counter(AtomicU64);

impl Counter {
    const fn new() -> Counter {
        Counter(AtomicU64::new(0))
    }

    pub(crate) fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// What the proxies of this process have done.
#[derive(Clone, Copy, Debug)]
pub struct ProxyMetrics {
    /// Records that the brokers have acknowledged.
    pub written_records: u64,
    /// Records that have failed within a response with the status 200.
    pub failed_records: u64,
    /// Records that clients have read.
    pub delivered_records: u64,
    /// Consumer instances that exist.
    pub instances: u64,
}

/// The present counts.
pub fn metrics() -> ProxyMetrics {
    ProxyMetrics {
        written_records: WRITTEN_RECORDS.get(),
        failed_records: FAILED_RECORDS.get(),
        delivered_records: DELIVERED_RECORDS.get(),
        instances: CREATED_INSTANCES.get().saturating_sub(ENDED_INSTANCES.get()),
    }
}
