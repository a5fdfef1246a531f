//! Reads when the records at many offsets were written, with few and small Fetches.
//!
//! A broker returns only whole batches, and their sizes are unknown. So an offset is first requested with a small limit,
//! among many others. If its batch does not fit, it gets a larger limit, and finally a Fetch of its own. [`TimeSearch`]
//! decides this without sockets or clocks, and [`record_times`] sends its requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData,
};
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::record::{Batch, Batches};
use klamm_protocol::{ErrorCode, Str};
use tokio::time::{Instant, timeout_at};

use crate::{Cluster, Error};

/// The byte limits with which an offset is requested, one after the other.
const PARTITION_BYTES: [i32; 3] = [1 << 10, 16 << 10, 128 << 10];

/// The sum of those limits in one Fetch.
const FETCH_BYTES: i32 = 1 << 20;

/// The offsets in the first Fetch, and in later ones. Each may cost the leader a disk read, which goes on after the time
/// limit. So Fetches grow only while the leader responds quickly.
const OFFSETS_FIRST: usize = 8;
const OFFSETS_MAX: usize = 256;

/// The byte limit of a search applies only once it has this many results, so that large batches do not stall it.
const RESULTS_MIN: usize = 20;

/// How much of a batch is inflated to find a record in it. Beyond that, the batch's timestamp stands in.
const INFLATE_BYTES_MAX: usize = 16 << 20;

/// ListOffsets: the first offset.
const EARLIEST: i64 = -2;

/// An offset in a partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// The topic and the partition.
    pub topic_partition: TopicPartition,
    /// The offset, which may be below the partition's first record.
    pub offset: i64,
}

impl LogPosition {
    /// This offset in this partition.
    pub fn new(topic_partition: TopicPartition, offset: i64) -> LogPosition {
        LogPosition {
            topic_partition,
            offset,
        }
    }
}

/// When the first record at or after an offset was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordTime {
    /// Its timestamp, in milliseconds since 1970.
    WrittenAt(i64),
    /// The record has no timestamp.
    NoTimestamp,
    /// Nothing but transaction markers follows, so far.
    NoRecord,
    /// The leader was asked, and has responded with an error or not in time.
    Failed,
}

/// What [`record_times`] may cost.
#[derive(Clone, Copy, Debug)]
pub struct ReadLimits {
    time: Duration,
    bytes: usize,
    inflates: bool,
}

impl ReadLimits {
    /// Finds the timestamp of the record itself, which may need its batch inflated.
    pub const fn for_records(time: Duration) -> ReadLimits {
        ReadLimits {
            time,
            bytes: usize::MAX,
            inflates: true,
        }
    }

    /// Takes the timestamp of the first record of the batch, and stops after about this many bytes.
    pub const fn for_batches(time: Duration, bytes: usize) -> ReadLimits {
        ReadLimits {
            time,
            bytes,
            inflates: false,
        }
    }
}

/// Reads the times at these positions from their leader, in their order. The result lacks the positions that were not
/// reached within the limits.
pub async fn record_times(
    cluster: &Cluster,
    leader: i32,
    positions: Vec<LogPosition>,
    limits: ReadLimits,
) -> BTreeMap<LogPosition, RecordTime> {
    let deadline = Instant::now() + limits.time;
    let mut search = TimeSearch::new(positions, limits);
    // An error or the deadline leaves the positions of the last request as failed.
    let _ = timeout_at(deadline, run_search(cluster, leader, &mut search)).await;
    search.into_times()
}

async fn run_search(cluster: &Cluster, leader: i32, search: &mut TimeSearch) -> Result<(), Error> {
    while let Some(request) = search.next_fetch() {
        let began = Instant::now();
        let response = cluster.call(leader, &request).await?;
        let out_of_range = search.on_fetched(response, began.elapsed());
        if !out_of_range.is_empty() {
            search.on_log_starts(&log_starts(cluster, leader, out_of_range).await?);
        }
    }
    Ok(())
}

