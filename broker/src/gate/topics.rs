//! Access rules for requests about topics.

use klamm_consensus::controller::hide_colliding_topic;
use klamm_protocol::messages::create_topics::*;
use klamm_protocol::messages::delete_records::*;
use klamm_protocol::messages::delete_topics::*;
use klamm_protocol::messages::describe_producers::{self, PartitionResponse};
use klamm_protocol::messages::describe_topic_partitions::*;
use klamm_protocol::messages::list_offsets::*;
use klamm_protocol::messages::metadata::*;
use klamm_protocol::messages::offset_for_leader_epoch::*;
use klamm_protocol::messages::produce::{PartitionProduceResponse, TopicProduceResponse};
use klamm_protocol::{ErrorCode, Str};
use klamm_security::acl::{Operation, ResourceType};

use super::authorization::{Authorization, DeniedEntries, ResponseFilter};
use super::request_context::{OPERATIONS_OMITTED, RequestContext, message};
use super::settings;
use crate::CloseReason;
use crate::codec::Request;
use crate::codec::produced::{ProduceCall, ProducePartition, ProduceTopic};
use crate::metadata::internal_topics::is_internal;

const DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;

pub(super) fn produce(client: &RequestContext<'_>, mut call: ProduceCall) -> Authorization {
    let transactional =
        |topic: &ProduceTopic| topic.partitions.iter().any(ProducePartition::is_transactional);
    let refuse = |topics: Vec<ProduceTopic>, code: ErrorCode| -> Vec<TopicProduceResponse> {
        let refuse = |topic: ProduceTopic| TopicProduceResponse {
            name: topic.name,
            topic_id: topic.id.0,
            partition_responses: topic
                .partitions
                .iter()
                .map(|partition| PartitionProduceResponse {
                    index: partition.index,
                    error_code: code,
                    base_offset: -1,
                    ..PartitionProduceResponse::default()
                })
                .collect(),
        };
        topics.into_iter().map(refuse).collect()
    };
    // The right to the transactional id itself is needed too, not only when the partitions were added (CVE-2018-17196).
    if call.topics.iter().any(transactional)
        && !client.transaction(
            Operation::Write,
            call.transactional_id.as_deref().unwrap_or_default(),
        )
    {
        if call.acks == 0 {
            return Authorization::Disconnect(CloseReason::UnacknowledgedProduceFailed);
        }
        let responses = refuse(call.topics, ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
        return Authorization::deny(klamm_protocol::messages::produce::ProduceResponse {
            responses,
            ..Default::default()
        });
    }
    let is_denied = |topic: &mut ProduceTopic| !client.topic_or_id(Operation::Write, &topic.name, topic.id.0);
    let denied: Vec<ProduceTopic> = call.topics.extract_if(.., is_denied).collect();
    if denied.is_empty() {
        return Authorization::Allow(Request::Produce(call));
    }
    if call.acks == 0 {
        return Authorization::Disconnect(CloseReason::UnacknowledgedProduceFailed);
    }
    let denied = refuse(denied, DENIED);
    Authorization::Filter(
        Request::Produce(call),
        ResponseFilter::Add(DeniedEntries::Produce(denied)),
    )
}

pub(super) fn metadata(client: &RequestContext<'_>, mut request: MetadataRequest) -> Authorization {
    let asks_for_all = request.topics.is_none();
    let creates = client.cx.config.auto_create_topics && request.allow_auto_topic_creation;
    // Naming a missing topic would create it.
    let may_create = |name: &Str| {
        !creates
            || client.cx.image.topic_by_name(name).is_some()
            || client.cluster_quietly(Operation::Create)
            || client.topic(Operation::Create, name)
    };
    let is_denied = |topic: &mut MetadataRequestTopic| {
        let name = topic.name.clone().unwrap_or_default();
        let may_see = client.topic_or_id(Operation::Describe, &name, topic.topic_id);
        !may_see || topic.topic_id.is_zero() && !may_create(&name)
    };
    let denied: Vec<MetadataResponseTopic> = request
        .topics
        .iter_mut()
        .flat_map(|topics| topics.extract_if(.., is_denied))
        .map(|topic| MetadataResponseTopic {
            error_code: DENIED,
            is_internal: topic.topic_id.is_zero() && topic.name.as_deref().is_some_and(is_internal),
            // A client that asks by id does not learn the topic's name.
            name: topic.name.filter(|_| topic.topic_id.is_zero()),
            topic_id: topic.topic_id,
            topic_authorized_operations: OPERATIONS_OMITTED,
            ..MetadataResponseTopic::default()
        })
        .collect();
    let finish = ResponseFilter::Metadata {
        client: client.keep(),
        asks_for_all,
        denied,
    };
    Authorization::Filter(Request::Metadata(request), finish)
}

/// Leaves out the topics that the client may not see, and fills in its rights.
pub(super) fn hide_metadata(
    client: &RequestContext<'_>,
    response: &mut MetadataResponse,
    asks_for_all: bool,
) {
    let may_see = |topic: &MetadataResponseTopic| {
        client.topic_quietly(Operation::Describe, topic.name.as_deref().unwrap_or_default())
    };
    if asks_for_all {
        response.topics.retain(may_see);
    }
    for topic in &mut response.topics {
        if topic.topic_authorized_operations != OPERATIONS_OMITTED {
            let name = topic.name.as_deref().unwrap_or_default();
            topic.topic_authorized_operations = client.operations(ResourceType::Topic, name);
        }
    }
    super::cluster::fill_operations(client, &mut response.cluster_authorized_operations);
}

pub(super) fn create_topics(client: &RequestContext<'_>, mut request: CreateTopicsRequest) -> Authorization {
    let refuse = |topic: CreatableTopic| CreatableTopicResult {
        name: topic.name,
        error_code: DENIED,
        error_message: Some(Str::from_static("Authorization failed.")),
        ..CreatableTopicResult::default()
    };
    let mut denied: Vec<_> = if client.cluster_quietly(Operation::Create) {
        Vec::new()
    } else {
        let is_denied = |topic: &mut CreatableTopic| !client.topic(Operation::Create, &topic.name);
        request.topics.extract_if(.., is_denied).map(refuse).collect()
    };
    request.topics.retain(|topic| {
        let Err(denial) = settings::may_create_with(client, topic) else {
            return true;
        };
        denied.push(CreatableTopicResult {
            name: topic.name.clone(),
            error_code: DENIED,
            error_message: denial.message,
            ..CreatableTopicResult::default()
        });
        false
    });
    let finish = ResponseFilter::Hide(client.keep(), DeniedEntries::CreateTopics(denied));
    Authorization::Filter(Request::CreateTopics(request), finish)
}

/// The right to create a topic does not include the right to read its settings, or to learn the name of another topic.
pub(super) fn hide_created(client: &RequestContext<'_>, response: &mut CreateTopicsResponse) {
    for message in response
        .topics
        .iter_mut()
        .filter_map(|topic| topic.error_message.as_mut())
    {
        if let Some(hidden) =
            hide_colliding_topic(message, |other| client.topic_quietly(Operation::Describe, other))
        {
            *message = hidden.into();
        }
    }
    let hides = |topic: &&mut CreatableTopicResult| {
        topic.error_code.is_none() && !client.topic_quietly(Operation::DescribeConfigs, &topic.name)
    };
    for topic in response.topics.iter_mut().filter(hides) {
        topic.topic_config_error_code = DENIED;
        (topic.num_partitions, topic.replication_factor) = (-1, -1);
        topic.configs = Some(Vec::new());
    }
}

pub(super) fn delete_topics(client: &RequestContext<'_>, mut request: DeleteTopicsRequest) -> Authorization {
    if !client.cx.config.delete_topic_enable || client.cluster_quietly(Operation::Delete) {
        return Authorization::Allow(Request::DeleteTopics(request));
    }
    let exists = |name: &str| client.cx.image.topic_by_name(name).is_some();
    let is_denied = |name: &str| {
        let may_see = client.topic(Operation::Describe, name);
        !may_see || exists(name) && !client.topic(Operation::Delete, name)
    };
    let refuse = |name, topic_id| DeletableTopicResult {
        name,
        topic_id,
        error_code: DENIED,
        error_message: message(DENIED),
    };
    let mut denied: Vec<_> = request
        .topic_names
        .extract_if(.., |name| is_denied(name))
        .map(|name| refuse(Some(name), klamm_protocol::Uuid::ZERO))
        .collect();
    let is_state_denied = |topic: &mut DeleteTopicState| match &topic.name {
        Some(name) => is_denied(name),
        None => !client.topic_or_id(Operation::Delete, "", topic.topic_id),
    };
    let states = request.topics.extract_if(.., is_state_denied).map(|topic| {
        let known = client
            .cx
            .image
            .topic(klamm_protocol::ids::TopicId(topic.topic_id));
        let seen = known.filter(|known| client.topic_quietly(Operation::Describe, &known.name));
        refuse(
            topic.name.or_else(|| seen.map(|known| known.name.clone())),
            topic.topic_id,
        )
    });
    denied.extend(states);
    Authorization::Filter(
        Request::DeleteTopics(request),
        ResponseFilter::Add(DeniedEntries::DeleteTopics(denied)),
    )
}

pub(super) fn leader_epochs(
    client: &RequestContext<'_>,
    mut request: OffsetForLeaderEpochRequest,
) -> Authorization {
    if client.cluster_quietly(Operation::ClusterAction) {
        return Authorization::Allow(Request::OffsetForLeaderEpoch(request));
    }
    let is_denied = |topic: &mut OffsetForLeaderTopic| !client.topic(Operation::Describe, &topic.topic);
    let denied: Vec<_> = request
        .topics
        .extract_if(.., is_denied)
        .map(|topic| OffsetForLeaderTopicResult {
            topic: topic.topic,
            partitions: topic
                .partitions
                .iter()
                .map(|partition| EpochEndOffset {
                    partition: partition.partition,
                    error_code: DENIED,
                    ..EpochEndOffset::default()
                })
                .collect(),
        })
        .collect();
    let finish = ResponseFilter::Add(DeniedEntries::OffsetForLeaderEpoch(denied));
    Authorization::Filter(Request::OffsetForLeaderEpoch(request), finish)
}

pub(super) fn describe_partitions(
    client: &RequestContext<'_>,
    mut request: DescribeTopicPartitionsRequest,
) -> Authorization {
    type Topic = klamm_protocol::messages::describe_topic_partitions::TopicRequest;
    let mut denied = Vec::new();
    if request.topics.is_empty() {
        // A request for all topics gets those that the client may see. The cursor must not name another one either.
        let topics = client.cx.image.topics();
        let seen = topics.filter(|topic| client.topic_quietly(Operation::Describe, &topic.name));
        request.topics = seen
            .map(|topic| Topic {
                name: topic.name.clone(),
            })
            .collect();
        if let Some(cursor) = &mut request.cursor {
            let next = request
                .topics
                .iter()
                .find(|topic| *topic.name >= *cursor.topic_name);
            match next {
                Some(next) if next.name != cursor.topic_name => {
                    (cursor.topic_name, cursor.partition_index) = (next.name.clone(), 0);
                }
                Some(_) => {}
                None => request.topics.clear(),
            }
        }
    } else {
        let is_denied = |topic: &mut Topic| !client.topic(Operation::Describe, &topic.name);
        denied.extend(request.topics.extract_if(.., is_denied).map(|topic| {
            DescribeTopicPartitionsResponseTopic {
                error_code: DENIED,
                is_internal: is_internal(&topic.name),
                name: Some(topic.name),
                topic_authorized_operations: OPERATIONS_OMITTED,
                ..DescribeTopicPartitionsResponseTopic::default()
            }
        }));
    }
    if request.topics.is_empty() {
        // The handler would take an empty list for all topics.
        return Authorization::deny(DescribeTopicPartitionsResponse {
            topics: denied,
            ..DescribeTopicPartitionsResponse::default()
        });
    }
    let finish = ResponseFilter::Hide(client.keep(), DeniedEntries::DescribeTopicPartitions(denied));
    Authorization::Filter(Request::DescribeTopicPartitions(request), finish)
}

/// Fills in the client's rights for each topic.
pub(super) fn fill_operations(client: &RequestContext<'_>, response: &mut DescribeTopicPartitionsResponse) {
    for topic in &mut response.topics {
        let name = topic.name.as_deref().unwrap_or_default();
        topic.topic_authorized_operations = client.operations(ResourceType::Topic, name);
    }
}

// ---- the partitions of denied topics

pub(super) fn no_offsets(
    topic: &ListOffsetsTopic,
    error_code: ErrorCode,
) -> Vec<ListOffsetsPartitionResponse> {
    let refuse = |partition: &ListOffsetsPartition| ListOffsetsPartitionResponse {
        partition_index: partition.partition_index,
        error_code,
        ..ListOffsetsPartitionResponse::default()
    };
    topic.partitions.iter().map(refuse).collect()
}

pub(super) fn not_deleted(
    topic: &DeleteRecordsTopic,
    error_code: ErrorCode,
) -> Vec<DeleteRecordsPartitionResult> {
    let refuse = |partition: &DeleteRecordsPartition| DeleteRecordsPartitionResult {
        partition_index: partition.partition_index,
        low_watermark: -1,
        error_code,
    };
    topic.partitions.iter().map(refuse).collect()
}

pub(super) fn no_producers(
    topic: &describe_producers::TopicRequest,
    error_code: ErrorCode,
) -> Vec<PartitionResponse> {
    let refuse = |partition_index: &i32| PartitionResponse {
        partition_index: *partition_index,
        error_code,
        error_message: message(error_code),
        ..PartitionResponse::default()
    };
    topic.partition_indexes.iter().map(refuse).collect()
}
