//! CreatePartitions (key 37): the controller decides. The response is sent once the logs are open on this broker.

use klamm_consensus::{ApiError, ControllerRequest, ControllerResponse, NewPartitions};
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic, CreatePartitionsTopicResult,
};
use klamm_protocol::{ErrorCode, Str};

use crate::RequestId;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::codec::Response;
use crate::context::Context;
use crate::metadata::refusal;
use crate::replica::Replicas;

/// A request that waits for the controller's decision.
#[derive(Debug)]
pub(crate) struct PendingCreatePartitions {
    names: Vec<Str>,
    timeout_ms: u64,
}

pub(crate) fn begin(
    cx: &mut Context,
    id: RequestId,
    request: CreatePartitionsRequest,
) -> NextAction<PendingCreatePartitions> {
    let names = request.topics.iter().map(|topic| topic.name.clone()).collect();
    let topics = request.topics.into_iter().map(new_partitions).collect();
    let timeout_ms = u64::try_from(request.timeout_ms).unwrap_or(0);
    let request = ControllerRequest::CreatePartitions {
        topics,
        validate_only: request.validate_only,
    };
    cx.send_to_controller(Waiter::Request(id), request, timeout_ms);
    NextAction::Wait(PendingCreatePartitions { names, timeout_ms })
}

impl PendingCreatePartitions {
    /// Builds the response from the controller's result.
    pub(crate) fn on_controller_response(
        self,
        cx: &mut Context,
        replicas: &mut Replicas,
        id: RequestId,
        reply: Result<ControllerResponse, ErrorCode>,
    ) -> NextAction<Response> {
        let results = match reply {
            Ok(ControllerResponse::CreatePartitions(results)) => results,
            other => {
                let refusal = refusal(other);
                let names = self.names.into_iter();
                names.map(|name| (name, Err(refusal.clone()))).collect()
            }
        };
        let grown = results.iter().filter(|(_, result)| result.is_ok());
        let grown: Vec<_> = grown
            .filter_map(|(name, _)| Some(cx.image.topic_by_name(name)?.id))
            .collect();
        let response = Response::from(describe(results));
        match replicas.wait_until_topics_open(cx, Waiter::Request(id), &grown, self.timeout_ms) {
            true => NextAction::Wait(response),
            false => NextAction::Respond(response),
        }
    }
}

fn new_partitions(topic: CreatePartitionsTopic) -> NewPartitions {
    let brokers = |ids: Vec<i32>| ids.into_iter().map(BrokerId).collect();
    let assignments = topic.assignments;
    NewPartitions {
        name: topic.name,
        count: topic.count,
        assignments: assignments.map(|all| all.into_iter().map(|each| brokers(each.broker_ids)).collect()),
    }
}

fn describe(results: Vec<(Str, Result<(), ApiError>)>) -> CreatePartitionsResponse {
    let results = results.into_iter().map(|(name, result)| {
        let refusal = result.err();
        CreatePartitionsTopicResult {
            name,
            error_code: refusal.as_ref().map_or(ErrorCode::NONE, |refusal| refusal.code),
            error_message: refusal.and_then(|refusal| refusal.message),
        }
    });
    CreatePartitionsResponse {
        results: results.collect(),
        ..CreatePartitionsResponse::default()
    }
}
