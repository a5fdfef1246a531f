//! Which offsets of a read have records for a share group.
//!
//! Headers tell that for markers, aborted transactions and the offsets between batches. But a batch keeps its first and
//! last offset when compaction removes some of its records. Only a job can find those [`RecordGaps`], because it has to
//! inflate the batch.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use klamm_protocol::Records;
use klamm_protocol::record::{Batch, BatchHeader, INFLATE_LIMIT_BYTES, Record};
use klamm_storage::AbortedTransaction;

/// Most batches of a read that are used. The control plane walks over them while it holds its lock.
const BATCHES_MAX: usize = 10_000;

/// A batch that was read from the log, or a part of a batch with gaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FetchedBatch {
    pub first: i64,
    pub last: i64,
    /// Whether each offset has a record that may be delivered. Otherwise none has.
    pub counts: bool,
    /// Whether it is a later part of the batch before it.
    pub is_continuation: bool,
}

/// The offsets inside batches whose records compaction has removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecordGaps {
    /// In order.
    gaps: Vec<Range<i64>>,
    /// Gaps from this offset on are unknown.
    known_end: i64,
}

/// What a job that inflates batches may still spend.
pub(super) struct InflateBudget {
    /// The control plane stores something for each record while it holds its lock.
    pub records: i64,
    pub bytes: usize,
}

impl InflateBudget {
    pub(crate) const FULL: InflateBudget = InflateBudget {
        records: 2_000,
        bytes: 16 << 20,
    };

    pub(crate) fn is_spent(&self) -> bool {
        self.records <= 0 || self.bytes == 0
    }

    /// Spends one record, and about its inflated size.
    pub(crate) fn charge(&mut self, record: &Record) {
        // Each header also has two lengths of at least a byte, so even empty headers cost something.
        let names = record.headers.iter().map(|(name, _)| name.len() + 2);
        let values = record.headers.iter().map(|(_, value)| value);
        let values = values.chain([&record.key, &record.value]).flatten();
        self.charge_bytes(names.chain(values.map(|bytes| bytes.len())).sum());
        self.records -= 1;
    }

    pub(crate) fn charge_bytes(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// The batches that a read has returned.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShareBatches {
    /// The offset that was asked for. The first batch may begin before it, or after it.
    pub from: i64,
    batches: Vec<(BatchHeader, Bytes)>,
}

impl ShareBatches {
    /// Splits what a read from `from` has returned into batches. It stops at an incomplete one, or after `BATCHES_MAX`.
    pub(crate) fn new(from: i64, records: &Records) -> ShareBatches {
        let mut rest = records.to_bytes();
        let mut batches = Vec::new();
        while batches.len() < BATCHES_MAX
            && let Some(Ok(header)) = rest.get(..BatchHeader::SIZE).map(BatchHeader::decode)
            && header.total_size() <= rest.len()
        {
            let bytes = rest.split_to(header.total_size());
            batches.push((header, bytes));
        }
        ShareBatches { from, batches }
    }

    /// The offset after the last batch; `None` if there is no batch.
    pub(crate) fn end(&self) -> Option<i64> {
        self.batches.last().map(|(header, _)| end_of(header))
    }

    /// Whether [`ShareBatches::classify`] needs the result of [`ShareBatches::find_gaps`].
    pub(crate) fn has_gaps(&self) -> bool {
        self.batches.iter().any(|(header, _)| has_gaps(header))
    }

    /// Inflates the batches with gaps, as far as the budget allows.
    pub(super) fn find_gaps(&self, budget: &mut InflateBudget) -> RecordGaps {
        let mut gaps = Vec::new();
        for (header, bytes) in self.batches.iter().filter(|(header, _)| has_gaps(header)) {
            let mut next = header.base_offset.max(self.from);
            let walk = walk_records(header, bytes, next, budget, |offset, _| {
                gaps.extend((next < offset).then_some(next..offset));
                next = offset + 1;
            });
            match walk {
                WalkEnd::Complete => gaps.extend((next < end_of(header)).then_some(next..end_of(header))),
                // Its offsets are delivered, and a member rejects them.
                WalkEnd::Unreadable => {}
                WalkEnd::StoppedAt(known_end) => return RecordGaps { gaps, known_end },
            }
        }
        RecordGaps {
            gaps,
            known_end: i64::MAX,
        }
    }

    /// Calls `visit` with each record and its offset, as far as the budget allows. Returns the offset to go on at.
    pub(super) fn for_each_record(
        &self,
        budget: &mut InflateBudget,
        mut visit: impl FnMut(i64, &Record),
    ) -> i64 {
        for (header, bytes) in self.batches.iter().filter(|(header, _)| !header.is_control()) {
            let first = header.base_offset.max(self.from);
            if let WalkEnd::StoppedAt(offset) = walk_records(header, bytes, first, budget, &mut visit) {
                return offset;
            }
        }
        self.end().unwrap_or(self.from)
    }

