//! [`RecordCache`]: the record cache of Kafka Streams. If a table's row changes several times between two flushes, the cache forwards only the last change for that key and window.
//!
//! A table's topic is also the history in which joins find earlier versions, so a persistent query [keeps some](CacheMerging).

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use super::event::{RowEvent, TaskOutput};
use super::state::key_bytes;

/// The maximum cache size, whatever a statement requests, because a node may run thousands of queries.
const BYTES_MAX: usize = 16 << 20;

/// The memory for a row besides its key and values, in bytes.
const ENTRY_BYTES: usize = 384;

/// The versions of a row of up to this size cost about as much as the records that cause them.
const SMALL_ROW_BYTES: usize = 1024;

/// Which versions of a row the cache may replace with a later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CacheMerging {
    #[default]
    All,
    /// All but the first, by which readers remove duplicates.
    AfterFirst,
    /// Of those, only large ones, and those that no lookup could find because they last less than a millisecond.
    LargeOrInstant,
    /// Of those, only large ones.
    Large,
}

/// The default cache has size 0 and forwards every row at once.
#[derive(Debug, Default)]
pub(crate) struct RecordCache {
    bytes_max: usize,
    bytes: usize,
    /// By encoded key and window.
    rows: HashMap<Vec<u8>, CachedRow>,
    /// The replaced versions that have to be written all the same.
    earlier: Vec<CachedRow>,
    changes: u64,
    merging: CacheMerging,
    /// The time of the last change, and the number of the first change since which all have had that time.
    instant: (i64, u64),
    merged_until_ms: Option<i64>,
}

#[derive(Debug)]
struct CachedRow {
    /// The number of its last change.
    change: u64,
    bytes: usize,
    /// Whether it is a window that began in the cache, so that no reader knows it.
    is_new_window: bool,
    event: RowEvent,
}

impl CacheMerging {
    fn may_replace(self, row: &CachedRow, is_instant: bool) -> bool {
        let is_first = row.event.before == Some(None);
        let is_large = row.bytes > ENTRY_BYTES + SMALL_ROW_BYTES;
        match self {
            CacheMerging::All => true,
            CacheMerging::AfterFirst => !is_first,
            CacheMerging::LargeOrInstant => !is_first && (is_large || is_instant),
            CacheMerging::Large => !is_first && is_large,
        }
    }
}

impl RecordCache {
    pub(crate) fn new(bytes_max: usize) -> RecordCache {
        RecordCache {
            bytes_max: bytes_max.min(BYTES_MAX),
            ..RecordCache::default()
        }
    }

    pub(crate) fn with_merging(self, merging: CacheMerging) -> RecordCache {
        RecordCache { merging, ..self }
    }

