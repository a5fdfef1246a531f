//! Decides when producers have to wait because a log directory writes too slowly. A directory that stalls stops only
//! the connections that write to it.

use crate::LaneId;

/// The bytes of record data that may wait for one lane before the broker stops reading the connections that
/// write to it. At twice this amount, all connections with a Produce wait.
pub(super) const LANE_BYTES: usize = 64 << 20;

/// A set of lanes, one bit each. Lanes whose numbers differ by 64 share a bit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Lanes(u64);

impl Lanes {
    /// Adds a lane.
    pub fn add(&mut self, lane: LaneId) {
        self.0 |= 1 << (lane.0 % 64);
    }

    fn has(self, lane: LaneId) -> bool {
        self.0 & (1 << (lane.0 % 64)) != 0
    }

    /// Whether the set is not empty.
    pub fn any(self) -> bool {
        self != Lanes::default()
    }

    /// Whether a connection that has written to these lanes has to wait. `queued` has the waiting bytes of each lane of
    /// the broker.
    pub fn must_wait(self, queued: impl Iterator<Item = usize>) -> bool {
        queued.zip(0..).any(|(bytes, number)| {
            let is_used = self.has(LaneId(number));
            bytes >= if is_used { LANE_BYTES } else { 2 * LANE_BYTES }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_directory_that_stalls_stops_those_who_write_there_alone() {
        let [stalled, other] = [0, 1].map(|number| {
            let mut lanes = Lanes::default();
            lanes.add(LaneId(number));
            lanes
        });
        let waits = |queued: [usize; 2]| [stalled, other].map(|lanes| lanes.must_wait(queued.into_iter()));
        assert_eq!(waits([LANE_BYTES - 1, 0]), [false, false]);
        assert_eq!(waits([LANE_BYTES, 0]), [true, false]);
        assert_eq!(waits([2 * LANE_BYTES, 0]), [true, true], "memory has an end");
    }
}
