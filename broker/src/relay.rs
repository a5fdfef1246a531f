//! Which broker gets a request of a client that reaches only this one, as through `kubectl port-forward`.
//!
//! The client sees every broker at the address of its tunnel (`metadata/brokers`). It still sends each broker only what
//! belongs to that broker, so the first partition, group or transactional id of a request tells which one is meant.
//!
//! This module knows no sockets: `server/relay` carries the requests. The reasons are in
//! docs/internals/decisions/relay.md.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use klamm_client::admin::QueueResource;
use klamm_consensus::MetadataImage;
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::messages::nodes::ForwardRequest;
use klamm_protocol::{ErrorCode, Str};
use klamm_security::Identity;
use klamm_security::acl::{CLUSTER, Operation, ResourceType};

use crate::codec::nodes::NodeRequest;
use crate::codec::{Request, Response};
use crate::config::BrokerConfig;
use crate::coordinator::group::partition_of_key;
use crate::metadata::internal_topics::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use crate::{ConnectionInfo, HealthQuery, codec};

/// The API key of Forward. Without a request in it, it names the client of all later requests of its connection.
pub(crate) const INTRODUCTION: i16 = 20003;

/// The resource types BROKER and BROKER_LOGGER, and that of a broker's problems. Their names are node ids.
const OF_A_BROKER: [i8; 3] = [4, 8, HealthQuery::PROBLEMS];

/// Chooses the brokers for the requests of one connection.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    /// The broker with the share session of this connection. Later requests of a session need not name a partition.
    share_session: Option<BrokerId>,
}

impl Routes {
    /// The brokers that have to handle a request. Empty if any broker can, if only with an error.
    pub(crate) fn brokers(&mut self, image: &MetadataImage, request: &Request) -> Vec<BrokerId> {
        let running = image.brokers().filter(|broker| !broker.fenced);
        let running = running.map(|broker| broker.id);
        let meant = match request {
            // These name no resource, and the client wants a response for the whole cluster.
            Request::ListGroups(_) | Request::ListTransactions(_) => return running.collect(),
            Request::DescribeConfigs(describe)
                if let Some(HealthQuery::LagCauses(group)) = HealthQuery::of(describe) =>
            {
                coordinator(image, CONSUMER_OFFSETS, &group)
            }
            Request::ShareFetch(fetch) if fetch.share_session_epoch == 0 => {
                self.share_session = leader(image, request);
                self.share_session
            }
            Request::ShareFetch(_) | Request::ShareAcknowledge(_) => self.share_session,
            _ => leader(image, request)
                .or_else(|| coordinator(image, CONSUMER_OFFSETS, group(request)?))
                .or_else(|| coordinator(image, TRANSACTION_STATE, transactional_id(request)?))
                .or_else(|| configured(request)),
        };
        running.filter(|id| Some(*id) == meant).collect()
    }
}

/// The leader of the first partition of a request that has one.
fn leader(image: &MetadataImage, request: &Request) -> Option<BrokerId> {
    let by_id = |id: TopicId, index: i32| leader_of(image, id, index);
    let by_name = |name: &Str, index: i32| by_id(image.topic_by_name(name)?.id, index);
    macro_rules! first {
        ($request:expr, $topic:ident . $list:ident, |$each:ident| $leader:expr) => {
            $request
                .topics
                .iter()
                .find_map(|$topic| $topic.$list.iter().find_map(|$each| $leader))
        };
    }
    match request {
        Request::Produce(call) => first!(call, topic.partitions, |each| {
            by_name(&topic.name, each.index).or_else(|| by_id(topic.id, each.index))
        }),
        Request::Fetch(request) => first!(request, topic.partitions, |each| {
            by_name(&topic.topic, each.partition).or_else(|| by_id(TopicId(topic.topic_id), each.partition))
        }),
        Request::ShareFetch(request) => first!(request, topic.partitions, |each| {
            by_id(TopicId(topic.topic_id), each.partition_index)
        }),
        Request::ListOffsets(request) => first!(request, topic.partitions, |each| {
            by_name(&topic.name, each.partition_index)
        }),
        Request::DeleteRecords(request) => first!(request, topic.partitions, |each| {
            by_name(&topic.name, each.partition_index)
        }),
        Request::OffsetForLeaderEpoch(request) => first!(request, topic.partitions, |each| {
            by_name(&topic.topic, each.partition)
        }),
        Request::DescribeProducers(request) => first!(request, topic.partition_indexes, |index| {
            by_name(&topic.name, *index)
        }),
        Request::WriteTxnMarkers(request) => {
            first!(request.markers.first()?, topic.partition_indexes, |index| {
                by_name(&topic.name, *index)
            })
        }
        Request::DescribeConfigs(request) => {
            let resource = request
                .resources
                .first()
                .filter(|first| first.resource_type == QueueResource::TYPE)?;
            let queue = QueueResource::parse(&resource.resource_name)?;
            by_id(image.topic_by_name(queue.topic)?.id, queue.partition)
        }
        Request::MirrorRecords(call) => by_id(call.topic_id, call.partition),
        _ => None,
    }
}

