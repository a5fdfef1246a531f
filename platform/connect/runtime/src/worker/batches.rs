//! Forms the batches of a sink that writes each record once. Pure.
//!
//! 1. The task *announces* a batch: it commits the batch's first offset, with the metadata `batch END FORMED_US`.
//! 2. The sink writes the batch.
//! 3. The task commits a later offset, which replaces the announcement.
//!
//! A task that finds an announcement does not know whether step 2 happened. It forms the same batch again, and the
//! other system recognises it. The group refuses the announcements of a task that has lost its partitions. The broker
//! knows an announcement by its first word, and syncs it before step 2.

use std::collections::{BTreeMap, VecDeque};

use klamm_client::admin::CommittedOffset;
use klamm_client::consumer::ConsumedRecord;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use tokio::time::Instant;

use crate::connector::{Batch, BatchPolicy};

/// With more bytes of waiting records, the partition with the most is written early.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Offsets to commit, each with its metadata.
pub(crate) type OffsetCommit = BTreeMap<TopicPartition, (i64, Str)>;

/// The commit that announces a batch.
pub(crate) fn announcement(batch: &Batch) -> OffsetCommit {
    debug_assert!(!batch.offsets.is_empty(), "a batch has a record");
    let metadata = format!("batch {} {}", batch.offsets.end, batch.formed_us);
    let topic_partition = (batch.topic.clone(), batch.partition);
    [(topic_partition, (batch.offsets.start, metadata.into()))].into()
}

fn announced(topic_partition: &TopicPartition, committed: &CommittedOffset) -> Option<Batch> {
    let (end, formed_us) = committed.metadata.strip_prefix("batch ")?.split_once(' ')?;
    Some(Batch {
        topic: topic_partition.0.clone(),
        partition: topic_partition.1,
        offsets: committed.offset..end.parse().ok()?,
        formed_us: formed_us.parse().ok()?,
    })
}

/// Records of one partition that are to be written now.
#[derive(Debug)]
pub(crate) struct DueBatch {
    pub records: Vec<ConsumedRecord>,
    /// The announced batch, under which an earlier task may already have written them.
    pub announced: Option<Batch>,
    /// A time in the period in which they arrived, if the sink has periods.
    pub period_us: Option<i64>,
}

#[derive(Debug, Default)]
struct PartitionQueue {
    /// Each record with the time of its arrival.
    waiting: VecDeque<(Instant, ConsumedRecord)>,
    /// The first offset of each period among them, and a time in it.
    periods: VecDeque<(i64, i64)>,
    /// How many of them were due with an earlier batch, which ended with its period.
    overdue: usize,
    bytes: usize,
    /// The next offset that the consumer reads; `None` for partitions of other tasks.
    position: Option<i64>,
    committed: Option<i64>,
    announced: Option<Batch>,
}

/// The waiting records of one assignment.
#[derive(Debug)]
pub(crate) struct BatchAccumulator {
    batching: BatchPolicy,
    partitions: BTreeMap<TopicPartition, PartitionQueue>,
    /// The name of the current period, and a time in it.
    period: Option<(String, i64)>,
    /// With more waiting bytes, the largest batch is due.
    bytes_max: usize,
}

impl BatchAccumulator {
    /// Begins with the offsets that the group has committed.
    pub(crate) fn new(
        batching: BatchPolicy,
        committed: &BTreeMap<TopicPartition, CommittedOffset>,
    ) -> BatchAccumulator {
        let partition = |(topic_partition, committed): (&TopicPartition, &CommittedOffset)| {
            let partition = PartitionQueue {
                committed: Some(committed.offset),
                announced: announced(topic_partition, committed),
                ..PartitionQueue::default()
            };
            (topic_partition.clone(), partition)
        };
        let partitions = committed.iter().map(partition).collect();
        BatchAccumulator {
            batching,
            partitions,
            period: None,
            bytes_max: WAITING_BYTES_MAX,
        }
    }

    /// The memory of the waiting records.
    pub(crate) fn bytes(&self) -> usize {
        self.partitions.values().map(|partition| partition.bytes).sum()
    }

    /// Lowers the limit for the waiting records, until the next call.
    pub(crate) fn limit_to(&mut self, bytes: usize) {
        self.bytes_max = bytes.min(WAITING_BYTES_MAX);
    }

    /// Sets the period in which the next records arrive.
    pub(crate) fn enter(&mut self, period: Option<String>, now_us: i64) {
        if self.period.as_ref().map(|(name, _)| name) != period.as_ref() {
            self.period = period.map(|name| (name, now_us));
        }
    }

