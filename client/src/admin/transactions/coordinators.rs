//! The transactions that coordinators know, from ListTransactions and DescribeTransactions.
//!
//! ListTransactions silently leaves out the ids that the client may not describe, and those of a coordinator partition
//! that is moving. A marker for such a transaction would abort it in one partition while it commits in the others. So
//! [`find_producers`] also says whether the absence of a producer proves anything.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::messages::describe_transactions::{self, DescribeTransactionsRequest};
use klamm_protocol::messages::list_transactions::ListTransactionsRequest;
use klamm_protocol::{ErrorCode, Str};
use klamm_security::acl::{PatternType, ResourceType};
use tokio::task::JoinSet;

use super::partitions::RESPONSE_TIMEOUT;
use super::status::{TransactionState, TransactionStatus, UnseenSource};
use crate::admin::{Admin, TimeSpec};
use crate::cluster::require_topic;
use crate::{Cluster, Error, PartitionMetadata};

/// The leaders of this topic's partitions coordinate the transactions.
const STATE_TOPIC: Str = Str::from_static("__transaction_state");

const IDS_PER_REQUEST: usize = 500;

/// No ACL names an id that ends with this.
const UNNAMED_ID: &str = "klamm-check-5d41c7be";

const COORDINATORS: &str = "some transaction coordinators";

/// The transaction of one id, if its coordinator knows the id.
pub(super) async fn describe(cluster: &Cluster, id: &Str) -> Result<Option<TransactionStatus>, Error> {
    let attempt = || async {
        let coordinator = cluster.transaction_coordinator(id).await?;
        Ok(describe_at(cluster, coordinator, std::slice::from_ref(id))
            .await?
            .pop())
    };
    cluster.retrying(attempt).await
}

/// The transactions that match the request, at all brokers that respond.
pub(super) async fn list(
    cluster: &Cluster,
    request: &ListTransactionsRequest,
    unseen: &mut Vec<UnseenSource>,
) -> Result<Vec<TransactionStatus>, Error> {
    let metadata = cluster.refresh(Some(&[STATE_TOPIC]), false).await?;
    let state_topic = metadata.topics.get(&STATE_TOPIC);
    if state_topic.is_some_and(|topic| topic.partitions.values().any(|one| one.leader < 0)) {
        unseen.push(UnseenSource::new(
            COORDINATORS,
            "a partition of __transaction_state has no leader",
        ));
    }
    let mut lists = JoinSet::new();
    for &broker in metadata.brokers.keys() {
        let cluster = cluster.clone();
        let request = request.clone();
        lists.spawn(async move {
            // This waits for a coordinator that is loading, but not for a broker that cannot be reached.
            let attempt = || async {
                match list_at(&cluster, broker, &request).await {
                    Err(error @ Error::Refused { .. }) => Err(error),
                    listed => Ok(listed),
                }
            };
            (broker, cluster.retrying(attempt).await.flatten())
        });
    }
    let mut by_id = BTreeMap::new();
    for (broker, listed) in lists.join_all().await {
        match listed {
            Ok(listed) => by_id.extend(listed.into_iter().map(|one| (one.id.clone(), one))),
            Err(error) => unseen.push(UnseenSource::new(
                format!("the transactions of broker {broker}"),
                error,
            )),
        }
    }
    Ok(by_id.into_values().collect())
}

/// The request for these producers. There must be one, as an empty filter matches all.
pub(super) fn of_producers(producer_ids: impl IntoIterator<Item = i64>) -> ListTransactionsRequest {
    ListTransactionsRequest {
        producer_id_filters: Vec::from_iter(BTreeSet::from_iter(producer_ids)),
        ..Default::default()
    }
}

/// The transactions of some producers, and the reasons why others of them may have a coordinator too.
pub(super) async fn find_producers(
    admin: &Admin,
    request: ListTransactionsRequest,
) -> Result<(Vec<TransactionStatus>, Vec<UnseenSource>), Error> {
    let mut doubts = Vec::new();
    let before = coordinator_epochs(admin).await;
    let found = list(admin.cluster(), &request, &mut doubts).await?;
    match (before, coordinator_epochs(admin).await) {
        (Ok(Some(before)), Ok(Some(after))) if before == after => {}
        (Ok(_), Ok(_)) => doubts.push(UnseenSource::new(
            COORDINATORS,
            "they are moving, or do not respond",
        )),
        (Err(error), _) | (_, Err(error)) => doubts.push(UnseenSource::new(COORDINATORS, error)),
    }
    match sees_all_ids(admin).await {
        Ok(true) => {}
        Ok(false) => doubts.push(UnseenSource::new(
            "some transactional ids",
            "the principal lacks the right DESCRIBE on them",
        )),
        Err(error) => doubts.push(UnseenSource::new("the rights to transactional ids", error)),
    }
    Ok((found, doubts))
}

