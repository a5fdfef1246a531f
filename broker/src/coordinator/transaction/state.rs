//! One transactional id: its producer, its state, and the changes from one state to the next.
//! Kafka: `TransactionMetadata`.

use klamm_protocol::stored::transactions::{PartitionsSchema, TransactionLogValue};
use klamm_protocol::{CollectMap, ErrorCode, Str};

use super::interface::PartitionsByTopic;
use crate::ConnectionId;

pub(super) const NO_PRODUCER_ID: i64 = -1;
pub(super) const NO_EPOCH: i16 = -1;

/// From this level of `transaction.version` on, each transaction has its own epoch (KIP-890).
pub(crate) const EPOCH_BUMP: i16 = 2;

/// The state of a transaction. The log uses these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub(super) enum TxnState {
    Empty = 0,
    Ongoing = 1,
    PrepareCommit = 2,
    PrepareAbort = 3,
    CompleteCommit = 4,
    CompleteAbort = 5,
}

impl TxnState {
    const ALL: [TxnState; 6] = [
        TxnState::Empty,
        TxnState::Ongoing,
        TxnState::PrepareCommit,
        TxnState::PrepareAbort,
        TxnState::CompleteCommit,
        TxnState::CompleteAbort,
    ];

    /// The name in Kafka's protocol.
    pub(crate) fn name(self) -> &'static str {
        match self {
            TxnState::Empty => "Empty",
            TxnState::Ongoing => "Ongoing",
            TxnState::PrepareCommit => "PrepareCommit",
            TxnState::PrepareAbort => "PrepareAbort",
            TxnState::CompleteCommit => "CompleteCommit",
            TxnState::CompleteAbort => "CompleteAbort",
        }
    }

    /// Whether Kafka has a state of this name. Two of its states never occur here.
    pub(crate) fn is_name(name: &str) -> bool {
        matches!(name, "Dead" | "PrepareEpochFence") || TxnState::ALL.iter().any(|state| state.name() == name)
    }

    fn from_number(number: i8) -> Option<TxnState> {
        TxnState::ALL.into_iter().find(|state| *state as i8 == number)
    }
}

/// The state of one transactional id: its producer and its current transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Transaction {
    pub producer_id: i64,
    /// The producer id before the current one, which ran out of epochs; -1 for none.
    pub previous_producer_id: i64,
    /// The producer id after the end of this transaction, -1 if it stays the same.
    pub next_producer_id: i64,
    /// -1 before the first InitProducerId is complete.
    pub producer_epoch: i16,
    /// The previous epoch. A client that sends it has missed the response with the current one. Not in the log.
    pub last_epoch: i16,
    pub timeout_ms: i32,
    pub state: TxnState,
    pub partitions: PartitionsByTopic,
    /// A power cut may have lost later records of this id. Partitions may then have records in higher epochs
    /// of the producer, which would be mistaken for records of the next producer.
    pub may_lack_epochs: bool,
    /// Milliseconds since 1970.
    pub updated_ms: i64,
    /// Milliseconds since 1970, -1 for none.
    pub started_ms: i64,
    /// The level of `transaction.version` that its client uses.
    pub version: i16,
    /// The open connection of its producer, if ids may be forgotten for lack of memory. Not in the log.
    pub connection: Option<ConnectionId>,
}

/// What an EndTxn has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EndTxnAction {
    /// Nothing, because the transaction has already ended with this outcome.
    AlreadyEnded,
    /// End the transaction; `empty`: it has no partitions.
    Prepare { empty: bool },
}

impl Transaction {
    /// A transactional id without an epoch.
    pub(crate) fn new(producer_id: i64, timeout_ms: i32, now_ms: i64) -> Transaction {
        Transaction {
            producer_id,
            previous_producer_id: NO_PRODUCER_ID,
            next_producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_EPOCH,
            last_epoch: NO_EPOCH,
            timeout_ms,
            state: TxnState::Empty,
            partitions: PartitionsByTopic::new(),
            may_lack_epochs: false,
            updated_ms: now_ms,
            started_ms: -1,
            version: 0,
            connection: None,
        }
    }

