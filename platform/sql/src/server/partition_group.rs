//! [`PartitionGroup`]: buffers the records of several partitions and merges them by timestamp, like the class of that name in Kafka Streams.
//!
//! A record waits while another partition has records that are not fetched yet, as these may be older (KIP-695). So the
//! order of existing records does not depend on how they are fetched, and a replay has the same result.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use klamm_client::Cluster;
use klamm_client::admin::TimeSpec;
use klamm_client::consumer::{ConsumedRecord, Consumer, ConsumerOptions, StartPosition};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_support::clock::unix_ms;
use klamm_support::memory::{MemoryPermit, SQL_RECORDS};

use crate::engine::{Headers, InputRecord};

/// How long an idle transient query waits for records before it checks whether it was cancelled.
pub(crate) const IDLE_POLL_TIMEOUT: Duration = Duration::from_millis(250);

/// The bytes that a consumer fetches from a broker at once; a larger batch is fetched whole.
const FETCH_BYTES: i32 = 2 << 20;

/// A group may keep this much however short memory is. With less, it would fetch the same records many times.
const KEPT_BYTES_MIN: usize = 1 << 20;

/// The most doubtful records that wait for the time of the next row.
const DOUBTFUL_MAX: usize = 1000;

/// The time by which a record without one is merged, so that it need not wait.
pub(crate) const NO_TIME_MS: i64 = i64::MIN;

/// A consumer of the committed records of some partitions.
pub(crate) fn consumer(
    cluster: &Cluster,
    topic_partitions: Vec<(TopicPartition, StartPosition)>,
) -> Consumer {
    let options = ConsumerOptions {
        max_wait: IDLE_POLL_TIMEOUT,
        max_bytes: FETCH_BYTES,
        partition_max_bytes: FETCH_BYTES / 4,
        read_committed: true,
        start: TimeSpec::Earliest,
    };
    let mut consumer = Consumer::new(cluster, options).with_memory_pool(&SQL_RECORDS);
    consumer.assign(topic_partitions);
    consumer
}

pub(crate) struct TimedRecord {
    /// The index of its partition in the group.
    pub input: usize,
    /// The time by which it is merged.
    pub time_ms: i64,
    pub record: InputRecord,
}

pub(crate) struct PartitionGroup {
    queues: Vec<RecordQueue>,
    /// Shared by all records without headers. `Headers::default()` is shared by all threads, which would contend for
    /// its reference count.
    no_headers: Headers,
    /// See [`PartitionGroup::count_memory`].
    memory: MemoryPermit,
}

struct RecordQueue {
    topic_partition: TopicPartition,
    /// Each with the time by which it is merged.
    records: VecDeque<(i64, InputRecord)>,
    /// How many of the last records wait for the time of the next row; see [`PartitionGroup::set_doubtful`].
    doubtful: usize,
    /// The offset of the next Fetch; see [`PartitionGroup::set_positions`].
    position: Option<i64>,
    /// The memory of the records that were added since the queue was last empty.
    bytes: usize,
    /// Whether no record was added since [`RecordQueue::truncate`].
    is_truncated: bool,
    /// How many offsets are not fetched yet; `None` if unknown.
    unfetched: Option<i64>,
    /// The times of the last Fetch; see [`PartitionGroup::set_fetch_times`].
    fetched: Option<FetchTimes>,
}

/// When the last Fetch for a partition was sent, and when its response arrived.
#[derive(Clone, Copy)]
struct FetchTimes {
    requested_at: Instant,
    responded_at: Instant,
}

impl RecordQueue {
    /// The time by which the first record is merged. `None` if the queue is empty, or has only records
    /// that will take their time from a row that is not fetched yet.
    fn head_ms(&self) -> Option<i64> {
        let awaits_row = self.records.len() <= self.doubtful.min(DOUBTFUL_MAX) && self.unfetched != Some(0);
        self.records
            .front()
            .filter(|_| !awaits_row)
            .map(|(time_ms, _)| *time_ms)
    }

    fn needs_fetch(&self) -> bool {
        self.head_ms().is_none() && self.unfetched != Some(0)
    }

