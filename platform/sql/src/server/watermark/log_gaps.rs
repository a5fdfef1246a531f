//! [`GapFinder`]: notices that a table's topic has lost rows before a task has read them.
//!
//! A consumer sees missing offsets, but cannot tell compaction from transaction markers and aborted records. So the
//! finder fetches such a range again, and looks at its batches. It does so only in a backlog, as new records are not
//! compacted yet.

use std::collections::BTreeMap;

use klamm_client::admin::TimeSpec;
use klamm_client::consumer::{ConsumedRecord, Consumer};
use klamm_client::{Admin, Cluster, Error};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::record::BatchHeader;
use klamm_support::clock::unix_ms;

use crate::engine::{GoneVersions, Topology};
use crate::server::topic_reads::batch_headers;

/// The record with the greatest timestamp (KIP-734).
const MAX_TIMESTAMP: TimeSpec = TimeSpec::Since(-3);

pub(crate) struct GapFinder {
    table_topics: Vec<Str>,
    partitions: BTreeMap<TopicPartition, TableReader>,
}

/// What the finder knows about the reading of one partition.
struct TableReader {
    /// The next offset after the last poll.
    position: i64,
    /// Whether that poll has left records unread.
    has_backlog: bool,
    /// Whether it has found a gap in this backlog.
    has_gap: bool,
    /// The time of the first record of this run, unless the run began at the first offset.
    resumed_ms: Option<i64>,
    awaits_resumption: bool,
}

impl GapFinder {
    /// A finder for a consumer that resumes at these offsets, and reads its other partitions from their beginning.
    pub(crate) fn new(topology: &Topology, offsets: BTreeMap<TopicPartition, i64>) -> GapFinder {
        let tables = topology.inputs.iter().filter(|input| input.is_table);
        let table_topics = tables.filter_map(|input| Some(input.from.source()?.topic.as_str().into()));
        let table_topics: Vec<Str> = table_topics.collect();
        let resumed = offsets
            .into_iter()
            .filter(|((topic, _), _)| table_topics.contains(topic));
        let partitions = resumed.map(|(topic_partition, offset)| (topic_partition, TableReader::new(offset)));
        GapFinder {
            partitions: partitions.collect(),
            table_topics,
        }
    }

    /// Checks the records of a poll. Returns the partitions that have lost rows.
    pub(crate) async fn check(
        &mut self,
        records: &[ConsumedRecord],
        consumer: &mut Consumer,
        cluster: &Cluster,
    ) -> Vec<(TopicPartition, GoneVersions)> {
        let mut found = Vec::new();
        if self.table_topics.is_empty() {
            return found;
        }
        for (topic_partition, position) in consumer.positions() {
            let (topic, partition) = &topic_partition;
            let lag = consumer.lag(&topic_partition);
            let Some(lag) = lag.filter(|_| self.table_topics.contains(topic)) else {
                continue;
            };
            let reader = self.partitions.entry(topic_partition.clone());
            let reader = reader.or_insert_with(|| TableReader::new(0));
            let from = std::mem::replace(&mut reader.position, position);
            let had_backlog = std::mem::replace(&mut reader.has_backlog, lag > 0);
            reader.has_gap &= had_backlog;
            if !had_backlog || reader.has_gap || position <= from {
                continue;
            }
            let is_own = |record: &&ConsumedRecord| record.partition == *partition && record.topic == *topic;
            if reader.awaits_resumption {
                reader.resumed_ms = records.iter().find(is_own).map(|record| record.timestamp_ms);
                reader.awaits_resumption = reader.resumed_ms.is_none();
            }
            if i64::try_from(records.iter().filter(is_own).count()) == Ok(position - from) {
                continue;
            }
            match lacks_records(cluster, &topic_partition, from).await {
                Ok(lacks_records) => reader.has_gap = lacks_records,
                Err(error) => tracing::debug!("cannot check {topic}-{partition} for compaction: {error}"),
            }
            if reader.has_gap {
                let gone = GoneVersions {
                    until_ms: newest_ms(cluster, &topic_partition).await,
                    resumed_ms: reader.resumed_ms,
                };
                found.push((topic_partition, gone));
            }
        }
        found
    }
}

impl TableReader {
    fn new(position: i64) -> TableReader {
        TableReader {
            position,
            has_backlog: true,
            has_gap: false,
            resumed_ms: None,
            awaits_resumption: position > 0,
        }
    }
}

/// Whether the log has lost records at this offset, or in the batches after it.
async fn lacks_records(
    cluster: &Cluster,
    topic_partition: &TopicPartition,
    offset: i64,
) -> Result<bool, Error> {
    let headers = batch_headers(cluster, topic_partition, offset).await?;
    Ok(headers.is_none_or(|headers| has_gap(offset, headers.into_iter())))
}

/// Whether these batches lack a record at this offset or a later one.
fn has_gap(mut offset: i64, mut batches: impl Iterator<Item = BatchHeader>) -> bool {
    batches.any(|batch| {
        let expected = std::mem::replace(&mut offset, batch.last_offset() + 1);
        batch.base_offset > expected || !batch.is_control() && batch.record_count <= batch.last_offset_delta
    })
}

/// The greatest timestamp in a partition; the present time if its broker does not tell.
async fn newest_ms(cluster: &Cluster, topic_partition: &TopicPartition) -> i64 {
    let requested = BTreeMap::from([(topic_partition.clone(), MAX_TIMESTAMP)]);
    let admin = Admin::new(cluster.clone());
    let listed = admin.offsets(&requested).await.unwrap_or_default();
    let newest_ms = listed.get(topic_partition).map(|listed| listed.timestamp_ms);
    newest_ms
        .filter(|ms| (0..unix_ms()).contains(ms))
        .unwrap_or_else(unix_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_batches_and_thinned_ones_are_gaps() {
        let mut bytes = [0; BatchHeader::SIZE];
        bytes[11] = 49;
        bytes[16] = 2;
        let batch = |base_offset, record_count| BatchHeader {
            base_offset,
            last_offset_delta: 9,
            record_count,
            ..BatchHeader::decode(&bytes).unwrap()
        };
        assert!(!has_gap(5, [batch(0, 10), batch(10, 10)].into_iter()));
        assert!(has_gap(5, [batch(0, 10), batch(10, 9)].into_iter()));
        assert!(has_gap(5, [batch(0, 10), batch(11, 10)].into_iter()));
        assert!(has_gap(5, [batch(10, 10)].into_iter()));
    }
}
