//! [`FutureGuard`]: keeps a probe for a time in the future from releasing records that it does not cover.
//!
//! Sources are written in the order of time, so a probe covers even the records up to its time that arrive after its
//! start. That does not hold for a time in the future:
//!
//! 1. The probe for a row of tomorrow passes the tasks that read a stream.
//! 2. A stream row of 10:00 is written, and then a table's change of 10:01, which has the shorter way.
//! 3. The release would hand out the change, and the stream row would find it.
//!
//! So such a release stops at the first *uncovered* record. Under steady traffic each release has one. The records from
//! the future therefore overtake it, once a later probe has covered all records that were written before them.

use std::collections::VecDeque;

use super::dataflow::InputOrder;
use super::input_state::InputState;
use super::reorder_buffer::{ReorderBuffer, SortPosition};
use super::stream_time::CLOCK_SKEW_MS;
use crate::engine::{InputRecord, StateStore};

#[derive(Default)]
pub struct FutureGuard {
    /// The greatest time of the present that the buffer has got.
    present_ms: Option<i64>,
    /// The time up to which the last probe covers the records that arrive after its start.
    covered_ms: Option<i64>,
    /// The oldest release that has stopped, and whose records have not all left.
    stopped: Option<StoppedRelease>,
    /// The records of that release, while they overtake the buffer.
    overtaking: VecDeque<(SortPosition, InputRecord)>,
}

struct StoppedRelease {
    watermark_ms: i64,
    /// Each input's [`InputState::probed`] and [`InputState::end`] at that release.
    probed: Vec<i64>,
    ends: Vec<i64>,
}

impl FutureGuard {
    pub fn on_buffered(&mut self, time_ms: i64, now_ms: i64) {
        if !is_future(time_ms, now_ms) {
            self.present_ms = self.present_ms.max(Some(time_ms));
        }
    }

    pub fn on_probe(&mut self, target_ms: Option<i64>, inputs: &[InputState], now_ms: i64) {
        // After a restart, only these tell the times of the buffered records.
        for latest_ms in inputs
            .iter()
            .filter(|input| !input.is_passed)
            .filter_map(|input| input.latest_ms)
        {
            self.on_buffered(latest_ms, now_ms);
        }
        self.covered_ms = target_ms
            .filter(|time_ms| !is_future(*time_ms, now_ms))
            .or(self.present_ms);
    }

    /// Notes that all records of the last probe have left, or that its plan has changed.
    pub fn forget_stopped(&mut self) {
        self.stopped = None;
    }

    /// Whether the release of a finished probe has to stop at the buffer's first record.
    pub fn must_stop(&self, buffer: &ReorderBuffer, inputs: &[InputState], now_ms: i64) -> bool {
        let is_uncovered = |first: SortPosition| {
            Some(first.time_ms) > self.covered_ms
                && !is_future(first.time_ms, now_ms)
                && inputs
                    .get(first.input)
                    .is_some_and(|input| first.offset >= input.probed)
        };
        // Such a partition is read again only once the buffer is empty.
        let is_held_up = |input: &InputState| {
            input.order == InputOrder::Sequential
                && input.latest_ms.is_some_and(|time_ms| is_future(time_ms, now_ms))
        };
        // Overtaking moves the whole buffer through memory.
        buffer.first().is_some_and(is_uncovered) && buffer.fits_in_memory() && !inputs.iter().any(is_held_up)
    }

    /// Tries to stop a release, and returns whether it has. If records of an earlier one may overtake the buffer by now,
    /// it takes those out instead, and has to be called again when they have left.
    pub fn try_stop(
        &mut self,
        watermark_ms: i64,
        now_ms: i64,
        buffer: &mut ReorderBuffer,
        inputs: &mut [InputState],
        state: &mut dyn StateStore,
    ) -> bool {
        debug_assert!(self.overtaking.is_empty());
        if let Some(earlier) = &self.stopped {
            let mut ends = inputs.iter().zip(&earlier.ends);
            if ends.any(|(input, end)| !input.is_passed && input.probed < *end) {
                return true;
            }
            let records = Vec::from_iter(std::iter::from_fn(|| buffer.pop(state)));
            let is_probed = |position: &SortPosition| {
                let probed = earlier.probed.get(position.input);
                probed.is_some_and(|probed| position.offset < *probed)
            };
            // A key's new records take the time of its row from the future. They may not overtake, and if the newest
            // always stayed behind, a busy key would never lose that time. So the release then hands out everything.
            let has_follower = records.iter().any(|(position, _)| {
                !is_probed(position)
                    && is_future(position.time_ms, now_ms)
                    && position.time_ms <= earlier.watermark_ms
            });
            for (position, record) in records {
                if !has_follower && is_probed(&position) && position.time_ms <= earlier.watermark_ms {
                    self.overtaking.push_back((position, record));
                } else {
                    buffer.push(position, record, state);
                }
            }
            if has_follower {
                self.covered_ms = Some(watermark_ms);
            }
            if has_follower || self.has_overtaking() {
                return false;
            }
            for (input, probed) in inputs
                .iter_mut()
                .zip(&earlier.probed)
                .filter(|(input, _)| !input.is_passed)
            {
                input.processed = input.processed.max(*probed);
            }
        }
        self.stopped = Some(StoppedRelease {
            watermark_ms,
            probed: inputs.iter().map(|input| input.probed).collect(),
            ends: inputs.iter().map(|input| input.end).collect(),
        });
        true
    }

    pub fn has_overtaking(&self) -> bool {
        !self.overtaking.is_empty()
    }

    pub fn pop_overtaking(&mut self) -> Option<(SortPosition, InputRecord)> {
        self.overtaking.pop_front()
    }
}

fn is_future(time_ms: i64, now_ms: i64) -> bool {
    time_ms > now_ms.saturating_add(CLOCK_SKEW_MS)
}