    /// Keeps the first records up to this size, and at least one. Returns the offset from which the others have to be
    /// fetched again.
    fn truncate(&mut self, bytes_max: usize) -> Option<i64> {
        if self.bytes <= bytes_max {
            return None;
        }
        let (mut count, mut bytes) = (0, 0);
        for (_, record) in &mut self.records {
            let size = record.memory_bytes();
            if count > 0 && bytes + size > bytes_max {
                break;
            }
            (count, bytes) = (count + 1, bytes + size);
            // A slice would keep its whole response in memory.
            if !self.is_truncated {
                let copy = |bytes: &Option<Bytes>| bytes.as_deref().map(Bytes::copy_from_slice);
                (record.key, record.value) = (copy(&record.key), copy(&record.value));
                if !record.headers.is_empty() {
                    let headers = record
                        .headers
                        .iter()
                        .map(|(name, value)| (name.detached(), copy(value)));
                    record.headers = Vec::from_iter(headers).into();
                }
            }
        }
        (self.bytes, self.is_truncated) = (bytes, true);
        let offset = self.records.get(count)?.1.offset;
        self.doubtful = 0;
        self.records.truncate(count);
        self.records.shrink_to_fit();
        self.unfetched = None;
        self.position = Some(offset);
        Some(offset)
    }
}

impl FetchTimes {
    /// Whether this Fetch saw everything that was written before the records that `other` returned.
    fn covers(self, other: FetchTimes) -> bool {
        self.requested_at == other.requested_at || self.requested_at >= other.responded_at
    }
}

impl PartitionGroup {
    /// Creates a queue for each partition. If timestamps are equal, the record of the earlier partition in this list
    /// comes first.
    pub(crate) fn new(topic_partitions: impl IntoIterator<Item = TopicPartition>) -> PartitionGroup {
        let queue = |topic_partition| RecordQueue {
            topic_partition,
            records: VecDeque::new(),
            doubtful: 0,
            position: None,
            bytes: 0,
            is_truncated: false,
            unfetched: None,
            fetched: None,
        };
        PartitionGroup {
            queues: topic_partitions.into_iter().map(queue).collect(),
            no_headers: Vec::new().into(),
            memory: SQL_RECORDS.permit(),
        }
    }

    pub(crate) fn topic_partitions(&self) -> impl Iterator<Item = &TopicPartition> {
        self.queues.iter().map(|queue| &queue.topic_partition)
    }

    /// Adds a fetched record. Returns it with the index of its partition.
    pub(crate) fn push(&mut self, record: ConsumedRecord) -> Option<(usize, &InputRecord)> {
        let is_its = |queue: &RecordQueue| {
            queue.topic_partition.1 == record.partition && queue.topic_partition.0 == record.topic
        };
        let at = self.queues.iter().position(is_its)?;
        let queue = &mut self.queues[at];
        queue.bytes += record.memory_bytes();
        queue.is_truncated = false;
        let record = InputRecord {
            partition: record.partition,
            offset: record.offset,
            timestamp: record.timestamp_ms,
            key: record.key,
            value: record.value,
            headers: if record.headers.is_empty() {
                self.no_headers.clone()
            } else {
                record.headers.into()
            },
        };
        queue.records.push_back((record.timestamp, record));
        queue.records.back().map(|(_, record)| (at, record))
    }

    /// Merges a partition's last record by this time, and the doubtful records before it by no later one.
    pub(crate) fn set_event_time(&mut self, at: usize, event_ms: i64) {
        let doubtful = std::mem::take(&mut self.queues[at].doubtful);
        let mut records = self.queues[at].records.iter_mut().rev();
        if let Some((time_ms, _)) = records.next() {
            *time_ms = event_ms;
        }
        for (time_ms, record) in records.take(doubtful) {
            *time_ms = event_ms.min(*time_ms);
            if record.value.is_none() {
                // A doubtful record in between may have an earlier time still.
                let merged_ms = if *time_ms == NO_TIME_MS {
                    event_ms
                } else {
                    *time_ms
                };
                record.timestamp = merged_ms.min(record.timestamp);
            }
        }
    }

