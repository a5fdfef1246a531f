//! Keeps the order of a stream's rows known when a query only filters or copies them.
//!
//! Such a query has a task for each source partition, and all tasks write to all partitions of its result. One task may be
//! days ahead of another, so the result's offsets order only the rows that share a source partition. A row that changes
//! its partition therefore gets a header with the number of the one that it came from. SQL's readers remove it.

use super::event::{Headers, InputRecord};

/// It is the record's last header, and its value is a decimal number.
pub(super) const SOURCE_PARTITION: &str = "klamm.source.partition";

/// More partitions than a query can read.
const PARTITIONS_MAX: i32 = 1 << 15;

/// The source partition from which a query has copied a record; `None` if it has kept its partition's number.
pub(crate) fn copied_from(record: &InputRecord) -> Option<i32> {
    let (_, value) = record
        .headers
        .last()
        .filter(|(name, _)| **name == *SOURCE_PARTITION)?;
    str::from_utf8(value.as_ref()?).ok()?.parse().ok()
}

/// A number that is equal for the rows that have the order of their offsets. It is the partition's own, unless they are copied.
pub(crate) fn order_id(partition: i32, copied_from: Option<i32>) -> i32 {
    let source = match copied_from {
        None => 0,
        Some(source @ 0..PARTITIONS_MAX) => source + 1,
        // The copy of a copy has such a number as its source. Two copies with up to 181 partitions stay apart.
        Some(id) => {
            let path = id.rem_euclid(PARTITIONS_MAX) * 181 + id.div_euclid(PARTITIONS_MAX);
            PARTITIONS_MAX + 1 + path.rem_euclid(PARTITIONS_MAX - 1)
        }
    };
    partition.wrapping_add(source * PARTITIONS_MAX)
}

/// The partition that an [`order_id`] was made for.
pub(crate) fn partition_of(order_id: i64) -> i64 {
    order_id.rem_euclid(PARTITIONS_MAX.into())
}

/// The headers that a record's producer has given it.
pub(super) fn own_headers(record: &InputRecord) -> Headers {
    match record.headers.split_last() {
        Some(((name, _), own)) if **name == *SOURCE_PARTITION => own.into(),
        _ => record.headers.clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_copy_that_merges_the_partitions_of_a_copy_keeps_their_sources_apart() {
        let sources = || (0..100).map(Some).chain([None]);
        let first = (0..100).flat_map(|partition| sources().map(move |source| order_id(partition, source)));
        let second = BTreeSet::from_iter(first.map(|id| order_id(0, Some(id))));
        assert_eq!(second.len(), 100 * 101);
    }
}
