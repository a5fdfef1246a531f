//! [`MarkerCache`]: the offsets that end transactions. They are not records, but Kafka's protocol counts them as such.
//!
//! Only the log shows a marker. So the console checks the last batch of a partition, and reads on only where that
//! belongs to a transaction. It caches the result, because the brokers count each read as a consumer's traffic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::Cluster;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use klamm_protocol::record::Batches;
use klamm_protocol::{ErrorCode, Str, Uuid};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::merge::Range;

/// How many offsets before a partition's end are searched.
const WINDOW: i64 = 10_000;

/// Enough bytes for a marker, and for little else.
const PROBE_BYTES: i32 = 128;

/// One response of the API sends each broker this many Fetches of this many bytes, within this time. The next response
/// goes on from there.
const ROUNDS: usize = 4;
const FETCH_BYTES: i32 = 1 << 20;
const READ_TIME_LIMIT: Duration = Duration::from_secs(3);

/// The cache is cleared when it exceeds this many partitions or markers.
const PARTITIONS_MAX: usize = 20_000;
const MARKERS_MAX: usize = 500_000;

/// The markers found so far; clones share them.
#[derive(Clone, Default)]
pub(crate) struct MarkerCache(Arc<Mutex<MarkersByPartition>>);

type MarkersByPartition = BTreeMap<TopicPartition, PartitionMarkers>;

#[derive(Default)]
struct PartitionMarkers {
    /// A topic of the same name may follow a deleted one.
    topic_id: Uuid,
    /// The end offset when the last batch was checked.
    probed: i64,
    has_transactions: bool,
    /// The offsets that were read.
    read: Range,
    /// The markers among them, ascending.
    markers: Vec<i64>,
}

/// The markers of some partitions.
pub(crate) struct MarkerOffsets(BTreeMap<TopicPartition, Vec<i64>>);

impl MarkerOffsets {
    /// The number of offsets in a range, without the markers.
    pub(crate) fn records(&self, topic_partition: &TopicPartition, (from, to): Range) -> i64 {
        let markers = self.0.get(topic_partition).map_or(&[][..], Vec::as_slice);
        let before = |end: i64| i64::try_from(markers.partition_point(|at| *at < end)).unwrap_or(0);
        (to - from - (before(to) - before(from))).max(0)
    }
}

impl MarkerCache {
    /// The markers in ranges that reach to the ends of their partitions, as far as the visitor may read them.
    pub(crate) async fn within(
        &self,
        cluster: &Cluster,
        ranges: &BTreeMap<TopicPartition, Range>,
    ) -> MarkerOffsets {
        let mut cache = self.0.lock().await;
        let markers: usize = cache.values().map(|entry| entry.markers.len()).sum();
        if cache.len() > PARTITIONS_MAX || markers > MARKERS_MAX {
            cache.clear();
        }
        let metadata = cluster.metadata();
        let mut ends = BTreeMap::new();
        for (topic_partition, &(from, end)) in ranges {
            let Some(topic) = metadata.topics.get(&topic_partition.0).filter(|_| from < end) else {
                continue;
            };
            let entry = cache
                .entry((topic_partition.0.detached(), topic_partition.1))
                .or_default();
            entry.cover(topic.id, (from, end));
            ends.insert(topic_partition.clone(), end);
        }
        // What was read before the time ran out still counts.
        let _ = timeout(READ_TIME_LIMIT, read_markers(cluster, &mut cache, &ends)).await;
        let markers = |topic_partition: TopicPartition| {
            let markers = cache.get(&topic_partition)?.markers.clone();
            Some((topic_partition, markers))
        };
        MarkerOffsets(ends.into_keys().filter_map(markers).collect())
    }
}

impl PartitionMarkers {
    /// Prepares to read this range, and forgets what is outside the window or does not join the range.
    fn cover(&mut self, topic_id: Uuid, (from, end): Range) {
        if self.topic_id != topic_id {
            *self = PartitionMarkers {
                topic_id,
                ..PartitionMarkers::default()
            };
        }
        let first = end - WINDOW;
        let from = from.max(first);
        if !(self.read.0..=self.read.1).contains(&from) {
            self.read = (from, from);
            self.markers.clear();
        }
        self.read.0 = self.read.0.max(first);
        self.markers.retain(|at| *at >= first);
    }