    /// Whether read_committed consumers may still have to wait for its records.
    pub(crate) fn is_open(&self) -> bool {
        matches!(
            self.state,
            TxnState::Ongoing | TxnState::PrepareCommit | TxnState::PrepareAbort
        )
    }

    /// Whether it is decided, and its markers are not all written.
    fn is_prepared(&self) -> bool {
        matches!(self.state, TxnState::PrepareCommit | TxnState::PrepareAbort)
    }

    /// Whether it commits or aborts, once that is decided.
    pub(crate) fn decision(&self) -> Option<bool> {
        match self.state {
            TxnState::PrepareCommit | TxnState::CompleteCommit => Some(true),
            TxnState::PrepareAbort | TxnState::CompleteAbort => Some(false),
            _ => None,
        }
    }

    /// Producer id and epoch of the transaction's records. The decision may have raised the epoch. If it has
    /// not, the next transaction has the same epoch, so the records of an ended one cannot be told apart from
    /// it.
    pub(crate) fn records(&self) -> Option<(i64, i16)> {
        let is_raised = self.state != TxnState::Ongoing && self.version >= EPOCH_BUMP;
        let epoch = self.producer_epoch - i16::from(is_raised);
        let is_known = self.is_open() || (is_raised && self.state != TxnState::Empty && epoch >= 0);
        is_known.then_some((self.producer_id, epoch))
    }

