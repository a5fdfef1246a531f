//! The shares of the memory limit for what clients make the broker remember.
//!
//! Caches and buffers get their sizes from the [`MemoryLimit`]. Lasting state is counted in a [`StateMeter`], through the
//! [`StateCharge`] that each entry owns. A charge never fails, so a log is always loaded whole. Requests check the meter
//! before they add an entry. Sizes are estimates, and include the nodes of the maps around an entry.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use klamm_client::memory;

use crate::config::BrokerConfig;

/// The memory of a replica whose log is open, and of a partition in the metadata alone.
const REPLICA_BYTES: usize = 6 << 10;
const PARTITION_METADATA_BYTES: usize = 512;

/// The replicas of a partition that the bound on a cluster's partitions assumes.
const USUAL_REPLICAS: usize = 3;

/// The memory of one producer in one log.
pub(crate) const PRODUCER_BYTES: usize = 350;

/// A use of memory that has a share of the limit.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MemoryShare {
    Partitions,
    Producers,
    Groups,
    GroupMembers,
    TransactionalIds,
    OpenTransactions,
    FetchSessions,
    WaitingFetches,
    ShareSessions,
    ShareWindows,
    UnsentResponses,
    WaitingJobs,
    CompactionKeys,
}

impl MemoryShare {
    /// The limit divided by this is the share.
    fn divisor(self) -> usize {
        match self {
            Self::Partitions => 4,
            Self::UnsentResponses => 8,
            Self::Producers
            | Self::Groups
            | Self::GroupMembers
            | Self::FetchSessions
            | Self::WaitingFetches
            | Self::WaitingJobs
            | Self::CompactionKeys => 16,
            Self::TransactionalIds | Self::OpenTransactions | Self::ShareWindows => 32,
            Self::ShareSessions => 64,
        }
    }
}

/// The memory limit of the process, if it has one. It is fixed at the start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemoryLimit(pub Option<usize>);

impl MemoryLimit {
    pub fn from_config(config: &BrokerConfig) -> MemoryLimit {
        MemoryLimit(config.memory_limit_bytes())
    }

    /// The limit that the binary has set, for the shell.
    pub fn of_process() -> MemoryLimit {
        MemoryLimit(memory::limit_bytes())
    }

    /// The size of a share; `None` without a limit.
    pub fn share_bytes(self, share: MemoryShare) -> Option<usize> {
        self.0.map(|bytes| bytes / share.divisor())
    }

    /// Lowers a number of bytes to the size of a share.
    pub fn fit_bytes(self, share: MemoryShare, bytes_max: usize) -> usize {
        self.fit_count(share, bytes_max, 1)
    }

    /// Lowers a number of entries to what fits into a share.
    pub fn fit_count(self, share: MemoryShare, count_max: usize, entry_bytes: usize) -> usize {
        self.share_bytes(share)
            .map_or(count_max, |bytes| count_max.min(bytes / entry_bytes))
    }

    /// An empty meter for a share.
    pub fn new_meter(self, share: MemoryShare) -> StateMeter {
        StateMeter::new(self.share_bytes(share))
    }
}

/// The memory that one kind of the broker's state takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateUsage {
    /// The kind, such as `groups`.
    pub state: &'static str,
    /// An estimate of its bytes.
    pub used_bytes: usize,
    /// Its share of the memory limit; `None` without a limit.
    pub capacity_bytes: Option<usize>,
}

impl StateUsage {
    /// The usage of a kind of state.
    pub fn new(state: &'static str, used_bytes: usize, capacity_bytes: Option<usize>) -> StateUsage {
        StateUsage {
            state,
            used_bytes,
            capacity_bytes,
        }
    }
}

/// Counts the bytes of one kind of state. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct StateMeter(Arc<MeterState>);

#[derive(Debug, Default)]
struct MeterState {
    used_bytes: AtomicUsize,
    capacity_bytes: Option<usize>,
}

impl StateMeter {
    pub fn new(capacity_bytes: Option<usize>) -> StateMeter {
        StateMeter(Arc::new(MeterState {
            used_bytes: AtomicUsize::new(0),
            capacity_bytes,
        }))
    }

