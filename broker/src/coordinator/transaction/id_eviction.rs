//! Forgets idle transactional ids before their expiry, oldest first, when the ids can borrow no more memory.
//!
//! Flink takes a new id for each checkpoint, so most ids are never used again. An id is idle if it has no open
//! transaction, and no connected producer. A connection holds only its latest id: Flink reuses its producers with new ids.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use klamm_protocol::{ErrorCode, Str};

use super::interface::TransactionCaller;
use super::runtime::TransactionCoordinator;
use crate::{ConnectionId, Now};

/// Most ids that one event forgets. The appends of their tombstones cause further events.
const STEP_IDS_MAX: usize = 500;

/// A step ends when the ids take this part of their capacity, so that its tombstones share batches.
const TARGET_PERCENT: usize = 99;

/// The longest wait for coordinator partitions that are loading. The oldest ids may be in those.
const LOAD_WAIT_MS: u64 = 60_000;

/// An id that was used within this time may well have a producer, such as a nightly job.
const RECENT_MS: i64 = 86_400_000;

/// How long the health check reports that recent ids were forgotten.
const REPORTED_MS: u64 = 3_600_000;

#[derive(Debug, Default)]
pub(super) struct IdEviction {
    /// The open connections that have sent an InitProducerId or an EndTxn, each with the id that it holds.
    connections: BTreeMap<ConnectionId, Option<Str>>,
    waiting_since_ms: Option<u64>,
    /// How many recent ids were forgotten, and when the last of them was.
    recent_count: u64,
    last_recent_ms: Option<u64>,
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EvictionStep {
    Freed,
    WaitsForLoad,
    NothingFreed,
}

impl TransactionCoordinator {
    /// Notes a producer's connection when its request arrives. The request may wait, and outlast the connection.
    pub(crate) fn on_producer_request(&mut self, connection: ConnectionId) {
        if self.config.memory.can_forget_ids() {
            self.eviction.connections.entry(connection).or_default();
        }
    }

    /// Keeps an id while the connection of its producer is open, in place of that connection's previous id.
    pub(super) fn hold_id(&mut self, connection: ConnectionId, id: &Str) {
        let Some(held) = self.eviction.connections.get_mut(&connection) else {
            return;
        };
        if held.as_ref() != Some(id)
            && let Some(previous) = held.replace(id.detached())
        {
            self.release_id(connection, &previous);
        }
        if let Ok(txn_partition) = self.active(id) {
            txn_partition.hold_id(connection, id);
        }
    }

    fn release_id(&mut self, connection: ConnectionId, id: &Str) {
        if let Ok(txn_partition) = self.active(id) {
            txn_partition.release_id(connection, id);
        }
    }

    pub(crate) fn disconnect(&mut self, connection: ConnectionId) {
        if let Some(Some(id)) = self.eviction.connections.remove(&connection) {
            self.release_id(connection, &id);
        }
    }

    /// Makes room for an id, if it is new.
    ///
    /// # Errors
    /// POLICY_VIOLATION: no id can be forgotten. COORDINATOR_LOAD_IN_PROGRESS: that is not known yet.
    pub(super) fn admit_id(
        &mut self,
        now: Now,
        caller: TransactionCaller,
        id: &Str,
    ) -> Result<(), ErrorCode> {
        if self.config.memory.admits_id(caller.is_service) || !self.is_new_id(id) {
            return Ok(());
        }
        match self.evict_ids(now) {
            EvictionStep::Freed => Ok(()),
            EvictionStep::WaitsForLoad => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
            EvictionStep::NothingFreed => {
                let reason = match self.config.memory.can_forget_ids() {
                    true => "all other ids are in use",
                    false => "transactional.id.expiration.ms is set, so no id is forgotten sooner",
                };
                tracing::warn!(transactional_id = %&**id, reason, "refused a new transactional id for lack of memory: raise klamm.memory.bytes");
                Err(ErrorCode::POLICY_VIOLATION)
            }
        }
    }

    fn is_new_id(&mut self, id: &Str) -> bool {
        !id.is_empty()
            && (self.active(id)).is_ok_and(|txn_partition| !txn_partition.transactions.contains_key(id))
    }

    /// Whether [`evict_ids`](Self::evict_ids) has something to do.
    pub(crate) fn needs_eviction(&self) -> bool {
        self.config.memory.has_ids_to_forget() || self.eviction.waiting_since_ms.is_some()
    }

    /// Forgets some of the oldest ids of all coordinator partitions, if the ids exceed their capacity.
    pub(crate) fn evict_ids(&mut self, now: Now) -> EvictionStep {
        let waiting_since_ms = self.eviction.waiting_since_ms.take();
        if !self.config.memory.has_ids_to_forget() {
            return EvictionStep::NothingFreed;
        }
        if self.partitions.active_from(0).count() < self.partitions.count(0..i32::MAX) {
            let since_ms = waiting_since_ms.unwrap_or(now.elapsed_ms);
            self.eviction.waiting_since_ms = Some(since_ms);
            if now.elapsed_ms < since_ms + LOAD_WAIT_MS {
                return EvictionStep::WaitsForLoad;
            }
        }
        let oldest = self
            .partitions
            .active_from(0)
            .filter_map(|(partition, txn_partition)| {
                Some(Reverse((txn_partition.first_idle_ms(now)?, partition)))
            });
        let mut oldest: BinaryHeap<_> = oldest.collect();
        let mut step = EvictionStep::NothingFreed;
        for _ in 0..STEP_IDS_MAX {
            let Some(Reverse((_, partition))) = oldest.pop() else {
                break;
            };
            let txn_partition = self
                .partitions
                .active(partition)
                .expect("it has just been listed");
            let used_ms = txn_partition.forget_first_idle_id(now);
            oldest.extend(
                txn_partition
                    .first_idle_ms(now)
                    .map(|idle_ms| Reverse((idle_ms, partition))),
            );
            if used_ms.is_some_and(|used_ms| now.unix_ms.saturating_sub(used_ms) < RECENT_MS) {
                self.on_recent_id_forgotten(now);
            }
            step = EvictionStep::Freed;
            if self.config.memory.ids_fit_in_percent(TARGET_PERCENT) {
                break;
            }
        }
        step
    }

    fn on_recent_id_forgotten(&mut self, now: Now) {
        if !self.forgets_recent_ids(now) {
            tracing::warn!(
                "transactional ids that were used in the last day are forgotten for lack of memory, so their producers \
                 have to start again: reuse ids, or raise klamm.memory.bytes"
            );
        }
        self.eviction.recent_count += 1;
        self.eviction.last_recent_ms = Some(now.elapsed_ms);
    }

    /// How many ids were forgotten within a day of their last use.
    pub(crate) fn forgotten_recent_ids(&self) -> u64 {
        self.eviction.recent_count
    }

    /// Whether that has happened in the last hour.
    pub(crate) fn forgets_recent_ids(&self, now: Now) -> bool {
        let last_ms = self.eviction.last_recent_ms;
        last_ms.is_some_and(|last_ms| now.elapsed_ms < last_ms + REPORTED_MS)
    }
}
