//! [`UnsentBatches`]: the records of a worker that its producer does not have yet, in batches by partition. Pure.

use std::collections::BTreeMap;

use klamm_protocol::Str;
use klamm_protocol::record::{BatchBuilder, BatchHeader, Compression, HeaderRef};

use crate::server::record_limits::RecordRef;

/// The memory of a batch besides its bytes, which counts if each partition gets few records.
const BATCH_OVERHEAD_BYTES: usize = 2 * size_of::<BatchBuilder>();

pub(crate) struct UnsentBatch {
    pub topic: Str,
    /// `None` for records without a key.
    pub partition: Option<i32>,
    pub records: BatchBuilder,
}

pub(crate) struct UnsentBatches {
    /// The largest batch of several records.
    batch_bytes: usize,
    /// The batches that take more records. A query writes to few topics.
    open: Vec<(Str, BTreeMap<Option<i32>, BatchBuilder>)>,
    /// In order, and before the open batches of their partitions.
    full: Vec<UnsentBatch>,
    bytes: usize,
}

impl UnsentBatches {
    pub(crate) fn new(batch_bytes: usize) -> UnsentBatches {
        UnsentBatches {
            batch_bytes,
            open: Vec::new(),
            full: Vec::new(),
            bytes: 0,
        }
    }

    /// The approximate memory of all batches.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn has_full(&self) -> bool {
        !self.full.is_empty()
    }

    /// Adds a record. `alone_bytes` is at least the size of a batch that has only this one.
    pub(crate) fn add(&mut self, record: &RecordRef<'_>, alone_bytes: usize, timestamp_ms: i64) {
        let known = self.open.iter().position(|(topic, _)| topic == record.topic);
        let at = known.unwrap_or_else(|| {
            self.open.push((record.topic.clone(), BTreeMap::new()));
            self.open.len() - 1
        });
        let empty = || BatchBuilder::new(Compression::None);
        let batch = self.open[at].1.entry(record.partition).or_insert_with(empty);
        if !batch.is_empty() && batch.size() + alone_bytes - BatchHeader::SIZE > self.batch_bytes {
            self.full.push(UnsentBatch {
                topic: record.topic.clone(),
                partition: record.partition,
                records: std::mem::replace(batch, empty()),
            });
        }
        let before = if batch.is_empty() { 0 } else { memory_of(batch) };
        let headers = record.headers.iter();
        let headers: Vec<HeaderRef<'_>> = headers.map(|(name, value)| (&**name, value.as_deref())).collect();
        batch.append_with_headers(timestamp_ms, record.key, record.value, &headers);
        self.bytes += memory_of(batch) - before;
    }

    /// Makes all batches count as full.
    pub(crate) fn close(&mut self) {
        for (topic, batches) in self.open.drain(..) {
            self.full
                .extend(batches.into_iter().map(|(partition, records)| UnsentBatch {
                    topic: topic.clone(),
                    partition,
                    records,
                }));
        }
    }

    pub(crate) fn take_full(&mut self) -> Vec<UnsentBatch> {
        let full = std::mem::take(&mut self.full);
        self.bytes -= full.iter().map(|batch| memory_of(&batch.records)).sum::<usize>();
        full
    }
}

fn memory_of(batch: &BatchBuilder) -> usize {
    batch.size() + BATCH_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::record_limits::RecordShape;
    use crate::tests::SeededRng;

    #[test]
    fn each_partition_gets_its_records_in_order_and_only_a_single_record_exceeds_the_limit() {
        for mut rng in SeededRng::seeds(3) {
            let (mut unsent, topics) = (UnsentBatches::new(400), [Str::from("a"), Str::from("b")]);
            let mut taken = Vec::new();
            let mut expected: BTreeMap<_, Vec<i64>> = BTreeMap::new();
            for timestamp_ms in 0..500 {
                let value = vec![
                    0;
                    if rng.below(30) == 0 {
                        500
                    } else {
                        rng.below(60) as usize
                    }
                ];
                let record = RecordRef {
                    topic: &topics[rng.below(2) as usize],
                    partition: [None, Some(0), Some(7)][rng.below(3) as usize],
                    key: None,
                    value: Some(&value),
                    headers: &[],
                    timestamp_ms: None,
                };
                unsent.add(&record, RecordShape::of(&record).bytes, timestamp_ms);
                let place = (record.topic.clone(), record.partition);
                expected.entry(place).or_default().push(timestamp_ms);
                match rng.below(40) {
                    0 => unsent.close(),
                    1..4 => taken.extend(unsent.take_full()),
                    _ => {}
                }
            }
            unsent.close();
            taken.extend(unsent.take_full());
            assert_eq!(unsent.bytes(), 0);
            let mut found: BTreeMap<_, Vec<i64>> = BTreeMap::new();
            for batch in taken {
                assert!(batch.records.len() == 1 || batch.records.size() <= 400);
                let records = batch.records.finish().records(usize::MAX).unwrap();
                let times = records.map(|record| record.unwrap().timestamp_ms);
                found
                    .entry((batch.topic, batch.partition))
                    .or_default()
                    .extend(times);
            }
            assert_eq!(found, expected);
        }
    }
}
