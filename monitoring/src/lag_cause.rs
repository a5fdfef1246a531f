//! [`LagCause`]: why a group is behind in a partition. Its coordinator finds that, since it sees the group over time.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::Cluster;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::describe_producers::{DescribeProducersRequest, TopicRequest};
use klamm_protocol::messages::list_transactions::ListTransactionsRequest;
use klamm_protocol::{Str, Uuid};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::group_progress::GroupProgress;
use crate::resource::{LAG_CAUSES_RESOURCE, read_resource};

/// For how many partitions the open transaction is looked up. Each costs a request to every broker.
const NAMED_TRANSACTIONS_MAX: usize = 20;

/// Why a group is behind in a partition. The cause that explains most sorts first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "cause", rename_all = "snake_case")]
pub enum LagCause {
    /// Nobody consumes.
    NoMembers,
    /// A consumer with `read_committed` cannot pass the last stable offset.
    OpenTransaction {
        /// The transaction's first offset.
        offset: i64,
        /// `None` if it was not looked up, the user may not see it, or no coordinator knows it.
        transactional_id: Option<String>,
    },
    /// The group keeps rebalancing, and commits nothing in between.
    Rebalances {
        /// The rebalances since the commit has moved.
        count: i32,
    },
    /// The members are there, but the commit does not move.
    StuckAtOffset {
        /// The next offset to read.
        offset: i64,
    },
    /// The commit moves, but not fast enough.
    Slow,
    /// The members read other topics, and the old commit is left over.
    NotSubscribed,
}

impl LagCause {
    /// Its name in JSON, in metrics and in tables.
    pub fn name(&self) -> &'static str {
        match self {
            LagCause::NoMembers => "no_members",
            LagCause::OpenTransaction { .. } => "open_transaction",
            LagCause::Rebalances { .. } => "rebalances",
            LagCause::StuckAtOffset { .. } => "stuck_at_offset",
            LagCause::Slow => "slow",
            LagCause::NotSubscribed => "not_subscribed",
        }
    }

    /// The cause in a sentence.
    pub fn description(&self, (topic, partition): &TopicPartition) -> String {
        match self {
            LagCause::NoMembers => "It has no members.".to_owned(),
            LagCause::OpenTransaction {
                offset,
                transactional_id: Some(id),
            } => {
                format!("The open transaction {id} holds {topic}-{partition} at offset {offset}.")
            }
            LagCause::OpenTransaction { offset, .. } => {
                format!("An open transaction holds {topic}-{partition} at offset {offset}.")
            }
            LagCause::Rebalances { count } => {
                format!("It has rebalanced {count} times without progress in {topic}-{partition}.")
            }
            LagCause::StuckAtOffset { offset } => {
                format!("Its commit stands at offset {offset} of {topic}-{partition}.")
            }
            LagCause::Slow => "Its commits move, but not fast enough.".to_owned(),
            LagCause::NotSubscribed => format!("None of its members subscribes to {topic}."),
        }
    }

    /// What to do about it.
    pub fn advice(&self, group: &str, (topic, partition): &TopicPartition) -> String {
        match self {
            LagCause::NoMembers => {
                format!(
                    "Start its consumers. If the group is not needed, delete it with `klamm group delete {group}`."
                )
            }
            LagCause::OpenTransaction {
                transactional_id: Some(id),
                ..
            } => format!(
                "Consumers with read_committed wait for it. `klamm transaction describe {id}` shows it, and `klamm transaction abort {id}` ends it."
            ),
            LagCause::OpenTransaction { .. } => {
                "Consumers with read_committed wait for it. `klamm transaction list` finds it, \
                `klamm transaction describe ID` shows it, and `klamm transaction abort ID` ends it."
                    .to_owned()
            }
            LagCause::Rebalances { .. } => {
                "Its consumers crash, or take longer than max.poll.interval.ms for the records of one poll. \
                Look at their logs, and lower max.poll.records."
                    .to_owned()
            }
            LagCause::StuckAtOffset { offset } => format!(
                "Its consumer fails or hangs at a record, or does not commit. Look at its log, and at the record at offset {offset} \
                 of {topic}-{partition}. More members do not help."
            ),
            LagCause::Slow => {
                "Make its consumers faster, or add members: more help up to the number of partitions."
                    .to_owned()
            }
            LagCause::NotSubscribed => {
                "If the group has left that topic for good, nothing is wrong, and its offsets expire."
                    .to_owned()
            }
        }
    }

    /// The name of a partition's entry in the coordinator's response. It has the topic's id, since a user who may describe the
    /// group need not be allowed to know the topic.
    pub fn entry_name(topic_id: Uuid, partition: i32) -> String {
        format!("{topic_id}/{partition}")
    }
}

