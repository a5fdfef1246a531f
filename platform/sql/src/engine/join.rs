//! Joins by the record's key.
//!
//! Two streams keep their rows as long as a matching row can come:
//! ```text
//! 0 or 1 (side), key, time, counter             row
//! 2, time after which no match can come, side, key, time, counter   a row without a match so far
//! ```
//! The steps below keep the rows of tables ([`super::Topology::keep`]).

use super::event::{Bounds, Event, Side};
use super::state::{after, entry, key_bytes, time_at, time_bytes, timed};
use super::topology::Step;
use super::work::Work;
use crate::language::JoinKind;
use crate::plan::{JoinLayout, StreamJoin};
use crate::value::{Row, Value, decode_row};

impl JoinLayout {
    /// The columns of both sides, and the key if it has a column of its own.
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

    /// Whether rows of a side are returned without a match.
    fn keeps(&self, side: Side) -> bool {
        match side {
            Side::Left => matches!(self.kind, JoinKind::Left | JoinKind::Full),
            Side::Right => matches!(self.kind, JoinKind::Right | JoinKind::Full),
        }
    }

    /// The result of two rows; `None` if the join has none for them.
    fn joined(&self, key: &[Value], left: Option<&Row>, right: Option<&Row>) -> Option<Row> {
        let given = match (left, right) {
            (Some(_), Some(_)) => true,
            (Some(_), None) => self.keeps(Side::Left),
            (None, Some(_)) => self.keeps(Side::Right),
            (None, None) => false,
        };
        given.then(|| self.row(key, left, right))
    }
}

impl StreamJoin {
    /// How long a row is kept.
    pub(super) fn kept_ms(&self) -> i64 {
        let window_ms = self.before_ms.saturating_add(self.after_ms);
        window_ms.saturating_add(self.grace_ms)
    }
}

/// A kept row with its time.
fn remembered(bytes: &[u8]) -> Option<(i64, Row)> {
    let mut row = decode_row(bytes)?;
    let timestamp = row.first()?.as_i64()?;
    row.remove(0);
    Some((timestamp, row))
}

fn has_key(event: &Event) -> Option<&Vec<Value>> {
    event.key.as_ref().filter(|key| !key.iter().all(Value::is_null))
}

/// Joins a row of a stream with the table's row for its key. Changes of the table have no result.
pub(super) fn lookup(
    step: &Step,
    layout: &JoinLayout,
    side: Side,
    event: Event,
    work: &mut Work<'_>,
    made: &mut Vec<Event>,
) {
    if side == Side::Right {
        return;
    }
    let (Some(key), Some(row)) = (has_key(&event), &event.row) else {
        return;
    };
    let stored = work
        .state
        .get(&entry(step.kept[1], &key_bytes(key, event.window)));
    let right = stored.and_then(|bytes| remembered(&bytes)).map(|(_, row)| row);
    if let Some(row) = layout.joined(key, Some(row), right.as_ref()) {
        made.push(Event {
            row: Some(row),
            ..event
        });
    }
}

/// Joins a change of one table with the other's row for the same key.
pub(super) fn tables(
    step: &Step,
    layout: &JoinLayout,
    side: Side,
    event: Event,
    work: &mut Work<'_>,
    made: &mut Vec<Event>,
) {
    let Some(key) = has_key(&event) else { return };
    let other_step = step.kept[if side == Side::Left { 1 } else { 0 }];
    let stored = work.state.get(&entry(other_step, &key_bytes(key, event.window)));
    let other = stored.and_then(|bytes| remembered(&bytes));
    let row = |own: Option<&Row>| {
        let other = other.as_ref().map(|(_, row)| row);
        match side {
            Side::Left => layout.joined(key, own, other),
            Side::Right => layout.joined(key, other, own),
        }
    };
    let now = row(event.row.as_ref());
    let before = event.before.as_ref().and_then(|before| row(before.as_ref()));
    if now.is_none() && before.is_none() {
        return;
    }
    let timestamp = other
        .as_ref()
        .map_or(event.timestamp, |(timestamp, _)| event.timestamp.max(*timestamp));
    made.push(Event {
        row: now,
        before: Some(before),
        timestamp,
        ..event
    });
}

fn side_byte(side: Side) -> u8 {
    u8::from(side == Side::Right)
}

/// The time of a stream's row. Entries of waiting rows are removed elsewhere.
pub(super) fn time_of_entry(key: &[u8]) -> Option<i64> {
    let waits = key.get(1) == Some(&2);
    if waits {
        None
    } else {
        time_at(key, key.len().checked_sub(8)?)
    }
}

