//! The `min.insync.replicas` with which the controller counts.
//!
//! The controller takes a replica that leaves the ISR for eligible if the leader cannot commit without it. If it counted with a higher
//! value than the leader, it could elect a replica that lacks acknowledged records. A value of the topic or of all brokers is the same on every
//! node, but the brokers' files may differ. So each broker registers its own, and the lowest among a partition's replicas counts.

use crate::image::{Broker, MetadataImage, PartitionState, safe_min_isr};

/// Each broker names this among its features. Its highest level is the `min.insync.replicas` that the broker was started with, or 0.
pub const MIN_ISR_FEATURE: &str = "klamm.min.insync.replicas";

/// A partition's `min.insync.replicas`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MinIsr {
    Fixed(usize),
    /// No setting has a value, so it follows the number of replicas.
    SafeDefault,
}

impl MinIsr {
    /// The lowest value among the brokers of a partition's replicas.
    pub(crate) fn of_replicas(image: &MetadataImage, partition: &PartitionState) -> MinIsr {
        let brokers = partition.replicas.iter().filter_map(|id| image.broker(*id));
        let values = brokers.map(|broker| MinIsr::of_broker(broker));
        // The default is 1 or 2, so it lies between these.
        let lowest =
            values.min_by_key(|value| (value.for_replicas(usize::MAX), *value != MinIsr::SafeDefault));
        lowest.unwrap_or(MinIsr::Fixed(1))
    }

    /// A registration of the previous release has no value, so its broker may count with any.
    fn of_broker(broker: &Broker) -> MinIsr {
        match broker.features.get(MIN_ISR_FEATURE) {
            Some((_, 0)) => MinIsr::SafeDefault,
            Some((_, level)) => MinIsr::Fixed(usize::try_from(*level).unwrap_or(1)),
            None => MinIsr::Fixed(1),
        }
    }

    /// The smallest ISR with which a partition with so many replicas commits records.
    pub(crate) fn for_replicas(self, replicas: usize) -> usize {
        match self {
            MinIsr::Fixed(value) => value.min(replicas).max(1),
            MinIsr::SafeDefault => safe_min_isr(replicas),
        }
    }
}
