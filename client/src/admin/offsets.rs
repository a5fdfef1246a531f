//! Looking up offsets: the first, the next, and the first since a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{Admin, by_topic};
use crate::Error;
use crate::step::CallFuture;

/// How long [`Admin::available_offsets`] waits for a new or moved leader, and the pause between two tries.
const NEW_LEADER_TIME: Duration = Duration::from_secs(3);
const NEW_LEADER_PAUSE: Duration = Duration::from_millis(100);

/// Which offset to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeSpec {
    /// The first existing offset.
    Earliest,
    /// The offset of the next record.
    Latest,
    /// The first record with this timestamp or a later one, in milliseconds since 1970.
    Since(i64),
}

impl TimeSpec {
    /// The first offset on the leader's disk (KIP-405).
    pub const EARLIEST_LOCAL: TimeSpec = TimeSpec::Since(-4);

    /// The last offset in the tier, if there is one (KIP-1005).
    pub const LATEST_TIERED: TimeSpec = TimeSpec::Since(-5);

    /// The value in ListOffsets.
    fn timestamp(self) -> i64 {
        match self {
            TimeSpec::Latest => -1,
            TimeSpec::Earliest => -2,
            TimeSpec::Since(ms) => ms,
        }
    }
}

/// The result of ListOffsets for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedOffset {
    /// `None` if no record has this timestamp or a later one.
    pub offset: Option<i64>,
    /// The record's timestamp, -1 when no single record was looked up.
    pub timestamp_ms: i64,
}

/// The position to reset a group's offsets to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetTarget {
    /// The first offset, the end, or the first record since a time; the end if there is no such record.
    Time(TimeSpec),
    /// This offset, or the nearest one that exists.
    Offset(i64),
}

impl Admin {
    /// The offset of a target in each partition: always an existing one, or the end.
    ///
    /// # Errors
    /// Those of [`Admin::offsets`].
    pub async fn targets(
        &self,
        topic_partitions: &BTreeSet<TopicPartition>,
        target: OffsetTarget,
    ) -> Result<BTreeMap<TopicPartition, i64>, Error> {
        let look_up = async |spec| {
            let requested = topic_partitions
                .iter()
                .map(|topic_partition| (topic_partition.clone(), spec))
                .collect();
            self.offsets(&requested).await
        };
        let starts = look_up(TimeSpec::Earliest).await?;
        let ends = look_up(TimeSpec::Latest).await?;
        let since = match target {
            OffsetTarget::Time(spec @ TimeSpec::Since(_)) => look_up(spec).await?,
            _ => BTreeMap::new(),
        };
        let offset = |found: &BTreeMap<TopicPartition, ListedOffset>, topic_partition: &TopicPartition| {
            found.get(topic_partition)?.offset
        };
        let move_to = |topic_partition: &TopicPartition| {
            let (start, end) = (offset(&starts, topic_partition)?, offset(&ends, topic_partition)?);
            let offset = match target {
                OffsetTarget::Offset(requested) => requested.max(start).min(end),
                OffsetTarget::Time(TimeSpec::Earliest) => start,
                OffsetTarget::Time(TimeSpec::Latest) => end,
                OffsetTarget::Time(TimeSpec::Since(_)) => offset(&since, topic_partition).unwrap_or(end),
            };
            Some((topic_partition.clone(), offset))
        };
        Ok(topic_partitions.iter().filter_map(move_to).collect())
    }