/// The first offsets. A Fetch that is out of range does not tell them to a consumer.
async fn log_starts(
    cluster: &Cluster,
    leader: i32,
    topic_partitions: Vec<TopicPartition>,
) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    let mut topics: BTreeMap<Str, Vec<ListOffsetsPartition>> = BTreeMap::new();
    for (topic, partition_index) in topic_partitions {
        topics.entry(topic).or_default().push(ListOffsetsPartition {
            partition_index,
            timestamp: EARLIEST,
            ..Default::default()
        });
    }
    let topics = topics
        .into_iter()
        .map(|(name, partitions)| ListOffsetsTopic { name, partitions });
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: topics.collect(),
        ..Default::default()
    };
    let mut starts = BTreeMap::new();
    for topic in cluster.call(leader, &request).await?.topics {
        for partition in topic.partitions.iter().filter(|one| one.error_code.is_none()) {
            starts.insert((topic.name.clone(), partition.partition_index), partition.offset);
        }
    }
    Ok(starts)
}

/// The search for the times at one leader.
struct TimeSearch {
    limits: ReadLimits,
    /// By their rank.
    queued: BTreeMap<usize, TimeLookup>,
    /// Those of the last request, which can name a partition only once.
    requested: BTreeMap<TopicPartition, TimeLookup>,
    times: BTreeMap<LogPosition, RecordTime>,
    offsets_per_fetch: usize,
    fetched_bytes: usize,
}

struct TimeLookup {
    position: LogPosition,
    /// The index of the position in the caller's order.
    rank: usize,
    /// The position's offset, or a later one after markers and deleted records.
    fetch_offset: i64,
    /// How many of [`PARTITION_BYTES`] were too small.
    misses: usize,
}

impl TimeLookup {
    /// `None` if it needs a Fetch of its own.
    fn max_bytes(&self) -> Option<i32> {
        PARTITION_BYTES.get(self.misses).copied()
    }
}

impl TimeSearch {
    fn new(positions: Vec<LogPosition>, limits: ReadLimits) -> TimeSearch {
        let mut seen = BTreeSet::new();
        let mut queued = BTreeMap::new();
        for (rank, position) in positions.into_iter().enumerate() {
            if seen.insert(position.clone()) {
                let lookup = TimeLookup {
                    fetch_offset: position.offset,
                    position,
                    rank,
                    misses: 0,
                };
                queued.insert(rank, lookup);
            }
        }
        TimeSearch {
            limits,
            queued,
            requested: BTreeMap::new(),
            times: BTreeMap::new(),
            offsets_per_fetch: OFFSETS_FIRST,
            fetched_bytes: 0,
        }
    }

    /// `None` once all positions have a result, or the bytes are spent.
    fn next_fetch(&mut self) -> Option<FetchRequest> {
        self.fail_requested();
        if self.fetched_bytes >= self.limits.bytes && self.times.len() >= RESULTS_MIN {
            return None;
        }
        let is_alone = self.queued.first_key_value()?.1.max_bytes().is_none();
        let considered = if is_alone { 1 } else { 4 * self.offsets_per_fetch };
        let ranks: Vec<usize> = self.queued.keys().take(considered).copied().collect();
        let mut topics: BTreeMap<Str, Vec<FetchPartition>> = BTreeMap::new();
        let mut left_bytes = FETCH_BYTES;
        for rank in ranks {
            let lookup = &self.queued[&rank];
            // The first batch of a response comes whatever its size.
            let max_bytes = lookup.max_bytes().or(is_alone.then_some(1));
            let Some(max_bytes) = max_bytes.filter(|bytes| *bytes <= left_bytes) else {
                continue;
            };
            let topic_partition = lookup.position.topic_partition.clone();
            if self.requested.contains_key(&topic_partition) {
                continue;
            }
            left_bytes -= max_bytes;
            let (topic, partition) = topic_partition.clone();
            topics.entry(topic).or_default().push(FetchPartition {
                partition,
                fetch_offset: lookup.fetch_offset,
                partition_max_bytes: max_bytes,
                ..Default::default()
            });
            let lookup = self.queued.remove(&rank);
            self.requested
                .extend(lookup.map(|lookup| (topic_partition, lookup)));
            if self.requested.len() == self.offsets_per_fetch {
                break;
            }
        }
        let topics = topics.into_iter().map(|(topic, partitions)| FetchTopic {
            topic,
            partitions,
            ..Default::default()
        });
        // The last try waits, as the leader may have to download the batch from its bucket.
        let wait = if is_alone {
            self.limits.time / 4
        } else {
            Duration::ZERO
        };
        Some(FetchRequest {
            max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: i32::from(is_alone),
            max_bytes: 2 * FETCH_BYTES,
            topics: topics.collect(),
            ..Default::default()
        })
    }

