//! Requests of brokers to a controller on another node, as Kafka's own messages. `api/forward` forwards requests of
//! clients.

use bytes::Bytes;
use klamm_consensus::record::MetadataRecord;
use klamm_consensus::{
    ApiError, BrokerHeartbeatReply, ControllerRequest, ControllerResponse, CreatedTopic, IsrChange, NewTopic,
    PartitionState, ProducerIdBlock, TierChange,
};
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::messages::allocate_producer_ids::AllocateProducerIdsRequest;
use klamm_protocol::messages::alter_partition::{
    AlterPartitionRequest, AlterPartitionResponse, BrokerState, PartitionData, TopicData,
};
use klamm_protocol::messages::broker_heartbeat::BrokerHeartbeatRequest;
use klamm_protocol::messages::broker_registration::{BrokerRegistrationRequest, Feature, Listener};
use klamm_protocol::messages::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, CreateTopicsResponse,
};
use klamm_protocol::messages::nodes::{AlterTiersRequest, AlteredTier, ForwardRequest};
use klamm_protocol::{ErrorCode, Str, frame};
use klamm_security::Identity;

use crate::codec::Response;
use crate::peers::{PeerRequest, PeerResponse};

/// The key of CreateTopics, and its first version that returns topic ids.
const CREATE_TOPICS: (i16, i16) = (19, 7);

/// The message for another node; `None` for requests that only clients send.
pub(super) fn request(request: ControllerRequest) -> Option<PeerRequest> {
    Some(match request {
        ControllerRequest::RegisterBroker(asked) => {
            let listeners = asked.endpoints.into_iter().map(|endpoint| Listener {
                name: endpoint.name,
                host: endpoint.host,
                port: endpoint.port,
                security_protocol: endpoint.security_protocol,
            });
            let features = asked.features.into_iter().map(|(name, min, max)| Feature {
                name,
                min_supported_version: min,
                max_supported_version: max,
            });
            PeerRequest::BrokerRegistration(BrokerRegistrationRequest {
                broker_id: asked.id.0,
                cluster_id: asked.cluster_id.unwrap_or_default(),
                incarnation_id: asked.incarnation,
                listeners: listeners.collect(),
                features: features.collect(),
                rack: asked.rack,
                is_migrating_zk_broker: false,
                log_dirs: asked.directory_ids,
                log_paths: asked.log_paths,
                cordoned_paths: asked.cordoned_paths,
                previous_broker_epoch: asked.previous_epoch,
                synced_broker_epoch: asked.synced.as_ref().map_or(-1, |run| run.broker_epoch),
                synced_topics: (asked.synced.and_then(|run| run.topics))
                    .map(|topics| topics.into_iter().map(|id| id.0).collect()),
            })
        }
        ControllerRequest::Heartbeat(asked) => PeerRequest::BrokerHeartbeat(BrokerHeartbeatRequest {
            broker_id: asked.broker_id.0,
            broker_epoch: asked.broker_epoch,
            current_metadata_offset: asked.metadata_index.cast_signed(),
            want_fence: asked.wants_fence,
            want_shut_down: asked.wants_stop,
            offline_log_dirs: asked.lost_directory_ids,
            cordoned_log_dirs: Some(asked.full_directory_ids).filter(|full| !full.is_empty()),
            replicas: asked.replicas.into_iter().map(super::reports::encode).collect(),
            room_bytes: (asked.growth.as_ref())
                .map_or(-1, |report| i64::try_from(report.room_bytes).unwrap_or(i64::MAX)),
            growing_partitions: asked
                .growth
                .as_ref()
                .map(super::reports::encode_sizes)
                .unwrap_or_default(),
        }),
        ControllerRequest::AlterIsr {
            broker_id,
            broker_epoch,
            changes,
        } => PeerRequest::AlterPartition(AlterPartitionRequest {
            broker_id: broker_id.0,
            broker_epoch,
            topics: changes.into_iter().map(isr_change).collect(),
        }),
        ControllerRequest::AlterTiers {
            broker_id,
            broker_epoch,
            changes,
        } => PeerRequest::AlterTiers(AlterTiersRequest {
            broker_id: broker_id.0,
            broker_epoch,
            changes: changes.iter().map(tier_change).collect(),
            ..AlterTiersRequest::default()
        }),
        ControllerRequest::AlterBackup { broker_id, state } => PeerRequest::AlterTiers(AlterTiersRequest {
            broker_id: broker_id.0,
            broker_epoch: state.broker_epoch,
            changes: Vec::new(),
            backup: MetadataRecord::from(state).encode(),
        }),
        ControllerRequest::AllocateProducerIds {
            broker_id,
            broker_epoch,
        } => PeerRequest::AllocateProducerIds(AllocateProducerIdsRequest {
            broker_id: broker_id.0,
            broker_epoch,
        }),
        ControllerRequest::CreateTopics {
            topics,
            validate_only,
        } => {
            let request = CreateTopicsRequest {
                topics: topics.into_iter().map(new_topic).collect(),
                timeout_ms: 30_000,
                validate_only,
            };
            let (key, version) = CREATE_TOPICS;
            let parts = frame::encode_request(key, version, 0, None, &request).ok()?;
            forward(&Identity::ourselves(), "", "", &parts)
        }
        _ => return None,
    })
}

