//! Runs query plans. A [`Topology`] is a plan as a list of steps, and a [`Task`] runs the steps for one partition. A
//! task takes records, returns records to write, and keeps its state in a [`StateStore`].
//!
//! `read` and `write` convert records. `stateless` has the steps without state; `aggregate`, `suppress`, `join` and
//! `foreign_key_join` have the stateful ones, `backlog` the work that they put off, and `expiry` removes their old entries.
//! The engine knows no broker, disk or clock. The server tells it about `event_time`.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use klamm_formats::meter::{charge_bytes, without_meter};

use crate::expression::EvalContext;
use crate::value::{Row, Value};

mod aggregate;
mod backlog;
mod cache;
mod copied_rows;
mod event;
mod event_time;
mod expiry;
mod foreign_key_join;
mod gone_versions;
mod join;
mod key_request;
mod keyed_input;
mod output_meter;
mod read;
mod record_error;
mod state;
mod stateless;
mod step_context;
mod stream_copy;
mod suppress;
mod topology;
mod traits;
mod write;

pub(crate) use cache::{CacheMerging, RecordCache};
pub(crate) use copied_rows::{copied_from, order_id, partition_of};
pub(crate) use event::{DecodedRecord, Headers, InputRecord, RowEvent, TaskOutput, WindowBounds};
pub(crate) use event_time::{RowOrigin, Watermark, is_ahead_of_clock};
pub(crate) use foreign_key_join::{subscriber_of, version_of};
pub(crate) use gone_versions::GoneVersions;
pub(crate) use key_request::{KeyAction, KeyRequest};
pub(crate) use keyed_input::{DELETE_HEADER, TableChange, has_delete_header, table_change};
pub(crate) use read::split_window;
pub(crate) use record_error::{RecordError, RecordErrorKind, hint};
pub(crate) use state::{MemoryStore, StateStore, Sweep, prefix_end, time_bytes};
pub(crate) use stream_copy::StreamCopy;
pub(crate) use topology::{InputOrigin, Topology};
pub(crate) use traits::PartTraits;
pub(crate) use write::{OutputRecord, SinkWriter};

use self::backlog::{DeferredRow, StepBacklog};
use self::event::JoinSide;
use self::gone_versions::VersionCheck;
use self::output_meter::{FULL_BYTES, MemoryCheck, OutputMeter};
use self::state::KEY_BYTES_MAX;
use self::stateless::{evaluate_condition, explode, filter_event, project_row, rekey};
use self::step_context::{StepContext, StepProgress};
use self::topology::{Step, StepAction};

/// Runs the steps of a topology for one partition, and tracks their stream time.
#[derive(Debug)]
pub(crate) struct Task {
    topology: Arc<Topology>,
    /// The stream time and a counter for each state slot.
    progress: Vec<StepProgress>,
    /// These two are by slot as well.
    backlogs: Vec<StepBacklog>,
    version_checks: Vec<VersionCheck>,
    /// The size of the output at which steps put work off.
    full_bytes: usize,
    context: EvalContext,
    /// Entries written since the last sweep.
    written: usize,
    /// One for each step.
    sweeps: Vec<Sweep>,
    closed_keys: Sweep,
    check_memory: MemoryCheck,
    watermark: Watermark,
    origin: RowOrigin,
}

/// The outputs and errors from processing one record.
#[derive(Debug, Default)]
pub(crate) struct TaskResult {
    pub outputs: Vec<TaskOutput>,
    /// Errors for the processing log.
    pub faults: Vec<RecordError>,
    /// Why the task has run out of memory. The caller must then discard the task and its uncommitted state.
    pub failure: Option<String>,
    /// The event time of the record, if it has a readable row.
    pub time_ms: Option<i64>,
    /// Whether a WHERE has removed the row before it had any effect.
    pub is_filtered: bool,
    /// Whether a row has had a key for GROUP BY.
    pub has_group_key: bool,
}

