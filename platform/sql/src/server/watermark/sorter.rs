//! [`InputSorter`]: decides which record a task processes next, and tracks the progress that the task commits.
//!
//! A task that reads only users' topics takes its records straight from its [`PartitionGroup`]. A task that *sorts*
//! repeats these steps:
//!
//! 1. It moves fetched records into its reorder buffer.
//! 2. It begins a probe for the greatest time among them.
//! 3. With the probe's watermark, it reads its partitions up to their ends of that moment.
//! 4. It releases the records up to the watermark.

use std::sync::Arc;

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

use super::closing_limit::{ClosingLimit, TimeLimit};
use super::dataflow::{InputOrder, OrderPlan};
use super::probe::{Probe, UpstreamInput, Watermark, upstream_time_ms};
use super::progress::{InputProgress, OrderStamp, ProgressSnapshot};
use super::reorder_buffer::{LastOfKey, ReorderBuffer, SortPosition};
use crate::engine::{DelayedRows, InputRecord, StateStore, Topology};
use crate::server::event_time::is_far_future;
use crate::server::partition_group::{PartitionGroup, TimedRecord};

pub enum SortedInput {
    Record(TimedRecord),
    /// The streams have reached this time, though perhaps in other partitions.
    Time(i64),
}

pub struct InputSorter {
    pub partition_group: PartitionGroup,
    plan: Arc<OrderPlan>,
    inputs: Vec<InputState>,
    buffer: ReorderBuffer,
    /// The greatest time of the buffered records that no probe covers.
    unprobed_ms: Option<i64>,
    probe: Option<Probe>,
    release: Option<PendingRelease>,
    stream_time_ms: Option<i64>,
    /// The time of the record in hand, if the stream time has not followed it.
    ahead_ms: Option<i64>,
    /// The greatest stream time of this task and of those upstream, as of the last snapshot.
    upstream_time_ms: Option<i64>,
    /// The watermark of the last complete release.
    watermark_ms: Option<i64>,
    closing: ClosingLimit,
    held_ms: Option<i64>,
}

#[derive(Default)]
struct InputState {
    topic_partition: TopicPartition,
    order: InputOrder,
    is_repartition: bool,
    latest_ms: Option<i64>,
    /// No record before this offset is in the buffer.
    processed: i64,
    /// The next offset when the last probe began.
    probed: i64,
    /// The offset that the pending release has to read up to.
    end: i64,
}

#[derive(Clone, Copy)]
struct PendingRelease {
    watermark_ms: i64,
    /// The time up to which the buffer is complete by now.
    limit_ms: Option<i64>,
}

impl InputSorter {
    /// Continues from the committed progress of each partition. Call [`InputSorter::open`] before taking records.
    pub fn new(
        partition_group: PartitionGroup,
        committed: impl Fn(&TopicPartition) -> Option<InputProgress>,
    ) -> InputSorter {
        let input = |topic_partition: &TopicPartition| {
            let progress = committed(topic_partition).unwrap_or_default();
            InputState {
                topic_partition: topic_partition.clone(),
                latest_ms: progress.latest_ms,
                processed: progress.processed,
                ..InputState::default()
            }
        };
        let stream_times = partition_group
            .topic_partitions()
            .filter_map(|topic_partition| committed(topic_partition)?.stream_time_ms);
        InputSorter {
            stream_time_ms: stream_times.max(),
            inputs: partition_group.topic_partitions().map(input).collect(),
            partition_group,
            plan: Arc::default(),
            buffer: ReorderBuffer::default(),
            ahead_ms: None,
            unprobed_ms: None,
            probe: None,
            release: None,
            upstream_time_ms: None,
            watermark_ms: None,
            closing: ClosingLimit::default(),
            held_ms: None,
        }
    }

    /// Finds the records that wait in the task's restored state.
    pub fn open(&mut self, state: &mut dyn StateStore) {
        self.buffer = ReorderBuffer::open(state);
        self.unprobed_ms = self.buffer.latest_ms();
    }

    /// Removes the records that wait in the task's restored state, because they will be read again.
    pub fn discard(&mut self, state: &mut dyn StateStore) {
        self.buffer.clear(state);
        self.unprobed_ms = None;
    }