fn leader_of(image: &MetadataImage, topic: TopicId, index: i32) -> Option<BrokerId> {
    let leader = image
        .topic(topic)?
        .partitions
        .get(usize::try_from(index).ok()?)?
        .leader;
    (leader.0 >= 0).then_some(leader)
}

fn coordinator(image: &MetadataImage, topic: &str, key: &Str) -> Option<BrokerId> {
    let topic = image.topic_by_name(topic)?;
    let count = i32::try_from(topic.partitions.len()).ok()?;
    leader_of(image, topic.id, partition_of_key(key, count))
}

/// The internal topic of the coordinator that a client's request is for, and the first group or transactional id.
pub(crate) fn coordinator_key(request: &Request) -> Option<(&'static str, &Str)> {
    let of_group = group(request).map(|group| (CONSUMER_OFFSETS, group));
    let key = of_group.or_else(|| Some((TRANSACTION_STATE, transactional_id(request)?)));
    key.filter(|(_, key)| !key.is_empty())
}

/// The first group of a request for a group coordinator.
fn group(request: &Request) -> Option<&Str> {
    Some(match request {
        Request::JoinGroup(request) => &request.group_id,
        Request::SyncGroup(request) => &request.group_id,
        Request::Heartbeat(request) => &request.group_id,
        Request::LeaveGroup(request) => &request.group_id,
        Request::OffsetCommit(request) => &request.group_id,
        Request::OffsetDelete(request) => &request.group_id,
        Request::TxnOffsetCommit(request) => &request.group_id,
        Request::ConsumerGroupHeartbeat(request) => &request.group_id,
        Request::ShareGroupHeartbeat(request) => &request.group_id,
        Request::StreamsGroupHeartbeat(request) => &request.group_id,
        Request::AlterShareGroupOffsets(request) => &request.group_id,
        Request::DeleteShareGroupOffsets(request) => &request.group_id,
        Request::OffsetFetch(request) => request
            .groups
            .first()
            .map_or(&request.group_id, |first| &first.group_id),
        Request::DescribeShareGroupOffsets(request) => &request.groups.first()?.group_id,
        Request::DescribeGroups(request) => request.groups.first()?,
        Request::DeleteGroups(request) => request.groups_names.first()?,
        Request::ConsumerGroupDescribe(request) => request.group_ids.first()?,
        Request::ShareGroupDescribe(request) => request.group_ids.first()?,
        Request::StreamsGroupDescribe(request) => request.group_ids.first()?,
        _ => return None,
    })
}

/// The first transactional id of a request for a transaction coordinator.
fn transactional_id(request: &Request) -> Option<&Str> {
    match request {
        Request::InitProducerId(request) => request.transactional_id.as_ref(),
        // Only brokers send later versions.
        Request::AddPartitionsToTxn(request) => Some(&request.v3_and_below_transactional_id),
        Request::AddOffsetsToTxn(request) => Some(&request.transactional_id),
        Request::EndTxn(request) => Some(&request.transactional_id),
        Request::DescribeTransactions(request) => request.transactional_ids.first(),
        _ => None,
    }
}

