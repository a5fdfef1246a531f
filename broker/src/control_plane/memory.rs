//! Keeps the node's [`MemoryLedger`] up to date with the metadata and with the memory of the process.

use klamm_support::memory::MemoryPressure;

use crate::context::Context;
use crate::control_plane::ControlPlane;
use crate::metadata::internal_topics::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use crate::state_memory::{MemoryLedger, MemoryShare, StateCharge, StateUsage, all_partition_bytes};

/// The least time between two measurements of the pressure.
const PRESSURE_INTERVAL_MS: u64 = 100;

/// The kinds of state that a coordinator loads from each internal topic.
const LOADED_STATE: [(&str, [MemoryShare; 2]); 2] = [
    (CONSUMER_OFFSETS, [MemoryShare::Groups, MemoryShare::GroupMembers]),
    (
        TRANSACTION_STATE,
        [MemoryShare::TransactionalIds, MemoryShare::OpenTransactions],
    ),
];

pub(super) struct NodeMemory {
    pub ledger: MemoryLedger,
    partitions: StateCharge,
    /// The metadata that the ledger knows.
    metadata_index: Option<u64>,
    /// Only the server measures the process.
    measure_pressure: fn() -> MemoryPressure,
    next_measurement_ms: u64,
}

impl NodeMemory {
    pub(crate) fn new(ledger: MemoryLedger) -> NodeMemory {
        NodeMemory {
            partitions: ledger.meter_of(MemoryShare::Partitions).new_charge(0),
            ledger,
            metadata_index: None,
            measure_pressure: || MemoryPressure::Low,
            next_measurement_ms: 0,
        }
    }
}

impl ControlPlane {
    /// Makes the ledger follow the pressure that `measure` returns. Returns the ledger, for the shell's own state.
    pub(crate) fn follow_memory_pressure(&mut self, measure: fn() -> MemoryPressure) -> MemoryLedger {
        self.memory.measure_pressure = measure;
        self.memory.ledger.clone()
    }

    /// Updates the ledger after an event, and lets the coordinators give back memory. It needs no timer of its own.
    pub(super) fn review_memory(&mut self) {
        if !self.memory.ledger.has_limit() {
            return;
        }
        let metadata_index = Some(self.cx.metadata_index);
        let is_new_metadata =
            std::mem::replace(&mut self.memory.metadata_index, metadata_index) != metadata_index;
        if is_new_metadata {
            for (topic, shares) in LOADED_STATE {
                let percent = failover_percent(&self.cx, topic);
                for share in shares {
                    self.memory.ledger.set_failover_percent(share, percent);
                }
            }
        }
        if is_new_metadata || self.memory.next_measurement_ms <= self.cx.now.elapsed_ms {
            self.memory.next_measurement_ms = self.cx.now.elapsed_ms + PRESSURE_INTERVAL_MS;
            let partition_bytes = self.partition_bytes();
            self.memory.partitions.set_bytes(partition_bytes);
            self.memory.ledger.set_pressure((self.memory.measure_pressure)());
        }
        self.coordinators.evict_transactional_ids(&self.cx);
    }

    /// The memory of the partitions. It has no bound if an operator has set `klamm.max.partitions`.
    pub(super) fn partition_usage(&self) -> StateUsage {
        let capacity_bytes = match self.cx.config.values.set("klamm.max.partitions") {
            Some(_) => None,
            None => self.memory.partitions.meter().capacity_bytes(),
        };
        StateUsage::new("partitions", self.partition_bytes(), capacity_bytes)
    }

    fn partition_bytes(&self) -> usize {
        let image = &self.cx.image;
        let replicas = self.replicas.shards().len();
        all_partition_bytes(
            &self.cx.config,
            image.brokers().count(),
            image.partition_count(),
            replicas,
        )
    }
}

/// How far a coordinator's state grows if this broker comes to lead all its replicas of the internal topic, in percent.
fn failover_percent(cx: &Context, topic: &str) -> usize {
    let Some(topic) = cx.image.topic_by_name(topic) else {
        return 100;
    };
    let (mut hosted, mut led, mut replication_factor) = (0, 0, 1);
    for state in topic.partitions.iter() {
        hosted += usize::from(state.replicas.contains(&cx.broker()));
        led += usize::from(state.leader == cx.broker());
        replication_factor = replication_factor.max(state.replicas.len());
    }
    growth_percent(hosted, led, replication_factor)
}

/// A few partitions say little about the size of the others, so a broker never assumes less than its even part.
fn growth_percent(hosted: usize, led: usize, replication_factor: usize) -> usize {
    (hosted * 100 / led.max(1)).clamp(100, replication_factor * 100)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_room_for_a_failover_shrinks_as_a_broker_takes_over_partitions() {
        let percents = [0, 1, 17, 25, 50].map(|led| growth_percent(50, led, 3));
        assert_eq!(percents, [300, 300, 294, 200, 100]);
        assert_eq!(growth_percent(0, 0, 3), 100);
    }
}