    /// Whether the next epoch would be the last one, which is reserved for markers.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.producer_epoch >= i16::MAX - 1
    }

    /// Gives the id to a producer that starts. `expected` is the producer id and epoch that the producer has.
    ///
    /// # Errors
    /// PRODUCER_FENCED: a newer producer has the id. COORDINATOR_LOAD_IN_PROGRESS: no producer id is available.
    pub(crate) fn init(
        &mut self,
        expected: Option<(i64, i16)>,
        timeout_ms: i32,
        now_ms: i64,
        new_id: impl FnOnce() -> Option<i64>,
    ) -> Result<(), ErrorCode> {
        debug_assert!(
            !self.is_open(),
            "a producer starts only after the markers of the one before"
        );
        let expected_epoch = expected.map(|(_, epoch)| epoch);
        let needs_id = self.is_exhausted() || self.may_lack_epochs;
        if needs_id && expected_epoch.is_none_or(|epoch| epoch == self.producer_epoch) {
            let new_id = new_id().ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?;
            self.previous_producer_id = self.producer_id;
            self.producer_id = new_id;
            self.last_epoch = expected_epoch.map_or(NO_EPOCH, |_| self.producer_epoch);
            self.producer_epoch = 0;
            self.may_lack_epochs = false;
        } else {
            match expected_epoch {
                None => {
                    self.producer_epoch += 1;
                    self.last_epoch = NO_EPOCH;
                }
                Some(epoch) if self.producer_epoch == NO_EPOCH || epoch == self.producer_epoch => {
                    self.last_epoch = self.producer_epoch;
                    self.producer_epoch += 1;
                }
                // A retry, because the client missed the response.
                Some(epoch) if epoch == self.last_epoch => {}
                Some(_) => return Err(ErrorCode::PRODUCER_FENCED),
            }
        }
        self.state = TxnState::Empty;
        self.timeout_ms = timeout_ms;
        self.partitions.clear();
        self.started_ms = -1;
        self.updated_ms = now_ms;
        Ok(())
    }

    /// Whether a producer with this id and epoch may continue as the current one.
    pub(crate) fn is_expected(&self, expected: Option<(i64, i16)>) -> bool {
        expected.is_none_or(|(id, epoch)| {
            // The producer may have missed the response with its new id.
            let is_retry = (self.state, self.producer_epoch, self.last_epoch) == (TxnState::Empty, 0, epoch);
            self.producer_epoch == NO_EPOCH
                || id == self.producer_id
                || (id == self.previous_producer_id && (is_retry || epoch >= i16::MAX - 1))
        })
    }

    /// Whether this producer may add partitions.
    ///
    /// # Errors
    /// INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED, CONCURRENT_TRANSACTIONS.
    pub(crate) fn check_producer(&self, producer_id: i64, producer_epoch: i16) -> Result<(), ErrorCode> {
        if self.producer_id != producer_id {
            Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING)
        } else if self.producer_epoch != producer_epoch || producer_epoch == i16::MAX {
            Err(ErrorCode::PRODUCER_FENCED)
        } else if matches!(self.state, TxnState::PrepareCommit | TxnState::PrepareAbort) {
            Err(ErrorCode::CONCURRENT_TRANSACTIONS)
        } else {
            Ok(())
        }
    }

    /// Whether all of these partitions are in the transaction.
    pub(crate) fn contains_all(&self, partitions: &PartitionsByTopic) -> bool {
        self.state == TxnState::Ongoing && self.missing(partitions).is_empty()
    }

    /// The partitions that are not in the transaction.
    pub(crate) fn missing(&self, partitions: &PartitionsByTopic) -> PartitionsByTopic {
        let mut missing = PartitionsByTopic::new();
        for (topic, indexes) in partitions {
            let existing = self.partitions.get(topic);
            let of_topic = indexes.iter().copied();
            let rest: std::collections::BTreeSet<i32> = of_topic
                .filter(|index| existing.is_none_or(|existing| !existing.contains(index)))
                .collect();
            if !rest.is_empty() {
                missing.insert(topic.clone(), rest);
            }
        }
        missing
    }

    /// Adds partitions. The first ones begin the transaction.
    pub(crate) fn add(&mut self, partitions: &PartitionsByTopic, version: i16, now_ms: i64) {
        debug_assert!(
            !self.is_prepared(),
            "a decided transaction gets no further partitions"
        );
        if self.state != TxnState::Ongoing {
            self.started_ms = now_ms;
            self.state = TxnState::Ongoing;
        }
        for (topic, indexes) in partitions {
            self.partitions
                .entry(topic.detached())
                .or_default()
                .extend(indexes);
        }
        self.version = version;
        self.updated_ms = now_ms;
    }

    /// Checks a client's EndTxn, and returns what it has to do.
    ///
    /// # Errors
    /// INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED, CONCURRENT_TRANSACTIONS, INVALID_TXN_STATE.
    pub(crate) fn check_end(
        &self,
        producer_id: i64,
        producer_epoch: i16,
        commit: bool,
        version: i16,
    ) -> Result<EndTxnAction, ErrorCode> {
        if version < EPOCH_BUMP {
            return self.check_old_end(producer_id, producer_epoch, commit);
        }
        // The client missed the new id or epoch in the response to its latest EndTxn.
        let missed_id = self.previous_producer_id == producer_id
            && producer_epoch == i16::MAX - 1
            && self.producer_epoch == 0;
        let missed_epoch = producer_epoch.checked_add(1) == Some(self.producer_epoch);
        let is_retry = missed_id || missed_epoch;
        if self.producer_id != producer_id && !missed_id {
            return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
        }
        let is_current = producer_epoch == self.producer_epoch;
        let is_known = match self.state {
            TxnState::Empty | TxnState::Ongoing => is_current,
            // The producer ends its next transaction, but the markers of the last one are not all written.
            TxnState::PrepareCommit | TxnState::PrepareAbort if is_current => {
                return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
            }
            TxnState::PrepareCommit | TxnState::PrepareAbort => missed_epoch,
            TxnState::CompleteCommit | TxnState::CompleteAbort => is_retry || is_current,
        };
        if !is_known {
            return Err(ErrorCode::PRODUCER_FENCED);
        }
        match (self.state, commit) {
            (TxnState::Ongoing, _) => Ok(EndTxnAction::Prepare { empty: false }),
            (TxnState::CompleteCommit, true) | (TxnState::CompleteAbort, false) if is_retry => {
                Ok(EndTxnAction::AlreadyEnded)
            }
            (TxnState::CompleteCommit, false) if is_retry => Err(ErrorCode::INVALID_TXN_STATE),
            // A transaction without records. It is ended all the same, so that a late record cannot begin it.
            (TxnState::Empty | TxnState::CompleteCommit | TxnState::CompleteAbort, false) => {
                Ok(EndTxnAction::Prepare { empty: true })
            }
            (TxnState::PrepareCommit, true) | (TxnState::PrepareAbort, false) => {
                Err(ErrorCode::CONCURRENT_TRANSACTIONS)
            }
            _ => Err(ErrorCode::INVALID_TXN_STATE),
        }
    }

    fn check_old_end(
        &self,
        producer_id: i64,
        producer_epoch: i16,
        commit: bool,
    ) -> Result<EndTxnAction, ErrorCode> {
        if self.producer_id != producer_id {
            return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
        }
        if self.producer_epoch != producer_epoch {
            return Err(ErrorCode::PRODUCER_FENCED);
        }
        match (self.state, commit) {
            (TxnState::Ongoing, _) => Ok(EndTxnAction::Prepare { empty: false }),
            (TxnState::CompleteCommit, true) | (TxnState::CompleteAbort, false) => {
                Ok(EndTxnAction::AlreadyEnded)
            }
            (TxnState::PrepareCommit, true) | (TxnState::PrepareAbort, false) => {
                Err(ErrorCode::CONCURRENT_TRANSACTIONS)
            }
            _ => Err(ErrorCode::INVALID_TXN_STATE),
        }
    }

    /// Decides the transaction. From version 2 on, the markers have a higher epoch: it fences records of this
    /// transaction that arrive late.
    pub(crate) fn prepare(
        &mut self,
        commit: bool,
        version: i16,
        empty: bool,
        now_ms: i64,
        new_id: impl FnOnce() -> Option<i64>,
    ) {
        // Some partitions may have the markers of the first decision already.
        assert!(!self.is_prepared(), "a transaction is decided once");
        if version >= EPOCH_BUMP {
            self.next_producer_id = if self.is_exhausted() {
                // Without a new id, the epoch becomes the last one, and the next InitProducerId assigns a new id.
                new_id().unwrap_or(NO_PRODUCER_ID)
            } else {
                NO_PRODUCER_ID
            };
            self.last_epoch = self.producer_epoch;
            self.producer_epoch = self.producer_epoch.saturating_add(1);
        }
        if empty {
            self.started_ms = now_ms;
        }
        self.state = if commit {
            TxnState::PrepareCommit
        } else {
            TxnState::PrepareAbort
        };
        self.version = version;
        self.updated_ms = now_ms;
    }

    /// Moves to the Complete state after all markers are written.
    pub(crate) fn complete(&mut self, now_ms: i64) {
        debug_assert!(
            self.is_prepared(),
            "a transaction is decided before it is complete"
        );
        self.state = match self.state {
            TxnState::PrepareCommit => TxnState::CompleteCommit,
            _ => TxnState::CompleteAbort,
        };
        if self.next_producer_id != NO_PRODUCER_ID {
            self.previous_producer_id = self.producer_id;
            self.producer_id = self.next_producer_id;
            self.producer_epoch = 0;
            self.next_producer_id = NO_PRODUCER_ID;
        }
        self.partitions.clear();
        self.updated_ms = now_ms;
    }

    /// The producer id and epoch that the client has after the transaction.
    pub(crate) fn next_producer(&self) -> (i64, i16) {
        if self.next_producer_id == NO_PRODUCER_ID {
            (self.producer_id, self.producer_epoch)
        } else {
            (self.next_producer_id, 0)
        }
    }

    /// The state in a record of the log; `None` if it is unknown.
    pub(crate) fn from_record(value: TransactionLogValue) -> Option<Transaction> {
        let topics = value.transaction_partitions.into_iter().flatten();
        Some(Transaction {
            producer_id: value.producer_id,
            previous_producer_id: value.previous_producer_id,
            next_producer_id: value.next_producer_id,
            producer_epoch: value.producer_epoch,
            last_epoch: NO_EPOCH,
            timeout_ms: value.transaction_timeout_ms,
            state: TxnState::from_number(value.transaction_status)?,
            partitions: topics
                .map(|topic| (topic.topic, topic.partition_ids.into_iter().collect()))
                .collect_map(),
            may_lack_epochs: value.may_lack_epochs,
            updated_ms: value.transaction_last_update_timestamp_ms,
            started_ms: value.transaction_start_timestamp_ms,
            version: value.client_transaction_version,
            connection: None,
        })
    }

    /// The record for this state.
    pub(crate) fn to_record(&self) -> TransactionLogValue {
        let topics = self.partitions.iter().map(|(topic, indexes)| PartitionsSchema {
            topic: topic.clone(),
            partition_ids: indexes.iter().copied().collect(),
        });
        // As in Kafka, null if there can be no partitions.
        let partitions = (self.state != TxnState::Empty).then(|| topics.collect());
        TransactionLogValue {
            producer_id: self.producer_id,
            previous_producer_id: self.previous_producer_id,
            next_producer_id: self.next_producer_id,
            producer_epoch: self.producer_epoch,
            transaction_timeout_ms: self.timeout_ms,
            transaction_status: self.state as i8,
            transaction_partitions: partitions,
            transaction_last_update_timestamp_ms: self.updated_ms,
            transaction_start_timestamp_ms: self.started_ms,
            client_transaction_version: self.version,
            may_lack_epochs: self.may_lack_epochs,
            ..TransactionLogValue::default()
        }
    }

    /// Whether it has not been used for `expiration_ms` and may be deleted.
    pub(crate) fn is_expired(&self, now_ms: i64, expiration_ms: i64) -> bool {
        let idle = matches!(
            self.state,
            TxnState::Empty | TxnState::CompleteCommit | TxnState::CompleteAbort
        );
        idle && self.updated_ms.saturating_add(expiration_ms) <= now_ms
    }

    /// Since when the id could be forgotten; `None` while it is in use. An id with a transaction goes later: a client may
    /// repeat its EndTxn for as long as the transaction could have stayed open, and Flink does so when it recovers.
    pub(crate) fn idle_since_ms(&self) -> Option<i64> {
        // Flink's default timeout. With less for other producers, Flink's dead ids would outlast their live ones.
        const REPEATED_MS_MIN: i64 = 3_600_000;
        let repeated_ms = match self.state {
            TxnState::CompleteCommit | TxnState::CompleteAbort => {
                i64::from(self.timeout_ms).max(REPEATED_MS_MIN)
            }
            _ => 0,
        };
        (!self.is_open() && self.connection.is_none()).then(|| self.updated_ms.saturating_add(repeated_ms))
    }

    /// Whether a transaction of the id has ended less than `most_ms` ago.
    pub(crate) fn has_ended_within(&self, most_ms: u64, now_ms: i64) -> bool {
        matches!(self.state, TxnState::CompleteCommit | TxnState::CompleteAbort)
            && now_ms.abs_diff(self.updated_ms) < most_ms
    }

    /// Whether it has been open for longer than its producer's timeout.
    pub(crate) fn is_timed_out(&self, now_ms: i64) -> bool {
        self.state == TxnState::Ongoing && self.started_ms.saturating_add(i64::from(self.timeout_ms)) < now_ms
    }
}

/// The partitions, as DescribeTransactions returns them.
pub(super) fn topics_of(
    partitions: &PartitionsByTopic,
) -> Vec<klamm_protocol::messages::describe_transactions::TopicData> {
    let topics = partitions.iter().map(|(topic, indexes): (&Str, _)| {
        klamm_protocol::messages::describe_transactions::TopicData {
            topic: topic.clone(),
            partitions: indexes.iter().copied().collect(),
        }
    });
    topics.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_that_ends_the_next_transaction_early_is_not_fenced() {
        let mut transaction = Transaction::new(7, 1_000, 0);
        transaction.producer_epoch = 0;
        transaction.state = TxnState::Ongoing;
        transaction.prepare(true, EPOCH_BUMP, false, 0, || None);
        let (id, epoch) = transaction.next_producer();
        let ended = |transaction: &Transaction| transaction.check_end(id, epoch, false, EPOCH_BUMP).err();
        assert_eq!(ended(&transaction), Some(ErrorCode::CONCURRENT_TRANSACTIONS));
        transaction.complete(0);
        assert_eq!(ended(&transaction), None);
    }
}
