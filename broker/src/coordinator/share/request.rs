//! Requests for the state of a share group in a partition, and their responses.

use klamm_protocol::{ErrorCode, Str, Uuid};

use super::super::group::partition_of_key;
use super::state::{ShareState, StateChange};

/// A group and a partition that it reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StateKey {
    pub group: Str,
    pub topic_id: Uuid,
    pub partition: i32,
}

impl StateKey {
    /// The maximum length in bytes of a share group's id. The state of each partition repeats it, in memory and in its
    /// records.
    pub(crate) const GROUP_BYTES_MAX: usize = 1_000;

    /// The partition of `__share_group_state` that stores it (Kafka: `SharePartitionKey.asCoordinatorKey`).
    pub(crate) fn state_partition(&self, partitions: i32) -> i32 {
        let key = format!("{}:{}:{}", self.group, self.topic_id, self.partition);
        partition_of_key(&key, partitions)
    }
}

/// A request for one state.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum StateRequest {
    /// Start again at this offset, or with -1 where the group's settings say. A lower `state_epoch` than the current
    /// one is fenced.
    Initialize { state_epoch: i32, start_offset: i64 },
    /// Return the state to the partition's leader in this epoch.
    Read { leader_epoch: i32 },
    /// Apply changes.
    Write(StateChange),
    /// Delete the state.
    Delete,
    /// Return the group's progress.
    Summary,
    /// Return the log end offset in the field for the start offset. The partition's leader handles this request, not
    /// the share coordinator.
    LogEnd,
}

/// The response: the requested parts of a state, or an error code.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StateResponse {
    pub error: ErrorCode,
    pub state: ShareState,
}

impl From<ErrorCode> for StateResponse {
    fn from(error: ErrorCode) -> StateResponse {
        StateResponse {
            error,
            state: ShareState::default(),
        }
    }
}
