//! Runs GROUP BY. The state store has one entry for each key, or for each key and window.
//!
//! ```text
//! key     the record's key; then, with a window, its end and start as times
//! value   time of the latest row, the state of each function, and that row's source partition if it closes the window
//! ```

use smallvec::SmallVec;

use super::copied_rows::order_id;
use super::event::{RowEvent, WindowBounds};
use super::event_time::{closed_ms, latest_time};
use super::record_error::{RecordError, RecordErrorKind};
use super::state::{encode_timed_row, key_bytes, prefix_end, slot_key, time_at, time_bytes};
use super::stateless::project_row;
use super::step_context::StepContext;
use crate::function::aggregate::{AggregateCall, AggregateInput, checked_decimal};
use crate::function::by_offset::RowOrder;
use crate::language::WindowShape;
use crate::plan::{Aggregation, WindowSpec};
use crate::value::{Row, Value, decode_row};

/// The state of each aggregate function for one group, and the timestamp of the group's latest row.
#[derive(Clone)]
struct GroupState {
    timestamp: i64,
    values: Vec<Value>,
    /// See [`closing_partition`].
    partition: Option<i32>,
}

/// The source partition whose time has to close a stored window, besides the watermark.
pub(super) fn closing_partition(stored: &[u8], functions: usize) -> Option<i32> {
    GroupState::decode(stored, functions)?.partition
}

/// The result row of a stored group, with its timestamp.
pub(super) fn stored_result(
    aggregation: &Aggregation,
    key: &[Value],
    window: Option<WindowBounds>,
    stored: &[u8],
) -> Option<(i64, Row)> {
    let states = GroupState::decode(stored, aggregation.calls.len())?;
    Some((states.timestamp, states.row(aggregation, key, window)))
}

impl GroupState {
    fn decode(bytes: &[u8], functions: usize) -> Option<GroupState> {
        let mut values = decode_row(bytes)?;
        let timestamp = values.first()?.as_i64()?;
        values.remove(0);
        let partition = values
            .get(functions)
            .and_then(|partition| i32::try_from(partition.as_i64()?).ok());
        values.truncate(functions);
        Some(GroupState {
            timestamp,
            values,
            partition,
        })
    }

    fn encode(&self) -> Vec<u8> {
        match self.partition {
            Some(partition) => encode_timed_row(
                self.timestamp,
                &[&self.values[..], &[Value::Integer(partition)]].concat(),
            ),
            None => encode_timed_row(self.timestamp, &self.values),
        }
    }

    fn start(aggregation: &Aggregation) -> GroupState {
        GroupState {
            timestamp: i64::MIN,
            partition: None,
            values: aggregation
                .calls
                .iter()
                .map(|call| (call.steps.start)())
                .collect(),
        }
    }

    /// Builds the group's result row.
    fn row(&self, aggregation: &Aggregation, key: &[Value], window: Option<WindowBounds>) -> Row {
        let results = aggregation.calls.iter().zip(&self.values);
        let results = results.map(|(call, state)| (call.steps.result)(state, &call.constants));
        let bounds = window.map(|(start, end)| [Value::BigInt(start), Value::BigInt(end)]);
        key.iter()
            .cloned()
            .chain(results)
            .chain(bounds.into_iter().flatten())
            .collect()
    }
}

/// Evaluates the arguments of each aggregate function for a row.
fn evaluate_arguments(calls: &[AggregateCall], row: &Row, ctx: &mut StepContext<'_>) -> SmallVec<Row, 4> {
    calls
        .iter()
        .map(|call| project_row(row, &call.arguments, ctx))
        .collect()
}

/// Adds a row to a group, or takes it back. Returns `false` after an error, which leaves the states undefined.
fn update_states(
    calls: &[AggregateCall],
    states: &mut GroupState,
    arguments: &[Vec<Value>],
    order: RowOrder,
    undo: bool,
    ctx: &mut StepContext<'_>,
) -> bool {
    for ((call, state), arguments) in calls.iter().zip(&mut states.values).zip(arguments) {
        let input = AggregateInput {
            arguments,
            constants: &call.constants,
            order,
        };
        let step = if undo {
            call.steps.undo.unwrap_or(call.steps.add)
        } else {
            call.steps.add
        };
        if !undo && (call.steps.is_full)(state, &input) {
            ctx.faults.push(over_limit(call));
        }
        let updated = step(state, &input).and_then(|()| {
            call.digits
                .map_or(Ok(()), |digits| checked_decimal(state, digits))
        });
        if let Err(error) = updated {
            ctx.faults.push(RecordErrorKind::Expression.with(error));
            return false;
        }
    }
    true
}

fn over_limit(call: &AggregateCall) -> RecordError {
    RecordErrorKind::TooLarge.with(format!(
        "{} has reached its limit, and leaves out a value",
        call.name
    ))
}

