//! [`InputSorter`]: holds the records of a stage back until all earlier ones have arrived. It works in *rounds*:
//!
//! 1. A round begins with the records that are in the reorder buffer. Its target is their greatest time.
//! 2. A [`Relay`] finds out when each task upstream has passed the target, or has written all that it had to.
//! 3. The sorter reads its partitions up to their ends of that moment.
//! 4. It releases the records up to the target, and earlier ones as soon as the slowest task has passed them.
//!
//! So no record waits for a partition that is read to its end.
//!
//! A round proves nothing about the rows that are produced after it has begun, so a record from the future must not
//! raise the time up to which it releases the others. Such records would thus wait for ever. Instead, the next round releases them *early*, after all records
//! that had arrived when the first one ended. It skips those that have arrived since and are still too new.

use klamm_protocol::Str;

use super::input_state::InputState;
use super::order_plan::OrderPlan;
use super::progress::ProgressSnapshot;
use super::relay::{Hop, Relay, upstream_inputs};
use super::reorder_buffer::{BufferKeys, ReorderBuffer};
use crate::engine::{StateStore, is_ahead_of_clock};
use crate::server::partition_group::{PartitionGroup, TimedRecord};

pub(crate) struct InputSorter {
    pub buffer: ReorderBuffer,
    /// The indexes of the stage's partitions in the task.
    pub members: Vec<usize>,
    round: Option<Round>,
    /// The last round, if it has left records from the future.
    unfinished: Option<Round>,
    /// The greatest time that the buffer has got since it was last empty, except from records ahead of the clock.
    present_ms: i64,
}

struct Round {
    target_ms: i64,
    /// The target without the records that were ahead of the clock.
    present_ms: i64,
    relay: Relay,
    /// One for each member.
    inputs: Vec<RoundInput>,
    /// The time up to which the buffer is complete, and the member that sets it.
    limit_ms: i64,
    slowest: usize,
}

struct RoundInput {
    /// The records before this offset were in the buffer when the round began, or had left it.
    covered: i64,
    /// The same, at the round's last look.
    arrived: i64,
    hop: Hop<i64>,
}

impl Round {
    /// Whether all records up to the target have arrived, as far as they were produced when it began.
    fn is_complete(&self) -> bool {
        self.limit_ms == self.target_ms
    }

    fn releases(&self, time_ms: i64) -> bool {
        time_ms <= self.limit_ms.min(self.present_ms)
    }

    fn mark_processed(&self, members: &[usize], inputs: &mut [InputState]) {
        for (own, at) in self.inputs.iter().zip(members) {
            inputs[*at].processed = inputs[*at].processed.max(own.covered);
        }
    }
}

impl InputSorter {
    pub(crate) fn new(keys: BufferKeys) -> InputSorter {
        InputSorter {
            buffer: ReorderBuffer::new(keys),
            members: Vec::new(),
            round: None,
            unfinished: None,
            present_ms: i64::MIN,
        }
    }