/// The leader epoch of each coordinator partition; `None` unless every leader has confirmed that it leads.
async fn coordinator_epochs(admin: &Admin) -> Result<Option<Vec<i32>>, Error> {
    let metadata = admin.cluster().refresh(Some(&[STATE_TOPIC]), false).await?;
    let topic = match require_topic(&metadata, &STATE_TOPIC) {
        Err(Error::NoTopic { .. }) => return Ok(Some(Vec::new())),
        topic => topic?,
    };
    let partitions = topic.partitions.keys().map(|index| (STATE_TOPIC, *index));
    let confirmed = admin
        .available_offsets(partitions.collect(), TimeSpec::Latest, RESPONSE_TIMEOUT)
        .await;
    let epochs = topic.partitions.values().map(|partition| partition.leader_epoch);
    // A leader that has moved meanwhile shows in the metadata that `available_offsets` has fetched.
    let latest = admin.cluster().metadata();
    let is_unchanged = |(index, partition): (&i32, &PartitionMetadata)| {
        latest.leader(&STATE_TOPIC, *index) == Some(partition.leader)
    };
    let is_stable = confirmed.len() == topic.partitions.len() && topic.partitions.iter().all(is_unchanged);
    Ok(is_stable.then(|| epochs.collect()))
}

/// Whether the client may describe every transactional id. The right to an id depends only on the ACLs that match it, so one
/// id for each ACL, and one without any, stand for all. A broker checks the right even if it is not the coordinator.
async fn sees_all_ids(admin: &Admin) -> Result<bool, Error> {
    if !admin.has_authorizer().await? {
        return Ok(true);
    }
    let mut ids = BTreeSet::from([Str::from_static(UNNAMED_ID)]);
    for acl in admin.acls().await? {
        if acl.resource_type == ResourceType::TransactionalId {
            ids.insert(match acl.pattern {
                PatternType::Prefixed => format!("{}{UNNAMED_ID}", acl.name).into(),
                _ => (&*acl.name).into(),
            });
        }
    }
    for chunk in Vec::from_iter(ids).chunks(IDS_PER_REQUEST) {
        let request = DescribeTransactionsRequest {
            transactional_ids: chunk.to_vec(),
        };
        let states = admin.cluster().call_any(&request).await?.transaction_states;
        let mut codes = states.iter().map(|state| state.error_code);
        if codes.any(|code| code == ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED) {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn list_at(
    cluster: &Cluster,
    broker: i32,
    request: &ListTransactionsRequest,
) -> Result<Vec<TransactionStatus>, Error> {
    let response = cluster.call_within(broker, request, RESPONSE_TIMEOUT).await?;
    Error::check_coordinator(|| "listing transactions".to_owned(), response.error_code)?;
    let listed = response.transaction_states.into_iter();
    let ids = Vec::from_iter(listed.map(|state| state.transactional_id));
    match describe_at(cluster, broker, &ids).await {
        Err(error) if error.code() == Some(ErrorCode::NOT_COORDINATOR) => {}
        described => return described,
    }
    // Through a tunnel, one broker lists the ids of all coordinators, but relays each request to only one of them.
    let mut described = Vec::new();
    for id in &ids {
        described.extend(describe(cluster, id).await?);
    }
    Ok(described)
}

/// Leaves out the ids that the coordinator does not know.
async fn describe_at(cluster: &Cluster, broker: i32, ids: &[Str]) -> Result<Vec<TransactionStatus>, Error> {
    let mut described = Vec::new();
    for chunk in ids.chunks(IDS_PER_REQUEST) {
        let request = DescribeTransactionsRequest {
            transactional_ids: chunk.to_vec(),
        };
        let response = cluster.call_within(broker, &request, RESPONSE_TIMEOUT).await?;
        for state in response.transaction_states {
            if state.error_code != ErrorCode::TRANSACTIONAL_ID_NOT_FOUND {
                let what = || format!("describing transactional id {}", state.transactional_id);
                Error::check_coordinator(what, state.error_code)?;
                described.push(status(broker, state));
            }
        }
    }
    Ok(described)
}

fn status(coordinator: i32, state: describe_transactions::TransactionState) -> TransactionStatus {
    let partitions = state.topics.iter().flat_map(|topic| {
        let indexes = topic.partitions.iter();
        indexes.map(|index| ((topic.topic.clone(), *index), None))
    });
    TransactionStatus {
        partitions: partitions.collect(),
        id: Some(state.transactional_id),
        producer_id: state.producer_id,
        producer_epoch: state.producer_epoch,
        state: TransactionState::Coordinated(state.transaction_state),
        coordinator: Some(coordinator),
        started_ms: (state.transaction_start_time_ms >= 0).then_some(state.transaction_start_time_ms),
        timeout_ms: Some(state.transaction_timeout_ms),
    }
}