pub(super) fn process(
    slot: usize,
    aggregation: &Aggregation,
    mut event: RowEvent,
    ctx: &mut StepContext<'_>,
    emitted: &mut Vec<RowEvent>,
) {
    debug_assert!(emitted.is_empty(), "all results are of this row");
    let known = event.key.take().filter(|key| !key.iter().any(Value::is_null));
    let Some(key) = known else { return };
    if aggregation.from_table {
        return process_table_change(slot, aggregation, key, event, ctx, emitted);
    }
    let Some(row) = &event.row else { return };
    let arguments = evaluate_arguments(&aggregation.calls, row, ctx);
    let progress = &mut ctx.progress[slot];
    let order = RowOrder {
        sequence: progress.next(),
        partition: ctx
            .origin
            .partition
            .map(|partition| order_id(partition, ctx.origin.copied_from)),
        sorted: ctx.origin.sorted,
        time_ms: event.timestamp,
        clock_ms: progress.now_ms,
    };
    let one = GroupUpdate {
        slot,
        aggregation,
        key: &key,
        arguments: &arguments,
        order,
        event: &event,
    };
    match aggregation.window {
        None => one.group(event.window, ctx, emitted),
        Some(window) => match window.shape {
            WindowShape::Session { gap_ms } => one.session(window, gap_ms, ctx, emitted),
            WindowShape::Tumbling { size_ms } => one.windows(window, size_ms, size_ms, ctx, emitted),
            WindowShape::Hopping { size_ms, advance_ms } => {
                one.windows(window, size_ms, advance_ms, ctx, emitted)
            }
        },
    }
    // Most rows have one result, which needs no copy of the key.
    if let Some((last, others)) = emitted.split_last_mut() {
        others.iter_mut().for_each(|other| other.key = Some(key.clone()));
        last.key = Some(key);
    }
}

fn process_table_change(
    slot: usize,
    aggregation: &Aggregation,
    key: Vec<Value>,
    event: RowEvent,
    ctx: &mut StepContext<'_>,
    emitted: &mut Vec<RowEvent>,
) {
    let stored = slot_key(slot, &key, None);
    let known = ctx.state.get(&stored);
    let known = known.and_then(|bytes| GroupState::decode(&bytes, aggregation.calls.len()));
    let before = event.before.clone().flatten();
    if event.row.is_none() && before.is_none() {
        return;
    }
    let earlier = known.as_ref().map(|states| states.row(aggregation, &key, None));
    let mut states = known.unwrap_or_else(|| GroupState::start(aggregation));
    for (row, undo) in [(&before, true), (&event.row, false)] {
        let Some(row) = row else { continue };
        let arguments = evaluate_arguments(&aggregation.calls, row, ctx);
        if !update_states(
            &aggregation.calls,
            &mut states,
            &arguments,
            RowOrder::default(),
            undo,
            ctx,
        ) {
            return;
        }
    }
    states.timestamp = latest_time(states.timestamp, event.timestamp, ctx.progress[slot].now_ms);
    ctx.state.put(stored, Some(states.encode()));
    emitted.push(RowEvent {
        row: Some(states.row(aggregation, &key, None)),
        before: Some(earlier),
        timestamp: states.timestamp,
        key: Some(key),
        ..event
    });
}

/// A row that is being added to its groups.
struct GroupUpdate<'a> {
    slot: usize,
    aggregation: &'a Aggregation,
    key: &'a [Value],
    arguments: &'a [Vec<Value>],
    order: RowOrder,
    event: &'a RowEvent,
}