    /// Takes a response. Returns the partitions for which [`TimeSearch::on_log_starts`] needs the first offsets.
    fn on_fetched(&mut self, response: FetchResponse, took: Duration) -> Vec<TopicPartition> {
        if took < self.limits.time / 8 && self.requested.len() == self.offsets_per_fetch {
            self.offsets_per_fetch = OFFSETS_MAX.min(4 * self.offsets_per_fetch);
        }
        let mut out_of_range = Vec::new();
        for topic in response.responses {
            for data in topic.partitions {
                let topic_partition = (topic.topic.clone(), data.partition_index);
                if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
                    out_of_range.push(topic_partition);
                } else if data.error_code.is_none()
                    && let Some(lookup) = self.requested.remove(&topic_partition)
                {
                    self.on_partition_fetched(lookup, data);
                }
            }
        }
        out_of_range
    }

    fn on_partition_fetched(&mut self, mut lookup: TimeLookup, data: PartitionData) {
        let records = data.records.unwrap_or_default().to_bytes();
        self.fetched_bytes += records.len();
        let requested_offset = lookup.fetch_offset;
        for batch in Batches::new(records).flatten() {
            if let Some(time) = first_record_time(&batch, lookup.fetch_offset, self.limits.inflates) {
                self.times.insert(lookup.position, time);
                return;
            }
            let end = batch.header().last_offset().saturating_add(1);
            lookup.fetch_offset = lookup.fetch_offset.max(end);
        }
        let is_empty = lookup.fetch_offset == requested_offset;
        if lookup.fetch_offset >= data.high_watermark {
            self.times.insert(lookup.position, RecordTime::NoRecord);
        } else if is_empty && lookup.max_bytes().is_none() {
            self.times.insert(lookup.position, RecordTime::Failed);
        } else {
            lookup.misses += usize::from(is_empty);
            self.queued.insert(lookup.rank, lookup);
        }
    }

    /// Continues the lookups whose records were deleted at the first record that is left.
    fn on_log_starts(&mut self, starts: &BTreeMap<TopicPartition, i64>) {
        for (topic_partition, &start) in starts {
            let is_deleted = |lookup: &TimeLookup| lookup.fetch_offset < start;
            if self.requested.get(topic_partition).is_some_and(is_deleted)
                && let Some(mut lookup) = self.requested.remove(topic_partition)
            {
                lookup.fetch_offset = start;
                self.queued.insert(lookup.rank, lookup);
            }
        }
    }

    fn fail_requested(&mut self) {
        for lookup in std::mem::take(&mut self.requested).into_values() {
            self.times.insert(lookup.position, RecordTime::Failed);
        }
    }

    fn into_times(mut self) -> BTreeMap<LogPosition, RecordTime> {
        self.fail_requested();
        self.times
    }
}

/// `None` if the batch has no record from this offset on.
fn first_record_time(batch: &Batch, offset: i64, inflates: bool) -> Option<RecordTime> {
    let header = batch.header();
    if header.is_control() || header.record_count <= 0 || header.last_offset() < offset {
        return None;
    }
    // Compaction may have put the delete horizon in place of the first timestamp (KIP-534).
    let lacks_first = header.attributes.is_log_append_time() || header.delete_horizon_ms().is_some();
    let mut written_ms = match lacks_first {
        true => header.max_timestamp_ms,
        false => header.base_timestamp_ms,
    };
    if inflates
        && (lacks_first || offset > header.base_offset)
        && let Ok(mut records) = batch.records_from(offset, INFLATE_BYTES_MAX)
        && let Ok(record) = records.next()?
    {
        written_ms = record.timestamp_ms;
    }
    Some(match written_ms {
        0.. => RecordTime::WrittenAt(written_ms),
        _ => RecordTime::NoTimestamp,
    })
}

#[cfg(test)]
mod tests {
    use klamm_protocol::Records;
    use klamm_protocol::messages::fetch::FetchableTopicResponse;
    use klamm_protocol::record::{BatchBuilder, Compression};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The first offset of each partition. It has one batch of two records, with the timestamps `partition` and one more.
    const LOG_START: i64 = 10;

    fn position(partition: i32, offset: i64) -> LogPosition {
        LogPosition::new(("t".into(), partition), offset)
    }

    fn batch(partition: i32, value_bytes: usize) -> Batch {
        let mut builder = BatchBuilder::new(Compression::None);
        let value = vec![0; value_bytes];
        builder.append(i64::from(partition), None, Some(value.as_slice()));
        builder.append(i64::from(partition) + 1, None, None);
        let mut batch = builder.finish();
        batch.assign(LOG_START, 0);
        batch
    }

