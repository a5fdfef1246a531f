//! Runs joins on the record's key.
//!
//! A stream-stream join stores the rows of both sides as long as a matching row can arrive:
//! ```text
//! 0 or 1 (side), key, time, counter             row
//! 2, time after which no match can come, side, key, time, counter   a row without a match so far
//! ```
//! Upstream steps store the rows of tables ([`super::Topology::materialize`]). If a stream's rows come late from an outer
//! join, its join with a table also stores the versions that those rows may need:
//! ```text
//! key, time of a change                         the row before that change; empty if there was none
//! ```

use super::backlog::{DeferredRow, StepBacklog};
use super::event::{Headers, JoinSide, RowEvent, WindowBounds};
use super::event_time::latest_time;
use super::record_error::RecordErrorKind;
use super::state::{StateStore, encode_timed_row, entry_key, key_bytes, prefix_end, time_at, time_bytes};
use super::step_context::StepContext;
use super::topology::{Step, StepAction, Topology};
use crate::language::JoinKind;
use crate::plan::{JoinLayout, StreamJoin};
use crate::value::{Row, Value, decode_row, encode_row};

impl JoinLayout {
    /// Concatenates the columns of both sides, and appends the key if it has a column of its own.
    fn row(&self, key: &[Value], left: Option<&Row>, right: Option<&Row>) -> Row {
        let mut row = Vec::with_capacity(self.left + self.right + 1);
        for (side, width) in [(left, self.left), (right, self.right)] {
            match side {
                Some(side) => row.extend_from_slice(side),
                None => row.resize(row.len() + width, Value::Null),
            }
        }
        if self.with_key {
            row.push(key.first().cloned().unwrap_or_default());
        }
        row
    }

    /// Whether the join is outer on this side, and so emits the side's rows without a match.
    pub(super) fn is_outer(&self, side: JoinSide) -> bool {
        match side {
            JoinSide::Left => matches!(self.kind, JoinKind::Left | JoinKind::Full),
            JoinSide::Right => matches!(self.kind, JoinKind::Right | JoinKind::Full),
        }
    }

    /// Joins two rows. Returns `None` if this kind of join has no result for them.
    fn join_rows(&self, key: &[Value], left: Option<&Row>, right: Option<&Row>) -> Option<Row> {
        let has_result = match (left, right) {
            (Some(_), Some(_)) => true,
            (Some(_), None) => self.is_outer(JoinSide::Left),
            (None, Some(_)) => self.is_outer(JoinSide::Right),
            (None, None) => false,
        };
        has_result.then(|| self.row(key, left, right))
    }
}

impl StreamJoin {
    /// How long the join holds back a row without a match; `None` if it holds none.
    pub(super) fn delay_ms(&self) -> Option<i64> {
        let delay_ms = self.before_ms.max(self.after_ms).saturating_add(self.grace_ms);
        (self.waits && self.layout.kind != JoinKind::Inner).then_some(delay_ms)
    }

    /// How much later than a row of this side a matching row may be.
    fn reach_ms(&self, side: JoinSide) -> i64 {
        match side {
            JoinSide::Left => self.after_ms,
            JoinSide::Right => self.before_ms,
        }
    }

    /// How long the join stores a row.
    pub(super) fn retention_ms(&self) -> i64 {
        let window_ms = self.before_ms.saturating_add(self.after_ms);
        window_ms.saturating_add(self.grace_ms)
    }
}

impl Topology {
    /// Returns up to `count` different keys of an input's stored rows, if its records go straight to a table's state, to
    /// an aggregate or to a join of streams.
    pub(crate) fn stored_keys(&self, input: usize, count: usize, state: &mut dyn StateStore) -> Vec<Row> {
        let mut keys = Vec::new();
        let mut path = std::iter::successors(self.inputs[input].to, |(at, _)| self.steps[*at].to);
        let Some((at, side)) = path.find(|(at, _)| self.steps[*at].action.has_state()) else {
            return keys;
        };
        let step = &self.steps[at];
        let (prefix, suffix_bytes) = match step.action {
            StepAction::Materialize | StepAction::MaterializeMatching(_) | StepAction::Aggregate(_) => {
                (entry_key(step.slot, &[]), 0)
            }
            // A time and a counter follow the key.
            StepAction::JoinStreams(_) => (entry_key(step.slot, &[side_byte(side)]), 16),
            _ => return keys,
        };
        let end = prefix_end(&prefix);
        let mut from = prefix.clone();
        while keys.len() < count {
            let mut found = None;
            state.scan(&from, &end, &mut |stored, _| {
                let key_end = stored.len().saturating_sub(suffix_bytes);
                found = stored.get(prefix.len()..key_end).and_then(decode_key);
                false
            });
            let Some((key, _)) = found else { break };
            // Skip the key's other windows and rows.
            from = prefix_end(&[prefix.clone(), encode_row(&key)].concat());
            keys.push(key);
        }
        keys
    }
}