    /// Takes the records of a poll, and the consumer's positions after them.
    pub(crate) fn add(
        &mut self,
        records: Vec<ConsumedRecord>,
        positions: BTreeMap<TopicPartition, i64>,
        now: Instant,
    ) {
        let lingers = self.batching.linger.is_none_or(|linger| !linger.is_zero());
        for mut record in records {
            if lingers {
                record.detach();
            }
            let partition = self
                .partitions
                .entry((record.topic.clone(), record.partition))
                .or_default();
            if let Some((_, period_us)) = self.period
                && partition
                    .periods
                    .back()
                    .is_none_or(|(_, last_us)| *last_us != period_us)
            {
                partition.periods.push_back((record.offset, period_us));
            }
            partition.bytes += record.memory_bytes();
            partition.waiting.push_back((now, record));
        }
        for (topic_partition, position) in positions {
            let partition = self.partitions.entry(topic_partition).or_default();
            partition.position = Some(position);
            // The log was truncated: the announced records no longer exist.
            partition
                .announced
                .take_if(|batch| position < batch.offsets.start);
        }
    }

    /// The next records to write.
    pub(crate) fn due(&mut self, now: Instant) -> Option<DueBatch> {
        let BatchPolicy { records_max, linger } = self.batching;
        for partition in self.partitions.values_mut() {
            if let Some(end) = partition.announced.as_ref().map(|batch| batch.offsets.end) {
                if partition.position >= Some(end) {
                    let count = partition
                        .waiting
                        .partition_point(|(_, record)| record.offset < end);
                    return Some(partition.take(count));
                }
            } else if partition.overdue > 0 {
                return Some(partition.take(partition.overdue));
            } else if let Some((since, _)) = partition.waiting.front()
                && (partition.waiting.len() >= records_max
                    || linger.is_some_and(|linger| now - *since >= linger))
            {
                return Some(partition.take(records_max));
            }
        }
        let is_full = self.bytes() > self.bytes_max;
        let free = self
            .partitions
            .values_mut()
            .filter(|partition| partition.announced.is_none());
        let largest = free.max_by_key(|partition| partition.bytes)?;
        (is_full && largest.bytes > 0).then(|| largest.take(records_max))
    }

    /// When the oldest record has waited long enough.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let free = self
            .partitions
            .values()
            .filter(|partition| partition.announced.is_none());
        let oldest = free
            .filter_map(|partition| Some(partition.waiting.front()?.0))
            .min();
        oldest?.checked_add(self.batching.linger?)
    }

    /// The offsets that have moved, given that all records from [`BatchAccumulator::due`] are written.
    pub(crate) fn commit(&mut self) -> OffsetCommit {
        let mut commit = OffsetCommit::new();
        for (topic_partition, partition) in &mut self.partitions {
            let first = partition.waiting.front().map(|(_, record)| record.offset);
            if partition.announced.is_none()
                && let Some(offset) = first.or(partition.position)
                && partition.committed.replace(offset) != Some(offset)
            {
                commit.insert(topic_partition.clone(), (offset, Str::EMPTY));
            }
        }
        commit
    }
}

impl PartitionQueue {
    fn take(&mut self, count_max: usize) -> DueBatch {
        let wanted = count_max.min(self.waiting.len());
        let first = self.waiting.front().map_or(i64::MIN, |(_, record)| record.offset);
        while self.periods.get(1).is_some_and(|(start, _)| *start <= first) {
            self.periods.pop_front();
        }
        // An announced batch is repeated whole, whenever its records arrive this time.
        let count = match self.periods.get(1).filter(|_| self.announced.is_none()) {
            Some((next, _)) => wanted.min(self.waiting.partition_point(|(_, record)| record.offset < *next)),
            None => wanted,
        };
        self.overdue = wanted - count;
        let taken = self.waiting.drain(..count);
        let records: Vec<_> = taken.map(|(_, record)| record).collect();
        self.bytes -= records.iter().map(ConsumedRecord::memory_bytes).sum::<usize>();
        if self.waiting.is_empty() {
            debug_assert_eq!(self.bytes, 0, "only waiting records are counted");
            self.waiting.shrink_to_fit();
        }
        let announced = self.announced.take();
        if let Some(batch) = &announced {
            // The other system drops a batch whose id it knows.
            assert!(
                records.last().is_none_or(|last| last.offset < batch.offsets.end),
                "a repeated batch has no further record"
            );
        }
        let arrived_us = self.periods.front().map(|(_, period_us)| *period_us);
        let period_us = arrived_us.map(|now_us| announced.as_ref().map_or(now_us, |batch| batch.formed_us));
        DueBatch {
            records,
            announced,
            period_us,
        }
    }
}

/// The waiting records of a sink that needs no repeatable batches: those of all partitions, written together.
#[derive(Debug, Default)]
pub(crate) struct RecordBuffer {
    records: Vec<ConsumedRecord>,
    bytes: usize,
    /// When the first one arrived.
    since: Option<Instant>,
}

impl RecordBuffer {
    /// Takes the records of a poll; returns all records if they are due.
    pub(crate) fn add(
        &mut self,
        limits: BatchPolicy,
        mut records: Vec<ConsumedRecord>,
        now: Instant,
    ) -> Vec<ConsumedRecord> {
        if limits.linger.is_some_and(|linger| linger.is_zero()) {
            return records;
        }
        if !records.is_empty() {
            self.since.get_or_insert(now);
        }
        records.iter_mut().for_each(ConsumedRecord::detach);
        self.bytes += records.iter().map(ConsumedRecord::memory_bytes).sum::<usize>();
        self.records.append(&mut records);
        let is_due = self.records.len() >= limits.records_max
            || self.bytes > WAITING_BYTES_MAX
            || self.deadline(limits).is_some_and(|deadline| deadline <= now);
        if is_due { self.take() } else { Vec::new() }
    }