    /// The time up to which it has left out versions that a lookup could have found, if it has since the last call.
    pub(crate) fn take_merged_until_ms(&mut self) -> Option<i64> {
        self.merged_until_ms.take()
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
        let is_cached =
            |output: &mut TaskOutput| matches!(output, TaskOutput::Row(event) if event.key.is_some());
        for output in outputs.extract_if(.., is_cached) {
            if let TaskOutput::Row(event) = output {
                self.keep(event);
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
        let time_ms = event.timestamp;
        if self.instant.0 != time_ms {
            self.instant = (time_ms, self.changes);
        }
        let mut row = CachedRow {
            change: self.changes,
            bytes,
            is_new_window: event.window.is_some() && event.before == Some(None),
            event,
        };
        self.bytes += bytes;
        let mut entry = match self.rows.entry(key) {
            Entry::Vacant(entry) => {
                entry.insert(row);
                return;
            }
            Entry::Occupied(entry) => entry,
        };
        let is_instant = entry.get().change >= self.instant.1;
        if !self.merging.may_replace(entry.get(), is_instant) {
            self.earlier.push(entry.insert(row));
            return;
        }
        self.merged_until_ms = self.merged_until_ms.max((!is_instant).then_some(time_ms));
        row.is_new_window = entry.get().is_new_window;
        self.bytes -= entry.insert(row).bytes;
        // Each row of a session replaces its window, and those in between need no tombstones.
        if entry.get().is_new_window && entry.get().event.row.is_none() {
            self.bytes -= entry.remove().bytes;
        }
    }

    /// Takes all rows, in the order of their last changes.
    pub(crate) fn flush(&mut self) -> Vec<TaskOutput> {
        self.bytes = 0;
        let mut rows = std::mem::take(&mut self.earlier);
        rows.extend(std::mem::take(&mut self.rows).into_values());
        rows.sort_by_cached_key(|row| row.change);
        rows.into_iter().map(|row| TaskOutput::Row(row.event)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::engine::{InputRecord, MemoryStore, Task, Topology};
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

    #[test]
    fn a_persistent_query_keeps_the_first_version_and_those_that_a_lookup_can_find() {
        for (merging, row_bytes, expected, merged_until_ms) in [
            (CacheMerging::All, 1, vec![5], Some(20)),
            (CacheMerging::AfterFirst, 1, vec![1, 5], Some(20)),
            (CacheMerging::LargeOrInstant, 1, vec![1, 3, 5], None),
            (
                CacheMerging::LargeOrInstant,
                SMALL_ROW_BYTES,
                vec![1, 5],
                Some(20),
            ),
            (CacheMerging::Large, 1, vec![1, 2, 3, 4, 5], None),
        ] {
            let mut cache = RecordCache::new(100_000).with_merging(merging);
            for (count, timestamp) in (1..).zip([10, 10, 10, 20, 20]) {
                cache.absorb(&mut vec![TaskOutput::Row(RowEvent {
                    key: Some(vec![Value::Integer(7)]),
                    window: None,
                    row: Some(vec![Value::BigInt(count), Value::text("x".repeat(row_bytes))]),
                    before: Some((count > 1).then(Vec::new)),
                    timestamp,
                    headers: Default::default(),
                })]);
            }
            let counts = cache.flush().into_iter().filter_map(|output| match output {
                TaskOutput::Row(event) => event.row?[0].as_i64(),
                TaskOutput::Repartition { .. } => None,
            });
            assert_eq!(Vec::from_iter(counts), expected, "{merging:?}");
            assert_eq!(cache.take_merged_until_ms(), merged_until_ms, "{merging:?}");
        }
    }

    #[test]
    fn a_session_that_began_and_was_replaced_in_the_cache_needs_no_tombstone() {
        let mut driver = crate::tests::Driver::default();
        driver
            .run(
                "CREATE STREAM s (k INT KEY, v INT) WITH (KAFKA_TOPIC='s', FORMAT='JSON');
                  CREATE TABLE r AS SELECT k, COUNT(*) FROM s WINDOW SESSION (1 SECOND) GROUP BY k;",
            )
            .unwrap();
        let topology = Topology::new(&driver.metastore.queries.values().next().unwrap().plan.root);
        let mut state = MemoryStore::default();
        let mut task = Task::new(Arc::new(topology), 1, &mut state);
        let mut cache = RecordCache::new(10_000);
        let mut flushed = |times_ms: &[i64]| {
            for timestamp in times_ms {
                let record = InputRecord {
                    timestamp: *timestamp,
                    key: Some("1".into()),
                    value: Some(r#"{"v": 1}"#.into()),
                    ..InputRecord::default()
                };
                cache.absorb(
                    &mut task
                        .process(0, &record, Default::default(), 0, &mut state)
                        .outputs,
                );
            }
            let window = |output| match output {
                TaskOutput::Row(event) => (event.window.unwrap(), event.row.is_some()),
                TaskOutput::Repartition { .. } => panic!("there are only rows"),
            };
            Vec::from_iter(cache.flush().into_iter().map(window))
        };
        assert_eq!(flushed(&[0, 100, 200]), [((0, 200), true)]);
        assert_eq!(flushed(&[150, 300, 400]), [((0, 200), false), ((0, 400), true)]);
        assert_eq!(cache.bytes(), 0);
    }
}
