//! A group's committed offset for one partition.

use klamm_protocol::{Str, Uuid};

/// A group's committed offset for one partition, with its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CommittedOffset {
    pub offset: i64,
    /// Leader epoch of the last consumed record, -1 if the client did not send it.
    pub leader_epoch: i32,
    pub metadata: Str,
    pub commit_timestamp_ms: i64,
    /// When it expires, if the client has set that (OffsetCommit 2 to 4).
    pub expire_timestamp_ms: Option<i64>,
    /// The id of its topic; zero in records of old brokers.
    pub topic_id: Uuid,
    pub unsynced: Option<UnsyncedRecords>,
    /// Its position among all commits of the coordinator partition, in the order of the log. The latest commit wins,
    /// even if its transaction ended before that of an earlier one.
    pub order: u64,
}

impl CommittedOffset {
    /// Its approximate memory in a map, whose nodes are about half full.
    pub(crate) fn memory_bytes(&self) -> usize {
        2 * size_of::<CommittedOffset>() + self.metadata.len()
    }

    /// Whether it was committed for the topic with this id, not for a deleted one of the same name. Otherwise consumers
    /// of the new topic would skip records.
    pub(crate) fn is_for(&self, topic_id: Option<Uuid>) -> bool {
        self.topic_id.is_zero() || topic_id == Some(self.topic_id)
    }
}

/// Marks a committed offset whose records were not known to be synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnsyncedRecords {
    /// None of the records is from a later leader epoch.
    pub(crate) last_epoch: i32,
    /// The epoch with which a consumer can check them, while no leader can tell whether it has them. Only in memory.
    pub(super) unchecked_in_epoch: Option<i32>,
    /// Whether a client has fetched the offset since that epoch ended. Only in memory.
    pub(super) is_checked: bool,
}

impl UnsyncedRecords {
    /// An unchecked mark for records of this leader epoch or earlier ones.
    pub(crate) fn up_to_epoch(last_epoch: i32) -> UnsyncedRecords {
        UnsyncedRecords {
            last_epoch,
            unchecked_in_epoch: None,
            is_checked: false,
        }
    }
}
