//! Access rules for requests about the cluster, its settings, users and rules.

use std::collections::BTreeSet;

use klamm_protocol::messages::alter_client_quotas::{AlterClientQuotasRequest, AlteredEntryData};
use klamm_protocol::messages::alter_replica_log_dirs::*;
use klamm_protocol::messages::alter_user_scram_credentials::*;
use klamm_protocol::messages::backup::{self, BackupRequest};
use klamm_protocol::messages::create_acls::*;
use klamm_protocol::messages::delete_acls::*;
use klamm_protocol::messages::describe_cluster::DescribeClusterResponse;
use klamm_protocol::messages::elect_leaders::*;
use klamm_protocol::{ErrorCode, Str};
use klamm_security::acl::{CLUSTER, Operation, ResourceType};

use super::authorization::{Authorization, DeniedEntries, ResponseFilter};
use super::request_context::{OPERATIONS_OMITTED, RequestContext, message};
use crate::CloseReason;
use crate::codec::Request;
use crate::codec::nodes::NodeRequest;

const DENIED: ErrorCode = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;

/// A client that may not describe the cluster gets no allowed operations.
pub(super) fn fill_operations(client: &RequestContext<'_>, operations: &mut i32) {
    if *operations != OPERATIONS_OMITTED {
        *operations = match client.cluster_quietly(Operation::Describe) {
            true => client.operations(ResourceType::Cluster, CLUSTER),
            false => 0,
        };
    }
}

/// Only brokers and controllers may send these.
pub(super) fn between_nodes(client: &RequestContext<'_>, request: Box<NodeRequest>) -> Authorization {
    match client.cluster(Operation::ClusterAction) {
        true => Authorization::Allow(Request::Node(request)),
        false => Authorization::Disconnect(CloseReason::NoNode),
    }
}

/// Fills in the client's rights, and leaves out what needs the right to describe the cluster.
pub(super) fn hide_cluster(client: &RequestContext<'_>, response: &mut DescribeClusterResponse) {
    fill_operations(client, &mut response.cluster_authorized_operations);
    // The list of old clients has their names and what they do.
    if !client.cluster_quietly(Operation::Describe) {
        response.old_clients = None;
    }
}

/// The right that a step of a backup needs.
pub(super) fn backup_operation(request: &BackupRequest) -> Operation {
    match request.step {
        backup::DESCRIBE => Operation::Describe,
        backup::SYNC | backup::VERIFY | backup::TAKE_OVER => Operation::Alter,
        _ => Operation::ClusterAction,
    }
}

pub(super) fn alter_credentials(
    client: &RequestContext<'_>,
    mut request: AlterUserScramCredentialsRequest,
) -> Authorization {
    let may_alter = client.cluster(Operation::Alter);
    // Only super users may do this for a super user: a client that sets its password can log in as that user.
    let mut denied: BTreeSet<Str> = BTreeSet::new();
    let mut is_denied = |name: &Str| {
        let is_denied = !may_alter || !client.may_alter_credentials(name);
        if is_denied {
            denied.insert(name.clone());
        }
        is_denied
    };
    request.deletions.retain(|deletion| !is_denied(&deletion.name));
    request.upsertions.retain(|upsertion| !is_denied(&upsertion.name));
    let denied: Vec<_> = denied
        .into_iter()
        .map(|user| AlterUserScramCredentialsResult {
            user,
            error_code: DENIED,
            error_message: message(DENIED),
        })
        .collect();
    if !may_alter {
        return Authorization::deny(AlterUserScramCredentialsResponse {
            results: denied,
            ..AlterUserScramCredentialsResponse::default()
        });
    }
    let finish = ResponseFilter::Add(DeniedEntries::AlterUserScramCredentials(denied));
    Authorization::Filter(Request::AlterUserScramCredentials(request), finish)
}

// ---- the entries of denied requests

pub(super) fn not_elected(request: ElectLeadersRequest, error_code: ErrorCode) -> Vec<ReplicaElectionResult> {
    let refuse = |partition_id| PartitionResult {
        partition_id,
        error_code,
        error_message: message(error_code),
    };
    let topics = request.topic_partitions.into_iter().flatten();
    let results = topics.map(|topic| ReplicaElectionResult {
        topic: topic.topic,
        partition_result: topic.partitions.into_iter().map(refuse).collect(),
    });
    results.collect()
}

pub(super) fn not_moved(
    request: AlterReplicaLogDirsRequest,
    error_code: ErrorCode,
) -> Vec<AlterReplicaLogDirTopicResult> {
    let refuse = |partition_index| AlterReplicaLogDirPartitionResult {
        partition_index,
        error_code,
    };
    let topics = request.dirs.into_iter().flat_map(|dir| dir.topics);
    let results = topics.map(|topic| AlterReplicaLogDirTopicResult {
        topic_name: topic.name,
        partitions: topic.partitions.into_iter().map(refuse).collect(),
    });
    results.collect()
}

pub(super) fn no_acls_created(request: &CreateAclsRequest, error_code: ErrorCode) -> Vec<AclCreationResult> {
    let refused = AclCreationResult {
        error_code,
        error_message: message(error_code),
    };
    vec![refused; request.creations.len()]
}

pub(super) fn no_acls_deleted(
    request: &DeleteAclsRequest,
    error_code: ErrorCode,
) -> Vec<DeleteAclsFilterResult> {
    let refused = DeleteAclsFilterResult {
        error_code,
        error_message: message(error_code),
        ..DeleteAclsFilterResult::default()
    };
    vec![refused; request.filters.len()]
}

pub(super) fn no_quotas_altered(
    request: AlterClientQuotasRequest,
    error_code: ErrorCode,
) -> Vec<AlteredEntryData> {
    let entries = request.entries.into_iter().map(|entry| AlteredEntryData {
        error_code,
        error_message: message(error_code),
        entity: entry.entity,
    });
    entries.collect()
}
