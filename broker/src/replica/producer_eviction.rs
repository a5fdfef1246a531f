//! Forgets the producers that have been idle longest, when those of all logs can borrow no more memory.
//!
//! A forgotten producer's retry would be written twice. So one that may still retry stays, and leaders refuse new
//! producers instead. A follower or a recovered log can refuse none: only once those have used up the reserve beyond the
//! capacity are recent producers forgotten.
//!
//! Each log has its producers in the order of their last writes. A round notes the first of each log, and then merges
//! these orders until a tenth of the capacity is free. So an append maintains no order across logs.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use klamm_protocol::ErrorCode;
use klamm_protocol::record::BatchHeader;
use klamm_storage::LogKey;

use crate::base::limits::{PRODUCER_RETRY_MS, PRODUCERS_KEPT_MIN};
use crate::base::work_budget::BackgroundTask;
use crate::codec::produced::BatchRejection;
use crate::context::Context;
use crate::replica::Replicas;
use crate::replica::partition::Partition;
use crate::shard_report::ReplicaEvent;
use crate::state_memory::{PRODUCER_BYTES, StateUsage};

/// A round ends when the producers take this part of their capacity.
const TARGET_PERCENT: usize = 90;

/// Transactional producers, such as those of the platform's parts, are admitted up to this part of the capacity. Their
/// ids have a bound of their own. It lies within the reserve, even if the producers have borrowed all they can.
const TRANSACTIONAL_PERCENT: usize = 102;

/// The pause after a round that has left only recent producers and open transactions.
const BACKOFF_MS: u64 = 1_000;

/// How long the health check reports that recent producers were forgotten.
const REPORTED_MS: u64 = 3_600_000;

#[derive(Default)]
pub(super) struct ProducerEviction {
    round: Option<EvictionRound>,
    not_before_ms: u64,
    /// When the capacity was last used up, and no producer could be forgotten.
    exhausted_ms: Option<u64>,
    /// How many producers were forgotten while they might still retry a batch, and when the last of them was.
    recent_count: u64,
    last_recent_ms: Option<u64>,
}

#[derive(Default)]
struct EvictionRound {
    /// The last partition that the scan has visited.
    cursor: Option<LogKey>,
    is_scanned: bool,
    candidates: BinaryHeap<EvictionCandidate>,
}

/// A log's producer that has been idle longest. The oldest is the greatest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct EvictionCandidate {
    last_write_ms: Reverse<i64>,
    key: LogKey,
}

impl EvictionCandidate {
    fn may_retry(&self, now_ms: i64) -> bool {
        now_ms.abs_diff(self.last_write_ms.0) < PRODUCER_RETRY_MS
    }
}

impl Partition {
    /// Updates the memory that the log's producers count for. Starts an eviction if they have grown beyond their capacity.
    pub(super) fn charge_producers(&mut self, cx: &mut Context) {
        let bytes = self.log.producer_count().saturating_sub(PRODUCERS_KEPT_MIN) * PRODUCER_BYTES;
        let charge = &mut self.counters.producer_charge;
        let has_grown = bytes > charge.bytes();
        charge.set_bytes(bytes);
        if has_grown && charge.meter().is_full() {
            cx.emit(ReplicaEvent::TooManyProducers);
        }
    }

    /// Refuses the batch of a producer that the log does not know, while the producers have no memory left. Of the errors
    /// that every client retries, NOT_ENOUGH_REPLICAS says that nothing was written.
    pub(super) fn admit_producer(
        &mut self,
        cx: &mut Context,
        header: &BatchHeader,
    ) -> Result<(), BatchRejection> {
        let percent = if header.is_transactional() {
            TRANSACTIONAL_PERCENT
        } else {
            100
        };
        if !header.has_producer_id()
            || self.log.producer_count() < PRODUCERS_KEPT_MIN
            || self.counters.producer_charge.meter().fits_in_percent(percent, 0)
            || self.log.producer(header.producer_id).is_some()
        {
            return Ok(());
        }
        self.log.refused(header);
        cx.emit(ReplicaEvent::TooManyProducers);
        Err(BatchRejection {
            message: Some("the broker has no memory for a further producer: reuse producers, or raise klamm.memory.bytes".into()),
            ..ErrorCode::NOT_ENOUGH_REPLICAS.into()
        })
    }

    fn eviction_candidate(&self, key: LogKey, now_ms: i64) -> Option<EvictionCandidate> {
        let idle_ms = self.log.longest_producer_idle_ms(now_ms)?;
        let last_write_ms = Reverse(now_ms.saturating_sub_unsigned(idle_ms));
        (self.log.producer_count() > PRODUCERS_KEPT_MIN).then_some(EvictionCandidate { last_write_ms, key })
    }
}

