//! One partition of `__transaction_state` as a state machine: its transactional ids, and the requests for them.

mod additions;
mod idle_ids;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use additions::HeldAdditions;
pub(super) use additions::PartitionAddition;
use klamm_protocol::messages::describe_transactions::TransactionState;
use klamm_protocol::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use klamm_protocol::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use klamm_protocol::messages::list_transactions::{
    ListTransactionsRequest, TransactionState as ListedTransaction,
};
use klamm_protocol::record::Batch;
use klamm_protocol::{ErrorCode, Str};
use klamm_storage::ProducerState;
use klamm_storage::bug::PlantedBug;

use super::super::outbox::Outbox;
use super::super::partitions::{CoordinatorPartition, LoadError, LoadedLog, replay_records};
use super::config::TransactionsConfig;
use super::interface::{
    PartitionsByTopic, ProducerIdSource, TransactionCaller, TransactionMarkers, TransactionOutcome,
    TransactionReply, TransactionResponse, TransactionResponsePart, end_txn_error, no_producer_id,
};
use super::memory::TransactionMemory;
use super::outcome_query::{OutcomeQuery, code_of};
use super::records;
use super::state::{EPOCH_BUMP, EndTxnAction, NO_PRODUCER_ID, Transaction, TxnState, topics_of};
use crate::Now;
use crate::base::deadlines::earliest;
use crate::base::write_pacing::WriteAllowance;

/// The first version of EndTxn that uses level 2 of `transaction.version`.
const END_TXN_BUMPS_SINCE: i16 = 5;

/// A coordinator partition of the transaction coordinator: the transactional ids that one partition of
/// `__transaction_state` stores.
#[derive(Debug)]
pub(crate) struct TransactionPartition {
    config: Arc<TransactionsConfig>,
    pub(super) transactions: BTreeMap<Str, Transaction>,
    memory: TransactionMemory,
    outbox: Outbox<TransactionReply>,
    held: HeldAdditions,
    coordinator_epoch: i32,
    /// The transactions that the log had when it was loaded, by producer id and the epoch of their records.
    open_at_load: BTreeMap<(i64, i16), LoggedState>,
    /// The outcomes of the last transactions in the log, oldest first. Used only during a load.
    decisions: VecDeque<((i64, i16), bool)>,
    /// The topics that transactions in the log have written to. Used only during a load.
    logged_topics: BTreeSet<Str>,
    /// When to look for transactions that have timed out, and for expired ids.
    time_out_ms: u64,
    expire_ms: u64,
    /// Paces the rewrites of large transactions.
    rewrites: WriteAllowance,
    /// By when the ids that were forgotten for lack of memory would have expired, in milliseconds since 1970.
    forgotten_until_ms: i64,
}

/// Each addition of partitions rewrites the whole transaction. A rewrite is not throttled up to this multiple of the
/// added bytes.
const REWRITE_TIMES_ADDED: usize = 16;

/// The maximum number of ended transactions that a coordinator partition remembers from its log. A power failure only
/// loses the markers of the last seconds.
const DECISIONS_MAX: usize = 10_000;

/// The state of a transaction according to the coordinator's log.
#[derive(Clone, Debug)]
enum LoggedState {
    /// `commit`: how it is about to end, if that is decided.
    Open {
        partitions: PartitionsByTopic,
        commit: Option<bool>,
    },
    Ended {
        commit: bool,
    },
}

impl LoggedState {
    /// The transaction's outcome for a partition in whose log it is open. If the transaction has that partition, a
    /// marker will still come. If not, the result is its decision, or `PartitionLost` while it has none.
    fn outcome_in(&self, topic: &str, partition: i32) -> TransactionOutcome {
        match self {
            LoggedState::Open { partitions, .. }
                if partitions
                    .get(topic)
                    .is_some_and(|indexes| indexes.contains(&partition)) =>
            {
                TransactionOutcome::Pending
            }
            LoggedState::Open { commit: None, .. } => TransactionOutcome::PartitionLost,
            LoggedState::Open {
                commit: Some(commit), ..
            }
            | LoggedState::Ended { commit } => TransactionOutcome::Ended { commit: *commit },
        }
    }

