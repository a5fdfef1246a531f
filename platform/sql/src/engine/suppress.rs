//! Runs EMIT FINAL, like `suppress` in Kafka Streams: buffers the latest row of a window, and emits it once when the
//! window closes.
//!
//! ```text
//! key     0, end of the window, the record's key with the window      waiting rows, in the order of their output
//! value   time of the row, key, row
//! ```

use super::aggregate::closing_partition;
use super::backlog::StepBacklog;
use super::event::{Headers, RowEvent};
use super::event_time::mark_closed;
use super::state::{StateStore, entry_key, key_bytes, time_at, time_bytes};
use super::step_context::StepContext;
use super::topology::Step;
use crate::plan::Suppression;
use crate::value::{Value, decode_row, encode_row};

/// The bytes of a store key before the record's key.
const PREFIX_BYTES: usize = 10;

pub(super) fn buffer_key(slot: usize, key: &[Value], window: (i64, i64)) -> Vec<u8> {
    let mut rest = vec![0];
    rest.extend_from_slice(&time_bytes(window.1));
    rest.extend_from_slice(&key_bytes(key, Some(window)));
    entry_key(slot, &rest)
}

pub(super) fn process(
    step: &Step,
    closing: Suppression,
    event: RowEvent,
    ctx: &mut StepContext<'_>,
    emitted: &mut Vec<RowEvent>,
) {
    let (Some(key), Some(window)) = (&event.key, event.window) else {
        return;
    };
    let kept = event.row.as_ref().map(|row| {
        encode_row(&[
            Value::BigInt(event.timestamp),
            Value::Struct(key.as_slice().into()),
            Value::Struct(row.as_slice().into()),
            Value::BigInt(window.0),
            Value::BigInt(window.1),
        ])
    });
    ctx.state.put(buffer_key(step.slot, key, window), kept);
    let progress = &mut ctx.progress[step.slot];
    match ctx.watermark.partitions_ms.is_some() && window.1.saturating_add(closing.grace_ms) <= progress.time
    {
        true => progress.keep_open(window.1),
        false => progress.wait_for(window.1),
    }
    let aggregate_ms = ctx.progress[step.kept[0]].time;
    emit_closed(step, closing, aggregate_ms, &event.headers, ctx, emitted);
}

/// The start of the window that closes next; `None` if no row waits. No waiting row is older. No window ends
/// before `waiting_from`, except those in the backlog, so the scan begins there. The windows of idle partitions do not
/// count.
pub(super) fn held_ms(
    slot: usize,
    waiting_from: i64,
    backlog: &StepBacklog,
    state: &mut dyn StateStore,
) -> Option<i64> {
    let mut start = None;
    state.scan(
        &backlog.first_due(bound(slot, waiting_from)),
        &bound(slot, i64::MAX),
        &mut |key, _| {
            start = time_at(key, key.len());
            false
        },
    );
    start
}

/// The first key of the windows that end at this time.
fn bound(slot: usize, end: i64) -> Vec<u8> {
    [&entry_key(slot, &[0])[..], &time_bytes(end)].concat()
}

/// Advances the stream time, and emits the windows that this closes, as far as they fit into the output.
pub(super) fn emit_closed(
    step: &Step,
    closing: Suppression,
    timestamp: i64,
    headers: &Headers,
    ctx: &mut StepContext<'_>,
    emitted: &mut Vec<RowEvent>,
) {
    let slot = step.slot;
    let time = ctx.progress[slot].advance(timestamp);
    let closed = time.saturating_sub(closing.grace_ms);
    // The earliest end of a window that stays open. Scans exclude their upper bound.
    let open = closed.saturating_add(1);
    let from = ctx.progress[slot].end_waits(open);
    let due = bound(slot, from)..bound(slot, open);
    ctx.visit_due(slot, due, headers, |ctx, key, value| {
        let end = time_at(key, PREFIX_BYTES).unwrap_or(i64::MIN);
        let closed_ms = end.saturating_add(closing.grace_ms);
        if ctx.progress[slot].floor < closed_ms {
            let window_key = key.get(PREFIX_BYTES..).unwrap_or_default();
            let group = ctx.state.get(&entry_key(step.kept[0], window_key));
            let partition = group.and_then(|group| closing_partition(&group, closing.functions));
            if ctx.watermark.keeps_open(partition, closed_ms) {
                return ctx.progress[slot].keep_open(end);
            }
            mark_closed(window_key, closed_ms, ctx.state);
        }
        ctx.state.put(key.to_vec(), None);
        emitted.extend(decode_row(value).and_then(|row| final_event(row, headers)));
    });
}

fn final_event(row: Vec<Value>, headers: &Headers) -> Option<RowEvent> {
    let [timestamp, Value::Struct(key), Value::Struct(row), start, end] = <[Value; 5]>::try_from(row).ok()?
    else {
        return None;
    };
    Some(RowEvent {
        key: Some(key.to_vec()),
        window: Some((start.as_i64()?, end.as_i64()?)),
        row: Some(row.to_vec()),
        before: Some(None),
        timestamp: timestamp.as_i64()?,
        headers: headers.clone(),
    })
}
