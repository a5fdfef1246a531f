//! A leader appends the batches of producers, and the markers that end their transactions.

use klamm_protocol::ErrorCode;
use klamm_protocol::record::control::end_transaction;
use klamm_protocol::record::{BatchHeader, TimestampBounds, ValidatedBatch};
use klamm_storage::{IoJob, ProducerCheck, ProducerError};

use super::{AppendInfo, Marker, Partition};
use crate::codec::produced::BatchRejection;
use crate::config::TimestampType;

/// No transaction that was open at a loss lasts longer, with the default of `transaction.max.timeout.ms`.
const OPEN_AT_LOSS_MS_MAX: u64 = 15 * 60_000;

/// A transaction without a record in the log yet. A marker that ends it removes this entry. Otherwise a batch that
/// the coordinator confirmed before the marker could be appended after it, and nothing would end that transaction
/// (Kafka: `VerificationStateEntry`).
pub(super) struct PendingTransaction {
    epoch: i16,
    /// The lowest sequence among the batches that the coordinator was asked about. If the log does not know the
    /// producer, that batch has to come first.
    lowest_sequence: i32,
    pub(super) since_ms: i64,
}

impl Partition {
    /// Appends a checked batch of a producer, unless it is a retry and already in the log.
    pub(crate) fn append_produced(
        &mut self,
        inspected: ValidatedBatch,
        must_verify: bool,
        now_ms: i64,
        jobs: &mut Vec<IoJob>,
    ) -> Result<AppendInfo, BatchRejection> {
        if inspected.batch.size() > self.config.max_message_bytes as usize {
            return Err(ErrorCode::MESSAGE_TOO_LARGE.into());
        }
        if self.config.cleanup_compact {
            inspected.check_keys()?;
        }
        let broker_time = self.config.timestamp_type == TimestampType::LogAppendTime;
        if !broker_time {
            inspected.check_timestamps(&TimestampBounds {
                now_ms,
                before_max_ms: saturating(self.config.timestamp_before_max_ms),
                after_max_ms: saturating(self.config.timestamp_after_max_ms),
            })?;
        }
        let mut batch = inspected.batch;
        let log_append_time_ms = if broker_time {
            batch.set_log_append_time(now_ms);
            now_ms
        } else {
            -1
        };
        match self.log.check_producer(batch.header()) {
            Ok(ProducerCheck::New) => {}
            Ok(ProducerCheck::Duplicate {
                base_offset,
                last_offset,
                timestamp_ms,
            }) => {
                return Ok(AppendInfo {
                    base_offset,
                    last_offset,
                    log_append_time_ms: timestamp_ms,
                });
            }
            Err(error) => return Err(code_of(error).into()),
        }
        if must_verify && batch.header().is_transactional() {
            self.check_beginning(batch.header())?;
        }
        if batch.header().is_transactional() {
            self.beginning.remove(&batch.header().producer_id);
        }
        let (records, bytes) = (batch.header().record_count, batch.size() as u64);
        let placed = self.append(batch, now_ms, jobs)?;
        self.counters.produced(u64::try_from(records).unwrap_or(0), bytes);
        Ok(AppendInfo {
            log_append_time_ms,
            ..placed
        })
    }

    /// The first offset of this leader epoch, if records that a consumer has read may have had it before.
    pub(crate) fn reused_offset(&self) -> Option<i64> {
        let may_have_lost = self.leads_after_loss
            || (self.epoch_loss.is_disk_in_doubt && !self.config.sync_before_acknowledging());
        let loss_offset = may_have_lost.then(|| self.log.leader_epochs().loss_offset())??;
        (loss_offset == self.epoch_start).then_some(loss_offset)
    }

    /// Refuses a transactional batch that follows lost ones, which may be of its transaction. UNKNOWN_PRODUCER_ID makes
    /// clients abort and take a new epoch; OUT_OF_ORDER_SEQUENCE_NUMBER is fatal to librdkafka.
    pub(crate) fn check_transaction_gap(
        &self,
        header: &BatchHeader,
        elapsed_ms: u64,
    ) -> Result<(), BatchRejection> {
        // A producer whose batches are all lost looks like one that has expired, so it is refused only for a while.
        let is_forgotten = || {
            self.leads_after_loss
                && !self.config.sync_before_acknowledging()
                && elapsed_ms < self.epoch_loss.began_ms + OPEN_AT_LOSS_MS_MAX
                && header.base_sequence > 0
                && self.log.producer(header.producer_id).is_none()
        };
        let overtakes = |pending: &PendingTransaction| {
            pending.epoch == header.producer_epoch && pending.lowest_sequence < header.base_sequence
        };
        let has_gap = header.is_transactional()
            && match self.log.check_producer(header) {
                Ok(ProducerCheck::New) => is_forgotten(),
                Err(ProducerError::OutOfOrderSequence { .. }) => self.log.follows_lost_batches(header),
                _ => false,
            };
        if !has_gap || self.beginning.get(&header.producer_id).is_some_and(overtakes) {
            return Ok(());
        }
        Err(BatchRejection {
            message: Some(
                "the partition has lost earlier records of this producer: abort, and take a new epoch".into(),
            ),
            ..ErrorCode::UNKNOWN_PRODUCER_ID.into()
        })
    }

