//! ElectLeaders (key 43): the controller elects other leaders for partitions (KIP-460).

use klamm_consensus::{ControllerRequest, ControllerResponse, ElectionType};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
};
use klamm_protocol::{ErrorCode, Str};

use crate::RequestId;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::context::Context;
use crate::metadata::refusal;

/// A request that waits for the controller's decision.
#[derive(Debug)]
pub(crate) struct PendingElectLeaders {
    version: i16,
    /// By topic; `None` for all.
    partitions: Option<Vec<TopicPartition>>,
}

pub(crate) fn begin(
    cx: &mut Context,
    id: RequestId,
    version: i16,
    request: ElectLeadersRequest,
) -> NextAction<PendingElectLeaders> {
    let partitions = request.topic_partitions.map(|topics| {
        let topics = topics.into_iter().flat_map(|topic| {
            let name = topic.topic;
            topic
                .partitions
                .into_iter()
                .map(move |index| (name.clone(), index))
        });
        topics.collect::<Vec<_>>()
    });
    let election = match request.election_type {
        0 => ElectionType::Preferred,
        1 => ElectionType::Unclean,
        _ => {
            let refuse = |(topic, index)| {
                (
                    topic,
                    index,
                    ErrorCode::INVALID_REQUEST,
                    Some("There is no such election".into()),
                )
            };
            let results = partitions.unwrap_or_default().into_iter().map(refuse);
            return NextAction::respond(ElectLeadersResponse {
                error_code: request_error(version, ErrorCode::INVALID_REQUEST),
                replica_election_results: by_topic(results),
                ..ElectLeadersResponse::default()
            });
        }
    };
    let timeout_ms = u64::try_from(request.timeout_ms).unwrap_or(0);
    let pending = PendingElectLeaders {
        version,
        partitions: partitions.clone(),
    };
    let request = ControllerRequest::ElectLeaders { election, partitions };
    cx.send_to_controller(Waiter::Request(id), request, timeout_ms);
    NextAction::Wait(pending)
}

/// Version 0 has no field for an error of the whole request, and reports it only with each partition.
fn request_error(version: i16, code: ErrorCode) -> ErrorCode {
    if version == 0 { ErrorCode::NONE } else { code }
}

impl PendingElectLeaders {
    /// Builds the response from the controller's result.
    pub(crate) fn on_controller_response(
        self,
        response: Result<ControllerResponse, ErrorCode>,
    ) -> ElectLeadersResponse {
        match response {
            Ok(ControllerResponse::ElectLeaders(results)) => {
                let results = results.into_iter().map(|(topic, index, result)| match result {
                    Ok(()) => (topic, index, ErrorCode::NONE, None),
                    Err(refusal) => (topic, index, refusal.code, refusal.message),
                });
                ElectLeadersResponse {
                    replica_election_results: by_topic(results),
                    ..ElectLeadersResponse::default()
                }
            }
            other => {
                let refusal = refusal(other);
                let refuse = |(topic, index)| (topic, index, refusal.code, refusal.message.clone());
                let results = self.partitions.unwrap_or_default().into_iter().map(refuse);
                ElectLeadersResponse {
                    error_code: request_error(self.version, refusal.code),
                    replica_election_results: by_topic(results),
                    ..ElectLeadersResponse::default()
                }
            }
        }
    }
}

type ElectionResult = (Str, i32, ErrorCode, Option<Str>);

/// Groups the results by topic, in the order of the request.
fn by_topic(results: impl Iterator<Item = ElectionResult>) -> Vec<ReplicaElectionResult> {
    let mut topics: Vec<ReplicaElectionResult> = Vec::new();
    for (topic, partition_id, error_code, error_message) in results {
        if topics.last().is_none_or(|last| last.topic != topic) {
            topics.push(ReplicaElectionResult {
                topic,
                partition_result: Vec::new(),
            });
        }
        let last = topics.last_mut().expect("one was just added");
        last.partition_result.push(PartitionResult {
            partition_id,
            error_code,
            error_message,
        });
    }
    topics
}
