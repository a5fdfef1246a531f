//! Completes a response before it is sent. The rights of the client are checked with the rules as they are by then.

use super::authorization::ResponseFilter;
use super::request_context::RequestContext;
use super::{cluster, groups, share, streams, topics, transactions};
use crate::codec::Response;
use crate::context::Context;

impl ResponseFilter {
    /// Changes the handler's response.
    pub(crate) fn apply(self, cx: &Context, response: &mut Response) {
        match self {
            ResponseFilter::Add(denied_entries) => denied_entries.add_to(response),
            ResponseFilter::Throttle(wait_ms, denied_entries) => {
                if let Some(throttle_ms) = response.throttle_time_ms() {
                    *throttle_ms = wait_ms;
                }
                denied_entries.add_to(response);
            }
            ResponseFilter::Hide(client, denied_entries) => {
                if let Some(client) = client.resume(cx) {
                    hide(&client, response);
                }
                denied_entries.add_to(response);
            }
            ResponseFilter::Metadata {
                client,
                asks_for_all,
                denied,
            } => {
                let Response::Metadata(reply) = response else {
                    return;
                };
                if let Some(client) = client.resume(cx) {
                    topics::hide_metadata(&client, reply, asks_for_all);
                }
                reply.topics.extend(denied);
            }
            ResponseFilter::OffsetFetch {
                client,
                parts,
                denied,
            } => {
                let Response::OffsetFetch(reply) = response else {
                    return;
                };
                groups::finish_fetch(client.resume(cx).as_ref(), reply, parts);
                reply.groups.extend(denied);
            }
            ResponseFilter::ShareOffsets {
                client,
                for_all,
                denied,
            } => {
                let Response::DescribeShareGroupOffsets(reply) = response else {
                    return;
                };
                if let Some(client) = client.resume(cx) {
                    share::hide_offsets(&client, reply, &for_all);
                }
                reply.groups.extend(denied);
            }
            ResponseFilter::OffsetDelete(denied) => {
                if let Response::OffsetDelete(reply) = response
                    && reply.error_code.is_none()
                {
                    reply.topics.extend(denied);
                }
            }
            ResponseFilter::Audit(audited) => audited.log(response),
        }
    }
}

/// Has an arm for each API that uses [`ResponseFilter::Hide`].
fn hide(client: &RequestContext<'_>, response: &mut Response) {
    match response {
        Response::CreateTopics(reply) => topics::hide_created(client, reply),
        Response::DescribeTopicPartitions(reply) => topics::fill_operations(client, reply),
        Response::OffsetFetch(reply) => groups::hide_offsets(client, reply),
        Response::DescribeGroups(reply) => groups::fill_operations(client, reply),
        Response::ListGroups(reply) => groups::hide_listed(client, reply),
        Response::ConsumerGroupDescribe(reply) => groups::hide_consumers(client, reply),
        Response::ShareGroupDescribe(reply) => share::hide_groups(client, reply),
        Response::StreamsGroupDescribe(reply) => streams::hide_groups(client, reply),
        Response::DescribeTransactions(reply) => transactions::hide_topics(client, reply),
        Response::ListTransactions(reply) => transactions::hide_listed(client, reply),
        Response::DescribeCluster(reply) => cluster::hide_cluster(client, reply),
        _ => {}
    }
}
