//! Requests of other nodes to the active controller. BrokerRegistration (62), BrokerHeartbeat (63), AlterPartition (56)
//! and AllocateProducerIds (67) are Kafka's messages with Kafka's error codes. With JoinQuorum, a controller becomes a
//! member of the quorum.

use klamm_consensus::record::MetadataRecord;
use klamm_consensus::{
    BrokerHeartbeat, BrokerRegistration, ControllerRequest, ControllerResponse, Endpoint, IsrChange,
    NewMember, SyncedRun, TierChange, TierStep,
};
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::messages::allocate_producer_ids::{
    AllocateProducerIdsRequest, AllocateProducerIdsResponse,
};
use klamm_protocol::messages::alter_partition::{
    AlterPartitionRequest, AlterPartitionResponse, AlteredPartitionData, AlteredTopicData,
};
use klamm_protocol::messages::broker_heartbeat::{BrokerHeartbeatRequest, BrokerHeartbeatResponse};
use klamm_protocol::messages::broker_registration::{BrokerRegistrationRequest, BrokerRegistrationResponse};
use klamm_protocol::messages::nodes::{
    AlterTiersRequest, AlterTiersResponse, JoinQuorumRequest, JoinQuorumResponse,
};
use klamm_storage::LogKey;

use crate::codec::Response;
use crate::context::Context;
use crate::metadata::refusal;

/// How long the controller may take. After that, the other node asks again.
pub(super) const TIMEOUT_MS: u64 = 5_000;

/// The API of a request that waits for the controller's decision.
#[derive(Clone, Copy, Debug)]
pub(super) enum PendingApi {
    Registration,
    Heartbeat,
    AlterPartition,
    ProducerIds,
    Join,
    Tiers,
}

pub(super) fn registration(request: BrokerRegistrationRequest) -> ControllerRequest {
    let endpoints = request.listeners.into_iter().map(|listener| Endpoint {
        name: listener.name,
        host: listener.host,
        port: listener.port,
        security_protocol: listener.security_protocol,
    });
    let features = request.features.into_iter().map(|feature| {
        (
            feature.name,
            feature.min_supported_version,
            feature.max_supported_version,
        )
    });
    ControllerRequest::RegisterBroker(BrokerRegistration {
        id: BrokerId(request.broker_id),
        incarnation: request.incarnation_id,
        endpoints: endpoints.collect(),
        rack: request.rack,
        directory_ids: request.log_dirs,
        log_paths: request.log_paths,
        cordoned_paths: request.cordoned_paths,
        previous_epoch: request.previous_broker_epoch,
        synced: (request.synced_broker_epoch >= 0).then(|| SyncedRun {
            broker_epoch: request.synced_broker_epoch,
            topics: (request.synced_topics).map(|topics| topics.into_iter().map(TopicId).collect()),
        }),
        cluster_id: Some(request.cluster_id).filter(|id| !id.is_empty()),
        features: features.collect(),
        is_ready: false,
    })
}

pub(super) fn heartbeat(request: BrokerHeartbeatRequest) -> ControllerRequest {
    ControllerRequest::Heartbeat(BrokerHeartbeat {
        broker_id: BrokerId(request.broker_id),
        broker_epoch: request.broker_epoch,
        metadata_index: request.current_metadata_offset.max(0).cast_unsigned(),
        wants_fence: request.want_fence,
        wants_stop: request.want_shut_down,
        lost_directory_ids: request.offline_log_dirs,
        full_directory_ids: request.cordoned_log_dirs.unwrap_or_default(),
        replicas: request
            .replicas
            .iter()
            .filter_map(crate::metadata::reports::decode)
            .collect(),
        growth: crate::metadata::reports::decode_growth(request.room_bytes, &request.growing_partitions),
    })
}

pub(super) fn alter_partition(request: AlterPartitionRequest) -> ControllerRequest {
    let changes = request.topics.into_iter().flat_map(|topic| {
        let topic_id = TopicId(topic.topic_id);
        topic.partitions.into_iter().map(move |partition| IsrChange {
            topic_id,
            partition: partition.partition_index,
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
            isr: partition
                .new_isr_with_epochs
                .iter()
                .map(|member| (BrokerId(member.broker_id), member.broker_epoch))
                .collect(),
            is_recovering: partition.leader_recovery_state != 0,
        })
    });
    ControllerRequest::AlterIsr {
        broker_id: BrokerId(request.broker_id),
        broker_epoch: request.broker_epoch,
        changes: changes.collect(),
    }
}

pub(super) fn producer_ids(request: &AllocateProducerIdsRequest) -> ControllerRequest {
    ControllerRequest::AllocateProducerIds {
        broker_id: BrokerId(request.broker_id),
        broker_epoch: request.broker_epoch,
    }
}

