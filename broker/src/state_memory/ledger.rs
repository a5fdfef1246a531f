//! [`MemoryLedger`]: decides how far each kind of state may grow beyond its share.
//!
//! A kind may borrow while all state together takes less than half of the memory limit. The other half is for buffers,
//! the services and the page cache. What a kind of lower [`Priority`] has borrowed counts as free, because that kind
//! then finds itself above its capacity, and forgets entries. `docs/internals/decisions/memory.md` has the reasons.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use klamm_support::memory::MemoryPressure;

use super::{EntryQuota, MemoryLimit, MemoryShare, StateMeter};
use crate::config::BrokerConfig;

/// Kinds borrow until all state takes this many eighths of the limit.
const POOL_EIGHTHS: usize = 4;

/// Which kind gets the memory that several want to borrow. The lowest gives it back first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// Clients work without the entries, at a higher cost.
    Cache,
    /// A forgotten producer may write a batch twice.
    Producers,
    /// The producer of a forgotten transactional id has to start again.
    TransactionalIds,
    /// The entries are never dropped.
    Lasting,
}

/// What a kind of state may take under a memory limit.
#[derive(Clone, Copy, Debug)]
struct ShareTerms {
    limit_bytes: usize,
    share_bytes: usize,
    /// The part of the share that it has whatever the others borrow. Only the partitions lose any: their share is by far
    /// the largest, and the process could not bear it on top of a full pool.
    guaranteed_bytes: usize,
    /// The most that it reaches by borrowing.
    bytes_max: usize,
    priority: Priority,
}

impl ShareTerms {
    fn new(share: MemoryShare, limit_bytes: usize) -> ShareTerms {
        use MemoryShare::*;
        let (priority, eighths_max) = match share {
            Groups | GroupMembers | OpenTransactions | ShareSessions | ShareWindows => {
                (Priority::Lasting, POOL_EIGHTHS)
            }
            // Partitions and connections take more than their estimates once they are busy.
            Partitions => (Priority::Lasting, 3),
            Connections => (Priority::Lasting, 2),
            TransactionalIds => (Priority::TransactionalIds, POOL_EIGHTHS),
            Producers => (Priority::Producers, POOL_EIGHTHS),
            // The page cache is a better use for the rest.
            FetchSessions | WaitingFetches => (Priority::Cache, 2),
            UnsentResponses | WaitingJobs | CompactionKeys => (Priority::Cache, 0),
        };
        let share_bytes = limit_bytes / share.divisor();
        ShareTerms {
            limit_bytes,
            share_bytes,
            guaranteed_bytes: match share {
                Partitions => share_bytes / 4,
                _ => share_bytes,
            },
            bytes_max: limit_bytes / 8 * eighths_max,
            priority,
        }
    }
}

/// The memory of one kind of state.
#[derive(Debug)]
pub(super) struct ShareAccount {
    pub used_bytes: AtomicUsize,
    /// `None` without a memory limit.
    terms: Option<ShareTerms>,
    /// The size to which a failover can make it grow, in percent of its present size.
    failover_percent: AtomicUsize,
    /// The most that it may reach by borrowing under the present pressure.
    ceiling_bytes: AtomicUsize,
}

impl Default for ShareAccount {
    fn default() -> ShareAccount {
        ShareAccount::new(None)
    }
}

impl ShareAccount {
    fn new(terms: Option<ShareTerms>) -> ShareAccount {
        ShareAccount {
            used_bytes: AtomicUsize::new(0),
            terms,
            failover_percent: AtomicUsize::new(100),
            ceiling_bytes: AtomicUsize::new(usize::MAX),
        }
    }

    /// What it may always take; `None` without a limit.
    pub(crate) fn guaranteed_bytes(&self) -> Option<usize> {
        self.terms.map(|terms| terms.guaranteed_bytes)
    }

    pub(crate) fn can_forget(&self) -> bool {
        self.terms.is_some_and(|terms| terms.priority < Priority::Lasting)
    }

    /// What it may take now, beside the others in `all`.
    pub(crate) fn capacity_bytes(&self, all: &[Arc<ShareAccount>]) -> Option<usize> {
        let ceiling_bytes = self.ceiling_bytes.load(Relaxed).max(self.terms?.share_bytes);
        Some(self.capacity_without_pressure(all)?.min(ceiling_bytes))
    }

