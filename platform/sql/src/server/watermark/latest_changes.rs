//! [`LatestChanges`]: keeps an older change of a table from replacing a newer one, without sorting them.
//!
//! A key may have changes in several partitions of its topic, and these reach the key's task in any order. The task
//! remembers where the change that counts has come from:
//!
//! ```text
//! key     0 7, the record's key
//! value   a row with one entry as for LATEST_BY_OFFSET, whose value is NULL, or for a deletion the time of its expiry
//! ```

use super::order_plan::{InputOrder, InputPlan};
use super::progress::WriterOrder;
use crate::engine::{InputRecord, StateStore, Sweep, TableChange};
use crate::function::by_offset::{RowOrder, value_of};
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
            sorted: None,
        };
        let latest = state.get(&key).and_then(|stored| entry_of(&stored));
        if latest.is_some_and(|latest| order.precedes(RowOrder::of_entry(&latest))) {
            return false;
        }
        let expiry_ms = change
            .is_deletion
            .then(|| now_ms.saturating_add(DELETE_RETENTION_MS));
        let entry = order.entry(&expiry_ms.map_or(Value::Null, Value::BigInt));
        state.put(key, Some(encode_row(&[entry])));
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

/// Lets the copy for pull queries choose the same rows as a query of the table does.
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
