//! The shares of the memory limit for what clients make the broker remember.
//!
//! Buffers get their sizes from the [`MemoryLimit`]. State is counted in a [`StateMeter`], through the [`StateCharge`] that
//! each entry owns or the [`EntryQuota`] of its table. A charge never fails, so a log is always loaded whole. Requests check
//! the meter before they add an entry, and the node's [`MemoryLedger`] lends it what other kinds of state leave free.
//! Sizes are estimates, and include the nodes of the maps around an entry.

mod ledger;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use klamm_support::memory;
pub(crate) use ledger::MemoryLedger;
use ledger::ShareAccount;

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
    Connections,
    UnsentResponses,
    WaitingJobs,
    CompactionKeys,
}

impl MemoryShare {
    const ALL: [MemoryShare; 14] = [
        Self::Partitions,
        Self::Producers,
        Self::Groups,
        Self::GroupMembers,
        Self::TransactionalIds,
        Self::OpenTransactions,
        Self::FetchSessions,
        Self::WaitingFetches,
        Self::ShareSessions,
        Self::ShareWindows,
        Self::Connections,
        Self::UnsentResponses,
        Self::WaitingJobs,
        Self::CompactionKeys,
    ];

    /// The limit divided by this is the share.
    fn divisor(self) -> usize {
        match self {
            Self::Partitions => 4,
            Self::Connections | Self::UnsentResponses => 8,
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
    pub(crate) fn from_config(config: &BrokerConfig) -> MemoryLimit {
        MemoryLimit(config.memory_limit_bytes())
    }

    /// The limit that the binary has set, for the shell.
    pub(crate) fn of_process() -> MemoryLimit {
        MemoryLimit(memory::limit_bytes())
    }

    /// The size of a share; `None` without a limit.
    fn share_bytes(self, share: MemoryShare) -> Option<usize> {
        self.0.map(|bytes| bytes / share.divisor())
    }

    /// Lowers a number of bytes to the size of a share.
    pub(crate) fn fit_bytes(self, share: MemoryShare, bytes_max: usize) -> usize {
        self.fit_count(share, bytes_max, 1)
    }

    /// Lowers a number of entries to what fits into a share.
    pub(crate) fn fit_count(self, share: MemoryShare, count_max: usize, entry_bytes: usize) -> usize {
        self.share_bytes(share)
            .map_or(count_max, |bytes| count_max.min(bytes / entry_bytes))
    }
}

/// The memory that one kind of the broker's state takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateUsage {
    /// The kind, such as `groups`.
    pub state: &'static str,
    /// An estimate of its bytes.
    pub used_bytes: usize,
    /// The bytes at which it would take no new entries now; `None` without a limit.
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
    account: Arc<ShareAccount>,
    /// The accounts of its ledger.
    all: Vec<Arc<ShareAccount>>,
}

impl StateMeter {
    fn new(account: Arc<ShareAccount>, all: Vec<Arc<ShareAccount>>) -> StateMeter {
        StateMeter(Arc::new(MeterState { account, all }))
    }

    /// Counts bytes until the charge is dropped.
    pub(crate) fn new_charge(&self, bytes: usize) -> StateCharge {
        self.0.account.used_bytes.fetch_add(bytes, Ordering::Relaxed);
        StateCharge {
            meter: self.clone(),
            bytes,
        }
    }

    /// Its share, with what it can borrow now; `None` without a limit.
    pub(crate) fn capacity_bytes(&self) -> Option<usize> {
        self.0.account.capacity_bytes(&self.0.all)
    }

    /// Whether the state has to forget idle entries when it exceeds its capacity.
    pub(crate) fn can_forget(&self) -> bool {
        self.0.account.can_forget()
    }

    /// Whether the state, with `more_bytes`, takes at most this part of its capacity.
    pub(crate) fn fits_in_percent(&self, percent: usize, more_bytes: usize) -> bool {
        let fits =
            |capacity: usize| self.used_bytes() + more_bytes <= (capacity / 100).saturating_mul(percent);
        // The first check reads no other kind's counter, which other threads may be writing.
        self.0.account.guaranteed_bytes().is_none_or(fits) || self.capacity_bytes().is_none_or(fits)
    }

    pub(crate) fn is_full(&self) -> bool {
        !self.fits_in_percent(100, 0)
    }

    /// Whether the reserve beyond the capacity is used up too. It is a quarter of the share, for work that has begun.
    pub(crate) fn is_overdrawn(&self) -> bool {
        self.is_full() && self.exceeds_reserve(self.capacity_bytes())
    }

    /// Like [`is_overdrawn`](Self::is_overdrawn), but not merely because the pressure has lowered the capacity.
    pub(crate) fn is_overdrawn_by_growth(&self) -> bool {
        self.exceeds_reserve(self.0.account.capacity_without_pressure(&self.0.all))
    }