impl Replicas {
    /// Begins or continues a round, if one is needed.
    pub(super) fn evict_producers(&mut self, cx: &mut Context) {
        let meter = self.counter_map.producer_meter.clone();
        let is_due = meter.is_full() && cx.now.elapsed_ms >= self.producer_eviction.not_before_ms;
        let mut round = match self.producer_eviction.round.take() {
            Some(round) => round,
            None if is_due => EvictionRound::default(),
            None => return self.note_exhaustion(cx),
        };
        while !meter.fits_in_percent(TARGET_PERCENT, 0) {
            // Logs that are recovered bring producers faster than the budget lets them go.
            if !meter.is_overdrawn_by_growth() && !cx.budget.take(BackgroundTask::Producers) {
                self.producer_eviction.round = Some(round);
                return;
            }
            let visited = if !round.is_scanned {
                round.cursor = self.partitions.key_after(round.cursor);
                round.is_scanned = round.cursor.is_none();
                round.cursor
            } else if let Some(candidate) = round.candidates.pop()
                && (!candidate.may_retry(cx.now.unix_ms) || meter.is_overdrawn_by_growth())
            {
                self.evict_candidate(cx, &candidate);
                Some(candidate.key)
            } else {
                self.producer_eviction.not_before_ms = cx.now.elapsed_ms + BACKOFF_MS;
                return self.note_exhaustion(cx);
            };
            if let Some(key) = visited
                && let Ok(partition) = self.partitions.online(&key)
            {
                round
                    .candidates
                    .extend(partition.eviction_candidate(key, cx.now.unix_ms));
            }
        }
    }

    /// Called while no producer can be forgotten.
    fn note_exhaustion(&mut self, cx: &Context) {
        if !self.counter_map.producer_meter.is_full() {
            return;
        }
        if !self.refuses_producers(cx) {
            tracing::warn!(
                "new producers are refused for lack of memory: reuse producers, or raise klamm.memory.bytes"
            );
        }
        self.producer_eviction.exhausted_ms = Some(cx.now.elapsed_ms);
    }

    /// Drops the current round, whose scan has missed a log that was just opened, and counts that log's producers.
    pub(super) fn charge_opened_producers(&mut self, cx: &mut Context, key: LogKey) {
        if let Ok(partition) = self.partitions.online_mut(&key)
            && partition.log.producer_count() > PRODUCERS_KEPT_MIN
        {
            self.producer_eviction.round = None;
            self.producer_eviction.not_before_ms = 0;
            partition.charge_producers(cx);
        }
    }

    fn evict_candidate(&mut self, cx: &mut Context, candidate: &EvictionCandidate) {
        let Ok(partition) = self.partitions.online_mut(&candidate.key) else {
            return;
        };
        // The producer may have written again since it became a candidate.
        if partition
            .eviction_candidate(candidate.key, cx.now.unix_ms)
            .as_ref()
            != Some(candidate)
        {
            return;
        }
        let idle_ms = partition.log.forget_longest_idle_producer(cx.now.unix_ms);
        partition.charge_producers(cx);
        if idle_ms.is_some_and(|idle_ms| idle_ms < PRODUCER_RETRY_MS) {
            if !self.forgets_recent_producers(cx) {
                tracing::warn!(
                    "producers that wrote in the last minutes are forgotten for lack of memory, so a retried batch may be \
                     written twice: reuse producers, or raise klamm.memory.bytes"
                );
            }
            self.producer_eviction.recent_count += 1;
            self.producer_eviction.last_recent_ms = Some(cx.now.elapsed_ms);
        }
    }

    /// Whether recent producers have lately used up the capacity.
    fn refuses_producers(&self, cx: &Context) -> bool {
        let exhausted_ms = self.producer_eviction.exhausted_ms;
        exhausted_ms.is_some_and(|at_ms| cx.now.elapsed_ms < at_ms + PRODUCER_RETRY_MS)
    }

    /// The memory of the producers. It has a capacity only while new ones are refused: idle ones make way, so they may
    /// well fill it.
    pub(crate) fn producer_usage(&self, cx: &Context) -> StateUsage {
        let mut usage = self.counter_map.producer_meter.usage_as("producers");
        usage.capacity_bytes = usage.capacity_bytes.filter(|_| self.refuses_producers(cx));
        usage
    }

    /// How many producers were forgotten while they might still retry a batch.
    pub(crate) fn forgotten_recent_producers(&self) -> u64 {
        self.producer_eviction.recent_count
    }

    /// Whether that has happened in the last hour.
    pub(crate) fn forgets_recent_producers(&self, cx: &Context) -> bool {
        let last_ms = self.producer_eviction.last_recent_ms;
        last_ms.is_some_and(|last_ms| cx.now.elapsed_ms < last_ms + REPORTED_MS)
    }
}
