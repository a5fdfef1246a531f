//! [`InputScheduler`]: decides what a task does next, and tracks the progress that the task commits.
//!
//! Most tasks take their records straight from their [`PartitionGroup`]. Those of a join with a table go through an
//! [`InputSorter`]. The task of a join by a foreign key has a second one for its left table: the responses wait for that
//! table's progress, so the table must not wait for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

use super::input_state::InputState;
use super::latest_changes::LatestChanges;
use super::order_plan::{InputOrder, OrderPlan, TimeRole, VersionOrder};
use super::progress::{InputProgress, OrderStamp, ProgressSnapshot, WriterOrder};
use super::relay::{InputId, ObservedInput, upstream_inputs};
use super::reorder_buffer::{BufferKeys, ReorderBuffer};
use super::sorter::InputSorter;
use super::tracker::{AwaitedTopic, WatermarkTracker, unknown_watermark};
use crate::engine::{GoneVersions, RowOrigin, StateStore, Task, TaskResult, Watermark, table_change};
use crate::server::partition_group::{PartitionGroup, TimedRecord};

/// The indexes of the sorters.
const MAIN: usize = 0;
const SUBSCRIBING: usize = 1;

pub(crate) enum NextInput {
    /// Process it, and call [`InputScheduler::on_processed`].
    Record(TimedRecord),
    /// Call [`Task::resume`].
    Resume,
    /// Call [`Task::close_windows`] with this time.
    CloseWindows(i64),
}

/// How soon a task needs to know the progress of the tasks upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotNeed {
    /// Records or windows wait, and something has changed since the last snapshot.
    Now,
    /// They go on waiting.
    Again,
    /// Nothing waits, but the watermark has to expire the task's state.
    Eventually,
    /// There are no such tasks, but windows wait for one of its own partitions to become idle.
    OwnSources,
}

pub(crate) struct InputScheduler {
    pub partition_group: PartitionGroup,
    plan: Arc<OrderPlan>,
    inputs: Vec<InputState>,
    sorters: [InputSorter; 2],
    latest_changes: LatestChanges,
    tracker: WatermarkTracker,
    watermark: Watermark,
    /// Whether the task has yet to get that watermark.
    is_watermark_new: bool,
    /// Whether the task has done anything since it last closed its windows.
    may_close: bool,
    /// Without a watermark, rows close their own windows. This is a time that the partition has reached without a row.
    reached_ms: Option<i64>,
    /// Whether it has done anything since the last request for a snapshot.
    has_news: bool,
    /// The record that the task has taken last, while it is not finished.
    in_hand: Option<RecordInHand>,
    /// Whether the task may have output left for a record. After a restart, it is unknown for which.
    is_unfinished: bool,
    /// The order of the task's next output.
    writer_order: WriterOrder,
    /// As of the last commit: see [`Task::held_ms`], and whether any result waits for the watermark.
    held_ms: Option<i64>,
    holds_results: bool,
    /// By input topic, the rows that tables have lost there or upstream.
    gone: BTreeMap<Str, GoneVersions>,
    /// See [`InputProgress::merged_until_ms`].
    merged_until_ms: Option<i64>,
    /// Whether the task has made versions without noting their order.
    has_untracked_versions: bool,
    /// Whether the buffer may have subscriptions or responses in the order of their arrival, which no new record may overtake.
    has_unsorted_subscriptions: bool,
    now_ms: i64,
}

#[derive(Clone, Copy)]
struct RecordInHand {
    input: usize,
    offset: i64,
    origin: RowOrigin,
}