impl Task {
    /// Creates a task that continues from the state. The seed is for random functions.
    pub(crate) fn new(topology: Arc<Topology>, seed: u64, state: &mut dyn StateStore) -> Task {
        // Slots count from 1.
        let progress = (0..=topology.steps.len()).map(|slot| {
            let stored = state
                .get(&progress_key(slot))
                .and_then(|bytes| crate::value::decode_row(&bytes));
            let number = |at: usize| stored.as_ref()?.get(at)?.as_i64();
            let time = number(0).unwrap_or(i64::MIN);
            StepProgress {
                time,
                // Releases before 0.6.0 store none, and have closed the windows of all partitions.
                floor: number(4).unwrap_or(time),
                counter: number(1).unwrap_or(0),
                sides: [2, 3].map(|at| number(at).unwrap_or(i64::MIN)),
                waiting_from: i64::MIN,
                kept_open_from: None,
                changed: false,
                has_delayed_rows: topology.has_delayed_rows(slot),
                limit_ms: i64::MAX,
                slowest_ms: i64::MAX,
                expiry_ms: i64::MAX,
                now_ms: 0,
            }
        });
        let progress: Vec<StepProgress> = progress.collect();
        let mut backlogs: Vec<_> = progress.iter().map(|_| StepBacklog::default()).collect();
        for step in topology.steps.iter().filter(|step| step.slot > 0) {
            backlogs[step.slot] = step.open_backlog(&progress[step.slot], state);
        }
        Task {
            backlogs,
            version_checks: progress.iter().map(|_| VersionCheck::default()).collect(),
            full_bytes: FULL_BYTES,
            progress,
            sweeps: vec![Sweep::default(); topology.steps.len()],
            closed_keys: Sweep::default(),
            topology,
            context: EvalContext::new(seed),
            written: 0,
            check_memory: |_| Ok(()),
            watermark: Watermark::default(),
            origin: RowOrigin::default(),
        }
    }

    /// Makes the task call `check` while a record has large results, and [fail](TaskResult::failure) with its error.
    pub(crate) fn with_memory_check(mut self, check: MemoryCheck) -> Task {
        self.check_memory = check;
        self
    }

    /// Makes the task return its output in parts of one row.
    #[cfg(test)]
    pub(crate) fn with_smallest_parts(mut self) -> Task {
        self.full_bytes = 1;
        self
    }

    /// Makes the task abandon its computation once `ended` is true. The caller must then discard the task's results.
    pub(crate) fn until(mut self, ended: Arc<AtomicBool>) -> Task {
        self.context.ended = ended;
        self
    }

    /// Processes a record of one of the topology's inputs.
    pub(crate) fn process(
        &mut self,
        input: usize,
        record: &InputRecord,
        decoded: DecodedRecord,
        now_ms: i64,
        state: &mut dyn StateStore,
    ) -> TaskResult {
        let mut done = TaskResult::default();
        match self.topology.inputs[input]
            .reader
            .read(record, decoded, &mut done.faults)
        {
            // The row may be incomplete after a refused charge, which the caller's meter reports.
            Ok(_) if charge_bytes(0).is_err() => {}
            // The results have their own meter, and a function may parse JSON for each of them.
            Ok(event) => without_meter(|| self.run(input, event, now_ms, state, &mut done)),
            Err(record_error) => done.faults.push(record_error),
        }
        done
    }

    /// Processes an input record that has already been converted to an event.
    pub(crate) fn run(
        &mut self,
        input: usize,
        event: RowEvent,
        now_ms: i64,
        state: &mut dyn StateStore,
        done: &mut TaskResult,
    ) {
        let event = self.topology.fit_row(input, event);
        done.time_ms = event.row.as_ref().map(|_| event.timestamp);
        let mut has_reached_state = false;
        self.with_context(now_ms, state, done, |topology, ctx| {
            let input = &topology.inputs[input];
            ctx.is_after_repartition = matches!(input.from, InputOrigin::Repartition(_));
            topology.run_from(input.to, event, ctx);
            has_reached_state = ctx.has_reached_state;
        });
        done.is_filtered = !has_reached_state && done.outputs.is_empty();
    }

