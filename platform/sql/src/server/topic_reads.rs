//! Reads that a consumer alone does not offer: the ends of committed records, ranges of offsets, and the headers of batches.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::time::Duration;

use klamm_client::consumer::{ConsumedRecord, StartPosition};
use klamm_client::{Cluster, Error};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::record::{BatchHeader, Batches};
use klamm_protocol::{ErrorCode, Str};

use super::partition_group;

/// As much as a query's consumer fetches of one partition.
const FETCH_BYTES: i32 = 512 << 10;

/// A Fetch that returns only transaction markers does not end a poll.
const POLL_TIMEOUT: Duration = Duration::from_millis(10);

/// The last stable offsets of a topic's first partitions. The high watermarks would make a reader wait for open transactions.
pub(crate) async fn stable_ends(
    cluster: &Cluster,
    topic: &Str,
    partitions: i32,
) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    cluster
        .retrying(|| try_stable_ends(cluster, topic, partitions))
        .await
}

async fn try_stable_ends(
    cluster: &Cluster,
    topic: &Str,
    partitions: i32,
) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    let mut by_leader: BTreeMap<i32, Vec<_>> = BTreeMap::new();
    for partition_index in 0..partitions {
        let latest = ListOffsetsPartition {
            partition_index,
            timestamp: -1,
            ..Default::default()
        };
        by_leader
            .entry(cluster.leader(topic, partition_index).await?)
            .or_default()
            .push(latest);
    }
    let mut ends = BTreeMap::new();
    for (leader, partitions) in by_leader {
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: 1,
            topics: vec![ListOffsetsTopic {
                name: topic.clone(),
                partitions,
            }],
            timeout_ms: 30_000,
        };
        for found in cluster
            .call(leader, &request)
            .await?
            .topics
            .into_iter()
            .flat_map(|topic| topic.partitions)
        {
            if let Err(error) = Error::check(
                || format!("looking up the end of {topic}"),
                found.error_code,
                None,
            ) {
                cluster.refresh(Some(std::slice::from_ref(topic)), false).await?;
                return Err(error);
            }
            ends.insert((topic.clone(), found.partition_index), found.offset);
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