    /// Responds like a leader, which exceeds a partition's limit only for the first batch.
    fn respond(request: &FetchRequest, value_bytes: usize) -> FetchResponse {
        let mut partitions = Vec::new();
        let mut is_first = true;
        for requested in &request.topics[0].partitions {
            let mut data = PartitionData {
                partition_index: requested.partition,
                high_watermark: LOG_START + 2,
                ..Default::default()
            };
            let batch = batch(requested.partition, value_bytes);
            let fits = is_first || batch.size() <= usize::try_from(requested.partition_max_bytes).unwrap();
            if !(LOG_START..=data.high_watermark).contains(&requested.fetch_offset) {
                data.error_code = ErrorCode::OFFSET_OUT_OF_RANGE;
            } else if fits && requested.fetch_offset < data.high_watermark {
                data.records = Some(Records::from(batch.to_bytes()));
                is_first = false;
            }
            partitions.push(data);
        }
        let topic = FetchableTopicResponse {
            topic: "t".into(),
            partitions,
            ..Default::default()
        };
        FetchResponse {
            responses: vec![topic],
            ..Default::default()
        }
    }

    /// Runs a search to its end. Returns the number of offsets in each Fetch.
    fn run(search: &mut TimeSearch, value_bytes: usize, took: Duration) -> Vec<usize> {
        let mut sizes = Vec::new();
        while let Some(request) = search.next_fetch() {
            sizes.push(request.topics[0].partitions.len());
            let out_of_range = search.on_fetched(respond(&request, value_bytes), took);
            search.on_log_starts(&out_of_range.into_iter().map(|key| (key, LOG_START)).collect());
        }
        sizes
    }

    fn search_in(partitions: i32, limits: ReadLimits) -> TimeSearch {
        let positions = (0..partitions).map(|partition| position(partition, LOG_START));
        TimeSearch::new(positions.collect(), limits)
    }

    #[test]
    fn many_offsets_take_few_fetches_unless_the_leader_is_slow() {
        let mut search = search_in(1_000, ReadLimits::for_records(SECOND));
        assert_eq!(
            run(&mut search, 10, Duration::ZERO),
            [8, 32, 128, 256, 256, 256, 64]
        );
        assert_eq!(search.times.len(), 1_000);
        let mut search = search_in(24, ReadLimits::for_records(SECOND));
        assert_eq!(run(&mut search, 10, SECOND / 4), [8, 8, 8]);
    }

    #[test]
    fn batches_of_any_size_are_found() {
        for value_bytes in [2_000, 20_000, 200_000] {
            let mut search = search_in(12, ReadLimits::for_records(SECOND));
            run(&mut search, value_bytes, Duration::ZERO);
            let expected = (0..12).map(RecordTime::WrittenAt);
            assert!(search.into_times().into_values().eq(expected), "{value_bytes}");
        }
    }

    #[test]
    fn the_byte_limit_leaves_out_the_last_positions() {
        let mut search = search_in(1_000, ReadLimits::for_batches(SECOND, 1));
        run(&mut search, 10, Duration::ZERO);
        let first = (0..40).map(|partition| position(partition, LOG_START));
        assert!(search.into_times().into_keys().eq(first));
    }

    #[test]
    fn offsets_before_inside_and_after_a_log_have_their_own_results() {
        let offsets = [0, LOG_START + 1, LOG_START + 2, LOG_START + 3];
        for (limits, inside_ms) in [
            (ReadLimits::for_records(SECOND), 8),
            (ReadLimits::for_batches(SECOND, 1 << 20), 7),
        ] {
            let mut search = TimeSearch::new(offsets.map(|offset| position(7, offset)).into(), limits);
            run(&mut search, 10, Duration::ZERO);
            let expected = [
                RecordTime::WrittenAt(7),
                RecordTime::WrittenAt(inside_ms),
                RecordTime::NoRecord,
                RecordTime::Failed,
            ];
            assert_eq!(Vec::from_iter(search.into_times().into_values()), expected);
        }
    }

    #[test]
    fn a_silent_leader_fails_only_the_offsets_that_it_was_asked_for() {
        let mut search = search_in(100, ReadLimits::for_records(SECOND));
        search.next_fetch().unwrap();
        let times = Vec::from_iter(search.into_times().into_values());
        assert_eq!(times, [RecordTime::Failed; OFFSETS_FIRST]);
    }
}
