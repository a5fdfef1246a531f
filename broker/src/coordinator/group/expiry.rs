//! Lets go of groups that nobody uses. Committed offsets expire in `offsets`, and are never dropped here.

use super::partition::GroupPartition;
use super::runtime::GroupCoordinator;
use super::state::Group;
use crate::Now;

/// A search for blank groups is followed by a pause of one millisecond for this many groups. That limits the searches
/// to a hundredth of the time.
const GROUPS_PER_PAUSE_MS: usize = 50;

impl GroupCoordinator {
    /// If groups or members have no memory left, removes the groups that the next expiry would remove anyway.
    pub(super) fn free_capacity(&mut self, now: Now) {
        if now.elapsed_ms < self.next_search_ms
            || !(self.memory.groups.is_full() || self.memory.members.is_full())
        {
            return;
        }
        let mut groups_left = 0;
        for group_partition in self.partitions.all_active_mut() {
            group_partition.remove_groups(now, |group| group.is_empty() && group.is_blank());
            groups_left += group_partition.groups.len();
        }
        self.next_search_ms = now.elapsed_ms + (groups_left / GROUPS_PER_PAUSE_MS) as u64;
    }
}

impl GroupPartition {
    /// Finds the share groups that have become dormant, and removes those of them that have no offsets.
    pub(super) fn expire_share_groups(&mut self, now: Now, retention_ms: i64) {
        self.remove_groups(now, |group| {
            group.share_mut().is_some_and(|share| {
                share.review_use(now.unix_ms, retention_ms);
                share.is_expired()
            })
        });
    }

    fn remove_groups(&mut self, now: Now, mut is_over: impl FnMut(&mut Group) -> bool) {
        let (groups, mut cx, _) = self.split_mut(now);
        groups.retain(|_, group| {
            let is_over = is_over(group);
            if is_over {
                group.write_tombstones(&mut cx);
            }
            !is_over
        });
    }
}
