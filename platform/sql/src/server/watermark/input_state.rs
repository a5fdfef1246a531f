//! [`InputState`]: what a sorter knows about one of its partitions, and where that partition's records go in the buffer.

use klamm_protocol::ids::TopicPartition;

use super::dataflow::InputOrder;
use super::progress::OrderStamp;
use super::reorder_buffer::{LastOfKey, SortPosition};
use crate::engine::{GoneVersions, InputRecord, StateStore, subscriber_of, version_of};
use crate::server::partition_group::{NO_TIME_MS, TimedRecord};

#[derive(Default)]
pub struct InputState {
    pub topic_partition: TopicPartition,
    pub order: InputOrder,
    pub is_repartition: bool,
    /// Whether it is a partition of a [user's table](super::dataflow::OrderPlan::source_tables).
    pub is_source_table: bool,
    /// Whether an aggregate [needs each writer's order](super::dataflow::OrderPlan::keeps_offsets).
    pub keeps_offsets: bool,
    /// Whether its records [pass the buffer](super::dataflow::OrderPlan::passed_topic).
    pub is_passed: bool,
    pub gone: Option<GoneVersions>,
    /// The greatest time that the buffer has got since it was last empty, except from a source table's future rows.
    pub latest_ms: Option<i64>,
    /// The same with those rows.
    pub greatest_ms: Option<i64>,
    /// No record before this offset is in the buffer.
    pub processed: i64,
    /// The next offset when the last probe began.
    pub probed: i64,
    /// The offset that the pending release has to read up to.
    pub end: i64,
}

impl InputState {
    /// Forgets the position of a record that leaves its buffer, if it was the last one of its key.
    pub fn release(
        &self,
        position: SortPosition,
        record: InputRecord,
        state: &mut dyn StateStore,
    ) -> TimedRecord {
        if !is_in_place(self.stamp_of(&record), position)
            && let Some(last_of_key) = self.last_of_key(position.input, &record)
        {
            last_of_key.release(position, state);
        }
        TimedRecord {
            input: position.input,
            time_ms: position.time_ms,
            record,
        }
    }

    fn split_key<'a>(&self, record: &'a InputRecord) -> (Option<OrderStamp>, Option<&'a [u8]>) {
        let key = record.key.as_deref();
        match key.filter(|_| self.is_repartition).and_then(OrderStamp::split) {
            Some((stamp, key)) => (Some(stamp), Some(key)),
            None => (None, key),
        }
    }

    /// A subscription's stamp counts only if it is marked as ahead. The others are of 0.4.0, and have a stream time
    /// that responses have advanced.
    fn stamp_of(&self, record: &InputRecord) -> Option<OrderStamp> {
        let (stamp, _) = self.split_key(record);
        stamp.filter(|stamp| stamp.is_ahead || self.order != InputOrder::BySubscriber)
    }

    /// The entry for the records that have to keep their order with this one, if the partition has such an order.
    fn last_of_key(&self, input: usize, record: &InputRecord) -> Option<LastOfKey> {
        match self.order {
            InputOrder::ByKey => Some(LastOfKey::new(input, self.split_key(record).1?)),
            InputOrder::BySubscriber => Some(LastOfKey::new(input, &subscriber_of(record)?)),
            InputOrder::ByVersion => Some(LastOfKey::new(input, &version_of(record)?)),
            // Stamps keep a writer's order, except after a row from the future.
            InputOrder::ByTime if self.keeps_offsets => {
                let (stamp, key) = self.split_key(record);
                Some(LastOfKey::new(input, stamp.and(key)?))
            }
            InputOrder::Sequential if self.is_source_table => {
                Some(LastOfKey::new(input, record.key.as_ref()?))
            }
            InputOrder::Sequential | InputOrder::ByTime => None,
        }
    }

    /// A record's position in the buffer: the time of its upstream stamp, or else its own. It never precedes the previous
    /// record with which its [`InputOrder`] keeps it in order. Notes the position for the next record.
    pub fn position_of(
        &mut self,
        timed: &TimedRecord,
        is_future: bool,
        state: &mut dyn StateStore,
    ) -> SortPosition {
        if self.is_source_table {
            return self.position_in_table(timed, is_future, state);
        }
        let stamp = self.stamp_of(&timed.record);
        let last_of_key = self.last_of_key(timed.input, &timed.record);
        let predecessor_ms = match &last_of_key {
            Some(last_of_key) => last_of_key.get(state).map(|last| last.time_ms),
            None => self.latest_ms.filter(|_| self.order == InputOrder::Sequential),
        };
        // The stamp of a row from the far future would hold up the rest of a sequential partition.
        let is_obstacle = self.order == InputOrder::Sequential && timed.time_ms == NO_TIME_MS;
        let time_ms = stamp
            .filter(|_| !is_obstacle)
            .map_or(timed.time_ms, |stamp| stamp.time_ms);
        let position = SortPosition {
            time_ms: predecessor_ms.map_or(time_ms, |predecessor_ms| time_ms.max(predecessor_ms)),
            input: timed.input,
            offset: timed.record.offset,
        };
        if let Some(last_of_key) = last_of_key.filter(|_| !is_in_place(stamp, position)) {
            last_of_key.set(position, state);
        }
        self.latest_ms = self.latest_ms.max(Some(position.time_ms));
        self.greatest_ms = self.greatest_ms.max(self.latest_ms);
        position
    }

    /// A table's partition keeps its order. But a row from the future may be buffered before the next row is written,
    /// and then holds up only its own key.
    fn position_in_table(
        &mut self,
        timed: &TimedRecord,
        is_future: bool,
        state: &mut dyn StateStore,
    ) -> SortPosition {
        let mut position = SortPosition {
            time_ms: timed.time_ms.max(self.latest_ms.unwrap_or(NO_TIME_MS)),
            input: timed.input,
            offset: timed.record.offset,
        };
        if !is_future {
            self.latest_ms = Some(position.time_ms);
        }
        if let Some(last_of_key) = self.last_of_key(timed.input, &timed.record) {
            if let Some(last) = last_of_key.get(state) {
                position.time_ms = position.time_ms.max(last.time_ms);
            }
            if Some(position.time_ms) > self.latest_ms {
                last_of_key.set(position, state);
            }
        }
        self.greatest_ms = self.greatest_ms.max(Some(position.time_ms));
        position
    }
}

/// Whether a record is sorted at its writer's stream time. The writer's later records then follow it by their
/// stamps alone, so the store needs no entry for the last position of its key.
fn is_in_place(stamp: Option<OrderStamp>, position: SortPosition) -> bool {
    stamp.is_some_and(|stamp| !stamp.is_ahead && stamp.time_ms == position.time_ms)
}