/// The first broker whose settings a request reads or changes.
fn configured(request: &Request) -> Option<BrokerId> {
    macro_rules! first {
        ($request:expr) => {
            $request
                .resources
                .iter()
                .filter(|resource| OF_A_BROKER.contains(&resource.resource_type))
                .find_map(|resource| resource.resource_name.parse().ok().map(BrokerId))
        };
    }
    match request {
        Request::DescribeConfigs(request) => first!(request),
        Request::AlterConfigs(request) => first!(request),
        Request::IncrementalAlterConfigs(request) => first!(request),
        _ => None,
    }
}

/// Joins the responses of two brokers to a request that went to all. The first error counts.
pub(crate) fn join(mut all: Response, more: Response) -> Response {
    let (error, later) = match (&mut all, more) {
        (Response::ListGroups(all), Response::ListGroups(more)) => {
            all.groups.extend(more.groups);
            (&mut all.error_code, more.error_code)
        }
        (Response::ListTransactions(all), Response::ListTransactions(more)) => {
            all.transaction_states.extend(more.transaction_states);
            (&mut all.error_code, more.error_code)
        }
        _ => return all,
    };
    if error.is_none() {
        *error = later;
    }
    all
}

/// Whether a response shows that a share session may be at another broker than its client believes. The client would
/// keep that session for ever, so its connection has to end.
pub(crate) fn is_misrouted(response: &Response) -> bool {
    let mut is_misrouted = false;
    if matches!(response, Response::ShareFetch(_)) {
        response.errors(&mut |code| is_misrouted |= code == ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }
    is_misrouted
}

/// The first request of a connection that this broker opens for a client. It has no response.
pub(crate) fn introduction(client: &ConnectionInfo) -> ForwardRequest {
    let principals = client.identity.principals().iter();
    ForwardRequest {
        request: Bytes::new(),
        principals: principals.map(|principal| Str::from(&**principal)).collect(),
        is_by_token: client.identity.is_by_token(),
        client_host: client.peer.ip().to_string().into(),
        listener: Str::from(&*client.listener),
    }
}

/// The client that a frame introduces; `None` if the frame is no introduction, or if `sender` may not act for others.
pub(crate) fn introduced(
    config: &BrokerConfig,
    image: &MetadataImage,
    sender: &ConnectionInfo,
    frame: &Bytes,
) -> Option<ConnectionInfo> {
    if !frame.starts_with(&INTRODUCTION.to_be_bytes()) || !is_broker(config, image, sender) {
        return None;
    }
    let Request::Node(request) = codec::nodes::decode(frame.clone()).ok()?.request else {
        return None;
    };
    let NodeRequest::Forward(told) = *request else {
        return None;
    };
    if !told.request.is_empty() || told.principals.is_empty() {
        return None;
    }
    let identity = Identity::of_principals(told.principals.iter().map(|name| Arc::from(&**name)).collect());
    let client = ConnectionInfo {
        listener: Arc::from(&*told.listener),
        peer: SocketAddr::new(told.client_host.parse().ok()?, sender.peer.port()),
        local: SocketAddr::new(Ipv4Addr::LOCALHOST.into(), sender.local.port()),
        identity: if told.is_by_token {
            identity.by_token()
        } else {
            identity
        },
        software: None,
    };
    // A part of another broker acts for its user on the listener between brokers. The only voter may have
    // other brokers beside it, although its own settings do not show them.
    let has_peers = !config.cluster.is_alone() || image.brokers().count() > 1;
    if has_peers && client.listener == sender.listener && !client.identity.is_ourselves() {
        let local = sender.local;
        return Some(ConnectionInfo { local, ..client });
    }
    config.cluster.is_tunnelled(&client).then_some(client)
}

/// Whether a connection has the listener and the rights of a broker of this cluster.
fn is_broker(config: &BrokerConfig, image: &MetadataImage, sender: &ConnectionInfo) -> bool {
    let is_allowed = config.security.authorizer.as_ref().is_none_or(|authorizer| {
        let (who, from) = (sender.identity.principals(), sender.peer.ip());
        let rules = &image.security.acls;
        authorizer.is_super(&sender.identity)
            || authorizer.allows(&rules.authorize(
                who,
                from,
                Operation::ClusterAction,
                ResourceType::Cluster,
                CLUSTER,
            ))
    });
    let between = &config.cluster.between_brokers.name;
    is_allowed && *sender.listener == **between && !config.cluster.relay_listeners.contains(between)
}