    /// Merges a partition's last record by this time, or by that of the next row if that is earlier. Otherwise that row
    /// would wait behind it until the other partitions are processed. The record waits while the topic has more, so that
    /// its time does not depend on where a Fetch ends.
    pub(crate) fn set_doubtful(&mut self, at: usize, event_ms: i64) {
        let queue = &mut self.queues[at];
        let mut times_ms = queue.records.iter_mut().rev().map(|(time_ms, _)| time_ms);
        let Some(last_ms) = times_ms.next() else { return };
        *last_ms = event_ms;
        let earlier = times_ms
            .take(queue.doubtful.min(DOUBTFUL_MAX))
            .filter(|time_ms| **time_ms != NO_TIME_MS);
        for time_ms in earlier.take_while(|time_ms| event_ms != NO_TIME_MS && **time_ms > event_ms) {
            *time_ms = event_ms;
        }
        queue.doubtful += 1;
    }

    /// Notes the consumer's known positions. Call it after adding a poll's records.
    pub(crate) fn set_positions(&mut self, position: impl Fn(&TopicPartition) -> Option<i64>) {
        for queue in &mut self.queues {
            queue.position = position(&queue.topic_partition).or(queue.position);
        }
    }

    /// The offset before which all records of a partition were taken.
    pub(crate) fn next_offset(&self, at: usize) -> Option<i64> {
        let queue = &self.queues[at];
        queue
            .records
            .front()
            .map(|(_, record)| record.offset)
            .or(queue.position)
    }

    /// Counts the buffered records in SQL's memory pool, in place of the consumer. Call it after adding a poll's records:
    /// they may wait for another partition, whose Fetch must not wait for them in turn.
    ///
    /// A merge needs records of all partitions at once. If the pool has no room for that, the queues are shortened.
    pub(crate) fn count_memory(&mut self, consumer: &mut Consumer) {
        self.memory.resize(self.bytes());
        consumer.release_memory();
        if self.queues.len() > 1 && self.memory.bytes() > KEPT_BYTES_MIN {
            let allowance = self.memory.allowance().max(KEPT_BYTES_MIN);
            if self.memory.bytes() > allowance {
                for ((topic, partition), offset) in self.truncate(allowance) {
                    consumer.seek(&topic, partition, offset);
                }
                self.memory.resize(self.bytes());
            }
        }
    }

    fn bytes(&self) -> usize {
        self.queues.iter().map(|queue| queue.bytes).sum()
    }

    /// Gives each queue an equal share of this size. Returns the offsets from which records have to be fetched again.
    fn truncate(&mut self, bytes_max: usize) -> Vec<(TopicPartition, i64)> {
        let share = bytes_max / self.queues.len();
        let truncate = |queue: &mut RecordQueue| {
            queue
                .truncate(share)
                .map(|offset| (queue.topic_partition.clone(), offset))
        };
        self.queues.iter_mut().filter_map(truncate).collect()
    }

    /// Updates the number of unfetched offsets of each partition. Call it after each poll.
    pub(crate) fn set_unfetched(&mut self, unfetched: impl Fn(&TopicPartition) -> Option<i64>) {
        for queue in &mut self.queues {
            queue.unfetched = unfetched(&queue.topic_partition);
        }
    }

    /// Updates when the last Fetch for each partition was sent. A record then also waits until each empty partition has
    /// been fetched together with it or later. Otherwise a join could miss an earlier row that a slow or lost leader
    /// has not delivered yet.
    pub(crate) fn set_fetch_times(
        &mut self,
        requested_at: impl Fn(&TopicPartition) -> Option<Instant>,
        now: Instant,
    ) {
        for queue in &mut self.queues {
            let requested_at = requested_at(&queue.topic_partition);
            if requested_at != queue.fetched.map(|fetched| fetched.requested_at) {
                queue.fetched = requested_at.map(|requested_at| FetchTimes {
                    requested_at,
                    responded_at: now,
                });
            }
        }
    }

    /// The clock when the oldest of the partitions' last Fetches was sent, among those with nothing left to process.
    pub(crate) fn checked_at_ms(&self, consumer: &Consumer) -> Option<i64> {
        let empty = self.queues.iter().filter(|queue| queue.records.is_empty());
        let requested_at = empty
            .map(|queue| consumer.requested_at(&queue.topic_partition))
            .min()??;
        Some(unix_ms() - i64::try_from(requested_at.elapsed().as_millis()).ok()?)
    }

