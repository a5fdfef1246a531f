//! [`LatestChanges`]: keeps an older change of a table from replacing a newer one, without sorting them.
//!
//! A key may have changes in several partitions of its topic, and these reach the key's task in any order. The task
//! remembers where the change that counts has come from:
//!
//! ```text
//! key     0 7, the record's key
//! value   a row with one entry as for LATEST_BY_OFFSET, whose value is NULL, or for a deletion the time of its expiry;
//!         for a tombstone of DELETE, TRUE comes before the entry
//! ```
//!
//! DELETE waits for the rows on their way, and writes a tombstone to each partition that has the key. So its offset, and not
//! its time, tells which rows of that partition it deletes.

use super::order_plan::{InputOrder, InputPlan};
use super::progress::WriterOrder;
use crate::engine::{InputRecord, StateStore, Sweep, TableChange, partition_of};
use crate::function::by_offset::{RowOrder, SortedRow, value_of};
use crate::server::store::DELETE_RETENTION_MS;
use crate::value::{Value, decode_row, encode_row};

const PREFIX: [u8; 2] = [0, 7];

#[derive(Default)]
pub(crate) struct LatestChanges {
    sweep: Sweep,
    /// Deletions since the last sweep.
    deleted: usize,
}

impl LatestChanges {
    /// Whether a change is the latest of its key, which it then remains until a later one.
    pub(crate) fn admit(
        &mut self,
        change: &TableChange,
        order: WriterOrder,
        input_order: InputOrder,
        now_ms: i64,
        state: &mut dyn StateStore,
    ) -> bool {
        let key = [&PREFIX[..], &change.key].concat();
        let order = RowOrder {
            // With equal times, the greater partition's row counts, so that all readers agree.
            sequence: order.order_id().into(),
            partition: (input_order != InputOrder::Rekeyed).then_some(order.order_id()),
            // The stamp is earlier if the row's own time is doubtful.
            time_ms: order
                .stamp
                .map_or(change.time_ms, |stamp| stamp.time_ms.min(change.time_ms)),
            clock_ms: now_ms,
            sorted: change.sorted_offset.map(|offset| SortedRow {
                offset,
                may_be_overtaken: false,
            }),
        };
        let is_erasure = change.is_deletion && change.has_delete_header;
        let stored = state.get(&key).and_then(|stored| decode_row(&stored));
        if let Some((entry, erasure_mark)) = stored.as_deref().and_then(<[Value]>::split_last) {
            let latest = RowOrder::of_entry(entry);
            let has_offset_order = (is_erasure || !erasure_mark.is_empty())
                && partition_of(order.sequence) == partition_of(latest.sequence);
            let is_older = if has_offset_order {
                let both = order.sorted.zip(latest.sorted);
                both.is_some_and(|(own, latest)| own.offset < latest.offset)
            } else {
                order.precedes(latest)
            };
            if is_older {
                return false;
            }
        }
        let expiry_ms = change
            .is_deletion
            .then(|| now_ms.saturating_add(DELETE_RETENTION_MS));
        let entry = order.entry(&expiry_ms.map_or(Value::Null, Value::BigInt));
        let row = Vec::from_iter(
            is_erasure
                .then_some(Value::Boolean(true))
                .into_iter()
                .chain([entry]),
        );
        state.put(key, Some(encode_row(&row)));
        self.deleted += usize::from(change.is_deletion);
        true
    }

    /// Removes expired deletions. It checks enough entries to keep them a fraction of all.
    pub(crate) fn sweep(&mut self, now_ms: i64, state: &mut dyn StateStore) {
        let mut expired = Vec::new();
        let budget = 4 * std::mem::take(&mut self.deleted);
        self.sweep.visit(&PREFIX, budget, state, |key, value| {
            let expiry_ms = entry_of(value).and_then(|entry| value_of(&entry).as_i64());
            if expiry_ms.is_some_and(|expiry_ms| expiry_ms <= now_ms) {
                expired.push(key.to_vec());
            }
        });
        for key in expired {
            state.put(key, None);
        }
    }
}

/// Lets the copies of a table choose the same rows as a query of the table does.
pub(crate) struct TableReadOrder {
    plan: InputPlan,
    pub changes: LatestChanges,
}

impl TableReadOrder {
    /// `None` if the offsets of the table's topic order all changes of a key.
    pub(crate) fn new(plan: &InputPlan, partitions: usize) -> Option<TableReadOrder> {
        plan.merges_partitions(partitions).then(|| TableReadOrder {
            plan: plan.clone(),
            changes: LatestChanges::default(),
        })
    }

    /// See [`LatestChanges::admit`].
    pub(crate) fn admit(
        &mut self,
        change: &TableChange,
        record: &InputRecord,
        now_ms: i64,
        state: &mut dyn StateStore,
    ) -> bool {
        let order = WriterOrder::of(record, &self.plan);
        self.changes.admit(change, order, self.plan.order, now_ms, state)
    }
}

fn entry_of(stored: &[u8]) -> Option<Value> {
    decode_row(stored)?.pop()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::MemoryStore;

    #[test]
    fn a_tombstone_of_delete_goes_by_its_offset_whatever_its_time() {
        // Each change has an offset, a time, and whether it counts. The one at offset 1 is the tombstone.
        for (sorts, changes) in [
            (false, [(0, 50, true), (1, 20, true), (2, 10, true)]),
            (true, [(1, 20, true), (0, 50, false), (2, 60, true)]),
            (true, [(0, 5, true), (2, 10, true), (1, 20, false)]),
        ] {
            for input_order in [InputOrder::Mixed, InputOrder::Rekeyed] {
                let mut latest = LatestChanges::default();
                let mut state = MemoryStore::default();
                for (offset, time_ms, counts) in changes {
                    let change = TableChange {
                        key: vec![1],
                        is_deletion: offset == 1,
                        has_delete_header: offset == 1,
                        time_ms,
                        sorted_offset: sorts.then_some(offset),
                    };
                    let order = WriterOrder {
                        partition: 2,
                        copied_from: (offset != 1).then_some(0),
                        stamp: None,
                    };
                    let admitted = latest.admit(&change, order, input_order, 100, &mut state);
                    assert_eq!(admitted, counts, "offset {offset} of {changes:?}");
                }
            }
        }
    }
}
