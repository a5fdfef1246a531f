//! One coordinator partition's part in [forgetting idle ids](super::super::id_eviction).

use klamm_protocol::{ErrorCode, Str};

use super::TransactionPartition;
use crate::base::limits::PRODUCER_RETRY_MS;
use crate::coordinator::transaction::records;
use crate::coordinator::transaction::state::Transaction;
use crate::{ConnectionId, Now};

/// The stored expiry of the forgotten ids is this much too late, so that its record is rarely written.
const EXPIRY_SLACK_MS: i64 = 3_600_000;

impl TransactionPartition {
    pub(crate) fn hold_id(&mut self, connection: ConnectionId, id: &Str) {
        self.set_connection(id, Some(connection), |held_by| held_by != Some(connection));
    }

    /// Lets an id become idle, unless a newer producer holds it.
    pub(crate) fn release_id(&mut self, connection: ConnectionId, id: &Str) {
        self.set_connection(id, None, |held_by| held_by == Some(connection));
    }

    fn set_connection(
        &mut self,
        id: &Str,
        connection: Option<ConnectionId>,
        replaces: impl FnOnce(Option<ConnectionId>) -> bool,
    ) {
        if let Some(transaction) = self.transactions.get(id)
            && replaces(transaction.connection)
        {
            let changed = Transaction {
                connection,
                ..transaction.clone()
            };
            self.set_transaction(id.clone(), changed);
        }
    }

    /// The earliest [`Transaction::idle_since_ms`] of its ids; `None` if that id's producer may still repeat a request of
    /// its last transaction.
    pub(crate) fn first_idle_ms(&self, now: Now) -> Option<i64> {
        let idle = self.memory.first_idle_id()?;
        let transaction = self.transactions.get(&idle.id)?;
        (!transaction.has_ended_within(PRODUCER_RETRY_MS, now.unix_ms)).then_some(idle.since_ms)
    }

    /// Deletes the id that has been idle longest, as its expiry would. Returns when it was last used.
    pub(crate) fn forget_first_idle_id(&mut self, now: Now) -> Option<i64> {
        let id = self.memory.first_idle_id()?.id.clone();
        let transaction = self.transactions.remove(&id).expect("every idle id has a state");
        assert!(!transaction.is_open(), "an open transaction is never forgotten");
        self.memory.on_change(&id, Some(&transaction), None);
        let expiry_ms = transaction
            .updated_ms
            .saturating_add(self.config.id_expiration_ms);
        if expiry_ms > self.forgotten_until_ms {
            self.forgotten_until_ms = expiry_ms.saturating_add(EXPIRY_SLACK_MS);
            self.outbox
                .record(records::forgotten_record(now.unix_ms, self.forgotten_until_ms));
        }
        self.outbox
            .record_or_fail(records::record(now.unix_ms, &id, None));
        Some(transaction.updated_ms)
    }

    /// The error for a commit that has failed, while Kafka would still know ids that were forgotten here.
    ///
    /// Flink repeats the commits of its last checkpoint whenever it recovers. On INVALID_PRODUCER_ID_MAPPING it recovers
    /// again, without end. On PRODUCER_FENCED it logs an error and goes on. That is also Kafka's response if the
    /// transaction has timed out, or its id has another producer. Success would be wrong, as the outcome is unknown.
    pub(super) fn commit_error(&self, now: Now, error: ErrorCode) -> ErrorCode {
        match error {
            ErrorCode::INVALID_PRODUCER_ID_MAPPING if now.unix_ms < self.forgotten_until_ms => {
                ErrorCode::PRODUCER_FENCED
            }
            error => error,
        }
    }
}