    fn of(transaction: &Transaction) -> LoggedState {
        let commit = transaction.decision();
        match (transaction.is_open(), commit) {
            (false, Some(commit)) => LoggedState::Ended { commit },
            _ => LoggedState::Open {
                partitions: transaction.partitions.clone(),
                commit,
            },
        }
    }
}

impl TransactionPartition {
    /// Creates a coordinator partition that is not loaded yet.
    pub(crate) fn new(config: Arc<TransactionsConfig>) -> TransactionPartition {
        TransactionPartition {
            memory: config.memory.clone(),
            config,
            transactions: BTreeMap::new(),
            outbox: Outbox::default(),
            held: HeldAdditions::default(),
            coordinator_epoch: -1,
            open_at_load: BTreeMap::new(),
            decisions: VecDeque::new(),
            logged_topics: BTreeSet::new(),
            time_out_ms: u64::MAX,
            expire_ms: u64::MAX,
            rewrites: WriteAllowance::default(),
            forgotten_until_ms: i64::MIN,
        }
    }

    fn respond(&mut self, to: TransactionCaller, response: TransactionResponse) {
        self.outbox.reply(TransactionReply::Whole(to, response));
    }

    /// Changes the state of an id, and writes its record.
    ///
    /// # Errors
    /// UNKNOWN_SERVER_ERROR: the record cannot be encoded, or does not fit into a batch. Then nothing changes.
    fn store(&mut self, id: &Str, changed: Transaction, now: Now) -> Result<(), ErrorCode> {
        let record = records::record(now.unix_ms, id, Some(&changed.to_record()));
        let record = record.map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)?;
        if !record.fits(self.config.batch_bytes_max) {
            tracing::warn!(transactional_id = %&**id, bytes = record.size(), "too large to be stored");
            return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        }
        self.outbox.record(record);
        self.set_transaction(id.detached(), changed);
        Ok(())
    }

    fn set_transaction(&mut self, id: Str, transaction: Transaction) {
        let (stored_id, before) = self.transactions.get_key_value(&id).unzip();
        self.memory
            .on_change(stored_id.unwrap_or(&id), before, Some(&transaction));
        self.transactions.insert(id, transaction);
    }

    /// Writes a record that changes nothing, so that the next response waits for a commit. A coordinator that was
    /// replaced cannot commit. Without this, it could mistake a new request for a retry, if the client keeps one epoch
    /// for all its transactions:
    ///
    /// 1. Transaction 1 is committed here. Another broker takes over, and this one does not learn of it.
    /// 2. The client runs transaction 2 with the other broker, and sends its EndTxn here.
    /// 3. This coordinator responds "committed". The other broker aborts transaction 2 after its timeout.
    fn prove_leadership(&mut self, now: Now) {
        // The tombstone of the empty id, which no producer can have.
        self.outbox
            .prove_leadership(records::record(now.unix_ms, &Str::default(), None));
    }

    /// Makes an error response wait for a write, unless the client would just retry it. A coordinator that was replaced
    /// does not know the producer's latest epoch or transaction, and its error would be fatal for the producer.
    fn confirm_refusal(&mut self, now: Now, error: ErrorCode) -> ErrorCode {
        if !matches!(
            error,
            ErrorCode::CONCURRENT_TRANSACTIONS | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
        ) {
            self.prove_leadership(now);
        }
        error
    }

    /// Handles an InitProducerId whose settings are valid. `admitted` says whether there is memory for its id. Returns
    /// whether it has succeeded.
    pub(super) fn init(
        &mut self,
        now: Now,
        to: TransactionCaller,
        request: InitProducerIdRequest,
        admitted: Result<(), ErrorCode>,
        ids: &mut dyn ProducerIdSource,
    ) -> bool {
        let id = request.transactional_id.clone().unwrap_or_default();
        let response = match admitted.and_then(|()| self.try_init(now, &id, &request, ids)) {
            Ok((producer_id, producer_epoch)) => InitProducerIdResponse {
                producer_id,
                producer_epoch,
                ..InitProducerIdResponse::default()
            },
            Err(error) => no_producer_id(self.confirm_refusal(now, error)),
        };
        let has_succeeded = response.error_code.is_none();
        self.respond(to, TransactionResponse::InitProducerId(response));
        has_succeeded
    }

    fn try_init(
        &mut self,
        now: Now,
        id: &Str,
        request: &InitProducerIdRequest,
        ids: &mut dyn ProducerIdSource,
    ) -> Result<(i64, i16), ErrorCode> {
        let expected =
            (request.producer_id != NO_PRODUCER_ID).then_some((request.producer_id, request.producer_epoch));
        let mut transaction = match self.transactions.get(id) {
            Some(existing) => existing.clone(),
            None => {
                let producer_id = ids.take().ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?;
                Transaction::new(producer_id, request.transaction_timeout_ms, now.unix_ms)
            }
        };
        if !transaction.is_expected(expected) {
            return Err(ErrorCode::PRODUCER_FENCED);
        }
        match transaction.state {
            TxnState::PrepareCommit | TxnState::PrepareAbort => Err(ErrorCode::CONCURRENT_TRANSACTIONS),
            TxnState::Ongoing => {
                // Fences the previous producer. The client retries until its transaction is aborted.
                self.fence(now, id, transaction, ids)?;
                Err(ErrorCode::CONCURRENT_TRANSACTIONS)
            }
            TxnState::Empty | TxnState::CompleteCommit | TxnState::CompleteAbort => {
                let (timeout_ms, now_ms) = (request.transaction_timeout_ms, now.unix_ms);
                transaction.init(expected, timeout_ms, now_ms, || ids.take())?;
                let producer_for_client = (transaction.producer_id, transaction.producer_epoch);
                self.store(id, transaction, now)?;
                Ok(producer_for_client)
            }
        }
    }

    /// Aborts a transaction without its producer. The higher epoch fences the producer.
    fn fence(
        &mut self,
        now: Now,
        id: &Str,
        mut transaction: Transaction,
        ids: &mut dyn ProducerIdSource,
    ) -> Result<(), ErrorCode> {
        transaction.prepare(false, EPOCH_BUMP, false, now.unix_ms, || ids.take());
        self.store_decision(now, id, transaction)
    }

    /// Writes a decision. The markers follow once it is committed.
    fn store_decision(&mut self, now: Now, id: &Str, transaction: Transaction) -> Result<(), ErrorCode> {
        let markers = self.markers_of(id, &transaction);
        self.store(id, transaction, now)?;
        self.outbox.reply(TransactionReply::Markers(markers));
        self.held.begin_wait(id, now, self.config.marker_wait_ms);
        Ok(())
    }

    fn markers_of(&self, id: &Str, transaction: &Transaction) -> TransactionMarkers {
        TransactionMarkers {
            transactional_id: Some(id.detached()),
            producer_id: transaction.producer_id,
            producer_epoch: transaction.producer_epoch,
            commit: transaction.state == TxnState::PrepareCommit,
            coordinator_epoch: self.coordinator_epoch,
            version: transaction.version,
            partitions: transaction.partitions.clone(),
        }
    }

    /// Handles EndTxn. Returns whether it has succeeded.
    pub(super) fn end(
        &mut self,
        now: Now,
        to: TransactionCaller,
        request: &EndTxnRequest,
        ids: &mut dyn ProducerIdSource,
    ) -> bool {
        let response = match self.try_end(now, to.version, request, ids) {
            Ok((producer_id, producer_epoch)) => EndTxnResponse {
                producer_id,
                producer_epoch,
                ..EndTxnResponse::default()
            },
            Err(error) if request.committed => {
                let error = self.commit_error(now, error);
                end_txn_error(self.confirm_refusal(now, error))
            }
            Err(error) => end_txn_error(self.confirm_refusal(now, error)),
        };
        let has_succeeded = response.error_code.is_none();
        self.respond(to, TransactionResponse::EndTxn(response));
        has_succeeded
    }

    fn try_end(
        &mut self,
        now: Now,
        request_version: i16,
        request: &EndTxnRequest,
        ids: &mut dyn ProducerIdSource,
    ) -> Result<(i64, i16), ErrorCode> {
        let id = &request.transactional_id;
        let version = if request_version >= END_TXN_BUMPS_SINCE {
            EPOCH_BUMP
        } else {
            0
        };
        let existing = self
            .transactions
            .get(id)
            .ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
        let (producer_id, producer_epoch, commit) =
            (request.producer_id, request.producer_epoch, request.committed);
        match existing.check_end(producer_id, producer_epoch, commit, version)? {
            EndTxnAction::AlreadyEnded => {
                let producer = (existing.producer_id, existing.producer_epoch);
                if version < EPOCH_BUMP {
                    self.prove_leadership(now);
                }
                Ok(producer)
            }
            EndTxnAction::Prepare { empty } => {
                // With the last epoch, the client could begin a transaction that no marker could end.
                let next = match version >= EPOCH_BUMP && existing.is_exhausted() {
                    true => Some(ids.take().ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?),
                    false => None,
                };
                let mut transaction = existing.clone();
                transaction.prepare(commit, version, empty, now.unix_ms, || next);
                let producer_for_client = transaction.next_producer();
                self.store_decision(now, id, transaction)?;
                Ok(producer_for_client)
            }
        }
    }

    /// Completes a transaction after every partition has got its marker.
    pub(super) fn markers_written(&mut self, now: Now, id: &Str, written: &TransactionMarkers) {
        let Some(transaction) = self.transactions.get(id) else {
            return;
        };
        let is_same_transaction = transaction.producer_id == written.producer_id
            && transaction.producer_epoch == written.producer_epoch
            && matches!(
                transaction.state,
                TxnState::PrepareCommit | TxnState::PrepareAbort
            );
        if is_same_transaction {
            let mut transaction = transaction.clone();
            transaction.complete(now.unix_ms);
            // The record is smaller than the one before, but the limit for batches may have been lowered.
            if let Err(code) = self.store(id, transaction, now) {
                tracing::error!(transactional_id = %&**id, ?code, "the end of a transaction could not be stored");
            }
            self.release_additions(now, id);
        }
    }

    /// The outcome of a transaction that was open in a partition when the broker started; `None` if the
    /// coordinator does not know it.
    pub(super) fn outcome_of(
        &self,
        open: &ProducerState,
        topic: &str,
        partition: i32,
    ) -> Option<TransactionOutcome> {
        let logged = self.open_at_load.get(&(open.producer_id, open.producer_epoch))?;
        Some(logged.outcome_in(topic, partition))
    }

    /// Tells a leader the outcome of a transaction that is open in its log. If the transaction lacks that partition, the
    /// query may also abort it.
    ///
    /// Unlike in [`outcome_of`](Self::outcome_of), the query may come long after this coordinator loaded its log. So the
    /// producer's current transaction counts, and the one that was loaded only if there is none.
    pub(super) fn report_outcome(
        &mut self,
        now: Now,
        to: TransactionCaller,
        slot: usize,
        query: &OutcomeQuery,
        mut part: TransactionResponsePart,
    ) {
        let producer = (query.producer_id, query.producer_epoch);
        let current = self
            .transactions
            .values()
            .find(|transaction| transaction.records() == Some(producer));
        let outcome = match (current, self.open_at_load.get(&producer)) {
            (Some(transaction), _) => {
                Some(LoggedState::of(transaction).outcome_in(&query.topic, query.partition))
            }
            (None, Some(&LoggedState::Ended { commit })) => Some(TransactionOutcome::Ended { commit }),
            (None, _) => None,
        };
        if query.aborts_incomplete && outcome == Some(TransactionOutcome::PartitionLost) {
            self.abort_incomplete(now, producer);
        }
        self.prove_leadership(now);
        // Every outcome travels as an error code, also a commit.
        part.refuse(code_of(outcome));
        self.outbox.reply(TransactionReply::Part(to, slot, part));
    }

    /// Aborts the transaction that a producer has open, if it is still the one that was open when the broker started.
    pub(super) fn abort_incomplete(&mut self, now: Now, producer: (i64, i16)) {
        let is_same_transaction = |transaction: &Transaction| {
            transaction.state == TxnState::Ongoing && transaction.records() == Some(producer)
        };
        let found = self
            .transactions
            .iter()
            .find(|(_, transaction)| is_same_transaction(transaction));
        if let Some((id, transaction)) = found.map(|(id, transaction)| (id.clone(), transaction.clone())) {
            // As in `abort_timed_out`.
            let _ = self.fence(now, &id, transaction, &mut NoProducerIds);
        }
    }

    /// Describes one transactional id of a DescribeTransactions.
    pub(super) fn describe(&mut self, to: TransactionCaller, slot: usize, id: &Str) {
        let state = match self.transactions.get(id) {
            None => TransactionState {
                transactional_id: id.clone(),
                error_code: match id.is_empty() {
                    true => ErrorCode::INVALID_REQUEST,
                    false => ErrorCode::TRANSACTIONAL_ID_NOT_FOUND,
                },
                ..TransactionState::default()
            },
            Some(transaction) => TransactionState {
                error_code: ErrorCode::NONE,
                transactional_id: id.clone(),
                transaction_state: transaction.state.name().into(),
                transaction_timeout_ms: transaction.timeout_ms,
                transaction_start_time_ms: transaction.started_ms,
                producer_id: transaction.producer_id,
                producer_epoch: transaction.producer_epoch,
                topics: match transaction.state {
                    TxnState::Ongoing | TxnState::PrepareCommit | TxnState::PrepareAbort => {
                        topics_of(&transaction.partitions)
                    }
                    _ => Vec::new(),
                },
            },
        };
        self.outbox.reply(TransactionReply::Part(
            to,
            slot,
            TransactionResponsePart::Described(state),
        ));
    }

    /// Lists this partition's transactions for a ListTransactions.
    pub(super) fn list(
        &mut self,
        now: Now,
        to: TransactionCaller,
        slot: usize,
        request: &ListTransactionsRequest,
        matches_filter: &mut dyn FnMut(&str, i64) -> bool,
    ) {
        let filtered = self.transactions.iter().filter(|(id, transaction)| {
            let state = transaction.state.name();
            let age_ms = now.unix_ms.saturating_sub(transaction.started_ms);
            let by_state = request.state_filters.is_empty()
                || request.state_filters.iter().any(|filter| **filter == *state);
            let by_age = request.duration_filter < 0 || age_ms > request.duration_filter;
            by_state && by_age && matches_filter(id, transaction.producer_id)
        });
        let listed = filtered.map(|(id, transaction)| ListedTransaction {
            transactional_id: id.clone(),
            producer_id: transaction.producer_id,
            transaction_state: transaction.state.name().into(),
        });
        let part = TransactionResponsePart::Listed(ErrorCode::NONE, listed.collect());
        self.outbox.reply(TransactionReply::Part(to, slot, part));
    }

    fn abort_timed_out(&mut self, now: Now) {
        let late = self
            .transactions
            .iter()
            .filter(|(_, t)| t.is_timed_out(now.unix_ms));
        let late: Vec<(Str, Transaction)> = late.map(|(id, t)| (id.clone(), t.clone())).collect();
        for (id, transaction) in late {
            tracing::info!(transactional_id = %&*id, "a transaction took too long and is aborted");
            // This can only fail if the record is too large. But then the transaction was never stored.
            let _ = self.fence(now, &id, transaction, &mut NoProducerIds);
        }
    }

    /// Remembers the outcome of an ended transaction during a load, because the next record of its id replaces it while
    /// its markers may still be missing. Skips the transactions of old clients: they keep their epoch in the next
    /// transaction, so the records of the two cannot be told apart.
    fn remember_decision(&mut self, transaction: &Transaction) {
        if transaction.version < EPOCH_BUMP {
            return;
        }
        if let (Some(records), Some(commit)) = (transaction.records(), transaction.decision()) {
            if self.decisions.back() != Some(&(records, commit)) {
                self.decisions.push_back((records, commit));
            }
            if self.decisions.len() > DECISIONS_MAX {
                self.decisions.pop_front();
            }
        }
    }

    fn remove_expired(&mut self, now: Now) {
        let (outbox, expiration_ms) = (&mut self.outbox, self.config.id_expiration_ms);
        self.transactions.retain(|id, transaction| {
            let is_expired = transaction.is_expired(now.unix_ms, expiration_ms);
            if is_expired {
                self.memory.on_change(id, Some(transaction), None);
                outbox.record_or_fail(records::record(now.unix_ms, id, None));
            }
            !is_expired
        });
    }
}