    /// Whether the last record or time has more output than was returned. The caller then has to call [`Task::resume`]
    /// before it gives the task the next record of its sources. It may commit in between.
    pub(crate) fn is_unfinished(&self) -> bool {
        self.backlogs.iter().any(|backlog| !backlog.is_empty())
    }

    /// Returns the next part of an unfinished output.
    pub(crate) fn resume(&mut self, now_ms: i64, state: &mut dyn StateStore) -> TaskResult {
        let mut done = TaskResult::default();
        self.with_context(now_ms, state, &mut done, |topology, ctx| {
            // A step comes before its predecessors in the list, so it empties its backlog before they add to it.
            while !ctx.meter.is_full()
                && let Some(step) = topology
                    .steps
                    .iter()
                    .find(|step| !ctx.backlogs[step.slot].is_empty())
            {
                for event in step.resume(ctx) {
                    topology.run_from(step.to, event, ctx);
                }
            }
        });
        done
    }

    /// Tells the join that looks up this input's table, if there is one, that old rows of the table are lost.
    pub(crate) fn expect_gone(&mut self, input: usize, gone: GoneVersions) {
        if let Some(slot) = self.topology.lookup_slot(input) {
            self.version_checks[slot].gone = Some(gone);
        }
    }

    /// Closes the windows of a sub-topology up to the watermark, or without one up to the time of its only partition.
    pub(crate) fn close_windows(
        &mut self,
        part: usize,
        time_ms: i64,
        now_ms: i64,
        state: &mut dyn StateStore,
    ) -> TaskResult {
        let mut done = TaskResult::default();
        let topology = Arc::clone(&self.topology);
        assert!(
            time_ms <= self.watermark.time_ms,
            "no window closes beyond the watermark"
        );
        // The time may be from a node whose clock is a little ahead.
        let now_ms = now_ms.max(time_ms);
        // A step comes after its successor in the list. So in reverse, each step gets the rows of its
        // predecessors before its own time advances.
        let steps = topology.steps.iter().rev();
        for step in steps.filter(|step| step.part == part && step.slot > 0) {
            self.limit_times(time_ms, state);
            self.with_context(now_ms, state, &mut done, |topology, ctx| {
                for event in step.advance_time(time_ms, &Headers::default(), ctx) {
                    topology.run_from(step.to, event, ctx);
                }
            });
            if done.failure.is_some() {
                break;
            }
        }
        self.limit_times(i64::MIN, state);
        done
    }

    /// Sets the origin of the next records.
    pub(crate) fn set_origin(&mut self, origin: RowOrigin) {
        self.origin = origin;
    }

    /// From now on, only [`Task::close_windows`] closes windows, unless the watermark is unlimited.
    pub(crate) fn set_watermark(&mut self, watermark: Watermark) {
        for progress in &mut self.progress {
            progress.limit_ms = if watermark.is_limited() {
                i64::MIN
            } else {
                i64::MAX
            };
            progress.slowest_ms = watermark.slowest_ms();
            progress.expiry_ms = watermark.expiry_ms;
            progress.has_delayed_rows |= watermark.expects_delayed_rows;
            let may_close = watermark.has_moved_behind(&self.watermark, progress.time);
            if let Some(end) = progress.kept_open_from.take_if(|_| may_close) {
                progress.wait_for(end);
            }
        }
        self.watermark = watermark;
    }

    /// Whether EMIT FINAL holds back windows of an idle partition, which the watermark has passed.
    pub(crate) fn keeps_windows_open(&self) -> bool {
        self.progress
            .iter()
            .any(|progress| progress.kept_open_from.is_some())
    }

    /// A lower bound for the times of the rows that outer joins and EMIT FINAL hold back; `None` if there are none.
    pub(crate) fn held_ms(&self, state: &mut dyn StateStore) -> Option<i64> {
        let steps = self.topology.steps.iter();
        steps
            .filter_map(|step| step.held_ms(&self.progress[step.slot], &self.backlogs[step.slot], state))
            .min()
    }

