//! [`LatestChanges`]: keeps an older change of a table from replacing a newer one, without sorting them.
//!
//! A key may have changes in several partitions of its topic, and these reach the key's task in any order. The task
//! remembers where the change that counts has come from:
//!
//! ```text
//! key     0 7, the record's key
//! value   a row with one entry as for LATEST_BY_OFFSET, whose value is NULL, or for a deletion the time of its expiry
//! ```

use super::input_state::InputState;
use super::order_plan::InputOrder;
use crate::engine::{InputRecord, StateStore, Sweep, table_change};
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
    /// Whether a repartitioned change is the latest of its key, which it then remains until a later one.
    pub(crate) fn admit(
        &mut self,
        record: &InputRecord,
        input: &InputState,
        now_ms: i64,
        state: &mut dyn StateStore,
    ) -> bool {
        let Some(change) = table_change(record) else {
            return true;
        };
        let key = [&PREFIX[..], &change.key].concat();
        let order = input.writer_order(record);
        let order = RowOrder {
            // With equal times, a pull query takes the greater partition's row too.
            sequence: order.partition.into(),
            partition: (input.plan.order != InputOrder::Rekeyed).then_some(order.partition),
            // The stamp is earlier if the row's own time is doubtful.
            time_ms: order
                .stamp
                .map_or(i64::MAX, |stamp| stamp.time_ms)
                .min(record.timestamp),
            clock_ms: now_ms,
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

fn entry_of(stored: &[u8]) -> Option<Value> {
    decode_row(stored)?.pop()
}
