//! Divides the memory for windows among share groups, so that a group with very many waiting records stops no other.

use std::collections::BTreeMap;

use klamm_protocol::Str;

use crate::base::limits::{PREVIEW_RUNS_MAX, RUNS_MAX, RUNS_OF_WINDOW, RUNS_RESERVE};
use crate::state_memory::{EntryQuota, MemoryLedger, MemoryShare};

/// A group may use the reserve while this many groups of its size still fit into the free part.
const RESERVE_SHARES: usize = 8;

/// The memory of a run.
const RUN_BYTES: usize = 100;

/// The bounds on runs together. Under a memory limit, all of them shrink in proportion.
const ALL_RUNS_MAX: usize = RUNS_MAX + RUNS_RESERVE + PREVIEW_RUNS_MAX;

/// The sizes of all windows or of all previews, in runs.
pub(super) struct WindowMemory {
    /// What any group may take without a memory limit, and what is left beyond that for small groups.
    common: usize,
    reserve: usize,
    quota: EntryQuota,
    total: usize,
    by_group: BTreeMap<Str, usize>,
}

impl WindowMemory {
    /// The memory for the windows from which members acquire records, as opposed to previews. All of it is free.
    pub(crate) fn for_members(memory: &MemoryLedger) -> WindowMemory {
        WindowMemory {
            common: RUNS_MAX,
            reserve: RUNS_RESERVE,
            quota: memory.new_quota(MemoryShare::ShareWindows, ALL_RUNS_MAX, RUN_BYTES),
            total: 0,
            by_group: BTreeMap::new(),
        }
    }

    /// Previews have their own memory, so that monitoring a stopped group holds up no other.
    pub(crate) fn for_previews(memory: &MemoryLedger) -> WindowMemory {
        WindowMemory {
            common: PREVIEW_RUNS_MAX / 2,
            reserve: PREVIEW_RUNS_MAX / 2,
            ..WindowMemory::for_members(memory)
        }
    }

    /// Lowers a bound on runs to the memory that windows can have now.
    fn fit_runs(&self, runs: usize) -> usize {
        runs * self.quota.entries_max() / ALL_RUNS_MAX
    }

    /// Notes the new size of one of a group's windows. `charged` is its size so far, and is updated.
    pub(crate) fn resize(&mut self, group: &Str, charged: &mut usize, runs: usize) {
        let before = std::mem::replace(charged, runs);
        if before == runs {
            return;
        }
        self.total = self.total + runs - before;
        self.quota.set_count(self.total);
        match self.by_group.get_mut(group) {
            Some(of_group) if *of_group + runs > before => *of_group = *of_group + runs - before,
            Some(_) => drop(self.by_group.remove(group)),
            None => drop(self.by_group.insert(group.detached(), runs)),
        }
    }

    /// Whether a group's window of this size may take new records. A small window always may.
    pub(crate) fn may_grow(&self, group: &Str, runs: usize) -> bool {
        runs <= RUNS_OF_WINDOW || self.has_capacity(group)
    }

    /// Whether a group may take more memory. Any group may until the common part is used up. After that, only a group
    /// that is small compared with the free memory may.
    pub(crate) fn has_capacity(&self, group: &Str) -> bool {
        let free = self
            .fit_runs(self.common + self.reserve)
            .saturating_sub(self.total);
        let of_group = self.by_group.get(group).copied().unwrap_or(0);
        self.total <= self.fit_runs(self.common) || of_group * RESERVE_SHARES < free
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state_memory::MemoryLimit;

    #[test]
    fn windows_and_previews_together_fit_into_their_share_and_what_they_can_borrow() {
        let ledger = MemoryLedger::new(MemoryLimit(Some(320_000_000)));
        let both = [
            WindowMemory::for_members(&ledger),
            WindowMemory::for_previews(&ledger),
        ];
        let runs_max = |memory: &WindowMemory| memory.fit_runs(memory.common + memory.reserve);
        assert_eq!(both.each_ref().map(runs_max), [1_200_000, 400_000]);
        let _groups = ledger.meter_of(MemoryShare::Groups).new_charge(160_000_000);
        assert_eq!(both.each_ref().map(runs_max), [75_000, 25_000]);
    }

    #[test]
    fn groups_that_take_all_they_can_leave_memory_for_the_next_one() {
        let mut memory = WindowMemory::for_members(&MemoryLedger::default());
        let mut groups: Vec<(Str, usize)> = (0..15).map(|number| (number.to_string().into(), 0)).collect();
        for (group, charged) in &mut groups {
            while memory.may_grow(group, *charged) {
                let runs = *charged + 1_000;
                memory.resize(group, charged, runs);
            }
            assert!(*charged >= 20_000, "group {group} has only {charged}");
        }
        assert!(memory.total <= RUNS_MAX + RUNS_RESERVE);
        for (group, charged) in &mut groups {
            memory.resize(group, charged, 0);
        }
        assert_eq!((memory.total, memory.by_group.len()), (0, 0));
    }
}
