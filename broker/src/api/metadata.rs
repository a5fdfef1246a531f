//! Metadata (key 3): brokers, topics and the leaders of partitions, as the metadata image has them.
//!
//! A request for a missing topic creates it if `auto.create.topics.enable` is on and the client allows it. Before the
//! request gets here, it has waited briefly for that topic, and for the successor of a lost leader (`control_plane/held`).

use klamm_consensus::{PartitionState, Topic};
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::messages::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic,
};
use klamm_protocol::{ErrorCode, Str};

use crate::api::liveness::BrokerLiveness;
use crate::base::limits::PART_ELEMENTS;
use crate::codec::{Request, RequestContinuation, ResumePosition};
pub(crate) use crate::config::is_valid_name;
use crate::connection::Caller;
use crate::context::Context;
pub(crate) use crate::gate::{CLUSTER_OPERATIONS, OPERATIONS_OMITTED, TOPIC_OPERATIONS};
use crate::metadata::brokers::BrokerList;
use crate::metadata::internal_topics::is_internal;

pub(crate) const KEY: i16 = 3;

/// The first version whose requests may name a topic by its id alone.
const TOPIC_IDS_SINCE: i16 = 12;

/// The first version that tells a missing listener from a missing leader.
const LISTENER_NOT_FOUND_SINCE: i16 = 6;

/// The missing topics that the next part of a request creates.
pub(crate) fn topics_to_create(cx: &Context, request: &MetadataRequest, version: i16) -> Vec<Str> {
    if !cx.config.auto_create_topics || !request.allow_auto_topic_creation {
        return Vec::new();
    }
    let requested = request.topics.iter().flatten().take(PART_ELEMENTS);
    let missing = requested.filter(|topic| {
        matches!(
            find(cx, topic, version),
            Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
        )
    });
    missing.filter_map(|topic| topic.name.clone()).collect()
}

/// Builds the response to a request, or the next part of it.
pub(crate) fn respond(
    cx: &Context,
    liveness: &BrokerLiveness<'_>,
    listed: BrokerList,
    caller: &Caller,
    mut request: MetadataRequest,
) -> (MetadataResponse, Option<RequestContinuation>) {
    let topic_operations = match request.include_topic_authorized_operations {
        true => TOPIC_OPERATIONS,
        false => OPERATIONS_OMITTED,
    };
    let describer = TopicDescriber {
        liveness,
        listed: &listed,
        version: caller.version,
        operations: topic_operations,
    };
    let (mut topics, mut elements) = (Vec::new(), 0);
    let mut fits_after = |topic: MetadataResponseTopic| {
        elements += 1 + topic.partitions.len();
        topics.push(topic);
        elements < PART_ELEMENTS
    };
    let mut after = None;
    // The rest may have to wait for its turn, and holds no memory meanwhile if the first part is empty.
    let is_put_off = caller.resumes.is_none() && is_long(cx, &request, caller.version);
    match &mut request.topics {
        _ if is_put_off => {}
        Some(requested) => {
            let mut left = std::mem::take(requested).into_iter();
            for topic in left.by_ref() {
                let reply = match find(cx, &topic, caller.version) {
                    Ok(found) => describer.describe(found),
                    Err(error_code) => absent(topic, error_code, topic_operations, caller.version),
                };
                if !fits_after(reply) {
                    break;
                }
            }
            *requested = left.collect();
        }
        None => {
            let last_sent = caller
                .resumes
                .as_ref()
                .and_then(|position| position.after.as_ref());
            let mut left = cx.image.topics_after(last_sent);
            let last = left.find(|topic| !fits_after(describer.describe(topic)));
            after = last
                .filter(|_| left.next().is_some())
                .map(|topic| topic.name.clone());
        }
    }
    let brokers = listed.brokers.into_iter().map(|broker| MetadataResponseBroker {
        node_id: broker.id,
        host: broker.host,
        port: broker.port,
        rack: broker.rack,
    });
    let response = MetadataResponse {
        brokers: brokers.collect(),
        cluster_id: Some(cx.image.cluster_id.clone()),
        controller_id: listed.controller_id,
        topics,
        cluster_authorized_operations: match request.include_cluster_authorized_operations {
            true => CLUSTER_OPERATIONS,
            false => OPERATIONS_OMITTED,
        },
        ..MetadataResponse::default()
    };
    let has_rest =
        is_put_off || after.is_some() || request.topics.as_ref().is_some_and(|left| !left.is_empty());
    let request = Request::Metadata(request);
    let position = ResumePosition {
        after,
        ..ResumePosition::default()
    };
    (
        response,
        has_rest.then_some(RequestContinuation {
            request,
            place: position,
        }),
    )
}

