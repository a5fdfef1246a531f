//! Changes to a partition that this broker leads: records of producers or of another cluster, deleted records.

use klamm_protocol::ErrorCode;
use klamm_protocol::record::{Batch, BatchHeader, ValidatedBatch};
use klamm_storage::bug::PlantedBug;
use klamm_storage::{LogKey, ProducerCheck, ProducerError};

use crate::base::ids::Waiter;
use crate::codec::produced::{BatchRejection, ProducedRecords};
use crate::context::Context;
use crate::replica::followers::with_view;
use crate::replica::partition::{AppendInfo, Partition};
use crate::replica::{ReplicaShard, Replicas, UnavailableReason};
use crate::waiting::{WaitLimit, WaitTarget};

/// The result of an append, and the condition for acknowledging it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AppendResult {
    pub placed: AppendInfo,
    pub log_start_offset: i64,
    /// The level that the partition has to reach before the client gets its response; `None` if it is already reached.
    pub waits_for: Option<WaitTarget>,
}

impl ReplicaShard {
    /// Appends a producer's batch. With `acks` 1 it is acknowledged once this replica has written it under a lease, with
    /// -1 once it is committed. `must_verify`: a transaction may begin here only if its coordinator knows of it.
    pub(crate) fn append_produced(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        produced: Result<ProducedRecords, BatchRejection>,
        acks: i16,
        must_verify: bool,
    ) -> Result<AppendResult, BatchRejection> {
        if let Err(UnavailableReason::Opening) = self.partitions.online(&key)
            && let Ok(ProducedRecords::Batch(ValidatedBatch { batch, .. }) | ProducedRecords::Unread(batch)) =
                &produced
        {
            self.partitions.refuse_unopened(key, batch.header());
        }
        let partition = self
            .partitions
            .online_mut(&key)
            .map_err(UnavailableReason::code)?;
        if !partition.serves() {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER.into());
        }
        if partition.is_read_only() {
            return Err(BatchRejection {
                message: Some("the cluster is a standby, and takes no records before a failover".into()),
                ..ErrorCode::POLICY_VIOLATION.into()
            });
        }
        if partition.config.is_mirror {
            return Err(mirror_rejection());
        }
        if !matches!(acks, -1..=1) {
            return Err(ErrorCode::INVALID_REQUIRED_ACKS.into());
        }
        let inspected = match produced? {
            ProducedRecords::Batch(inspected) => inspected,
            // The log was not open when the request was prepared, so its batch was not inspected. The client retries.
            ProducedRecords::Unread(batch) => {
                partition.log.refused(batch.header());
                return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER.into());
            }
            ProducedRecords::Set(_) => return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER.into()),
        };
        if self.full.contains_key(&partition.io_queue) {
            partition.log.refused(inspected.batch.header());
            return Err(ErrorCode::KAFKA_STORAGE_ERROR.into());
        }
        if acks == -1 && partition.in_sync_replicas < partition.in_sync_replicas_min() {
            // A leader begins alone after a loss, just when producers send the batches that follow the lost ones.
            if partition.leads_after_loss && !inspected.batch.header().is_transactional() {
                partition.log.refused(inspected.batch.header());
            }
            return Err(ErrorCode::NOT_ENOUGH_REPLICAS.into());
        }
        if acks == 1 && partition.are_leader_acks_stalled(cx) {
            partition.log.refused(inspected.batch.header());
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER.into());
        }
        partition.admit_producer(cx, inspected.batch.header())?;
        partition.check_repetition(inspected.batch.header())?;
        partition.check_transaction_gap(inspected.batch.header(), cx.now.elapsed_ms)?;
        let (now_ms, jobs) = (cx.now.unix_ms, cx.io_queue(partition.io_queue));
        let queued = jobs.len();
        let placed = partition.append_produced(inspected, must_verify, now_ms, jobs)?;
        self.has_held_back |= jobs.len() == queued;
        self.health_counters.offset_reuse.on_appended(cx, partition);
        partition.on_appended(cx, key);
        let end = placed.last_offset + 1;
        let (reached, level) = match acks {
            -1 => (partition.high_watermark(), WaitTarget::Committed(end)),
            1 => (partition.request_leader_ack(cx, end), WaitTarget::Written(end)),
            _ => (partition.written(), WaitTarget::Written(end)),
        };
        Ok(AppendResult {
            placed,
            log_start_offset: partition.start_offset(),
            waits_for: (end > reached && !PlantedBug::EarlyAck.is_on()).then_some(level),
        })
    }
}

