//! Keeps groups and transactions from working in a standby cluster. Their clients get an error that they retry, so they
//! begin after the failover, at the offsets of the cut.

use klamm_consensus::standby::{is_following, is_standby};
use klamm_protocol::messages::{alter_configs, incremental_alter_configs};
use klamm_protocol::messages::{
    consumer_group_heartbeat::ConsumerGroupHeartbeatResponse, end_txn::EndTxnResponse,
    heartbeat::HeartbeatResponse, init_producer_id::InitProducerIdResponse, join_group::JoinGroupResponse,
    offset_commit::OffsetCommitResponse, share_group_heartbeat::ShareGroupHeartbeatResponse,
    streams_group_heartbeat::StreamsGroupHeartbeatResponse, txn_offset_commit::TxnOffsetCommitResponse,
};
use klamm_protocol::standby::{CLIENT_ID, LINK, PEER, is_mirror_setting};
use klamm_protocol::{ErrorCode, Str};
use klamm_security::acl::Operation;

use super::request_context::RequestContext;
use super::{groups, late_link, transactions};
use crate::connection::Caller;
use crate::context::Context;
use crate::router::{Request, Response};

const CODE: ErrorCode = ErrorCode::COORDINATOR_NOT_AVAILABLE;

/// A response with the error for the request as a whole.
macro_rules! whole {
    ($response:ident $(, $field:ident: $value:expr)*) => {
        Response::from($response { error_code: CODE, $($field: $value,)* ..Default::default() })
    };
}

/// Whether the link of a standby has sent a request. This prevents accidents, and grants no right.
pub(crate) fn is_link(caller: &Caller) -> bool {
    caller.client_id.as_deref() == Some(CLIENT_ID)
}

/// Whether the command line, the admin port or the console has sent a request. They only show offsets.
fn is_own_tool(caller: &Caller) -> bool {
    matches!(
        caller.client_id.as_deref(),
        Some("klamm" | "klamm-admin" | "klamm-console")
    )
}

/// Refuses a change of the link's settings without the right to ClusterAction. They truncate logs, and decide from where
/// users and ACLs are copied.
fn settings_refusal(cx: &Context, caller: &Caller, request: &Request) -> Option<Response> {
    let is_denied = |name: &str| {
        (name == LINK || name == PEER || is_mirror_setting(name) && is_standby(&cx.image))
            && RequestContext::new(cx, caller).is_some_and(|client| !client.cluster(Operation::ClusterAction))
    };
    macro_rules! refuse {
        ($request:ident, $module:ident::$response:ident) => {{
            let mut settings = $request.resources.iter().flat_map(|resource| &resource.configs);
            settings.find(|setting| is_denied(&setting.name))?;
            let responses = $request
                .resources
                .iter()
                .map(|resource| $module::AlterConfigsResourceResponse {
                    error_code: ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
                    error_message: Some(
                        "The settings of a standby's link need the right to ClusterAction.".into(),
                    ),
                    resource_type: resource.resource_type,
                    resource_name: resource.resource_name.clone(),
                });
            Some(Response::from($module::$response {
                throttle_time_ms: 0,
                responses: responses.collect(),
            }))
        }};
    }
    match request {
        Request::AlterConfigs(request) => refuse!(request, alter_configs::AlterConfigsResponse),
        Request::IncrementalAlterConfigs(request) => {
            refuse!(
                request,
                incremental_alter_configs::IncrementalAlterConfigsResponse
            )
        }
        _ => None,
    }
}

/// The response to a request that the cluster's role forbids; `None` for any other request.
///
/// In a standby, only the link commits offsets. In a primary it does not, not even during a switch.
pub(crate) fn refusal(cx: &Context, caller: &Caller, request: &Request) -> Option<Response> {
    if let Some(refusal) = settings_refusal(cx, caller, request) {
        return Some(refusal);
    }
    let is_link = is_link(caller);
    let is_allowed = match is_link {
        true => is_following(&cx.image),
        false => !is_standby(&cx.image),
    };
    if is_allowed {
        return None;
    }
    let reason = || Some(Str::from_static("the cluster is a standby"));
    Some(match request {
        Request::JoinGroup(_) => {
            whole!(JoinGroupResponse, generation_id: -1, protocol_name: Some(Str::EMPTY))
        }
        Request::Heartbeat(_) => whole!(HeartbeatResponse),
        // A negative epoch leaves the group.
        Request::ConsumerGroupHeartbeat(request) if request.member_epoch >= 0 => {
            whole!(ConsumerGroupHeartbeatResponse, error_message: reason())
        }
        Request::ShareGroupHeartbeat(request) if request.member_epoch >= 0 => {
            whole!(ShareGroupHeartbeatResponse, error_message: reason())
        }
        Request::StreamsGroupHeartbeat(request) if request.member_epoch >= 0 => {
            whole!(StreamsGroupHeartbeatResponse, error_message: reason())
        }
        Request::InitProducerId(request) if request.transactional_id.is_some() => {
            whole!(InitProducerIdResponse, producer_id: -1)
        }
        Request::EndTxn(_) => whole!(EndTxnResponse),
        Request::OffsetCommit(request) => Response::from(OffsetCommitResponse {
            topics: groups::not_committed(&request.topics, CODE),
            ..Default::default()
        }),
        Request::TxnOffsetCommit(request) => Response::from(TxnOffsetCommitResponse {
            topics: transactions::not_committed(&request.topics, CODE),
            ..Default::default()
        }),
        // A consumer that assigns its partitions itself would begin elsewhere, and later overwrite the offsets of the cut.
        Request::OffsetFetch(request) if !is_link && !is_own_tool(caller) => {
            Response::from(groups::not_fetched(request, caller.version, CODE))
        }
        _ if is_link => return late_link::refusal(request),
        _ => return None,
    })
}