    pub(crate) fn capacity_without_pressure(&self, all: &[Arc<ShareAccount>]) -> Option<usize> {
        let terms = self.terms?;
        let others = all.iter().filter(|other| !std::ptr::eq(&***other, self));
        let lent_bytes: usize = others.clone().map(|other| other.lasting_borrowed_bytes()).sum();
        let taken_bytes: usize = others.map(|other| other.bytes_kept_from(terms.priority)).sum();
        let pool_bytes = terms.limit_bytes / 8 * POOL_EIGHTHS;
        let unlent_bytes = pool_bytes.saturating_sub(lent_bytes);
        let own_bytes = unlent_bytes.clamp(terms.guaranteed_bytes, terms.share_bytes);
        let free_bytes = pool_bytes.saturating_sub(taken_bytes);
        let borrowing_bytes = free_bytes.saturating_mul(100) / self.failover_percent.load(Relaxed);
        Some(own_bytes.max(borrowing_bytes.min(terms.bytes_max)))
    }

    /// What it has borrowed and never gives back, after a failover.
    fn lasting_borrowed_bytes(&self) -> usize {
        let Some(terms) = self.terms.filter(|terms| terms.priority == Priority::Lasting) else {
            return 0;
        };
        let borrowed_bytes = self.used_bytes.load(Relaxed).saturating_sub(terms.share_bytes);
        borrowed_bytes.saturating_mul(self.failover_percent.load(Relaxed)) / 100
    }

    /// The memory that it does not give back to a borrower of this priority.
    fn bytes_kept_from(&self, borrower: Priority) -> usize {
        let used_bytes = self.used_bytes.load(Relaxed);
        let bytes = used_bytes.saturating_mul(self.failover_percent.load(Relaxed)) / 100;
        match self.terms {
            Some(terms) if terms.priority < borrower => bytes.min(terms.share_bytes),
            _ => bytes,
        }
    }

    fn set_pressure(&self, pressure: MemoryPressure) {
        let Some(terms) = self.terms else { return };
        let ceiling_bytes = match (pressure, terms.priority) {
            (MemoryPressure::Low, _) => usize::MAX,
            (_, Priority::Cache | Priority::Producers) => 0,
            (MemoryPressure::Critical, Priority::TransactionalIds) => 0,
            // It keeps the size that it had when the pressure rose.
            _ => match self.ceiling_bytes.load(Relaxed) {
                usize::MAX => self.used_bytes.load(Relaxed),
                frozen_bytes => frozen_bytes,
            },
        };
        self.ceiling_bytes.store(ceiling_bytes, Relaxed);
    }
}

/// The accounts of all kinds of state of one node. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct MemoryLedger {
    /// In the order of [`MemoryShare::ALL`].
    accounts: Vec<Arc<ShareAccount>>,
}

impl Default for MemoryLedger {
    fn default() -> MemoryLedger {
        MemoryLedger::new(MemoryLimit::default())
    }
}

impl MemoryLedger {
    pub(crate) fn new(limit: MemoryLimit) -> MemoryLedger {
        MemoryLedger::with_terms(limit, |_, _| {})
    }

    /// The ledger of a node. Settings that an operator has given take precedence over the usual terms.
    pub(crate) fn from_config(config: &BrokerConfig) -> MemoryLedger {
        let is_set = |name| config.values.set(name).is_some();
        MemoryLedger::with_terms(MemoryLimit::from_config(config), |share, terms| match share {
            MemoryShare::GroupMembers if is_set("klamm.group.memory.bytes") => {
                terms.share_bytes = terms.share_bytes.saturating_add(config.group.memory_bytes);
                terms.guaranteed_bytes = terms.share_bytes;
            }
            MemoryShare::TransactionalIds if is_set("transactional.id.expiration.ms") => {
                terms.priority = Priority::Lasting;
            }
            _ => {}
        })
    }

    fn with_terms(limit: MemoryLimit, adjust: impl Fn(MemoryShare, &mut ShareTerms)) -> MemoryLedger {
        let accounts = MemoryShare::ALL.into_iter().enumerate().map(|(index, share)| {
            assert_eq!(index, share as usize, "a share is the index of its account");
            let mut terms = limit.0.map(|limit_bytes| ShareTerms::new(share, limit_bytes));
            if let Some(terms) = &mut terms {
                adjust(share, terms);
            }
            Arc::new(ShareAccount::new(terms))
        });
        MemoryLedger {
            accounts: accounts.collect(),
        }
    }

    pub(crate) fn has_limit(&self) -> bool {
        self.accounts[0].terms.is_some()
    }

    pub(crate) fn meter_of(&self, share: MemoryShare) -> StateMeter {
        StateMeter::new(Arc::clone(&self.accounts[share as usize]), self.accounts.clone())
    }

    /// The quota of a table with at most `count_max` entries, each of `entry_bytes`.
    pub(crate) fn new_quota(&self, share: MemoryShare, count_max: usize, entry_bytes: usize) -> EntryQuota {
        EntryQuota::new(&self.meter_of(share), count_max, entry_bytes)
    }

