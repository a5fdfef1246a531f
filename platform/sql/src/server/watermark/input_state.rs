//! [`InputState`]: what a task knows about one of its partitions: its time, and where its records go in a sorted order.

use std::collections::BTreeMap;

use klamm_protocol::ids::TopicPartition;

use super::order_plan::{InputOrder, InputPlan};
use super::progress::{InputProgress, OrderStamp, RowsAhead, WriterOrder};
use super::reorder_buffer::{LastOfKey, ReorderBuffer, SortPosition};
use crate::engine::{
    GoneVersions, InputRecord, RowOrigin, StateStore, TaskResult, copied_from, is_ahead_of_clock,
    subscriber_of, version_of,
};
use crate::function::by_offset::SortedRow;
use crate::server::partition_group::{NO_TIME_MS, TimedRecord};

pub(crate) struct InputState {
    pub topic_partition: TopicPartition,
    pub plan: InputPlan,
    /// Whether it is the left table of a join by a foreign key, which has a stage of its own.
    pub subscribes: bool,
    pub gone: Option<GoneVersions>,
    /// The partition's time: the greatest event time of its processed rows, and never ahead of the clock.
    pub time_ms: Option<i64>,
    /// The rows of a stream that wait for the clock to move that time.
    pub ahead: Option<RowsAhead>,
    /// If it [has copied rows](InputPlan::has_copied_rows), the time of each partition that they stem from.
    sources_ms: BTreeMap<Option<i32>, i64>,
    /// The greatest time that the reorder buffer has got since it was last empty, except from doubtful records.
    pub latest_ms: Option<i64>,
    /// All records before this offset are processed.
    pub processed: i64,
}

impl InputState {
    pub(crate) fn new(topic_partition: &TopicPartition, committed: InputProgress) -> InputState {
        InputState {
            topic_partition: topic_partition.clone(),
            plan: InputPlan::default(),
            subscribes: false,
            gone: committed.gone,
            time_ms: committed.partition_ms(),
            ahead: committed.ahead,
            sources_ms: BTreeMap::new(),
            latest_ms: committed.latest_ms,
            processed: committed.processed,
        }
    }

    pub(crate) fn writer_order(&self, record: &InputRecord) -> WriterOrder {
        WriterOrder::of(record, &self.plan)
    }

    /// The origin of a stream's record that the task is about to process.
    pub(crate) fn origin_of(&self, record: &InputRecord, is_sorted: bool) -> RowOrigin {
        let order = self.writer_order(record);
        let time_ms = match self.plan.order {
            InputOrder::Offsets => Some(self.time_ms.unwrap_or(i64::MIN)),
            _ => order
                .stamp
                .filter(|stamp| !stamp.is_ahead)
                .map(|stamp| stamp.time_ms),
        };
        RowOrigin {
            partition: time_ms.map(|_| order.partition),
            time_ms: time_ms.unwrap_or(i64::MIN),
            is_exempt: !self.plan.validates_rows,
            copied_from: order.copied_from,
            sorted: is_sorted.then(|| SortedRow {
                offset: record.offset,
                may_be_overtaken: order.stamp.is_none_or(|stamp| stamp.time_ms < record.timestamp),
            }),
        }
    }

    /// The time of the source partition of a stream's row that the task has just processed.
    pub(crate) fn source_ms(&self, origin: RowOrigin) -> Option<i64> {
        if self.plan.is_repartition {
            Some(origin.time_ms)
        } else if self.plan.has_copied_rows {
            self.sources_ms.get(&origin.copied_from).copied()
        } else {
            self.time_ms
        }
    }

    /// Moves the partition's time to the rows that the clock has reached. Returns whether there are any.
    pub(crate) fn set_clock(&mut self, now_ms: i64) -> bool {
        // The clock may have been set back.
        self.time_ms = self.time_ms.min(Some(now_ms));
        let Some(ahead) = self.ahead.take_if(|ahead| ahead.earliest_ms <= now_ms) else {
            return false;
        };
        self.time_ms = self.time_ms.max(Some(ahead.earliest_ms));
        self.add_row(ahead.last_ms, now_ms);
        true
    }

    /// Notes the time of a stream's row. A row of the present shows that the rows ahead of it had wrong times.
    fn add_row(&mut self, time_ms: i64, now_ms: i64) {
        if is_ahead_of_clock(time_ms, now_ms) {
            self.ahead = Some(RowsAhead {
                earliest_ms: self.ahead.map_or(time_ms, |ahead| ahead.earliest_ms.min(time_ms)),
                last_ms: time_ms,
            });
        } else {
            self.ahead = None;
            self.time_ms = self.time_ms.max(Some(time_ms));
        }
    }

    /// Notes the time of a copied row. Returns it, or the time of its source partition if that is later.
    fn add_copied_row(&mut self, record: &InputRecord, time_ms: i64, now_ms: i64) -> i64 {
        let source_ms = self.sources_ms.entry(copied_from(record)).or_insert(NO_TIME_MS);
        if !is_ahead_of_clock(time_ms, now_ms) {
            *source_ms = time_ms.max(*source_ms);
        }
        time_ms.max(*source_ms)
    }