impl Replicas {
    /// Appends batches of another cluster to a mirror; see [`Partition::append_mirrored`]. Returns the level to wait
    /// for until they are committed; `None` if they already are.
    pub(crate) fn append_mirrored(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        batches: Vec<Batch>,
        from: i64,
        start: i64,
    ) -> Result<Option<WaitTarget>, BatchRejection> {
        let partition = self
            .partitions
            .online_mut(&key)
            .map_err(UnavailableReason::code)?;
        if !partition.serves() || partition.awaits_rewind(cx) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER.into());
        }
        if !partition.config.is_mirror {
            return Err(BatchRejection {
                message: Some("the topic is not a mirror, or no longer".into()),
                ..ErrorCode::POLICY_VIOLATION.into()
            });
        }
        // A failover has to write its phases. A request without records is refused, and so tells the link to store no cuts.
        let takes_reserve = partition.is_link_journal()
            && !batches.is_empty()
            && !self.dirs.refuses_new_logs(partition.io_queue);
        if !self.dirs.has_space(partition.io_queue) && !takes_reserve {
            return Err(ErrorCode::KAFKA_STORAGE_ERROR.into());
        }
        if partition.in_sync_replicas < partition.in_sync_replicas_min() {
            return Err(ErrorCode::NOT_ENOUGH_REPLICAS.into());
        }
        let now = cx.now;
        partition.append_mirrored(batches, from, start, now.unix_ms, cx.io_queue(partition.io_queue))?;
        // A standby's journal is synced, and must not name a cut whose records a power cut can take.
        if partition.settled_end.is_some() && cx.config.syncs.is_enabled {
            partition.log.acknowledge_after_sync();
        }
        partition.on_appended(cx, key);
        let end = partition.log.log_end_offset();
        Ok((end > partition.high_watermark()).then_some(WaitTarget::Committed(end)))
    }

    /// Deletes the records of a mirror that the other cluster no longer has: those before `start`.
    pub(crate) fn start_mirror_at(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        start: i64,
    ) -> Result<(), ErrorCode> {
        let partition = self.leader(&key)?;
        let start = start.min(partition.high_watermark());
        if start > partition.deleting_to() {
            self.delete_records(cx, key, start)?;
        }
        Ok(())
    }

    /// Deletes the records before an offset, as far as the log allows. Returns the new log start offset. The followers
    /// learn it with their next fetch.
    pub(crate) fn delete_records(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        offset: i64,
    ) -> Result<i64, ErrorCode> {
        if self.delete_tiered(cx, key, offset) {
            return Ok(offset);
        }
        let start = self.delete_local_records(cx, key, offset)?;
        let partition = self
            .partitions
            .online_mut(&key)
            .map_err(UnavailableReason::code)?;
        partition.log.flush_start(cx.io_queue(partition.io_queue));
        Ok(start)
    }

    /// Like [`Replicas::delete_records`], but deletes only from the local log, not from the remote tier.
    pub(super) fn delete_local_records(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        offset: i64,
    ) -> Result<i64, ErrorCode> {
        let shard = self.shard_of_mut(&key);
        let partition = shard
            .partitions
            .online_mut(&key)
            .map_err(UnavailableReason::code)?;
        let before = partition.log.deleted_end();
        let start = partition
            .log
            .delete_records_before(offset, cx.io_queue(partition.io_queue));
        if partition.log.deleted_end() > before {
            shard.recent.note(key);
            partition.on_deleted(cx, key);
            if !partition.followers.is_empty() {
                shard.wake_readers(key);
            }
        }
        Ok(start)
    }

    /// The low watermark: no live replica has records before this offset, even after a crash.
    pub(crate) fn low_watermark(&self, cx: &Context, key: &LogKey) -> Result<i64, ErrorCode> {
        let partition = self.leader(key)?;
        Ok(with_view(cx, |view| partition.low_watermark(view)))
    }

    /// Makes `waiter` wait until no live replica has records before the offsets of [`WaitTarget::Deleted`].
    pub(crate) fn wait_for_deletion(
        &mut self,
        waiter: Waiter,
        levels: Vec<(LogKey, WaitTarget)>,
        wait_limit: WaitLimit,
    ) {
        for (key, _) in &levels {
            if let Ok(partition) = self.leader_mut(key) {
                partition.is_deletion_awaited = true;
            }
        }
        self.wait(waiter, levels, wait_limit);
    }

    /// Appends records that the broker writes itself, such as those of coordinators.
    pub(crate) fn append_own(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        batch: Batch,
    ) -> Result<AppendInfo, ErrorCode> {
        let now_ms = cx.now.unix_ms;
        let partition = self.leader_mut(&key)?;
        let must_sync = partition.must_sync(cx, &batch);
        let placed = partition.append(batch, now_ms, cx.io_queue(partition.io_queue))?;
        if must_sync {
            partition.log.acknowledge_after_sync();
        }
        partition.on_appended(cx, key);
        Ok(placed)
    }
}

impl Partition {
    /// The durable log start offset: no crash brings back a record below it. For a tiered partition, it is stored in
    /// the metadata.
    pub(super) fn durable_start(&self) -> i64 {
        match self.pointer() {
            Some(_) => self.start_offset(),
            None => self.log.durable_start(),
        }
    }

    /// Refuses a transactional batch that repeats a sequence number of a transaction that has ended.
    ///
    /// librdkafka gives a sequence number to another batch after it has aborted a transaction in which a batch got no
    /// response. Acknowledging that batch as a duplicate would lose it, and storing it could commit a late retry of the
    /// aborted one. UNKNOWN_PRODUCER_ID makes clients abort and take a new epoch; OUT_OF_ORDER_SEQUENCE_NUMBER is fatal
    /// to librdkafka.
    fn check_repetition(&self, header: &BatchHeader) -> Result<(), BatchRejection> {
        if !header.is_transactional() {
            return Ok(());
        }
        let known = self.log.producer(header.producer_id);
        let Some(known) = known.filter(|known| known.producer_epoch == header.producer_epoch) else {
            return Ok(());
        };
        let is_of_ended = match self.log.check_producer(header) {
            Ok(ProducerCheck::Duplicate { base_offset, .. }) => {
                known.transaction_start.is_none_or(|start| base_offset < start)
            }
            Err(ProducerError::OutOfOrderSequence { last, got }) => {
                got <= last && known.transaction_start.is_none()
            }
            _ => false,
        };
        match is_of_ended {
            true => Err(BatchRejection {
                message: Some("the sequence number belongs to a transaction that has ended: abort, and take a new epoch".into()),
                ..ErrorCode::UNKNOWN_PRODUCER_ID.into()
            }),
            false => Ok(()),
        }
    }
}

/// The error for a producer while the topic is still a mirror.
fn mirror_rejection() -> BatchRejection {
    BatchRejection {
        message: Some(
            "the topic is a mirror of another cluster, and takes no records from producers before `klamm mirror --switch`"
                .into(),
        ),
        ..ErrorCode::POLICY_VIOLATION.into()
    }
}
