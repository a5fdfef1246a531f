//! The cluster's health: missing brokers, unhealthy partitions, and topics without a second replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_client::{Admin, PartitionMetadata, TopicMetadata, is_internal_topic};
use klamm_protocol::messages::describe_cluster::DescribeClusterRequest;
use klamm_protocol::{CollectMap, Str};
use serde_json::{Value, json};

/// How many topics are named.
const NAMED_MAX: usize = 10;

/// For how many topics `min.insync.replicas` is looked up.
const LOOKED_UP_MAX: usize = 500;

type Topics = BTreeMap<Str, Arc<TopicMetadata>>;

/// The brokers that are registered or hold replicas, and are not `active`.
pub(crate) async fn gone(admin: &Admin, topics: &Topics, active: &BTreeSet<i32>) -> Vec<Value> {
    let partitions = topics.values().flat_map(|topic| topic.partitions.values());
    let holders: BTreeSet<i32> = partitions.flat_map(|one| one.replicas.iter().copied()).collect();
    let mut all: BTreeMap<i32, Option<String>> = holders.into_iter().map(|id| (id, None)).collect_map();
    let request = DescribeClusterRequest {
        include_fenced_brokers: true,
        ..DescribeClusterRequest::default()
    };
    if let Ok(response) = admin.cluster().call_any(&request).await {
        for broker in response.brokers.into_iter().filter(|broker| broker.is_fenced) {
            all.insert(broker.broker_id, Some(format!("{}:{}", broker.host, broker.port)));
        }
    }
    let gone = all.into_iter().filter(|(id, _)| !active.contains(id));
    gone.map(|(id, address)| json!({ "id": id, "address": address }))
        .collect()
}

/// The unhealthy partitions, each counted once, in its worst state. Those of internal topics are counted separately, as
/// the number of partitions leaves them out. Where `min.insync.replicas` is unknown, a partition counts as behind.
pub(crate) async fn partitions(admin: &Admin, topics: &Topics) -> Value {
    let is_behind = |one: &PartitionMetadata| one.isr.len() < one.replicas.len();
    let mut behind: Vec<&Str> = Vec::new();
    for (name, topic) in topics {
        if behind.len() < LOOKED_UP_MAX && topic.partitions.values().any(is_behind) {
            behind.push(name);
        }
    }
    let configs = admin.topic_configs(behind.into_iter()).await.unwrap_or_default();
    let min_isr = |name: &Str| -> Option<usize> {
        let mut entries = configs.get(name)?.as_ref().ok()?.iter();
        let entry = entries.find(|entry| &*entry.name == "min.insync.replicas")?;
        entry.value.as_deref()?.parse().ok()
    };
    let mut counts = [[0_usize; 2]; 3];
    let mut knows_min_isr = true;
    for (name, topic) in topics {
        let min_isr = min_isr(name);
        let kind = usize::from(is_internal_topic(name));
        for one in topic.partitions.values() {
            if one.leader < 0 {
                counts[0][kind] += 1;
            } else if is_behind(one) {
                knows_min_isr &= min_isr.is_some();
                counts[if Some(one.isr.len()) < min_isr { 1 } else { 2 }][kind] += 1;
            }
        }
    }
    let [without_leader, under_min_isr, behind] =
        counts.map(|[own, internal]| json!({ "own": own, "internal": internal }));
    json!({ "without_leader": without_leader, "under_min_isr": under_min_isr, "behind": behind, "knows_min_isr": knows_min_isr })
}

/// The topics that have a partition with one replica, the internal ones last. A single broker cannot have more.
pub(crate) fn unreplicated(topics: &Topics, brokers: usize) -> Value {
    let is_single = |topic: &TopicMetadata| topic.partitions.values().any(|one| one.replicas.len() == 1);
    let found = topics.iter().filter(|(_, topic)| brokers > 1 && is_single(topic));
    let mut found: Vec<_> = found.collect();
    found.sort_by_key(|(name, _)| is_internal_topic(name));
    let names = found.iter().take(NAMED_MAX).map(|(name, _)| &***name);
    json!({ "count": found.len(), "topics": names.collect::<Vec<&str>>() })
}