pub(super) fn tiers(request: &AlterTiersRequest) -> ControllerRequest {
    if let Ok(MetadataRecord::BackupChanged(state)) = MetadataRecord::decode(request.backup.clone()) {
        let broker_id = BrokerId(request.broker_id);
        return ControllerRequest::AlterBackup { broker_id, state };
    }
    let changes = request.changes.iter().filter_map(|change| {
        Some(TierChange {
            key: LogKey {
                topic_id: TopicId(change.topic_id),
                partition: change.partition,
            },
            leader_epoch: change.leader_epoch,
            known: (change.tier_id, change.tier_version),
            step: TierStep::decode(change.step, &change.pointer)?,
        })
    });
    ControllerRequest::AlterTiers {
        broker_id: BrokerId(request.broker_id),
        broker_epoch: request.broker_epoch,
        changes: changes.collect(),
    }
}

/// A controller wants to become a member of the quorum. It gets a vote only if this node's settings name it as a voter;
/// otherwise an operator has to give it one (`api/add_voter`).
pub(super) fn join(cx: &Context, request: JoinQuorumRequest) -> Result<ControllerRequest, ErrorCode> {
    let (ours, theirs) = (&cx.image.cluster_id, &request.cluster_id);
    if !theirs.is_empty() && ours != theirs {
        return Err(ErrorCode::INCONSISTENT_CLUSTER_ID);
    }
    let mut voters = cx.config.cluster.voters.iter();
    let is_named = voters.any(|voter| voter.id == request.node_id);
    Ok(ControllerRequest::JoinQuorum(NewMember {
        node_id: BrokerId(request.node_id),
        directory_id: request.directory_id,
        host: request.host,
        port: request.port,
        wants_vote: request.wants_vote && is_named,
    }))
}

impl PendingApi {
    /// Builds the response from the controller's decision and its time.
    pub(crate) fn decided(self, response: ControllerResponse, unix_ms: i64) -> Response {
        match response {
            ControllerResponse::RegisterBroker(broker_epoch) => BrokerRegistrationResponse {
                broker_epoch,
                ..BrokerRegistrationResponse::default()
            }
            .into(),
            ControllerResponse::Heartbeat(response) => BrokerHeartbeatResponse {
                is_caught_up: response.is_caught_up,
                is_fenced: response.is_fenced,
                should_shut_down: response.may_stop,
                unix_ms,
                ..BrokerHeartbeatResponse::default()
            }
            .into(),
            ControllerResponse::AlterIsr(results) => AlterPartitionResponse {
                topics: results.into_iter().map(altered).collect(),
                ..AlterPartitionResponse::default()
            }
            .into(),
            ControllerResponse::AllocateProducerIds(block) => AllocateProducerIdsResponse {
                producer_id_start: block.first,
                producer_id_len: block.count,
                ..AllocateProducerIdsResponse::default()
            }
            .into(),
            ControllerResponse::JoinQuorum => JoinQuorumResponse::default().into(),
            ControllerResponse::AlterTiers => AlterTiersResponse::default().into(),
            other => self.refused(refusal(Ok(other)).code),
        }
    }

    /// The response with an error.
    pub(crate) fn refused(self, error_code: ErrorCode) -> Response {
        match self {
            PendingApi::Registration => BrokerRegistrationResponse {
                error_code,
                ..BrokerRegistrationResponse::default()
            }
            .into(),
            PendingApi::Heartbeat => BrokerHeartbeatResponse {
                error_code,
                ..BrokerHeartbeatResponse::default()
            }
            .into(),
            PendingApi::AlterPartition => AlterPartitionResponse {
                error_code,
                ..AlterPartitionResponse::default()
            }
            .into(),
            PendingApi::ProducerIds => AllocateProducerIdsResponse {
                error_code,
                ..AllocateProducerIdsResponse::default()
            }
            .into(),
            PendingApi::Join => JoinQuorumResponse { error_code }.into(),
            PendingApi::Tiers => AlterTiersResponse { error_code }.into(),
        }
    }
}

fn altered(
    (topic, index, result): (TopicId, i32, Result<klamm_consensus::PartitionState, ErrorCode>),
) -> AlteredTopicData {
    let mut partition = AlteredPartitionData {
        partition_index: index,
        ..AlteredPartitionData::default()
    };
    match result {
        Ok(now) => {
            partition.leader_id = now.leader.0;
            partition.leader_epoch = now.leader_epoch;
            partition.isr = now.isr.iter().map(|id| id.0).collect();
            partition.leader_recovery_state = i8::from(now.is_recovering);
            partition.partition_epoch = now.partition_epoch;
        }
        Err(code) => partition.error_code = code,
    }
    AlteredTopicData {
        topic_id: topic.0,
        partitions: vec![partition],
        ..AlteredTopicData::default()
    }
}
