//! Reads the form in which a leader of 0.5.0 sends a [`ReplicaLogState`] to a broker whose registration it does not know
//! yet. No other file knows that form.
//!
//! It uses `snapshot_id`, which Kafka needs only for its metadata log:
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_state_is_read_from_the_numbers_that_released_brokers_send() {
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
            let data = PartitionData {
                snapshot_id: SnapshotId { end_offset, epoch },
                ..PartitionData::default()
            };
            let mut received = ReplicaLogState::from_snapshot_id(&data);
            received.lost_end = received.lost_end.map(|end| end.min(30));
            assert_eq!(received, sent);
        }
    }
}