/// The approximate size of these partitions in a transaction's record.
fn stored_bytes(partitions: &PartitionsByTopic) -> usize {
    let topics = partitions.iter();
    topics
        .map(|(name, indexes)| name.len() + size_of::<i32>() * indexes.len())
        .sum()
}

/// A source without producer ids, for changes that would use a new id but do not need one.
struct NoProducerIds;

impl ProducerIdSource for NoProducerIds {
    fn take(&mut self) -> Option<i64> {
        None
    }
}

impl CoordinatorPartition for TransactionPartition {
    type Reply = TransactionReply;

    fn replay(&mut self, batch: &Batch) -> Result<(), LoadError> {
        replay_records(batch, &mut |offset, key, value| {
            match records::read(key, value)? {
                None => {
                    if let Some(until_ms) = records::read_forgotten(key, value) {
                        self.forgotten_until_ms = until_ms;
                    }
                }
                Some((id, None)) => {
                    let removed = self.transactions.remove(&id);
                    self.memory.on_change(&id, removed.as_ref(), None);
                }
                Some((id, Some(value))) => match Transaction::from_record(value) {
                    Some(transaction) => {
                        // A record that only adds `may_lack_epochs` must not displace older decisions.
                        let ended = |one: &Transaction| (one.records(), one.decision());
                        if self.transactions.get(&id).map(ended) != Some(ended(&transaction)) {
                            self.remember_decision(&transaction);
                        }
                        self.logged_topics.extend(transaction.partitions.keys().cloned());
                        self.set_transaction(id, transaction);
                    }
                    // Kafka never writes its states Dead and PrepareEpochFence to the log.
                    None => {
                        tracing::warn!(transactional_id = %&*id, offset, "the log has a transaction in an unknown state")
                    }
                },
            }
            Ok(())
        })
    }

