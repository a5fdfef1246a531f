//! What a task tells the tasks downstream: [`InputProgress`] with each committed offset, and a stamp on each record of
//! a repartition topic.

use std::collections::BTreeMap;

use klamm_client::admin::CommittedOffset;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use serde::{Deserialize, Serialize};

use super::order_plan::InputPlan;
use crate::engine::{GoneVersions, InputRecord, copied_from, order_id};
use crate::upgrade::PresentTimes;

/// Distinguishes a stamped key from a plain one.
const STAMP_MAGIC: &[u8] = b"\xffklamm\xff";

/// A task's progress in one input partition. It is the metadata of the committed offset, as JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct InputProgress {
    /// All records before this offset are processed. It is also the committed offset, so that a group's lag counts
    /// the records that wait, and a reader without the reorder buffer skips none of them.
    pub processed: i64,
    /// The next offset to read. The records from `processed` to here are in the reorder buffer, or processed too.
    pub position: i64,
    /// The greatest time that the reorder buffer has got from this partition since it was last empty.
    pub latest_ms: Option<i64>,
    /// The time that the task has reached.
    pub stream_time_ms: Option<i64>,
    /// Whether it has processed all of the partition's records before that time.
    #[serde(default)]
    pub is_ordered: bool,
    /// No row that an outer join or EMIT FINAL holds back is older than this.
    pub held_ms: Option<i64>,
    /// The partition's own time, if that is earlier than the task's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_ms: Option<i64>,
    /// The rows that the partition, a table's, had lost when the task read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gone: Option<GoneVersions>,
    /// Whether the reorder buffer has the order that a join by a foreign key needs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sorts_subscriptions: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ahead: Option<RowsAhead>,
    /// The table that the query writes lacks versions before this time, or has them out of order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merged_until_ms: Option<i64>,
    /// Whether `merged_until_ms` is known.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tracks_versions: bool,
}

/// The times of a partition's last rows, which were ahead of the clock. Each counts once the clock has reached it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RowsAhead {
    pub earliest_ms: i64,
    pub last_ms: i64,
}

impl InputProgress {
    /// The progress of a task that begins at this offset.
    pub(crate) fn starting_at(offset: i64) -> InputProgress {
        InputProgress {
            processed: offset,
            position: offset,
            ..InputProgress::default()
        }
    }

    /// The greatest event time among the partition's processed rows.
    pub(crate) fn partition_ms(&self) -> Option<i64> {
        self.limit_ms
            .into_iter()
            .chain(self.stream_time_ms)
            .min()
            .filter(|time_ms| *time_ms > i64::MIN)
    }

    /// Whether the task has processed rows without noting which versions it has left out.
    pub(crate) fn has_untracked_versions(&self) -> bool {
        self.stream_time_ms.is_some() && !self.tracks_versions
    }

    /// Returns `None` for an offset that was committed without it, such as by a tool.
    pub(crate) fn decode(committed: &CommittedOffset) -> Option<InputProgress> {
        let mut progress: InputProgress = serde_json::from_str(&committed.metadata).ok()?;
        let present: PresentTimes = serde_json::from_str(&committed.metadata).ok()?;
        present.convert(&mut progress.latest_ms, &mut progress.limit_ms);
        (progress.processed == committed.offset).then_some(progress)
    }

    pub(crate) fn encode(&self) -> Str {
        serde_json::to_string(self).unwrap_or_default().into()
    }
}

/// The progress of the queries upstream, and the ends of their topics.
#[derive(Debug, Default)]
pub(crate) struct ProgressSnapshot {
    /// The clock before the first request. The snapshot is at least that recent.
    pub requested_at_ms: i64,
    /// By group, the progress at each committed offset.
    pub groups: BTreeMap<Str, BTreeMap<TopicPartition, InputProgress>>,
    /// For topics that queries write, high watermarks: they are read after `groups`, so they include all output of that
    /// progress. For other topics, last stable offsets: an open transaction is no backlog.
    pub ends: BTreeMap<TopicPartition, i64>,
}

/// The time of a row's source partition, in the key of its repartition record. Sorted by it, the records of one partition
/// keep their order. Readers of all versions take the row's key from the record's value.
///
/// ```text
/// 7 bytes STAMP_MAGIC | u8 is_ahead | i64 time | key | i32 source partition
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OrderStamp {
    pub time_ms: i64,
    /// Whether it is the row's own, doubtful time instead, so that later stamps may be less.
    pub is_ahead: bool,
}

/// What the key of a repartition record tells its reader about the record's order.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriterOrder {
    /// The input partition whose order the record has.
    pub partition: i32,
    /// See [`copied_from`].
    pub copied_from: Option<i32>,
    pub stamp: Option<OrderStamp>,
}

impl WriterOrder {
    /// The source partition of a record, and its writer's stamp.
    pub(crate) fn of(record: &InputRecord, plan: &InputPlan) -> WriterOrder {
        match record.key.as_deref().filter(|_| plan.is_repartition) {
            Some(key) => WriterOrder::split(key).0,
            None => WriterOrder {
                partition: record.partition,
                copied_from: copied_from(record).filter(|_| plan.is_derived),
                stamp: None,
            },
        }
    }

    pub(crate) fn order_id(self) -> i32 {
        order_id(self.partition, self.copied_from)
    }

    /// The number for the partition whose order the rows of a stream's copy have; `None` if only their times order them.
    pub(crate) fn source_partition(self) -> Option<i32> {
        self.stamp.map(|_| self.order_id())
    }

    /// A reader keeps the records of one key in order. But those from different partitions have no order other than
    /// their times, so they get different keys.
    pub(crate) fn record_key(self, key: Option<&[u8]>) -> Option<Vec<u8>> {
        if key.is_none() && self.stamp.is_none() {
            return None;
        }
        let mut bytes = Vec::with_capacity(STAMP_MAGIC.len() + 13 + key.map_or(0, <[u8]>::len));
        if let Some(stamp) = self.stamp {
            bytes.extend_from_slice(STAMP_MAGIC);
            bytes.push(u8::from(stamp.is_ahead));
            bytes.extend_from_slice(&stamp.time_ms.to_be_bytes());
        }
        if let Some(key) = key {
            bytes.extend_from_slice(key);
            bytes.extend_from_slice(&self.order_id().to_be_bytes());
        }
        Some(bytes)
    }

    /// Reads the key of a repartition record. Returns its order, and the row's key with the partition after it.
    pub(crate) fn split(key: &[u8]) -> (WriterOrder, &[u8]) {
        let (stamp, key) = OrderStamp::split(key).map_or((None, key), |(stamp, key)| (Some(stamp), key));
        let partition = key.last_chunk().map_or(0, |bytes| i32::from_be_bytes(*bytes));
        (
            WriterOrder {
                partition,
                copied_from: None,
                stamp,
            },
            key,
        )
    }
}

impl OrderStamp {
    /// Splits a key into its stamp and the plain key.
    fn split(key: &[u8]) -> Option<(OrderStamp, &[u8])> {
        let (is_ahead, rest) = key.strip_prefix(STAMP_MAGIC)?.split_first()?;
        let (time, key) = rest.split_first_chunk()?;
        let stamp = OrderStamp {
            time_ms: i64::from_be_bytes(*time),
            is_ahead: *is_ahead != 0,
        };
        Some((stamp, key))
    }
}
