//! Refuses the requests that a cluster's role forbids.
//!
//! - In a standby, groups and transactions do not work. Their clients get an error that they retry, so they begin after the
//!   failover, at the offsets of the cut. Members from its time as the primary lose their partitions.
//! - Klamm's own parts and commands get an error that they do not retry, as their users wait for the response.
//! - The link of a standby does not change a primary. Its broker may have been paused while another one finished the failover,
//!   and would then go on with what the old primary had. Nor does it change a standby that has seen a later generation.
//! - During a drill, clients work as in a primary, but change nothing that the end of the drill could not undo.

use klamm_consensus::standby::{drill_mode, generation, is_following, is_standby};
use klamm_protocol::messages::*;
use klamm_protocol::standby::{
    DRILL, DrillMode, LINK, PEER, PROBE, PROBE_RESULT, READ_ONLY_REASON, generation_of, is_link_id,
    is_mirror_setting,
};
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_security::acl::Operation;

use super::request_context::RequestContext;
use super::{cluster, groups, transactions};
use crate::codec::{Request, Response};
use crate::connection::Caller;
use crate::context::Context;
use crate::coordinator::share::{StateRpc, build_response};

/// Clients retry this. So does a link, as it must when a broker has not yet learned that its cluster is a standby.
const NOT_YET: ErrorCode = ErrorCode::COORDINATOR_NOT_AVAILABLE;

/// The resource type of the settings by which a link changes a cluster's role.
const BROKER: i8 = 4;

/// The resource types whose settings a link copies: topics and groups.
const COPIED_RESOURCES: [i8; 2] = [2, 32];

/// The error code of a refusal, and the message for the responses that show one.
#[derive(Clone, Copy)]
struct RoleRefusal {
    code: ErrorCode,
    reason: Option<&'static str>,
}

const NO_RIGHT_TO_SETTINGS: RoleRefusal = RoleRefusal {
    code: ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
    reason: Some("The settings of a standby's link need the right to ClusterAction."),
};

const NO_COORDINATOR: RoleRefusal = RoleRefusal {
    code: NOT_YET,
    reason: Some("the cluster is a standby"),
};

const READ_ONLY: RoleRefusal = RoleRefusal {
    code: ErrorCode::POLICY_VIOLATION,
    reason: Some(READ_ONLY_REASON),
};

const KEPT_IN_DRILL: RoleRefusal = RoleRefusal {
    code: ErrorCode::POLICY_VIOLATION,
    reason: Some(
        "During a drill, the standby keeps its topics, settings, users, ACLs and quotas as they are.",
    ),
};

/// Consumers keep their partitions while they lack a coordinator, and would process the records of the new primary too. With
/// this error they give them up, and try to join again.
const FORMER_MEMBER: RoleRefusal = RoleRefusal {
    code: ErrorCode::UNKNOWN_MEMBER_ID,
    ..NO_COORDINATOR
};

const NO_SHARE_SESSION: RoleRefusal = RoleRefusal {
    code: ErrorCode::SHARE_SESSION_NOT_FOUND,
    ..NO_COORDINATOR
};

const LATE_LINK: RoleRefusal = RoleRefusal {
    code: NOT_YET,
    reason: None,
};

/// The response to a request that the cluster's role forbids; `None` for any other request.
pub(crate) fn refusal(cx: &Context, caller: &Caller, request: &Request) -> Option<Response> {
    let refusal = if lacks_right_to_settings(cx, caller, request) {
        NO_RIGHT_TO_SETTINGS
    } else if is_link(caller) {
        refusal_for_link(cx, caller, request)?
    } else if is_drill_open(cx) {
        outlasts_drill(request).then_some(KEPT_IN_DRILL)?
    } else if is_change_by_part(caller, request) && is_following(&cx.image) {
        READ_ONLY
    } else {
        refusal_for_client(cx, caller, request)?
    };
    refused(request, caller.version, refusal)
}