impl InputScheduler {
    /// Continues from the committed progress of each partition. Call [`InputScheduler::open`] before taking records.
    pub(crate) fn new(
        partition_group: PartitionGroup,
        committed: impl Fn(&TopicPartition) -> Option<InputProgress>,
    ) -> InputScheduler {
        let progress = |input| (input, committed(input).unwrap_or_default());
        let progress: Vec<_> = partition_group.topic_partitions().map(progress).collect();
        let gone = progress
            .iter()
            .filter_map(|((topic, _), progress)| Some((topic.clone(), progress.gone?)));
        let is_unsorted = |progress: &InputProgress| {
            progress.processed < progress.position && !progress.sorts_subscriptions
        };
        InputScheduler {
            inputs: progress
                .iter()
                .map(|(input, progress)| InputState::new(input, *progress))
                .collect(),
            gone: gone.collect(),
            merged_until_ms: progress
                .iter()
                .filter_map(|(_, progress)| progress.merged_until_ms)
                .max(),
            has_untracked_versions: progress
                .iter()
                .any(|(_, progress)| progress.has_untracked_versions()),
            has_unsorted_subscriptions: progress.iter().any(|(_, progress)| is_unsorted(progress)),
            partition_group,
            plan: Arc::default(),
            sorters: [BufferKeys::Main, BufferKeys::Left].map(InputSorter::new),
            latest_changes: LatestChanges::default(),
            tracker: WatermarkTracker::default(),
            watermark: Watermark::default(),
            is_watermark_new: true,
            may_close: false,
            reached_ms: None,
            has_news: true,
            in_hand: None,
            is_unfinished: true,
            writer_order: WriterOrder::default(),
            held_ms: None,
            holds_results: false,
            now_ms: 0,
        }
    }

    /// Finds the records that wait in the task's restored state.
    pub(crate) fn open(&mut self, state: &mut dyn StateStore) {
        self.sorters[MAIN].buffer = ReorderBuffer::open(BufferKeys::Main, state);
        self.sorters[SUBSCRIBING].buffer = ReorderBuffer::open(BufferKeys::Left, state);
    }

    /// Removes the records that wait in the task's restored state, because they will be read again.
    pub(crate) fn discard(&mut self, state: &mut dyn StateStore) {
        self.sorters
            .iter_mut()
            .for_each(|sorter| sorter.buffer.clear(state));
    }

    /// Applies a plan, which changes when a query upstream or downstream is created or terminated.
    pub(crate) fn set_plan(&mut self, plan: &Arc<OrderPlan>) {
        if Arc::ptr_eq(plan, &self.plan) {
            return;
        }
        if std::mem::replace(&mut self.plan, Arc::clone(plan)) == *plan {
            return;
        }
        let partitions = self.inputs.len();
        for input in &mut self.inputs {
            let (topic, _) = &input.topic_partition;
            let subscribing = plan
                .subscribing
                .as_ref()
                .and_then(|subscribing| subscribing.input(topic));
            input.subscribes = subscribing.is_some();
            input.plan = subscribing.or(plan.input(topic)).cloned().unwrap_or_default();
            input.plan.merges_table = input.plan.merges_partitions(partitions);
        }
        for (stage, sorter) in self.sorters.iter_mut().enumerate() {
            let members =
                (0..self.inputs.len()).filter(|at| usize::from(self.inputs[*at].subscribes) == stage);
            sorter.restart(members.collect());
        }
        self.has_unsorted_subscriptions &= self.joins_by_foreign_key();
        self.tracker = WatermarkTracker::default();
        let sources = self
            .inputs
            .iter()
            .filter(|input| input.plan.role == TimeRole::Source);
        self.watermark = match plan.needs_watermark && (plan.reads_derived() || sources.count() > 1) {
            true => unknown_watermark(plan),
            false => Watermark::default(),
        };
        self.is_watermark_new = true;
        self.on_time_reached();
        self.writer_order = self.order_of_tables(MAIN, self.task_partition(), i64::MIN);
        let may_lack_versions =
            plan.versions == VersionOrder::SortedInAdvance || plan.has_chosen_cache && !plan.feeds_lookup;
        if std::mem::take(&mut self.has_untracked_versions) && may_lack_versions {
            self.merged_until_ms = self.merged_until_ms.max(self.stage_ms(MAIN));
        }
    }

