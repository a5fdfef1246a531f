//! [`InputSorter`]: decides which record a task processes next, and tracks the progress that the task commits.
//!
//! A task that reads only users' topics takes its records straight from its [`PartitionGroup`]. A task that *sorts*
//! repeats these steps:
//!
//! 1. It moves fetched records into its reorder buffer.
//! 2. It begins a probe for the greatest time among them.
//! 3. With the probe's watermark, it reads its partitions up to their ends of that moment.
//! 4. It releases the records up to the watermark.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

use super::closing_limit::{ClosingLimit, TimeLimit};
use super::dataflow::{InputOrder, OrderPlan};
use super::future_guard::FutureGuard;
use super::input_state::InputState;
use super::left_queue::LeftQueue;
use super::probe::{Probe, UpstreamInput, Watermark, inputs_of, upstream_time_ms};
use super::progress::{InputProgress, OrderStamp, ProgressSnapshot};
use super::reorder_buffer::{BufferKeys, ReorderBuffer};
use super::stream_time::StreamTime;
use crate::engine::{DelayedRows, GoneVersions, StateStore, Topology, is_far_future};
use crate::server::partition_group::{NO_TIME_MS, PartitionGroup, TimedRecord};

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
    left: LeftQueue,
    future: FutureGuard,
    /// The greatest time of the buffered records that no probe covers.
    unprobed_ms: Option<i64>,
    probe: Option<Probe>,
    release: Option<PendingRelease>,
    stream_time: StreamTime,
    /// The record that the task has taken last, unless it has taken a time since.
    in_hand: Option<RecordInHand>,
    /// Whether the task has yet to write output for what it has taken last.
    is_unfinished: bool,
    /// The time of the record in hand, if the stream time has not followed it.
    ahead_ms: Option<i64>,
    /// The greatest trusted time of the records that have passed the buffer. One without a time takes effect then.
    passed_ms: Option<i64>,
    /// The greatest stream time of this task and of those upstream, as of the last snapshot.
    upstream_time_ms: Option<i64>,
    /// The watermark of the last complete release.
    watermark_ms: Option<i64>,
    closing: ClosingLimit,
    /// The closing limit, as far as the records before it have left.
    expected_ms: Option<i64>,
    /// The time up to which a task that does not sort was last told to close windows.
    closed_ms: Option<i64>,
    held_ms: Option<i64>,
    /// The clock at the last tick.
    now_ms: i64,
    /// By input topic, the rows that tables have lost there or upstream.
    gone: BTreeMap<Str, GoneVersions>,
    /// Whether the buffer may have records in the order of 0.4.0.
    has_old_buffer: bool,
}

