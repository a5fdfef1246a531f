//! Replicas and disks: each broker's replica counts, the partitions with problems, and the topics that take the most
//! space.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use axum::extract::{Json, Query};
use klamm_protocol::{CollectMap, Str};
use serde_json::{Value, json};

use super::cluster::{dir, log_dirs};
use super::health;
use super::page::Page;
use crate::access::Visitor;
use crate::failure::ApiError;

/// A broker's replica counts.
#[derive(Default)]
struct ReplicaCounts {
    replicas: usize,
    leading: usize,
    behind: usize,
}

/// The brokers with their replicas, and the partitions without a leader or with replicas that are not in sync.
pub(crate) async fn show(visitor: Visitor, Query(page): Query<Page>) -> Result<Json<Value>, ApiError> {
    let topics = visitor.admin.topics().await?;
    let metadata = visitor.admin.cluster().metadata();
    let mut counts: BTreeMap<i32, ReplicaCounts> = metadata
        .brokers
        .keys()
        .map(|id| (*id, ReplicaCounts::default()))
        .collect_map();
    let mut unhealthy = Vec::new();
    for (name, topic) in &topics {
        for (id, partition) in &topic.partitions {
            for replica in &partition.replicas {
                let counts = counts.entry(*replica).or_default();
                counts.replicas += 1;
                counts.leading += usize::from(partition.leader == *replica);
                counts.behind += usize::from(!partition.isr.contains(replica));
            }
            let is_whole = partition.leader >= 0 && partition.isr.len() >= partition.replicas.len();
            if !is_whole && page.has(name) {
                unhealthy.push((name, id, partition));
            }
        }
    }
    let brokers = counts.iter().map(|(id, counts)| {
        json!({
            "id": id,
            "is_running": metadata.brokers.contains_key(id),
            "replicas": counts.replicas,
            "leading": counts.leading,
            "behind": counts.behind,
        })
    });
    let count = unhealthy.len();
    let partitions = page.of(unhealthy).map(|(name, id, partition)| {
        json!({
            "topic": &**name,
            "partition": id,
            "leader": (partition.leader >= 0).then_some(partition.leader),
            "replicas": partition.replicas,
            "in_sync": partition.isr,
        })
    });
    Ok(Json(json!({
        "brokers": brokers.collect::<Vec<_>>(),
        "partitions": partitions.collect::<Vec<_>>(),
        "count": count,
        "rows": page.rows(),
    })))
}

/// The log directories of all brokers, and the topics by their size, the largest first.
pub(crate) async fn disks(visitor: Visitor, Query(page): Query<Page>) -> Result<Json<Value>, ApiError> {
    let admin = &visitor.admin;
    let metadata = admin.cluster().refresh(Some(&[]), false).await?;
    let (mut brokers, mut sizes) = (Vec::new(), BTreeMap::<Str, i64>::new());
    for &id in metadata.brokers.keys() {
        let (found, problem) = match log_dirs(admin, id, None).await {
            Ok(found) => (found, None),
            Err(error) => (Vec::new(), Some(error.to_string())),
        };
        let mut dirs = Vec::new();
        for one in &found {
            let (mut partitions, mut bytes) = (0, 0);
            for topic in &one.topics {
                let size: i64 = topic.partitions.iter().map(|one| one.partition_size.max(0)).sum();
                partitions += topic.partitions.len();
                bytes += size;
                match sizes.get_mut(&topic.name) {
                    Some(sum) => *sum += size,
                    None => drop(sizes.insert(topic.name.detached(), size)),
                }
            }
            let mut dir = dir(one);
            dir["partitions"] = partitions.into();
            dir["log_bytes"] = bytes.into();
            dirs.push(dir);
        }
        brokers.push(json!({ "id": id, "dirs": dirs, "problem": problem }));
    }
    let active = metadata.brokers.keys().copied().collect();
    let gone = health::gone(admin, &BTreeMap::new(), &active).await;
    let mut topics: Vec<(Str, i64)> = sizes.into_iter().filter(|(name, _)| page.has(name)).collect();
    topics.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let count = topics.len();
    let topics = page
        .of(topics)
        .map(|(name, bytes)| json!({ "name": &*name, "bytes": bytes }));
    Ok(Json(json!({
        "brokers": brokers,
        "has_all_brokers": gone.is_empty(),
        "topics": topics.collect::<Vec<_>>(),
        "count": count,
        "rows": page.rows(),
    })))
}