    pub(crate) fn set_clock(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
        let moved = self.inputs.iter_mut().map(|input| input.set_clock(now_ms));
        if moved.filter(|has_moved| *has_moved).count() > 0 {
            self.on_time_reached();
        }
    }

    /// When the clock reaches a row that has been ahead of it.
    pub(crate) fn clock_due_ms(&self) -> Option<i64> {
        self.inputs
            .iter()
            .filter_map(|input| Some(input.ahead?.earliest_ms))
            .min()
    }

    /// Notes that the record cache has left out versions of the query's table up to this time.
    pub(crate) fn on_merged(&mut self, time_ms: i64) {
        self.merged_until_ms = self.merged_until_ms.max(Some(time_ms.min(self.now_ms)));
    }

    /// Whether any of its records go through a reorder buffer.
    pub(crate) fn sorts(&self) -> bool {
        self.stage_sorts(MAIN)
    }

    /// Whether [`InputScheduler::next`] has work for a task that has finished its output.
    pub(crate) fn is_ready(&self) -> bool {
        self.is_watermark_new
            || self.reached_ms.is_some()
            || self.may_close && self.watermark.is_limited()
            || [SUBSCRIBING, MAIN].iter().any(|stage| self.has_record(*stage))
    }

    /// Prepares a task for its next piece of work, and returns that; `None` if the task has to wait.
    pub(crate) fn next(&mut self, task: &mut Task, state: &mut dyn StateStore) -> Option<NextInput> {
        loop {
            let has_moved = std::mem::take(&mut self.is_watermark_new);
            if has_moved {
                task.set_watermark(self.watermark.clone());
                self.may_close = true;
            }
            if task.is_unfinished() {
                self.may_close = true;
                return Some(NextInput::Resume);
            }
            self.finish_record();
            if !has_moved
                && let Some(timed) = [SUBSCRIBING, MAIN]
                    .into_iter()
                    .find_map(|stage| self.pop(stage, state))
            {
                match self.take(&timed, task, state) {
                    true => return Some(NextInput::Record(timed)),
                    false => continue,
                }
            }
            self.update_watermark();
            if self.is_watermark_new {
                continue;
            }
            let may_close = std::mem::take(&mut self.may_close) && self.watermark.is_limited();
            if let Some(time_ms) = self
                .reached_ms
                .take()
                .or(may_close.then_some(self.watermark.time_ms))
            {
                // The rows that this releases have no origin.
                task.set_origin(UNKNOWN_ORIGIN);
                return Some(NextInput::CloseWindows(time_ms));
            }
            if !has_moved {
                return None;
            }
        }
    }

    /// Notes the result of the record in hand, which the task has processed as a table's change or a stream's row.
    pub(crate) fn on_processed(&mut self, timed: &TimedRecord, is_table: bool, result: &TaskResult) {
        let input = &mut self.inputs[timed.input];
        input.advance(timed, is_table, result, self.now_ms);
        let input = &self.inputs[timed.input];
        self.writer_order = if is_table {
            // A task without state may read several partitions of a source.
            let partition = if self.plan.traits.has_state {
                self.task_partition()
            } else {
                input.writer_order(&timed.record).order_id()
            };
            self.order_of_tables(usize::from(input.subscribes), partition, timed.time_ms)
        } else {
            let origin = self.in_hand.map_or(UNKNOWN_ORIGIN, |record| record.origin);
            let time_ms = input.source_ms(origin);
            WriterOrder {
                partition: origin.partition.unwrap_or(timed.record.partition),
                copied_from: origin.copied_from,
                stamp: origin.partition.map(|_| OrderStamp {
                    time_ms: time_ms.unwrap_or(i64::MIN),
                    is_ahead: false,
                }),
            }
        };
    }