    /// Whether this batch would begin a transaction here, so that the coordinator has to verify it. If so, records the
    /// pending transaction: no later batch may be appended before it.
    pub(crate) fn begins_transaction(&mut self, header: &BatchHeader, now_ms: i64) -> bool {
        if self.has_open_transaction(header) {
            return false;
        }
        let first = header.base_sequence;
        let beginning = self
            .beginning
            .entry(header.producer_id)
            .or_insert(PendingTransaction {
                epoch: header.producer_epoch,
                lowest_sequence: first,
                since_ms: now_ms,
            });
        if beginning.epoch < header.producer_epoch {
            beginning.epoch = header.producer_epoch;
            beginning.lowest_sequence = first;
        } else if beginning.epoch == header.producer_epoch {
            beginning.lowest_sequence = beginning.lowest_sequence.min(first);
        }
        true
    }

    fn has_open_transaction(&self, header: &BatchHeader) -> bool {
        self.log.producer(header.producer_id).is_some_and(|known| {
            known.producer_epoch == header.producer_epoch && known.transaction_start.is_some()
        })
    }

    fn check_beginning(&self, header: &BatchHeader) -> Result<(), BatchRejection> {
        if self.has_open_transaction(header) {
            return Ok(());
        }
        match self.beginning.get(&header.producer_id) {
            Some(beginning) if beginning.epoch == header.producer_epoch => {
                let is_new = self.log.producer(header.producer_id).is_none();
                if is_new && header.base_sequence > beginning.lowest_sequence {
                    return Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER.into());
                }
                Ok(())
            }
            _ => Err(BatchRejection {
                message: Some("the transaction was ended meanwhile".into()),
                ..ErrorCode::INVALID_TXN_STATE.into()
            }),
        }
    }

    /// Whether a transaction marker may be appended.
    pub(crate) fn check_marker(&self, marker: &Marker) -> Result<(), ErrorCode> {
        // No producer has a negative id or epoch, but the log would keep its state for ever.
        if marker.producer_id < 0 || marker.producer_epoch < 0 {
            return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
        }
        self.log
            .check_marker(
                marker.producer_id,
                marker.producer_epoch,
                marker.coordinator_epoch,
                marker.epoch_bumped,
            )
            .map_err(code_of)
    }

    /// Appends a transaction marker that [`Partition::check_marker`] has accepted.
    pub(crate) fn append_marker(
        &mut self,
        marker: &Marker,
        now_ms: i64,
        jobs: &mut Vec<IoJob>,
    ) -> Result<AppendInfo, ErrorCode> {
        let batch = end_transaction(
            now_ms,
            marker.producer_id,
            marker.producer_epoch,
            marker.commit,
            marker.coordinator_epoch,
        );
        // With an epoch for each transaction, a marker has the epoch of the next one, and does not end that:
        //
        // 1. EndTxn is answered, and the next transaction's first batch arrives before the marker.
        // 2. The marker is appended, and the coordinator completes the earlier transaction.
        // 3. Only then does the coordinator handle the request to add this partition, and confirms it.
        let is_next =
            |pending: &PendingTransaction| marker.epoch_bumped && pending.epoch == marker.producer_epoch;
        if !self.beginning.get(&marker.producer_id).is_some_and(is_next) {
            self.beginning.remove(&marker.producer_id);
        }
        self.append(batch, now_ms, jobs)
    }
}

fn code_of(error: ProducerError) -> ErrorCode {
    match error {
        ProducerError::OutOfOrderSequence { .. } => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
        ProducerError::InvalidEpoch { .. } => ErrorCode::INVALID_PRODUCER_EPOCH,
        ProducerError::TransactionOpen => ErrorCode::INVALID_TXN_STATE,
        ProducerError::CoordinatorFenced { .. } => ErrorCode::TRANSACTION_COORDINATOR_FENCED,
        ProducerError::Truncating => ErrorCode::NOT_LEADER_OR_FOLLOWER,
    }
}

fn saturating(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}
