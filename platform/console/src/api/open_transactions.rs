//! Lists and aborts transactions, with the visitor's rights.
//!
//! Producer ids are strings, since JavaScript rounds numbers above 2^53.

use axum::extract::{Json, Query};
use axum::http::StatusCode;
use klamm_client::admin::{AbortError, TransactionFilter, TransactionStatus, UnseenSource};
use klamm_protocol::Str;
use serde::Deserialize;
use serde_json::{Value, json};

use super::operations::check_cluster;
use crate::access::Visitor;
use crate::failure::ApiError;

/// How many transactions and unseen sources are listed.
const ROWS_MAX: usize = 1000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TransactionQuery {
    id: Option<String>,
    producer_id: Option<String>,
    topic: Option<String>,
    #[serde(default)]
    all: bool,
}

pub(crate) async fn list(
    visitor: Visitor,
    Query(query): Query<TransactionQuery>,
) -> Result<Json<Value>, ApiError> {
    let every = if query.all {
        TransactionFilter::All
    } else {
        TransactionFilter::Open
    };
    let filter = producer_filter(query.id, query.producer_id)?.unwrap_or(every);
    let topics = Vec::from_iter(query.topic.map(Str::from));
    let mut report = visitor.admin.transactions(&filter, &topics).await?;
    // The transactions that no coordinator ends matter most, and must not be left out.
    report
        .transactions
        .sort_by_key(|one| one.started_ms.is_some() || one.partitions.is_empty());
    Ok(Json(json!({
        "cluster": visitor.admin.cluster().metadata().cluster_id.as_deref(),
        "transactions": Vec::from_iter(report.transactions.iter().take(ROWS_MAX).map(transaction)),
        "left_out": report.transactions.len().saturating_sub(ROWS_MAX),
        "is_complete": report.unseen.is_empty(),
        "unseen": unseen(&report.unseen),
    })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AbortRequest {
    cluster: String,
    id: Option<String>,
    producer_id: Option<String>,
}

pub(crate) async fn abort(
    visitor: Visitor,
    Json(request): Json<AbortRequest>,
) -> Result<Json<Value>, ApiError> {
    let filter = producer_filter(request.id, request.producer_id)?;
    let filter = filter.ok_or_else(|| ApiError::bad_request("an abort needs id or producer_id"))?;
    check_cluster(&visitor.admin, &request.cluster).await?;
    let report = visitor.admin.transactions(&filter, &[]).await?;
    let transactions = report.abortable()?;
    visitor.admin.abort_transactions(&transactions).await?;
    Ok(Json(json!({
        "aborted": Vec::from_iter(transactions.iter().map(transaction)),
        "unseen": unseen(&report.unseen),
    })))
}

fn producer_filter(
    id: Option<String>,
    producer_id: Option<String>,
) -> Result<Option<TransactionFilter>, ApiError> {
    match (id, producer_id.map(|text| text.parse())) {
        (None, None) => Ok(None),
        (Some(id), None) if !id.is_empty() => Ok(Some(TransactionFilter::Id(id.into()))),
        (None, Some(Ok(producer_id @ 0..))) => Ok(Some(TransactionFilter::Producer(producer_id))),
        _ => Err(ApiError::bad_request(
            "name either a transactional id in id, or a number in producer_id",
        )),
    }
}

fn transaction(status: &TransactionStatus) -> Value {
    let partitions = status.partitions.iter().map(|((topic, partition), open)| {
        json!({
            "topic": &**topic,
            "partition": partition,
            "first_offset": open.map(|open| open.first_offset),
            "last_timestamp_ms": open.and_then(|open| open.last_timestamp_ms),
        })
    });
    json!({
        "id": status.id.as_deref(),
        "producer_id": status.producer_id.to_string(),
        "producer_epoch": status.producer_epoch,
        "state": status.state.name(),
        "coordinator": status.coordinator,
        "started_ms": status.started_ms,
        "timeout_ms": status.timeout_ms,
        "partitions": Vec::from_iter(partitions),
    })
}

fn unseen(sources: &[UnseenSource]) -> Value {
    let sources = sources.iter().take(ROWS_MAX);
    sources
        .map(|source| json!({ "name": source.name, "cause": source.cause }))
        .collect()
}

impl From<AbortError> for ApiError {
    fn from(error: AbortError) -> ApiError {
        let status = match error {
            AbortError::Cluster(error) => return error.into(),
            AbortError::NotFound => StatusCode::NOT_FOUND,
            AbortError::NotOngoing(_)
            | AbortError::Superseded
            | AbortError::Mirrored
            | AbortError::Unverified => StatusCode::CONFLICT,
        };
        ApiError::new(status, error.to_string())
    }
}