    /// What the keys of the task's next repartition records tell about their order.
    pub(crate) fn writer_order(&self) -> WriterOrder {
        self.writer_order
    }

    /// Whether [`InputScheduler::buffer_fetched`] would take records.
    pub(crate) fn can_buffer(&self) -> bool {
        self.sorting()
            .any(|sorter| sorter.can_buffer(&self.inputs, &self.partition_group))
    }

    /// Moves fetched records into the reorder buffers. Call it after each Fetch.
    pub(crate) fn buffer_fetched(&mut self, state: &mut dyn StateStore) {
        for stage in [MAIN, SUBSCRIBING] {
            if self.stage_sorts(stage) {
                self.sorters[stage].buffer_fetched(
                    &mut self.inputs,
                    &mut self.partition_group,
                    self.now_ms,
                    state,
                );
            }
        }
    }

    pub(crate) fn snapshot_need(&self) -> Option<SnapshotNeed> {
        let is_limited = self.watermark.is_limited();
        if !self.plan.reads_derived() {
            let waits =
                is_limited && self.holds_results && self.tracker.holds_back(&self.watermark).is_some();
            return waits.then_some(SnapshotNeed::OwnSources);
        }
        let windows_wait = is_limited && self.holds_results;
        if self.sorting().any(InputSorter::needs_round) || windows_wait && self.has_news {
            Some(SnapshotNeed::Now)
        } else if windows_wait
            || self
                .sorting()
                .any(|sorter| sorter.waits_for(&self.inputs).is_some())
        {
            Some(SnapshotNeed::Again)
        } else {
            (is_limited && self.has_news).then_some(SnapshotNeed::Eventually)
        }
    }

    /// Call it just before requesting a snapshot.
    pub(crate) fn before_snapshot(&mut self) {
        self.has_news = false;
        for stage in [MAIN, SUBSCRIBING] {
            if self.stage_sorts(stage) {
                self.sorters[stage].begin_round(&self.partition_group, self.now_ms);
            }
        }
    }

    pub(crate) fn observe(&mut self, snapshot: &ProgressSnapshot) {
        let plan = Arc::clone(&self.plan);
        let plans = [Some(&*plan), plan.subscribing.as_deref()];
        for (sorter, plan) in self.sorters.iter_mut().zip(plans.into_iter().flatten()) {
            sorter.observe(plan, snapshot, &self.inputs, &self.partition_group);
        }
        if !plan.reads_derived() || !plan.sorts && !self.watermark.is_limited() {
            return;
        }
        let upstream = upstream_inputs(&plan.upstream, snapshot);
        for input in &upstream {
            let merged = input.progress.merged_until_ms.map(GoneVersions::merged_until);
            let gone = merged.map(|merged| merged.merge(input.progress.gone));
            if let Some((gone, at)) = gone.or(input.progress.gone).zip(input.id.stage) {
                plan.upstream[at]
                    .feeds
                    .iter()
                    .for_each(|topic| self.merge_gone(topic, gone));
            }
        }
        let end_of = |at: usize| {
            snapshot
                .ends
                .get(&self.inputs[at].topic_partition)
                .copied()
                .unwrap_or(0)
        };
        let ends: Vec<i64> = (0..self.inputs.len()).map(end_of).collect();
        self.track(upstream, ends, snapshot.requested_at_ms);
    }

    /// Notes that the task has fetched all that its empty partitions had at this time of the clock. A task that reads the
    /// output of others goes by its snapshots instead.
    pub(crate) fn set_checked(&mut self, checked_at_ms: Option<i64>) {
        if !self.plan.reads_derived() && self.watermark.is_limited() {
            let ends =
                (0..self.inputs.len()).map(|at| self.partition_group.end_offset(at).unwrap_or(i64::MAX));
            self.track(Vec::new(), ends.collect(), checked_at_ms.unwrap_or(i64::MIN));
        }
    }

