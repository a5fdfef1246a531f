//! The batches that stand in a mirror for records which its source has deleted before they were copied.
//!
//! A standby must not empty that mirror, as its last complete cut needs the records before the gap. And a log without
//! compaction has no gaps: replicas would take one for damage. The batches go with the records before them, once a later cut
//! is complete.

use std::ops::Range;

use klamm_protocol::messages::describe_producers::ProducerState;
use klamm_protocol::record::control::end_transaction;
use klamm_protocol::record::{Batch, BatchBuilder, Compression};

/// The most offsets of an empty batch. A segment's index holds twice as many.
const EMPTY_OFFSETS_MAX: i32 = 1 << 30;

/// Fills a gap, or the beginning of a very large one. Returns the batches, and whether they reach its end.
///
/// The markers of the mirror's open transactions may have been in the gap, so these are aborted, as far as there are offsets
/// for that. No cut has both such a marker and its transaction's records.
pub(crate) fn fill_gap(gap: Range<i64>, producers: &[ProducerState], now_ms: i64) -> (Vec<Batch>, bool) {
    let open = producers.iter().filter(|one| one.current_txn_start_offset >= 0);
    let markers = gap.clone().zip(open).map(|(offset, one)| {
        let epoch = i16::try_from(one.producer_epoch).unwrap_or(i16::MAX);
        let mut marker = end_transaction(
            now_ms,
            one.producer_id,
            epoch,
            false,
            one.coordinator_epoch.max(0),
        );
        marker.assign(offset, 0);
        marker
    });
    let mut batches = Vec::from_iter(markers);
    let next = (batches.last()).map_or(gap.start, |last| last.header().last_offset() + 1);
    let count = i32::try_from(gap.end - next).map_or(EMPTY_OFFSETS_MAX, |all| all.min(EMPTY_OFFSETS_MAX));
    if count > 0 {
        let mut empty = BatchBuilder::new(Compression::None);
        empty.at(next, 0).last_offset_delta(count - 1);
        batches.push(empty.finish());
    }
    (batches, next + i64::from(count) >= gap.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each batch as its first offset, its last one, and its producer. Producers 7 and 9 have open transactions.
    fn filled(gap: Range<i64>) -> (Vec<(i64, i64, i64)>, bool) {
        let producers =
            [(7, 3), (8, -1), (9, 4)].map(|(producer_id, current_txn_start_offset)| ProducerState {
                producer_id,
                current_txn_start_offset,
                ..ProducerState::default()
            });
        let (batches, is_whole) = fill_gap(gap, &producers, 0);
        let spans = (batches.iter().map(Batch::header))
            .map(|one| (one.base_offset, one.last_offset(), one.producer_id));
        (spans.collect(), is_whole)
    }

    #[test]
    fn a_gap_aborts_the_open_transactions_and_has_no_records() {
        assert_eq!(
            filled(10..20),
            (vec![(10, 10, 7), (11, 11, 9), (12, 19, -1)], true)
        );
        assert_eq!(filled(10..11), (vec![(10, 10, 7)], true));
        assert_eq!(filled(10..10), (Vec::new(), true));
        let (huge, is_whole) = filled(0..1 << 40);
        assert_eq!((huge[2], is_whole), ((2, (1 << 30) + 1, -1), false));
    }
}
