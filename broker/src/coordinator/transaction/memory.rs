//! Counts transactional ids and open transactions against their shares of the memory limit.

use super::state::Transaction;
use crate::state_memory::{MemoryLimit, MemoryShare, PRODUCER_BYTES, StateCharge, StateUsage};

/// The memory of a transactional id, apart from its text.
const ID_BYTES: usize = 320;

/// The memory of a topic in an open transaction.
const TOPIC_BYTES: usize = 768;

/// The charges of one coordinator partition. Clones count in the same meters.
#[derive(Clone, Debug, Default)]
pub(crate) struct TransactionMemory {
    ids: StateCharge,
    open: StateCharge,
}

impl TransactionMemory {
    pub fn new(limit: MemoryLimit) -> TransactionMemory {
        TransactionMemory {
            ids: limit.new_meter(MemoryShare::TransactionalIds).new_charge(0),
            open: limit.new_meter(MemoryShare::OpenTransactions).new_charge(0),
        }
    }

    /// Notes a change of an id's state. `None` means that the coordinator does not have the id.
    pub(super) fn on_change(&mut self, id: &str, before: Option<&Transaction>, after: Option<&Transaction>) {
        let id_bytes = ID_BYTES + id.len();
        self.ids
            .replace_bytes(before.map_or(0, |_| id_bytes), after.map_or(0, |_| id_bytes));
        self.open
            .replace_bytes(before.map_or(0, open_bytes), after.map_or(0, open_bytes));
    }

    pub fn admits_id(&self, is_service: bool) -> bool {
        self.ids.meter().admits_entry(is_service)
    }

    pub fn admits_transaction(&self) -> bool {
        !self.open.meter().is_full()
    }

    pub fn state_usage(&self) -> [StateUsage; 2] {
        [
            self.ids.meter().usage_as("transactional_ids"),
            self.open.meter().usage_as("open_transactions"),
        ]
    }
}

/// Includes the producer's entry in each log, which no broker may forget before the transaction ends.
fn open_bytes(transaction: &Transaction) -> usize {
    let topics = transaction.partitions.values().filter(|_| transaction.is_open());
    topics
        .map(|partitions| TOPIC_BYTES + PRODUCER_BYTES * partitions.len())
        .sum()
}
