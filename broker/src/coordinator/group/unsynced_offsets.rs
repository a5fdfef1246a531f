//! Lowers committed offsets whose records a power cut has taken:
//!
//! 1. A group commits offset 50. The commit reaches the disk, and the records from offset 10 on do not.
//! 2. The power fails. The partition goes on at offset 10, in a new leader epoch.
//! 3. Producers pass offset 50 before a consumer returns, which would skip 40 new records.
//!
//! So a commit notes the leader epoch of its records, and OffsetFetch returns at most the end of that epoch. The note
//! stays in the log, so every later coordinator comes to the same result. An offset that is set ahead of the log gets
//! no note.
//!
//! A consumer that keeps running fetches no committed offset. Unless it checks leader epochs, it has to join again.

use klamm_protocol::messages::offset_fetch::OffsetFetchRequestGroup;
use klamm_protocol::{Str, Uuid};

use super::committed_offset::CommittedOffset;
use super::interface::TopicCatalog;
use super::runtime::GroupCoordinator;
use super::state::Group;

/// A leader epoch of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartitionEpoch {
    pub topic_id: Uuid,
    pub partition: i32,
    pub leader_epoch: i32,
}

/// Where a leader epoch has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EpochEnd {
    At(i64),
    /// It has not ended.
    Current,
    /// The leader will know it soon.
    Awaited,
    /// No leader can tell.
    Unavailable {
        current_epoch: i32,
    },
}

impl CommittedOffset {
    /// The leader epoch that OffsetFetch returns. If the client has committed none and no leader could check the
    /// offset, it is the epoch of the mark. The consumer then checks the offset itself when the leader is back
    /// (KIP-320).
    pub(crate) fn fetched_leader_epoch(&self) -> i32 {
        let unchecked = self.unsynced.and_then(|unsynced| unsynced.unchecked_in_epoch);
        unchecked
            .filter(|_| self.leader_epoch < 0)
            .unwrap_or(self.leader_epoch)
    }

    /// Lowers a marked offset to the end of its leader epoch, if that is lower. The mark notes whether the check was
    /// possible.
    fn lower_to_epoch_end(&mut self, partition: i32, end_of: &mut dyn FnMut(PartitionEpoch) -> EpochEnd) {
        let Some(unsynced) = &mut self.unsynced else {
            return;
        };
        // The consumer's metadata may have been newer than the coordinator's. An older epoch proves nothing, as a
        // client may commit any.
        let leader_epoch = unsynced.last_epoch.max(self.leader_epoch);
        unsynced.unchecked_in_epoch = None;
        let epoch_end = end_of(PartitionEpoch {
            topic_id: self.topic_id,
            partition,
            leader_epoch,
        });
        unsynced.is_checked |= matches!(epoch_end, EpochEnd::At(_));
        match epoch_end {
            EpochEnd::At(end) if end < self.offset => {
                self.offset = end;
                // The committed epoch was that of a lost record.
                self.leader_epoch = -1;
            }
            // A consumer would wait for the metadata of an epoch that has not begun.
            EpochEnd::Unavailable { current_epoch } => {
                unsynced.unchecked_in_epoch = Some(leader_epoch.min(current_epoch))
            }
            _ => {}
        }
    }
}

impl Group {
    /// Whether its commits show consumers that do not notice a truncation (KIP-320). A group without commits does not
    /// count, since its members would have no offset to return to.
    pub(super) fn ignores_leader_epochs(&self) -> bool {
        let mut offsets = self.offsets.values().flat_map(|partitions| partitions.values());
        !self.offsets.is_empty() && offsets.all(|offset| offset.leader_epoch < 0)
    }

    /// Whether a commit is taken to follow records without a look at the log: the previous one did, and this one comes
    /// from a consumer.
    fn is_reading(&self, topic: &str, partition: i32, leader_epoch: i32) -> bool {
        let previous = self
            .offsets
            .get(topic)
            .and_then(|offsets| offsets.get(&partition));
        previous.is_some_and(|previous| previous.unsynced.is_some())
            && (leader_epoch >= 0 || !self.is_empty())
    }

    /// Marks an offset that is being committed, unless its records are synced or it is ahead of them.
    pub(super) fn note_unsynced(
        &self,
        topic: &str,
        partition: i32,
        offset: &mut CommittedOffset,
        topics: &dyn TopicCatalog,
    ) {
        let previous = self
            .offsets
            .get(topic)
            .and_then(|offsets| offsets.get(&partition));
        let previous = previous.filter(|previous| previous.topic_id == offset.topic_id);
        let previous_mark = previous.and_then(|previous| previous.unsynced);
        // A consumer that outlives a power cut repeats its commit, which still follows the same records.
        let is_repeated = previous.is_some_and(|previous| previous.offset == offset.offset);
        // After a check, the next commit may come from a client that knows the shorter log.
        let unchecked_mark = previous_mark.filter(|mark| !mark.is_checked);
        let follows_records = || {
            self.is_reading(topic, partition, offset.leader_epoch)
                || (topics.log_has_reached(offset.topic_id, partition, offset.offset))
                    .unwrap_or(previous_mark.is_some() || offset.leader_epoch >= 0)
        };
        offset.unsynced = match previous_mark {
            Some(mark) if is_repeated => Some(mark),
            _ if follows_records() => {
                topics.unsynced_records(offset.topic_id, partition, offset.offset, unchecked_mark)
            }
            _ => None,
        };
    }
}

impl GroupCoordinator {
    /// Whether the mark of a commit depends on the end of the partition's log.
    pub(crate) fn needs_log_end(
        &mut self,
        group_id: &Str,
        topic: &str,
        partition: i32,
        leader_epoch: i32,
    ) -> bool {
        let loaded = self.partitions.active(self.partition_of(group_id));
        loaded.is_ok_and(|loaded| {
            let group = loaded.groups.get_mut(group_id);
            !group.is_some_and(|group| group.is_reading(topic, partition, leader_epoch))
        })
    }

    /// Lowers the offsets that one group of an OffsetFetch asks for, as far as `end_of` knows the ends of their epochs.
    pub(crate) fn lower_lost_offsets(
        &mut self,
        request: &OffsetFetchRequestGroup,
        topics: &dyn TopicCatalog,
        end_of: &mut dyn FnMut(PartitionEpoch) -> EpochEnd,
    ) {
        let group_partition = self.partitions.active(self.partition_of(&request.group_id)).ok();
        let Some(group) = group_partition.and_then(|loaded| loaded.groups.get_mut(&request.group_id)) else {
            return;
        };
        let Some(requested) = &request.topics else {
            for (partition, offset) in group.offsets.values_mut().flatten() {
                offset.lower_to_epoch_end(*partition, end_of);
            }
            return;
        };
        for topic in requested {
            let name = topics
                .name_of(topic.topic_id)
                .unwrap_or_else(|| topic.name.clone());
            let Some(offsets) = group.offsets.get_mut(&name) else {
                continue;
            };
            for partition in &topic.partition_indexes {
                if let Some(offset) = offsets.get_mut(partition) {
                    offset.lower_to_epoch_end(*partition, end_of);
                }
            }
        }
    }
}
