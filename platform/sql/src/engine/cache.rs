//! [`RecordCache`]: the record cache of Kafka Streams. If a table's row changes several times between two flushes, the cache forwards only the last change for that key and window.

use std::collections::BTreeMap;

use super::event::{RowEvent, TaskOutput};
use super::state::key_bytes;

/// The maximum cache size, whatever a statement requests, because a node may run thousands of queries.
const BYTES_MAX: usize = 16 << 20;

/// The memory for a row besides its key and values, in bytes.
const ENTRY_BYTES: usize = 256;

/// The default cache has size 0 and forwards every row at once.
#[derive(Debug, Default)]
pub(crate) struct RecordCache {
    bytes_max: usize,
    bytes: usize,
    /// Each row with the number of its last change, and its size.
    rows: BTreeMap<Vec<u8>, (u64, usize, RowEvent)>,
    changes: u64,
}

impl RecordCache {
    pub(crate) fn new(bytes_max: usize) -> RecordCache {
        RecordCache {
            bytes_max: bytes_max.min(BYTES_MAX),
            ..RecordCache::default()
        }
    }

    /// The approximate memory of its rows.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes the result rows out of `outputs`, and adds all cached rows if the cache is full.
    pub(crate) fn absorb(&mut self, outputs: &mut Vec<TaskOutput>) {
        if self.bytes_max == 0 {
            return;
        }
        for output in std::mem::take(outputs) {
            match output {
                TaskOutput::Row(event) if event.key.is_some() => self.keep(event),
                output => outputs.push(output),
            }
        }
        if self.bytes > self.bytes_max {
            outputs.extend(self.flush());
        }
    }

    fn keep(&mut self, event: RowEvent) {
        let key = key_bytes(event.key.as_deref().unwrap_or_default(), event.window);
        let mut budget = usize::MAX;
        for value in event.row.iter().flatten() {
            value.fits(&mut budget);
        }
        let headers = event.headers.iter().filter_map(|(_, value)| value.as_ref());
        let bytes = ENTRY_BYTES
            + 2 * key.len()
            + (usize::MAX - budget)
            + headers.map(|value| value.len()).sum::<usize>();
        self.changes += 1;
        let before = self.rows.insert(key, (self.changes, bytes, event));
        self.bytes = self.bytes + bytes - before.map_or(0, |(_, bytes, _)| bytes);
    }

    /// Takes all rows, in the order of their last changes.
    pub(crate) fn flush(&mut self) -> Vec<TaskOutput> {
        self.bytes = 0;
        let mut rows: Vec<_> = std::mem::take(&mut self.rows).into_values().collect();
        rows.sort_unstable_by_key(|(number, ..)| *number);
        rows.into_iter()
            .map(|(.., event)| TaskOutput::Row(event))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Value;

    /// The values that leave a cache while it gets these keys and values, and at its flush.
    fn passed(bytes_max: usize, changes: &[(i32, Option<i64>)]) -> [Vec<Option<i64>>; 2] {
        let change = |&(key, value): &(i32, Option<i64>)| {
            vec![TaskOutput::Row(RowEvent {
                key: Some(vec![Value::Integer(key)]),
                window: None,
                row: value.map(|value| vec![Value::BigInt(value)]),
                before: None,
                timestamp: 0,
                headers: Default::default(),
            })]
        };
        let value = |output| match output {
            TaskOutput::Row(event) => event.row?[0].as_i64(),
            TaskOutput::Repartition { .. } => panic!("there are only rows"),
        };
        let mut cache = RecordCache::new(bytes_max);
        let early: Vec<_> = changes
            .iter()
            .flat_map(|one| {
                let mut outputs = change(one);
                cache.absorb(&mut outputs);
                outputs
            })
            .collect();
        [early, cache.flush()].map(|outputs| outputs.into_iter().map(value).collect())
    }

    #[test]
    fn the_last_change_of_each_key_leaves_at_the_flush_or_when_the_cache_is_full() {
        let changes = [
            (1, Some(10)),
            (1, Some(11)),
            (2, Some(20)),
            (3, Some(30)),
            (2, None),
        ];
        assert_eq!(passed(10_000, &changes), [vec![], vec![Some(11), Some(30), None]]);
        assert_eq!(
            passed(2 * ENTRY_BYTES, &changes[..4]),
            [vec![Some(11), Some(20)], vec![Some(30)]]
        );
        assert_eq!(
            passed(0, &changes),
            [changes.map(|(_, value)| value).to_vec(), vec![]]
        );
    }
}
