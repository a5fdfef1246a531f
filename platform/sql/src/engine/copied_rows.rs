//! Keeps the order of a stream's rows known when a query only filters or copies them.
//!
//! Such a query has a task for each source partition, and all tasks write to all partitions of its result. One task may be
//! days ahead of another, so the result's offsets order only the rows that share a source partition. A row that changes
//! its partition therefore gets a header with the number of the one that it came from. SQL's readers remove it.

use bytes::Bytes;
use klamm_protocol::Str;

use super::event::{Headers, InputRecord};
use super::topology::Topology;

/// It is the record's last header, and its value is a decimal number.
const SOURCE_PARTITION: &str = "klamm.source.partition";

/// More partitions than a query can read.
const PARTITIONS_MAX: i32 = 1 << 15;

type Header = (Str, Option<Bytes>);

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

/// The headers that a record's producer has given it.
pub(super) fn own_headers(record: &InputRecord) -> Headers {
    match record.headers.split_last() {
        Some(((name, _), own)) if **name == *SOURCE_PARTITION => own.into(),
        _ => record.headers.clone(),
    }
}

/// Places the rows of a query that copies a stream.
pub(crate) struct StreamCopy {
    /// The partition count of the result, if rows without a key can keep their partitions and still fill all of them.
    keyless_partitions: Option<i32>,
    /// The last source partition, with its header.
    last: Option<(i32, Header)>,
    headers: Vec<Header>,
}

impl StreamCopy {
    /// `None` unless the query is a copy, and its source may have rows of several partitions.
    pub(crate) fn of(topology: &Topology, source_partitions: i32, partitions: i32) -> Option<StreamCopy> {
        let source = topology.inputs.first()?.from.source()?;
        (topology.copies_stream() && (source_partitions > 1 || source.query.is_some())).then(|| StreamCopy {
            keyless_partitions: (partitions <= source_partitions).then_some(partitions),
            last: None,
            headers: Vec::new(),
        })
    }

    /// The partition for a row without a key, which was read from this one.
    pub(crate) fn keyless_partition(&self, read_from: i32) -> Option<i32> {
        self.keyless_partitions.map(|count| read_from % count)
    }

    /// The headers of a row that stems from the partition `source`, and goes to `target`.
    pub(crate) fn headers<'a>(
        &'a mut self,
        own: &'a [Header],
        source: i32,
        target: Option<i32>,
    ) -> &'a [Header] {
        if target == Some(source) {
            return own;
        }
        self.last.take_if(|(last, _)| *last != source);
        let header = || {
            (
                Str::from_static(SOURCE_PARTITION),
                Some(source.to_string().into()),
            )
        };
        let (_, header) = self.last.get_or_insert_with(|| (source, header()));
        if own.is_empty() {
            return std::slice::from_ref(header);
        }
        self.headers.clear();
        self.headers.extend(own.iter().chain([&*header]).cloned());
        &self.headers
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
