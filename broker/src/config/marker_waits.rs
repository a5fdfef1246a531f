//! How a new transaction waits for the markers of the previous one.

use super::Values;

#[derive(Clone, Copy, Debug)]
pub(crate) struct MarkerWaitConfig {
    /// A leader's pause before it asks a coordinator again.
    pub backoff_ms: u64,
    /// After this time, the producer gets CONCURRENT_TRANSACTIONS.
    pub timeout_ms: u64,
}

impl MarkerWaitConfig {
    pub fn read(values: &Values) -> MarkerWaitConfig {
        MarkerWaitConfig {
            backoff_ms: values.span("add.partitions.to.txn.retry.backoff.ms"),
            timeout_ms: values.span("add.partitions.to.txn.retry.backoff.max.ms"),
        }
    }
}
