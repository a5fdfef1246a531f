//! Divides the memory for windows among share groups, so that a group with very many waiting records stops no other.

use std::collections::BTreeMap;

use klamm_protocol::Str;

use crate::limits::{PREVIEW_RUNS_MAX, RUNS_MAX, RUNS_OF_WINDOW, RUNS_RESERVE};
use crate::state_memory::{MemoryLimit, MemoryShare};

/// A group may use the reserve while this many groups of its size still fit into the free part.
const RESERVE_SHARES: usize = 8;

/// The memory of a run.
const RUN_BYTES: usize = 100;

/// Lowers a bound on runs, so that all bounds together fit into the share of the memory limit.
fn fit_runs(limit: MemoryLimit, runs: usize) -> usize {
    let all = RUNS_MAX + RUNS_RESERVE + PREVIEW_RUNS_MAX;
    runs * limit.fit_count(MemoryShare::ShareWindows, all, RUN_BYTES) / all
}

/// The sizes of all windows or of all previews, in runs.
pub(super) struct WindowMemory {
    /// What any group may take, and what is left beyond that for small groups.
    common: usize,
    reserve: usize,
    total: usize,
    by_group: BTreeMap<Str, usize>,
}

impl WindowMemory {
    /// The memory for the windows from which members acquire records, as opposed to previews. All of it is free.
    pub fn for_members(limit: MemoryLimit) -> WindowMemory {
        WindowMemory {
            common: fit_runs(limit, RUNS_MAX),
            reserve: fit_runs(limit, RUNS_RESERVE),
            total: 0,
            by_group: BTreeMap::new(),
        }
    }

    /// Previews have their own memory, so that monitoring a stopped group holds up no other.
    pub fn for_previews(limit: MemoryLimit) -> WindowMemory {
        WindowMemory {
            common: fit_runs(limit, PREVIEW_RUNS_MAX / 2),
            reserve: fit_runs(limit, PREVIEW_RUNS_MAX / 2),
            ..WindowMemory::for_members(limit)
        }
    }

    /// Notes the new size of one of a group's windows. `charged` is its size so far, and is updated.
    pub fn resize(&mut self, group: &Str, charged: &mut usize, runs: usize) {
        let before = std::mem::replace(charged, runs);
        if before == runs {
            return;
        }
        self.total = self.total + runs - before;
        match self.by_group.get_mut(group) {
            Some(of_group) if *of_group + runs > before => *of_group = *of_group + runs - before,
            Some(_) => drop(self.by_group.remove(group)),
            None => drop(self.by_group.insert(group.detached(), runs)),
        }
    }

    /// Whether a group's window of this size may take new records. A small window always may.
    pub fn may_grow(&self, group: &Str, runs: usize) -> bool {
        runs <= RUNS_OF_WINDOW || self.has_capacity(group)
    }

    /// Whether a group may take more memory. Any group may until the common part is used up. After that, only a group
    /// that is small compared with the free memory may.
    pub fn has_capacity(&self, group: &Str) -> bool {
        let free = (self.common + self.reserve).saturating_sub(self.total);
        let of_group = self.by_group.get(group).copied().unwrap_or(0);
        self.total <= self.common || of_group * RESERVE_SHARES < free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_and_previews_together_fit_into_their_share_of_a_memory_limit() {
        let limit = MemoryLimit(Some(320_000_000));
        let both = [
            WindowMemory::for_members(limit),
            WindowMemory::for_previews(limit),
        ];
        assert_eq!(
            both.map(|memory| memory.common + memory.reserve),
            [75_000, 25_000]
        );
    }

    #[test]
    fn groups_that_take_all_they_can_leave_memory_for_the_next_one() {
        let mut memory = WindowMemory::for_members(MemoryLimit::default());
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