    /// Notes that a table's partition has lost rows, if the task reads it.
    pub(crate) fn add_gone(&mut self, topic_partition: &TopicPartition, gone: GoneVersions) {
        if let Some(input) = self
            .inputs
            .iter_mut()
            .find(|input| input.topic_partition == *topic_partition)
        {
            input.gone = Some(gone.merge(input.gone));
            self.merge_gone(&topic_partition.0, gone);
        }
    }

    /// The rows that tables have lost on the way to an input topic.
    pub(crate) fn gone(&self, topic: &Str) -> Option<GoneVersions> {
        self.gone.get(topic).copied()
    }

    /// Stores the buffers, and notes what the task holds back.
    pub(crate) fn prepare_commit(&mut self, task: &Task, state: &mut dyn StateStore) {
        self.held_ms = task.held_ms(state);
        self.holds_results = self.held_ms.is_some() || task.keeps_windows_open();
        self.sorters
            .iter_mut()
            .for_each(|sorter| sorter.buffer.save(state));
        self.latest_changes.sweep(self.now_ms, state);
        if self.plan.versions == VersionOrder::Lost {
            self.merged_until_ms = self.merged_until_ms.max(self.stage_ms(MAIN));
        }
        if !task.is_unfinished() {
            self.finish_record();
            self.update_processed();
        }
    }

    /// The progress to commit for the partition with this index, after [`InputScheduler::prepare_commit`].
    pub(crate) fn progress(&self, at: usize) -> InputProgress {
        let input = &self.inputs[at];
        let stage = usize::from(input.subscribes);
        let sorts = self.stage_sorts(stage);
        let position = self.partition_group.next_offset(at).unwrap_or(input.processed);
        let stream_time_ms = input.time_ms.max(self.stage_ms(stage).filter(|_| sorts));
        InputProgress {
            processed: input.processed.min(position),
            position,
            latest_ms: input.latest_ms,
            stream_time_ms,
            is_ordered: stream_time_ms.is_some()
                && (sorts || !input.plan.is_derived)
                && !self.plan.reads_delayed_rows,
            held_ms: self.held_ms,
            limit_ms: (input.time_ms < stream_time_ms).then(|| input.time_ms.unwrap_or(i64::MIN)),
            gone: input.gone,
            sorts_subscriptions: self.joins_by_foreign_key() && !self.has_unsorted_subscriptions,
            ahead: input.ahead,
            merged_until_ms: self.merged_until_ms,
            tracks_versions: stream_time_ms.is_some(),
        }
    }

    /// The event time up to which the task has closed its windows, or else processed its input.
    pub(crate) fn watermark_ms(&self) -> Option<i64> {
        let time_ms = self.watermark.is_limited().then_some(self.watermark.time_ms);
        time_ms.or(self.stage_ms(MAIN)).filter(|time_ms| *time_ms >= 0)
    }