/// Whether the link of a standby has sent a request. This prevents accidents, and grants no right.
fn is_link(caller: &Caller) -> bool {
    caller.client_id.as_deref().is_some_and(is_link_id)
}

fn is_drill_open(cx: &Context) -> bool {
    drill_mode(&cx.image) == Some(DrillMode::Open)
}

/// Whether a request changes a part of the last cut that no rewind brings back.
fn outlasts_drill(request: &Request) -> bool {
    let is_copied = |resource_type: i8| COPIED_RESOURCES.contains(&resource_type);
    match request {
        Request::AlterConfigs(request) => request.resources.iter().any(|one| is_copied(one.resource_type)),
        Request::IncrementalAlterConfigs(request) => {
            request.resources.iter().any(|one| is_copied(one.resource_type))
        }
        Request::CreatePartitions(_)
        | Request::DeleteTopics(_)
        | Request::CreateAcls(_)
        | Request::DeleteAcls(_)
        | Request::AlterClientQuotas(_)
        | Request::AlterUserScramCredentials(_) => true,
        _ => false,
    }
}

/// Whether a platform part or a command changes what the link copies, or needs a coordinator for that. An operator still
/// manages a standby's topics with the command line, and its own users with any tool.
fn is_change_by_part(caller: &Caller, request: &Request) -> bool {
    let client_id = caller.client_id.as_deref().unwrap_or_default();
    let is_interactive = matches!(client_id, "klamm-console" | "klamm-proxy");
    let is_part = is_interactive || matches!(client_id, "klamm-connect" | "klamm-sql");
    match request {
        // Connectors and queries that run outside the brokers wait for the failover, as other consumers do.
        Request::JoinGroup(_) | Request::OffsetFetch(_) => client_id == "klamm-proxy",
        Request::InitProducerId(request) => {
            request.transactional_id.is_some() && client_id == "klamm-registry"
        }
        Request::OffsetCommit(_) => is_interactive || client_id == "klamm",
        Request::CreateTopics(_) | Request::DeleteTopics(_) => is_part,
        Request::AlterConfigs(_) | Request::IncrementalAlterConfigs(_) => {
            is_interactive && outlasts_drill(request)
        }
        Request::CreatePartitions(_)
        | Request::DeleteGroups(_)
        | Request::OffsetDelete(_)
        | Request::AlterShareGroupOffsets(_)
        | Request::DeleteShareGroupOffsets(_) => is_interactive,
        _ => false,
    }
}

/// Whether the command line, the admin port or the console has sent a request. They only show offsets.
fn is_own_tool(caller: &Caller) -> bool {
    matches!(
        caller.client_id.as_deref(),
        Some("klamm" | "klamm-admin" | "klamm-console")
    )
}

/// Whether a request changes the link's settings without the right to ClusterAction. They truncate logs, and decide from where
/// users and ACLs are copied.
fn lacks_right_to_settings(cx: &Context, caller: &Caller, request: &Request) -> bool {
    let is_denied = |name: &str| {
        ([LINK, PEER, DRILL, PROBE, PROBE_RESULT].contains(&name)
            || is_mirror_setting(name) && is_standby(&cx.image))
            && RequestContext::new(cx, caller).is_some_and(|client| !client.cluster(Operation::ClusterAction))
    };
    match request {
        Request::AlterConfigs(request) => {
            let mut settings = request.resources.iter().flat_map(|resource| &resource.configs);
            settings.any(|setting| is_denied(&setting.name))
        }
        Request::IncrementalAlterConfigs(request) => {
            let mut settings = request.resources.iter().flat_map(|resource| &resource.configs);
            settings.any(|setting| is_denied(&setting.name))
        }
        _ => false,
    }
}