    /// Says which offsets have records for the group, up to the first one for which that is unknown.
    pub(crate) fn classify(
        &self,
        mut aborted: Vec<AbortedTransaction>,
        gaps: &RecordGaps,
    ) -> Vec<FetchedBatch> {
        aborted.sort_by_key(|transaction| transaction.first_offset);
        let mut aborted = aborted.into_iter().peekable();
        // The producers that are inside an aborted transaction at the current batch. A marker ends it.
        let mut producers = BTreeSet::new();
        let mut classified = Vec::with_capacity(self.batches.len());
        for (header, bytes) in &self.batches {
            while let Some(transaction) = aborted.next_if(|next| next.first_offset <= header.last_offset()) {
                producers.insert(transaction.producer_id);
            }
            let is_aborted = header.is_transactional() && producers.contains(&header.producer_id);
            if header.is_control() {
                producers.remove(&header.producer_id);
            }
            if is_aborted || !has_gaps(header) {
                classified.push(FetchedBatch {
                    first: header.base_offset,
                    last: header.last_offset(),
                    counts: !is_aborted && !lacks_records(header, bytes),
                    is_continuation: false,
                });
                continue;
            }
            gaps.split(header.base_offset.max(self.from)..end_of(header), &mut classified);
            if gaps.known_end < end_of(header) {
                break;
            }
        }
        classified
    }

    /// The batches for whose offsets `is_wanted` holds.
    pub(crate) fn select(&self, is_wanted: impl Fn(Range<i64>) -> bool) -> Records {
        let batches = self.batches.iter();
        let wanted = batches.filter(|(header, _)| is_wanted(header.base_offset..end_of(header)));
        Records::from_parts(wanted.map(|(_, bytes)| bytes.clone()).collect())
    }
}

impl RecordGaps {
    /// Cuts a batch's offsets into parts with records and gaps, and appends them to `parts`. Offsets from `known_end`
    /// on are left out.
    fn split(&self, batch: Range<i64>, parts: &mut Vec<FetchedBatch>) {
        let mut next = batch.start;
        let mut push_until = |end: i64, counts: bool| {
            if next < end {
                parts.push(FetchedBatch {
                    first: next,
                    last: end - 1,
                    counts,
                    is_continuation: next > batch.start,
                });
                next = end;
            }
        };
        let earlier = self.gaps.partition_point(|gap| gap.start < batch.start);
        for gap in self.gaps[earlier..].iter().take_while(|gap| gap.end <= batch.end) {
            push_until(gap.start, true);
            push_until(gap.end, false);
        }
        push_until(batch.end.min(self.known_end), true);
    }
}

fn end_of(header: &BatchHeader) -> i64 {
    header.last_offset().saturating_add(1)
}

/// Whether a batch is a marker or empty, and intact. Reads of an unreplicated log check no CRC, so this does: a flipped
/// bit in a header must not make a group skip records silently.
fn lacks_records(header: &BatchHeader, bytes: &Bytes) -> bool {
    (header.is_control() || header.record_count <= 0) && Batch::parse(bytes.clone()).is_ok()
}

/// Whether a batch has records, but fewer than offsets.
fn has_gaps(header: &BatchHeader) -> bool {
    // A batch has `last_offset_delta + 1` offsets.
    !header.is_control() && (1..=header.last_offset_delta).contains(&header.record_count)
}

/// How a walk over the records of a batch has ended.
enum WalkEnd {
    Complete,
    Unreadable,
    /// The budget is spent. This is the offset after the last visited record.
    StoppedAt(i64),
}

/// Visits the records of a batch from the offset `next` on.
fn walk_records(
    header: &BatchHeader,
    bytes: &Bytes,
    mut next: i64,
    budget: &mut InflateBudget,
    mut visit: impl FnMut(i64, &Record),
) -> WalkEnd {
    if budget.is_spent() {
        return WalkEnd::StoppedAt(next);
    }
    let batch = Batch::parse(bytes.clone()).ok();
    let Some(mut records) = batch.and_then(|batch| batch.records_from(next, INFLATE_LIMIT_BYTES).ok()) else {
        return WalkEnd::Unreadable;
    };
    for record in &mut records {
        let with_offset = record.map(|record| {
            (
                header.base_offset.saturating_add(record.offset_delta.into()),
                record,
            )
        });
        let Some((offset, record)) = with_offset
            .ok()
            .filter(|(offset, _)| (next..end_of(header)).contains(offset))
        else {
            // Any amount may have been inflated before the error.
            budget.bytes = 0;
            return WalkEnd::Unreadable;
        };
        if budget.is_spent() {
            return WalkEnd::StoppedAt(next);
        }
        budget.charge(&record);
        visit(offset, &record);
        next = offset + 1;
    }
    budget.charge_bytes(records.skipped_bytes());
    WalkEnd::Complete
}

#[cfg(test)]
mod tests {
    use klamm_protocol::record::{BatchBuilder, Compression};

    use super::*;

    #[test]
    fn no_flipped_bit_of_a_header_makes_a_record_count_as_removed() {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.append(7, None, Some(b"work"));
        let intact = batch.finish().to_bytes();
        // The log checks the base offset, which comes first.
        for bit in i64::BITS as usize..8 * BatchHeader::SIZE {
            let mut damaged = intact.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let read = ShareBatches::new(0, &Bytes::from(damaged).into());
            let mut budget = InflateBudget::FULL;
            let batches = read.classify(Vec::new(), &read.find_gaps(&mut budget));
            assert!(batches.iter().all(|batch| batch.counts), "bit {bit}");
        }
    }
}