    /// The memory of the waiting records.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes all waiting records.
    pub(crate) fn take(&mut self) -> Vec<ConsumedRecord> {
        std::mem::take(self).records
    }

    /// When the oldest record has waited long enough.
    pub(crate) fn deadline(&self, limits: BatchPolicy) -> Option<Instant> {
        self.since?.checked_add(limits.linger?)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::time::Duration;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const THREE: BatchPolicy = BatchPolicy {
        records_max: 3,
        linger: Some(SECOND),
    };

    fn records(offsets: Range<i64>, bytes: usize) -> Vec<ConsumedRecord> {
        let record = |offset| ConsumedRecord {
            topic: "t".into(),
            partition: 0,
            offset,
            timestamp_ms: 0,
            key: None,
            value: Some(vec![0; bytes].into()),
            headers: Vec::new(),
        };
        offsets.map(record).collect()
    }

    fn add(batches: &mut BatchAccumulator, offsets: Range<i64>, bytes: usize, now: Instant) {
        let positions = [(("t".into(), 0), offsets.end)].into();
        batches.add(records(offsets, bytes), positions, now);
    }

    fn offsets(due: Option<DueBatch>) -> Vec<i64> {
        due.unwrap().records.iter().map(|record| record.offset).collect()
    }

    fn committed(batches: &mut BatchAccumulator) -> Option<i64> {
        batches.commit().pop_first().map(|(_, (offset, _))| offset)
    }

    #[test]
    fn a_batch_is_due_when_it_is_full_or_old_and_waiting_records_are_not_committed() {
        let (mut batches, now) = (BatchAccumulator::new(THREE, &BTreeMap::new()), Instant::now());
        add(&mut batches, 0..5, 1, now);
        assert_eq!(offsets(batches.due(now)), [0, 1, 2]);
        assert!(batches.due(now).is_none());
        assert_eq!(
            [committed(&mut batches), committed(&mut batches)],
            [Some(3), None]
        );
        assert_eq!(batches.deadline(), Some(now + SECOND));
        assert_eq!(offsets(batches.due(now + SECOND)), [3, 4]);
        assert_eq!(committed(&mut batches), Some(5));
    }

    #[test]
    fn an_announced_batch_is_formed_again_however_its_records_arrive() {
        let batch = Batch {
            topic: "t".into(),
            partition: 0,
            offsets: 10..15,
            formed_us: 7,
        };
        let (topic_partition, (offset, metadata)) = announcement(&batch).pop_first().unwrap();
        let stored = [(
            topic_partition,
            CommittedOffset {
                offset,
                leader_epoch: -1,
                metadata,
            },
        )]
        .into();
        let (mut batches, now) = (BatchAccumulator::new(THREE, &stored), Instant::now());
        // Compaction has removed offset 10.
        add(&mut batches, 11..14, 1, now);
        assert!(batches.due(now + SECOND).is_none());
        assert_eq!(
            committed(&mut batches),
            None,
            "a commit would erase the announcement"
        );
        add(&mut batches, 14..17, 1, now);
        let due = batches.due(now);
        assert_eq!(due.as_ref().unwrap().announced, Some(batch));
        assert_eq!(offsets(due), [11, 12, 13, 14]);
        assert_eq!(committed(&mut batches), Some(15));
    }

    #[test]
    fn a_full_batch_is_divided_by_the_periods_in_which_its_records_arrived() {
        let (mut batches, now) = (BatchAccumulator::new(THREE, &BTreeMap::new()), Instant::now());
        for (period, now_us, offsets) in [("a", 10, 0..1), ("a", 11, 1..2), ("b", 20, 2..4)] {
            batches.enter(Some(period.to_owned()), now_us);
            add(&mut batches, offsets, 1, now);
        }
        for (now, period_us, expected) in [(now, 10, &[0, 1][..]), (now, 20, &[2]), (now + SECOND, 20, &[3])]
        {
            let due = batches.due(now);
            assert_eq!(due.as_ref().unwrap().period_us, Some(period_us));
            assert_eq!(offsets(due), expected);
        }
    }

    #[test]
    fn a_buffer_is_due_when_it_is_full_or_old() {
        let (mut buffer, now) = (RecordBuffer::default(), Instant::now());
        let mut add = |offsets, now| buffer.add(THREE, records(offsets, 1), now).len();
        assert_eq!([add(0..2, now), add(2..3, now), add(3..4, now)], [0, 3, 0]);
        assert_eq!([add(4..4, now + SECOND), add(4..4, now + SECOND * 2)], [1, 0]);
    }

    #[test]
    fn records_that_fill_the_memory_do_not_wait() {
        let (mut batches, now) = (BatchAccumulator::new(THREE, &BTreeMap::new()), Instant::now());
        add(&mut batches, 0..2, WAITING_BYTES_MAX / 2, now);
        assert_eq!(offsets(batches.due(now)), [0, 1]);
    }
}