/// Wraps a client's request for the controller. `parts` includes its length.
pub(crate) fn forward(identity: &Identity, host: &str, listener: &str, parts: &[Bytes]) -> PeerRequest {
    let principals = identity.principals().iter();
    PeerRequest::Forward(ForwardRequest {
        request: Bytes::from(parts.concat()).slice(4..),
        principals: principals.map(|principal| Str::from(&**principal)).collect(),
        is_by_token: identity.is_by_token(),
        client_host: host.into(),
        listener: listener.into(),
    })
}

fn isr_change(change: IsrChange) -> TopicData {
    let isr = change.isr.into_iter().map(|(id, epoch)| BrokerState {
        broker_id: id.0,
        broker_epoch: epoch,
    });
    TopicData {
        topic_id: change.topic_id.0,
        partitions: vec![PartitionData {
            partition_index: change.partition,
            leader_epoch: change.leader_epoch,
            new_isr_with_epochs: isr.collect(),
            leader_recovery_state: i8::from(change.is_recovering),
            partition_epoch: change.partition_epoch,
            ..PartitionData::default()
        }],
        ..TopicData::default()
    }
}

fn tier_change(change: &TierChange) -> AlteredTier {
    let (step, pointer) = change.step.encode();
    AlteredTier {
        topic_id: change.key.topic_id.0,
        partition: change.key.partition,
        leader_epoch: change.leader_epoch,
        tier_id: change.known.0,
        tier_version: change.known.1,
        step,
        pointer,
    }
}

fn new_topic(topic: NewTopic) -> CreatableTopic {
    let configs = topic.configs.into_iter();
    CreatableTopic {
        name: topic.name,
        num_partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        assignments: Vec::new(),
        configs: configs
            .map(|(name, value)| CreatableTopicConfig { name, value })
            .collect(),
    }
}

/// The controller's response from another node's message; `None` if it does not fit the request.
pub(super) fn response(response: PeerResponse) -> Option<ControllerResponse> {
    let refused = |code| Some(ControllerResponse::Refused(ApiError::code(code)));
    Some(match response {
        PeerResponse::BrokerRegistration(response) => match response.error_code {
            ErrorCode::NONE => ControllerResponse::RegisterBroker(response.broker_epoch),
            code => return refused(code),
        },
        PeerResponse::BrokerHeartbeat(response) => match response.error_code {
            ErrorCode::NONE => ControllerResponse::Heartbeat(BrokerHeartbeatReply {
                is_caught_up: response.is_caught_up,
                is_fenced: response.is_fenced,
                may_stop: response.should_shut_down,
            }),
            code => return refused(code),
        },
        PeerResponse::AlterPartition(response) => match response.error_code {
            ErrorCode::NONE => ControllerResponse::AlterIsr(altered(response)),
            code => return refused(code),
        },
        PeerResponse::AlterTiers(response) => match response.error_code {
            ErrorCode::NONE => ControllerResponse::AlterTiers,
            code => return refused(code),
        },
        PeerResponse::AllocateProducerIds(response) => match response.error_code {
            ErrorCode::NONE => ControllerResponse::AllocateProducerIds(ProducerIdBlock {
                first: response.producer_id_start,
                count: response.producer_id_len,
            }),
            code => return refused(code),
        },
        PeerResponse::Forward(response) => match response.error_code {
            ErrorCode::NONE => match Response::decode(CREATE_TOPICS.0, CREATE_TOPICS.1, response.response) {
                Ok(Response::CreateTopics(created)) => {
                    ControllerResponse::CreateTopics(created_topics(created))
                }
                _ => return None,
            },
            code => return refused(code),
        },
        _ => return None,
    })
}

type AlteredPartition = (TopicId, i32, Result<PartitionState, ErrorCode>);

fn altered(response: AlterPartitionResponse) -> Vec<AlteredPartition> {
    let topics = response.topics.into_iter().flat_map(|topic| {
        let id = TopicId(topic.topic_id);
        topic.partitions.into_iter().map(move |partition| (id, partition))
    });
    let topics = topics.map(|(id, partition)| {
        let result = match partition.error_code {
            ErrorCode::NONE => {
                let isr = partition.isr.into_iter().map(BrokerId).collect();
                let mut now = PartitionState::new(Vec::new(), isr, BrokerId(partition.leader_id));
                now.leader_epoch = partition.leader_epoch;
                now.partition_epoch = partition.partition_epoch;
                Ok(now)
            }
            code => Err(code),
        };
        (id, partition.partition_index, result)
    });
    topics.collect()
}

fn created_topics(response: CreateTopicsResponse) -> Vec<(Str, Result<CreatedTopic, ApiError>)> {
    let topics = response.topics.into_iter().map(|topic| {
        let result = match topic.error_code {
            ErrorCode::NONE => Ok(CreatedTopic {
                id: TopicId(topic.topic_id),
                partitions: topic.num_partitions,
                replication_factor: topic.replication_factor,
                configs: Default::default(),
            }),
            code => Err(ApiError {
                code,
                message: topic.error_message,
            }),
        };
        (topic.name, result)
    });
    topics.collect()
}