    /// Limits each step to a time, and to the oldest row that a step before it holds back.
    fn limit_times(&mut self, time_ms: i64, state: &mut dyn StateStore) {
        for progress in &mut self.progress {
            progress.limit_ms = time_ms;
        }
        if time_ms == i64::MIN || !self.progress.iter().any(|progress| progress.has_delayed_rows) {
            return;
        }
        for step in &self.topology.steps {
            for slot in self.topology.slots_after(step) {
                let held_ms = step.held_ms(&self.progress[step.slot], &self.backlogs[step.slot], state);
                let progress = &mut self.progress[slot];
                progress.limit_ms = progress.limit_ms.min(held_ms.unwrap_or(i64::MAX));
            }
        }
    }

    /// Calls `run` with the context that steps need. Outputs and errors go to `done`.
    /// If memory runs out, `done` has that failure and no outputs.
    fn with_context(
        &mut self,
        now_ms: i64,
        state: &mut dyn StateStore,
        done: &mut TaskResult,
        run: impl FnOnce(&Topology, &mut StepContext<'_>),
    ) {
        if !self.watermark.is_limited() {
            self.limit_times(i64::MAX, state);
        }
        self.context.begin(now_ms);
        for progress in &mut self.progress {
            progress.now_ms = now_ms;
        }
        let mut state = CountingStore { state, written: 0 };
        let mut ctx = StepContext {
            state: &mut state,
            progress: &mut self.progress,
            backlogs: &mut self.backlogs,
            version_checks: &mut self.version_checks,
            context: &self.context,
            watermark: &self.watermark,
            origin: self.origin,
            outputs: &mut done.outputs,
            faults: &mut done.faults,
            is_after_repartition: false,
            has_reached_state: false,
            has_group_key: &mut done.has_group_key,
            produced_bytes: 0,
            meter: OutputMeter::new(self.check_memory, self.full_bytes),
        };
        run(&self.topology, &mut ctx);
        done.failure = ctx.meter.failure;
        if done.failure.is_some() {
            done.outputs = Vec::new();
        }
        let faults = self.context.take_errors().into_iter();
        done.faults
            .extend(faults.map(|error| RecordErrorKind::Expression.with(error)));
        self.written += state.written;
    }

    /// Writes pending progress to the state, and removes expired entries. Call it before each commit.
    pub(crate) fn prepare_commit(&mut self, state: &mut dyn StateStore) {
        for (at, progress) in self
            .progress
            .iter_mut()
            .enumerate()
            .filter(|(_, progress)| progress.changed)
        {
            let [left, right] = progress.sides;
            let row = [progress.time, progress.counter, left, right, progress.floor].map(Value::BigInt);
            state.put(progress_key(at), Some(crate::value::encode_row(&row)));
            progress.changed = false;
        }
        // The work that was put off may need expired rows.
        if self.is_unfinished() {
            return;
        }
        // Checks twice as many entries as were written, so that the sweep keeps up.
        let budget = 2 * std::mem::take(&mut self.written);
        for (at, step) in self.topology.steps.iter().enumerate() {
            let progress = &self.progress[step.slot];
            expiry::sweep_step(
                step,
                progress,
                &self.watermark,
                &mut self.sweeps[at],
                budget,
                state,
            );
            if matches!(step.action, StepAction::Aggregate(_)) && self.watermark.partitions_ms.is_some() {
                expiry::sweep_closed_keys(progress.floor, &mut self.closed_keys, budget, state);
            }
        }
    }
}

/// Wraps a state store and counts the entries written to it.
struct CountingStore<'a> {
    state: &'a mut dyn StateStore,
    written: usize,
}

impl StateStore for CountingStore<'_> {
    fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        self.state.get(key)
    }

    fn put(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.written += 1;
        self.state.put(key, value);
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
        self.state.scan(from, to, visit);
    }
}

fn is_too_large(key: &[Value]) -> bool {
    // A key that is small in memory is certain to fit, so it need not be encoded to check its size.
    let mut budget = KEY_BYTES_MAX / 2;
    !key.iter().all(|value| value.fits(&mut budget)) && state::key_bytes(key, None).len() > KEY_BYTES_MAX
}