    fn take(&mut self, data: PartitionData) {
        self.read.1 = self.read.1.max(data.log_start_offset);
        for batch in Batches::new(data.records.unwrap_or_default().to_bytes()).flatten() {
            let last = batch.header().last_offset();
            if batch.header().is_control() && last >= self.read.1 {
                self.markers.push(last);
            }
            self.read.1 = self.read.1.max(last.saturating_add(1));
        }
    }
}

async fn read_markers(
    cluster: &Cluster,
    cache: &mut MarkersByPartition,
    ends: &BTreeMap<TopicPartition, i64>,
) {
    let last = |entry: &PartitionMarkers, end: i64| {
        (!entry.has_transactions && entry.probed != end).then_some(end - 1)
    };
    for (topic_partition, data) in fetch(cluster, starts(cache, ends, last), PROBE_BYTES).await {
        if let (Some(entry), Some(end)) = (cache.get_mut(&topic_partition), ends.get(&topic_partition)) {
            let mut batches = Batches::new(data.records.unwrap_or_default().to_bytes()).flatten();
            entry.has_transactions = batches.any(|batch| batch.header().is_transactional());
            entry.probed = *end;
        }
    }
    let unread = |entry: &PartitionMarkers, end: i64| {
        (entry.has_transactions && entry.read.1 < end).then_some(entry.read.1)
    };
    for _ in 0..ROUNDS {
        for (topic_partition, data) in fetch(cluster, starts(cache, ends, unread), FETCH_BYTES).await {
            if let Some(entry) = cache.get_mut(&topic_partition) {
                entry.take(data);
            }
        }
    }
}

/// The offsets to fetch from.
fn starts(
    cache: &MarkersByPartition,
    ends: &BTreeMap<TopicPartition, i64>,
    start: fn(&PartitionMarkers, i64) -> Option<i64>,
) -> Vec<(TopicPartition, i64)> {
    let each = ends.iter().filter_map(|(topic_partition, end)| {
        Some((topic_partition.clone(), start(cache.get(topic_partition)?, *end)?))
    });
    each.collect()
}

/// Sends one Fetch to each leader. Partitions with errors are left out.
async fn fetch(
    cluster: &Cluster,
    starts: Vec<(TopicPartition, i64)>,
    partition_max_bytes: i32,
) -> Vec<(TopicPartition, PartitionData)> {
    let metadata = cluster.metadata();
    let mut by_leader: BTreeMap<i32, BTreeMap<Str, Vec<FetchPartition>>> = BTreeMap::new();
    for ((topic, partition), fetch_offset) in starts {
        if let Some(leader) = metadata.leader(&topic, partition) {
            let partitions = by_leader.entry(leader).or_default().entry(topic).or_default();
            partitions.push(FetchPartition {
                partition,
                fetch_offset,
                partition_max_bytes,
                ..FetchPartition::default()
            });
        }
    }
    let mut found = Vec::new();
    for (leader, topics) in by_leader {
        let topics = topics.into_iter().map(|(topic, partitions)| FetchTopic {
            topic,
            partitions,
            ..FetchTopic::default()
        });
        let request = FetchRequest {
            max_wait_ms: 0,
            min_bytes: 0,
            max_bytes: FETCH_BYTES,
            topics: topics.collect(),
            ..FetchRequest::default()
        };
        let Ok(response) = cluster.call(leader, &request).await else {
            continue;
        };
        for topic in response.responses {
            for data in topic.partitions {
                if data.error_code.is_none() || data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
                    found.push(((topic.topic.clone(), data.partition_index), data));
                }
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_count_only_inside_the_range() {
        let topic_partition = (Str::from("t"), 0);
        let marked = MarkerOffsets(BTreeMap::from([(topic_partition.clone(), vec![2, 5])]));
        let records =
            [(0, 6), (2, 6), (3, 5), (5, 6), (9, 6)].map(|range| marked.records(&topic_partition, range));
        assert_eq!(records, [4, 2, 2, 0, 0]);
    }

    #[test]
    fn what_was_read_is_kept_while_it_joins_the_range() {
        let mut entry = PartitionMarkers {
            read: (4, 8),
            markers: vec![5, 7],
            ..PartitionMarkers::default()
        };
        entry.cover(Uuid::default(), (6, 9));
        assert_eq!((entry.read, &entry.markers[..]), ((4, 8), &[5, 7][..]));
        entry.cover(Uuid::default(), (0, WINDOW + 6));
        assert_eq!((entry.read, &entry.markers[..]), ((6, 8), &[7][..]));
        entry.cover(Uuid::default(), (0, WINDOW + 20));
        assert_eq!((entry.read, entry.markers.len()), ((20, 20), 0));
    }
}
