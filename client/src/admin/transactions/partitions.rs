//! The transactions that are open in partitions, from DescribeProducers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_protocol::ErrorCode;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::describe_producers::{
    DescribeProducersRequest, PartitionResponse, ProducerState, TopicRequest,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::status::{OpenPartition, UnseenSource};
use crate::admin::by_topic;
use crate::{Cluster, Error};

/// How long a broker may take for one response. All brokers are asked at once.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A response lists every producer of each partition, also the idempotent ones.
const PARTITIONS_PER_REQUEST: usize = 500;

/// How long to wait for a new or moved leader, and the pause between two tries.
const NEW_LEADER_TIME: Duration = Duration::from_secs(3);
const NEW_LEADER_PAUSE: Duration = Duration::from_millis(100);

/// Open transactions by producer id and partition.
pub(super) type OpenPartitions = BTreeMap<(i64, TopicPartition), OpenPartition>;

/// Asks the leaders of these partitions. The cluster's metadata must have their topics.
pub(super) async fn open_transactions(
    cluster: &Cluster,
    mut missing: BTreeSet<TopicPartition>,
    unseen: &mut Vec<UnseenSource>,
) -> OpenPartitions {
    let mut open = OpenPartitions::new();
    let mut last_try = None;
    loop {
        let mut failed = Vec::new();
        for (partition, result) in ask_leaders(cluster, missing).await {
            match result {
                Ok(producers) => open.extend(producers.iter().filter_map(|producer| {
                    Some((
                        (producer.producer_id, partition.clone()),
                        open_partition(producer)?,
                    ))
                })),
                Err(error) => failed.push((partition, error)),
            }
        }
        // A broker that cannot be reached is not waited for again.
        let may_retry = Instant::now() < *last_try.get_or_insert(Instant::now() + NEW_LEADER_TIME);
        let is_moving = |error: &Error| error.retriable() && !matches!(error, Error::Connection { .. });
        let moving = failed.extract_if(.., |(_, error)| may_retry && is_moving(error));
        missing = moving.map(|(partition, _)| partition).collect();
        unseen.extend(
            failed
                .iter()
                .map(|(partition, error)| unseen_partition(partition, error)),
        );
        if missing.is_empty() {
            return open;
        }
        sleep(NEW_LEADER_PAUSE).await;
        let topics = Vec::from_iter(by_topic(missing.iter().cloned()).into_keys());
        // After a failure, the known leaders are tried again.
        if let Ok(metadata) = cluster.refresh(Some(&topics), false).await {
            let is_deleted = |topic| {
                let topic = metadata.topics.get(&topic);
                topic.is_none_or(|topic| topic.error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
            };
            missing.retain(|(topic, _)| !is_deleted(topic.clone()));
        }
    }
}

type PartitionResult = (TopicPartition, Result<Vec<ProducerState>, Error>);

async fn ask_leaders(cluster: &Cluster, partitions: BTreeSet<TopicPartition>) -> Vec<PartitionResult> {
    let metadata = cluster.metadata();
    let mut results = Vec::new();
    let mut by_leader: BTreeMap<i32, Vec<TopicPartition>> = BTreeMap::new();
    for (topic, partition) in partitions {
        match metadata.leader(&topic, partition) {
            Some(leader) => by_leader.entry(leader).or_default().push((topic, partition)),
            None => results.push((
                (topic.clone(), partition),
                Err(Error::NoLeader { topic, partition }),
            )),
        }
    }
    let mut requests = JoinSet::new();
    for (leader, partitions) in by_leader {
        requests.spawn(ask_leader(cluster.clone(), leader, partitions));
    }
    results.extend(requests.join_all().await.into_iter().flatten());
    results
}

async fn ask_leader(cluster: Cluster, leader: i32, partitions: Vec<TopicPartition>) -> Vec<PartitionResult> {
    let mut results = Vec::new();
    for (index, chunk) in partitions.chunks(PARTITIONS_PER_REQUEST).enumerate() {
        let topics = by_topic(chunk.iter().cloned()).into_iter();
        let topics = topics.map(|(name, partition_indexes)| TopicRequest {
            name,
            partition_indexes,
        });
        let request = DescribeProducersRequest {
            topics: topics.collect(),
        };
        match cluster.call_within(leader, &request, RESPONSE_TIMEOUT).await {
            Ok(response) => {
                for topic in response.topics {
                    let result = |partition: PartitionResponse| {
                        let key = (topic.name.clone(), partition.partition_index);
                        (key, transactional_producers(leader, partition))
                    };
                    results.extend(topic.partitions.into_iter().map(result));
                }
            }
            Err(error) => {
                let rest = partitions[index * PARTITIONS_PER_REQUEST..].iter();
                results.extend(rest.map(|partition| (partition.clone(), Err(error.clone()))));
                break;
            }
        }
    }
    results
}

fn transactional_producers(leader: i32, response: PartitionResponse) -> Result<Vec<ProducerState>, Error> {
    let what = || format!("describing the producers at broker {leader}");
    Error::check(what, response.error_code, None)?;
    let producers = response.active_producers.into_iter();
    Ok(producers
        .filter(|producer| producer.current_txn_start_offset >= 0)
        .collect())
}

fn open_partition(producer: &ProducerState) -> Option<OpenPartition> {
    Some(OpenPartition {
        first_offset: producer.current_txn_start_offset,
        last_timestamp_ms: (producer.last_timestamp >= 0).then_some(producer.last_timestamp),
        producer_epoch: i16::try_from(producer.producer_epoch).ok()?,
        coordinator_epoch: producer.coordinator_epoch,
    })
}

/// The cause does not name the partition, so that a list can have one line for all that share it.
fn unseen_partition((topic, partition): &TopicPartition, error: &Error) -> UnseenSource {
    let is_denied = error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    let cause = match error {
        Error::NoLeader { .. } => "the partition has no leader".to_owned(),
        _ if is_denied => "the principal lacks the right READ on the topic".to_owned(),
        error => error.to_string(),
    };
    UnseenSource {
        name: format!("{topic}-{partition}"),
        cause,
        is_denied,
    }
}