impl GroupUpdate<'_> {
    fn decode(&self, bytes: &[u8]) -> Option<GroupState> {
        GroupState::decode(bytes, self.aggregation.calls.len())
    }

    /// Returns `false` after an error.
    fn add_to(&self, states: &mut GroupState, ctx: &mut StepContext<'_>) -> bool {
        let now_ms = self.order.clock_ms;
        if self.aggregation.window.is_none() {
            states.timestamp = latest_time(states.timestamp, self.event.timestamp, now_ms);
        } else if self.event.timestamp >= states.timestamp {
            states.timestamp = self.event.timestamp;
            states.partition = ctx.watermark.closing_partition(ctx.origin);
        }
        update_states(
            &self.aggregation.calls,
            states,
            self.arguments,
            self.order,
            false,
            ctx,
        )
    }

    /// Advances the step's time, and returns the time that decides whether this row is late.
    fn judging_time(&self, ctx: &mut StepContext<'_>) -> i64 {
        let step_ms = ctx.progress[self.slot].advance(self.event.timestamp);
        let origin = ctx.origin;
        if origin.time_ms >= step_ms {
            return if origin.is_exempt { step_ms } else { origin.time_ms };
        }
        if ctx.watermark.closing_partition(origin).is_none() {
            return step_ms;
        }
        // The row's partition has been idle, and its windows have stayed open.
        let key_ms = closed_ms(&key_bytes(self.key, None), ctx.state).unwrap_or(i64::MIN);
        origin.time_ms.max(key_ms).max(ctx.progress[self.slot].floor)
    }

    /// Adds the row to the group of its key and window.
    fn group(&self, window: Option<WindowBounds>, ctx: &mut StepContext<'_>, emitted: &mut Vec<RowEvent>) {
        let stored = slot_key(self.slot, self.key, window);
        let known = ctx.state.get(&stored).and_then(|bytes| self.decode(&bytes));
        let before = known
            .as_ref()
            .map(|states| states.row(self.aggregation, self.key, window));
        let mut states = known.unwrap_or_else(|| GroupState::start(self.aggregation));
        if !self.add_to(&mut states, ctx) {
            return;
        }
        let encoded = states.encode();
        if !ctx.meter.add_row(encoded.len()) {
            return;
        }
        ctx.state.put(stored, Some(encoded));
        self.emit(window, Some(&states), before, states.timestamp, emitted);
    }

    /// Adds a result, to which [`process`] gives its key.
    fn emit(
        &self,
        window: Option<WindowBounds>,
        states: Option<&GroupState>,
        before: Option<Row>,
        timestamp: i64,
        emitted: &mut Vec<RowEvent>,
    ) {
        emitted.push(RowEvent {
            key: None,
            window,
            row: states.map(|states| states.row(self.aggregation, self.key, window)),
            before: Some(before),
            timestamp,
            headers: self.event.headers.clone(),
        });
    }

    fn windows(
        &self,
        windows: WindowSpec,
        size: i64,
        advance: i64,
        ctx: &mut StepContext<'_>,
        emitted: &mut Vec<RowEvent>,
    ) {
        let timestamp = self.event.timestamp;
        let time = self.judging_time(ctx);
        let closed = time.saturating_sub(windows.grace_ms);
        let first = (timestamp - size + advance).max(0) / advance * advance;
        // The timestamp of a record may be `i64::MAX`.
        let next = |start: &i64| start.checked_add(advance);
        let starts = std::iter::successors(Some(first), next);
        for start in starts.take_while(|start| *start <= timestamp) {
            let end = start.saturating_add(size);
            if end > closed {
                self.group(Some((start, end)), ctx, emitted);
            } else {
                ctx.faults.push(RecordErrorKind::Late.with(format!(
                    "Skipping record for expired window. timestamp=[{timestamp}] window=[{start},{end}) expiration=[{closed}] streamTime=[{time}]"
                )));
            }
        }
    }

    /// Merges the row with every session that is within the inactivity gap.
    fn session(&self, windows: WindowSpec, gap: i64, ctx: &mut StepContext<'_>, emitted: &mut Vec<RowEvent>) {
        let timestamp = self.event.timestamp;
        let time = self.judging_time(ctx);
        let prefix = slot_key(self.slot, self.key, None);
        let mut from = prefix.clone();
        // A closed session stays closed, even if the sweep has not removed it yet.
        let closed = time.saturating_sub(windows.grace_ms).saturating_sub(gap);
        from.extend_from_slice(&time_bytes(timestamp.saturating_sub(gap).max(closed)));
        let mut near = Vec::new();
        ctx.state.scan(&from, &prefix_end(&prefix), &mut |key, value| {
            let end = time_at(key, key.len().saturating_sub(8));
            let bounds = time_at(key, key.len()).zip(end);
            if let (Some(bounds), Some(states)) = (bounds, self.decode(value))
                && key.len() == prefix.len() + 16
                && bounds.0 <= timestamp.saturating_add(gap)
            {
                near.push((bounds, states));
            }
            true
        });
        let mut window = (timestamp, timestamp);
        let mut all: Option<GroupState> = None;
        for ((start, end), states) in &near {
            window = (window.0.min(*start), window.1.max(*end));
            all = Some(match all {
                None => states.clone(),
                Some(all) => self.merge_states(&all, states, ctx),
            });
        }
        if window.1 < closed {
            ctx.faults.push(RecordErrorKind::Late.with(format!(
                "Skipping record for expired window. timestamp=[{timestamp}] window=[{},{}] expiration=[{closed}] streamTime=[{time}]",
                window.0, window.1
            )));
            return;
        }
        let mut states = all.unwrap_or_else(|| GroupState::start(self.aggregation));
        if !self.add_to(&mut states, ctx) {
            return;
        }
        let mut same = None;
        for (bounds, states) in near {
            let row = states.row(self.aggregation, self.key, Some(bounds));
            if window == (timestamp, timestamp) {
                same = Some(row);
                continue;
            }
            ctx.state.put(slot_key(self.slot, self.key, Some(bounds)), None);
            self.emit(Some(bounds), None, Some(row), bounds.1, emitted);
        }
        let stored = slot_key(self.slot, self.key, Some(window));
        ctx.state.put(stored, Some(states.encode()));
        self.emit(Some(window), Some(&states), same, window.1, emitted);
    }

    fn merge_states(
        &self,
        earlier: &GroupState,
        later: &GroupState,
        ctx: &mut StepContext<'_>,
    ) -> GroupState {
        let calls = self.aggregation.calls.iter();
        let values = calls
            .zip(earlier.values.iter().zip(&later.values))
            .map(|(call, (a, b))| {
                let merged = (call.steps.merge)(a, b, &call.constants);
                if call.loses_in_merge(a, b, &merged) {
                    ctx.faults.push(over_limit(call));
                }
                merged
            });
        GroupState {
            values: values.collect(),
            ..*later
        }
    }
}