/// Decodes a stored row and its timestamp.
pub(super) fn decode_timed_row(bytes: &[u8]) -> Option<(i64, Row)> {
    let mut row = decode_row(bytes)?;
    let timestamp = row.first()?.as_i64()?;
    row.remove(0);
    Some((timestamp, row))
}

fn non_null_key(event: &RowEvent) -> Option<&Vec<Value>> {
    event.key.as_ref().filter(|key| !key.iter().all(Value::is_null))
}

/// The result for a stream's row whose key is NULL. It can match nothing, so an outer join emits it at once (KIP-962).
fn without_key(layout: &JoinLayout, side: JoinSide, event: &RowEvent) -> Option<RowEvent> {
    let row = match side {
        JoinSide::Left => layout.join_rows(&[], event.row.as_ref(), None),
        JoinSide::Right => layout.join_rows(&[], None, event.row.as_ref()),
    };
    Some(RowEvent {
        row: Some(row?),
        ..event.clone()
    })
}

/// Joins a row of a stream with the table's row for its key. Changes of the table have no result.
pub(super) fn join_stream_table(
    step: &Step,
    layout: &JoinLayout,
    side: JoinSide,
    event: RowEvent,
    ctx: &mut StepContext<'_>,
    emitted: &mut Vec<RowEvent>,
) {
    let has_versions = ctx.progress[step.slot].has_delayed_rows;
    if side == JoinSide::Right {
        if has_versions {
            keep_version(step.slot, &event, ctx.state);
        }
        let check = &mut ctx.version_checks[step.slot];
        if let Some(key) = event.key.as_ref().filter(|_| check.has_suspects()) {
            ctx.faults
                .extend(check.on_change(&key_bytes(key, event.window), event.timestamp));
        }
        return;
    }
    let (Some(key), Some(row)) = (non_null_key(&event), &event.row) else {
        return emitted.extend(without_key(layout, side, &event));
    };
    let key_part = key_bytes(key, event.window);
    let mut version = None;
    if has_versions {
        ctx.progress[step.slot].advance(event.timestamp);
        let from = version_key(step.slot, &key_part, event.timestamp.saturating_add(1));
        ctx.state.scan(
            &from,
            &version_key(step.slot, &key_part, i64::MAX),
            &mut |_, before| {
                version = Some(before.to_vec());
                false
            },
        );
    }
    let stored = version.or_else(|| ctx.state.get(&entry_key(step.kept[1], &key_part)));
    let (found_ms, right) = stored.and_then(|bytes| decode_timed_row(&bytes)).unzip();
    let check = &mut ctx.version_checks[step.slot];
    ctx.faults
        .extend(check.on_lookup(&key_part, event.timestamp, found_ms));
    if let Some(row) = layout.join_rows(key, Some(row), right.as_ref()) {
        emitted.push(RowEvent {
            row: Some(row),
            ..event
        });
    }
}

fn version_key(slot: usize, key_part: &[u8], changed_ms: i64) -> Vec<u8> {
    entry_key(slot, &[key_part, &time_bytes(changed_ms)].concat())
}

/// Stores the row that a change of a table replaces, so that a delayed row of the stream can join the table
/// as it was. Of several changes with one time, the first counts. An empty value means that the key had no
/// row.
fn keep_version(slot: usize, change: &RowEvent, state: &mut dyn StateStore) {
    let (Some(key), Some(before)) = (&change.key, &change.before) else {
        return;
    };
    let stored = version_key(slot, &key_bytes(key, change.window), change.timestamp);
    if state.get(&stored).is_none() {
        let before = before.as_ref().map(|row| encode_timed_row(change.timestamp, row));
        state.put(stored, Some(before.unwrap_or_default()));
    }
}

/// Joins a change of one table with the other's row for the same key.
pub(super) fn join_tables(
    step: &Step,
    layout: &JoinLayout,
    side: JoinSide,
    event: RowEvent,
    ctx: &mut StepContext<'_>,
    emitted: &mut Vec<RowEvent>,
) {
    let Some(key) = non_null_key(&event) else { return };
    let other_step = step.kept[if side == JoinSide::Left { 1 } else { 0 }];
    let stored = ctx
        .state
        .get(&entry_key(other_step, &key_bytes(key, event.window)));
    let other = stored.and_then(|bytes| decode_timed_row(&bytes));
    let row = |own: Option<&Row>| {
        let other = other.as_ref().map(|(_, row)| row);
        match side {
            JoinSide::Left => layout.join_rows(key, own, other),
            JoinSide::Right => layout.join_rows(key, other, own),
        }
    };
    let now = row(event.row.as_ref());
    let before = event.before.as_ref().and_then(|before| row(before.as_ref()));
    if now.is_none() && before.is_none() {
        return;
    }
    let other_ms = other.as_ref().map_or(i64::MIN, |(timestamp, _)| *timestamp);
    let timestamp = latest_time(other_ms, event.timestamp, ctx.progress[step.slot].now_ms);
    emitted.push(RowEvent {
        row: now,
        before: Some(before),
        timestamp,
        ..event
    });
}

