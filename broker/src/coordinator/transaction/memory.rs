//! Counts transactional ids and open transactions against the memory limit, and keeps the idle ids in order.

use std::collections::BTreeSet;

use klamm_protocol::Str;

use super::state::Transaction;
use crate::state_memory::{MemoryLedger, MemoryShare, PRODUCER_BYTES, StateCharge, StateUsage, is_service};

/// The memory of a transactional id with its [`IdleId`], apart from its text.
const ID_BYTES: usize = 400;

/// The memory of a topic in an open transaction.
const TOPIC_BYTES: usize = 768;

/// The charges of one coordinator partition. Clones count in the same meters.
#[derive(Clone, Debug, Default)]
pub(crate) struct TransactionMemory {
    ids: StateCharge,
    open: StateCharge,
    /// The ids that can be forgotten. It stays empty if none may be.
    idle_ids: BTreeSet<IdleId>,
    /// Their part of `ids`, in a meter outside the ledger.
    idle: StateCharge,
}

/// An id that can be forgotten. The oldest is the least.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IdleId {
    pub since_ms: i64,
    pub id: Str,
}

impl TransactionMemory {
    pub(crate) fn new(ledger: &MemoryLedger) -> TransactionMemory {
        TransactionMemory {
            ids: ledger.meter_of(MemoryShare::TransactionalIds).new_charge(0),
            open: ledger.meter_of(MemoryShare::OpenTransactions).new_charge(0),
            ..TransactionMemory::default()
        }
    }

    /// Notes a change of an id's state. `None` means that the coordinator does not have the id.
    pub(super) fn on_change(&mut self, id: &Str, before: Option<&Transaction>, after: Option<&Transaction>) {
        let id_bytes = ID_BYTES + id.len();
        self.ids
            .replace_bytes(before.map_or(0, |_| id_bytes), after.map_or(0, |_| id_bytes));
        self.open
            .replace_bytes(before.map_or(0, open_bytes), after.map_or(0, open_bytes));
        // The registry fences its previous writer by a higher epoch of the same producer id, and then leaves its id idle.
        // With a new producer id, both nodes could write.
        if !self.can_forget_ids() || is_service(id) {
            return;
        }
        let idle_id = |transaction: &Transaction| {
            let since_ms = transaction.idle_since_ms()?;
            let id = id.clone();
            Some(IdleId { since_ms, id })
        };
        if let Some(idle_id) = before.and_then(idle_id) {
            let was_idle = self.idle_ids.remove(&idle_id);
            assert!(was_idle, "every change of an id is noted");
            self.idle.replace_bytes(id_bytes, 0);
        }
        if let Some(idle_id) = after.and_then(idle_id) {
            self.idle_ids.insert(idle_id);
            self.idle.replace_bytes(0, id_bytes);
        }
    }

    pub(super) fn first_idle_id(&self) -> Option<&IdleId> {
        self.idle_ids.first()
    }

    /// Whether ids may go before their expiry: there is a memory limit, and no operator has chosen that expiry.
    pub(crate) fn can_forget_ids(&self) -> bool {
        self.ids.meter().can_forget()
    }

    /// Whether the ids of all coordinator partitions exceed their capacity, and some of them are idle.
    pub(crate) fn has_ids_to_forget(&self) -> bool {
        self.idle.meter().used_bytes() > 0 && self.ids.meter().is_full()
    }

    pub(crate) fn ids_fit_in_percent(&self, percent: usize) -> bool {
        self.ids.meter().fits_in_percent(percent, 0)
    }

    pub(crate) fn admits_id(&self, is_service: bool) -> bool {
        self.ids.meter().admits_entry(is_service)
    }

    pub(crate) fn admits_transaction(&self) -> bool {
        !self.open.meter().is_full()
    }

    pub(crate) fn state_usage(&self) -> [StateUsage; 2] {
        let mut ids = self.ids.meter().usage_as("transactional_ids");
        // Idle ids make way for new ones, so a meter that is full of them is no reason for an alarm.
        ids.capacity_bytes = (ids.capacity_bytes).map(|bytes| bytes + self.idle.meter().used_bytes());
        [ids, self.open.meter().usage_as("open_transactions")]
    }
}

/// Includes the producer's entry in each log, which no broker may forget before the transaction ends.
fn open_bytes(transaction: &Transaction) -> usize {
    let topics = transaction.partitions.values().filter(|_| transaction.is_open());
    topics
        .map(|partitions| TOPIC_BYTES + PRODUCER_BYTES * partitions.len())
        .sum()
}