    /// Applies a plan, which changes when a query upstream is created or terminated.
    pub fn set_plan(&mut self, plan: &Arc<OrderPlan>) {
        if Arc::ptr_eq(plan, &self.plan) {
            return;
        }
        for input in &mut self.inputs {
            let (topic, _) = &input.topic_partition;
            input.order = plan.orders.get(topic).copied().unwrap_or_default();
            input.is_repartition = plan.repartition_topics.contains(topic);
        }
        self.plan = Arc::clone(plan);
        self.probe = None;
        self.release = None;
        self.closing = ClosingLimit::default();
        self.unprobed_ms = self.buffer.latest_ms();
    }

    pub fn sorts(&self) -> bool {
        self.plan.sorts
    }

    /// Whether [`InputSorter::pop`] has work: a record to return, or a release to complete.
    pub fn is_ready(&self) -> bool {
        match self.release {
            Some(release) => {
                self.has_record_up_to(release.limit_ms) || release.limit_ms == Some(release.watermark_ms)
            }
            None => !self.sorts() && (self.buffer.earliest_ms().is_some() || self.partition_group.is_ready()),
        }
    }

    /// Takes the task's next input; `None` if it has to wait.
    ///
    /// A task that sorts gets input only during a release: its buffered records up to the watermark, and the
    /// times up to which it may close windows. The call that finds no such record left completes the release.
    pub fn pop(&mut self, state: &mut dyn StateStore) -> Option<SortedInput> {
        self.ahead_ms = None;
        if !self.sorts() {
            // The buffer may still have records from an earlier plan that sorted.
            let record = self.pop_buffered(state).or_else(|| self.partition_group.pop());
            return record.map(SortedInput::Record);
        }
        let release = self.release?;
        if let Some(time_ms) = self.closing.pop_step() {
            return Some(SortedInput::Time(time_ms));
        }
        if self.has_record_up_to(release.limit_ms) {
            return self.pop_buffered(state).map(SortedInput::Record);
        }
        // A partition is not read to its end yet, and may have more records before the watermark.
        if release.limit_ms < Some(release.watermark_ms) {
            return None;
        }
        self.release = None;
        self.watermark_ms = Some(release.watermark_ms);
        self.unprobed_ms = self.unprobed_ms.filter(|time_ms| *time_ms > release.watermark_ms);
        // The probe has finished, so all records that were buffered when it began have left.
        if self.probe.is_none() {
            for input in &mut self.inputs {
                input.processed = input.processed.max(input.probed);
            }
        }
        self.upstream_time_ms
            .min(self.watermark_ms)
            .map(SortedInput::Time)
    }

    /// Whether [`InputSorter::buffer_fetched`] would take records.
    pub fn can_buffer(&self) -> bool {
        self.sorts()
            && (0..self.inputs.len()).any(|at| self.takes_from(at) && self.partition_group.has_records_of(at))
    }

    /// Moves fetched records into the buffer. Call it after each Fetch.
    pub fn buffer_fetched(&mut self, state: &mut dyn StateStore) {
        if !self.sorts() {
            return;
        }
        let taken: Vec<usize> = (0..self.inputs.len()).filter(|at| self.takes_from(*at)).collect();
        for at in taken {
            while let Some(timed) = self.partition_group.pop_from(at) {
                let position = self.inputs[at].position_of(&timed, state);
                self.unprobed_ms = self.unprobed_ms.max(Some(position.time_ms));
                self.buffer.push(position, timed.record, state);
            }
        }
        self.update_limit();
    }

    /// Whether a new probe could let the task go on: buffered records are not covered by one yet, or the time
    /// upstream has passed the watermark while the task holds rows back.
    pub fn wants_probe(&self) -> bool {
        let can_close_windows = self.held_ms.is_some() && self.upstream_time_ms > self.watermark_ms;
        self.wants_snapshot() && self.probe.is_none() && (self.unprobed_ms.is_some() || can_close_windows)
    }

    /// Whether records or open windows wait for the progress of other tasks.
    pub fn wants_snapshot(&self) -> bool {
        self.sorts()
            && self.release.is_none()
            && (self.buffer.earliest_ms().is_some() || self.held_ms.is_some())
    }