    /// Whether it has records, ready or not.
    pub(crate) fn has_records(&self) -> bool {
        self.queues.iter().any(|queue| !queue.records.is_empty())
    }

    /// Whether the partition with this index has a record to take. Doubtful ones that still wait for the time of
    /// the next row do not count.
    pub(crate) fn has_records_of(&self, at: usize) -> bool {
        self.queues[at].head_ms().is_some()
    }

    /// The offset after a partition's last record; `None` if unknown.
    pub(crate) fn end_offset(&self, at: usize) -> Option<i64> {
        let queue = &self.queues[at];
        Some(queue.position? + queue.unfetched?)
    }

    /// The next record; `None` if more must be fetched first.
    pub(crate) fn pop(&mut self) -> Option<TimedRecord> {
        self.pop_from(self.oldest()?)
    }

    /// The next record of one partition, whatever the others have.
    pub(crate) fn pop_from(&mut self, at: usize) -> Option<TimedRecord> {
        let time_ms = self.queues[at].head_ms()?;
        let (_, record) = self.queues[at].records.pop_front()?;
        Some(TimedRecord {
            input: at,
            time_ms,
            record,
        })
    }

    /// Whether [`PartitionGroup::pop`] has a record.
    pub(crate) fn is_ready(&self) -> bool {
        self.oldest().is_some()
    }

    /// The topic that has to be fetched before the buffered records can go on.
    pub(crate) fn waits_for(&self) -> Option<&Str> {
        if !self.has_records() || self.is_ready() {
            return None;
        }
        let empty = self.queues.iter().filter(|queue| queue.head_ms().is_none());
        // A partition with unfetched records comes first, and then the one whose last Fetch is the oldest.
        let stalest = empty.min_by_key(|queue| {
            (
                !queue.needs_fetch(),
                queue.fetched.map(|fetched| fetched.requested_at),
            )
        })?;
        Some(&stalest.topic_partition.0)
    }

    fn oldest(&self) -> Option<usize> {
        let mut oldest: Option<(i64, usize)> = None;
        for (at, queue) in self.queues.iter().enumerate() {
            match queue.head_ms() {
                Some(time_ms) if oldest.is_none_or(|(oldest_ms, _)| time_ms < oldest_ms) => {
                    oldest = Some((time_ms, at))
                }
                None if queue.needs_fetch() => return None,
                _ => {}
            }
        }
        let (_, at) = oldest?;
        let is_covered = |queue: &RecordQueue| {
            let both = queue.fetched.zip(self.queues[at].fetched);
            !queue.records.is_empty() || both.is_none_or(|(empty, own)| empty.covers(own))
        };
        self.queues.iter().all(is_covered).then_some(at)
    }

    /// Pauses the partitions that have buffered records and resumes the others, which bounds the memory. Call it before
    /// each poll.
    pub(crate) fn hold(&mut self, consumer: &mut Consumer) {
        for queue in &mut self.queues {
            consumer.hold(&queue.topic_partition, queue.head_ms().is_some());
            if queue.records.is_empty() {
                queue.bytes = 0;
                // With many partitions, the capacity of empty queues adds up.
                if queue.unfetched == Some(0) || SQL_RECORDS.is_short() {
                    queue.records = VecDeque::new();
                }
            }
        }
        self.count_memory(consumer);
    }

    /// The offset of the first waiting record of each partition that has one.
    pub(crate) fn head_offsets(&self) -> impl Iterator<Item = (&TopicPartition, i64)> {
        self.queues
            .iter()
            .filter_map(|queue| Some((&queue.topic_partition, queue.records.front()?.1.offset)))
    }