/// Whether the response has too many topics and partitions to be built in one part.
fn is_long(cx: &Context, request: &MetadataRequest, version: i16) -> bool {
    let elements = |requested: &MetadataRequestTopic| {
        1 + find(cx, requested, version).map_or(0, |topic| topic.partitions.len())
    };
    let has_many = |requested: &Vec<_>| requested.iter().map(elements).sum::<usize>() > PART_ELEMENTS;
    cx.image.topic_count() + cx.image.partition_count() > PART_ELEMENTS
        && request.topics.as_ref().is_none_or(has_many)
}

/// The topic that a request names.
pub(crate) fn find<'a>(
    cx: &'a Context,
    requested: &MetadataRequestTopic,
    version: i16,
) -> Result<&'a Topic, ErrorCode> {
    if !requested.topic_id.is_zero() {
        // Versions 10 and 11 have the field, but Kafka ignores it there.
        if version < TOPIC_IDS_SINCE {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let found = cx.image.topic(TopicId(requested.topic_id));
        return found.map(|topic| &**topic).ok_or(ErrorCode::UNKNOWN_TOPIC_ID);
    }
    let name = requested.name.as_deref().ok_or(ErrorCode::INVALID_REQUEST)?;
    match cx.image.topic_by_name(name) {
        Some(topic) => Ok(topic),
        None if is_valid_name(name) => Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        None => Err(ErrorCode::INVALID_TOPIC_EXCEPTION),
    }
}

fn absent(
    topic: MetadataRequestTopic,
    error_code: ErrorCode,
    operations: i32,
    version: i16,
) -> MetadataResponseTopic {
    let is_internal = topic.name.as_deref().is_some_and(is_internal);
    let name = match version >= TOPIC_IDS_SINCE {
        // A request by id gets no name back if the topic is unknown.
        true => topic.name.filter(|_| topic.topic_id.is_zero()),
        false => Some(topic.name.unwrap_or(Str::EMPTY)),
    };
    MetadataResponseTopic {
        error_code,
        name,
        topic_id: topic.topic_id,
        is_internal,
        // As in Kafka, a missing topic has these too if the request names it.
        topic_authorized_operations: match topic.topic_id.is_zero() {
            true => operations,
            false => OPERATIONS_OMITTED,
        },
        ..MetadataResponseTopic::default()
    }
}

/// Describes topics for one request.
struct TopicDescriber<'a> {
    liveness: &'a BrokerLiveness<'a>,
    listed: &'a BrokerList,
    version: i16,
    operations: i32,
}

impl TopicDescriber<'_> {
    fn describe(&self, topic: &Topic) -> MetadataResponseTopic {
        let partitions = topic.partitions.iter().zip(0..);
        MetadataResponseTopic {
            name: Some(topic.name.clone()),
            topic_id: topic.id.0,
            is_internal: is_internal(&topic.name),
            partitions: partitions
                .map(|(partition, index)| self.describe_partition(topic.id, index, partition))
                .collect(),
            topic_authorized_operations: self.operations,
            ..MetadataResponseTopic::default()
        }
    }

    /// Kafka: `KRaftMetadataCache.getPartitionMetadata`.
    fn describe_partition(
        &self,
        topic_id: TopicId,
        index: i32,
        partition: &PartitionState,
    ) -> MetadataResponsePartition {
        let serving = self.liveness.serving(topic_id, index, partition);
        // Clients of version 0 look up every replica in the list of brokers.
        let shown = |ids: &[BrokerId]| -> Vec<i32> {
            let mut shown = ids.to_vec();
            shown.retain(|id| self.version > 0 || self.listed.contains(*id));
            shown.into_iter().map(|id| id.0).collect()
        };
        let replica_nodes = shown(&partition.replicas);
        let error_code = if serving.leader_id >= 0 {
            match replica_nodes.len() < partition.replicas.len() {
                true => ErrorCode::REPLICA_NOT_AVAILABLE,
                false => ErrorCode::NONE,
            }
        } else if self.version >= LISTENER_NOT_FOUND_SINCE && self.liveness.lacks_listener(partition.leader) {
            ErrorCode::LISTENER_NOT_FOUND
        } else {
            ErrorCode::LEADER_NOT_AVAILABLE
        };
        MetadataResponsePartition {
            error_code,
            partition_index: index,
            leader_id: serving.leader_id,
            leader_epoch: partition.leader_epoch,
            replica_nodes,
            isr_nodes: shown(&partition.isr),
            offline_replicas: serving.offline_replicas,
        }
    }
}
