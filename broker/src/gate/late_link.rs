//! Keeps the link of a standby from changing a primary. Its broker may have been paused while another one finished the
//! failover, and would then go on with what the old primary had.

use klamm_protocol::messages::*;
use klamm_protocol::{ErrorCode, Str};

use super::{cluster, transactions};
use crate::router::{Request, Response};

/// A link retries this, as it must when a broker has not yet learned that its cluster is a standby.
const CODE: ErrorCode = ErrorCode::COORDINATOR_NOT_AVAILABLE;

/// The resource type of the settings by which a link changes a cluster's role.
const BROKER: i8 = 4;

/// A response whose `list` has the error for each of the `names`.
macro_rules! for_each {
    ($module:ident::$response:ident . $list:ident: $result:ident . $field:ident = $names:expr) => {
        Response::from($module::$response {
            $list: Vec::from_iter($names.map(|name| $module::$result {
                $field: name.clone().into(),
                error_code: CODE,
                ..Default::default()
            })),
            ..Default::default()
        })
    };
}

/// A response with the error for the request as a whole.
macro_rules! whole {
    ($module:ident::$response:ident) => {
        Response::from($module::$response {
            error_code: CODE,
            ..Default::default()
        })
    };
}

/// The response to a link's request in a primary; `None` if it changes nothing but the cluster's role or the link's journal.
pub(super) fn refusal(request: &Request) -> Option<Response> {
    let is_copied = |name: &Str| !name.starts_with("__");
    Some(match request {
        Request::CreateTopics(request) if request.topics.iter().any(|topic| is_copied(&topic.name)) => {
            let names = request.topics.iter().map(|topic| &topic.name);
            for_each!(create_topics::CreateTopicsResponse.topics: CreatableTopicResult.name = names)
        }
        Request::CreatePartitions(request) => {
            let names = request.topics.iter().map(|topic| &topic.name);
            for_each!(create_partitions::CreatePartitionsResponse.results: CreatePartitionsTopicResult.name = names)
        }
        Request::DeleteTopics(request) => {
            let names = request.topic_names.iter();
            for_each!(delete_topics::DeleteTopicsResponse.responses: DeletableTopicResult.name = names)
        }
        Request::IncrementalAlterConfigs(request)
            if request
                .resources
                .iter()
                .any(|resource| resource.resource_type != BROKER) =>
        {
            let results = request.resources.iter().map(|resource| {
                incremental_alter_configs::AlterConfigsResourceResponse {
                    error_code: CODE,
                    error_message: None,
                    resource_type: resource.resource_type,
                    resource_name: resource.resource_name.clone(),
                }
            });
            Response::from(incremental_alter_configs::IncrementalAlterConfigsResponse {
                throttle_time_ms: 0,
                responses: results.collect(),
            })
        }
        Request::CreateAcls(request) => Response::from(create_acls::CreateAclsResponse {
            throttle_time_ms: 0,
            results: cluster::no_acls_created(request, CODE),
        }),
        Request::DeleteAcls(request) => Response::from(delete_acls::DeleteAclsResponse {
            throttle_time_ms: 0,
            filter_results: cluster::no_acls_deleted(request, CODE),
        }),
        Request::AlterClientQuotas(request) => {
            Response::from(alter_client_quotas::AlterClientQuotasResponse {
                throttle_time_ms: 0,
                entries: cluster::no_quotas_altered(request.clone(), CODE),
            })
        }
        Request::AlterUserScramCredentials(request) => {
            let deleted = request.deletions.iter().map(|one| &one.name);
            let names = deleted.chain(request.upsertions.iter().map(|one| &one.name));
            for_each!(alter_user_scram_credentials::AlterUserScramCredentialsResponse.results: AlterUserScramCredentialsResult.user = names)
        }
        Request::DeleteGroups(request) => {
            let names = request.groups_names.iter();
            for_each!(delete_groups::DeleteGroupsResponse.results: DeletableGroupResult.group_id = names)
        }
        Request::LeaveGroup(_) => whole!(leave_group::LeaveGroupResponse),
        Request::OffsetDelete(_) => whole!(offset_delete::OffsetDeleteResponse),
        Request::AlterShareGroupOffsets(_) => {
            whole!(alter_share_group_offsets::AlterShareGroupOffsetsResponse)
        }
        Request::WriteTxnMarkers(request) => Response::from(write_txn_markers::WriteTxnMarkersResponse {
            markers: transactions::not_written(request, CODE),
        }),
        _ => return None,
    })
}
