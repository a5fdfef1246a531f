//! Kinds of groups that are switched off, by their feature or by `group.coordinator.rebalance.protocols`. As in Kafka,
//! their requests get UNSUPPORTED_VERSION before any other check. The groups and their offsets stay.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::{
    alter_share_group_offsets, consumer_group_describe, consumer_group_heartbeat, delete_share_group_offsets,
    describe_share_group_offsets, share_acknowledge, share_fetch, share_group_describe,
    share_group_heartbeat, streams_group_describe, streams_group_heartbeat,
};

use crate::codec::{Request, Response};
use crate::config::features::{Feature, GROUP_VERSION, SHARE_VERSION, STREAMS_VERSION};
use crate::context::Context;

/// A response with the error for the request as a whole.
macro_rules! whole {
    ($api:ident::$response:ident) => {
        Response::from($api::$response {
            error_code: ErrorCode::UNSUPPORTED_VERSION,
            ..Default::default()
        })
    };
}

/// A response with the error for each of these groups.
macro_rules! each {
    ($api:ident::$response:ident, $group:ident, $ids:expr) => {
        Response::from($api::$response {
            groups: $ids
                .map(|id| $api::$group {
                    group_id: id.clone(),
                    error_code: ErrorCode::UNSUPPORTED_VERSION,
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        })
    };
}

/// The response to a request for a kind of group that is off; `None` for any other request.
pub(crate) fn refusal(cx: &Context, request: &Request) -> Option<Response> {
    let is_off = |feature: &Feature| feature.level(&cx.image) == 0;
    let no_consumers = || !cx.config.group.consumer.is_on || is_off(&GROUP_VERSION);
    let no_streams = || !cx.config.group.streams.is_on || is_off(&STREAMS_VERSION);
    // Kafka ignores `share` in the setting.
    let no_shares = || is_off(&SHARE_VERSION);
    Some(match request {
        Request::ConsumerGroupHeartbeat(_) if no_consumers() => {
            whole!(consumer_group_heartbeat::ConsumerGroupHeartbeatResponse)
        }
        Request::ConsumerGroupDescribe(requested) if no_consumers() => each!(
            consumer_group_describe::ConsumerGroupDescribeResponse,
            DescribedGroup,
            requested.group_ids.iter()
        ),
        Request::StreamsGroupHeartbeat(_) if no_streams() => {
            whole!(streams_group_heartbeat::StreamsGroupHeartbeatResponse)
        }
        Request::StreamsGroupDescribe(requested) if no_streams() => each!(
            streams_group_describe::StreamsGroupDescribeResponse,
            DescribedGroup,
            requested.group_ids.iter()
        ),
        Request::ShareGroupHeartbeat(_) if no_shares() => {
            whole!(share_group_heartbeat::ShareGroupHeartbeatResponse)
        }
        Request::ShareGroupDescribe(requested) if no_shares() => each!(
            share_group_describe::ShareGroupDescribeResponse,
            DescribedGroup,
            requested.group_ids.iter()
        ),
        Request::ShareFetch(_) if no_shares() => whole!(share_fetch::ShareFetchResponse),
        Request::ShareAcknowledge(_) if no_shares() => whole!(share_acknowledge::ShareAcknowledgeResponse),
        Request::DescribeShareGroupOffsets(requested) if no_shares() => each!(
            describe_share_group_offsets::DescribeShareGroupOffsetsResponse,
            DescribeShareGroupOffsetsResponseGroup,
            requested.groups.iter().map(|group| &group.group_id)
        ),
        Request::AlterShareGroupOffsets(_) if no_shares() => {
            whole!(alter_share_group_offsets::AlterShareGroupOffsetsResponse)
        }
        Request::DeleteShareGroupOffsets(_) if no_shares() => {
            whole!(delete_share_group_offsets::DeleteShareGroupOffsetsResponse)
        }
        _ => return None,
    })
}