    /// How many offsets are not processed yet; `None` if unknown.
    pub(crate) fn lag(&self) -> Option<i64> {
        let lag = |queue: &RecordQueue| Some(queue.unfetched? + i64::try_from(queue.records.len()).ok()?);
        self.queues.iter().map(lag).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::SeededRng;

    #[test]
    fn a_record_waits_for_a_fetch_of_the_table_that_is_not_older_than_itself() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        // The stream's Fetch is sent at 10, and its response arrives at 20.
        for (table_asked, is_ready) in [(5, false), (10, true), (15, false), (20, true)] {
            let mut partition_group = PartitionGroup::new([("table".into(), 0), ("stream".into(), 0)]);
            partition_group.push(ConsumedRecord {
                topic: "stream".into(),
                partition: 0,
                offset: 0,
                timestamp_ms: 1,
                key: None,
                value: None,
                headers: Vec::new(),
            });
            partition_group.set_unfetched(|_| Some(0));
            for (table, now) in [(0, 20), (table_asked, 30)] {
                let requested_at = |topic_partition: &TopicPartition| {
                    Some(at(if topic_partition.0 == "table" { table } else { 10 }))
                };
                partition_group.set_fetch_times(requested_at, at(now));
            }
            assert_eq!(partition_group.pop().is_some(), is_ready, "{table_asked}");
        }
    }

    #[test]
    fn a_shortened_queue_keeps_its_first_record_and_is_fetched_again_before_later_ones_pass() {
        let mut partition_group = PartitionGroup::new((0..2).map(|partition| ("t".into(), partition)));
        for (partition, offset, timestamp_ms) in [(0, 5, 1), (0, 7, 2), (0, 8, 3), (1, 0, 4)] {
            partition_group.push(ConsumedRecord {
                topic: "t".into(),
                partition,
                offset,
                timestamp_ms,
                key: None,
                value: Some(vec![0; 10_000].into()),
                headers: Vec::new(),
            });
        }
        partition_group.set_unfetched(|_| Some(0));
        assert_eq!(partition_group.truncate(100), [(("t".into(), 0), 7)]);
        let offsets =
            std::iter::from_fn(|| partition_group.pop()).map(|timed| (timed.input, timed.record.offset));
        assert_eq!(Vec::from_iter(offsets), [(0, 5)]);
    }

    #[test]
    fn doubtful_records_take_the_time_of_the_next_row_and_wait_for_it_at_the_end_of_a_fetch() {
        let mut partition_group = PartitionGroup::new([("t".into(), 0)]);
        let records = [
            (30, false),
            (900, true),
            (10, true),
            (800, true),
            (20, false),
            (700, true),
        ];
        for (offset, (timestamp_ms, is_doubtful)) in (0..).zip(records) {
            partition_group.push(ConsumedRecord {
                topic: "t".into(),
                partition: 0,
                offset,
                timestamp_ms,
                key: None,
                value: None,
                headers: Vec::new(),
            });
            match is_doubtful {
                true => partition_group.set_doubtful(0, timestamp_ms),
                false => partition_group.set_event_time(0, timestamp_ms),
            }
        }
        let mut merged = |unfetched| {
            partition_group.set_unfetched(|_| Some(unfetched));
            Vec::from_iter(std::iter::from_fn(|| partition_group.pop()).map(|timed| timed.time_ms))
        };
        assert_eq!(merged(1), [30, 10, 10, 20, 20], "the last may still get a time");
        assert_eq!(merged(0), [700]);
    }

    #[test]
    fn the_order_of_records_does_not_depend_on_how_they_are_fetched() {
        for mut rng in SeededRng::seeds(20) {
            let mut left = [vec![1, 5, 3, 9], vec![2, 5, 6], vec![]].map(VecDeque::<i64>::from);
            let mut partition_group = PartitionGroup::new((0..3).map(|partition| ("t".into(), partition)));
            let mut order = Vec::new();
            while partition_group.lag() != Some(0) {
                let partition = rng.below(3) as i32;
                if let Some(timestamp_ms) = left[partition as usize].pop_front() {
                    let (topic, headers) = ("t".into(), Vec::new());
                    partition_group.push(ConsumedRecord {
                        topic,
                        partition,
                        offset: 0,
                        timestamp_ms,
                        key: None,
                        value: None,
                        headers,
                    });
                }
                partition_group
                    .set_unfetched(|topic_partition| Some(left[topic_partition.1 as usize].len() as i64));
                order.extend(
                    std::iter::from_fn(|| partition_group.pop()).map(|timed| (timed.input, timed.time_ms)),
                );
            }
            assert_eq!(order, [(0, 1), (1, 2), (0, 5), (0, 3), (1, 5), (1, 6), (0, 9)]);
        }
    }
}