    /// Keeps memory free for the state that this node loads if others fail. The kind may then grow to `percent` of its
    /// present size.
    pub(crate) fn set_failover_percent(&self, share: MemoryShare, percent: usize) {
        assert!(percent >= 100, "a failover only adds state");
        self.accounts[share as usize]
            .failover_percent
            .store(percent, Relaxed);
    }

    /// Follows the measured memory of the process, since the estimates do not cover all of it.
    pub(crate) fn set_pressure(&self, pressure: MemoryPressure) {
        for account in &self.accounts {
            account.set_pressure(pressure);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::MemoryShare::*;
    use super::*;

    const MIB: usize = 1 << 20;

    fn new_ledger() -> MemoryLedger {
        MemoryLedger::new(MemoryLimit(Some(256 * MIB)))
    }

    fn capacities_mib<const N: usize>(ledger: &MemoryLedger, shares: [MemoryShare; N]) -> [usize; N] {
        shares.map(|share| ledger.meter_of(share).capacity_bytes().unwrap() / MIB)
    }

    #[test]
    fn a_kind_borrows_what_is_free_and_the_others_keep_their_shares() {
        let ledger = new_ledger();
        let shares = [Groups, TransactionalIds, Partitions, Connections, FetchSessions];
        assert_eq!(capacities_mib(&ledger, shares), [128, 128, 96, 64, 64]);
        let mut groups = ledger.meter_of(Groups).new_charge(80 * MIB);
        assert_eq!(capacities_mib(&ledger, shares), [128, 48, 64, 48, 48]);
        groups.set_bytes(128 * MIB);
        assert_eq!(capacities_mib(&ledger, shares), [128, 8, 16, 32, 16]);
    }

    #[test]
    fn what_can_be_forgotten_makes_way_for_what_cannot() {
        let ledger = new_ledger();
        let producers = ledger.meter_of(Producers).new_charge(120 * MIB);
        let shares = [Groups, TransactionalIds, Producers, FetchSessions];
        assert_eq!(capacities_mib(&ledger, shares), [112, 112, 128, 16]);
        assert!(!producers.meter().is_full());
        let _ids = ledger.meter_of(TransactionalIds).new_charge(100 * MIB);
        assert_eq!(capacities_mib(&ledger, shares), [104, 112, 28, 16]);
        assert!(producers.meter().is_full());
    }

    #[test]
    fn a_coordinator_leaves_room_for_the_state_that_a_failover_brings() {
        let ledger = new_ledger();
        ledger.set_failover_percent(Groups, 400);
        let _groups = ledger.meter_of(Groups).new_charge(20 * MIB);
        assert_eq!(capacities_mib(&ledger, [Groups, OpenTransactions]), [32, 48]);
    }

    #[test]
    fn partitions_keep_their_share_while_the_others_stay_within_theirs() {
        let ledger = new_ledger();
        let _charges = [Groups, GroupMembers, Producers, FetchSessions].map(|share| {
            ledger.set_failover_percent(share, 300);
            ledger.meter_of(share).new_charge(16 * MIB)
        });
        assert_eq!(capacities_mib(&ledger, [Partitions]), [64]);
    }

    #[test]
    fn pressure_ends_borrowing_and_takes_back_the_cheapest_entries_first() {
        let ledger = new_ledger();
        let shares = [Groups, TransactionalIds, Producers];
        let mut charges = shares.map(|share| ledger.meter_of(share).new_charge(30 * MIB));
        ledger.set_pressure(MemoryPressure::High);
        assert_eq!(capacities_mib(&ledger, shares), [30, 30, 16]);
        charges[1].set_bytes(29 * MIB);
        ledger.set_pressure(MemoryPressure::High);
        assert_eq!(capacities_mib(&ledger, shares), [30, 30, 16]);
        ledger.set_pressure(MemoryPressure::Critical);
        assert_eq!(capacities_mib(&ledger, shares), [30, 8, 16]);
        ledger.set_pressure(MemoryPressure::Low);
        assert_eq!(capacities_mib(&ledger, shares), [104, 82, 69]);
    }

    #[test]
    fn tables_divide_what_their_kind_can_borrow() {
        let ledger = new_ledger();
        let mut quota = ledger.new_quota(FetchSessions, 50_000, 1024).divided_by(2);
        assert!(quota.admits(25_000) && !quota.admits(25_001));
        quota.set_count(20 * 1024);
        assert_eq!(ledger.meter_of(FetchSessions).used_bytes(), 20 * MIB);
        let _groups = ledger.meter_of(Groups).new_charge(128 * MIB);
        assert_eq!(quota.entries_max(), 8 * 1024);
    }
}