    /// Counts bytes until the charge is dropped.
    pub fn new_charge(&self, bytes: usize) -> StateCharge {
        self.0.used_bytes.fetch_add(bytes, Ordering::Relaxed);
        StateCharge {
            meter: self.clone(),
            bytes,
        }
    }

    /// Whether the state, with `more_bytes`, takes at most this part of its share.
    pub fn fits_in_percent(&self, percent: usize, more_bytes: usize) -> bool {
        let fits =
            |capacity: usize| self.used_bytes() + more_bytes <= (capacity / 100).saturating_mul(percent);
        self.0.capacity_bytes.is_none_or(fits)
    }

    pub fn is_full(&self) -> bool {
        !self.fits_in_percent(100, 0)
    }

    /// Whether the reserve beyond the share is used up too, which is for work that has begun.
    pub fn is_overdrawn(&self) -> bool {
        !self.fits_in_percent(125, 0)
    }

    /// Whether a client may add an entry. The platform's services have not filled the share, and may use the reserve.
    pub fn admits_entry(&self, is_service: bool) -> bool {
        match is_service {
            true => !self.is_overdrawn(),
            false => !self.is_full(),
        }
    }

    pub fn usage_as(&self, state: &'static str) -> StateUsage {
        StateUsage::new(state, self.used_bytes(), self.0.capacity_bytes)
    }

    pub fn used_bytes(&self) -> usize {
        self.0.used_bytes.load(Ordering::Relaxed)
    }
}

/// Bytes that count in a [`StateMeter`] until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct StateCharge {
    meter: StateMeter,
    bytes: usize,
}

impl StateCharge {
    pub fn meter(&self) -> &StateMeter {
        &self.meter
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn set_bytes(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes {
            // The addition wraps, and so subtracts if the charge shrinks.
            self.meter
                .0
                .used_bytes
                .fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// Notes that one of the charged entries has changed its size.
    pub fn replace_bytes(&mut self, before: usize, after: usize) {
        self.set_bytes(self.bytes + after - before);
    }
}

impl Clone for StateCharge {
    fn clone(&self) -> StateCharge {
        self.meter.new_charge(self.bytes)
    }
}

impl Drop for StateCharge {
    fn drop(&mut self) {
        self.set_bytes(0);
    }
}

/// Whether a client is one of the platform's services. Another client with such an id gains only the bounded reserve.
pub(crate) fn is_service(client_id: &str) -> bool {
    client_id.starts_with("klamm-")
}

/// The most partitions of a cluster whose nodes are like this one.
pub(crate) fn partitions_in_memory_max(config: &BrokerConfig, brokers: usize) -> usize {
    let limit = limit_for_partitions(config);
    limit.fit_count(
        MemoryShare::Partitions,
        usize::MAX,
        partition_bytes(config, brokers),
    )
}

/// The memory for a cluster's partitions on this node, which has `replicas` of them.
pub(crate) fn partition_usage(
    config: &BrokerConfig,
    brokers: usize,
    partitions: usize,
    replicas: usize,
) -> StateUsage {
    let used_bytes = (partitions * partition_bytes(config, brokers)).max(replicas * REPLICA_BYTES);
    let capacity_bytes = limit_for_partitions(config).share_bytes(MemoryShare::Partitions);
    StateUsage::new("partitions", used_bytes, capacity_bytes)
}

/// An operator who sets `klamm.max.partitions` replaces the bound that follows from the memory limit.
fn limit_for_partitions(config: &BrokerConfig) -> MemoryLimit {
    match config.values.set("klamm.max.partitions") {
        Some(_) => MemoryLimit::default(),
        None => MemoryLimit::from_config(config),
    }
}

/// What a partition of the cluster costs this node on average.
fn partition_bytes(config: &BrokerConfig, brokers: usize) -> usize {
    match config.cluster.is_broker {
        true => (REPLICA_BYTES * USUAL_REPLICAS / brokers.max(USUAL_REPLICAS)).max(PARTITION_METADATA_BYTES),
        false => PARTITION_METADATA_BYTES,
    }
}
