//! The whole cluster: brokers with their disks, partitions with problems, the quorum.

use std::collections::BTreeMap;

use axum::extract::Json;
use klamm_client::admin::VoterState;
use klamm_client::{Admin, Error, is_internal_topic};
use klamm_protocol::Str;
use klamm_protocol::messages::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsRequest, DescribeLogDirsResult,
};
use klamm_protocol::messages::describe_quorum::{QuorumPartitionData, ReplicaState};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::health;
use super::live_brokers::TIMEOUT;
use crate::access::Visitor;
use crate::failure::ApiError;

pub(crate) async fn show(visitor: Visitor) -> Result<Json<Value>, ApiError> {
    Ok(Json(visitor.overview.get(overview(&visitor.admin)).await?))
}

async fn overview(admin: &Admin) -> Result<Value, ApiError> {
    let topics = admin.topics().await?;
    let metadata = admin.cluster().metadata();
    let mut brokers = Vec::new();
    for broker in metadata.brokers.values() {
        let mut is_silent = false;
        // With no topics, the response describes only the directories themselves.
        let (dirs, problem) = match timeout(TIMEOUT, log_dirs(admin, broker.id, Some(Vec::new()))).await {
            Ok(Ok(dirs)) => (dirs.iter().map(dir).collect(), None),
            Ok(Err(error)) => {
                is_silent = error.code().is_none();
                (Vec::new(), Some(error.to_string()))
            }
            Err(_) => {
                is_silent = true;
                (Vec::new(), Some(format!("broker {} does not respond", broker.id)))
            }
        };
        brokers.push(json!({
            "id": broker.id,
            "address": broker.address,
            "rack": broker.rack.as_deref(),
            "dirs": dirs,
            "problem": problem,
            "is_silent": is_silent,
        }));
    }
    let gone = health::gone(admin, &topics, &metadata.brokers.keys().copied().collect()).await;
    let unhealthy = health::partitions(admin, &topics).await;
    // Other Kafka versions may have none, or the visitor may not see it. A dead controller must not delay the page.
    let quorum = timeout(TIMEOUT, admin.quorum())
        .await
        .ok()
        .and_then(Result::ok)
        .flatten();
    let own = || {
        let own = topics.iter().filter(|(name, _)| !is_internal_topic(name));
        own.map(|(_, topic)| topic)
    };
    let partitions = || topics.values().flat_map(|topic| topic.partitions.values());
    let behind = partitions().filter(|partition| partition.isr.len() < partition.replicas.len());
    Ok(json!({
        "id": metadata.cluster_id.as_deref(),
        "brokers": brokers,
        "topics": own().count(),
        "partitions": own().map(|topic| topic.partitions.len()).sum::<usize>(),
        "without_leader": partitions().filter(|partition| partition.leader < 0).count(),
        "under_replicated": behind.count(),
        "gone": gone,
        "trouble": unhealthy,
        "unreplicated": health::unreplicated(&topics, metadata.brokers.len() + gone.len()),
        "quorum": quorum.map(|quorum| quorum_json(&quorum, admin)),
    }))
}

pub(crate) fn dir(dir: &DescribeLogDirsResult) -> Value {
    json!({
        "path": &*dir.log_dir,
        "bytes": dir.total_bytes,
        "free_bytes": dir.usable_bytes,
        "problem": (!dir.error_code.is_none()).then(|| dir.error_code.meaning()),
    })
}

/// The metadata quorum: its leader, and the log end offset of each member.
pub(crate) async fn quorum(visitor: Visitor) -> Result<Json<Value>, ApiError> {
    match visitor.admin.quorum().await? {
        Some(quorum) => Ok(Json(quorum_json(&quorum, &visitor.admin))),
        None => Err(ApiError::missing(
            "these brokers have no quorum, or do not describe it",
        )),
    }
}

fn quorum_json(quorum: &QuorumPartitionData, admin: &Admin) -> Value {
    let metadata = admin.cluster().metadata();
    let end = quorum
        .current_voters
        .iter()
        .map(|voter| voter.log_end_offset)
        .max();
    let states = VoterState::of_quorum(quorum).unwrap_or_default();
    let member = |one: &ReplicaState| {
        let mut member = member(one, end, metadata.brokers.contains_key(&one.replica_id));
        member["state"] = json!(states.get(&one.replica_id).map(|state| state.name()));
        member
    };
    let members = |all: &[ReplicaState]| -> Vec<Value> { all.iter().map(member).collect() };
    json!({
        "leader": quorum.leader_id,
        "epoch": quorum.leader_epoch,
        "high_watermark": quorum.high_watermark,
        "voters": members(&quorum.current_voters),
        "observers": members(&quorum.observers),
    })
}

/// A member of the quorum, and by how many records it is behind the longest log.
fn member(one: &ReplicaState, end: Option<i64>, is_broker: bool) -> Value {
    let known = |value: i64| (value >= 0).then_some(value);
    let log_end = known(one.log_end_offset);
    json!({
        "id": one.replica_id,
        "is_broker": is_broker,
        "end": log_end,
        "behind": end.zip(log_end).map(|(end, own)| (end - own).max(0)),
        "fetched_ms": known(one.last_fetch_timestamp),
        "caught_up_ms": known(one.last_caught_up_timestamp),
    })
}

/// The log directories of a broker, with these partitions, or all.
pub(crate) async fn log_dirs(
    admin: &Admin,
    broker: i32,
    topics: Option<Vec<DescribableLogDirTopic>>,
) -> Result<Vec<DescribeLogDirsResult>, Error> {
    let request = DescribeLogDirsRequest { topics };
    let response = admin.cluster().call(broker, &request).await?;
    let what = || format!("the log directories of broker {broker}");
    Error::check(what, response.error_code, None)?;
    Ok(response.results)
}

/// The size of these partitions on the disks of all brokers, in bytes by topic.
pub(crate) async fn sizes(
    admin: &Admin,
    topics: &BTreeMap<Str, Vec<i32>>,
) -> Result<BTreeMap<Str, i64>, Error> {
    let mut sizes = BTreeMap::new();
    for &broker in admin.cluster().metadata().brokers.keys() {
        let requested = topics.iter().map(|(topic, partitions)| DescribableLogDirTopic {
            topic: topic.clone(),
            partitions: partitions.clone(),
        });
        let dirs = log_dirs(admin, broker, Some(requested.collect())).await?;
        for topic in dirs.into_iter().flat_map(|dir| dir.topics) {
            let bytes = topic
                .partitions
                .iter()
                .map(|partition| partition.partition_size.max(0));
            *sizes.entry(topic.name.detached()).or_insert(0) += bytes.sum::<i64>();
        }
    }
    Ok(sizes)
}
