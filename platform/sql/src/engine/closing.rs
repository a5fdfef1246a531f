//! EMIT FINAL: returns the last state of a window once, when the window closes.
//!
//! ```text
//! key     0, end of the window, the record's key with the window      waiting rows, in the order of their output
//! value   time of the row, key, row
//! ```

use super::event::{Event, Headers};
use super::state::{entry, key_bytes, time_bytes};
use super::work::Work;
use crate::plan::Closing;
use crate::value::{Value, decode_row, encode_row};

fn waiting(at: usize, key: &[Value], window: (i64, i64)) -> Vec<u8> {
    let mut rest = vec![0];
    rest.extend_from_slice(&time_bytes(window.1));
    rest.extend_from_slice(&key_bytes(key, Some(window)));
    entry(at, &rest)
}

pub(super) fn step(at: usize, closing: Closing, event: Event, work: &mut Work<'_>, made: &mut Vec<Event>) {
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
    work.state.put(waiting(at, key, window), kept);
    work.progress[at].wait_for(window.1);
    let time = work.progress[at].advance(event.timestamp);
    let closed = time.saturating_sub(closing.grace_ms);
    let open = closed.saturating_add(1);
    let from = work.progress[at].end_waits(open);
    let bound = |time| [&entry(at, &[0])[..], &time_bytes(time)].concat();
    let mut given = Vec::new();
    work.state.scan(&bound(from), &bound(open), &mut |key, value| {
        given.push((key.to_vec(), value.to_vec()));
        true
    });
    for (stored, value) in given {
        work.state.put(stored, None);
        made.extend(decode_row(&value).and_then(|row| final_event(row, &event.headers)));
    }
}

fn final_event(row: Vec<Value>, headers: &Headers) -> Option<Event> {
    let [timestamp, Value::Struct(key), Value::Struct(row), start, end] = <[Value; 5]>::try_from(row).ok()?
    else {
        return None;
    };
    Some(Event {
        key: Some(key.to_vec()),
        window: Some((start.as_i64()?, end.as_i64()?)),
        row: Some(row.to_vec()),
        before: Some(None),
        timestamp: timestamp.as_i64()?,
        headers: headers.clone(),
    })
}
