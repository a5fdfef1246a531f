//! The work that the active controller has begun and not finished. None of it is in the log.
//!
//! A large change commits its partitions first, and the record of its cause last. Until then the cause stays: the broker
//! remains silent, or repeats its request. So a successor finds what is left in the image and finishes it.
//! `sweeps` and `departures` do the work.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_protocol::Uuid;
use klamm_protocol::ids::BrokerId;
use klamm_storage::LogKey;

use crate::reports::ReplicaReport;

/// The cost of changing a partition, where looking at one costs 1.
pub(super) const CHANGE_COST: usize = 8;

/// How much work is left in a step.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StepBudget(usize);

impl StepBudget {
    #[cfg(test)]
    pub(crate) const UNLIMITED: StepBudget = StepBudget(usize::MAX);

    /// A budget for changing this many partitions.
    pub(crate) fn of_changes(changes: usize) -> StepBudget {
        StepBudget(changes.saturating_mul(CHANGE_COST))
    }

    /// How many more partitions may change.
    pub(crate) fn changes(self) -> usize {
        self.0.div_ceil(CHANGE_COST)
    }

    pub(crate) fn is_spent(self) -> bool {
        self.0 == 0
    }

    pub(super) fn charge_look(&mut self) {
        self.0 = self.0.saturating_sub(1);
    }

    pub(crate) fn charge_changes(&mut self, changes: usize) {
        self.0 = self.0.saturating_sub(changes.saturating_mul(CHANGE_COST));
    }
}

/// Why a broker leaves all ISRs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// Its session has ended.
    Overdue,
    /// It has asked to be fenced.
    Requested,
    /// It shuts down.
    Stopping,
}

/// Work that visits many partitions once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Sweep {
    /// Elects leaders for the partitions that have none: those of one broker, or all.
    Leaderless(Option<BrokerId>),
    /// Takes a broker's replicas in failed directories out of the ISRs.
    LostDirectories { broker: BrokerId, lost: Vec<Uuid> },
    /// Acts on a broker's reports.
    Reports(BrokerId),
    /// Finds the brokers that lead in place of a preferred leader.
    FindImbalance,
    /// Returns this broker's partitions to their preferred leaders. It has returned its lease.
    Balance(BrokerId),
}

pub(super) struct PendingSweep {
    pub(super) sweep: Sweep,
    /// The last partition that it has visited.
    pub(super) cursor: Option<LogKey>,
}

/// How far the controller has got with the partitions of a broker whose registration is replaced or removed.
#[derive(Clone, Copy, Default)]
pub(super) struct Replacement {
    pub(super) has_given_up: bool,
    pub(super) cursor: Option<LogKey>,
}

#[derive(Default)]
pub(crate) struct Backlog {
    pub(super) departures: BTreeMap<BrokerId, Departure>,
    /// The departing brokers share one cursor, which wraps around.
    pub(super) departure_cursor: Option<LogKey>,
    /// By the broker and its next incarnation, which is `None` if it is unregistered.
    pub(super) replacements: BTreeMap<(BrokerId, Option<Uuid>), Replacement>,
    /// They take turns.
    pub(super) sweeps: VecDeque<PendingSweep>,
    /// The reports that each [`Sweep::Reports`] has left, oldest first.
    pub(super) reports: BTreeMap<BrokerId, VecDeque<ReplicaReport>>,
    /// What [`Sweep::FindImbalance`] has found so far.
    pub(super) imbalanced: BTreeSet<BrokerId>,
}

impl Backlog {
    /// Whether a step has anything to do. A replacement goes on with its request instead.
    pub(crate) fn has_work(&self) -> bool {
        self.has_departures() || !self.sweeps.is_empty()
    }

    pub(crate) fn has_departures(&self) -> bool {
        !self.departures.is_empty()
    }

    pub(crate) fn add_departure(&mut self, broker: BrokerId, departure: Departure) {
        self.departures.insert(broker, departure);
    }

    pub(super) fn is_overdue(&self, broker: BrokerId) -> bool {
        self.departures.get(&broker) == Some(&Departure::Overdue)
    }

    /// A broker that is heard again is not fenced after all, and keeps the partitions that it still has.
    pub(super) fn on_heard_from(&mut self, broker: BrokerId) {
        if self.is_overdue(broker) {
            tracing::info!(%broker, "broker is back before all its partitions have moved, and stays active");
            self.departures.remove(&broker);
        }
    }

    /// The brokers that are on their way out of all ISRs.
    pub(super) fn leaving(&self) -> impl Iterator<Item = BrokerId> {
        let replaced = self.replacements.keys().map(|(broker, _)| broker);
        self.departures.keys().chain(replaced).copied()
    }

    /// Adds a sweep, unless it is under way. Returns whether it was added.
    pub(crate) fn add_sweep(&mut self, sweep: Sweep) -> bool {
        let is_new = !self.has_sweep(&sweep);
        if is_new {
            self.sweeps.push_back(PendingSweep { sweep, cursor: None });
        }
        is_new
    }

    pub(crate) fn has_sweep(&self, sweep: &Sweep) -> bool {
        self.sweeps.iter().any(|pending| pending.sweep == *sweep)
    }

    pub(crate) fn retain_sweeps(&mut self, keeps: impl Fn(&Sweep) -> bool) {
        self.sweeps.retain(|pending| keeps(&pending.sweep));
    }

    /// Takes the result of [`Sweep::FindImbalance`], once that has ended.
    pub(crate) fn take_imbalanced(&mut self) -> BTreeSet<BrokerId> {
        match self.has_sweep(&Sweep::FindImbalance) {
            true => BTreeSet::new(),
            false => std::mem::take(&mut self.imbalanced),
        }
    }

    /// Drops the work for a registration that has ended.
    pub(super) fn forget(&mut self, id: BrokerId) {
        self.departures.remove(&id);
        self.replacements.retain(|(broker, _), _| *broker != id);
        self.reports.remove(&id);
        self.retain_sweeps(|sweep| match sweep {
            Sweep::LostDirectories { broker, .. } | Sweep::Reports(broker) => *broker != id,
            Sweep::Leaderless(_) | Sweep::FindImbalance | Sweep::Balance(_) => true,
        });
    }
}
