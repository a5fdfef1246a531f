//! [`StepBacklog`]: the work that a step has put off, so that a task can write and commit large output in parts.
//!
//! One record may close a million windows, or match as many rows. Due windows simply stay in the state. A join stores
//! the row that it has not finished, and the rows that reach it meanwhile:
//!
//! ```text
//! key     0 3, u8 slot of the step, i64 number in the queue
//! value   side, key of the next match or NULL, timestamp, key, row, window start, window end, headers
//! ```

use std::ops::Range;

use bytes::Bytes;

use super::event::{Headers, JoinSide, RowEvent};
use super::state::{StateStore, prefix_end, row_to_struct, struct_to_row, time_at, time_bytes};
use super::step_context::StepContext;
use crate::value::{Value, decode_row, encode_row};

const QUEUE_PREFIX: [u8; 2] = [0, 3];

#[derive(Debug, Default)]
pub(crate) struct StepBacklog {
    prefix: Vec<u8>,
    /// The numbers of the deferred rows.
    queue: Range<i64>,
    /// Set while closed windows may have rows that are not emitted yet: the headers for those rows.
    pub closing: Option<Headers>,
    /// The store key of the first such row, if it is known.
    next_due: Option<Vec<u8>>,
}

/// A row that a join has yet to process, or to finish.
pub(crate) struct DeferredRow {
    pub side: JoinSide,
    pub event: RowEvent,
    /// The store key of its next match; `None` if the join has not begun with it.
    pub next_match: Option<Vec<u8>>,
}

impl StepBacklog {
    /// Finds the deferred rows of the step with this slot.
    pub(crate) fn open(slot: usize, state: &mut dyn StateStore) -> StepBacklog {
        let prefix = [&QUEUE_PREFIX[..], &[u8::try_from(slot).unwrap_or(u8::MAX)]].concat();
        let mut queue: Option<Range<i64>> = None;
        state.scan(&prefix, &prefix_end(&prefix), &mut |key, _| {
            if let Some(number) = time_at(key, key.len()) {
                queue.get_or_insert(number..number).end = number.saturating_add(1);
            }
            true
        });
        StepBacklog {
            prefix,
            queue: queue.unwrap_or_default(),
            ..StepBacklog::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.closing.is_none()
    }

    pub(crate) fn push_back(&mut self, row: &DeferredRow, state: &mut dyn StateStore) {
        state.put(self.key(self.queue.end), Some(row.encode()));
        self.queue.end += 1;
    }

    /// Stores the row that the step was working on.
    pub(crate) fn push_front(&mut self, row: &DeferredRow, state: &mut dyn StateStore) {
        self.queue.start -= 1;
        state.put(self.key(self.queue.start), Some(row.encode()));
    }

    pub(crate) fn front(&self, state: &mut dyn StateStore) -> Option<DeferredRow> {
        let number = self.queue.clone().next()?;
        DeferredRow::decode(&state.get(&self.key(number))?)
    }

    pub(crate) fn pop_front(&mut self, state: &mut dyn StateStore) -> Option<DeferredRow> {
        let row = self.front(state);
        let number = self.queue.next()?;
        state.put(self.key(number), None);
        row
    }

    /// The store key at which a scan for due rows begins, if no row that was stored since the last scan is before `from`.
    pub(crate) fn first_due(&self, from: Vec<u8>) -> Vec<u8> {
        match &self.next_due {
            Some(next_due) if *next_due < from => next_due.clone(),
            _ => from,
        }
    }

    fn key(&self, number: i64) -> Vec<u8> {
        [&self.prefix[..], &time_bytes(number)].concat()
    }
}

impl StepContext<'_> {
    /// Visits the entries from one key (inclusive) to another, until the output is large enough to be written. It visits at
    /// least one. Returns the key of the next entry, if any is left.
    pub(crate) fn scan_until_full(
        &mut self,
        from: &[u8],
        to: &[u8],
        mut visit: impl FnMut(&mut Self, &[u8], &[u8]),
    ) -> Option<Vec<u8>> {
        let mut planned = self.meter.estimate();
        let mut entries = Vec::new();
        let mut next = None;
        self.state.scan(from, to, &mut |key, value| {
            if planned.is_full() && !entries.is_empty() {
                next = Some(key.to_vec());
                return false;
            }
            planned.add_row(key.len() + value.len());
            entries.push((key.to_vec(), value.to_vec()));
            true
        });
        for (at, (key, value)) in entries.into_iter().enumerate() {
            // The output for an entry may be much larger than the entry.
            if at > 0 && self.meter.is_full() {
                return Some(key);
            }
            self.meter.add_row(key.len() + value.len());
            visit(self, &key, &value);
        }
        next
    }

    /// Visits a step's entries in the range `due`, whose windows have closed. Those that do not fit into the output are
    /// left to the step's backlog.
    pub(crate) fn visit_due(
        &mut self,
        slot: usize,
        due: Range<Vec<u8>>,
        headers: &Headers,
        visit: impl FnMut(&mut Self, &[u8], &[u8]),
    ) {
        let from = self.backlogs[slot].first_due(due.start);
        let next_due = self.scan_until_full(&from, &due.end, visit);
        let backlog = &mut self.backlogs[slot];
        backlog.closing = next_due.as_ref().map(|_| headers.clone());
        backlog.next_due = next_due;
    }
}

impl DeferredRow {
    fn encode(&self) -> Vec<u8> {
        let bytes = |bytes: Option<&[u8]>| bytes.map_or(Value::Null, |bytes| Value::Bytes(bytes.into()));
        let event = &self.event;
        let headers = event.headers.iter();
        encode_row(&[
            Value::Boolean(self.side == JoinSide::Right),
            bytes(self.next_match.as_deref()),
            Value::BigInt(event.timestamp),
            event.key.as_deref().map_or(Value::Null, row_to_struct),
            event.row.as_deref().map_or(Value::Null, row_to_struct),
            event
                .window
                .map_or(Value::Null, |(start, _)| Value::BigInt(start)),
            event.window.map_or(Value::Null, |(_, end)| Value::BigInt(end)),
            Value::array(
                headers.map(|(name, value)| row_to_struct(&[Value::text(&**name), bytes(value.as_deref())])),
            ),
        ])
    }

    fn decode(bytes: &[u8]) -> Option<DeferredRow> {
        let values = <[Value; 8]>::try_from(decode_row(bytes)?).ok()?;
        let [
            is_right,
            next_match,
            timestamp,
            key,
            row,
            start,
            end,
            Value::Array(headers),
        ] = values
        else {
            return None;
        };
        let bytes = |value: &Value| match value {
            Value::Bytes(bytes) => Some(bytes.to_vec()),
            _ => None,
        };
        let header = |header: &Value| match &struct_to_row(header)?[..] {
            [Value::Text(name), value] => Some((name.to_string().into(), bytes(value).map(Bytes::from))),
            _ => None,
        };
        Some(DeferredRow {
            side: match is_right {
                Value::Boolean(true) => JoinSide::Right,
                _ => JoinSide::Left,
            },
            next_match: bytes(&next_match),
            event: RowEvent {
                key: struct_to_row(&key),
                window: start.as_i64().zip(end.as_i64()),
                row: struct_to_row(&row),
                before: None,
                timestamp: timestamp.as_i64()?,
                headers: headers.iter().map(header).collect::<Option<_>>()?,
            },
        })
    }
}
