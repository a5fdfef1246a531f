//! Reads that a consumer alone does not offer: the partitions of a topic and their offsets, ranges of offsets, and the headers of batches.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::time::{Duration, Instant};

use klamm_client::admin::TimeSpec;
use klamm_client::consumer::{ConsumedRecord, StartPosition};
use klamm_client::{Admin, Cluster, Error};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::record::{BatchHeader, Batches};
use klamm_protocol::{ErrorCode, Str};
use tokio::time::sleep;

use super::error::ServerError;
use super::partition_group;

/// As much as a query's consumer fetches of one partition.
const FETCH_BYTES: i32 = 512 << 10;

/// A Fetch that returns only transaction markers does not end a poll.
const POLL_TIMEOUT: Duration = Duration::from_millis(10);

/// The number of partitions and the id of a topic; `None` if it does not exist.
pub(crate) async fn find_topic(admin: &Admin, topic: &Str) -> Result<Option<(i32, String)>, Error> {
    match admin.topic(topic).await {
        Ok(found) => Ok(Some((
            i32::try_from(found.partitions.len()).unwrap_or(i32::MAX),
            found.id.to_string(),
        ))),
        Err(Error::NoTopic { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The number of partitions and the id of a topic that exists, though not every broker may know it yet.
pub(crate) async fn describe_topic(admin: &Admin, topic: &Str) -> Result<(i32, String), ServerError> {
    let deadline = Instant::now() + Duration::from_secs(5);
    loop {
        match find_topic(admin, topic).await? {
            Some(found) => return Ok(found),
            None if Instant::now() < deadline => sleep(Duration::from_millis(50)).await,
            None => return Err(Error::NoTopic { topic: topic.clone() }.into()),
        }
    }
}

/// An offset for each partition of a topic, except those that have no record as late as `spec` asks.
pub(crate) async fn offsets_of(
    admin: &Admin,
    topic: &Str,
    spec: TimeSpec,
) -> Result<BTreeMap<TopicPartition, i64>, ServerError> {
    let (partitions, _) = describe_topic(admin, topic).await?;
    let requested = (0..partitions).map(|partition| ((topic.clone(), partition), spec));
    let found = admin.offsets(&requested.collect()).await?.into_iter();
    Ok(found
        .filter_map(|(partition, found)| Some((partition, found.offset?)))
        .collect())
}

/// One of the ends of a partition. The value is Kafka's isolation level.
#[derive(Clone, Copy)]
pub(crate) enum LogEnd {
    HighWatermark = 0,
    LastStable = 1,
}

/// The last stable offsets of a topic's first partitions. The high watermarks would make a reader wait for open transactions.
pub(crate) async fn stable_ends(
    cluster: &Cluster,
    topic: &Str,
    partitions: i32,
) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    log_ends(cluster, &[(topic.clone(), partitions)], LogEnd::LastStable).await
}

/// The ends of the first partitions of topics, each given with their number.
pub(crate) async fn log_ends(
    cluster: &Cluster,
    topics: &[(Str, i32)],
    end: LogEnd,
) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    cluster.retrying(|| try_log_ends(cluster, topics, end)).await
}

async fn try_log_ends(
    cluster: &Cluster,
    topics: &[(Str, i32)],
    end: LogEnd,
) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    let mut by_leader: BTreeMap<i32, BTreeMap<Str, Vec<ListOffsetsPartition>>> = BTreeMap::new();
    for (topic, count) in topics {
        for partition_index in 0..*count {
            let leader = cluster.leader(topic, partition_index).await?;
            let partitions = by_leader
                .entry(leader)
                .or_default()
                .entry(topic.clone())
                .or_default();
            partitions.push(ListOffsetsPartition {
                partition_index,
                timestamp: -1,
                ..Default::default()
            });
        }
    }
    let mut ends = BTreeMap::new();
    for (leader, topics) in by_leader {
        let topics = topics
            .into_iter()
            .map(|(name, partitions)| ListOffsetsTopic { name, partitions });
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: end as i8,
            topics: topics.collect(),
            timeout_ms: 30_000,
        };
        for topic in cluster.call(leader, &request).await?.topics {
            for found in topic.partitions {
                let what = || format!("looking up offsets of {}-{}", topic.name, found.partition_index);
                if let Err(error) = Error::check(what, found.error_code, None) {
                    cluster
                        .refresh(Some(std::slice::from_ref(&topic.name)), false)
                        .await?;
                    return Err(error);
                }
                ends.insert((topic.name.clone(), found.partition_index), found.offset.max(0));
            }
        }
    }
    Ok(ends)
}

/// Visits the committed records in these ranges, and perhaps some after them. Waits for the transactions that are open in a range.
pub(crate) async fn read_ranges(
    cluster: &Cluster,
    mut ranges: BTreeMap<TopicPartition, Range<i64>>,
    mut visit: impl FnMut(ConsumedRecord) -> ControlFlow<()>,
) -> Result<(), Error> {
    ranges.retain(|_, range| !range.is_empty());
    let starts = ranges
        .iter()
        .map(|(partition, range)| (partition.clone(), StartPosition::Offset(range.start)));
    let mut consumer = partition_group::consumer(cluster, starts.collect());
    while !ranges.is_empty() {
        for record in consumer.poll(POLL_TIMEOUT).await? {
            if visit(record).is_break() {
                return Ok(());
            }
        }
        let positions = consumer.positions();
        ranges.retain(|partition, range| positions.get(partition).is_none_or(|next| *next < range.end));
    }
    Ok(())
}

/// The headers of the batch with this offset, and of some that follow it. `None` if the log does not reach back so far.
pub(crate) async fn batch_headers(
    cluster: &Cluster,
    (topic, partition): &TopicPartition,
    offset: i64,
) -> Result<Option<Vec<BatchHeader>>, Error> {
    let request = FetchRequest {
        max_bytes: FETCH_BYTES,
        topics: vec![FetchTopic {
            topic: topic.clone(),
            partitions: vec![FetchPartition {
                partition: *partition,
                fetch_offset: offset,
                partition_max_bytes: FETCH_BYTES,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = cluster
        .call(cluster.leader(topic, *partition).await?, &request)
        .await?;
    let Some(data) = response
        .responses
        .into_iter()
        .flat_map(|topic| topic.partitions)
        .next()
    else {
        return Ok(Some(Vec::new()));
    };
    if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
        return Ok(None);
    }
    if let Err(error) = Error::check(|| format!("fetching {topic}"), data.error_code, None) {
        cluster.refresh(Some(std::slice::from_ref(topic)), false).await?;
        return Err(error);
    }
    let batches = Batches::new(data.records.unwrap_or_default().parts().concat().into());
    Ok(Some(batches.flatten().map(|batch| *batch.header()).collect()))
}
