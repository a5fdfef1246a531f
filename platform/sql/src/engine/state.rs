//! [`StateStore`]: a task's state, as an ordered map of bytes.
//!
//! ```text
//! key     u8 slot of the step, then the step's own key; 0xff and the slot for its progress; 0 for entries of no step:
//!         0 0 to 0 2, 0 4 and 0 5 reorder buffers | 0 3 backlogs | 0 6 closed keys | 0 7 latest changes of a table
//! value   a row
//! ```
//!
//! Changelog topics store these bytes. A change to the encoding or to the numbering of slots needs a new version in the
//! names of those topics.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::event::WindowBounds;
use crate::value::{Row, Value, encode_parts, encode_row};

/// The maximum size of a key by which rows are grouped, joined or stored. A store key may contain two such keys, and is
/// limited to 64 KiB.
pub(super) const KEY_BYTES_MAX: usize = 32_000;

/// An ordered map of bytes. Each task has its own.
pub(crate) trait StateStore {
    fn get(&mut self, key: &[u8]) -> Option<Vec<u8>>;

    /// Writes an entry, or deletes it if `value` is `None`.
    fn put(&mut self, key: Vec<u8>, value: Option<Vec<u8>>);

    /// Visits entries in order, from a key (inclusive) to another (exclusive), until the visitor returns `false`.
    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool);
}

/// The memory for an entry besides its key and value, in bytes.
const ENTRY_BYTES: usize = 96;

/// A state store that is held in memory only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemoryStore {
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
}

impl MemoryStore {
    pub(crate) fn into_entries(self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        self.entries.into_iter()
    }

    /// The approximate memory that it takes, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl StateStore for MemoryStore {
    fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        self.entries.get(key).cloned()
    }

    fn put(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        let size = |value: &Vec<u8>| ENTRY_BYTES + key.len() + value.len();
        self.bytes += value.as_ref().map_or(0, size);
        self.bytes -= self.entries.get(&key).map_or(0, size);
        match value {
            Some(value) => drop(self.entries.insert(key, value)),
            None => drop(self.entries.remove(&key)),
        }
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
        if from >= to {
            return;
        }
        let range = self
            .entries
            .range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
        for (key, value) in range {
            if !visit(key, value) {
                return;
            }
        }
    }
}

/// Goes round the entries with one prefix, a few at a time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sweep {
    /// Empty at the beginning of a round.
    next_key: Vec<u8>,
}

impl Sweep {
    /// Visits up to `budget` entries, beginning where the last call has ended.
    pub(crate) fn visit(
        &mut self,
        prefix: &[u8],
        budget: usize,
        state: &mut dyn StateStore,
        mut visit: impl FnMut(&[u8], &[u8]),
    ) {
        if budget == 0 {
            return;
        }
        let start = std::mem::take(&mut self.next_key).max(prefix.to_vec());
        let mut seen = 0;
        state.scan(&start, &prefix_end(prefix), &mut |key, value| {
            if seen == budget {
                self.next_key = key.to_vec();
                return false;
            }
            seen += 1;
            visit(key, value);
            true
        });
    }
}

/// Prefixes a key with the state slot of its step.
pub(crate) fn entry_key(step: usize, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + rest.len());
    key.push(u8::try_from(step).unwrap_or(u8::MAX));
    key.extend_from_slice(rest);
    key
}

/// Encodes a timestamp so that the bytes sort in the order of time.
pub(crate) fn time_bytes(time: i64) -> [u8; 8] {
    (time ^ i64::MIN).to_be_bytes()
}

/// Decodes the timestamp whose 8 bytes end at the index `end`.
pub(crate) fn time_at(bytes: &[u8], end: usize) -> Option<i64> {
    let part = bytes.get(end.checked_sub(8)?..end)?;
    Some(i64::from_be_bytes(part.try_into().ok()?) ^ i64::MIN)
}

/// Encodes a record's key, followed by its window if it has one.
pub(crate) fn key_bytes(key: &[Value], window: Option<WindowBounds>) -> Vec<u8> {
    let mut bytes = encode_row(key);
    if let Some((start, end)) = window {
        bytes.extend_from_slice(&time_bytes(end));
        bytes.extend_from_slice(&time_bytes(start));
    }
    bytes
}

/// The same as [`key_bytes`], behind the state slot of a step.
pub(crate) fn slot_key(step: usize, key: &[Value], window: Option<WindowBounds>) -> Vec<u8> {
    let mut bytes = key_bytes(key, window);
    bytes.insert(0, u8::try_from(step).unwrap_or(u8::MAX));
    bytes
}

/// Encodes a timestamp followed by a row.
pub(crate) fn encode_timed_row(timestamp: i64, row: &[Value]) -> Vec<u8> {
    encode_parts(&[Value::BigInt(timestamp)], row)
}

pub(crate) fn row_to_struct(row: &[Value]) -> Value {
    Value::Struct(row.into())
}

pub(crate) fn struct_to_row(value: &Value) -> Option<Row> {
    match value {
        Value::Struct(fields) => Some(fields.to_vec()),
        _ => None,
    }
}

/// Returns the smallest key that is greater than all keys with this prefix.
pub(crate) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    vec![u8::MAX; 9]
}