    /// Begins a probe if it needs one. Call it just before requesting a snapshot.
    pub fn begin_probe(&mut self) {
        if !self.wants_snapshot() || self.probe.is_some() {
            return;
        }
        // Rows that wait for their windows to close need a probe even if no record is buffered.
        let closing_ms = self
            .held_ms
            .map(|_| self.upstream_time_ms.max(self.stream_time_ms).unwrap_or(0));
        self.probe = self.unprobed_ms.take().max(closing_ms).map(Probe::new);
        debug_assert!(
            self.probe.is_some(),
            "each buffered record is unprobed or has a probe"
        );
        for (at, input) in self.inputs.iter_mut().enumerate() {
            input.probed = self.partition_group.next_offset(at).unwrap_or(0);
        }
    }

    /// Moves the probe on with a snapshot. A release begins once the probe has passed all tasks upstream, or
    /// earlier if the slowest of them has passed a buffered record. Without a probe, or during a release, the
    /// snapshot is ignored.
    pub fn observe(&mut self, snapshot: &ProgressSnapshot, now_ms: i64) {
        let (Some(probe), None) = (&mut self.probe, self.release) else {
            return;
        };
        let levels = &self.plan.levels;
        let shared_ms = upstream_time_ms(levels, snapshot).filter(|_| self.plan.shares_time);
        self.upstream_time_ms = shared_ms.max(self.stream_time_ms);
        self.closing.observe(levels, snapshot, now_ms);
        let awaits_held = |input: &UpstreamInput<'_>| self.closing.awaits_held(input, now_ms);
        if let Some(watermark) = probe.advance(levels, snapshot, awaits_held) {
            self.probe = None;
            self.begin_release(watermark, snapshot, now_ms);
        } else if let Some(watermark) = probe.interim(levels, snapshot, awaits_held)
            && self.has_record_up_to(Some(watermark.time_ms))
        {
            self.begin_release(watermark, snapshot, now_ms);
        }
    }

    /// Notes a record that the task has processed as this input of its topology: the time by which it was merged, and
    /// that of its row, if it has one.
    ///
    /// The stream time never goes back, so one doubtful time would misplace all later records. It follows neither the
    /// future nor a tombstone, which has no TIMESTAMP column.
    pub fn advance_stream_time(
        &mut self,
        topology: &Topology,
        input: usize,
        merged_ms: i64,
        row_ms: Option<i64>,
        now_ms: i64,
    ) {
        // A table may be far ahead of the stream that looks it up.
        if topology.is_lookup_table(input) {
            return;
        }
        let is_table = topology.inputs[input].is_table;
        // A stream that is not merged has its TIMESTAMP column read only by the task.
        let time_ms = if self.sorts() || is_table {
            Some(merged_ms)
        } else {
            row_ms
        };
        let trusted_ms = match is_table {
            true => time_ms.min(row_ms).filter(|time_ms| *time_ms <= now_ms),
            false => time_ms.filter(|time_ms| !is_far_future(*time_ms, now_ms)),
        };
        self.stream_time_ms = self.stream_time_ms.max(trusted_ms);
        if let Some(time_ms) = self.stream_time_ms.filter(|_| self.plan.has_windows) {
            self.closing.count_record(time_ms);
        }
        // If the stream time has not followed this record, the stamps of its output carry the record's own
        // time, where readers depend on that.
        let needs_own_time = is_table || self.plan.compares_times;
        self.ahead_ms = time_ms.filter(|_| needs_own_time && time_ms > self.stream_time_ms);
    }

    /// The stamp for the task's next output.
    pub fn stamp(&self) -> Option<OrderStamp> {
        self.plan.stamps.then(|| OrderStamp {
            time_ms: self.ahead_ms.or(self.stream_time_ms).unwrap_or(i64::MIN),
            is_ahead: self.ahead_ms.is_some(),
        })
    }

    /// Notices the tasks upstream that have become idle. Call it before [`InputSorter::delayed_rows`].
    pub fn tick(&mut self, now_ms: i64) {
        self.closing.tick(now_ms);
    }

    /// Tells the task's steps which old rows may still arrive from upstream, so that they keep windows open
    /// for them.
    pub fn delayed_rows(&self) -> DelayedRows {
        DelayedRows {
            are_possible: self.plan.reads_delayed_rows,
            from_ms: self.closing.limit().map(|limit| limit.time_ms),
        }
    }