/// In a primary, even during a switch, a link changes nothing but the cluster's role and the link's journal. The same holds
/// in an open drill, and for a link of an older generation.
fn refusal_for_link(cx: &Context, caller: &Caller, request: &Request) -> Option<RoleRefusal> {
    let carried = caller.client_id.as_deref().and_then(generation_of);
    let is_outdated = carried.is_some_and(|carried| carried < generation(&cx.image));
    if is_following(&cx.image) && !is_outdated && !is_drill_open(cx) {
        None
    } else if let Request::MirrorRecords(call) = request {
        let topic = cx.image.topic(call.topic_id)?;
        (is_outdated && !topic.name.starts_with("__")).then_some(LATE_LINK)
    } else if needs_coordinator(request) {
        Some(NO_COORDINATOR)
    } else {
        changes_what_is_copied(request).then_some(LATE_LINK)
    }
}

/// In a standby, only the link commits offsets.
fn refusal_for_client(cx: &Context, caller: &Caller, request: &Request) -> Option<RoleRefusal> {
    if !is_standby(&cx.image) {
        return is_early_worker(cx, caller, request).then_some(NO_COORDINATOR);
    }
    // A switch may still be given up, and no new record arrives meanwhile.
    let has_other_primary = is_following(&cx.image);
    let is_refused = match request {
        _ if has_other_primary && is_member_heartbeat(request) => return Some(FORMER_MEMBER),
        Request::ShareFetch(_) | Request::ShareAcknowledge(_) if has_other_primary => {
            return Some(NO_SHARE_SESSION);
        }
        // A consumer that assigns its partitions itself would begin elsewhere, and later overwrite the offsets of the cut.
        Request::OffsetFetch(_) => !is_own_tool(caller),
        _ => needs_coordinator(request),
    };
    is_refused.then_some(NO_COORDINATOR)
}

/// Whether a separate worker of Connect would begin a task while the primary waits for the confirmation of its role
/// (`mirror/decisions/src/role_check.rs`). Running tasks go on, as the restart of a single broker also causes a short wait.
fn is_early_worker(cx: &Context, caller: &Caller, request: &Request) -> bool {
    let setting = |name: &str| {
        cx.image
            .configs(&klamm_consensus::ConfigResource::Broker(None))?
            .get(name)
    };
    let has_value =
        |name, wanted| setting(name).is_some_and(|value| value.trim().eq_ignore_ascii_case(wanted));
    matches!(request, Request::JoinGroup(_) | Request::OffsetFetch(_))
        && caller.client_id.as_deref() == Some("klamm-connect")
        && setting(PEER).is_some()
        && has_value("klamm.standby.confirmed", "false")
        && !has_value("klamm.standby.assumed", "true")
}

/// Whether a request is the heartbeat of a member that has joined its group.
fn is_member_heartbeat(request: &Request) -> bool {
    match request {
        Request::Heartbeat(_) => true,
        Request::ConsumerGroupHeartbeat(request) => request.member_epoch > 0,
        Request::ShareGroupHeartbeat(request) => request.member_epoch > 0,
        Request::StreamsGroupHeartbeat(request) => request.member_epoch > 0,
        _ => false,
    }
}

/// Whether a request keeps a group or a transaction going. A heartbeat with a negative epoch leaves its group.
fn needs_coordinator(request: &Request) -> bool {
    match request {
        Request::JoinGroup(_)
        | Request::Heartbeat(_)
        | Request::EndTxn(_)
        | Request::OffsetCommit(_)
        | Request::TxnOffsetCommit(_) => true,
        Request::ConsumerGroupHeartbeat(request) => request.member_epoch >= 0,
        Request::ShareGroupHeartbeat(request) => request.member_epoch >= 0,
        Request::StreamsGroupHeartbeat(request) => request.member_epoch >= 0,
        Request::InitProducerId(request) => request.transactional_id.is_some(),
        _ => false,
    }
}