    /// Advances the partition's time with a record that the task has processed, as a table's change or a stream's row.
    pub(crate) fn advance(&mut self, timed: &TimedRecord, is_table: bool, result: &TaskResult, now_ms: i64) {
        if let Some(stamp) = self.stamp_of(&timed.record) {
            self.time_ms = self.time_ms.max((!stamp.is_ahead).then_some(stamp.time_ms));
        } else if is_table {
            // One doubtful record would misplace all later ones.
            let time_ms = result.time_ms.min(Some(timed.time_ms));
            self.time_ms = self
                .time_ms
                .max(time_ms.filter(|ms| !is_ahead_of_clock(*ms, now_ms)));
        } else if let Some(time_ms) = result.time_ms.filter(|_| !result.is_filtered) {
            self.add_row(time_ms, now_ms);
            if self.plan.has_copied_rows {
                self.add_copied_row(&timed.record, time_ms, now_ms);
            }
        }
    }

    /// Puts a record into the reorder buffer, at the time of its source partition if that is known, and else at its own.
    /// A change of a table never precedes the previous one of its key. Returns the time that it is sorted by.
    pub(crate) fn buffer(
        &mut self,
        timed: TimedRecord,
        buffer: &mut ReorderBuffer,
        now_ms: i64,
        state: &mut dyn StateStore,
    ) -> i64 {
        let stamp = self.stamp_of(&timed.record);
        let latest_ms = self.latest_ms.unwrap_or(NO_TIME_MS);
        let has_offset_order = self.plan.order == InputOrder::Offsets;
        let mut time_ms = match stamp {
            Some(stamp) if self.plan.is_table => stamp.time_ms,
            // A row that was ahead of the clock has not moved its partition's time.
            Some(stamp) => stamp.time_ms.max(timed.record.timestamp),
            None if self.plan.has_copied_rows => self.add_copied_row(&timed.record, timed.time_ms, now_ms),
            None if has_offset_order || timed.time_ms == NO_TIME_MS => timed.time_ms.max(latest_ms),
            None => timed.time_ms,
        };
        let is_doubtful =
            is_ahead_of_clock(time_ms, now_ms) || self.plan.is_table && timed.record.value.is_none();
        if !is_doubtful {
            self.latest_ms = Some(time_ms.max(latest_ms));
        }
        let last_of_key = self.last_of_key(timed.input, &timed.record);
        if let Some(key) = &last_of_key
            && let Some(last) = key.get(state).filter(|last| last.time_ms > time_ms)
        {
            // The key's changes from the future take effect now, or lookups would miss this one until they have left.
            let follows_future = stamp.is_some_and(|stamp| !stamp.is_ahead)
                || is_ahead_of_clock(last.time_ms, now_ms) && !is_ahead_of_clock(time_ms, now_ms);
            if follows_future && matches!(self.plan.order, InputOrder::Offsets | InputOrder::Mixed) {
                let has_key =
                    |record: &InputRecord| self.last_of_key(timed.input, record).as_ref() == Some(key);
                buffer.move_before(SortPosition { time_ms, ..last }, has_key, state);
                key.release(last, state);
            } else {
                time_ms = last.time_ms;
            }
        }
        let position = SortPosition {
            time_ms,
            input: timed.input,
            offset: timed.record.offset,
        };
        let is_followed = is_in_place(stamp, position) || has_offset_order && Some(time_ms) == self.latest_ms;
        if let Some(last_of_key) = last_of_key.filter(|_| !is_followed) {
            last_of_key.set(position, state);
        }
        buffer.push(position, timed.record, state);
        time_ms
    }

    /// Forgets the position of a record that leaves the buffer, if it was the last one of its key.
    pub(crate) fn release(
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

    fn stamp_of(&self, record: &InputRecord) -> Option<OrderStamp> {
        self.writer_order(record).stamp
    }

    /// The entry for the records that have to keep their order with this one, if it is a change of a table.
    fn last_of_key(&self, input: usize, record: &InputRecord) -> Option<LastOfKey> {
        let key = record.key.as_deref().filter(|_| self.plan.is_table);
        Some(match self.plan.order {
            InputOrder::Subscriptions => LastOfKey::new(input, &subscriber_of(record)?),
            InputOrder::Responses => LastOfKey::new(input, &version_of(record)?),
            InputOrder::Rekeyed => return None,
            _ if self.plan.is_repartition => LastOfKey::new(input, WriterOrder::split(key?).1),
            _ => match self.writer_order(record).copied_from {
                Some(source) => LastOfKey::new(input, &[key?, &source.to_be_bytes()].concat()),
                None => LastOfKey::new(input, key?),
            },
        })
    }
}

/// Whether a record is sorted at its writer's time. The writer's later records then follow it by their stamps alone, so
/// the store needs no entry for the last position of its key.
fn is_in_place(stamp: Option<OrderStamp>, position: SortPosition) -> bool {
    stamp.is_some_and(|stamp| !stamp.is_ahead && stamp.time_ms == position.time_ms)
}