    /// Stores the buffer, and notes the time of the oldest row that the task's steps hold back.
    ///
    /// If the buffer is empty, all records that were taken from the partitions count as processed.
    pub fn prepare_commit(&mut self, held_ms: Option<i64>, state: &mut dyn StateStore) {
        self.held_ms = held_ms;
        self.buffer.save(state);
        if self.buffer.earliest_ms().is_none() {
            for (at, input) in self.inputs.iter_mut().enumerate() {
                input.processed = self.partition_group.next_offset(at).unwrap_or(input.processed);
            }
        }
    }

    /// The progress to commit for the partition with this index, after [`InputSorter::prepare_commit`].
    pub fn progress(&self, at: usize) -> InputProgress {
        let processed = self.inputs[at].processed;
        let position = self.partition_group.next_offset(at).unwrap_or(processed);
        InputProgress {
            processed: processed.min(position),
            position,
            latest_ms: self.inputs[at].latest_ms,
            stream_time_ms: self.stream_time_ms,
            is_ordered: self.plan.is_ordered && self.stream_time_ms.is_some(),
            held_ms: self.held_ms,
        }
    }

    /// The event time up to which the task has processed its input, and closed its windows.
    pub fn watermark_ms(&self) -> Option<i64> {
        let limit_ms = self.binding_limit().map(|limit| limit.time_ms);
        limit_ms.or(self.reached_ms()).filter(|time_ms| *time_ms >= 0)
    }

    /// The input topic on whose account records or finished windows wait.
    pub fn waits_for(&self) -> Option<&Str> {
        self.records_wait_for()
            .or_else(|| Some(&self.binding_limit()?.input))
    }

    /// The input topic on whose account fetched records wait. During a release, that is one that is not read
    /// to its end. Before, it is the one whose writers hold up the probe.
    pub fn records_wait_for(&self) -> Option<&Str> {
        if !self.sorts() {
            return self.partition_group.waits_for();
        }
        match self.release {
            Some(_) => self.unread_inputs().next().map(|input| &input.topic_partition.0),
            // Without a snapshot, a probe waits for all derived inputs.
            None => self
                .probe
                .as_ref()?
                .waits_for
                .as_ref()
                .or(self.plan.orders.keys().next()),
        }
    }

    /// The event time that the task has reached: its own stream time, or the time upstream as far as the last
    /// watermark confirms it.
    fn reached_ms(&self) -> Option<i64> {
        self.stream_time_ms
            .max(self.watermark_ms.min(self.upstream_time_ms))
    }

    /// The closing limit, if the task holds rows back and has passed that limit, so that the limit keeps its
    /// windows open.
    fn binding_limit(&self) -> Option<&TimeLimit> {
        self.closing
            .limit()
            .filter(|limit| self.held_ms.is_some() && Some(limit.time_ms) < self.reached_ms())
    }

    /// How many offsets are not processed yet; `None` if unknown.
    pub fn lag(&self) -> Option<i64> {
        Some(self.partition_group.lag()? + self.buffer.count())
    }

    /// Whether the fetched records of the partition with this index may move into the buffer now.
    ///
    /// A partition that needs no reordering is taken only when it is not ahead of the buffer's first record.
    /// While the buffer is large, no partition is taken until a release begins. Both rules leave a backlog in
    /// its topic, and so bound the buffer.
    fn takes_from(&self, at: usize) -> bool {
        if self.buffer.is_large() && self.release.is_none() {
            return false;
        }
        let input = &self.inputs[at];
        input.order != InputOrder::Sequential
            || self
                .buffer
                .earliest_ms()
                .is_none_or(|earliest_ms| input.latest_ms <= Some(earliest_ms))
    }

    fn has_record_up_to(&self, limit_ms: Option<i64>) -> bool {
        self.buffer
            .earliest_ms()
            .is_some_and(|earliest_ms| Some(earliest_ms) <= limit_ms)
    }

    /// Begins to release the records up to a watermark. They all lie before the snapshot's ends, so each
    /// partition has to be read up to there.
    fn begin_release(&mut self, watermark: Watermark, snapshot: &ProgressSnapshot, now_ms: i64) {
        for input in &mut self.inputs {
            input.end = snapshot.ends.get(&input.topic_partition).copied().unwrap_or(0);
        }
        self.closing
            .add_watermark(watermark.time_ms, watermark.held, now_ms);
        self.release = Some(PendingRelease {
            watermark_ms: watermark.time_ms,
            limit_ms: None,
        });
        self.update_limit();
    }

