//! Reassignments, backups and quotas. Each needs rights of its own, so one that cannot be read has a `problem`, and the
//! others are still shown.
//!
//! A change names the cluster that it is meant for: a page may stay open while its address, such as a forwarded port,
//! begins to lead to another one.

use std::collections::BTreeMap;

use axum::extract::Json;
use axum::http::StatusCode;
use klamm_client::{Admin, Cluster, Error};
use klamm_protocol::messages::alter_client_quotas::{EntityData, OpData};
use klamm_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::messages::backup::{self, BackupRequest, BackupResponse};
use klamm_protocol::messages::list_partition_reassignments::ListPartitionReassignmentsRequest;
use klamm_protocol::{ErrorCode, Str};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::access::Visitor;
use crate::failure::ApiError;

/// How many reassignments and quotas are listed.
const ROWS_MAX: usize = 1000;

/// How long the controller may take for a request.
const TIMEOUT_MS: i32 = 5000;

pub(crate) async fn show(visitor: Visitor) -> Json<Value> {
    let (admin, cluster) = (&visitor.admin, visitor.admin.cluster());
    let or_problem =
        |result: Result<Value, Error>| result.unwrap_or_else(|error| json!({ "problem": error.to_string() }));
    Json(json!({
        "cluster": cluster.metadata().cluster_id.as_deref(),
        "reassignments": or_problem(reassignments(cluster).await),
        "backup": or_problem(request_backup(cluster, backup::DESCRIBE).await.map(|state| backup_state(&state))),
        "quotas": or_problem(quotas(admin).await),
    }))
}

fn listed(mut rows: impl Iterator<Item = Value>) -> Value {
    let first: Vec<Value> = rows.by_ref().take(ROWS_MAX).collect();
    json!({ "rows": first, "left_out": rows.count() })
}

async fn reassignments(cluster: &Cluster) -> Result<Value, Error> {
    let request = ListPartitionReassignmentsRequest {
        timeout_ms: TIMEOUT_MS,
        topics: None,
    };
    let response = cluster.call_any(&request).await?;
    let what = || "listing partition reassignments".to_owned();
    Error::check(what, response.error_code, response.error_message.as_ref())?;
    Ok(listed(response.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|one| {
            json!({
                "topic": &*topic.name,
                "partition": one.partition_index,
                "replicas": one.replicas,
                "adding": one.adding_replicas,
                "removing": one.removing_replicas,
            })
        })
    })))
}

/// Only the broker that makes the backups knows their state.
async fn request_backup(cluster: &Cluster, step: i8) -> Result<BackupResponse, Error> {
    let any = cluster.call_any(&BackupRequest::default()).await?;
    let request = BackupRequest {
        step,
        ..BackupRequest::default()
    };
    let state = match any.coordinator_id {
        ..0 if step == backup::DESCRIBE => any,
        ..0 => cluster.call_any(&request).await?,
        id => {
            cluster.refresh(Some(&[]), false).await?;
            cluster.call(id, &request).await?
        }
    };
    let what = || "requesting the backup".to_owned();
    Error::check(what, state.error_code, state.error_message.as_ref())?;
    Ok(state)
}

fn backup_state(state: &BackupResponse) -> Value {
    let has_backup = state.lag_ms >= 0;
    let texts = |texts: &[Str]| Value::from_iter(texts.iter().map(|text| &**text));
    let is_verifying = state.verifying > state.verified;
    json!({
        "is_on": state.coordinator_id >= 0,
        "name": has_backup.then_some(&*state.name),
        "lag_seconds": has_backup.then_some(state.lag_ms / 1000),
        "bytes": state.bytes,
        "failure": state.error_message.as_deref().or((!state.refusal.is_empty()).then_some(&*state.refusal)),
        "defects": texts(&state.defects),
        "is_verifying": is_verifying,
        "findings": (state.verified > 0 && !is_verifying).then(|| texts(&state.findings)),
    })
}

async fn quotas(admin: &Admin) -> Result<Value, Error> {
    let all = admin.quotas().await?;
    Ok(listed(all.iter().flat_map(|entry| {
        entry.values.iter().map(|quota| {
            let entity = entry.entity.iter();
            let entity: Value = entity
                .map(|part| (&*part.entity_type, part.entity_name.as_deref()))
                .collect();
            json!({ "entity": entity, "quota": &*quota.key, "value": quota.value })
        })
    })))
}

/// Refuses a change that is meant for another cluster.
pub(super) async fn check_cluster(admin: &Admin, cluster_id: &str) -> Result<(), ApiError> {
    let own = admin.describe_cluster().await?.cluster_id;
    if *own == *cluster_id {
        return Ok(());
    }
    let message =
        format!("this is cluster {own}, and the change is for cluster {cluster_id}: nothing was changed");
    Err(ApiError::new(StatusCode::CONFLICT, message))
}

/// One quota.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Quota {
    cluster: String,
    /// Names by `user`, `client-id` and `ip`; null is the default.
    entity: BTreeMap<String, Option<String>>,
    quota: String,
    value: Option<f64>,
}