#[derive(Clone, Copy)]
struct RecordInHand {
    input: usize,
    offset: i64,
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
                latest_ms: progress.latest_present_ms.or(progress.latest_ms),
                greatest_ms: progress.latest_ms,
                processed: progress.processed,
                gone: progress.gone,
                ..InputState::default()
            }
        };
        let inputs: Vec<_> = partition_group.topic_partitions().map(input).collect();
        let all: Vec<_> = partition_group
            .topic_partitions()
            .filter_map(&committed)
            .collect();
        let leading = all.iter().max_by_key(|progress| progress.stream_time_ms);
        let leading = leading.copied().unwrap_or_default();
        let mut stream_time = StreamTime::restored(leading.stream_time_ms, !leading.is_ordered);
        stream_time.greatest_present_ms = all
            .iter()
            .filter_map(|progress| progress.greatest_present_ms.or(progress.stream_time_ms))
            .max();
        let gone = inputs
            .iter()
            .filter_map(|input| Some((input.topic_partition.0.clone(), input.gone?)));
        InputSorter {
            stream_time,
            in_hand: None,
            is_unfinished: false,
            expected_ms: leading.limit_ms,
            closed_ms: None,
            now_ms: 0,
            gone: gone.collect(),
            has_old_buffer: all
                .iter()
                .any(|progress| progress.processed < progress.position && !progress.sorts_subscriptions),
            inputs,
            partition_group,
            plan: Arc::default(),
            buffer: ReorderBuffer::default(),
            left: LeftQueue::new(),
            future: FutureGuard::default(),
            ahead_ms: None,
            passed_ms: None,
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
        self.buffer = ReorderBuffer::open(BufferKeys::Main, state);
        self.left.buffer = ReorderBuffer::open(BufferKeys::Left, state);
        self.unprobed_ms = self.buffer.latest_ms();
    }

    /// Removes the records that wait in the task's restored state, because they will be read again.
    pub fn discard(&mut self, state: &mut dyn StateStore) {
        self.buffer.clear(state);
        self.left.buffer.clear(state);
        self.unprobed_ms = None;
    }

    /// Applies a plan, which changes when a query upstream is created or terminated.
    pub fn set_plan(&mut self, plan: &Arc<OrderPlan>) {
        if Arc::ptr_eq(plan, &self.plan) {
            return;
        }
        for input in &mut self.inputs {
            let (topic, _) = &input.topic_partition;
            input.is_passed = plan.passed_topic.as_ref() == Some(topic);
            let plan = plan
                .passed_plan
                .as_deref()
                .filter(|_| input.is_passed)
                .unwrap_or(plan);
            input.order = plan.orders.get(topic).copied().unwrap_or_default();
            input.is_repartition = plan.repartition_topics.contains(topic);
            input.is_source_table = plan.source_tables.contains(topic);
            input.keeps_offsets = plan.keeps_offsets;
        }
        let topics = self.inputs.iter().map(|input| input.topic_partition.0.clone());
        let sources = topics
            .enumerate()
            .filter(|(_, topic)| plan.source_topics.contains(topic));
        let mut sources: Vec<_> = sources.collect();
        // A single stream is never behind another.
        if sources.len() == 1 && !plan.levels.iter().flatten().any(|stage| stage.closes_windows) {
            sources.clear();
        }
        self.plan = Arc::clone(plan);
        self.left.restart();
        self.future.forget_stopped();
        self.probe = None;
        self.release = None;
        self.closing = ClosingLimit::new(plan.allowance_ms, sources, self.stream_time.time_ms);
        self.unprobed_ms = self.buffer.latest_ms();
    }

    pub fn sorts(&self) -> bool {
        // New records must not overtake those that 0.4.0 has buffered for the same row.
        self.plan.sorts && !(self.has_old_buffer && self.plan.joins_by_foreign_key)
    }

    /// Whether a record of this topic may overtake the earlier ones of its partition, even those of its key.
    pub fn sorts_by_time(&self, topic: &Str) -> bool {
        let is_by_time = |input: &InputState| {
            matches!(input.order, InputOrder::ByTime | InputOrder::ByVersion)
                && input.topic_partition.0 == *topic
        };
        self.sorts() && self.inputs.iter().any(is_by_time)
    }

    /// Whether [`InputSorter::pop`] has work: a record to return, or a release to complete.
    pub fn is_ready(&self) -> bool {
        if self.is_left_ready() || self.future.has_overtaking() {
            return true;
        }
        if !self.sorts() {
            return self.buffer.earliest_ms().is_some()
                || self.partition_group.is_ready()
                || self.closable_ms().is_some();
        }
        self.passing_input().is_some()
            || self.release.is_some_and(|release| {
                self.has_record_up_to(release.limit_ms) || release.limit_ms == Some(release.watermark_ms)
            })
    }

    /// Takes the task's next input; `None` if it has to wait.
    ///
    /// A task that sorts gets input only during a release: its buffered records up to the watermark, and the
    /// times up to which it may close windows. The call that finds no such record left completes the release.
    pub fn pop(&mut self, state: &mut dyn StateStore) -> Option<SortedInput> {
        self.ahead_ms = None;
        self.in_hand = None;
        let next = self.next_input(state)?;
        let SortedInput::Record(timed) = &next else {
            self.expected_ms = self.closing.limit().map(|limit| limit.time_ms);
            return Some(next);
        };
        self.in_hand = Some(RecordInHand {
            input: timed.input,
            offset: timed.record.offset,
        });
        if self.closing.has_own_sources() {
            let merges = !self.sorts();
            let is_queued = |at: usize| merges && self.partition_group.has_records_of(at);
            self.closing
                .add_record(timed.input, timed.time_ms, self.now_ms, is_queued);
        }
        let limit_ms = self.closing.limit().map(|limit| limit.time_ms);
        let is_limited = limit_ms.is_some() || self.closing.has_own_sources();
        if timed.time_ms != NO_TIME_MS {
            self.expected_ms = is_limited.then(|| timed.time_ms.min(limit_ms.unwrap_or(i64::MAX)));
        }
        Some(next)
    }

    fn next_input(&mut self, state: &mut dyn StateStore) -> Option<SortedInput> {
        if let Some(record) = self.pop_left(state) {
            return Some(SortedInput::Record(record));
        }
        if self.future.has_overtaking() {
            return self.pop_buffered(state).map(SortedInput::Record);
        }
        if !self.sorts() {
            // The buffer may still have records from an earlier plan that sorted.
            if let Some(record) = self.pop_buffered(state).or_else(|| self.partition_group.pop()) {
                return Some(SortedInput::Record(record));
            }
            self.closed_ms = Some(self.closable_ms()?);
            return self.closed_ms.map(SortedInput::Time);
        }
        if let Some(at) = self.passing_input() {
            return self.partition_group.pop_from(at).map(SortedInput::Record);
        }
        let release = self.release?;
        if self.has_record_up_to(release.limit_ms) {
            if self.stops_early(release, state) {
                return None;
            }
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
            self.future.forget_stopped();
            for input in self.inputs.iter_mut().filter(|input| !input.is_passed) {
                input.processed = input.processed.max(input.probed);
            }
        }
        self.upstream_time_ms
            .min(self.watermark_ms)
            .map(SortedInput::Time)
    }

    /// Ends the release if the [`FutureGuard`] lets no further record leave. Windows have the closing limit instead: a
    /// row that overtook others would make them late.
    fn stops_early(&mut self, release: PendingRelease, state: &mut dyn StateStore) -> bool {
        if self.plan.has_windows
            || self.probe.is_some()
            || !self.future.must_stop(&self.buffer, &self.inputs, self.now_ms)
        {
            return false;
        }
        if !self.future.try_stop(
            release.watermark_ms,
            self.now_ms,
            &mut self.buffer,
            &mut self.inputs,
            state,
        ) {
            return false;
        }
        self.release = None;
        self.unprobed_ms = self.buffer.latest_ms();
        true
    }

    /// The index of a partition with a record that waits for no release at all.
    fn passing_input(&self) -> Option<usize> {
        let at = self.inputs.iter().position(|input| input.is_passed)?;
        (self.left_input().is_none() && self.partition_group.has_records_of(at)).then_some(at)
    }

    /// The index of the partition whose records go through the [`LeftQueue`].
    fn left_input(&self) -> Option<usize> {
        self.plan
            .passed_plan
            .as_ref()
            .filter(|plan| plan.sorts && self.sorts())?;
        self.inputs.iter().position(|input| input.is_passed)
    }

    fn is_left_ready(&self) -> bool {
        match self.left_input() {
            Some(at) => self
                .left
                .is_ready(self.partition_group.next_offset(at).unwrap_or(0)),
            // It may still have records from an earlier plan.
            None => !self.left.is_empty(),
        }
    }

    /// Takes a record that the left queue releases. The call that finds none left completes the release.
    fn pop_left(&mut self, state: &mut dyn StateStore) -> Option<TimedRecord> {
        if !self.is_left_ready() {
            return None;
        }
        if let Some(at) = self.left_input().filter(|_| !self.left.has_released()) {
            let input = &mut self.inputs[at];
            input.processed = input.processed.max(self.left.end_release().unwrap_or(0));
            return None;
        }
        let (position, record) = self.left.buffer.pop(state)?;
        Some(self.inputs.get(position.input)?.release(position, record, state))
    }

    /// Whether the record in hand has passed the buffer. It belongs to another stage, which has no stream time.
    fn has_passed(&self) -> bool {
        self.sorts()
            && self
                .in_hand
                .is_some_and(|record| self.inputs[record.input].is_passed)
    }

    /// Whether a task that does not sort holds rows back for one of its partitions, which may become idle.
    pub fn waits_for_idle_source(&self) -> bool {
        !self.sorts() && self.held_ms.is_some() && self.closed_ms < self.closing.own_leading_ms()
    }

    /// The time up to which such a task may now close further windows. It has to have processed all its input.
    fn closable_ms(&self) -> Option<i64> {
        if !self.waits_for_idle_source() || self.partition_group.lag() != Some(0) {
            return None;
        }
        let time_ms = self.closing.limit()?.time_ms.min(self.closing.own_leading_ms()?);
        (Some(time_ms) > self.closed_ms).then_some(time_ms)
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
            while let is_future = self.partition_group.has_only_future(at)
                && let Some(timed) = self.partition_group.pop_from(at)
            {
                let position = self.inputs[at].position_of(&timed, is_future, state);
                if self.inputs[at].is_passed {
                    self.left.buffer.push(position, timed.record, state);
                    continue;
                }
                self.unprobed_ms = self.unprobed_ms.max(Some(position.time_ms));
                self.future.on_buffered(position.time_ms, self.now_ms);
                self.buffer.push(position, timed.record, state);
            }
        }
        self.update_limit();
    }

    /// Whether a new probe could let the task go on: buffered records are not covered by one yet, or the time
    /// upstream has passed the watermark while the task holds rows back.
    pub fn wants_probe(&self) -> bool {
        let can_close_windows = self.held_ms.is_some() && self.upstream_time_ms > self.watermark_ms;
        self.awaits_release() && self.probe.is_none() && (self.unprobed_ms.is_some() || can_close_windows)
            || self.left_input().is_some() && self.left.wants_probe()
    }

    /// Whether records or open windows wait for the progress of other tasks.
    pub fn wants_snapshot(&self) -> bool {
        self.awaits_release() || self.left_input().is_some() && self.left.wants_snapshot()
    }

    fn awaits_release(&self) -> bool {
        self.sorts()
            && self.release.is_none()
            && (self.buffer.earliest_ms().is_some() || self.held_ms.is_some())
    }

    /// Begins a probe if it needs one. Call it just before requesting a snapshot.
    pub fn begin_probe(&mut self) {
        if let Some(at) = self.left_input() {
            self.left
                .begin_probe(self.partition_group.next_offset(at).unwrap_or(0));
        }
        if !self.awaits_release() || self.probe.is_some() {
            return;
        }
        // Rows that wait for their windows to close need a probe even if no record is buffered.
        let closing_ms = self
            .held_ms
            .map(|_| self.upstream_time_ms.max(self.stream_time.time_ms).unwrap_or(0));
        let target_ms = self.unprobed_ms.take().max(closing_ms);
        self.future.on_probe(target_ms, &self.inputs, self.now_ms);
        self.probe = target_ms.map(Probe::new);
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
        if let Some((at, plan)) = self.left_input().zip(self.plan.passed_plan.as_ref()) {
            self.left
                .observe(&self.inputs[at].topic_partition, &plan.levels, snapshot);
        }
        let (Some(probe), None) = (&mut self.probe, self.release) else {
            return;
        };
        let levels = &self.plan.levels;
        let shared_ms = upstream_time_ms(levels, snapshot).filter(|_| self.plan.shares_time);
        self.upstream_time_ms = shared_ms.max(self.stream_time.time_ms);
        for input in levels.iter().flat_map(|level| inputs_of(level, snapshot)) {
            if let Some(gone) = input.progress.gone {
                let merged = gone.merge(self.gone.get(&input.stage.feeds).copied());
                self.gone.insert(input.stage.feeds.clone(), merged);
            }
        }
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
    /// One doubtful time would misplace all later records. So the stream time follows neither the far future, nor the
    /// future of a table, nor a tombstone, which has no TIMESTAMP column.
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
        if self.has_passed() {
            self.passed_ms = self.passed_ms.max(trusted_ms);
            self.ahead_ms = time_ms
                .filter(|time_ms| *time_ms != NO_TIME_MS)
                .or(self.passed_ms);
            return;
        }
        if let Some(trusted_ms) = trusted_ms {
            self.stream_time.advance(trusted_ms, now_ms);
        }
        // If the stream time has not followed this record, the stamps of its output carry the record's own
        // time, where readers depend on that.
        let needs_own_time = is_table || self.plan.compares_times;
        self.ahead_ms = time_ms.filter(|_| needs_own_time && time_ms > self.stream_time.time_ms);
    }

    /// The stamp for the task's next output.
    pub fn stamp(&self) -> Option<OrderStamp> {
        if self.has_passed() {
            // Without a stamp, a subscription from the future would take the time of any writer's next record. Its
            // stage has no stream time, so a later stamp may always be less.
            return self.ahead_ms.map(|time_ms| OrderStamp {
                time_ms,
                is_ahead: true,
            });
        }
        if !self.plan.stamps {
            return None;
        }
        let (time_ms, is_ahead) = match self.ahead_ms {
            // A response must not overtake an earlier one, even if the clock has gone back.
            ahead_ms if self.plan.responds => {
                (ahead_ms.max(self.stream_time.greatest_ms), ahead_ms.is_some())
            }
            Some(_) => (self.ahead_ms, true),
            // Only a row from the future has a stamp that later ones may go back from.
            None if self.plan.keeps_offsets => (
                self.stream_time.greatest_present_ms.max(self.stream_time.time_ms),
                self.stream_time.is_ahead,
            ),
            None => (self.stream_time.time_ms, self.stream_time.is_ahead),
        };
        Some(OrderStamp {
            time_ms: time_ms.unwrap_or(i64::MIN),
            is_ahead,
        })
    }

    /// Notices the sources that have become idle. Call it before taking records.
    pub fn tick(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
        self.closing.tick(now_ms);
    }

    /// Notes that the task has fetched all that its empty partitions had at this time of the clock. A task that sorts
    /// goes by its snapshots instead.
    pub fn set_checked(&mut self, checked_at_ms: Option<i64>) {
        if let Some(checked_at_ms) = checked_at_ms.filter(|_| !self.sorts()) {
            self.closing.set_checked(checked_at_ms);
        }
    }

    /// Notes that a table's partition has lost rows, if the task reads it.
    pub fn add_gone(&mut self, topic_partition: &TopicPartition, gone: GoneVersions) {
        if let Some(input) = self
            .inputs
            .iter_mut()
            .find(|input| input.topic_partition == *topic_partition)
        {
            let (topic, _) = topic_partition;
            input.gone = Some(gone.merge(input.gone));
            self.gone
                .insert(topic.clone(), gone.merge(self.gone.get(topic).copied()));
        }
    }

    /// The rows that tables have lost on the way to an input topic.
    pub fn gone(&self, topic: &Str) -> Option<GoneVersions> {
        self.gone.get(topic).copied()
    }

    /// Notes whether the task has output left to write. Call it before [`InputSorter::prepare_commit`].
    pub fn set_unfinished(&mut self, is_unfinished: bool) {
        self.is_unfinished = is_unfinished;
    }

    /// Tells the task's steps which old rows may still arrive from upstream, so that they keep windows open
    /// for them. It changes with each [`InputSorter::pop`].
    pub fn delayed_rows(&self) -> DelayedRows {
        DelayedRows {
            are_possible: self.plan.reads_delayed_rows,
            from_ms: self.closing.limit().map(|limit| limit.time_ms),
        }
    }

    /// Stores the buffer, and notes the time of the oldest row that the task's steps hold back.
    ///
    /// If the buffer is empty, all records that were taken from the partitions count as processed, except one whose
    /// output is unfinished.
    pub fn prepare_commit(&mut self, held_ms: Option<i64>, state: &mut dyn StateStore) {
        self.held_ms = held_ms;
        while let Some((position, record)) = self.future.pop_overtaking() {
            self.unprobed_ms = self.unprobed_ms.max(Some(position.time_ms));
            self.buffer.push(position, record, state);
        }
        self.buffer.save(state);
        self.left.buffer.save(state);
        let is_empty = self.buffer.earliest_ms().is_none();
        let sorts = self.sorts();
        for (at, input) in self.inputs.iter_mut().enumerate() {
            let processed = match self.in_hand {
                Some(record) if self.is_unfinished && record.input == at => Some(record.offset),
                // After a restart, it is unknown which record the output belongs to.
                None if self.is_unfinished => None,
                _ => self.partition_group.next_offset(at),
            };
            if (is_empty || sorts && input.is_passed) && (self.left.is_empty() || sorts && !input.is_passed) {
                input.processed = processed.unwrap_or(input.processed);
            }
        }
        self.has_old_buffer &= !is_empty;
    }

    /// The progress to commit for the partition with this index, after [`InputSorter::prepare_commit`].
    pub fn progress(&self, at: usize) -> InputProgress {
        let processed = self.inputs[at].processed;
        let position = self.partition_group.next_offset(at).unwrap_or(processed);
        let is_passed = self.plan.sorts && self.inputs[at].is_passed;
        let stream_time_ms = self.stream_time.time_ms.filter(|_| !is_passed);
        let greatest_present_ms = self.stream_time.greatest_present_ms.unwrap_or(i64::MIN);
        let (latest_ms, greatest_ms) = (self.inputs[at].latest_ms, self.inputs[at].greatest_ms);
        InputProgress {
            processed: processed.min(position),
            position,
            latest_ms: greatest_ms,
            latest_present_ms: (latest_ms != greatest_ms).then(|| latest_ms.unwrap_or(NO_TIME_MS)),
            stream_time_ms,
            greatest_present_ms: stream_time_ms
                .is_some_and(|time_ms| time_ms != greatest_present_ms)
                .then_some(greatest_present_ms),
            is_ordered: self.plan.is_ordered && stream_time_ms.is_some() && !self.stream_time.is_ahead,
            held_ms: self.held_ms,
            limit_ms: self.expected_ms.filter(|time_ms| Some(*time_ms) < stream_time_ms),
            gone: self.inputs[at].gone,
            sorts_subscriptions: self.plan.joins_by_foreign_key && !self.has_old_buffer,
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
        if let Some(topic) = self.left.waits_for() {
            return Some(topic);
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
        let own_ms = self.stream_time.time_ms.max(self.closing.own_leading_ms());
        own_ms.max(self.watermark_ms.min(self.upstream_time_ms))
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
        Some(self.partition_group.lag()? + self.buffer.count() + self.left.buffer.count())
    }

    /// Whether the fetched records of the partition with this index may move into the buffer now.
    ///
    /// A partition that needs no reordering is taken only when it is not ahead of the buffer's first record.
    /// While the buffer is large, no partition is taken until a release begins. Both rules leave a backlog in
    /// its topic, and so bound the buffer.
    fn takes_from(&self, at: usize) -> bool {
        let input = &self.inputs[at];
        if input.is_passed {
            return self.left_input().is_some() && self.left.takes_records();
        }
        if self.buffer.is_large() && self.release.is_none() {
            return false;
        }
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
        self.release = Some(PendingRelease {
            watermark_ms: watermark.time_ms,
            limit_ms: None,
        });
        self.closing.add_watermark(watermark, now_ms);
        self.update_limit();
    }

    /// The partitions that are not yet read up to the ends that the pending release needs.
    fn unread_inputs(&self) -> impl Iterator<Item = &InputState> {
        let is_unread = |at: &usize| {
            let input = &self.inputs[*at];
            !input.is_passed && self.partition_group.next_offset(*at).unwrap_or(0) < input.end
        };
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
            InputOrder::ByKey | InputOrder::BySubscriber | InputOrder::ByVersion | InputOrder::ByTime => None,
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

    /// Takes the first record from the buffer, or one that overtakes it.
    fn pop_buffered(&mut self, state: &mut dyn StateStore) -> Option<TimedRecord> {
        let (position, record) = self.future.pop_overtaking().or_else(|| self.buffer.pop(state))?;
        let timed = self.inputs.get(position.input)?.release(position, record, state);
        // No later record has to follow these, so one bad time is forgotten here.
        if self.buffer.earliest_ms().is_none() {
            for input in &mut self.inputs {
                (input.latest_ms, input.greatest_ms) = (None, None);
            }
        }
        Some(timed)
    }
}