fn progress_key(step: usize) -> Vec<u8> {
    vec![u8::MAX, u8::try_from(step).unwrap_or(u8::MAX)]
}

impl Topology {
    /// Passes an event through the steps, beginning with the step `to`.
    fn run_from(&self, to: Option<(usize, JoinSide)>, event: RowEvent, ctx: &mut StepContext<'_>) {
        if !ctx.meter.add_row(0) {
            return;
        }
        let Some((at, side)) = to else {
            ctx.outputs.push(TaskOutput::Row(event));
            return;
        };
        let step = &self.steps[at];
        let at = step.slot;
        if step.action.has_state() && event.key.as_ref().is_some_and(|key| is_too_large(key)) {
            let message = format!("Skipping a record whose key has more than {KEY_BYTES_MAX} bytes");
            ctx.faults.push(RecordErrorKind::TooLarge.with(message));
            return;
        }
        ctx.has_reached_state |= step.action.has_state();
        let key = event.key.as_deref().unwrap_or(&[Value::Null]);
        if !std::mem::take(&mut ctx.is_after_repartition)
            && event.row.is_some()
            && key.iter().any(Value::is_null)
            && let Some(clause) = self.dropped_by(step, side, key)
        {
            let message = format!("Skipping a record whose key in {clause} is NULL");
            ctx.faults.push(RecordErrorKind::NullKey.with(message));
        }
        if step.action.takes_group_key() && !key.iter().any(Value::is_null) {
            *ctx.has_group_key = true;
        }
        let mut emitted = Vec::new();
        match &step.action {
            StepAction::Filter(code) => {
                if let Some(event) = filter_event(event, code, ctx) {
                    self.run_from(step.to, event, ctx);
                }
            }
            StepAction::Select(codes) => {
                let mut select = |row: &Row| project_row(row, codes, ctx);
                let row = event.row.as_ref().map(&mut select);
                // Only downstream steps need the row's old value. The record cache has to know whether there was one.
                let old = |row: &Row| {
                    if step.to.is_some() {
                        select(row)
                    } else {
                        Row::new()
                    }
                };
                let before = event.before.as_ref().map(|before| before.as_ref().map(old));
                self.run_from(step.to, RowEvent { row, before, ..event }, ctx);
            }
            StepAction::Explode(calls) => explode(&event, calls, ctx, |event, ctx| {
                self.run_from(step.to, event, ctx)
            }),
            StepAction::Rekey(codes) => rekey(event, codes, ctx, &mut emitted),
            StepAction::Repartition(writer) => {
                let mut event = event;
                writer.prune(&mut event);
                ctx.meter.add(writer.through(&event, ctx.outputs));
            }
            StepAction::Materialize => emitted.extend(self.materialize(at, event, ctx)),
            StepAction::MaterializeMatching(code) => {
                let row = event.row.filter(|row| evaluate_condition(row, code, ctx));
                let kept = self.materialize(at, RowEvent { row, ..event }, ctx);
                emitted.extend(kept.filter(|event| event.row.is_some() || event.before != Some(None)));
            }
            StepAction::Aggregate(aggregation) => {
                aggregate::process(at, aggregation, event, ctx, &mut emitted)
            }
            StepAction::Final(closing) => suppress::process(step, *closing, event, ctx, &mut emitted),
            StepAction::JoinStreams(_) | StepAction::Respond(_) => {
                let input = DeferredRow {
                    side,
                    event,
                    next_match: None,
                };
                match ctx.backlogs[at].is_empty() && !ctx.meter.is_full() {
                    true => step.fan_out(input, ctx, &mut emitted),
                    false => ctx.backlogs[at].push_back(&input, ctx.state),
                }
            }
            StepAction::Lookup(layout) => {
                join::join_stream_table(step, layout, side, event, ctx, &mut emitted)
            }
            StepAction::JoinTables(layout) => join::join_tables(step, layout, side, event, ctx, &mut emitted),
            StepAction::Subscribe(subscriber) => foreign_key_join::subscribe(at, subscriber, &event, ctx),
            StepAction::Resolve(layout) => {
                emitted.extend(foreign_key_join::resolve(step, layout, event, ctx.state))
            }
        }
        for event in emitted {
            self.run_from(step.to, event, ctx);
        }
    }