    /// Filters out partitions that no longer exist. Groups keep offsets for deleted topics.
    ///
    /// # Errors
    /// Those of `Cluster::call`.
    pub fn still_there(
        &self,
        topic_partitions: BTreeSet<TopicPartition>,
    ) -> CallFuture<'_, BTreeSet<TopicPartition>> {
        Box::pin(async move {
            let topics: BTreeSet<Str> = topic_partitions.iter().map(|(topic, _)| topic.clone()).collect();
            if topics.is_empty() {
                return Ok(topic_partitions);
            }
            let topics: Vec<Str> = topics.into_iter().collect();
            let metadata = self.cluster.refresh(Some(&topics), false).await?;
            let is_there = |(topic, partition): &TopicPartition| {
                let topic = metadata.topics.get(topic);
                topic.is_some_and(|topic| topic.partitions.contains_key(partition))
            };
            Ok(topic_partitions.into_iter().filter(is_there).collect())
        })
    }

    /// Like [`Admin::offsets`], but leaves out a partition that has no leader in the present metadata, whose leader does
    /// not respond within the time limit, or that keeps returning an error. All leaders are asked at once.
    pub async fn available_offsets(
        &self,
        mut missing: BTreeSet<TopicPartition>,
        spec: TimeSpec,
        time_limit: Duration,
    ) -> BTreeMap<TopicPartition, ListedOffset> {
        let last_try = Instant::now() + NEW_LEADER_TIME;
        let mut found = BTreeMap::new();
        loop {
            let metadata = self.cluster.metadata();
            let mut by_leader: BTreeMap<i32, Vec<_>> = BTreeMap::new();
            for (topic, partition_index) in std::mem::take(&mut missing) {
                if let Some(leader) = metadata.leader(&topic, partition_index) {
                    let partition = ListOffsetsPartition {
                        partition_index,
                        timestamp: spec.timestamp(),
                        ..Default::default()
                    };
                    by_leader.entry(leader).or_default().push((topic, partition));
                }
            }
            let mut requests = JoinSet::new();
            for (leader, partitions) in by_leader {
                let cluster = self.cluster.clone();
                let request = list_offsets_request(partitions);
                requests.spawn(async move { cluster.call_within(leader, &request, time_limit).await });
            }
            let mut moved_topics = BTreeSet::new();
            while let Some(response) = requests.join_next().await {
                let Ok(Ok(response)) = response else { continue };
                for topic in response.topics {
                    for partition in topic.partitions {
                        let key = (topic.name.clone(), partition.partition_index);
                        if partition.error_code.is_none() {
                            let offset = (partition.offset >= 0).then_some(partition.offset);
                            let timestamp_ms = partition.timestamp;
                            found.insert(key, ListedOffset { offset, timestamp_ms });
                        } else if partition.error_code.retriable() {
                            moved_topics.insert(topic.name.clone());
                            missing.insert(key);
                        }
                    }
                }
            }
            if missing.is_empty() || Instant::now() >= last_try {
                return found;
            }
            sleep(NEW_LEADER_PAUSE).await;
            let moved_topics = Vec::from_iter(moved_topics);
            if self.cluster.refresh(Some(&moved_topics), false).await.is_err() {
                return found;
            }
        }
    }

    /// Looks up offsets, each at the leader of its partition.
    ///
    /// # Errors
    /// [`Error::NoTopic`], [`Error::NoPartition`], [`Error::Refused`], those of `Cluster::call`.
    pub fn offsets<'a>(
        &'a self,
        requested: &'a BTreeMap<TopicPartition, TimeSpec>,
    ) -> CallFuture<'a, BTreeMap<TopicPartition, ListedOffset>> {
        self.list_offsets(requested, false)
    }

    /// Like [`Admin::offsets`]. With `read_committed`, a partition ends where its oldest open transaction begins.
    pub fn list_offsets<'a>(
        &'a self,
        requested: &'a BTreeMap<TopicPartition, TimeSpec>,
        read_committed: bool,
    ) -> CallFuture<'a, BTreeMap<TopicPartition, ListedOffset>> {
        Box::pin(async move {
            let ask = || async {
                let mut by_leader: BTreeMap<i32, Vec<_>> = BTreeMap::new();
                for ((topic, partition), spec) in requested {
                    let leader = self.cluster.leader(topic, *partition).await?;
                    let partition = ListOffsetsPartition {
                        partition_index: *partition,
                        timestamp: spec.timestamp(),
                        ..Default::default()
                    };
                    by_leader
                        .entry(leader)
                        .or_default()
                        .push((topic.clone(), partition));
                }
                let mut found = BTreeMap::new();
                for (leader, partitions) in by_leader {
                    let request = ListOffsetsRequest {
                        isolation_level: i8::from(read_committed),
                        ..list_offsets_request(partitions)
                    };
                    let response = self.cluster.call(leader, &request).await?;
                    for topic in response.topics {
                        for partition in topic.partitions {
                            let key = (topic.name.clone(), partition.partition_index);
                            let what = || format!("looking up offsets of {}-{}", key.0, key.1);
                            self.check_leader(&topic.name, Error::check(what, partition.error_code, None))
                                .await?;
                            let offset = (partition.offset >= 0).then_some(partition.offset);
                            let timestamp_ms = partition.timestamp;
                            found.insert(key, ListedOffset { offset, timestamp_ms });
                        }
                    }
                }
                Ok(found)
            };
            self.cluster.retrying(ask).await
        })
    }
}

fn list_offsets_request(partitions: Vec<(Str, ListOffsetsPartition)>) -> ListOffsetsRequest {
    let topics = by_topic(partitions).into_iter();
    ListOffsetsRequest {
        replica_id: -1,
        topics: topics
            .map(|(name, partitions)| ListOffsetsTopic { name, partitions })
            .collect(),
        timeout_ms: 30_000,
        ..Default::default()
    }
}