pub(crate) async fn set_quota(visitor: Visitor, Json(quota): Json<Quota>) -> Result<Json<Value>, ApiError> {
    if quota.value.is_none() {
        return Err(ApiError::bad_request("a quota needs a value"));
    }
    alter_quota(&visitor.admin, quota).await
}

pub(crate) async fn remove_quota(
    visitor: Visitor,
    Json(quota): Json<Quota>,
) -> Result<Json<Value>, ApiError> {
    alter_quota(&visitor.admin, Quota { value: None, ..quota }).await
}

async fn alter_quota(admin: &Admin, quota: Quota) -> Result<Json<Value>, ApiError> {
    if quota.entity.is_empty() {
        return Err(ApiError::bad_request(
            "a quota needs a user, a client id or an IP address",
        ));
    }
    check_cluster(admin, &quota.cluster).await?;
    let entity = quota.entity.into_iter().map(|(kind, name)| EntityData {
        entity_type: kind.into(),
        entity_name: name.map(Str::from),
    });
    let change = OpData {
        key: quota.quota.as_str().into(),
        value: quota.value.unwrap_or_default(),
        remove: quota.value.is_none(),
    };
    admin.alter_quotas(entity.collect(), vec![change]).await?;
    Ok(Json(json!({ "quota": quota.quota, "value": quota.value })))
}

/// New replicas for partitions of one topic.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Reassignment {
    cluster: String,
    topic: String,
    /// Brokers by partition, the preferred leader first.
    replicas: BTreeMap<i32, Vec<i32>>,
    /// Without this, a forgotten broker in a list would cost a partition a replica.
    #[serde(default)]
    may_change_replication_factor: bool,
}

pub(crate) async fn reassign(
    visitor: Visitor,
    Json(request): Json<Reassignment>,
) -> Result<Json<Value>, ApiError> {
    if request.replicas.is_empty() {
        return Err(ApiError::bad_request(
            "a reassignment needs the replicas of at least one partition",
        ));
    }
    check_cluster(&visitor.admin, &request.cluster).await?;
    let partitions = request
        .replicas
        .into_iter()
        .map(|(partition_index, replicas)| ReassignablePartition {
            partition_index,
            replicas: Some(replicas),
        });
    alter_reassignments(
        &visitor.admin,
        &request.topic,
        partitions.collect(),
        request.may_change_replication_factor,
    )
    .await
}

/// The reassignment of one partition.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Cancellation {
    cluster: String,
    topic: String,
    partition: i32,
}

/// Gives a partition the replicas back that it had before its reassignment.
pub(crate) async fn cancel(
    visitor: Visitor,
    Json(request): Json<Cancellation>,
) -> Result<Json<Value>, ApiError> {
    check_cluster(&visitor.admin, &request.cluster).await?;
    let partition = ReassignablePartition {
        partition_index: request.partition,
        replicas: None,
    };
    alter_reassignments(&visitor.admin, &request.topic, vec![partition], true).await
}

/// The controller decides for each partition, so a refusal says how many others have begun.
async fn alter_reassignments(
    admin: &Admin,
    topic: &str,
    partitions: Vec<ReassignablePartition>,
    allow_replication_factor_change: bool,
) -> Result<Json<Value>, ApiError> {
    let request = AlterPartitionReassignmentsRequest {
        timeout_ms: TIMEOUT_MS,
        allow_replication_factor_change,
        topics: vec![ReassignableTopic {
            name: topic.to_owned().into(),
            partitions,
        }],
    };
    let response = admin.cluster().call_any(&request).await?;
    Error::check(
        || format!("reassigning {topic}"),
        response.error_code,
        response.error_message.as_ref(),
    )?;
    let results = || response.responses.iter().flat_map(|topic| &topic.partitions);
    let accepted = results().filter(|one| one.error_code.is_none()).count();
    for one in results() {
        let what = || format!("reassigning {topic}-{}", one.partition_index);
        if let Err(error) = Error::check(what, one.error_code, one.error_message.as_ref()) {
            let mut failure = match one.error_code {
                // The usual advice is about the number of brokers, which is not the cause here.
                ErrorCode::INVALID_REPLICATION_FACTOR => ApiError::with_advice(&error, None),
                _ => ApiError::from(error),
            };
            if accepted > 0 {
                failure.message += &format!("\nother partitions are being reassigned: {accepted}");
            }
            return Err(failure);
        }
    }
    Ok(Json(json!({ "topic": topic, "partitions": accepted })))
}

/// A request to the broker that makes the backups.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BackupOrder {
    cluster: String,
    action: String,
}

/// Begins a backup or its verification, and does not wait for the end.
pub(crate) async fn back_up(
    visitor: Visitor,
    Json(order): Json<BackupOrder>,
) -> Result<(StatusCode, Json<Value>), ApiError> {
    let step = match order.action.as_str() {
        "sync" => backup::SYNC,
        "verify" => backup::VERIFY,
        _ => return Err(ApiError::bad_request("the action is sync or verify")),
    };
    check_cluster(&visitor.admin, &order.cluster).await?;
    let state = request_backup(visitor.admin.cluster(), step).await?;
    Ok((StatusCode::ACCEPTED, Json(backup_state(&state))))
}
