//! The settings that the transaction coordinator reads.

use super::memory::TransactionMemory;
use crate::config::BrokerConfig;

/// Settings of the transaction coordinator, each with its name in Kafka.
#[derive(Clone, Debug)]
pub(crate) struct TransactionsConfig {
    /// Partitions of `__transaction_state`. `transaction.state.log.num.partitions`.
    pub partitions: i32,
    /// The longest timeout that a producer may set. `transaction.max.timeout.ms`.
    pub timeout_max_ms: i32,
    /// How long a new transaction waits for the previous one's markers. `add.partitions.to.txn.retry.backoff.max.ms`.
    pub marker_wait_ms: u64,
    /// How often to look for transactions that have timed out.
    /// `transaction.abort.timed.out.transaction.cleanup.interval.ms`.
    pub time_out_interval_ms: u64,
    /// How long an unused transactional id is kept. `transactional.id.expiration.ms`.
    pub id_expiration_ms: i64,
    /// How often to look for expired ids. `transaction.remove.expired.transaction.cleanup.interval.ms`.
    pub expire_interval_ms: u64,
    /// The largest batch that `__transaction_state` accepts (its `max.message.bytes`).
    pub batch_bytes_max: usize,
    /// Empty charges, which each coordinator partition clones.
    pub memory: TransactionMemory,
}

impl From<&BrokerConfig> for TransactionsConfig {
    fn from(broker: &BrokerConfig) -> TransactionsConfig {
        let transactions = &broker.transactions;
        TransactionsConfig {
            partitions: transactions.topic_num_partitions,
            timeout_max_ms: transactions.max_timeout_ms,
            marker_wait_ms: broker.transactions.marker_timeout_ms,
            time_out_interval_ms: transactions.time_out_interval_ms,
            id_expiration_ms: transactions.id_expiration_ms,
            expire_interval_ms: transactions.expire_interval_ms,
            batch_bytes_max: broker.topic_defaults.max_message_bytes as usize,
            memory: TransactionMemory::default(),
        }
    }
}
