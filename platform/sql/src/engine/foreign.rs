//! Joins of two tables in which a column of the left one is the key of the right one (KIP-213).
//!
//! A task of the left table sends a *subscription* to the task with the right key. That task looks up the right row,
//! now and after each change, and sends a *response* back. The left task accepts it only if its row is still the one
//! that subscribed, so responses may arrive in any order.
//!
//! ```text
//! subscriptions   right key, left key      hash of the left row
//! results         left key                 the last result
//! ```

use super::event::Event;
use super::rows::selected;
use super::state::{after, entry, key_bytes, timed};
use super::work::Work;
use super::write::ThroughWriter;
use crate::expression::Code;
use crate::language::JoinKind;
use crate::plan::JoinLayout;
use crate::value::{Row, Value, decode_row, encode_row};

fn hash(row: &[Value]) -> i64 {
    let bytes = encode_row(row);
    let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    });
    hash.cast_signed()
}

fn structure(row: &[Value]) -> Value {
    Value::Struct(row.into())
}

fn fields(value: &Value) -> Option<Row> {
    match value {
        Value::Struct(fields) => Some(fields.to_vec()),
        _ => None,
    }
}

/// A change of the left table. A deleted row goes on at once; others subscribe first.
pub(super) fn subscribe(
    foreign: &Code,
    writer: &ThroughWriter,
    event: Event,
    work: &mut Work<'_>,
    made: &mut Vec<Event>,
) {
    let Some(key) = event.key.clone() else { return };
    let before = event.before.clone().flatten();
    let mut place = |row: &Option<Row>| {
        let row = row.as_ref()?;
        selected(row, std::slice::from_ref(foreign), work)
            .pop()
            .filter(|value| !value.is_null())
    };
    let (now, earlier) = (place(&event.row), place(&before));
    let mut ask = |right_key: Value, row: Value| {
        let question = Event {
            key: Some(vec![right_key]),
            row: Some(vec![structure(&key), row]),
            before: None,
            ..event.clone()
        };
        writer.through(&question, work.outputs);
    };
    if let Some(earlier) = earlier.filter(|earlier| now.as_ref() != Some(earlier)) {
        ask(earlier, Value::Null);
    }
    match (&event.row, now) {
        (Some(row), Some(now)) => ask(now, Value::BigInt(hash(row))),
        // Without a foreign key there is no matching row.
        (Some(_), None) => made.push(event),
        (None, _) if before.is_some() => made.push(event),
        (None, _) => {}
    }
}

/// Handles a subscription, or a change of the right table, in the task with the right row.
pub(super) fn respond(
    at: usize,
    kept: usize,
    writer: &ThroughWriter,
    question: bool,
    event: Event,
    work: &mut Work<'_>,
) {
    let Some(right_key) = event.key.clone() else {
        return;
    };
    let prefix = entry(at, &key_bytes(&right_key, None));
    let mut answer = |left_key: Row, hash: Value, right: Value, timestamp: i64| {
        let response = Event {
            key: Some(left_key),
            row: Some(vec![hash, right]),
            before: None,
            timestamp,
            ..event.clone()
        };
        writer.through(&response, work.outputs);
    };
    if question {
        let Some([left_key, hash]) = event.row.as_deref() else {
            return;
        };
        let Some(left_key) = fields(left_key) else { return };
        let mut stored = prefix;
        stored.extend_from_slice(&encode_row(&left_key));
        if hash.is_null() {
            work.state.put(stored, None);
            return;
        }
        work.state
            .put(stored, Some(encode_row(std::slice::from_ref(hash))));
        let found = work.state.get(&entry(kept, &key_bytes(&right_key, None)));
        let mut right = found.and_then(|bytes| decode_row(&bytes)).unwrap_or_default();
        let time = right.first().and_then(Value::as_i64).unwrap_or(i64::MIN);
        let right = if right.is_empty() {
            Value::Null
        } else {
            structure(&right.split_off(1))
        };
        answer(left_key, hash.clone(), right, event.timestamp.max(time));
        return;
    }
    let right = event.row.as_ref().map_or(Value::Null, |row| structure(row));
    let mut subscribers = Vec::new();
    work.state.scan(&prefix, &after(&prefix), &mut |key, value| {
        subscribers.extend(decode_row(&key[prefix.len()..]).zip(decode_row(value)));
        true
    });
    for (left_key, mut hash) in subscribers {
        answer(
            left_key,
            hash.pop().unwrap_or_default(),
            right.clone(),
            event.timestamp,
        );
    }
}

/// Handles a response, or the deletion of a left row, in the task with the left row.
pub(super) fn resolve(
    at: usize,
    kept: usize,
    layout: &JoinLayout,
    response: bool,
    event: Event,
    work: &mut Work<'_>,
    made: &mut Vec<Event>,
) {
    let Some(key) = event.key.clone() else { return };
    let place = key_bytes(&key, None);
    let mut left = work
        .state
        .get(&entry(kept, &place))
        .and_then(|bytes| decode_row(&bytes))
        .unwrap_or_default();
    let left = if left.is_empty() {
        None
    } else {
        Some(left.split_off(1))
    };
    let mut right = None;
    if response {
        let Some([asked, found]) = event.row.as_deref() else {
            return;
        };
        let current = left
            .as_ref()
            .is_some_and(|left| *asked == Value::BigInt(hash(left)));
        if !current {
            return;
        }
        right = fields(found);
    }
    let stored = entry(at, &place);
    let mut last = work
        .state
        .get(&stored)
        .and_then(|bytes| decode_row(&bytes))
        .unwrap_or_default();
    let last = if last.is_empty() {
        None
    } else {
        Some(last.split_off(1))
    };
    let row = left
        .filter(|_| right.is_some() || layout.kind == JoinKind::Left)
        .map(|mut left| {
            left.extend(right.unwrap_or_else(|| vec![Value::Null; layout.right]));
            left
        });
    // A deletion is passed on even if there was no result, as in ksqlDB.
    let ended = !response && event.row.is_none();
    if row.is_none() && last.is_none() && !ended {
        return;
    }
    work.state
        .put(stored, row.as_ref().map(|row| timed(event.timestamp, row)));
    made.push(Event {
        row,
        before: Some(last),
        ..event
    });
}