    /// Gives it the partitions of a new plan.
    pub(crate) fn restart(&mut self, members: Vec<usize>) {
        self.members = members;
        self.round = None;
        self.unfinished = None;
        self.buffer.restore_skipped();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Whether it has records, and no round for them.
    pub(crate) fn needs_round(&self) -> bool {
        self.round.is_none() && !self.is_empty()
    }

    /// Whether [`InputSorter::pop`] has a record to release, or a round to end.
    pub(crate) fn is_ready(&self) -> bool {
        let Some(round) = &self.round else { return false };
        round.is_complete() || self.buffer.earliest_ms().is_some_and(|ms| round.releases(ms))
    }

    /// The topic on whose account the records wait.
    pub(crate) fn waits_for<'a>(&self, inputs: &'a [InputState]) -> Option<&'a Str> {
        let round = self.round.as_ref().filter(|_| !self.is_ready())?;
        Some(&inputs[round.slowest].topic_partition.0)
    }

    /// Whether [`InputSorter::buffer_fetched`] would take records.
    pub(crate) fn can_buffer(&self, inputs: &[InputState], partitions: &PartitionGroup) -> bool {
        let mut members = self.members.iter().enumerate();
        members.any(|(member, at)| partitions.has_records_of(*at) && self.takes_from(member, &inputs[*at]))
    }

    /// Moves fetched records into the buffer.
    pub(crate) fn buffer_fetched(
        &mut self,
        inputs: &mut [InputState],
        partitions: &mut PartitionGroup,
        now_ms: i64,
        state: &mut dyn StateStore,
    ) {
        let members = self.members.iter().copied().enumerate();
        let taken: Vec<_> = members
            .filter(|(member, at)| self.takes_from(*member, &inputs[*at]))
            .collect();
        for (_, at) in taken {
            while let Some(timed) = partitions.pop_from(at) {
                let time_ms = inputs[at].buffer(timed, &mut self.buffer, now_ms, state);
                if !is_ahead_of_clock(time_ms, now_ms) {
                    self.present_ms = self.present_ms.max(time_ms);
                }
            }
        }
        self.update_limit(inputs, partitions);
    }

    /// Begins a round if it needs one. The round may only get snapshots that are requested afterwards.
    pub(crate) fn begin_round(&mut self, partitions: &PartitionGroup, now_ms: i64) {
        let Some(target_ms) = self.buffer.latest_ms().filter(|_| self.needs_round()) else {
            return;
        };
        let input = |at: &usize| RoundInput {
            covered: partitions.next_offset(*at).unwrap_or(0),
            arrived: 0,
            hop: Hop::default(),
        };
        self.round = Some(Round {
            target_ms,
            present_ms: if is_ahead_of_clock(target_ms, now_ms) {
                self.present_ms
            } else {
                target_ms
            },
            relay: Relay::default(),
            inputs: self.members.iter().map(input).collect(),
            limit_ms: i64::MIN,
            slowest: self.members[0],
        });
    }

    pub(crate) fn observe(
        &mut self,
        plan: &OrderPlan,
        snapshot: &ProgressSnapshot,
        inputs: &[InputState],
        partitions: &PartitionGroup,
    ) {
        let (Some(round), Some(earliest_ms)) = (&mut self.round, self.buffer.earliest_ms()) else {
            return;
        };
        // A time that releases no record would only keep a later one waiting.
        let offer = |hop: &mut Hop<i64>, offered_ms: i64, end: i64, processed: i64| {
            let offered_ms = if offered_ms < earliest_ms {
                hop.passed
            } else {
                offered_ms
            };
            hop.offer(offered_ms.max(hop.passed), end, processed);
        };
        let upstream = upstream_inputs(&plan.upstream, snapshot);
        round
            .relay
            .carry(round.target_ms, &upstream, |input, hop, offered_ms| {
                offer(hop, offered_ms, input.end, input.progress.processed);
                let is_comparable = input.progress.is_ordered
                    && input.id.stage.is_some_and(|at| plan.upstream[at].has_same_time);
                hop.passed
                    .max(before(input.progress.stream_time_ms.filter(|_| is_comparable)))
            });
        for (own, at) in round.inputs.iter_mut().zip(&self.members) {
            let offered_ms = round.relay.offered_ms(&inputs[*at].plan, round.target_ms);
            let end = snapshot
                .ends
                .get(&inputs[*at].topic_partition)
                .copied()
                .unwrap_or(0);
            offer(
                &mut own.hop,
                offered_ms,
                end,
                partitions.next_offset(*at).unwrap_or(0),
            );
        }
        self.update_limit(inputs, partitions);
    }

    /// Takes the next record that its round releases, or ends that round. Call it when the sorter is ready, and the task
    /// has finished with the previous record.
    pub(crate) fn pop(
        &mut self,
        inputs: &mut [InputState],
        state: &mut dyn StateStore,
    ) -> Option<TimedRecord> {
        let round = self.round.as_ref()?;
        if self.buffer.earliest_ms().is_some_and(|ms| round.releases(ms)) {
            return self.pop_first(inputs, state);
        }
        assert!(
            round.is_complete(),
            "only a complete round releases records early"
        );
        if let Some(earlier) = &self.unfinished {
            while let Some(first) = self
                .buffer
                .first()
                .filter(|first| first.time_ms <= earlier.target_ms)
            {
                let member = self.members.iter().position(|at| *at == first.input);
                if member.is_none_or(|member| first.offset < earlier.inputs[member].arrived) {
                    return self.pop_first(inputs, state);
                }
                self.buffer.skip(state);
            }
            earlier.mark_processed(&self.members, inputs);
        }
        self.buffer.restore_skipped();
        self.unfinished = None;
        self.end_round(inputs);
        self.unfinished = self.round.take();
        None
    }

    /// Takes the buffer's first record, whether a round releases it or not.
    pub(crate) fn pop_first(
        &mut self,
        inputs: &mut [InputState],
        state: &mut dyn StateStore,
    ) -> Option<TimedRecord> {
        let (position, record) = self.buffer.pop(state)?;
        let timed = inputs.get(position.input)?.release(position, record, state);
        if self.is_empty() {
            // No later record has to follow these, so one bad time is forgotten here.
            self.members.iter().for_each(|at| inputs[*at].latest_ms = None);
            self.present_ms = i64::MIN;
        }
        Some(timed)
    }

    /// Ends the round if its records have left. Call it when the task has finished with the last of them.
    pub(crate) fn end_round(&mut self, inputs: &mut [InputState]) {
        if self.buffer.has_skipped() {
            return;
        }
        let earliest_ms = self.buffer.earliest_ms();
        if let Some(round) = self
            .round
            .take_if(|round| earliest_ms.is_none_or(|ms| ms > round.target_ms))
        {
            round.mark_processed(&self.members, inputs);
            self.unfinished = None;
        }
    }

    /// A user's partition is taken only when it is not ahead of the buffer's first record. While the buffer is large, any
    /// other is taken only if the round needs it. Both rules leave a backlog in its topic, and so bound the buffer.
    fn takes_from(&self, member: usize, input: &InputState) -> bool {
        let is_needed = self
            .round
            .as_ref()
            .is_some_and(|round| round.inputs[member].hop.is_waiting());
        match input.plan.is_derived {
            true => is_needed || !self.buffer.is_large(),
            false => {
                let earliest_ms = self.buffer.earliest_ms();
                // The round may have released all that it can before it is complete.
                let is_beyond_round = self
                    .round
                    .as_ref()
                    .is_some_and(|round| Some(round.present_ms) < earliest_ms);
                self.is_empty() || input.latest_ms <= earliest_ms || is_needed && is_beyond_round
            }
        }
    }

    fn update_limit(&mut self, inputs: &[InputState], partitions: &PartitionGroup) {
        let Some(round) = &mut self.round else { return };
        round.limit_ms = round.target_ms;
        for (own, at) in round.inputs.iter_mut().zip(&self.members) {
            own.arrived = partitions.next_offset(*at).unwrap_or(0);
            own.hop.advance(own.arrived);
            // The unread records of a user's partition come no earlier than its latest one.
            let read_ms = inputs[*at].latest_ms.filter(|_| !inputs[*at].plan.is_derived);
            let complete_ms = own.hop.passed.max(before(read_ms));
            if complete_ms < round.limit_ms {
                round.limit_ms = complete_ms;
                round.slowest = *at;
            }
        }
    }
}

/// The time up to which a partition is complete when it has reached this one: more records of that very time may follow.
fn before(time_ms: Option<i64>) -> i64 {
    time_ms.map_or(i64::MIN, |time_ms| time_ms.saturating_sub(1))
}