fn side_byte(side: JoinSide) -> u8 {
    u8::from(side == JoinSide::Right)
}

/// Returns the timestamp in the store key of a stream's row. The entries that index unmatched rows are removed
/// elsewhere.
pub(super) fn time_of_entry(key: &[u8]) -> Option<i64> {
    let waits = key.get(1) == Some(&2);
    if waits {
        None
    } else {
        time_at(key, key.len().checked_sub(8)?)
    }
}

/// Processes a row of either stream, or goes on with its matches.
pub(super) fn join_streams(
    slot: usize,
    join: &StreamJoin,
    input: DeferredRow,
    ctx: &mut StepContext<'_>,
    emitted: &mut Vec<RowEvent>,
) {
    if let Some(next_match) = &input.next_match {
        emit_matches(slot, join, &input, next_match, ctx, emitted);
        return;
    }
    let DeferredRow { side, ref event, .. } = input;
    let time = ctx.progress[slot].advance(event.timestamp);
    if join.delay_ms().is_some() {
        emit_unmatched(slot, join, time, &event.headers, ctx, emitted);
        // The row must not match one whose window has closed.
        if ctx.backlogs[slot].closing.is_some() {
            return ctx.backlogs[slot].push_front(&input, ctx.state);
        }
    }
    let (Some(key), Some(row)) = (non_null_key(event), &event.row) else {
        return emitted.extend(without_key(&join.layout, side, event));
    };
    let number = ctx.progress[slot].next();
    let timestamp = event.timestamp;
    let earlier = join.reach_ms(side.other());
    let key_part = key_bytes(key, event.window);
    // An expired row does not match, whether it has been swept or not.
    let kept_from =
        ctx.progress[slot].sides[usize::from(side_byte(side.other()))].saturating_sub(join.retention_ms());
    let from_ms = timestamp.saturating_sub(earlier).max(kept_from);
    let from = rows_from(slot, side.other(), &key_part, from_ms);
    let has_match = emit_matches(slot, join, &input, &from, ctx, emitted);
    let oldest = ctx.progress[slot]
        .advance_side(side, timestamp)
        .saturating_sub(join.retention_ms());
    // An outer join may have emitted a row of the other side without this match.
    let follows_unmatched =
        join.waits && join.layout.is_outer(side.other()) && timestamp.saturating_add(join.grace_ms) < time;
    if timestamp < oldest || timestamp.saturating_sub(earlier) < kept_from || follows_unmatched {
        ctx.faults.push(RecordErrorKind::Late.with(format!(
            "A record is later than the join's grace period, and may miss rows. timestamp=[{timestamp}] streamTime=[{time}]"
        )));
    }
    let until = timestamp
        .saturating_add(join.reach_ms(side))
        .saturating_add(join.grace_ms);
    let mut stored = rows_from(slot, side, &key_part, timestamp);
    stored.extend_from_slice(&time_bytes(number));
    if !has_match && join.layout.is_outer(side) {
        if join.waits && until >= time {
            ctx.state
                .put(unmatched_key(slot, until, &stored[1..]), Some(Vec::new()));
            ctx.progress[slot].wait_for(until);
        } else {
            emitted.push(unmatched_event(
                join,
                side,
                key,
                event.window,
                row,
                timestamp,
                &event.headers,
            ));
        }
    }
    if timestamp >= oldest {
        ctx.state.put(stored, Some(encode_timed_row(timestamp, row)));
    }
}

/// The first store key of one side's rows with this key and time. The row's number follows it.
fn rows_from(slot: usize, side: JoinSide, key_part: &[u8], time: i64) -> Vec<u8> {
    entry_key(slot, &[&[side_byte(side)], key_part, &time_bytes(time)].concat())
}