    fn start(&mut self, now: Now, log: LoadedLog) {
        self.outbox = Outbox::after_loading(log.end_offset);
        self.coordinator_epoch = log.leader_epoch;
        for topic in std::mem::take(&mut self.logged_topics)
            .into_iter()
            .filter(|_| log.follows_loss)
        {
            self.outbox.reply(TransactionReply::TopicBeforeLoss(topic));
        }
        for (id, transaction) in self.transactions.iter_mut().filter(|_| log.may_lack_records) {
            // The first leader after the crash writes it, as the producer may only return after a clean restart or a
            // change of leaders. If later ones wrote it too, every id that a restarted broker loads would get the mark.
            if !std::mem::replace(&mut transaction.may_lack_epochs, true)
                && !log.has_followed
                && let Ok(record) = records::record(now.unix_ms, id, Some(&transaction.to_record()))
                && record.fits(self.config.batch_bytes_max)
            {
                self.outbox.record(record);
            }
        }
        self.time_out_ms = now.elapsed_ms.saturating_add(self.config.time_out_interval_ms);
        self.expire_ms = now.elapsed_ms.saturating_add(self.config.expire_interval_ms);
        let logged = self.transactions.values();
        let logged =
            logged.filter_map(|transaction| Some((transaction.records()?, LoggedState::of(transaction))));
        let ended = std::mem::take(&mut self.decisions).into_iter();
        self.open_at_load = ended
            .map(|(records, commit)| (records, LoggedState::Ended { commit }))
            .chain(logged)
            .filter(|(_, logged)| log.may_lack_records || matches!(logged, LoggedState::Open { .. }))
            .collect();
        let decided = self
            .transactions
            .iter()
            .filter(|(_, transaction)| {
                matches!(
                    transaction.state,
                    TxnState::PrepareCommit | TxnState::PrepareAbort
                ) && !PlantedBug::ForgottenDecision.is_on()
            })
            .map(|(id, transaction)| self.markers_of(id, transaction));
        for markers in decided.collect::<Vec<_>>() {
            self.outbox.reply(TransactionReply::Markers(markers));
        }
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        // Without transactions, nothing is due.
        let sweep_ms = (!self.transactions.is_empty()).then(|| self.time_out_ms.min(self.expire_ms));
        earliest([sweep_ms, self.held.next_deadline_ms()])
    }