    /// Stores a table's row under its key, and adds the key's previous row to the event.
    fn materialize(&self, at: usize, event: RowEvent, ctx: &mut StepContext<'_>) -> Option<RowEvent> {
        let key = state::entry_key(at, &state::key_bytes(event.key.as_ref()?, event.window));
        let known = ctx
            .state
            .get(&key)
            .and_then(|bytes| crate::value::decode_row(&bytes));
        let before = known.map(|mut row| {
            row.remove(0);
            row
        });
        let value = event
            .row
            .as_ref()
            .map(|row| state::encode_timed_row(event.timestamp, row));
        ctx.state.put(key, value);
        Some(RowEvent {
            before: Some(before),
            ..event
        })
    }
}

impl Step {
    /// The work that this step had put off at its last commit.
    fn open_backlog(&self, progress: &StepProgress, state: &mut dyn StateStore) -> StepBacklog {
        let mut backlog = StepBacklog::open(self.slot, state);
        let closes = match &self.action {
            StepAction::Final(_) => true,
            StepAction::JoinStreams(join) => join.delay_ms().is_some(),
            _ => false,
        };
        // Only a scan tells whether closed windows are left.
        backlog.closing = (closes && progress.time > i64::MIN).then(Headers::default);
        backlog
    }

    /// Gives a row to a join that may have any number of matches for it.
    fn fan_out(&self, input: DeferredRow, ctx: &mut StepContext<'_>, emitted: &mut Vec<RowEvent>) {
        match &self.action {
            StepAction::JoinStreams(join) => join::join_streams(self.slot, join, input, ctx, emitted),
            StepAction::Respond(writer) => foreign_key_join::respond(self, writer, input, ctx),
            _ => {}
        }
    }

    /// Does the next piece of work in the step's backlog, and returns its rows.
    fn resume(&self, ctx: &mut StepContext<'_>) -> Vec<RowEvent> {
        if let Some(headers) = ctx.backlogs[self.slot].closing.take() {
            return self.advance_time(i64::MIN, &headers, ctx);
        }
        let mut emitted = Vec::new();
        if let Some(input) = ctx.backlogs[self.slot].pop_front(ctx.state) {
            self.fan_out(input, ctx, &mut emitted);
            ctx.meter.add_row(0);
        }
        emitted
    }

    /// A lower bound for the times of the rows that this step holds back until their windows close, or has put off;
    /// `None` if it holds none.
    fn held_ms(
        &self,
        progress: &StepProgress,
        backlog: &StepBacklog,
        state: &mut dyn StateStore,
    ) -> Option<i64> {
        match &self.action {
            StepAction::Final(_) => suppress::held_ms(self.slot, progress.waiting_from, backlog, state),
            StepAction::JoinStreams(join) => {
                let deferred_ms = backlog.front(state).map(|row| row.event.timestamp);
                let unmatched_ms = join::held_ms(self.slot, join, progress.waiting_from, backlog, state);
                unmatched_ms.into_iter().chain(deferred_ms).min()
            }
            _ => None,
        }
    }

    /// Advances the step's stream time, and returns the rows whose windows this closes.
    fn advance_time(&self, time_ms: i64, headers: &Headers, ctx: &mut StepContext<'_>) -> Vec<RowEvent> {
        let mut emitted = Vec::new();
        match &self.action {
            StepAction::Aggregate(_) | StepAction::Lookup(_) => {
                ctx.progress[self.slot].advance(time_ms);
            }
            StepAction::Final(closing) => {
                suppress::emit_closed(self, *closing, time_ms, headers, ctx, &mut emitted)
            }
            StepAction::JoinStreams(join) => {
                let time = ctx.progress[self.slot].advance(time_ms);
                join::emit_unmatched(self.slot, join, time, headers, ctx, &mut emitted);
            }
            _ => {}
        }
        emitted
    }
}
