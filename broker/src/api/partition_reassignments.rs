//! AlterPartitionReassignments (key 45) and ListPartitionReassignments (key 46): moving replicas to other brokers
//! (KIP-455).

use std::collections::BTreeSet;

use klamm_consensus::{ApiError, ControllerRequest, ControllerResponse, MetadataImage, Topic};
use klamm_protocol::ids::{BrokerId, TopicPartition};
use klamm_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartitionResponse,
    ReassignableTopicResponse,
};
use klamm_protocol::messages::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, OngoingPartitionReassignment,
    OngoingTopicReassignment,
};
use klamm_protocol::{ErrorCode, Str};

use crate::RequestId;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::context::Context;
use crate::metadata::refusal;

/// A request that waits for the controller's decision.
#[derive(Debug)]
pub(crate) struct PendingReassignments {
    partitions: Vec<TopicPartition>,
    may_resize: bool,
}

/// Handles AlterPartitionReassignments.
pub(crate) fn alter(
    cx: &mut Context,
    id: RequestId,
    request: AlterPartitionReassignmentsRequest,
) -> NextAction<PendingReassignments> {
    let partitions = request.topics.into_iter().flat_map(|topic| {
        let name = topic.name;
        topic.partitions.into_iter().map(move |partition| {
            let replicas = partition.replicas;
            let replicas = replicas.map(|ids| ids.into_iter().map(BrokerId).collect());
            (name.clone(), partition.partition_index, replicas)
        })
    });
    let partitions: Vec<(Str, i32, Option<Vec<BrokerId>>)> = partitions.collect();
    let requested = PendingReassignments {
        partitions: partitions
            .iter()
            .map(|(topic, index, _)| (topic.clone(), *index))
            .collect(),
        may_resize: request.allow_replication_factor_change,
    };
    let request_to_controller = ControllerRequest::Reassign {
        may_resize: requested.may_resize,
        partitions,
    };
    let timeout_ms = u64::try_from(request.timeout_ms).unwrap_or(0);
    cx.send_to_controller(Waiter::Request(id), request_to_controller, timeout_ms);
    NextAction::Wait(requested)
}

impl PendingReassignments {
    /// Builds the response from the controller's result.
    pub(crate) fn on_controller_response(
        self,
        reply: Result<ControllerResponse, ErrorCode>,
    ) -> AlterPartitionReassignmentsResponse {
        let (refused, results) = match reply {
            Ok(ControllerResponse::Reassign(results)) => (None, results),
            other => {
                let refusal = refusal(other);
                let refuse = |(topic, index)| (topic, index, Err(refusal.clone()));
                let results = self.partitions.into_iter().map(refuse).collect();
                (Some(refusal), results)
            }
        };
        let mut response = AlterPartitionReassignmentsResponse {
            allow_replication_factor_change: self.may_resize,
            error_code: refused.as_ref().map_or(ErrorCode::NONE, |refusal| refusal.code),
            error_message: refused.and_then(|refusal| refusal.message),
            ..AlterPartitionReassignmentsResponse::default()
        };
        for (name, partition_index, result) in results {
            if response.responses.last().is_none_or(|last| last.name != name) {
                response.responses.push(ReassignableTopicResponse {
                    name,
                    partitions: Vec::new(),
                });
            }
            let (error_code, error_message) = match result {
                Ok(()) => (ErrorCode::NONE, None),
                Err(ApiError { code, message }) => (code, message),
            };
            let last = response.responses.last_mut().expect("one was just added");
            last.partitions.push(ReassignablePartitionResponse {
                partition_index,
                error_code,
                error_message,
            });
        }
        response
    }
}

/// Handles ListPartitionReassignments.
pub(crate) fn list(
    image: &MetadataImage,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let topics: Vec<OngoingTopicReassignment> = match request.topics {
        None => image.topics().filter_map(|topic| ongoing(topic, None)).collect(),
        Some(topics) => {
            let topics = topics.into_iter().filter_map(|requested| {
                let topic = image.topic_by_name(&requested.name)?;
                ongoing(topic, Some(requested.partition_indexes.into_iter().collect()))
            });
            topics.collect()
        }
    };
    ListPartitionReassignmentsResponse {
        error_message: None,
        topics,
        ..Default::default()
    }
}

fn ongoing(topic: &Topic, requested: Option<BTreeSet<i32>>) -> Option<OngoingTopicReassignment> {
    let ids = |ids: &[BrokerId]| ids.iter().map(|id| id.0).collect();
    let partitions = (0..).zip(&topic.partitions);
    let partitions = partitions.filter(|(index, partition)| {
        partition.is_reassigning()
            && requested
                .as_ref()
                .is_none_or(|requested| requested.contains(index))
    });
    let partitions: Vec<OngoingPartitionReassignment> = partitions
        .map(|(partition_index, partition)| OngoingPartitionReassignment {
            partition_index,
            replicas: ids(&partition.replicas),
            adding_replicas: ids(partition.adding()),
            removing_replicas: ids(partition.removing()),
        })
        .collect();
    (!partitions.is_empty()).then(|| OngoingTopicReassignment {
        name: topic.name.clone(),
        partitions,
    })
}