    fn exceeds_reserve(&self, capacity_bytes: Option<usize>) -> bool {
        let reserve_bytes = self.0.account.guaranteed_bytes().unwrap_or(0) / 4;
        capacity_bytes.is_some_and(|bytes| self.used_bytes().saturating_sub(reserve_bytes) > bytes)
    }

    /// Whether a client may add an entry. The platform's services have not filled the share, and may use the reserve.
    pub(crate) fn admits_entry(&self, is_service: bool) -> bool {
        match is_service {
            true => !self.is_overdrawn(),
            false => !self.is_full(),
        }
    }

    pub(crate) fn usage_as(&self, state: &'static str) -> StateUsage {
        StateUsage::new(state, self.used_bytes(), self.capacity_bytes())
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.0.account.used_bytes.load(Ordering::Relaxed)
    }
}

/// Bytes that count in a [`StateMeter`] until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct StateCharge {
    meter: StateMeter,
    bytes: usize,
}

impl StateCharge {
    pub(crate) fn meter(&self) -> &StateMeter {
        &self.meter
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn set_bytes(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes {
            // The addition wraps, and so subtracts if the charge shrinks.
            self.meter
                .0
                .account
                .used_bytes
                .fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// Notes that one of the charged entries has changed its size.
    pub(crate) fn replace_bytes(&mut self, before: usize, after: usize) {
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

/// The bound on a table whose entries are equal in size. It follows the capacity of their kind of state.
#[derive(Debug)]
pub(crate) struct EntryQuota {
    charge: StateCharge,
    entry_bytes: usize,
    /// The bound on all tables of the kind together, whatever memory is free.
    count_max: usize,
    tables: usize,
    /// The entries that the table may have without borrowing.
    guaranteed_count: usize,
}

impl Default for EntryQuota {
    fn default() -> EntryQuota {
        EntryQuota::new(&StateMeter::default(), usize::MAX, 1)
    }
}

impl EntryQuota {
    fn new(meter: &StateMeter, count_max: usize, entry_bytes: usize) -> EntryQuota {
        let guaranteed_bytes = meter.0.account.guaranteed_bytes();
        EntryQuota {
            charge: meter.new_charge(0),
            entry_bytes,
            count_max,
            tables: 1,
            guaranteed_count: guaranteed_bytes.map_or(count_max, |bytes| count_max.min(bytes / entry_bytes)),
        }
    }

    /// The quota of one of so many tables, which have equal parts.
    pub(crate) fn divided_by(mut self, tables: usize) -> EntryQuota {
        self.tables *= tables;
        self.guaranteed_count /= tables;
        self
    }

    pub(crate) fn guaranteed_count(&self) -> usize {
        self.guaranteed_count
    }

    /// The most entries that the table may have now.
    pub(crate) fn entries_max(&self) -> usize {
        let capacity_bytes = self.charge.meter().capacity_bytes();
        let fitting = capacity_bytes.map_or(usize::MAX, |bytes| bytes / self.entry_bytes);
        self.count_max.min(fitting) / self.tables
    }

    pub(crate) fn admits(&self, count: usize) -> bool {
        count <= self.guaranteed_count || count <= self.entries_max()
    }

    /// Notes the table's size. It is charged in steps, so that the shards rarely write to their common counter.
    pub(crate) fn set_count(&mut self, count: usize) {
        const STEP_ENTRIES: usize = 256;
        self.charge
            .set_bytes(count / STEP_ENTRIES * STEP_ENTRIES * self.entry_bytes);
    }
}

/// Whether a client is one of the platform's services. Another client with such an id gains only the bounded reserve.
pub(crate) fn is_service(client_id: &str) -> bool {
    client_id.starts_with("klamm-")
}

/// The most partitions of a cluster whose nodes are like this one. `klamm.max.partitions` replaces this bound.
pub(crate) fn partitions_in_memory_max(config: &BrokerConfig, meter: &StateMeter, brokers: usize) -> usize {
    match meter.capacity_bytes() {
        Some(bytes) if config.values.set("klamm.max.partitions").is_none() => {
            bytes / partition_bytes(config, brokers)
        }
        _ => usize::MAX,
    }
}

/// The memory for a cluster's partitions on this node, which has `replicas` of them.
pub(crate) fn all_partition_bytes(
    config: &BrokerConfig,
    brokers: usize,
    partitions: usize,
    replicas: usize,
) -> usize {
    (partitions * partition_bytes(config, brokers)).max(replicas * REPLICA_BYTES)
}

/// What a partition of the cluster costs this node on average.
fn partition_bytes(config: &BrokerConfig, brokers: usize) -> usize {
    match config.cluster.is_broker {
        true => (REPLICA_BYTES * USUAL_REPLICAS / brokers.max(USUAL_REPLICAS)).max(PARTITION_METADATA_BYTES),
        false => PARTITION_METADATA_BYTES,
    }
}
