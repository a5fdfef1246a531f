//! The lag of groups. [`GroupProgress`] has it in offsets. In seconds, it is the age of the first record that a group
//! has not processed. That record is read, so this works with Kafka too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_client::Cluster;
use klamm_client::record_times::{LogPosition, ReadLimits, RecordTime, record_times};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_support::clock::unix_ms;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

pub use crate::group_progress::{
    GroupProgress, LeaderTimeouts, PartitionProgress, group_progress, progress_in_topic, progress_of_groups,
};
pub use crate::lag_cause::{LagCause, lag_causes, name_transactions, unnamed_lag_causes};

/// A position that has failed gets a second try, as its leader may have changed.
const TRIES: usize = 2;

type PerPartition = BTreeMap<TopicPartition, i64>;

/// The age of the first record from each offset on, in seconds; 0 if only transaction markers follow. A partition is
/// left out if the user may not read it, if its leader does not respond before the timeout, which all partitions share,
/// or if the record has no timestamp.
pub async fn ages_s(cluster: &Cluster, offsets: PerPartition, time_limit: Duration) -> PerPartition {
    let positions = offsets
        .into_iter()
        .map(|(topic_partition, offset)| LogPosition::new(topic_partition, offset));
    let ages = ages_at_positions_s(cluster, positions.collect(), time_limit).await;
    ages.into_iter()
        .map(|(position, age_s)| (position.topic_partition, age_s))
        .collect()
}

/// Like [`ages_s`], for any number of offsets in a partition. All leaders are asked at once, each in the order of the
/// positions.
pub async fn ages_at_positions_s(
    cluster: &Cluster,
    mut missing: Vec<LogPosition>,
    time_limit: Duration,
) -> BTreeMap<LogPosition, i64> {
    let deadline = Instant::now() + time_limit;
    let mut times = BTreeMap::new();
    for _ in 0..TRIES {
        if missing.is_empty() || Instant::now() >= deadline {
            break;
        }
        times.append(&mut times_at_leaders(cluster, &missing, deadline).await);
        missing.retain(|position| matches!(times.get(position), None | Some(RecordTime::Failed)));
    }
    let now_ms = unix_ms();
    let ages = times.into_iter().filter_map(|(position, time)| match time {
        RecordTime::WrittenAt(written_ms) => Some((position, (now_ms - written_ms).max(0) / 1_000)),
        RecordTime::NoRecord => Some((position, 0)),
        RecordTime::NoTimestamp | RecordTime::Failed => None,
    });
    ages.collect()
}

async fn times_at_leaders(
    cluster: &Cluster,
    positions: &[LogPosition],
    deadline: Instant,
) -> BTreeMap<LogPosition, RecordTime> {
    let mut topics: BTreeSet<Str> = BTreeSet::new();
    for position in positions {
        topics.insert(position.topic_partition.0.clone());
    }
    let topics = Vec::from_iter(topics);
    // Without new metadata, the known leaders are asked.
    let _ = timeout_at(deadline, cluster.refresh(Some(&topics), false)).await;
    let metadata = cluster.metadata();
    let mut by_leader: BTreeMap<i32, Vec<LogPosition>> = BTreeMap::new();
    for position in positions {
        let (topic, partition) = &position.topic_partition;
        if let Some(leader) = metadata.leader(topic, *partition) {
            by_leader.entry(leader).or_default().push(position.clone());
        }
    }
    let limits = ReadLimits::for_records(deadline.saturating_duration_since(Instant::now()));
    let mut searches = JoinSet::new();
    for (leader, positions) in by_leader {
        let cluster = cluster.clone();
        searches.spawn(async move { record_times(&cluster, leader, positions, limits).await });
    }
    searches.join_all().await.into_iter().flatten().collect()
}