/// The causes of a group's lag, for the partitions where its coordinator knows one. Kafka knows none. Each step takes at most `time_limit`.
pub async fn lag_causes(
    cluster: &Cluster,
    group: &Str,
    progress: &GroupProgress,
    time_limit: Duration,
) -> BTreeMap<TopicPartition, LagCause> {
    let mut causes = unnamed_lag_causes(cluster, group, progress, time_limit).await;
    let partitions = causes
        .iter_mut()
        .map(|(partition, cause)| (partition.clone(), cause));
    name_transactions(cluster, partitions.collect(), time_limit).await;
    causes
}

/// Like [`lag_causes`], without the ids of transactions.
pub async fn unnamed_lag_causes(
    cluster: &Cluster,
    group: &Str,
    progress: &GroupProgress,
    time_limit: Duration,
) -> BTreeMap<TopicPartition, LagCause> {
    let behind = Vec::from_iter(
        progress
            .partitions
            .iter()
            .filter(|(_, at)| at.lag() > Some(0))
            .map(|(key, _)| key),
    );
    if behind.is_empty() {
        return BTreeMap::new();
    }
    let request = async {
        let coordinator = cluster.coordinator(group).await.ok()?;
        read_resource::<LagCause>(cluster, coordinator, LAG_CAUSES_RESOURCE, group.clone())
            .await
            .ok()?
    };
    let entries = timeout(time_limit, request).await.ok().flatten();
    let mut entries = BTreeMap::from_iter(entries.into_iter().flatten());
    let metadata = cluster.metadata();
    let causes = behind.into_iter().filter_map(|key @ (topic, partition)| {
        let name = LagCause::entry_name(metadata.topics.get(topic)?.id, *partition);
        Some((key.clone(), entries.remove(name.as_str())?))
    });
    causes.collect()
}

/// Fills in the ids of the open transactions among these causes, as far as the user may see them.
pub async fn name_transactions(
    cluster: &Cluster,
    mut causes: Vec<(TopicPartition, &mut LagCause)>,
    time_limit: Duration,
) {
    causes.retain(|(_, cause)| matches!(cause, LagCause::OpenTransaction { .. }));
    let mut lookups = JoinSet::new();
    for (index, (partition, _)) in causes.iter().enumerate().take(NAMED_TRANSACTIONS_MAX) {
        let lookup = timeout(time_limit, oldest_transaction(cluster.clone(), partition.clone()));
        lookups.spawn(async move { (index, lookup.await.ok().flatten()) });
    }
    for (index, id) in lookups.join_all().await {
        if let LagCause::OpenTransaction { transactional_id, .. } = &mut *causes[index].1 {
            *transactional_id = id;
        }
    }
}

async fn oldest_transaction(cluster: Cluster, (topic, partition): TopicPartition) -> Option<String> {
    let leader = cluster.leader(&topic, partition).await.ok()?;
    let topics = vec![TopicRequest {
        name: topic,
        partition_indexes: vec![partition],
    }];
    let mut described = cluster
        .call(leader, &DescribeProducersRequest { topics })
        .await
        .ok()?;
    let producers = described
        .topics
        .pop()?
        .partitions
        .pop()?
        .active_producers
        .into_iter();
    let open = producers.filter(|producer| producer.current_txn_start_offset >= 0);
    let request = ListTransactionsRequest {
        producer_id_filters: vec![
            open.min_by_key(|producer| producer.current_txn_start_offset)?
                .producer_id,
        ],
        ..ListTransactionsRequest::default()
    };
    let mut lists = JoinSet::new();
    for &broker in cluster.metadata().brokers.keys() {
        let cluster = cluster.clone();
        let request = request.clone();
        lists.spawn(async move {
            cluster
                .call(broker, &request)
                .await
                .ok()?
                .transaction_states
                .pop()
        });
    }
    while let Some(listed) = lists.join_next().await {
        if let Ok(Some(transaction)) = listed {
            return Some(transaction.transactional_id.to_string());
        }
    }
    None
}
