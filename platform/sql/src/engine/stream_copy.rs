//! [`StreamCopy`]: gives [copied rows](super::copied_rows) their partitions and their header.

use bytes::Bytes;
use klamm_protocol::Str;

use super::copied_rows::SOURCE_PARTITION;
use super::topology::Topology;

type Header = (Str, Option<Bytes>);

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