/// Whether a request changes the topics, groups, transactions, users, ACLs or quotas that a link copies.
fn changes_what_is_copied(request: &Request) -> bool {
    match request {
        Request::CreateTopics(request) => request.topics.iter().any(|topic| !topic.name.starts_with("__")),
        Request::IncrementalAlterConfigs(request) => request
            .resources
            .iter()
            .any(|resource| resource.resource_type != BROKER),
        Request::CreatePartitions(_)
        | Request::DeleteTopics(_)
        | Request::CreateAcls(_)
        | Request::DeleteAcls(_)
        | Request::AlterClientQuotas(_)
        | Request::AlterUserScramCredentials(_)
        | Request::DeleteGroups(_)
        | Request::LeaveGroup(_)
        | Request::OffsetDelete(_)
        | Request::AlterShareGroupOffsets(_)
        | Request::DeleteShareGroupOffsets(_)
        | Request::WriteShareGroupState(_)
        | Request::WriteTxnMarkers(_) => true,
        _ => false,
    }
}

/// The response that refuses all of a request; `None` for an API that no role forbids.
#[allow(
    clippy::needless_update,
    reason = "one macro builds results with and without further fields"
)]
fn refused(request: &Request, version: i16, RoleRefusal { code, reason }: RoleRefusal) -> Option<Response> {
    let message = || reason.map(Str::from_static);
    // The error is for the request as a whole.
    macro_rules! whole {
        ($module:ident::$response:ident $(, $field:ident: $value:expr)*) => {
            Response::from($module::$response { error_code: code, $($field: $value,)* ..Default::default() })
        };
    }
    // The response's `list` has the error for each of the `names`.
    macro_rules! for_each {
        ($module:ident::$response:ident . $list:ident: $result:ident . $field:ident = $names:expr $(, $more:ident)?) => {
            Response::from($module::$response {
                $list: Vec::from_iter($names.map(|name| $module::$result {
                    $field: name.clone().into(),
                    error_code: code,
                    $($more: message(),)?
                    ..Default::default()
                })),
                ..Default::default()
            })
        };
    }
    macro_rules! for_each_resource {
        ($request:ident, $module:ident::$response:ident) => {
            Response::from($module::$response {
                throttle_time_ms: 0,
                responses: Vec::from_iter($request.resources.iter().map(|resource| {
                    $module::AlterConfigsResourceResponse {
                        error_code: code,
                        error_message: message(),
                        resource_type: resource.resource_type,
                        resource_name: resource.resource_name.clone(),
                    }
                })),
            })
        };
    }
    Some(match request {
        Request::JoinGroup(_) => {
            whole!(join_group::JoinGroupResponse, generation_id: -1, protocol_name: Some(Str::EMPTY))
        }
        Request::Heartbeat(_) => whole!(heartbeat::HeartbeatResponse),
        Request::ConsumerGroupHeartbeat(_) => {
            whole!(consumer_group_heartbeat::ConsumerGroupHeartbeatResponse, error_message: message())
        }
        Request::ShareGroupHeartbeat(_) => {
            whole!(share_group_heartbeat::ShareGroupHeartbeatResponse, error_message: message())
        }
        Request::StreamsGroupHeartbeat(_) => {
            whole!(streams_group_heartbeat::StreamsGroupHeartbeatResponse, error_message: message())
        }
        Request::ShareFetch(_) => whole!(share_fetch::ShareFetchResponse, error_message: message()),
        Request::ShareAcknowledge(_) => {
            whole!(share_acknowledge::ShareAcknowledgeResponse, error_message: message())
        }
        Request::WriteShareGroupState(request) => {
            let (api, states) = StateRpc::Write(request.clone()).split();
            build_response(
                api,
                states.into_iter().map(|(key, _)| (key, code.into())).collect(),
            )
        }
        Request::InitProducerId(_) => whole!(init_producer_id::InitProducerIdResponse, producer_id: -1),
        Request::MirrorRecords(_) => whole!(mirror_records::MirrorRecordsResponse, log_end_offset: -1),
        Request::EndTxn(_) => whole!(end_txn::EndTxnResponse),
        Request::LeaveGroup(_) => whole!(leave_group::LeaveGroupResponse),
        Request::OffsetDelete(_) => whole!(offset_delete::OffsetDeleteResponse),
        Request::AlterShareGroupOffsets(_) => {
            whole!(alter_share_group_offsets::AlterShareGroupOffsetsResponse, error_message: message())
        }
        Request::DeleteShareGroupOffsets(_) => {
            whole!(delete_share_group_offsets::DeleteShareGroupOffsetsResponse, error_message: message())
        }
        Request::OffsetCommit(request) => Response::from(offset_commit::OffsetCommitResponse {
            topics: groups::not_committed(&request.topics, code),
            ..Default::default()
        }),
        Request::TxnOffsetCommit(request) => Response::from(txn_offset_commit::TxnOffsetCommitResponse {
            topics: transactions::not_committed(&request.topics, code),
            ..Default::default()
        }),
        Request::OffsetFetch(request) => Response::from(groups::not_fetched(request, version, code)),
        Request::WriteTxnMarkers(request) => Response::from(write_txn_markers::WriteTxnMarkersResponse {
            markers: transactions::not_written(request, code),
        }),
        Request::DeleteGroups(request) => {
            let names = request.groups_names.iter();
            for_each!(delete_groups::DeleteGroupsResponse.results: DeletableGroupResult.group_id = names)
        }
        Request::CreateTopics(request) => {
            let names = request.topics.iter().map(|topic| &topic.name);
            for_each!(create_topics::CreateTopicsResponse.topics: CreatableTopicResult.name = names, error_message)
        }
        Request::CreatePartitions(request) => {
            let names = request.topics.iter().map(|topic| &topic.name);
            for_each!(create_partitions::CreatePartitionsResponse.results: CreatePartitionsTopicResult.name = names, error_message)
        }
        Request::DeleteTopics(request) => {
            let by_name = request
                .topic_names
                .iter()
                .map(|name| (Some(name.clone()), Uuid::ZERO));
            let by_either = request
                .topics
                .iter()
                .map(|topic| (topic.name.clone(), topic.topic_id));
            let results =
                by_name
                    .chain(by_either)
                    .map(|(name, topic_id)| delete_topics::DeletableTopicResult {
                        name,
                        topic_id,
                        error_code: code,
                        error_message: message(),
                    });
            Response::from(delete_topics::DeleteTopicsResponse {
                throttle_time_ms: 0,
                responses: results.collect(),
            })
        }
        Request::AlterConfigs(request) => for_each_resource!(request, alter_configs::AlterConfigsResponse),
        Request::IncrementalAlterConfigs(request) => {
            for_each_resource!(
                request,
                incremental_alter_configs::IncrementalAlterConfigsResponse
            )
        }
        Request::CreateAcls(request) => Response::from(create_acls::CreateAclsResponse {
            throttle_time_ms: 0,
            results: cluster::no_acls_created(request, code),
        }),
        Request::DeleteAcls(request) => Response::from(delete_acls::DeleteAclsResponse {
            throttle_time_ms: 0,
            filter_results: cluster::no_acls_deleted(request, code),
        }),
        Request::AlterClientQuotas(request) => {
            Response::from(alter_client_quotas::AlterClientQuotasResponse {
                throttle_time_ms: 0,
                entries: cluster::no_quotas_altered(request.clone(), code),
            })
        }
        Request::AlterUserScramCredentials(request) => {
            let deleted = request.deletions.iter().map(|one| &one.name);
            let names = deleted.chain(request.upsertions.iter().map(|one| &one.name));
            for_each!(alter_user_scram_credentials::AlterUserScramCredentialsResponse.results: AlterUserScramCredentialsResult.user = names, error_message)
        }
        _ => return None,
    })
}