    /// The source on whose account records or finished windows wait.
    pub(crate) fn waits_for(&self) -> Option<AwaitedTopic<'_>> {
        let awaited = self.records_wait_for().map(|topic| AwaitedTopic {
            topic: self.plan.source_topic(topic),
            partition: None,
        });
        awaited.or(self.windows_wait_for())
    }

    /// Whether they wait, and only a broker or another query can end that.
    pub(crate) fn is_stalled(&self) -> bool {
        self.records_wait_for().is_some() || self.windows_wait_for().is_some() && self.tracker.has_backlog()
    }

    /// How many offsets are not processed yet; `None` if unknown.
    pub(crate) fn lag(&self) -> Option<i64> {
        let buffered = self.sorters.iter().map(|sorter| sorter.buffer.count());
        Some(self.partition_group.lag()? + buffered.sum::<i64>())
    }

    fn records_wait_for(&self) -> Option<&Str> {
        match self.sorts() {
            true => self
                .sorting()
                .rev()
                .find_map(|sorter| sorter.waits_for(&self.inputs)),
            false => self.partition_group.waits_for(),
        }
    }

    fn windows_wait_for(&self) -> Option<AwaitedTopic<'_>> {
        self.tracker
            .holds_back(&self.watermark)
            .filter(|_| self.held_ms.is_some())
    }

    /// Lets windows close after a partition's time has moved without a row.
    fn on_time_reached(&mut self) {
        self.has_news = true;
        let sources = self
            .inputs
            .iter()
            .filter(|input| input.plan.role == TimeRole::Source);
        let time_ms = sources.filter_map(|input| input.time_ms).max();
        self.reached_ms = time_ms.filter(|_| self.plan.needs_watermark && !self.watermark.is_limited());
    }

    fn joins_by_foreign_key(&self) -> bool {
        let mut orders = self.inputs.iter().map(|input| input.plan.order);
        orders.any(|order| matches!(order, InputOrder::Subscriptions | InputOrder::Responses))
    }

    fn task_partition(&self) -> i32 {
        self.inputs.first().map_or(0, |input| input.topic_partition.1)
    }

    fn stage_sorts(&self, stage: usize) -> bool {
        let plan = if stage == MAIN {
            Some(&*self.plan)
        } else {
            self.plan.subscribing.as_deref()
        };
        plan.is_some_and(|plan| plan.sorts) && !self.has_unsorted_subscriptions
    }

    fn sorting(&self) -> impl DoubleEndedIterator<Item = &InputSorter> {
        let stages = [MAIN, SUBSCRIBING]
            .into_iter()
            .filter(|stage| self.stage_sorts(*stage));
        stages.map(|stage| &self.sorters[stage])
    }

    /// The greatest time of a stage's partitions. A table may be far ahead of the stream that looks it up.
    fn stage_ms(&self, stage: usize) -> Option<i64> {
        let inputs = self
            .inputs
            .iter()
            .filter(|input| usize::from(input.subscribes) == stage);
        inputs
            .filter(|input| !input.plan.is_lookup_table)
            .filter_map(|input| input.time_ms)
            .max()
    }

    /// The order of the changes that a table's record of this time causes. Their stamps never go back, unless they are
    /// marked as ahead. There are none if the stage has its input in no order.
    fn order_of_tables(&self, stage: usize, partition: i32, time_ms: i64) -> WriterOrder {
        let mut inputs = self.sorters[stage]
            .members
            .iter()
            .map(|at| &self.inputs[*at].plan);
        let is_ordered = self.stage_sorts(stage) || inputs.all(|input| input.order == InputOrder::Offsets);
        let reached_ms = self.stage_ms(stage).unwrap_or(i64::MIN);
        let stamp = OrderStamp {
            time_ms: time_ms.max(reached_ms),
            is_ahead: time_ms > reached_ms,
        };
        WriterOrder {
            partition,
            copied_from: None,
            stamp: (is_ordered && !self.plan.traits.joins_streams).then_some(stamp),
        }
    }

    fn has_record(&self, stage: usize) -> bool {
        let sorter = &self.sorters[stage];
        match self.stage_sorts(stage) {
            true => sorter.is_ready(),
            // The buffer may still have records from an earlier plan or release.
            false if !sorter.is_empty() => true,
            false if stage == MAIN => self.partition_group.is_ready(),
            false => {
                self.sorts()
                    && sorter
                        .members
                        .iter()
                        .any(|at| self.partition_group.has_records_of(*at))
            }
        }
    }

    fn pop(&mut self, stage: usize, state: &mut dyn StateStore) -> Option<TimedRecord> {
        if stage == MAIN && !self.sorts() && self.sorters[MAIN].is_empty() {
            return self.partition_group.pop();
        }
        if !self.has_record(stage) {
            return None;
        }
        if self.stage_sorts(stage) {
            self.sorters[stage].pop(&mut self.inputs, state)
        } else if self.sorters[stage].is_empty() {
            self.partition_group.pop_from(self.sorters[stage].members[0])
        } else {
            self.sorters[stage].pop_first(&mut self.inputs, state)
        }
    }

    /// Tells the task where a record comes from. Returns `false` if a later change has replaced it.
    fn take(&mut self, timed: &TimedRecord, task: &mut Task, state: &mut dyn StateStore) -> bool {
        let input = &self.inputs[timed.input];
        let origin = match self.plan.traits.joins_streams {
            true => UNKNOWN_ORIGIN,
            false => input.origin_of(&timed.record, self.sorts()),
        };
        task.set_origin(origin);
        self.in_hand = Some(RecordInHand {
            input: timed.input,
            offset: timed.record.offset,
            origin,
        });
        self.is_unfinished = true;
        self.may_close = true;
        self.has_news = true;
        let change = input
            .plan
            .merges_table
            .then(|| table_change(&timed.record, input.plan.is_repartition, timed.time_ms));
        let sorted_offset = self.sorts().then_some(timed.record.offset);
        change.flatten().is_none_or(|mut change| {
            change.sorted_offset = sorted_offset;
            let order = input.writer_order(&timed.record);
            self.latest_changes
                .admit(&change, order, input.plan.order, self.now_ms, state)
        })
    }

    /// Notes that the task has written all output of the record in hand.
    fn finish_record(&mut self) {
        self.is_unfinished = false;
        self.has_unsorted_subscriptions &= !self.sorters[MAIN].is_empty();
        let Some(record) = self.in_hand.take() else { return };
        let stage = usize::from(self.inputs[record.input].subscribes);
        self.sorters[stage].end_round(&mut self.inputs);
        if self.sorters[stage].is_empty() {
            self.inputs[record.input].processed = self.inputs[record.input].processed.max(record.offset + 1);
        }
    }

    /// Counts all that a stage has taken from its partitions as processed, if its buffer is empty. That includes
    /// transaction markers, so that tasks downstream see that nothing is left.
    fn update_processed(&mut self) {
        for (at, input) in self.inputs.iter_mut().enumerate() {
            if !self.is_unfinished && self.sorters[usize::from(input.subscribes)].is_empty() {
                input.processed = self.partition_group.next_offset(at).unwrap_or(input.processed);
            }
        }
    }

    /// Gives the tracker the inputs upstream, and the task's own with these ends.
    fn track(&mut self, upstream: Vec<ObservedInput<'_>>, ends: Vec<i64>, checked_at_ms: i64) {
        if !self.watermark.is_limited() {
            return;
        }
        self.update_processed();
        let mut inputs = upstream;
        inputs.extend(
            self.inputs
                .iter()
                .zip(ends)
                .enumerate()
                .map(|(at, (input, end))| ObservedInput {
                    id: InputId {
                        stage: None,
                        topic: input.topic_partition.0.clone(),
                        partition: input.topic_partition.1,
                    },
                    plan: &input.plan,
                    end,
                    progress: self.progress(at),
                }),
        );
        self.tracker
            .observe(&self.plan, &inputs, checked_at_ms, self.now_ms);
        self.update_watermark();
    }

    fn update_watermark(&mut self) {
        self.update_processed();
        let processed = self.inputs.iter().map(|input| input.processed);
        if let Some(watermark) = self
            .tracker
            .watermark(processed)
            .filter(|watermark| *watermark != self.watermark)
        {
            self.watermark = watermark;
            self.is_watermark_new = true;
        }
    }

    fn merge_gone(&mut self, topic: &Str, gone: GoneVersions) {
        self.gone.insert(topic.clone(), gone.merge(self.gone(topic)));
    }
}

/// The origin of rows that only their own times order.
const UNKNOWN_ORIGIN: RowOrigin = RowOrigin {
    partition: None,
    time_ms: i64::MIN,
    is_exempt: true,
    copied_from: None,
    sorted: None,
};