/// Joins a row with the other side's stored rows from the store key `from` on. The matches that do not fit into the
/// output are left to the step's backlog. Returns whether there is any match.
fn emit_matches(
    slot: usize,
    join: &StreamJoin,
    input: &DeferredRow,
    from: &[u8],
    ctx: &mut StepContext<'_>,
    emitted: &mut Vec<RowEvent>,
) -> bool {
    let DeferredRow { side, ref event, .. } = *input;
    let (Some(key), Some(row)) = (&event.key, &event.row) else {
        return false;
    };
    let to_ms = event
        .timestamp
        .saturating_add(join.reach_ms(side))
        .saturating_add(1);
    let to = rows_from(slot, side.other(), &key_bytes(key, event.window), to_ms);
    let count_before = emitted.len();
    let next_match = ctx.scan_until_full(from, &to, |ctx, stored, value| {
        let Some((found, partner)) = decode_timed_row(value).filter(|_| stored.len() == to.len() + 8) else {
            return;
        };
        ctx.meter.add(size_of_val(&row[..]) + size_of_val(&partner[..]));
        if join.waits && join.layout.is_outer(side.other()) {
            // The stored row has found a match, so remove it from the index of unmatched rows.
            let until = found
                .saturating_add(join.reach_ms(side.other()))
                .saturating_add(join.grace_ms);
            ctx.state.put(unmatched_key(slot, until, &stored[1..]), None);
        }
        let joined = match side {
            JoinSide::Left => join.layout.row(key, Some(row), Some(&partner)),
            JoinSide::Right => join.layout.row(key, Some(&partner), Some(row)),
        };
        emitted.push(RowEvent {
            key: Some(key.clone()),
            window: event.window,
            row: Some(joined),
            before: None,
            timestamp: event.timestamp.max(found),
            headers: event.headers.clone(),
        });
    });
    if next_match.is_some() {
        let rest = DeferredRow {
            side,
            event: event.clone(),
            next_match,
        };
        ctx.backlogs[slot].push_front(&rest, ctx.state);
    }
    emitted.len() > count_before
}

fn unmatched_event(
    join: &StreamJoin,
    side: JoinSide,
    key: &[Value],
    window: Option<WindowBounds>,
    row: &Row,
    timestamp: i64,
    headers: &Headers,
) -> RowEvent {
    let (left, right) = if side == JoinSide::Left {
        (Some(row), None)
    } else {
        (None, Some(row))
    };
    RowEvent {
        row: Some(join.layout.row(key, left, right)),
        key: Some(key.to_vec()),
        timestamp,
        window,
        before: None,
        headers: headers.clone(),
    }
}

/// Builds the key under which an unmatched row is indexed. `store_key` is the key under which the row itself is stored.
fn unmatched_key(slot: usize, until: i64, store_key: &[u8]) -> Vec<u8> {
    let mut rest = vec![2];
    rest.extend_from_slice(&time_bytes(until));
    rest.extend_from_slice(store_key);
    entry_key(slot, &rest)
}

/// A lower bound for the timestamps of the rows that still wait for a match; `None` if no row waits. No row
/// is due before `waiting_from`, except those in the backlog, so the scan begins there.
pub(super) fn held_ms(
    slot: usize,
    join: &StreamJoin,
    waiting_from: i64,
    backlog: &StepBacklog,
    state: &mut dyn StateStore,
) -> Option<i64> {
    let delay_ms = join.delay_ms()?;
    let from = unmatched_key(slot, waiting_from, &[]);
    let mut until = None;
    let time_end = from.len();
    state.scan(
        &backlog.first_due(from),
        &unmatched_key(slot, i64::MAX, &[]),
        &mut |key, _| {
            until = time_at(key, time_end);
            false
        },
    );
    // `until` is when the first row is due, which is at most `delay_ms` after its timestamp.
    Some(until?.saturating_sub(delay_ms))
}

/// Emits the unmatched rows whose join window has closed, as far as they fit into the output.
pub(super) fn emit_unmatched(
    slot: usize,
    join: &StreamJoin,
    time: i64,
    headers: &Headers,
    ctx: &mut StepContext<'_>,
    emitted: &mut Vec<RowEvent>,
) {
    let from = ctx.progress[slot].end_waits(time);
    let due = unmatched_key(slot, from, &[])..unmatched_key(slot, time, &[]);
    ctx.visit_due(slot, due, headers, |ctx, waited, _| {
        ctx.state.put(waited.to_vec(), None);
        let store_key = entry_key(slot, &waited[10..]);
        let stored = ctx.state.get(&store_key).unwrap_or_default();
        ctx.meter.add(stored.len());
        let Some((timestamp, row)) = decode_timed_row(&stored) else {
            return;
        };
        let side = if store_key[1] == 0 {
            JoinSide::Left
        } else {
            JoinSide::Right
        };
        let Some((key, window)) = decode_key(&store_key[2..store_key.len() - 16]) else {
            return;
        };
        emitted.push(unmatched_event(
            join, side, &key, window, &row, timestamp, headers,
        ));
    });
}

/// Decodes the key and window from bytes that begin with the output of [`key_bytes`].
fn decode_key(bytes: &[u8]) -> Option<(Row, Option<WindowBounds>)> {
    if let Some(key) = decode_row(bytes) {
        return Some((key, None));
    }
    let slot = bytes.len().checked_sub(16)?;
    let window = (time_at(bytes, bytes.len())?, time_at(bytes, slot + 8)?);
    Some((decode_row(&bytes[..slot])?, Some(window)))
}