pub(super) fn streams(
    at: usize,
    join: &StreamJoin,
    side: Side,
    event: Event,
    work: &mut Work<'_>,
    made: &mut Vec<Event>,
) {
    let time = work.progress[at].advance(event.timestamp);
    if join.waits {
        closed(at, join, time, &event, work, made);
    }
    let (Some(key), Some(row)) = (has_key(&event), &event.row) else {
        return;
    };
    let number = work.progress[at].next();
    let timestamp = event.timestamp;
    // How much earlier and later a matching row may be.
    let (earlier, later) = match side {
        Side::Left => (join.before_ms, join.after_ms),
        Side::Right => (join.after_ms, join.before_ms),
    };
    let other = if side == Side::Left {
        Side::Right
    } else {
        Side::Left
    };
    let key_part = key_bytes(key, event.window);
    let place = |side: Side| {
        let mut place = entry(at, &[side_byte(side)]);
        place.extend_from_slice(&key_part);
        place
    };
    let prefix = place(other);
    let bound = |time: i64| [&prefix[..], &time_bytes(time)].concat();
    let mut partners = Vec::new();
    // An expired row does not match, whether it has been swept or not.
    let kept_from = work.progress[at].sides[usize::from(side_byte(other))].saturating_sub(join.kept_ms());
    let (from, to) = (
        timestamp.saturating_sub(earlier).max(kept_from),
        timestamp.saturating_add(later).saturating_add(1),
    );
    work.state
        .scan(&bound(from), &bound(to).min(after(&prefix)), &mut |key, value| {
            if key.len() == prefix.len() + 16 {
                partners.extend(remembered(value).map(|found| (key.to_vec(), found)));
            }
            true
        });
    for (stored, (found, partner)) in &partners {
        if join.waits && join.layout.keeps(other) {
            // The row has a match now, so it no longer waits.
            let until = found.saturating_add(earlier).saturating_add(join.grace_ms);
            work.state.put(waiting(at, until, &stored[1..]), None);
        }
        let (left, right) = if side == Side::Left {
            (row, partner)
        } else {
            (partner, row)
        };
        made.push(Event {
            row: Some(join.layout.row(key, Some(left), Some(right))),
            timestamp: timestamp.max(*found),
            ..event.clone()
        });
    }
    let oldest = work.progress[at]
        .advance_side(side, timestamp)
        .saturating_sub(join.kept_ms());
    let until = timestamp.saturating_add(later).saturating_add(join.grace_ms);
    let mut stored = place(side);
    stored.extend_from_slice(&time_bytes(timestamp));
    stored.extend_from_slice(&time_bytes(number));
    if partners.is_empty() && join.layout.keeps(side) {
        if join.waits && until >= time {
            work.state.put(waiting(at, until, &stored[1..]), Some(Vec::new()));
            work.progress[at].wait_for(until);
        } else {
            made.push(alone(join, side, key, row, timestamp, &event));
        }
    }
    if timestamp >= oldest {
        work.state.put(stored, Some(timed(timestamp, row)));
    }
}

fn alone(join: &StreamJoin, side: Side, key: &[Value], row: &Row, timestamp: i64, event: &Event) -> Event {
    let (left, right) = if side == Side::Left {
        (Some(row), None)
    } else {
        (None, Some(row))
    };
    Event {
        row: Some(join.layout.row(key, left, right)),
        key: Some(key.to_vec()),
        timestamp,
        ..event.clone()
    }
}

/// The key for a waiting row; `place` is the row's own key.
fn waiting(at: usize, until: i64, place: &[u8]) -> Vec<u8> {
    let mut rest = vec![2];
    rest.extend_from_slice(&time_bytes(until));
    rest.extend_from_slice(place);
    entry(at, &rest)
}

/// Returns the rows for which no match can come any more.
fn closed(
    at: usize,
    join: &StreamJoin,
    time: i64,
    event: &Event,
    work: &mut Work<'_>,
    made: &mut Vec<Event>,
) {
    let from = work.progress[at].end_waits(time);
    let mut over = Vec::new();
    work.state
        .scan(&waiting(at, from, &[]), &waiting(at, time, &[]), &mut |key, _| {
            over.push(key.to_vec());
            true
        });
    for waited in over {
        let place = entry(at, &waited[10..]);
        work.state.put(waited, None);
        let Some((timestamp, row)) = work.state.get(&place).and_then(|bytes| remembered(&bytes)) else {
            continue;
        };
        let side = if place[1] == 0 { Side::Left } else { Side::Right };
        let Some((key, window)) = key_of(&place[2..place.len() - 16]) else {
            continue;
        };
        let event = Event {
            window,
            ..event.clone()
        };
        made.push(alone(join, side, &key, &row, timestamp, &event));
    }
}

/// The key and window at the beginning of bytes from [`key_bytes`].
fn key_of(bytes: &[u8]) -> Option<(Row, Option<Bounds>)> {
    if let Some(key) = decode_row(bytes) {
        return Some((key, None));
    }
    let at = bytes.len().checked_sub(16)?;
    let window = (time_at(bytes, bytes.len())?, time_at(bytes, at + 8)?);
    Some((decode_row(&bytes[..at])?, Some(window)))
}
