//! The form in which a [`ReplicaLogState`] travels to and from brokers up to 0.3.0. No other file knows it.
//!
//! They use `snapshot_id`, which Kafka needs only for its metadata log:
//!
//! | `epoch` | `end_offset` | `lacks_expirable` | `lost_end` |
//! |---|---|---|---|
//! | -1 | `replicated_end` | no | none |
//! | 0 | `replicated_end` | yes | none |
//! | -2 | `lost_end` | no | known |
//! | -3 | `replicated_end` | no | unknown |
//! | 1 | `replicated_end` | yes | unknown |

use klamm_protocol::messages::fetch::{PartitionData, SnapshotId};

use crate::replica::ReplicaLogState;

const COMPLETE: i32 = -1;
const COMPLETE_WITH_EXPIRABLE: i32 = 0;
const MISSING_START: i32 = -2;
const COMPACTED_MISSING_START: i32 = -3;
const COMPACTED_MISSING_START_WITH_EXPIRABLE: i32 = 1;

impl ReplicaLogState {
    /// The state of the replica that has sent this response.
    pub(crate) fn from_snapshot_id(data: &PartitionData) -> ReplicaLogState {
        let SnapshotId { epoch, end_offset } = data.snapshot_id;
        ReplicaLogState {
            replicated_end: (epoch != MISSING_START && end_offset >= 0).then_some(end_offset),
            lacks_expirable: matches!(
                epoch,
                COMPLETE_WITH_EXPIRABLE | COMPACTED_MISSING_START_WITH_EXPIRABLE
            ),
            lost_end: match epoch {
                MISSING_START => Some(end_offset),
                // `end_offset` is taken by `replicated_end`, so the highest offset stands for the unknown `lost_end`.
                COMPACTED_MISSING_START | COMPACTED_MISSING_START_WITH_EXPIRABLE => Some(i64::MAX),
                _ => None,
            },
        }
    }

    /// Stores the state in the `snapshot_id` of a response, as the module's table shows.
    pub(crate) fn write_snapshot_id(self, data: &mut PartitionData) {
        let replicated_end = self.replicated_end.unwrap_or(-1);
        let (epoch, end_offset) = match self.lost_end {
            None if self.lacks_expirable => (COMPLETE_WITH_EXPIRABLE, replicated_end),
            None => (COMPLETE, replicated_end),
            Some(_) if self.lacks_expirable => (COMPACTED_MISSING_START_WITH_EXPIRABLE, replicated_end),
            Some(_) if replicated_end >= 0 => (COMPACTED_MISSING_START, replicated_end),
            Some(lost_end) => (MISSING_START, lost_end),
        };
        data.snapshot_id = SnapshotId { end_offset, epoch };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_state_has_the_numbers_that_released_brokers_send() {
        for (replicated_end, lacks_expirable, lost_end, epoch, end_offset) in [
            (None, false, None, -1, -1),
            (None, true, None, 0, -1),
            (Some(70), false, None, -1, 70),
            (Some(70), true, None, 0, 70),
            (None, false, Some(30), -2, 30),
            (None, true, Some(30), 1, -1),
            (Some(70), false, Some(30), -3, 70),
            (Some(70), true, Some(30), 1, 70),
        ] {
            let sent = ReplicaLogState {
                replicated_end,
                lacks_expirable,
                lost_end,
            };
            let mut data = PartitionData::default();
            sent.write_snapshot_id(&mut data);
            assert_eq!(data.snapshot_id, SnapshotId { end_offset, epoch });
            let mut received = ReplicaLogState::from_snapshot_id(&data);
            received.lost_end = received.lost_end.map(|end| end.min(30));
            assert_eq!(received, sent);
        }
    }
}