    fn tick(&mut self, now: Now) {
        self.release_overdue_additions(now);
        if self.time_out_ms <= now.elapsed_ms {
            self.time_out_ms = now.elapsed_ms.saturating_add(self.config.time_out_interval_ms);
            self.abort_timed_out(now);
        }
        if self.expire_ms <= now.elapsed_ms {
            self.expire_ms = now.elapsed_ms.saturating_add(self.config.expire_interval_ms);
            self.remove_expired(now);
        }
    }

    fn outbox(&mut self) -> &mut Outbox<TransactionReply> {
        &mut self.outbox
    }

    fn fail_all(self, error: ErrorCode) -> Vec<TransactionReply> {
        let replies = self.outbox.into_replies();
        let refusals = replies.filter_map(|reply| reply.refused(error));
        refusals.chain(self.held.fail_all(error)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::transaction::TxnPartitionsRequest;

    impl ProducerIdSource for Vec<i64> {
        fn take(&mut self) -> Option<i64> {
            self.pop()
        }
    }

    #[test]
    fn small_additions_to_a_large_transaction_are_written_at_a_bounded_rate() {
        let config = TransactionsConfig::from(&crate::config::BrokerConfig::default());
        let mut txn_partition = TransactionPartition::new(Arc::new(config));
        for id in ["large", "small"] {
            txn_partition.set_transaction(id.into(), Transaction::new(7, 1000, 1));
        }
        let producer_epoch = txn_partition.transactions["large"].producer_epoch;
        let mut add = |elapsed_ms, id: &str, indexes: std::ops::Range<i32>| {
            let request = TxnPartitionsRequest {
                transactional_id: id.into(),
                producer_id: 7,
                producer_epoch,
                partitions: [("t".into(), indexes.collect())].into(),
                verify_only: false,
                version: EPOCH_BUMP,
            };
            let unix_ms = 1;
            txn_partition
                .try_add_to_transaction(Now { elapsed_ms, unix_ms }, &request)
                .err()
        };
        assert_eq!(add(0, "large", 0..100_000), None);
        let taken = (1..100).take_while(|more| add(0, "large", -more..1 - more).is_none());
        assert_eq!(taken.count(), 42, "16 MB, at 384 KB each");
        assert_eq!(
            add(0, "large", -100..-99),
            Some(ErrorCode::CONCURRENT_TRANSACTIONS)
        );
        assert_eq!(add(0, "small", 0..1_000), None);
        assert_eq!(add(0, "small", 1_000..1_001), None);
        assert_eq!(add(1_000, "large", -100..-99), None);
    }

    #[test]
    fn a_clean_restart_does_not_forget_that_a_power_cut_may_have_lost_epochs() {
        let config = Arc::new(TransactionsConfig::from(&crate::config::BrokerConfig::default()));
        let now = Now {
            elapsed_ms: 0,
            unix_ms: 1,
        };
        let mut log = Vec::new();
        // Starts on the log, and perhaps gives the id to a producer. `ids` has a new producer id.
        let mut run = |may_lack_records, mut ids: Option<Vec<i64>>| {
            let mut txn_partition = TransactionPartition::new(Arc::clone(&config));
            log.iter().for_each(|batch| txn_partition.replay(batch).unwrap());
            let loaded = LoadedLog {
                may_lack_records,
                ..LoadedLog::default()
            };
            txn_partition.start(now, loaded);
            let request = InitProducerIdRequest::default();
            let producer_for_client =
                (ids.as_mut()).map(|ids| txn_partition.try_init(now, &"x".into(), &request, ids).unwrap());
            log.extend(txn_partition.outbox.take_batch(usize::MAX));
            producer_for_client
        };
        assert_eq!(run(false, Some(vec![7])), Some((7, 0)));
        assert_eq!(run(false, Some(vec![8])), Some((7, 1)));
        run(true, None);
        assert_eq!(run(false, Some(vec![8])), Some((8, 0)));
        assert_eq!(run(false, Some(vec![9])), Some((8, 1)));
    }

    #[test]
    fn a_producer_that_has_missed_its_new_id_may_ask_again() {
        let mut transaction = Transaction::new(7, 1000, 1);
        (transaction.producer_epoch, transaction.may_lack_epochs) = (12, true);
        for _ in 0..3 {
            assert!(transaction.is_expected(Some((7, 12))));
            transaction.init(Some((7, 12)), 1000, 1, || Some(8)).unwrap();
            assert_eq!((transaction.producer_id, transaction.producer_epoch), (8, 0));
        }
        transaction.init(None, 1000, 1, || None).unwrap();
        assert!(
            !transaction.is_expected(Some((7, 12))),
            "another producer has the id"
        );
    }

    #[test]
    fn only_the_first_leader_after_a_crash_stores_that_epochs_may_be_lost() {
        let config = Arc::new(TransactionsConfig::from(&crate::config::BrokerConfig::default()));
        let now = Now {
            elapsed_ms: 0,
            unix_ms: 1,
        };
        let mut first = TransactionPartition::new(Arc::clone(&config));
        first.start(now, LoadedLog::default());
        let request = InitProducerIdRequest::default();
        first.try_init(now, &"x".into(), &request, &mut vec![7]).unwrap();
        let log = first.outbox.take_batch(usize::MAX).unwrap();
        for has_followed in [false, true] {
            let mut txn_partition = TransactionPartition::new(Arc::clone(&config));
            txn_partition.replay(&log).unwrap();
            let loaded = LoadedLog {
                may_lack_records: true,
                has_followed,
                ..LoadedLog::default()
            };
            txn_partition.start(now, loaded);
            assert_eq!(
                txn_partition.outbox.take_batch(usize::MAX).is_none(),
                has_followed
            );
        }
    }

    #[test]
    fn no_transaction_begins_in_the_last_epoch_which_is_for_markers_alone() {
        let mut txn_partition = TransactionPartition::new(Arc::new(TransactionsConfig::from(
            &crate::config::BrokerConfig::default(),
        )));
        let now = Now {
            elapsed_ms: 0,
            unix_ms: 1,
        };
        let epoch = i16::MAX - 1;
        let mut transaction = Transaction::new(7, 1000, 1);
        transaction.producer_epoch = epoch;
        transaction.add(&[("t".into(), [0].into())].into(), EPOCH_BUMP, 1);
        txn_partition.set_transaction("x".into(), transaction.clone());
        let request = EndTxnRequest {
            transactional_id: "x".into(),
            producer_id: 7,
            producer_epoch: epoch,
            committed: true,
        };
        let mut end = |mut ids: Vec<i64>| txn_partition.try_end(now, END_TXN_BUMPS_SINCE, &request, &mut ids);
        assert_eq!(end(Vec::new()), Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
        assert_eq!(end(vec![9]), Ok((9, 0)));
        transaction.prepare(false, EPOCH_BUMP, false, 1, || None);
        transaction.complete(1);
        assert_eq!(transaction.producer_epoch, i16::MAX);
        assert_eq!(
            transaction.check_producer(7, i16::MAX),
            Err(ErrorCode::PRODUCER_FENCED)
        );
    }
}