    /// The partitions that are not yet read up to the ends that the pending release needs.
    fn unread_inputs(&self) -> impl Iterator<Item = &InputState> {
        let is_unread =
            |at: &usize| self.partition_group.next_offset(*at).unwrap_or(0) < self.inputs[*at].end;
        (0..self.inputs.len())
            .filter(is_unread)
            .map(|at| &self.inputs[at])
    }

    /// Computes up to which time the pending release may hand out records. That is the watermark once all
    /// partitions are read to their ends.
    ///
    /// Until then, a sequential partition allows the times before its latest one, since its next record may
    /// be placed at that very time. Any other unread partition allows none.
    fn update_limit(&mut self) {
        let Some(PendingRelease { watermark_ms, .. }) = self.release else {
            return;
        };
        let complete_ms = |input: &InputState| match input.order {
            InputOrder::Sequential => input.latest_ms?.checked_sub(1),
            InputOrder::ByKey | InputOrder::ByTime => None,
        };
        let limit_ms = self
            .unread_inputs()
            .map(complete_ms)
            .fold(Some(watermark_ms), Option::min);
        self.release = Some(PendingRelease {
            watermark_ms,
            limit_ms,
        });
    }

    /// Takes the first record from the buffer, and forgets its position as the last one of its key.
    fn pop_buffered(&mut self, state: &mut dyn StateStore) -> Option<TimedRecord> {
        let (position, record) = self.buffer.pop(state)?;
        let input = self.inputs.get(position.input)?;
        let (stamp, key) = input.split_key(&record);
        if let Some(key) = key.filter(|_| input.order == InputOrder::ByKey && !is_in_place(stamp, position)) {
            LastOfKey::new(position.input, key).release(position, state);
        }
        // No later record has to follow these, so one bad time is forgotten here.
        if self.buffer.earliest_ms().is_none() {
            self.inputs.iter_mut().for_each(|input| input.latest_ms = None);
        }
        Some(TimedRecord {
            input: position.input,
            time_ms: position.time_ms,
            record,
        })
    }
}

impl InputState {
    fn split_key<'a>(&self, record: &'a InputRecord) -> (Option<OrderStamp>, Option<&'a [u8]>) {
        let key = record.key.as_deref();
        match key.filter(|_| self.is_repartition).and_then(OrderStamp::split) {
            Some((stamp, key)) => (Some(stamp), Some(key)),
            None => (None, key),
        }
    }

    /// A record's position in the buffer: the time of its upstream stamp, or else its own. It never precedes the previous
    /// record of its key (`ByKey`) or partition (`Sequential`). Notes the position for the next record.
    fn position_of(&mut self, timed: &TimedRecord, state: &mut dyn StateStore) -> SortPosition {
        let (stamp, key) = self.split_key(&timed.record);
        let last_of_key = key
            .filter(|_| self.order == InputOrder::ByKey)
            .map(|key| LastOfKey::new(timed.input, key));
        let predecessor_ms = match &last_of_key {
            Some(last_of_key) => last_of_key.get(state).map(|last| last.time_ms),
            None => self.latest_ms.filter(|_| self.order == InputOrder::Sequential),
        };
        let time_ms = stamp.map_or(timed.time_ms, |stamp| stamp.time_ms);
        let position = SortPosition {
            time_ms: predecessor_ms.map_or(time_ms, |predecessor_ms| time_ms.max(predecessor_ms)),
            input: timed.input,
            offset: timed.record.offset,
        };
        if let Some(last_of_key) = last_of_key.filter(|_| !is_in_place(stamp, position)) {
            last_of_key.set(position, state);
        }
        self.latest_ms = self.latest_ms.max(Some(position.time_ms));
        position
    }
}

/// Whether a record is sorted at its writer's stream time. The writer's later records then follow it by their
/// stamps alone, so the store needs no entry for the last position of its key.
fn is_in_place(stamp: Option<OrderStamp>, position: SortPosition) -> bool {
    stamp.is_some_and(|stamp| !stamp.is_ahead && stamp.time_ms == position.time_ms)
}
