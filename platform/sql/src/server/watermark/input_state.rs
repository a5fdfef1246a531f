//! [`InputState`]: what a task knows about one of its partitions: its time, and where its records go in a sorted order.

use klamm_protocol::ids::TopicPartition;

use super::order_plan::{InputOrder, InputPlan};
use super::progress::{InputProgress, OrderStamp, WriterOrder};
use super::reorder_buffer::{LastOfKey, SortPosition};
use crate::engine::{
    GoneVersions, InputRecord, RowOrigin, StateStore, TaskResult, is_far_future, subscriber_of, version_of,
};
use crate::server::partition_group::{NO_TIME_MS, TimedRecord};

/// How far a right clock may be ahead of this node's.
const CLOCK_SKEW_MS: i64 = 5000;

pub(crate) fn is_ahead_of_clock(time_ms: i64, now_ms: i64) -> bool {
    time_ms > now_ms.saturating_add(CLOCK_SKEW_MS)
}

pub(crate) struct InputState {
    pub topic_partition: TopicPartition,
    pub plan: InputPlan,
    /// Whether it is the left table of a join by a foreign key, which has a stage of its own.
    pub subscribes: bool,
    pub gone: Option<GoneVersions>,
    /// The partition's time: the greatest event time of its processed rows.
    pub time_ms: Option<i64>,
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
            latest_ms: committed.latest_ms,
            processed: committed.processed,
        }
    }

    /// The source partition of a record, and its writer's stamp.
    pub(crate) fn writer_order(&self, record: &InputRecord) -> WriterOrder {
        match record.key.as_deref().filter(|_| self.plan.is_repartition) {
            Some(key) => WriterOrder::split(key).0,
            None => WriterOrder {
                partition: record.partition,
                stamp: None,
            },
        }
    }

    /// The origin of a stream's record that the task is about to process.
    pub(crate) fn origin_of(&self, record: &InputRecord) -> RowOrigin {
        let WriterOrder { partition, stamp } = self.writer_order(record);
        let time_ms = match self.plan.order {
            InputOrder::Offsets => Some(self.time_ms.unwrap_or(i64::MIN)),
            _ => stamp.filter(|stamp| !stamp.is_ahead).map(|stamp| stamp.time_ms),
        };
        RowOrigin {
            partition: time_ms.map(|_| partition),
            time_ms: time_ms.unwrap_or(i64::MIN),
            is_exempt: !self.plan.validates_rows,
        }
    }

    /// Advances the partition's time with a record that the task has processed, as a table's change or a stream's row.
    ///
    /// One wrong time would misplace all later records. So a stream's time does not follow the far future, and a table's
    /// follows no doubtful record.
    pub(crate) fn advance(&mut self, timed: &TimedRecord, is_table: bool, result: &TaskResult, now_ms: i64) {
        let time_ms = match self.writer_order(&timed.record).stamp {
            Some(stamp) => (!stamp.is_ahead).then_some(stamp.time_ms),
            None if is_table => result
                .time_ms
                .min(Some(timed.time_ms))
                .filter(|ms| !is_ahead_of_clock(*ms, now_ms)),
            None => result
                .time_ms
                .filter(|ms| !result.is_filtered && !is_far_future(*ms, now_ms)),
        };
        self.time_ms = self.time_ms.max(time_ms);
    }

    /// A record's position in the reorder buffer: the time of its source partition if that is known, and else its own.
    /// A change of a table never precedes the previous one of its key. Notes the position for the next record.
    pub(crate) fn position_of(
        &mut self,
        timed: &TimedRecord,
        now_ms: i64,
        state: &mut dyn StateStore,
    ) -> SortPosition {
        let stamp = self.stamp_of(&timed.record);
        let latest_ms = self.latest_ms.unwrap_or(NO_TIME_MS);
        let has_offset_order = self.plan.order == InputOrder::Offsets;
        let mut time_ms = match stamp {
            // One fast clock must not make the later rows of its partition find the table's future.
            Some(stamp) if !self.plan.is_table && is_ahead_of_clock(stamp.time_ms, now_ms) => {
                timed.record.timestamp
            }
            Some(stamp) => stamp.time_ms,
            None if has_offset_order || timed.time_ms == NO_TIME_MS => timed.time_ms.max(latest_ms),
            None => timed.time_ms,
        };
        let is_doubtful =
            is_ahead_of_clock(time_ms, now_ms) || self.plan.is_table && timed.record.value.is_none();
        if !is_doubtful {
            self.latest_ms = Some(time_ms.max(latest_ms));
        }
        let last_of_key = self.last_of_key(timed.input, &timed.record);
        if let Some(last) = last_of_key
            .as_ref()
            .and_then(|last_of_key| last_of_key.get(state))
        {
            time_ms = time_ms.max(last.time_ms);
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
        position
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
            _ => LastOfKey::new(input, key?),
        })
    }
}

/// Whether a record is sorted at its writer's time. The writer's later records then follow it by their stamps alone, so
/// the store needs no entry for the last position of its key.
fn is_in_place(stamp: Option<OrderStamp>, position: SortPosition) -> bool {
    stamp.is_some_and(|stamp| !stamp.is_ahead && stamp.time_ms == position.time_ms)
}
